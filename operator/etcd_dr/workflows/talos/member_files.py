"""Access to an etcd member's WAL and Raft snapshot files through the Talos API."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from contextlib import closing

from etcd_dr.boltdb.single_pages import PeekFailed
from etcd_dr.domain.database import DatabasePeek
from etcd_dr.domain.members.member_records import V2_MARKERS
from etcd_dr.domain.talos.node_state import DATABASE_FILE
from etcd_dr.domain.wal_position import is_wal_name
from etcd_dr.domain.write_ahead_log import WAL_HEAD_BYTES, read_wal_identity, read_written_wal
from etcd_dr.errors import EtcdError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Cancellation
from etcd_dr.ports.talos import TalosNode

_MEMBER_DIRECTORY = DATABASE_FILE.removesuffix("/snap/db")
_STALL_SECONDS = 10.0
_MAX_MARKER_LENGTH = max(map(len, V2_MARKERS))


class TalosMemberFiles:
    """Reads an etcd member's data directory through the Talos API, which requires the os:admin role.

    This class does not read the database file, because the file may be several gigabytes and the API cannot seek within
    it. Callers must use an etcd snapshot instead. WAL files are searched as they are downloaded, because the operator
    has little memory and checks all nodes at once.

    `remaining_seconds` returns the time left until a deadline that all operations share.
    """

    def __init__(self, node: TalosNode, *, remaining_seconds: Callable[[], float], cancellation: Cancellation) -> None:
        self._node = node
        self._remaining_seconds = remaining_seconds
        self._cancellation = cancellation
        self._sizes = {"snap": self._list_sizes("snap"), "wal": self._list_sizes("wal")}
        self.snapshots: Sequence[str] = [name for name in self._sizes["snap"] if name.endswith(".snap")]
        self.logs: Sequence[str] = [name for name in self._sizes["wal"] if name.endswith(".wal")]

    def database(self, *, previous_transaction: bool = False) -> DatabasePeek:
        raise PeekFailed(
            "cannot read the database: etcd is not responding, and Talos provides access only through etcd"
        )

    def read(self, name: str, *, limit_bytes: int | None = None) -> bytes:
        with closing(self.read_chunks(name)) as chunks:
            if name.endswith(".wal") and limit_bytes is None:
                return read_written_wal(chunks)
            content = bytearray()
            for chunk in chunks:
                content += chunk
                if limit_bytes is not None and len(content) >= limit_bytes:
                    break
            if limit_bytes is not None:
                del content[limit_bytes:]
            return bytes(content)

    def find_v2_markers(self, names: Sequence[str]) -> Mapping[str, int | None]:
        offsets: dict[str, int | None] = {}
        for name in names:
            with closing(self.read_chunks(name)) as chunks:
                offset = _find_last_v2_marker(chunks)
            if offset is not None:
                offsets[name] = offset
        return offsets

    def read_chunks(self, name: str) -> Generator[bytes]:
        """Download a file from the node and yield it in chunks. Raises EtcdError if the download is truncated.

        The received size must be checked, because Talos reports a failed read as a normal end of file.
        """
        directory = "wal" if name.endswith(".wal") else "snap"
        received_bytes = 0
        path = f"{_MEMBER_DIRECTORY}/{directory}/{name}"
        with (
            self._node.read_stream(
                path, stall_deadline=_STALL_SECONDS, total_deadline=self._remaining_seconds()
            ) as stream,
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

    def _list_sizes(self, directory: str) -> Mapping[str, int]:
        path = f"{_MEMBER_DIRECTORY}/{directory}"
        entries = self._node.list_directory(path, deadline=self._remaining_seconds())
        if entries is None:
            raise EtcdError(
                f"{path} does not exist",
                subject=self._node.address,
                next_step=hint("Check the state of etcd on this node:", ShellCommand("etcd-dr doctor")),
            )
        return {entry.name.rpartition("/")[2]: entry.size_bytes for entry in entries}


def read_member_id(node: TalosNode, *, deadline: float) -> int | None:
    """Return the member ID in the newest WAL file, or None if there is no WAL. Raises EtcdError or WalUnreadable."""
    directory = f"{_MEMBER_DIRECTORY}/wal"
    names = (entry.name.rpartition("/")[2] for entry in node.list_directory(directory, deadline=deadline) or ())
    newest = max(filter(is_wal_name, names), default=None)
    if newest is None:
        return None
    head = node.read_file(f"{directory}/{newest}", limit_bytes=WAL_HEAD_BYTES, deadline=deadline)
    return read_wal_identity(head).member_id


def _find_last_v2_marker(chunks: Iterable[bytes]) -> int | None:
    """Return the offset of the last v2 request marker in a WAL file, or None if there is none.

    Each WAL record has an 8-byte header: seven bytes for the length and one for the padding size (wal/encoder.go). The
    search stops at the first zero-length record, which marks the end of the log.
    """
    marker_offset: int | None = None
    buffer = b""
    buffer_offset = 0
    record_offset = 0
    for chunk in chunks:
        buffer += chunk
        index = max(map(buffer.rfind, V2_MARKERS))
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
        consumed = max(0, min(record_offset - buffer_offset, len(buffer) - _MAX_MARKER_LENGTH + 1))
        buffer = buffer[consumed:]
        buffer_offset += consumed
    return marker_offset
