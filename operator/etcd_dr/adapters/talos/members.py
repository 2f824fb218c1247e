"""The control plane nodes of one cluster, and each of them as the etcd member that the snapshot pipeline knows.

- The talosconfig is read afresh for each connection: the one in a pod is renewed every few hours, and the old one
  expires (Talos: its controller issues certificates for six hours).
- Which nodes there are: those that the configuration names, else the talosconfig's `nodes`, else those that the member
  list has, asked for through the endpoints; else the endpoints themselves. The endpoint in a pod is a Service that any
  control plane node answers, and a VIP goes with etcd's quorum: neither is a node.
- Talos reports neither etcd's cluster id nor a revision. The first is stood in for by the cluster's Talos authority;
  the second is 0, which means "not known".
- A release that does not let our role ask for the status (os:etcd:backup before 1.9.6 and 1.10.1), or has no such call
  (before 1.5), still serves a snapshot: with `is_lenient` the status is then empty, and not an error.
- HashKV is not passed on by Talos. Where etcd's own certificates are configured, etcd is asked itself, on the same
  node; else, where that is wanted, the hash is computed from a second snapshot that this node sends.
- etcd's HTTP pages want etcd's own certificates, so of certificates only our own is known here, and of the pages what
  Talos publishes itself: the quota and the arguments of etcd.

The files of a member, which take os:admin:
- The API reads a file from its beginning only: the database, which may have gigabytes, is taken from
  a snapshot of the member instead.
- It searches nothing either, so each log file that may matter is searched here as it arrives, as far as it was written,
  and not kept: the operator has little memory, and looks at all nodes at once.
- A read that fails half-way looks like its end there (ports/control_plane.py, TalosNode), so what
  arrives is held against the file's size.
"""

from __future__ import annotations

import os
import re
import threading
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, field, replace
from functools import partial
from urllib.parse import urlsplit

import yaml

from etcd_dr import boltdb
from etcd_dr.adapters.member_probe import addresses_behind
from etcd_dr.adapters.talos.connection import NodeConnection
from etcd_dr.adapters.talos.node import GrpclibTalosNode
from etcd_dr.adapters.talos.talosconfig import (
    NodeAddress,
    TalosContext,
    authority_id,
    find_talosconfig,
    own_certificate,
    parse_address,
    read_talosconfig,
)
from etcd_dr.boltdb.single_pages import PeekFailed
from etcd_dr.config.connections import TalosSection
from etcd_dr.domain.cluster import Alarm, KeyCount, MemberList, MemberStatus
from etcd_dr.domain.database import DatabasePeek, HashKv
from etcd_dr.domain.members.member_records import V2_MARKS
from etcd_dr.domain.members.observation import NOT_ASKED, Answer, Certificate, CertificateRole, HttpProbe, MemberMetrics
from etcd_dr.domain.nodes.talos import (
    DATABASE_FILE,
    ETCD_SPEC,
    MACHINE_CONFIG,
    TalosRole,
    etcd_quota_bytes,
    started_with,
)
from etcd_dr.domain.snapshots.companions import CompanionFile, CompanionLimits, companion_name
from etcd_dr.domain.snapshots.manifest import MissingCompanion
from etcd_dr.domain.snapshots.stream import StreamCheck
from etcd_dr.domain.write_ahead_log import written_part
from etcd_dr.errors import AccessDenied, ConfigError, EtcdError, Failure
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Cancellation, Clock, raise_if_cancelled
from etcd_dr.ports.control_plane import TalosFleet, TalosNode
from etcd_dr.ports.etcd import EtcdConnector, EtcdMember, SnapshotStream
from etcd_dr.ports.machine import GatheredFiles, ScratchSpace

_MEMBER = DATABASE_FILE.removesuffix("/snap/db")
_STALL_SECONDS = 10.0
_LONGEST_MARK = max(map(len, V2_MARKS))
_DISCOVERY_SECONDS = 2.0
_COPY_STALL_SECONDS = 30.0
_CONFIG_CALL_SECONDS = 5.0
_CONFIG_PATH = "/system/state/config.yaml"  # where Talos keeps it on the STATE partition
_CONFIG_IDS = ("v1alpha1", "persistent")  # what is in force, else what lies on the disk


class TalosMemberFiles:
    """`left` returns the seconds that are left for everything together."""

    def __init__(self, node: TalosNode, *, left: Callable[[], float], cancellation: Cancellation) -> None:
        self._node = node
        self._left = left
        self._cancellation = cancellation
        self._sizes = {"snap": self._listed("snap"), "wal": self._listed("wal")}
        self.snapshots: Sequence[str] = [name for name in self._sizes["snap"] if name.endswith(".snap")]
        self.logs: Sequence[str] = [name for name in self._sizes["wal"] if name.endswith(".wal")]

    def database(self) -> DatabasePeek:
        raise PeekFailed(
            "cannot read the database: etcd is not responding, and Talos provides access only through etcd"
        )

    def read(self, name: str, *, limit_bytes: int | None = None) -> bytes:
        with closing(self._pieces(name)) as pieces:
            if name.endswith(".wal") and limit_bytes is None:
                return written_part(pieces)
            found = bytearray()
            for piece in pieces:
                found += piece
                if limit_bytes is not None and len(found) >= limit_bytes:
                    break
            del found[limit_bytes if limit_bytes is not None else len(found) :]
            return bytes(found)

    def with_marks(self, names: Sequence[str]) -> Mapping[str, int | None]:
        found: dict[str, int | None] = {}
        for name in names:
            with closing(self._pieces(name)) as pieces:
                last = _last_mark(pieces)
            if last is not None:
                found[name] = last
        return found

    def _pieces(self, name: str) -> Generator[bytes]:
        """Yield a file as it arrives. Raises EtcdError behind the last piece where that was not all."""
        directory = "wal" if name.endswith(".wal") else "snap"
        count = 0
        path = f"{_MEMBER}/{directory}/{name}"
        with (
            self._node.read_stream(path, stall_deadline=_STALL_SECONDS, total_deadline=self._left()) as stream,
            self._cancellation.on_cancel(stream.cancel),
        ):
            for chunk in stream:
                count += len(chunk.blob)
                yield chunk.blob
        size = self._sizes[directory].get(name, 0)
        if count < size:
            raise EtcdError(
                f"the download of {name} was truncated after {count} of {size} bytes",
                subject=self._node.address,
                next_step=hint("Try again. To check the node, run:", ShellCommand("etcd-dr doctor")),
            )

    def _listed(self, directory: str) -> Mapping[str, int]:
        path = f"{_MEMBER}/{directory}"
        rows = self._node.list_directory(path, deadline=self._left())
        if rows is None:
            raise EtcdError(
                f"{path} does not exist",
                subject=self._node.address,
                next_step=hint("Check the state of etcd on this node:", ShellCommand("etcd-dr doctor")),
            )
        return {row.name.rpartition("/")[2]: row.size_bytes for row in rows}


def _last_mark(pieces: Iterable[bytes]) -> int | None:
    """Return the offset of the last mark of a v2 request in what was written of a log file, None where it has none.

    A record begins with 8 bytes: its length, and in the last one how it is padded (wal/encoder.go).
    Without a length there is no record.
    """
    last: int | None = None
    held, begin, record = b"", 0, 0  # the latter are offsets in the file: of what is held, and of the next record
    for piece in pieces:
        held += piece
        at = max(map(held.rfind, V2_MARKS))
        last = begin + at if at >= 0 else last
        while record + 8 <= begin + len(held):
            at = record - begin
            size = int.from_bytes(held[at : at + 7], "little")
            padding = held[at + 7]
            if not size:
                return last
            record += 8 + size + (padding & 7 if padding >> 7 else 0)
        done = max(0, min(record - begin, len(held) - _LONGEST_MARK + 1))
        held = held[done:]
        begin = begin + done
    return last


@dataclass(slots=True)
class _SharedConnection:
    connection: NodeConnection
    users: set[object] = field(default_factory=set)


class TalosNodes:
    """Implements ports.control_plane.TalosFleet. `shares`: whoever opens a node that is open already
    gets the same connection."""

    def __init__(
        self,
        section: TalosSection,
        *,
        clock: Clock,
        environment: Mapping[str, str] = os.environ,
        shares: bool = False,
    ) -> None:
        self._section = section
        self._clock = clock
        self._environment = environment
        self._shares = shares
        self._shared: dict[NodeAddress, _SharedConnection] = {}
        self._lock = threading.Lock()

    def cluster_id(self) -> int:
        """Return what stands for the cluster where etcd's own id is not known. Raises ConfigError."""
        return authority_id(self.context())

    def raise_if_not_admin(self) -> None:
        """Raise AccessDenied unless the talosconfig has the role that a recovery needs. Raises ConfigError."""
        context = self.context()
        if TalosRole.ADMIN not in own_certificate(context).roles:
            raise AccessDenied(
                f"recovery requires a talosconfig with the {TalosRole.ADMIN} role",
                subject=context.origin,
                next_step="Use --talosconfig FILE to specify a talosconfig with that role.",
            )

    def nodes(self) -> Sequence[str]:
        context = self.context()
        named = self._section.nodes or context.nodes or self._discovered(context) or context.endpoints
        if not named:
            raise ConfigError(
                f"talosconfig context {context.name!r} has no nodes or endpoints",
                subject=context.origin,
                next_step="Specify the control-plane nodes with --nodes IP,IP,IP, or set talos.nodes in the "
                "configuration.",
            )
        return tuple(dict.fromkeys(self.shown(text) for text in named))

    def open(self, address: str) -> GrpclibTalosNode:
        node = parse_address(address)
        if not self._shares:
            return GrpclibTalosNode(self._connect(node))
        with self._lock:
            shared = self._shared.get(node)
            if shared is None or not shared.users:
                shared = self._shared[node] = _SharedConnection(self._connect(node))
            user = object()
            shared.users.add(user)
        return GrpclibTalosNode(shared.connection, leave=partial(self._leave, shared, user))

    def _connect(self, node: NodeAddress) -> NodeConnection:
        context = self.context()
        if not self._section.forward or not context.endpoints:
            return NodeConnection(node, context, clock=self._clock)
        endpoints = map(parse_address, context.endpoints)
        first, *others = [replace(endpoint, forward_to=node.host) for endpoint in endpoints]
        return NodeConnection(first, context, clock=self._clock, others=others)

    def _leave(self, shared: _SharedConnection, user: object) -> None:
        """Close the connection with its last user; safe to call twice."""
        with self._lock:
            is_last = shared.users == {user}
            shared.users.discard(user)
        if is_last:
            shared.connection.close()

    def shown(self, text: str) -> str:
        """Return an address in the form that names the node everywhere. Raises ConfigError."""
        address = parse_address(text)
        return address.host if self._section.forward else str(address)

    def context(self) -> TalosContext:
        """Return the talosconfig as it is now. Raises ConfigError."""
        found = find_talosconfig(self._environment, named=self._section.config_file)
        return read_talosconfig(found, context=self._section.context)

    def _discovered(self, context: TalosContext) -> tuple[str, ...]:
        """Return the hosts of the members' client URLs, or nothing where no endpoint answers now.

        All endpoints are asked at once, because without etcd each of them is silent until its deadline.
        """
        deadline = min(self._section.request_timeout.total_seconds(), _DISCOVERY_SECONDS)

        def members_by(endpoint: str) -> tuple[str, ...]:
            connection = NodeConnection(parse_address(endpoint), context, clock=self._clock)
            with closing(GrpclibTalosNode(connection)) as node:
                try:
                    members = node.etcd_members(local=True, deadline=deadline)
                except EtcdError:
                    return ()
            hosts = (urlsplit(url).hostname for member in members for url in member.client_urls[:1])
            return tuple(host for host in hosts if host)

        if not context.endpoints:
            return ()
        with ThreadPoolExecutor(len(context.endpoints), thread_name_prefix="discover") as pool:
            return next((found for found in pool.map(members_by, context.endpoints) if found), ())


@dataclass(frozen=True, slots=True)
class TalosConnector:
    """Implements ports.etcd.EtcdConnector. Endpoints are nodes, written as `talos://10.0.0.2:50000`.

    `etcd` reaches the same members by etcd's own API, where its certificates are configured. With `scratch`, a node's
    HashKV is computed from a second snapshot of it. `is_lenient`: for snapshots, a node whose status our role may not
    ask is good enough.
    """

    fleet: TalosNodes
    etcd: EtcdConnector | None = None
    scratch: ScratchSpace | None = None
    is_lenient: bool = False

    @property
    def endpoints(self) -> Sequence[str]:
        return tuple(f"talos://{node}" for node in self.fleet.nodes())

    def connect(self, endpoint: str) -> TalosMember:
        node = self.fleet.open(endpoint)
        cluster_id = self.fleet.cluster_id()
        etcd = None
        if self.etcd is not None:
            host = parse_address(endpoint).host
            same = next((url for url in self.etcd.endpoints if urlsplit(url).hostname == host), None)
            etcd = self.etcd.connect(same) if same is not None else None
        return TalosMember(node, endpoint, cluster_id, etcd, self.scratch, self.is_lenient)


@dataclass(frozen=True, slots=True)
class TalosMember:
    """Implements ports.etcd.EtcdMember over one node, which it owns, and over etcd's own API on it, if configured."""

    node: TalosNode
    endpoint: str
    cluster_id: int
    etcd: EtcdMember | None = None
    scratch: ScratchSpace | None = None
    is_lenient: bool = False

    def pin(self, member_id: int | None) -> None:
        """Do nothing, because the endpoint is the address of one node."""

    def status(self, *, deadline: float) -> MemberStatus:
        try:
            status = self.node.etcd_status(deadline=deadline)
        except EtcdError as error:
            if not self.is_lenient or not _may_not_ask(error):
                raise
            status = MemberStatus(
                0, 0, 0, 0, 0, 0, 0, version="", db_size_bytes=0, db_in_use_bytes=None, is_learner=False
            )
        if self.etcd is not None:
            status = replace(status, revision=self.etcd.status(deadline=deadline).revision)
        return replace(status, cluster_id=self.cluster_id)

    def member_list(self, *, linearizable: bool, deadline: float) -> MemberList:
        try:
            members = self.node.etcd_members(local=not linearizable, deadline=deadline)
        except EtcdError:
            # Talos asks its own etcd, but linearizably: without quorum there is no list, and still a snapshot.
            if not self.is_lenient or linearizable:
                raise
            members = ()
        return MemberList(self.cluster_id, members)

    def alarms(self, *, deadline: float) -> tuple[Alarm, ...]:
        return self.node.etcd_alarms(deadline=deadline)

    def hash_kv(self, *, revision: int, deadline: float) -> HashKv:
        if self.etcd is not None:
            return self.etcd.hash_kv(revision=revision, deadline=deadline)
        if self.scratch is None:
            next_step = (
                "Configure etcd client certificates in addition to the `talos` section, or enable talos.compare_copies."
            )
            raise self._not_served("HashKV is not available through the Talos API", next_step, call="HashKV")
        check = StreamCheck(subject=self.endpoint)
        with (
            self.scratch.create(expected_bytes=0) as file,
            self.node.snapshot(stall_deadline=min(deadline, _COPY_STALL_SECONDS), total_deadline=deadline) as stream,
        ):
            for chunk in stream:
                data = check.admit(chunk.blob, chunk.remaining_bytes)
                if data:
                    check.digest(data)
                    file.append(data)
            check.finish()
            return boltdb.hash_kv(file.path, revision=revision or None, workers=1)

    def read(self, *, linearizable: bool, deadline: float) -> int:
        """Talos reports no revision: the member list through quorum proves that there is one, and 0 is returned.

        This node's own etcd is asked, which reads its list linearizably (etcd: clientv3, MemberList): it has applied
        what the quorum had. The list of any other member would leave it as far behind as it was.
        """
        if self.etcd is not None:
            return self.etcd.read(linearizable=linearizable, deadline=deadline)
        try:
            self.node.etcd_members(local=True, deadline=deadline)
        except AccessDenied as error:
            if not self.is_lenient or not _may_not_ask(error):
                raise
            message = "cannot check quorum: permission denied for the client certificate's Talos role"
            raise self._not_served(message, error.next_step, call="EtcdMemberList", reason="role") from error
        return 0

    def count_keys(self, *, prefix: bytes = b"", deadline: float) -> KeyCount:
        return self._reader().count_keys(prefix=prefix, deadline=deadline)

    def first_key(self, *, since: bytes, deadline: float) -> bytes | None:
        return self._reader().first_key(since=since, deadline=deadline)

    def _reader(self) -> EtcdMember:
        if self.etcd is None:
            next_step = (
                "To count keys between snapshots, configure etcd client certificates in addition to the `talos` "
                "section."
            )
            raise self._not_served("cannot count keys through the Talos API", next_step, call="Range")
        return self.etcd

    def snapshot(self, *, stall_deadline: float, total_deadline: float) -> SnapshotStream:
        return self.node.snapshot(stall_deadline=stall_deadline, total_deadline=total_deadline)

    def close(self) -> None:
        self.node.close()
        if self.etcd is not None:
            self.etcd.close()

    def _not_served(self, message: str, next_step: str, *, call: str, reason: str = "not-passed-on") -> EtcdError:
        return EtcdError(message, subject=self.endpoint, next_step=next_step, context={"call": call, "reason": reason})


def _may_not_ask(error: EtcdError) -> bool:
    """Tell whether the call is one that this role or this release does not have: no fault of the member."""
    return error.context.get("reason") in ("role", "unimplemented")


@dataclass(frozen=True, slots=True)
class TalosMemberProbe:
    """Implements ports.etcd.MemberProbe. What etcd's pages would tell is known as far as Talos publishes it."""

    fleet: TalosNodes

    def visit(self, url: str, *, deadline: float) -> HttpProbe:
        """Return the quota and the arguments that Talos starts etcd with; nothing where it does not answer."""
        try:
            with closing(self.fleet.open(url)) as node:
                found = node.resource(ETCD_SPEC, "etcd", deadline=deadline)
        except (EtcdError, ConfigError):
            return HttpProbe()
        if found is None:
            return HttpProbe()
        metrics = MemberMetrics(db_quota_bytes=float(etcd_quota_bytes(found.spec)))
        return HttpProbe(metrics=Answer(metrics), command_line=Answer(started_with(found.spec)))

    def certificate(self, url: str, *, role: CertificateRole, deadline: float) -> Answer[Certificate]:  # noqa: ARG002
        return NOT_ASKED

    def addresses(self, url: str) -> tuple[str, ...]:
        return addresses_behind(url)

    def own_certificates(self) -> Answer[tuple[Certificate, ...]]:
        try:
            return Answer((own_certificate(self.fleet.context()).certificate,))
        except ConfigError as error:
            return Answer.failed(Failure.of(error))


@dataclass(frozen=True, slots=True)
class MachineConfigs:
    """Implements ports.machine.CompanionSource: the machine configuration of every node, as it was submitted.

    A new machine needs it to become the old one. It holds the cluster's secrets, so Talos gives it to os:admin only.
    """

    fleet: TalosFleet

    def gather(self, *, limits: CompanionLimits, cancellation: Cancellation) -> GatheredFiles:
        files: list[CompanionFile] = []
        missing: list[MissingCompanion] = []
        left = limits.total_bytes
        try:
            addresses = self.fleet.nodes()
        except (EtcdError, ConfigError) as error:
            return GatheredFiles(missing=(MissingCompanion(name=f"talos{_CONFIG_PATH}", reason=error.message),))
        for address in addresses:
            raise_if_cancelled(cancellation)
            body = b""
            reason = "the node has no machine configuration"
            try:
                body = _machine_config(self.fleet, address)
            except (EtcdError, ConfigError) as error:
                reason = error.message
            if body and (len(body) > left or len(files) >= limits.files):
                body = b""
                reason = "the size or count limit for companion files was exceeded"
            host = _host_of(address)
            if body:
                files.append(CompanionFile(companion_name(host, _CONFIG_PATH), 0o600, body))
                left -= len(body)
            else:
                missing.append(MissingCompanion(name=f"{host}{_CONFIG_PATH}", reason=reason))
        return GatheredFiles(tuple(files), tuple(missing))


def _host_of(address: str) -> str:
    """Return the node's address as companions name where they are from: its host, `:` of IPv6 written `-`."""
    host = address.rpartition(":")[0] if address.count(":") == 1 or address.startswith("[") else address
    return re.sub(r"[^A-Za-z0-9._-]", "-", host.strip("[]"))


def _machine_config(fleet: TalosFleet, address: str) -> bytes:
    """Return the YAML as it was submitted, or as the node shows it where it does not give the original (1.1)."""
    with closing(fleet.open(address)) as node:
        for resource_id in _CONFIG_IDS:
            found = node.resource(MACHINE_CONFIG, resource_id, deadline=_CONFIG_CALL_SECONDS)
            if found is not None:
                text = yaml.safe_dump(found.spec, sort_keys=False) if isinstance(found.spec, dict) else found.spec
                return found.body or (text.encode() if isinstance(text, str) else b"")
    return b""
