"""A store with one snapshot: the ways to name it, where the snapshot lands, what else lies there, and the JSON keys."""

from __future__ import annotations

import hashlib
import io
import json
import shlex
from pathlib import Path
from typing import Any

import pytest

from builders.command_line import CommandLine, Stream
from etcd_dr.cli.process import Process
from etcd_dr.cli.program import run
from etcd_dr.commands import ROOT
from fakes.backup_files import snapshot_bytes
from scenarios.documented_json import differences, examples

SNAPSHOT = snapshot_bytes(300)


@pytest.fixture
def cli(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> CommandLine:
    """A command line whose store holds one snapshot of cluster prod."""
    monkeypatch.chdir(tmp_path)
    Path("etcd.db").write_bytes(SNAPSHOT)
    cli = CommandLine(tmp_path, {"ETCD_DR_STORE": str(tmp_path / "store")})
    assert cli("snapshot", "import", "etcd.db", "--cluster", "prod", "--label", "a=b", "--no-encryption").status == 0
    return cli


@pytest.fixture
def manifest(cli: CommandLine) -> Path:
    [file] = Path(cli.store).rglob("manifest.json")
    file.chmod(0o600)
    return file


def listed(cli: CommandLine, *words: object) -> dict[str, Any]:
    done = cli("snapshot", "list", *words, "-o", "json")
    assert done.status == 0, done.err
    return done.document


def fetch(cli: CommandLine, *words: str) -> tuple[int, bytes, str]:
    out, err = io.TextIOWrapper(io.BytesIO(), encoding="utf-8"), Stream()
    status = run(["snapshot", "fetch", "--store", cli.store, *words], Process({}, Stream(), out, err, ()))
    return status, out.detach().getvalue(), err.getvalue()


@pytest.mark.parametrize("words", [("--to", "-"), ("--to", "/dev/stdout"), ("--to", "-", "-o", "json")])
def test_fetch_to_standard_output_writes_the_bytes_alone(cli: CommandLine, words: tuple[str, ...]) -> None:
    """What belongs to people goes to standard error, and no file named - appears."""
    status, out, err = fetch(cli, *words)

    assert (status, out) == (0, SNAPSHOT)
    assert "sha256:" in err
    assert not Path("-").exists()


def test_damaged_snapshot_on_standard_output_lacks_its_end(cli: CommandLine, manifest: Path) -> None:
    """What was written cannot be taken back, so a reader must not take it for whole."""
    digest = hashlib.sha256(SNAPSHOT).hexdigest()
    manifest.write_text(manifest.read_text().replace(digest, "0" * 64))

    status, out, _ = fetch(cli, "latest", "--to", "-")

    assert status == 65
    assert len(out) < len(SNAPSHOT)
    assert SNAPSHOT.startswith(out)


def test_snapshot_is_never_written_to_a_terminal_or_over_a_device(cli: CommandLine) -> None:
    """It is binary, and holds every Secret; and a device would be replaced by a file."""
    process = Process(cli.environment, Stream(), Stream(is_terminal=True), Stream(), ())

    assert (run(["snapshot", "fetch", "--to", "-"], process), process.stdout.getvalue()) == (64, "")
    assert cli("snapshot", "fetch", "--store", cli.store, "--to", "/dev/null", "--overwrite").status == 64
    for file in ("-", "/dev/null"):
        done = cli("snapshot", "save", file, "--overwrite", "--endpoints", "http://127.0.0.1:1")
        assert (done.status, "--to -" in done.err) == (64, True), done.err
    assert not Path("-").exists()


def test_store_as_it_is_printed_is_taken(cli: CommandLine) -> None:
    """A list, a new snapshot and an empty store: all lead back to the place that was printed."""
    printed = listed(cli)["store"]

    again = listed(cli, "--store", printed)
    taken = cli("snapshot", "import", "etcd.db", "--store", printed, "--no-encryption", "-o", "json")
    other = cli("snapshot", "list", "--store", printed, "--cluster", "lab")

    assert (again["store"], again["cluster"], len(again["snapshots"])) == (printed, "prod", 1)
    assert not taken.document["imported"][0]["is_new"]
    assert [path.name for path in (cli.directory / "store" / "v1").iterdir()] == ["prod"]
    assert (other.status, "URL points to cluster prod" in other.err) == (64, True)
    assert again["elsewhere"] == [], "a list that has snapshots looks nowhere else"


def test_store_that_can_be_read_in_two_ways_is_refused_only_where_it_is_opened(cli: CommandLine) -> None:
    """A variable that was set for another directory does not keep other commands from answering."""
    done = cli("snapshot", "list", "--store", "backups")
    members = cli("members", environment={"ETCD_DR_STORE": "backups"})

    assert (done.status, "./backups" in done.err, "s3://backups" in done.err) == (78, True, True)
    assert ("--endpoints" in members.err, "backups" in members.err) == (True, False)


@pytest.mark.parametrize("place", [".", "store", "store/v1", "store/new"])
def test_list_that_is_empty_names_clusters_nearby_with_a_command_that_lists_them(cli: CommandLine, place: str) -> None:
    """A forgotten or doubled part of the prefix, or another cluster's name, must not look like a lost backup."""
    (cli.directory / "store" / "new").mkdir()

    done = cli("snapshot", "list", "--store", cli.directory / place, "--cluster", "lab")
    document = cli("snapshot", "list", "--store", cli.directory / place, "--cluster", "lab", "-o", "json").document
    empty, _, command = done.out.splitlines()
    [_, *words] = shlex.split(command)

    assert empty.startswith("no snapshots found for cluster lab in ")
    assert len(cli(*words, "-o", "json").document["snapshots"]) == 1
    assert document["elsewhere"] == [{"cluster": "prod", "store": f"file://{cli.store}/v1/prod/"}]


def test_other_clusters_of_a_configured_store_are_listed_with_its_settings(cli: CommandLine) -> None:
    """The file knows one cluster, and its store holds another."""
    (cli.directory / "bucket" / "etcd").mkdir(parents=True)
    (cli.directory / "store" / "v1").rename(cli.directory / "bucket" / "etcd" / "v1")
    cli, config = CommandLine(cli.directory), cli.directory / "lab.yaml"
    config.write_text(
        "clusters: [{name: lab, store: here, etcd: {endpoints: ['http://127.0.0.1:1']}}]\n"
        f"stores: [{{name: here, prefix: ectd, directory: {{path: {cli.directory}/bucket}}}}]\n"
    )

    _, _, command = cli("--config", config, "snapshot", "list").out.splitlines()
    [_, *words] = shlex.split(command)

    assert "--config" in words
    assert len(cli(*words, "-o", "json").document["snapshots"]) == 1


def test_existing_file_is_not_replaced_unless_asked(cli: CommandLine) -> None:
    """Somebody's last copy may have that name."""
    Path("mine.db").write_text("precious")

    refused = cli("snapshot", "fetch", "--to", "mine.db")

    assert (refused.status, refused.out, "exists" in refused.err) == (73, "", True)
    assert Path("mine.db").read_text() == "precious"
    assert cli("snapshot", "fetch", "--to", "mine.db", "--overwrite").status == 0


def test_snapshot_without_the_table_of_what_fills_it_says_how_to_get_it(cli: CommandLine, manifest: Path) -> None:
    shown, usage = cli("snapshot", "show"), cli("snapshot", "show", "-o", "json").document["usage"]
    manifest.write_text(json.dumps({k: v for k, v in json.loads(manifest.read_text()).items() if k != "usage"}))

    older = cli("snapshot", "show").out
    command = older.partition("Calculate it now:\n")[2].splitlines()[0].strip().removeprefix("etcd-dr ")

    assert ("OLD REVISIONS" in shown.out, "OLD REVISIONS" in older) == (True, False)
    assert cli(*command.split(), "-o", "json").document["status"]["usage"] == usage


def test_manifest_that_cannot_be_read_is_named_and_left_alone(cli: CommandLine, manifest: Path) -> None:
    """That of a newer version, or whatever somebody put there."""
    name = manifest.parent.name
    manifest.write_text(json.dumps(json.loads(manifest.read_text()) | {"version": 2}))

    shown = cli("snapshot", "show", name)

    assert (shown.status, shown.out, name in shown.err) == (65, "", True)
    assert [each["name"] for each in listed(cli)["unreadable"]] == [name]
    assert cli("snapshot", "verify", "--all").status in (1, 65, 66)
    for body in ("", "{", "[]", "null", '{"version": "1"}', '{"version": 1}', "[" * 100_000):
        manifest.write_text(body)
        done = cli("snapshot", "list")
        assert (done.status, f"unreadable: {name}" in done.out) == (0, True)


def test_files_of_others_are_no_clusters_and_cannot_rewrite_the_terminal(cli: CommandLine) -> None:
    for name in ("v1/NOT A NAME/x", "v2/lab/x", "readme.txt", "v1/file", "v1/prod/snapshots/\x1b[2Jwell/manifest.json"):
        Path(cli.store, name).parent.mkdir(parents=True, exist_ok=True)
        Path(cli.store, name).write_text("{}")

    done = cli("snapshot", "list", "--store", cli.store, "--cluster", "prod")

    assert (done.status, "\x1b" in done.out + done.err, listed(cli)["cluster"]) == (0, False, "prod")


ANSWERS = {
    **dict.fromkeys(("snapshot list", "snapshot show", "snapshot verify", "version", "docs"), ""),
    "snapshot status": "etcd.db",
    "snapshot import": "etcd.db --no-encryption",
    "snapshot fetch": "--to fetched.db",
    "snapshot pin": "latest --yes",
    "snapshot prune": "--keep-last 1 --dry-run",
    "snapshot unpin": "latest --yes",
    "snapshot delete": "latest --force --dry-run",
    "report": "--month 2026-01",
}


def test_answers_have_the_documented_keys(cli: CommandLine, manifest: Path) -> None:
    """Programs are written against docs/reference/json-output.md. A pin and a leftover fill what may be empty."""
    documented, leftover = examples(), manifest.parent.with_name("20260101T000000Z-0123456789ab")
    leftover.mkdir()
    (leftover / "data").touch()
    cli("snapshot", "pin", "latest", "--yes")

    for name, words in ANSWERS.items():
        done = cli(*name.split(), *words.split(), "-o", "json")
        assert (done.status, list(differences(documented[name], done.document))) == (0, []), name
    error = cli("snapshot", "show", "20260820T030000Z-0123456789ab", "-o", "json").error
    assert list(differences(documented["error"], {"error": error})) == []
    assert list(differences(documented["docs page"], cli("docs", "quorum", "-o", "json").document)) == []


def test_every_command_has_its_example() -> None:
    names = {command.full_name for command in ROOT.runnable_commands()} - {"completion", "demo", "operator"}
    names |= {"keys list --deleted", "keys undo without an ID"}

    assert set(examples()) == names | {"error", "doctor over ssh", "docs page", "report file", "restore --dry-run"}
