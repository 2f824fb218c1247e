"""A Talos machine in maintenance mode, and the checks of whether a machine configuration fits it.

Talos accepts any valid configuration. A configuration from another machine can therefore make this machine unreachable,
or make the installer overwrite a disk that has data. Each check prefers a false alarm to a miss, because the user can
still apply a configuration with talosctl.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from ipaddress import IPv4Interface, IPv6Interface, ip_address, ip_interface, ip_network
from typing import Any

from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.nodes.bundled_etcd import TALOS_RELEASES
from etcd_dr.domain.talos.machine_config import MachineConfig, StoredConfig, image_tag
from etcd_dr.domain.talos.node_state import EPHEMERAL, ETCD_VOLUME, ResourceKind, TalosVersion, items_or_empty

ADDRESSES = ResourceKind("network", "AddressStatuses.net.talos.dev")
LINKS = ResourceKind("network", "LinkStatuses.net.talos.dev")
DISKS = ResourceKind("runtime", "Disks.block.talos.dev")
SYSTEM_DISKS = ResourceKind("runtime", "SystemDisks.block.talos.dev")
DISCOVERED_VOLUMES = ResourceKind("runtime", "DiscoveredVolumes.block.talos.dev")

_NOT_DATA = ("", "gpt", "iso9660")
"""The probe results for a blank device, a partition table and a boot medium."""

Specs = Mapping[str, Mapping[str, Any]]
"""The specs of one resource type, by resource ID."""


@dataclass(frozen=True, slots=True)
class MaintenanceMachine:
    """A machine that waits for its configuration.

    Attributes:
        host: The address at which the machine was reached.
        fingerprint: The fingerprint of its certificate, in the format that the machine prints on its console.
        release: The tag is empty before Talos 1.13, which does not report its version in maintenance mode.
        is_installed: Whether Talos is already on a disk, as with a cloud image. If so, the installer does not run.
        stored_configs: The user's configuration files, or else the cluster's stored configurations, newest first.
        store_problem: The reason why no configuration could be read from the store.
    """

    host: str
    fingerprint: str
    release: TalosVersion = field(default_factory=lambda: TalosVersion(""))
    is_installed: bool = False
    address_specs: Specs = field(default_factory=dict)
    links: Specs = field(default_factory=dict)
    disks: Specs = field(default_factory=dict)
    volumes: Specs = field(default_factory=dict)
    stored_configs: tuple[StoredConfig, ...] = ()
    store_problem: str = ""

    @property
    def addresses(self) -> frozenset[str]:
        return frozenset(str(interface.ip) for interface in self._interfaces())

    def is_on_network_of(self, address: str) -> bool:
        """Return whether an address is in the subnet through which the machine was reached."""
        interfaces = list(self._interfaces())
        reached = [interface for interface in interfaces if str(interface.ip) == self.host]
        return any(ip_address(address) in interface.network for interface in reached or interfaces)

    def _interfaces(self) -> Iterator[IPv4Interface | IPv6Interface]:
        for spec in self.address_specs.values():
            with suppress(ValueError):
                if spec.get("scope") == "global":
                    yield ip_interface(str(spec.get("address")))

    def release_with(self, config: MachineConfig) -> TalosVersion:
        """Return the Talos version that the configured machine would run."""
        return config.installer_release if self.runs_installer and config.install_image else self.release

    @property
    def runs_installer(self) -> bool:
        return not self.is_installed and not self.release.is_container

    @property
    def old_data_partitions(self) -> tuple[str, ...]:
        """The partitions that may hold etcd data. They survive a reset that wipes only the configuration."""
        return tuple(
            name
            for name, volume in self.volumes.items()
            if volume.get("partition_label") in (EPHEMERAL, ETCD_VOLUME) and volume.get("name")
        )

    def has_data_on(self, disk: str) -> bool:
        if self.volumes.get(disk, {}).get("name") == "iso9660":
            return False  # The partitions of a boot medium belong to the image.
        return any(
            disk in (name, volume.get("parent")) and (volume.get("name") or "") not in _NOT_DATA
            for name, volume in self.volumes.items()
        )


def predict_address(config: MachineConfig, machine: MaintenanceMachine, *, old_address: str = "") -> str:
    """Return the address at which the configured machine would respond, or an empty string if it is ambiguous.

    A machine boots with DHCP, and Talos stops using DHCP on an interface that gets a static address. `old_address` is
    the address of the node that used the configuration.
    """
    if not config.addresses or machine.host in (*config.addresses, old_address):
        return machine.host
    if old_address in config.addresses:
        return old_address
    if local := sorted(filter(machine.is_on_network_of, config.addresses)):
        return local[0]
    if config.enables_dhcp:
        return machine.host
    return min(config.addresses) if len(config.addresses) == 1 else ""


def predict_peer_addresses(config: MachineConfig, machine: MaintenanceMachine, *, address: str) -> list[str]:
    """Return the addresses from which the member on the configured machine may connect to its peers."""
    cidrs = config.advertised_subnets
    return sorted(own for own in _configured_addresses(config, machine, address) if _is_selected(own, cidrs))


def _configured_addresses(config: MachineConfig, machine: MaintenanceMachine, address: str) -> frozenset[str]:
    released = {machine.host} - {address}
    return config.addresses | (machine.addresses - released)


def find_misfits(config: MachineConfig, machine: MaintenanceMachine, *, old_address: str = "") -> Iterator[str]:
    """Yield the reasons why the configuration does not fit the machine.

    `old_address` is known to work with the configuration, even if it comes from DHCP.
    """
    if config.machine_type != "controlplane":
        yield f"it has machine type {config.machine_type or 'worker'} instead of controlplane"
    if config.forces_new_cluster:
        yield "it sets force-new-cluster in etcd's extraArgs"
    address = predict_address(config, machine, old_address=old_address)
    if not address:
        yield f"none of its static addresses ({', '.join(sorted(config.addresses))}) is in the machine's network"
    elif address != old_address:
        yield from _address_misfits(config, machine, address)
    yield from _link_misfits(config, machine)
    if machine.runs_installer:
        yield from _disk_misfits(config, machine)


def _address_misfits(config: MachineConfig, machine: MaintenanceMachine, address: str) -> Iterator[str]:
    addresses = _configured_addresses(config, machine, address)
    if address not in addresses | config.certificate_names:
        yield f"the node's certificate would not be valid for {address}, which is not in machine.certSANs"
    for setting, cidrs in config.subnets.items():
        if not any(_is_selected(own, cidrs) for own in addresses):
            yield f"{setting} ({', '.join(cidrs)}) matches none of the machine's addresses"
    for spec in machine.address_specs.values():
        link = str(spec.get("linkName"))
        if link in config.link_destinations and str(spec.get("address")).partition("/")[0] == address:
            cidrs = config.link_destinations[link]
            if not cidrs or not _is_selected(address, cidrs):
                yield f"the NetworkLinkIngressConfig for {link} drops the packets to {address}"


def _is_selected(address: str, cidrs: Sequence[str]) -> bool:
    """Return whether a list of CIDRs selects the address. A list that has only exclusions starts from all addresses."""
    is_selected = all(cidr.startswith("!") for cidr in cidrs)
    for cidr in cidrs:
        with suppress(ValueError):  # Talos rejects an invalid CIDR.
            if ip_address(address) in ip_network(cidr.removeprefix("!"), strict=False):
                is_selected = not cidr.startswith("!")
    return is_selected


def _link_misfits(config: MachineConfig, machine: MaintenanceMachine) -> Iterator[str]:
    names = set(machine.links)
    for link in machine.links.values():
        names.update(map(str, (link.get("alias"), *items_or_empty(link.get("altNames")))))
    if missing := sorted(config.link_names - names):
        yield f"it configures the network interface {', '.join(missing)}, which the machine does not have"
    for selector in config.link_selectors:
        if not any(_matches(link, selector) for link in machine.links.values()):
            properties = ", ".join(f"{key} {pattern}" for key, pattern in selector.items())
            yield f"it selects a network interface with {properties}, which the machine does not have"


def _matches(link: Mapping[str, Any], selector: Mapping[str, str]) -> bool:
    return all(fnmatchcase(str(link.get(key, "")).lower(), pattern.lower()) for key, pattern in selector.items())


def _disk_misfits(config: MachineConfig, machine: MaintenanceMachine) -> Iterator[str]:
    disks = {name: disk for name, disk in machine.disks.items() if not disk.get("readonly") and not disk.get("cdrom")}
    if not disks:
        yield "the machine reports no writable disk (Talos 1.8 or later is required)"
        return
    if not config.install_disk:
        # Talos does not report which disk the selector matches.
        if used := [f"/dev/{name}" for name in disks if machine.has_data_on(name)]:
            yield f"its install disk selector could match {', '.join(used)}, which contains data"
        return

    for name, disk in disks.items():
        symlinks = items_or_empty(disk.get("symlinks")) if config.follows_disk_symlinks else ()
        if config.install_disk in (f"/dev/{name}", *symlinks):
            if machine.volumes.get(name, {}).get("name") == "iso9660":
                yield f"it installs Talos on {config.install_disk}, which is the boot medium"
            elif machine.has_data_on(name):
                yield f"it installs Talos on {config.install_disk}, which contains data"
            return
    available = ", ".join(f"/dev/{name}" for name in disks)
    yield f"it installs Talos on {config.install_disk}, but the machine has only {available}"


def find_version_misfits(
    config: MachineConfig, release: TalosVersion, *, talos_version: str, etcd_version: str
) -> Iterator[str]:
    """Yield the reasons why a machine with this Talos release cannot replace a node that ran the other two versions.

    `talosctl upgrade` does not update the installer image in the configuration, so that image is often outdated.
    """
    installed = release.major_minor
    current = TalosVersion(talos_version).major_minor
    required = config.required_release
    if installed and current and installed < current:
        yield f"the machine would run Talos {release.tag}, but the cluster runs Talos {current[0]}.{current[1]}"
    elif installed and required and installed < required:
        yield f"the machine would run Talos {release.tag}, but the settings require Talos {required[0]}.{required[1]}"
    data = EtcdVersion.parse(etcd_version)
    predicted = predict_etcd_version(config, release)
    if data is not None and predicted is not None and predicted.minor - data.minor not in (0, 1):
        yield (
            f"the machine would run etcd {predicted.major}.{predicted.minor}, but the cluster's data is from etcd "
            f"{data.major}.{data.minor}"
        )


def predict_etcd_version(config: MachineConfig, release: TalosVersion) -> EtcdVersion | None:
    if config.etcd_image:
        return EtcdVersion.parse(image_tag(config.etcd_image).removeprefix("v"))
    numbers = release.numbers
    releases = TALOS_RELEASES.get(numbers[1], ()) if numbers is not None and numbers[0] == 1 else ()
    return EtcdVersion.parse(releases[0][1]) if releases else None
