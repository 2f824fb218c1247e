"""Tests the directory store with symlinks, pipes, missing mounts, limited file systems and concurrent access."""

from __future__ import annotations

import errno
import os
import resource
import stat
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from etcd_dr.adapters.context import SystemClock, SystemTokens
from etcd_dr.adapters.stores.directory import DirectoryObjectStore, DirectoryUpload, FileTree
from etcd_dr.config.stores.directory import DirectorySection
from etcd_dr.errors import (
    ObjectExists,
    ObjectMissing,
    StoreDenied,
    StoreError,
    StoreFull,
    StoreMisconfigured,
    StoreUnreachable,
)
from etcd_dr.ports.object_store import UnfinishedUpload
from real.store_settings import every_operation

UNRELATED_FILES = (
    ".hidden",
    "new\nline",
    "lost+found/x",
    ".uploads/no-upload",
    ".uploads/a~20269999T999999Z-0123456789ab",
)
TOKEN = "20260820T030000Z-9f2c41d07b6a"


def open_store(path: Path) -> DirectoryObjectStore:
    return DirectoryObjectStore(DirectorySection(path=path), clock=SystemClock(), tokens=SystemTokens())


@pytest.fixture
def root(tmp_path: Path) -> Path:
    directory = tmp_path / "store"
    directory.mkdir()
    return directory


@pytest.fixture
def store(root: Path) -> DirectoryObjectStore:
    return open_store(root)


def list_tree(root: Path) -> list[str]:
    return sorted(str(path.relative_to(root)) for path in root.rglob("*"))


def test_does_not_create_a_missing_root(tmp_path: Path) -> None:
    """No operation may mistake a failed mount for an empty store."""
    absent = tmp_path / "mnt"
    store = open_store(absent)

    for operation in every_operation(store).values():
        with pytest.raises(StoreMisconfigured) as raised:
            operation()
        assert f"mkdir -p -m 0700 {absent}" in raised.value.next_step
    assert not absent.exists()


def test_does_not_advise_creating_a_root_that_has_disappeared(store: DirectoryObjectStore, root: Path) -> None:
    store.put("v1/prod/manifest.json", b"{}", if_absent=True)
    root.rename(root.with_name("unmounted"))

    with pytest.raises(StoreMisconfigured) as raised:
        store.put("v1/prod/other.json", b"{}", if_absent=True)

    assert "mkdir" not in raised.value.next_step


def test_put_creates_private_files_and_leaves_no_staging_file(store: DirectoryObjectStore, root: Path) -> None:
    original_umask = os.umask(0)
    try:
        store.put("v1/prod/manifest.json", b"{}", if_absent=True)
    finally:
        os.umask(original_umask)

    modes = {name: stat.S_IMODE((root / name).stat().st_mode) for name in list_tree(root)}
    assert modes == {"v1": 0o700, "v1/prod": 0o700, "v1/prod/manifest.json": 0o600}


def test_deleting_the_last_object_removes_its_directories(store: DirectoryObjectStore, root: Path) -> None:
    store.put("v1/prod/one/data", b"x", if_absent=True)
    store.put("v1/prod/two/data", b"x", if_absent=True)

    store.delete("v1/prod/one/data")
    assert list_tree(root) == ["v1", "v1/prod", "v1/prod/two", "v1/prod/two/data"]
    store.delete("v1/prod/two/data")

    assert list_tree(root) == []
    assert root.is_dir()


def test_does_not_follow_symlinks_inside_the_store(store: DirectoryObjectStore, root: Path, tmp_path: Path) -> None:
    outside = tmp_path / "outside"
    outside.mkdir()
    (outside / "secret").write_text("not for you")
    (root / "v1").mkdir()
    (root / "v1" / "folder").symlink_to(outside)
    (root / "v1" / "file").symlink_to(outside / "secret")

    assert list(store.list("")) == []
    assert list(store.list_folders("v1/")) == []
    for key in ("v1/folder/secret", "v1/file"):
        with pytest.raises(ObjectMissing):
            store.get(key, limit_bytes=100)
    with pytest.raises(StoreMisconfigured):
        store.put("v1/folder/new", b"x", if_absent=False)
    with pytest.raises(ObjectExists):
        store.put("v1/file", b"x", if_absent=True)
    store.delete("v1/folder/secret")
    store.put("v1/file", b"ours", if_absent=False)

    assert (outside / "secret").read_text() == "not for you"
    assert sorted(path.name for path in outside.iterdir()) == ["secret"]
    assert store.get("v1/file", limit_bytes=100) == b"ours"


def test_root_can_be_a_symlink(root: Path, tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to(root)
    store = open_store(tmp_path / "link")

    store.put("v1/a", b"x", if_absent=True)

    assert (root / "v1" / "a").read_bytes() == b"x"


def test_pipes_and_directories_are_not_objects(store: DirectoryObjectStore, root: Path) -> None:
    """Reading a named pipe does not wait for its writer."""
    os.mkfifo(root / "pipe")
    (root / "folder").mkdir()

    for key in ("pipe", "folder"):
        with pytest.raises(ObjectMissing):
            store.get(key, limit_bytes=10)
    assert list(store.list("")) == []


def test_ignores_unrelated_files(store: DirectoryObjectStore, root: Path) -> None:
    for name in UNRELATED_FILES:
        (root / name).parent.mkdir(exist_ok=True)
        (root / name).write_text("theirs")
    store.put("v1/a", b"x", if_absent=True)

    keys = [entry.key for entry in store.list("")]
    folders = list(store.list_folders(""))
    uploads = list(store.unfinished_uploads(""))
    store.delete("v1/a")

    assert keys == ["v1/a"]
    assert folders == ["v1"]
    assert uploads == []
    assert all((root / name).exists() for name in UNRELATED_FILES)


def test_lists_and_aborts_the_upload_of_a_crashed_process(store: DirectoryObjectStore, root: Path) -> None:
    """The path of the staging file contains the key and the start time."""
    staging_file = root / ".uploads" / "v1" / "prod" / f"data~{TOKEN}"
    staging_file.parent.mkdir(parents=True)
    staging_file.write_bytes(b"half")
    os.utime(staging_file, (0, 0))

    (upload,) = store.unfinished_uploads("v1/prod/")
    store.abort_unfinished(upload)

    assert upload.key == "v1/prod/data"
    assert upload.started_at.isoformat() == "2026-08-20T03:00:00+00:00"
    assert list_tree(root) == []


@pytest.mark.parametrize("token", ["../../etc/passwd", "", f"{TOKEN}/../x", "x"])
def test_abort_rejects_an_invalid_upload_token(store: DirectoryObjectStore, root: Path, token: str) -> None:
    (root / "kept").write_text("kept")

    with pytest.raises(StoreError):
        store.abort_unfinished(UnfinishedUpload(key="kept", token=token, started_at=SystemClock().now()))

    assert (root / "kept").exists()


def test_commit_succeeds_if_its_own_hard_link_already_exists(root: Path) -> None:
    """An NFS client retries `link` after a lost response, and gets EEXIST although the link was created."""
    upload = DirectoryUpload(FileTree(root), "v1/a", token=TOKEN, has_links=True)
    upload.write(b"x")
    (root / "v1").mkdir()
    os.link(root.joinpath(*upload.staging_path), root / "v1" / "a")

    stored = upload.commit()

    assert stored.size_bytes == 1
    assert list_tree(root) == ["v1", "v1/a"]


def test_commits_by_renaming_if_hard_links_are_unsupported(root: Path) -> None:
    """FAT and some network file systems have no hard links. A check before the rename protects existing objects."""

    def upload(body: bytes, token: str) -> None:
        pending = DirectoryUpload(FileTree(root), "v1/a", token=token, has_links=False)
        try:
            pending.write(body)
            pending.commit()
        finally:
            pending.abort()

    upload(b"first", "20260820T030000Z-000000000001")
    with pytest.raises(ObjectExists):
        upload(b"second", "20260820T030000Z-000000000002")

    assert (root / "v1" / "a").read_bytes() == b"first"
    assert list_tree(root) == ["v1", "v1/a"]


def test_file_that_shrinks_while_it_is_read_is_an_error(store: DirectoryObjectStore, root: Path) -> None:
    store.put("v1/a", bytes(3 * 1024 * 1024), if_absent=True)

    with store.read("v1/a") as chunks:
        next(chunks)
        os.truncate(root / "v1" / "a", 1024 * 1024)
        with pytest.raises(StoreError, match=r"truncated .*2097152 bytes missing"):
            list(chunks)


def test_concurrent_writes_and_deletions_in_one_directory_succeed(store: DirectoryObjectStore) -> None:
    """Each deletion can remove the directory that another thread is about to write to."""
    store.guarantees()
    start = threading.Barrier(4)

    def write_and_delete(number: int) -> None:
        start.wait()
        for iteration in range(60):
            key = f"v1/prod/snapshots/{number}-{iteration}"
            store.put(key, b"x", if_absent=True)
            store.delete(key)

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(write_and_delete, range(4)))

    assert list(store.list("")) == []


@pytest.mark.parametrize(
    ("error_number", "error_type", "hint"),
    [
        (errno.ENOSPC, StoreFull, "df -h"),
        (errno.EDQUOT, StoreFull, "df -h"),
        (errno.EACCES, StoreDenied, "ls -ldn"),
        (errno.EPERM, StoreDenied, "ls -ldn"),
        (errno.EROFS, StoreMisconfigured, "findmnt"),
        (errno.ENOTDIR, StoreMisconfigured, "ls -lR"),
        (errno.EXDEV, StoreMisconfigured, "findmnt"),
        (errno.ESTALE, StoreUnreachable, "findmnt"),
        (errno.ENOTCONN, StoreUnreachable, "findmnt"),
        (errno.EIO, StoreError, "dmesg"),
    ],
)
def test_translates_os_errors(error_number: int, error_type: type[StoreError], hint: str) -> None:
    """Each hint includes a diagnostic command, in which the path must be quoted."""
    error = FileTree(Path("/my store")).to_store_error(OSError(error_number, os.strerror(error_number)), "a")

    assert type(error) is error_type
    assert hint in error.next_step
    assert error.context["errno"] == errno.errorcode[error_number]
    if "{" in error.next_step or "my store" in error.next_step:
        assert "'/my store" in error.next_step


def test_listing_fails_if_a_directory_is_unreadable(store: DirectoryObjectStore, root: Path) -> None:
    """A partial listing would be mistaken for a complete listing."""
    store.put("v1/a", b"x", if_absent=True)
    (root / "v1").chmod(0)

    original_uid = os.geteuid()
    os.seteuid(original_uid or 65534)  # root ignores file permissions
    try:
        with pytest.raises(StoreDenied) as raised:
            list(store.list(""))
    finally:
        os.seteuid(original_uid)
        (root / "v1").chmod(0o700)

    assert raised.value.context["errno"] == "EACCES"


def test_reports_a_full_disk_and_leaves_no_files_after_abort(store: DirectoryObjectStore, root: Path) -> None:
    """A file size limit simulates the full disk."""
    upload = store.begin_upload("v1/data")
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)

    resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 20, limits[1]))
    try:
        with pytest.raises(StoreFull) as raised:
            upload.write(bytes(4 << 20))
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    upload.abort()

    assert raised.value.context["errno"] == "EFBIG"
    assert list_tree(root) == []
