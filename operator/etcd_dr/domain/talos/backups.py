"""The rules for snapshots that are taken through the Talos API, and for their machine configurations."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from shlex import quote

from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.layout import MACHINE_CONFIG_PATH
from etcd_dr.domain.members.urls import url_host_port
from etcd_dr.domain.nodes.expectations import Expectations, ReprovisionProblem
from etcd_dr.domain.nodes.keys import NodeFingerprints
from etcd_dr.domain.snapshots.file_coverage import FileCoverage, machine_config_host
from etcd_dr.domain.snapshots.manifest import Manifest, SourceFacts, TopologyMember
from etcd_dr.domain.snapshots.platform import BackupRules, ManualRestore
from etcd_dr.domain.snapshots.reprovision_check import ReprovisionCode
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.talos.config_documents import Document, SopsEncryptedError
from etcd_dr.domain.talos.secrets import fingerprint_machine_config, read_encryption_config
from etcd_dr.errors import ConfigError
from etcd_dr.hints import ShellCommand, hint

_SAVE_CONFIGS = hint(
    "To store the current machine configurations, take a snapshot on a workstation, with encryption and a talosconfig "
    "that has the os:admin role:",
    ShellCommand("etcd-dr snapshot save"),
)
_NEXT_STEPS: dict[str, str] = {
    ReprovisionCode.FILES_UNREADABLE: _SAVE_CONFIGS,
    ReprovisionCode.CA_MISMATCH: hint("Check that the nodes have this cluster's CAs.", _SAVE_CONFIGS),
    ReprovisionCode.SECRETS_UNREADABLE: hint("Check that the nodes have this cluster's encryption key.", _SAVE_CONFIGS),
    ReprovisionCode.VERSION_CONFLICT: hint(
        "Set the installer image in each node's configuration to the Talos version that the node runs.", _SAVE_CONFIGS
    ),
}


class TalosBackupRules(BackupRules):
    store_files_hint = _SAVE_CONFIGS
    no_member_hint = hint(
        "Diagnose the nodes:",
        ShellCommand("etcd-dr doctor"),
        "If etcd is not responding on any node, copy the database file instead:",
        ShellCommand("etcd-dr snapshot save --from-data-dir"),
    )

    def describe_source(self, source: SourceFacts) -> SourceFacts:
        # Talos does not report the cluster ID, so a member's status has the ID of the Talos CA in its place.
        return source.replace(kind="talos", cluster_id=None, talos_ca=source.cluster_id)

    def describe_topology(
        self, topology: tuple[TopologyMember, ...], endpoints: Mapping[int, str]
    ) -> tuple[TopologyMember, ...]:
        by_id = {format_etcd_id(member_id): endpoint for member_id, endpoint in endpoints.items()}
        return tuple(_with_address(member, by_id.get(member.id, "")) for member in topology)

    def fingerprint_files(self, node: str, files: Mapping[str, bytes]) -> NodeFingerprints:
        return fingerprint_machine_config(node, files[MACHINE_CONFIG_PATH])

    def may_omit_files(self, earlier: Manifest) -> bool:
        # The operator's role cannot read machine configurations. Retention keeps the newest copies for reprovisioning.
        files = earlier.control_plane_files.files if earlier.control_plane_files is not None else ()
        return all(machine_config_host(file.name) for file in files)

    def manual_restore(self, file: Path) -> ManualRestore:
        return ManualRestore(
            _bootstrap_command(str(file)),
            "Run this command for one node only, after you have wiped etcd on all nodes. For the full procedure, see "
            "`etcd-dr docs restore-talos-manually`.",
        )

    def kit_restore(self, file_name: str) -> ManualRestore:
        return ManualRestore(
            _bootstrap_command(f"./{file_name}"),
            "Run the `etcdutl` and `openssl` commands first. Do not continue unless both succeed. Wipe etcd on all "
            "control-plane nodes, then run `talosctl bootstrap` against one node. The other nodes join automatically.\n"
            "See `etcd-dr docs restore-talos-manually` for the full procedure. Print that page now and keep it with "
            "this kit.",
        )

    def derive_encryption_config(self, body: bytes, subject: str) -> Document | None:
        """Accept a machine configuration or a secrets bundle."""
        try:
            return read_encryption_config(body)
        except SopsEncryptedError as error:
            next_step = "Decrypt the file with `sops --decrypt`."
            raise ConfigError(str(error), subject=subject, next_step=next_step) from None
        except ValueError:
            return None

    def check_coverage(self, files: Snapshot) -> Iterator[Finding]:
        control_plane_files = files.manifest.control_plane_files
        stored = files.summary.machine_config_hosts
        missing = (
            [file for file in control_plane_files.missing if machine_config_host(file.name)]
            if control_plane_files
            else []
        )
        if missing:
            yield Finding(
                ReprovisionCode.FILE_MISSING,
                Severity.UNKNOWN if stored else Severity.CRITICAL,
                f"the machine configuration of {machine_config_host(missing[0].name)} is not stored: {missing[0].reason}",
                hint("Check that the node responds.", _SAVE_CONFIGS),
            )
        elif not stored:
            yield Finding(
                ReprovisionCode.KEPT_ELSEWHERE,
                Severity.UNKNOWN,
                "the store has no machine configuration with the cluster's current secrets",
                _SAVE_CONFIGS,
            )
        elif files.summary.file_coverage != FileCoverage.COMPLETE:
            yield Finding(
                ReprovisionCode.FILE_MISSING,
                Severity.UNKNOWN,
                f"the machine configurations of only {len(stored)} of {len(files.manifest.topology)} members are stored",
                hint("Specify all control-plane nodes.", _SAVE_CONFIGS),
            )

    def can_evaluate(self, files: Snapshot) -> bool:
        return bool(files.summary.machine_config_hosts)

    def recorded_problems(self, expects: Expectations) -> Sequence[ReprovisionProblem] | None:
        if expects.control_plane is None:  # The machine configurations were not compared.
            return [
                problem for problem in expects.reprovision or () if problem.code != ReprovisionCode.NOT_KUBEADM
            ] or None
        return expects.reprovision

    def next_step(self, problem: ReprovisionProblem) -> str:
        return _NEXT_STEPS.get(problem.code) or super().next_step(problem)


def _with_address(member: TopologyMember, endpoint: str) -> TopologyMember:
    host = url_host_port(endpoint)[0]
    client_host = url_host_port(next(iter(member.client_urls), ""))[0]
    return member if host == client_host else member.replace(talos_address=host)


def _bootstrap_command(path: str) -> str:
    return f"talosctl -e NODE -n NODE bootstrap --recover-from={quote(path)}"
