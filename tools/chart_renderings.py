"""Render the chart into deploy/manifests and the golden test file: `python -m tools.chart_renderings`.

The inputs are the values files in deploy/examples and tests/real/chart/everything.yaml. Tests fail if an output is out
of date, so reviewers see how each chart change affects the Kubernetes objects. Run `make tools` first to get Helm.
"""

from __future__ import annotations

import os
import re
import subprocess
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

_PROJECT = Path(__file__).resolve().parents[1]
CHART = _PROJECT / "charts" / "etcd-dr"
_NAMESPACES = dict.fromkeys(
    ("azure", "copies", "gcs", "kubeadm", "kubeadm-host-certificates", "kubeadm-recommended"), "kube-system"
)
# The version is pinned so that the output does not depend on the Helm release.
_KUBERNETES_VERSION = "1.31.0"
_HEADER = """\
# Generated from {values} by `python -m tools.chart_renderings`. Do not edit. To use your own values, run:
#
#   helm template etcd-dr charts/etcd-dr --no-hooks --set immutableConfig=false -n {namespace} -f VALUES
"""


@dataclass(frozen=True, slots=True)
class Rendering:
    """A values file and the manifest that is rendered from it."""

    values: Path
    manifest: Path
    namespace: str

    def text(self, helm: Path) -> str:
        values_path = self.values.relative_to(_PROJECT)
        rendered = render(helm, CHART, values=self.values, namespace=self.namespace)
        return _HEADER.format(values=values_path, namespace=self.namespace) + rendered


def render(helm: Path, chart: Path, *, values: Path, namespace: str) -> str:
    command = ["template", "etcd-dr", chart, "--no-hooks", "--namespace", namespace, "--values", values]
    command += ["--kube-version", _KUBERNETES_VERSION]
    command += ["--set", "immutableConfig=false"]  # Users edit the ConfigMap of a plain manifest.
    with tempfile.TemporaryDirectory() as home:
        result = subprocess.run(
            [helm, *command], env={"HOME": home, "PATH": ""}, capture_output=True, text=True, check=False
        )
    if result.returncode != 0:
        raise SystemExit(f"{values}: {result.stderr}")
    # Helm 4 adds a blank line after each document, but Helm 3 does not.
    return re.sub(r"\n+---\n", "\n---\n", result.stdout.rstrip()) + "\n"


def renderings() -> Iterator[Rendering]:
    for values in sorted((_PROJECT / "deploy" / "examples").glob("*.yaml")):
        manifest = _PROJECT / "deploy" / "manifests" / values.name
        yield Rendering(values, manifest, _NAMESPACES.get(values.stem, "etcd-dr"))
    everything = _PROJECT / "tests" / "real" / "chart" / "everything.yaml"
    yield Rendering(everything, everything.with_name("everything.rendered.yaml"), "etcd-dr")


if __name__ == "__main__":
    tools = Path(os.environ.get("ETCD_DR_TOOLS_DIR") or _PROJECT / ".tools")
    for rendering in renderings():
        rendering.manifest.write_text(rendering.text(tools / "bin" / "helm"), encoding="utf-8")
