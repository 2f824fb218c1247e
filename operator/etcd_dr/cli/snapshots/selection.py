"""Selects a snapshot or a point in time from command-line arguments.

A time or revision covered by the change log resolves to that exact point, except in the `pin`, `sign` and `delete`
commands, which always select a stored snapshot.

`--trust-unsigned` applies only to the current invocation. It accepts only snapshot IDs, because an alias such as
`latest` could refer to a snapshot that the user has not reviewed.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime

from etcd_dr.cli.cluster_access import ClusterAccess
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.snapshots.parameters import RestorePointOptions
from etcd_dr.domain.changes.change_log import ChangeLog, RestorePoint
from etcd_dr.domain.changes.selection import RestorePointSelection, select_restore_point, select_snapshot
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.selection import (
    AtRevision,
    AtTime,
    Selector,
    parse_selector,
    selector_from_options,
    trust_snapshots,
)
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import StoreError, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.changes.read import read_change_log_if_present
from etcd_dr.workflows.snapshots.catalog import read_catalog


def parse_choice(choice: RestorePointOptions, *, default: str | None = None) -> Selector:
    if selector := selector_from_options(
        choice.snapshot, at=choice.at, revision=choice.revision, now=datetime.now(UTC)
    ):
        return selector
    if default is None:
        raise UsageError(
            "no snapshot was specified",
            next_step=hint(
                "Specify a snapshot ID, --at TIME or --revision N. List the available snapshots:",
                ShellCommand("etcd-dr snapshot list"),
            ),
        )
    return parse_selector(default)


def resolve_snapshot(
    invocation: Invocation, catalog: Catalog, selector: Selector, *, uses_content: bool = True
) -> Snapshot:
    selection = select_snapshot(catalog, selector, uses_content=uses_content)
    _report_selection(invocation, catalog, selection, uses_content=uses_content)
    return selection.restore_point.snapshot


def _report_selection(
    invocation: Invocation, catalog: Catalog, selection: RestorePointSelection, *, uses_content: bool
) -> None:
    snapshot = selection.restore_point.snapshot
    if selection.note:
        note = selection.note if selection.restore_point.segments else f"{snapshot.id}: {selection.note}"
        report = invocation.warn_about_selection if selection.is_warning else invocation.note
        report(invocation.hints.complete(note))
    if uses_content and (caution := catalog.cautions.get(snapshot.summary.id)):
        invocation.warn(caution.summary)


def resolve_restore_point(
    invocation: Invocation, access: ClusterAccess, catalog: Catalog, selector: Selector, *, uses_content: bool = True
) -> RestorePoint:
    """Return the restore point that matches the selector, and print any warnings about it.

    The change log is read only if the selector specifies a time or a revision.
    """
    if not isinstance(selector, AtTime | AtRevision) or (log := read_change_log_if_present(access.archive)) is None:
        return RestorePoint.of(resolve_snapshot(invocation, catalog, selector, uses_content=uses_content))
    selection = select_restore_point(catalog, log, selector, uses_content=uses_content, now=access.context.clock.now())
    _report_selection(invocation, catalog, selection, uses_content=uses_content)
    return selection.restore_point


def default_selector(
    trusted: Sequence[str] | None, *, fallback: str | None = None, at: str | None = None
) -> str | None:
    return trusted[0] if trusted and len(trusted) == 1 and at is None else fallback


def read_trusted_catalog(access: ClusterAccess, trusted: Sequence[str] | None) -> Catalog:
    return trust_snapshots(read_catalog(access.archive), trusted or ())


def find_change_log(invocation: Invocation, access: ClusterAccess) -> ChangeLog | None:
    """Return the change log, or None if it does not exist or cannot be read.

    If the store returns an error, the error is printed instead of raised, so that the command can continue with
    snapshots only.
    """
    try:
        return read_change_log_if_present(access.archive)
    except StoreError as error:
        invocation.warn(f"cannot read the change log, so only snapshots are shown: {error}")
        return None
