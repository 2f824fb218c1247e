"""Imports the old data of members into temporary stores in the state directory, for `recover undo`."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path

from etcd_dr.adapters.local_files import translate_file_errors
from etcd_dr.adapters.temporary_stores import STATE_DIR_HINT
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.recovery.backup_source import discard_unused_stores, store_directories, with_imported_backup
from etcd_dr.domain.external_backups.key_directory import BackupKeys
from etcd_dr.domain.recovery.checks.disk_budget import MARGIN_BYTES
from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFile
from etcd_dr.domain.wal_position import WalPosition
from etcd_dr.ports.control_plane import Write
from etcd_dr.wiring.temporary_store import import_toolset, open_temporary_archive
from etcd_dr.workflows.external_backups.import_file import ImportRequest
from etcd_dr.workflows.external_backups.temporary_import import ImportedBackup, import_temporarily
from etcd_dr.workflows.recovery.session import RecoverySession
from etcd_dr.workflows.recovery.steps.disk_budget import guard_workspace_writes


@dataclass(frozen=True, slots=True)
class TemporaryOldData:
    """Implements `OldDataImporter`. `cleanup` deletes every store that no unfinished recovery needs."""

    invocation: Invocation
    session: RecoverySession
    cleanup: ExitStack
    taken_at: datetime
    _stores: dict[str, tuple[Path, ExitStack]] = field(default_factory=dict)

    @contextmanager
    def receive(self, name: str, export: Callable[[Write], None]) -> Iterator[Path]:
        context = self.session.context
        with ExitStack() as cleanup:
            directory = self._create_directory(cleanup)
            path = directory / "old-data.tar"
            with (
                context.phase(f"copying the old data from {name}"),
                translate_file_errors(path, next_step=STATE_DIR_HINT),
                path.open("wb") as file,
            ):
                save = guard_workspace_writes(self.session.ports().workspaces, file.write, reserved_bytes=MARGIN_BYTES)

                def write(block: bytes) -> None:
                    context.raise_if_cancelled()
                    save(block)
                    context.progress.advance(len(block))

                export(write)
            yield path

    def add(self, path: Path, files: Sequence[ControlPlaneFile], peers: Mapping[int, WalPosition]) -> ImportedBackup:
        session = self.session
        request = ImportRequest(session.author, taken_at=self.taken_at)
        with ExitStack() as unless_imported, ExitStack() as afterward:
            directory = self._create_directory(unless_imported)
            archive = open_temporary_archive(directory, session.cluster, session.context, afterward)
            tools = import_toolset(session.target, archive, self.invocation.environment)
            keys = BackupKeys("", tuple(files))
            imported = import_temporarily(path, request, dependencies=tools, keys=keys, peers=peers)
            self._stores[imported.snapshot.summary.id] = (
                directory,
                self.cleanup.enter_context(unless_imported.pop_all()),
            )
        return imported

    def _create_directory(self, cleanup: ExitStack) -> Path:
        cleanup.callback(discard_unused_stores, self.session)
        return cleanup.enter_context(store_directories(self.session).create())

    def discard(self, imported: ImportedBackup) -> None:
        _, removal = self._stores.pop(imported.snapshot.summary.id)
        removal.close()

    def add_to_session(self, imported: ImportedBackup) -> RecoverySession:
        directory, _ = self._stores[imported.snapshot.summary.id]
        return with_imported_backup(self.session, directory, imported.snapshot.summary.id, self.cleanup)
