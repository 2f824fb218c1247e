"""Reads the destination of a restore back, and compares it with the plan."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from etcd_dr.domain.keys.comparison import join_by_key
from etcd_dr.domain.keys.plan import WRITE_ACTIONS, KeyAction, choose_action
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.errors import RevisionUnavailable
from etcd_dr.ports.context import Context
from etcd_dr.ports.keys import KeyClient
from etcd_dr.workflows.keys.apply import KeyApplyResult
from etcd_dr.workflows.keys.plan import KeyRestorePlan


class MismatchCause(StrEnum):
    CHANGED_AFTER_WRITE = "changed-after-write"
    """Another client changed or deleted the key after the restore wrote it."""
    CHANGED_AFTER_PLAN = "changed-after-plan"
    """The key needed no write at planning time, and another client has since changed or deleted it."""
    APPEARED = "appeared"
    """Another client created the key after planning, so it was not pruned."""
    WRITE_MISSING = "write-missing"
    """etcd confirmed the write, but the key does not have that state, and no later write explains the difference."""
    UNKNOWN = "unknown"
    """The restored key does not exist, and the history that would show a deletion has been compacted."""


@dataclass(frozen=True, slots=True)
class KeyMismatch:
    """A key that does not have the planned state. `revision` is its last change, or 0 if that is unknown."""

    key: bytes
    cause: MismatchCause
    revision: int


@dataclass(frozen=True, slots=True)
class KeyVerification:
    """The result of the read-back. `matching_count` includes the keys that were correctly deleted."""

    revision: int
    matching_count: int
    mismatches: tuple[KeyMismatch, ...]


def verify_restore(
    plan: KeyRestorePlan, result: KeyApplyResult, client: KeyClient, context: Context
) -> KeyVerification:
    """Compare the destination with the plan.

    Keys that the plan keeps or skips, and writes that `result` reports as incomplete, are not compared. A key that
    needed no write is a mismatch only if the plan's mode would now write it, so ordinary updates by other clients do
    not fail a restore that only creates keys.
    """
    matching_count = 0
    mismatches = []
    absent: dict[bytes, int] = {}
    entries = ((entry.key, entry) for entry in plan)
    for key, entry, actual in join_by_key(
        entries, client.read_range(plan.destination), stop=context.raise_if_cancelled
    ):
        revision = actual.revision if actual else 0
        written_at = result.written.get(key)
        if entry is None:
            if choose_action(None, actual, plan.mode) is KeyAction.DELETE:
                mismatches.append(KeyMismatch(key, MismatchCause.APPEARED, revision))
        elif written_at is None and entry.action is not KeyAction.UNCHANGED:
            continue
        elif entry.is_satisfied_by(actual):
            matching_count += 1
        elif written_at is None:
            if choose_action(entry.wanted, actual, plan.mode) in WRITE_ACTIONS:
                mismatches.append(KeyMismatch(key, MismatchCause.CHANGED_AFTER_PLAN, revision))
        elif actual is None:
            absent[key] = written_at
        elif revision > max(written_at, entry.write.expected_revision):
            mismatches.append(KeyMismatch(key, MismatchCause.CHANGED_AFTER_WRITE, revision))
        else:
            mismatches.append(KeyMismatch(key, MismatchCause.WRITE_MISSING, revision))

    cluster_revision = client.status(plan.destination).revision
    mismatches += _explain_absent_keys(absent, plan.destination, client, until=cluster_revision)
    mismatches.sort(key=lambda mismatch: mismatch.key)
    return KeyVerification(cluster_revision, matching_count, tuple(mismatches))


def _explain_absent_keys(
    written_at: dict[bytes, int], destination: KeyRange, client: KeyClient, *, until: int
) -> list[KeyMismatch]:
    """Search etcd's history for the deletions of keys that were written and no longer exist."""
    deletions: dict[bytes, KeyMismatch] = {}
    other_cause = MismatchCause.WRITE_MISSING
    after = min(written_at.values(), default=until)
    if after < until:
        try:
            for change in client.read_changes(destination, after=after, until=until):
                if change.value is None and change.revision > written_at.get(change.key, until):
                    deletions[change.key] = KeyMismatch(change.key, MismatchCause.CHANGED_AFTER_WRITE, change.revision)
        except RevisionUnavailable:
            other_cause = MismatchCause.UNKNOWN
    return [deletions.get(key) or KeyMismatch(key, other_cause, 0) for key in written_at]
