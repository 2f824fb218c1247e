"""What every EtcdMember and EtcdConnector promises, over the fake and over real etcd alike."""

from __future__ import annotations

import hashlib
import threading
from collections.abc import Callable
from contextlib import closing
from itertools import accumulate

import pytest

from contract.etcd_rigs import SECONDS, FakeRig, RealRig, Rig
from etcd_dr.domain.cluster import MemberStatus
from etcd_dr.errors import Cancelled, ConfigError, EtcdError, MemberTimeout, MemberUnreachable, RevisionUnavailable
from etcd_dr.ports.etcd import EtcdMember, SnapshotChunk
from fakes.loopback import closed_port
from real.peers.local_cluster import LocalCluster

Own = Callable[..., Rig]
NEVER = 0.3
"""The deadline of a call that nobody will ever answer."""
STREAM = {"stall_deadline": SECONDS, "total_deadline": SECONDS}
CALLS: dict[str, Callable[[EtcdMember, float], object]] = {
    "status": lambda member, deadline: member.status(deadline=deadline),
    "member_list": lambda member, deadline: member.member_list(linearizable=False, deadline=deadline),
    "alarms": lambda member, deadline: member.alarms(deadline=deadline),
    "hash_kv": lambda member, deadline: member.hash_kv(revision=0, deadline=deadline),
    "read": lambda member, deadline: member.read(linearizable=False, deadline=deadline),
    "count_keys": lambda member, deadline: member.count_keys(deadline=deadline),
    "first_key": lambda member, deadline: member.first_key(since=b"", deadline=deadline),
    "snapshot": lambda member, deadline: list(member.snapshot(stall_deadline=deadline, total_deadline=deadline)),
}


def refusal(kind: type[EtcdError], name: str, member: EtcdMember, deadline: float = SECONDS) -> EtcdError:
    with pytest.raises(kind) as caught:
        CALLS[name](member, deadline)
    return caught.value


def take(member: EtcdMember) -> list[SnapshotChunk]:
    """Return the pieces of a snapshot, which is followed by their SHA-256 in a message of its own."""
    with member.snapshot(**STREAM) as stream:
        *pieces, trailer = stream
    assert trailer == SnapshotChunk(hashlib.sha256(b"".join(piece.blob for piece in pieces)).digest(), 0)
    return pieces


def status(rig: Rig, index: int = 0) -> MemberStatus:
    with rig.member(index) as member:
        return member.status(deadline=SECONDS)


class EtcdMemberContract:
    """Heirs give `rig`, three members that are left as they were, and `own`, which makes a cluster to be broken."""

    def test_members_agree_on_cluster_and_leader_and_have_every_number(self, rig: Rig) -> None:
        def is_elected(answers: list[MemberStatus]) -> bool:
            return len({answer.leader_id for answer in answers} | {0}) == 2 and not any(a.errors for a in answers)

        one, *_ = answers = rig.until(lambda: [status(rig, index) for index in range(3)], is_elected)

        assert len({answer.member_id for answer in answers}) == 3
        assert len({(answer.cluster_id, answer.leader_id) for answer in answers}) == 1
        assert [answer.is_leader for answer in answers].count(True) == 1
        assert min(one.revision, one.raft_term) > 0
        assert one.raft_index >= one.raft_applied_index > 0
        assert one.db_size_bytes >= (one.db_in_use_bytes or 0) > 0
        assert (one.version[:3], one.is_learner) == ("{}.{}".format(*rig.release), False)
        assert (one.db_quota_bytes is not None) == (rig.release >= (3, 6))

    @pytest.mark.parametrize("linearizable", [False, True])
    def test_members_are_listed_in_order_of_id_and_have_no_alarms(self, rig: Rig, linearizable: bool) -> None:
        with rig.member() as member:
            listed, own = rig.ask(member.member_list, linearizable=linearizable), rig.ask(member.status)
            assert rig.ask(member.alarms) == ()

        assert (listed.cluster_id, listed.learners) == (own.cluster_id, ())
        assert listed.by_id(own.member_id) is not None
        assert [row.id for row in listed.members] == sorted(row.id for row in listed.members)
        assert {url for row in listed.voters for url in row.client_urls} == set(rig.connector.endpoints)

    def test_members_read_what_was_written_and_hash_alike(self, rig: Rig) -> None:
        """Revision 0 means now, and the answer names the revision that it was taken at."""
        before, written, answers = status(rig).revision, rig.write(3), set()

        for index in range(3):
            with rig.member(index) as member:
                assert rig.ask(member.read, linearizable=True) == rig.ask(member.read, linearizable=False) == written
                answers |= {rig.ask(member.hash_kv, revision=revision) for revision in (0, written)}

        assert [answer.revision for answer in answers] == [written]
        assert written >= before + 3

    def test_future_and_compacted_revisions_are_not_available(self, own: Own) -> None:
        rig = own(size=1)
        current = rig.write(20)
        with rig.member() as member, rig.admin() as admin:
            rig.ask(admin.compact, current - 5)

            for revision, reason in ((1_000_000_000, "future"), (current - 10, "compacted")):
                with pytest.raises(RevisionUnavailable) as caught:
                    member.hash_kv(revision=revision, deadline=SECONDS)
                assert caught.value.context["reason"] == reason
            assert member.hash_kv(revision=current, deadline=SECONDS).compact_revision == current - 5

    def test_live_keys_are_counted_whole_and_by_prefix(self, own: Own) -> None:
        """Rewritten keys count once and deleted ones not at all; the header names the moment and the cluster."""
        rig = own(size=1)
        rig.write(20)
        rig.write(5)
        with rig.member() as member:
            counts = [rig.ask(member.count_keys, prefix=prefix) for prefix in (b"", b"/contract/", b"/contracu")]
            first, behind = (rig.ask(member.first_key, since=key) for key in (b"/contract", b"/contracu"))
            rig.delete_one()
            left = rig.ask(member.count_keys)

        assert [each.keys for each in (*counts, left)] == [20, 20, 0, 19]
        assert (first[:10], behind) == (b"/contract/", None)
        assert left.revision == counts[0].revision + 1
        assert {counts[0].cluster_id, left.cluster_id} == {status(rig).cluster_id}
        assert left.raft_term > 0

    def test_snapshot_has_the_announced_bytes_in_order_even_after_one_that_was_left(self, rig: Rig) -> None:
        rig.write(20)
        with rig.member() as member:
            with member.snapshot(**STREAM) as stream:
                assert next(iter(stream)).blob
            pieces = take(member)

        sizes = [len(piece.blob) for piece in pieces]
        assert [piece.remaining_bytes for piece in pieces] == [sum(sizes) - sent for sent in accumulate(sizes)]
        assert max(sizes) == 32 * 1024

    @pytest.mark.parametrize("has_begun", [True, False])
    def test_cancelling_from_another_thread_ends_the_iteration(self, rig: Rig, has_begun: bool) -> None:
        with rig.member() as member, member.snapshot(**STREAM) as stream:
            chunks = iter(stream)
            if has_begun:
                next(chunks)
            other = threading.Thread(target=stream.cancel)
            other.start()
            other.join()

            with pytest.raises(Cancelled):
                list(chunks)

    def test_each_call_says_that_nobody_is_there_or_that_the_connection_is_closed(self, rig: Rig) -> None:
        """Connecting does not wait, and refuses only what is no client URL."""
        with pytest.raises(ConfigError):
            rig.connector.connect("etcd-0:2379")
        with closed_port() as port, rig.member() as closed:
            closed.close()
            for name in CALLS:
                with closing(rig.connector.connect(url := f"https://127.0.0.1:{port}")) as nobody:
                    assert refusal(MemberUnreachable, name, nobody).subject == url
                refusal(EtcdError, name, closed)

    def test_survivor_gives_its_data_and_says_that_it_has_no_leader(self, own: Own) -> None:
        """Local calls, the snapshot above all, are served; what needs quorum times out."""
        rig = own()
        rig.write(10)
        with rig.member() as member:
            rig.ask(member.read, linearizable=True)
            rig.stop(1)
            rig.stop(2)

            with pytest.raises(MemberTimeout):
                member.read(linearizable=True, deadline=NEVER)
            refusal(MemberTimeout, "alarms", member, NEVER)
            if rig.release >= (3, 5):
                with pytest.raises(MemberTimeout):
                    member.member_list(linearizable=True, deadline=NEVER)
            alone = rig.until(lambda: status(rig), lambda answer: answer.leader_id == 0)

            assert (alone.is_leader, "etcdserver: no leader" in alone.errors) == (False, True)
            assert len(CALLS["member_list"](member, SECONDS).members) == 3
            assert CALLS["read"](member, SECONDS) == alone.revision == CALLS["hash_kv"](member, SECONDS).revision
            assert take(member)

    def test_every_call_to_a_member_that_stands_still_times_out(self, own: Own) -> None:
        rig = own(size=1)
        with rig.member() as member:
            member.status(deadline=SECONDS)
            rig.pause()

            for name in CALLS:
                refusal(MemberTimeout, name, member, NEVER)

    def test_learner_serves_its_status_and_its_copy_and_says_why_no_more(self, own: Own) -> None:
        rig = own(size=1)
        with closing(rig.connector.connect(rig.add_learner())) as learner:
            assert learner.status(deadline=SECONDS).is_learner
            learner.read(linearizable=False, deadline=SECONDS)
            for name in ("hash_kv", "member_list", "alarms"):
                assert refusal(EtcdError, name, learner).context["reason"] == "learner"
            assert rig.release < (3, 5) or take(learner)


class TestFakeEtcdMember(EtcdMemberContract):
    @pytest.fixture
    def rig(self) -> Rig:
        return FakeRig()

    @pytest.fixture
    def own(self) -> Own:
        return lambda **_: FakeRig()


@pytest.mark.every_etcd
class TestGrpcEtcdMember(EtcdMemberContract):
    @pytest.fixture
    def rig(self, shared_cluster: LocalCluster) -> Rig:
        return RealRig(shared_cluster)

    @pytest.fixture
    def own(self, fresh_cluster: Callable[..., LocalCluster]) -> Own:
        return lambda **settings: RealRig(fresh_cluster(**settings))
