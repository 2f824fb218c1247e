"""Rules for which objects a restore skips, which need approval, and in what order they are created.

The rules depend only on stored objects. They were tested against Kubernetes 1.20 and 1.34.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Iterable
from enum import StrEnum

from etcd_dr.domain.object_keys import is_built_in_group
from etcd_dr.domain.objects.body import ObjectField
from etcd_dr.domain.objects.stored import FINALIZERS, METADATA, NAME, SPEC, STATUS, ObjectIdentity, StoredObject

TOKEN_TYPE = "kubernetes.io/service-account-token"  # noqa: S105 - a Secret type, not a secret
_TOKEN_ACCOUNT = "kubernetes.io/service-account.name"  # noqa: S105 - an annotation name, not a secret
_MIRROR = "kubernetes.io/config.mirror"
JOB_LABELS = ("controller-uid", "batch.kubernetes.io/controller-uid")
"""Labels that contain a Job's UID in some Kubernetes releases, and therefore change when the Job is recreated."""
PHASE = ObjectField(1, "phase")
SECRET_TYPE = ObjectField(3, "type")
SELECTOR = ObjectField(2, "selector")

_GENERATED_KINDS = {
    "CronJob": ("Job",),
    "DaemonSet": ("Pod", "ControllerRevision"),
    "Endpoints": ("EndpointSlice",),
    "Job": ("Pod",),
    "Node": ("Pod",),
    "Pod": ("PersistentVolumeClaim", "ResourceClaim"),
    "ReplicaSet": ("Pod",),
    "ReplicationController": ("Pod",),
    "Service": ("EndpointSlice",),
    "StatefulSet": ("Pod", "ControllerRevision"),
}
"""The kinds of objects that the controller of each built-in kind recreates.

Custom resources are not listed, because the objects that they own can contain generated passwords that an operator
could not recreate.
"""
_TRANSIENT_OWNERS = ("Job", "Node", "Pod")
"""Owners that are usually not restored. A dependent, such as a pod's leader lock, would then never be deleted."""
_NEVER_RESTORED = {
    "events": "events are not restored",
    "nodes": "the kubelet registers a deleted Node only when it restarts, without manually added labels and taints",
    "csinodes": "recreated when the kubelet restarts",
    "volumeattachments": "recreated when a pod needs the volume",
}
_MANIFEST_MARKS = frozenset(
    {
        "argocd.argoproj.io/tracking-id",
        "kubectl.kubernetes.io/last-applied-configuration",
        "kustomize.toolkit.fluxcd.io/name",
        "meta.helm.sh/release-name",
    }
)
"""Annotations and labels which show that an object was installed from a manifest."""
_AUTOMATIC_CONFIG_MAPS = ("kube-root-ca.crt", "openshift-service-ca.crt")
_MAX_PODS = 1000
_CREATION_ORDER = (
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
    ("resourcequotas", "apiservices"),
    ("validatingwebhookconfigurations", "mutatingwebhookconfigurations"),
)
"""The stages in which resource types are created. The empty stage covers all unlisted types.

ReplicaSets are created before Deployments, so that each Deployment adopts its ReplicaSets instead of creating new ones.
Quotas and webhooks come last, because a quota could reject objects that were previously admitted, and a webhook could
block the creation of the pods that serve it.
"""
_STAGE_BY_RESOURCE = {resource: stage for stage, resources in enumerate(_CREATION_ORDER) for resource in resources}
_DEFAULT_STAGE = _CREATION_ORDER.index(())


class RestoreApproval(StrEnum):
    """An action that requires the user's approval. The values are the arguments of `--allow`."""

    RUN_AGAIN = "run-again"
    EMPTY_VOLUMES = "empty-volumes"
    NEW_ADDRESSES = "new-addresses"
    REPLACE = "replace"


def reason_to_skip(obj: StoredObject, *, has_selector: Callable[[str, str], bool]) -> str:
    """Return the reason to skip the object during a restore, or an empty string if there is none.

    `has_selector` takes a Service's namespace and name, and returns whether that Service has a pod selector.
    """
    if obj.builtin_resource in _NEVER_RESTORED:
        return _NEVER_RESTORED[obj.builtin_resource]
    controller = obj.controller
    kind = obj.builtin_kind
    if controller is not None and is_built_in_group(controller.group) and not is_adopted(obj):
        if kind in _GENERATED_KINDS.get(controller.kind, ()):
            return f"recreated by its {controller.kind}"
        if controller.kind in _TRANSIENT_OWNERS:
            return f"valid only for the lifetime of its {controller.kind}"
    cases = (
        (
            kind == "APIService" and "kube-aggregator.kubernetes.io/automanaged" in obj.labels,
            "managed by the API server",
        ),
        (
            kind == "IPAddress" and obj.labels.get("ipaddress.kubernetes.io/managed-by") == "ipallocator.k8s.io",
            "created automatically with its Service",
        ),
        # The holder of a Lease from a manifest may have no permission to create it.
        (
            kind == "Lease" and _MANIFEST_MARKS.isdisjoint((*obj.annotations, *obj.labels)),
            "recreated by the lease holder",
        ),
        (kind == "EndpointSlice" and controller is not None, "recreated by its controller"),
        (kind == "Pod" and _MIRROR in obj.annotations, "static pod, recreated by the kubelet"),
        (kind == "Pod" and obj.body.text(STATUS, PHASE) in ("Succeeded", "Failed"), "the pod had already finished"),
        (
            kind == "ConfigMap" and obj.name in _AUTOMATIC_CONFIG_MAPS,
            "created automatically with its namespace",
        ),
        (
            kind == "Secret" and _is_legacy_token(obj),
            "the token's service account was deleted; a new service account gets a new token",
        ),
        (kind == "Endpoints" and has_selector(obj.namespace, obj.name), "recreated from its Service"),
    )
    return next((reason for applies, reason in cases if applies), "")


def _is_legacy_token(obj: StoredObject) -> bool:
    """Return whether a Secret is a service account token that Kubernetes generated automatically before 1.24."""
    account = re.escape(obj.annotations.get(_TOKEN_ACCOUNT, ""))
    secret_type = obj.body.text(SECRET_TYPE) or TOKEN_TYPE  # metadata-only listings omit the type
    return bool(account and secret_type == TOKEN_TYPE and re.fullmatch(rf"{account}-token-[a-z0-9]{{5}}", obj.name))


def third_party_finalizers(obj: StoredObject) -> tuple[str, ...]:
    finalizers = obj.body.texts(METADATA, FINALIZERS)
    return tuple(
        finalizer for finalizer in finalizers if "/" in finalizer and not finalizer.startswith("kubernetes.io/")
    )


def creation_stage(obj: StoredObject) -> int:
    return _STAGE_BY_RESOURCE.get(obj.builtin_resource, _DEFAULT_STAGE)


def sort_for_creation(objects: Iterable[StoredObject]) -> list[StoredObject]:
    """Return the objects in the order in which they should be created.

    Objects are sorted by resource type. Owners precede their dependents, except for dependents that must already exist
    to be adopted.
    """
    staged = sorted(objects, key=lambda item: (creation_stage(item), item.identity))
    by_uid = {item.uid: item for item in staged if item.uid}
    adopted: defaultdict[str, list[StoredObject]] = defaultdict(list)  # keyed by the adopting owner's UID
    for item in staged:
        if is_adopted(item):
            for owner in item.owners:
                adopted[owner.uid].append(item)
    ordered: dict[ObjectIdentity, StoredObject] = {}

    def visit(obj: StoredObject, *visiting: str) -> None:
        """Append the object's dependencies to the result, followed by the object itself.

        `visiting` contains the UIDs of the objects that are currently being visited, which prevents infinite recursion
        on ownership cycles.
        """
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
    """Return whether the object should be created before its owner, so that the owner can adopt it.

    Such an object is created without owner references. For example, a StatefulSet or database operator adopts existing
    PVCs that have no owner. If the PVCs did not exist yet, it would create new ones with empty volumes. Other backup
    tools restore PVCs the same way.
    """
    if obj.builtin_kind == "PersistentVolumeClaim":
        return any(owner.kind != "Pod" for owner in obj.owners)
    return obj.builtin_kind == "ReplicaSet" and any(owner.kind == "Deployment" for owner in obj.owners)


def stateful_set_pvc_names(obj: StoredObject) -> tuple[str, ...]:
    if obj.builtin_kind != "StatefulSet":
        return ()
    templates = obj.body.parts(SPEC, ObjectField(4, "volumeClaimTemplates"))
    names = [name for part in templates if (name := part.text(METADATA, NAME))]
    count = next(iter(obj.body.numbers(SPEC, ObjectField(1, "replicas"))), 1)
    first = next(iter(obj.body.numbers(SPEC, ObjectField(11, "ordinals"), ObjectField(1, "start"))), 0)
    ordinals = range(first, first + min(count, _MAX_PODS))
    return tuple(f"{name}-{obj.name}-{ordinal}" for ordinal in ordinals for name in names)
