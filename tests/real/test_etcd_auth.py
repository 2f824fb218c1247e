"""Authentication switched on, with real etcd: by password, by certificate, and what each is refused."""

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
from fakes.etcd_section import connected, etcd_section
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import LocalCluster

MEMBERS = 1
SECONDS = 60.0
PASSWORD = "open sesame"
Connect = Callable[..., GrpcEtcdMember]
Fresh = Callable[..., LocalCluster]


def turn_on_authentication(cluster: LocalCluster, tools: StockTools, **readers: tuple[str, ...]) -> None:
    """With root, and with users who may read the given keys."""
    for user, keys in readers.items():
        tools.change(cluster, "role", "add", user)
        tools.change(cluster, "role", "grant-permission", user, "read", *keys)
    for user in ("root", *readers):
        tools.change(cluster, "user", "add", f"{user}:{PASSWORD}")
        tools.change(cluster, "user", "grant-role", user, user)
    tools.change(cluster, "auth", "enable")


@pytest.fixture(scope="module")
def cluster(_cluster_of_file: LocalCluster, stock_tools: StockTools) -> LocalCluster:
    turn_on_authentication(_cluster_of_file, stock_tools, reader=("health",), recorder=("", "--from-key"))
    return _cluster_of_file


@pytest.fixture
def connect(tmp_path: Path) -> Iterator[Connect]:
    """Connect as the user that the certificate names, or as `username` with `password`."""

    def as_user(cluster: LocalCluster, name: str = "nobody", url: str = "", **more: Any) -> Any:
        (tmp_path / "password").write_text(more.pop("password", PASSWORD) + "\n")
        more |= {"password_file": tmp_path / "password"} if "username" in more else {}
        tls = cluster.authority.issue(name, serves=False)
        return stack.enter_context(connected(url or cluster.endpoints[0], tls, others=cluster.endpoints, **more))

    with ExitStack() as stack:
        yield as_user


def take(member: GrpcEtcdMember) -> int:
    with member.snapshot(stall_deadline=SECONDS, total_deadline=SECONDS) as stream:
        return sum(len(chunk.blob) for chunk in stream)


def use_everything(member: GrpcEtcdMember) -> None:
    member.status(deadline=SECONDS)
    member.member_list(linearizable=False, deadline=SECONDS)
    member.alarms(deadline=SECONDS)
    member.hash_kv(revision=0, deadline=SECONDS)
    member.read(linearizable=True, deadline=SECONDS)
    member.count_keys(deadline=SECONDS)
    assert take(member) > 0


@pytest.mark.every_etcd
class TestUsers:
    """What is refused is worded differently by each version; the meaning is the same."""

    def test_root_may_do_everything_by_password_or_certificate(self, cluster: LocalCluster, connect: Connect) -> None:
        """Both are sent to a member whose certificate is not checked, too, as etcdctl does."""
        for is_unchecked in (False, True):
            use_everything(connect(cluster, "root", insecure_skip_tls_verify=is_unchecked))
            use_everything(connect(cluster, username="root", insecure_skip_tls_verify=is_unchecked))

    def test_hashes_and_snapshots_are_denied_to_others(self, cluster: LocalCluster, connect: Connect) -> None:
        unchecked, wrong = {"insecure_skip_tls_verify": True}, {"username": "root", "password": "wrong-one"}

        for member in (connect(cluster, **who) for who in ({}, unchecked, wrong, {"username": "reader"})):
            with pytest.raises(AccessDenied) as caught:
                member.hash_kv(revision=0, deadline=SECONDS)
            with pytest.raises(AccessDenied):
                take(member)
            assert "wrong-one" not in f"{caught.value} {caught.value.next_step} {caught.value.context}"

    def test_other_users_may_do_what_their_roles_say(self, cluster: LocalCluster, connect: Connect) -> None:
        """Reading `health` is enough for the test of quorum, and reading all keys for recording changes."""
        reader = connect(cluster, username="reader")
        section = etcd_section(cluster.endpoints, cluster.authority.issue("recorder", serves=False))
        recorder = GrpcEtcdConnector(section, clock=SystemClock())

        assert reader.read(linearizable=True, deadline=SECONDS) > 0
        with pytest.raises(AccessDenied):
            reader.count_keys(deadline=SECONDS)
        with recorder.open_feed(cluster.endpoints[0], since=None, deadline=SECONDS) as feed:
            assert feed.initial_position.revision > 0
            assert feed.position(deadline=SECONDS).cluster_id == feed.initial_position.cluster_id

    def test_stale_token_is_renewed(self, cluster: LocalCluster, connect: Connect, stock_tools: StockTools) -> None:
        """etcd forgets simple tokens in a restart, and a change of roles makes older ones invalid."""
        streaming, asking = connect(cluster, username="root"), connect(cluster, username="root")
        take(streaming)
        asking.hash_kv(revision=0, deadline=SECONDS)

        cluster.members[0].stop()
        cluster.members[0].start()
        cluster.members[0].wait_until_serving()
        read_with_quorum(connect(cluster, "root"), deadline=SECONDS)  # it elects itself meanwhile

        assert take(streaming)
        assert asking.hash_kv(revision=0, deadline=SECONDS)
        stock_tools.etcdctl(cluster, "role", "add", "another")
        assert asking.read(linearizable=True, deadline=SECONDS) > 0


def test_survivor_serves_a_certificate_only(fresh_cluster: Fresh, stock_tools: StockTools, connect: Connect) -> None:
    """Tokens are issued through raft. etcd asks the quorum before it looks at rights, so a refusal proves quorum."""
    cluster = fresh_cluster()
    turn_on_authentication(cluster, stock_tools)
    root, nobody = connect(cluster, "root"), connect(cluster)
    read_with_quorum(root, deadline=SECONDS)  # a majority has authentication on, which may be the two that die
    with pytest.raises(AccessDenied):
        read_with_quorum(nobody, deadline=SECONDS)

    cluster.members[1].kill()
    cluster.members[2].kill()

    assert take(root) > 0
    with pytest.raises(MemberTimeout):
        nobody.read(linearizable=True, deadline=1)
    with pytest.raises(MemberTimeout):
        connect(cluster, username="root").hash_kv(revision=0, deadline=1)


def test_learner_is_shown_the_token_of_a_voter(fresh_cluster: Fresh, stock_tools: StockTools, connect: Connect) -> None:
    """It takes no login itself. While authentication is off, credentials do no harm."""
    cluster = fresh_cluster(size=1)
    use_everything(connect(cluster, username="root"))
    voter, learner = cluster.members[0], cluster.add_learner()
    turn_on_authentication(cluster, stock_tools)

    member = connect(cluster, url=learner.endpoint, username="root")

    assert member.status(deadline=SECONDS).is_learner
    assert take(member) > 0
    voter.kill()
    with pytest.raises(AccessDenied) as refused:
        connect(cluster, url=learner.endpoint, username="root").status(deadline=SECONDS)
    assert refused.value.context["reason"] == "learner"
