"""Finds the revisions at which `keys restore --prune` or `keys undo` deleted keys.

A cluster that is recreated or restored can keep its ID and use a revision number again. A recorded revision therefore
counts only if etcd's history or the change log confirms it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import timedelta
from functools import cache
from itertools import groupby

from etcd_dr.domain.changes.change_log import Segment
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.domain.keys.undo import UndoOutcome, UndoRecord, digest_deletions, spans_contain
from etcd_dr.domain.keys.undo_jobs import UndoJob
from etcd_dr.errors import AccessDenied, EtcdError, RevisionUnavailable
from etcd_dr.ports.keys import KeyClient
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import list_changes
from etcd_dr.workflows.keys.plan import KeyRestorePlan

_CLOCK_TOLERANCE = timedelta(seconds=5)


def find_own_deletions(
    archive: Archive, jobs: Iterable[UndoJob], client: KeyClient, key_range: KeyRange
) -> tuple[range, ...]:
    status = client.status(key_range)
    list_segments = cache(lambda: list_changes(archive))
    revisions = []
    runs = [(job, run) for job in jobs for run in job.runs]
    for job, run in runs:
        outcome = run.outcome
        if outcome is None or not outcome.deletion_revisions or not run.signature.is_acceptable:
            continue
        spans = outcome.deletion_revisions
        if not run.may_belong_to(status.cluster_id, status.revision) or spans[-1].last > status.revision:
            continue
        archive.context.raise_if_cancelled()
        try:
            is_confirmed = _matches_history(outcome, client, key_range)
        except (RevisionUnavailable, AccessDenied):
            is_confirmed = _matches_change_log(job, outcome, list_segments())
        if is_confirmed:
            revisions += [range(span.first, span.last + 1) for span in spans]
    return tuple(sorted(revisions, key=lambda span: span.start))


def find_unrecorded_deletions(job: UndoJob, plan: KeyRestorePlan, client: KeyClient) -> set[tuple[int, bytes]]:
    """Return the (revision, key) pairs of the deletions that a job made without recording them. `plan` resumes the job.

    etcd does not record who deleted a key. A revision is attributed to the job if it only deleted keys that the job
    was about to delete. Those values are in the undo record in either case.
    """
    deletions: set[tuple[int, bytes]] = set()
    for run in job.runs:
        if run.has_unknown_writes and run.record.planned.delete:
            with suppress(EtcdError):  # Without the history, the deletions count as another client's.
                deletions.update(_read_planned_deletions(run.record, plan, client))
    return deletions


def _read_planned_deletions(record: UndoRecord, plan: KeyRestorePlan, client: KeyClient) -> Iterator[tuple[int, bytes]]:
    # The earlier plan is derived again, because reading it from the store could require a private key.
    existing = client.read_range(plan.destination, revision=record.revision, keys_only=True)
    keys = {version.key for version in existing if not version.lease}
    if plan.mode.prune:
        keys.difference_update(entry.key for entry in plan if entry.wanted)
    else:
        keys.intersection_update(entry.key for entry in plan if not entry.wanted)
    if len(keys) > record.planned.delete:
        return
    history = client.read_changes(plan.destination, after=record.revision, until=plan.revision)
    for revision, group in groupby(history, key=lambda change: change.revision):
        changes = list(group)
        if all(change.value is None and change.key in keys for change in changes):
            yield from ((revision, change.key) for change in changes)
        keys.difference_update(change.key for change in changes)


def _matches_history(outcome: UndoOutcome, client: KeyClient, key_range: KeyRange) -> bool:
    spans = outcome.deletion_revisions
    # The run's own range is encrypted, and it may extend beyond `key_range`.
    for searched_range in (key_range, KeyRange(b"")):
        changes = client.read_changes(searched_range, after=spans[0].first - 1, until=spans[-1].last)
        deletions = [
            (change.revision, change.key)
            for change in changes
            if change.value is None and spans_contain(spans, change.revision)
        ]
        if not deletions:
            return False
        if digest_deletions(outcome.id, deletions) == outcome.deletions_digest:
            return True
    return False


def _matches_change_log(job: UndoJob, outcome: UndoOutcome, segments: Sequence[Segment]) -> bool:
    """Return whether the change log has the deletions' revisions, and only from the time of the job."""
    first = outcome.deletion_revisions[0].first
    last = outcome.deletion_revisions[-1].last
    names = [segment.name for segment in segments if max(first, segment.name.first) <= min(last, segment.name.last)]
    return bool(names) and all(
        name.since - outcome.finished_at <= _CLOCK_TOLERANCE and job.started_at - name.until <= _CLOCK_TOLERANCE
        for name in names
    )
