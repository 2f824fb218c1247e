"""Gathers the evidence about a new snapshot's ancestry from the store and from the new database file."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import datetime
from functools import cached_property
from itertools import islice
from pathlib import Path

from etcd_dr import boltdb
from etcd_dr.boltdb.peek import FileVersions
from etcd_dr.domain.changes.change_log import ChangeLog, SegmentRecord
from etcd_dr.domain.changes.recording import fingerprint_revision
from etcd_dr.domain.cluster_fingerprint import EMPTY_FINGERPRINT, ClusterFingerprint, ClusterMatch, judge_writes
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.object_keys import KUBE_SYSTEM_SUFFIX
from etcd_dr.domain.protobuf import encode_field
from etcd_dr.domain.snapshots.ancestry import Ancestry
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.data_age import inherited_time
from etcd_dr.domain.snapshots.descent import DescentEvidence, StillRuns, decide_ancestry
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.revision_bump import revision_of
from etcd_dr.domain.snapshots.revision_ranges import revision_ranges
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import StoreError
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import UNUSABLE_SEGMENT_ERRORS, read_change_log_if_present, read_segment_header
from etcd_dr.workflows.snapshots.catalog import read_catalog

_EVENT_RECORD_FIELD = 2
_MAX_COMPARED_SNAPSHOTS = 100


@dataclass(frozen=True)
class NewDatabase:
    """The intact file of a snapshot that is not committed yet. `content` is None if it could not be inspected."""

    path: Path
    versions: FileVersions
    content: ClusterFingerprint | None

    def compare_identity(self, stored: Snapshot) -> ClusterMatch:
        """Return whether the stored snapshot is from the same cluster, possibly from another of its histories."""
        return self._fingerprint_of(stored).compare(
            self.content or EMPTY_FINGERPRINT, cluster=stored.summary.cluster, records_at=self.versions.records_at
        )

    def compare_history(self, stored: Snapshot) -> DescentEvidence:
        writes = self._find_writes(stored)
        sample = judge_writes(writes)
        identity = self.compare_identity(stored)
        if sample is ClusterMatch.UNKNOWN or identity is ClusterMatch.DIFFERENT:
            sample = identity
        return DescentEvidence(sample, has_last_write=writes.get(revision_of(stored), False))

    def lacks_end_of(self, segment: SegmentRecord) -> bool:
        revision = segment.last_revision
        if self.versions.revision < revision:
            return True
        if segment.last_change is None or revision <= self.versions.compact_revision:
            return False
        events = [encode_field(_EVENT_RECORD_FIELD, record) for record in self.versions.puts_at(revision)]
        return fingerprint_revision(events) != segment.last_change

    def _find_writes(self, stored: Snapshot) -> dict[int, bool]:
        content = stored.content or EMPTY_FINGERPRINT
        return content.find_writes(cluster=stored.summary.cluster, records_at=self.versions.records_at)

    def _fingerprint_of(self, stored: Snapshot) -> ClusterFingerprint:
        """Omit the `kube-system` namespaces if this etcd has since outlived all of those Kubernetes clusters."""
        content = stored.content or EMPTY_FINGERPRINT
        namespaces = self.content.namespaces if self.content is not None else ()
        if not content.namespaces or set(content.namespaces) & set(namespaces):
            return content
        if namespaces:
            has_outlived = self._first_kubernetes_revision > revision_of(stored)
        else:
            has_outlived = judge_writes(self._find_writes(stored)) is ClusterMatch.SAME
        return content.replace(namespaces=()) if has_outlived else content

    @cached_property
    def _first_kubernetes_revision(self) -> int:
        records = boltdb.records_with(self.path, [KUBE_SYSTEM_SUFFIX], scratch=self.path.parent)
        created = (
            KeyVersion.parse(record).create_revision for key, record in records if key.endswith(KUBE_SYSTEM_SUFFIX)
        )
        return min(created, default=0)


@dataclass
class Predecessors:
    """The backups that a new snapshot may continue, or the error that prevented reading them.

    They must be read before the members are queried. A snapshot from a member that is up to date then has all of their
    writes unless the cluster has lost some, regardless of clocks and concurrent snapshots.
    """

    catalog: Catalog
    error: StoreError | None = None
    log: ChangeLog = field(default_factory=ChangeLog)
    log_ends: Mapping[Snapshot, SegmentRecord] = field(default_factory=dict)
    _evidence: dict[Snapshot, DescentEvidence] = field(default_factory=dict)

    @classmethod
    def read(cls, archive: Archive) -> Predecessors:
        try:
            catalog = read_catalog(replace(archive, list_members=tuple), with_hidden=False)
        except StoreError as error:
            return cls(Catalog(archive.cluster, ()), error)
        if not archive.store.signatures.public_key:  # This writer's earlier snapshots are unsigned too.
            catalog = catalog.with_trusted({snapshot.summary.id for snapshot in catalog.unsigned})
        log = _read_log(archive, catalog)
        return cls(catalog, log=log, log_ends=_read_log_ends(archive, catalog, log))

    def compare(self, database: NewDatabase) -> None:
        for tip in _possible_parents(self.catalog):
            evidence = database.compare_history(tip)
            if (end := self.log_ends.get(tip)) is not None and database.lacks_end_of(end):
                evidence = replace(evidence, logged_until=end.until.replace(microsecond=0))
            is_behind = database.versions.revision < revision_of(tip)
            if is_behind or evidence.logged_until is not None or evidence.sample is ClusterMatch.DIFFERENT:
                evidence = replace(evidence, shared_revision=self._find_shared_revision(database, tip))
            self._evidence[tip] = evidence

    def _find_shared_revision(self, database: NewDatabase, tip: Snapshot) -> int | None:
        """Return the revision of the newest snapshot in the history of `tip` whose last write the database has."""
        history = next((h for h in revision_ranges(self.catalog.tree, self.catalog.trusted) if tip in h), None)
        candidates = (
            stored
            for stored in reversed(self.catalog.trusted)
            if revision_of(stored) <= database.versions.revision
            and not stored.summary.is_imported
            and history is not None
            and not history.excludes(stored, revision_of(stored))
        )
        for stored in islice(candidates, _MAX_COMPARED_SNAPSHOTS):
            evidence = database.compare_history(stored)
            if evidence.has_last_write and evidence.sample is ClusterMatch.SAME:
                return revision_of(stored)
        return None

    def decide(self, manifest: Manifest, *, by_recovery: bool, still_runs: StillRuns) -> Ancestry:
        """Return the ancestry of the database that was last passed to `compare`."""
        if self.error is not None:
            return Ancestry()

        def evidence_about(parent: Snapshot) -> DescentEvidence:
            evidence = replace(self._evidence[parent], may_lag=manifest.may_lag)
            end = self.log_ends.get(parent)
            is_behind_log = manifest.may_lag and end is not None and manifest.database.revision < end.last_revision
            return replace(evidence, logged_until=None) if is_behind_log else evidence

        return decide_ancestry(
            Snapshot.of(manifest), self.catalog.tree, evidence_about, by_recovery=by_recovery, still_runs=still_runs
        )

    def inherited_time(self, manifest: Manifest) -> datetime | None:
        """Return the latest time at which a backup was current whose writes the new snapshot has, or None."""
        snapshot = Snapshot.of(manifest)
        earlier = self.catalog.trusted
        times = (inherited_time(snapshot, earlier), self.log.inherited_time(snapshot, earlier))
        return max((time for time in times if time is not None and time <= snapshot.taken_at), default=None)


def _possible_parents(catalog: Catalog) -> list[Snapshot]:
    tree = catalog.tree
    heads = (*tree.heads, *tree.left_behind, *(old for old, _ in tree.replacements))
    return list(dict.fromkeys(branch.tip for head in heads for branch in head.plausible()))


def _read_log(archive: Archive, catalog: Catalog) -> ChangeLog:
    with suppress(StoreError, *UNUSABLE_SEGMENT_ERRORS):
        if catalog.snapshots and (log := read_change_log_if_present(archive)) is not None:
            return log
    return ChangeLog()


def _read_log_ends(archive: Archive, catalog: Catalog, log: ChangeLog) -> dict[Snapshot, SegmentRecord]:
    """Return the last segment of the change log after each possible parent that has one."""
    ends: dict[Snapshot, SegmentRecord] = {}
    with suppress(StoreError, *UNUSABLE_SEGMENT_ERRORS):
        spans = log.without_mismatches(catalog.snapshots).spans
        for tip in _possible_parents(catalog):
            later = [span for span in spans if span.last > revision_of(tip) and tip in span.bases(catalog.snapshots)]
            if later:
                ends[tip], _ = read_segment_header(archive, later[-1].segments[-1])
    return ends
