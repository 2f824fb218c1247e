"""Finds objects in a snapshot that may refer to missing machines or Services after a restore."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.objects.body import ObjectBody, ObjectField
from etcd_dr.domain.objects.stored import STATUS, StoredObject, read_object
from etcd_dr.domain.protobuf import MalformedProtobuf, parse_protobuf
from etcd_dr.domain.stale_state import (
    MAX_STALE_ENTRIES,
    BlockingWebhook,
    RecordedNode,
    StaleKubernetesState,
    is_kubernetes_name,
    parse_masterlease_address,
)

_ADDRESSES = b"/masterleases/"
_NODES = b"/minions/"
_WEBHOOKS = b"webhookconfigurations/"
_SERVICES = b"/services/specs/"
_ENDPOINTS = b"/services/endpoints/"
_SLICES = b"/endpointslices/"
STALE_OBJECT_KEY_PARTS = (_ADDRESSES, _NODES, _WEBHOOKS, _SERVICES, _ENDPOINTS, _SLICES)
_CONTROL_PLANE = ("node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master")
_LABEL_SEARCH_BYTES = 16_384
_LEASE_FIELD = 6  # mvccpb.KeyValue
_CLIENT = ObjectField(2, "clientConfig")
_SERVICE = ObjectField(1, "service")


def find_stale_objects(
    records: Iterable[tuple[bytes, bytes | memoryview]], leases: Container[int]
) -> StaleKubernetesState:
    """Find the API server addresses, control-plane nodes and webhooks that may be stale after a restore.

    `records` contains the current etcd records whose keys match `STALE_OBJECT_KEY_PARTS`. If a webhook's Service object
    is encrypted at rest, the webhook is not reported, because its availability cannot be checked.
    """
    addresses: list[str] = []
    api_servers: list[str] = []
    nodes: list[RecordedNode] = []
    service_records: dict[bytes, bytes] = {}
    configurations: list[tuple[bytes, StoredObject | None]] = []
    for key, record in records:
        if _ADDRESSES in key:
            text = key.decode(errors="replace")
            address = parse_masterlease_address(text)
            if address and parse_protobuf(bytes(record)).integers.get(_LEASE_FIELD, 0) in leases:
                api_servers.append(address)
            elif address:
                addresses.append(text)
        elif _NODES in key:
            if b"node-role.kubernetes.io/" in bytes(record[:_LABEL_SEARCH_BYTES]):
                nodes += _control_plane_node(_decode_record(key, record))
        elif _WEBHOOKS in key:
            configurations.append((key, _decode_record(key, record)))
        else:
            service_records[key] = bytes(record)
    webhooks = (
        webhook
        for key, obj in configurations
        if obj is not None
        for webhook in _find_blocking_webhooks(obj, service_records, prefix=_cluster_prefix(key))
    )
    return StaleKubernetesState(
        addresses=tuple(addresses[:MAX_STALE_ENTRIES]),
        api_servers=tuple(sorted(set(api_servers))[:MAX_STALE_ENTRIES]),
        nodes=tuple(sorted(nodes, key=lambda node: node.name)[:MAX_STALE_ENTRIES]),
        webhooks=tuple(webhook for webhook, _ in zip(webhooks, range(MAX_STALE_ENTRIES), strict=False)),
    )


def _decode_record(key: bytes, record: bytes | memoryview) -> StoredObject | None:
    try:
        return read_object(key, KeyVersion.parse(record).value or b"")
    except MalformedProtobuf:
        return None


def _control_plane_node(obj: StoredObject | None) -> Iterator[RecordedNode]:
    if obj is None or obj.builtin_kind != "Node" or not is_kubernetes_name(obj.name):
        return
    if any(label in obj.labels for label in _CONTROL_PLANE):
        addresses = obj.body.texts(STATUS, ObjectField(5, "addresses"), ObjectField(2, "address"))
        yield RecordedNode(name=obj.name, addresses=tuple(dict.fromkeys(addresses))[:MAX_STALE_ENTRIES])


def _find_blocking_webhooks(
    obj: StoredObject, service_records: Mapping[bytes, bytes], *, prefix: bytes
) -> Iterator[BlockingWebhook]:
    if not obj.builtin_kind or not is_kubernetes_name(obj.name):
        return
    webhooks: Iterator[ObjectBody] = obj.body.parts(ObjectField(2, "webhooks"))
    for index, webhook in enumerate(webhooks):
        namespace = webhook.text(_CLIENT, _SERVICE, ObjectField(1, "namespace"))
        name = webhook.text(_CLIENT, _SERVICE, ObjectField(2, "name"))
        fails_closed = webhook.text(ObjectField(4, "failurePolicy")) == "Fail"
        if not fails_closed or not (is_kubernetes_name(namespace) and is_kubernetes_name(name)):
            continue
        path = f"{namespace}/{name}".encode()
        is_missing = prefix + _SERVICES + path not in service_records
        if is_missing or not _may_have_ready_endpoint(namespace, name, service_records, prefix=prefix):
            yield BlockingWebhook(
                kind=obj.kind, configuration=obj.name, place=index, service=path.decode(), is_missing=is_missing
            )


def _may_have_ready_endpoint(
    namespace: str, name: str, service_records: Mapping[bytes, bytes], *, prefix: bytes
) -> bool:
    """Return whether the Service may have a ready endpoint. If this cannot be determined, return True."""
    path = f"{namespace}/{name}".encode()
    service_key = prefix + _SERVICES + path
    endpoints_key = prefix + _ENDPOINTS + path
    service = _decode_record(service_key, service_records[service_key])
    endpoints = (
        _decode_record(endpoints_key, service_records[endpoints_key]) if endpoints_key in service_records else None
    )
    if service is None or service.encrypted or (endpoints is not None and endpoints.encrypted):
        return True
    if service.body.text(ObjectField(2, "spec"), ObjectField(4, "type")) == "ExternalName":
        return True
    if endpoints is not None and endpoints.body.has(ObjectField(2, "subsets"), ObjectField(1, "addresses")):
        return True
    folder = prefix + _SLICES + namespace.encode() + b"/"
    slices = (_decode_record(key, record) for key, record in service_records.items() if key.startswith(folder))
    return any(
        endpoint_slice is None
        or bool(endpoint_slice.encrypted)
        or (
            endpoint_slice.labels.get("kubernetes.io/service-name") == name and _has_ready_endpoint(endpoint_slice.body)
        )
        for endpoint_slice in slices
    )


def _has_ready_endpoint(endpoint_slice: ObjectBody) -> bool:
    """Return whether any endpoint is ready. An unset condition counts as ready (discovery/v1, EndpointConditions)."""
    ready = (ObjectField(2, "conditions"), ObjectField(1, "ready"))
    return any(
        not endpoint.has(*ready) or endpoint.is_true(*ready)
        for endpoint in endpoint_slice.parts(ObjectField(2, "endpoints"))
    )


def _cluster_prefix(key: bytes) -> bytes:
    return key[: key.rindex(_WEBHOOKS)].rpartition(b"/")[0]
