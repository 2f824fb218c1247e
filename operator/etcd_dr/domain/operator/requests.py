"""A request for a snapshot, a drill or a recovery, left where the operator finds it, and its answer.

- A request is carried out once or not at all. It is claimed by a status that names the claiming process, written only
  if it was not written since; `decide` says what to do with each request from what is seen of it.
- Conditions of a snapshot are Accepted, Stored and Proven; of a drill Accepted and Passed. Both have Failed, so that
  `kubectl wait --for=condition=Failed` ends as well as the other one.
- A recovery is a dialogue, with rules of its own: domain/operator/recovery_requests.py.
- A record is no request: it mirrors one snapshot of the store, and is made anew from there when it is lost. The newest
  ones are shown, up to a limit (`plan_records`). One that was taken for a request is shown by the request while that
  exists, whose answer follows the store: a later proof, a pin, or damage that was found. Records of what the store no
  longer has are deleted.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from enum import StrEnum
from typing import TYPE_CHECKING

from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.snapshots.proof import DrillCheck, DrillRecord, Proof, ProofResult
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import Failure
from etcd_dr.hints import ShellCommand, hint

if TYPE_CHECKING:
    from etcd_dr.domain.operator.recovery_fields import RecoveryAnswer, RecoverySpec

NO_CAUTION = "none"
"""An explicit value, because API servers up to 1.20 keep a status field that a later apply omits."""
UID_LABEL = "request-uid"
"""The label of a manifest that says for which request it was taken."""
_MOST_CHECKS = 32
_DETAIL_LIMIT = 400
_WORDS = {True: "passed", False: "failed", None: "inconclusive"}
INTERRUPTED = Failure(
    "interrupted",
    "the operator stopped while it was processing the request and did not record a result",
    hint(
        "Check the snapshots in the store:",
        ShellCommand("etcd-dr snapshot list"),
        "Then create the request again with a different name.",
    ),
)
_WRITTEN_WITHIN = timedelta(minutes=1)  # a record is written in two calls, and seen a moment later


class RequestKind(StrEnum):
    SNAPSHOT = "EtcdSnapshot"
    DRILL = "EtcdDrill"
    RECOVERY = "EtcdRecovery"


class RequestPhase(StrEnum):
    """`REFUSED`: it was never begun, because it cannot be done as it is. The last four are of recoveries."""

    PENDING = "Pending"
    RUNNING = "Running"
    COMPLETED = "Completed"
    FAILED = "Failed"
    REFUSED = "Refused"
    ASSESSING = "Assessing"
    BLOCKED = "Blocked"
    AWAITING_APPROVAL = "AwaitingApproval"
    ABORTED = "Aborted"

    @property
    def is_final(self) -> bool:
        return self in (RequestPhase.COMPLETED, RequestPhase.FAILED, RequestPhase.REFUSED, RequestPhase.ABORTED)


@dataclass(frozen=True, slots=True)
class Condition:
    """One statement about a request. `holds` None: not known. `reason` is one CamelCase word."""

    name: str
    holds: bool | None
    reason: str
    message: str


@dataclass(frozen=True, slots=True)
class ProofLine:
    """One proof or one check of a drill, in short."""

    name: str
    result: str
    at: datetime | None = None
    detail: str = ""


@dataclass(frozen=True, slots=True)
class SnapshotAnswer:
    """What a status says of a snapshot. `proven` is the highest level, `no`, `damaged` or `unsigned`;
    sizes are bytes."""

    snapshot_id: str
    taken_at: datetime
    revision: int
    size_bytes: int
    stored_bytes: int
    store: str
    proven: str
    is_pinned: bool
    proofs: tuple[ProofLine, ...]
    caution: str = NO_CAUTION
    """A value of CautionKind, or NO_CAUTION."""


@dataclass(frozen=True, slots=True)
class DrillAnswer:
    """What a status says of a drill. Times are seconds; `rto_seconds` None: not every phase was run."""

    snapshot_id: str
    result: str
    rto_seconds: float | None
    objective_seconds: float | None
    checks: tuple[ProofLine, ...]


@dataclass(frozen=True, slots=True)
class RequestStatus:
    """The answer so far. `claimed_by` names the process that carries it out."""

    phase: RequestPhase
    conditions: tuple[Condition, ...] = ()
    claimed_by: str = ""
    started_at: datetime | None = None
    finished_at: datetime | None = None
    answer: SnapshotAnswer | DrillAnswer | None = None
    failure: Failure | None = None
    recovery: RecoveryAnswer | None = None


@dataclass(frozen=True, slots=True)
class RequestOrder:
    """What is asked for. `name` empty: one is found for it. `selector` is what a drill names, empty for the default.
    `ttl` None: as the operator has it."""

    kind: RequestKind
    cluster: str
    name: str = ""
    note: str = ""
    wants_pin: bool = False
    selector: str = ""
    ttl: timedelta | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Request(RequestOrder):
    """A request as it was last seen. `version` changes with every write; `uid` is this object's and no other's ever.

    `malformed` says what cannot be read in it. `is_going`: it was deleted, and waits for something.
    """

    uid: str
    version: str
    created_at: datetime
    phase: RequestPhase | None = None
    claimed_by: str = ""
    started_at: datetime | None = None
    finished_at: datetime | None = None
    answer: SnapshotAnswer | DrillAnswer | None = None
    failure: Failure | None = None
    namespace: str = ""
    recovery_spec: RecoverySpec | None = None
    recovery: RecoveryAnswer | None = None
    is_record: bool = False
    is_going: bool = False
    malformed: str = ""
    seen: object = field(default=None, compare=False, repr=False)
    """What else the adapter wants to remember of it, such as the times of its conditions."""


class RequestAction(StrEnum):
    LEAVE = "leave"
    RUN = "run"
    REFUSE = "refuse"
    SETTLE = "settle"
    REMOVE = "remove"


@dataclass(frozen=True, slots=True)
class Decision:
    """What to do with a request, and for a refusal why. `SETTLE`: find out what became of another process's run."""

    action: RequestAction
    reason: str = ""
    message: str = ""


_LEAVE = Decision(RequestAction.LEAVE)


def decide(
    request: Request, *, now: datetime, clusters: Collection[str], me: str, held: Collection[str], ttl: timedelta
) -> Decision:
    """Return what to do with a request; `me` is this very process, and `held` are the uids that it works on."""
    if request.is_record or request.is_going or request.uid in held:
        return _LEAVE
    if request.phase is not None and request.phase.is_final:
        due_at = due_to_go_at(request, ttl=ttl)
        return Decision(RequestAction.REMOVE) if due_at is not None and due_at <= now else _LEAVE
    # Claimed by us and not held: the answer to our claim was lost on the way, and nothing was begun.
    if request.phase is RequestPhase.RUNNING and request.claimed_by != me:
        return Decision(RequestAction.SETTLE)
    if request.malformed:
        return Decision(RequestAction.REFUSE, "InvalidSpec", request.malformed)
    if request.cluster not in clusters:
        known = ", ".join(sorted(clusters))
        return Decision(RequestAction.REFUSE, "UnknownCluster", f"unknown cluster; this operator manages: {known}")
    return Decision(RequestAction.RUN)


def due_to_go_at(request: Request, *, ttl: timedelta) -> datetime | None:
    """Return when a finished request has had its time; None while it is not finished, and for a record."""
    if request.is_record or request.phase is None or not request.phase.is_final or request.finished_at is None:
        return None
    return request.finished_at + (ttl if request.ttl is None else request.ttl)


@dataclass(frozen=True, slots=True)
class RecordChanges:
    """Records to write, newest first, records to delete, and requests whose answer says less than is known by now."""

    to_put: tuple[Snapshot, ...] = ()
    to_delete: tuple[Request, ...] = ()
    to_refresh: tuple[tuple[Request, Snapshot], ...] = ()


def plan_records(
    catalogue: Catalogue, seen: Iterable[Request], *, store: str, limit: int, now: datetime
) -> RecordChanges:
    """Return what makes the records of the catalogue's cluster right; `seen` are requests and records of any."""
    of_cluster = [each for each in seen if each.cluster == catalogue.cluster]
    asking = {each.uid for each in of_cluster if not each.is_record}
    newest = reversed(catalogue.everything[-limit:] if limit else ())
    wanted = {str(each.id): each for each in newest if each.summary.labels.get(UID_LABEL) not in asking}
    records = {_snapshot_id(each): each for each in of_cluster if each.is_record}

    def stays(record: Request) -> bool:
        """Whether its snapshot is wanted and no other record shows it. One that says nothing yet stays for a moment."""
        if record.answer is None:
            return now - record.created_at < _WRITTEN_WITHIN
        return _snapshot_id(record) in wanted and records[_snapshot_id(record)].uid == record.uid

    return RecordChanges(
        to_put=tuple(
            snapshot
            for snapshot_id, snapshot in wanted.items()
            if snapshot_id not in records
            or records[snapshot_id].answer != snapshot_answer(snapshot, store=store, catalogue=catalogue)
        ),
        to_delete=tuple(each for each in of_cluster if each.is_record and not stays(each)),
        to_refresh=tuple(_outdated(catalogue, of_cluster, store=store)),
    )


def _outdated(catalogue: Catalogue, requests: Iterable[Request], *, store: str) -> Iterator[tuple[Request, Snapshot]]:
    """Yield completed requests whose snapshot has other proofs or another pin by now."""
    by_id = {str(each.id): each for each in catalogue.everything}
    for request in requests:
        if request.is_record or request.phase is not RequestPhase.COMPLETED:
            continue
        snapshot = by_id.get(_snapshot_id(request))
        if snapshot is not None and request.answer != snapshot_answer(snapshot, store=store, catalogue=catalogue):
            yield request, snapshot


def _snapshot_id(request: Request) -> str:
    return request.answer.snapshot_id if isinstance(request.answer, SnapshotAnswer) else ""


def running(*, claimed_by: str, at: datetime) -> RequestStatus:
    """Return the status that claims a request."""
    return RequestStatus(RequestPhase.RUNNING, (_admitted(claimed_by),), claimed_by=claimed_by, started_at=at)


def given_back(*, message: str) -> RequestStatus:
    """Return the status of a request that was claimed and not carried out, so that another process takes it."""
    return RequestStatus(
        RequestPhase.PENDING, (Condition("Accepted", holds=None, reason="OperatorStopped", message=message),)
    )


def refused(*, reason: str, message: str, at: datetime) -> RequestStatus:
    """Return the status of a request that will never be begun."""
    failure = Failure(
        "request.refused",
        message,
        "Requests are immutable. Delete this request and recreate it with a corrected spec.",
    )
    conditions = (
        Condition("Accepted", holds=False, reason=reason, message=message),
        Condition("Failed", holds=True, reason=reason, message=message),
    )
    return RequestStatus(RequestPhase.REFUSED, conditions, finished_at=at, failure=failure)


def failed(request: Request, failure: Failure, *, at: datetime) -> RequestStatus:
    """Return the status of a request that was begun and came to nothing."""
    reason = reason_of(failure.code)
    result = "Stored" if request.kind is RequestKind.SNAPSHOT else "Passed"
    conditions = (
        _admitted(request.claimed_by),
        Condition(result, holds=False, reason=reason, message=failure.message),
        Condition("Failed", holds=True, reason=reason, message=failure.message),
    )
    return _ended(request, RequestPhase.FAILED, conditions, at=at, failure=failure)


def snapshot_completed(
    request: Request, snapshot: Snapshot, *, store: str, at: datetime, catalogue: Catalogue | None = None
) -> RequestStatus:
    """Return the status of a request whose snapshot is in the store, proven or not."""
    conditions = (_admitted(request.claimed_by), *_stored_and_proven(snapshot, store=store), _not_failed())
    answer = snapshot_answer(snapshot, store=store, catalogue=catalogue)
    return _ended(request, RequestPhase.COMPLETED, conditions, at=at, answer=answer)


def recorded(snapshot: Snapshot, *, store: str, catalogue: Catalogue | None = None) -> RequestStatus:
    """Return what a record says of a snapshot of the store."""
    return RequestStatus(
        RequestPhase.COMPLETED,
        _stored_and_proven(snapshot, store=store),
        finished_at=snapshot.summary.finished_at,
        answer=snapshot_answer(snapshot, store=store, catalogue=catalogue),
    )


def drill_completed(
    request: Request,
    snapshot: Snapshot,
    *,
    proof: Proof,
    record: DrillRecord,
    checks: Sequence[DrillCheck],
    at: datetime,
    not_recorded: str | None = None,
) -> RequestStatus:
    """Return the status of a drill that was run to its end, whatever it found. `not_recorded`: why
    the store lacks it."""
    passed = {ProofResult.PASSED: True, ProofResult.FAILED: False}.get(proof.result)
    found = (
        f"the result could not be saved in the store ({not_recorded}): {proof.detail}" if not_recorded else proof.detail
    )
    conditions = (
        _admitted(request.claimed_by),
        Condition("Passed", holds=passed, reason=proof.result.value.capitalize(), message=found[:_DETAIL_LIMIT]),
        _not_failed(),
    )
    answer = DrillAnswer(
        snapshot_id=str(snapshot.id),
        result=proof.result.value,
        rto_seconds=record.rto_seconds,
        objective_seconds=record.objective_seconds,
        checks=tuple(
            ProofLine(check.name, _WORDS[check.passed], detail=check.detail[:_DETAIL_LIMIT])
            for check in checks[:_MOST_CHECKS]
        ),
    )
    return _ended(request, RequestPhase.COMPLETED, conditions, at=at, answer=answer)


def snapshot_answer(snapshot: Snapshot, *, store: str, catalogue: Catalogue | None = None) -> SnapshotAnswer:
    """Return the status fields of a stored snapshot. A caution is included only if `catalogue` is given."""
    caution = catalogue.cautions.get(snapshot.summary.id) if catalogue is not None else None
    newest = snapshot.newest_proofs
    return SnapshotAnswer(
        snapshot_id=str(snapshot.id),
        taken_at=_whole_seconds(snapshot.taken_at),
        revision=snapshot.summary.revision,
        size_bytes=snapshot.summary.database_bytes,
        stored_bytes=snapshot.stored_bytes,
        store=store,
        proven=_proven_word(snapshot),
        is_pinned=snapshot.is_pinned,
        proofs=tuple(
            ProofLine(proof.level.value, proof.result.value, _whole_seconds(proof.at), proof.detail[:_DETAIL_LIMIT])
            for proof in sorted(newest.values(), key=lambda proof: proof.level.rank)
        ),
        caution=caution.kind.value if caution is not None else NO_CAUTION,
    )


def _proven_word(snapshot: Snapshot) -> str:
    if not snapshot.vouching.is_enough:
        return "unsigned"
    return "damaged" if snapshot.is_damaged else (snapshot.level.value if snapshot.level else "no")


def reason_of(code: str) -> str:
    """Return an error's code as the one word that a condition wants: `etcd.no_usable_member` is EtcdNoUsableMember."""
    return "".join(part.capitalize() for part in code.replace(".", "_").split("_"))


def _stored_and_proven(snapshot: Snapshot, *, store: str) -> tuple[Condition, Condition]:
    level = snapshot.level
    if not snapshot.vouching.is_enough:
        told = f"the snapshot has no trusted signature: {snapshot.vouching.summary}"
        proven = Condition("Proven", holds=False, reason="NotVouchedFor", message=told[:_DETAIL_LIMIT])
    elif snapshot.is_proven and level is not None:
        proven = Condition(
            "Proven", holds=True, reason=level.value.capitalize(), message=f"verification level: {level.value}"
        )
    elif snapshot.is_damaged:
        proven = Condition("Proven", holds=False, reason="Damaged", message=snapshot.damage[:_DETAIL_LIMIT])
    else:
        proven = Condition(
            "Proven",
            holds=False,
            reason="NotProven",
            message="the integrity of the stored snapshot has not been verified",
        )
    return Condition(
        "Stored", holds=True, reason="Committed", message=f"snapshot {snapshot.id} was saved to store {store}"
    ), proven


def _admitted(by: str) -> Condition:
    return Condition("Accepted", holds=True, reason="Admitted", message=f"accepted by {by or 'an operator'}")


def _not_failed() -> Condition:
    return Condition("Failed", holds=False, reason="Completed", message="the request completed")


def _ended(
    request: Request,
    phase: RequestPhase,
    conditions: tuple[Condition, ...],
    *,
    at: datetime,
    answer: SnapshotAnswer | DrillAnswer | None = None,
    failure: Failure | None = None,
) -> RequestStatus:
    return RequestStatus(phase, conditions, request.claimed_by, request.started_at, at, answer, failure)


def _whole_seconds(moment: datetime) -> datetime:
    """Return the moment as the API keeps it, so that what is shown can be compared with what should be."""
    return moment.astimezone(UTC).replace(microsecond=0)
