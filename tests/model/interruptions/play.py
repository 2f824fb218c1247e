"""Plays one case, and collects the evidence for `invariants.py`."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry, JournalProgress, RecoveryState
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.errors import EtcdDrError
from etcd_dr.workflows.journal.store import StoreJournal
from etcd_dr.workflows.recovery.execution.run import RecoveryOutcome
from model.interruptions.cases import Case, Sequel, point_name
from model.interruptions.events import EVENTS, Effect
from model.interruptions.site import Site, User
from model.interruptions.situations import SITUATIONS
from model.interruptions.world import Action, Log, Machine, Write


class Killed(BaseException):
    """Ends the simulated process. No further journal entry is written, so no further step starts."""


@dataclass
class Play:
    """A recovery that is interrupted by an event.

    Attributes:
        earlier_writes: The writes that were acknowledged before the plan was created.
        changed: The machines whose data the event has changed.
        serving: The clusters that had quorum right after the event.
        surviving_writes: The writes that a reachable machine had right after the event.
        later_actions: The harm that the recovery did after the event, except by undoing steps.
    """

    case: Case
    site: Site
    plan: Plan
    earlier_writes: list[Write]
    had_quorum: bool
    effect: Effect | None = None
    changed: list[Machine] = field(default_factory=list)
    serving: list[Log] = field(default_factory=list)
    surviving_writes: list[Write] = field(default_factory=list)
    later_actions: list[Action] = field(default_factory=list)
    outcome: RecoveryOutcome | None = None
    error: EtcdDrError | None = None
    _is_killed: bool = False
    _is_undoing: bool = False
    _seen_actions: int = 0

    @classmethod
    def prepare(cls, case: Case, directory: Path) -> Play:
        """Create the situation. It is reproducible, so the plan of the undisturbed run serves as a saved plan."""
        site = SITUATIONS[case.situation].create(case.platform, directory)
        site.skip_tokens()
        return cls(case, site, case.course.plan, list(site.world.truth.writes), bool(site.world.serving))

    @property
    def state(self) -> RecoveryState:
        return JournalProgress.of(StoreJournal(self.site.archive).entries(self.plan.recovery_id)).state

    def run(self) -> None:
        """Run the recovery up to the point, apply the event, and proceed with the sequel."""
        try:
            self._command(self.site.run, User("alice", before_entry=self._interrupt))
        except Killed:
            self._apply_event()
        assert self.effect is not None, f"the recovery did not reach the point: {self.error}"
        if self.case.sequel is Sequel.RESUME:
            self._command(self.site.resume, User("alice", before_entry=self._record_actions))
        elif self.case.sequel is Sequel.RESUME_ELSEWHERE:
            self.site.pass_time(60)
            self._command(self.site.resume, User("bob", before_entry=self._record_actions))
        elif self.case.sequel is Sequel.ABORT:
            self.abort()

    def abort(self) -> None:
        user = "bob" if self.case.sequel is Sequel.RESUME_ELSEWHERE else "alice"
        self._command(self.site.abort, User(user))

    def _command(self, command: Callable[[User, Plan], RecoveryOutcome], user: User) -> None:
        self.outcome = self.error = None
        try:
            self.outcome = command(user, self.plan)
        except EtcdDrError as error:
            self.error = error
        self.site.pass_time(1)

    def _interrupt(self, entry: JournalEntry) -> None:
        if self.effect is not None:
            self._record_actions(entry)
        elif point_name(entry) == self.case.point and self.case.sequel is Sequel.CONTINUE:
            self._apply_event()
        elif point_name(entry) == self.case.point or self._is_killed:
            self._is_killed = True
            raise Killed

    def _apply_event(self) -> None:
        world = self.site.world
        before = {machine: machine.data for machine in self.site.configured}
        self.effect = EVENTS[self.case.event].happen(self.site)
        self.changed = [machine for machine, data in before.items() if machine.data != data]
        self.serving = world.serving
        self.surviving_writes = world.surviving_writes()
        self._seen_actions = len(world.truth.actions)

    def _record_actions(self, entry: JournalEntry) -> None:
        actions = self.site.world.truth.actions
        if not self._is_undoing:
            self.later_actions += [action for action in actions[self._seen_actions :] if action.has_effect]
        self._seen_actions = len(actions)
        self._is_undoing |= entry.kind is EntryKind.ABORTING
