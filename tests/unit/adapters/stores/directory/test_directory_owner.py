"""Tests that a directory stays usable for its owner after root has written to it."""

from __future__ import annotations

import errno
import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from etcd_dr.adapters.context import SystemClock, SystemTokens
from etcd_dr.adapters.journal import DirectoryJournal, LocalWorkDirectories
from etcd_dr.adapters.stores.directory import DirectoryObjectStore
from etcd_dr.adapters.stores.mount_guard import MountGuard
from etcd_dr.errors import StoreDenied
from etcd_dr.hints import hint_commands

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="changing the owner of a file requires root")
SERVICE = 54321
KEY = "v1/prod/snapshots/a/manifest.json"
RECOVERY_ID = "20260820T030000Z-9f2c41d07b6a"


@pytest.fixture
def root() -> Iterator[Path]:
    """A directory of the service account. Unlike `tmp_path`, it is not inside a private directory."""
    with tempfile.TemporaryDirectory(dir="/tmp") as directory:
        os.chown(directory, SERVICE, SERVICE)
        yield Path(directory)


@contextmanager
def as_service() -> Iterator[None]:
    os.setegid(SERVICE)
    os.seteuid(SERVICE)
    try:
        yield
    finally:
        os.seteuid(0)
        os.setegid(0)


def open_store(path: Path, prefix: str = "") -> DirectoryObjectStore:
    return DirectoryObjectStore(path, clock=SystemClock(), tokens=SystemTokens(), prefix=prefix)


def owners(root: Path) -> set[int]:
    return {path.lstat().st_uid for path in root.rglob("*")}


def create_as_root(root: Path, key: str) -> None:
    """Write an object in the way of an earlier release."""
    for folder in reversed(Path(key).parents[:-1]):
        (root / folder).mkdir(mode=0o700, exist_ok=True)
    (root / key).touch(mode=0o600)


def forbid(monkeypatch: pytest.MonkeyPatch, *calls: str) -> None:
    def fail(*_: object) -> None:
        raise OSError(errno.EPERM, os.strerror(errno.EPERM))

    for call in calls:
        monkeypatch.setattr(os, call, fail)


def assert_usable_by_service(root: Path) -> None:
    with as_service():
        store = open_store(root)
        assert KEY in [entry.key for entry in store.list("")]
        store.get(KEY, limit_bytes=10)
        store.put(f"{KEY}.new", b"", if_absent=True)
        store.delete(KEY)


@pytest.mark.parametrize("prefix", ["", "a/b"])
def test_root_creates_everything_for_the_owner(root: Path, prefix: str) -> None:
    store = open_store(root, prefix)
    key = f"{prefix}/{KEY}".lstrip("/")

    store.put(key, b"{}", if_absent=True)
    store.put(key, b"{}", if_absent=False)
    unfinished = store.begin_upload(f"{key}.part")

    assert owners(root) == {SERVICE}
    assert {path.stat().st_mode & 0o777 for path in root.rglob("*")} == {0o600, 0o700}
    unfinished.abort()


def test_owner_of_the_backups_counts_on_a_volume_of_root(root: Path) -> None:
    os.chown(root, 0, SERVICE)
    root.chmod(0o2770)
    with as_service():
        open_store(root).put("v1/prod/cluster.json", b"{}", if_absent=True)

    open_store(root).put(KEY, b"{}", if_absent=True)

    assert owners(root) == {SERVICE}
    assert root.stat().st_uid == 0


def test_acl_replaces_a_forbidden_chown(root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    forbid(monkeypatch, "fchown")

    try:
        open_store(root).put(KEY, b"{}", if_absent=True)
    except StoreDenied:
        pytest.skip("the temporary directory does not support ACLs")

    assert not (root / KEY).stat().st_mode & 0o007
    assert_usable_by_service(root)


def test_root_writes_nothing_that_would_lock_the_owner_out(root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    forbid(monkeypatch, "fchown", "setxattr")

    with pytest.raises(StoreDenied, match=str(SERVICE)):
        open_store(root).put(KEY, b"{}", if_absent=True)

    assert not list(root.iterdir())


@pytest.mark.parametrize("is_shared", [True, False], ids=["directory for everyone", "root has backups there"])
def test_backups_of_a_restricted_root_continue(root: Path, monkeypatch: pytest.MonkeyPatch, is_shared: bool) -> None:
    forbid(monkeypatch, "fchown", "setxattr")
    if is_shared:
        root.chmod(0o777)
    else:
        create_as_root(root, "v1/prod/cluster.json")

    open_store(root).put(KEY, b"{}", if_absent=True)

    assert (root / KEY).exists()


def test_root_repairs_what_it_has_left_earlier_and_nothing_else(root: Path) -> None:
    for key in (KEY, ".uploads/v1/prod/x~1", "unrelated/file"):
        create_as_root(root, key)

    open_store(root).put("v1/prod/cluster.json", b"{}", if_absent=True)

    assert owners(root / "v1") == owners(root / ".uploads") == {SERVICE}
    assert owners(root / "unrelated") == {0}


def test_repair_follows_no_links(root: Path, tmp_path: Path) -> None:
    create_as_root(root, KEY)
    create_as_root(tmp_path, "secret/key")
    create_as_root(root, "linked")
    (root / "v1/directory").symlink_to(tmp_path / "secret")
    (root / "v1/file").symlink_to(tmp_path / "secret/key")
    (root / "v1/hard").hardlink_to(root / "linked")
    (root / ".uploads").mkdir()
    (root / ".uploads/v1").symlink_to(tmp_path / "secret")

    open_store(root).guarantees()

    assert (root / KEY).stat().st_uid == SERVICE
    assert owners(tmp_path) == {0}
    assert (root / "linked").stat().st_uid == 0


@pytest.mark.parametrize("leftover", [KEY, ".uploads/x"])
def test_owner_gets_the_command_that_repairs_the_store(root: Path, leftover: str) -> None:
    create_as_root(root, leftover)

    with as_service(), pytest.raises(StoreDenied) as raised:
        open_store(root).put(KEY, b"{}", if_absent=True)

    assert hint_commands(raised.value.next_step) == [f"sudo chown -R -h --from=0 {SERVICE}:{SERVICE} {root}/"]


def test_owner_of_a_state_directory_gets_the_journal_but_not_the_data(root: Path) -> None:
    recoveries = root / "prod/recoveries"

    with LocalWorkDirectories(recoveries).acquire(RECOVERY_ID) as work:
        DirectoryJournal(recoveries).put_report(RECOVERY_ID, "report.json", b"{}")

    assert work.directory.stat().st_uid == 0
    with as_service():
        assert (recoveries / RECOVERY_ID / "report.json").read_bytes() == b"{}"


def test_record_of_a_mount_belongs_to_the_owner_of_the_home(root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("STATE_DIRECTORY", str(root / "state"))

    MountGuard(root, "").remember_across_restarts()

    assert owners(root) == {SERVICE}
