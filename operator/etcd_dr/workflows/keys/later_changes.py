"""Finds changes by other clients that make it unsafe to resume or revert an earlier restore."""

from __future__ import annotations

from etcd_dr.domain.keys.comparison import join_by_key
from etcd_dr.domain.keys.plan import KeyAction, RestoreMode, choose_action
from etcd_dr.domain.keys.undo_jobs import UndoJob
from etcd_dr.errors import RevisionUnavailable
from etcd_dr.ports.context import Context
from etcd_dr.ports.keys import KeyClient
from etcd_dr.workflows.keys.plan import KeyRestorePlan


def has_new_deletions(plan: KeyRestorePlan, job: UndoJob, client: KeyClient) -> bool | None:
    """Return whether `plan` creates keys that were deleted after the job's last run, or None if that is unknown.

    A restore never deletes a key of its own source, so another client must have deleted such a key.
    """
    if not plan.counts[KeyAction.CREATE]:
        return False
    run = job.runs[-1]
    remaining_count = run.record.planned.create - (run.outcome.counts.create if run.outcome else 0)
    missing_keys = {entry.key for entry in plan.entries(KeyAction.CREATE)}
    try:
        changes = client.read_changes(plan.destination, after=run.record.revision, until=plan.revision)
        return any(change.value is None and change.key in missing_keys for change in changes)
    except RevisionUnavailable:
        return True if len(missing_keys) > remaining_count else None


def find_unreverted_key(plan: KeyRestorePlan, revision: int, client: KeyClient, context: Context) -> bytes | None:
    """Return a key without a lease that has changed since `revision` and is not part of `plan`.

    If the revision was compacted, deleted keys cannot be found.
    """
    planned_keys = {entry.key for entry in plan}
    try:
        earlier = ((version.key, version) for version in client.read_range(plan.destination, revision=revision))
        for key, old, current in join_by_key(
            earlier, client.read_range(plan.destination), stop=context.raise_if_cancelled
        ):
            action = choose_action(old, current, RestoreMode())
            if key not in planned_keys and action not in (KeyAction.UNCHANGED, KeyAction.SKIPPED_LEASE):
                return key
    except RevisionUnavailable:
        for version in client.read_range(plan.destination, keys_only=True):
            if version.key not in planned_keys and version.revision > revision and not version.lease:
                return version.key
    return None
