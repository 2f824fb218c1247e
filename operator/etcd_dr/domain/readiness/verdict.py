"""Could this cluster be recovered right now? One verdict with its reasons, from what is stored and what was tried.

- The verdict is about the way back that is always there: the newest proven snapshot, and the log of changes behind it
  where one is recorded. A survivor's own data may lose less; that is for domain/recovery to say on the day.
- What cannot be seen from the store (whether a person holds the key and the kit) is never guessed at: it is a reason
  until it was tried.
- Each rule looks at the facts for one thing, and says it with its weight and what to do next. They stand in the order
  in which a person would ask: is there anything to recover from, is that still so, was it ever tried, will there be a
  newer one, is all there that a recovery needs beside the data.
- A recovery takes as long as drills measured (domain/readiness/objectives.py), and what the nodes add. No drill stops a
  member, builds a second data directory or places one on a node, so that part always comes from typical rates.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from enum import StrEnum

from etcd_dr.domain.changes.recording import KnownChanges, RecordingTerms, judge_changes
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
from etcd_dr.domain.snapshots.companions import closed_in
from etcd_dr.domain.snapshots.hidden_findings import judge_hidden
from etcd_dr.domain.snapshots.judgement import (
    Judgement,
    changes_in,
    judge_age,
    judge_clock,
    judge_drills,
    judge_newest,
    judge_nothing_proven,
    judge_signatures,
)
from etcd_dr.domain.snapshots.keys import NO_KEYS, KeysAtHand, missing_for_the_next, needed_keys
from etcd_dr.domain.snapshots.manifest import CompanionsFacts, recipients_of
from etcd_dr.domain.snapshots.proof import ProofLevel
from etcd_dr.domain.snapshots.restore_rates import Rates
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
    """What the configuration asks of this cluster.

    `drill_max_age`: how old the last good drill may be; None: nobody said. `thresholds`: when a snapshot is too old, in
    intervals of the schedule. `rto_objective` is the RTO that is hoped for. `keeps_companions`: whether files beside
    the database are asked for. `trusts_signers`: whether signers are trusted by name. `reading_max_age`: how old a
    reading of the store may be before it says nothing about now. `mass_deletion_hold`: how long a mass deletion is
    reported. `is_watched`: another tool takes the snapshots. `changes`: how changes are recorded between them.
    `server`: a distribution such as k3s runs the cluster's etcd.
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

    `catalogue` is the last successful read of the store, from `read_at`. `store_failure` is the reason why there is no
    newer one. `failures` counts consecutive failed scheduled runs. `differences` are those between the snapshot and the
    current nodes and logins. `watched` describes external backups.

    These fields are None if they do not apply: `quorum` if the members were not queried, `tripwire` without
    mass-deletion detection, `policy` if the slow retention forecast is skipped, and `changes` without a change log.
    `node_access` is None for the operator, which does not run restores. It is empty if the nodes are unknown.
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
        """The catalogue; an empty one where the store was never read."""
        return self.catalogue or Catalogue(self.cluster, ())

    @property
    def source(self) -> Snapshot | None:
        """The snapshot that a recovery would begin with: the newest proven one."""
        return self.stored.newest_proven


class Weight(StrEnum):
    """What a reason does to the answer, from least to most; compare with `rank`.

    A `note` is worth knowing and changes nothing. A `reservation` makes it `yes-but`, a `doubt` makes it unknown, an
    `obstacle` makes it no.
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
    """One thing that speaks for or against. `code` is stable (docs/concepts/recovery-readiness.md lists all).

    `summary` is lowercase without a full stop; `next_step` is full sentences with a command that can be pasted, empty
    where there is nothing to do.
    """

    code: str
    weight: Weight
    summary: str
    next_step: str = ""


Rule = Callable[[ReadinessFacts], Iterator[ReadinessReason]]
_RULES: list[Rule] = []


def _reason(weight: Weight) -> Callable[..., ReadinessReason]:
    """Return what makes reasons of this weight, from code, summary and next step."""
    return lambda code, summary, next_step="": ReadinessReason(code, weight, summary, next_step)


_note, _reservation, _doubt, _obstacle = map(_reason, Weight)


def _judged(judged: Finding | Judgement) -> ReadinessReason:
    """Return what another rule has found as a reason."""
    weighed = _note if judged.severity is Severity.INFO else _reservation
    return weighed(judged.code, judged.summary, judged.next_step)


def _rule(rule: Rule) -> Rule:
    _RULES.append(rule)
    return rule


def _on_source(rule: Callable[[ReadinessFacts, Snapshot], Iterator[ReadinessReason]]) -> Rule:
    """A rule on the snapshot that a recovery would begin with, where there is one."""
    return _rule(lambda facts: rule(facts, facts.source) if facts.source is not None else iter(()))


def reasons_for(facts: ReadinessFacts, rpo: RpoStatus | None, rto: RtoStatus | None) -> tuple[ReadinessReason, ...]:
    """Return all reasons, the weightiest first, then in the order of the rules."""
    found = [reason for rule in _RULES for reason in rule(facts)]
    for code, standing in (("objective.rpo", rpo), ("objective.rto", rto)):
        if standing is not None and standing.status in _OBJECTIVES:
            found.append(_OBJECTIVES[standing.status](code, standing.reason, standing.next_step))
    return tuple(sorted(found, key=lambda reason: -reason.weight.rank))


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
    stored = facts.catalogue
    limits = facts.terms.thresholds
    judged = judge_nothing_proven(stored, now=facts.now, interval=facts.schedule_gap, thresholds=limits)
    judged = judged.where_watched(is_watched=facts.terms.is_watched)
    code = "snapshot.none_proven" if stored.snapshots else "signature.none" if stored.unsigned else "snapshot.none"
    yield _obstacle(code, judged.summary, judged.next_step)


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
    judged = judge_newest(newest, source).where_watched(is_watched=facts.terms.is_watched)
    if not judged.is_well:
        code = "snapshot.newest_damaged" if newest.is_damaged else "snapshot.newest_unproven"
        yield _reservation(code, judged.summary, judged.next_step)


@_rule
def _mass_deletion(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    """Where snapshots are taken by hand or by cron, nobody counts keys in between and pins anything. An operator does,
    and knows a sharp fall from one that took all night, as that of batch jobs."""
    trip = open_trip(facts.stored, hold=facts.terms.mass_deletion_hold, now=facts.now)
    if trip is not None:
        yield _reservation(
            "data.mass_deletion",
            f"{trip.fall.percent:.0f}% of all keys were deleted at {trip.fall.at:%Y-%m-%d %H:%M} UTC and may be "
            f"missing from the newest snapshot; snapshot {trip.snapshot_id} contains them",
            hint("Review the deletion before you start a restore.", undo_step(trip.fall)),
        )
        return
    fall = fall_between_snapshots(facts.stored, facts.tripwire) if facts.tripwire is not None else None
    if fall is None or fall.percent < _HALF:
        return
    before, newest = [each for each in facts.stored.snapshots if each.is_proven][-2:]
    if before.summary.reason == newest.summary.reason == "on-demand":
        yield _reservation(
            "data.mass_deletion",
            f"the newest snapshot has {count(fall.keys_after, 'key')}, down from {fall.keys_before} in the previous "
            "snapshot",
            hint(
                "If the deletion was unintentional, pin the previous snapshot:",
                ShellCommand(f"etcd-dr snapshot pin {before.id}"),
                undo_step(fall),
            ),
        )


@_rule
def _clock(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    if (judged := judge_clock(facts.stored, now=facts.now)) is not None:
        yield _judged(judged)


@_on_source
def _stale(facts: ReadinessFacts, source: Snapshot) -> Iterator[ReadinessReason]:
    gap = facts.schedule_gap
    is_watched = facts.terms.is_watched
    judged = judge_age(
        source.taken_at, now=facts.now, interval=gap, thresholds=facts.terms.thresholds, is_external=is_watched
    )
    judged = judged.where_watched(is_watched=is_watched)
    is_stale = not judged.is_well and judged.age is not None and not facts.stored.new_beginning
    if gap is None and is_watched and not is_stale:
        summary = "the backup schedule is not known yet, so a daily schedule is assumed"
        yield _note(
            "schedule.none",
            summary,
            "The schedule will be inferred from the backup files. To set it now, add a schedule for the cluster in "
            "etcd-dr.yaml.",
        )
    elif gap is None and not is_watched:
        so_far = f" ({hours(judged.age)} so far)" if judged.age is not None else ""
        yield _reservation(
            "schedule.none",
            f"no snapshot schedule is configured, so the potential data loss keeps growing{so_far}",
            hint(
                "Add a schedule for the cluster in etcd-dr.yaml, or take a snapshot now:",
                ShellCommand("etcd-dr snapshot save"),
            ),
        )
    elif is_stale:
        yield _reservation("snapshot.stale", judged.summary, judged.next_step)


@_rule
def _files_and_changes(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    """What is said of another tool's files, and of the log of changes."""
    proven_at = facts.source.taken_at if facts.source is not None else None
    if facts.watched is not None:
        yield from map(_judged, judge_files(facts.watched, good_at=proven_at))
    if facts.changes is not None:
        yield from map(_judged, judge_changes(facts.changes, proven_at=proven_at))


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
        weighed = _note if facts.node_access is None else _reservation
        yield weighed(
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
    weighed = _obstacle if has_no_access else _reservation
    for cause, names in nodes_by_cause.items():
        summary = f"cannot access {', '.join(names) or 'the nodes'} from this machine for a restore: {cause}"
        yield weighed("nodes.no_access", summary, hints[cause])


@_rule
def _surroundings(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    for each in facts.differences:
        weighed = _reservation if each.hinders else _note
        yield weighed(each.code, each.summary, each.before or each.after)


@_on_source
def _drills(facts: ReadinessFacts, _source: Snapshot) -> Iterator[ReadinessReason]:
    stored = facts.stored
    drilled_at = stored.last_good_drill_at
    recovered = stored.recovered
    judged = judge_drills(stored, now=facts.now, max_age=facts.terms.drill_max_age)
    if not judged.is_well:
        yield _judged(judged)
    elif recovered is not None and (drilled_at is None or recovered.at > drilled_at):
        since = hours(facts.now - recovered.at)
        summary = (
            f"the cluster was recovered from snapshot {recovered.snapshot_id} {since} ago, which counts as a "
            "successful drill"
        )
        yield _note("recovery.proven", summary)


@_on_source
def _key_never_tried(facts: ReadinessFacts, source: Snapshot) -> Iterator[ReadinessReason]:
    """Whatever key opened a stored object was one of its recipients; so where those are all
    recipients of `source`, it opens that, too."""
    keys = recipients_of(source.manifest.stages)
    recovered = facts.stored.recovered
    opened = (s for s in facts.stored.snapshots if s.opened_at or (recovered and recovered.snapshot_id == s.summary.id))
    was_opened = any(s.is_encrypted and keys.issuperset(s.summary.recipients) for s in opened)
    has_key = bool(keys & facts.keys_at_hand.recipients)
    if source.summary.is_encrypted and not was_opened and not has_key:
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
    """An older snapshot under another key is a note: keys are rotated. That a recovery would need a
    key from elsewhere is more."""
    stored = facts.stored
    source = facts.source
    keys = facts.keys_at_hand
    kept = facts.changes.kept if facts.changes is not None else None
    for needed in needed_keys(stored.snapshots, keys):
        ids = needed.snapshot_ids
        stay = expected_stay(stored, ids, facts.policy, now=facts.now, interval=facts.schedule_gap, changes=kept)
        summary = f"{needed.summary}; {stay}" if stay is not None else needed.summary
        if needed.is_at_hand is False and source is not None and str(source.id) in ids:
            yield _reservation("key.not_at_hand", summary, needed.next_step)
        else:
            yield _note("key.of_older", summary, needed.next_step)
    if following := missing_for_the_next(stored.snapshots, keys):
        yield _reservation(
            "key.next_not_at_hand",
            f"the next snapshot will require the private key for {' or '.join(sorted(following))}, which is not "
            "available",
            hint(
                "Take a snapshot, then run a drill on a machine that has that private key:",
                ShellCommand("etcd-dr snapshot save"),
                ShellCommand("etcd-dr drill run --identity KEYFILE"),
            ),
        )


@_on_source
def _companions(facts: ReadinessFacts, source: Snapshot) -> Iterator[ReadinessReason]:
    kept = source.manifest.companions
    server = facts.terms.server
    if server is not None and server.token_file:
        yield _server_token(server, kept, is_watched=facts.terms.is_watched)
    if kept is not None and kept.missing:
        names = ", ".join(entry.name for entry in kept.missing[:3])
        more = f" and {len(kept.missing) - 3} more" if len(kept.missing) > 3 else ""
        summary = f"companion files that a recovery requires are missing from the snapshot: {names}{more}"
        yield _reservation(
            "companions.missing",
            summary,
            hint("Show which files are missing and why:", ShellCommand(f"etcd-dr snapshot show {source.id}")),
        )
    elif kept is None and facts.terms.keeps_companions:
        summary = "the snapshot includes none of the configured companion files"
        yield _reservation(
            "companions.missing",
            summary,
            hint("Take a new snapshot that includes them:", ShellCommand("etcd-dr snapshot save")),
        )
    elif kept is None and server is None:
        yield _note(
            "companions.not_kept",
            "the nodes' certificates and manifests are not stored with the snapshots, so a recovery on new machines "
            "needs another copy of them",
            ""
            if facts.terms.is_watched
            else "To store them with each snapshot, configure `companions` in etcd-dr.yaml.",
        )


def _server_token(server: Server, kept: CompanionsFacts | None, *, is_watched: bool) -> ReadinessReason:
    """k3s and RKE2 keep all certificates in the database, closed with the token. Of another tool's
    files the token is compared."""
    code = "restore.server_token"
    file = server.token_file
    steps = "See `etcd-dr docs restore-an-external-backup` for the restore procedure."
    told = f"restoring requires the {server.distribution.name} restore command and the server token"
    if is_watched or any(entry.name.endswith(file) for entry in (kept.files if kept else ())):
        return _note(code, told, steps)
    return _reservation(
        code,
        f"{told}, but the token is not stored with the snapshots",
        f"Add {file} to companions.files in etcd-dr.yaml, and keep a copy outside the cluster. {steps}",
    )


@_rule
def _changes(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    yield from map(_judged, changes_in(facts.stored.snapshots))


@_rule
def _pins(facts: ReadinessFacts) -> Iterator[ReadinessReason]:
    """Somebody relies on a pinned snapshot, and hears of no other damage than that of the newest."""
    for each in facts.stored.snapshots:
        if each.pin is not None and each.is_damaged:
            reason = each.pin.reason or "no reason given"
            summary = f"snapshot {each.id} is damaged ({each.damage}); it was pinned by {each.pin.by}: {reason}"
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
    if (closed := closed_in(facts.stored)) is not None:
        yield _reservation("secrets.closed", closed.summary, closed.next_step)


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
    if sum(s.is_proven and facts.stored.counts(s) for s in facts.stored.snapshots) == 1:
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
    """The answer, one for each weight that a reason can have, in their order.

    `unknown` means that the store cannot be asked now; what it said last is shown beside it.
    """

    YES = "yes"
    YES_BUT = "yes-but"
    UNKNOWN = "unknown"
    NO = "no"

    @property
    def words(self) -> str:
        """The answer for display: `yes`, `yes, with warnings`, `unknown` or `no`."""
        return "yes, with warnings" if self is Recoverable.YES_BUT else self.value

    @property
    def exit_status(self) -> int:
        """What a Nagios plugin would end with: 0 yes, 1 yes-but, 2 no, 3 unknown."""
        return {Recoverable.YES: 0, Recoverable.YES_BUT: 1, Recoverable.NO: 2, Recoverable.UNKNOWN: 3}[self]


@dataclass(frozen=True, slots=True)
class Estimate:
    """How long a recovery from a snapshot would take, in seconds, without the time that people need.

    `restore_seconds` is fetching, proving, restoring and starting, as `basis` has it; `nodes_seconds` is what a drill
    does not do: stopping etcd, building for the further members, placing the data, from typical rates.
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
    """The verdict on one cluster. `as_of`: when the store was last read; None: never.

    `source` is the snapshot that a recovery would begin with; without one there is no loss and no estimate.
    `rpo` and `rto` say how the objectives stand. `reasons` go from the weightiest to the least, then in the order of
    the rules.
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
        """The verdict in one line, with the weightiest reason."""
        first = next((r.summary for r in self.reasons if r.weight is not Weight.NOTE), "")
        return f"{self.answer.words}: {first}" if first else self.answer.words


def judge_readiness(facts: ReadinessFacts) -> Readiness:
    """Return the verdict that the facts allow: that of the weightiest reason, `yes` where there is none."""
    source = facts.source
    terms = facts.terms
    rpo = rto = estimate = None
    if facts.catalogue is not None and source is not None:
        outlook = Outlook(facts.next_start_at, facts.schedule_gap, facts.failures)
        rpo = judge_rpo(facts.catalogue, terms.rpo_objective, now=facts.now, outlook=outlook, changes=facts.changes)
        rto = judge_rto(facts.catalogue, terms.rto_objective)
        estimate = _estimate(source, rto, platform=terms.platform) if terms.server is None else None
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
    placing = (members + 1) // 2 * size_bytes / rates.place_bytes_per_second  # two at a time
    return Estimate(
        restore_seconds=rto.expected.total_seconds(),
        nodes_seconds=rates.fence_seconds + rates.stop_seconds + placing,
        basis=rto.basis,
        drilled_at=rto.drilled_at,
        drilled_snapshot_id=rto.snapshot_id,
    )
