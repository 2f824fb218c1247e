"""Store URLs, output destinations, unexpected files and JSON keys, tested on a store with one snapshot."""

from __future__ import annotations

import hashlib
import io
import json
import shlex
from pathlib import Path
from typing import Any

import pytest

from builders.command_line import CommandLine, FakeStream
from etcd_dr.cli.command_table import RUNNABLE_COMMANDS
from etcd_dr.cli.process import Process
from etcd_dr.cli.program import run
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


def list_snapshots(cli: CommandLine, *arguments: object) -> dict[str, Any]:
    result = cli("snapshot", "list", *arguments, "-o", "json")
    assert result.status == 0, result.err
    return result.document


def fetch(cli: CommandLine, *arguments: str) -> tuple[int, bytes, str]:
    out = io.TextIOWrapper(io.BytesIO(), encoding="utf-8")
    err = FakeStream()
    status = run(["snapshot", "download", "--store", cli.store, *arguments], Process({}, FakeStream(), out, err, ()))
    return status, out.detach().getvalue(), err.getvalue()


@pytest.mark.parametrize("arguments", [("--to", "-"), ("--to", "/dev/stdout"), ("--to", "-", "-o", "json")])
def test_fetch_to_stdout_writes_only_the_snapshot(cli: CommandLine, arguments: tuple[str, ...]) -> None:
    status, out, err = fetch(cli, *arguments)

    assert status == 0
    assert out == SNAPSHOT
    assert "sha256:" in err
    assert not Path("-").exists()


def test_fetch_to_stdout_withholds_the_end_of_a_damaged_snapshot(cli: CommandLine, manifest: Path) -> None:
    """Output cannot be retracted, so the reader must not receive a file that appears complete."""
    digest = hashlib.sha256(SNAPSHOT).hexdigest()
    manifest.write_text(manifest.read_text().replace(digest, "0" * 64))

    status, out, _ = fetch(cli, "latest", "--to", "-")

    assert status == 65
    assert len(out) < len(SNAPSHOT)
    assert SNAPSHOT.startswith(out)


def test_does_not_write_a_snapshot_to_a_terminal_or_device(cli: CommandLine) -> None:
    """A snapshot is binary and contains every Secret. A device would be replaced by a regular file."""
    process = Process(cli.environment, FakeStream(), FakeStream(is_terminal=True), FakeStream(), ())

    assert run(["snapshot", "download", "--to", "-"], process) == 64
    assert process.stdout.getvalue() == ""
    assert cli("snapshot", "download", "--store", cli.store, "--to", "/dev/null", "--overwrite").status == 64
    for file in ("-", "/dev/null"):
        result = cli("snapshot", "save", file, "--overwrite", "--endpoints", "http://127.0.0.1:1")
        assert result.status == 64, result.err
        assert "--to -" in result.err
    assert not Path("-").exists()


def test_accepts_the_store_url_that_it_prints(cli: CommandLine) -> None:
    printed = list_snapshots(cli)["store"]

    listing = list_snapshots(cli, "--store", printed)
    imported = cli("snapshot", "import", "etcd.db", "--store", printed, "--no-encryption", "-o", "json")
    other = cli("snapshot", "list", "--store", printed, "--cluster", "lab")

    assert listing["store"] == printed
    assert listing["cluster"] == "prod"
    assert len(listing["snapshots"]) == 1
    assert not imported.document["imported"][0]["is_new"]
    assert [path.name for path in (cli.directory / "store" / "v1").iterdir()] == ["prod"]
    assert other.status == 64
    assert "URL points to cluster prod" in other.err
    assert listing["elsewhere"] == [], "other prefixes are searched only if the listing is empty"


def test_ambiguous_store_fails_only_commands_that_open_it(cli: CommandLine) -> None:
    """ETCD_DR_STORE may have been set for another working directory."""
    result = cli("snapshot", "list", "--store", "backups")
    members = cli("members", environment={"ETCD_DR_STORE": "backups"})

    assert result.status == 78
    assert "./backups" in result.err
    assert "s3://backups" in result.err
    assert "--endpoints" in members.err
    assert "backups" not in members.err


@pytest.mark.parametrize("path", [".", "store", "store/v1", "store/new"])
def test_empty_listing_suggests_clusters_under_nearby_prefixes(cli: CommandLine, path: str) -> None:
    """A mistake in the prefix or the cluster name must not give the impression that the backups are lost."""
    (cli.directory / "store" / "new").mkdir()
    (cli.directory / "etcd.db").unlink()

    result = cli("snapshot", "list", "--store", cli.directory / path, "--cluster", "lab")
    document = cli("snapshot", "list", "--store", cli.directory / path, "--cluster", "lab", "-o", "json").document
    empty, _, command = result.out.splitlines()
    [_, *arguments] = shlex.split(command)

    assert empty.startswith("no snapshots found for cluster lab in ")
    assert len(cli(*arguments, "-o", "json").document["snapshots"]) == 1
    assert document["elsewhere"] == [{"cluster": "prod", "store": f"file://{cli.store}/v1/prod/"}]


@pytest.mark.parametrize("command", [("restore", "--yes"), ("snapshot", "download", "--to", "new.db")])
def test_command_that_needs_a_snapshot_names_the_forgotten_prefix(cli: CommandLine, command: tuple[str, ...]) -> None:
    result = cli(*command, "--store", cli.directory)

    assert result.status != 0
    assert f"--store file://{cli.store}/v1/prod/ --cluster prod" in result.err


def test_suggestion_for_another_cluster_keeps_the_configuration_file(cli: CommandLine) -> None:
    """The file configures cluster lab with a misspelled prefix, and the store contains cluster prod."""
    (cli.directory / "bucket" / "etcd").mkdir(parents=True)
    (cli.directory / "store" / "v1").rename(cli.directory / "bucket" / "etcd" / "v1")
    cli = CommandLine(cli.directory)
    config = cli.directory / "lab.yaml"
    config.write_text(
        "clusters: [{name: lab, store: here, etcd: {endpoints: ['http://127.0.0.1:1']}}]\n"
        f"stores: [{{name: here, prefix: ectd, directory: {{path: {cli.directory}/bucket}}}}]\n"
    )

    _, _, command = cli("--config", config, "snapshot", "list").out.splitlines()
    [_, *arguments] = shlex.split(command)

    assert "--config" in arguments
    assert len(cli(*arguments, "-o", "json").document["snapshots"]) == 1


def test_fetch_replaces_a_file_only_with_overwrite(cli: CommandLine) -> None:
    """The file may be the user's last copy of the data."""
    Path("mine.db").write_text("precious")

    rejected = cli("snapshot", "download", "--to", "mine.db")

    assert rejected.status == 73
    assert rejected.out == ""
    assert "exists" in rejected.err
    assert Path("mine.db").read_text() == "precious"
    assert cli("snapshot", "download", "--to", "mine.db", "--overwrite").status == 0


def test_show_suggests_a_command_if_the_manifest_has_no_usage_table(cli: CommandLine, manifest: Path) -> None:
    shown = cli("snapshot", "show")
    usage = cli("snapshot", "show", "-o", "json").document["usage"]
    manifest.write_text(json.dumps({k: v for k, v in json.loads(manifest.read_text()).items() if k != "usage"}))

    older = cli("snapshot", "show").out
    command = older.partition("Calculate it now:\n")[2].splitlines()[0].strip().removeprefix("etcd-dr ")

    assert "OLD REVISIONS" in shown.out
    assert "OLD REVISIONS" not in older
    assert cli(*command.split(), "-o", "json").document["status"]["usage"] == usage


def test_reports_an_unreadable_manifest(cli: CommandLine, manifest: Path) -> None:
    """The manifest may come from a newer release, or may be arbitrary data."""
    name = manifest.parent.name
    manifest.write_text(json.dumps(json.loads(manifest.read_text()) | {"version": 2}))

    shown = cli("snapshot", "show", name)

    assert shown.status == 65
    assert shown.out == ""
    assert name in shown.err
    assert [entry["name"] for entry in list_snapshots(cli)["unreadable"]] == [name]
    assert cli("snapshot", "verify", "--all").status in (1, 65, 66)
    for body in ("", "{", "[]", "null", '{"version": "1"}', '{"version": 1}', "[" * 100_000):
        manifest.write_text(body)
        result = cli("snapshot", "list")
        assert result.status == 0
        assert f"unreadable: {name}" in result.out


def test_unrelated_files_are_not_clusters_and_their_names_are_escaped(cli: CommandLine) -> None:
    for name in ("v1/NOT A NAME/x", "v2/lab/x", "readme.txt", "v1/file", "v1/prod/snapshots/\x1b[2Jwell/manifest.json"):
        Path(cli.store, name).parent.mkdir(parents=True, exist_ok=True)
        Path(cli.store, name).write_text("{}")

    result = cli("snapshot", "list", "--store", cli.store, "--cluster", "prod")

    assert result.status == 0
    assert "\x1b" not in result.out + result.err
    assert list_snapshots(cli)["cluster"] == "prod"


ARGUMENTS_BY_COMMAND = {
    "snapshot list": [],
    "snapshot show": [],
    "snapshot verify": [],
    "version": [],
    "docs": [],
    "snapshot status": ["etcd.db"],
    "snapshot import": ["etcd.db", "--no-encryption"],
    "snapshot download": ["--to", "fetched.db"],
    "snapshot pin": ["latest", "--yes"],
    "snapshot prune": ["--keep-last", "1", "--dry-run"],
    "snapshot unpin": ["latest", "--yes"],
    "snapshot delete": ["latest", "--force", "--dry-run"],
    "status report": ["--month", "2026-01"],
}


def test_json_output_has_the_documented_keys(cli: CommandLine, manifest: Path) -> None:
    """Scripts rely on docs/reference/json-output.md. The pin and the incomplete upload fill optional fields."""
    documented = examples()
    leftover = manifest.parent.with_name("20260101T000000Z-0123456789ab")
    leftover.mkdir()
    (leftover / "data").touch()
    cli("snapshot", "pin", "latest", "--yes")

    for name, arguments in ARGUMENTS_BY_COMMAND.items():
        result = cli(*name.split(), *arguments, "-o", "json")
        assert result.status == 0, name
        assert list(differences(documented[name], result.document)) == [], name
    error = cli("snapshot", "show", "20260820T030000Z-0123456789ab", "-o", "json").error
    assert list(differences(documented["error"], {"error": error})) == []
    assert list(differences(documented["docs page"], cli("docs", "quorum", "-o", "json").document)) == []


def test_every_command_has_a_documented_example() -> None:
    names = set(RUNNABLE_COMMANDS) - {"completion", "demo", "operator", "options"}
    names |= {"keys list --deleted", "keys undo without an ID"}

    assert set(examples()) == names | {"error", "doctor over ssh", "docs page", "report file", "restore --dry-run"}
