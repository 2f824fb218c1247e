"""Selection of a snapshot or a point in time from command-line arguments.

A time or revision selects that exact point if the change log covers it. Commands that pin, sign or delete always select
a snapshot. `--trust-unsigned` applies to one invocation and accepts only IDs, because an alias such as `latest` could
refer to a snapshot that the user has not reviewed.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime

from etcd_dr.cli.cluster_access import Place
from etcd_dr.cli.run import Run
from etcd_dr.commands import Meant
from etcd_dr.domain.changes.change_log import ChangeLog, Moment
from etcd_dr.domain.changes.choosing import select_moment
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.snapshots.selection import (
    AtRevision,
    AtTime,
    Selector,
    named_selector,
    parse_selector,
    select,
    trust_named,
)
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import StoreError, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.snapshots.catalogue import read_catalogue


def parse_choice(choice: Meant, *, default: str | None = None) -> Selector:
    """Parse the snapshot arguments into a selector.

    Raises UsageError if the arguments conflict, or if no snapshot is specified and there is no default.
    """
    if selector := named_selector(choice.snapshot, at=choice.at, revision=choice.revision, now=datetime.now(UTC)):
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


def choose(invocation: Run, catalogue: Catalogue, selector: Selector, *, uses_content: bool = True) -> Snapshot:
    """Return the snapshot that matches the selector, and print any notes or warnings about the selection."""
    selection = select(catalogue, selector, uses_content=uses_content)
    if selection.note:
        invocation.note(invocation.paste.completed(f"{selection.snapshot.id}: {selection.note}"))
    if uses_content:
        _warn_of_caution(invocation, catalogue, selection.snapshot)
    return selection.snapshot


def _warn_of_caution(invocation: Run, catalogue: Catalogue, snapshot: Snapshot) -> None:
    if caution := catalogue.cautions.get(snapshot.summary.id):
        invocation.warn(caution.message)


def choose_moment(
    invocation: Run, access: Place, catalogue: Catalogue, selector: Selector, *, uses_content: bool = True
) -> Moment:
    """Return the restore point that matches the selector, and print any notes or warnings about the selection.

    The change log is listed only if the selector is a time or a revision.
    """
    if not isinstance(selector, AtTime | AtRevision) or not any(access.store.list_folders(access.layout.changes)):
        return Moment.of(choose(invocation, catalogue, selector, uses_content=uses_content))
    log = read_change_log(access.archive)
    selection = select_moment(catalogue, log, selector, uses_content=uses_content, now=access.context.clock.now())
    if selection.note:
        note = selection.note if selection.moment.segments else f"{selection.moment.snapshot.id}: {selection.note}"
        invocation.note(invocation.paste.completed(note))
    if uses_content:
        _warn_of_caution(invocation, catalogue, selection.moment.snapshot)
    return selection.moment


def only_trusted(trusted: Sequence[str] | None, *, instead_of: str | None = None, at: str | None = None) -> str | None:
    """Return the selector to use if the user did not specify a snapshot.

    If --trust-unsigned lists exactly one snapshot and no time is specified, the result is that snapshot's ID.
    Otherwise, it is `fallback`.
    """
    return trusted[0] if trusted and len(trusted) == 1 and at is None else instead_of


def usable_catalogue(access: Place, trusted: Sequence[str] | None) -> Catalogue:
    """Read the catalog, and make the unsigned snapshots whose IDs are in `trusted` available for selection."""
    return trust_named(read_catalogue(access.archive), trusted or ())


def find_log(invocation: Run, access: Place) -> ChangeLog | None:
    """Return the change log, or None if it does not exist or cannot be read.

    A store error is printed as a note, so that the command can still process the snapshots.
    """
    try:
        if not any(access.store.list_folders(access.layout.changes)):
            return None
        return read_change_log(access.archive)
    except StoreError as error:
        invocation.note(f"cannot read the change log, so only snapshots are shown: {error}")
        return None
