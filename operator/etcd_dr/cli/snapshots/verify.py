"""The `etcd-dr snapshot verify` command, which verifies stored snapshots, a file or a restore point.

The store tracks results per snapshot, so results for local files and restore points are not saved.
"""

from __future__ import annotations

import os
from copy import copy
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import click

from etcd_dr.cli.cluster_access import ClusterAccess
from etcd_dr.cli.command import Command
from etcd_dr.cli.error_reporting import exit_status_for_code
from etcd_dr.cli.invocation import Invocation, pass_invocation
from etcd_dr.cli.parameters import collect_options
from etcd_dr.cli.process import cancel_on_signals
from etcd_dr.cli.snapshots.inspection import examine_file, examine_restore_point
from etcd_dr.cli.snapshots.parameters import RestorePointOptions, restore_point_options
from etcd_dr.cli.snapshots.selection import parse_choice, resolve_restore_point
from etcd_dr.cli.snapshots.status import print_file_status
from etcd_dr.cli.snapshots.stores import (
    find_cluster_destination,
    open_stores,
    store_failures,
    with_unselected_stores,
)
from etcd_dr.cli.snapshots.verify_output import (
    catalog_document,
    catalog_page,
    stores_document,
    stores_page,
    stores_status,
    verification_status,
)
from etcd_dr.cli.stop_hints import READ_ONLY_HINT
from etcd_dr.domain.external_backups.file_kind import InspectedFile
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.selection import Latest, describe_skipped
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel
from etcd_dr.errors import MemberUnreachable, SnapshotNotFound, SnapshotVerificationFailed, UsageError
from etcd_dr.wiring.toolset import ConfiguredToolset
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.copies.verify import MultiStoreVerifier, StoreVerification
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.index import rebuild_index
from etcd_dr.workflows.snapshots.verify import verify_snapshot
from etcd_dr.workflows.snapshots.verify_change_log import add_change_log_results, add_change_log_results_by_store

_EVENTS_SHOWN_IN_RESULT = ("snapshot.verified", "copy.repaired")


@dataclass(frozen=True, kw_only=True)
class SnapshotVerifyOptions:
    selection: RestorePointOptions
    everything: bool
    level: str | None
    record: bool
    repair: bool


@click.command("snapshot verify", cls=Command, when_stopped=READ_ONLY_HINT)
@restore_point_options
@click.option("--all", "everything", is_flag=True, help="Verify every snapshot of the cluster, oldest first.")
@click.option(
    "--level",
    type=click.Choice(("stored", "intact", "consistent")),
    metavar="LEVEL",
    help="Fail unless this verification level is reached: stored, intact or consistent.",
)
@click.option(
    "--record/--no-record", default=True, show_default=True, help="Save the verification results in the store."
)
@click.option("--repair", is_flag=True, help="Replace damaged or missing objects from the cluster's other stores.")
@collect_options("options", SnapshotVerifyOptions)
@pass_invocation
def verify(invocation: Invocation, options: SnapshotVerifyOptions) -> int:
    """Verify a stored snapshot.

    Verifies the latest snapshot unless you specify another snapshot or a file. The results are stored with the
    snapshot. If you specify a point in time between two snapshots, the command builds the database for that time and
    checks it.

    Without an age identity, only the checksum of the stored data is verified. With an identity, every database page and
    the change log up to the snapshot are also checked. If the members are reachable and still have the snapshot's
    revision, the snapshot's hash is compared with the members' hashes.

    If the cluster has copies, each store is checked, and the command fails if a store cannot be listed. Damage that
    --repair fixes does not affect the exit status.

    Exit status: 0 if every selected snapshot was verified as far as the options allow, or 1 if damage was found. If a
    snapshot cannot be read, the status is that of the error, such as 74 for an archived snapshot, or 77 for denied
    access or a wrong key. If the level specified with --level was not reached, the status is 77 if no identity is
    available, 69 if the members are unreachable, or 75 if the comparison with the members was inconclusive.

    Examples:
      # Verify the latest snapshot
      etcd-dr snapshot verify --identity etcd-dr.key

      # Verify all snapshots, and fail if any cannot be fully read
      etcd-dr snapshot verify --all --level intact --identity etcd-dr.key

      # Replace damaged objects with intact copies
      etcd-dr snapshot verify --all --repair
    """
    _reject_conflicting_options(options)
    argument = options.selection.snapshot
    if argument is not None and (os.sep in argument or Path(argument).is_file()):
        _reject_repair(options, "a file cannot be repaired", "Specify a stored snapshot or --all.")
        return _report_inspection(invocation, examine_file(invocation, Path(argument), full=True))
    selector = parse_choice(options.selection, default="latest")
    try:
        invocation.target_for_files()  # Prints the notes about the etcd connection.
    except MemberUnreachable as error:  # DNS discovery failed, but the store can still be verified.
        invocation.warn(str(error))
    with (
        cancel_on_signals() as cancellation,
        open_stores(
            invocation, invocation.context(cancellation, suppressed_events=_EVENTS_SHOWN_IN_RESULT)
        ) as selected,
        with_unselected_stores(selected) as archive,
    ):
        if not archive.copies:
            _reject_repair(
                options,
                "the cluster has no other store to repair from",
                "Use a configuration file that lists the other stores under `copies`.",
            )
        access = replace(
            selected, archive=archive if options.repair or selected.target.copies else archive.without_copies
        )
        ports = access.toolset.with_identities()
        if not archive.copies:
            rebuild_index(access.archive)
        catalog = read_catalog(access.archive)
        listed = catalog.all_snapshots if options.everything else ()
        restore_point = (
            None if listed else resolve_restore_point(invocation, access, catalog, selector, uses_content=False)
        )
        if restore_point is not None and restore_point.segments:
            _reject_repair(options, "a point in time cannot be repaired", "Specify a stored snapshot or --all.")
            return _report_inspection(invocation, examine_restore_point(access, restore_point, full=True))
        snapshots = listed if restore_point is None else (restore_point.snapshot,)
        highest = VerificationLevel.INTACT if ports.etcd is None else VerificationLevel.CONSISTENT
        up_to = VerificationLevel(options.level) if options.level else highest
        if archive.copies:
            verifier = MultiStoreVerifier(
                snapshots, options.everything, up_to, options.record, partial(_toolset_for_store, ports)
            )
            stores = _verify_stores(invocation, access, catalog, verifier, repair=options.repair)
            if up_to is not VerificationLevel.STORED:
                add_change_log_results_by_store([store.outcomes for store in stores], catalog, dependencies=ports)
            selection = "--all" if options.everything else str(snapshots[0].id)
            page = stores_page(invocation, stores, repair_selection=None if options.repair else selection)
            invocation.print_result(stores_document(stores, snapshots), page)
            status = stores_status(stores, must_reach=options.level is not None)
        else:
            outcomes = [
                verify_snapshot(snapshot, up_to=up_to, dependencies=ports, record=options.record)
                for snapshot in snapshots
            ]
            if up_to is not VerificationLevel.STORED:
                outcomes = add_change_log_results(outcomes, catalog, dependencies=ports)
            invocation.print_result(catalog_document(catalog, outcomes), catalog_page(invocation, catalog, outcomes))
            status = verification_status(outcomes, must_reach=options.level is not None)
            if options.everything and catalog.unreadable:
                status = SnapshotVerificationFailed.exit_status
    if options.everything and (skipped := describe_skipped(catalog, after=snapshots[-1])):
        invocation.warn_about_selection(invocation.hints.complete(skipped))
    if status == 0 and isinstance(selector, Latest):
        return _status_for_newer_snapshots(catalog, snapshots[-1])
    return status


def _status_for_newer_snapshots(catalog: Catalog, verified: Snapshot) -> int:
    """Return a failing exit status if an older snapshot was selected because the latest one is unreadable or hidden."""
    if unreadable := catalog.unreadable_after(verified):
        return exit_status_for_code(unreadable[-1].code)
    hidden = (snapshot for snapshot in catalog.hidden if snapshot.snapshot_id != verified.summary.id)
    return SnapshotNotFound.exit_status if any(snapshot.taken_at >= verified.taken_at for snapshot in hidden) else 0


def _toolset_for_store(ports: ConfiguredToolset, archive: Archive) -> ConfiguredToolset:
    """Return a toolset for one store. It shares the loaded keys, because a key in a pipe can be read only once."""
    toolset = copy(ports)
    toolset.archive = archive
    return toolset


def _verify_stores(
    invocation: Invocation, access: ClusterAccess, catalog: Catalog, verifier: MultiStoreVerifier, *, repair: bool
) -> list[StoreVerification]:
    """Verify the selected stores. Any other stores in the archive serve only as sources for repairs."""
    failures = store_failures(catalog)
    selected = access.target.stores
    stores = [
        StoreVerification(archive, failures.get(archive.name)) for archive in access.archive.per_store[: len(selected)]
    ]
    for store in stores:
        if store.failure is None:
            verifier.verify(store)
    if not repair:
        return stores

    def sources_for(store: StoreVerification) -> list[Archive]:
        return [archive for archive in access.archive.per_store if archive.name not in (store.archive.name, *failures)]

    for name, failure in failures.items():
        invocation.warn(f"cannot use {name} as a source for repairs: {failure.message}")
    for store in stores:
        if store.failure is None and store.has_damage and (sources := sources_for(store)):
            verifier.repair(store, sources)
    for settings, store in zip(selected, stores, strict=True):
        destination = find_cluster_destination(invocation, settings.section, store.archive)
        if store.failure is None and destination is not None and (sources := sources_for(store)):
            verifier.refill(store, sources, destination)
    return stores


def _reject_conflicting_options(options: SnapshotVerifyOptions) -> None:
    if options.everything and options.selection != RestorePointOptions():
        raise UsageError(
            "--all cannot be combined with a specific snapshot", next_step="Specify either --all or one snapshot."
        )
    if not options.record:
        _reject_repair(options, "a repair must record its result", "Remove --no-record or --repair.")


def _reject_repair(options: SnapshotVerifyOptions, reason: str, next_step: str) -> None:
    if options.repair:
        raise UsageError(reason, subject="--repair", next_step=next_step)


def _report_inspection(invocation: Invocation, inspected: InspectedFile) -> int:
    print_file_status(invocation, inspected)
    return 0 if inspected.examination.is_intact else SnapshotVerificationFailed.exit_status
