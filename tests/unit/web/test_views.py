"""Formatting of values and hints on the status page, and the layout of the timeline."""

from __future__ import annotations

from datetime import timedelta

import pytest

from etcd_dr.cli.hint_completion import add_cluster_option
from etcd_dr.domain.changes.change_log import ChangeLog
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.web.rendering import format_number, format_optional_duration, split_hint
from etcd_dr.web.timeline import RANGES, build_timeline
from fakes.catalog import snapshot
from fakes.change_log import make_change_log_status, segment
from fakes.clock import START_TIME

HOUR = timedelta(hours=1)


def test_commands_are_separate_from_sentences_and_get_the_cluster() -> None:
    text = hint(
        "Take a snapshot:",
        ShellCommand("etcd-dr snapshot save"),
        "Then restart the kubelet (see `etcd-dr doctor`):",
        ShellCommand("timeout 60 systemctl restart kubelet; journalctl -u kubelet -n 50"),
    )

    assert split_hint(add_cluster_option(text, "prod")) == [
        ("Take a snapshot: ", ""),
        ("etcd-dr snapshot save --cluster prod", "command"),
        ("Then restart the kubelet (see `etcd-dr doctor`): ", ""),
        ("timeout 60 systemctl restart kubelet; journalctl -u kubelet -n 50", "command"),
    ]


def test_empty_hint_has_no_parts() -> None:
    assert split_hint("") == []


def test_unknown_values_are_shown_as_a_dash() -> None:
    """An empty cell would look like a mistake."""
    assert format_optional_duration(None) == "\N{EN DASH}"
    assert format_number(None) == "\N{EN DASH}"
    assert format_optional_duration(timedelta(seconds=90)) == "1 min 30 s"
    assert format_optional_duration(90.0) == "1 min 30 s"
    assert format_number(0) == "0"


def test_timeline_runs_from_the_start_of_the_range_to_now() -> None:
    points = [snapshot(START_TIME - n * 12 * HOUR) for n in (0, 1, 2)]

    timeline = build_timeline(points, now=START_TIME, range_name="24h")

    (lane,) = [lane for lane in timeline.lanes if lane.marks]
    assert lane.kind == "intact"
    assert [mark.x for mark in lane.marks] == [100.0, 50.0, 0.0]


def test_each_verification_state_has_its_own_lane() -> None:
    """Color must not be the only indicator. The three highest levels have a lane even if it is empty."""
    points = [
        snapshot(START_TIME - n * HOUR, state=state) for n, state in enumerate(("damaged", "unverified", "stored"))
    ]

    timeline = build_timeline(points, now=START_TIME, range_name="24h")

    assert [lane.kind for lane in timeline.lanes] == [
        "restorable",
        "consistent",
        "intact",
        "stored",
        "unproven",
        "damaged",
    ]
    assert [len(lane.marks) for lane in timeline.lanes] == [0, 0, 0, 1, 1, 1]


def test_default_range_is_the_shortest_with_enough_snapshots() -> None:
    hourly = [snapshot(START_TIME - n * HOUR) for n in range(100)]
    daily = [snapshot(START_TIME - n * 24 * HOUR) for n in range(20)]

    assert build_timeline(hourly, now=START_TIME, range_name="").range_name == "24h"
    assert build_timeline(daily, now=START_TIME, range_name="nonsense").range_name == "30d"
    assert build_timeline(daily, now=START_TIME, range_name="7d").hidden == 12


@pytest.mark.parametrize("range_name", RANGES)
@pytest.mark.parametrize("count", [0, 1, 3])
def test_timeline_has_at_most_seven_ticks_and_stays_within_bounds(range_name: str, count: int) -> None:
    """The cases include an empty store, a new store, and a snapshot with a future timestamp."""
    points = [snapshot(START_TIME + HOUR - n * HOUR) for n in range(count)]

    timeline = build_timeline(points, now=START_TIME, range_name=range_name)

    assert len(timeline.ticks) <= 7
    assert all(0 <= tick.x <= 96.1 for tick in timeline.ticks)
    assert all(0 <= mark.x <= 100 for lane in timeline.lanes for mark in lane.marks)


def test_change_log_coverage_is_shown_as_bars_with_gaps() -> None:
    """Very short gaps have a minimum width, and coverage before the range is clipped."""
    first = snapshot(START_TIME - 48 * HOUR)
    second = snapshot(START_TIME - 12 * HOUR)
    gap_start = second.taken_at - timedelta(seconds=2)
    log = ChangeLog.of([segment(first, until=gap_start), segment(second, until=START_TIME)])

    timeline = build_timeline(
        [first, second],
        now=START_TIME,
        range_name="24h",
        changes=make_change_log_status(log, first, second, now=START_TIME),
    )

    assert [(bar.kind, bar.x, bar.width) for bar in timeline.bars] == [
        ("covered", 0.0, 50.0),
        ("covered", 50.0, 50.0),
        ("gap", 50.0, 1.2),
    ]
