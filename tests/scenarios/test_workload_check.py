"""The check of the workloads: which recoveries it follows, which pods count, and how long it waits."""

from __future__ import annotations

import math
from dataclasses import dataclass, replace
from datetime import timedelta

import pytest

from builders.planning import PlanningHarness
from builders.recovery import RecoveryHarness
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.workloads.availability import WorkloadAvailability
from etcd_dr.domain.workloads.uptime import MAX_UPTIME_WAIT_SECONDS, MIN_UPTIME_SECONDS
from etcd_dr.workflows.recovery.applications import observer
from etcd_dr.workflows.recovery.applications.check import await_workloads, check_workloads
from etcd_dr.workflows.recovery.execution.run import RecoveryOutcome
from etcd_dr.workflows.recovery.steps.execution import RecoveryLimits
from fakes.workload_cluster import FakeWorkloadCluster
from unit.domain.talos.talos_nodes import assess_nodes, failed_node, node, plan_for

DEADLINE_SECONDS = RecoveryLimits().workloads_deadline
INTERVAL_SECONDS = 2


@pytest.mark.parametrize(
    ("failure", "members", "method", "is_checked"),
    [
        ("stop", ("cp1", "cp2", "cp3"), RecoveryMethod.START, True),
        ("stop", ("cp1", "cp2"), RecoveryMethod.START, True),
        ("wipe", ("cp1", "cp2"), RecoveryMethod.REBUILD, True),
        ("stop", ("cp2",), RecoveryMethod.START, False),
        ("wipe", ("cp2",), RecoveryMethod.REPLACE, False),
    ],
)
def test_workloads_are_checked_if_kubernetes_was_interrupted(
    planning: PlanningHarness, failure: str, members: tuple[str, ...], method: RecoveryMethod, is_checked: bool
) -> None:
    planning.save_snapshot()
    getattr(planning, failure)(*members)

    plan = planning.plan()

    assert (plan.method, plan.checks_current_workloads) == (method, is_checked)


def test_workloads_are_checked_after_an_alarm_although_the_cluster_had_quorum(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.cluster.raise_alarm("cp2", "NOSPACE")

    assert planning.plan().checks_current_workloads


def test_workloads_are_checked_on_talos_although_no_api_server_is_known() -> None:
    plan = plan_for(assess_nodes(failed_node(1), node(2), node(3)))

    assert (plan.method, plan.checks_current_workloads) == (RecoveryMethod.REBUILD, True)


def test_etcd_without_kubernetes_has_no_workloads(planning: PlanningHarness) -> None:
    planning.set_platform("pods")
    planning.stop("cp1", "cp2", "cp3")

    assert not planning.plan().checks_current_workloads


@dataclass
class Rebuilt:
    """A finished rebuild. The kubelets have had time to read their pods."""

    outcome: RecoveryOutcome
    cluster: FakeWorkloadCluster
    waited_seconds: float = 0.0

    def wait(self) -> WorkloadAvailability:
        started_at = self.cluster.clock.monotonic()
        report = await_workloads(self.outcome, kubeconfig=None).report
        self.waited_seconds = self.cluster.clock.monotonic() - started_at
        times = ("recovery_seconds", "kubernetes_seconds", "ended_at")
        assert all(getattr(report, name) == getattr(self.outcome.report, name) for name in times)
        return report.availability

    def status(self) -> WorkloadAvailability:
        return check_workloads(self.outcome, self.outcome.ports, kubeconfig=None)


@pytest.fixture
def rebuilt(recovery: RecoveryHarness) -> Rebuilt:
    recovery.plan = recovery.rebuild_plan()
    outcome = recovery.run()
    recovery.clock.advance(60)
    cluster = FakeWorkloadCluster(recovery.clock, recovered_revision=outcome.report.verification["current_revision"])
    return Rebuilt(replace(outcome, ports=replace(outcome.ports, workloads=lambda _: cluster)), cluster)


SKEWS = pytest.mark.parametrize("skew_minutes", [-60, 0, 60])


@SKEWS
def test_pods_that_kept_running_count_at_once(rebuilt: Rebuilt, skew_minutes: int) -> None:
    rebuilt.cluster.skew = timedelta(minutes=skew_minutes)
    rebuilt.cluster.add_pod("web", starts_in=-100)
    rebuilt.cluster.mark_recovery()

    assert rebuilt.wait().summary == rebuilt.status().summary == "1 of 1 is available"
    assert rebuilt.waited_seconds == INTERVAL_SECONDS


@SKEWS
def test_new_pod_counts_after_it_has_stayed_up(rebuilt: Rebuilt, skew_minutes: int) -> None:
    rebuilt.cluster.skew = timedelta(minutes=skew_minutes)
    rebuilt.cluster.mark_recovery()
    rebuilt.cluster.clock.advance(3)  # The pod starts between two heartbeats.
    rebuilt.cluster.add_pod("web", starts_in=0)

    [early] = rebuilt.status().missing
    availability = rebuilt.wait()

    assert (early.state, early.reason) == ("unknown", "pod web-0 has just started, and counts after 30 s")
    assert availability.summary == rebuilt.status().summary == "1 of 1 is available"
    assert MIN_UPTIME_SECONDS <= rebuilt.waited_seconds <= MAX_UPTIME_WAIT_SECONDS


@pytest.mark.parametrize("lifetime", [5, 15, 29])
def test_container_that_keeps_exiting_never_counts(rebuilt: Rebuilt, lifetime: int) -> None:
    rebuilt.cluster.add_pod("web")
    rebuilt.cluster.mark_recovery()
    rebuilt.cluster.add_pod("api", starts_in=0, lifetime=lifetime)

    [missing] = rebuilt.wait().missing
    later = []
    for _ in range(40):
        rebuilt.cluster.clock.advance(1)
        later += rebuilt.status().missing

    assert (missing.name, missing.state) == ("api", "unavailable")
    assert [(workload.name, workload.state) for workload in later] == [("api", "unavailable")] * 40
    assert any("after exit code 1" in workload.reason for workload in later)
    assert rebuilt.waited_seconds <= DEADLINE_SECONDS + MAX_UPTIME_WAIT_SECONDS + INTERVAL_SECONDS


def test_pod_that_starts_just_before_the_deadline_gets_its_time(rebuilt: Rebuilt) -> None:
    rebuilt.cluster.mark_recovery()
    rebuilt.cluster.add_pod("web", starts_in=DEADLINE_SECONDS - 1)

    assert rebuilt.wait().is_complete


def test_pod_on_a_dead_machine_never_counts_although_it_is_shown_as_running(rebuilt: Rebuilt) -> None:
    rebuilt.cluster.add_pod("web", "w2")
    rebuilt.cluster.mark_recovery()
    rebuilt.cluster.dead = {"w2"}

    [early] = rebuilt.status().missing
    [final] = rebuilt.wait().missing

    assert (early.state, final.state) == ("unknown", "unavailable")
    assert "delete node w2" in final.next_step
    assert rebuilt.waited_seconds == DEADLINE_SECONDS


def test_check_waits_for_the_replacement_of_a_released_pod(rebuilt: Rebuilt) -> None:
    stranded = rebuilt.cluster.add_pod("web", "w2", starts_in=math.inf)
    rebuilt.cluster.mark_recovery()
    rebuilt.cluster.dead = {"w2"}
    rebuilt.cluster.add_pod("web", "w1", starts_in=20)
    rebuilt.cluster.pods.remove(stranded)

    assert rebuilt.wait().summary == "1 of 1 is available"


@pytest.mark.parametrize(("is_compacted", "seconds"), [(False, INTERVAL_SECONDS), (True, DEADLINE_SECONDS)])
def test_workload_that_was_already_broken_is_reported_but_not_awaited(
    rebuilt: Rebuilt, is_compacted: bool, seconds: float
) -> None:
    rebuilt.cluster.add_pod("broken", starts_in=math.inf)
    rebuilt.cluster.mark_recovery()
    rebuilt.cluster.is_compacted = is_compacted

    [missing] = rebuilt.wait().missing

    assert missing.state == "unavailable"
    assert ("before the recovery" in missing.reason) is not is_compacted
    assert rebuilt.waited_seconds == seconds


def test_large_cluster_lists_the_pods_of_the_workloads_that_have_changed(
    rebuilt: Rebuilt, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(observer, "_MAX_POD_LISTS", 1)
    for app in "abc":
        rebuilt.cluster.add_pod(app)
    rebuilt.cluster.mark_recovery()
    rebuilt.cluster.add_pod("z", starts_in=0, lifetime=15)

    assert [workload.name for workload in rebuilt.wait().missing] == ["z"]


def test_workload_whose_pods_are_not_listed_must_stay_ready_too(
    rebuilt: Rebuilt, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(observer, "_MAX_POD_LISTS", 0)
    rebuilt.cluster.mark_recovery()
    rebuilt.cluster.add_pod("api", starts_in=1, lifetime=15)

    assert not rebuilt.wait().is_complete
