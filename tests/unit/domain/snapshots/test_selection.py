"""Selecting a snapshot by ID, keyword, time or revision, and parsing the times that users enter."""

from __future__ import annotations

import contextlib
import re
from dataclasses import replace
from datetime import UTC, datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_dr.domain.snapshots.catalog import Catalog, UncommittedEntry, UnreadableEntry
from etcd_dr.domain.snapshots.selection import (
    AtRevision,
    AtTime,
    Latest,
    Selector,
    parse_selector,
    parse_time_selector,
    select,
    trust_snapshots,
)
from etcd_dr.domain.snapshots.snapshot import DataPresence, Snapshot
from etcd_dr.errors import (
    EtcdDrError,
    ManifestInvalid,
    ManifestVersionUnknown,
    RevisionAmbiguous,
    SnapshotAmbiguous,
    SnapshotNotFound,
    SnapshotNotVouched,
    StoreError,
    UsageError,
)
from fakes.catalog import (
    State,
    catalog_of,
    signature_checked_catalog,
    signed,
    snapshot,
    utc_time,
)

OLD = snapshot("2026-08-18", token="9f2c41d07b6a", revision=100)
MIDDLE = snapshot("2026-08-19", token="9f2caaaaaaaa", revision=200)
NEWEST_DAMAGED = snapshot("2026-08-20", token="0123456789ab", revision=300, state="damaged")
CATALOG = catalog_of(OLD, MIDDLE, NEWEST_DAMAGED)

BEFORE_BUMP = snapshot("2026-08-19", revision=52, entries=60)
AFTER_BUMP = snapshot("2026-08-20", revision=1_000_080, entries=33)


@pytest.mark.parametrize(
    "text",
    [
        "20260818T000000Z-9f2c41d07b6a",
        "20260818",
        "20260818T000000Z-9",
        "20260818t00",
        "9f2c41d07b6a",
        "9f2c4",
        "9F2C4",
        "  9f2c4  ",
    ],
)
def test_selects_by_a_prefix_of_the_id_or_token(text: str) -> None:
    selection = select(CATALOG, parse_selector(text))

    assert selection.snapshot == OLD
    assert selection.is_exact


@pytest.mark.parametrize(
    ("selector", "expected", "is_exact"),
    [
        pytest.param(parse_selector("latest"), NEWEST_DAMAGED, True, id="latest includes damaged snapshots"),
        pytest.param(parse_selector("latest-verified"), MIDDLE, True, id="latest-verified skips damaged snapshots"),
        pytest.param(AtTime(utc_time("2026-08-19")), MIDDLE, True, id="exact time"),
        pytest.param(AtTime(utc_time("2026-08-19 23:59:59")), MIDDLE, False, id="a second before the newest snapshot"),
        pytest.param(AtTime(utc_time("2026-08-18 23:59:59")), OLD, False, id="a second before the middle snapshot"),
        pytest.param(AtTime(utc_time("2030-01-01")), NEWEST_DAMAGED, False, id="time after all snapshots"),
        pytest.param(AtRevision(200), MIDDLE, True, id="exact revision"),
        pytest.param(AtRevision(300), NEWEST_DAMAGED, True, id="exact revision of the newest snapshot"),
        pytest.param(AtRevision(299), MIDDLE, False, id="revision between snapshots"),
        pytest.param(AtRevision(9999), NEWEST_DAMAGED, False, id="revision above all snapshots"),
    ],
)
def test_selects_the_newest_matching_snapshot(selector: Selector, expected: Snapshot, is_exact: bool) -> None:
    selection = select(CATALOG, selector)

    assert selection.snapshot == expected
    assert selection.is_exact == is_exact


@pytest.mark.parametrize("presence", [DataPresence.MISSING, DataPresence.SIZE_DIFFERS])
def test_latest_verified_skips_missing_or_truncated_data(presence: DataPresence) -> None:
    intact = snapshot("2026-08-19")
    catalog = catalog_of(intact, replace(snapshot("2026-08-20"), data=presence))

    selection = select(catalog, parse_selector("latest-verified"))

    assert selection.snapshot == intact
    assert selection.is_exact


def test_prefers_the_later_of_two_snapshots_with_the_same_revision() -> None:
    """The later snapshot has the more recent leases."""
    later = snapshot("2026-08-20", revision=7)

    selection = select(catalog_of(snapshot("2026-08-19", revision=7), later), AtRevision(7))

    assert selection.snapshot == later
    assert selection.is_exact


def test_revision_skipped_by_a_bump_selects_the_snapshot_before_the_recovery() -> None:
    selection = select(catalog_of(BEFORE_BUMP, AFTER_BUMP), AtRevision(500_000))

    assert selection.snapshot == BEFORE_BUMP
    assert not selection.is_exact


@pytest.mark.parametrize(
    ("selector", "error_type", "suggested", "hint"),
    [
        pytest.param(parse_selector("9f2c"), SnapshotAmbiguous, [OLD, MIDDLE], "", id="ambiguous prefix"),
        pytest.param(
            parse_selector("20260819T040000Z"),
            SnapshotNotFound,
            [MIDDLE],
            "snapshot list --cluster prod",
            id="similar ID",
        ),
        pytest.param(AtTime(utc_time("2026-08-17 23:59:59")), SnapshotNotFound, [OLD], "", id="time is too early"),
        pytest.param(AtRevision(99), SnapshotNotFound, [OLD], "", id="revision is too low"),
    ],
)
def test_error_lists_the_closest_snapshots(
    selector: Selector, error_type: type[EtcdDrError], suggested: list[Snapshot], hint: str
) -> None:
    with pytest.raises(error_type) as caught:
        select(CATALOG, selector)

    assert caught.type is error_type
    assert [s for s in CATALOG.snapshots if str(s.id) in str(caught.value)] == suggested
    assert hint in caught.value.next_step


@pytest.mark.parametrize(("state", "hint"), [("unverified", "snapshot verify"), ("damaged", "snapshot save")])
def test_error_explains_how_to_get_a_verified_snapshot(state: State, hint: str) -> None:
    unusable = snapshot("2026-08-20", state=state)

    with pytest.raises(SnapshotNotFound) as caught:
        select(catalog_of(unusable), parse_selector("latest-verified"))

    assert caught.type is SnapshotNotFound
    assert str(unusable.id) in str(caught.value)
    assert hint in caught.value.next_step


@pytest.mark.parametrize(
    "selector",
    [Latest(), Latest(verified=True), parse_selector("9f2c"), AtRevision(9), AtTime(utc_time("2026-08-01"))],
    ids=["latest", "latest-verified", "ID", "revision", "time"],
)
def test_nothing_matches_in_an_empty_store(selector: Selector) -> None:
    with pytest.raises(SnapshotNotFound) as caught:
        select(catalog_of(), selector)

    assert caught.type is SnapshotNotFound


@pytest.fixture(params=["9e2fa4cf38d7116f", "cdf818194e3a8c32"], ids=["same cluster ID", "new cluster ID"])
def forked_catalog(request: pytest.FixtureRequest) -> Catalog:
    """A cluster that was restored from revision 200 without a bump, so revisions 201 to 300 were written twice."""
    return catalog_of(
        snapshot("2026-08-17", revision=100, entries=110),
        snapshot("2026-08-18", revision=200, entries=215),
        snapshot("2026-08-19", revision=300, entries=320),
        snapshot("2026-08-20", revision=310, entries=125, cluster_id=request.param),
    )


@pytest.mark.parametrize(
    ("revision", "selected_revision", "is_exact"),
    [(100, 100, True), (200, 200, True), (305, 200, False), (320, 310, False)],
)
def test_unambiguous_revision_never_selects_the_abandoned_history(
    forked_catalog: Catalog, revision: int, selected_revision: int, is_exact: bool
) -> None:
    selection = select(forked_catalog, AtRevision(revision))

    assert selection.snapshot.manifest.database.revision == selected_revision
    assert selection.is_exact == is_exact


@pytest.mark.parametrize(("revision", "days"), [(250, ["18", "20"]), (300, ["19", "20"])])
def test_ambiguous_revision_suggests_a_time_per_history(
    forked_catalog: Catalog, revision: int, days: list[str]
) -> None:
    with pytest.raises(RevisionAmbiguous) as caught:
        select(forked_catalog, AtRevision(revision))

    assert re.findall(r"--at 2026-08-(\d\d)T00:00:00Z", caught.value.next_step) == days


def test_note_gives_the_revision_distance_and_the_assumed_time_zone() -> None:
    """The distance is omitted across a revision bump, because it does not reflect a number of writes."""
    catalog = catalog_of(BEFORE_BUMP, AFTER_BUMP)

    within_bump = select(catalog, AtRevision(500_000))
    after_bump = select(catalog, AtRevision(1_000_090))
    without_zone = select(catalog, parse_time_selector("2026-08-19 04:00"))

    assert within_bump.note == "the snapshot is at revision 52, before a recovery bumped the revision"
    assert after_bump.note == "the snapshot is at revision 1000080, 10 revisions before 1000090"
    assert "UTC" in without_zone.note


@pytest.mark.parametrize(
    ("code", "error_type"),
    [
        ("manifest.invalid", ManifestInvalid),
        ("manifest.version_unknown", ManifestVersionUnknown),
        ("store.denied", StoreError),
    ],
)
def test_selecting_an_unreadable_snapshot_raises_the_read_error(code: str, error_type: type[EtcdDrError]) -> None:
    """SnapshotNotFound would wrongly suggest a typo in the ID."""
    entry = UnreadableEntry("20260101T000000Z-aaaaaaaaaaaa", code, "does not parse")

    with pytest.raises(EtcdDrError, match="does not parse") as caught:
        select(replace(CATALOG, unreadable=(entry,)), parse_selector("20260101"))

    assert type(caught.value) is error_type
    assert ("delete --corrupt" in caught.value.next_step) is (code == "manifest.invalid")


def test_reports_a_folder_without_a_manifest_as_incomplete() -> None:
    entry = UncommittedEntry("20260101T000000Z-aaaaaaaaaaaa", utc_time("2026-01-01"), 1, 9)

    with pytest.raises(SnapshotNotFound, match="is incomplete"):
        select(replace(CATALOG, uncommitted=(entry,)), parse_selector("20260101"))


@pytest.mark.parametrize("text", ["", "   ", "9f2", "yesterday", "latest-proven", "../../etc", "9f2c*", "x" * 500])
def test_rejects_an_invalid_selector(text: str) -> None:
    with pytest.raises(UsageError):
        parse_selector(text)


FORGED = snapshot("2026-08-20 04:00", token="9f2c41d0ffff", revision=400)
CATALOG_WITH_FORGERY = signature_checked_catalog(signed(OLD), signed(MIDDLE), FORGED)


@pytest.mark.parametrize("text", ["latest", "latest-verified", "9f2c41d0"])
def test_keywords_and_shared_prefixes_skip_an_unsigned_snapshot(text: str) -> None:
    """Anyone with write access to the store can add a newer snapshot, or a snapshot with a similar ID."""
    selection = select(CATALOG_WITH_FORGERY, parse_selector(text))

    assert selection.snapshot.signature.is_acceptable
    assert ("skipped 1 newer snapshot" in selection.note) is text.startswith("latest")


def test_unsigned_snapshot_can_be_inspected_but_not_used_until_trusted() -> None:
    selector = parse_selector(str(FORGED.id))

    assert select(CATALOG_WITH_FORGERY, selector, uses_content=False).snapshot.id == FORGED.id
    with pytest.raises(SnapshotNotVouched) as caught:
        select(CATALOG_WITH_FORGERY, selector)
    assert f"etcd-dr snapshot sign --cluster prod {FORGED.id}" in caught.value.next_step
    assert f"--trust-unsigned {FORGED.id}" in caught.value.next_step
    with pytest.raises(SnapshotNotVouched) as in_a_request:
        select(CATALOG_WITH_FORGERY, selector, has_options=False)
    assert "--trust-unsigned" not in in_a_request.value.next_step
    assert select(trust_snapshots(CATALOG_WITH_FORGERY, [str(FORGED.id)]), selector).snapshot.id == FORGED.id


def test_cannot_trust_a_snapshot_by_keyword() -> None:
    """The keyword could match a snapshot that the user has never inspected."""
    with pytest.raises(UsageError):
        trust_snapshots(CATALOG_WITH_FORGERY, ["latest"])


@pytest.mark.parametrize(
    "selector", [Latest(), Latest(verified=True), AtRevision(400), parse_time_selector("2026-08-21")]
)
def test_suggests_signing_if_all_snapshots_are_unsigned(selector: Selector) -> None:
    """Reporting an empty store would be wrong and alarming."""
    with pytest.raises(SnapshotNotFound) as caught:
        select(signature_checked_catalog(OLD, MIDDLE), selector)

    assert "etcd-dr snapshot sign --cluster prod --all" in caught.value.next_step


NOW = datetime(2026, 12, 22, 10, 0, tzinfo=UTC)


@pytest.mark.parametrize(
    ("text", "expected", "assumption"),
    [
        ("2026-08-20T03:00:00Z", "2026-08-20 03:00", ""),
        ("2026-08-20T05:00:00+02:00", "2026-08-20 03:00", ""),
        ("2026-08-20T05:00+0200", "2026-08-20 03:00", ""),
        ("20260820T030000Z", "2026-08-20 03:00", ""),
        ("2026-08-20 03:00", "2026-08-20 03:00", "UTC"),
        ("2026-08-20T03:00:00", "2026-08-20 03:00", "UTC"),
        (" 2026-08-20 ", "2026-08-20 00:00", "midnight UTC"),
        ("Thu Aug 20 03:00:00 UTC 2026", "2026-08-20 03:00", ""),
        ("2026-08-20 05:00:00.123456789 +0200", "2026-08-20 03:00:00.123456", ""),
        ("2026-08-19 19:00:00.123456789 -0800", "2026-08-20 03:00:00.123456", ""),
        ("@1787194800", "2026-08-20 03:00", ""),
        ("20.08.2026", "2026-08-20 00:00", "midnight UTC"),
    ],
)
def test_parses_absolute_times(text: str, expected: str, assumption: str) -> None:
    assert parse_time_selector(text) == AtTime(utc_time(expected), assumption)


@pytest.mark.parametrize(
    ("text", "expected", "assumption"),
    [
        ("10m", "2026-12-22T09:50Z", ""),
        ("-1h30m", "2026-12-22T08:30Z", ""),
        ("10 minutes ago", "2026-12-22T09:50Z", ""),
        ("9:42", "2026-12-22T09:42Z", "UTC, today"),
        ("10:42:13", "2026-12-21T10:42:13Z", "UTC, yesterday, to avoid a time in the future"),
        ("10:42+02:00", "2026-12-22T08:42Z", "today"),
        ("2026-12-21 10:42:13", "2026-12-21T10:42:13Z", "UTC"),
        ("10:42 CET", "2026-12-22T09:42Z", "today"),
        ("10:42 PM", "2026-12-21T22:42Z", "UTC, yesterday, to avoid a time in the future"),
        ("2026-07-21 10:42 Europe/Berlin", "2026-07-21T08:42Z", ""),
        ("yesterday 18:00", "2026-12-21T18:00Z", "UTC"),
        ("gestern um 18:00 Uhr", "2026-12-21T18:00Z", "UTC"),
        ("3 days ago 10:42", "2026-12-19T10:42Z", "UTC"),
        ("Tue 11:00 UTC", "2026-12-15T11:00Z", "the most recent Tue"),
        ("12 Dec 03:00 UTC", "2026-12-12T03:00Z", "the most recent 12 Dec"),
        ("24.12. 18:00", "2025-12-24T18:00Z", "UTC, the most recent 24.12."),
        ("21.12.2026 10:42", "2026-12-21T10:42Z", "UTC"),
        ("Di 22. Dez 09:28:11 CET 2026", "2026-12-22T08:28:11Z", ""),
        ("Tue Dec 22 07:16:22 UTC 2026", "2026-12-22T07:16:22Z", ""),
    ],
)
def test_parses_times_relative_to_now(text: str, expected: str, assumption: str) -> None:
    assert parse_time_selector(text, now=NOW) == AtTime(utc_time(expected), assumption)


@pytest.mark.parametrize(
    "text",
    [
        *("", "yesterday", "2h ago", "2 days before 2026-08-20", "04/05/2026", "2026-08-20 03:00 IST", "03:00"),
        *("2026-13-01", "1755658800", "2026-08-20T03:00:00+99:00", "0001-01-01T00:00+14:00"),
    ],
)
def test_rejects_an_invalid_or_ambiguous_absolute_time(text: str) -> None:
    """A wrong guess would recover the wrong state."""
    with pytest.raises(UsageError):
        parse_time_selector(text)


@pytest.mark.parametrize(
    "text",
    [
        *("25:00", "10M", "10", "ago", "9999999999999w", "10 fortnights", "10:42 CST", "10:42 America/Indiana"),
        *("", "at", "30 Feb 10:00", "13:00 pm", "1" * 5000 + "x"),
    ],
)
def test_rejects_an_invalid_or_ambiguous_relative_time(text: str) -> None:
    """`10M` is ambiguous, because other tools interpret it as ten months."""
    with pytest.raises(UsageError):
        parse_time_selector(text, now=NOW)


@given(st.datetimes(min_value=datetime(2000, 1, 1), max_value=datetime(2100, 1, 1), timezones=st.just(UTC)))
def test_iso_timestamps_round_trip(value: datetime) -> None:
    assert parse_time_selector(value.isoformat()).timestamp == value


@given(st.text(max_size=50))
def test_any_text_is_a_selector_or_a_usage_error(text: str) -> None:
    for parse in (parse_selector, parse_time_selector):
        with contextlib.suppress(UsageError):
            parse(text)
