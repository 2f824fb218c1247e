"""The data loss that a recovery reports if its change log comes from a copy."""

import json
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from builders.command_line import CommandLine
from fakes.loopback import closed_port
from scenarios.recorded_cluster import RecordedCluster


@pytest.fixture
def cli(tmp_path: Path) -> Iterator[CommandLine]:
    """Return the CLI of an unreachable cluster that has a snapshot and a change log in two stores."""
    names = ("main", "offsite")
    source = RecordedCluster(tmp_path)
    for name in names:
        (tmp_path / name).mkdir()
        source.export_store(tmp_path / name)
    stores = [{"name": name, "directory": {"path": str(tmp_path / name)}} for name in names]
    with closed_port() as port:
        etcd = {"endpoints": [f"http://127.0.0.1:{port}"]}
        cluster = {"name": "prod", "etcd": etcd, "store": "main", "copies": [{"store": "offsite"}]}
        (tmp_path / "etcd-dr.yaml").write_text(json.dumps({"stores": stores, "clusters": [cluster]}))
        yield CommandLine(tmp_path, {"KUBECONFIG": "/nonexistent"})


def assess_restore(cli: CommandLine, *options: str) -> dict[str, Any]:
    document = cli("recover", "assess", "-o", "json", *options).document
    return next(method for method in document["candidates"] if method["way"] == "restore")


def test_loss_has_an_upper_limit_if_the_main_store_has_the_change_log(cli: CommandLine) -> None:
    restore = assess_restore(cli)

    assert "at most" in restore["loss"]["text"]


@pytest.mark.parametrize("lost_folder", ["main", "main/**/changes"])
def test_loss_has_no_upper_limit_if_only_a_copy_has_the_change_log(cli: CommandLine, lost_folder: str) -> None:
    shutil.rmtree(next(cli.directory.glob(lost_folder)))

    restore = assess_restore(cli)

    assert "at most" not in restore["loss"]["text"]
    assert "only in a copy" in restore["reasons"][0]


def test_selecting_one_store_warns_that_the_others_may_be_newer(cli: CommandLine) -> None:
    restore = assess_restore(cli, "--store", "offsite")

    assert "at most" not in restore["loss"]["text"]
    assert "store main" in restore["reasons"][0]
