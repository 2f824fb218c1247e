"""A cluster, its nodes and its store over fakes, for stories about what a recovery sees, proposes and plans.

    world = bend(PlanningHarness(), "save; wipe cp1 cp2; data cp3 revision=600")
    assert world.assess().assessment.quorum is QuorumStatus.LOST_FOR_GOOD

Members and nodes have the same names, cp1 (the leader) to cp3, and `all` names every one. They are at revision 1000.
Snapshots are called S1, S2 in the order in which they were taken, and the id of a member is called <cp2>.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from functools import cached_property, partial
from typing import Any

from builders.environment import FakeEnvironment
from etcd_dr.domain.changes.change_log import SegmentName
from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.layout import ClusterLayout, SnapshotId
from etcd_dr.domain.members.observation import Certificate, CertificateRole, ClockReading, ProbeResult
from etcd_dr.domain.nodes.distributions import K3S, DistributionServer
from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.recovery.assessment import UserDeclaration
from etcd_dr.domain.recovery.candidate import DEFAULT_OPTIONS, Candidate, PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.new_cluster import compute_member_id
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.snapshots.catalog import ClusterMarker
from etcd_dr.domain.snapshots.manifest import TopologyMember
from etcd_dr.domain.snapshots.selection import parse_selector, trust_snapshots
from etcd_dr.domain.stored_membership import RaftMembers, StoredMembers
from etcd_dr.errors import MemberNotAsked, StoreDenied, StoreUnreachable
from etcd_dr.ports.context import Pause
from etcd_dr.workflows.health.observe_cluster import ClusterObserver, ObserveOptions
from etcd_dr.workflows.recovery.plan import (
    AssessmentResult,
    AssessPorts,
    PlanAuthor,
    assess_cluster,
    plan_recovery,
    propose_recovery,
)
from fakes.catalog import snapshot
from fakes.control_plane import FakeControlPlane, FakeData, FakeNode
from fakes.etcd import FakeCluster, named_member

CLUSTER_ID = 0xCDF818194E3A8C32
_DATABASE = b"d" * 1000
LOG_LINES = {
    "started": '{"level":"info","caller":"embed/etcd.go:323","msg":"starting an etcd server"}',
    "served": '{"level":"info","caller":"embed/serve.go:103","msg":"ready to serve client requests"}',
    "ended": '{"level":"fatal","caller":"etcdmain/etcd.go:204","msg":"discovery failed","error":"something new"}',
    "nospace": '{"level":"warn","msg":"alarm raised","alarm":"NOSPACE","from":"1"}',
    "no-backend": '{"level":"panic","msg":"failed to recover v3 backend from snapshot"}',
    "no-snapshot-file": "failed to recover v3 backend from snapshot: failed to find database snapshot file",
    "crc": "walpb: crc mismatch",
    "freepages": "panic: freepages: failed to get all reachable pages",
    "tocommit": "panic: tocommit(12) is out of range [lastIndex(3)]",
    "removed": "the member has been permanently removed from the cluster",
    "expired": "rejected connection: tls: certificate has expired",
    "disk-full": "write wal/0.tmp: no space left on device",
}


class PlanningHarness(FakeEnvironment):
    """The store's marker knows the cluster; there is no snapshot yet."""

    layout = ClusterLayout("", "prod")

    def __init__(self) -> None:
        super().__init__()
        self.statements: dict[str, UserDeclaration] = {}
        self.options = DEFAULT_OPTIONS
        self.tools: tuple[EtcdVersion, ...] | None = None
        self.with_store = True
        self.pause: Pause | None = None
        self.meanings: dict[str, str] = {}
        """The ids that S1 and <cp2> stand for."""
        self.members("cp1", "cp2", "cp3")
        self.marker_knows(CLUSTER_ID)

    # What there is

    def members(self, *names: str) -> None:
        self.cluster = FakeCluster(*(named_member(name, database=_DATABASE) for name in names), cluster_id=CLUSTER_ID)
        self.meanings |= {f"<{member.name}>": format_etcd_id(member.id) for member in self.cluster.members}

    def size(self, count: int) -> None:
        self.members(*(f"cp{number + 1}" for number in range(count)))

    @cached_property
    def plane(self) -> FakeControlPlane:
        return FakeControlPlane([self._node(member.name) for member in self.cluster.members])

    def nodes(self, *names: str) -> None:
        """Configure these nodes, and not one for each member."""
        self.plane = FakeControlPlane([self._node(name) for name in names])

    def add_learner(self, name: str, **fields: object) -> None:
        """Add a learner that is caught up, on a node of its own."""
        others = self.plane.nodes
        self.meanings[f"<{name}>"] = format_etcd_id(self.cluster.add_learner(name).id)
        self.plane.nodes = (*others, self._node(name))
        self.member(name, **fields)

    def add_elsewhere(self, name: str) -> None:
        """Add a voter at a URL that no configured node has. It never started, so the list knows it by its id alone."""
        self.add_learner(name, is_learner=False, peer_urls=("https://10.0.0.7:2380",))
        self.plane.nodes = self.plane.nodes[:-1]
        self.silence(name)
        self.cluster[name].name = ""

    def run_by_k3s(self) -> None:
        self.launch("all", server=DistributionServer(K3S))

    def etcdutl(self, *versions: str) -> None:
        """Have these versions at hand."""
        self.tools = tuple(filter(None, map(EtcdVersion.parse, versions)))

    # Fields of the fakes

    def member(self, *names: str, **fields: object) -> None:
        for name in names if names != ("all",) else [member.name for member in self.cluster.members]:
            _set(self.cluster[name], fields)

    def node(self, *names: str, **fields: object) -> None:
        for node in self._nodes(names):
            _set(node, fields)

    def data(self, *names: str, **fields: object) -> None:
        for node in self._nodes(names):
            node.learn(**fields)

    def launch(self, *names: str, **fields: Any) -> None:
        for node in self._nodes(names):
            assert node.launch is not None
            node.launch = replace(node.launch, **fields)

    def directory_shows(self, *names: str, **fields: Any) -> None:
        """Let a look at the data directory find this, as fields of `DataState`."""
        for node in self._nodes(names):
            node._data_sight = lambda: DataState("/var/lib/etcd", exists=True, **fields)  # type: ignore[method-assign]

    def written_at(self, at: datetime) -> None:
        """Let the files of every data directory have this time."""
        for node in self.plane.nodes:
            node._data_sight = partial(replace, node._data_sight(), written_at=at)  # type: ignore[method-assign]

    def began_on_claims(self, *names: str, minutes_ago: float, token: str = "etcd-cluster") -> None:
        """Let the members be pods whose data was begun then, with the ids that follow from their flags and this token."""
        self.plane.platform, begun_at = "pods", self.clock.now() - timedelta(minutes=minutes_ago)
        for node in self._nodes(names):
            own = compute_member_id(node.launch.peer_urls, token) if node.name != "cp3" else self.cluster["cp3"].id
            node._data_sight = partial(replace, node._data_sight(), created_at=begun_at, member_id=own)  # type: ignore[method-assign]

    # What befalls members and nodes

    def silence(self, *names: str) -> None:
        """Let members answer nobody, whether their processes run or not."""
        self.member(*names, refuses=True)

    def stop(self, *names: str) -> None:
        """End processes; their data stays as they left it."""
        for node in self._nodes(names):
            member = self.cluster[node.name]
            member.stop()
            node.is_running = False
            node.learn(revision=member.revision)

    def wipe(self, *names: str) -> None:
        """Lose processes and data."""
        for node in self._nodes(names):
            node.wipe()
            if node.name in [member.name for member in self.cluster.members]:
                self.cluster[node.name].stop()

    def lose_node(self, *names: str) -> None:
        """Lose whole machines: neither etcd nor the node answers."""
        for node in self._nodes(names):
            self.cluster[node.name].stop()
            node.vanish(times=1_000_000)

    def begin_anew(self, *names: str, **fields: Any) -> None:
        """Lose disks, and start etcd on them with its usual flags: the old ids, and none of the keys."""
        self.wipe(*names)
        for node in self._nodes(names):
            begun = FakeData(b"new", cluster_id=CLUSTER_ID, member_id=self.cluster[node.name].id, revision=1)
            node.data = replace(begun, **fields)

    def diverge(self, name: str, **fields: object) -> None:
        self.cluster[name].diverge()
        self.member(name, **fields)

    def alarm(self, name: str, kind: str) -> None:
        self.cluster.raise_alarm(name, kind)

    def delete_files(self, *names: str) -> None:
        for node in self._nodes(names):
            node.delete_files()

    def delete_wal(self, name: str) -> None:
        self.plane.node(name).delete_wal()

    def delete_database(self, *names: str) -> None:
        self.stop(*names)
        damage = "there is a WAL and no database"
        self.directory_shows(*names, has_wal=True, cluster_id=CLUSTER_ID, member_id=1, damage=damage)

    def move_data(self, *names: str, to: str = "/var/lib/etcd/member.old") -> None:
        self.stop(*names)
        self.directory_shows(*names, set_aside=(to,))

    def move_address(self, *names: str) -> None:
        """Let nodes come up with other addresses: etcd is started with the new ones, and its data has the old."""
        for number, node in enumerate(self._nodes(names), start=1):
            now = f"10.1.0.{number}"
            self.launch(node.name, peer_urls=(f"https://{now}:2380",), peer_listeners=("https://0.0.0.0:2380",))
            node.addresses = frozenset({now, "127.0.0.1"})
            node.sought_at = self.cluster[node.name].peer_urls = (f"https://10.0.0.{number}:2380",)
            self.cluster[node.name].stop()

    def database_lists(self, name: str, *, votes: str = "", learns: str = "") -> None:
        """Let a node's database list all members; raft in it knows who `votes` (cp1,cp2) and who `learns`."""
        node, listed = self.plane.node(name), tuple(member.row for member in self.cluster.members)
        node.listed = {row.id: row.peer_urls for row in listed}
        if votes:
            ids = (frozenset(row.id for row in listed if row.name in each.split(",")) for each in (votes, learns))
            node.stored = StoredMembers(listed, frozenset(), RaftMembers(*ids))

    def log(self, line: str, *names: str) -> None:
        """Add a line, or the one of `LOG_LINES` that has this name, to the logs of these nodes."""
        for node in self._nodes(names):
            node.log_tail += (LOG_LINES.get(line, line),)

    def log_error(self, name: str, error: str, *, minutes_ago: int, about: str = "", clock_lags: int = 0) -> None:
        """Log an error with its time by the node's clock, which lags so many minutes; `about` is the peer at fault."""
        at = (self.clock.now() - timedelta(minutes=minutes_ago + clock_lags)).isoformat()
        peer = f'"msg":"prober detected unhealthy status","remote-peer-id":"{self.meanings[about]}",' if about else ""
        self.node(name, clock=ClockReading(-60.0 * clock_lags, 0.5) if clock_lags else None)
        self.log(f'{{"ts":"{at}",{peer}"error":"{error}"}}', name)

    def cannot_ask(self, *names: str) -> None:
        for member in self.cluster.members:
            member.errors |= {"status": MemberNotAsked("no way through the API")} if member.name in names else {}

    def expire_peer_certificates(self) -> None:
        ended = self.clock.now() - timedelta(hours=1)
        for member in self.cluster.members:
            [url], name = member.row.peer_urls, member.name
            valid: dict[str, Any] = {"not_before": ended - timedelta(days=365), "not_after": ended}
            self.probe.certificates[url] = Certificate(
                role=CertificateRole.PEER, subject=f"CN={name}", issuer="CN=etcd-ca", serial=name, source=url, **valid
            )

    def expire_own_certificate(self) -> None:
        own, ended = self.probe.own.value or (), self.clock.now() - timedelta(hours=1)
        told = [replace(c, not_after=ended) if c.role is CertificateRole.CLIENT else c for c in own]
        self.probe.own = ProbeResult(tuple(told))
        self.member("all", tls_problem="the client certificate has expired")

    def write_meanwhile(self, *, up_to: int) -> None:
        """Let members be at this revision when they are asked a second time."""

        def write_on(endpoint: str, method: str) -> None:
            if method == "status" and self.cluster.calls.count((endpoint, method)) == 2:
                self.member("all", revision=up_to)

        self.cluster.on_call = write_on

    # The store

    def save(self, *, hours_ago: float = 1, cluster_id: int = CLUSTER_ID, size_bytes: int = 10**6, **more: Any) -> str:
        """Keep a snapshot in the store and return its id; `more`: `etcd_version`, and what `snapshot` takes."""
        at, etcd_version = self.clock.now() - timedelta(hours=hours_ago), more.pop("etcd_version", "3.5.30")
        more = {"revision": 900, "keys": 1, "state": "proven", **more}
        kept = snapshot(at, cluster_id=format_etcd_id(cluster_id), stored=b"data", **more)
        topology = tuple(
            TopologyMember(
                id=format_etcd_id(m.id),
                name=m.name,
                peer_urls=m.peer_urls,
                client_urls=m.client_urls,
                is_learner=m.is_learner,
            )
            for m in (member.row for member in self.cluster.members)
        )
        manifest = kept.manifest.replace(
            topology=topology,
            source=kept.manifest.source.replace(etcd_version=etcd_version),
            database=kept.manifest.database.replace(size_bytes=size_bytes, total_size_bytes=size_bytes),
            trailer_digest=kept.manifest.plain_digest,
        )
        self.plant(kept.with_records(manifest=manifest), data=b"data")
        self.meanings[f"S{1 + sum(name.startswith('S') for name in self.meanings)}"] = str(kept.id)
        return str(kept.id)

    def record(self, *, revision: int = 1000, last: int = 1500, minutes_ago: int = 10, **more: Any) -> None:
        """Keep a snapshot, and a log of changes behind it that ends with revision `last`, so long ago."""
        taken = SnapshotId.parse(self.save(revision=revision, **{"entries": 1100, **more}))
        name = SegmentName(revision + 1, last, taken.taken_at, self.clock.now() - timedelta(minutes=minutes_ago))
        self.store.put(f"{self.layout.recording(taken)}{name}", b"changes", if_absent=True)

    def marker_knows(self, *cluster_ids: int) -> None:
        ids, now = tuple(map(format_etcd_id, cluster_ids)), self.clock.now()
        marker = ClusterMarker(cluster="prod", etcd_cluster_ids=ids, created_at=now, created_by="test")
        self.store.put(self.layout.marker, canonical_json(marker), if_absent=False)

    def store_fails(self, code: str, *operations: str) -> None:
        [error] = [kind for kind in (StoreDenied, StoreUnreachable) if kind.code == code]
        for operation in operations:
            self.store.fail(operation, error("no", subject="store"), times=3)

    # What a person says

    def say(self, statement: str, *names: str) -> None:
        self.statements |= {self.meanings.get(name, name): UserDeclaration(statement) for name in names}

    def ask(self, way: str = "", *, snapshot: str = "", **options: Any) -> None:
        """Ask for more than what is recommended; `options` are fields of `PlanOptions`."""
        selector = parse_selector(self.meanings.get(snapshot, snapshot)) if snapshot else None
        self.options = PlanOptions(method=RecoveryMethod(way) if way else None, selector=selector, **options)

    # Looking

    def assess(self, trusted: Sequence[str] = ()) -> AssessmentResult:
        """Return a survey. `trusted`: snapshots that a person trusts by their ids."""
        patient = ObserveOptions(deadline_seconds=60.0)
        ports = AssessPorts(
            context=self.context,
            observer=ClusterObserver(self.connector, self.probe, clock=self.clock, options=patient),
            connector=self.connector,
            control_plane=self.plane,
            archive=self.archive if self.with_store else None,
            pause=self.pause,
        )
        return assess_cluster(
            ports,
            self.layout.cluster,
            statements=self.statements,
            apply_trust=lambda all_: trust_snapshots(all_, trusted),
        )

    def propose(self, survey: AssessmentResult) -> tuple[Candidate, ...]:
        return propose_recovery(survey, options=self.options, tools=self.tools)

    def plan(self, survey: AssessmentResult | None = None) -> Plan:
        """Return the plan of what was asked for, or is recommended."""
        survey, author = survey or self.assess(self.options.trust_unsigned), PlanAuthor("me@here", "0", self.context)
        return plan_recovery(survey, self.propose(survey), author=author, options=self.options)

    def _nodes(self, names: tuple[str, ...]) -> Sequence[FakeNode]:
        return self.plane.nodes if names == ("all",) else [self.plane.node(name) for name in names]

    def _node(self, name: str) -> FakeNode:
        member = next((m for m in self.cluster.members if m.name == name), None)
        node = FakeNode(name, data=FakeData(_DATABASE, CLUSTER_ID, member.id if member else 0xF00, revision=1000))
        if member is not None and node.launch is not None:
            node.launch = replace(node.launch, peer_urls=member.row.peer_urls, client_urls=(member.endpoint,))
        return node


def _set(fake: object, fields: dict[str, object]) -> None:
    for name, value in fields.items():
        assert hasattr(fake, name), name
        setattr(fake, name, value)
