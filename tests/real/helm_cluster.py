"""Runs Helm and kubectl against a real API server."""

from __future__ import annotations

import json
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from real.helm_chart import Chart
from real.peers.kube_apiserver import KubeApiserver


@dataclass(frozen=True, slots=True)
class HelmCluster:
    """A cluster in which to install the chart. Each method except `try_helm` asserts that its command succeeds.

    Every test needs its own server, because CRDs are cluster-scoped.
    """

    server: KubeApiserver
    chart: Chart
    kubectl_path: Path

    def helm(self, *arguments: str | Path) -> str:
        result = self.try_helm(*arguments)
        assert result.returncode == 0, result.stderr
        return result.stdout

    def try_helm(self, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
        return self.chart.run(*arguments, "--kubeconfig", self.server.admin_kubeconfig, "--namespace", "etcd-dr")

    def kubectl(self, *arguments: str | Path, stdin: str | None = None) -> subprocess.CompletedProcess[str]:
        command = [self.kubectl_path, f"--kubeconfig={self.server.admin_kubeconfig}", *arguments]
        result = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)
        assert result.returncode == 0, result.stderr
        return result

    def get(self, *arguments: str) -> dict[str, Any]:
        return json.loads(self.kubectl("get", *arguments, "-n", "etcd-dr", "-o", "json").stdout)
