"""Custom resources that request a snapshot, drill or recovery, and the rules for processing them.

- A request runs at most once. A process claims it by writing its own name to the status, using optimistic concurrency.
- A snapshot request has the conditions Accepted, Stored and Proven. A drill request has Accepted and Passed. Both also
  have Failed, to support `kubectl wait --for=condition=Failed`.
- Recoveries have their own rules in domain/operator/recovery_requests.py.
- A *record* is an EtcdSnapshot that only mirrors a stored snapshot. The operator maintains records for the latest
  snapshots, recreates missing records and deletes obsolete ones.
- No record is created for a snapshot whose request still exists. Instead, the request's status is updated when the
  snapshot is verified, pinned or found to be damaged.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from enum import StrEnum
from typing import TYPE_CHECKING

from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import DrillCheck, DrillRecord, Verification, VerificationResult
from etcd_dr.errors import Failure
from etcd_dr.hints import ShellCommand, hint

if TYPE_CHECKING:
    from etcd_dr.domain.operator.recovery_fields import RecoveryResourceDetails, RecoverySpec

NO_CAUTION = "none"
"""The status value for a snapshot that has no caution.

The field must be set explicitly, because Kubernetes 1.20 and earlier keep the old value of a status field that is
omitted from an apply request.
"""
UID_LABEL = "request-uid"
"""The manifest label that links a snapshot to the request that created it."""
_MAX_CHECKS = 32
_MAX_DETAIL_LENGTH = 400
_CHECK_RESULTS = {True: "passed", False: "failed", None: "inconclusive"}
INTERRUPTED = Failure(
    "interrupted",
    "the operator stopped while it was processing the request and did not record a result",
    hint(
        "Check the snapshots in the store:",
        ShellCommand("etcd-dr snapshot list"),
        "Then create the request again with a different name.",
    ),
)
_NEW_RECORD_GRACE = timedelta(minutes=1)  # creating a record takes two API calls, and the watch lags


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
class RequestCondition:
    """A Kubernetes status condition. `holds` is None for the status Unknown, and `reason` is a CamelCase identifier."""

    name: str
    holds: bool | None
    reason: str
    message: str


@dataclass(frozen=True, slots=True)
class RequestCheckSummary:
    """A summary of one verification result or drill check."""

    name: str
    result: str
    at: datetime | None = None
    detail: str = ""


@dataclass(frozen=True, slots=True)
class SnapshotRequestResult:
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
    verifications: tuple[RequestCheckSummary, ...]
    caution: str = NO_CAUTION
    """A value of CautionKind, or NO_CAUTION."""


@dataclass(frozen=True, slots=True)
class DrillRequestResult:
    """The status fields that describe a drill. `rto_seconds` is None if the drill did not run every phase."""

    snapshot_id: str
    result: str
    rto_seconds: float | None
    objective_seconds: float | None
    checks: tuple[RequestCheckSummary, ...]


@dataclass(frozen=True, slots=True)
class RequestStatus:
    """The status of a request. `claimed_by` identifies the process that runs the request."""

    phase: RequestPhase
    conditions: tuple[RequestCondition, ...] = ()
    claimed_by: str = ""
    started_at: datetime | None = None
    finished_at: datetime | None = None
    result: SnapshotRequestResult | DrillRequestResult | None = None
    failure: Failure | None = None
    recovery: RecoveryResourceDetails | None = None


@dataclass(frozen=True, slots=True)
class RequestSpec:
    """The parameters of a request.

    If `name` is empty, a name is generated. `selector` chooses the snapshot for a drill. If `selector` is empty or
    `ttl` is None, the operator uses its default for that setting.
    """

    kind: RequestKind
    cluster: str
    name: str = ""
    note: str = ""
    wants_pin: bool = False
    selector: str = ""
    ttl: timedelta | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestResource(RequestSpec):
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
    result: SnapshotRequestResult | DrillRequestResult | None = None
    failure: Failure | None = None
    namespace: str = ""
    recovery_spec: RecoverySpec | None = None
    recovery: RecoveryResourceDetails | None = None
    is_record: bool = False
    is_terminating: bool = False
    malformed: str = ""
    adapter_data: object = field(default=None, compare=False, repr=False)
    """Opaque data for the Kubernetes adapter, such as the transition times of the conditions."""


class RequestAction(StrEnum):
    LEAVE = "leave"
    RUN = "run"
    REFUSE = "refuse"
    SETTLE = "settle"
    REMOVE = "remove"


@dataclass(frozen=True, slots=True)
class RequestDecision:
    """The action to take for a request, and the rejection reason, if any.

    `SETTLE` resolves a request that another process started but did not finish.
    """

    action: RequestAction
    reason: str = ""
    message: str = ""


_LEAVE = RequestDecision(RequestAction.LEAVE)


def decide_request_action(
    request: RequestResource,
    *,
    now: datetime,
    clusters: Collection[str],
    me: str,
    active_uids: Collection[str],
    ttl: timedelta,
) -> RequestDecision:
    """Decide how to handle a request.

    `me` is the name of this process, and `active_uids` identifies the requests that it is already processing.
    """
    if request.is_record or request.is_terminating or request.uid in active_uids:
        return _LEAVE
    if request.phase is not None and request.phase.is_final:
        expires_at = request_expiry(request, ttl=ttl)
        return RequestDecision(RequestAction.REMOVE) if expires_at is not None and expires_at <= now else _LEAVE
    # If this process holds the claim, the response to the claim was lost and no work started, so the request can run.
    if request.phase is RequestPhase.RUNNING and request.claimed_by != me:
        return RequestDecision(RequestAction.SETTLE)
    if request.malformed:
        return RequestDecision(RequestAction.REFUSE, "InvalidSpec", request.malformed)
    if request.cluster not in clusters:
        cluster_names = ", ".join(sorted(clusters))
        return RequestDecision(
            RequestAction.REFUSE, "UnknownCluster", f"unknown cluster; this operator manages: {cluster_names}"
        )
    return RequestDecision(RequestAction.RUN)


def request_expiry(request: RequestResource, *, ttl: timedelta) -> datetime | None:
    if request.is_record or request.phase is None or not request.phase.is_final or request.finished_at is None:
        return None
    return request.finished_at + (ttl if request.ttl is None else request.ttl)


@dataclass(frozen=True, slots=True)
class RecordChanges:
    """The snapshot resources to write (newest first) or delete, and the requests that need a status update."""

    to_put: tuple[Snapshot, ...] = ()
    to_delete: tuple[RequestResource, ...] = ()
    to_refresh: tuple[tuple[RequestResource, Snapshot], ...] = ()


def plan_records(
    catalog: Catalog, resources: Iterable[RequestResource], *, store: str, limit: int, now: datetime
) -> RecordChanges:
    """Return the changes that synchronize a cluster's EtcdSnapshot resources with its catalog."""
    cluster_resources = [resource for resource in resources if resource.cluster == catalog.cluster]
    request_uids = {resource.uid for resource in cluster_resources if not resource.is_record}
    newest = reversed(catalog.all_snapshots[-limit:] if limit else ())
    wanted = {
        str(snapshot.id): snapshot for snapshot in newest if snapshot.summary.labels.get(UID_LABEL) not in request_uids
    }
    records = {_snapshot_id(resource): resource for resource in cluster_resources if resource.is_record}

    def should_keep(record: RequestResource) -> bool:
        if record.result is None:
            return now - record.created_at < _NEW_RECORD_GRACE
        return _snapshot_id(record) in wanted and records[_snapshot_id(record)].uid == record.uid

    return RecordChanges(
        to_put=tuple(
            snapshot
            for snapshot_id, snapshot in wanted.items()
            if snapshot_id not in records
            or records[snapshot_id].result != build_snapshot_result(snapshot, store=store, catalog=catalog)
        ),
        to_delete=tuple(resource for resource in cluster_resources if resource.is_record and not should_keep(resource)),
        to_refresh=tuple(_find_outdated_requests(catalog, cluster_resources, store=store)),
    )


def _find_outdated_requests(
    catalog: Catalog, requests: Iterable[RequestResource], *, store: str
) -> Iterator[tuple[RequestResource, Snapshot]]:
    by_id = {str(snapshot.id): snapshot for snapshot in catalog.all_snapshots}
    for request in requests:
        if request.is_record or request.phase is not RequestPhase.COMPLETED:
            continue
        snapshot = by_id.get(_snapshot_id(request))
        if snapshot is not None and request.result != build_snapshot_result(snapshot, store=store, catalog=catalog):
            yield request, snapshot


def _snapshot_id(request: RequestResource) -> str:
    return request.result.snapshot_id if isinstance(request.result, SnapshotRequestResult) else ""


def running_status(*, claimed_by: str, at: datetime) -> RequestStatus:
    return RequestStatus(RequestPhase.RUNNING, (_accepted_condition(claimed_by),), claimed_by=claimed_by, started_at=at)


def released_status(*, message: str) -> RequestStatus:
    """Return a status that marks a request as unclaimed so that another process can retry it."""
    return RequestStatus(
        RequestPhase.PENDING, (RequestCondition("Accepted", holds=None, reason="OperatorStopped", message=message),)
    )


def rejected_status(*, reason: str, message: str, at: datetime) -> RequestStatus:
    failure = Failure(
        "request.refused",
        message,
        "Requests are immutable. Delete this request and recreate it with a corrected spec.",
    )
    conditions = (
        RequestCondition("Accepted", holds=False, reason=reason, message=message),
        RequestCondition("Failed", holds=True, reason=reason, message=message),
    )
    return RequestStatus(RequestPhase.REFUSED, conditions, finished_at=at, failure=failure)


def failed_status(request: RequestResource, failure: Failure, *, at: datetime) -> RequestStatus:
    reason = condition_reason(failure.code)
    condition_name = "Stored" if request.kind is RequestKind.SNAPSHOT else "Passed"
    conditions = (
        _accepted_condition(request.claimed_by),
        RequestCondition(condition_name, holds=False, reason=reason, message=failure.message),
        RequestCondition("Failed", holds=True, reason=reason, message=failure.message),
    )
    return _final_status(request, RequestPhase.FAILED, conditions, at=at, failure=failure)


def snapshot_completed_status(
    request: RequestResource, snapshot: Snapshot, *, store: str, at: datetime, catalog: Catalog | None = None
) -> RequestStatus:
    conditions = (
        _accepted_condition(request.claimed_by),
        *_snapshot_conditions(snapshot, store=store),
        _not_failed_condition(),
    )
    result = build_snapshot_result(snapshot, store=store, catalog=catalog)
    return _final_status(request, RequestPhase.COMPLETED, conditions, at=at, result=result)


def snapshot_record_status(snapshot: Snapshot, *, store: str, catalog: Catalog | None = None) -> RequestStatus:
    return RequestStatus(
        RequestPhase.COMPLETED,
        _snapshot_conditions(snapshot, store=store),
        finished_at=snapshot.summary.finished_at,
        result=build_snapshot_result(snapshot, store=store, catalog=catalog),
    )


def drill_completed_status(
    request: RequestResource,
    snapshot: Snapshot,
    *,
    verification: Verification,
    record: DrillRecord,
    checks: Sequence[DrillCheck],
    at: datetime,
    not_recorded: str | None = None,
) -> RequestStatus:
    """Return the request status for a completed drill.

    If the drill's result could not be stored, `not_recorded` contains the reason.
    """
    passed = {VerificationResult.PASSED: True, VerificationResult.FAILED: False}.get(verification.result)
    message = (
        f"the result could not be saved in the store ({not_recorded}): {verification.detail}"
        if not_recorded
        else verification.detail
    )
    conditions = (
        _accepted_condition(request.claimed_by),
        RequestCondition(
            "Passed", holds=passed, reason=verification.result.value.capitalize(), message=message[:_MAX_DETAIL_LENGTH]
        ),
        _not_failed_condition(),
    )
    result = DrillRequestResult(
        snapshot_id=str(snapshot.id),
        result=verification.result.value,
        rto_seconds=record.rto_seconds,
        objective_seconds=record.objective_seconds,
        checks=tuple(
            RequestCheckSummary(check.name, _CHECK_RESULTS[check.passed], detail=check.detail[:_MAX_DETAIL_LENGTH])
            for check in checks[:_MAX_CHECKS]
        ),
    )
    return _final_status(request, RequestPhase.COMPLETED, conditions, at=at, result=result)


def build_snapshot_result(snapshot: Snapshot, *, store: str, catalog: Catalog | None = None) -> SnapshotRequestResult:
    caution = catalog.cautions.get(snapshot.summary.id) if catalog is not None else None
    newest = snapshot.newest_verifications
    return SnapshotRequestResult(
        snapshot_id=str(snapshot.id),
        taken_at=_truncate_to_seconds(snapshot.taken_at),
        revision=snapshot.summary.revision,
        size_bytes=snapshot.summary.database_bytes,
        stored_bytes=snapshot.stored_bytes,
        store=next((location.store for location in snapshot.locations if not location.damage), store),
        proven=_verification_label(snapshot),
        is_pinned=snapshot.is_pinned,
        verifications=tuple(
            RequestCheckSummary(
                verification.level.value,
                verification.result.value,
                _truncate_to_seconds(verification.at),
                verification.detail[:_MAX_DETAIL_LENGTH],
            )
            for verification in sorted(newest.values(), key=lambda verification: verification.level.rank)
        ),
        caution=str(caution.code) if caution is not None else NO_CAUTION,
    )


def _verification_label(snapshot: Snapshot) -> str:
    if not snapshot.signature.is_acceptable:
        return "unsigned"
    if snapshot.is_damaged:
        return "damaged"
    return snapshot.level.value if snapshot.level else "no"


def condition_reason(code: str) -> str:
    return "".join(part.capitalize() for part in code.replace(".", "_").split("_"))


def _snapshot_conditions(snapshot: Snapshot, *, store: str) -> tuple[RequestCondition, RequestCondition]:
    level = snapshot.level
    if not snapshot.signature.is_acceptable:
        message = f"the snapshot has no trusted signature: {snapshot.signature.summary}"
        verified = RequestCondition("Proven", holds=False, reason="NotVouchedFor", message=message[:_MAX_DETAIL_LENGTH])
    elif snapshot.is_verified and level is not None:
        verified = RequestCondition(
            "Proven", holds=True, reason=level.value.capitalize(), message=f"verification level: {level.value}"
        )
    elif snapshot.is_damaged:
        verified = RequestCondition(
            "Proven", holds=False, reason="Damaged", message=snapshot.damage[:_MAX_DETAIL_LENGTH]
        )
    else:
        verified = RequestCondition(
            "Proven",
            holds=False,
            reason="NotProven",
            message="the integrity of the stored snapshot has not been verified",
        )
    stored = RequestCondition(
        "Stored", holds=True, reason="Committed", message=f"snapshot {snapshot.id} was saved to store {store}"
    )
    return stored, verified


def _accepted_condition(by: str) -> RequestCondition:
    return RequestCondition("Accepted", holds=True, reason="Admitted", message=f"accepted by {by or 'an operator'}")


def _not_failed_condition() -> RequestCondition:
    return RequestCondition("Failed", holds=False, reason="Completed", message="the request completed")


def _final_status(
    request: RequestResource,
    phase: RequestPhase,
    conditions: tuple[RequestCondition, ...],
    *,
    at: datetime,
    result: SnapshotRequestResult | DrillRequestResult | None = None,
    failure: Failure | None = None,
) -> RequestStatus:
    return RequestStatus(phase, conditions, request.claimed_by, request.started_at, at, result, failure)


def _truncate_to_seconds(timestamp: datetime) -> datetime:
    """Truncate a timestamp to seconds, so that it survives a round trip through the Kubernetes API."""
    return timestamp.astimezone(UTC).replace(microsecond=0)
