"""Protocols for running etcd on an isolated copy of a member during an upgrade rehearsal."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from etcd_dr.domain.nodes.etcd import SettingsBySource


@dataclass(frozen=True, slots=True)
class StartProgress:
    """A member's progress in applying committed Raft entries at startup.

    `cluster_version` is empty until etcd has determined it.
    """

    applied: int
    committed: int
    has_leader: bool
    cluster_version: str = ""


class IsolatedMember(Protocol):
    @property
    def overridden_settings(self) -> Sequence[str]: ...

    def progress(self) -> StartProgress | None:
        """Return the startup progress, or None if the member does not report it yet."""

    @property
    def exit_status(self) -> int | None:
        """The exit status of the etcd process, or None while the process is running.

        The status is negative if a signal killed the process. Raises ToolFailed or LocalStorageFull if the exit was
        caused by a problem with the local machine rather than with the etcd release.
        """

    def log(self) -> Sequence[str]: ...


class IsolatedHost(Protocol):
    def run(
        self, program: Path, data_dir: Path, settings: SettingsBySource, *, force_new_cluster: bool
    ) -> AbstractContextManager[IsolatedMember]:
        """Run etcd on a copy of a member's data in an isolated network namespace, using the node's settings.

        The copy has the real member's ID and peer list, so it must never contact its peers. If namespace creation
        fails, etcd is not started and `exit_status` raises an error. `force_new_cluster` starts a single-member
        cluster. etcd stops at the end of the `with` block, or when this process exits.
        """
