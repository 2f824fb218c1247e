"""Generates a mixed write load on a real etcd cluster from a background thread.

The load consists of puts of up to 9 KB (occasionally 256 KiB), deletes, range deletes, transactions, lease operations
and optional compactions. The seed determines the order of the operations, but not their revisions.

After a member failure or a leader election, the writer reconnects to a running member. Any other error stops the load.
"""

from __future__ import annotations

import random
import threading
from collections.abc import Callable
from types import TracebackType
from typing import Any, Self

from etcd_dr.errors import EtcdError
from real.peers.local_cluster import EtcdGateway, LocalCluster, is_transient_error, revision_of, to_base64

EXPIRING_LEASE_SECONDS = 2
"""The TTL of the leases that expire during a test. The other leases last for an hour."""
_LARGE_BYTES = 256 * 1024


class LoadWriter:
    """A context manager that writes until the block exits, and then raises any error from the background thread.

    `keys` limits the number of distinct keys. If `retained_revisions` is set, the writer occasionally compacts the
    history to that many revisions. Allow a margin: a busy machine writes about 50 revisions in 0.1 s, and can pause the
    test for longer than that.
    """

    def __init__(
        self, cluster: LocalCluster, *, seed: int, keys: int = 300, retained_revisions: int | None = None
    ) -> None:
        self._cluster = cluster
        self._random = random.Random(seed)
        self._keys = keys
        self._retained_revisions = retained_revisions
        self._leases: list[str] = []
        self._stop_requested = threading.Event()
        self._progress = threading.Condition()
        self._failure: Exception | None = None
        self._thread = threading.Thread(target=self._run, name=f"load-{seed}", daemon=True)
        self.operations = 0
        self.compactions = 0
        self.revision = 0
        self._weighted_operations: list[tuple[Callable[[EtcdGateway], Any], int]] = [
            (self._put, 50),
            (self._put_large, 1),
            (self._delete, 10),
            (self._delete_range, 2),
            (self._transact, 20),
            (self._grant, 3),
            (self._put_with_lease, 10),
            (self._revoke, 1),
            (self._compact, 0 if retained_revisions is None else 2),
        ]

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._stop_requested.set()
        self._thread.join(30)
        if self._failure is not None and error is None:
            raise self._failure

    def wait_for(self, operations: int, *, deadline_seconds: float = 60.0) -> int:
        """Wait for this many more operations, and return the revision. Raises the error that stopped the load."""
        target = self.operations + operations
        return self._wait(lambda: self.operations >= target, deadline_seconds)

    def wait_until_compacted(self, *, deadline_seconds: float = 180.0) -> int:
        """Wait for this writer's first compaction, and return the revision."""
        return self._wait(lambda: self.compactions > 0, deadline_seconds)

    def _wait(self, condition: Callable[[], bool], deadline_seconds: float) -> int:
        with self._progress:
            is_met = self._progress.wait_for(lambda: condition() or self._failure is not None, deadline_seconds)
        if self._failure is not None:
            raise self._failure
        if not is_met:
            raise TimeoutError(
                f"timed out after {deadline_seconds:g} s "
                f"with {self.operations} operations and {self.compactions} compactions"
            )
        return self.revision

    def _run(self) -> None:
        try:
            while not self._stop_requested.is_set():
                self._write_through_one_member()
        except Exception as failure:  # noqa: BLE001 - wait_for and __exit__ raise it in the test's thread
            self._failure = failure
            with self._progress:
                self._progress.notify_all()

    def _write_through_one_member(self) -> None:
        running = [member for member in self._cluster.members if member.is_running and not member.is_learner]
        if not running:
            self._stop_requested.wait(0.05)
            return
        operations = [operation for operation, _ in self._weighted_operations]
        weights = [weight for _, weight in self._weighted_operations]
        with self._random.choice(running).gateway() as gateway:
            try:
                while not self._stop_requested.is_set():
                    [operation] = self._random.choices(operations, weights)
                    self._record(operation(gateway))
            except EtcdError as failure:
                if not is_transient_error(failure):
                    raise
                self._stop_requested.wait(0.05)

    def _record(self, response: dict[str, Any] | None) -> None:
        with self._progress:
            if response is not None:
                self.revision = max(self.revision, revision_of(response))
            self.operations += 1
            self._progress.notify_all()

    def _key(self) -> bytes:
        return b"/load/%05d" % self._random.randrange(self._keys)

    def _value(self, max_bytes: int = 9000) -> bytes:
        # Most values are small, like Kubernetes objects. Random bytes make them incompressible.
        return self._random.randbytes(int(max_bytes * self._random.random() ** 3))

    def _put(self, gateway: EtcdGateway) -> dict[str, Any]:
        return gateway.call("/v3/kv/put", {"key": to_base64(self._key()), "value": to_base64(self._value())})

    def _put_large(self, gateway: EtcdGateway) -> dict[str, Any]:
        value = self._random.randbytes(_LARGE_BYTES)
        return gateway.call("/v3/kv/put", {"key": to_base64(b"/load/large"), "value": to_base64(value)})

    def _delete(self, gateway: EtcdGateway) -> dict[str, Any]:
        return gateway.call("/v3/kv/deleterange", {"key": to_base64(self._key())})

    def _delete_range(self, gateway: EtcdGateway) -> dict[str, Any]:
        first = self._random.randrange(self._keys)
        start = b"/load/%05d" % first
        end = b"/load/%05d" % (first + 5)
        return gateway.call("/v3/kv/deleterange", {"key": to_base64(start), "range_end": to_base64(end)})

    def _transact(self, gateway: EtcdGateway) -> dict[str, Any]:
        # etcd rejects a transaction that writes a key twice, so sample without replacement.
        numbers = self._random.sample(range(self._keys), 5)
        puts = [
            {"requestPut": {"key": to_base64(b"/load/%05d" % number), "value": to_base64(self._value(500))}}
            for number in numbers[:4]
        ]
        removal = {"requestDeleteRange": {"key": to_base64(b"/load/%05d" % numbers[4])}}
        return gateway.call("/v3/kv/txn", {"success": [*puts, removal]})

    def _grant(self, gateway: EtcdGateway) -> dict[str, Any]:
        response = gateway.call("/v3/lease/grant", {"TTL": str(self._random.choice([EXPIRING_LEASE_SECONDS, 3600]))})
        self._leases.append(str(response["ID"]))
        return response

    def _put_with_lease(self, gateway: EtcdGateway) -> dict[str, Any] | None:
        if not self._leases:
            return None
        lease = self._random.choice(self._leases)
        body = {"key": to_base64(self._key()), "value": to_base64(self._value(500)), "lease": lease}
        return self._ignore_expired_lease(lease, lambda: gateway.call("/v3/kv/put", body))

    def _revoke(self, gateway: EtcdGateway) -> dict[str, Any] | None:
        if not self._leases:
            return None
        lease = self._leases.pop(self._random.randrange(len(self._leases)))
        return self._ignore_expired_lease(lease, lambda: gateway.call("/v3/lease/revoke", {"ID": lease}))

    def _ignore_expired_lease(self, lease: str, call: Callable[[], dict[str, Any]]) -> dict[str, Any] | None:
        """Run a call that uses a lease. Return None if the lease has expired, which is expected."""
        try:
            return call()
        except EtcdError as error:
            if "lease not found" not in error.message:
                raise
            if lease in self._leases:
                self._leases.remove(lease)
            return None

    def _compact(self, gateway: EtcdGateway) -> dict[str, Any] | None:
        assert self._retained_revisions is not None
        revision = self.revision - self._retained_revisions
        if revision <= 10:
            return None
        try:
            response = gateway.call("/v3/kv/compaction", {"revision": str(revision)})
        except EtcdError as error:
            # Another writer may already have compacted past this revision.
            if "has been compacted" not in error.message:
                raise
            return None
        self.compactions += 1
        return response
