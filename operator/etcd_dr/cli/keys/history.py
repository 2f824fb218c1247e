"""The `etcd-dr keys history` command."""

from __future__ import annotations

from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.keys.formatting import (
    VALUES_BATCH_SIZE,
    format_change_revision,
    format_change_time,
    format_lease,
    keys_command,
    search_summary,
    value_block,
)
from etcd_dr.cli.keys.options import parse_key
from etcd_dr.cli.keys.reading import prefix_hint
from etcd_dr.cli.keys.sources import KeySources
from etcd_dr.cli.output import LongDocument, Page, hint_block, long_table
from etcd_dr.cli.process import cancel_on_signals
from etcd_dr.commands import KeysHistoryCommand, KeySourceOptions
from etcd_dr.documents.key_inspection import HistoryGapDocument, KeyEventDocument, KeyHistoryDocument
from etcd_dr.domain.keys.history import KeyHistoryEntry, KeyHistoryResult
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.domain.keys.value_text import format_line
from etcd_dr.domain.text import format_size
from etcd_dr.errors import KeyNotFound
from etcd_dr.hints import hint


def show_history(invocation: Invocation, options: KeysHistoryCommand) -> None:
    key = parse_key(options.key, escaped=options.escaped)
    source = KeySourceOptions(
        from_=options.from_, at=options.at, revision=options.revision, trust_unsigned=options.trust_unsigned
    )
    with cancel_on_signals() as switch:
        history = KeySources(invocation, invocation.context(switch), source).history(key, options.limit or None)
    if not history.entries:
        raise _not_found_error(invocation, history, source)

    document = KeyHistoryDocument(
        key=key,
        searched=history.searched,
        gaps=[HistoryGapDocument.of(gap) for gap in history.gaps],
        is_truncated=history.is_truncated,
    )
    items = (KeyEventDocument.of(entry, show_value=options.show_values) for entry in history.entries)
    page = _page(history, invocation.hints.complete(_get_hint(history, source)), show_values=options.show_values)
    invocation.print_result(LongDocument(document, "events", items, VALUES_BATCH_SIZE), page)


def _not_found_error(invocation: Invocation, history: KeyHistoryResult, source: KeySourceOptions) -> KeyNotFound:
    advice = prefix_hint(invocation, KeyRange(history.key, is_single_key=True), source) or hint(
        "Check the spelling. If this is a prefix, search for deleted keys under it:",
        keys_command("list", KeyRange(history.key), source.replace(revision=None), "--deleted"),
    )
    return KeyNotFound(
        f"no versions of the key found in {' or '.join(history.searched)}",
        subject=format_line(history.key),
        next_step=hint(advice, *(f"Note: {gap}." for gap in history.gaps)),
    )


def _get_hint(history: KeyHistoryResult, source: KeySourceOptions) -> str:
    """Return the command that prints the value before the most recent change, or the only known value."""
    newest, *older = history.entries
    for entry in (*older, newest):
        if entry.version.value is not None:
            revision = entry.version.revision
            return hint(
                f"To print the value at revision {revision}, run:",
                keys_command(
                    "get", KeyRange(history.key, is_single_key=True), source.replace(at=None, revision=revision)
                ),
            )
    return ""


def _page(history: KeyHistoryResult, next_step: str, *, show_values: bool) -> Page:
    yield f"History of {format_line(history.key)}, newest first"
    if show_values:
        for entry in history.entries:
            revision, time, change, _, lease, source = _row(entry)
            with_lease = f" with lease {lease}" if entry.version.lease else ""
            yield value_block(f"Revision {revision}: {change}{with_lease}, time {time} ({source})", entry.version.value)
    else:
        headings = ("REVISION", "TIME", "CHANGE", "SIZE", "LEASE", "SOURCE")
        yield long_table(headings, lambda: map(_row, history.entries), right=("SIZE",))
    yield ""
    if history.is_truncated:
        yield "Older versions are not shown. To list all versions, use --limit 0."
    yield search_summary(history.searched, history.gaps)
    yield hint_block(next_step)


def _row(entry: KeyHistoryEntry) -> tuple[str, str, str, str, str, str]:
    version = entry.version
    if version.value is None:
        change = "deleted"
        size = "-"
    else:
        change = "created" if version.version == 1 else "updated"
        size = format_size(len(version.value))
    revision = format_change_revision(version.revision, is_exact=entry.is_exact)
    return revision, format_change_time(entry.at), change, size, format_lease(version.lease), entry.source
