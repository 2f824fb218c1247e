"""The `etcd-dr keys diff` command."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass

import click

from etcd_dr.cli.command import Command
from etcd_dr.cli.invocation import Invocation, pass_invocation
from etcd_dr.cli.keys.formatting import VALUES_BATCH_SIZE, describe_version, source_document
from etcd_dr.cli.keys.options import parse_key_range
from etcd_dr.cli.keys.parameters import (
    KeySelectionOptions,
    KeySourceOptions,
    selection_options,
    show_values_option,
    source_options,
)
from etcd_dr.cli.keys.reading import no_keys_hint, read_past
from etcd_dr.cli.output import LongDocument, Page, key_value_table, long_table
from etcd_dr.cli.parameters import PATH_TEXT, collect_options
from etcd_dr.cli.stop_hints import READ_ONLY_HINT
from etcd_dr.documents.key_inspection import KeyComparisonDocument, KeyDiffDocument
from etcd_dr.documents.key_values import KeyRangeDocument
from etcd_dr.domain.keys.comparison import KeyComparison, KeyDiffState, compare_keys
from etcd_dr.domain.keys.value_text import diff_values, format_line
from etcd_dr.errors import EtcdError, KeyNotFound, UsageError
from etcd_dr.hints import hint
from etcd_dr.workflows.keys.past import PastRange

_RUNNING_CLUSTER = "now"
_COMPARE_OFFLINE = "To compare with a snapshot or a file instead of the running cluster, specify --to SNAPSHOT."


@dataclass(frozen=True, kw_only=True)
class KeysDiffOptions:
    selection: KeySelectionOptions
    source: KeySourceOptions
    to: str | None
    show_values: bool


@click.command("keys diff", cls=Command, when_stopped=READ_ONLY_HINT)
@selection_options
@source_options
@click.option(
    "--to",
    type=PATH_TEXT,
    metavar="SNAPSHOT",
    show_default="the running cluster",
    help="Compare with this source. Accepts the same values as --from.",
)
@show_values_option
@collect_options("options", KeysDiffOptions)
@pass_invocation
def diff_keys(invocation: Invocation, options: KeysDiffOptions) -> None:
    """Compare keys at a point in time with the running cluster.

    Lists the keys that were created, changed or deleted since then. The default source is the latest verified
    snapshot. For a single KEY, or with --show-values, the command also prints a line diff of the values.

    To compare two snapshots without a running etcd, specify --from and --to.

    Examples:
      # List the keys that changed after 10:42 UTC
      etcd-dr keys diff --prefix /apisix/routes/ --at 10:42

      # Show how a value changed in the last 10 minutes
      etcd-dr keys diff /apisix/routes/1 --at 10m

      # Compare two snapshot files
      etcd-dr keys diff --all --from monday.db --to tuesday.db
    """
    key_range = parse_key_range(options.selection)
    other_source = KeySourceOptions(
        from_=_choose_other_source(invocation, options), trust_unsigned=options.source.trust_unsigned
    )
    before = read_past(invocation, key_range, options.source)
    try:
        after = read_past(invocation, key_range, other_source)
    except EtcdError as error:
        error.next_step = hint(error.next_step, _COMPARE_OFFLINE)
        raise
    if not before.keys and not after.keys:
        raise KeyNotFound(
            f"no matching keys found in {before.headline} or in {after.headline}",
            subject=str(key_range),
            next_step=no_keys_hint(invocation, before, options.source),
        )
    if before.cluster_id and after.cluster_id and before.cluster_id != after.cluster_id:
        invocation.warn("The two sources have different etcd cluster IDs.")

    show_values = options.show_values or key_range.is_single_key
    counts = Counter(comparison.state for comparison in compare_keys(before.keys, after.keys))
    document = KeyDiffDocument(
        range=KeyRangeDocument.of(key_range),
        before=source_document(before),
        after=source_document(after),
        counts={state: counts[state] for state in KeyDiffState},
    )
    items = (KeyComparisonDocument.of(difference, show_value=show_values) for difference in _differences(before, after))
    invocation.print_result(
        LongDocument(document, "differences", items, VALUES_BATCH_SIZE),
        _page(before, after, counts, show_values=show_values),
    )


def _choose_other_source(invocation: Invocation, options: KeysDiffOptions) -> str:
    """Return the source to compare with, as a value of `--from`."""
    if options.to == "":
        raise UsageError("the value is empty", subject="--to", next_step=_COMPARE_OFFLINE)
    if options.to is not None:
        return options.to
    source = options.source
    target = invocation.target()
    is_earlier_state = source.at is not None or source.revision is not None or source.before_deletion
    if not target.describes_cluster:
        if source.from_ and is_earlier_state:
            return source.from_
        raise UsageError(
            "nothing to compare with, because no etcd cluster is configured",
            next_step=_COMPARE_OFFLINE if source.from_ else "Specify the running cluster with --endpoints URLS.",
        )
    reads_running_cluster = source.from_ == _RUNNING_CLUSTER or (source.from_ is None and target.store is None)
    if reads_running_cluster and not is_earlier_state:
        raise UsageError(
            "no earlier state was specified to compare the running cluster with",
            next_step="To compare with the state before the most recent deletion, add --before-deletion.",
        )
    return _RUNNING_CLUSTER


def _differences(before: PastRange, after: PastRange) -> Iterator[KeyComparison]:
    for comparison in compare_keys(before.keys, after.keys):
        if comparison.state is not KeyDiffState.UNCHANGED:
            yield comparison


def _page(before: PastRange, after: PastRange, counts: Counter[KeyDiffState], *, show_values: bool) -> Page:
    yield key_value_table([("Before:", before.headline), ("After:", after.headline)])
    yield ""
    if show_values:
        yield from map(_value_diff, _differences(before, after))
    elif counts.total() > counts[KeyDiffState.UNCHANGED]:
        yield long_table(("CHANGE", "KEY", "BEFORE", "AFTER"), lambda: map(_row, _differences(before, after)))
        yield ""
    yield ", ".join(f"{counts[state]} {state}" for state in KeyDiffState) + "."
    if counts[KeyDiffState.CHANGED] and not show_values:
        yield "To see how the values changed, add --show-values or specify a single KEY."


def _row(difference: KeyComparison) -> tuple[str, str, str, str]:
    before = describe_version(difference.before) if difference.before else "-"
    after = describe_version(difference.after) if difference.after else "-"
    return difference.state, format_line(difference.key), before, after


def _value_diff(difference: KeyComparison) -> Page:
    before = difference.before.value if difference.before else None
    after = difference.after.value if difference.after else None
    yield f"{difference.state} {format_line(difference.key)}", "strong"
    yield from ((line, "whole") for line in diff_values(before, after))
    yield ""
