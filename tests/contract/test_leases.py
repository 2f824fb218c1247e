"""The `Leases` contract, for the fake and for a real kube-apiserver."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

from etcd_dr.domain.operator.leadership import LeaseRecord
from etcd_dr.errors import ApiUnreachable, ResourceConflict
from etcd_dr.ports.operator import Leases
from fakes.clock import START_TIME
from fakes.leases import FakeLeaseApi
from real.peers.kube_apiserver import KubeApiserver

Connect = Callable[..., Leases]
LEASE = LeaseRecord(
    "prod", holder="a", transitions=1, lease_seconds=30, acquired_at=START_TIME, renewed_at=START_TIME, wanted_by="b"
)


def open_leases(stack: ExitStack, kubeconfig: Path, namespace: str, *, seconds: int = 30) -> Leases:
    from etcd_dr.adapters.kubernetes.leases import KubernetesLeases  # noqa: PLC0415 - takes a second to import
    from etcd_dr.adapters.kubernetes.login import open_api  # noqa: PLC0415 - takes a second to import

    api = open_api(kubeconfig=kubeconfig, namespace=namespace)
    stack.callback(api.close)
    return KubernetesLeases(api, group="test", clusters=["prod"], seconds=seconds)


@pytest.fixture(params=["fake", pytest.param("kubernetes", marks=pytest.mark.suite("kubernetes"))])
def connect(request: pytest.FixtureRequest) -> Iterator[Connect]:
    """Open a new connection to the same leases, as another replica would."""
    if request.param == "fake":
        yield FakeLeaseApi().connection
        return
    server, namespace = map(request.getfixturevalue, ("kube_apiserver", "kube_namespace"))
    with ExitStack() as stack:
        yield lambda: open_leases(stack, server.admin_kubeconfig, namespace)


def test_stores_a_lease_unchanged_except_for_a_new_version(connect: Connect) -> None:
    """Listing creates no lease, timestamps keep their microseconds, and a release keeps the transition count."""
    leases = connect()
    stored = LEASE
    assert leases.list() == ()

    for change in ({}, {"renewed_at": START_TIME + timedelta(seconds=5.123456), "wanted_by": ""}, {"holder": ""}):
        wanted = replace(stored, **change)
        stored = leases.put(wanted)

        assert leases.list() == (stored,) == (replace(wanted, version=stored.version),)
        assert stored.version not in ("", wanted.version)


def test_leader_status_is_stored_next_to_a_handover_request(connect: Connect) -> None:
    leases = connect()

    leases.put(replace(LEASE, status='{"failures": 2}', wanted_by="other"))

    [stored] = leases.list()
    assert stored.status == '{"failures": 2}'
    assert stored.wanted_by == "other"


def test_rejects_a_conflicting_create_or_update(connect: Connect) -> None:
    one = connect()
    other = connect()
    stored = one.put(LEASE)
    one.put(replace(stored, holder="one"))

    for stale in (LEASE, stored):
        with pytest.raises(ResourceConflict):
            other.put(replace(stale, holder="other"))
    assert [record.holder for record in other.list()] == ["one"]


@pytest.mark.suite("kubernetes")
def test_times_out_if_the_api_server_hangs(kube_apiserver: KubeApiserver, kube_namespace: str) -> None:
    """A paused server accepts connections but never responds."""
    with ExitStack() as stack:
        leases = open_leases(stack, kube_apiserver.admin_kubeconfig, kube_namespace, seconds=1)
        kube_apiserver.pause()
        stack.callback(kube_apiserver.resume)

        with pytest.raises(ApiUnreachable):
            leases.put(replace(LEASE, version="1"))
