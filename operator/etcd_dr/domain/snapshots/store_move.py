"""The record that remains in a store after the cluster's backups have moved to another store.

etcd-dr only shows the new location, and never contacts it. The record is obsolete as soon as its store receives a later
snapshot, so nothing has to remove it after a move back.
"""

from __future__ import annotations

import shlex
from typing import ClassVar, Literal

from pydantic import Field

from etcd_dr.domain.records import StoredRecord
from etcd_dr.domain.snapshots.ancestry import StoredSnapshotId
from etcd_dr.hints import ShellCommand, hint

MOVE_RECORD_NAME = "moved.json"


class StoreMove(StoredRecord):
    """Shows that the cluster's backups continue in another store. It applies until this store gets a later snapshot."""

    version: Literal[1] = 1
    to: str = Field(pattern=r"^(/|[a-z0-9]+://)[!-~]*$")
    """The new store as a value for `--store`. It contains no credentials."""
    after: StoredSnapshotId
    """The newest snapshot in this store at the time of the move."""

    @property
    def description(self) -> str:
        return f"the cluster's backups have moved to {self.to}, so this store has no data from after the move"

    def suggest(self, command: str) -> str:
        """Return the hint to run `command` with the new store."""
        return hint(
            "If you recognize the new store, use it:", ShellCommand(f"{command} --store {shlex.quote(self.to)}")
        )

    def if_untrusted(self) -> UntrustedStoreMove:
        return UntrustedStoreMove(**dict(self))


class UntrustedStoreMove(StoreMove):
    """A record that lacks a required signature. It causes only a warning, which contains no command."""

    is_trusted: ClassVar[bool] = False

    @property
    def description(self) -> str:
        return (
            f"a record without a trusted signature states that the cluster's backups have moved to {self.to}. If you "
            "moved them, that store has newer data. Otherwise, the record is forged, so do not use that address"
        )
