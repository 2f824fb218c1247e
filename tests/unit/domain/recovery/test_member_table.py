"""Who the members are, which node each of them is on, who votes, and what that means for the quorum."""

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
from etcd_dr.domain.recovery.assessment import (
    AssessmentInput,
    MemberAssessment,
    MemberVerdict,
    NodeInspection,
    QuorumStatus,
    assess_quorum,
)
from etcd_dr.domain.recovery.member_table import MemberTable, build_member_table
from etcd_dr.domain.snapshots.manifest import TopologyMember
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import Failure
from fakes.catalog import catalog_of, snapshot
from fakes.clock import MORNING
from fakes.observations import CLUSTER_ID, healthy, member_id, row

NOBODY = Observation(MORNING, ())
UNREACHABLE: ProbeResult[NodeReport] = ProbeResult.failed(Failure("node.unreachable", "no route"))


def look(
    node: str, *, name: str = "", peer: str = "", member: int | None = None, peek: DatabasePeek | None = None
) -> NodeInspection:
    """Return a look at a node that starts etcd under this name, with this peer host and this member's data."""
    launch = (
        LaunchConfig(name, "/data", (f"https://{peer}.example:2380",) if peer else (), ()) if name or peer else None
    )
    data = DataState("/data", exists=True, has_wal=True, cluster_id=CLUSTER_ID, member_id=member, peek=peek)
    return NodeInspection(node, "", ProbeResult(NodeReport(node, is_running=False, etcd=launch, data=data)))


def stopped(name: str, knows: int, applied: int, *members: Member) -> NodeInspection:
    """Return a stopped node whose database lists m1 up to m`knows`, and has applied so much."""
    listed = {member_id(f"m{n}"): (f"https://m{n}.example:2380",) for n in range(1, knows + 1)}
    return look(
        name, name=name, peer=name, member=member_id(name), peek=DatabasePeek(applied, applied, 2, listed, members)
    )


def table(seen: Observation, *looks: NodeInspection, **more: Any) -> MemberTable:
    return build_member_table(
        AssessmentInput("prod", "local", MORNING, seen, looks, **more), ClusterView.of(seen), cluster_id=CLUSTER_ID
    )


@pytest.mark.parametrize(
    ("looks", "nodes"),
    [
        pytest.param(
            [look("a", name="m1", peer="m2", member=member_id("m1")), look("b", name="m1")],
            ["b", "a"],
            id="a peer URL tells more than name and data",
        ),
        pytest.param(
            [look("a", member=member_id("m2"))], ["", "a"], id="data names the member where nothing else does"
        ),
        pytest.param(
            [
                NodeInspection("m1", "ssh root@10.0.0.1", UNREACHABLE),
                NodeInspection("b", "ssh root@m2.example", UNREACHABLE),
            ],
            ["m1", "b"],
            id="a node that cannot be looked at is known by name or address",
        ),
    ],
)
def test_members_are_found_on_their_nodes(looks: list[NodeInspection], nodes: list[str]) -> None:
    assert [(each.name, each.node) for each in table(healthy(2), *looks).rows] == [("m1", nodes[0]), ("m2", nodes[1])]


def test_each_node_is_used_once_and_the_rest_are_rows() -> None:
    found = table(healthy(1), look("a", name="m1"), look("b", name="m1")).rows

    assert [(each.name, each.node, each.is_voter) for each in found] == [("m1", "a", True), ("m1-b", "b", False)]


def test_newest_manifest_names_the_members_when_nobody_answers() -> None:
    """And a node with our data that the manifest does not know votes: it joined after the snapshot."""
    told = tuple(
        TopologyMember(id=format_etcd_id(m.id), name=m.name, peer_urls=m.peer_urls, client_urls=m.client_urls)
        for m in (row("m1"), row("m2"))
    )
    stored = catalog_of(Snapshot.of(snapshot("2026-08-20 02:00").manifest.replace(topology=told)))

    found = table(NOBODY, look("m1", name="m1"), look("m3", name="m3", member=0x99), catalog=ProbeResult(stored))

    assert [(r.name, r.node) for r in found.rows if r.is_voter] == [("m1", "m1"), ("m2", ""), ("m3", "m3")]
    assert not found.is_live


TWO = stopped("m1", 2, 3000), stopped("m2", 2, 3000)
ONLY_M3 = Observation(MORNING, healthy(3).endpoints[2:])


@pytest.mark.parametrize(
    ("seen", "looks", "voters"),
    [
        pytest.param(NOBODY, [*TWO, stopped("m3", 3, 2500)], "m1 m2", id="a newer database tells who was removed"),
        pytest.param(
            ONLY_M3,
            [*TWO, stopped("m3", 3, 2000)],
            "m1 m2",
            id="a removed member that runs on does not speak for the others",
        ),
        pytest.param(
            NOBODY, [*TWO, stopped("m3", 3, 3001)], "m1 m2 m3", id="the member that joined last is no removed one"
        ),
        pytest.param(
            NOBODY,
            [stopped("m1", 1, 9000), stopped("m2", 3, 3000), stopped("m3", 3, 3000)],
            "m1 m2 m3",
            id="who began anew removes nobody",
        ),
    ],
)
def test_removed_member_has_no_vote(seen: Observation, looks: list[NodeInspection], voters: str) -> None:
    assert [each.name for each in table(seen, *looks).rows if each.is_voter] == voters.split()


def test_newest_database_names_who_was_only_added() -> None:
    """A member that restarts without a majority answers no one, and the added one has no data."""
    launch = LaunchConfig("m2", "/data", ("https://m2.example:2380",), ())
    empty = NodeReport("m2", is_running=False, etcd=launch, data=DataState("/data", exists=False))

    found = table(
        NOBODY,
        stopped("m1", 2, 3000, row("m1"), row("m2", has_started=False)),
        NodeInspection("m2", "", ProbeResult(empty)),
    )

    assert [(r.node, r.member and r.member.name) for r in found.rows if r.is_voter] == [("m1", "m1"), ("m2", "")]


def members(verdicts: str) -> list[MemberAssessment]:
    return [
        MemberAssessment(f"m{n}", f"m{n}", n, verdict != "learner", (), (), MemberVerdict(verdict), ())
        for n, verdict in enumerate(verdicts.split(), start=1)
    ]


QUORUMS = {
    "lost-for-good": [
        "answers wiped",
        "answers damaged foreign",
        "said-lost said-lost unknown",
        "wiped wiped wiped unknown unknown",
        "answers wiped wiped learner learner",
    ],
    "may-return": ["answers down wiped", "said-intact said-intact unknown", "wiped wiped down answers answers"],
    "cannot-tell": ["", "unknown", "answers unknown wiped", "wiped wiped answers unknown answers"],
}


@pytest.mark.parametrize(("quorum", "verdicts"), [(quorum, each) for quorum in QUORUMS for each in QUORUMS[quorum]])
def test_quorum_is_lost_only_where_the_able_and_the_unknown_are_no_majority(quorum: str, verdicts: str) -> None:
    found = assess_quorum(members(verdicts), has_quorum=False, quorum_reason="")

    assert found.quorum == quorum
    assert found.diagnostic_steps or quorum != "cannot-tell"


def test_held_is_what_etcd_says() -> None:
    found = assess_quorum(members("unknown"), has_quorum=True, quorum_reason="a read was answered")

    assert (found.quorum, found.reason) == (QuorumStatus.HELD, "a read was answered")


def test_each_unknown_member_says_what_would_tell() -> None:
    """A node that was reached needs no way to it: what kept its data from being looked at is named instead."""
    problem, (silent, reached) = "there is no manifest etcd.yaml in /m", members("unknown unknown")
    reached = replace(reached, node_state=ProbeResult(NodeReport("m2", unknown_reason=problem)))

    told = assess_quorum([silent, reached], has_quorum=False, quorum_reason="").diagnostic_steps

    assert [sentence.partition(":")[0] for sentence in told] == ["m1", "m2"]
    assert (problem in told[1], "make node" in told[1]) == (True, False)
