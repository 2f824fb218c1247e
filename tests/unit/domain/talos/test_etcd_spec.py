"""Parsing cluster.etcd.extraArgs from the EtcdSpec formats of all Talos releases."""

from __future__ import annotations

import pytest

from etcd_dr.domain.talos.node_state import etcd_quota_bytes, extra_flags, forces_new_cluster


def spec(name: str, value: object) -> dict[str, object]:
    return {"name": "cp1", "extraArgs": {name: value}}


@pytest.mark.parametrize("value", ["8589934592", 8589934592, ["1", "8589934592"], {"values": ["1", "8589934592"]}])
def test_quota_is_the_last_value(value: object) -> None:
    """The value is a string up to Talos 1.12, and a list from 1.13 on."""
    assert etcd_quota_bytes(spec("quota-backend-bytes", value)) == 8 << 30


@pytest.mark.parametrize("value", [None, "", "0", "much", [], {"values": []}, {"other": 1}])
def test_missing_or_invalid_quota_uses_the_etcd_default(value: object) -> None:
    assert etcd_quota_bytes(spec("quota-backend-bytes", value)) == 2 << 30


@pytest.mark.parametrize(
    ("value", "forces"),
    [
        ("true", True),
        (True, True),
        ("1", True),
        ({"values": ["true"]}, True),
        ("false", False),
        ("0", False),
        ([], False),
    ],
)
def test_forced_new_cluster_is_read_as_etcd_reads_it(value: object, *, forces: bool) -> None:
    assert forces_new_cluster(spec("force-new-cluster", value)) is forces
    assert not forces_new_cluster(spec("quota-backend-bytes", value))


def test_extra_arguments_become_flags_unless_they_have_no_value() -> None:
    extra = {"force-new-cluster": True, "quota-backend-bytes": {"values": ["1", "2"]}, "metrics": []}

    assert extra_flags({"extraArgs": extra}) == ("--force-new-cluster=True", "--quota-backend-bytes=2")


@pytest.mark.parametrize("value", [None, "text", {"extraArgs": None}, {}])
def test_spec_without_arguments_uses_the_defaults(value: object) -> None:
    assert etcd_quota_bytes(value) == 2 << 30
    assert not forces_new_cluster(value)
    assert extra_flags(value) == ()
