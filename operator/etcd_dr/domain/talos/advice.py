"""The commands and hints for Talos."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import ClassVar

from etcd_dr.domain.members.observation import CertificateRole
from etcd_dr.domain.nodes.advice import RENEWAL_HINTS, PlatformAdvice, endpoint_host
from etcd_dr.domain.nodes.bundled_etcd import KUBEADM_RELEASES
from etcd_dr.domain.talos.node_state import ETCD_SETTINGS, TalosReport
from etcd_dr.errors import UsageError
from etcd_dr.hints import ShellCommand, hint

RESTART_KUBELET = hint(
    ShellCommand("talosctl -e {node} -n {node} service kubelet restart"),
    "This command can hang if the kubelet keeps crashing. If the command has not finished after two minutes, press "
    "Ctrl-C. You must then run the command again, because an interrupted restart can leave the kubelet stopped.",
)
"""A hint fragment with the command that restarts the kubelet on Talos, and what to do if it hangs.

Talos completes the restart only while the client stays connected (machined/pkg/system/system.go, APIRestart). talosctl
has no restart timeout and runs on the user's machine, which may lack timeout(1), so the hint says how long to wait.
"""


class TalosAdvice(PlatformAdvice):
    """The advice for Talos, which runs etcd as a system service.

    If the Talos API does not support an etcd operation, the corresponding hint suggests an alternative.
    """

    distribution = "Talos"
    supports_any_etcd_version = False
    settings_location = (
        f"the extraArgs of {ETCD_SETTINGS}, whichever the machine configuration has "
        "(`talosctl -n NODE edit machineconfig`)"
    )
    process_and_log = "talosctl -e NODE -n NODE logs etcd --tail 50"
    _COMMANDS: ClassVar[Mapping[tuple[str, ...], str]] = {
        ("defrag",): "defrag",
        ("alarm", "disarm"): "alarm disarm",
        ("alarm", "list"): "alarm list",
        ("endpoint", "status"): "status",
        ("member", "list"): "members",
    }

    def etcdctl(self, endpoint: str, *arguments: str) -> str:
        host = endpoint_host(endpoint)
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

    def change_version_hint(self, release: str, *, program: str = "") -> str:
        return hint(
            f"Install a Talos release that includes etcd {release}{self.releases_with(release)} on the node:",
            ShellCommand("talosctl -n NODE upgrade --image INSTALLER"),
            "Alternatively, roll back to the previous Talos release, which is still installed:",
            ShellCommand("talosctl -n NODE rollback"),
        )

    def validate_upgrade_release(self, distribution: str, minor: int, *, is_implied: bool, subject: str) -> None:
        if distribution != self.distribution or (is_implied and minor >= min(KUBEADM_RELEASES)):
            raise UsageError(
                f"unknown Talos version (on Talos, upgrading Kubernetes to 1.{minor} does not change the etcd version)",
                subject=subject,
                next_step="Specify a Talos version, such as --to 1.12, or an etcd version, such as --to 3.6.",
            )

    def force_raft_snapshot_hint(self) -> str:
        return hint(
            f'To force a raft snapshot, add snapshot-count: "1" to the extraArgs of {ETCD_SETTINGS}. Do this on one '
            "node at a time:",
            ShellCommand("talosctl -n NODE edit machineconfig"),
            "Talos 1.15 and later then restart etcd. On earlier releases, reboot the node:",
            ShellCommand("talosctl -n NODE reboot"),
            "After etcd has served requests for two minutes, remove the setting in the same way.",
        )

    def add_member_hint(self) -> str:
        return hint(
            "Apply the same machine configuration to another control-plane node. The node then joins etcd "
            "automatically:",
            ShellCommand("talosctl apply-config -n NODE -f FILE"),
        )

    def promote_hint(self, member_id: str) -> str:
        return (
            "Wait for Talos to promote the learner. Talos 1.15 and later keep trying. Earlier releases stop after ten "
            f"minutes, and member {member_id} must then rejoin the cluster. See `etcd-dr docs runbooks/members`."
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
        return RENEWAL_HINTS[role]


def talosctl(node: str, *arguments: str) -> str:
    return " ".join(["talosctl", "-e", node, "-n", node, *arguments])


def wipe_etcd_hint(node: TalosReport, *, after: str = "") -> str:
    """Return the command that wipes etcd's data on a node, and a warning if it also erases other data.

    `after` is a command that must succeed first.
    """
    return hint(
        ShellCommand(" && ".join(filter(None, (after, wipe_etcd_command(node.host, node.wipe_labels))))),
        None if node.has_etcd_volume else "This also erases any local volumes on the node's EPHEMERAL partition.",
    )


def wipe_etcd_command(node: str, labels: Sequence[str] = ("EPHEMERAL",)) -> str:
    """Return the command that wipes etcd's data on a Talos node.

    Without partition labels, `talosctl reset` would wipe the entire disk.
    """
    return talosctl(node, "reset", "--graceful=false", "--reboot", f"--system-labels-to-wipe={','.join(labels)}")
