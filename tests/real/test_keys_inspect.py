"""The read-only `keys` commands and their suggested commands, against a real etcd."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest

from builders.command_line import CommandLine
from real.etcd_command_line import long_timeout_command_line, long_timeout_environment
from real.peers.local_cluster import LocalCluster, to_base64
from scenarios.documented_json import differences, examples

pytestmark = pytest.mark.suite("integration")

MEMBERS = 1


def test_get_returns_the_same_fields_as_etcd(shared_cluster: LocalCluster, tmp_path: Path) -> None:
    cli = CommandLine(tmp_path, long_timeout_environment(shared_cluster))
    with shared_cluster.members[0].gateway(timeout_seconds=60) as etcd:
        revision = etcd.put_with_retries(b"/get/\xff", bytes(range(256)))
        etcd.put_with_retries(b"/get/\xff", b"newer")
        [expected] = etcd.call_with_retries("/v3/kv/range", {"key": to_base64(b"/get/\xff"), "revision": revision})[
            "kvs"
        ]

    [kv] = cli("keys", "get", r"/get/\xff", "--escaped", "--at-revision", revision, "-o", "json").document["kvs"]

    assert {field: str(kv[field]) for field in expected} == expected


def test_diff_does_not_compare_the_cluster_with_itself(shared_cluster: LocalCluster, tmp_path: Path) -> None:
    result = CommandLine(tmp_path, long_timeout_environment(shared_cluster))("keys", "diff", "--all")

    assert result.status == 64
    assert "--before-deletion" in result.err


def test_command_printed_by_list_deleted_restores_the_keys(shared_cluster: LocalCluster, tmp_path: Path) -> None:
    cli = long_timeout_command_line(shared_cluster, tmp_path)
    with shared_cluster.members[0].gateway(timeout_seconds=60) as etcd:
        etcd.put_with_retries(b"/app/it's \xff/1", b"one")
        revision = etcd.put_with_retries(b"/app/it's \xff/2", b"two")
        etcd.call_with_retries("/v3/kv/deleterange", {"key": to_base64(b"/app/"), "range_end": to_base64(b"/app0")})
    diff = ["keys", "diff", "--prefix", "/app/", "--at-revision", revision, "-o", "json"]
    assert cli(*diff).document["counts"]["deleted"] == 2

    listing = cli("keys", "list", "--prefix", "/app/", "--deleted")
    restore = cli(*shlex.split(listing.out.splitlines()[-1])[1:], "--yes")

    assert restore.status == 0, restore.err
    assert cli(*diff).document["counts"] == {"created": 0, "changed": 0, "deleted": 0, "unchanged": 2}
    assert cli("keys", "list", "--prefix", "/app/", "--deleted", "-o", "json").document["deleted"] == []


def test_before_deletion_skips_keys_that_a_restore_pruned(shared_cluster: LocalCluster, tmp_path: Path) -> None:
    cli = long_timeout_command_line(shared_cluster, tmp_path)
    with shared_cluster.members[0].gateway(timeout_seconds=60) as etcd:
        revision = etcd.put_with_retries(b"/pruned/old", b"old")
        etcd.call_with_retries("/v3/kv/deleterange", {"key": to_base64(b"/pruned/old")})
        etcd.put_with_retries(b"/pruned/new", b"new")
    selection = ["--prefix", "/pruned/", "--before-deletion"]
    assert cli("keys", "restore", *selection, "--prune", "--yes").status == 0

    document = cli("keys", "diff", *selection, "-o", "json").document

    assert document["before"]["revision"] == revision
    assert document["differences"] == []


def test_json_output_of_restore_and_undo_has_the_documented_keys(shared_cluster: LocalCluster, tmp_path: Path) -> None:
    cli = long_timeout_command_line(shared_cluster, tmp_path)
    with shared_cluster.members[0].gateway(timeout_seconds=60) as etcd:
        etcd.put_with_retries(b"/json/1", b"old")
        etcd.call_with_retries("/v3/kv/deleterange", {"key": to_base64(b"/json/1")})
        etcd.put_with_retries(b"/json/1", b"new")
    flags = ["--overwrite", "--show-values", "--yes", "-o", "json"]

    restore = cli("keys", "restore", "--prefix", "/json/", "--before-deletion", *flags).document
    undo = cli("keys", "undo", restore["undo"]["id"], *flags).document
    listing = cli("keys", "undo", "-o", "json").document

    assert list(differences(examples()["keys restore"], restore)) == []
    assert list(differences(examples()["keys undo"], undo)) == []
    assert list(differences(examples()["keys undo without an ID"], listing)) == []
