"""The registry of platforms, and the base class of the interfaces that they implement."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from functools import cache
from importlib import import_module
from importlib.util import find_spec
from typing import ClassVar, Literal, Self

from etcd_dr.domain.layout import MACHINE_CONFIG_PATH

ConfigurablePlatform = Literal["static-pod", "systemd", "local", "pods"]

PLATFORM_PACKAGES: Mapping[str, str] = {
    "k3s": "k3s",
    "local": "local",
    "pods": "pods",
    "rke2": "rke2",
    "static-pod": "kubeadm",
    "systemd": "systemd",
    "talos": "talos",
}
"""The name of each platform's package in every layer, by the platform's name in plans and settings."""
NODE_FILES_PLATFORM = "static-pod"
"""The platform whose rules apply to the files from a node's file system. Manifests do not record how etcd runs."""


def platform_of_source(source: str) -> str:
    """Return the platform whose control-plane files a snapshot needs, given its source API or platform."""
    return "talos" if source == "talos" else NODE_FILES_PLATFORM


def platform_of_files(paths: Collection[str]) -> str:
    """Return the platform that one node's control-plane files belong to."""
    return "talos" if MACHINE_CONFIG_PATH in paths else NODE_FILES_PLATFORM


class PlatformInterface:
    """The part of a capability that depends on the platform. Its methods contain the default behavior.

    A platform that behaves differently subclasses the interface in the module that `implemented_in` names, and assigns
    an instance to `IMPLEMENTATION`. That module is imported on first use, because it depends on the shared code.
    """

    implemented_in: ClassVar[str]
    """The name of the module, such as `domain.{platform}.advice`."""

    @classmethod
    def for_platform(cls, platform: str) -> Self:
        """Return the platform's implementation, or the default if the platform is unknown or has none."""
        if platform not in PLATFORM_PACKAGES:
            return cls()
        module = f"etcd_dr.{cls.implemented_in.format(platform=PLATFORM_PACKAGES[platform])}"
        if not _module_exists(module):
            return cls()
        implementation = import_module(module).IMPLEMENTATION
        if not isinstance(implementation, cls):
            raise TypeError(f"{module} does not implement {cls.__name__}")
        return implementation


@cache
def _module_exists(name: str) -> bool:
    package = name.rpartition(".")[0]
    return find_spec(package) is not None and find_spec(name) is not None
