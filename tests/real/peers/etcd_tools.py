"""Runs the upstream etcdctl and etcdutl, which tests use as a reference for etcd-dr."""

from __future__ import annotations

import json
import os
import subprocess
import time
from pathlib import Path
from typing import Any

from real.peers.local_cluster import EtcdBinaries, LocalCluster

_TIMEOUT_SECONDS = 120
_ELECTION_ERRORS = ("leader changed", "request timed out", "no leader", "raft proposal dropped")  # rpctypes, error.go
# The defaults of 2 s and 5 s are too short on a busy machine.
_TIMEOUT_FLAGS = ("--dial-timeout=30s", "--command-timeout=60s")


class StockTools:
    """The tools of one etcd version. A failed command raises CalledProcessError, which includes its output."""

    def __init__(self, binaries: EtcdBinaries) -> None:
        self.binaries = binaries

    def etcdctl(self, cluster: LocalCluster, *arguments: str | Path, endpoints: tuple[str, ...] | None = None) -> str:
        """Run etcdctl as the root user, and return its output. `endpoints` defaults to all members."""
        tls = cluster.client_tls
        connection = [f"--endpoints={','.join(endpoints or cluster.endpoints)}", *_TIMEOUT_FLAGS]
        connection += [f"--cacert={tls.ca}", f"--cert={tls.certificate}", f"--key={tls.key}"]
        return _run([self.binaries.etcdctl, *connection, *arguments])

    def etcdctl_with_retries(self, cluster: LocalCluster, *arguments: str) -> None:
        """Run an etcdctl command that modifies the cluster, and retry if a leader election interrupts it.

        The interrupted attempt may have taken effect, so "already exists" on a retry counts as success.
        """
        deadline = time.monotonic() + _TIMEOUT_SECONDS
        was_interrupted = False
        while True:
            try:
                self.etcdctl(cluster, *arguments)
            except subprocess.CalledProcessError as failure:
                if was_interrupted and "already exists" in failure.stderr:
                    return
                was_interrupted = any(message in failure.stderr for message in _ELECTION_ERRORS)
                if not was_interrupted or time.monotonic() >= deadline:
                    raise
            else:
                return

    def etcdutl(self, *arguments: str | Path) -> str:
        """Run etcdutl, and return its output. Versions before 3.5 have no etcdutl, and use etcdctl instead."""
        return _run([self.binaries.etcdutl or self.binaries.etcdctl, *arguments])

    def save_snapshot(self, cluster: LocalCluster, path: Path, *, member: int = 0) -> Path:
        """Save a snapshot of one member with etcdctl and return its path."""
        self.etcdctl(cluster, "snapshot", "save", path, endpoints=(cluster.endpoints[member],))
        return path

    def snapshot_status(self, path: Path) -> dict[str, Any]:
        """Return the output of `snapshot status`: hash, revision, totalKey, totalSize and, since 3.6, version."""
        status: dict[str, Any] = json.loads(self.etcdutl("snapshot", "status", path, "--write-out=json"))
        return status


def _run(command: list[str | Path]) -> str:
    # Select the v3 API explicitly for etcd 3.4, and ignore the developer's own ETCDCTL_* variables.
    environ = {name: value for name, value in os.environ.items() if not name.startswith("ETCDCTL_")}
    options = {"stdin": subprocess.DEVNULL, "stderr": subprocess.PIPE, "text": True, "timeout": _TIMEOUT_SECONDS}
    return subprocess.check_output(command, env={**environ, "ETCDCTL_API": "3"}, **options)
