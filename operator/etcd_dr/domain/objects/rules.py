"""What a restore does with each kind of object: what comes back by itself, what waits for a person's word, and in which order.

The rules were tried on Kubernetes 1.20 and 1.34. None of them looks at a server.

Work that had ended needs a word: created again it has no status, so its controller would do it again, a migration twice.
- A Job says so in fields of its own. Resources of others are judged by what their controllers write, however they are called:
  a time at which they ended, the word for their phase, or a condition.
- What is meant to last is no work: it is Ready, Running or Synced. The few that last and speak like work are named here.
- What lasts may fail as well. `Failed` means an end only where something else says that it is work: its kind, or when it began.
- In doubt else it is work: a false alarm costs a word, a missed one a second run.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from enum import StrEnum
from typing import Any

from etcd_dr.domain.objects.stored import FINALIZERS, METADATA, NAME, SPEC, STATUS, Identity, Step, StoredObject

TOKEN_TYPE = "kubernetes.io/service-account-token"  # noqa: S105 - the name of a type
_TOKEN_ACCOUNT = "kubernetes.io/service-account.name"  # noqa: S105 - the name of an annotation
_MIRROR = "kubernetes.io/config.mirror"
JOB_LABELS = ("controller-uid", "batch.kubernetes.io/controller-uid")
"""A Job has its own uid there, in some releases: another one in each life."""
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
"""Kinds of Kubernetes itself that make other objects again. What a custom resource owns is another matter: operators keep
generated passwords in such objects."""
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
"""What is created first, stage by stage; the empty one is everything else. ReplicaSets come without their owner and before
it, because a Deployment takes over those that it finds, and makes new ones otherwise. A quota would refuse what it counted
before, and a webhook what its own workload needs."""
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
"""Fields that hold a time, or a yes, once work is over: `completionTime` (Tekton), `finishedAt` (Argo), `completed` (Percona),
`restoreComplete` (AWX), `lastManualSync` (VolSync: it would copy an old backup over the volume)."""
_STARTED_AT = re.compile(r"start(ed)?(at|time|timestamp)", re.I)
_WORK = re.compile(
    r"(Action|Backup|Build|Challenge|Clone|Download|Execution|Export|Import|Job|Migration|Operation|Order|Request|Restore|Run"
    r"|Session|Snapshot|Task|Test|Upgrade|Upload|Workflow)(Set)?$"
)
"""How kinds of work are called, in the end."""
_COPY = re.compile(r"(Backup|Snapshot)$")
_PHASES = ("phase", "stage", "state", "status")
_PHASES_OF_WORK = (
    *("state.phase", "applicationState.state", "jobStatus.state"),
    *("jobStatus", "jobDeploymentStatus", "engineStatus"),
)
"""Where Volcano, Spark, Flink, Ray and Litmus have it. Not `operationState` or `lastOperation`: these tell of one change to what lasts (Argo
CD, Gardener)."""
_DONE = frozenset(
    (
        *("cancelled", "canceled", "complete", "completed", "denied", "done", "executed", "finished", "issued"),
        *("partiallyfailed", "succeeded", "successful", "terminated"),
    )
)
_FAILED = frozenset(("aborted", "error", "errored", "failed", "failedvalidation", "submissionfailed"))
_SAID_OF_WORK = _FAILED | {"inconclusive", "processed", "succeed", "success"}
"""What means an end of work only: Velero has `Processed` a request to delete a backup."""
_OVER_BY_GROUP = {"acme.cert-manager.io": frozenset(("expired", "invalid", "valid"))}
"""What means an end for an order of a certificate, and may be said of anything that lasts."""
_ENDS = frozenset(("allrecovered", "complete", "completed", "done", "finished", "succeeded"))
"""Types of conditions; `AllRecovered` is said of an experiment of Chaos Mesh. `Successful` is none: Ansible's operators say it of what lasts."""
_LIVES = frozenset(("available", "running"))
_ANSWERS = {("cert-manager.io", "CertificateRequest"): frozenset(("denied", "failed", "issued"))}
"""Requests that are `Ready` once they are answered, with these reasons."""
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
    *("volumeSnapshotContentName", "snapshotHandle"),
    *("volumeGroupSnapshotContentName", "groupSnapshotHandles"),
)
"""What the source of a snapshot names that was not taken for it, but only made known."""
_BUILD = ("build.openshift.io", "Build")


class Word(StrEnum):
    """What only a person can decide. The value is what they say behind `--allow`."""

    RUN_AGAIN = "run-again"
    EMPTY_VOLUMES = "empty-volumes"
    NEW_ADDRESSES = "new-addresses"
    REPLACE = "replace"


def made_again(found: StoredObject, *, has_selector: Callable[[str, str], bool]) -> str:
    """Return why an object needs no restore, for a person; empty: it needs one.

    `has_selector` says whether the Service of a namespace and name chooses its pods itself.
    """
    if found.own_resource in _NEVER and not (found.own_resource == "endpointslices" and not found.owners):
        return _NEVER[found.own_resource]
    controller = found.controller
    kind = found.own_kind
    if controller is not None and (controller.group, controller.kind) in _CONTROLLERS and not is_adopted(found):
        return f"recreated by its {controller.kind}"
    cases = (
        (kind == "Pod" and _MIRROR in found.annotations, "static pod, recreated by the kubelet"),
        (kind == "Pod" and found.body.text(STATUS, PHASE) in ("Succeeded", "Failed"), "the pod had already finished"),
        (
            kind == "ConfigMap" and found.name in _WITH_NAMESPACE,
            "created automatically with its namespace",
        ),
        (
            kind == "Secret" and _is_old_token(found),
            "the token's service account was deleted; a new service account gets a new token",
        ),
        (kind == "Endpoints" and has_selector(found.namespace, found.name), "recreated from its Service"),
    )
    return next((why for holds, why in cases if holds), "")


def _is_old_token(found: StoredObject) -> bool:
    """Tell a token that the controllers of before 1.24 made for each account from one that a person asked for."""
    account = re.escape(found.annotations.get(_TOKEN_ACCOUNT, ""))
    said = found.body.text(SECRET_TYPE) or TOKEN_TYPE  # a list of metadata does not say it
    return bool(account and said == TOKEN_TYPE and re.fullmatch(rf"{account}-token-[a-z0-9]{{5}}", found.name))


def holding_finalizers(found: StoredObject) -> tuple[str, ...]:
    """Return what must agree before the object can be deleted again, Kubernetes' own left out."""
    said = found.body.texts(METADATA, FINALIZERS)
    return tuple(each for each in said if "/" in each and not each.startswith("kubernetes.io/"))


def stage_of(found: StoredObject) -> int:
    """Return in which stage an object is created, unless what it needs comes later."""
    return _STAGE.get(found.own_resource, _ELSE)


def in_order(objects: Iterable[StoredObject]) -> list[StoredObject]:
    """Return objects so that each can be created after those before it: an owner always before what it owns."""
    staged = sorted(objects, key=lambda each: (stage_of(each), each.identity))
    by_uid = {each.uid: each for each in staged if each.uid}
    adopted: defaultdict[str, list[StoredObject]] = defaultdict(list)  # what an object takes over when it is made
    for each in staged:
        for owner in each.owners if is_adopted(each) else ():
            adopted[owner.uid].append(each)
    placed: dict[Identity, StoredObject] = {}

    def place(found: StoredObject, *below: str) -> None:
        """Place an object after all that it needs. `below`: what is being placed already, so that a circle ends."""
        if found.identity in placed or found.uid in below:
            return
        owners = [] if is_adopted(found) else [by_uid[each.uid] for each in found.owners if each.uid in by_uid]
        for earlier in (*owners, *adopted[found.uid]):
            place(earlier, *below, found.uid)
        placed[found.identity] = found

    for each in staged:
        place(each)
    return list(placed.values())


def is_adopted(found: StoredObject) -> bool:
    """Whether its owner finds and takes it over: then it is created before it, and without one.

    A StatefulSet, or the operator of a database, would make new claims with empty disks. Those that are there it takes, if
    nobody owns them: other tools restore them so, too.
    """
    if found.own_kind == "PersistentVolumeClaim":
        return any(owner.kind != "Pod" for owner in found.owners)
    return found.own_kind == "ReplicaSet" and any(owner.kind == "Deployment" for owner in found.owners)


def claim_names(found: StoredObject) -> tuple[str, ...]:
    """Return what the claims of a StatefulSet are called, one for each volume of each pod."""
    if found.own_kind != "StatefulSet":
        return ()
    templates = found.body.parts(SPEC, Step(4, "volumeClaimTemplates"))
    names = [name for part in templates if (name := part.text(METADATA, NAME))]
    count = next(iter(found.body.numbers(SPEC, Step(1, "replicas"))), 1)
    first = next(iter(found.body.numbers(SPEC, Step(11, "ordinals"), Step(1, "start"))), 0)
    ordinals = range(first, first + min(count, _MOST_PODS))
    return tuple(f"{name}-{found.name}-{ordinal}" for ordinal in ordinals for name in names)


def finished_by(found: StoredObject) -> str:
    """Return what says that an object's work is over, well or not, such as `status.phase: Succeeded`; empty: nothing does."""
    if found.own_kind:
        return _job(found) if found.own_kind == "Job" else ""
    if (found.group, found.kind) in _LASTS:
        return ""
    if not found.body.is_json:
        # OpenShift stores its own kinds as protobuf, and not all have a status as their third field.
        phase = found.body.text(STATUS, PHASE) if (found.group, found.kind) == _BUILD else ""
        return f"status.phase: {phase}" if _plain(phase) in _DONE | _FAILED else ""
    status = found.body.content.get("status")
    return next(_signs(found, status), "") if isinstance(status, dict) else ""


def _job(found: StoredObject) -> str:
    for each in found.body.parts(STATUS, _CONDITIONS):
        if each.text(_CONDITION_TYPE) in ("Complete", "Failed") and each.text(_CONDITION_STATUS) == "True":
            return f"condition {each.text(_CONDITION_TYPE)}"
    return "status.completionTime" if found.body.has(STATUS, _COMPLETED) else ""


def _signs(found: StoredObject, status: Mapping[str, Any]) -> Iterator[str]:
    """Yield each field that says that the work is over."""
    said = status.get("conditions")
    conditions = [each for each in said if isinstance(each, dict)] if isinstance(said, list) else []
    if status.get("readyToUse") is True and _is_taken(found):
        yield "status.readyToUse"
    is_alive = any(_plain(each.get("type")) in _LIVES and each.get("status") == "True" for each in conditions)
    if is_alive and not _WORK.search(found.kind):  # Ansible's operators say `Running` of a restore for ever
        return
    for name, value in status.items():
        if _ENDED_AT.fullmatch(name) and (value is True or (value and isinstance(value, str))):
            yield f"status.{name}"
    over = _over(found, status)
    for path in (*_PHASES, *_PHASES_OF_WORK):
        value = _at(status, path)
        if _plain(value) in (over if path in _PHASES else _DONE | _FAILED):
            yield f"status.{path}: {value}"
    answers = _ANSWERS.get((found.group, found.kind), frozenset())
    for each in conditions:
        name = _plain(each.get("type"))
        answer = each.get("status")
        # Tekton says of a run that failed that it has not succeeded; while it runs, that is unknown.
        is_end = name in _ENDS or (name == "failed" and name in over)
        has_ended = is_end and (answer == "True" or (name == "succeeded" and answer == "False"))
        if has_ended or (name == "ready" and _plain(each.get("reason")) in answers):
            yield f"condition {each['type']}: {each.get('reason') or answer}"


def _over(found: StoredObject, status: Mapping[str, Any]) -> frozenset[str]:
    """Return which words for a phase mean that an object's work is over."""
    is_work = _WORK.search(found.kind) or any(value and _STARTED_AT.fullmatch(name) for name, value in status.items())
    said_of_kind = _SAID_OF_WORK if is_work else frozenset[str]()
    if _COPY.search(found.kind):
        said_of_kind |= {"ready"}
    return _DONE | said_of_kind | _OVER_BY_GROUP.get(found.group, frozenset())


def _is_taken(found: StoredObject) -> bool:
    """Whether a snapshot was taken of a disk: made again, it would have what the disk has by now."""
    spec = found.body.content.get("spec")
    source = spec.get("source") if isinstance(spec, dict) else None
    return not (isinstance(source, dict) and any(source.get(name) for name in _THERE_BEFORE))


def _at(status: Mapping[str, Any], path: str) -> Any:
    value: Any = status
    for name in path.split("."):
        value = value.get(name) if isinstance(value, dict) else None
    return value


def _plain(word: object) -> str:
    """Return a word as it is compared: PARTIALLY_FAILED is PartiallyFailed."""
    return re.sub(r"[ _-]", "", word).lower() if isinstance(word, str) else ""
