"""A copied file must not give a new machine the settings of another machine."""

from __future__ import annotations

import pytest
import yaml

from builders.kubeadm_files import MANIFESTS, static_pod
from etcd_dr.domain.kubeadm.copied_files import adapt_file, find_interfaces, find_mount_points, find_named_hosts
from etcd_dr.domain.kubeadm.steps import KubeadmMachine

FIRST = KubeadmMachine(node="new1", name="new1", address="10.0.0.7")
SECOND = KubeadmMachine(node="new2", name="new2", address="10.0.0.1")
LOST = {"cp1", "10.0.0.1", "cp2", "10.0.0.2"}
HAPROXY = "/etc/haproxy/haproxy.cfg"
KUBE_VIP = f"{MANIFESTS}/kube-vip.yml"


def adapt(path: str, body: bytes, machine: KubeadmMachine) -> bytes:
    return adapt_file(path, body, machine, new_machines=[FIRST, SECOND], lost_hosts=LOST)


def kube_vip(kubeconfig: str, **variables: str) -> bytes:
    pod = yaml.safe_load(
        static_pod("kube-vip", mounts={f"/etc/kubernetes/{kubeconfig}:/etc/kubernetes/admin.conf": ""})
    )
    environment = [{"name": name, "value": value} for name, value in {"port": "6443", **variables}.items()]
    pod["spec"]["containers"][0] |= {"image": "kube-vip:v1", "env": environment}
    return yaml.safe_dump(pod).encode()


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_haproxy_gets_the_new_backends_and_its_own_address(newline: str) -> None:
    def config(address: str, *servers: str) -> bytes:
        lines = ["frontend api", f"  bind {address}:8443"]
        for port in (6443, 80):
            lines += [
                f"backend b{port}",
                *(f"  server {server}:{port} check" for server in (*servers, "cp3 10.0.0.10")),
            ]
        return newline.join([*lines, ""]).encode()

    old = config("10.0.0.1", "one 10.0.0.1", "two cp2.example.com")

    first = adapt(HAPROXY, old, FIRST)

    assert first == config("10.0.0.7", "new1 10.0.0.7", "new2 10.0.0.1")
    assert adapt(HAPROXY, first, SECOND) == config("10.0.0.1", "new1 10.0.0.7", "new2 10.0.0.1")
    assert find_named_hosts(HAPROXY, old, LOST | {"cp3"}, lost_hosts=LOST) == []


def test_kube_vip_gets_its_own_identity_and_a_kubeconfig_that_every_node_has() -> None:
    old = kube_vip("super-admin.conf", vip_nodename="cp1", bgp_routerid="10.0.0.1", vip_interface="ens3")

    new = adapt(KUBE_VIP, adapt(KUBE_VIP, old, SECOND), FIRST)

    assert new == kube_vip("admin.conf", vip_nodename="new1", bgp_routerid="10.0.0.7", vip_interface="ens3")
    assert find_named_hosts(KUBE_VIP, old, LOST, lost_hosts=LOST) == []
    assert find_interfaces(KUBE_VIP, old) == ["ens3"]


@pytest.mark.parametrize(
    ("path", "body", "hosts"),
    [
        ("/etc/keepalived/keepalived.conf", b"unicast_src_ip 10.0.0.1\nrouter_id cp1\n", ["10.0.0.1", "cp1"]),
        ("/etc/nginx/nginx.conf", b"server cp2.example.com:6443;", ["cp2"]),
        (HAPROXY, b"log 10.0.0.2:514 local0", ["10.0.0.2"]),
        pytest.param(KUBE_VIP, kube_vip("admin.conf", bgp_peers="10.0.0.2:65000"), ["10.0.0.2"], id="kube-vip"),
        (KUBE_VIP, b"[cp1", ["cp1"]),
        ("/etc/app.conf", b"10.0.0.10 110.0.0.1 cp10 tcp1 cp1-old \xff", []),
        ("/etc/app.conf", b"# written on cp1\nport 1 # as on cp2", []),
        ("/etc/app.crt", b"-----BEGIN CERTIFICATE-----\nab/cp1+\n-----END CERTIFICATE-----", []),
    ],
)
def test_finds_a_lost_machine_in_any_other_setting(path: str, body: bytes, hosts: list[str]) -> None:
    assert find_named_hosts(path, body, LOST, lost_hosts=LOST) == hosts


@pytest.mark.parametrize(
    ("path", "kind", "directories", "files"),
    [
        ("/var/log/audit", "Directory", ["/var/log/audit"], []),
        ("/var/log/audit", "DirectoryOrCreate", [], []),
        ("/var/log/audit/api.log", "FileOrCreate", ["/var/log/audit"], []),
        ("/var/log/audit/api.log", "File", [], ["/var/log/audit/api.log"]),
        ("/var/log/audit/api.log", "", [], ["/var/log/audit/api.log"]),
        ("/etc/kubernetes/policy.yaml", "File", [], []),
        ("/sys/fs/bpf", "Directory", [], []),
    ],
)
def test_lists_the_mount_points_that_the_kubelet_does_not_create(
    path: str, kind: str, directories: list[str], files: list[str]
) -> None:
    assert find_mount_points([static_pod("kube-apiserver", mounts={path: kind})]) == (directories, files)


@pytest.mark.parametrize("setting", ["vip_servicesinterface", "bgp_routerinterface", "bgp_sourceif"])
def test_finds_every_interface_that_kube_vip_needs(setting: str) -> None:
    assert find_interfaces(KUBE_VIP, kube_vip("admin.conf", vip_interface="lo", **{setting: "ens3"})) == ["ens3", "lo"]
