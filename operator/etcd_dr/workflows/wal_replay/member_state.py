"""Builds the newest complete state from a member's files, in a scratch directory. The files are only read.

1. Find a base: an intact database that the WAL continues (`routes.py`). The candidates are the last transaction of the
   member's database, its previous transaction, an empty database, and a stored snapshot, in that order.
2. Decide how far the WAL may be replayed (`domain/wal_replay/commitment.py`).
3. Let etcd replay those entries (`replays.py`).
4. Check that the base is the result of the earlier entries (`verification.py`).

If the WAL cannot be replayed, the result is the member's intact database, if it has one.
"""

from __future__ import annotations

import errno
from dataclasses import dataclass, replace
from pathlib import Path

from etcd_dr.boltdb.transactions import truncate_after_pages
from etcd_dr.domain.wal_position import parse_write
from etcd_dr.domain.wal_replay.cluster_records import is_data_request
from etcd_dr.domain.wal_replay.doubts import describe_unproven_damage, describe_version_risk
from etcd_dr.domain.wal_replay.permission_checks import depends_on_version
from etcd_dr.domain.wal_replay.raft_log import WalSection
from etcd_dr.domain.wal_replay.result import WalReplay
from etcd_dr.domain.write_ahead_log import WalUnreadable
from etcd_dr.errors import FileUnreadable, LocalStorageFull
from etcd_dr.workflows.wal_replay.inputs import MemberFileAccess, OtherEvidence, ReplayDependencies, StoredBase
from etcd_dr.workflows.wal_replay.replays import DISK_FULL_HINT, Replays, RouteResult
from etcd_dr.workflows.wal_replay.routes import Route, RouteFinder
from etcd_dr.workflows.wal_replay.verification import VerifiedRoute, Verifier

__all__ = ["MemberFileAccess", "MemberState", "OtherEvidence", "ReplayDependencies", "StoredBase", "build_member_state"]


@dataclass(frozen=True, slots=True)
class MemberState:
    """`path` is a verified database without a trailing checksum, or None if `replay` has no status."""

    replay: WalReplay
    path: Path | None = None


def build_member_state(
    source: MemberFileAccess, evidence: OtherEvidence, *, directory: Path, dependencies: ReplayDependencies
) -> MemberState:
    """Build the member's newest state in an empty directory, which needs space for two copies of the database.

    A check by a second replay takes up to two more copies, and is skipped without that space. Damage is reported in the
    result. Raises the error of `copy_database` if no state can be built without that file.
    """
    try:
        state = _StateBuilder(source, evidence, directory, dependencies).build()
    except WalUnreadable as error:
        raise FileUnreadable(f"cannot read the WAL: {error}", next_step="Run the command again.") from error
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
        raise LocalStorageFull(f"not enough disk space in {directory.parent}", next_step=DISK_FULL_HINT) from error
    for path in directory.glob("*.db"):
        if path != state.path:
            path.unlink()
    return state


class _StateBuilder:
    def __init__(
        self, source: MemberFileAccess, evidence: OtherEvidence, directory: Path, dependencies: ReplayDependencies
    ) -> None:
        self._has_snapshots = bool(evidence.snapshots)
        self._routes = RouteFinder(source, evidence, directory, dependencies.context)
        self._replays = Replays(self._routes, source.version, directory, dependencies)
        self._verifier = Verifier(self._routes, self._replays, dependencies.context)

    def build(self) -> MemberState:
        verdict = self._use_own_database()
        if verdict.result is not None and verdict.conflict:
            return self._describe(verdict.result, conflict=verdict.conflict)
        result = verdict.result
        if result is None and (empty := self._routes.empty) is not None:
            result = self._replays.follow(empty)
        result = self._continue_snapshot(result) or result
        if result is None:
            return self._describe_failure()
        return self._describe(self._verifier.repair_from_snapshot(result))

    def _use_own_database(self) -> VerifiedRoute:
        if (route := self._routes.database) is not None and (verdict := self._verifier.verify(route)).result:
            return verdict
        route = self._routes.previous_transaction
        if route is not None and not (verdict := self._verifier.verify(route)).conflict:
            return verdict
        return VerifiedRoute(None)

    def _continue_snapshot(self, own: RouteResult | None) -> RouteResult | None:
        """Return the result of a stored snapshot, if one leads further than the member's own files."""

        def is_wanted(snapshot: StoredBase, section: WalSection) -> bool:
            if own is None:
                return True
            return section is not own.route.section and snapshot.applied_index > own.route.last_index

        for route in self._routes.stored(is_wanted, on_error=self._replays.add_obstacle):
            if not self._replays.lacks_writes(route):
                result = self._replays.follow(route)
                return self._verifier.repair(result) if result is not None else None
        return None

    def _describe(self, result: RouteResult, *, conflict: str = "") -> MemberState:
        route = result.route
        state = result.state
        if (path := state.select()) is not None:
            truncate_after_pages(path)
        wal = self._routes.position(applied_index=state.index)
        section = None if conflict else route.section
        obstacle = "the WAL does not belong to the database" if conflict else self._explain_remainder(route)
        uncertain_writes, version_risk = self._assess_version(result)
        replay = WalReplay(
            wal=replace(wal, problem=conflict or wal.problem),
            status=state.status,
            applied_term=(section.term_at(state.index) if section is not None else None) or 0,
            base=route.base.kind,
            snapshot_id=route.base.snapshot_id,
            added_revisions=state.revision - route.base.revision,
            damage=self._routes.damage,
            obstacle=obstacle if wal.writes_after(state.index) else "",
            can_be_retried=self._replays.can_be_retried,
            repaired_values=route.base.repaired_values,
            snapshot_values=route.base.snapshot_values,
            uncertain_writes=uncertain_writes,
            version_risk=version_risk,
            doubts=tuple(describe_unproven_damage(route.screening)),
            doubtful_keys=len({*(value.key for value in route.screening.suspects), *route.screening.lost_keys}),
        )
        return MemberState(replay, path)

    def _describe_failure(self) -> MemberState:
        if self._routes.copy_error is not None:
            raise self._routes.copy_error
        unconnected = ", and cannot be shown to continue any stored snapshot" if self._has_snapshots else ""
        incomplete = f"the WAL does not have every write since the cluster was created{unconnected}"
        replay = WalReplay(
            self._routes.position(applied_index=0),
            damage=self._routes.damage,
            obstacle=next(iter(self._replays.obstacles), incomplete),
            can_be_retried=self._replays.can_be_retried,
        )
        return MemberState(replay)

    def _explain_remainder(self, route: Route) -> str:
        if self._replays.obstacles:
            return self._replays.obstacles[0]
        if route.section is None or route.section.last_index < self._routes.last_index:
            return f"the WAL has a gap after index {route.section.last_index if route.section else route.base.index}"
        return "the last entries are not known to be committed"

    def _assess_version(self, result: RouteResult) -> tuple[int, str]:
        """Return `uncertain_writes`, and a warning if the replay may have checked other permissions than the member."""
        route = result.route
        write_count = 0
        dependent_count = 0
        count_at_last_start = 0
        for entry in self._routes.pending_entries(route) if result.is_replayed else ():
            if is_data_request(entry):
                write_count += parse_write(entry.data, 0, len(entry.data)) is not None
                dependent_count += depends_on_version(entry.data)
            elif entry.data and not entry.is_conf_change:  # A member publishes its attributes whenever it starts.
                count_at_last_start = dependent_count
        if not dependent_count:
            return 0, ""
        member = self._replays.member_version
        replay = self._replays.etcd_version(route)
        count = count_at_last_start if member == replay else dependent_count
        lost_count = min(count, max(0, write_count - (result.state.revision - route.base.revision)))
        return lost_count, describe_version_risk(count, lost_count, member=member, replay=replay)
