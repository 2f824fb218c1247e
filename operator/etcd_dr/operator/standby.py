"""Synchronize cluster state from the leader to a standby replica (see domain/operator/leader_status.py)."""

from __future__ import annotations

from collections.abc import Callable
from math import inf

from etcd_dr.domain.operator.leader_status import LeaderStatus, RecordedProgress
from etcd_dr.operator.status import ClusterState, StatusBoard
from etcd_dr.ports.context import Clock

_RETRY_SECONDS = 30.0


class StatusExchange:
    """Shares the leader's status of each cluster with the standby replicas.

    The methods must not block, because they run in the thread that renews the leases. The `refresh` callback schedules
    a read of a cluster's store.
    """

    def __init__(self, board: StatusBoard, *, clock: Clock, refresh: Callable[[str], object]) -> None:
        self._board = board
        self._clock = clock
        self._refresh = refresh
        self._previous: dict[str, LeaderStatus] = {}
        self._refreshed_at: dict[str, float] = {}

    def publish(self, cluster: str) -> str:
        state = self._board.of(cluster)
        if state.leader_recording is not None:
            self._board.update(cluster, leader_recording=None)
        status = LeaderStatus(
            store_digest=state.store_digest,
            can_read_store=state.catalog_failure is None,
            next_start_at=state.next_start_at,
            failures=state.failures,
            last_failure=state.last_failure,
            objects=state.vanished_objects,
            recording=RecordedProgress.summarize(state.recording),
        )
        return status.encode()

    def follow(self, cluster: str, text: str) -> None:
        """Update the local state of a cluster from the status that the leader replica published.

        `text` is the encoded status. It is empty if the leader runs an older release.
        """
        status = LeaderStatus.decode(text)
        state = self._board.of(cluster)
        if status is None:
            if state.follows_leader:
                self._board.update(cluster, follows_leader=False, leader_recording=None)
            return
        changes = {
            "follows_leader": True,
            "next_start_at": status.next_start_at or state.next_start_at,
            "failures": status.failures,
            "last_failure": status.last_failure,
            "leader_objects": status.objects or state.leader_objects,
            "leader_recording": status.recording.as_state() if status.recording is not None else None,
        }
        if any(getattr(state, name) != value for name, value in changes.items()):
            self._board.update(cluster, **changes)
        if self._needs_refresh(state, status):
            self._refreshed_at[cluster] = self._clock.monotonic()
            self._refresh(cluster)
        self._previous[cluster] = status

    def _needs_refresh(self, state: ClusterState, status: LeaderStatus) -> bool:
        """Return whether this replica should reread the store.

        The leader publishes a digest of the store's contents. A refresh happens only once per digest change, because a
        replica with different settings may never compute a matching digest.
        """
        previous = self._previous.get(state.cluster, LeaderStatus())
        if not status.can_read_store:
            return previous.can_read_store and state.catalog_failure is None
        if not status.store_digest:
            return False
        if state.catalog_failure is not None:
            return self._clock.monotonic() - self._refreshed_at.get(state.cluster, -inf) >= _RETRY_SECONDS
        return status.store_digest not in (state.store_digest, previous.store_digest)
