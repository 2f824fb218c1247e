"""The schedule has cron's meaning, survives clock changes, and takes its state from the store; so do its triggers."""

from __future__ import annotations

import itertools
from datetime import UTC, datetime, timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_dr.domain.snapshots.schedule import CronSchedule, next_run, retry_delay
from etcd_dr.operator.scheduler import CronSlotTrigger, StaggeredTrigger
from fakes.catalog import moment

MINUTE = timedelta(minutes=1)


def at(text: str) -> datetime:
    return moment(f"2026-{text}")


def schedule(fields: str, zone: str = "UTC", jitter: int = 0, name: str = "prod") -> CronSchedule:
    return CronSchedule(fields=fields, time_zone=zone, name=name, jitter=jitter * MINUTE)


def fire_times(trigger: CronSlotTrigger | StaggeredTrigger, start: datetime, count: int) -> list[datetime]:
    fired: list[datetime] = []
    for _ in range(count):
        fired.append(trigger.get_next_fire_time(fired[-1] if fired else None, fired[-1] if fired else start))
    return fired


HOURLY, NIGHTLY = schedule("0 * * * *"), schedule("30 2 * * *", "Europe/Berlin")
MONDAY = "11-16T12:00"


@pytest.mark.parametrize(
    ("cron", "start", "slots"),
    [
        pytest.param(
            schedule("0 0 * * 0"),
            MONDAY,
            "11-22T00:00 11-29T00:00",
            id="0 is Sunday, which APScheduler takes for Monday",
        ),
        pytest.param(schedule("0 0 * * 7"), MONDAY, "11-22T00:00 11-29T00:00", id="so is 7"),
        pytest.param(
            schedule("0 0 * * 1-5"),
            MONDAY,
            "11-17T00:00 11-18T00:00 11-19T00:00 11-20T00:00 11-23T00:00",
            id="working days",
        ),
        pytest.param(
            schedule("0 0 20 * 0"), MONDAY, "11-20T00:00 11-22T00:00 11-29T00:00", id="day of the month or of the week"
        ),
        pytest.param(
            NIGHTLY,
            "10-24T12:00",
            "10-25T00:30 10-26T01:30 10-27T01:30",
            id="one that comes twice in autumn fires once",
        ),
        pytest.param(NIGHTLY, "03-28T12:00", "03-29T01:00 03-30T00:30", id="one that is skipped in spring fires"),
        pytest.param(
            schedule("*/30 * * * *", "Europe/Berlin"),
            "10-24T23:20",
            "10-24T23:30 10-25T00:00 10-25T00:30 10-25T01:00 10-25T01:30 10-25T02:00",
            id="wildcards run through both hours",
        ),
    ],
)
def test_slots_in_utc(cron: CronSchedule, start: str, slots: str) -> None:
    expected = [at(slot) for slot in slots.split()]

    assert [cron.next_after(each) for each in (at(start), *expected[:-1])] == expected
    assert fire_times(CronSlotTrigger(cron), at(start), len(expected)) == expected


@given(st.datetimes(min_value=datetime(2026, 1, 1), max_value=datetime(2027, 1, 1), timezones=st.just(UTC)))
def test_the_last_slot_and_the_next_slot_are_neighbours(moment: datetime) -> None:
    """Looking back and looking ahead agree at every moment of a year, both clock changes included."""
    quarter = schedule("*/15 1-4 * * *", "Europe/Berlin")

    last = quarter.last_at_or_before(moment)

    assert last <= moment < quarter.next_after(moment)
    assert quarter.next_after(last) == quarter.next_after(moment)


@pytest.mark.parametrize(
    ("cron", "near"),
    [
        (NIGHTLY, "10-24T22:00"),
        (NIGHTLY, "03-28T22:00"),
        (schedule("30 1 * * *", "America/New_York"), "11-01T04:00"),
        (schedule("30 2 * * *", "Africa/Casablanca"), "02-14T23:00"),
        (schedule("*/10 * * * *", "Australia/Lord_Howe"), "04-04T13:00"),
    ],
)
def test_slots_are_neighbours_over_every_change_of_the_clock(cron: CronSchedule, near: str) -> None:
    for now in (at(near) + timedelta(minutes=5 * n, seconds=13) for n in range(84)):
        last = cron.last_at_or_before(now)
        assert last <= now < cron.next_after(now) == cron.next_after(last)


@pytest.mark.parametrize(
    ("newest", "slot", "is_due"),
    [
        pytest.param(at("11-22T03:00:20"), "11-22T04:00", False, id="a fulfilled slot is not repeated"),
        pytest.param(at("11-21T22:00:05"), "11-22T03:00", True, id="missed slots are made up for once"),
        pytest.param(None, "11-22T03:00", True, id="an empty store is due at once"),
        pytest.param(moment("2031-01-01"), "11-22T04:00", False, id="a snapshot from the future stops nothing"),
    ],
)
def test_next_run_at_ten_past_three(newest: datetime | None, slot: str, is_due: bool) -> None:
    run = next_run(HOURLY, newest_taken_at=newest, now=at("11-22T03:10"))

    assert (run.slot, run.is_due(at("11-22T03:10"))) == (at(slot), is_due)


def test_fulfilled_slot_is_not_repeated_in_the_hour_that_comes_twice() -> None:
    """A look between 2:00 and 2:30 of the second time would find the first 2:30 still to come, and due."""
    looks = [at("10-25T00:31") + minute * MINUTE for minute in range(0, 90, 7)]

    slots = {next_run(NIGHTLY, newest_taken_at=at("10-25T00:30:20"), now=now).slot for now in looks}

    assert slots == {at("10-26T01:30")}


def test_jitter_is_bounded_stable_and_different_per_cluster() -> None:
    slot = at("11-22T03:00")
    *delays, again = (schedule("0 * * * *", jitter=5, name=f"c{n}").start_of(slot) - slot for n in (*range(50), 7))

    assert all(timedelta(0) <= delay < 5 * MINUTE for delay in delays)
    assert (len(set(delays)), again) == (50, delays[7])


def test_longest_gap_of_working_days_is_the_weekend() -> None:
    assert schedule("0 3 * * 1-5").longest_gap(at(MONDAY)) == timedelta(days=3)


def test_retries_double_and_stay_below_half_a_gap() -> None:
    """A daily snapshot that fails is tried again within minutes, a minutely one does not pile up."""
    daily = [retry_delay(failures=n, gap=timedelta(days=1)) for n in range(1, 8)]

    assert daily[:4] == [timedelta(minutes=m) for m in (1, 2, 4, 8)]
    assert daily[-1] == timedelta(minutes=15)
    assert retry_delay(failures=9, gap=timedelta(minutes=2)) == timedelta(minutes=1)


def test_every_slot_fires_once_with_a_jitter_that_reaches_into_the_next() -> None:
    cron = schedule("*/10 * * * *", jitter=9)

    fired = fire_times(CronSlotTrigger(cron), at(MONDAY), 50)

    slots = [cron.last_at_or_before(each) for each in fired]
    assert fired == [cron.start_of(slot) for slot in slots]
    assert {later - earlier for earlier, later in itertools.pairwise(slots)} == {10 * MINUTE}


def test_rounds_of_many_clusters_are_spread_over_the_period() -> None:
    """Fifty clusters are looked at evenly, not at one instant; no tenth of the period has more than a fifth of them."""
    start, period = datetime(2026, 11, 18, tzinfo=UTC), timedelta(seconds=30)

    first = [StaggeredTrigger(period, name=f"c{n}/health").get_next_fire_time(None, start) for n in range(50)]

    tenths = [int((moment - start) / period * 10) for moment in first]
    assert all(start < moment <= start + period for moment in first)
    assert max(tenths.count(tenth) for tenth in range(10)) <= 10


def test_round_comes_once_in_each_period_also_after_a_first_look_out_of_turn() -> None:
    """And at the same place after a restart."""
    trigger = StaggeredTrigger(timedelta(seconds=30), name="prod/health")
    start = datetime(2026, 11, 18, 3, 0, 7, 123456, tzinfo=UTC)

    fired = fire_times(trigger, start, 50)
    restarted = fire_times(trigger, start + timedelta(seconds=600), 1)

    assert [later - earlier for earlier, later in itertools.pairwise(fired)] == [timedelta(seconds=30)] * 49
    assert restarted[0] in fired


def test_nothing_that_was_missed_is_worked_off() -> None:
    """A clock that jumps from 1970 to now would make APScheduler list every round of half a century."""
    steady = StaggeredTrigger(timedelta(seconds=30), name="prod/health")
    cron = CronSlotTrigger(CronSchedule("0 * * * *", "UTC", "prod"))
    long_ago, now = datetime(1970, 1, 2, tzinfo=UTC), datetime(2026, 11, 18, 3, 5, tzinfo=UTC)

    moments = [trigger.get_next_fire_time(long_ago, now) for trigger in (steady, cron)]

    assert now < moments[0] <= now + timedelta(seconds=30)
    assert moments[1] == datetime(2026, 11, 18, 4, tzinfo=UTC)
