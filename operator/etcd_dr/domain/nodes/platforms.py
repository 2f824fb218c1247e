"""Capabilities, commands and hints for the platforms that run etcd, with one class per platform.

Callers check a platform's attributes instead of its name, so they need no changes when a platform is added. Node
operations are in adapters/platforms.

Commands are shell-quoted, with independent commands on separate lines. Use `ShellCommand` or `fill_hint` to include
them in a hint.

Restart commands can hang, so they are wrapped in timeout(1) when run on a node. talosctl has no restart timeout and
runs on the user's machine, which may lack timeout(1) (macOS, for example). The `RESTART_KUBELET` hint therefore tells
the user how long to wait.
"""

from __future__ import annotations

import shlex
from collections.abc import Mapping, Sequence
from typing import ClassVar, Literal
from urllib.parse import urlsplit

from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.members.observation import CertificateRole
from etcd_dr.domain.nodes.bundled_etcd import format_releases_with
from etcd_dr.domain.nodes.distributions import K3S, RKE2, DistributionServer
from etcd_dr.domain.text import join_host_port
from etcd_dr.hints import ShellCommand, hint

ConfigurablePlatform = Literal["static-pod", "systemd", "local", "pods"]

_RENEWAL_HINTS: Mapping[str, str] = {
    "server": "Renew the certificate. Do not restart anything else until it is renewed.",
    "peer": "Renew the certificate before the members need to reconnect to each other.",
    "client": (
        "Issue a new client certificate and save it in the same location. etcd-dr rereads the certificate each time "
        "it is used."
    ),
    "ca": "Plan a CA rotation. Add the new CA to every CA bundle first, then issue new certificates.",
}
_KUBEADM_RENEWAL_COMMANDS: Mapping[str, str] = {
    "server": "kubeadm certs renew etcd-server",
    "peer": "kubeadm certs renew etcd-peer",
}


RESTART_KUBELET = hint(
    ShellCommand("talosctl -e {node} -n {node} service kubelet restart"),
    "This command can hang if the kubelet keeps crashing. If the command has not finished after two minutes, press "
    "Ctrl-C. You must then run the command again, because an interrupted restart can leave the kubelet stopped.",
)
"""A hint fragment with the command that restarts the kubelet on Talos, and what to do if it hangs.

Talos completes the restart only while the client stays connected (machined/pkg/system/system.go, APIRestart).
"""


class Platform:
    """The base class for platforms. Its defaults assume that etcd runs as either a static pod or a systemd unit."""

    has_kubelet: ClassVar[bool] = False
    """Whether the kubelet runs etcd and kube-apiserver as static pods, as on kubeadm."""
    has_machine_api: ClassVar[bool] = False
    """Whether nodes are managed through the Talos API instead of a shell. That API omits the etcd cluster ID."""
    distribution: ClassVar[str] = ""
    """The distribution that includes etcd, as a key of `RELEASES_BY_DISTRIBUTION`. Empty for standalone etcd."""
    supports_any_etcd_version: ClassVar[bool] = True
    supports_doctor: ClassVar[bool] = True
    accepts_new_nodes: ClassVar[bool] = False
    """Whether `etcd-dr restore --new-node` can add a blank machine to a running cluster."""
    uses_local_files: ClassVar[bool] = False
    """Whether etcd runs on the local machine and can use the restored files without a transfer."""
    recreates_members: ClassVar[bool] = False
    """Whether the platform automatically restarts a member on an empty disk after the old disk is lost.

    Blocking pod scheduling prevents this.
    """
    inspection_timeout_seconds: ClassVar[float] = 30.0
    """The timeout for inspecting one node during a recovery, including the login."""
    reload_command: ClassVar[str] = ""
    timings: ClassVar[Mapping[str, float]] = {}
    """Overrides for the default durations and transfer rates in recovery time estimates."""
    settings_location: ClassVar[str] = (
        "the etcd manifest (/etc/kubernetes/manifests/etcd.yaml) or systemd unit (`systemctl cat etcd`)"
    )
    start_and_log: ClassVar[str] = "systemctl cat etcd\njournalctl -u etcd -n 50"
    """The commands that show etcd's startup configuration and log. Templates in `FAULTS` use this name."""
    process_and_log: ClassVar[str] = "etcd-dr doctor"
    """The command that shows etcd's log. NODE is a placeholder."""
    renew_all: ClassVar[str] = hint(
        "Use the same CA, the same names (CN and SANs) and the same file paths. To check a certificate, run:",
        ShellCommand("openssl x509 -noout -subject -enddate -in CERT_FILE"),
    )
    """A hint for renewing all certificates of a stopped member. Templates in `FAULTS` use this name."""
    start_etcd: ClassVar[str] = "systemctl start --no-block etcd || systemctl restart --no-block kubelet"
    """The command that starts a stopped member. kubeadm has no etcd unit, so the fallback restarts the kubelet."""
    stop_etcd: ClassVar[str] = "systemctl stop etcd || mv --backup=numbered /etc/kubernetes/manifests/etcd.yaml /root/"
    """The command that stops etcd and keeps it stopped."""
    restart_etcd: ClassVar[str] = (
        "systemctl restart --no-block etcd || timeout 60 crictl stop --timeout 20 $(crictl ps -q --name '^etcd$')"
    )
    restart_api_server: ClassVar[str] = "timeout 60 systemctl restart kube-apiserver"

    def etcdctl(self, endpoint: str, *arguments: str) -> str:
        return shlex.join(["etcdctl", f"--endpoints={endpoint}", *arguments])

    def defragment(self, endpoint: str) -> str:
        """Return the command that defragments one member.

        The command sets a long timeout. With the default of 5 seconds, etcdctl would exit before the member had
        finished, and two members could end up being defragmented at the same time.
        """
        return self.etcdctl(endpoint, "defrag", "--command-timeout=10m")

    def etcdctl_on_any_member(self, arguments: str) -> str:
        return f"etcdctl {arguments}"

    def downgrade(self, arguments: str) -> str:
        """Return a `downgrade` command for etcd 3.6 or later."""
        return self.etcdctl_on_any_member(f"downgrade {arguments}")

    def cancel_downgrade_on_3_5(self) -> str:
        """Return the command that cancels a downgrade on etcd 3.5.

        The command requires a newer etcdctl, because etcdctl 3.5 has no `downgrade` subcommand.
        """
        return "etcdctl downgrade cancel"

    def remove_member(self, member_id: str) -> str:
        return self.etcdctl_on_any_member(f"member remove {member_id}")

    def add_member_hint(self) -> str:
        return hint(
            "Add the new member as a learner:", ShellCommand("etcdctl member add NAME --learner --peer-urls=URL")
        )

    def replace_machine_hint(self, name: str) -> str:
        """Return a hint for replacing a lost machine, or an empty string if etcd-dr cannot do that on this platform."""
        if not self.accepts_new_nodes:
            return ""
        return hint("If the machine is permanently lost, replace it with a blank machine:", new_node_command(name))

    def rejoin_hint(self) -> str:
        return hint(
            "Make sure that etcd is stopped on the node, and move its data directory aside. Then add the node as a "
            "new member:",
            ShellCommand("etcdctl member add --learner NAME --peer-urls=URL"),
        )

    def promote_hint(self, member_id: str) -> str:
        return hint(
            "After the learner has caught up, promote it:",
            ShellCommand(self.etcdctl_on_any_member(f"member promote {member_id}")),
        )

    def releases_with(self, release: str) -> str:
        """Format the distribution releases that ship an etcd version, such as ` (k3s 1.33.8 to 1.33.10)`.

        `release` must start with the etcd version. Returns an empty string if the platform can run any etcd version.
        """
        if self.supports_any_etcd_version:
            return ""
        etcd = EtcdVersion.parse(release.partition(" ")[0])
        releases = format_releases_with(etcd, self.distribution) if etcd is not None else ""
        return f" ({self.distribution} {releases})" if releases else " (see `etcd-dr docs etcd-releases`)"

    def change_version_hint(self, release: str, *, program: str = "") -> str:
        program_note = f" ({program})" if program else ""
        return hint(
            f"Replace the etcd binary with etcd {release}{program_note}, and use only settings that this version "
            "supports. Then restart etcd:",
            ShellCommand("systemctl restart etcd"),
        )

    def force_raft_snapshot_hint(self) -> str:
        return (
            "To force a raft snapshot, restart etcd with --snapshot-count=1 and write a few keys. Then restart etcd "
            "without that flag. Do this on one member at a time."
        )

    def select_version_hint(self, release: str) -> str:
        if self.supports_any_etcd_version:
            return ""
        return (
            f"Upgrade to a release of {self.distribution} that includes this etcd version{self.releases_with(release)}."
        )

    def process_status_commands(self, endpoint: str | None = None) -> str:
        return self.process_and_log.replace("NODE", _host(endpoint) if endpoint else "NODE")

    def renew_certificate_hint(self, role: CertificateRole) -> str:
        return f"{_RENEWAL_HINTS[role]} See `etcd-dr docs runbooks/certificates`."


class LocalPlatform(Platform):
    """A platform that runs etcd as processes on the local machine, for demos and tests."""

    uses_local_files = True
    timings: ClassVar[Mapping[str, float]] = {
        "place_bytes_per_second": 400e6,
        "fence_seconds": 1,
        "stop_seconds": 1,
        "start_seconds": 1,
        "election_seconds": 2,
    }

    def change_version_hint(self, release: str, *, program: str = "") -> str:
        return f"Stop etcd, then start etcd {release}{f' ({program})' if program else ''} with the same settings."


class SystemdPlatform(Platform):
    """A platform that runs etcd as a systemd unit.

    Its etcdctl commands take their TLS settings from the ETCDCTL_* environment variables.
    """

    accepts_new_nodes = True
    reload_command = "systemctl daemon-reload"
    start_etcd = "systemctl start --no-block etcd"
    stop_etcd = "systemctl stop etcd"
    restart_etcd = "systemctl restart --no-block etcd"
    timings: ClassVar[Mapping[str, float]] = {"fence_seconds": 5, "stop_seconds": 5, "start_seconds": 3}
    settings_location = "the etcd systemd unit or its environment file (`systemctl cat etcd`)"
    process_and_log = "journalctl -u etcd --since -15min"


class StaticPodPlatform(Platform):
    """A platform that runs etcd as a static pod.

    Its etcdctl commands run in the etcd container and use kubeadm's certificates.
    """

    # A node is slow while its control plane restarts. SSH detects a node that is down without this timeout.
    inspection_timeout_seconds = 90.0
    has_kubelet = True
    accepts_new_nodes = True
    distribution = "Kubernetes"
    timings: ClassVar[Mapping[str, float]] = {"fence_seconds": 6, "stop_seconds": 8, "start_seconds": 4}
    settings_location = (
        "/etc/kubernetes/manifests/etcd.yaml on the node (also change etcd.local.extraArgs in the kubeadm-config "
        "ConfigMap, from which kubeadm regenerates that file)"
    )
    start_and_log = "cat /etc/kubernetes/manifests/etcd.yaml\ncrictl logs $(crictl ps -aq --name etcd | head -1)"
    process_and_log = "tail -n 50 /var/log/pods/kube-system_etcd-*/etcd/*.log"
    start_etcd = "ls /etc/kubernetes/manifests/etcd.yaml && systemctl restart --no-block kubelet"
    stop_etcd = "mv --backup=numbered /etc/kubernetes/manifests/etcd.yaml /root/"
    restart_etcd = "timeout 60 crictl stop --timeout 20 $(crictl ps -q --name '^etcd$')"
    # The kubelet restarts the stopped container.
    restart_api_server = "crictl ps -q --name '^kube-apiserver$' | xargs -r timeout 60 crictl stop"
    renew_all = hint(
        "Check the expiration dates, then renew the certificates with kubeadm:",
        ShellCommand("kubeadm certs check-expiration"),
        ShellCommand("kubeadm certs renew all"),
        "Restart kube-apiserver, kube-controller-manager and kube-scheduler, so that they load the new certificates:",
        ShellCommand(
            "timeout 60 crictl stop --timeout 20 "
            "$(crictl ps -q --name '^kube-(apiserver|controller-manager|scheduler)$')"
        ),
    )
    _ETCDCTL = (
        "etcdctl --cacert=/etc/kubernetes/pki/etcd/ca.crt --cert=/etc/kubernetes/pki/etcd/server.crt "
        "--key=/etc/kubernetes/pki/etcd/server.key"
    )

    def etcdctl(self, endpoint: str, *arguments: str) -> str:
        return self.etcdctl_on_any_member(shlex.join([f"--endpoints={endpoint}", *arguments]))

    def etcdctl_on_any_member(self, arguments: str) -> str:
        return f"crictl exec $(crictl ps -q --name '^etcd$') {self._ETCDCTL} {arguments}"

    def cancel_downgrade_on_3_5(self) -> str:
        return f"{self._ETCDCTL} downgrade cancel"

    def change_version_hint(self, release: str, *, program: str = "") -> str:
        return (
            "In /etc/kubernetes/manifests/etcd.yaml, set the image to etcd "
            f"{release}{f' ({program})' if program else ''} and remove any settings that this version does not "
            "support. The kubelet restarts etcd when you save the file. For the settings used before a kubeadm "
            "upgrade, see /etc/kubernetes/tmp/kubeadm-backup-manifests-*."
        )

    def force_raft_snapshot_hint(self) -> str:
        return (
            "To force a raft snapshot, add --snapshot-count=1 to the command in "
            "/etc/kubernetes/manifests/etcd.yaml. Wait two minutes so that Kubernetes makes enough writes, then "
            "remove the flag. Do this on one node at a time."
        )

    def select_version_hint(self, release: str) -> str:
        return hint(
            "To make kubeadm install this version, set etcd.local.imageTag in its configuration, for example to "
            f"{release}-0:",
            ShellCommand("kubectl -n kube-system edit configmap kubeadm-config"),
            "Remove the setting after the upgrade. Otherwise, etcd stays pinned to that version.",
        )

    def renew_certificate_hint(self, role: CertificateRole) -> str:
        if role in _KUBEADM_RENEWAL_COMMANDS:
            return hint(f"{_RENEWAL_HINTS[role]} On the node, run:", ShellCommand(_KUBEADM_RENEWAL_COMMANDS[role]))
        if role == "client":
            return hint(
                "All certificates usually expire together. Renew them on each control-plane node:",
                ShellCommand("kubeadm certs renew all"),
                "Then restart the control-plane pods as described in `etcd-dr docs runbooks/certificates`. If the "
                "client certificate is a copy, copy it again.",
            )
        return super().renew_certificate_hint(role)

    def add_member_hint(self) -> str:
        return hint("To add a blank machine to the control plane, run:", new_node_command())

    def rejoin_hint(self) -> str:
        return hint(
            "Join the node with kubeadm. First, get the join command and the certificate key on another "
            "control-plane node:",
            ShellCommand("kubeadm token create --print-join-command"),
            ShellCommand("kubeadm init phase upload-certs --upload-certs"),
            "If the joining node was previously part of a cluster, reset it. Run this command only on the joining "
            "node, because it deletes the node's etcd data and Kubernetes configuration:",
            ShellCommand("kubeadm reset"),
            "Then run the join command on the joining node with these additional options:",
            ShellCommand("kubeadm join ... --control-plane --certificate-key KEY"),
        )


class StatefulSetPlatform(Platform):
    """A platform that runs etcd as a StatefulSet.

    Its etcdctl commands run in a pod and take their TLS settings from the pod's ETCDCTL_* environment variables.
    """

    recreates_members = True
    inspection_timeout_seconds = 90.0  # The utility pod may need to pull an image and attach a volume.
    timings: ClassVar[Mapping[str, float]] = {
        "place_bytes_per_second": 15e6,
        "fence_seconds": 0,
        "stop_seconds": 8,
        "start_seconds": 10,
        "election_seconds": 20,
    }
    settings_location = "the StatefulSet's pod template or the Helm chart's values"
    start_and_log = "kubectl -n NAMESPACE get pod POD -o yaml\nkubectl -n NAMESPACE logs POD --tail=50"
    process_and_log = "kubectl -n NAMESPACE logs POD --tail=50"
    start_etcd = "etcd-dr recover run --method start"
    stop_etcd = "etcd-dr recover block-pods\nkubectl -n NAMESPACE delete pod POD"
    restart_etcd = "kubectl -n NAMESPACE delete pod POD"
    renew_all = "Use the same CA, the same names (CN and SANs) and the same Secret."

    def etcdctl(self, endpoint: str, *arguments: str) -> str:
        return self.etcdctl_on_any_member(shlex.join([f"--endpoints={endpoint}", *arguments]))

    def etcdctl_on_any_member(self, arguments: str) -> str:
        return f"kubectl -n NAMESPACE exec POD -- etcdctl {arguments}"

    def rejoin_hint(self) -> str:
        return hint("Replace the member:", ShellCommand("etcd-dr recover run --method replace"))

    def change_version_hint(self, release: str, *, program: str = "") -> str:
        return (
            "In the StatefulSet's pod template, set the image to etcd "
            f"{release}{f' ({program})' if program else ''}, and use only settings that this version supports."
        )

    def force_raft_snapshot_hint(self) -> str:
        return (
            "To force a raft snapshot, add --snapshot-count=1 to the StatefulSet's pod template. After all pods run "
            "with the flag, write a few keys. Then remove the flag."
        )


class TalosPlatform(Platform):
    """The Talos platform, which runs etcd as a system service.

    If the Talos API does not support an etcd operation, the corresponding hint suggests an alternative.
    """

    has_machine_api = True
    distribution = "Talos"
    supports_any_etcd_version = False
    settings_location = "cluster.etcd.extraArgs in the machine configuration (`talosctl -n NODE edit machineconfig`)"
    process_and_log = "talosctl -e NODE -n NODE logs etcd --tail 50"
    _COMMANDS: ClassVar[Mapping[tuple[str, ...], str]] = {
        ("defrag",): "defrag",
        ("alarm", "disarm"): "alarm disarm",
        ("alarm", "list"): "alarm list",
        ("endpoint", "status"): "status",
        ("member", "list"): "members",
    }

    def etcdctl(self, endpoint: str, *arguments: str) -> str:
        host = _host(endpoint)
        for prefix, subcommand in self._COMMANDS.items():
            if arguments[: len(prefix)] == prefix:
                return talosctl(host, "etcd", subcommand)
        if arguments[:2] == ("endpoint", "hashkv"):
            # The Talos API has no HashKV call. Comparing snapshots at the same revision is equivalent.
            return f"{talosctl(host, 'etcd', 'snapshot', 'NEW-FILE')} && etcd-dr snapshot status NEW-FILE"
        return super().etcdctl(endpoint, *arguments)

    def downgrade(self, arguments: str) -> str:
        return f"talosctl -n NODE etcd downgrade {arguments}"

    def remove_member(self, member_id: str) -> str:
        return f"talosctl -n NODE etcd remove-member {member_id}"

    def change_version_hint(self, release: str, *, program: str = "") -> str:  # noqa: ARG002 - etcd is bundled
        return hint(
            f"Install a Talos release that includes etcd {release}{self.releases_with(release)} on the node:",
            ShellCommand("talosctl -n NODE upgrade --image INSTALLER"),
            "Alternatively, roll back to the previous Talos release, which is still installed:",
            ShellCommand("talosctl -n NODE rollback"),
        )

    def force_raft_snapshot_hint(self) -> str:
        return hint(
            'To force a raft snapshot, add snapshot-count: "1" to cluster.etcd.extraArgs and reboot the node. Do '
            "this on one node at a time:",
            ShellCommand("talosctl -n NODE edit machineconfig"),
            ShellCommand("talosctl -n NODE reboot"),
            "After etcd has served requests for two minutes, remove the setting and reboot the node again.",
        )

    def add_member_hint(self) -> str:
        return hint(
            "Apply the same machine configuration to another control-plane node. The node then joins etcd "
            "automatically:",
            ShellCommand("talosctl apply-config -n NODE -f FILE"),
        )

    def promote_hint(self, member_id: str) -> str:
        return (
            "Wait for Talos to promote the learner. Talos stops trying after ten minutes, and member "
            f"{member_id} must then rejoin the cluster. See `etcd-dr docs runbooks/members`."
        )

    def renew_certificate_hint(self, role: CertificateRole) -> str:
        if role in ("server", "peer"):
            return hint(
                "Talos renews this certificate automatically if the node's clock is correct. To check for clock "
                "skew, run:",
                ShellCommand("etcd-dr doctor"),
            )
        if role == "client":
            return hint(
                "Create a new talosconfig while the current one is still valid:",
                ShellCommand("talosctl -n NODE config new --roles os:admin NEW-TALOSCONFIG"),
                "If the talosconfig has already expired, see `etcd-dr docs renew-a-talosconfig`. A recovery requires a "
                "talosconfig with the os:admin role. Keep a copy outside the cluster, because a copy in a pod is "
                "unavailable when etcd is down.",
            )
        return _RENEWAL_HINTS[role]


class K3sPlatform(Platform):
    """The k3s platform, where etcd is embedded in the server and k3s determines its version and settings."""

    distribution = "k3s"
    supports_any_etcd_version = False
    supports_doctor = False
    start_etcd = "systemctl start --no-block k3s"
    stop_etcd = "systemctl stop k3s"
    _SERVER: ClassVar[DistributionServer] = DistributionServer(K3S)
    settings_location = "etcd-arg in /etc/rancher/k3s/config.yaml or the flags of the k3s unit (`systemctl cat k3s`)"
    process_and_log = "journalctl -u k3s --since -15min"

    def etcdctl(self, endpoint: str, *arguments: str) -> str:
        return self.etcdctl_on_any_member(shlex.join(arguments)).replace(self._SERVER.endpoint, endpoint)

    def etcdctl_on_any_member(self, arguments: str) -> str:
        """Return an etcdctl command that uses the server's certificates. etcdctl must be installed separately."""
        return f"etcdctl {self._SERVER.connection_flags()} {arguments}"

    def add_member_hint(self) -> str:
        distribution = self._SERVER.distribution
        return (
            f"In {distribution.config_file} on the new server, set "
            f"`server: https://EXISTING-SERVER:{distribution.join_port}`. Set `token:` to the contents of "
            f"{self._SERVER.token_file} from the existing server. Then start the new server."
        )

    def rejoin_hint(self) -> str:
        return self._SERVER.rejoin_hint(subject="the affected server")

    def change_version_hint(self, release: str, *, program: str = "") -> str:  # noqa: ARG002 - etcd is bundled
        return (
            f"Install a release of {self.distribution} that includes etcd {release}{self.releases_with(release)} on "
            "the server."
        )

    def force_raft_snapshot_hint(self) -> str:
        return (
            f'To force a raft snapshot, add etcd-arg: ["snapshot-count=1"] to {self._SERVER.distribution.config_file} '
            "and restart the server. After etcd has served requests for two minutes, remove the setting and restart "
            "the server again. Do this on one server at a time."
        )


class Rke2Platform(K3sPlatform):
    """The RKE2 platform. Unlike on k3s, etcd keeps running when the server's systemd unit is stopped."""

    distribution = "RKE2"
    settings_location = "etcd-arg in /etc/rancher/rke2/config.yaml"
    process_and_log = "journalctl -u rke2-server --since -15min"
    start_etcd = "systemctl start --no-block rke2-server"
    stop_etcd = RKE2.stop_command
    _SERVER: ClassVar[DistributionServer] = DistributionServer(RKE2)


class _UnconfiguredPlatform(Platform):
    """The fallback platform for a cluster with no configured nodes."""

    supports_doctor = False


_PLATFORMS: Mapping[str, Platform] = {
    "": _UnconfiguredPlatform(),
    "k3s": K3sPlatform(),
    "local": LocalPlatform(),
    "pods": StatefulSetPlatform(),
    "rke2": Rke2Platform(),
    "static-pod": StaticPodPlatform(),
    "systemd": SystemdPlatform(),
    "talos": TalosPlatform(),
}


def get_platform(name: str) -> Platform:
    return _PLATFORMS.get(name) or Platform()


def new_node_command(name: str = "NAME") -> ShellCommand:
    return ShellCommand(f"etcd-dr restore --new-node {shlex.quote(name)}=ADDRESS")


def show_certificate_command(url: str) -> str:
    parts = urlsplit(url)
    address = shlex.quote(join_host_port(parts.hostname or "", parts.port or 443))
    return f"openssl s_client -connect {address} </dev/null | openssl x509 -noout -subject -issuer -dates"


def talosctl(node: str, *arguments: str) -> str:
    return " ".join(["talosctl", "-e", node, "-n", node, *arguments])


def wipe_etcd_command(node: str, labels: Sequence[str] = ("EPHEMERAL",)) -> str:
    """Return the command that wipes etcd's data on a Talos node.

    Without partition labels, `talosctl reset` would wipe the entire disk.
    """
    return talosctl(node, "reset", "--graceful=false", "--reboot", f"--system-labels-to-wipe={','.join(labels)}")


def _host(endpoint: str) -> str:
    text = endpoint if "://" in endpoint else f"//{endpoint}"
    return urlsplit(text).hostname or endpoint
