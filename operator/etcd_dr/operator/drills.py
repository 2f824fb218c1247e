"""Restore drills that the operator runs on a schedule or on request."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from etcd_dr.domain.changes.selection import DrillRestorePoint, pick_random_restore_point
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import SnapshotDamaged, StoreDenied
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.operator.scope import ClusterScope
from etcd_dr.ports.files import ScratchDirectories
from etcd_dr.wiring.toolset import ConfiguredToolset
from etcd_dr.workflows.snapshots.drill import DrillOutcome, drill_restore
from etcd_dr.workflows.snapshots.verify import VerifyOutcome


class _PlaintextCopy:
    path: Path

    def __init__(self, directories: ScratchDirectories, directory: Path) -> None:
        self._directories = directories
        self._directory = directory

    def keep(self, source: Path) -> None:
        self.path = self._directories.add_file(self._directory, source)


class OperatorDrillRunner:
    """Runs a cluster's restore drills. This class is thread-safe. Errors from `drill_restore` are propagated."""

    def __init__(self, scope: ClusterScope) -> None:
        self._scope = scope

    def run_scheduled(self, catalog: Catalog, newest: Snapshot, ports: ConfiguredToolset) -> None:
        """Run a scheduled restore drill.

        The drill restores a point in time between the last two snapshots. If no such point is available, it restores
        the snapshot `newest`. Raises SnapshotDamaged if the change log cannot be replayed.
        """
        outcome = self._run_point_in_time(catalog, ports) or self.run(newest, ports)
        raise_if_not_recorded(outcome)
        if (failed := outcome.failed_restore_point) is not None:
            raise SnapshotDamaged(
                f"cannot restore revision {failed.revision} from the change log: {failed.detail}",
                subject=f"change log after snapshot {outcome.snapshot.id}",
                next_step=hint(
                    "The snapshots are not affected. To repeat the drill, run:",
                    ShellCommand(f"etcd-dr drill run --at-revision {failed.revision}"),
                ),
            )

    def run(
        self,
        snapshot: Snapshot,
        ports: ConfiguredToolset,
        *,
        copy: Path | None = None,
        restore_point: DrillRestorePoint | None = None,
    ) -> DrillOutcome:
        target = self._scope.target
        outcome = drill_restore(
            snapshot,
            dependencies=ports,
            settings=target.drill,
            objective=target.objectives.rto,
            scratch=copy,
            restore_point=restore_point,
            has_other_stores=self._scope.has_copies,
        )
        self._scope.count("drill", result=outcome.verification.result.value)
        return outcome

    @contextmanager
    def temporary_copy(self, ports: ConfiguredToolset) -> Iterator[_PlaintextCopy]:
        catalog = self._scope.state.catalog
        newest = catalog.newest if catalog else None
        size_bytes = newest.summary.database_bytes if newest else 0
        with ports.directories.open(expected_bytes=size_bytes) as directory:
            yield _PlaintextCopy(ports.directories, directory)

    def _run_point_in_time(self, catalog: Catalog, ports: ConfiguredToolset) -> DrillOutcome | None:
        log = self._scope.state.changes
        rng = random.Random(ports.context.tokens.token())  # noqa: S311 - not used for security
        selection = pick_random_restore_point(catalog, log, rng) if log is not None else None
        return (
            self.run(selection.restore_point.snapshot, ports, restore_point=selection)
            if selection is not None
            else None
        )


def can_read_snapshot(ports: ConfiguredToolset, snapshot: Snapshot) -> bool:
    return not snapshot.summary.is_encrypted or ports.decoder.has_identities


def raise_if_not_recorded(outcome: DrillOutcome | VerifyOutcome) -> None:
    """Raise StoreError if the result of a drill or verification could not be saved in the store.

    Without a saved result, the next run would repeat the work. Permission errors are ignored, because read-only
    credentials are assumed to be intentional.
    """
    if outcome.store_error is not None and not isinstance(outcome.store_error, StoreDenied):
        raise outcome.store_error
