"""Assessments with given verdicts, for unit tests of the planner. Member `cpN` has the ID 0xaN and runs on `nodeN`."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime
from typing import Any, TypeVar

from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.nodes.etcd import DataState, LaunchConfig
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict
from etcd_dr.domain.recovery.inspection.quorum_status import assess_quorum
from etcd_dr.domain.recovery.planning.step_list import StepList
from etcd_dr.domain.recovery.steps import PlanStep

StepT = TypeVar("StepT", bound=PlanStep)
NOW = datetime(2026, 1, 1, tzinfo=UTC)
INTACT_DATA = DataState(
    "/var/lib/etcd", exists=True, has_wal=True, database_bytes=1000, cluster_id=None, member_id=None, created_at=None
)
NO_DATA = DataState.empty("/var/lib/etcd", exists=False)


def member(name: str, verdict: MemberVerdict = MemberVerdict.HEALTHY, **changes: Any) -> MemberAssessment:
    """Return a member on an inspected node. `changes` are fields of `MemberAssessment`."""
    number = int(name.removeprefix("cp"))
    launch = LaunchConfig(name, "/var/lib/etcd", (f"https://{name}:2380",), (f"https://{name}:2379",))
    node = NodeReport(
        name=f"node{number}",
        etcd=launch,
        data=NO_DATA if verdict in (MemberVerdict.WIPED, MemberVerdict.NEVER_STARTED) else INTACT_DATA,
        is_running=verdict.is_reachable,
        writers={"kube-apiserver": True},
        addresses=None,
    )
    default = MemberAssessment(
        name=name,
        node=node.name,
        id=0xA0 + number,
        is_voter=verdict is not MemberVerdict.LEARNER,
        peer_urls=launch.peer_urls,
        client_urls=launch.client_urls,
        endpoint=launch.client_urls[0],
        verdict=verdict,
        evidence=("first observation", "second observation", f"diagnosis of {name}"),
        node_state=ProbeResult(node),
        is_live=verdict.is_reachable,
    )
    return replace(default, **changes)


def with_node(original: MemberAssessment, **changes: Any) -> MemberAssessment:
    """Return the member with changed fields in its `NodeReport`."""
    assert original.node_state.value is not None
    return replace(original, node_state=ProbeResult(replace(original.node_state.value, **changes)))


def with_launch(original: MemberAssessment, **changes: Any) -> MemberAssessment:
    """Return the member with changed fields in its `LaunchConfig`."""
    assert original.launch is not None
    return with_node(original, etcd=replace(original.launch, **changes))


def cluster(*members: MemberAssessment, platform: str = "static-pod", **changes: Any) -> Assessment:
    """Return a kubeadm cluster, which has quorum if any member is healthy. `changes` are fields of `Assessment`."""
    has_quorum = any(m.verdict is MemberVerdict.HEALTHY for m in members)
    status = assess_quorum(members, has_quorum=has_quorum, quorum_reason="etcd confirmed the quorum")
    return replace(
        Assessment("prod", NOW, get_platform(platform), 0xC1, members, status.quorum, status.reason), **changes
    )


def cluster_with_quorum(*others: MemberAssessment, **changes: Any) -> Assessment:
    """Return a cluster that has the healthy members cp1 and cp2 in addition to `others`."""
    return cluster(member("cp1"), member("cp2"), *others, **changes)


def steps_of(plan: StepList, step_type: type[StepT]) -> list[StepT]:
    return [step for step in plan if isinstance(step, step_type)]
