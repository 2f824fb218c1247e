"""Determines whether a cluster could be recovered right now, and explains why.

The verdict covers recovery from the newest verified snapshot and any change log that follows it. A surviving member may
have newer data, but `domain/recovery` assesses that during an incident. Prerequisites that the store cannot confirm,
such as access to the private key, are reported until they have been tested.

Each rule checks one concern and yields reasons with a severity and a hint. Reasons of equal severity are displayed in
the order in which their rules are defined, so the most basic checks come first.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from enum import StrEnum

from etcd_dr.domain.changes.findings import judge_changes
from etcd_dr.domain.changes.recording import KnownChanges, RecordingTerms
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.members.quorum import Quorum, QuorumVerdict
from etcd_dr.domain.nodes.distributions import Server
from etcd_dr.domain.nodes.report import NodeAccess
from etcd_dr.domain.nodes.surroundings import Difference
from etcd_dr.domain.readiness.objectives import (
    ObjectiveStatus,
    Outlook,
    RpoStatus,
    RtoBasis,
    RtoStatus,
    judge_rpo,
    judge_rto,
)
from etcd_dr.domain.retention.policy import RetentionPolicy, expected_stay
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.snapshots.hidden_findings import judge_hidden
from etcd_dr.domain.snapshots.judgement import (
    Judgement,
    judge_age,
    judge_clock,
    judge_drills,
    judge_newest,
    judge_nothing_proven,
)
from etcd_dr.domain.snapshots.key_files import closed_in
from etcd_dr.domain.snapshots.keys import NO_KEYS, KeysAtHand, missing_for_the_next, needed_keys
from etcd_dr.domain.snapshots.manifest import CompanionsFacts, recipients_of
from etcd_dr.domain.snapshots.proof import ProofLevel
from etcd_dr.domain.snapshots.regressions import changes_in
from etcd_dr.domain.snapshots.restore_rates import Rates
from etcd_dr.domain.snapshots.signature_findings import judge_signatures
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.tripwire import TripwireTerms, fall_between_snapshots, open_trip, undo_step
from etcd_dr.domain.text import count, hours
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.domain.watched.files import WatchLedger
from etcd_dr.domain.watched.judgement import judge_files
from etcd_dr.errors import Failure
from etcd_dr.hints import ShellCommand, hint

_SEE = hint("List the snapshots and their verification results:", ShellCommand("etcd-dr snapshot list"))
_HALF = 50.0


@dataclass(frozen=True, slots=True)
class ReadinessTerms:
    """The configuration that a cluster's readiness is evaluated against.

    Attributes:
    - `drill_max_age`: The maximum age of the last successful drill, or None if it is not configured.
    - `thresholds`: The snapshot age limits, in multiples of the schedule interval.
    - `keeps_companions`: Whether companion files are configured.
    - `trusts_signers`: Whether trusted signers are configured.
    - `reading_max_age`: How long a read of the store is considered current.
    - `mass_deletion_hold`: How long a mass deletion continues to be reported.
    - `is_external`: Whether another tool takes the snapshots.
    - `changes`: The change log settings.
    - `server`: The distribution that embeds etcd, such as k3s, if any.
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
    is_watched: bool = False
    changes: RecordingTerms = field(default_factory=RecordingTerms)
    server: Server | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadinessFacts:
    """The inputs of a readiness verdict at `now`.

    `catalog` was last read successfully at `read_at`, and `store_failure` is the error from a later attempt. `failures`
    counts consecutive failed scheduled runs. `differences` compares the snapshot with the current nodes and
    credentials.

    These fields are None if they do not apply: `quorum` if the members were not queried, `mass_deletion` if detection
    is disabled, `policy` if the slow retention forecast is skipped, and `changes` without a change log. `node_access`
    is None for the operator, which does not run restores. It is empty if the nodes are unknown.
    """

    cluster: str
    now: datetime
    catalogue: Catalogue | None = None
    read_at: datetime | None = None
    store_failure: Failure | None = None
    schedule_gap: timedelta | None = None
    next_start_at: datetime | None = None
    failures: int = 0
    quorum: Quorum | None = None
    differences: tuple[Difference, ...] = ()
    node_access: tuple[NodeAccess, ...] | None = None
    keys_at_hand: KeysAtHand = NO_KEYS
    tripwire: TripwireTerms | None = None
    policy: RetentionPolicy | None = None
    watched: WatchLedger | None = None
    changes: KnownChanges | None = None
    terms: ReadinessTerms = ReadinessTerms()

    @property
    def stored(self) -> Catalogue:
        return self.catalogue or Catalogue(self.cluster, ())

    @property
    def source(self) -> Snapshot | None:
        """The newest verified snapshot, which a recovery would restore."""
        return self.stored.newest_proven


class Weight(StrEnum):
    """The effect of a reason on the verdict, in ascending order. Use `rank` to compare values.

    `NOTE` has no effect. `WARNING` makes the verdict `yes-but`, `UNKNOWN` makes it `unknown`, and `BLOCKER` makes it
    `no`.
    """

    NOTE = "note"
    RESERVATION = "reservation"
    DOUBT = "doubt"
    OBSTACLE = "obstacle"

    @property
    def rank(self) -> int:
        return list(Weight).index(self)


@dataclass(frozen=True, slots=True)
class ReadinessReason:
    """One reason for a readiness verdict.

    `code` is stable and is listed in docs/concepts/recovery-readiness.md. `summary` is a lowercase phrase without a
    period. `next_step` is a hint in complete sentences, or an empty string if no action is needed.
    """

    code: str
    weight: Weight
    summary: str
    next_step: str = ""


Rule = Callable[[ReadinessFacts], Iterator[ReadinessReason]]
_RULES: list[Rule] = []


def _note(code: str, summary: str, next_step: str = "") -> ReadinessReason:
    return ReadinessReason(code, Weight.NOTE, summary, next_step)


def _reservation(code: str, summary: str, next_step: str = "") -> ReadinessReason:
    return ReadinessReason(code, Weight.RESERVATION, summary, next_step)


def _doubt(code: str, summary: str, next_step: str = "") -> ReadinessReason:
    return ReadinessReason(code, Weight.DOUBT, summary, next_step)


def _obstacle(code: str, summary: str, next_step: str = "") -> ReadinessReason:
    return ReadinessReason(code, Weight.OBSTACLE, summary, next_step)


def _judged(evaluation: Finding | Judgement) -> ReadinessReason:
    build_reason = _note if evaluation.severity is Severity.INFO else _reservation
    return build_reason(evaluation.code, evaluation.summary, evaluation.next_step)


def _rule(rule: Rule) -> Rule:
    _RULES.append(rule)
    return rule


def _on_source(rule: Callable[[ReadinessFacts, Snapshot], Iterator[ReadinessReason]]) -> Rule:
    """Register a rule that receives the newest verified snapshot and is skipped if there is none."""
    return _rule(lambda facts: rule(facts, facts.source) if facts.source is not None else iter(()))


def reasons_for(facts: ReadinessFacts, rpo: RpoStatus | None, rto: RtoStatus | None) -> tuple[ReadinessReason, ...]:
    """Run all rules and return their reasons, sorted by descending severity and then by rule order."""
    reasons = [reason for rule in _RULES for reason in rule(facts)]
    for code, objective in (("objective.rpo", rpo), ("objective.rto", rto)):
        if objective is not None and objective.status in _OBJECTIVES:
            reasons.append(_OBJECTIVES[objective.status](code, objective.reason, objective.next_step))
    return tuple(sorted(reasons, key=lambda reason: -reason.weight.rank))


_OBJECTIVES = {ObjectiveStatus.BROKEN: _reservation, ObjectiveStatus.AT_RISK: _note}


@_rule
def _store(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    failure = facts.store_failure
    read_at = facts.read_at
    if failure is not None:
        since = f" (last read {read_at:%Y-%m-%d %H:%M:%S} UTC)" if read_at else ""
        summary = f"cannot read the store{since}: {failure.message}"
        yield _doubt("store.unreachable", summary, failure.next_step or _SEE)
    elif read_at is None:
        yield _doubt("store.not_asked", "the store has not been read yet", "Check again in a moment.")
    elif facts.now - read_at > facts.terms.reading_max_age:
        summary = f"the store was last read {hours(facts.now - read_at)} ago, so its current contents are unknown"
        yield _doubt("store.reading_old", summary, hint(_SEE, "Also check the operator's log."))


@_rule
def _hidden_snapshots(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    finding = judge_hidden(facts.stored)
    if finding is None:
        return
    if facts.stored.hidden and facts.source is None:
        yield _obstacle(finding.code, finding.summary, finding.next_step)
    else:
        yield _judged(finding)


@_rule
def _nothing_proven(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    if facts.catalogue is None or facts.source is not None:
        return
    catalogue = facts.catalogue
    limits = facts.terms.thresholds
    evaluation = judge_nothing_proven(catalogue, now=facts.now, interval=facts.schedule_gap, thresholds=limits)
    evaluation = evaluation.where_watched(is_watched=facts.terms.is_watched)
    if catalogue.snapshots:
        code = "snapshot.none_proven"
    elif catalogue.unsigned:
        code = "signature.none"
    else:
        code = "snapshot.none"
    yield _obstacle(code, evaluation.summary, evaluation.next_step)


@_rule
def _quorum(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    if facts.quorum is not None and facts.quorum.verdict is QuorumVerdict.LOST_MAY_RETURN:
        yield _reservation(
            "quorum.lost",
            f"quorum is lost: {facts.quorum.reason}",
            hint(
                "A surviving member may have newer data than the store. List the recovery methods and the data that "
                "each would lose:",
                ShellCommand("etcd-dr recover assess"),
            ),
        )


@_on_source
def _newest(facts: ReadinessFacts, source: Snapshot) -> Iterator[ReadinessReason]:
    newest = facts.stored.newest or source
    evaluation = judge_newest(newest, source).where_watched(is_watched=facts.terms.is_watched)
    if not evaluation.is_well:
        code = "snapshot.newest_damaged" if newest.is_damaged else "snapshot.newest_unproven"
        yield _reservation(code, evaluation.summary, evaluation.next_step)


@_rule
def _mass_deletion(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    """Report a mass deletion detected by the operator, or a large drop in key count between on-demand snapshots.

    Scheduled snapshots are not compared here. The operator monitors the key count between them, and can distinguish a
    sudden deletion from a gradual decline such as batch job cleanup.
    """
    deletion = open_trip(facts.stored, hold=facts.terms.mass_deletion_hold, now=facts.now)
    if deletion is not None:
        yield _reservation(
            "data.mass_deletion",
            f"{deletion.fall.percent:.0f}% of all keys were deleted at {deletion.fall.at:%Y-%m-%d %H:%M} UTC and may "
            f"be missing from the newest snapshot; snapshot {deletion.snapshot_id} contains them",
            hint("Review the deletion before you start a restore.", undo_step(deletion.fall)),
        )
        return
    drop = fall_between_snapshots(facts.stored, facts.tripwire) if facts.tripwire is not None else None
    if drop is None or drop.percent < _HALF:
        return
    before, newest = [snapshot for snapshot in facts.stored.snapshots if snapshot.is_proven][-2:]
    if before.summary.reason == newest.summary.reason == "on-demand":
        yield _reservation(
            "data.mass_deletion",
            f"the newest snapshot has {count(drop.keys_after, 'key')}, down from {drop.keys_before} in the previous "
            "snapshot",
            hint(
                "If the deletion was unintentional, pin the previous snapshot:",
                ShellCommand(f"etcd-dr snapshot pin {before.id}"),
                undo_step(drop),
            ),
        )


@_rule
def _clock(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    if (evaluation := judge_clock(facts.stored, now=facts.now)) is not None:
        yield _judged(evaluation)


@_on_source
def _stale(facts: ReadinessFacts, source: Snapshot) -> Iterator[ReadinessReason]:
    gap = facts.schedule_gap
    is_external = facts.terms.is_watched
    evaluation = judge_age(
        source.taken_at, now=facts.now, interval=gap, thresholds=facts.terms.thresholds, is_external=is_external
    )
    evaluation = evaluation.where_watched(is_watched=is_external)
    is_stale = not evaluation.is_well and evaluation.age is not None and not facts.stored.new_beginning
    if gap is None and is_external and not is_stale:
        summary = "the backup schedule is not known yet, so a daily schedule is assumed"
        yield _note(
            "schedule.none",
            summary,
            "The schedule will be inferred from the backup files. To set it now, add a schedule for the cluster in "
            "etcd-dr.yaml.",
        )
    elif gap is None and not is_external:
        so_far = f" ({hours(evaluation.age)} so far)" if evaluation.age is not None else ""
        yield _reservation(
            "schedule.none",
            f"no snapshot schedule is configured, so the potential data loss keeps growing{so_far}",
            hint(
                "Add a schedule for the cluster in etcd-dr.yaml, or take a snapshot now:",
                ShellCommand("etcd-dr snapshot save"),
            ),
        )
    elif is_stale:
        yield _reservation("snapshot.stale", evaluation.summary, evaluation.next_step)


@_rule
def _files_and_changes(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    verified_at = facts.source.taken_at if facts.source is not None else None
    if facts.watched is not None:
        yield from map(_judged, judge_files(facts.watched, good_at=verified_at))
    if facts.changes is not None:
        yield from map(_judged, judge_changes(facts.changes, proven_at=verified_at))


@_rule
def _failing(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    if facts.failures:
        runs = "scheduled snapshot" if facts.failures == 1 else f"{facts.failures} scheduled snapshots"
        yield _reservation(
            "snapshot.failing",
            f"the last {runs} failed, so the next snapshot may also fail",
            hint("Take a snapshot manually to see the error:", ShellCommand("etcd-dr snapshot save")),
        )


@_on_source
def _node_access(facts: ReadinessFacts, _source: Snapshot) -> Iterator[ReadinessReason]:
    if facts.terms.server is not None:
        return  # k3s, RKE2 and k0s are restored with their own commands
    if not facts.node_access:
        build_reason = _note if facts.node_access is None else _reservation
        yield build_reason(
            "nodes.not_checked",
            "access to the nodes was not checked, so it is unknown whether a restore can start",
            hint(
                "Check access from the machine that you would restore from:", ShellCommand("etcd-dr restore --dry-run")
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
    build_reason = _obstacle if has_no_access else _reservation
    for cause, names in nodes_by_cause.items():
        summary = f"cannot access {', '.join(names) or 'the nodes'} from this machine for a restore: {cause}"
        yield build_reason("nodes.no_access", summary, hints[cause])


@_rule
def _surroundings(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    for difference in facts.differences:
        build_reason = _reservation if difference.hinders else _note
        yield build_reason(difference.code, difference.summary, difference.before or difference.after)


@_on_source
def _drills(facts: ReadinessFacts, _source: Snapshot) -> Iterator[ReadinessReason]:
    catalogue = facts.stored
    drilled_at = catalogue.last_good_drill_at
    recovered = catalogue.recovered
    evaluation = judge_drills(catalogue, now=facts.now, max_age=facts.terms.drill_max_age)
    if not evaluation.is_well:
        yield _judged(evaluation)
    elif recovered is not None and (drilled_at is None or recovered.at > drilled_at):
        since = hours(facts.now - recovered.at)
        summary = (
            f"the cluster was recovered from snapshot {recovered.snapshot_id} {since} ago, which counts as a "
            "successful drill"
        )
        yield _note("recovery.proven", summary)


@_on_source
def _key_never_tried(facts: ReadinessFacts, source: Snapshot) -> Iterator[ReadinessReason]:
    """Warn if there is no evidence that a private key for the snapshot is available.

    Decrypting another snapshot counts as evidence if all of its recipients are also recipients of `source`.
    """
    keys = recipients_of(source.manifest.stages)
    recovered = facts.stored.recovered
    decrypted = (
        snapshot
        for snapshot in facts.stored.snapshots
        if snapshot.opened_at or (recovered and recovered.snapshot_id == snapshot.summary.id)
    )
    was_decrypted = any(
        snapshot.is_encrypted and keys.issuperset(snapshot.summary.recipients) for snapshot in decrypted
    )
    has_key = bool(keys & facts.keys_at_hand.recipients)
    if source.summary.is_encrypted and not was_decrypted and not has_key:
        yield _reservation(
            "key.never_tried",
            "the private key may be unavailable: no successful snapshot decryption has been recorded",
            hint(
                "Kit checks and dry runs test the key but do not record the result. To record a successful "
                "decryption, run this command on a machine that has the private key:",
                ShellCommand("etcd-dr snapshot verify --identity KEYFILE"),
            ),
        )


@_rule
def _keys_not_at_hand(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    """Report snapshots whose private keys are unavailable.

    A missing key for older snapshots is only a note, because that is normal after a key rotation.
    """
    catalogue = facts.stored
    source = facts.source
    keys = facts.keys_at_hand
    retained_changes = facts.changes.kept if facts.changes is not None else None
    for needed in needed_keys(catalogue.snapshots, keys):
        ids = needed.snapshot_ids
        retention = expected_stay(
            catalogue, ids, facts.policy, now=facts.now, interval=facts.schedule_gap, changes=retained_changes
        )
        summary = f"{needed.summary}; {retention}" if retention is not None else needed.summary
        if needed.is_at_hand is False and source is not None and str(source.id) in ids:
            yield _reservation("key.not_at_hand", summary, needed.next_step)
        else:
            yield _note("key.of_older", summary, needed.next_step)
    if missing_recipients := missing_for_the_next(catalogue.snapshots, keys):
        yield _reservation(
            "key.next_not_at_hand",
            f"the next snapshot will require the private key for {' or '.join(sorted(missing_recipients))}, which is "
            "not available",
            hint(
                "Take a snapshot, then run a drill on a machine that has that private key:",
                ShellCommand("etcd-dr snapshot save"),
                ShellCommand("etcd-dr drill run --identity KEYFILE"),
            ),
        )


@_on_source
def _companions(facts: ReadinessFacts, source: Snapshot) -> Iterator[ReadinessReason]:
    companions = source.manifest.companions
    server = facts.terms.server
    if server is not None and server.token_file:
        yield _server_token(server, companions, is_watched=facts.terms.is_watched)
    if companions is not None and companions.missing:
        names = ", ".join(entry.name for entry in companions.missing[:3])
        more = f" and {len(companions.missing) - 3} more" if len(companions.missing) > 3 else ""
        summary = f"companion files that a recovery requires are missing from the snapshot: {names}{more}"
        yield _reservation(
            "companions.missing",
            summary,
            hint("Show which files are missing and why:", ShellCommand(f"etcd-dr snapshot show {source.id}")),
        )
    elif companions is None and facts.terms.keeps_companions:
        summary = "the snapshot includes none of the configured companion files"
        yield _reservation(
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
            if facts.terms.is_watched
            else "To store them with each snapshot, configure `companions` in etcd-dr.yaml.",
        )


def _server_token(server: Server, companions: CompanionsFacts | None, *, is_watched: bool) -> ReadinessReason:
    """Report that a restore requires the server token, which k3s and RKE2 use to encrypt their stored certificates.

    For external backups, this is only a note because the token is checked against the backup files separately.
    """
    code = "restore.server_token"
    file = server.token_file
    steps = "See `etcd-dr docs restore-an-external-backup` for the restore procedure."
    summary = f"restoring requires the {server.distribution.name} restore command and the server token"
    if is_watched or any(entry.name.endswith(file) for entry in (companions.files if companions else ())):
        return _note(code, summary, steps)
    return _reservation(
        code,
        f"{summary}, but the token is not stored with the snapshots",
        f"Add {file} to companions.files in etcd-dr.yaml, and keep a copy outside the cluster. {steps}",
    )


@_rule
def _changes(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    yield from map(_judged, changes_in(facts.stored.snapshots))


@_rule
def _pins(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    """Report damaged pinned snapshots. Users rely on them, and the other rules check only the newest snapshot."""
    for snapshot in facts.stored.snapshots:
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
def _key_files(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    if (undecryptable := closed_in(facts.stored)) is not None:
        yield _reservation("secrets.closed", undecryptable.summary, undecryptable.next_step)


@_on_source
def _level(facts: ReadinessFacts, source: Snapshot) -> Iterator[ReadinessReason]:
    if source.level is not None and source.level.rank < ProofLevel.CONSISTENT.rank:
        yield _note(
            "snapshot.not_compared",
            "the snapshot passed the integrity check, but its contents were not compared with the live members",
            hint(
                "Compare the snapshot with the live members before the snapshot's revision is compacted:",
                ShellCommand("etcd-dr snapshot verify --level consistent"),
            ),
        )
    if sum(snapshot.is_proven and facts.stored.counts(snapshot) for snapshot in facts.stored.snapshots) == 1:
        yield _note("snapshot.only_one", "only one verified snapshot exists, so there is no fallback copy")


@_rule
def _signatures(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    yield from map(_judged, judge_signatures(facts.stored))
    if not facts.terms.trusts_signers and facts.source is not None:
        next_step = hint(
            "Generate a signing key, then add its public key to trust.signers:",
            ShellCommand("etcd-dr keygen --signing --to signing.key"),
        )
        if facts.stored.is_signed_unasked:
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


class Recoverable(StrEnum):
    """The readiness verdict. The members must be in the same order as the corresponding `ReadinessSeverity` members.

    `UNKNOWN` means that the store cannot currently be read, so its last known state is reported.
    """

    YES = "yes"
    YES_BUT = "yes-but"
    UNKNOWN = "unknown"
    NO = "no"

    @property
    def words(self) -> str:
        """The verdict for display: `yes`, `yes, with warnings`, `unknown` or `no`."""
        return "yes, with warnings" if self is Recoverable.YES_BUT else self.value

    @property
    def exit_status(self) -> int:
        """The Nagios-style exit status: 0 for yes, 1 for yes with warnings, 2 for no and 3 for unknown."""
        return {Recoverable.YES: 0, Recoverable.YES_BUT: 1, Recoverable.NO: 2, Recoverable.UNKNOWN: 3}[self]


@dataclass(frozen=True, slots=True)
class Estimate:
    """The estimated duration of a recovery from a snapshot, excluding human response time.

    `restore_seconds` covers downloading, verifying and restoring the snapshot, and starting etcd. `nodes_seconds`
    covers stopping etcd and installing the data on the nodes. Drills skip those steps, so it is always based on typical
    rates.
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
    """The readiness verdict for a cluster, with its reasons in descending order of severity.

    `as_of` is when the store was last read, or None if it never was. `source` is the snapshot that a recovery would
    restore. If there is no such snapshot, `rpo`, `rto` and `estimate` are also None.
    """

    cluster: str
    judged_at: datetime
    as_of: datetime | None
    answer: Recoverable
    source: Snapshot | None
    rpo: RpoStatus | None
    rto: RtoStatus | None
    estimate: Estimate | None
    reasons: tuple[ReadinessReason, ...]

    @property
    def summary(self) -> str:
        """The verdict and its most severe reason, on one line."""
        first = next((reason.summary for reason in self.reasons if reason.weight is not Weight.NOTE), "")
        return f"{self.answer.words}: {first}" if first else self.answer.words


def judge_readiness(facts: ReadinessFacts) -> Readiness:
    """Evaluate a cluster's readiness. The most severe reason determines the verdict, which is `YES` by default."""
    source = facts.source
    settings = facts.terms
    rpo = rto = estimate = None
    if facts.catalogue is not None and source is not None:
        forecast = Outlook(facts.next_start_at, facts.schedule_gap, facts.failures)
        rpo = judge_rpo(facts.catalogue, settings.rpo_objective, now=facts.now, outlook=forecast, changes=facts.changes)
        rto = judge_rto(facts.catalogue, settings.rto_objective)
        estimate = _estimate(source, rto, platform=settings.platform) if settings.server is None else None
    reasons = reasons_for(facts, rpo, rto)
    return Readiness(
        cluster=facts.cluster,
        judged_at=facts.now,
        as_of=facts.read_at,
        answer=list(Recoverable)[reasons[0].weight.rank if reasons else 0],
        source=source,
        rpo=rpo,
        rto=rto,
        estimate=estimate,
        reasons=reasons,
    )


def _estimate(source: Snapshot, rto: RtoStatus, *, platform: str) -> Estimate | None:
    if rto.expected is None or rto.basis is None:
        return None
    rates = Rates.observed((), platform=platform)
    members = max(1, sum(not member.is_learner for member in source.manifest.topology))
    size_bytes = source.summary.database_bytes
    install_seconds = (members + 1) // 2 * size_bytes / rates.place_bytes_per_second  # two nodes at a time
    return Estimate(
        restore_seconds=rto.expected.total_seconds(),
        nodes_seconds=rates.fence_seconds + rates.stop_seconds + install_seconds,
        basis=rto.basis,
        drilled_at=rto.drilled_at,
        drilled_snapshot_id=rto.snapshot_id,
    )
