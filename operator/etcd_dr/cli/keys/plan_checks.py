"""Checks a plan for effects that the user probably does not intend, and raises an error or yields warnings."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta

from etcd_dr.domain.cluster import NEARLY_FULL_RATIO
from etcd_dr.domain.health.report import quota_bytes
from etcd_dr.domain.keys.plan import KeyAction
from etcd_dr.domain.keys.ranges import KeyRange, escape_bytes
from etcd_dr.domain.members.observation import Observation
from etcd_dr.domain.snapshots.selection import parse_time_selector
from etcd_dr.domain.text import format_count, format_size, format_timestamp
from etcd_dr.errors import EtcdError, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.keys import KeyClient
from etcd_dr.workflows.keys.later_changes import has_new_deletions
from etcd_dr.workflows.keys.plan import KeyRestorePlan
from etcd_dr.workflows.keys.restore import PlannedKeyRestore

_TIME_TOLERANCE = timedelta(minutes=1)
_STORAGE_OVERHEAD_FACTOR = 2
"""An estimate that allows for etcd's metadata and for partly filled database pages."""


def check_scope(
    restore: PlannedKeyRestore, started_at: datetime, repeat_command: ShellCommand, *, is_unattended: bool
) -> Iterator[str]:
    """Warn if the plan changes more than the command suggests.

    Raises UsageError instead if the plan discards data that no user has seen in it.
    """
    plan = restore.plan
    for problem, advice in _find_excess(restore, started_at, repeat_command):
        if is_unattended and plan.is_destructive and restore.resumes is None:
            raise UsageError(
                problem, next_step=hint("No key was changed. To review and confirm this plan, omit --yes.", advice)
            )
        yield hint(f"{problem}.", advice)
    if plan.is_destructive and plan.destination != restore.past.key_range:
        yield f"the destination ({plan.destination}) already contains data, which this plan overwrites or deletes."


def _find_excess(
    restore: PlannedKeyRestore, started_at: datetime, repeat_command: ShellCommand
) -> Iterator[tuple[str, str]]:
    """Yield a description and advice for each way in which the plan exceeds the requested keys or time."""
    plan = restore.plan
    taken_at = restore.past.taken_at
    if (sibling := _find_sibling_key(plan)) is not None:
        yield (
            f"{plan.destination} also matches keys such as {escape_bytes(sibling)}, which this plan changes",
            "To exclude these keys, end the prefix with a slash.",
        )
    at = restore.query.at if restore.query is not None else None
    if not plan.is_destructive or at is None or restore.resumes is not None or taken_at is None:
        return
    requested_at = parse_time_selector(at, now=started_at).timestamp
    if requested_at - taken_at > _TIME_TOLERANCE:
        problem = (
            f"the source is from {format_timestamp(taken_at)}, but --at specifies {format_timestamp(requested_at)}, "
            "so this plan also discards any changes between these times"
        )
        advice = "To select an exact state, use --at-revision. To select this source explicitly, run:"
        yield problem, hint(advice, repeat_command)


def _find_sibling_key(plan: KeyRestorePlan) -> bytes | None:
    """Return a written key such as /apple/a if the prefix is /app and keys exist under /app/."""
    prefix = plan.destination.prefix
    folder = KeyRange(prefix + b"/")
    if not prefix or prefix.endswith(b"/") or not any(entry.key in folder for entry in plan):
        return None
    return next((entry.key for entry in plan.writes() if entry.key != prefix and entry.key not in folder), None)


def check_resumed_source(restore: PlannedKeyRestore, client: KeyClient, repeat_command: ShellCommand) -> Iterator[str]:
    """Check that the command continues an interrupted restore, and is not the response to a new accident."""
    job = restore.resumes
    plan = restore.plan
    if job is None or restore.query == job.pinned:
        return
    was_deleted = has_new_deletions(plan, job, client)
    newer_state_hint = hint(
        "To restore a newer state, specify its revision with --at-revision. List the deletions:",
        ShellCommand(f"etcd-dr keys list {plan.destination.format_args()} --deleted"),
    )
    if was_deleted:
        raise UsageError(
            f"cannot determine which state to restore: more keys were deleted after restore {job.id} was interrupted",
            next_step=hint(
                "No key was changed.", newer_state_hint, "To use the interrupted run's source, run:", repeat_command
            ),
        )
    replaced = (entry.current for entry in plan.entries(KeyAction.OVERWRITE, KeyAction.DELETE) if entry.current)
    if count := sum(version.revision > job.runs[-1].record.revision for version in replaced):
        yield (
            f"this plan uses the source of an interrupted run, and discards later writes to {format_count(count, 'key')}."
            " To restore a newer state, specify another source."
        )
    if was_deleted is None:
        warning = "cannot check for deletions since the interrupted run, because etcd's history was compacted."
        yield hint(warning, newer_state_hint)


def check_quota(plan: KeyRestorePlan, observation: Observation) -> Iterator[str]:
    """Reject a plan that cannot fit. Overwritten and deleted values use space until the next compaction."""
    capacities = []
    for endpoint in observation.endpoints:
        status = endpoint.latest_status
        quota = quota_bytes(endpoint)
        if status is not None and quota is not None:
            capacities.append((quota - (status.db_in_use_bytes or status.db_size_bytes), quota))
    size = f"this plan writes {format_size(plan.write_bytes)}"
    risk = "If the database reaches its quota, etcd raises the NOSPACE alarm and rejects writes from all clients."
    if not capacities:
        yield f"{size}, and etcd's free space cannot be determined. {risk}"
        return
    limited = [(free_bytes, quota) for free_bytes, quota in capacities if quota > 0]  # A negative quota is disabled.
    if not limited:
        return
    free_bytes, quota = min(limited)
    shortage = f"{size}, but only {format_size(max(free_bytes, 0))} of etcd's {format_size(quota)} quota is free"
    if plan.write_bytes > free_bytes:
        raise EtcdError(
            f"cannot write the keys: {shortage}",
            next_step=hint(
                f"No key was changed. {risk}",
                "Increase etcd's --quota-backend-bytes, or compact its history. Compaction discards old values, so "
                "save a snapshot first:",
                ShellCommand("etcd-dr snapshot save"),
            ),
            context={"reason": "no-space"},
        )
    if plan.write_bytes * _STORAGE_OVERHEAD_FACTOR > free_bytes - quota * (1 - NEARLY_FULL_RATIO):
        yield f"{shortage}, and etcd needs additional space for each key. {risk}"
