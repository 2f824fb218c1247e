"""Custom resources that request a snapshot, drill or recovery, and the rules for processing them.

- A request runs at most once. A process claims it by writing its own name to the status, on the condition that the
  resource has not changed since it was read.
- A snapshot request has the conditions Accepted, Stored and Proven. A drill request has Accepted and Passed. Both also
  have Failed, to support `kubectl wait --for=condition=Failed`.
- Recoveries have their own rules in domain/operator/recovery_requests.py.
- A *record* is an EtcdSnapshot that only mirrors a stored snapshot. The operator maintains records for the latest
  snapshots, recreates missing records and deletes obsolete ones.
- A requested snapshot gets no record while its request exists. Instead, the request's status is updated when the
  snapshot is verified, pinned or found to be damaged.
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
"""The manifest label that links a snapshot to the request that created it."""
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
_WRITTEN_WITHIN = timedelta(minutes=1)  # creating a record takes two API calls, and the watch lags


class RequestKind(StrEnum):
    SNAPSHOT = "EtcdSnapshot"
    DRILL = "EtcdDrill"
    RECOVERY = "EtcdRecovery"


class RequestPhase(StrEnum):
    """The value of a request's `status.phase`.

    `REFUSED` means that the request is invalid and was never started. The last four phases apply only to recoveries.
    """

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
    """A Kubernetes status condition. `holds` is None for the status Unknown, and `reason` is a CamelCase identifier."""

    name: str
    holds: bool | None
    reason: str
    message: str


@dataclass(frozen=True, slots=True)
class ProofLine:
    """A summary of one verification result or drill check."""

    name: str
    result: str
    at: datetime | None = None
    detail: str = ""


@dataclass(frozen=True, slots=True)
class SnapshotAnswer:
    """The status fields that describe a snapshot.

    `proven` is the highest verification level, or one of `no`, `damaged` and `unsigned`.
    """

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
    """The status fields that describe a drill. `rto_seconds` is None if the drill did not run every phase."""

    snapshot_id: str
    result: str
    rto_seconds: float | None
    objective_seconds: float | None
    checks: tuple[ProofLine, ...]


@dataclass(frozen=True, slots=True)
class RequestStatus:
    """The status of a request. `claimed_by` identifies the process that runs the request."""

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
    """The parameters of a request.

    If `name` is empty, a name is generated. `selector` chooses the snapshot for a drill. An empty `selector` and a
    `ttl` of None use the operator's defaults.
    """

    kind: RequestKind
    cluster: str
    name: str = ""
    note: str = ""
    wants_pin: bool = False
    selector: str = ""
    ttl: timedelta | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Request(RequestOrder):
    """A request as it was last read from the Kubernetes API.

    `version` is the resource version, which changes with every write. `malformed` contains the parse error if the
    resource is invalid. `is_terminating` is True while the deletion of the resource is pending.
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
    """Opaque data for the Kubernetes adapter, such as the transition times of the conditions."""


class RequestAction(StrEnum):
    LEAVE = "leave"
    RUN = "run"
    REFUSE = "refuse"
    SETTLE = "settle"
    REMOVE = "remove"


@dataclass(frozen=True, slots=True)
class Decision:
    """The action to take for a request, with the reason if the request is rejected.

    The action `SETTLE` determines the outcome of a request that another process claimed but did not finish.
    """

    action: RequestAction
    reason: str = ""
    message: str = ""


_LEAVE = Decision(RequestAction.LEAVE)


def decide(
    request: Request, *, now: datetime, clusters: Collection[str], me: str, held: Collection[str], ttl: timedelta
) -> Decision:
    """Decide how to handle a request.

    `me` is the name of this process, and `active_uids` identifies the requests that it is already processing.
    """
    if request.is_record or request.is_going or request.uid in held:
        return _LEAVE
    if request.phase is not None and request.phase.is_final:
        expires_at = due_to_go_at(request, ttl=ttl)
        return Decision(RequestAction.REMOVE) if expires_at is not None and expires_at <= now else _LEAVE
    # If this process holds the claim, the response to the claim was lost and no work started, so the request can run.
    if request.phase is RequestPhase.RUNNING and request.claimed_by != me:
        return Decision(RequestAction.SETTLE)
    if request.malformed:
        return Decision(RequestAction.REFUSE, "InvalidSpec", request.malformed)
    if request.cluster not in clusters:
        cluster_names = ", ".join(sorted(clusters))
        return Decision(
            RequestAction.REFUSE, "UnknownCluster", f"unknown cluster; this operator manages: {cluster_names}"
        )
    return Decision(RequestAction.RUN)


def due_to_go_at(request: Request, *, ttl: timedelta) -> datetime | None:
    """Return when a finished request's TTL expires, or None for an unfinished request or a record."""
    if request.is_record or request.phase is None or not request.phase.is_final or request.finished_at is None:
        return None
    return request.finished_at + (ttl if request.ttl is None else request.ttl)


@dataclass(frozen=True, slots=True)
class RecordChanges:
    """The records to write (newest first), the records to delete, and the requests whose status is outdated."""

    to_put: tuple[Snapshot, ...] = ()
    to_delete: tuple[Request, ...] = ()
    to_refresh: tuple[tuple[Request, Snapshot], ...] = ()


def plan_records(
    catalogue: Catalogue, resources: Iterable[Request], *, store: str, limit: int, now: datetime
) -> RecordChanges:
    """Return the changes that synchronize a cluster's EtcdSnapshot resources with its catalog.

    Resources that belong to other clusters are ignored.
    """
    cluster_resources = [resource for resource in resources if resource.cluster == catalogue.cluster]
    request_uids = {resource.uid for resource in cluster_resources if not resource.is_record}
    newest = reversed(catalogue.everything[-limit:] if limit else ())
    wanted = {
        str(snapshot.id): snapshot for snapshot in newest if snapshot.summary.labels.get(UID_LABEL) not in request_uids
    }
    records = {_snapshot_id(resource): resource for resource in cluster_resources if resource.is_record}

    def should_keep(record: Request) -> bool:
        """Return whether the record is needed and is not a duplicate. A record without a status gets a grace period."""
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
        to_delete=tuple(resource for resource in cluster_resources if resource.is_record and not should_keep(resource)),
        to_refresh=tuple(_outdated(catalogue, cluster_resources, store=store)),
    )


def _outdated(catalogue: Catalogue, requests: Iterable[Request], *, store: str) -> Iterator[tuple[Request, Snapshot]]:
    """Yield each completed request whose status no longer matches its snapshot, together with that snapshot."""
    by_id = {str(snapshot.id): snapshot for snapshot in catalogue.everything}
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
    """Return the status that releases a claimed request so that another process can retry it."""
    return RequestStatus(
        RequestPhase.PENDING, (Condition("Accepted", holds=None, reason="OperatorStopped", message=message),)
    )


def refused(*, reason: str, message: str, at: datetime) -> RequestStatus:
    """Return the status that permanently rejects a request."""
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
    """Return the status of a request that started and then failed."""
    reason = reason_of(failure.code)
    condition_name = "Stored" if request.kind is RequestKind.SNAPSHOT else "Passed"
    conditions = (
        _admitted(request.claimed_by),
        Condition(condition_name, holds=False, reason=reason, message=failure.message),
        Condition("Failed", holds=True, reason=reason, message=failure.message),
    )
    return _ended(request, RequestPhase.FAILED, conditions, at=at, failure=failure)


def snapshot_completed(
    request: Request, snapshot: Snapshot, *, store: str, at: datetime, catalogue: Catalogue | None = None
) -> RequestStatus:
    """Return the status of a request whose snapshot was stored, whether or not it passed verification."""
    conditions = (_admitted(request.claimed_by), *_stored_and_proven(snapshot, store=store), _not_failed())
    result = snapshot_answer(snapshot, store=store, catalogue=catalogue)
    return _ended(request, RequestPhase.COMPLETED, conditions, at=at, answer=result)


def recorded(snapshot: Snapshot, *, store: str, catalogue: Catalogue | None = None) -> RequestStatus:
    """Return the status of a record that mirrors a stored snapshot."""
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
    """Return the status of a drill that ran to completion, whether or not it passed.

    If the result could not be saved in the store, `not_recorded` gives the reason.
    """
    passed = {ProofResult.PASSED: True, ProofResult.FAILED: False}.get(proof.result)
    message = (
        f"the result could not be saved in the store ({not_recorded}): {proof.detail}" if not_recorded else proof.detail
    )
    conditions = (
        _admitted(request.claimed_by),
        Condition("Passed", holds=passed, reason=proof.result.value.capitalize(), message=message[:_DETAIL_LIMIT]),
        _not_failed(),
    )
    result = DrillAnswer(
        snapshot_id=str(snapshot.id),
        result=proof.result.value,
        rto_seconds=record.rto_seconds,
        objective_seconds=record.objective_seconds,
        checks=tuple(
            ProofLine(check.name, _WORDS[check.passed], detail=check.detail[:_DETAIL_LIMIT])
            for check in checks[:_MOST_CHECKS]
        ),
    )
    return _ended(request, RequestPhase.COMPLETED, conditions, at=at, answer=result)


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
            ProofLine(
                verification.level.value,
                verification.result.value,
                _whole_seconds(verification.at),
                verification.detail[:_DETAIL_LIMIT],
            )
            for verification in sorted(newest.values(), key=lambda verification: verification.level.rank)
        ),
        caution=caution.kind.value if caution is not None else NO_CAUTION,
    )


def _proven_word(snapshot: Snapshot) -> str:
    if not snapshot.vouching.is_enough:
        return "unsigned"
    if snapshot.is_damaged:
        return "damaged"
    return snapshot.level.value if snapshot.level else "no"


def reason_of(code: str) -> str:
    """Convert an error code to a condition reason, such as `etcd.no_usable_member` to `EtcdNoUsableMember`."""
    return "".join(part.capitalize() for part in code.replace(".", "_").split("_"))


def _stored_and_proven(snapshot: Snapshot, *, store: str) -> tuple[Condition, Condition]:
    level = snapshot.level
    if not snapshot.vouching.is_enough:
        message = f"the snapshot has no trusted signature: {snapshot.vouching.summary}"
        verified = Condition("Proven", holds=False, reason="NotVouchedFor", message=message[:_DETAIL_LIMIT])
    elif snapshot.is_proven and level is not None:
        verified = Condition(
            "Proven", holds=True, reason=level.value.capitalize(), message=f"verification level: {level.value}"
        )
    elif snapshot.is_damaged:
        verified = Condition("Proven", holds=False, reason="Damaged", message=snapshot.damage[:_DETAIL_LIMIT])
    else:
        verified = Condition(
            "Proven",
            holds=False,
            reason="NotProven",
            message="the integrity of the stored snapshot has not been verified",
        )
    stored = Condition(
        "Stored", holds=True, reason="Committed", message=f"snapshot {snapshot.id} was saved to store {store}"
    )
    return stored, verified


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


def _whole_seconds(timestamp: datetime) -> datetime:
    """Truncate a timestamp to the precision of the Kubernetes API, so that it equals the value that is read back."""
    return timestamp.astimezone(UTC).replace(microsecond=0)
