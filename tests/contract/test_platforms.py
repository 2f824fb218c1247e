"""The contract between shared code and every registered platform. test_control_plane.py covers the node operations."""

from __future__ import annotations

import re
from importlib import import_module
from pathlib import Path
from typing import get_args

import pytest

import etcd_dr
from etcd_dr.domain.nodes.advice import PlatformAdvice
from etcd_dr.domain.platforms import PLATFORM_PACKAGES, ConfigurablePlatform, PlatformInterface
from etcd_dr.wiring.nodes import NodeWiring

SOURCE = Path(etcd_dr.__file__).parent
GUIDE = Path(__file__).parents[2] / "docs/development/add-a-platform.md"

every_platform = pytest.mark.parametrize("platform", PLATFORM_PACKAGES)


def modules_containing(text: str, *, pattern: str) -> set[str]:
    paths = [path for path in SOURCE.glob(pattern) if text in path.read_text()]
    return {".".join(path.relative_to(SOURCE).with_suffix("").parts).removesuffix(".__init__") for path in paths}


@pytest.fixture(scope="module")
def interfaces() -> list[type[PlatformInterface]]:
    for module in modules_containing("(PlatformInterface):", pattern="**/*.py"):
        import_module(f"etcd_dr.{module}")
    return PlatformInterface.__subclasses__()


@every_platform
def test_shared_code_finds_every_implementation(platform: str, interfaces: list[type[PlatformInterface]]) -> None:
    """The platform would silently get the default behavior if a module had the wrong name."""
    package = PLATFORM_PACKAGES[platform]

    found = {
        interface.implemented_in.format(platform=package)
        for interface in interfaces
        if type(interface.for_platform(platform)) is not interface
    }

    assert found == modules_containing("\nIMPLEMENTATION = ", pattern=f"*/{package}/**/*.py")


@every_platform
def test_implementations_have_no_state(platform: str, interfaces: list[type[PlatformInterface]]) -> None:
    """All clusters of an operator share them."""
    assert [interface for interface in interfaces if vars(interface.for_platform(platform))] == []


def test_unknown_platform_gets_the_defaults(interfaces: list[type[PlatformInterface]]) -> None:
    """A newer release may have written the plan."""
    assert [type(interface.for_platform("another-platform")) for interface in interfaces] == interfaces


@every_platform
def test_platform_has_its_own_advice(platform: str) -> None:
    assert type(PlatformAdvice.for_platform(platform)) is not PlatformAdvice


@pytest.mark.parametrize("platform", get_args(ConfigurablePlatform))
def test_configurable_platform_can_open_its_nodes(platform: str) -> None:
    assert type(NodeWiring.for_platform(platform)).open_nodes is not NodeWiring.open_nodes


def test_guide_lists_every_interface(interfaces: list[type[PlatformInterface]]) -> None:
    listed = re.findall(r"\| `(\w+/NAME/\w+)` \| `(\w+)` \|", GUIDE.read_text())

    assert dict(listed) == {
        interface.implemented_in.format(platform="NAME").replace(".", "/"): interface.__name__
        for interface in interfaces
    }
