"""Finds the deletions that were in progress at the restore point. Kubernetes resumes them."""

from __future__ import annotations

from collections.abc import Iterable

from etcd_dr.domain.objects.stored import FINALIZERS, METADATA, StoredObject
from etcd_dr.domain.workloads.impact import EffectCode
from etcd_dr.domain.workloads.states import ClusterStates, Effect, ObjectName, RuleResults

_GARBAGE_COLLECTOR_FINALIZERS = {"foregroundDeletion", "orphan"}
_NOTABLE_RESOURCES = ("namespaces", "customresourcedefinitions", "persistentvolumeclaims", "statefulsets", "nodes")


def has_finalizers(stored: StoredObject) -> bool:
    """Return whether a controller cleans up after the object, which suggests that it stands for something external."""
    return not _GARBAGE_COLLECTOR_FINALIZERS.issuperset(stored.body.texts(METADATA, FINALIZERS))


class PendingDeletions:
    def __init__(self, states: ClusterStates, candidates: Iterable[ObjectName]) -> None:
        """`candidates` must include every object that has a deletion timestamp at the restore point."""
        self._states = states
        objects = ((name, states.before(name)) for name in candidates)
        uids = {name: stored.uid for name, stored in objects if stored is not None and stored.is_terminating}
        self.names = uids.keys()
        self._uids = set(uids.values())

    def cause(self, name: ObjectName, stored: StoredObject) -> str:
        """Return why Kubernetes would delete an object of the restore point, or an empty string."""
        if ObjectName("namespaces", "", name.namespace) in self.names:
            return f"namespace {name.namespace} was being deleted"
        if name in self.names or ObjectName("customresourcedefinitions", "", name.resource) in self.names:
            return f"{stored.kind} {name.name} was being deleted"
        for owner in stored.owners:
            is_stateful_set = (owner.group, owner.kind) == ("apps", "StatefulSet")
            stateful_set = ObjectName("statefulsets", name.namespace, owner.name)
            if owner.uid in self._uids or (is_stateful_set and not self._states.existed(stateful_set)):
                return f"{owner.kind} {owner.name} was being deleted"
        return ""


def check_deletions(states: ClusterStates, deletions: PendingDeletions) -> RuleResults:
    in_use = set()
    for resource in (resource for resource in states.resources if deletions.names and "." in resource):
        for name, before, after in states.changes(resource):
            if before is None or after is None or after.is_terminating or not has_finalizers(before):
                continue
            if cause := deletions.cause(name, before):
                in_use.add(name)
                yield Effect(EffectCode.RESOURCE_DELETED, name, cause)
    for name in deletions.names - in_use:
        is_implied = ObjectName("namespaces", "", name.namespace) in deletions.names
        if (name.is_custom or name.resource in _NOTABLE_RESOURCES) and not is_implied:
            yield Effect(EffectCode.DELETION_RESUMES, name)
