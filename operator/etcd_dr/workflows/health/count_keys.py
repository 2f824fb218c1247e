"""Count the keys of a cluster.

One member is asked, a follower before the leader: a count walks the index, and writes wait meanwhile.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass

from etcd_dr.domain.health.report import HealthReport, MemberHealth, MemberRole
from etcd_dr.domain.object_keys import events_folder
from etcd_dr.domain.snapshots.tripwire import KeyReading
from etcd_dr.errors import AccessDenied, EtcdError
from etcd_dr.ports.context import Clock
from etcd_dr.ports.etcd import EtcdConnector, EtcdMember

_MOST_ASKED = 3
_MOST_PREFIXES = 20  # an etcd with more first words of keys serves something else, too
_COUNTING_ORDER = (MemberRole.FOLLOWER, MemberRole.VOTER, MemberRole.LEADER)


@dataclass(slots=True)
class KeyCounter:
    """Counts one cluster's live keys. `deadline` is seconds for each call; events, and keys under
    `ignored`, are not in `counted`."""

    connector: EtcdConnector
    clock: Clock
    ignored: Sequence[str] = ()
    deadline: float = 10.0
    _events_below: frozenset[bytes] | None = None

    def count(self, report: HealthReport | None = None, *, looks_for_events: bool = False) -> KeyReading:
        """Return a reading; `report` says who follows and who answers.

        `looks_for_events`: find out below which prefixes there are Kubernetes clusters, as at the first time.
        Raises AccessDenied where the role may not read all keys, else the last member's EtcdError.
        """
        rows = {row.endpoint: row for row in report.members if row.endpoint} if report is not None else {}
        order = sorted(self.connector.endpoints, key=lambda endpoint: _rank(rows.get(endpoint)))[:_MOST_ASKED]
        for endpoint in order:
            try:
                return self._count_at(endpoint, rows.get(endpoint), looks_for_events=looks_for_events)
            except EtcdError as error:
                if isinstance(error, AccessDenied) or endpoint == order[-1]:
                    raise
        raise AssertionError("the connector must have at least one endpoint")

    def _count_at(self, endpoint: str, row: MemberHealth | None, *, looks_for_events: bool) -> KeyReading:
        with closing(self.connector.connect(endpoint)) as member:
            below = self._events_below
            if below is None or looks_for_events:
                below = self._events_below = frozenset(self._find_events(member)) | (below or frozenset())
            begun = self.clock.monotonic()
            at = self.clock.now()
            whole = member.count_keys(deadline=self.deadline)
            events, ignored = (
                sum(member.count_keys(prefix=prefix, deadline=self.deadline).keys for prefix in prefixes)
                for prefixes in (below, {each.encode() for each in self.ignored} - below)
            )
        return KeyReading(
            at=at,
            keys=whole.keys,
            counted=max(whole.keys - events - ignored, 0),
            revision=whole.revision,
            raft_term=whole.raft_term,
            cluster_id=whole.cluster_id,
            endpoint=endpoint,
            seconds=self.clock.monotonic() - begun,
            applied_index=row.raft_applied_index if row is not None else None,
            events=events,
            events_below=below,
        )

    def _find_events(self, member: EtcdMember) -> Iterator[bytes]:
        """Yield below what the clusters of an etcd keep their events, by the first key of each: any
        prefix may have one."""
        since = b""
        for _ in range(_MOST_PREFIXES):
            key = member.first_key(since=since, deadline=self.deadline)
            if key is None:
                return
            folder = events_folder(key)
            if folder is not None:
                yield folder
            end = len(folder) - len(b"/events/") if folder is not None else key.find(b"/", 1)
            since = key[:end] + b"0" if end > 0 else key + b"\0"  # "0" comes right behind "/"


def _rank(row: MemberHealth | None) -> int:
    """Order followers that answer before the leader, and that one before the rest."""
    if row is None:
        return len(_COUNTING_ORDER)
    is_known = row.answers and row.role in _COUNTING_ORDER
    return _COUNTING_ORDER.index(row.role) if is_known else len(_COUNTING_ORDER) + 1
