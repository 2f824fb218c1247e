"""SeaweedFS, an S3 server with conditional writes, Object Lock, versioning, checksums and access control.

`weed mini` is a single process with a dozen listeners. This module binds them to loopback, specifies all their ports,
and disables the telemetry, which is enabled by default.

Unlike on AWS, an administrator's write creates a missing bucket. To test that error, use MinIO.
"""

from __future__ import annotations

import functools
import json
import os
import subprocess
from collections.abc import Mapping
from pathlib import Path

from etcd_dr.adapters.local_cluster.certificates import TlsFiles
from etcd_dr.adapters.programs import free_ports
from real.peers.s3_server import ADMIN, S3Credentials, S3Server
from real.programs import require_program

WRITER_BUCKET = "writer-only"
WRITER = S3Credentials("writer-access", "writer-secret-0123456789")
"""Can read, write and list only in `WRITER_BUCKET`, and cannot create that bucket."""

READER = S3Credentials("reader-access", "reader-secret-0123456789")
"""Has read-only access to all buckets."""

DOCUMENTED = S3Credentials("AKIAIOSFODNN7EXAMPLE", "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY")
"""The example credentials from the documentation, with all permissions."""

_LISTENERS = ("master", "volume", "filer", "s3", "admin")


class WeedS3(S3Server):
    """With `tls`, the same objects are also served over HTTPS, at `https_endpoint`."""

    def __init__(self, directory: Path, *, tls: TlsFiles | None = None) -> None:
        super().__init__(directory)
        self.tls = tls
        self._ports: dict[str, int] = {}
        (directory / "data").mkdir(exist_ok=True)
        self._identities = directory / "s3.json"
        self._identities.write_text(json.dumps({"identities": _identities()}))

    @property
    def https_endpoint(self) -> str:
        if self.tls is None:
            raise ValueError("this server was started without TLS")
        return f"https://127.0.0.1:{self._ports['s3.https']}"

    def choose_ports(self) -> None:
        # A gRPC port defaults to the HTTP port plus 10000, even if that port is in use.
        names = [*(f"{name}.port" for name in _LISTENERS), *(f"{name}.port.grpc" for name in _LISTENERS), "s3.https"]
        self._ports = dict(zip(names, free_ports(len(names)), strict=True))
        self.port = self._ports["s3.port"]

    def command_line(self) -> list[str | Path]:
        ports = [f"-{name}={port}" for name, port in self._ports.items() if name != "s3.https"]
        program = require_program("weed")
        if _has_lance_listener(program):
            ports.append("-s3.port.lance=0")
        if self.tls is not None:
            ports += [
                f"-s3.port.https={self._ports['s3.https']}",
                f"-s3.cert.file={self.tls.certificate}",
                f"-s3.key.file={self.tls.key}",
            ]
        return [
            program,
            "-logtostderr=true",
            "mini",
            f"-dir={self.directory / 'data'}",
            "-ip=127.0.0.1",
            "-ip.bind=127.0.0.1",
            "-master.telemetry=false",
            # Each bucket needs its own volume, and free disk space limits the number of volumes. With the default size
            # of about 1 GB, a suite that creates a bucket per test runs out of volumes.
            "-master.volumeSizeLimitMB=64",
            "-webdav=false",
            "-admin.ui=false",
            "-s3.port.iceberg=0",
            f"-s3.config={self._identities}",
            *ports,
        ]

    def kill(self) -> None:
        """Kill the server, and remove the Unix socket that it always creates in /tmp for each port."""
        super().kill()
        for port in self._ports.values():
            for socket in Path("/tmp").glob(f"seaweedfs-*-{port}.sock"):
                socket.unlink(missing_ok=True)

    def environ(self) -> Mapping[str, str]:
        # SeaweedFS would turn the developer's AWS credentials into an identity.
        return {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}


@functools.cache
def _has_lance_listener(program: Path) -> bool:
    """The official release has this listener, and conda-forge's older version rejects its flag."""
    result = subprocess.run([program, "mini", "-h"], capture_output=True, text=True, check=False)
    return "-s3.port.lance" in result.stdout + result.stderr


def _identities() -> list[dict[str, object]]:
    writer_actions = [f"{action}:{WRITER_BUCKET}" for action in ("Read", "Write", "List", "Tagging")]
    return [
        *(
            _identity(name, credentials, ["Admin", "Read", "Write", "List", "Tagging"])
            for name, credentials in (("admin", ADMIN), ("documented", DOCUMENTED))
        ),
        _identity("writer", WRITER, writer_actions),
        _identity("reader", READER, ["Read", "List"]),
    ]


def _identity(name: str, credentials: S3Credentials, actions: list[str]) -> dict[str, object]:
    keys = {"accessKey": credentials.access_key, "secretKey": credentials.secret_key}
    return {"name": name, "credentials": [keys], "actions": actions}
