"""The checks that keep `keys restore` and `keys undo` from changing more than the user intends."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from pathlib import Path

import pytest

from builders.command_line import CommandLine
from real.etcd_command_line import assert_fails_with, command_line
from real.key_application import Application, numbered_keys, printed_commands
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import LocalCluster

pytestmark = pytest.mark.suite("integration")

MEMBERS = 1
TENANT = dict.fromkeys([b"namespaces/default", b"namespaces/kube-system", b"pods/shop/web"], b"k8s\0old")


@pytest.fixture
def app(shared_cluster: LocalCluster) -> Application:
    return Application(shared_cluster)


@pytest.fixture
def cli(shared_cluster: LocalCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> CommandLine:
    monkeypatch.setattr("etcd_dr.workflows.keys.kubernetes_guard.MIN_QUIET_PERIOD", timedelta(0))
    return command_line(shared_cluster, tmp_path)


def compact(cluster: LocalCluster, revision: int) -> None:
    with cluster.members[0].gateway(timeout_seconds=60) as gateway:
        gateway.call("/v3/kv/compaction", {"revision": revision})


def run_without_recording_the_result(cli: CommandLine, *arguments: object) -> None:
    assert cli(*arguments).status == 0
    [outcome] = Path(cli.store).rglob("finished.json")
    outcome.unlink()


def test_a_new_deletion_is_not_restored_from_the_source_of_an_old_run(app: Application, cli: CommandLine) -> None:
    app.put({b"a": b"old"})
    app.delete()
    restore = (*app.restore, "--before-deletion", "--yes")
    run_without_recording_the_result(cli, *restore)
    app.put({b"a": b"new"})
    app.delete()

    rejected = cli(*restore)

    assert rejected.status == 64
    assert app.read() == {}
    assert cli(*printed_commands(rejected.err, "list")[0]).status == 0
    assert cli(*printed_commands(rejected.err, "restore")[0], "--yes").status == 0
    assert app.read() == {b"a": b"old"}


def test_an_exact_source_is_resumed_after_a_new_deletion(app: Application, cli: CommandLine) -> None:
    restore = (*app.restore, "--at-revision", app.put({b"a": b"old"}), "--yes")
    app.delete()
    run_without_recording_the_result(cli, *restore)
    app.delete()

    assert cli(*restore).status == 0
    assert app.read() == {b"a": b"old"}


def test_warns_if_a_resumed_run_discards_later_writes(app: Application, cli: CommandLine) -> None:
    app.damage()
    restore = (*app.restore, "--before-deletion", "--overwrite", "--prune")
    run_without_recording_the_result(cli, *restore, "--yes")
    app.put({b"later": b"1"})

    assert "discards later writes to 1 key" in cli(*restore, "--dry-run", "--quiet").err


def test_requires_a_review_before_pruning_to_a_state_long_before_the_requested_time(
    app: Application, cli: CommandLine, shared_cluster: LocalCluster, stock_tools: StockTools, tmp_path: Path
) -> None:
    app.put({b"a": b"1"})
    snapshot = stock_tools.save_snapshot(shared_cluster, tmp_path / "old.db")
    assert cli("snapshot", "import", snapshot, "--cluster", "prod", "--taken-at", "2025-01-01T03:00:00Z").status == 0
    app.put({b"b": b"1"})
    preview = (*app.restore, "--dry-run", "--quiet", "--at")

    assert "also discards" in cli(*preview, "2025-01-01T10:00:00Z", "--prune").err
    assert "also discards" not in cli(*preview, "2025-01-01T03:00:05Z", "--prune").err
    assert "also discards" not in cli(*preview, "2025-01-01T10:00:00Z").err

    rejected = cli(*app.restore, "--at", "2025-01-01T10:00:00Z", "--prune", "--yes")

    assert rejected.status == 64
    assert app.read() == {b"a": b"1", b"b": b"1"}
    assert cli(*printed_commands(rejected.err, "restore")[0], "--yes").status == 0
    assert app.read() == {b"a": b"1"}


def test_deletes_the_keys_of_a_similar_prefix_only_after_a_prompt(app: Application, cli: CommandLine) -> None:
    revision = app.put({b"app/a": b"1"})
    app.put({b"apple/a": b"1"})
    restore = (
        "keys",
        "restore",
        "--at-revision",
        revision,
        "--prune",
        "--prefix",
        f"{app.prefix}app",
        "--cluster=prod",
    )

    assert cli(*restore, "--yes").status == 64
    assert app.read() == {b"app/a": b"1", b"apple/a": b"1"}
    assert cli(*restore, stdin="prod\n").status == 0
    assert app.read() == {b"app/a": b"1"}


def test_reports_prefixes_that_match_other_data(app: Application, cli: CommandLine) -> None:
    revision = app.put({b"app/a": b"1"})
    app.put({b"apple/a": b"1", b"apple/b": b"1"})
    preview = ("keys", "restore", "--at-revision", revision, "--prune", "--dry-run", "--prefix")

    assert f"such as {app.prefix}apple/a" in cli(*preview, f"{app.prefix}app").err
    assert "warning" not in cli(*preview, f"{app.prefix}app/").err
    assert "already contains data" in cli(*preview, f"{app.prefix}app/", "--to-prefix", f"{app.prefix}apple/").err
    assert cli(*preview, f"{app.prefix}app/", "--to-prefix", "/copy").status == 64


@pytest.mark.parametrize("is_compacted", [False, True])
def test_undo_of_a_rollback_does_not_mix_two_states_by_default(
    app: Application, cli: CommandLine, shared_cluster: LocalCluster, is_compacted: bool
) -> None:
    confirmed = ("--yes", "--quiet-period", "1s")
    revision = app.put(TENANT)
    app.put({b"pods/shop/web": b"k8s\0new"})
    before_rollback = app.read()
    rollback = cli(*app.restore, "--at-revision", revision, "--roll-back-kubernetes", *confirmed)
    [undo] = printed_commands(rollback.out, "undo")
    assert cli(*undo, "--dry-run").status == 0
    later = {b"pods/shop/later": b"k8s\0new"}
    revision = app.put(later)
    if is_compacted:
        compact(shared_cluster, revision)

    rejected = cli(*undo, *confirmed)

    assert rejected.status == 64
    assert app.read() == TENANT | later
    suggested = [*undo, "--overwrite"] if is_compacted else printed_commands(rejected.err, "restore")[0]
    assert cli(*suggested, *confirmed).status == 0
    assert app.read() == before_rollback | (later if is_compacted else {})


def test_a_rollback_of_the_root_prefix_does_not_change_plain_data(
    fresh_cluster: Callable[..., LocalCluster], tmp_path: Path
) -> None:
    cluster = fresh_cluster(size=1)
    app = Application(cluster)
    app.prefix = "/"
    restore = ("keys", "restore", "--prefix", "/", "--at-revision", app.put(TENANT), "--roll-back-kubernetes")
    app.put({b"apisix/routes/1": b"{}"})

    rejected = command_line(cluster, tmp_path)(*restore, "--yes", "-o", "json")

    assert_fails_with(rejected, status=64, code="keys.kubernetes_data")
    assert b"apisix/routes/1" in app.read()


@pytest.mark.suite("snapshots")
def test_a_restore_that_exceeds_the_quota_leaves_the_cluster_writable(
    fresh_cluster: Callable[..., LocalCluster], tmp_path: Path
) -> None:
    # Without batching, etcd reports the database size immediately.
    cluster = fresh_cluster(size=1, flags=("--quota-backend-bytes=8000000", "--backend-batch-limit=1"))
    app = Application(cluster)
    app.put(numbered_keys(45, b"x" * 100_000))
    app.delete()

    rejected = command_line(cluster, tmp_path)(*app.restore, "--before-deletion", "--yes", "-o", "json")

    assert rejected.error["context"]["reason"] == "no-space"
    app.put({b"other": b"1"})
    assert app.read() == {b"other": b"1"}
