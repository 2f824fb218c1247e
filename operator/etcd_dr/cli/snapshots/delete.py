"""The `etcd-dr snapshot delete` command, which deletes a snapshot from one store.

Deletions do not propagate. The cluster's other stores are read only to check their pins and to report their copies.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from datetime import datetime

import click

from etcd_dr.cli.cluster_access import ClusterAccess, suggest_copies
from etcd_dr.cli.command import Command
from etcd_dr.cli.invocation import Invocation, confirm, pass_invocation
from etcd_dr.cli.output import Page, hint_block
from etcd_dr.cli.parameters import collect_options, dry_run_option, yes_option
from etcd_dr.cli.process import whoami
from etcd_dr.cli.snapshots.parameters import RestorePointOptions, stored_snapshot_options
from etcd_dr.cli.snapshots.selection import parse_choice, resolve_snapshot
from etcd_dr.cli.snapshots.stores import (
    find_in_store,
    open_stores,
    suggest_other_stores,
    warn_of_failure,
    with_unselected_stores,
)
from etcd_dr.cli.stop_hints import PARTIAL_CHANGES_HINT
from etcd_dr.documents.changes import TimeRangeDocument
from etcd_dr.documents.copy_commands import StoreResultDocument
from etcd_dr.documents.retention import (
    BrokenSnapshotDeleteDocument,
    MissingSnapshotDeleteDocument,
    SnapshotDeleteDocument,
)
from etcd_dr.documents.snapshots import SnapshotDocument
from etcd_dr.domain.changes.retention import windows_lost_without
from etcd_dr.domain.clock_skew import format_time_ago
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.catalog import StoreCatalog
from etcd_dr.domain.snapshots.file_sources import snapshots_with_needed_files
from etcd_dr.domain.text import escape_unprintable, format_size
from etcd_dr.errors import StoreError, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.other_pins import OtherStorePins
from etcd_dr.workflows.snapshots.removal import (
    acknowledge_vanished,
    check_broken,
    check_deletable,
    delete_broken,
    delete_snapshot,
    measure_folder_bytes,
)

_PRESENCE_PHRASES = {
    "present": "still holds the snapshot",
    "damaged": "still holds a damaged copy of the snapshot",
    "unknown": "may still hold the snapshot",
}


@dataclass(frozen=True, kw_only=True)
class SnapshotDeleteOptions:
    selection: RestorePointOptions
    broken: bool
    force: bool
    dry_run: bool
    yes: bool


@click.command("snapshot delete", cls=Command, when_stopped=PARTIAL_CHANGES_HINT)
@stored_snapshot_options
@click.option(
    "--corrupt", "broken", is_flag=True, help="Delete a snapshot whose manifest is unreadable. Requires the full ID."
)
@click.option(
    "--force",
    is_flag=True,
    help="Also allow deleting a pinned snapshot, the latest verified snapshot, or a snapshot that invalidates "
    "part of the change log. With --yes, also allow deleting a snapshot that the change log depends on.",
)
@dry_run_option
@yes_option
@collect_options("options", SnapshotDeleteOptions)
@pass_invocation
def delete(invocation: Invocation, options: SnapshotDeleteOptions) -> None:
    """Delete a snapshot.

    If the cluster has copies, the snapshot is deleted only from the main store or the store specified with --store. If
    the pins in another store cannot be read, the deletion requires --force.

    To delete a snapshot whose manifest is unreadable, specify --corrupt and the full ID. The snapshot is not deleted if
    another version of etcd-dr wrote the manifest, or if the store failed to return the manifest. In both cases, the
    snapshot may still be intact.

    If a snapshot has disappeared from the store, specify its full ID to acknowledge the loss. The snapshot is then no
    longer reported as missing.

    Examples:
      # Delete a snapshot by its ID prefix
      etcd-dr snapshot delete 20260820T03

      # Delete a snapshot with an unreadable manifest
      etcd-dr snapshot delete 20260820T030000Z-9f2c41d07b6a --corrupt
    """
    if options.broken:
        snapshot_id = _parse_full_id(options.selection)
        with _open_first_store(invocation) as (access, others, other_pins):
            _delete_broken(invocation, access, others, snapshot_id, options, other_pins=other_pins)
        return
    selector = parse_choice(options.selection)
    with _open_first_store(invocation) as (access, others, other_pins):
        archive = access.archive
        now = access.context.clock.now()
        with suggest_copies(access.target):
            catalog = read_catalog(archive)
        if options.selection.snapshot is not None and options.selection.snapshot in catalog.lost_ids:
            _acknowledge_missing(invocation, access, others, SnapshotId.parse(options.selection.snapshot), options)
            return
        with suggest_other_stores(archive, [store.name for store in others]):
            snapshot = resolve_snapshot(invocation, catalog, selector, uses_content=False)
        freed_bytes = snapshot.stored_bytes
        lost_ranges = windows_lost_without(read_change_log(archive), catalog.snapshots, {snapshot.id})
        if not options.force:
            check_deletable(archive, snapshot, catalog)
        _check_other_pins(other_pins, snapshot.id, force=options.force)
        if lost_ranges and options.yes and not (options.force or options.dry_run):
            raise UsageError(
                f"the change log depends on this snapshot: {_describe_lost_ranges(lost_ranges, archive)}",
                subject=str(snapshot.id),
                next_step="To delete the snapshot anyway, add --force, or omit --yes and confirm the prompt.",
            )
        if lost_ranges:
            invocation.warn(_describe_lost_ranges(lost_ranges, archive))
        if snapshot is not catalog.newest_verified and snapshot.summary.id in snapshots_with_needed_files(
            catalog.snapshots, kept=catalog.snapshots
        ):
            invocation.warn("this snapshot has the newest copy of control-plane files that reprovisioning needs")
        if not options.dry_run:
            age = format_time_ago(snapshot.taken_at, now=now)
            description = f"Snapshot {snapshot.id} (taken {age}, revision {snapshot.summary.revision})"
            description += f" will be permanently deleted{from_store(archive)}"
            confirm(invocation, description, cluster=access.cluster, yes=options.yes)
            _check_other_pins(other_pins, snapshot.id, force=options.force)
            freed_bytes = delete_snapshot(archive, snapshot, catalog, force=options.force, by=whoami()).freed_bytes
    document = SnapshotDeleteDocument(
        snapshot=SnapshotDocument.of(snapshot),
        freed_bytes=freed_bytes,
        dry_run=options.dry_run,
        restore_points_lost=tuple(TimeRangeDocument(since=since, until=until) for since, until in lost_ranges),
        other_stores=_other_store_documents(others, snapshot.id),
    )
    text = _describe_deletion(archive, snapshot.id, freed_bytes, dry_run=options.dry_run)
    invocation.print_result(document, [text, _other_stores_page(invocation, document.other_stores, snapshot.id)])


@contextmanager
def _open_first_store(invocation: Invocation) -> Iterator[tuple[ClusterAccess, Sequence[StoreCatalog], OtherStorePins]]:
    """Yield the store to delete from, and the catalogs and pins of the cluster's other stores."""
    with (
        open_stores(invocation, invocation.context(with_events=False)) as access,
        with_unselected_stores(access) as archive,
    ):
        others = read_catalog(archive).stores[1:] if archive.copies else ()
        failures = {store.name: store.failure for store in others if store.failure is not None}
        for name, failure in failures.items():
            warn_of_failure(invocation, f"cannot read {name}, so its pins and snapshots are unknown", failure)
        yield replace(access, archive=archive.without_copies), others, OtherStorePins(archive.copies, failures=failures)


def _check_other_pins(other_pins: OtherStorePins, snapshot_id: SnapshotId, *, force: bool) -> None:
    """Raise an error if another store may protect the snapshot. Call this function again after a prompt."""
    if force:
        return
    override = "To delete the snapshot anyway, add --force."
    try:
        store = other_pins.find_current(snapshot_id)
    except StoreError as error:
        error.next_step = hint(error.next_step, override)
        raise
    if store is not None:
        raise UsageError(
            f"the snapshot is protected by a pin in {store}, and pins apply to all stores",
            subject=str(snapshot_id),
            next_step=hint(
                "Unpin the snapshot first:", ShellCommand(f"etcd-dr snapshot unpin {snapshot_id}"), override
            ),
        )


def _presence(store: StoreCatalog, snapshot_id: SnapshotId) -> str:
    if store.catalog is None:
        return "unknown"
    if (snapshot := find_in_store(store, snapshot_id)) is not None:
        return "damaged" if snapshot.is_damaged else "present"
    return "damaged" if any(entry.name == str(snapshot_id) for entry in store.catalog.unreadable) else "absent"


def _other_store_documents(others: Sequence[StoreCatalog], snapshot_id: SnapshotId) -> tuple[StoreResultDocument, ...]:
    return tuple(StoreResultDocument.of(store.name, _presence(store, snapshot_id), store.failure) for store in others)


def _other_stores_page(invocation: Invocation, others: Sequence[StoreResultDocument], snapshot_id: SnapshotId) -> Page:
    for other in others:
        if other.result == "absent":
            yield f"{other.store} does not hold the snapshot"
            continue
        text = hint(
            f"{other.store} {_PRESENCE_PHRASES[other.result]}. To delete it there too, run:",
            ShellCommand(f"etcd-dr snapshot delete --store {other.store} {snapshot_id}"),
        )
        yield hint_block(invocation.hints.complete(text), label="")


def _suggest_repair(invocation: Invocation, others: Sequence[StoreCatalog], snapshot_id: SnapshotId) -> None:
    if any(_presence(store, snapshot_id) == "present" for store in others):
        text = hint(
            "Another store holds this snapshot. To repair the snapshot instead of deleting it, run:",
            ShellCommand(f"etcd-dr snapshot verify --repair {snapshot_id}"),
        )
        invocation.note(invocation.hints.complete(text))


def from_store(archive: Archive) -> str:
    """Return the phrase ` from STORE`, or an empty string if the cluster has only one store."""
    return f" from {archive.name}" if archive.name else ""


def _describe_lost_ranges(lost_ranges: Sequence[tuple[datetime, datetime]], archive: Archive) -> str:
    times = " and ".join(
        f"from {since:%Y-%m-%d %H:%M} until {until:%Y-%m-%d %H:%M} UTC" for since, until in lost_ranges
    )
    return f"after this deletion, point-in-time recovery{from_store(archive)} will no longer be possible {times}"


def _acknowledge_missing(
    invocation: Invocation,
    access: ClusterAccess,
    others: Sequence[StoreCatalog],
    snapshot_id: SnapshotId,
    options: SnapshotDeleteOptions,
) -> None:
    _suggest_repair(invocation, others, snapshot_id)
    if not options.dry_run:
        description = (
            f"Snapshot {snapshot_id} is missing from the store. It will be marked as intentionally removed and no "
            "longer reported as missing"
        )
        confirm(invocation, description, cluster=access.cluster, yes=options.yes)
        acknowledge_vanished(access.archive, snapshot_id, by=whoami())
    text = f"{snapshot_id} {'would' if options.dry_run else 'will'} no longer be reported as missing"
    document = MissingSnapshotDeleteDocument(
        id=str(snapshot_id),
        was_vanished=True,
        freed_bytes=0,
        dry_run=options.dry_run,
        other_stores=_other_store_documents(others, snapshot_id),
    )
    invocation.print_result(
        document,
        [text + from_store(access.archive), _other_stores_page(invocation, document.other_stores, snapshot_id)],
    )


def _describe_deletion(archive: Archive, snapshot_id: SnapshotId, freed_bytes: int, *, dry_run: bool) -> str:
    verb = "would be" if dry_run else "was"
    return f"{snapshot_id} {verb} deleted{from_store(archive)} ({format_size(freed_bytes)})"


def _parse_full_id(choice: RestorePointOptions) -> SnapshotId:
    with suppress(ValueError):
        if choice.snapshot is not None and choice.at is None and choice.revision is None:
            return SnapshotId.parse(choice.snapshot)
    raise UsageError(
        "--corrupt requires the full ID of a snapshot",
        next_step=hint(
            "Use an ID from a line that starts with `unreadable` in this list:", ShellCommand("etcd-dr snapshot list")
        ),
    )


def _delete_broken(
    invocation: Invocation,
    access: ClusterAccess,
    others: Sequence[StoreCatalog],
    snapshot_id: SnapshotId,
    options: SnapshotDeleteOptions,
    *,
    other_pins: OtherStorePins,
) -> None:
    with suggest_copies(access.target), suggest_other_stores(access.archive, [store.name for store in others]):
        fault = check_broken(access.archive, snapshot_id, force=options.force)
    _check_other_pins(other_pins, snapshot_id, force=options.force)
    _suggest_repair(invocation, others, snapshot_id)
    freed_bytes = measure_folder_bytes(access.archive, snapshot_id)
    if not options.dry_run:
        description = f"Snapshot {snapshot_id} has an unreadable manifest ({fault})."
        confirm(
            invocation,
            f"{description} Its remaining objects ({format_size(freed_bytes)}) will be permanently deleted",
            cluster=access.cluster,
            yes=options.yes,
        )
        _check_other_pins(other_pins, snapshot_id, force=options.force)
        freed_bytes = delete_broken(access.archive, snapshot_id, force=options.force, by=whoami()).freed_bytes
    document = BrokenSnapshotDeleteDocument(
        id=str(snapshot_id),
        fault=fault,
        freed_bytes=freed_bytes,
        dry_run=options.dry_run,
        other_stores=_other_store_documents(others, snapshot_id),
    )
    text = _describe_deletion(access.archive, snapshot_id, freed_bytes, dry_run=options.dry_run)
    invocation.print_result(
        document,
        [f"{text}: {escape_unprintable(fault)}", _other_stores_page(invocation, document.other_stores, snapshot_id)],
    )
