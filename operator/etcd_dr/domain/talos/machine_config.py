"""Reads the settings of a Talos machine configuration that tie it to a machine. They contain no secrets."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from ipaddress import ip_interface

from etcd_dr.domain.kubernetes_version import image_version
from etcd_dr.domain.layout import MACHINE_CONFIG_PATH
from etcd_dr.domain.members.urls import url_host_port
from etcd_dr.domain.talos.config_documents import (
    Document,
    find_kind,
    get,
    get_from_kind,
    load_all,
    split_documents,
    strings,
)
from etcd_dr.domain.talos.firewall import IngressFirewall, parse_firewall
from etcd_dr.domain.talos.node_state import TalosVersion, forces_new_cluster, items_or_empty, mapping_or_empty

_LOCAL_LINK_KINDS = ("DummyLinkConfig", "VethConfig")
_VIRTUAL_LINK_KINDS = (
    *_LOCAL_LINK_KINDS,
    "BondConfig",
    "BridgeConfig",
    "MacVLANConfig",
    "VLANConfig",
    "VRFConfig",
    "VXLANConfig",
    "WireguardConfig",
)
_VIRTUAL_LINK_KEYS = ("bond", "bridge", "dummy", "wireguard")
_MAC_ADDRESS = re.compile(r"""==\s*["']((?:[0-9a-f]{2}:){5}[0-9a-f]{2})["']""", re.IGNORECASE)
_IMAGE_TAG = re.compile(r":(v?\d+\.\d+\.\d+)")
_DISK_PATH = re.compile(r"""disk\.dev_path\s*==\s*["']([^"']+)["']|["']([^"']+)["']\s+in\s+disk\.symlinks""")
_INSTALL_KIND = "UnattendedInstallConfig"
_COMPONENT_SETTINGS = {
    "kube-apiserver": ("cluster.apiServer", "KubeAPIServerConfig"),
    "kube-controller-manager": ("cluster.controllerManager", "KubeControllerManagerConfig"),
    "kube-scheduler": ("cluster.scheduler", "KubeSchedulerConfig"),
    "kubelet": ("machine.kubelet", "KubeletConfig"),
}
_SETTINGS_BY_RELEASE = {
    (1, 8): "TrustedRootsConfig VolumeConfig machine.nodeAnnotations",
    (1, 9): "cluster.apiServer.authorizationConfig machine.features.imageCache machine.network.searchDomains",
    (1, 10): "EthernetConfig UserVolumeConfig",
    (1, 11): "ExistingVolumeConfig RawVolumeConfig SwapVolumeConfig",
    (1, 12): (
        "BondConfig DHCPv4Config HostnameConfig Layer2VIPConfig LinkConfig RegistryMirrorConfig ResolverConfig "
        "TimeSyncConfig machine.install.grubUseUKICmdline"
    ),
    (1, 13): (
        "BlackholeRouteConfig EnvironmentConfig ExternalVolumeConfig ImageVerificationConfig KubeSpanConfig "
        "RoutingRuleConfig TCPProbeConfig VRFConfig"
    ),
    (1, 14): (
        "BGPInstanceConfig CRIBaseRuntimeSpecConfig CRICustomizationConfig ContainerConfig DiscoveryIdentityConfig "
        "DiscoveryServiceConfig EtcFileConfig FilesystemScrubConfig FilesystemTrimConfig HTTPProbeConfig "
        "ImageCacheConfig KernelModuleConfig KubeAPIServerCAConfig KubeAPIServerConfig KubeAdmissionControlConfig "
        "KubeAggregatorCAConfig KubeAuditPolicyConfig KubeAuthenticationConfig KubeAuthorizerConfig "
        "KubeClusterConfig KubeControllerManagerConfig KubeCoreDNSConfig KubeCredentialProviderConfig "
        "KubeEtcdEncryptionConfig KubeExternalManifestConfig KubeFlannelCNIConfig KubeInlineManifestConfig "
        "KubeNetworkConfig KubeNodeConfig KubePrismConfig KubeProxyConfig KubeSchedulerConfig "
        "KubeServiceAccountConfig KubeStaticPodConfig KubeTalosAPIAccessConfig KubeletConfig LVMLogicalVolumeConfig "
        "LVMVolumeGroupConfig RAIDArrayConfig SecurityProfileConfig SysctlConfig SysfsConfig UdevRulesConfig "
        "UnattendedInstallConfig VethConfig"
    ),
    (1, 15): (
        "CPUPartitionConfig CPUScalingConfig ContentLibraryConfig DiskSMARTConfig EtcdCAConfig EtcdMemberConfig "
        "InlineDataVolumeConfig KubeAuthenticationWebhookConfig MacVLANConfig NetworkLinkIngressConfig "
        "SeccompProfileConfig StaticEndpointsConfig StoragePoolConfig VXLANConfig VirtualMachineConfig "
        "VirtualMachineProfileConfig WorkloadResourceConfig machine.features.trustdCheckExtKeyUsage"
    ),
}
"""The kinds and common settings that each Talos release added (pkg/machinery/config/schemas/config.schema.json).

Up to Talos 1.12, only the common kinds are listed.
"""


@dataclass(frozen=True, slots=True)
class MachineConfig:
    """The settings that decide whether a machine configuration fits a machine.

    Attributes:
        hostname: The static host name without its domain, which is also the etcd member name. It can be empty.
        addresses: The static IP addresses, except those that several nodes can share.
        enables_dhcp: Whether the configuration explicitly enables DHCP on any interface.
        link_names: The names of the physical network interfaces that the configuration refers to.
        link_selectors: The properties of other required interfaces. The values are glob patterns.
        subnets: The CIDRs from which Talos selects the node's address, by setting. `!` excludes a CIDR.
        advertised_subnets: The entry of `subnets` for the addresses that etcd advertises.
        link_destinations: The only CIDRs for which an interface accepts packets, by the name of the interface.
        install_disk: The disk on which Talos is installed. It is empty if a selector does not specify a path.
        follows_disk_symlinks: Whether `install_disk` can be a symbolic link.
        has_disk_expression: Whether an expression selects the disk. Talos validates only its syntax.
        required_release: The major and minor version of the oldest Talos that may be able to read the configuration.
        endpoint_host: The host in the URL of the Kubernetes API.
        static_endpoints: The addresses at which the node also looks for etcd. `static_hostnames` has the DNS names.
        kubernetes_versions: The version of each Kubernetes component whose image is specified.
        uses_discovery_service: Whether the node registers with a discovery service, which works without Kubernetes.
    """

    machine_type: str = ""
    hostname: str = ""
    addresses: frozenset[str] = frozenset()
    enables_dhcp: bool = False
    link_names: frozenset[str] = frozenset()
    link_selectors: tuple[Mapping[str, str], ...] = ()
    subnets: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    advertised_subnets: tuple[str, ...] = ()
    link_destinations: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    certificate_names: frozenset[str] = frozenset()
    install_disk: str = ""
    follows_disk_symlinks: bool = True
    has_disk_expression: bool = False
    install_image: str = ""
    etcd_image: str = ""
    kubernetes_versions: Mapping[str, str] = field(default_factory=dict)
    required_release: tuple[int, int] | None = None
    firewall: IngressFirewall = field(default_factory=IngressFirewall)
    forces_new_cluster: bool = False
    endpoint_host: str = ""
    static_endpoints: frozenset[str] = frozenset()
    static_hostnames: frozenset[str] = frozenset()
    virtual_ips: frozenset[str] = frozenset()
    uses_discovery_service: bool = False

    @property
    def is_generic(self) -> bool:
        """Whether several nodes can use the configuration at the same time."""
        return not self.hostname and not self.addresses

    @property
    def installer_release(self) -> TalosVersion:
        return TalosVersion(image_tag(self.install_image))


@dataclass(frozen=True, slots=True)
class StoredConfig:
    """A machine configuration in the control-plane files of a snapshot, or in the user's file at `path`.

    `host` and `member` identify the node that a snapshot's configuration was read from. `resolved_endpoint` has the
    addresses of the Kubernetes endpoint according to this machine.
    """

    snapshot_id: str
    host: str
    digest: str
    settings: MachineConfig
    is_in_newest_snapshot: bool = True
    member: str = ""
    path: str = ""
    resolved_endpoint: tuple[str, ...] = ()

    @property
    def endpoint_addresses(self) -> tuple[str, ...]:
        return self.resolved_endpoint or tuple(_parse_addresses([self.settings.endpoint_host]))

    @property
    def file(self) -> str:
        return self.path or f"{self.host}{MACHINE_CONFIG_PATH}"

    @property
    def description(self) -> str:
        origin = f"in {self.path}" if self.path else f"of {self.host} from snapshot {self.snapshot_id}"
        return f"the machine configuration {origin}"


def image_tag(image: str) -> str:
    match = _IMAGE_TAG.search(image)
    return match[1] if match else ""


def control_plane_file_host(address: str) -> str:
    """Return the name under which the configuration of the node at `address` is stored."""
    host = address.rpartition(":")[0] if address.count(":") == 1 or "]:" in address else address
    return re.sub(r"[^A-Za-z0-9._-]", "-", host.strip("[]"))


def parse_machine_config(body: bytes) -> MachineConfig:
    """Parse a machine configuration. Raises ValueError if it is invalid."""
    main, others = split_documents(load_all(body))
    devices = [mapping_or_empty(device) for device in items_or_empty(get(main, "machine.network.interfaces"))]
    devices = [device for device in devices if not device.get("ignore")]
    hostname = get(main, "machine.network.hostname") or get_from_kind(others, "HostnameConfig", "hostname")
    endpoint = get(main, "cluster.controlPlane.endpoint") or get_from_kind(others, "KubeClusterConfig", "endpoint")
    image = get(main, "machine.install.image") or get_from_kind(others, _INSTALL_KIND, "installer.image")
    etcd_document = find_kind(others, "EtcdMemberConfig")
    etcd = etcd_document or get(main, "cluster.etcd")
    etcd_setting = "{} in EtcdMemberConfig" if etcd_document else "cluster.etcd.{}"
    static = find_kind(others, "StaticEndpointsConfig")
    subnets = {
        etcd_setting.format("advertisedSubnets"): get(etcd, "advertisedSubnets"),
        etcd_setting.format("listenSubnets"): get(etcd, "listenSubnets"),
        "machine.kubelet.nodeIP.validSubnets": get(main, "machine.kubelet.nodeIP.validSubnets"),
        "nodeIP.validSubnets in KubeNodeConfig": get_from_kind(others, "KubeNodeConfig", "nodeIP.validSubnets"),
    }
    disk_expression = str(get_from_kind(others, _INSTALL_KIND, "provisioning.diskSelector.match") or "").strip()
    kinds = {str(document.get("kind")) for document in others}
    return MachineConfig(
        machine_type=str(get(main, "machine.type") or ""),
        hostname=str(hostname or "").partition(".")[0],
        addresses=frozenset(_parse_addresses(_static_addresses(devices, others))),
        enables_dhcp="DHCPv4Config" in kinds or any(device.get("dhcp") for device in devices),
        link_names=_physical_link_names(devices, others),
        link_selectors=tuple(_link_selectors(devices, others)),
        subnets={setting: strings(cidrs) for setting, cidrs in subnets.items() if cidrs},
        advertised_subnets=strings(get(etcd, "advertisedSubnets")),
        link_destinations=_link_destinations(others),
        certificate_names=frozenset(strings(get(main, "machine.certSANs"))),
        install_disk=_install_disk(main, disk_expression),
        follows_disk_symlinks="dev_path" not in disk_expression,
        has_disk_expression=bool(disk_expression),
        install_image=str(image or ""),
        etcd_image=str(get(etcd, "image") or ""),
        kubernetes_versions=_kubernetes_versions(main, others),
        required_release=_required_release(main, kinds),
        firewall=parse_firewall(main, others),
        forces_new_cluster=forces_new_cluster(etcd),
        endpoint_host=url_host_port(str(endpoint or ""))[0],
        static_endpoints=frozenset(_parse_addresses(strings(get(static, "addresses")))),
        static_hostnames=frozenset(strings(get(static, "hostnames"))),
        virtual_ips=frozenset(_parse_addresses(_virtual_ips(devices, others))),
        uses_discovery_service="DiscoveryServiceConfig" in kinds
        or bool(
            get(main, "cluster.discovery.enabled") and not get(main, "cluster.discovery.registries.service.disabled")
        ),
    )


def _kubernetes_versions(main: Document, others: Sequence[Document]) -> dict[str, str]:
    versions = {}
    for component, (section, kind) in _COMPONENT_SETTINGS.items():
        image = get(main, f"{section}.image") or get_from_kind(others, kind, "image")
        if version := image_version(str(image or "")):
            versions[component] = version
    return versions


def _virtual_ips(devices: Sequence[Document], documents: Sequence[Document]) -> Iterator[object]:
    for device in devices:
        yield from (get(link, "vip.ip") for link in (device, *items_or_empty(device.get("vlans"))))
    yield from (document.get("name") for document in documents if str(document.get("kind")).endswith("VIPConfig"))


def _link_destinations(documents: Sequence[Document]) -> dict[str, tuple[str, ...]]:
    """Without a list, a filter accepts the node's addresses. An empty list accepts nothing (network/link_ingress.go)."""
    return {
        str(document.get("name")): strings(document["destinationAddresses"])
        for document in documents
        if document.get("kind") == "NetworkLinkIngressConfig" and document.get("destinationAddresses") is not None
    }


def _install_disk(main: Document, expression: str) -> str:
    if match := _DISK_PATH.fullmatch(expression):
        return match[1] or match[2]
    has_selector = expression or get(main, "machine.install.diskSelector")  # It takes precedence over a disk.
    return "" if has_selector else str(get(main, "machine.install.disk") or "")


def _required_release(main: Document, kinds: Collection[str]) -> tuple[int, int] | None:
    for release, settings in reversed(_SETTINGS_BY_RELEASE.items()):
        if any(setting in kinds or get(main, setting) is not None for setting in settings.split()):
            return release
    return None


def _static_addresses(devices: Sequence[Document], documents: Sequence[Document]) -> Iterator[object]:
    """Yield the static addresses. Those that do not leave the machine are skipped, because nodes can share them."""
    for device in devices:
        if device.get("dummy") or device.get("interface") == "lo":
            continue
        for link in (device, *items_or_empty(device.get("vlans"))):
            yield from items_or_empty(get(link, "addresses"))
            yield get(link, "cidr")
    for document in documents:
        if document.get("kind") not in _LOCAL_LINK_KINDS and document.get("name") != "lo":
            entries = items_or_empty(document.get("addresses"))
            yield from (get(entry, "address") for entry in entries if get(entry, "scope") in (None, "global"))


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
        names += [*items_or_empty(get(device, "bond.interfaces")), *items_or_empty(get(device, "bridge.interfaces"))]
    for document in documents:
        if document.get("kind") in (*_VIRTUAL_LINK_KINDS, "LinkAliasConfig"):
            created += filter(None, (document.get("name"), get(document, "peer.name")))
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
        for selector in (device.get("deviceSelector"), *items_or_empty(get(device, "bond.deviceSelectors"))):
            if patterns := {key: value for key, value in mapping_or_empty(selector).items() if isinstance(value, str)}:
                yield patterns
    for document in documents:
        # The selector is a CEL expression. Only the comparison with a single MAC address is recognized.
        addresses = _MAC_ADDRESS.findall(str(get(document, "selector.match")))
        if document.get("kind") == "LinkAliasConfig" and len(addresses) == 1:
            yield {"hardwareAddr": addresses[0]}
