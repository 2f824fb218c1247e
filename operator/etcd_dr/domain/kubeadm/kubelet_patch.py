"""Turns the differences between an old node's KubeletConfiguration and the cluster's into a patch for a new machine.

kubeadm applies a `kubeletconfiguration` patch only to the node's file, so the file is the only record of it.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping
from typing import Any

# kubeadm sets these fields for each machine, and `NodeMarks` selects the taints.
_GENERATED_FIELDS = ("apiVersion", "kind", "containerRuntimeEndpoint", "registerWithTaints")
_GENERATED_RESOLV_CONF = "/run/systemd/resolve/resolv.conf"
_ADDRESS_FIELDS = ("address", "healthzBindAddress")
_CREATED_PATHS = ("staticPodPath", "volumePluginDir", "podLogsDir", "kubeletCgroups", "systemCgroups")
_EXISTING_CGROUPS = ("systemReservedCgroup", "kubeReservedCgroup", "cgroupRoot")
_DEPENDENTS = {
    "reservedSystemCPUs": ("cpuManagerPolicy", "cpuManagerPolicyOptions"),
    "systemReservedCgroup": ("enforceNodeAllocatable",),
    "kubeReservedCgroup": ("enforceNodeAllocatable",),
    "cgroupRoot": ("systemCgroups",),
}
"""The fields that the kubelet can reject if another field is not set."""


def find_overrides(node: Mapping[str, Any], cluster: Mapping[str, Any]) -> dict[str, Any]:
    """Return the merge patch (RFC 7386) that turns the cluster's configuration into the node's."""
    patch = _merge_patch(node, cluster) if node else {}
    if patch.get("resolvConf") == _GENERATED_RESOLV_CONF or node.get("resolvConf") is None:
        patch.pop("resolvConf", None)
    return {name: value for name, value in patch.items() if name not in _GENERATED_FIELDS}


def _merge_patch(new: Mapping[str, Any], old: Mapping[str, Any]) -> dict[str, Any]:
    patch: dict[str, Any] = {name: None for name in old if name not in new and not _is_empty(old[name])}
    for name, value in new.items():
        if isinstance(value, dict) and isinstance(old.get(name), dict):
            if nested := _merge_patch(value, old[name]):
                patch[name] = nested
        elif value != old.get(name):
            patch[name] = value
    return patch


def _is_empty(value: object) -> bool:
    """Each kubeadm release writes a different set of unset fields."""
    return all(map(_is_empty, value.values())) if isinstance(value, dict) else value in (None, "", "0", "0s")


def required_paths(name: str, value: object) -> Iterator[str]:
    """Yield the paths of which one must exist, or a kubelet with this setting does not start."""
    if name == "reservedSystemCPUs" and (numbers := re.findall(r"\d+", str(value))):
        yield f"/sys/devices/system/cpu/cpu{max(map(int, numbers))}"
    elif value and name in _EXISTING_CGROUPS:
        for root in ("/sys/fs/cgroup", "/sys/fs/cgroup/memory"):
            yield from (f"{root}/{str(value).lstrip('/')}{suffix}" for suffix in ("", ".slice"))
    elif isinstance(value, str) and value.startswith("/") and name not in _CREATED_PATHS:
        yield value


def fit_overrides(
    overrides: Mapping[str, Any], address: str, *, existing: Collection[str]
) -> tuple[dict[str, Any], list[str]]:
    """Return the patch for the machine at `address`, and the settings that it cannot take over."""
    patch = {}
    dropped = []
    for name, value in overrides.items():
        paths = set(required_paths(name, value))
        if value is None:  # The field may also have been added to the cluster's configuration after the file was saved.
            dropped.append(f"the removal of {name}")
        elif name == "providerID" or (paths and paths.isdisjoint(existing)):
            dropped.append(name)
        elif name in _ADDRESS_FIELDS and value not in ("0.0.0.0", "::", "127.0.0.1", "::1"):  # noqa: S104
            patch[name] = address
        else:
            patch[name] = value
    for cause, dependents in _DEPENDENTS.items():
        if cause in dropped:
            dropped += [name for name in dependents if name in patch]
    return {name: value for name, value in patch.items() if name not in dropped}, dropped
