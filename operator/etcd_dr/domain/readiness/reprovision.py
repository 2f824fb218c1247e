"""Determines whether a backup can bring the same cluster back after all of its machines are lost.

The answer is separate from the readiness verdict, which assumes that the nodes still exist. It is `yes` only if every
check ran and passed. It is `no` only if the backup is certain to be insufficient for reprovisioning by etcd-dr, because
an alert fires for it. Anything that the user may keep elsewhere, such as a Talos secrets bundle, makes it `unknown`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import StrEnum

from etcd_dr.domain.findings import Finding, Severity, worst_first, worst_severity
from etcd_dr.domain.nodes.expectations import ReprovisionProblem
from etcd_dr.domain.platforms import platform_of_source
from etcd_dr.domain.snapshots.file_sources import describe_node_changes, describe_secret_changes, find_files_snapshot
from etcd_dr.domain.snapshots.platform import NEXT_STEPS, BackupRules
from etcd_dr.domain.snapshots.reprovision_check import ReprovisionCode
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.hints import ShellCommand, hint

_NOT_CHECKED = ReprovisionProblem(
    code=ReprovisionCode.NOT_CHECKED,
    summary="the files that reprovisioning needs have not been checked for this snapshot",
    is_unknown=True,
)


class ReprovisionAnswer(StrEnum):
    """The answer that follows from the most severe reason."""

    YES = "yes"
    UNKNOWN = "unknown"
    NO = "no"

    @classmethod
    def of(cls, severity: Severity) -> ReprovisionAnswer:
        return {Severity.CRITICAL: cls.NO, Severity.UNKNOWN: cls.UNKNOWN}.get(severity, cls.YES)


@dataclass(frozen=True, slots=True)
class ReprovisionStatus:
    """Whether a backup survives the loss of all machines. `reasons` lists the most severe first."""

    reasons: tuple[Finding, ...]

    @property
    def answer(self) -> ReprovisionAnswer:
        return ReprovisionAnswer.of(worst_severity(self.reasons))

    @property
    def has_usable_snapshot(self) -> bool:
        """Whether a snapshot is known to be restorable. If not, its files were not evaluated."""
        return all(reason.code != ReprovisionCode.NO_SNAPSHOT for reason in self.reasons)


def without_usable_snapshot(*, is_certain: bool) -> ReprovisionStatus:
    if is_certain:
        return ReprovisionStatus(
            (Finding(ReprovisionCode.NO_SNAPSHOT, Severity.CRITICAL, "no snapshot can be restored"),)
        )
    summary = "it is unknown whether a snapshot of this cluster can be restored"
    return ReprovisionStatus((_unknown(ReprovisionCode.NO_SNAPSHOT, summary),))


def evaluate_reprovision(
    snapshot: Snapshot, snapshots: Sequence[Snapshot] = (), *, remote_stores: frozenset[str]
) -> ReprovisionStatus:
    """Evaluate a restorable snapshot. Missing control-plane files are taken from `snapshots`.

    `remote_stores` lists the stores that do not appear to be on the machines.
    """
    files = find_files_snapshot(snapshot, snapshots)
    reasons = list(_check_files(snapshot, files, snapshots))
    if local := next((needed for needed in (snapshot, files) if not _is_remote(needed, remote_stores)), None):
        subject = "the snapshot" if local is snapshot else f"snapshot {files.id}, which has the control-plane files,"
        reasons.append(
            _unknown(
                ReprovisionCode.STORE_LOCATION,
                f"{subject} is only in a directory or at a cluster-local address, so it may be lost with the machines",
                hint(
                    "If the store depends on the cluster's machines, add a copy elsewhere. See:",
                    ShellCommand("etcd-dr docs copy-to-a-second-store"),
                ),
            )
        )
    return ReprovisionStatus(worst_first(reasons))


def _is_remote(snapshot: Snapshot, remote_stores: frozenset[str]) -> bool:
    holders = {place.store for place in snapshot.locations if not (place.damage or place.read_failure)}
    return bool(holders & remote_stores if snapshot.locations else remote_stores)


def _unknown(code: str, summary: str, next_step: str = "") -> Finding:
    return Finding(code, Severity.UNKNOWN, summary, next_step)


def _check_files(snapshot: Snapshot, files: Snapshot, snapshots: Sequence[Snapshot]) -> Iterator[Finding]:
    expects = snapshot.expects
    manifest = snapshot.manifest
    if expects is not None and expects.is_kubernetes is False:
        return  # etcd's data does not depend on any file. New members can use new certificates.
    if snapshot.control_plane_files_failure is not None:
        summary = f"cannot read the snapshot's control-plane files: {snapshot.control_plane_files_failure.message}"
        yield _unknown(ReprovisionCode.FILES_UNREADABLE, summary, NEXT_STEPS[ReprovisionCode.FILES_UNREADABLE])
    if manifest.source.kind == "import":
        yield _unknown(
            ReprovisionCode.KEPT_ELSEWHERE,
            "another tool took the snapshot, so etcd-dr has none of the control plane's keys",
            "Keep the cluster's CA keys and its service account key outside the cluster.",
        )
        return
    rules = _rules_for(snapshot)
    yield from rules.check_coverage(files)
    if not rules.can_evaluate(files):
        return
    problems = _recorded_problems(snapshot, files)
    changes = list(describe_node_changes(snapshot, files))
    if problems is None and files is not snapshot:
        problems = _inherited_problems(snapshot, files, snapshots)
        changes += describe_secret_changes(snapshot, files)
    for problem in (_NOT_CHECKED,) if problems is None else problems:
        yield _to_reason(problem, rules.next_step(problem))
    if problems is not None:
        yield from rules.check_uncollected(files.manifest.control_plane_files, reported=problems)
    if files is not snapshot:
        yield _describe_older_files(files, changes)


def _recorded_problems(snapshot: Snapshot, files: Snapshot) -> Sequence[ReprovisionProblem] | None:
    """Return the result of checking the data of `snapshot` with the files of `files`, or None if there is none."""
    for expects in (snapshot.expects, snapshot.manifest.expects):
        if expects is None or (expects.reprovision_files_from or snapshot.summary.id) != files.summary.id:
            continue
        return _rules_for(snapshot).recorded_problems(expects)
    return None


def _inherited_problems(
    snapshot: Snapshot, files: Snapshot, snapshots: Sequence[Snapshot]
) -> Sequence[ReprovisionProblem] | None:
    """Combine the snapshot's own result with the latest result for the files, or return None if either is missing."""
    checked = [other for other in snapshots if other.order > files.order and other.decrypted_at is not None]
    checked = sorted([files, *checked], key=lambda other: other.decrypted_at or other.taken_at, reverse=True)
    results = (_recorded_problems(other, files) for other in checked)
    file_problems = next((result for result in results if result is not None), None)
    own_problems = _recorded_problems(snapshot, snapshot)
    if file_problems is None or own_problems is None:
        return None
    return _rules_for(snapshot).combine_problems(snapshot, own_problems, file_problems)


def _describe_older_files(files: Snapshot, changes: Sequence[str]) -> Finding:
    summary = f"reprovisioning would use the control-plane files of snapshot {files.id}"
    if not changes:
        return Finding(ReprovisionCode.OLDER_FILES, Severity.INFO, f"{summary}, which lack any later edits")
    return _unknown(
        ReprovisionCode.FILES_OUTDATED,
        escape_unprintable(f"{summary}, but {', and '.join(changes)}"),
        _rules_for(files).store_files_hint,
    )


def _to_reason(problem: ReprovisionProblem, next_step: str) -> Finding:
    is_unknown = problem.is_unknown and problem.code != ReprovisionCode.EXTERNAL_CA  # Stored results can have both.
    severity = Severity.UNKNOWN if is_unknown else Severity.CRITICAL
    return Finding(problem.code, severity, escape_unprintable(problem.summary), next_step)


def _rules_for(snapshot: Snapshot) -> BackupRules:
    """Readiness needs no configured nodes, so the platform follows from the snapshot's manifest."""
    return platform_of_source(snapshot.summary.source_kind).backups
