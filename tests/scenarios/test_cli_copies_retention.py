"""Tests of `snapshot pin`, `unpin`, `prune` and `delete` in a cluster that has copies."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from etcd_dr.adapters.stores.directory import DirectoryObjectStore
from etcd_dr.domain.layout import PIN_NAME
from etcd_dr.errors import (
    ForeignCluster,
    StoreMisconfigured,
    UsageError,
)
from scenarios.copied_cluster import CopiedCluster, running_cluster


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[CopiedCluster]:
    with running_cluster(tmp_path) as running:
        yield running


def pinned_stores(cluster: CopiedCluster, snapshot: str) -> list[str]:
    return [store for store in ("main", "offsite") if cluster.path(store, snapshot, PIN_NAME).exists()]


def keep_last(count: int) -> dict[str, int]:
    return {"keep_last": count, "min_restore_points": 1}


@pytest.mark.parametrize("flags", [(), ("--store", "offsite")])
def test_pin_and_unpin_apply_to_all_stores(cluster: CopiedCluster, flags: tuple[str, ...]) -> None:
    snapshot = cluster.save()

    assert cluster.snapshot("pin", snapshot, "--dry-run", *flags).status == 0
    assert pinned_stores(cluster, snapshot) == []
    assert cluster.snapshot("pin", snapshot, *flags).status == 0
    assert cluster.snapshot("unpin", snapshot, "--dry-run", *flags).status == 0
    assert pinned_stores(cluster, snapshot) == ["main", "offsite"]
    assert cluster.snapshot("unpin", snapshot, "--yes", *flags).status == 0
    assert pinned_stores(cluster, snapshot) == []


def test_pin_fails_but_protects_the_other_stores_if_one_is_unusable(cluster: CopiedCluster) -> None:
    snapshot = cluster.save()

    with cluster.unmounted("main"):
        result = cluster.snapshot("pin", snapshot, "-o", "json")

    assert result.status == StoreMisconfigured.exit_status
    assert [store["result"] for store in result.document["stores"]] == ["failed", "pinned"]
    assert pinned_stores(cluster, snapshot) == ["offsite"]


def test_unpin_can_be_completed_after_a_store_returns(cluster: CopiedCluster) -> None:
    snapshot = cluster.save()
    cluster.snapshot("pin", snapshot)

    with cluster.unmounted("offsite"):
        partial = cluster.snapshot("unpin", snapshot, "--yes")
    cluster.snapshot("unpin", snapshot, "--yes", "--store", "main")

    assert partial.status == StoreMisconfigured.exit_status
    assert "may still be pinned in offsite" in partial.out
    assert pinned_stores(cluster, snapshot) == []


def test_unpin_removes_a_pin_that_is_copied_back_between_two_deletions(
    cluster: CopiedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    snapshot = cluster.save()
    cluster.snapshot("pin", snapshot)
    delete = DirectoryObjectStore.delete

    def copy_back_then_delete(store: DirectoryObjectStore, key: str) -> None:
        if store.url().endswith("/offsite/"):
            shutil.copy(cluster.directory / "offsite" / key, cluster.directory / "main" / key)
        delete(store, key)

    monkeypatch.setattr(DirectoryObjectStore, "delete", copy_back_then_delete)

    result = cluster.snapshot("unpin", snapshot, "--yes")

    assert result.status == 0
    assert pinned_stores(cluster, snapshot) == []


def test_prune_applies_each_stores_policy_after_one_confirmation(cluster: CopiedCluster) -> None:
    oldest, middle, newest = (cluster.save() for _ in range(3))
    cluster.settings["retention"] = keep_last(1)
    cluster.settings["copies"][0]["retention"] = keep_last(2)

    assert cluster.snapshot("prune").status == UsageError.exit_status
    assert "remains in offsite" in cluster.snapshot("prune", "--dry-run").out
    result = cluster.snapshot("prune", "--yes", "-o", "json")

    assert cluster.ids("main") == {newest}
    assert cluster.ids("offsite") == {middle, newest}
    assert result.document["stores"][0]["remaining_copies"] == [
        {"id": oldest, "stores": []},
        {"id": middle, "stores": ["offsite"]},
    ]


@pytest.mark.parametrize(("flags", "counts"), [((), (1, 2)), (("--store", "offsite"), (2, 1))])
def test_keep_options_affect_one_store(cluster: CopiedCluster, flags: tuple[str, ...], counts: tuple[int, int]) -> None:
    cluster.save()
    cluster.save()
    cluster.settings["retention"] = keep_last(1)

    cluster.snapshot("prune", "--keep-last", 1, "--yes", *flags)

    assert (len(cluster.ids("main")), len(cluster.ids("offsite"))) == counts


@pytest.mark.parametrize("flags", [(), ("--store", "main")])
def test_a_pin_in_another_store_prevents_deletion(cluster: CopiedCluster, flags: tuple[str, ...]) -> None:
    pinned = cluster.save()
    cluster.save()
    cluster.settings["retention"] = keep_last(1)
    with cluster.unmounted("main"):
        cluster.snapshot("pin", pinned)

    pruned = cluster.snapshot("prune", "--yes", *flags)
    deleted = cluster.snapshot("delete", pinned, "--yes", *flags)

    assert pruned.status == 0
    assert deleted.status == UsageError.exit_status
    assert pinned in cluster.ids("main")


def test_prune_fails_but_continues_if_a_copy_belongs_to_another_cluster(cluster: CopiedCluster, tmp_path: Path) -> None:
    older = cluster.save()
    newer = cluster.save()
    cluster.settings["retention"] = keep_last(1)
    marker = tmp_path / "offsite/v1/prod/cluster.json"
    marker.write_text(json.dumps(json.loads(marker.read_text()) | {"etcd_cluster_ids": ["1234"]}))

    result = cluster.snapshot("prune", "--yes")

    assert result.status == ForeignCluster.exit_status
    assert cluster.ids("main") == {newer}
    assert cluster.ids("offsite") == {older, newer}


def test_a_deletion_is_neither_propagated_nor_undone(cluster: CopiedCluster) -> None:
    deleted = cluster.save()
    cluster.save()

    result = cluster.snapshot("delete", deleted, "--yes")
    cluster.save()
    cluster.snapshot("verify", deleted, "--repair")

    assert "offsite still holds the snapshot" in result.out
    assert cluster.ids("offsite") - cluster.ids("main") == {deleted}
    assert "--store offsite" in cluster.snapshot("delete", deleted, "--yes").err


def test_delete_reports_an_unusable_store_as_unknown(cluster: CopiedCluster) -> None:
    snapshot = cluster.save()

    with cluster.unmounted("offsite"):
        result = cluster.snapshot("delete", snapshot, "--force", "--yes", "-o", "json")

    assert [store["result"] for store in result.document["other_stores"]] == ["unknown"]
