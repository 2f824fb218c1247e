"""The catalog index saves store requests, and never changes the contents of the catalog."""

from __future__ import annotations

import hashlib
import json
import os
import zlib
from datetime import timedelta, timezone
from pathlib import Path

import pytest

from builders.command_line import CommandLine
from builders.environment import FakeEnvironment
from builders.operator import OperatorHarness
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.snapshots.index import IndexBlock, IndexedRecords, IndexEntry
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationResult
from etcd_dr.errors import ManifestInvalid, ObjectMissing, StoreFull, StoreUnreachable
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.commit import commit_snapshot, record_verifications
from etcd_dr.workflows.snapshots.index import update_index
from etcd_dr.workflows.snapshots.sign import SigningCandidate, attest_snapshot
from fakes.catalog import snapshot, with_verification
from fakes.signers import SigningUser, make_signatures

ALWAYS_READ = 8
"""The number of newest manifests that are read from the store even if the index is up to date."""


@pytest.fixture
def alice(tmp_path: Path) -> SigningUser:
    return SigningUser(tmp_path, "alice")


@pytest.fixture
def bob(tmp_path: Path) -> SigningUser:
    return SigningUser(tmp_path, "bob")


@pytest.fixture
def eve(tmp_path: Path) -> SigningUser:
    return SigningUser(tmp_path, "eve")


@pytest.fixture
def env(tmp_path: Path, alice: SigningUser, bob: SigningUser) -> FakeEnvironment:
    env = FakeEnvironment(tmp_path, keys=5)
    use_keys(env, signer=alice, trusted=[alice, bob])
    return env


@pytest.fixture
def indexed(env: FakeEnvironment) -> list[Snapshot]:
    """Store 30 snapshots and their index, all signed by Alice."""
    snapshots = commit_snapshots(env, 30)
    update_index(env.archive)
    return snapshots


def use_keys(env: FakeEnvironment, *, signer: SigningUser | None, trusted: list[SigningUser]) -> None:
    """Set the signing key and the trusted signers. If `trusted` is empty, every record is accepted."""
    env.store.signatures = make_signatures(env.directory, signing=signer, trusting=trusted)


def commit_snapshots(env: FakeEnvironment, count: int) -> list[Snapshot]:
    committed = []
    for _ in range(count):
        env.clock.advance(3600)
        new = snapshot(env.clock.now(), plain=b"x" * 10)
        env.store.add_object(env.layout.data(new.id), b"x" * 10)
        committed.append(commit_snapshot(env.archive, new.manifest, new.verifications))
    return committed


def assert_catalog_matches_records(env: FakeEnvironment, *, manifests_read: int | None = None) -> None:
    """Check that the catalog is the same with and without the index, and how many manifests are read with it."""
    env.store.calls.clear()
    with_index = env.catalog
    if manifests_read is not None:
        keys_read = [key for operation, key in env.store.calls if operation == "get"]
        assert sum(key.endswith("/manifest.json") for key in keys_read) == manifests_read
    index = env.store.body(env.layout.index) if env.layout.index in env.store.keys else b""
    env.store.add_object(env.layout.index, b"")
    assert with_index == env.catalog
    env.store.add_object(env.layout.index, index)


def rewrite_index_header(env: FakeEnvironment, **changes: object) -> None:
    """Change fields of the index header, and sign it with the current signing key."""
    header, _, body = env.store.body(env.layout.index).partition(b"\n")
    fields = {name: value for name, value in (json.loads(header) | changes).items() if name != "signature"}
    signed = env.store.signatures.sign(json.dumps(fields).encode(), record_path="prod/index")
    env.store.add_object(env.layout.index, signed + b"\n" + body)


def record_failed_verification(env: FakeEnvironment, target: Snapshot) -> None:
    failed = with_verification(target, VerificationLevel.STORED, VerificationResult.FAILED, at=env.clock.now())
    record_verifications(env.archive, target.id, failed.verifications[-1:])


def manifest_sha256(env: FakeEnvironment, target: Snapshot) -> str:
    return hashlib.sha256(env.store.body(env.layout.manifest(target.id))).hexdigest()


@pytest.mark.usefixtures("indexed")
def test_reads_only_the_newest_manifests(env: FakeEnvironment) -> None:
    assert_catalog_matches_records(env, manifests_read=ALWAYS_READ)


@pytest.mark.usefixtures("indexed")
def test_reads_snapshots_added_by_a_release_without_index_support(env: FakeEnvironment) -> None:
    commit_snapshots(env, 3)

    assert_catalog_matches_records(env, manifests_read=ALWAYS_READ + 3)


def test_rereads_a_snapshot_with_a_new_failed_verification(env: FakeEnvironment, indexed: list[Snapshot]) -> None:
    record_failed_verification(env, indexed[3])

    assert_catalog_matches_records(env, manifests_read=ALWAYS_READ + 1)


def test_rereads_a_snapshot_with_a_new_pin(env: FakeEnvironment, indexed: list[Snapshot]) -> None:
    env.archive.write(env.layout.pin(indexed[3].id), Pin(at=env.clock.now(), by="me"))

    assert_catalog_matches_records(env, manifests_read=ALWAYS_READ + 1)


def test_rereads_a_snapshot_whose_data_is_missing(env: FakeEnvironment, indexed: list[Snapshot]) -> None:
    env.store.lose(env.layout.data(indexed[3].id))

    assert_catalog_matches_records(env, manifests_read=ALWAYS_READ + 1)


def test_omits_a_snapshot_whose_manifest_is_missing(env: FakeEnvironment, indexed: list[Snapshot]) -> None:
    env.store.lose(env.layout.manifest(indexed[3].id))

    assert_catalog_matches_records(env, manifests_read=ALWAYS_READ)


def test_rereads_a_replaced_manifest(env: FakeEnvironment, indexed: list[Snapshot]) -> None:
    env.store.add_object(env.layout.manifest(indexed[3].id), env.store.body(env.layout.manifest(indexed[4].id)))

    assert_catalog_matches_records(env, manifests_read=ALWAYS_READ + 1)


@pytest.mark.usefixtures("indexed")
def test_uses_the_index_if_signatures_are_not_checked(env: FakeEnvironment) -> None:
    use_keys(env, signer=None, trusted=[])

    assert_catalog_matches_records(env, manifests_read=ALWAYS_READ)


def test_ignores_an_index_whose_signer_is_no_longer_trusted(
    env: FakeEnvironment, bob: SigningUser, indexed: list[Snapshot]
) -> None:
    use_keys(env, signer=None, trusted=[bob])

    assert_catalog_matches_records(env, manifests_read=len(indexed))


def test_ignores_an_index_from_an_unknown_signer(
    env: FakeEnvironment, alice: SigningUser, eve: SigningUser, indexed: list[Snapshot]
) -> None:
    use_keys(env, signer=eve, trusted=[])
    rewrite_index_header(env)
    use_keys(env, signer=alice, trusted=[alice])

    assert_catalog_matches_records(env, manifests_read=len(indexed))


def test_reads_every_manifest_if_the_index_is_missing(env: FakeEnvironment, indexed: list[Snapshot]) -> None:
    env.store.lose(env.layout.index)

    assert_catalog_matches_records(env, manifests_read=len(indexed))


def test_ignores_a_truncated_index(env: FakeEnvironment, indexed: list[Snapshot]) -> None:
    env.store.truncate(env.layout.index, size_bytes=4000)

    assert_catalog_matches_records(env, manifests_read=len(indexed))


def test_ignores_an_index_with_a_flipped_bit(env: FakeEnvironment, indexed: list[Snapshot]) -> None:
    env.store.flip_bit(env.layout.index, offset=4000)

    assert_catalog_matches_records(env, manifests_read=len(indexed))


def test_ignores_an_object_that_is_not_an_index(env: FakeEnvironment, indexed: list[Snapshot]) -> None:
    env.store.add_object(env.layout.index, b"<html>")

    assert_catalog_matches_records(env, manifests_read=len(indexed))


@pytest.mark.parametrize(
    "header_fields",
    [
        pytest.param({"shape": "other"}, id="release with different fields"),
        pytest.param({"version": 2}, id="newer format"),
        pytest.param({"at": "2031-01-01T00:00:00Z"}, id="timestamp in the future"),
    ],
)
def test_ignores_an_index_with_an_unusable_header(
    env: FakeEnvironment, indexed: list[Snapshot], header_fields: dict[str, object]
) -> None:
    rewrite_index_header(env, **header_fields)

    assert_catalog_matches_records(env, manifests_read=len(indexed))


def test_failed_verification_that_replicates_late_is_not_hidden(
    env: FakeEnvironment, monkeypatch: pytest.MonkeyPatch
) -> None:
    snapshots = commit_snapshots(env, 30)
    keys_before = set(env.store.keys)
    record_failed_verification(env, snapshots[3])
    [late_key] = set(env.store.keys) - keys_before
    get = env.store.get

    def get_from_lagging_replica(key: str, *, limit_bytes: int) -> bytes:
        if key == late_key:
            raise ObjectMissing("no such key")
        return get(key, limit_bytes=limit_bytes)

    with monkeypatch.context() as patch:
        patch.setattr(env.store, "get", get_from_lagging_replica)
        update_index(env.archive)

    assert env.layout.index in env.store.keys
    assert [listed.id for listed in env.catalog.snapshots if listed.is_damaged] == [snapshots[3].id]


def test_entry_is_used_only_if_the_reader_trusts_all_its_signers(
    env: FakeEnvironment, alice: SigningUser, bob: SigningUser
) -> None:
    """Alice's signature on the index does not cover snapshots that Bob signed, attested or only referenced."""
    use_keys(env, signer=None, trusted=[])
    referenced, attested = commit_snapshots(env, 2)
    use_keys(env, signer=bob, trusted=[bob])
    reference = {"id": referenced.manifest.id, "digest": manifest_sha256(env, referenced), "signed_by": alice.key}
    record = json.dumps({"version": 1, "cluster": "prod", "snapshots": [reference]}).encode()
    env.store.add_object(env.layout.newest, env.store.signatures.sign(record, record_path="prod/newest.json"))
    [signed] = commit_snapshots(env, 1)
    candidate = SigningCandidate(attested, {"manifest.json": f"sha256:{manifest_sha256(env, attested)}"})
    attest_snapshot(candidate, by="bob", archive=env.archive)
    use_keys(env, signer=alice, trusted=[alice, bob])
    commit_snapshots(env, 30)
    update_index(env.archive)
    assert len(env.catalog.snapshots) == 33
    assert_catalog_matches_records(env, manifests_read=ALWAYS_READ + 1)

    use_keys(env, signer=None, trusted=[alice])

    assert [listed.id for listed in env.catalog.unsigned] == [referenced.id, attested.id, signed.id]
    assert_catalog_matches_records(env)


@pytest.mark.suite("integration")
def test_blocks_from_another_signer_are_rebuilt_before_they_are_signed(
    env: FakeEnvironment, alice: SigningUser, eve: SigningUser
) -> None:
    """A writer that checks no signatures accepts any index, and must not make that index trusted by others."""
    use_keys(env, signer=eve, trusted=[])
    snapshots = commit_snapshots(env, 200)
    oldest_manifest = env.layout.manifest(snapshots[0].id)
    update_index(env.archive)
    use_keys(env, signer=alice, trusted=[])
    commit_snapshots(env, 16)
    env.store.calls.clear()

    update_index(env.archive)

    assert ("get", oldest_manifest) in env.store.calls

    commit_snapshots(env, 16)
    env.store.calls.clear()
    update_index(env.archive)

    assert ("get", oldest_manifest) not in env.store.calls, "a writer must reuse its own full blocks"
    assert_catalog_matches_records(env, manifests_read=ALWAYS_READ)


def test_index_is_written_every_16_snapshots_and_only_with_a_trusted_key(
    env: FakeEnvironment, alice: SigningUser
) -> None:
    for _ in range(41):
        commit_snapshots(env, 1)
        update_index(env.archive)
    assert [event.fields["snapshots"] for event in env.events.named("index.stored")] == [16, 32]

    commit_snapshots(env, 16)
    use_keys(env, signer=None, trusted=[alice])
    update_index(env.archive)

    assert len(env.events.named("index.stored")) == 2


def test_operator_tolerates_a_failed_index_write_and_detects_a_corrupt_record(
    operator: OperatorHarness, alice: SigningUser, bob: SigningUser
) -> None:
    use_keys(operator, signer=alice, trusted=[alice, bob])
    snapshots = commit_snapshots(operator, 30)
    operator.store.fail("put", StoreFull("quota exceeded"))

    assert len(operator.scope.read_catalog().snapshots) == 30
    assert operator.events.named("index.not_stored")

    operator.restart()
    operator.scope.read_catalog()
    operator.store.flip_bit(operator.layout.manifest(snapshots[3].id), offset=0)
    operator.scope.verified_fraction = 0.0
    operator.controller.reverify()

    assert [record.name for record in operator.scope.state.catalog.unreadable] == [snapshots[3].manifest.id]
    assert len(operator.catalog.unreadable) == 1
    assert_catalog_matches_records(operator)


def test_index_does_not_hide_a_store_outage(env: FakeEnvironment, indexed: list[Snapshot]) -> None:
    for recent in indexed[-ALWAYS_READ:]:
        env.store.fail_prefix(env.layout.manifest(recent.id), StoreUnreachable("connection refused"))

    with pytest.raises(StoreUnreachable):
        read_catalog(env.archive)


def test_modifying_commands_write_the_index_and_verify_reads_every_record(env: FakeEnvironment, tmp_path: Path) -> None:
    snapshots = commit_snapshots(env, 30)
    cli = CommandLine(tmp_path)
    root = Path(cli.store)
    for key in env.store.keys:
        (root / key).parent.mkdir(parents=True, exist_ok=True)
        (root / key).write_bytes(env.store.body(key))
    index = root / env.layout.index
    manifest = root / env.layout.manifest(snapshots[3].id)
    cli.environment["ETCD_DR_STORE"] = str(root / "backups")
    listed = cli("snapshot", "list", "-o", "json").document
    assert not index.exists()

    assert cli("snapshot", "pin", "latest").status == 0
    assert cli("snapshot", "unpin", "latest", "--yes").status == 0

    assert index.exists()

    # Corrupt a manifest without changing its size or modification time.
    stat = manifest.stat()
    manifest.write_bytes(b"?" * stat.st_size)
    os.utime(manifest, ns=(stat.st_atime_ns, stat.st_mtime_ns))

    assert cli("snapshot", "list", "-o", "json").document == listed
    for arguments in (("prune", "--keep-last", "99", "--dry-run"), ("verify", "--level", "stored"), ("list",)):
        assert snapshots[3].manifest.id in str(cli("snapshot", *arguments, "-o", "json").document["unreadable"])


def index_block(*snapshots: Snapshot) -> IndexBlock:
    entries = [
        (IndexEntry("listing", source.summary, "", "", False, ()), source.records.load()) for source in snapshots
    ]
    return IndexBlock.of(entries, subject="index")


def test_block_returns_identical_records(env: FakeEnvironment) -> None:
    ordinary = env.take_snapshot().snapshot
    local_time = ordinary.taken_at.replace(tzinfo=timezone(timedelta(hours=2)))
    unusual = ordinary.manifest.replace(taken_at=local_time, usage=None, labels={"note": "two\nlines"})
    originals = [ordinary, ordinary.with_records(manifest=unusual), snapshot("2026-08-20")]
    block = index_block(*originals)

    copies = [block.snapshot(row, original.signature) for row, original in enumerate(originals)]

    assert copies == originals
    for copy, original in zip(copies, originals, strict=True):
        assert copy.summary == original.summary
        assert canonical_json(copy.manifest) == canonical_json(original.manifest)
    assert [Snapshot.of(copy.manifest).summary.previous for copy in copies] == [(), (), None]


@pytest.mark.parametrize(
    "damage",
    [
        pytest.param(b"", id="empty"),
        pytest.param(b"not zlib", id="not compressed"),
        pytest.param(zlib.compress(b"[[7]]"), id="invalid entry"),
        pytest.param(zlib.compress(b"{}"), id="not a list"),
    ],
)
def test_damaged_block_is_reported(damage: bytes) -> None:
    original = snapshot("2026-08-20")
    block = index_block(original)
    damaged_records = IndexBlock(block.sizes, block.body[: block.sizes.entries_bytes] + damage, subject="index")

    with pytest.raises(ManifestInvalid, match="a block is damaged"):
        IndexBlock(block.sizes, damage, subject="index")
    with pytest.raises(ManifestInvalid, match="a block is damaged"):
        damaged_records.snapshot(0, original.signature).records.load()


@pytest.mark.parametrize("edit", [{"reason": "\ud800"}, {"duration_seconds": float("inf")}], ids=["surrogate", "inf"])
def test_manifest_that_is_not_strict_json_is_read_from_the_store(env: FakeEnvironment, edit: dict[str, object]) -> None:
    use_keys(env, signer=None, trusted=[])
    snapshots = commit_snapshots(env, 30)
    manifest = json.loads(env.store.body(env.layout.manifest(snapshots[3].id)))
    env.store.add_object(env.layout.manifest(snapshots[3].id), json.dumps(manifest | edit).encode())

    update_index(env.archive)

    assert len(env.catalog.snapshots) == 30
    assert_catalog_matches_records(env, manifests_read=ALWAYS_READ + 1)


@pytest.mark.parametrize("command", ["snapshot list", "snapshot list -o json", "readiness", "objectives"])
def test_commands_do_not_parse_the_records_of_old_snapshots(
    env: FakeEnvironment, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    """Parsing every manifest would take seconds in a large store."""
    commit_snapshots(env, 60)
    cli = CommandLine(tmp_path)
    root = Path(cli.store)
    for key in env.store.keys:
        (root / key).parent.mkdir(parents=True, exist_ok=True)
        (root / key).write_bytes(env.store.body(key))
    cli.environment["ETCD_DR_STORE"] = str(root / "backups")
    cli("snapshot", "pin", "latest")
    assert (root / env.layout.index).exists()
    parsed_rows = set()
    load = IndexedRecords.load

    def record_load(records: IndexedRecords) -> object:
        parsed_rows.add(records.row)
        return load(records)

    monkeypatch.setattr(IndexedRecords, "load", record_load)

    assert cli(*command.split()).out
    assert len(parsed_rows) < 10
