"""Process-wide services for workflows: time, randomness, events, progress and cancellation.

- Rules and workflows get time and randomness only from the `Context`, so that tests can control both.
- Cancellation is permanent and asynchronous. Running work checks for it between chunks and raises Cancelled.
- Events and progress are best effort. No operation depends on their delivery.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Literal, Protocol

from etcd_dr.errors import Cancelled

Level = Literal["debug", "info", "warning", "error"]


class Clock(Protocol):
    def now(self) -> datetime:
        """Return the current time as an aware UTC datetime. It can jump, so use `monotonic` for durations."""

    def monotonic(self) -> float:
        """Return the seconds since an arbitrary starting point. The value never decreases."""


class TokenSource(Protocol):
    def token(self) -> str:
        """Return an unpredictable, practically unique token of 12 lowercase hex digits (48 bits)."""


class Pause(Protocol):
    def __call__(self, seconds: float) -> None:
        """Sleep for the given time. Raises Cancelled as soon as cancellation is requested."""


class Cancellation(Protocol):
    @property
    def is_cancelled(self) -> bool: ...

    @property
    def reason(self) -> str:
        """A human-readable reason such as "SIGTERM", or an empty string before cancellation."""

    def on_cancel(self, callback: Callable[[], object]) -> AbstractContextManager[None]:
        """Return a context manager that calls `callback` on cancellation, to interrupt a blocking call.

        The callback normally runs in another thread. If cancellation was already requested, it runs immediately. It
        runs only once, must return quickly and must not raise exceptions.
        """


def raise_if_cancelled(cancellation: Cancellation) -> None:
    if cancellation.is_cancelled:
        raise Cancelled(f"the operation was canceled ({cancellation.reason})")


class EventSink(Protocol):
    """A destination for log events. Implementations are thread-safe, never raise and never block for long."""

    def emit(self, event: str, *, level: Level = "info", **fields: str | int | float | bool | None) -> None:
        """Record an event with a fixed dotted name, such as `snapshot.committed`.

        Use the field names listed in docs/development/internals.md. Never include secrets.
        """


class Progress(Protocol):
    """Reports the progress of a long transfer. Calls are cheap enough to make for every chunk.

    Phases can be nested, and can run in several threads. A call applies to the newest phase of its thread, or to the
    newest phase of all if its thread has none.
    """

    def begin(self, phase: str, *, total_bytes: int | None) -> None: ...

    def advance(self, count_bytes: int) -> None: ...

    def finish(self) -> None: ...


@dataclass(slots=True)
class Phase:
    name: str
    seconds: float = 0.0
    count_bytes: int = 0


@dataclass(frozen=True, slots=True)
class Context:
    """The services that all workflows in a process share."""

    clock: Clock
    tokens: TokenSource
    events: EventSink
    progress: Progress
    cancellation: Cancellation
    fail_fast: bool = False
    """Whether connections to unreachable addresses should fail quickly, because a user is waiting."""
    keeps_disk_reserve: bool = True
    """Whether large local writes must leave disk space for etcd. A recovery has its own disk budget instead."""

    def with_cancellation(self, cancellation: Cancellation) -> Context:
        return replace(self, cancellation=cancellation)

    def raise_if_cancelled(self) -> None:
        raise_if_cancelled(self.cancellation)

    @contextmanager
    def phase(self, name: str, *, total_bytes: int | None = None, phases: list[Phase] | None = None) -> Iterator[Phase]:
        """Show the progress of a phase and measure its duration.

        The yielded phase is appended to `phases`, if given. Its `seconds` field is set when the context exits.
        """
        phase = Phase(name)
        started_at = self.clock.monotonic()
        if phases is not None:
            phases.append(phase)
        self.progress.begin(name, total_bytes=total_bytes)
        try:
            yield phase
        finally:
            self.progress.finish()
            phase.seconds = self.clock.monotonic() - started_at

    def track_writes(self, write: Callable[[bytes], object]) -> Callable[[bytes], None]:
        """Return a function that calls `write`, and counts the bytes towards the current phase."""

        def tracked(block: bytes) -> None:
            write(block)
            self.progress.advance(len(block))

        return tracked

    def track_chunks(self, chunks: Iterable[bytes], *, report_progress: bool = True) -> Iterator[bytes]:
        for chunk in chunks:
            self.raise_if_cancelled()
            if report_progress:
                self.progress.advance(len(chunk))
            yield chunk
