"""What a node's EtcdSpec says of cluster.etcd.extraArgs, in the forms of all releases."""

from __future__ import annotations

import pytest

from etcd_dr.domain.nodes.talos import etcd_quota_bytes, extra_flags, forces_new_cluster


def spec(name: str, said: object) -> dict[str, object]:
    return {"name": "cp1", "extraArgs": {name: said}}


@pytest.mark.parametrize("said", ["8589934592", 8589934592, ["1", "8589934592"], {"values": ["1", "8589934592"]}])
def test_quota_is_the_last_value(said: object) -> None:
    """One text up to 1.12, a list of values since 1.13."""
    assert etcd_quota_bytes(spec("quota-backend-bytes", said)) == 8 << 30


@pytest.mark.parametrize("said", [None, "", "0", "much", [], {"values": []}, {"other": 1}])
def test_quota_is_that_of_etcd_where_none_is_said(said: object) -> None:
    assert etcd_quota_bytes(spec("quota-backend-bytes", said)) == 2 << 30


@pytest.mark.parametrize(
    ("said", "forces"),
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
def test_forced_new_cluster_is_read_as_etcd_reads_it(said: object, *, forces: bool) -> None:
    assert forces_new_cluster(spec("force-new-cluster", said)) is forces
    assert not forces_new_cluster(spec("quota-backend-bytes", said))


def test_arguments_are_told_as_etcd_gets_them() -> None:
    """Those without a value are none."""
    extra = {"force-new-cluster": True, "quota-backend-bytes": {"values": ["1", "2"]}, "metrics": []}

    assert extra_flags({"extraArgs": extra}) == ("--force-new-cluster=True", "--quota-backend-bytes=2")


@pytest.mark.parametrize("said", [None, "text", {"extraArgs": None}, {}])
def test_spec_without_arguments_says_nothing(said: object) -> None:
    assert etcd_quota_bytes(said) == 2 << 30
    assert not forces_new_cluster(said)
    assert extra_flags(said) == ()
