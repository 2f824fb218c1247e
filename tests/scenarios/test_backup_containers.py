"""The same files give the same backup in a directory and in an archive, and nothing that may be newer goes unnamed."""

import gzip
import io
import os
import tarfile
from collections.abc import Mapping
from datetime import timedelta
from pathlib import Path

import pytest

from builders.command_line import CommandLine
from etcd_dr.workflows.external_backups import archives, survey
from fakes.backup_files import flip_bit, snapshot_bytes, tar_archive, zip_archive
from fakes.bolt_file import BoltFile, Shape
from scenarios.test_backup_paths import LAYOUTS, NEW, NOON, OLD, download, downloaded, snapshot_of_member, write_backups

GPG = b"-----BEGIN PGP MESSAGE-----\n\nhQEM\n"


@pytest.fixture
def cli(tmp_path: Path) -> CommandLine:
    return CommandLine(tmp_path)


def archive_of(directory: Path) -> Path:
    path = directory.with_name("saved.tar.gz")
    with tarfile.open(path, "w:gz", compresslevel=1) as archive:
        archive.add(directory, ".")
    return path


def write_file(cli: CommandLine, name: str, body: bytes) -> Path:
    (cli.directory / name).write_bytes(body)
    return cli.directory / name


@pytest.fixture(params=["directory", "archive"])
def container(request: pytest.FixtureRequest) -> str:
    return str(request.param)


def pack(cli: CommandLine, container: str, files: Mapping[str, bytes]) -> Path:
    directory = write_backups(cli, files)
    return directory if container == "directory" else archive_of(directory)


@pytest.mark.parametrize("layout", LAYOUTS)
def test_archive_of_a_layout_gives_its_newest_backup(cli: CommandLine, layout: str) -> None:
    download(cli, pack(cli, "archive", LAYOUTS[layout]))

    assert downloaded(cli) == NEW


@pytest.mark.parametrize("name", ["control/etcd.db", "disk.img", "job.log", ".hidden/.etcd", "wal/etcd.db"])
def test_name_never_hides_a_backup(cli: CommandLine, container: str, name: str) -> None:
    download(cli, pack(cli, container, {"old.db": OLD, name: gzip.compress(NEW)}))

    assert downloaded(cli) == NEW


def test_highest_revision_wins_among_many_copied_files(cli: CommandLine) -> None:
    files = {f"etcd-2608{day:02}.db": NEW if day == 40 else OLD for day in range(40, 0, -1)}

    download(cli, write_backups(cli, files, interval=timedelta(seconds=1)))

    assert downloaded(cli) == NEW


def test_refusal_offers_the_highest_revision_and_the_latest_file(cli: CommandLine) -> None:
    directory = write_backups(cli, {f"{letter}.db": snapshot_bytes(20 - n) for n, letter in enumerate("abcdefgh")})

    next_step = download(cli, directory, "-o", "json").error["next_step"]

    assert f"{directory}/a.db (" in next_step
    assert f"{directory}/h.db (" in next_step


def test_job_whose_machines_were_replaced_saves_one_cluster(cli: CommandLine) -> None:
    files = {"etcd-2026-08-19.db": snapshot_of_member("a", 50), "etcd-2026-08-20.db": snapshot_of_member("b", 60)}

    download(cli, write_backups(cli, files))

    assert downloaded(cli) == files["etcd-2026-08-20.db"]


@pytest.mark.parametrize(
    ("name", "body"),
    [
        ("etcd.db.asc", GPG),
        ("prod.vault", b"Salted__" + bytes(range(200))),
        ("prod-2026-08-21.bin", bytes(range(128, 256)) * 20),
        ("data/member/wal/0000000000000000-0000000000000000.wal.gz", gzip.compress(bytes(1 << 20))),
        ("own/v1/prod/snapshots/20260821T030000Z-9f2c41d07b6a/data", b"x"),
    ],
    ids=["OpenPGP", "openssl", "unknown format", "compressed WAL", "store of etcd-dr"],
)
def test_newer_file_that_may_be_usable_stops_until_the_older_one_is_specified(
    cli: CommandLine, container: str, name: str, body: bytes
) -> None:
    source = pack(cli, container, {"old.db": OLD, name: body})

    refused = download(cli, source, "-o", "json")
    selected = download(cli, source / "old.db")

    assert f"{source}/{name.partition('/')[0]}" in refused.err
    assert f"specify {source}/old.db." in refused.error["next_step"]
    assert selected.status == 0, selected.err


def test_older_unusable_files_stop_nothing(cli: CommandLine, container: str) -> None:
    files = {"etcd-2026-08-01.db.gpg": GPG, "etcd-2026-08-02.db": OLD[:9000], "etcd-2026-08-20.db": NEW}

    result = download(cli, pack(cli, container, files), "-o", "json")

    assert downloaded(cli) == NEW
    assert not result.document.get("selection_warnings")


@pytest.mark.parametrize(
    ("name", "start"),
    [
        ("postgres-2026-08-21.dump", b"PGDMP\x01\x0e\0"),
        ("etcd-runbook.pdf", b"%PDF-1.7\n"),
        ("etcd-server_3.5.16_amd64.deb", b"!<arch>\ndebian-binary   "),
        (".backup.sh.swp", b"b0VIM 9.0\0"),
        ("etcd-backup.out", b"\x1b[32mok\x1b[0m\n" * 100),
    ],
    ids=["pg_dump", "PDF", "package", "Vim", "colored log"],
)
def test_newer_file_of_another_program_stops_nothing(cli: CommandLine, container: str, name: str, start: bytes) -> None:
    download(cli, pack(cli, container, {"etcd.db": NEW, name: start + bytes(range(256)) * 100}))

    assert downloaded(cli) == NEW


def test_undated_copy_of_the_newest_backup_does_not_revive_an_old_failure(cli: CommandLine) -> None:
    files = {"etcd-2025-01-01.db.part": OLD[:9000], "etcd-2026-08-19.db": NEW, "latest.db": NEW}

    result = download(cli, write_backups(cli, files, interval=timedelta(seconds=1)))

    assert downloaded(cli) == NEW
    assert ".part" not in result.err


def test_older_files_of_a_job_without_times_are_not_searched_for_one(
    cli: CommandLine, monkeypatch: pytest.MonkeyPatch
) -> None:
    searched = set[str]()
    monkeypatch.setattr(survey, "newest_time_in", lambda path, **_: searched.add(path.name))

    download(cli, write_backups(cli, {"etcd-2026-08-19.db": OLD, "etcd-2026-08-20.db": NEW}))

    assert searched == {"etcd-2026-08-20.db"}


def test_copy_time_does_not_show_that_an_encrypted_backup_is_older(cli: CommandLine) -> None:
    files = {"etcd-2026-08-19.db.gpg": GPG, "before-upgrade.db": OLD}

    result = download(cli, write_backups(cli, files, interval=timedelta(seconds=5)))

    assert result.status != 0
    assert "etcd-2026-08-19.db.gpg" in result.err


def test_database_of_another_program_is_not_a_damaged_backup(cli: CommandLine, container: str) -> None:
    files = {"etcd.db": NEW, "containerd/meta.db": BoltFile({b"v1": {b"a": b"b"}}, Shape()).raw()}

    result = cli("snapshot", "import", pack(cli, container, files), "--store", cli.store, "--no-encryption")

    assert result.status == 0, result.err


def test_import_stops_at_a_newer_damaged_backup_but_status_warns(cli: CommandLine, container: str) -> None:
    source = pack(cli, container, {"old.db": OLD, "new.db": flip_bit(NEW, len(NEW) - 1)})

    imported = cli("snapshot", "import", source, "--store", cli.store, "--no-encryption")
    status = cli("snapshot", "status", source)

    assert imported.status == 65
    assert f"specify {source}/old.db." in imported.err
    assert status.status == 0, status.err
    assert f"skipped {source}/new.db" in status.err


def test_links_to_directories_are_followed_once(cli: CommandLine) -> None:
    directory = write_backups(cli, {"manual/old.db": OLD, "../disk/new.db": NEW})
    (directory / "daily").symlink_to("../disk")
    (directory / "daily/loop").symlink_to(directory)
    (directory / "up").symlink_to("/")

    result = download(cli, directory)

    assert f"using {directory}/daily/new.db" in result.err


def test_broken_link_may_hide_newer_backups(cli: CommandLine, container: str) -> None:
    directory = write_backups(cli, {"manual/old.db": OLD})
    (directory / "daily").symlink_to("/unmounted/etcd")
    (directory / "latest").symlink_to("manual/old.db")
    source = directory if container == "directory" else archive_of(directory)

    error = download(cli, source, "-o", "json").error

    assert error["code"] == "file.unreadable"
    assert "/unmounted/etcd" in error["message"]


def test_links_in_an_archive_of_other_files_stop_nothing(cli: CommandLine) -> None:
    (cli.directory / "etc").mkdir()
    (cli.directory / "etc/mtab").symlink_to("/unmounted/mounts")
    files = {"etcd.db": NEW, "etc.tar.gz": archive_of(cli.directory / "etc").read_bytes()}

    assert download(cli, write_backups(cli, files)).status == 0


def test_unreadable_directory_may_hide_newer_backups(cli: CommandLine, monkeypatch: pytest.MonkeyPatch) -> None:
    directory = write_backups(cli, {"private/new.db": NEW, "lost+found/x": b"", "old.db": OLD})
    scandir = os.scandir

    def deny(path: Path) -> object:
        if path in (directory / "private", directory / "lost+found"):
            raise PermissionError(13, "Permission denied")
        return scandir(path)

    monkeypatch.setattr(os, "scandir", deny)

    result = download(cli, directory)

    assert result.status == 66
    assert f"{directory}/private" in result.err
    assert "lost+found" not in result.err


@pytest.mark.parametrize(("last", "expected"), [(NEW, NEW), (NEW[:-5000], OLD)], ids=["intact", "truncated"])
def test_every_version_of_an_appended_entry_counts(cli: CommandLine, last: bytes, expected: bytes) -> None:
    path = write_file(cli, "saved.tar", tar_archive({"snapshot.db": OLD}))
    with tarfile.open(path, "a") as archive:
        entry = tarfile.TarInfo("./snapshot.db")
        entry.size = len(last)
        archive.addfile(entry, io.BytesIO(last))

    download(cli, path)
    assert downloaded(cli) == expected

    download(cli, path / "snapshot.db.~1~")
    assert downloaded(cli) == OLD


def test_concatenated_archives_are_read_to_their_end(cli: CommandLine) -> None:
    download(cli, write_file(cli, "saved.tar", tar_archive({"old.db": OLD}) + tar_archive({"new.db": NEW})))

    assert downloaded(cli) == NEW


@pytest.mark.parametrize("damage", ["header", "end"])
def test_lost_entries_of_an_archive_are_reported(cli: CommandLine, damage: str) -> None:
    body = tar_archive({"old.db": OLD, "new.db": NEW}, written_at=NOON.timestamp())
    offset = body.index(b"new.db")
    path = write_file(cli, "saved.tar", flip_bit(body, offset) if damage == "header" else body[:offset])

    result = download(cli, path)

    assert downloaded(cli) == OLD
    assert f"skipped {path}: the tar archive is corrupt" in result.err


@pytest.mark.parametrize("is_nested", [False, True])
def test_archive_with_too_many_entries_is_rejected(
    cli: CommandLine, monkeypatch: pytest.MonkeyPatch, is_nested: bool
) -> None:
    monkeypatch.setattr(archives, "MAX_FILES", 10)
    files = {str(number): b"x" for number in range(6 if is_nested else 11)}
    body = tar_archive({"a.zip": zip_archive(files), "b.zip": zip_archive(files)} if is_nested else files)

    result = download(cli, write_file(cli, "saved.tar", body))

    assert result.status == 66
    assert "more than 10 files" in result.err


def test_compressed_archive_is_decoded_once(cli: CommandLine, monkeypatch: pytest.MonkeyPatch) -> None:
    source = pack(cli, "archive", {f"etcd-{number}.db": snapshot_bytes(number) for number in range(1, 6)})
    open_path = Path.open
    opened = []

    def record(path: Path, mode: str = "r", *arguments: int, **options: str) -> object:
        opened.append(path)
        return open_path(path, mode, *arguments, **options)  # type: ignore[call-overload]

    monkeypatch.setattr(Path, "open", record)

    assert download(cli, source).status == 0
    assert opened.count(source) == 3, "to identify it, to decode it, and for the name in its header"


@pytest.mark.parametrize("budget", ["_FULL_READ_BYTES", "_FULL_READ_FILES"])
def test_large_job_is_compared_by_the_headers_of_its_older_files(
    cli: CommandLine, monkeypatch: pytest.MonkeyPatch, budget: str
) -> None:
    """The counter of the oldest file contradicts its name, so that file is read."""
    monkeypatch.setattr(survey, budget, 0)
    keys_by_day = {16: 60, 17: 10, 18: 20, 19: 30}
    files = {
        f"etcd-2026-08-{day}.db.gz": gzip.compress(snapshot_bytes(keys, transaction=keys))
        for day, keys in keys_by_day.items()
    }
    directory = write_backups(cli, files)

    ambiguous = download(cli, directory, "-o", "json")
    (directory / "etcd-2026-08-16.db.gz").unlink()
    result = download(cli, directory)

    assert "etcd-2026-08-16.db.gz" in ambiguous.error["next_step"]
    assert "2 older files" in result.err
    assert downloaded(cli) == snapshot_bytes(30, transaction=30)
