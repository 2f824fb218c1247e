"""The catalogue: the snapshots of a cluster with their proofs and pins, and those that are not there any more.

- Of a file that was imported without a word about its age, only the file's date is known, and that may be a copy's.
  Such a snapshot is never newer than one that has a higher revision and a time of its own (`misdated`). Nor is one
  whose time is still to come: a clock was wrong (domain/text.py).
- Whoever removes a snapshot leaves a line, `removed/<snapshot id>.json`, before the first object goes. It also keeps
  what a report of that month has to tell: when the snapshot was taken, and what was proven of it.
- A signed manifest names the signed snapshots before it, and `newest.json` those that no manifest names yet. One that
  is named, is not there, and has no signed line has vanished: it was deleted by hand, by a rule of the bucket, by an
  etcd-dr that signs nothing, or by somebody who should not.
- Who can write to the store can also put an old `newest.json` back. What was removed with it is then known only to a
  process that had seen it.
- The data of a watched snapshot are a file of another tool, which removes its old ones as it likes (`expired`).
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from functools import cached_property
from itertools import accumulate
from operator import attrgetter
from typing import Literal

from pydantic import AwareDatetime

from etcd_dr.domain.digest import Digest
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.records import StoredRecord
from etcd_dr.domain.signatures import Standing, Vouching
from etcd_dr.domain.snapshots.cautions import Caution, find_cautions
from etcd_dr.domain.snapshots.hidden import HiddenCheckFailure, HiddenSnapshot
from etcd_dr.domain.snapshots.manifest import (
    EarlierSnapshot,
    LateTime,
    TopologyMember,
    have_no_member_in_common,
)
from etcd_dr.domain.snapshots.new_beginning import NewBeginning, open_beginning
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.domain.snapshots.proof import (
    Proof,
    ProofLevel,
    ProofResult,
)
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import IN_STEP, is_ahead

TIME_LABEL = "import.taken_at"
"""The label of an imported snapshot that says what told its time."""
_ONLY_THE_FILE = ("file", "present")


class Attestation(StoredRecord):
    """A signed statement that a user checked an unsigned snapshot and marked its content as trusted. The statement
    applies to the content at the time of signing. It does not cover the earlier snapshots listed in the manifest's
    `previous` field."""

    version: Literal[1] = 1
    at: AwareDatetime
    by: str
    objects: Mapping[str, Digest]
    """The SHA-256 of the stored manifest and of each verification result, by name relative to the snapshot's folder."""


class ClusterMarker(StoredRecord):
    """Identifies the etcd cluster that owns a prefix in the store. If a recovery creates a new cluster ID, the ID is
    added to `etcd_cluster_ids`."""

    version: Literal[1] = 1
    cluster: str
    etcd_cluster_ids: tuple[str, ...]
    created_at: AwareDatetime
    created_by: str


def misdated(snapshots: Iterable[Snapshot], *, now: datetime | None = None) -> Mapping[str, Snapshot]:
    """Return the snapshots, by id, whose date is not theirs, each with the oldest one that shows it.

    Only the date of an imported file was known of them, or, by `now`, their own is still to come; and one that was
    taken before that date has a higher revision.
    """
    ordered = sorted(snapshots, key=attrgetter("order"))
    doubtful = [s for s in ordered if _is_doubtful(s, now)]
    if not doubtful:
        return {}
    sure = [s for s in ordered if not _is_doubtful(s, now)]
    highest = list(accumulate((s.summary.revision for s in sure), max))
    found = {}
    for snapshot in doubtful:
        place = bisect_right(highest, snapshot.summary.revision)
        if place < len(sure) and sure[place].order < snapshot.order:
            found[snapshot.summary.id] = sure[place]
    return found


def _is_doubtful(snapshot: Snapshot, now: datetime | None) -> bool:
    is_wrong = now is not None and is_ahead(snapshot.summary.taken_at, now=now)
    return is_wrong or snapshot.summary.labels.get(TIME_LABEL) in _ONLY_THE_FILE


def oldest_first(snapshots: Iterable[Snapshot], *, now: datetime | None = None) -> tuple[Snapshot, ...]:
    """Return snapshots in order of time; what is misdated goes before the one that shows it."""
    listed = tuple(snapshots)
    shown_by = misdated(listed, now=now)
    if not shown_by:
        return tuple(sorted(listed, key=attrgetter("order")))

    def place(snapshot: Snapshot) -> tuple[tuple[datetime, datetime, str], bool, tuple[datetime, datetime, str]]:
        other = shown_by.get(snapshot.summary.id)
        return (other or snapshot).order, other is None, snapshot.order

    return tuple(sorted(listed, key=place))


def expired(snapshots: Sequence[Snapshot]) -> tuple[Snapshot, ...]:
    """Return the watched snapshots, of some in order of time, that the tool which wrote them has
    removed in its own time.

    A newer file is there: that the newest one is gone is news. A pinned one is left out, because
    somebody wanted to keep it.
    """
    watched = [each for each in snapshots if each.summary.watched is not None]
    last = max((place for place, each in enumerate(watched) if not each.is_gone), default=0)
    return tuple(each for each in watched[:last] if each.is_gone and not each.is_pinned)


class NewestSnapshots(StoredRecord):
    """Lists the signed snapshots that no manifest refers to yet. The list has one entry, unless several snapshots were
    committed at the same time. etcd-dr rereads this record immediately before updating it, to preserve any entry that
    another process has added."""

    version: Literal[1] = 1
    cluster: str
    snapshots: tuple[EarlierSnapshot, ...]

    def followed_by(self, newest: EarlierSnapshot, names: tuple[EarlierSnapshot, ...]) -> NewestSnapshots:
        """Return it with a snapshot more, whose manifest names these."""
        known = {newest.id, *(each.id for each in names)}
        return self.replace(snapshots=(*(s for s in self.snapshots if s.id not in known), newest))


class PastProof(StoredRecord):
    """The summary of a verification result that is kept after the snapshot is deleted."""

    level: ProofLevel
    result: ProofResult
    at: AwareDatetime
    rto_seconds: float | None = None
    """The recovery time, if a drill measured it."""


class RemovedSnapshot(StoredRecord):
    """The record of a deleted snapshot, stored as `removed/<snapshot id>.json`. The `reason` field indicates whether
    the snapshot was deleted by the retention policy or at a user's request. If the manifest was missing or unreadable,
    only the ID is known, and `revision` and `database_bytes` are 0."""

    version: Literal[1] = 1
    id: str
    cluster: str
    taken_at: AwareDatetime
    finished_at: AwareDatetime
    removed_at: AwareDatetime
    removed_by: str
    reason: str
    revision: int
    database_bytes: int
    was_vouched_for: bool = True
    """False if trusted signers were configured and the snapshot had no trusted signature. In that case, it did not
    count as verified."""
    proofs: tuple[PastProof, ...] = ()
    recorded_after: int | None = None
    """The revision from which a verified change log led to this snapshot. None if there was no such change log, or if
    this is unknown."""
    late: tuple[LateTime, ...] = ()
    """The same as `changes.late` in a manifest."""


@dataclass(frozen=True, slots=True)
class RemovalLine:
    """A line as it was read, with who vouches for it."""

    removed: RemovedSnapshot
    vouching: Vouching


@dataclass(frozen=True, slots=True)
class VanishedSnapshot:
    """A snapshot that was in the store, and that nobody says to have removed. `named_by` is what still names it: a
    later snapshot, `newest.json`, or the process that had seen it."""

    snapshot_id: str
    named_by: str


@dataclass(frozen=True, slots=True)
class UnreadableEntry:
    """A snapshot folder whose manifest does not parse: reported, never silently skipped, never deleted by us."""

    name: str
    code: str
    reason: str


@dataclass(frozen=True, slots=True)
class UncommittedEntry:
    """A snapshot folder without a manifest: an upload under way, or the remains of one that was cut off."""

    name: str
    newest_object_at: datetime
    object_count: int
    size_bytes: int

    def is_stale(self, *, now: datetime, grace: timedelta) -> bool:
        return now - self.newest_object_at > grace


@dataclass(frozen=True, slots=True)
class RecoveredSnapshot:
    """A snapshot that a whole cluster came back from, at a time: nothing proves more."""

    snapshot_id: str
    at: datetime


@dataclass(frozen=True)
class Catalogue:
    """The snapshots of one cluster, oldest first, with what else was found in their place.

    `unsigned`: those that nobody vouches for, where signers are trusted by name. They are kept apart, so that no rule
    takes one for a snapshot of ours; a person may trust one by its id (`trusting`).

    No `slots`: what rules, metrics and pages ask for again and again is worked out once.
    """

    cluster: str
    snapshots: tuple[Snapshot, ...]
    unreadable: tuple[UnreadableEntry, ...] = ()
    uncommitted: tuple[UncommittedEntry, ...] = ()
    unsigned: tuple[Snapshot, ...] = ()
    vanished: tuple[VanishedSnapshot, ...] = ()
    """Those that were there, and that nobody says to have removed; looked for where signers are trusted by name."""
    recovered: RecoveredSnapshot | None = None
    """What the last recovery was made from that ended well; None: none is known, or it was not looked for."""
    hidden: tuple[HiddenSnapshot, ...] = ()
    """Snapshots that delete markers hide, oldest first."""
    hidden_check_failure: HiddenCheckFailure | None = None
    """Set if it is unknown whether snapshots are hidden."""

    @cached_property
    def everything(self) -> tuple[Snapshot, ...]:
        """All snapshots, vouched for or not, for those who look, keep or remove."""
        return oldest_first((*self.snapshots, *self.unsigned)) if self.unsigned else self.snapshots

    @property
    def is_signed_unasked(self) -> bool:
        """Whether its snapshots are signed, and nobody is named here whose signatures count: a
        configuration may have lost that."""
        return any(s.summary.previous and s.vouching.standing is Standing.NOT_ASKED for s in self.snapshots)

    @cached_property
    def lost_ids(self) -> frozenset[str]:
        """The ids of which nothing is left in the store."""
        there = {each.summary.id for each in self.everything} | {each.name for each in self.unreadable}
        return frozenset(each.snapshot_id for each in self.vanished) - there

    def trusting(self, snapshot_ids: Collection[str]) -> Catalogue:
        """Return it with these snapshots among the others, because a person said so."""
        trusted = [each for each in self.unsigned if str(each.id) in snapshot_ids]
        if not trusted:
            return self
        rest = tuple(each for each in self.unsigned if str(each.id) not in snapshot_ids)
        return replace(self, snapshots=oldest_first((*self.snapshots, *trusted)), unsigned=rest)

    def pinning(self, snapshot_id: SnapshotId, pin: Pin) -> Catalogue:
        """Return it with a pin that is not in the store, where the snapshot has none."""
        pinned = (replace(s, pin=pin) if s.id == snapshot_id and s.pin is None else s for s in self.snapshots)
        return replace(self, snapshots=tuple(pinned))

    @property
    def newest(self) -> Snapshot | None:
        return self.snapshots[-1] if self.snapshots else None

    @cached_property
    def new_beginning(self) -> NewBeginning | None:
        """Where the cluster began anew without its data, while what came after does not count."""
        return open_beginning(self.snapshots)

    @cached_property
    def cautions(self) -> Mapping[str, Caution]:
        """The snapshots that are probably not what a user wants to restore, by ID."""
        return find_cautions(self.snapshots)

    def counts(self, snapshot: Snapshot) -> bool:
        """Whether a snapshot is of the cluster with its data, as far as manifests tell."""
        return self.new_beginning is None or not self.new_beginning.lacks_data(snapshot)

    @cached_property
    def newest_proven(self) -> Snapshot | None:
        """The newest one that has the cluster's data, too: what a recovery would begin with."""
        return next((s for s in reversed(self.snapshots) if s.is_proven and self.counts(s)), None)

    def last_taken_at(self, *, now: datetime) -> datetime | None:
        """Return when the last snapshot was taken, of those whose time can be true; None: there is none.

        A slot of the schedule that waited for a time to come would wait for years.
        """
        return next(
            (s.taken_at for s in reversed(self.snapshots) if not is_ahead(s.taken_at, now=now, skew=IN_STEP)), None
        )

    @cached_property
    def drills(self) -> tuple[tuple[Snapshot, Proof], ...]:
        """Each snapshot that was drilled with its newest drill, the latest drill first."""
        found = [(s, drill) for s in self.snapshots if (drill := s.drill)]
        return tuple(sorted(found, key=lambda pair: pair[1].at, reverse=True))

    @property
    def last_good_drill_at(self) -> datetime | None:
        """When a drill last passed, on whatever snapshot."""
        return next((drill.at for _, drill in self.drills if drill.passed), None)

    @property
    def recovered_at(self) -> datetime | None:
        """When a recovery from a snapshot last ended well."""
        return self.recovered.at if self.recovered is not None else None

    @property
    def last_drill(self) -> tuple[Snapshot, Proof] | None:
        """The last drill that came to a result: one that could not be carried out says nothing about a snapshot."""
        return next((pair for pair in self.drills if pair[1].result is not ProofResult.INCONCLUSIVE), None)

    @property
    def failed_drill(self) -> tuple[Snapshot, Proof] | None:
        """The last drill, where it failed."""
        last = self.last_drill
        return last if last is not None and not last[1].passed else None

    def knows_none_of(self, topology: tuple[TopologyMember, ...]) -> bool:
        """Tell whether no member shares id, name or peer URL with any that the snapshots of this cluster had.

        A recovery gives new ids and leaves names or addresses, so one of the three is enough. Where nothing is known on
        either side, the answer is no.
        """
        known = (member for snapshot in self.snapshots for member in snapshot.manifest.topology)
        return have_no_member_in_common(known, topology)
