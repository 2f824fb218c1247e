"""What the operator keeps in the Kubernetes API: the leases of its replicas, and requests with their answers.

- Leases are coordination.k8s.io/v1 Leases of one group of replicas, found by a label. That another replica wants to
  lead (`wanted_by`) is an annotation, so that no field of the Lease means something else here than to other programs.
  The leader's status is an annotation, too.
- Requests and records are the EtcdSnapshot, EtcdDrill and EtcdRecovery resources of one namespace, with the fields of
  charts/etcd-dr/files/crds. Any client may have written them: what does not parse in a spec makes a request malformed,
  never an error here, because its author wants to read why it is refused.
- A status is composed as a whole, with null for what it does not have, so that a merge patch takes away old fields.
- `lastTransitionTime` stays while a condition's status stays (sig-architecture api-conventions.md, Conditions).
- `ports/operator.py` has the contracts.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, Literal

from pydantic import ValidationError

from etcd_dr.adapters.kubernetes.api import KubernetesApi, Watch
from etcd_dr.domain.documents import chosen_document
from etcd_dr.domain.operator.leadership import LeaseRecord, lease_name
from etcd_dr.domain.operator.recovery_fields import RecoveryAnswer, RecoverySpec
from etcd_dr.domain.operator.requests import (
    NO_CAUTION,
    Condition,
    DrillAnswer,
    ProofLine,
    Request,
    RequestKind,
    RequestOrder,
    RequestPhase,
    RequestStatus,
    SnapshotAnswer,
)
from etcd_dr.domain.timestamps import time_document
from etcd_dr.errors import ApiDenied, Failure
from etcd_dr.hints import ShellCommand, hint, truncate_hint
from etcd_dr.ports.operator import RequestChange, RequestChanges, RequestList

if TYPE_CHECKING:
    from etcd_dr.adapters.kubernetes.statefulset import StatefulSetApi
    from etcd_dr.ports.kubernetes import Document


GROUP_VERSION = "etcd-dr.io/v1alpha1"
PLURALS = {
    RequestKind.SNAPSHOT: "etcdsnapshots",
    RequestKind.DRILL: "etcddrills",
    RequestKind.RECOVERY: "etcdrecoveries",
}
_RECORD_LABEL = "etcd-dr.io/record"
_CLUSTER_LABEL = "etcd-dr.io/cluster"
_NAME_CHARACTERS = re.compile(r"[^a-z0-9.-]")
_SNAPSHOT = (
    "snapshotID=snapshot_id takenAt=taken_at revision sizeBytes=size_bytes storedBytes=stored_bytes store pinned=is_pinned "
    "proven caution"
)
_DRILL = "snapshotID=snapshot_id result rtoSeconds=rto_seconds objectiveSeconds=objective_seconds"
"""The fields of a status, and where they are in an answer."""
_DEFAULT_STATUS_REASON = "WaitingForOperator"
_GROUP_LABEL = "etcd-dr.io/leases"
_WANTED_BY = "etcd-dr.io/wanted-by"
_LEADER_STATUS = "etcd-dr.io/leader-status"
_TIME = "%Y-%m-%dT%H:%M:%S.%fZ"
_OWNER = "etcd-dr"
_MESSAGE_LIMIT = 1000  # core/v1 Event: the server refuses more than 1024


class KubernetesLeases:
    """The leases of `clusters` in the namespace of `api`; `seconds` is the longest silence of one call."""

    def __init__(self, api: KubernetesApi, *, group: str, clusters: Iterable[str], seconds: float) -> None:
        self._api = api
        self._group = group
        self._seconds = seconds
        self._clusters = {lease_name(group, cluster): cluster for cluster in clusters}
        self._path = f"/apis/coordination.k8s.io/v1/namespaces/{api.namespace}/leases"

    def list(self) -> tuple[LeaseRecord, ...]:
        # Without a resourceVersion the API asks its etcd, so that the answer is as of now and not from a cache.
        answer = self._api.get(self._path, seconds=self._seconds, labelSelector=f"{_GROUP_LABEL}={self._group}")
        records = map(self._record, answer.get("items") or ())
        return tuple(record for record in records if record.cluster)

    def put(self, record: LeaseRecord) -> LeaseRecord:
        name = lease_name(self._group, record.cluster)
        metadata: Document = {
            "name": name,
            "labels": {_GROUP_LABEL: self._group, "app.kubernetes.io/managed-by": "etcd-dr"},
        }
        if record.version:
            metadata["resourceVersion"] = record.version
        if annotations := _without_empty({_WANTED_BY: record.wanted_by, _LEADER_STATUS: record.status}):
            metadata["annotations"] = annotations
        body = {
            "apiVersion": "coordination.k8s.io/v1",
            "kind": "Lease",
            "metadata": metadata,
            "spec": {
                "holderIdentity": record.holder,
                "leaseDurationSeconds": max(1, round(record.lease_seconds)),
                "leaseTransitions": record.transitions,
                "acquireTime": _micro_time(record.acquired_at),
                "renewTime": _micro_time(record.renewed_at),
            },
        }
        if not record.version:
            return self._record(self._api.create(self._path, body, seconds=self._seconds))
        return self._record(self._api.replace(f"{self._path}/{name}", body, seconds=self._seconds))

    def _record(self, document: Document) -> LeaseRecord:
        """Return a lease that other programs may have written too: what is missing counts as empty."""
        metadata: Document = document.get("metadata") or {}
        spec: Document = document.get("spec") or {}
        annotations: Document = metadata.get("annotations") or {}
        return LeaseRecord(
            cluster=self._clusters.get(str(metadata.get("name")), ""),
            holder=str(spec.get("holderIdentity") or ""),
            transitions=int(spec.get("leaseTransitions") or 0),
            lease_seconds=float(spec.get("leaseDurationSeconds") or 0),
            acquired_at=parse_time(spec.get("acquireTime")),
            renewed_at=parse_time(spec.get("renewTime")),
            wanted_by=str(annotations.get(_WANTED_BY) or ""),
            status=str(annotations.get(_LEADER_STATUS) or ""),
            version=str(metadata.get("resourceVersion") or ""),
        )


def _micro_time(moment: datetime | None) -> str | None:
    """Return a time as a Lease has it (meta/v1, MicroTime)."""
    return None if moment is None else moment.astimezone(UTC).strftime(_TIME)


class KubernetesRequestApi:
    """One namespace. `now` is asked for times that people read; `close` closes the client."""

    def __init__(self, api: KubernetesApi, *, now: Callable[[], datetime], holder: str) -> None:
        self._api = api
        self._now = now
        self._holder = holder

    def close(self) -> None:
        """End the client's connections."""
        self._api.close()

    def create(self, order: RequestOrder) -> Request:
        return parse(order.kind, self._api.create(self._path(order.kind), compose_request(order)))

    def list(self, kind: RequestKind) -> RequestList:
        found: list[Request] = []
        version = ""
        for page in self._api.pages(self._path(kind)):
            if page["metadata"]["resourceVersion"] != version:  # the first page, or all of a list that began anew
                found = []
                version = str(page["metadata"]["resourceVersion"])
            found += [parse(kind, each) for each in page.get("items") or ()]
        return RequestList(tuple(found), version)

    def get(self, request: Request) -> Request:
        return parse(request.kind, self._api.get(self._path(request.kind, request.name)))

    @contextmanager
    def watch(self, kind: RequestKind, *, since: str, seconds: int) -> Iterator[RequestChanges]:
        with self._api.watch(self._path(kind), since=since, seconds=seconds) as watch:
            yield RequestChanges(_changes(kind, watch), watch.stop)

    def update_status(self, request: Request, status: RequestStatus) -> Request:
        document = compose_status(request.kind, status, seen=request.seen, now=self._now())
        body = {"metadata": {"resourceVersion": request.version}, "status": document}
        path = f"{self._path(request.kind, request.name)}/status"
        return parse(request.kind, self._api.merge(path, body))

    def delete(self, request: Request) -> None:
        self._api.delete(self._path(request.kind, request.name), uid=request.uid)

    def create_event(
        self, request: Request, *, severity: Literal["Normal", "Warning"], reason: str, message: str
    ) -> None:
        at = time_text(self._now())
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
            "message": truncate_hint(message, _MESSAGE_LIMIT),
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
        made = self._api.apply(path, body, owner=_OWNER)
        seen = parse(kind, made).seen
        # A merge patch replaces the conditions. Server-side apply would keep the condition of the default status.
        self._api.merge(f"{path}/status", {"status": compose_status(kind, status, seen=seen, now=self._now())})

    def _path(self, kind: RequestKind, name: str = "") -> str:
        collection = f"/apis/{GROUP_VERSION}/namespaces/{self._api.namespace}/{PLURALS[kind]}"
        return f"{collection}/{name}" if name else collection


def need_recovery_rights(pods: StatefulSetApi) -> None:
    """Raise ApiDenied where the Role of a recovery is not bound: a look would take every claim for one that cannot be seen."""
    if permission := pods.missing_recovery_permission():
        raise ApiDenied(
            f"the operator does not have permission to {permission} in namespace {pods.namespace}",
            subject=str(pods),
            next_step=hint(
                "Bind the recovery Roles for the duration of the recovery, and unbind them afterward. To bind the "
                "Roles, run:",
                ShellCommand("helm upgrade RELEASE CHART --reuse-values --set recovery.bind=true"),
            ),
        )


def _changes(kind: RequestKind, watch: Watch) -> Iterator[RequestChange]:
    for change in watch:
        document: dict[str, Any] = change.document
        version = str(document["metadata"]["resourceVersion"])
        if change.kind == "BOOKMARK":
            yield RequestChange(version)
        else:
            yield RequestChange(version, parse(kind, document), is_deleted=change.kind == "DELETED")


def parse(kind: RequestKind, document: Mapping[str, Any]) -> Request:
    """Return what a document of the API says."""
    metadata = document["metadata"]
    spec = _mapping(document.get("spec"))
    status = _mapping(document.get("status"))
    faults = _faults(spec)
    ttl = spec.get("ttlSecondsAfterFinished")
    request = Request(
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
        ttl=timedelta(seconds=ttl) if isinstance(ttl, int) and not faults else None,
        phase=_parse_phase(status),
        claimed_by=str(status.get("claimedBy") or ""),
        started_at=parse_time(status.get("startedAt")),
        finished_at=parse_time(status.get("finishedAt")),
        answer=_answer(kind, status),
        failure=_parsed_failure(status),
        is_record=_RECORD_LABEL in _mapping(metadata.get("labels")),
        is_going=bool(metadata.get("deletionTimestamp")),
        malformed=faults,
        seen=(metadata.get("generation"), status.get("conditions") or ()),
    )
    return _with_recovery(request, spec, status) if kind is RequestKind.RECOVERY else request


def _parse_phase(status: Mapping[str, Any]) -> RequestPhase | None:
    """Return the phase that an operator has written. The default status of the CRD does not count."""
    phase = next((phase for phase in RequestPhase if phase.value == status.get("phase")), None)
    reasons = [_mapping(condition).get("reason") for condition in status.get("conditions") or ()]
    if phase is RequestPhase.PENDING and reasons == [_DEFAULT_STATUS_REASON]:
        return None
    return phase


def _with_recovery(request: Request, spec: Mapping[str, Any], status: Mapping[str, Any]) -> Request:
    with suppress(ValidationError):
        request = replace(request, recovery=RecoveryAnswer.model_validate(status))
    try:
        return replace(request, recovery_spec=RecoverySpec.model_validate(_without_empty(dict(spec))))
    except ValidationError as error:
        first = error.errors()[0]
        return replace(request, malformed=f"spec.{first['loc'][0]}: {first['msg'].removeprefix('Value error, ')}")


def _recovery_fields(answer: RecoveryAnswer | None) -> dict[str, Any]:
    def shown(value: Any, *, is_merged: bool) -> Any:
        """A merge patch goes into mappings, where null takes a field away; a list is replaced as it is."""
        if isinstance(value, dict):
            fields = {key: shown(each, is_merged=is_merged) for key, each in value.items()}
            return fields if is_merged else _without_empty(fields)
        if isinstance(value, list):
            return [shown(each, is_merged=False) for each in value if each] or None
        return None if value is False or value == "" else value

    return dict(shown((answer or RecoveryAnswer()).model_dump(mode="json"), is_merged=True))


def compose_status(kind: RequestKind, status: RequestStatus, *, seen: object, now: datetime) -> dict[str, Any]:
    """Return a status document; `seen` is that of the request as it was parsed, for the times of its conditions."""
    generation, conditions = seen if isinstance(seen, tuple) else (None, ())
    failure = status.failure
    return {
        "phase": status.phase.value,
        "observedGeneration": generation,
        "claimedBy": status.claimed_by or None,
        "startedAt": time_text(status.started_at),
        "finishedAt": time_text(status.finished_at),
        "error": failure and {"code": failure.code, "message": failure.message, "nextStep": failure.next_step or None},
        "conditions": [_condition(each, conditions, generation, now) for each in status.conditions],
        **(_recovery_fields(status.recovery) if kind is RequestKind.RECOVERY else _answer_fields(kind, status.answer)),
    }


def compose_request(order: RequestOrder) -> dict[str, Any]:
    """Return the document of a new request."""
    spec = {
        "cluster": order.cluster,
        "note": order.note,
        "pin": order.wants_pin or None,
        "snapshot": order.selector,
        "ttlSecondsAfterFinished": None if order.ttl is None else int(order.ttl.total_seconds()),
    }
    named = {"name": order.name} if order.name else {"generateName": f"{_NAME_CHARACTERS.sub('-', order.cluster)}-"}
    return {
        "apiVersion": GROUP_VERSION,
        "kind": order.kind.value,
        "metadata": named,
        "spec": _without_empty(spec),
    }


def record_name(cluster: str, snapshot_id: str) -> str:
    """Return the name of a snapshot's record, as DNS would have it (RFC 1123)."""
    return f"{_NAME_CHARACTERS.sub('-', cluster)}-{snapshot_id.lower()}"


def _compose_record(cluster: str, snapshot_id: str) -> dict[str, Any]:
    """Return a record without its status, which is written apart."""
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


def _without_empty(document: dict[str, Any]) -> dict[str, Any]:
    """Return the document without nulls and empty texts: API servers up to 1.20 take an empty text for null."""
    return {key: value for key, value in document.items() if value is not None and value != ""}


def time_text(moment: datetime | None) -> str | None:
    return time_document(moment) if moment else None


def _faults(spec: Mapping[str, Any]) -> str:
    """Say what in a spec is not what the schema asks for; a server without the schema, or an older one, lets it in."""
    if not isinstance(spec.get("cluster"), str) or not spec["cluster"]:
        return "spec.cluster must be the name of a cluster"
    for key, kind in (("note", str), ("snapshot", str), ("pin", bool)):
        if key in spec and not isinstance(spec[key], kind):
            return f"spec.{key} must be a {'string' if kind is str else 'boolean'}"
    ttl = spec.get("ttlSecondsAfterFinished", 0)
    if not isinstance(ttl, int) or isinstance(ttl, bool) or not 0 <= ttl <= 31_536_000:
        return "spec.ttlSecondsAfterFinished must be an integer between 0 and 31536000 (one year)"
    return ""


def _answer(kind: RequestKind, status: Mapping[str, Any]) -> SnapshotAnswer | DrillAnswer | None:
    """Return the answer in a status that we wrote; None where there is none, or none that can be read."""
    try:
        if kind is RequestKind.DRILL:
            return _drill_answer(status) if status.get("result") else None
        return _snapshot_answer(status) if status.get("snapshotID") else None
    except (KeyError, TypeError, ValueError):
        return None


def _snapshot_answer(status: Mapping[str, Any]) -> SnapshotAnswer:
    taken_at = parse_time(status["takenAt"])
    if taken_at is None:
        raise ValueError("takenAt is not a valid timestamp")
    return SnapshotAnswer(
        snapshot_id=str(status["snapshotID"]),
        taken_at=taken_at,
        revision=int(status["revision"]),
        size_bytes=int(status["sizeBytes"]),
        stored_bytes=int(status["storedBytes"]),
        store=str(status["store"]),
        proven=str(status["proven"]),
        is_pinned=bool(status.get("pinned")),
        proofs=tuple(
            ProofLine(each["level"], each["result"], parse_time(each.get("at")), each.get("detail", ""))
            for each in status.get("proofs") or ()
        ),
        caution=str(status.get("caution") or NO_CAUTION),
    )


def _drill_answer(status: Mapping[str, Any]) -> DrillAnswer:
    return DrillAnswer(
        snapshot_id=str(status.get("snapshotID") or ""),
        result=str(status["result"]),
        rto_seconds=status.get("rtoSeconds"),
        objective_seconds=status.get("objectiveSeconds"),
        checks=tuple(
            ProofLine(each["name"], each["result"], detail=each.get("detail", ""))
            for each in status.get("checks") or ()
        ),
    )


def _answer_fields(kind: RequestKind, answer: SnapshotAnswer | DrillAnswer | None) -> dict[str, Any]:
    if isinstance(answer, SnapshotAnswer):
        proofs = [
            _without_empty({"level": each.name, "result": each.result, "at": time_text(each.at), "detail": each.detail})
            for each in answer.proofs
        ]
        size = _size_text(answer.size_bytes)
        return {**chosen_document(answer, _SNAPSHOT, time=time_document), "size": size, "proofs": proofs}
    if isinstance(answer, DrillAnswer):
        checks = [_without_empty(chosen_document(each, "name result detail")) for each in answer.checks]
        rto = None if answer.rto_seconds is None else f"{answer.rto_seconds:.1f}s"
        return {**chosen_document(answer, _DRILL), "rto": rto, "checks": checks}
    fields = f"{_DRILL} rto checks" if kind is RequestKind.DRILL else f"{_SNAPSHOT} size proofs"
    return {word.partition("=")[0]: None for word in fields.split()}


def _condition(condition: Condition, seen: Any, generation: object, now: datetime) -> dict[str, Any]:
    text = {True: "True", False: "False", None: "Unknown"}[condition.holds]
    before: Mapping[str, Any] = next((each for each in seen if each.get("type") == condition.name), {})
    since = before.get("lastTransitionTime") if before.get("status") == text else None
    document = {
        "type": condition.name,
        "status": text,
        "observedGeneration": generation,
        "lastTransitionTime": since or time_text(now),
        "reason": condition.reason,
        "message": condition.message,
    }
    return _without_empty(document)


def _parsed_failure(status: Mapping[str, Any]) -> Failure | None:
    error = _mapping(status.get("error"))
    if not error:
        return None
    return Failure(str(error.get("code", "")), str(error.get("message", "")), str(error.get("nextStep", "")))


def _mapping(value: object) -> Mapping[str, Any]:
    return value if isinstance(value, dict) else {}


def parse_time(text: object) -> datetime | None:
    """Return the aware UTC moment; None where there is none, or nonsense of another program."""
    try:
        return datetime.fromisoformat(text).astimezone(UTC) if isinstance(text, str) and text else None
    except ValueError:
        return None


def _size_text(count: int) -> str:
    """Return bytes as `kubectl` users read them: 20Mi."""
    size = float(count)
    for unit in ("", "Ki", "Mi", "Gi"):
        if size < 1024 or unit == "Gi":
            return f"{size:.1f}{unit}" if unit and size < 100 else f"{size:.0f}{unit}"
        size /= 1024
    raise AssertionError
