"""Stories of members that come: learners, members that never start, members that nobody told us of."""

from __future__ import annotations

from dataclasses import replace

from etcd_dr.domain.cluster import Member, MemberList
from etcd_dr.domain.health.report import MemberRole
from etcd_dr.workflows.health.observe_cluster import ObserveOptions, reachable_url
from fakes.etcd import FakeCluster
from rows import bend, rows
from scenarios.health_world import HealthWorld, codes


def with_learner(orders: str = "") -> HealthWorld:
    return bend(HealthWorld(), f"cluster.add_learner m4; {orders}")


def test_learner_that_is_never_promoted_becomes_a_warning() -> None:
    """Information for fifteen minutes, a warning from then on, and nothing once it votes."""
    world = with_learner()
    young = world.round()
    *_, still_young = (world.round(after=seconds) for seconds in [*[60] * 14, 30])
    old = world.round(after=60)
    promoted = bend(world, "cluster.m4.is_learner=False").round()

    assert codes(young) == codes(still_young) == {"member.learner"}
    assert (codes(old), old.exit_status) == ({"member.learner_stuck"}, 1)
    assert codes(promoted) == {"quorum.even_voters"}


def test_learner_is_told_with_how_far_it_has_come() -> None:
    """Whoever wants to promote it needs its lag. It refuses whom the voters take, until it has caught up."""
    lagging = with_learner("cluster.m4.is_partitioned=True; cluster.write 500").round()
    refusing = with_learner("cluster.m4.denies=True").round()

    assert [each.evidence["entries_behind"] for each in lagging.by_code("member.learner")] == [500]
    assert (codes(refusing), [m.label for m in refusing.members if m.is_catching_up]) == ({"member.learner"}, ["m4"])


def test_member_nobody_configured_is_asked_at_its_own_url() -> None:
    """Two endpoints for three members: the third is found in the member list, and counts."""
    cluster = FakeCluster.of_three()
    world = HealthWorld(cluster, endpoints=cluster.endpoints[:2])

    report, later = world.round(), bend(world, "stop m3").round()

    assert [(m.is_reachable, m.is_configured) for m in report.members if m.label == "m3"] == [(True, False)]
    assert (report.quorum.tolerance, report.findings) == (1, ())
    assert [each.member for each in later.by_code("member.unreachable")] == ["m3"]


def test_member_nobody_configured_is_left_alone_where_that_is_wanted() -> None:
    """Then it is told that nobody watches it."""
    cluster = FakeCluster.of_three()
    world = HealthWorld(cluster, endpoints=cluster.endpoints[:2], options=ObserveOptions(probe_unconfigured=False))

    report = world.round()

    assert codes(report) == {"member.unwatched", "quorum.no_tolerance"}
    assert not [endpoint for endpoint, _ in cluster.calls if endpoint == cluster.endpoints[2]]


def with_never_started(*, is_learner: bool = False) -> HealthWorld:
    """Return three members that know a fourth, which was only added."""
    world = HealthWorld()
    added = Member(0xABC, "", ("https://m4.example:2380",), (), is_learner)
    listed = MemberList(world.cluster.cluster_id, (*(m.row for m in world.cluster.members), added))
    for member in world.cluster.members:
        member.sees = listed
    return world


def test_member_that_was_added_and_never_started_is_told() -> None:
    """It has no name and no client URL, and counts as a voter."""
    report = with_never_started().round()

    [finding] = report.by_code("member.never_started")
    assert (finding.member, "etcdctl member remove abc" in finding.next_step) == ("abc", True)
    assert (report.quorum.voters, report.quorum.needed, report.quorum.tolerance) == (4, 3, 0)
    assert next(m for m in report.members if m.label == "abc").role is MemberRole.NOT_STARTED


STARTING = {
    "its vote brings the quorum back": (False, "stop m1", True),
    "a learner has no vote": (True, "stop m1 m2", False),
    "one vote more is still too few": (False, "stop m1 m2", False),
}


@rows("is_learner, orders, helps", STARTING)
def test_starting_a_member_is_advised_only_where_it_helps(is_learner: bool, orders: str, helps: bool) -> None:
    world = bend(with_never_started(is_learner=is_learner), orders)
    world.cluster["m3"].is_partitioned = True  # three of four are needed, which the fake does not count

    [finding] = world.round().by_code("member.never_started")

    assert ("--initial-cluster-state=existing" in finding.next_step) is helps


def test_hostile_member_list_makes_no_flood_of_questions() -> None:
    """A thousand members in a list are another party's word: only a few of them are asked."""
    world = HealthWorld()
    many = (Member(n, f"x{n}", (f"https://x{n}.example:2380",), (f"https://x{n}.example:2379",)) for n in range(1000))
    world.cluster["m1"].sees = MemberList(world.cluster.cluster_id, tuple(many))
    world.cluster["m1"].raft_applied_index += 1

    world.round()

    assert len({endpoint for endpoint, _ in world.cluster.calls}) <= 3 + 16
    assert len({url for method, url in world.probe.calls if method == "certificate"}) <= 32


A, B = "https://a.example:2379", "https://b.example:2379"
ADVERTISED = {
    "another host": ((A,), B, A),
    "127.0.0.1 is that member's own machine, not ours": (("https://127.0.0.1:2379", A), B, A),
    "unless it was asked there": (("https://127.0.0.1:2379",), "https://127.0.0.1:1379", "https://127.0.0.1:2379"),
    "by whatever name": (("https://[::1]:2379",), "https://localhost:1379", "https://[::1]:2379"),
    "any address": (("http://0.0.0.0:2379", "http://[::]:2379"), "http://127.0.0.1:1379", None),
    "a socket": (("unixs://sock:1",), B, None),
    "what was asked already": ((B,), B, None),
    "none": ((), B, None),
}


@rows("urls, asked, used", ADVERTISED)
def test_advertised_url_is_used_where_it_means_the_same_host(urls: tuple[str], asked: str, used: str | None) -> None:
    assert reachable_url(Member(1, "a", (), urls), [asked]) == used


def test_list_that_lags_behind_is_told_and_not_believed() -> None:
    """A member that did not apply the removal yet shows the old list."""
    world = HealthWorld()
    listed = tuple(each.row for each in world.cluster.members)
    removed = replace(listed[0], id=0x99, name="old", client_urls=())
    world.cluster["m3"].sees = MemberList(world.cluster.cluster_id, (*listed, removed))
    world.cluster["m3"].raft_applied_index -= 1

    report = world.round()

    [finding] = report.by_code("members.lists_differ")
    assert (finding.member, "old" in str(finding.evidence["only_here"]), report.quorum.voters) == ("m3", True, 3)


def test_endpoint_that_no_member_has_any_more_is_told_as_such() -> None:
    """Its member got another client URL, or was removed: there is no etcd to look for."""
    cluster = FakeCluster.of_three()
    world = HealthWorld(cluster, endpoints=(*cluster.endpoints, "https://old.example:2379"))

    [finding] = world.round().by_code("endpoint.unreachable")

    assert finding.member == "https://old.example:2379"
    assert "etcd.endpoints" in finding.next_step


def test_lost_stream_is_told_with_where_the_others_look() -> None:
    """A name in the list that leads nowhere is seen there, and by no look at the nodes."""
    world = HealthWorld()
    [url] = world.cluster["m3"].row.peer_urls
    world.metrics("m1", active_peers={world.cluster["m3"].id: False})  # type: ignore[arg-type]  # not a number

    [finding] = world.round().by_code("peer.disconnected")

    assert url in finding.next_step
