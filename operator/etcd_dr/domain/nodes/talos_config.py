"""Reads the settings of a Talos machine configuration that tie it to a particular machine.

A configuration is a YAML stream. It has one `v1alpha1` document, and any number of documents with a `kind`. Talos 1.12
and 1.14 added kinds that replace parts of the `v1alpha1` document, so most settings are read from both places
(pkg/machinery/config/types in the Talos source).

`MachineConfig` contains no secrets. Error messages never quote the configuration.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from ipaddress import ip_interface
from typing import Any

import yaml

from etcd_dr.domain.members.urls import url_host_port
from etcd_dr.domain.nodes.talos import forces_new_cluster, items_or_empty, mapping_or_empty
from etcd_dr.domain.text import collapse_whitespace
from etcd_dr.domain.yaml_loader import exceeded_limit, load_documents

CONFIG_PATH = "/system/state/config.yaml"
"""The path of the configuration on the STATE partition, and in the control-plane files."""

_VIRTUAL_LINK_KINDS = ("BondConfig", "BridgeConfig", "DummyLinkConfig", "VLANConfig", "WireguardConfig", "VRFConfig")
_VIRTUAL_LINK_KEYS = ("bond", "bridge", "dummy", "wireguard")
_MAC_ADDRESS = re.compile(r"""==\s*["']((?:[0-9a-f]{2}:){5}[0-9a-f]{2})["']""", re.IGNORECASE)
_MIN_SECRET_LENGTH = 8

Document = Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class MachineConfig:
    """The settings that decide whether a machine configuration fits a machine.

    Attributes:
        hostname: The static host name without its domain, which is also the etcd member name. It can be empty.
        addresses: The static IP addresses, except those that several nodes can share.
        link_names: The names of the physical network interfaces that the configuration refers to.
        link_selectors: The properties of other required interfaces. The values are glob patterns.
        subnets: The CIDRs from which Talos selects the node's address, by setting. `!` excludes a CIDR.
        install_disk: The disk on which Talos is installed. It is empty if the configuration has a disk selector.
        endpoint_host: The host in the URL of the Kubernetes API.
    """

    machine_type: str = ""
    hostname: str = ""
    addresses: frozenset[str] = frozenset()
    link_names: frozenset[str] = frozenset()
    link_selectors: tuple[Mapping[str, str], ...] = ()
    subnets: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    certificate_names: frozenset[str] = frozenset()
    install_disk: str = ""
    install_image: str = ""
    etcd_image: str = ""
    forces_new_cluster: bool = False
    endpoint_host: str = ""

    @property
    def is_generic(self) -> bool:
        """Whether several nodes can use the configuration at the same time."""
        return not self.hostname and not self.addresses


@dataclass(frozen=True, slots=True)
class StoredConfig:
    """A machine configuration in the control-plane files of a snapshot. `host` is the node that it was read from."""

    snapshot_id: str
    host: str
    digest: str
    settings: MachineConfig
    is_in_newest_snapshot: bool = True

    @property
    def file(self) -> str:
        return f"{self.host}{CONFIG_PATH}"


def companion_host(address: str) -> str:
    """Return the name under which the configuration of the node at `address` is stored."""
    host = address.rpartition(":")[0] if address.count(":") == 1 or "]:" in address else address
    return re.sub(r"[^A-Za-z0-9._-]", "-", host.strip("[]"))


def parse_machine_config(body: bytes) -> MachineConfig:
    """Parse a machine configuration. Raises ValueError if it is invalid."""
    main, others = _read_documents(body)
    devices = [mapping_or_empty(device) for device in items_or_empty(_get(main, "machine.network.interfaces"))]
    devices = [device for device in devices if not device.get("ignore")]
    hostname = _get(main, "machine.network.hostname") or _get_from_kind(others, "HostnameConfig", "hostname")
    endpoint = _get(main, "cluster.controlPlane.endpoint") or _get_from_kind(others, "KubeClusterConfig", "endpoint")
    image = _get(main, "machine.install.image") or _get_from_kind(others, "UnattendedInstallConfig", "installer.image")
    subnets = {
        "cluster.etcd.advertisedSubnets": _get(main, "cluster.etcd.advertisedSubnets"),
        "cluster.etcd.listenSubnets": _get(main, "cluster.etcd.listenSubnets"),
        "machine.kubelet.nodeIP.validSubnets": _get(main, "machine.kubelet.nodeIP.validSubnets"),
        "nodeIP.validSubnets in KubeNodeConfig": _get_from_kind(others, "KubeNodeConfig", "nodeIP.validSubnets"),
    }
    has_disk_selector = bool(_get(main, "machine.install.diskSelector"))  # A selector takes precedence over a disk.
    return MachineConfig(
        machine_type=str(_get(main, "machine.type") or ""),
        hostname=str(hostname or "").partition(".")[0],
        addresses=frozenset(_parse_addresses(_static_addresses(devices, others))),
        link_names=_physical_link_names(devices, others),
        link_selectors=tuple(_link_selectors(devices, others)),
        subnets={setting: _strings(cidrs) for setting, cidrs in subnets.items() if cidrs},
        certificate_names=frozenset(_strings(_get(main, "machine.certSANs"))),
        install_disk="" if has_disk_selector else str(_get(main, "machine.install.disk") or ""),
        install_image=str(image or ""),
        etcd_image=str(_get(main, "cluster.etcd.image") or ""),
        forces_new_cluster=forces_new_cluster(_get(main, "cluster.etcd")),
        endpoint_host=url_host_port(str(endpoint or ""))[0],
    )


def read_authority(body: bytes) -> tuple[str, str]:
    """Return the certificate and the private key of the Talos CA as PEM. Raises ValueError if they are unreadable."""
    main, _ = _read_documents(body)
    try:
        certificate = base64.b64decode(str(_get(main, "machine.ca.crt") or "")).decode("ascii")
        key = base64.b64decode(str(_get(main, "machine.ca.key") or "")).decode("ascii")
    except ValueError:
        raise ValueError("machine.ca is not base64-encoded PEM") from None
    return certificate, key


def redact_error(message: str, body: bytes) -> str:
    """Remove the configuration's values from an error that Talos reported about the configuration.

    Talos prints unknown keys as YAML on the following lines, and its parser quotes the start of a value in backticks.
    Validation errors are listed on lines that start with an asterisk.
    """
    first, *others = message.splitlines() or [""]
    text = " ".join([first, *(line for line in others if line.startswith("\t* "))])
    main, documents = _read_documents(body)
    values = {line.strip() for value in _scalars([main, *documents]) for line in value.splitlines()}
    for value in sorted(values, key=len, reverse=True):
        if len(value) >= _MIN_SECRET_LENGTH:
            text = text.replace(value, "...")
    return collapse_whitespace(re.sub(r"`[^`]*`", "...", text))


def _read_documents(body: bytes) -> tuple[Document, list[Document]]:
    """Return the `v1alpha1` document and the other documents."""
    try:
        documents = [mapping_or_empty(document) for document in load_documents(body)]
    except yaml.YAMLError as error:
        raise ValueError(f"the file is not valid YAML{exceeded_limit(error)}") from None
    main = next((document for document in documents if "machine" in document), None)
    if main is None:
        raise ValueError("the file has no `machine` section")
    return main, [document for document in documents if document is not main]


def _get(document: object, path: str) -> Any:
    for key in path.split("."):
        document = mapping_or_empty(document).get(key)
    return document


def _get_from_kind(documents: Iterable[Document], kind: str, path: str) -> Any:
    return next((_get(document, path) for document in documents if document.get("kind") == kind), None)


def _strings(value: object) -> tuple[str, ...]:
    return tuple(map(str, items_or_empty(value)))


def _scalars(value: object) -> Iterator[str]:
    if isinstance(value, dict):
        value = list(value.values())
    if isinstance(value, list):
        for item in value:
            yield from _scalars(item)
    else:
        yield str(value)


def _static_addresses(devices: Sequence[Document], documents: Sequence[Document]) -> Iterator[object]:
    """Yield the static addresses. Those on dummy and loopback interfaces are skipped, because nodes can share them."""
    for device in devices:
        if device.get("dummy") or device.get("interface") == "lo":
            continue
        for link in (device, *items_or_empty(device.get("vlans"))):
            yield from items_or_empty(_get(link, "addresses"))
            yield _get(link, "cidr")
    for document in documents:
        if document.get("kind") != "DummyLinkConfig" and document.get("name") != "lo":
            yield from (_get(entry, "address") for entry in items_or_empty(document.get("addresses")))


def _parse_addresses(values: Iterable[object]) -> Iterator[str]:
    for value in values:
        with suppress(ValueError):  # Talos rejects an invalid address.
            yield str(ip_interface(str(value)).ip)


def _physical_link_names(devices: Sequence[Document], documents: Sequence[Document]) -> frozenset[str]:
    names: list[object] = []
    created: list[object] = ["lo"]
    for device in devices:
        is_virtual = any(device.get(key) for key in _VIRTUAL_LINK_KEYS)
        (created if is_virtual else names).append(device.get("interface"))
        names += [*items_or_empty(_get(device, "bond.interfaces")), *items_or_empty(_get(device, "bridge.interfaces"))]
    for document in documents:
        if document.get("kind") in (*_VIRTUAL_LINK_KINDS, "LinkAliasConfig"):
            created.append(document.get("name"))
            names += [*items_or_empty(document.get("links")), document.get("parent")]
        elif document.get("kind") in ("LinkConfig", "DHCPv4Config", "DHCPv6Config"):
            names.append(document.get("name"))
        elif document.get("kind") == "Layer2VIPConfig":
            names.append(document.get("link"))
    # An alias such as `net%d` names several links.
    patterns = [re.escape(str(name)).replace("%d", r"\d+") for name in created]
    return frozenset(str(name) for name in names if name and not re.fullmatch("|".join(patterns), str(name)))


def _link_selectors(devices: Sequence[Document], documents: Sequence[Document]) -> Iterator[Mapping[str, str]]:
    for device in devices:
        for selector in (device.get("deviceSelector"), *items_or_empty(_get(device, "bond.deviceSelectors"))):
            if patterns := {key: value for key, value in mapping_or_empty(selector).items() if isinstance(value, str)}:
                yield patterns
    for document in documents:
        # The selector is a CEL expression. Only the comparison with a single MAC address is recognized.
        addresses = _MAC_ADDRESS.findall(str(_get(document, "selector.match")))
        if document.get("kind") == "LinkAliasConfig" and len(addresses) == 1:
            yield {"hardwareAddr": addresses[0]}
