"""Prepares stored objects for create and replace requests to the API server.

Fields are removed if the server would reject them or if they would cause a controller to delete the restored object.
The server itself sets a new object's UID, timestamps and status.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Container, Mapping, Sequence
from typing import Any

from etcd_dr.domain.objects.body import ObjectBody, ObjectField
from etcd_dr.domain.objects.rules import JOB_LABELS, SECRET_TYPE, TOKEN_TYPE, is_adopted
from etcd_dr.domain.objects.stored import (
    ANNOTATIONS,
    DELETION_TIMESTAMP,
    FINALIZERS,
    LABELS,
    MANAGED_FIELDS,
    METADATA,
    NAME,
    NAMESPACE,
    OWNER_REFERENCE_FIELDS,
    OWNERS,
    RESOURCE_VERSION,
    SPEC,
    UID,
    StoredObject,
)
from etcd_dr.domain.timestamps import format_rfc3339_exact

_DELETION_FINALIZERS = ("foregroundDeletion", "orphan")
TEMPLATE = ObjectField(6, "template")
_MANUAL_SELECTOR = ObjectField(5, "manualSelector")
VOLUME_NAME = ObjectField(3, "volumeName")
_CLAIM_REF = ObjectField(4, "claimRef")
_REFERENCE_FIELDS = {
    "kind": 1,
    "namespace": 2,
    "name": 3,
    "uid": 4,
    "apiVersion": 5,
    "resourceVersion": 6,
    "fieldPath": 7,
}
"""Protobuf field numbers of core/v1 ObjectReference."""
_BINDING_ANNOTATIONS = ("pv.kubernetes.io/bind-completed", "pv.kubernetes.io/bound-by-controller")
_PROVISIONER = frozenset({"volume.kubernetes.io/storage-provisioner", "volume.beta.kubernetes.io/storage-provisioner"})
_PROVISIONED = _PROVISIONER | {"volume.kubernetes.io/selected-node"}
_JOB_NAME = ("job-name", "batch.kubernetes.io/job-name")
_TOKEN_UID = "kubernetes.io/service-account.uid"  # noqa: S105 - an annotation name, not a secret
_TOKEN_DATA = ("token", "ca.crt", "namespace")
_TOKEN_VOLUME = re.compile(r"kube-api-access-[a-z0-9]{5}|.+-token-[a-z0-9]{5}")
FALLBACK_NAMESPACE = "default"
_SECRETS = ObjectField(2, "secrets")
CLUSTER_IP = ObjectField(3, "clusterIP")
CLUSTER_IPS = ObjectField(18, "clusterIPs")
HEALTH_PORT = ObjectField(12, "healthCheckNodePort")
NODE_PORTS = ObjectField(1, "ports"), ObjectField(5, "nodePort")
_ADDRESSES = (CLUSTER_IP, CLUSTER_IPS, HEALTH_PORT)
_ADDRESS_ERROR = re.compile(r"provided (IP|port) is |does not match the current range")
_IP_FAMILY_ERROR = re.compile(r"not configured (on this cluster|for dual-stack)")
ManagedFieldsEntry = Mapping[str, Any]
_MANAGER_FIELDS = {"manager": 1, "operation": 2, "apiVersion": 3, "fieldsType": 6, "subresource": 8}
FIELD_MANAGER = "etcd-dr"
"""The field manager name for writes that etcd-dr does not make on behalf of another manager."""
_UUID = re.compile(rb"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}")


def prepare_for_create(obj: StoredObject, *, live_owner_uids: Container[str]) -> StoredObject:
    will_be_adopted = is_adopted(obj)
    owner_uid = ObjectField(OWNER_REFERENCE_FIELDS["uid"], "uid")
    body = obj.body.without(
        METADATA, OWNERS, predicate=lambda owner: will_be_adopted or owner.text(owner_uid) not in live_owner_uids
    )
    body = body.without(METADATA, RESOURCE_VERSION)
    finalizers = [finalizer for finalizer in body.texts(METADATA, FINALIZERS) if finalizer not in _DELETION_FINALIZERS]
    if len(finalizers) != len(body.texts(METADATA, FINALIZERS)):
        body = body.with_value(METADATA, FINALIZERS, value=finalizers)
    return obj.with_body(_PREPARERS_BY_KIND[obj.builtin_kind](body) if obj.builtin_kind in _PREPARERS_BY_KIND else body)


def with_temporary_name(obj: StoredObject, *, token: str, namespace: str = FALLBACK_NAMESPACE) -> StoredObject:
    """Return a copy of the object with the temporary name `etcd-dr-<token>`, for use in a dry run.

    A namespaced object is also moved to `namespace`. The copy is needed if the original name is already taken or the
    original namespace does not exist.
    """
    body = prepare_for_create(obj, live_owner_uids=()).body.with_value(METADATA, NAME, value=f"etcd-dr-{token}")
    if obj.builtin_kind == "Job" and not body.is_true(SPEC, _MANUAL_SELECTOR):
        # The API server rejects job-name labels that differ from the Job's name, and adds them if they are missing.
        body = body.without_entries(SPEC, TEMPLATE, METADATA, LABELS, predicate=_JOB_NAME.__contains__)
    return obj.with_body(body.with_value(METADATA, NAMESPACE, value=namespace) if obj.namespace else body)


def _prepare_job(body: ObjectBody) -> ObjectBody:
    if body.is_true(SPEC, _MANUAL_SELECTOR):
        return body
    body = body.without(SPEC, ObjectField(4, "selector"))
    for labels in ((METADATA, LABELS), (SPEC, TEMPLATE, METADATA, LABELS)):
        body = body.without_entries(*labels, predicate=JOB_LABELS.__contains__)
    return body


def _prepare_pvc(body: ObjectBody) -> ObjectBody:
    """Remove the binding annotations, so that the PVC binds to its volume again instead of becoming `Lost`."""
    return body.without_entries(METADATA, ANNOTATIONS, predicate=_BINDING_ANNOTATIONS.__contains__)


def _prepare_volume(body: ObjectBody) -> ObjectBody:
    return body.without(SPEC, _CLAIM_REF, ObjectField(4, "uid")).without(
        SPEC, _CLAIM_REF, ObjectField(6, "resourceVersion")
    )


def _prepare_secret(body: ObjectBody) -> ObjectBody:
    """Remove the old service account token, which is now invalid, so that the token controller issues a new one."""
    if body.text(SECRET_TYPE) != TOKEN_TYPE:
        return body
    body = body.without_entries(METADATA, ANNOTATIONS, predicate=_TOKEN_UID.__eq__)
    return body.without_entries(ObjectField(2, "data"), predicate=_TOKEN_DATA.__contains__)


def _prepare_service_account(body: ObjectBody) -> ObjectBody:
    return body.without(_SECRETS, predicate=lambda secret: "-token-" in secret.text(ObjectField(3, "name")))


def _prepare_pod(body: ObjectBody) -> ObjectBody:
    """Remove the node assignment, ephemeral containers and token volume, which are specific to the old pod."""

    def is_token(volume: ObjectBody) -> bool:
        return _TOKEN_VOLUME.fullmatch(volume.text(NAME)) is not None

    body = body.without(SPEC, ObjectField(10, "nodeName")).without(SPEC, ObjectField(34, "ephemeralContainers"))
    body = body.without(SPEC, ObjectField(1, "volumes"), predicate=is_token)
    for containers in (ObjectField(2, "containers"), ObjectField(20, "initContainers")):
        body = body.without(SPEC, containers, ObjectField(9, "volumeMounts"), predicate=is_token)
    return body


_PREPARERS_BY_KIND: dict[str, Callable[[ObjectBody], ObjectBody]] = {
    "Job": _prepare_job,
    "PersistentVolume": _prepare_volume,
    "PersistentVolumeClaim": _prepare_pvc,
    "Pod": _prepare_pod,
    "Secret": _prepare_secret,
    "ServiceAccount": _prepare_service_account,
}


def with_empty_volume(obj: StoredObject) -> StoredObject:
    body = obj.body.without(SPEC, VOLUME_NAME)
    return obj.with_body(body.without_entries(METADATA, ANNOTATIONS, predicate=_PROVISIONED.__contains__))


def waits_for_volume(obj: StoredObject, live: Mapping[str, Any]) -> bool:
    """Return whether the live PVC is unbound and should be bound to its original volume.

    Returns False if a new volume is already being provisioned for the PVC. Reserving the original volume would be
    unsafe in that case, because once the PVC is bound to the new volume, Kubernetes could assign the original volume to
    any other PVC.
    """
    name = obj.body.text(SPEC, VOLUME_NAME)
    spec = live.get("spec") or {}
    phase = (live.get("status") or {}).get("phase")
    if obj.builtin_kind != "PersistentVolumeClaim" or not name or phase not in ("Pending", "Lost"):
        return False
    is_provisioned = not _PROVISIONER.isdisjoint(live["metadata"].get("annotations") or ())
    return bool(spec.get("volumeName") == name or not (spec.get("volumeName") or is_provisioned))


def with_new_addresses(obj: StoredObject) -> StoredObject:
    """Clear a Service's cluster IPs and node ports so that new ones are allocated."""
    body = obj.body
    if body.text(SPEC, CLUSTER_IP) != "None":
        for step in _ADDRESSES:
            body = body.without(SPEC, step)
    return obj.with_body(body.without(SPEC, *NODE_PORTS))


def with_new_families(obj: StoredObject) -> StoredObject:
    """Clear a Service's addresses and IP families so that the target cluster's defaults apply."""
    body = with_new_addresses(obj).body
    return obj.with_body(
        body.without(SPEC, ObjectField(17, "ipFamilyPolicy")).without(SPEC, ObjectField(19, "ipFamilies"))
    )


def is_ip_family_error(message: str) -> bool:
    return _IP_FAMILY_ERROR.search(message) is not None


def is_address_error(message: str) -> bool:
    """Return whether an API error means that a Service's IP or port is already allocated or out of range.

    This matches on the error message because the HTTP status varies. It is normally 422, but 500 for a health check
    port (observed on Kubernetes 1.20; for 1.37, see service/storage/alloc.go).
    """
    return is_ip_family_error(message) or _ADDRESS_ERROR.search(message) is not None


def prepare_for_replace(obj: StoredObject, live: Mapping[str, Any], *, keeps_replicas: bool = False) -> StoredObject:
    """Prepare a stored object to overwrite its live counterpart.

    The live owners, finalizers, volume claim reference and service account tokens are preserved, because the stored
    values may refer to deleted objects. Set `keeps_replicas` if an autoscaler controls the replica count.
    """
    metadata = live["metadata"]
    body = obj.body.without(METADATA, UID)
    for step in (
        DELETION_TIMESTAMP,
        ObjectField(10, "deletionGracePeriodSeconds"),
    ):  # the stored object may have been terminating
        body = body.without(METADATA, step)
    body = body.with_value(METADATA, RESOURCE_VERSION, value=str(metadata["resourceVersion"]))
    body = body.with_value(
        METADATA, OWNERS, value=metadata.get("ownerReferences") or [], field_numbers=OWNER_REFERENCE_FIELDS
    )
    body = body.with_value(METADATA, FINALIZERS, value=metadata.get("finalizers") or [])

    spec = live.get("spec") or {}
    if obj.builtin_kind == "Service":
        addresses = {spec.get("clusterIP") or "", body.text(SPEC, CLUSTER_IP)}
        # A different cluster IP is acceptable, but a change to or from a headless Service is not.
        if len(addresses) == 2 and addresses.isdisjoint(("", "None")):
            body = with_new_addresses(obj.with_body(body)).body
    if keeps_replicas and "replicas" in spec:
        body = body.with_value(SPEC, ObjectField(1, "replicas"), value=int(spec["replicas"]))
    if obj.builtin_kind == "PersistentVolume":
        # An outdated UID in `claimRef` would release the volume, and its disk could then be deleted.
        claims = [spec["claimRef"]] if spec.get("claimRef") else []
        body = body.with_value(SPEC, _CLAIM_REF, value=claims, field_numbers=_REFERENCE_FIELDS)
    if obj.builtin_kind == "ServiceAccount":
        stored_names = [
            secret.text(ObjectField(3, "name")) for secret in _prepare_service_account(body).parts(_SECRETS)
        ]
        live_names = [secret["name"] for secret in live.get("secrets") or ()]
        names = dict.fromkeys(
            [*(name for name in live_names if name in stored_names or "-token-" in name), *stored_names]
        )
        body = body.with_value(_SECRETS, value=[{"name": name} for name in names], field_numbers=_REFERENCE_FIELDS)
    return obj.with_body(body)


def managed_fields(obj: StoredObject) -> list[dict[str, Any]]:
    """Return the object's `managedFields` in JSON form.

    Restoring these entries lets a GitOps tool continue to prune fields that are removed from its manifests.
    """
    if obj.body.is_json:
        return list((obj.body.content.get("metadata") or {}).get("managedFields") or [])
    entries = []
    for part in obj.body.parts(METADATA, MANAGED_FIELDS):
        entry: dict[str, Any] = {
            name: text for name, number in _MANAGER_FIELDS.items() if (text := part.text(ObjectField(number, name)))
        }
        if (at := part.timestamp(ObjectField(4, "time"))) is not None:
            entry["time"] = format_rfc3339_exact(at)
        raw = part.text(ObjectField(7, "fieldsV1"), ObjectField(1, "raw"))
        entries.append({**entry, "fieldsV1": json.loads(raw) if raw else {}})
    return entries


def field_manager_key(entry: ManagedFieldsEntry) -> tuple[object, ...]:
    return entry.get("manager"), entry.get("operation"), entry.get("subresource")


def merge_managed_fields(
    stored: Sequence[ManagedFieldsEntry], live: Sequence[ManagedFieldsEntry]
) -> list[ManagedFieldsEntry]:
    current = [entry for entry in live if entry.get("manager") != FIELD_MANAGER]
    current_keys = set(map(field_manager_key, current))
    return [*(entry for entry in stored if field_manager_key(entry) not in current_keys), *current]


def replace_uids(encoded: bytes, uids: Mapping[str, str]) -> bytes:
    """Replace old UIDs with new ones throughout an encoded object.

    Every UID is 36 bytes long, so protobuf length prefixes remain valid.
    """
    return _UUID.sub(lambda match: uids.get(match[0].decode(), match[0].decode()).encode(), encoded)
