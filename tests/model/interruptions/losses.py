"""Loses machines for good during a recovery or its abort, and then follows the commands that the product prints."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from enum import StrEnum
from functools import cache
from itertools import product
from pathlib import Path
from tempfile import TemporaryDirectory

from etcd_dr.cli.recovery import commands, restore
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry, JournalProgress, RecoveryState
from etcd_dr.domain.recovery.execution.lost_nodes import with_next_restore
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.errors import EtcdDrError
from etcd_dr.hints import hint_commands
from etcd_dr.workflows.journal.store import StoreJournal
from etcd_dr.workflows.recovery.execution.run import RecoveryOutcome
from model.interruptions.cases import point_name, undisturbed_course
from model.interruptions.invariants import Violation
from model.interruptions.play import Killed
from model.interruptions.site import Site, User
from model.interruptions.situations import ALL_SITUATIONS
from model.interruptions.world import Machine
from model.truth import majority

MAX_COMMANDS = 3
_COMMANDS = {"recover resume": commands.resume, "recover abort": commands.abort, "restore": restore.restore}
_UNDO_SIDES = {EntryKind.UNDO_INTENT: "before undoing", EntryKind.UNDONE: "after undoing"}


class Reaction(StrEnum):
    """What happens after the loss. From then on, the user runs only printed commands."""

    CONTINUE = "continue"
    """The running command goes on until it fails."""
    RESUME = "resume"
    """The process is killed too. The user runs `recover resume`, which counts as the first command."""
    ABORT = "abort"
    """The same with `recover abort`."""


@dataclass(frozen=True)
class Loss:
    """`point` is a point of `Case`, or "before undoing STEP" or "after undoing STEP" in the abort of a complete run."""

    platform: str
    situation: str
    point: str
    machines: tuple[str, ...]
    reaction: Reaction

    def __str__(self) -> str:
        return "/".join((self.platform, self.situation, self.point, "+".join(self.machines), self.reaction))


def _point_name(entry: JournalEntry) -> str:
    side = _UNDO_SIDES.get(entry.kind)
    return f"{side} {entry.step}" if side else point_name(entry)


def _kill_before_the_end(entry: JournalEntry) -> None:
    if entry.kind is EntryKind.FINISHED:
        raise Killed


def _create_site(platform: str, situation: str, directory: Path) -> Site:
    site = ALL_SITUATIONS[situation].create(platform, directory)
    site.skip_tokens()
    return site


@cache
def _abort_points(platform: str, situation: str) -> tuple[str, ...]:
    plan = undisturbed_course(platform, situation).plan
    points: list[str] = []
    with TemporaryDirectory() as directory:
        site = _create_site(platform, situation, Path(directory))
        with suppress(Killed):
            site.run(User("alice", before_entry=_kill_before_the_end), plan)
        site.abort(User("alice", before_entry=lambda entry: points.append(_point_name(entry))), plan)
    return tuple(dict.fromkeys(filter(None, points)))


def possible_losses(platform: str, situation: str) -> Iterator[Loss]:
    """Yield the loss of each machine, and of the first and the last majority, at each point. One machine remains."""
    course = undisturbed_course(platform, situation)
    with TemporaryDirectory() as directory:
        site = _create_site(platform, situation, Path(directory))
    names = [machine.name for machine in site.configured if not machine.is_off]
    count = majority(len(names))
    groups = dict.fromkeys([*((name,) for name in names), tuple(names[:count]), tuple(names[-count:])])
    points = [*(point.name for point in course.points), *_abort_points(platform, situation)]
    for point, machines, reaction in product(points, groups, Reaction):
        if len(machines) < len(names):
            yield Loss(platform, situation, point, machines, reaction)


@dataclass
class LossPlay:
    """`printed` has the commands in the output of the last command."""

    loss: Loss
    site: Site
    plan: Plan
    history: list[str] = field(default_factory=list)
    printed: list[str] = field(default_factory=list)
    outcome: RecoveryOutcome | None = None
    violations: list[Violation] = field(default_factory=list)
    _has_happened: bool = False

    @property
    def machines(self) -> list[Machine]:
        return [self.site.world.machines[name] for name in self.loss.machines]

    @property
    def is_recovered(self) -> bool:
        state = JournalProgress.of(StoreJournal(self.site.archive).entries(self.plan.recovery_id)).state
        return state.is_terminal and bool(self.site.world.serving)

    def lose_machines(self) -> None:
        user = User("alice", before_entry=self._interrupt)
        with suppress(Killed):
            if "undoing" in self.loss.point:
                with suppress(Killed):
                    self.site.run(User("alice", before_entry=_kill_before_the_end), self.plan)
                self._observe(lambda: self.site.abort(user, self.plan))
            else:
                self._observe(lambda: self.site.run(user, self.plan))
        assert self._has_happened, "the recovery did not reach the point"
        if self.loss.reaction is not Reaction.CONTINUE:
            self.printed = [f"etcd-dr recover {self.loss.reaction}"]

    def _interrupt(self, entry: JournalEntry) -> None:
        if not self._has_happened and _point_name(entry) == self.loss.point:
            self._has_happened = True
            for machine in self.machines:
                machine.is_off = True
            self.site.world.settle()
        if self._has_happened and self.loss.reaction is not Reaction.CONTINUE:
            raise Killed

    def run_first_printed_command(self) -> bool:
        """Return False if the last output has no command that changes the cluster."""
        for line, (name, command) in product(self.printed, _COMMANDS.items()):
            if line.startswith(f"etcd-dr {name}"):
                arguments = shlex.split(line.removeprefix(f"etcd-dr {name}"))
                lost = command.make_context(name, arguments).params["lost"]
                self.history.append(line)
                self._run(name, lost)
                return True
        return False

    def _run(self, name: str, lost: tuple[str, ...]) -> None:
        site = self.site
        user = User("alice")
        was_serving = bool(site.world.serving)
        if name == "restore":
            self._observe(lambda: self._restore(user))
        else:
            is_ended = self._observe(lambda: (site.abort if "abort" in name else site.resume)(user, self.plan, lost))
            if name == "recover abort" and was_serving and not is_ended and not site.world.serving:
                self.violations.append(Violation("an abort stopped a working cluster and then failed"))

    def _restore(self, user: User) -> RecoveryOutcome:
        """Answer the prompts of `restore`: declare the machines lost that are off, and accept the default method."""
        self.site.lost = [machine for machine in self.site.configured if machine.is_off]
        self.site.new = [machine for machine in self.site.new if not machine.is_off]
        self.plan = self.site.plan_with_prompts(user)
        return self.site.run(user, self.plan)

    def _observe(self, command: Callable[[], RecoveryOutcome]) -> bool:
        """Run a command, collect the commands that it prints, and return whether it has succeeded."""
        self.outcome = None
        try:
            self.outcome = command()
        except EtcdDrError as error:
            self.printed = hint_commands(error.next_step)
            self.history.append(f"=> {error.message}")
        self.site.pass_time(60)
        if self.outcome is not None:
            self.printed = self._commands_after(self.outcome)
        return self.outcome is not None

    def _commands_after(self, outcome: RecoveryOutcome) -> list[str]:
        if outcome.state is RecoveryState.ABORTED:
            state = with_next_restore(self.site.current_state(User("alice")), outcome.plan, outcome.progress.lost_nodes)
            return [state.next_step]
        # A recovery that has finished cannot know about a loss in its last steps. The outage then starts anew.
        return ["etcd-dr restore"]


def find_dead_ends(loss: Loss, directory: Path) -> list[Violation]:
    """Play the loss, follow the printed commands, and finally switch the lost machines on again."""
    site = _create_site(loss.platform, loss.situation, directory)
    play = LossPlay(loss, site, undisturbed_course(loss.platform, loss.situation).plan)
    play.lose_machines()
    for _ in range(MAX_COMMANDS):
        if play.is_recovered or not play.run_first_printed_command():
            break
    if not play.is_recovered:
        return [*play.violations, Violation("21: the printed commands do not lead to a serving cluster", play.history)]
    return [*play.violations, *_check_report(play), *_check_return(play)]


def _check_report(play: LossPlay) -> Iterator[Violation]:
    outcome = play.outcome
    if outcome is None or outcome.state is not RecoveryState.FINISHED or not outcome.progress.lost_nodes:
        return
    world = play.site.world
    [log] = world.serving
    report = outcome.report
    if any({machine.name, machine.host}.isdisjoint(report.still_out) for machine in play.machines):
        yield Violation("the report does not list the lost members", report.still_out)
    if report.verification["members"] != len(world.responding(log)):
        yield Violation("the report has a wrong number of members", report.verification)
    true_loss = sum(write.revisions for write in world.truth.writes if not log.has(write))
    if report.real_loss_revisions is not None and report.real_loss_revisions < true_loss:
        yield Violation("11: the reported loss is too low", f"{report.real_loss_revisions} < {true_loss}")


def _check_return(play: LossPlay) -> Iterator[Violation]:
    """No one can keep a lost majority from serving again. The user has promised that with the declaration."""
    site = play.site
    if any(m.data is not None and len(play.machines) >= majority(len(m.data.log.members)) for m in play.machines):
        return
    for machine in play.machines:
        machine.is_off = False
        machine.is_running = not machine.is_disabled
    site.pass_time(60)
    if len(site.world.serving) != 1:
        yield Violation("10: two clusters accept writes after a lost machine has returned", play.history)
        return
    yield from _check_rejoin(play)


def _check_rejoin(play: LossPlay) -> Iterator[Violation]:
    """The manual tells the user to run `restore` for each machine that has returned.

    On Talos, a restore keeps the cluster ID and a replacement wipes the node. If the machine has data from before the
    restore, etcd-dr therefore shows both clusters and recommends nothing.
    """
    if play.loss.platform == "talos" and play.site.must_choose_between_clusters(User("alice")):
        return
    world = play.site.world
    [log] = world.serving
    for _ in play.machines:
        if any(machine not in world.responding(log) for machine in play.machines):
            play.printed = ["etcd-dr restore"]
            play.run_first_printed_command()
    if [serving.cluster_id for serving in world.serving] != [log.cluster_id]:
        yield Violation("the return of a lost machine has replaced the serving cluster", play.history)
    elif absent := [machine.name for machine in play.machines if machine not in world.responding(log)]:
        yield Violation(f"restore does not bring {absent} back", play.history)
