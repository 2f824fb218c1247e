"""Reads and writes the operator's EtcdSnapshot, EtcdDrill and EtcdRecovery custom resources.

The schemas are in charts/etcd-dr/files/crds, and the interfaces are in `ports/operator.py`.

- If a resource has an invalid spec, no error is raised. The parsed request is marked as malformed, so that the operator
  can report the reason in the status.
- A status update always includes every field. Unset fields are sent as null, so that the merge patch removes their old
  values.
- `lastTransitionTime` changes only when a condition's status changes (sig-architecture api-conventions.md, Conditions).
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any, Literal

from pydantic import ValidationError

from etcd_dr.adapters.kubernetes.api import KubernetesApi, ResourceWatch
from etcd_dr.adapters.kubernetes.fields import parse_time, without_empty
from etcd_dr.documents.requests import DrillResourceResult, SnapshotResourceResult
from etcd_dr.domain.operator.recovery_fields import RecoveryResourceDetails, RecoverySpec
from etcd_dr.domain.operator.requests import (
    NO_CAUTION,
    DrillRequestResult,
    RequestCheckSummary,
    RequestCondition,
    RequestKind,
    RequestPhase,
    RequestResource,
    RequestSpec,
    RequestStatus,
    SnapshotRequestResult,
)
from etcd_dr.domain.timestamps import format_rfc3339
from etcd_dr.errors import Failure
from etcd_dr.hints import truncate_hint
from etcd_dr.ports.operator import RequestChange, RequestChanges, RequestList

GROUP_VERSION = "etcd-dr.io/v1alpha1"
PLURALS = {
    RequestKind.SNAPSHOT: "etcdsnapshots",
    RequestKind.DRILL: "etcddrills",
    RequestKind.RECOVERY: "etcdrecoveries",
}
_RECORD_LABEL = "etcd-dr.io/record"
_CLUSTER_LABEL = "etcd-dr.io/cluster"
_INVALID_NAME_CHARACTERS = re.compile(r"[^a-z0-9.-]")
_DEFAULT_STATUS_REASON = "WaitingForOperator"
_FIELD_MANAGER = "etcd-dr"
_MAX_EVENT_MESSAGE_LENGTH = 1000  # the API server rejects core/v1 Event messages longer than 1024


class KubernetesRequestApi:
    """Reads and writes the operator's custom resources in one namespace. Closing it also closes `api`."""

    def __init__(self, api: KubernetesApi, *, now: Callable[[], datetime], holder: str) -> None:
        self._api = api
        self._now = now
        self._holder = holder

    def close(self) -> None:
        self._api.close()

    def create(self, order: RequestSpec) -> RequestResource:
        return parse_request(order.kind, self._api.create(self._path(order.kind), compose_request(order)))

    def list(self, kind: RequestKind) -> RequestList:
        requests: list[RequestResource] = []
        version = ""
        for page in self._api.pages(self._path(kind)):
            if page["metadata"]["resourceVersion"] != version:  # the first page, or a restarted listing
                requests = []
                version = str(page["metadata"]["resourceVersion"])
            requests += [parse_request(kind, item) for item in page.get("items") or ()]
        return RequestList(tuple(requests), version)

    def get(self, request: RequestResource) -> RequestResource:
        return parse_request(request.kind, self._api.get(self._path(request.kind, request.name)))

    @contextmanager
    def watch(self, kind: RequestKind, *, since: str, seconds: int) -> Iterator[RequestChanges]:
        with self._api.watch(self._path(kind), since=since, seconds=seconds) as watch:
            yield RequestChanges(_changes(kind, watch), watch.stop)

    def update_status(self, request: RequestResource, status: RequestStatus) -> RequestResource:
        document = compose_status(request.kind, status, observed=request.adapter_data, now=self._now())
        body = {"metadata": {"resourceVersion": request.version}, "status": document}
        path = f"{self._path(request.kind, request.name)}/status"
        return parse_request(request.kind, self._api.merge(path, body))

    def delete(self, request: RequestResource) -> None:
        self._api.delete(self._path(request.kind, request.name), uid=request.uid)

    def create_event(
        self, request: RequestResource, *, severity: Literal["Normal", "Warning"], reason: str, message: str
    ) -> None:
        at = format_optional_time(self._now())
        body = {
            "metadata": {"generateName": f"{request.name[:200]}."},
            "involvedObject": {
                "apiVersion": GROUP_VERSION,
                "kind": request.kind.value,
                "name": request.name,
                "namespace": self._api.namespace,
                "uid": request.uid,
            },
            "type": severity,
            "reason": reason,
            "message": truncate_hint(message, _MAX_EVENT_MESSAGE_LENGTH),
            "source": {"component": "etcd-dr", "host": self._holder},
            "firstTimestamp": at,
            "lastTimestamp": at,
            "count": 1,
        }
        self._api.create(f"/api/v1/namespaces/{self._api.namespace}/events", body)

    def put_record(self, cluster: str, snapshot_id: str, status: RequestStatus) -> None:
        kind = RequestKind.SNAPSHOT
        body = _compose_record(cluster, snapshot_id)
        path = self._path(kind, record_name(cluster, snapshot_id))
        applied = self._api.apply(path, body, owner=_FIELD_MANAGER)
        observed = parse_request(kind, applied).adapter_data
        # A merge patch replaces the conditions. Server-side apply would keep the condition of the default status.
        self._api.merge(f"{path}/status", {"status": compose_status(kind, status, observed=observed, now=self._now())})

    def _path(self, kind: RequestKind, name: str = "") -> str:
        collection = f"/apis/{GROUP_VERSION}/namespaces/{self._api.namespace}/{PLURALS[kind]}"
        return f"{collection}/{name}" if name else collection


def _changes(kind: RequestKind, watch: ResourceWatch) -> Iterator[RequestChange]:
    for event in watch:
        document: dict[str, Any] = event.document
        version = str(document["metadata"]["resourceVersion"])
        if event.kind == "BOOKMARK":
            yield RequestChange(version)
        else:
            yield RequestChange(version, parse_request(kind, document), is_deleted=event.kind == "DELETED")


def parse_request(kind: RequestKind, document: Mapping[str, Any]) -> RequestResource:
    metadata = document["metadata"]
    spec = _as_mapping(document.get("spec"))
    status = _as_mapping(document.get("status"))
    spec_error = _validate_spec(spec)
    ttl = spec.get("ttlSecondsAfterFinished")
    request = RequestResource(
        kind=kind,
        namespace=str(metadata.get("namespace") or ""),
        name=str(metadata["name"]),
        uid=str(metadata["uid"]),
        version=str(metadata["resourceVersion"]),
        cluster=str(spec.get("cluster") or ""),
        created_at=parse_time(metadata["creationTimestamp"]) or datetime.fromtimestamp(0, UTC),
        note=str(spec.get("note") or ""),
        wants_pin=spec.get("pin") is True,
        selector=str(spec.get("snapshot") or ""),
        ttl=timedelta(seconds=ttl) if isinstance(ttl, int) and not spec_error else None,
        phase=_parse_phase(status),
        claimed_by=str(status.get("claimedBy") or ""),
        started_at=parse_time(status.get("startedAt")),
        finished_at=parse_time(status.get("finishedAt")),
        result=_parse_result(kind, status),
        failure=_parse_failure(status),
        is_record=_RECORD_LABEL in _as_mapping(metadata.get("labels")),
        is_terminating=bool(metadata.get("deletionTimestamp")),
        malformed=spec_error,
        adapter_data=(metadata.get("generation"), status.get("conditions") or ()),
    )
    return _with_recovery(request, spec, status) if kind is RequestKind.RECOVERY else request


def _parse_phase(status: Mapping[str, Any]) -> RequestPhase | None:
    """Return the phase that the operator has set, or None if the resource still has the CRD's default status."""
    phase = next((phase for phase in RequestPhase if phase.value == status.get("phase")), None)
    reasons = [_as_mapping(condition).get("reason") for condition in status.get("conditions") or ()]
    if phase is RequestPhase.PENDING and reasons == [_DEFAULT_STATUS_REASON]:
        return None
    return phase


def _with_recovery(request: RequestResource, spec: Mapping[str, Any], status: Mapping[str, Any]) -> RequestResource:
    with suppress(ValidationError):
        request = replace(request, recovery=RecoveryResourceDetails.model_validate(status))
    try:
        return replace(request, recovery_spec=RecoverySpec.model_validate(without_empty(dict(spec))))
    except ValidationError as error:
        first = error.errors()[0]
        return replace(request, malformed=f"spec.{first['loc'][0]}: {first['msg'].removeprefix('Value error, ')}")


def _recovery_fields(result: RecoveryResourceDetails | None) -> dict[str, Any]:
    def normalize(value: Any, *, is_merged: bool) -> Any:
        """Replace empty values with null, which deletes a field in a merge patch.

        A merge patch replaces lists verbatim, so empty fields inside a list are omitted instead.
        """
        if isinstance(value, dict):
            fields = {key: normalize(item, is_merged=is_merged) for key, item in value.items()}
            return fields if is_merged else without_empty(fields)
        if isinstance(value, list):
            return [normalize(item, is_merged=False) for item in value if item] or None
        return None if value is False or value == "" else value

    return dict(normalize((result or RecoveryResourceDetails()).model_dump(mode="json"), is_merged=True))


def compose_status(kind: RequestKind, status: RequestStatus, *, observed: object, now: datetime) -> dict[str, Any]:
    """Build the status of a custom resource.

    `observed` contains the generation and conditions that the resource had when it was read.
    """
    generation, conditions = observed if isinstance(observed, tuple) else (None, ())
    error = None
    if (failure := status.failure) is not None:
        error = {"code": failure.code, "message": failure.message, "nextStep": failure.next_step or None}
    return {
        "phase": status.phase.value,
        "observedGeneration": generation,
        "claimedBy": status.claimed_by or None,
        "startedAt": format_optional_time(status.started_at),
        "finishedAt": format_optional_time(status.finished_at),
        "error": error,
        "conditions": [_compose_condition(condition, conditions, generation, now) for condition in status.conditions],
        **(_recovery_fields(status.recovery) if kind is RequestKind.RECOVERY else _result_fields(kind, status.result)),
    }


def compose_request(options: RequestSpec) -> dict[str, Any]:
    spec = {
        "cluster": options.cluster,
        "note": options.note,
        "pin": options.wants_pin or None,
        "snapshot": options.selector,
        "ttlSecondsAfterFinished": None if options.ttl is None else int(options.ttl.total_seconds()),
    }
    metadata = (
        {"name": options.name}
        if options.name
        else {"generateName": f"{_INVALID_NAME_CHARACTERS.sub('-', options.cluster)}-"}
    )
    return {
        "apiVersion": GROUP_VERSION,
        "kind": options.kind.value,
        "metadata": metadata,
        "spec": without_empty(spec),
    }


def record_name(cluster: str, snapshot_id: str) -> str:
    return f"{_INVALID_NAME_CHARACTERS.sub('-', cluster)}-{snapshot_id.lower()}"


def _compose_record(cluster: str, snapshot_id: str) -> dict[str, Any]:
    return {
        "apiVersion": GROUP_VERSION,
        "kind": RequestKind.SNAPSHOT.value,
        "metadata": {
            "name": record_name(cluster, snapshot_id),
            "labels": {
                _RECORD_LABEL: "true",
                _CLUSTER_LABEL: cluster,
                "app.kubernetes.io/managed-by": "etcd-dr",
            },
        },
        "spec": {"cluster": cluster},
    }


def format_optional_time(timestamp: datetime | None) -> str | None:
    return format_rfc3339(timestamp) if timestamp else None


def _validate_spec(spec: Mapping[str, Any]) -> str:
    """Return a message that describes the first schema violation in `spec`, or "" if the spec is valid.

    This check is needed because the API server accepts invalid specs if the CRD's schema is missing or outdated.
    """
    if not isinstance(spec.get("cluster"), str) or not spec["cluster"]:
        return "spec.cluster must be the name of a cluster"
    for key, kind in (("note", str), ("snapshot", str), ("pin", bool)):
        if key in spec and not isinstance(spec[key], kind):
            return f"spec.{key} must be a {'string' if kind is str else 'boolean'}"
    ttl = spec.get("ttlSecondsAfterFinished", 0)
    if not isinstance(ttl, int) or isinstance(ttl, bool) or not 0 <= ttl <= 31_536_000:
        return "spec.ttlSecondsAfterFinished must be an integer between 0 and 31536000 (one year)"
    return ""


def _parse_result(kind: RequestKind, status: Mapping[str, Any]) -> SnapshotRequestResult | DrillRequestResult | None:
    try:
        if kind is RequestKind.DRILL:
            return _parse_drill_result(status) if status.get("result") else None
        return _parse_snapshot_result(status) if status.get("snapshotID") else None
    except (KeyError, TypeError, ValueError):
        return None


def _parse_snapshot_result(status: Mapping[str, Any]) -> SnapshotRequestResult:
    taken_at = parse_time(status["takenAt"])
    if taken_at is None:
        raise ValueError("takenAt is not a valid timestamp")
    return SnapshotRequestResult(
        snapshot_id=str(status["snapshotID"]),
        taken_at=taken_at,
        revision=int(status["revision"]),
        size_bytes=int(status["sizeBytes"]),
        stored_bytes=int(status["storedBytes"]),
        store=str(status["store"]),
        proven=str(status["proven"]),
        is_pinned=bool(status.get("pinned")),
        verifications=tuple(
            RequestCheckSummary(item["level"], item["result"], parse_time(item.get("at")), item.get("detail", ""))
            for item in status.get("proofs") or ()
        ),
        caution=str(status.get("caution") or NO_CAUTION),
    )


def _parse_drill_result(status: Mapping[str, Any]) -> DrillRequestResult:
    return DrillRequestResult(
        snapshot_id=str(status.get("snapshotID") or ""),
        result=str(status["result"]),
        rto_seconds=status.get("rtoSeconds"),
        objective_seconds=status.get("objectiveSeconds"),
        checks=tuple(
            RequestCheckSummary(item["name"], item["result"], detail=item.get("detail", ""))
            for item in status.get("checks") or ()
        ),
    )


def _result_fields(kind: RequestKind, result: SnapshotRequestResult | DrillRequestResult | None) -> dict[str, Any]:
    if isinstance(result, SnapshotRequestResult):
        return SnapshotResourceResult.of(result).to_dict()
    if isinstance(result, DrillRequestResult):
        return DrillResourceResult.of(result).to_dict()
    empty = DrillResourceResult() if kind is RequestKind.DRILL else SnapshotResourceResult()
    return empty.to_dict()


def _compose_condition(
    condition: RequestCondition, previous_conditions: Any, generation: object, now: datetime
) -> dict[str, Any]:
    status = {True: "True", False: "False", None: "Unknown"}[condition.holds]
    previous: Mapping[str, Any] = next((item for item in previous_conditions if item.get("type") == condition.name), {})
    since = previous.get("lastTransitionTime") if previous.get("status") == status else None
    document = {
        "type": condition.name,
        "status": status,
        "observedGeneration": generation,
        "lastTransitionTime": since or format_optional_time(now),
        "reason": condition.reason,
        "message": condition.message,
    }
    return without_empty(document)


def _parse_failure(status: Mapping[str, Any]) -> Failure | None:
    error = _as_mapping(status.get("error"))
    if not error:
        return None
    return Failure(str(error.get("code", "")), str(error.get("message", "")), str(error.get("nextStep", "")))


def _as_mapping(value: object) -> Mapping[str, Any]:
    return value if isinstance(value, dict) else {}
