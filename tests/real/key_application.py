"""A sample application that stores plain keys in etcd, for tests of `etcd-dr keys`."""

from __future__ import annotations

import shlex
import uuid
from base64 import b64decode, b64encode
from typing import Any

from etcd_dr.domain.keys.ranges import KeyRange
from real.peers.local_cluster import LocalCluster

ORIGINAL = {b"deleted": b"secret-1", b"changed": b"secret-2", b"same": b"secret-3"}
DAMAGED = {b"changed": b"secret-4", b"same": b"secret-3", b"new": b"secret-5"}


class Application:
    """A client that keeps its keys under its own prefix. Key names are relative to this prefix."""

    def __init__(self, cluster: LocalCluster) -> None:
        self.prefix = f"/app-{uuid.uuid4().hex[:8]}/"
        self.restore = ("keys", "restore", "--prefix", self.prefix)
        self._cluster = cluster

    def put(self, values: dict[bytes, bytes], *, lease: int = 0) -> int:
        for name, value in values.items():
            response = self._call("kv/put", key=self.prefix.encode() + name, value=value, lease=lease)
        return int(response["header"]["revision"])

    def delete(self, name_prefix: bytes = b"") -> None:
        key_range = KeyRange(self.prefix.encode() + name_prefix)
        self._call("kv/deleterange", key=key_range.start, range_end=key_range.end)

    def read(self) -> dict[bytes, bytes]:
        key_range = KeyRange(self.prefix.encode())
        response = self._call("kv/range", key=key_range.start, range_end=key_range.end)
        return {self.name_of(kv): b64decode(kv.get("value", "")) for kv in response.get("kvs", [])}

    def grant_lease(self) -> int:
        return int(self._call("lease/grant", TTL=3600)["ID"])

    def damage(self) -> int:
        """Write ORIGINAL, change it to DAMAGED, and return the revision of ORIGINAL."""
        revision = self.put(ORIGINAL)
        self.delete(b"deleted")
        self.put(DAMAGED)
        return revision

    def name_of(self, entry: dict[str, Any]) -> bytes:
        return b64decode(entry["key"]).removeprefix(self.prefix.encode())

    def _call(self, path: str, **fields: bytes | int) -> dict[str, Any]:
        body = {name: b64encode(item).decode() if isinstance(item, bytes) else item for name, item in fields.items()}
        with self._cluster.members[0].gateway(timeout_seconds=60) as gateway:
            return gateway.call(f"/v3/{path}", body)


def printed_commands(text: str, verb: str) -> list[list[str]]:
    """Return the arguments of each `etcd-dr keys VERB` command in the output."""
    return [shlex.split(line)[1:] for line in text.splitlines() if line.strip().startswith(f"etcd-dr keys {verb}")]


def numbered_keys(count: int, value: bytes) -> dict[bytes, bytes]:
    return {b"key-%03d" % number: value for number in range(count)}
