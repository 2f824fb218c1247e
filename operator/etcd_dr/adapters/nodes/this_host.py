"""Determines whether a node is the local machine, and provides a local or ssh shell accordingly.

If there is any doubt, the node is accessed over ssh, because running a recovery step on the wrong machine would move
the wrong data.
"""

from __future__ import annotations

import os
import socket
import subprocess
from ipaddress import ip_address
from pathlib import Path

from etcd_dr.adapters.local_addresses import is_local_address
from etcd_dr.adapters.nodes.shell import LocalShell, Shell, SshShell
from etcd_dr.config.connections import LocalNodeSection, NodeSection, SshSection
from etcd_dr.ports.context import Cancellation

_CONTAINER_MARKERS = ("/.dockerenv", "/run/.containerenv")
_MACHINE_MARKERS = ("/run/systemd/system", "/var/lib/kubelet")
_SSH_PORT = "22"
_SSH_CONFIG_SECONDS = 5.0


class LocalNodeShell(LocalShell):
    # The data directories of all members are built from one hard-linked database. Streaming this member's directory,
    # as for any other node, keeps the running etcd from writing to the other members' copy.
    can_copy_locally = False

    def __init__(self, node: str, *, address: str, cancellation: Cancellation) -> None:
        super().__init__(node, location=f"this host {address}", cancellation=cancellation)


def open_shell(node: NodeSection, settings: SshSection, cancellation: Cancellation) -> Shell:
    address = node.address or node.name
    if not isinstance(node, LocalNodeSection):
        ssh = SshShell(node.name, address=address, settings=settings, cancellation=cancellation)
        if os.geteuid() != 0 or not leads_to_this_host(address, settings):
            return ssh
    return LocalNodeShell(node.name, address=address, cancellation=cancellation)


def leads_to_this_host(address: str, settings: SshSection) -> bool:
    """Return whether `ssh ADDRESS` would log in to this machine.

    Returns False if ssh uses a non-default port or a proxy, because the connection could be forwarded to another
    machine. Also returns False inside a container, because a container can share its host's IP addresses without
    sharing the host's files.
    """
    if settings.program != "ssh" or is_container():
        return False
    effective = _effective_ssh_settings(address, settings)
    if effective.get("port", _SSH_PORT) != _SSH_PORT or "proxyjump" in effective or "proxycommand" in effective:
        return False
    return is_own_address(effective.get("hostname", address.rpartition("@")[2]))


def is_container() -> bool:
    """Return whether this process runs in an application container.

    Returns False in a container that runs its own systemd or kubelet, such as a kind node, because that container acts
    as a full machine.
    """
    has_marker = "KUBERNETES_SERVICE_HOST" in os.environ or any(Path(path).exists() for path in _CONTAINER_MARKERS)
    return has_marker and not any(Path(path).is_dir() for path in _MACHINE_MARKERS)


def is_own_address(host: str) -> bool:
    """Return whether an IP address or hostname belongs to this machine, without contacting the address."""
    if not _is_ip_address(host) and host.partition(".")[0] not in ("localhost", socket.gethostname().partition(".")[0]):
        return False  # resolving the name of every node could block on a DNS server that is down
    return is_local_address(host)


def _is_ip_address(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


def _effective_ssh_settings(address: str, settings: SshSection) -> dict[str, str]:
    command = ["ssh", "-G"]
    if settings.config_file is not None:
        command += ["-F", str(settings.config_file)]
    command += [f"-o{option}" for option in settings.options]
    if settings.port is not None:
        command.append(f"-oPort={settings.port}")
    try:
        result = subprocess.run(
            [*command, "--", address],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=_SSH_CONFIG_SECONDS,
            check=True,
        )
    except FileNotFoundError:
        return {"port": str(settings.port or _SSH_PORT)}
    except (OSError, subprocess.SubprocessError):
        return {"port": "unknown"}
    return dict(line.partition(" ")[::2] for line in result.stdout.splitlines())
