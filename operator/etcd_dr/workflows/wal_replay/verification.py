"""Decides whether a structurally intact database is the result of the member's log. Only etcd's replays are proof.

1. etcd applies the requests after the database's last change again. If one takes effect, the database lacks it.
2. If that or the screening gives a reason, etcd replays the log on another base, and the two results are compared.
3. If there is no such base, values with lost sectors are restored from the log (`value_repair.py`), or from a
   stored snapshot (`snapshot_repair.py`).

Without proof, the database is kept.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from dataclasses import dataclass, replace

from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.keys.ranges import escape_bytes
from etcd_dr.domain.wal_replay.permission_checks import depends_on_version
from etcd_dr.domain.wal_replay.raft_log import WalSection
from etcd_dr.domain.wal_replay.result import BaseState
from etcd_dr.domain.wal_replay.screening import Screening
from etcd_dr.ports.context import Context
from etcd_dr.workflows.wal_replay.comparison import compare_records, has_same_data
from etcd_dr.workflows.wal_replay.inputs import StoredBase
from etcd_dr.workflows.wal_replay.replays import Replays, RouteResult
from etcd_dr.workflows.wal_replay.routes import Route, RouteFinder
from etcd_dr.workflows.wal_replay.snapshot_repair import repair_from_snapshot
from etcd_dr.workflows.wal_replay.value_repair import repair_values

_RESTORED_TERM = 1
_KEEPS_LAST_DELETION = EtcdVersion(3, 5, 16)
"""Since this version, a compaction keeps a tombstone at the compacted revision."""


@dataclass(frozen=True, slots=True)
class VerifiedRoute:
    """`result` is the best data that the route or its check has yielded, or None if the base is damaged.

    If `conflict` is set, the WAL is from another history, and `result` is the base alone.
    """

    result: RouteResult | None
    conflict: str = ""


@dataclass(frozen=True, slots=True)
class Verifier:
    routes: RouteFinder
    replays: Replays
    context: Context

    def verify(self, route: Route) -> VerifiedRoute:
        """Follow a route from one of the transactions of the member's database, and check the result."""
        if self._is_behind_previous_transaction(route):
            self.routes.report_damage(route.base.kind, "its last transaction has an older index than the previous one")
            return VerifiedRoute(None)
        lacks_writes = self.replays.lacks_writes(route)
        result = self.replays.follow(route)
        if result is not None and (checked := self._check_by_replay(result, lacks_writes=lacks_writes)) is not None:
            return VerifiedRoute(self.repair(checked))
        index = route.base.index
        problem = (
            f"it lacks writes that the WAL has up to index {index}" if lacks_writes else self._find_lost_end(route)
        )
        if not problem:
            return VerifiedRoute(self.repair(result or RouteResult(route, route.base)))
        if result is not None:
            result.discard()
        if not self._belongs_to_log(route):
            conflict = f"the WAL has other writes up to index {index} than the database"
            return VerifiedRoute(RouteResult(replace(route, screening=Screening()), route.base), conflict)
        self.routes.report_damage(route.base.kind, problem)
        return VerifiedRoute(None)

    def repair(self, result: RouteResult) -> RouteResult:
        """Restore the suspect values of the result's base, and follow the route again."""
        route = result.route
        base = route.base
        if not route.screening.suspects or (path := base.select()) is None:
            return result
        has_users = route.writes.has_users or (base.status is not None and base.status.auth_enabled)
        entries = self.routes.all_entries(up_to=base.index)
        repair = repair_values(path, route.screening.suspects, entries, has_users=has_users)
        route = replace(route, screening=replace(route.screening, suspects=tuple(repair.ambiguous)))
        if not (restored := repair.restored):
            return replace(result, route=route)
        self.routes.report_damage(base.kind, _describe_altered([(value.key, value.revision) for value in restored]))
        result.discard()
        status = self.routes.examine(path).intact_status
        route = replace(route, base=replace(base, status=status, repaired_values=len(restored)))
        return self.replays.follow(route) or RouteResult(route, route.base)

    def repair_from_snapshot(self, result: RouteResult) -> RouteResult:
        """Restore the values with lost sectors that a stored snapshot still has."""
        route = result.route
        base = route.base
        positions = route.screening.sparse_positions
        if not positions or base.kind is BaseState.SNAPSHOT:
            return result
        with self.routes.nearest_snapshot(result.state.index) as snapshot:
            if snapshot is None or (path := result.state.select()) is None:
                return result
            snapshot_id, snapshot_path = snapshot
            restored = repair_from_snapshot(path, snapshot_path, positions)
        if not restored:
            return result
        self.routes.report_damage(base.kind, _describe_altered(restored, source=f"snapshot {snapshot_id}"))
        suspects = tuple(value for value in route.screening.suspects if (value.key, value.revision) not in restored)
        base = replace(base, snapshot_id=snapshot_id, snapshot_values=len(restored))
        route = replace(route, base=base, screening=replace(route.screening, suspects=suspects))
        return RouteResult(route, result.state if result.is_replayed else base)

    def _is_behind_previous_transaction(self, route: Route) -> bool:
        """Return whether an old root page hides entries that the WAL cannot replace. Only a restore resets the index."""
        base = route.base
        term = base.status.term if base.status is not None else None
        if base.kind is not BaseState.DATABASE or route.section is not None or (term or 0) <= _RESTORED_TERM:
            return False
        header = self.routes.peek_previous_transaction()
        is_ahead = header is not None and (header.consistent_index or 0) > base.index
        return is_ahead and self.routes.previous_transaction is not None

    def _belongs_to_log(self, route: Route) -> bool:
        if route.screening.is_related or _lacks_current_record(route):
            return True
        previous = self.routes.previous_transaction if route.base.kind is BaseState.DATABASE else None
        return previous is not None and previous.screening.has_shared_write

    def _find_lost_end(self, route: Route) -> str:
        """Return the damage if the database has lost the records up to its last compaction, as with an old root page.

        An old etcd also leaves no record of the current revision, if it has compacted a deletion.
        """
        version = self.replays.member_version
        is_known = route.section is None and version is not None and version >= _KEEPS_LAST_DELETION
        if _lacks_current_record(route) and (is_known or route.screening.lost_keys):
            return f"revision {route.base.revision} is missing"
        return ""

    def _check_by_replay(self, result: RouteResult, *, lacks_writes: bool) -> RouteResult | None:
        """Return the result if another replay confirms it, that replay if it disproves it, or else None."""
        route = result.route
        for other in self._find_references(route, lacks_writes=lacks_writes):
            if self.replays.lacks_writes(other):
                continue
            if (reference := self.replays.follow(replace(other, last_index=route.last_index))) is None:
                continue
            if (path := reference.state.select()) is not None and path == route.base.path:
                copy = shutil.copyfile(path, path.with_name("previous.db"))  # A file shows one transaction at a time.
                reference = replace(reference, state=replace(reference.state, path=copy))
            if has_same_data(result.state, reference.state, stop=self.context.raise_if_cancelled):
                reference.discard()
                is_independent = other.base.path != route.base.path
                if is_independent and not (lacks_writes or other.screening.suspects or other.screening.lost_keys):
                    confirmed = replace(route.screening, suspects=(), lost_keys=())
                    return replace(result, route=replace(route, screening=confirmed))
            elif problem := self._find_proof(result, reference, lacks_writes=lacks_writes):
                self.routes.report_damage(route.base.kind, problem)
                result.discard()
                return reference
            else:
                reference.discard()
        return None

    def _find_references(self, route: Route, *, lacks_writes: bool) -> Iterator[Route]:
        """Yield the routes whose replay can explain what the screening has found, the most independent one first."""
        if route.section is None:
            return
        screening = route.screening
        is_odd = lacks_writes or bool(screening.odd_keys) or screening.has_odd_leases

        def is_useful(revision: int) -> bool:
            return is_odd or revision < screening.unlogged_revision

        def is_wanted(snapshot: StoredBase, section: WalSection) -> bool:
            is_on_route = section is route.section and snapshot.applied_index <= route.last_index
            return is_on_route and is_useful(snapshot.revision)

        if route.section.start_index == 0 and is_useful(0) and (empty := self.routes.empty) is not None:
            yield empty
        # A snapshot that cannot be read is no obstacle here, because the database is kept.
        yield from self.routes.stored(is_wanted, on_error=lambda *_: None)
        header = self.routes.peek_previous_transaction() if route.base.kind is BaseState.DATABASE else None
        if header is None:
            return
        has_idle_writes = route.writes.count_after(header.consistent_index or 0) > route.base.revision - header.revision
        is_last_transaction_odd = lacks_writes or screening.lost_keys or _lacks_current_record(route)
        is_end_odd = has_idle_writes and not screening.is_end_certain
        if is_last_transaction_odd or is_end_odd or header.revision < screening.unlogged_revision:
            previous = self.routes.previous_transaction
            if previous is not None and previous.section is route.section:
                yield previous

    def _find_proof(self, result: RouteResult, reference: RouteResult, *, lacks_writes: bool) -> str:
        """Return the damage that a replay with another result proves, or an empty string if it proves none."""
        route = result.route
        screening = route.screening
        comparison = compare_records(route.base, reference.state, may_change=route.writes.may_change)
        altered = comparison.altered
        if comparison.has_other_writes or (altered and not comparison.has_equal_record and not screening.suspects):
            return ""  # The database has a history that this replay lacks.
        copied = (key for key, revision in altered if revision <= reference.route.base.revision)
        if not screening.odd_keys.issuperset(copied):
            return ""  # etcd has not written these records, so the base of the replay may be the one that is wrong.
        is_shifted = result.state.revision != reference.state.revision or not altered
        entries = self.routes.entries(reference.route, after=reference.route.base.index, up_to=route.base.index)
        if is_shifted and not lacks_writes and any(depends_on_version(entry.data) for entry in entries):
            return ""  # The member's etcd may have checked other permissions.
        return _describe_altered(altered) if altered else "it differs from etcd's replay of the WAL"


def _lacks_current_record(route: Route) -> bool:
    status = route.base.status
    return status is not None and max(status.revision, 1) < status.current_revision


def _describe_altered(records: list[tuple[bytes, int]], *, source: str = "the WAL") -> str:
    key, revision = records[0]
    others = f" ({len(records):,} values differ in total)" if len(records) > 1 else ""
    return f"the value of {escape_bytes(key)} at revision {revision} differs from the value in {source}{others}"
