"""Finds the newest state that a recovery has discarded.

The safety snapshot lacks the writes that arrived before etcd stopped, and not every recovery has one. The members' old
data is therefore read, from this machine's copies or from the nodes, unless the store is known to have all of it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Protocol

from etcd_dr.domain.changes.change_log import RestorePoint
from etcd_dr.domain.recovery.plan import aside_suffix
from etcd_dr.domain.recovery.planning.source_choice import end_of_log
from etcd_dr.domain.recovery.undo import DiscardedData
from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFile
from etcd_dr.domain.snapshots.revision_bump import revision_of
from etcd_dr.domain.snapshots.selection import trust_snapshots
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import escape_unprintable, format_count
from etcd_dr.domain.wal_position import WalPosition
from etcd_dr.errors import Cancelled, EtcdDrError, NodeError, NodeUnreachable, SnapshotDamaged, StoreError
from etcd_dr.hints import hint
from etcd_dr.ports.control_plane import Node, Write
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.control_plane_files import try_read_control_plane_files
from etcd_dr.workflows.external_backups.temporary_import import ImportedBackup
from etcd_dr.workflows.recovery.session import RecoverySession
from etcd_dr.workflows.recovery.undo.selection import OldDataByNode
from etcd_dr.workflows.snapshots.catalog import read_catalog

_MAX_FILE_BYTES = 1 << 20


class OldDataImporter(Protocol):
    """Keeps the old data of members in temporary stores."""

    def receive(self, name: str, export: Callable[[Write], None]) -> AbstractContextManager[Path]:
        """Save the archive that `export` writes, and yield the temporary file."""

    def add(self, path: Path, files: Sequence[ControlPlaneFile], peers: Mapping[int, WalPosition]) -> ImportedBackup:
        """Replay the WAL as far as `peers` confirm it, and store the data as a snapshot with these control-plane files."""

    def discard(self, imported: ImportedBackup) -> None: ...


@dataclass(frozen=True, slots=True)
class OldCopy:
    description: str
    open: Callable[[], AbstractContextManager[Path]]

    @classmethod
    def of_file(cls, path: Path) -> OldCopy:
        return cls(f"the copy {path}", lambda: nullcontext(path))


@dataclass(slots=True)
class UndoSources:
    """The newest discarded state in the store, and in the members' old data if that is preferable.

    `obstacles` explain why data that may be newer cannot be read now. Data that no longer exists is no obstacle.
    `logs` has the end of each WAL that was read, by member ID. `unconfirmed` counts the writes that were not replayed
    from it, by node.
    """

    stored: RestorePoint | None = None
    imported: ImportedBackup | None = None
    origin: str = ""
    files: Sequence[ControlPlaneFile] = ()
    obstacles: list[str] = field(default_factory=list)
    logs: dict[int, WalPosition] = field(default_factory=dict)
    unconfirmed: dict[str, int] = field(default_factory=dict)

    @property
    def revision(self) -> int | None:
        if self.imported is not None:
            return revision_of(self.imported.snapshot)
        return self.stored.revision if self.stored is not None else None

    def is_complete(self, discarded: DiscardedData) -> bool:
        return discarded.is_final and (self.revision or 0) >= (discarded.highest_revision or 0)

    def describe_missing_writes(self, discarded: DiscardedData) -> str:
        """Return an empty string if the source has every write that is known to have been kept."""
        revision = self.revision or 0
        highest = discarded.highest_revision or 0
        if highest > revision:
            cause = "cannot be read" if self.obstacles else "is no longer on the nodes, and this machine has no copy"
            return (
                f"the undo lacks the last {format_count(highest - revision, 'revision')} that the recovery discarded "
                f"({revision + 1} to {highest}), because the members' old data {cause}"
            )
        if self.obstacles and not self.is_complete(discarded):
            return f"the undo may lack writes after revision {revision}, because some of the old data cannot be read"
        if (
            self.imported is not None
            and (replay := self.imported.replay) is not None
            and not self.is_complete(discarded)
        ):
            if replay.wal.problem:
                return f"the undo may lack writes after revision {revision}, because the WAL is damaged or incomplete"
            if replay.remaining_writes:
                writes = format_count(replay.remaining_writes, "write")
                return f"the undo lacks up to {writes} from the end of the WAL that no majority is known to have stored"
        return ""


@dataclass(frozen=True, slots=True)
class UndoSearch:
    """`local_copies` are the files and directories that the recovery has left on this machine."""

    session: RecoverySession
    discarded: DiscardedData
    old_data: OldDataByNode
    local_copies: Sequence[Path]
    importer: OldDataImporter
    trust_unsigned: Sequence[str] = ()

    def run(self) -> UndoSources:
        sources = UndoSources()
        try:
            sources.stored = self._find_stored_state()
        except StoreError as error:
            sources.obstacles.append(_describe_obstacle("the store", error))
        replaced_files = self.discarded.replaced_files
        if not self.discarded.revisions or (sources.is_complete(self.discarded) and not replaced_files):
            return sources
        sources.files = self._read_control_plane_files(sources.stored)
        for node in self._nodes_to_read():
            self._read_old_data(node, sources)
            if sources.imported is not None and sources.is_complete(self.discarded):
                return sources
        # After a crash, only the logs of the other members show which of the last entries were acknowledged.
        for node in list(sources.unconfirmed)[:-1]:
            if sources.unconfirmed[node]:
                self._read_old_data(node, sources)
        return sources

    def _nodes_to_read(self) -> list[str]:
        """Another machine can know the nodes by other names than the journal, such as their addresses."""
        recorded = list(self.discarded.revisions)
        with_old_data = [name for name, ids in self.old_data.items() if self.discarded.undo.recovery_id in ids]
        return with_old_data if with_old_data and self._nodes.keys().isdisjoint(recorded) else recorded

    def _find_stored_state(self) -> RestorePoint | None:
        """Return the last snapshot of the replaced cluster, with the changes that were logged after it."""
        archive = self.session.own_stores
        if archive is None:
            return None
        discarded = self.discarded
        catalog = trust_snapshots(read_catalog(archive), self.trust_unsigned).around(discarded.safety_snapshot_id)
        snapshot = next((s for s in reversed(catalog.snapshots) if self._is_from_replaced_cluster(s)), None)
        if snapshot is None:
            return None
        log = read_change_log(archive).without_mismatches(catalog.snapshots)
        end = end_of_log(log, [snapshot])
        point = end if end is not None and end.segments else RestorePoint.of(snapshot)
        is_safety_snapshot = snapshot.summary.id == discarded.safety_snapshot_id
        restored = discarded.undo.restored_revision
        return point if is_safety_snapshot or (restored is not None and (point.revision or 0) > restored) else None

    def _is_from_replaced_cluster(self, snapshot: Snapshot) -> bool:
        discarded = self.discarded
        summary = snapshot.summary
        if snapshot.is_damaged or summary.is_imported:
            return False
        if summary.id == discarded.safety_snapshot_id:
            return True
        is_same_cluster = discarded.cluster_id in (None, summary.cluster_id or summary.talos_ca)
        return is_same_cluster and snapshot.taken_at <= discarded.undo.discarded_at

    def _read_old_data(self, node: str, sources: UndoSources) -> None:
        """Import the node's newest copy. Its files no longer change after etcd has stopped, so one copy is enough."""
        obstacles = []
        is_read = False
        for copy in self._list_copies(node):
            try:
                with copy.open() as path:
                    imported = self.importer.add(path, sources.files, sources.logs)
                if imported.replay is not None and imported.member_id is not None:
                    sources.logs[imported.member_id] = imported.replay.wal
                    sources.unconfirmed[node] = imported.replay.remaining_writes
                self._keep_newer(imported, copy, sources)
            except Cancelled:
                raise
            except EtcdDrError as error:
                obstacles.append(_describe_obstacle(copy.description, error))
                continue
            is_read = True
            if self.session.control_plane is not None:  # Without a shell, the copies are from a running member.
                break
        revision = self.discarded.revisions.get(node)
        may_be_newer = revision is None or revision > (sources.revision or 0)
        if not is_read and not obstacles and may_be_newer and self.session.control_plane is None:
            obstacles.append(
                f"This machine has no copy of the old data of {node}. Run the command as {self.discarded.run_by}, with "
                "the --state-dir of the recovery."
            )
        if not is_read:
            sources.obstacles += obstacles

    def _keep_newer(self, imported: ImportedBackup, copy: OldCopy, sources: UndoSources) -> None:
        if imported.doubtful_keys:
            self.importer.discard(imported)
            raise SnapshotDamaged(f"{format_count(imported.doubtful_keys, 'key')} may be damaged")
        lead = revision_of(imported.snapshot) - (sources.revision or 0)
        # A later import knows more logs. Only an import comes with the original files of every node.
        if lead > 0 or (lead == 0 and (sources.imported is not None or self.discarded.replaced_files)):
            if sources.imported is not None:
                self.importer.discard(sources.imported)
            sources.imported = imported
            sources.origin = copy.description
        else:
            self.importer.discard(imported)

    def _list_copies(self, name: str) -> Iterator[OldCopy]:
        own_name = re.compile(rf"{re.escape(name)}(-[0-9a-f]{{12}})?(\.tar)?(\.age)?")
        for path in self.local_copies:
            if own_name.fullmatch(path.name):
                yield OldCopy.of_file(path)
                if (snapshot := path / "snapshot.db").is_file():
                    yield OldCopy.of_file(snapshot)
        recovery_id = self.discarded.undo.recovery_id
        if self.session.control_plane is not None and recovery_id in self.old_data.get(name, (recovery_id,)):
            export = partial(self._export, name)
            yield OldCopy(f"the old data on {name}", partial(self.importer.receive, name, export))

    def _export(self, name: str, write: Write) -> None:
        node = self._nodes.get(name)
        if node is None:
            raise NodeUnreachable("the node is not among the specified or discovered nodes", subject=name)
        node.export_old_data(write, recovery_id=self.discarded.undo.recovery_id, deadline=self._deadline)

    @property
    def _nodes(self) -> Mapping[str, Node]:
        control_plane = self.session.control_plane
        return {node.name: node for node in control_plane.nodes} if control_plane is not None else {}

    @property
    def _deadline(self) -> float:
        return self.session.ports().limits.node_deadline

    def _read_control_plane_files(self, stored: RestorePoint | None) -> list[ControlPlaneFile]:
        """Return the files of the stored state, and each node's original of the files that the recovery replaced."""
        session = self.session
        files = {}
        if stored is not None:
            tools = session.toolset()
            saved = try_read_control_plane_files(session.archive, stored.snapshot, decoder=lambda: tools.decoder)
            files = {file.name: file for file in saved}
        suffix = aside_suffix(self.discarded.undo.recovery_id)
        for name, node in self._nodes.items():
            for path in self.discarded.replaced_files:
                with suppress(NodeError):  # The plan reports a node that it cannot use.
                    body = node.read_file(f"{path}.{suffix}", limit_bytes=_MAX_FILE_BYTES, deadline=self._deadline)
                    if body is not None:
                        files[f"{name}{path}"] = ControlPlaneFile(f"{name}{path}", 0o600, body)
        return list(files.values())


def _describe_obstacle(description: str, error: EtcdDrError) -> str:
    return hint(escape_unprintable(f"Cannot read {description}: {error.message}."), error.next_step)
