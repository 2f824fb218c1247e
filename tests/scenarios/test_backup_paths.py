"""Every command that accepts a path chooses the same backup from a directory or an archive."""

import gzip
import hashlib
import os
from collections.abc import Mapping
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pyrage
import pytest

from builders.command_line import CommandLine, CommandResult
from etcd_dr.cli import backup_argument
from etcd_dr.domain.cluster import Member
from etcd_dr.domain.external_backups.key_directory import find_key_directory
from fakes.backup_files import flip_bit, snapshot_bytes, tar_archive, zip_archive
from fakes.etcd_database import EtcdDatabase

OLD = snapshot_bytes(100)
NEW = snapshot_bytes(110)
NEW_REVISION = 111
NOON = datetime(2026, 8, 20, 12, tzinfo=UTC)
KEYLESS = EtcdDatabase.with_keys(0).to_bytes()


@pytest.fixture
def cli(tmp_path: Path) -> CommandLine:
    return CommandLine(tmp_path)


def write_backups(cli: CommandLine, files: Mapping[str, bytes], *, interval: timedelta = timedelta(days=1)) -> Path:
    """Write the files in the order of their modification times."""
    directory = cli.directory / "backups"
    for index, (name, body) in enumerate(files.items()):
        path = directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(body)
        os.utime(path, ((NOON + index * interval).timestamp(),) * 2)
    return directory


def download(cli: CommandLine, *arguments: object) -> CommandResult:
    return cli("snapshot", "download", *arguments, "--to", cli.directory / "out.db", "--overwrite")


def downloaded(cli: CommandLine) -> bytes:
    return (cli.directory / "out.db").read_bytes()


def snapshot_of_member(name: str, keys: int) -> bytes:
    member = Member(int.from_bytes(name.encode()), name, (f"https://{name}:2380",), ())
    database = replace(EtcdDatabase.with_keys(keys), members=(member,)).to_bytes()
    return database + hashlib.sha256(database).digest()


LAYOUTS = {
    "cron job": {
        "etcd-2026-08-19.db.gz": gzip.compress(OLD),
        "etcd-2026-08-20.db.gz": gzip.compress(NEW),
        "job.log": b"ok",
    },
    "12-hour clock": {"etcd-2026-08-20_12-00.db": OLD, "etcd-2026-08-20_03-00.db": NEW},
    "weekdays": {"etcd-thursday.db": OLD, "etcd-friday.db": NEW},
    "kubeadm": {
        "kubeadm-backup-etcd-2026-01-03-10-00-00/etcd/member/snap/db": OLD[:-32],
        "kubeadm-backup-etcd-2026-08-03-10-00-00/etcd/member/snap/db": NEW[:-32],
        "kubeadm-backup-manifests-2026-08-03-10-00-00/etcd.yaml": b"kind: Pod",
    },
    "Kubespray": {"snapshot.db": NEW, "member/snap/db": KEYLESS},
    "OpenShift": {
        "snapshot_2026-08-20_100000.db": NEW,
        "static_kuberesources_2026-08-20_100000.tar.gz": gzip.compress(tar_archive({"a": b"a", "b": b"b"})),
    },
    "kOps": {
        "main/2026-08-19T10:00:00Z-000001/etcd.backup.gz": gzip.compress(OLD),
        "main/2026-08-20T10:00:00Z-000002/etcd.backup.gz": gzip.compress(NEW),
        "main/2026-08-20T10:00:00Z-000002/_etcd_backup.meta": b"{}",
    },
    "k3s": {"etcd-snapshot-cp1-1787000000": OLD, "on-demand-cp1-1787100000.zip": zip_archive({"on-demand": NEW})},
    "archives with two databases": {
        "node-2026-08-20.tar": tar_archive({"./etcd/snapshot.db": OLD, "./etcd/member/snap/db": NEW[:-32]}),
        "pki-2026-08-20.tar": tar_archive({"ca.crt": b"a", "ca.key": b"b"}),
    },
}


@pytest.mark.parametrize("layout", LAYOUTS)
def test_every_command_chooses_the_newest_backup_in_a_directory(cli: CommandLine, layout: str) -> None:
    directory = write_backups(cli, LAYOUTS[layout])

    converted = download(cli, directory)
    imported = cli("snapshot", "import", directory, "--store", cli.store, "--no-encryption", "-o", "json")
    listed = cli("keys", "list", "--all", "--from", directory, "-o", "json")

    assert converted.status == 0, converted.err
    assert f"using {directory}/" in converted.err
    assert downloaded(cli) == NEW
    assert imported.document["imported"][0]["snapshot"]["revision"] == NEW_REVISION
    assert listed.document["count"] == 110


@pytest.mark.parametrize(
    "damaged",
    [b"", NEW[:-5000], flip_bit(NEW, len(NEW) - 1), b"Error: context deadline exceeded"],
    ids=["empty", "truncated", "checksum", "error text"],
)
def test_damaged_newest_backup_is_skipped_with_a_warning(cli: CommandLine, damaged: bytes) -> None:
    directory = write_backups(cli, {"etcd-2026-08-20.db": OLD, "etcd-2026-08-21.db": damaged})

    result = download(cli, directory, "-o", "json")

    assert downloaded(cli) == OLD
    [warning] = result.document["selection_warnings"]
    assert warning.startswith(f"skipped {directory}/etcd-2026-08-21.db")


def test_newer_encrypted_backup_is_never_skipped(cli: CommandLine) -> None:
    identity = pyrage.x25519.Identity.generate()
    key = cli.directory / "key"
    key.write_text(str(identity))
    directory = write_backups(cli, {"old.db": OLD, "new.db.age": pyrage.encrypt(NEW, [identity.to_public()])})

    without_key = download(cli, directory)
    with_key = download(cli, directory, "--identity", key)

    assert without_key.status == 77
    assert f"{directory}/old.db" in without_key.err
    assert with_key.status == 0, with_key.err
    assert downloaded(cli) == NEW


def test_order_of_copied_files_does_not_matter(cli: CommandLine) -> None:
    directory = write_backups(cli, {"etcd-1.db": NEW, "etcd-2.db": OLD}, interval=timedelta(seconds=20))

    assert download(cli, directory).status == 0
    assert downloaded(cli) == NEW


@pytest.mark.parametrize(
    "files",
    [
        {"etcd-2026-08-20.db": NEW} | {f"etcd-2026-08-{day}.db": snapshot_bytes(day - 20) for day in range(21, 31)},
        {"a.db": NEW, "b.db": OLD},
        {
            "cluster1/etcd-2026-08-20.db": snapshot_of_member("a", 50),
            "cluster2/etcd-2026-08-21.db": snapshot_of_member("b", 51),
        },
    ],
    ids=["the job outlived the data", "an old backup was copied later", "two clusters"],
)
def test_user_chooses_between_histories(cli: CommandLine, files: dict[str, bytes]) -> None:
    directory = write_backups(cli, files)
    first, *_, last = files

    error = download(cli, directory, "-o", "json").error

    assert error["code"] == "snapshot.ambiguous"
    assert f"{directory / first} (" in error["next_step"]
    assert f"{directory / last} (" in error["next_step"]


def test_entry_of_an_ambiguous_archive_is_selected_by_its_path(cli: CommandLine) -> None:
    entries = {"a/etcd.db": snapshot_of_member("a", 50), "b/etcd.db": snapshot_of_member("b", 60)}
    archive = write_backups(cli, {"all.tar.gz": gzip.compress(tar_archive(entries))}) / "all.tar.gz"

    ambiguous = download(cli, archive, "-o", "json")
    missing = download(cli, archive / "c/etcd.db")
    selected = download(cli, archive / "a/etcd.db")

    assert f"{archive}/a/etcd.db (" in ambiguous.error["next_step"]
    assert missing.status == 66
    assert selected.status == 0, selected.err
    assert downloaded(cli) == entries["a/etcd.db"]


def test_user_chooses_between_a_member_and_a_higher_revision_in_its_data_directory(cli: CommandLine) -> None:
    files = {"member.bak/snap/db": NEW[:-32], "member/snap/db": OLD[:-32]}
    directory = write_backups(cli, files, interval=timedelta())

    ambiguous = download(cli, directory, "-o", "json")
    listed = cli("keys", "list", "--all", "--from", directory, "-o", "json")
    download(cli, directory / "member")

    assert f"{directory}/member.bak (" in ambiguous.error["next_step"]
    assert f"{directory}/member (" in ambiguous.error["next_step"]
    assert listed.document["count"] == 100
    assert f"{directory}/member.bak" in listed.err
    assert downloaded(cli) == OLD


def test_archive_of_an_entire_machine_is_read(cli: CommandLine) -> None:
    files = {f"etc/file{number}": b"x" for number in range(1200)} | {"var/backups/snapshot.db": NEW}

    result = download(cli, write_backups(cli, {"machine.tar": tar_archive(files)}) / "machine.tar")

    assert result.status == 0, result.err
    assert downloaded(cli) == NEW


@pytest.mark.parametrize(
    "files",
    [
        {"notes.txt": b"text"},
        {
            "pki.tar": tar_archive({"ca.crt": b"a", "ca.key": b"b"}),
            "a.txt": b"a",
            "home.tar": tar_archive({"a": b"", "b": b""}),
        },
    ],
)
def test_directory_without_backups_suggests_no_path_in_it(cli: CommandLine, files: dict[str, bytes]) -> None:
    directory = write_backups(cli, files)

    error = download(cli, directory, "-o", "json").error

    assert error["code"] == "file.unreadable"
    assert str(directory) not in error["next_step"]


def test_store_as_a_path_is_explained(cli: CommandLine) -> None:
    file = write_backups(cli, {"etcd.db": NEW}) / "etcd.db"
    assert cli("snapshot", "import", file, "--store", cli.store, "--no-encryption").status == 0

    assert f"--store {cli.store}" in download(cli, cli.store, "-o", "json").error["next_step"]


@pytest.mark.parametrize(
    ("command", "advice"),
    [
        (("snapshot", "list"), "etcd-dr snapshot verify-external {}"),
        (("drill", "run"), "etcd-dr drill run {}"),
        (("snapshot", "download", "--to", "out.db"), "etcd-dr snapshot download {} --to NEW-FILE"),
    ],
)
def test_store_with_backups_of_another_tool_says_what_it_has(
    cli: CommandLine, command: tuple[str, ...], advice: str
) -> None:
    directory = write_backups(cli, {"sunday.db": OLD, "monday.db": NEW})

    result = cli(*command, "--store", directory)

    assert f"{directory}/monday.db" in result.out + result.err
    assert (result.out + result.err).endswith(f"{advice.format(directory)}\n")


def test_download_without_a_store_uses_the_default_directory(cli: CommandLine, monkeypatch: pytest.MonkeyPatch) -> None:
    directory = write_backups(cli, LAYOUTS["k3s"])
    monkeypatch.setattr(backup_argument, "DEFAULT_BACKUP_DIRECTORIES", (str(directory),))

    assert download(cli).status == 0
    assert downloaded(cli) == NEW


def test_id_selects_a_stored_snapshot_although_a_file_has_that_name(
    cli: CommandLine, monkeypatch: pytest.MonkeyPatch
) -> None:
    directory = write_backups(cli, {"etcd.db": NEW, "latest": OLD})
    assert cli("snapshot", "import", directory / "etcd.db", "--store", cli.store, "--no-encryption").status == 0
    monkeypatch.chdir(directory)

    assert download(cli, "latest", "--store", cli.store).status == 0
    assert downloaded(cli) == NEW


def test_keys_are_extracted_from_a_separate_archive(cli: CommandLine) -> None:
    keys = gzip.compress(tar_archive({"etc/kubernetes/pki/sa.key": b"secret", "etc/kubernetes/pki/ca.crt": b"public"}))
    directory = write_backups(cli, {"etcd-2026-08-20.db": NEW, "pki-2026-08-20.tar.gz": keys})

    result = cli("snapshot", "download", directory, "--control-plane-files", cli.directory / "files")

    assert result.status == 0, result.err
    assert (cli.directory / "files/backup/etc/kubernetes/pki/sa.key").read_bytes() == b"secret"


@pytest.mark.parametrize("in_archive", [False, True])
def test_import_says_that_it_omits_the_keys(cli: CommandLine, in_archive: bool) -> None:
    files = {"snapshot.db": NEW, "pki/sa.key": b"secret", "pki/ca.crt": b"public"}
    source = (
        write_backups(cli, {"all.tar": tar_archive(files)}) / "all.tar" if in_archive else write_backups(cli, files)
    )

    result = cli("snapshot", "import", source, "--store", cli.store, "--no-encryption")

    assert f"{source} --new-node NAME=ADDRESS" in result.out
    assert not any(b"secret" in path.read_bytes() for path in Path(cli.store).rglob("*") if path.is_file())


@pytest.mark.parametrize(
    ("names", "expected"),
    [
        (["pki/sa.key", "pki/etcd/ca.key", "notes"], ["pki/etcd/ca.key", "pki/sa.key"]),
        (["sa.key", "ca.key"], ["pki/ca.key", "pki/sa.key"]),
        (
            ["etc/kubernetes/pki/sa.key", "etc/kubernetes/manifests/etcd.yaml", "etc/kubernetes/tmp/old", "etc/passwd"],
            ["manifests/etcd.yaml", "pki/sa.key"],
        ),
        (["sunday/pki/sa.key", "sunday/pki/old.key", "monday/pki/sa.key"], ["pki/sa.key"]),
        (["pki/sa.key", "pki/../../../etc/shadow"], ["pki/sa.key"]),
    ],
)
def test_keys_are_mapped_to_their_paths_on_a_node(names: list[str], expected: list[str]) -> None:
    keys = find_key_directory(dict.fromkeys(names, 100), near="monday/snapshot.db")

    assert keys is not None
    assert sorted(keys.names.values()) == [f"backup/etc/kubernetes/{name}" for name in expected]
