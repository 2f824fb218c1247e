"""Maps the platform names in plans and reports to the packages that contain each platform's rules.

Shared code defines an interface as a class with the default behavior. A platform that behaves differently subclasses it
in a module with an agreed name, such as `domain/talos/advice.py`, and assigns an instance to `IMPLEMENTATION`. The
modules are imported on first use, because they depend on the shared code that calls them.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from importlib import import_module
from importlib.util import find_spec
from typing import TypeVar

_InterfaceT = TypeVar("_InterfaceT")

PLATFORM_PACKAGES: Mapping[str, str] = {
    "k3s": "etcd_dr.domain.k3s",
    "local": "etcd_dr.domain.local",
    "pods": "etcd_dr.domain.pods",
    "rke2": "etcd_dr.domain.rke2",
    "static-pod": "etcd_dr.domain.kubeadm",
    "systemd": "etcd_dr.domain.systemd",
    "talos": "etcd_dr.domain.talos",
}


def load_implementation(platform: str, module: str, interface: type[_InterfaceT]) -> _InterfaceT:
    """Return the platform's implementation, or the default if the platform is unknown or has no such module."""
    implementation = _import_implementation(platform, module)
    if implementation is None:
        return interface()
    if not isinstance(implementation, interface):
        raise TypeError(f"the {module} module of the {platform} platform does not implement {interface.__name__}")
    return implementation


@cache
def _import_implementation(platform: str, module: str) -> object | None:
    package = PLATFORM_PACKAGES.get(platform)
    if package is None or find_spec(f"{package}.{module}") is None:
        return None
    implementation: object = import_module(f"{package}.{module}").IMPLEMENTATION
    return implementation
