"""Inspects a database file or a restore point for the `snapshot status` and `snapshot verify` commands."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from pathlib import Path

from etcd_dr.cli.backup_argument import report_choice
from etcd_dr.cli.cluster_access import ClusterAccess, open_cluster
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.process import cancel_on_signals
from etcd_dr.cli.snapshots.parameters import RestorePointOptions
from etcd_dr.cli.snapshots.selection import parse_choice, resolve_restore_point
from etcd_dr.config.target import Target
from etcd_dr.domain.changes.change_log import RestorePoint
from etcd_dr.domain.external_backups.file_kind import InspectedFile
from etcd_dr.domain.text import format_count
from etcd_dr.wiring.toolset import ConfiguredToolset
from etcd_dr.workflows.external_backups.inspection import inspect_file
from etcd_dr.workflows.snapshots.catalog import read_catalog


def examine_file(invocation: Invocation, file: Path, *, full: bool) -> InspectedFile:
    """Inspect a snapshot file, which may be compressed or encrypted.

    If `full` is true, also verify the checksum and compute etcd's HashKV value.
    """
    with cancel_on_signals() as cancellation:
        ports = ConfiguredToolset(
            Target(encryption=invocation.encryption()), invocation.context(cancellation)
        ).with_identities()
        return inspect_file(
            file,
            dependencies=ports,
            with_hash_kv=full,
            with_usage=full or None,
            check_trailer=full or None,
            on_resolved=partial(report_choice, invocation),
        )


def examine_selected_restore_point(invocation: Invocation, choice: RestorePointOptions, *, full: bool) -> InspectedFile:
    selector = parse_choice(choice)
    with (
        cancel_on_signals() as cancellation,
        open_cluster(invocation, invocation.context(cancellation), all_stores=True) as access,
    ):
        restore_point = resolve_restore_point(invocation, access, read_catalog(access.archive), selector)
        return examine_restore_point(access, restore_point, full=full)


def examine_restore_point(access: ClusterAccess, restore_point: RestorePoint, *, full: bool) -> InspectedFile:
    """Build a temporary database from the restore point and inspect it.

    The `path` field of the result is a name to display, not the path of a real file.
    """
    from etcd_dr.workflows.changes.build import open_restore_point  # Loads numpy.

    ports = access.toolset.with_identities()
    with open_restore_point(restore_point, dependencies=ports) as built:
        inspected = inspect_file(
            built.path, dependencies=ports, with_hash_kv=full, with_usage=full or None, check_trailer=full or None
        )
    suffix = f" and {format_count(built.changes, 'later change')}" if built.changes else ""
    return replace(inspected, path=Path(f"{restore_point.snapshot.id}{suffix}"))
