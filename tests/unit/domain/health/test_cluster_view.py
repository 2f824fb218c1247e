"""Matching endpoints to members. Each member appears once, regardless of the address that was probed."""

from __future__ import annotations

from dataclasses import replace

import pytest

from builders.health_check import HealthCheckBuilder
from etcd_dr.domain.cluster import Member
from etcd_dr.domain.health.report import member_rows
from etcd_dr.domain.members.cluster_view import ClusterView
from etcd_dr.domain.members.observation import EndpointObservation, MemberMetrics, ProbeResult
from etcd_dr.domain.members.urls import same_host_port
from fakes.observations import (
    CLUSTER_ID,
    REFUSED,
    endpoint_of,
    healthy,
    member_id,
    member_list_entry,
    with_member_list,
    with_unreachable,
)

M1, M2, M3 = map(endpoint_of, ("m1", "m2", "m3"))


def test_uses_the_member_list_with_the_highest_applied_index() -> None:
    """Membership changes are raft entries, so the member that has applied the most entries has the newest list."""
    health = HealthCheckBuilder()
    health.set_status("m1", raft_applied_index=1999)
    health.set_member_list("m1", voters=["m1", "m2"])

    view = ClusterView.of(health.observation)

    assert [member.label for member in view.listed] == ["m1", "m2", "m3"]
    assert view.members_from != M1
    assert view.label(member_id("m2")) == "m2"
    assert view.label(0xABC) == "abc"


def test_cluster_id_in_the_store_marker_overrides_the_majority() -> None:
    health = HealthCheckBuilder()
    health.set_status("m1", cluster_id=7)
    health.set_status("m2", cluster_id=7)
    observation = health.observation

    by_count = ClusterView.of(observation)
    by_marker = ClusterView.of(observation, expected_cluster_ids=(CLUSTER_ID,))

    assert by_count.cluster_id == 7
    assert by_marker.cluster_id == CLUSTER_ID
    assert [observed.endpoint for observed in by_marker.foreign] == [M1, M2]


def test_tie_selects_the_cluster_with_a_leader_and_is_uncertain() -> None:
    health = HealthCheckBuilder(voters=2)
    health.set_leader("m1", leader=None)
    health.set_status("m1", cluster_id=7)

    view = ClusterView.of(health.observation)

    assert view.cluster_id == CLUSTER_ID
    assert view.is_certain is False


def test_member_bootstrapped_again_with_its_old_ids_is_foreign() -> None:
    """m1 leads a cluster that contains only itself, while the other members have more data and list three members."""
    health = HealthCheckBuilder()
    health.set_leader("m1", "m2", "m3", leader=None)
    health.set_leader("m1", leader="m1")
    health.set_status("m1", revision=1, raft_applied_index=4, raft_term=2)
    health.set_member_list("m1", voters=["m1"])

    view = ClusterView.of(health.observation)

    assert [observed.endpoint for observed in view.foreign] == [M1]
    assert [observed.endpoint for observed in view.reachable] == [M2, M3]


def test_unreachable_endpoint_is_matched_only_to_a_member_that_advertises_it() -> None:
    view = ClusterView.of(with_unreachable(healthy(), "m3"))
    empty = ClusterView.of(with_unreachable(healthy(), "m1", "m2", "m3"))

    assert view.listed[2].observation is None
    assert [observed.endpoint for observed in view.listed[2].failed_endpoints] == [M3]
    assert view.unlisted_unreachable == ()
    assert empty.cluster_id is None
    assert empty.members is None
    assert empty.listed == ()
    assert empty.reachable == ()
    assert len(empty.unlisted_unreachable) == 3


def test_responses_from_two_members_at_one_url_are_not_mixed() -> None:
    """A load balancer can route each connection to a different member."""
    first, second = healthy().endpoints[:2]
    metrics = ProbeResult(MemberMetrics(member_id=member_id("m2")))

    observation = replace(
        first, status_again=second.status, http=replace(second.http, metrics=metrics)
    ).without_other_members()

    assert observation.latest_status == first.status.value
    assert observation.http.metrics.is_known is False
    assert observation.http.certificate == second.http.certificate
    assert observation.other_members == (member_id("m2"),)
    assert first.without_other_members() is first


def unreachable_endpoint(url: str, *addresses: str) -> EndpointObservation:
    return EndpointObservation(url, status=ProbeResult.failed(REFUSED), addresses=addresses)


def unreachable_rows(*unreachable: EndpointObservation, listed: tuple[Member, ...]) -> list[tuple[str, str | None]]:
    """Return the label and endpoint of each unreachable row. Only m1 responds, and it lists itself and `listed`."""
    observation = with_member_list(healthy(1), member_list_entry("m1"), *listed)
    observation = replace(observation, endpoints=(*observation.endpoints, *unreachable))
    return [
        (member.label, member.endpoint)
        for member in member_rows(observation, ClusterView.of(observation))
        if not member.is_reachable
    ]


def m3_at(host: str) -> Member:
    return Member(member_id("m3"), "m3", (f"https://{host}:2380",), (f"https://{host}:2379",))


JOINING = replace(m3_at("10.0.0.3"), name="", client_urls=(), is_learner=True)
"""The member list entry of a joining Talos node until its etcd starts."""


@pytest.mark.parametrize(
    ("unreachable", "member"),
    [
        pytest.param(
            unreachable_endpoint("https://etcd-3.example:2379", "10.0.0.3"),
            m3_at("10.0.0.3"),
            id="DNS name of the member",
        ),
        pytest.param(
            unreachable_endpoint("talos://etcd-3.example:50000", "fd00::3", "10.0.0.3"),
            m3_at("10.0.0.3"),
            id="DNS name of the Talos node",
        ),
        pytest.param(unreachable_endpoint("https://m3.lan:2379"), m3_at("10.0.0.3"), id="member name"),
        pytest.param(unreachable_endpoint("talos://m3:50000"), m3_at("10.0.0.3"), id="host name of the Talos node"),
        pytest.param(
            unreachable_endpoint("talos://[fd00:0:0::3]:50000", "fd00::3"),
            m3_at("[fd00::3]"),
            id="equivalent IPv6 address",
        ),
        pytest.param(unreachable_endpoint("https://10.0.0.3:2379"), JOINING, id="peer address of an unstarted member"),
        pytest.param(unreachable_endpoint("talos://10.0.0.3:50000"), JOINING, id="Talos node of an unstarted member"),
    ],
)
def test_unreachable_member_appears_once_for_any_of_its_addresses(
    unreachable: EndpointObservation, member: Member
) -> None:
    assert unreachable_rows(unreachable, listed=(member,)) == [(member.name or "103", unreachable.endpoint)]


def test_member_that_advertises_a_dns_name_is_matched_to_its_ip_address() -> None:
    """The advertised URL is also probed, which resolves the name."""
    configured = unreachable_endpoint("https://10.0.0.3:2379")
    own = replace(unreachable_endpoint(M3, "10.0.0.3"), is_configured=False)

    assert unreachable_rows(configured, own, listed=(member_list_entry("m3"),)) == [("m3", configured.endpoint)]


def test_ambiguous_endpoint_gets_its_own_row() -> None:
    on_one_host = tuple(Member(member_id(name), "", ("http://127.0.0.1:1",), ()) for name in ("m2", "m3"))

    assert len(unreachable_rows(unreachable_endpoint("http://127.0.0.1:2379"), listed=on_one_host)) == 3


def test_unreachable_endpoint_of_a_reachable_member_is_still_shown() -> None:
    """The endpoint is obsolete, or the certificate does not match its name. The user needs to see both problems."""
    other = unreachable_endpoint("https://old.example:2379", "m1.example")

    assert unreachable_rows(other, listed=()) == [(other.endpoint, other.endpoint)]


@pytest.mark.parametrize(
    ("url", "other", "is_same"),
    [
        pytest.param("http://A.example:2379", "https://a.example:2379/", True, id="scheme and case are ignored"),
        pytest.param("https://a.example:2379", "https://a.example:2380", False, id="different port"),
        pytest.param("https://a.example:99999999", "https://a.example:2379", False, id="invalid port"),
        pytest.param("[", "https://a.example:2379", False, id="invalid URL"),
        pytest.param("talos://10.0.0.2:50000", "https://10.0.0.2:2379", True, id="Talos node and its member"),
        pytest.param(
            "talos://[2001:db8::2]", "https://[2001:db8::2]:2379", True, id="Talos node and its member over IPv6"
        ),
        pytest.param("talos://10.0.0.2:50000", "https://10.0.0.3:2379", False, id="Talos node and another member"),
    ],
)
def test_compares_urls_by_host_and_port(url: str, other: str, is_same: bool) -> None:
    assert same_host_port(url, other) is is_same
