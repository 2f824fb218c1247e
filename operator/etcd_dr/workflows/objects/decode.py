"""Decode stored Kubernetes objects for display, using dry runs on the API server."""

from __future__ import annotations

from dataclasses import dataclass

from etcd_dr.domain.objects.body import ObjectBody, ObjectField
from etcd_dr.domain.objects.preparation import (
    CLUSTER_IP,
    CLUSTER_IPS,
    FALLBACK_NAMESPACE,
    NODE_PORTS,
    TEMPLATE,
    prepare_for_replace,
    with_new_addresses,
    with_temporary_name,
)
from etcd_dr.domain.objects.readable import as_manifest, decode_locally, decode_without_schema
from etcd_dr.domain.objects.resources import ApiResource, convert_to_served_version
from etcd_dr.domain.objects.stored import LABELS, METADATA, NAME, NAMESPACE, SPEC, StoredObject
from etcd_dr.domain.protobuf import MalformedProtobuf, encode_field, rewrite_fields
from etcd_dr.errors import (
    ApiDenied,
    KubernetesError,
    ResourceConflict,
    ResourceInvalid,
    ResourceMissing,
    SnapshotDamaged,
)
from etcd_dr.hints import ShellCommand, format_flags, hint
from etcd_dr.ports.kubernetes import KubernetesObject, ObjectServer
from etcd_dr.workflows.objects.dry_run import MAX_CONFLICT_ATTEMPTS, dry_run_replace


@dataclass(frozen=True, slots=True)
class DecodedObject:
    """A stored object, decoded for display.

    If `decode_problem` is not empty, it explains why the document has protobuf field numbers instead of names.
    `needs_addresses` is true for a Service whose addresses are now in use or outside the cluster's ranges.
    """

    document: KubernetesObject
    decode_problem: str = ""
    needs_addresses: bool = False


def show_object(stored: StoredObject, server: ObjectServer | None, *, token: str) -> DecodedObject:
    """Decode a stored Kubernetes object for display, using a dry run on the API server if necessary.

    If the field names cannot be determined, protobuf field numbers are shown instead. `token` is used to generate
    unique object names for the dry runs.
    """
    try:
        return _decode(stored, server, token=token)
    except MalformedProtobuf as error:
        name = str(stored.identity)
        namespace = format_flags({"-n": stored.namespace or None})
        raise SnapshotDamaged(
            f"the stored object is damaged: {error}",
            subject=name,
            next_step=hint(
                "List the other versions of the object:", ShellCommand(f"etcd-dr objects history {name}{namespace}")
            ),
        ) from error


def _decode(stored: StoredObject, server: ObjectServer | None, *, token: str) -> DecodedObject:
    document = decode_locally(stored)
    if document is not None:
        return DecodedObject(document)
    if server is None:
        return DecodedObject(decode_without_schema(stored), "no API server is configured")
    try:
        document = as_manifest(stored, _decode_with_server(stored, server, token=token))
    except KubernetesError as error:
        return DecodedObject(decode_without_schema(stored), str(error))
    lacks_cluster_ip = stored.builtin_kind == "Service" and "clusterIP" not in document["spec"]
    if lacks_cluster_ip and stored.body.text(SPEC, CLUSTER_IP):
        return DecodedObject(_with_addresses(stored, document), needs_addresses=True)
    return DecodedObject(document)


def _decode_with_server(stored: StoredObject, server: ObjectServer, *, token: str) -> KubernetesObject:
    """Decode a stored object by sending it to the API server in a dry run.

    A different namespace is used for deleted objects, because the original may no longer exist. The caller must remove
    the fields that the server adds to the result.
    """
    resource = server.resources().for_object(stored)
    served = convert_to_served_version(stored, resource) if resource is not None else None
    if resource is None or served is None:
        raise ResourceInvalid(f"the API server does not support {stored.kind} in {stored.api_version}")
    live = server.get(resource, stored.namespace, stored.name)
    if live is not None and "deletionTimestamp" not in live["metadata"]:
        try:
            return _decode_by_replace(served, live, resource, server)
        except (ResourceInvalid, ResourceMissing):  # An immutable field differs, or the object was just deleted.
            pass
    decode = _DECODERS_BY_KIND.get(stored.builtin_kind, _decode_by_create)
    try:
        document = decode(served, resource, server, token, FALLBACK_NAMESPACE)
    except ApiDenied:  # The user may have permissions only in the object's namespace.
        if not stored.namespace:
            raise
        document = decode(served, resource, server, token, stored.namespace)
    return {name: value for name, value in document.items() if name != "status"}


def _decode_by_create(
    stored: StoredObject, resource: ApiResource, server: ObjectServer, token: str, namespace: str
) -> KubernetesObject:
    """Decode a stored object by sending it to the API server in a dry-run create request.

    The request contains placeholder metadata, because the real metadata can be decoded locally.
    """
    target_namespace = namespace if stored.namespace else ""
    if stored.builtin_kind == "Job":
        stored = with_temporary_name(stored, token=token, namespace=namespace)
    elif not stored.body.is_json:
        metadata = _placeholder_metadata(token, target_namespace)
        stored = stored.with_body(
            ObjectBody(rewrite_fields(stored.body.content, (METADATA.number,), lambda _: metadata))
        )
    return server.create(resource, target_namespace, stored.encoded(api_version=resource.api_version), dry_run=True)


def _placeholder_metadata(token: str, namespace: str) -> bytes:
    return encode_field(NAME.number, f"etcd-dr-{token}") + encode_field(NAMESPACE.number, namespace)


def _decode_pod(
    stored: StoredObject, _: ApiResource, server: ObjectServer, token: str, namespace: str
) -> KubernetesObject:
    """Decode a stored pod by sending it to the API server as a PodTemplate.

    If it were sent as a Pod, its ServiceAccount and PriorityClass would have to exist, and the server would inject a
    new service account token.
    """
    resource = server.resources().for_kind("", "PodTemplate")
    if resource is None:
        raise ResourceInvalid("the API server does not support PodTemplate")
    spec = next(stored.body.without(SPEC, ObjectField(34, "ephemeralContainers")).parts(SPEC))
    if spec.is_json:
        raise ResourceInvalid("the pod is not stored in protobuf format")
    raw = encode_field(1, _placeholder_metadata(token, namespace)) + encode_field(2, encode_field(2, spec.content))
    created = server.create(resource, namespace, resource.wrap(raw).encoded(), dry_run=True)
    return {"apiVersion": "v1", "kind": "Pod", "spec": created["template"]["spec"]}


def _decode_job(
    stored: StoredObject, resource: ApiResource, server: ObjectServer, token: str, namespace: str
) -> KubernetesObject:
    """Decode a stored Job with a dry run, and copy its original selector and labels into the result.

    The dry run returns different values for these fields, because the server derives them from the Job's UID and name.
    """
    document = _decode_by_create(stored, resource, server, token, namespace)
    labels = stored.body.entries(SPEC, TEMPLATE, METADATA, LABELS)
    match_labels = stored.body.entries(SPEC, ObjectField(4, "selector"), ObjectField(1, "matchLabels"))
    template = document["spec"]["template"]
    template = {**template, "metadata": {**template["metadata"], "labels": labels}}
    return {**document, "spec": {**document["spec"], "selector": {"matchLabels": match_labels}, "template": template}}


def _decode_service(
    stored: StoredObject, resource: ApiResource, server: ObjectServer, token: str, namespace: str
) -> KubernetesObject:
    """Decode a stored Service, omitting its addresses if they are no longer available in the cluster.

    This function checks for address conflicts itself, because older API servers do not detect them in a dry run.
    """
    if not _has_address_conflict(stored, resource, server):
        try:
            return _decode_by_create(stored, resource, server, token, namespace)
        except ResourceInvalid:
            pass
    document = _decode_by_create(with_new_addresses(stored), resource, server, token, namespace)
    without_addresses: KubernetesObject = with_new_addresses(stored.with_body(ObjectBody(document))).body.content
    return without_addresses


def _has_address_conflict(stored: StoredObject, resource: ApiResource, server: ObjectServer) -> bool:
    addresses = {stored.body.text(SPEC, CLUSTER_IP), *stored.body.numbers(SPEC, *NODE_PORTS)} - {"", "None", 0}
    try:
        specs = [service.get("spec") or {} for service in server.list(resource)]
    except ApiDenied:
        return False
    ports = (port.get("nodePort") for spec in specs for port in spec.get("ports") or ())
    return not addresses.isdisjoint((*(spec.get("clusterIP") for spec in specs), *ports))


def _with_addresses(stored: StoredObject, document: KubernetesObject) -> KubernetesObject:
    spec = dict(document["spec"])
    spec["clusterIP"] = stored.body.text(SPEC, CLUSTER_IP)
    if cluster_ips := stored.body.texts(SPEC, CLUSTER_IPS):
        spec["clusterIPs"] = list(cluster_ips)
    node_ports = [next(iter(port.numbers(NODE_PORTS[1])), 0) for port in stored.body.parts(SPEC, NODE_PORTS[0])]
    ports = zip(spec.get("ports") or (), node_ports, strict=False)
    spec["ports"] = [{**port, **({"nodePort": number} if number else {})} for port, number in ports]
    return {**document, "spec": spec}


_DECODERS_BY_KIND = {"Job": _decode_job, "Pod": _decode_pod, "Service": _decode_service}


def _decode_by_replace(
    stored: StoredObject, live: KubernetesObject, resource: ApiResource, server: ObjectServer
) -> KubernetesObject:
    """Decode a stored object by sending it to the API server as a dry-run update of the live object.

    The status is decoded with a second request to the status subresource, because a normal update returns the live
    status instead of the stored status.
    """
    for _ in range(MAX_CONFLICT_ATTEMPTS):
        document, live = dry_run_replace(stored, live, resource, server)
        document = {name: value for name, value in document.items() if name != "status" and value is not None}
        if not resource.has_status:
            return document
        encoded = prepare_for_replace(stored, live).encoded(api_version=resource.api_version)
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
