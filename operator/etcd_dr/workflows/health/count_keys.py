"""Count the keys in an etcd cluster.

Only one member is queried, preferably a follower, because a member blocks writes while it scans its index to count
keys.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass

from etcd_dr.domain.health.report import HealthReport, MemberHealth, MemberRole
from etcd_dr.domain.object_keys import events_folder
from etcd_dr.domain.snapshots.mass_deletion import KeyReading
from etcd_dr.errors import AccessDenied, EtcdError
from etcd_dr.ports.context import Clock
from etcd_dr.ports.etcd import EtcdConnector, EtcdMember

_MAX_ENDPOINTS = 3
_MAX_PREFIXES = 20  # An etcd cluster with more top-level prefixes also holds non-Kubernetes data.
_COUNTING_ORDER = (MemberRole.FOLLOWER, MemberRole.VOTER, MemberRole.LEADER)


@dataclass(slots=True)
class KeyCounter:
    """Counts a cluster's live keys.

    `deadline` is the timeout per request, in seconds. `KeyReading.counted` excludes Kubernetes events and keys under
    the `ignored` prefixes.
    """

    connector: EtcdConnector
    clock: Clock
    ignored: Sequence[str] = ()
    deadline: float = 10.0
    _event_prefixes: frozenset[bytes] | None = None

    def count(self, report: HealthReport | None = None, *, refresh_event_prefixes: bool = False) -> KeyReading:
        """Count the keys on one member, preferably a reachable follower from `report`.

        The key prefixes of Kubernetes Events are discovered on the first call and whenever `refresh_event_prefixes` is
        set. Raises AccessDenied unless the etcd user can read all keys. If all attempts fail, the last EtcdError is
        raised.
        """
        health_by_endpoint = (
            {health.endpoint: health for health in report.members if health.endpoint} if report is not None else {}
        )
        endpoints = sorted(self.connector.endpoints, key=lambda endpoint: _rank(health_by_endpoint.get(endpoint)))[
            :_MAX_ENDPOINTS
        ]
        for endpoint in endpoints:
            try:
                return self._count_at(
                    endpoint, health_by_endpoint.get(endpoint), refresh_event_prefixes=refresh_event_prefixes
                )
            except EtcdError as error:
                if isinstance(error, AccessDenied) or endpoint == endpoints[-1]:
                    raise
        raise AssertionError("the connector must have at least one endpoint")

    def _count_at(self, endpoint: str, health: MemberHealth | None, *, refresh_event_prefixes: bool) -> KeyReading:
        with closing(self.connector.connect(endpoint)) as member:
            event_prefixes = self._event_prefixes
            if event_prefixes is None or refresh_event_prefixes:
                event_prefixes = self._event_prefixes = frozenset(
                    find_event_prefixes(member, deadline=self.deadline)
                ) | (event_prefixes or frozenset())
            started = self.clock.monotonic()
            at = self.clock.now()
            total = member.count_keys(deadline=self.deadline)
            events = self._count_prefixes(member, event_prefixes)
            ignored = self._count_prefixes(member, {prefix.encode() for prefix in self.ignored} - event_prefixes)
        return KeyReading(
            at=at,
            keys=total.keys,
            counted=max(total.keys - events - ignored, 0),
            revision=total.revision,
            raft_term=total.raft_term,
            cluster_id=total.cluster_id,
            endpoint=endpoint,
            seconds=self.clock.monotonic() - started,
            applied_index=health.raft_applied_index if health is not None else None,
            events=events,
            event_prefixes=event_prefixes,
        )

    def _count_prefixes(self, member: EtcdMember, prefixes: Iterable[bytes]) -> int:
        return sum(member.count_keys(prefix=prefix, deadline=self.deadline).keys for prefix in prefixes)


def find_event_prefixes(member: EtcdMember, *, deadline: float) -> Iterator[bytes]:
    """Yield the etcd key prefixes under which Kubernetes stores events.

    A Kubernetes cluster can use any top-level prefix, so this function inspects the first key under each top-level
    prefix.
    """
    since = b""
    for _ in range(_MAX_PREFIXES):
        key = member.first_key(since=since, deadline=deadline)
        if key is None:
            return
        folder = events_folder(key)
        if folder is not None:
            yield folder
        end = len(folder) - len(b"/events/") if folder is not None else key.find(b"/", 1)
        since = key[:end] + b"0" if end > 0 else key + b"\0"  # "0" follows "/" in ASCII.


def _rank(health: MemberHealth | None) -> int:
    if health is None:
        return len(_COUNTING_ORDER)
    is_usable = health.is_reachable and health.role in _COUNTING_ORDER
    return _COUNTING_ORDER.index(health.role) if is_usable else len(_COUNTING_ORDER) + 1
