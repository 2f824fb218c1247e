"""A Talos machine in maintenance mode, and the checks of whether a machine configuration fits it.

Talos accepts any valid configuration. A configuration from another machine can therefore make this machine unreachable,
or make the installer overwrite a disk that has data. Each check prefers a false alarm to a miss, because the user can
still apply a configuration with talosctl.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from ipaddress import ip_address, ip_interface, ip_network
from typing import Any

from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.nodes.bundled_etcd import TALOS_RELEASES
from etcd_dr.domain.nodes.talos import EPHEMERAL, ETCD_VOLUME, ResourceKind, TalosVersion, items_or_empty
from etcd_dr.domain.nodes.talos_config import MachineConfig, StoredConfig

ADDRESSES = ResourceKind("network", "AddressStatuses.net.talos.dev")
LINKS = ResourceKind("network", "LinkStatuses.net.talos.dev")
DISKS = ResourceKind("runtime", "Disks.block.talos.dev")
SYSTEM_DISKS = ResourceKind("runtime", "SystemDisks.block.talos.dev")
DISCOVERED_VOLUMES = ResourceKind("runtime", "DiscoveredVolumes.block.talos.dev")

_IMAGE_TAG = re.compile(r":(v\d+\.\d+\.\d+)")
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
        stored_configs: The cluster's stored configurations, newest first.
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
        addresses = set()
        for spec in self.address_specs.values():
            with suppress(ValueError):
                if spec.get("scope") == "global":
                    addresses.add(str(ip_interface(str(spec.get("address"))).ip))
        return frozenset(addresses)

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


def find_misfits(config: MachineConfig, machine: MaintenanceMachine, *, is_at_old_address: bool) -> Iterator[str]:
    """Yield the reasons why the configuration does not fit the machine.

    `is_at_old_address` is true if the machine has the address of the node that used the configuration. That address is
    known to work with the configuration, even if it comes from DHCP.
    """
    if config.machine_type != "controlplane":
        yield f"it has machine type {config.machine_type or 'worker'} instead of controlplane"
    if config.forces_new_cluster:
        yield "it sets force-new-cluster in cluster.etcd.extraArgs"
    if not is_at_old_address:
        yield from _address_misfits(config, machine)
    yield from _link_misfits(config, machine)
    if machine.runs_installer:
        yield from _disk_misfits(config, machine)


def _address_misfits(config: MachineConfig, machine: MaintenanceMachine) -> Iterator[str]:
    if config.addresses and machine.host not in config.addresses:
        yield f"it sets the static address {', '.join(sorted(config.addresses))}"
        return
    addresses = machine.addresses | config.addresses
    if machine.host not in addresses | config.certificate_names:
        yield f"the node's certificate would not be valid for {machine.host}, which is not in machine.certSANs"
    for setting, cidrs in config.subnets.items():
        if not any(_is_selected(address, cidrs) for address in addresses):
            yield f"{setting} ({', '.join(cidrs)}) matches none of the machine's addresses"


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
        # Talos checks that the selector matches a disk, but does not report which one.
        if used := [f"/dev/{name}" for name in disks if machine.has_data_on(name)]:
            yield f"its install disk selector could match {', '.join(used)}, which contains data"
        return

    for name, disk in disks.items():
        if config.install_disk in (f"/dev/{name}", *items_or_empty(disk.get("symlinks"))):
            if machine.volumes.get(name, {}).get("name") == "iso9660":
                yield f"it installs Talos on {config.install_disk}, which is the boot medium"
            elif machine.has_data_on(name):
                yield f"it installs Talos on {config.install_disk}, which contains data"
            return
    available = ", ".join(f"/dev/{name}" for name in disks)
    yield f"it installs Talos on {config.install_disk}, but the machine has only {available}"


def predict_etcd_version(config: MachineConfig, machine: MaintenanceMachine) -> EtcdVersion | None:
    """Return the etcd version that the configured machine would run, or None if it is unknown.

    `talosctl upgrade` does not update the installer image in the configuration, so that image can be outdated.
    """
    if config.etcd_image:
        return EtcdVersion.parse(_image_tag(config.etcd_image).removeprefix("v"))
    uses_image = machine.runs_installer and config.install_image
    numbers = (TalosVersion(_image_tag(config.install_image)) if uses_image else machine.release).numbers
    releases = TALOS_RELEASES.get(numbers[1], ()) if numbers is not None and numbers[0] == 1 else ()
    return EtcdVersion.parse(releases[0][1]) if releases else None


def _image_tag(image: str) -> str:
    match = _IMAGE_TAG.search(image)
    return match[1] if match else ""
