"""Checks each store of a cluster that has copies, for `kit check` and `restore --dry-run`."""

from __future__ import annotations

from collections.abc import Iterator

from etcd_dr.domain.readiness.kit import KitCheck, passed_check, warning_check
from etcd_dr.domain.readiness.redundancy import SnapshotPresence, evaluate_redundancy
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import StoreError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.fallback import call_store


def check_each_store(archive: Archive, catalog: Catalog, snapshot: Snapshot | None) -> Iterator[KitCheck]:
    """Yield one check per store, or none if there are no copies. Problems are warnings, because one store suffices."""
    redundancy = evaluate_redundancy(catalog, snapshot)
    if redundancy is None:
        return
    for store, listing, state in zip(archive.per_store, catalog.stores, redundancy.stores, strict=True):
        name = f"store {store.name}"
        if listing.failure is not None:
            detail = f"{listing.url} could not be read and may hold newer data: {listing.failure.message}"
            yield warning_check(name, detail, listing.failure.next_step)
        elif snapshot is None:
            yield warning_check(name, f"{listing.url} has no usable snapshot")
        elif state.presence is not SnapshotPresence.PRESENT:
            next_step = hint("Copy it from another store:", ShellCommand(f"etcd-dr snapshot copy --to {store.name}"))
            yield warning_check(name, f"snapshot {snapshot.id} is {state.presence} in {listing.url}", next_step)
        elif problem := find_write_problem(store):
            yield warning_check(name, f"cannot write to {listing.url}: {problem}", "Use credentials with write access.")
        else:
            yield passed_check(name, f"{listing.url} has snapshot {snapshot.id} and is writable")


def find_write_problem(archive: Archive) -> str:
    """Return the reason why no store is writable, or an empty string if any store is."""
    problems = []
    for store in archive.per_store:
        try:
            guarantees = call_store(store, lambda store: store.store.guarantees())
        except StoreError as error:
            problems.append(str(error))
            continue
        if guarantees.can_write:
            return ""
        problems.append(guarantees.detail)
    return "; ".join(problems)
