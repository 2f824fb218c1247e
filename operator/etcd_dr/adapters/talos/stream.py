"""Streaming downloads from a Talos node.

- The event loop thread reads messages and passes them to the consumer thread in 256 KiB batches, because passing each 1
  KiB message separately would take longer than reading it. Only the first message is passed immediately.
- Reading pauses when a few MiB are queued, and HTTP/2 flow control then slows down the node.
- The stall timeout counts only the time spent waiting for the node, not the time spent waiting for the consumer.
- If the download fails, the consumer receives all earlier batches before the error is raised.
- `BulkSource` reads directly from grpclib's private buffer, because grpclib's per-message overhead accounts for a third
  of the processing time. If the installed grpclib does not have that buffer, messages are read one at a time. A test
  checks that both methods return the same data.
"""

from __future__ import annotations

import asyncio
import sys
import threading
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import Future
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from types import TracebackType
from typing import Any, Self

from google.protobuf.message import DecodeError
from grpclib.client import Stream, UnaryStreamMethod
from grpclib.exceptions import GRPCError, ProtocolError

from etcd_dr.adapters.loop_thread import LoopClosed
from etcd_dr.adapters.talos.connection import (
    CALL_ERRORS,
    ForwardedError,
    NodeConnection,
    RawChunk,
    decode_chunk,
    error_detail,
)
from etcd_dr.errors import Cancelled, EtcdDrError, EtcdError, MemberTimeout, StreamBroken
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.etcd import SnapshotChunk

_HEADER_BYTES = 5  # a compression flag and the length (gRPC over HTTP/2: Length-Prefixed-Message)
_MAX_MESSAGE_BYTES = 64 << 20
_SWITCH_INTERVAL_SECONDS = 0.0005
_lock = threading.Lock()
_open_streams = 0
_original_interval = 0.0
_BATCH_BYTES = 256 << 10
_MAX_QUEUED_BYTES = 4 << 20


class BrokenFraming(ProtocolError):
    """The stream was truncated in the middle of a message, or it does not use supported gRPC framing."""


class GrpcMessageSplitter:
    def __init__(self) -> None:
        self._remainder = b""

    def feed(self, data: bytes) -> list[bytes]:
        buffer = self._remainder + data if self._remainder else data
        messages = []
        offset = 0
        size = len(buffer)
        while size - offset >= _HEADER_BYTES:
            length = int.from_bytes(buffer[offset + 1 : offset + _HEADER_BYTES], "big")
            if buffer[offset] or length > _MAX_MESSAGE_BYTES:
                raise BrokenFraming("unsupported gRPC message (compressed or too large)")
            end = offset + _HEADER_BYTES + length
            if end > size:
                break
            messages.append(buffer[offset + _HEADER_BYTES : end])
            offset = end
        self._remainder = buffer[offset:]
        return messages

    def finish(self) -> None:
        if self._remainder:
            raise BrokenFraming("the stream ended in the middle of a message")


@dataclass(frozen=True, slots=True)
class BulkSource:
    """Direct access to grpclib's receive buffer for one stream.

    `acknowledge` reports consumed bytes to HTTP/2 flow control. `guard` interrupts a wait if the connection is lost.
    """

    queue: asyncio.Queue[Any]
    acknowledge: Callable[[int], None]
    guard: AbstractContextManager[Any]

    async def take(self) -> bytes | None:
        with self.guard:
            first = await self.queue.get()
        if not first.ack_size:
            return None

        chunks = [first.data]
        acknowledged = first.ack_size
        while not self.queue.empty():
            item = self.queue.get_nowait()
            if not item.ack_size:
                self.queue.put_nowait(item)  # leave the end-of-stream marker for the next call
                break
            chunks.append(item.data)
            acknowledged += item.ack_size
        self.acknowledge(acknowledged)
        return b"".join(chunks) if len(chunks) > 1 else chunks[0]


def bulk_source(stream: Stream[Any, Any]) -> BulkSource | None:
    """Return a stream's receive buffer, or None if it cannot be accessed safely.

    The stream's initial metadata must already have been received.
    """
    inner = getattr(stream, "_stream", None)
    buffer = getattr(inner, "buffer", None)
    queue = getattr(buffer, "_unacked", None)
    acknowledge = getattr(buffer, "_ack_callback", None)
    guard = getattr(stream, "_wrapper", None)
    is_untouched = getattr(buffer, "_acked_size", None) == 0
    if isinstance(queue, asyncio.Queue) and callable(acknowledge) and guard is not None and is_untouched:
        return BulkSource(queue, acknowledge, guard)
    return None


@contextmanager
def short_switch_interval() -> Iterator[None]:
    """Shorten the interpreter's thread switch interval until the last open stream closes.

    A stream keeps the event loop thread busy in Python code. The threads that hash, compress and write the data need
    the GIL briefly but often, and by default they wait up to 5 ms each time. A 0.5 ms interval removes this bottleneck
    at no measurable cost (tests/bench/bench_talos.py).
    """
    global _open_streams, _original_interval  # noqa: PLW0603 - the switch interval is process-wide
    with _lock:
        if _open_streams == 0:
            _original_interval = sys.getswitchinterval()
            sys.setswitchinterval(min(_original_interval, _SWITCH_INTERVAL_SECONDS))
        _open_streams += 1
    try:
        yield
    finally:
        with _lock:
            _open_streams -= 1
            if _open_streams == 0:
                sys.setswitchinterval(_original_interval)


class TalosStream:
    """A `SnapshotStream` implementation for Talos calls that stream `common.Data` messages."""

    def __init__(
        self,
        connection: NodeConnection,
        call: str,
        request: Any,
        *,
        stall_deadline: float,
        total_deadline: float,
        in_bulk: bool = True,
    ) -> None:
        self._connection = connection
        self._in_bulk = in_bulk
        self._call = call
        self._request = request
        self._stall_deadline = stall_deadline
        self._total_deadline = total_deadline
        self._expires_at = connection.clock.monotonic() + total_deadline
        self._queue = _BatchQueue()
        self._reader: Future[None] | None = None
        self._received_bytes = 0
        self._is_cancelled = False

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.cancel()

    def cancel(self) -> None:
        self._is_cancelled = True
        if self._reader is not None:
            self._reader.cancel()
        self._queue.finish(None)

    def __iter__(self) -> Iterator[SnapshotChunk]:
        with short_switch_interval():
            for batch in self._batches():
                yield SnapshotChunk(b"".join(batch), None)

    def _batches(self) -> Iterator[list[bytes]]:
        if self._is_cancelled:
            raise self._cancellation_error()
        try:
            self._reader = self._connection.loop.submit(self._read())
        except LoopClosed as error:
            raise self._connection.diagnose(error, call=self._call) from error
        self._reader.add_done_callback(lambda _: self._queue.finish(LoopClosed()))
        while (batch := self._queue.take()) is not None:
            if self._is_cancelled:
                break
            self._connection.loop.call_soon(self._queue.wake_producer)
            yield batch
        if self._is_cancelled:
            raise self._cancellation_error()
        if self._queue.failure is not None:
            raise self._translate_error(self._queue.failure) from self._queue.failure

    async def _read(self) -> None:
        """Receive all messages in the event loop thread, then report success or failure to the consumer thread."""
        failure: BaseException | None = None
        watchdog = _StallWatchdog(self._stall_deadline, asyncio.current_task())
        try:
            await self._receive(watchdog)
        except asyncio.CancelledError as error:
            failure = _Stalled() if watchdog.has_fired else error
        except Exception as error:  # noqa: BLE001 - translated in the consumer thread
            failure = error
        finally:
            watchdog.stop()
        self._queue.finish(failure)

    async def _receive(self, watchdog: _StallWatchdog) -> None:
        channel = await self._connection.channel()
        path = f"/machine.MachineService/{self._call}"
        method: UnaryStreamMethod[Any, Any] = UnaryStreamMethod(channel, path, type(self._request), RawChunk)
        queue = self._queue
        pending = []
        pending_bytes = 0
        min_batch_bytes = 1
        remaining_seconds = max(0.001, self._expires_at - self._connection.clock.monotonic())
        async with (
            asyncio.timeout(remaining_seconds),
            method.open(timeout=remaining_seconds, metadata=self._connection.metadata) as stream,
        ):
            await stream.send_message(self._request, end=True)
            async for messages in _read_messages(stream, in_bulk=self._in_bulk):
                watchdog.has_activity = True
                pending += messages
                pending_bytes += sum(map(len, messages))
                if pending_bytes >= min_batch_bytes:
                    self._received_bytes += pending_bytes
                    queue.put(pending, pending_bytes)
                    pending = []
                    pending_bytes = 0
                    min_batch_bytes = _BATCH_BYTES
                    if queue.is_full:
                        watchdog.is_paused = True
                        await queue.wait_for_capacity()
                        watchdog.is_paused = False
            self._received_bytes += pending_bytes
            queue.put(pending, pending_bytes)

    def _translate_error(self, error: BaseException) -> EtcdDrError:
        received = self._received_bytes
        if isinstance(error, _Stalled):
            return self._build_error(
                MemberTimeout,
                f"the {self._call} stream stalled for {self._stall_deadline:g} s after {received} bytes",
                hint(
                    "Talos does not time out stalled streams (siderolabs/talos#14212). Try again, or use another "
                    "node. To check the nodes, run:",
                    ShellCommand("etcd-dr doctor"),
                ),
                reason="stalled",
            )
        if isinstance(error, TimeoutError):
            return self._build_error(
                MemberTimeout,
                f"the {self._call} stream timed out after {round(self._total_deadline, 1):g} s ({received} bytes "
                "received)",
                "Increase snapshot.total_timeout, or use another node.",
                reason="deadline",
            )
        if isinstance(error, GRPCError) and received:
            node_message = error_detail(error)
            status = error.status.name
            return self._build_error(
                StreamBroken,
                f"the node aborted the {self._call} stream after {received} bytes: {node_message or status.lower()}",
                hint("Use another node. To check the nodes, run:", ShellCommand("etcd-dr doctor")),
                grpc_status=status,
                detail=node_message,
            )
        if isinstance(error, ForwardedError | BrokenFraming | DecodeError | AssertionError):
            # grpclib raises AssertionError if the connection closes in the middle of a message.
            detail = str(error) or "the connection was closed in the middle of a message"
            return self._build_error(StreamBroken, f"the {self._call} stream failed: {detail}")
        if isinstance(error, asyncio.CancelledError):
            error = LoopClosed()
        if isinstance(error, CALL_ERRORS):
            return self._connection.diagnose(error, call=self._call, seconds=self._total_deadline)
        raise error

    def _build_error(
        self, error_class: type[EtcdError], message: str, next_step: str = "", **details: str
    ) -> EtcdError:
        context: dict[str, str | int | float | bool | None] = {
            "call": self._call,
            "received_bytes": self._received_bytes,
            **details,
        }
        return error_class(message, subject=str(self._connection), next_step=next_step, context=context)

    def _cancellation_error(self) -> Cancelled:
        return Cancelled(
            f"the {self._call} stream was canceled",
            subject=str(self._connection),
            context={"received_bytes": self._received_bytes},
        )


async def _read_messages(stream: Stream[Any, Any], *, in_bulk: bool) -> AsyncIterator[list[bytes]]:
    await stream.recv_initial_metadata()
    source = bulk_source(stream) if in_bulk else None
    if source is None:
        while (message := await stream.recv_message()) is not None:
            yield [message]
        return
    splitter = GrpcMessageSplitter()
    while (data := await source.take()) is not None:
        if messages := splitter.feed(data):
            yield [decode_chunk(message) for message in messages]
    splitter.finish()


class _Stalled(Exception):
    pass


class _StallWatchdog:
    def __init__(self, seconds: float, task: asyncio.Task[Any] | None) -> None:
        self.has_activity = False
        self.is_paused = False
        self.has_fired = False
        self._loop = asyncio.get_running_loop()
        self._task = task
        # With four checks per timeout, a stall is detected after 1 to 1.25 times the timeout.
        self._checks_left = self._checks_per_timeout = 4
        self._interval_seconds = seconds / self._checks_per_timeout
        self._timer = self._loop.call_later(self._interval_seconds, self._check)

    def _check(self) -> None:
        if self.has_activity or self.is_paused:
            self.has_activity = False
            self._checks_left = self._checks_per_timeout
        else:
            self._checks_left -= 1
        if self._checks_left <= 0 and self._task is not None:
            self.has_fired = True
            self._task.cancel()
            return
        self._timer = self._loop.call_later(self._interval_seconds, self._check)

    def stop(self) -> None:
        self._timer.cancel()


class _BatchQueue:
    def __init__(self) -> None:
        self.failure: BaseException | None = None
        self._batches: deque[tuple[list[bytes], int]] = deque()
        self._queued_bytes = 0
        self._is_finished = False
        self._changed = threading.Condition()
        self._has_capacity = asyncio.Event()

    @property
    def is_full(self) -> bool:
        return self._queued_bytes >= _MAX_QUEUED_BYTES

    def put(self, batch: list[bytes], size_bytes: int) -> None:
        if batch:
            with self._changed:
                self._batches.append((batch, size_bytes))
                self._queued_bytes += size_bytes
                self._changed.notify()

    def finish(self, failure: BaseException | None) -> None:
        """Mark the end of the stream, with an optional error. Only the first call has an effect."""
        with self._changed:
            if not self._is_finished:
                self._is_finished = True
                self.failure = failure
                self._changed.notify()

    def take(self) -> list[bytes] | None:
        with self._changed:
            self._changed.wait_for(lambda: self._batches or self._is_finished)
            if not self._batches:
                return None
            batch, size_bytes = self._batches.popleft()
            self._queued_bytes -= size_bytes
            return batch

    def wake_producer(self) -> None:
        """Wake the producer if the queue is not full. Call this only in the event loop thread."""
        if not self.is_full:
            self._has_capacity.set()

    async def wait_for_capacity(self) -> None:
        """Wait until the queue is no longer full. Call this only in the event loop thread."""
        self._has_capacity.clear()
        while self.is_full:
            await self._has_capacity.wait()
            self._has_capacity.clear()
