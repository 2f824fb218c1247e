"""Compare the log of changes with each snapshot that is taken, record by record, without a private key.

What a recorder does with it:

    digests = ChangeDigests(directory)                  # one for each cluster, as long as the process runs
    digests.begin(stretch, after=revision)              # a recording begins, or goes on where another replica left it
    digests.take_in(payload, first_revision)            # each segment, as soon as it is closed, in order
    digests.stored(after, at=now)                       # the store had everything up to `after`, and has more since `now`
    digests.begin_anew_behind                           # not None: the log is wrong; begin a new stretch behind this snapshot

`take_snapshot` does the rest (`SnapshotHooks.changes`): it compares the scratch file that its proofs are made on, and says in the
manifest what was compared. What was compared is then forgotten, so each record is looked at once.

- A change takes 24 bytes, on disk where there are many: MOST_CHANGES at most. What came before these is forgotten, and so not compared.
- The manifest also says when the store was behind by more than `late_after`: of that, the log shows nothing.
- What another replica recorded, or this one before it was started anew, is not known here. `ComparedChanges.after` says where
  comparing began.
"""

from __future__ import annotations

import mmap
from collections.abc import Callable
from datetime import datetime, timedelta
from pathlib import Path
from tempfile import TemporaryFile
from threading import Lock
from typing import TYPE_CHECKING

from etcd_dr.domain.database import DatabaseStatus
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.protobuf import Malformed
from etcd_dr.domain.snapshots.manifest import ComparedChanges, LateTime
from etcd_dr.domain.snapshots.snapshot import Snapshot

if TYPE_CHECKING:  # numpy is loaded when the first change comes
    from etcd_dr.domain.changes.payload import Block

MOST_CHANGES = 20_000_000
"""480 MB on disk: ten thousand changes a second for half an hour, or a thousand for five hours."""
IN_MEMORY = 1 << 18
"""6 MB."""
_MOST_LATE = 50
"""A store that is slow all the time has enough alerts."""


class ChangeDigests:
    """Safe from any thread; what a recorder calls raises nothing.

    `directory` is where many changes are put, in files without a name; None: where temporary files are.
    """

    def __init__(
        self,
        directory: Path | None = None,
        *,
        late_after: timedelta = timedelta(seconds=30),
        most_changes: int = MOST_CHANGES,
        in_memory: int = IN_MEMORY,
    ) -> None:
        self._directory = directory
        self._most = most_changes
        self._most_in_memory = in_memory
        self._mutex = Lock()
        self._stretch: SnapshotId | None = None
        self._after = self._last = 0
        self._on_disk: list[Block] = []
        self._in_memory: list[Block] = []
        self._wrong_at: Snapshot | None = None
        self._late_after = late_after
        self._late: list[LateTime] = []

    @property
    def begin_anew_behind(self) -> Snapshot | None:
        """The snapshot that shows the log to be wrong: nothing more of this stretch is of use. `begin` ends it."""
        return self._wrong_at

    def begin(self, stretch: SnapshotId | None, *, after: int) -> None:
        """Forget what was taken in. From now on come the changes of this stretch behind a revision, without a hole.

        None: of one whose snapshot is still to be found. Nothing is compared until then.
        """
        with self._mutex:
            self._stretch = stretch
            self._wrong_at = None
            self._forget_all(after)

    def take_in(self, payload: bytes, first_revision: int) -> None:
        """Take in a segment's payload (domain/changes/payload.py), in clear.

        Behind a hole, or a payload that does not parse, comparing begins anew.
        """
        from etcd_dr.domain.changes.payload import Block  # noqa: PLC0415 - see above

        try:
            block = Block.of(payload, first_revision)
        except Malformed:
            block = None
        with self._mutex:
            if block is None or first_revision != self._last + 1:
                self._forget_all(first_revision - 1 if block is not None else self._last)
            if block is not None and len(block):
                self._last = block.last
                self._in_memory.append(block)
                if sum(map(len, self._in_memory)) >= self._most_in_memory:
                    self._put_on_disk()

    def stored(self, after: datetime, *, at: datetime) -> None:
        """Take note that the store has what came behind a moment only since another one."""
        if at - after <= self._late_after:
            return
        with self._mutex:
            if self._late and after < self._late[-1].until:
                last = self._late[-1]
                after = last.until
                if at - after <= self._late_after:  # what had waited is stored piece by piece
                    self._late[-1] = LateTime(since=last.since, until=max(at, after))
                    return
            self._late = [*self._late, LateTime(since=after, until=at)][-_MOST_LATE:]

    def compare(
        self, plain: Path, status: DatabaseStatus, *, stop: Callable[[], object] | None = None
    ) -> ComparedChanges | None:
        """Return what the log and an intact snapshot file say of the same revisions; None: there are none.

        Raises SnapshotDamaged, FileUnreadable and what `stop` raises.
        """
        with self._mutex:
            stretch = self._stretch
            after = self._after
            blocks = [*self._on_disk, *self._in_memory]
            up_to = min(self._last, status.current_revision)
            late = tuple(self._late)
        if stretch is None or up_to < after or (up_to == after < status.current_revision):
            return None
        from etcd_dr.boltdb.examination import later_records  # noqa: PLC0415 - see above
        from etcd_dr.domain.changes.payload import compare  # noqa: PLC0415

        compared = compare(
            blocks,
            later_records(plain, after=after, up_to=up_to, stop=stop),
            after=after,
            up_to=up_to,
            compact_revision=status.compact_revision,
        )
        return ComparedChanges(
            stretch=str(stretch),
            after=after,
            up_to=up_to,
            records=compared.records,
            agrees=not compared.differences,
            detail="; ".join(compared.differences),
            late=late,
        )

    def settle(self, snapshot: Snapshot) -> None:
        """Take note of a snapshot that was committed: what was compared with it is forgotten, or the whole stretch is wrong."""
        compared = snapshot.summary.changes
        with self._mutex:
            if compared is None:
                return
            self._late = [time for time in self._late if time not in compared.late]
            if compared.stretch != str(self._stretch):
                return
            if not compared.agrees:
                self._wrong_at = snapshot
                self._forget_all(self._last)
            elif compared.up_to is not None and snapshot.summary.compact_revision <= compared.up_to:
                self._forget_up_to(compared.up_to)  # else what the snapshot lacks is explained by a later one

    def _forget_all(self, after: int) -> None:
        self._after = self._last = after
        self._on_disk = []
        self._in_memory = []

    def _forget_up_to(self, revision: int) -> None:
        self._after = max(self._after, revision)
        self._on_disk = [block for block in self._on_disk if block.last > revision]
        self._in_memory = [block for block in self._in_memory if block.last > revision]

    def _put_on_disk(self) -> None:
        """Let the system have the memory back. A disk that is full costs the comparison, and not the recording."""
        from etcd_dr.domain.changes.payload import joined  # noqa: PLC0415 - see above

        block = joined(self._in_memory)
        try:
            with TemporaryFile(dir=self._directory) as file:
                file.write(block.rows.data)
                file.flush()
                mapped = mmap.mmap(file.fileno(), block.rows.nbytes, prot=mmap.PROT_READ)
        except OSError:
            self._forget_all(self._last)
            return
        self._on_disk.append(block.mapped(mapped))
        self._in_memory = []
        while sum(map(len, self._on_disk)) > self._most:
            self._forget_up_to(self._on_disk[0].last)
