"""Checks the mirrored journal after every short sequence of operations and store faults.

The search extends a sequence only if it reached a new state. The journals in the stores are checked after every
write, so the result also holds for a process that is killed during an operation.
"""

from __future__ import annotations

import itertools
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from dataclasses import replace
from enum import Enum
from typing import NamedTuple

import pytest

from builders.recovery import make_empty_plan
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry, entry_name
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.errors import EtcdDrError, StoreUnreachable
from etcd_dr.ports.object_store import StoreEntry
from etcd_dr.workflows import fallback
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.journal.replicated import ReplicatedJournal
from etcd_dr.workflows.journal.store import MirroredJournal, StoreJournal
from fakes.clock import START_TIME, FakeClock
from fakes.context import fake_context
from fakes.object_store import FakeObjectStore

LAYOUT = ClusterLayout("backups", "prod")
PLAN = make_empty_plan()
ID = PLAN.recovery_id
ENTRIES = [JournalEntry(recovery_id=ID, number=number, at=START_TIME, kind=EntryKind.INTENT) for number in range(1, 6)]
BODIES = {f"{LAYOUT.recoveries}{ID}/journal/{entry_name(entry.number)}": canonical_json(entry) for entry in ENTRIES}


class Fault(Enum):
    NONE = "none"
    READ = "reads fail"
    WRITE = "writes fail"
    SECOND_WRITE = "writes fail after the first"
    LOST_RESPONSE = "writes succeed, but the responses are lost"


class FaultyStore(FakeObjectStore):
    def __init__(self) -> None:
        super().__init__()
        self.fault = Fault.NONE

    @property
    def journal_length(self) -> int:
        """The number of entries, which must be a prefix of the true journal."""
        stored = [(key, self.body(key)) for key in self.keys if "/journal/" in key]
        assert stored == list(BODIES.items())[: len(stored)]
        return len(stored)

    def put(self, key: str, body: bytes, *, if_absent: bool) -> StoreEntry:
        if self.fault is Fault.WRITE:
            raise StoreUnreachable("timed out")
        stored = super().put(key, body, if_absent=if_absent)
        _ = self.journal_length
        if self.fault is Fault.SECOND_WRITE:
            self.fault = Fault.WRITE
        if self.fault is Fault.LOST_RESPONSE:
            raise StoreUnreachable("timed out")
        return stored

    def _begin(self, operation: str, key: str = "") -> None:
        if self.fault is Fault.READ and operation != "put":
            raise StoreUnreachable("timed out")


class MemoryJournal:
    """The local journal, which never fails."""

    location = "memory"

    def __init__(self) -> None:
        self.appended: list[JournalEntry] = []

    def plan(self, recovery_id: str) -> Plan | None:
        return PLAN if recovery_id == ID else None

    def entries(self, recovery_id: str) -> tuple[JournalEntry, ...]:
        return tuple(self.appended) if recovery_id == ID else ()

    def append(self, entry: JournalEntry) -> None:
        assert entry.number == len(self.appended) + 1
        self.appended.append(entry)

    def put_report(self, recovery_id: str, name: str, body: bytes) -> None:
        pass


class Machine:
    """A machine with a local journal that runs one process after another."""

    def __init__(self, store_count: int, *, waits: bool) -> None:
        self.stores = [FaultyStore() for _ in range(store_count)]
        self.local = MemoryJournal()
        self._waits = waits
        self._clock = FakeClock()
        self.restart()

    def restart(self) -> None:
        context = fake_context(clock=self._clock)
        self._archives = [Archive(store, LAYOUT, context, name=f"s{index}") for index, store in enumerate(self.stores)]
        main, *copies = self._archives
        self._remote = (
            ReplicatedJournal(replace(main, copies=tuple(copies)), self.local) if copies else StoreJournal(main)
        )
        self.journal = MirroredJournal(self.local, self._remote, context)

    def append(self) -> None:
        self.journal.append(ENTRIES[len(self.local.appended)])

    def read(self) -> None:
        try:
            assert self.journal.entries(ID) == tuple(self.local.appended)
        except StoreUnreachable:
            assert not self.local.appended

    def read_another_recovery(self) -> None:
        with suppress(StoreUnreachable):
            assert self.journal.entries("another") == ()

    def report(self) -> None:
        self.journal.put_report(ID, "report.md", b"report")

    def run(self, step: Step) -> None:
        if self._waits:
            self._clock.advance(3600)  # longer than every retry interval
        for store, fault in zip(self.stores, step.faults, strict=True):
            store.fault = fault
        step.operation(self)

    def stored_state(self) -> str:
        return repr((len(self.local.appended), [store.keys for store in self.stores]))

    def process_state(self) -> str:
        """Describe the memory of the process. Exact times do not matter, because `waits` decides when to retry."""
        parts = [self.journal, self._remote, *getattr(self._remote, "_replicas", {}).values()]
        memory = []
        for part in parts:
            for name in getattr(part, "__slots__", None) or vars(part):
                value = getattr(part, name)
                if isinstance(value, float):
                    memory.append("time")
                elif isinstance(value, set):
                    memory.append(sorted(value))
                elif isinstance(value, int | dict | list | None) and not name.endswith(("_replicas", "_sources")):
                    memory.append(value)
        outages = [archive.availability.outage is not None and not self._waits for archive in self._archives]
        return repr((memory, outages))


class Step(NamedTuple):
    operation: Callable[[Machine], None]
    faults: tuple[Fault, ...]

    def __repr__(self) -> str:
        return f"{self.operation.__name__} ({'; '.join(fault.value for fault in self.faults)})"


@contextmanager
def describing(sequence: Sequence[Step]) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        error.add_note(f"after {sequence}")
        raise


def explore(
    store_count: int, *, waits: bool, max_entries: int, max_steps: int
) -> Iterator[tuple[Machine, tuple[Step, ...]]]:
    """Yield the machine after every possible step from every reachable state, and the steps that led there."""
    operations = (Machine.append, Machine.read, Machine.report)
    combinations = itertools.product(operations, itertools.product(Fault, repeat=store_count))
    steps = [Step(*combination) for combination in combinations]
    steps += [Step(other, (Fault.NONE,) * store_count) for other in (Machine.restart, Machine.read_another_recovery)]
    seen = set()
    pending: deque[tuple[Step, ...]] = deque([()])
    while pending:
        earlier = pending.popleft()
        for step in steps:
            sequence = (*earlier, step)
            if sum(step.operation is Machine.append for step in sequence) > max_entries:
                continue
            machine = Machine(store_count, waits=waits)
            with describing(sequence):
                for replayed in sequence:
                    machine.run(replayed)
            state = (machine.stored_state(), machine.process_state())
            if state not in seen and len(sequence) < max_steps:
                seen.add(state)
                pending.append(sequence)
            yield machine, sequence


@pytest.fixture(autouse=True)
def read_without_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    """Starting threads would take most of the time of the search."""

    def call_now(function: Callable[..., object], *arguments: object) -> Future[object]:
        future: Future[object] = Future()
        try:
            future.set_result(function(*arguments))
        except EtcdDrError as error:
            future.set_exception(error)
        return future

    monkeypatch.setattr(fallback, "start_call", call_now)
    monkeypatch.setattr("etcd_dr.workflows.journal.store.run_all", lambda read, items, limit: list(map(read, items)))


def check_lag(machine: Machine, step: Step, *, waits: bool) -> None:
    """The lag is never below the number of entries that no store has, and is exact if the process can know it."""
    length = len(machine.local.appended)
    missing = length - max(store.journal_length for store in machine.stores)
    if step.operation in (Machine.append, Machine.read, Machine.report):
        assert missing <= machine.journal.lag <= length
    if step.operation is Machine.read and step.faults in [(Fault.NONE,), (Fault.WRITE,), (Fault.SECOND_WRITE,)]:
        assert machine.journal.lag == missing
    is_retry_due = step.operation is Machine.report or (waits and step.operation is Machine.append)
    if is_retry_due and set(step.faults) == {Fault.NONE}:
        assert machine.journal.lag == missing == 0


def check_resume_completes_every_store(machine: Machine) -> None:
    machine.restart()
    for operation in (Machine.read, Machine.append):
        machine.run(Step(operation, (Fault.NONE,) * len(machine.stores)))

    assert machine.journal.lag == 0
    for store in machine.stores:
        assert store.journal_length == len(machine.local.appended)
        assert f"{LAYOUT.recoveries}{ID}/plan.json" in store.keys


@pytest.mark.parametrize("waits", [False, True], ids=["before the retry time", "after the retry time"])
@pytest.mark.parametrize(
    ("store_count", "max_entries", "max_steps"),
    [
        pytest.param(1, 3, 100, id="one store"),
        pytest.param(2, 2, 2, id="two stores, two steps"),
        pytest.param(2, 3, 3, id="two stores, three steps", marks=pytest.mark.suite("model")),
    ],
)
def test_stores_hold_a_prefix_of_the_journal_and_the_lag_is_true(
    store_count: int, max_entries: int, max_steps: int, waits: bool
) -> None:
    resumed_states = set()

    for machine, sequence in explore(store_count, waits=waits, max_entries=max_entries, max_steps=max_steps):
        with describing(sequence):
            check_lag(machine, sequence[-1], waits=waits)
            if (state := machine.stored_state()) not in resumed_states:
                resumed_states.add(state)
                check_resume_completes_every_store(machine)
