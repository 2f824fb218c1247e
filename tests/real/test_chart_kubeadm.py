"""The chart's `kubeadm` value, rendered with Helm."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from etcd_dr.config.load import parse_config
from etcd_dr.domain.kubeadm.kubelet_settings import KUBELET_FILES
from etcd_dr.domain.kubeadm.pod_access import PERMISSION_HINT
from etcd_dr.hints import hint_commands
from real.helm_chart import RECOMMENDED, Chart, Overrides

pytestmark = pytest.mark.suite("quick")

CLUSTER = "config.clusters[0]"


def host_paths(pod: dict) -> list[str]:
    """Return the node's paths that the operator's container mounts."""
    mounted = {mount["name"] for mount in pod["containers"][0]["volumeMounts"]}
    return [
        volume["hostPath"]["path"] for volume in pod["volumes"] if "hostPath" in volume and volume["name"] in mounted
    ]


@pytest.mark.parametrize("overrides", [{}, {"onControlPlane": False}], ids=str)
def test_the_pod_reads_the_files_of_a_control_plane_node_and_nothing_else(chart: Chart, overrides: Overrides) -> None:
    pod = chart.render(RECOMMENDED, overrides).pod

    [container] = pod["containers"]
    terms = pod["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]["nodeSelectorTerms"]
    assert host_paths(pod) == ["/etc/kubernetes"]
    assert {"name": "kubeadm-files", "mountPath": "/etc/kubernetes", "readOnly": True} in container["volumeMounts"]
    assert pod["securityContext"]["runAsUser"] == 0
    assert container["securityContext"]["capabilities"] == {"drop": ["ALL"]}
    assert terms == [{"matchExpressions": [{"key": "node-role.kubernetes.io/control-plane", "operator": "Exists"}]}]
    assert {"key": "node-role.kubernetes.io/control-plane", "operator": "Exists"} in pod["tolerations"]


def test_reading_the_files_needs_no_additional_role(chart: Chart) -> None:
    with_files = chart.render(RECOMMENDED)
    without_files = chart.render(RECOMMENDED, {"kubeadm": False, "etcdCertificates.secretName": "etcd-client"})

    for kind in ("Role", "RoleBinding", "ClusterRole", "ClusterRoleBinding"):
        assert with_files.get(kind) == without_files.get(kind)


def test_the_init_container_copies_the_kubelet_files_that_are_not_mounted(chart: Chart) -> None:
    [container] = chart.render(RECOMMENDED).pod["initContainers"]

    assert set(container["args"]) == {path for path in KUBELET_FILES if not path.startswith("/etc/kubernetes/")}


def test_the_init_container_copies_only_the_settings_of_an_etcd_service(chart: Chart, tmp_path: Path) -> None:
    needed = {
        "etc/systemd/system/etcd.service": "[Service]\nEnvironmentFile=-/etc/etcd.env\n",
        "etc/systemd/system/etcd.service.d/limits.conf": "[Service]\nEnvironmentFile=/etc/etcd/limits\n",
        "etc/etcd.env": "ETCD_NAME=etcd1\n",
        "etc/etcd/limits": "ETCD_SNAPSHOT_COUNT=100\n",
    }
    for name, text in (needed | {"etc/shadow": "root:x"}).items():
        (tmp_path / "node" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "node" / name).write_text(text)
    [container] = chart.render(RECOMMENDED).pod["initContainers"]
    script = container["command"][-1].replace('"/node', f'"{tmp_path}/node').replace('"/host', f'"{tmp_path}/host')

    subprocess.run([sys.executable, "-c", script, *container["args"]], check=True)

    host = tmp_path / "host"
    assert {str(file.relative_to(host)): file.read_text() for file in host.rglob("*") if file.is_file()} == needed


def test_additional_paths_are_mounted_once_and_read_only(chart: Chart) -> None:
    paths = ["/srv/a/b", "/srv/a/", "/srv/ab", "/etc/kubernetes/pki"]

    rendered = chart.render(RECOMMENDED, {"kubeadmHostPaths": paths})

    assert host_paths(rendered.pod) == ["/etc/kubernetes", "/srv/a", "/srv/ab"]
    assert {"name": "kubeadm-host-0", "mountPath": "/host/srv/a", "readOnly": True} in rendered.container[
        "volumeMounts"
    ]
    assert rendered.container["securityContext"]["capabilities"] == {"drop": ["ALL"], "add": ["DAC_OVERRIDE"]}


def test_the_values_for_an_unreadable_file_extend_the_security_contexts(chart: Chart) -> None:
    rendered = chart.render(RECOMMENDED, yaml.safe_load("\n".join(hint_commands(PERMISSION_HINT))))

    assert rendered.pod["securityContext"]["seLinuxOptions"] == {"type": "spc_t"}
    assert rendered.pod["securityContext"]["runAsUser"] == 0
    assert rendered.container["securityContext"]["capabilities"] == {"drop": ["ALL"], "add": ["DAC_OVERRIDE"]}


def test_the_cli_reads_the_values_as_the_chart_does(chart: Chart) -> None:
    rendered = parse_config(yaml.safe_dump(chart.render(RECOMMENDED).config), {}, subject="rendered")
    from_values = parse_config(RECOMMENDED.read_text(), {}, subject="values")

    assert rendered.clusters[0].etcd.kubeadm
    assert rendered.clusters[0].control_plane_files.kubeadm
    assert from_values.clusters == rendered.clusters


def test_an_existing_mount_of_the_directory_is_not_duplicated(chart: Chart) -> None:
    overrides = {
        "extraVolumes": [{"name": "kubernetes", "hostPath": {"path": "/etc/kubernetes"}}],
        "extraVolumeMounts": [{"name": "kubernetes", "mountPath": "/etc/kubernetes/"}],
    }

    assert host_paths(chart.render(RECOMMENDED, overrides).pod) == ["/etc/kubernetes"]


@pytest.mark.parametrize(
    ("overrides", "error"),
    [
        ({f"{CLUSTER}.talos": {}}, "must not have talos"),
        ({"kubeadm": False, f"{CLUSTER}.etcd": {"kubeadm": True}}, "not mounted in the pod"),
    ],
    ids=str,
)
def test_rejects_values_with_which_the_pod_would_fail(chart: Chart, overrides: Overrides, error: str) -> None:
    assert error in chart.render_error(RECOMMENDED, overrides)
