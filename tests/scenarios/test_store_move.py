"""The pointer that a move leaves in the old store, and the commands that must not ignore it."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from builders.command_line import CommandResult
from builders.planning import PlanningHarness
from etcd_dr.cli.snapshots.store_move import store_argument
from etcd_dr.config.store_location import location_of
from etcd_dr.config.stores.argument import parse_store_url
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.snapshots.selection import ById, Latest, Selector
from etcd_dr.errors import NothingPossible, SnapshotAmbiguous
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.store_move import write_store_move
from fakes.signers import SigningUser
from scenarios.copied_cluster import CopiedCluster, running_cluster


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[CopiedCluster]:
    with running_cluster(tmp_path) as running:
        running.settings["copies"] = []
        yield running


def move(cluster: CopiedCluster, old: str, new: str) -> None:
    assert cluster.snapshot("copy", "--store", old, "--to", new).status == 0
    cluster.settings["store"] = new
    assert cluster.snapshot("copy", "--store", old, "--to", new).status == 0


def download(cluster: CopiedCluster, store: str, *selection: object) -> CommandResult:
    options = "--identity", cluster.identity_file, "--to", cluster.directory / "x.db", "--overwrite"
    return cluster.snapshot("download", *selection, "--store", cluster.directory / store, *options)


def pointers(cluster: CopiedCluster) -> list[str]:
    return sorted(path.parents[2].name for path in cluster.directory.glob("*/v1/prod/moved.json"))


@pytest.mark.parametrize("selection", [(), ("latest",), ("--at", "2100-01-01"), ("--revision", 10**6)], ids=str)
def test_the_old_store_does_not_answer_for_the_newest_data(cluster: CopiedCluster, selection: tuple[object]) -> None:
    cluster.save()
    move(cluster, "main", "spare")

    result = download(cluster, "main", *selection)

    assert result.status == SnapshotAmbiguous.exit_status
    assert f"--store {cluster.directory / 'spare'}" in result.err


def test_an_id_works_after_the_new_store_is_lost(cluster: CopiedCluster) -> None:
    last = cluster.save()
    move(cluster, "main", "spare")
    shutil.rmtree(cluster.directory / "spare")

    assert last in download(cluster, "main").err
    assert download(cluster, "main", last).status == 0
    assert "spare" in cluster.snapshot("list", "--store", "main").out


def test_a_start_with_an_empty_store_leaves_a_pointer(cluster: CopiedCluster) -> None:
    cluster.save()
    cluster.settings["store"] = "spare"

    cluster.save()

    assert pointers(cluster) == ["main"]
    assert download(cluster, "main").status == SnapshotAmbiguous.exit_status


def test_without_a_configuration_only_a_later_snapshot_shows_the_move(cluster: CopiedCluster, tmp_path: Path) -> None:
    cluster.save()
    copy = "snapshot", "copy", "--store", tmp_path / "main", "--to", tmp_path / "spare"
    cluster.cli(*copy)
    cluster.cli(*copy)
    assert pointers(cluster) == []

    cluster.save("--store", "spare")
    cluster.cli(*copy)

    assert pointers(cluster) == ["main"]


@pytest.mark.parametrize("has_saved", [False, True])
def test_a_move_back_reverses_the_pointer(cluster: CopiedCluster, has_saved: bool) -> None:
    cluster.save()
    move(cluster, "main", "spare")
    if has_saved:
        cluster.save()

    move(cluster, "spare", "main")

    assert pointers(cluster) == ["spare"]
    assert download(cluster, "main").status == 0


def test_a_later_snapshot_makes_the_pointer_obsolete(cluster: CopiedCluster) -> None:
    cluster.save()
    move(cluster, "main", "spare")
    cluster.settings["store"] = "main"

    cluster.save()

    assert "moved" not in download(cluster, "main").err


def test_offsite_copies_get_no_pointer(cluster: CopiedCluster) -> None:
    cluster.settings["copies"] = [{"store": "offsite"}]
    for _ in range(2):
        cluster.save()
        cluster.snapshot("copy", "--to", "spare")
    cluster.save("--no-copy")

    cluster.snapshot("copy", "--store", "offsite", "--to", "main")
    cluster.snapshot("copy", "--store", "offsite", "--to", "spare")

    assert pointers(cluster) == []


def test_a_dry_run_and_a_single_snapshot_leave_no_pointer(cluster: CopiedCluster) -> None:
    snapshot = cluster.save()
    cluster.settings["store"] = "spare"

    cluster.snapshot("copy", "--store", "main", "--to", "spare", "--dry-run")
    cluster.snapshot("copy", snapshot, "--store", "main", "--to", "spare")

    assert pointers(cluster) == []


@pytest.mark.parametrize(("to", "is_shown"), [("s3://forged", True), ("s3://x\x1b[2J", False), ("--yes", False)])
def test_a_forged_pointer_stops_nothing_and_offers_no_command(
    cluster: CopiedCluster, tmp_path: Path, to: str, is_shown: bool
) -> None:
    signer = SigningUser(tmp_path, "operator")
    cluster.config["trust"] = {"signing_key": str(signer.key_file), "signers": [signer.key]}
    record = {"version": 1, "to": to, "after": cluster.save()}
    (tmp_path / "main/v1/prod/moved.json").write_text(json.dumps(record))

    result = download(cluster, "main")

    assert result.status == 0
    assert (to in result.err) is is_shown
    assert "--store" not in result.err


@pytest.mark.parametrize(
    "url",
    ["/mnt/backups", "/mnt/b ü%41", "s3://bucket/a%20b?endpoint=https://s3.example&region=eu&profile=private"],
)
def test_the_pointer_has_only_the_location(url: str) -> None:
    section = parse_store_url(url)

    argument = store_argument(section)

    assert location_of(parse_store_url(argument)) == location_of(section)
    assert "private" not in argument
    assert argument.isascii()


@pytest.mark.parametrize("selector", [None, Latest(verified=True)])
def test_a_restore_needs_an_explicit_restore_point(planning: PlanningHarness, selector: Selector | None) -> None:
    last = planning.save_snapshot()
    write_store_move(planning.archive, read_catalog(planning.archive), to="s3://new")
    planning.wipe("cp1", "cp2", "cp3")

    with pytest.raises(NothingPossible) as raised:
        planning.plan(PlanOptions(selector=selector))

    assert "--store s3://new" in raised.value.next_step
    assert planning.plan(PlanOptions(selector=ById(last.lower()))).method is RecoveryMethod.RESTORE
