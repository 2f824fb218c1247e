"""The `EtcdMember` and `EtcdConnector` contracts, for the fake and for real etcd."""

from __future__ import annotations

import hashlib
import threading
from collections.abc import Callable
from contextlib import closing
from functools import partial
from itertools import accumulate

import pytest

from contract.etcd_clusters import TIMEOUT_SECONDS, ClusterDriver, FakeClusterDriver, RealClusterDriver
from etcd_dr.domain.cluster import MemberStatus
from etcd_dr.errors import Cancelled, ConfigError, EtcdError, MemberTimeout, MemberUnreachable, RevisionUnavailable
from etcd_dr.ports.etcd import EtcdMember, SnapshotChunk
from fakes.loopback import closed_port
from real.peers.local_cluster import LocalCluster

DriverFactory = Callable[..., ClusterDriver]
SHORT_TIMEOUT_SECONDS = 0.3
"""The deadline for calls that are expected to time out."""
STREAM_DEADLINES = {"stall_deadline": TIMEOUT_SECONDS, "total_deadline": TIMEOUT_SECONDS}


def read_entire_stream(member: EtcdMember, *, deadline: float) -> list[SnapshotChunk]:
    return list(member.snapshot(stall_deadline=deadline, total_deadline=deadline))


def all_requests(member: EtcdMember) -> list[Callable[..., object]]:
    """Return every request method of `member`, with all arguments bound except `deadline`."""
    return [
        member.status,
        partial(member.member_list, linearizable=False),
        member.alarms,
        partial(member.hash_kv, revision=0),
        partial(member.read, linearizable=False),
        member.count_keys,
        partial(member.first_key, since=b""),
        partial(read_entire_stream, member),
    ]


def read_snapshot(member: EtcdMember) -> list[SnapshotChunk]:
    """Return the data chunks of a snapshot, after checking that the final message contains their SHA-256."""
    with member.snapshot(**STREAM_DEADLINES) as stream:
        *chunks, trailer = stream
    assert trailer == SnapshotChunk(hashlib.sha256(b"".join(chunk.blob for chunk in chunks)).digest(), 0)
    return chunks


def status(etcd: ClusterDriver, index: int = 0) -> MemberStatus:
    with etcd.member(index) as member:
        return member.status(deadline=TIMEOUT_SECONDS)


class EtcdMemberContract:
    """Subclasses provide `etcd`, a shared three-member cluster, and `new_cluster`, for tests that cause damage."""

    def test_statuses_are_complete_and_agree_on_the_cluster_and_leader(self, etcd: ClusterDriver) -> None:
        def is_elected(responses: list[MemberStatus]) -> bool:
            return len({response.leader_id for response in responses} | {0}) == 2 and not any(
                response.errors for response in responses
            )

        first, *_ = responses = etcd.until(lambda: [status(etcd, index) for index in range(3)], is_elected)

        assert len({response.member_id for response in responses}) == 3
        assert len({(response.cluster_id, response.leader_id) for response in responses}) == 1
        assert [response.is_leader for response in responses].count(True) == 1
        assert min(first.revision, first.raft_term) > 0
        assert first.raft_index >= first.raft_applied_index > 0
        assert first.db_size_bytes >= (first.db_in_use_bytes or 0) > 0
        assert first.version[:3] == "{}.{}".format(*etcd.release)
        assert first.is_learner is False
        assert (first.db_quota_bytes is not None) == (etcd.release >= (3, 6))

    @pytest.mark.parametrize("linearizable", [False, True])
    def test_members_are_listed_in_order_of_id_and_have_no_alarms(
        self, etcd: ClusterDriver, linearizable: bool
    ) -> None:
        with etcd.member() as member:
            listed = etcd.call(member.member_list, linearizable=linearizable)
            own_status = etcd.call(member.status)
            assert etcd.call(member.alarms) == ()

        assert listed.cluster_id == own_status.cluster_id
        assert listed.learners == ()
        assert listed.by_id(own_status.member_id) is not None
        assert [entry.id for entry in listed.members] == sorted(entry.id for entry in listed.members)
        assert {url for entry in listed.voters for url in entry.client_urls} == set(etcd.connector.endpoints)

    def test_members_report_the_same_revision_and_hash(self, etcd: ClusterDriver) -> None:
        """Revision 0 selects the current revision, and the response contains its number."""
        before = status(etcd).revision
        written = etcd.write(3)
        responses = set()

        for index in range(3):
            with etcd.member(index) as member:
                assert (
                    etcd.call(member.read, linearizable=True) == etcd.call(member.read, linearizable=False) == written
                )
                responses |= {etcd.call(member.hash_kv, revision=revision) for revision in (0, written)}

        assert [response.revision for response in responses] == [written]
        assert written >= before + 3

    def test_future_and_compacted_revisions_are_not_available(self, new_cluster: DriverFactory) -> None:
        etcd = new_cluster(size=1)
        current = etcd.write(20)
        with etcd.member() as member, etcd.admin() as admin:
            etcd.call(admin.compact, current - 5)

            for revision, reason in ((1_000_000_000, "future"), (current - 10, "compacted")):
                with pytest.raises(RevisionUnavailable) as raised:
                    member.hash_kv(revision=revision, deadline=TIMEOUT_SECONDS)
                assert raised.value.context["reason"] == reason
            assert member.hash_kv(revision=current, deadline=TIMEOUT_SECONDS).compact_revision == current - 5

    def test_counts_live_keys_in_total_and_by_prefix(self, new_cluster: DriverFactory) -> None:
        """An overwritten key counts once, and a deleted key does not count."""
        etcd = new_cluster(size=1)
        etcd.write(20)
        etcd.write(5)
        with etcd.member() as member:
            counts = [etcd.call(member.count_keys, prefix=prefix) for prefix in (b"", b"/contract/", b"/contracu")]
            first, past_the_end = (etcd.call(member.first_key, since=key) for key in (b"/contract", b"/contracu"))
            listed, unlisted = (etcd.call(member.list_keys, prefix=key, limit=1) for key in (b"/contract/", b"/a"))
            etcd.delete_one()
            after_deletion = etcd.call(member.count_keys)

        assert [count.keys for count in (*counts, after_deletion)] == [20, 20, 0, 19]
        assert first[:10] == b"/contract/"
        assert past_the_end is None
        assert (listed, unlisted) == ((first,), ())
        assert after_deletion.revision == counts[0].revision + 1
        assert {counts[0].cluster_id, after_deletion.cluster_id} == {status(etcd).cluster_id}
        assert after_deletion.raft_term > 0

    def test_streams_a_complete_snapshot_after_an_abandoned_stream(self, etcd: ClusterDriver) -> None:
        etcd.write(20)
        with etcd.member() as member:
            with member.snapshot(**STREAM_DEADLINES) as stream:
                assert next(iter(stream)).blob
            chunks = read_snapshot(member)

        sizes = [len(chunk.blob) for chunk in chunks]
        assert [chunk.remaining_bytes for chunk in chunks] == [sum(sizes) - sent for sent in accumulate(sizes)]
        assert max(sizes) == 32 * 1024

    @pytest.mark.parametrize("has_started", [True, False])
    def test_cancelling_from_another_thread_ends_the_iteration(self, etcd: ClusterDriver, has_started: bool) -> None:
        with etcd.member() as member, member.snapshot(**STREAM_DEADLINES) as stream:
            chunks = iter(stream)
            if has_started:
                next(chunks)
            other = threading.Thread(target=stream.cancel)
            other.start()
            other.join()

            with pytest.raises(Cancelled):
                list(chunks)

    def test_every_request_fails_if_the_member_is_unreachable_or_closed(self, etcd: ClusterDriver) -> None:
        """`connect` only validates the URL, so connection errors are raised by the first request."""
        with pytest.raises(ConfigError):
            etcd.connector.connect("etcd-0:2379")
        with closed_port() as port, etcd.member() as closed:
            url = f"https://127.0.0.1:{port}"
            closed.close()

            for index, request in enumerate(all_requests(closed)):
                with pytest.raises(EtcdError):
                    request(deadline=TIMEOUT_SECONDS)
                with closing(etcd.connector.connect(url)) as unreachable, pytest.raises(MemberUnreachable) as raised:
                    all_requests(unreachable)[index](deadline=TIMEOUT_SECONDS)
                assert raised.value.subject == url

    def test_member_without_quorum_serves_only_local_requests_and_snapshots(self, new_cluster: DriverFactory) -> None:
        etcd = new_cluster()
        etcd.write(10)
        with etcd.member() as member:
            etcd.call(member.read, linearizable=True)
            etcd.stop(1)
            etcd.stop(2)

            with pytest.raises(MemberTimeout):
                member.read(linearizable=True, deadline=SHORT_TIMEOUT_SECONDS)
            with pytest.raises(MemberTimeout):
                member.alarms(deadline=SHORT_TIMEOUT_SECONDS)
            if etcd.release >= (3, 5):
                with pytest.raises(MemberTimeout):
                    member.member_list(linearizable=True, deadline=SHORT_TIMEOUT_SECONDS)
            survivor = etcd.until(lambda: status(etcd), lambda response: response.leader_id == 0)

            assert not survivor.is_leader
            assert "etcdserver: no leader" in survivor.errors
            assert len(member.member_list(linearizable=False, deadline=TIMEOUT_SECONDS).members) == 3
            assert member.read(linearizable=False, deadline=TIMEOUT_SECONDS) == survivor.revision
            assert member.hash_kv(revision=0, deadline=TIMEOUT_SECONDS).revision == survivor.revision
            assert read_snapshot(member)

    def test_every_request_to_a_paused_member_times_out(self, new_cluster: DriverFactory) -> None:
        etcd = new_cluster(size=1)
        with etcd.member() as member:
            member.status(deadline=TIMEOUT_SECONDS)
            etcd.pause()

            for request in all_requests(member):
                with pytest.raises(MemberTimeout):
                    request(deadline=SHORT_TIMEOUT_SECONDS)

    def test_learner_serves_only_status_local_reads_and_snapshots(self, new_cluster: DriverFactory) -> None:
        etcd = new_cluster(size=1)
        with closing(etcd.connector.connect(etcd.add_learner())) as learner:
            assert learner.status(deadline=TIMEOUT_SECONDS).is_learner
            learner.read(linearizable=False, deadline=TIMEOUT_SECONDS)
            for request in (
                partial(learner.hash_kv, revision=0),
                partial(learner.member_list, linearizable=False),
                learner.alarms,
            ):
                with pytest.raises(EtcdError) as raised:
                    request(deadline=TIMEOUT_SECONDS)
                assert raised.value.context["reason"] == "learner"
            assert etcd.release < (3, 5) or read_snapshot(learner)


class TestFakeEtcdMember(EtcdMemberContract):
    @pytest.fixture
    def etcd(self) -> ClusterDriver:
        return FakeClusterDriver()

    @pytest.fixture
    def new_cluster(self) -> DriverFactory:
        return lambda **_: FakeClusterDriver()


@pytest.mark.every_etcd
class TestGrpcEtcdMember(EtcdMemberContract):
    @pytest.fixture
    def etcd(self, shared_cluster: LocalCluster) -> ClusterDriver:
        return RealClusterDriver(shared_cluster)

    @pytest.fixture
    def new_cluster(self, fresh_cluster: Callable[..., LocalCluster]) -> DriverFactory:
        return lambda **settings: RealClusterDriver(fresh_cluster(**settings))
