"""Finds objects in a snapshot that may refer to missing machines or Services after a restore."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.left_behind import MOST, ClosedWebhook, KeptNode, KubernetesLeft, address_of, is_name
from etcd_dr.domain.objects.body import Body, Step
from etcd_dr.domain.objects.stored import STATUS, StoredObject, read_object
from etcd_dr.domain.protobuf import Malformed, message_of

_ADDRESSES = b"/masterleases/"
_NODES = b"/minions/"
_WEBHOOKS = b"webhookconfigurations/"
_SERVICES = b"/services/specs/"
_ENDPOINTS = b"/services/endpoints/"
_SLICES = b"/endpointslices/"
WORDS = (_ADDRESSES, _NODES, _WEBHOOKS, _SERVICES, _ENDPOINTS, _SLICES)
"""Substrings that select the keys to pass to `find_stale_objects`."""
_CONTROL_PLANE = ("node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master")
_LABELS_WITHIN = 16_384
_LEASE = 6  # mvccpb.KeyValue
_CLIENT = Step(2, "clientConfig")
_SERVICE = Step(1, "service")


def find_left(records: Iterable[tuple[bytes, bytes | memoryview]], leases: Container[int]) -> KubernetesLeft:
    """Find the API server addresses, control-plane nodes and webhooks that may be stale after a restore.

    `records` contains the live keys that match `STALE_OBJECT_KEY_PARTS`, under any cluster prefix. `leases` contains
    the lease IDs in the database. A webhook is checked against the Services of its own cluster, and is not reported if
    its Service is encrypted.
    """
    addresses: list[str] = []
    nodes: list[KeptNode] = []
    service_records: dict[bytes, bytes] = {}
    configurations: list[tuple[bytes, StoredObject | None]] = []
    for key, record in records:
        if _ADDRESSES in key:
            text = key.decode(errors="replace")
            if address_of(text) and message_of(bytes(record)).integers.get(_LEASE, 0) not in leases:
                addresses.append(text)
        elif _NODES in key:
            if b"node-role.kubernetes.io/" in bytes(record[:_LABELS_WITHIN]):
                nodes += _node(_read(key, record))
        elif _WEBHOOKS in key:
            configurations.append((key, _read(key, record)))
        else:
            service_records[key] = bytes(record)
    webhooks = (
        webhook
        for key, obj in configurations
        if obj is not None
        for webhook in _closed_webhooks(obj, service_records, prefix=_prefix(key))
    )
    return KubernetesLeft(
        addresses=tuple(addresses[:MOST]),
        nodes=tuple(sorted(nodes, key=lambda node: node.name)[:MOST]),
        webhooks=tuple(webhook for webhook, _ in zip(webhooks, range(MOST), strict=False)),
    )


def _read(key: bytes, record: bytes | memoryview) -> StoredObject | None:
    try:
        return read_object(key, KeyVersion.parse(record).value or b"")
    except Malformed:
        return None


def _node(obj: StoredObject | None) -> Iterator[KeptNode]:
    if obj is None or obj.own_kind != "Node" or not is_name(obj.name):
        return
    if any(label in obj.labels for label in _CONTROL_PLANE):
        addresses = obj.body.texts(STATUS, Step(5, "addresses"), Step(2, "address"))
        yield KeptNode(name=obj.name, addresses=tuple(dict.fromkeys(addresses))[:MOST])


def _closed_webhooks(
    obj: StoredObject, service_records: Mapping[bytes, bytes], *, prefix: bytes
) -> Iterator[ClosedWebhook]:
    """Yield the webhooks with `failurePolicy: Fail` whose Service is missing or has no ready endpoint."""
    if not obj.own_kind or not is_name(obj.name):
        return
    webhooks: Iterator[Body] = obj.body.parts(Step(2, "webhooks"))
    for index, webhook in enumerate(webhooks):
        namespace = webhook.text(_CLIENT, _SERVICE, Step(1, "namespace"))
        name = webhook.text(_CLIENT, _SERVICE, Step(2, "name"))
        fails_closed = webhook.text(Step(4, "failurePolicy")) == "Fail"
        if not fails_closed or not (is_name(namespace) and is_name(name)):
            continue
        path = f"{namespace}/{name}".encode()
        is_missing = prefix + _SERVICES + path not in service_records
        if is_missing or not _leads_somewhere(namespace, name, service_records, prefix=prefix):
            yield ClosedWebhook(
                kind=obj.kind, configuration=obj.name, place=index, service=path.decode(), is_missing=is_missing
            )


def _leads_somewhere(namespace: str, name: str, service_records: Mapping[bytes, bytes], *, prefix: bytes) -> bool:
    """Return False only if the Service is known to have no ready endpoint."""
    path = f"{namespace}/{name}".encode()
    service_key = prefix + _SERVICES + path
    endpoints_key = prefix + _ENDPOINTS + path
    service = _read(service_key, service_records[service_key])
    endpoints = _read(endpoints_key, service_records[endpoints_key]) if endpoints_key in service_records else None
    if service is None or service.encrypted or (endpoints is not None and endpoints.encrypted):
        return True
    if service.body.text(Step(2, "spec"), Step(4, "type")) == "ExternalName":
        return True
    if endpoints is not None and endpoints.body.has(Step(2, "subsets"), Step(1, "addresses")):
        return True
    folder = prefix + _SLICES + namespace.encode() + b"/"
    slices = (_read(key, record) for key, record in service_records.items() if key.startswith(folder))
    return any(
        endpoint_slice is None
        or bool(endpoint_slice.encrypted)
        or (endpoint_slice.labels.get("kubernetes.io/service-name") == name and _has_ready(endpoint_slice.body))
        for endpoint_slice in slices
    )


def _has_ready(endpoint_slice: Body) -> bool:
    """Return whether any endpoint is ready. An unset condition counts as ready (discovery/v1, EndpointConditions)."""
    ready = (Step(2, "conditions"), Step(1, "ready"))
    return any(
        not endpoint.has(*ready) or endpoint.is_set(*ready) for endpoint in endpoint_slice.parts(Step(2, "endpoints"))
    )


def _prefix(key: bytes) -> bytes:
    """Return the cluster's key prefix, given the key of a webhook configuration."""
    return key[: key.rindex(_WEBHOOKS)].rpartition(b"/")[0]
