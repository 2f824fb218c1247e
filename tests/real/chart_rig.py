"""The chart as helm renders it, for the tests that look at it."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml

from etcd_dr.config.load import parse_config

PROJECT = Path(__file__).resolve().parents[2]
CHART = PROJECT / "charts" / "etcd-dr"
EXAMPLES = {path.stem: path for path in sorted((PROJECT / "deploy" / "examples").glob("*.yaml"))}
EVERYTHING = PROJECT / "tests" / "real" / "chart" / "everything.yaml"
KUBEADM, ALONE, TALOS = (EXAMPLES[name] for name in ("kubeadm", "kubeadm-host-certificates", "talos"))
PODS = EXAMPLES["pods"]
MONITORING = ("--api-versions", "monitoring.coreos.com/v1")

RIGHTS = [
    *[("etcd-dr.io", "etcdsnapshots", verb) for verb in ("get", "list", "watch", "create", "patch", "delete")],
    *[("etcd-dr.io", "etcddrills", verb) for verb in ("get", "list", "watch", "delete")],
    ("etcd-dr.io", "etcdsnapshots/status", "patch"),
    ("etcd-dr.io", "etcddrills/status", "patch"),
    ("", "events", "create"),
    *[("coordination.k8s.io", "leases", verb) for verb in ("get", "list", "create", "update")],
]
"""What the operator needs: requests are read, records are made and ended, and finished drills end."""
Manifest = dict[str, Any]
Said = Mapping[str, Any]


class Rendered(dict[str, list[Manifest]]):
    """Manifests by kind, and the parts of the operator's pod by name."""

    @property
    def pod(self) -> Manifest:
        return self["Deployment"][0]["spec"]["template"]["spec"]

    @property
    def container(self) -> Manifest:
        [container] = self.pod["containers"]
        return container

    @property
    def env(self) -> dict[str, Any]:
        return {each["name"]: each.get("value", each.get("valueFrom")) for each in self.container["env"]}

    @property
    def config(self) -> dict[str, Any]:
        """The configuration in the pod, which the program must take."""
        text = self["ConfigMap"][0]["data"]["etcd-dr.yaml"]
        parse_config(text, {}, subject="the ConfigMap")
        return yaml.safe_load(text)


@dataclass(frozen=True, slots=True)
class Chart:
    """helm, offline and in a home of its own."""

    helm: Path
    home: Path

    def run(self, *words: str | Path) -> subprocess.CompletedProcess[str]:
        environ = {"HOME": str(self.home), "PATH": ""}
        return subprocess.run([self.helm, *words], capture_output=True, text=True, check=False, env=environ)

    def template(self, values: Path, said: Said, *words: str | Path) -> subprocess.CompletedProcess[str]:
        """Run `helm template` with a values file; `said` is put over it, as `--set-json` has it."""
        told = [word for key, value in said.items() for word in ("--set-json", f"{key}={json.dumps(value)}")]
        return self.run("template", "release", CHART, "--namespace", "etcd-dr", "--values", values, *told, *words)

    def rendered(self, values: Path, said: Said | None = None, *words: str | Path) -> Rendered:
        """Return what is installed on a cluster with the Prometheus operator."""
        asked = (values.read_text(), json.dumps(said), words)
        if asked not in _RENDERED:
            done = self.template(values, said or {}, *MONITORING, *words)
            assert done.returncode == 0, done.stderr
            _RENDERED[asked] = Rendered()
            for manifest in manifests(done.stdout):
                _RENDERED[asked].setdefault(manifest["kind"], []).append(manifest)
        return _RENDERED[asked]

    def complaint(self, values: Path, said: Said) -> str:
        """Return why the chart refuses these values."""
        done = self.template(values, said, *MONITORING)
        assert done.returncode != 0, "nothing was refused"
        return done.stderr


_RENDERED: dict[object, Rendered] = {}
"""What helm made of the same values before: many tests look at the same few renderings."""


def manifests(text: str) -> Iterator[Manifest]:
    yield from (document for document in yaml.load_all(text, yaml.CSafeLoader) if document)
