"""Imports the backup that the user specified for a restore, a drill or a download of its keys, and shows what it contains."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

from etcd_dr.cli.backup_argument import find_wal_directory, local_settings, open_place, report_choice
from etcd_dr.cli.cluster_access import ClusterAccess
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.process import whoami
from etcd_dr.config.target import Target
from etcd_dr.domain.text import escape_unprintable, format_count, format_size
from etcd_dr.ports.context import Context
from etcd_dr.wiring.temporary_store import import_toolset, open_temporary_archive, with_temporary_store
from etcd_dr.wiring.toolset import ConfiguredToolset
from etcd_dr.workflows.external_backups.import_file import ImportRequest
from etcd_dr.workflows.external_backups.temporary_import import ImportedBackup, import_temporarily


def open_backup_as_store(invocation: Invocation, argument: str, context: Context, cleanup: ExitStack) -> ClusterAccess:
    """Import a backup into a temporary store. It may be from any cluster, so it is not compared with any nodes."""
    settings = local_settings(invocation).replace(etcd=None, talos=None, control_plane=None)
    cluster = settings.effective_name
    directory = cleanup.enter_context(ConfiguredToolset(settings, context).directories.open(expected_bytes=0))
    import_argument(invocation, argument, directory, target=settings, cluster=cluster, context=context)
    target = with_temporary_store(settings, directory)
    return ClusterAccess(open_temporary_archive(directory, cluster, context, cleanup), lambda: target)


def import_argument(
    invocation: Invocation, argument: str, directory: Path, *, target: Target, cluster: str, context: Context
) -> ImportedBackup:
    """Import the backup into a new store in `directory`. Suggested commands then refer to `argument`."""
    with ExitStack() as cleanup:
        archive = open_temporary_archive(directory, cluster, context, cleanup)
        tools = import_toolset(target, archive, invocation.environment)
        request = ImportRequest(whoami(), wal_dir=find_wal_directory(invocation, argument))
        imported = import_temporarily(open_place(invocation, argument, cleanup, tools), request, dependencies=tools)
    snapshot = imported.snapshot
    database = snapshot.manifest.database
    unusable = imported.resolved.unusable
    # To skip the newer files, a command must specify the chosen backup instead of its location.
    invocation.add_backup_to_hints(imported.resolved.argument if unusable else argument, snapshot_id=str(snapshot.id))
    report_choice(invocation, imported.resolved, (*imported.warnings, *(data.problem for data in unusable)))
    condition = "is readable" if imported.doubtful_keys else "is intact"
    invocation.note(
        escape_unprintable(
            f"{imported.resolved.source.name} {condition}: revision {database.revision}, "
            f"{format_count(database.live_keys, 'key')}, {format_size(database.size_bytes)}. It is called snapshot "
            f"{snapshot.id} below"
        )
    )
    if imported.keys is not None:
        invocation.note(
            escape_unprintable(
                f"the backup also has the control plane's keys ({imported.keys.directory}). A restore installs them "
                "on blank machines, and on existing nodes only on request"
            )
        )
    return imported
