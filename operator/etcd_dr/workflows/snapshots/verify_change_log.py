"""Replays the change log up to each verified snapshot, and adds the result to the snapshot's outcome."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from etcd_dr.domain.changes.change_log import ChangeLog
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationResult
from etcd_dr.errors import Failure, StoreError
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.snapshots.verify import VerifyOutcome

if TYPE_CHECKING:
    from etcd_dr.workflows.changes.build import RestorePointDependencies


def add_change_log_results(
    outcomes: Sequence[VerifyOutcome], catalog: Catalog, *, dependencies: RestorePointDependencies
) -> list[VerifyOutcome]:
    return _verify_change_log(outcomes, catalog, _list_change_log(dependencies.archive), dependencies)


def add_change_log_results_by_store(
    stores: Iterable[dict[str, VerifyOutcome]], catalog: Catalog, *, dependencies: RestorePointDependencies
) -> None:
    """Replay the change log once for each snapshot, and add the result to the first store with an intact copy.

    `stores` has the outcomes of each store by snapshot ID. The outcomes are replaced in place.
    """
    log = _list_change_log(dependencies.archive)
    replayed: set[str] = set()
    for outcomes in stores:
        names = [name for name, outcome in outcomes.items() if name not in replayed and outcome.verifications[0].passed]
        with_changes = _verify_change_log([outcomes[name] for name in names], catalog, log, dependencies)
        outcomes.update(zip(names, with_changes, strict=True))
        replayed.update(names)


def _list_change_log(archive: Archive) -> ChangeLog | Failure:
    try:
        return read_change_log(archive)
    except StoreError as error:
        return Failure.of(error)


def _verify_change_log(
    outcomes: Sequence[VerifyOutcome],
    catalog: Catalog,
    log: ChangeLog | Failure,
    dependencies: RestorePointDependencies,
) -> list[VerifyOutcome]:
    if isinstance(log, ChangeLog) and not log.spans:
        return list(outcomes)
    from etcd_dr.workflows.changes.build import (  # noqa: PLC0415 - Loads numpy.
        ChangeLogVerification,
        restore_point_for,
        verify_changes,
    )

    def verify_up_to(outcome: VerifyOutcome) -> ChangeLogVerification | None:
        snapshot = outcome.snapshot
        if outcome.is_damaged or any(skipped.level is VerificationLevel.INTACT for skipped in outcome.skipped):
            return None
        if isinstance(log, ChangeLog):
            before = restore_point_for(snapshot, catalog, log)
            return verify_changes(snapshot, before, dependencies=dependencies) if before is not None else None
        if (recorded := snapshot.summary.changes) is None:  # Without a change log, credentials need no access to it.
            return None
        detail = f"cannot list the change log: {log.message}"
        return ChangeLogVerification(VerificationResult.INCONCLUSIVE, detail, recorded.stretch, store_failure=log)

    return [replace(outcome, changes=verify_up_to(outcome)) for outcome in outcomes]
