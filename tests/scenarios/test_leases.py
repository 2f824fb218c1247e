"""Replicas balance and hand over the leases of their clusters. A cluster never has two leaders."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from threading import Event
from unittest.mock import Mock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from builders.environment import FakeEnvironment
from etcd_dr.config.model import KubernetesSection, LeaseSection
from etcd_dr.errors import ApiDenied, ApiUnreachable, ConfigError
from etcd_dr.operator.leadership import LeaseLeadership, SoleLeadership, leadership_lines, make_leadership
from etcd_dr.ports.operator import LeadershipMode
from fakes.context import fake_context
from scenarios.replicas import Replica, ReplicaGroup

CLUSTERS = [f"c{number}" for number in range(10)]


@pytest.fixture
def group(env: FakeEnvironment) -> ReplicaGroup:
    """Return a group for ten clusters that has no replicas yet."""
    return ReplicaGroup(env, clusters=CLUSTERS)


@pytest.fixture
def leader(group: ReplicaGroup) -> Replica:
    """Return the replica `a`, which leads all ten clusters."""
    replica = group.add("a")
    group.run_for(seconds=10)
    return replica


@pytest.fixture
def pair(group: ReplicaGroup) -> ReplicaGroup:
    """Return a group in which the replicas `a` and `b` lead five clusters each."""
    group.add("a")
    group.add("b")
    group.run_for(seconds=60)
    return group


def assert_lease_counts(group: ReplicaGroup, expected: dict[str, int]) -> None:
    """Check how many clusters each replica leads, and that the leases in the API agree."""
    assert {replica.name: len(replica.led_clusters) for replica in group.replicas} == expected
    for replica in group.replicas:
        for cluster in replica.led_clusters:
            assert group.api.records[cluster].holder == replica.name


def assert_leads_all_clusters(group: ReplicaGroup, replica: Replica, *, term: int) -> None:
    assert replica.led_clusters == CLUSTERS
    assert replica.leadership.fencing("c0") == term
    assert {record.transitions for record in group.api.records.values()} == {term}
    assert replica.logged_values("leadership.begun", field="fencing")[-1] == term


def test_single_replica_acquires_all_leases_in_its_first_round(group: ReplicaGroup) -> None:
    group.add("a")

    group.run_for(seconds=5)

    assert_lease_counts(group, {"a": 10})


def test_second_replica_gets_half_of_the_leases_before_any_expires(group: ReplicaGroup, leader: Replica) -> None:
    group.add("b")

    group.run_for(seconds=25)

    assert_lease_counts(group, {"a": 5, "b": 5})


def test_lease_is_not_handed_over_while_a_job_is_running(group: ReplicaGroup, leader: Replica) -> None:
    leader.start_jobs()
    group.add("b")

    group.run_for(seconds=60)

    assert_lease_counts(group, {"a": 10, "b": 0})


def test_lease_is_handed_over_after_the_job_finishes(group: ReplicaGroup, leader: Replica) -> None:
    leader.start_jobs()
    group.add("b")
    group.run_for(seconds=60)

    leader.finish_jobs()
    group.run_for(seconds=30)

    assert_lease_counts(group, {"a": 5, "b": 5})


def test_graceful_shutdown_hands_over_within_one_retry_period(pair: ReplicaGroup) -> None:
    pair["a"].stop()

    pair.run_for(seconds=5)

    assert_lease_counts(pair, {"a": 0, "b": 10})


def test_dead_leader_is_not_replaced_before_its_lease_expires(pair: ReplicaGroup) -> None:
    pair["a"].pause()

    pair.run_for(seconds=25)

    assert_lease_counts(pair, {"a": 0, "b": 5})


def test_dead_leader_is_replaced_within_one_retry_period_of_the_expiry(pair: ReplicaGroup) -> None:
    pair["a"].pause()

    pair.run_for(seconds=40)

    assert_lease_counts(pair, {"a": 0, "b": 10})


def test_resumed_replica_regains_its_share(pair: ReplicaGroup) -> None:
    pair["a"].pause()
    pair.run_for(seconds=60)

    pair["a"].resume()
    pair.run_for(seconds=60)

    assert_lease_counts(pair, {"a": 5, "b": 5})


def test_leases_are_balanced_after_a_rolling_update(pair: ReplicaGroup) -> None:
    for old_name, new_name in [("a", "c"), ("b", "d")]:
        pair[old_name].stop()
        pair.run_for(seconds=20)
        pair.add(new_name)
        pair.run_for(seconds=60)

    assert_lease_counts(pair, {"a": 0, "b": 0, "c": 5, "d": 5})


def test_three_replicas_reach_a_stable_balance(group: ReplicaGroup) -> None:
    replicas = [group.add("a"), group.add("b"), group.add("c")]
    group.run_for(seconds=120)
    event_counts = [len(replica.events.emitted) for replica in replicas]

    group.run_for(seconds=200)

    assert sorted(len(replica.led_clusters) for replica in replicas) == [3, 3, 4]
    assert [len(replica.events.emitted) for replica in replicas] == event_counts


def test_renewals_keep_the_term(group: ReplicaGroup, leader: Replica) -> None:
    group.run_for(seconds=100)

    assert_leads_all_clusters(group, leader, term=1)


def test_lost_renewal_response_keeps_the_term(group: ReplicaGroup, leader: Replica) -> None:
    leader.drop_next_api_response()

    group.run_for(seconds=60)

    assert_leads_all_clusters(group, leader, term=1)


def test_new_term_starts_after_an_api_outage(group: ReplicaGroup, leader: Replica) -> None:
    leader.disconnect_from_api()
    group.run_for(seconds=60)

    leader.reconnect_to_api()
    group.run_for(seconds=5)

    assert_leads_all_clusters(group, leader, term=2)


def test_api_timeouts_are_logged_once_and_end_the_leadership(group: ReplicaGroup, leader: Replica) -> None:
    leader.disconnect_from_api()
    leader.delay_api_calls(seconds=4)

    group.run_for(seconds=30)

    assert leader.led_clusters == []
    assert leader.logged_values("leases.unanswered", field="error_code") == [ApiUnreachable.code]
    assert set(leader.logged_values("leadership.ended", field="reason")) == {"the lease could not be renewed in time"}


def test_denied_lease_access_is_logged_once(group: ReplicaGroup) -> None:
    replica = group.add("a")
    replica.deny_lease_access()

    group.run_for(seconds=30)

    assert replica.led_clusters == []
    assert replica.logged_values("leases.unanswered", field="error_code") == [ApiDenied.code]
    assert replica.events.named("leadership.ended") == []


def test_one_denied_lease_does_not_affect_the_others(group: ReplicaGroup) -> None:
    replica = group.add("a")
    replica.connection.denied_clusters.add("c0")

    group.run_for(seconds=30)

    assert replica.led_clusters == CLUSTERS[1:]
    assert replica.logged_values("leases.unanswered", field="error_code") == [ApiDenied.code]
    assert replica.events.named("leadership.ended") == []


def test_paused_leader_detects_the_expiry_with_its_own_clock(group: ReplicaGroup, leader: Replica) -> None:
    group.add("b")
    leader.pause()
    group.run_for(seconds=60)
    assert leader.led_clusters == []
    assert leader.events.named("leadership.ended") == []

    leader.resume()
    group.run_for(seconds=5)

    assert sorted(leader.logged_values("leadership.ended", field="cluster")) == CLUSTERS


def test_deleted_lease_is_recreated_in_the_same_round(group: ReplicaGroup, leader: Replica) -> None:
    del group.api.records["c3"]

    group.run_for(seconds=5)

    assert leader.led_clusters == CLUSTERS
    [event] = leader.events.named("leadership.ended")
    assert event.fields["cluster"] == "c3"
    assert event.fields["reason"] == "the lease was lost"


def test_shutdown_releases_a_lease_that_was_requested_since_the_last_round(pair: ReplicaGroup) -> None:
    for cluster in pair["a"].led_clusters:
        pair.api.put(replace(pair.api.records[cluster], wanted_by="c"))

    pair["a"].stop()

    assert {record.holder for record in pair.api.records.values()} == {"", "b"}
    assert pair["b"].led_clusters


def step_down(replica: Replica) -> None:
    replica.leadership.step_down("c0")


FAULTS = [
    Replica.pause,
    Replica.disconnect_from_api,
    Replica.drop_next_api_response,
    partial(Replica.delay_api_calls, seconds=1.5),
    Replica.start_jobs,
]
REPAIRS = [Replica.resume, Replica.reconnect_to_api, partial(Replica.delay_api_calls, seconds=0), Replica.finish_jobs]
REPLICA_NAMES = ["a", "b", "c"]
RANDOM_STEP = st.tuples(
    st.sampled_from(REPLICA_NAMES), st.sampled_from([*FAULTS, *REPAIRS, step_down]), st.sampled_from([0, 5, 10, 25, 45])
)


@pytest.mark.suite("integration")
@settings(max_examples=settings.default.max_examples // 2)
@given(st.lists(RANDOM_STEP, max_size=25))
def test_random_faults_never_cause_two_leaders_or_a_lasting_imbalance(
    steps: list[tuple[str, Callable[[Replica], None], int]],
) -> None:
    group = ReplicaGroup(FakeEnvironment(), clusters=CLUSTERS[:5])
    for name in REPLICA_NAMES:
        group.add(name)
    for name, action, seconds in steps:
        action(group[name])
        group.run_for(seconds=seconds)  # fails if a cluster has two leaders

    for replica in group.replicas:
        for repair in REPAIRS:
            repair(replica)
    group.run_for(seconds=150)

    assert sorted(len(replica.led_clusters) for replica in group.replicas) == [1, 2, 2]


@pytest.mark.parametrize(
    ("is_clean", "holder"),
    [pytest.param(True, "", id="clean shutdown"), pytest.param(False, "a", id="job still running")],
)
def test_election_thread_releases_its_lease_only_at_a_clean_shutdown(
    env: FakeEnvironment, is_clean: bool, holder: str
) -> None:
    group = ReplicaGroup(env)
    leadership = group.add("a").leadership
    schedule_checked = Event()
    leadership.check_schedule = lambda _: schedule_checked.set()
    leadership.start()
    assert schedule_checked.wait(timeout=60)
    assert leadership_lines(leadership) == (
        "lease mode: leader for 1 of 1 cluster",
        "prod: this replica is the leader (term 1)",
    )

    leadership.stop(is_clean=is_clean)

    assert group.api.records["prod"].holder == holder
    assert leadership.leads("prod") is bool(holder)


def test_replica_can_stop_before_its_first_round(group: ReplicaGroup) -> None:
    group.add("a").stop()

    assert group.api.records == {}


def test_unexpected_error_is_handled_like_an_api_outage(env: FakeEnvironment) -> None:
    """If the error stopped the election rounds, no snapshot would ever be taken again."""
    group = ReplicaGroup(env)
    replica = group.add("a")
    group.run_for(seconds=5)
    replica.connection.on_call = Mock(side_effect=ZeroDivisionError)

    group.run_for(seconds=30)

    [line] = leadership_lines(replica.leadership)
    assert line.startswith("survival mode: ")
    assert "ZeroDivisionError" in line
    assert replica.events.named("survival.begun")
    assert replica.requested_checks[-1] == env.clock.now()


def test_shutdown_cancels_the_term_immediately_and_wakes_a_blocked_call(leader: Replica) -> None:
    woken = Event()

    with leader.leadership.work("c0") as term, term.overtaken.on_cancel(woken.set):
        assert not term.cancellation.is_cancelled
        assert not term.overtaken.is_cancelled

        leader.cancellation.cancel("SIGTERM")

        assert term.cancellation.is_cancelled
        assert term.overtaken.is_cancelled
        assert term.overtaken.reason == "SIGTERM"
        assert woken.wait(timeout=60)


def test_term_reflects_a_concurrent_switch_to_survival_mode(env: FakeEnvironment) -> None:
    """A job that assumed lease mode would not wait for the previous leader."""
    leadership = ReplicaGroup(env).add("a").leadership

    def leads(_: str) -> bool:
        leadership.mode = LeadershipMode.SURVIVAL  # the election thread can do this at any time
        return False

    leadership.leads = leads  # type: ignore[method-assign]

    with leadership.work("prod", is_urgent=True) as term:
        assert term.mode is LeadershipMode.SURVIVAL
        assert term.fencing is None
        assert not term.was_last_leader


def test_api_access_is_required_only_if_leases_are_enabled(tmp_path: Path) -> None:
    def create(section: KubernetesSection | None) -> SoleLeadership | LeaseLeadership:
        return make_leadership(section, ["prod"], fake_context(), check_schedule=print)

    for section in (None, KubernetesSection(kubeconfig=tmp_path / "missing", leases=LeaseSection(enabled=False))):
        assert isinstance(create(section), SoleLeadership)
        assert leadership_lines(create(section)) == ()
    with pytest.raises(ConfigError):
        create(KubernetesSection(kubeconfig=tmp_path / "missing"))
