"""Ensures that a store prefix belongs to the cluster whose snapshots are written to it.

- The first writer claims the prefix by creating the marker `cluster.json`, before it writes anything else. Other
  clusters are rejected, because clusters that share a prefix would prune each other's snapshots.
- A cluster ID is weak evidence. A manual restore produces a new or non-unique ID, and on Talos the ID changes with each
  CA rotation. The snapshot's content is therefore compared with the stored snapshots (`domain/cluster_content.py`)
  before the commit. If the ID is unknown, the comparison happens before the upload.
- A new ID of the same cluster is added to the marker. Old IDs stay, so that older snapshots still belong to the
  cluster. If the comparison is inconclusive, a known ID is accepted and an unknown ID requires the user's confirmation.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from etcd_dr import boltdb
from etcd_dr.domain.cluster import id_text
from etcd_dr.domain.cluster_content import EMPTY, ClusterContent, Likeness, RecordsAt
from etcd_dr.domain.snapshots.catalogue import ClusterMarker
from etcd_dr.domain.snapshots.proof import ProofLevel
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import ConfigError, ForeignCluster, LocalStorageFull, ObjectExists, StoreError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.clusters import find_marker, read_marker
from etcd_dr.workflows.health.observe_members import LiveCluster
from etcd_dr.workflows.snapshots.catalogue import read_catalogue
from etcd_dr.workflows.snapshots.verify import VerifyDependencies, verify_snapshot


def claim_prefix(
    archive: Archive, *, etcd_cluster_id: int, claimed_by: str, accept_new_cluster_id: bool = False
) -> tuple[ClusterMarker, str]:
    """Claim the store prefix for a cluster, and return the marker and the change made to it.

    The change is `created`, `extended`, `signed` or an empty string. An existing unsigned marker is signed unchanged.
    Raises ForeignCluster if the prefix belongs to other cluster IDs and the new ID is not accepted.
    """
    cluster_id = id_text(etcd_cluster_id)
    key = archive.layout.marker
    stored = find_marker(archive)
    if stored is None:
        created_at = archive.context.clock.now()
        new_marker = ClusterMarker(
            cluster=archive.cluster, etcd_cluster_ids=(cluster_id,), created_at=created_at, created_by=claimed_by
        )
        try:
            archive.write(key, new_marker, if_absent=True)
        except ObjectExists:
            stored = find_marker(archive)
        if stored is None:
            return new_marker, "created"
    marker = stored.record
    has_signature = bool(stored.signed.signature)
    is_trusted = stored.vouching.is_enough
    if cluster_id in marker.etcd_cluster_ids:
        if not archive.store.signatures.own_key or (has_signature and is_trusted):
            return marker, ""
        archive.write(key, marker)
        return marker, "signed"
    if not accept_new_cluster_id:
        known_ids = ", ".join(marker.etcd_cluster_ids)
        signature_warning = (
            "" if is_trusted else f"The ownership record of the prefix ({key}) has no trusted signature."
        )
        context = {"expected": known_ids, "found": cluster_id}
        raise _foreign(
            f"the store prefix belongs to etcd cluster {known_ids}, but the endpoints point to cluster {cluster_id}",
            archive,
            context,
            signature_warning,
        )
    extended = marker.replace(etcd_cluster_ids=(*marker.etcd_cluster_ids, cluster_id))
    archive.write(key, extended)
    return extended, "extended"


def meant_clusters(archive: Archive, live: LiveCluster, *, requested_id: int | None) -> frozenset[int]:
    """Return the cluster IDs that a snapshot source may have, or an empty set if any ID is allowed.

    If the endpoints point to several clusters, `requested_id` or else the store's marker selects one. Raises
    ForeignCluster if neither does.
    """
    if len(live.cluster_ids) < 2:
        return frozenset()
    if requested_id in live.cluster_ids:
        return frozenset({requested_id})
    marker = read_marker(archive)
    known_ids = {
        cluster_id
        for cluster_id in live.cluster_ids
        if marker is not None and id_text(cluster_id) in marker.etcd_cluster_ids
    }
    if len(known_ids) != 1:
        live_ids = ", ".join(sorted(map(id_text, live.cluster_ids)))
        raise ForeignCluster(
            f"the endpoints point to {len(live.cluster_ids)} different clusters: {live_ids}",
            subject=archive.cluster,
            next_step=hint(
                "Specify the endpoints of one cluster only. Check which cluster each endpoint belongs to:",
                ShellCommand("etcd-dr members"),
            ),
            context={"found": live_ids},
        )
    return frozenset(known_ids)


def claim_for(cluster_id: int, *, claimed_by: str, accept_new_cluster_id: bool, ports: VerifyDependencies) -> Claim:
    """Claim the prefix if the cluster ID is known or accepted.

    Otherwise, defer the decision to `PrefixClaim.confirm`.
    """
    claim = Claim(ports, cluster_id, claimed_by, accept_new_cluster_id)
    try:
        marker = _claim(ports.archive, cluster_id, claimed_by=claimed_by, accept=accept_new_cluster_id)
    except ForeignCluster as rejection:
        return replace(claim, refusal=rejection)
    current_id = id_text(cluster_id)
    newest_id = marker.etcd_cluster_ids[-1]
    if newest_id == current_id:
        return claim
    warning = (
        f"the endpoints point to cluster {current_id}, but the store prefix was last used by cluster {newest_id}. "
        "If you ran a recovery, check whether the endpoints still point to the old cluster"
    )
    return replace(claim, warnings=(warning,))


def _claim(
    archive: Archive, cluster_id: int, *, claimed_by: str, accept: bool, like: str | None = None
) -> ClusterMarker:
    marker, change = claim_prefix(
        archive,
        etcd_cluster_id=cluster_id,
        claimed_by=claimed_by,
        accept_new_cluster_id=accept,
    )
    if change:
        archive.emit("prefix.claimed", change=change, cluster_id=id_text(cluster_id), same_as=like)
    return marker


@dataclass(frozen=True, slots=True)
class Claim:
    """A cluster's provisional ownership of a store prefix, based only on its ID.

    `rejection` is set if the store does not know the ID.
    """

    ports: VerifyDependencies
    cluster_id: int
    claimed_by: str
    accept_new_cluster_id: bool
    refusal: ForeignCluster | None = None
    warnings: tuple[str, ...] = ()

    def confirm(self, plain: Path, content: ClusterContent | None) -> tuple[str, ...]:
        """Confirm ownership by comparing an intact database with the stored snapshots, and return any warnings.

        If the content matches, an unknown ID is added to the marker. Raises ForeignCluster if the content belongs to
        another cluster, or if the ID is unknown and the comparison is inconclusive.
        """
        if self.accept_new_cluster_id:
            return ()
        if self.refusal is not None and content == EMPTY:
            raise self._refused("The cluster is empty")
        try:
            with boltdb.open_versions(plain, in_place=False) as versions:
                likeness, snapshot = self._compare(content or EMPTY, versions.records_at)
        except StoreError as error:
            if self.refusal is not None:
                raise
            self.ports.context.events.emit("cluster.not_compared", level="warning", error_code=error.code)
            return ()  # write-only credentials are sufficient if the ID is known
        if likeness is Likeness.OTHER:
            raise self._refused(f"The cluster's data does not match snapshot {snapshot}")
        if self.refusal is None:
            return ()
        if likeness is Likeness.UNKNOWN:
            if not snapshot:
                raise self._refused("The cluster has no data to compare with the stored snapshots")
            rejection = self._refused(
                f"Cannot compare the cluster's data with snapshot {snapshot} without the snapshot's private key"
            )
            command = f"etcd-dr snapshot save --cluster {self.ports.archive.cluster} --identity FILE"
            rejection.next_step = hint(
                "To run the comparison, take a snapshot and specify the private key:",
                ShellCommand(command),
                rejection.next_step,
            )
            raise rejection
        _claim(self.ports.archive, self.cluster_id, claimed_by=self.claimed_by, accept=True, like=snapshot)
        message = f"the cluster has a new ID ({id_text(self.cluster_id)}), but its data matches snapshot {snapshot}"
        return (f"{message}. It is treated as the same cluster",)

    def _compare(self, content: ClusterContent, records_at: RecordsAt) -> tuple[Likeness, str]:
        """Compare the content with the stored snapshots, and return the result and the ID of the deciding snapshot.

        If the result is unknown, the ID is empty or identifies an encrypted snapshot that could decide it.
        """
        mismatch_id = encrypted_id = ""
        for snapshot in self._stored():
            stored_content = snapshot.content or EMPTY
            cluster = snapshot.summary.cluster
            likeness = stored_content.likeness(content, cluster=cluster, records_at=records_at)
            if likeness is Likeness.SAME:
                return likeness, str(snapshot.id)
            if likeness is Likeness.OTHER:
                mismatch_id = mismatch_id or str(snapshot.id)
            elif self.refusal is None and not mismatch_id and snapshot.content != EMPTY:
                break  # a known ID is accepted unless the latest non-empty snapshot contradicts it
            else:
                encrypted_id = str(snapshot.id) if snapshot.content is None and snapshot.is_encrypted else ""
        return (Likeness.OTHER, mismatch_id) if mismatch_id else (Likeness.UNKNOWN, encrypted_id)

    def _stored(self) -> Iterator[Snapshot]:
        """Yield the stored snapshots, newest first. The full catalog is read only if the newest is not sufficient.

        Snapshots from before 2026-12-23 have no content summary. If no snapshot has one, the newest is opened to
        compute it, if possible.
        """
        dependencies = self.ports
        archive = self.ports.archive
        yield from read_catalogue(archive, newest=1, with_proofs=False, with_hidden=False).snapshots
        snapshots = read_catalogue(archive, with_hidden=False).snapshots
        yield from reversed(snapshots)
        if snapshots and all(snapshot.content is None for snapshot in snapshots):
            with suppress(ConfigError, LocalStorageFull):
                yield verify_snapshot(snapshots[-1], up_to=ProofLevel.INTACT, ports=dependencies, record=False).snapshot

    def _refused(self, reason: str) -> ForeignCluster:
        current_id = id_text(self.cluster_id)
        rejection = self.refusal or _foreign(
            f"the store prefix belongs to another cluster with the same ID ({current_id})",
            self.ports.archive,
            {"expected": current_id, "found": current_id},
        )
        return ForeignCluster(
            f"{rejection.message}. {reason}",
            subject=rejection.subject,
            next_step=rejection.next_step,
            context=rejection.context,
        )


def _foreign(message: str, archive: Archive, context: Mapping[str, str], signature_warning: str = "") -> ForeignCluster:
    """Return a ForeignCluster error with a hint for each possible cause, because only the user knows which applies."""
    return ForeignCluster(
        message,
        subject=archive.store.url(archive.layout.root),
        next_step=(
            hint(
                "If etcd lost its data, plan a recovery:",
                ShellCommand(f"etcd-dr recover plan --cluster {archive.cluster}"),
                "If this is a different cluster, check the endpoints, or give the cluster its own name.",
                "If the cluster's current data is correct, run this command once to start backing it up:",
                ShellCommand(f"etcd-dr snapshot save --cluster {archive.cluster} --accept-new-cluster-id"),
                signature_warning,
            )
        ),
        context=context,
    )
