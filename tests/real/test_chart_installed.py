"""The chart on a real API server: what helm renders is accepted there, as a release and as plain manifests."""

from __future__ import annotations

import base64
import json
import re
import shutil
import subprocess
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import yaml

from etcd_dr.adapters.signing_key import parse_signing_key
from real.chart_rig import ALONE, CHART, KUBEADM, TALOS, Chart, manifests
from real.kubeadm.machines import wait_for
from real.peers.kube_apiserver import KubeApiserver
from tools.chart_renderings import renderings

DEFINITIONS = ("etcdsnapshots.etcd-dr.io", "etcddrills.etcd-dr.io")


@dataclass(frozen=True, slots=True)
class Site:
    """A server of its own, because definitions belong to all namespaces, and programs that must succeed with it."""

    server: KubeApiserver
    chart: Chart
    kubectl: Path

    def helm(self, *words: str | Path) -> str:
        done = self.chart.run(*words, "--kubeconfig", self.server.admin_kubeconfig, "--namespace", "etcd-dr")
        assert done.returncode == 0, done.stderr
        return done.stdout

    def ask(self, *words: str | Path, said: str | None = None) -> subprocess.CompletedProcess[str]:
        command = [self.kubectl, f"--kubeconfig={self.server.admin_kubeconfig}", *words]
        done = subprocess.run(command, input=said, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        return done

    def get(self, *words: str) -> dict[str, Any]:
        return json.loads(self.ask("get", *words, "-n", "etcd-dr", "-o", "json").stdout)


@pytest.fixture
def any_site(
    fresh_kube_apiserver: Callable[[], KubeApiserver], chart: Chart, stock_program: Callable[[str], Path]
) -> Site:
    return Site(fresh_kube_apiserver(), chart, stock_program("kubectl"))


@pytest.fixture
def site(any_site: Site) -> Site:
    if any_site.server.release < (1, 25):
        pytest.skip("the chart asks for an API server of 1.25: make envtest")
    any_site.ask("create", "namespace", "etcd-dr")
    any_site.ask("label", "namespace", "etcd-dr", "kube-system", "pod-security.kubernetes.io/warn=restricted")
    return any_site


def test_signing_key_is_made_once_and_stays(any_site: Site, tmp_path: Path) -> None:
    """An upgrade, a new node, a removal and a second installation leave the keys that are there as they are."""
    about = shutil.copytree(CHART, tmp_path / "etcd-dr") / "Chart.yaml"  # a Secret is the same on older servers
    about.write_text(re.sub(r"^kubeVersion: .*$", 'kubeVersion: ">=1.19.0-0"', about.read_text(), flags=re.MULTILINE))
    cluster = {"name": "prod", "store": "backups", "etcd": {"endpoints": ["http://10.0.0.1:2379"]}}
    store, values = {"name": "backups", "s3": {"bucket": "backups"}}, tmp_path / "values.yaml"
    config = {"clusters": [cluster], "stores": [store], "encryption": {"enabled": False}}
    values.write_text(yaml.safe_dump({"config": config, "signing": {"create": True}}))
    change = ("etcd-dr", about.parent, "--values", values, "--server-side=false")  # which old servers do for no Service

    said = any_site.helm("install", *change, "--create-namespace")
    first = any_site.get("secret", "etcd-dr-signing")["data"]["signing.key"]
    any_site.helm("upgrade", *change, "--set", "signing.nodes={cp1,cp2}")
    second = any_site.get("secret", "etcd-dr-signing")["data"]
    any_site.helm("uninstall", "etcd-dr")
    any_site.helm("install", *change)

    assert parse_signing_key(base64.b64decode(first), subject="").public_key.startswith("ssh-ed25519 ")
    assert "etcd-dr keygen -y /dev/stdin" in said
    assert (second.keys(), len(set(second.values()))) == ({"signing.key", "cp1", "cp2"}, 3)
    assert (second["signing.key"], any_site.get("secret", "etcd-dr-signing")["data"]) == (first, second)


@pytest.mark.matrix
def test_release_is_installed_changed_and_taken_away(site: Site) -> None:
    """Every object is accepted; an upgrade changes the replicas; what is left in the end are the definitions."""
    change = ("etcd-dr", CHART, "--values", TALOS, "--set", "talos.serviceAccount=false")

    site.helm("install", *change)
    kinds = {each["kind"] for each in site.get("all,pdb,networkpolicy,role,rolebinding")["items"]}
    assert {"Deployment", "Service", "PodDisruptionBudget", "NetworkPolicy", "Role", "RoleBinding"} <= kinds
    assert site.get("deployment", "etcd-dr")["spec"]["replicas"] == 2

    site.helm("upgrade", *change, "--set", "replicas=1")
    assert site.get("deployment", "etcd-dr")["spec"]["replicas"] == 1

    site.helm("uninstall", "etcd-dr")
    assert site.get("deployments,pdb,networkpolicy,role")["items"] == []
    assert len(site.get("crd", *DEFINITIONS)["items"]) == 2


@pytest.mark.matrix
def test_second_release_takes_the_definitions_as_they_are(site: Site) -> None:
    """They stay when a release goes, and belong to it: helm would refuse to install them again for another one."""
    values = (CHART, "--values", KUBEADM)
    site.helm("install", "one", *values)

    assert "belong to release one in etcd-dr" in site.helm("install", "two", *values)
    assert "already existed" not in site.helm("upgrade", "one", *values)
    site.helm("uninstall", "one")
    site.helm("upgrade", "two", *values)
    site.helm("install", "three", *values)
    assert len(site.get("crd", *DEFINITIONS)["items"]) == 2


@pytest.mark.matrix
def test_plain_manifests_are_accepted(site: Site) -> None:
    """The server takes each, but for the kinds that others define; only a host path breaks "restricted"."""
    site.ask("create", "namespace", "apisix")
    for rendering in renderings():
        whole = manifests(rendering.manifest.read_text(encoding="utf-8"))
        ours = [each for each in whole if not each["apiVersion"].startswith(("monitoring.coreos.com", "talos.dev"))]
        assert ours

        done = site.ask("apply", "--server-side", "--dry-run=server", "-f", "-", said=yaml.safe_dump_all(ours))

        warnings = [line for line in done.stderr.splitlines() if line.startswith("Warning")]
        # The node affinity includes this deprecated label on purpose, and the chart's README explains the warning.
        warned = [
            "restricted volume types" in line for line in warnings if "node-role.kubernetes.io/master" not in line
        ]
        assert warned == [True] * (rendering.values == ALONE), done.stderr


@pytest.mark.matrix
def test_definitions_that_a_person_applied_are_left_alone_and_take_the_examples(site: Site) -> None:
    """docs/how-to/use-custom-resources.md shows how to; what Artifact Hub shows can be created as it stands."""
    annotations = yaml.safe_load((CHART / "Chart.yaml").read_text(encoding="utf-8"))["annotations"]
    examples = yaml.safe_dump_all(yaml.safe_load(annotations["artifacthub.io/crdsExamples"]))
    site.ask("apply", "-f", CHART / "files" / "crds")

    assert "are not managed by Helm" in site.helm("install", "one", CHART, "--values", KUBEADM)
    served = ("api-resources", "-o", "name")  # the list lags behind the definitions that the server has taken
    wait_for("the definitions", lambda: set(DEFINITIONS) <= set(site.ask(*served).stdout.split()), seconds=60)
    site.ask("create", "-n", "etcd-dr", "--dry-run=server", "-f", "-", said=examples)
