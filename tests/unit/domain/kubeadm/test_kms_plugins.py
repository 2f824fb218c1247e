"""Only the pod that provides a KMS socket may be started on a blank machine."""

from __future__ import annotations

import json

import pytest
import yaml

from builders.kubeadm_files import API_SERVER, MANIFESTS, PKI, as_control_plane_files, kubeadm_node
from etcd_dr.domain.kubeadm.kms_plugins import locate_plugin
from etcd_dr.domain.kubeadm.reprovision_files import select_reprovision_files
from etcd_dr.domain.nodes.kms import KmsProvider

MOUNT = {"name": "kms", "mountPath": "/kms"}


def pod(name: str, directory: str, *args: str) -> dict[str, bytes]:
    container = {"name": name, "args": args, "volumeMounts": [{"name": "a", "mountPath": directory}]}
    spec = {"containers": [container], "volumes": [{"name": "a", "hostPath": {"path": directory}}]}
    return {f"{MANIFESTS}/{name}.yaml": json.dumps({"kind": "Pod", "spec": spec}).encode()}


def locate(files: dict[str, bytes], volume: dict, **sidecars: list[dict]):
    server = yaml.safe_load(kubeadm_node()[API_SERVER])
    server["spec"]["containers"][0]["volumeMounts"].append(MOUNT)
    server["spec"]["volumes"].append({"name": "kms", **volume})
    for section, containers in sidecars.items():
        server["spec"].setdefault(section, []).extend(containers)
    files = kubeadm_node() | files | {API_SERVER: json.dumps(server).encode()}
    return locate_plugin(
        KmsProvider("vault", "v2", "/kms/a.sock"), select_reprovision_files(as_control_plane_files(files))
    )


def names(plugin) -> list[str]:
    return [container["name"] for container in json.loads(plugin.manifest)["spec"]["containers"]] if plugin else []


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({}, []),
        (pod("vip", "/var/run"), []),
        (pod("kms", "/run/vault"), ["kms"]),
        (pod("kms", "/run", "--listen=/run/vault/a.sock"), ["kms"]),
        (pod("new", "/run/vault", "b.sock") | pod("old", "/run/vault", "a.sock"), ["old"]),
    ],
)
def test_finds_the_static_pod(files: dict[str, bytes], expected: list[str]) -> None:
    provider, plugin = locate(files, {"hostPath": {"path": "/var/run/vault"}})

    assert (provider.socket, names(plugin)) == ("/var/run/vault/a.sock", expected)


@pytest.mark.parametrize(("section", "policy"), [("containers", None), ("initContainers", "Always")])
def test_runs_a_sidecar_without_the_api_server(section: str, policy: str | None) -> None:
    sidecar = {"name": "kms", "volumeMounts": [MOUNT], "restartPolicy": policy}

    provider, plugin = locate({}, {"emptyDir": {}}, **{section: [sidecar]})

    assert (provider.socket, names(plugin)) == ("/var/lib/etcd-dr-kms/shared/a.sock", ["kms"])


def test_the_pod_gets_its_credentials_but_not_the_keys_of_the_cluster() -> None:
    files = pod("kms", "/etc/kubernetes", "a.sock", "/etc/kubernetes/token") | {"/etc/kubernetes/token": b"secret"}

    _, plugin = locate(files, {"hostPath": {"path": "/etc/kubernetes"}})

    assert {"/etc/kubernetes/token", f"{PKI}/ca.crt"} <= set(plugin.paths)
    assert [path for path in plugin.paths if path.endswith(".key")] == []
