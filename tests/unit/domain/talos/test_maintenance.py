"""Whether a stored Talos machine configuration fits a machine in maintenance mode."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
import yaml

from etcd_dr.domain.talos.config_documents import redact_error
from etcd_dr.domain.talos.machine_config import control_plane_file_host, parse_machine_config
from etcd_dr.domain.talos.maintenance import (
    MaintenanceMachine,
    find_misfits,
    find_version_misfits,
    predict_address,
    predict_etcd_version,
    predict_peer_addresses,
)
from etcd_dr.domain.talos.node_state import TalosVersion

MAC = "52:54:00:12:34:56"
MACHINE = MaintenanceMachine(
    host="10.1.0.1",
    fingerprint="abc=",
    address_specs={"eth0/10.1.0.1/24": {"address": "10.1.0.1/24", "scope": "global", "linkName": "eth0"}},
    links={"eth0": {"hardwareAddr": MAC, "driver": "virtio_net", "altNames": ["enp0s3"]}},
    disks={"sda": {"symlinks": ["/dev/disk/by-id/wwn-1"]}, "sr0": {"cdrom": True, "readonly": True}},
    volumes={"sda": {"name": ""}, "sr0": {"name": "iso9660"}},
)
EXT4_PARTITION = {"sda": {"name": "gpt"}, "sda1": {"name": "extfs", "parent": "sda"}}


def config(*documents: dict[str, Any], cluster: dict[str, Any] | None = None, **machine: Any) -> bytes:
    machine = {"type": "controlplane", "install": {"disk": "/dev/sda"}, **machine}
    return yaml.safe_dump_all([{"version": "v1alpha1", "machine": machine, "cluster": cluster}, *documents]).encode()


def with_interface(**interface: Any) -> bytes:
    return config(network={"interfaces": [interface]})


def link_config(name: str, address: str) -> dict[str, Any]:
    return {"kind": "LinkConfig", "name": name, "addresses": [{"address": address}]}


def alias(mac: str) -> dict[str, Any]:
    return {"kind": "LinkAliasConfig", "name": "net0", "selector": {"match": f'mac(link.permanent_addr) == "{mac}"'}}


def etcd_member(**settings: Any) -> bytes:
    return config({"kind": "EtcdMemberConfig", **settings})


def link_filter(name: str, destinations: list[str] | None) -> bytes:
    return config({"kind": "NetworkLinkIngressConfig", "name": name, "destinationAddresses": destinations})


def misfits(body: bytes, machine: MaintenanceMachine = MACHINE) -> list[str]:
    return list(find_misfits(parse_machine_config(body), machine))


@pytest.mark.parametrize(
    "body",
    [
        pytest.param(config({"kind": "HostnameConfig", "auto": "stable"}), id="default"),
        pytest.param(with_interface(interface="eth0", addresses=["10.1.0.1/24"]), id="own address"),
        pytest.param(with_interface(interface="enp0s3", dhcp=True, vip={"ip": "10.1.0.9"}), id="alternative name"),
        pytest.param(with_interface(interface="eth7", ignore=True), id="ignored interface"),
        pytest.param(with_interface(interface="lo", addresses=["169.254.1.1/32"]), id="shared address"),
        pytest.param(with_interface(interface="bond0", bond={"interfaces": ["eth0"]}), id="bond"),
        pytest.param(with_interface(deviceSelector={"driver": "virtio*", "physical": True}), id="selector"),
        pytest.param(config(alias(MAC), link_config("net0", "10.1.0.1/24")), id="alias"),
        pytest.param(config(install={"disk": "/dev/disk/by-id/wwn-1"}), id="disk symlink"),
        pytest.param(config(install={"disk": "/dev/sdz", "diskSelector": {"size": ">1GB"}}), id="disk selector"),
        pytest.param(config(cluster={"etcd": {"advertisedSubnets": ["!10.9.0.0/16"]}}), id="other subnet excluded"),
        pytest.param(etcd_member(advertisedSubnets=["10.1.0.0/16"]), id="subnet in EtcdMemberConfig"),
        *(
            pytest.param(
                config({"kind": kind, "name": "v0", "parent": "eth0"}, {"kind": "DHCPv4Config", "name": "v0"}), id=kind
            )
            for kind in ("MacVLANConfig", "VXLANConfig")
        ),
        pytest.param(
            config(
                {"kind": "VethConfig", "name": "v0", "peer": {"name": "v1"}}, {"kind": "VRFConfig", "links": ["v1"]}
            ),
            id="veth peer",
        ),
        pytest.param(link_filter("eth0", None), id="filter for the node's addresses"),
        pytest.param(link_filter("eth0", ["10.1.0.0/24"]), id="filter for the subnet"),
        pytest.param(link_filter("eth0.35", []), id="filter on another link"),
    ],
)
def test_configuration_fits(body: bytes) -> None:
    assert misfits(body) == []


@pytest.mark.parametrize(
    ("body", "cause"),
    [
        (config(type="init"), "init"),
        (config(cluster={"etcd": {"extraArgs": {"force-new-cluster": "true"}}}), "force-new-cluster"),
        (with_interface(interface="eth0", addresses=["10.0.0.1/24", "10.2.0.1/24"]), "10.0.0.1, 10.2.0.1"),
        (with_interface(interface="eno1", dhcp=True), "eno1"),
        (with_interface(interface="bond0", bond={"interfaces": ["eth0", "eth1"]}), "eth1"),
        (config({"kind": "BondConfig", "name": "bond0", "links": ["eth1"]}), "eth1"),
        (with_interface(deviceSelector={"hardwareAddr": "aa:*"}), "aa:*"),
        (config(alias("aa:aa:aa:aa:aa:aa")), "aa:aa:aa:aa:aa:aa"),
        (config(cluster={"etcd": {"advertisedSubnets": ["10.0.0.0/24"]}}), "advertisedSubnets"),
        (etcd_member(advertisedSubnets=["10.0.0.0/24"]), "advertisedSubnets in EtcdMemberConfig"),
        (etcd_member(listenSubnets=["10.0.0.0/24"]), "listenSubnets in EtcdMemberConfig"),
        (etcd_member(extraArgs={"force-new-cluster": ["true"]}), "force-new-cluster"),
        (config({"kind": "MacVLANConfig", "name": "v0", "parent": "eth1"}), "eth1"),
        (link_filter("eth0", ["10.0.0.1/32"]), "NetworkLinkIngressConfig"),
        (link_filter("eth0", []), "NetworkLinkIngressConfig"),
        (config(kubelet={"nodeIP": {"validSubnets": ["10.0.0.0/8", "!10.1.0.1/32"]}}), "validSubnets"),
        (config(install={"disk": "/dev/nvme0n1"}), "/dev/nvme0n1"),
        (config(install={"disk": "/dev/sr0"}), "/dev/sr0"),
    ],
)
def test_configuration_does_not_fit(body: bytes, cause: str) -> None:
    [misfit] = misfits(body)

    assert cause in misfit


@pytest.mark.parametrize(
    ("body", "old_address", "address"),
    [
        (config(), "", "10.1.0.1"),
        (with_interface(interface="eth0", addresses=["10.0.0.1/24"]), "", "10.0.0.1"),
        (with_interface(interface="eth0", cidr="10.0.0.1/24"), "", "10.0.0.1"),
        (with_interface(interface="eth0", vlans=[{"addresses": ["10.0.0.1/24"]}]), "", "10.0.0.1"),
        (config(link_config("eth0", "10.0.0.1/24")), "", "10.0.0.1"),
        (config({"kind": "LinkConfig", "addresses": [{"address": "10.0.0.1/32", "scope": "link"}]}), "", "10.1.0.1"),
        (config({"kind": "VethConfig", "name": "v0", "addresses": [{"address": "10.0.0.1/31"}]}), "", "10.1.0.1"),
        (with_interface(interface="eth0", addresses=["10.0.0.1/24", "10.1.0.7/24"]), "", "10.1.0.7"),
        (with_interface(interface="eth0", addresses=["10.0.0.1/24", "10.1.0.7/24"]), "10.0.0.1", "10.0.0.1"),
        (with_interface(interface="eth0", dhcp=True, vlans=[{"addresses": ["192.168.0.1/24"]}]), "", "10.1.0.1"),
        (with_interface(interface="eth1", addresses=["192.168.0.1/24"]), "10.1.0.1", "10.1.0.1"),
    ],
)
def test_predicts_the_address_after_the_installation(body: bytes, old_address: str, address: str) -> None:
    assert predict_address(parse_machine_config(body), MACHINE, old_address=old_address) == address


def unattended(expression: str) -> bytes:
    install = {"kind": "UnattendedInstallConfig", "provisioning": {"diskSelector": {"match": expression}}}
    return config(install, install=None)


@pytest.mark.parametrize(
    ("disk", "volumes", "cause"),
    [
        ("/dev/sda", {"sdb": {"name": "xfs"}}, ""),
        ("/dev/vda", {}, "has only /dev/sda, /dev/sdb"),
        ("/dev/sda", {"sda": {"name": "iso9660"}}, "boot medium"),
        ("/dev/sda", EXT4_PARTITION, "contains data"),
    ],
)
def test_both_formats_of_the_install_disk_are_checked_alike(disk: str, volumes: dict[str, Any], cause: str) -> None:
    machine = replace(MACHINE, disks={"sda": {}, "sdb": {}}, volumes=volumes)

    problems = misfits(unattended(f'disk.dev_path == "{disk}"'), machine)

    assert problems == misfits(config(install={"disk": disk}), machine)
    assert [cause in problem for problem in problems] == ([True] if cause else [])


def test_device_path_in_an_expression_does_not_match_a_symbolic_link() -> None:
    assert misfits(unattended('disk.dev_path == "/dev/disk/by-id/wwn-1"')) != []
    assert misfits(unattended("'/dev/disk/by-id/wwn-1' in disk.symlinks")) == []


@pytest.mark.parametrize(
    ("body", "installed", "running", "cause"),
    [
        (config(), "v1.11.5", "1.13", "the cluster runs Talos 1.13"),
        (config({"kind": "HostnameConfig"}), "v1.8.4", "", "require Talos 1.12"),
        (config(install={"grubUseUKICmdline": False}), "v1.11.5", "", "require Talos 1.12"),
        (config({"kind": "HostnameConfig"}), "v1.12.0", "v1.12.6", ""),
        (config({"kind": "KubeNodeConfig"}), "v1.13.9", "", "require Talos 1.14"),
        (config({"kind": "EtcdCAConfig"}), "v1.14.9", "", "require Talos 1.15"),
        (config({"kind": "EtcdCAConfig"}), "v1.16.0", "1.15", ""),
        (config(), "v1.13.9", "1.12", ""),
        (config(), "", "1.13", ""),
    ],
)
def test_installer_must_not_downgrade_talos(body: bytes, installed: str, running: str, cause: str) -> None:
    problems = find_version_misfits(
        parse_machine_config(body), TalosVersion(installed), talos_version=running, etcd_version=""
    )

    assert [cause in problem for problem in problems] == ([True] if cause else [])


def test_translated_address_must_be_in_the_certificate() -> None:
    behind_nat = replace(MACHINE, host="203.0.113.1")

    assert "certSANs" in misfits(config(), behind_nat)[0]
    assert misfits(config(certSANs=["203.0.113.1"]), behind_nat) == []


@pytest.mark.parametrize("install", [{"disk": "/dev/sda"}, {"diskSelector": {"size": ">1GB"}}])
def test_installer_must_not_overwrite_data(install: dict[str, Any]) -> None:
    used = replace(MACHINE, volumes=EXT4_PARTITION)

    assert "contains data" in misfits(config(install=install), used)[0]
    assert misfits(config(install=install), replace(used, is_installed=True)) == []


def test_installer_must_not_overwrite_the_boot_medium() -> None:
    booted_from_usb = replace(MACHINE, volumes={"sda": {"name": "iso9660"}})

    assert "boot medium" in misfits(config(), booted_from_usb)[0]


@pytest.mark.parametrize(
    ("body", "is_installed", "minor"),
    [
        (config(install={"image": "factory.example:5000/installer/abc:v1.10.3"}), False, 5),
        (config(install={"image": "installer:v1.10.3"}), True, 6),
        (config(), False, 6),
        (config(cluster={"etcd": {"image": "etcd:v3.7.1"}}), False, 7),
        (etcd_member(image="registry.example:5000/etcd:3.7.1"), False, 7),
        (config(install={"image": "installer:v1.15.0"}), False, 7),
    ],
)
def test_predicts_the_etcd_version(body: bytes, is_installed: bool, minor: int) -> None:
    machine = replace(MACHINE, release=TalosVersion("v1.13.9"), is_installed=is_installed)

    settings = parse_machine_config(body)

    version = predict_etcd_version(settings, machine.release_with(settings))

    assert version is not None
    assert version.minor == minor


def test_peer_addresses_follow_the_subnets_in_the_member_document() -> None:
    links = link_config("eth0", "10.1.0.1/24"), link_config("eth1", "10.2.0.1/24")
    settings = parse_machine_config(config(*links, {"kind": "EtcdMemberConfig", "advertisedSubnets": ["10.2.0.0/16"]}))

    assert predict_peer_addresses(settings, MACHINE, address="10.1.0.1") == ["10.2.0.1"]


def test_reads_the_host_name_and_the_endpoint_from_separate_documents() -> None:
    settings = parse_machine_config(
        config(
            {"kind": "HostnameConfig", "hostname": "cp1.example.org"},
            {"kind": "KubeClusterConfig", "endpoint": "https://10.0.0.1:6443"},
        )
    )

    assert (settings.hostname, settings.endpoint_host) == ("cp1", "10.0.0.1")


@pytest.mark.parametrize("body", [b"machine: {token: [secret", b"token: secret", b"- secret"])
def test_invalid_configuration_is_not_quoted(body: bytes) -> None:
    with pytest.raises(ValueError, match="the file") as raised:
        parse_machine_config(body)

    assert "secret" not in str(raised.value)


@pytest.mark.parametrize(
    ("message", "redacted"),
    [
        ("unknown keys found during decoding:\nmachine:\n    pin: hunter2\n", "unknown keys found during decoding:"),
        ("cannot unmarshal !!str `abc123....` into bool", "cannot unmarshal !!str ... into bool"),
        ('1 error occurred:\n\t* invalid token "abc123.secret"\n\n', '1 error occurred: * invalid token "..."'),
    ],
)
def test_errors_from_talos_lose_the_configured_values(message: str, redacted: str) -> None:
    assert redact_error(message, config(token="abc123.secret", pin="hunter2")) == redacted


@pytest.mark.parametrize("address", ["[fd00::1]:50000", "[fd00::1]", "fd00::1"])
def test_spellings_of_an_address_have_the_same_control_plane_file_name(address: str) -> None:
    assert control_plane_file_host(address) == "fd00--1"
