"""Collecting the files that a kubeadm node's static pods need."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

import pytest

from builders.kubeadm_files import API_SERVER, MANIFESTS, PKI, api_server, kubeadm_node, static_pod
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.kubeadm.file_collection import LocalKubeadmSource
from etcd_dr.domain.kubeadm.reprovision_files import KUBEADM_MANIFESTS
from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFileLimits
from etcd_dr.domain.snapshots.file_coverage import IDENTITY_FILES
from etcd_dr.ports.files import GatheredFiles

BASICS = {*KUBEADM_MANIFESTS, *(f"{PKI}/{name}" for name in IDENTITY_FILES)}
BALANCER = {f"{MANIFESTS}/balancer.yaml": static_pod("balancer", mounts={"/etc/balancer": "Directory"})}


def gather(root: Path, files: Mapping[str, bytes], *, max_files: int = 1000) -> GatheredFiles:
    for path, body in files.items():
        file = root / path.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(body)
    return LocalKubeadmSource(root).gather(
        limits=ControlPlaneFileLimits(files=max_files), cancellation=CancellationSwitch()
    )


def paths(gathered: GatheredFiles) -> set[str]:
    return {file.name.removeprefix("local") for file in gathered.files}


def test_collects_what_the_manifests_lead_to_and_nothing_that_kubeadm_issues(tmp_path: Path) -> None:
    needed = {
        **BALANCER,
        "/etc/balancer/conf.d/main.cfg": b"global",
        "/srv/adm/all.yaml": b"plugins: [{configuration: {kubeConfigFile: webhook.conf}}]",
        "/srv/adm/webhook.conf": b"users: [{user: {client-key: client.key}}]",
        "/srv/adm/client.key": b"key",
    }
    manifest = api_server("--admission-control-config-file=/srv/adm/all.yaml", mounts={"/srv/adm": "Directory"})

    gathered = gather(tmp_path, kubeadm_node() | needed | {API_SERVER: manifest, "/srv/adm/unused": b""})

    assert paths(gathered) == BASICS | needed.keys()
    assert gathered.missing == ()


def test_a_large_directory_does_not_displace_the_identity(tmp_path: Path) -> None:
    many = {f"/etc/balancer/{number}.cfg": b"" for number in range(30)}

    gathered = gather(tmp_path, kubeadm_node() | BALANCER | many, max_files=20)

    assert paths(gathered) > BASICS
    assert [file.reason for file in gathered.missing] == ["control_plane_files.max_files exceeded"]


def test_a_machine_without_manifests_is_reported(tmp_path: Path) -> None:
    assert [file.name for file in gather(tmp_path, {}).missing] == [f"local{MANIFESTS}"]


def test_the_static_pods_of_another_distribution_are_not_followed(tmp_path: Path) -> None:
    assert paths(gather(tmp_path, BALANCER | {"/etc/balancer/main.cfg": b""})) == BALANCER.keys()


def test_collects_the_settings_of_the_kubelet_and_of_an_etcd_service(tmp_path: Path) -> None:
    settings = {
        API_SERVER: api_server("--etcd-servers=https://10.0.0.1:2379"),
        "/etc/systemd/system/etcd.service": b"[Service]\nExecStart=/usr/local/bin/etcd\n",
        "/etc/systemd/system/etcd.service.d/env.conf": b"[Service]\nEnvironmentFile=/etc/etcd.env\n",
        "/etc/etcd.env": b"ETCD_TRUSTED_CA_FILE=/etc/ssl/etcd/ssl/ca.pem\n"
        b"ETCD_CERT_FILE=/etc/ssl/etcd/ssl/member-cp1.pem\nETCD_KEY_FILE=/etc/ssl/etcd/ssl/member-cp1-key.pem\n",
        "/etc/ssl/etcd/ssl/ca-key.pem": b"key",
        "/var/lib/kubelet/kubeadm-flags.env": b"",
    }

    gathered = gather(tmp_path, settings | {"/etc/ssl/etcd/ssl/admin-cp1-key.pem": b"key"})

    assert paths(gathered) == settings.keys()
    assert gathered.missing == ()


def test_a_pod_collects_the_same_files_from_its_mounts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    on_node = gather(tmp_path, kubeadm_node() | BALANCER | {"/etc/balancer/conf.d/main.cfg": b"global"})
    (tmp_path / "etc/kubernetes/pki").rename(tmp_path / "etc/kubernetes/ssl")
    (tmp_path / "etc/kubernetes/pki").symlink_to("/etc/kubernetes/ssl")
    (tmp_path / "etc/balancer/loop").symlink_to("loop")
    monkeypatch.setenv("NODE_FILES_ROOT", str(tmp_path))

    in_pod = LocalKubeadmSource().gather(limits=ControlPlaneFileLimits(), cancellation=CancellationSwitch())

    assert set(in_pod.files) >= set(on_node.files)
    assert "local/etc/balancer/loop" in [file.name for file in in_pod.missing]
