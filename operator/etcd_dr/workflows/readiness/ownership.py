"""Identifies the running cluster, and compares a small sample of its data with a snapshot's fingerprint.

The data is compared because clusters with the same member URLs have the same cluster ID.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractContextManager, closing, suppress
from typing import Protocol

from etcd_dr import boltdb
from etcd_dr.domain.cluster import INITIAL_REVISION, Member, MemberStatus, format_etcd_id
from etcd_dr.domain.cluster_fingerprint import EMPTY_FINGERPRINT, ClusterFingerprint, ClusterMatch
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.domain.members.cluster_view import ClusterView
from etcd_dr.domain.members.observation import Observation
from etcd_dr.domain.object_keys import KUBE_SYSTEM_SUFFIX
from etcd_dr.domain.objects.stored import read_object
from etcd_dr.domain.readiness.ownership import RunningCluster, may_be_recreated
from etcd_dr.domain.snapshots.limits import SnapshotLimits
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import (
    ConfigError,
    EtcdError,
    FileUnreadable,
    KubernetesError,
    LocalStorageFull,
    ManifestInvalid,
    SnapshotDamaged,
    StoreError,
)
from etcd_dr.ports.etcd import EtcdConnector
from etcd_dr.ports.files import ScratchSpace
from etcd_dr.ports.keys import KeyClient
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.health.observe_members import observe_members
from etcd_dr.workflows.markers import read_combined_marker
from etcd_dr.workflows.snapshots.expectations import find_expectations
from etcd_dr.workflows.transfer import receive_stream

_CONNECTION_ERRORS = (ConfigError, EtcdError, FileUnreadable, KubernetesError)
_KUBE_SYSTEM = KeyRange(b"/registry" + KUBE_SYSTEM_SUFFIX, is_single_key=True)
_COMPARED_REVISIONS = 3
_MAX_REVISION_AGE = 10_000
"""etcd reads all later revisions into memory to replay an old one, so older revisions are not compared."""


class OwnershipDependencies(Protocol):
    @property
    def archive(self) -> Archive: ...

    @property
    def connector(self) -> EtcdConnector: ...

    @property
    def limits(self) -> SnapshotLimits: ...

    @property
    def scratch(self) -> ScratchSpace: ...

    def open_key_client(self) -> AbstractContextManager[KeyClient]: ...


def identify_running_cluster(snapshot: Snapshot, *, dependencies: OwnershipDependencies) -> RunningCluster | None:
    """Return the running cluster, or None unless members are configured and exactly one cluster responds."""
    try:
        with observe_members(dependencies.connector, deadline=dependencies.limits.call_deadline) as live:
            members = live.member_list.members if live.member_list is not None else ()
    except _CONNECTION_ERRORS:
        return None
    if live.cluster_id is None:
        return None
    statuses = {member.endpoint: member.status for member in live.members}
    return _compare(snapshot, live.cluster_id, members, live.quorum_revision, statuses, dependencies=dependencies)


def identify_observed_cluster(
    snapshot: Snapshot, observation: Observation, *, dependencies: OwnershipDependencies
) -> RunningCluster | None:
    """Return the same result as `identify_running_cluster`, but reuse the responses of a health check."""
    view = ClusterView.of(observation)
    statuses = {e.endpoint: e.latest_status for e in observation.endpoints if e.is_configured}
    if view.cluster_id is None or view.is_split:
        return None
    revisions = [endpoint.quorum_read.value for endpoint in view.reachable]
    quorum_revision = min((revision for revision in revisions if revision is not None), default=None)
    if quorum_revision is not None and INITIAL_REVISION < quorum_revision < snapshot.summary.revision:
        # The snapshot may have been taken after the health check, so only a later read can show a mismatch.
        return identify_running_cluster(snapshot, dependencies=dependencies)
    members = view.members.members if view.members is not None else ()
    return _compare(snapshot, view.cluster_id, members, quorum_revision, statuses, dependencies=dependencies)


def _compare(
    snapshot: Snapshot,
    cluster_id: int,
    members: Sequence[Member],
    quorum_revision: int | None,
    statuses: Mapping[str, MemberStatus | None],
    *,
    dependencies: OwnershipDependencies,
) -> RunningCluster:
    is_registered = format_etcd_id(cluster_id) in _registered_ids(dependencies.archive)
    # A recovery registers a new ID, and may have gone back to a time before the snapshot.
    was_recovered = is_registered and snapshot.summary.cluster_id not in (None, format_etcd_id(cluster_id))

    match = ClusterMatch.UNKNOWN
    revision = quorum_revision or INITIAL_REVISION
    if revision > INITIAL_REVISION and (fingerprint := snapshot.content) is not None:
        with suppress(*_CONNECTION_ERRORS), dependencies.open_key_client() as client:
            match = _compare_kube_system(client, fingerprint, cluster=snapshot.summary.cluster)
            if match is ClusterMatch.UNKNOWN and not was_recovered:
                match = _compare_history(client, snapshot, fingerprint, current_revision=revision)
    elif quorum_revision == 0:  # Only the Talos API is available, which cannot read keys.
        for endpoint, status in statuses.items():
            if status is not None and status.is_leader:
                with suppress(*_CONNECTION_ERRORS, LocalStorageFull, SnapshotDamaged):
                    match = _compare_download(snapshot, endpoint, status, dependencies)
    return RunningCluster(cluster_id, [url for member in members for url in member.peer_urls], is_registered, match)


def has_snapshot_data(
    snapshot: Snapshot, revision: int, *, open_client: Callable[[], AbstractContextManager[KeyClient]]
) -> bool:
    """Return whether the running cluster, which is at `revision`, is known to descend from the snapshot."""
    match = ClusterMatch.UNKNOWN
    if (fingerprint := snapshot.content) is not None:
        with suppress(*_CONNECTION_ERRORS), open_client() as client:
            match = _compare_history(client, snapshot, fingerprint, current_revision=revision)
            if match is ClusterMatch.UNKNOWN:
                match = _compare_kube_system(client, fingerprint, cluster=snapshot.summary.cluster)
    return match is ClusterMatch.SAME


def _compare_download(
    snapshot: Snapshot, endpoint: str, status: MemberStatus, dependencies: OwnershipDependencies
) -> ClusterMatch:
    size_bytes = status.db_size_bytes
    stored = snapshot.content
    if stored is None or not may_be_recreated(snapshot, applied_index=status.raft_applied_index, size_bytes=size_bytes):
        return ClusterMatch.UNKNOWN
    context = dependencies.archive.context
    limits = dependencies.limits
    cluster = snapshot.summary.cluster
    with (
        closing(dependencies.connector.connect(endpoint)) as member,
        dependencies.scratch.create(expected_bytes=size_bytes) as file,
    ):
        with member.snapshot(
            stall_deadline=limits.call_deadline, total_deadline=limits.stream_deadline(size_bytes)
        ) as stream:
            receive_stream(stream, file.append, subject=endpoint, context=context)
        running = find_expectations(file.path, cluster=cluster, login=None, context=context).content
        if running is None:
            return ClusterMatch.UNKNOWN
        if running == EMPTY_FINGERPRINT != stored:
            return ClusterMatch.DIFFERENT
        with boltdb.open_versions(file.path, in_place=False) as versions:
            return stored.compare(running, cluster=cluster, records_at=versions.records_at)


def _registered_ids(archive: Archive) -> Collection[str]:
    with suppress(StoreError, ManifestInvalid):
        if (marker := read_combined_marker(archive)) is not None:
            return marker.etcd_cluster_ids
    return ()


def _compare_kube_system(client: KeyClient, fingerprint: ClusterFingerprint, *, cluster: str) -> ClusterMatch:
    namespaces = [read_object(version.key, version.value or b"") for version in client.read_range(_KUBE_SYSTEM)]
    running = ClusterFingerprint.of((namespace.uid for namespace in namespaces if namespace), {}, cluster=cluster)
    return fingerprint.compare(running, cluster=cluster, records_at=lambda _: {})


def _compare_history(
    client: KeyClient, snapshot: Snapshot, fingerprint: ClusterFingerprint, *, current_revision: int
) -> ClusterMatch:
    if current_revision < snapshot.summary.revision:
        return ClusterMatch.DIFFERENT
    all_keys = KeyRange(b"")
    oldest = max(client.compact_revision(all_keys), current_revision - _MAX_REVISION_AGE)
    match = ClusterMatch.UNKNOWN
    for revision in sorted(fingerprint.revisions_to_compare(up_to=current_revision))[-_COMPARED_REVISIONS:]:
        if revision <= oldest:
            continue
        records = [version.to_record() for version in client.read_changes(all_keys, after=revision - 1, until=revision)]
        if not fingerprint.matches_revision(revision, records, cluster=snapshot.summary.cluster):
            return ClusterMatch.DIFFERENT
        match = ClusterMatch.SAME
    return match
