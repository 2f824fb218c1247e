"""Gives a recovery session the backup that the user specified by its path.

The backup is imported into a temporary store, which is read together with the cluster's own stores, if there are any.
The lock, the journal and new snapshots are never written to it.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path

from etcd_dr.adapters.temporary_stores import STATE_DIR_HINT, TemporaryStoreDirectories
from etcd_dr.cli.invocation import Invocation
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.text import format_count
from etcd_dr.errors import FileUnreadable, JournalDamaged, LocalStorageFull, NothingPossible, StoreError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.wiring.recovery import recoveries_dir, recovery_journal
from etcd_dr.wiring.temporary_store import open_temporary_archive, with_temporary_store
from etcd_dr.workflows.journal.status import unfinished_recovery_ids
from etcd_dr.workflows.recovery.session import RecoverySession


@contextmanager
def open_backup_source(
    invocation: Invocation, session: RecoverySession, *, argument: str | None, plan: Plan | None, is_unattended: bool
) -> Iterator[RecoverySession]:
    """Add the backup at `argument` to the session, or the backup that an unfinished `plan` restores, if any."""
    with ExitStack() as cleanup:
        cleanup.callback(discard_unused_stores, session)
        if argument is not None:
            session = _with_backup(invocation, session, argument, cleanup, is_unattended=is_unattended)
        elif plan is not None and (directory := store_directories(session).find(plan.facts.snapshot_id)) is not None:
            session = _with_store(session, directory, cleanup)
        yield session


def _with_backup(
    invocation: Invocation, session: RecoverySession, argument: str, cleanup: ExitStack, *, is_unattended: bool
) -> RecoverySession:
    from etcd_dr.cli.temporary_import import import_argument  # Loads the readers for archives and the WAL.

    directories = store_directories(session)
    try:
        directory = cleanup.enter_context(directories.create())
        imported = import_argument(
            invocation, argument, directory, target=session.target, cluster=session.cluster, context=session.context
        )
    except (FileUnreadable, LocalStorageFull, StoreError) as error:
        if str(directories.root) in f"{error} {error.next_step}":
            error.next_step = f"The restore keeps a copy of the backup in {session.state_dir}. {STATE_DIR_HINT}"
        raise
    if is_unattended and imported.doubtful_keys:
        raise NothingPossible(
            f"the restore was not started, because {format_count(imported.doubtful_keys, 'key')} may be damaged",
            subject=imported.resolved.source.name,
            next_step=hint(
                "Specify the data of another member, or run the command in a terminal without --yes. To accept this "
                "data without a terminal, convert it, and then specify the new file:",
                ShellCommand(f"etcd-dr snapshot download {shlex.quote(imported.resolved.argument)} --to NEW-FILE"),
            ),
        )
    session = with_imported_backup(session, directory, str(imported.snapshot.id), cleanup)
    return replace(session, skipped_backups=imported.resolved.unusable)


def with_imported_backup(
    session: RecoverySession, directory: Path, backup_id: str, cleanup: ExitStack
) -> RecoverySession:
    """Add a new temporary store to the session, and give it the name by which `recover resume` finds it."""
    directories = store_directories(session)
    directory = directories.rename(directory, backup_id)
    recoveries = recoveries_dir(session.state_dir, session.cluster)
    cleanup.enter_context(directories.guard(backup_id, recoveries=recoveries))
    return replace(_with_store(session, directory, cleanup), backup_id=backup_id)


def discard_unused_stores(session: RecoverySession) -> None:
    """Delete the temporary stores that no unfinished recovery needs. If a journal is unreadable, all are kept."""
    directories = store_directories(session)
    if directories.is_empty:
        return
    journal = recovery_journal(None, session.cluster, state_dir=session.state_dir)
    try:
        plans = [journal.plan(recovery_id) for recovery_id in unfinished_recovery_ids(journal)]
    except JournalDamaged:
        return
    directories.discard_unused(needed_ids={plan.facts.snapshot_id for plan in plans if plan is not None})


def store_directories(session: RecoverySession) -> TemporaryStoreDirectories:
    return TemporaryStoreDirectories(session.state_dir.absolute() / session.cluster / "backups")


def _with_store(session: RecoverySession, directory: Path, cleanup: ExitStack) -> RecoverySession:
    temporary = open_temporary_archive(directory, session.cluster, session.context, cleanup)
    if session.stores is None:
        return replace(session, target=with_temporary_store(session.target, directory), stores=temporary)
    name = session.stores.name or session.target.require_store().name
    return replace(session, stores=replace(session.stores, name=name, copies=(*session.stores.copies, temporary)))
