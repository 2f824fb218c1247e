"""Snapshot selection: combined options, notes about skipped snapshots, and the errors if no snapshot matches."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from datetime import datetime, timedelta

import pytest

from etcd_dr.domain.signatures import SignatureCheck, SignatureStatus
from etcd_dr.domain.snapshots.ancestry import Ancestry, Fork, ForkCause
from etcd_dr.domain.snapshots.catalog import Catalog, UncommittedEntry, UnreadableEntry, VanishedSnapshot
from etcd_dr.domain.snapshots.hidden import HiddenSnapshot
from etcd_dr.domain.snapshots.manifest import SAFETY_LABEL
from etcd_dr.domain.snapshots.selection import (
    AtRevision,
    AtTime,
    ById,
    Latest,
    Selector,
    describe_skipped,
    parse_selector,
    parse_time_selector,
    select,
    selector_from_options,
    trust_snapshots,
)
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import (
    ManifestVersionUnknown,
    RevisionAmbiguous,
    SnapshotAmbiguous,
    SnapshotNotFound,
    SnapshotNotVouched,
    UsageError,
)
from etcd_dr.hints import hint_commands
from fakes.catalog import (
    catalog_of,
    daily_snapshots,
    signature_checked_catalog,
    signed,
    snapshot,
    utc_time,
    with_manifest,
)

MONDAY, TUESDAY, WEDNESDAY, THURSDAY, FRIDAY = daily_snapshots("2026-08-17", "2026-08-21")
NOW = utc_time("2026-08-22")
SECOND = timedelta(seconds=1)


def with_hidden(catalog: Catalog, *snapshots: Snapshot) -> Catalog:
    return replace(catalog, hidden=tuple(HiddenSnapshot(str(hidden.id), hidden.taken_at, NOW) for hidden in snapshots))


def with_vanished(catalog: Catalog, *snapshots: Snapshot) -> Catalog:
    return replace(catalog, vanished=tuple(VanishedSnapshot(str(missing.id), "newest.json") for missing in snapshots))


def not_found_error(catalog: Catalog, selector: Selector) -> SnapshotNotFound:
    with pytest.raises(SnapshotNotFound) as raised:
        select(catalog, selector)
    return raised.value


# Options


@pytest.mark.parametrize(
    ("at", "revision", "subject"),
    [
        ("10m", None, "SNAPSHOT and --at"),
        (None, 5, "SNAPSHOT and --revision"),
        ("10m", 5, "SNAPSHOT and --at and --revision"),
    ],
)
def test_error_names_the_conflicting_options(at: str | None, revision: int | None, subject: str) -> None:
    with pytest.raises(UsageError) as raised:
        selector_from_options("latest", at=at, revision=revision, now=NOW)

    assert raised.value.subject == subject


def test_revision_can_be_combined_with_a_time() -> None:
    selector = selector_from_options(None, at="2026-08-20T03:00:00Z", revision=5, now=NOW)

    assert selector == AtRevision(5, by=utc_time("2026-08-20 03:00"))


@pytest.mark.parametrize("parse", [parse_selector, parse_time_selector])
def test_error_truncates_a_long_argument(parse: Callable[[str], Selector]) -> None:
    with pytest.raises(UsageError) as raised:
        parse("x" * 200)

    assert raised.value.subject == repr("x" * 80)


def test_padded_keyword_cannot_be_trusted_and_is_truncated_in_the_error() -> None:
    with pytest.raises(UsageError) as raised:
        trust_snapshots(signature_checked_catalog(MONDAY), ["latest".ljust(200)])

    assert raised.value.subject == "--trust-unsigned " + "latest".ljust(80)


@pytest.mark.parametrize(
    ("text", "assumption"),
    [("Thu Aug 20 03:00:00 2026", "UTC"), ("Thu Aug 20 05:00:00 CEST 2026", ""), ("@1787194800", "")],
)
def test_date_output_assumes_utc_only_if_it_has_no_time_zone(text: str, assumption: str) -> None:
    assert parse_time_selector(text) == AtTime(utc_time("2026-08-20 03:00"), assumption)


# Selection by ID


@pytest.mark.parametrize("text", [str(TUESDAY.id), TUESDAY.id.token], ids=["ID", "token"])
def test_hidden_snapshot_must_be_undeleted_first(text: str) -> None:
    error = not_found_error(with_hidden(catalog_of(MONDAY), TUESDAY), parse_selector(text))

    assert f"{TUESDAY.id} is hidden" in error.message
    assert hint_commands(error.next_step) == ["etcd-dr snapshot undelete"]


def test_error_for_a_vanished_snapshot_names_the_record_that_references_it() -> None:
    error = not_found_error(with_vanished(catalog_of(MONDAY), TUESDAY), parse_selector(str(TUESDAY.id)))

    assert "still referenced by newest.json" in error.message


def test_unfinished_upload_is_reported_as_incomplete() -> None:
    upload = UncommittedEntry(str(TUESDAY.id), NOW, object_count=1, size_bytes=100)

    error = not_found_error(replace(catalog_of(MONDAY), uncommitted=(upload,)), parse_selector(upload.name))

    assert f"{TUESDAY.id} is incomplete" in error.message


def test_unknown_manifest_version_suggests_checking_the_installed_version() -> None:
    entry = UnreadableEntry(str(TUESDAY.id), ManifestVersionUnknown.code, "unknown version 2")

    with pytest.raises(ManifestVersionUnknown) as raised:
        select(replace(catalog_of(MONDAY), unreadable=(entry,)), parse_selector(entry.name))

    assert hint_commands(raised.value.next_step) == ["etcd-dr version"]


def test_does_not_suggest_signing_a_snapshot_with_a_broken_signature() -> None:
    tampered = replace(MONDAY, signature=SignatureCheck(SignatureStatus.BROKEN, "operator@prod"))

    with pytest.raises(SnapshotNotVouched) as raised:
        select(signature_checked_catalog(tampered), ById(tampered.id.token))

    assert hint_commands(raised.value.next_step) == ["etcd-dr snapshot list --cluster prod"]
    assert raised.value.context["signer"] == "operator@prod"


def test_mistyped_id_suggests_a_snapshot_that_shares_four_characters() -> None:
    similar = snapshot("2026-08-01", token="abcd00000000")

    error = not_found_error(catalog_of(similar, MONDAY, TUESDAY), ById("abcdf"))

    assert f"Closest match: {similar.id}" in error.message


def test_id_that_shares_fewer_than_four_characters_suggests_the_newest_snapshot() -> None:
    oldest = snapshot("2026-08-01", token="abc000000000")

    error = not_found_error(catalog_of(oldest, MONDAY, TUESDAY), ById("abcdf"))

    assert f"Closest match: {TUESDAY.id}" in error.message


def test_empty_catalog_has_no_closest_match() -> None:
    assert "Closest" not in not_found_error(catalog_of(), ById("abcd")).message


@pytest.mark.parametrize(("count", "ending"), [(8, "(revision 8)"), (10, "(revision 8) and 2 more")])
def test_ambiguous_prefix_lists_at_most_eight_snapshots(count: int, ending: str) -> None:
    snapshots = [snapshot(f"2026-08-{day:02}", revision=day) for day in range(1, count + 1)]

    with pytest.raises(SnapshotAmbiguous) as raised:
        select(catalog_of(*snapshots), ById("202608"))

    assert raised.value.message.endswith(ending)


# Selection by keyword, time or revision


@pytest.mark.parametrize(
    ("catalog", "reason"),
    [
        (with_hidden(catalog_of(), MONDAY), "all snapshots are hidden"),
        (catalog_of(snapshot("2026-08-17", state="unverified")), "the only snapshot is not verified"),
        (signature_checked_catalog(MONDAY), "the only snapshot has no trusted signature"),
        (signature_checked_catalog(MONDAY, TUESDAY), "none of the 2 snapshots has a trusted signature"),
    ],
)
def test_explains_why_there_is_no_verified_snapshot(catalog: Catalog, reason: str) -> None:
    assert reason in not_found_error(catalog, Latest(verified=True)).message


def test_suggests_verification_if_only_some_snapshots_are_damaged() -> None:
    catalog = catalog_of(snapshot("2026-08-17", state="damaged"), snapshot("2026-08-18", state="unverified"))

    error = not_found_error(catalog, Latest(verified=True))

    assert "none of the 2 snapshots is verified" in error.message
    assert hint_commands(error.next_step) == ["etcd-dr snapshot verify --cluster prod latest"]


@pytest.mark.parametrize(
    ("text", "phrase"), [("2026-08-01 03:00", "03:00:00Z (assuming UTC)."), ("2026-08-01T03:00:00Z", "03:00:00Z.")]
)
def test_error_for_an_early_time_reports_an_assumed_time_zone(text: str, phrase: str) -> None:
    assert phrase in not_found_error(catalog_of(MONDAY), parse_time_selector(text)).message


def test_exact_time_needs_no_note() -> None:
    assert select(catalog_of(MONDAY), AtTime(MONDAY.taken_at)).note == ""


def test_time_selects_the_history_of_a_reused_revision() -> None:
    shared = snapshot("2026-08-17", revision=100, entries=100)
    abandoned = snapshot("2026-08-18", revision=150, entries=150)
    restored = snapshot("2026-08-19", revision=120, entries=25)
    newest = snapshot("2026-08-20", revision=200, entries=105)
    catalog = catalog_of(shared, abandoned, restored, newest)

    assert select(catalog, AtRevision(150, by=restored.taken_at - SECOND)).snapshot == abandoned
    assert select(catalog, AtRevision(150, by=restored.taken_at)).snapshot == restored


def test_time_after_a_restore_skips_the_snapshots_of_the_abandoned_history() -> None:
    shared = snapshot("2026-08-17", revision=100, entries=100)
    abandoned = snapshot("2026-08-18", revision=150, entries=150)
    restored = snapshot("2026-08-19", revision=200, entries=105)

    selection = select(catalog_of(shared, abandoned, restored), AtRevision(150, by=restored.taken_at))

    assert selection.snapshot == shared
    assert not selection.is_exact


def test_discarded_revision_needs_a_time_because_the_restored_cluster_may_have_reached_it() -> None:
    shared = snapshot("2026-08-17", revision=100, entries=100)
    abandoned = snapshot("2026-08-18", revision=150, entries=150)
    restored = snapshot("2026-08-19", revision=120, entries=25)

    catalog = catalog_of(shared, abandoned, restored)

    assert select(catalog, AtRevision(140, by=abandoned.taken_at)).snapshot == shared
    with pytest.raises(RevisionAmbiguous):
        select(catalog, AtRevision(140))


def test_revision_after_all_snapshots_selects_the_current_history() -> None:
    abandoned = snapshot("2026-08-18", revision=150, entries=150)
    restored = snapshot("2026-08-19", revision=120, entries=25)

    assert select(catalog_of(abandoned, restored), AtRevision(160)).snapshot == restored


def test_time_selects_the_newest_snapshot_if_no_history_contains_the_revision() -> None:
    abandoned = snapshot("2026-08-18", revision=150, entries=150)
    restored = snapshot("2026-08-19", revision=120, entries=25)

    assert select(catalog_of(abandoned, restored), AtRevision(160, by=NOW)).snapshot == restored


def test_time_after_a_restore_selects_the_new_history_even_if_only_the_old_history_contains_the_revision() -> None:
    abandoned = snapshot("2026-08-18", revision=150, entries=150)
    restored = snapshot("2026-08-19", revision=120, entries=25)

    selection = select(catalog_of(abandoned, restored), AtRevision(150, by=NOW))

    assert selection.snapshot == restored
    assert not selection.is_exact


# Notes about skipped snapshots


@pytest.mark.parametrize(
    ("selector", "phrase"),
    [
        (Latest(), f"hide 3 newer snapshots (newest: {FRIDAY.id})"),
        (AtTime(THURSDAY.taken_at), f"hide 2 newer snapshots (newest: {THURSDAY.id})"),
        (AtTime(THURSDAY.taken_at - SECOND), f"hide 1 newer snapshot (newest: {WEDNESDAY.id})"),
    ],
)
def test_reports_hidden_snapshots_that_are_a_closer_match(selector: Selector, phrase: str) -> None:
    catalog = with_hidden(catalog_of(TUESDAY), MONDAY, TUESDAY, WEDNESDAY, THURSDAY, FRIDAY)

    note = select(catalog, selector).note

    assert phrase in note
    assert hint_commands(note) == ["etcd-dr snapshot undelete"]


def test_reports_a_hidden_snapshot_from_the_same_second() -> None:
    hidden = snapshot(MONDAY.taken_at, token="ffffffffffff")

    assert str(hidden.id) in select(with_hidden(catalog_of(MONDAY), hidden), Latest()).note


@pytest.mark.parametrize(
    ("selector", "phrase"),
    [
        (Latest(), f"{FRIDAY.id} (and 2 more) is missing"),
        (AtTime(THURSDAY.taken_at), f"{THURSDAY.id} (and 1 more) is missing"),
        (AtTime(THURSDAY.taken_at - SECOND), f"{WEDNESDAY.id} is missing"),
    ],
)
def test_reports_vanished_snapshots_that_are_a_closer_match(selector: Selector, phrase: str) -> None:
    catalog = with_vanished(catalog_of(TUESDAY), MONDAY, WEDNESDAY, THURSDAY, FRIDAY)

    assert phrase in select(catalog, selector).note


def test_reports_unsigned_snapshots_that_are_a_closer_match() -> None:
    catalog = signature_checked_catalog(MONDAY, signed(TUESDAY), WEDNESDAY, THURSDAY, FRIDAY)

    assert "skipped 2 newer snapshots" in select(catalog, AtTime(THURSDAY.taken_at)).note


def test_selected_unsigned_snapshot_does_not_count_as_skipped() -> None:
    catalog = signature_checked_catalog(MONDAY)
    selected = select(catalog, ById(MONDAY.id.token), uses_content=False).snapshot

    assert describe_skipped(catalog, after=selected) == ""


def test_reports_a_cluster_reset_only_if_it_happened_by_the_requested_time() -> None:
    last_good = snapshot("2026-08-17", revision=9000, entries=12_000, keys=1000)
    empty = snapshot("2026-08-18", revision=20, entries=30, keys=15)
    catalog = catalog_of(last_good, empty)

    assert "lost its data" in describe_skipped(catalog, after=last_good, until=empty.taken_at)
    assert describe_skipped(catalog, after=last_good, until=empty.taken_at - SECOND) == ""


def test_id_prefix_requires_four_characters() -> None:
    assert parse_selector("4cb2") == ById("4cb2")
    with pytest.raises(UsageError, match="too short"):
        parse_selector("4cb")


@pytest.mark.parametrize(
    ("until", "is_reported"), [(None, True), (TUESDAY.taken_at, True), (TUESDAY.taken_at - SECOND, False)]
)
def test_reports_an_unreadable_snapshot_up_to_the_requested_time(until: datetime | None, is_reported: bool) -> None:
    catalog = replace(
        catalog_of(MONDAY), unreadable=(UnreadableEntry(str(TUESDAY.id), "manifest.invalid", "not JSON"),)
    )

    assert ("not JSON" in describe_skipped(catalog, after=MONDAY, until=until)) is is_reported


SAFETY = with_manifest(TUESDAY, labels={SAFETY_LABEL: "true"})


@pytest.mark.parametrize(
    ("selected", "until", "is_reported"),
    [
        pytest.param(MONDAY, None, True, id="skipped"),
        pytest.param(SAFETY, None, False, id="selected"),
        pytest.param(MONDAY, MONDAY.taken_at, False, id="after the requested time"),
    ],
)
def test_reports_a_skipped_safety_snapshot(selected: Snapshot, until: datetime | None, is_reported: bool) -> None:
    note = describe_skipped(catalog_of(MONDAY, SAFETY), after=selected, until=until)

    assert ("safety snapshot" in note) is is_reported


@pytest.mark.parametrize(
    ("is_located", "until", "is_reported"),
    [
        pytest.param(False, None, True, id="the cluster may have moved"),
        pytest.param(True, None, False, id="the machines are known"),
        pytest.param(False, FRIDAY.taken_at, False, id="a time was requested"),
    ],
)
def test_reports_a_newer_snapshot_of_a_clone(is_located: bool, until: datetime | None, is_reported: bool) -> None:
    fork = Fork(cause=ForkCause.CLONE, after=str(MONDAY.id))
    clone = with_manifest(TUESDAY, ancestry=Ancestry(history=str(TUESDAY.id), fork=fork, clone=str(TUESDAY.id)))
    catalog = replace(catalog_of(MONDAY), elsewhere=(clone,), is_located=is_located)

    assert ("from a clone" in describe_skipped(catalog, after=MONDAY, until=until)) is is_reported


def test_time_does_not_select_a_later_snapshot_whose_date_is_too_early() -> None:
    misdated = replace(MONDAY, corrected_order=THURSDAY.order)

    assert select(catalog_of(TUESDAY, misdated), AtTime(WEDNESDAY.taken_at)).snapshot.id == TUESDAY.id


@pytest.mark.parametrize("now", ["2026-08-22 00:00:00", "2026-08-22 23:59:58"])
def test_time_of_day_is_not_relative_near_midnight(now: str) -> None:
    assert not parse_time_selector("yesterday 10:00", now=utc_time(now)).is_relative
