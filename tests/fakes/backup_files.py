"""Backups as etcd sends them and as other tools pack them."""

from __future__ import annotations

import hashlib
import io
import tarfile
import zipfile
from collections.abc import Mapping

from fakes.etcd_database import EtcdDatabase


def snapshot_bytes(keys: int = 50) -> bytes:
    """Return a snapshot with its trailer; each number of keys is another revision."""
    database = EtcdDatabase.of_keys(keys).to_bytes()
    return database + hashlib.sha256(database).digest()


def flipped(body: bytes, place: int) -> bytes:
    changed = bytearray(body)
    changed[place] ^= 1
    return bytes(changed)


def zipped(files: Mapping[str, bytes]) -> bytes:
    made = io.BytesIO()
    with zipfile.ZipFile(made, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, body in files.items():
            archive.writestr(name, body)
    return made.getvalue()


def tarred(files: Mapping[str, bytes], *, written_at: float = 0) -> bytes:
    made = io.BytesIO()
    with tarfile.open(fileobj=made, mode="w") as archive:
        for name, body in files.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mtime = len(body), written_at
            archive.addfile(entry, io.BytesIO(body))
    return made.getvalue()
