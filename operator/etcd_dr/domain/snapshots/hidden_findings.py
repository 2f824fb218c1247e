"""Findings about hidden snapshots, shared by all commands."""

from __future__ import annotations

import shlex
from collections.abc import Sequence

from etcd_dr.domain.findings import Severity
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.evaluation import BackupEvaluation
from etcd_dr.domain.snapshots.hidden import HiddenCheckFailure, HiddenSnapshot, first_deletion_time
from etcd_dr.domain.text import format_count, format_timestamp, singular_or_plural
from etcd_dr.hints import ShellCommand, hint


def evaluate_hidden(catalog: Catalog) -> BackupEvaluation | None:
    """Return a finding if snapshots are hidden, or if that check failed."""
    if catalog.hidden_check_failure is not None and not (catalog.stores and catalog.hidden):
        return evaluate_check_failure(catalog.hidden_check_failure)
    if not catalog.hidden:
        return None
    newest = catalog.hidden[-1]
    usable = catalog.newest_verified
    is_newest_hidden = usable is None or newest.taken_at >= usable.taken_at
    summary = _summarize(catalog.hidden)
    if usable is not None and is_newest_hidden and usable.summary.id != newest.snapshot_id:
        summary += f". A recovery would use the older snapshot {usable.id}"
    noun = singular_or_plural(len(catalog.hidden), "the snapshot", "the snapshots")
    return BackupEvaluation(
        Severity.CRITICAL if is_newest_hidden else Severity.WARNING,
        summary,
        hint(
            f"Another client or a lifecycle rule deleted {noun}, but the data is still in the bucket. To restore "
            f"{noun}, run:",
            *_undelete_commands(catalog),
        ),
        code="snapshot.hidden",
        snapshot_ids=tuple(snapshot.snapshot_id for snapshot in reversed(catalog.hidden)),
    )


def _undelete_commands(catalog: Catalog) -> list[ShellCommand]:
    names = [store.name for store in catalog.stores if store.catalog is not None and store.catalog.hidden]
    commands = [ShellCommand(f"etcd-dr snapshot undelete --store {shlex.quote(name)}") for name in names]
    return commands or [ShellCommand("etcd-dr snapshot undelete")]


def hidden_warnings(catalog: Catalog | None, *, is_critical: bool) -> tuple[str, ...]:
    finding = evaluate_hidden(catalog) if catalog is not None else None
    if finding is None or (finding.severity is Severity.CRITICAL) != is_critical:
        return ()
    return (hint(f"{finding.summary}.", finding.next_step),)


def _summarize(hidden: Sequence[HiddenSnapshot]) -> str:
    deleted_at = first_deletion_time(hidden)
    when = "an unknown time" if deleted_at is None else format_timestamp(deleted_at)
    newest_id = hidden[-1].snapshot_id
    if len(hidden) == 1:
        return f"snapshot {newest_id} is hidden (deleted at {when})"
    return f"{format_count(len(hidden), 'snapshot')} are hidden (first deleted at {when}, newest: {newest_id})"


def evaluate_check_failure(failure: HiddenCheckFailure) -> BackupEvaluation:
    return BackupEvaluation(
        Severity.WARNING if failure.is_versioned else Severity.INFO,
        f"cannot check for hidden snapshots: {failure.reason}",
        failure.next_step,
        code="store.versions_unknown",
    )
