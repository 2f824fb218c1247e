"""Talos API calls for one node, with responses converted to domain types."""

from __future__ import annotations

import asyncio
import io
import re
import secrets
import tarfile
import zlib
from collections.abc import Callable, Iterable, Sequence
from datetime import UTC, datetime
from typing import Any

import yaml
from grpclib.client import Channel
from grpclib.const import Status
from grpclib.exceptions import StreamTerminatedError
from h2.exceptions import ProtocolError

from etcd_dr.adapters.talos.connection import CLOCK_SKEW_HINT, NodeConnection
from etcd_dr.adapters.talos.proto import common_pb2, machine_grpc, machine_pb2, state_grpc, state_pb2
from etcd_dr.adapters.talos.stream import TalosStream
from etcd_dr.domain.cluster import Alarm, Member, MemberStatus
from etcd_dr.domain.members.observation import ClockReading
from etcd_dr.domain.snapshots.limits import UNLIMITED_SECONDS
from etcd_dr.domain.talos.advice import talosctl
from etcd_dr.domain.talos.node_state import (
    MACHINE_CONFIG,
    FileEntry,
    MountUsage,
    ResourceKind,
    ServiceEvent,
    ServiceReport,
    TalosResource,
    TalosVersion,
)
from etcd_dr.domain.text import collapse_whitespace
from etcd_dr.domain.yaml_loader import load_yaml
from etcd_dr.errors import AccessDenied, EtcdError, MemberTimeout
from etcd_dr.hints import ShellCommand, hint

NONCE_KEY = "etcd-dr-call"
CLOCK_LOG_SERVICES = ("machined", "apid")
CLOCK_LOG_LINES = 300
"""The number of log lines to search for the request that is used to read a node's clock.

The limit is high because Talos logs three lines per API call, and `etcd-dr doctor` makes dozens of calls at once.
"""

_LOG_TIMESTAMP = re.compile(r"(\d{4}/\d\d/\d\d \d\d:\d\d:\d\d)(\.\d{1,6})?")
_UPLOAD_MESSAGE_BYTES = 64 << 10
_FLUSH_TIMEOUT_FACTOR = 10  # Talos syncs the entire upload to disk before it responds.
_MAX_MESSAGE_LENGTH = 300
_MAX_KUBECONFIG_BYTES = 1 << 20
_MAX_LOG_BYTES = 2 << 20  # twice the node's log buffer (runtime/logging/circular.go), so no new line is lost
_EMPTY_REQUEST = common_pb2.Nothing()
_ACCEPT_REDACTION = {"x-talos-dev-redact": "accept"}
"""Lets os:reader read the resources that Talos 1.15 made sensitive, such as StaticPods (machinery/redactable/mode.go)."""


def parse_clock_reading(log: str, nonce: str, *, sent_at: float, received_at: float) -> ClockReading | None:
    """Return the node's time from the log line that contains `nonce`, or None if no timestamp is found.

    Talos writes log timestamps in UTC. `sent_at` and `received_at` are Unix timestamps from this machine's clock.
    """
    for line in reversed(log.splitlines()):
        prefix, marker, _ = line.partition(f"{NONCE_KEY}={nonce}")
        match = _LOG_TIMESTAMP.search(prefix) if marker else None
        if match is not None:
            try:
                second = datetime.strptime(match[1], "%Y/%m/%d %H:%M:%S").replace(tzinfo=UTC).timestamp()
            except ValueError:
                return None
            fraction = match[2] or ""
            return ClockReading.between(
                second + float(fraction or 0),
                requested_at=sent_at,
                responded_at=received_at,
                unit_seconds=10.0 ** -max(0, len(fraction) - 1),
            )
    return None


class GrpclibTalosNode:
    """A `TalosAdmin` that uses one gRPC connection.

    If `release` is given, `close` calls it instead of closing the connection.
    """

    def __init__(self, connection: NodeConnection, *, release: Callable[[], None] | None = None) -> None:
        self._connection = connection
        self._release = release or connection.close

    @property
    def address(self) -> str:
        return str(self._connection)

    @property
    def _host(self) -> str:
        return self._connection.address.forward_to or self._connection.address.host

    def version(self, *, deadline: float) -> TalosVersion:
        response = self._call_machine("Version", _EMPTY_REQUEST, deadline)
        return TalosVersion(response.version.tag, response.platform.mode)

    def services(self, *, deadline: float) -> tuple[ServiceReport, ...]:
        return tuple(
            _to_service_report(row) for row in self._call_machine("ServiceList", _EMPTY_REQUEST, deadline).services
        )

    def etcd_status(self, *, deadline: float) -> MemberStatus:
        response: machine_pb2.EtcdMemberStatus = self._call_machine(
            "EtcdStatus", _EMPTY_REQUEST, deadline
        ).member_status
        return MemberStatus(
            cluster_id=0,
            member_id=response.member_id,
            revision=0,
            raft_term=response.raft_term,
            raft_index=response.raft_index,
            raft_applied_index=response.raft_applied_index,
            leader_id=response.leader,
            version=response.protocol_version,  # despite its name, this is the etcd version
            db_size_bytes=response.db_size,
            db_in_use_bytes=response.db_size_in_use or None,
            is_learner=response.is_learner,
            errors=tuple(response.errors),
            storage_version=response.storage_version or None,
        )

    def etcd_members(self, *, local: bool, deadline: float) -> tuple[Member, ...]:
        request = machine_pb2.EtcdMemberListRequest(query_local=local)
        rows = (
            Member(
                id=row.id,
                name=row.hostname,
                peer_urls=tuple(row.peer_urls),
                client_urls=tuple(row.client_urls),
                is_learner=row.is_learner,
            )
            for row in self._call_machine("EtcdMemberList", request, deadline).members
        )
        return tuple(sorted(rows, key=lambda member: member.id))

    def etcd_alarms(self, *, deadline: float) -> tuple[Alarm, ...]:
        kinds = {number: name for name, number in machine_pb2.EtcdMemberAlarm.AlarmType.items()}
        rows = self._call_machine("EtcdAlarmList", _EMPTY_REQUEST, deadline).member_alarms
        return tuple(Alarm(row.member_id, kinds.get(row.alarm, f"UNKNOWN-{row.alarm}")) for row in rows)

    # Talos term
    def resource(self, kind: ResourceKind, id: str, *, deadline: float) -> TalosResource | None:  # noqa: A002
        request = state_pb2.GetRequest(namespace=kind.namespace, type=kind.type, id=id)
        try:
            return _to_resource(kind, self._call_state("Get", kind, request, deadline).resource)
        except EtcdError as error:
            if error.context.get("grpc_status") == Status.NOT_FOUND.name or _is_unknown_type(error):
                return None
            raise

    def resources(self, kind: ResourceKind, *, deadline: float) -> tuple[TalosResource, ...]:
        request = state_pb2.ListRequest(namespace=kind.namespace, type=kind.type)
        try:
            return tuple(_to_resource(kind, row.resource) for row in self._call_state("List", kind, request, deadline))
        except EtcdError as error:
            if _is_unknown_type(error):
                return ()
            raise

    def list_directory(self, path: str, *, deadline: float) -> tuple[FileEntry, ...] | None:
        request = machine_pb2.ListRequest(root=path, recursion_depth=1)
        try:
            rows = [
                _to_file_entry(row) for row in self._call(machine_grpc.MachineServiceStub, "List", request, deadline)
            ]
        except EtcdError as error:
            if "no such file or directory" in str(error.context.get("detail", "")):
                return None
            raise
        return tuple(row for row in rows if row.name not in ("", ".", path))

    def mounts(self, *, deadline: float) -> tuple[MountUsage, ...]:
        rows = self._call_machine("Mounts", _EMPTY_REQUEST, deadline).stats
        return tuple(MountUsage(row.mounted_on, row.size, row.available, row.filesystem) for row in rows)

    def logs(self, service: str, *, lines: int, deadline: float) -> str:
        request = machine_pb2.LogsRequest(namespace="system", id=service, tail_lines=lines)
        return self._collect("Logs", request, limit_bytes=_MAX_LOG_BYTES, deadline=deadline).decode("utf-8", "replace")

    def machine_config(self, *, deadline: float) -> bytes:
        for resource_id in ("v1alpha1", "persistent"):  # The active configuration, then the one on disk.
            if (resource := self.resource(MACHINE_CONFIG, resource_id, deadline=deadline)) is not None:
                # Talos 1.1 does not keep the original text.
                text = (
                    yaml.safe_dump(resource.spec, sort_keys=False) if isinstance(resource.spec, dict) else resource.spec
                )
                return resource.body or (text.encode() if isinstance(text, str) else b"")
        return b""

    def kubeconfig(self, *, deadline: float) -> bytes:
        compressed = self._collect("Kubeconfig", _EMPTY_REQUEST, limit_bytes=_MAX_KUBECONFIG_BYTES, deadline=deadline)
        try:
            return extract_kubeconfig(compressed)
        except ValueError as error:
            raise EtcdError(
                f"Kubeconfig request failed: {error}",
                subject=self.address,
                next_step=hint(
                    "Check whether talosctl can download the kubeconfig:",
                    ShellCommand(talosctl(self._host, "kubeconfig", "NEW-FILE")),
                ),
            ) from error

    def clock_reading(self, *, deadline: float) -> ClockReading:
        """Read the node's clock by sending a test request and finding its timestamp in the node's log.

        The Talos time API is not used, because it queries a time server and fails if none is reachable. On a node
        without time synchronization, that API would contact the default server on the internet (v1alpha1_time.go).

        The machined service logs each request before it responds (pkg/grpc/middleware/log), so the timestamp is taken
        during the round trip. Since Talos 1.5, the timestamp has microsecond precision (siderolabs/talos#7491). On
        older versions, apid's log is used instead, although its entries can be delayed. The request carries a nonce
        that distinguishes it from other requests, including any that were logged before the clock was changed.
        """
        clock = self._connection.clock
        nonce = secrets.token_hex(8)
        expires_at = clock.monotonic() + deadline
        # Read the monotonic clock first, so that any delay after reading the wall clock counts as round-trip time.
        started_at = clock.monotonic()
        sent_at = clock.now().timestamp()
        self._call(
            machine_grpc.MachineServiceStub, "Version", _EMPTY_REQUEST, deadline, extra_metadata={NONCE_KEY: nonce}
        )
        received_at = sent_at + clock.monotonic() - started_at
        for service in CLOCK_LOG_SERVICES:
            log = self.logs(service, lines=CLOCK_LOG_LINES, deadline=max(0.0, expires_at - clock.monotonic()))
            reading = parse_clock_reading(log, nonce, sent_at=sent_at, received_at=received_at)
            if reading is not None:
                return reading
        host = f"[{self._host}]" if ":" in self._host else self._host
        raise EtcdError(
            "cannot determine the node's time: no timestamp found for the test request in the node's logs",
            subject=self.address,
            next_step=CLOCK_SKEW_HINT.replace("NODE", host),
        )

    def read_file(self, path: str, *, limit_bytes: int, deadline: float) -> bytes:
        return self._collect("Read", machine_pb2.ReadRequest(path=path), limit_bytes=limit_bytes, deadline=deadline)

    def snapshot(self, *, stall_deadline: float, total_deadline: float) -> TalosStream:
        return self._stream("EtcdSnapshot", machine_pb2.EtcdSnapshotRequest(), stall_deadline, total_deadline)

    def read_stream(self, path: str, *, stall_deadline: float, total_deadline: float) -> TalosStream:
        return self._stream("Read", machine_pb2.ReadRequest(path=path), stall_deadline, total_deadline)

    def upload_snapshot(self, chunks: Iterable[bytes], *, stall_deadline: float) -> None:
        # These messages are large enough to be efficient, and far below the 32 MiB limit in Talos.
        pieces = (
            chunk[offset : offset + _UPLOAD_MESSAGE_BYTES]
            for chunk in chunks
            for offset in range(0, len(chunk), _UPLOAD_MESSAGE_BYTES)
        )

        async def upload(channel: Channel) -> Any:
            method = machine_grpc.MachineServiceStub(channel).EtcdRecover
            loop = asyncio.get_running_loop()
            async with (
                asyncio.timeout(stall_deadline) as timeout,
                method.open(metadata=self._connection.metadata) as stream,
            ):
                try:
                    while (piece := await loop.run_in_executor(None, next, pieces, None)) is not None:
                        await stream.send_message(common_pb2.Data(bytes=piece))
                        timeout.reschedule(loop.time() + stall_deadline)
                    timeout.reschedule(loop.time() + _FLUSH_TIMEOUT_FACTOR * stall_deadline)
                    await stream.end()
                except ProtocolError as error:
                    # The node has responded and closed its side. Exiting the stream's context raises the node's error.
                    raise StreamTerminatedError(f"the node closed the stream: {error}") from error
                return await stream.recv_message()

        try:
            response = self._connection.invoke("EtcdRecover", upload, seconds=UNLIMITED_SECONDS)
        except MemberTimeout as error:
            raise MemberTimeout(
                f"the upload of the snapshot stalled for at least {stall_deadline:g} s",
                subject=self.address,
                next_step=hint("Check the network and the node's disk:", ShellCommand("etcd-dr doctor")),
                context={"call": "EtcdRecover", "reason": "stalled"},
            ) from error
        self._unwrap_response("EtcdRecover", response)

    def bootstrap(self, *, recover: bool, deadline: float) -> None:
        self._call_machine("Bootstrap", machine_pb2.BootstrapRequest(recover_etcd=recover), deadline)

    def reset(self, labels: Sequence[str], *, deadline: float) -> str:
        if not labels or not all(labels):
            raise AssertionError("refusing to reset without partition labels: this would wipe the entire disk")
        request = machine_pb2.ResetRequest(
            graceful=False,
            reboot=True,
            system_partitions_to_wipe=[machine_pb2.ResetPartitionSpec(label=label, wipe=True) for label in labels],
        )
        return str(self._call_machine("Reset", request, deadline).actor_id)

    def reboot(self, *, deadline: float) -> str:
        return str(self._call_machine("Reboot", machine_pb2.RebootRequest(), deadline).actor_id)

    def remove_member(self, member_id: int, *, deadline: float) -> None:
        self._call_machine(
            "EtcdRemoveMemberByID", machine_pb2.EtcdRemoveMemberByIDRequest(member_id=member_id), deadline
        )

    def leave_cluster(self, *, deadline: float) -> None:
        self._call_machine("EtcdLeaveCluster", machine_pb2.EtcdLeaveClusterRequest(), deadline)

    def defragment(self, *, deadline: float) -> None:
        self._call_machine("EtcdDefragment", _EMPTY_REQUEST, deadline)

    def disarm_alarms(self, *, deadline: float) -> None:
        self._call_machine("EtcdAlarmDisarm", _EMPTY_REQUEST, deadline)

    def close(self) -> None:
        self._release()

    def _call(
        self,
        stub: Callable[[Channel], Any],
        method: str,
        request: Any,
        deadline: float,
        *,
        call: str = "",
        is_sensitive: bool = False,
        extra_metadata: dict[str, str] | None = None,
    ) -> Any:

        async def send(channel: Channel) -> Any:
            # The metadata depends on the address, which is not selected until the channel exists.
            metadata = self._connection.metadata | (extra_metadata or {})
            return await getattr(stub(channel), method)(request, timeout=deadline, metadata=metadata)

        return self._connection.invoke(call or method, send, seconds=deadline, is_sensitive=is_sensitive)

    def _call_state(self, method: str, kind: ResourceKind, request: Any, deadline: float) -> Any:
        call = f"{method} {kind.type}"
        return self._call(
            state_grpc.StateStub,
            method,
            request,
            deadline,
            call=call,
            is_sensitive=kind.is_sensitive,
            extra_metadata=None if kind.is_sensitive else _ACCEPT_REDACTION,  # A backup must have the real secrets.
        )

    def _call_machine(self, call: str, request: Any, deadline: float) -> Any:
        return self._unwrap_response(call, self._call(machine_grpc.MachineServiceStub, call, request, deadline))

    def _unwrap_response(self, call: str, response: Any) -> Any:
        if response is None or not response.messages:
            raise EtcdError(
                f"{call} request failed: the response is empty", subject=self.address, context={"call": call}
            )
        item = response.messages[0]
        if item.metadata.error:
            detail = _shorten(item.metadata.error)
            raise EtcdError(
                f"{call} request failed: {detail}",
                subject=self.address,
                next_step=hint("Check the nodes:", ShellCommand("etcd-dr doctor")),
                context={"call": call, "detail": detail},
            )
        return item

    def _stream(self, call: str, request: Any, stall_deadline: float, total_deadline: float) -> TalosStream:
        return TalosStream(
            self._connection, call, request, stall_deadline=stall_deadline, total_deadline=total_deadline
        )

    def _collect(self, call: str, request: Any, *, limit_bytes: int, deadline: float) -> bytes:
        body = bytearray()
        with self._stream(call, request, deadline, deadline) as stream:
            for chunk in stream:
                body += chunk.blob
                if len(body) >= limit_bytes:
                    break
        return bytes(body[:limit_bytes])


def extract_kubeconfig(compressed: bytes) -> bytes:
    """Extract the kubeconfig from a compressed tar archive. Raises ValueError if the archive is invalid.

    Reading stops at the end of the kubeconfig, because Talos omits the tar padding that should follow it
    (v1alpha1_server.go, Kubeconfig).
    """
    decompressor = zlib.decompressobj(wbits=zlib.MAX_WBITS | 16)
    has_entries = False
    try:
        tar = decompressor.decompress(compressed, _MAX_KUBECONFIG_BYTES)
        with tarfile.open(fileobj=io.BytesIO(tar), mode="r:") as archive:
            while (entry := archive.next()) is not None:
                has_entries = True
                if entry.isfile() and entry.name.removeprefix("./") == "kubeconfig":
                    content = tar[entry.offset_data : entry.offset_data + entry.size]
                    if len(content) < entry.size:
                        raise ValueError(f"the kubeconfig is truncated after {len(content)} of {entry.size} bytes")
                    if not decompressor.eof:
                        raise ValueError("the gzip archive is truncated")
                    return content
    except zlib.error as error:
        raise ValueError("the response is not a valid gzip archive") from error
    except tarfile.TarError as error:
        if not has_entries:
            reason = "the response is truncated or is not a tar archive" if tar else "the response is empty"
            raise ValueError(reason) from error
    raise ValueError("the response does not contain a kubeconfig")


def _is_unknown_type(error: EtcdError) -> bool:
    return isinstance(error, AccessDenied) and "is not supported" in str(error.context.get("detail", ""))


def _to_datetime(timestamp: common_pb2.Timestamp) -> datetime | None:
    if not timestamp.seconds:
        return None
    try:
        return datetime.fromtimestamp(timestamp.seconds + timestamp.nanos / 1e9, UTC)
    except (ValueError, OverflowError, OSError):
        return None


def _to_service_report(row: machine_pb2.ServiceInfo) -> ServiceReport:
    return ServiceReport(
        id=row.id,
        state=row.state,
        is_healthy=None if row.health.unknown else row.health.healthy,
        last_message=_shorten(row.health.last_message),
        events=tuple(
            ServiceEvent(event.state, _shorten(event.msg), _to_datetime(event.ts)) for event in row.events.events
        ),
    )


def _shorten(text: str) -> str:
    """Truncate a long message in the middle, because Talos reports the outcome at the end."""
    text = collapse_whitespace(text)
    half = _MAX_MESSAGE_LENGTH // 2
    return text if len(text) <= _MAX_MESSAGE_LENGTH else f"{text[:half]}…{text[-half:]}"


def _to_file_entry(row: machine_pb2.FileInfo) -> FileEntry:
    return FileEntry(
        name=row.relative_name or row.name,
        size_bytes=row.size,
        is_directory=row.is_dir,
        modified_at=datetime.fromtimestamp(row.modified, UTC) if 0 < row.modified < 1 << 35 else None,
    )


def _to_resource(kind: ResourceKind, row: state_pb2.Resource) -> TalosResource:
    try:
        spec: Any = load_yaml(row.spec.yaml_spec) if row.spec.yaml_spec else None
    except yaml.YAMLError:
        spec = row.spec.yaml_spec
    return TalosResource(kind, row.metadata.id, spec, body=_first_field(row.spec.proto_spec))


def _first_field(body: bytes) -> bytes:
    if len(body) < 2 or body[0] != 0x0A:
        return b""
    size = 0
    shift = 0
    offset = 1
    while offset < len(body) and shift < 35:
        size |= (body[offset] & 0x7F) << shift
        shift += 7
        offset += 1
        if body[offset - 1] < 0x80:
            return body[offset : offset + size] if offset + size <= len(body) else b""
    return b""
