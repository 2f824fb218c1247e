"""Streams a snapshot from an etcd member, with a stall timeout and a total timeout.

- If a member hangs while its TCP connection stays alive, gRPC blocks forever, even with keepalives. A watchdog thread
  therefore cancels the call after the stall timeout. The watchdog counts only the time spent waiting for a message, so
  that a slow object store is not mistaken for a stalled member.
- The total timeout is a gRPC deadline, which is propagated to the member. It includes the time that the caller spends
  processing the data, because the member keeps a read transaction open until the stream ends.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from types import TracebackType
from typing import Any, Self

import grpc

from etcd_dr.adapters.etcd.connection import (
    MemberConnection,
    Metadata,
    RpcDeadline,
)
from etcd_dr.adapters.etcd.failures import (
    broken_stream_error,
)
from etcd_dr.adapters.etcd.proto import rpc_pb2
from etcd_dr.errors import (
    Cancelled,
    EtcdDrError,
    MemberTimeout,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.etcd import SnapshotChunk


class GrpcSnapshotStream:
    """Downloads a snapshot from one member.

    The timeouts start when this object is created, but the request is not sent until iteration begins.
    """

    def __init__(self, connection: MemberConnection, *, stall_deadline: float, total_deadline: float) -> None:
        self._connection = connection
        self._stall_deadline = stall_deadline
        monotonic = connection.monotonic
        self._deadline = RpcDeadline(total_deadline, monotonic=monotonic)
        # Authentication counts toward the timeout for the first message.
        self._login_deadline = RpcDeadline(min(stall_deadline, total_deadline), monotonic=monotonic)
        self._active_deadline = self._login_deadline
        self._metadata: Metadata = ()
        self._watchdog = StallWatchdog(stall_seconds=stall_deadline, on_stall=self._cancel_call, monotonic=monotonic)
        self._lock = threading.Lock()
        self._call: Any = None
        self._received_bytes = 0
        self._is_cancelled = False

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.cancel()
        self._watchdog.stop()

    def cancel(self) -> None:
        self._is_cancelled = True
        self._cancel_call()

    def __iter__(self) -> Iterator[SnapshotChunk]:
        if self._is_cancelled:
            raise self._cancellation_error()
        self._watchdog.start()
        try:
            yield from self._chunks()
        except grpc.RpcError as error:
            raise self._translate_error(error) from error
        finally:
            self._watchdog.stop()
        if self._is_cancelled:
            raise self._cancellation_error()

    def _chunks(self) -> Iterator[SnapshotChunk]:
        watchdog = self._watchdog
        watchdog.arm()
        try:
            message = next(self._start_call(), None)
        except grpc.RpcError as error:
            if (
                self._is_cancelled
                or watchdog.has_fired
                or not self._connection.discard_stale_token(error, self._metadata)
            ):
                raise
            message = next(self._start_call(), None)
        while message is not None:
            watchdog.disarm()
            blob = message.blob
            self._received_bytes += len(blob)
            yield SnapshotChunk(blob, message.remaining_bytes)
            watchdog.arm()
            message = next(self._call, None)

    def _start_call(self) -> Any:
        self._active_deadline = self._login_deadline
        self._metadata = self._connection.metadata(self._login_deadline)
        self._active_deadline = self._deadline
        try:
            # Omit the `hasleader` header, which makes a member without a leader reject the call (etcd: interceptor.go).
            # Such a member may hold the last copy of the data.
            rpc = self._connection.call("Snapshot", self._login_deadline)
            call = rpc(rpc_pb2.SnapshotRequest(), timeout=self._deadline.remaining_seconds, metadata=self._metadata)
        except ValueError as error:
            raise self._connection.closed_error("Snapshot") from error
        with self._lock:
            self._call = call
        if self._is_cancelled or self._watchdog.has_fired:
            call.cancel()
        return call

    def _cancel_call(self) -> None:
        with self._lock:
            if self._call is not None:
                self._call.cancel()

    def _translate_error(self, error: grpc.RpcError) -> EtcdDrError:
        endpoint = self._connection.endpoint
        received_bytes = self._received_bytes
        if self._is_cancelled:
            return self._cancellation_error()
        if self._watchdog.has_fired:
            return MemberTimeout(
                f"the snapshot stream stalled for {self._stall_deadline:g} s after {received_bytes} bytes",
                subject=endpoint,
                next_step=hint(
                    "The member may be stopped, or a defragmentation may be in progress. Take the snapshot from "
                    "another member. To list the members, run:",
                    ShellCommand("etcd-dr members"),
                ),
                context={"call": "Snapshot", "reason": "stalled", "received_bytes": received_bytes},
            )
        if received_bytes and not self._connection.is_closed:
            return broken_stream_error(
                error, endpoint=endpoint, received_bytes=received_bytes, seconds=self._deadline.seconds
            )
        return self._connection.explain(error, call="Snapshot", deadline=self._active_deadline)

    def _cancellation_error(self) -> Cancelled:
        return Cancelled(
            "the snapshot stream was canceled",
            subject=self._connection.endpoint,
            context={"received_bytes": self._received_bytes},
        )


class StallWatchdog:
    """A timer that detects a stalled stream.

    If `disarm` is not called within `stall_seconds` after `arm`, a background thread calls `on_stall` once.
    """

    def __init__(self, *, stall_seconds: float, on_stall: Callable[[], None], monotonic: Callable[[], float]) -> None:
        self._stall_seconds = stall_seconds
        self._on_stall = on_stall
        self._monotonic = monotonic
        self._armed_at: float | None = None
        self._stopped = threading.Event()
        self._thread: threading.Thread | None = None
        self.has_fired = False

    def start(self) -> None:
        self._thread = threading.Thread(target=self._watch, name="snapshot-watchdog", daemon=True)
        self._thread.start()

    def arm(self) -> None:
        self._armed_at = self._monotonic()

    def disarm(self) -> None:
        self._armed_at = None

    def stop(self) -> None:
        self._stopped.set()
        if self._thread is not None and self._thread is not threading.current_thread():
            self._thread.join()

    def _watch(self) -> None:
        # A stall cannot occur before the remaining time has elapsed, so more frequent polling is unnecessary.
        remaining_seconds = self._stall_seconds
        while not self._stopped.wait(remaining_seconds):
            armed_at = self._armed_at
            remaining_seconds = (
                self._stall_seconds if armed_at is None else armed_at + self._stall_seconds - self._monotonic()
            )
            if remaining_seconds <= 0:
                self.has_fired = True
                self._on_stall()
                return
