"""Maps the platform names in plans and reports to the packages that contain each platform's rules.

Shared code defines an interface as a class with the default behavior. A platform that behaves differently subclasses it
in a module with an agreed name, such as `domain/talos/advice.py`, and assigns an instance to `IMPLEMENTATION`. The
modules are imported on first use, because they depend on the shared code that calls them.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from functools import cache
from importlib import import_module
from importlib.util import find_spec
from typing import Literal, TypeVar

from etcd_dr.domain.layout import MACHINE_CONFIG_PATH

_InterfaceT = TypeVar("_InterfaceT")

PLATFORM_PACKAGES: Mapping[str, str] = {
    "k3s": "k3s",
    "local": "local",
    "pods": "pods",
    "rke2": "rke2",
    "static-pod": "kubeadm",
    "systemd": "systemd",
    "talos": "talos",
}
NODE_FILES_PLATFORM = "static-pod"
"""The platform whose rules apply to the files from a node's file system. Manifests do not record how etcd runs."""


def platform_of_source(source: str) -> str:
    """Return the platform whose control-plane files a snapshot needs, given the API through which it was taken."""
    return "talos" if source == "talos" else NODE_FILES_PLATFORM


def platform_of_files(paths: Collection[str]) -> str:
    """Return the platform that one node's control-plane files belong to."""
    return "talos" if MACHINE_CONFIG_PATH in paths else NODE_FILES_PLATFORM


def load_implementation(
    platform: str, module: str, interface: type[_InterfaceT], *, layer: str = "domain"
) -> _InterfaceT:
    """Return the platform's implementation, or the default if the platform is unknown or has no such module."""
    implementation = _import_implementation(layer, platform, module)
    if implementation is None:
        return interface()
    if not isinstance(implementation, interface):
        raise TypeError(f"the {module} module of the {platform} platform does not implement {interface.__name__}")
    return implementation


@cache
def _import_implementation(layer: str, platform: str, module: str) -> object | None:
    if platform not in PLATFORM_PACKAGES:
        return None
    package = f"etcd_dr.{layer}.{PLATFORM_PACKAGES[platform]}"
    if find_spec(package) is None or find_spec(f"{package}.{module}") is None:
        return None
    implementation: object = import_module(f"{package}.{module}").IMPLEMENTATION
    return implementation


ConfigurablePlatform = Literal["static-pod", "systemd", "local", "pods"]
