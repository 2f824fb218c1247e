"""Inspecting backup files from other tools, and importing them as snapshots."""

from __future__ import annotations

import bz2
import gzip
import hashlib
import lzma
import os
import struct
import zlib
from dataclasses import replace
from datetime import datetime
from pathlib import Path

import pyrage
import pytest
from zstandard import compress as zstd

from builders.environment import FakeEnvironment
from etcd_dr import errors
from etcd_dr.adapters.codec.age import read_identity_files
from etcd_dr.adapters.codec.envelope import EnvelopeDecoder
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.external_backups.file_kind import FileFormat, InspectedFile
from etcd_dr.domain.snapshots.manifest import TopologyMember
from etcd_dr.domain.snapshots.selection import parse_time_selector, select
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel
from etcd_dr.errors import SnapshotDamaged, UnsupportedFormat
from etcd_dr.workflows.external_backups.import_file import ImportOutcome, ImportRequest, import_file, import_object
from etcd_dr.workflows.external_backups.inspection import inspect_file
from fakes.backup_files import flip_bit, snapshot_bytes, tar_archive, zip_archive
from fakes.catalog import snapshot, utc_time
from fakes.codec import FakeEncoder
from fakes.etcd_database import EtcdDatabase
from fakes.toolset import FakeToolset
from scenarios.file_state import read_file_state

NOON = utc_time("2026-08-20 12:00")
MODIFIED_AT = utc_time("2026-08-01")
TAKEN_AT = utc_time("2023-08-20 10:00")
TAKEN_ISO = "2023-08-20T10:00:00Z"
TAKEN_UNIX = 1692525600
K3S = f"etcd-snapshot-node-1-{TAKEN_UNIX}"
GARDENER = f"Full-00000000-00000301-{TAKEN_UNIX}"
DELTA = f"Incr-00000002-00000009-{TAKEN_UNIX}"
IDENTITY = pyrage.x25519.Identity.generate()
PLAIN = snapshot_bytes(300)
RAW = PLAIN[:-32]
GZIPPED = gzip.compress(PLAIN, mtime=0)
MIDDLE = len(PLAIN) // 2
DIGEST = Digest.of_sha256(hashlib.sha256(PLAIN).digest())
REQUEST = ImportRequest(taken_by="ops@test")


@pytest.fixture
def env(tmp_path: Path) -> FakeEnvironment:
    return FakeEnvironment(tmp_path, keys=1, now=NOON)


def write_file(
    env: FakeEnvironment, body: bytes = PLAIN, name: str = "backup.db", *, modified_at: datetime = MODIFIED_AT
) -> Path:
    path = env.directory / name
    path.write_bytes(body)
    os.utime(path, (modified_at.timestamp(),) * 2)
    return path


def with_real_decoder(env: FakeEnvironment, identity: pyrage.x25519.Identity | None = IDENTITY) -> FakeToolset:
    """Return dependencies that can read the test files, which use real compression and encryption."""
    files = [write_file(env, str(identity).encode(), "identity")] if identity else []
    return replace(env.ports, decoder=EnvelopeDecoder(read_identity_files(files)))


def inspect(env: FakeEnvironment, path: Path) -> InspectedFile:
    return inspect_file(path, dependencies=with_real_decoder(env))


def run_import(env: FakeEnvironment, path: Path, request: ImportRequest = REQUEST) -> ImportOutcome:
    return import_file(path, request, env.catalog, dependencies=with_real_decoder(env))


def assert_import_fails(
    env: FakeEnvironment,
    path: Path,
    error: type[errors.EtcdDrError],
    *,
    request: ImportRequest = REQUEST,
    identity: pyrage.x25519.Identity | None = IDENTITY,
) -> errors.EtcdDrError:
    """Assert that the import fails and leaves no objects or scratch files. Return the error."""
    with pytest.raises(error) as caught:
        import_file(path, request, env.catalog, dependencies=with_real_decoder(env, identity))
    assert env.has_no_leftovers
    assert not env.store.keys
    return caught.value


def encrypted(body: bytes) -> bytes:
    return pyrage.encrypt(body, [IDENTITY.to_public()])


FORM = b'--f\r\nContent-Disposition: form-data; name="file"; filename="x"\r\nContent-Type: x/y\r\n\r\n%b\r\n--f--\r\n'
WITH_CHECKSUM = {"etcd.db.sha256": b"0" * 64, "etcd.db": PLAIN}
WITH_STATE = {f"backup/{TAKEN_ISO}_etcd": PLAIN, f"backup/{TAKEN_ISO}_etcd.rkestate": b"{}"}


@pytest.mark.parametrize(
    ("name", "body", "layers", "platform"),
    [
        pytest.param("backup.db", PLAIN, [], "etcd", id="etcdctl"),
        pytest.param(K3S, PLAIN, [], "k3s", id="k3s"),
        pytest.param(f"{K3S}.zip", zip_archive({K3S: PLAIN}), ["zip"], "k3s", id="k3s, compressed"),
        pytest.param("backup.zip", zip_archive({K3S: PLAIN}), ["zip"], "k3s", id="k3s, renamed"),
        pytest.param(f"{TAKEN_ISO}_etcd.zip", zip_archive(WITH_STATE), ["zip"], "rke", id="rke"),
        pytest.param("snapshot_2023-08-20_100000.db", PLAIN, [], "openshift", id="OpenShift"),
        pytest.param(f"{GARDENER}.gz", GZIPPED, ["gzip"], "etcd-backup-restore", id="Gardener"),
        pytest.param(
            f"{GARDENER}.zlib", zlib.compress(PLAIN), ["zlib"], "etcd-backup-restore", id="Gardener with zlib"
        ),
        pytest.param(
            f"prod-{TAKEN_ISO}.snap.zst.age", encrypted(zstd(PLAIN)), ["age", "zstd"], "talos", id="talos-backup"
        ),
        pytest.param("x.gz.zst", zstd(GZIPPED), ["zstd", "gzip"], "etcd", id="compressed twice"),
        pytest.param(
            "x.gz",
            gzip.compress(tar_archive(WITH_CHECKSUM), mtime=0),
            ["gzip", "tar"],
            "etcd",
            id="tar with one database",
        ),
        pytest.param(
            "x.gz",
            gzip.compress(zip_archive(WITH_CHECKSUM), mtime=0),
            ["gzip", "zip"],
            "etcd",
            id="zip with one database",
        ),
        pytest.param(K3S, PLAIN + b"\n", ["padded"], "k3s", id="trailing newline"),
        pytest.param(K3S, PLAIN + b"\r\n", ["padded"], "k3s", id="trailing CRLF"),
        pytest.param(K3S, PLAIN + b"\x1a", ["padded"], "k3s", id="trailing Ctrl-Z"),
        pytest.param(K3S, PLAIN + b"Snapshot saved at etcd.db\n", ["padded"], "k3s", id="trailing message"),
        pytest.param(K3S, PLAIN + bytes(512), ["padded"], "k3s", id="trailing block of zeros"),
        pytest.param(K3S, PLAIN + bytes(2 << 20), ["padded"], "k3s", id="tape padding"),
        pytest.param(K3S, PLAIN + b"\xff" * 4064, ["padded"], "k3s", id="flash memory padding"),
        pytest.param(K3S, FORM % PLAIN, ["framed"], "k3s", id="multipart form"),
        pytest.param(K3S, FORM % GZIPPED, ["framed", "gzip"], "k3s", id="gzip in a multipart form"),
        pytest.param(
            K3S, b"HTTP/1.1 200 OK\r\nServer: x\r\n\r\n" + GZIPPED, ["framed", "gzip"], "k3s", id="HTTP response"
        ),
        pytest.param(K3S, b'Defaulted container "etcd"\n' + PLAIN, ["framed"], "k3s", id="leading kubectl message"),
        pytest.param(K3S, GZIPPED + b"\r\n", ["gzip"], "k3s", id="newline after gzip"),
        pytest.param(K3S, bz2.compress(PLAIN) + b"\r\n", ["bzip2"], "k3s", id="newline after bzip2"),
        pytest.param(K3S, lzma.compress(PLAIN, preset=0) + b"\r\n", ["xz"], "k3s", id="newline after xz"),
        pytest.param(K3S, zlib.compress(PLAIN) + b"\r\n", ["zlib"], "k3s", id="newline after zlib"),
        pytest.param(K3S, zstd(PLAIN) + b"\r\n", ["zstd"], "k3s", id="newline after zstd"),
    ],
)
def test_imports_and_verifies_each_supported_format(
    env: FakeEnvironment, name: str, body: bytes, layers: list[str], platform: str
) -> None:
    """The file must not be modified. Rancher once truncated the backup that it was restoring (rancher #18599)."""
    file = write_file(env, body, name)
    file.chmod(0o400)
    before = read_file_state(file)

    outcome = run_import(env, file)

    [imported] = env.catalog.snapshots
    manifest = imported.manifest
    source = imported.manifest.source
    assert outcome.is_new
    assert imported.is_verified
    assert list(outcome.layers) == layers
    assert manifest.labels["import.layers"] == ",".join(layers)
    assert {verification.level for verification in imported.verifications} == {
        VerificationLevel.STORED,
        VerificationLevel.INTACT,
    }
    assert manifest.plain_digest == DIGEST
    assert manifest.trailer_digest == Digest.of_sha256(PLAIN[-32:])
    assert source.kind == "import"
    assert source.platform == platform
    assert source.original_name == name
    assert manifest.database.revision == 301
    assert manifest.database.live_keys == 300
    assert [member.name for member in manifest.topology] == ["m1"]
    assert manifest.labels["import.trailer"] == "original"
    assert env.scratch.leftover_files == []
    assert read_file_state(file) == before


def database_with_lease() -> bytes:
    database = EtcdDatabase.with_keys(30)
    database.put(b"/registry/leases/kube-node-lease/cp1", b'{"spec":{"renewTime":"2023-08-20T10:00:00.000000Z"}}')
    return database.to_bytes()


@pytest.mark.parametrize(
    ("name", "body", "at", "origin", "warning"),
    [
        pytest.param(K3S, PLAIN, TAKEN_AT, "name", "", id="Unix seconds in the name"),
        pytest.param(
            f"prod-{TAKEN_ISO}.snap.zst.age", encrypted(zstd(PLAIN)), TAKEN_AT, "name", "", id="name with suffixes"
        ),
        pytest.param("snapshot_2023-08-20_100000.db", PLAIN, TAKEN_AT, "name", "UTC", id="name without a time zone"),
        pytest.param(
            "snapshot_2023-08-20_100000__POSSIBLY_DIRTY__.db",
            PLAIN,
            TAKEN_AT,
            "name",
            "--force",
            id="name marked as possibly dirty",
        ),
        pytest.param("etcd-2026-08-20T12:00:09Z.db", PLAIN, NOON, "present", "future", id="future time in the name"),
        pytest.param("backup.zip", zip_archive({K3S: PLAIN}), TAKEN_AT, "name", "", id="name inside a renamed archive"),
        pytest.param(
            "for-2026-08-20T11:00:00Z.tar",
            tar_archive({f"etcd-{TAKEN_ISO}.db": PLAIN}),
            TAKEN_AT,
            "name",
            "",
            id="inner name overrides the archive name",
        ),
        pytest.param("backup.db", database_with_lease(), TAKEN_AT, "database", "", id="newest Lease"),
        pytest.param(
            "backup.tar", tar_archive({"etcd.db": PLAIN}, written_at=TAKEN_UNIX), TAKEN_AT, "file", "", id="tar header"
        ),
        pytest.param("backup.gz", gzip.compress(PLAIN, mtime=TAKEN_UNIX), TAKEN_AT, "file", "", id="gzip header"),
        pytest.param(
            "backup.db", PLAIN, MODIFIED_AT, "file", "modification time", id="modification time as a fallback"
        ),
    ],
)
def test_determines_when_the_backup_was_taken(
    env: FakeEnvironment, name: str, body: bytes, at: datetime, origin: str, warning: str
) -> None:
    outcome = run_import(env, write_file(env, body, name))

    assert outcome.snapshot.taken_at == at
    assert outcome.snapshot.manifest.labels["import.taken_at"] == origin
    assert warning in "".join(outcome.warnings)


def test_explicit_options_override_the_file_name(env: FakeEnvironment) -> None:
    request = replace(REQUEST, taken_at=MODIFIED_AT, platform="rke2", labels={"team": "blue"})

    outcome = run_import(env, write_file(env, name=K3S), request)

    manifest = outcome.snapshot.manifest
    assert manifest.taken_at == MODIFIED_AT
    assert manifest.source.platform == "rke2"
    assert manifest.labels["team"] == "blue"


def test_recently_copied_old_backup_requires_an_explicit_time(env: FakeEnvironment) -> None:
    """Its modification time would otherwise make it the newest snapshot."""
    env.add_stored_snapshot(snapshot("2026-08-20 03:00", revision=900))
    file = write_file(env, name="old backup.db", modified_at=NOON)

    with pytest.raises(errors.TimeUnknown) as caught:
        run_import(env, file)

    assert caught.value.subject == "old backup.db"
    assert f"etcd-dr snapshot import --taken-at TIME '{file}'" in caught.value.next_step
    assert len(env.catalog.snapshots) == 1
    assert run_import(env, file, replace(REQUEST, taken_at=TAKEN_AT)).is_new
    assert env.catalog.newest.manifest.database.revision == 900


def test_backup_dated_by_modification_time_sorts_before_a_higher_revision(env: FakeEnvironment) -> None:
    """An empty store accepts the modification time.

    An earlier snapshot with a higher revision shows that it is wrong.
    """
    old = run_import(env, write_file(env, modified_at=NOON)).snapshot
    newer = env.add_stored_snapshot(snapshot("2026-08-20 03:00", revision=900))

    assert [entry.id for entry in env.catalog.snapshots] == [old.id, newer.id]
    assert select(env.catalog, parse_time_selector("2026-08-20T12:00Z")).snapshot == env.catalog.newest


def test_same_database_is_imported_once_unless_its_copy_is_damaged(env: FakeEnvironment) -> None:
    """Duplicates are detected in any format. The time is part of the ID, so changing it requires a new import."""
    first = run_import(env, write_file(env)).snapshot

    duplicates = [
        run_import(env, write_file(env, GZIPPED, f"{GARDENER}.gz")),
        run_import(env, write_file(env, RAW, "db")),
    ]
    dated = run_import(env, write_file(env), replace(REQUEST, taken_at=TAKEN_AT))
    assert [(outcome.is_new, outcome.snapshot.id) for outcome in (*duplicates, dated)] == [(False, first.id)] * 3
    assert f"etcd-dr snapshot delete {first.id}" in dated.warnings[-1]
    assert len(env.catalog.snapshots) == 1

    env.store.flip_bit(env.layout.data(first.id), offset=100)
    env.verify(first)
    repaired = run_import(env, write_file(env))
    assert repaired.is_new
    assert repaired.snapshot.id == env.catalog.newest_verified.id


def test_appends_a_missing_checksum_trailer(env: FakeEnvironment) -> None:
    """The result is identical to a snapshot from etcd, so it can be restored without --skip-hash-check."""
    outcome = run_import(env, write_file(env, RAW, "db"))

    manifest = outcome.snapshot.manifest
    assert manifest.plain_digest == DIGEST
    assert manifest.database.size_bytes == len(PLAIN)
    assert manifest.labels["import.trailer"] == "appended"
    assert "no checksum" in "".join(outcome.warnings)
    assert "appended" in outcome.snapshot.verifications[1].detail


@pytest.mark.parametrize(
    "body",
    [
        pytest.param(PLAIN, id="snapshot"),
        pytest.param(RAW, id="database"),
        pytest.param(RAW + bytes(16 << 10), id="database with preallocated space"),
    ],
)
def test_imported_snapshot_passes_verification(env: FakeEnvironment, body: bytes) -> None:
    outcome = run_import(env, write_file(env, body))

    assert outcome.layers == ()
    assert env.progress.phases[:1] == ["hashing"]
    assert env.progress.count_bytes >= len(body)
    verified = env.verify(outcome.snapshot)
    assert not verified.is_damaged
    assert not verified.skipped
    assert verified.snapshot.level is VerificationLevel.INTACT


@pytest.mark.parametrize(
    ("key", "body", "platform"),
    [
        pytest.param(f"talos/prod-{TAKEN_ISO}.snap.zst", zstd(PLAIN), "talos", id="time in the file name"),
        pytest.param(
            f"backups/etcd/main/{TAKEN_ISO}-001038/etcd.backup.gz", GZIPPED, "kops", id="time in the folder name"
        ),
    ],
)
def test_imports_an_object_from_the_store_and_keeps_the_original(
    env: FakeEnvironment, key: str, body: bytes, platform: str
) -> None:
    with pytest.raises(errors.ObjectMissing):
        import_object(key, REQUEST, env.catalog, dependencies=with_real_decoder(env))
    env.store.add_object(key, body)

    manifest = import_object(key, REQUEST, env.catalog, dependencies=with_real_decoder(env)).snapshot.manifest

    source = manifest.source
    assert manifest.taken_at == TAKEN_AT
    assert source.platform == platform
    assert source.original_name == Path(key).name
    assert env.store.body(key) == body
    assert env.scratch.leftover_files == []


def test_warns_if_the_backup_has_unknown_members(env: FakeEnvironment) -> None:
    """The file has no cluster ID, so only the members can indicate that it belongs to another cluster."""
    other_member = TopologyMember(id="1", name="z9", peer_urls=("https://z9.example:2380",), client_urls=())
    env.add_stored_snapshot(Snapshot.of(snapshot("2026-08-19").manifest.replace(topology=(other_member,))))

    outcome = run_import(env, write_file(env))

    assert any("(m1)" in warning and "different cluster" in warning for warning in outcome.warnings)


WRAPPED = {"gzip": GZIPPED, "zstd": zstd(PLAIN), "age": encrypted(PLAIN), "zip": zip_archive({"db": PLAIN})}


@pytest.mark.parametrize(
    "body",
    [
        pytest.param(flip_bit(PLAIN, MIDDLE), id="flipped bit in a page"),
        pytest.param(flip_bit(PLAIN, -1), id="flipped bit in the trailer"),
        pytest.param(PLAIN[:-4096], id="a page is missing"),
        pytest.param(PLAIN[:MIDDLE], id="half is missing"),
        pytest.param(PLAIN[:-31], id="truncated trailer"),
        pytest.param(bytes(4096) + PLAIN[4096:], id="the first page is zeros"),
        pytest.param(PLAIN[:8192].ljust(len(PLAIN), b"\0"), id="all but the first pages are zeros"),
        pytest.param(PLAIN * 2, id="a script appended a second snapshot"),
        pytest.param(flip_bit(PLAIN, -40) + bytes(4064), id="checksum mismatch, padded to a page with zeros"),
        pytest.param(flip_bit(PLAIN, -40) + b"\xff" * 4064, id="checksum mismatch, padded to a page with ones"),
        pytest.param(
            struct.pack("<I", 4096).join(WRAPPED["zip"].rsplit(struct.pack("<I", len(PLAIN)), 1)),
            id="wrong size in the zip directory",
        ),
        *[pytest.param(body[:-100], id=f"truncated {layer}") for layer, body in WRAPPED.items()],
    ],
)
def test_rejects_a_damaged_file(env: FakeEnvironment, body: bytes) -> None:
    assert_import_fails(env, write_file(env, body), SnapshotDamaged)


@pytest.mark.parametrize(
    ("name", "body", "message"),
    [
        pytest.param("empty.db", b"", "empty", id="empty file"),
        pytest.param(
            f"{DELTA}.gz", gzip.compress(b'[{"etcdEvent":{}}]'), "delta snapshot", id="compressed delta snapshot"
        ),
        pytest.param(DELTA, b"\1\2\3\4", "delta snapshot", id="delta snapshot detected by name"),
        pytest.param(
            "0000000000000002-00000000000186a1.snap", b"\x08\x01\x12\x03abc", "raft snapshot", id="a raft snapshot"
        ),
        pytest.param("two.zip", zip_archive({"a": b"1", "b": b"2"}), "2 files", id="a zip of other files"),
        pytest.param("none.zip", zip_archive({}), "0 files", id="an empty zip"),
        pytest.param("deep.zst", zstd(zstd(zstd(zstd(zstd(b"x"))))), "layers", id="too many layers"),
        pytest.param(
            "inside.zst",
            zstd(b"nothing but a text"),
            "the file is not an etcd snapshot: it is a text file (inside zstd)",
            id="compressed text",
        ),
        pytest.param(
            "etcd.db.enc",
            b"Salted__" + bytes(range(64)),
            "cannot read the file as an etcd snapshot",
            id="an encrypted file",
        ),
    ],
)
def test_rejects_an_unsupported_file_with_its_name_and_a_hint(
    env: FakeEnvironment, name: str, body: bytes, message: str
) -> None:
    error = assert_import_fails(env, write_file(env, body, name), UnsupportedFormat)

    assert message in str(error)
    assert name in str(error)
    assert error.next_step
    with pytest.raises(UnsupportedFormat):
        inspect(env, write_file(env, body, name))


@pytest.mark.parametrize(
    "body",
    [
        *[pytest.param(body, id=layer) for layer, body in WRAPPED.items()],
        pytest.param(zstd(bytes(8 << 20)), id="decompression bomb"),
    ],
)
def test_unpacking_stops_at_the_size_limit(env: FakeEnvironment, body: bytes) -> None:
    file = write_file(env, body)
    limit = len(PLAIN) - 1

    with pytest.raises(SnapshotDamaged):
        inspect_file(file, dependencies=with_real_decoder(env), limit_bytes=limit)
    error = assert_import_fails(env, file, SnapshotDamaged, request=replace(REQUEST, limit_bytes=limit))

    assert error.context["limit_bytes"] == limit


def test_encrypted_file_requires_the_matching_identity(env: FakeEnvironment) -> None:
    file = write_file(env, WRAPPED["age"])

    assert_import_fails(env, file, errors.IdentityMissing, identity=None)
    assert_import_fails(env, file, errors.DecryptionFailed, identity=pyrage.x25519.Identity.generate())


def test_rejects_a_path_that_is_not_a_regular_file(env: FakeEnvironment) -> None:
    """Opening a named pipe could block forever."""
    os.mkfifo(env.directory / "pipe")

    assert_import_fails(env, env.directory / "none.db", errors.FileUnreadable)
    assert "no etcd snapshot" in assert_import_fails(env, env.directory, errors.FileUnreadable).message
    assert "not a regular file" in assert_import_fails(env, env.directory / "pipe", errors.FileUnreadable).message


def test_import_fails_if_the_scratch_disk_is_full(env: FakeEnvironment) -> None:
    env.scratch.capacity_bytes = 10_000

    assert_import_fails(env, write_file(env, GZIPPED), errors.LocalStorageFull)


@pytest.mark.parametrize("operation", ["begin_upload", "write", "commit", "put"])
def test_store_error_leaves_no_objects(env: FakeEnvironment, operation: str) -> None:
    env.store.fail(operation, errors.StoreUnreachable("connection reset"))

    assert_import_fails(env, write_file(env), errors.StoreUnreachable)


def test_rejects_a_file_that_changes_during_the_import(env: FakeEnvironment) -> None:
    """With a live database or an unfinished copy, the stored data would differ from the verified data."""

    def change(operation: str, key: str) -> None:
        env.store.faults.on_chunk = None
        write_file(env, flip_bit(PLAIN, MIDDLE))

    env.store.faults.on_chunk = change
    # Without compression, the encoder emits its first chunk before it has read the entire file.
    env.encoder = FakeEncoder(compress=False, recipients=("age1alice",))

    assert "changed during the import" in assert_import_fails(env, write_file(env), SnapshotDamaged).message


def test_import_and_inspection_can_be_canceled(env: FakeEnvironment) -> None:
    env.cancellation.cancel("SIGTERM")

    assert_import_fails(env, write_file(env, GZIPPED), errors.Cancelled)
    with pytest.raises(errors.Cancelled):
        inspect(env, write_file(env))


def test_inspection_gives_the_same_result_for_a_compressed_file(env: FakeEnvironment) -> None:
    plain = inspect(env, write_file(env))
    assert env.scratch.requested_sizes == []
    wrapped = inspect(env, write_file(env, zstd(GZIPPED)))

    examination = plain.examination
    assert plain.layers == ()
    assert plain.plain_bytes == len(PLAIN)
    assert examination.status.revision == 301
    assert examination.status.live_key_count == 300
    assert examination.trailer.matches
    assert examination.trailer.digest == PLAIN[-32:].hex()
    assert wrapped.layers == ("zstd", "gzip")
    assert wrapped.examination == examination
    assert env.scratch.leftover_files == []


@pytest.mark.parametrize(
    ("name", "body", "kind", "intact", "restorable"),
    [
        pytest.param("backup.db.part", PLAIN, FileFormat.SNAPSHOT, True, True, id="complete .part file"),
        pytest.param(f"{0:016}-{0:016}.wal", PLAIN, FileFormat.SNAPSHOT, True, True, id="misleading WAL name"),
        pytest.param("backup.db.gz", PLAIN, FileFormat.SNAPSHOT, True, True, id="misleading gzip name"),
        pytest.param(DELTA, PLAIN, FileFormat.SNAPSHOT, True, True, id="misleading delta name"),
        pytest.param("db", RAW, FileFormat.DATABASE, True, False, id="a raw database needs --skip-hash-check"),
        pytest.param("backup.db", flip_bit(PLAIN, MIDDLE), FileFormat.SNAPSHOT, False, False, id="flipped bit"),
        pytest.param("backup.db", PLAIN[:-5], FileFormat.TRUNCATED_DATABASE, False, False, id="truncated trailer"),
    ],
)
def test_inspection_classifies_a_file_by_its_content(
    env: FakeEnvironment, name: str, body: bytes, kind: FileFormat, intact: bool, restorable: bool
) -> None:
    inspected = inspect(env, write_file(env, body, name))

    assert inspected.kind.format == kind
    assert inspected.examination.is_intact == intact
    assert inspected.is_restorable == restorable


def test_inspection_describes_the_damage(env: FakeEnvironment) -> None:
    assert inspect(env, write_file(env, flip_bit(PLAIN, MIDDLE))).examination.trailer.matches is False
    assert [error.code for error in inspect(env, write_file(env, PLAIN[:-5])).examination.errors] == ["file.cut"]
    assert len(inspect(env, write_file(env, PLAIN[: MIDDLE + 7])).examination.errors) > 1
