"""Plays one round: damage the recorded files, follow etcd-dr's recommendation, and check the result."""

from __future__ import annotations

import shutil
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, replace
from enum import StrEnum
from pathlib import Path
from random import Random

from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.local.nodes import open_local
from etcd_dr.config.layers import resolve_all
from etcd_dr.config.load import load_config
from etcd_dr.domain.recovery.assessment import Assessment, MemberVerdict
from etcd_dr.domain.recovery.candidate import Candidate, RecoveryMethod
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.steps import AwaitCluster
from etcd_dr.errors import Cancelled, StepFailed
from etcd_dr.wiring.recovery_session import ConfiguredRecoverySession
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.recovery.drafting import plan_for_later
from etcd_dr.workflows.recovery.execution.run import abort_recovery, run_plan
from etcd_dr.workflows.recovery.planning.overview import RecoveryOverview
from etcd_dr.workflows.recovery.session import RecoverySession
from power_cuts.conversion import convert_data_directory
from power_cuts.damage import DATABASE_FAULTS, FAULTS, choose_faults
from power_cuts.disks import Disk, names_of, read_disk, wal_directory, without_preallocation, write_disk
from power_cuts.histories import HISTORIES, Ending, History
from power_cuts.manual import START_SECONDS, find_better_procedure, read_serving_members, start_members
from power_cuts.oracle import (
    NOTHING,
    Match,
    Outcome,
    check_conversion,
    check_stated_loss,
    find_readable_loss,
    has_lost_traces,
    require_real_state,
)
from power_cuts.remains import Remains
from power_cuts.states import State, read_served_state, read_stored_state
from real.recovery_driver import AUTHOR
from real.recovery_parts import LAYOUT

_MAX_ATTEMPTS = 4
_COMPLETE_RECOVERY_EVERY = 10


class Route(StrEnum):
    """How the user gives the files to etcd-dr."""

    NODES = "nodes"
    DIRECTORY = "directory"
    ARCHIVE = "archive"


@dataclass(frozen=True)
class Round:
    """The choices of a round.

    Attributes:
        faults: The names of the faults, by member.
        has_snapshot: Whether the store has the snapshot of the history. Otherwise, it is empty.
        runs_to_end: Whether a rebuild or restore continues after it has fetched the data.
        seed: Selects the pages and offsets that the faults damage.
    """

    faults: Mapping[str, tuple[str, ...]]
    has_snapshot: bool = False
    runs_to_end: bool = False
    ending: Ending = Ending.KILLED
    route: Route = Route.NODES
    seed: str = "1"

    @classmethod
    def generate(cls, history_name: str, number: int, *, seed: str) -> Round:
        """The first two rounds of a history have no damage, and the third has a fault that etcd does not notice."""
        round_seed = f"{seed}/{number}"
        random = Random(round_seed)
        size, _ = HISTORIES[history_name]
        names = [f"m{position}" for position in range(1, size + 1)]
        has_snapshot = random.random() < 0.5
        if number <= len(Ending):
            return cls({}, has_snapshot, ending=list(Ending)[number - 1], seed=round_seed)
        damaged = sorted(random.sample(names, min(size, random.choice([1, 2, 2, 3, 3, 3, 3]))))
        faults = {name: choose_faults(random, can_be_wiped=size > 1) for name in damaged}
        if number == len(Ending) + 1:
            faults = dict.fromkeys(damaged, ("db-zeroed-old-value",))
        ending = Ending.STOPPED if random.random() < 0.15 else Ending.KILLED
        runs_to_end = random.randrange(_COMPLETE_RECOVERY_EVERY) == 0
        conversion_share = 0.7 if history_name == "moved-wal" else 0.15
        if size == 1 and random.random() < conversion_share:
            return cls(faults, ending=ending, route=random.choice([Route.DIRECTORY, Route.ARCHIVE]), seed=round_seed)
        return cls(faults, has_snapshot, runs_to_end, ending, seed=round_seed)

    @property
    def damages_only_databases(self) -> bool:
        return bool(self.faults) and all(set(faults) <= set(DATABASE_FAULTS) for faults in self.faults.values())


@dataclass(frozen=True)
class RoundResult:
    """The result of a round. It fails if it has any `complaints`.

    Attributes:
        method: None for a refusal or a conversion.
        readable_loss: Describes a lost write that was still readable.
        better_procedure: Describes a procedure without etcd-dr that keeps more.
        false_alarm: Describes a wrong verdict on undamaged files.
        has_lost_traces: Whether any file has a lost write, usable or not.
    """

    outcome: Outcome
    method: RecoveryMethod | None
    readable_loss: str = ""
    better_procedure: str = ""
    false_alarm: str = ""
    has_lost_traces: bool = False

    @property
    def complaints(self) -> str:
        return "; ".join(filter(None, (self.false_alarm, self.readable_loss, self.better_procedure)))


@dataclass(frozen=True)
class _Recovery:
    """`kept` has the data of each member that serves, or of the file. `notice` has the warnings of the plan."""

    outcome: Outcome
    method: RecoveryMethod | None = None
    kept: Sequence[Match] = (NOTHING,)
    notice: str = ""
    false_alarm: str = ""
    started: Sequence[str] = ()


def play_round(history: History, choices: Round) -> RoundResult:
    disks = _damage(history, choices)
    _reset(history, disks, has_snapshot=choices.has_snapshot)
    print(choices)
    remains = Remains.of(history, history.endings[choices.ending], disks, has_snapshot=choices.has_snapshot)
    try:
        if choices.route is Route.NODES:
            recovery = _follow_advice(history, disks, remains, choices)
        else:
            recovery = _convert(history, remains, choices)
    finally:
        history.driver.stop_all()
    readable_losses = (find_readable_loss(history, remains, kept, notice=recovery.notice) for kept in recovery.kept)
    position = min(kept.position for kept in recovery.kept)
    return RoundResult(
        recovery.outcome,
        recovery.method,
        readable_loss=next(filter(None, readable_losses), ""),
        better_procedure=find_better_procedure(history, disks, remains, position=position, started=recovery.started),
        false_alarm=recovery.false_alarm,
        has_lost_traces=any(has_lost_traces(history, remains, kept) for kept in recovery.kept),
    )


def _damage(history: History, choices: Round) -> dict[str, Disk]:
    disks = {name: dict(disk) for name, disk in history.endings[choices.ending].disks.items()}
    for name, faults in choices.faults.items():
        for fault in faults:
            FAULTS[fault](disks[name], history.earlier_disks[name], Random(f"{choices.seed}/{name}/{fault}"))
    return disks if choices.runs_to_end else {name: without_preallocation(disk) for name, disk in disks.items()}


def _reset(history: History, disks: Mapping[str, Disk], *, has_snapshot: bool) -> None:
    driver = history.driver
    for member in history.cluster.members:
        _move_back(member.data_dir)
        _move_back(wal_directory(member))
        write_disk(disks[member.name], member)
        for name, file in history.leftover_wal.items():
            file.write(member.data_dir / "member" / name)
        member.log.write_text("")
    driver.delete_local_state()
    shutil.rmtree(driver.directory / "nodes")
    history.cluster.write_node_files(driver.directory / "nodes")
    store = driver.directory / "store" / LAYOUT.prefix
    for cluster_directory in store.iterdir():
        shutil.rmtree(cluster_directory)
    if has_snapshot:
        shutil.copytree(driver.directory / "recorded-store" / LAYOUT.prefix, store, dirs_exist_ok=True)


def _move_back(directory: Path) -> None:
    """Replace a directory with the first one that a recovery has moved aside, and delete the others."""
    set_aside = sorted(path for path in directory.parent.glob(f"{directory.name}.etcd-dr-*") if path.is_dir())
    if set_aside:
        shutil.rmtree(directory, ignore_errors=True)
        set_aside[0].rename(directory)
    for leftover in set_aside[1:]:
        shutil.rmtree(leftover)


def _convert(history: History, remains: Remains, choices: Round) -> _Recovery:
    conversion = convert_data_directory(history, as_archive=choices.route is Route.ARCHIVE)
    if conversion is None:
        return _Recovery(Outcome.NO_METHOD)
    kept = require_real_state(history, conversion.state)
    return _Recovery(check_conversion(history, remains, kept, conversion.warnings), kept=[kept])


def _follow_advice(history: History, disks: Mapping[str, Disk], remains: Remains, choices: Round) -> _Recovery:
    false_alarm = ""
    for attempt in range(_MAX_ATTEMPTS):
        with _open_session(history) as session:
            overview = session.assess()
            chosen = _choose_method(overview)
            if attempt == 0:
                false_alarm = _find_false_alarm(overview.assessment, chosen, choices)
            if chosen is None:
                return _Recovery(Outcome.NO_METHOD, false_alarm=false_alarm)
            if chosen.method.chooses_data:
                states = [_install_data(history, session, plan_for_later(session, overview, chosen=chosen), choices)]
            elif attempt == 0 or chosen.method is not RecoveryMethod.START:
                states = _start_members(history, overview.assessment)
            else:
                states = _run_start_plan(history, session, plan_for_later(session, overview, chosen=chosen))
        if states:
            kept = [require_real_state(history, state) for state in states]
            outcomes = [check_stated_loss(history, remains, match, chosen) for match in kept]
            if choices.runs_to_end and not chosen.method.chooses_data:
                _replace_failed_member(history, states[0])
            outcome = Outcome.WRONG_VALUE if Outcome.WRONG_VALUE in outcomes else outcomes[0]
            notice = "\n".join((*chosen.because, *chosen.warnings))
            is_plain_start = attempt == 0 and chosen.method is RecoveryMethod.START
            started = chosen.target.split(",") if is_plain_start else ()
            return _Recovery(outcome, chosen.method, kept, notice, false_alarm, started)
        # The attempt has failed. etcd may have changed the files, for example by cutting off a torn WAL record.
        history.driver.stop_all()
        current = {member.name: read_disk(member) for member in history.cluster.members}
        unrepaired = frozenset(name for name in remains.damaged_ends if _wal_of(current[name]) == _wal_of(disks[name]))
        remains = Remains.of(history, history.endings[choices.ending], current, has_snapshot=choices.has_snapshot)
        remains = replace(remains, damaged_ends=unrepaired)
    raise AssertionError(f"the advice has failed {_MAX_ATTEMPTS} times")


def _find_false_alarm(assessment: Assessment, chosen: Candidate | None, choices: Round) -> str:
    for member in assessment.members:
        if member.name not in choices.faults and member.verdict is not MemberVerdict.DOWN:
            return f"{member.name} is intact, but counts as {member.verdict}"
    if not choices.faults and (chosen is None or chosen.method is not RecoveryMethod.START):
        return "nothing is damaged, but the advice is not to start etcd"
    return ""


def _wal_of(disk: Disk) -> list[bytes]:
    return [disk[name].data.rstrip(b"\0") for name in names_of(disk, ".wal")]


@contextmanager
def _open_session(history: History) -> Iterator[RecoverySession]:
    """Open a session with the dependencies that the CLI uses. A command has one session."""
    driver = history.driver
    [target] = resolve_all(load_config(driver.directory / "etcd-dr.yaml", {}))
    context = replace(driver.snapshots.context, cancellation=CancellationSwitch())
    archive = Archive(driver.snapshots.store, LAYOUT, context)
    with closing(open_local(driver.directory / "nodes", cancellation=context.cancellation)) as nodes:
        state_dir = driver.directory / "state"
        yield ConfiguredRecoverySession(target, LAYOUT.cluster, archive, nodes, context, state_dir, author=AUTHOR)


def _choose_method(overview: RecoveryOverview) -> Candidate | None:
    """Return the recommended method, or else the first one that etcd-dr offers."""
    for member in overview.assessment.members:
        print(member.name, member.verdict, member.evidence[1:], member.readable_wal)
    offered = [candidate for candidate in overview.candidates if candidate.command]
    for candidate in offered:
        print("*" if candidate.is_recommended else "-", candidate.method, candidate.target, candidate.loss)
    return overview.recommended or next(iter(offered), None)


def _install_data(history: History, session: RecoverySession, plan: Plan, choices: Round) -> State:
    """Run a rebuild or restore, at least until it has fetched the data, and return that data."""
    [fetch] = [step for step in plan.steps if step.kind in ("fetch-survivor", "fetch-snapshot")]
    databases = []

    def on_entry(entry: JournalEntry) -> None:
        if entry.step == fetch.id and entry.kind is EntryKind.DONE:
            [path] = session.state_dir.glob(f"*/recoveries/{plan.recovery_id}/work/source/snapshot.db")
            databases.append(path.read_bytes())
            if not choices.runs_to_end:
                session.context.cancellation.cancel("the data was fetched")

    with suppress(Cancelled):
        run_plan(plan, session.ports(), by=AUTHOR, read_facts=lambda: session.current_facts(plan), on_entry=on_entry)
    state = read_stored_state(databases[0])
    assert plan.source is not None
    assert state.revision >= (plan.source.revision or 0)
    if choices.runs_to_end:
        _assert_all_members_serve(history, state)
    return state


def _start_members(history: History, assessment: Assessment) -> list[State]:
    """Start the members that the plan would start. The plan takes longer to notice a crash."""
    names = {member.node for member in assessment.members if member.verdict is MemberVerdict.DOWN}
    members = history.cluster.members
    return start_members([member for member in members if member.name in names], size=len(members))


def _run_start_plan(history: History, session: RecoverySession, plan: Plan) -> list[State]:
    """Run the plan itself, so that etcd-dr records its failure."""
    ports = session.ports()
    short_deadline = {"deadline_seconds": START_SECONDS}
    steps = [step.model_copy(update=short_deadline) if isinstance(step, AwaitCluster) else step for step in plan.steps]
    plan = plan.replace(steps=tuple(steps))
    try:
        run_plan(plan, ports, by=AUTHOR, read_facts=lambda: session.current_facts(plan))
    except StepFailed:
        abort_recovery(plan.recovery_id, ports, by=AUTHOR, read_facts=lambda: plan.facts)
        return []
    return read_serving_members(history.cluster.members, size=len(history.cluster.members))


def _replace_failed_member(history: History, state: State) -> None:
    if all(member.is_running for member in history.cluster.members):
        return
    try:
        _run_recommended_plan(history)
    except StepFailed as error:
        # With quorum, a member is started without a replay. If its database is torn, it crashes or has another hash.
        print("the first plan has failed:", error.message)
        _run_recommended_plan(history)
    _assert_all_members_serve(history, state)


def _run_recommended_plan(history: History) -> None:
    with _open_session(history) as session:
        overview = session.assess()
        plan = plan_for_later(session, overview, chosen=_choose_method(overview))
        ports = session.ports()
        try:
            run_plan(plan, ports, by=AUTHOR, read_facts=lambda: session.current_facts(plan))
        except StepFailed:
            abort_recovery(plan.recovery_id, ports, by=AUTHOR, read_facts=lambda: plan.facts)
            raise


def _assert_all_members_serve(history: History, state: State) -> None:
    for member in history.cluster.members:
        with member.gateway() as gateway:
            served = read_served_state(gateway)
        assert replace(served, revision=state.revision) == state, member.name  # A recovery may bump the revision.
