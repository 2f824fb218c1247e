"""Reading a catalogue from a bucket in which anything may lie."""

from __future__ import annotations

import threading
from collections import Counter
from datetime import timedelta

import pytest

from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.snapshots.selection import Latest, select
from etcd_dr.domain.snapshots.snapshot import DataPresence, Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationName, VerificationResult
from etcd_dr.errors import ManifestInvalid, ManifestVersionUnknown, StoreUnreachable
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.commit import commit_snapshot
from fakes.catalog import moment, snapshot
from fakes.shorthand import at, written
from scenarios.kept_world import KeptWorld


def plant(world: KeptWorld, words: str) -> list[Snapshot]:
    return [world.plant(each) for each in written(words)]


def asked(world: KeptWorld) -> Counter[str]:
    """Return how often the store was asked for what, since the last look."""
    counted = Counter(operation for operation, _ in world.store.calls)
    world.store.calls.clear()
    return counted


def test_snapshots_come_oldest_first_with_proofs_pins_and_what_the_listing_tells_of_their_data(
    world: KeptWorld,
) -> None:
    """In doubt a snapshot is kept: a pin that cannot be read is a pin."""
    assert world.catalog.snapshots == ()
    pinned, stored = plant(world, "17,pinned 16,stored")
    garbled, lost, cut = world.plant_days(18, 19, 20).values()
    world.store.plant(world.layout.pin(garbled.id), b"garbled")
    world.store.lose(world.layout.data(lost.id))
    world.store.truncate(world.layout.data(cut.id), size_bytes=3)

    found = world.catalog

    assert [(s.id, s.is_verified, s.pin is not None, s.data) for s in found.snapshots] == [
        (stored.id, False, False, DataPresence.PRESENT),
        (pinned.id, True, True, DataPresence.PRESENT),
        (garbled.id, True, True, DataPresence.PRESENT),
        (lost.id, False, False, DataPresence.MISSING),
        (cut.id, False, False, DataPresence.SIZE_DIFFERS),
    ]
    assert found.newest_verified.id == garbled.id


@pytest.mark.parametrize(("first", "second"), [("000000000001", "ffffffffffff"), ("ffffffffffff", "000000000001")])
def test_of_two_snapshots_of_one_second_the_one_finished_later_is_newer(
    world: KeptWorld, first: str, second: str
) -> None:
    """Ids count whole seconds, and tokens are random: neither tells which of the two has the newer data."""
    older = world.plant(snapshot("2026-08-20 03:00", token=first, minutes=0.003))
    newer = world.plant(snapshot("2026-08-20 03:00", token=second, minutes=0.012))

    whole, cut = world.catalog, read_catalog(world.archive, newest=1)

    assert [s.id for s in whole.snapshots] == [older.id, newer.id]
    assert select(whole, Latest(verified=True)).snapshot.id == newer.id
    assert [s.id for s in cut.snapshots] == [newer.id]
    assert [decision.id for decision in world.prune(keep_last=1).removed] == [older.id]


@pytest.mark.parametrize("store", ["20", "19T00..20T23"])
def test_store_that_gives_nothing_back_is_an_error_and_is_not_asked_for_each_snapshot(
    world: KeptWorld, store: str
) -> None:
    """A thousand snapshots must not mean a thousand timeouts."""
    plant(world, store)
    world.store.fail("get", StoreUnreachable("no answer"), times=1000)

    with pytest.raises(StoreUnreachable):
        _ = world.catalog

    assert asked(world)["get"] <= 16


def test_one_manifest_that_the_store_does_not_give_back_hides_nothing(world: KeptWorld) -> None:
    plant(world, "18..20")
    world.store.fail("get", StoreUnreachable("internal error"))

    catalog = world.catalog

    assert (len(catalog.snapshots), [e.code for e in catalog.unreadable]) == (2, [StoreUnreachable.code])


@pytest.mark.parametrize("is_slow", [True, False])
def test_only_a_store_that_takes_its_time_is_asked_for_several_records_at_once(
    world: KeptWorld, monkeypatch: pytest.MonkeyPatch, is_slow: bool
) -> None:
    """The first answer tells: after it, two reads wait for each other here. Threads that hardly wait only cost."""
    ids = [each.id for each in plant(world, "18..20")]
    meeting, readers, read = threading.Barrier(2, timeout=120), set(), world.store.get

    def get(key: str, *, limit_bytes: int) -> bytes:
        readers.add(threading.current_thread())
        if is_slow and key in map(world.layout.manifest, ids[1:]):
            meeting.wait()
        return read(key, limit_bytes=limit_bytes)

    monkeypatch.setattr(world.store, "get", get)
    monkeypatch.setattr("etcd_dr.workflows.archive._SLOW_REQUEST_SECONDS", -1 if is_slow else 3600)

    assert world.ids == ids
    assert is_slow or readers == {threading.current_thread()}


ID = "20260820T030000Z-0123456789ab"
# Keys that climb, carry control characters or are too long never get past the store.
NEVER_LISTED = ["..", f"{ID}\x1b[31m", "x" * 900]


@pytest.mark.parametrize(
    "name",
    ["not-a-snapshot", ID.replace("0820", "0230"), f"\u0662\u0660{ID[2:]}", ID.upper(), "x" * 200, *NEVER_LISTED],
)
def test_strange_names_are_reported_escaped_and_hide_nothing(world: KeptWorld, name: str) -> None:
    [kept] = plant(world, "20")
    for part in ("manifest.json", "data"):
        world.store.plant(f"{world.layout.snapshots}{name}/{part}", b"{}")

    found = [(each.code, each.name.isprintable(), each.name.isascii()) for each in world.catalog.unreadable]

    assert world.ids == [kept.id]
    assert name in NEVER_LISTED or found == [(ManifestInvalid.code, True, True)]


# What lies in the place of the manifest of the 20th; the code and words of the reason.
BAD_MANIFESTS = [
    pytest.param(b"", ManifestInvalid.code, "", id="empty"),
    pytest.param(b"[]", ManifestInvalid.code, "", id="a list"),
    pytest.param(b"{" * 100_000, ManifestInvalid.code, "", id="deep"),
    pytest.param(b'{"version": 2}', ManifestVersionUnknown.code, "", id="newer"),
    pytest.param(b'{"version": 1}', ManifestInvalid.code, "", id="no fields"),
    pytest.param(b"\xff\xfe\x00", ManifestInvalid.code, "", id="not UTF-8"),
    pytest.param(b"x" * (2 << 20), "store", "", id="huge"),
    pytest.param(canonical_json(snapshot(at("19")).manifest), ManifestInvalid.code, "", id="of another snapshot"),
    pytest.param(
        canonical_json(snapshot(at("20"), cluster="edge").manifest),
        ManifestInvalid.code,
        "edge",
        id="of another cluster",
    ),
]


@pytest.mark.parametrize(("body", "code", "words"), BAD_MANIFESTS)
def test_bad_manifest_is_reported_and_hides_nothing(world: KeptWorld, body: bytes, code: str, words: str) -> None:
    kept, bad = plant(world, "19..20")
    world.store.plant(world.layout.manifest(bad.id), body)

    assert world.ids == [kept.id]
    assert [(e.name, e.code, words in e.reason) for e in world.catalog.unreadable] == [(str(bad.id), code, True)]


def test_bad_proof_hides_neither_snapshot_nor_other_proofs(world: KeptWorld) -> None:
    """At 3 a.m. a snapshot whose proof was garbled is still a snapshot."""
    kept = world.plant(snapshot("2026-08-20 03:00"))
    world.store.plant(f"{world.layout.verifications(kept.id)}stored-20260820T040000Z-ffffffffffff.json", b"garbled")
    world.store.plant(
        f"{world.layout.verifications(kept.id)}intact-20260820T040000Z-ffffffffffff.json", b'{"version": 9}'
    )
    world.store.plant(f"{world.layout.verifications(kept.id)}notes.txt", b"hello")

    catalog = world.catalog

    assert catalog.snapshots[0].is_verified
    assert len(catalog.unreadable) == 2


def test_folder_without_manifest_is_uncommitted(world: KeptWorld) -> None:
    """An upload under way, or its remains, is told apart by its age."""
    begun = snapshot("2026-08-20 03:00")
    world.store.plant(world.layout.data(begun.id), b"x" * 10, modified_at=moment("2026-08-20 03:01"))

    [entry] = world.catalog.uncommitted

    assert (entry.name, entry.size_bytes, entry.object_count) == (str(begun.id), 10, 1)
    assert not entry.is_stale(now=moment("2026-08-20 04:00"), grace=timedelta(hours=24))
    assert entry.is_stale(now=moment("2026-08-21 04:00"), grace=timedelta(hours=24))


def test_snapshot_deleted_while_reading_is_left_out(world: KeptWorld) -> None:
    """Retention of another process may run at any moment."""
    gone = world.plant(snapshot("2026-08-20 03:00"))
    kept = world.plant(snapshot("2026-08-20 04:00"))
    listing = list(world.store.list(world.layout.snapshots))
    world.store.lose(world.layout.manifest(gone.id))
    world.store.list = lambda prefix: iter(listing)  # type: ignore[method-assign]  # the listing from before

    catalog = world.catalog

    assert [s.id for s in catalog.snapshots] == [kept.id]
    assert catalog.unreadable == ()


def prove(world: KeptWorld, one: Snapshot, result: str, when: str, token: str = "0" * 12) -> None:
    proof = one.newest_verifications[VerificationLevel.STORED].replace(at=at(when), result=VerificationResult(result))
    world.store.plant(
        f"{world.layout.verifications(one.id)}{VerificationName(proof.level, proof.at, token)}", canonical_json(proof)
    )


def test_only_deciding_proofs_are_read(world: KeptWorld) -> None:
    """A snapshot that was verified every day costs no more to list than a new one; an open question hides nothing."""
    [kept] = plant(world, "01")
    for day in range(2, 20):
        prove(world, kept, "passed", f"{day:02}")

    assert world.catalog.snapshots[0].newest_verifications[VerificationLevel.STORED].at == at("19")
    assert asked(world)["get"] == 3
    prove(world, kept, "inconclusive", "20")
    assert world.catalog.snapshots[0].is_verified


@pytest.mark.parametrize("token_of_the_failed", ["000000000001", "ffffffffffff"])
def test_later_proof_of_the_same_second_decides(world: KeptWorld, token_of_the_failed: str) -> None:
    [planted] = plant(world, "20")
    prove(world, planted, "passed", "20T04:00:00.2", "8" * 12)
    prove(world, planted, "failed", "20T04:00:00.7", token_of_the_failed)

    assert (world.catalog.snapshots[0].is_damaged, world.catalog.newest_verified) == (True, None)


def test_requests_grow_with_what_is_read_and_a_process_reads_each_record_once(world: KeptWorld) -> None:
    """Never a listing for each snapshot; a list of the newest five reads five manifests."""
    plant(world, "10T00..19T23,stored")
    archive = world.archive

    newest = read_catalog(world.archive, newest=5, with_verifications=False)
    assert ([s.taken_at for s in newest.snapshots], asked(world)["get"]) == ([at(f"19T{h}") for h in range(19, 24)], 5)
    first = read_catalog(archive)
    assert (len(first.snapshots), asked(world)) == (
        240,
        {"list": 1, "get": 480 + 1},
    )  # and the index, which is not there
    assert (read_catalog(archive), asked(world)) == (first, {"list": 1})


def test_proofs_that_the_manifest_holds_spare_a_reader_their_bytes_and_no_more(world: KeptWorld) -> None:
    """A copy that another etcd-dr wrote is read from its object; a proof whose object was removed counts no more."""
    made = snapshot("2026-08-20 03:00")
    key = world.layout.manifest(made.id)
    world.store.plant(world.layout.data(made.id), b"")
    commit_snapshot(world.archive, made.manifest, made.verifications)
    world.store.calls.clear()

    [known] = world.catalog.snapshots
    assert (known.is_verified, [each for how, each in world.store.calls if how == "get"]) == (True, [key])

    copies = {name: {"version": 1, "level": "notarised"} for name in known.manifest.proofs_at_commit}
    world.store.plant(key, canonical_json(known.manifest.replace(proofs_at_commit=copies)))
    assert world.catalog.snapshots[0].verifications == known.verifications

    world.store.plant(key, canonical_json(known.manifest))
    for proof in [each for each in world.store.keys if "/proofs/" in each]:
        world.store.lose(proof)
    assert world.catalog.snapshots[0].verifications == ()
