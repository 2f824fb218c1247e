"""Streams of a Talos node: read in the loop's thread as fast as they come, and handed over in batches.

- Messages are gathered to batches of 256 KiB before they cross to the consumer's thread: handing over 300,000 of them
  one by one would cost more than reading them. The first one crosses at once.
- At most some MiB wait for the consumer; then reading pauses, and HTTP/2's flow control slows the node down.
- Silence is counted only while we wait for the node, never while the consumer is busy.
- What happened on the way is carried to the consumer after the batches that came before it.
- grpclib awaits each message twice, acknowledges each to HTTP/2's flow control, and copies it through a buffer; for
  messages of 1 KiB that is a third of all the work. Here one wait takes whatever lies in the buffer, acknowledges it
  together and cuts it into messages. That reaches behind grpclib's public face (its buffer's queue). Where a later
  grpclib has none, `bulk_source` returns None, and messages are read one by one; a test holds both ways to the same
  answers.
- Such a stream keeps the loop's thread busy in Python almost without a pause. What hashes, writes and compresses the
  data needs the interpreter for an instant only, many times a second, and waits for it up to 5 ms each time
  (sys.setswitchinterval). With turns of half a millisecond (`quick_turns`) a snapshot is received as fast as it is
  read; the switches cost nothing that could be measured (tests/bench/bench_talos.py).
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
from etcd_dr.adapters.talos.connection import FAILURES, ForwardedError, NodeConnection, RawChunk, chunk_of, detail_of
from etcd_dr.errors import Cancelled, EtcdDrError, EtcdError, MemberTimeout, StreamBroken
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.etcd import SnapshotChunk

_HEADER_BYTES = 5  # a flag for compression, then the length (gRPC over HTTP/2: Length-Prefixed-Message)
_LARGEST_MESSAGE = 64 << 20
_TURN_SECONDS = 0.0005
_lock = threading.Lock()
_streams = 0
_before = 0.0
_BATCH_BYTES = 256 << 10
_WAITING_BYTES = 4 << 20


class BrokenFraming(ProtocolError):
    """The messages do not fit together: the stream ended within one, or it is none of gRPC's."""


class MessageCutter:
    """Cuts a stream of bytes into messages."""

    def __init__(self) -> None:
        self._rest = b""

    def cut(self, data: bytes) -> list[bytes]:
        """Return the messages that are whole by now. Raises BrokenFraming."""
        whole = self._rest + data if self._rest else data
        found = []
        at = 0
        size = len(whole)
        while size - at >= _HEADER_BYTES:
            length = int.from_bytes(whole[at + 1 : at + _HEADER_BYTES], "big")
            if whole[at] or length > _LARGEST_MESSAGE:
                raise BrokenFraming("unsupported gRPC message (compressed or too large)")
            end = at + _HEADER_BYTES + length
            if end > size:
                break
            found.append(whole[at + _HEADER_BYTES : end])
            at = end
        self._rest = whole[at:]
        return found

    def finish(self) -> None:
        """Raise BrokenFraming where a message was begun and not ended."""
        if self._rest:
            raise BrokenFraming("the stream ended in the middle of a message")


@dataclass(frozen=True, slots=True)
class BulkSource:
    """grpclib's buffer of one stream: its queue, how data is acknowledged, and what turns a lost connection into an
    error out of a wait."""

    queue: asyncio.Queue[Any]
    acknowledge: Callable[[int], None]
    guard: AbstractContextManager[Any]

    async def take(self) -> bytes | None:
        """Return all that has arrived, waiting for the first of it; None at the end."""
        with self.guard:
            first = await self.queue.get()
        pieces = [first.data]
        acknowledged = first.ack_size
        is_ended = not first.ack_size
        while not is_ended and not self.queue.empty():
            item = self.queue.get_nowait()
            if item.ack_size:
                pieces.append(item.data)
                acknowledged += item.ack_size
            else:
                self.queue.put_nowait(item)  # the end is reported once the data is taken
                break
        if is_ended:
            return None
        self.acknowledge(acknowledged)
        return b"".join(pieces) if len(pieces) > 1 else pieces[0]


def bulk_source(stream: Stream[Any, Any]) -> BulkSource | None:
    """Return the buffer behind a stream whose initial metadata has been received, None where there is none such."""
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
def quick_turns() -> Iterator[None]:
    """Shorten the turns while any stream is open; the last one that ends brings back what was set before."""
    global _streams, _before  # noqa: PLW0603 - the interval is the interpreter's, so there is one of it
    with _lock:
        if _streams == 0:
            _before = sys.getswitchinterval()
            sys.setswitchinterval(min(_before, _TURN_SECONDS))
        _streams += 1
    try:
        yield
    finally:
        with _lock:
            _streams -= 1
            if _streams == 0:
                sys.setswitchinterval(_before)


class TalosStream:
    """Implements ports.etcd.SnapshotStream over a call that streams `common.Data`."""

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
        self._ends_at = connection.clock.monotonic() + total_deadline
        self._handover = _Handover()
        self._pump: Future[None] | None = None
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
        if self._pump is not None:
            self._pump.cancel()
        self._handover.finish(None)

    def __iter__(self) -> Iterator[SnapshotChunk]:
        with quick_turns():
            for batch in self._batches():
                yield SnapshotChunk(b"".join(batch), None)

    def _batches(self) -> Iterator[list[bytes]]:
        if self._is_cancelled:
            raise self._cancellation()
        try:
            self._pump = self._connection.loop.submit(self._read())
        except LoopClosed as error:
            raise self._connection.explain(error, call=self._call) from error
        self._pump.add_done_callback(lambda _: self._handover.finish(LoopClosed()))
        while (batch := self._handover.take()) is not None:
            if self._is_cancelled:
                break
            self._connection.loop.call_soon(self._handover.make_room)
            yield batch
        if self._is_cancelled:
            raise self._cancellation()
        if self._handover.failure is not None:
            raise self._translated(self._handover.failure) from self._handover.failure

    async def _read(self) -> None:
        """Pump messages until the stream ends; runs in the loop's thread."""
        failure: BaseException | None = None
        watch = _Watch(self._stall_deadline, asyncio.current_task())
        try:
            await self._receive(watch)
        except asyncio.CancelledError as error:
            failure = _Stalled() if watch.has_fired else error
        except Exception as error:  # noqa: BLE001 - carried to the consumer's thread and translated there
            failure = error
        finally:
            watch.stop()
        self._handover.finish(failure)

    async def _receive(self, watch: _Watch) -> None:
        channel = await self._connection.channel()
        path = f"/machine.MachineService/{self._call}"
        method: UnaryStreamMethod[Any, Any] = UnaryStreamMethod(channel, path, type(self._request), RawChunk)
        handover = self._handover
        pending = []
        pending_bytes = 0
        least = 1
        left = max(0.001, self._ends_at - self._connection.clock.monotonic())
        async with asyncio.timeout(left), method.open(timeout=left, metadata=self._connection.metadata) as stream:
            await stream.send_message(self._request, end=True)
            async for messages in _messages(stream, in_bulk=self._in_bulk):
                watch.saw_something = True
                pending += messages
                pending_bytes += sum(map(len, messages))
                if pending_bytes >= least:
                    self._received_bytes += pending_bytes
                    handover.put(pending, pending_bytes)
                    pending = []
                    pending_bytes = 0
                    least = _BATCH_BYTES
                    if handover.is_full:
                        watch.is_paused = True
                        await handover.wait_for_room()
                        watch.is_paused = False
            self._received_bytes += pending_bytes
            handover.put(pending, pending_bytes)

    def _translated(self, error: BaseException) -> EtcdDrError:
        received = self._received_bytes
        if isinstance(error, _Stalled):
            return self._failed(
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
            return self._failed(
                MemberTimeout,
                f"the {self._call} stream timed out after {round(self._total_deadline, 1):g} s ({received} bytes "
                "received)",
                "Increase snapshot.total_timeout, or use another node.",
                reason="deadline",
            )
        if isinstance(error, GRPCError) and received:
            said = detail_of(error)
            status = error.status.name
            return self._failed(
                StreamBroken,
                f"the node aborted the {self._call} stream after {received} bytes: {said or status.lower()}",
                hint("Use another node. To check the nodes, run:", ShellCommand("etcd-dr doctor")),
                grpc_status=status,
                detail=said,
            )
        if isinstance(error, ForwardedError | BrokenFraming | DecodeError | AssertionError):
            # The library asserts that a message is as long as it said: a connection that ended within one.
            detail = str(error) or "the connection was closed in the middle of a message"
            return self._failed(StreamBroken, f"the {self._call} stream failed: {detail}")
        if isinstance(error, asyncio.CancelledError):
            error = LoopClosed()
        if isinstance(error, FAILURES):
            return self._connection.explain(error, call=self._call, seconds=self._total_deadline)
        raise error

    def _failed(self, kind: type[EtcdError], message: str, next_step: str = "", **evidence: str) -> EtcdError:
        context: dict[str, str | int | float | bool | None] = {
            "call": self._call,
            "received_bytes": self._received_bytes,
            **evidence,
        }
        return kind(message, subject=str(self._connection), next_step=next_step, context=context)

    def _cancellation(self) -> Cancelled:
        return Cancelled(
            f"the {self._call} stream was canceled",
            subject=str(self._connection),
            context={"received_bytes": self._received_bytes},
        )


async def _messages(stream: Stream[Any, Any], *, in_bulk: bool) -> AsyncIterator[list[bytes]]:
    """Yield messages as they come: several at once where grpclib lets us take them so."""
    await stream.recv_initial_metadata()
    source = bulk_source(stream) if in_bulk else None
    if source is None:
        while (message := await stream.recv_message()) is not None:
            yield [message]
        return
    cutter = MessageCutter()
    while (data := await source.take()) is not None:
        if messages := cutter.cut(data):
            yield [chunk_of(message) for message in messages]
    cutter.finish()


class _Stalled(Exception):
    pass


class _Watch:
    """Cancels a task of the running loop when nothing was seen for a while; a look per period is exact enough."""

    def __init__(self, seconds: float, task: asyncio.Task[Any] | None) -> None:
        self.saw_something = False
        self.is_paused = False
        self.has_fired = False
        self._loop = asyncio.get_running_loop()
        self._task = task
        # Looking four times a period, a stall is noticed after 1 to 1.25 periods.
        self._looks_left = self._looks = 4
        self._step = seconds / self._looks
        self._timer = self._loop.call_later(self._step, self._look)

    def _look(self) -> None:
        if self.saw_something or self.is_paused:
            self.saw_something, self._looks_left = False, self._looks
        else:
            self._looks_left -= 1
        if self._looks_left <= 0 and self._task is not None:
            self.has_fired = True
            self._task.cancel()
            return
        self._timer = self._loop.call_later(self._step, self._look)

    def stop(self) -> None:
        self._timer.cancel()


class _Handover:
    """Batches on their way from the loop's thread to the consumer's."""

    def __init__(self) -> None:
        self.failure: BaseException | None = None
        self._batches: deque[tuple[list[bytes], int]] = deque()
        self._waiting_bytes = 0
        self._is_finished = False
        self._changed = threading.Condition()
        self._room = asyncio.Event()

    @property
    def is_full(self) -> bool:
        return self._waiting_bytes >= _WAITING_BYTES

    def put(self, batch: list[bytes], count_bytes: int) -> None:
        if batch:
            with self._changed:
                self._batches.append((batch, count_bytes))
                self._waiting_bytes += count_bytes
                self._changed.notify()

    def finish(self, failure: BaseException | None) -> None:
        """Let the consumer come to the end; the first call counts."""
        with self._changed:
            if not self._is_finished:
                self._is_finished = True
                self.failure = failure
                self._changed.notify()

    def take(self) -> list[bytes] | None:
        """Return the next batch, waiting for it; None at the end."""
        with self._changed:
            self._changed.wait_for(lambda: self._batches or self._is_finished)
            if not self._batches:
                return None
            batch, count_bytes = self._batches.popleft()
            self._waiting_bytes -= count_bytes
            return batch

    def make_room(self) -> None:
        """Wake the reader if there is room; in the loop's thread."""
        if not self.is_full:
            self._room.set()

    async def wait_for_room(self) -> None:
        """Pause until the consumer has taken something; in the loop's thread."""
        self._room.clear()
        while self.is_full:
            await self._room.wait()
            self._room.clear()
