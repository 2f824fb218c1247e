"""What stays, what goes, and why.

A row is a policy and the snapshots of a store (fakes/shorthand.py) at noon of 20 August. `-` before a word: these go.
`>daily+hourly` behind one: these are all their reasons.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import fields, replace
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcd_dr.domain.changes.change_log import ChangeLog, Segment, SegmentName
from etcd_dr.domain.changes.retention import RetainedLog
from etcd_dr.domain.clock_skew import MAX_CLOCK_SKEW
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.retention.policy import (
    RetentionDecision,
    RetentionPlan,
    RetentionPolicy,
    decide_retention,
    forecast_retention,
)
from etcd_dr.domain.signatures import UNSIGNED
from etcd_dr.domain.snapshots.catalog import Catalog, UnreadableEntry
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel
from fakes.catalog import catalog_of, moment, snapshot, with_proof
from fakes.shorthand import at, changed, companions, written
from rows import rows

NOW = moment("2026-08-20 12:00")
HOUR, DAY = timedelta(hours=1), timedelta(days=1)
BERLIN = "zone=Europe/Berlin"
YEAR = """
    -2024-12-31 2025-08-20,pinned -2025-12-01..2025-12-30 2025-12-31>yearly -01-30 01-31>monthly 02-28 03-31 04-30 05-31
    -06-29 06-30 -07-19..07-25 07-26>weekly -07-27..07-30 07-31 -01 02 -03..08 09 -10..13 14>daily 15..18
    -19T00..19T12 19T13..20T12
"""

COUNTED = {
    "an empty policy keeps everything": ("", "2020-01-01,damaged>empty 07-01..20"),
    "the newest of each bucket stays, with every rule that it serves": (
        "daily=2 hourly=3",
        "-18>beyond -19T22 19T23>daily -20T09>represented+beyond 20T10..20T11>hourly 20T12>newest_proven+hourly+daily",
    ),
    "empty buckets use up no number": ("daily=3", "-01-09 05-01 03 20"),
    "a proven one stands for its day before newer ones": ("daily=2", "19T20 -19T21,unproven -19T22,diverged 20T11"),
    "one of unknown worth is better than a damaged one": ("daily=2", "19T10,unproven -19T11,damaged 20T11"),
    **{
        f"{state} ones stay as the best of their day and do not count": ("daily=3", f"-10..12 13..14 15..19,{state} 20")
        for state in ("unproven", "stored", "inconclusive", "damaged", "diverged")
    },
    "a damaged one goes behind enough proven ones": ("daily=3", "-01,damaged 18..20"),
    "a pinned one may stand for its bucket": ("daily=1", "-20T10 20T11,pinned"),
    "within is about time, whatever the state": ("within=3", "-15 -16,damaged 17 18,unproven 19,damaged>within 20"),
    "history does not melt away while nothing arrives": ("within=30 now=2027-08-20", "-06-01..07-20 07-21..20"),
    "days are those of the time zone": (f"daily=2 {BERLIN}", "-18T23:30 19T21:30 -19T22:30 20T11"),
    "the hour that a clock change repeats is two": (f"hourly=3 {BERLIN} now=11-01", "10-25T00:30..10-25T02:30"),
    "weeks are ISO weeks across the year": ("weekly=2 now=2027-01-05", "-12-20 -12-31 2027-01-01 2027-01-04"),
    "a year under all rules": ("hourly=24 daily=7 weekly=5 monthly=8 yearly=2", YEAR),
}
SAFETY = {
    "nothing goes where nothing is proven": ("last=1", "19T01..20T11,unproven 20T12,unproven>nothing_proven+last"),
    "nothing newer than the newest proven one goes": ("daily=1", "-20T01 20T02 20T03..20T12,damaged>newer_than_proven"),
    "the newest proven one stays however old": ("last=1", "2020-02-02>newest_proven+last 20T08..20T12,unproven"),
    "so many restore points stay": ("daily=1 min_restore_points=3", "-20T04..20T09 20T10>restore_point 20T11..20T12"),
    "restore points are at least one": ("last=1 min_restore_points=0", "20T01>newest_proven+last 20T12,damaged"),
    "evidence stays": ("last=1", "-01,drilled 02,opened 03,drilled>evidence 05,scratch_drilled -06,drill_failed 20"),
    "a pinned one stays": ("last=1", "2020-01-01,pinned>pinned -20T10..20T11 20T12"),
    "those of another cluster neither go nor count": ("last=2", "-16 17 18 19..20,cluster=staging>other_cluster"),
    "one from the future protects nothing and stays": ("last=2", "-18 19 20>newest_proven+last 2036-01-01>future"),
    "a lead of minutes is no future": ("last=1", f"{NOW + MAX_CLOCK_SKEW:%dT%H:%M}>newest_proven+last"),
    "a clock that fell back here removes nothing": ("last=1 now=1970-01-01", "01..20>future"),
    "a clock far ahead here changes nothing": ("daily=3 within=10 now=2040-08-20", "-01..09 10..20"),
    "a higher revision is believed, not its old time": ("last=1", "01,revision=9>clock_behind 20,revision=8"),
    "the same revision proves nothing about clocks": ("last=1", "-01,revision=8 20,revision=8"),
    "nor does a higher one of another etcd cluster": ("last=1", "-01,revision=9,cluster_id=aaaa 20,revision=8"),
    "a misdated copy stays": ("last=1", "-18,revision=2 19,revision=9 20,revision=3,file_dated>misdated"),
}


def decided(policy: str, catalog: Catalog) -> RetentionPlan:
    """Decide by a policy as rows say it: counts without `keep_`, `within` in days, and `zone` and `now`."""
    said = dict(word.split("=") for word in policy.split())
    now, rules = at(said.pop("now", "20T12")), {"time_zone": ZoneInfo(said.pop("zone", "UTC"))}
    for name, count in said.items():
        rules[name if name.startswith("min_") else f"keep_{name}"] = int(count) * (DAY if name == "within" else 1)
    return decide_retention(catalog, RetentionPolicy(**rules), now=now)


def ids(decided: Iterable[RetentionDecision | Snapshot]) -> list[SnapshotId]:
    return [each.id for each in decided]


@rows("policy, store", COUNTED | SAFETY)
def test_what_stays_and_why(policy: str, store: str) -> None:
    words = [word.partition(">") for word in store.split()]
    said = [(one, word[0] != "-", why) for word, _, why in words for one in written(word.removeprefix("-"))]

    plan = decided(policy, catalog_of(*(one for one, _, _ in said)))

    assert [(each.id, each.is_kept) for each in plan.decisions] == [(one.id, stays) for one, stays, _ in said]
    for decision, (_, _, why) in zip(plan.decisions, said, strict=True):
        assert not why or {reason.code.split(".")[1] for reason in decision.reasons} == set(why.split("+"))


def test_reasons_say_who_pinned_what_does_not_count_and_what_shows_a_date_wrong() -> None:
    store = written("01,pinned,revision=1 18,damaged,revision=2 19,revision=9 20,revision=3,file_dated")

    pinned, damaged, newest, copy = decided("daily=2", catalog_of(*store)).decisions

    assert str(pinned.reasons[0]) == "pinned by somebody: before an upgrade"
    assert "not counted" in str(damaged.reasons[0])
    assert str(newest.id) in copy.reasons[0].detail


def test_unreadable_entries_are_reported_and_never_decided_about() -> None:
    entry = UnreadableEntry("20260101T000000Z-000000000000", "manifest.invalid", "does not parse")

    plan = decided("last=1", replace(catalog_of(*written("18..20")), unreadable=(entry,)))

    assert (plan.unreadable, len(plan.decisions)) == ((entry,), 3)


def test_freed_bytes_count_data_and_companions() -> None:
    old = changed(snapshot(at("19"), stored=b"x" * 100), companions=companions(size_bytes=40))

    assert decided("last=1", catalog_of(old, snapshot(NOW, stored=b"x" * 7))).freed_bytes == 140


def unsigned(*found: Snapshot) -> tuple[Snapshot, ...]:
    return tuple(replace(each, signature=UNSIGNED) for each in catalog_of(*found).snapshots)


def test_snapshots_from_before_signing_grow_old_as_before() -> None:
    """They are counted together with those that are signed, and go when these have taken their place."""
    before = unsigned(*written("13..17"))

    plan = decided("daily=5", replace(catalog_of(*written("18..20")), unsigned=before))

    assert ids(plan.removed) == ids(before[:3])


@pytest.mark.parametrize("claim", ["2099-01-01", f"2025-01-01,revision={1 << 60}"])
def test_nothing_unsigned_stays_for_ever_by_its_own_word(claim: str) -> None:
    """A date to come or an impossible revision keeps one that we signed; anybody can write them."""
    [strange] = unsigned(*written(claim))
    arrived = (replace(strange, clock_lead=strange.manifest.taken_at - at("2025-01-01")),)

    for newest, removed in (("2025-12-01", []), ("20", [strange.id])):
        assert ids(decided("daily=1", replace(catalog_of(*written(newest)), unsigned=arrived)).removed) == removed


states = st.sampled_from(["proven", "proven", "proven", "unproven", "damaged", "diverged", "inconclusive"])


@st.composite
def catalogs(draw: st.DrawFn) -> Catalog:
    minutes = draw(st.lists(st.integers(-60 * 24 * 3, 60 * 24 * 800), max_size=25, unique=True))
    return catalog_of(
        *(
            snapshot(
                NOW - timedelta(minutes=minute),
                state=draw(states),
                pinned=draw(st.integers(0, 9)) == 0,
                cluster="staging" if draw(st.integers(0, 9)) == 0 else "prod",
                revision=draw(st.integers(1, 50)) if draw(st.integers(0, 4)) == 0 else None,
            )
            for minute in minutes
        )
    )


counts = st.integers(0, 4)
policies = st.builds(
    RetentionPolicy,
    keep_last=counts,
    keep_hourly=counts,
    keep_daily=counts,
    keep_weekly=counts,
    keep_monthly=counts,
    keep_yearly=counts,
    keep_within=st.none() | st.timedeltas(timedelta(0), timedelta(days=400)),
    min_restore_points=counts,
    time_zone=st.sampled_from([UTC, ZoneInfo("Europe/Berlin"), ZoneInfo("Asia/Kathmandu"), ZoneInfo("Pacific/Apia")]),
)


@settings(max_examples=2 * settings.default.max_examples)
@given(catalogs(), policies)
def test_whatever_the_policy_what_a_recovery_needs_stays(catalog: Catalog, policy: RetentionPolicy) -> None:
    """So do pinned and foreign ones; each is decided once, with a reason, and a second prune removes nothing."""
    plan = decide_retention(catalog, policy, now=NOW)

    ours = [s for s in catalog.snapshots if s.manifest.cluster == "prod"]
    proven = [s for s in ours if s.is_verified and s.taken_at <= NOW + MAX_CLOCK_SKEW]
    assert set(ids(proven[-max(1, policy.min_restore_points) :])) <= set(ids(plan.kept))
    assert all(d.snapshot.pin is None and d.snapshot in ours for d in plan.removed)
    assert ids(plan.decisions) == ids(catalog.snapshots)
    assert all(decision.reasons for decision in plan.decisions)
    assert not decide_retention(catalog_of(*(d.snapshot for d in plan.kept)), policy, now=NOW).removed


@given(catalogs(), policies, policies)
def test_a_larger_policy_never_removes_more(
    catalog: Catalog, policy: RetentionPolicy, addition: RetentionPolicy
) -> None:
    names = [each.name for each in fields(policy) if isinstance(getattr(policy, each.name), int)]
    within = max(filter(None, (policy.keep_within, addition.keep_within)), default=policy.keep_within)
    larger = replace(policy, keep_within=within, **{n: getattr(policy, n) + getattr(addition, n) for n in names})

    before = decide_retention(catalog, policy, now=NOW)
    after = decide_retention(catalog, larger, now=NOW)

    assert policy.is_empty or {d.id for d in before.kept} <= {d.id for d in after.kept}


@given(catalogs(), policies, st.integers(0, 24))
def test_a_pin_never_costs_another_snapshot(catalog: Catalog, policy: RetentionPolicy, place: int) -> None:
    if place >= len(catalog.snapshots):
        return
    pin = snapshot(NOW, pinned=True).pin
    pinned = [replace(s, pin=pin) if n == place else s for n, s in enumerate(catalog.snapshots)]

    before = decide_retention(catalog, policy, now=NOW)
    after = decide_retention(catalog_of(*pinned), policy, now=NOW)

    assert {d.id for d in before.kept} | {pinned[place].id} == {d.id for d in after.kept}


@given(catalogs(), policies, st.datetimes(timezones=st.just(UTC), min_value=NOW.replace(tzinfo=None)))
def test_a_clock_ahead_removes_at_most_what_lay_in_the_future(
    catalog: Catalog, policy: RetentionPolicy, later: datetime
) -> None:
    """Without snapshots of the future, the present time changes nothing."""
    past = catalog_of(*(s for s in catalog.snapshots if s.taken_at <= NOW))

    assert ids(decide_retention(past, policy, now=later).kept) == ids(decide_retention(past, policy, now=NOW).kept)


@given(catalogs(), catalogs(), policies)
def test_what_nobody_vouches_for_removes_nothing_that_is_signed(
    catalog: Catalog, strange: Catalog, policy: RetentionPolicy
) -> None:
    """Whoever can write to the store can put any number of snapshots beside ours, of any time."""
    known = {each.id for each in catalog.snapshots}
    others = unsigned(*(each for each in strange.snapshots if each.id not in known))

    alone = decide_retention(catalog, policy, now=NOW)
    beside = decide_retention(replace(catalog, unsigned=others), policy, now=NOW)

    assert tuple(each for each in beside.decisions if each.id in known) == alone.decisions
    assert len(beside.decisions) == len(known) + len(others)


MONTH = catalog_of(*(snapshot(NOW - number * DAY) for number in range(30)))
OLD = tuple(str(each.id) for each in MONTH.snapshots[:20])


def lived(policy: RetentionPolicy) -> int:
    """Take a snapshot and prune on every day, until none of the old ones is left; return the number of days."""
    catalog, days = MONTH, 0
    while any(str(each.id) in OLD for each in catalog.snapshots):
        days += 1
        now = NOW + days * DAY
        grown = Catalog("prod", (*catalog.snapshots, snapshot(now)))
        catalog = Catalog("prod", tuple(each.snapshot for each in decide_retention(grown, policy, now=now).kept))
    return days


@pytest.mark.parametrize(
    "policy",
    [
        RetentionPolicy(keep_last=25),
        RetentionPolicy(keep_daily=14),
        RetentionPolicy(keep_daily=7, keep_weekly=5),
        RetentionPolicy(keep_daily=7, keep_monthly=6),
        RetentionPolicy(keep_within=timedelta(days=40)),
        RetentionPolicy(keep_hourly=24),
    ],
    ids=["last", "daily", "weekly", "monthly", "within", "hourly"],
)
def test_day_is_that_on_which_retention_removes_the_last(policy: RetentionPolicy) -> None:
    stay = forecast_retention(MONTH, OLD, policy, now=NOW, interval=DAY)

    assert abs((stay.until - NOW).days - lived(policy)) <= 1


def test_what_stays_for_good_has_its_reason() -> None:
    """A pin, no policy, or the last drill: the key is needed until somebody does something about it."""
    first, *others = MONTH.snapshots
    drilled = replace(MONTH, snapshots=(with_proof(first, VerificationLevel.RESTORABLE, at=NOW), *others))

    for catalog, policy, why in (
        (drilled, RetentionPolicy(keep_last=1), "the latest successful drill"),
        (MONTH, RetentionPolicy(), "no retention policy is configured"),
    ):
        stay = forecast_retention(catalog, OLD, policy, now=NOW, interval=DAY)
        assert stay.until is None
        assert why in stay.reason


def test_without_a_schedule_nothing_is_foretold() -> None:
    """Nor where nothing is proven."""
    policy = RetentionPolicy(keep_last=1)

    assert forecast_retention(MONTH, OLD, policy, now=NOW, interval=None) is None
    assert forecast_retention(catalog_of(), (), policy, now=NOW, interval=DAY) is None


def test_a_snapshot_that_the_log_needs_stays_for_as_long_as_the_log() -> None:
    """Retention of snapshots alone would remove it tomorrow."""
    base, second = MONTH.snapshots[-1], int(NOW.timestamp())
    name = SegmentName(second + 1, second + 3600, NOW, NOW + HOUR)
    log, policy = RetainedLog(ChangeLog.of([Segment(base.id, name, 1000)]), 7 * DAY), RetentionPolicy(keep_last=1)

    for changes, days in ((None, 1), (log, 8)):
        stay = forecast_retention(MONTH, [str(base.id)], policy, now=NOW, interval=DAY, changes=changes)
        assert (stay.until - NOW).days == days
