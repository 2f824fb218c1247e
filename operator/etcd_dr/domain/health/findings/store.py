"""Rules for the snapshot store. `status health` and `doctor` run all of them, and readiness.py selects some.

Most rules delegate to other domain packages, so that all commands report the same result. Only verified snapshots count
as backups.

If `doctor` runs no health check, it reports `backup.store`, `backup.none` and `backup.old` instead of
`store.unreachable`, `snapshot.never` and `snapshot.stale`.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from datetime import datetime, timedelta

from etcd_dr.domain.changes.findings import evaluate_change_log
from etcd_dr.domain.clock_skew import time_since
from etcd_dr.domain.cluster import MemberStatus, format_etcd_id
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.external_backups.evaluation import evaluate_external_files, evaluate_padding, evaluate_wal_writes
from etcd_dr.domain.findings import EvidenceValue, Finding, FindingCode, Severity
from etcd_dr.domain.health import capacity
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.control_plane import ControlPlaneObservation
from etcd_dr.domain.health.findings import rule
from etcd_dr.domain.health.findings.rule import RuleMatch, comma_separated
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.members.observation import EndpointObservation
from etcd_dr.domain.readiness.objectives import RECORD_CHANGES, ObjectiveStatus
from etcd_dr.domain.retention import lifecycle
from etcd_dr.domain.snapshots.deletion_advice import describe_location, restore_hint
from etcd_dr.domain.snapshots.evaluation import (
    describe_age,
    evaluate_access,
    evaluate_age,
    evaluate_clock,
    evaluate_drills,
    evaluate_hidden,
    evaluate_nothing_verified,
    with_external_hint,
)
from etcd_dr.domain.snapshots.key_files import newest_key_file_problem
from etcd_dr.domain.snapshots.live_loss import is_from_reset_cluster
from etcd_dr.domain.snapshots.signature_findings import evaluate_signatures
from etcd_dr.domain.snapshots.timeline import ACCEPT_HINT
from etcd_dr.domain.text import format_duration
from etcd_dr.domain.timestamps import format_rfc3339_exact
from etcd_dr.hints import ShellCommand, hint

_MAX_FOLLOWER_LAG = timedelta(minutes=1)
"""The time after which every healthy follower is assumed to have applied all revisions in a snapshot."""
_CHANGE_LOG_CHECK = "The change log in the store and the operator's recording status."
_CHANGE_LOG_REMEDY = "Find out why changes are not being recorded. See `etcd-dr docs runbooks/changes`."
_RTO_CODES = {
    ObjectiveStatus.BROKEN: "objective.rto_broken",
    ObjectiveStatus.AT_RISK: "objective.rto_at_risk",
    ObjectiveStatus.UNKNOWN: "objective.rto_unmeasured",
}


def _with_store(finding: Finding, facts: SnapshotFacts, **evidence: EvidenceValue) -> Finding:
    return replace(finding, evidence={"store": facts.store, **evidence, **finding.evidence})


def _rounded_seconds(duration: timedelta | None) -> float | None:
    return round(duration.total_seconds(), 3) if duration is not None else None


def _format_timestamp(timestamp: datetime | None) -> str | None:
    return format_rfc3339_exact(timestamp) if timestamp is not None else None


def _newest_verified_id(facts: SnapshotFacts) -> str | None:
    snapshot = facts.catalog.newest_verified
    return str(snapshot.id) if snapshot is not None else None


def _newest_verified_age(facts: SnapshotFacts, now: datetime) -> timedelta:
    """Return the age of the data, or a lower bound if it is unknown."""
    snapshot = facts.catalog.newest_verified
    return now - (snapshot.current_at or snapshot.taken_at) if snapshot is not None else timedelta(0)


@rule.store(
    FindingCode(
        "snapshot.hidden",
        "critical, warning",
        "Snapshots that another client deleted remain as hidden versions. The severity is `warning` if a newer "
        "verified snapshot is still listed.",
        "Restore the snapshots with `etcd-dr snapshot undelete`, and find out who deleted them.",
    ),
    FindingCode(
        "store.versions_unknown",
        "warning, info",
        "etcd-dr cannot list the bucket's object versions, so it cannot detect hidden snapshots. "
        "The severity is `info` if the bucket's versioning status is also unknown.",
        "Grant the permissions that the message names. See `etcd-dr docs permissions`.",
    ),
)
def hidden_snapshots(facts: SnapshotFacts, _now: datetime) -> Iterator[Finding]:
    if (finding := evaluate_hidden(facts.catalog)) is not None:
        yield _with_store(finding, facts)


@rule.store(
    FindingCode(
        lifecycle.EXPIRES,
        "warning",
        "A bucket lifecycle rule deletes snapshots or change log segments before their retention period ends.",
        "Exclude the cluster's prefix from the rule, or increase the rule's expiration period.",
    ),
    FindingCode(
        lifecycle.ARCHIVES,
        "warning",
        "A bucket lifecycle rule archives snapshots or change log segments before their retention period ends. "
        "Objects in an archive storage class cannot be read during a recovery.",
        "Exclude the cluster's prefix from the rule, or use a storage class with instant access.",
    ),
    FindingCode(
        lifecycle.UNKNOWN,
        "info",
        "The bucket's lifecycle rules cannot be read.",
        "Grant `s3:GetLifecycleConfiguration` or `storage.buckets.get` on the bucket. On Azure, check the rules with "
        "the command in the message.",
    ),
)
def lifecycle_rules(facts: SnapshotFacts, _now: datetime) -> Iterator[Finding]:
    for finding in facts.lifecycle_problems:
        # `config check` warns about a missing permission, but it must not make the cluster appear unhealthy.
        severity = Severity.INFO if finding.code == lifecycle.UNKNOWN else finding.severity
        yield replace(_with_store(finding, facts), severity=severity)


@rule.store(
    FindingCode(
        capacity.NEARLY_FULL,
        "warning",
        "With the current schedule and retention settings, a directory store will be full within a week.",
        "Add disk space, or set a retention policy that keeps fewer snapshots.",
    )
)
def store_nearly_full(facts: SnapshotFacts, _now: datetime) -> Iterator[Finding]:
    yield from facts.capacity_problems


@rule.store(
    FindingCode(
        "store.moved",
        "warning",
        "The cluster's backups have moved to another store, and this store has received no snapshot since.",
        "Use the new store in your configuration, your notes and your break-glass kit.",
    )
)
def moved_store(facts: SnapshotFacts, _now: datetime) -> Iterator[RuleMatch]:
    if (move := facts.catalog.move) is not None:
        yield RuleMatch(move.description, move.suggest("etcd-dr status") if move.is_trusted else "")


@rule.store(
    FindingCode(
        "store.marker_damaged",
        "critical",
        "Snapshots cannot be saved, because `cluster.json` is unreadable or belongs to another cluster. This file "
        "records which cluster owns the snapshots.",
        "If the snapshots belong to this cluster, delete the file. The next `etcd-dr snapshot save` recreates it.",
    )
)
def marker_damaged(facts: SnapshotFacts, _now: datetime) -> Iterator[RuleMatch]:
    if facts.marker_failure is not None:
        yield RuleMatch(
            "cannot save snapshots or finish a restore because cluster.json is unusable: "
            f"{facts.marker_failure.message}",
            facts.marker_failure.next_step
            or hint("Take a snapshot to see the full error:", ShellCommand("etcd-dr snapshot save")),
            evidence={"store": facts.store, "error_code": facts.marker_failure.code},
        )


@rule.store(
    FindingCode(
        "snapshot.damaged_newest",
        "critical",
        "The newest snapshot failed verification, or its data is missing or truncated.",
        "Take another snapshot, and find out what caused the damage.",
    )
)
def damaged_newest(facts: SnapshotFacts, _now: datetime) -> Iterator[RuleMatch]:
    newest = facts.catalog.newest
    if newest is not None and newest.is_damaged:
        yield RuleMatch(
            f"the newest snapshot is damaged: {newest.damage}",
            hint("Take another snapshot:", ShellCommand("etcd-dr snapshot save")),
            evidence={"store": facts.store, "snapshot_id": str(newest.id), "newest_proven": _newest_verified_id(facts)},
        )


@rule.store(
    FindingCode(
        "snapshot.archived",
        "critical",
        "The newest verified snapshot is in an archive tier, so it cannot be read until it is rehydrated.",
        "Take a new snapshot or rehydrate the object. Exclude the cluster's prefix from rules that archive objects.",
    ),
    FindingCode(
        "snapshot.inaccessible",
        "critical",
        "The store lists the newest verified snapshot, but rejects requests for its data.",
        "Check that the credentials can read the object and use its server-side encryption key.",
    ),
)
def unreadable_newest(facts: SnapshotFacts, _now: datetime) -> Iterator[Finding]:
    if (finding := evaluate_access(facts.catalog.newest_verified)) is not None:
        yield _with_store(finding, facts, snapshot_id=_newest_verified_id(facts))


@rule.health_store(
    FindingCode(
        "snapshot.never",
        "critical, warning, info",
        "There is no verified snapshot. The severity is `info` for the first two schedule intervals, and `critical` "
        "after that. Without a schedule, the severity is `info`. For external backups with an unknown schedule, it "
        "is `warning` after 36 hours.",
        "Run `etcd-dr snapshot list` to find the cause, and `etcd-dr snapshot save` to take a snapshot.",
    )
)
def no_verified_snapshot(facts: SnapshotFacts, now: datetime) -> Iterator[Finding]:
    if (finding := _evaluate_missing_snapshot(facts, now)) is not None:
        yield _with_store(
            with_external_hint(finding, is_external=facts.uses_external_backups),
            facts,
            snapshots=len(facts.catalog.all_snapshots),
            interval_seconds=_rounded_seconds(facts.interval),
            since=_format_timestamp(facts.expected_since),
        )


def _evaluate_missing_snapshot(facts: SnapshotFacts, now: datetime) -> Finding | None:
    if facts.failure is not None or facts.catalog.newest_verified is not None:
        return None
    return evaluate_nothing_verified(
        facts.catalog,
        now=now,
        interval=facts.interval,
        thresholds=facts.thresholds,
        watching_since=facts.expected_since,
        is_external=facts.uses_external_backups,
    )


@rule.store(
    FindingCode(
        "snapshot.clock",
        "warning, info",
        "The newest verified snapshot has a timestamp in the future. The severity is `info` if the store shows that "
        "the machine that took the snapshot had an incorrect clock. Otherwise, the local clock may be wrong, and "
        "snapshot ages are unknown.",
        "Compare the clocks of both machines with `timedatectl`. The next snapshot clears the finding.",
    )
)
def future_timestamp(facts: SnapshotFacts, now: datetime) -> Iterator[Finding]:
    if (finding := evaluate_clock(facts.catalog, now=now)) is not None:
        newest = facts.catalog.newest_verified
        yield _with_store(
            finding,
            facts,
            snapshot_id=_newest_verified_id(facts),
            said_at=format_rfc3339_exact(newest.summary.taken_at) if newest is not None else None,
            now=format_rfc3339_exact(now),
        )


@rule.health_store(
    FindingCode(
        "snapshot.stale",
        "warning, critical, info",
        "The data in the newest verified snapshot is older than 1.5 schedule intervals, or it is from a lagging member "
        "and its age is unknown. The severity is `critical` after two "
        "intervals. Without a schedule, a snapshot older than a day is reported as `info`. For external backups "
        "with an unknown schedule, the severity is `warning` after 36 hours.",
        "Run `etcd-dr snapshot list` to find the cause, and `etcd-dr snapshot save` to take a snapshot.",
    )
)
def stale_snapshot(facts: SnapshotFacts, now: datetime) -> Iterator[Finding]:
    if (finding := evaluate_stale_snapshot(facts, now)) is not None:
        yield _with_store(
            with_external_hint(finding, is_external=facts.uses_external_backups),
            facts,
            snapshot_id=_newest_verified_id(facts),
            age_seconds=round(_newest_verified_age(facts, now).total_seconds()),
            interval_seconds=_rounded_seconds(facts.interval),
        )


def evaluate_stale_snapshot(facts: SnapshotFacts | None, now: datetime) -> Finding | None:
    if facts is None or facts.failure is not None or (snapshot := facts.catalog.newest_verified) is None:
        return None
    if facts.catalog.timeline.loss is not None:
        # The cluster was bootstrapped again with empty data, so a newer snapshot would not help.
        return None
    if (move := facts.catalog.move) is not None and move.is_trusted:
        return None  # A new snapshot in a retired store would make it look current again.
    time = snapshot.current_at or snapshot.taken_at
    interval = facts.schedule.interval_since(time, now=now) if facts.schedule is not None else facts.interval
    finding = evaluate_age(
        snapshot,
        now=now,
        interval=interval,
        thresholds=facts.thresholds,
        is_external=facts.uses_external_backups,
    )
    # If the age is unknown, the `snapshot.clock` finding explains why.
    if finding.is_ok or finding.code == "snapshot.clock":
        return None
    if facts.schedule is None or interval == facts.interval or snapshot.summary.may_lag:
        return finding
    overdue = format_duration(now - facts.schedule.next_after(time))
    summary = f"{describe_age(snapshot, now - time)} (the next was due {overdue} ago)"
    return replace(finding, summary=summary)


@rule.store(
    FindingCode(
        "snapshot.unreadable",
        "warning",
        "Some manifests or verification records in the store cannot be read.",
        "Run `etcd-dr snapshot list` to list the unreadable records.",
    )
)
def unreadable_records(facts: SnapshotFacts, _now: datetime) -> Iterator[RuleMatch]:
    if number := len(facts.catalog.unreadable):
        records = "1 manifest or verification record" if number == 1 else f"{number} manifests or verification records"
        yield RuleMatch(
            f"cannot read {records} in the store",
            hint(
                "etcd-dr leaves unreadable records unchanged. List the records and their errors:",
                ShellCommand("etcd-dr snapshot list"),
            ),
            evidence={"store": facts.store, "unreadable": number},
        )


@rule.store(
    FindingCode(
        "secrets.closed",
        "critical, warning",
        "The EncryptionConfiguration on disk differs from the one that kube-apiserver has loaded. If kube-apiserver "
        "restarts, it will be unable to read Secrets. This check uses the newest verified snapshot. The severity is "
        "`warning` if the file on another node can decrypt the Secrets.",
        "Do not restart any kube-apiserver. Add the missing key to the file, ahead of other keys with "
        "the same name. Do not remove any key until every Secret has been rewritten.",
    )
)
def undecryptable_secrets(facts: SnapshotFacts, _now: datetime) -> Iterator[Finding]:
    if (finding := newest_key_file_problem(facts.catalog)) is not None:
        yield replace(finding, about="")  # Another failing file must not cause a new notification.


@rule.store(
    FindingCode(
        "drill.failed",
        "critical",
        "The last drill failed to restore its snapshot.",
        "Run `etcd-dr drill list` to see the drill's checks. Take another snapshot and run a drill with it.",
    ),
    FindingCode(
        "drill.stale",
        "warning, info",
        "No drill has passed within `drill.max_age` (default: twice the `drill.cron` interval). A recovery from a "
        "snapshot counts as a drill. The severity is `info` until the first drill is due. This check is skipped if "
        "neither setting is configured or there is no snapshot to test.",
        "Run `etcd-dr drill list` to see earlier results, and `etcd-dr drill run` to run a drill.",
    ),
)
def drills(facts: SnapshotFacts, now: datetime) -> Iterator[Finding]:
    if facts.failure is not None:
        return
    catalog = facts.catalog
    max_age = facts.drill_max_age
    finding = evaluate_drills(catalog, now=now, max_age=max_age, watching_since=facts.expected_since)
    if catalog.failed_drill is not None:
        snapshot_id = str(catalog.failed_drill[0].id)
        yield _with_store(replace(finding, about=snapshot_id), facts, snapshot_id=snapshot_id)
    elif max_age is not None and not finding.is_ok and catalog.newest_verified is not None:
        yield _with_store(
            replace(finding, code="drill.stale"),
            facts,
            drilled_at=_format_timestamp(catalog.last_good_drill_at),
            max_age_seconds=_rounded_seconds(max_age),
        )


@rule.cluster(
    FindingCode(
        "store.unreachable",
        "warning",
        "The store cannot be read, so the state of its snapshots is unknown.",
        "Run `etcd-dr snapshot list` to see the error.",
    )
)
def store_unreachable(check: ClusterCheck) -> Iterator[RuleMatch]:
    facts = check.snapshots
    if facts is not None and facts.failure is not None:
        yield RuleMatch(
            f"cannot read the store, so the age of the snapshots is unknown: {facts.failure.message}",
            facts.failure.next_step
            or hint("List the snapshots to see the full error:", ShellCommand("etcd-dr snapshot list")),
            evidence={"store": facts.store, "error_code": facts.failure.code},
        )


@rule.cluster(
    FindingCode(
        "data.older_than_snapshot",
        "critical",
        "The running cluster is missing data that exists in a snapshot. The cluster was bootstrapped again with "
        "empty data, lost its data, or was restored without a revision bump.",
        "Do not delete anything until you know the cause. Run `etcd-dr restore` to see which data is available.",
    )
)
def older_than_snapshot(check: ClusterCheck) -> Iterator[RuleMatch]:
    """Report a cluster that has lost data since a snapshot was taken.

    Revisions normally never decrease, so a cluster whose revision is lower than that of a snapshot has lost data. The
    finding remains even if another snapshot is taken or the cluster gets a new ID.

    The rule is skipped if the cluster has no quorum or another cluster responds, because an unreachable member or the
    other cluster may have the missing data.
    """
    facts = check.snapshots
    statuses = [status for _, status in check.view.statuses]
    if facts is None or not statuses or not check.quorum.verdict.has_quorum or check.view.is_split:
        return
    if not all(status.revision for status in statuses):  # The Talos API reports no revision.
        yield from _shorter_raft_log(facts, max(status.raft_applied_index for status in statuses), now=check.now)
        return
    leading = max(statuses, key=lambda status: (status.revision, status.raft_applied_index))
    revision = leading.revision
    cluster_id = leading.cluster_id
    applied_index = leading.raft_applied_index
    last_good = facts.baseline
    rebootstrap = facts.catalog.timeline.loss
    was_rebootstrapped = not facts.has_baseline_data and is_from_reset_cluster(
        last_good, rebootstrap, cluster_id=cluster_id, revision=revision, entries=applied_index
    )
    snapshot = (
        last_good.summary
        if was_rebootstrapped and last_good
        else facts.highest_revision_snapshots.get(format_etcd_id(cluster_id))
    )
    if snapshot is None:
        return
    snapshot_revision = snapshot.revision
    age = time_since(snapshot.taken_at, now=check.now)
    # A very recent snapshot can be ahead of the member statuses. A gap of more than half of all revisions is too large
    # to be explained that way.
    may_lag = revision <= snapshot_revision <= 2 * revision and snapshot.cluster_id == format_etcd_id(cluster_id)
    if may_lag and rebootstrap is None and age is not None and age < _MAX_FOLLOWER_LAG:
        return
    if was_rebootstrapped or revision < snapshot_revision:
        backup = f"snapshot {snapshot.id} (revision {snapshot_revision})"
        if rebootstrap is not None and rebootstrap.fork.logged_until and revision >= snapshot_revision:
            backup = f"the change log after {backup}"
        yield RuleMatch(
            f"data loss: the cluster (revision {revision}) is missing data that is in {backup}",
            hint(
                "The cluster was bootstrapped again with empty data, lost its data, or was restored without a "
                "revision bump.",
                "Do not delete any snapshots or data directories until you know the cause. The old data may be on "
                "an unmounted disk or may have been moved aside.",
                "List the recovery methods and the data that each would lose. Nothing changes until you confirm:",
                ShellCommand("etcd-dr restore"),
                ACCEPT_HINT,
            ),
            evidence={
                "store": facts.store,
                "snapshot_id": snapshot.id,
                "snapshot_revision": snapshot_revision,
                "revision": revision,
            },
        )


def _shorter_raft_log(facts: SnapshotFacts, applied_index: int, *, now: datetime) -> Iterator[RuleMatch]:
    """Report a cluster that was bootstrapped after its last snapshot, which starts a new Raft log."""
    snapshot = facts.baseline.summary if facts.baseline is not None else None
    if snapshot is None or snapshot.source_kind != "talos" or not 0 < applied_index < (snapshot.consistent_index or 0):
        return
    age = time_since(snapshot.taken_at, now=now)
    if (snapshot.consistent_index or 0) <= 2 * applied_index and age is not None and age < _MAX_FOLLOWER_LAG:
        return
    yield RuleMatch(
        f"possible data loss: the cluster was bootstrapped again after snapshot {snapshot.id} (its Raft index is "
        f"{applied_index}, and the snapshot's is {snapshot.consistent_index})",
        hint(
            "Compare the cluster's data with the backups. Nothing changes until you confirm:",
            ShellCommand("etcd-dr restore"),
            "If you have restored the cluster with talosctl, take a new snapshot:",
            ShellCommand("etcd-dr snapshot save"),
        ),
        evidence={
            "store": facts.store,
            "revision": None,
            "snapshot_id": snapshot.id,
            "snapshot_revision": snapshot.revision,
        },
    )


@rule.store(
    FindingCode(
        "data.mass_deletion",
        "critical",
        "A large share of all keys was deleted. etcd-dr pinned the last snapshot from before the "
        "deletion and took a new snapshot.",
        "Stop the client that is deleting keys, then restore the keys. See `etcd-dr docs "
        "runbooks/mass-deletion`. To acknowledge the deletion, run `etcd-dr snapshot unpin ID`.",
    )
)
def mass_deletion(facts: SnapshotFacts, _now: datetime) -> Iterator[RuleMatch]:
    deletion = facts.mass_deletion
    if deletion is None:
        return
    drop = deletion.drop
    location = describe_location(deletion)
    yield RuleMatch(
        f"mass deletion: {drop.percent:.0f}% of all keys were deleted{location} (from {drop.keys_before} at "
        f"{drop.before_at:%H:%M} to {drop.keys_after} at {drop.at:%Y-%m-%d %H:%M} UTC)",
        hint(
            f"Snapshot {deletion.snapshot_id} contains the deleted keys and is pinned. If the deletion was "
            "unintentional, stop the client that is deleting keys. See `etcd-dr docs mass-deletion` for the full "
            "procedure.",
            restore_hint(deletion),
            "After you restore the data, or if the deletion was intentional, unpin the snapshot to clear this finding:",
            ShellCommand(f"etcd-dr snapshot unpin {deletion.snapshot_id}"),
        ),
        evidence={
            "keys_before": drop.keys_before,
            "keys_after": drop.keys_after,
            "lost_percent": round(drop.percent, 1),
            "namespaces": comma_separated(drop.namespaces) or None,
            "prefixes": comma_separated(deletion.key_loss.names if deletion.key_loss else ()) or None,
            "pinned_id": deletion.snapshot_id,
            "next_id": deletion.next_id,
        },
    )


@rule.cluster(
    FindingCode(
        "data.keys_uncounted",
        "info",
        "The etcd role lacks permission to read all keys, so key counts are compared only when a snapshot is taken.",
        "Grant the role read permission on all keys, or set `mass_deletion.enabled: false`.",
    )
)
def keys_uncounted(check: ClusterCheck) -> Iterator[RuleMatch]:
    failure = check.snapshots.keys_failure if check.snapshots is not None else None
    if failure is not None:
        yield RuleMatch(
            "cannot detect mass deletions between snapshots because etcd-dr lacks permission to count keys: "
            f"{failure.message}",
            hint(
                "Grant the role read permission on all keys:",
                ShellCommand("etcdctl role grant-permission ROLE read '' --prefix"),
            ),
            evidence={"error_code": failure.code},
        )


@rule.nodes(
    FindingCode(
        "backup.store",
        "warning",
        "The store cannot be read, so snapshots cannot be listed.",
        "Fix access to the store before you need it for a recovery.",
        "The store.",
    ),
    FindingCode(
        "backup.none",
        "critical, warning, info",
        "There is no snapshot to recover from. The severity is the same as for `snapshot.never`.",
        "Take a snapshot now, before you attempt any repair.",
        "The list of snapshots in the store.",
    ),
    FindingCode(
        "backup.old",
        "warning, critical, info",
        "The newest verified snapshot is too old. The age limits are the same as for `snapshot.stale`.",
        "Take a snapshot. A restore from the old snapshot would discard all later writes.",
        "The list of snapshots in the store.",
    ),
)
def backup(observation: ControlPlaneObservation) -> Iterator[RuleMatch | Finding]:
    facts = observation.snapshots
    now = observation.taken_at
    if facts is None:
        return
    if facts.failure is not None:
        yield RuleMatch(
            f"cannot read the store: {facts.failure.message}",
            facts.failure.next_step or hint("Check the store:", ShellCommand("etcd-dr snapshot list")),
            evidence={"error_code": facts.failure.code},
            code="backup.store",
        )
    elif (finding := _evaluate_missing_snapshot(facts, now)) is not None:
        next_step = hint(
            finding.next_step,
            "If etcd is not responding, copy its database file instead:",
            ShellCommand("etcd-dr snapshot save --from-data-dir"),
        )
        yield replace(
            finding, code="backup.none", next_step=next_step, evidence={"count": len(facts.catalog.snapshots)}
        )
    elif (finding := evaluate_stale_snapshot(facts, now)) is not None:
        evidence: dict[str, EvidenceValue] = {
            "snapshot": _newest_verified_id(facts),
            "age_hours": round(_newest_verified_age(facts, now) / timedelta(hours=1), 1),
        }
        yield replace(finding, code="backup.old", evidence=evidence)


@rule.store(
    FindingCode(
        "objective.rpo_broken",
        "critical",
        "A recovery now would lose more data than `objectives.rpo` allows.",
        "Find out why snapshots are not being taken. See `etcd-dr docs runbooks/objectives`.",
    ),
    FindingCode(
        "objective.rpo_at_risk",
        "warning",
        "The potential data loss will exceed `objectives.rpo` before the next snapshot is verified. This finding is "
        "also reported at 80% of the RPO if snapshots are failing or no schedule is configured.",
        "Find out why snapshots are not being taken. See `etcd-dr docs runbooks/objectives`.",
    ),
)
def rpo(facts: SnapshotFacts, _now: datetime) -> Iterator[RuleMatch]:
    rpo = facts.objectives.rpo if facts.objectives else None
    if rpo is not None and rpo.status in (ObjectiveStatus.BROKEN, ObjectiveStatus.AT_RISK):
        evidence: dict[str, EvidenceValue] = {
            "snapshot_id": rpo.snapshot_id,
            "age_seconds": _rounded_seconds(rpo.age),
            "projected_seconds": _rounded_seconds(rpo.projected),
            "objective_seconds": _rounded_seconds(rpo.objective),
        }
        code = "objective.rpo_broken" if rpo.status is ObjectiveStatus.BROKEN else "objective.rpo_at_risk"
        yield RuleMatch(rpo.reason, rpo.next_step, evidence=evidence, code=code)


@rule.store(
    FindingCode(
        "objective.schedule_too_slow",
        "warning",
        "The longest interval between scheduled snapshots, plus the time to take a snapshot, exceeds `objectives.rpo`.",
        "Enable continuous recording (`change_log: {enabled: true}`), take snapshots more often, or "
        "increase `objectives.rpo`.",
    )
)
def schedule_too_slow(facts: SnapshotFacts, _now: datetime) -> Iterator[RuleMatch]:
    rpo = facts.objectives.rpo if facts.objectives else None
    if rpo and rpo.schedule_is_too_slow and rpo.max_scheduled_loss is not None and rpo.objective is not None:
        advice = "Set a more frequent schedule in schedule.cron."
        if facts.can_enable_change_log:
            advice = f"Enable continuous recording with `{RECORD_CHANGES}` in etcd-dr.yaml."
        yield RuleMatch(
            f"the snapshot schedule allows up to {format_duration(rpo.max_scheduled_loss)} "
            "of data "
            f"loss even if every snapshot succeeds (RPO: {format_duration(rpo.objective)})",
            hint(f"{advice} For details, run:", ShellCommand("etcd-dr status objectives")),
            evidence={
                "schedule_seconds": rpo.max_scheduled_loss.total_seconds(),
                "objective_seconds": rpo.objective.total_seconds(),
            },
        )


@rule.store(
    FindingCode(
        "objective.rpo_budget_spent",
        "warning",
        "The RPO was missed for longer than `objectives.rpo_target_ratio` allows.",
        "Run `etcd-dr status objectives` to see when the RPO was missed.",
    )
)
def budget_spent(facts: SnapshotFacts, _now: datetime) -> Iterator[RuleMatch]:
    history = facts.objectives.history if facts.objectives else None
    if history is None or history.budget_left is None or history.budget_left > 0 or not history.missed:
        return
    yield RuleMatch(
        f"the RPO was missed for a total of {format_duration(history.missed)} since {history.since:%Y-%m-%d}, "
        "which "
        f"exhausts the error budget of {format_duration(history.allowed)}",
        hint(
            "Show the RPO history and the longest gap:",
            ShellCommand("etcd-dr status objectives"),
        ),
        evidence={
            "missed_seconds": round(history.missed.total_seconds()),
            "allowed_seconds": round(history.allowed.total_seconds()),
            "breaches": history.breaches,
            "worst_seconds": round(history.worst.total_seconds()),
        },
    )


@rule.store(
    FindingCode(
        "objective.rto_broken",
        "warning",
        "Restoring the current database would take longer than `objectives.rto`.",
        "Find out which phase of the restore is slow. See `etcd-dr docs runbooks/objectives`.",
    ),
    FindingCode(
        "objective.rto_at_risk",
        "warning",
        "A restore would take at least 80% of `objectives.rto`, or a drill has failed since the restore time was "
        "measured.",
        "Find out which phase of the restore is slow. See `etcd-dr docs runbooks/objectives`.",
    ),
    FindingCode(
        "objective.rto_unmeasured",
        "info",
        "No drill has measured how long a restore takes.",
        "Run `etcd-dr drill run` to measure it.",
    ),
)
def rto(facts: SnapshotFacts, _now: datetime) -> Iterator[RuleMatch]:
    rto = facts.objectives.rto if facts.objectives else None
    if rto is not None and rto.status in _RTO_CODES:
        evidence: dict[str, EvidenceValue] = {
            "snapshot_id": rto.snapshot_id,
            "expected_seconds": _rounded_seconds(rto.expected),
            "measured_seconds": _rounded_seconds(rto.measured),
            "objective_seconds": _rounded_seconds(rto.objective),
            "basis": rto.basis.value if rto.basis is not None else None,
        }
        yield RuleMatch(rto.reason, rto.next_step, evidence=evidence, code=_RTO_CODES[rto.status])


@rule.store(
    FindingCode(
        "changes.stopped",
        "warning, info",
        "Continuous recording is enabled, but no changes are being recorded. If recording is disabled and the store "
        "still has an inactive change log, the severity is `info`.",
        _CHANGE_LOG_REMEDY,
        _CHANGE_LOG_CHECK,
    ),
    FindingCode(
        "changes.behind",
        "warning",
        "The change log has not been updated for three minutes or six recording intervals (`change_log.interval`), "
        "whichever is longer. Changes since the last update are not backed up in any store.",
        _CHANGE_LOG_REMEDY,
        _CHANGE_LOG_CHECK,
    ),
    FindingCode(
        "changes.gap",
        "warning, info",
        "The change log has a gap, so point-in-time recovery is not possible for that period. The severity is "
        "`warning` until the next snapshot closes the gap, and then `info` for one day.",
        "To restore data from within the gap, you need a snapshot. Run `etcd-dr snapshot list` to find one.",
        _CHANGE_LOG_CHECK,
    ),
    FindingCode(
        "changes.disagrees",
        "warning",
        "The change log did not match a snapshot in the most recent comparison. The affected part of the change log "
        "will not be used for a recovery.",
        "The snapshot's verification results are still valid. For possible causes, see `etcd-dr docs "
        "runbooks/changes`.",
        _CHANGE_LOG_CHECK,
    ),
    FindingCode(
        "changes.waiting",
        "warning",
        "The upload backlog on disk has reached 80% of `change_log.max_waiting_bytes`. If the backlog reaches the "
        "limit, the queued changes are discarded.",
        "Find out why uploads to the store fail. See `etcd-dr docs runbooks/store`.",
        _CHANGE_LOG_CHECK,
    ),
)
def change_log(facts: SnapshotFacts, _now: datetime) -> Iterator[Finding]:
    if facts.changes is None:
        return
    verified_at = facts.newest_verified_taken_at or (facts.changes.windows[-1].since if facts.changes.windows else None)
    yield from evaluate_change_log(facts.changes, newest_verified_at=verified_at)


@rule.member(
    FindingCode(
        "changes.lossy_member",
        "info",
        "Continuous recording is enabled, but etcd versions before 3.4.36 or 3.5.18 can drop watch events after a "
        "compaction. The member runs an affected version. If events are dropped, the next snapshot marks a gap in "
        "the change log.",
        "Upgrade the members to a newer patch release.",
    )
)
def lossy_member(check: ClusterCheck, _endpoint: EndpointObservation, status: MemberStatus) -> Iterator[RuleMatch]:
    changes = check.snapshots.changes if check.snapshots is not None else None
    version = EtcdVersion.parse(status.version)
    if changes is None or not changes.settings.is_enabled or version is None or not version.may_lose_events:
        return
    yield RuleMatch(
        f"etcd {version} can silently drop watch events after a compaction; if it does, the next snapshot detects a "
        "gap in the change log",
        "Upgrade the member to the latest patch release of its minor version.",
        evidence={"version": str(version)},
    )


@rule.store(
    FindingCode(
        "snapshot.vanished",
        "critical",
        "A signed record refers to a snapshot that is missing from the store, and there is no record of its deletion.",
        "Look for the snapshot in the bucket's older object versions, and find out who has delete permission. See "
        "`etcd-dr docs runbooks/signatures`.",
    ),
    FindingCode(
        "signature.broken",
        "critical",
        "A snapshot's signature does not match its contents or its location. The snapshot was modified or copied.",
        "Do not use the snapshot until you know who wrote to the store. See `etcd-dr docs runbooks/signatures`.",
    ),
    FindingCode(
        "signature.untrusted",
        "warning",
        "A snapshot is signed by a key that is not trusted.",
        "If the key is yours, add it to `trust.signers`.",
    ),
    FindingCode(
        "signature.missing",
        "warning",
        "Unsigned snapshots were added after signing was enabled, or unencrypted snapshots after encrypted ones.",
        "Specify the key wherever snapshots are taken, and find out who else can write to the store.",
    ),
    FindingCode(
        "signature.older",
        "info",
        "Some snapshots were taken before signing was enabled. etcd-dr does not select them automatically until you "
        "sign them.",
        "Review the snapshots, then sign them with `etcd-dr snapshot sign --all`.",
    ),
)
def signatures(facts: SnapshotFacts, _now: datetime) -> Iterator[Finding]:
    for finding in evaluate_signatures(facts.catalog, facts.signing_advice):
        yield _with_store(finding, facts)


@rule.store(
    FindingCode(
        "watch.bad_files",
        "critical, warning, info",
        "The newest external backups are unusable: they are empty, truncated, or encrypted for a key that is not "
        "available. The severity is `warning` for a single file, and `info` if a newer file is valid.",
        "Run `etcd-dr snapshot verify-external` to see the problem with each file.",
    ),
    FindingCode(
        "watch.several_clusters",
        "warning",
        "The backup files have no cluster members in common. Either several clusters write to the same folder, or "
        "all nodes were replaced.",
        "Give each cluster its own folder, and set the store's `prefix` to that folder.",
    ),
    FindingCode(
        "watch.server_token",
        "warning, info",
        "Restoring a k3s or RKE2 backup requires the server token, and the token in `external_backups.token_file` does "
        "not match the backup. The severity is `info` if no token was checked.",
        "Keep a copy of the token outside the cluster, and check it with "
        "`etcd-dr snapshot verify-external --token-file FILE`.",
    ),
)
def external_backups(facts: SnapshotFacts, _now: datetime) -> Iterator[Finding]:
    if facts.external_backups is not None and facts.failure is None:
        yield from evaluate_external_files(facts.external_backups, last_good_at=facts.newest_verified_taken_at)


@rule.store(
    FindingCode(
        "watch.padded",
        "warning, info",
        "An external backup is intact, but `etcdutl snapshot restore` rejects it because of extra bytes before or "
        "after the snapshot. The severity is `info` if the newest valid backup is not affected.",
        "Run the suggested command to create a clean copy, and fix the backup job that adds the extra bytes.",
    )
)
def padded_backups(facts: SnapshotFacts, _now: datetime) -> Iterator[Finding]:
    if facts.external_backups is not None and facts.failure is None:
        yield from evaluate_padding(facts.catalog)


@rule.store(
    FindingCode(
        "watch.wal_writes",
        "info",
        "The newest external backup is a copy of a data directory, and its WAL has writes that its database lacks. A "
        "restore of the backup uses only the database.",
        "To recover these writes, run `etcd-dr snapshot import` on the backup before you restore.",
    )
)
def unapplied_wal_writes(facts: SnapshotFacts, _now: datetime) -> Iterator[Finding]:
    if facts.external_backups is not None and facts.failure is None:
        yield from evaluate_wal_writes(facts.catalog)
