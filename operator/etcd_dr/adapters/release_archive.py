"""Packs an etcd-dr release into a break-glass kit, and checks that the packed release can run.

- Releases are compressed with zstd, which might not be installed on a minimal node, so a kit contains a `.tar.gz`
  archive instead.
- If etcd-dr runs from an extracted release, the installation directory is repacked and the original archive is not
  needed.
- Archives are streamed, because they are about 100 MB compressed and 300 MB extracted.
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
from functools import partial
from pathlib import Path
from typing import IO, cast

import zstandard

from etcd_dr import __version__
from etcd_dr.adapters.etcd_programs import InstalledPrograms
from etcd_dr.adapters.local_files import translate_disk_full
from etcd_dr.adapters.restorer import EtcdutlRestorer
from etcd_dr.adapters.scratch import SCRATCH_FULL_HINT
from etcd_dr.domain.readiness.kit import KitArchive
from etcd_dr.errors import FileUnreadable, ToolFailed, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.files import ScratchDirectories
from etcd_dr.ports.programs import StartedProgram

_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
_ARCHIVE_NAME = re.compile(r"(?P<program>etcd-dr-[^/]+-linux-(?P<architecture>\w+))\.tar(\.\w+)?")
_ETCD_PATH = re.compile(r"[^/]+/etcd/etcd-(?P<minor>\d+\.\d+)/etcd")
_COMMAND = "bin/etcd-dr"
_START_TIMEOUT_SECONDS = 60.0
_GZIP_LEVEL = 4  # level 6 takes twice as long and saves only 3%
_READ_BYTES = 1 << 20
_ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"
_DOWNLOAD_HINT = hint(
    "Download the archive from the releases page, or build it from source:", ShellCommand("make release")
)


def local_architecture() -> str:
    return _ARCHITECTURES.get(platform.machine(), platform.machine())


class ReleaseArchiveFile:
    def __init__(self, file: Path) -> None:
        """Validate the release archive, so that an invalid file is rejected before a break-glass kit is written."""
        name_match = _ARCHIVE_NAME.fullmatch(file.name)
        if name_match is None:
            raise UsageError(
                "invalid archive name: expected etcd-dr-VERSION-linux-ARCHITECTURE.tar.zst",
                subject=str(file),
                next_step=_DOWNLOAD_HINT,
            )
        self._file = file
        minors = set()
        has_command = False
        unpacked_bytes = 0
        with _open_archive(file) as tar:
            for member in tar:
                unpacked_bytes += member.size
                has_command = has_command or member.name.partition("/")[2] == _COMMAND
                if etcd_match := _ETCD_PATH.fullmatch(member.name):
                    minors.add(etcd_match["minor"])
        if not has_command:
            raise FileUnreadable(
                f"the archive does not contain {_COMMAND}", subject=str(file), next_step=_DOWNLOAD_HINT
            )
        self.archive = KitArchive(f"{name_match['program']}.tar.gz", tuple(sorted(minors)), unpacked_bytes)

    def pack(self, write: Callable[[bytes], object]) -> None:
        with _open_archive(self._file) as tar, _create_archive(write) as output:
            for member in tar:
                output.addfile(member, tar.extractfile(member) if member.isreg() else None)


class ExtractedRelease:
    def __init__(self, root: Path) -> None:
        self._root = root
        files = [path for path in root.rglob("*") if path.is_file() and not path.is_symlink()]
        minors = {path.parent.name.removeprefix("etcd-") for path in root.glob("etcd/etcd-*/etcd")}
        size = sum(path.stat().st_size for path in files)
        name = f"etcd-dr-{__version__}-linux-{local_architecture()}.tar.gz"
        self.archive = KitArchive(name, tuple(sorted(minors)), size)

    def pack(self, write: Callable[[bytes], object]) -> None:
        with _create_archive(write) as output:
            output.add(self._root, arcname=self.archive.directory, filter=_set_owner_to_root)


def find_release(archive_file: Path | None) -> ReleaseArchiveFile | ExtractedRelease | None:
    """Return the etcd-dr release to include in a break-glass kit.

    The release is `archive_file`, or the running installation if no file is given. Returns None if no file is given and
    the running installation was not extracted from a release archive.
    """
    if archive_file is not None:
        return ReleaseArchiveFile(archive_file)
    root = Path(sys.prefix).parent
    return ExtractedRelease(root) if (root / _COMMAND).is_file() and (root / "etcd").is_dir() else None


@contextmanager
def extract_and_start(file: Path, archive: KitArchive, *, scratch: ScratchDirectories) -> Iterator[StartedProgram]:
    name_match = _ARCHIVE_NAME.fullmatch(file.name)
    if name_match is not None and name_match["architecture"] != local_architecture():
        raise ToolFailed(
            f"the archive is built for {name_match['architecture']}, but this machine is {local_architecture()}",
            subject=file.name,
            next_step="Test the kit on a control-plane node. If the nodes use this machine's architecture, the kit "
            "contains the wrong archive. Recreate the kit with the correct one (--archive FILE).",
        )
    with scratch.open(expected_bytes=archive.unpacked_bytes) as directory:
        with _open_archive(file) as tar:
            tar.extraction_filter = getattr(tarfile, "data_filter", lambda member, _: member)
            with translate_disk_full(directory.parent, next_step=SCRATCH_FULL_HINT):
                tar.extractall(directory)  # noqa: S202 - the extraction filter prevents path traversal
        root = directory / archive.directory
        programs = InstalledPrograms([root / "etcd"])
        yield StartedProgram(
            _reported_version(root, file, directory),
            EtcdutlRestorer(programs),
            partial(_find_config_error, root, directory),
        )


def _run_program(root: Path, home: Path, *args: str | Path) -> bytes:
    return subprocess.run(
        [root / _COMMAND, *args],
        env={"PATH": "/usr/bin:/bin", "HOME": str(home)},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        timeout=_START_TIMEOUT_SECONDS,
        check=True,
    ).stdout


def _find_config_error(root: Path, home: Path, config_file: Path) -> str:
    try:
        _run_program(root, home, "config", "show", "--config", config_file.absolute())
    except (OSError, subprocess.SubprocessError) as error:
        stderr = getattr(error, "stderr", None) or b""
        return stderr.decode(errors="replace").strip().partition("\n")[0].removeprefix("error: ") or str(error)
    return ""


def _reported_version(root: Path, file: Path, directory: Path) -> str:
    try:
        return str(json.loads(_run_program(root, directory, "version", "-o", "json"))["version"])
    except (OSError, subprocess.SubprocessError, ValueError, KeyError) as error:
        stderr = getattr(error, "stderr", None) or b""
        reason = stderr.decode(errors="replace").strip().rpartition("\n")[2] or str(error)
        raise ToolFailed(
            f"the etcd-dr program in the archive failed to start: {reason}"[:300],
            subject=file.name,
            next_step=f"If {directory.parent} is mounted noexec, set scratch_dir (ETCD_DR_SCRATCH_DIR) to another "
            "directory.",
        ) from error


@contextmanager
def _open_archive(file: Path) -> Iterator[tarfile.TarFile]:
    try:
        with file.open("rb") as raw:
            is_zstd = raw.read(4) == _ZSTD_MAGIC
        unpack = zstandard.open if is_zstd else gzip.open
        with unpack(file, "rb") as decompressed, tarfile.open(fileobj=decompressed, mode="r|") as tar:
            yield tar
    except (OSError, EOFError, tarfile.TarError, zlib.error, zstandard.ZstdError) as error:
        raise FileUnreadable(
            f"cannot extract the archive: {error}", subject=str(file), next_step=_DOWNLOAD_HINT
        ) from error


class _ArchiveOutput:
    def __init__(self, write: Callable[[bytes], object]) -> None:
        self.write = write


@contextmanager
def _create_archive(write: Callable[[bytes], object]) -> Iterator[tarfile.TarFile]:
    sink = cast("IO[bytes]", _ArchiveOutput(write))
    with (
        gzip.GzipFile(filename="", fileobj=sink, mode="wb", compresslevel=_GZIP_LEVEL, mtime=0) as compressed,
        tarfile.TarFile(fileobj=compressed, mode="w", copybufsize=_READ_BYTES) as archive,
    ):
        yield archive


def _set_owner_to_root(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.uid = member.gid = 0
    member.uname = member.gname = "root"
    return member
