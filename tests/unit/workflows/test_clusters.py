"""Selection of the store and the cluster that a command applies to."""

from __future__ import annotations

import pytest

from etcd_dr.config.connections import EtcdSection
from etcd_dr.config.stores.argument import resolve_store
from etcd_dr.config.stores.section import StoreSection
from etcd_dr.config.target import Target
from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.snapshots.catalog import ClusterMarker
from etcd_dr.errors import UsageError
from etcd_dr.workflows.clusters import choose_cluster, choose_store
from fakes.clock import START_TIME
from fakes.context import fake_context
from fakes.etcd import FakeCluster, FakeEtcdConnector
from fakes.object_store import FakeObjectStore

LIVE_CLUSTER_ID = format_etcd_id(FakeCluster.of_three().cluster_id)


def store_of(**owners: tuple[str, ...]) -> FakeObjectStore:
    store = FakeObjectStore()
    for name, ids in owners.items():
        marker = ClusterMarker(cluster=name, etcd_cluster_ids=ids, created_at=START_TIME, created_by="test")
        store.add_object(ClusterLayout(prefix="etcd", cluster=name).marker, canonical_json(marker))
    return store


def target_of(url: str = "s3://backups/etcd", *, name: str | None = None) -> Target:
    resolved = resolve_store(url, configured_stores=())
    etcd = EtcdSection(endpoints=("http://127.0.0.1:1",))
    return Target(name=name, store=resolved.section, folder_of=resolved.folder_of, etcd=etcd)


def choose_with_live_cluster(store: FakeObjectStore, cluster: FakeCluster) -> str:
    return choose_cluster(target_of(), store, fake_context(), connect_members=lambda: FakeEtcdConnector(cluster))


def test_selects_the_only_cluster_or_the_default_name_for_an_empty_store() -> None:
    assert choose_cluster(target_of(), store_of(lab=("aa",)), fake_context()) == "lab"
    assert choose_cluster(target_of(), store_of(), fake_context()) == "default"


def test_selects_among_several_clusters_by_the_live_cluster_id() -> None:
    """A marker can list several IDs after a recovery. One stopped member must not prevent the selection."""
    cluster = FakeCluster.of_three()
    cluster["m1"].stop()
    store = store_of(dev=("aa",), prod=("bb", LIVE_CLUSTER_ID))
    store.add_object(ClusterLayout(prefix="etcd", cluster="torn").marker, b"{")

    assert choose_with_live_cluster(store, cluster) == "prod"
    assert not sum(cluster.open_connections.values())


@pytest.mark.parametrize("ids", [("aa",), (LIVE_CLUSTER_ID,)], ids=["none", "two"])
def test_requires_a_name_unless_exactly_one_cluster_matches(ids: tuple[str, ...]) -> None:
    """A snapshot must not be stored under another cluster's name."""
    with pytest.raises(UsageError, match="contains 2 clusters: dev, lab"):
        choose_with_live_cluster(store_of(dev=ids, lab=ids), FakeCluster.of_three())


def test_requires_a_name_if_no_member_responds() -> None:
    cluster = FakeCluster.of_three()
    for name in ("m1", "m2", "m3"):
        cluster[name].stop()

    with pytest.raises(UsageError, match="no etcd member responded"):
        choose_with_live_cluster(store_of(dev=("aa",), lab=(LIVE_CLUSTER_ID,)), cluster)


@pytest.mark.parametrize("has_clusters", [True, False])
def test_cluster_url_selects_store_and_cluster_unless_it_is_itself_a_store(*, has_clusters: bool) -> None:
    """Users paste such URLs from the output of other commands."""
    opened: list[FakeObjectStore] = []

    def open_store(section: StoreSection) -> FakeObjectStore:
        opened.append(FakeObjectStore())
        if has_clusters:
            opened[-1].add_object(ClusterLayout(prefix=section.prefix, cluster="lab").marker, b"{}")
        return opened[-1]

    target = choose_store(target_of("s3://backups/etcd/v1/prod"), open_store=open_store)

    expected = ("etcd/v1/prod", None) if has_clusters else ("etcd", "prod")
    assert (target.require_store().prefix, target.name) == expected
    assert [store.closed for store in opened] == [True]


def test_rejects_a_url_that_points_to_another_cluster() -> None:
    """Either of the two names may be the mistake."""
    with pytest.raises(UsageError, match="URL points to cluster prod, but the selected cluster is lab"):
        choose_store(target_of("s3://backups/etcd/v1/prod", name="lab"), open_store=lambda _: FakeObjectStore())
