"""Data directories that a real etcd wrote become snapshots that contain the writes in their WAL."""

from __future__ import annotations

import os
import shutil
import tarfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from builders.command_line import CommandLine, CommandResult
from builders.torn_database import with_high_water
from etcd_dr import boltdb
from etcd_dr.adapters.etcd_programs import InstalledPrograms
from etcd_dr.adapters.log_replayer import EtcdLogReplayer
from etcd_dr.adapters.restorer import EtcdutlRestorer
from etcd_dr.adapters.scratch import DirectoryScratch, LocalScratchDirectories, MemoryScratch
from etcd_dr.boltdb.single_pages import read_metas
from etcd_dr.cli import detection
from etcd_dr.cli.invocation import Invocation
from etcd_dr.domain.talos.node_state import FileEntry
from etcd_dr.domain.write_ahead_log import ENTRY_RECORD, iter_wal_records
from etcd_dr.errors import EtcdError, FileUnreadable, SnapshotDamaged, UsageError
from etcd_dr.workflows.external_backups.inspection import inspect_file
from etcd_dr.workflows.talos.disaster_copy import open_best_copy
from fakes.talos import FakeFleet
from fakes.toolset import FakeToolset
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import ClusterSettings, EtcdBinaries, LocalCluster
from scenarios.documented_json import differences, examples

pytestmark = pytest.mark.suite("integration")

DATABASE = "member/snap/db"
KEYS = 60
OLD_KEYS = 20


@dataclass(frozen=True)
class Member:
    """A stopped member's data directory with `KEYS` keys. `old_database` and `snapshot` have `OLD_KEYS` keys."""

    directory: Path
    old_database: bytes
    snapshot: Path

    @property
    def database(self) -> Path:
        return self.directory / DATABASE

    @property
    def wal(self) -> Path:
        return max(self.directory.glob("member/wal/*.wal"))

    def revert_database(self) -> None:
        self.database.write_bytes(self.old_database)

    def zero_database(self) -> None:
        self.database.write_bytes(bytes(self.database.stat().st_size))

    def remove_database(self) -> None:
        self.database.unlink()

    def tear_last_transaction(self) -> None:
        content = self.database.read_bytes()
        meta = read_metas(memoryview(content))[0]
        overwrite(self.database, meta.root * meta.page_size, bytes(meta.page_size))

    def damage_wal_at_key(self, number: int) -> None:
        overwrite(self.wal, self.wal.read_bytes().index(key(number)), b"damage")


def key(number: int) -> bytes:
    return b"/app/%03d" % number


def overwrite(path: Path, offset: int, data: bytes) -> None:
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(data)


def put_keys(cluster: LocalCluster, numbers: range) -> None:
    with cluster.gateway() as etcd:
        for number in numbers:
            etcd.put(key(number), b"x" * 300)


def copy_data_directory(source: Path, destination: Path) -> None:
    """Copy a data directory without most of the zeros that etcd preallocates."""
    shutil.copytree(source, destination, ignore=shutil.ignore_patterns("*.tmp"))
    for wal in destination.glob("member/wal/*.wal"):
        os.truncate(wal, 1 << 20)


@pytest.fixture(scope="module")
def recorded() -> dict[Path, Member]:
    """The unmodified data directory for each etcd program."""
    return {}


@pytest.fixture
def member(
    recorded: dict[Path, Member], etcd_binaries: EtcdBinaries, tmp_path_factory: pytest.TempPathFactory, tmp_path: Path
) -> Member:
    if etcd_binaries.etcd not in recorded:
        recorded[etcd_binaries.etcd] = record_member(tmp_path_factory.mktemp("member"), etcd_binaries)
    original = recorded[etcd_binaries.etcd]
    shutil.copytree(original.directory, tmp_path / "etcd-data")
    return replace(original, directory=tmp_path / "etcd-data")


def record_member(directory: Path, binaries: EtcdBinaries) -> Member:
    (directory / "cluster").mkdir()
    cluster = LocalCluster(directory / "cluster", binaries=binaries, settings=ClusterSettings(size=1))
    try:
        cluster.bootstrap()
        data_dir = cluster.members[0].data_dir
        put_keys(cluster, range(OLD_KEYS))
        snapshot = StockTools(binaries).save_snapshot(cluster, directory / "old.db")
        put_keys(cluster, range(OLD_KEYS, KEYS))
    finally:
        cluster.stop()
    copy_data_directory(data_dir, directory / "data")
    shutil.rmtree(directory / "cluster")
    return Member(directory / "data", snapshot.read_bytes()[:-32], snapshot)


@pytest.fixture
def cli(tmp_path: Path, etcd_binaries: EtcdBinaries) -> CommandLine:
    return CommandLine(tmp_path, {"PATH": str(etcd_binaries.etcd.parent)})


def download(cli: CommandLine, source: object, *options: object) -> CommandResult:
    return cli("snapshot", "download", source, "--to", cli.directory / "out.db", "-o", "json", *options)


def import_file(cli: CommandLine, source: Path) -> dict[str, Any]:
    result = cli("snapshot", "import", source, "--store", cli.store, "--no-encryption", "-o", "json")
    assert result.status == 0, result.err
    imported: dict[str, Any] = result.document["imported"][0]
    return imported


def count_keys(database: Path) -> int | None:
    status = boltdb.examine(database).status
    return status.live_key_count if status is not None else None


def restored_keys(tools: StockTools, snapshot: Path) -> int | None:
    restored = snapshot.with_name("restored")
    tools.etcdutl("snapshot", "restore", snapshot, "--data-dir", restored)
    count = count_keys(restored / DATABASE)
    shutil.rmtree(restored)
    return count


def imported_keys(cli: CommandLine, tools: StockTools, imported: dict[str, Any]) -> int | None:
    result = download(cli, imported["snapshot"]["id"], "--store", cli.store, "--overwrite")
    assert result.status == 0, result.err
    return restored_keys(tools, cli.directory / "out.db")


def read_files(directory: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def archive(member: Member, kind: str, name: str = "backup") -> Path:
    return Path(shutil.make_archive(str(member.directory.parent / name), kind, member.directory))


@pytest.mark.every_etcd
@pytest.mark.parametrize(
    "damage", [Member.tear_last_transaction, Member.revert_database, Member.zero_database, Member.remove_database]
)
def test_download_recovers_all_writes_without_a_store(
    cli: CommandLine, member: Member, stock_tools: StockTools, damage: Callable[[Member], None]
) -> None:
    damage(member)
    before = read_files(member.directory)

    result = download(cli, member.directory)

    assert result.status == 0, result.err
    assert restored_keys(stock_tools, cli.directory / "out.db") == KEYS
    assert result.document["member_data"]["missing_writes"] == 0
    assert "snapshot restore" in result.document["restore_command"]
    assert list(differences(examples()["snapshot download"], result.document)) == []
    assert read_files(member.directory) == before


@pytest.mark.parametrize("kind", ["gztar", "zip"])
def test_download_reads_an_archive(cli: CommandLine, member: Member, stock_tools: StockTools, kind: str) -> None:
    member.zero_database()

    result = download(cli, archive(member, kind))

    assert result.status == 0, result.err
    assert restored_keys(stock_tools, cli.directory / "out.db") == KEYS


def test_keys_reads_the_wal_in_an_archive(cli: CommandLine, member: Member) -> None:
    for damage in (member.revert_database, member.zero_database, member.remove_database):
        damage()

        result = cli("keys", "list", "--all", "--from", archive(member, "gztar"), "-o", "json")

        assert len(result.document["kvs"]) == KEYS, damage


@pytest.mark.parametrize("older", ["snapshot.db", "backup/member/snap/db"])
def test_older_backup_in_the_archive_never_replaces_a_destroyed_database_silently(
    cli: CommandLine, member: Member, older: str
) -> None:
    member.zero_database()
    (member.directory / older).parent.mkdir(parents=True, exist_ok=True)
    (member.directory / older).write_bytes(member.old_database)
    with_wal = cli("keys", "list", "--all", "--from", archive(member, "gztar"), "-o", "json")
    shutil.rmtree(member.directory / "member/wal")
    without_wal = download(cli, archive(member, "tar"))

    assert with_wal.document["count"] == KEYS
    assert "/member: cannot recover a complete database" in without_wal.document["selection_warnings"][0]


def test_archive_without_a_wal_uses_the_separate_directory_or_warns(
    cli: CommandLine, member: Member, stock_tools: StockTools
) -> None:
    member.revert_database()
    wal_dir = (member.directory / "member/wal").rename(cli.directory / "separate")
    file = archive(member, "gztar")
    with_wal = CommandLine(cli.directory, {"PATH": str(stock_tools.binaries.etcd.parent), "ETCD_WAL_DIR": str(wal_dir)})

    assert "ETCD_WAL_DIR" in download(cli, file).document["warnings"][0]
    assert "ETCD_WAL_DIR" in cli("keys", "list", "--all", "--from", file).err

    assert download(with_wal, file, "--overwrite").document["member_data"]["missing_writes"] == 0
    assert restored_keys(stock_tools, cli.directory / "out.db") == KEYS
    assert len(with_wal("keys", "list", "--all", "--from", file, "-o", "json").document["kvs"]) == KEYS


def test_download_continues_a_snapshot_in_the_specified_store(
    cli: CommandLine, member: Member, stock_tools: StockTools
) -> None:
    import_file(cli, member.snapshot)
    member.zero_database()
    member.damage_wal_at_key(0)

    result = download(cli, member.directory, "--store", cli.store)

    assert result.status == 0, result.err
    assert restored_keys(stock_tools, cli.directory / "out.db") == KEYS


def test_download_keeps_a_lease_that_only_the_wal_has(
    cli: CommandLine, fresh_cluster: Callable[..., LocalCluster], stock_tools: StockTools
) -> None:
    cluster = fresh_cluster(size=1)
    put_keys(cluster, range(1))
    old_database = stock_tools.save_snapshot(cluster, cli.directory / "old.db").read_bytes()[:-32]
    with cluster.gateway() as etcd:
        etcd.call("/v3/lease/grant", {"TTL": 600})
    cluster.stop()
    (cluster.members[0].data_dir / DATABASE).write_bytes(old_database)

    download(cli, cluster.members[0].data_dir)

    assert len(list(boltdb.iter_records(cli.directory / "out.db", b"lease"))) == 1


def test_truncated_database_is_used_only_if_the_missing_pages_are_free(
    cli: CommandLine, member: Member, stock_tools: StockTools
) -> None:
    shutil.rmtree(member.directory / "member/wal")
    intact = member.database.read_bytes()
    meta = read_metas(memoryview(intact))[0]
    size = meta.high_water * meta.page_size
    member.database.write_bytes(with_high_water(intact[:size], meta.high_water + 3))

    result = download(cli, member.directory)

    assert result.status == 0, result.err
    assert "truncated" in result.document["warnings"][0]
    assert restored_keys(stock_tools, cli.directory / "out.db") == KEYS

    member.database.write_bytes(intact[: 4 * meta.page_size])
    assert download(cli, member.directory, "--overwrite").error["code"] == SnapshotDamaged.code


def test_download_accepts_a_relative_path(cli: CommandLine, member: Member, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(cli.directory)
    shutil.copytree(member.directory, "latest")
    shutil.copytree(member.directory, "20270104")
    shutil.copy(member.database, "db")

    for name in ("etcd-data", "20270104", "db"):
        assert download(cli, name, "--overwrite").status == 0, name
    assert download(cli, "latest", "--overwrite").status != 0


def test_download_can_bump_the_revision(cli: CommandLine, member: Member, stock_tools: StockTools) -> None:
    member.revert_database()

    result = download(cli, member.directory, "--with-revision-bump")

    assert result.document["raised_by"] > 0
    assert boltdb.hash_kv(cli.directory / "out.db").revision > result.document["raised_by"]
    stock_tools.etcdutl("snapshot", "restore", cli.directory / "out.db", "--data-dir", cli.directory / "restored")


def test_download_stops_at_damage_in_the_wal_and_counts_the_rest(
    cli: CommandLine, member: Member, stock_tools: StockTools
) -> None:
    member.revert_database()
    member.damage_wal_at_key(40)

    document = download(cli, member.directory).document

    assert restored_keys(stock_tools, cli.directory / "out.db") == 40
    assert document["member_data"]["missing_writes"] >= KEYS - 40
    assert document["warnings"]


def test_download_reports_an_unknown_loss_if_the_wal_is_destroyed(cli: CommandLine, member: Member) -> None:
    member.revert_database()
    member.wal.write_bytes(bytes(4096))

    document = download(cli, member.directory).document

    assert document["member_data"]["missing_writes"] is None
    assert "unknown" in document["warnings"][0]


def test_import_counts_the_missing_writes_if_etcd_is_not_installed(member: Member, tmp_path: Path) -> None:
    member.revert_database()

    imported = import_file(CommandLine(tmp_path), member.directory)

    assert imported["member_data"]["missing_writes"] == KEYS - OLD_KEYS


def test_download_writes_no_file_without_a_complete_state(cli: CommandLine, member: Member) -> None:
    member.zero_database()
    member.damage_wal_at_key(0)

    result = download(cli, member.directory)

    assert result.error["code"] == SnapshotDamaged.code
    assert "keys list" in result.error["next_step"]
    assert list(cli.directory.glob("*out.db*")) == []


def test_download_never_replaces_the_original_files(cli: CommandLine, member: Member) -> None:
    result = cli("snapshot", "download", member.directory, "--to", member.database, "--overwrite", "-o", "json")

    assert result.error["code"] == UsageError.code


def test_download_rejects_a_directory_without_member_data(cli: CommandLine) -> None:
    assert download(cli, cli.store).error["code"] == FileUnreadable.code


def test_download_rejects_the_directory_of_a_busy_member(
    cli: CommandLine, fresh_cluster: Callable[..., LocalCluster], monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = fresh_cluster(size=1)
    examine = boltdb.examine

    def write_and_examine(*arguments: Any, **options: Any) -> object:
        put_keys(cluster, range(1))
        return examine(*arguments, **options)

    monkeypatch.setattr(boltdb, "examine", write_and_examine)

    result = download(cli, cluster.members[0].data_dir)

    assert "running" in result.error["message"]
    assert not (cli.directory / "out.db").exists()


@pytest.mark.every_etcd
def test_import_of_an_intact_directory_equals_that_of_its_database(cli: CommandLine, member: Member) -> None:
    bare = import_file(cli, Path(shutil.copy(member.database, cli.directory / "bare.db")))

    for source in (member.directory, member.directory / "member", member.database, archive(member, "gztar")):
        imported = import_file(cli, source)

        assert (imported["is_new"], imported["snapshot"]["id"]) == (False, bare["snapshot"]["id"])
        assert imported["warnings"] == []


def test_import_applies_the_wal_and_stores_the_result_once(
    cli: CommandLine, member: Member, stock_tools: StockTools
) -> None:
    member.revert_database()

    first = import_file(cli, member.database)
    second = import_file(cli, member.directory)

    assert first["member_data"]["added_revisions"] == KEYS - OLD_KEYS
    assert imported_keys(cli, stock_tools, first) == KEYS
    assert not second["is_new"]


def test_import_continues_a_stored_snapshot_if_the_database_is_destroyed(
    cli: CommandLine, member: Member, stock_tools: StockTools
) -> None:
    base = import_file(cli, member.snapshot)
    member.zero_database()
    member.damage_wal_at_key(0)

    imported = import_file(cli, member.directory)

    assert base["snapshot"]["id"] in imported["member_data"]["origin"]
    assert imported_keys(cli, stock_tools, imported) == KEYS
    assert not import_file(cli, member.directory)["is_new"]


def test_import_finds_a_separate_wal_directory(cli: CommandLine, member: Member, tmp_path: Path) -> None:
    member.revert_database()
    wal_dir = member.wal.parent.rename(tmp_path / "log")
    with tarfile.open(tmp_path / "node.tar", "w") as tar:
        tar.add(member.directory, "var/lib/etcd")
        tar.add(wal_dir, "../outside/log")

    without_wal = import_file(cli, member.directory)
    from_archive = import_file(cli, tmp_path / "node.tar")
    cli.environment["ETCD_WAL_DIR"] = str(wal_dir)
    from_directory = import_file(cli, member.directory)

    assert from_archive["member_data"]["added_revisions"] == KEYS - OLD_KEYS
    assert without_wal["member_data"]["missing_writes"] is None
    assert from_directory["snapshot"]["id"] == from_archive["snapshot"]["id"]


def test_import_of_a_prefix_applies_the_wal_and_names_a_hidden_backup(cli: CommandLine, member: Member) -> None:
    member.revert_database()
    shutil.copytree(member.directory, Path(cli.store, "old/cp1"))
    shutil.copy(member.snapshot, Path(cli.store, "old/.etcd.db"))

    result = cli("snapshot", "import", "--object", "old/", "--store", cli.store, "--no-encryption", "-o", "json")

    [imported] = result.document["imported"]
    assert imported["member_data"]["added_revisions"] == KEYS - OLD_KEYS
    assert result.status == 66
    assert ".etcd.db" in result.out
    assert ".wal" not in result.out


@pytest.mark.parametrize("has_database", [True, False])
def test_import_of_a_prefix_applies_a_separate_wal(cli: CommandLine, member: Member, has_database: bool) -> None:
    member.revert_database()
    copy = Path(shutil.copytree(member.directory, Path(cli.store, "old/cp1/data")))
    (copy / "member/wal").rename(copy.with_name("log"))
    if not has_database:
        (copy / "member/snap/db").unlink()

    result = cli("snapshot", "import", "--object", "old/", "--store", cli.store, "--no-encryption", "-o", "json")

    [imported] = result.document["imported"]
    assert imported["snapshot"]["revision"] == KEYS + 1
    assert result.status == 0, result.out


def test_loss_is_unknown_if_nothing_confirms_that_the_wal_is_the_last_one(cli: CommandLine, member: Member) -> None:
    member.zero_database()

    unconfirmed = download(cli, member.directory)
    cli.environment["ETCD_WAL_DIR"] = str(member.wal.parent)
    confirmed = download(cli, member.directory, "--overwrite")

    assert "ETCD_WAL_DIR" in unconfirmed.document["warnings"][-1]
    assert "ETCD_WAL_DIR" not in confirmed.out


def test_wal_that_ends_before_the_database_is_reported(cli: CommandLine, member: Member) -> None:
    """etcd has moved to a --wal-dir that is not in the copy."""
    raw = member.wal.read_bytes()
    end = next(end for _, start, stop, end, _ in iter_wal_records(raw) if key(OLD_KEYS) in raw[start:stop])
    member.wal.write_bytes(raw[:end].ljust(len(raw), b"\0"))

    result = download(cli, member.directory)

    assert count_keys(cli.directory / "out.db") == KEYS
    assert result.document["member_data"]["missing_writes"] is None


def test_wal_directory_of_this_hosts_member_is_taken_from_its_settings(
    cli: CommandLine, member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    member.zero_database()
    wal_dir = member.wal.parent.rename(cli.directory / "fast-wal")
    copy = shutil.copytree(member.directory, cli.directory / "copy")
    launch = SimpleNamespace(data_dir=str(member.directory), wal_dir=str(wal_dir))
    monkeypatch.setattr(Invocation, "may_be_on_node", True)
    monkeypatch.setattr(detection, "detect_own_launch", lambda _: launch)

    assert download(cli, copy).status == 65
    assert download(cli, member.directory).status == 0
    assert count_keys(cli.directory / "out.db") == KEYS


def test_newer_of_two_members_in_an_archive_is_used(cli: CommandLine, member: Member, stock_tools: StockTools) -> None:
    (member.directory / "member.old/snap").mkdir(parents=True)
    (member.directory / "member.old/snap/db").write_bytes(member.old_database)
    member.revert_database()

    result = download(cli, archive(member, "tar"))

    assert result.status == 0, result.err
    assert restored_keys(stock_tools, cli.directory / "out.db") == KEYS


def test_the_wal_counts_toward_the_size_limit(member: Member, tmp_path: Path) -> None:
    tools = FakeToolset(scratch=DirectoryScratch(tmp_path))
    limit_bytes = member.database.stat().st_size + 1

    with pytest.raises(SnapshotDamaged):
        inspect_file(archive(member, "zip"), dependencies=tools, limit_bytes=limit_bytes)


@pytest.mark.parametrize("is_packed", [True, False])
def test_verify_external_reports_the_writes_in_the_wal(cli: CommandLine, member: Member, is_packed: bool) -> None:
    member.revert_database()
    backups = cli.directory / "backups"
    backups.mkdir()
    shutil.move(archive(member, "gztar") if is_packed else member.directory, backups)
    for path in backups.rglob("*"):
        os.utime(path, (time.time() - 600,) * 2)

    document = cli("snapshot", "verify-external", backups, "-o", "json").document

    [finding] = [finding for finding in document["findings"] if finding["code"] == "watch.wal_writes"]
    assert finding["evidence"]["writes"] == str(KEYS - OLD_KEYS)
    assert "snapshot import" in finding["next_step"]


@pytest.mark.parametrize("damage", [Member.zero_database, Member.tear_last_transaction])
def test_verify_external_suggests_an_import_for_a_damaged_database(
    cli: CommandLine, member: Member, damage: Callable[[Member], None]
) -> None:
    damage(member)
    (cli.directory / "backups").mkdir()
    os.utime(archive(member, "gztar", "backups/node"), (time.time() - 600,) * 2)

    result = cli("snapshot", "verify-external", cli.directory / "backups", "-o", "json")

    assert "may recover the data from the WAL" in result.out


def talos_tools(directories: list[Path], scratch: Path, binaries: EtcdBinaries | None) -> FakeToolset:
    """Return the dependencies for Talos nodes that have these data directories."""
    fleet = FakeFleet(len(directories))
    for address, directory in zip(fleet.nodes(), directories, strict=True):
        for name in ("member/snap", "member/wal"):
            files = {path.name: path.read_bytes() for path in (directory / name).iterdir()}
            entries = tuple(FileEntry(file, len(content), False) for file, content in files.items())
            fleet[address].directories[f"/var/lib/etcd/{name}"] = entries
            fleet[address].files |= {f"/var/lib/etcd/{name}/{file}": [content] for file, content in files.items()}
    programs = InstalledPrograms([binaries.etcd.parent] if binaries else [], search_path="")
    return FakeToolset(
        fleet=fleet,
        scratch=DirectoryScratch(scratch),
        directories=LocalScratchDirectories(scratch),
        replayer=EtcdLogReplayer(programs, EtcdutlRestorer(programs)),
    )


def disaster_copy(tools: FakeToolset) -> tuple[int | None, str]:
    """Return the number of keys in the best copy, and its warnings."""
    with open_best_copy(tools.fleet.nodes(), dependencies=tools) as best:
        return count_keys(best.path), "\n".join(best.warnings)


@pytest.mark.parametrize("damage", [Member.revert_database, Member.zero_database, Member.remove_database])
def test_talos_copy_applies_the_wal(
    member: Member, etcd_binaries: EtcdBinaries, tmp_path: Path, damage: Callable[[Member], None]
) -> None:
    damage(member)

    keys, _ = disaster_copy(talos_tools([member.directory], tmp_path, etcd_binaries))

    assert keys == KEYS
    assert list(tmp_path.glob("etcd-dr-*")) == []


class FullDirectories(LocalScratchDirectories):
    def open(self, *, expected_bytes: int) -> Any:
        return super().open(expected_bytes=1 << 60)


def toolsets_without_replay(directory: Path, scratch: Path, binaries: EtcdBinaries) -> Iterator[FakeToolset]:
    yield talos_tools([directory], scratch, None)
    yield replace(talos_tools([directory], scratch, binaries), scratch=MemoryScratch(limit_bytes=1 << 26))
    yield replace(talos_tools([directory], scratch, binaries), directories=FullDirectories(scratch))


def test_talos_copy_uses_the_database_alone_if_a_replay_is_impossible(
    member: Member, etcd_binaries: EtcdBinaries, tmp_path: Path
) -> None:
    member.revert_database()

    for tools in toolsets_without_replay(member.directory, tmp_path, etcd_binaries):
        keys, warnings = disaster_copy(tools)

        assert keys == OLD_KEYS
        assert f"{KEYS - OLD_KEYS} writes" in warnings


def test_talos_copy_reports_an_unreadable_wal(member: Member, etcd_binaries: EtcdBinaries, tmp_path: Path) -> None:
    tools = talos_tools([member.directory], tmp_path, etcd_binaries)
    tools.fleet[tools.fleet.nodes()[0]].fail("List /var/lib/etcd/member/wal", EtcdError("I/O error"))

    keys, warnings = disaster_copy(tools)

    assert keys == KEYS
    assert "unknown" in warnings


def test_talos_copy_keeps_the_last_write_if_a_majority_has_logged_it(
    fresh_cluster: Callable[..., LocalCluster], etcd_binaries: EtcdBinaries, tmp_path: Path
) -> None:
    cluster = fresh_cluster(size=3)
    put_keys(cluster, range(OLD_KEYS))
    old_database = StockTools(etcd_binaries).save_snapshot(cluster, tmp_path / "old.db").read_bytes()[:-32]
    put_keys(cluster, range(OLD_KEYS, KEYS))
    cluster.stop()
    members = [Member(tmp_path / f"node{number}", old_database, tmp_path / "old.db") for number in range(3)]
    for process, member in zip(cluster.members, members, strict=True):
        copy_data_directory(process.data_dir, member.directory)
        member.revert_database()
        raw = member.wal.read_bytes()
        entries = (record for record in iter_wal_records(raw) if record[0] == ENTRY_RECORD)
        end = next((end for _, start, stop, end, _ in entries if key(KEYS - 1) in raw[start:stop]), len(raw))
        member.wal.write_bytes(raw[:end].ljust(len(raw), b"\0"))  # The record that commits the last write is lost.
    directories = [member.directory for member in members]

    keys_alone, warnings_alone = disaster_copy(talos_tools(directories[:1], tmp_path, etcd_binaries))
    together = disaster_copy(talos_tools(directories, tmp_path, etcd_binaries))

    assert keys_alone != KEYS
    assert "lacks up to" in warnings_alone
    assert together == (KEYS, "")
