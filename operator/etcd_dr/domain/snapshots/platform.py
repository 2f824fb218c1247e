"""The interface through which a platform adapts snapshots and their control-plane files.

A platform implements it in `domain/<platform>/backups.py`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import ClassVar, NamedTuple

from etcd_dr.domain.nodes.keys import NodeFingerprints, fingerprint_node_files
from etcd_dr.domain.platforms import PlatformInterface
from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFile
from etcd_dr.domain.snapshots.manifest import Manifest, SourceFacts, TopologyMember
from etcd_dr.hints import ShellCommand, hint


class ManualRestore(NamedTuple):
    """A restore command that cannot bump the revision, and the instructions for running it."""

    command: str
    note: str


class BackupRules(PlatformInterface):
    """The defaults describe a cluster that is backed up through the etcd API and restored with etcd's own tools."""

    implemented_in = "domain.{platform}.backups"

    no_member_hint: ClassVar[str] = hint("Check the health of the members:", ShellCommand("etcd-dr status health"))
    """The next step if no member can serve a snapshot."""

    def describe_source(self, source: SourceFacts) -> SourceFacts:
        """Return the source to record in the manifest, given the facts that the member reported."""
        return source

    def describe_topology(
        self, topology: tuple[TopologyMember, ...], endpoints: Mapping[int, str]
    ) -> tuple[TopologyMember, ...]:
        """Return the members to record in the manifest. `endpoints` has the address that responded, by member ID."""
        return topology

    def fingerprint_files(self, node: str, files: Mapping[str, bytes]) -> NodeFingerprints:
        """Return the public parts of the secrets in a node's files, which are keyed by absolute path."""
        return fingerprint_node_files(node, files)

    def may_omit_files(self, earlier: Manifest) -> bool:
        """Return whether it is normal for a snapshot to lack the control-plane files of an earlier snapshot."""
        return False

    def is_service_override(self, path: str) -> bool:
        """Return whether a file adjusts a service on one machine. Such a file is restored only by its path."""
        return False

    def api_server_certificate(self, files: Sequence[ControlPlaneFile]) -> str | None:
        """Return the path of the API server's certificate on the nodes that `files` come from, if it is known."""
        return None

    def manual_restore(self, file: Path) -> ManualRestore | None:
        """Return the platform's own command that restores a downloaded snapshot, if it has one."""
        return None

    def kit_restore(self, file_name: str) -> ManualRestore | None:
        """Like `manual_restore`, but for a break-glass kit, whose earlier commands bump the revision in the file."""
        return None
