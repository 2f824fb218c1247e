"""A pinned connection through a proxy that balances requests but is not etcd's own, as in a service mesh."""

from __future__ import annotations

import itertools
from collections.abc import Iterator

import pytest

from etcd_dr.errors import EtcdError
from fakes.etcd import FakeCluster
from fakes.etcd_section import connect_to_member
from fakes.served_etcd import serve_cluster

SECONDS = 120.0


@pytest.fixture
def mesh() -> Iterator[FakeCluster]:
    """Serve a cluster in which the first endpoint responds as a different member each time."""
    cluster = FakeCluster.of_three()
    member_ids = itertools.cycle([member.id for member in cluster.members])

    def switch_member(*_: object) -> None:
        cluster["m1"].id = next(member_ids)

    cluster.on_call = switch_member
    with serve_cluster(cluster):
        yield cluster


def test_pinned_request_is_not_sent_if_several_members_respond(mesh: FakeCluster) -> None:
    with connect_to_member(mesh["m1"].endpoint) as connection:
        connection.pin(mesh["m2"].id)
        with pytest.raises(EtcdError) as raised:
            connection.hash_kv(revision=0, deadline=SECONDS)

    assert raised.value.context["reason"] == "proxy"
    assert {method for _, method in mesh.calls} == {"status"}


def test_unpinned_connection_accepts_any_member_again(mesh: FakeCluster) -> None:
    with connect_to_member(mesh["m1"].endpoint) as connection:
        connection.pin(mesh["m2"].id)
        connection.pin(None)

        member_ids = {connection.status(deadline=SECONDS).member_id for _ in range(3)}

    assert len(member_ids) == 3
