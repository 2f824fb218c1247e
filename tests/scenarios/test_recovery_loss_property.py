"""Over generated cluster histories, the loss of a recovery method is either unknown or not below the true loss.

The examples are the same in every run, because the hypothesis profile in conftest.py fixes the seed.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from datetime import timedelta
from functools import partial
from itertools import count

from hypothesis import example, given, settings
from hypothesis import strategies as st

from builders.planning import CLUSTER_ID, PlanningHarness
from etcd_dr.domain.recovery.candidate import Candidate, RecoveryMethod
from etcd_dr.domain.snapshots.revision_bump import MIN_BUMP

MEMBERS = ("cp1", "cp2", "cp3")
BOOTSTRAP_ENTRIES = 8
"""The raft entries of a new log before its first write."""
Event = tuple[str, int]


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

    world: PlanningHarness = field(default_factory=PlanningHarness)
    current: Database = field(default_factory=Database)
    lagging: Database = field(default_factory=Database)
    previous: Database | None = None
    expected: frozenset[int] = frozenset()
    snapshots: dict[str, Database] = field(default_factory=dict)
    lost_before: dict[str, frozenset[int]] = field(default_factory=dict)
    """For each snapshot, the writes that an empty bootstrap had already lost. A restore does not discard those."""
    members: dict[str, Database] = field(default_factory=dict)

    def replay(self, events: list[Event]) -> None:
        write_ids, cluster_ids = count(), [CLUSTER_ID]
        for hours_ago, (kind, number) in zip(range(len(events), 0, -1), events, strict=True):
            if kind == "write":
                self._write(frozenset(next(write_ids) for _ in range(number)))
            elif kind == "snapshot":
                self._save(hours_ago)
            elif kind == "bootstrap":
                self._replace_cluster(Database(created_hours_ago=hours_ago))
            elif self.snapshots:
                source = list(self.snapshots.values())[number % len(self.snapshots)]
                cluster_ids.append(0xA00 + hours_ago)
                bumped = max(each.revision for each in (self.current, *self.snapshots.values())) + MIN_BUMP
                self._replace_cluster(Database(cluster_ids[-1], bumped, BOOTSTRAP_ENTRIES, source.writes, hours_ago))
                self.expected = source.writes
        self.world.marker_knows(*cluster_ids)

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
        snapshot_id = self.world.save(
            hours_ago=hours_ago,
            cluster_id=data.cluster_id,
            revision=data.revision,
            entries=data.entries,
            keys=len(data.writes),
        )
        self.snapshots[snapshot_id] = data
        self.lost_before[snapshot_id] = self.expected - data.writes

    def _replace_cluster(self, database: Database) -> None:
        self.previous, self.current, self.lagging = self.current, database, database

    def leave_members(self, states: tuple[str, ...]) -> None:
        """Put each member into its state at the time of the assessment."""
        world = self.world
        world.cluster.cluster_id = self.current.cluster_id
        for name, state in zip(MEMBERS, states, strict=True):
            if state == "wiped":
                world.wipe(name)
                continue
            data = {"lagging": self.lagging, "left behind": self.previous or self.lagging}.get(state, self.current)
            self.members[name] = data
            world.member(name, revision=data.revision, raft_index=data.entries, raft_applied_index=data.entries)
            world.data(name, cluster_id=data.cluster_id, revision=data.revision, entries=data.entries)
            if state != "running":
                world.stop(name)
            node, created_at = world.plane.node(name), world.clock.now() - timedelta(hours=data.created_hours_ago)
            node._data_sight = partial(replace, node._data_sight(), created_at=created_at)

    def true_loss(self, method: Candidate) -> int:
        if method.way is RecoveryMethod.RESTORE:
            return len(self.expected - self.snapshots[method.target].writes - self.lost_before[method.target])
        if method.way is RecoveryMethod.REBUILD:
            return len(self.expected - self.members[method.target].writes)
        replaced = self.members.get(method.target, Database())
        return len((self.expected & replaced.writes) - self.current.writes)


WRITE = st.tuples(st.just("write"), st.integers(1, 400))
SNAPSHOT = st.just(("snapshot", 0))
RESTART = st.tuples(st.sampled_from(["restore", "bootstrap"]), st.integers(0, 3))
HISTORIES = st.lists(st.one_of(WRITE, WRITE, SNAPSHOT, RESTART), max_size=10)
STATE = st.sampled_from(["running", "stopped", "lagging", "wiped", "left behind"])
STATES = st.tuples(st.just("running"), st.just("running"), STATE) | st.tuples(STATE, STATE, STATE)
RUNNING = ("running",) * 3


@settings(max_examples=100)
@given(first_writes=WRITE, history=HISTORIES, states=STATES)
@example(("write", 300), [("bootstrap", 0), ("write", 60)], RUNNING)
@example(("write", 300), [("bootstrap", 0), ("write", 400)], RUNNING)
@example(("write", 300), [("restore", 0), ("write", 50), ("bootstrap", 0)], ("running", "running", "left behind"))
def test_reported_loss_is_unknown_or_not_below_the_true_loss(
    first_writes: Event, history: list[Event], states: tuple[str, ...]
) -> None:
    model = Model()
    model.replay([first_writes, ("snapshot", 0), *history])
    model.leave_members(states)
    survey = model.world.assess()

    methods = list(model.world.propose(survey))
    for snapshot_id in model.snapshots:
        model.world.ask("restore", snapshot=snapshot_id, roll_back=True)
        methods += model.world.propose(survey)

    for method in methods:
        if method.is_possible and method.way in (
            RecoveryMethod.RESTORE,
            RecoveryMethod.REBUILD,
            RecoveryMethod.REPLACE,
        ):
            assert method.loss.revisions is None or method.loss.revisions >= model.true_loss(method), method


@given(history=st.lists(WRITE | SNAPSHOT, max_size=6))
def test_loss_is_exact_for_a_running_cluster_with_one_history(history: list[Event]) -> None:
    model = Model()
    model.replay([("write", 10), ("snapshot", 0), *history])
    model.leave_members(RUNNING)
    model.world.ask("restore", snapshot="S1", roll_back=True)

    method = model.world.plan().chosen

    assert method.loss.revisions == model.true_loss(method)
