"""Finds the deletions that were in progress at the restore point. Kubernetes resumes them."""

from __future__ import annotations

from collections.abc import Iterable

from etcd_dr.domain.object_keys import is_built_in_group
from etcd_dr.domain.objects.stored import FINALIZERS, METADATA, OwnerReference, StoredObject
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
        self.names = {name for name in candidates if (stored := states.before(name)) and stored.is_terminating}
        definitions = states.restored_names("customresourcedefinitions")
        self._defined_groups = {definition.name.partition(".")[2] for definition in definitions}
        self._causes_by_owner: dict[str, str] = {}

    def cause(self, name: ObjectName, stored: StoredObject) -> str:
        """Return why Kubernetes would delete an object of the restore point, or an empty string."""
        if ObjectName("namespaces", "", name.namespace) in self.names:
            return f"namespace {name.namespace} was being deleted"
        if stored.is_terminating or ObjectName("customresourcedefinitions", "", name.resource) in self.names:
            return f"{stored.kind} {name.name} was being deleted"
        # The garbage collector keeps an object as long as any of its owners remains.
        causes = [self._owner_cause(owner, name.namespace) for owner in stored.owners]
        return causes[0] if causes and all(causes) else ""

    def _owner_cause(self, owner: OwnerReference, namespace: str) -> str:
        if owner.uid not in self._causes_by_owner:
            self._causes_by_owner[owner.uid] = ""  # Owners can form a cycle.
            self._causes_by_owner[owner.uid] = self._find_owner_cause(owner, namespace)
        return self._causes_by_owner[owner.uid]

    def _find_owner_cause(self, owner: OwnerReference, namespace: str) -> str:
        match = self._states.find_owner(owner, namespace)
        if match is None:  # An aggregated API server stores its objects elsewhere.
            is_stored_here = is_built_in_group(owner.group) or owner.group in self._defined_groups
            return f"{owner.kind} {owner.name} had been deleted" if is_stored_here else ""
        name, stored = match
        if stored.encrypted:  # Secrets are never decrypted, and rarely have the finalizer that would delay a deletion.
            return "" if name.resource == "secrets" else f"{owner.kind} {owner.name} is unreadable"
        if stored.is_terminating and "orphan" in stored.body.texts(METADATA, FINALIZERS):
            return ""
        return self.cause(name, stored)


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
