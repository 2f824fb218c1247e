"""The world of stories about carrying out a recovery: nodes, a cluster that comes up, a journal.

world = RecoveryHarness(tmp_path)
world.stop_at("place_data")
world.resume()
assert world.is_recovered()
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cache, cached_property
from pathlib import Path
from typing import Any

import pytest
from crc32c import crc32c

from builders.environment import FakeEnvironment
from etcd_dr import boltdb
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.journal import DirectoryJournal, LocalWorkDirectories
from etcd_dr.adapters.local_files import AtomicFileSink
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.nodes.etcd import LaunchConfig
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import NO_MISSING_COMPANIONS, Candidate, MissingCompanions, RecoveryMethod
from etcd_dr.domain.recovery.journal import EntryKind, JournalEntry
from etcd_dr.domain.recovery.losses import Loss
from etcd_dr.domain.recovery.new_cluster import expected_ids
from etcd_dr.domain.recovery.new_cluster_candidates import RecoverySituation
from etcd_dr.domain.recovery.plan import Plan, PlanFacts, PlanOrigin, extract_plan_facts
from etcd_dr.domain.recovery.planner import build_plan
from etcd_dr.errors import Cancelled, EtcdDrError, StepFailed
from etcd_dr.ports.files import JournalStore
from etcd_dr.ports.programs import MemberRestoreRequest
from etcd_dr.workflows.companions import CompanionRequest
from etcd_dr.workflows.journal.store import MirroredJournal, OnEntry, StoreJournal
from etcd_dr.workflows.recovery.execution import RecoveryLimits, RecoveryPorts
from etcd_dr.workflows.recovery.run import RecoveryOutcome, abort_recovery, resume_recovery, run_plan
from etcd_dr.workflows.snapshots.take import TakeSnapshotRequest, take_snapshot
from fakes.clock import MORNING
from fakes.control_plane import FakeControlPlane, FakeData, FakeNode
from fakes.etcd import FakeMember
from fakes.etcd_database import EtcdDatabase
from fakes.kubernetes import FakeKubernetes
from fakes.login import FakeLogin
from fakes.restorer import FakeRestorer

ALICE, BOB = "alice@home", "bob@office"
NODES = ("cp1", "cp2", "cp3")


class TrueRestorer(FakeRestorer):
    """Makes data directories that can be proven: the source's database and a WAL with the ids that etcd computes."""

    restores: EtcdDatabase | None = None
    """What the source has, where a test has changed it."""

    def _make(self, order: MemberRestoreRequest) -> None:
        super()._make(order)
        cluster_id, members = expected_ids(order.initial_cluster, order.token)
        wal = order.data_dir / "member" / "wal"
        wal.mkdir()
        (wal / "0000000000000000-0000000000000000.wal").write_bytes(wal_head(members[order.name], cluster_id))
        if order.bump_revision and order.database is None:
            by, other = order.bump_revision, self.restores
            raised = _raised(by) if other is None else raised_file(other, by)
            (order.data_dir / "member" / "snap" / "db").write_bytes(raised)


_KEYS = 20


@cache
def _raised(by: int) -> bytes:
    return raised_file(EtcdDatabase.of_keys(_KEYS), by)


def raised_file(database: EtcdDatabase, by: int) -> bytes:
    """Return the database as a restore that raises the revision leaves it."""
    database = database.copy()
    database.raise_revision(by)
    return database.to_bytes()


def made_plan(recovery_id: str = "20260820T030000Z-000000000001", *, by: str = ALICE) -> Plan:
    """Return a plan without steps."""
    chosen = Candidate(way=RecoveryMethod.START, summary="start it", loss=Loss(text="nothing"))
    facts = PlanFacts(cluster_id="c1", standing="may-return", members=())
    origin = {"recovery_id": recovery_id, "made_at": MORNING, "made_by": by, "tool_version": "0"}
    return Plan(cluster="prod", platform="local", chosen=chosen, facts=facts, steps=(), **origin)


def when_done(kind: str, act: Callable[[], object]) -> OnEntry:
    """Return what acts whenever a step of this kind is done."""
    return lambda entry: act() if entry.kind is EntryKind.DONE and kind in entry.step else None


def entry_count(plan: Plan) -> int:
    """A run without a failure writes its beginning, two entries for each step, and its end."""
    return 2 + 2 * len(plan.steps)


def wal_head(member_id: int, cluster_id: int) -> bytes:
    """Return the first two records of a WAL as etcd writes them."""
    metadata = b"\x08" + _varint(member_id) + b"\x10" + _varint(cluster_id)
    record = b"\x08\x01\x10" + _varint(crc32c(metadata)) + b"\x1a" + _varint(len(metadata)) + metadata
    return _frame(b"\x08\x04\x10\x00") + _frame(record)


def _frame(record: bytes) -> bytes:
    padding = -len(record) % 8
    length = len(record) | ((0x80 | padding) << 56 if padding else 0)
    return struct.pack("<Q", length) + record + bytes(padding)


def _varint(value: int) -> bytes:
    out = bytearray()
    while value >= 0x80:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    return bytes([*out, value])


class RecoveryHarness(FakeEnvironment):
    """Three nodes whose data is all gone, one proven snapshot, and writers that still run."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, keys=_KEYS)
        self.plane = FakeControlPlane([_node(name, f"m{number}") for number, name in enumerate(NODES, start=1)])
        self.kubernetes = FakeKubernetes(dict.fromkeys(NODES, True))
        self.restorer = TrueRestorer()
        self.login: FakeLogin | None = None
        self.added: tuple[str, ...] = ()
        self._recoveries = 0
        self.save()
        for node in self.plane.nodes:
            node.wipe()
        self.follow()

    def save(self, database: EtcdDatabase | None = None, *, companions: CompanionRequest | None = None) -> None:
        """Let the newest snapshot be one of this database, taken before the disaster."""
        if database is not None:
            self.share(database)
            self.restorer.restores = database
        self.start_members()
        self.clock.advance(60)
        order = TakeSnapshotRequest(reason="on-demand", taken_by="test")
        self.snapshot = take_snapshot(order, dependencies=replace(self.ports, companions=companions)).snapshot
        for member in self.cluster.members:
            member.stop()

    def start_members(self) -> None:
        for member in self.cluster.members:
            member.start()

    def keep_old_data(self) -> None:
        """Let every node have its data, and two of them their etcd."""
        for number, node in enumerate(self.plane.nodes, start=1):
            node.data = FakeData(database=b"old", cluster_id=0xCDF818194E3A8C32, member_id=number, revision=100)
            node.is_running = node.name != "cp3"

    def follow(self) -> None:
        """Let the members of the cluster come up and go down with the etcd of their nodes."""
        for node, member in zip(self.plane.nodes, self.cluster.members, strict=True):
            node.on_start = lambda started, member=member: self._come_up(started, member)
            node.on_stop = lambda _, member=member: member.stop()

    def _come_up(self, node: FakeNode, member: FakeMember) -> None:
        member.start()
        data = node.data
        if data is None or not data.placed_by:
            return
        own = boltdb.hash_kv(data.database)
        member.revision, member.compact_revision = own.revision, own.compact_revision
        member.database = data.database
        if (cluster := self.plan.expected) is not None:
            [expected] = [each for each in cluster.members if each.node == node.name]
            member.id, member.cluster_id = int(expected.id, 16), int(cluster.cluster_id, 16)
            self.cluster.cluster_id = member.cluster_id
        self.cluster.hash_of = lambda revision, compact: _hash_of(data.database, revision, compact)

    def assessment(self) -> Assessment:
        members = tuple(
            self._member(node, member) for node, member in zip(self.plane.nodes, self.cluster.members, strict=True)
        )
        return Assessment(
            cluster="prod",
            assessed_at=self.clock.now(),
            platform="static-pod",
            cluster_id=0xCDF818194E3A8C32,
            members=members,
            quorum=QuorumStatus.LOST_FOR_GOOD,
            reason="as it is",
            etcd_version="3.5.30",
            highest_observed_revision=self.database.revision + 500,
        )

    def _member(self, node: FakeNode, member: FakeMember) -> MemberAssessment:
        sight = node.inspect(deadline=1.0)
        is_wiped = sight.data is None or sight.data.is_empty
        verdict = MemberVerdict.WIPED if is_wiped else MemberVerdict.DOWN
        if node.name in self.added:
            verdict = MemberVerdict.NEVER_STARTED
        launch = sight.etcd
        assert launch is not None
        return MemberAssessment(
            name=launch.member_name,
            node=node.name,
            id=member.id,
            is_voter=True,
            peer_urls=launch.peer_urls,
            client_urls=launch.client_urls,
            verdict=verdict,
            evidence=("seen",),
            can_be_source=not is_wiped,
            node_state=ProbeResult(sight),
            endpoint=member.endpoint,
            version="3.5.30",
        )

    @cached_property
    def plan(self) -> Plan:
        """The plan that is carried out: a restore, unless a story assigns or runs another one."""
        return self.restore_plan()

    def restore_plan(self, lost_files: MissingCompanions = NO_MISSING_COMPANIONS) -> Plan:
        return self._plan(RecoveryMethod.RESTORE, str(self.snapshot.id), lost_files)

    def rebuild_plan(self, lost_files: MissingCompanions = NO_MISSING_COMPANIONS) -> Plan:
        """Return the plan that rebuilds from m1, which has kept its data."""
        if self.plane.node("cp1").data is None:
            self.keep_data_of("cp1")
        return self._plan(RecoveryMethod.REBUILD, "m1", lost_files)

    def join_plan(self, *names: str) -> Plan:
        """Return the plan that starts the other nodes, and these, which were added to the list and never started."""
        self.added = names
        for node in self.plane.nodes:
            if node.name not in names:
                self.keep_data_of(node.name)
        return self._plan(RecoveryMethod.START, "")

    def keep_data_of(self, name: str) -> None:
        """Let this node have the whole database still, with its etcd down."""
        body = self.database.to_bytes()
        self.plane.node(name).data = FakeData(database=body, cluster_id=0xCDF818194E3A8C32, revision=_KEYS)

    def _plan(self, way: RecoveryMethod, target: str, lost_files: MissingCompanions = NO_MISSING_COMPANIONS) -> Plan:
        self._recoveries = number = self._recoveries + 1
        loss = Loss(revisions=500, text="500 revisions")
        candidate = Candidate(way=way, target=target, summary="restore it", loss=loss)
        recovery_id = f"20260820T04{number:02d}00Z-00000000000{number}"
        origin = PlanOrigin(recovery_id, f"token-{number}", self.clock.now(), ALICE, "0")
        situation = RecoverySituation(self.assessment(), ProbeResult(self.catalog))
        return build_plan(situation, candidate, origin=origin, lost_files=lost_files)

    def facts_now(self) -> PlanFacts:
        return extract_plan_facts(self.assessment(), snapshot_id=self.plan.facts.snapshot_id)

    def recovery_ports(
        self, *, state: str = "state", without_store: bool = False, journal: JournalStore | None = None
    ) -> RecoveryPorts:
        """Return the ports of a new process; `state` names its state directory, which another machine has not."""
        root, self.cancellation = self.directory / state / "recoveries", CancellationSwitch()
        here: JournalStore = journal or DirectoryJournal(root)
        return RecoveryPorts(
            tools=replace(self.ports, restorer=self.restorer, files=AtomicFileSink(), login=self.login),
            etcd=self.admins,
            control_plane=self.plane,
            journal=here if without_store else MirroredJournal(here, StoreJournal(self.archive), self.context),
            workspaces=LocalWorkDirectories(root),
            pause=self._pause,
            kubernetes=self.kubernetes.open,
            without_store=without_store,
            limits=RecoveryLimits(poll_interval_seconds=1.0),
        )

    def _pause(self, seconds: float) -> None:
        if self.cancellation.is_cancelled:
            raise Cancelled("stopped on request")
        self.clock.advance(seconds)

    def run(
        self, plan: Plan | None = None, *, ports: RecoveryPorts | None = None, by: str = ALICE, **watching: OnEntry
    ) -> RecoveryOutcome:
        self.plan = plan or self.plan
        return run_plan(self.plan, ports or self.recovery_ports(), by=by, read_facts=self.facts_now, **watching)

    def fail(self, plan: Plan | None = None, **how: Any) -> StepFailed:
        """Run, and return the error of the step that fails."""
        with pytest.raises(StepFailed) as raised:
            self.run(plan, **how)
        return raised.value

    def stop_at(self, call: str, *, node: str = "cp2") -> StepFailed:
        """Run until a node vanishes at this call."""
        self.plane.node(node).vanish(call)
        return self.fail()

    def resume(self, *, state: str = "state", by: str = ALICE, take_over: bool = False) -> RecoveryOutcome:
        ports = self.recovery_ports(state=state)
        return resume_recovery(self.plan.recovery_id, ports, by=by, take_over=take_over, read_facts=self.facts_now)

    def take_over(self) -> RecoveryOutcome:
        """Resume as another person, on a machine that has only the store."""
        return self.resume(state="office", by=BOB, take_over=True)

    def abort(self, *, ports: RecoveryPorts | None = None, by: str = ALICE, take_over: bool = False) -> RecoveryOutcome:
        return abort_recovery(self.plan.recovery_id, ports or self.recovery_ports(), by=by, take_over=take_over)

    @property
    def journal(self) -> Sequence[JournalEntry]:
        """The plan's journal, as the store has it."""
        return StoreJournal(self.archive).entries(self.plan.recovery_id)

    @property
    def node_calls(self) -> set[str]:
        return {call for node in self.plane.nodes for call in node.calls}

    @property
    def node_states(self) -> list[object]:
        return [(node.data, node.is_running, dict(node.writers)) for node in self.plane.nodes]

    def is_recovered(self) -> bool:
        """Whether every node runs the planned member and its writers, and nothing is locked."""
        nodes, expected = self.plane.nodes, self.plan.expected.members if self.plan.expected else ()
        return (
            all(node.is_running and node.writers["kube-apiserver"] for node in nodes)
            and all(node.data is not None and node.data.placed_by == self.plan.recovery_id for node in nodes)
            and {f"{member.id:x}" for member in self.cluster.members} == {member.id for member in expected}
            and not self.is_locked
        )

    @property
    def is_locked(self) -> bool:
        return f"{self.layout.recoveries}lock.json" in self.store.keys


def _node(name: str, member: str) -> FakeNode:
    urls = (f"https://{member}.example:2380",), (f"https://{member}.example:2379",)
    return FakeNode(name, launch=LaunchConfig(member, "/var/lib/etcd", *urls))


@cache
def _hash_of(database: bytes, revision: int, compact_revision: int) -> int:
    try:
        return boltdb.hash_kv(database, revision=revision, compact_revision=compact_revision).hash
    except EtcdDrError:
        return revision  # past the file's end: written since, the same for all members
