"""What every EtcdAdmin promises, over the fake and over real etcd alike; every etcd version in `make test-all`."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any

import pytest

from contract.etcd_rigs import SECONDS, FakeRig, RealRig, Rig
from etcd_dr.domain.cluster import Alarm, Member
from etcd_dr.errors import EtcdError, MemberTimeout, MemberUnreachable, RevisionUnavailable
from etcd_dr.ports.etcd import EtcdAdmin
from fakes.loopback import closed_port
from real.peers.local_cluster import LocalCluster

Fresh = Callable[..., LocalCluster]


@pytest.fixture
def admin(rig: Rig) -> Iterator[EtcdAdmin]:
    with rig.admin() as opened:
        yield opened


@pytest.fixture
def peers() -> Iterator[list[str]]:
    """Two URLs at which no member ever starts."""
    with closed_port() as one, closed_port() as other:
        yield [f"https://127.0.0.1:{port}" for port in (one, other)]


def members(rig: Rig) -> dict[int, tuple[str, ...]]:
    with rig.member() as member:
        return {row.id: row.peer_urls for row in rig.ask(member.member_list, linearizable=True).members}


def alarms(rig: Rig) -> tuple[Alarm, ...]:
    with rig.member() as member:
        return rig.ask(member.alarms)


def reason(rig: Rig, call: Callable[..., Any], *given: Any, kind: type[EtcdError] = EtcdError, **named: Any) -> Any:
    with pytest.raises(kind) as caught:
        rig.ask(call, *given, **named)
    return caught.value.context["reason"]


def take_out(rig: Rig, admin: EtcdAdmin, peer_url: str) -> None:
    """Remove the member with this URL, where there is one; a removal that comes through late is one, too."""
    for member_id in (member_id for member_id, urls in members(rig).items() if peer_url in urls):
        try:
            rig.ask(admin.remove_member, member_id)
        except EtcdError as error:
            if error.context.get("reason") != "not-found":
                raise


def add_anew(rig: Rig, admin: EtcdAdmin, peer_url: str, *, deadline: float) -> Member:
    """Add a learner; one that an election left behind is taken out before."""
    take_out(rig, admin, peer_url)
    return admin.add_learner([peer_url], deadline=deadline)


class EtcdAdminContract:
    """Each test leaves the cluster as it was."""

    def test_written_key_is_read_counted_sampled_and_deleted(self, rig: Rig, admin: EtcdAdmin) -> None:
        """A sample is the stored message, which begins with the key (field 1)."""
        before = rig.ask(admin.count_keys)

        assert rig.ask(admin.put, b"/admin/a", b"1") < rig.ask(admin.put, b"/admin/a", b"2")

        assert (rig.ask(admin.get, b"/admin/a"), rig.ask(admin.count_keys)) == (b"2", before + 1)
        sampled = rig.ask(admin.sample_keys, [b"/admin/a", b"/admin/none"], revision=0)
        assert {key: message[:10] for key, message in sampled.items()} == {b"/admin/a": b"\x0a\x08/admin/a"}
        rig.ask(admin.delete, b"/admin/a")
        rig.ask(admin.delete, b"/admin/a")
        assert (rig.ask(admin.get, b"/admin/a"), rig.ask(admin.count_keys)) == (None, before)

    def test_key_that_was_written_since_it_was_seen_is_not_deleted(self, rig: Rig, admin: EtcdAdmin) -> None:
        key = b"/admin/unchanged"
        seen, since = rig.ask(admin.put, key, b"1"), rig.ask(admin.put, key, b"2")

        assert not rig.ask(admin.delete_unchanged, key, seen)
        assert rig.ask(admin.get, key) == b"2"
        assert admin.delete_unchanged(key, since, deadline=SECONDS)
        assert rig.ask(admin.get, key) is None
        assert not rig.ask(admin.delete_unchanged, key, since)

    def test_learner_is_added_once_moved_and_removed(self, rig: Rig, admin: EtcdAdmin, peers: list[str]) -> None:
        """It has no name before it starts, cannot be promoted while it lags, and keeps its id."""
        before = members(rig)

        learner = rig.ask(add_anew, rig, admin, peers[0], besides="id-removed")

        assert (learner.name, learner.is_learner, learner.peer_urls) == ("", True, (peers[0],))
        assert reason(rig, admin.add_learner, peers[:1]) == "exists"
        assert reason(rig, admin.promote, learner.id) == "not-ready"
        assert reason(rig, admin.update_member, learner.id, min(before.values())) == "exists"
        rig.ask(admin.update_member, learner.id, peers[1:])
        assert members(rig) == {**before, learner.id: (peers[1],)}
        take_out(rig, admin, peers[1])
        assert members(rig) == before

    def test_member_that_returns_within_a_second_must_wait(self, rig: Rig, admin: EtcdAdmin, peers: list[str]) -> None:
        """etcd makes a new member's id of its URLs and the second, and says "member not found" of a removed one."""

        def come_and_go(deadline: float) -> None:
            admin.remove_member(add_anew(rig, admin, peers[0], deadline=deadline).id, deadline=deadline)

        def again_and_again(deadline: float) -> None:
            while True:
                come_and_go(deadline)

        assert reason(rig, again_and_again) == "id-removed"
        rig.ask(come_and_go, besides="id-removed")

    def test_resumed_recovery_is_told_what_was_done_before(self, rig: Rig, admin: EtcdAdmin) -> None:
        voter = min(members(rig))

        assert reason(rig, admin.promote, voter) == "not-learner"
        assert reason(rig, admin.remove_member, 0xDEADBEEF) == "not-found"
        rig.ask(admin.disarm, Alarm(voter, "NOSPACE"))
        assert alarms(rig) == ()

    def test_compacting_twice_is_success_and_the_future_does_not_exist(self, rig: Rig, admin: EtcdAdmin) -> None:
        revision = rig.ask(admin.put, b"/compact/a", b"1")

        rig.ask(admin.compact, revision)
        rig.ask(admin.compact, revision)
        admin.defragment(deadline=SECONDS)

        assert reason(rig, admin.compact, 1 << 40, kind=RevisionUnavailable) == "future"
        assert reason(rig, admin.count_keys, revision=1 << 40, kind=RevisionUnavailable) == "future"
        rig.ask(admin.delete, b"/compact/a")

    def test_closed_connection_says_so(self, rig: Rig, admin: EtcdAdmin) -> None:
        admin.close()

        assert reason(rig, admin.get, b"x") == "closed"


class TestFakeAdmin(EtcdAdminContract):
    @pytest.fixture
    def rig(self) -> Rig:
        return FakeRig()


@pytest.mark.every_etcd
class TestGrpcAdmin(EtcdAdminContract):
    @pytest.fixture
    def rig(self, shared_cluster: LocalCluster) -> Rig:
        return RealRig(shared_cluster)


@pytest.mark.parametrize("is_real", [False, True])
def test_without_quorum_writes_time_out_and_keys_are_counted_alone(is_real: bool, fresh_cluster: Fresh) -> None:
    rig = RealRig(fresh_cluster(size=2)) if is_real else FakeRig()
    for index in range(1, len(rig.connector.endpoints)):
        rig.stop(index)

    with rig.admin(0) as survivor, rig.admin(1) as dead:
        assert survivor.count_keys(deadline=SECONDS) >= 0
        with pytest.raises(MemberTimeout):
            survivor.put(b"a", b"b", deadline=1.0)
        with pytest.raises(MemberUnreachable):
            dead.put(b"a", b"b", deadline=SECONDS)


def test_full_member_takes_writes_again_once_its_space_is_free_and_its_alarm_gone(fresh_cluster: Fresh) -> None:
    rig, revisions = RealRig(fresh_cluster(size=1, quota_bytes=1 << 20)), []

    def fill(deadline: float) -> None:
        for _ in range(200):
            revisions.append(admin.put(b"/big", bytes(100_000), deadline=deadline))

    with rig.admin() as admin:
        assert reason(rig, fill) == "no-space"
        [alarm] = alarms(rig)

        admin.compact(revisions[-1], deadline=SECONDS)
        admin.defragment(deadline=SECONDS)
        admin.disarm(alarm, deadline=SECONDS)

        assert alarms(rig) == ()
        assert admin.put(b"/again", b"1", deadline=SECONDS) > revisions[-1]


def test_learner_that_caught_up_is_promoted(fresh_cluster: Fresh) -> None:
    """It hears of that itself a moment later."""
    rig = RealRig(fresh_cluster(size=1))
    with rig.admin() as admin, closing(rig.connector.connect(rig.add_learner())) as new:
        rig.ask(admin.promote, rig.ask(new.status).member_id, besides="not-ready")

        assert not rig.until(lambda: rig.ask(new.status), lambda status: not status.is_learner).is_learner
