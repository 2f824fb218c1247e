"""The administrative API of a FakeCluster: membership changes, alarms, compaction and writes."""

from __future__ import annotations

import zlib
from collections.abc import Callable, Sequence
from datetime import datetime

from etcd_dr.domain.cluster import Alarm, Member
from etcd_dr.domain.database import KeyVersion
from etcd_dr.errors import MemberTimeout
from fakes.clock import START_TIME
from fakes.etcd import FakeCluster, FakeConnection, FakeEtcdConnector, FakeMember
from fakes.etcd_history import Record


class FakeAdminConnector(FakeEtcdConnector):
    """Implements ports.etcd.AdminConnector."""

    def __init__(self, cluster: FakeCluster, *, now: Callable[[], datetime] = lambda: START_TIME) -> None:
        super().__init__(cluster)
        self.now = now
        """The members' clock. As in etcd, a new member's ID depends on the time, and a removed ID is rejected."""
        self.lagging_learners: set[int] = set()
        """IDs of the learners that cannot be promoted because they have not caught up with the leader."""
        self.too_few_started = False
        """Reject member removals, as etcd does if too few started members would remain."""
        self.is_auth_enabled = False
        """Time out promotions sent to a follower, which forwards them to the leader without the credentials."""
        self.lost_responses: set[str] = set()
        """Methods whose next call takes effect but times out, as during a leader election."""
        self.delayed_calls: set[str] = set()
        """Methods whose next call times out, and takes effect only when the method is called again."""
        self.pending_calls: dict[str, Callable[[], object]] = {}

    def connect_admin(self, endpoint: str) -> FakeEtcdAdmin:
        return FakeEtcdAdmin(self, endpoint)


class FakeEtcdAdmin(FakeConnection):
    """Implements ports.etcd.EtcdAdmin over a FakeCluster."""

    def __init__(self, connector: FakeAdminConnector, endpoint: str) -> None:
        super().__init__(connector.cluster, endpoint)
        self._connector = connector

    def add_learner(self, peer_urls: Sequence[str], *, deadline: float) -> Member:
        self._with_quorum("add_learner", deadline)
        self._inject_delay("add_learner", lambda: self._add_learner(peer_urls))
        learner = self._add_learner(peer_urls)
        self._inject_lost_response("add_learner")
        return Member(learner.id, "", tuple(peer_urls), (), True)

    def _add_learner(self, peer_urls: Sequence[str]) -> FakeMember:
        used_urls = {url for member in self._cluster.members for url in member.list_entry.peer_urls}
        if used_urls & set(peer_urls):
            raise self._server_error("Peer URLs already exists", "exists")
        if any(member.is_learner for member in self._cluster.members):
            raise self._server_error("too many learner members in cluster", "too-many-learners")
        host = peer_urls[0].partition("://")[2].rpartition(":")[0]
        new_id = zlib.crc32(f"{peer_urls[0]}{int(self._connector.now().timestamp())}".encode()) + 1
        if new_id in self._cluster.removed:
            raise self._server_error("member not found", "id-removed")
        learner = FakeMember("", new_id, f"https://{host}:2379", is_learner=True, peer_urls=tuple(peer_urls))
        learner.refuses = True  # the learner has not been started yet
        self._cluster.members.append(learner)
        self._connector.lagging_learners.add(learner.id)
        return learner

    def promote(self, member_id: int, *, deadline: float) -> None:
        if self._with_quorum("promote", deadline).name != self._cluster.leader and self._connector.is_auth_enabled:
            raise self._request_timed_out()
        self._inject_delay("promote", lambda: self._promote(member_id))
        self._promote(member_id)
        self._inject_lost_response("promote")

    def _promote(self, member_id: int) -> None:
        member = self._member(member_id)
        if not member.is_learner:
            raise self._server_error("can only promote a learner member", "not-learner")
        if member_id in self._connector.lagging_learners:
            raise self._server_error("can only promote a learner member which is in sync with leader", "not-ready")
        member.is_learner = False

    def remove_member(self, member_id: int, *, deadline: float) -> None:
        self._with_quorum("remove_member", deadline)
        self._inject_delay("remove_member", lambda: self._remove(member_id))
        self._remove(member_id)
        self._inject_lost_response("remove_member")

    def _remove(self, member_id: int) -> None:
        member = self._member(member_id)
        if self._connector.too_few_started:
            raise self._server_error("re-configuration failed due to not enough started members", "unhealthy")
        self._cluster.members.remove(member)
        self._cluster.removed.add(member_id)

    def update_member(self, member_id: int, peer_urls: Sequence[str], *, deadline: float) -> None:
        self._with_quorum("update_member", deadline)
        member = self._member(member_id)
        if any(
            set(peer_urls) & set(other.list_entry.peer_urls) for other in self._cluster.members if other is not member
        ):
            raise self._server_error("Peer URLs already exists", "exists")
        member.peer_urls = tuple(peer_urls)

    def disarm(self, alarm: Alarm, *, deadline: float) -> None:
        self._with_quorum("disarm", deadline)
        self._cluster.raised_alarms = [raised for raised in self._cluster.raised_alarms if raised != alarm]
        self._inject_lost_response("disarm")

    def compact(self, revision: int, *, deadline: float) -> None:
        member = self._with_quorum("compact", deadline)
        if revision > member.revision:
            raise self._unavailable(revision, "future")
        self._cluster.compact(revision)
        self._inject_lost_response("compact")

    def defragment(self, *, deadline: float) -> None:
        member = self._serve("defragment", deadline)
        member.db_in_use_bytes = None

    def put(self, key: bytes, value: bytes, *, deadline: float) -> int:
        self._with_quorum("put", deadline)
        if any(alarm.kind == "NOSPACE" for alarm in self._cluster.raised_alarms):
            raise self._server_error("mvcc: database space exceeded", "no-space")
        revision = self._cluster.commit((key, value))
        self._inject_lost_response("put")
        return revision

    def get(self, key: bytes, *, deadline: float) -> bytes | None:
        self._with_quorum("get", deadline)
        record = self._cluster.history.live_records().get(key)
        return None if record is None else KeyVersion.parse(record.stored).value

    def delete(self, key: bytes, *, deadline: float) -> None:
        self._with_quorum("delete", deadline)
        self._cluster.commit((key, None))

    def delete_unchanged(self, key: bytes, revision: int, *, deadline: float) -> bool:
        self._with_quorum("delete_unchanged", deadline)
        record = self._cluster.history.live_records().get(key)
        if record is None or record.main != revision:
            return False
        self._cluster.commit((key, None))
        return True

    def count_keys(self, *, revision: int = 0, deadline: float) -> int:
        return len(self._live_records("count_keys", revision, deadline))

    def sample_keys(self, keys: Sequence[bytes], *, revision: int = 0, deadline: float) -> dict[bytes, bytes]:
        records = self._live_records("sample_keys", revision, deadline)
        return {key: records[key].stored for key in keys if key in records}

    def _live_records(self, call: str, revision: int, deadline: float) -> dict[bytes, Record]:
        if revision > self._serve(call, deadline).revision:
            raise self._unavailable(revision, "future")
        return self._cluster.history.live_records(revision)

    def _with_quorum(self, call: str, deadline: float) -> FakeMember:
        return self._serve_voter(call, deadline, needs_quorum=True)

    def _member(self, member_id: int) -> FakeMember:
        for member in self._cluster.members:
            if member.id == member_id:
                return member
        raise self._server_error("member not found", "not-found")

    def _inject_lost_response(self, call: str) -> None:
        if call in self._connector.lost_responses:
            self._connector.lost_responses.remove(call)
            raise self._request_timed_out()

    def _inject_delay(self, call: str, apply: Callable[[], object]) -> None:
        """Defer this call if it is marked as delayed. Otherwise, apply any call that was deferred earlier."""
        if call in self._connector.delayed_calls:
            self._connector.delayed_calls.remove(call)
            self._connector.pending_calls[call] = apply
            raise self._request_timed_out()
        self._connector.pending_calls.pop(call, lambda: None)()

    def _request_timed_out(self) -> MemberTimeout:
        return MemberTimeout("etcdserver: request timed out", subject=self.endpoint, context={"reason": "no-quorum"})
