"""Shows a `World` through the etcd API and through nodes with a shell. Every request sees the current state."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache, cached_property, partial
from typing import Any, TypeVar
from urllib.parse import urlsplit

from builders.planning import LogLine
from etcd_dr import boltdb
from etcd_dr.adapters.local_files import AtomicFileSink
from etcd_dr.boltdb.peek import peek, records_up_to
from etcd_dr.domain.database import DatabasePeek
from etcd_dr.domain.nodes.etcd import LaunchConfig
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.write_ahead_log import read_wal_identity
from etcd_dr.errors import NodeUnreachable
from etcd_dr.workflows.health.observe_cluster import ClusterObserver, ObserveOptions
from etcd_dr.workflows.recovery.inspection.assess import AssessPorts
from fakes.control_plane import NODE_TYPES, FakeControlPlane, FakeData, FakeNode, FakeStatefulSetControlPlane
from fakes.etcd import FakeCluster, FakeEtcdMember, FakeMember
from fakes.etcd_admin import FakeAdminConnector
from fakes.member_log import MemberLogFile
from fakes.member_probe import FakeMemberProbe
from fakes.toolset import FakeToolset
from model.interruptions.site import Site
from model.interruptions.world import Data, Harm, Machine, World, read_database, restored_log

T = TypeVar("T")
_HARMS = {
    "fence_writers": Harm.STOP,
    "stop_etcd": Harm.STOP,
    "set_data_aside": Harm.DESTROY,
    "place_data": Harm.DESTROY,
}


class ShellSite(Site):
    @cached_property
    def connector(self) -> _Connector:
        return _Connector(self)

    @cached_property
    def control_plane(self) -> FakeControlPlane:
        node_type = type("Node", (_Node, NODE_TYPES[self.platform]), {})
        plane_type = FakeStatefulSetControlPlane if self.platform == "pods" else FakeControlPlane
        return plane_type([node_type(self.world, machine) for machine in self.configured], platform=self.platform)

    @property
    def ports(self) -> FakeToolset:
        return replace(super().ports, files=AtomicFileSink())

    def node_name(self, machine: Machine) -> str:
        return machine.name

    def assess_ports(self) -> AssessPorts:
        options = ObserveOptions(deadline_seconds=3600.0)
        observer = ClusterObserver(self.connector, _Probe(self), clock=self.clock, options=options)
        return AssessPorts(self.context, observer, self.connector, self.control_plane)

    def platform_ports(self, plan: Plan) -> Mapping[str, object]:
        return {"etcd": self.connector, "control_plane": self.control_plane}


# The etcd API


def _view(world: World, url: str) -> FakeCluster:
    """Return the cluster as the member on the URL's host knows it. It is empty if that member does not respond."""
    with world.lock:
        machine = world.at(urlsplit(url).hostname)
        if machine is None or not machine.responds:
            return FakeCluster()
        log = machine.data.log
        peers = {peer.data.member_id: peer for peer in world.responding(log)}
        members = [
            FakeMember(
                member.name,
                member.id,
                member.client_urls[0],
                is_learner=member.is_learner,
                revision=log.database.revision,
                compact_revision=log.database.compact_revision,
                raft_index=log.database.applied_index,
                raft_applied_index=log.database.applied_index,
                raft_term=world.term,
                database=log.file,
                refuses=member.id not in peers,
            )
            for member in log.members
        ]
        cluster = FakeCluster(*members, cluster_id=log.cluster_id, hash_of=partial(_hash_kv, log.file))
        leader = world.leader_of(log)
        cluster.leader = leader.name if leader else None
        cluster.history = log.database.copy()
        cluster.live_keys = dict.fromkeys(log.database.live_records(), 1)
        cluster.raised_alarms = list(log.alarms)
        return cluster


@cache
def _hash_kv(file: bytes, revision: int, compact_revision: int) -> int:
    return boltdb.hash_kv(file, revision=revision, compact_revision=compact_revision).hash


@dataclass(frozen=True)
class _Connector:
    site: Site

    @property
    def endpoints(self) -> Sequence[str]:
        return [machine.as_member(0).client_urls[0] for machine in self.site.configured]

    def connect(self, endpoint: str) -> _Client:
        return _Client(self.site.world, endpoint)

    def connect_admin(self, endpoint: str) -> _Admin:
        return _Admin(self.site, endpoint)


class _Client(FakeEtcdMember):
    def __init__(self, world: World, endpoint: str) -> None:
        super().__init__(FakeCluster(), endpoint)
        self._world = world

    def _serve(self, method: str, deadline: float) -> FakeMember:
        self._cluster = _view(self._world, self.endpoint)
        return super()._serve(method, deadline)


@dataclass(frozen=True)
class _Admin:
    """Runs each method of `FakeEtcdAdmin` on a view, and commits the changes."""

    site: Site
    endpoint: str

    def __getattr__(self, method: str) -> Callable[..., Any]:
        return partial(self._call, method)

    def _call(self, method: str, *args: object, **kwargs: object) -> object:
        world = self.site.world
        with world.lock:
            view = _view(world, self.endpoint)
            admin = FakeAdminConnector(view, now=self.site.clock.now).connect_admin(self.endpoint)
            result = getattr(admin, method)(*args, **kwargs)
            machine = world.at(urlsplit(self.endpoint).hostname)
            if view.leader is None:
                return result
            if method == "remove_member":
                world.record(Harm.DESTROY, method, machine)
            log = world.commit(replace(machine.data.log, database=view.history, alarms=tuple(view.raised_alarms)))
            members = {member.list_entry for member in view.members}
            if members != set(log.members):
                world.set_members(log, members)
            return result


@dataclass(frozen=True)
class _Probe:
    """Runs each method of `FakeMemberProbe` on the view of the probed member."""

    site: Site

    def __getattr__(self, method: str) -> Callable[..., Any]:
        return partial(self._call, method)

    def _call(self, method: str, *url: str, **kwargs: object) -> object:
        view = _view(self.site.world, *url) if url else FakeCluster()
        return getattr(FakeMemberProbe(view, now=self.site.clock.now), method)(*url, **kwargs)


# The nodes


@dataclass(frozen=True)
class _Directory(FakeData):
    """A `FakeData` that keeps the model's data while the fake node moves it."""

    data: Data | None = None

    @classmethod
    def of(cls, data: Data) -> _Directory:
        log = data.log
        return cls(
            log.file,
            log.cluster_id,
            data.member_id,
            log.database.revision,
            damage="a page of the database is invalid" if data.is_damaged else "",
            placed_by=data.placed_by,
            applied_index=log.database.applied_index,
            data=data,
        )


class _Node(FakeNode):
    """Loads the machine's state before each call of the fake node, and saves it afterward."""

    def __init__(self, world: World, machine: Machine) -> None:
        member = machine.as_member(0)
        launch = LaunchConfig(machine.name, "/var/lib/etcd", member.peer_urls, member.client_urls)
        super().__init__(machine.name, launch=launch)
        self.addresses = frozenset({machine.host, "127.0.0.1"})
        self._world = world
        self._machine = machine

    def _call(self, call: str, deadline: float, operation: Callable[[], T]) -> T:
        machine = self._machine
        with self._world.lock:
            if machine.is_off:
                raise NodeUnreachable("no route to host", subject=self.name)
            self.data = _Directory.of(machine.data) if machine.data else None
            self.is_running = machine.is_running
            self.log_tail = (str(LogLine.DATABASE_PAGES_DAMAGED),) if self.data and self.data.damage else ()
            before = (machine.data, machine.is_running, machine.is_fenced)

            result = super()._call(call, deadline, operation)

            machine.data = self._current_data()
            machine.is_running = self.is_running
            machine.is_fenced = bool(self.writers) and not any(self.writers.values())
            machine.is_disabled = call == "stop_etcd" or (machine.is_disabled and call != "start_etcd")
            if call in _HARMS:
                has_effect = before != (machine.data, machine.is_running, machine.is_fenced)
                self._world.record(_HARMS[call], call, machine, has_effect=has_effect)
            self._world.settle()
            return result

    def _current_data(self) -> Data | None:
        if self.data is None:
            return None
        if isinstance(self.data, _Directory):
            return self.data.data
        return self._read_placed_data(self.data) if self.data.placed_by else self._join()

    def _read_placed_data(self, placed: FakeData) -> Data:
        identity = read_wal_identity(placed.files[f"member/wal/{MemberLogFile().name}"])
        log = restored_log(read_database(placed.database), peek(_reader(placed)).members)
        self._world.truth.creators[log.cluster_id] = placed.placed_by
        return Data(log, identity.member_id, placed_by=placed.placed_by)

    def _join(self) -> Data | None:
        """Return the data of a member that starts with an empty directory. It exits unless it was added as a learner."""
        for log in self._world.serving if self.joins else ():
            for learner in log.members:
                if learner.is_learner and learner.peer_urls == self.launch.peer_urls:
                    named = [replace(m, name=self.name) if m is learner else m for m in log.members]
                    return Data(self._world.set_members(log, named), learner.id)
        return None

    def _peek(self, data: FakeData) -> DatabasePeek:
        return peek(_reader(data))

    def read_records(self, revisions: Collection[int], *, deadline: float) -> Mapping[bytes, bytes]:
        super().read_records(revisions, deadline=deadline)
        return records_up_to(_reader(self.data), revisions)


def _reader(data: FakeData) -> Callable[[int, int], bytes]:
    return lambda offset, size: data.database[offset : offset + size]
