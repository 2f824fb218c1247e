"""Lists deleted keys for `etcd-dr keys list --deleted`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from datetime import datetime
from heapq import nlargest

from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.keys.formatting import (
    VALUES_BATCH_SIZE,
    format_change_revision,
    format_change_time,
    keys_command,
    search_summary,
    value_block,
    with_query,
)
from etcd_dr.cli.keys.parameters import KeysListOptions
from etcd_dr.cli.keys.sources import KeySources
from etcd_dr.cli.output import LongDocument, Page, hint_block, long_table
from etcd_dr.cli.process import cancel_on_signals
from etcd_dr.documents.key_inspection import (
    DeletedKeyDocument,
    DeletedKeysDocument,
    HistoryGapDocument,
    ListedDeletionDocument,
)
from etcd_dr.documents.key_values import KeyRangeDocument
from etcd_dr.domain.clock_skew import is_in_future
from etcd_dr.domain.keys.history import DeletedKey, DeletedKeys, RangeDeletion
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.domain.keys.value_text import format_line
from etcd_dr.domain.snapshots.selection import parse_time_selector
from etcd_dr.domain.text import common_prefix, format_count, format_size, format_timestamp
from etcd_dr.errors import UsageError
from etcd_dr.hints import ShellCommand, hint

_MAX_COMMANDS = 5


def list_deleted_keys(invocation: Invocation, key_range: KeyRange, options: KeysListOptions) -> None:
    if options.source.before_deletion:
        raise UsageError(
            "these options cannot be used together",
            subject="--deleted and --before-deletion",
            next_step="Use --deleted to list the missing keys, or --before-deletion to list all keys that existed "
            "before the most recent deletion.",
        )
    with cancel_on_signals() as switch:
        context = invocation.context(switch)
        since = _parse_since(options.since, now=context.clock.now())
        sources = KeySources(invocation, context, options.source)
        result = sources.deleted(key_range, since, with_values=options.show_values)

    hints = invocation.hints
    commands = {}
    for deletion, affected in _affected_ranges(result, key_range).items():
        command = keys_command("restore", affected, with_query(options.source, deletion.query))
        commands[deletion] = hints.complete_command(command.text)
    document = DeletedKeysDocument(
        range=KeyRangeDocument.of(key_range),
        missing_in=result.source,
        revision=result.revision,
        since=since,
        searched=result.searched,
        gaps=[HistoryGapDocument.of(gap) for gap in result.gaps],
        deletions=[ListedDeletionDocument.of(deletion, restore_command=text) for deletion, text in commands.items()],
        leased_count=result.leased_count,
        count=len(result.keys),
    )
    items = (DeletedKeyDocument.of(deleted, show_value=options.show_values) for deleted in result.keys)
    invocation.print_result(
        LongDocument(document, "deleted", items, VALUES_BATCH_SIZE),
        _page(result, commands, show_values=options.show_values),
    )
    if key_range.is_single_key and not result.keys:
        command = keys_command("list", KeyRange(key_range.prefix), options.source, "--deleted")
        invocation.note(hints.complete(hint("Only this exact key was searched. To search a prefix, run:", command)))


def _parse_since(text: str | None, *, now: datetime) -> datetime | None:
    if text is None:
        return None
    since = parse_time_selector(text, now=now).timestamp
    if is_in_future(since, now=now):
        raise UsageError(
            f"{format_timestamp(since)} is in the future",
            subject="--since",
            next_step="Specify a time in the past, such as --since 1h.",
        )
    return since


def _affected_ranges(result: DeletedKeys, key_range: KeyRange) -> dict[RangeDeletion, KeyRange]:
    """Return the range that contains the missing keys of each deletion, newest first.

    Restoring the entire listed range would also recreate unrelated keys that were deleted later.
    """
    keys_by_deletion: dict[RangeDeletion, list[bytes]] = {}
    for deleted in result.keys:
        keys_by_deletion.setdefault(deleted.deletion, []).append(deleted.last_version.key)
    return {deletion: _narrow_range(key_range, keys) for deletion, keys in keys_by_deletion.items()}


def _narrow_range(key_range: KeyRange, keys: list[bytes]) -> KeyRange:
    if len(keys) == 1:
        return KeyRange(keys[0], is_single_key=True)
    common = common_prefix(keys)
    directory = common[: common.rfind(b"/") + 1]
    return KeyRange(directory if directory.strip(b"/") and directory in key_range else common)


def _page(result: DeletedKeys, commands: Mapping[RangeDeletion, str], *, show_values: bool) -> Page:
    count = format_count(len(result.keys), "deleted key")
    yield f"Found {count} missing from {result.source}, revision {result.revision}"
    if show_values:
        for deleted in result.keys:
            key, size, revision, time = _row(deleted)
            heading = f"{key}  ({size}, deleted at revision {revision}, time {time})"
            yield value_block(heading, deleted.last_version.value)
    elif result.keys:
        yield long_table(
            ("KEY", "SIZE", "DELETED AT REVISION", "TIME"), lambda: map(_row, result.keys), right=("SIZE",)
        )
    yield ""
    if result.leased_count:
        yield f"Not listed: {format_count(result.leased_count, 'deleted key')} with a lease. Such keys are not restored."
    yield search_summary(result.searched, result.gaps)
    if commands:
        yield hint_block(hint(*_restore_hints(commands)))


def _row(deleted: DeletedKey) -> tuple[str, str, str, str]:
    return (
        format_line(deleted.last_version.key),
        format_size(deleted.size_bytes),
        format_change_revision(deleted.revision, is_exact=deleted.deletion.is_exact),
        format_change_time(deleted.at),
    )


def _restore_hints(commands: Mapping[RangeDeletion, str]) -> Iterator[str | ShellCommand]:
    """Yield the restore commands for the newest deletion and the largest deletions, newest first."""
    newest, *older = commands
    largest = nlargest(_MAX_COMMANDS - 1, older, key=lambda deletion: deletion.missing_count)
    for deletion, command in commands.items():
        if deletion is newest or deletion in largest:
            yield f"To restore {deletion.describe_missing()}, run:"
            yield ShellCommand(command)
    if omitted := len(older) - len(largest):
        yield f"For the commands that restore {format_count(omitted, 'other deletion')}, use -o json."
