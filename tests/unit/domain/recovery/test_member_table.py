"""Matching members to nodes, identifying the voters and assessing quorum."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from etcd_dr.domain.cluster import Member, format_etcd_id
from etcd_dr.domain.database import DatabasePeek
from etcd_dr.domain.members.cluster_view import ClusterView
from etcd_dr.domain.members.observation import Observation, ProbeResult
from etcd_dr.domain.nodes.etcd import DataState, LaunchConfig
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.recovery.assessment import (
    AssessmentInput,
    MemberAssessment,
    MemberVerdict,
    NodeInspection,
    QuorumStatus,
)
from etcd_dr.domain.recovery.inspection.member_table import MemberTable, build_member_table
from etcd_dr.domain.recovery.inspection.quorum_status import assess_quorum
from etcd_dr.domain.snapshots.manifest import TopologyMember
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import Failure
from fakes.catalog import catalog_of, snapshot
from fakes.clock import START_TIME
from fakes.observations import CLUSTER_ID, healthy, member_id, member_list_entry

NO_RESPONSES = Observation(START_TIME, ())
UNREACHABLE: ProbeResult[NodeReport] = ProbeResult.failed(Failure("node.unreachable", "no route"))


def inspection(
    node: str, *, name: str = "", peer: str = "", member: int | None = None, peek: DatabasePeek | None = None
) -> NodeInspection:
    """Return a node inspection. `name` and the host `peer` are etcd's flags, and `member` is the ID in its data."""
    peer_urls = (f"https://{peer}.example:2380",) if peer else ()
    launch = LaunchConfig(name, "/data", peer_urls, ()) if name or peer else None
    data = DataState(
        "/data", exists=True, has_wal=True, cluster_id=CLUSTER_ID, member_id=member, peek=peek, created_at=None
    )
    return NodeInspection(
        node, "", ProbeResult(NodeReport(node, is_running=False, etcd=launch, data=data, addresses=None))
    )


def stopped_node(
    name: str, *, member_count: int, applied_index: int, members: tuple[Member, ...] = ()
) -> NodeInspection:
    """Return a stopped node whose database lists `member_count` members, starting with m1."""
    peer_urls = {member_id(f"m{n}"): (f"https://m{n}.example:2380",) for n in range(1, member_count + 1)}
    peek = DatabasePeek(applied_index, applied_index, 2, peer_urls, members)
    return inspection(name, name=name, peer=name, member=member_id(name), peek=peek)


def member_table(observation: Observation, *inspections: NodeInspection, **input_fields: Any) -> MemberTable:
    inputs = AssessmentInput("prod", get_platform("local"), START_TIME, observation, inspections, **input_fields)
    return build_member_table(inputs, ClusterView.of(observation), cluster_id=CLUSTER_ID)


@pytest.mark.parametrize(
    ("inspections", "nodes"),
    [
        pytest.param(
            [inspection("a", name="m1", peer="m2", member=member_id("m1")), inspection("b", name="m1")],
            ["b", "a"],
            id="peer URL takes precedence over name and data",
        ),
        pytest.param([inspection("a", member=member_id("m2"))], ["", "a"], id="member ID in the data is the fallback"),
        pytest.param(
            [
                NodeInspection("m1", "ssh root@10.0.0.1", UNREACHABLE),
                NodeInspection("b", "ssh root@m2.example", UNREACHABLE),
            ],
            ["m1", "b"],
            id="unreachable node is matched by name or address",
        ),
    ],
)
def test_matches_members_to_nodes(inspections: list[NodeInspection], nodes: list[str]) -> None:
    assert [(entry.name, entry.node) for entry in member_table(healthy(2), *inspections).rows] == [
        ("m1", nodes[0]),
        ("m2", nodes[1]),
    ]


def test_second_node_with_the_same_member_name_is_listed_as_a_non_voter() -> None:
    entries = member_table(healthy(1), inspection("a", name="m1"), inspection("b", name="m1")).rows

    assert [(entry.name, entry.node, entry.is_voter) for entry in entries] == [("m1", "a", True), ("m1-b", "b", False)]


def test_uses_the_newest_manifest_if_no_member_responds() -> None:
    """m3 has the cluster's data but is not in the manifest, so it counts as a voter that joined later."""
    topology = tuple(
        TopologyMember(
            id=format_etcd_id(member.id), name=member.name, peer_urls=member.peer_urls, client_urls=member.client_urls
        )
        for member in (member_list_entry("m1"), member_list_entry("m2"))
    )
    catalog = catalog_of(Snapshot.of(snapshot("2026-08-20 02:00").manifest.replace(topology=topology)))

    table = member_table(
        NO_RESPONSES,
        inspection("m1", name="m1"),
        inspection("m3", name="m3", member=0x99),
        catalog=ProbeResult(catalog),
    )

    assert [(entry.name, entry.node) for entry in table.rows if entry.is_voter] == [
        ("m1", "m1"),
        ("m2", ""),
        ("m3", "m3"),
    ]
    assert not table.is_live


NODES_WITHOUT_M3 = (
    stopped_node("m1", member_count=2, applied_index=3000),
    stopped_node("m2", member_count=2, applied_index=3000),
)
ONLY_M3 = Observation(START_TIME, healthy(3).endpoints[2:])


@pytest.mark.parametrize(
    ("observation", "inspections", "voters"),
    [
        pytest.param(
            NO_RESPONSES,
            [*NODES_WITHOUT_M3, stopped_node("m3", member_count=3, applied_index=2500)],
            ["m1", "m2"],
            id="newer database shows the removal",
        ),
        pytest.param(
            ONLY_M3,
            [*NODES_WITHOUT_M3, stopped_node("m3", member_count=3, applied_index=2000)],
            ["m1", "m2"],
            id="outdated list of a running removed member is ignored",
        ),
        pytest.param(
            NO_RESPONSES,
            [*NODES_WITHOUT_M3, stopped_node("m3", member_count=3, applied_index=3001)],
            ["m1", "m2", "m3"],
            id="recently added member is not treated as removed",
        ),
        pytest.param(
            NO_RESPONSES,
            [
                stopped_node("m1", member_count=1, applied_index=9000),
                stopped_node("m2", member_count=3, applied_index=3000),
                stopped_node("m3", member_count=3, applied_index=3000),
            ],
            ["m1", "m2", "m3"],
            id="member that was bootstrapped again does not remove the others",
        ),
    ],
)
def test_removed_member_has_no_vote(
    observation: Observation, inspections: list[NodeInspection], voters: list[str]
) -> None:
    table = member_table(observation, *inspections)

    assert [entry.name for entry in table.rows if entry.is_voter] == voters


def test_newest_database_identifies_a_member_that_never_started() -> None:
    """There is no other source: m1 does not respond after a restart without quorum, and m2 has no data."""
    launch = LaunchConfig("m2", "/data", ("https://m2.example:2380",), ())
    empty = NodeReport("m2", is_running=False, etcd=launch, data=DataState.empty("/data", exists=False), addresses=None)

    table = member_table(
        NO_RESPONSES,
        stopped_node(
            "m1",
            member_count=2,
            applied_index=3000,
            members=(member_list_entry("m1"), member_list_entry("m2", has_started=False)),
        ),
        NodeInspection("m2", "", ProbeResult(empty)),
    )

    assert [(entry.node, entry.member and entry.member.name) for entry in table.rows if entry.is_voter] == [
        ("m1", "m1"),
        ("m2", ""),
    ]


def members_with(*verdicts: MemberVerdict) -> list[MemberAssessment]:
    return [
        MemberAssessment(f"m{n}", f"m{n}", n, verdict is not MemberVerdict.LEARNER, (), (), verdict, ())
        for n, verdict in enumerate(verdicts, start=1)
    ]


@pytest.mark.parametrize(
    "verdicts",
    [
        pytest.param([MemberVerdict.ANSWERS, MemberVerdict.WIPED], id="one of two wiped"),
        pytest.param([MemberVerdict.ANSWERS, MemberVerdict.DAMAGED, MemberVerdict.FOREIGN], id="unusable data"),
        pytest.param([MemberVerdict.SAID_LOST, MemberVerdict.SAID_LOST, MemberVerdict.UNKNOWN], id="declared lost"),
        pytest.param([MemberVerdict.WIPED] * 3 + [MemberVerdict.UNKNOWN] * 2, id="three of five wiped"),
        pytest.param(
            [MemberVerdict.ANSWERS] + [MemberVerdict.WIPED] * 2 + [MemberVerdict.LEARNER] * 2,
            id="learners do not count",
        ),
    ],
)
def test_quorum_is_permanently_lost_if_no_majority_can_have_data(verdicts: list[MemberVerdict]) -> None:
    result = assess_quorum(members_with(*verdicts), has_quorum=False, quorum_reason="")

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD


@pytest.mark.parametrize(
    "verdicts",
    [
        pytest.param([MemberVerdict.ANSWERS, MemberVerdict.DOWN, MemberVerdict.WIPED], id="two of three"),
        pytest.param(
            [MemberVerdict.SAID_INTACT, MemberVerdict.SAID_INTACT, MemberVerdict.UNKNOWN], id="declared intact"
        ),
        pytest.param(
            [
                MemberVerdict.WIPED,
                MemberVerdict.WIPED,
                MemberVerdict.DOWN,
                MemberVerdict.ANSWERS,
                MemberVerdict.ANSWERS,
            ],
            id="three of five",
        ),
    ],
)
def test_quorum_may_return_if_a_majority_has_data(verdicts: list[MemberVerdict]) -> None:
    result = assess_quorum(members_with(*verdicts), has_quorum=False, quorum_reason="")

    assert result.quorum is QuorumStatus.MAY_RETURN


@pytest.mark.parametrize(
    "verdicts",
    [
        pytest.param([], id="no members"),
        pytest.param([MemberVerdict.UNKNOWN], id="one member"),
        pytest.param([MemberVerdict.ANSWERS, MemberVerdict.UNKNOWN, MemberVerdict.WIPED], id="three members"),
        pytest.param(
            [
                MemberVerdict.WIPED,
                MemberVerdict.WIPED,
                MemberVerdict.ANSWERS,
                MemberVerdict.UNKNOWN,
                MemberVerdict.ANSWERS,
            ],
            id="five members",
        ),
    ],
)
def test_quorum_is_undetermined_if_it_depends_on_an_unknown_member(verdicts: list[MemberVerdict]) -> None:
    result = assess_quorum(members_with(*verdicts), has_quorum=False, quorum_reason="")

    assert result.quorum is QuorumStatus.CANNOT_TELL
    assert result.diagnostic_steps


def test_quorum_reported_by_etcd_overrides_the_member_verdicts() -> None:
    result = assess_quorum(members_with(MemberVerdict.UNKNOWN), has_quorum=True, quorum_reason="a read succeeded")

    assert result.quorum is QuorumStatus.HELD
    assert result.reason == "a read succeeded"


def test_each_unknown_member_gets_a_diagnostic_step() -> None:
    """For a reachable node, the step explains why its data could not be inspected."""
    problem = "there is no manifest etcd.yaml in /m"
    unreachable, reachable = members_with(MemberVerdict.UNKNOWN, MemberVerdict.UNKNOWN)
    reachable = replace(reachable, node_state=ProbeResult(NodeReport("m2", unknown_reason=problem, addresses=None)))

    steps = assess_quorum([unreachable, reachable], has_quorum=False, quorum_reason="").diagnostic_steps

    assert [step.partition(":")[0] for step in steps] == ["m1", "m2"]
    assert problem in steps[1]
    assert "so that it can be inspected" in steps[0]
    assert "so that it can be inspected" not in steps[1]
