"""A real etcd cluster whose clients hold leases and locks."""

from __future__ import annotations

import os
import re
import subprocess
from base64 import b64decode
from pathlib import Path
from typing import Any

from real.local_nodes import LocalNodes
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import LocalCluster, to_base64
from real.programs import run_checked

MANUAL = Path(__file__).parents[2] / "docs" / "how-to" / "protect-other-clients.md"


class HolderSite(LocalNodes):
    snapshot = ""

    def __init__(self, cluster: LocalCluster, directory: Path, tools: StockTools) -> None:
        super().__init__(cluster, directory)
        self.tools = tools

    @property
    def environment(self) -> dict[str, str]:
        """The environment in which etcdctl reaches the cluster."""
        tls = self.cluster.client_tls
        return {
            "PATH": f"{self.cluster.binaries.etcdctl.parent}:{os.environ['PATH']}",
            "ETCDCTL_ENDPOINTS": ",".join(self.cluster.endpoints),
            "ETCDCTL_CACERT": str(tls.ca),
            "ETCDCTL_CERT": str(tls.certificate),
            "ETCDCTL_KEY": str(tls.key),
            "ETCDCTL_DIAL_TIMEOUT": "30s",
            "ETCDCTL_COMMAND_TIMEOUT": "60s",
        }

    def run_script(self, script: str, **variables: str) -> str:
        return run_checked(
            "bash", "-euo", "pipefail", "-c", script, env=self.environment | variables, cwd=self.directory
        )

    def etcdctl(self, *arguments: str) -> str:
        return self.tools.etcdctl(self.cluster, *arguments)

    def start_etcdctl(self, *arguments: str, output: Path) -> subprocess.Popen[bytes]:
        with output.open("wb") as file:
            return subprocess.Popen(["etcdctl", *arguments], env=self.environment, stdout=file)

    def grant(self, seconds: int = 3000) -> str:
        return self.etcdctl("lease", "grant", str(seconds)).split()[1]

    def hold(self, key: str, value: str, lease: str = "") -> str:
        """Write a key with a lease, and return the lease."""
        lease = lease or self.grant()
        self.etcdctl("put", key, value, f"--lease={lease}")
        return lease

    def get(self, key: str) -> dict[str, str] | None:
        with self.cluster.gateway() as gateway:
            response = gateway.call_with_retries("/v3/kv/range", {"key": to_base64(key.encode())})
        return next(iter(response.get("kvs", ())), None)

    def has_key(self, member: str, key: str) -> bool:
        with self.cluster.member(member).gateway() as gateway:
            return "kvs" in gateway.call_with_retries("/v3/kv/range", {"key": to_base64(key.encode())})

    def value(self, key: str) -> str | None:
        record = self.get(key)
        return b64decode(record.get("value", "")).decode() if record is not None else None

    def keys(self, prefix: str) -> list[str]:
        """Return the keys in the order of their creation."""
        return self.etcdctl("get", "--prefix", prefix, "--keys-only", "--sort-by=CREATE").split()

    def save(self) -> str:
        result = self.cli("snapshot", "save")
        assert result.status == 0, result.err
        return re.findall(r"\d{8}T\d{6}Z-[0-9a-f]+", result.out)[0]

    def roll_back(self, *flags: str) -> dict[str, Any]:
        """Restore `snapshot`, and return the report."""
        result = self.cli("restore", self.snapshot, "--allow-data-loss", "--yes", "-o", "json", *flags)
        assert result.status == 0, result.err
        report: dict[str, Any] = result.document["report"]
        assert report["verification"]["is_as_predicted"] is True
        return report
