"""Opens a key range for the read-only `keys` commands, and explains why a key was not found."""

from __future__ import annotations

from dataclasses import replace

from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.keys.formatting import keys_command, with_query
from etcd_dr.cli.keys.parameters import KeySourceOptions
from etcd_dr.cli.keys.sources import KeySources
from etcd_dr.cli.keys.undo_access import open_undo_store
from etcd_dr.cli.process import cancel_on_signals
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.domain.text import escape_unprintable, format_count
from etcd_dr.errors import Cancelled, EtcdDrError, EtcdError, IdentityMissing, KeyNotFound, SnapshotNotFound, StoreError
from etcd_dr.hints import hint
from etcd_dr.ports.context import Context
from etcd_dr.wiring.toolset import ConfiguredToolset
from etcd_dr.workflows.keys.past import PastRange

_READ_WITHOUT_SNAPSHOT = (
    "By default, this command reads the latest verified snapshot. To read from the running cluster instead, add "
    "--from now."
)


def read_past(invocation: Invocation, key_range: KeyRange, source: KeySourceOptions) -> PastRange:
    """Return the selected state of a range, which stays open until the command returns."""
    try:
        past = _open_past(invocation, key_range, source)
    except KeyNotFound as error:
        error.next_step = prefix_hint(invocation, key_range, source) or error.next_step
        raise
    except (IdentityMissing, SnapshotNotFound, StoreError) as error:
        if not source.format_args():
            error.next_step = hint(_READ_WITHOUT_SNAPSHOT, error.next_step)
        raise
    if past.deletion is not None:
        invocation.note(f"Most recent deletion: {past.deletion}.")
    if past.other_deletions:
        missing = format_count(sum(deletion.missing_count for deletion in past.other_deletions), "key")
        advice = hint(
            f"Still missing from other deletions: {missing}. To list the deleted keys, run:",
            keys_command("list", key_range, replace(source, before_deletion=False), "--deleted"),
        )
        invocation.note(invocation.hints.complete(advice))
    return past


def _open_past(invocation: Invocation, key_range: KeyRange, source: KeySourceOptions) -> PastRange:
    with cancel_on_signals() as switch:
        context = invocation.context(switch)
        sources = KeySources(invocation, context, source)
        searches_cluster = source.before_deletion and source.from_ in (None, "now")
        ignored = _own_deletions(invocation, context, key_range) if searches_cluster else ()
        return invocation.cleanup.enter_context(sources.open_past(key_range, ignored_revisions=ignored))


def _own_deletions(invocation: Invocation, context: Context, key_range: KeyRange) -> tuple[range, ...]:
    """Return the revisions that `keys restore --before-deletion` skips, so that all commands select the same state."""
    target = invocation.target()
    if target.store is None or target.etcd is None:
        return ()
    try:
        with (
            ConfiguredToolset(target, context).open_key_client() as client,
            open_undo_store(invocation, context, client) as undo_store,
        ):
            return undo_store.ignored_revisions(key_range)
    except EtcdError as error:
        invocation.warn_about_selection(
            escape_unprintable(f"cannot exclude deletions by earlier restores: {error.message}")
        )
        return ()


def prefix_hint(invocation: Invocation, key_range: KeyRange, source: KeySourceOptions) -> str:
    """Return a hint if a single key that was not found is a prefix of other keys, or an empty string."""
    if not key_range.is_single_key:
        return ""
    prefix = KeyRange(key_range.prefix)
    quiet = replace(invocation, options=replace(invocation.options, quiet=True))
    try:
        count = len(_open_past(quiet, prefix, source).keys)
    except Cancelled:
        raise
    except EtcdDrError:
        return ""  # For example, the etcd user may have access to the key but not to the prefix.
    if not count:
        return ""
    return hint(
        f"This is a prefix of {format_count(count, 'other key')}. To list them, run:",
        keys_command("list", prefix, source),
    )


def no_keys_hint(invocation: Invocation, past: PastRange, source: KeySourceOptions) -> str:
    """Return the next step for a range that is empty in the selected source."""
    if advice := prefix_hint(invocation, past.key_range, with_query(source, past.pinned)):
        return advice
    any_time = KeySourceOptions(from_=source.from_, trust_unsigned=source.trust_unsigned)
    if past.key_range.is_single_key:
        return hint(
            "Check the spelling, or search for other versions of the key:",
            keys_command("history", past.key_range, any_time),
        )
    return hint(
        "Check the spelling, or search for deleted keys:", keys_command("list", past.key_range, any_time, "--deleted")
    )
