"""Retention decisions and their reasons, properties that hold for every policy, and retention forecasts."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import fields, replace
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcd_dr.domain.changes.change_log import ChangeLog, Segment, SegmentName
from etcd_dr.domain.changes.retention import RetainedLog, bases_to_keep
from etcd_dr.domain.clock_skew import MAX_CLOCK_SKEW
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.retention.policy import (
    RetentionDecision,
    RetentionPlan,
    RetentionPolicy,
    decide_retention,
    forecast_retention,
)
from etcd_dr.domain.retention.policy import RetentionReasonCode as Reason
from etcd_dr.domain.signatures import UNSIGNED
from etcd_dr.domain.snapshots.ancestry import Ancestry
from etcd_dr.domain.snapshots.catalog import Catalog, UnreadableEntry
from etcd_dr.domain.snapshots.manifest import SourceFacts, StageFacts
from etcd_dr.domain.snapshots.recovery_facts import HISTORY_PROTECTION
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.summary import TIME_LABEL
from etcd_dr.domain.snapshots.verification import (
    DrillRecord,
    FailedDryRun,
    PassedDryRun,
    VerificationLevel,
    VerificationOrigin,
    VerificationResult,
)
from fakes.catalog import (
    State,
    catalog_of,
    control_plane_files_facts,
    daily_snapshots,
    hourly_snapshots,
    snapshot,
    utc_time,
    with_manifest,
    with_verification,
)

NOW = utc_time("2026-08-20 12:00")
HOUR = timedelta(hours=1)
DAY = timedelta(days=1)
BERLIN = ZoneInfo("Europe/Berlin")
KEEP_ONE = RetentionPolicy(keep_last=1)


def ids(items: Iterable[RetentionDecision | Snapshot]) -> list[SnapshotId]:
    return [item.id for item in items]


def decide(policy: RetentionPolicy, *snapshots: Snapshot, now: datetime = NOW) -> RetentionPlan:
    """Return the retention plan, after checking that it has one decision per snapshot, oldest first."""
    catalog = catalog_of(*snapshots)
    plan = decide_retention(catalog, policy, now=now)
    assert ids(plan.decisions) == ids(catalog.snapshots)
    return plan


def reasons(plan: RetentionPlan, target: Snapshot) -> set[Reason]:
    [decision] = [decision for decision in plan.decisions if decision.id == target.id]
    return {reason.code for reason in decision.reasons}


def test_empty_policy_keeps_everything() -> None:
    damaged = snapshot("2020-01-01", state="damaged")

    plan = decide(RetentionPolicy(), damaged, *daily_snapshots("2026-07-01", "2026-08-20"))

    assert not plan.removed
    assert reasons(plan, damaged) == {Reason.EVERYTHING}


def test_keeps_the_newest_snapshot_per_period_and_lists_every_matching_rule() -> None:
    oldest = snapshot("2026-08-18")
    yesterday_22, yesterday_23 = hourly_snapshots("2026-08-19 22:00", "2026-08-19 23:00")
    today = hourly_snapshots("2026-08-20 09:00", "2026-08-20 12:00")

    plan = decide(RetentionPolicy(keep_daily=2, keep_hourly=3), oldest, yesterday_22, yesterday_23, *today)

    assert ids(plan.removed) == [oldest.id, yesterday_22.id, today[0].id]
    assert reasons(plan, oldest) == {Reason.BEYOND}
    assert reasons(plan, yesterday_23) == {Reason.DAILY}
    assert reasons(plan, today[0]) == {Reason.REPRESENTED, Reason.BEYOND}
    assert reasons(plan, today[1]) == {Reason.HOURLY}
    assert reasons(plan, today[2]) == {Reason.HOURLY}
    assert reasons(plan, today[3]) == {Reason.NEWEST_VERIFIED, Reason.HOURLY, Reason.DAILY}


@pytest.mark.parametrize(
    ("policy", "kept", "removed"),
    [
        pytest.param(
            RetentionPolicy(keep_daily=3),
            [snapshot("2026-05-01"), snapshot("2026-08-03"), snapshot("2026-08-20")],
            [snapshot("2026-01-09")],
            id="days without snapshots do not count",
        ),
        pytest.param(
            RetentionPolicy(keep_daily=2),
            [snapshot("2026-08-19 20:00"), snapshot("2026-08-20 11:00")],
            [snapshot("2026-08-19 21:00", state="unverified"), snapshot("2026-08-19 22:00", state="diverged")],
            id="verified is preferred to newer",
        ),
        pytest.param(
            RetentionPolicy(keep_daily=2),
            [snapshot("2026-08-19 10:00", state="unverified"), snapshot("2026-08-20 11:00")],
            [snapshot("2026-08-19 11:00", state="damaged")],
            id="unverified is preferred to damaged",
        ),
        pytest.param(
            RetentionPolicy(keep_daily=3),
            daily_snapshots("2026-08-18", "2026-08-20"),
            [snapshot("2026-08-01", state="damaged")],
            id="damaged snapshot expires",
        ),
        pytest.param(
            RetentionPolicy(keep_daily=1),
            [snapshot("2026-08-20 11:00", pinned=True)],
            [snapshot("2026-08-20 10:00")],
            id="pinned snapshot can represent its day",
        ),
        pytest.param(
            RetentionPolicy(keep_daily=2, time_zone=BERLIN),
            [snapshot("2026-08-19 21:30"), snapshot("2026-08-20 11:00")],
            [snapshot("2026-08-18 23:30"), snapshot("2026-08-19 22:30")],
            id="days follow the time zone",
        ),
    ],
)
def test_keeps_the_best_snapshot_per_day(
    policy: RetentionPolicy, kept: list[Snapshot], removed: list[Snapshot]
) -> None:
    plan = decide(policy, *kept, *removed)

    assert ids(plan.removed) == ids(removed)


@pytest.mark.parametrize("state", ["unverified", "stored", "inconclusive", "damaged", "diverged"])
def test_days_without_a_verified_snapshot_are_kept_but_not_counted(state: State) -> None:
    verified = daily_snapshots("2026-08-10", "2026-08-14")
    not_verified = daily_snapshots("2026-08-15", "2026-08-19", state=state)

    plan = decide(RetentionPolicy(keep_daily=3), *verified, *not_verified, snapshot("2026-08-20"))

    assert ids(plan.removed) == ids(verified[:3])


def test_keep_within_ignores_the_verification_state() -> None:
    expired = [snapshot("2026-08-15"), snapshot("2026-08-16", state="damaged")]
    damaged = snapshot("2026-08-19", state="damaged")
    recent = [snapshot("2026-08-17"), snapshot("2026-08-18", state="unverified"), damaged, snapshot("2026-08-20")]

    plan = decide(RetentionPolicy(keep_within=3 * DAY), *expired, *recent)

    assert ids(plan.removed) == ids(expired)
    assert reasons(plan, damaged) == {Reason.WITHIN}


def test_snapshots_do_not_expire_while_no_new_snapshots_are_taken() -> None:
    snapshots = daily_snapshots("2026-06-01", "2026-08-20")

    plan = decide(RetentionPolicy(keep_within=30 * DAY), *snapshots, now=utc_time("2027-08-20"))

    assert ids(plan.kept) == ids(daily_snapshots("2026-07-21", "2026-08-20"))


def test_hour_that_repeats_when_dst_ends_counts_twice() -> None:
    snapshots = hourly_snapshots("2026-10-25 00:30", "2026-10-25 02:30")

    plan = decide(RetentionPolicy(keep_hourly=3, time_zone=BERLIN), *snapshots, now=utc_time("2026-11-01"))

    assert not plan.removed


def test_uses_iso_weeks_across_the_new_year() -> None:
    december = [snapshot("2026-12-20"), snapshot("2026-12-31")]
    january = [snapshot("2027-01-01"), snapshot("2027-01-04")]

    plan = decide(RetentionPolicy(keep_weekly=2), *december, *january, now=utc_time("2027-01-05"))

    assert ids(plan.kept) == ids(january)


def test_combines_all_rules_over_a_year() -> None:
    policy = RetentionPolicy(keep_hourly=24, keep_daily=7, keep_weekly=5, keep_monthly=8, keep_yearly=2)
    pinned = snapshot("2025-08-20", pinned=True)
    yearly = snapshot("2025-12-31")
    month_ends = ["2026-01-31", "2026-02-28", "2026-03-31", "2026-04-30", "2026-05-31", "2026-06-30", "2026-07-31"]
    monthly = [snapshot(day) for day in month_ends]
    weekly = [snapshot(sunday) for sunday in ("2026-07-26", "2026-08-02", "2026-08-09")]
    daily = daily_snapshots("2026-08-14", "2026-08-18")
    hourly = hourly_snapshots("2026-08-19 13:00", "2026-08-20 12:00")
    surplus = [
        snapshot("2024-12-31"),
        *daily_snapshots("2025-12-01", "2025-12-30"),
        snapshot("2026-01-30"),
        snapshot("2026-06-29"),
        *daily_snapshots("2026-07-19", "2026-07-25"),
        *daily_snapshots("2026-07-27", "2026-07-30"),
        snapshot("2026-08-01"),
        *daily_snapshots("2026-08-03", "2026-08-08"),
        *daily_snapshots("2026-08-10", "2026-08-13"),
        *hourly_snapshots("2026-08-19 00:00", "2026-08-19 12:00"),
    ]

    plan = decide(policy, pinned, yearly, *monthly, *weekly, *daily, *hourly, *surplus)

    assert ids(plan.removed) == ids(surplus)
    assert reasons(plan, yearly) == {Reason.YEARLY}
    assert reasons(plan, monthly[0]) == {Reason.MONTHLY}
    assert reasons(plan, weekly[0]) == {Reason.WEEKLY}
    assert reasons(plan, daily[0]) == {Reason.DAILY}


def test_removes_nothing_if_no_snapshot_is_verified() -> None:
    snapshots = hourly_snapshots("2026-08-19 01:00", "2026-08-20 12:00", state="unverified")

    plan = decide(KEEP_ONE, *snapshots)

    assert not plan.removed
    assert reasons(plan, snapshots[-1]) == {Reason.NOTHING_VERIFIED, Reason.LAST}


def test_keeps_everything_after_the_newest_verified_snapshot() -> None:
    oldest = snapshot("2026-08-20 01:00")
    damaged = hourly_snapshots("2026-08-20 03:00", "2026-08-20 12:00", state="damaged")

    plan = decide(RetentionPolicy(keep_daily=1), oldest, snapshot("2026-08-20 02:00"), *damaged)

    assert ids(plan.removed) == [oldest.id]
    assert all(reasons(plan, s) == {Reason.NEWER_THAN_VERIFIED} for s in damaged)


def test_keeps_the_newest_verified_snapshot_regardless_of_its_age() -> None:
    verified = snapshot("2020-02-02")

    plan = decide(KEEP_ONE, verified, *hourly_snapshots("2026-08-20 08:00", "2026-08-20 12:00", state="unverified"))

    assert not plan.removed
    assert reasons(plan, verified) == {Reason.NEWEST_VERIFIED, Reason.LAST}


def test_keeps_the_minimum_number_of_restore_points() -> None:
    snapshots = hourly_snapshots("2026-08-20 04:00", "2026-08-20 12:00")

    plan = decide(RetentionPolicy(keep_daily=1, min_restore_points=3), *snapshots)

    assert ids(plan.kept) == ids(snapshots[-3:])
    assert reasons(plan, snapshots[-3]) == {Reason.RESTORE_POINT}


def test_keeps_one_restore_point_even_if_the_minimum_is_zero() -> None:
    verified = snapshot("2026-08-20 01:00")

    plan = decide(RetentionPolicy(keep_last=1, min_restore_points=0), verified, snapshot(NOW, state="damaged"))

    assert not plan.removed
    assert reasons(plan, verified) == {Reason.NEWEST_VERIFIED, Reason.LAST}


def test_keeps_the_latest_evidence_of_successful_drills_and_decryption() -> None:
    def encrypted(taken_at: str) -> Snapshot:
        return snapshot(taken_at, stages=(StageFacts(name="age", parameters={"recipients": ("age1alice",)}),))

    def drilled(taken_at: str, **fields: object) -> Snapshot:
        return with_verification(
            encrypted(taken_at), VerificationLevel.RESTORABLE, at=utc_time(taken_at) + HOUR, **fields
        )

    record = DrillRecord(phases={}, rto_seconds=30.0)
    older_drill = drilled("2026-08-01", drill=record)
    decrypted = with_verification(encrypted("2026-08-02"), VerificationLevel.INTACT, at=utc_time("2026-08-12"))
    latest_drill = drilled("2026-08-03", drill=record)
    scratch_drill = drilled("2026-08-05", made_from=VerificationOrigin.SCRATCH)
    failed_drill = drilled("2026-08-06", result=VerificationResult.FAILED)

    plan = decide(KEEP_ONE, older_drill, decrypted, latest_drill, scratch_drill, failed_drill, snapshot("2026-08-20"))

    assert ids(plan.removed) == [older_drill.id, failed_drill.id]
    assert reasons(plan, latest_drill) == {Reason.EVIDENCE}


def test_keeps_a_pinned_snapshot() -> None:
    pinned = snapshot("2020-01-01", pinned=True)
    recent = hourly_snapshots("2026-08-20 10:00", "2026-08-20 12:00")

    plan = decide(KEEP_ONE, pinned, *recent)

    assert ids(plan.kept) == [pinned.id, recent[-1].id]
    assert reasons(plan, pinned) == {Reason.PINNED}


def test_snapshots_of_another_cluster_are_kept_but_not_counted() -> None:
    own = daily_snapshots("2026-08-16", "2026-08-18")
    foreign = [snapshot("2026-08-19", cluster="staging"), snapshot("2026-08-20", cluster="staging")]

    plan = decide(RetentionPolicy(keep_last=2), *own, *foreign)

    assert ids(plan.removed) == [own[0].id]
    assert all(reasons(plan, s) == {Reason.OTHER_CLUSTER} for s in foreign)


def test_future_snapshot_is_kept_but_not_counted() -> None:
    past = daily_snapshots("2026-08-18", "2026-08-20")
    future = snapshot("2036-01-01")

    plan = decide(RetentionPolicy(keep_last=2), *past, future)

    assert ids(plan.removed) == [past[0].id]
    assert reasons(plan, past[-1]) == {Reason.NEWEST_VERIFIED, Reason.LAST}
    assert reasons(plan, future) == {Reason.FUTURE}


def test_snapshot_within_the_clock_skew_tolerance_counts_normally() -> None:
    slightly_ahead = snapshot(NOW + MAX_CLOCK_SKEW)

    plan = decide(KEEP_ONE, slightly_ahead)

    assert not plan.removed
    assert reasons(plan, slightly_ahead) == {Reason.NEWEST_VERIFIED, Reason.LAST}


def test_removes_nothing_if_the_local_clock_was_reset() -> None:
    snapshots = daily_snapshots("2026-08-01", "2026-08-20")

    plan = decide(KEEP_ONE, *snapshots, now=utc_time("1970-01-01"))

    assert not plan.removed
    assert all(reasons(plan, s) == {Reason.FUTURE} for s in snapshots)


def test_removes_nothing_extra_if_the_local_clock_is_years_ahead() -> None:
    snapshots = daily_snapshots("2026-08-01", "2026-08-20")

    plan = decide(RetentionPolicy(keep_daily=3, keep_within=10 * DAY), *snapshots, now=utc_time("2040-08-20"))

    assert ids(plan.kept) == ids(daily_snapshots("2026-08-10", "2026-08-20"))


def test_keeps_a_snapshot_with_an_older_date_but_a_higher_revision() -> None:
    backdated = snapshot("2026-08-01", revision=9)

    plan = decide(KEEP_ONE, backdated, snapshot("2026-08-20", revision=8))

    assert not plan.removed
    assert Reason.HISTORY_BREAK in reasons(plan, backdated)


def test_keeps_a_higher_revision_after_the_user_has_accepted_a_lower_one() -> None:
    backdated = snapshot("2026-08-01", revision=9)

    plan = decide(KEEP_ONE, backdated, with_manifest(snapshot("2026-08-20", revision=8), is_confirmed=True))

    assert reasons(plan, backdated) == {Reason.HISTORY_BREAK}


def test_confirming_a_snapshot_without_a_loss_protects_no_older_one() -> None:
    older = snapshot("2026-08-01", revision=8)

    plan = decide(KEEP_ONE, older, with_manifest(snapshot("2026-08-20", revision=8), is_confirmed=True))

    assert ids(plan.removed) == [older.id]


# An import of an old state, dated by the modification time of its file.
MISDATED_IMPORT = with_manifest(
    snapshot("2026-08-20", revision=3), labels={TIME_LABEL: "file"}, source=SourceFacts(kind="import")
)


def test_misdated_import_is_kept_but_not_counted() -> None:
    oldest = snapshot("2026-08-18", revision=2)

    plan = decide(KEEP_ONE, oldest, snapshot("2026-08-19", revision=9), MISDATED_IMPORT)

    assert ids(plan.removed) == [oldest.id]
    assert reasons(plan, MISDATED_IMPORT) == {Reason.MISDATED}


def test_reasons_explain_pinned_uncounted_and_misdated_snapshots() -> None:
    plan = decide(
        RetentionPolicy(keep_daily=2),
        snapshot("2026-08-01", revision=1, pinned=True),
        snapshot("2026-08-18", revision=2, state="damaged"),
        snapshot("2026-08-19", revision=9),
        MISDATED_IMPORT,
    )

    pinned, damaged, newest, misdated = plan.decisions
    assert str(pinned.reasons[0]) == "pinned by somebody: before an upgrade"
    assert "not counted" in str(damaged.reasons[0])
    assert str(newest.id) in misdated.reasons[0].detail


def test_reports_unreadable_entries_without_a_decision() -> None:
    entry = UnreadableEntry("20260101T000000Z-000000000000", "manifest.invalid", "does not parse")
    catalog = replace(catalog_of(*daily_snapshots("2026-08-18", "2026-08-20")), unreadable=(entry,))

    plan = decide_retention(catalog, KEEP_ONE, now=NOW)

    assert plan.unreadable == (entry,)
    assert len(plan.decisions) == 3


def test_freed_bytes_count_data_and_control_plane_files() -> None:
    old = with_manifest(
        snapshot("2026-08-19", stored=b"x" * 100), control_plane_files=control_plane_files_facts(size_bytes=40)
    )

    assert decide(KEEP_ONE, old, snapshot(NOW, stored=b"x" * 7)).freed_bytes == 140


def unsigned(*snapshots: Snapshot) -> tuple[Snapshot, ...]:
    return tuple(replace(s, signature=UNSIGNED) for s in catalog_of(*snapshots).snapshots)


def test_snapshots_from_before_signing_expire_as_signed_snapshots_replace_them() -> None:
    older = unsigned(*daily_snapshots("2026-08-13", "2026-08-17"))
    catalog = replace(catalog_of(*daily_snapshots("2026-08-18", "2026-08-20")), unsigned=older)

    plan = decide_retention(catalog, RetentionPolicy(keep_daily=5), now=NOW)

    assert ids(plan.removed) == ids(older[:3])


@pytest.mark.parametrize(
    "forged",
    [
        pytest.param(snapshot("2099-01-01"), id="future date"),
        pytest.param(snapshot("2025-01-01", revision=1 << 60), id="huge revision"),
    ],
)
def test_unsigned_manifest_cannot_keep_its_snapshot_forever(forged: Snapshot) -> None:
    """These values protect a signed snapshot, but anyone with write access can put them in an unsigned manifest."""
    uploaded_at = utc_time("2025-01-01")
    untrusted = unsigned(replace(forged, clock_lead=forged.manifest.taken_at - uploaded_at))
    same_year = replace(catalog_of(snapshot("2025-12-01")), unsigned=untrusted)
    next_year = replace(catalog_of(snapshot("2026-08-20")), unsigned=untrusted)
    policy = RetentionPolicy(keep_daily=1)

    assert not decide_retention(same_year, policy, now=NOW).removed
    assert ids(decide_retention(next_year, policy, now=NOW).removed) == [forged.id]


states = st.sampled_from(["verified", "verified", "verified", "unverified", "damaged", "diverged", "inconclusive"])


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
def test_every_policy_keeps_restore_points_pins_and_foreign_snapshots(
    catalog: Catalog, policy: RetentionPolicy
) -> None:
    """Every snapshot also gets exactly one decision with a reason, and a second run removes nothing."""
    plan = decide_retention(catalog, policy, now=NOW)

    ours = [s for s in catalog.snapshots if s.manifest.cluster == "prod"]
    verified = [s for s in ours if s.is_verified and s.taken_at <= NOW + MAX_CLOCK_SKEW]
    assert set(ids(verified[-max(1, policy.min_restore_points) :])) <= set(ids(plan.kept))
    assert all(d.snapshot.pin is None and d.snapshot in ours for d in plan.removed)
    assert ids(plan.decisions) == ids(catalog.snapshots)
    assert all(decision.reasons for decision in plan.decisions)
    assert not decide_retention(catalog_of(*(d.snapshot for d in plan.kept)), policy, now=NOW).removed


@given(catalogs(), policies, policies)
def test_a_larger_policy_never_removes_more(
    catalog: Catalog, policy: RetentionPolicy, addition: RetentionPolicy
) -> None:
    names = [item.name for item in fields(policy) if isinstance(getattr(policy, item.name), int)]
    within = max(filter(None, (policy.keep_within, addition.keep_within)), default=policy.keep_within)
    larger = replace(policy, keep_within=within, **{n: getattr(policy, n) + getattr(addition, n) for n in names})

    before = decide_retention(catalog, policy, now=NOW)
    after = decide_retention(catalog, larger, now=NOW)

    assert policy.is_empty or {d.id for d in before.kept} <= {d.id for d in after.kept}


@given(catalogs(), policies, st.integers(0, 24))
def test_pin_does_not_affect_other_snapshots(catalog: Catalog, policy: RetentionPolicy, index: int) -> None:
    if index >= len(catalog.snapshots):
        return
    pin = snapshot(NOW, pinned=True).pin
    pinned = [replace(s, pin=pin) if n == index else s for n, s in enumerate(catalog.snapshots)]

    before = decide_retention(catalog, policy, now=NOW)
    after = decide_retention(catalog_of(*pinned), policy, now=NOW)

    assert {d.id for d in before.kept} | {pinned[index].id} == {d.id for d in after.kept}


@given(catalogs(), policies, st.datetimes(timezones=st.just(UTC), min_value=NOW.replace(tzinfo=None)))
def test_current_time_is_irrelevant_if_no_snapshot_is_in_the_future(
    catalog: Catalog, policy: RetentionPolicy, later: datetime
) -> None:
    past = catalog_of(*(s for s in catalog.snapshots if s.taken_at <= NOW))

    assert ids(decide_retention(past, policy, now=later).kept) == ids(decide_retention(past, policy, now=NOW).kept)


@given(catalogs(), catalogs(), policies)
def test_unsigned_snapshots_do_not_affect_signed_snapshots(
    catalog: Catalog, untrusted: Catalog, policy: RetentionPolicy
) -> None:
    """Anyone with write access to the store can add any number of snapshots with any dates."""
    known = {item.id for item in catalog.snapshots}
    others = unsigned(*(item for item in untrusted.snapshots if item.id not in known))

    alone = decide_retention(catalog, policy, now=NOW)
    combined = decide_retention(replace(catalog, unsigned=others), policy, now=NOW)

    assert tuple(item for item in combined.decisions if item.id in known) == alone.decisions
    assert len(combined.decisions) == len(known) + len(others)


MONTH = catalog_of(*(snapshot(NOW - number * DAY) for number in range(30)))
OLD_IDS = tuple(str(item.id) for item in MONTH.snapshots[:20])


def simulate_days_until_removal(policy: RetentionPolicy) -> int:
    """Take a snapshot and prune daily, and return the number of days until all of OLD_IDS are removed."""
    catalog = MONTH
    days = 0
    while any(str(item.id) in OLD_IDS for item in catalog.snapshots):
        days += 1
        now = NOW + days * DAY
        grown = Catalog("prod", (*catalog.snapshots, snapshot(now)))
        catalog = Catalog("prod", tuple(item.snapshot for item in decide_retention(grown, policy, now=now).kept))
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
def test_forecast_matches_a_simulation(policy: RetentionPolicy) -> None:
    forecast = forecast_retention(MONTH, OLD_IDS, policy, now=NOW, interval=DAY)

    assert abs((forecast.until - NOW).days - simulate_days_until_removal(policy)) <= 1


def test_forecast_explains_why_a_snapshot_never_expires() -> None:
    """The snapshot's key is required until the user takes action."""
    first, *others = MONTH.snapshots
    drilled = replace(MONTH, snapshots=(with_verification(first, VerificationLevel.RESTORABLE, at=NOW), *others))

    for catalog, policy, reason in (
        (drilled, RetentionPolicy(keep_last=1), "the latest successful drill"),
        (MONTH, RetentionPolicy(), "no retention policy is configured"),
    ):
        forecast = forecast_retention(catalog, OLD_IDS, policy, now=NOW, interval=DAY)
        assert forecast.until is None
        assert reason in forecast.reason


def test_no_forecast_without_a_schedule_or_a_verified_snapshot() -> None:
    policy = RetentionPolicy(keep_last=1)

    assert forecast_retention(MONTH, OLD_IDS, policy, now=NOW, interval=None) is None
    assert forecast_retention(catalog_of(), (), policy, now=NOW, interval=DAY) is None


def test_forecast_keeps_a_base_snapshot_as_long_as_its_change_log() -> None:
    base = MONTH.snapshots[-1]
    second = int(NOW.timestamp())
    name = SegmentName(second + 1, second + 3600, NOW, NOW + HOUR)
    log = RetainedLog(ChangeLog.of([Segment(base.id, name, 1000)]), 7 * DAY)
    policy = RetentionPolicy(keep_last=1)

    for changes, days in ((None, 1), (log, 8)):
        forecast = forecast_retention(MONTH, [str(base.id)], policy, now=NOW, interval=DAY, changes=changes)
        assert (forecast.until - NOW).days == days


def with_dry_run(taken_at: str, *, at: str, passed: bool) -> Snapshot:
    time = utc_time(at)
    if passed:
        fields = {"dry_run": PassedDryRun(at=time, by="me")}
    else:
        fields = {"failed_dry_run": FailedDryRun(at=time, by="me", reason="no access")}
    return with_verification(snapshot(taken_at), VerificationLevel.INTACT, at=time, **fields)


@pytest.mark.parametrize(
    ("failed_at", "keeps_failure"), [("2026-08-11", False), ("2026-08-12", True), ("2026-08-13", True)]
)
def test_keeps_the_latest_successful_dry_run_and_a_failure_that_it_has_not_superseded(
    failed_at: str, keeps_failure: bool
) -> None:
    earlier = with_dry_run("2026-08-01", at="2026-08-10", passed=True)
    latest = with_dry_run("2026-08-02", at="2026-08-12", passed=True)
    failed = with_dry_run("2026-08-03", at=failed_at, passed=False)

    plan = decide(KEEP_ONE, earlier, latest, failed, snapshot("2026-08-20"))

    assert ids(plan.removed) == ids([earlier] if keeps_failure else [earlier, failed])


@pytest.mark.parametrize(("newest_age", "is_kept"), [(HISTORY_PROTECTION, True), (HISTORY_PROTECTION + HOUR, False)])
def test_a_clone_expires_only_after_its_newest_snapshot(newest_age: timedelta, is_kept: bool) -> None:
    first = snapshot(NOW - 200 * DAY)
    ancestry = Ancestry(history=str(first.id), clone=str(first.id))
    clone = tuple(with_manifest(entry, ancestry=ancestry) for entry in (first, snapshot(NOW - newest_age)))

    plan = decide_retention(replace(catalog_of(snapshot(NOW)), elsewhere=clone), KEEP_ONE, now=NOW)

    assert (clone[-1].id in ids(plan.kept)) is is_kept


def test_a_change_log_without_snapshots_needs_no_base() -> None:
    assert bases_to_keep(RetainedLog(ChangeLog.of([]), DAY), []) == {}


@pytest.mark.parametrize(
    ("policy", "keeps_misdated"), [(RetentionPolicy(keep_last=2), True), (RetentionPolicy(keep_daily=2), False)]
)
def test_keep_last_follows_the_corrected_order_and_calendar_rules_follow_the_date(
    policy: RetentionPolicy, keeps_misdated: bool
) -> None:
    regular = snapshot("2026-08-10", revision=100)
    misdated = replace(snapshot("2026-08-01", revision=200), corrected_order=snapshot("2026-08-11").order)

    plan = decide(policy, regular, misdated, snapshot("2026-08-20", revision=300))

    assert ids(plan.removed) == ids([regular if keeps_misdated else misdated])
