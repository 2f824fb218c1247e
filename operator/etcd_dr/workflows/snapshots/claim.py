"""Ensures that only one cluster writes snapshots to a store prefix.

- A cluster claims the prefix by creating `cluster.json` before writing anything else. Other clusters are rejected,
  because clusters that share a prefix would prune each other's snapshots.
- Cluster IDs are unreliable. A manual restore produces a new or non-unique ID, and on Talos the ID changes with each CA
  rotation. Before a new snapshot is committed, its contents are therefore compared with the stored snapshots (see
  `domain/cluster_fingerprint.py`). If the ID is not in `cluster.json`, the comparison happens before the upload.
- If the cluster's ID has changed, the new ID is added to `cluster.json`. Previous IDs are kept, so that older snapshots
  are still recognized.
- If the comparison is inconclusive, a known ID is accepted, and an unknown ID requires user confirmation.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.cluster_fingerprint import EMPTY_FINGERPRINT, ClusterMatch
from etcd_dr.domain.snapshots.catalog import ClusterMarker, saved_cluster_ids
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel
from etcd_dr.errors import ConfigError, ForeignCluster, LocalStorageFull, ObjectExists, ObjectLocked
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.clusters import load_marker_record
from etcd_dr.workflows.markers import read_combined_marker, write_marker_extension
from etcd_dr.workflows.snapshots.ancestry import NewDatabase, Predecessors
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.verify import VerifyDependencies, verify_snapshot


def claim_prefix(
    archive: Archive, *, etcd_cluster_id: int, claimed_by: str, accept_new_cluster_id: bool = False
) -> tuple[ClusterMarker, str]:
    """Claim the store prefix for a cluster, and return the cluster marker and the action taken.

    The action is `created`, `extended`, `signed`, or an empty string if nothing changed. An unsigned marker is signed,
    but keeps only the IDs of the trusted snapshots if signatures are required. Raises ForeignCluster if the prefix belongs to a different cluster and `accept_new_cluster_id` is not
    set.
    """
    cluster_id = format_etcd_id(etcd_cluster_id)
    key = archive.layout.marker
    stored = load_marker_record(archive)
    if stored is None:
        created_at = archive.context.clock.now()
        new_marker = ClusterMarker(
            cluster=archive.cluster, etcd_cluster_ids=(cluster_id,), created_at=created_at, created_by=claimed_by
        )
        try:
            archive.write(key, new_marker, if_absent=True)
        except ObjectExists:
            stored = load_marker_record(archive)
        if stored is None:
            return new_marker, "created"
    marker = stored.unverified
    is_trusted = stored.signature.is_acceptable
    signatures = archive.store.signatures
    is_known = cluster_id in marker.etcd_cluster_ids
    if not is_trusted and signatures.public_key and (is_known or accept_new_cluster_id):
        # Signing the stored IDs would make forged ones trusted.
        marker = marker.replace(etcd_cluster_ids=_signed_cluster_ids(archive, cluster_id))
        return marker, "signed" if _update_marker(archive, marker) else ""
    if is_known:
        if not signatures.public_key or stored.has_signature:
            return marker, ""
        return marker, "signed" if _update_marker(archive, marker) else ""
    if not accept_new_cluster_id:
        combined = read_combined_marker(archive.without_copies)
        if combined is not None and cluster_id in combined.etcd_cluster_ids:
            return combined, ""
        known_ids = ", ".join(marker.etcd_cluster_ids)
        signature_warning = (
            "" if is_trusted else f"The ownership record of the prefix ({key}) has no trusted signature."
        )
        context = {"expected": known_ids, "found": cluster_id}
        raise _foreign_cluster_error(
            f"the store prefix belongs to etcd cluster {known_ids}, but the endpoints point to cluster {cluster_id}",
            archive,
            context,
            signature_warning,
        )
    extended = marker.replace(etcd_cluster_ids=(*marker.etcd_cluster_ids, cluster_id))
    return extended, "extended" if _update_marker(archive, extended) else ""


def _signed_cluster_ids(archive: Archive, cluster_id: str) -> tuple[str, ...]:
    snapshots = read_catalog(archive.without_copies, with_verifications=False, with_hidden=False).trusted
    return tuple(dict.fromkeys([*saved_cluster_ids(snapshots), cluster_id]))


def _update_marker(archive: Archive, marker: ClusterMarker) -> bool:
    """Overwrite the marker. If it is immutable, store the new version next to it and return False."""
    try:
        archive.write(archive.layout.marker, marker)
    except ObjectLocked:
        write_marker_extension(archive, marker)
        return False
    return True


def claim_by_id(
    cluster_id: int, *, claimed_by: str, accept_new_cluster_id: bool, dependencies: VerifyDependencies
) -> PrefixClaim:
    """Try to provisionally claim the store prefix by cluster ID.

    If the prefix belongs to a different cluster ID and `accept_new_cluster_id` is not set, `PrefixClaim.confirm` later
    determines ownership from the database contents.
    """
    claim = PrefixClaim(dependencies, cluster_id, claimed_by, accept_new_cluster_id)
    try:
        _claim_and_log(dependencies.archive, cluster_id, claimed_by=claimed_by, accept=accept_new_cluster_id)
    except ForeignCluster as rejection:
        return replace(claim, rejection=rejection)
    return claim


def _claim_and_log(
    archive: Archive, cluster_id: int, *, claimed_by: str, accept: bool, matching_snapshot: str | None = None
) -> None:
    _, change = claim_prefix(
        archive,
        etcd_cluster_id=cluster_id,
        claimed_by=claimed_by,
        accept_new_cluster_id=accept,
    )
    if change:
        archive.emit("prefix.claimed", change=change, cluster_id=format_etcd_id(cluster_id), same_as=matching_snapshot)


@dataclass(frozen=True)
class PrefixClaim:
    """A provisional claim on a store prefix, based only on the cluster ID.

    `rejection` is set if the prefix is registered to a different cluster ID.
    """

    dependencies: VerifyDependencies
    cluster_id: int
    claimed_by: str
    accept_new_cluster_id: bool
    rejection: ForeignCluster | None = None

    def confirm(self, database: NewDatabase, stored: Predecessors) -> tuple[str, ...]:
        """Confirm that the cluster owns the store prefix by comparing its database with the stored snapshots.

        Returns any warnings. Raises ForeignCluster if ownership cannot be confirmed.
        """
        if self.accept_new_cluster_id:
            return ()
        if self.rejection is not None and database.content == EMPTY_FINGERPRINT:
            raise self._rejection_error("The cluster is empty")
        if stored.error is not None:
            if self.rejection is not None:
                raise stored.error
            self.dependencies.context.events.emit("cluster.not_compared", level="warning", error_code=stored.error.code)
            return ()  # write-only credentials are sufficient if the ID is known
        likeness, snapshot = self._compare(database, [s for s in stored.catalog.trusted if s.signature.is_acceptable])
        if likeness is ClusterMatch.DIFFERENT:
            raise self._rejection_error(f"The cluster's data does not match snapshot {snapshot}")
        if self.rejection is None:
            return ()
        if likeness is ClusterMatch.UNKNOWN:
            if not snapshot:
                raise self._rejection_error("The cluster has no data to compare with the stored snapshots")
            rejection = self._rejection_error(
                f"Cannot compare the cluster's data with snapshot {snapshot} without the snapshot's private key"
            )
            command = f"etcd-dr snapshot save --cluster {self.dependencies.archive.cluster} --identity FILE"
            rejection.next_step = hint(
                "To run the comparison, take a snapshot and specify the private key:",
                ShellCommand(command),
                rejection.next_step,
            )
            raise rejection
        _claim_and_log(
            self.dependencies.archive,
            self.cluster_id,
            claimed_by=self.claimed_by,
            accept=True,
            matching_snapshot=snapshot,
        )
        message = (
            f"the cluster has a new ID ({format_etcd_id(self.cluster_id)}), but its data matches snapshot {snapshot}"
        )
        return (f"{message}. It is treated as the same cluster",)

    def _compare(self, database: NewDatabase, snapshots: Sequence[Snapshot]) -> tuple[ClusterMatch, str]:
        """Compare a database's fingerprint with the stored snapshots, and return (result, snapshot ID).

        The ID identifies the matching or conflicting snapshot. If the result is `UNKNOWN`, it identifies a snapshot
        that could not be compared because it is encrypted, or is empty if there is none.
        """
        mismatch_id = encrypted_id = ""
        for snapshot in self._newest_first(snapshots):
            likeness = database.compare_identity(snapshot)
            if likeness is ClusterMatch.SAME:
                return likeness, str(snapshot.id)
            if likeness is ClusterMatch.DIFFERENT:
                mismatch_id = mismatch_id or str(snapshot.id)
            elif self.rejection is None and not mismatch_id and snapshot.content != EMPTY_FINGERPRINT:
                break  # a known ID is accepted unless the latest non-empty snapshot contradicts it
            else:
                encrypted_id = str(snapshot.id) if snapshot.content is None and snapshot.is_encrypted else ""
        return (ClusterMatch.DIFFERENT, mismatch_id) if mismatch_id else (ClusterMatch.UNKNOWN, encrypted_id)

    def _newest_first(self, snapshots: Sequence[Snapshot]) -> Iterator[Snapshot]:
        """Yield the snapshots. If none has a fingerprint, download the newest one to compute it."""
        yield from reversed(snapshots)
        if snapshots and all(snapshot.content is None for snapshot in snapshots):
            with suppress(ConfigError, LocalStorageFull):
                yield verify_snapshot(
                    snapshots[-1], up_to=VerificationLevel.INTACT, dependencies=self.dependencies, record=False
                ).snapshot

    def _rejection_error(self, reason: str) -> ForeignCluster:
        current_id = format_etcd_id(self.cluster_id)
        rejection = self.rejection or _foreign_cluster_error(
            f"the store prefix belongs to another cluster with the same ID ({current_id})",
            self.dependencies.archive,
            {"expected": current_id, "found": current_id},
        )
        return ForeignCluster(
            f"{rejection.message}. {reason}",
            subject=rejection.subject,
            next_step=rejection.next_step,
            context=rejection.context,
        )


def _foreign_cluster_error(
    message: str, archive: Archive, context: Mapping[str, str], signature_warning: str = ""
) -> ForeignCluster:
    """Build the error for a store prefix that belongs to a different cluster.

    The hint covers every possible cause, because only the user can tell which one applies.
    """
    return ForeignCluster(
        message,
        subject=archive.store.url(archive.layout.root),
        next_step=(
            hint(
                "If etcd lost its data, plan a recovery:",
                ShellCommand(f"etcd-dr restore --cluster {archive.cluster}"),
                "If this is a different cluster, check the endpoints, or give the cluster its own name.",
                "If the cluster's current data is correct, run this command once to start backing it up:",
                ShellCommand(f"etcd-dr snapshot save --cluster {archive.cluster} --accept-new-cluster-id"),
                signature_warning,
            )
        ),
        context=context,
    )
