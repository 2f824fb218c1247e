"""Separates the kubelet settings that a cluster's nodes share from those that describe one machine.

kubeadm stores neither the kubelet's flags nor the CRI socket in the cluster, so they come from an old node's files.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from typing import Any, Self

import yaml

from etcd_dr.domain.kubeadm.kubelet_patch import find_overrides, required_paths
from etcd_dr.domain.kubeadm.settings import NodeRegistration, mentions_host
from etcd_dr.domain.nodes.installation import KUBELET_FLAGS_FILE
from etcd_dr.domain.yaml_loader import load_yaml

_FLAG_FILES = (
    KUBELET_FLAGS_FILE,
    "/etc/default/kubelet",
    "/etc/sysconfig/kubelet",
    "/etc/kubernetes/kubelet.env",  # Kubespray
)
_INSTANCE_CONFIG = "/var/lib/kubelet/instance-config.yaml"
_KUBESPRAY_CONFIG = "/etc/kubernetes/kubelet-config.yaml"
_NODE_CONFIG = "/var/lib/kubelet/config.yaml"
KUBELET_FILES = (*_FLAG_FILES, _NODE_CONFIG, _INSTANCE_CONFIG, _KUBESPRAY_CONFIG)
CRICTL_CONFIG = "/etc/crictl.yaml"

_COMMENT_LINE = re.compile(r"^\s*#.*", re.MULTILINE)
_FLAG = re.compile(
    r"""
    (?<![^\s"'=])                  # A flag starts a word, a quoted string or the value of a variable.
    --(?P<name>[\w-]+)
    (?:                            # A Boolean flag may have no value.
        (?: = | [ \t]+(?![-\\]) )  # Spaces also introduce a value, unless a flag or a line continuation follows.
        ["']?
        (?P<value>[^\s"'\\]*)
    )?
    """,
    re.VERBOSE,
)
"""Matches a flag in an environment file, such as both flags in `KUBELET_EXTRA_ARGS="--max-pods 200 --v=2"`."""

_MACHINE_FLAGS = frozenset(
    {
        *("hostname-override", "provider-id", "tls-cert-file", "tls-private-key-file"),
        *("node-labels", "register-with-taints"),  # `NodeMarks` selects these from the old Node.
        *("config", "kubeconfig", "bootstrap-kubeconfig", "pod-manifest-path", "pod-infra-container-image"),
        *("container-runtime-endpoint", "runtime-cgroups", "kubelet-cgroups"),
    }
)
"""The flags that identify one machine, or that kubeadm and the kubelet's unit set for each machine."""

_MACHINE_FIELDS = (
    *("apiVersion", "kind"),  # These describe the file, and are not settings.
    *("address", "healthzBindAddress", "providerID", "tls?*File"),  # the machine's identity
    "registerWithTaints",  # `NodeMarks` selects these from the old Node.
    *("authentication", "staticPodPath", "containerRuntimeEndpoint", "resolvConf", "volumePluginDir"),  # its paths
    *("?*Cgroup", "?*Cgroups", "enforceNodeAllocatable", "reservedSystemCPUs"),  # its cgroups and processors
)
"""Shell-style patterns for the fields of Kubespray's KubeletConfiguration that a new machine does not take over."""


@dataclass(frozen=True, slots=True)
class MachineKubelet:
    """The kubelet settings for one new machine. `dropped` names the flags and fields that do not fit it."""

    registration: NodeRegistration
    patch: Mapping[str, Any]
    dropped: Sequence[str]

    def requests_serving_certificate(self, cluster_config: Mapping[str, Any]) -> bool:
        setting = {**cluster_config, **self.patch}.get("serverTLSBootstrap")
        return str(self.registration.kubelet_flags.get("rotate-server-certificates", setting)).lower() == "true"


@dataclass(frozen=True, slots=True)
class KubeletSettings:
    """The settings of an old kubelet. `config` has the fields that override the cluster's KubeletConfiguration."""

    cri_socket: str = ""
    flags: Mapping[str, str] = field(default_factory=dict)
    config: Mapping[str, Any] = field(default_factory=dict)

    @classmethod
    def parse(
        cls, files: Mapping[str, bytes], *, defaults: Mapping[str, str], cluster_config: Mapping[str, Any] | None = None
    ) -> Self:
        """Read `KUBELET_FILES`. `defaults` are the flags that the cluster's data implies, for a backup without them."""
        flags = {} if KUBELET_FLAGS_FILE in files else dict(defaults)
        for path in _FLAG_FILES:
            flags |= parse_kubelet_flags(files.get(path, b""))
        is_kubespray = flags.get("config") == _KUBESPRAY_CONFIG
        config = parse_config_file(files.get(_KUBESPRAY_CONFIG if is_kubespray else _NODE_CONFIG, b""))
        socket = (parse_config_file(files.get(_INSTANCE_CONFIG, b"")) | config).get("containerRuntimeEndpoint")
        if is_kubespray:  # Kubespray writes the machine's own fields again when it is run.
            overrides = {name: value for name, value in config.items() if value is not None and _is_shared_field(name)}
        else:
            overrides = find_overrides(config, cluster_config or {})
        return cls(
            cri_socket=str(flags.get("container-runtime-endpoint") or socket or ""),
            flags={name: value for name, value in flags.items() if value and name not in _MACHINE_FLAGS},
            config=overrides,
        )

    def paths(self, crictl_config: bytes) -> list[str]:
        """Return the paths whose existence on a new machine decides whether a setting can be used there."""
        values = (*map(_socket_path, self._sockets(crictl_config)), *self.flags.values())
        required = [path for name, value in self.config.items() for path in required_paths(name, value)]
        return [*(value for value in values if value.startswith("/")), *required]

    def for_machine(
        self, name: str, address: str, *, old_hosts: Collection[str], existing: Collection[str], crictl_config: bytes
    ) -> tuple[NodeRegistration, list[str]]:
        """Return a new machine's registration, and the flags that it cannot take over. `existing` is from `paths`."""
        flags = {}
        dropped = []
        for flag, value in self.flags.items():
            if flag == "node-ip" or (flag.endswith("address") and value in old_hosts):
                flags[flag] = address
                if "," in value:
                    dropped.append(f"the second address in --{flag}")
            elif (value.startswith("/") and value not in existing) or any(mentions_host(value, h) for h in old_hosts):
                dropped.append(f"--{flag}")
            else:
                flags[flag] = value
        socket = next((socket for socket in self._sockets(crictl_config) if _socket_path(socket) in existing), "")
        return NodeRegistration(name=name, cri_socket=socket, kubelet_flags=flags), dropped

    def _sockets(self, crictl_config: bytes) -> tuple[str, str]:
        return self.cri_socket, str(parse_config_file(crictl_config).get("runtime-endpoint") or "")


def parse_kubelet_flags(environment_file: bytes) -> dict[str, str]:
    """Return the flags in all variables of the file, by name. A flag without a value is `true`."""
    text = _COMMENT_LINE.sub("", environment_file.decode(errors="replace"))
    return {flag["name"]: "true" if flag["value"] is None else flag["value"] for flag in _FLAG.finditer(text)}


def _is_shared_field(name: object) -> bool:
    """`name` is a YAML key, which can have any type."""
    return not any(fnmatchcase(str(name), pattern) for pattern in _MACHINE_FIELDS)


def _socket_path(socket: str) -> str:
    return socket.removeprefix("unix://")


def parse_config_file(body: bytes) -> dict[str, Any]:
    try:
        document = load_yaml(body)
    except yaml.YAMLError:
        return {}
    return document if isinstance(document, dict) else {}
