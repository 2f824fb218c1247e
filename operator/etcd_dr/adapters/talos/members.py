"""Access to a Talos cluster's control-plane nodes, and to their etcd members through the Talos API.

- The talosconfig is reread for each connection, because the certificates that Talos issues to pods expire after six
  hours.
- Talos reports neither etcd's cluster ID nor its revision. A hash of the Talos CA replaces the cluster ID, and revision
  0 means unknown.
- Talos does not expose HashKV. If etcd client certificates are configured, etcd is queried directly on the same node.
  Otherwise, the hash can be computed from a second snapshot of that node.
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
_CONFIG_PATH = "/system/state/config.yaml"  # the path on the STATE partition
_CONFIG_IDS = ("v1alpha1", "persistent")  # the active configuration, then the one stored on disk


class TalosMemberFiles:
    """Reads a member's data directory through the Talos API, which requires the os:admin role.

    The API cannot seek, so the database, which may be several gigabytes, must be read from a snapshot instead. WAL
    files are searched while they are streamed, because the operator has little memory and checks all nodes at once.

    `remaining_seconds` returns the time left for all operations combined.
    """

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
        with closing(self._pieces(name)) as chunks:
            if name.endswith(".wal") and limit_bytes is None:
                return written_part(chunks)
            content = bytearray()
            for chunk in chunks:
                content += chunk
                if limit_bytes is not None and len(content) >= limit_bytes:
                    break
            if limit_bytes is not None:
                del content[limit_bytes:]
            return bytes(content)

    def with_marks(self, names: Sequence[str]) -> Mapping[str, int | None]:
        offsets: dict[str, int | None] = {}
        for name in names:
            with closing(self._pieces(name)) as chunks:
                offset = _last_mark(chunks)
            if offset is not None:
                offsets[name] = offset
        return offsets

    def _pieces(self, name: str) -> Generator[bytes]:
        """Yield the chunks of a file, then raise EtcdError if the download was truncated.

        Talos reports a failed read as a normal end of file (see `TalosNode`), so the size is checked against the
        directory listing.
        """
        directory = "wal" if name.endswith(".wal") else "snap"
        received_bytes = 0
        path = f"{_MEMBER}/{directory}/{name}"
        with (
            self._node.read_stream(path, stall_deadline=_STALL_SECONDS, total_deadline=self._left()) as stream,
            self._cancellation.on_cancel(stream.cancel),
        ):
            for chunk in stream:
                received_bytes += len(chunk.blob)
                yield chunk.blob
        size = self._sizes[directory].get(name, 0)
        if received_bytes < size:
            raise EtcdError(
                f"the download of {name} was truncated after {received_bytes} of {size} bytes",
                subject=self._node.address,
                next_step=hint("Try again. To check the node, run:", ShellCommand("etcd-dr doctor")),
            )

    def _listed(self, directory: str) -> Mapping[str, int]:
        path = f"{_MEMBER}/{directory}"
        entries = self._node.list_directory(path, deadline=self._left())
        if entries is None:
            raise EtcdError(
                f"{path} does not exist",
                subject=self._node.address,
                next_step=hint("Check the state of etcd on this node:", ShellCommand("etcd-dr doctor")),
            )
        return {entry.name.rpartition("/")[2]: entry.size_bytes for entry in entries}


def _last_mark(chunks: Iterable[bytes]) -> int | None:
    """Return the offset of the last v2 request marker in the written part of a WAL file, or None if it has no marker.

    Each record has an 8-byte header with a 7-byte length and a byte that encodes the padding (wal/encoder.go). A length
    of zero marks the end of the written part.
    """
    marker_offset: int | None = None
    buffer = b""
    buffer_offset = 0
    record_offset = 0
    for chunk in chunks:
        buffer += chunk
        index = max(map(buffer.rfind, V2_MARKS))
        if index >= 0:
            marker_offset = buffer_offset + index

        while record_offset + 8 <= buffer_offset + len(buffer):
            index = record_offset - buffer_offset
            size = int.from_bytes(buffer[index : index + 7], "little")
            padding = buffer[index + 7]
            if not size:
                return marker_offset
            record_offset += 8 + size + (padding & 7 if padding >> 7 else 0)

        # Keep any header or marker that may continue in the next chunk.
        consumed = max(0, min(record_offset - buffer_offset, len(buffer) - _LONGEST_MARK + 1))
        buffer = buffer[consumed:]
        buffer_offset += consumed
    return marker_offset


@dataclass(slots=True)
class _SharedConnection:
    connection: NodeConnection
    users: set[object] = field(default_factory=set)


class TalosNodes:
    """A `TalosFleet` implementation that connects to nodes with a talosconfig.

    If `share_connections` is set, opening a node that is already open reuses its connection.
    """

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
        """Return a substitute for etcd's cluster ID. Raises ConfigError if the talosconfig is invalid."""
        return authority_id(self.context())

    def raise_if_not_admin(self) -> None:
        """Raise AccessDenied unless the talosconfig has the os:admin role, or ConfigError if it is invalid."""
        context = self.context()
        if TalosRole.ADMIN not in own_certificate(context).roles:
            raise AccessDenied(
                f"recovery requires a talosconfig with the {TalosRole.ADMIN} role",
                subject=context.origin,
                next_step="Use --talosconfig FILE to specify a talosconfig with that role.",
            )

    def nodes(self) -> Sequence[str]:
        """Return the node addresses from the configuration, the talosconfig or etcd's member list, in that order.

        The talosconfig's endpoints are the last resort, because an endpoint may be a Service in front of several nodes,
        or a VIP that disappears when etcd loses quorum.
        """
        context = self.context()
        addresses = self._section.nodes or context.nodes or self._discovered(context) or context.endpoints
        if not addresses:
            raise ConfigError(
                f"talosconfig context {context.name!r} has no nodes or endpoints",
                subject=context.origin,
                next_step="Specify the control-plane nodes with --nodes IP,IP,IP, or set talos.nodes in the "
                "configuration.",
            )
        return tuple(dict.fromkeys(self.shown(text) for text in addresses))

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
        """Release a shared connection, and close it if this was its last user. This method is idempotent."""
        with self._lock:
            is_last = shared.users == {user}
            shared.users.discard(user)
        if is_last:
            shared.connection.close()

    def shown(self, text: str) -> str:
        """Return the canonical form of a node address. Raises ConfigError if it is invalid."""
        address = parse_address(text)
        return address.host if self._section.forward else str(address)

    def context(self) -> TalosContext:
        """Read the talosconfig context from disk. Raises ConfigError if it is missing or invalid."""
        path = find_talosconfig(self._environment, named=self._section.config_file)
        return read_talosconfig(path, context=self._section.context)

    def _discovered(self, context: TalosContext) -> tuple[str, ...]:
        """Return the hosts of the members' client URLs, or an empty tuple if no endpoint responds.

        The endpoints are queried in parallel, because each request hangs until its timeout if etcd is down.
        """
        deadline = min(self._section.request_timeout.total_seconds(), _DISCOVERY_SECONDS)

        def query_hosts(endpoint: str) -> tuple[str, ...]:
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
            return next((hosts for hosts in pool.map(query_hosts, context.endpoints) if hosts), ())


@dataclass(frozen=True, slots=True)
class TalosConnector:
    """An `EtcdConnector` whose endpoints are Talos nodes, such as `talos://10.0.0.2:50000`.

    `etcd` connects to the same members directly, if etcd client certificates are configured. `scratch` enables
    computing HashKV from a second snapshot.

    If `is_lenient` is set, an unavailable status call results in an empty status, so that snapshots still work. Talos
    before 1.5 has no such call, and versions before 1.9.6 and 1.10.1 deny it to the os:etcd:backup role.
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
            etcd_url = next((url for url in self.etcd.endpoints if urlsplit(url).hostname == host), None)
            etcd = self.etcd.connect(etcd_url) if etcd_url is not None else None
        return TalosMember(node, endpoint, cluster_id, etcd, self.scratch, self.is_lenient)


@dataclass(frozen=True, slots=True)
class TalosMember:
    """An `EtcdMember` that uses a node's Talos API and, if configured, its etcd API. It owns both connections."""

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
            # Even a local query is linearizable in Talos, so it fails without quorum. A snapshot is still possible.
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
        """Perform a read and return the revision, or 0 if only the Talos API is available.

        Through Talos, this lists the members on the node's own etcd. That read is linearizable (etcd: clientv3,
        MemberList), so it confirms that the cluster has quorum and that this member has caught up.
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
    """Return whether a call failed because of a missing role or an old Talos version, not a faulty member."""
    return error.context.get("reason") in ("role", "unimplemented")


@dataclass(frozen=True, slots=True)
class TalosMemberProbe:
    """A `MemberProbe` that is limited to the information that Talos publishes.

    etcd's HTTP endpoints require etcd client certificates, so only the quota, the arguments and the Talos client
    certificate are available.
    """

    fleet: TalosNodes

    def visit(self, url: str, *, deadline: float) -> HttpProbe:
        """Return etcd's quota and command-line arguments, or an empty result if Talos does not provide them."""
        try:
            with closing(self.fleet.open(url)) as node:
                resource = node.resource(ETCD_SPEC, "etcd", deadline=deadline)
        except (EtcdError, ConfigError):
            return HttpProbe()
        if resource is None:
            return HttpProbe()
        metrics = MemberMetrics(db_quota_bytes=float(etcd_quota_bytes(resource.spec)))
        return HttpProbe(metrics=Answer(metrics), command_line=Answer(started_with(resource.spec)))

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
    """A `CompanionSource` that collects the original machine configuration of every Talos node.

    The configuration is needed to replace a node. It contains the cluster's secrets, so reading it requires os:admin.
    """

    fleet: TalosFleet

    def gather(self, *, limits: CompanionLimits, cancellation: Cancellation) -> GatheredFiles:
        files: list[CompanionFile] = []
        missing: list[MissingCompanion] = []
        remaining_bytes = limits.total_bytes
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
            if body and (len(body) > remaining_bytes or len(files) >= limits.files):
                body = b""
                reason = "the size or count limit for companion files was exceeded"
            host = _host_of(address)
            if body:
                files.append(CompanionFile(companion_name(host, _CONFIG_PATH), 0o600, body))
                remaining_bytes -= len(body)
            else:
                missing.append(MissingCompanion(name=f"{host}{_CONFIG_PATH}", reason=reason))
        return GatheredFiles(tuple(files), tuple(missing))


def _host_of(address: str) -> str:
    """Return the host of an address for use in a companion file name. IPv6 colons become hyphens."""
    host = address.rpartition(":")[0] if address.count(":") == 1 or address.startswith("[") else address
    return re.sub(r"[^A-Za-z0-9._-]", "-", host.strip("[]"))


def _machine_config(fleet: TalosFleet, address: str) -> bytes:
    """Return a node's machine configuration as submitted, or reserialized if the original is unavailable (Talos
    1.1).
    """
    with closing(fleet.open(address)) as node:
        for resource_id in _CONFIG_IDS:
            resource = node.resource(MACHINE_CONFIG, resource_id, deadline=_CONFIG_CALL_SECONDS)
            if resource is not None:
                text = (
                    yaml.safe_dump(resource.spec, sort_keys=False) if isinstance(resource.spec, dict) else resource.spec
                )
                return resource.body or (text.encode() if isinstance(text, str) else b"")
    return b""
