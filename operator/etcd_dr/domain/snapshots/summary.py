"""Snapshot summaries for fast catalog scans.

A catalog can have 10,000 snapshots, and parsing all of their manifests takes seconds. The index therefore stores a
summary of each snapshot. Code that loops over a catalog should read `Snapshot.summary` instead of `Snapshot.manifest`.
Adding a summary field automatically rebuilds existing indexes.

Named tuples are used because they need little memory and serialize to compact JSON arrays.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import NamedTuple

from pydantic import AwareDatetime

from etcd_dr.domain.kubernetes_version import sorted_versions
from etcd_dr.domain.nodes.expectations import Expectations
from etcd_dr.domain.snapshots.ancestry import Ancestry, ForkCause
from etcd_dr.domain.snapshots.file_coverage import machine_config_hosts, rate_files
from etcd_dr.domain.snapshots.manifest import (
    SAFETY_LABEL,
    ComparedChanges,
    EarlierSnapshot,
    ExternalBackupLocation,
    Manifest,
    TopologyMember,
    recipients_of,
)
from etcd_dr.domain.snapshots.verification import (
    FailedDryRun,
    PassedDryRun,
    Verification,
    VerificationLevel,
    VerificationOrigin,
    VerificationResult,
)

SPECIFIED_LABEL = "import.temporary"
TIME_LABEL = "import.taken_at"
"""The label that records the source of an imported snapshot's timestamp."""
ESTIMATED_TIME_LABEL = "import.time_estimated"
"""The label of a snapshot whose timestamp is from a name without an exact time, and could not be confirmed."""
COPY_TIME_LABEL = "import.time_of_copy"
"""The label of a data directory or a rebuilt snapshot whose timestamp is from its name. The data can be much older."""
DISASTER_COPY_REASON = "disaster-copy"
UPPER_BOUND_TIME_SOURCES = ("file", "present")


class VerificationSummary(NamedTuple):
    level: VerificationLevel
    result: VerificationResult
    at: AwareDatetime
    origin: VerificationOrigin
    dry_run: PassedDryRun | None = None
    failed_dry_run: FailedDryRun | None = None

    @property
    def passed(self) -> bool:
        return self.result is VerificationResult.PASSED


class SnapshotSummary(NamedTuple):
    """A summary of a snapshot's manifest and verification results. See `Manifest` for field descriptions."""

    id: str
    cluster: str
    taken_at: AwareDatetime
    finished_at: AwareDatetime
    current_at: AwareDatetime | None
    """The time at which the manifest shows the data to have been current, or None. Use `Snapshot.current_at`."""
    may_lag: bool
    """Whether the data is from a member that had no quorum, was behind the cluster, or was not asked."""
    reason: str
    labels: dict[str, str]
    tool_version: str
    source_kind: str
    cluster_id: str | None
    member_name: str | None
    etcd_version: str | None
    kubernetes_versions: tuple[str, ...]
    """The versions of the API servers, oldest first. Earlier releases recorded at most a minor version."""
    platform: str
    revision: int
    compact_revision: int
    consistent_index: int | None
    live_keys: int
    event_keys: int | None
    """The number of keys that are Kubernetes Events, or None if they were not counted."""
    all_records: int
    database_bytes: int
    stored_size_bytes: int
    control_plane_files_bytes: int | None
    file_coverage: int
    """A value of `FileCoverage`."""
    has_file_problem: bool
    """Whether a control-plane file could not be collected or has failed a check."""
    machine_config_hosts: tuple[str, ...]
    talos_ca: str | None
    is_encrypted: bool
    recipients: tuple[str, ...]
    control_plane_files_recipients: tuple[str, ...]
    is_confirmed: bool
    ancestry: Ancestry | None
    diverges_from: str | None
    previous: tuple[EarlierSnapshot, ...] | None
    """The manifest's links to earlier snapshots, or None if it was written by a release without such links."""
    changes: ComparedChanges | None
    external_file: ExternalBackupLocation | None
    external_topology: tuple[TopologyMember, ...]
    """The members in an external backup, which identify its cluster. Empty for all other snapshots."""
    verifications: tuple[VerificationSummary, ...]

    @classmethod
    def of(cls, manifest: Manifest, verifications: Sequence[Verification]) -> SnapshotSummary:
        database = manifest.database
        control_plane_files = manifest.control_plane_files
        return cls(
            id=manifest.id,
            cluster=manifest.cluster,
            taken_at=manifest.taken_at,
            finished_at=manifest.finished_at,
            current_at=_current_at(manifest),
            may_lag=_may_lag(manifest),
            reason=manifest.reason,
            labels=dict(manifest.labels),
            tool_version=manifest.tool_version,
            source_kind=manifest.source.kind,
            cluster_id=manifest.source.cluster_id,
            member_name=manifest.source.member_name,
            etcd_version=manifest.source.etcd_version,
            kubernetes_versions=_kubernetes_versions(manifest, verifications),
            platform=manifest.source.platform,
            revision=database.revision,
            compact_revision=database.compact_revision,
            consistent_index=database.consistent_index,
            live_keys=database.live_keys,
            event_keys=manifest.expects.events if manifest.expects else None,
            all_records=database.all_records,
            database_bytes=database.size_bytes,
            stored_size_bytes=manifest.stored_size_bytes,
            control_plane_files_bytes=control_plane_files.stored_size_bytes if control_plane_files else None,
            file_coverage=rate_files(manifest).value,
            has_file_problem=_has_file_problem(manifest, verifications),
            machine_config_hosts=machine_config_hosts(manifest),
            talos_ca=manifest.source.talos_ca,
            is_encrypted=manifest.is_encrypted,
            recipients=tuple(sorted(recipients_of(manifest.stages))),
            control_plane_files_recipients=tuple(sorted(recipients_of(control_plane_files.stages)))
            if control_plane_files
            else (),
            is_confirmed=manifest.is_confirmed,
            ancestry=manifest.ancestry,
            diverges_from=manifest.diverges_from,
            previous=manifest.previous if "previous" in manifest.model_fields_set else None,
            changes=manifest.changes,
            external_file=manifest.watched,
            external_topology=manifest.topology if manifest.watched else (),
            verifications=tuple(
                VerificationSummary(
                    verification.level,
                    verification.result,
                    verification.at,
                    verification.made_from,
                    verification.dry_run,
                    verification.failed_dry_run,
                )
                for verification in verifications
            ),
        )

    @property
    def is_specified_backup(self) -> bool:
        """Whether this is the temporary copy of a backup that the user has specified by its path."""
        return SPECIFIED_LABEL in self.labels

    @property
    def is_imported(self) -> bool:
        return self.source_kind == "import" and self.external_file is None

    @property
    def is_clone(self) -> bool:
        """Whether the machines counted as a clone when the snapshot was taken."""
        return self.ancestry is not None and self.ancestry.clone is not None

    @property
    def may_be_clone(self) -> bool:
        """Whether the snapshot is from other machines than its ancestors. Later snapshots can reveal a clone."""
        fork = self.ancestry.fork if self.ancestry is not None else None
        return self.is_clone or (fork is not None and fork.cause is ForkCause.CLONE)

    @property
    def is_safety_snapshot(self) -> bool:
        return SAFETY_LABEL in self.labels


def _may_lag(manifest: Manifest) -> bool:
    return manifest.may_lag or manifest.reason == DISASTER_COPY_REASON


def _current_at(manifest: Manifest) -> datetime | None:
    if manifest.current_at is not None:
        return min(manifest.current_at, manifest.taken_at)
    labels = manifest.labels
    is_copy_time = labels.get(TIME_LABEL) in UPPER_BOUND_TIME_SOURCES or COPY_TIME_LABEL in labels
    return None if _may_lag(manifest) or is_copy_time or ESTIMATED_TIME_LABEL in labels else manifest.taken_at


def newest_expectations(manifest: Manifest, verifications: Sequence[Verification]) -> Expectations | None:
    with_expectations = (verification for verification in verifications if verification.expects)
    newest = max(with_expectations, key=lambda verification: verification.at, default=None)
    return newest.expects if newest is not None else manifest.expects


def _kubernetes_versions(manifest: Manifest, verifications: Sequence[Verification]) -> tuple[str, ...]:
    records = [record for record in (manifest.expects, newest_expectations(manifest, verifications)) if record]
    exact = sorted_versions(version for record in records for version in record.kubernetes_versions or ())
    return exact or sorted_versions(
        record.control_plane.kubernetes_version for record in records if record.control_plane
    )


def _has_file_problem(manifest: Manifest, verifications: Sequence[Verification]) -> bool:
    if manifest.control_plane_files is None:
        return False
    expects = newest_expectations(manifest, verifications)
    problems = (expects.reprovision if expects is not None else None) or ()
    # With an external CA, no snapshot has better files.
    failed = (problem for problem in problems if not problem.is_unknown and problem.code != "rebuild.external_ca")
    return bool(manifest.control_plane_files.missing) or any(failed)
