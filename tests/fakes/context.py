"""Builds a workflow `Context` from fakes. A test passes in only the parts that it inspects or controls."""

from __future__ import annotations

from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.ports.context import Cancellation, Clock, Context, EventSink, TokenSource
from fakes.clock import CountingTokens, FakeClock
from fakes.events import RecordingEvents, RecordingProgress


def fake_context(
    *,
    clock: Clock | None = None,
    tokens: TokenSource | None = None,
    events: EventSink | None = None,
    cancellation: Cancellation | None = None,
) -> Context:
    return Context(
        clock=clock or FakeClock(),
        tokens=tokens or CountingTokens(),
        events=events or RecordingEvents(),
        progress=RecordingProgress(),
        cancellation=cancellation or CancellationSwitch(),
    )
