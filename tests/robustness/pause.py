"""Holds a forked command at an exact position in its journal.

SIGSTOP would also freeze requests that are in flight, and their timeouts would fail the recovery. Instead, each thread
waits after it has written a journal entry, so the command pauses only when no step is running.
"""

from __future__ import annotations

import threading
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry
from etcd_dr.workflows.journal.store import JournalRecorder


@dataclass(frozen=True)
class Pause:
    """A pause after `step_entries` entries that start or end a step. The file `marker` exists during the pause."""

    journal: Path
    step_entries: int
    marker: Path

    @property
    def is_reached(self) -> bool:
        return self.marker.exists()

    def release(self) -> None:
        self.marker.unlink()

    def install(self) -> None:
        """Add the pause to the journal writer of the current process."""
        write = JournalRecorder.write
        lock = threading.Lock()
        released = threading.Event()
        running_steps: set[str] = set()
        step_entries = 0

        def write_and_wait(recorder: JournalRecorder, kind: EntryKind, **fields: Any) -> JournalEntry:
            nonlocal step_entries
            with lock:
                entry = write(recorder, kind, **fields)
                is_stored = (self.journal / f"{entry.number:06d}.json").exists()  # The dry run stores no entries.
                if released.is_set() or not is_stored:
                    return entry
                step_entries += bool(entry.step)
                running_steps.discard(entry.step)
                if step_entries < self.step_entries:
                    if kind is EntryKind.INTENT:
                        running_steps.add(entry.step)
                    return entry
                if not running_steps:
                    self._wait_for_release()
                    released.set()
            released.wait()
            return entry

        JournalRecorder.write = write_and_wait

    def _wait_for_release(self) -> None:
        self.marker.touch()
        while self.marker.exists():
            time.sleep(0.02)
