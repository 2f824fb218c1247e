"""What is sent to bring an object back: the stored body, less what belonged to its old life.

- The server gives a new object its uid, its times and its status by itself. Cut here is what it would refuse, or what
  would let a controller take the object away again.
- An object that lives keeps its own owners and finalizers: a replacement states them anew. A volume keeps its claim,
  and an account its tokens: those of then are gone.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Container, Mapping, Sequence
from typing import Any

from etcd_dr.domain.objects.rules import JOB_LABELS, SECRET_TYPE, TOKEN_TYPE, is_adopted
from etcd_dr.domain.objects.stored import (
    ANNOTATIONS,
    DELETION,
    FINALIZERS,
    LABELS,
    MANAGERS,
    METADATA,
    NAME,
    NAMESPACE,
    OWNER_SHAPE,
    OWNERS,
    RESOURCE_VERSION,
    SPEC,
    UID,
    Body,
    Step,
    StoredObject,
)
from etcd_dr.domain.timestamps import exact_time_document

_OF_DELETION = ("foregroundDeletion", "orphan")
TEMPLATE = Step(6, "template")
_MANUAL = Step(5, "manualSelector")
VOLUME_NAME = Step(3, "volumeName")
_CLAIM = Step(4, "claimRef")
_REFERENCE_SHAPE = {
    "kind": 1,
    "namespace": 2,
    "name": 3,
    "uid": 4,
    "apiVersion": 5,
    "resourceVersion": 6,
    "fieldPath": 7,
}
"""The fields of an object reference by name (core/v1, ObjectReference)."""
_BOUND = ("pv.kubernetes.io/bind-completed", "pv.kubernetes.io/bound-by-controller")
_PROVISIONER = frozenset({"volume.kubernetes.io/storage-provisioner", "volume.beta.kubernetes.io/storage-provisioner"})
_PROVISIONED = _PROVISIONER | {"volume.kubernetes.io/selected-node"}
_JOB_NAME = ("job-name", "batch.kubernetes.io/job-name")
_TOKEN_UID = "kubernetes.io/service-account.uid"  # noqa: S105 - the name of an annotation
_TOKEN_DATA = ("token", "ca.crt", "namespace")
_TOKEN_VOLUME = re.compile(r"kube-api-access-[a-z0-9]{5}|.+-token-[a-z0-9]{5}")
STAND_IN = "default"
_SECRETS = Step(2, "secrets")
CLUSTER_IP = Step(3, "clusterIP")
CLUSTER_IPS = Step(18, "clusterIPs")
HEALTH_PORT = Step(12, "healthCheckNodePort")
NODE_PORTS = Step(1, "ports"), Step(5, "nodePort")
_ADDRESSES = (CLUSTER_IP, CLUSTER_IPS, HEALTH_PORT)
_REFUSED_ADDRESS = re.compile(r"provided (IP|port) is |does not match the current range")
_REFUSED_FAMILY = re.compile(r"not configured (on this cluster|for dual-stack)")
Entry = Mapping[str, Any]
"""One of `managedFields`."""
_MANAGER = {"manager": 1, "operation": 2, "apiVersion": 3, "fieldsType": 6, "subresource": 8}
OURS = "etcd-dr"
"""Who manages fields that we write in nobody else's name."""
_UUID = re.compile(rb"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}")


def for_create(found: StoredObject, *, living_owners: Container[str]) -> StoredObject:
    """Return an object as it is created. `living_owners` are the uids whose references stay."""
    is_free = is_adopted(found)
    owner_uid = Step(OWNER_SHAPE["uid"], "uid")
    body = found.body.without(
        METADATA, OWNERS, which=lambda owner: is_free or owner.text(owner_uid) not in living_owners
    )
    body = body.without(METADATA, RESOURCE_VERSION)
    kept = [each for each in body.texts(METADATA, FINALIZERS) if each not in _OF_DELETION]
    if len(kept) != len(body.texts(METADATA, FINALIZERS)):
        body = body.having(METADATA, FINALIZERS, value=kept)
    return found.with_body(_OF_KIND[found.own_kind](body) if found.own_kind in _OF_KIND else body)


def as_stranger(found: StoredObject, *, token: str, namespace: str = STAND_IN) -> StoredObject:
    """Return an object under a name that nothing has, for a dry run while its own is taken, or its namespace is missing: every
    cluster has the one that stands in. `token` makes the name."""
    body = for_create(found, living_owners=()).body.having(METADATA, NAME, value=f"etcd-dr-{token}")
    if found.own_kind == "Job" and not body.is_set(SPEC, _MANUAL):  # the server adds its name, and refuses another one
        body = body.without_entries(SPEC, TEMPLATE, METADATA, LABELS, which=_JOB_NAME.__contains__)
    return found.with_body(body.having(METADATA, NAMESPACE, value=namespace) if found.namespace else body)


def _job(body: Body) -> Body:
    """Leave out the selector that the server made of the old uid, unless a person wrote it."""
    if body.is_set(SPEC, _MANUAL):
        return body
    body = body.without(SPEC, Step(4, "selector"))
    for labels in ((METADATA, LABELS), (SPEC, TEMPLATE, METADATA, LABELS)):
        body = body.without_entries(*labels, which=JOB_LABELS.__contains__)
    return body


def _claim(body: Body) -> Body:
    """Without these marks the claim is bound to its volume anew; with them it would be `Lost`."""
    return body.without_entries(METADATA, ANNOTATIONS, which=_BOUND.__contains__)


def _volume(body: Body) -> Body:
    return body.without(SPEC, _CLAIM, Step(4, "uid")).without(SPEC, _CLAIM, Step(6, "resourceVersion"))


def _secret(body: Body) -> Body:
    """The token of an old account is void: the controller fills in a new one where there is none."""
    if body.text(SECRET_TYPE) != TOKEN_TYPE:
        return body
    body = body.without_entries(METADATA, ANNOTATIONS, which=_TOKEN_UID.__eq__)
    return body.without_entries(Step(2, "data"), which=_TOKEN_DATA.__contains__)


def _account(body: Body) -> Body:
    return body.without(_SECRETS, which=lambda secret: "-token-" in secret.text(Step(3, "name")))


def _pod(body: Body) -> Body:
    """Leave out the node, and the volume of the old account's token: both are chosen anew."""

    def is_token(named: Body) -> bool:
        return _TOKEN_VOLUME.fullmatch(named.text(NAME)) is not None

    body = body.without(SPEC, Step(10, "nodeName")).without(SPEC, Step(34, "ephemeralContainers"))
    body = body.without(SPEC, Step(1, "volumes"), which=is_token)
    for containers in (Step(2, "containers"), Step(20, "initContainers")):
        body = body.without(SPEC, containers, Step(9, "volumeMounts"), which=is_token)
    return body


_OF_KIND: dict[str, Callable[[Body], Body]] = {
    "Job": _job,
    "PersistentVolume": _volume,
    "PersistentVolumeClaim": _claim,
    "Pod": _pod,
    "Secret": _secret,
    "ServiceAccount": _account,
}


def with_empty_volume(found: StoredObject) -> StoredObject:
    """Return a claim that gets a new volume, because its own is gone."""
    body = found.body.without(SPEC, VOLUME_NAME)
    return found.with_body(body.without_entries(METADATA, ANNOTATIONS, which=_PROVISIONED.__contains__))


def waits_for_volume(found: StoredObject, live: Mapping[str, Any]) -> bool:
    """Whether a claim is not bound, and the volume that it had is meant for it.

    One that gets a new volume must not be led to the old one: a volume whose claim is bound elsewhere is given to any other.
    """
    name = found.body.text(SPEC, VOLUME_NAME)
    spec = live.get("spec") or {}
    phase = (live.get("status") or {}).get("phase")
    if found.own_kind != "PersistentVolumeClaim" or not name or phase not in ("Pending", "Lost"):
        return False
    is_provisioned = not _PROVISIONER.isdisjoint(live["metadata"].get("annotations") or ())
    return bool(spec.get("volumeName") == name or not (spec.get("volumeName") or is_provisioned))


def with_new_addresses(found: StoredObject) -> StoredObject:
    """Return a Service that gets addresses and node ports that are free. One without an address stays so."""
    body = found.body
    if body.text(SPEC, _ADDRESSES[0]) != "None":
        for step in _ADDRESSES:
            body = body.without(SPEC, step)
    return found.with_body(body.without(SPEC, *NODE_PORTS))


def with_new_families(found: StoredObject) -> StoredObject:
    """Return a Service that gets new addresses of the families that a cluster has, and not of those that it had."""
    body = with_new_addresses(found).body
    return found.with_body(body.without(SPEC, Step(17, "ipFamilyPolicy")).without(SPEC, Step(19, "ipFamilies")))


def refuses_family(message: str) -> bool:
    """Whether a server refused a Service because it has no such addresses at all: IPv6, or both."""
    return _REFUSED_FAMILY.search(message) is not None


def refuses_address(message: str) -> bool:
    """Whether a server refused a Service for an address or a port: another one has it, or it is of no range of this cluster.

    It says so in a 422, and of a health check port in a 500 (tried on 1.20; 1.37: service/storage/alloc.go).
    """
    return refuses_family(message) or _REFUSED_ADDRESS.search(message) is not None


def for_replace(found: StoredObject, live: Mapping[str, Any], *, keeps_replicas: bool = False) -> StoredObject:
    """Return an object as it replaces the live one. `keeps_replicas`: an autoscaler decides how many there are."""
    metadata = live["metadata"]
    body = found.body.without(METADATA, UID)
    for step in (DELETION, Step(10, "deletionGracePeriodSeconds")):  # its deletion had begun then
        body = body.without(METADATA, step)
    body = body.having(METADATA, RESOURCE_VERSION, value=str(metadata["resourceVersion"]))
    body = body.having(METADATA, OWNERS, value=metadata.get("ownerReferences") or [], shape=OWNER_SHAPE)
    body = body.having(METADATA, FINALIZERS, value=metadata.get("finalizers") or [])
    spec = live.get("spec") or {}
    if found.own_kind == "Service":
        addresses = {spec.get("clusterIP") or "", body.text(SPEC, _ADDRESSES[0])}
        if len(addresses) == 2 and addresses.isdisjoint(("", "None")):
            body = with_new_addresses(found.with_body(body)).body  # one address is as good as another, none is not
    if keeps_replicas and "replicas" in spec:
        body = body.having(SPEC, Step(1, "replicas"), value=int(spec["replicas"]))
    if found.own_kind == "PersistentVolume":  # one whose claim has another uid is released, and its disk may be deleted
        claims = [spec["claimRef"]] if spec.get("claimRef") else []
        body = body.having(SPEC, _CLAIM, value=claims, shape=_REFERENCE_SHAPE)
    if found.own_kind == "ServiceAccount":
        said = [each.text(Step(3, "name")) for each in _account(body).parts(_SECRETS)]
        there = [each["name"] for each in live.get("secrets") or ()]
        names = dict.fromkeys([*(name for name in there if name in said or "-token-" in name), *said])
        body = body.having(_SECRETS, value=[{"name": name} for name in names], shape=_REFERENCE_SHAPE)
    return found.with_body(body)


def managed_fields(found: StoredObject) -> list[dict[str, Any]]:
    """Return who set which fields, as the API has it.

    With it a GitOps tool goes on where it was: it takes back a field that its manifest no longer has.
    """
    if found.body.is_json:
        return list((found.body.content.get("metadata") or {}).get("managedFields") or [])
    entries = []
    for part in found.body.parts(METADATA, MANAGERS):
        entry: dict[str, Any] = {
            name: text for name, number in _MANAGER.items() if (text := part.text(Step(number, name)))
        }
        if (at := part.moment(Step(4, "time"))) is not None:
            entry["time"] = exact_time_document(at)
        raw = part.text(Step(7, "fieldsV1"), Step(1, "raw"))
        entries.append({**entry, "fieldsV1": json.loads(raw) if raw else {}})
    return entries


def label_of(entry: Entry) -> tuple[object, ...]:
    """Return by what one who manages fields is known."""
    return entry.get("manager"), entry.get("operation"), entry.get("subresource")


def managers_of_both(stored: Sequence[Entry], live: Sequence[Entry]) -> list[Entry]:
    """Return who set which fields before and since: a controller that has written again counts as it did last, and we do not
    count."""
    since = [entry for entry in live if entry.get("manager") != OURS]
    known = set(map(label_of, since))
    return [*(entry for entry in stored if label_of(entry) not in known), *since]


def with_new_uids(encoded: bytes, uids: Mapping[str, str]) -> bytes:
    """Return what is sent with new uids for old ones, wherever they stand. All have 36 bytes, so every length stays right."""
    return _UUID.sub(lambda found: uids.get(found[0].decode(), found[0].decode()).encode(), encoded)
