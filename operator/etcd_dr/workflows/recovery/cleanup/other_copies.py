"""Searches the live cluster and the stores for another copy of old data, by the rules in `domain/recovery/cleanup.py`."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from etcd_dr import boltdb
from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.recovery.assessment import Assessment, MemberVerdict
from etcd_dr.domain.recovery.cleanup import DataSample, EndedRecovery
from etcd_dr.domain.recovery.record_samples import RecordSample
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import Cancelled, EtcdDrError, NodeError
from etcd_dr.ports.control_plane import Node
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.recovery.cleanup.reading import NODE_TIMEOUT_SECONDS
from etcd_dr.workflows.recovery.toolset import RecoveryToolset
from etcd_dr.workflows.transfer import read_plain

_MAX_DOWNLOADS = 3
"""The oldest snapshots that are new enough are read, because later ones have been compacted further."""


@dataclass(frozen=True, slots=True)
class OtherCopy:
    """The live cluster, or the snapshot with this ID."""

    snapshot_id: str = ""

    def __str__(self) -> str:
        return f"snapshot {self.snapshot_id}" if self.snapshot_id else "the cluster"


class OtherCopies:
    """`snapshots` are the verified and trusted snapshots, oldest first. `failure` is the last error in reading one."""

    def __init__(
        self,
        assessment: Assessment,
        nodes: Mapping[str, Node],
        snapshots: Collection[Snapshot],
        archive: Archive | None,
        tools: RecoveryToolset,
    ) -> None:
        self._assessment = assessment
        self._nodes = nodes
        self._snapshots = snapshots
        self._archive = archive
        self._tools = tools
        self._results: dict[tuple[tuple[bytes, bytes], ...], tuple[OtherCopy | None, EtcdDrError | None]] = {}
        self.failure: EtcdDrError | None = None

    def find_descendant(self, recovery: EndedRecovery) -> OtherCopy | None:
        """Return a copy that descends from the cluster that a recovery has left."""
        assessment = self._assessment
        cluster_id = format_etcd_id(assessment.cluster_id) if assessment.cluster_id is not None else None
        member_ids = [format_etcd_id(member.id) for member in assessment.members if member.id is not None]
        if recovery.is_ancestor_of(cluster_id=cluster_id, member_ids=member_ids):
            return OtherCopy()
        final_ids = recovery.final_snapshot_ids
        for snapshot in self._snapshots:
            summary = snapshot.summary
            if summary.id in final_ids:
                return OtherCopy(summary.id)
            if snapshot.taken_at >= recovery.plan.made_at:
                member_ids = [member.id for member in snapshot.manifest.topology]
                if recovery.is_ancestor_of(cluster_id=summary.cluster_id, member_ids=member_ids):
                    return OtherCopy(summary.id)
        return None

    def find_records(self, sample: DataSample) -> OtherCopy | None:
        """Return a copy that has the sampled writes. Members usually have equal data, so the result is cached."""
        key = tuple(sample.records.items())
        if key not in self._results:
            self.failure = None
            copy = OtherCopy() if self._is_in_cluster(sample) else self._find_snapshot(sample)
            self._results[key] = copy, self.failure
        copy, self.failure = self._results[key]
        return copy

    def _is_in_cluster(self, sample: DataSample) -> bool:
        for member in self._assessment.members:
            if member.verdict is MemberVerdict.HEALTHY and member.node in self._nodes:
                read = partial(self._nodes[member.node].read_records, deadline=NODE_TIMEOUT_SECONDS)
                with suppress(NodeError):  # Each lookup takes several round trips, so the last write is tried first.
                    has_last_write = sample.is_continued_by(read([sample.revision]))
                    return has_last_write and sample.is_continued_by(read(sample.revisions))
        return False

    def _find_snapshot(self, sample: DataSample) -> OtherCopy | None:
        candidates = [snapshot for snapshot in self._snapshots if snapshot.summary.revision >= sample.revision]
        candidates.sort(key=lambda snapshot: snapshot.summary.revision)
        for snapshot in candidates:
            if _has_equal_hash(snapshot, sample):
                return OtherCopy(snapshot.summary.id)
        for snapshot in candidates[:_MAX_DOWNLOADS]:
            try:
                if sample.is_continued_by(self._read_records(snapshot, sample)):
                    return OtherCopy(snapshot.summary.id)
            except Cancelled:
                raise
            except EtcdDrError as error:
                self.failure = error
        return None

    def _read_records(self, snapshot: Snapshot, sample: DataSample) -> RecordSample:
        if self._archive is None:
            return {}
        decoder = self._tools.decoder
        with self._tools.scratch.create(expected_bytes=snapshot.summary.database_bytes) as file:
            read_plain(
                self._archive,
                snapshot.manifest,
                file.append,
                decoder=decoder,
                phase_name="fetching",
                restart=file.clear,
            )
            return {key: value for key, value in boltdb.iter_records(file.path, b"key") if key in sample.records}


def _has_equal_hash(snapshot: Snapshot, sample: DataSample) -> bool:
    """Compare the hash in the manifest, which needs no private key."""
    actual = sample.hash_kv
    if actual is None or snapshot.summary.revision != actual.revision:
        return False
    stored = snapshot.manifest.database.hash_kv
    return stored is not None and (stored.hash, stored.revision) == (actual.hash, actual.revision)
