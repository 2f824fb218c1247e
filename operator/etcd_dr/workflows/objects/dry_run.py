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
    CLUSTER_IPS,
    NODE_PORTS,
    STAND_IN,
    TEMPLATE,
    as_stranger,
    for_create,
    for_replace,
    with_new_addresses,
    with_new_uids,
)
from etcd_dr.domain.objects.readable import FieldChange, as_manifest, by_numbers, changes_between, document_of
from etcd_dr.domain.objects.resources import Resource, as_served
from etcd_dr.domain.objects.rules import made_again
from etcd_dr.domain.objects.stored import LABELS, METADATA, NAME, NAMESPACE, SPEC, Body, Identity, Step, StoredObject
from etcd_dr.domain.objects.wanted import Wanted, is_kind
from etcd_dr.domain.protobuf import Malformed, encoded_field, rewritten
from etcd_dr.errors import (
    ApiDenied,
    ApiUnreachable,
    KubernetesError,
    ResourceConflict,
    ResourceInvalid,
    ResourceMissing,
    SnapshotDamaged,
)
from etcd_dr.hints import ShellCommand, hint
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


@dataclass(frozen=True, slots=True)
class Shown:
    """A stored object, decoded for display.

    If `decode_problem` is not empty, it explains why the document has protobuf field numbers instead of names.
    `needs_addresses` is true for a Service whose addresses are now in use or outside the cluster's ranges.
    """

    document: Document
    untranslated: str = ""
    needs_addresses: bool = False


def show_object(stored: StoredObject, server: ObjectServer | None, *, token: str) -> Shown:
    """Decode a stored object for display, falling back to protobuf field numbers if no API server can decode it.

    `token` is used to generate a unique name for dry runs. Raises SnapshotDamaged if the stored bytes are malformed.
    """
    try:
        return _shown(stored, server, token=token)
    except Malformed as error:
        name = str(stored.identity)
        raise SnapshotDamaged(
            f"the stored object is damaged: {error}",
            subject=name,
            next_step=hint(
                "List the other versions of the object:", ShellCommand(f"etcd-dr objects history {name} -n NAMESPACE")
            ),
        ) from error


def _shown(stored: StoredObject, server: ObjectServer | None, *, token: str) -> Shown:
    document = document_of(stored)
    if document is not None:
        return Shown(document)
    if server is None:
        return Shown(by_numbers(stored), "no API server is configured")
    try:
        document = as_manifest(stored, _translated(stored, server, token=token))
    except KubernetesError as error:
        return Shown(by_numbers(stored), str(error))
    lacks_cluster_ip = stored.own_kind == "Service" and "clusterIP" not in document["spec"]
    if lacks_cluster_ip and stored.body.text(SPEC, CLUSTER_IP):
        return Shown(_with_addresses(stored, document), needs_addresses=True)
    return Shown(document)


def _translated(stored: StoredObject, server: ObjectServer, *, token: str) -> Document:
    """Decode an object through a dry run on the API server. Raises KubernetesError on failure.

    An object that still exists is decoded with an update. A deleted object is decoded by creating it under a unique
    name in a substitute namespace, because its own namespace may no longer exist. The caller removes the fields that
    the dry run adds.
    """
    resource = server.resources().of(stored)
    served = as_served(stored, resource) if resource is not None else None
    if resource is None or served is None:
        raise ResourceInvalid(f"the API server does not support {stored.kind} in {stored.api_version}")
    live = server.get(resource, stored.namespace, stored.name)
    if live is not None and "deletionTimestamp" not in live["metadata"]:
        try:
            return _read_by_server(served, live, resource, server)
        except (ResourceInvalid, ResourceMissing):  # An immutable field differs, or the object was just deleted.
            pass
    decode = _DELETED.get(stored.own_kind, _created)
    try:
        document = decode(served, resource, server, token, STAND_IN)
    except ApiDenied:  # The user may have permissions only in the object's namespace.
        if not stored.namespace:
            raise
        document = decode(served, resource, server, token, stored.namespace)
    return {name: value for name, value in document.items() if name != "status"}


def _created(stored: StoredObject, resource: Resource, server: ObjectServer, token: str, namespace: str) -> Document:
    """Decode an object with a dry-run create. Its metadata can be decoded locally, so a placeholder is sent."""
    target_namespace = namespace if stored.namespace else ""
    if stored.own_kind == "Job":
        stored = as_stranger(stored, token=token, namespace=namespace)
    elif not stored.body.is_json:
        metadata = _named(token, target_namespace)
        stored = stored.with_body(Body(rewritten(stored.body.content, (METADATA.number,), lambda _: metadata)))
    return server.create(resource, target_namespace, stored.encoded(api_version=resource.api_version), dry_run=True)


def _named(token: str, namespace: str) -> bytes:
    return encoded_field(NAME.number, f"etcd-dr-{token}") + encoded_field(NAMESPACE.number, namespace)


def _pod(stored: StoredObject, _: Resource, server: ObjectServer, token: str, namespace: str) -> Document:
    """Decode a pod as a PodTemplate.

    Creating an actual pod would require its ServiceAccount and PriorityClass, and would inject a new token.
    """
    resource = server.resources().of_kind("", "PodTemplate")
    if resource is None:
        raise ResourceInvalid("the API server does not support PodTemplate")
    spec = next(stored.body.without(SPEC, Step(34, "ephemeralContainers")).parts(SPEC))
    if spec.is_json:
        raise ResourceInvalid("the pod is not stored in protobuf format")
    raw = encoded_field(1, _named(token, namespace)) + encoded_field(2, encoded_field(2, spec.content))
    created = server.create(resource, namespace, resource.holding(raw).encoded(), dry_run=True)
    return {"apiVersion": "v1", "kind": "Pod", "spec": created["template"]["spec"]}


def _job(stored: StoredObject, resource: Resource, server: ObjectServer, token: str, namespace: str) -> Document:
    """Decode a Job and restore its original selector and labels, which the server derives from the UID and name."""
    document = _created(stored, resource, server, token, namespace)
    labels = stored.body.entries(SPEC, TEMPLATE, METADATA, LABELS)
    match_labels = stored.body.entries(SPEC, Step(4, "selector"), Step(1, "matchLabels"))
    template = document["spec"]["template"]
    template = {**template, "metadata": {**template["metadata"], "labels": labels}}
    return {**document, "spec": {**document["spec"], "selector": {"matchLabels": match_labels}, "template": template}}


def _service(stored: StoredObject, resource: Resource, server: ObjectServer, token: str, namespace: str) -> Document:
    """Decode a Service, omitting its addresses if they are unavailable.

    Conflicts are checked explicitly, because older API servers do not detect them in a dry run.
    """
    if not _is_taken(stored, resource, server):
        try:
            return _created(stored, resource, server, token, namespace)
        except ResourceInvalid:
            pass
    document = _created(with_new_addresses(stored), resource, server, token, namespace)
    without_addresses: Document = with_new_addresses(stored.with_body(Body(document))).body.content
    return without_addresses


def _is_taken(stored: StoredObject, resource: Resource, server: ObjectServer) -> bool:
    """Return whether a live Service uses the stored Service's cluster IP or one of its node ports."""
    addresses = {stored.body.text(SPEC, CLUSTER_IP), *stored.body.numbers(SPEC, *NODE_PORTS)} - {"", "None", 0}
    try:
        specs = [service.get("spec") or {} for service in server.list(resource)]
    except ApiDenied:
        return False
    ports = (port.get("nodePort") for spec in specs for port in spec.get("ports") or ())
    return not addresses.isdisjoint((*(spec.get("clusterIP") for spec in specs), *ports))


def _with_addresses(stored: StoredObject, document: Document) -> Document:
    """Return a Service document with the stored cluster IPs and node ports filled in."""
    spec = dict(document["spec"])
    spec["clusterIP"] = stored.body.text(SPEC, CLUSTER_IP)
    if cluster_ips := stored.body.texts(SPEC, CLUSTER_IPS):
        spec["clusterIPs"] = list(cluster_ips)
    node_ports = [next(iter(port.numbers(NODE_PORTS[1])), 0) for port in stored.body.parts(SPEC, NODE_PORTS[0])]
    ports = zip(spec.get("ports") or (), node_ports, strict=False)
    spec["ports"] = [{**port, **({"nodePort": number} if number else {})} for port, number in ports]
    return {**document, "spec": spec}


_DELETED = {"Job": _job, "Pod": _pod, "Service": _service}
"""Decoders for the kinds of deleted objects that need more than a plain dry-run create."""


def _read_by_server(stored: StoredObject, live: Document, resource: Resource, server: ObjectServer) -> Document:
    """Decode an object with a dry-run update.

    An update returns the live status, so the stored status is decoded separately through the status subresource.
    """
    for _ in range(_ATTEMPTS):
        document, live = over_live(stored, live, resource, server)
        document = {name: value for name, value in document.items() if name != "status" and value is not None}
        if not resource.has_status:
            return document
        encoded = for_replace(stored, live).encoded(api_version=resource.api_version)
        try:
            written = server.replace(resource, stored.namespace, stored.name, encoded, dry_run=True, status=True)
        except ApiDenied:
            return document
        except ResourceConflict:  # A controller has updated the object since it was read.
            continue
        if written.get("status"):
            document["status"] = written["status"]
        return document
    return document
