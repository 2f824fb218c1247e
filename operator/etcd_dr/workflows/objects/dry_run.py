"""Use server-side dry runs to compare stored objects with live objects and to test a restore plan.

Nothing in this module modifies the cluster. An object is compared field by field only if its UID or revision has
changed.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from enum import StrEnum
from itertools import product

from etcd_dr.domain.objects.plan import DryRunResult, ObjectAction, PlannedObject
from etcd_dr.domain.objects.preparation import (
    CLUSTER_IP,
    FALLBACK_NAMESPACE,
    prepare_for_create,
    prepare_for_replace,
    replace_uids,
    with_new_addresses,
    with_temporary_name,
)
from etcd_dr.domain.objects.readable import FieldChange, diff_manifests
from etcd_dr.domain.objects.resources import ApiResource, convert_to_served_version
from etcd_dr.domain.objects.rules import reason_to_skip
from etcd_dr.domain.objects.selector import ObjectSelector, matches_kind
from etcd_dr.domain.objects.stored import SPEC, ObjectIdentity, StoredObject
from etcd_dr.errors import (
    ApiDenied,
    ApiUnreachable,
    KubernetesError,
    ResourceConflict,
    ResourceInvalid,
    ResourceMissing,
)
from etcd_dr.ports.kubernetes import KubernetesObject, ObjectServer
from etcd_dr.workflows.objects.find import MatchedObjects

MAX_CONFLICT_ATTEMPTS = 5


def get_if_readable(
    server: ObjectServer, resource: ApiResource | None, namespace: str, name: str
) -> KubernetesObject | None:
    with suppress(ApiDenied):
        return server.get(resource, namespace, name) if resource is not None else None
    return None


def convert_for_server(resource: ApiResource, stored: StoredObject) -> StoredObject:
    served = convert_to_served_version(stored, resource)
    if served is None:
        raise ResourceInvalid(f"cannot convert {stored.api_version} to {resource.api_version}")
    return served


def dry_run_replace(
    stored: StoredObject, live: KubernetesObject, resource: ApiResource, server: ObjectServer, *, scaled: bool = False
) -> tuple[KubernetesObject, KubernetesObject]:
    """Perform a dry-run update of the live object with its stored version.

    Returns the resulting object and the live object that the update was based on. Raises ResourceInvalid if the update
    is not allowed, and ResourceMissing if the live object has been deleted.
    """
    served = convert_for_server(resource, stored)
    if stored.builtin_kind == "Service":  # In other kinds, protobuf field 2 may be a string instead of a spec.
        addresses = (live.get("spec") or {}).get("clusterIP"), stored.body.text(SPEC, CLUSTER_IP)
        if addresses.count("None") == 1:  # Kubernetes 1.37 panics instead of rejecting this change.
            raise ResourceInvalid("a Service cannot be changed to or from a headless Service")
    for _ in range(MAX_CONFLICT_ATTEMPTS):
        body = prepare_for_replace(served, live, keeps_replicas=scaled).encoded(api_version=resource.api_version)
        # An object can contain its own UID, for example in a Job's selector.
        body = replace_uids(body, {stored.uid: str(live["metadata"]["uid"])})
        try:
            return server.replace(resource, stored.namespace, stored.name, body, dry_run=True), live
        except ResourceConflict:  # A controller has updated the object since it was read.
            refreshed = server.get(resource, stored.namespace, stored.name)
            if refreshed is None:
                raise ResourceMissing(f"{stored.identity} no longer exists") from None
            live = refreshed
    raise ResourceConflict(f"another client keeps modifying {stored.identity}")


def compare(
    stored: StoredObject, live: KubernetesObject, resource: ApiResource, server: ObjectServer, *, scaled: bool = False
) -> tuple[FieldChange, ...]:
    """Return the fields that would change if the object were restored."""
    return diff_manifests(*dry_run_replace(stored, live, resource, server, scaled=scaled))


def has_autoscaler(stored: StoredObject, server: ObjectServer) -> bool:
    resource = server.resources().for_kind("autoscaling", "HorizontalPodAutoscaler")
    if resource is None or stored.builtin_kind not in ("Deployment", "StatefulSet", "ReplicationController"):
        return False
    try:
        scalers = list(server.list(resource, stored.namespace))
    except (ApiDenied, ResourceMissing):
        return False
    targets = [(scaler.get("spec") or {}).get("scaleTargetRef") or {} for scaler in scalers]
    return any((target.get("kind"), target.get("name")) == (stored.kind, stored.name) for target in targets)


class ObjectDiffState(StrEnum):
    """How a live object differs from the version to restore."""

    CHANGED = "changed"
    DELETED = "deleted"
    CREATED = "created"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class ObjectDiff:
    """The difference between an object's stored and live versions. `problem` explains a failed comparison."""

    identity: ObjectIdentity
    state: ObjectDiffState
    changes: tuple[FieldChange, ...] = ()
    problem: str = ""


def diff_objects(matches: MatchedObjects, selection: ObjectSelector, *, server: ObjectServer) -> Iterator[ObjectDiff]:
    """Yield the differences between the stored and live objects, sorted by namespace, kind and name.

    Objects that exist only in the live cluster are yielded last.
    """
    yield from _ObjectComparison(server, selection).run(matches)


@dataclass(slots=True)
class _ObjectComparison:
    server: ObjectServer
    selection: ObjectSelector
    listings: dict[tuple[ApiResource, str], dict[str, KubernetesObject] | None] = field(default_factory=dict)
    """Cached live objects by name, for each resource and namespace. The value is None if listing is forbidden."""

    def run(self, matches: MatchedObjects) -> Iterator[ObjectDiff]:
        resources = self.server.resources()
        stored_names = defaultdict[tuple[ApiResource, str], set[str]](set)
        for stored in sorted(matches.objects, key=lambda stored: (stored.namespace, stored.kind, stored.name)):
            resource = resources.for_object(stored)
            if resource is None:
                yield ObjectDiff(
                    stored.identity, ObjectDiffState.UNKNOWN, problem="the API server does not support this kind"
                )
                continue
            # List each kind in one API version only, even if its objects are stored in several versions.
            stored_names[resources.for_kind(resource.group, resource.kind) or resource, stored.namespace].add(
                stored.name
            )
            if self._is_ignored(stored):
                continue
            listing = self._list_live(resource, stored.namespace)
            if stored.encrypted and (listing is None or stored.name in listing):
                live = (listing or {}).get(stored.name)
                # An unchanged revision shows that the object is unmodified, even without decryption.
                if live is None or live["metadata"].get("resourceVersion") != str(stored.revision):
                    yield ObjectDiff(
                        stored.identity, ObjectDiffState.UNKNOWN, problem=f"encrypted with {stored.encrypted}"
                    )
                continue
            if listing is None or (stored.name in listing and not _is_same(stored, listing[stored.name])):
                yield from self._compare(stored, resource)
            elif stored.name not in listing:
                yield ObjectDiff(stored.identity, ObjectDiffState.DELETED)
        if self.selection == ObjectSelector(namespaces=self.selection.namespaces):
            for resource, namespace in product(resources.listable(), self.selection.namespaces):
                stored_names.setdefault((resource, namespace), set())
        for (resource, namespace), names in stored_names.items():
            yield from self._created_since(resource, namespace, names)

    def _is_ignored(self, stored: StoredObject) -> bool:
        requested_kinds = (*self.selection.kinds, *(kind for kind, _ in self.selection.names))
        is_controlled = stored.builtin_kind in ("Pod", "ReplicaSet") and stored.controller is not None
        is_generated = (
            is_controlled
            or stored.builtin_kind in ("Endpoints", "Lease")
            or reason_to_skip(stored, has_selector=lambda *_: True)
        )
        return bool(is_generated) and not any(matches_kind(kind, stored) for kind in requested_kinds)

    def _list_live(self, resource: ApiResource, namespace: str) -> dict[str, KubernetesObject] | None:
        collection = resource, namespace
        if collection not in self.listings:
            try:
                rows = list(self.server.list(resource, namespace, only_metadata=True))
                self.listings[collection] = {row["metadata"]["name"]: row for row in rows}
            except ResourceMissing:
                self.listings[collection] = {}
            except ApiDenied:
                self.listings[collection] = None
        return self.listings[collection]

    def _compare(self, stored: StoredObject, resource: ApiResource) -> Iterator[ObjectDiff]:
        try:
            live = self.server.get(resource, stored.namespace, stored.name)
            if live is None:
                yield ObjectDiff(stored.identity, ObjectDiffState.DELETED)
                return
            changes = compare(stored, live, resource, self.server, scaled=has_autoscaler(stored, self.server))
        except (ResourceInvalid, ResourceConflict) as error:  # An immutable field differs.
            yield ObjectDiff(stored.identity, ObjectDiffState.CHANGED, problem=error.message)
            return
        except ResourceMissing:
            yield ObjectDiff(stored.identity, ObjectDiffState.DELETED)
            return
        except (ApiDenied, ApiUnreachable) as error:
            if isinstance(error, ApiUnreachable) and error.is_gone:
                raise
            yield ObjectDiff(stored.identity, ObjectDiffState.UNKNOWN, problem=error.message)
            return
        if changes:
            yield ObjectDiff(stored.identity, ObjectDiffState.CHANGED, changes)

    def _created_since(self, resource: ApiResource, namespace: str, names: set[str]) -> Iterator[ObjectDiff]:
        for name, row in sorted((self._list_live(resource, namespace) or {}).items()):
            document = {**row, "apiVersion": resource.api_version, "kind": resource.kind}
            live = resource.wrap(document)
            if name not in names and self.selection.matches(live) and not self._is_ignored(live):
                yield ObjectDiff(live.identity, ObjectDiffState.CREATED)


def _is_same(stored: StoredObject, live: KubernetesObject) -> bool:
    metadata = live["metadata"]
    return (metadata.get("uid"), metadata.get("resourceVersion")) == (stored.uid, str(stored.revision))


def dry_run_plan(
    plan: Sequence[PlannedObject], *, server: ObjectServer, token: str
) -> dict[ObjectIdentity, DryRunResult]:
    """Send a dry-run create request for each object that the plan would create, and return the results.

    If an object's namespace does not exist yet, the object is tested in a substitute namespace and is subject to that
    namespace's quotas and policies.
    """
    resources = server.resources()
    results = dict[ObjectIdentity, DryRunResult]()
    missing_namespaces = {
        planned.identity.name
        for planned in plan
        if planned.action.writes and planned.stored.builtin_kind == "Namespace"
    }
    for planned in plan:
        stored = planned.stored
        resource = resources.for_object(planned.stored)
        if planned.action is not ObjectAction.CREATE or planned.is_awaiting_deletion:
            continue
        if resource is None:
            results[planned.identity] = DryRunResult("dry run skipped, because the object's CRD does not exist yet")
            continue
        uses_substitute = stored.namespace in missing_namespaces
        if uses_substitute and stored.builtin_kind == "Service":
            # The old Service may hold its addresses until its namespace is deleted.
            stored = with_new_addresses(stored)
        prepared = (
            with_temporary_name(stored, token=token)
            if uses_substitute
            else prepare_for_create(stored, live_owner_uids=())
        )
        body = (convert_to_served_version(prepared, resource) or prepared).encoded(api_version=resource.api_version)
        try:
            server.create(resource, FALLBACK_NAMESPACE if uses_substitute else stored.namespace, body, dry_run=True)
            results[planned.identity] = DryRunResult("dry run succeeded")
        except KubernetesError as error:
            location = (
                f" in namespace {FALLBACK_NAMESPACE} (the target namespace does not exist yet)"
                if uses_substitute
                else ""
            )
            results[planned.identity] = DryRunResult(
                f"dry run failed{location}: {error.message.replace(prepared.name, stored.name)}",
                is_rejected=not uses_substitute,
            )
    return results


def changes_if_recreated(
    stored: StoredObject, live: KubernetesObject, resource: ApiResource, server: ObjectServer
) -> tuple[FieldChange, ...]:
    """Return the fields that would change if the live object were deleted and recreated from `stored`.

    The changes are determined by creating the object under a different name in a dry run. This does not work for
    Services, because the renamed Service would get different addresses. Returns an empty tuple if the changes cannot be
    determined.
    """
    served = convert_to_served_version(stored, resource)
    if served is None or stored.builtin_kind == "Service":
        return ()
    renamed = with_temporary_name(served, token=stored.uid, namespace=stored.namespace)
    try:
        body = renamed.encoded(api_version=resource.api_version)
        original = server.create(resource, stored.namespace, body, dry_run=True)
    except (ApiDenied, ResourceConflict, ResourceInvalid):
        return ()
    return diff_manifests({**original, "metadata": {**original["metadata"], "name": stored.name}}, live)
