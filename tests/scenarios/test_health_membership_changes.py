"""Health checks with learners, unstarted members and members that have no configured endpoint."""

from __future__ import annotations

from dataclasses import replace

import pytest

from builders.findings import codes_of
from builders.health_monitor import LONG_TIMEOUT, MonitorHarness
from etcd_dr.domain.cluster import Member, MemberList
from etcd_dr.domain.health.report import MemberRole
from etcd_dr.workflows.health.observe_cluster import reachable_url
from fakes.observations import endpoint_of


def test_learner_is_a_warning_from_15_minutes_until_its_promotion() -> None:
    harness = MonitorHarness()
    harness.cluster.add_learner("m4")

    at_start = harness.run_check()
    for _ in range(14):
        harness.run_check(after_seconds=60)
    before_limit = harness.run_check(after_seconds=30)
    after_limit = harness.run_check(after_seconds=60)
    harness.cluster["m4"].is_learner = False
    promoted = harness.run_check()

    assert codes_of(at_start.findings) == codes_of(before_limit.findings) == {"member.learner"}
    assert codes_of(after_limit.findings) == {"member.learner_stuck"}
    assert after_limit.exit_status == 1
    assert codes_of(promoted.findings) == {"quorum.even_voters"}


def test_learner_finding_includes_the_lag() -> None:
    """The user needs the lag to decide when to promote the learner."""
    harness = MonitorHarness()
    harness.cluster.add_learner("m4")
    harness.cluster["m4"].is_partitioned = True
    harness.cluster.write(500)

    [finding] = harness.run_check().by_code("member.learner")

    assert finding.evidence["entries_behind"] == 500


def test_learner_that_denies_access_is_catching_up() -> None:
    """Until it has caught up, a learner rejects users that the voters accept."""
    harness = MonitorHarness()
    harness.cluster.add_learner("m4")
    harness.cluster["m4"].denies = True

    report = harness.run_check()

    assert codes_of(report.findings) == {"member.learner"}
    assert [member.label for member in report.members if member.is_catching_up] == ["m4"]


def test_unconfigured_member_is_probed_at_its_advertised_url() -> None:
    harness = MonitorHarness(endpoints=[endpoint_of("m1"), endpoint_of("m2")])

    report = harness.run_check()
    harness.cluster["m3"].stop()
    after_stop = harness.run_check()

    [discovered] = [member for member in report.members if member.label == "m3"]
    assert discovered.is_reachable
    assert discovered.is_configured is False
    assert report.quorum.tolerance == 1
    assert report.findings == ()
    assert [finding.member for finding in after_stop.by_code("member.unreachable")] == ["m3"]


def test_unconfigured_member_is_not_probed_if_discovery_is_disabled() -> None:
    options = replace(LONG_TIMEOUT, probe_unconfigured=False)
    harness = MonitorHarness(endpoints=[endpoint_of("m1"), endpoint_of("m2")], options=options)

    report = harness.run_check()

    assert codes_of(report.findings) == {"member.unwatched", "quorum.no_tolerance"}
    assert harness.cluster["m3"].endpoint not in [endpoint for endpoint, _ in harness.cluster.calls]


def with_never_started(*, is_learner: bool = False) -> MonitorHarness:
    """Return a cluster of three running members and a fourth member that was added but never started."""
    harness = MonitorHarness()
    added = Member(0xABC, "", ("https://m4.example:2380",), (), is_learner)
    listed = MemberList(harness.cluster.cluster_id, (*(member.list_entry for member in harness.cluster.members), added))
    for member in harness.cluster.members:
        member.member_list_override = listed
    return harness


def test_unstarted_member_is_reported_and_counts_as_a_voter() -> None:
    """An unstarted member has no name and no client URL."""
    report = with_never_started().run_check()

    [finding] = report.by_code("member.never_started")
    assert finding.member == "abc"
    assert "--initial-cluster-state=existing" in finding.next_step
    assert report.quorum.voters == 4
    assert report.quorum.needed == 3
    assert report.quorum.tolerance == 0
    assert next(member for member in report.members if member.label == "abc").role is MemberRole.NOT_STARTED


@pytest.mark.parametrize(
    ("is_learner", "stopped", "helps"),
    [
        pytest.param(False, ["m1"], True, id="its vote restores quorum"),
        pytest.param(True, ["m1", "m2"], False, id="learner has no vote"),
        pytest.param(False, ["m1", "m2"], False, id="one more vote is not enough"),
    ],
)
def test_starting_a_member_is_suggested_only_if_it_restores_quorum(
    is_learner: bool, stopped: list[str], helps: bool
) -> None:
    harness = with_never_started(is_learner=is_learner)
    for name in stopped:
        harness.cluster[name].stop()
    harness.cluster["m3"].is_partitioned = True  # The fake does not know that quorum now needs three of four votes.

    [finding] = harness.run_check().by_code("member.never_started")

    assert ("--initial-cluster-state=existing" in finding.next_step) is helps


def test_huge_member_list_causes_a_bounded_number_of_probes() -> None:
    """The member list is untrusted input."""
    harness = MonitorHarness()
    many = (Member(n, f"x{n}", (f"https://x{n}.example:2380",), (f"https://x{n}.example:2379",)) for n in range(1000))
    harness.cluster["m1"].member_list_override = MemberList(harness.cluster.cluster_id, tuple(many))
    harness.cluster["m1"].raft_applied_index += 1

    harness.run_check()

    assert len({endpoint for endpoint, _ in harness.cluster.calls}) <= 3 + 16
    assert len({url for method, url in harness.probe.calls if method == "certificate"}) <= 32


REMOTE_URL = "https://a.example:2379"
PROBED_URL = "https://b.example:2379"


@pytest.mark.parametrize(
    ("advertised", "probed", "expected"),
    [
        pytest.param((REMOTE_URL,), PROBED_URL, REMOTE_URL, id="another host"),
        pytest.param(("https://127.0.0.1:2379", REMOTE_URL), PROBED_URL, REMOTE_URL, id="loopback of a remote member"),
        pytest.param(
            ("https://127.0.0.1:2379",),
            "https://127.0.0.1:1379",
            "https://127.0.0.1:2379",
            id="loopback of a local member",
        ),
        pytest.param(("https://[::1]:2379",), "https://localhost:1379", "https://[::1]:2379", id="loopback alias"),
        pytest.param(("http://0.0.0.0:2379", "http://[::]:2379"), "http://127.0.0.1:1379", None, id="wildcard address"),
        pytest.param(("unixs://sock:1",), PROBED_URL, None, id="Unix socket"),
        pytest.param((PROBED_URL,), PROBED_URL, None, id="already probed"),
        pytest.param((), PROBED_URL, None, id="no client URL"),
    ],
)
def test_selects_an_advertised_url_that_is_usable_from_this_host(
    advertised: tuple[str, ...], probed: str, expected: str | None
) -> None:
    assert reachable_url(Member(1, "a", (), advertised), [probed]) == expected


def test_outdated_member_list_is_reported_and_not_used_for_quorum() -> None:
    """A member returns the old list until it applies the removal."""
    harness = MonitorHarness()
    listed = tuple(member.list_entry for member in harness.cluster.members)
    removed = replace(listed[0], id=0x99, name="old", client_urls=())
    harness.cluster["m3"].member_list_override = MemberList(harness.cluster.cluster_id, (*listed, removed))
    harness.cluster["m3"].raft_applied_index -= 1

    report = harness.run_check()

    [finding] = report.by_code("members.lists_differ")
    assert finding.member == "m3"
    assert "old" in str(finding.evidence["only_here"])
    assert report.quorum.voters == 3


def test_obsolete_endpoint_is_reported_as_a_configuration_problem() -> None:
    """The member was removed or has a new client URL, so there is no etcd process to check."""
    harness = MonitorHarness(endpoints=[endpoint_of(name) for name in ("m1", "m2", "m3", "old")])

    [finding] = harness.run_check().by_code("endpoint.unreachable")

    assert finding.member == "https://old.example:2379"
    assert "etcd.endpoints" in finding.next_step


def test_disconnected_peer_hint_includes_the_peer_url() -> None:
    """Inspecting the nodes does not reveal a wrong host name in the member list."""
    harness = MonitorHarness()
    [url] = harness.cluster["m3"].list_entry.peer_urls
    harness.set_metrics("m1", active_peers={harness.cluster["m3"].id: False})

    [finding] = harness.run_check().by_code("peer.disconnected")

    assert url in finding.next_step
