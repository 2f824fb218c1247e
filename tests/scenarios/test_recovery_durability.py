"""After a power failure, the local journal shows every step that may have changed a node."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from itertools import count

import pytest

from builders.recovery import RecoveryHarness
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry, StepFacts, entry_name
from etcd_dr.domain.recovery.stored_steps import Step
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.handlers import step_handlers
from fakes.durability import DurabilityTracker


class StepObserver:
    """Records, at the start of each step and each undo, whether its plan and its intent are durable."""

    def __init__(self, recovery: RecoveryHarness, disk: DurabilityTracker) -> None:
        self._recovery = recovery
        self._disk = disk
        self.is_durable: dict[tuple[EntryKind, str], bool] = {}

    def run(
        self, intent: EntryKind, action: Callable[..., StepFacts], step: Step, execution: RecoveryExecution
    ) -> StepFacts:
        has_plan = self._read("plan.json") == canonical_json(self._recovery.plan)
        has_intent = any((entry.kind, entry.step) == (intent, step.id) for entry in self._durable_entries())
        self.is_durable[intent, step.id] = has_plan and has_intent
        return action(step, execution)

    def _durable_entries(self) -> Iterator[JournalEntry]:
        for number in count(1):
            body = self._read(f"journal/{entry_name(number)}")
            if not body:
                return
            yield JournalEntry.model_validate_json(body)

    def _read(self, name: str) -> bytes | None:
        folder = self._disk.root / "state" / "recoveries" / self._recovery.plan.recovery_id
        return self._disk.read_after_power_failure(folder / name)


@pytest.fixture
def observer(recovery: RecoveryHarness, monkeypatch: pytest.MonkeyPatch) -> Iterator[StepObserver]:
    with DurabilityTracker(recovery.directory).installed() as disk:
        observer = StepObserver(recovery, disk)
        for step_type, handler in step_handlers("static-pod").items():
            execute = partial(observer.run, EntryKind.INTENT, handler.execute)
            undo = partial(observer.run, EntryKind.UNDO_INTENT, handler.undo) if handler.undo else None
            monkeypatch.setitem(step_handlers("static-pod"), step_type, replace(handler, execute=execute, undo=undo))
        yield observer


@pytest.mark.parametrize("no_store_writes", [False, True], ids=["mirrored journal", "local journal"])
def test_intent_is_durable_before_its_step_runs(
    recovery: RecoveryHarness, observer: StepObserver, no_store_writes: bool
) -> None:
    recovery.run(ports=recovery.recovery_ports(no_store_writes=no_store_writes))

    assert observer.is_durable == {(EntryKind.INTENT, step.id): True for step in recovery.plan.steps}


def test_intent_is_durable_before_its_step_is_undone(recovery: RecoveryHarness, observer: StepObserver) -> None:
    recovery.run_until_node_fails("place_data")

    recovery.abort()

    assert EntryKind.UNDO_INTENT in {kind for kind, _ in observer.is_durable}
    assert all(observer.is_durable.values())
