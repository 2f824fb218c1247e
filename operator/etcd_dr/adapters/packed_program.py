"""The archive of a release on its way into a kit and out of it.

- A release's archive is compressed with zstd, which a bare node may not have; in a kit it is a `.tar.gz`.
- Whoever runs the program from such an archive needs no file: what was unpacked is packed again.
- Archives are read as streams: they have a hundred megabytes, and three times that unpacked.
"""

from __future__ import annotations

import gzip
import json
import platform
import re
import subprocess
import sys
import tarfile
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, cast

from etcd_dr import __version__
from etcd_dr.adapters.etcd_programs import EtcdutlRestorer, InstalledPrograms
from etcd_dr.adapters.local_files import OTHER_SCRATCH_DIR, told_when_full
from etcd_dr.domain.readiness.kit import KitArchive
from etcd_dr.errors import FileUnreadable, ToolFailed, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.machine import ScratchDirectories, StartedProgram

_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
_NAME = re.compile(r"(?P<program>etcd-dr-[^/]+-linux-(?P<architecture>\w+))\.tar(\.\w+)?")
_ETCD = re.compile(r"[^/]+/etcd/etcd-(?P<minor>\d+\.\d+)/etcd")
_COMMAND = "bin/etcd-dr"
_STARTING_SECONDS = 60.0
_GZIP_LEVEL, _READ_BYTES = 4, 1 << 20  # level 6 takes twice as long for 3 % less
_ZSTD = b"\x28\xb5\x2f\xfd"
_FETCH = hint("Download the archive from the releases page, or build it from source:", ShellCommand("make release"))


def this_architecture() -> str:
    return _ARCHITECTURES.get(platform.machine(), platform.machine())


class ReleasedArchive:
    """Implements ports.machine.PackedProgram with a file. It is read once before anything is written."""

    def __init__(self, file: Path) -> None:
        """Raises UsageError where it is named as no archive of ours is, and FileUnreadable."""
        named = _NAME.fullmatch(file.name)
        if named is None:
            raise UsageError(
                "invalid archive name: expected etcd-dr-VERSION-linux-ARCHITECTURE.tar.zst",
                subject=str(file),
                next_step=_FETCH,
            )
        self._file = file
        minors = set()
        has_command = False
        unpacked_bytes = 0
        with _opened(file) as packed:
            for member in packed:
                unpacked_bytes += member.size
                has_command = has_command or member.name.partition("/")[2] == _COMMAND
                if found := _ETCD.fullmatch(member.name):
                    minors.add(found["minor"])
        if not has_command:
            raise FileUnreadable(f"the archive does not contain {_COMMAND}", subject=str(file), next_step=_FETCH)
        self.archive = KitArchive(f"{named['program']}.tar.gz", tuple(sorted(minors)), unpacked_bytes)

    def pack(self, write: Callable[[bytes], object]) -> None:
        with _opened(self._file) as packed, _packing(write) as anew:
            for member in packed:
                anew.addfile(member, packed.extractfile(member) if member.isreg() else None)


class UnpackedArchive:
    """Implements ports.machine.PackedProgram with a directory that an archive was unpacked into."""

    def __init__(self, root: Path) -> None:
        self._root = root
        files = [path for path in root.rglob("*") if path.is_file() and not path.is_symlink()]
        minors = {path.parent.name.removeprefix("etcd-") for path in root.glob("etcd/etcd-*/etcd")}
        size = sum(path.stat().st_size for path in files)
        name = f"etcd-dr-{__version__}-linux-{this_architecture()}.tar.gz"
        self.archive = KitArchive(name, tuple(sorted(minors)), size)

    def pack(self, write: Callable[[bytes], object]) -> None:
        with _packing(write) as anew:
            anew.add(self._root, arcname=self.archive.directory, filter=_of_root)


def find_program(named: Path | None) -> ReleasedArchive | UnpackedArchive | None:
    """Return what a kit can have: the file that was named, else what this program was unpacked from;
    None: it was installed otherwise.

    Raises UsageError and FileUnreadable for the file.
    """
    if named is not None:
        return ReleasedArchive(named)
    root = Path(sys.prefix).parent
    return UnpackedArchive(root) if (root / _COMMAND).is_file() and (root / "etcd").is_dir() else None


@contextmanager
def started(file: Path, archive: KitArchive, *, scratch: ScratchDirectories) -> Iterator[StartedProgram]:
    """Implements ports.machine.StartProgram."""
    named = _NAME.fullmatch(file.name)
    if named is not None and named["architecture"] != this_architecture():
        raise ToolFailed(
            f"the archive is built for {named['architecture']}, but this machine is {this_architecture()}",
            subject=file.name,
            next_step="Test the kit on a control-plane node. If the nodes use this machine's architecture, the kit "
            "contains the wrong archive. Recreate the kit with the correct one (--archive FILE).",
        )
    with scratch.open(expected_bytes=archive.unpacked_bytes) as place:
        with _opened(file) as packed:
            packed.extraction_filter = getattr(tarfile, "data_filter", lambda member, _: member)
            with told_when_full(place.parent, next_step=OTHER_SCRATCH_DIR):
                packed.extractall(place)  # noqa: S202 - its filter keeps everything inside
        root = place / archive.directory
        programs = InstalledPrograms([root / "etcd"])
        yield StartedProgram(_reported_version(root, file, place), EtcdutlRestorer(programs))


def _reported_version(root: Path, file: Path, place: Path) -> str:
    """Return the version that the program in there reports, without anything of this one's surroundings."""
    try:
        done = subprocess.run(
            [root / _COMMAND, "version", "-o", "json"],
            env={"PATH": "/usr/bin:/bin", "HOME": str(place)},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=_STARTING_SECONDS,
            check=True,
        )
        return str(json.loads(done.stdout)["version"])
    except (OSError, subprocess.SubprocessError, ValueError, KeyError) as error:
        told = getattr(error, "stderr", None) or b""
        reason = told.decode(errors="replace").strip().rpartition("\n")[2] or str(error)
        raise ToolFailed(
            f"the etcd-dr program in the archive failed to start: {reason}"[:300],
            subject=file.name,
            next_step=f"If {place.parent} is mounted noexec, set scratch_dir (ETCD_DR_SCRATCH_DIR) to another "
            "directory.",
        ) from error


@contextmanager
def _opened(file: Path) -> Iterator[tarfile.TarFile]:
    """Read an archive as a stream; every way of being damaged is FileUnreadable."""
    import zstandard  # noqa: PLC0415 - heavy, and a kit's own archive does not need it

    try:
        with file.open("rb") as raw:
            is_zstd = raw.read(4) == _ZSTD
        unpack = zstandard.open if is_zstd else gzip.open
        with unpack(file, "rb") as plain, tarfile.open(fileobj=plain, mode="r|") as packed:
            yield packed
    except (OSError, EOFError, tarfile.TarError, zlib.error, zstandard.ZstdError) as error:
        raise FileUnreadable(f"cannot extract the archive: {error}", subject=str(file), next_step=_FETCH) from error


class _Sink:
    def __init__(self, write: Callable[[bytes], object]) -> None:
        self.write = write


@contextmanager
def _packing(write: Callable[[bytes], object]) -> Iterator[tarfile.TarFile]:
    sink = cast("IO[bytes]", _Sink(write))
    with (
        gzip.GzipFile(filename="", fileobj=sink, mode="wb", compresslevel=_GZIP_LEVEL, mtime=0) as packed,
        tarfile.TarFile(fileobj=packed, mode="w", copybufsize=_READ_BYTES) as archive,
    ):
        yield archive


def _of_root(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.uid = member.gid = 0
    member.uname = member.gname = "root"
    return member
