"""What workflows get from their process: time, randomness, events, progress, and whether to stop.

- Rules and workflows never ask the machine for time or randomness; they ask the `Context`, so that a test decides both.
- A request to stop (a signal, a shutdown, a deadline of the caller) is never withdrawn. Work hears it between two
  chunks and raises Cancelled; the caller that asks to stop does not wait for that.
- Events and progress are reported and forgotten: nothing that is done depends on whether they arrive.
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
        """Return the wall clock as an aware UTC moment. It may jump; use `monotonic` for durations."""

    def monotonic(self) -> float:
        """Return seconds from an arbitrary start that never go back."""


class TokenSource(Protocol):
    def token(self) -> str:
        """Return 48 fresh random bits as 12 lowercase hex digits; unguessable, and unique for all purposes."""


class Pause(Protocol):
    def __call__(self, seconds: float) -> None:
        """Return after so many seconds. Raises Cancelled as soon as the process is asked to stop."""


class Cancellation(Protocol):
    @property
    def is_cancelled(self) -> bool: ...

    @property
    def reason(self) -> str:
        """Why, for a person ("SIGTERM"); empty while nothing is cancelled."""

    def on_cancel(self, callback: Callable[[], object]) -> AbstractContextManager[None]:
        """Call `callback` once on a request to stop, from another thread, and at once when there was one already.

        Leaving the context removes the callback. It is for waking work that is blocked in a call; it must be short and
        must not raise.
        """


def raise_if_cancelled(cancellation: Cancellation) -> None:
    """Raise Cancelled once the work was asked to stop."""
    if cancellation.is_cancelled:
        raise Cancelled(f"the operation was canceled ({cancellation.reason})")


class EventSink(Protocol):
    """Receives facts. Implementations never raise and never block for long; they may be called from any thread."""

    def emit(self, event: str, *, level: Level = "info", **fields: str | int | float | bool | None) -> None:
        """Record one event. `event` is a fixed dotted name (`snapshot.committed`); values go in fields whose keys are
        the shared vocabulary of docs/development/internals.md. Never secrets."""


class Progress(Protocol):
    """Follows one long transfer. Calls are cheap: one per chunk is fine."""

    def begin(self, phase: str, *, total_bytes: int | None) -> None: ...

    def advance(self, count_bytes: int) -> None: ...

    def finish(self) -> None: ...


@dataclass(slots=True)
class Phase:
    """How long one part of the work took, and how many bytes went through it (0: none)."""

    name: str
    seconds: float = 0.0
    count_bytes: int = 0


@dataclass(frozen=True, slots=True)
class Context:
    """What all workflows of one process share."""

    clock: Clock
    tokens: TokenSource
    events: EventSink
    progress: Progress
    cancellation: Cancellation
    is_awaited: bool = False
    """Whether somebody waits for a mere look, and would rather hear soon that an address is wrong."""

    def stopped_by(self, cancellation: Cancellation) -> Context:
        """Return the same context for work that this ends."""
        return replace(self, cancellation=cancellation)

    def raise_if_cancelled(self) -> None:
        raise_if_cancelled(self.cancellation)

    @contextmanager
    def phase(self, name: str, *, total_bytes: int | None = None, among: list[Phase] | None = None) -> Iterator[Phase]:
        """Show one part of the work as it goes on, and measure it; `seconds` are there when it has
        ended. `among` gets it."""
        phase = Phase(name)
        begun = self.clock.monotonic()
        if among is not None:
            among.append(phase)
        self.progress.begin(name, total_bytes=total_bytes)
        try:
            yield phase
        finally:
            self.progress.finish()
            phase.seconds = self.clock.monotonic() - begun

    def follow(self, chunks: Iterable[bytes], *, is_shown: bool = True) -> Iterator[bytes]:
        """Yield the chunks, counted in the phase that is shown. Raises Cancelled between two of them."""
        for chunk in chunks:
            self.raise_if_cancelled()
            if is_shown:
                self.progress.advance(len(chunk))
            yield chunk
