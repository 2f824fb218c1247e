"""Catalog rules: names, ordering, the effective verification result, damage, and periodic reverification."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.catalog import ClusterMarker
from etcd_dr.domain.snapshots.ordering import find_misdated, oldest_first
from etcd_dr.domain.snapshots.schedule import choose_for_reverification
from etcd_dr.domain.snapshots.snapshot import DataPresence, Snapshot
from etcd_dr.domain.snapshots.summary import TIME_LABEL
from etcd_dr.domain.snapshots.verification import (
    VerificationLevel,
    VerificationName,
    VerificationResult,
    newest_by_level,
)
from fakes.catalog import (
    catalog_of,
    daily_snapshots,
    snapshot,
    utc_time,
    with_manifest,
    with_verification,
)

FOREIGN_DIGITS = "".join(chr(0x660 + int(digit)) for digit in "20260820")
"""A date in Arabic-Indic digits. If the parser accepted them, two folders could have the same snapshot ID."""
VERIFICATION_NAME = "stored-20260820T000000Z-0123456789ab.json"


def test_names_round_trip() -> None:
    snapshot_id = SnapshotId(utc_time("2026-08-20"), "9f2c41d07b6a")
    name = VerificationName(VerificationLevel.STORED, utc_time("2026-08-20"), "0123456789ab")

    assert SnapshotId.parse(str(snapshot_id)) == snapshot_id
    assert str(name) == VERIFICATION_NAME
    assert VerificationName.parse(VERIFICATION_NAME) == name


@pytest.mark.parametrize(
    "text",
    [
        "",
        "20260820T030000Z-9f2c41d07b6",
        "20260820T030000Z-9F2C41D07B6A",
        "20260820T030000Z-9f2c41d07b6a\n",
        "20261320T030000Z-9f2c41d07b6a",
        FOREIGN_DIGITS + "T030000Z-9f2c41d07b6a",
    ],
)
def test_rejects_an_invalid_snapshot_id(text: str) -> None:
    with pytest.raises(ValueError, match=r"invalid snapshot ID|must be in"):
        SnapshotId.parse(text)


@pytest.mark.parametrize(
    "text",
    [
        "",
        VERIFICATION_NAME[:-5],
        f"proven{VERIFICATION_NAME[6:]}",
        VERIFICATION_NAME.replace("ab", "AB"),
        f"{VERIFICATION_NAME}\n",
        f"../{VERIFICATION_NAME}",
        VERIFICATION_NAME.replace("08", "13"),
    ],
)
def test_rejects_an_invalid_verification_name(text: str) -> None:
    with pytest.raises(ValueError, match=r"verification result|time data|month"):
        VerificationName.parse(text)


PASSED = VerificationResult.PASSED
FAILED = VerificationResult.FAILED


@pytest.mark.parametrize(
    ("first", "second", "hours_later", "expected"),
    [
        pytest.param(PASSED, FAILED, 1, FAILED, id="later failure wins"),
        pytest.param(FAILED, PASSED, 1, PASSED, id="later success wins"),
        pytest.param(PASSED, VerificationResult.INCONCLUSIVE, 24, PASSED, id="inconclusive result is ignored"),
        pytest.param(PASSED, FAILED, 0, FAILED, id="failure wins a tie"),
    ],
)
def test_effective_result_does_not_depend_on_the_listing_order(
    first: VerificationResult, second: VerificationResult, hours_later: int, expected: VerificationResult
) -> None:
    [template] = snapshot("2026-08-20", state="stored").verifications
    earlier = template.replace(result=first)
    later = template.replace(result=second, at=template.at + timedelta(hours=hours_later))

    assert newest_by_level((earlier, later))[VerificationLevel.STORED].result is expected
    assert newest_by_level((later, earlier))[VerificationLevel.STORED].result is expected


def test_failed_verification_and_lost_data_are_damage_but_inconclusive_is_not() -> None:
    damaged = snapshot("2026-08-17", state="damaged")
    inconclusive = snapshot("2026-08-18", state="inconclusive")
    lost = replace(snapshot("2026-08-19"), data=DataPresence.MISSING)
    truncated = replace(snapshot("2026-08-20"), data=DataPresence.SIZE_DIFFERS)

    assert damaged.damage.startswith("stored:")
    assert inconclusive.damage == ""
    assert "missing from the store" in lost.damage
    assert lost.is_damaged
    assert lost.level is None
    assert truncated.is_damaged
    assert truncated.level is None


def imported(taken_at: str, *, revision: int, origin: str = "file") -> Snapshot:
    """Return an imported snapshot. `origin` is the source of its timestamp."""
    return with_manifest(snapshot(taken_at, revision=revision), labels={TIME_LABEL: origin})


OLD = snapshot("2026-08-18", revision=200)
NEW = snapshot("2026-08-19", revision=900)
LATER = snapshot("2026-08-21", revision=950)


@pytest.mark.parametrize("origin", ["file", "present"])
def test_revision_overrides_an_unreliable_import_time(origin: str) -> None:
    """The import is sorted before the oldest snapshot that has a higher revision."""
    copy = imported("2026-08-20", revision=300, origin=origin)

    assert find_misdated((LATER, copy, OLD, NEW)) == {copy.manifest.id: NEW}
    assert oldest_first((LATER, copy, OLD, NEW)) == (OLD, copy, NEW, LATER)


@pytest.mark.parametrize(
    "other",
    [
        imported("2026-08-20", revision=300, origin="name"),
        imported("2026-08-20", revision=300, origin="option"),
        imported("2026-08-20", revision=900),
        imported("2026-08-18 12:00", revision=300),
    ],
    ids=["time from the file name", "time from an option", "same revision as its predecessor", "already in order"],
)
def test_keeps_an_explicit_or_plausible_import_time(other: Snapshot) -> None:
    """A recreated cluster has low revisions although its timestamps are correct."""
    everything = (OLD, NEW, LATER, other)

    assert not find_misdated(everything)
    assert oldest_first(everything) == tuple(sorted(everything, key=lambda s: s.order))


@given(
    st.lists(
        st.tuples(st.integers(1, 28), st.integers(1, 50), st.sampled_from(["file", "name"])),
        unique_by=lambda row: row[0],
    )
)
def test_no_misdated_snapshot_is_the_newest(imports: list[tuple[int, int, str]]) -> None:
    """Sorting keeps every snapshot, and puts a misdated snapshot before the snapshot that contradicts its date."""
    snapshots = [imported(f"2026-08-{day:02}", revision=revision, origin=origin) for day, revision, origin in imports]

    ordered = oldest_first(snapshots)

    assert sorted(s.manifest.id for s in ordered) == sorted(s.manifest.id for s in snapshots)
    positions = {s.manifest.id: position for position, s in enumerate(ordered)}
    assert all(positions[copy] < positions[other.manifest.id] for copy, other in find_misdated(snapshots).items())


def facts_of(*snapshots: Snapshot, marker: ClusterMarker | None = None) -> SnapshotFacts:
    return SnapshotFacts(
        store="s3://bucket", interval=timedelta(hours=1), catalog=catalog_of(*snapshots), marker=marker
    )


@pytest.mark.parametrize(
    "newest",
    [
        pytest.param(snapshot("2026-08-20", state="unverified"), id="unverified"),
        pytest.param(replace(snapshot("2026-08-20"), data=DataPresence.MISSING), id="data missing"),
    ],
)
def test_backup_age_ignores_an_unusable_snapshot(newest: Snapshot) -> None:
    facts = facts_of(snapshot("2026-08-19"), newest)

    assert facts.newest_verified_taken_at == utc_time("2026-08-19")
    assert facts.newest.taken_at == utc_time("2026-08-20")


def test_facts_of_an_empty_store_come_from_the_marker() -> None:
    """Invalid cluster IDs in the marker are skipped."""
    ids = ("9e2fa4cf38d7116f", "not hex", "f" * 17)

    marker = ClusterMarker(cluster="prod", etcd_cluster_ids=ids, created_at=utc_time("2026-08-01"), created_by="test")
    facts = facts_of(marker=marker)

    assert facts.newest is None
    assert facts.newest_verified_taken_at is None
    assert facts.expected_since == utc_time("2026-08-01")
    assert facts.marker_cluster_ids == (0x9E2FA4CF38D7116F,)


def test_tracks_the_highest_revision_per_cluster_until_a_later_snapshot_is_pinned() -> None:
    """A pin after a revision regression acknowledges the regression. An earlier pin does not."""
    highest = snapshot("2026-08-16", revision=900, pinned=True)
    regressed = snapshot("2026-08-17", revision=100)
    other_cluster = snapshot("2026-08-18", revision=999, cluster_id="beef")
    acknowledged = snapshot("2026-08-19", revision=120, pinned=True)
    unknown_cluster = snapshot("2026-08-20", cluster_id=None)

    before_pin = facts_of(highest, regressed, other_cluster, unknown_cluster)
    after_pin = facts_of(highest, regressed, acknowledged)

    assert before_pin.highest_revision_snapshots == {"9e2fa4cf38d7116f": highest.summary, "beef": other_cluster.summary}
    assert after_pin.highest_revision_snapshots == {"9e2fa4cf38d7116f": acknowledged.summary}


NOW = utc_time("2026-08-20 03:17")


def due_for_reverification(snapshots: list[Snapshot], *, fraction: float) -> list[Snapshot]:
    # Reverse the input, so that the tests also check the sorting.
    return list(choose_for_reverification(snapshots[::-1], fraction=fraction, now=NOW))


def test_reverifies_the_least_recently_verified_snapshots() -> None:
    snapshots = daily_snapshots("2026-07-21", "2026-08-19")

    assert due_for_reverification(snapshots, fraction=0.1) == snapshots[:3]


def test_reverification_uses_the_age_of_the_verification_not_of_the_snapshot() -> None:
    snapshots = daily_snapshots("2026-08-10", "2026-08-19")
    snapshots[0] = with_verification(snapshots[0], VerificationLevel.STORED, at=utc_time("2026-08-18"))

    assert due_for_reverification(snapshots, fraction=0.2) == snapshots[1:3]


def test_second_run_in_a_day_uses_the_rest_of_the_daily_quota() -> None:
    snapshots = daily_snapshots("2026-08-10", "2026-08-19")
    snapshots[0] = with_verification(snapshots[0], VerificationLevel.STORED, at=utc_time("2026-08-20 02:00"))

    assert due_for_reverification(snapshots, fraction=0.2) == [snapshots[1]]


def test_does_not_reverify_a_damaged_snapshot() -> None:
    assert due_for_reverification([snapshot("2026-08-01", state="damaged")], fraction=1) == []


def test_unverified_snapshot_has_priority() -> None:
    unverified = snapshot("2026-08-19 03:00", state="unverified")
    snapshots = [*daily_snapshots("2026-08-11", "2026-08-19"), unverified]

    assert due_for_reverification(snapshots, fraction=0.1) == [unverified]


def test_does_not_reverify_a_snapshot_after_an_hour() -> None:
    assert due_for_reverification([snapshot("2026-08-20 02:00")], fraction=1) == []


def test_a_tenth_per_day_covers_all_snapshots_in_ten_days() -> None:
    snapshots = {s.id: s for s in daily_snapshots("2026-07-26", "2026-08-19")}
    reverified = set()

    for day in range(10):
        now = NOW + timedelta(days=day)
        for chosen in choose_for_reverification(list(snapshots.values()), fraction=0.1, now=now):
            reverified.add(chosen.id)
            snapshots[chosen.id] = with_verification(chosen, VerificationLevel.STORED, at=now)

    assert reverified == set(snapshots)
