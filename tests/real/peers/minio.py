"""MinIO, an S3 server with object versions, Object Lock and lifecycle rules."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path

from real.peers.s3_server import ADMIN, S3Server


class MinioS3(S3Server):
    """A single-drive server that listens on loopback only."""

    def __init__(self, directory: Path, program: Path) -> None:
        super().__init__(directory)
        self._program = program

    def command_line(self) -> list[str | Path]:
        options = ["--address", f"127.0.0.1:{self.port}", "--certs-dir", str(self.directory / "certs")]
        return [self._program, "server", *options, self.directory / "data"]

    def environ(self) -> Mapping[str, str]:
        return {
            "PATH": os.environ.get("PATH", ""),
            "HOME": str(self.directory),
            "MINIO_ROOT_USER": ADMIN.access_key,
            "MINIO_ROOT_PASSWORD": ADMIN.secret_key,
            "MINIO_BROWSER": "off",
            "MINIO_UPDATE": "off",
        }
