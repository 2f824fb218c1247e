"""Shows a model cluster to the planner through the fakes. The planner gets only what it could observe."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import replace
from datetime import timedelta
from functools import cache, partial

from builders.planning import CLUSTER_ID, LogLine, PlanningHarness
from etcd_dr import boltdb
from etcd_dr.domain.cluster_fingerprint import ClusterFingerprint
from etcd_dr.domain.database import DatabaseStatus, KeyVersion
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.recovery.assessment import Assessment, AssessmentInput, DataComparison, MemberAssessment
from etcd_dr.domain.recovery.execution.journal import JournalEntry
from etcd_dr.domain.recovery.inspection.assessor import assess
from etcd_dr.domain.recovery.inspection.record_differences import RecordDifference, RecordEvidence, judge_differences
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.wal_position import WalPosition
from etcd_dr.domain.wal_replay.result import BaseState, WalReplay
from etcd_dr.workflows.recovery.inspection.member_data import read_samples
from etcd_dr.workflows.recovery.inspection.replay_members import ReplayedMembers
from fakes.control_plane import FakeData
from fakes.etcd_database import EtcdDatabase
from model.truth import END_OF_TIME, ORIGINAL, OTHER_CLUSTER, Backup, Damage, Data, Machine, Process, World

_OTHER_CLUSTER_ID = 0xABC

Journal = tuple[Plan, Sequence[JournalEntry]]


class ModelHarness(PlanningHarness):
    """A planning harness in the state of a model cluster. `backups` has the model's snapshots by their IDs."""

    def __init__(self, world: World, *, lost: Collection[str] = (), journals: Sequence[Journal] = ()) -> None:
        super().__init__()
        self.compare_members = partial(_compare_databases, world)
        self.replay_members = partial(_replay_members, world)
        self.set_members(*world.machines)
        for name, machine in world.machines.items():
            self.member(name).is_learner = machine.is_learner
        self.backups = {self._store_backup(backup): backup for backup in world.backups}
        if world.has_foreign_store:
            self.register_cluster_ids(_OTHER_CLUSTER_ID)
        learners = [name for name in world.machines if name not in world.voters]
        for name, machine in world.machines.items():
            self.store_member_list(name, voters=list(world.voters), learners=learners)
            self._set_disk(name, machine)
            self._set_process(name, machine)
        for name in sorted(world.spares):
            self.add_blank_machine(name)
        running = (name for name, machine in world.voters.items() if machine.process is Process.RUNNING)
        self.cluster.leader = next(running, None)
        self.declare_lost(*lost)
        for plan, entries in journals:
            self.add_journal(plan, entries)

    def _store_backup(self, backup: Backup) -> str:
        data = backup.data
        is_foreign = data.branch is OTHER_CLUSTER
        endpoints = self.cluster.endpoints
        if is_foreign:  # Another cluster has the same member names, but other peer and client URLs.
            for member in self.cluster.members:
                member.endpoint = f"https://{member.name}.elsewhere:2379"
        records = dict(map(_fake_data(data).record, range(2, data.revision + 1)))
        snapshot_id = self.save_snapshot(
            hours_ago=(END_OF_TIME - data.written_at - 1) / 3600,
            revision=data.revision,
            entries=data.revision,
            cluster_id=_OTHER_CLUSTER_ID if is_foreign else CLUSTER_ID,
            content=ClusterFingerprint.of((), records, cluster="prod"),
        )
        for member, endpoint in zip(self.cluster.members, endpoints, strict=True):
            member.endpoint = endpoint
        return snapshot_id

    def _set_disk(self, name: str, machine: Machine) -> None:
        node = self.node(name)
        if not machine.is_accessible:
            node.drop_connection(times=1_000_000)
        if machine.is_blank:
            node.make_blank()
        if machine.log is None:
            node.wipe()
            return
        node.data = replace(
            _fake_data(machine.log),
            member_id=self.member(name).id,
            revision=machine.log.revision - machine.unflushed,
            wal_revision=machine.log.revision,
            written_at=self.clock.now() - timedelta(seconds=END_OF_TIME - machine.log.written_at),
            damage="cannot read the database" if machine.damage is Damage.DATABASE else "",
        )
        if machine.damage is Damage.WAL:
            self.update_data(name, wal_revision=5)
            self.append_log(name, line=LogLine.WAL_CRC_MISMATCH)

    def _set_process(self, name: str, machine: Machine) -> None:
        member = self.member(name)
        self.node(name).is_running = machine.responds
        member.refuses = not machine.responds
        member.is_partitioned = machine.process is Process.PARTITIONED
        member.raft_term = 1  # Terms give no hint about a member's history.
        if machine.log is not None:
            member.revision = member.raft_index = member.raft_applied_index = machine.log.revision
            member.hash_flaw = data_hash(name, machine)


def _replay_members(world: World, inputs: AssessmentInput, assessment: Assessment) -> AssessmentInput:
    """Stand in for `MemberReplayer`, which needs files. The Talos harness has files, and uses the real one."""
    replays = {m.node: ProbeResult(_replay(world.machines[m.node], m)) for m in assessment.members_to_replay}
    result = ReplayedMembers(replays, {}, DataComparison())
    assessment = assess(result.apply(inputs))
    readable = (m.node for m in assessment.members if m.revision is not None and m.has_data)
    readers = {node: partial(_read_records, world.machines[node].database) for node in readable}
    result = replace(result, samples=read_samples(readers, result.apply(inputs), assessment))
    assessment = assess(result.apply(inputs))
    if members := [assessment.member(name) for name in assessment.uncompared_members]:
        result = replace(result, comparison=_compare_databases(world, inputs, members))
    return result.apply(inputs)


def _replay(machine: Machine, member: MemberAssessment) -> WalReplay:
    revision = machine.database.revision
    peek = member.data.peek
    status = replace(
        _empty_status(),
        revision=revision,
        consistent_index=revision,
        term=peek.term if peek else 1,
        members=peek.members if peek else (),
        raft=peek.raft if peek else None,
    )
    wal = WalPosition(revision, 1, revision, problem="checksum mismatch" if machine.damage is Damage.WAL else "")
    base = BaseState.EMPTY if machine.damage is Damage.DATABASE else BaseState.DATABASE
    return WalReplay(wal, status, applied_term=1, base=base, added_revisions=revision - (peek.revision if peek else 1))


@cache
def _empty_status() -> DatabaseStatus:
    return boltdb.examine(EtcdDatabase().to_bytes()).status


def _read_records(data: Data, revisions: Collection[int]) -> dict[bytes, bytes]:
    found = (min(revision, data.revision) for revision in revisions)
    return dict(_fake_data(data).record(revision) for revision in found if revision > 1)


def _compare_databases(world: World, _: AssessmentInput, members: Sequence[MemberAssessment]) -> DataComparison:
    """Compare the one old value that `Damage.VALUE` changes. Each readable WAL has the request that wrote it."""
    machines = {member.name: world.machines[member.name] for member in members}
    values = {name: name.encode() if m.damage is Damage.VALUE else b"correct" for name, m in machines.items()}
    records = {name: KeyVersion(b"key", 2, value, 2, 1).to_record() for name, value in values.items()}
    differences = [RecordDifference((2).to_bytes(8), records)] if len(set(records.values())) > 1 else []
    has_wal = any(machine.is_accessible and machine.damage is not Damage.WAL for machine in machines.values())
    return judge_differences(members, differences, RecordEvidence(logged_puts=[(b"key", hash(b"correct"))] * has_wal))


def data_hash(name: str, machine: Machine) -> int:
    """Return a number that is equal for members whose hashes agree. No two members have the same damage."""
    assert machine.log is not None
    return machine.log.branch.started_at + (int(name.removeprefix("cp")) if machine.damage is Damage.VALUE else 0)


def _fake_data(data: Data) -> FakeData:
    forks = () if data.branch is ORIGINAL else ((data.branch.first_revision, data.branch.name),)
    return FakeData(cluster_id=CLUSTER_ID, revision=data.revision, forks=forks)
