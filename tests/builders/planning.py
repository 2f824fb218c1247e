"""A fake cluster with its nodes and its store, for tests of recovery assessment and planning."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from enum import StrEnum
from functools import cached_property
from typing import TypedDict, Unpack

from builders.environment import FakeEnvironment
from builders.planning_result import PlanningResult
from builders.restore_output import assert_restore_follows_recommendation
from etcd_dr.domain.changes.change_log import SegmentName
from etcd_dr.domain.cluster import compute_member_id, format_etcd_id
from etcd_dr.domain.cluster_fingerprint import ClusterFingerprint
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.layout import ClusterLayout, SnapshotId
from etcd_dr.domain.members.observation import Certificate, CertificateRole, ClockReading, ProbeResult
from etcd_dr.domain.nodes.distributions import K3S, DistributionServer
from etcd_dr.domain.nodes.etcd import DataState, SettingsBySource
from etcd_dr.domain.nodes.expectations import Expectations
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.recovery.assessment import UserDeclaration
from etcd_dr.domain.recovery.candidate import DEFAULT_OPTIONS, PlanOptions
from etcd_dr.domain.recovery.execution.journal import JournalEntry
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.snapshots.catalog import ClusterMarker
from etcd_dr.domain.snapshots.manifest import SAFETY_LABEL, TopologyMember
from etcd_dr.domain.snapshots.selection import trust_snapshots
from etcd_dr.domain.stored_membership import RaftMembers, StoredMembers
from etcd_dr.ports.context import Pause
from etcd_dr.workflows.health.observe_cluster import ClusterObserver, ObserveOptions
from etcd_dr.workflows.journal.store import StoreJournal
from etcd_dr.workflows.recovery.inspection.assess import (
    AssessmentResult,
    AssessPorts,
    CompareMembers,
    ReplayMembers,
    assess_cluster,
)
from etcd_dr.workflows.recovery.inspection.past_recoveries import JournalSource
from etcd_dr.workflows.recovery.planning.proposal import PlanAuthor
from fakes.catalog import State, snapshot
from fakes.control_plane import NODE_TYPES, FakeControlPlane, FakeData, FakeNode
from fakes.etcd import FakeCluster, FakeMember, named_member

CLUSTER_ID = 0xCDF818194E3A8C32
ALL_MEMBERS = ("cp1", "cp2", "cp3")
DATA_DIRECTORY = "/var/lib/etcd"
_DATABASE = b"d" * 1000


class LogLine(StrEnum):
    """Lines from etcd's log."""

    STARTING = '{"level":"info","caller":"embed/etcd.go:323","msg":"starting an etcd server"}'
    SERVING = '{"level":"info","caller":"embed/serve.go:103","msg":"ready to serve client requests"}'
    UNKNOWN_FATAL_ERROR = (
        '{"level":"fatal","caller":"etcdmain/etcd.go:204","msg":"discovery failed","error":"something new"}'
    )
    NOSPACE_ALARM = '{"level":"warn","msg":"alarm raised","alarm":"NOSPACE","from":"1"}'
    BACKEND_RECOVERY_FAILED = '{"level":"panic","msg":"failed to recover v3 backend from snapshot"}'
    SNAPSHOT_FILE_MISSING = "failed to recover v3 backend from snapshot: failed to find database snapshot file"
    WAL_CRC_MISMATCH = "walpb: crc mismatch"
    DATABASE_PAGES_DAMAGED = "panic: freepages: failed to get all reachable pages"
    RAFT_LOG_TRUNCATED = "panic: tocommit(12) is out of range [lastIndex(3)]"
    MEMBER_REMOVED = "the member has been permanently removed from the cluster"
    CERTIFICATE_EXPIRED = "rejected connection: tls: certificate has expired"
    DISK_FULL = "write wal/0.tmp: no space left on device"


class DataChanges(TypedDict, total=False):
    """Fields of `FakeData`."""

    cluster_id: int | None
    member_id: int | None
    revision: int | None
    applied_index: int
    has_wal: bool
    damage: str
    is_unused: bool
    forks: tuple[tuple[int, str], ...]
    oldest_record: int
    wal_revision: int
    v2_keys: tuple[str, ...]


class LaunchChanges(TypedDict, total=False):
    """Fields of `LaunchConfig`."""

    member_name: str
    data_dir: str
    peer_urls: tuple[str, ...]
    peer_listeners: tuple[str, ...]
    client_urls: tuple[str, ...]
    forces_new_cluster: str
    liveness_seconds: int | None
    problem: str
    server: DistributionServer
    settings: Mapping[str, str]
    settings_by_source: SettingsBySource


def member_id(name: str) -> str:
    """Return the hexadecimal ID of the fake member that was created with this name."""
    return format_etcd_id(named_member(name).id)


def peer_urls_of(*names: str) -> dict[str, tuple[str, ...]]:
    """Return the default peer URLs of the members, by name."""
    return {name: (f"https://{name}.example:2380",) for name in names}


class PlanningHarness(FakeEnvironment):
    """A healthy cluster at revision 1000 with the members cp1 (the leader), cp2 and cp3.

    Each member runs on a node with the same name. The store lists the cluster's ID and has no snapshots.
    """

    layout = ClusterLayout("", "prod")

    def __init__(self) -> None:
        super().__init__()
        self.has_store = True
        self.etcdutl_versions: Sequence[EtcdVersion] | None = None
        """The installed versions of etcdutl. If None, the planner does not check them."""
        self.pause: Pause | None = None
        self.compare_members: CompareMembers | None = None
        self.replay_members: ReplayMembers | None = None
        self._declarations: dict[str, UserDeclaration] = {}
        self._platform = "static-pod"
        self.new_nodes: list[str] = []
        """The nodes that are specified with `--new-node`."""
        self.set_members(*ALL_MEMBERS)
        self.register_cluster_ids(CLUSTER_ID)

    # Assessment and planning

    def assess(self, options: PlanOptions = DEFAULT_OPTIONS) -> PlanningResult:
        """Assess the cluster and propose recovery methods.

        Also asserts that the assessment has no side effects, and that both the default plan and `etcd-dr restore`
        follow the recommendation.
        """
        stored_objects = self._stored_objects()
        expected_calls = [[*calls, "inspect"] for calls in self._node_calls()]

        observed = self.observe(trust_unsigned=options.trust_unsigned)
        result = PlanningResult(observed, PlanAuthor("me@here", "0", self.context), options, self.etcdutl_versions)

        if options == DEFAULT_OPTIONS and self.etcdutl_versions is None:
            result.assert_plan_follows_recommendation()
            assert_restore_follows_recommendation(result)
        assert self._node_calls() == expected_calls, "each node must only be inspected, once"
        assert self._stored_objects() == stored_objects
        assert self.cluster.open_connections.total() == 0
        return result

    def plan(self, options: PlanOptions = DEFAULT_OPTIONS) -> Plan:
        """Return the plan for the requested method, or for the recommended method if none is requested."""
        return self.assess(options).plan

    def assess_ports(self) -> AssessPorts:
        options = ObserveOptions(deadline_seconds=60.0)
        return AssessPorts(
            context=self.context,
            observer=ClusterObserver(self.connector, self.probe, clock=self.clock, options=options),
            connector=self.connector,
            control_plane=self.plane,
            archive=self.archive if self.has_store else None,
            pause=self.pause,
            journals=[JournalSource(self.journal)],
            new_nodes=self.new_nodes,
            compare_members=self.compare_members,
            replay_members=self.replay_members,
        )

    def observe(self, *, trust_unsigned: Sequence[str] = ()) -> AssessmentResult:
        """Assess the cluster without running the planner."""
        return assess_cluster(
            self.assess_ports(),
            self.layout.cluster,
            statements=self._declarations,
            apply_trust=lambda snapshots: trust_snapshots(snapshots, trust_unsigned),
        )

    def declare_lost(self, *names: str) -> None:
        """Specify `--assume-lost` for these members."""
        self._declarations |= dict.fromkeys(names, UserDeclaration.LOST)

    def declare_intact(self, *names: str) -> None:
        """Specify `--assume-intact` for these members."""
        self._declarations |= dict.fromkeys(names, UserDeclaration.INTACT)

    # Topology

    @cached_property
    def plane(self) -> FakeControlPlane:
        """The control plane. It is created on first use, with one node for each member."""
        nodes = [self._create_node(member.name) for member in self.cluster.members]
        return FakeControlPlane.with_nodes(nodes, platform=self._platform)

    def member(self, name: str) -> FakeMember:
        return self.cluster[name]

    def node(self, name: str) -> FakeNode:
        return self.plane.node(name)

    def set_platform(self, platform: str) -> None:
        """Use another platform than static-pod. Call this method before any node is used."""
        assert "plane" not in vars(self)
        self._platform = platform

    def set_members(self, *names: str) -> None:
        self.cluster = FakeCluster(*(named_member(name, database=_DATABASE) for name in names), cluster_id=CLUSTER_ID)

    def set_member_count(self, count: int) -> None:
        self.set_members(*(f"cp{number + 1}" for number in range(count)))

    def set_nodes(self, names: Sequence[str]) -> None:
        """Configure these nodes instead of one node for each member."""
        self.plane = FakeControlPlane.with_nodes([self._create_node(name) for name in names], platform=self._platform)

    def add_learner(self, name: str) -> FakeMember:
        """Add an up-to-date learner on a new node."""
        existing_nodes = self.plane.nodes
        learner = self.cluster.add_learner(name)
        self.plane.nodes = (*existing_nodes, self._create_node(name))
        return learner

    def add_blank_machine(self, name: str) -> FakeNode:
        """Add a blank kubeadm machine at a new address, and specify it with `--new-node`."""
        node = NODE_TYPES[self._platform](name)
        node.make_blank()
        self.plane.nodes = (*self.plane.nodes, node)
        self.new_nodes.append(name)
        return node

    def add_unstarted_voter_without_node(self, name: str) -> str:
        """Add a voter at 10.0.0.7 and return its ID. The member list has no name for a member that never started."""
        voter = self.add_learner(name)
        self.plane.nodes = self.plane.nodes[:-1]
        voter.is_learner = False
        voter.peer_urls = ("https://10.0.0.7:2380",)
        voter.name = ""
        voter.stop()
        return format_etcd_id(voter.id)

    def use_k3s(self) -> None:
        for node in self.plane.nodes:
            self.update_launch_config(node.name, server=DistributionServer(K3S))

    def update_launch_config(self, *names: str, **changes: Unpack[LaunchChanges]) -> None:
        """Change the settings that the nodes start etcd with."""
        for name in names:
            node = self.node(name)
            assert node.launch is not None
            node.launch = replace(node.launch, **changes)

    # Members and nodes

    def refuse_connections(self, *names: str) -> None:
        """Make members unreachable without stopping their processes."""
        for name in names:
            self.member(name).refuses = True

    def stop(self, *names: str) -> None:
        """Stop etcd and keep its data."""
        for name in names:
            self.member(name).stop()
            self.node(name).is_running = False
            self.update_data(name, revision=self.member(name).revision)

    def wipe(self, *names: str) -> None:
        """Stop etcd and delete its data directory."""
        for name in names:
            self.node(name).wipe()
            if any(member.name == name for member in self.cluster.members):
                self.member(name).stop()

    def power_off(self, *names: str) -> None:
        """Make both etcd and its node unreachable."""
        for name in names:
            self.member(name).stop()
            self.node(name).drop_connection(times=1_000_000)

    def bootstrap_again(self, *names: str, revision: int = 1) -> None:
        """Leave members stopped after a start on empty disks, with their original IDs but none of the original keys."""
        self.wipe(*names)
        for name in names:
            self.node(name).data = FakeData(b"new", CLUSTER_ID, self.member(name).id, revision=revision)

    def change_address(self, *names: str) -> None:
        """Move the Nth specified node from 10.0.0.N to 10.1.0.N.

        The member becomes unreachable. Its flags have the new address, and its data has the old address.
        """
        for number, name in enumerate(names, start=1):
            old_urls = (f"https://10.0.0.{number}:2380",)
            address = f"10.1.0.{number}"
            self.update_launch_config(
                name, peer_urls=(f"https://{address}:2380",), peer_listeners=("https://0.0.0.0:2380",)
            )
            self.node(name).addresses = frozenset({address, "127.0.0.1"})
            self.node(name).registered_peer_urls = old_urls
            self.member(name).peer_urls = old_urls
            self.member(name).stop()

    def lose_address(self, *names: str) -> None:
        """Move the Nth specified node from 10.0.0.N to 10.1.0.N. etcd stops, because its flags have the old address."""
        self.stop(*names)
        for number, name in enumerate(names, start=1):
            node = self.node(name)
            assert node.launch is not None
            settings = {**node.launch.settings, "listen-peer-urls": f"https://10.0.0.{number}:2380"}
            node.launch = replace(node.launch, settings=settings)
            node.addresses = frozenset({f"10.1.0.{number}", "127.0.0.1"})
            node.checked_ip_versions = frozenset({4})

    def set_progress(self, *names: str, revision: int, raft_index: int) -> None:
        """Set the revision and the Raft index, both in the members' status and in their data directories."""
        for name in names:
            member = self.member(name)
            member.revision = revision
            member.raft_index = raft_index
            member.raft_applied_index = raft_index
        self.update_data(*names, revision=revision, applied_index=raft_index)

    def write_during_assessment(self, *, up_to_revision: int) -> None:
        """Advance all members to this revision when a member receives its second status request."""

        def write(endpoint: str, method: str) -> None:
            if method == "status" and self.cluster.calls.count((endpoint, method)) == 2:
                for member in self.cluster.members:
                    member.revision = up_to_revision

        self.cluster.on_call = write

    def expire_peer_certificates(self) -> None:
        expired_at = self.clock.now() - timedelta(hours=1)
        for member in self.cluster.members:
            [url] = member.list_entry.peer_urls
            self.probe.certificates[url] = Certificate(
                role=CertificateRole.PEER,
                subject=f"CN={member.name}",
                issuer="CN=etcd-ca",
                serial=member.name,
                source=url,
                not_before=expired_at - timedelta(days=365),
                not_after=expired_at,
            )

    def expire_client_certificate(self) -> None:
        """Expire /client.crt, which etcd-dr uses to connect to the members."""
        client, authority = self.probe.client_certificates.value
        expired = replace(client, not_after=self.clock.now() - timedelta(hours=1))
        self.probe.client_certificates = ProbeResult((expired, authority))
        for member in self.cluster.members:
            member.tls_problem = "the client certificate has expired"

    # Data directories

    def update_data(self, *names: str, **changes: Unpack[DataChanges]) -> None:
        """Change the data on disk. The status that a running member reports does not change."""
        for name in names:
            self.node(name).update_data(**changes)

    def delete_open_files(self, *names: str) -> None:
        """Delete the data directory while etcd is running and has its files open."""
        for name in names:
            self.node(name).delete_files()

    def delete_database(self, *names: str) -> None:
        """Stop etcd and delete its database, but keep the WAL."""
        self.stop(*names)
        damage = "there is a WAL and no database"
        state = DataState(
            DATA_DIRECTORY,
            exists=True,
            has_wal=True,
            cluster_id=CLUSTER_ID,
            member_id=1,
            damage=damage,
            created_at=None,
        )
        self.set_data_state(*names, state=state)

    def move_data(self, *names: str, to: str) -> None:
        """Stop etcd and move its files, which leaves the data directory empty."""
        self.stop(*names)
        self.set_data_state(
            *names,
            state=DataState(
                DATA_DIRECTORY, exists=True, set_aside=(to,), cluster_id=None, member_id=None, created_at=None
            ),
        )

    def set_data_state(self, *names: str, state: DataState) -> None:
        """Make every inspection of the data directory return `state`, regardless of later changes to the data."""
        for name in names:
            self.node(name)._data_state = lambda: state  # type: ignore[method-assign]

    def data_state(self, name: str) -> DataState:
        return self.node(name)._data_state()

    def set_last_write_time(self, written_at: datetime) -> None:
        """Set the modification time of the files in every data directory."""
        for node in self.plane.nodes:
            self.set_data_state(node.name, state=replace(self.data_state(node.name), written_at=written_at))

    def set_data_age(self, *names: str, minutes: float) -> None:
        """Set the time since the data directories were created."""
        created_at = self.clock.now() - timedelta(minutes=minutes)
        for name in names:
            self.set_data_state(name, state=replace(self.data_state(name), created_at=created_at))

    def use_bootstrap_member_ids(self, *names: str, token: str = "etcd-cluster") -> None:
        """Give the data directories the member IDs that etcd derives from the peer URLs and the cluster token."""
        for name in names:
            derived_id = compute_member_id(self.node(name).launch.peer_urls, token)
            self.set_data_state(name, state=replace(self.data_state(name), member_id=derived_id))

    def store_member_list(self, name: str, *, voters: Sequence[str] = (), learners: Sequence[str] = ()) -> None:
        """List all current members in the node's database. `voters` and `learners` are its Raft configuration."""
        node = self.node(name)
        members = tuple(member.list_entry for member in self.cluster.members)
        node.peer_urls_by_member_id = {member.id: member.peer_urls for member in members}
        if voters:
            voter_ids = frozenset(self.member(voter).id for voter in voters)
            learner_ids = frozenset(self.member(learner).id for learner in learners)
            node.stored_members = StoredMembers(members, frozenset(), RaftMembers(voter_ids, learner_ids))

    # etcd's log

    def append_log(self, *names: str, line: str) -> None:
        for name in names:
            self.node(name).log_tail += (str(line),)

    def log_error(self, name: str, error: str, *, minutes_ago: int, peer: str = "", clock_lag_minutes: int = 0) -> None:
        """Log an error with a timestamp from the node's clock. `peer` is the member that caused the error."""
        logged_at = self.clock.now() - timedelta(minutes=minutes_ago + clock_lag_minutes)
        record = {"ts": logged_at.isoformat()}
        if peer:
            record |= {"msg": "prober detected unhealthy status", "remote-peer-id": member_id(peer)}
        record["error"] = error
        if clock_lag_minutes:
            self.node(name).clock = ClockReading(-60.0 * clock_lag_minutes, 0.5)
        self.append_log(name, line=json.dumps(record, separators=(",", ":")))

    # The store

    def save_snapshot(
        self,
        *,
        hours_ago: float = 1,
        revision: int = 900,
        entries: int | None = None,
        keys: int = 1,
        state: State = "verified",
        cluster_id: int = CLUSTER_ID,
        size_bytes: int = 10**6,
        etcd_version: str = "3.5.30",
        content: ClusterFingerprint | None = None,
        is_safety: bool = False,
        expects: Expectations | None = None,
    ) -> str:
        """Add a snapshot to the store and return its ID. `entries` is its applied Raft index."""
        template = snapshot(
            self.clock.now() - timedelta(hours=hours_ago),
            state=state,
            revision=revision,
            entries=entries,
            keys=keys,
            cluster_id=format_etcd_id(cluster_id),
            stored=b"data",
        )
        topology = tuple(
            TopologyMember(
                id=format_etcd_id(member.id),
                name=member.name,
                peer_urls=member.list_entry.peer_urls,
                client_urls=member.list_entry.client_urls,
                is_learner=member.list_entry.is_learner,
            )
            for member in self.cluster.members
        )
        manifest = template.manifest.replace(
            topology=topology,
            source=template.manifest.source.replace(etcd_version=etcd_version),
            database=template.manifest.database.replace(size_bytes=size_bytes, total_size_bytes=size_bytes),
            trailer_digest=template.manifest.plain_digest,
            expects=expects if content is None else Expectations(content=content),
            labels={SAFETY_LABEL: "true"} if is_safety else {},
        )
        self.add_stored_snapshot(template.with_records(manifest=manifest), data=b"data")
        return str(template.id)

    def record_changes(
        self, snapshot_id: str, *, first_revision: int, last_revision: int, minutes_ago: int = 10
    ) -> None:
        """Add a change log segment that starts at the snapshot and ends `minutes_ago`."""
        base = SnapshotId.parse(snapshot_id)
        ended_at = self.clock.now() - timedelta(minutes=minutes_ago)
        name = SegmentName(first_revision, last_revision, base.taken_at, ended_at)
        self.store.put(f"{self.layout.recording(base)}{name}", b"changes", if_absent=True)

    @cached_property
    def journal(self) -> StoreJournal:
        return StoreJournal(self.archive)

    def add_journal(self, plan: Plan, entries: Sequence[JournalEntry]) -> None:
        """Store the journal of an earlier recovery."""
        self.journal.create(plan)
        for entry in entries:
            self.journal.append(entry)

    def register_cluster_ids(self, *cluster_ids: int) -> None:
        """Set the etcd cluster IDs in the store's cluster marker, oldest first."""
        ids = tuple(map(format_etcd_id, cluster_ids))
        marker = ClusterMarker(cluster="prod", etcd_cluster_ids=ids, created_at=self.clock.now(), created_by="test")
        self.store.put(self.layout.marker, canonical_json(marker), if_absent=False)

    def _node_calls(self) -> list[list[str]]:
        """Return the calls that each node has received, except for reads of etcd's files."""
        reads = ("read_records", "read_wal_position", "read_v2_keys", "read_database")
        return [[call for call in node.calls if call not in reads] for node in self.plane.nodes]

    def _stored_objects(self) -> dict[str, bytes]:
        return {key: self.store.body(key) for key in self.store.keys}

    def _create_node(self, name: str) -> FakeNode:
        member = next((member for member in self.cluster.members if member.name == name), None)
        node = NODE_TYPES[self._platform](
            name, data=FakeData(_DATABASE, CLUSTER_ID, member.id if member else 0xF00, revision=1000)
        )
        if member is not None and node.launch is not None:
            node.launch = replace(node.launch, peer_urls=member.list_entry.peer_urls, client_urls=(member.endpoint,))
        return node
