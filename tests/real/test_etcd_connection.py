"""Tests TLS failures, endpoint types and broken streams against a real etcd."""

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
from fakes.etcd_section import PausedClock, connect_to_member, create_authority
from real.peers.local_cluster import LocalCluster

pytestmark = pytest.mark.suite("integration")

MEMBERS = 1
TIMEOUT_SECONDS = 120.0
YESTERDAY = datetime.now(UTC) - timedelta(days=1)
EXPIRED_CLIENT = {"serves": False, "valid_from": YESTERDAY - timedelta(days=9), "valid_until": YESTERDAY}


def member_id(cluster: LocalCluster, url: str = "", **overrides: Any) -> int:
    with connect_to_member(url or cluster.endpoints[0], **{"tls": cluster.client_tls, **overrides}) as member:
        unpinned_id = member.status(deadline=TIMEOUT_SECONDS).member_id
        member.pin(unpinned_id)  # a pinned connection takes another route, and must accept the same certificates
        return member.status(deadline=TIMEOUT_SECONDS).member_id


def expect_tls_error(cluster: LocalCluster, url: str = "", **overrides: Any) -> TlsRefused:
    with pytest.raises(TlsRefused) as caught:
        member_id(cluster, url, **overrides)
    assert caught.value.subject == (url or cluster.endpoints[0])
    return caught.value


@pytest.mark.every_etcd
def test_failed_handshake_is_reported_with_its_cause(shared_cluster: LocalCluster, tmp_path: Path) -> None:
    """gRPC reports only a closed socket. The diagnosis must not depend on the TLS alerts of an etcd version."""
    foreign = create_authority(tmp_path).issue("foreign", serves=False)
    old = shared_cluster.authority.issue("old", **EXPIRED_CLIENT)
    causes: dict[str, tuple[dict, list]] = {
        "authority": ({"cacert": foreign.ca}, [foreign.ca]),
        "client-missing": ({"cert": None, "key": None}, []),
        "client-expired": ({"tls": old}, [old.certificate, YESTERDAY.date()]),
        "client-refused": ({"cert": foreign.certificate, "key": foreign.key}, [foreign.certificate]),
        "name": ({"server_name": "etcd-0.etcd.svc"}, ["etcd-0.etcd.svc", "localhost"]),
        "plain-against-tls": ({"url": shared_cluster.endpoints[0].replace("https", "http")}, []),
    }

    for reason, (overrides, details) in causes.items():
        error = expect_tls_error(shared_cluster, **overrides)
        assert error.context["reason"] == reason
        assert all(str(detail) in error.message for detail in details)
    with (
        connect_to_member(shared_cluster.endpoints[0], cacert=old.ca) as member,
        pytest.raises(TlsRefused) as stream_error,
    ):
        list(member.snapshot(stall_deadline=TIMEOUT_SECONDS, total_deadline=TIMEOUT_SECONDS))
    assert stream_error.value.context["reason"] == "client-missing"


def test_certificate_is_checked_against_the_host_or_the_configured_name(shared_cluster: LocalCluster) -> None:
    by_name = shared_cluster.endpoints[0].replace("127.0.0.1", "localhost")

    assert member_id(shared_cluster, by_name) == member_id(shared_cluster, server_name="localhost") > 0


def test_rotated_client_certificate_is_used_by_the_next_connection(shared_cluster: LocalCluster) -> None:
    files = shared_cluster.authority.issue("rotates", **EXPIRED_CLIENT)
    expect_tls_error(shared_cluster, tls=files)

    shared_cluster.authority.issue("rotates", serves=False)

    assert member_id(shared_cluster, tls=files)


def test_connects_to_plain_http_and_ipv6_listeners(fresh_cluster: Callable[..., LocalCluster]) -> None:
    """Using https:// for a plain HTTP listener is distinguished from a member that is down."""
    cluster = fresh_cluster(size=1)
    [port] = free_ports(1)
    member = cluster.members[0]
    urls = [f"http://127.0.0.1:{port}", member.endpoint]
    with suppress(OSError), socket.create_server(("::1", 0), family=socket.AF_INET6):  # Only if IPv6 is available.
        urls.append(member.endpoint.replace("127.0.0.1", "[::1]"))
    member.stop()
    member.settings = replace(member.settings, flags=(f"--listen-client-urls={','.join(urls)}",))
    member.start()
    member.wait_until_healthy()

    assert len({member_id(cluster, url) for url in urls}) == 1
    assert expect_tls_error(cluster, f"https://127.0.0.1:{port}").context["reason"] == "tls-against-plain"


@pytest.mark.suite("snapshots")
@pytest.mark.every_etcd
def test_snapshot_stream_handles_an_early_close_a_stall_and_a_crash(fresh_cluster: Callable[..., LocalCluster]) -> None:
    """The 80 MB database does not fit in the socket and gRPC buffers."""
    cluster = fresh_cluster(size=1)
    clock = PausedClock()
    process = cluster.members[0]
    with cluster.gateway() as gateway:
        for number in range(80):
            gateway.put(b"/stream/%d" % number, bytes(1_000_000))

    with connect_to_member(process.endpoint, cluster.client_tls, clock=clock) as member:
        with member.snapshot(stall_deadline=3600, total_deadline=3600) as stream:
            next(iter(stream))
        with process.gateway(timeout_seconds=TIMEOUT_SECONDS) as gateway:  # An open stream would block this call.
            gateway.call("/v3/maintenance/defragment", {})

        with member.snapshot(stall_deadline=0.5, total_deadline=3600) as stream:
            next(chunks := iter(stream))
            process.pause()  # The connection stays open, and the kernel still acknowledges packets.
            clock.is_running = True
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
