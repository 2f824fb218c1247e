"""Adapts the files that are copied from one control-plane machine to another, and finds what cannot be adapted.

Only the known settings of kube-vip and haproxy are changed. In any other place, a machine's name or address can mean
"this machine" or "that peer", so the user must decide. Adapting an adapted file for another machine is safe.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any

import yaml

from etcd_dr.domain.kubeadm.settings import mentions_host
from etcd_dr.domain.kubeadm.steps import KubeadmMachine
from etcd_dr.domain.nodes.kubernetes_paths import KUBERNETES_DIRECTORY, MANIFESTS_DIRECTORY
from etcd_dr.domain.snapshots.static_pod_files import parse_static_pod
from etcd_dr.domain.text import join_host_port
from etcd_dr.domain.yaml_loader import load_documents

_HOST_AND_PORT = r"(?P<host>\S+):(?P<port>\d+)(?P<options>(?:\s.*)?)"
_HAPROXY_SERVER = re.compile(rf"(?P<keyword>\s*server\s+)\S+\s+{_HOST_AND_PORT}")
_HAPROXY_BIND = re.compile(rf"(?P<keyword>\s*bind\s+){_HOST_AND_PORT}")
_HAPROXY_SECTION = re.compile(r"\s*(backend|listen)\s")
_COMMENTS_AND_PEM = re.compile(r"(?ms)(?:^|[ \t])#[^\n]*|^![^\n]*|-----BEGIN .*?-----END ")
_LOG_FILE = re.compile(r".*\.log|/var/log/.*\.(json|txt)")
_KUBE_VIP_INTERFACES = ("vip_interface", "vip_servicesinterface", "bgp_routerinterface", "bgp_sourceif")
_NO_MACHINE = KubeadmMachine(node="", name="-", address="-")


def adapt_file(
    path: str,
    body: bytes,
    machine: KubeadmMachine,
    *,
    new_machines: Sequence[KubeadmMachine],
    lost_hosts: Collection[str],
) -> bytes:
    """Return a file for `machine`. `lost_hosts` are the names and addresses of the lost machines."""
    if is_haproxy_config(path):
        text = _adapt_haproxy(body.decode(errors="surrogateescape"), machine, new_machines, lost_hosts)
        return text.encode(errors="surrogateescape")
    if (pod := _parse_kube_vip(path, body)) is None:
        return body
    # These values identify the node in the leader election and to BGP peers.
    own_values = {"vip_nodename": machine.name, "bgp_routerid": machine.address, "bgp_sourceip": machine.address}
    for variable in _variables(pod):
        variable["value"] = own_values.get(variable["name"], variable["value"])
    # Only `kubeadm init` writes super-admin.conf. admin.conf works from the start, because the data has its role binding.
    text = yaml.safe_dump(pod, sort_keys=False)
    return re.sub(rf"(?m)( path: {KUBERNETES_DIRECTORY}/)super-admin\.conf$", r"\1admin.conf", text).encode()


def find_named_hosts(path: str, body: bytes, hosts: Collection[str], *, lost_hosts: Collection[str]) -> list[str]:
    """Return the hosts that a file still names after its known settings have been adapted."""
    text = adapt_file(path, body, _NO_MACHINE, new_machines=(), lost_hosts=lost_hosts).decode(errors="replace")
    if is_haproxy_config(path):  # The remaining backends are right on every machine.
        text = "\n".join(line for line in text.split("\n") if not _HAPROXY_SERVER.fullmatch(line))
    text = _COMMENTS_AND_PEM.sub("", text)
    return sorted(host for host in hosts if mentions_host(text, host))


def find_interfaces(path: str, body: bytes) -> list[str]:
    """Return the network interfaces that kube-vip or keepalived needs."""
    if posixpath.basename(path) == "keepalived.conf":
        return re.findall(r"(?m)^\s*interface\s+([\w.-]+)", body.decode(errors="replace"))
    pod = _parse_kube_vip(path, body)
    variables = _variables(pod) if pod is not None else ()
    return sorted({str(variable["value"]) for variable in variables if variable["name"] in _KUBE_VIP_INTERFACES})


def find_mount_points(manifests: Collection[bytes]) -> tuple[list[str], list[str]]:
    """Return the directories and the log files that the static pods mount, and that the kubelet does not create.

    See pkg/volume/hostpath in Kubernetes. If a volume has no type, the runtime creates a directory, even for a file.
    """
    directories = set()
    log_files = set()
    pods = filter(None, map(parse_static_pod, manifests))
    for mount in (mount for pod in pods for container in pod.containers for mount in container.mounts):
        path = mount.host_path
        if path.startswith(("/dev", "/proc", "/sys")):
            continue
        if mount.kind == "Directory":
            directories.add(path)
        elif mount.kind == "FileOrCreate":
            directories.add(posixpath.dirname(path))
        elif mount.kind in ("File", "") and _LOG_FILE.fullmatch(path):
            log_files.add(path)
    return sorted(directories), sorted(log_files)


def is_haproxy_config(path: str) -> bool:
    return "haproxy" in path and path.endswith(".cfg")


def _adapt_haproxy(
    text: str, machine: KubeadmMachine, new_machines: Sequence[KubeadmMachine], lost_hosts: Collection[str]
) -> str:
    """In each section, replace the servers on lost machines with one server for each new machine."""
    replaced = {*lost_hosts, *(new.address for new in new_machines)}
    lines: list[str] = []
    has_new_servers = False
    for line in text.split("\n"):
        if _HAPROXY_SECTION.match(line):
            has_new_servers = False
        match = _HAPROXY_SERVER.fullmatch(line) or _HAPROXY_BIND.fullmatch(line)
        if match is None or not any(mentions_host(match["host"], host) for host in replaced):
            lines.append(line)
        elif match.re is _HAPROXY_BIND:
            lines.append(f"{match['keyword']}{join_host_port(machine.address, match['port'])}{match['options']}")
        elif not has_new_servers:
            has_new_servers = True
            servers = (f"{new.name} {join_host_port(new.address, match['port'])}" for new in new_machines)
            lines += (f"{match['keyword']}{server}{match['options']}" for server in servers)
    return "\n".join(lines)


def _parse_kube_vip(path: str, body: bytes) -> dict[str, Any] | None:
    if posixpath.dirname(path) != MANIFESTS_DIRECTORY:
        return None
    try:
        pod: dict[str, Any] = next(load_documents(body))
        list(_variables(pod))  # Fails for a malformed pod.
        return (
            pod
            if any("kube-vip" in f"{entry['name']} {entry['image']}" for entry in pod["spec"]["containers"])
            else None
        )
    except (yaml.YAMLError, StopIteration, LookupError, TypeError, AttributeError):
        return None


def _variables(pod: Mapping[str, Any]) -> Iterator[dict[str, Any]]:
    for container in pod["spec"]["containers"]:
        yield from (variable for variable in container.get("env") or () if variable["name"] and variable.get("value"))
