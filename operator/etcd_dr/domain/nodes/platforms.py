"""What advice, plans and estimates need to know of how a cluster's nodes run etcd. One class for each platform.

- Ask for what a platform does or says, never for its name: then a new platform changes nothing where it is asked.
- `Platform` is what holds where nothing is known; a platform's class says only what differs from it.
- Commands are quoted so that they can be pasted. Texts that follow a colon have no full stop.
- What restarts something may hang with it. On a node timeout(1) ends that; talosctl has no such limit, and the
  machine that it is typed on may have no timeout(1), as macOS has none: there the advice says how long to wait
  (`RESTART_KUBELET`).
- How nodes are driven is not here: that is adapters/platforms.
"""

from __future__ import annotations

import shlex
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, ClassVar, Literal
from urllib.parse import urlsplit

from etcd_dr.domain.nodes.distributions import K3S, RKE2, Server
from etcd_dr.domain.text import host_and_port

if TYPE_CHECKING:
    from etcd_dr.domain.health.observation import CertificateRole

DrivenPlatform = Literal["static-pod", "systemd", "local", "pods"]
"""The platforms whose nodes a configuration can describe (`control_plane.platform`)."""

ETCD_UNITS = ("etcd.service", "etcd-member.service")
"""The unit names that are detected without a configuration. The second one is Flatcar's."""

_RENEW: Mapping[str, str] = {
    "server": "Renew it and restart nothing else meanwhile",
    "peer": "Renew it before any peer has to reconnect",
    "client": "Issue a new client certificate and put it in the same place; it is read afresh each time",
    "ca": "Plan a rotation: bring the new authority into every bundle first, then new certificates",
}
_KUBEADM_RENEWS: Mapping[str, str] = {
    "server": "; on kubeadm: kubeadm certs renew etcd-server",
    "peer": "; on kubeadm: kubeadm certs renew etcd-peer",
    "client": "; on kubeadm: kubeadm certs renew etcd-healthcheck-client, or whichever it is a copy of",
}


RESTART_KUBELET = (
    "talosctl -e {node} -n {node} service kubelet restart. If that has not ended after two minutes, as with a kubelet that keeps "
    "crashing, press Ctrl-C and give it again: it may have been stopped and not started"
)
"""A command and what to do where it hangs. Talos starts the kubelet only while somebody waits for the answer
(machined/pkg/system/system.go, APIRestart)."""


class Platform:
    """Nodes of which the configuration says nothing: etcd runs there, in a static pod or as a unit."""

    has_kubelet: ClassVar[bool] = False
    """The kubelet runs etcd and kube-apiserver from manifests, as kubeadm sets it up."""
    has_machine_api: ClassVar[bool] = False
    """Nodes are driven over Talos' API, not over a shell. It does not tell etcd's cluster id."""
    distribution: ClassVar[str] = ""
    """Whose releases bring etcd, as `domain/upgrades/releases.py` names them; empty: nodes run what was put there."""
    takes_any_etcd: ClassVar[bool] = True
    """Whether another etcd can run than the one that the distribution's release brings."""
    compacts: ClassVar[bool] = True
    """Whether its commands can compact etcd's history."""
    is_examined: ClassVar[bool] = True
    """Whether `etcd-dr doctor` looks at its nodes."""
    takes_built_files: ClassVar[bool] = False
    """etcd goes on with the very files that were built for it, because its node is this machine."""
    makes_members_anew: ClassVar[bool] = False
    """It starts etcd by itself on a new, empty disk where one is lost, unless it is held."""
    look_seconds: ClassVar[float] = 30.0
    """How long one look of a recovery at one node may take, its login included."""
    reload: ClassVar[str] = ""
    """The command after which a node uses changed settings of etcd; empty where none is needed."""
    timings: ClassVar[Mapping[str, float]] = {}
    """What differs from the usual times and rates of a recovery (`recovery.estimates.Rates`)."""
    settings: ClassVar[str] = "its manifest (/etc/kubernetes/manifests/etcd.yaml), or unit (systemctl cat etcd)"
    """Where the flags stand that etcd is started with."""
    start_and_log: ClassVar[str] = "systemctl cat etcd; journalctl -u etcd -n 50"
    """Commands for a node: how etcd is started there, and what its log says."""
    process_and_log: ClassVar[str] = (
        "journalctl -u etcd --since -15min (kubeadm: crictl ps -a --name etcd; crictl logs ID)"
    )
    """Commands for NODE: whether etcd runs there, and what it says."""
    renew_all: ClassVar[str] = (
        ", with the same authority and the same names, in the same files: openssl x509 -noout -subject -enddate -in CERT_FILE"
    )
    """What follows "renew its certificates" where a member is down."""
    start_etcd: ClassVar[str] = "systemctl start --no-block etcd || systemctl restart --no-block kubelet"
    """The command that starts a member which is down with its data. A node of kubeadm has no such unit, and a kubelet instead."""
    stop_etcd: ClassVar[str] = "systemctl stop etcd || mv /etc/kubernetes/manifests/etcd.yaml /root/"
    """The command that stops etcd and keeps it stopped."""
    restart_etcd: ClassVar[str] = "systemctl restart --no-block etcd; kubeadm: timeout 60 crictl stop --timeout 20 ID"
    """The command for an etcd that runs and hangs."""
    restart_api_server: ClassVar[str] = "timeout 60 systemctl restart kube-apiserver"
    """The command after which the node's kube-apiserver uses its new certificates."""

    def etcdctl(self, endpoint: str, *words: str) -> str:
        """Return etcd's command for one endpoint."""
        return shlex.join(["etcdctl", f"--endpoints={endpoint}", *words])

    def defragment(self, endpoint: str) -> str:
        """Return the command for one member. etcdctl's own limit of 5 s is too short for it: the next one would begin early."""
        return self.etcdctl(endpoint, "defrag", "--command-timeout=10m")

    def compact(self, endpoint: str, revision: int) -> str:
        """Return the command that ends once the old revisions are gone, where the platform `compacts`."""
        return self.etcdctl(endpoint, "compaction", "--physical", "--command-timeout=10m", str(revision))

    def make_room_by_hand(self) -> str:
        """Return the commands that end the alarm NOSPACE, for the shell of a node. They find out the revision themselves."""
        revision = f"$({self.on_any_member('endpoint status -w fields')} | sed -n s/.Revision..:.//p | tail -n 1)"
        return (
            f"{self.on_any_member(f'compaction --physical --command-timeout=10m {revision}')}; "
            f"{self.on_any_member('defrag --cluster --command-timeout=10m')}; {self.on_any_member('alarm disarm')}"
        )

    def on_any_member(self, words: str) -> str:
        """Return etcd's command, for whichever member is at hand."""
        return f"etcdctl {words}"

    def downgrade(self, words: str) -> str:
        """Return the command on a downgrade, for members of 3.6 and newer."""
        return self.on_any_member(f"downgrade {words}")

    def cancel_downgrade_of_old(self) -> str:
        """Return the command that ends a downgrade on members of 3.5, whose own etcdctl does not know it."""
        return "etcdctl downgrade cancel"

    def remove_member(self, member_id: str) -> str:
        return self.on_any_member(f"member remove {member_id}")

    def add_member(self) -> str:
        return "etcdctl member add NAME --learner --peer-urls=URL"

    def join_anew(self) -> str:
        """Return how a node that is empty, or left out of a cluster, becomes a member again, as a sentence without full stop."""
        return (
            "Keep its etcd stopped, move its data directory aside, and add it as a new member: etcdctl member add --learner NAME "
            "--peer-urls=URL"
        )

    def promote(self, member_id: str) -> str:
        """Return sentences that end in commands."""
        return f"Promote it once it has caught up: {self.on_any_member(f'member promote {member_id}')}"

    def releases_with(self, release: str) -> str:
        """Return ` (k3s 1.33.8 to 1.33.10)`, the distribution's releases that have `3.5.26`, or `3.5.26 or a newer
        3.5`; empty where nodes take any etcd."""
        if self.takes_any_etcd:
            return ""
        from etcd_dr.domain.cluster import EtcdVersion  # noqa: PLC0415 - only for advice on upgrades
        from etcd_dr.domain.upgrades.releases import that_bring  # noqa: PLC0415 - which knows the platforms

        etcd = EtcdVersion.parse(release.partition(" ")[0])
        found = that_bring(etcd, self.distribution) if etcd is not None else ""
        return f" ({self.distribution} {found})" if found else " (which ones: etcd-dr docs etcd-releases)"

    def run_release(self, release: str, *, program: str = "") -> str:
        """Return how a node comes to run another release of etcd, as a sentence without full stop. `program` is the one, where known."""
        named = f" ({program})" if program else ""
        return f"put etcd {release}{named} in the place of its program, with settings that it knows, and restart it: systemctl restart etcd"

    def renew_raft_snapshots(self) -> str:
        """Return how each member comes to write a raft snapshot on the release that it runs: the end of a sentence, without full stop."""
        return "start each member once with --snapshot-count=1, write a few keys, and start it without that flag again, one member after the other"

    def choose_release(self, release: str) -> str:
        """Return a sentence, with a space behind it, on how an upgrade of the distribution comes to bring this etcd and not its own choice."""
        return "" if self.takes_any_etcd else f"Upgrade to a release that has it{self.releases_with(release)}. "

    def see_the_process(self, endpoint: str | None = None) -> str:
        """Return `process_and_log`; where an endpoint is named, for that node."""
        return self.process_and_log.replace("NODE", _host(endpoint) if endpoint else "NODE")

    def show_file(self, path: str) -> str:
        """Return a command that shows the certificate in a file of ours."""
        return f"openssl x509 -noout -subject -issuer -dates -in {path}"

    def renew(self, role: CertificateRole) -> str:
        """Return how a certificate is renewed."""
        return _RENEW[role] + _KUBEADM_RENEWS.get(role, "")


class Local(Platform):
    """Processes of this machine, for trying things out."""

    takes_built_files = True
    timings: ClassVar[Mapping[str, float]] = {
        "place_bytes_per_second": 400e6, "fence_seconds": 1, "stop_seconds": 1, "start_seconds": 1, "election_seconds": 2
    }  # fmt: skip

    def run_release(self, release: str, *, program: str = "") -> str:
        return f"stop it, and start etcd {release}{f' ({program})' if program else ''} with the same settings"

    def renew(self, role: CertificateRole) -> str:
        return _RENEW[role]


class Systemd(Platform):
    """A unit on each node. TLS flags of etcdctl are left to ETCDCTL_*."""

    reload = "systemctl daemon-reload"
    start_etcd = "systemctl start --no-block etcd"
    stop_etcd = "systemctl stop etcd"
    timings: ClassVar[Mapping[str, float]] = {"fence_seconds": 5, "stop_seconds": 5, "start_seconds": 3}
    settings = "its unit or environment file (systemctl cat etcd)"
    process_and_log = "systemctl status etcd; journalctl -u etcd --since -15min"

    def renew(self, role: CertificateRole) -> str:
        return _RENEW[role]


class StaticPod(Platform):
    """A static pod on each node. etcdctl runs in etcd's container, with kubeadm's certificates."""

    has_kubelet = True
    distribution = "Kubernetes"
    timings: ClassVar[Mapping[str, float]] = {"fence_seconds": 6, "stop_seconds": 8, "start_seconds": 4}
    settings = (
        "/etc/kubernetes/manifests/etcd.yaml on its node, which kubeadm writes anew from etcd.local.extraArgs of the ConfigMap kubeadm-config: "
        "change it there too"
    )
    start_and_log = "cat /etc/kubernetes/manifests/etcd.yaml; crictl logs $(crictl ps -aq --name etcd | head -1)"
    process_and_log = (
        "crictl ps -a --name etcd; tail -n 50 /var/log/pods/kube-system_etcd-*/etcd/*.log; journalctl -u kubelet -n 50"
    )
    start_etcd = "ls /etc/kubernetes/manifests/etcd.yaml && systemctl restart --no-block kubelet"
    stop_etcd = "mv /etc/kubernetes/manifests/etcd.yaml /root/"
    restart_api_server = (
        "crictl ps -q --name '^kube-apiserver$' | xargs -r timeout 60 crictl stop"  # the kubelet starts it again
    )
    renew_all = (
        ": kubeadm certs check-expiration; kubeadm certs renew etcd-server; kubeadm certs renew etcd-peer; "
        "kubeadm certs renew apiserver-etcd-client. The last one is kube-apiserver's, which has to be restarted for it: "
        f"{restart_api_server}"
    )
    _ETCDCTL = (
        "etcdctl --cacert=/etc/kubernetes/pki/etcd/ca.crt --cert=/etc/kubernetes/pki/etcd/server.crt "
        "--key=/etc/kubernetes/pki/etcd/server.key"
    )

    def etcdctl(self, endpoint: str, *words: str) -> str:
        return self.on_any_member(shlex.join([f"--endpoints={endpoint}", *words]))

    def on_any_member(self, words: str) -> str:
        return f"crictl exec $(crictl ps -q --name '^etcd$') {self._ETCDCTL} {words}"

    def cancel_downgrade_of_old(self) -> str:
        return f"{self._ETCDCTL} downgrade cancel"

    def run_release(self, release: str, *, program: str = "") -> str:
        return (
            f"name the image of etcd {release}{f' ({program})' if program else ''} in /etc/kubernetes/manifests/etcd.yaml, with settings that "
            "it knows; the kubelet then restarts it. What kubeadm had there before its last upgrade is in /etc/kubernetes/tmp/kubeadm-backup-manifests-*"
        )

    def renew_raft_snapshots(self) -> str:
        return (
            "add --snapshot-count=1 to the command in /etc/kubernetes/manifests/etcd.yaml, wait two minutes, in which Kubernetes writes enough, "
            "and take it out again, one node after the other"
        )

    def choose_release(self, release: str) -> str:
        return (
            f"kubeadm installs the image that etcd.local.imageTag names in its configuration, such as {release}-0 (kubectl -n kube-system edit "
            "configmap kubeadm-config). Take that out after the upgrade, or it stays for ever. "
        )

    def add_member(self) -> str:
        return "kubeadm join ... --control-plane, on the new node"

    def join_anew(self) -> str:
        return (
            "Let it join with kubeadm: kubeadm reset there, if it was a node before; then kubeadm join ... --control-plane "
            "--certificate-key KEY, as another node prints it: kubeadm token create --print-join-command; "
            "kubeadm init phase upload-certs --upload-certs"
        )


class Pods(Platform):
    """The pods of a StatefulSet. etcdctl runs in one of them; its TLS flags are left to ETCDCTL_* of the template."""

    makes_members_anew = True
    look_seconds = 90.0  # a keeper's image may have to be pulled, and a volume attached
    timings: ClassVar[Mapping[str, float]] = {
        "place_bytes_per_second": 15e6, "fence_seconds": 0, "stop_seconds": 8, "start_seconds": 10, "election_seconds": 20
    }  # fmt: skip
    settings = "the template of its StatefulSet, or the values of its chart"
    start_and_log = "kubectl -n NAMESPACE get pod POD -o yaml; kubectl -n NAMESPACE logs POD --tail=50"
    process_and_log = "kubectl -n NAMESPACE describe pod POD; kubectl -n NAMESPACE logs POD --tail=50"
    start_etcd = "etcd-dr recover run --way start"
    stop_etcd = "etcd-dr recover hold; kubectl -n NAMESPACE delete pod POD"
    restart_etcd = "kubectl -n NAMESPACE delete pod POD"
    renew_all = ", with the same authority and the same names, in the same Secret"

    def etcdctl(self, endpoint: str, *words: str) -> str:
        return self.on_any_member(shlex.join([f"--endpoints={endpoint}", *words]))

    def on_any_member(self, words: str) -> str:
        return f"kubectl -n NAMESPACE exec POD -- etcdctl {words}"

    def join_anew(self) -> str:
        return "Replace it: etcd-dr recover run --way replace"

    def run_release(self, release: str, *, program: str = "") -> str:
        return (
            f"name the image of etcd {release}{f' ({program})' if program else ''} in the template of its StatefulSet, "
            "with settings that it knows"
        )

    def renew_raft_snapshots(self) -> str:
        return (
            "add --snapshot-count=1 to the template of the StatefulSet, write a few keys once all pods have it, and take it "
            "out again"
        )

    def renew(self, role: CertificateRole) -> str:
        return _RENEW[role]


class Talos(Platform):
    """A service of Talos. What its API lacks is said instead."""

    has_machine_api = True
    distribution = "Talos"
    takes_any_etcd = False
    compacts = False
    settings = "cluster.etcd.extraArgs of the machine configuration (talosctl -n NODE edit machineconfig)"
    process_and_log = "talosctl -e NODE -n NODE service etcd; talosctl -e NODE -n NODE logs etcd --tail 50"
    _COMMANDS: ClassVar[Mapping[tuple[str, ...], str]] = {
        ("defrag",): "defrag",
        ("alarm", "disarm"): "alarm disarm",
        ("alarm", "list"): "alarm list",
        ("endpoint", "status"): "status",
        ("member", "list"): "members",
    }

    def etcdctl(self, endpoint: str, *words: str) -> str:
        host = _host(endpoint)
        known = next((done for asked, done in self._COMMANDS.items() if words[: len(asked)] == asked), None)
        if known is not None:
            return talosctl(host, "etcd", known)
        if words[:2] == ("endpoint", "hashkv"):
            # Talos' API has no HashKV; the files of two members at one revision say the same.
            return f"{talosctl(host, 'etcd', 'snapshot', f'{host}.db')}; etcd-dr snapshot status {host}.db"
        return super().etcdctl(endpoint, *words)

    def downgrade(self, words: str) -> str:
        return f"talosctl -n NODE etcd downgrade {words}"

    def remove_member(self, member_id: str) -> str:
        return f"talosctl -n NODE etcd remove-member {member_id}"

    def run_release(self, release: str, *, program: str = "") -> str:  # noqa: ARG002 - Talos brings its own
        return (
            f"bring its node to a release of Talos that has etcd {release}{self.releases_with(release)}: talosctl -n NODE "
            "upgrade --image INSTALLER. The one from before an upgrade is still there: talosctl -n NODE rollback"
        )

    def renew_raft_snapshots(self) -> str:
        return (
            'write snapshot-count: "1" into cluster.etcd.extraArgs (talosctl -n NODE edit machineconfig) and restart the node (talosctl -n NODE '
            "reboot); two minutes after it serves, take that out and restart it again, one node after the other"
        )

    def add_member(self) -> str:
        return "another control plane node of the same configuration joins by itself: talosctl apply-config -n NODE -f FILE"

    def promote(self, member_id: str) -> str:
        """Talos offers no such call (machine API, EtcdMember*)."""
        return (
            "Talos promotes it by itself within ten minutes after it joined, and never later: then remove it and wipe "
            "its node (with ETCD, too, where that is a volume of its own), which joins anew: "
            f"{self.remove_member(member_id)}; talosctl -n NODE reset --graceful=false --reboot "
            "--system-labels-to-wipe=EPHEMERAL"
        )

    def renew(self, role: CertificateRole) -> str:
        if role in ("server", "peer"):
            return "Talos renews it by itself: a node whose clock is wrong does not. Compare them: etcd-dr doctor"
        if role == "client":
            return (
                "Make a new talosconfig while this one works: talosctl config new --roles os:admin talosconfig. Once it has "
                "expired: etcd-dr docs talos. Keep one with os:admin outside of the cluster, since a recovery needs it and those "
                "in pods die with etcd"
            )
        return _RENEW[role]

    def show_file(self, path: str) -> str:
        """Our certificate is a part of the talosconfig."""
        return f"talosctl config info --talosconfig {shlex.quote(path)}"


class K3s(Platform):
    """k3s, whose servers run the etcd that its release has, with settings of their own."""

    distribution = "k3s"
    takes_any_etcd = False
    is_examined = False
    start_etcd = "systemctl start --no-block k3s"
    stop_etcd = "systemctl stop k3s"
    _SERVER: ClassVar[Server] = Server(K3S)
    settings = "etcd-arg of /etc/rancher/k3s/config.yaml, or flags of its unit (systemctl cat k3s)"
    process_and_log = "systemctl status k3s; journalctl -u k3s --since -15min"

    def etcdctl(self, endpoint: str, *words: str) -> str:
        return self.on_any_member(shlex.join(words)).replace(self._SERVER.endpoint, endpoint)

    def on_any_member(self, words: str) -> str:
        """etcdctl is not part of it, and its certificates lie on each server."""
        return f"etcdctl {self._SERVER.connection_flags()} {words}"

    def add_member(self) -> str:
        own = self._SERVER.distribution
        return (
            f"start another server whose {own.settings} has `server: https://THIS-SERVER:{own.join_port}`, and as `token:` what is in "
            f"{self._SERVER.token_file} here"
        )

    def join_anew(self) -> str:
        return f"There, {self._SERVER.join_anew()}"

    def run_release(self, release: str, *, program: str = "") -> str:  # noqa: ARG002 - its release brings it
        return (
            f"bring its server to a release of {self.distribution} that has etcd {release}{self.releases_with(release)}"
        )

    def renew_raft_snapshots(self) -> str:
        return (
            f'write etcd-arg: ["snapshot-count=1"] into {self._SERVER.distribution.settings} and restart the '
            "server; two minutes after it serves, take that out and restart it again, one server after the other"
        )


class Rke2(K3s):
    """The same under other names; what ends its unit leaves etcd's container running."""

    distribution = "RKE2"
    settings = "etcd-arg of /etc/rancher/rke2/config.yaml"
    process_and_log = "systemctl status rke2-server; journalctl -u rke2-server --since -15min"
    start_etcd = "systemctl start --no-block rke2-server"
    stop_etcd = RKE2.stop
    _SERVER: ClassVar[Server] = Server(RKE2)


class _NotConfigured(Platform):
    """The configuration describes no nodes."""

    is_examined = False


_PLATFORMS: Mapping[str, Platform] = {
    "": _NotConfigured(),
    "k3s": K3s(),
    "local": Local(),
    "pods": Pods(),
    "rke2": Rke2(),
    "static-pod": StaticPod(),
    "systemd": Systemd(),
    "talos": Talos(),
}


def platform_named(name: str) -> Platform:
    """Return the platform of this name in a configuration, an assessment or a stored plan."""
    return _PLATFORMS.get(name) or Platform()


def show_certificate(url: str) -> str:
    """Return a command that shows the dates and the issuer of the certificate behind a URL."""
    parts = urlsplit(url)
    place = shlex.quote(host_and_port(parts.hostname or "", parts.port or 443))
    return f"openssl s_client -connect {place} </dev/null | openssl x509 -noout -subject -issuer -dates"


def talosctl(node: str, *words: str) -> str:
    """Return a talosctl command for one node, dialled directly."""
    return " ".join(["talosctl", "-e", node, "-n", node, *words])


def wipe_etcd(node: str, labels: Sequence[str] = ("EPHEMERAL",)) -> str:
    """Return the command that wipes etcd's data on a Talos node; without the labels it would wipe the whole disk."""
    return talosctl(node, "reset", "--graceful=false", "--reboot", f"--system-labels-to-wipe={','.join(labels)}")


def _host(endpoint: str) -> str:
    """Return the host of a URL, or of the `host:port` that Talos' nodes are known by."""
    text = endpoint if "://" in endpoint else f"//{endpoint}"
    return urlsplit(text).hostname or endpoint
