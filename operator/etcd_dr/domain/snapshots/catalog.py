"""The catalog of a cluster's snapshots, and the records that track their removal.

etcd-dr writes `removed/<snapshot id>.json` before it deletes any object of a snapshot. That record preserves the
timestamps and verification results that reports need.

Each signed manifest refers to the preceding signed snapshots, and `newest.json` lists the snapshots that no manifest
refers to yet. A referenced snapshot is reported as *vanished* if it is missing and has no signed removal record. It may
have been deleted by a user, a lifecycle rule, an etcd-dr instance without a signing key, or an attacker.

Anyone with write access can delete the newest snapshots and revert `newest.json` to an older version. Such a deletion
can be detected only by a process that has already seen those snapshots.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from functools import cached_property
from itertools import takewhile
from operator import attrgetter
from typing import ClassVar, Literal

from pydantic import AwareDatetime, Field

from etcd_dr.domain.clock_skew import MAX_SYNCED_CLOCK_SKEW, is_in_future
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.findings import Finding
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.records import StoredRecord
from etcd_dr.domain.signatures import SignatureCheck, SignatureStatus, UncheckedSigning
from etcd_dr.domain.snapshots.cautions import find_cautions
from etcd_dr.domain.snapshots.hidden import HiddenCheckFailure, HiddenSnapshot
from etcd_dr.domain.snapshots.history_tree import HistoryBranch, HistoryTree
from etcd_dr.domain.snapshots.machines import MachineMatch, MemberUrls, match_machines
from etcd_dr.domain.snapshots.manifest import (
    EarlierSnapshot,
    LatePeriod,
    TopologyMember,
    have_no_member_in_common,
)
from etcd_dr.domain.snapshots.ordering import oldest_first
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.domain.snapshots.recovery_facts import RecordedRecovery, RecoveryEnd
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.store_move import StoreMove
from etcd_dr.domain.snapshots.timeline import Timeline
from etcd_dr.domain.snapshots.tree_reader import read_tree
from etcd_dr.domain.snapshots.verification import (
    Verification,
    VerificationLevel,
    VerificationResult,
)
from etcd_dr.errors import Failure

_MAX_LAG_SECONDS = 7e10  # A manifest's times span less than 2,000 years.


class Attestation(StoredRecord):
    """A signed statement that a user checked an unsigned snapshot and marked its content as trusted. The statement
    applies to the content at the time of signing. It does not cover the earlier snapshots listed in the manifest's
    `previous` field."""

    version: Literal[1] = 1
    at: AwareDatetime
    by: str
    objects: Mapping[str, Digest]
    """The SHA-256 of the stored manifest, of each verification result and of the pin, by name relative to the snapshot's folder."""


class ClusterMarker(StoredRecord):
    """Identifies the etcd cluster that owns a prefix in the store. If a recovery creates a new cluster ID, the ID is
    added to `etcd_cluster_ids`."""

    version: Literal[1] = 1
    cluster: str
    etcd_cluster_ids: tuple[str, ...]
    created_at: AwareDatetime
    created_by: str

    @property
    def trusted_ids(self) -> tuple[str, ...]:
        return self.etcd_cluster_ids

    def if_untrusted(self) -> UntrustedMarker:
        return UntrustedMarker(**dict(self))


class UntrustedMarker(ClusterMarker):
    """A marker that lacks a required signature. It keeps other clusters out of the store, but a recovery ignores its IDs.

    Another cluster with the same name has its own signing key, so its marker is never trusted.
    """

    is_trusted: ClassVar[bool] = False
    signed_ids: tuple[str, ...] = Field(default=(), exclude=True)
    """The IDs of the trusted markers that were merged with this one."""

    @property
    def trusted_ids(self) -> tuple[str, ...]:
        return self.signed_ids


def saved_cluster_ids(snapshots: Sequence[Snapshot]) -> tuple[str, ...]:
    """Return the cluster IDs that had claimed the prefix when etcd-dr took these snapshots, in the same order."""
    saved = (snapshot.summary for snapshot in snapshots if snapshot.summary.source_kind != "import")
    return tuple(dict.fromkeys(filter(None, (summary.cluster_id or summary.talos_ca for summary in saved))))


def expired_external_backups(snapshots: Sequence[Snapshot]) -> tuple[Snapshot, ...]:
    """Return the external backups that were deleted by normal backup rotation.

    `snapshots` must be ordered oldest first. A missing backup is considered expired only if it is not pinned and a
    newer backup exists. Any other missing backup must be reported as lost.
    """
    external = [snapshot for snapshot in snapshots if snapshot.summary.external_file is not None]
    last = max((index for index, snapshot in enumerate(external) if not snapshot.is_data_missing), default=0)
    return tuple(snapshot for snapshot in external[:last] if snapshot.is_data_missing and not snapshot.is_pinned)


class AwaitedSnapshot(StoredRecord):
    """A snapshot that the store had not received when it received a manifest that refers to that snapshot."""

    version: Literal[1] = 1
    id: str


class NewestSnapshots(StoredRecord):
    """The newest signed snapshots, which no later manifest references yet.

    There is only one entry unless several snapshots were committed concurrently. etcd-dr rereads this record just
    before updating it, to preserve entries added by other processes.
    """

    version: Literal[1] = 1
    cluster: str
    snapshots: tuple[EarlierSnapshot, ...]

    def followed_by(self, newest: EarlierSnapshot, referenced: tuple[EarlierSnapshot, ...]) -> NewestSnapshots:
        known = {newest.id, *(snapshot.id for snapshot in referenced)}
        return self.replace(snapshots=(*(snapshot for snapshot in self.snapshots if snapshot.id not in known), newest))


class PastVerification(StoredRecord):
    """A verification summary that is retained after the snapshot is deleted."""

    level: VerificationLevel
    result: VerificationResult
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
    verifications: tuple[PastVerification, ...] = Field(default=(), alias="proofs")
    recorded_after: int | None = None
    """The revision after which the change log was verified against this snapshot.

    None if there was no verified change log, or if the revision is unknown.
    """
    late: tuple[LatePeriod, ...] = ()
    """The same as `changes.late` in a manifest."""
    lag_seconds: float | None = Field(default=0, ge=0, le=_MAX_LAG_SECONDS, exclude_if=lambda value: value == 0)
    """How much older the data may have been than `taken_at`, or None if that is unknown."""

    @property
    def lag(self) -> timedelta | None:
        return None if self.lag_seconds is None else timedelta(seconds=self.lag_seconds)


@dataclass(frozen=True, slots=True)
class CheckedRemoval:
    removed: RemovedSnapshot
    signature: SignatureCheck


@dataclass(frozen=True, slots=True)
class VanishedSnapshot:
    """A snapshot that is missing from the store and has no signed removal record.

    `named_by` identifies what still refers to the snapshot, such as a later manifest.
    """

    snapshot_id: str
    named_by: str


@dataclass(frozen=True, slots=True)
class UnreadableEntry:
    """A snapshot folder whose manifest cannot be parsed. It is always reported and never deleted automatically."""

    name: str
    code: str
    reason: str


@dataclass(frozen=True, slots=True)
class UncommittedEntry:
    """A snapshot folder with no manifest, which indicates an ongoing or interrupted upload."""

    name: str
    newest_object_at: datetime
    object_count: int
    size_bytes: int
    has_data: bool = False
    """Whether the snapshot's data has been uploaded."""

    def is_stale(self, *, now: datetime, grace: timedelta) -> bool:
        return now - self.newest_object_at > grace


@dataclass(frozen=True, slots=True)
class RecoveredSnapshot:
    snapshot_id: str
    at: datetime


@dataclass(frozen=True, slots=True)
class StoreCatalog:
    """The result of reading one of a cluster's stores. Either `catalog` or `failure` is set."""

    name: str
    url: str
    catalog: Catalog | None = None
    failure: Failure | None = None


@dataclass(frozen=True)
class Catalog:
    """The snapshots of one cluster, oldest first, and the other entries stored under the cluster's prefix.

    If trusted signers are configured, snapshots without a trusted signature are listed separately in `unsigned`, so
    that they are never used by accident. For the same reason, the snapshots of clones are in `elsewhere`. The class does
    not use `__slots__`, because it has cached properties.
    """

    cluster: str
    snapshots: tuple[Snapshot, ...]
    unreadable: tuple[UnreadableEntry, ...] = ()
    uncommitted: tuple[UncommittedEntry, ...] = ()
    unsigned: tuple[Snapshot, ...] = ()
    vanished: tuple[VanishedSnapshot, ...] = ()
    """Snapshots that are missing without a removal record. They are detected only if trusted signers are configured."""
    recovered: RecoveredSnapshot | None = None
    """The snapshot used by the last successful recovery, or None if there is none or it was not looked up."""
    hidden: tuple[HiddenSnapshot, ...] = ()
    hidden_check_failure: HiddenCheckFailure | None = None
    stores: tuple[StoreCatalog, ...] = ()
    """The stores that this catalog combines, starting with the main store. It is empty for a single store."""
    recoveries: tuple[RecordedRecovery, ...] = ()
    elsewhere: tuple[Snapshot, ...] = ()
    """The trusted snapshots from other machines than those of `snapshots`."""
    clone: str | None = None
    """The clone that `snapshots` belong to, or None for the cluster itself."""
    is_located: bool = False
    """Whether the machines in question have determined `clone`."""
    left_behind: tuple[Snapshot, ...] = ()
    """The last history of the machines in question, if the cluster appears to have moved away from them."""
    outlived: str | None = None
    """The history of a recovery that has replaced the machines in question. It counts as their rival, although they have
    saved no snapshot since."""
    is_temporary: bool = False
    """Whether the cluster has no store, and the catalog has only the backup that the user specified."""
    move_record: StoreMove | None = None
    """The main store's `moved.json`, which may be obsolete. Use `move`."""

    @cached_property
    def trusted(self) -> tuple[Snapshot, ...]:
        return oldest_first((*self.snapshots, *self.elsewhere)) if self.elsewhere else self.snapshots

    @cached_property
    def all_snapshots(self) -> tuple[Snapshot, ...]:
        return oldest_first((*self.trusted, *self.unsigned)) if self.unsigned else self.trusted

    def of_clone(self, clone: str | None) -> Catalog:
        """Return the catalog of a clone, or with None, of the cluster itself."""
        if self.outlived is None and not any(snapshot.summary.may_be_clone for snapshot in self.trusted):
            return self
        own = tuple(snapshot for snapshot in self.trusted if self.clone_of(snapshot) == clone)
        elsewhere = tuple(snapshot for snapshot in self.trusted if self.clone_of(snapshot) != clone)
        if not own and self.tree.heads:
            return self.of_clone(self.tree.heads[0].clone)
        return replace(self, snapshots=own, elsewhere=elsewhere, clone=clone)

    @property
    def depends_on_machines(self) -> bool:
        """Whether `seen_from` can change the catalog, because of a clone, a move or a recovery on other machines."""
        ancestry = self.newest.summary.ancestry if self.newest is not None else None
        if ancestry is not None and ancestry.fork is not None and any(self.tree.replacements):
            return True
        has_moved = any(snapshot.summary.may_be_clone for snapshot in self.snapshots)
        return bool(self.elsewhere or (has_moved and self.tree.left_behind))

    def seen_from(self, members: Sequence[MemberUrls]) -> Catalog:
        """Return the catalog of the cluster or clone on these machines, or this catalog if they are unknown."""
        head = self.tree.head_on(members) if self.depends_on_machines else None
        if head is None and (replacement := self.tree.find_replacement(members)) is not None:
            return replace(self, outlived=replacement[1].id).of_clone(None)
        if head is None or match_machines(head.tip.manifest.topology, members) is MachineMatch.UNKNOWN:
            return self
        left_behind = tuple(head.snapshots) if head in self.tree.left_behind else ()
        # Only a snapshot proves that the replaced machines still have their cluster.
        is_located = self.outlived is None or head.clone is not None
        return replace(self.of_clone(head.clone), is_located=is_located, left_behind=left_behind)

    def around(self, snapshot_id: str) -> Catalog:
        """Return the catalog of the cluster or clone that has this snapshot."""
        snapshot = next((entry for entry in self.elsewhere if entry.summary.id == snapshot_id), None)
        return self if snapshot is None else self.of_clone(self.clone_of(snapshot))

    def clone_of(self, snapshot: Snapshot) -> str | None:
        origin = self.tree.branch_of.get(snapshot.summary.id) or snapshot.summary.ancestry
        return origin.clone if origin is not None else None

    @property
    def unused_cluster_ids(self) -> set[str | None]:
        """The cluster IDs that only other machines and aborted recoveries have."""
        aborted = (recovery.cluster_id for recovery in self.recoveries if recovery.end is RecoveryEnd.ABORTED)
        ids = {*aborted, *(snapshot.summary.cluster_id for snapshot in self.elsewhere)}
        return ids - {branch.tip.summary.cluster_id for branch in self.timeline.plausible_branches}

    @property
    def possible_moves(self) -> list[HistoryBranch]:
        """The clones that were backed up after the cluster itself, which may therefore have moved there."""
        if not self.elsewhere:
            return []
        later = takewhile(lambda head: head.clone != self.clone, self.tree.heads)
        return list(dict.fromkeys([*later, *(head for head in self.rivals if head.clone != self.clone)]))

    @property
    def rivals(self) -> list[HistoryBranch]:
        """The current histories of the clusters among which the user must choose, if this is one of them."""
        rivals = self.tree.rivals if self.elsewhere else []
        return rivals if any(head.clone == self.clone for head in rivals) else []

    @property
    def move(self) -> StoreMove | None:
        """The record of a move to another store, unless this store has received a snapshot since."""
        record = self.move_record
        if record is None or not self.trusted:
            return record
        newest_id = self.trusted[-1].summary.id
        is_stored = any(snapshot.summary.id == record.after for snapshot in self.trusted)
        return None if newest_id > record.after or (is_stored and newest_id != record.after) else record

    @property
    def has_unchecked_signatures(self) -> bool:
        """Whether the newest snapshot is signed, but no signer is trusted."""
        if (newest := self.newest) is None or newest.signature.status is not SignatureStatus.NOT_CHECKED:
            return False
        return bool(newest.summary.previous) or newest.signature.signing is UncheckedSigning.CONTINUES

    @cached_property
    def lost_ids(self) -> frozenset[str]:
        """The IDs of snapshots in `vanished` that have no manifest file at all."""
        present_ids = {entry.summary.id for entry in self.all_snapshots} | {entry.name for entry in self.unreadable}
        return frozenset(snapshot.snapshot_id for snapshot in self.vanished) - present_ids

    def unreadable_after(self, snapshot: Snapshot) -> list[UnreadableEntry]:
        """Return the snapshots with an unreadable manifest that may be newer than `snapshot`, oldest first."""
        newer = []
        for entry in sorted(self.unreadable, key=attrgetter("name")):
            with suppress(ValueError):  # Other entries are verification results and stray objects.
                if SnapshotId.parse(entry.name).taken_at >= snapshot.id.taken_at:
                    newer.append(entry)
        return newer

    def unreadable_results_of(self, snapshot: Snapshot) -> list[UnreadableEntry]:
        """Return the snapshot's verification results that cannot be read and that no later result supersedes."""
        return [entry for entry in self.unreadable if entry.name.startswith(f"{snapshot.summary.id}/")]

    def with_trusted(self, snapshot_ids: Collection[str]) -> Catalog:
        trusted = [snapshot for snapshot in self.unsigned if str(snapshot.id) in snapshot_ids]
        if not trusted:
            return self
        rest = tuple(snapshot for snapshot in self.unsigned if str(snapshot.id) not in snapshot_ids)
        return replace(self, snapshots=oldest_first((*self.snapshots, *trusted)), unsigned=rest).of_clone(self.clone)

    def with_pin(self, snapshot_id: SnapshotId, pin: Pin) -> Catalog:
        """Return a copy of the catalog in which the given snapshot is pinned.

        The pin is not written to the store. If the snapshot is already pinned, its existing pin is kept.
        """
        pinned = (
            replace(snapshot, pin=pin) if snapshot.id == snapshot_id and snapshot.pin is None else snapshot
            for snapshot in self.snapshots
        )
        return replace(self, snapshots=tuple(pinned))

    @property
    def newest(self) -> Snapshot | None:
        return self.snapshots[-1] if self.snapshots else None

    @cached_property
    def tree(self) -> HistoryTree:
        return read_tree(self.trusted, self.recoveries, outlived=self.outlived)

    @cached_property
    def timeline(self) -> Timeline:
        return Timeline(self.snapshots, self.tree, self.tree.current(self.clone))

    @cached_property
    def cautions(self) -> Mapping[str, Finding]:
        return find_cautions(self.trusted, self.tree)

    def has_cluster_data(self, snapshot: Snapshot) -> bool:
        return not self.timeline.is_after_loss(snapshot)

    @property
    def newest_verified(self) -> Snapshot | None:
        """The snapshot that `latest-verified` selects."""
        return self.timeline.latest

    def last_taken_at(self, *, now: datetime) -> datetime | None:
        """Return the time when the newest snapshot was taken, or None if there is no snapshot.

        Snapshots dated in the future are ignored, because they would delay the next scheduled snapshot.
        """
        times = (snapshot.taken_at for snapshot in self.snapshots)
        return max((at for at in times if not is_in_future(at, now=now, skew=MAX_SYNCED_CLOCK_SKEW)), default=None)

    @cached_property
    def drills(self) -> tuple[tuple[Snapshot, Verification], ...]:
        """(snapshot, latest drill result) pairs, most recent drill first."""
        drills = [(snapshot, drill) for snapshot in self.snapshots if (drill := snapshot.drill)]
        return tuple(sorted(drills, key=lambda pair: pair[1].at, reverse=True))

    @property
    def last_good_drill_at(self) -> datetime | None:
        return next((drill.at for _, drill in self.drills if drill.passed), None)

    @property
    def recovered_at(self) -> datetime | None:
        return self.recovered.at if self.recovered is not None else None

    @property
    def last_drill(self) -> tuple[Snapshot, Verification] | None:
        """The last drill that passed or failed. Inconclusive drills are skipped."""
        return next((pair for pair in self.drills if pair[1].result is not VerificationResult.INCONCLUSIVE), None)

    @property
    def failed_drill(self) -> tuple[Snapshot, Verification] | None:
        last = self.last_drill
        return last if last is not None and not last[1].passed else None

    def shares_no_member_with(self, topology: tuple[TopologyMember, ...]) -> bool:
        """Return whether `topology` has no member in common with any snapshot in the catalog.

        Two members are considered the same if their ID, name or peer URL matches, because a recovery changes IDs but
        keeps names or addresses. Returns False if `topology` is empty or the snapshots list no members.
        """
        known = (member for snapshot in self.trusted for member in snapshot.manifest.topology)
        return have_no_member_in_common(known, topology)
