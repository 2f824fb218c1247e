"""Which snapshot somebody means, what they are told when there is none, and times as people write and say them.

A row is a store (fakes/shorthand.py), what is asked (text as it is typed, a revision, or `at TIME`), and the answer.
Snapshots are named by their place in the store.
"""

from __future__ import annotations

import contextlib
import re
from dataclasses import replace
from datetime import UTC, datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_dr.domain.snapshots.catalog import UncommittedEntry, UnreadableEntry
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
from fakes.catalog import catalog_of, moment, signed, snapshot, trusting_catalog
from fakes.shorthand import at, written
from rows import rows

THREE = (
    "18,token=9f2c41d07b6a,revision=100 19,token=9f2caaaaaaaa,revision=200 20,token=0123456789ab,revision=300,damaged"
)
RAISED = "19,revision=52,entries=60 20,revision=1000080,entries=33"
# Restored by hand from the second snapshot, it counts on from there: what came before that was written once.
TWICE = (
    "17,revision=100,entries=110 18,revision=200,entries=215 19,revision=300,entries=320 20,revision=310,entries=125"
)
BY_TIME = ("20260818T000000Z-9f2c41d07b6a", "20260818", "20260818T000000Z-9", "20260818t00")
BOTH_IDS = {"under the same id": TWICE, "under another id": f"{TWICE},cluster_id=cdf818194e3a8c32"}


def asked(question: str | int) -> Selector:
    if isinstance(question, int):
        return AtRevision(question)
    return AtTime(at(question[3:])) if question.startswith("at ") else parse_selector(question)


# Store, question, which one, and whether it is the very time or revision.
FOUND = [
    *[
        pytest.param(THREE, text, 0, True, id=f"an id, or how its time or token begins: {text}")
        for text in (*BY_TIME, "9f2c41d07b6a", "9f2c4", "9F2C4", "  9f2c4  ")
    ],
    pytest.param(THREE, "latest", 2, True, id="latest is the newest whatever its state"),
    pytest.param(THREE, "latest-verified", 1, True, id="latest-verified passes over a damaged one"),
    pytest.param("19 20,lost", "latest-verified", 0, True, id="latest-verified passes over one whose data is gone"),
    pytest.param("19 20,cut", "latest-verified", 0, True, id="latest-verified passes over one whose data is cut off"),
    pytest.param(THREE, "at 19", 1, True, id="the very time"),
    pytest.param(THREE, "at 19T23:59:59", 1, False, id="never one from after the time"),
    pytest.param(THREE, "at 18T23:59:59", 0, False, id="a second before the middle one"),
    pytest.param(THREE, "at 2030-01-01", 2, False, id="a time after all"),
    pytest.param(THREE, 200, 1, True, id="the very revision"),
    pytest.param(THREE, 300, 2, True, id="the very revision of the newest"),
    pytest.param(THREE, 299, 1, False, id="never one from above the revision"),
    pytest.param(THREE, 9999, 2, False, id="a revision above all"),
    pytest.param(
        "19,revision=7 20,revision=7", 7, 1, True, id="of two with one revision the later, which has the later leases"
    ),
    pytest.param(RAISED, 500_000, 0, False, id="a revision that a recovery skipped"),
    *[
        pytest.param(
            store,
            revision,
            which,
            is_exact,
            id=f"revision {revision} was written once, never in the abandoned history, {how}",
        )
        for how, store in BOTH_IDS.items()
        for revision, which, is_exact in ((100, 0, True), (200, 1, True), (305, 1, False), (320, 3, False))
    ],
]
# Store, question, the error, the snapshots that it names, and words of its next step.
REFUSED = [
    pytest.param(THREE, "9f2c", SnapshotAmbiguous, [0, 1], "", id="an ambiguous beginning lists its candidates"),
    pytest.param(
        THREE,
        "20260819T040000Z",
        SnapshotNotFound,
        [1],
        "snapshot list --cluster prod",
        id="no match names what is alike",
    ),
    pytest.param(
        "20,unproven",
        "latest-verified",
        SnapshotNotFound,
        [0],
        "snapshot verify",
        id="an unproven one is worth a proof",
    ),
    pytest.param(
        "20,damaged", "latest-verified", SnapshotNotFound, [0], "snapshot save", id="a damaged one is not worth a proof"
    ),
    pytest.param(THREE, "at 17T23:59:59", SnapshotNotFound, [0], "", id="a time before all names the oldest"),
    pytest.param(THREE, 99, SnapshotNotFound, [0], "", id="a revision below all names the lowest"),
    *[
        pytest.param("", question, SnapshotNotFound, [], "", id=f"an empty store has no {question}")
        for question in ("latest", "latest-verified", "9f2c", 9, "at 01")
    ],
]


@pytest.mark.parametrize(("store", "question", "which", "is_exact"), FOUND)
def test_snapshot_is_found(store: str, question: str | int, which: int, is_exact: bool) -> None:
    catalog = catalog_of(*written(store))

    selection = select(catalog, asked(question))

    assert (selection.snapshot, selection.is_exact) == (catalog.snapshots[which], is_exact)


@pytest.mark.parametrize(("store", "question", "kind", "named", "step"), REFUSED)
def test_nothing_is_guessed(
    store: str, question: str | int, kind: type[EtcdDrError], named: list[int], step: str
) -> None:
    snapshots = written(store)

    with pytest.raises(kind) as caught:
        select(catalog_of(*snapshots), asked(question))

    assert type(caught.value) is kind
    assert [place for place, each in enumerate(snapshots) if str(each.id) in str(caught.value)] == named
    assert step in caught.value.next_step


@rows("store", BOTH_IDS)
@pytest.mark.parametrize(("revision", "days"), [(250, ["18", "20"]), (300, ["19", "20"])])
def test_revision_of_two_histories_is_given_by_its_time(store: str, revision: int, days: list[str]) -> None:
    with pytest.raises(RevisionAmbiguous) as refused:
        select(catalog_of(*written(store)), AtRevision(revision))

    assert re.findall(r"--at 2026-08-(\d\d)T00:00:00Z", refused.value.next_step) == days


def test_note_says_how_far_off_it_is_and_what_was_assumed() -> None:
    """The distance says nothing of writes where a recovery raised the revisions; who meant local time notices."""
    raised = catalog_of(*written(RAISED))

    assert (
        select(raised, asked(500_000)).note == "the snapshot is at revision 52, before a recovery bumped the revision"
    )
    assert select(raised, asked(1_000_090)).note == "the snapshot is at revision 1000080, 10 revisions before 1000090"
    assert "UTC" in select(raised, parse_time_selector("2026-08-19 04:00")).note


OLD, MIDDLE, _ = written(THREE)
CATALOG = catalog_of(OLD, MIDDLE)


@pytest.mark.parametrize(
    ("code", "kind"),
    [
        ("manifest.invalid", ManifestInvalid),
        ("manifest.version_unknown", ManifestVersionUnknown),
        ("store.denied", StoreError),
    ],
)
def test_unreadable_manifest_that_is_named_ends_in_its_own_error(code: str, kind: type[EtcdDrError]) -> None:
    """Damage is no typing error: whoever types its id learns that it is there, and why it cannot be used."""
    entry = UnreadableEntry("20260101T000000Z-aaaaaaaaaaaa", code, "does not parse")

    with pytest.raises(EtcdDrError, match="does not parse") as caught:
        select(replace(CATALOG, unreadable=(entry,)), parse_selector("20260101"))

    assert type(caught.value) is kind
    assert ("delete --broken" in caught.value.next_step) is (code == "manifest.invalid")


def test_a_folder_without_a_manifest_is_said_to_be_there() -> None:
    entry = UncommittedEntry("20260101T000000Z-aaaaaaaaaaaa", moment("2026-01-01"), 1, 9)

    with pytest.raises(SnapshotNotFound, match="is incomplete"):
        select(replace(CATALOG, uncommitted=(entry,)), parse_selector("20260101"))


@pytest.mark.parametrize("text", ["", "   ", "9f2", "yesterday", "latest-proven", "../../etc", "9f2c*", "x" * 500])
def test_what_can_be_no_selector_is_a_usage_error(text: str) -> None:
    with pytest.raises(UsageError):
        parse_selector(text)


PLANTED = snapshot("2026-08-20 04:00", token="9f2c41d0ffff", revision=400)
TRUSTING = trusting_catalog(signed(OLD), signed(MIDDLE), PLANTED)


@pytest.mark.parametrize("text", ["latest", "latest-verified", "9f2c41d0"])
def test_nothing_but_its_own_id_means_a_snapshot_that_nobody_vouches_for(text: str) -> None:
    """Whoever can write to the store can make the newest one, and one whose id begins like ours."""
    selection = select(TRUSTING, parse_selector(text))

    assert selection.snapshot.signature.is_acceptable
    assert ("skipped 1 newer snapshot" in selection.note) is text.startswith("latest")


def test_one_that_is_named_is_found_to_look_and_refused_to_whoever_would_use_it() -> None:
    """The refusal has both ways on: to vouch for it, and to trust it this once."""
    which = parse_selector(str(PLANTED.id))

    assert select(TRUSTING, which, uses_content=False).snapshot.id == PLANTED.id
    with pytest.raises(SnapshotNotVouched) as caught:
        select(TRUSTING, which)
    assert f"etcd-dr snapshot sign --cluster prod {PLANTED.id}" in caught.value.next_step
    assert f"--trust-unsigned {PLANTED.id}" in caught.value.next_step
    with pytest.raises(SnapshotNotVouched) as in_a_request:
        select(TRUSTING, which, has_options=False)
    assert "--trust-unsigned" not in in_a_request.value.next_step
    assert select(trust_snapshots(TRUSTING, [str(PLANTED.id)]), which).snapshot.id == PLANTED.id


def test_a_word_trusts_nothing() -> None:
    """It would trust what nobody has seen."""
    with pytest.raises(UsageError):
        trust_snapshots(TRUSTING, ["latest"])


@pytest.mark.parametrize(
    "selector", [Latest(), Latest(verified=True), AtRevision(400), parse_time_selector("2026-08-21")]
)
def test_where_nobody_vouches_for_any_the_way_on_is_to_sign(selector: Selector) -> None:
    """That there is no snapshot would be wrong, and frightening."""
    with pytest.raises(SnapshotNotFound) as caught:
        select(trusting_catalog(OLD, MIDDLE), selector)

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
def test_times_are_read_as_people_write_them(text: str, expected: str, assumption: str) -> None:
    assert parse_time_selector(text) == AtTime(moment(expected), assumption)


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
def test_time_is_seen_from_now(text: str, expected: str, assumption: str) -> None:
    assert parse_time_selector(text, now=NOW) == AtTime(moment(expected), assumption)


@pytest.mark.parametrize(
    "text",
    [
        *("", "yesterday", "2h ago", "2 days before 2026-08-20", "04/05/2026", "2026-08-20 03:00 IST", "03:00"),
        *("2026-13-01", "1755658800", "2026-08-20T03:00:00+99:00", "0001-01-01T00:00+14:00"),
    ],
)
def test_what_is_no_time_by_itself_is_refused(text: str) -> None:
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
def test_what_is_no_time_from_now_is_refused(text: str) -> None:
    """A month is none either: elsewhere `6M` would be half a year."""
    with pytest.raises(UsageError):
        parse_time_selector(text, now=NOW)


@given(st.datetimes(min_value=datetime(2000, 1, 1), max_value=datetime(2100, 1, 1), timezones=st.just(UTC)))
def test_every_written_moment_is_read_back(value: datetime) -> None:
    assert parse_time_selector(value.isoformat()).timestamp == value


@given(st.text(max_size=50))
def test_any_text_is_a_selector_or_a_usage_error(text: str) -> None:
    for parse in (parse_selector, parse_time_selector):
        with contextlib.suppress(UsageError):
            parse(text)
