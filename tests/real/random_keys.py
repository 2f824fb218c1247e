"""Writes seeded random histories to a real etcd, and reads its keys with etcdctl."""

from __future__ import annotations

import json
import random
import subprocess
from base64 import b64decode
from typing import Any, NamedTuple

from real.etcd_command_line import etcdctl_environment
from real.peers.local_cluster import EtcdGateway, LocalCluster, revision_of, to_base64

_SUFFIX_PARTS = (b"a", b"b", b"/", b"\x00", b"\xff", b"\n", b"\x1b[2J", b"\\", "é".encode())


class StoredKey(NamedTuple):
    value: bytes
    lease: int
    mod_revision: int


def get_all_keys(cluster: LocalCluster, revision: int = 0) -> dict[bytes, StoredKey]:
    """Return the output of `etcdctl get --rev` for the entire key space."""
    arguments = ["get", "", "--prefix", f"--rev={revision}", "-w=json", "--dial-timeout=60s", "--command-timeout=60s"]
    output = subprocess.check_output([cluster.binaries.etcdctl, *arguments], env=etcdctl_environment(cluster))
    return {
        b64decode(item["key"]): StoredKey(b64decode(item.get("value", "")), item.get("lease", 0), item["mod_revision"])
        for item in json.loads(output).get("kvs", [])
    }


class RandomHistory:
    """Changes binary keys under `prefix`, and the keys just outside it. `end` is the first key after the prefix."""

    def __init__(self, gateway: EtcdGateway, generator: random.Random, prefix: bytes, end: bytes) -> None:
        self._gateway = gateway
        self._random = generator
        self._leases: list[int] = []
        self.prefix = prefix
        self.end = end
        suffixes = {b"".join(generator.choices(_SUFFIX_PARTS, k=generator.randint(0, 4))) for _ in range(90)}
        self.keys = sorted([prefix[:-1], end, *(prefix + suffix for suffix in suffixes)])

    def write(self, step_count: int, *, with_deletions: bool = True) -> int:
        """Run random operations and return the last revision. Leases can be revoked even without `with_deletions`."""
        weights = {self._put_one: 8, self._put_several: 4, self._put_with_lease: 2, self._revoke_lease: 1}
        if with_deletions:
            weights |= {self._delete_one: 4, self._delete_range: 2, self._put_and_delete: 3}
        for step in self._random.choices(list(weights), list(weights.values()), k=step_count):
            step()
        return self.set(self._random.choice(self.keys), self._value())

    def set(self, key: bytes, value: bytes | None) -> int:
        """Put a key, or delete it if `value` is None."""
        return self._commit({key: value})

    def delete_range(self, start: bytes, end: bytes) -> int:
        return revision_of(
            self._gateway.call("/v3/kv/deleterange", {"key": to_base64(start), "range_end": to_base64(end)})
        )

    def compact(self, revision: int) -> None:
        self._gateway.call("/v3/kv/compaction", {"revision": revision, "physical": True})

    def _value(self) -> bytes:
        return self._random.randbytes(self._random.choice([0, 1, 20, 20, 1500]))

    def _put_one(self) -> None:
        self.set(self._random.choice(self.keys), self._value())

    def _put_several(self) -> None:
        self._commit({key: self._value() for key in self._random.sample(self.keys, 4)})

    def _put_with_lease(self) -> None:
        lease = self._random.choice([1, -1]) * self._random.randrange(1, 2**63)
        self._gateway.call("/v3/lease/grant", {"ID": str(lease), "TTL": 3600})
        self._leases.append(lease)
        self._gateway.put(self._random.choice(self.keys), self._value(), lease=lease)

    def _revoke_lease(self) -> None:
        if self._leases:
            self._gateway.call("/v3/lease/revoke", {"ID": str(self._leases.pop(0))})

    def _delete_one(self) -> None:
        self.set(self._random.choice(self.keys), None)

    def _delete_range(self) -> None:
        start = self._random.randrange(len(self.keys) - 10)
        self.delete_range(self.keys[start], self.keys[start + 10])

    def _put_and_delete(self) -> None:
        self._commit({key: self._random.choice([None, self._value()]) for key in self._random.sample(self.keys, 4)})

    def _commit(self, values: dict[bytes, bytes | None]) -> int:
        operations: list[dict[str, Any]] = []
        for key, value in values.items():
            if value is None:
                operations.append({"request_delete_range": {"key": to_base64(key)}})
            else:
                operations.append({"request_put": {"key": to_base64(key), "value": to_base64(value)}})
        return revision_of(self._gateway.call("/v3/kv/txn", {"success": operations}))
