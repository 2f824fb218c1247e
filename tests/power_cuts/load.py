"""Sends random requests, one at a time, and records the state of the cluster after each acknowledgment."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from random import Random
from typing import Any

import pytest
from grpc import StatusCode

from etcd_dr.errors import EtcdError
from power_cuts.bursts import BurstClient
from power_cuts.states import KeyValue, State, read_served_state
from real.peers.local_cluster import EtcdGateway, is_transient_error, revision_of, to_base64
from real.snapshot_harness import compact_with_retries

_KEYS = [b"/data/%d/%d" % (group, number) for group in range(8) for number in range(10)]
_VALUE_SIZES = (0, 8, 40, 40, 200, 200, 700, 700, 5000, 13_000)
_LEASE_SECONDS = 86_400
_PADDING_BYTES = 1_400_000
_DOCUMENT_BYTES = 20_000
_PUTS_PER_TRANSACTION = 125
_LOCK = b"/locks/leader"
_UNKNOWN_LEASE = 1


@dataclass(frozen=True)
class Acknowledgment:
    """`index` is the Raft index of the request, or 0 if it predates a restore.

    `has_values` is false if the request keeps a stored value, so that its entry lacks the bytes.
    """

    state: State
    index: int
    is_write: bool
    has_values: bool = True


class Load:
    """`record` starts with the empty cluster. The expected states are calculated, and not read from etcd."""

    def __init__(self, random: Random) -> None:
        self.record = [Acknowledgment(State(), 0, is_write=False)]
        self._random = random
        self._compacted_revision = 0
        self._last_update: Mapping[str, Any] | None = None

    @property
    def state(self) -> State:
        return self.record[-1].state

    def find(self, state: State) -> int | None:
        """Return the position of the last acknowledgment after which the cluster had this state."""
        return next((n for n in reversed(range(len(self.record))) if self.record[n].state == state), None)

    def forget_indexes(self) -> None:
        self.record = [replace(acknowledgment, index=0) for acknowledgment in self.record]

    def send_any(self, gateway: EtcdGateway) -> None:
        weights = {
            self.put: 30,
            self._update: 25,
            self._put_same_value: 5,
            self._keep_value: 2,
            self._put_with_unknown_lease: 2,
            self._fail_update: 6,
            self._repeat_update: 4,
            self.fail_create: 8,
            self._write_several: 8,
            self._delete: 8,
            self._delete_group: 1,
            self.grant: 6,
            self._revoke: 4,
            self._compact: 2,
        }
        [send] = self._random.choices(list(weights), list(weights.values()))
        send(gateway)

    def put(self, gateway: EtcdGateway) -> None:
        key = self._random.choice(_KEYS)
        value = self._new_value()
        lease = self._random.choice([0, 0, 0, *sorted(self.state.leases)[:2]])
        self._send(gateway, "/v3/kv/put", _put(key, value, lease), self._after({key: value}, lease=lease))

    def pad_wal(self, gateway: EtcdGateway) -> None:
        """Send a large transaction that fails, so that the WAL grows but the database does not."""
        request = _conditional(_KEYS[0], self.state.revision + 1, {_KEYS[0]: self._random.randbytes(_PADDING_BYTES)})
        self._send(gateway, "/v3/kv/txn", request, self.state)

    def write_documents(self, gateway: EtcdGateway) -> None:
        """Write values of several pages that no later request changes."""
        for _ in range(2):
            key = b"/documents/%d" % self.state.revision
            value = self._random.randbytes(_DOCUMENT_BYTES)
            self._send(gateway, "/v3/kv/put", _put(key, value), self._after({key: value}))

    def write_records(self, gateway: EtcdGateway, count: int) -> None:
        """Write at least this many small keys, which no compaction removes."""
        for _ in range(0, count, _PUTS_PER_TRANSACTION):
            keys = [b"/records/%d/%d" % (self.state.revision, number) for number in range(_PUTS_PER_TRANSACTION)]
            values = {key: self._random.randbytes(16) for key in keys}
            self._send(gateway, "/v3/kv/txn", _conditional(keys[0], 0, values), self._after(values))

    def take_lock(self, gateway: EtcdGateway) -> None:
        values = {_LOCK: b"holder-a"}
        self._send(gateway, "/v3/kv/txn", _conditional(_LOCK, 0, values), self._after(values))

    def contend_for_lock(self, client: BurstClient, *, attempts: int) -> None:
        assert client.create_unless_exists(_LOCK, b"holder-b", times=attempts) == {StatusCode.OK: attempts}

    def put_as_user(self, client: BurstClient, key: bytes, *, root: BurstClient) -> None:
        value = self._new_value()
        assert client.put(key, value) == {StatusCode.OK: 1}
        self.record.append(Acknowledgment(self._after({key: value}), root.read_raft_index(), is_write=True))

    def send_rejected(self, client: BurstClient, code: StatusCode, *, times: int) -> None:
        """Try to overwrite a stored value. etcd logs each request, and rejects it when it applies the entry."""
        key = self._existing_key()
        assert client.put(key, self._similar_value(key), times=times) == {code: times}

    def fail_create(self, gateway: EtcdGateway) -> None:
        """Send "create unless it exists" for a key that exists."""
        key = self._existing_key()
        if key in self.state.keys:
            self._send(gateway, "/v3/kv/txn", _conditional(key, 0, {key: self._similar_value(key)}), self.state)

    def _put_same_value(self, gateway: EtcdGateway) -> None:
        key = self._existing_key()
        value = self._stored_value(key)
        self._send(gateway, "/v3/kv/put", _put(key, value), self._after({key: value}))

    def _keep_value(self, gateway: EtcdGateway) -> None:
        """Add a revision whose value is not in its request."""
        key = self._existing_key()
        if key in self.state.keys:
            request = {"key": to_base64(key), "ignore_value": True}
            self._send(gateway, "/v3/kv/put", request, self._after({key: self._stored_value(key)}))

    def _put_with_unknown_lease(self, gateway: EtcdGateway) -> None:
        key = self._existing_key()
        with pytest.raises(EtcdError, match="lease not found"):
            gateway.call_with_retries("/v3/kv/put", _put(key, self._similar_value(key), _UNKNOWN_LEASE))

    def _update(self, gateway: EtcdGateway) -> None:
        """Create or update a key as kube-apiserver does."""
        key = self._random.choice(_KEYS)
        values = {key: self._new_value()}
        request = _conditional(key, self._mod_revision(key), values)
        if key in self.state.keys:
            self._last_update = request
        self._send(gateway, "/v3/kv/txn", request, self._after(values))

    def _repeat_update(self, gateway: EtcdGateway) -> None:
        """Send an update again, as a client does if it has missed the response. Its condition no longer holds."""
        if self._last_update is not None:
            self._send(gateway, "/v3/kv/txn", self._last_update, self.state)

    def _fail_update(self, gateway: EtcdGateway) -> None:
        key = self._random.choice(_KEYS)
        outdated_revision = self._mod_revision(key) - 1
        self._send(gateway, "/v3/kv/txn", _conditional(key, outdated_revision, {key: self._new_value()}), self.state)

    def _write_several(self, gateway: EtcdGateway) -> None:
        deleted, *written = self._random.sample(_KEYS, 4)
        values = {key: self._new_value() for key in written}
        request = _conditional(deleted, self._mod_revision(deleted), values)
        request["success"].append({"request_delete_range": {"key": to_base64(deleted)}})
        self._send(gateway, "/v3/kv/txn", request, self._after(values, deleted=[deleted]))

    def _delete(self, gateway: EtcdGateway) -> None:
        key = self._random.choice(_KEYS)
        self._send(gateway, "/v3/kv/deleterange", {"key": to_base64(key)}, self._after({}, deleted=[key]))

    def _delete_group(self, gateway: EtcdGateway) -> None:
        prefix = self._random.choice(_KEYS)[:-1]
        request = {"key": to_base64(prefix), "range_end": to_base64(prefix + b"~")}
        deleted = [key for key in _KEYS if key.startswith(prefix)]
        self._send(gateway, "/v3/kv/deleterange", request, self._after({}, deleted=deleted))

    def grant(self, gateway: EtcdGateway) -> None:
        lease = self._random.getrandbits(62)
        expected = replace(self.state, leases=self.state.leases | {lease})
        self._send(gateway, "/v3/lease/grant", {"ID": str(lease), "TTL": _LEASE_SECONDS}, expected)

    def _revoke(self, gateway: EtcdGateway) -> None:
        if self.state.leases:
            lease = min(self.state.leases)
            attached = [key for key, record in self.state.keys.items() if record.lease == lease]
            expected = replace(self._after({}, deleted=attached), leases=self.state.leases - {lease})
            self._send(gateway, "/v3/lease/revoke", {"ID": str(lease)}, expected)

    def _compact(self, gateway: EtcdGateway) -> None:
        revision = self.state.revision - self._random.choice([0, 5, 40])
        if revision > max(1, self._compacted_revision):
            compact_with_retries(gateway, revision)
            self._compacted_revision = revision

    def _new_value(self) -> bytes:
        return self._random.randbytes(self._random.choice(_VALUE_SIZES))

    def _existing_key(self) -> bytes:
        """Return one of the changing keys, and prefer those that exist."""
        return self._random.choice([key for key in _KEYS if key in self.state.keys] or _KEYS)

    def _stored_value(self, key: bytes) -> bytes:
        return self.state.keys[key].value if key in self.state.keys else b""

    def _similar_value(self, key: bytes) -> bytes:
        """Return the stored value, or another value of the same size."""
        stored = self._stored_value(key)
        return self._random.choice([stored, self._random.randbytes(len(stored))])

    def _mod_revision(self, key: bytes) -> int:
        return self.state.keys[key].mod_revision if key in self.state.keys else 0

    def _after(self, values: Mapping[bytes, bytes], *, deleted: Collection[bytes] = (), lease: int = 0) -> State:
        revision = self.state.revision + 1
        keys = {key: record for key, record in self.state.keys.items() if key not in deleted}
        for key, value in values.items():
            previous = keys.get(key, KeyValue(b"", revision, 0, 0, 0))
            keys[key] = KeyValue(value, previous.create_revision, revision, previous.version + 1, lease)
        return self.state if keys == self.state.keys else State(revision, keys, self.state.leases)

    def _send(self, gateway: EtcdGateway, path: str, request: Mapping[str, Any], expected: State) -> None:
        while True:
            try:
                assert revision_of(gateway.call(path, request)) == expected.revision
                break
            except EtcdError as error:
                if not is_transient_error(error):
                    raise
                if read_served_state(gateway) == expected:  # An election has interrupted only the response.
                    break
        index = int(gateway.call_with_retries("/v3/maintenance/status", {})["raftIndex"])
        is_write = expected.revision > self.state.revision
        self.record.append(Acknowledgment(expected, index, is_write, has_values="ignore_value" not in request))


def _put(key: bytes, value: bytes, lease: int = 0) -> dict[str, str]:
    return {"key": to_base64(key), "value": to_base64(value), "lease": str(lease)}


def _conditional(key: bytes, mod_revision: int, values: Mapping[bytes, bytes]) -> dict[str, Any]:
    return {
        "compare": [{"key": to_base64(key), "target": "MOD", "mod_revision": str(mod_revision)}],
        "success": [{"request_put": _put(*item)} for item in values.items()],
        "failure": [{"request_range": {"key": to_base64(key)}}],
    }
