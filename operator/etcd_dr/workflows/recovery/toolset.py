"""The tools that a recovery shares with the snapshot workflows, in every phase from the overview to the last step."""

from __future__ import annotations

from collections.abc import Collection
from typing import Protocol

from etcd_dr.domain.snapshots.keys import AvailableKeys
from etcd_dr.ports.codec import Encoder
from etcd_dr.ports.files import FileSink
from etcd_dr.ports.programs import EtcdPrograms, LogReplayer, Restorer
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.external_backups.scan import ExternalBackupDependencies
from etcd_dr.workflows.readiness.ownership import OwnershipDependencies
from etcd_dr.workflows.snapshots.commit import StoreCheckDependencies
from etcd_dr.workflows.snapshots.take import TakeSnapshotDependencies


class RecoveryToolset(
    TakeSnapshotDependencies, StoreCheckDependencies, OwnershipDependencies, ExternalBackupDependencies, Protocol
):
    @property
    def available_keys(self) -> AvailableKeys: ...

    @property
    def programs(self) -> EtcdPrograms: ...

    @property
    def files(self) -> FileSink: ...

    @property
    def restorer(self) -> Restorer: ...

    @property
    def replayer(self) -> LogReplayer: ...

    def encoder_for(self, recipients: Collection[str]) -> Encoder:
        """Return an encoder that encrypts to these recipients without compression."""

    def with_archive(self, archive: Archive) -> RecoveryToolset:
        """Return the same dependencies for another store."""
