"""Tests of `snapshot verify` in a cluster that has copies."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from etcd_dr.errors import (
    StoreMisconfigured,
    UsageError,
)
from etcd_dr.workflows.snapshots import verify
from scenarios.copied_cluster import CopiedCluster, corrupt, running_cluster


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[CopiedCluster]:
    with running_cluster(tmp_path) as running:
        yield running


def test_verifies_each_store_but_decodes_only_once(cluster: CopiedCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster.save()
    decode = Mock(wraps=verify.decode_stored)
    monkeypatch.setattr(verify, "decode_stored", decode)

    result = cluster.snapshot("verify", "--level", "intact", "--identity", cluster.identity_file, "-o", "json")

    levels = [
        [verification["level"] for verification in store["verified"][0]["proofs"]]
        for store in result.document["stores"]
    ]
    assert result.status == 0
    assert decode.call_count == 1
    assert levels == [["stored", "intact"]] * 2


@pytest.mark.parametrize("store", ["main", "offsite"])
def test_reports_damage_only_for_the_affected_store(cluster: CopiedCluster, store: str) -> None:
    corrupt(cluster.path(store, cluster.save(), "data"))

    result = cluster.snapshot("verify", "--identity", cluster.identity_file, "-o", "json")

    assert result.status == 1
    assert result.document["verified"][0]["is_damaged"]
    assert [entry["store"] for entry in result.document["stores"] if entry["verified"][0]["is_damaged"]] == [store]


@pytest.mark.parametrize(
    ("store", "name", "flags"),
    [
        ("main", "data", ()),
        ("offsite", "data", ("--store", "offsite")),
        ("main", "manifest.json", ("--all",)),
        ("offsite", "manifest.json", ()),
    ],
)
def test_the_suggested_command_repairs_the_damage(
    cluster: CopiedCluster, store: str, name: str, flags: tuple[str, ...]
) -> None:
    path = cluster.path(store, cluster.save(), name)
    original = path.read_bytes()
    corrupt(path)

    damaged = cluster.snapshot("verify", *flags)
    repaired = cluster.snapshot(*shlex.split(damaged.out.splitlines()[-1])[2:])

    assert damaged.status == 1
    assert repaired.status == 0
    assert path.read_bytes() == original
    assert "DAMAGED" not in cluster.snapshot("list", "--store", store).out


@pytest.mark.parametrize("name", ["data", "manifest.json"])
def test_repair_replaces_a_missing_object(cluster: CopiedCluster, name: str) -> None:
    path = cluster.path("main", cluster.save(), name)
    original = path.read_bytes()
    path.unlink()

    result = cluster.snapshot("verify", "--repair")

    assert result.status == 0
    assert path.read_bytes() == original


def test_finds_and_repairs_a_damaged_segment_in_a_copy(cluster: CopiedCluster, tmp_path: Path) -> None:
    cluster.save()
    segment = cluster.record_change()
    cluster.save()
    corrupt(tmp_path / "offsite" / segment)

    damaged = cluster.snapshot("verify")
    repaired = cluster.snapshot("verify", "--repair", "--identity", cluster.identity_file, "-o", "json")

    assert damaged.status == 1
    assert repaired.status == 0
    assert repaired.document["verified"][0]["changes"]["result"] == "passed"
    assert (tmp_path / "offsite" / segment).read_bytes() == (tmp_path / "main" / segment).read_bytes()


def test_repair_fails_if_every_copy_is_damaged(cluster: CopiedCluster) -> None:
    snapshot = cluster.save()
    corrupt(cluster.path("main", snapshot, "data"))
    corrupt(cluster.path("offsite", snapshot, "data"))

    result = cluster.snapshot("verify", snapshot, "--repair")

    assert result.status == 1
    assert "cannot repair" in result.out


def test_an_unusable_store_fails_the_command_but_a_lagging_store_does_not(cluster: CopiedCluster) -> None:
    cluster.save("--no-copy")

    lagging = cluster.snapshot("verify")
    with cluster.unmounted("offsite"):
        unusable = cluster.snapshot("verify")

    assert lagging.status == 0
    assert unusable.status == StoreMisconfigured.exit_status


@pytest.mark.parametrize("arguments", [("--store", "spare"), ("--no-record",), ("./etcd.db",)])
def test_rejects_a_repair_that_is_not_possible(cluster: CopiedCluster, arguments: tuple[str, ...]) -> None:
    assert cluster.snapshot("verify", "--repair", *arguments).status == UsageError.exit_status
