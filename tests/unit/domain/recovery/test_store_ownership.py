"""The evidence that links a store to the nodes. The scenario tests cover the effect on the plans."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace

import pytest

from etcd_dr.domain.cluster_fingerprint import ClusterMatch
from etcd_dr.domain.members.observation import NOT_PROBED, ProbeResult
from etcd_dr.domain.platforms import KUBEADM
from etcd_dr.domain.recovery.assessment import AssessmentInput, NodeInspection, StoreOwnership
from etcd_dr.domain.recovery.inspection.store_ownership import evaluate_store_ownership, find_unrelated_cluster_ids
from etcd_dr.domain.snapshots.catalog import StoreCatalog
from etcd_dr.domain.snapshots.manifest import SourceFacts, TopologyMember
from etcd_dr.errors import Failure
from fakes.catalog import catalog_of, snapshot, with_manifest
from fakes.clock import START_TIME
from fakes.control_plane import FakeData, FakeNode
from fakes.observations import healthy, with_all_responses

STORED_ID = 0xC1
OTHER_ID = 0xDD
OLD_URL = "https://old.example:2380"
DEFAULT_URL = "http://localhost:2380"
NO_RESPONSES = replace(healthy(3), endpoints=())


def store(*peer_urls, cluster_id="c1", client_urls=(), **fields):
    topology = (TopologyMember(id="a1", name="m1", peer_urls=peer_urls or (OLD_URL,), client_urls=client_urls),)
    return catalog_of(with_manifest(snapshot("2026-08-20", cluster_id=cluster_id), topology=topology, **fields))


def node(name="cp1", *, is_new=False, **data):
    fake = FakeNode(name)
    fake.data = FakeData(**data) if data else None
    return NodeInspection(name, "", ProbeResult(fake.inspect(deadline=1.0)), is_new=is_new)


def observed(*nodes, catalog=None, observation=NO_RESPONSES, **fields):
    return AssessmentInput("prod", KUBEADM, START_TIME, observation, nodes, ProbeResult(catalog or store()), **fields)


def is_foreign(*nodes, **fields):
    return evaluate_store_ownership(observed(*nodes, **fields), ()).is_foreign


@pytest.mark.parametrize(
    ("marker_ids", "cluster_id", "is_linked"),
    [((), STORED_ID, True), ((), OTHER_ID, False), ((OTHER_ID, 1), OTHER_ID, True), ((1, OTHER_ID), OTHER_ID, False)],
)
def test_the_id_of_a_snapshot_or_of_the_store_s_first_cluster_is_a_link(marker_ids, cluster_id, is_linked):
    assert is_foreign(node(cluster_id=cluster_id), marker_cluster_ids=marker_ids) is not is_linked


@pytest.mark.parametrize(("revision", "expected"), [(1, ()), (2, (OTHER_ID,))])
def test_only_clusters_with_writes_are_unrelated(revision, expected):
    serving = with_all_responses(healthy(3), status={"cluster_id": OTHER_ID, "revision": revision})
    stopped = (node("cp1", revision=1), node("cp2", cluster_id=OTHER_ID, revision=revision))

    assert find_unrelated_cluster_ids(observed(observation=serving, marker_cluster_ids=(STORED_ID,))) == expected
    assert find_unrelated_cluster_ids(observed(*stopped, marker_cluster_ids=(STORED_ID,))) == expected


def test_no_cluster_is_unrelated_without_a_marker_or_a_catalog():
    inputs = observed(node(cluster_id=OTHER_ID))

    assert find_unrelated_cluster_ids(inputs) == ()
    assert find_unrelated_cluster_ids(replace(inputs, catalog=NOT_PROBED, marker_cluster_ids=(STORED_ID,))) == ()


@pytest.mark.parametrize(("ca_cluster_id", "expected"), [(None, False), (STORED_ID, False), (OTHER_ID, True)])
def test_a_talos_store_is_foreign_only_if_the_nodes_ca_is_known(ca_cluster_id, expected):
    catalog = store(source=SourceFacts(kind="talos", cluster_id=None, talos_ca="c1"))

    assert is_foreign(node(), catalog=catalog, ca_cluster_id=ca_cluster_id) is expected


def test_a_peer_url_in_the_settings_or_in_the_member_list_is_a_link():
    listed = healthy(3).endpoints[0].members.value.members[0]
    serving = with_all_responses(healthy(3), status={"cluster_id": OTHER_ID})
    configured = node("configured")

    assert is_foreign(configured, observation=serving)
    assert not is_foreign(configured, observation=serving, catalog=store(*listed.peer_urls))
    assert not is_foreign(configured, observation=serving, catalog=store(*configured.launch.peer_urls))


@pytest.mark.parametrize(
    ("peer_urls", "has_same_client_url", "is_linked"),
    [([DEFAULT_URL], True, True), ([DEFAULT_URL], False, False), ([OLD_URL], True, True), ([OLD_URL], False, False)],
)
def test_the_client_url_of_a_single_member_is_a_link(peer_urls, has_same_client_url, is_linked):
    cp1 = node()
    client_urls = cp1.launch.client_urls if has_same_client_url else ("https://old.example:2379",)

    assert is_foreign(cp1, catalog=store(*peer_urls, client_urls=client_urls)) is not is_linked


def test_a_client_url_is_no_link_to_several_members_with_other_peer_urls():
    cp1 = node()
    topology = (
        TopologyMember(id="a1", name="m1", peer_urls=(OLD_URL,), client_urls=cp1.launch.client_urls),
        TopologyMember(id="a2", name="m2", peer_urls=("https://second.example:2380",), client_urls=()),
    )
    catalog = catalog_of(with_manifest(snapshot("2026-08-20", cluster_id="c1"), topology=topology))

    assert is_foreign(cp1, catalog=catalog)


@pytest.mark.parametrize("client_url", ["http://127.0.0.1:4001", "http://0.0.0.0:4001"])
@pytest.mark.parametrize(
    ("peer_url", "is_linked"), [(OLD_URL, False), (DEFAULT_URL, True), ("http://127.0.0.1:7001", True)]
)
def test_a_local_client_url_is_no_link_if_the_peer_url_shows_another_machine(client_url, peer_url, is_linked):
    fake = FakeNode("cp1")
    fake.wipe()
    fake.launch = replace(fake.launch, client_urls=(client_url,))
    cp1 = NodeInspection("cp1", "", ProbeResult(fake.inspect(deadline=1.0)))

    assert is_foreign(cp1, catalog=store(peer_url, client_urls=(client_url,))) is not is_linked


def test_new_machines_are_no_evidence_against_the_store():
    assert not is_foreign(node("cp1", is_new=True))
    assert is_foreign(node("cp1", is_new=True), node("cp2"))


def test_the_main_store_is_foreign_if_only_another_store_matches():
    inputs = observed(node(cluster_id=OTHER_ID), foreign_catalogs={"second": store(cluster_id="dd")})

    ownership = evaluate_store_ownership(inputs, ())

    assert ownership.is_foreign
    assert ownership.is_main_store_wrong


def test_one_member_with_the_main_store_s_data_decides_between_two_linked_stores():
    inputs = observed(node(cluster_id=STORED_ID), foreign_catalogs={"second": store()})
    same, unknown = (SimpleNamespace(snapshot_match=match) for match in (ClusterMatch.SAME, ClusterMatch.UNKNOWN))

    assert evaluate_store_ownership(inputs, [unknown, same]) == StoreOwnership()
    assert f"Store second has snapshot {store().newest.id}" in evaluate_store_ownership(inputs, [unknown]).problem


@pytest.mark.parametrize("failure", [None, Failure("store_unreachable", "timed out")])
def test_an_unreadable_store_may_have_the_right_backups(failure):
    stores = (StoreCatalog("main", ""), StoreCatalog("second", "", failure=failure))

    problem = evaluate_store_ownership(observed(node(), catalog=replace(store(), stores=stores)), ()).problem

    assert "store second may have the right backups" in problem if failure else not problem
