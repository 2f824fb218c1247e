"""Builds a tar archive of the data that a recovery has moved aside on a node.

The archive is built on this machine, because its files must have their original paths, and BusyBox's tar cannot rename
them.
"""

from __future__ import annotations

import posixpath
import re
import stat
import tarfile
from collections.abc import Sequence
from dataclasses import dataclass

from etcd_dr.adapters.nodes import scripts
from etcd_dr.adapters.nodes.shell import NodeSession
from etcd_dr.adapters.programs import Write

_ENTRY = re.compile(r"([0-9a-f]+) (\d+) (\d+) (-?\d+) (\d+) (\.(?:/.+)?)", re.ASCII)


@dataclass(frozen=True, slots=True)
class OldFile:
    """A file or directory. `path` is its current location, and `header` has its original one."""

    path: str
    header: tarfile.TarInfo


def parse_listing(listing: bytes, session: NodeSession) -> list[OldFile]:
    """Parse the output of `scripts.LIST_OLD_DATA`. Raises NodeFault if it is invalid or has no files."""
    files = []
    directory = ""
    original_directory = ""
    for line in listing.decode(errors="surrogateescape").splitlines():
        if line.startswith("from "):
            directory = line.removeprefix("from ")
        elif line.startswith("to "):
            original_directory = line.removeprefix("to ")
        elif entry := _ENTRY.fullmatch(line):
            mode = int(entry[1], 16)
            header = tarfile.TarInfo(posixpath.normpath(f"{original_directory}/{entry[6]}").lstrip("/"))
            header.mode = stat.S_IMODE(mode)
            header.uid = int(entry[2])
            header.gid = int(entry[3])
            header.mtime = int(entry[4])
            if stat.S_ISDIR(mode):
                header.type = tarfile.DIRTYPE
            elif stat.S_ISREG(mode):
                header.size = int(entry[5])
            else:
                continue
            files.append(OldFile(f"{directory}/{entry[6]}", header))
        else:
            raise session.fault(f"unexpected line in the list of the old files: {line[:80]!r}")
    if not any(file.header.isfile() for file in files):
        raise session.fault("the node has no old data from this recovery")
    return files


def write_archive(files: Sequence[OldFile], session: NodeSession, write: Write) -> None:
    """Stream the archive. Raises NodeFault if a file does not have its listed size."""
    for file in files:
        write(file.header.tobuf(tarfile.GNU_FORMAT))
        if file.header.isfile():
            _write_contents(file, session, write)
    write(bytes(2 * tarfile.BLOCKSIZE))


def _write_contents(file: OldFile, session: NodeSession, write: Write) -> None:
    received_bytes = 0

    def count_and_write(chunk: bytes) -> None:
        nonlocal received_bytes
        received_bytes += len(chunk)
        write(chunk)

    session.run(scripts.READ_FILE, file.path, write=count_and_write)
    if received_bytes != file.header.size:
        raise session.fault(f"received {received_bytes} of the {file.header.size} bytes of {file.path}")
    if padding_bytes := -received_bytes % tarfile.BLOCKSIZE:
        write(bytes(padding_bytes))
