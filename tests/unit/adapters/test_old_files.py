"""Tests the script that lists and deletes old data, on a local shell."""

from __future__ import annotations

import fcntl
from dataclasses import replace
from pathlib import Path

import pytest

from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.local_copies import find_local_copies
from etcd_dr.adapters.nodes.old_files import list_old_files, remove_old_files
from etcd_dr.adapters.nodes.shell import LocalShell, NodeSession
from etcd_dr.domain.nodes.etcd import LaunchConfig
from etcd_dr.domain.nodes.old_files import OldKind
from etcd_dr.errors import NodeFault


@pytest.fixture
def session() -> NodeSession:
    return NodeSession.start(LocalShell("cp1", location="here", cancellation=CancellationSwitch()), deadline=600)


@pytest.fixture
def launch(tmp_path: Path) -> LaunchConfig:
    (tmp_path / "my etcd").mkdir()
    return LaunchConfig(member_name="cp1", data_dir=str(tmp_path / "my etcd"), peer_urls=(), client_urls=())


@pytest.fixture
def old(tmp_path: Path) -> Path:
    create(tmp_path, "my etcd.etcd-dr-r1/member/snap/db", "my etcd.etcd-dr-r1/member/wal/0.wal")
    return tmp_path / "my etcd.etcd-dr-r1"


def create(directory: Path, *names: str) -> None:
    for name in names:
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(name)


def test_lists_only_the_names_that_a_recovery_creates(
    session: NodeSession, launch: LaunchConfig, tmp_path: Path
) -> None:
    create(
        tmp_path,
        "my etcd/member/snap/db",
        "my etcd/member.etcd-dr-r1-abandoned-2/snap/db",
        "my etcd/.etcd-dr-r2.partial-fetched/part-1",
        "my etcd.etcd-dr-r3/member/wal/0.tmp",
        "my etcd.etcd-dr-r4.bak/member/snap/db",
        "my etcd.etcd-dr-r5",
        "my etcd.old/member/snap/db",
    )

    listed = list_old_files(session, launch, ())

    assert {(files.recovery_id, files.kind, files.is_blank) for files in listed} == {
        ("r1", OldKind.ABANDONED_DATA, False),
        ("r2", OldKind.WORKING_COPY, False),
        ("r3", OldKind.DATA, True),
    }


def test_a_separate_wal_directory_belongs_to_its_data(session: NodeSession, launch: LaunchConfig, old: Path) -> None:
    create(old.parent, "wal/1.wal", "wal.etcd-dr-r1/0.wal")
    launch = replace(launch, wal_dir=str(old.parent / "wal"))

    [files] = list_old_files(session, launch, ())
    remove_old_files(session, launch, files)

    assert {path.name for path in old.parent.iterdir()} == {"my etcd", "wal"}


@pytest.mark.parametrize(
    ("link", "target", "obstacle"),
    [
        ("my etcd/member", "my etcd.etcd-dr-r1/member", "configured"),
        ("my etcd.etcd-dr-r1/member/other", "my etcd", "symbolic link"),
    ],
)
def test_checks_the_links_again_before_deleting(
    session: NodeSession, launch: LaunchConfig, old: Path, link: str, target: str, obstacle: str
) -> None:
    [files] = list_old_files(session, launch, ())
    (old.parent / link).symlink_to(old.parent / target)

    with pytest.raises(NodeFault, match=obstacle):
        remove_old_files(session, launch, files)

    assert obstacle in list_old_files(session, launch, ())[0].obstacle
    assert (old / "member/snap/db").exists()


def test_a_link_with_the_name_of_old_data_is_not_followed(
    session: NodeSession, launch: LaunchConfig, old: Path
) -> None:
    old.rename(old.with_name("precious"))
    old.symlink_to(old.with_name("precious"))

    [files] = list_old_files(session, launch, ())

    with pytest.raises(NodeFault, match="symbolic link"):
        remove_old_files(session, launch, files)


def test_keeps_a_database_that_is_in_use(session: NodeSession, launch: LaunchConfig, old: Path) -> None:
    [files] = list_old_files(session, launch, ())

    with (old / "member/snap/db").open() as database:
        fcntl.flock(database, fcntl.LOCK_EX)
        with pytest.raises(NodeFault, match="has it open"):
            remove_old_files(session, launch, files)


def test_keeps_a_directory_with_a_file_of_the_user(session: NodeSession, launch: LaunchConfig, old: Path) -> None:
    create(old, "member/snap/db.backup")

    [files] = list_old_files(session, launch, ())

    assert "db.backup" in files.obstacle


def test_rejects_a_path_that_no_recovery_has_created(session: NodeSession, launch: LaunchConfig, old: Path) -> None:
    [files] = list_old_files(session, launch, ())

    with pytest.raises(NodeFault, match="not created by a recovery"):
        remove_old_files(session, launch, replace(files, paths=(str(old / "member"),)))


def test_classifies_the_local_copies(tmp_path: Path) -> None:
    work = tmp_path / "r1/work"
    create(work, "copies/cp1.tar.age", "copies/.part", "source/snapshot.db", "built/cp1/db", "notes.txt")
    (work / "copies/cp2").symlink_to(work / "built")

    listed = {copy.path.name: copy.as_old_files() for copy in find_local_copies(tmp_path)}

    assert {name for name, files in listed.items() if files.obstacle} == {"notes.txt", "cp2"}
    assert {name for name, files in listed.items() if files.kind is OldKind.DATA} == {
        "cp1.tar.age",
        "cp2",
        "snapshot.db",
    }
