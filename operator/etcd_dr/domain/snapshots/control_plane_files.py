"""Control-plane files are the files that a recovery needs in addition to the database.

They are stored in one tar archive, with names of the form `<origin>/<path>`. The origin is a node name, or `local` for
the machine that ran the command. Only regular files and their permission bits are preserved. The manifest lists the
files, but never includes their content.

Even encrypted archives are untrusted, because anyone who knows the public key can create one. The entire archive is
rejected if it exceeds the limits in `ControlPlaneFileLimits` or contains an invalid name, a duplicate name or anything
other than a regular file.
"""

from __future__ import annotations

import io
import re
import tarfile
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass

from etcd_dr.domain.snapshots.manifest import ControlPlaneFileEntry, ControlPlaneFilesFacts
from etcd_dr.domain.text import format_count
from etcd_dr.errors import SnapshotDamaged
from etcd_dr.hints import ShellCommand, hint

LOCAL = "local"
_ORIGIN = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}", re.ASCII)
_MAX_NAME_LENGTH = 1000


@dataclass(frozen=True, slots=True)
class ControlPlaneFile:
    """A control-plane file and its content. `body` can contain secrets and must not be logged."""

    name: str
    mode: int
    body: bytes

    def __repr__(self) -> str:
        return f"ControlPlaneFile({self.name!r}, {len(self.body)} bytes)"

    @property
    def entry(self) -> ControlPlaneFileEntry:
        return ControlPlaneFileEntry(name=self.name, size_bytes=len(self.body), mode=self.mode)


@dataclass(frozen=True, slots=True)
class ControlPlaneFileLimits:
    """Limits on control-plane files, which prevent an entire disk from being uploaded if a path is misconfigured."""

    total_bytes: int = 16 << 20
    files: int = 1000


def control_plane_file_name(origin: str, path: str) -> str:
    name = f"{origin}/{path.removeprefix('/')}"
    parse_name(name)
    return name


def parse_name(name: str) -> tuple[str, str]:
    """Split a control-plane file name into its origin and its absolute path.

    Raises ValueError if the name is malformed or would allow path traversal.
    """
    origin, slash, rest = name.partition("/")
    parts = rest.split("/")
    if not slash or not _ORIGIN.fullmatch(origin) or len(name) > _MAX_NAME_LENGTH:
        raise ValueError(f"invalid control-plane file name: {name[:80]!r}")
    if any(part in ("", ".", "..") for part in parts) or not name.isprintable() or "\\" in name:
        raise ValueError(f"invalid control-plane file name: {name[:80]!r}")
    return origin, f"/{rest}"


def permission_bits(mode: int) -> int:
    return mode & 0o777


def find_control_plane_file(files: Iterable[ControlPlaneFile], *, node: str, path: str) -> ControlPlaneFile | None:
    by_name = {file.name: file for file in files}
    return by_name.get(f"{node}{path}") or by_name.get(f"{LOCAL}{path}")


def missing_files(
    facts: ControlPlaneFilesFacts | None, *, node: str, has_file: Callable[[str], bool]
) -> tuple[str, ...]:
    if facts is None:
        return ()
    paths = []
    for entry in facts.files:
        try:
            origin, path = parse_name(entry.name)
        except ValueError:
            continue
        if origin == node and not has_file(path):
            paths.append(path)
    return tuple(sorted(paths))


def pack(files: Iterable[ControlPlaneFile]) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w", format=tarfile.PAX_FORMAT) as archive:
        for file in sorted(files, key=lambda file: file.name):
            header = tarfile.TarInfo(file.name)
            header.size = len(file.body)
            header.mode = file.mode
            archive.addfile(header, io.BytesIO(file.body))
    return buffer.getvalue()


def unpack(body: bytes, *, subject: str, limits: ControlPlaneFileLimits) -> tuple[ControlPlaneFile, ...]:
    files: dict[str, ControlPlaneFile] = {}
    try:
        with tarfile.open(fileobj=io.BytesIO(body), mode="r:") as archive:
            for header in archive:
                file = _read_entry(archive, header, previous_names=files, limits=limits)
                files[file.name] = file
            _check_end(body, archive.offset)
    except (tarfile.TarError, ValueError, EOFError, OverflowError, RecursionError, MemoryError, OSError) as error:
        raise SnapshotDamaged(
            f"the archive of control-plane files is invalid: {str(error)[:200]}",
            subject=subject,
            next_step=hint(
                "The database is not affected. Download the control-plane files from an older snapshot. "
                "List the snapshots:",
                ShellCommand("etcd-dr snapshot list"),
            ),
        ) from error
    return tuple(files[name] for name in sorted(files))


def _check_end(body: bytes, offset: int) -> None:
    """Raise ValueError if the archive contains any nonzero bytes after `offset`.

    This check is needed because `tarfile` silently treats a corrupt header as the end of the archive.
    """
    if any(body[offset:]):
        raise ValueError(f"the archive is corrupt at byte {offset}")


def _read_entry(
    archive: tarfile.TarFile,
    header: tarfile.TarInfo,
    *,
    previous_names: Collection[str],
    limits: ControlPlaneFileLimits,
) -> ControlPlaneFile:
    parse_name(header.name)
    if header.name in previous_names:
        raise ValueError(f"duplicate file {header.name!r}")
    if len(previous_names) >= limits.files:
        raise ValueError(f"the archive contains more than {format_count(limits.files, 'file')}")
    if not header.isreg() or header.issparse() or header.linkname:
        raise ValueError(f"{header.name!r} is not a regular file")
    content = archive.extractfile(header)
    body = content.read() if content is not None else b""
    if len(body) != header.size:
        raise ValueError(f"{header.name!r} is truncated")
    return ControlPlaneFile(header.name, permission_bits(header.mode), body)
