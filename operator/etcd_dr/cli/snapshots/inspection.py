"""Inspection of a file or a point in time for `snapshot status` and `snapshot verify`."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from etcd_dr.cli.cluster_access import Place, open_place
from etcd_dr.cli.process import stopped_by_signals
from etcd_dr.cli.run import Run
from etcd_dr.cli.snapshots.selection import choose_moment, parse_choice
from etcd_dr.commands import Meant
from etcd_dr.config.target import Target
from etcd_dr.domain.changes.change_log import Moment
from etcd_dr.domain.text import count
from etcd_dr.domain.watched.file_kind import InspectedFile
from etcd_dr.wiring.toolset import ConfiguredToolset
from etcd_dr.workflows.snapshots.catalogue import read_catalogue
from etcd_dr.workflows.watched.unwrap import inspect_file


def examine_file(invocation: Run, file: Path, *, full: bool) -> InspectedFile:
    """Inspect a file in any supported encoding. `full` also verifies the checksum and computes HashKV."""
    with stopped_by_signals() as cancellation:
        ports = ConfiguredToolset(
            Target(encryption=invocation.encryption()), invocation.context(cancellation)
        ).with_identities()
        return inspect_file(file, ports=ports, with_hash_kv=full, with_usage=full or None, check_trailer=full or None)


def examine_moment(invocation: Run, choice: Meant, *, full: bool) -> InspectedFile:
    """Build the database for the specified time or revision, and inspect it."""
    selector = parse_choice(choice)
    with stopped_by_signals() as cancellation, open_place(invocation, invocation.context(cancellation)) as access:
        restore_point = choose_moment(invocation, access, read_catalogue(access.archive), selector)
        return examine_restore_point(access, restore_point, full=full)


def examine_restore_point(access: Place, restore_point: Moment, *, full: bool) -> InspectedFile:
    """Build a temporary database for the restore point and inspect it.

    The result's `path` is a display name that consists of the base snapshot's ID and the number of applied changes.
    """
    from etcd_dr.workflows.changes.build import open_moment  # Loads numpy.

    ports = access.ports.with_identities()
    with open_moment(restore_point, ports=ports) as built:
        inspected = inspect_file(
            built.path, ports=ports, with_hash_kv=full, with_usage=full or None, check_trailer=full or None
        )
    suffix = f" and {count(built.changes, 'later change')}" if built.changes else ""
    return replace(inspected, path=Path(f"{restore_point.snapshot.id}{suffix}"))
