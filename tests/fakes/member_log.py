"""Builds etcd write-ahead log (WAL) files, to test the data directory reader.

The format follows etcd's source (wal/encoder.go, record.proto, raft.proto, raft_internal.proto, rpc.proto), and shares
no code with the reader. A WAL contains requests but not their results. Each request gets the next raft index:

    log = MemberLogFile()
    log.add(put(b"/a", b"1"))
    log.add(update(b"/a", b"2", revision=2))
    (directory / log.name).write_bytes(log.committed_bytes())
"""

from __future__ import annotations

import struct

import crc32c

from fakes.etcd_history import varint

Request = tuple[int, bytes]
"""A field number of InternalRaftRequest, and the encoded content of that field."""

# Values of Compare.CompareTarget in rpc.proto.
VERSION = 0
MOD = 2


def varint_field(field: int, value: int) -> bytes:
    """Encode an integer field even if it is zero, as gogoproto does for non-nullable fields."""
    return varint(field << 3) + varint(value)


def bytes_field(field: int, value: bytes) -> bytes:
    return varint(field << 3 | 2) + varint(len(value)) + value


def wal_frame(record: bytes) -> bytes:
    """Return a WAL frame: the length (with the padding size in its top byte), the record and the padding."""
    padding = -len(record) % 8
    return struct.pack("<Q", len(record) | ((0x80 | padding) << 56 if padding else 0)) + record + bytes(padding)


def put(key: bytes, value: bytes, *, lease: int = 0) -> Request:
    return 4, bytes_field(1, key) + bytes_field(2, value) + (varint_field(3, lease) if lease else b"")


def delete(key: bytes, end: bytes = b"") -> Request:
    return 5, bytes_field(1, key) + (bytes_field(2, end) if end else b"")


def revoke(lease: int) -> Request:
    return 9, varint_field(1, lease)


def alarm(*, is_raised: bool) -> Request:
    """Return a request that raises or clears the NOSPACE alarm."""
    return 10, varint_field(1, 1 if is_raised else 2) + varint_field(2, 7) + varint_field(3, 1)


def txn(conditions: list[bytes], then: list[Request], otherwise: list[Request] = []) -> Request:  # noqa: B006
    """Return a transaction. An operation's field number in RequestOp is 2 less than in InternalRaftRequest."""
    branches = ((2, then), (3, otherwise))
    operations = (
        bytes_field(field, bytes_field(kind - 2, content)) for field, branch in branches for kind, content in branch
    )
    return 6, b"".join(bytes_field(1, comparison) for comparison in conditions) + b"".join(operations)


def condition(key: bytes, expected: int, *, target: int = MOD) -> bytes:
    """Return a comparison that holds if the key's mod revision (or its version) equals `expected`."""
    # The operator is omitted, because EQUAL is the proto3 default of 0.
    return (
        (varint_field(2, target) if target else b"")
        + bytes_field(3, key)
        + varint_field({VERSION: 4, MOD: 6}[target], expected)
    )


def update(key: bytes, value: bytes, *, revision: int) -> Request:
    """Return the transaction with which kube-apiserver updates a key read at `revision`. Revision 0 creates the key."""
    return txn([condition(key, revision)], [put(key, value)])


def remove(key: bytes, *, revision: int) -> Request:
    return txn([condition(key, revision)], [delete(key)])


class MemberLogFile:
    """One WAL file. `first` is the index of its first entry, and `checksum` is the final CRC of the previous file."""

    def __init__(self, *, first: int = 1, sequence: int = 0, checksum: int = 0, member_id: int = 7) -> None:
        self.name = f"{sequence:016x}-{first if sequence else 0:016x}.wal"
        self.index = first - 1
        self.data = bytearray()
        self._checksum = checksum
        self.data += wal_frame(varint_field(1, 4) + varint_field(2, checksum))
        self.record(1, varint_field(1, member_id) + varint_field(2, 8))
        if not sequence:
            self.record(5, varint_field(1, 0) + varint_field(2, 0))

    def add(self, *requests: Request) -> int:
        """Append the requests, and return the index of the last entry."""
        for field, content in requests:
            self.entry(bytes_field(field, content) + bytes_field(100, varint_field(1, 5)))
        return self.index

    def entry(self, data: bytes, *, kind: int = 0, index: int | None = None) -> int:
        self.index = self.index + 1 if index is None else index
        self.record(2, varint_field(1, kind) + varint_field(2, 2) + varint_field(3, self.index) + bytes_field(4, data))
        return self.index

    def commit(self, index: int | None = None) -> None:
        self.record(
            3, varint_field(1, 2) + varint_field(2, 7) + varint_field(3, self.index if index is None else index)
        )

    def record(self, kind: int, data: bytes) -> None:
        self._checksum = crc32c.crc32c(data, self._checksum)
        self.data += wal_frame(varint_field(1, kind) + varint_field(2, self._checksum) + bytes_field(3, data))

    def next(self, *, sequence: int) -> MemberLogFile:
        return MemberLogFile(first=self.index + 1, sequence=sequence, checksum=self._checksum)

    def committed_bytes(self, *, allocated: int = 4096) -> bytes:
        """Return the file with a final commit record and preallocated zeros. This does not modify the log."""
        size = len(self.data)
        checksum = self._checksum
        self.commit()
        content = bytes(self.data) + bytes(allocated)
        del self.data[size:]
        self._checksum = checksum
        return content
