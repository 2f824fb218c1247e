"""Renders the Helm chart for tests."""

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
ALL_VALUES = PROJECT / "tests" / "real" / "chart" / "everything.yaml"
RELEASED_VALUES = yaml.load(ALL_VALUES.with_name("released-values.yaml").read_text("utf-8"), yaml.CSafeLoader)
KUBEADM = EXAMPLES["kubeadm"]
RECOMMENDED = EXAMPLES["kubeadm-recommended"]
HOST_CERTIFICATES = EXAMPLES["kubeadm-host-certificates"]
TALOS = EXAMPLES["talos"]
PODS = EXAMPLES["pods"]
MONITORING_API_FLAGS = ("--api-versions", "monitoring.coreos.com/v1")

OPERATOR_PERMISSIONS = [
    *[("etcd-dr.io", "etcdsnapshots", verb) for verb in ("get", "list", "watch", "create", "patch", "delete")],
    *[("etcd-dr.io", "etcddrills", verb) for verb in ("get", "list", "watch", "delete")],
    ("etcd-dr.io", "etcdsnapshots/status", "patch"),
    ("etcd-dr.io", "etcddrills/status", "patch"),
    ("", "events", "create"),
    *[("coordination.k8s.io", "leases", verb) for verb in ("get", "list", "create", "update")],
]
"""The API group, resource and verb of each permission that the operator needs.

It reads requests, creates and deletes snapshot records, and deletes finished drills.
"""
Manifest = dict[str, Any]
Overrides = Mapping[str, Any]
"""Chart values by path, in the syntax of Helm's `--set-json` flag."""


class RenderedChart(dict[str, list[Manifest]]):
    """Manifests by kind, with shortcuts to parts of the operator's pod."""

    @property
    def pod(self) -> Manifest:
        return self["Deployment"][0]["spec"]["template"]["spec"]

    @property
    def check_pod(self) -> Manifest:
        """The pod of the Job that validates the configuration."""
        return self["Job"][0]["spec"]["template"]["spec"]

    @property
    def container(self) -> Manifest:
        [container] = self.pod["containers"]
        return container

    @property
    def env(self) -> dict[str, Any]:
        return {
            variable["name"]: variable.get("value", variable.get("valueFrom")) for variable in self.container["env"]
        }

    @property
    def config(self) -> dict[str, Any]:
        """The configuration in the ConfigMap. Raises an error if etcd-dr would reject it."""
        text = self.mounted_config(self.pod)
        parse_config(text, {}, subject="the ConfigMap")
        return yaml.safe_load(text)

    def mounted_config(self, pod: Manifest) -> str:
        """Return the text of the configuration file that a pod mounts."""
        name = config_sources(pod)[0]["configMap"]["name"]
        [data] = [config_map["data"] for config_map in self["ConfigMap"] if config_map["metadata"]["name"] == name]
        return data["etcd-dr.yaml"]


@dataclass(frozen=True, slots=True)
class Chart:
    """Runs Helm offline with a separate home directory."""

    helm: Path
    home: Path

    def run(self, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
        environ = {"HOME": str(self.home), "PATH": "", "GOGC": "off"}  # Garbage collection only slows short runs.
        return subprocess.run([self.helm, *arguments], capture_output=True, text=True, check=False, env=environ)

    def template(self, values: Path, overrides: Overrides, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
        """Run `helm template` with a values file and overrides."""
        flags = [flag for key, value in overrides.items() for flag in ("--set-json", f"{key}={json.dumps(value)}")]
        return self.run("template", "release", CHART, "--namespace", "etcd-dr", "--values", values, *flags, *arguments)

    def render(self, values: Path, overrides: Overrides | None = None, *arguments: str | Path) -> RenderedChart:
        """Return the manifests for a cluster that has the Prometheus Operator. Do not modify the cached result."""
        cache_key = (values.read_text(), json.dumps(overrides), arguments)
        if cache_key not in _RENDER_CACHE:
            result = self.template(values, overrides or {}, *MONITORING_API_FLAGS, *arguments)
            assert result.returncode == 0, result.stderr
            _RENDER_CACHE[cache_key] = RenderedChart()
            for manifest in manifests(result.stdout):
                _RENDER_CACHE[cache_key].setdefault(manifest["kind"], []).append(manifest)
        return _RENDER_CACHE[cache_key]

    def render_error(self, values: Path, overrides: Overrides) -> str:
        """Assert that the chart rejects these values, and return Helm's error message."""
        result = self.template(values, overrides, *MONITORING_API_FLAGS)
        assert result.returncode != 0, "the chart accepted the values"
        return result.stderr


_RENDER_CACHE: dict[object, RenderedChart] = {}
"""Many tests render the same values."""


def config_sources(pod: Manifest) -> list[Manifest]:
    """Return the ConfigMap of a pod's configuration directory, followed by the other sources of its files."""
    [volume] = [volume for volume in pod["volumes"] if volume["name"] == "config"]
    return volume["projected"]["sources"] if "projected" in volume else [volume]


def manifests(text: str) -> Iterator[Manifest]:
    yield from (document for document in yaml.load_all(text, yaml.CSafeLoader) if document)
