"""The `etcd-dr keys history` command."""

from __future__ import annotations

from dataclasses import replace

import click

from etcd_dr.cli.command import Command
from etcd_dr.cli.invocation import Invocation, pass_invocation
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
from etcd_dr.cli.keys.parameters import KeySourceOptions, escaped_option, from_option, key_argument, show_values_option
from etcd_dr.cli.keys.reading import prefix_hint
from etcd_dr.cli.keys.sources import KeySources
from etcd_dr.cli.output import LongDocument, Page, hint_block, long_table
from etcd_dr.cli.parameters import NON_NEGATIVE, POSITIVE, revision_option, trust_unsigned_option
from etcd_dr.cli.process import cancel_on_signals
from etcd_dr.cli.stop_hints import READ_ONLY_HINT
from etcd_dr.documents.key_inspection import HistoryGapDocument, KeyEventDocument, KeyHistoryDocument
from etcd_dr.domain.flags import TIME_FORMATS
from etcd_dr.domain.keys.history import KeyHistoryEntry, KeyHistoryResult
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.domain.keys.value_text import format_line
from etcd_dr.domain.text import format_size
from etcd_dr.errors import KeyNotFound
from etcd_dr.hints import hint


@click.command("keys history", cls=Command, when_stopped=READ_ONLY_HINT)
@key_argument
@escaped_option
@from_option
@click.option("--at", metavar="TIME", help=f"List the versions up to this time, {TIME_FORMATS}.")
@revision_option("List the versions up to this etcd revision.", POSITIVE)
@trust_unsigned_option
@click.option(
    "--limit",
    type=NON_NEGATIVE,
    metavar="N",
    default=20,
    show_default=True,
    help="List at most N versions. Use 0 for no limit.",
)
@show_values_option
@pass_invocation
def show_history(
    invocation: Invocation,
    *,
    key_text: str,
    escaped: bool,
    from_: str | None,
    at: str | None,
    revision: int | None,
    trust_unsigned: tuple[str, ...],
    limit: int,
    show_values: bool,
) -> None:
    """List the available versions of a key.

    Shows each write and deletion, newest first. Versions are read from etcd's recent history, the change log and the
    latest snapshots. Pass a revision to `keys get`, `keys diff` or `keys restore` with --at-revision.

    Examples:
      # List the versions of a key, with their values
      etcd-dr keys history /apisix/routes/1 --show-values
    """
    key = parse_key(key_text, escaped=escaped)
    source = KeySourceOptions(from_=from_, at=at, revision=revision, trust_unsigned=trust_unsigned)
    with cancel_on_signals() as switch:
        history = KeySources(invocation, invocation.context(switch), source).history(key, limit or None)
    if not history.entries:
        raise _not_found_error(invocation, history, source)

    document = KeyHistoryDocument(
        key=key,
        searched=history.searched,
        gaps=[HistoryGapDocument.of(gap) for gap in history.gaps],
        is_truncated=history.is_truncated,
    )
    items = (KeyEventDocument.of(entry, show_value=show_values) for entry in history.entries)
    page = _page(history, invocation.hints.complete(_get_hint(history, source)), show_values=show_values)
    invocation.print_result(LongDocument(document, "events", items, VALUES_BATCH_SIZE), page)


def _not_found_error(invocation: Invocation, history: KeyHistoryResult, source: KeySourceOptions) -> KeyNotFound:
    advice = prefix_hint(invocation, KeyRange(history.key, is_single_key=True), source) or hint(
        "Check the spelling. If this is a prefix, search for deleted keys under it:",
        keys_command("list", KeyRange(history.key), replace(source, revision=None), "--deleted"),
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
                    "get", KeyRange(history.key, is_single_key=True), replace(source, at=None, revision=revision)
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
