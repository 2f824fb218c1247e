"""Lets etcd replay the entries of a route, and remembers why a replay was impossible."""

from __future__ import annotations

import shutil
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import chain, count
from pathlib import Path

from etcd_dr import boltdb
from etcd_dr.boltdb.transactions import truncate_after_pages
from etcd_dr.domain.cluster import INITIAL_REVISION
from etcd_dr.domain.database import DatabaseStatus
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.wal_replay.cluster_records import LoggedCluster, is_data_request
from etcd_dr.domain.wal_replay.permission_checks import depends_on_version
from etcd_dr.domain.wal_replay.raft_log import EntryId
from etcd_dr.errors import EtcdDrError, LocalStorageFull, SnapshotDamaged, ToolFailed, ToolMissing
from etcd_dr.hints import hint
from etcd_dr.workflows.wal_replay.inputs import ReplayDependencies
from etcd_dr.workflows.wal_replay.routes import Base, Route, RouteFinder

DISK_FULL_HINT = "Free up disk space. To use another directory for temporary files, set scratch_dir or TMPDIR."
_REPLAY_MARGIN_BYTES = 140_000_000
"""The space for the two WAL files that the temporary member preallocates."""
_REPLAY_ERRORS = (LocalStorageFull, SnapshotDamaged, ToolFailed, ToolMissing)


@dataclass(frozen=True, slots=True)
class RouteResult:
    """The database at the end of a route. `state` is the route's base itself if nothing was replayed."""

    route: Route
    state: Base

    @property
    def is_replayed(self) -> bool:
        return self.state is not self.route.base

    def discard(self) -> None:
        if self.is_replayed and self.state.path is not None:
            self.state.path.unlink()


class Replays:
    """Runs replays in a scratch directory.

    Attributes:
        obstacles: Why replays were impossible.
        can_be_retried: Whether one of those causes is on this machine, and not in the files.
    """

    def __init__(
        self, routes: RouteFinder, version: EtcdVersion | None, directory: Path, dependencies: ReplayDependencies
    ) -> None:
        self._routes = routes
        self._directory = directory
        self._context = dependencies.context
        self._replayer = dependencies.replayer
        self._numbers = count(1)
        self.member_version = version
        self.obstacles: list[str] = []
        self.can_be_retried = False

    def add_obstacle(self, operation: str, error: EtcdDrError) -> None:
        self.obstacles.append(hint(f"{operation}: {error.message}", error.next_step))
        self.can_be_retried |= not isinstance(error, SnapshotDamaged)

    def follow(self, route: Route) -> RouteResult | None:
        """Return the verified result of a route, or None if the replay fails or the route has no data."""
        base = route.base
        if route.section is None or not any(map(is_data_request, self._routes.pending_entries(route))):
            return RouteResult(route, base) if base.status is not None else None
        cluster = self._cluster_after(route)
        requests = (entry.data for entry in self._routes.pending_entries(route) if is_data_request(entry))
        try:
            with self._attempt() as directory:
                path = self._run_etcd(base, requests, directory, cluster)
                applied = EntryId(route.section.term_at(route.last_index) or 0, route.last_index)
                _write_cluster_records(path, cluster, applied)
                status = self._verify(path)
                if status.current_revision == INITIAL_REVISION and base.status is None:
                    raise SnapshotDamaged("the readable part of the WAL has no keys")
                return RouteResult(route, Base(base.kind, path.rename(directory.with_suffix(".db")), status))
        except _REPLAY_ERRORS as error:
            self.add_obstacle("the replay failed", error)
            return None

    def lacks_writes(self, route: Route) -> bool:
        """Return whether etcd proves that the base is not the result of the log.

        The requests after the base's last change must have had no effect. etcd applies them to the base again, where
        they meet the same keys, alarms and permissions. If a revision is added now, the base lacks that write.
        """
        base = route.base
        idle = set(route.screening.idle_indexes)
        if not idle:
            return False
        entries = self._routes.entries(route, after=min(idle) - 1, up_to=base.index)
        requests = (entry.data for entry in entries if entry.index in idle and not depends_on_version(entry.data))
        if (first := next(requests, None)) is None:
            return False
        try:
            with self._attempt() as directory:
                path = self._run_etcd(base, chain([first], requests), directory, base.cluster_records())
                truncate_after_pages(path)
                with boltdb.open_versions(path, in_place=False) as versions:
                    return versions.revision > base.revision
        except _REPLAY_ERRORS:
            return False  # If there are entries to replay, that replay reports the error.

    def etcd_version(self, route: Route) -> EtcdVersion:
        """Return the version of the etcd that has replayed a route."""
        return self._replayer.version_for(self._server(self._cluster_after(route)))

    def _cluster_after(self, route: Route) -> LoggedCluster:
        cluster = route.base.cluster_records()
        cluster.apply(self._routes.pending_entries(route))
        return cluster

    def _server(self, cluster: LoggedCluster) -> EtcdVersion | None:
        return self.member_version or EtcdVersion.parse(cluster.version or "")

    @contextmanager
    def _attempt(self) -> Iterator[Path]:
        directory = self._directory / f"replay-{next(self._numbers)}"
        try:
            yield directory
        finally:
            shutil.rmtree(directory, ignore_errors=True)

    def _run_etcd(self, base: Base, requests: Iterable[bytes], directory: Path, cluster: LoggedCluster) -> Path:
        self._require_disk_space(base)
        with self._context.phase("replaying the WAL"):
            return self._replayer.replay(
                base.select(),
                requests,
                directory=directory,
                server=self._server(cluster),
                cancellation=self._context.cancellation,
            )

    def _verify(self, path: Path) -> DatabaseStatus:
        examination = self._routes.examine(path)
        if examination.intact_status is None:
            raise SnapshotDamaged(f"its result fails the verification: {examination.problem}")
        return examination.intact_status

    def _require_disk_space(self, base: Base) -> None:
        """Fail before the disk is full, because a running etcd may share it."""
        needed_bytes = (base.status.total_size_bytes if base.status is not None else 0) + _REPLAY_MARGIN_BYTES
        if shutil.disk_usage(self._directory).free < needed_bytes:
            raise LocalStorageFull(
                f"not enough disk space in {self._directory.parent} ({needed_bytes / 1e6:,.0f} MB required)",
                next_step=DISK_FULL_HINT,
            )


def _write_cluster_records(path: Path, cluster: LoggedCluster, applied: EntryId) -> None:
    """Replace the temporary members and Raft state of a replayed database with those of the real cluster."""
    from etcd_dr.boltdb.extending import extend_database  # noqa: PLC0415 - loads numpy
    from etcd_dr.boltdb.records import NewRecords  # noqa: PLC0415 - loads numpy

    truncate_after_pages(path)
    meta = dict(boltdb.iter_records(path, b"meta"))
    raft_state = cluster.raft_state(applied)
    buckets = cluster.member_buckets()
    buckets[b"meta"] = {key: raft_state.get(key, value) for key, value in meta.items()}
    buckets[b"meta"][b"consistent_index"] = raft_state[b"consistent_index"]
    if cluster.version:
        buckets[b"cluster"] = dict(boltdb.iter_records(path, b"cluster")) | {
            b"clusterVersion": cluster.version.encode()
        }
    with NewRecords(path.parent) as no_records:
        extend_database(path, no_records, buckets=buckets)
