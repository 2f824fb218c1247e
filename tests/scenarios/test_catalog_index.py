"""The index of a catalogue saves requests, and never changes an answer."""

from __future__ import annotations

import hashlib
import json
import os
import zlib
from collections.abc import Callable
from datetime import timedelta, timezone
from pathlib import Path

import pytest

from builders.command_line import CommandLine
from builders.operator import OperatorHarness
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.index import IndexBlock, IndexedRecords, IndexEntry
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationResult
from etcd_dr.errors import ManifestInvalid, ObjectMissing, StoreFull, StoreUnreachable
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.commit import commit_snapshot, record_verifications
from etcd_dr.workflows.snapshots.index import update_index
from etcd_dr.workflows.snapshots.sign import SigningCandidate, attest_snapshot
from fakes.catalog import snapshot, with_proof
from fakes.signers import Person, signatures_of


class Indexed(OperatorHarness):
    """Alice signs, and trusts herself and Bob."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, keys=5)
        self.alice, self.bob, self.eve = (Person(directory, name) for name in ("alice", "bob", "eve"))
        self.become(self.alice, self.alice, self.bob)
        self.old: list[Snapshot] = []

    def become(self, signing: Person | None, *trusting: Person) -> None:
        self.store.signatures = signatures_of(self.directory, signing=signing, trusting=trusting)

    def commit(self, count: int = 30) -> None:
        for _ in range(count):
            self.clock.advance(3600)
            made = snapshot(self.clock.now(), plain=b"x" * 10)
            self.store.plant(self.layout.data(made.id), b"x" * 10)
            self.old.append(commit_snapshot(self.archive, made.manifest, made.verifications))

    def manifest(self, number: int) -> str:
        return self.layout.manifest(self.old[number].id)

    def read(self) -> tuple[Catalog, int]:
        """Return the catalogue, which must be that of the records alone, and how many manifests were read for it."""
        self.store.calls.clear()
        found = self.catalog
        read = sum(key.endswith("/manifest.json") for operation, key in self.store.calls if operation == "get")
        index = self.store.body(self.layout.index) if self.layout.index in self.store.keys else b""
        self.store.plant(self.layout.index, b"")
        assert found == self.catalog
        self.store.plant(self.layout.index, index)
        return found, read

    def change_head(self, **changes: object) -> None:
        head, _, body = self.store.body(self.layout.index).partition(b"\n")
        said = {name: value for name, value in (json.loads(head) | changes).items() if name != "signature"}
        signed = self.store.signatures.sign(json.dumps(said).encode(), record_path="prod/index")
        self.store.plant(self.layout.index, signed + b"\n" + body)


def fail_a_proof(world: Indexed) -> None:
    failed = with_proof(
        world.old[3], VerificationLevel.STORED, VerificationResult.FAILED, at=world.clock.now()
    ).verifications[-1:]
    record_verifications(world.archive, world.old[3].id, failed)


def sign_as_eve(world: Indexed) -> None:
    world.become(world.eve)
    world.change_head()
    world.become(world.alice, world.alice)


@pytest.mark.parametrize(
    ("change", "read"),
    [
        pytest.param(lambda _: None, 8, id="nothing: only the newest are read"),
        pytest.param(lambda w: w.commit(3), 11, id="a release without an index went on"),
        pytest.param(fail_a_proof, 9, id="a proof failed since"),
        pytest.param(
            lambda w: w.archive.write(w.layout.pin(w.old[3].id), Pin(at=w.clock.now(), by="me")), 9, id="one was pinned"
        ),
        pytest.param(lambda w: w.store.lose(w.layout.data(w.old[3].id)), 9, id="data were lost"),
        pytest.param(lambda w: w.store.lose(w.manifest(3)), 8, id="a snapshot vanished"),
        pytest.param(
            lambda w: w.store.plant(w.manifest(3), w.store.body(w.manifest(4))), 9, id="a manifest was replaced"
        ),
        pytest.param(lambda w: w.become(None), 8, id="the reader trusts anybody"),
        pytest.param(lambda w: w.become(None, w.bob), 30, id="the reader trusts Alice no more"),
        pytest.param(sign_as_eve, 30, id="a stranger signed the index"),
        pytest.param(lambda w: w.store.lose(w.layout.index), 30, id="it is lost"),
        pytest.param(lambda w: w.store.truncate(w.layout.index, size_bytes=4000), 30, id="it is cut off"),
        pytest.param(lambda w: w.store.flip_bit(w.layout.index, offset=4000), 30, id="a bit of it fell"),
        pytest.param(lambda w: w.store.plant(w.layout.index, b"<html>"), 30, id="it is something else"),
        pytest.param(lambda w: w.change_head(shape="other"), 30, id="it is of a release with other fields"),
        pytest.param(lambda w: w.change_head(version=2), 30, id="it is of a later format"),
        pytest.param(lambda w: w.change_head(at="2031-01-01T00:00:00Z"), 30, id="it is of a time to come"),
    ],
)
def test_catalog_is_that_of_the_records(world: Indexed, change: Callable[[Indexed], object], read: int) -> None:
    world.commit()
    update_index(world.archive)

    change(world)

    assert world.read()[1] == read


def test_failed_verification_that_replicates_late_is_not_hidden(world: Indexed, monkeypatch) -> None:
    world.commit()
    keys_before = set(world.store.keys)
    fail_a_proof(world)
    [late_key] = set(world.store.keys) - keys_before
    get = world.store.get

    def get_from_lagging_replica(key: str, *, limit_bytes: int) -> bytes:
        if key == late_key:
            raise ObjectMissing("no such key")
        return get(key, limit_bytes=limit_bytes)

    with monkeypatch.context() as patch:
        patch.setattr(world.store, "get", get_from_lagging_replica)
        update_index(world.archive)

    assert world.layout.index in world.store.keys
    assert [each.id for each in world.catalog.snapshots if each.is_damaged] == [world.old[3].id]


def test_entry_counts_only_for_readers_who_trust_all_its_signers(world: Indexed) -> None:
    """Alice's signature on the index vouches neither for what Bob signed, nor for what he only named."""
    world.become(None)
    world.commit(2)
    world.become(world.bob, world.bob)
    digest = hashlib.sha256(world.store.body(world.manifest(0))).hexdigest()
    named = {"id": world.old[0].manifest.id, "digest": digest, "signed_by": world.alice.key}
    said = json.dumps({"version": 1, "cluster": "prod", "snapshots": [named]}).encode()
    world.store.plant(world.layout.newest, world.store.signatures.sign(said, record_path="prod/newest.json"))
    world.commit(1)
    attest_snapshot(
        SigningCandidate(
            world.old[1], {"manifest.json": f"sha256:{hashlib.sha256(world.store.body(world.manifest(1))).hexdigest()}"}
        ),
        by="bob",
        archive=world.archive,
    )
    world.become(world.alice, world.alice, world.bob)
    world.commit()
    update_index(world.archive)
    assert (len(world.read()[0].snapshots), world.read()[1]) == (33, 9)

    world.become(None, world.alice)

    assert [each.id for each in world.read()[0].unsigned] == [each.id for each in world.old[:3]]


@pytest.mark.slow
def test_blocks_of_a_stranger_never_get_our_signature(world: Indexed) -> None:
    """Who trusts anybody uses any index, and must not make it one that others trust."""
    world.become(world.eve)
    world.commit(200)
    update_index(world.archive)
    world.become(world.alice)
    world.commit(16)
    world.store.calls.clear()

    update_index(world.archive)

    assert ("get", world.manifest(0)) in world.store.calls
    world.commit(16)
    world.store.calls.clear()
    update_index(world.archive)
    assert ("get", world.manifest(0)) not in world.store.calls, "a full block of our own is kept"
    assert world.read()[1] == 8


def test_it_is_written_for_every_sixteenth_snapshot_and_never_without_a_key_that_counts(world: Indexed) -> None:
    for _ in range(41):
        world.commit(1)
        update_index(world.archive)
    assert [event.fields["snapshots"] for event in world.events.of("index.stored")] == [16, 32]

    world.commit(16)
    world.become(None, world.alice)
    update_index(world.archive)

    assert len(world.events.of("index.stored")) == 2


def test_operator_goes_on_where_it_cannot_be_stored_and_finds_a_record_that_rotted(world: Indexed) -> None:
    world.commit()
    world.store.fail("put", StoreFull("no room"))
    assert len(world.scope.read_catalog().snapshots) == 30
    assert world.events.of("index.not_stored")
    world.restart()
    world.scope.read_catalog()
    world.store.flip_bit(world.manifest(3), offset=0)
    world.scope.verified_fraction = 0.0

    world.controller.reverify()

    assert [each.name for each in world.scope.state.catalog.unreadable] == [world.old[3].manifest.id]
    assert len(world.read()[0].unreadable) == 1


def test_store_that_stops_answering_is_told_and_hidden_by_no_index(world: Indexed) -> None:
    world.commit()
    update_index(world.archive)
    for each in world.old[-8:]:
        world.store.close_folder(world.layout.manifest(each.id), StoreUnreachable("gone"))

    with pytest.raises(StoreUnreachable):
        read_catalog(world.archive)


def test_commands_that_change_snapshots_write_it_and_verify_reads_every_record(world: Indexed, tmp_path: Path) -> None:
    world.commit()
    cli = CommandLine(tmp_path)
    root = Path(cli.store)
    for key in world.store.keys:
        (root / key).parent.mkdir(parents=True, exist_ok=True)
        (root / key).write_bytes(world.store.body(key))
    index, rotten = root / world.layout.index, root / world.manifest(3)
    cli.environment["ETCD_DR_STORE"] = str(root / "backups")
    listed = cli("snapshot", "list", "-o", "json").document
    assert not index.exists()

    assert cli("snapshot", "pin", "latest").status == cli("snapshot", "unpin", "latest", "--yes").status == 0

    assert index.exists()
    facts = rotten.stat()
    rotten.write_bytes(b"?" * facts.st_size)
    os.utime(rotten, ns=(facts.st_atime_ns, facts.st_mtime_ns))
    assert cli("snapshot", "list", "-o", "json").document == listed
    for words in (("prune", "--keep-last", "99", "--dry-run"), ("verify", "--level", "stored"), ("list",)):
        assert world.old[3].manifest.id in str(cli("snapshot", *words, "-o", "json").document["unreadable"])


def index_block(*snapshots):
    rows = [(IndexEntry("listing", one.summary, "", "", False, ()), one.records.load()) for one in snapshots]
    return IndexBlock.of(rows, subject="index")


def test_block_returns_identical_records(world: Indexed) -> None:
    taken = world.take().snapshot
    local_time = taken.taken_at.replace(tzinfo=timezone(timedelta(hours=2)))
    unusual = taken.manifest.replace(taken_at=local_time, usage=None, labels={"note": "two\nlines"})
    written = [taken, taken.with_records(manifest=unusual), snapshot("2026-08-20")]
    block = index_block(*written)

    read = [block.snapshot(row, original.signature) for row, original in enumerate(written)]

    assert read == written
    assert [one.summary for one in read] == [one.summary for one in written]
    assert [canonical_json(one.manifest) for one in read] == [canonical_json(one.manifest) for one in written]
    assert [Snapshot.of(one.manifest).summary.previous for one in read] == [(), (), None]


@pytest.mark.parametrize("damage", [b"", b"not zlib", zlib.compress(b"[[7]]"), zlib.compress(b"{}")])
def test_damaged_block_is_reported(damage) -> None:
    original = snapshot("2026-08-20")
    block = index_block(original)
    damaged_records = IndexBlock(block.sizes, block.body[: block.sizes.entries_bytes] + damage, subject="index")

    with pytest.raises(ManifestInvalid, match="a block is damaged"):
        IndexBlock(block.sizes, damage, subject="index")
    with pytest.raises(ManifestInvalid, match="a block is damaged"):
        damaged_records.snapshot(0, original.signature).records.load()


@pytest.mark.parametrize("edit", [{"reason": "\ud800"}, {"duration_seconds": float("inf")}], ids=["surrogate", "inf"])
def test_manifest_that_is_not_strict_json_is_read_from_the_store(world: Indexed, edit) -> None:
    world.become(None)
    world.commit()
    manifest = json.loads(world.store.body(world.manifest(3)))
    world.store.plant(world.manifest(3), json.dumps(manifest | edit).encode())

    update_index(world.archive)

    catalog, manifests_read = world.read()
    assert len(catalog.snapshots) == 30
    assert manifests_read == 9


@pytest.mark.parametrize("command", ["snapshot list", "snapshot list -o json", "readiness", "objectives"])
def test_commands_do_not_parse_the_records_of_old_snapshots(world: Indexed, tmp_path, monkeypatch, command) -> None:
    """Parsing every manifest would take seconds in a large store."""
    world.commit(60)
    cli = CommandLine(tmp_path)
    root = Path(cli.store)
    for key in world.store.keys:
        (root / key).parent.mkdir(parents=True, exist_ok=True)
        (root / key).write_bytes(world.store.body(key))
    cli.environment["ETCD_DR_STORE"] = str(root / "backups")
    cli("snapshot", "pin", "latest")
    assert (root / world.layout.index).exists()
    parsed_rows = set()
    load = IndexedRecords.load

    def record_load(records):
        parsed_rows.add(records.row)
        return load(records)

    monkeypatch.setattr(IndexedRecords, "load", record_load)

    assert cli(*command.split()).out
    assert len(parsed_rows) < 10
