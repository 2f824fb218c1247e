"""Leases keep the contract of the port: in memory, and in a real API server (`slow`)."""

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
from fakes.clock import MORNING
from fakes.leases import FakeLeaseApi
from real.peers.kube_apiserver import KubeApiserver

Opener = Callable[..., Leases]
MADE = LeaseRecord(
    "prod", holder="a", transitions=1, lease_seconds=30, acquired_at=MORNING, renewed_at=MORNING, wanted_by="b"
)


def open_leases(stack: ExitStack, kubeconfig: Path, namespace: str, *, seconds: int = 30) -> Leases:
    from etcd_dr.adapters.kubernetes.leases import KubernetesLeases  # noqa: PLC0415 - as above
    from etcd_dr.adapters.kubernetes.login import open_api  # noqa: PLC0415 - a second of work that the fake spares

    api = open_api(kubeconfig=kubeconfig, namespace=namespace)
    stack.callback(api.close)
    return KubernetesLeases(api, group="test", clusters=["prod"], seconds=seconds)


@pytest.fixture(params=["fake", pytest.param("kubernetes", marks=pytest.mark.slow)])
def opener(request: pytest.FixtureRequest) -> Iterator[Opener]:
    """Opens the connection of one more process to the same leases."""
    if request.param == "fake":
        yield FakeLeaseApi().connection
        return
    server, namespace = map(request.getfixturevalue, ("kube_apiserver", "kube_namespace"))
    with ExitStack() as stack:
        yield lambda: open_leases(stack, server.admin_kubeconfig, namespace)


def test_what_was_put_is_listed_with_a_new_version_and_nothing_else_changed(opener: Opener) -> None:
    """No lease is made by looking; moments keep their microseconds; letting go keeps the number of terms."""
    leases, stored = opener(), MADE
    assert leases.list() == ()

    for change in ({}, {"renewed_at": MORNING + timedelta(seconds=5.123456), "wanted_by": ""}, {"holder": ""}):
        wanted = replace(stored, **change)
        stored = leases.put(wanted)

        assert leases.list() == (stored,) == (replace(wanted, version=stored.version),)
        assert stored.version not in ("", wanted.version)


def test_leader_status_is_stored_next_to_a_handover_request(opener: Opener) -> None:
    leases = opener()

    leases.put(replace(MADE, status='{"failures": 2}', wanted_by="other"))

    [stored] = leases.list()
    assert (stored.status, stored.wanted_by) == ('{"failures": 2}', "other")


def test_of_two_that_create_or_replace_one_loses(opener: Opener) -> None:
    one, other = opener(), opener()
    stored = one.put(MADE)
    one.put(replace(stored, holder="one"))

    for seen in (MADE, stored):
        with pytest.raises(ResourceConflict):
            other.put(replace(seen, holder="other"))
    assert [record.holder for record in other.list()] == ["one"]


@pytest.mark.slow
def test_api_that_hangs_is_unreachable_in_time(kube_apiserver: KubeApiserver, kube_namespace: str) -> None:
    """Stopped in its tracks it accepts connections and says nothing."""
    with ExitStack() as stack:
        leases = open_leases(stack, kube_apiserver.admin_kubeconfig, kube_namespace, seconds=1)
        kube_apiserver.pause()
        stack.callback(kube_apiserver.resume)

        with pytest.raises(ApiUnreachable):
            leases.put(replace(MADE, version="1"))
