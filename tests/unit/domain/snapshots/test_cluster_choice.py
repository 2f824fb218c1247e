"""The choice of the cluster to back up if several respond."""

from __future__ import annotations

import pytest

from etcd_dr.domain.cluster import Member, MemberList, MemberStatus
from etcd_dr.domain.members.identity import MemberReading, RespondingCluster
from etcd_dr.domain.snapshots.cluster_choice import find_stored_cluster
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.workflows.snapshots.commit import topology_of
from fakes.catalog import snapshot


def cluster(name: str, *, revision: int, cluster_id: int = 7) -> RespondingCluster:
    status = MemberStatus(cluster_id, 1, revision, 2, 10, 10, 1, "3.5.30", 4096, None, False)
    members = MemberList(cluster_id, (Member(1, name, (), (f"https://{name}:2379",)),))
    return RespondingCluster((MemberReading(name, status, members, is_current=True),))


def snapshot_of(name: str, *, revision: int) -> Snapshot:
    manifest = snapshot("2026-03-01T11:00", revision=revision, cluster_id="7").manifest
    return Snapshot.of(manifest.replace(topology=topology_of(cluster(name, revision=revision).newest.members)))


@pytest.mark.parametrize(
    ("clusters", "expected"),
    [
        pytest.param([cluster("b", revision=900), cluster("a", revision=100)], "a", id="stored members"),
        pytest.param([cluster("b", revision=0), cluster("a", revision=0)], "a", id="stored members on Talos"),
        pytest.param([cluster("b", revision=5), cluster("c", revision=150)], "c", id="members have changed"),
        pytest.param([cluster("b", revision=900, cluster_id=8), cluster("c", revision=150)], "c", id="stored ID"),
        pytest.param([cluster("b", revision=120), cluster("c", revision=150)], None, id="both may continue"),
        pytest.param([cluster("a", revision=5), cluster("b", revision=150)], None, id="stored members lost data"),
    ],
)
def test_selects_only_a_cluster_that_alone_fits_the_latest_snapshot(
    clusters: list[RespondingCluster], expected: str | None
) -> None:
    selected = find_stored_cluster(clusters, snapshot_of("a", revision=100))

    assert (selected.endpoints[0] if selected else None) == expected


@pytest.mark.parametrize("latest", [None, snapshot_of("a", revision=1)], ids=["no snapshot", "empty snapshot"])
def test_store_without_data_selects_no_cluster(latest: Snapshot | None) -> None:
    clusters = [cluster("a", revision=1), cluster("b", revision=100)]

    assert find_stored_cluster(clusters, latest, registered_ids=["7"]) is None
