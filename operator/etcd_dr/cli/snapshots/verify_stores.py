"""Runs `etcd-dr snapshot verify` in each store of a cluster that has copies."""

from __future__ import annotations

from collections.abc import Sequence
from copy import copy

from etcd_dr.cli.cluster_access import ClusterAccess
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.output import Page, hint_block
from etcd_dr.cli.snapshots.stores import (
    failure_status,
    find_cluster_destination,
    store_failures,
)
from etcd_dr.cli.snapshots.verify_output import (
    outcome_document,
    store_document,
    stores_page,
    verification_status,
)
from etcd_dr.commands import SnapshotVerifyCommand
from etcd_dr.documents.snapshots import UnreadableEntryDocument
from etcd_dr.documents.verification import (
    SnapshotVerifyDocument,
)
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import ProofFailed, SnapshotNotFound
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.wiring.toolset import ConfiguredToolset
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.copies.verify import MultiStoreVerifier, StoreVerification
from etcd_dr.workflows.snapshots.verify import VerifyOutcome


def toolset_for_store(ports: ConfiguredToolset, archive: Archive) -> ConfiguredToolset:
    """Return a toolset for one store. It shares the loaded keys, because a key in a pipe can be read only once."""
    toolset = copy(ports)
    toolset.archive = archive
    return toolset


def verify_stores(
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


def report_stores(
    invocation: Invocation,
    stores: Sequence[StoreVerification],
    snapshots: Sequence[Snapshot],
    options: SnapshotVerifyCommand,
) -> int:
    has_damage = any(store.has_damage for store in stores)

    def document() -> SnapshotVerifyDocument:
        worst = []  # A script that reads only `verified` must see the damage in any store.
        for name in (snapshot.summary.id for snapshot in snapshots):
            results = [store.outcomes[name] for store in stores if name in store.outcomes]
            if results:
                worst.append(max(results, key=_severity))
        return SnapshotVerifyDocument(
            cluster=stores[0].archive.cluster,
            verified=tuple(map(outcome_document, worst)),
            unreadable=tuple(UnreadableEntryDocument.of(entry) for store in stores for entry in store.unreadable),
            stores=tuple(map(store_document, stores)),
        )

    def page() -> Page:
        yield from stores_page(invocation, stores)
        if has_damage and not options.repair:
            command = ShellCommand(
                f"etcd-dr snapshot verify --repair {'--all' if options.everything else snapshots[0].id}"
            )
            yield ""
            yield hint_block(
                invocation.hints.complete(hint("Replace the damaged objects from another store:", command))
            )

    invocation.print_result(document, page)
    if has_damage or any(store.repair_problems for store in stores):
        return ProofFailed.exit_status
    outcomes = [outcome for store in stores for outcome in store.outcomes.values()]
    failures = [store.failure for store in stores if store.failure is not None]
    status = verification_status(outcomes, must_reach=options.level is not None) or failure_status(failures)
    return status or (0 if outcomes else SnapshotNotFound.exit_status)


def _severity(outcome: VerifyOutcome) -> tuple[bool, bool, bool]:
    return outcome.is_damaged, outcome.has_damaged_companions, outcome.obstacle is not None
