"""Which store a command means, and which of the clusters in it."""

from __future__ import annotations

import pytest

from etcd_dr.config.connections import EtcdSection
from etcd_dr.config.stores import StoreSection, resolve_store
from etcd_dr.config.target import Target
from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.snapshots.catalog import ClusterMarker
from etcd_dr.errors import UsageError
from etcd_dr.workflows.clusters import choose_cluster, choose_store
from fakes.clock import MORNING
from fakes.context import fake_context
from fakes.etcd import FakeCluster, FakeEtcdConnector
from fakes.object_store import FakeObjectStore

OURS = format_etcd_id(FakeCluster.of_three().cluster_id)


def store_of(**owners: tuple[str, ...]) -> FakeObjectStore:
    store = FakeObjectStore()
    for name, ids in owners.items():
        marker = ClusterMarker(cluster=name, etcd_cluster_ids=ids, created_at=MORNING, created_by="test")
        store.plant(ClusterLayout(prefix="etcd", cluster=name).marker, canonical_json(marker))
    return store


def target_of(url: str = "s3://backups/etcd", *, name: str | None = None) -> Target:
    said = resolve_store(url, configured_stores=())
    etcd = EtcdSection(endpoints=("http://127.0.0.1:1",))
    return Target(name=name, store=said.section, folder_of=said.folder_of, etcd=etcd)


def chosen(store: FakeObjectStore, cluster: FakeCluster) -> str:
    return choose_cluster(target_of(), store, fake_context(), connect_members=lambda: FakeEtcdConnector(cluster))


def test_only_cluster_of_a_store_is_meant_and_the_first_one_has_a_name_unasked() -> None:
    assert choose_cluster(target_of(), store_of(lab=("aa",)), fake_context()) == "lab"
    assert choose_cluster(target_of(), store_of(), fake_context()) == "default"


def test_of_several_clusters_the_endpoints_decide() -> None:
    """Ids from before a recovery count, and one dead member is no reason to ask a person."""
    cluster = FakeCluster.of_three()
    cluster["m1"].stop()
    store = store_of(dev=("aa",), prod=("bb", OURS))
    store.plant(ClusterLayout(prefix="etcd", cluster="torn").marker, b"{")

    assert chosen(store, cluster) == "prod"
    assert not sum(cluster.open_connections.values())


@pytest.mark.parametrize("ids", [("aa",), (OURS,)], ids=["none", "two"])
def test_person_is_asked_where_not_one_cluster_is_that_of_the_members(ids: tuple[str, ...]) -> None:
    """A snapshot must not land among those of another cluster."""
    with pytest.raises(UsageError, match="contains 2 clusters: dev, lab"):
        chosen(store_of(dev=ids, lab=ids), FakeCluster.of_three())


def test_person_is_asked_where_no_member_answers() -> None:
    cluster = FakeCluster.of_three()
    for name in ("m1", "m2", "m3"):
        cluster[name].stop()

    with pytest.raises(UsageError, match="no etcd member responded"):
        chosen(store_of(dev=("aa",), lab=(OURS,)), cluster)


@pytest.mark.parametrize("holds_clusters", [True, False])
def test_folder_of_a_cluster_names_store_and_cluster_unless_it_holds_clusters(*, holds_clusters: bool) -> None:
    """Our answers print such places, and a person pastes them."""
    opened: list[FakeObjectStore] = []

    def open_store(section: StoreSection) -> FakeObjectStore:
        opened.append(FakeObjectStore())
        if holds_clusters:
            opened[-1].plant(ClusterLayout(prefix=section.prefix, cluster="lab").marker, b"{}")
        return opened[-1]

    meant = choose_store(target_of("s3://backups/etcd/v1/prod"), open_store=open_store)

    expected = ("etcd/v1/prod", None) if holds_clusters else ("etcd", "prod")
    assert (meant.require_store().prefix, meant.name) == expected
    assert [store.closed for store in opened] == [True]


def test_folder_of_another_cluster_is_refused() -> None:
    """Either of the two names may be the mistake."""
    with pytest.raises(UsageError, match="URL points to cluster prod, but the selected cluster is lab"):
        choose_store(target_of("s3://backups/etcd/v1/prod", name="lab"), open_store=lambda _: FakeObjectStore())
