"""Builds etcd snapshots, and the archives in which other backup tools store them."""

from __future__ import annotations

import hashlib
import io
import tarfile
import zipfile
from collections.abc import Mapping

from fakes.etcd_database import EtcdDatabase


def snapshot_bytes(keys: int = 50, *, transaction: int = 40) -> bytes:
    """Return a snapshot with its trailing checksum. The number of keys determines the revision."""
    database = EtcdDatabase.with_keys(keys).to_bytes(transaction=transaction)
    return database + hashlib.sha256(database).digest()


def flip_bit(body: bytes, offset: int) -> bytes:
    changed = bytearray(body)
    changed[offset] ^= 1
    return bytes(changed)


def zip_archive(files: Mapping[str, bytes]) -> bytes:
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, body in files.items():
            archive.writestr(name, body)
    return buffer.getvalue()


def tar_archive(files: Mapping[str, bytes], *, written_at: float = 0) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, body in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(body)
            entry.mtime = written_at
            archive.addfile(entry, io.BytesIO(body))
    return buffer.getvalue()
