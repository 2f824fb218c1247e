"""The values of `--new-node` and `--ssh-node`."""

from __future__ import annotations

import pytest

from etcd_dr.config.node_flags import parse_nodes
from etcd_dr.errors import UsageError


def test_accepts_repeated_and_comma_separated_values() -> None:
    nodes = parse_nodes(["cp1=10.0.0.1, cp2=fd00::2,", "cp3.example"], flag="--new-node")

    assert [(node.name, node.address) for node in nodes] == [
        ("cp1", "10.0.0.1"),
        ("cp2", "fd00::2"),
        ("", "cp3.example"),
    ]


@pytest.mark.parametrize("value", ["cp1=", "cp1=-oProxyCommand=x", "a b=10.0.0.1", "../x=10.0.0.1"])
def test_rejects_an_invalid_node(value: str) -> None:
    with pytest.raises(UsageError, match="invalid node name or address"):
        parse_nodes([value], flag="--new-node")


@pytest.mark.parametrize("second", ["cp1=10.0.0.2", "cp2=10.0.0.1"])
def test_rejects_a_repeated_name_or_address(second: str) -> None:
    with pytest.raises(UsageError, match="more than once"):
        parse_nodes(["cp1=10.0.0.1", second], flag="--new-node")
