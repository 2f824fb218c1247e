"""`python -m etcd_dr.adapters.fetcher ORDER DIRECTORY`: what a Job runs to fetch one snapshot onto a claim.

- It downloads, decrypts and unpacks, and judges nothing: the recovery compares the digest of what it makes of the file.
- ORDER is a file with a presigned URL and the key of this one snapshot. Neither is ever printed.
- The recovery has made DIRECTORY. When it takes it away, as an abort does, this program ends and frees the space.
- A failure leaves nothing there, and one line on standard error, which the journal gets.
- The recovery and the image may be of two releases. `FORMAT` changes with anything that the other side relies on.
- Platforms load this module for its names, so what only a Job needs is imported there.
"""

from __future__ import annotations

import json
import os
import re
import secrets
import signal
import sys
import zlib
from collections.abc import Iterator
from dataclasses import asdict
from pathlib import Path
from typing import Any, BinaryIO

from etcd_dr import __version__
from etcd_dr.errors import EtcdDrError, StoreError, StoreUnreachable, UnsupportedFormat
from etcd_dr.ports.object_store import Download

FORMAT = 1
FETCHED = "db"
"""The snapshot in clear. It gets this name last."""
CHECKSUMS = "checksums"
"""Beside it: a line with the checksum of each of its blocks."""
BLOCK_BYTES = 64 << 10
_READ_BYTES = 1 << 20
_CONNECT_SECONDS = 5.0
_SILENCE_SECONDS = 30.0
_TRIES_WITHOUT_PROGRESS = 3


def checksum(block: bytes) -> bytes:
    return b"%08x" % zlib.crc32(block)


def order_of(download: Download) -> str:
    """Return the text of ORDER."""
    stages = [{"name": stage.name, "parameters": dict(stage.parameters)} for stage in download.stages]
    return json.dumps(
        {
            "format": FORMAT,
            "release": __version__,
            **asdict(download.presigned),
            "file_key": download.file_key.hex(),
            "stages": stages,
            "size_bytes": download.size_bytes,
        }
    )


def fetch(order: dict[str, Any], directory: Path) -> None:
    """Write `CHECKSUMS` and `FETCHED`. Raises StoreError, SnapshotDamaged, UnsupportedFormat, OSError."""
    from etcd_dr.adapters.codec import EnvelopeDecoder, file_key  # noqa: PLC0415 - see the module
    from etcd_dr.domain.snapshots.manifest import StageFacts  # noqa: PLC0415 - likewise

    if order.get("format") != FORMAT:
        raise UnsupportedFormat(
            f"etcd-dr {__version__} in the image does not support download requests from etcd-dr {order.get('release')}"
        )
    stages = tuple(StageFacts(**stage) for stage in order["stages"])
    chunks = _downloaded(order["url"], ca_bundle=order["ca_bundle"])
    if order["file_key"]:
        chunks = file_key.decrypted(chunks, bytes.fromhex(order["file_key"]), subject="")
    for earlier in directory.glob("part-*"):
        earlier.unlink(missing_ok=True)
    part = directory / f"part-{secrets.token_hex(4)}"
    try:
        with part.open("xb") as file:
            blocks = _Blocks(file)
            EnvelopeDecoder().decode(chunks, blocks.write, stages=stages, subject="", limit_bytes=order["size_bytes"])
            file.flush()
            os.fsync(file.fileno())
        (directory / CHECKSUMS).write_bytes(blocks.checksums())
        part.rename(directory / FETCHED)
    finally:
        part.unlink(missing_ok=True)


class _Blocks:
    """Writes a file, and sums its blocks on the way."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self._checksums: list[bytes] = []
        self._rest = b""

    def write(self, piece: bytes) -> None:
        if os.fstat(self._file.fileno()).st_nlink == 0:
            raise EtcdDrError("the recovery deleted the file during the download")
        self._file.write(piece)
        data = self._rest + piece
        whole = len(data) - len(data) % BLOCK_BYTES
        self._checksums += [checksum(data[start : start + BLOCK_BYTES]) for start in range(0, whole, BLOCK_BYTES)]
        self._rest = data[whole:]

    def checksums(self) -> bytes:
        return b"\n".join([*self._checksums, checksum(self._rest) if self._rest else b""])


def _downloaded(url: str, *, ca_bundle: str) -> Iterator[bytes]:
    """Yield the object. A connection that breaks is resumed behind the last byte. Raises StoreError."""
    import ssl  # noqa: PLC0415 - see the module

    import urllib3  # noqa: PLC0415 - likewise

    tls = ssl.create_default_context(cadata=ca_bundle or None)
    tls.verify_flags &= ~ssl.VERIFY_X509_STRICT  # as botocore: Python 3.13 refuses many a home-made authority
    pool = urllib3.PoolManager(
        ssl_context=tls,
        timeout=urllib3.Timeout(connect=_CONNECT_SECONDS, read=_SILENCE_SECONDS),
        retries=False,  # its own errors would quote the URL
    )
    server = urllib3.util.parse_url(url).netloc
    position = 0
    tries = 0
    while True:
        tries += 1
        try:
            rest = {"Range": f"bytes={position}-"} if position else {}
            with pool.request("GET", url, headers=rest, preload_content=False, decode_content=False) as answer:
                if answer.status != (206 if position else 200):
                    code = re.search(r"<Code>(\w+)", answer.read(1000).decode(errors="replace"))
                    kind = StoreUnreachable if answer.status >= 500 else StoreError
                    raise kind(f"{server} returned HTTP {answer.status} {code[1] if code else answer.reason}")
                for chunk in answer.stream(_READ_BYTES, decode_content=False):
                    position = position + len(chunk)
                    tries = 0
                    yield chunk
        except (urllib3.exceptions.HTTPError, StoreUnreachable) as error:
            if tries >= _TRIES_WITHOUT_PROGRESS:
                why = error.__cause__ or error
                raise StoreUnreachable(f"the pod cannot download from the store at {server}: {why}") from error
        else:
            return


def main(order: str, directory: str) -> int:
    os.umask(0o077)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("the download was stopped before the snapshot was complete"))
    try:
        fetch(json.loads(Path(order).read_text()), Path(directory))
    except (EtcdDrError, OSError) as error:
        sys.stderr.write(f"{error}\n")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
