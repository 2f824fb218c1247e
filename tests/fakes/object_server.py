"""An API server in memory for single objects, to be bent: it vanishes, refuses a kind, or fails for a while.

Rules this fake keeps:
- It says no wherever the real one does (contract/test_object_server.py runs over both): names and addresses that
  are taken, stale versions, namespaces that are missing or going, fields that cannot be changed.
- It has no controllers: `finish` is what they do when a namespace or an object is to go.
- One call after the other, from whatever thread; `after_write` runs in the thread that wrote.
- Bodies are understood as far as `fakes.stored_objects` has a schema for them.

    server = FakeObjectServer()
    server.fail(ApiDenied("no"), call="create", kind="Secret")
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from copy import deepcopy
from dataclasses import dataclass, field
from itertools import count
from threading import RLock
from typing import Any
from uuid import UUID

from etcd_dr.domain.objects.resources import ApiResource, ApiResources
from etcd_dr.errors import (
    ApiDenied,
    ApiUnreachable,
    KubernetesError,
    ResourceConflict,
    ResourceInvalid,
    ResourceMissing,
)
from fakes.stored_objects import Document, document_of

VERBS = frozenset({"create", "delete", "get", "list", "patch", "update"})
_KINDS = {
    *(
        ApiResource("", "v1", kind, f"{kind.lower()}s", True, VERBS)
        for kind in ("ConfigMap", "Secret", "ServiceAccount")
    ),
    *(
        ApiResource(group, "v1", kind, f"{kind.lower()}s", is_namespaced, VERBS, has_status=True)
        for group, is_namespaced, kinds in (
            ("", False, ("Namespace", "PersistentVolume")),
            ("", True, ("Service", "Pod", "PersistentVolumeClaim")),
            ("apps", True, ("Deployment", "ReplicaSet", "StatefulSet")),
        )
        for kind in kinds
    ),
    ApiResource("scheduling.k8s.io", "v1", "PriorityClass", "priorityclasses", False, VERBS),
}
_STATUS = {403: ApiDenied, 404: ResourceMissing, 409: ResourceConflict, 500: ApiUnreachable}
_STATUS |= dict.fromkeys((400, 422), ResourceInvalid)
_UNCHANGEABLE = {"Secret": ("type",), "PersistentVolumeClaim": ("spec",)}
_NOW = "2026-08-20T03:00:00Z"
_NEVER_SERVED = ("deletionTimestamp", "deletionGracePeriodSeconds", "selfLink")
Place = tuple[str, str, str]
"""Label of the collection, namespace and name."""


def refusal(status: int, message: str) -> KubernetesError:
    """Return what the adapter raises for an answer of the API."""
    return _STATUS[status](message, subject="https://fake", context={"status": status})


@dataclass
class Trouble:
    """What a call runs into. `is_late`: it was carried out, and only the answer was lost."""

    error: KubernetesError
    call: str
    kind: str
    times: int
    is_late: bool


@dataclass
class FakeObjectServer:
    """Implements ports.kubernetes.ObjectServer. `written` notes each call that changed something."""

    cluster: str = "fake"
    objects: dict[Place, Document] = field(default_factory=dict)
    written: list[str] = field(default_factory=list)
    after_write: Callable[[], object] = lambda: None
    """What happens right after each write."""

    def __post_init__(self) -> None:
        self._resources = set(_KINDS)
        self._troubles: list[Trouble] = []
        self._mutex = RLock()
        self._revisions = count(1)
        self._uids = count(1)
        self.make({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "default"}})

    # What tests do to it

    def make(self, document: Document) -> Document:
        """Create an object as somebody else would."""
        resource = self.resource(document["kind"])
        made = self.create(resource, document["metadata"].get("namespace", ""), json.dumps(document).encode())
        self.written.pop()
        return made

    def fail(
        self, error: KubernetesError, *, call: str = "", kind: str = "", times: int = 1 << 30, is_late: bool = False
    ) -> None:
        """Let the next calls of a name and kind end so; both empty: all of them."""
        self._troubles.append(Trouble(error, call, kind, times, is_late))

    def resource(self, kind: str) -> ApiResource:
        return next(each for each in self._resources if each.kind == kind)

    def recover(self) -> None:
        """Let nothing fail any more."""
        self._troubles.clear()

    def finish(self, name: str) -> None:
        """Take a namespace away that is going, with all that is in it, as its controller does."""
        for place in [each for each in self.objects if each[1] == name or each == ("namespaces", "", name)]:
            del self.objects[place]

    def serve(self, resource: ApiResource) -> None:
        """Serve one more collection."""
        self._resources.add(resource)

    # The port

    def resources(self, *, refresh: bool = False) -> ApiResources:
        return self._do(
            "resources", "", lambda: ApiResources(tuple(sorted(self._resources, key=lambda each: each.label)))
        )

    def get(self, resource: ApiResource, namespace: str, name: str) -> Document | None:
        return self._do("get", resource.kind, lambda: deepcopy(self.objects.get((resource.label, namespace, name))))

    def create(
        self, resource: ApiResource, namespace: str, body: bytes, *, dry_run: bool = False, manager: str = ""
    ) -> Document:
        def create() -> Document:
            said = _understood(body, resource, namespace)
            place = resource.label, namespace, said["metadata"]["name"]
            if said["metadata"].get("resourceVersion"):
                raise refusal(500, "resourceVersion should not be set on objects to be created")
            self._check_namespace(namespace, place[2])
            self._check_addresses(said, None)
            if (there := self.objects.get(place)) is not None:
                going = "object is being deleted: " if "deletionTimestamp" in there["metadata"] else ""
                raise refusal(409, f'{going}{resource.plural} "{place[2]}" already exists')
            made = self._born(said, resource)
            fields = {"fieldsType": "FieldsV1", "fieldsV1": managed(said)}
            label = {"manager": manager or "etcd-dr", "operation": "Update", "apiVersion": resource.api_version}
            made["metadata"]["managedFields"] = [{**label, **fields}]
            return self._keep(place, made, dry_run=dry_run)

        return self._do("create", resource.kind, create, writes=not dry_run)

    def replace(
        self,
        resource: ApiResource,
        namespace: str,
        name: str,
        body: bytes,
        *,
        dry_run: bool = False,
        status: bool = False,
    ) -> Document:
        def replace() -> Document:
            said, place = _understood(body, resource, namespace), (resource.label, namespace, name)
            if said["metadata"]["name"] != name:
                raise refusal(400, f"the name of the object does not match the name on the URL ({name})")
            live = self._live(place)
            self._check_version(said, live, is_demanded=resource.kind == "Service")
            if status:
                return self._keep(place, {**live, "status": said.get("status")}, dry_run=dry_run)
            self._check_addresses(said, live)
            for each in _UNCHANGEABLE.get(resource.kind, ()):
                if said.get(each) != live.get(each):
                    raise refusal(422, f'{resource.kind} "{name}" is invalid: {each}: field is immutable')
            changed = {name: value for name, value in said.items() if name != "status"}
            if "status" in live:
                changed["status"] = live["status"]
            changed["metadata"] = _own_metadata(live) | _without(said["metadata"], _own_metadata(live))
            changed["metadata"].setdefault("managedFields", live["metadata"]["managedFields"])
            return self._keep(place, changed, dry_run=dry_run)

        return self._do("replace", resource.kind, replace, writes=not dry_run)

    def merge(self, resource: ApiResource, namespace: str, name: str, change: Mapping[str, Any]) -> Document:
        def merge() -> Document:
            place = resource.label, namespace, name
            live = self._live(place)
            self._check_version(change, live)
            return self._keep(place, _merged(live, change))

        return self._do("merge", resource.kind, merge, writes=True)

    def delete(self, resource: ApiResource, namespace: str, name: str, *, uid: str) -> None:
        def delete() -> None:
            place = resource.label, namespace, name
            live = self._live(place)
            if live["metadata"]["uid"] != uid:
                raise refusal(409, "the UID in the precondition does not match the UID in record")
            going = _merged(live, {"metadata": {"deletionTimestamp": _NOW}})
            if resource.kind == "Namespace":
                going["status"] = {"phase": "Terminating"}
            self._keep(place, going)

        self._do("delete", resource.kind, delete, writes=True)

    def list(self, resource: ApiResource, namespace: str = "", *, only_metadata: bool = False) -> Iterator[Document]:
        def rows() -> list[Document]:
            if resource not in self._resources:
                raise refusal(404, "404 page not found")
            found = [
                deepcopy(each)
                for (label, place, _), each in sorted(self.objects.items())
                if label == resource.label and namespace in ("", place)
            ]
            if only_metadata:
                partial = {"apiVersion": "meta.k8s.io/v1", "kind": "PartialObjectMetadata"}
                return [{**partial, "metadata": each["metadata"]} for each in found]
            return [_without(each, ("apiVersion", "kind")) for each in found]

        yield from self._do("list", resource.kind, rows)

    def close(self) -> None:
        pass

    def _do(self, call: str, kind: str, work: Callable[[], Any], *, writes: bool = False) -> Any:
        with self._mutex:
            trouble = next(
                (each for each in self._troubles if each.times and each.call in ("", call) and each.kind in ("", kind)),
                None,
            )
            if trouble is not None:
                trouble.times -= 1
                if trouble.is_late:
                    work()
                raise trouble.error
            done = work()
            if writes:
                self.written.append(f"{call} {kind}")
        if writes:
            self.after_write()
        return done

    def _live(self, place: Place) -> Document:
        if place not in self.objects:
            raise refusal(404, f'{place[0]} "{place[2]}" not found')
        return deepcopy(self.objects[place])

    def _check_namespace(self, namespace: str, name: str) -> None:
        if not namespace:
            return
        live = self.objects.get(("namespaces", "", namespace))
        if live is None:
            raise refusal(404, f'namespaces "{namespace}" not found')
        if "deletionTimestamp" in live["metadata"]:
            why = f"unable to create new content in namespace {namespace} because it is being terminated"
            raise refusal(403, f'"{name}" is forbidden: {why}')

    def _check_version(self, said: Mapping[str, Any], live: Document, *, is_demanded: bool = False) -> None:
        metadata = said.get("metadata") or {}
        version, uid = metadata.get("resourceVersion"), metadata.get("uid")
        if is_demanded and not version:
            raise refusal(422, 'metadata.resourceVersion: Invalid value: "": must be specified for an update')
        if version and version != live["metadata"]["resourceVersion"]:
            raise refusal(409, "the object has been modified; please apply your changes to the latest version")
        if uid and uid != live["metadata"]["uid"]:
            raise refusal(409, f"Precondition failed: UID in precondition: {uid}")

    def _check_addresses(self, said: Document, live: Document | None) -> None:
        """Refuse addresses and ports that another Service has, and another address for the same one."""
        if said["kind"] != "Service":
            return
        spec, own = said.setdefault("spec", {}), (live or {}).get("spec") or {}
        others = [
            each["spec"]
            for each in self.objects.values()
            if each["kind"] == "Service" and (live is None or each["metadata"]["uid"] != live["metadata"]["uid"])
        ]
        taken = {each["clusterIP"] for each in others}
        address = spec.get("clusterIP") or own.get("clusterIP")
        if live is not None and address != own["clusterIP"]:
            raise refusal(422, "spec.clusterIPs[0]: Invalid value: may not change once set")
        if address in taken - {"None"}:
            raise refusal(422, "spec.clusterIPs: failed to allocated ip with error:provided IP is already allocated")
        spec["clusterIP"] = address or next(ip for number in count(1) if (ip := f"10.0.0.{number}") not in taken)
        ports = {port.get("nodePort") for each in others for port in each.get("ports") or ()} - {None}
        if ports & {port.get("nodePort") for port in spec.get("ports") or ()}:
            raise refusal(422, "spec.ports[0].nodePort: Invalid value: provided port is already allocated")

    def _born(self, said: Document, resource: ApiResource) -> Document:
        """Return an object with what the server gives it; its status, and the marks of an old deletion, are dropped."""
        made = _without(said, ("status",) if resource.has_status else ())
        uid = str(UUID(int=next(self._uids)))
        made["metadata"] = _without(said["metadata"], _NEVER_SERVED) | {"uid": uid, "creationTimestamp": _NOW}
        if resource.kind == "Namespace":
            made |= {"spec": {"finalizers": ["kubernetes"]}, "status": {"phase": "Active"}}
        return made

    def _keep(self, place: Place, document: Document, *, dry_run: bool = False) -> Document:
        """Keep an object, or take it away where nothing holds it any more, and return it as it is then."""
        before = self.objects.get(place)
        if dry_run or document == before:
            return deepcopy(document)
        document["metadata"]["resourceVersion"] = str(next(self._revisions))
        holds = document["metadata"].get("finalizers") or (document.get("spec") or {}).get("finalizers")
        if "deletionTimestamp" in document["metadata"] and not holds:
            self.objects.pop(place, None)
        else:
            self.objects[place] = deepcopy(document)
        return document


def _understood(body: bytes, resource: ApiResource, namespace: str) -> Document:
    said = document_of(body)
    if (said["apiVersion"], said["kind"]) != (resource.api_version, resource.kind):
        raise refusal(400, f"the API version in the data ({said['apiVersion']}) is not the expected one")
    if said["metadata"].setdefault("namespace", namespace) != namespace:
        raise refusal(400, "the namespace of the provided object does not match the namespace sent on the request")
    if not namespace:
        del said["metadata"]["namespace"]
    return said


def managed(document: Document) -> Document:
    """Return the fields that whoever writes a document manages, as far as entries of maps go."""
    said: Document = {f"f:{name}": {} for name in document if name not in ("apiVersion", "kind", "metadata", "status")}
    for name in ("data", "spec"):
        if isinstance(document.get(name), dict):
            dot: Document = {".": {}} if name == "data" else {}
            said[f"f:{name}"] = dot | {f"f:{each}": {} for each in document[name]}
    return said


def _own_metadata(live: Document) -> Document:
    """Return what a replacement cannot change."""
    kept = ("uid", "creationTimestamp", "deletionTimestamp", "resourceVersion")
    return {name: live["metadata"][name] for name in kept if name in live["metadata"]}


def _without(document: Mapping[str, Any], names: Any) -> Document:
    return {name: value for name, value in document.items() if name not in names}


def _merged(live: Any, change: Mapping[str, Any]) -> Document:
    """Return a document with a merge patch (RFC 7386)."""
    merged = dict(live) if isinstance(live, dict) else {}
    for name, value in change.items():
        if value is None:
            merged.pop(name, None)
        else:
            merged[name] = _merged(merged.get(name), value) if isinstance(value, Mapping) else value
    return merged
