"""The rules for snapshots that are taken through the Talos API, and for their machine configurations."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from shlex import quote

from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.layout import MACHINE_CONFIG_PATH
from etcd_dr.domain.members.urls import url_host_port
from etcd_dr.domain.nodes.keys import NodeFingerprints
from etcd_dr.domain.snapshots.file_coverage import machine_config_host
from etcd_dr.domain.snapshots.manifest import Manifest, SourceFacts, TopologyMember
from etcd_dr.domain.snapshots.platform import BackupRules, ManualRestore
from etcd_dr.domain.talos.secrets import fingerprint_machine_config
from etcd_dr.hints import ShellCommand, hint


class TalosBackupRules(BackupRules):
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


def _with_address(member: TopologyMember, endpoint: str) -> TopologyMember:
    host = url_host_port(endpoint)[0]
    client_host = url_host_port(next(iter(member.client_urls), ""))[0]
    return member if host == client_host else member.replace(talos_address=host)


def _bootstrap_command(path: str) -> str:
    return f"talosctl -e NODE -n NODE bootstrap --recover-from={quote(path)}"


IMPLEMENTATION = TalosBackupRules()
