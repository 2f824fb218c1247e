"""Sends key requests to any working member of one cluster.

- The first request queries all endpoints. It fails if none responds, or if they belong to different clusters.
- A member's cluster ID is checked before the member is used, and again after each failure.
- The check reads a key that the caller is about to access, so it requires no additional permission.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from etcd_dr.adapters.context import CancellablePause
from etcd_dr.adapters.etcd.connection import MemberConnection
from etcd_dr.adapters.etcd.keys_errors import is_transient, mixed_clusters_error
from etcd_dr.adapters.etcd.proto import rpc_pb2
from etcd_dr.concurrency import DaemonThreadPool
from etcd_dr.errors import AccessDenied, EtcdError, TlsRefused
from etcd_dr.ports.context import Context, raise_if_cancelled

_MIN_TRANSFER_SECONDS = 30.0
_RETRY_SECONDS = 20.0
_FIRST_BACKOFF_SECONDS = 0.05
_MAX_BACKOFF_SECONDS = 1.0


class ClusterConnection:
    """A thread-safe connection that fails over between members. The caller closes the members' connections."""

    def __init__(self, members: Sequence[MemberConnection], context: Context, *, timeout_seconds: float) -> None:
        self.context = context
        self.member_count = len(members)
        self.transfer_seconds = max(timeout_seconds, _MIN_TRANSFER_SECONDS)
        self._timeout_seconds = timeout_seconds
        self._members = list(members)
        self._is_verified = False
        self._endpoints_by_cluster: dict[int, str] = {}
        self._lock = threading.RLock()

    @property
    def endpoint(self) -> str:
        return self._members[0].endpoint

    def request(self, call: str, request: Any, *, key: bytes) -> Any:
        """Send a request that is safe to repeat. `key` is any key that the request accesses."""
        retries = FailoverRetries(self, key)
        while True:
            with retries.attempt() as member:
                return self.send(member, call, request, key=key)

    def send(self, member: MemberConnection, call: str, request: Any, *, key: bytes) -> Any:
        """Send a request to one member, without failover."""
        if not (self._is_verified and member is self._members[0]):
            self._check_cluster(member, self._read_cluster_id(member, key))
            with self._lock:
                self._is_verified |= member is self._members[0]
        response = member.request(call, request, self.transfer_seconds)
        self._check_cluster(member, response.header.cluster_id)
        return response

    def current_member(self, key: bytes) -> MemberConnection:
        raise_if_cancelled(self.context.cancellation)
        with self._lock:
            if not self._endpoints_by_cluster:
                self._identify_cluster(key)
            return self._members[0]

    def fail_over(self, failed_member: MemberConnection) -> None:
        with self._lock:
            if failed_member is self._members[0]:  # Another thread may already have failed over.
                self._is_verified = False
                self._members = [*self._members[1:], failed_member]

    def _identify_cluster(self, key: bytes) -> None:
        with DaemonThreadPool() as pool:
            futures = {member: pool.submit(self._read_cluster_id, member, key) for member in self._members}
        raise_if_cancelled(self.context.cancellation)
        errors = {member: error for member, future in futures.items() if (error := future.exception())}
        for error in errors.values():
            if isinstance(error, AccessDenied) and not _may_succeed_elsewhere(error):
                raise error
        if len(errors) == self.member_count:
            raise errors[self._members[0]]
        for member, future in futures.items():
            if member not in errors:
                self._check_cluster(member, future.result())
        self._members = sorted(self._members, key=lambda member: member in errors)
        self._is_verified = True

    def _read_cluster_id(self, member: MemberConnection, key: bytes) -> int:
        request = rpc_pb2.RangeRequest(key=key, count_only=True, serializable=True)
        return int(member.request("Range", request, self._timeout_seconds).header.cluster_id)

    def _check_cluster(self, member: MemberConnection, cluster_id: int) -> None:
        with self._lock:
            self._endpoints_by_cluster.setdefault(cluster_id, member.endpoint)
            if len(self._endpoints_by_cluster) > 1:
                self._is_verified = False
                raise mixed_clusters_error(self._endpoints_by_cluster)


class FailoverRetries:
    """The retry state of one operation. Every member is tried, and transient failures are retried for 20 seconds."""

    def __init__(self, cluster: ClusterConnection, key: bytes) -> None:
        self._cluster = cluster
        self._key = key
        self._errors: list[EtcdError] = []
        self._gives_up_at = 0.0

    def reset(self) -> None:
        """Forget earlier failures after the operation has made progress."""
        self._errors.clear()

    @contextmanager
    def attempt(self) -> Iterator[MemberConnection]:
        """Provide the member to use, and suppress its error if the caller should try again."""
        member = self._cluster.current_member(self._key)
        try:
            yield member
        except EtcdError as error:
            raise_if_cancelled(self._cluster.context.cancellation)
            if member.is_closed or not _may_succeed_elsewhere(error):
                raise
            self._cluster.fail_over(member)
            self._back_off(error)

    def _back_off(self, error: EtcdError) -> None:
        context = self._cluster.context
        member_count = self._cluster.member_count
        if not self._errors:
            self._gives_up_at = context.clock.monotonic() + _RETRY_SECONDS
        self._errors.append(error)
        rounds, remainder = divmod(len(self._errors), member_count)
        if remainder:
            return
        transient_errors = [recent for recent in self._errors[-member_count:] if is_transient(recent)]
        if not transient_errors:
            raise error
        if context.clock.monotonic() >= self._gives_up_at:
            raise transient_errors[0]
        CancellablePause(context.cancellation)(min(_FIRST_BACKOFF_SECONDS * rounds**2, _MAX_BACKOFF_SECONDS))


def _may_succeed_elsewhere(error: EtcdError) -> bool:
    return is_transient(error) or isinstance(error, TlsRefused) or error.context.get("reason") == "learner"
