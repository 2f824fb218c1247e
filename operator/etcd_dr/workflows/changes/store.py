"""Bring recorded changes into the store, let neighbours there grow together, and remove what is no longer needed.

**One segment** (`store_segment`): its first line, signed, and the payload behind it, compressed and encrypted.
- One object, put if absent. Where it is there already, an answer was lost or another replica was faster: both are right. Where nobody
  signed that one whom we know, and we do sign, a stranger has guessed its name, and ours takes its place.
- A long segment names those that this process stored before, and a short one the last few: so a listing is judged with few reads
  (`read`), and the lines of short ones stay short.
- The segment is in memory: whoever records closes one before it grows large (docs/concepts/point-in-time-recovery.md).

**A recording** (`StretchWriter`) waits on disk until it is in the store.
- Pieces are appended to a scratch file, and stay in it until it is one segment: a *run*, as long as `GROWS_FOR` or as large as
  `GROWS_TO_BYTES`. What could not be stored meanwhile is stored as few segments.
- Where the log knows revisions and not their times, a new run begins: what grows together has come without a pause.
- Each segment names the one before it. One that replaces others names what came before the first of them.
- A segment that the store refuses to delete stays: it says the same as the larger one.
- Where a scratch file does not give back what was put into it, nothing more of this recording is stored (`is_lost`): etcd has it still.

**Removal** (`prune_changes`), after retention has removed the snapshots:
1. What is planned was decided from one listing (`domain/changes/retention.py`). Snapshots say what is old, and not this clock.
2. Of what another segment has too, nothing goes until that one was read, and is signed and whole. No key is needed for it.
3. Delete, the oldest first. Where one is locked, the younger ones of its stretch are, too: they wait for the next time. Any other
   refusal ends it, and is reported once.
"""

from __future__ import annotations

import hashlib
import secrets
from collections import deque
from collections.abc import Collection, Iterator, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, fields, replace
from datetime import datetime, timedelta
from itertools import chain
from threading import Lock

from etcd_dr import __version__
from etcd_dr.domain.changes.change_log import MAX_HEADER_BYTES, PreviousSegment, Segment, SegmentName, SegmentRecord
from etcd_dr.domain.changes.retention import SegmentRemoval, covered_segments
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.protobuf import encoded_field
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.signatures import SignedRecord
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.errors import (
    EtcdDrError,
    FileUnreadable,
    ObjectExists,
    ObjectLocked,
    ObjectMissing,
    StoreError,
    StoreUnreachable,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.machine import ScratchFile, ScratchSpace
from etcd_dr.ports.object_store import Encoder
from etcd_dr.workflows.archive import Archive, read_beginning
from etcd_dr.workflows.changes.read import UNUSABLE, read_stored_segment

_MOST_NAMED, _FEW = 144, 8
"""A day of segments of ten minutes."""
_LONG = timedelta(minutes=5)
_SALT = 103
"""A field of the payload that no reader looks at. Else the digest of its clear text, which stands in the first line, would show whoever
guesses a password that was written alone that it is right."""


@dataclass(frozen=True, slots=True)
class Recorded:
    """Complete revisions as they were recorded, and who sent them. `since` and `until` are aware; `raft_…` as SegmentRecord."""

    first: int
    last: int
    since: datetime
    until: datetime
    changes: int
    payload: bytes
    cluster_id: str
    member_id: str | None = None
    etcd_version: str | None = None
    raft_term: int = 0
    raft_index: int = 0
    last_change: str | None = None


def store_segment(
    archive: Archive, stretch: SnapshotId, recorded: Recorded, *, encoder: Encoder, previous: PreviousSegment | None
) -> tuple[Segment, PreviousSegment]:
    """Store a segment, and return it with what the next one names as `previous`.

    Raises StoreError, and what signing and encrypting raise.
    """
    name = SegmentName(recorded.first, recorded.last, recorded.since, recorded.until)
    payload = encoded_field(_SALT, secrets.token_bytes(16)) + recorded.payload if recorded.changes else recorded.payload
    ours = previous.ours if previous is not None else ()
    pieces: list[bytes] = []
    encoder.encode(iter([payload]), pieces.append)
    stored = b"".join(pieces)
    record = SegmentRecord(
        cluster=archive.cluster,
        stretch=str(stretch),
        first_revision=recorded.first,
        last_revision=recorded.last,
        plain_digest=Digest.of_sha256(hashlib.sha256(payload).digest()),
        plain_size_bytes=len(payload),
        stored_digest=Digest.of_sha256(hashlib.sha256(stored).digest()),
        stored_size_bytes=len(stored),
        stages=encoder.stages,
        previous=previous,
        earlier=ours[-(_MOST_NAMED if recorded.until - recorded.since > _LONG else _FEW) :],
        tool_version=__version__,
        **{
            each.name: getattr(recorded, each.name)
            for each in fields(recorded)
            if each.name in SegmentRecord.__annotations__
        },
    )
    segment = Segment(stretch, name, len(stored))
    store = archive.store
    key = segment.key(archive.layout)
    signatures = store.signatures
    place = archive.layout.place(key)
    line = signatures.sign(canonical_json(record), place=place)
    body = line + b"\n" + stored
    try:
        store.put(key, body, if_absent=True)
    except ObjectExists:
        there = b""
        with suppress(ObjectMissing):  # it is gone again, because it has grown together with others
            there = read_beginning(store, key, most_bytes=MAX_HEADER_BYTES).partition(b"\n")[0]
        if not signatures.own_key or (there and signatures.known_key(SignedRecord.of(there), place=place)):
            line = there or line
        else:
            store.put(key, body, if_absent=False)
    following = PreviousSegment(
        name=str(name), digest=SignedRecord.of(line).digest, ours=(*ours[1 - _MOST_NAMED :], str(name))
    )
    return replace(segment, size_bytes=len(body)), following


GROWS_FOR = timedelta(minutes=10)
GROWS_TO_BYTES = 16 << 20
GROWS_FROM = 4
"""Fewer neighbours are large already, and are left as they are."""


@dataclass(slots=True)
class _Piece:
    """`facts` are without their payload, which is in the run's file."""

    facts: Recorded
    offset: int
    size_bytes: int


@dataclass(slots=True, eq=False)
class _Run:
    file: ScratchFile
    lent: ExitStack
    previous: PreviousSegment | None = None
    pieces: list[_Piece] = field(default_factory=list)
    stored: int = 0
    segments: list[Segment] = field(default_factory=list)
    is_whole: bool = False

    @property
    def size_bytes(self) -> int:
        return sum(piece.size_bytes for piece in self.pieces)


@dataclass(frozen=True, slots=True)
class StoredChanges:
    """What one call has put into the store. `changes` 0 where it replaces what was there."""

    facts: Recorded
    segment: Segment
    changes: int


class StretchWriter:
    """One unbroken recording on its way into the store. `add` belongs to one thread, `store_next` to another one.

    `stretch` None: the snapshot that it begins behind is still to be found, and nothing can be stored before.
    """

    def __init__(
        self, scratch: ScratchSpace, *, stretch: SnapshotId | None, previous: PreviousSegment | None = None
    ) -> None:
        self.stretch = stretch
        self._scratch = scratch
        self._previous = previous
        self._lock = Lock()
        self._runs: deque[_Run] = deque()
        self.is_ended = self.is_lost = False
        self.last = 0
        """The last revision that was added."""

    @property
    def waiting_bytes(self) -> int:
        """How much is not in the store yet."""
        with self._lock:
            return sum(piece.size_bytes for run in self._runs for piece in run.pieces[run.stored :])

    @property
    def first(self) -> Recorded | None:
        """The first piece that is still here, without its payload."""
        with self._lock:
            return next((piece.facts for run in self._runs for piece in run.pieces), None)

    @property
    def is_done(self) -> bool:
        """Whether nothing more comes, and nothing is left to be stored."""
        with self._lock:
            return self.is_ended and (self.is_lost or not self._runs)

    def add(self, recorded: Recorded) -> None:
        """Append a piece. Raises LocalStorageFull: then nothing of it was added."""
        run = self._run_for(recorded)
        try:
            run.file.append(recorded.payload)
        except EtcdDrError:
            run.is_whole = True  # a part of the piece may be in the file, and nothing can come behind it
            if not run.pieces:
                self._drop(run)
            raise
        with self._lock:
            run.pieces.append(_Piece(replace(recorded, payload=b""), run.size_bytes, len(recorded.payload)))
            self.last = recorded.last

    def begin(self, stretch: SnapshotId, *, previous: PreviousSegment | None) -> None:
        """Say what it goes behind, where that was not known."""
        with self._lock:
            self._previous = previous
            self.stretch = stretch

    def end(self) -> None:
        """Say that nothing more comes."""
        with self._lock:
            self.is_ended = True
            if self._runs:
                self._runs[-1].is_whole = True

    def close(self, *, unless_begun: bool = False) -> bool:
        """Forget what is left, on disk as well. Belongs to the thread that stores.

        `unless_begun`: from the thread that adds. False: it is known by now what it goes behind, and its files may be read just now.
        """
        with self._lock:
            if unless_begun and self.stretch is not None:
                return False
            self.is_ended = True
            runs = list(self._runs)
            self._runs = deque()
        for run in runs:
            run.lent.close()
        return True

    def store_next(self, archive: Archive, encoder: Encoder, *, grows: bool = True) -> StoredChanges | None:
        """Store what waits, at most one run of it; None: there is nothing to do. Raises as `store_segment`, and FileUnreadable.

        `grows` False: there is no time to let neighbours grow together.
        """
        if self.stretch is None or self.is_lost:
            return None
        with self._lock:
            run = self._runs[0] if self._runs else None
            pieces = list(run.pieces) if run else []
            is_whole = run is not None and run.is_whole
        if run is None:
            return None
        waiting = pieces[run.stored :]
        if not waiting and not is_whole:
            return None
        if not run.stored:
            run.previous = self._previous
        if grows and is_whole and len(run.segments) + bool(waiting) >= GROWS_FROM:
            stored = self._store(run, pieces, archive, encoder, previous=run.previous)
            with suppress(StoreError):  # what may not be deleted stays, and says the same
                for segment in run.segments:
                    if str(segment.name) != str(stored.segment.name):
                        archive.store.delete(segment.key(archive.layout))
        elif waiting:
            stored = self._store(run, waiting, archive, encoder, previous=self._previous)
            run.segments.append(stored.segment)
        else:
            self._drop(run)
            return self.store_next(archive, encoder, grows=grows)
        stored = replace(stored, changes=sum(piece.facts.changes for piece in waiting))
        with self._lock:
            run.stored = len(pieces)
        if is_whole:
            self._drop(run)
        return stored

    def _store(
        self,
        run: _Run,
        pieces: Sequence[_Piece],
        archive: Archive,
        encoder: Encoder,
        *,
        previous: PreviousSegment | None,
    ) -> StoredChanges:
        if self.stretch is None:
            raise AssertionError("store_next requires a base snapshot")
        first = pieces[0]
        last = pieces[-1]
        joined = replace(
            last.facts,
            first=first.facts.first,
            since=first.facts.since,
            changes=sum(piece.facts.changes for piece in pieces),
            payload=self._read(run.file, first.offset, last.offset + last.size_bytes - first.offset),
        )
        segment, self._previous = store_segment(archive, self.stretch, joined, encoder=encoder, previous=previous)
        return StoredChanges(replace(joined, payload=b""), segment, 0)

    def _read(self, file: ScratchFile, offset: int, size_bytes: int) -> bytes:
        try:
            payload = file.read_at(offset, size_bytes)
        except FileUnreadable:
            self.is_lost = True
            raise
        if len(payload) < size_bytes:
            self.is_lost = True
            raise FileUnreadable(
                f"{size_bytes - len(payload)} bytes of recorded changes are missing from the temporary file",
                subject=self._scratch.place,
                next_step=hint(
                    "etcd-dr reads these changes from etcd again. Check the kernel log for disk errors:",
                    ShellCommand("dmesg | tail"),
                ),
            )
        return payload

    def _run_for(self, recorded: Recorded) -> _Run:
        with self._lock:
            run = self._runs[-1] if self._runs else None
            if run is not None and not run.is_whole:
                first = run.pieces[0].facts
                last = run.pieces[-1].facts
                is_large = run.size_bytes + len(recorded.payload) > GROWS_TO_BYTES
                # Where time passed of which nothing is known, their names have to show it.
                if recorded.until - first.since < GROWS_FOR and not is_large and recorded.since == last.until:
                    return run
                run.is_whole = True
        lent = ExitStack()
        made = _Run(lent.enter_context(self._scratch.create(expected_bytes=GROWS_TO_BYTES)), lent)
        with self._lock:
            self._runs.append(made)
        return made

    def _drop(self, run: _Run) -> None:
        with self._lock:
            if run in self._runs:
                self._runs.remove(run)
        run.lent.close()


@dataclass(frozen=True, slots=True)
class PrunedChanges:
    """What was removed of the log. `failure` is the first refusal that was no lock."""

    removed: tuple[SegmentRemoval, ...] = ()
    failure: StoreError | None = None

    @property
    def freed_bytes(self) -> int:
        return sum(removal.size_bytes for removal in self.removed)


def doubtful_names(catalogue: Catalogue) -> Collection[str]:
    """Return the names of what may be a snapshot that the log needs, and is not known well enough here."""
    unread = {each.name for each in catalogue.unreadable} | {each.name for each in catalogue.uncommitted}
    hidden = {snapshot.snapshot_id for snapshot in catalogue.hidden}
    return unread | hidden | {each.summary.id for each in catalogue.unsigned}


def prune_changes(archive: Archive, planned: Sequence[SegmentRemoval], listed: Sequence[Segment]) -> PrunedChanges:
    """Remove what was `planned` of the segments that are `listed`, and of the others those that larger ones make superfluous.

    Raises StoreError when the store cannot be reached or read, and Cancelled.
    """
    going = {segment for removal in planned for segment in removal.segments}
    removed = []
    failure = None
    # One after the other: whether copies are locked shows when the first ones should be gone.
    for removal in chain(planned, _sound_copies(archive, [each for each in listed if each not in going])):
        gone, failure = _remove(archive, removal)
        if gone:
            removed.append(replace(removal, segments=gone))
            archive.emit(
                "changes.pruned",
                stretch=str(removal.stretch),
                segments=len(gone),
                bytes=removed[-1].size_bytes,
                reason=removal.reason,
            )
        if failure is not None:
            break
    return PrunedChanges(tuple(removed), failure)


def _sound_copies(archive: Archive, listed: Sequence[Segment]) -> Iterator[SegmentRemoval]:
    """Yield the segments that larger ones make superfluous, each time after the larger one was read.

    Where nothing of them goes, they are locked, and so are the others of that stretch: no more is read there.
    """
    covered: dict[Segment, list[Segment]] = {}
    for segment, whole in covered_segments(listed):
        covered.setdefault(whole, []).append(segment)
    locked: set[SnapshotId] = set()
    for whole, segments in covered.items():
        if whole.stretch in locked:
            continue
        try:
            read_stored_segment(archive, whole)
        except UNUSABLE:
            continue
        yield SegmentRemoval(whole.stretch, tuple(segments), "merged into a larger segment")
        if archive.size_of(segments[0].key(archive.layout)) is not None:
            locked.add(whole.stretch)


def _remove(archive: Archive, removal: SegmentRemoval) -> tuple[tuple[Segment, ...], StoreError | None]:
    """Delete segments in order until one is locked; return those that are gone, and another refusal that ended it."""
    gone: list[Segment] = []
    for segment in removal.segments:
        archive.context.raise_if_cancelled()
        try:
            archive.store.delete(segment.key(archive.layout))
        except ObjectLocked:
            break
        except StoreUnreachable:
            raise
        except StoreError as error:
            return tuple(gone), error
        gone.append(segment)
    return tuple(gone), None
