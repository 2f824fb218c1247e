"""Decode stored Kubernetes objects for display, using dry runs on the API server."""

from __future__ import annotations

from dataclasses import dataclass

from etcd_dr.domain.objects.body import Body, Step
from etcd_dr.domain.objects.preparing import (
    CLUSTER_IP,
    CLUSTER_IPS,
    NODE_PORTS,
    STAND_IN,
    TEMPLATE,
    as_stranger,
    for_replace,
    with_new_addresses,
)
from etcd_dr.domain.objects.readable import as_manifest, by_numbers, document_of
from etcd_dr.domain.objects.resources import Resource, as_served
from etcd_dr.domain.objects.stored import LABELS, METADATA, NAME, NAMESPACE, SPEC, StoredObject
from etcd_dr.domain.protobuf import Malformed, encoded_field, rewritten
from etcd_dr.errors import (
    ApiDenied,
    KubernetesError,
    ResourceConflict,
    ResourceInvalid,
    ResourceMissing,
    SnapshotDamaged,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.kubernetes import Document, ObjectServer
from etcd_dr.workflows.objects.dry_run import _ATTEMPTS, over_live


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
