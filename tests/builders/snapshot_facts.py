"""A builder for the state of the store during a health check. Get one from `HealthCheckBuilder.add_store`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import timedelta
from typing import Any

from etcd_dr.domain.changes.change_log import ChangeLog
from etcd_dr.domain.changes.recording import RecordingGap, RecordingState
from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.external_backups.ledger import BadFile, ExternalBackupCluster, ExternalBackupLedger, ServerToken
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.health.capacity import ChangeLogGrowth, evaluate_capacity
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.readiness.objectives import Objectives, ScheduleForecast
from etcd_dr.domain.signatures import SignatureCheck, SignatureStatus
from etcd_dr.domain.snapshots.catalog import ClusterMarker, UnreadableEntry, VanishedSnapshot
from etcd_dr.domain.snapshots.hidden import HiddenCheckFailure, HiddenSnapshot
from etcd_dr.domain.snapshots.manifest import ExternalBackupLocation, KeyFileTrial, MisrecordedEntry, StageFacts
from etcd_dr.domain.snapshots.mass_deletion import MassDeletion
from etcd_dr.domain.snapshots.pin import KeyCountDrop
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import HashKvWitness, VerificationLevel, VerificationResult
from etcd_dr.domain.stored_membership import ActualRole
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.errors import Failure
from fakes.catalog import State, catalog_of, signed, snapshot, with_verification
from fakes.change_log import make_change_log_status, segment, with_log_comparison
from fakes.clock import START_TIME
from fakes.objectives import build_objectives_report
from fakes.observations import CLUSTER_ID, member_id

MINUTE = timedelta(minutes=1)
HOUR = timedelta(hours=1)
DAY = timedelta(days=1)
CLUSTER_ID_HEX = format_etcd_id(CLUSTER_ID)
HOUR_OLD_SNAPSHOT = snapshot(START_TIME - HOUR, revision=900, cluster_id=CLUSTER_ID_HEX)
"""A snapshot of the cluster that is not in the store until a test adds it."""


class SnapshotFactsBuilder:
    """Starts as a healthy, 30-day-old store with a daily schedule. Ages are relative to `START_TIME`.

    The store has a default snapshot, which is verified and was just taken. The first `add_snapshot` call replaces it.
    """

    def __init__(self) -> None:
        self._default_snapshot = snapshot(START_TIME, revision=900, cluster_id=CLUSTER_ID_HEX)
        self._facts = SnapshotFacts(store="s3://bucket", catalog=catalog_of())
        self.snapshots = [self._default_snapshot]
        self.interval: timedelta | None = DAY
        self.drill_max_age: timedelta | None = None
        self.thresholds = Thresholds()
        self.failure: Failure | None = None
        self.marker_failure: Failure | None = None
        self.keys_failure: Failure | None = None
        self.marker: ClusterMarker | None = None
        self.set_marker()

    def build(self) -> SnapshotFacts:
        return replace(
            self._facts,
            catalog=replace(self._facts.catalog, snapshots=catalog_of(*self.snapshots).snapshots),
            interval=self.interval,
            drill_max_age=self.drill_max_age,
            thresholds=self.thresholds,
            failure=self.failure,
            marker_failure=self.marker_failure,
            keys_failure=self.keys_failure,
            marker=self.marker,
        )

    def set_marker(self, *, cluster_ids: Sequence[str] = (CLUSTER_ID_HEX,), days_ago: float = 30) -> None:
        self.marker = ClusterMarker(
            cluster="prod",
            etcd_cluster_ids=tuple(cluster_ids),
            created_at=START_TIME - days_ago * DAY,
            created_by="test",
        )

    def add_snapshot(
        self,
        *,
        days_ago: float = 0,
        state: State = "verified",
        revision: int = 900,
        entries: int | None = None,
        cluster_id: str = CLUSTER_ID_HEX,
        clock_lead: timedelta | None = None,
    ) -> None:
        """Add a snapshot. `clock_lead` is how far its writer's clock was ahead of the store's clock."""
        added = snapshot(
            START_TIME - days_ago * DAY, state=state, revision=revision, entries=entries, cluster_id=cluster_id
        )
        if clock_lead is not None:
            added = replace(added, clock_lead=clock_lead)
        self.snapshots = [existing for existing in self.snapshots if existing is not self._default_snapshot]
        self.snapshots.append(added)

    # Changes to the snapshot that was added last

    def sign_snapshot(self) -> None:
        self.snapshots[-1] = signed(self.snapshots[-1])

    def confirm_snapshot(self) -> None:
        self._update_manifest(is_confirmed=True)

    def set_downgrade_target(self, version: str) -> None:
        self._update_manifest(database=self.snapshots[-1].manifest.database.replace(downgrade_to=version))

    def set_misrecorded_member(self, name: str, *, actual_role: ActualRole) -> None:
        entry = MisrecordedEntry(id=format_etcd_id(member_id(name)), name=name, is_really=actual_role.value)
        self._update_manifest(database=self.snapshots[-1].manifest.database.replace(misrecorded=(entry,)))

    def record_member_hashes(
        self, hashes: Mapping[str, int], *, compact_revisions: Mapping[str, int] | None = None
    ) -> None:
        """Record each member's HashKV response. The snapshot's own hash is 1, and compact revisions default to 5."""
        revisions = compact_revisions or dict.fromkeys(hashes, 5)
        witnesses = tuple(
            HashKvWitness(member=name, revision=900, compact_revision=revisions[name], live_hash=live_hash, file_hash=1)
            for name, live_hash in hashes.items()
        )
        self.snapshots[-1] = with_verification(self.snapshots[-1], VerificationLevel.CONSISTENT, witnesses=witnesses)

    def record_decrypted_secrets(self, count_by_node: Mapping[str, int], *, out_of: int) -> None:
        """Record how many sampled Secrets each node's EncryptionConfiguration decrypted."""
        trials = tuple(
            KeyFileTrial(name=f"{node}/enc.yaml", tried=out_of, opened=count) for node, count in count_by_node.items()
        )
        self._update_manifest(key_files=trials)

    def record_drill(self, result: VerificationResult, *, days_ago: float = 0) -> None:
        self.snapshots[-1] = with_verification(
            self.snapshots[-1], VerificationLevel.RESTORABLE, result, at=START_TIME - days_ago * DAY
        )

    def label_snapshot(self, labels: dict[str, str]) -> None:
        self._update_manifest(labels=labels)

    def pad_snapshot(self) -> None:
        """Turn the snapshot into an external backup with trailing padding."""
        location = ExternalBackupLocation(
            store="file:///backups/", name="etcd.db", size_bytes=33312, modified_at=self.snapshots[-1].taken_at
        )
        padding = StageFacts(name="padded", parameters={"start": 0, "bytes": 32800})
        self._update_manifest(watched=location, stages=(padding,))

    # Problems in the catalog and the bucket

    def set_vanished(self, missing: Snapshot) -> None:
        self._update_catalog(vanished=(VanishedSnapshot(str(missing.id), "s"),))

    def set_unreadable(self, damaged: Snapshot) -> None:
        self._update_catalog(unreadable=(UnreadableEntry(str(damaged.id), "manifest.invalid", "is truncated"),))

    def set_signature_problem(self, rejected: Snapshot, status: SignatureStatus) -> None:
        self._update_catalog(unsigned=(replace(rejected, signature=SignatureCheck(status, "another signer")),))

    def set_hidden_snapshot(self, *, days_ago: float) -> None:
        """Report a snapshot of this age that delete markers hide."""
        hidden = snapshot(START_TIME - days_ago * DAY)
        self._update_catalog(hidden=(HiddenSnapshot(str(hidden.id), hidden.taken_at, hidden_at=START_TIME),))

    def deny_version_listing(self, *, is_versioned: bool | None) -> None:
        failure = HiddenCheckFailure("store.denied", "access denied", "Grant s3:ListBucketVersions.", is_versioned)
        self._update_catalog(hidden_check_failure=failure)

    def set_lifecycle_problem(self, code: str, *, rule_id: str) -> None:
        problem = Finding(
            code,
            Severity.WARNING,
            "a rule conflicts",
            "Change the bucket's rule.",
            evidence={"rule_id": rule_id},
            about=rule_id,
        )
        self._facts = replace(self._facts, lifecycle_problems=(problem,))

    def set_usable_bytes(self, usable_bytes: int) -> None:
        """Limit the space for a change log that grows by 100 bytes per day."""
        growth = ChangeLogGrowth(size_bytes=100, age=timedelta(days=1), retention=timedelta(days=30))
        problem = evaluate_capacity("file:///backups", usable_bytes, None, growth)
        self._facts = replace(self._facts, capacity_problems=(problem,) if problem else ())

    # Optional features

    def record_mass_deletion(self, *, keys_before: int, keys_after: int) -> None:
        drop = KeyCountDrop(keys_before=keys_before, before_at=START_TIME - HOUR, keys_after=keys_after, at=START_TIME)
        deletion = MassDeletion(drop, "20260820T020000Z-aaaa", "20260820T030000Z-bbbb")
        self._facts = replace(self._facts, mass_deletion=deletion)

    def track_external_backups(
        self, *, empty_files: int = 0, token_matches: bool = True, clusters: Sequence[str] = ()
    ) -> None:
        """Track another tool's backups. The `empty_files` are newer than the last valid backup."""
        times = [START_TIME + (number + 1) * DAY for number in range(empty_files)]
        bad_files = tuple(
            BadFile(
                name=f"{time:%d}.db",
                modified_at=time,
                taken_at=time,
                size_bytes=0,
                code="snapshot.damaged",
                reason="has 0 bytes",
            )
            for time in times
        )
        ledger = ExternalBackupLedger(
            store="file:///backups/",
            looking_since=START_TIME,
            bad=bad_files,
            server_token=ServerToken(names=("0123456789ab",), fits=token_matches),
            clusters=tuple(ExternalBackupCluster(members=(name,), files=f"etcd-{name}") for name in clusters),
        )
        self._facts = replace(self._facts, external_backups=ledger)

    def set_objectives(
        self,
        objectives: Objectives,
        *,
        snapshot_ages: Sequence[timedelta] = (HOUR,),
        next_run_in: timedelta | None = None,
        schedule_gap: timedelta | None = None,
        drill_seconds: float | None = None,
    ) -> None:
        """Evaluate the objectives for snapshots of the specified ages, independently of `self.snapshots`."""
        next_run = None if next_run_in is None else START_TIME + next_run_in
        forecast = ScheduleForecast(next_run, schedule_gap) if next_run or schedule_gap else None
        report = build_objectives_report(
            *snapshot_ages, objectives=objectives, outlook=forecast, drill_seconds=drill_seconds
        )
        self._facts = replace(self._facts, objectives=report)

    def record_changes(
        self,
        *,
        lag_minutes: float = 1,
        matches_snapshot: bool = True,
        waiting_mib: int = 0,
        gap: RecordingGap | None = None,
        failure: Failure | None = None,
    ) -> None:
        """Add a change log that starts an hour ago and ends `lag_minutes` ago."""
        base = snapshot(START_TIME - HOUR)
        newest = with_log_comparison(snapshot(START_TIME - HOUR / 2), base, agrees=matches_snapshot)
        log = ChangeLog.of([segment(base, until=START_TIME - lag_minutes * MINUTE)])
        state = RecordingState(waiting_bytes=waiting_mib << 20, gap=gap, failure=failure)
        self._facts = replace(
            self._facts, changes=make_change_log_status(log, base, newest, now=START_TIME, recording=state)
        )

    def _update_manifest(self, **fields: object) -> None:
        last = self.snapshots[-1]
        self.snapshots[-1] = last.with_records(manifest=last.manifest.replace(**fields))

    def _update_catalog(self, **fields: Any) -> None:
        self._facts = replace(self._facts, catalog=replace(self._facts.catalog, **fields))
