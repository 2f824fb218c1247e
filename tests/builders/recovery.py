"""A harness that runs, resumes and aborts recovery plans on fake nodes.

Example:

    recovery.run_until_node_fails("place_data")
    recovery.resume()
    assert recovery.is_recovered()
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cache, cached_property
from pathlib import Path

import pytest
from crc32c import crc32c

from builders.environment import FakeEnvironment
from etcd_dr import boltdb
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.journal import DirectoryJournal, LocalWorkDirectories
from etcd_dr.adapters.local_files import AtomicFileSink
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.nodes.etcd import LaunchConfig
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import NO_MISSING_FILES, Candidate, MissingControlPlaneFiles, RecoveryMethod
from etcd_dr.domain.recovery.data_loss.losses import Loss
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry, JournalProgress, RecoveryLock
from etcd_dr.domain.recovery.execution.position import RecoveryPosition
from etcd_dr.domain.recovery.plan import Plan, PlanFacts, PlanOrigin, extract_plan_facts
from etcd_dr.domain.recovery.planning.new_cluster import expected_ids
from etcd_dr.domain.recovery.planning.planner import build_plan
from etcd_dr.domain.recovery.planning.situation import RecoverySituation
from etcd_dr.errors import Cancelled, EtcdDrError, StepFailed
from etcd_dr.ports.files import JournalStore
from etcd_dr.ports.programs import MemberRestoreRequest
from etcd_dr.wiring.recovery import recovery_journal
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.control_plane_files import ControlPlaneFileRequest
from etcd_dr.workflows.copies.outcome import CopyDestination
from etcd_dr.workflows.copies.snapshots import copy_snapshots
from etcd_dr.workflows.journal.store import MirroredJournal, OnEntry, StoreJournal
from etcd_dr.workflows.recovery.execution.run import RecoveryOutcome, abort_recovery, resume_recovery, run_plan
from etcd_dr.workflows.recovery.steps.execution import RecoveryLimits, RecoveryPorts
from etcd_dr.workflows.snapshots.take import TakeSnapshotRequest, take_snapshot
from fakes.clock import START_TIME
from fakes.control_plane import NODE_TYPES, FakeControlPlane, FakeData, FakeNode
from fakes.etcd import FakeMember
from fakes.etcd_database import EtcdDatabase
from fakes.kubernetes import FakeKubernetes
from fakes.login import FakeLogin
from fakes.object_store import FakeObjectStore
from fakes.restorer import FakeRestorer

ALICE = "alice@home"
BOB = "bob@office"
NODES = ("cp1", "cp2", "cp3")
OTHER_LOCK = RecoveryLock(recovery_id="20260820T050000Z-00000000000b", by=BOB, place="/state", since=START_TIME)
"""The lock of an unrelated recovery."""

_OLD_CLUSTER_ID = 0xCDF818194E3A8C32
_KEY_COUNT = 20


class VerifiableRestorer(FakeRestorer):
    """Builds data directories that pass verification: the source database and a WAL with the expected IDs."""

    source_database: EtcdDatabase | None = None
    """The content of the restore source, or None for the harness's default database."""

    def _create_data_directory(self, request: MemberRestoreRequest) -> None:
        super()._create_data_directory(request)
        cluster_id, members = expected_ids(request.initial_cluster, request.token)
        wal = request.data_dir / "member" / "wal"
        wal.mkdir()
        (wal / "0000000000000000-0000000000000000.wal").write_bytes(wal_header(members[request.name], cluster_id))
        if request.bump_revision and request.database is None:
            if self.source_database is None:
                body = _bumped_default_database(request.bump_revision)
            else:
                body = _bumped_database(self.source_database, request.bump_revision)
            (request.data_dir / "member" / "snap" / "db").write_bytes(body)


@cache
def _bumped_default_database(bump: int) -> bytes:
    return _bumped_database(EtcdDatabase.with_keys(_KEY_COUNT), bump)


def _bumped_database(database: EtcdDatabase, bump: int) -> bytes:
    """Return the database file after a restore with a revision bump."""
    database = database.copy()
    database.bump_revision(bump)
    return database.to_bytes()


def make_empty_plan(recovery_id: str = "20260820T030000Z-000000000001", *, by: str = ALICE) -> Plan:
    """Return a plan without steps."""
    chosen = Candidate(method=RecoveryMethod.START, summary="start it", loss=Loss(text="nothing"))
    facts = PlanFacts(cluster_id="c1", standing="may-return", members=())
    origin = {"recovery_id": recovery_id, "made_at": START_TIME, "made_by": by, "tool_version": "0"}
    return Plan(cluster="prod", platform="local", chosen=chosen, facts=facts, steps=(), **origin)


def after_step(kind: str, action: Callable[[], object]) -> OnEntry:
    """Return an `on_entry` callback that calls `action` after each step of the given kind."""
    return lambda entry: action() if entry.kind is EntryKind.DONE and kind in entry.step else None


def expected_entry_count(plan: Plan) -> int:
    """Return the journal length of a successful run: a start entry, two entries per step and a final entry."""
    return 2 + 2 * len(plan.steps)


def wal_header(member_id: int, cluster_id: int) -> bytes:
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
    """Three wiped nodes with running API servers, and a store with one verified snapshot.

    The nodes cp1 to cp3 run the members m1 to m3. The assessment is a stub that tests control through attributes. To
    test the real assessment, use PlanningHarness.
    """

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, keys=_KEY_COUNT)
        self.kubernetes = FakeKubernetes(dict.fromkeys(NODES, True))
        self.restorer = VerifiableRestorer()
        self.login: FakeLogin | None = None
        self._recoveries = 0
        self._has_offsite_store = False

        # Values that `assessment` reports.
        self.quorum = QuorumStatus.LOST_FOR_GOOD
        self.data_conflict = ""
        self.verdicts_by_node: dict[str, MemberVerdict] = {}
        self.revisions_by_node: dict[str, int] = {}
        self.revisions_ahead_of_database = 500
        self._nodes_switched_off: set[str] = set()

        self.save_snapshot()
        self.set_platform("static-pod")

    def set_platform(self, platform: str) -> None:
        """Replace the nodes with wiped nodes of this platform."""
        nodes = [_node(name, f"m{number}", platform) for number, name in enumerate(NODES, start=1)]
        self.control_plane = FakeControlPlane.with_nodes(nodes, platform=platform)
        for node in nodes:
            node.wipe()
        self.link_members_to_nodes()

    def save_snapshot(
        self, database: EtcdDatabase | None = None, *, control_plane_files: ControlPlaneFileRequest | None = None
    ) -> None:
        """Start the members, take a snapshot (of `database`, if specified) and stop the members again."""
        if database is not None:
            self.set_database(database)
            self.restorer.source_database = database
        self.start_members()
        self.clock.advance(60)
        request = TakeSnapshotRequest(reason="on-demand", taken_by="test")
        self.snapshot = take_snapshot(
            request, dependencies=replace(self.ports, control_plane_files=control_plane_files)
        ).snapshot
        for member in self.cluster.members:
            member.stop()

    def add_offsite_store(self) -> None:
        """Copy the snapshots to a second store, and use both stores for recoveries."""
        self.offsite_store = FakeObjectStore(now=self.clock.now)
        self._has_offsite_store = True
        copy_snapshots([self.main_archive], CopyDestination(self.offsite_archive))

    @property
    def main_archive(self) -> Archive:
        return replace(self.archive, name="main")

    @property
    def offsite_archive(self) -> Archive:
        return Archive(self.offsite_store, ClusterLayout("second", "prod"), self.context, name="offsite")

    @property
    def combined_archive(self) -> Archive:
        return replace(self.main_archive, copies=(self.offsite_archive,))

    def switch_off(self, name: str) -> None:
        """Make a node unreachable for good. The assessment then knows nothing about its member."""
        self._nodes_switched_off.add(name)
        self.control_plane.node(name).drop_connection(times=1_000_000)

    def start_members(self) -> None:
        for member in self.cluster.members:
            member.start()

    def keep_old_data(self) -> None:
        """Give every node a data directory of the old cluster, with etcd running on cp1 and cp2."""
        for number, node in enumerate(self.control_plane.nodes, start=1):
            node.data = FakeData(database=b"old", cluster_id=_OLD_CLUSTER_ID, member_id=number, revision=100)
            node.is_running = node.name != "cp3"

    def link_members_to_nodes(self) -> None:
        """Start and stop each fake member when etcd is started or stopped on its node."""
        for node, member in zip(self.control_plane.nodes, self.cluster.members, strict=True):
            node.on_start = lambda started, member=member: self._start_member(started, member)
            node.on_stop = lambda _, member=member: member.stop()

    def _start_member(self, node: FakeNode, member: FakeMember) -> None:
        member.start()
        data = node.data
        if data is None or not data.placed_by:
            return
        hash_kv = boltdb.hash_kv(data.database)
        member.revision = hash_kv.revision
        member.compact_revision = hash_kv.compact_revision
        member.database = data.database
        if (cluster := self.plan.expected) is not None:
            [expected] = [planned for planned in cluster.members if planned.node == node.name]
            member.id = int(expected.id, 16)
            member.cluster_id = int(cluster.cluster_id, 16)
            self.cluster.cluster_id = member.cluster_id
        self.cluster.hash_of = lambda revision, compact: _hash_of(data.database, revision, compact)

    def assessment(self) -> Assessment:
        members = tuple(
            self._member(node, member)
            for node, member in zip(self.control_plane.nodes, self.cluster.members, strict=False)  # Some have no node.
        )
        revisions = (node.data.revision or 0 for node in self.control_plane.nodes if node.data is not None)
        return Assessment(
            cluster="prod",
            assessed_at=self.clock.now(),
            platform=get_platform(self.control_plane.platform),
            cluster_id=_OLD_CLUSTER_ID,
            members=members,
            quorum=self.quorum,
            data_conflict=self.data_conflict,
            reason="set by the test",
            etcd_version="3.5.30",
            highest_observed_revision=max([self.database.revision + self.revisions_ahead_of_database, *revisions]),
        )

    def _member(self, node: FakeNode, member: FakeMember) -> MemberAssessment:
        if node.name in self._nodes_switched_off:
            return MemberAssessment(
                name=member.name,
                node=node.name,
                id=member.id,
                is_voter=True,
                peer_urls=(),
                client_urls=(),
                verdict=MemberVerdict.UNKNOWN,
                evidence=("unreachable",),
            )
        report = node.inspect(deadline=1.0)
        is_wiped = report.data is None or report.data.is_empty
        verdict = MemberVerdict.WIPED if is_wiped else MemberVerdict.DOWN
        launch = report.etcd
        assert launch is not None
        return MemberAssessment(
            name=launch.member_name,
            node=node.name,
            id=member.id,
            is_voter=True,
            peer_urls=launch.peer_urls,
            client_urls=launch.client_urls,
            verdict=self.verdicts_by_node.get(node.name, verdict),
            revision=self.revisions_by_node.get(node.name),
            evidence=("seen",),
            can_be_source=not is_wiped,
            node_state=ProbeResult(report),
            endpoint=member.endpoint,
            version="3.5.30",
        )

    @cached_property
    def plan(self) -> Plan:
        """The current plan. Defaults to a restore of the newest snapshot."""
        return self.restore_plan()

    def restore_plan(self, lost_files: MissingControlPlaneFiles = NO_MISSING_FILES) -> Plan:
        return self._plan(RecoveryMethod.RESTORE, str(self.snapshot.id), lost_files)

    def rebuild_plan(self, lost_files: MissingControlPlaneFiles = NO_MISSING_FILES) -> Plan:
        """Return a plan that rebuilds the cluster from m1. If its node cp1 is wiped, give it data first."""
        if self.control_plane.node("cp1").data is None:
            self.keep_data_of("cp1")
        return self._plan(RecoveryMethod.REBUILD, "m1", lost_files)

    def join_plan(self, *names: str) -> Plan:
        """Return a plan that starts the cluster. The members on the given nodes were added, but never started."""
        self.verdicts_by_node |= dict.fromkeys(names, MemberVerdict.NEVER_STARTED)
        for node in self.control_plane.nodes:
            if node.name not in names:
                self.keep_data_of(node.name)
        return self._plan(RecoveryMethod.START, "")

    def keep_data_of(self, name: str) -> None:
        """Give the node an intact database without starting etcd."""
        body = self.database.to_bytes()
        self.control_plane.node(name).data = FakeData(database=body, cluster_id=_OLD_CLUSTER_ID, revision=_KEY_COUNT)

    def _plan(
        self, method: RecoveryMethod, target: str, lost_files: MissingControlPlaneFiles = NO_MISSING_FILES
    ) -> Plan:
        self._recoveries = number = self._recoveries + 1
        loss = Loss(revisions=500, text="500 revisions")
        candidate = Candidate(method=method, target=target, summary="restore it", loss=loss)
        recovery_id = f"20260820T04{number:02d}00Z-00000000000{number}"
        origin = PlanOrigin(recovery_id, f"token-{number}", self.clock.now(), ALICE, "0")
        situation = RecoverySituation(self.assessment(), ProbeResult(self.catalog))
        return build_plan(situation, candidate, origin=origin, lost_files=lost_files)

    def read_facts(self) -> PlanFacts:
        return extract_plan_facts(self.assessment(), snapshot_id=self.plan.facts.snapshot_id)

    def recovery_ports(
        self, *, state: str = "state", no_store_writes: bool = False, journal: JournalStore | None = None
    ) -> RecoveryPorts:
        """Return the ports of a new process. To simulate another machine, use another `state` directory name."""
        self.cancellation = CancellationSwitch()
        root = self.directory / state / "recoveries"
        tools = replace(self.ports, restorer=self.restorer, files=AtomicFileSink(), login=self.login)
        if self._has_offsite_store:
            assert journal is None, "a custom journal is supported only with a single store"
            archive = self.combined_archive
            tools = tools.with_archive(archive)
            journal = recovery_journal(archive, "prod", state_dir=self.directory / state, read_only=False)
        else:
            journal = journal or DirectoryJournal(root)
            if not no_store_writes:
                journal = MirroredJournal(journal, StoreJournal(self.archive), self.context)
        return RecoveryPorts(
            tools=tools,
            etcd=self.admins,
            control_plane=self.control_plane,
            journal=journal,
            workspaces=LocalWorkDirectories(root),
            pause=self._pause,
            kubernetes=self.kubernetes.open,
            no_store_writes=no_store_writes,
            limits=RecoveryLimits(poll_interval_seconds=1.0),
        )

    def _pause(self, seconds: float) -> None:
        if self.cancellation.is_cancelled:
            raise Cancelled("stopped on request")
        self.clock.advance(seconds)

    def run(
        self,
        plan: Plan | None = None,
        *,
        ports: RecoveryPorts | None = None,
        by: str = ALICE,
        on_entry: OnEntry = lambda _: None,
    ) -> RecoveryOutcome:
        self.plan = plan or self.plan
        ports = ports or self.recovery_ports()
        return run_plan(self.plan, ports, by=by, read_facts=self.read_facts, on_entry=on_entry)

    def run_expecting_failure(
        self, plan: Plan | None = None, *, ports: RecoveryPorts | None = None, on_entry: OnEntry = lambda _: None
    ) -> StepFailed:
        """Run the plan, assert that a step fails, and return the error."""
        with pytest.raises(StepFailed) as raised:
            self.run(plan, ports=ports, on_entry=on_entry)
        return raised.value

    def run_until_node_fails(self, call: str, *, node: str = "cp2") -> StepFailed:
        """Make the node unreachable for one call, run the plan, and return the resulting error."""
        self.control_plane.node(node).drop_connection(call)
        return self.run_expecting_failure()

    def resume(self, *, state: str = "state", by: str = ALICE, force_unlock: bool = False) -> RecoveryOutcome:
        ports = self.recovery_ports(state=state)
        return resume_recovery(
            self.plan.recovery_id, ports, by=by, force_unlock=force_unlock, read_facts=self.read_facts
        )

    def take_over(self) -> RecoveryOutcome:
        """Resume as another user, on a machine that has no local state."""
        return self.resume(state="office", by=BOB, force_unlock=True)

    def abort(
        self, *, ports: RecoveryPorts | None = None, by: str = ALICE, force_unlock: bool = False
    ) -> RecoveryOutcome:
        ports = ports or self.recovery_ports()
        return abort_recovery(
            self.plan.recovery_id, ports, by=by, read_facts=self.read_facts, force_unlock=force_unlock
        )

    @property
    def journal(self) -> Sequence[JournalEntry]:
        """The journal of the current plan, read from the store."""
        return StoreJournal(self.archive).entries(self.plan.recovery_id)

    @property
    def position(self) -> RecoveryPosition:
        return RecoveryPosition(self.plan, JournalProgress.of(self.journal))

    def journal_length(self, archive: Archive) -> int:
        return len(StoreJournal(archive).entries(self.plan.recovery_id))

    @property
    def node_calls(self) -> set[str]:
        return {call for node in self.control_plane.nodes for call in node.calls}

    @property
    def node_states(self) -> list[object]:
        return [(node.data, node.is_running, dict(node.writers)) for node in self.control_plane.nodes]

    def is_recovered(self) -> bool:
        """Whether every node runs the planned member and its writers, and nothing is locked."""
        nodes = self.control_plane.nodes
        expected = self.plan.expected.members if self.plan.expected else ()
        return (
            all(node.is_running and all(node.writers.values()) for node in nodes)
            and all(node.data is not None and node.data.placed_by == self.plan.recovery_id for node in nodes)
            and {f"{member.id:x}" for member in self.cluster.members} == {member.id for member in expected}
            and not self.is_locked
        )

    @property
    def is_locked(self) -> bool:
        return f"{self.layout.recoveries}lock.json" in self.store.keys


def _node(name: str, member: str, platform: str) -> FakeNode:
    urls = (f"https://{member}.example:2380",), (f"https://{member}.example:2379",)
    return NODE_TYPES[platform](name, launch=LaunchConfig(member, "/var/lib/etcd", *urls))


@cache
def _hash_of(database: bytes, revision: int, compact_revision: int) -> int:
    try:
        return boltdb.hash_kv(database, revision=revision, compact_revision=compact_revision).hash
    except EtcdDrError:
        return revision  # The revision is newer than the file. Any hash works if all members return the same value.
