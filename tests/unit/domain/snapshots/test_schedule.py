"""Schedules and their triggers: cron semantics, daylight saving time (DST), missed slots, jitter and retries."""

from __future__ import annotations

import itertools
from datetime import UTC, datetime, timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_dr.domain.snapshots.schedule import CronSchedule, next_run, retry_delay
from etcd_dr.operator.scheduler import CronSlotTrigger, StaggeredTrigger
from fakes.catalog import utc_time

MINUTE = timedelta(minutes=1)


def schedule(fields: str, zone: str = "UTC", jitter: int = 0, name: str = "prod") -> CronSchedule:
    return CronSchedule(fields=fields, time_zone=zone, name=name, jitter=jitter * MINUTE)


def fire_times(trigger: CronSlotTrigger | StaggeredTrigger, start: datetime, count: int) -> list[datetime]:
    fired: list[datetime] = []
    for _ in range(count):
        fired.append(trigger.get_next_fire_time(fired[-1] if fired else None, fired[-1] if fired else start))
    return fired


HOURLY = schedule("0 * * * *")
NIGHTLY = schedule("30 2 * * *", "Europe/Berlin")
MONDAY = "2026-11-16 12:00"


@pytest.mark.parametrize(
    ("cron", "start", "slots"),
    [
        pytest.param(
            schedule("0 0 * * 0"),
            MONDAY,
            ["2026-11-22 00:00", "2026-11-29 00:00"],
            id="0 is Sunday, unlike in APScheduler",
        ),
        pytest.param(schedule("0 0 * * 7"), MONDAY, ["2026-11-22 00:00", "2026-11-29 00:00"], id="7 is also Sunday"),
        pytest.param(
            schedule("0 0 * * 1-5"),
            MONDAY,
            ["2026-11-17 00:00", "2026-11-18 00:00", "2026-11-19 00:00", "2026-11-20 00:00", "2026-11-23 00:00"],
            id="working days",
        ),
        pytest.param(
            schedule("0 0 20 * 0"),
            MONDAY,
            ["2026-11-20 00:00", "2026-11-22 00:00", "2026-11-29 00:00"],
            id="day of the month or of the week",
        ),
        pytest.param(
            NIGHTLY,
            "2026-10-24 12:00",
            ["2026-10-25 00:30", "2026-10-26 01:30", "2026-10-27 01:30"],
            id="time that repeats in autumn fires once",
        ),
        pytest.param(
            NIGHTLY,
            "2026-03-28 12:00",
            ["2026-03-29 01:00", "2026-03-30 00:30"],
            id="time that is skipped in spring still fires",
        ),
        pytest.param(
            schedule("*/30 * * * *", "Europe/Berlin"),
            "2026-10-24 23:20",
            [
                "2026-10-24 23:30",
                "2026-10-25 00:00",
                "2026-10-25 00:30",
                "2026-10-25 01:00",
                "2026-10-25 01:30",
                "2026-10-25 02:00",
            ],
            id="wildcard fires in both repeated hours",
        ),
    ],
)
def test_slots_in_utc(cron: CronSchedule, start: str, slots: list[str]) -> None:
    expected = [utc_time(slot) for slot in slots]

    assert [cron.next_after(time) for time in (utc_time(start), *expected[:-1])] == expected
    assert fire_times(CronSlotTrigger(cron), utc_time(start), len(expected)) == expected


@given(st.datetimes(min_value=datetime(2026, 1, 1), max_value=datetime(2027, 1, 1), timezones=st.just(UTC)))
def test_previous_and_next_slots_are_adjacent(now: datetime) -> None:
    quarter = schedule("*/15 1-4 * * *", "Europe/Berlin")

    last = quarter.last_at_or_before(now)

    assert last <= now < quarter.next_after(now)
    assert quarter.next_after(last) == quarter.next_after(now)


@pytest.mark.parametrize(
    ("cron", "near"),
    [
        (NIGHTLY, "2026-10-24 22:00"),
        (NIGHTLY, "2026-03-28 22:00"),
        (schedule("30 1 * * *", "America/New_York"), "2026-11-01 04:00"),
        (schedule("30 2 * * *", "Africa/Casablanca"), "2026-02-14 23:00"),
        (schedule("*/10 * * * *", "Australia/Lord_Howe"), "2026-04-04 13:00"),
    ],
)
def test_slots_are_adjacent_across_dst_changes(cron: CronSchedule, near: str) -> None:
    for now in (utc_time(near) + timedelta(minutes=5 * n, seconds=13) for n in range(84)):
        last = cron.last_at_or_before(now)
        assert last <= now < cron.next_after(now) == cron.next_after(last)


@pytest.mark.parametrize(
    ("newest", "slot", "is_due"),
    [
        pytest.param(utc_time("2026-11-22 03:00:20"), "2026-11-22 04:00", False, id="a fulfilled slot is not repeated"),
        pytest.param(
            utc_time("2026-11-21 22:00:05"), "2026-11-22 03:00", True, id="missed slots cause one catch-up run"
        ),
        pytest.param(None, "2026-11-22 03:00", True, id="an empty store is due immediately"),
        pytest.param(
            utc_time("2031-01-01"), "2026-11-22 04:00", False, id="a future snapshot does not block the next slot"
        ),
    ],
)
def test_next_run_at_ten_past_three(newest: datetime | None, slot: str, is_due: bool) -> None:
    run = next_run(HOURLY, newest_taken_at=newest, now=utc_time("2026-11-22 03:10"))

    assert run.slot == utc_time(slot)
    assert run.is_due(utc_time("2026-11-22 03:10")) == is_due


def test_fulfilled_slot_is_not_repeated_when_dst_ends() -> None:
    """During the second 2:00 to 2:30, a comparison of local times would treat the 2:30 slot as upcoming."""
    check_times = [utc_time("2026-10-25 00:31") + minute * MINUTE for minute in range(0, 90, 7)]

    slots = {next_run(NIGHTLY, newest_taken_at=utc_time("2026-10-25 00:30:20"), now=now).slot for now in check_times}

    assert slots == {utc_time("2026-10-26 01:30")}


def test_jitter_is_bounded_stable_and_different_per_cluster() -> None:
    slot = utc_time("2026-11-22 03:00")
    *delays, again = (schedule("0 * * * *", jitter=5, name=f"c{n}").start_of(slot) - slot for n in (*range(50), 7))

    assert all(timedelta(0) <= delay < 5 * MINUTE for delay in delays)
    assert len(set(delays)) == 50
    assert again == delays[7]


def test_longest_gap_of_working_days_is_the_weekend() -> None:
    assert schedule("0 3 * * 1-5").longest_gap(utc_time(MONDAY)) == timedelta(days=3)


def test_retries_double_and_stay_below_half_a_gap() -> None:
    """A daily snapshot is retried within minutes, and retries of a frequent schedule do not overlap the next slot."""
    daily = [retry_delay(failures=n, gap=timedelta(days=1)) for n in range(1, 8)]

    assert daily[:4] == [timedelta(minutes=m) for m in (1, 2, 4, 8)]
    assert daily[-1] == timedelta(minutes=15)
    assert retry_delay(failures=9, gap=timedelta(minutes=2)) == timedelta(minutes=1)


def test_every_slot_fires_once_with_a_jitter_of_almost_the_interval() -> None:
    cron = schedule("*/10 * * * *", jitter=9)

    fired = fire_times(CronSlotTrigger(cron), utc_time(MONDAY), 50)

    slots = [cron.last_at_or_before(time) for time in fired]
    assert fired == [cron.start_of(slot) for slot in slots]
    assert {later - earlier for earlier, later in itertools.pairwise(slots)} == {10 * MINUTE}


def test_staggers_many_clusters_over_the_period() -> None:
    """No tenth of the period contains more than a fifth of the clusters."""
    start = datetime(2026, 11, 18, tzinfo=UTC)
    period = timedelta(seconds=30)

    first = [StaggeredTrigger(period, name=f"c{n}/health").get_next_fire_time(None, start) for n in range(50)]

    tenths = [int((fire_time - start) / period * 10) for fire_time in first]
    assert all(start < fire_time <= start + period for fire_time in first)
    assert max(tenths.count(tenth) for tenth in range(10)) <= 10


def test_staggered_trigger_fires_once_per_period_and_keeps_its_offset() -> None:
    trigger = StaggeredTrigger(timedelta(seconds=30), name="prod/health")
    start = datetime(2026, 11, 18, 3, 0, 7, 123456, tzinfo=UTC)

    fired = fire_times(trigger, start, 50)
    restarted = fire_times(trigger, start + timedelta(seconds=600), 1)

    assert [later - earlier for earlier, later in itertools.pairwise(fired)] == [timedelta(seconds=30)] * 49
    assert restarted[0] in fired


def test_triggers_skip_missed_runs() -> None:
    """Otherwise, a clock jump from 1970 to today would make APScheduler enumerate half a century of runs."""
    staggered = StaggeredTrigger(timedelta(seconds=30), name="prod/health")
    cron = CronSlotTrigger(CronSchedule("0 * * * *", "UTC", "prod"))
    long_ago = datetime(1970, 1, 2, tzinfo=UTC)
    now = datetime(2026, 11, 18, 3, 5, tzinfo=UTC)

    next_times = [trigger.get_next_fire_time(long_ago, now) for trigger in (staggered, cron)]

    assert now < next_times[0] <= now + timedelta(seconds=30)
    assert next_times[1] == datetime(2026, 11, 18, 4, tzinfo=UTC)


@pytest.mark.parametrize("day", range(7))
def test_longest_gap_of_a_frequent_schedule_includes_the_weekend(day: int) -> None:
    gap = schedule("*/5 * * * 1-5").longest_gap(utc_time(MONDAY) + timedelta(days=day))

    assert gap == timedelta(days=2, minutes=5)
