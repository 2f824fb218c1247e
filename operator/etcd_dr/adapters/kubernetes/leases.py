"""The coordination.k8s.io/v1 Leases that operator replicas use for leader election."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, datetime

from etcd_dr.adapters.kubernetes.api import KubernetesApi
from etcd_dr.adapters.kubernetes.fields import parse_time, without_empty
from etcd_dr.domain.operator.leadership import LeaseRecord, lease_name
from etcd_dr.ports.kubernetes import KubernetesObject

_GROUP_LABEL = "etcd-dr.io/leases"
_WANTED_BY = "etcd-dr.io/wanted-by"
_LEADER_STATUS = "etcd-dr.io/leader-status"
_MICRO_TIME_FORMAT = "%Y-%m-%dT%H:%M:%S.%fZ"


class KubernetesLeases:
    """Stores the operator's leader election state, using one Lease per etcd cluster.

    A label on each Lease identifies the replica group. Takeover requests (`wanted_by`) and the leader's status are
    stored in annotations, so that the Lease fields keep their standard meaning. `seconds` is the timeout for each API
    call.
    """

    def __init__(self, api: KubernetesApi, *, group: str, clusters: Iterable[str], seconds: float) -> None:
        self._api = api
        self._group = group
        self._seconds = seconds
        self._clusters = {lease_name(group, cluster): cluster for cluster in clusters}
        self._path = f"/apis/coordination.k8s.io/v1/namespaces/{api.namespace}/leases"

    def list(self) -> tuple[LeaseRecord, ...]:
        # Omit resourceVersion, so that the API server reads from etcd instead of its cache.
        listing = self._api.get(self._path, seconds=self._seconds, labelSelector=f"{_GROUP_LABEL}={self._group}")
        records = map(self._parse_lease, listing.get("items") or ())
        return tuple(record for record in records if record.cluster)

    def put(self, record: LeaseRecord) -> LeaseRecord:
        name = lease_name(self._group, record.cluster)
        metadata: KubernetesObject = {
            "name": name,
            "labels": {_GROUP_LABEL: self._group, "app.kubernetes.io/managed-by": "etcd-dr"},
        }
        if record.version:
            metadata["resourceVersion"] = record.version
        if annotations := without_empty({_WANTED_BY: record.wanted_by, _LEADER_STATUS: record.status}):
            metadata["annotations"] = annotations
        body = {
            "apiVersion": "coordination.k8s.io/v1",
            "kind": "Lease",
            "metadata": metadata,
            "spec": {
                "holderIdentity": record.holder,
                "leaseDurationSeconds": max(1, round(record.lease_seconds)),
                "leaseTransitions": record.transitions,
                "acquireTime": _micro_time(record.acquired_at),
                "renewTime": _micro_time(record.renewed_at),
            },
        }
        if not record.version:
            return self._parse_lease(self._api.create(self._path, body, seconds=self._seconds))
        return self._parse_lease(self._api.replace(f"{self._path}/{name}", body, seconds=self._seconds))

    def _parse_lease(self, document: KubernetesObject) -> LeaseRecord:
        """Convert a Lease object to a `LeaseRecord`.

        Missing fields are treated as empty, because another program may have written the Lease.
        """
        metadata: KubernetesObject = document.get("metadata") or {}
        spec: KubernetesObject = document.get("spec") or {}
        annotations: KubernetesObject = metadata.get("annotations") or {}
        return LeaseRecord(
            cluster=self._clusters.get(str(metadata.get("name")), ""),
            holder=str(spec.get("holderIdentity") or ""),
            transitions=int(spec.get("leaseTransitions") or 0),
            lease_seconds=float(spec.get("leaseDurationSeconds") or 0),
            acquired_at=parse_time(spec.get("acquireTime")),
            renewed_at=parse_time(spec.get("renewTime")),
            wanted_by=str(annotations.get(_WANTED_BY) or ""),
            status=str(annotations.get(_LEADER_STATUS) or ""),
            version=str(metadata.get("resourceVersion") or ""),
        )


def _micro_time(timestamp: datetime | None) -> str | None:
    return None if timestamp is None else timestamp.astimezone(UTC).strftime(_MICRO_TIME_FORMAT)
