"""Plays one round: damage the recorded files, follow etcd-dr's recommendation, and check the result."""

from __future__ import annotations

import shutil
import time
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, replace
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
from etcd_dr.errors import Cancelled, EtcdError, StepFailed
from etcd_dr.wiring.recovery_session import ConfiguredRecoverySession
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.recovery.drafting import plan_for_later
from etcd_dr.workflows.recovery.execution.run import abort_recovery, run_plan
from etcd_dr.workflows.recovery.planning.overview import RecoveryOverview
from etcd_dr.workflows.recovery.session import RecoverySession
from fakes.polling import poll_until
from power_cuts.damage import FAULTS, choose_faults
from power_cuts.disks import Disk, names_of, read_disk, without_preallocation, write_disk
from power_cuts.histories import HISTORIES, History
from power_cuts.manual import find_better_procedure
from power_cuts.oracle import Outcome, Remains, check_result
from power_cuts.states import State, read_served_state, read_stored_state
from real.recovery_driver import AUTHOR
from real.recovery_parts import LAYOUT

_MAX_ATTEMPTS = 4
_START_SECONDS = 10.0
_COMPLETE_RECOVERY_EVERY = 10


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
    seed: str = "1"

    @classmethod
    def generate(cls, history_name: str, number: int, *, seed: str) -> Round:
        round_seed = f"{seed}/{number}"
        random = Random(round_seed)
        size, _ = HISTORIES[history_name]
        names = [f"m{position}" for position in range(1, size + 1)]
        damaged = sorted(random.sample(names, min(size, random.choice([1, 2, 2, 3, 3, 3, 3]))))
        faults = {name: choose_faults(random, can_be_wiped=size > 1) for name in damaged}
        return cls(faults, random.random() < 0.5, number % _COMPLETE_RECOVERY_EVERY == 0, round_seed)


@dataclass(frozen=True)
class RoundResult:
    """`better_procedure` describes a manual procedure that keeps more writes, if there is one."""

    outcome: Outcome
    method: RecoveryMethod | None
    better_procedure: str


def play_round(history: History, choices: Round) -> RoundResult:
    disks = _damage(history, choices)
    _reset(history, disks, has_snapshot=choices.has_snapshot)
    print(choices)
    try:
        outcome, method, revision = _follow_advice(history, disks, choices)
    finally:
        history.driver.stop_all()
    return RoundResult(outcome, method, find_better_procedure(history, disks, revision=revision))


def _damage(history: History, choices: Round) -> dict[str, Disk]:
    disks = {name: dict(disk) for name, disk in history.disks.items()}
    for name, faults in choices.faults.items():
        for fault in faults:
            FAULTS[fault](disks[name], history.earlier_disks[name], Random(f"{choices.seed}/{name}/{fault}"))
    return disks if choices.runs_to_end else {name: without_preallocation(disk) for name, disk in disks.items()}


def _reset(history: History, disks: Mapping[str, Disk], *, has_snapshot: bool) -> None:
    driver = history.driver
    for member in history.cluster.members:
        for original in driver.set_aside_directories(member.name)[:1]:
            shutil.rmtree(member.data_dir, ignore_errors=True)
            original.rename(member.data_dir)
        for leftover in driver.set_aside_directories(member.name):
            shutil.rmtree(leftover)
        write_disk(disks[member.name], member.data_dir)
        member.log.write_text("")
    driver.delete_local_state()
    shutil.rmtree(driver.directory / "nodes")
    history.cluster.write_node_files(driver.directory / "nodes")
    store = driver.directory / "store" / LAYOUT.prefix
    for cluster_directory in store.iterdir():
        shutil.rmtree(cluster_directory)
    if has_snapshot:
        shutil.copytree(driver.directory / "recorded-store" / LAYOUT.prefix, store, dirs_exist_ok=True)


def _follow_advice(
    history: History, disks: Mapping[str, Disk], choices: Round
) -> tuple[Outcome, RecoveryMethod | None, int]:
    """Return the outcome, the method that led to it, and the recovered revision."""
    remains = Remains.of(history, disks, has_snapshot=choices.has_snapshot)
    for attempt in range(_MAX_ATTEMPTS):
        with _open_session(history) as session:
            overview = session.assess()
            chosen = _choose_method(overview)
            if chosen is None:
                return Outcome.NO_METHOD, None, 1
            if chosen.method.chooses_data:
                states = [_install_data(history, session, plan_for_later(session, overview, chosen=chosen), choices)]
            elif attempt == 0 or chosen.method is not RecoveryMethod.START:
                states = _start_members(history, overview.assessment)
            else:
                states = _run_start_plan(history, session, plan_for_later(session, overview, chosen=chosen))
        if states:
            outcomes = [check_result(history, remains, state, chosen) for state in states]
            if choices.runs_to_end and not chosen.method.chooses_data:
                _replace_failed_member(history, states[0])
            return outcomes[0], chosen.method, states[0].revision
        # The attempt has failed. etcd may have changed the files, for example by cutting off a torn WAL record.
        history.driver.stop_all()
        current = {member.name: read_disk(member.data_dir) for member in history.cluster.members}
        unrepaired = frozenset(name for name in remains.damaged_ends if _wal_of(current[name]) == _wal_of(disks[name]))
        remains = replace(Remains.of(history, current, has_snapshot=choices.has_snapshot), damaged_ends=unrepaired)
    raise AssertionError(f"the advice has failed {_MAX_ATTEMPTS} times")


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
    """Start etcd as a supervisor would, and return the states that the members serve if they have quorum.

    The plan starts the same members, but takes longer to notice a crash.
    """
    names = {member.node for member in assessment.members if member.verdict is MemberVerdict.DOWN}
    members = [member for member in history.cluster.members if member.name in names]
    for member in members:
        member.start()

    def is_settled() -> bool:
        running = [member for member in members if member.exit_status is None]
        return len(running) <= len(history.cluster.members) // 2 or all(member.is_healthy() for member in running)

    deadline = time.monotonic() + _START_SECONDS
    poll_until(is_settled, lambda has_settled: has_settled or time.monotonic() > deadline, interval_seconds=0.05)
    return _read_serving_members(history)


def _run_start_plan(history: History, session: RecoverySession, plan: Plan) -> list[State]:
    """Run the plan itself, so that etcd-dr records its failure."""
    ports = session.ports()
    short_deadline = {"deadline_seconds": _START_SECONDS}
    steps = [step.model_copy(update=short_deadline) if isinstance(step, AwaitCluster) else step for step in plan.steps]
    plan = plan.replace(steps=tuple(steps))
    try:
        run_plan(plan, ports, by=AUTHOR, read_facts=lambda: session.current_facts(plan))
    except StepFailed:
        abort_recovery(plan.recovery_id, ports, by=AUTHOR)
        return []
    return _read_serving_members(history)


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
            abort_recovery(plan.recovery_id, ports, by=AUTHOR)
            raise


def _assert_all_members_serve(history: History, state: State) -> None:
    for member in history.cluster.members:
        with member.gateway() as gateway:
            served = read_served_state(gateway)
        assert replace(served, revision=state.revision) == state, member.name  # A recovery may bump the revision.


def _read_serving_members(history: History) -> list[State]:
    running = [member for member in history.cluster.members if member.is_running]
    states = []
    for member in running if len(running) > len(history.cluster.members) // 2 else ():
        with member.gateway() as gateway, suppress(EtcdError):
            if gateway.is_healthy():
                states.append(read_served_state(gateway))
    return states
