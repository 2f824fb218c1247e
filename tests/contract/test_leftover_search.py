"""The search for leftover data, with the real scripts on a directory tree that simulates a node."""

from __future__ import annotations

import fcntl
import os
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.nodes.leftover_search import BACKUP_LOCATIONS, search_leftovers
from etcd_dr.adapters.nodes.shell import LocalShell, NodeSession
from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.nodes.leftover_data import LeftoverSearch
from etcd_dr.domain.nodes.report import NodeReport
from fakes.etcd_database import EtcdDatabase

DATABASE = EtcdDatabase.with_keys(9).to_bytes()
REVISION = 10


def write(root: Path, path: str, body: bytes = DATABASE, *, hours_ago: int = 0) -> Path:
    file = root / path
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_bytes(body)
    written_at = (datetime.now(UTC) - timedelta(hours=hours_ago)).timestamp()
    os.utime(file, (written_at, written_at))
    return file


def search(root: Path, *, cluster_age_hours: int | None = None, path_variable: str = "") -> LeftoverSearch:
    """Search a node whose member has data of the given age, or has none."""
    data = DataState.empty(str(root / "srv/etcd"), exists=True)
    if cluster_age_hours is not None:
        write(root, "srv/etcd/member/snap/db")
        created_at = datetime.now(UTC) - timedelta(hours=cluster_age_hours)
        data = DataState(
            data.directory,
            True,
            has_wal=True,
            database_bytes=len(DATABASE),
            created_at=created_at,
            cluster_id=None,
            member_id=None,
        )
    program = ("env", f"PATH={path_variable or os.environ['PATH']}", "sh")
    shell = LocalShell("cp1", location="here", cancellation=CancellationSwitch(), program=program)
    return search_leftovers(
        NodeSession.start(shell, deadline=60),
        NodeReport("cp1", data=data, addresses=None),
        locations=[f"{root}{pattern}" for pattern in BACKUP_LOCATIONS],
        needs_source=cluster_age_hours is None,
    )


def paths(result: LeftoverSearch, root: Path) -> set[str]:
    return {os.path.relpath(leftover.path, root) for leftover in result.leftovers}


@pytest.fixture(autouse=True)
def _allow_a_slow_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("etcd_dr.adapters.nodes.leftover_search._MAX_LISTING_SECONDS", 50)
    monkeypatch.setattr("etcd_dr.adapters.nodes.leftover_search._UNTRUSTED_DIRECTORIES", ())


@pytest.mark.parametrize(
    "database",
    [
        "srv/etcd/member.bak/snap/db",
        "srv/etcd/my old member/snap/db",
        "srv/etcd/.member/snap/db",
        "srv/etcd/before-upgrade",
        "srv/etcd/member/snap/db.bak",
        "srv/etcd.bak/member/snap/db",
        "srv/etcd-old/etcd/member/snap/db",
        "srv/etcd_backup/snapshot.db",
        "srv/etcdbak/member/snap/db",
        "srv/old-etcd/member/snap/db",
        "var/lib/etcd/member/snap/db",
        "etc/kubernetes/tmp/kubeadm-backup-etcd-2026-01-01-10-00-00/etcd/member/snap/db",
        "var/backups/etcd-2026-01-01_10:00:00/snapshot.db",
        "root/snapshot.db",
    ],
)
def test_finds_data_in_a_usual_location(tmp_path: Path, database: str) -> None:
    write(tmp_path, database)

    [leftover] = search(tmp_path).leftovers

    assert leftover.path == str(tmp_path / database.removesuffix("/snap/db"))
    assert leftover.size_bytes == len(DATABASE)
    assert leftover.outline is not None
    assert leftover.outline.revision == REVISION


@pytest.mark.parametrize(
    ("path", "body"),
    [
        pytest.param("root/notes.db", b"SQLite format 3\0" * 999, id="not an etcd database"),
        pytest.param("root/etcd-v3.5.30-linux-amd64.tar.gz", DATABASE, id="release of etcd"),
        pytest.param("srv/etcd-events/member/snap/db", DATABASE, id="cluster for events"),
        pytest.param("srv/etcd.etcd-dr-r1.partial-staged/member/snap/db", DATABASE, id="staged by a recovery"),
        pytest.param("srv/etcd/member/snap/db.tmp.123", DATABASE, id="unfinished defragmentation"),
        pytest.param("srv/etcd/member.bak/snap/db", EtcdDatabase.with_keys(0).to_bytes(), id="no keys"),
        pytest.param("srv/etcd/\x1b[2J.db", DATABASE, id="escape sequence in the name"),
    ],
)
def test_skips_a_file_that_cannot_be_offered(tmp_path: Path, path: str, body: bytes) -> None:
    write(tmp_path, path, body)

    result = search(tmp_path)

    assert result.leftovers == ()
    assert result.is_complete


def test_skips_the_database_of_another_running_etcd(tmp_path: Path) -> None:
    with write(tmp_path, "srv/etcd-2/member/snap/db").open() as database:
        fcntl.flock(database, fcntl.LOCK_EX)

        assert search(tmp_path).leftovers == ()


def test_offers_the_snapshot_of_kubespray_instead_of_its_copy_without_keys(tmp_path: Path) -> None:
    write(tmp_path, "var/backups/etcd-1/snapshot.db")
    write(tmp_path, "var/backups/etcd-1/member/snap/db", bytes(8192))

    assert paths(search(tmp_path), tmp_path) == {"var/backups/etcd-1/snapshot.db"}


def test_keeps_a_damaged_directory_and_an_unread_archive(tmp_path: Path) -> None:
    write(tmp_path, "srv/etcd/member.bak/snap/db", bytes(8192))
    write(tmp_path, "backup/etcd.tar.gz", bytes(8192))

    directory, archive = search(tmp_path).leftovers

    assert directory.damage
    assert (archive.outline, archive.damage) == (None, "")


def test_reads_no_database_if_all_backups_are_newer_than_the_cluster(tmp_path: Path) -> None:
    write(tmp_path, "etc/kubernetes/tmp/kubeadm-backup-etcd-1/etcd/member/snap/db", hours_ago=1)

    result = search(tmp_path, cluster_age_hours=5)

    assert result.current is None
    assert [leftover.outline for leftover in result.leftovers] == [None]


def test_backups_of_the_new_cluster_do_not_hide_the_last_backup_of_the_old_one(tmp_path: Path) -> None:
    for hours_ago in range(1, 50, 2):
        write(tmp_path, f"var/backups/etcd/snapshot-{hours_ago}.db", hours_ago=hours_ago)

    result = search(tmp_path, cluster_age_hours=20)

    assert [Path(leftover.path).name for leftover in result.leftovers if leftover.outline] == ["snapshot-21.db"]
    assert len(result.leftovers) == 4


def test_location_that_hangs_makes_the_search_incomplete(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("etcd_dr.adapters.nodes.leftover_search._MAX_LISTING_SECONDS", 1)
    write(tmp_path, "bin/stat", b"#!/bin/sh\nexec sleep 600\n").chmod(0o755)

    result = search(tmp_path, path_variable=f"{tmp_path / 'bin'}:{os.environ['PATH']}")

    assert not result.is_complete
    assert "no response" in result.problem
