"""An in-memory Kubernetes API server with fault injection.

- It rejects the same requests as a real server: duplicate names and addresses, stale resource versions, missing or
  terminating namespaces, and changes to immutable fields. contract/test_object_server.py runs against both.
- It has no controllers. Call `finalize_namespace` to complete the deletion of a namespace.
- Calls from all threads are serialized. `after_write` runs in the thread that made the write.
- It decodes only the protobuf fields that have a schema in `fakes.stored_objects`.

    server = FakeObjectServer()
    server.fail(ApiDenied("forbidden"), call="create", kind="Secret")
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
_ERRORS_BY_STATUS = {403: ApiDenied, 404: ResourceMissing, 409: ResourceConflict, 500: ApiUnreachable}
_ERRORS_BY_STATUS |= dict.fromkeys((400, 422), ResourceInvalid)
_IMMUTABLE_FIELDS = {"Secret": ("type",), "PersistentVolumeClaim": ("spec",)}
_NOW = "2026-08-20T03:00:00Z"
_DROPPED_ON_CREATE = ("deletionTimestamp", "deletionGracePeriodSeconds", "selfLink")
ObjectKey = tuple[str, str, str]
"""The resource label, namespace and name of an object."""


def api_error(status: int, message: str) -> KubernetesError:
    """Return the error that the adapter raises for an HTTP status."""
    return _ERRORS_BY_STATUS[status](message, subject="https://fake", context={"status": status})


@dataclass
class InjectedFault:
    """An injected error. If `loses_response` is set, the request takes effect and only the response is lost."""

    error: KubernetesError
    call: str
    kind: str
    times: int
    loses_response: bool


@dataclass
class FakeObjectServer:
    """Implements `ports.kubernetes.ObjectServer`. `written` logs the verb and kind of every successful write."""

    cluster: str = "fake"
    objects: dict[ObjectKey, Document] = field(default_factory=dict)
    written: list[str] = field(default_factory=list)
    after_write: Callable[[], object] = lambda: None
    """Called after every successful write."""

    def __post_init__(self) -> None:
        self._resources = set(_KINDS)
        self._faults: list[InjectedFault] = []
        self._mutex = RLock()
        self._revisions = count(1)
        self._uids = count(1)
        self.add_object({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "default"}})

    # Test controls

    def add_object(self, document: Document) -> Document:
        """Create an object as another client, without logging it in `written`."""
        resource = self.resource(document["kind"])
        created = self.create(resource, document["metadata"].get("namespace", ""), json.dumps(document).encode())
        self.written.pop()
        return created

    def fail(
        self,
        error: KubernetesError,
        *,
        call: str = "",
        kind: str = "",
        times: int = 1 << 30,
        loses_response: bool = False,
    ) -> None:
        """Raise `error` from the next `times` calls of the method `call` for `kind`.

        An empty filter matches every call.
        """
        self._faults.append(InjectedFault(error, call, kind, times, loses_response))

    def resource(self, kind: str) -> ApiResource:
        return next(resource for resource in self._resources if resource.kind == kind)

    def clear_faults(self) -> None:
        self._faults.clear()

    def finalize_namespace(self, name: str) -> None:
        """Remove a terminating namespace and its contents, as the namespace controller does."""
        for key in [key for key in self.objects if key[1] == name or key == ("namespaces", "", name)]:
            del self.objects[key]

    def serve(self, resource: ApiResource) -> None:
        """Add a resource type."""
        self._resources.add(resource)

    # ObjectServer methods

    def resources(self, *, refresh: bool = False) -> ApiResources:
        return self._handle(
            "resources", "", lambda: ApiResources(tuple(sorted(self._resources, key=lambda resource: resource.label)))
        )

    def get(self, resource: ApiResource, namespace: str, name: str) -> Document | None:
        return self._handle("get", resource.kind, lambda: deepcopy(self.objects.get((resource.label, namespace, name))))

    def create(
        self, resource: ApiResource, namespace: str, body: bytes, *, dry_run: bool = False, manager: str = ""
    ) -> Document:
        def create() -> Document:
            submitted = _decode_body(body, resource, namespace)
            key = resource.label, namespace, submitted["metadata"]["name"]
            if submitted["metadata"].get("resourceVersion"):
                raise api_error(500, "resourceVersion should not be set on objects to be created")
            self._check_namespace(namespace, key[2])
            self._check_addresses(submitted, None)
            if (existing := self.objects.get(key)) is not None:
                prefix = "object is being deleted: " if "deletionTimestamp" in existing["metadata"] else ""
                raise api_error(409, f'{prefix}{resource.plural} "{key[2]}" already exists')
            created = self._with_server_fields(submitted, resource)
            fields = {"fieldsType": "FieldsV1", "fieldsV1": fields_v1(submitted)}
            label = {"manager": manager or "etcd-dr", "operation": "Update", "apiVersion": resource.api_version}
            created["metadata"]["managedFields"] = [{**label, **fields}]
            return self._save(key, created, dry_run=dry_run)

        return self._handle("create", resource.kind, create, writes=not dry_run)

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
            submitted = _decode_body(body, resource, namespace)
            key = (resource.label, namespace, name)
            if submitted["metadata"]["name"] != name:
                raise api_error(400, f"the name of the object does not match the name on the URL ({name})")
            live = self._live(key)
            self._check_version(submitted, live, is_required=resource.kind == "Service")
            if status:
                return self._save(key, {**live, "status": submitted.get("status")}, dry_run=dry_run)
            self._check_addresses(submitted, live)
            for field_name in _IMMUTABLE_FIELDS.get(resource.kind, ()):
                if submitted.get(field_name) != live.get(field_name):
                    raise api_error(422, f'{resource.kind} "{name}" is invalid: {field_name}: field is immutable')
            changed = {name: value for name, value in submitted.items() if name != "status"}
            if "status" in live:
                changed["status"] = live["status"]
            changed["metadata"] = _server_metadata(live) | _without(submitted["metadata"], _server_metadata(live))
            changed["metadata"].setdefault("managedFields", live["metadata"]["managedFields"])
            return self._save(key, changed, dry_run=dry_run)

        return self._handle("replace", resource.kind, replace, writes=not dry_run)

    def merge(self, resource: ApiResource, namespace: str, name: str, change: Mapping[str, Any]) -> Document:
        def merge() -> Document:
            key = resource.label, namespace, name
            live = self._live(key)
            self._check_version(change, live)
            return self._save(key, _merged(live, change))

        return self._handle("merge", resource.kind, merge, writes=True)

    def delete(self, resource: ApiResource, namespace: str, name: str, *, uid: str) -> None:
        def delete() -> None:
            key = resource.label, namespace, name
            live = self._live(key)
            if live["metadata"]["uid"] != uid:
                raise api_error(409, "the UID in the precondition does not match the UID in record")
            terminating = _merged(live, {"metadata": {"deletionTimestamp": _NOW}})
            if resource.kind == "Namespace":
                terminating["status"] = {"phase": "Terminating"}
            self._save(key, terminating)

        self._handle("delete", resource.kind, delete, writes=True)

    def list(self, resource: ApiResource, namespace: str = "", *, only_metadata: bool = False) -> Iterator[Document]:
        def list_documents() -> list[Document]:
            if resource not in self._resources:
                raise api_error(404, "404 page not found")
            documents = [
                deepcopy(document)
                for (label, object_namespace, _), document in sorted(self.objects.items())
                if label == resource.label and namespace in ("", object_namespace)
            ]
            if only_metadata:
                partial = {"apiVersion": "meta.k8s.io/v1", "kind": "PartialObjectMetadata"}
                return [{**partial, "metadata": document["metadata"]} for document in documents]
            return [_without(document, ("apiVersion", "kind")) for document in documents]

        yield from self._handle("list", resource.kind, list_documents)

    def close(self) -> None:
        pass

    def _handle(self, call: str, kind: str, operation: Callable[[], Any], *, writes: bool = False) -> Any:
        with self._mutex:
            fault = next(
                (
                    fault
                    for fault in self._faults
                    if fault.times and fault.call in ("", call) and fault.kind in ("", kind)
                ),
                None,
            )
            if fault is not None:
                fault.times -= 1
                if fault.loses_response:
                    operation()
                raise fault.error
            result = operation()
            if writes:
                self.written.append(f"{call} {kind}")
        if writes:
            self.after_write()
        return result

    def _live(self, key: ObjectKey) -> Document:
        if key not in self.objects:
            raise api_error(404, f'{key[0]} "{key[2]}" not found')
        return deepcopy(self.objects[key])

    def _check_namespace(self, namespace: str, name: str) -> None:
        if not namespace:
            return
        live = self.objects.get(("namespaces", "", namespace))
        if live is None:
            raise api_error(404, f'namespaces "{namespace}" not found')
        if "deletionTimestamp" in live["metadata"]:
            reason = f"unable to create new content in namespace {namespace} because it is being terminated"
            raise api_error(403, f'"{name}" is forbidden: {reason}')

    def _check_version(self, submitted: Mapping[str, Any], live: Document, *, is_required: bool = False) -> None:
        metadata = submitted.get("metadata") or {}
        version = metadata.get("resourceVersion")
        uid = metadata.get("uid")
        if is_required and not version:
            raise api_error(422, 'metadata.resourceVersion: Invalid value: "": must be specified for an update')
        if version and version != live["metadata"]["resourceVersion"]:
            raise api_error(409, "the object has been modified; please apply your changes to the latest version")
        if uid and uid != live["metadata"]["uid"]:
            raise api_error(409, f"Precondition failed: UID in precondition: {uid}")

    def _check_addresses(self, submitted: Document, live: Document | None) -> None:
        """Reject an IP or node port that another Service uses, and any change to a Service's cluster IP."""
        if submitted["kind"] != "Service":
            return
        spec = submitted.setdefault("spec", {})
        live_spec = (live or {}).get("spec") or {}
        others = [
            other["spec"]
            for other in self.objects.values()
            if other["kind"] == "Service" and (live is None or other["metadata"]["uid"] != live["metadata"]["uid"])
        ]
        allocated = {other_spec["clusterIP"] for other_spec in others}
        address = spec.get("clusterIP") or live_spec.get("clusterIP")
        if live is not None and address != live_spec["clusterIP"]:
            raise api_error(422, "spec.clusterIPs[0]: Invalid value: may not change once set")
        if address in allocated - {"None"}:
            raise api_error(422, "spec.clusterIPs: failed to allocated ip with error:provided IP is already allocated")
        spec["clusterIP"] = address or next(ip for number in count(1) if (ip := f"10.0.0.{number}") not in allocated)
        ports = {port.get("nodePort") for other_spec in others for port in other_spec.get("ports") or ()} - {None}
        if ports & {port.get("nodePort") for port in spec.get("ports") or ()}:
            raise api_error(422, "spec.ports[0].nodePort: Invalid value: provided port is already allocated")

    def _with_server_fields(self, submitted: Document, resource: ApiResource) -> Document:
        """Return the object with server-assigned fields, and without its old status and deletion metadata."""
        created = _without(submitted, ("status",) if resource.has_status else ())
        uid = str(UUID(int=next(self._uids)))
        created["metadata"] = _without(submitted["metadata"], _DROPPED_ON_CREATE) | {
            "uid": uid,
            "creationTimestamp": _NOW,
        }
        if resource.kind == "Namespace":
            created |= {"spec": {"finalizers": ["kubernetes"]}, "status": {"phase": "Active"}}
        return created

    def _save(self, key: ObjectKey, document: Document, *, dry_run: bool = False) -> Document:
        """Store and return the object. Remove it instead if it is terminating and has no finalizers."""
        before = self.objects.get(key)
        if dry_run or document == before:
            return deepcopy(document)
        document["metadata"]["resourceVersion"] = str(next(self._revisions))
        finalizers = document["metadata"].get("finalizers") or (document.get("spec") or {}).get("finalizers")
        if "deletionTimestamp" in document["metadata"] and not finalizers:
            self.objects.pop(key, None)
        else:
            self.objects[key] = deepcopy(document)
        return document


def _decode_body(body: bytes, resource: ApiResource, namespace: str) -> Document:
    submitted = document_of(body)
    if (submitted["apiVersion"], submitted["kind"]) != (resource.api_version, resource.kind):
        raise api_error(400, f"the API version in the data ({submitted['apiVersion']}) is not the expected one")
    if submitted["metadata"].setdefault("namespace", namespace) != namespace:
        raise api_error(400, "the namespace of the provided object does not match the namespace sent on the request")
    if not namespace:
        del submitted["metadata"]["namespace"]
    return submitted


def fields_v1(document: Document) -> Document:
    """Return the `fieldsV1` value for the client that writes the document, down to the keys of `data` and `spec`."""
    fields: Document = {
        f"f:{name}": {} for name in document if name not in ("apiVersion", "kind", "metadata", "status")
    }
    for name in ("data", "spec"):
        if isinstance(document.get(name), dict):
            dot: Document = {".": {}} if name == "data" else {}
            fields[f"f:{name}"] = dot | {f"f:{key}": {} for key in document[name]}
    return fields


def _server_metadata(live: Document) -> Document:
    """Return the metadata fields that a replace request cannot change."""
    kept = ("uid", "creationTimestamp", "deletionTimestamp", "resourceVersion")
    return {name: live["metadata"][name] for name in kept if name in live["metadata"]}


def _without(document: Mapping[str, Any], names: Any) -> Document:
    return {name: value for name, value in document.items() if name not in names}


def _merged(live: Any, change: Mapping[str, Any]) -> Document:
    """Apply a JSON merge patch (RFC 7386)."""
    merged = dict(live) if isinstance(live, dict) else {}
    for name, value in change.items():
        if value is None:
            merged.pop(name, None)
        else:
            merged[name] = _merged(merged.get(name), value) if isinstance(value, Mapping) else value
    return merged
