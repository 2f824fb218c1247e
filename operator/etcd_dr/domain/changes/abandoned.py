"""Detects that a revision belongs to a history that the cluster has abandoned.

A restore without a revision bump starts a new history, which reuses the revision numbers after the restored state. The
store shows such a restore only after the first snapshot of the new history.
"""

from __future__ import annotations

from datetime import datetime

from etcd_dr.domain.changes.change_log import ChangeLog
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.revision_bump import revision_of
from etcd_dr.domain.snapshots.revision_ranges import revision_ranges
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.timestamps import format_rfc3339


def describe_abandoned(
    catalog: Catalog, log: ChangeLog, base: Snapshot, revision: int, *, by: datetime | None = None
) -> str:
    """Return a warning if a later restore discarded `revision` of the history of `base`, or else an empty string.

    There is no warning if the history is known to have been current at the time `by`.
    """
    histories = revision_ranges(catalog.tree, catalog.snapshots)
    own = next((history.snapshots for history in histories if base in history), (base,))
    for history in histories:
        first = next((snapshot for snapshot in history.snapshots if snapshot.order > own[-1].order), None)
        if first is None:
            continue
        is_certain = revision > revision_of(first)  # The revision that was restored is only an estimate.
        if not (is_certain or history.reuses(base, revision)):
            continue
        if by is not None and by < first.taken_at and by <= _last_seen(catalog, log, own):
            return ""
        since = format_rfc3339(first.taken_at)
        return (
            f"revision {revision} {'is' if is_certain else 'may be'} from an abandoned history. By {since}, the "
            "cluster had been restored without a revision bump or bootstrapped again, and was at revision "
            f"{revision_of(first)}. The selected data has none of the writes of that later history. To use the later "
            f"history, omit the revision and specify --at with a time after {since}"
        )
    return ""


def _last_seen(catalog: Catalog, log: ChangeLog, history: tuple[Snapshot, ...]) -> datetime:
    recorded = (span.until for span in log.spans if any(base in history for base in span.bases(catalog.snapshots)))
    return max([history[-1].taken_at, *recorded])
