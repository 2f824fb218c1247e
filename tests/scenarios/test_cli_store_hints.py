"""Commands that work on the main store suggest `--store COPY` if that store cannot be used."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from scenarios.copied_cluster import CopiedCluster, running_cluster


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[CopiedCluster]:
    with running_cluster(tmp_path) as running:
        yield running


@pytest.mark.parametrize("command", ["import", "sign", "delete", "undelete"])
def test_unusable_main_store_suggests_a_copy_that_works(cluster: CopiedCluster, tmp_path: Path, command) -> None:
    snapshot = cluster.save()
    file = tmp_path / "snapshot.db"
    assert cluster.snapshot("fetch", snapshot, "--to", file, "--identity", cluster.identity_file).status == 0
    arguments = {
        "import": [file],
        "sign": [snapshot, "--dry-run"],
        "delete": [snapshot, "--force", "--yes"],
        "undelete": [],
    }[command]

    with cluster.unmounted("main"):
        failed = cluster.snapshot(command, *arguments)
        retried = cluster.snapshot(command, *arguments, "--store", "offsite")

    assert failed.status != 0
    assert failed.err.count("--store offsite") == 1
    assert retried.status == 0


@pytest.mark.parametrize("command", [["sign"], ["delete"], ["delete", "--corrupt"]])
def test_snapshot_that_exists_only_in_a_copy_suggests_the_copy(cluster: CopiedCluster, command) -> None:
    snapshot = cluster.save("--store", "offsite")

    result = cluster.snapshot(*command, snapshot, "--dry-run")

    assert result.status != 0
    assert result.err.count("--store offsite") == 1


def test_undelete_points_to_the_copies_that_it_did_not_check(cluster: CopiedCluster) -> None:
    cluster.save()

    assert "--store offsite" in cluster.snapshot("undelete").err
