"""The program that a Kubernetes Job runs to download a snapshot onto a PVC.

Usage: `python -m etcd_dr.adapters.fetcher ORDER DIRECTORY`

- The program downloads, decrypts and decompresses the snapshot. The recovery process that started the Job verifies the
  digest.
- ORDER is a JSON file with a presigned URL and the key that decrypts the snapshot. These secrets are never printed.
- The recovery process creates DIRECTORY. If the directory is deleted, for example because the recovery is aborted, the
  program exits and frees the disk space.
- On failure, the program deletes its partial file and writes one line to stderr. That line is recorded in the recovery
  journal.
- The recovery process and the Job may run different etcd-dr releases. Do not rename this module, and increment `FORMAT`
  whenever the interface between them changes.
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
from pathlib import Path
from typing import Any, BinaryIO

from etcd_dr import __version__
from etcd_dr.domain.snapshots.manifest import StageFacts
from etcd_dr.errors import EtcdDrError, StoreError, StoreUnreachable, UnsupportedFormat
from etcd_dr.ports.object_store import Download

FORMAT = 1
SNAPSHOT_FILE_NAME = "db"
"""The file name of the decoded snapshot. The file appears only after all other output is complete."""
CHECKSUMS_FILE_NAME = "checksums"
BLOCK_BYTES = 64 << 10
_READ_BYTES = 1 << 20
_CONNECT_TIMEOUT_SECONDS = 5.0
_READ_TIMEOUT_SECONDS = 30.0
_MAX_ATTEMPTS_WITHOUT_PROGRESS = 3


def checksum(block: bytes) -> bytes:
    return b"%08x" % zlib.crc32(block)


def serialize_order(download: Download) -> str:
    stages = [{"name": stage.name, "parameters": dict(stage.parameters)} for stage in download.stages]
    return json.dumps(
        {
            "format": FORMAT,
            "release": __version__,
            "url": download.presigned.url,
            "ca_bundle": download.presigned.ca_bundle,
            "file_key": download.file_key.hex(),
            "stages": stages,
            "size_bytes": download.size_bytes,
        }
    )


def fetch(order: dict[str, Any], directory: Path) -> None:
    from etcd_dr.adapters.codec import file_key  # noqa: PLC0415 - loads cryptography
    from etcd_dr.adapters.codec.envelope import EnvelopeDecoder  # noqa: PLC0415 - loads cryptography

    if order.get("format") != FORMAT:
        raise UnsupportedFormat(
            f"etcd-dr {__version__} in the image does not support download requests from etcd-dr {order.get('release')}"
        )
    stages = tuple(StageFacts(**stage) for stage in order["stages"])
    chunks = _download(order["url"], ca_bundle=order["ca_bundle"])
    if order["file_key"]:
        chunks = file_key.decrypt(chunks, bytes.fromhex(order["file_key"]), subject="")
    for stale_part in directory.glob("part-*"):
        stale_part.unlink(missing_ok=True)
    part = directory / f"part-{secrets.token_hex(4)}"
    try:
        with part.open("xb") as file:
            writer = _BlockChecksumWriter(file)
            EnvelopeDecoder().decode(chunks, writer.write, stages=stages, subject="", limit_bytes=order["size_bytes"])
            file.flush()
            os.fsync(file.fileno())
        (directory / CHECKSUMS_FILE_NAME).write_bytes(writer.checksums())
        part.rename(directory / SNAPSHOT_FILE_NAME)
    finally:
        part.unlink(missing_ok=True)


class _BlockChecksumWriter:
    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self._checksums: list[bytes] = []
        self._partial_block = b""

    def write(self, chunk: bytes) -> None:
        if os.fstat(self._file.fileno()).st_nlink == 0:
            raise EtcdDrError("the recovery deleted the file during the download")
        self._file.write(chunk)
        data = self._partial_block + chunk
        aligned_bytes = len(data) - len(data) % BLOCK_BYTES
        self._checksums += [
            checksum(data[start : start + BLOCK_BYTES]) for start in range(0, aligned_bytes, BLOCK_BYTES)
        ]
        self._partial_block = data[aligned_bytes:]

    def checksums(self) -> bytes:
        return b"\n".join([*self._checksums, checksum(self._partial_block) if self._partial_block else b""])


def _download(url: str, *, ca_bundle: str) -> Iterator[bytes]:
    """Yield the content of a URL in chunks, resuming after connection failures. Raises StoreError."""
    import ssl  # noqa: PLC0415 - ssl is slow to import, and only the Job needs it

    import urllib3  # noqa: PLC0415 - urllib3 is slow to import, and only the Job needs it

    from etcd_dr.adapters.network_errors import describe_network_error  # noqa: PLC0415 - imports urllib3

    tls = ssl.create_default_context(cadata=ca_bundle or None)
    # Match botocore. Python 3.13 enables strict checks by default, and many private CAs fail them.
    tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
    pool = urllib3.PoolManager(
        ssl_context=tls,
        timeout=urllib3.Timeout(connect=_CONNECT_TIMEOUT_SECONDS, read=_READ_TIMEOUT_SECONDS),
        retries=False,  # urllib3's retry errors would reveal the presigned URL
    )
    server = urllib3.util.parse_url(url).netloc
    position = 0
    attempts = 0
    while True:
        attempts += 1
        try:
            headers = {"Range": f"bytes={position}-"} if position else {}
            with pool.request("GET", url, headers=headers, preload_content=False, decode_content=False) as response:
                if response.status != (206 if position else 200):
                    code = re.search(r"<Code>(\w+)", response.read(1000).decode(errors="replace"))
                    error_class = StoreUnreachable if response.status >= 500 else StoreError
                    raise error_class(
                        f"{server} returned HTTP {response.status} {code[1] if code else response.reason}"
                    )
                for chunk in response.stream(_READ_BYTES, decode_content=False):
                    position += len(chunk)
                    attempts = 0
                    yield chunk
        except (urllib3.exceptions.HTTPError, StoreUnreachable) as error:
            if attempts >= _MAX_ATTEMPTS_WITHOUT_PROGRESS:
                cause = describe_network_error(error) or error
                raise StoreUnreachable(f"the pod cannot download from the store at {server}: {cause}") from error
        else:
            return


def main(order_path: str, directory: str) -> int:
    os.umask(0o077)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("the download was stopped before the snapshot was complete"))
    try:
        fetch(json.loads(Path(order_path).read_text()), Path(directory))
    except (EtcdDrError, OSError) as error:
        sys.stderr.write(f"{error}\n")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
