"""How values become words, which pieces of a sentence are commands, and where restore points lie on the line."""

from __future__ import annotations

from datetime import timedelta

import pytest

from etcd_dr.domain.changes.change_log import ChangeLog
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.web.rendering import format_number, format_optional_duration, split_hint
from etcd_dr.web.timeline import RANGES, build_timeline
from fakes.catalog import snapshot
from fakes.change_log import changes_known, segment
from fakes.clock import MORNING

HOUR = timedelta(hours=1)


def test_commands_are_separate_from_sentences_and_get_the_cluster() -> None:
    text = hint(
        "Take a snapshot:",
        ShellCommand("etcd-dr snapshot save"),
        "Then restart the kubelet (see `etcd-dr doctor`):",
        ShellCommand("timeout 60 systemctl restart kubelet; journalctl -u kubelet -n 50"),
    )

    assert split_hint(text, "prod") == [
        ("Take a snapshot: ", ""),
        ("etcd-dr snapshot save --cluster prod", "command"),
        ("Then restart the kubelet (see `etcd-dr doctor`): ", ""),
        ("timeout 60 systemctl restart kubelet; journalctl -u kubelet -n 50", "command"),
    ]


def test_empty_hint_has_no_parts() -> None:
    assert split_hint("", "prod") == []


def test_what_is_not_known_is_a_dash() -> None:
    """An empty cell would look like a mistake."""
    assert (format_optional_duration(None), format_number(None)) == ("\N{EN DASH}", "\N{EN DASH}")
    assert (format_optional_duration(timedelta(seconds=90)), format_optional_duration(90.0), format_number(0)) == (
        "1m 30s",
        "1m 30s",
        "0",
    )


def test_now_is_on_the_right_and_the_beginning_on_the_left() -> None:
    """Half a day before now is in the middle of a day."""
    points = [snapshot(MORNING - n * 12 * HOUR) for n in (0, 1, 2)]

    line = build_timeline(points, now=MORNING, range_name="24h")

    (lane,) = [lane for lane in line.lanes if lane.marks]
    assert (lane.kind, [mark.x for mark in lane.marks]) == ("intact", [100.0, 50.0, 0.0])


def test_every_kind_has_its_lane() -> None:
    """Shape and place tell what colour repeats; the three levels that count are there even when empty."""
    points = [snapshot(MORNING - n * HOUR, state=state) for n, state in enumerate(("damaged", "unproven", "stored"))]

    line = build_timeline(points, now=MORNING, range_name="24h")

    assert [lane.kind for lane in line.lanes] == ["restorable", "consistent", "intact", "stored", "unproven", "damaged"]
    assert [len(lane.marks) for lane in line.lanes] == [0, 0, 0, 1, 1, 1]


def test_the_range_is_the_shortest_that_has_enough_to_show() -> None:
    """Hourly snapshots fill a day; daily ones a month."""
    hourly = [snapshot(MORNING - n * HOUR) for n in range(100)]
    daily = [snapshot(MORNING - n * 24 * HOUR) for n in range(20)]

    assert build_timeline(hourly, now=MORNING, range_name="").range_name == "24h"
    assert build_timeline(daily, now=MORNING, range_name="nonsense").range_name == "30d"
    assert build_timeline(daily, now=MORNING, range_name="7d").hidden == 12


@pytest.mark.parametrize("range_name", RANGES)
@pytest.mark.parametrize("count", [0, 1, 3])
def test_ticks_are_few_and_within(range_name: str, count: int) -> None:
    """Also for a store that is empty or has just begun, and for a clock that was off."""
    points = [snapshot(MORNING + HOUR - n * HOUR) for n in range(count)]

    line = build_timeline(points, now=MORNING, range_name=range_name)

    assert len(line.ticks) <= 7
    assert all(0 <= tick.x <= 96.1 for tick in line.ticks)
    assert all(0 <= mark.x <= 100 for lane in line.lanes for mark in lane.marks)


def test_time_that_the_log_covers_is_a_bar_with_its_gaps() -> None:
    """A gap of a second is seen, too; what is older than the range is cut off."""
    first, second = snapshot(MORNING - 48 * HOUR), snapshot(MORNING - 12 * HOUR)
    ended = second.taken_at - timedelta(seconds=2)
    log = ChangeLog.of([segment(first, until=ended), segment(second, until=MORNING)])

    line = build_timeline(
        [first, second], now=MORNING, range_name="24h", changes=changes_known(log, first, second, now=MORNING)
    )

    assert [(bar.kind, bar.x, bar.width) for bar in line.bars] == [
        ("covered", 0.0, 50.0),
        ("covered", 50.0, 50.0),
        ("gap", 50.0, 1.2),
    ]
