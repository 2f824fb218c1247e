"""What an API server makes of old objects, asked by dry runs, which change nothing: how one read, how it differs from
the live one, and whether the server would take it.

- A revision that is the same tells that an object is the same: only what was written since is compared field by field.
- A server shows a living object by putting the old state over it, and a deleted one by creating it. Its own namespace
  may be gone, so another one stands in, and another name, which cannot be taken. What the dry run adds is no part of
  the answer.
- What no server translates is shown by the numbers of its fields.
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
    """Return an object as it is; None: it is not there, or may not be read."""
    with suppress(ApiDenied):
        return server.get(resource, namespace, name) if resource is not None else None
    return None


def in_version_of(resource: Resource, found: StoredObject) -> StoredObject:
    """Return an object in the version of its collection. Raises ResourceInvalid where it cannot be translated."""
    served = as_served(found, resource)
    if served is None:
        raise ResourceInvalid(f"cannot convert {found.api_version} to {resource.api_version}")
    return served


def over_live(
    found: StoredObject, live: Document, resource: Resource, server: ObjectServer, *, scaled: bool = False
) -> tuple[Document, Document]:
    """Return what putting the old state over the live object would make of it, and the live one.

    Raises ResourceInvalid where it cannot be, ResourceMissing where it went meanwhile.
    """
    served = in_version_of(resource, found)
    if found.own_kind == "Service":  # of other kinds the second field may be a text
        addresses = (live.get("spec") or {}).get("clusterIP"), found.body.text(SPEC, CLUSTER_IP)
        if addresses.count("None") == 1:  # Kubernetes 1.37 panics instead of saying so
            raise ResourceInvalid("a Service cannot be changed to or from a headless Service")
    for _ in range(_ATTEMPTS):
        body = for_replace(served, live, keeps_replicas=scaled).encoded(api_version=resource.api_version)
        # It may speak of itself: the selector of a Job has its uid.
        body = with_new_uids(body, {found.uid: str(live["metadata"]["uid"])})
        try:
            return server.replace(resource, found.namespace, found.name, body, dry_run=True), live
        except ResourceConflict:  # a controller has written to it since it was read
            read_again = server.get(resource, found.namespace, found.name)
            if read_again is None:
                raise ResourceMissing(f"{found.identity} no longer exists") from None
            live = read_again
    raise ResourceConflict(f"another client keeps modifying {found.identity}")


def compare(
    found: StoredObject, live: Document, resource: Resource, server: ObjectServer, *, scaled: bool = False
) -> tuple[FieldChange, ...]:
    """Return what putting the old state over the live object would change. Raises as `over_live`."""
    return changes_between(*over_live(found, live, resource, server, scaled=scaled))


def is_scaled(found: StoredObject, server: ObjectServer) -> bool:
    """Whether an autoscaler decides how many there are."""
    resource = server.resources().of_kind("autoscaling", "HorizontalPodAutoscaler")
    if resource is None or found.own_kind not in ("Deployment", "StatefulSet", "ReplicationController"):
        return False
    try:
        scalers = list(server.list(resource, found.namespace))
    except (ApiDenied, ResourceMissing):
        return False
    targets = [(each.get("spec") or {}).get("scaleTargetRef") or {} for each in scalers]
    return any((target.get("kind"), target.get("name")) == (found.kind, found.name) for target in targets)


class State(StrEnum):
    """What became of an object since then."""

    CHANGED = "changed"
    DELETED = "deleted"
    CREATED = "created"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class Difference:
    """One object that is not as it was. `problem`: why it could not be compared."""

    identity: Identity
    state: State
    changes: tuple[FieldChange, ...] = ()
    problem: str = ""


def differences(found: FoundObjects, wanted: Wanted, *, server: ObjectServer) -> Iterator[Difference]:
    """Yield what differs between the objects of a snapshot and now, in order of their kinds and names."""
    yield from _Comparison(server, wanted).run(found)


@dataclass(slots=True)
class _Comparison:
    server: ObjectServer
    wanted: Wanted
    listed: dict[tuple[Resource, str], dict[str, Document] | None] = field(default_factory=dict)
    """What there is by name; None: it may not be listed."""

    def run(self, found: FoundObjects) -> Iterator[Difference]:
        resources = self.server.resources()
        known = defaultdict[tuple[Resource, str], set[str]](set)
        for each in sorted(found.objects, key=lambda each: (each.namespace, each.kind, each.name)):
            resource = resources.of(each)
            if resource is None:
                yield Difference(each.identity, State.UNKNOWN, problem="the API server does not support this kind")
                continue
            # What is there now is listed in one version, whatever others objects are stored in.
            known[resources.of_kind(resource.group, resource.kind) or resource, each.namespace].add(each.name)
            if self._is_passed_over(each):
                continue
            there = self._live(resource, each.namespace)
            if each.encrypted and (there is None or each.name in there):
                live = (there or {}).get(each.name)
                # Its revision may tell that nothing was written since.
                if live is None or live["metadata"].get("resourceVersion") != str(each.revision):
                    yield Difference(each.identity, State.UNKNOWN, problem=f"encrypted with {each.encrypted}")
                continue
            if there is None or (each.name in there and not _is_same(each, there[each.name])):
                yield from self._compared(each, resource)
            elif each.name not in there:
                yield Difference(each.identity, State.DELETED)
        if self.wanted == Wanted(namespaces=self.wanted.namespaces):
            for resource, namespace in product(resources.listable(), self.wanted.namespaces):
                known.setdefault((resource, namespace), set())
        for (resource, namespace), names in known.items():
            yield from self._created_since(resource, namespace, names)

    def _is_passed_over(self, found: StoredObject) -> bool:
        """Whether controllers write to it all the time, and nobody asked for its kind."""
        asked = (*self.wanted.kinds, *(kind for kind, _ in self.wanted.names))
        is_made = found.own_kind in ("Pod", "ReplicaSet") and found.controller is not None
        is_quiet = is_made or found.own_kind == "Endpoints" or made_again(found, has_selector=lambda *_: True)
        return bool(is_quiet) and not any(is_kind(word, found) for word in asked)

    def _live(self, resource: Resource, namespace: str) -> dict[str, Document] | None:
        place = resource, namespace
        if place not in self.listed:
            try:
                rows = list(self.server.list(resource, namespace, only_metadata=True))
                self.listed[place] = {row["metadata"]["name"]: row for row in rows}
            except ResourceMissing:
                self.listed[place] = {}
            except ApiDenied:
                self.listed[place] = None
        return self.listed[place]

    def _compared(self, found: StoredObject, resource: Resource) -> Iterator[Difference]:
        try:
            live = self.server.get(resource, found.namespace, found.name)
            if live is None:
                yield Difference(found.identity, State.DELETED)
                return
            changes = compare(found, live, resource, self.server, scaled=is_scaled(found, self.server))
        except (ResourceInvalid, ResourceConflict) as error:  # it differs in what cannot be changed
            yield Difference(found.identity, State.CHANGED, problem=error.message)
            return
        except ResourceMissing:
            yield Difference(found.identity, State.DELETED)
            return
        except (ApiDenied, ApiUnreachable) as error:
            if isinstance(error, ApiUnreachable) and error.is_gone:
                raise
            yield Difference(found.identity, State.UNKNOWN, problem=error.message)
            return
        if changes:
            yield Difference(found.identity, State.CHANGED, changes)

    def _created_since(self, resource: Resource, namespace: str, names: set[str]) -> Iterator[Difference]:
        for name, row in sorted((self._live(resource, namespace) or {}).items()):
            document = {**row, "apiVersion": resource.api_version, "kind": resource.kind}
            live = resource.holding(document)
            if name not in names and self.wanted.has(live) and not self._is_passed_over(live):
                yield Difference(live.identity, State.CREATED)


def _is_same(found: StoredObject, live: Document) -> bool:
    metadata = live["metadata"]
    return (metadata.get("uid"), metadata.get("resourceVersion")) == (found.uid, str(found.revision))


def try_out(plan: Sequence[Planned], *, server: ObjectServer, token: str) -> dict[Identity, DryRunResult]:
    """Run what a plan would create through the server, which keeps nothing, and return what it says of each object.

    While its namespace is missing, an object is tried in another one, whose quota and policies then count. `token` makes a name
    that nothing has there.
    """
    resources = server.resources()
    said = dict[Identity, DryRunResult]()
    missing = {each.identity.name for each in plan if each.action.writes and each.found.own_kind == "Namespace"}
    for planned in plan:
        found = planned.found
        resource = resources.of(planned.found)
        if planned.action is not ObjectAction.CREATE or planned.is_in_the_way:
            continue
        if resource is None:
            said[planned.identity] = DryRunResult("dry run skipped, because the object's CRD does not exist yet")
            continue
        is_strange = found.namespace in missing
        if is_strange and found.own_kind == "Service":
            found = with_new_addresses(found)  # the old one may still have them, until its namespace is gone
        prepared = as_stranger(found, token=token) if is_strange else for_create(found, living_owners=())
        body = (as_served(prepared, resource) or prepared).encoded(api_version=resource.api_version)
        try:
            server.create(resource, STAND_IN if is_strange else found.namespace, body, dry_run=True)
            said[planned.identity] = DryRunResult("dry run succeeded")
        except KubernetesError as error:
            where = f" in namespace {STAND_IN} (the target namespace does not exist yet)" if is_strange else ""
            said[planned.identity] = DryRunResult(
                f"dry run failed{where}: {error.message.replace(prepared.name, found.name)}", is_rejected=not is_strange
            )
    return said


def changes_if_anew(
    found: StoredObject, live: Document, resource: Resource, server: ObjectServer
) -> tuple[FieldChange, ...]:
    """Return what differs between a live object and the old one, which cannot be put over it; empty where that is not known.

    A Service is not asked about: under another name it would have other addresses.
    """
    served = as_served(found, resource)
    if served is None or found.own_kind == "Service":
        return ()
    stranger = as_stranger(served, token=found.uid, namespace=found.namespace)
    try:
        body = stranger.encoded(api_version=resource.api_version)
        then = server.create(resource, found.namespace, body, dry_run=True)
    except (ApiDenied, ResourceConflict, ResourceInvalid):
        return ()
    return changes_between({**then, "metadata": {**then["metadata"], "name": found.name}}, live)


@dataclass(frozen=True, slots=True)
class Shown:
    """An object as it was. `untranslated`: why its fields have numbers instead of names; empty: they have names.

    `needs_addresses`: it is a Service whose addresses another one has by now, or that the cluster does not have.
    """

    document: Document
    untranslated: str = ""
    needs_addresses: bool = False


def show_object(found: StoredObject, server: ObjectServer | None, *, token: str) -> Shown:
    """Return an object as it was, or what can be read of it without a server. `token`: a word for a name that nothing has.

    Raises SnapshotDamaged where its bytes are.
    """
    try:
        return _shown(found, server, token=token)
    except Malformed as error:
        name = str(found.identity)
        raise SnapshotDamaged(
            f"the stored object is damaged: {error}",
            subject=name,
            next_step=hint(
                "List the other versions of the object:", ShellCommand(f"etcd-dr objects history {name} -n NAMESPACE")
            ),
        ) from error


def _shown(found: StoredObject, server: ObjectServer | None, *, token: str) -> Shown:
    document = document_of(found)
    if document is not None:
        return Shown(document)
    if server is None:
        return Shown(by_numbers(found), "no API server is configured")
    try:
        document = as_manifest(found, _translated(found, server, token=token))
    except KubernetesError as error:
        return Shown(by_numbers(found), str(error))
    is_without = found.own_kind == "Service" and "clusterIP" not in document["spec"]
    if is_without and found.body.text(SPEC, CLUSTER_IP):
        return Shown(_with_addresses(found, document), needs_addresses=True)
    return Shown(document)


def _translated(found: StoredObject, server: ObjectServer, *, token: str) -> Document:
    """Return an object as a server has it. Raises KubernetesError where it does not."""
    resource = server.resources().of(found)
    served = as_served(found, resource) if resource is not None else None
    if resource is None or served is None:
        raise ResourceInvalid(f"the API server does not support {found.kind} in {found.api_version}")
    live = server.get(resource, found.namespace, found.name)
    if live is not None and "deletionTimestamp" not in live["metadata"]:
        try:
            return _read_by_server(served, live, resource, server)
        except (ResourceInvalid, ResourceMissing):  # it differs in what cannot be changed, or went meanwhile
            pass
    how = _DELETED.get(found.own_kind, _created)
    try:
        document = how(served, resource, server, token, STAND_IN)
    except ApiDenied:  # a person may have rights in one namespace alone
        if not found.namespace:
            raise
        document = how(served, resource, server, token, found.namespace)
    return {name: value for name, value in document.items() if name != "status"}


def _created(found: StoredObject, resource: Resource, server: ObjectServer, token: str, namespace: str) -> Document:
    """Its metadata are known without a server, so nothing but another name is sent of them."""
    place = namespace if found.namespace else ""
    if found.own_kind == "Job":
        found = as_stranger(found, token=token, namespace=namespace)
    elif not found.body.is_json:
        metadata = _named(token, place)
        found = found.with_body(Body(rewritten(found.body.content, (METADATA.number,), lambda _: metadata)))
    return server.create(resource, place, found.encoded(api_version=resource.api_version), dry_run=True)


def _named(token: str, namespace: str) -> bytes:
    return encoded_field(NAME.number, f"etcd-dr-{token}") + encoded_field(NAMESPACE.number, namespace)


def _pod(found: StoredObject, _: Resource, server: ObjectServer, token: str, namespace: str) -> Document:
    """Read a pod as the template of one: a pod itself would need its account and its priority class, and get a new token."""
    resource = server.resources().of_kind("", "PodTemplate")
    if resource is None:
        raise ResourceInvalid("the API server does not support PodTemplate")
    spec = next(found.body.without(SPEC, Step(34, "ephemeralContainers")).parts(SPEC))
    if spec.is_json:
        raise ResourceInvalid("the pod is not stored in protobuf format")
    raw = encoded_field(1, _named(token, namespace)) + encoded_field(2, encoded_field(2, spec.content))
    made = server.create(resource, namespace, resource.holding(raw).encoded(), dry_run=True)
    return {"apiVersion": "v1", "kind": "Pod", "spec": made["template"]["spec"]}


def _job(found: StoredObject, resource: Resource, server: ObjectServer, token: str, namespace: str) -> Document:
    """The server writes the uid and the name of a Job into it: those of then are put back."""
    document = _created(found, resource, server, token, namespace)
    labels = found.body.entries(SPEC, TEMPLATE, METADATA, LABELS)
    chosen = found.body.entries(SPEC, Step(4, "selector"), Step(1, "matchLabels"))
    template = document["spec"]["template"]
    template = {**template, "metadata": {**template["metadata"], "labels": labels}}
    return {**document, "spec": {**document["spec"], "selector": {"matchLabels": chosen}, "template": template}}


def _service(found: StoredObject, resource: Resource, server: ObjectServer, token: str, namespace: str) -> Document:
    """Leave out the addresses where they are not to be had. Older servers do not notice that in a dry run."""
    if not _is_taken(found, resource, server):
        try:
            return _created(found, resource, server, token, namespace)
        except ResourceInvalid:
            pass
    document = _created(with_new_addresses(found), resource, server, token, namespace)
    read: Document = with_new_addresses(found.with_body(Body(document))).body.content
    return read


def _is_taken(found: StoredObject, resource: Resource, server: ObjectServer) -> bool:
    """Whether another Service has an address or a node port of this one."""
    own = {found.body.text(SPEC, CLUSTER_IP), *found.body.numbers(SPEC, *NODE_PORTS)} - {"", "None", 0}
    try:
        specs = [each.get("spec") or {} for each in server.list(resource)]
    except ApiDenied:
        return False
    ports = (port.get("nodePort") for spec in specs for port in spec.get("ports") or ())
    return not own.isdisjoint((*(spec.get("clusterIP") for spec in specs), *ports))


def _with_addresses(found: StoredObject, document: Document) -> Document:
    """Return a Service with the addresses that it had."""
    spec = dict(document["spec"])
    spec["clusterIP"] = found.body.text(SPEC, CLUSTER_IP)
    if several := found.body.texts(SPEC, CLUSTER_IPS):
        spec["clusterIPs"] = list(several)
    node_ports = [next(iter(port.numbers(NODE_PORTS[1])), 0) for port in found.body.parts(SPEC, NODE_PORTS[0])]
    named = zip(spec.get("ports") or (), node_ports, strict=False)
    spec["ports"] = [{**port, **({"nodePort": number} if number else {})} for port, number in named]
    return {**document, "spec": spec}


_DELETED = {"Job": _job, "Pod": _pod, "Service": _service}
"""How a deleted object of a kind is read, where it is not simply created in a dry run."""


def _read_by_server(found: StoredObject, live: Document, resource: Resource, server: ObjectServer) -> Document:
    """Return an object as a server reads it. The status is written by another door, and would be that of now."""
    for _ in range(_ATTEMPTS):
        document, live = over_live(found, live, resource, server)
        document = {name: value for name, value in document.items() if name != "status" and value is not None}
        if not resource.has_status:
            return document
        encoded = for_replace(found, live).encoded(api_version=resource.api_version)
        try:
            written = server.replace(resource, found.namespace, found.name, encoded, dry_run=True, status=True)
        except ApiDenied:
            return document
        except ResourceConflict:  # a controller has written to it since it was read
            continue
        return {**document, **({"status": written["status"]} if written.get("status") else {})}
    return document
