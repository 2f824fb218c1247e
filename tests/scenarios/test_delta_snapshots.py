"""The delta snapshots of etcd-backup-restore are applied if they continue the backup, and are named if they do not."""

import gzip
import os
import zlib
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path, PurePosixPath

import pytest

from builders.command_line import CommandLine
from builders.environment import FakeEnvironment
from etcd_dr import boltdb
from etcd_dr.adapters.codec.envelope import EnvelopeDecoder
from etcd_dr.errors import EtcdDrError, SnapshotAmbiguous
from etcd_dr.workflows.external_backups.data_directory import open_without_wal
from etcd_dr.workflows.external_backups.locations import locate_key, locate_path
from etcd_dr.workflows.external_backups.resolve import resolve_backup
from etcd_dr.workflows.external_backups.survey import SearchOptions
from fakes.backup_files import flip_bit, tar_archive, zip_archive
from fakes.delta_snapshots import compress_lzw, delta_of, file_name, with_checksum
from fakes.etcd_database import EtcdDatabase
from fakes.object_store import FakeObjectStore
from scenarios.external_backups import NOON, ExternalBackupMonitor

START = datetime(2026, 8, 20, 3, tzinfo=UTC)
Files = Mapping[str, bytes]


def continue_history(database: EtcdDatabase, *, until: int, value: bytes = b"v") -> EtcdDatabase:
    """Return a copy with later updates, creations, deletions and transactions."""
    database = database.copy()
    while (revision := database.revision + 1) <= until:
        operations: list[tuple[bytes, bytes | None]] = [(b"/counter", b"%b%d" % (value, revision))]
        if revision % 2:
            operations += [(b"/new/%d" % revision, b""), (b"/new/%d" % (revision - 4), None)]
        database.transact(operations)
    return database


def state_at(revision: int) -> EtcdDatabase:
    return continue_history(EtcdDatabase(), until=revision)


HISTORY = state_at(60)


def time_of(minute: int) -> datetime:
    return START + timedelta(minutes=minute)


def full(revision: int, *, database: EtcdDatabase | None = None, minute: int | None = None) -> Files:
    """By default, a file is written at the minute that equals its last revision."""
    name = file_name("Full", 0, revision, time_of(minute or revision))
    return {f"v2/{name}": with_checksum((database or state_at(revision)).to_bytes())}


def delta(first: int, last: int, *, database: EtcdDatabase = HISTORY, minute: int | None = None) -> Files:
    written_at = time_of(minute or last)
    name = file_name("Incr", first, last, written_at)
    return {f"v2/{name}": delta_of(database, first, last, written_at - timedelta(seconds=15))}


def name_of(files: Files) -> str:
    [name] = files
    return name


def damaged(files: Files) -> Files:
    return {name: flip_bit(body, len(body) - 40) for name, body in files.items()}


def moved(files: Files, folder: str) -> Files:
    return {name.replace("v2", folder): body for name, body in files.items()}


def compressed(files: Files, suffix: str, compress: Callable[[bytes], bytes]) -> Files:
    return {name + suffix: compress(body) for name, body in files.items()}


def in_parts(files: Files) -> Files:
    [(name, body)] = files.items()
    return {f"{name}/0000000001": body[: len(body) // 2], f"{name}/0000000002": body[len(body) // 2 :]}


def write_files(directory: Path, files: Files) -> Path:
    for name, body in files.items():
        path = directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(body)
        os.utime(path, (NOON.timestamp(),) * 2)
    return directory


def records_of(database: EtcdDatabase) -> dict[bytes, bytes]:
    return database.buckets()[b"key"]


@dataclass(frozen=True)
class Result:
    records: dict[bytes, bytes]
    leases: set[int]
    taken_at: datetime | None
    messages: str
    skipped: list[str]
    argument: str


Resolve = Callable[..., Result]


@pytest.fixture(params=["directory", "tar.gz", "zip", "bucket"])
def resolve(request: pytest.FixtureRequest, tmp_path: Path) -> Resolve:
    """Store files in one kind of location, and resolve that location or one of its entries."""
    dependencies = replace(FakeEnvironment(tmp_path, now=NOON).ports, decoder=EnvelopeDecoder())

    def run(files: Files, entry: str = "") -> Result:
        with ExitStack() as stack:
            root = tmp_path / "backups"
            if request.param == "bucket":
                store = FakeObjectStore()
                for name, body in files.items():
                    store.add_object(f"backups/{name}", body, modified_at=NOON)
                place = locate_key(store, str(PurePosixPath("backups", entry)), stack, dependencies)
            else:
                if request.param == "directory":
                    write_files(root, files)
                elif request.param == "zip":
                    root.write_bytes(zip_archive(files))
                else:
                    root.write_bytes(gzip.compress(tar_archive(files, written_at=NOON.timestamp())))
                place = locate_path(root / entry)
            resolved = stack.enter_context(resolve_backup(place, SearchOptions(dependencies, open_without_wal)))
            path = resolved.source.path
            facts = resolved.source.wrapping.name
            return Result(
                records=dict(boltdb.iter_records(path, b"key")),
                leases={int.from_bytes(name) for name, _ in boltdb.iter_records(path, b"lease")},
                taken_at=facts.taken_at if facts is not None else None,
                messages="\n".join(resolved.messages),
                skipped=[file.name.partition("backups/")[2] for file in resolved.skipped],
                argument=resolved.argument.partition("backups/")[2],
            )

    return run


CHAIN = {**full(20), **delta(21, 35), **delta(36, 50)}
COMPLETE_STORES = {
    "uncompressed": CHAIN,
    "gzip": compressed(CHAIN, ".gz", gzip.compress),
    "zlib": compressed(CHAIN, ".zlib", zlib.compress),
    "LZW": compressed(CHAIN, ".Z", compress_lzw),
    "final snapshot": {**compressed(full(20), ".gz.final", gzip.compress), **delta(21, 50)},
    "both layouts": {**moved({**full(20), **delta(21, 35)}, "v1/Backup-1787196000"), **delta(36, 50)},
    "older generation": {**full(5), **damaged(delta(6, 12)), **CHAIN},
    "new cluster": {**full(1), **delta(2, 50)},
    "snapshot is ahead of its name": {**full(20, database=state_at(27)), **delta(21, 24), **delta(25, 50)},
    "overlapping deltas": {**CHAIN, **delta(21, 30), **delta(33, 40)},
    "damaged delta is covered": {**CHAIN, **damaged(delta(21, 30))},
    "damaged snapshot is covered": {**CHAIN, **damaged(full(35))},
    "damaged snapshot is the last file": {**CHAIN, **damaged(full(50, minute=90))},
    "compacted copy is later than its deltas": {**CHAIN, **full(35, minute=55)},
    "delta exists only in parts": {**full(20), **delta(21, 35), **in_parts(delta(36, 50))},
    "outdated mirror": {**CHAIN, **moved({**full(20), **delta(21, 35)}, "mirror/v2")},
    "snapshot of another tool": {**CHAIN, "manual/etcd.db": with_checksum(state_at(40).to_bytes())},
}


@pytest.mark.parametrize("store", COMPLETE_STORES)
def test_deltas_reproduce_every_record(resolve: Resolve, store: str) -> None:
    result = resolve(COMPLETE_STORES[store])

    assert result.records == records_of(state_at(50))
    assert result.taken_at == time_of(50) - timedelta(seconds=15)
    assert result.skipped == []


def test_delta_may_overlap_the_compacted_part_of_a_snapshot(resolve: Resolve) -> None:
    snapshot = state_at(30)
    snapshot.compact(30)

    result = resolve({**full(20, database=snapshot), **delta(21, 50)})

    assert result.records == records_of(continue_history(snapshot, until=50))
    assert result.skipped == []


def test_lease_that_the_snapshot_lacks_is_created(resolve: Resolve) -> None:
    database = state_at(20)
    database.put(b"/lock", lease=7)
    database.put(b"/expired", lease=8)
    database.delete(b"/expired")

    result = resolve({**full(20), **delta(21, 23, database=database)})

    assert result.leases == {7}
    assert "1 lease" in result.messages


def other_cluster(until: int) -> EtcdDatabase:
    database = EtcdDatabase()
    database.put(b"/other")
    return continue_history(database, until=until)


def deletes_unknown_key() -> EtcdDatabase:
    database = state_at(34)
    database.put(b"/unknown")
    database.delete(b"/unknown")
    return database


def only_new_keys(until: int) -> EtcdDatabase:
    database = EtcdDatabase()
    while database.revision < until:
        database.put(b"/events/%d" % database.revision)
    return database


ROLLED_BACK = continue_history(state_at(20), until=60, value=b"after the rollback ")
UNUSABLE_DELTAS = {
    "checksum": damaged(delta(36, 50)),
    "empty": {name_of(delta(36, 50)): b""},
    "truncated gzip": compressed(delta(36, 50), ".gz", lambda body: gzip.compress(body)[:-20]),
    "malformed JSON": {name_of(delta(36, 50)): with_checksum(b'[{"etcdEvent":')},
    "encrypted": {name_of(delta(36, 50)): b"Salted__" + bytes(100)},
    "gap": delta(37, 50),
    "gap that the name hides": {name_of(delta(36, 50)): delta_of(HISTORY, 37, 50, START)},
    "shorter than its name": {name_of(delta(36, 50)): delta_of(HISTORY, 36, 49, START)},
    "other versions": delta(36, 50, database=other_cluster(50)),
    "deletes an unknown key": delta(36, 36, database=deletes_unknown_key()),
    "other folder without a common key": moved(delta(36, 50, database=only_new_keys(50)), "events/v2"),
    "later with lower revisions": delta(5, 10, database=other_cluster(10), minute=70),
    "renamed": {"v2/changes.json": delta_of(HISTORY, 36, 50, START)},
    "later snapshot is damaged": damaged(full(40)),
}


@pytest.mark.parametrize("problem", UNUSABLE_DELTAS)
def test_unusable_file_is_named_and_not_applied(resolve: Resolve, problem: str) -> None:
    result = resolve({**full(20), **delta(21, 35), **UNUSABLE_DELTAS[problem]})

    assert result.records == records_of(state_at(35))
    assert result.skipped == [name_of(UNUSABLE_DELTAS[problem])]
    assert result.argument == name_of(delta(21, 35))


def test_rejected_delta_leaves_no_trace_in_its_replacement(resolve: Resolve) -> None:
    result = resolve({**CHAIN, **damaged(delta(21, 30, database=ROLLED_BACK))})

    assert result.records == records_of(state_at(50))


def test_deltas_of_an_abandoned_history_are_not_applied_although_they_fit(resolve: Resolve) -> None:
    restored = continue_history(state_at(20), until=35, value=b"after the rollback ")

    result = resolve({**CHAIN, **full(35, database=restored, minute=90)})

    assert result.records == records_of(restored)
    assert result.skipped == [name_of(delta(36, 50))]


def test_user_chooses_between_two_histories_by_their_last_deltas(resolve: Resolve) -> None:
    last = delta(31, 40, database=ROLLED_BACK, minute=95)
    files = {**CHAIN, **delta(21, 30, database=ROLLED_BACK, minute=90), **last}

    with pytest.raises(SnapshotAmbiguous) as caught:
        resolve(files)
    abandoned = resolve(files, name_of(delta(36, 50)))
    current = resolve(files, name_of(last))

    assert name_of(last) in caught.value.next_step
    assert name_of(delta(36, 50)) in caught.value.next_step
    assert abandoned.records == records_of(state_at(50))
    assert current.records == records_of(continue_history(state_at(20), until=40, value=b"after the rollback "))


@pytest.mark.parametrize("first", [delta(21, 35), in_parts(delta(21, 35))], ids=["object", "parts"])
def test_specified_delta_stands_for_the_state_at_its_end(resolve: Resolve, first: Files) -> None:
    result = resolve({**full(20), **first, **delta(36, 50), **full(55), **damaged(full(30))}, name_of(delta(21, 35)))

    assert result.records == records_of(state_at(35))
    assert result.skipped == []


@pytest.mark.parametrize("files", [{**full(20), **delta(36, 50)}, delta(36, 50)], ids=["gap", "no snapshot"])
def test_specified_delta_that_cannot_be_reached_is_an_error(resolve: Resolve, files: Files) -> None:
    with pytest.raises(EtcdDrError, match="delta snapshot"):
        resolve(files, name_of(delta(36, 50)))


def test_specified_full_snapshot_is_used_alone_with_a_warning(resolve: Resolve) -> None:
    result = resolve(CHAIN, name_of(full(20)))

    assert result.records == records_of(state_at(20))
    assert "2 delta snapshots" in result.messages


def test_deltas_in_another_archive_are_named(resolve: Resolve) -> None:
    result = resolve({**full(20), "deltas.tar": tar_archive(delta(21, 35))})

    assert result.skipped == [f"deltas.tar/{name_of(delta(21, 35))}"]


@pytest.fixture
def cli(tmp_path: Path) -> CommandLine:
    return CommandLine(tmp_path)


def test_every_command_applies_the_deltas(cli: CommandLine) -> None:
    directory = write_files(cli.directory / "backups", CHAIN)
    (archive := cli.directory / "backups.tar").write_bytes(tar_archive(CHAIN))

    downloaded = cli("snapshot", "download", directory, "--to", cli.directory / "out.db")
    imported = cli("snapshot", "import", directory, "--store", cli.store, "--no-encryption", "-o", "json")
    listed = cli("keys", "list", "--all", "--from", directory, "-o", "json")
    status = cli("snapshot", "status", archive, "-o", "json")

    assert "applied 60 changes from 2 delta snapshots" in downloaded.err
    assert dict(boltdb.iter_records(cli.directory / "out.db", b"key")) == records_of(state_at(50))
    snapshot = imported.document["imported"][0]["snapshot"]
    assert snapshot["revision"] == 50
    assert datetime.fromisoformat(snapshot["taken_at"]) == time_of(50) - timedelta(seconds=15)
    assert listed.document["count"] == len(state_at(50).live_keys())
    assert status.document["status"]["revision"] == 50


def test_result_does_not_claim_the_raft_index_of_its_snapshot(cli: CommandLine) -> None:
    """A member's WAL that continues from that index would apply the changes a second time."""
    cli("snapshot", "download", write_files(cli.directory / "backups", CHAIN), "--to", cli.directory / "out.db")

    assert boltdb.examine(cli.directory / "out.db").intact_status.consistent_index is None


def test_download_stops_at_a_gap_and_offers_the_last_usable_delta(cli: CommandLine) -> None:
    directory = write_files(cli.directory / "backups", {**full(20), **delta(21, 35), **delta(40, 50)})

    result = cli("snapshot", "download", directory, "--to", cli.directory / "out.db")

    assert result.status != 0
    assert name_of(delta(40, 50)) in result.err
    assert name_of(delta(21, 35)) in result.err
    assert not (cli.directory / "out.db").exists()


@pytest.mark.parametrize("from_store", [False, True], ids=["paths", "prefix"])
def test_import_of_all_files_adds_the_full_snapshot_and_the_last_state(cli: CommandLine, *, from_store: bool) -> None:
    directory = write_files(Path(cli.store) / "old", CHAIN)
    arguments = ["--object", "old/"] if from_store else sorted(directory.glob("v2/*"))

    result = cli("snapshot", "import", *arguments, "--store", cli.store, "--no-encryption", "-o", "json")

    assert result.status == 0, result.err
    assert [file["snapshot"]["revision"] for file in result.document["imported"]] == [20, 50]


def test_upload_parts_of_complete_objects_are_ignored(tmp_path: Path) -> None:
    store = FakeObjectStore()
    for name, body in {**CHAIN, **in_parts(full(20)), **in_parts(delta(36, 50))}.items():
        store.add_object(name, body)
    dependencies = FakeEnvironment(tmp_path, now=NOON).ports

    with (
        ExitStack() as cleanup,
        resolve_backup(
            locate_key(store, "", cleanup, dependencies), SearchOptions(dependencies, open_without_wal)
        ) as found,
    ):
        assert found.skipped == ()
        assert found.argument.endswith(name_of(delta(36, 50)))


def test_monitoring_does_not_report_deltas_or_upload_parts_as_failed_backups(tmp_path: Path) -> None:
    monitor = ExternalBackupMonitor(tmp_path)
    deltas = {**compressed(delta(21, 35), ".Z", compress_lzw), **compressed(delta(36, 50), ".gz", gzip.compress)}
    snapshot = compressed(full(20), ".Z", compress_lzw)
    for name, body in {**snapshot, **in_parts(snapshot), **deltas, **delta(51, 55), **in_parts(delta(51, 55))}.items():
        monitor.add_file(name, body, hours_ago=1)

    monitor.scan()

    assert monitor.cataloged_files == [name_of(snapshot)]
    assert monitor.ledger.failed_backups == ()
    assert monitor.findings == {}
    assert all(verification.passed for verification in monitor.verify(monitor.catalog.snapshots[0]).verifications)
