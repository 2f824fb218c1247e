"""Selects the keys that do not belong to Kubernetes."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from etcd_dr.domain.object_keys import STANDARD_PREFIXES, ClusterKeys
from etcd_dr.domain.objects.compression import COMPRESSED_PREFIX
from etcd_dr.domain.protobuf import encode_field

_LEASE_FIELD = 6  # The last field of mvccpb.KeyValue.
_LEASED_FOLDERS = tuple(
    b"%s/%s/" % (prefix, folder)
    for prefix in STANDARD_PREFIXES
    for folder in (b"events", b"masterleases", b"peerserverleases")
)
_VALUE_MARKERS = (b"k8s\0", b"k8s:enc:", COMPRESSED_PREFIX, b'{"kind":"Event"', b'{"kind":"Endpoints"')
_HEAD_BYTES = 64  # Enough for the fields between the key and the value, and for a marker.
_COMPACTOR_KEY = b"compact_rev_key"


@dataclass(slots=True)
class LeaseSelector:
    """Collects the keys that may have one of these leases, except Kubernetes' Events and API server leases.

    It sees every record, so it searches the raw bytes instead of decoding them. It also recognizes a separate etcd
    cluster for Events, which has no namespace from which its prefix could be detected.
    """

    leases: Iterable[int]
    keys: list[bytes] = field(default_factory=list)
    kubernetes_leases: set[int] = field(default_factory=set)
    _endings: dict[int, dict[bytes, int]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        for lease in self.leases:
            ending = encode_field(_LEASE_FIELD, lease)
            self._endings.setdefault(len(ending), {})[ending] = lease

    def __call__(self, key: bytes, record: memoryview) -> bool:
        for size, endings in self._endings.items():
            if (lease := endings.get(bytes(record[-size:]))) is None:
                continue
            if not _is_kubernetes_record(key, record):
                self.keys.append(key)
                return True
            self.kubernetes_leases.add(lease)
        return False


def _is_kubernetes_record(key: bytes, record: memoryview) -> bool:
    if key.startswith(_LEASED_FOLDERS):
        return True
    head = bytes(record[len(key) : len(key) + _HEAD_BYTES])
    return any(marker in head for marker in _VALUE_MARKERS)


def outside_kubernetes(keys: Iterable[bytes], clusters: Iterable[ClusterKeys]) -> list[bytes]:
    prefixes = (*(f"{prefix}/".encode() for cluster in clusters for prefix in cluster.prefixes), *_LEASED_FOLDERS)
    return [key for key in keys if not key.startswith(prefixes) and key != _COMPACTOR_KEY]
