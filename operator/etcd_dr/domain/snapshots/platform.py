"""The interface through which a platform adapts snapshots and their control-plane files.

A platform implements it in `domain/<platform>/backups.py`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, ClassVar, NamedTuple

from etcd_dr.domain.findings import Finding
from etcd_dr.domain.nodes.expectations import Expectations, ReprovisionProblem
from etcd_dr.domain.nodes.keys import NodeFingerprints, fingerprint_node_files
from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFile
from etcd_dr.domain.snapshots.manifest import ControlPlaneFilesFacts, Manifest, SourceFacts, TopologyMember
from etcd_dr.domain.snapshots.reprovision_check import ReprovisionCode
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.hints import ShellCommand, hint

NEW_SNAPSHOT_HINT = hint("Then take a new snapshot:", ShellCommand("etcd-dr snapshot save"))
NEXT_STEPS: dict[str, str] = {
    ReprovisionCode.FILES_UNREADABLE: hint(
        "Take a new snapshot to store the files again:", ShellCommand("etcd-dr snapshot save")
    ),
    ReprovisionCode.CA_MISMATCH: hint(
        "Check that the files come from a node of this cluster. If you rotated the CA, also update the ConfigMap.",
        NEW_SNAPSHOT_HINT,
    ),
    ReprovisionCode.KEY_MISMATCH: hint(
        "Copy the matching pair of files from another control-plane node.", NEW_SNAPSHOT_HINT
    ),
    ReprovisionCode.SECRETS_UNREADABLE: hint(
        "Store the EncryptionConfiguration with the snapshots. If it lacks a key, do not restart kube-apiserver, which "
        "may hold the only copy. See:",
        ShellCommand("etcd-dr docs back-up-companion-files"),
    ),
    ReprovisionCode.NOT_CHECKED: hint(
        "Check them on a machine that has the key:", ShellCommand("etcd-dr drill run --identity KEYFILE")
    ),
    ReprovisionCode.EXTERNAL_CA: hint(
        "Keep the CA keys available for reprovisioning, or be prepared to set up new machines yourself. See:",
        ShellCommand("etcd-dr docs hardened-clusters"),
    ),
    ReprovisionCode.KMS: "Make sure that the KMS, its key and its plugin are available without this cluster's machines.",
    ReprovisionCode.NOT_KUBEADM: "Keep the files that your distribution needs, such as its CA keys or its server token, "
    "outside the cluster, or list them under `control_plane_files`.",
}


class ManualRestore(NamedTuple):
    """A restore command that cannot bump the revision, and the instructions for running it."""

    command: str
    note: str


class BackupRules:
    """The defaults describe a cluster that is backed up through the etcd API and restored with etcd's own tools."""

    no_member_hint: ClassVar[str] = hint("Check the health of the members:", ShellCommand("etcd-dr status health"))
    """The next step if no member can serve a snapshot."""
    store_files_hint: ClassVar[str] = hint("List the files under `control_plane_files`.", NEW_SNAPSHOT_HINT)
    """The next step if only an older snapshot has the files, and they are outdated."""

    # Taking and restoring a snapshot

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

    def derive_encryption_config(self, body: bytes, subject: str) -> Mapping[str, Any] | None:
        """Return the EncryptionConfiguration that the platform generates from a file, or None for any other file.

        Raises ConfigError if the file has the platform's format, but its keys cannot be read.
        """
        return None

    def manual_restore(self, file: Path) -> ManualRestore | None:
        """Return the platform's own command that restores a downloaded snapshot, if it has one."""
        return None

    def kit_restore(self, file_name: str) -> ManualRestore | None:
        """Like `manual_restore`, but for a break-glass kit, whose earlier commands bump the revision in the file."""
        return None

    # Evaluating whether the stored files are sufficient for reprovisioning

    def check_coverage(self, files: Snapshot) -> Iterable[Finding]:
        """Report the missing files that only the manifest reveals."""
        return ()

    def can_evaluate(self, files: Snapshot) -> bool:
        """Return whether enough files are stored for the recorded problems to be meaningful."""
        return True

    def recorded_problems(self, expects: Expectations) -> Sequence[ReprovisionProblem] | None:
        """Return the result of a check of the files, or None if they were not checked."""
        return expects.reprovision

    def combine_problems(
        self,
        snapshot: Snapshot,
        own_problems: Sequence[ReprovisionProblem],
        file_problems: Sequence[ReprovisionProblem],
    ) -> Sequence[ReprovisionProblem] | None:
        """Return the problems of a snapshot that uses another snapshot's files, or None if they are unknown."""
        return list(dict.fromkeys((*own_problems, *file_problems)))

    def check_uncollected(
        self, control_plane_files: ControlPlaneFilesFacts | None, *, reported: Sequence[ReprovisionProblem]
    ) -> Iterable[Finding]:
        """Report the files that could not be collected and that no reported problem accounts for."""
        return ()

    def next_step(self, problem: ReprovisionProblem) -> str:
        return NEXT_STEPS.get(problem.code, "")
