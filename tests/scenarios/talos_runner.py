"""Runs recovery steps and stored plans on in-memory Talos nodes."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import Any

from builders.environment import FakeEnvironment
from etcd_dr.adapters.journal import DirectoryJournal, LocalWorkDirectories
from etcd_dr.adapters.local_files import AtomicFileSink
from etcd_dr.domain.recovery.execution.journal import StepFacts, parse_plan_file
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.stored_steps import Step
from etcd_dr.domain.talos import node_state as talos
from etcd_dr.workflows.journal.store import JournalRecorder
from etcd_dr.workflows.recovery.execution.run import RecoveryOutcome, run_plan
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution, RecoveryLimits, RecoveryPorts
from etcd_dr.workflows.talos.access import TalosAccess
from fakes.talos import FakeFleet, FakeTalosNode

STORED_PLANS = Path(__file__).parents[1] / "unit" / "domain" / "recovery" / "stored_plans"
USER = "alice@home"
CP1_ADDRESS = "10.0.0.1"
CP2_ADDRESS = "10.0.0.2"
CP3_ADDRESS = "10.0.0.3"


def load_plan(name: str) -> Plan:
    return parse_plan_file((STORED_PLANS / f"{name}.json").read_bytes(), subject=name)


class TalosRunner:
    """Three healthy nodes, cp1 to cp3, with the host names talos-1 to talos-3 and the member IDs a0 to a2.

    Individual steps run as part of `plan`, which by default rebuilds the cluster on cp1. Set `etcd` and
    `poll_interval_seconds` before the first step runs.
    """

    def __init__(self, directory: Path) -> None:
        self._env = FakeEnvironment(directory, keys=50)
        self._fleet = FakeFleet.healthy(3)
        self._started_at = self._env.clock.monotonic()
        self._timers: list[tuple[float, Callable[[], object]]] = []
        self.cp1: FakeTalosNode = self._fleet.open(CP1_ADDRESS)
        self.cp2: FakeTalosNode = self._fleet.open(CP2_ADDRESS)
        self.cp3: FakeTalosNode = self._fleet.open(CP3_ADDRESS)
        self.nodes: list[FakeTalosNode] = [self.cp1, self.cp2, self.cp3]
        self.plan = load_plan("talos-rebuild")
        self.etcd: Any = None
        """An optional connector for direct access to etcd, in addition to the Talos API."""
        self.poll_interval_seconds = 5.0

    @cached_property
    def ports(self) -> RecoveryPorts:
        for node in self.nodes:
            if talos.DATABASE_FILE in node.files:
                node.files[talos.DATABASE_FILE] = [self._env.database.to_bytes()]
        return RecoveryPorts(
            tools=replace(self._env.ports, files=AtomicFileSink()),
            etcd=self.etcd,
            access=TalosAccess(self._fleet),
            pause=self._pause,
            journal=DirectoryJournal(self._env.directory / "state"),
            workspaces=LocalWorkDirectories(self._env.directory / "state"),
            no_store_writes=True,
            limits=RecoveryLimits(poll_interval_seconds=self.poll_interval_seconds, reboot_deadline=60.0),
        )

    @property
    def elapsed_seconds(self) -> float:
        return self._env.clock.monotonic() - self._started_at

    def call_later(self, seconds: float, callback: Callable[[], object]) -> None:
        """Call `callback` after the recovery has waited for `seconds` on the fake clock."""
        self._timers.append((self.elapsed_seconds + seconds, callback))

    def _pause(self, seconds: float) -> None:
        self._env.clock.advance(seconds)
        for due_at, callback in list(self._timers):
            if due_at <= self.elapsed_seconds:
                self._timers.remove((due_at, callback))
                callback()

    def set_learner(self, node: FakeTalosNode, *, is_learner: bool) -> None:
        """Set the member's role. Its service is unhealthy either way, because Talos notices a promotion late."""
        node.status = replace(node.status, is_learner=is_learner)
        node.reports = (talos.ServiceReport("etcd", "Running", False),)
        for peer in self.nodes:
            peer.members = tuple(
                replace(member, is_learner=is_learner) if member.id == node.status.member_id else member
                for member in peer.members
            )

    @contextmanager
    def execution(self) -> Iterator[RecoveryExecution]:
        with self.ports.workspaces.acquire(self.plan.recovery_id) as workspace:
            recorder = JournalRecorder(self.plan, self.ports.journal, self.ports.context, by=USER)
            yield RecoveryExecution(self.plan, self.ports, workspace, recorder)

    def execute(self, handler: Callable[[Any, RecoveryExecution], StepFacts], step: Step) -> StepFacts:
        with self.execution() as execution:
            return handler(step, execution)

    def run(self, plan: Plan) -> RecoveryOutcome:
        return run_plan(plan, self.ports, by=USER, read_facts=lambda: plan.facts)
