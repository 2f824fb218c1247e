"""The `etcd-dr keys list` command."""

from __future__ import annotations

from collections.abc import Iterator

from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.keys.deleted import list_deleted_keys
from etcd_dr.cli.keys.formatting import VALUES_BATCH_SIZE, describe_version, format_lease, source_document, value_block
from etcd_dr.cli.keys.options import parse_key_range
from etcd_dr.cli.keys.reading import no_keys_hint, read_past
from etcd_dr.cli.output import LongDocument, Page, long_table
from etcd_dr.commands import KeysListCommand
from etcd_dr.documents.key_inspection import KeyListDocument
from etcd_dr.documents.key_values import KeyRangeDocument, KeyValueDocument
from etcd_dr.domain.keys.value_text import format_line
from etcd_dr.domain.text import format_count, format_size
from etcd_dr.errors import UsageError
from etcd_dr.workflows.keys.past import PastRange


def list_keys(invocation: Invocation, options: KeysListCommand) -> None:
    key_range = parse_key_range(options.selection)
    if options.deleted:
        list_deleted_keys(invocation, key_range, options)
        return
    if options.since is not None:
        raise UsageError(
            "this option requires --deleted",
            subject="--since",
            next_step="Add --deleted. To list all changes since a point in time, use `keys diff` with --at TIME.",
        )

    past = read_past(invocation, key_range, options.source)
    document = KeyListDocument(range=KeyRangeDocument.of(key_range), source=source_document(past), count=len(past.keys))
    items = (KeyValueDocument.of(version, show_value=options.show_values) for version in past.keys)
    invocation.print_result(
        LongDocument(document, "kvs", items, VALUES_BATCH_SIZE), _page(past, show_values=options.show_values)
    )
    if not past.keys:
        invocation.note(invocation.hints.complete(no_keys_hint(invocation, past, options.source)))


def _page(past: PastRange, *, show_values: bool) -> Page:
    def rows() -> Iterator[tuple[str, ...]]:
        for version in past.keys:
            size = format_size(len(version.value or b""))
            yield format_line(version.key), str(version.revision), size, format_lease(version.lease)

    yield f"{format_count(len(past.keys), 'key')} in {past.headline}"
    if show_values:
        for version in past.keys:
            yield value_block(f"{format_line(version.key)}  ({describe_version(version)})", version.value)
    elif past.keys:
        yield long_table(("KEY", "REVISION", "SIZE", "LEASE"), rows, right=("REVISION", "SIZE"))
