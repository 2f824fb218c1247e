"""Shows a model cluster to the planner through the Talos API, which reports only files and Raft indexes."""

from __future__ import annotations

import tempfile
from base64 import b64encode
from collections.abc import Collection, Sequence
from dataclasses import replace
from datetime import timedelta
from functools import cache, partial
from pathlib import Path

import yaml

from builders.environment import FakeEnvironment
from builders.planning import LogLine
from builders.planning_result import PlanningResult
from etcd_dr.adapters.kubernetes.encryption import read_keys
from etcd_dr.adapters.local_files import AtomicFileSink
from etcd_dr.adapters.scratch import LocalScratchDirectories, MemoryScratch
from etcd_dr.adapters.talos.machine_configs import MachineConfigs
from etcd_dr.domain.cluster import Member
from etcd_dr.domain.recovery.assessment import UserDeclaration
from etcd_dr.domain.recovery.candidate import DEFAULT_OPTIONS, PlanOptions
from etcd_dr.domain.talos import node_state as talos
from etcd_dr.workflows.control_plane_files import ControlPlaneFileRequest
from etcd_dr.workflows.journal.store import StoreJournal
from etcd_dr.workflows.recovery.inspection.assess import AssessPorts, assess_cluster
from etcd_dr.workflows.recovery.inspection.past_recoveries import JournalSource
from etcd_dr.workflows.recovery.planning.proposal import PlanAuthor
from etcd_dr.workflows.snapshots.key_files import KeyFiles
from etcd_dr.workflows.snapshots.take import TakeSnapshotRequest, take_snapshot
from etcd_dr.workflows.talos.assess import TalosEvidenceReader
from etcd_dr.workflows.talos.config_files import parse_user_config
from etcd_dr.workflows.talos.member_data import read_talos_data
from etcd_dr.workflows.talos.node_steps import ReadOnlyTalosControlPlane
from fakes.clock import START_TIME, FakeClock
from fakes.encrypted_values import encrypt_value
from fakes.etcd_database import EtcdDatabase
from fakes.log_replayer import FakeLogReplayer
from fakes.member_log import MemberLogFile, put
from fakes.node_keys import NodeAuthority
from fakes.talos import FakeFleet, FakeTalosConnector, FakeTalosNode, make_talos_observer
from fakes.toolset import FakeToolset
from model.observation import Journal
from model.truth import ADDRESSES, END_OF_TIME, OTHER_CLUSTER, Backup, Damage, Data, Machine, Process, World

SECRETS = ("Talos CA", "Kubernetes CA", "aggregator CA", "etcd CA", "service account key", "encryption key")
CONFIG_FILE = "controlplane.yaml"
_ENCRYPTION_KEY = b"k" * 32


class TalosHarness(FakeEnvironment):
    """Talos nodes in the state of a model cluster. A blank machine is in maintenance mode."""

    def __init__(self, world: World, *, lost: Collection[str] = (), journals: Sequence[Journal] = ()) -> None:
        super().__init__(now=START_TIME + timedelta(seconds=END_OF_TIME))
        self._world = world
        self.declarations = {ADDRESSES[name]: UserDeclaration.LOST for name in lost}
        self.config_file = machine_config()
        """The configuration that the user specifies for blank machines."""
        self.fleet = FakeFleet(0)
        self._members = tuple(
            member_entry(name, number, is_learner=machine.is_learner)
            for number, (name, machine) in enumerate(world.machines.items(), start=1)
        )
        for name in (*world.machines, *sorted(world.spares)):
            self._add_node(name, world.machines.get(name, Machine(None, is_blank=True)))
        self.set_secrets(replaced=())

        self.backups: dict[str, Backup] = {}
        if world.backups:
            source = _take_snapshots(self._members, world.backups)
            self.backups = source.backups
            for key in source.store.keys:
                self.store.add_object(key, source.store.body(key))
        self._journal = StoreJournal(self.archive)
        for plan, entries in journals:
            self._journal.create(plan)
            for entry in entries:
                self._journal.append(entry)

    def node(self, name: str) -> FakeTalosNode:
        return self.fleet.open(ADDRESSES[name])

    def set_secrets(self, *, replaced: tuple[str, ...]) -> None:
        self.fleet.cluster_id = talos_ca_id(is_foreign="Talos CA" in replaced)
        for address in self.fleet.nodes():
            self.fleet[address].publish(talos.MACHINE_CONFIG, "v1alpha1", machine_config(*replaced))

    @property
    def ports(self) -> FakeToolset:
        return talos_toolset(self, self.fleet)

    def assess(self, options: PlanOptions = DEFAULT_OPTIONS) -> PlanningResult:
        ports = AssessPorts(
            context=self.context,
            observer=make_talos_observer(self.fleet, clock=self.clock),
            connector=self.ports.connector,
            control_plane=ReadOnlyTalosControlPlane(self.fleet, call_deadline=5.0),
            archive=self.archive,
            journals=[JournalSource(self._journal)],
            new_nodes=[ADDRESSES[name] for name in self._world.blank_machines],
            evidence_reader=TalosEvidenceReader(
                read_configs=lambda _: [parse_user_config(CONFIG_FILE, self.config_file.encode()).stored],
                read_data=partial(read_talos_data, dependencies=self.ports, cache={}),
            ),
        )
        observed = assess_cluster(ports, self.layout.cluster, statements=self.declarations)
        return PlanningResult(observed, PlanAuthor("me@here", "0", self.context), options, None)

    def _add_node(self, name: str, machine: Machine) -> None:
        node = self.fleet.add(name, ADDRESSES[name])
        node.publish(talos.ETCD_SPEC, "etcd", etcd_spec(name))
        node.publish(talos.MACHINE_STATUS, "machine", {"stage": "booting"})
        node.is_off = not machine.is_accessible
        node.is_blank = machine.is_blank
        if machine.log is None:
            return
        ids = {other: number for number, other in enumerate(self._world.machines, start=1)}
        flushed = machine.log._replace(revision=machine.log.revision - machine.unflushed)
        database = _database(flushed, self._members, name if machine.damage is Damage.VALUE else "")
        node.store_data(
            bytes(len(database)) if machine.damage is Damage.DATABASE else database,
            wal=_wal(machine.log._replace(revision=1) if machine.damage is Damage.WAL else machine.log, ids[name]),
            written_at=START_TIME + timedelta(seconds=machine.log.written_at),
        )
        if machine.damage is Damage.WAL:
            node.etcd_log = LogLine.WAL_CRC_MISMATCH
        if not machine.responds:
            node.stop_etcd("Failed", "etcd exited")
            return
        running = [ids[voter] for voter, state in self._world.voters.items() if state.process is Process.RUNNING]
        has_leader = self._world.serving_data is not None and machine.process is Process.RUNNING
        node.serve(ids[name], self._members, leader_id=running[0] if has_leader else 0)
        index = machine.log.revision
        node.status = replace(node.status, raft_term=3, raft_index=index, raft_applied_index=index)


def talos_toolset(environment: FakeEnvironment, fleet: FakeFleet) -> FakeToolset:
    return FakeToolset(
        context=environment.context,
        store=environment.store,
        encoder=environment.encoder,
        decoder=environment.decoder,
        connector=FakeTalosConnector(fleet),
        fleet=fleet,
        scratch=MemoryScratch(limit_bytes=1 << 28),
        directories=LocalScratchDirectories(Path(tempfile.gettempdir())),
        replayer=FakeLogReplayer(),
        files=AtomicFileSink(),
        control_plane_files=ControlPlaneFileRequest([MachineConfigs(fleet)]),
        key_files=KeyFiles(read_keys, None),
    )


def talos_ca_id(*, is_foreign: bool = False) -> int:
    return int(_authority("Talos CA", is_foreign).key.fingerprint[:16], 16)


def member_entry(name: str, member_id: int, *, is_learner: bool = False) -> Member:
    host = ADDRESSES[name]
    hostname = name.removeprefix("other-")  # Installers use the same names for every cluster.
    return Member(member_id, hostname, (f"https://{host}:2380",), (f"https://{host}:2379",), is_learner)


def etcd_spec(name: str) -> dict[str, object]:
    return {"name": name, "advertisedAddresses": [ADDRESSES[name]], "image": "etcd:v3.5.30"}


@cache
def machine_config(*replaced: str) -> str:
    """Return the cluster's machine configuration, with some of the `SECRETS` taken from another cluster."""

    def pair(secret: str) -> dict[str, str]:
        authority = _authority(secret, secret in replaced)
        return {"crt": b64encode(authority.certificate).decode(), "key": b64encode(authority.key.pkcs8).decode()}

    cluster = {
        "ca": pair("Kubernetes CA"),
        "aggregatorCA": pair("aggregator CA"),
        "etcd": {"ca": pair("etcd CA"), "image": "etcd:v3.5.30"},
        "serviceAccount": {"key": pair("service account key")["key"]},
        "secretboxEncryptionSecret": b64encode(bytes(32) if "encryption key" in replaced else _ENCRYPTION_KEY).decode(),
    }
    machine = {"type": "controlplane", "ca": pair("Talos CA")}
    return yaml.safe_dump({"version": "v1alpha1", "machine": machine, "cluster": cluster})


@cache
def _authority(_secret: str, _is_foreign: bool) -> NodeAuthority:
    return NodeAuthority()


@cache
def _take_snapshots(members: tuple[Member, ...], backups: tuple[Backup, ...]) -> TalosHarness:
    """Return a harness whose store has the backups, which the real workflow took while the cluster was healthy."""
    *earlier, backup = backups
    prefix = "other-" if backup.data.branch is OTHER_CLUSTER else ""
    machines = {prefix + m.name: Machine(backup.data, Process.RUNNING, is_learner=m.is_learner) for m in members}
    harness = TalosHarness(World(machines, tuple(earlier)))
    harness.clock = FakeClock(START_TIME + timedelta(seconds=backup.data.written_at + 1))
    if backup.data.branch is OTHER_CLUSTER:
        harness.set_secrets(replaced=SECRETS)
    request = TakeSnapshotRequest(reason="on-demand", taken_by="test", platform="talos")
    harness.backups = harness.backups | {str(take_snapshot(request, dependencies=harness.ports).snapshot.id): backup}
    return harness


def _puts(data: Data) -> list[tuple[bytes, bytes]]:
    """Return the key and the value of each write. Every write creates an encrypted Secret."""
    secret = encrypt_value("secretbox", _ENCRYPTION_KEY, name="key2")
    writes = sorted(data.writes, key=lambda write: write.revision)
    return [(f"/registry/secrets/{write.branch.name}/{write.revision}".encode(), secret) for write in writes]


@cache
def _database(data: Data, members: tuple[Member, ...], damage: str) -> bytes:
    raft = {"voters": [m.id for m in members if not m.is_learner], "learners": [m.id for m in members if m.is_learner]}
    database = EtcdDatabase(members=members, raft=raft, restored_at=0)
    for key, value in _puts(data):
        database.put(key, damage.encode() if damage and database.revision == 1 else value)
    return database.to_bytes()


@cache
def _wal(data: Data, member_id: int) -> bytes:
    log = MemberLogFile(member_id=member_id)
    log.entry(b"")  # The index of each write then equals its revision.
    log.add(*(put(key, value) for key, value in _puts(data)))
    return log.committed_bytes()
