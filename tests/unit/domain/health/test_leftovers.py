"""Whether the leftover data on a node shows that the cluster has lost its data."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

import pytest

from etcd_dr.domain.health.leftovers import LeftoverRelation, compare_leftovers, format_offers, list_leftovers
from etcd_dr.domain.members.observation import ClockReading
from etcd_dr.domain.nodes.leftover_data import DatabaseOutline, LeftoverData, LeftoverSearch
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.hints import hint_commands
from fakes.host_observations import NOW, data_state, node

HOUR = timedelta(hours=1)
DAY = timedelta(days=1)
MEGABYTE = 1_000_000


def kubernetes(uid: str, *, revision: int, megabytes: int = 3, applied_index: int | None = None) -> DatabaseOutline:
    records = {b"2": b"/registry/ranges/serviceips", b"4": f"/registry/namespaces/kube-system {uid}".encode()}
    return DatabaseOutline(revision, applied_index or revision + 100, megabytes * MEGABYTE, records)


OLD_CLUSTER = kubernetes("old", revision=5_000_000, megabytes=40)
NEW_CLUSTER = kubernetes("new", revision=30_000)
RENAMED = LeftoverData("/var/lib/etcd/member.bak", 50 * MEGABYTE, NOW - 6 * HOUR, True, OLD_CLUSTER)
DAMAGED = replace(RENAMED, outline=None, damage="no valid meta page")


def node_with(*leftovers: LeftoverData, current: DatabaseOutline, age: timedelta | None = 5 * HOUR) -> NodeReport:
    data = data_state(1, created_at=None if age is None else NOW - age)
    return node(1, data=data, leftover_search=LeftoverSearch(leftovers, current))


def relations(*nodes: NodeReport, member_count: int = 1) -> list[LeftoverRelation]:
    return [offer.relation for offer in compare_leftovers(nodes, member_count=member_count, now=NOW)]


@pytest.mark.parametrize(
    "report",
    [
        pytest.param(node_with(RENAMED, current=DatabaseOutline(1)), id="no writes"),
        pytest.param(node_with(RENAMED, current=NEW_CLUSTER), id="Kubernetes has written for hours"),
        pytest.param(node_with(RENAMED, current=kubernetes("new", revision=6_000_000)), id="more revisions, less data"),
        pytest.param(node_with(RENAMED, current=replace(NEW_CLUSTER, oldest_records={})), id="no revision in common"),
        pytest.param(node_with(RENAMED, current=NEW_CLUSTER, age=None), id="file system without creation times"),
        pytest.param(node_with(DAMAGED, current=NEW_CLUSTER), id="renamed because it was damaged"),
        pytest.param(
            node_with(replace(RENAMED, written_at=NOW - 90 * DAY), current=DatabaseOutline(1)),
            id="old backup, no writes",
        ),
    ],
)
def test_data_is_missing_from_a_cluster_that_was_bootstrapped_again(report: NodeReport) -> None:
    assert relations(report) == [LeftoverRelation.MISSING]


@pytest.mark.parametrize(
    "report",
    [
        pytest.param(node_with(RENAMED, current=kubernetes("old", revision=5_100_000)), id="moved to another disk"),
        pytest.param(node_with(RENAMED, current=kubernetes("old", revision=4_000_000)), id="rolled back"),
        pytest.param(
            node_with(DAMAGED, current=kubernetes("old", revision=4_000_000, applied_index=900)), id="restored"
        ),
        pytest.param(node_with(RENAMED, current=NEW_CLUSTER, age=DAY), id="backup from after the cluster's start"),
        pytest.param(
            node_with(replace(RENAMED, written_at=NOW - 9 * DAY), current=NEW_CLUSTER, age=8 * DAY),
            id="established cluster",
        ),
        pytest.param(
            node_with(replace(RENAMED, path="/var/lib/etcd.etcd-dr-r1/member"), current=NEW_CLUSTER),
            id="moved aside by a recovery",
        ),
    ],
)
def test_old_data_next_to_a_healthy_cluster_is_not_reported(report: NodeReport) -> None:
    assert relations(report) == []


@pytest.mark.parametrize(
    ("leftover", "relation"),
    [
        pytest.param(replace(RENAMED, written_at=NOW - 90 * DAY), LeftoverRelation.UNRELATED, id="unused for months"),
        pytest.param(
            replace(RENAMED, outline=kubernetes("old", revision=900, megabytes=1)),
            LeftoverRelation.UNRELATED,
            id="less data",
        ),
        pytest.param(replace(RENAMED, outline=None), LeftoverRelation.UNKNOWN, id="not read"),
    ],
)
def test_doubtful_data_is_offered_without_an_alarm(leftover: LeftoverData, relation: LeftoverRelation) -> None:
    assert relations(node_with(leftover, current=NEW_CLUSTER)) == [relation]


def test_replacing_one_member_does_not_make_the_cluster_new() -> None:
    established = node(2, data=data_state(2, created_at=NOW - 100 * DAY))

    assert relations(node_with(DAMAGED, current=NEW_CLUSTER), established, member_count=3) == []


def test_damaged_directory_raises_no_alarm_if_only_a_minority_was_inspected() -> None:
    assert relations(node_with(DAMAGED, current=NEW_CLUSTER), member_count=3) == [LeftoverRelation.UNKNOWN]


def test_age_is_corrected_for_the_clock_of_the_node() -> None:
    report = replace(node_with(RENAMED, current=NEW_CLUSTER), clock=ClockReading(HOUR.total_seconds(), 0.5))

    [offer] = list_leftovers([report])

    assert offer.data.written_at == NOW - 7 * HOUR


def test_frequent_backups_do_not_displace_a_renamed_directory() -> None:
    backups = [LeftoverData(f"/backup/etcd {number}.db", MEGABYTE, NOW - number * HOUR / 10) for number in range(9)]
    offers = list_leftovers([node_with(RENAMED, *backups, current=NEW_CLUSTER)])

    commands = hint_commands(format_offers(offers, now=NOW))

    assert len(commands) == 6
    assert commands[0] == "etcd-dr restore '/backup/etcd 0.db'"
    assert commands[-1] == f"etcd-dr restore {RENAMED.path}"
