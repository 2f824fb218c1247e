"""Reads the data for a monthly report from the store, and writes the signed report files.

The store is listed once and never modified. To keep the number of reads independent of store size, records are read
only for snapshots taken or tested during the month, plus a few on either side.

A gap between backups can cross a month boundary, so the search extends in both directions to the nearest verified
snapshot, if any.

Each file is written atomically. The report page is written last, so it never refers to a missing file.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from pathlib import Path
from typing import TypeVar

from etcd_dr.config.target import Target
from etcd_dr.domain.copies.catalog import combine_catalogs
from etcd_dr.domain.layout import format_compact_time
from etcd_dr.domain.monthly_report.report import REPORT_SIGNATURE_NAMESPACE, Month, MonthFacts, ReportSettings
from etcd_dr.domain.monthly_report.rules import was_verified
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.snapshots.catalog import Catalog, CheckedRemoval, StoreCatalog, UnreadableEntry
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import Verification, VerificationLevel, VerificationName
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.errors import Failure, FileExists, ManifestInvalid, ObjectMissing
from etcd_dr.ports.files import FileSink, atomic_file
from etcd_dr.ports.object_store import StoreEntry
from etcd_dr.ports.signatures import Signatures
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.clusters import try_read_marker
from etcd_dr.workflows.external_backups.store import read_ledger
from etcd_dr.workflows.fallback import read_all_stores
from etcd_dr.workflows.readiness.settings import ClusterStoreState, objectives_of, recording_settings, removal_policy
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.folders import SnapshotFolder
from etcd_dr.workflows.snapshots.removal import ListedRemoval, list_removal_records, read_removal_records

_INITIAL_NEIGHBORS = 30
_EARLIER_DRILLS = 3


EntryT = TypeVar("EntryT")


def report_settings(target: Target, facts: MonthFacts, *, is_configured: bool) -> ReportSettings:
    """Return the settings for a monthly report.

    If the configuration does not describe this cluster (`is_configured` is false), its retention policy is unknown, and
    only the newest snapshot is assumed to be kept.
    """
    thresholds = Thresholds().with_overrides(target.health.thresholds)
    interval = ClusterStoreState(target, facts.now, facts.catalog, facts.external_backups).interval
    return ReportSettings(
        objectives=objectives_of(target),
        policy=removal_policy(target) if is_configured else RetentionPolicy(keep_last=1),
        changes=recording_settings(target),
        max_snapshot_age=interval * thresholds.snapshot_stale_warning_intervals if interval else timedelta(days=1),
    )


def read_month(archive: Archive, month: Month) -> MonthFacts:
    if archive.copies:
        return _read_month_from_all_stores(archive, month)
    now = archive.context.clock.now()
    marker, _ = try_read_marker(archive)
    ledger = read_ledger(archive)
    removals = list_removal_records(archive)
    neighbors = _INITIAL_NEIGHBORS
    while True:
        selector = _MonthSelector(month, neighbors)
        catalog = read_catalog(archive, choose=selector)
        removal_times = [removal.taken_at for removal in removals]
        nearby = selector.select_with_neighbors(removal_times, removals)
        removed = read_removal_records(archive, nearby)

        verified_times = [snapshot.taken_at for snapshot in catalog.snapshots if snapshot.is_verified]
        verified_times += [removal.removed.taken_at for removal in removed if was_verified(removal)]
        snapshot_times = [folder.snapshot_id.taken_at for folder in selector.committed]
        if selector.covers_month(snapshot_times, verified_times) and selector.covers_month(
            removal_times, verified_times
        ):
            break
        neighbors *= 10
    return MonthFacts(
        month=month,
        now=now,
        catalog=replace(catalog, unreadable=(*catalog.unreadable, *_unreadable_removals(nearby, removed))),
        removed=removed,
        drills=tuple(_read_drills(archive, month, catalog, selector.committed)),
        retained_times=tuple(folder.snapshot_id.taken_at for folder in selector.committed),
        deletions_recorded_since=ledger.looking_since
        if ledger is not None
        else _deletions_recorded_since(catalog, removals),
        monitored_since=marker.created_at if marker is not None else None,
        external_backups=ledger,
        changes=read_change_log(archive) if ledger is None else None,
    )


def _read_month_from_all_stores(archive: Archive, month: Month) -> MonthFacts:
    now = archive.context.clock.now()
    stores = []
    readable = []
    for result in read_all_stores(archive, lambda store: read_month(store, month), description="the month's records"):
        store = result.archive
        url = store.store.url(store.layout.root)
        if result.error is not None:
            stores.append(StoreCatalog(store.name, url, failure=Failure.of(result.error)))
        elif result.value is not None:
            stores.append(StoreCatalog(store.name, url, result.value.catalog))
            readable.append(result.value)

    # If several stores deleted a snapshot, use the record that shows it as verified.
    removals = sorted((removal for facts in readable for removal in facts.removed), key=was_verified)
    drills = {(snapshot_id, drill.at): drill for facts in readable for snapshot_id, drill in facts.drills}
    return MonthFacts(
        month=month,
        now=now,
        catalog=combine_catalogs(stores, now=now),
        removed=tuple({removal.removed.id: removal for removal in removals}.values()),
        drills=tuple((snapshot_id, drill) for (snapshot_id, _), drill in drills.items()),
        retained_times=tuple(sorted({at for facts in readable for at in facts.retained_times})),
        deletions_recorded_since=min(
            filter(None, (facts.deletions_recorded_since for facts in readable)), default=None
        ),
        monitored_since=min(filter(None, (facts.monitored_since for facts in readable)), default=None),
        changes=read_change_log(archive),
    )


def _deletions_recorded_since(catalog: Catalog, removals: Iterable[ListedRemoval]) -> datetime | None:
    """Return when the store started recording snapshot deletions, or None if unknown.

    This is inferred from the oldest removal record, or the oldest manifest that references earlier snapshots. Both
    features were added in the same etcd-dr release.
    """
    times = [removal.stored.modified_at for removal in removals]
    times += [snapshot.finished_at for snapshot in catalog.snapshots if snapshot.summary.previous is not None]
    return min(times, default=None)


@dataclass(slots=True)
class _MonthSelector:
    """Selects the snapshots to read for a monthly report.

    These are the snapshots taken during the month, plus `neighbors` snapshots on either side. Snapshots tested by the
    month's drills or by the drills immediately preceding them are also included.
    """

    month: Month
    neighbors: int
    committed: list[SnapshotFolder] = field(default_factory=list)
    """All committed folders, including those that were not selected."""

    def __call__(self, committed: list[SnapshotFolder]) -> list[SnapshotFolder]:
        self.committed = committed
        nearby = self.select_with_neighbors([folder.snapshot_id.taken_at for folder in committed], committed)
        drilled = [(name.at, folder.snapshot_id) for folder in committed for name, _ in _list_drills(folder)]
        earlier = sorted((drill for drill in drilled if drill[0] < self.month.start), reverse=True)[:_EARLIER_DRILLS]
        chosen = {folder.snapshot_id for folder in nearby} | {snapshot_id for _, snapshot_id in earlier}
        chosen |= {snapshot_id for at, snapshot_id in drilled if at in self.month}
        return [folder for folder in committed if folder.snapshot_id in chosen]

    def select_with_neighbors(self, times: Sequence[datetime], entries: Sequence[EntryT]) -> Sequence[EntryT]:
        """Return the entries within the month, plus up to `neighbors` entries before and after the month.

        `times` contains the time of each entry and must be sorted.
        """
        start, end = self._month_bounds(times)
        return entries[max(0, start - self.neighbors) : end + self.neighbors]

    def covers_month(self, times: Sequence[datetime], verified_times: Iterable[datetime]) -> bool:
        """Return whether the snapshots read so far span the entire month.

        On each side of the month, the scan must have reached a verified snapshot or the end of the list.
        """
        start, end = self._month_bounds(times)
        verified = list(verified_times)
        covers_start = start <= self.neighbors or any(at < self.month.start for at in verified)
        if not covers_start:
            return False
        return len(times) - end <= self.neighbors or any(at >= self.month.end for at in verified)

    def _month_bounds(self, times: Sequence[datetime]) -> tuple[int, int]:
        return bisect_left(times, self.month.start), bisect_left(times, self.month.end)


def _list_drills(folder: SnapshotFolder) -> Iterator[tuple[VerificationName, StoreEntry]]:
    return ((name, stored) for name, stored in folder.verifications if name.level is VerificationLevel.RESTORABLE)


def _read_drills(
    archive: Archive, month: Month, catalog: Catalog, folders: Iterable[SnapshotFolder]
) -> Iterator[tuple[str, Verification]]:
    """Read the month's drills from the store, because the catalog has only the latest drill of each snapshot."""
    snapshots = {snapshot.id: snapshot for snapshot in catalog.snapshots}
    for folder in folders:
        if (snapshot := snapshots.get(folder.snapshot_id)) is None:
            continue
        for name, stored in _list_drills(folder):
            if name.at not in month:
                continue
            cataloged = [
                verification
                for verification in snapshot.verifications
                if verification.level is name.level
                and format_compact_time(verification.at) == format_compact_time(name.at)
            ]
            drills = cataloged or _read_drill(archive, stored, snapshot)
            yield from ((str(snapshot.id), drill) for drill in drills)


def _read_drill(archive: Archive, stored: StoreEntry, snapshot: Snapshot) -> list[Verification]:
    """Read a drill result from the store and return it in a one-element list.

    The list is empty if the result is missing or invalid, or if it reports success but cannot be trusted.
    """
    with suppress(ObjectMissing, ManifestInvalid):
        drill = archive.read(Verification, stored.key).record
        if (
            drill
            and drill.level is VerificationLevel.RESTORABLE
            and (not drill.passed or drill.matches(snapshot.manifest))
        ):
            return [drill]
    return []


def _unreadable_removals(
    listed: Iterable[ListedRemoval], readable: Iterable[CheckedRemoval]
) -> Iterator[UnreadableEntry]:
    readable_ids = {removal.removed.id for removal in readable}
    for removal in listed:
        if str(removal.snapshot_id) not in readable_ids:
            yield UnreadableEntry(
                str(removal.snapshot_id), ManifestInvalid.code, "cannot read the snapshot's deletion record"
            )


def write_report(
    name: str,
    bodies: Mapping[str, bytes],
    directory: Path,
    *,
    signatures: Signatures | None,
    sink: FileSink,
    overwrite: bool,
) -> tuple[Path, ...]:
    """Write the report files and any detached signatures. `bodies` is keyed by file suffix.

    Raises FileExists before writing anything if a file exists and `overwrite` is not set.
    """
    files = {f"{name}{suffix}": body for suffix, body in bodies.items()}
    if signatures is not None:
        signed = {
            f"{file}.sig": signatures.sign_file(body, purpose=REPORT_SIGNATURE_NAMESPACE).encode()
            for file, body in files.items()
        }
        files = signed | files
    pages = [f"{name}{suffix}" for suffix in reversed(tuple(bodies))]
    existing = [file for file in (*pages, *(f"{page}.sig" for page in pages)) if (directory / file).exists()]
    if existing and not overwrite:
        raise FileExists(
            "the report file already exists",
            subject=str(directory / existing[0]),
            next_step="To replace the report, add --overwrite. To keep both reports, specify another directory with "
            "--to.",
        )
    for file, body in files.items():
        with atomic_file(sink, directory / file, overwrite=overwrite) as part:
            part.write(body)
    for file in existing:  # Delete stale signatures of the replaced report.
        if file not in files:
            (directory / file).unlink()
    return tuple(directory / file for file in files)
