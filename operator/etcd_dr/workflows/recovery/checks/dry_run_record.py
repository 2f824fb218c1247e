"""Records the result of a dry run in the store, where `status readiness` finds it.

A dry run is also a test of the backups, so it adds warnings about the parts that this restore would not have used.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.readiness.kit import failed_check, passed_check, skipped_check, warning_check
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.evaluation import evaluate_hidden
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import PassedDryRun, VerificationLevel
from etcd_dr.errors import DecryptionFailed, LocalStorageFull, StoreError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.readiness.dry_runs import record_failed_dry_run
from etcd_dr.workflows.readiness.store_checks import (
    check_each_store,
    check_markers,
    find_write_problem,
    raise_if_log_unreadable,
)
from etcd_dr.workflows.recovery.check_results import CheckResults
from etcd_dr.workflows.recovery.checks.checked_plan import CheckedSteps
from etcd_dr.workflows.recovery.checks.prerequisites import CLUSTER_CHECK
from etcd_dr.workflows.recovery.dialog import RecoveryDialog
from etcd_dr.workflows.recovery.method_selection import Selection
from etcd_dr.workflows.snapshots.verify import VerifyOutcome, verify_snapshot


def record_dry_run(
    selection: Selection, checks: CheckResults, checked: CheckedSteps, dialog: RecoveryDialog
) -> Snapshot | None:
    """Return the snapshot with its new results, if it is a backup of this cluster and the dry run has verified it."""
    session = selection.session
    overview = selection.overview
    snapshot = overview.restored_snapshot
    if (catalog := overview.result.catalog.value) is not None:
        checks.add(*_check_other_backups(session.archive, catalog, snapshot))
        if all(check.code != "journal" for check in checks.findings):
            checks.add(_check_write_access(selection))
    if snapshot is None:
        return None
    if isinstance(overview.key_error, DecryptionFailed):
        checks.add(*_check_for_damage(selection, snapshot))

    # The nodes that were checked for another cluster's snapshot are not the nodes of the store's cluster.
    is_own_snapshot = all(check.code != CLUSTER_CHECK for check in checks.findings)
    may_write = not overview.assessment.store_ownership.is_foreign and not session.no_store_writes
    now = session.context.clock.now()
    verified = None
    if not checks.failures and selection.method.method is RecoveryMethod.RESTORE:
        passed = PassedDryRun(at=now, by=session.author) if is_own_snapshot else None
        with dialog.waiting_for("verify the snapshot and its control-plane files"):
            check, verified = _verify(selection, snapshot, checked, passed, record=may_write)
        checks.update(check)
    if checks.failures and is_own_snapshot and may_write:
        reason = f"{checks.failures[0].code}: {checks.failures[0].headline}"
        if error := record_failed_dry_run(session.archive, snapshot, at=now, by=session.author, reason=reason):
            checks.add(warning_check("readiness", f"the failure was not recorded: {error}", error.next_step))
    return verified if is_own_snapshot else None


def _check_write_access(selection: Selection) -> Finding:
    """Test the store if there is no plan, whose first step would have done that."""
    if selection.overview.assessment.store_ownership.is_foreign or selection.session.no_store_writes:
        return skipped_check("journal", "the recovery does not write to the store")
    if problem := find_write_problem(selection.session.archive):
        next_step = "Use credentials with write access, or add --no-store-writes."
        return failed_check("journal", f"cannot write to the store: {problem}", next_step)
    return passed_check("journal", "the recovery lock and journal can be written to the store")


def _check_other_backups(archive: Archive, catalog: Catalog, snapshot: Snapshot | None) -> Iterator[Finding]:
    """Warn about stores that are incomplete, and about newer backups that a restore skips because it cannot read them."""
    if not any(store.is_temporary for store in archive.per_store):  # The other stores need not have that backup.
        yield from check_each_store(archive, catalog, snapshot)
    yield from check_markers(archive, catalog)
    if (hidden := evaluate_hidden(catalog)) is not None:
        yield warning_check("hidden snapshots", hidden.summary, hidden.next_step)
    if (source := catalog.newest_verified) is None:
        return
    if unreadable := catalog.unreadable_after(source):
        detail = f"cannot read snapshot {unreadable[-1].name}: {unreadable[-1].reason}"
        yield warning_check("newest snapshot", detail, "Make its manifest readable, or take a new snapshot.")
    try:
        raise_if_log_unreadable(archive, read_change_log(archive), catalog)
    except StoreError as error:
        yield warning_check("change log", f"a restore would use only the snapshot: {error}", error.next_step)


def _check_for_damage(selection: Selection, snapshot: Snapshot) -> Iterator[Finding]:
    """Compare the stored data with its checksum, which distinguishes a damaged header from a wrong key."""
    archive = selection.session.archive
    for store in _stores_with_data(snapshot, archive):
        dependencies = selection.session.toolset().with_archive(store)
        outcome = verify_snapshot(snapshot, up_to=VerificationLevel.STORED, dependencies=dependencies)
        if outcome.is_damaged:
            yield _with_store_name(_describe(outcome), store, archive)


def _verify(
    selection: Selection, snapshot: Snapshot, checked: CheckedSteps, passed: PassedDryRun | None, *, record: bool
) -> tuple[Finding, Snapshot | None]:
    """Verify the snapshot and its control-plane files in the first store that has usable data.

    The downloaded file is used unless there are several stores, because it is then unknown which one has supplied it.
    """
    archive = selection.session.archive
    failed: list[Finding] = []
    for store in _stores_with_data(snapshot, archive):
        try:
            outcome = verify_snapshot(
                snapshot,
                up_to=VerificationLevel.INTACT,
                dependencies=selection.session.toolset().with_archive(store),
                dry_run=passed,
                record=record,
                downloaded=None if archive.copies else checked.snapshot_file,
            )
        except LocalStorageFull as error:  # A restore uses the state directory, not the scratch directory.
            return warning_check("snapshot", f"the result was not recorded: {error}", error.next_step), None
        check = _describe(outcome)
        if check.severity is not Severity.CRITICAL:
            return replace(failed[0], severity=Severity.WARNING) if failed else check, outcome.snapshot
        failed.append(_with_store_name(check, store, archive))
    return failed[0], None


def _stores_with_data(snapshot: Snapshot, archive: Archive) -> Sequence[Archive]:
    holders = {location.store for location in snapshot.locations if not (location.damage or location.read_failure)}
    return [store for store in archive.per_store if store.name in holders] or archive.per_store


def _with_store_name(check: Finding, store: Archive, archive: Archive) -> Finding:
    return replace(check, summary=f"store {store.name}: {check.summary}") if archive.copies else check


def _describe(outcome: VerifyOutcome) -> Finding:
    details = hint("Show the details:", ShellCommand(f"etcd-dr snapshot verify {outcome.snapshot.id}"))
    if outcome.is_damaged:
        return failed_check("snapshot", f"the snapshot is damaged: {outcome.snapshot.damage}", details)
    if (failure := outcome.read_failure) is not None:
        return failed_check("snapshot", failure.message, failure.next_step)
    if outcome.control_plane_files is not None and (
        outcome.has_damaged_control_plane_files or outcome.control_plane_files.failure
    ):
        return warning_check(
            "snapshot", f"the control-plane files are unusable: {outcome.control_plane_files.detail}", details
        )
    if (error := outcome.store_error) is not None:
        return warning_check(
            "snapshot", f"the snapshot is intact, but the result was not recorded: {error}", error.next_step
        )
    return passed_check("snapshot", "the checksum and all database pages are valid")
