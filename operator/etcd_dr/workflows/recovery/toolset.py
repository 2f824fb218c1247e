"""TODO."""

from __future__ import annotations

from typing import Protocol

from etcd_dr.ports.files import FileSink
from etcd_dr.ports.programs import Restorer
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.snapshots.commit import StoreCheckDependencies
from etcd_dr.workflows.snapshots.take import TakeSnapshotDependencies


class RecoveryToolset(TakeSnapshotDependencies, StoreCheckDependencies, Protocol):
    @property
    def files(self) -> FileSink: ...

    @property
    def restorer(self) -> Restorer: ...

    def with_archive(self, archive: Archive) -> RecoveryToolset:
        """Return the same dependencies for another store."""
