"""Plans the writes that revert a job. Nothing is written to etcd.

- A key that the job did not write is never reverted. If a run did not record its result, etcd's history shows which
  keys it wrote.
- If several runs planned a key, the last run applies. An earlier run either did not write the key, or another client
  has since replaced the value.
- A key counts as changed if its value differs from the value that the job wrote. Revisions are not compared, so that
  consecutive jobs can be reverted in reverse order.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from itertools import groupby
from typing import NamedTuple

from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.keys.comparison import join_by_key
from etcd_dr.domain.keys.plan import KeyAction, PlannedKey, RestoreMode
from etcd_dr.domain.keys.undo import spans_contain
from etcd_dr.domain.keys.undo_data import UndoEntry, digest_value
from etcd_dr.domain.keys.undo_jobs import UndoJob, UndoRun
from etcd_dr.errors import ForeignCluster, RevisionUnavailable
from etcd_dr.ports.codec import Decoder
from etcd_dr.ports.context import Context
from etcd_dr.ports.files import ScratchSpace
from etcd_dr.ports.keys import KeyClient, RangeStatus
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.keys.plan import KeyRestorePlan, open_plan
from etcd_dr.workflows.keys.undo_read import UndoData, decode_key_range, open_undo_data


@dataclass(frozen=True, slots=True)
class RevertPlan:
    """A plan that reverts a job. `uncertain_count` is the number of differing keys that the job may not have written."""

    plan: KeyRestorePlan
    uncertain_count: int


class _AttemptedWrite(NamedTuple):
    entry: UndoEntry
    was_applied: bool | None


@contextmanager
def open_revert_plan(
    archive: Archive, job: UndoJob, client: KeyClient, *, overwrite: bool, decoder: Decoder, scratch: ScratchSpace
) -> Iterator[RevertPlan]:
    """Validate all of a job's data and compare it with the cluster. Raises ForeignCluster or SnapshotDamaged."""
    context = archive.context
    destination = decode_key_range(job.runs[0].record, decoder)
    status = client.status(destination)
    for run in job.runs:
        _check_cluster(run, status)
    uncertain_count = 0

    def plan_keys() -> Iterator[PlannedKey]:
        nonlocal uncertain_count
        with ExitStack() as stack:
            runs = []
            for run in job.runs:
                data = stack.enter_context(
                    open_undo_data(archive, run.record, destination, decoder=decoder, scratch=scratch)
                )
                runs.append(_read_attempts(run, data, client, status.revision, context))
            for _, attempt, current in join_by_key(
                _last_attempts(runs), client.read_range(destination), stop=context.raise_if_cancelled
            ):
                if attempt is None or attempt.was_applied is False:
                    continue
                planned = attempt.entry.plan_revert(current, overwrite=overwrite)
                if attempt.was_applied is None and planned.action not in (KeyAction.UNCHANGED, KeyAction.SKIPPED_LEASE):
                    uncertain_count += 1
                yield planned

    mode = RestoreMode(overwrite=overwrite)
    with open_plan(plan_keys(), destination=destination, status=status, mode=mode, scratch=scratch) as plan:
        yield RevertPlan(plan, uncertain_count)


def _check_cluster(run: UndoRun, status: RangeStatus) -> None:
    if run.may_belong_to(status.cluster_id, status.revision):
        return
    record = run.record
    cluster_id = format_etcd_id(status.cluster_id)
    if record.etcd_cluster_id == cluster_id:
        reason = f"it ran at revision {record.revision}, but the cluster is only at revision {status.revision}"
    else:
        reason = f"it changed etcd cluster {record.etcd_cluster_id}, but the endpoints point to cluster {cluster_id}"
    raise ForeignCluster(
        f"cannot undo the restore: {reason}",
        subject=record.id,
        next_step="Check the endpoints. If the cluster has been restored or recreated since then, use `etcd-dr keys "
        "restore` with a time before the restore that you want to undo.",
        context={"expected": record.etcd_cluster_id, "found": cluster_id},
    )


def _last_attempts(runs: Sequence[Iterator[_AttemptedWrite]]) -> Iterator[tuple[bytes, _AttemptedWrite]]:
    merged = heapq.merge(*runs, key=lambda attempt: attempt.entry.key)
    for key, attempts in groupby(merged, key=lambda attempt: attempt.entry.key):
        yield key, list(attempts)[-1]


def _read_attempts(
    run: UndoRun, data: UndoData, client: KeyClient, until: int, context: Context
) -> Iterator[_AttemptedWrite]:
    outcome = run.outcome
    applied_keys = None
    if run.has_unknown_writes:
        applied_keys = _find_applied_keys(data, client, until, context)
    for position, entry in enumerate(data):
        if outcome is not None and not spans_contain(outcome.unconfirmed, position):
            yield _AttemptedWrite(entry, spans_contain(outcome.written, position))
        else:
            yield _AttemptedWrite(entry, None if applied_keys is None else entry.key in applied_keys)


def _find_applied_keys(data: UndoData, client: KeyClient, until: int, context: Context) -> set[bytes] | None:
    """Return the keys whose planned write appears in etcd's history, or None if that history was compacted.

    A conditional write can only be the first change after the old version, or the creation of an absent key.
    """
    pending = {entry.key: (entry.old.revision if entry.old else 0, entry.new_digest) for entry in data}
    applied_keys = set()
    try:
        for change in client.read_changes(data.key_range, after=data.record.revision, until=until):
            context.raise_if_cancelled()
            if change.key not in pending:
                continue
            old_revision, new_digest = pending[change.key]
            if change.revision <= old_revision or (not old_revision and change.version != 1):
                continue
            if not change.lease and digest_value(change) == new_digest:
                applied_keys.add(change.key)
            if old_revision:
                del pending[change.key]
    except RevisionUnavailable:
        return None
    return applied_keys
