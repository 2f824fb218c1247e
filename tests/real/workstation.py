"""The machine on which a reader runs the commands of the StatefulSet and Talos tutorials."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from cloud_environment import NO_CLOUD_ACCESS
from etcd_dr import __version__
from real.peers.local_cluster import EtcdBinaries
from real.peers.s3_server import S3Server
from tools.release import Release, make_chart

BUCKET = "company-backups"
IMAGE = f"registry.example.com/etcd-dr:{__version__}"
STORE_FLAG = f"--store 's3://{BUCKET}?region=eu-central-1'"


class Workstation:
    """A home directory with the packaged chart, and a shell that has etcd-dr and etcd's programs on its PATH.

    `store` replaces AWS. `command_prefix` is put before every shell, for example to enter a network namespace.
    """

    def __init__(self, home: Path, *, etcd: EtcdBinaries, store: S3Server, command_prefix: Sequence[str] = ()) -> None:
        self.home = home
        self._command_prefix = command_prefix
        (home / "bin").mkdir(parents=True)
        make_chart(Release(__version__, commit="", committed_at=0, registry="registry.invalid/etcd-dr"), home)
        store.make_bucket(BUCKET)
        self.environment = {
            "HOME": str(home),
            "LANG": "C.UTF-8",
            "PATH": f"{home / 'bin'}:{etcd.etcd.parent}:{os.environ['PATH']}",
            "AWS_ENDPOINT_URL": store.endpoint,
            **NO_CLOUD_ACCESS,
        }
        # On a busy test machine, a healthy member can miss the default timeout of a few seconds.
        self.add_program("etcd-dr", f'exec {sys.prefix}/bin/etcd-dr --command-timeout=30s "$@"')

    def add_program(self, name: str, script: str) -> None:
        """Put a shell script on the PATH."""
        path = self.home / "bin" / name
        path.write_text(f"#!/bin/sh\n{script}\n")
        path.chmod(0o755)

    def run(self, script: str) -> str:
        """Run commands that must succeed, and return their standard output."""
        result = subprocess.run(
            [*self._command_prefix, "bash", "-euo", "pipefail", "-c", script],
            cwd=self.home,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
            timeout=600,
        )
        assert result.returncode == 0, f"{script}\nexit status {result.returncode}\n{result.stdout}{result.stderr}"
        return result.stdout
