"""Decides which restored objects a controller may delete again.

The API server accepts such an object, and the controller deletes it seconds later. For example, a GitOps tool prunes an
object that is no longer in its repository, and an operator deletes an object that its custom resource no longer needs.
An object is assumed to be at risk unless its type, its owners and its field managers all rule that out.
"""

from __future__ import annotations

from etcd_dr.domain.objects.preparation import managed_fields
from etcd_dr.domain.objects.rules import SECRET_TYPE, TOKEN_TYPE, is_adopted
from etcd_dr.domain.objects.stored import StoredObject

_LASTING_RESOURCES = frozenset(
    {
        *("namespaces", "customresourcedefinitions", "limitranges", "resourcequotas"),
        *("configmaps", "secrets", "persistentvolumeclaims"),
        *("serviceaccounts", "roles", "rolebindings", "clusterroles", "clusterrolebindings"),
        *("services", "ingresses", "networkpolicies", "apiservices"),
        *("deployments", "replicasets", "statefulsets", "daemonsets", "cronjobs"),
        *("horizontalpodautoscalers", "poddisruptionbudgets"),
        *("priorityclasses", "storageclasses", "ingressclasses", "runtimeclasses"),
    }
)
"""Built-in resource types that Kubernetes deletes only together with an owner or a namespace."""
_EXPIRING_SECRET_TYPES = (TOKEN_TYPE, "bootstrap.kubernetes.io/token")
_NON_PRUNING_MANAGERS = frozenset(
    {"helm", "before-first-apply", "etcd-dr", "kube-apiserver", "kube-controller-manager", "kube-scheduler"}
)


def may_be_deleted_automatically(obj: StoredObject) -> bool:
    if obj.builtin_resource not in _LASTING_RESOURCES:
        return True
    if obj.builtin_kind == "Secret" and obj.body.text(SECRET_TYPE) in _EXPIRING_SECRET_TYPES:
        return True
    return _has_deleting_owner(obj) or _has_pruning_manager(obj)


def _has_deleting_owner(obj: StoredObject) -> bool:
    """Return whether the object has an owner, other than a built-in workload that adopts it after the restore."""
    return any(not (is_adopted(obj) and owner.group == "apps") for owner in obj.owners)


def _has_pruning_manager(obj: StoredObject) -> bool:
    """Return whether a program that may still be running has written more than the object's status."""
    managers = {entry.get("manager", "") for entry in managed_fields(obj) if entry.get("subresource") != "status"}
    return any(not manager.startswith("kubectl") for manager in managers - _NON_PRUNING_MANAGERS)
