"""Over generated cluster histories, the loss of a recovery method is either unknown or not below the true loss.

The examples are the same in every run, because the hypothesis profile in conftest.py fixes the seed.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from enum import Enum, auto
from itertools import count

from hypothesis import example, given, settings
from hypothesis import strategies as st

from builders.planning import ALL_MEMBERS, CLUSTER_ID, PlanningHarness
from etcd_dr.domain.recovery.candidate import Candidate, PlanOptions, RecoveryMethod
from etcd_dr.domain.snapshots.revision_bump import MIN_BUMP
from etcd_dr.domain.snapshots.selection import parse_selector

BOOTSTRAP_ENTRIES = 8
"""The raft entries of a new log before its first write."""


@dataclass(frozen=True)
class Write:
    revisions: int


@dataclass(frozen=True)
class SaveSnapshot:
    pass


@dataclass(frozen=True)
class Restore:
    snapshot_index: int


@dataclass(frozen=True)
class BootstrapEmpty:
    pass


Event = Write | SaveSnapshot | Restore | BootstrapEmpty


class MemberState(Enum):
    RUNNING = auto()
    STOPPED = auto()
    LAGGING = auto()
    WIPED = auto()
    OUTDATED = auto()
    """Stopped, with the data from before the last restore or bootstrap."""


@dataclass(frozen=True)
class Database:
    """One state of etcd. `writes` identifies each write that it contains, across all histories."""

    cluster_id: int = CLUSTER_ID
    revision: int = 1
    entries: int = BOOTSTRAP_ENTRIES
    writes: frozenset[int] = frozenset()
    created_hours_ago: int = 100


@dataclass
class Model:
    """The true history of a cluster. `expected` has the acknowledged writes that no restore discarded on purpose."""

    planning: PlanningHarness = field(default_factory=PlanningHarness)
    current: Database = field(default_factory=Database)
    lagging: Database = field(default_factory=Database)
    previous: Database | None = None
    expected: frozenset[int] = frozenset()
    snapshots: dict[str, Database] = field(default_factory=dict)
    lost_before: dict[str, frozenset[int]] = field(default_factory=dict)
    """For each snapshot, the writes that an empty bootstrap had already lost. A restore does not discard those."""
    members: dict[str, Database] = field(default_factory=dict)

    def replay(self, events: list[Event]) -> None:
        write_ids = count()
        cluster_ids = [CLUSTER_ID]
        for hours_ago, event in zip(range(len(events), 0, -1), events, strict=True):
            if isinstance(event, Write):
                self._write(frozenset(next(write_ids) for _ in range(event.revisions)))
            elif isinstance(event, SaveSnapshot):
                self._save(hours_ago)
            elif isinstance(event, BootstrapEmpty):
                self._replace_cluster(Database(created_hours_ago=hours_ago))
            elif self.snapshots:
                source = list(self.snapshots.values())[event.snapshot_index % len(self.snapshots)]
                cluster_ids.append(0xA00 + hours_ago)
                bumped = max(data.revision for data in (self.current, *self.snapshots.values())) + MIN_BUMP
                self._replace_cluster(Database(cluster_ids[-1], bumped, BOOTSTRAP_ENTRIES, source.writes, hours_ago))
                self.expected = source.writes
        self.planning.register_cluster_ids(*cluster_ids)

    def _write(self, writes: frozenset[int]) -> None:
        self.lagging = before = self.current
        self.current = replace(
            before,
            revision=before.revision + len(writes),
            entries=before.entries + len(writes),
            writes=before.writes | writes,
        )
        self.expected |= writes

    def _save(self, hours_ago: int) -> None:
        data = self.current
        snapshot_id = self.planning.save_snapshot(
            hours_ago=hours_ago,
            cluster_id=data.cluster_id,
            revision=data.revision,
            entries=data.entries,
            keys=len(data.writes),
        )
        self.snapshots[snapshot_id] = data
        self.lost_before[snapshot_id] = self.expected - data.writes

    def _replace_cluster(self, database: Database) -> None:
        self.previous = self.current
        self.current = database
        self.lagging = database

    def set_member_states(self, states: tuple[MemberState, ...]) -> None:
        """Put each member into its state at the time of the assessment."""
        planning = self.planning
        planning.cluster.cluster_id = self.current.cluster_id
        for name, state in zip(ALL_MEMBERS, states, strict=True):
            if state is MemberState.WIPED:
                planning.wipe(name)
                continue
            stale_data = {MemberState.LAGGING: self.lagging, MemberState.OUTDATED: self.previous or self.lagging}
            data = stale_data.get(state, self.current)
            self.members[name] = data
            planning.set_progress(name, revision=data.revision, raft_index=data.entries)
            planning.update_data(name, cluster_id=data.cluster_id)
            if state is not MemberState.RUNNING:
                planning.stop(name)
            planning.set_data_age(name, minutes=60 * data.created_hours_ago)

    def true_loss(self, method: Candidate) -> int:
        if method.method is RecoveryMethod.RESTORE:
            return len(self.expected - self.snapshots[method.target].writes - self.lost_before[method.target])
        if method.method is RecoveryMethod.REBUILD:
            return len(self.expected - self.members[method.target].writes)
        replaced = self.members.get(method.target, Database())
        return len((self.expected & replaced.writes) - self.current.writes)


WRITE = st.builds(Write, st.integers(1, 400))
SNAPSHOT = st.just(SaveSnapshot())
RESTART = st.builds(Restore, st.integers(0, 3)) | st.just(BootstrapEmpty())
# Choosing a strategy first keeps the weights, which st.one_of would flatten.
EVENT = st.sampled_from([WRITE, WRITE, SNAPSHOT, RESTART]).flatmap(lambda strategy: strategy)
HISTORIES = st.lists(EVENT, max_size=10)
STATE = st.sampled_from(MemberState)
STATES = st.tuples(st.just(MemberState.RUNNING), st.just(MemberState.RUNNING), STATE) | st.tuples(STATE, STATE, STATE)
ALL_RUNNING = (MemberState.RUNNING,) * 3


def roll_back_to(snapshot_id: str) -> PlanOptions:
    return PlanOptions(method=RecoveryMethod.RESTORE, selector=parse_selector(snapshot_id), allow_data_loss=True)


@settings(max_examples=100)
@given(first_writes=WRITE, history=HISTORIES, states=STATES)
@example(Write(300), [BootstrapEmpty(), Write(60)], ALL_RUNNING)
@example(Write(300), [BootstrapEmpty(), Write(400)], ALL_RUNNING)
@example(
    Write(300),
    [Restore(0), Write(50), BootstrapEmpty()],
    (MemberState.RUNNING, MemberState.RUNNING, MemberState.OUTDATED),
)
@example(Write(300), [BootstrapEmpty(), SaveSnapshot(), Restore(0), SaveSnapshot()], ALL_RUNNING)
@example(Write(1), [BootstrapEmpty(), Write(1)], (MemberState.RUNNING, MemberState.RUNNING, MemberState.OUTDATED))
def test_reported_loss_is_unknown_or_not_below_the_true_loss(
    first_writes: Event, history: list[Event], states: tuple[MemberState, ...]
) -> None:
    model = Model()
    model.replay([first_writes, SaveSnapshot(), *history])
    model.set_member_states(states)

    result = model.planning.assess()
    methods = list(result.candidates)
    for snapshot_id in model.snapshots:
        methods += result.with_options(roll_back_to(snapshot_id)).candidates

    for method in methods:
        if method.is_possible and method.method in (
            RecoveryMethod.RESTORE,
            RecoveryMethod.REBUILD,
            RecoveryMethod.REPLACE,
        ):
            assert method.loss.revisions is None or method.loss.revisions >= model.true_loss(method), method


@given(history=st.lists(WRITE | SNAPSHOT, max_size=6))
def test_loss_is_exact_for_a_running_cluster_with_one_history(history: list[Event]) -> None:
    model = Model()
    model.replay([Write(10), SaveSnapshot(), *history])
    model.set_member_states(ALL_RUNNING)
    oldest_id = next(iter(model.snapshots))

    method = model.planning.plan(roll_back_to(oldest_id)).chosen

    assert method.loss.revisions == model.true_loss(method)
