"""A new kubelet gets the cluster's settings, but not the identity of the old machine."""

from __future__ import annotations

from collections.abc import Collection

import pytest

from etcd_dr.domain.kubeadm.kubelet_settings import KubeletSettings

FLAGS = "/var/lib/kubelet/kubeadm-flags.env"
DOCKER = "/run/cri-dockerd.sock"
CONTAINERD = "/run/containerd/containerd.sock"


def register(files: dict[str, str], *, on_machine: Collection[str] = (), **defaults: str):
    settings = KubeletSettings.parse({path: text.encode() for path, text in files.items()}, defaults=defaults)
    crictl = f"runtime-endpoint: unix://{CONTAINERD}".encode()
    existing = set(settings.paths(crictl)) & set(on_machine)
    return settings.for_machine(
        "new1", "10.0.0.7", old_hosts={"cp1", "10.0.0.1"}, existing=existing, crictl_config=crictl
    )


@pytest.mark.parametrize(
    "path", [FLAGS, "/etc/default/kubelet", "/etc/sysconfig/kubelet", "/etc/kubernetes/kubelet.env"]
)
@pytest.mark.parametrize(
    ("text", "flags", "dropped"),
    [
        (
            'A="--cloud-provider=external --provider-id=vm://1 --hostname-override=cp1"',
            {"cloud-provider": "external"},
            [],
        ),
        (
            "A=--max-pods 200 --rotate-certificates \\\n--v='2'\r\n",
            {"max-pods": "200", "rotate-certificates": "true", "v": "2"},
            [],
        ),
        ('# A="--v=9"\nA="--node-labels=topology.kubernetes.io/zone=a"', {}, []),
        ("A=--node-ip=192.168.0.1 --address=10.0.0.1", {"node-ip": "10.0.0.7", "address": "10.0.0.7"}, []),
        ("A=--node-ip=10.0.0.1,fd00::1", {"node-ip": "10.0.0.7"}, ["the second address in --node-ip"]),
        (
            "A=--cluster-dns=10.0.0.1 --cloud-config=/absent --root-dir=/data",
            {"root-dir": "/data"},
            ["--cluster-dns", "--cloud-config"],
        ),
    ],
)
def test_selects_the_flags(path: str, text: str, flags: dict[str, str], dropped: list[str]) -> None:
    registration, reported = register({path: text}, on_machine=["/data"])

    assert (registration.kubelet_flags, reported) == (flags, dropped)


@pytest.mark.parametrize(
    "files",
    [
        {FLAGS: f"A=--container-runtime-endpoint=unix://{DOCKER}"},
        {"/var/lib/kubelet/instance-config.yaml": f"containerRuntimeEndpoint: unix://{DOCKER}"},
    ],
)
@pytest.mark.parametrize(("sockets", "chosen"), [([CONTAINERD, DOCKER], DOCKER), ([CONTAINERD], CONTAINERD), ([], "")])
def test_prefers_the_old_runtime_to_that_of_crictl(files: dict[str, str], sockets: list[str], chosen: str) -> None:
    assert register(files, on_machine=sockets)[0].cri_socket.removeprefix("unix://") == chosen


def test_uses_the_implied_flags_only_if_the_backup_has_none() -> None:
    implied = {"cloud-provider": "external"}

    assert register({}, **implied)[0].kubelet_flags == implied
    assert register({FLAGS: 'A=""'}, **implied)[0].kubelet_flags == {}


def test_keeps_the_shared_fields_of_kubesprays_configuration() -> None:
    files = {
        "/etc/kubernetes/kubelet.env": b'KUBELET_ARGS="--config=/etc/kubernetes/kubelet-config.yaml"',
        "/etc/kubernetes/kubelet-config.yaml": b"{maxPods: 50, address: 10.0.0.1, providerID: vm, kubeletCgroups: /a}",
    }

    assert KubeletSettings.parse(files, defaults={}).config == {"maxPods": 50}
