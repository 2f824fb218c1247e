"""Determines whether a machine without etcd's manifest or unit is ready to be set up. Nothing is modified."""

from __future__ import annotations

import ipaddress
from dataclasses import dataclass, replace

from etcd_dr.adapters.nodes.data_directory import DataDirectory
from etcd_dr.adapters.nodes.inspection import NodeProbe, ScriptSections
from etcd_dr.adapters.nodes.shell import NodeSession
from etcd_dr.domain.kubeadm.settings import DEFAULT_DATA_DIRECTORY, client_url, peer_url
from etcd_dr.domain.nodes.discovery import node_name
from etcd_dr.domain.nodes.etcd import LaunchConfig
from etcd_dr.domain.nodes.report import NodeReport

# The CAs and other static pods are not traces of a node, because the user may have copied them to the machine.
# Arguments: HOST MANIFESTS_DIR DATA_DIR.
_INSPECT = """\
section programs
for program in kubeadm kubelet; do
  if ! command -v "$program" >/dev/null 2>&1; then echo "$program"; fi
done
section traces
for path in "$3/member" "$2/kube-apiserver.yaml" /etc/kubernetes/kubelet.conf /etc/kubernetes/admin.conf \
  /etc/kubernetes/pki/apiserver.crt /etc/kubernetes/pki/etcd/server.crt /var/lib/kubelet/config.yaml; do
  if [ -e "$path" ]; then printf '%s\\n' "$path"; fi
done
section name; uname -n
section resolved; bounded getent ahosts "$1" 2>/dev/null
section addresses; ip -o address show scope global 2>/dev/null
section routes; ip -o route show default 2>/dev/null; ip -6 -o route show default 2>/dev/null
"""


@dataclass(frozen=True, slots=True)
class UnconfiguredMachine:
    """A machine without etcd's manifest or unit, and the etcd settings that kubeadm would give it.

    `obstacle` states why kubeadm cannot set up the machine, and is empty if the machine is blank.
    """

    launch: LaunchConfig
    obstacle: str


def inspect_unconfigured(probe: NodeProbe, *, node: str, host: str, manifests_dir: str) -> UnconfiguredMachine:
    """Inspect a machine that was reached at `host`. A node that is named after its address gets its host name."""
    sections = probe.query(_INSPECT, host, manifests_dir, DEFAULT_DATA_DIRECTORY)
    address = _advertise_address(host, sections)
    name = (sections.text("name") or node).lower() if node == node_name(host) else node
    obstacle = ""
    if traces := sections.lines("traces"):
        obstacle = f"{traces[0]} exists"
    elif missing := sections.lines("programs"):
        obstacle = f"{missing[0]} is not installed"
    elif not address:
        obstacle = "the machine's IP address cannot be determined"
    urls = ((peer_url(address or host),), (client_url(address or host),))
    return UnconfiguredMachine(LaunchConfig(name, DEFAULT_DATA_DIRECTORY, *urls), obstacle)


def with_blank_state(
    report: NodeReport, probe: NodeProbe, session: NodeSession, *, host: str, manifests_dir: str
) -> NodeReport:
    """Mark a node without etcd's manifest or unit as blank, or add the reason why it is not."""
    machine = inspect_unconfigured(probe, node=report.name, host=host, manifests_dir=manifests_dir)
    if machine.obstacle:
        return replace(report, not_blank_reason=machine.obstacle)
    inspected = DataDirectory.from_launch(machine.launch, session).inspect(report, is_running=False)
    if inspected.data is None:
        return replace(report, not_blank_reason=str(inspected.missing_disk))
    return replace(inspected, etcd=machine.launch, unknown_reason="", is_running=False, is_blank=True)


def _advertise_address(host: str, sections: ScriptSections) -> str:
    """Return the machine's own address that `host` refers to, or else the address that kubeadm would choose."""
    devices: dict[str, str] = {}
    for words in map(str.split, sections.lines("addresses")):  # 2: eth0 inet 10.0.0.1/24 scope global eth0
        if len(words) > 3:
            devices[words[3].partition("/")[0]] = words[1]
    candidates = [_normalize(host), *(line.split()[0] for line in sections.lines("resolved"))]
    for words in map(str.split, sections.lines("routes")):  # default via 10.0.0.254 dev eth0
        if "dev" in words[:-1]:
            candidates += [address for address, device in devices.items() if device == words[words.index("dev") + 1]]
    if not devices:
        return _normalize(host)
    return next((address for address in candidates if address in devices), "")


def _normalize(host: str) -> str:
    """Return the canonical form of an IP address, or an empty string for a host name."""
    try:
        return str(ipaddress.ip_address(host))
    except ValueError:
        return ""
