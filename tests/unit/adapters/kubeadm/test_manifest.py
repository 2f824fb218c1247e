"""Parsing etcd's static pod manifest, and changing it so that the member joins an existing cluster."""

from __future__ import annotations

from typing import Any

import pytest
import yaml

from etcd_dr.adapters.kubeadm.manifest import (
    ManifestUnreadable,
    container_and_program,
    manifest_for_join,
    read_manifest,
)

# The relevant parts of the manifest that kubeadm 1.31 writes.
KUBEADM = """\
apiVersion: v1
kind: Pod
metadata:
  annotations:
    kubeadm.kubernetes.io/etcd.advertise-client-urls: https://10.0.0.4:2379
  labels: {component: etcd, tier: control-plane}
  name: etcd
  namespace: kube-system
spec:
  containers:
  - command:
    - etcd
    - --advertise-client-urls=https://10.0.0.4:2379
    - --data-dir=/var/lib/etcd
    - --initial-advertise-peer-urls=https://10.0.0.4:2380
    - --initial-cluster=cp1=https://10.0.0.4:2380
    - --name=cp1
    image: registry.k8s.io/etcd:3.5.15-0
    name: etcd
    volumeMounts:
    - {mountPath: /var/lib/etcd, name: etcd-data}
    - {mountPath: /etc/kubernetes/pki/etcd, name: etcd-certs}
  hostNetwork: true
  volumes:
  - hostPath: {path: /etc/kubernetes/pki/etcd, type: DirectoryOrCreate}
    name: etcd-certs
  - hostPath: {path: /mnt/disk/etcd, type: DirectoryOrCreate}
    name: etcd-data
"""


def manifest_with(**container: Any) -> bytes:
    pod = yaml.safe_load(KUBEADM)
    pod["spec"]["containers"][0] |= container
    return yaml.safe_dump(pod).encode()


def test_reads_launch_settings_with_the_host_path_of_the_data_directory() -> None:
    manifest = read_manifest(KUBEADM.encode())

    assert manifest.launch.data_dir == "/mnt/disk/etcd"
    assert manifest.signature == "data-dir=/var/lib/etcd"
    assert manifest.launch.member_name == "cp1"
    assert manifest.launch.peer_urls == ("https://10.0.0.4:2380",)
    assert manifest.program == "etcd"
    assert manifest.container == "etcd"
    assert manifest.version == "3.5.15"


def test_resolves_a_nested_data_directory_and_a_separate_wal_directory() -> None:
    """The longest matching mount path applies."""
    mounts = [{"name": "etcd-data", "mountPath": "/var/lib"}, {"name": "etcd-certs", "mountPath": "/wal"}]
    text = manifest_with(
        command=["etcd", "--data-dir=/var/lib/etcd/data"], args=["--wal-dir", "/wal"], volumeMounts=mounts
    )

    launch = read_manifest(text).launch

    assert launch.data_dir == "/mnt/disk/etcd/etcd/data"
    assert launch.wal_dir == "/etc/kubernetes/pki/etcd"


@pytest.mark.parametrize(
    "container",
    [
        {"command": ["/bin/sh", "-c", "exec etcd --data-dir=/var/lib/etcd/a"]},
        {"command": ["sh", "-ec"], "args": ["cd /var/lib/etcd\nnice -n -5 etcd --data-dir a"]},
        {"command": ["etcd", "--data-dir=$(ROOT)/a"], "env": [{"name": "ROOT", "value": "/var/lib/etcd"}]},
        {"command": ["env", "ETCD_DATA_DIR=a", "etcd"], "workingDir": "/var/lib/etcd"},
        {"command": [], "args": ["--data-dir=/var/lib/etcd/a"]},
    ],
)
def test_follows_the_command_to_etcd(container: dict[str, Any]) -> None:
    manifest = read_manifest(manifest_with(**container))

    assert manifest.launch.data_dir == "/mnt/disk/etcd/a"
    assert manifest.program == "etcd"


@pytest.mark.parametrize(
    "container",
    [
        {"command": ["/entrypoint.sh", "--data-dir=/var/lib/etcd"]},
        {"command": ["sh", "-c", ". /etc/etcd.env; exec etcd --data-dir=/var/lib/etcd"]},
        {"env": [{"name": "ETCD_WAL_DIR", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}]},
    ],
)
def test_uncertain_data_directory_comes_with_advice(container: dict[str, Any]) -> None:
    with pytest.raises(ManifestUnreadable) as raised:
        read_manifest(manifest_with(**container))

    assert "--data-dir" in raised.value.advice


def test_join_manifest_uses_variables_if_a_shell_would_drop_the_flags() -> None:
    text = manifest_with(command=["sh", "-c", "exec etcd --data-dir=/var/lib/etcd"])

    container = yaml.safe_load(manifest_for_join(text, {"cp1": ["https://a:2380"]}))["spec"]["containers"][0]

    assert len(container["command"]) == 3
    assert {"name": "ETCD_INITIAL_CLUSTER_STATE", "value": "existing"} in container["env"]


def test_join_manifest_only_appends_the_join_flags() -> None:
    """The last occurrence of a flag takes effect."""
    copy = yaml.safe_load(
        manifest_for_join(KUBEADM.encode(), {"cp1": ["https://10.0.0.4:2380"], "cp2": ["https://b:2380"]})
    )

    original = yaml.safe_load(KUBEADM)
    command = copy["spec"]["containers"][0].pop("command")
    assert command[-2:] == [
        "--initial-cluster=cp1=https://10.0.0.4:2380,cp2=https://b:2380",
        "--initial-cluster-state=existing",
    ]
    assert command[:-2] == original["spec"]["containers"][0].pop("command")
    assert copy == original


def test_join_manifest_updates_environment_variables_in_place() -> None:
    """etcd does not start if both a flag and a variable specify the same setting."""
    text = manifest_with(env=[{"name": "ETCD_INITIAL_CLUSTER_STATE", "value": "new"}])

    container = yaml.safe_load(manifest_for_join(text, {"cp1": ["https://a:2380"]}))["spec"]["containers"][0]

    assert container["env"] == [{"name": "ETCD_INITIAL_CLUSTER_STATE", "value": "existing"}]
    assert not any("initial-cluster-state" in argument for argument in container["command"])


@pytest.mark.parametrize(
    "text",
    [
        b"",
        b"\xff\xfe",
        b"a: [",
        b"kind: Pod",
        b"kind: Service",
        b"kind: Pod\nspec: {containers: []}",
        b"kind: Pod\nspec: {containers: [{name: other, command: [sleep]}]}",
        manifest_with(command=["/bin/sh", "-c", "exec etcd"]),
        manifest_with(command=[]),
        manifest_with(volumeMounts=[]),
        manifest_with(volumeMounts=[{"name": "unknown", "mountPath": "/var/lib/etcd"}]),
    ],
)
def test_rejects_an_invalid_or_unsupported_manifest(text: bytes) -> None:
    with pytest.raises(ManifestUnreadable):
        read_manifest(text)


def test_reads_settings_from_a_config_file_as_on_rke2() -> None:
    """The file path and the data directory are container paths. A missing file is an error."""
    text = manifest_with(command=["etcd", "--config-file=/var/lib/etcd/config"])
    config = b"name: cp1\ndata-dir: /var/lib/etcd/data\ninitial-advertise-peer-urls: https://10.0.0.4:2380\n"

    launch = read_manifest(text, read_config={"/mnt/disk/etcd/config": b"text\n" + config}.__getitem__).launch

    assert launch.member_name == "cp1"
    assert launch.data_dir == "/mnt/disk/etcd/data"
    with pytest.raises(ManifestUnreadable, match="/mnt/disk/etcd/config, which does not exist") as raised:
        read_manifest(text, read_config=lambda _: b"missing\n")
    assert raised.value.config_fault is not None


def test_reports_the_line_of_force_new_cluster_and_the_liveness_timeout() -> None:
    """kubeadm's liveness probe tolerates 80 seconds of failures."""
    text = manifest_with(args=["--force-new-cluster"], livenessProbe={"failureThreshold": 8, "periodSeconds": 10})
    line = next(n for n, content in enumerate(text.decode().splitlines(), start=1) if "force-new-cluster" in content)

    launch = read_manifest(text, path="/etc/kubernetes/manifests/etcd.yaml").launch

    assert launch.forces_new_cluster == f"/etc/kubernetes/manifests/etcd.yaml, line {line}"
    assert launch.liveness_seconds == 80


def test_reads_the_container_and_program_names_of_kube_apiserver() -> None:
    text = b"kind: Pod\nspec: {containers: [{name: kube-apiserver, command: [/usr/local/bin/kube-apiserver, --v=2]}]}"

    assert container_and_program(text) == ("kube-apiserver", "kube-apiserver")
