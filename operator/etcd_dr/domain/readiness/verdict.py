"""Determines whether a cluster is currently recoverable, and gives the reasons.

The verdict is based on the newest verified snapshot and its change log. It does not consider recovery from surviving
members. Prerequisites that cannot be confirmed from the store, such as access to the private key, are reported as
unverified until they are tested.

Reasons of equal severity are displayed in rule order, with the most basic checks first.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from enum import StrEnum

from etcd_dr.domain.changes.findings import evaluate_change_log
from etcd_dr.domain.changes.recording import ChangeLogStatus, RecordingSettings
from etcd_dr.domain.clock_skew import format_time_ago, is_in_future
from etcd_dr.domain.copies.lag import MAX_COPY_LAG
from etcd_dr.domain.external_backups.evaluation import evaluate_external_files
from etcd_dr.domain.external_backups.ledger import ExternalBackupLedger
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.members.quorum import Quorum, QuorumVerdict
from etcd_dr.domain.nodes.distributions import DistributionServer
from etcd_dr.domain.nodes.environment import EnvironmentDifference
from etcd_dr.domain.nodes.report import NodeAccess
from etcd_dr.domain.readiness.objectives import (
    ObjectiveStatus,
    RpoStatus,
    RtoBasis,
    RtoStatus,
    ScheduleForecast,
    evaluate_rpo,
    evaluate_rto,
)
from etcd_dr.domain.readiness.ownership import MISMATCH_HINT, RunningCluster, describe_mismatch
from etcd_dr.domain.readiness.rebuild import RebuildStatus, evaluate_rebuild, without_usable_snapshot
from etcd_dr.domain.readiness.redundancy import Redundancy, SnapshotPresence, evaluate_redundancy
from etcd_dr.domain.retention.policy import RetentionPolicy, forecast_retention
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.deletion_advice import restore_hint
from etcd_dr.domain.snapshots.evaluation import (
    BackupEvaluation,
    evaluate_access,
    evaluate_age,
    evaluate_clock,
    evaluate_drills,
    evaluate_newest,
    evaluate_nothing_verified,
)
from etcd_dr.domain.snapshots.hidden_findings import evaluate_hidden
from etcd_dr.domain.snapshots.key_files import newest_key_file_problem
from etcd_dr.domain.snapshots.keys import NO_KEYS, AvailableKeys, needed_keys, unavailable_next_recipients
from etcd_dr.domain.snapshots.manifest import CompanionsFacts, recipients_of
from etcd_dr.domain.snapshots.mass_deletion import (
    MassDeletionThresholds,
    describe_deletion,
    drop_between_snapshots,
    find_unacknowledged_deletion,
)
from etcd_dr.domain.snapshots.pin import KeyCountDrop
from etcd_dr.domain.snapshots.regressions import find_regressions
from etcd_dr.domain.snapshots.restore_rates import RestoreRates
from etcd_dr.domain.snapshots.signature_findings import evaluate_signatures
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import PassedDryRun, VerificationLevel
from etcd_dr.domain.text import format_count, format_duration
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.errors import Failure
from etcd_dr.hints import ShellCommand, hint

_LIST_SNAPSHOTS_HINT = hint("List the snapshots and their verification results:", ShellCommand("etcd-dr snapshot list"))
_MASS_DELETION_PERCENT = 50.0
_MAX_DRY_RUN_AGE = timedelta(days=90)
_MAX_AGE_OF_UNKNOWN_SCHEDULE = timedelta(hours=36)


@dataclass(frozen=True, slots=True)
class ReadinessSettings:
    """Settings for evaluating a cluster's readiness.

    `thresholds` are multiples of the schedule interval. Data read from the store becomes stale after `reading_max_age`.
    `mass_deletion_hold` is how long to keep reporting a mass deletion. `is_external` is true if another tool takes the
    snapshots.
    """

    platform: str = "etcd"
    drill_max_age: timedelta | None = None
    thresholds: Thresholds = field(default_factory=Thresholds)
    rto_objective: timedelta | None = None
    rpo_objective: timedelta | None = None
    keeps_companions: bool = False
    trusts_signers: bool = True
    reading_max_age: timedelta = timedelta(minutes=30)
    mass_deletion_hold: timedelta = timedelta(days=7)
    is_external: bool = False
    changes: RecordingSettings = field(default_factory=RecordingSettings)
    server: DistributionServer | None = None
    remote_stores: frozenset[str] = frozenset()
    """The names of the stores that do not appear to be on the cluster's machines."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadinessFacts:
    """The information needed to evaluate a cluster's recovery readiness at the time `now`.

    - `read_at` is when `catalog` was last read successfully. `store_failure` is set if a later attempt failed.
    - `failures` is the number of consecutive scheduled runs that failed.
    - `differences` describes how the current nodes and credentials differ from those that the snapshot expects.
    - `quorum` is None if the members were not queried.
    - `mass_deletion` is None if mass-deletion detection is disabled.
    - `analyzed_drop` has the prefixes of the last mass deletion, if this process detected it.
    - `policy` is None if the retention forecast, which is slow, should be skipped.
    - `changes` is None if there is no change log.
    - `node_access` is empty if the nodes are unknown. It is None in the operator, which does not run restores.
    - `running` is None if the running cluster could not be identified.
    - `is_configured` is false if no configuration describes the cluster, so that its schedule is unknown.
    - `marker_failure` is the reason why the main store's `cluster.json` is invalid.
    """

    cluster: str
    now: datetime
    catalog: Catalog | None = None
    read_at: datetime | None = None
    store_failure: Failure | None = None
    schedule_gap: timedelta | None = None
    next_start_at: datetime | None = None
    failures: int = 0
    quorum: Quorum | None = None
    differences: tuple[EnvironmentDifference, ...] = ()
    node_access: tuple[NodeAccess, ...] | None = None
    available_keys: AvailableKeys = NO_KEYS
    mass_deletion: MassDeletionThresholds | None = None
    policy: RetentionPolicy | None = None
    external_backups: ExternalBackupLedger | None = None
    changes: ChangeLogStatus | None = None
    settings: ReadinessSettings = ReadinessSettings()
    analyzed_drop: KeyCountDrop | None = None
    running: RunningCluster | None = None
    is_configured: bool = True
    marker_failure: Failure | None = None

    @property
    def catalog_or_empty(self) -> Catalog:
        return self.catalog or Catalog(self.cluster, ())

    @property
    def source(self) -> Snapshot | None:
        return self.catalog_or_empty.newest_verified

    @property
    def cluster_mismatch(self) -> str:
        """The evidence that `source` is not a backup of the running cluster, or an empty string."""
        if self.source is None or self.running is None:
            return ""
        if self.running.is_registered and self.catalog_or_empty.unresolved_reset is not None:
            return ""  # The store shows that this cluster lost its data, which `cluster.began_anew` reports.
        return describe_mismatch(self.source, self.running)


class ReadinessSeverity(StrEnum):
    """How an issue affects the readiness verdict, least severe first. Compare values by `rank`.

    `NOTE` has no effect. `WARNING` results in `yes-but`, `UNKNOWN` in `unknown`, and `BLOCKER` in `no`.
    """

    NOTE = "note"
    WARNING = "reservation"
    UNKNOWN = "doubt"
    BLOCKER = "obstacle"

    @property
    def rank(self) -> int:
        return list(ReadinessSeverity).index(self)


@dataclass(frozen=True, slots=True)
class ReadinessReason:
    """One reason for a readiness verdict.

    `code` is stable and is listed in docs/concepts/recovery-readiness.md. `summary` is a lowercase phrase without a
    period. `next_step` is a hint in complete sentences, or an empty string if no action is needed.
    """

    code: str
    severity: ReadinessSeverity
    summary: str
    next_step: str = ""


ReadinessRule = Callable[[ReadinessFacts], Iterator[ReadinessReason]]
_RULES: list[ReadinessRule] = []


def _note(code: str, summary: str, next_step: str = "") -> ReadinessReason:
    return ReadinessReason(code, ReadinessSeverity.NOTE, summary, next_step)


def _warning(code: str, summary: str, next_step: str = "") -> ReadinessReason:
    return ReadinessReason(code, ReadinessSeverity.WARNING, summary, next_step)


def _unknown(code: str, summary: str, next_step: str = "") -> ReadinessReason:
    return ReadinessReason(code, ReadinessSeverity.UNKNOWN, summary, next_step)


def _blocker(code: str, summary: str, next_step: str = "") -> ReadinessReason:
    return ReadinessReason(code, ReadinessSeverity.BLOCKER, summary, next_step)


def _blocker_if_all_stores_read(facts: ReadinessFacts) -> Callable[[str, str, str], ReadinessReason]:
    """Return the builder for a reason about absent snapshots, which may still exist in an unreadable store."""
    return _unknown if any(store.failure for store in facts.catalog_or_empty.stores) else _blocker


def _to_reason(evaluation: Finding | BackupEvaluation) -> ReadinessReason:
    build_reason = _note if evaluation.severity is Severity.INFO else _warning
    return build_reason(evaluation.code, evaluation.summary, evaluation.next_step)


def _rule(rule: ReadinessRule) -> ReadinessRule:
    _RULES.append(rule)
    return rule


def _snapshot_rule(rule: Callable[[ReadinessFacts, Snapshot], Iterator[ReadinessReason]]) -> ReadinessRule:
    return _rule(lambda facts: rule(facts, facts.source) if facts.source is not None else iter(()))


def collect_reasons(facts: ReadinessFacts, rpo: RpoStatus | None, rto: RtoStatus | None) -> tuple[ReadinessReason, ...]:
    reasons = [reason for rule in _RULES for reason in rule(facts)]
    for code, objective in (("objective.rpo", rpo), ("objective.rto", rto)):
        if objective is not None and objective.status in _OBJECTIVE_REASON_BUILDERS:
            reasons.append(_OBJECTIVE_REASON_BUILDERS[objective.status](code, objective.reason, objective.next_step))
    return tuple(sorted(reasons, key=lambda reason: -reason.severity.rank))


_OBJECTIVE_REASON_BUILDERS = {ObjectiveStatus.BROKEN: _warning, ObjectiveStatus.AT_RISK: _note}


@_rule
def _check_store(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    failure = facts.store_failure
    read_at = facts.read_at
    if failure is not None:
        since = f" (last read {read_at:%Y-%m-%d %H:%M:%S} UTC)" if read_at else ""
        summary = f"cannot read the store{since}: {failure.message}"
        yield _unknown("store.unreachable", summary, failure.next_step or _LIST_SNAPSHOTS_HINT)
    elif read_at is None:
        yield _unknown("store.not_asked", "the store has not been read yet", "Check again in a moment.")
    elif facts.now - read_at > facts.settings.reading_max_age:
        summary = (
            f"the store was last read {format_duration(facts.now - read_at)} ago, so its current contents are unknown"
        )
        yield _unknown("store.reading_old", summary, hint(_LIST_SNAPSHOTS_HINT, "Also check the operator's log."))


@_rule
def _check_unreadable_stores(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    """Report each of several stores that cannot be read. Any one store is sufficient for a recovery."""
    build_reason = _unknown if facts.source is None else _warning
    for store in facts.catalog_or_empty.stores:
        if store.failure is not None:
            summary = f"cannot read store {store.name}, so its contents are unknown: {store.failure.message}"
            check = hint("Check the store:", ShellCommand(f"etcd-dr config check --store {store.name}"))
            yield build_reason("copy.unreadable", summary, store.failure.next_step or check)


@_snapshot_rule
def _check_access(facts: ReadinessFacts, source: Snapshot) -> Iterator[ReadinessReason]:
    if (problem := evaluate_access(source)) is not None:
        build_reason = _blocker_if_all_stores_read(facts) if source.is_archived else _unknown
        yield build_reason(problem.code, problem.summary, problem.next_step)
    if unreadable := facts.catalog_or_empty.unreadable_after(source):
        yield _warning(
            "snapshot.unreadable",
            f"cannot read the newer snapshot {unreadable[-1].name}, so a restore would skip it: {unreadable[-1].reason}",
            hint("Make its manifest readable, or take a new snapshot:", ShellCommand("etcd-dr snapshot save")),
        )
    elif unreadable := facts.catalog_or_empty.unreadable_results_of(source):
        yield _warning(
            "snapshot.unreadable",
            f"cannot read the verification result {unreadable[0].name}, which may report damage: "
            f"{unreadable[0].reason}",
            hint("Make the result readable, or take a new snapshot:", ShellCommand("etcd-dr snapshot save")),
        )


@_rule
def _check_marker(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    if (failure := facts.marker_failure) is not None:
        summary = f"cannot save snapshots or finish a restore because cluster.json is unusable: {failure.message}"
        yield _warning("store.marker_damaged", summary, failure.next_step)


@_snapshot_rule
def _check_redundancy(facts: ReadinessFacts, source: Snapshot) -> Iterator[ReadinessReason]:
    redundancy = evaluate_redundancy(facts.catalog_or_empty, source)
    for store in redundancy.stores if redundancy is not None else ():
        next_step = hint("Copy it from another store:", ShellCommand(f"etcd-dr snapshot copy --to {store.name}"))
        if store.read_failure is not None and source.read_failure is None:
            summary = f"cannot read snapshot {source.id} from store {store.name}: {store.read_failure.message}"
            yield _warning("copy.unreadable", summary, store.read_failure.next_step)
        elif store.presence is SnapshotPresence.DAMAGED:
            repair = hint(
                "Repair it from another store:", ShellCommand(f"etcd-dr snapshot verify --repair {source.id}")
            )
            yield _warning("copy.damaged", f"snapshot {source.id} is damaged in store {store.name}", repair)
        elif store.presence is SnapshotPresence.MISSING:
            build_reason = _warning if _is_copy_overdue(facts, store.name) else _note
            yield build_reason("copy.missing", f"store {store.name} does not have snapshot {source.id}", next_step)


def _is_copy_overdue(facts: ReadinessFacts, store: str) -> bool:
    """Return whether a store is further behind than a copy in progress would explain."""
    for snapshot in reversed(facts.catalog_or_empty.snapshots):
        if not snapshot.is_verified:
            continue
        if any(location.store == store for location in snapshot.locations):
            return False
        if facts.now - snapshot.finished_at > MAX_COPY_LAG:
            return True
    return True


@_rule
def _check_hidden_snapshots(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    finding = evaluate_hidden(facts.catalog_or_empty)
    if finding is None:
        return
    if facts.catalog_or_empty.hidden and facts.source is None:
        yield _blocker_if_all_stores_read(facts)(finding.code, finding.summary, finding.next_step)
    else:
        yield _to_reason(finding)


@_rule
def _check_verified_snapshot_exists(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    if facts.catalog is None or facts.source is not None:
        return
    catalog = facts.catalog
    limits = facts.settings.thresholds
    evaluation = evaluate_nothing_verified(catalog, now=facts.now, interval=facts.schedule_gap, thresholds=limits)
    evaluation = evaluation.with_external_hint(is_external=facts.settings.is_external)
    if catalog.snapshots:
        code = "snapshot.none_proven"
    elif catalog.unsigned:
        code = "signature.none"
    else:
        code = "snapshot.none"
    yield _blocker_if_all_stores_read(facts)(code, evaluation.summary, evaluation.next_step)


@_rule
def _check_quorum(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    if facts.quorum is not None and facts.quorum.verdict is QuorumVerdict.LOST_MAY_RETURN:
        yield _warning(
            "quorum.lost",
            f"quorum is lost: {facts.quorum.reason}",
            hint(
                "A surviving member may have newer data than the store. List the recovery methods and the data that "
                "each would lose:",
                ShellCommand("etcd-dr recover assess"),
            ),
        )


@_snapshot_rule
def _check_newest_snapshot(facts: ReadinessFacts, source: Snapshot) -> Iterator[ReadinessReason]:
    newest = facts.catalog_or_empty.newest or source
    evaluation = evaluate_newest(newest, source).with_external_hint(is_external=facts.settings.is_external)
    if not evaluation.is_ok:
        code = "snapshot.newest_damaged" if newest.is_damaged else "snapshot.newest_unproven"
        yield _warning(code, evaluation.summary, evaluation.next_step)


@_rule
def _check_mass_deletion(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    """Report a mass deletion detected by the operator or found in on-demand snapshots.

    Only on-demand snapshots are checked for a large drop in the key count. Between scheduled snapshots, the operator
    monitors the count and can distinguish a sudden deletion from a gradual decline, such as batch job cleanup.
    """
    deletion = find_unacknowledged_deletion(
        facts.catalog_or_empty, hold=facts.settings.mass_deletion_hold, now=facts.now, analyzed_drop=facts.analyzed_drop
    )
    if deletion is not None:
        yield _warning(
            "data.mass_deletion",
            f"{deletion.drop.percent:.0f}% of all keys were deleted at {deletion.drop.at:%Y-%m-%d %H:%M} UTC and may "
            f"be missing from the newest snapshot; snapshot {deletion.snapshot_id} contains them",
            hint(
                "Review the deletion before you start a restore.",
                restore_hint(deletion),
                "After you have restored the keys, or if the deletion was intentional, acknowledge it:",
                ShellCommand(f"etcd-dr snapshot unpin {deletion.snapshot_id}"),
            ),
        )
        return
    drop = (
        drop_between_snapshots(facts.catalog_or_empty, facts.mass_deletion) if facts.mass_deletion is not None else None
    )
    if drop is None or drop.percent < _MASS_DELETION_PERCENT:
        return
    before, newest = [snapshot for snapshot in facts.catalog_or_empty.snapshots if snapshot.is_verified][-2:]
    if before.summary.reason == newest.summary.reason == "on-demand":
        yield _warning(
            "data.mass_deletion",
            f"the newest snapshot has {format_count(drop.keys_after, 'key')}, down from {drop.keys_before} in the "
            "previous "
            "snapshot",
            hint(
                "If the deletion was unintentional, pin the previous snapshot:",
                ShellCommand(f"etcd-dr snapshot pin {before.id}"),
                restore_hint(describe_deletion(facts.catalog_or_empty, drop, before)),
                "After you have restored the keys, or if the deletion was intentional, take a new snapshot:",
                ShellCommand("etcd-dr snapshot save"),
            ),
        )


@_rule
def _check_clock(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    if (evaluation := evaluate_clock(facts.catalog_or_empty, now=facts.now)) is not None:
        yield _to_reason(evaluation)


@_snapshot_rule
def _check_snapshot_age(facts: ReadinessFacts, source: Snapshot) -> Iterator[ReadinessReason]:
    gap = facts.schedule_gap
    is_external = facts.settings.is_external
    evaluation = evaluate_age(
        source.taken_at, now=facts.now, interval=gap, thresholds=facts.settings.thresholds, is_external=is_external
    )
    evaluation = evaluation.with_external_hint(is_external=is_external)
    is_stale = not evaluation.is_ok and evaluation.age is not None and not facts.catalog_or_empty.unresolved_reset
    if gap is None and is_external and not is_stale:
        summary = "the backup schedule is not known yet, so a daily schedule is assumed"
        yield _note(
            "schedule.none",
            summary,
            "The schedule will be inferred from the backup files. To set it now, add a schedule for the cluster in "
            "etcd-dr.yaml.",
        )
    elif gap is None and _has_unknown_schedule(facts):
        yield _note(
            "schedule.none",
            "the operator takes snapshots on a schedule that is not configured here, so a daily schedule is assumed",
            "To use the actual schedule, specify the operator's configuration or Helm values with --config FILE.",
        )
    elif gap is None and not is_external:
        so_far = f" ({format_duration(evaluation.age)} so far)" if evaluation.age is not None else ""
        yield _warning(
            "schedule.none",
            f"no snapshot schedule is configured, so the potential data loss keeps growing{so_far}",
            "Add a schedule for the cluster in etcd-dr.yaml, and run the operator. If the operator already has a "
            "schedule, specify its configuration with --config FILE.",
        )
    elif is_stale:
        yield _warning("snapshot.stale", evaluation.summary, evaluation.next_step)


def _has_unknown_schedule(facts: ReadinessFacts) -> bool:
    return not facts.is_configured and any(
        snapshot.is_verified
        and snapshot.summary.reason == "scheduled"
        and facts.now - snapshot.taken_at < _MAX_AGE_OF_UNKNOWN_SCHEDULE
        for snapshot in reversed(facts.catalog_or_empty.snapshots)
    )


@_rule
def _check_external_backups_and_change_log(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    verified_at = facts.source.taken_at if facts.source is not None else None
    if facts.external_backups is not None:
        yield from map(_to_reason, evaluate_external_files(facts.external_backups, last_good_at=verified_at))
    if facts.changes is not None:
        yield from map(_to_reason, evaluate_change_log(facts.changes, newest_verified_at=verified_at))


@_rule
def _check_failed_runs(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    if facts.failures:
        runs = "scheduled snapshot" if facts.failures == 1 else f"{facts.failures} scheduled snapshots"
        yield _warning(
            "snapshot.failing",
            f"the last {runs} failed, so the next snapshot may also fail",
            hint("Take a snapshot manually to see the error:", ShellCommand("etcd-dr snapshot save")),
        )


@_snapshot_rule
def _check_node_access(facts: ReadinessFacts, source: Snapshot) -> Iterator[ReadinessReason]:
    if facts.settings.server is not None:
        return  # k3s, RKE2 and k0s are restored with their own commands
    if not facts.node_access and (dry_run := _current_dry_run(facts, source)) is not None:
        checked = format_time_ago(dry_run.at, now=facts.now)
        yield _note("nodes.checked_earlier", f"access to the nodes was last checked {checked} by {dry_run.by}")
        return
    if not facts.node_access:
        build_reason = _note if facts.node_access is None else _warning
        yield build_reason(
            "nodes.not_checked",
            "access to the nodes was not checked, so it is unknown whether a restore can start",
            hint(
                "Check access from the machine that you would restore from:",
                ShellCommand("etcd-dr restore --dry-run"),
                _signing_advice(facts),
            ),
        )
        return
    nodes_by_cause: dict[str, list[str]] = {}
    hints: dict[str, str] = {}
    for node in facts.node_access:
        if node.failure is not None:
            nodes_by_cause.setdefault(node.failure.message, []).append(node.name)
            hints.setdefault(node.failure.message, node.failure.next_step)
    has_no_access = all(node.failure is not None for node in facts.node_access)
    build_reason = _blocker if has_no_access else _warning
    for cause, names in nodes_by_cause.items():
        summary = f"cannot access {', '.join(names) or 'the nodes'} from this machine for a restore: {cause}"
        yield build_reason("nodes.no_access", summary, hints[cause])


def _current_dry_run(facts: ReadinessFacts, source: Snapshot) -> PassedDryRun | None:
    """Return the last successful dry run, unless it is too old or the cluster has gained a node since then."""
    tested = [(dry_run, snapshot) for snapshot in facts.catalog_or_empty.snapshots if (dry_run := snapshot.dry_run)]
    for dry_run, snapshot in sorted(tested, key=lambda pair: pair[0].at, reverse=True):
        is_recent = facts.now - dry_run.at <= _MAX_DRY_RUN_AGE and not is_in_future(dry_run.at, now=facts.now)
        if is_recent and _peer_urls(source) <= _peer_urls(snapshot):
            return dry_run
    return None


def _peer_urls(snapshot: Snapshot) -> set[str]:
    return {url for member in snapshot.manifest.topology for url in member.peer_urls}


def _signing_advice(facts: ReadinessFacts) -> str:
    if not facts.settings.trusts_signers:
        return ""
    return "The result counts only if it is signed. If that machine has no signing key, add --signing-key FILE."


@_rule
def _check_environment(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    for difference in facts.differences:
        build_reason = _warning if difference.hinders else _note
        yield build_reason(difference.code, difference.summary, difference.before or difference.after)


@_snapshot_rule
def _check_drills(facts: ReadinessFacts, _source: Snapshot) -> Iterator[ReadinessReason]:
    catalog = facts.catalog_or_empty
    drilled_at = catalog.last_good_drill_at
    recovered = catalog.recovered
    evaluation = evaluate_drills(catalog, now=facts.now, max_age=facts.settings.drill_max_age)
    if not evaluation.is_ok:
        yield _to_reason(replace(evaluation, next_step=hint(evaluation.next_step, _signing_advice(facts))))
    elif recovered is not None and (drilled_at is None or recovered.at > drilled_at):
        since = format_duration(facts.now - recovered.at)
        summary = (
            f"the cluster was recovered from snapshot {recovered.snapshot_id} {since} ago, which counts as a "
            "successful drill"
        )
        yield _note("recovery.proven", summary)


@_snapshot_rule
def _check_key_tested(facts: ReadinessFacts, source: Snapshot) -> Iterator[ReadinessReason]:
    """Warn unless a private key for the `source` snapshot is known to be available.

    Successfully decrypting another snapshot is sufficient if its encryption recipients are a subset of the recipients
    of `source`.
    """
    keys = recipients_of(source.manifest.stages)
    recovered = facts.catalog_or_empty.recovered
    decrypted = (
        snapshot
        for snapshot in facts.catalog_or_empty.snapshots
        if snapshot.decrypted_at or (recovered and recovered.snapshot_id == snapshot.summary.id)
    )
    was_decrypted = any(
        snapshot.is_encrypted and keys.issuperset(snapshot.summary.recipients) for snapshot in decrypted
    )
    has_key = bool(keys & facts.available_keys.recipients)
    if source.summary.is_encrypted and not was_decrypted and not has_key:
        yield _warning(
            "key.never_tried",
            "the private key may be unavailable: no successful snapshot decryption has been recorded",
            hint(
                "Test the key on a machine that has it:",
                ShellCommand("etcd-dr snapshot verify --identity KEYFILE"),
                _signing_advice(facts),
            ),
        )


@_rule
def _check_keys_available(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    """Report snapshots whose private keys are unavailable.

    If only older snapshots are affected, the result is informational, because this is normal after a key rotation.
    """
    catalog = facts.catalog_or_empty
    source = facts.source
    keys = facts.available_keys
    retained_changes = facts.changes.retained if facts.changes is not None else None
    for needed in needed_keys(catalog.snapshots, keys):
        ids = needed.snapshot_ids
        retention = forecast_retention(
            catalog, ids, facts.policy, now=facts.now, interval=facts.schedule_gap, changes=retained_changes
        )
        summary = f"{needed.summary}; {retention}" if retention is not None else needed.summary
        if needed.is_available is False and source is not None and str(source.id) in ids:
            yield _warning("key.not_at_hand", summary, needed.next_step)
        else:
            yield _note("key.of_older", summary, needed.next_step)
    if missing_recipients := unavailable_next_recipients(catalog.snapshots, keys):
        yield _warning(
            "key.next_not_at_hand",
            f"the next snapshot will require the private key for {' or '.join(sorted(missing_recipients))}, which is "
            "not available",
            hint(
                "If you have that private key, also specify it with --identity FILE or encryption.identity_files.",
                "Otherwise, correct encryption.recipients before the next snapshot is taken.",
            ),
        )


@_snapshot_rule
def _check_companion_files(facts: ReadinessFacts, source: Snapshot) -> Iterator[ReadinessReason]:
    companions = source.manifest.companions
    server = facts.settings.server
    if server is not None and server.token_file:
        yield _server_token_reason(server, companions, is_external=facts.settings.is_external)
    if source.companions_failure is not None and source.read_failure is None:
        yield _warning(
            "companions.missing",
            f"cannot read the companion files of the snapshot: {source.companions_failure.message}",
            hint(
                source.companions_failure.next_step,
                "To store the files again, take a new snapshot:",
                ShellCommand("etcd-dr snapshot save"),
            ),
        )
    elif companions is not None and companions.missing:
        names = ", ".join(entry.name for entry in companions.missing[:3])
        more = f" and {len(companions.missing) - 3} more" if len(companions.missing) > 3 else ""
        summary = f"companion files that a recovery requires are missing from the snapshot: {names}{more}"
        yield _warning(
            "companions.missing",
            summary,
            hint(
                "Show which files are missing and why:",
                ShellCommand(f"etcd-dr snapshot show {source.id}"),
                "Make the files readable or remove them from `companions`, then take a new snapshot:",
                ShellCommand("etcd-dr snapshot save"),
            ),
        )
    elif companions is None and facts.settings.keeps_companions:
        summary = "the snapshot includes none of the configured companion files"
        yield _warning(
            "companions.missing",
            summary,
            hint("Take a new snapshot that includes them:", ShellCommand("etcd-dr snapshot save")),
        )
    elif companions is None and server is None:
        yield _note(
            "companions.not_kept",
            "the nodes' certificates and manifests are not stored with the snapshots, so a recovery on new machines "
            "needs another copy of them",
            ""
            if facts.settings.is_external
            else "To store them with each snapshot, configure `companions` in etcd-dr.yaml. On kubeadm with Helm, set "
            "`kubeadm: true`.",
        )


def _server_token_reason(
    server: DistributionServer, companions: CompanionsFacts | None, *, is_external: bool
) -> ReadinessReason:
    """Report that a restore requires the k3s or RKE2 server token.

    These distributions use the token to encrypt their stored certificates. For external backups, the message is only
    informational, because a separate check validates the token against the backup files.
    """
    code = "restore.server_token"
    file = server.token_file
    steps = "See `etcd-dr docs restore-an-external-backup` for the restore procedure."
    summary = f"restoring requires the {server.distribution.name} restore command and the server token"
    if is_external or any(entry.name.endswith(file) for entry in (companions.files if companions else ())):
        return _note(code, summary, steps)
    return _warning(
        code,
        f"{summary}, but the token is not stored with the snapshots",
        f"Add {file} to companions.files in etcd-dr.yaml, take a new snapshot, and keep a copy of the token outside "
        f"the cluster. {steps}",
    )


@_rule
def _check_regressions(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    yield from map(_to_reason, find_regressions(facts.catalog_or_empty.snapshots))


@_rule
def _check_pins(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    """Report pinned snapshots that are damaged.

    Users rely on pinned snapshots, but the other readiness rules check only the newest snapshot.
    """
    for snapshot in facts.catalog_or_empty.snapshots:
        if snapshot.pin is not None and snapshot.is_damaged:
            reason = snapshot.pin.reason or "no reason given"
            summary = (
                f"snapshot {snapshot.id} is damaged ({snapshot.damage}); it was pinned by {snapshot.pin.by}: {reason}"
            )
            yield _note(
                "pin.damaged",
                summary,
                hint(
                    "Pin another snapshot from the same period, if there is one. List the snapshots:",
                    ShellCommand("etcd-dr snapshot list"),
                ),
            )


@_rule
def _check_key_files(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    if (undecryptable := newest_key_file_problem(facts.catalog_or_empty)) is not None:
        yield _warning("secrets.closed", undecryptable.summary, undecryptable.next_step)


@_snapshot_rule
def _check_verification_level(facts: ReadinessFacts, source: Snapshot) -> Iterator[ReadinessReason]:
    if source.level is not None and source.level.rank < VerificationLevel.CONSISTENT.rank:
        yield _note(
            "snapshot.not_compared",
            "the snapshot passed the integrity check, but its contents were not compared with the live members",
            hint(
                "Compare the snapshot with the live members before the snapshot's revision is compacted:",
                ShellCommand("etcd-dr snapshot verify --level consistent"),
            ),
        )
    if (
        sum(
            snapshot.is_verified and facts.catalog_or_empty.has_cluster_data(snapshot)
            for snapshot in facts.catalog_or_empty.snapshots
        )
        == 1
    ):
        yield _note("snapshot.only_one", "only one verified snapshot exists, so there is no fallback copy")


@_rule
def _check_signatures(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    yield from map(_to_reason, evaluate_signatures(facts.catalog_or_empty))
    if not facts.settings.trusts_signers and facts.source is not None:
        next_step = hint(
            "Generate a signing key, then add its public key to trust.signers:",
            ShellCommand("etcd-dr keygen --signing --to signing.key"),
        )
        if facts.catalog_or_empty.has_unchecked_signatures:
            next_step = (
                "The snapshots are already signed. Add the signer's public key to trust.signers, or specify it with "
                "--signer FILE."
            )
        yield _note(
            "signature.not_asked",
            "no trusted signer is configured (trust.signers), so anyone with write access to the store can add a "
            "forged snapshot that a recovery would restore",
            next_step,
        )


@_snapshot_rule
def _check_ownership(facts: ReadinessFacts, _source: Snapshot) -> Iterator[ReadinessReason]:
    if mismatch := facts.cluster_mismatch:
        yield _unknown("cluster.mismatch", mismatch, MISMATCH_HINT)
    elif facts.running is None:
        yield _note(
            "cluster.not_compared",
            "the running cluster could not be identified, so the snapshots are assumed to belong to it",
        )


class ReadinessVerdict(StrEnum):
    """The readiness verdict. Keep the values in the same order as in `ReadinessSeverity`.

    `UNKNOWN` means that the backup cannot currently be read, or that it may belong to another cluster.
    """

    YES = "yes"
    YES_BUT = "yes-but"
    UNKNOWN = "unknown"
    NO = "no"

    @property
    def label(self) -> str:
        return "yes, with warnings" if self is ReadinessVerdict.YES_BUT else self.value

    @property
    def exit_status(self) -> int:
        """The Nagios-style exit status."""
        return {
            ReadinessVerdict.YES: 0,
            ReadinessVerdict.YES_BUT: 1,
            ReadinessVerdict.NO: 2,
            ReadinessVerdict.UNKNOWN: 3,
        }[self]


@dataclass(frozen=True, slots=True)
class RecoveryTimeEstimate:
    """The estimated duration of a recovery from a snapshot, excluding human response time.

    `restore_seconds` covers downloading, verifying and restoring the snapshot, and starting etcd. `nodes_seconds`
    covers stopping etcd and installing the data on the nodes. Because drills do not touch the nodes, `nodes_seconds` is
    always estimated from typical rates.
    """

    restore_seconds: float
    nodes_seconds: float
    basis: RtoBasis
    drilled_at: datetime | None = None
    drilled_snapshot_id: str | None = None

    @property
    def seconds(self) -> float:
        return self.restore_seconds + self.nodes_seconds


@dataclass(frozen=True, slots=True)
class Readiness:
    """A cluster's readiness verdict and the reasons for it, most severe first.

    `as_of` is when the store was last read, or None if it has not been read. `source` is the snapshot that a recovery
    would restore. `rpo`, `rto` and `estimate` are None if there is no such snapshot, or if it may be a backup of another
    cluster.
    """

    cluster: str
    evaluated_at: datetime
    as_of: datetime | None
    verdict: ReadinessVerdict
    source: Snapshot | None
    rpo: RpoStatus | None
    rto: RtoStatus | None
    estimate: RecoveryTimeEstimate | None
    reasons: tuple[ReadinessReason, ...]
    rebuild: RebuildStatus
    """Whether `source` also survives the loss of all machines. This does not affect `verdict`."""
    redundancy: Redundancy | None = None
    """The stores that hold `source`, or None if the cluster has no copies."""

    @property
    def summary(self) -> str:
        first = next((reason.summary for reason in self.reasons if reason.severity is not ReadinessSeverity.NOTE), "")
        return f"{self.verdict.label}: {first}" if first else self.verdict.label


def evaluate_readiness(facts: ReadinessFacts) -> Readiness:
    source = facts.source
    settings = facts.settings
    rpo = rto = estimate = None
    if facts.catalog is not None and source is not None and not facts.cluster_mismatch:
        forecast = ScheduleForecast(facts.next_start_at, facts.schedule_gap, facts.failures)
        rpo = evaluate_rpo(
            facts.catalog, settings.rpo_objective, now=facts.now, outlook=forecast, changes=facts.changes
        )
        rto = evaluate_rto(facts.catalog, settings.rto_objective)
        estimate = _estimate_recovery_time(source, rto, platform=settings.platform) if settings.server is None else None
    reasons = collect_reasons(facts, rpo, rto)
    return Readiness(
        cluster=facts.cluster,
        evaluated_at=facts.now,
        as_of=facts.read_at,
        verdict=list(ReadinessVerdict)[reasons[0].severity.rank if reasons else 0],
        source=source,
        rpo=rpo,
        rto=rto,
        estimate=estimate,
        reasons=reasons,
        rebuild=_evaluate_rebuild(facts, reasons),
        redundancy=evaluate_redundancy(facts.catalog_or_empty, source),
    )


def _evaluate_rebuild(facts: ReadinessFacts, reasons: tuple[ReadinessReason, ...]) -> RebuildStatus:
    # Access to the current nodes is irrelevant after they are lost.
    severities = {reason.severity for reason in reasons if reason.code != "nodes.no_access"}
    if facts.source is None or severities & {ReadinessSeverity.BLOCKER, ReadinessSeverity.UNKNOWN}:
        return without_usable_snapshot(is_certain=ReadinessSeverity.BLOCKER in severities)
    return evaluate_rebuild(facts.source, remote_stores=facts.settings.remote_stores)


def _estimate_recovery_time(source: Snapshot, rto: RtoStatus, *, platform: str) -> RecoveryTimeEstimate | None:
    if rto.expected is None or rto.basis is None:
        return None
    rates = RestoreRates.observed((), platform=platform)
    members = max(1, sum(not member.is_learner for member in source.manifest.topology))
    size_bytes = source.summary.database_bytes
    install_seconds = (members + 1) // 2 * size_bytes / rates.place_bytes_per_second  # two nodes at a time
    return RecoveryTimeEstimate(
        restore_seconds=rto.expected.total_seconds(),
        nodes_seconds=rates.fence_seconds + rates.stop_seconds + install_seconds,
        basis=rto.basis,
        drilled_at=rto.drilled_at,
        drilled_snapshot_id=rto.snapshot_id,
    )
