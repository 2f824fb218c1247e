"""Records events and progress updates, so that tests can assert on them."""

from __future__ import annotations

from dataclasses import dataclass, field

from etcd_dr.ports.context import Level

Value = str | int | float | bool | None


@dataclass(frozen=True, slots=True)
class RecordedEvent:
    event: str
    level: Level
    fields: dict[str, Value]


@dataclass
class RecordingEvents:
    """Implements ports.context.EventSink."""

    emitted: list[RecordedEvent] = field(default_factory=list)

    def emit(self, event: str, *, level: Level = "info", **fields: Value) -> None:
        self.emitted.append(RecordedEvent(event, level, fields))

    def named(self, event: str) -> list[RecordedEvent]:
        """Return the events with this name, in the order in which they were emitted."""
        return [record for record in self.emitted if record.event == event]

    @property
    def names(self) -> list[str]:
        return [record.event for record in self.emitted]


@dataclass
class RecordingProgress:
    """Implements ports.context.Progress."""

    phases: list[str] = field(default_factory=list)
    count_bytes: int = 0
    totals: dict[str, int] = field(default_factory=dict)

    def begin(self, phase: str, *, total_bytes: int | None) -> None:
        self.phases.append(phase)
        if total_bytes:
            self.totals[phase] = total_bytes

    def advance(self, count_bytes: int) -> None:
        self.count_bytes += count_bytes

    def finish(self) -> None:
        """Do nothing."""
