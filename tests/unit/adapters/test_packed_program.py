"""The archive of the program: into a kit, out of it, and started."""

from __future__ import annotations

import tarfile
from dataclasses import replace
from pathlib import Path

import pytest
import zstandard

from etcd_dr import __version__
from etcd_dr.adapters.local_files import LocalScratchDirectories
from etcd_dr.adapters.packed_program import ReleasedArchive, UnpackedArchive, started, this_architecture
from etcd_dr.domain.cluster import EtcdVersion
from etcd_dr.errors import FileUnreadable, ToolFailed, UsageError

NAME = f"etcd-dr-{__version__}-linux-{this_architecture()}"


@pytest.fixture
def unpacked(tmp_path: Path) -> Path:
    """A directory as a release's archive has it, with programs that only report a version."""
    root = tmp_path / f"etcd-dr-{__version__}"
    programs = {"bin/etcd-dr": f'{{"version": "{__version__}"}}', "etcd/etcd-3.6/etcd": "etcd version: 3.6.17"}
    for name, says in programs.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(f"#!/bin/sh\necho '{says}'\n")
        (root / name).chmod(0o755)
    (root / "etcd" / "etcd-3.6" / "etcdutl").symlink_to("etcd")
    return root


@pytest.fixture
def released(unpacked: Path, tmp_path: Path) -> Path:
    file = tmp_path / f"{NAME}.tar.zst"
    with zstandard.open(file, "wb") as packed, tarfile.open(fileobj=packed, mode="w|") as archive:
        archive.add(unpacked, arcname=unpacked.name)
    return file


@pytest.mark.parametrize("is_file", [True, False], ids=["a release's file", "what was unpacked"])
def test_program_starts_from_what_was_packed(*, is_file: bool, released: Path, unpacked: Path, tmp_path: Path) -> None:
    """With etcd's programs, on a machine that has gzip alone; nothing stays behind."""
    program = ReleasedArchive(released) if is_file else UnpackedArchive(unpacked)
    kit, scratch = tmp_path / program.archive.name, tmp_path / "scratch"
    scratch.mkdir()

    with kit.open("wb") as file:
        program.pack(file.write)
    with started(kit, program.archive, scratch=LocalScratchDirectories(scratch)) as found:
        assert found.version == __version__
        assert found.restorer.version_for(EtcdVersion(3, 6, 4)) == EtcdVersion(3, 6, 17)

    assert (kit.name, program.archive.etcd_minors) == (f"{NAME}.tar.gz", ("3.6",))
    assert kit.read_bytes().startswith(b"\x1f\x8b")
    assert list(scratch.iterdir()) == []


def test_file_that_is_no_archive_of_ours_is_refused(released: Path, tmp_path: Path) -> None:
    """Before anything of a kit is written."""
    with pytest.raises(UsageError):
        ReleasedArchive(tmp_path / "etcd-v3.6.17-linux-amd64.tar.gz")
    released.write_bytes(released.read_bytes()[:100])

    with pytest.raises(FileUnreadable):
        ReleasedArchive(released)


def test_archive_for_another_machine_is_told_from_a_broken_one(released: Path, unpacked: Path, tmp_path: Path) -> None:
    """The one is tried elsewhere, the other is replaced."""
    archive, scratch = ReleasedArchive(released).archive, LocalScratchDirectories(tmp_path)
    other = replace(archive, name=archive.name.replace(this_architecture(), "riscv64"))
    with pytest.raises(ToolFailed, match="is for riscv64"), started(tmp_path / other.name, other, scratch=scratch):
        pass

    (unpacked / "bin" / "etcd-dr").write_text("#!/bin/sh\necho 'GLIBC_2.38 not found' >&2; exit 1\n")
    with (tmp_path / archive.name).open("wb") as file:
        UnpackedArchive(unpacked).pack(file.write)
    with pytest.raises(ToolFailed, match="not found"), started(tmp_path / archive.name, archive, scratch=scratch):
        pass
