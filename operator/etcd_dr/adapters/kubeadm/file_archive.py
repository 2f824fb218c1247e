"""The tar archives in which small files travel to and from a node."""

from __future__ import annotations

import io
import tarfile
from collections.abc import Mapping

from etcd_dr.ports.kubeadm import MachineFile


def pack_files(files: Mapping[str, MachineFile]) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w", format=tarfile.GNU_FORMAT) as archive:
        for path, file in files.items():
            header = tarfile.TarInfo(path.removeprefix("/"))
            header.size = len(file.body)
            header.mode = file.mode
            archive.addfile(header, io.BytesIO(file.body))
    return buffer.getvalue()


def unpack_files(body: bytes) -> dict[str, MachineFile]:
    files = {}
    with tarfile.open(fileobj=io.BytesIO(body), mode="r:") as archive:
        for header in archive:
            content = archive.extractfile(header) if header.isreg() or header.islnk() else None
            if content is not None:
                files[f"/{header.name}"] = MachineFile(header.mode & 0o777, content.read())
    return files
