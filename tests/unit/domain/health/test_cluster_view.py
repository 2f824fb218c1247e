"""Who is who behind a list of endpoints: one member is one row, by whatever name it is asked."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_dr.domain.cluster import Member
from etcd_dr.domain.health.report import member_rows
from etcd_dr.domain.members.cluster_view import ClusterView
from etcd_dr.domain.members.observation import EndpointObservation, MemberMetrics, ProbeResult
from etcd_dr.domain.members.urls import same_host_port
from fakes.health_round import observed
from fakes.observations import CLUSTER_ID, REFUSED, all_list, endpoint_of, healthy, member_id, row

M1, M2, M3 = map(endpoint_of, ("m1", "m2", "m3"))


def test_list_of_the_member_that_applied_most_counts() -> None:
    """Membership changes go through the log, so who applied more knows the newer list."""
    view = ClusterView.of(observed("status m1 applied=1999; lists m1 m1 m2"))

    assert [seat.label for seat in view.listed] == ["m1", "m2", "m3"]
    assert view.members_from != M1
    assert (view.label(member_id("m2")), view.label(0xABC)) == ("m2", "abc")


def test_cluster_of_the_stores_marker_counts_even_in_the_minority() -> None:
    seen = observed("status m1 cluster_id=7; status m2 cluster_id=7")

    by_count, by_marker = ClusterView.of(seen), ClusterView.of(seen, expected_cluster_ids=(CLUSTER_ID,))

    assert (by_count.cluster_id, by_marker.cluster_id) == (7, CLUSTER_ID)
    assert [e.endpoint for e in by_marker.foreign] == [M1, M2]


def test_tie_between_clusters_goes_to_the_led_one_and_is_not_certain() -> None:
    view = ClusterView.of(observed("of 2; status m1 cluster_id=7 leader=none"))

    assert (view.cluster_id, view.is_certain) == (CLUSTER_ID, False)


def test_member_that_began_anew_under_its_old_ids_is_foreign() -> None:
    """It leads itself and knows nobody, while the others know more; no member of one cluster can do that."""
    view = ClusterView.of(
        observed("status all leader=none; status m1 leader=m1 revision=1 applied=4 raft_term=2; lists m1 m1")
    )

    assert ([e.endpoint for e in view.foreign], [e.endpoint for e in view.reachable]) == ([M1], [M2, M3])


def test_silent_endpoint_belongs_to_the_member_that_advertises_it_and_nothing_is_invented() -> None:
    view, empty = ClusterView.of(observed("silence m3")), ClusterView.of(observed("silence all"))

    assert (
        view.listed[2].observation,
        [e.endpoint for e in view.listed[2].failed_endpoints],
        view.unlisted_unreachable,
    ) == (None, [M3], ())
    assert (empty.cluster_id, empty.members, empty.listed, empty.reachable) == (None, None, (), ())
    assert len(empty.unlisted_unreachable) == 3


def test_answers_of_two_members_behind_one_url_are_not_mixed() -> None:
    """Each connection may lead to another one: what it says of itself would be taken for the first one's."""
    first, second = healthy().endpoints[:2]
    metrics = ProbeResult(MemberMetrics(member_id=member_id("m2")))

    seen = replace(
        first, status_again=second.status, http=replace(second.http, metrics=metrics)
    ).without_other_members()

    assert seen.latest_status == first.status.value
    assert (seen.http.metrics.is_known, seen.http.certificate) == (False, second.http.certificate)
    assert seen.other_members == (member_id("m2"),)
    assert first.without_other_members() is first


def asked(url: str, *addresses: str) -> EndpointObservation:
    return EndpointObservation(url, status=ProbeResult.failed(REFUSED), addresses=addresses)


def silent_rows(*silent: EndpointObservation, listed: tuple[Member, ...]) -> list[tuple[str, str | None]]:
    """Return label and endpoint of each row that does not answer, where m1 alone does and lists these beside itself."""
    seen = all_list(healthy(1), row("m1"), *listed)
    seen = replace(seen, endpoints=(*seen.endpoints, *silent))
    return [(each.label, each.endpoint) for each in member_rows(seen, ClusterView.of(seen)) if not each.is_reachable]


def at(host: str) -> Member:
    return Member(member_id("m3"), "m3", (f"https://{host}:2380",), (f"https://{host}:2379",))


JOINING = replace(at("10.0.0.3"), name="", client_urls=(), is_learner=True)
"""A Talos node that joins is such a member until its etcd runs."""


@pytest.mark.parametrize(
    ("silent", "member"),
    [
        pytest.param(asked("https://etcd-3.example:2379", "10.0.0.3"), at("10.0.0.3"), id="a name of its address"),
        pytest.param(
            asked("talos://etcd-3.example:50000", "fd00::3", "10.0.0.3"), at("10.0.0.3"), id="a name of its Talos node"
        ),
        pytest.param(asked("https://m3.lan:2379"), at("10.0.0.3"), id="its own name"),
        pytest.param(asked("talos://m3:50000"), at("10.0.0.3"), id="the host name of its Talos node"),
        pytest.param(asked("talos://[fd00:0:0::3]:50000", "fd00::3"), at("[fd00::3]"), id="another spelling of IPv6"),
        pytest.param(asked("https://10.0.0.3:2379"), JOINING, id="never started, by its peer address"),
        pytest.param(asked("talos://10.0.0.3:50000"), JOINING, id="never started, by its Talos node"),
    ],
)
def test_member_that_is_down_is_one_row_by_any_name(silent: EndpointObservation, member: Member) -> None:
    assert silent_rows(silent, listed=(member,)) == [(member.name or "103", silent.endpoint)]


def test_member_that_advertises_a_name_is_one_row_with_its_address() -> None:
    """The other way round: its own URL was asked as well, and says where the name leads."""
    configured, own = asked("https://10.0.0.3:2379"), replace(asked(M3, "10.0.0.3"), is_configured=False)

    assert silent_rows(configured, own, listed=(row("m3"),)) == [("m3", configured.endpoint)]


def test_endpoint_that_may_be_one_of_two_members_stays_a_row_of_its_own() -> None:
    on_one_host = tuple(Member(member_id(name), "", ("http://127.0.0.1:1",), ()) for name in ("m2", "m3"))

    assert len(silent_rows(asked("http://127.0.0.1:2379"), listed=on_one_host)) == 3


def test_silent_endpoint_of_a_member_that_answers_elsewhere_is_still_shown() -> None:
    """It is one too many, or its certificate does not fit the name: neither may vanish."""
    other = asked("https://old.example:2379", "m1.example")

    assert silent_rows(other, listed=()) == [(other.endpoint, other.endpoint)]


@pytest.mark.parametrize(
    ("one", "other", "is_same"),
    [
        pytest.param("http://A.example:2379", "https://a.example:2379/", True, id="scheme and case do not count"),
        pytest.param("https://a.example:2379", "https://a.example:2380", False, id="the port does"),
        pytest.param("https://a.example:99999999", "https://a.example:2379", False, id="no port"),
        pytest.param("[", "https://a.example:2379", False, id="no URL"),
        pytest.param(
            "talos://10.0.0.2:50000", "https://10.0.0.2:2379", True, id="a Talos node is the place of its member"
        ),
        pytest.param("talos://[2001:db8::2]", "https://[2001:db8::2]:2379", True, id="by IPv6, too"),
        pytest.param("talos://10.0.0.2:50000", "https://10.0.0.3:2379", False, id="and of no other"),
    ],
)
def test_same_place(one: str, other: str, is_same: bool) -> None:
    assert same_host_port(one, other) is is_same
