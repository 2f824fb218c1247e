"""The files that a recovery may write to a node from an unsigned snapshot."""

from __future__ import annotations

import pytest

from etcd_dr.domain.kubeadm.backups import KUBEADM_FILES
from etcd_dr.domain.snapshots.file_admission import belongs_on_blank_machine, belongs_on_existing_node, restrict_mode

PEM = b"-----BEGIN CERTIFICATE-----\n"
UNIT = "/etc/systemd/system/etcd.service"
ETCD_SERVICE = b"[Service]\nEnvironmentFile=/etc/etcd.env\nExecStart=/usr/local/bin/etcd\n"


@pytest.mark.parametrize(
    "path",
    [
        *(path for path in KUBEADM_FILES if "/manifests/" not in path),
        "/etc/kubernetes/enc/enc.yaml",
        "/etc/kubernetes/kubelet-ca.crt",
        "/etc/ssl/etcd/ssl/ca-key.pem",
    ],
)
def test_usual_files_belong_on_every_node(path: str) -> None:
    assert belongs_on_existing_node(path, b"content")
    assert belongs_on_blank_machine(path, b"content")


@pytest.mark.parametrize(
    "path",
    [
        "/etc/cron.d/job",
        "/etc/cron.d/job.yaml",
        "/etc/profile.d/login.pem",
        "/root/.ssh/id.pub",
        "/usr/local/bin/etcd",
        "/etc/systemd/system/kubelet.service.d/10-more.conf",
        "/var/lib/kubelet/config.yaml",
        "/etc/kubernetes/kubelet.env",
        "/etc/kubernetes/kubelet.conf.d/more.yaml",
        "/etc/kubernetes/etcd-dr-20260820T030000Z-1/etcd.yaml",
        "/etc/kubernetes/pki/../../cron.d/job.pem",
        "/etc//kubernetes/pki/ca.crt",
        "/etc/etcd-dr/etcd-dr.yaml",
        "etc/kubernetes/pki/ca.crt",
    ],
)
def test_settings_of_the_host_never_belong_even_if_a_pod_refers_to_them(path: str) -> None:
    body = b"kind: Policy\n# " + PEM

    assert not belongs_on_existing_node(path, body, references=[path])
    assert not belongs_on_blank_machine(path, body)


@pytest.mark.parametrize("path", ["/srv/tls/server.key", "/etc/haproxy/haproxy.cfg", "/etc/kubernetes/check.sh"])
def test_other_files_need_a_reference_from_the_existing_node(path: str) -> None:
    assert not belongs_on_existing_node(path, PEM)
    assert belongs_on_existing_node(path, PEM, references=[path])
    assert belongs_on_existing_node(path, PEM, references=[path.rpartition("/")[0]])


@pytest.mark.parametrize("path", ["/etc/kubernetes/manifests/kube-vip.yaml", UNIT])
def test_only_a_blank_machine_gets_static_pods_and_the_unit(path: str) -> None:
    assert belongs_on_blank_machine(path, ETCD_SERVICE)
    assert not belongs_on_existing_node(path, ETCD_SERVICE, references=[path])


@pytest.mark.parametrize(
    ("path", "body", "belongs"),
    [
        ("/opt/certificates/ca.crt", PEM, True),
        ("/etc/audit/policy.yaml", b"kind: Policy", True),
        ("/etc/haproxy/conf.d/api.cfg", b"backend api", True),
        ("/opt/certificates/ca.crt", b"#!/bin/sh", False),
        ("/opt/application/settings.yaml", b"command: reboot", False),
        ("/etc/ld.so.preload", b"/etc/kubernetes/library.so", False),
        ("/etc/etcd.env", b"LD_PRELOAD=/etc/kubernetes/library.so", False),
        ("/etc/kubernetes/admin.conf", b"{users: [{user: {exec: {command: reboot}}}]}", False),
        (f"{UNIT}.d/more.conf", b"[Service]\n ExecStartPre=/sbin/reboot", False),
        (UNIT, b"ExecStart=/usr/../etc/kubernetes/etcd", False),
    ],
)
def test_content_decides_on_a_blank_machine(path: str, body: bytes, belongs: bool) -> None:
    assert belongs_on_blank_machine(path, body) is belongs


def test_only_the_scripts_of_static_pods_stay_executable() -> None:
    assert restrict_mode("/etc/keepalived/check.sh", 0o777, is_blank_machine=True) == 0o755
    assert restrict_mode("/opt/certificates/ca.crt", 0o777, is_blank_machine=True) == 0o644
    assert restrict_mode("/etc/kubernetes/pki/ca.key", 0o700) == 0o600
