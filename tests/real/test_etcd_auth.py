"""Tests password and certificate authentication against a real etcd."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.etcd.client import GrpcEtcdConnector, GrpcEtcdMember
from etcd_dr.errors import AccessDenied, MemberTimeout
from etcd_dr.workflows.health.observe_members import read_with_quorum
from fakes.etcd_section import connect_to_member, etcd_section
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import LocalCluster

pytestmark = pytest.mark.suite("integration")

MEMBERS = 1
TIMEOUT_SECONDS = 60.0
PASSWORD = "open sesame"
Connect = Callable[..., GrpcEtcdMember]
FreshCluster = Callable[..., LocalCluster]


def enable_authentication(cluster: LocalCluster, tools: StockTools, **readers: tuple[str, ...]) -> None:
    """Create root and the `readers`, which can read the specified keys, and enable authentication."""
    for user, keys in readers.items():
        tools.etcdctl_with_retries(cluster, "role", "add", user)
        tools.etcdctl_with_retries(cluster, "role", "grant-permission", user, "read", *keys)
    for user in ("root", *readers):
        tools.etcdctl_with_retries(cluster, "user", "add", f"{user}:{PASSWORD}")
        tools.etcdctl_with_retries(cluster, "user", "grant-role", user, user)
    tools.etcdctl_with_retries(cluster, "auth", "enable")


@pytest.fixture(scope="module")
def cluster(_cluster_of_file: LocalCluster, stock_tools: StockTools) -> LocalCluster:
    enable_authentication(_cluster_of_file, stock_tools, reader=("health",), recorder=("", "--from-key"))
    return _cluster_of_file


@pytest.fixture
def connect(tmp_path: Path) -> Iterator[Connect]:
    """Connect with a certificate for the user `name`, or with `username` and `password`."""

    def as_user(cluster: LocalCluster, name: str = "nobody", url: str = "", **settings: Any) -> Any:
        (tmp_path / "password").write_text(settings.pop("password", PASSWORD) + "\n")
        settings |= {"password_file": tmp_path / "password"} if "username" in settings else {}
        tls = cluster.authority.issue(name, serves=False)
        return stack.enter_context(
            connect_to_member(url or cluster.endpoints[0], tls, other_endpoints=cluster.endpoints, **settings)
        )

    with ExitStack() as stack:
        yield as_user


def stream_snapshot(member: GrpcEtcdMember) -> int:
    with member.snapshot(stall_deadline=TIMEOUT_SECONDS, total_deadline=TIMEOUT_SECONDS) as stream:
        return sum(len(chunk.blob) for chunk in stream)


def call_every_operation(member: GrpcEtcdMember) -> None:
    member.status(deadline=TIMEOUT_SECONDS)
    member.member_list(linearizable=False, deadline=TIMEOUT_SECONDS)
    member.alarms(deadline=TIMEOUT_SECONDS)
    member.hash_kv(revision=0, deadline=TIMEOUT_SECONDS)
    member.read(linearizable=True, deadline=TIMEOUT_SECONDS)
    member.count_keys(deadline=TIMEOUT_SECONDS)
    assert stream_snapshot(member) > 0


@pytest.mark.every_etcd
class TestUsers:
    """Each etcd version words its denials differently, but all must map to the same errors."""

    def test_root_may_do_everything_by_password_or_certificate(self, cluster: LocalCluster, connect: Connect) -> None:
        """Like etcdctl, the client also sends credentials if it does not verify the server's certificate."""
        for is_unchecked in (False, True):
            call_every_operation(connect(cluster, "root", insecure_skip_tls_verify=is_unchecked))
            call_every_operation(connect(cluster, username="root", insecure_skip_tls_verify=is_unchecked))

    def test_hashes_and_snapshots_are_denied_to_others(self, cluster: LocalCluster, connect: Connect) -> None:
        unchecked = {"insecure_skip_tls_verify": True}
        wrong = {"username": "root", "password": "wrong-one"}

        for member in (
            connect(cluster, **credentials) for credentials in ({}, unchecked, wrong, {"username": "reader"})
        ):
            with pytest.raises(AccessDenied) as caught:
                member.hash_kv(revision=0, deadline=TIMEOUT_SECONDS)
            with pytest.raises(AccessDenied):
                stream_snapshot(member)
            assert "wrong-one" not in f"{caught.value} {caught.value.next_step} {caught.value.context}"

    def test_other_users_are_limited_to_their_roles(self, cluster: LocalCluster, connect: Connect) -> None:
        """The quorum check needs read access to `health`. Recording changes needs read access to all keys."""
        reader = connect(cluster, username="reader")
        section = etcd_section(cluster.endpoints, cluster.authority.issue("recorder", serves=False))
        recorder = GrpcEtcdConnector(section, clock=SystemClock())

        assert reader.read(linearizable=True, deadline=TIMEOUT_SECONDS) > 0
        with pytest.raises(AccessDenied):
            reader.count_keys(deadline=TIMEOUT_SECONDS)
        with recorder.open_feed(cluster.endpoints[0], since=None, deadline=TIMEOUT_SECONDS) as feed:
            assert feed.initial_position.revision > 0
            assert feed.position(deadline=TIMEOUT_SECONDS).cluster_id == feed.initial_position.cluster_id

    def test_stale_token_is_renewed(self, cluster: LocalCluster, connect: Connect, stock_tools: StockTools) -> None:
        """etcd forgets simple tokens in a restart, and a change of roles makes older ones invalid."""
        streaming = connect(cluster, username="root")
        unary = connect(cluster, username="root")
        stream_snapshot(streaming)
        unary.hash_kv(revision=0, deadline=TIMEOUT_SECONDS)

        cluster.members[0].stop()
        cluster.members[0].start()
        cluster.members[0].wait_until_serving()
        read_with_quorum(connect(cluster, "root"), deadline=TIMEOUT_SECONDS)  # Wait for the election.

        assert stream_snapshot(streaming)
        assert unary.hash_kv(revision=0, deadline=TIMEOUT_SECONDS)
        stock_tools.etcdctl(cluster, "role", "add", "another")
        assert unary.read(linearizable=True, deadline=TIMEOUT_SECONDS) > 0


def test_only_certificate_authentication_works_without_quorum(
    fresh_cluster: FreshCluster, stock_tools: StockTools, connect: Connect
) -> None:
    """Tokens are issued through raft. etcd checks quorum before permissions, so a denial shows that it has quorum."""
    cluster = fresh_cluster()
    enable_authentication(cluster, stock_tools)
    root = connect(cluster, "root")
    anonymous = connect(cluster)
    # Wait until this member has applied `auth enable`, because the other two are killed.
    read_with_quorum(root, deadline=TIMEOUT_SECONDS)
    with pytest.raises(AccessDenied):
        read_with_quorum(anonymous, deadline=TIMEOUT_SECONDS)

    cluster.members[1].kill()
    cluster.members[2].kill()

    assert stream_snapshot(root) > 0
    with pytest.raises(MemberTimeout):
        anonymous.read(linearizable=True, deadline=1)
    with pytest.raises(MemberTimeout):
        connect(cluster, username="root").hash_kv(revision=0, deadline=1)


def test_learner_is_accessed_with_a_token_from_a_voter(
    fresh_cluster: FreshCluster, stock_tools: StockTools, connect: Connect
) -> None:
    """A learner does not issue tokens. Credentials are ignored while authentication is disabled."""
    cluster = fresh_cluster(size=1)
    call_every_operation(connect(cluster, username="root"))
    voter = cluster.members[0]
    learner = cluster.add_learner()
    enable_authentication(cluster, stock_tools)

    member = connect(cluster, url=learner.endpoint, username="root")

    assert member.status(deadline=TIMEOUT_SECONDS).is_learner
    assert stream_snapshot(member) > 0
    voter.kill()
    with pytest.raises(AccessDenied) as denied:
        connect(cluster, url=learner.endpoint, username="root").status(deadline=TIMEOUT_SECONDS)
    assert denied.value.context["reason"] == "learner"
