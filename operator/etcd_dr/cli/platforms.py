"""Looks up the parts of commands that differ between platforms."""

from __future__ import annotations

from typing import TypeVar

from etcd_dr.domain.platforms import load_implementation

_InterfaceT = TypeVar("_InterfaceT")


def load_cli(platform: str, module: str, interface: type[_InterfaceT]) -> _InterfaceT:
    """Return the implementation in `cli/<platform>/<module>.py`, or the default if there is none."""
    return load_implementation(platform, module, interface, layer="cli")
