"""Tests of `snapshot save`, `import` and `sign` in a cluster that has copies."""

from __future__ import annotations

import json
import shlex
import shutil
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from etcd_dr.adapters.stores.directory import DirectoryObjectStore
from etcd_dr.errors import (
    Cancelled,
    ForeignCluster,
    StoreMisconfigured,
)
from etcd_dr.ports.object_store import Upload
from fakes.backup_files import snapshot_bytes
from fakes.signers import SigningUser
from scenarios.copied_cluster import CopiedCluster, running_cluster


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[CopiedCluster]:
    with running_cluster(tmp_path) as running:
        yield running


def test_save_catches_up_on_snapshots_that_were_not_copied(cluster: CopiedCluster) -> None:
    older = cluster.save("--no-copy")
    assert cluster.ids("offsite") == set()

    result = cluster.snapshot("save")

    assert "copied 2 snapshots" in result.out
    assert cluster.ids("offsite") == cluster.ids("main") > {older}


def test_a_failed_copy_is_a_warning_with_a_command_that_catches_up(cluster: CopiedCluster) -> None:
    with cluster.unmounted("offsite"):
        result = cluster.snapshot("save", "-o", "json")

    assert result.status == 0
    assert {store["store"]: store["is_complete"] for store in result.document["stores"]} == {
        "main": True,
        "offsite": False,
    }
    assert (
        cluster.cli("--config", cluster.directory / "config.yaml", *shlex.split(result.err.splitlines()[-1])[1:]).status
        == 0
    )
    assert cluster.ids("offsite") == {result.document["snapshot"]["id"]}


def test_saves_to_a_copy_while_the_main_store_is_unusable_and_copies_back_later(cluster: CopiedCluster) -> None:
    with cluster.unmounted("main"):
        result = cluster.snapshot("save")
    [during_outage] = cluster.ids("offsite")

    later = cluster.save()

    assert result.status == 0
    assert "warning: cannot save the snapshot to main" in result.err
    assert cluster.ids("main") == cluster.ids("offsite") == {during_outage, later}


def test_save_fails_if_all_stores_are_unusable(cluster: CopiedCluster) -> None:
    with cluster.unmounted("main"), cluster.unmounted("offsite"):
        result = cluster.snapshot("save")

    assert result.status == StoreMisconfigured.exit_status
    assert result.out == ""


def test_save_does_not_bypass_the_ownership_check_through_a_copy(cluster: CopiedCluster, tmp_path: Path) -> None:
    shutil.rmtree(cluster.path("main", cluster.save("--no-copy")))
    marker = tmp_path / "main/v1/prod/cluster.json"
    marker.write_text(json.dumps(json.loads(marker.read_text()) | {"etcd_cluster_ids": ["1234"]}))

    result = cluster.snapshot("save", "-o", "json")

    assert result.error["code"] == ForeignCluster.code
    assert cluster.ids("offsite") == set()


def test_copies_are_uploaded_concurrently_after_the_commit(
    cluster: CopiedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster.settings["copies"].append({"store": "spare"})
    both_uploading = threading.Barrier(2, timeout=30)
    begin_upload = DirectoryObjectStore.begin_upload

    def wait_for_other_copy(store: DirectoryObjectStore, key: str) -> Upload:
        if key.endswith("/data") and not store.url().endswith("/main/"):
            assert cluster.ids("main")
            both_uploading.wait()
        return begin_upload(store, key)

    monkeypatch.setattr(DirectoryObjectStore, "begin_upload", wait_for_other_copy)

    snapshot = cluster.save()

    assert cluster.ids("offsite") == cluster.ids("spare") == {snapshot}


def test_an_interrupted_copy_still_reports_the_stored_snapshot(
    cluster: CopiedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    begin_upload = DirectoryObjectStore.begin_upload

    def interrupt_copy(store: DirectoryObjectStore, key: str) -> Upload:
        if store.url().endswith("/offsite/"):
            raise Cancelled("the operation was canceled (SIGTERM)")
        return begin_upload(store, key)

    monkeypatch.setattr(DirectoryObjectStore, "begin_upload", interrupt_copy)

    result = cluster.snapshot("save")

    [snapshot] = cluster.ids("main")
    assert result.status == Cancelled.exit_status
    assert snapshot in result.out
    assert "No snapshot was stored" not in result.err


def test_save_to_a_file_or_a_selected_store_copies_nothing(cluster: CopiedCluster, tmp_path: Path) -> None:
    cluster.save(str(tmp_path / "etcd.db"))
    result = cluster.snapshot("save", "--store", "offsite", "-o", "json")

    assert "stores" not in result.document
    assert cluster.ids("main") == set()
    assert len(cluster.ids("offsite")) == 1


@pytest.mark.parametrize(("flags", "copies"), [((), 1), (("--no-copy",), 0)])
def test_import_copies_the_snapshot(
    cluster: CopiedCluster, tmp_path: Path, flags: tuple[str, ...], copies: int
) -> None:
    (tmp_path / "old.db").write_bytes(snapshot_bytes())

    result = cluster.snapshot("import", tmp_path / "old.db", "--taken-at", "2026-01-01", *flags)

    assert result.status == 0
    assert len(cluster.ids("offsite")) == copies


def test_sign_reaches_the_copies_but_does_not_sign_unreviewed_snapshots(cluster: CopiedCluster, tmp_path: Path) -> None:
    shared = cluster.save()
    only_offsite = cluster.save("--store", "offsite")
    alice = SigningUser(tmp_path, "alice")
    cluster.config["trust"] = {"signers": [alice.public_key_line], "signing_key": str(alice.key_file)}

    result = cluster.snapshot("sign", "--all", "--yes")

    assert result.status == 0
    assert cluster.path("offsite", shared, "vouched.json").exists()
    assert not cluster.path("offsite", only_offsite, "vouched.json").exists()
    assert "etcd-dr snapshot sign --all --store offsite" in result.err
