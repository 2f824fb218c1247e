"""The `etcd-dr keys list` command."""

from __future__ import annotations

from collections.abc import Iterator

import click

from etcd_dr.cli.command import Command
from etcd_dr.cli.invocation import Invocation, pass_invocation
from etcd_dr.cli.keys.deleted import list_deleted_keys
from etcd_dr.cli.keys.formatting import VALUES_BATCH_SIZE, describe_version, format_lease, source_document, value_block
from etcd_dr.cli.keys.options import parse_key_range
from etcd_dr.cli.keys.parameters import KeysListOptions, selection_options, show_values_option, source_options
from etcd_dr.cli.keys.reading import no_keys_hint, read_past
from etcd_dr.cli.output import LongDocument, Page, long_table
from etcd_dr.cli.parameters import collect_options
from etcd_dr.cli.stop_hints import READ_ONLY_HINT
from etcd_dr.documents.key_inspection import KeyListDocument
from etcd_dr.documents.key_values import KeyRangeDocument, KeyValueDocument
from etcd_dr.domain.flags import TIME_FORMATS
from etcd_dr.domain.keys.value_text import format_line
from etcd_dr.domain.text import format_count, format_size
from etcd_dr.errors import UsageError
from etcd_dr.workflows.keys.past import PastRange


@click.command("keys list", cls=Command, when_stopped=READ_ONLY_HINT)
@selection_options
@click.option("--deleted", is_flag=True, help="List deleted keys that are still missing.")
@click.option("--since", metavar="TIME", help=f"With --deleted, list the deletions since this time, {TIME_FORMATS}.")
@source_options
@show_values_option
@collect_options("options", KeysListOptions)
@pass_invocation
def list_keys(invocation: Invocation, options: KeysListOptions) -> None:
    """List the keys under a prefix, or deleted keys.

    The default source is the latest verified snapshot, or the running cluster if no store is configured. Values are
    hidden by default. In JSON output, keys and values are encoded in base64.

    With --deleted, searches etcd's recent history, the change log and the snapshots for deleted keys that are still
    missing, and prints the command that restores them.

    Examples:
      # List the keys that were deleted in the last three days
      etcd-dr keys list --prefix /apisix/ --deleted --since 3d

      # List all keys in a snapshot file, without a running etcd
      etcd-dr keys list --all --from snapshot.db
    """
    key_range = parse_key_range(options.selection)
    if options.deleted:
        list_deleted_keys(invocation, key_range, options)
        return
    if options.since is not None:
        raise UsageError(
            "this option requires --deleted",
            subject="--since",
            next_step="Add --deleted.",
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
