"""The `etcd-dr keys get` command."""

from __future__ import annotations

import click

from etcd_dr.cli.command import Command
from etcd_dr.cli.invocation import Invocation, pass_invocation
from etcd_dr.cli.keys.formatting import describe_version, keys_command, source_document, with_query
from etcd_dr.cli.keys.options import parse_key
from etcd_dr.cli.keys.parameters import KeySourceOptions, escaped_option, key_argument, source_options
from etcd_dr.cli.keys.reading import no_keys_hint, read_past
from etcd_dr.cli.output import OutputFormat, draw
from etcd_dr.cli.stop_hints import READ_ONLY_HINT
from etcd_dr.documents.key_inspection import KeyListDocument
from etcd_dr.documents.key_values import KeyRangeDocument, KeyValueDocument
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.domain.keys.value_text import format_line, format_value, is_plain_text
from etcd_dr.errors import KeyNotFound, UsageError
from etcd_dr.hints import hint
from etcd_dr.workflows.keys.past import PastRange


@click.command("keys get", cls=Command, when_stopped=READ_ONLY_HINT)
@key_argument
@escaped_option
@source_options
@click.option(
    "--print-value-only",
    is_flag=True,
    help="Write only the exact bytes of the value, without a trailing newline. Binary values must be redirected "
    "to a file or a pipe.",
)
@pass_invocation
def get_key(
    invocation: Invocation, *, key_text: str, escaped: bool, source: KeySourceOptions, print_value_only: bool
) -> None:
    """Print the value that a key had at a point in time.

    The default source is the latest verified snapshot, or the running cluster if no store is configured. Binary data
    is escaped. In JSON output, the key and the value are encoded in base64.

    Examples:
      # Print a key as it was at 10:42 UTC
      etcd-dr keys get /apisix/routes/1 --at 10:42

      # Save the exact value of a deleted key to a file
      etcd-dr keys get /app/config --before-deletion --print-value-only > NEW-FILE
    """
    key = parse_key(key_text, escaped=escaped)
    if print_value_only and invocation.output is not OutputFormat.TABLE:
        raise UsageError(
            "these options cannot be used together",
            subject=f"--print-value-only and -o {invocation.output}",
            next_step="Specify only one of the two options.",
        )
    past = read_past(invocation, KeyRange(key, is_single_key=True), source)
    version = past.keys.get(key)
    if version is None:
        raise KeyNotFound(
            f"key not found in {past.headline}",
            subject=format_line(key),
            next_step=no_keys_hint(invocation, past, source),
        )
    if print_value_only:
        _write_exact_value(invocation, past, version, source)
        return
    document = KeyListDocument(
        range=KeyRangeDocument.of(past.key_range),
        source=source_document(past),
        count=1,
        kvs=[KeyValueDocument.of(version, show_value=True)],
    )
    invocation.print_result(document, lambda: _print_key_and_value(invocation, past, version))


def _print_key_and_value(invocation: Invocation, past: PastRange, version: KeyVersion) -> None:
    """Print the key and its value as `etcdctl get` does. Everything else goes to standard error."""
    value = version.value or b""
    lines = format_value(value)
    invocation.note(f"Read from {past.headline}. Last written at {describe_version(version)}.")
    draw(invocation.screen, [(line, "whole") for line in (format_line(version.key), *lines)])
    if "\n".join(lines).encode() != value:
        invocation.note(r"The value is escaped with \xNN and \\. For the exact bytes, use --print-value-only.")


def _write_exact_value(invocation: Invocation, past: PastRange, version: KeyVersion, source: KeySourceOptions) -> None:
    value = version.value or b""
    if invocation.screen.is_terminal and not is_plain_text(value):
        raise UsageError(
            "the value contains binary data or control characters, which are unsafe to write to a terminal",
            subject=format_line(version.key),
            next_step=hint(
                "To save the exact bytes, redirect the output:",
                keys_command("get", past.key_range, with_query(source, past.pinned), "--print-value-only > NEW-FILE"),
            ),
        )
    invocation.note(f"Read from {past.headline}.")
    invocation.screen.write_bytes(value)
