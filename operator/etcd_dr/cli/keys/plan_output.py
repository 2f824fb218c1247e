"""Displays the plan of `keys restore` or `keys undo`."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from etcd_dr.cli.keys.parameters import KeyWriteOptions
from etcd_dr.cli.output import Page, key_value_table, long_table
from etcd_dr.domain.clients.impact import group_by_prefix
from etcd_dr.domain.clients.leases import LeaseState
from etcd_dr.domain.clients.summary import MANUAL, format_groups
from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.keys.plan import WRITE_ACTIONS, KeyAction, PlannedKey
from etcd_dr.domain.keys.value_text import diff_values, format_line
from etcd_dr.domain.text import format_count, format_size, format_timestamp, singular_or_plural
from etcd_dr.workflows.keys.plan import KeyRestorePlan
from etcd_dr.workflows.keys.restore import PlannedKeyRestore

_MAX_ROWS_PER_ACTION = 20
_LISTED_ACTIONS = {
    KeyAction.SKIPPED_LEASE: "skip",
    KeyAction.KEPT_NEW: "keep",
    KeyAction.KEPT_CHANGED: "keep",
    KeyAction.CREATE: "create",
    KeyAction.OVERWRITE: "overwrite",
    KeyAction.DELETE: "delete",
}
"""The label of each action. Destructive actions come last, so that they are still on the screen at the prompt."""
_LEASE_DETAILS = {
    LeaseState.CHANGED_HANDS: "has a lease, changed hands",
    LeaseState.ENDED: "had a lease, expired or deleted",
    LeaseState.DELETED: "had a lease, replaced",
    LeaseState.ACQUIRED: "has a lease, acquired later",
    LeaseState.HELD: "has a lease, same holder",
}


def describe_writes(plan: KeyRestorePlan) -> str:
    """Return a phrase such as "create 3 keys and delete 1 key". The plan must have writes."""
    *others, last = (
        f"{action} {format_count(plan.counts[action], 'key')}" for action in WRITE_ACTIONS if plan.counts[action]
    )
    return f"{', '.join(others)} and {last}" if others else last


def plan_page(restore: PlannedKeyRestore, options: KeyWriteOptions, *, cluster: str, endpoint: str) -> Page:
    plan = restore.plan
    limit = None if options.dry_run else _MAX_ROWS_PER_ACTION
    yield key_value_table(_heading_pairs(restore, cluster, endpoint))
    yield ""
    if any(plan.counts[action] for action in _LISTED_ACTIONS):
        yield long_table(("ACTION", "KEY", "DETAIL"), lambda: _rows(plan, limit))
        yield ""
    if options.show_values:
        yield from _value_changes(plan, limit)
    yield from _summary(restore)


def _heading_pairs(restore: PlannedKeyRestore, cluster: str, endpoint: str) -> Iterator[tuple[str, str]]:
    past = restore.past
    plan = restore.plan
    yield "Source:", past.headline
    if past.deletion is not None:
        yield "Deletion:", str(past.deletion)
    if restore.resumes is not None:
        started = format_timestamp(restore.resumes.started_at)
        yield "Resumes:", f"interrupted run {restore.resumes.id} (started {started}), with the source of that run"
    yield "Target:", f"cluster {cluster} ({endpoint}, ID {format_etcd_id(plan.cluster_id)}), revision {plan.revision}"
    yield "Range:", str(past.key_range)
    if plan.destination != past.key_range:
        yield "Destination:", str(plan.destination)


def _rows(plan: KeyRestorePlan, limit: int | None) -> Iterator[tuple[str, str, str]]:
    for action, label in _LISTED_ACTIONS.items():
        for entry in islice(plan.entries(action), limit):
            yield label, format_line(entry.key), _describe_entry(entry)
        if limit is not None and plan.counts[action] > limit:
            yield label, f"... {plan.counts[action] - limit} more", "use --dry-run to list all"


def _describe_entry(entry: PlannedKey) -> str:
    if entry.action is KeyAction.SKIPPED_LEASE:
        return _LEASE_DETAILS[entry.lease_state]
    if entry.current is None:
        return f"missing, {format_size(len(entry.write.value or b''))}"
    state = "value differs" if entry.wanted else "not in the source"
    return f"{state}, written at revision {entry.current.revision}"


def _value_changes(plan: KeyRestorePlan, limit: int | None) -> Page:
    for action in (KeyAction.KEPT_CHANGED, *WRITE_ACTIONS):
        for entry in islice(plan.entries(action), limit):
            yield f"{_LISTED_ACTIONS[action]} {format_line(entry.key)} (- cluster, + source)", "strong"
            current_value = entry.current.value if entry.current else None
            yield from ((f"    {line}", "whole") for line in diff_values(current_value, entry.write.value))
            yield ""


def _summary(restore: PlannedKeyRestore) -> Page:
    counts = restore.plan.counts
    writes = ", ".join(f"{counts[action]} to {action}" for action in WRITE_ACTIONS)
    yield f"Plan: {writes}, {counts[KeyAction.UNCHANGED]} unchanged.", "strong"
    if count := counts[KeyAction.KEPT_CHANGED]:
        reason = "that changed after the restore" if restore.undoes else "with a different value"
        yield f"Keeping {format_count(count, 'key')} {reason}. To reset {_pronoun(count)}, add --overwrite."
    if count := counts[KeyAction.KEPT_NEW]:
        advice = f" To delete {_pronoun(count)}, add --prune." if restore.past.is_complete else ""
        yield f"Keeping {format_count(count, 'key')} that the source does not contain.{advice}"
    if count := counts[KeyAction.SKIPPED_LEASE]:
        yield (
            f"Skipping {format_count(count, 'key')} with a lease. Such keys are locks or registrations that their "
            "clients must create, because a restored copy would never expire."
        )
        yield from _lost_leases(restore.plan)


def _lost_leases(plan: KeyRestorePlan) -> Page:
    """Name the keys whose holders have lost them, because the table may have omitted them."""
    keys: dict[LeaseState, list[bytes]] = {LeaseState.CHANGED_HANDS: [], LeaseState.ENDED: []}
    for entry in plan.entries(KeyAction.SKIPPED_LEASE):
        keys.get(entry.lease_state, []).append(entry.key)
    if groups := list(group_by_prefix(keys[LeaseState.ENDED], state=LeaseState.ENDED)):
        yield f"Expired or deleted: {format_groups(groups)}."
    if groups := list(group_by_prefix(keys[LeaseState.CHANGED_HANDS], state=LeaseState.CHANGED_HANDS)):
        warning = f" The restored keys may describe a former holder. {MANUAL}" if plan.write_count else ""
        yield f"Changed hands: {format_groups(groups)}.{warning}"


def _pronoun(count: int) -> str:
    return singular_or_plural(count, "it", "them")
