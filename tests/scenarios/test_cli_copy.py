"""Tests of `etcd-dr snapshot copy`."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from etcd_dr.errors import (
    SnapshotNotFound,
    SnapshotNotVouched,
    StoreMisconfigured,
    UsageError,
)
from fakes.signers import SigningUser
from scenarios.copied_cluster import CopiedCluster, corrupt, running_cluster


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[CopiedCluster]:
    with running_cluster(tmp_path) as running:
        yield running


def test_copies_snapshots_and_changes_without_a_configuration_or_private_key(
    cluster: CopiedCluster, tmp_path: Path
) -> None:
    snapshot = cluster.save()
    segment = cluster.record_change()

    result = cluster.cli("snapshot", "copy", "--store", tmp_path / "main", "--to", tmp_path / "spare")

    assert result.status == 0
    assert "copied 1 snapshot, 1 change log segment" in result.out
    assert snapshot in result.err
    assert (tmp_path / "spare" / segment).read_bytes() == (tmp_path / "main" / segment).read_bytes()
    assert (
        cluster.snapshot("verify", "--store", "spare", "--level", "intact", "--identity", cluster.identity_file).status
        == 0
    )


def test_dry_run_reports_the_work_and_writes_nothing(cluster: CopiedCluster, tmp_path: Path) -> None:
    snapshot = cluster.save()
    cluster.record_change()

    planned = cluster.snapshot("copy", "--to", "spare", "--dry-run", "-o", "json").document["destination"]

    assert planned["copied"] == [snapshot]
    assert planned["segments"] == 1
    assert list((tmp_path / "spare").iterdir()) == []


def test_resumes_without_transferring_complete_objects_again(cluster: CopiedCluster) -> None:
    cluster.save()
    interrupted = cluster.save()
    cluster.snapshot("copy", "--to", "spare")
    cluster.path("spare", interrupted, "manifest.json").unlink()

    resumed = cluster.snapshot("copy", "--to", "spare", "-o", "json").document["destination"]

    assert resumed["copied"] == [interrupted]
    assert resumed["already_present"] == 1
    assert resumed["size_bytes"] == 0


def test_copies_only_the_specified_snapshot(cluster: CopiedCluster) -> None:
    cluster.save()
    newest = cluster.save()

    result = cluster.snapshot("copy", "latest", "--to", "spare")

    assert result.status == 0
    assert cluster.ids("spare") == {newest}


@pytest.mark.parametrize("source", [(), ("--store", "main")])
def test_only_the_clusters_own_stores_apply_retention(cluster: CopiedCluster, source: tuple[str, ...]) -> None:
    cluster.settings["retention"] = {"keep_last": 1, "min_restore_points": 1}
    older = cluster.save("--no-copy")
    newer = cluster.save("--no-copy")

    cluster.snapshot("copy", *source, "--to", cluster.directory / "offsite")
    cluster.snapshot("copy", *source, "--to", "spare")

    assert cluster.ids("offsite") == {newer}
    assert cluster.ids("spare") == {older, newer}


def test_a_new_store_receives_the_records_of_deleted_snapshots(cluster: CopiedCluster, tmp_path: Path) -> None:
    deleted = cluster.save("--no-copy")
    cluster.save("--no-copy")
    cluster.snapshot("delete", deleted, "--yes")

    cluster.snapshot("copy", "--to", "spare")

    assert (tmp_path / f"spare/v1/prod/removed/{deleted}.json").exists()


def test_skips_a_damaged_snapshot_and_fails(cluster: CopiedCluster) -> None:
    intact = cluster.save("--no-copy")
    damaged = cluster.save("--no-copy")
    corrupt(cluster.path("main", damaged, "data"))

    result = cluster.snapshot("copy", "--to", "offsite")

    assert result.status != 0
    assert f"cannot copy {damaged}" in result.err
    assert cluster.ids("offsite") == {intact}


def test_an_unreadable_source_makes_the_copy_incomplete(cluster: CopiedCluster) -> None:
    snapshot = cluster.save()

    with cluster.unmounted("main"):
        result = cluster.snapshot("copy", "--to", "spare", "-o", "json")

    assert result.status == StoreMisconfigured.exit_status
    assert not result.document["destination"]["is_complete"]
    assert cluster.ids("spare") == {snapshot}


def test_reports_an_unsigned_snapshot_that_the_main_store_does_not_accept(
    cluster: CopiedCluster, tmp_path: Path
) -> None:
    cluster.save("--store", "offsite")
    cluster.config["trust"] = {"signers": [SigningUser(tmp_path, "alice").public_key_line]}

    result = cluster.snapshot("copy", "--to", "main")

    assert result.status == SnapshotNotVouched.exit_status
    assert cluster.ids("main") == set()


@pytest.mark.parametrize("destination", ["main", "{}/main", "file://{}/main/", "{}/link", "{}/main/v1/prod"])
def test_rejects_the_source_as_the_destination(cluster: CopiedCluster, tmp_path: Path, destination: str) -> None:
    (tmp_path / "main/v1/prod/snapshots").mkdir(parents=True)
    (tmp_path / "link").symlink_to(tmp_path / "main")

    result = cluster.snapshot("copy", "--store", "main", "--to", destination.format(tmp_path))

    assert result.status == UsageError.exit_status
    assert "same store" in result.err


def test_an_empty_source_is_an_error(cluster: CopiedCluster) -> None:
    assert cluster.snapshot("copy", "--to", "spare").status == SnapshotNotFound.exit_status
