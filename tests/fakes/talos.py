"""In-memory Talos nodes, for tests of diagnosis, snapshots and recovery.

    fleet = FakeFleet(3)          # three nodes without any state
    fleet = FakeFleet.healthy(3)  # three nodes that run a healthy etcd cluster
    fleet["10.0.0.2:50000"].fail("EtcdStatus", MemberTimeout("timed out"))

tests/contract/test_talos_node.py checks that these nodes behave like the real client.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from pathlib import PurePosixPath
from types import TracebackType
from typing import Self, cast
from urllib.parse import urlsplit

from etcd_dr.adapters.talos.members import TalosMember, TalosMemberProbe, TalosNodes
from etcd_dr.domain.cluster import Alarm, Member, MemberStatus
from etcd_dr.domain.members.observation import NOT_PROBED, Certificate, ClockReading, ProbeResult
from etcd_dr.domain.talos.maintenance import MaintenanceMachine
from etcd_dr.domain.talos.node_state import (
    BOOT_ID_FILE,
    DATA_DIRECTORY,
    DATABASE_FILE,
    ETCD_SPEC,
    MACHINE_CONFIG,
    MACHINE_TYPE,
    ROLES_BY_CALL,
    STATIC_PODS,
    TIME_STATUS,
    FileEntry,
    MountUsage,
    ResourceKind,
    ServiceEvent,
    ServiceReport,
    TalosResource,
    TalosRole,
    TalosVersion,
    is_time_synced,
    missing_role,
)
from etcd_dr.errors import AccessDenied, Cancelled, EtcdError, MemberTimeout, MemberUnreachable, TlsRefused
from etcd_dr.ports.context import Clock
from etcd_dr.ports.etcd import SnapshotChunk
from etcd_dr.workflows.health.observe_cluster import ClusterObserver, ObserveOptions

_DATABASE = b"a database of four kilobytes" * 150
_WAL_NAME = "0000000000000000-0000000000000000.wal"
_PODS = ("kube-apiserver", "kube-controller-manager", "kube-scheduler")
_ETCD_CALLS = ("EtcdStatus", "EtcdMemberList", "EtcdAlarmList")
UPLOAD_PATH = "/var/lib/etcd.snapshot"
_READ_ROLES = (TalosRole.READER, TalosRole.OPERATOR, TalosRole.ADMIN)


def _status(member_id: int, *, leader_id: int) -> MemberStatus:
    return MemberStatus(
        cluster_id=0,
        member_id=member_id,
        revision=0,
        raft_term=2,
        raft_index=10,
        raft_applied_index=10,
        leader_id=leader_id,
        version="3.5.30",
        db_size_bytes=len(_DATABASE),
        db_in_use_bytes=len(_DATABASE),
        is_learner=False,
    )


def _digest_error(snapshot: bytes) -> str:
    return "" if hashlib.sha256(snapshot[:-32]).digest() == snapshot[-32:] else "expected sha256 [...], got [...]"


class FakeStream:
    """Implements ports.etcd.SnapshotStream over bytes in memory."""

    def __init__(self, body: bytes) -> None:
        self._body = body
        self._is_cancelled = False

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.cancel()

    def __iter__(self) -> Iterator[SnapshotChunk]:
        for offset in range(0, len(self._body), 1024):
            if self._is_cancelled:
                raise Cancelled("the stream was canceled")
            yield SnapshotChunk(self._body[offset : offset + 1024], None)

    def cancel(self) -> None:
        self._is_cancelled = True


@dataclass
class FakeTalosNode:
    """Implements ports.talos.TalosAdmin.

    `files` maps a path to the contents that successive reads return. The last content is repeated.
    """

    address: str
    members: tuple[Member, ...] = ()
    status: MemberStatus | None = None
    alarms: tuple[Alarm, ...] = ()
    reports: tuple[ServiceReport, ...] = ()
    published: dict[tuple[str, str], TalosResource] = field(default_factory=dict)
    directories: dict[str, tuple[FileEntry, ...]] = field(default_factory=dict)
    files: dict[str, list[bytes]] = field(default_factory=dict)
    failures: dict[str, EtcdError] = field(default_factory=dict)
    lost_responses: set[str] = field(default_factory=set)
    """RPCs whose next call takes effect but times out, as during a leader election."""
    calls: list[str] = field(default_factory=list)
    is_closed: bool = False
    is_off: bool = False
    is_blank: bool = False
    """The machine is in maintenance mode."""
    etcd_log: str = ""

    roles: tuple[str, ...] = ("os:admin",)
    release: str = "v1.13.9"
    mode: str = "metal"
    peers: Callable[[], Iterable[FakeTalosNode]] = tuple
    """Returns the nodes of the fleet, which notice that this member leaves."""
    wiped_labels: list[str] = field(default_factory=list)
    other_mounts: tuple[MountUsage, ...] = ()
    var_mount: MountUsage = field(default_factory=lambda: MountUsage("/var", 50 << 30, 40 << 30))
    data_partition: str = "EPHEMERAL"
    restore_fails_with: str = ""
    on_restore: Callable[[], object] = lambda: None
    reboots_before_restoring: int = 0
    """The number of bootstrap requests that the node accepts and then loses in a reboot."""

    def publish(self, kind: ResourceKind, name: str, spec: object) -> None:
        self.published[kind.type, name] = TalosResource(kind, name, spec)

    def fail(self, call: str, error: EtcdError) -> None:
        """Make all later calls of this RPC fail."""
        self.failures[call] = error

    def stop_etcd(self, state: str, message: str) -> None:
        """Set the state of the etcd service, and make the etcd RPCs time out."""
        event = ServiceEvent(state, message, datetime(2026, 8, 20, 11, tzinfo=UTC))
        self.reports = (ServiceReport("etcd", state, None, events=(event,)), *self.reports[1:])
        for call in _ETCD_CALLS:
            self.fail(call, MemberTimeout(f"{call} request timed out"))

    def start_etcd(self) -> None:
        """Make etcd healthy, with a populated data directory."""
        self.reports = (ServiceReport("etcd", "Running", True), *self.reports[1:])
        self.directories[DATA_DIRECTORY] = (FileEntry("member", 0, is_directory=True),)
        self.failures = {call: error for call, error in self.failures.items() if call not in _ETCD_CALLS}

    def serve(self, member_id: int, members: tuple[Member, ...], *, leader_id: int) -> None:
        """Run etcd as one of the members. Only a voter with a leader responds to the RPCs that require quorum."""
        self.start_etcd()
        self.members = members
        is_learner = any(member.is_learner for member in members if member.id == member_id)
        status = _status(member_id, leader_id=leader_id)
        self.status = replace(status, is_learner=is_learner, db_size_bytes=len(self.files[DATABASE_FILE][0]))
        if is_learner or not leader_id:
            self.reports = (ServiceReport("etcd", "Running", False), *self.reports[1:])
            for call in ("EtcdMemberList", "EtcdAlarmList"):
                self.fail(call, MemberTimeout(f"{call} request timed out"))

    def store_data(self, database: bytes, *, wal: bytes = bytes(64), written_at: datetime | None = None) -> None:
        self.directories[DATA_DIRECTORY] = (FileEntry("member", 0, is_directory=True),)
        for directory, name, body in (("snap", "db", database), ("wal", _WAL_NAME, wal)):
            path = f"{DATA_DIRECTORY}/member/{directory}"
            self.directories[path] = (FileEntry(name, len(body), is_directory=False, modified_at=written_at),)
            self.files[f"{path}/{name}"] = [body]

    def add_file(self, path: str) -> None:
        """Add an empty file, and its parent directories, to the listings."""
        for child in (PurePosixPath(path), *PurePosixPath(path).parents[:-1]):
            entry = FileEntry(child.name, 0, is_directory=str(child) != path)
            self.directories[str(child.parent)] = tuple({*self.directories.get(str(child.parent), ()), entry})

    def lose_data(self) -> None:
        self._delete_etcd_files()
        self.boot()

    def _delete_etcd_files(self) -> None:
        self.etcd_log = ""
        self.directories = {path: rows for path, rows in self.directories.items() if DATA_DIRECTORY not in path}
        self.directories[DATA_DIRECTORY] = ()
        self.files = {BOOT_ID_FILE: self.files[BOOT_ID_FILE]}

    def boot(self) -> None:
        """Boot with a new boot ID. If the node has no data, etcd waits to join a cluster."""
        self.files[BOOT_ID_FILE] = [b"%08x\n" % (int(self.files[BOOT_ID_FILE][0], 16) + 1)]
        if self.directories.get(DATA_DIRECTORY):
            self.start_etcd()
        else:
            self.stop_etcd("Preparing", "Running pre state")

    def api_error(self, call: str, reason: str, detail: str) -> EtcdError:
        return EtcdError(
            f"{call} request failed: {detail}", subject=self.address, context={"reason": reason, "detail": detail}
        )

    def _start_call(self, call: str, *, is_sensitive: bool = False) -> None:
        self.calls.append(call)
        if self.is_off:
            raise MemberUnreachable("connection refused", subject=self.address)
        if self.is_blank:
            raise TlsRefused("the certificate is self-signed", subject=self.address)
        if call in self.failures:
            raise self.failures[call]
        name = call.partition(" ")[0]
        allowed = (TalosRole.ADMIN,) if is_sensitive else ROLES_BY_CALL.get(name, _READ_ROLES)
        if not set(allowed) & set(self.roles):
            needed = str(missing_role(name, self.roles, is_sensitive=is_sensitive))
            raise AccessDenied(
                f"permission denied: {name} requires the role {needed}",
                subject=self.address,
                context={"needed_role": needed},
            )

    def _inject_lost_response(self, call: str) -> None:
        if call in self.lost_responses:
            self.lost_responses.remove(call)
            raise EtcdError(f"{call} request failed: etcdserver: request timed out", subject=self.address)

    def version(self, *, deadline: float) -> TalosVersion:
        self._start_call("Version")
        return TalosVersion(self.release, mode=self.mode)

    def services(self, *, deadline: float) -> tuple[ServiceReport, ...]:
        self._start_call("ServiceList")
        return self.reports

    def etcd_status(self, *, deadline: float) -> MemberStatus:
        self._start_call("EtcdStatus")
        if self.status is None:
            raise EtcdError("no status", subject=self.address)
        return self.status

    def etcd_members(self, *, local: bool, deadline: float) -> tuple[Member, ...]:
        self._start_call("EtcdMemberList" if local else "EtcdMemberList through quorum")
        return self.members

    def etcd_alarms(self, *, deadline: float) -> tuple[Alarm, ...]:
        self._start_call("EtcdAlarmList")
        self._inject_lost_response("EtcdAlarmList")
        return self.alarms

    # Talos API name
    def resource(self, kind: ResourceKind, id: str, *, deadline: float) -> TalosResource | None:  # noqa: A002
        self._start_call(f"Get {kind.type}", is_sensitive=kind == MACHINE_CONFIG)
        return self.published.get((kind.type, id))

    def resources(self, kind: ResourceKind, *, deadline: float) -> tuple[TalosResource, ...]:
        self._start_call(f"List {kind.type}")
        return tuple(resource for (type_name, _), resource in self.published.items() if type_name == kind.type)

    def list_directory(self, path: str, *, deadline: float) -> tuple[FileEntry, ...] | None:
        self._start_call(f"List {path}")
        return self.directories.get(path)

    def mounts(self, *, deadline: float) -> tuple[MountUsage, ...]:
        self._start_call("Mounts")
        return (self.var_mount, *self.other_mounts)

    def logs(self, service: str, *, lines: int, deadline: float) -> str:
        self._start_call(f"Logs {service}")
        return self.etcd_log if service == "etcd" else ""

    def machine_config(self, *, deadline: float) -> bytes:
        resource = self.resource(MACHINE_CONFIG, "v1alpha1", deadline=deadline)
        return str(resource.spec).encode() if resource is not None else b""

    def kubeconfig(self, *, deadline: float) -> bytes:
        self._start_call("Kubeconfig")
        return b"apiVersion: v1\nkind: Config\n"

    def clock_reading(self, *, deadline: float) -> ClockReading:
        self._start_call("clock")
        return ClockReading(0.0, 0.01)

    def read_file(self, path: str, *, limit_bytes: int, deadline: float) -> bytes:
        return self._next_body(path)[:limit_bytes]

    def snapshot(self, *, stall_deadline: float, total_deadline: float) -> FakeStream:
        self._start_call("EtcdSnapshot")
        database = self.files.get(DATABASE_FILE, [b""])[0]
        return FakeStream(database + hashlib.sha256(database).digest())

    def read_stream(self, path: str, *, stall_deadline: float, total_deadline: float) -> FakeStream:
        return FakeStream(self._next_body(path))

    def _next_body(self, path: str) -> bytes:
        self._start_call("Read")
        bodies = self.files.get(path)
        if not bodies:
            raise self.api_error("Read", "not-found", f"stat {path}: no such file or directory")
        return bodies.pop(0) if len(bodies) > 1 else bodies[0]

    def upload_snapshot(self, chunks: Iterable[bytes], *, stall_deadline: float) -> None:
        self._start_call("EtcdRecover")
        self.files[UPLOAD_PATH] = [b"".join(chunks)]

    def bootstrap(self, *, recover: bool, deadline: float) -> None:
        self._start_call("Bootstrap")
        clock = self.published.get((TIME_STATUS.type, "node"))
        if clock is not None and is_time_synced(clock.spec) is False:
            raise self.api_error("Bootstrap", "not-ready", "time is not in sync yet")
        if self.directories.get(DATA_DIRECTORY):
            raise self.api_error("Bootstrap", "already-exists", "etcd data directory is not empty")
        if self.reboots_before_restoring:
            self.reboots_before_restoring -= 1
            self.boot()
        elif recover and UPLOAD_PATH not in self.files:
            self.stop_etcd("Failed", f"error verifying snapshot: stat {UPLOAD_PATH}: no such file or directory")
        else:
            self.start_etcd()
            if recover and (failure := self.restore_fails_with or _digest_error(self.files[UPLOAD_PATH][0])):
                self.stop_etcd("Failed", f"error recovering from the snapshot: {failure}")
            elif recover:
                self.on_restore()

    def reset(self, labels: Sequence[str], *, deadline: float) -> str:
        assert labels, "a reset without partition labels would wipe the entire disk"
        self._start_call("Reset")
        if self.mode == "container":
            raise self.api_error("Reset", "refused", f'failed to reset: volume "{labels[0]}" is not located')
        self.wiped_labels += labels
        if "EPHEMERAL" in labels:
            self.directories = {path: rows for path, rows in self.directories.items() if DATA_DIRECTORY in path}
        if self.data_partition in labels:
            self.lose_data()
        else:
            self.boot()
        return "actor"

    def reboot(self, *, deadline: float) -> str:
        self._start_call("Reboot")
        if self.mode == "container":
            raise self.api_error("Reboot", "not-ready", "method is not supported in container mode")
        self.boot()
        return "actor"

    def leave_cluster(self, *, deadline: float) -> None:
        self._start_call("EtcdLeaveCluster")
        if not self.reports[0].is_healthy:
            raise MemberTimeout("EtcdLeaveCluster request timed out", subject=self.address)
        if len([member for member in self.members if not member.is_learner]) < 2:
            detail = "etcdserver: re-configuration failed due to not enough started members"
            raise self.api_error("EtcdLeaveCluster", "refused", detail)
        member_id = self.status.member_id
        for peer in self.peers():
            peer.members = tuple(member for member in peer.members if member.id != member_id)
        self._delete_etcd_files()
        self.stop_etcd("Finished", "Service finished successfully")
        self._inject_lost_response("EtcdLeaveCluster")

    def remove_member(self, member_id: int, *, deadline: float) -> None:
        self._start_call("EtcdRemoveMemberByID")
        if all(member.id != member_id for member in self.members):
            detail = f"failed to remove member {member_id}: etcdserver: member not found"
            raise self.api_error("EtcdRemoveMemberByID", "not-found", detail)
        self.members = tuple(member for member in self.members if member.id != member_id)
        self._inject_lost_response("EtcdRemoveMemberByID")

    def defragment(self, *, deadline: float) -> None:
        self._start_call("EtcdDefragment")
        if self.status is not None and self.status.db_in_use_bytes is not None:
            self.status = replace(self.status, db_size_bytes=self.status.db_in_use_bytes)

    def disarm_alarms(self, *, deadline: float) -> None:
        self._start_call("EtcdAlarmDisarm")
        self.alarms = ()
        self._inject_lost_response("EtcdAlarmDisarm")

    def close(self) -> None:
        self.is_closed = True


@dataclass(frozen=True)
class FakeMaintenanceApi:
    """Implements ports.talos.MaintenanceApi for a machine that has booted a disk image."""

    node: FakeTalosNode

    def inspect(self, *, deadline: float) -> MaintenanceMachine:
        host = self.node.address.partition(":")[0]
        addresses = {host: {"address": f"{host}/16", "scope": "global"}}
        return MaintenanceMachine(host, host, TalosVersion("v1.13.9"), is_installed=True, address_specs=addresses)

    def apply_config(self, config: bytes, *, dry_run: bool, deadline: float) -> None:
        if "ApplyConfiguration" in self.node.failures:
            raise self.node.failures["ApplyConfiguration"]
        if not dry_run:
            self.node.publish(MACHINE_CONFIG, "v1alpha1", config.decode())
            self.node.is_blank = False

    def close(self) -> None:
        pass


class FakeFleet:
    """Implements ports.talos.TalosFleet. `fleet[address]` returns a node, which outlives its connections."""

    def __init__(self, count: int) -> None:
        self._nodes = {f"10.0.0.{i}:50000": FakeTalosNode(f"10.0.0.{i}:50000") for i in range(1, count + 1)}
        self.cluster_id = 7

    def raise_if_not_admin(self) -> None:
        if any(TalosRole.ADMIN not in node.roles for node in self._nodes.values()):
            raise AccessDenied(f"recovery requires a talosconfig with the {TalosRole.ADMIN} role")

    def open_maintenance(self, address: str, *, fingerprint: str | None = None) -> FakeMaintenanceApi:
        node = self.open(address)
        if node.is_off:
            raise MemberUnreachable("connection refused", subject=address)
        if not node.is_blank:
            raise TlsRefused("the node rejected the client certificate", subject=address)
        api = FakeMaintenanceApi(node)
        if fingerprint not in (None, api.inspect(deadline=1.0).fingerprint):
            raise TlsRefused("the certificate has changed", subject=address, context={"reason": "fingerprint"})
        return api

    def add(self, name: str, host: str) -> FakeTalosNode:
        """Add a control-plane node without data, which waits to join a cluster."""
        node = FakeTalosNode(f"{host}:50000", files={BOOT_ID_FILE: [b"0a1b2c3c\n"]}, peers=self._nodes.values)
        node.lose_data()
        node.reports += (ServiceReport("kubelet", "Running", True),)
        node.publish(ETCD_SPEC, "etcd", {"name": name, "advertisedAddresses": [host], "extraArgs": {}})
        node.publish(MACHINE_TYPE, "machine-type", "controlplane")
        node.publish(MACHINE_CONFIG, "v1alpha1", "machine: {type: controlplane}")
        for pod in _PODS:
            node.publish(STATIC_PODS, pod, None)
        self._nodes[node.address] = node
        return node

    @classmethod
    def healthy(cls, count: int) -> FakeFleet:
        """Return nodes with one etcd member each. The first member is the leader, and all have the same database."""
        fleet = cls(count)
        hosts = [address.partition(":")[0] for address in fleet.nodes()]
        members = tuple(
            Member(0xA0 + i, f"talos-{i + 1}", (f"https://{host}:2380",), (f"https://{host}:2379",))
            for i, host in enumerate(hosts)
        )
        for member, host in zip(members, hosts, strict=True):
            node = fleet.add(member.name, host)
            node.store_data(_DATABASE)
            node.serve(member.id, members, leader_id=members[0].id)
        return fleet

    def __getitem__(self, address: str) -> FakeTalosNode:
        return self._nodes[address]

    def nodes(self) -> Sequence[str]:
        return tuple(self._nodes)

    def open(self, address: str) -> FakeTalosNode:
        """Return the node for a Talos API address or a member URL."""
        host = urlsplit(address if "://" in address else f"//{address}").hostname
        return self._nodes[f"{host}:50000"]

    def lose_quorum(self, *powered_off: str) -> None:
        """Power off the specified nodes. The other nodes have no leader, and RPCs that require quorum time out."""
        for address, node in self._nodes.items():
            node.is_off = address in powered_off
            node.status = replace(node.status, leader_id=0) if node.status is not None else None
            for call in ("EtcdMemberList", "EtcdAlarmList"):
                node.fail(call, MemberTimeout(f"{call} request timed out"))


@dataclass(frozen=True)
class FakeTalosConnector:
    """Implements ports.etcd.EtcdConnector with the real `TalosMember` adapter over fake nodes."""

    fleet: FakeFleet

    @property
    def endpoints(self) -> Sequence[str]:
        return tuple(f"talos://{address}" for address in self.fleet.nodes())

    def connect(self, endpoint: str) -> TalosMember:
        return TalosMember(self.fleet.open(endpoint), endpoint, cluster_id=self.fleet.cluster_id)


@dataclass(frozen=True)
class FakePorts:
    """Implements ports.talos.PortProbe. Either all ports are open or all are closed."""

    listen: bool

    def is_open(self, host: str, port: int, *, deadline: float) -> ProbeResult[bool]:
        return ProbeResult(self.listen)

    def authority(self, host: str, port: int, *, deadline: float) -> ProbeResult[str]:
        return ProbeResult("aa")


class FakeTalosProbe(TalosMemberProbe):
    """The real probe, except that it does not read a talosconfig."""

    def local_certificates(self) -> ProbeResult[tuple[Certificate, ...]]:
        return NOT_PROBED


def make_talos_observer(fleet: FakeFleet, *, clock: Clock) -> ClusterObserver:
    """Return a `ClusterObserver` for the nodes."""
    probe = FakeTalosProbe(cast("TalosNodes", fleet))
    return ClusterObserver(FakeTalosConnector(fleet), probe, clock=clock, options=ObserveOptions(deadline_seconds=60.0))
