"""The `etcd-dr snapshot verify` command, which verifies stored snapshots, a file or a restore point.

The store tracks results per snapshot, so results for local files and restore points are not saved.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from etcd_dr.cli.error_reporting import exit_status_for_code
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.output import Page
from etcd_dr.cli.process import cancel_on_signals
from etcd_dr.cli.snapshots.inspection import examine_file, examine_restore_point
from etcd_dr.cli.snapshots.selection import parse_choice, resolve_restore_point
from etcd_dr.cli.snapshots.status import print_file_status
from etcd_dr.cli.snapshots.stores import (
    open_stores,
    with_unselected_stores,
)
from etcd_dr.cli.snapshots.verify_output import (
    outcome_document,
    verification_page,
    verification_status,
)
from etcd_dr.cli.snapshots.verify_stores import report_stores, toolset_for_store, verify_stores
from etcd_dr.commands import SnapshotVerifyCommand
from etcd_dr.documents.snapshots import UnreadableEntryDocument
from etcd_dr.documents.verification import (
    SnapshotVerifyDocument,
)
from etcd_dr.domain.changes.change_log import ChangeLog
from etcd_dr.domain.external_backups.file_kind import InspectedFile
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.selection import Latest, describe_skipped
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationResult
from etcd_dr.errors import Failure, MemberUnreachable, ProofFailed, SnapshotNotFound, StoreError, UsageError
from etcd_dr.wiring.toolset import ConfiguredToolset
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.copies.verify import MultiStoreVerifier, StoreVerification
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.index import rebuild_index
from etcd_dr.workflows.snapshots.verify import VerifyOutcome, verify_snapshot

_EVENTS_SHOWN_IN_RESULT = ("snapshot.verified", "copy.repaired")


def verify(invocation: Invocation, options: SnapshotVerifyCommand) -> int:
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
                snapshots, options.everything, up_to, options.record, partial(toolset_for_store, ports)
            )
            stores = verify_stores(invocation, access, catalog, verifier, repair=options.repair)
            if up_to is not VerificationLevel.STORED:
                _add_change_log_results(stores, catalog, _list_change_log(access.archive), ports)
            status = report_stores(invocation, stores, snapshots, options)
        else:
            outcomes = [
                verify_snapshot(snapshot, up_to=up_to, dependencies=ports, record=options.record)
                for snapshot in snapshots
            ]
            if up_to is not VerificationLevel.STORED:
                outcomes = _verify_change_log(outcomes, catalog, _list_change_log(access.archive), ports)
            status = _report(invocation, catalog, outcomes, options)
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


def _report(
    invocation: Invocation, catalog: Catalog, outcomes: Sequence[VerifyOutcome], options: SnapshotVerifyCommand
) -> int:
    def page() -> Page:
        yield from verification_page(invocation, outcomes)
        for entry in catalog.unreadable:
            yield f"unreadable: {entry.name}: {entry.reason}"

    def document() -> SnapshotVerifyDocument:
        return SnapshotVerifyDocument(
            cluster=catalog.cluster,
            verified=tuple(map(outcome_document, outcomes)),
            unreadable=tuple(map(UnreadableEntryDocument.of, catalog.unreadable)),
        )

    invocation.print_result(document, page)
    if options.everything and catalog.unreadable:
        return ProofFailed.exit_status
    return verification_status(outcomes, must_reach=options.level is not None)


def _add_change_log_results(
    stores: Sequence[StoreVerification], catalog: Catalog, log: ChangeLog | Failure, ports: ConfiguredToolset
) -> None:
    """Replay the change log once for each snapshot, and add the result to the first store with an intact copy."""
    replayed: set[str] = set()
    for store in stores:
        names = [
            name for name, outcome in store.outcomes.items() if name not in replayed and outcome.verifications[0].passed
        ]
        outcomes = _verify_change_log([store.outcomes[name] for name in names], catalog, log, ports)
        store.outcomes.update(zip(names, outcomes, strict=True))
        replayed.update(names)


def _reject_conflicting_options(options: SnapshotVerifyCommand) -> None:
    if options.everything and options.selection.format_args():
        raise UsageError(
            "--all cannot be combined with a specific snapshot", next_step="Specify either --all or one snapshot."
        )
    if not options.record:
        _reject_repair(options, "a repair must record its result", "Remove --no-record or --repair.")


def _reject_repair(options: SnapshotVerifyCommand, reason: str, next_step: str) -> None:
    if options.repair:
        raise UsageError(reason, subject="--repair", next_step=next_step)


def _report_inspection(invocation: Invocation, inspected: InspectedFile) -> int:
    print_file_status(invocation, inspected)
    return 0 if inspected.examination.is_intact else ProofFailed.exit_status


def _list_change_log(archive: Archive) -> ChangeLog | Failure:
    try:
        return read_change_log(archive)
    except StoreError as error:
        return Failure.of(error)


def _verify_change_log(
    outcomes: Sequence[VerifyOutcome], catalog: Catalog, log: ChangeLog | Failure, ports: ConfiguredToolset
) -> list[VerifyOutcome]:
    if isinstance(log, ChangeLog) and not log.spans:
        return list(outcomes)
    from etcd_dr.workflows.changes.build import ChangeLogVerification, restore_point_for, verify_changes  # Loads numpy.

    def verify_up_to(outcome: VerifyOutcome) -> ChangeLogVerification | None:
        snapshot = outcome.snapshot
        if outcome.is_damaged or any(skipped.level is VerificationLevel.INTACT for skipped in outcome.skipped):
            return None
        if isinstance(log, ChangeLog):
            before = restore_point_for(snapshot, catalog, log)
            return verify_changes(snapshot, before, dependencies=ports) if before is not None else None
        if (recorded := snapshot.summary.changes) is None:  # Without a change log, credentials need no access to it.
            return None
        detail = f"cannot list the change log: {log.message}"
        return ChangeLogVerification(VerificationResult.INCONCLUSIVE, detail, recorded.stretch, store_failure=log)

    return [replace(outcome, changes=verify_up_to(outcome)) for outcome in outcomes]
