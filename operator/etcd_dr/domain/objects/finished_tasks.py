"""Detects finished Jobs and other one-time tasks, which would run again if they were restored."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any

from etcd_dr.domain.objects.body import ObjectField
from etcd_dr.domain.objects.rules import PHASE
from etcd_dr.domain.objects.stored import STATUS, StoredObject

_COMPLETION_TIME = ObjectField(3, "completionTime")
_CONDITIONS = ObjectField(1, "conditions")
_CONDITION_TYPE = ObjectField(1, "type")
_CONDITION_STATUS = ObjectField(2, "status")
_COMPLETION_FIELD = re.compile(
    r"((restore)?complet(e|ed|ion)|end(ed)?|executed|finish(ed)?|succeeded|termination)(at|date|time|timestamp)?"
    r"|lastManualSync",
    re.I,
)
"""Matches status fields that are set to a timestamp or to true when a task finishes.

Examples are `completionTime` (Tekton), `finishedAt` (Argo), `completed` (Percona), `restoreComplete` (AWX) and
`lastManualSync` (VolSync, where a second run would overwrite the volume with an old backup).
"""
_START_FIELD = re.compile(r"start(ed)?(at|time|timestamp)", re.I)
_TASK_KIND = re.compile(
    r"(Action|Backup|Build|Challenge|Clone|Download|Execution|Export|Import|Job|Migration|Operation|Order|Request"
    r"|Restore|Run|Session|Snapshot|Task|Test|Upgrade|Upload|Workflow)(Set)?$"
)
_BACKUP_KIND = re.compile(r"(Backup|Snapshot)$")
_PHASE_FIELDS = ("phase", "stage", "state", "status")
_TASK_PHASE_FIELDS = (
    "state.phase",
    "applicationState.state",
    "jobStatus.state",
    "jobStatus",
    "jobDeploymentStatus",
    "engineStatus",
)
"""Status paths at which Volcano, Spark, Flink, Ray and Litmus report the phase of a task.

`operationState` (Argo CD) and `lastOperation` (Gardener) are excluded because they describe a single operation on a
long-running resource.
"""
_FINISHED_PHASES = frozenset(
    (
        "cancelled",
        "canceled",
        "complete",
        "completed",
        "denied",
        "done",
        "executed",
        "finished",
        "issued",
        "partiallyfailed",
        "succeeded",
        "successful",
        "terminated",
    )
)
_FAILED_PHASES = frozenset(("aborted", "error", "errored", "failed", "failedvalidation", "submissionfailed"))
_TERMINAL_TASK_PHASES = _FAILED_PHASES | {"inconclusive", "processed", "succeed", "success"}
"""Phases that are terminal only for one-time tasks, such as `Processed` on a Velero backup deletion request."""
_TERMINAL_PHASES_BY_GROUP = {"acme.cert-manager.io": frozenset(("expired", "invalid", "valid"))}
"""Phases that are terminal only in a specific API group. Long-running resources in other groups also use them."""
_TERMINAL_CONDITIONS = frozenset(("allrecovered", "complete", "completed", "done", "finished", "succeeded"))
"""Condition types that indicate completion. Chaos Mesh sets `AllRecovered` on a finished experiment.

`Successful` is excluded because Ansible operators set it on long-running resources.
"""
_RUNNING_CONDITIONS = frozenset(("available", "running"))
_FINAL_READY_REASONS = {("cert-manager.io", "CertificateRequest"): frozenset(("denied", "failed", "issued"))}
_LONG_RUNNING_KINDS = frozenset(
    (
        ("argoproj.io", "Rollout"),
        ("clickhouse.altinity.com", "ClickHouseInstallation"),
        ("clickhouse-keeper.altinity.com", "ClickHouseKeeperInstallation"),
        ("flagger.app", "Canary"),
        ("grafana.integreatly.org", "Grafana"),
        ("operators.coreos.com", "ClusterServiceVersion"),
    )
)
_EXISTING_SNAPSHOT_FIELDS = (
    "volumeSnapshotContentName",
    "snapshotHandle",
    "volumeGroupSnapshotContentName",
    "groupSnapshotHandles",
)
"""Fields of `spec.source` that import an existing volume snapshot instead of taking a new one."""
_BUILD = ("build.openshift.io", "Build")


def completion_evidence(obj: StoredObject) -> str:
    """Return the field that marks the object as a finished task, such as `status.phase: Succeeded`.

    Returns an empty string for any other object. Restoring a finished task requires approval, because the restored
    object has no status and its controller would run the task again.

    Custom resources are classified heuristically. Long-running resources can also fail, so a `Failed` object is treated
    as finished only if it looks like a task, based on its kind or on whether it has a start time. Other ambiguous
    objects are treated as finished, because an unnecessary approval is safer than rerunning a task such as a migration.
    """
    if obj.builtin_kind:
        return _job_completion(obj) if obj.builtin_kind == "Job" else ""
    if (obj.group, obj.kind) in _LONG_RUNNING_KINDS:
        return ""
    if not obj.body.is_json:
        # OpenShift stores its kinds as protobuf, and field 3 is not the status in all of them.
        phase = obj.body.text(STATUS, PHASE) if (obj.group, obj.kind) == _BUILD else ""
        return f"status.phase: {phase}" if _normalize(phase) in _FINISHED_PHASES | _FAILED_PHASES else ""
    status = obj.body.content.get("status")
    return next(_completion_signs(obj, status), "") if isinstance(status, dict) else ""


def _job_completion(obj: StoredObject) -> str:
    for condition in obj.body.parts(STATUS, _CONDITIONS):
        if condition.text(_CONDITION_TYPE) in ("Complete", "Failed") and condition.text(_CONDITION_STATUS) == "True":
            return f"condition {condition.text(_CONDITION_TYPE)}"
    return "status.completionTime" if obj.body.has(STATUS, _COMPLETION_TIME) else ""


def _completion_signs(obj: StoredObject, status: Mapping[str, Any]) -> Iterator[str]:
    raw_conditions = status.get("conditions")
    conditions = (
        [condition for condition in raw_conditions if isinstance(condition, dict)]
        if isinstance(raw_conditions, list)
        else []
    )
    if status.get("readyToUse") is True and _takes_new_snapshot(obj):
        yield "status.readyToUse"
    is_running = any(
        _normalize(condition.get("type")) in _RUNNING_CONDITIONS and condition.get("status") == "True"
        for condition in conditions
    )
    if is_running and not _TASK_KIND.search(obj.kind):  # Ansible operators leave `Running` set on finished restores
        return
    for name, value in status.items():
        if _COMPLETION_FIELD.fullmatch(name) and (value is True or (value and isinstance(value, str))):
            yield f"status.{name}"
    terminal_phases = _terminal_phases(obj, status)
    for path in (*_PHASE_FIELDS, *_TASK_PHASE_FIELDS):
        value = _get_path(status, path)
        if _normalize(value) in (terminal_phases if path in _PHASE_FIELDS else _FINISHED_PHASES | _FAILED_PHASES):
            yield f"status.{path}: {value}"
    final_reasons = _FINAL_READY_REASONS.get((obj.group, obj.kind), frozenset())
    for condition in conditions:
        name = _normalize(condition.get("type"))
        condition_status = condition.get("status")
        # Tekton sets `Succeeded` to False for a failed run, and to Unknown for a run in progress.
        is_terminal = name in _TERMINAL_CONDITIONS or (name == "failed" and name in terminal_phases)
        has_finished = is_terminal and (
            condition_status == "True" or (name == "succeeded" and condition_status == "False")
        )
        if has_finished or (name == "ready" and _normalize(condition.get("reason")) in final_reasons):
            yield f"condition {condition['type']}: {condition.get('reason') or condition_status}"


def _terminal_phases(obj: StoredObject, status: Mapping[str, Any]) -> frozenset[str]:
    is_task = _TASK_KIND.search(obj.kind) or any(
        value and _START_FIELD.fullmatch(name) for name, value in status.items()
    )
    kind_phases = _TERMINAL_TASK_PHASES if is_task else frozenset[str]()
    if _BACKUP_KIND.search(obj.kind):
        kind_phases |= {"ready"}
    return _FINISHED_PHASES | kind_phases | _TERMINAL_PHASES_BY_GROUP.get(obj.group, frozenset())


def _takes_new_snapshot(obj: StoredObject) -> bool:
    spec = obj.body.content.get("spec")
    source = spec.get("source") if isinstance(spec, dict) else None
    return not (isinstance(source, dict) and any(source.get(name) for name in _EXISTING_SNAPSHOT_FIELDS))


def _get_path(status: Mapping[str, Any], path: str) -> Any:
    value: Any = status
    for name in path.split("."):
        value = value.get(name) if isinstance(value, dict) else None
    return value


def _normalize(value: object) -> str:
    return re.sub(r"[ _-]", "", value).lower() if isinstance(value, str) else ""
