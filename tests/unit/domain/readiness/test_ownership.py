"""The rule that decides whether a snapshot is a backup of the running cluster."""

import pytest

from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.cluster_fingerprint import ClusterMatch
from etcd_dr.domain.readiness.ownership import RunningCluster, describe_mismatch
from etcd_dr.domain.snapshots.manifest import TopologyMember
from fakes.catalog import snapshot

SAME_URLS = ("https://10.0.0.1:2380",)
OTHER_URLS = ("https://10.9.0.1:2380",)


def is_accepted(running: RunningCluster, *, stored_id: int | None = 1) -> bool:
    stored = snapshot("2026-08-20 03:00", cluster_id=format_etcd_id(stored_id) if stored_id else None)
    topology = (TopologyMember(id="1", name="cp1", peer_urls=SAME_URLS, client_urls=()),)
    return not describe_mismatch(stored.with_records(manifest=stored.manifest.replace(topology=topology)), running)


@pytest.mark.parametrize(
    ("cluster_id", "urls", "is_registered", "data", "expected"),
    [
        pytest.param(1, SAME_URLS, True, ClusterMatch.UNKNOWN, True, id="same cluster"),
        pytest.param(1, OTHER_URLS, False, ClusterMatch.UNKNOWN, True, id="all members replaced and no marker"),
        pytest.param(2, OTHER_URLS, True, ClusterMatch.UNKNOWN, True, id="recovered on new machines"),
        pytest.param(2, SAME_URLS, False, ClusterMatch.SAME, True, id="restored manually"),
        pytest.param(2, SAME_URLS, False, ClusterMatch.UNKNOWN, False, id="new ID and nothing to compare"),
        pytest.param(2, OTHER_URLS, False, ClusterMatch.SAME, False, id="clone"),
        pytest.param(2, OTHER_URLS, False, ClusterMatch.UNKNOWN, False, id="unrelated cluster"),
        pytest.param(1, SAME_URLS, True, ClusterMatch.DIFFERENT, False, id="same ID and other data"),
    ],
)
def test_snapshot_with_a_cluster_id(cluster_id, urls, is_registered, data, expected) -> None:
    assert is_accepted(RunningCluster(cluster_id, urls, is_registered, data)) is expected


@pytest.mark.parametrize(("urls", "expected"), [(SAME_URLS, True), (OTHER_URLS, False), ((), True)])
def test_snapshot_without_a_cluster_id_is_compared_by_address(urls, expected) -> None:
    assert is_accepted(RunningCluster(2, urls, is_registered=False), stored_id=None) is expected
