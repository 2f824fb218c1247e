"""`rclone serve s3`, an S3 server that accepts If-None-Match but ignores it.

Concurrent conditional writes to one key all succeed, so a client has to probe for this feature. The server also has no
stored checksums, Object Lock or versioning.
"""

from __future__ import annotations

from pathlib import Path

from real.peers.s3_server import ADMIN, S3Server
from real.programs import require_program


class RcloneS3(S3Server):
    def command_line(self) -> list[str | Path]:
        objects = self.directory / "objects"
        objects.mkdir(exist_ok=True)
        return [
            require_program("rclone"),
            "serve",
            "s3",
            "--config=/dev/null",
            f"--auth-key={ADMIN.access_key},{ADMIN.secret_key}",
            f"--addr=127.0.0.1:{self.port}",
            objects,
        ]
