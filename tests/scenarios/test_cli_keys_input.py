"""The `keys` commands with unusual input, and the search for their manual page."""

from __future__ import annotations

from pathlib import Path

import pytest

from builders.command_line import CommandLine
from fakes.bolt_file import BoltFile, Shape
from fakes.etcd_history import EtcdHistory


@pytest.fixture
def cli(tmp_path: Path) -> CommandLine:
    return CommandLine(tmp_path)


def test_other_rows_are_not_padded_to_a_very_long_key(cli: CommandLine, tmp_path: Path) -> None:
    long_key = "/long/" + "x" * 20_000
    history = EtcdHistory()
    history.transact([(long_key.encode(), b""), (b"/short", b"")])
    snapshot = tmp_path / "etcd.db"
    snapshot.write_bytes(BoltFile(history.buckets(), Shape(page_size=4096)).snapshot_bytes())

    result = cli("keys", "list", "--all", "--from", snapshot)

    long_row, short_row = result.out.splitlines()[-2:]
    assert long_row.split()[0] == long_key
    assert len(short_row) < 300


def test_empty_source_does_not_select_the_default_source(cli: CommandLine) -> None:
    result = cli("keys", "list", "--all", "--from", "", "--store", cli.store, "-o", "json")

    assert result.status == 64
    assert result.error["subject"] == "--from"


def test_objects_commands_accept_an_empty_source_as_the_default(cli: CommandLine) -> None:
    arguments = ("objects", "list", "--store", cli.store, "-o", "json")

    assert cli(*arguments, "--from", "").error == cli(*arguments).error


@pytest.mark.parametrize(("flags", "is_suggested"), [((), True), (("--from", "latest"), False)])
def test_running_cluster_is_suggested_only_if_the_default_source_fails(
    cli: CommandLine, flags: tuple[str, ...], is_suggested: bool
) -> None:
    result = cli("keys", "get", "/app/config", "--store", cli.store, *flags)

    assert result.status == 66
    assert ("--from now" in result.err) is is_suggested


@pytest.mark.parametrize("query", ["restore keys", "undelete keys", "etcdctl del", "accidentally deleted prefix"])
def test_manual_search_finds_the_how_to_page(cli: CommandLine, query: str) -> None:
    result = cli("docs", *query.split())

    assert "Restore deleted or changed keys" in "".join(result.out.splitlines()[:3])
