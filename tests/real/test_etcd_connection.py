"""What only real etcd shows of a connection: why a handshake fails, each kind of endpoint, and streams that break."""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from etcd_dr.adapters.programs import free_ports
from etcd_dr.errors import MemberTimeout, MemberUnreachable, TlsRefused
from fakes.etcd_section import HeldClock, authority_in, connected
from real.peers.local_cluster import LocalCluster

MEMBERS = 1
SECONDS = 120.0
YESTERDAY = datetime.now(UTC) - timedelta(days=1)
PAST = {"serves": False, "valid_from": YESTERDAY - timedelta(days=9), "valid_until": YESTERDAY}


def member_id(cluster: LocalCluster, url: str = "", **changes: Any) -> int:
    with connected(url or cluster.endpoints[0], **{"tls": cluster.client_tls, **changes}) as member:
        unpinned_id = member.status(deadline=SECONDS).member_id
        member.pin(unpinned_id)  # a pinned connection takes another route, and must accept the same certificates
        return member.status(deadline=SECONDS).member_id


def refusal(cluster: LocalCluster, url: str = "", **changes: Any) -> TlsRefused:
    with pytest.raises(TlsRefused) as caught:
        member_id(cluster, url, **changes)
    assert caught.value.subject == (url or cluster.endpoints[0])
    return caught.value


@pytest.mark.every_etcd
def test_failed_handshake_is_named_with_its_true_cause(shared_cluster: LocalCluster, tmp_path: Path) -> None:
    """gRPC only knows that a socket closed. Versions differ in their TLS alerts; the explanations do not."""
    foreign, old = authority_in(tmp_path).issue("foreign", serves=False), shared_cluster.authority.issue("old", **PAST)
    causes = {
        "authority": ({"cacert": foreign.ca}, [foreign.ca]),
        "client-missing": ({"cert": None, "key": None}, []),
        "client-expired": ({"tls": old}, [old.certificate, YESTERDAY.date()]),
        "client-refused": ({"cert": foreign.certificate, "key": foreign.key}, [foreign.certificate]),
        "name": ({"server_name": "etcd-0.etcd.svc"}, ["etcd-0.etcd.svc", "localhost"]),
        "plain-against-tls": ({"url": shared_cluster.endpoints[0].replace("https", "http")}, []),
    }

    for reason, (changes, named) in causes.items():
        error = refusal(shared_cluster, **changes)
        assert error.context["reason"] == reason
        assert all(str(each) in error.message for each in named)
    with connected(shared_cluster.endpoints[0], cacert=old.ca) as member, pytest.raises(TlsRefused) as in_a_stream:
        list(member.snapshot(stall_deadline=SECONDS, total_deadline=SECONDS))
    assert in_a_stream.value.context["reason"] == "client-missing"


def test_name_in_the_certificate_is_that_of_the_endpoint_or_the_configured_one(shared_cluster: LocalCluster) -> None:
    by_name = shared_cluster.endpoints[0].replace("127.0.0.1", "localhost")

    assert member_id(shared_cluster, by_name) == member_id(shared_cluster, server_name="localhost") > 0


def test_rotated_client_certificate_is_used_by_the_next_connection(shared_cluster: LocalCluster) -> None:
    files = shared_cluster.authority.issue("rotates", **PAST)
    refusal(shared_cluster, tls=files)

    shared_cluster.authority.issue("rotates", serves=False)

    assert member_id(shared_cluster, tls=files)


def test_plain_and_ipv6_listeners_are_spoken_to(fresh_cluster: Callable[..., LocalCluster]) -> None:
    """https:// where nothing but plain HTTP is served is told from a member that is down."""
    cluster, [port] = fresh_cluster(size=1), free_ports(1)
    member = cluster.members[0]
    urls = [f"http://127.0.0.1:{port}", member.endpoint]
    with suppress(OSError), socket.create_server(("::1", 0), family=socket.AF_INET6):  # where this machine has it
        urls.append(member.endpoint.replace("127.0.0.1", "[::1]"))
    member.stop()
    member.settings = replace(member.settings, flags=(f"--listen-client-urls={','.join(urls)}",))
    member.start()
    member.wait_until_healthy()

    assert len({member_id(cluster, url) for url in urls}) == 1
    assert refusal(cluster, f"https://127.0.0.1:{port}").context["reason"] == "tls-against-plain"


@pytest.mark.every_etcd
def test_stream_is_left_stalls_and_loses_its_member(fresh_cluster: Callable[..., LocalCluster]) -> None:
    """The member has 80 MB: more than the sockets and gRPC between it and us would swallow at once."""
    cluster, clock = fresh_cluster(size=1), HeldClock()
    process = cluster.members[0]
    with cluster.gateway() as gateway:
        for number in range(80):
            gateway.put(b"/stream/%d" % number, bytes(1_000_000))

    with connected(process.endpoint, cluster.client_tls, clock=clock) as member:
        with member.snapshot(stall_deadline=3600, total_deadline=3600) as stream:
            next(iter(stream))
        with process.gateway(timeout_seconds=SECONDS) as gateway:  # an open stream would block it
            gateway.call("/v3/maintenance/defragment", {})

        with member.snapshot(stall_deadline=0.5, total_deadline=3600) as stream:
            next(chunks := iter(stream))
            process.pause()  # its connection stays open, and the kernel acknowledges
            clock.runs = True
            with pytest.raises(MemberTimeout) as stalled:
                list(chunks)
        process.resume()

        with member.snapshot(stall_deadline=3600, total_deadline=3600) as stream:
            first = next(chunks := iter(stream))
            process.kill()
            with pytest.raises(MemberUnreachable) as lost:
                list(chunks)

    assert stalled.value.context["reason"] == "stalled"
    assert lost.value.context["received_bytes"] >= len(first.blob)
