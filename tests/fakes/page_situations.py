"""The states of a new installation's cluster `prod` before, during and after an outage, for the status page."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta

from etcd_dr.domain.members.observation import Observation, ProbeResult
from etcd_dr.domain.recovery.execution.status import MonitoredRecovery, MonitoredRecoveryState
from etcd_dr.errors import Failure
from etcd_dr.operator.status import ClusterState
from fakes.observations import with_unreachable, without_quorum
from fakes.status_board import NOW, example_board, example_observation, recent_health_report

RECOVERY_ID = "20260820T031100Z-4f2a"


def healthy_cluster(observation: Observation | None = None) -> ClusterState:
    """Return a cluster with the usual advice of a new installation: it has had no drill and trusts no signer."""
    board, _ = example_board()
    state = board.of("staging")
    return replace(
        state,
        cluster="prod",
        report=recent_health_report(observation or example_observation(), "prod"),
    )


def one_member_down() -> ClusterState:
    return healthy_cluster(with_unreachable(example_observation(), "m3"))


def quorum_lost(voters: int = 3) -> ClusterState:
    unreachable = [f"m{number}" for number in range(2, voters + 1)]
    state = healthy_cluster(without_quorum(with_unreachable(example_observation(voters), *unreachable)))
    return replace(state, failures=1, last_failure=Failure("etcd.no_leader", "no member has a leader"))


def all_members_down() -> ClusterState:
    return healthy_cluster(with_unreachable(example_observation(), "m1", "m2", "m3"))


def store_unreachable(state: ClusterState | None = None) -> ClusterState:
    failure = Failure(
        "store.unreachable",
        "the connection was refused by s3.example.net:443",
        "Check the endpoint and the network path to the store.",
    )
    return replace(state or healthy_cluster(), store_failure=failure, failures=2, last_failure=failure)


def with_recovery(state: ClusterState, recovery_state: MonitoredRecoveryState) -> ClusterState:
    changed_at = NOW - timedelta(seconds=40)
    recovery = MonitoredRecovery(
        RECOVERY_ID, recovery_state, changed_at, by="alice@cp1", step="12-start-m1", detail="etcd exited"
    )
    return replace(state, recovery=ProbeResult(recovery))


SITUATIONS: dict[str, Callable[[], ClusterState]] = {
    "healthy": healthy_cluster,
    "one member down": one_member_down,
    "quorum lost": quorum_lost,
    "all members down": all_members_down,
    "store unreachable": store_unreachable,
    "one member down and store unreachable": lambda: store_unreachable(one_member_down()),
    "quorum lost and store unreachable": lambda: store_unreachable(quorum_lost()),
    "during a restore": lambda: with_recovery(all_members_down(), MonitoredRecoveryState.RUNNING),
    "failed restore": lambda: with_recovery(quorum_lost(), MonitoredRecoveryState.FAILED),
    "after a restore": lambda: with_recovery(healthy_cluster(), MonitoredRecoveryState.FINISHED),
}
