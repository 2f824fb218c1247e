"""Lists the deletions in the change log for `etcd-dr objects list --deleted --since TIME`.

The search is fast because it reads only the names of objects, not their contents. Short-lived objects such as pods are
not listed unless the user selects them explicitly.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import islice
from typing import TYPE_CHECKING

from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.objects.options import SourceResolver
from etcd_dr.cli.objects.parameters import ObjectsListOptions
from etcd_dr.cli.output import Cell, HintBlock, Page, hint_block, table
from etcd_dr.documents.objects import DeletionListDocument, LoggedDeletionDocument, UnrecordedPeriodDocument
from etcd_dr.domain.changes.change_log import ChangeLog
from etcd_dr.domain.clock_skew import is_in_future
from etcd_dr.domain.database import parse_record_key
from etcd_dr.domain.object_keys import ANY_PREFIX, guess_prefix, normalize_etcd_prefix
from etcd_dr.domain.objects.selector import ObjectSelector
from etcd_dr.domain.snapshots.selection import parse_time_selector
from etcd_dr.domain.text import format_count, format_duration, format_timestamp
from etcd_dr.domain.timestamps import format_rfc3339
from etcd_dr.errors import SnapshotNotFound, UsageError
from etcd_dr.hints import ShellCommand, hint

if TYPE_CHECKING:
    from etcd_dr.workflows.history.stored import UnrecordedInterval  # Loads numpy.

_BURST_INTERVAL = timedelta(minutes=1)
"""The maximum time between two deletions in a namespace for them to be treated as one incident."""
_MAX_COMMANDS = 5
_MAX_GAPS = 5
_INCOMPATIBLE_WITH_SINCE = {
    "--at": "--since always lists deletions up to the present",
    "--from": "--since uses the change log instead of a snapshot",
    "--selector": "the change log does not record the labels of deleted objects",
}


def preview_hint(invocation: Invocation, commands: Sequence[str]) -> HintBlock:
    text = hint("To preview the restore, run:", *map(ShellCommand, commands)) if commands else ""
    return hint_block(invocation.hints.complete(text), label="")


def list_logged_deletions(
    invocation: Invocation,
    sources: SourceResolver,
    selection: ObjectSelector,
    options: ObjectsListOptions,
    *,
    now: datetime,
) -> None:
    since = options.since or ""
    prefix = options.storage.etcd_prefix
    incompatible = {"--from": options.origin.from_, "--at": options.origin.at, "--selector": selection.labels}
    if option := next((name for name, value in incompatible.items() if value), None):
        raise UsageError(
            f"this option cannot be used with {option}, because {_INCOMPATIBLE_WITH_SINCE[option]}",
            subject="--since",
            next_step=hint(
                f"Run the command without {option}:",
                ShellCommand(f"etcd-dr objects list --deleted --since {shlex.quote(since)}"),
            ),
        )
    start = parse_time_selector(since, now=now)
    with sources.open_logged_deletions() as logged:
        log = logged.store.log
        if not log.spans:
            raise SnapshotNotFound(
                "there is no change log, so only deletions from the last few minutes can be listed",
                subject=logged.store.dependencies.archive.cluster,
                next_step=hint(
                    "List the recent deletions:",
                    ShellCommand("etcd-dr objects list --deleted"),
                ),
            )
        log_end = max(span.until for span in log.spans)
        if start.timestamp > log_end and is_in_future(start.timestamp, now=now):
            raise UsageError(
                "the time is in the future",
                subject=f"--since {format_rfc3339(start.timestamp)}",
                next_step=hint(
                    "Specify a time in the past, for example:",
                    ShellCommand("etcd-dr objects list --deleted --since 1h"),
                ),
            )
        gaps = logged.store.gaps(start.timestamp)
        changes = logged.deleted_since(selection, start.timestamp)
        rows = [_deletion_row(parse_record_key(change.record), change.revision, at=change.at) for change in changes]
        for gap in gaps:
            rows += [_deletion_row(key, gap.revision + 1, gap=gap) for key in logged.deleted_during(gap, selection)]
    rows = [row for row in rows if prefix is None or row.etcd_prefix == normalize_etcd_prefix(prefix)]
    rows.sort(key=lambda row: (_earliest_time(row) or datetime.min.replace(tzinfo=UTC), row.revision), reverse=True)
    if start.assumption:
        invocation.note(f"interpreted the time as {format_rfc3339(start.timestamp)}, assuming {start.assumption}")
    if min(span.since for span in log.spans) <= start.timestamp <= log_end:
        invocation.note(
            f"Searched the change log from {format_timestamp(start.timestamp)} to {format_timestamp(log_end)}."
        )
    for line in _coverage_warnings(log, start.timestamp, gaps, now=now):
        invocation.warn_about_selection(invocation.hints.complete(line))
    if not rows and start.timestamp <= log_end:
        invocation.note("no matching deletions found in this time range (recreated objects are not listed)")

    document = DeletionListDocument(
        source="log",
        since=start.timestamp,
        gaps=[UnrecordedPeriodDocument(since=gap.since, until=gap.until) for gap in gaps],
        counts=[],
        objects=rows,
    )
    invocation.print_result(document, _page(invocation, document))


def _coverage_warnings(
    log: ChangeLog, since: datetime, gaps: Sequence[UnrecordedInterval], *, now: datetime
) -> Iterator[str]:
    log_start = min(span.since for span in log.spans)
    log_end = max(span.until for span in log.spans)
    if since > log_end:
        yield hint(
            f"The change log ends at {format_timestamp(log_end)}. To list the deletions in etcd's recent history, run:",
            ShellCommand("etcd-dr objects list --deleted"),
        )
    elif since < log_start:
        yield (
            f"Searched the change log from {format_timestamp(log_start)} to {format_timestamp(log_end)}. Earlier "
            "deletions are not in the change log."
        )
    for gap in gaps[:_MAX_GAPS]:
        detail = (
            "Deletions in this gap were detected by comparing snapshots."
            if gap.adjacent_snapshots
            else "Deletions in this gap are not listed."
        )
        length = format_duration(gap.until - gap.since)
        yield (
            f"Nothing was recorded from {format_timestamp(gap.since)} to {format_timestamp(gap.until)} ({length}). "
            f"{detail}"
        )
    if len(gaps) > _MAX_GAPS:
        yield f"{format_count(len(gaps) - _MAX_GAPS, 'older gap')} not shown. To list all gaps, use -o json."
    if not log.is_recording(now=now):
        yield hint("Continuous recording has stopped. To find the cause, run:", ShellCommand("etcd-dr status health"))


def _page(invocation: Invocation, document: DeletionListDocument) -> Page:
    cells: list[tuple[Cell, ...]] = []
    for row in document.objects:
        after = "after " if row.deleted_between else ""
        since = _earliest_time(row)
        when = f"{after}{format_timestamp(since)}" if since is not None else ""
        cells.append((when, row.namespace or "-", f"{row.resource}/{row.name}", row.revision))
    if cells:
        yield table(("DELETED", "NAMESPACE", "OBJECT", "REVISION"), cells, right=("REVISION",))
    yield preview_hint(invocation, list(islice(_preview_commands(document.objects), _MAX_COMMANDS)))


def _deletion_row(
    key: bytes, revision: int, *, at: datetime | None = None, gap: UnrecordedInterval | None = None
) -> LoggedDeletionDocument:
    """Describe the deletion of an object that still existed at `revision - 1`. Times are accurate to the second."""
    location = ANY_PREFIX.parse_key(key)
    if location is None:
        raise AssertionError("only Kubernetes objects can be listed")
    is_custom = location.group and not location.built_in_resource
    return LoggedDeletionDocument(
        namespace=location.rest[0] if len(location.rest) > 1 else None,
        resource=f"{location.resource}.{location.group}" if is_custom else location.resource,
        name=location.rest[-1],
        deleted_at=at.replace(microsecond=0) if at is not None else None,
        deleted_between=(gap.since.replace(microsecond=0), gap.until) if gap is not None else None,
        revision=revision,
        etcd_prefix=guess_prefix(key),
    )


def _earliest_time(row: LoggedDeletionDocument) -> datetime | None:
    return row.deleted_at or (row.deleted_between[0] if row.deleted_between else None)


@dataclass(slots=True)
class _DeletionBurst:
    namespace: str
    earliest: LoggedDeletionDocument


def _preview_commands(rows: Sequence[LoggedDeletionDocument]) -> Iterator[str]:
    """Yield one dry-run restore command for each burst of deletions.

    Each command restores a namespace to its state just before the burst. `rows` must be sorted newest first.
    """
    bursts: list[_DeletionBurst] = []
    for row in rows:
        namespace = row.namespace or (row.name if row.resource == "namespaces" else "")
        if not namespace:
            continue
        for burst in bursts:
            is_same_namespace = burst.namespace == namespace and burst.earliest.etcd_prefix == row.etcd_prefix
            if is_same_namespace and _is_soon_after(_earliest_time(burst.earliest), _earliest_time(row)):
                burst.earliest = row
                break
        else:
            bursts.append(_DeletionBurst(namespace, row))

    is_shared = len({burst.earliest.etcd_prefix for burst in bursts}) > 1
    for burst in bursts:
        prefix_flag = f" --etcd-prefix {shlex.quote(burst.earliest.etcd_prefix)}" if is_shared else ""
        revision = burst.earliest.revision - 1
        yield f"etcd-dr objects restore -n {shlex.quote(burst.namespace)} --revision {revision} --dry-run{prefix_flag}"


def _is_soon_after(later: datetime | None, at: datetime | None) -> bool:
    return later is None or at is None or later - at <= _BURST_INTERVAL
