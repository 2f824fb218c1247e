"""The `etcd-dr snapshot pin` and `unpin` commands, which apply to all of a cluster's stores.

Only `unpin` prompts for confirmation, because `pin` cannot cause data loss.
"""

from __future__ import annotations

from collections.abc import Mapping

from etcd_dr.cli.invocation import Invocation, confirm
from etcd_dr.cli.output import Page
from etcd_dr.cli.process import whoami
from etcd_dr.cli.snapshots.selection import parse_choice, resolve_snapshot
from etcd_dr.cli.snapshots.stores import (
    failure_status,
    open_stores,
    selected_catalog,
    store_failures,
    warn_of_failure,
    with_unselected_stores,
)
from etcd_dr.commands import (
    SnapshotPinCommand,
    SnapshotUnpinCommand,
)
from etcd_dr.documents.copy_commands import StoreResultDocument
from etcd_dr.documents.records import PinDocument
from etcd_dr.documents.retention import (
    SnapshotPinDocument,
    SnapshotUnpinDocument,
)
from etcd_dr.documents.snapshots import SnapshotDocument
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import Failure
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.copies.unpin import unpin_everywhere
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.removal import (
    pin_in_stores,
    pin_snapshot,
    unpin_snapshot,
)


def pin(invocation: Invocation, options: SnapshotPinCommand) -> int:
    selector = parse_choice(options.selection)
    with open_stores(invocation, invocation.context()) as access, with_unselected_stores(access) as archive:
        catalog = read_catalog(archive, with_verifications=False)
        snapshot = resolve_snapshot(invocation, selected_catalog(access, catalog), selector, uses_content=False)
        new_pin = Pin(at=access.context.clock.now(), by=whoami(), reason=options.reason)
        failures = store_failures(catalog)
        holders = [location.store for location in _with_all_stores(snapshot, catalog).locations]
        if archive.copies and not options.dry_run:
            stores = [store for store in archive.per_store if store.name in holders]
            failures |= pin_in_stores(stores, snapshot.id, new_pin)
        elif not options.dry_run:
            pin_snapshot(archive, snapshot.id, new_pin)

    results = {store.name: "pinned" if store.name in holders else "absent" for store in catalog.stores}
    document = SnapshotPinDocument(
        snapshot=SnapshotDocument.of(snapshot),
        pin=PinDocument.of(new_pin),
        dry_run=options.dry_run,
        stores=_store_documents(results, failures),
    )
    invocation.print_result(document, _pin_page(document))
    for name, failure in failures.items():
        advice = (
            f"Until the pin reaches {name}, the snapshot is protected there only by the pin in the other stores. "
            "Run the same command again after you fix the store."
        )
        warn_of_failure(invocation, f"cannot pin the snapshot in {name}", failure, advice)
    return failure_status(failures.values())


def _pin_page(result: SnapshotPinDocument) -> Page:
    text = f"{result.snapshot.id} pinned by {result.pin.by}"
    if pinned := [store.store for store in result.stores if store.result == "pinned"]:
        text += f" in {', '.join(pinned)}"
    yield f"dry run: {text}" if result.dry_run else text


def unpin(invocation: Invocation, options: SnapshotUnpinCommand) -> int:
    selector = parse_choice(options.selection)
    with open_stores(invocation, invocation.context()) as access, with_unselected_stores(access) as archive:
        catalog = read_catalog(archive, with_verifications=False)
        snapshot = resolve_snapshot(invocation, selected_catalog(access, catalog), selector, uses_content=False)
        was_pinned = _with_all_stores(snapshot, catalog).is_pinned
        failures = store_failures(catalog)
        if was_pinned and not options.dry_run:
            confirm(invocation, f"Snapshot {snapshot.id} will be unpinned", cluster=access.cluster, yes=options.yes)
            if archive.copies:
                stores = [store for store in archive.per_store if store.name not in failures]
                failures |= {name: Failure.of(error) for name, error in unpin_everywhere(stores, snapshot.id).items()}
            else:
                was_pinned = unpin_snapshot(archive, snapshot.id)

    text = f"{snapshot.id} is no longer pinned" if was_pinned else f"{snapshot.id} was not pinned"
    if failures:
        text = f"{snapshot.id} may still be pinned in {', '.join(failures)}"
    document = SnapshotUnpinDocument(
        snapshot=SnapshotDocument.of(snapshot),
        was_pinned=was_pinned,
        dry_run=options.dry_run,
        stores=_store_documents({store.name: "unpinned" for store in catalog.stores}, failures),
    )
    invocation.print_result(document, f"dry run: {text}" if options.dry_run else text)
    for name, failure in failures.items():
        advice = hint(
            f"If {name} has the pin, it will be copied back to the other stores. After you fix the error, run:",
            ShellCommand(f"etcd-dr snapshot unpin {snapshot.id}"),
        )
        warn_of_failure(invocation, f"cannot unpin the snapshot in {name}", failure, advice)
    return failure_status(failures.values())


def _with_all_stores(snapshot: Snapshot, combined: Catalog) -> Snapshot:
    """Return the snapshot with its locations and its pin from all stores, even if `--store` selected one store."""
    return next((entry for entry in combined.all_snapshots if entry.summary.id == snapshot.summary.id), snapshot)


def _store_documents(results: Mapping[str, str], failures: Mapping[str, Failure]) -> tuple[StoreResultDocument, ...]:
    return tuple(
        StoreResultDocument.of(name, "failed" if name in failures else result, failures.get(name))
        for name, result in results.items()
    )
