"""Collects everything that a recovery tool could observe on the accessible disks, the members and the stores."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from robustness.cluster import Member, Response
from robustness.database import Contents, read_compaction, read_database, read_used_part
from robustness.environment import Environment
from robustness.ledger import Ledger, Write, describe, expected_data, history
from robustness.stores import Store
from robustness.transcript import HarnessError

CHANGE_LOG = "change log"


@dataclass(frozen=True)
class Copy:
    """A copy of the data. `name` is a member name, a snapshot ID or CHANGE_LOG.

    A copy is usable if it is undamaged and a recovery can access its files.
    """

    kind: str
    name: str
    head: Write | None
    revision: int
    is_usable: bool
    compaction: bytes | None = None

    @property
    def is_foreign(self) -> bool:
        return self.head is not None and self.head.is_foreign

    def __str__(self) -> str:
        remarks = ("" if self.is_usable else ", unusable") + (", foreign" if self.is_foreign else "")
        return f"{self.kind} {self.name} ({describe(self.head)}, revision {self.revision}{remarks})"


@dataclass(frozen=True)
class Evidence:
    """`traces` maps each write that is still visible to a place that shows it, even if that place is damaged."""

    copies: list[Copy]
    traces: dict[Write, str]
    quorum: int

    @property
    def usable_copies(self) -> list[Copy]:
        return [copy for copy in self.copies if copy.is_usable and not copy.is_foreign]

    @property
    def highest_revision(self) -> int:
        return max((copy.revision for copy in self.copies if not copy.is_foreign), default=0)

    @property
    def shows_own_cluster(self) -> bool:
        return any(not write.is_foreign for write in self.traces)

    def find_witness(self, key: bytes, head: Write | None) -> Copy | None:
        """Return the newest snapshot if comparing its hash with the members' hash reveals a changed value of `key`."""
        snapshots = [copy for copy in self.copies if copy.kind == "snapshot" and copy.is_usable]
        newest = max(snapshots, key=lambda copy: (copy.name[:16], copy.revision), default=None)
        if newest is None or newest.head not in history(head):
            return None
        is_comparable = all(copy.compaction == newest.compaction for copy in self.copies if copy.kind == "member")
        return newest if is_comparable and expected_data(newest.head).get(key) == expected_data(head).get(key) else None

    def find_other_survivor(self, key: bytes, head: Write | None) -> Copy | None:
        """Return a member that shares the history of `head`, and has the correct value of `key`."""
        for copy in self.usable_copies:
            is_related = copy.head in history(head) or head in history(copy.head)
            if copy.kind == "member" and is_related and expected_data(copy.head).get(key) == expected_data(head)[key]:
                return copy
        return None

    def best_snapshot(self, wanted: Write | None) -> Copy | None:
        """Return the usable snapshot that has the most writes of the history of `wanted`, and no other writes."""
        writes = history(wanted)
        snapshots = (copy for copy in self.usable_copies if copy.kind == "snapshot" and copy.head in writes)
        return max(snapshots, key=lambda copy: writes.index(copy.head), default=None)

    def is_unknowable(self, write: Write) -> bool:
        """Return whether the situation looks exactly as if this acknowledged write had never been made.

        A write without a trace is not enough. If a majority of the disks is missing, any tool knows that they may have
        had more writes. The write is concealed only if a majority shows the same history without the write, or shows
        another history while the write's own history has left no trace at all.
        """
        if write in self.traces:
            return False
        if self.traces and not self.shows_own_cluster:
            return True  # Another cluster's snapshots look like the backups of this cluster.
        first_write = history(write)[0]
        members = [copy for copy in self.copies if copy.kind == "member"]
        if first_write in self.traces:
            members = [copy for copy in members if first_write in history(copy.head)]
        return len(members) >= self.quorum


def collect_evidence(env: Environment) -> Evidence:
    responses = env.cluster.read_all(needs_quorum=False)
    copies = []
    traces: dict[Write, str] = {}
    for member in env.cluster.members:
        copies += _member_copy(env.ledger, member, responses.get(member))
    for store in env.stores:
        copies += _store_copies(env.ledger, store)
    for copy in copies:
        for write in history(copy.head):
            traces.setdefault(write, str(copy))
    files = [path for member in env.cluster.members if member.is_accessible for path in _files(member)]
    contents = {path: read_used_part(path) for path in files}
    contents |= {path: store.read_original(path) for store in env.stores for path in store.segments()}
    for path, content in contents.items():
        for write in env.ledger.find_writes(content):
            traces.setdefault(write, str(path.relative_to(env.directory)))
    env.transcript.note(f"copies: {'; '.join(map(str, copies))}")
    return Evidence(copies, traces, env.cluster.quorum)


def _files(member: Member) -> list[Path]:
    return [member.database, *member.wal_files]


def _member_copy(ledger: Ledger, member: Member, response: Response | None) -> Iterator[Copy]:
    contents: Contents | None = response
    if contents is None and member.is_accessible:
        contents = member.read_disk()
    if contents is not None:
        head = ledger.head_of(contents.data)
        is_usable = member.is_accessible and contents.data == expected_data(head)
        yield Copy(
            "member", member.name, head, contents.revision, is_usable, read_compaction(read_used_part(member.database))
        )


def _store_copies(ledger: Ledger, store: Store) -> Iterator[Copy]:
    segments = [path for path in store.segments() if not store.is_damaged(path)]
    successors = {write.parent: write for path in segments for write in ledger.find_writes(store.read_original(path))}
    for path in store.snapshots():
        contents = read_database(store.read_original(path))
        if contents is None:
            raise HarnessError(f"cannot read the snapshot {path}")
        head = ledger.head_of(contents.data)
        is_usable = not store.is_damaged(path) and contents.data == expected_data(head)
        yield Copy(
            "snapshot", path.parent.name, head, contents.revision, is_usable, read_compaction(store.read_original(path))
        )

        # A recording continues a snapshot only if its revisions do. A restore leaves a gap in the revisions.
        revision = contents.revision
        for first, last in sorted(tuple(map(int, segment.name.split("-")[:2])) for segment in segments):
            if first <= revision + 1:
                revision = max(revision, last)
        log_head = head
        for _ in range(revision - contents.revision):
            log_head = successors.get(log_head, log_head)
        if is_usable and log_head is not head:
            yield Copy("log", CHANGE_LOG, log_head, revision, is_usable=True)
