"""For any tree of backups in any container, the result is the newest intact backup, or a refusal that names it."""

from __future__ import annotations

from pathlib import Path
from random import Random
from urllib.parse import unquote

import pytest

from builders.command_line import CommandLine
from etcd_dr import boltdb
from real.backup_trees import KEYS_PER_DAY, Day, Tree, generate_tree, pack, record_history
from real.peers.local_cluster import EtcdBinaries
from real.peers.s3_server import ADMIN
from real.peers.weed import WeedS3
from real.store_settings import key_files

ROUNDS = 300
ROUNDS_IN_THE_GATE = 10


@pytest.fixture(scope="module")
def histories() -> dict[Path, list[Day]]:
    """The recorded history of each etcd program."""
    return {}


@pytest.fixture
def history(histories: dict[Path, list[Day]], etcd_binaries: EtcdBinaries, tmp_path: Path) -> list[Day]:
    if etcd_binaries.etcd not in histories:
        (tmp_path / "cluster").mkdir()
        histories[etcd_binaries.etcd] = record_history(tmp_path / "cluster", etcd_binaries)
    return histories[etcd_binaries.etcd]


@pytest.fixture(scope="module")
def bucket(s3_server: WeedS3) -> str:
    return s3_server.make_bucket("backup-search")


def upload(tree: Tree, server: WeedS3, bucket: str, directory: Path) -> str:
    for name, (body, _) in tree.files.items():
        server.client().put_object(Bucket=bucket, Key=f"{directory.name}/{name}", Body=body)
    settings = {"endpoint": server.endpoint, "region": "us-east-1", **key_files(directory, ADMIN)}
    return f"s3://{bucket}/{directory.name}?" + "&".join(f"{name}={value}" for name, value in settings.items())


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(seed, marks=pytest.mark.suite("integration" if seed < ROUNDS_IN_THE_GATE else "snapshots"))
        for seed in range(ROUNDS)
    ],
)
def test_newest_intact_backup_is_used_or_named(
    seed: int, history: list[Day], etcd_binaries: EtcdBinaries, s3_server: WeedS3, bucket: str, tmp_path: Path
) -> None:
    random = Random(seed)
    tree = generate_tree(random, history)
    is_remote = tree.packing == "bucket"
    source = upload(tree, s3_server, bucket, tmp_path) if is_remote else pack(tree, random, history, tmp_path)
    cli = CommandLine(tmp_path, {"PATH": str(etcd_binaries.etcd.parent)})

    result = cli("snapshot", "download", source, "--to", tmp_path / "out.db")

    output = unquote(result.out + result.err)
    report = f"{tree}\n{output}"
    newer = [backup for backup in tree.backups if backup.day > tree.newest.day]
    hidden = [backup for backup in tree.backups if backup.state == "hidden"]
    if result.status:
        assert not all(map(tree.is_known_older, hidden)), f"needless refusal: {report}"
        assert tree.newest.path in output, f"the newest intact backup is not offered: {report}"
    else:
        status = boltdb.examine(tmp_path / "out.db").status
        assert status is not None
        assert status.live_key_count == (tree.newest.day + 1) * KEYS_PER_DAY, f"older data: {report}"
        assert not any(backup in hidden for backup in newer), f"a newer backup may be usable: {report}"
    assert all(backup.path in output for backup in newer), f"a newer backup is not named: {report}"
