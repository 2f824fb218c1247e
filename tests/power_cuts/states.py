"""Reads the keys and leases of a member or a database file, without any code of etcd-dr."""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from real.peers.local_cluster import EtcdGateway, revision_of, to_base64
from robustness.database import protobuf_fields, read_buckets


class KeyValue(NamedTuple):
    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease: int


@dataclass(frozen=True)
class State:
    revision: int = 1
    keys: Mapping[bytes, KeyValue] = field(default_factory=dict, repr=False)
    leases: frozenset[int] = frozenset()


def read_served_state(gateway: EtcdGateway) -> State:
    """Return the state that a member serves after a linearizable read."""
    everything = {"key": to_base64(b"\0"), "range_end": to_base64(b"\0")}
    response = gateway.call_with_retries("/v3/kv/range", everything, deadline_seconds=20)
    keys = {}
    for record in response.get("kvs", ()):
        numbers = (int(record.get(name, 0)) for name in ("create_revision", "mod_revision", "version", "lease"))
        keys[b64decode(record["key"])] = KeyValue(b64decode(record.get("value", "")), *numbers)
    leases = gateway.call_with_retries("/v3/lease/leases", {}, deadline_seconds=20).get("leases", ())
    return State(revision_of(response), keys, frozenset(int(lease["ID"]) for lease in leases))


def read_stored_state(database: bytes) -> State:
    """Return the state in the contents of an intact database file (mvccpb/kv.proto)."""
    return state_of(read_buckets(database))


def state_of(buckets: Mapping[bytes, Sequence[tuple[bytes, bytes]]]) -> State:
    revision = int.from_bytes(dict(buckets[b"meta"]).get(b"scheduledCompactRev", b"\1")[:8])
    keys = {}
    for record_key, record in buckets[b"key"]:
        revision = max(revision, int.from_bytes(record_key[:8]))
        fields = dict(protobuf_fields(record))
        if record_key.endswith(b"t") and len(record_key) == 18:
            keys.pop(fields[1], None)
        else:
            keys[fields[1]] = KeyValue(fields.get(5, b""), fields[2], fields[3], fields[4], fields.get(6, 0))
    return State(revision, keys, frozenset(int.from_bytes(lease_id) for lease_id, _ in buckets.get(b"lease", ())))
