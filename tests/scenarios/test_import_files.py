"""Files of other tools are examined and become snapshots. A row is a file's name and bytes, then what comes of it."""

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
from etcd_dr.adapters.codec import EnvelopeDecoder, read_identity_files
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.external_backups.file_kind import FileFormat, InspectedFile
from etcd_dr.domain.snapshots.manifest import TopologyMember
from etcd_dr.domain.snapshots.selection import parse_time_selector, select
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel
from etcd_dr.errors import SnapshotDamaged, UnsupportedFormat
from etcd_dr.workflows.external_backups.import_file import ImportOutcome, ImportRequest, import_file, import_object
from etcd_dr.workflows.external_backups.unwrap import inspect_file
from fakes.backup_files import flipped, snapshot_bytes, tarred, zipped
from fakes.catalog import moment, snapshot
from fakes.codec import FakeEncoder
from fakes.etcd_database import EtcdDatabase
from fakes.toolset import GivenToolset
from rows import rows
from scenarios.file_traces import file_traces

NOON, COPIED, TAKEN = moment("2026-08-20 12:00"), moment("2026-08-01"), moment("2023-08-20 10:00")
ISO, UNIX = "2023-08-20T10:00:00Z", 1692525600
"""TAKEN, as names tell it."""
K3S, GARDENER = f"etcd-snapshot-node-1-{UNIX}", f"Full-00000000-00000301-{UNIX}"
DELTA = f"Incr-00000002-00000009-{UNIX}"
KEY = pyrage.x25519.Identity.generate()
PLAIN = snapshot_bytes(300)
RAW, GZIPPED, MIDDLE = PLAIN[:-32], gzip.compress(PLAIN, mtime=0), len(PLAIN) // 2
DIGEST = Digest.of_sha256(hashlib.sha256(PLAIN).digest())


class ImportWorld(FakeEnvironment):
    """Files of other tools come in real envelopes, so the real decoder opens them, with `identities`."""

    identities = (KEY,)

    def file(self, body: bytes = PLAIN, name: str = "backup.db", *, changed_at: datetime = COPIED) -> Path:
        path = self.directory / name
        path.write_bytes(body)
        os.utime(path, (changed_at.timestamp(),) * 2)
        return path

    def inspect(self, path: Path, **options: int) -> InspectedFile:
        return inspect_file(path, dependencies=self._opening, **options)

    def import_file(self, path: Path, **order: object) -> ImportOutcome:
        return import_file(path, ImportRequest(taken_by="ops@test", **order), self.catalog, dependencies=self._opening)

    def import_object(self, key: str) -> ImportOutcome:
        return import_object(key, ImportRequest(taken_by="ops@test"), self.catalog, dependencies=self._opening)

    def refuses(self, path: Path, error: type[errors.EtcdDrError], **order: object) -> errors.EtcdDrError:
        """Return the error that an import ends with, which leaves nothing behind."""
        with pytest.raises(error) as caught:
            self.import_file(path, **order)
        assert self.has_left_nothing
        assert not self.store.keys
        return caught.value

    @property
    def _opening(self) -> GivenToolset:
        files = [self.file(str(key).encode(), "identity") for key in self.identities]
        return replace(self.ports, decoder=EnvelopeDecoder(read_identity_files(files)))


@pytest.fixture
def world(tmp_path: Path) -> ImportWorld:
    return ImportWorld(tmp_path, keys=1, now=NOON)


def encrypted(body: bytes) -> bytes:
    return pyrage.encrypt(body, [KEY.to_public()])


FORM = b'--f\r\nContent-Disposition: form-data; name="file"; filename="x"\r\nContent-Type: x/y\r\n\r\n%b\r\n--f--\r\n'
WITH_CHECKSUM = {"etcd.db.sha256": b"0" * 64, "etcd.db": PLAIN}
WITH_STATE = {f"backup/{ISO}_etcd": PLAIN, f"backup/{ISO}_etcd.rkestate": b"{}"}


@pytest.mark.parametrize(
    ("name", "body", "layers", "platform"),
    [
        pytest.param("backup.db", PLAIN, "", "etcd", id="etcdctl"),
        pytest.param(K3S, PLAIN, "", "k3s", id="k3s"),
        pytest.param(f"{K3S}.zip", zipped({K3S: PLAIN}), "zip", "k3s", id="k3s, compressed"),
        pytest.param("backup.zip", zipped({K3S: PLAIN}), "zip", "k3s", id="k3s, renamed"),
        pytest.param(f"{ISO}_etcd.zip", zipped(WITH_STATE), "zip", "rke", id="rke"),
        pytest.param("snapshot_2023-08-20_100000.db", PLAIN, "", "openshift", id="OpenShift"),
        pytest.param(f"{GARDENER}.gz", GZIPPED, "gzip", "etcd-backup-restore", id="Gardener"),
        pytest.param(f"{GARDENER}.zlib", zlib.compress(PLAIN), "zlib", "etcd-backup-restore", id="Gardener with zlib"),
        pytest.param(f"prod-{ISO}.snap.zst.age", encrypted(zstd(PLAIN)), "age,zstd", "talos", id="talos-backup"),
        pytest.param("x.gz.zst", zstd(GZIPPED), "zstd,gzip", "etcd", id="packed twice by hand"),
        pytest.param(
            "x.gz", gzip.compress(tarred(WITH_CHECKSUM), mtime=0), "gzip,tar", "etcd", id="the only database of a tar"
        ),
        pytest.param(
            "x.gz", gzip.compress(zipped(WITH_CHECKSUM), mtime=0), "gzip,zip", "etcd", id="the only database of a zip"
        ),
        pytest.param(K3S, PLAIN + b"\n", "padded", "k3s", id="a newline behind it"),
        pytest.param(K3S, PLAIN + b"\r\n", "padded", "k3s", id="a line end of Windows behind it"),
        pytest.param(K3S, PLAIN + b"\x1a", "padded", "k3s", id="Ctrl-Z behind it"),
        pytest.param(K3S, PLAIN + b"Snapshot saved at etcd.db\n", "padded", "k3s", id="a message behind it"),
        pytest.param(K3S, PLAIN + bytes(512), "padded", "k3s", id="a block of zeros behind it"),
        pytest.param(K3S, PLAIN + bytes(2 << 20), "padded", "k3s", id="filled up by a tape"),
        pytest.param(K3S, PLAIN + b"\xff" * 4064, "padded", "k3s", id="filled up by flash memory"),
        pytest.param(K3S, FORM % PLAIN, "framed", "k3s", id="in an uploaded form"),
        pytest.param(K3S, FORM % GZIPPED, "framed,gzip", "k3s", id="compressed in a form"),
        pytest.param(
            K3S, b"HTTP/1.1 200 OK\r\nServer: x\r\n\r\n" + GZIPPED, "framed,gzip", "k3s", id="in an HTTP answer"
        ),
        pytest.param(K3S, b'Defaulted container "etcd"\n' + PLAIN, "framed", "k3s", id="behind a note of kubectl"),
        pytest.param(K3S, GZIPPED + b"\r\n", "gzip", "k3s", id="a newline behind gzip"),
        pytest.param(K3S, bz2.compress(PLAIN) + b"\r\n", "bzip2", "k3s", id="a newline behind bzip2"),
        pytest.param(K3S, lzma.compress(PLAIN, preset=0) + b"\r\n", "xz", "k3s", id="a newline behind xz"),
        pytest.param(K3S, zlib.compress(PLAIN) + b"\r\n", "zlib", "k3s", id="a newline behind zlib"),
        pytest.param(K3S, zstd(PLAIN) + b"\r\n", "zstd", "k3s", id="a newline behind zstd"),
    ],
)
def test_same_database_arrives_proven(world: ImportWorld, name: str, body: bytes, layers: str, platform: str) -> None:
    """The file is only read: Rancher once truncated the backup that it restored from (rancher #18599)."""
    file = world.file(body, name)
    file.chmod(0o400)
    before = file_traces(file)

    outcome = world.import_file(file)

    [found] = world.catalog.snapshots
    manifest, source = found.manifest, found.manifest.source
    assert (outcome.is_new, found.is_verified) == (True, True)
    assert ",".join(outcome.layers) == manifest.labels["import.layers"] == layers
    assert {proof.level for proof in found.verifications} == {VerificationLevel.STORED, VerificationLevel.INTACT}
    assert (manifest.plain_digest, manifest.trailer_digest) == (DIGEST, Digest.of_sha256(PLAIN[-32:]))
    assert (source.kind, source.platform, source.original_name) == ("import", platform, name)
    assert (manifest.database.revision, manifest.database.live_keys) == (301, 300)
    assert [member.name for member in manifest.topology] == ["m1"]
    assert manifest.labels["import.trailer"] == "original"
    assert (world.scratch.left_behind, file_traces(file)) == ([], before)


def with_lease() -> bytes:
    database = EtcdDatabase.of_keys(30)
    database.put(b"/registry/leases/kube-node-lease/cp1", b'{"spec":{"renewTime":"2023-08-20T10:00:00.000000Z"}}')
    return database.to_bytes()


@pytest.mark.parametrize(
    ("name", "body", "at", "origin", "warning"),
    [
        pytest.param(K3S, PLAIN, TAKEN, "name", "", id="Unix seconds in the name"),
        pytest.param(f"prod-{ISO}.snap.zst.age", encrypted(zstd(PLAIN)), TAKEN, "name", "", id="a name with suffixes"),
        pytest.param("snapshot_2023-08-20_100000.db", PLAIN, TAKEN, "name", "UTC", id="a name without a zone"),
        pytest.param(
            "snapshot_2023-08-20_100000__POSSIBLY_DIRTY__.db", PLAIN, TAKEN, "name", "--force", id="a name that warns"
        ),
        pytest.param("etcd-2026-08-20T12:00:09Z.db", PLAIN, NOON, "present", "future", id="a name that is ahead"),
        pytest.param("backup.zip", zipped({K3S: PLAIN}), TAKEN, "name", "", id="the name inside a renamed archive"),
        pytest.param(
            "for-2026-08-20T11:00:00Z.tar",
            tarred({f"etcd-{ISO}.db": PLAIN}),
            TAKEN,
            "name",
            "",
            id="not the day of packing",
        ),
        pytest.param("backup.db", with_lease(), TAKEN, "database", "", id="the newest Lease"),
        pytest.param(
            "backup.tar", tarred({"etcd.db": PLAIN}, written_at=UNIX), TAKEN, "file", "", id="what tar remembers"
        ),
        pytest.param("backup.gz", gzip.compress(PLAIN, mtime=UNIX), TAKEN, "file", "", id="what gzip remembers"),
        pytest.param("backup.db", PLAIN, COPIED, "file", "modification time", id="else the date of the file"),
    ],
)
def test_time_is_told_by(world: ImportWorld, name: str, body: bytes, at: datetime, origin: str, warning: str) -> None:
    outcome = world.import_file(world.file(body, name))

    assert (outcome.snapshot.taken_at, outcome.snapshot.manifest.labels["import.taken_at"]) == (at, origin)
    assert warning in "".join(outcome.warnings)


def test_what_is_said_counts_more_than_names(world: ImportWorld) -> None:
    outcome = world.import_file(world.file(name=K3S), taken_at=COPIED, platform="rke2", labels={"team": "blue"})

    manifest = outcome.snapshot.manifest
    assert (manifest.taken_at, manifest.source.platform, manifest.labels["team"]) == (COPIED, "rke2", "blue")


def test_old_backup_never_becomes_the_newest(world: ImportWorld) -> None:
    """Copied today, without a time in its name: it is refused with the line to write, and imported with it."""
    world.plant(snapshot("2026-08-20 03:00", revision=900))
    file = world.file(name="old backup.db", changed_at=NOON)

    with pytest.raises(errors.TimeUnknown) as caught:
        world.import_file(file)

    assert caught.value.subject == "old backup.db"
    assert f"etcd-dr snapshot import --taken-at TIME '{file}'" in caught.value.next_step
    assert len(world.catalog.snapshots) == 1
    assert world.import_file(file, taken_at=TAKEN).is_new
    assert world.catalog.newest.manifest.database.revision == 900


def test_old_backup_that_came_first_is_overtaken(world: ImportWorld) -> None:
    """Into an empty store it went with the date of its copy; a newer state with an older date shows the truth."""
    old = world.import_file(world.file(changed_at=NOON)).snapshot
    newer = world.plant(snapshot("2026-08-20 03:00", revision=900))

    assert [each.id for each in world.catalog.snapshots] == [old.id, newer.id]
    assert select(world.catalog, parse_time_selector("2026-08-20T12:00Z")).snapshot == world.catalog.newest


def test_same_database_is_imported_once_unless_its_copy_is_damaged(world: ImportWorld) -> None:
    """In whatever envelope it comes again. The time is part of its id, so another one needs a new import."""
    first = world.import_file(world.file()).snapshot

    again = [world.import_file(world.file(GZIPPED, f"{GARDENER}.gz")), world.import_file(world.file(RAW, "db"))]
    dated = world.import_file(world.file(), taken_at=TAKEN)
    assert [(each.is_new, each.snapshot.id) for each in (*again, dated)] == [(False, first.id)] * 3
    assert f"etcd-dr snapshot delete {first.id}" in dated.warnings[-1]
    assert len(world.catalog.snapshots) == 1

    world.store.flip_bit(world.layout.data(first.id), offset=100)
    world.verify(first)
    repaired = world.import_file(world.file())
    assert (repaired.is_new, repaired.snapshot.id) == (True, world.catalog.newest_verified.id)


def test_database_without_a_trailer_gets_one(world: ImportWorld) -> None:
    """What is stored then is what etcd would have sent, so it restores without --skip-hash-check."""
    outcome = world.import_file(world.file(RAW, "db"))

    manifest = outcome.snapshot.manifest
    assert (manifest.plain_digest, manifest.database.size_bytes) == (DIGEST, len(PLAIN))
    assert manifest.labels["import.trailer"] == "appended"
    assert "no checksum" in "".join(outcome.warnings)
    assert "appended" in outcome.snapshot.verifications[1].detail


@pytest.mark.parametrize(
    "body",
    [
        pytest.param(PLAIN, id="a snapshot"),
        pytest.param(RAW, id="a database"),
        pytest.param(RAW + bytes(16 << 10), id="one that grew ahead of its pages"),
    ],
)
def test_what_was_imported_verifies_from_the_store(world: ImportWorld, body: bytes) -> None:
    outcome = world.import_file(world.file(body))

    assert (outcome.layers, world.progress.phases[:1]) == ((), ["hashing"])
    assert world.progress.count_bytes >= len(body)
    verified = world.verify(outcome.snapshot)
    assert not any((verified.is_damaged, verified.skipped))
    assert verified.snapshot.level is VerificationLevel.INTACT


@pytest.mark.parametrize(
    ("key", "body", "platform"),
    [
        pytest.param(f"talos/prod-{ISO}.snap.zst", zstd(PLAIN), "talos", id="the name tells the time"),
        pytest.param(f"backups/etcd/main/{ISO}-001038/etcd.backup.gz", GZIPPED, "kops", id="the folder tells the time"),
    ],
)
def test_object_of_the_store_is_imported_and_stays(world: ImportWorld, key: str, body: bytes, platform: str) -> None:
    with pytest.raises(errors.ObjectMissing):
        world.import_object(key)
    world.store.plant(key, body)

    manifest = world.import_object(key).snapshot.manifest

    source = manifest.source
    assert (manifest.taken_at, source.platform, source.original_name) == (TAKEN, platform, Path(key).name)
    assert (world.store.body(key), world.scratch.left_behind) == (body, [])


def test_members_that_the_cluster_never_had_are_a_warning(world: ImportWorld) -> None:
    """The cluster id is not in the file, so this is the only hint at a file from elsewhere."""
    stranger = TopologyMember(id="1", name="z9", peer_urls=("https://z9.example:2380",), client_urls=())
    world.plant(Snapshot.of(snapshot("2026-08-19").manifest.replace(topology=(stranger,))))

    assert any("(m1)" in each and "different cluster" in each for each in world.import_file(world.file()).warnings)


WRAPPED = {"gzip": GZIPPED, "zstd": zstd(PLAIN), "age": encrypted(PLAIN), "zip": zipped({"db": PLAIN})}


@pytest.mark.parametrize(
    "body",
    [
        pytest.param(flipped(PLAIN, MIDDLE), id="a bit in a page"),
        pytest.param(flipped(PLAIN, -1), id="a bit in the trailer"),
        pytest.param(PLAIN[:-4096], id="a page is missing"),
        pytest.param(PLAIN[:MIDDLE], id="half is missing"),
        pytest.param(PLAIN[:-31], id="the trailer is cut"),
        pytest.param(bytes(4096) + PLAIN[4096:], id="the first page is zeros"),
        pytest.param(PLAIN[:8192].ljust(len(PLAIN), b"\0"), id="all but the first pages are zeros"),
        pytest.param(PLAIN * 2, id="a script appended a second snapshot"),
        pytest.param(flipped(PLAIN, -40) + bytes(4064), id="zeros fill up the page of a wrong trailer"),
        pytest.param(flipped(PLAIN, -40) + b"\xff" * 4064, id="ones fill up the page of a wrong trailer"),
        pytest.param(
            struct.pack("<I", 4096).join(WRAPPED["zip"].rsplit(struct.pack("<I", len(PLAIN)), 1)),
            id="a zip lies about its size",
        ),
        *[pytest.param(body[:-100], id=f"{layer} was cut") for layer, body in WRAPPED.items()],
    ],
)
def test_damaged_file_is_refused(world: ImportWorld, body: bytes) -> None:
    world.refuses(world.file(body), SnapshotDamaged)


@pytest.mark.parametrize(
    ("name", "body", "words"),
    [
        pytest.param("empty.db", b"", "empty", id="nothing"),
        pytest.param(f"{DELTA}.gz", gzip.compress(b'[{"etcdEvent":{}}]'), "delta snapshot", id="a delta, compressed"),
        pytest.param(DELTA, b"\1\2\3\4", "delta snapshot", id="a delta, by its name"),
        pytest.param(f"{GARDENER}.Z", b"\1\2\3\4\5" * 99, "LZW", id="LZW, by its name"),
        pytest.param(
            "0000000000000002-00000000000186a1.snap", b"\x08\x01\x12\x03abc", "raft snapshot", id="a raft snapshot"
        ),
        pytest.param("two.zip", zipped({"a": b"1", "b": b"2"}), "2 files", id="a zip of other files"),
        pytest.param("two.zip", zipped({"a.db": PLAIN, "b.db": PLAIN}), "2 files", id="a zip of two databases"),
        pytest.param("two.tar", tarred({"a.db": PLAIN, "b.db": PLAIN}), "2 files", id="a tar of two databases"),
        pytest.param("none.zip", zipped({}), "0 files", id="an empty zip"),
        pytest.param("deep.zst", zstd(zstd(zstd(zstd(zstd(b"x"))))), "layers", id="too many envelopes"),
        pytest.param(
            "inside.zst",
            zstd(b"nothing but a text"),
            "the file is not an etcd snapshot: it is a text file (inside zstd)",
            id="a text in an envelope",
        ),
        pytest.param(
            "etcd.db.enc",
            b"Salted__" + bytes(range(64)),
            "cannot read the file as an etcd snapshot",
            id="an encrypted file",
        ),
    ],
)
def test_other_file_is_refused_with_its_name_and_advice(world: ImportWorld, name: str, body: bytes, words: str) -> None:
    error = world.refuses(world.file(body, name), UnsupportedFormat)

    assert (words in str(error), name in str(error), bool(error.next_step)) == (True, True, True), error
    with pytest.raises(UnsupportedFormat):
        world.inspect(world.file(body, name))


@rows("body", {**WRAPPED, "a bomb": zstd(bytes(8 << 20))})
def test_nothing_is_unpacked_beyond_the_limit(world: ImportWorld, body: bytes) -> None:
    limit = len(PLAIN) - 1

    with pytest.raises(SnapshotDamaged):
        world.inspect(world.file(body), limit_bytes=limit)
    assert world.refuses(world.file(body), SnapshotDamaged, limit_bytes=limit).context["limit_bytes"] == limit


def test_without_the_right_identity_nothing_is_imported(world: ImportWorld) -> None:
    world.identities = ()
    world.refuses(world.file(WRAPPED["age"]), errors.IdentityMissing)

    world.identities = (pyrage.x25519.Identity.generate(),)
    world.refuses(world.file(WRAPPED["age"]), errors.DecryptionFailed)


def test_what_is_no_regular_file_is_unreadable(world: ImportWorld) -> None:
    """Opening a pipe would wait for a writer that may never come."""
    os.mkfifo(world.directory / "pipe")

    world.refuses(world.directory / "none.db", errors.FileUnreadable)
    assert "member/snap/db" in world.refuses(world.directory, errors.FileUnreadable).next_step
    assert "not a regular file" in world.refuses(world.directory / "pipe", errors.FileUnreadable).message


def test_full_scratch_disk_ends_the_import(world: ImportWorld) -> None:
    world.scratch.capacity_bytes = 10_000

    world.refuses(world.file(GZIPPED), errors.LocalStorageFull)


@pytest.mark.parametrize("operation", ["begin_upload", "write", "commit", "put"])
def test_store_that_fails_at_the_data_or_a_proof_is_left_empty(world: ImportWorld, operation: str) -> None:
    world.store.fail(operation, errors.StoreUnreachable("connection reset"))

    world.refuses(world.file(), errors.StoreUnreachable)


def test_file_that_changes_while_it_is_imported_is_refused(world: ImportWorld) -> None:
    """A copy in progress, or a live database: what was examined is not what would be stored."""

    def change(operation: str, key: str) -> None:
        world.store.faults.on_chunk = None
        world.file(flipped(PLAIN, MIDDLE))

    world.store.faults.on_chunk = change
    # The first piece leaves this encoder before the file is read to its end.
    world.encoder = FakeEncoder(compress=False, recipients=("age1alice",))

    assert "changed during the import" in world.refuses(world.file(), SnapshotDamaged).message


def test_stop_ends_unpacking_and_examining(world: ImportWorld) -> None:
    world.cancellation.cancel("SIGTERM")

    world.refuses(world.file(GZIPPED), errors.Cancelled)
    with pytest.raises(errors.Cancelled):
        world.inspect(world.file())


def test_status_describes_a_snapshot_in_any_envelope(world: ImportWorld) -> None:
    plain = world.inspect(world.file())
    assert world.scratch.expected == []
    wrapped = world.inspect(world.file(zstd(GZIPPED)))

    found = plain.examination
    assert (plain.layers, plain.plain_bytes) == ((), len(PLAIN))
    assert (found.status.revision, found.status.live_key_count) == (301, 300)
    assert (found.trailer.matches, found.trailer.digest) == (True, PLAIN[-32:].hex())
    assert (wrapped.layers, wrapped.examination, world.scratch.left_behind) == (("zstd", "gzip"), found, [])


@pytest.mark.parametrize(
    ("name", "body", "kind", "intact", "restorable"),
    [
        pytest.param("backup.db.part", PLAIN, FileFormat.SNAPSHOT, True, True, id="a part file may be whole"),
        pytest.param(
            f"{0:016}-{0:016}.wal", PLAIN, FileFormat.SNAPSHOT, True, True, id="a name of a log is not believed"
        ),
        pytest.param("backup.db.gz", PLAIN, FileFormat.SNAPSHOT, True, True, id="nor one of gzip"),
        pytest.param(DELTA, PLAIN, FileFormat.SNAPSHOT, True, True, id="nor one of a delta"),
        pytest.param("db", RAW, FileFormat.DATABASE, True, False, id="a raw database needs --skip-hash-check"),
        pytest.param("backup.db", flipped(PLAIN, MIDDLE), FileFormat.SNAPSHOT, False, False, id="a bit flipped"),
        pytest.param(
            "backup.db", PLAIN[:-5], FileFormat.TRUNCATED_DATABASE, False, False, id="a part of the trailer is lost"
        ),
    ],
)
def test_status(world: ImportWorld, name: str, body: bytes, kind: FileFormat, intact: bool, restorable: bool) -> None:
    found = world.inspect(world.file(body, name))

    assert (found.kind.format, found.examination.is_intact, found.is_restorable) == (kind, intact, restorable)


def test_status_shows_how_broken_a_file_is(world: ImportWorld) -> None:
    assert world.inspect(world.file(flipped(PLAIN, MIDDLE))).examination.trailer.matches is False
    assert [each.code for each in world.inspect(world.file(PLAIN[:-5])).examination.errors] == ["file.cut"]
    assert len(world.inspect(world.file(PLAIN[: MIDDLE + 7])).examination.errors) > 1
