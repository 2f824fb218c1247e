"""The `EtcdAdmin` contract, for the fake and for real etcd."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any

import pytest

from contract.etcd_clusters import TIMEOUT_SECONDS, ClusterDriver, FakeClusterDriver, RealClusterDriver
from etcd_dr.domain.cluster import Alarm, Member
from etcd_dr.errors import EtcdError, MemberTimeout, MemberUnreachable, RevisionUnavailable
from etcd_dr.ports.etcd import EtcdAdmin
from fakes.loopback import closed_port
from real.peers.local_cluster import LocalCluster

ClusterFactory = Callable[..., LocalCluster]


@pytest.fixture
def admin(etcd: ClusterDriver) -> Iterator[EtcdAdmin]:
    with etcd.admin() as opened:
        yield opened


@pytest.fixture
def peer_urls() -> Iterator[list[str]]:
    """Two peer URLs on which no member listens."""
    with closed_port() as one, closed_port() as other:
        yield [f"https://127.0.0.1:{port}" for port in (one, other)]


def members(etcd: ClusterDriver) -> dict[int, tuple[str, ...]]:
    with etcd.member() as member:
        return {entry.id: entry.peer_urls for entry in etcd.call(member.member_list, linearizable=True).members}


def alarms(etcd: ClusterDriver) -> tuple[Alarm, ...]:
    with etcd.member() as member:
        return etcd.call(member.alarms)


def failure_reason(
    etcd: ClusterDriver, call: Callable[..., Any], *args: Any, kind: type[EtcdError] = EtcdError, **kwargs: Any
) -> Any:
    with pytest.raises(kind) as raised:
        etcd.call(call, *args, **kwargs)
    return raised.value.context["reason"]


def remove_if_present(etcd: ClusterDriver, admin: EtcdAdmin, peer_url: str) -> None:
    """Remove the member with this peer URL. An attempt that timed out may already have removed it."""
    for member_id in (member_id for member_id, urls in members(etcd).items() if peer_url in urls):
        try:
            etcd.call(admin.remove_member, member_id)
        except EtcdError as error:
            if error.context.get("reason") != "not-found":
                raise


def add_fresh_learner(etcd: ClusterDriver, admin: EtcdAdmin, peer_url: str, *, deadline: float) -> Member:
    """Add a learner, after removing any learner from an attempt that an election interrupted."""
    remove_if_present(etcd, admin, peer_url)
    return admin.add_learner([peer_url], deadline=deadline)


class EtcdAdminContract:
    """Subclasses provide the `etcd` fixture. The cluster is shared, so each test undoes its changes."""

    def test_reads_counts_samples_and_deletes_a_key(self, etcd: ClusterDriver, admin: EtcdAdmin) -> None:
        """A sample is the stored protobuf message, which starts with the key (field 1)."""
        before = etcd.call(admin.count_keys)

        assert etcd.call(admin.put, b"/admin/a", b"1") < etcd.call(admin.put, b"/admin/a", b"2")

        assert etcd.call(admin.get, b"/admin/a") == b"2"
        assert etcd.call(admin.count_keys) == before + 1
        sampled = etcd.call(admin.sample_keys, [b"/admin/a", b"/admin/none"], revision=0)
        assert {key: message[:10] for key, message in sampled.items()} == {b"/admin/a": b"\x0a\x08/admin/a"}
        etcd.call(admin.delete, b"/admin/a")
        etcd.call(admin.delete, b"/admin/a")
        assert etcd.call(admin.get, b"/admin/a") is None
        assert etcd.call(admin.count_keys) == before

    def test_conditional_delete_keeps_a_modified_key(self, etcd: ClusterDriver, admin: EtcdAdmin) -> None:
        key = b"/admin/unchanged"
        stale_revision = etcd.call(admin.put, key, b"1")
        current_revision = etcd.call(admin.put, key, b"2")

        assert not etcd.call(admin.delete_unchanged, key, stale_revision)
        assert etcd.call(admin.get, key) == b"2"
        assert admin.delete_unchanged(key, current_revision, deadline=TIMEOUT_SECONDS)
        assert etcd.call(admin.get, key) is None
        assert not etcd.call(admin.delete_unchanged, key, current_revision)

    def test_adds_updates_and_removes_a_learner(
        self, etcd: ClusterDriver, admin: EtcdAdmin, peer_urls: list[str]
    ) -> None:
        """A learner that has not started has no name and cannot be promoted. An update preserves its ID."""
        before = members(etcd)

        learner = etcd.call(add_fresh_learner, etcd, admin, peer_urls[0], retry_on="id-removed")

        assert learner.name == ""
        assert learner.is_learner is True
        assert learner.peer_urls == (peer_urls[0],)
        assert failure_reason(etcd, admin.add_learner, peer_urls[:1]) == "exists"
        assert failure_reason(etcd, admin.promote, learner.id) == "not-ready"
        assert failure_reason(etcd, admin.update_member, learner.id, min(before.values())) == "exists"
        etcd.call(admin.update_member, learner.id, peer_urls[1:])
        assert members(etcd) == {**before, learner.id: (peer_urls[1],)}
        remove_if_present(etcd, admin, peer_urls[1])
        assert members(etcd) == before

    def test_rejects_adding_a_removed_member_again_within_a_second(
        self, etcd: ClusterDriver, admin: EtcdAdmin, peer_urls: list[str]
    ) -> None:
        """etcd derives a member ID from the URLs and the time in seconds, and reports "member not found" for a removed
        ID.
        """

        def add_and_remove(deadline: float) -> None:
            admin.remove_member(add_fresh_learner(etcd, admin, peer_urls[0], deadline=deadline).id, deadline=deadline)

        def repeat_until_rejected(deadline: float) -> None:
            while True:
                add_and_remove(deadline)

        assert failure_reason(etcd, repeat_until_rejected) == "id-removed"
        etcd.call(add_and_remove, retry_on="id-removed")

    def test_repeated_recovery_steps_succeed_or_report_a_specific_reason(
        self, etcd: ClusterDriver, admin: EtcdAdmin
    ) -> None:
        voter = min(members(etcd))

        assert failure_reason(etcd, admin.promote, voter) == "not-learner"
        assert failure_reason(etcd, admin.remove_member, 0xDEADBEEF) == "not-found"
        etcd.call(admin.disarm, Alarm(voter, "NOSPACE"))
        assert alarms(etcd) == ()

    def test_compaction_is_idempotent_and_rejects_a_future_revision(
        self, etcd: ClusterDriver, admin: EtcdAdmin
    ) -> None:
        revision = etcd.call(admin.put, b"/compact/a", b"1")

        etcd.call(admin.compact, revision)
        etcd.call(admin.compact, revision)
        admin.defragment(deadline=TIMEOUT_SECONDS)

        assert failure_reason(etcd, admin.compact, 1 << 40, kind=RevisionUnavailable) == "future"
        assert failure_reason(etcd, admin.count_keys, revision=1 << 40, kind=RevisionUnavailable) == "future"
        etcd.call(admin.delete, b"/compact/a")

    def test_rejects_calls_on_a_closed_connection(self, etcd: ClusterDriver, admin: EtcdAdmin) -> None:
        admin.close()

        assert failure_reason(etcd, admin.get, b"x") == "closed"


class TestFakeAdmin(EtcdAdminContract):
    @pytest.fixture
    def etcd(self) -> ClusterDriver:
        return FakeClusterDriver()


@pytest.mark.every_etcd
class TestGrpcAdmin(EtcdAdminContract):
    @pytest.fixture
    def etcd(self, shared_cluster: LocalCluster) -> ClusterDriver:
        return RealClusterDriver(shared_cluster)


@pytest.mark.parametrize("is_real", [pytest.param(False, id="fake"), pytest.param(True, id="real")])
@pytest.mark.suite("integration")
def test_without_quorum_writes_time_out_but_keys_can_be_counted(is_real: bool, fresh_cluster: ClusterFactory) -> None:
    etcd = RealClusterDriver(fresh_cluster(size=2)) if is_real else FakeClusterDriver()
    for index in range(1, len(etcd.connector.endpoints)):
        etcd.stop(index)

    with etcd.admin(0) as survivor, etcd.admin(1) as dead:
        assert survivor.count_keys(deadline=TIMEOUT_SECONDS) >= 0
        with pytest.raises(MemberTimeout):
            survivor.put(b"a", b"b", deadline=1.0)
        with pytest.raises(MemberUnreachable):
            dead.put(b"a", b"b", deadline=TIMEOUT_SECONDS)


@pytest.mark.suite("integration")
def test_full_member_accepts_writes_after_defragmentation_and_disarming(fresh_cluster: ClusterFactory) -> None:
    etcd = RealClusterDriver(fresh_cluster(size=1, quota_bytes=1 << 20))
    revisions = []

    def fill(deadline: float) -> None:
        for _ in range(200):
            revisions.append(admin.put(b"/big", bytes(100_000), deadline=deadline))

    with etcd.admin() as admin:
        assert failure_reason(etcd, fill) == "no-space"
        [alarm] = alarms(etcd)

        admin.compact(revisions[-1], deadline=TIMEOUT_SECONDS)
        admin.defragment(deadline=TIMEOUT_SECONDS)
        admin.disarm(alarm, deadline=TIMEOUT_SECONDS)

        assert alarms(etcd) == ()
        assert admin.put(b"/again", b"1", deadline=TIMEOUT_SECONDS) > revisions[-1]


@pytest.mark.suite("integration")
def test_promotes_a_learner_that_has_caught_up(fresh_cluster: ClusterFactory) -> None:
    """The learner's own status reflects the promotion after a short delay."""
    etcd = RealClusterDriver(fresh_cluster(size=1))
    with etcd.admin() as admin, closing(etcd.connector.connect(etcd.add_learner())) as new:
        etcd.call(admin.promote, etcd.call(new.status).member_id, retry_on="not-ready")

        assert not etcd.until(lambda: etcd.call(new.status), lambda status: not status.is_learner).is_learner
