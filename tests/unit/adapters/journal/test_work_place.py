"""The place of one recovery: one process at a time, nobody else's eyes, and nothing outside of it."""

from __future__ import annotations

import stat
from collections.abc import Iterator
from pathlib import Path

import pytest

from etcd_dr.adapters.journal import LocalWorkDirectories
from etcd_dr.domain.digest import Digest
from etcd_dr.errors import Busy, FileUnreadable, UsageError
from etcd_dr.ports.files import Workspace, atomic_file

ID = "20260820T030000Z-000000000001"


@pytest.fixture
def places(tmp_path: Path) -> LocalWorkDirectories:
    return LocalWorkDirectories(tmp_path / "recoveries")


@pytest.fixture
def place(places: LocalWorkDirectories) -> Iterator[Workspace]:
    with places.acquire(ID) as held:
        yield held


def test_one_process_at_a_time_holds_the_place_of_a_recovery(places: LocalWorkDirectories) -> None:
    with places.acquire(ID), pytest.raises(Busy), places.acquire(ID):
        pass
    with places.acquire(ID) as one, places.acquire(ID + "b") as other:
        assert one.directory != other.directory


def test_no_id_and_no_name_leads_out(places: LocalWorkDirectories, place: Workspace) -> None:
    for recovery_id in ("..", "a/b", ""):
        with pytest.raises(UsageError), places.acquire(recovery_id):
            pass
    with pytest.raises(UsageError):
        place.path("built", "../../../elsewhere")


def test_files_are_measured_compared_and_changed(place: Workspace) -> None:
    one, other, missing = (place.path("source", name) for name in ("one", "other", "missing"))
    one.write_bytes(b"a" * 3_000_000)
    other.write_bytes(b"a" * 2_999_999)

    assert not place.have_same_contents(one, other)
    place.append(other, b"a")
    assert (place.have_same_contents(one, other), place.have_same_contents(one, missing)) == (True, False)
    assert (place.size_bytes(one), place.size_bytes(missing), place.digest(missing)) == (3_000_000, None, None)
    assert place.digest(one) == place.digest(other) != Digest(hex="0" * 64)
    assert place.read_head(one, limit_bytes=3) == b"aaa"
    assert place.free_bytes() > 0
    place.replace(one, b"01", at=3, size_bytes=8)
    assert one.read_bytes() == b"aaa01aaa"


def test_fetched_file_is_copied_early_where_that_can_be(place: Workspace) -> None:
    """A copy that cannot be written is no failure, and what an earlier run left is written over."""
    file, copy, stale = (place.path("source", name) for name in ("file", "copy", "stale"))
    stale.write_bytes(b"of an earlier run")
    copies = [file.parent / "missing" / "copy", copy, stale]

    with place.open_download(early_copies=copies) as files, atomic_file(files, file) as part:
        part.write(b"fetched")

    assert {each.name: each.read_bytes() for each in file.parent.iterdir()} == dict.fromkeys(
        ("file", "copy", "stale"), b"fetched"
    )
    assert stat.S_IMODE(copy.stat().st_mode) == 0o600


def test_directories_are_private_and_discarded_whole(place: Workspace, tmp_path: Path) -> None:
    place.path("built", "m1", "member", "db").write_bytes(b"x")
    assert {stat.S_IMODE(p.stat().st_mode) for p in (tmp_path / "recoveries").rglob("*") if p.is_dir()} == {0o700}

    place.discard(place.path("built"))
    place.discard(place.path("built"))

    assert (place.names(place.path("built")), place.names(place.directory)) == ((), (".held",))


def test_state_directory_that_is_a_file_is_named(places: LocalWorkDirectories, tmp_path: Path) -> None:
    (tmp_path / "recoveries").write_bytes(b"")

    with pytest.raises(FileUnreadable) as raised, places.acquire(ID):
        pass

    assert str(tmp_path / "recoveries") in raised.value.subject
