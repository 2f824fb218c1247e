"""The calls to one node: requests out, our values in.

A node's clock is read out of the lines that it logs about a call of ours, so that it asks nobody for the time:
- Talos' own calls about the time ask a time server first. A node without time sync looks up Talos' default one in the
  Internet for them, and fails where there is none (v1alpha1_time.go).
- machined logs every call before it answers (pkg/grpc/middleware/log), so the moment in front of the line lies between
  our question and its answer. From 1.5 on it has microseconds (siderolabs/talos#7491). Before that apid's log tells,
  which lags by the way through a pipe: sometimes nothing is found there yet.
- The line repeats what the caller sent along. A word that is made for one call tells its line from those of other
  callers, of earlier looks, and of the time before a clock was set.
- Talos knows no time zones: what it logs is UTC.
"""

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

from etcd_dr.adapters.talos.connection import COMPARE_CLOCKS, NodeConnection
from etcd_dr.adapters.talos.proto import common_pb2, machine_grpc, machine_pb2, state_grpc, state_pb2
from etcd_dr.adapters.talos.stream import TalosStream
from etcd_dr.domain.cluster import Alarm, Member, MemberStatus
from etcd_dr.domain.members.observation import ClockReading
from etcd_dr.domain.nodes.platforms import talosctl
from etcd_dr.domain.nodes.talos import (
    FileEntry,
    MountUse,
    ResourceKind,
    ServiceEvent,
    ServiceReport,
    TalosResource,
    TalosVersion,
)
from etcd_dr.domain.text import one_line
from etcd_dr.errors import AccessDenied, EtcdError
from etcd_dr.hints import ShellCommand, hint

MARK = "etcd-dr-call"
"""The name under which a call carries its word."""
LOGS = ("machined", "apid")
"""The services whose logs tell, in the order in which to look."""
LINES = 300
"""How many of the last lines to look at: each call leaves three, and the doctor makes some dozens at once."""

_TIME = re.compile(r"(\d{4}/\d\d/\d\d \d\d:\d\d:\d\d)(\.\d{1,6})?")
_UPLOAD_PIECE_BYTES = 64 << 10
_TEXT_LIMIT = 300
_KUBECONFIG_BYTES = 1 << 20
_LOG_BYTES = 2 << 20  # twice of what a node keeps (runtime/logging/circular.go): the newest lines come last
_NOTHING = common_pb2.Nothing()


def reading_of_call(log: str, word: str, *, asked_at: float, answered_at: float) -> ClockReading | None:
    """Return the clock by the line about the call that carried this word; None where no line, or none
    with a time, does.

    `asked_at` and `answered_at` are Unix seconds by our clock.
    """
    for line in reversed(log.splitlines()):
        told, is_ours, _ = line.partition(f"{MARK}={word}")
        found = _TIME.search(told) if is_ours else None
        if found is not None:
            try:
                second = datetime.strptime(found[1], "%Y/%m/%d %H:%M:%S").replace(tzinfo=UTC).timestamp()
            except ValueError:
                return None
            fraction = found[2] or ""
            return ClockReading.between(
                second + float(fraction or 0),
                asked_at=asked_at,
                answered_at=answered_at,
                unit_seconds=10.0 ** -max(0, len(fraction) - 1),
            )
    return None


class GrpclibTalosNode:
    """Implements ports.control_plane.TalosActor over one connection, which it owns; where it does
    not, `leave` says how it ends."""

    def __init__(self, connection: NodeConnection, *, leave: Callable[[], None] | None = None) -> None:
        self._connection = connection
        self._leave = leave or connection.close

    @property
    def address(self) -> str:
        return str(self._connection)

    @property
    def _host(self) -> str:
        return self._connection.address.forward_to or self._connection.address.host

    def version(self, *, deadline: float) -> TalosVersion:
        answer = self._item("Version", _NOTHING, deadline)
        return TalosVersion(answer.version.tag, answer.platform.mode)

    def services(self, *, deadline: float) -> tuple[ServiceReport, ...]:
        return tuple(_service(row) for row in self._item("ServiceList", _NOTHING, deadline).services)

    def etcd_status(self, *, deadline: float) -> MemberStatus:
        answer: machine_pb2.EtcdMemberStatus = self._item("EtcdStatus", _NOTHING, deadline).member_status
        return MemberStatus(
            cluster_id=0,
            member_id=answer.member_id,
            revision=0,
            raft_term=answer.raft_term,
            raft_index=answer.raft_index,
            raft_applied_index=answer.raft_applied_index,
            leader_id=answer.leader,
            version=answer.protocol_version,  # what Talos calls the protocol's version is etcd's own
            db_size_bytes=answer.db_size,
            db_in_use_bytes=answer.db_size_in_use or None,
            is_learner=answer.is_learner,
            errors=tuple(answer.errors),
            storage_version=answer.storage_version or None,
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
            for row in self._item("EtcdMemberList", request, deadline).members
        )
        return tuple(sorted(rows, key=lambda member: member.id))

    def etcd_alarms(self, *, deadline: float) -> tuple[Alarm, ...]:
        kinds = {number: name for name, number in machine_pb2.EtcdMemberAlarm.AlarmType.items()}
        rows = self._item("EtcdAlarmList", _NOTHING, deadline).member_alarms
        return tuple(Alarm(row.member_id, kinds.get(row.alarm, f"UNKNOWN-{row.alarm}")) for row in rows)

    def resource(self, kind: ResourceKind, id: str, *, deadline: float) -> TalosResource | None:  # noqa: A002 - Talos' word
        request = state_pb2.GetRequest(namespace=kind.namespace, type=kind.type, id=id)
        try:
            return _resource(kind, self._of_state("Get", kind, request, deadline).resource)
        except EtcdError as error:
            if error.context.get("grpc_status") == Status.NOT_FOUND.name or _is_unknown_type(error):
                return None
            raise

    def resources(self, kind: ResourceKind, *, deadline: float) -> tuple[TalosResource, ...]:
        request = state_pb2.ListRequest(namespace=kind.namespace, type=kind.type)
        try:
            return tuple(_resource(kind, row.resource) for row in self._of_state("List", kind, request, deadline))
        except EtcdError as error:
            if _is_unknown_type(error):
                return ()
            raise

    def list_directory(self, path: str, *, deadline: float) -> tuple[FileEntry, ...] | None:
        request = machine_pb2.ListRequest(root=path, recursion_depth=1)
        try:
            rows = [_file_entry(row) for row in self._ask(machine_grpc.MachineServiceStub, "List", request, deadline)]
        except EtcdError as error:
            if "no such file or directory" in str(error.context.get("detail", "")):
                return None
            raise
        return tuple(row for row in rows if row.name not in ("", ".", path))

    def mounts(self, *, deadline: float) -> tuple[MountUse, ...]:
        rows = self._item("Mounts", _NOTHING, deadline).stats
        return tuple(MountUse(row.mounted_on, row.size, row.available) for row in rows)

    def logs(self, service: str, *, lines: int, deadline: float) -> str:
        request = machine_pb2.LogsRequest(namespace="system", id=service, tail_lines=lines)
        return self._collect("Logs", request, limit_bytes=_LOG_BYTES, deadline=deadline).decode("utf-8", "replace")

    def kubeconfig(self, *, deadline: float) -> bytes:
        packed = self._collect("Kubeconfig", _NOTHING, limit_bytes=_KUBECONFIG_BYTES, deadline=deadline)
        try:
            return kubeconfig_in(packed)
        except ValueError as error:
            raise EtcdError(
                f"Kubeconfig request failed: {error}",
                subject=self.address,
                next_step=hint(
                    "Check whether talosctl can download the kubeconfig:",
                    ShellCommand(talosctl(self._host, "kubeconfig", "./kubeconfig")),
                ),
            ) from error

    def clock_reading(self, *, deadline: float) -> ClockReading:
        clock = self._connection.clock
        word = secrets.token_hex(8)
        ends = clock.monotonic() + deadline
        # In this order: whatever holds us up after the second line counts as a part of the round trip.
        before = clock.monotonic()
        asked_at = clock.now().timestamp()
        self._ask(machine_grpc.MachineServiceStub, "Version", _NOTHING, deadline, sent={MARK: word})
        answered_at = asked_at + clock.monotonic() - before
        for service in LOGS:
            log = self.logs(service, lines=LINES, deadline=max(0.0, ends - clock.monotonic()))
            reading = reading_of_call(log, word, asked_at=asked_at, answered_at=answered_at)
            if reading is not None:
                return reading
        host = f"[{self._host}]" if ":" in self._host else self._host
        raise EtcdError(
            "cannot determine the node's time: no timestamp found for the test request in the node's logs",
            subject=self.address,
            next_step=COMPARE_CLOCKS.replace("NODE", host),
        )

    def read_file(self, path: str, *, limit_bytes: int, deadline: float) -> bytes:
        return self._collect("Read", machine_pb2.ReadRequest(path=path), limit_bytes=limit_bytes, deadline=deadline)

    def snapshot(self, *, stall_deadline: float, total_deadline: float) -> TalosStream:
        return self._stream("EtcdSnapshot", machine_pb2.EtcdSnapshotRequest(), stall_deadline, total_deadline)

    def read_stream(self, path: str, *, stall_deadline: float, total_deadline: float) -> TalosStream:
        return self._stream("Read", machine_pb2.ReadRequest(path=path), stall_deadline, total_deadline)

    def upload_snapshot(self, chunks: Iterable[bytes], *, deadline: float) -> None:
        # Pieces that are large enough to be fast and far below Talos' limit for a message (32 MiB).
        pieces = (
            chunk[at : at + _UPLOAD_PIECE_BYTES] for chunk in chunks for at in range(0, len(chunk), _UPLOAD_PIECE_BYTES)
        )

        async def uploading(channel: Channel) -> Any:
            method = machine_grpc.MachineServiceStub(channel).EtcdRecover
            loop = asyncio.get_running_loop()
            async with method.open(timeout=deadline, metadata=self._connection.metadata) as stream:
                try:
                    while (piece := await loop.run_in_executor(None, next, pieces, None)) is not None:
                        await stream.send_message(common_pb2.Data(bytes=piece))
                    await stream.end()
                except ProtocolError as error:
                    # The node has answered and closed its side; leaving the stream raises what it answered.
                    raise StreamTerminatedError(f"the node closed the stream: {error}") from error
                return await stream.recv_message()

        self._only("EtcdRecover", self._connection.ask("EtcdRecover", uploading, seconds=deadline))

    def bootstrap(self, *, recover: bool, deadline: float) -> None:
        self._item("Bootstrap", machine_pb2.BootstrapRequest(recover_etcd=recover), deadline)

    def reset(self, labels: Sequence[str], *, deadline: float) -> str:
        if not labels or not all(labels):
            raise AssertionError("refusing to reset without partition labels: this would wipe the entire disk")
        request = machine_pb2.ResetRequest(
            graceful=False,
            reboot=True,
            system_partitions_to_wipe=[machine_pb2.ResetPartitionSpec(label=label, wipe=True) for label in labels],
        )
        return str(self._item("Reset", request, deadline).actor_id)

    def reboot(self, *, deadline: float) -> str:
        return str(self._item("Reboot", machine_pb2.RebootRequest(), deadline).actor_id)

    def remove_member(self, member_id: int, *, deadline: float) -> None:
        self._item("EtcdRemoveMemberByID", machine_pb2.EtcdRemoveMemberByIDRequest(member_id=member_id), deadline)

    def defragment(self, *, deadline: float) -> None:
        self._item("EtcdDefragment", _NOTHING, deadline)

    def disarm_alarms(self, *, deadline: float) -> None:
        self._item("EtcdAlarmDisarm", _NOTHING, deadline)

    def close(self) -> None:
        self._leave()

    def _ask(self, stub: Callable[[Channel], Any], method: str, request: Any, deadline: float, **named: Any) -> Any:
        """Return the answer to one call. `named`: `call` where errors shall name it otherwise, `is_sensitive`, and
        `sent`, what the call carries beside the request."""
        sent = named.pop("sent", {})

        async def asking(channel: Channel) -> Any:
            metadata = self._connection.metadata | sent  # which depends on the address that the channel leads to
            return await getattr(stub(channel), method)(request, timeout=deadline, metadata=metadata)

        return self._connection.ask(named.pop("call", method), asking, seconds=deadline, **named)

    def _of_state(self, method: str, kind: ResourceKind, request: Any, deadline: float) -> Any:
        call = f"{method} {kind.type}"
        return self._ask(state_grpc.StateStub, method, request, deadline, call=call, is_sensitive=kind.is_sensitive)

    def _item(self, call: str, request: Any, deadline: float) -> Any:
        """Return the one item of an answer that wraps one for each node."""
        return self._only(call, self._ask(machine_grpc.MachineServiceStub, call, request, deadline))

    def _only(self, call: str, answer: Any) -> Any:
        if answer is None or not answer.messages:
            raise EtcdError(
                f"{call} request failed: the response is empty", subject=self.address, context={"call": call}
            )
        item = answer.messages[0]
        if item.metadata.error:
            detail = _in_short(item.metadata.error)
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


def kubeconfig_in(packed: bytes) -> bytes:
    """Return the kubeconfig out of a gzipped tar, which may end with its content.

    Talos writes no padding and no closing blocks after it (v1alpha1_server.go, Kubeconfig), so nothing is read
    beyond the file. Raises ValueError, which says what is wrong with the archive.
    """
    unzipping = zlib.decompressobj(wbits=zlib.MAX_WBITS | 16)
    has_begun = False
    try:
        tar = unzipping.decompress(packed, _KUBECONFIG_BYTES)
        with tarfile.open(fileobj=io.BytesIO(tar), mode="r:") as archive:
            while (entry := archive.next()) is not None:
                has_begun = True
                if entry.isfile() and entry.name.removeprefix("./") == "kubeconfig":
                    content = tar[entry.offset_data : entry.offset_data + entry.size]
                    if len(content) < entry.size:
                        raise ValueError(f"the kubeconfig is truncated after {len(content)} of {entry.size} bytes")
                    if not unzipping.eof:
                        raise ValueError("the gzip archive is truncated")
                    return content
    except zlib.error as error:
        raise ValueError("the response is not a valid gzip archive") from error
    except tarfile.TarError as error:
        if not has_begun:
            reason = "the response is truncated or is not a tar archive" if tar else "the response is empty"
            raise ValueError(reason) from error
    raise ValueError("the response does not contain a kubeconfig")


def _is_unknown_type(error: EtcdError) -> bool:
    return isinstance(error, AccessDenied) and "is not supported" in str(error.context.get("detail", ""))


def _moment(stamp: common_pb2.Timestamp) -> datetime | None:
    """Return an aware UTC moment; None for a stamp that was not set or is none."""
    if not stamp.seconds:
        return None
    try:
        return datetime.fromtimestamp(stamp.seconds + stamp.nanos / 1e9, UTC)
    except (ValueError, OverflowError, OSError):
        return None


def _service(row: machine_pb2.ServiceInfo) -> ServiceReport:
    return ServiceReport(
        id=row.id,
        state=row.state,
        is_healthy=None if row.health.unknown else row.health.healthy,
        last_message=_in_short(row.health.last_message),
        events=tuple(ServiceEvent(e.state, _in_short(e.msg), _moment(e.ts)) for e in row.events.events),
    )


def _in_short(text: str) -> str:
    """Return a text as one line, and of a long one both ends: Talos lists every error of many
    attempts, and the last one says how it ended."""
    text = one_line(text)
    half = _TEXT_LIMIT // 2
    return text if len(text) <= _TEXT_LIMIT else f"{text[:half]}…{text[-half:]}"


def _file_entry(row: machine_pb2.FileInfo) -> FileEntry:
    return FileEntry(
        name=row.relative_name or row.name,
        size_bytes=row.size,
        is_directory=row.is_dir,
        modified_at=datetime.fromtimestamp(row.modified, UTC) if 0 < row.modified < 1 << 35 else None,
    )


def _resource(kind: ResourceKind, row: state_pb2.Resource) -> TalosResource:
    """Return the resource; what is not YAML stays a text."""
    try:
        spec: Any = yaml.safe_load(row.spec.yaml_spec) if row.spec.yaml_spec else None
    except (yaml.YAMLError, RecursionError):
        spec = row.spec.yaml_spec
    return TalosResource(kind, row.metadata.id, spec, body=_first_field(row.spec.proto_spec))


def _first_field(body: bytes) -> bytes:
    """Return field 1 of a protobuf message where that is bytes; empty for anything else."""
    if len(body) < 2 or body[0] != 0x0A:
        return b""
    size = 0
    shift = 0
    at = 1
    while at < len(body) and shift < 35:
        size |= (body[at] & 0x7F) << shift
        shift += 7
        at += 1
        if body[at - 1] < 0x80:
            return body[at : at + size] if at + size <= len(body) else b""
    return b""
