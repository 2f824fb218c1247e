"""What a catalogue says of its snapshots: names, order, the proof that counts, damage, and whose turn it is."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.catalog import TIME_LABEL, ClusterMarker, find_misdated, oldest_first
from etcd_dr.domain.snapshots.schedule import choose_for_reverification
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import (
    VerificationLevel,
    VerificationName,
    VerificationResult,
    newest_by_level,
)
from fakes.catalog import catalog_of, snapshot, with_proof
from fakes.shorthand import at, changed, written

FOREIGN_DIGITS = "".join(chr(0x660 + int(digit)) for digit in "20260820")
"""A date in Arabic-Indic digits, which `\\d` matches as well: two folders would carry one name."""
PROOF = "stored-20260820T000000Z-0123456789ab.json"


def test_names_are_parsed_into_what_they_were_made_of() -> None:
    snapshot_id, name = (
        SnapshotId(at("20"), "9f2c41d07b6a"),
        VerificationName(VerificationLevel.STORED, at("20"), "0123456789ab"),
    )

    assert SnapshotId.parse(str(snapshot_id)) == snapshot_id
    assert (str(name), VerificationName.parse(PROOF)) == (PROOF, name)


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
def test_other_text_is_no_id(text: str) -> None:
    with pytest.raises(ValueError, match=r"invalid snapshot ID|must be in"):
        SnapshotId.parse(text)


@pytest.mark.parametrize(
    "text",
    [
        "",
        PROOF[:-5],
        f"proven{PROOF[6:]}",
        PROOF.replace("ab", "AB"),
        f"{PROOF}\n",
        f"../{PROOF}",
        PROOF.replace("08", "13"),
    ],
)
def test_other_text_names_no_proof(text: str) -> None:
    with pytest.raises(ValueError, match=r"verification result|time data|month"):
        VerificationName.parse(text)


@pytest.mark.parametrize(
    ("first", "second", "when", "counts"),
    [
        pytest.param("passed", "failed", "20T01", "failed", id="a copy that rotted is good no more"),
        pytest.param("failed", "passed", "20T01", "passed", id="a copy that was repaired is good again"),
        pytest.param("passed", "inconclusive", "21", "passed", id="an inconclusive answer hides no conclusive one"),
        pytest.param("passed", "failed", "20", "failed", id="of two at one moment the failed one counts"),
    ],
)
def test_proof_that_counts_in_whichever_order_they_are_listed(first: str, second: str, when: str, counts: str) -> None:
    [one] = snapshot(at("20"), state="stored").verifications
    proofs = (
        one.replace(result=VerificationResult(first)),
        one.replace(result=VerificationResult(second), at=at(when)),
    )

    assert {newest_by_level(each)[VerificationLevel.STORED].result for each in (proofs, proofs[::-1])} == {counts}


def test_failed_proofs_and_lost_data_are_damage_and_an_open_question_is_not() -> None:
    damaged, open_question, lost, cut = written("17,damaged 18,inconclusive 19,lost 20,cut")

    assert damaged.damage.startswith("stored:")
    assert open_question.damage == ""
    assert "missing from the store" in lost.damage
    assert {(each.is_damaged, each.level) for each in (lost, cut)} == {(True, None)}


def imported(day: str, *, revision: int, origin: str = "file") -> Snapshot:
    """Return an imported snapshot; `origin` says what told its time."""
    return changed(snapshot(at(day), revision=revision), labels={TIME_LABEL: origin})


OLD, NEW, LATER = written("18,revision=200 19,revision=900 21,revision=950")


@pytest.mark.parametrize("origin", ["file", "present"])
def test_date_of_a_copy_gives_way_to_a_revision(origin: str) -> None:
    """It goes before the oldest snapshot that is a newer state."""
    copy = imported("20", revision=300, origin=origin)

    assert find_misdated((LATER, copy, OLD, NEW)) == {copy.manifest.id: NEW}
    assert oldest_first((LATER, copy, OLD, NEW)) == (OLD, copy, NEW, LATER)


@pytest.mark.parametrize(
    "other",
    [
        imported("2026-08-20", revision=300, origin="name"),
        imported("2026-08-20", revision=300, origin="option"),
        imported("2026-08-20", revision=900),
        imported("18T12", revision=300),
    ],
    ids=["named", "said", "newest-state", "in-place"],
)
def test_every_other_time_stands(other: Snapshot) -> None:
    """A cluster that was built anew has low revisions and right times."""
    everything = (OLD, NEW, LATER, other)

    assert not find_misdated(everything)
    assert oldest_first(everything) == tuple(sorted(everything, key=lambda s: s.order))


@given(
    st.lists(
        st.tuples(st.integers(1, 28), st.integers(1, 50), st.sampled_from(["file", "name"])),
        unique_by=lambda row: row[0],
    )
)
def test_no_misdated_snapshot_is_the_newest(rows: list[tuple[int, int, str]]) -> None:
    """Nothing is lost or doubled by the order, and what shows a date wrong comes after it."""
    given_rows = [imported(f"2026-08-{day:02}", revision=revision, origin=origin) for day, revision, origin in rows]

    ordered = oldest_first(given_rows)

    assert sorted(each.manifest.id for each in ordered) == sorted(each.manifest.id for each in given_rows)
    places = {each.manifest.id: place for place, each in enumerate(ordered)}
    assert all(places[copy] < places[other.manifest.id] for copy, other in find_misdated(given_rows).items())


def facts_of(store: str, marker: ClusterMarker | None = None) -> SnapshotFacts:
    catalog = catalog_of(*written(store))
    return SnapshotFacts(store="s3://bucket", interval=timedelta(hours=1), catalog=catalog, marker=marker)


@pytest.mark.parametrize("newest", ["unproven", "lost"])
def test_age_is_that_of_what_could_be_restored_today(newest: str) -> None:
    facts = facts_of(f"19 20,{newest}")

    assert (facts.newest_verified_taken_at, facts.newest.taken_at) == (at("19"), at("20"))


def test_empty_store_has_nothing_but_its_marker() -> None:
    """The marker says since when snapshots were due, and for which clusters; hostile ids are left out."""
    ids = ("9e2fa4cf38d7116f", "not hex", "f" * 17)

    facts = facts_of("", ClusterMarker(cluster="prod", etcd_cluster_ids=ids, created_at=at("01"), created_by="test"))

    assert (facts.newest, facts.newest_verified_taken_at, facts.expected_since) == (None, None, at("01"))
    assert facts.marker_cluster_ids == (0x9E2FA4CF38D7116F,)


def test_highest_revision_of_each_cluster_outlives_newer_snapshots_until_a_person_stands_up_for_one() -> None:
    """A pin of what was there before says nothing of the kind."""
    store = "16,revision=900,pinned 17,revision=100 18,revision=999,cluster_id=beef"
    before, _, other, meant = written(f"{store} 19,revision=120,pinned")
    facts = facts_of(store)
    nameless = replace(facts, catalog=catalog_of(*facts.catalog.snapshots, snapshot(at("20"), cluster_id=None)))

    assert nameless.highest_revision_snapshots == {"9e2fa4cf38d7116f": before.summary, "beef": other.summary}
    assert facts_of("16,revision=900,pinned 17,revision=100 19,revision=120,pinned").highest_revision_snapshots == {
        "9e2fa4cf38d7116f": meant.summary
    }


# Store, when its first snapshot was last read, the share of a day, and which are read on 20 August at 03:17.
TURNS = [
    pytest.param("07-21..19", "", 0.1, "07-21..07-23", id="those that nobody looked at for longest"),
    pytest.param("10..19", "18", 0.2, "11..12", id="the age of the proof counts, not that of the snapshot"),
    pytest.param("10..19", "20T02", 0.2, "11", id="a second run of a day takes what is left of the share"),
    pytest.param("01,damaged", "", 1, "", id="what is known to be damaged is not asked again"),
    pytest.param("11..19 19T03,unproven", "", 0.1, "19T03", id="one that nobody ever read back comes first"),
    pytest.param("20T02", "", 1, "", id="one that was read back an hour ago is left alone"),
]


@pytest.mark.parametrize(("store", "read_at", "fraction", "chosen"), TURNS)
def test_which_are_verified_again_today(store: str, read_at: str, fraction: float, chosen: str) -> None:
    first, *others = written(store)
    first = with_proof(first, VerificationLevel.STORED, at=at(read_at)) if read_at else first

    found = choose_for_reverification([*reversed(others), first], fraction=fraction, now=at("20T03:17"))

    assert [each.id for each in found] == [each.id for each in written(chosen)]


def test_with_a_tenth_per_day_each_is_read_within_ten_days() -> None:
    snapshots, seen = {each.id: each for each in written("07-26..19")}, set()
    for day in range(20, 30):
        for chosen in choose_for_reverification(list(snapshots.values()), fraction=0.1, now=at(f"{day}T03:17")):
            seen.add(chosen.id)
            snapshots[chosen.id] = with_proof(chosen, VerificationLevel.STORED, at=at(f"{day}T03:17"))

    assert seen == set(snapshots)
