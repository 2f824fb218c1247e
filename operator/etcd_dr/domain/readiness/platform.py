"""The interface through which a platform evaluates the recorded state of a backup's control-plane files.

A platform implements it in `domain/<platform>/readiness.py`. Readiness needs no configured nodes, so the platform
follows from the snapshot's manifest.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import ClassVar

from etcd_dr.domain.findings import Finding
from etcd_dr.domain.nodes.expectations import Expectations, ReprovisionProblem
from etcd_dr.domain.platforms import PlatformInterface, platform_of_source
from etcd_dr.domain.snapshots.manifest import ControlPlaneFilesFacts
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


class ReadinessRules(PlatformInterface):
    """The defaults report the recorded problems with advice that applies to any platform."""

    implemented_in = "domain.{platform}.readiness"

    store_files_hint: ClassVar[str] = hint("List the files under `control_plane_files`.", NEW_SNAPSHOT_HINT)
    """The next step if only an older snapshot has the files, and they are outdated."""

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


def get_readiness_rules(snapshot: Snapshot) -> ReadinessRules:
    return ReadinessRules.for_platform(platform_of_source(snapshot.summary.source_kind))
