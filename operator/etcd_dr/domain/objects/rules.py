"""Rules for which objects a restore skips, which need approval, and in what order they are created.

The rules depend only on stored objects. They were tested against Kubernetes 1.20 and 1.34.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from enum import StrEnum
from typing import Any

from etcd_dr.domain.objects.stored import FINALIZERS, METADATA, NAME, SPEC, STATUS, Identity, Step, StoredObject

TOKEN_TYPE = "kubernetes.io/service-account-token"  # noqa: S105 - a Secret type, not a secret
_TOKEN_ACCOUNT = "kubernetes.io/service-account.name"  # noqa: S105 - an annotation name, not a secret
_MIRROR = "kubernetes.io/config.mirror"
JOB_LABELS = ("controller-uid", "batch.kubernetes.io/controller-uid")
"""Labels that contain a Job's UID in some Kubernetes releases, and therefore change when the Job is recreated."""
PHASE = Step(1, "phase")
SECRET_TYPE = Step(3, "type")
SELECTOR = Step(2, "selector")

_CONTROLLERS = frozenset(
    {
        *(("apps", kind) for kind in ("Deployment", "ReplicaSet", "StatefulSet", "DaemonSet")),
        *(("extensions", kind) for kind in ("Deployment", "ReplicaSet", "DaemonSet")),
        *(("batch", kind) for kind in ("Job", "CronJob")),
        *(("", kind) for kind in ("ReplicationController", "Service", "Endpoints", "Node", "Pod")),
    }
)
"""Built-in kinds whose controllers recreate the objects that they own.

Custom resources are excluded because operators store generated passwords in their owned objects.
"""
_NEVER = {
    "events": "events are not restored",
    "leases": "recreated by the lease holder",
    "ipaddresses": "created automatically with its Service",
    "nodes": "registered automatically by the kubelet",
    "csinodes": "recreated by the kubelet",
    "volumeattachments": "recreated when a pod needs the volume",
    "apiservices": "recreated by the API server or by the component that provides the API",
    "endpointslices": "recreated by its controller",
}
_WITH_NAMESPACE = ("kube-root-ca.crt", "openshift-service-ca.crt")
_MOST_PODS = 1000
_ORDER = (
    ("namespaces",),
    ("customresourcedefinitions",),
    ("serviceaccounts",),
    ("priorityclasses", "storageclasses", "ingressclasses", "runtimeclasses", "secrets", "configmaps", "limitranges"),
    ("persistentvolumes",),
    ("persistentvolumeclaims",),
    ("roles", "clusterroles"),
    ("rolebindings", "clusterrolebindings"),
    ("services", "endpoints"),
    ("replicasets",),
    (),
    ("pods",),
    ("resourcequotas",),
    ("validatingwebhookconfigurations", "mutatingwebhookconfigurations"),
)
"""The stages in which resource types are created. The empty stage covers all unlisted types.

ReplicaSets precede Deployments, which adopt existing ReplicaSets and otherwise create new ones. Quotas and webhooks
come last. A quota could reject previously admitted objects, and a webhook could block its own backend.
"""
_STAGE = {resource: stage for stage, resources in enumerate(_ORDER) for resource in resources}
_ELSE = _ORDER.index(())
_COMPLETED = Step(3, "completionTime")
_CONDITIONS = Step(1, "conditions")
_CONDITION_TYPE = Step(1, "type")
_CONDITION_STATUS = Step(2, "status")
_ENDED_AT = re.compile(
    r"((restore)?complet(e|ed|ion)|end(ed)?|executed|finish(ed)?|succeeded|termination)(at|date|time|timestamp)?"
    r"|lastManualSync",
    re.I,
)
"""Matches status fields that are set to a timestamp or to true when a task finishes.

Examples are `completionTime` (Tekton), `finishedAt` (Argo), `completed` (Percona), `restoreComplete` (AWX) and
`lastManualSync` (VolSync, where a second run would overwrite the volume with an old backup).
"""
_STARTED_AT = re.compile(r"start(ed)?(at|time|timestamp)", re.I)
_WORK = re.compile(
    r"(Action|Backup|Build|Challenge|Clone|Download|Execution|Export|Import|Job|Migration|Operation|Order|Request"
    r"|Restore|Run|Session|Snapshot|Task|Test|Upgrade|Upload|Workflow)(Set)?$"
)
"""Matches the suffixes of kinds that represent one-time tasks."""
_COPY = re.compile(r"(Backup|Snapshot)$")
_PHASES = ("phase", "stage", "state", "status")
_PHASES_OF_WORK = (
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
_DONE = frozenset(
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
_FAILED = frozenset(("aborted", "error", "errored", "failed", "failedvalidation", "submissionfailed"))
_SAID_OF_WORK = _FAILED | {"inconclusive", "processed", "succeed", "success"}
"""Phases that are terminal only for one-time tasks, such as `Processed` on a Velero backup deletion request."""
_OVER_BY_GROUP = {"acme.cert-manager.io": frozenset(("expired", "invalid", "valid"))}
"""Phases that are terminal only in a specific API group. Long-running resources in other groups also use them."""
_ENDS = frozenset(("allrecovered", "complete", "completed", "done", "finished", "succeeded"))
"""Condition types that indicate completion. Chaos Mesh sets `AllRecovered` on a finished experiment.

`Successful` is excluded because Ansible operators set it on long-running resources.
"""
_LIVES = frozenset(("available", "running"))
_ANSWERS = {("cert-manager.io", "CertificateRequest"): frozenset(("denied", "failed", "issued"))}
"""For each request kind, the reasons on the `Ready` condition that indicate a final result."""
_LASTS = frozenset(
    (
        ("argoproj.io", "Rollout"),
        ("clickhouse.altinity.com", "ClickHouseInstallation"),
        ("clickhouse-keeper.altinity.com", "ClickHouseKeeperInstallation"),
        ("flagger.app", "Canary"),
        ("grafana.integreatly.org", "Grafana"),
        ("operators.coreos.com", "ClusterServiceVersion"),
    )
)
_THERE_BEFORE = (
    "volumeSnapshotContentName",
    "snapshotHandle",
    "volumeGroupSnapshotContentName",
    "groupSnapshotHandles",
)
"""Fields of `spec.source` that import an existing volume snapshot instead of taking a new one."""
_BUILD = ("build.openshift.io", "Build")


class Word(StrEnum):
    """An action that requires the user's approval. The values are the arguments of `--allow`."""

    RUN_AGAIN = "run-again"
    EMPTY_VOLUMES = "empty-volumes"
    NEW_ADDRESSES = "new-addresses"
    REPLACE = "replace"


def made_again(obj: StoredObject, *, has_selector: Callable[[str, str], bool]) -> str:
    """Return a message that explains why the object is skipped, or an empty string if it should be restored.

    `has_selector(namespace, name)` must return whether that Service has a pod selector.
    """
    if obj.own_resource in _NEVER and not (obj.own_resource == "endpointslices" and not obj.owners):
        return _NEVER[obj.own_resource]
    controller = obj.controller
    kind = obj.own_kind
    if controller is not None and (controller.group, controller.kind) in _CONTROLLERS and not is_adopted(obj):
        return f"recreated by its {controller.kind}"
    cases = (
        (kind == "Pod" and _MIRROR in obj.annotations, "static pod, recreated by the kubelet"),
        (kind == "Pod" and obj.body.text(STATUS, PHASE) in ("Succeeded", "Failed"), "the pod had already finished"),
        (
            kind == "ConfigMap" and obj.name in _WITH_NAMESPACE,
            "created automatically with its namespace",
        ),
        (
            kind == "Secret" and _is_old_token(obj),
            "the token's service account was deleted; a new service account gets a new token",
        ),
        (kind == "Endpoints" and has_selector(obj.namespace, obj.name), "recreated from its Service"),
    )
    return next((reason for applies, reason in cases if applies), "")


def _is_old_token(obj: StoredObject) -> bool:
    """Return whether a Secret is a service account token that Kubernetes generated automatically before 1.24."""
    account = re.escape(obj.annotations.get(_TOKEN_ACCOUNT, ""))
    secret_type = obj.body.text(SECRET_TYPE) or TOKEN_TYPE  # metadata-only listings omit the type
    return bool(account and secret_type == TOKEN_TYPE and re.fullmatch(rf"{account}-token-[a-z0-9]{{5}}", obj.name))


def holding_finalizers(obj: StoredObject) -> tuple[str, ...]:
    """Return the third-party finalizers that could block a later deletion of the object."""
    finalizers = obj.body.texts(METADATA, FINALIZERS)
    return tuple(
        finalizer for finalizer in finalizers if "/" in finalizer and not finalizer.startswith("kubernetes.io/")
    )


def stage_of(obj: StoredObject) -> int:
    """Return the earliest stage in which the object can be created. Its dependencies may delay it further."""
    return _STAGE.get(obj.own_resource, _ELSE)


def in_order(objects: Iterable[StoredObject]) -> list[StoredObject]:
    """Sort objects by creation stage, with owners before their dependents and after the objects that they adopt."""
    staged = sorted(objects, key=lambda item: (stage_of(item), item.identity))
    by_uid = {item.uid: item for item in staged if item.uid}
    adopted: defaultdict[str, list[StoredObject]] = defaultdict(list)  # keyed by the adopting owner's UID
    for item in staged:
        if is_adopted(item):
            for owner in item.owners:
                adopted[owner.uid].append(item)
    ordered: dict[Identity, StoredObject] = {}

    def visit(obj: StoredObject, *visiting: str) -> None:
        """Add an object after its dependencies. `visiting` holds the UIDs on the current path, to break cycles."""
        if obj.identity in ordered or obj.uid in visiting:
            return
        owners = [] if is_adopted(obj) else [by_uid[owner.uid] for owner in obj.owners if owner.uid in by_uid]
        for dependency in (*owners, *adopted[obj.uid]):
            visit(dependency, *visiting, obj.uid)
        ordered[obj.identity] = obj

    for item in staged:
        visit(item)
    return list(ordered.values())


def is_adopted(obj: StoredObject) -> bool:
    """Return whether the object should be created first, without owner references, for its owner to adopt.

    A StatefulSet or database operator adopts existing unowned PVCs, and would otherwise create new ones with empty
    volumes. Other backup tools restore PVCs the same way.
    """
    if obj.own_kind == "PersistentVolumeClaim":
        return any(owner.kind != "Pod" for owner in obj.owners)
    return obj.own_kind == "ReplicaSet" and any(owner.kind == "Deployment" for owner in obj.owners)


def claim_names(obj: StoredObject) -> tuple[str, ...]:
    """Return the names of a StatefulSet's PVCs, one per replica and volume claim template."""
    if obj.own_kind != "StatefulSet":
        return ()
    templates = obj.body.parts(SPEC, Step(4, "volumeClaimTemplates"))
    names = [name for part in templates if (name := part.text(METADATA, NAME))]
    count = next(iter(obj.body.numbers(SPEC, Step(1, "replicas"))), 1)
    first = next(iter(obj.body.numbers(SPEC, Step(11, "ordinals"), Step(1, "start"))), 0)
    ordinals = range(first, first + min(count, _MOST_PODS))
    return tuple(f"{name}-{obj.name}-{ordinal}" for ordinal in ordinals for name in names)


def finished_by(obj: StoredObject) -> str:
    """Return evidence that the object is a finished task, such as `status.phase: Succeeded`, or an empty string.

    A restored object has no status, so its controller would run the task again. Restoring it therefore needs approval.

    Custom resources are classified heuristically by their completion times, phases and conditions. Long-running
    resources typically report Ready, Running or Synced, and the exceptions are listed in `_LONG_RUNNING_KINDS`. They
    can also fail, so `Failed` counts only if the kind or a start time suggests a task. Other ambiguous cases count as
    finished, because an unnecessary approval is cheaper than running a migration twice.
    """
    if obj.own_kind:
        return _job(obj) if obj.own_kind == "Job" else ""
    if (obj.group, obj.kind) in _LASTS:
        return ""
    if not obj.body.is_json:
        # OpenShift stores its kinds as protobuf, and field 3 is not the status in all of them.
        phase = obj.body.text(STATUS, PHASE) if (obj.group, obj.kind) == _BUILD else ""
        return f"status.phase: {phase}" if _plain(phase) in _DONE | _FAILED else ""
    status = obj.body.content.get("status")
    return next(_signs(obj, status), "") if isinstance(status, dict) else ""


def _job(obj: StoredObject) -> str:
    for condition in obj.body.parts(STATUS, _CONDITIONS):
        if condition.text(_CONDITION_TYPE) in ("Complete", "Failed") and condition.text(_CONDITION_STATUS) == "True":
            return f"condition {condition.text(_CONDITION_TYPE)}"
    return "status.completionTime" if obj.body.has(STATUS, _COMPLETED) else ""


def _signs(obj: StoredObject, status: Mapping[str, Any]) -> Iterator[str]:
    """Yield a description of each status field or condition that indicates a finished task."""
    raw_conditions = status.get("conditions")
    conditions = (
        [condition for condition in raw_conditions if isinstance(condition, dict)]
        if isinstance(raw_conditions, list)
        else []
    )
    if status.get("readyToUse") is True and _is_taken(obj):
        yield "status.readyToUse"
    is_running = any(
        _plain(condition.get("type")) in _LIVES and condition.get("status") == "True" for condition in conditions
    )
    if is_running and not _WORK.search(obj.kind):  # Ansible operators leave `Running` set on finished restores
        return
    for name, value in status.items():
        if _ENDED_AT.fullmatch(name) and (value is True or (value and isinstance(value, str))):
            yield f"status.{name}"
    terminal_phases = _over(obj, status)
    for path in (*_PHASES, *_PHASES_OF_WORK):
        value = _at(status, path)
        if _plain(value) in (terminal_phases if path in _PHASES else _DONE | _FAILED):
            yield f"status.{path}: {value}"
    final_reasons = _ANSWERS.get((obj.group, obj.kind), frozenset())
    for condition in conditions:
        name = _plain(condition.get("type"))
        condition_status = condition.get("status")
        # Tekton sets `Succeeded` to False for a failed run, and to Unknown for a run in progress.
        is_terminal = name in _ENDS or (name == "failed" and name in terminal_phases)
        has_finished = is_terminal and (
            condition_status == "True" or (name == "succeeded" and condition_status == "False")
        )
        if has_finished or (name == "ready" and _plain(condition.get("reason")) in final_reasons):
            yield f"condition {condition['type']}: {condition.get('reason') or condition_status}"


def _over(obj: StoredObject, status: Mapping[str, Any]) -> frozenset[str]:
    """Return the normalized phase names that are terminal for this object."""
    is_task = _WORK.search(obj.kind) or any(value and _STARTED_AT.fullmatch(name) for name, value in status.items())
    kind_phases = _SAID_OF_WORK if is_task else frozenset[str]()
    if _COPY.search(obj.kind):
        kind_phases |= {"ready"}
    return _DONE | kind_phases | _OVER_BY_GROUP.get(obj.group, frozenset())


def _is_taken(obj: StoredObject) -> bool:
    """Return whether recreating this volume snapshot object would take a new snapshot of the disk's current data."""
    spec = obj.body.content.get("spec")
    source = spec.get("source") if isinstance(spec, dict) else None
    return not (isinstance(source, dict) and any(source.get(name) for name in _THERE_BEFORE))


def _at(status: Mapping[str, Any], path: str) -> Any:
    value: Any = status
    for name in path.split("."):
        value = value.get(name) if isinstance(value, dict) else None
    return value


def _plain(value: object) -> str:
    """Normalize case and separators, so that `PARTIALLY_FAILED` and `PartiallyFailed` compare equal."""
    return re.sub(r"[ _-]", "", value).lower() if isinstance(value, str) else ""
