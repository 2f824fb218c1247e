"""The date on which a snapshot expires. Users rely on this forecast to discard old decryption keys."""

from __future__ import annotations

from datetime import timedelta, timezone

import pytest

from etcd_dr.domain.retention.policy import RetentionForecast, RetentionPolicy, forecast_retention
from fakes.catalog import catalog_of, snapshot, utc_time

HOUR = timedelta(hours=1)
DAY = timedelta(days=1)
WEEK = timedelta(weeks=1)
NOW = utc_time("2028-12-31 23:30")
"""A Sunday. The next snapshot belongs to a new hour, day, week, month and year."""


def days_until_expiry(policy: RetentionPolicy, interval: timedelta) -> int:
    """Return the forecast for a snapshot that is taken now."""
    newest = snapshot(NOW)
    forecast = forecast_retention(catalog_of(newest), [str(newest.id)], policy, now=NOW, interval=interval)
    return (forecast.until - NOW).days


@pytest.mark.parametrize("count", [1, 2, 3, 4, 10])
@pytest.mark.parametrize("interval_days", [1, 7])
def test_snapshot_expires_after_enough_scheduled_snapshots_replace_it(count: int, interval_days: int) -> None:
    assert days_until_expiry(RetentionPolicy(keep_last=count), interval_days * DAY) == count * interval_days


@pytest.mark.parametrize(
    ("policy", "interval", "days"),
    [
        pytest.param(RetentionPolicy(keep_last=10), 5 * HOUR, 3, id="last"),
        pytest.param(RetentionPolicy(keep_last=1, min_restore_points=3), WEEK, 21, id="restore points"),
        pytest.param(RetentionPolicy(keep_hourly=25), HOUR, 2, id="hourly"),
        pytest.param(RetentionPolicy(keep_daily=5), HOUR, 5, id="daily"),
        pytest.param(RetentionPolicy(keep_daily=5), WEEK, 35, id="daily with a weekly schedule"),
        pytest.param(RetentionPolicy(keep_weekly=3), DAY, 15, id="weekly"),
        pytest.param(RetentionPolicy(keep_monthly=3), DAY, 31 + 28 + 1, id="monthly"),
        pytest.param(RetentionPolicy(keep_yearly=2), DAY, 365 + 1, id="yearly"),
        pytest.param(RetentionPolicy(keep_within=10 * DAY, min_restore_points=0), WEEK, 14, id="within"),
    ],
)
def test_forecast_applies_each_rule_to_the_schedule(policy: RetentionPolicy, interval: timedelta, days: int) -> None:
    assert days_until_expiry(policy, interval) == days


def test_next_snapshot_replaces_a_snapshot_from_the_same_local_month() -> None:
    """It is already January in this time zone."""
    policy = RetentionPolicy(keep_monthly=3, time_zone=timezone(2 * HOUR))

    assert days_until_expiry(policy, DAY) == 1


def test_description_has_the_date_or_the_reason_why_there_is_no_date() -> None:
    assert "until about 2028-12-31" in str(RetentionForecast(NOW))
    assert "indefinitely (pinned)" in str(RetentionForecast(None, "pinned"))
