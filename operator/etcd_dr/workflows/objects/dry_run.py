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

from etcd_dr.domain.objects.plan import DryRunResult, ObjectAction, Planned
from etcd_dr.domain.objects.preparing import (
    CLUSTER_IP,
    STAND_IN,
    as_stranger,
    for_create,
    for_replace,
    with_new_addresses,
    with_new_uids,
)
from etcd_dr.domain.objects.readable import FieldChange, changes_between
from etcd_dr.domain.objects.resources import Resource, as_served
from etcd_dr.domain.objects.rules import made_again
from etcd_dr.domain.objects.stored import SPEC, Identity, StoredObject
from etcd_dr.domain.objects.wanted import Wanted, is_kind
from etcd_dr.errors import (
    ApiDenied,
    ApiUnreachable,
    KubernetesError,
    ResourceConflict,
    ResourceInvalid,
    ResourceMissing,
)
from etcd_dr.ports.kubernetes import Document, ObjectServer
from etcd_dr.workflows.objects.find import FoundObjects

_ATTEMPTS = 5


def seen(server: ObjectServer, resource: Resource | None, namespace: str, name: str) -> Document | None:
    """Return the live object, or None if it does not exist or access is denied."""
    with suppress(ApiDenied):
        return server.get(resource, namespace, name) if resource is not None else None
    return None


def in_version_of(resource: Resource, stored: StoredObject) -> StoredObject:
    """Convert an object to the API version of `resource`. Raises ResourceInvalid if it cannot be converted."""
    served = as_served(stored, resource)
    if served is None:
        raise ResourceInvalid(f"cannot convert {stored.api_version} to {resource.api_version}")
    return served


def over_live(
    stored: StoredObject, live: Document, resource: Resource, server: ObjectServer, *, scaled: bool = False
) -> tuple[Document, Document]:
    """Replace the live object with the stored object in a dry run. Return the result and the live object used.

    Raises ResourceInvalid if the update is not allowed, and ResourceMissing if the live object has been deleted.
    """
    served = in_version_of(resource, stored)
    if stored.own_kind == "Service":  # In other kinds, protobuf field 2 may be a string instead of a spec.
        addresses = (live.get("spec") or {}).get("clusterIP"), stored.body.text(SPEC, CLUSTER_IP)
        if addresses.count("None") == 1:  # Kubernetes 1.37 panics instead of rejecting this change.
            raise ResourceInvalid("a Service cannot be changed to or from a headless Service")
    for _ in range(_ATTEMPTS):
        body = for_replace(served, live, keeps_replicas=scaled).encoded(api_version=resource.api_version)
        # An object can contain its own UID, for example in a Job's selector.
        body = with_new_uids(body, {stored.uid: str(live["metadata"]["uid"])})
        try:
            return server.replace(resource, stored.namespace, stored.name, body, dry_run=True), live
        except ResourceConflict:  # A controller has updated the object since it was read.
            refreshed = server.get(resource, stored.namespace, stored.name)
            if refreshed is None:
                raise ResourceMissing(f"{stored.identity} no longer exists") from None
            live = refreshed
    raise ResourceConflict(f"another client keeps modifying {stored.identity}")


def compare(
    stored: StoredObject, live: Document, resource: Resource, server: ObjectServer, *, scaled: bool = False
) -> tuple[FieldChange, ...]:
    """Return the fields that restoring the stored object would change. See `dry_run_replace` for the errors."""
    return changes_between(*over_live(stored, live, resource, server, scaled=scaled))


def is_scaled(stored: StoredObject, server: ObjectServer) -> bool:
    """Return whether a HorizontalPodAutoscaler controls the workload's replica count."""
    resource = server.resources().of_kind("autoscaling", "HorizontalPodAutoscaler")
    if resource is None or stored.own_kind not in ("Deployment", "StatefulSet", "ReplicationController"):
        return False
    try:
        scalers = list(server.list(resource, stored.namespace))
    except (ApiDenied, ResourceMissing):
        return False
    targets = [(scaler.get("spec") or {}).get("scaleTargetRef") or {} for scaler in scalers]
    return any((target.get("kind"), target.get("name")) == (stored.kind, stored.name) for target in targets)


class State(StrEnum):
    """How a live object differs from its version in the source."""

    CHANGED = "changed"
    DELETED = "deleted"
    CREATED = "created"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class Difference:
    """The difference between an object's stored and live versions. `problem` explains a failed comparison."""

    identity: Identity
    state: State
    changes: tuple[FieldChange, ...] = ()
    problem: str = ""


def differences(matches: FoundObjects, selection: Wanted, *, server: ObjectServer) -> Iterator[Difference]:
    """Yield the differences between stored and live objects by namespace, kind and name, with new objects last."""
    yield from _Comparison(server, selection).run(matches)


@dataclass(slots=True)
class _Comparison:
    server: ObjectServer
    wanted: Wanted
    listed: dict[tuple[Resource, str], dict[str, Document] | None] = field(default_factory=dict)
    """Cached live objects by name, for each resource and namespace. The value is None if listing is forbidden."""

    def run(self, found: FoundObjects) -> Iterator[Difference]:
        resources = self.server.resources()
        stored_names = defaultdict[tuple[Resource, str], set[str]](set)
        for stored in sorted(found.objects, key=lambda stored: (stored.namespace, stored.kind, stored.name)):
            resource = resources.of(stored)
            if resource is None:
                yield Difference(stored.identity, State.UNKNOWN, problem="the API server does not support this kind")
                continue
            # List each kind in one API version only, even if its objects are stored in several versions.
            stored_names[resources.of_kind(resource.group, resource.kind) or resource, stored.namespace].add(
                stored.name
            )
            if self._is_passed_over(stored):
                continue
            listing = self._live(resource, stored.namespace)
            if stored.encrypted and (listing is None or stored.name in listing):
                live = (listing or {}).get(stored.name)
                # An unchanged revision shows that the object is unmodified, even without decryption.
                if live is None or live["metadata"].get("resourceVersion") != str(stored.revision):
                    yield Difference(stored.identity, State.UNKNOWN, problem=f"encrypted with {stored.encrypted}")
                continue
            if listing is None or (stored.name in listing and not _is_same(stored, listing[stored.name])):
                yield from self._compared(stored, resource)
            elif stored.name not in listing:
                yield Difference(stored.identity, State.DELETED)
        if self.wanted == Wanted(namespaces=self.wanted.namespaces):
            for resource, namespace in product(resources.listable(), self.wanted.namespaces):
                stored_names.setdefault((resource, namespace), set())
        for (resource, namespace), names in stored_names.items():
            yield from self._created_since(resource, namespace, names)

    def _is_passed_over(self, stored: StoredObject) -> bool:
        """Return whether an object is constantly updated by controllers and its kind was not explicitly requested."""
        requested_kinds = (*self.wanted.kinds, *(kind for kind, _ in self.wanted.names))
        is_controlled = stored.own_kind in ("Pod", "ReplicaSet") and stored.controller is not None
        is_generated = (
            is_controlled or stored.own_kind == "Endpoints" or made_again(stored, has_selector=lambda *_: True)
        )
        return bool(is_generated) and not any(is_kind(kind, stored) for kind in requested_kinds)

    def _live(self, resource: Resource, namespace: str) -> dict[str, Document] | None:
        collection = resource, namespace
        if collection not in self.listed:
            try:
                rows = list(self.server.list(resource, namespace, only_metadata=True))
                self.listed[collection] = {row["metadata"]["name"]: row for row in rows}
            except ResourceMissing:
                self.listed[collection] = {}
            except ApiDenied:
                self.listed[collection] = None
        return self.listed[collection]

    def _compared(self, stored: StoredObject, resource: Resource) -> Iterator[Difference]:
        try:
            live = self.server.get(resource, stored.namespace, stored.name)
            if live is None:
                yield Difference(stored.identity, State.DELETED)
                return
            changes = compare(stored, live, resource, self.server, scaled=is_scaled(stored, self.server))
        except (ResourceInvalid, ResourceConflict) as error:  # An immutable field differs.
            yield Difference(stored.identity, State.CHANGED, problem=error.message)
            return
        except ResourceMissing:
            yield Difference(stored.identity, State.DELETED)
            return
        except (ApiDenied, ApiUnreachable) as error:
            if isinstance(error, ApiUnreachable) and error.is_gone:
                raise
            yield Difference(stored.identity, State.UNKNOWN, problem=error.message)
            return
        if changes:
            yield Difference(stored.identity, State.CHANGED, changes)

    def _created_since(self, resource: Resource, namespace: str, names: set[str]) -> Iterator[Difference]:
        for name, row in sorted((self._live(resource, namespace) or {}).items()):
            document = {**row, "apiVersion": resource.api_version, "kind": resource.kind}
            live = resource.holding(document)
            if name not in names and self.wanted.has(live) and not self._is_passed_over(live):
                yield Difference(live.identity, State.CREATED)


def _is_same(stored: StoredObject, live: Document) -> bool:
    metadata = live["metadata"]
    return (metadata.get("uid"), metadata.get("resourceVersion")) == (stored.uid, str(stored.revision))


def try_out(plan: Sequence[Planned], *, server: ObjectServer, token: str) -> dict[Identity, DryRunResult]:
    """Dry-run each creation in a plan, and return the API server's result for each object.

    If an object's namespace does not exist yet, the object is tested in a substitute namespace, whose quotas and
    policies apply. `token` is used to generate a unique name in that namespace.
    """
    resources = server.resources()
    results = dict[Identity, DryRunResult]()
    missing_namespaces = {
        planned.identity.name for planned in plan if planned.action.writes and planned.found.own_kind == "Namespace"
    }
    for planned in plan:
        stored = planned.found
        resource = resources.of(planned.found)
        if planned.action is not ObjectAction.CREATE or planned.is_in_the_way:
            continue
        if resource is None:
            results[planned.identity] = DryRunResult("dry run skipped, because the object's CRD does not exist yet")
            continue
        uses_substitute = stored.namespace in missing_namespaces
        if uses_substitute and stored.own_kind == "Service":
            # The old Service may hold its addresses until its namespace is deleted.
            stored = with_new_addresses(stored)
        prepared = as_stranger(stored, token=token) if uses_substitute else for_create(stored, living_owners=())
        body = (as_served(prepared, resource) or prepared).encoded(api_version=resource.api_version)
        try:
            server.create(resource, STAND_IN if uses_substitute else stored.namespace, body, dry_run=True)
            results[planned.identity] = DryRunResult("dry run succeeded")
        except KubernetesError as error:
            location = f" in namespace {STAND_IN} (the target namespace does not exist yet)" if uses_substitute else ""
            results[planned.identity] = DryRunResult(
                f"dry run failed{location}: {error.message.replace(prepared.name, stored.name)}",
                is_rejected=not uses_substitute,
            )
    return results


def changes_if_anew(
    stored: StoredObject, live: Document, resource: Resource, server: ObjectServer
) -> tuple[FieldChange, ...]:
    """Return the fields that deleting and recreating an object would change, or an empty tuple if they are unknown.

    The dry run uses a different name. Services are skipped, because a renamed Service would get different addresses.
    """
    served = as_served(stored, resource)
    if served is None or stored.own_kind == "Service":
        return ()
    renamed = as_stranger(served, token=stored.uid, namespace=stored.namespace)
    try:
        body = renamed.encoded(api_version=resource.api_version)
        original = server.create(resource, stored.namespace, body, dry_run=True)
    except (ApiDenied, ResourceConflict, ResourceInvalid):
        return ()
    return changes_between({**original, "metadata": {**original["metadata"], "name": stored.name}}, live)
