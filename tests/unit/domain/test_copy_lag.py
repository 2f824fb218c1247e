"""The lag of one store behind the other stores of its cluster."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from etcd_dr.domain.copies.lag import StoreCondition, measure_copy_lag
from etcd_dr.domain.snapshots.snapshot import DataPresence, Snapshot
from etcd_dr.errors import Failure
from fakes.catalog import catalog_of, snapshot

NOW = datetime(2026, 8, 20, 12, tzinfo=UTC)
HOUR = timedelta(hours=1)
OLD, MIDDLE, NEW = (snapshot(NOW - hours * HOUR) for hours in (3, 2, 1))
UNREACHABLE = Failure("store.unreachable", "connection refused")


def store(name: str, *snapshots: Snapshot) -> StoreCondition:
    return StoreCondition(name, catalog_of(*snapshots))


@pytest.mark.parametrize(
    ("copy", "hours"),
    [
        pytest.param(store("copy", OLD, MIDDLE, NEW), 0, id="identical"),
        pytest.param(store("copy", NEW), 0, id="older snapshots pruned"),
        pytest.param(store("copy", OLD), 2, id="two snapshots missing"),
        pytest.param(store("copy", MIDDLE, replace(NEW, data=DataPresence.MISSING)), 1, id="newest damaged"),
        pytest.param(replace(store("copy", MIDDLE), expired_ids=frozenset({str(NEW.id)})), 0, id="newest deleted"),
        pytest.param(replace(store("copy", NEW), read_failure=UNREACHABLE), 0, id="unreachable but caught up"),
        pytest.param(StoreCondition("copy", read_failure=UNREACHABLE), 3, id="never read"),
    ],
)
def test_lag_is_the_age_of_the_first_missed_snapshot(copy: StoreCondition, hours: int) -> None:
    assert measure_copy_lag(copy, [store("main", OLD, MIDDLE, NEW), copy], now=NOW) == hours * HOUR


def test_lag_keeps_growing_after_the_source_prunes_the_first_missed_snapshot() -> None:
    assert measure_copy_lag(store("copy", OLD), [store("main", NEW)], now=NOW, interval=HOUR) == 2 * HOUR


def test_store_that_was_never_read_lags_even_if_there_are_no_snapshots() -> None:
    assert measure_copy_lag(StoreCondition("copy"), [store("main")], now=NOW, monitored_since=NOW - HOUR) == HOUR


@pytest.mark.parametrize(("failure", "minutes"), [(None, 15), (UNREACHABLE, 20)])
def test_change_log_lag_grows_with_time_only_for_a_failing_store(failure: Failure | None, minutes: int) -> None:
    main = replace(store("main", NEW), changes_until=NOW - timedelta(minutes=5))
    copy = replace(store("copy", NEW), changes_until=NOW - timedelta(minutes=20), read_failure=failure)

    assert measure_copy_lag(copy, [main, copy], now=NOW) == timedelta(minutes=minutes)
    assert measure_copy_lag(main, [main, copy], now=NOW) == timedelta(0)


@pytest.mark.parametrize(("log_age", "is_lagging"), [(HOUR + timedelta(minutes=1), True), (3 * HOUR, False)])
def test_missing_change_log_is_not_a_lag_if_it_ended_long_before_the_newest_snapshot(
    log_age: timedelta, is_lagging: bool
) -> None:
    main = replace(store("main", OLD), changes_until=NOW - log_age, read_failure=UNREACHABLE)

    lag = measure_copy_lag(store("copy", NEW), [main], now=NOW, monitored_since=NOW - 24 * HOUR)

    assert bool(lag) is is_lagging
