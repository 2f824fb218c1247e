"""Make sure that a prefix of the store belongs to the cluster whose snapshots go there.

- It is claimed before anything is written below it. The marker is `cluster.json`; the first writer puts it if absent. A
  prefix of another cluster is refused: two clusters in one place would prune each other's snapshots.
- An id says little: a cluster that was restored by hand has a new one, or one that many clusters have, and Talos' goes
  with each rotation of its authority. So what a member sent is compared with the stored snapshots
  (domain/cluster_content.py) before it becomes one of them, and under an unknown id before anything of it is stored.
- The id of the same cluster is added to the marker; the old ids stay, so that its older snapshots remain its own. Where
  the content says nothing, a known id goes on, and an unknown one asks a person.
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
    """Claim the prefix for the cluster. Return its marker, and what was done to it: `created`, `extended`, `signed` or nothing.

    One that an earlier release wrote, which signs nothing, is signed as it is. Raises ForeignCluster when the prefix
    belongs to other ids and the new one is not accepted.
    """
    own_id = id_text(etcd_cluster_id)
    key = archive.layout.marker
    found = find_marker(archive)
    if found is None:
        created_at = archive.context.clock.now()
        fresh = ClusterMarker(
            cluster=archive.cluster, etcd_cluster_ids=(own_id,), created_at=created_at, created_by=claimed_by
        )
        try:
            archive.write(key, fresh, if_absent=True)
        except ObjectExists:
            found = find_marker(archive)
        if found is None:
            return fresh, "created"
    marker = found.record
    has_signature = bool(found.signed.signature)
    is_vouched_for = found.vouching.is_enough
    if own_id in marker.etcd_cluster_ids:
        if not archive.store.signatures.own_key or (has_signature and is_vouched_for):
            return marker, ""
        archive.write(key, marker)
        return marker, "signed"
    if not accept_new_cluster_id:
        known = ", ".join(marker.etcd_cluster_ids)
        doubt = "" if is_vouched_for else f"The ownership record of the prefix ({key}) has no trusted signature."
        context = {"expected": known, "found": own_id}
        raise _foreign(
            f"the store prefix belongs to etcd cluster {known}, but the endpoints point to cluster {own_id}",
            archive,
            context,
            doubt,
        )
    extended = marker.replace(etcd_cluster_ids=(*marker.etcd_cluster_ids, own_id))
    archive.write(key, extended)
    return extended, "extended"


def meant_clusters(archive: Archive, live: LiveCluster, *, requested_id: int | None) -> frozenset[int]:
    """Return the ids that a source may have: with endpoints of two clusters, the one that is meant; empty: any.

    The order may name it (that of a recovery does); else the marker must. Raises ForeignCluster where neither does.
    """
    if len(live.cluster_ids) < 2:
        return frozenset()
    if requested_id in live.cluster_ids:
        return frozenset({requested_id})
    marker = read_marker(archive)
    known = {i for i in live.cluster_ids if marker is not None and id_text(i) in marker.etcd_cluster_ids}
    if len(known) != 1:
        found = ", ".join(sorted(map(id_text, live.cluster_ids)))
        raise ForeignCluster(
            f"the endpoints point to {len(live.cluster_ids)} different clusters: {found}",
            subject=archive.cluster,
            next_step=hint(
                "Specify the endpoints of one cluster only. Check which cluster each endpoint belongs to:",
                ShellCommand("etcd-dr members"),
            ),
            context={"found": found},
        )
    return frozenset(known)


def claim_for(cluster_id: int, *, claimed_by: str, accept_new_cluster_id: bool, ports: VerifyDependencies) -> Claim:
    """Claim the prefix for a cluster whose id it has, or which a person accepts. Of any other the content decides."""
    claim = Claim(ports, cluster_id, claimed_by, accept_new_cluster_id)
    try:
        marker = _claim(ports.archive, cluster_id, claimed_by=claimed_by, accept=accept_new_cluster_id)
    except ForeignCluster as refusal:
        return replace(claim, refusal=refusal)
    own_id = id_text(cluster_id)
    newest_id = marker.etcd_cluster_ids[-1]
    if newest_id == own_id:
        return claim
    warning = (
        f"the endpoints point to cluster {own_id}, but the store prefix was last used by cluster {newest_id}. If you "
        "ran a recovery, check whether the endpoints still point to the old cluster"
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
    """What an id says of whose cluster it is. `refusal`: the store does not know it."""

    ports: VerifyDependencies
    cluster_id: int
    claimed_by: str
    accept_new_cluster_id: bool
    refusal: ForeignCluster | None = None
    warnings: tuple[str, ...] = ()

    def confirm(self, plain: Path, content: ClusterContent | None) -> tuple[str, ...]:
        """Compare an intact database with the stored snapshots, and return what a person should know.

        Of the same cluster an unknown id is added to the marker. Raises ForeignCluster for another cluster, whatever
        its id is, and where nothing speaks for an unknown one.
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
            return ()  # whoever may only write goes on under a known id
        if likeness is Likeness.OTHER:
            raise self._refused(f"The cluster's data does not match snapshot {snapshot}")
        if self.refusal is None:
            return ()
        if likeness is Likeness.UNKNOWN:
            if not snapshot:
                raise self._refused("The cluster has no data to compare with the stored snapshots")
            refusal = self._refused(
                f"Cannot compare the cluster's data with snapshot {snapshot} without the snapshot's private key"
            )
            command = f"etcd-dr snapshot save --cluster {self.ports.archive.cluster} --identity FILE"
            refusal.next_step = hint(
                "To run the comparison, take a snapshot and specify the private key:",
                ShellCommand(command),
                refusal.next_step,
            )
            raise refusal
        _claim(self.ports.archive, self.cluster_id, claimed_by=self.claimed_by, accept=True, like=snapshot)
        seen = f"the cluster has a new ID ({id_text(self.cluster_id)}), but its data matches snapshot {snapshot}"
        return (f"{seen}. It is treated as the same cluster",)

    def _compare(self, content: ClusterContent, records_at: RecordsAt) -> tuple[Likeness, str]:
        """Return whether it is the cluster of any stored snapshot, and which one says so, or would if it could be opened here."""
        other = closed = ""
        for snapshot in self._stored():
            noted = snapshot.content or EMPTY
            cluster = snapshot.summary.cluster
            likeness = noted.likeness(content, cluster=cluster, records_at=records_at)
            if likeness is Likeness.SAME:
                return likeness, str(snapshot.id)
            if likeness is Likeness.OTHER:
                other = other or str(snapshot.id)
            elif self.refusal is None and not other and snapshot.content != EMPTY:
                break  # a known id goes on unless the last snapshot with any data speaks against it
            else:
                closed = str(snapshot.id) if snapshot.content is None and snapshot.is_encrypted else ""
        return (Likeness.OTHER, other) if other else (Likeness.UNKNOWN, closed)

    def _stored(self) -> Iterator[Snapshot]:
        """Yield the snapshots, the newest first; most often it is enough, and no other is read.

        Those of before 2026-12-23 have nothing noted down. Where that is so of all, the newest is opened, if it can be here.
        """
        ports = self.ports
        archive = self.ports.archive
        yield from read_catalogue(archive, newest=1, with_proofs=False, with_hidden=False).snapshots
        every = read_catalogue(archive, with_hidden=False).snapshots
        yield from reversed(every)
        if every and all(each.content is None for each in every):
            with suppress(ConfigError, LocalStorageFull):
                yield verify_snapshot(every[-1], up_to=ProofLevel.INTACT, ports=ports, record=False).snapshot

    def _refused(self, why: str) -> ForeignCluster:
        own_id = id_text(self.cluster_id)
        refusal = self.refusal or _foreign(
            f"the store prefix belongs to another cluster with the same ID ({own_id})",
            self.ports.archive,
            {"expected": own_id, "found": own_id},
        )
        return ForeignCluster(
            f"{refusal.message}. {why}",
            subject=refusal.subject,
            next_step=refusal.next_step,
            context=refusal.context,
        )


def _foreign(what: str, archive: Archive, context: Mapping[str, str], doubt: str = "") -> ForeignCluster:
    """Return the error with the way on for each case: a person knows which one it is."""
    return ForeignCluster(
        what,
        subject=archive.store.url(archive.layout.root),
        next_step=(
            hint(
                "If etcd lost its data, plan a recovery:",
                ShellCommand(f"etcd-dr recover plan --cluster {archive.cluster}"),
                "If this is a different cluster, check the endpoints, or give the cluster its own name.",
                "If the cluster's current data is correct, run this command once to start backing it up:",
                ShellCommand(f"etcd-dr snapshot save --cluster {archive.cluster} --accept-new-cluster-id"),
                doubt,
            )
        ),
        context=context,
    )
