"""Reads the parts of a machine configuration that affect a simulated node, independently of etcd-dr's parser."""

from __future__ import annotations

import re
from base64 import b64decode
from collections.abc import Collection
from fnmatch import fnmatchcase
from typing import Any
from urllib.parse import urlsplit

import yaml

from real.peers.talos.pki import CertificateAndKey
from real.peers.talos.settings import MachineType, TalosRelease

Document = dict[str, Any]
LINK_NAME = "eth0"


def lookup(document: Document, path: str) -> Any:
    """Return the value at a dotted path, or None."""
    value: Any = document
    for key in path.split("."):
        value = value.get(key) if isinstance(value, dict) else None
    return value


def document(kind: str, **fields: object) -> Document:
    return {"apiVersion": "v1alpha1", "kind": kind, **fields}


def dump(document: Document) -> str:
    """Return a document as Talos writes it, with PEM data in literal blocks and without aliases."""
    return yaml.dump(document, Dumper=_Dumper, sort_keys=False, indent=4)


class _Dumper(yaml.SafeDumper):
    def ignore_aliases(self, data: object) -> bool:
        return True

    def represent_scalar(self, tag: str, value: str, style: str | None = None) -> yaml.ScalarNode:
        return super().represent_scalar(tag, value, "|" if "\n" in value else style)


class MachineConfig:
    """A multi-document configuration or patch. `main` is the v1alpha1 document. Raises yaml.YAMLError."""

    def __init__(self, text: str) -> None:
        self.text = text
        self._parts = [(part, yaml.load(part, yaml.CSafeLoader)) for part in re.split(r"(?m)^--- *\n", text)]
        self.documents: list[Document] = [document for _, document in self._parts if isinstance(document, dict)]
        self.main = next((document for document in self.documents if "kind" not in document), {})

    def find_all(self, *kinds: str) -> list[Document]:
        return [document for document in self.documents if document.get("kind") in kinds]

    def find(self, kind: str) -> Document:
        """Return the first document of this kind, or an empty document."""
        return next(iter(self.find_all(kind)), {})

    def text_without(self, kinds: Collection[str]) -> str:
        return "---\n".join(
            part for part, document in self._parts if document and lookup(document, "kind") not in kinds
        )

    def other_texts(self, *, without: Collection[str] = ()) -> list[str]:
        """Return the original text of each document except `main`."""
        return [part for part, document in self._parts if lookup(document, "kind") not in (None, *without)]

    @property
    def machine_type(self) -> MachineType:
        return lookup(self.main, "machine.type")

    @property
    def hostname(self) -> str | None:
        return lookup(self.main, "machine.network.hostname") or self.find("HostnameConfig").get("hostname")

    @property
    def endpoint_host(self) -> str:
        url = lookup(self.main, "cluster.controlPlane.endpoint") or self.find("KubeClusterConfig").get("endpoint")
        return urlsplit(url).hostname or ""

    @property
    def enables_discovery(self) -> bool:
        return bool(lookup(self.main, "cluster.discovery.enabled") or self.find("DiscoveryServiceConfig"))

    @property
    def static_endpoints(self) -> list[str]:
        return list(self.find("StaticEndpointsConfig").get("addresses", ()))

    @property
    def talos_ca(self) -> CertificateAndKey:
        return CertificateAndKey.decode(lookup(self.main, "machine.ca") or {})

    @property
    def etcd_ca(self) -> CertificateAndKey:
        return self._issuer("EtcdCAConfig", "cluster.etcd.ca")

    @property
    def kubernetes_ca(self) -> CertificateAndKey:
        return self._issuer("KubeAPIServerCAConfig", "cluster.ca")

    @property
    def aggregator_ca(self) -> CertificateAndKey:
        return self._issuer("KubeAggregatorCAConfig", "cluster.aggregatorCA")

    @property
    def service_account_key(self) -> bytes:
        if key := lookup(self.find("KubeServiceAccountConfig"), "issuer.privateKey"):
            return key.encode()
        return b64decode(lookup(self.main, "cluster.serviceAccount.key"))

    @property
    def secretbox_key(self) -> bytes:
        """The key that encrypts Secrets. In a KubeEtcdEncryptionConfig, it must be the first key."""
        if resources := lookup(self.find("KubeEtcdEncryptionConfig"), "config.resources"):
            return b64decode(resources[0]["providers"][0]["secretbox"]["keys"][0]["secret"])
        return b64decode(lookup(self.main, "cluster.secretboxEncryptionSecret"))

    def _issuer(self, kind: str, path: str) -> CertificateAndKey:
        if issuer := self.find(kind).get("issuingCA"):
            return CertificateAndKey(issuer["cert"].encode(), issuer["key"].encode())
        return CertificateAndKey.decode(lookup(self.main, path) or {})

    @property
    def install_disk(self) -> str | None:
        """The path of the install disk, or None if the disk is selected in another way."""
        if expression := lookup(self.find("UnattendedInstallConfig"), "provisioning.diskSelector.match"):
            match = re.fullmatch(r"""disk\.dev_path *== *(["'])([\w/-]+)\1""", str(expression).strip())
            return match[2] if match else None
        if lookup(self.main, "machine.install.diskSelector"):
            return None
        return lookup(self.main, "machine.install.disk")

    @property
    def installer_release(self) -> TalosRelease | None:
        unattended_image = lookup(self.find("UnattendedInstallConfig"), "installer.image")
        match = re.search(r":v(\d+\.\d+\.\d+)", unattended_image or lookup(self.main, "machine.install.image") or "")
        return TalosRelease.parse(match[1]) if match else None

    def select_address(self, *, dhcp_address: str, mac_address: str) -> str | None:
        """Return the address of a machine with one network link, or None if the link gets no address."""
        names = {LINK_NAME, f"enx{mac_address.replace(':', '')}"}
        for alias in self.find_all("LinkAliasConfig"):
            if _matches_expression(str(lookup(alias, "selector.match")), mac_address):
                names.add(alias["name"])
        cidrs = []
        # Any of these documents turns off the default DHCP client on all links (RunDefaultDHCPOperators).
        uses_dhcp = not self.find_all("LinkConfig", "BondConfig", "BridgeConfig", "VLANConfig", "DHCPv4Config")
        for interface in lookup(self.main, "machine.network.interfaces") or ():
            if interface.get("interface") in names or _matches_selector(interface.get("deviceSelector"), mac_address):
                cidrs += interface.get("addresses", ())
                uses_dhcp = interface.get("dhcp", False)
        for link in self.find_all("LinkConfig", "DHCPv4Config"):
            if link["name"] in names:
                cidrs += [entry["address"] for entry in link.get("addresses", ())]
                uses_dhcp |= link["kind"] == "DHCPv4Config"
        addresses = [cidr.partition("/")[0] for cidr in cidrs]
        if addresses:
            return dhcp_address if dhcp_address in addresses else addresses[0]
        return dhcp_address if uses_dhcp else None


def _matches_selector(selector: Document | None, mac_address: str) -> bool:
    link = {"hardwareAddr": mac_address, "permanentAddr": mac_address, "physical": "true"}
    if not selector:
        return False
    return all(fnmatchcase(link.get(key, ""), str(pattern).lower()) for key, pattern in selector.items())


def _matches_expression(expression: str, mac_address: str) -> bool:
    """Evaluate the usual CEL selectors of a link. Other expressions match no link."""
    mac = r"mac\(link\.(?:permanent|hardware)_addr\)"
    expression = expression.strip().replace(" ", "").replace("'", '"')
    if match := re.fullmatch(rf'glob\("([^"]+)",{mac}\)', expression):
        return fnmatchcase(mac_address, match[1])
    return re.fullmatch(rf'[Tt]rue|{mac}=="{mac_address}"', expression) is not None
