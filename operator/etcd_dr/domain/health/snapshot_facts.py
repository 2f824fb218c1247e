"""What is stored of a cluster, with what the configuration asks of it: all that health rules need to judge it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import TYPE_CHECKING

from etcd_dr.domain.cluster import parse_id_text
from etcd_dr.domain.snapshots.catalogue import Catalogue, ClusterMarker
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.new_beginning import is_confirmed
from etcd_dr.domain.snapshots.proof import HashKvWitness, ProofLevel
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.summary import SnapshotSummary
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.domain.watched.files import WatchLedger, clusters_in
from etcd_dr.errors import Failure

if TYPE_CHECKING:
    from etcd_dr.domain.changes.recording import KnownChanges
    from etcd_dr.domain.defragmentation import Defragmentation
    from etcd_dr.domain.readiness.objectives import ObjectivesReport
    from etcd_dr.domain.retention.lifecycle import LifecycleProblem
    from etcd_dr.domain.snapshots.tripwire import Trip

_EMPTY = Catalogue("", ())


@dataclass(frozen=True, slots=True)
class SnapshotFacts:
    """The catalogue and what is known beside it. Where the store could not be asked, it is empty and
    `failure` says why."""

    store: str
    catalogue: Catalogue = _EMPTY
    failure: Failure | None = None
    marker: ClusterMarker | None = None
    """Which etcd clusters the store's prefix belongs to."""
    marker_failure: Failure | None = None
    """Why that is not known."""
    interval: timedelta | None = None
    """The longest wait between two runs of the schedule; None: no schedule, so no snapshot is ever late."""
    thresholds: Thresholds = field(default_factory=Thresholds)
    drill_max_age: timedelta | None = None
    """How old the last good drill may be; None: nobody said."""
    objectives: ObjectivesReport | None = None
    """How they stand, also while the store cannot be asked; None: nothing is known."""
    trip: Trip | None = None
    """Keys vanished, and that is not acknowledged."""
    keys_failure: Failure | None = None
    """Why keys may not be counted."""
    is_watched: bool = False
    """Another tool takes the snapshots."""
    watched: WatchLedger | None = None
    """What else is known of that tool's files; None: nobody has looked yet."""
    changes: KnownChanges | None = None
    """What is known of the log of changes, also while the store cannot be asked; None: none is recorded."""
    may_record: bool = False
    """None are, and the configuration could ask for it."""
    defragmented: tuple[Defragmentation, ...] = ()
    """The last defragmentation of each member."""
    lifecycle_problems: tuple[LifecycleProblem, ...] = ()
    """Conflicts between the bucket's lifecycle rules and the retention policy."""

    @property
    def newest(self) -> Manifest | None:
        """The manifest of the newest snapshot, proven or not."""
        return self.catalogue.newest.manifest if self.catalogue.newest else None

    @property
    def proven_at(self) -> datetime | None:
        """When the newest proven snapshot was taken."""
        return self.catalogue.newest_proven.taken_at if self.catalogue.newest_proven else None

    @property
    def watching_since(self) -> datetime | None:
        """Since when snapshots are due; None: not known."""
        if self.marker is not None:
            return self.marker.created_at
        return self.watched.looking_since if self.watched is not None else None

    @property
    def marker_cluster_ids(self) -> tuple[int, ...]:
        ids = map(parse_id_text, self.marker.etcd_cluster_ids if self.marker else ())
        return tuple(found for found in ids if found is not None)

    @property
    def witnesses(self) -> tuple[HashKvWitness, ...]:
        """What live members answered for the newest snapshot's hash."""
        newest = self.catalogue.newest
        consistent = newest.newest_proofs.get(ProofLevel.CONSISTENT) if newest else None
        return consistent.witnesses if consistent else ()

    @property
    def good(self) -> Snapshot | None:
        """The newest proven snapshot, where what serves can be compared with it."""
        return None if clusters_in(self.catalogue) else self.catalogue.newest_proven

    @property
    def highest(self) -> Mapping[str, SnapshotSummary]:
        """Of each etcd cluster, by the text of its id, the snapshot with the highest revision;
        imported files are of none.

        One that a person stands up for ends what was there before: it was restored on purpose.
        """
        found: dict[str, SnapshotSummary] = {}
        for snapshot in self.catalogue.snapshots:
            summary = snapshot.summary
            cluster_id = summary.cluster_id
            if is_confirmed(snapshot):
                found.clear()
            if cluster_id is None or summary.source_kind == "import":
                continue
            if cluster_id not in found or summary.revision > found[cluster_id].revision:
                found[cluster_id] = summary
        return found
