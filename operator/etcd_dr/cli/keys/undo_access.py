"""Connects the undo records of the `keys` commands to the stores and keys that the user configured."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import cached_property

from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.identity_files import known_keys
from etcd_dr.cli.cluster_access import ClusterAccess, open_cluster
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.process import whoami
from etcd_dr.config.model import EncryptionSection
from etcd_dr.domain.snapshots.keys import AvailableKeys
from etcd_dr.ports.context import Context
from etcd_dr.ports.keys import KeyClient
from etcd_dr.wiring.toolset import ConfiguredToolset
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.keys.undo_store import UndoStore


@contextmanager
def open_undo_store(invocation: Invocation, context: Context, client: KeyClient | None = None) -> Iterator[UndoStore]:
    """Open the undo records. The stores are opened on first use. Listing the jobs does not require `client`."""
    with ExitStack() as stack:
        yield UndoStore(
            _UndoAccess(invocation, context, stack, by_members=client is not None),
            client,
            user=whoami(),
            warn=lambda text: invocation.warn(invocation.hints.complete(text)),
            note=invocation.note,
        )


@dataclass
class _UndoAccess:
    """Implements `UndoDependencies`."""

    invocation: Invocation
    context: Context
    stack: ExitStack
    by_members: bool

    @property
    def has_store(self) -> bool:
        return self.invocation.target().store is not None

    @property
    def uncancellable_context(self) -> Context:
        return self.context.with_cancellation(CancellationSwitch())

    @property
    def archive(self) -> Archive:
        return self._cluster.archive

    @property
    def encryption(self) -> EncryptionSection:
        return self._cluster.target.encryption

    @cached_property
    def keys(self) -> AvailableKeys:
        return known_keys(self.encryption)

    def make_tools(self, encryption: EncryptionSection) -> ConfiguredToolset:
        return ConfiguredToolset(self._cluster.target.replace(encryption=encryption), self.context)

    @cached_property
    def _cluster(self) -> ClusterAccess:
        return self.stack.enter_context(
            open_cluster(self.invocation, self.context, by_members=self.by_members, all_stores=True)
        )
