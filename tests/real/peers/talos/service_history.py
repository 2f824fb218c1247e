"""A service as reported by ServiceList: its state, its health and up to 64 events.

Messages and rules follow internal/app/machined/pkg/system (service_runner.go, events, health). Every state change
creates an event. A health check creates an event only if the result changes while the service is running.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from datetime import timedelta

from etcd_dr.adapters.talos.proto import common_pb2, machine_pb2

MAX_EVENTS = 64


@dataclass(frozen=True, slots=True)
class ServiceEvent:
    """An entry in a service's history. `at` is a Unix timestamp."""

    state: str
    message: str
    at: float


@dataclass(slots=True)
class Health:
    """The latest health check result. `is_healthy` is None before the first check."""

    is_healthy: bool | None = None
    last_message: str = "Unknown"
    last_change: float = field(default_factory=time.time)


class ServiceHistory:
    """The history of a service since it was last loaded.

    `on_change` is called in the simulator's event loop after every event.
    """

    def __init__(self, service_id: str, *, on_change: Callable[[str, ServiceEvent], None]) -> None:
        self.service_id = service_id
        self.state = "Initialized"
        self.health = Health()
        self.events: deque[ServiceEvent] = deque(maxlen=MAX_EVENTS)
        self._on_change = on_change

    def enter(self, state: str, message: str) -> None:
        """Change the state and record an event."""
        self.state = state
        self._record(ServiceEvent(state, message, time.time()))

    def backdate(self, duration: timedelta) -> None:
        """Move all timestamps `duration` into the past."""
        seconds = duration.total_seconds()
        self.health.last_change -= seconds
        self.events = deque((replace(event, at=event.at - seconds) for event in list(self.events)), maxlen=MAX_EVENTS)

    def reset_health(self) -> None:
        """Reset the health to unknown, as Talos does when it creates a service runner."""
        self.health = Health()

    def record_health(self, *, is_healthy: bool, message: str = "") -> None:
        """Store a health check result, and record an event if it differs from the previous result."""
        has_changed = self.health.is_healthy is not is_healthy
        last_change = time.time() if has_changed else self.health.last_change
        self.health = Health(is_healthy, message, last_change)
        if has_changed and self.state == "Running":
            text = "Health check successful" if is_healthy else f"Health check failed: {message}"
            self._record(ServiceEvent(self.state, text, time.time()))

    @property
    def is_healthy(self) -> bool:
        return self.state == "Running" and self.health.is_healthy is True

    @property
    def messages(self) -> tuple[str, ...]:
        """The messages of the retained events, oldest first."""
        # The event loop thread can append concurrently. `list` copies the deque atomically, but a generator does not.
        return tuple(event.message for event in list(self.events))

    def as_message(self, *, skew: float) -> machine_pb2.ServiceInfo:
        """Return the ServiceList entry for a node whose clock is `skew` seconds ahead."""
        return machine_pb2.ServiceInfo(
            id=self.service_id,
            state=self.state,
            events=machine_pb2.ServiceEvents(
                events=[
                    machine_pb2.ServiceEvent(msg=event.message, state=event.state, ts=timestamp(event.at + skew))
                    for event in self.events
                ]
            ),
            health=machine_pb2.ServiceHealth(
                unknown=self.health.is_healthy is None,
                healthy=self.health.is_healthy is True,
                last_message=self.health.last_message,
                last_change=timestamp(self.health.last_change),
            ),
        )

    def _record(self, event: ServiceEvent) -> None:
        self.events.append(event)
        self._on_change(self.service_id, event)


def timestamp(at: float) -> common_pb2.Timestamp:
    """Convert a Unix timestamp to protobuf."""
    return common_pb2.Timestamp(seconds=int(at), nanos=int((at % 1) * 1_000_000_000))
