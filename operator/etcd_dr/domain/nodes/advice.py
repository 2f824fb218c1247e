"""The commands and hints that etcd-dr suggests on each platform.

A platform overrides the defaults in `domain/<platform>/advice.py`.

Commands are shell-quoted, with independent commands on separate lines. Use `ShellCommand` or `fill_hint` to include
them in a hint.

Restart commands can hang, so they are wrapped in timeout(1) when run on a node.
"""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from typing import TYPE_CHECKING, ClassVar
from urllib.parse import urlsplit

from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.members.observation import CertificateRole
from etcd_dr.domain.nodes.bundled_etcd import format_releases_with
from etcd_dr.domain.text import join_host_port
from etcd_dr.hints import ShellCommand, hint

if TYPE_CHECKING:  # Commands that inspect no node do not load this module.
    from etcd_dr.domain.nodes.report import HostCertificate, NodeReport

RENEWAL_HINTS: Mapping[str, str] = {
    "server": "Renew the certificate. Do not restart anything else until it is renewed.",
    "peer": "Renew the certificate before the members need to reconnect to each other.",
    "client": (
        "Issue a new client certificate and save it in the same location. etcd-dr rereads the certificate each time "
        "it is used."
    ),
    "ca": "Plan a CA rotation. Add the new CA to every CA bundle first, then issue new certificates.",
}


class PlatformAdvice:
    """The commands and hints for a platform, and the facts that hints and estimates depend on.

    The defaults assume that etcd runs as either a static pod or a systemd unit.
    """

    distribution: ClassVar[str] = ""
    """The distribution that includes etcd, as a key of `RELEASES_BY_DISTRIBUTION`. Empty for standalone etcd."""
    runs_inside_kubernetes: ClassVar[bool] = False
    """Whether etcd is a workload of a Kubernetes cluster that does not depend on it."""
    supports_any_etcd_version: ClassVar[bool] = True
    supports_doctor: ClassVar[bool] = True
    accepts_new_nodes: ClassVar[bool] = False
    """Whether `etcd-dr restore --new-node` can add a blank machine to a running cluster."""
    uses_local_files: ClassVar[bool] = False
    """Whether etcd runs on the local machine and can use the restored files without a transfer."""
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
    finish_upgrade_hint: ClassVar[str] = ""
    """A hint for upgrading the nodes that still have the older etcd version."""

    def show_service_command(self, node: NodeReport) -> str:
        """Return the command that prints the unit or manifest that starts etcd on the node."""
        return f"systemctl cat {node.unit.name if node.unit else 'etcd'}"

    def restart_on_node_command(self, node: NodeReport) -> str:
        """Return the command that restarts etcd on an inspected node, or an empty string if none applies."""
        return f"systemctl restart --no-block {node.unit.name}" if node.unit is not None else ""

    def restart_api_server_command(self, node: NodeReport) -> str:
        return self.restart_api_server

    def renew_file_hint(self, node: NodeReport, certificate: HostCertificate) -> str:
        """Return a hint for renewing a certificate file other than a CA."""
        return "Renew the certificate with the same CA and the same names, and save it to the same file."

    def reissue_certificates_hint(self, node: NodeReport, address: str) -> str:
        """Return a hint for making etcd's certificates valid for a node's new address."""
        return (
            f"Unless etcd's server and peer certificates are already valid for {address}, reissue them from the same "
            "CA with that address among their names (SANs). Clients and peers reject the member otherwise."
        )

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
        if self.accepts_new_nodes:
            return hint("To add a blank machine to the control plane, run:", new_node_command())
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

    def validate_upgrade_release(self, distribution: str, minor: int, *, is_implied: bool, subject: str) -> None:
        """Raise UsageError if the distribution's release 1.`minor` cannot determine this platform's etcd version.

        `is_implied` means that the user specified only the version.
        """

    def version_rollback_command(self, snapshot_id: str) -> str:
        """Return the command that restores a snapshot with its etcd and Kubernetes versions, or an empty string."""
        return ""

    def process_status_commands(self, endpoint: str | None = None) -> str:
        return self.process_and_log.replace("NODE", endpoint_host(endpoint) if endpoint else "NODE")

    def renew_certificate_hint(self, role: CertificateRole) -> str:
        return f"{RENEWAL_HINTS[role]} See `etcd-dr docs runbooks/certificates`."


class UnconfiguredAdvice(PlatformAdvice):
    """The advice for a cluster with no configured nodes."""

    supports_doctor = False
    process_and_log = (
        "tail -n 50 /var/log/pods/kube-system_etcd-*/etcd/*.log 2>/dev/null || journalctl -u etcd --no-pager -n 50"
    )


def new_node_command(name: str = "NAME") -> ShellCommand:
    return ShellCommand(f"etcd-dr restore --new-node {shlex.quote(name)}=ADDRESS")


def show_certificate_command(url: str) -> str:
    parts = urlsplit(url)
    address = shlex.quote(join_host_port(parts.hostname or "", parts.port or 443))
    return f"openssl s_client -connect {address} </dev/null | openssl x509 -noout -subject -issuer -dates"


def endpoint_host(endpoint: str) -> str:
    text = endpoint if "://" in endpoint else f"//{endpoint}"
    return urlsplit(text).hostname or endpoint
