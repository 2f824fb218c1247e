"""Builds the WAL of a member across terms and files, and remembers the Raft log that it encodes."""

from __future__ import annotations

from collections.abc import Mapping

from etcd_dr.domain.wal_replay.raft_log import RaftLog
from fakes.member_log import MemberLogFile, bytes_field, put, varint_field


class RaftWal:
    """`log` maps each current index to the data of its entry. `offsets` has the start of each entry in its file."""

    def __init__(self) -> None:
        self.files = [MemberLogFile()]
        self.log: dict[int, bytes] = {}
        self.terms: dict[int, int] = {}
        self.offsets: dict[int, int] = {}
        self.last_index = 0
        self.commit_index = 0

    def append(self, count: int, *, term: int = 2, first: int | None = None, is_conf_change: bool = False) -> None:
        """Append puts. If `first` is set, they replace the entries from that index on."""
        if first is not None:
            self.last_index = first - 1
            self.log = {index: data for index, data in self.log.items() if index < first}
        for index in range(self.last_index + 1, self.last_index + count + 1):
            data = bytes_field(*put(b"/key/%d" % index, b"term %d" % term))
            header = varint_field(1, is_conf_change) + varint_field(2, term) + varint_field(3, index)
            self.offsets[index] = len(self.files[-1].data)
            self.files[-1].record(2, header + bytes_field(4, data))
            self.log[index] = data
            self.terms[index] = term
            self.last_index = index

    def commit(self, index: int) -> None:
        self.commit_index = index
        self.files[-1].commit(index)

    def snapshot(self, index: int, *, term: int = 2) -> None:
        """Record a Raft snapshot. One that does not match the log is from the leader, and replaces the log."""
        self.files[-1].record(5, varint_field(1, index) + varint_field(2, term))
        if self.terms.get(index) != term or index > self.last_index:
            self.log = {kept: data for kept, data in self.log.items() if kept <= self.commit_index}
            self.terms[index] = term
            self.last_index = index
        self.commit(max(index, self.commit_index))

    def start_file(self) -> None:
        self.files[-1].index = self.last_index
        self.files.append(self.files[-1].next(sequence=len(self.files)))
        self.commit(self.commit_index)

    def erase(self, index: int) -> None:
        """Zero the start of an entry in the last file."""
        self.files[-1].data[self.offsets[index] : self.offsets[index] + 16] = bytes(16)

    def contents(self) -> dict[str, bytes]:
        return {file.name: bytes(file.data) + bytes(64) for file in self.files}

    def read(self) -> RaftLog:
        return read_log(self.contents())


def read_log(contents: Mapping[str, bytes]) -> RaftLog:
    return RaftLog(contents, contents.__getitem__)
