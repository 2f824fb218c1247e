"""The `etcd-dr snapshot pin` and `unpin` commands, which apply to all of a cluster's stores.

Only `unpin` prompts for confirmation, because `pin` cannot cause data loss.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

import click

from etcd_dr.cli.command import Command
from etcd_dr.cli.invocation import Invocation, confirm, pass_invocation
from etcd_dr.cli.output import Page
from etcd_dr.cli.parameters import dry_run_option, yes_option
from etcd_dr.cli.process import whoami
from etcd_dr.cli.snapshots.parameters import RestorePointOptions, stored_snapshot_options
from etcd_dr.cli.snapshots.selection import parse_choice, resolve_snapshot
from etcd_dr.cli.snapshots.stores import (
    failure_status,
    open_stores,
    selected_catalog,
    store_failures,
    warn_of_failure,
    with_unselected_stores,
)
from etcd_dr.cli.stop_hints import PARTIAL_CHANGES_HINT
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


@click.command("snapshot pin", cls=Command, when_stopped=PARTIAL_CHANGES_HINT)
@stored_snapshot_options
@click.option("--reason", metavar="TEXT", default="", help="Reason to record with the pin.")
@dry_run_option
@click.option(
    "--yes", "-y", is_flag=True, expose_value=False, help="Has no effect, because this command does not prompt."
)
@pass_invocation
def pin(invocation: Invocation, *, selection: RestorePointOptions, reason: str, dry_run: bool) -> int:
    """Protect a snapshot from deletion.

    The retention policy and `snapshot prune` keep a pinned snapshot until you unpin it. `snapshot delete` requires
    --force to delete it. If the cluster had lost data before the snapshot, the pin also accepts that loss.

    If the cluster has copies, the pin applies to all stores, even with --store. The command fails if any store cannot
    be updated.

    Examples:
      # Pin the latest snapshot
      etcd-dr snapshot pin latest --reason "before the migration"
    """
    selector = parse_choice(selection)
    with open_stores(invocation, invocation.context()) as access, with_unselected_stores(access) as archive:
        catalog = read_catalog(archive, with_verifications=False)
        snapshot = resolve_snapshot(invocation, selected_catalog(access, catalog), selector, uses_content=False)
        new_pin = Pin(at=access.context.clock.now(), by=whoami(), reason=reason, accepts_history=True)
        signatures = archive.store.signatures
        is_trusted = not signatures.are_required or signatures.trusts(signatures.public_key) is not None
        existing = _with_all_stores(snapshot, catalog).pin
        if not is_trusted and existing is not None and existing.is_trusted:
            invocation.warn("the snapshot keeps its signed pin, because this machine cannot sign a new one")
            new_pin = existing
        is_written = not dry_run and new_pin is not existing
        failures = store_failures(catalog)
        holders = [location.store for location in _with_all_stores(snapshot, catalog).locations]
        if archive.copies and is_written:
            stores = [store for store in archive.per_store if store.name in holders]
            failures |= pin_in_stores(stores, snapshot.id, new_pin)
        elif is_written:
            pin_snapshot(archive, snapshot.id, new_pin)

    results = {store.name: "pinned" if store.name in holders else "absent" for store in catalog.stores}
    document = SnapshotPinDocument(
        snapshot=SnapshotDocument.of(snapshot),
        pin=PinDocument.of(new_pin),
        dry_run=dry_run,
        stores=_store_documents(results, failures),
    )
    invocation.print_result(document, _pin_page(document))
    _warn_if_accepted(invocation, catalog, replace(snapshot, pin=new_pin), is_trusted=is_trusted)
    for name, failure in failures.items():
        advice = (
            f"Until the pin reaches {name}, the snapshot is protected there only by the pin in the other stores. "
            "Run the same command again after you fix the store."
        )
        warn_of_failure(invocation, f"cannot pin the snapshot in {name}", failure, advice)
    return failure_status(failures.values())


def _warn_if_accepted(invocation: Invocation, catalog: Catalog, pinned: Snapshot, *, is_trusted: bool) -> None:
    branch = catalog.tree.branch_of.get(pinned.summary.id)
    disputed = catalog.around(pinned.summary.id).timeline.plausible_branches[1:]
    if branch is None or branch not in disputed or branch.before is None or not pinned.accepts_history:
        return
    if not is_trusted:
        invocation.warn(
            "this pin keeps the snapshot, but does not accept its history, because it is unsigned. To accept the "
            "history, run the command again with --signing-key FILE."
        )
    else:
        invocation.warn(
            hint(
                f"this pin accepts a new history, so restores no longer offer the data of snapshot {branch.before.id} "
                "by default. If the cluster lost that data by accident, remove the pin:",
                ShellCommand(f"etcd-dr snapshot unpin {pinned.id}"),
            )
        )


def _pin_page(result: SnapshotPinDocument) -> Page:
    text = f"{result.snapshot.id} pinned by {result.pin.by}"
    if pinned := [store.store for store in result.stores if store.result == "pinned"]:
        text += f" in {', '.join(pinned)}"
    yield f"dry run: {text}" if result.dry_run else text


@click.command("snapshot unpin", cls=Command, when_stopped=PARTIAL_CHANGES_HINT)
@stored_snapshot_options
@dry_run_option
@yes_option
@pass_invocation
def unpin(invocation: Invocation, *, selection: RestorePointOptions, dry_run: bool, yes: bool) -> int:
    """Remove the pin from a snapshot.

    The retention policy can then delete the snapshot.

    If the cluster has copies, the pin is removed from all stores, even with --store. The command fails if any store
    cannot be updated, because a remaining pin is copied back to the other stores.

    Examples:
      # Unpin a snapshot by its ID prefix
      etcd-dr snapshot unpin 20260820T03
    """
    selector = parse_choice(selection)
    with open_stores(invocation, invocation.context()) as access, with_unselected_stores(access) as archive:
        catalog = read_catalog(archive, with_verifications=False)
        snapshot = resolve_snapshot(invocation, selected_catalog(access, catalog), selector, uses_content=False)
        was_pinned = _with_all_stores(snapshot, catalog).is_pinned
        failures = store_failures(catalog)
        if was_pinned and not dry_run:
            confirm(invocation, f"Snapshot {snapshot.id} will be unpinned", cluster=access.cluster, yes=yes)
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
        dry_run=dry_run,
        stores=_store_documents({store.name: "unpinned" for store in catalog.stores}, failures),
    )
    invocation.print_result(document, f"dry run: {text}" if dry_run else text)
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
