"""A directory store whose share is unmounted. Replacing the directory has the same effect on the store's path."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from etcd_dr.adapters.stores import mount_guard
from etcd_dr.config.stores.section import StoreSection
from etcd_dr.errors import StoreUnreachable
from etcd_dr.hints import hint_commands
from etcd_dr.ports.object_store import ObjectStore
from etcd_dr.wiring.stores import open_store, remember_store_directory
from real.store_settings import every_operation, system_context

KEY = "etcd/v1/prod/cluster.json"


@pytest.fixture
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(mount_guard, "_EXPECTED_MOUNTS", tmp_path / "fstab")
    monkeypatch.setattr(mount_guard, "_CURRENT_MOUNTS", tmp_path / "mounts")
    write_table(tmp_path / "mounts")
    (tmp_path / "my backups").mkdir()
    return tmp_path / "my backups"


def write_table(table: Path, *mount_points: Path) -> None:
    escaped = [str(path).replace(" ", r"\040") for path in ("/", *mount_points)]
    table.write_text("".join(f"nas:/export {path} nfs defaults 0 0\n" for path in escaped))


def open_and_write(root: Path, *, is_operator: bool = False) -> ObjectStore:
    section = StoreSection(name="main", prefix="etcd", directory={"path": root})
    context = system_context()
    if is_operator:
        remember_store_directory(section, context.events)
    store = open_store(section, context, None)
    store.put(KEY, b"{}", if_absent=False)
    return store


def unmount(root: Path) -> Path:
    share = root.rename(root.with_name("share"))
    root.mkdir()
    return share


def test_every_operation_fails_until_the_share_returns(root: Path) -> None:
    store = open_and_write(root)
    upload = store.begin_upload("etcd/v1/prod/data")
    share = unmount(root)

    operations = every_operation(store) | {"commit": upload.commit}
    operations.pop("guarantees", None)  # The result is cached.
    for operation in operations.values():
        with pytest.raises(StoreUnreachable):
            operation()

    assert list(root.iterdir()) == []
    share.rename(root)
    assert store.get(KEY, limit_bytes=2) == b"{}"


@pytest.mark.parametrize("is_operator", [True, False], ids=["restarted operator", "command"])
def test_later_process_rejects_the_mount_point_until_it_is_confirmed(root: Path, is_operator: bool) -> None:
    open_and_write(root, is_operator=True)
    unmount(root)
    with pytest.raises(StoreUnreachable) as raised:
        open_and_write(root, is_operator=is_operator)

    (root / ".etcd-dr-store").touch()

    assert hint_commands(raised.value.next_step) == []
    assert [entry.key for entry in open_and_write(root).list("")] == [KEY]


def test_store_that_was_emptied_in_place_remains_usable(root: Path) -> None:
    open_and_write(root, is_operator=True)

    shutil.rmtree(root / "etcd")

    assert open_and_write(root, is_operator=True).head(KEY)


def test_store_that_was_moved_to_another_disk_remains_usable(root: Path) -> None:
    store = open_and_write(root, is_operator=True)

    shutil.copytree(unmount(root), root, dirs_exist_ok=True)

    assert store.head(KEY)


def test_new_store_requires_its_mount_from_fstab(root: Path, tmp_path: Path) -> None:
    write_table(tmp_path / "fstab", root, tmp_path / "unrelated")
    with pytest.raises(StoreUnreachable):
        open_and_write(root)

    write_table(tmp_path / "mounts", root)

    assert open_and_write(root).head(KEY)


def test_older_store_under_the_mount_is_rejected(root: Path, tmp_path: Path) -> None:
    write_table(tmp_path / "mounts", root)
    store = open_and_write(root)

    shutil.copytree(unmount(root), root, dirs_exist_ok=True)
    write_table(tmp_path / "mounts")

    with pytest.raises(StoreUnreachable):
        store.head(KEY)
