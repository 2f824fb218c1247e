"""The `etcd-dr snapshot download` command, which downloads a restore point as a plain database file.

The command can also extract the control-plane files that are stored with a snapshot, or convert another tool's
backup or a member's data directory into a snapshot file.

With `--to -`, the database is written to standard output and all messages are written to standard error. Because a
write to a pipe cannot be undone, the last bytes are written only after the digest of the data has been checked against
the manifest. If the snapshot is damaged, the output lacks its trailing checksum, so `etcdutl snapshot restore` rejects
it. If the cluster has copies, the snapshot is downloaded to a temporary file first, so that the download can start
again from another store.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TextIO

import click

from etcd_dr.adapters.local_files import AtomicFileSink
from etcd_dr.cli.backup_argument import (
    find_default_directory,
    find_wal_directory,
    is_backup_path,
    local_settings,
    open_place,
    report_choice,
)
from etcd_dr.cli.cluster_access import ClusterAccess, open_cluster
from etcd_dr.cli.command import Command
from etcd_dr.cli.invocation import Invocation, pass_invocation
from etcd_dr.cli.output import Cell, Page, hint_block, key_value_table, translate_write_errors
from etcd_dr.cli.parameters import PATH, PATH_TEXT, collect_options, trust_unsigned_option
from etcd_dr.cli.process import cancel_on_signals
from etcd_dr.cli.snapshots.parameters import (
    RestorePointOptions,
    overwrite_option,
    reject_special_file,
    restore_point_or_path_options,
)
from etcd_dr.cli.snapshots.selection import default_selector, parse_choice, read_trusted_catalog, resolve_restore_point
from etcd_dr.documents.snapshot_commands import FetchedRestorePointDocument, MemberDataDocument, SnapshotFetchDocument
from etcd_dr.documents.snapshots import SnapshotDocument
from etcd_dr.domain.changes.change_log import RestorePoint
from etcd_dr.domain.cluster import outgrows_default_quota
from etcd_dr.domain.nodes.distributions import server_from_path
from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFile
from etcd_dr.domain.snapshots.selection import ALIASES
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import format_count, format_size, format_timestamp
from etcd_dr.errors import SnapshotNotFound, UsageError
from etcd_dr.ports.context import Context
from etcd_dr.ports.files import FileSink, check_new_directory
from etcd_dr.wiring.toolset import ConfiguredToolset, make_decoder
from etcd_dr.workflows.control_plane_files import extract_control_plane_files, read_control_plane_files
from etcd_dr.workflows.snapshots.fetch import FetchedDatabase, fetch_database
from etcd_dr.workflows.snapshots.restore_instructions import RestoreInstructions, SourceCluster, restore_instructions

_STANDARD_OUTPUT = ("-", "/dev/stdout", "/dev/fd/1", "/proc/self/fd/1")
_QUOTA_WARNING = (
    "With the change log applied, the database exceeds etcd's default quota (2 GiB), so etcd would reject all "
    "writes. Start the restored member with a larger --quota-backend-bytes, or run `etcdctl defrag` before clients "
    "start writing."
)
_NO_FILE_HINT = "No file was written. Run the same command again."


@dataclass(frozen=True, kw_only=True)
class SnapshotFetchOptions:
    to: str | None
    control_plane_files: Path | None
    selection: RestorePointOptions
    raised: bool
    overwrite: bool
    trust_unsigned: tuple[str, ...]


@click.command("snapshot download", cls=Command, when_stopped=_NO_FILE_HINT)
@click.option(
    "--to",
    type=PATH_TEXT,
    metavar="FILE",
    help="Write the database to this file, readable only by you. Use - for standard output.",
)
@click.option(
    "--control-plane-files",
    type=PATH,
    metavar="DIRECTORY",
    help="Extract the control-plane files that are stored with the snapshot to this new directory.",
)
@restore_point_or_path_options
@click.option(
    "--with-revision-bump",
    "raised",
    is_flag=True,
    help="Bump the revision in the output file. Use this option if you will restore the file with k3s, RKE2, "
    "k0s or Talos.",
)
@overwrite_option
@trust_unsigned_option
@collect_options("options", SnapshotFetchOptions)
@pass_invocation
def fetch(invocation: Invocation, options: SnapshotFetchOptions) -> None:
    """Download a snapshot as a plain database file.

    The default is the latest verified snapshot. If continuous recording is enabled, you can select any point in time,
    to the second, with --at or any revision with --at-revision. The file is created only if its checksum matches the
    manifest.

    A path requires no store or configuration, and its files are not modified. Without a store or an argument, the
    command uses the standard backup directory of k3s, RKE2, RKE or OpenShift on this machine.

    For a stopped member's data directory or its archive, the file contains the member's database and all recoverable
    writes from its write-ahead log (WAL), even if the database is damaged. This requires etcd and etcdutl of the
    member's version. If you specify --store, a snapshot that the WAL continues can replace the database.

    The output shows how to restore the file manually, with the options that the snapshot's etcd version supports. These
    options include --bump-revision, because Kubernetes watchers and caches miss changes without a revision bump.

    The restore commands of k3s, RKE2, k0s and Talos cannot bump the revision. For these platforms, use
    --with-revision-bump to write a file with the bump already applied. This option requires etcdutl 3.5.10 or later,
    with the same minor version as the cluster. It also requires free disk space in `scratch_dir` equal to twice the
    database size. Create the file just before you restore it, because the bump does not account for later writes.

    With `--to -`, the snapshot goes to standard output and all other output goes to standard error. If the snapshot is
    damaged, the output is truncated, so scripts must check the exit status (`set -o pipefail`).

    Exit status: 65 if the snapshot is damaged.

    Examples:
      # Download the latest verified snapshot
      etcd-dr snapshot download --to snapshot.db --identity etcd-dr.key

      # Build the database as it was 10 minutes ago
      etcd-dr snapshot download --at 10m --to snapshot.db

      # Turn a data directory into a snapshot file
      etcd-dr snapshot download /var/lib/etcd --to snapshot.db
    """
    if options.to is None and (options.control_plane_files is None or options.raised):
        raise UsageError(
            "no destination was specified",
            next_step="Specify --to FILE, --control-plane-files DIRECTORY, or both. See "
            "`etcd-dr snapshot download --help`.",
        )
    files: FileSink = AtomicFileSink()
    is_piped = options.to in _STANDARD_OUTPUT
    if is_piped:
        _reject_terminal(invocation.process.stdout)
        files = _StandardOutput(invocation.process.stdout)
        invocation = replace(invocation, process=replace(invocation.process, stdout=invocation.stderr))
    elif options.to is not None:
        reject_special_file(Path(options.to))
    argument = _backup_argument(invocation, options.selection)
    if argument is not None:
        options.selection.reject_restore_point()
        if options.control_plane_files is None:
            _convert(invocation, argument, options, files=files)
            return
    selection = options.selection if argument is None else RestorePointOptions()
    selector = parse_choice(selection, default=default_selector(options.trust_unsigned, fallback="latest-verified"))
    with (
        cancel_on_signals() as cancellation,
        _open_source(invocation, argument, invocation.context(cancellation)) as access,
    ):
        catalog = read_trusted_catalog(access, options.trust_unsigned)
        restore_point = resolve_restore_point(invocation, access, catalog, selector)
        control_plane_files = (
            _fetch_control_plane_files(access, restore_point.snapshot, options.control_plane_files)
            if options.control_plane_files is not None
            else ()
        )
        fetched = None
        extracted: Sequence[Path] = ()
        if options.to is not None:
            fetched = _fetch_database(invocation, access, restore_point, options, files=files, known=catalog.snapshots)
        if options.control_plane_files is not None:
            extracted = extract_control_plane_files(
                control_plane_files, options.control_plane_files.absolute(), sink=AtomicFileSink()
            )
    if is_piped and invocation.options.quiet and invocation.options.output is None:
        return
    snapshot = restore_point.snapshot
    restore = None
    if fetched is not None and not is_piped:
        now = access.context.clock.now()
        restore = restore_instructions(
            fetched, SourceCluster.of(snapshot), catalog.snapshots, server=access.target.server, now=now
        )
    document = _fetch_document(snapshot, fetched, restore, extracted, is_piped=is_piped)
    invocation.print_result(document, key_value_table(_fetch_rows(document, snapshot, fetched, restore)))


def _backup_argument(invocation: Invocation, selection: RestorePointOptions) -> str | None:
    """Return the path or URL of the backup to convert, or None to download a stored snapshot."""
    argument = selection.snapshot
    if argument is not None:
        is_data_directory = argument.lower() not in ALIASES and os.path.isdir(Path(argument, "member"))  # noqa: PTH112 - never raises
        return argument if is_data_directory or is_backup_path(invocation, argument) else None
    has_store = invocation.configured_target(queries_members=False).store is not None
    return find_default_directory() if not has_store and selection == RestorePointOptions() else None


@contextmanager
def _open_source(invocation: Invocation, argument: str | None, context: Context) -> Iterator[ClusterAccess]:
    with ExitStack() as cleanup:
        if argument is None:
            yield cleanup.enter_context(open_cluster(invocation, context, all_stores=True))
        else:
            from etcd_dr.cli.temporary_import import open_backup_as_store  # Loads the readers for archives and the WAL.

            yield open_backup_as_store(invocation, argument, context, cleanup)


def _convert(invocation: Invocation, argument: str, options: SnapshotFetchOptions, *, files: FileSink) -> None:
    # Imported here, so that a regular download does not load the readers for archives and the WAL.
    from etcd_dr.workflows.external_backups.convert import ConversionRequest, convert_backup
    from etcd_dr.workflows.snapshots.commit import topology_of
    from etcd_dr.workflows.wal_replay.newest_database import describe_replay
    from etcd_dr.workflows.wal_replay.stored_bases import stored_bases

    if options.trust_unsigned:
        raise UsageError(
            "--trust-unsigned applies only to the snapshots in a store",
            subject=argument,
            next_step="Remove the option.",
        )
    destination = Path(options.to or "-").absolute()
    settings = local_settings(invocation)
    with cancel_on_signals() as cancellation, ExitStack() as stack:
        context = invocation.context(cancellation)
        toolset = ConfiguredToolset(settings, context, environ=invocation.environment)
        place = open_place(invocation, argument, stack, toolset)
        request = ConversionRequest(
            place, destination, options.overwrite, options.raised, find_wal_directory(invocation, argument)
        )
        if invocation.options.store is not None:  # Otherwise, a store that is down must not prevent the conversion.
            access = stack.enter_context(open_cluster(invocation, context, all_stores=True))
            snapshots = read_trusted_catalog(access, ()).trusted
            request = replace(request, bases=stored_bases(snapshots, access.archive, decoder=lambda: toolset.decoder))
        converted = convert_backup(request, files=files, dependencies=toolset)
    report_choice(invocation, converted.resolved)
    is_piped = isinstance(files, _StandardOutput)
    restore = None
    if not is_piped:
        cluster = SourceCluster(converted.version, topology_of(converted.status.stored_members().corrected))
        server = server_from_path(converted.resolved.source.name)
        restore = restore_instructions(converted.file, cluster, (), server=server, now=context.clock.now())
    document = _fetch_document(None, converted.file, restore, (), is_piped=is_piped)
    if (replay := converted.replay) is not None:
        warnings = tuple(describe_replay(replay))
        document = document.model_copy(update={"member_data": MemberDataDocument.of(replay), "warnings": warnings})

    def page() -> Page:
        if not (is_piped and invocation.options.quiet):
            yield key_value_table(_fetch_rows(document, None, converted.file, restore))
        for warning in document.warnings:
            yield hint_block(invocation.hints.complete(warning), label="warning: ")

    invocation.print_result(document, page())


def _fetch_document(
    snapshot: Snapshot | None,
    fetched: FetchedDatabase | None,
    restore: RestoreInstructions | None,
    extracted: Sequence[Path],
    *,
    is_piped: bool,
) -> SnapshotFetchDocument:
    file = None
    restore_point = None
    if fetched is not None:
        file = "-" if is_piped else str(fetched.path)
        if (built := fetched.built) is not None:
            restore_point = FetchedRestorePointDocument(at=built.at, revision=built.revision, changes=built.changes)
    return SnapshotFetchDocument(
        snapshot=SnapshotDocument.of(snapshot) if snapshot is not None else None,
        file=file,
        size_bytes=fetched.size_bytes if fetched is not None else None,
        digest=fetched.digest if fetched is not None else None,
        control_plane_files=tuple(map(str, extracted)),
        restore_command=restore.command if restore is not None else None,
        member_commands=restore.member_commands if restore is not None else {},
        restore_point=restore_point,
        raised_by=fetched.revision_bump if fetched is not None else 0,
    )


def _fetch_rows(
    result: SnapshotFetchDocument,
    snapshot: Snapshot | None,
    fetched: FetchedDatabase | None,
    restore: RestoreInstructions | None,
) -> Iterator[tuple[str, Cell]]:
    if result.member_data is not None:
        yield "data from", result.member_data.origin
    if snapshot is not None and result.restore_point is not None:
        yield "point in time", f"{format_timestamp(result.restore_point.at)} (time of the last change)"
        yield "built from", f"{snapshot.id} and {format_count(result.restore_point.changes, 'later change')}"
    elif snapshot is not None:
        yield "snapshot", str(snapshot.id)
    if fetched is not None:
        yield "revision", f"{fetched.revision}, bumped by {result.raised_by}" if result.raised_by else fetched.revision
    elif snapshot is not None:
        yield "revision", snapshot.summary.revision
    if fetched is not None:
        yield "file", f"{'standard output' if result.file == '-' else result.file}, {format_size(fetched.size_bytes)}"
        is_stored = snapshot is not None and not result.restore_point and not result.raised_by
        yield "checksum", f"{fetched.digest}{' (matches the manifest)' if is_stored else ''}"
    if restore is not None:
        for name, command in (restore.member_commands or {"": restore.command}).items():
            yield f"restore {name}".rstrip(), (command, "whole")
        yield "", restore.note
    built = fetched.built if fetched is not None else None
    if built and snapshot and outgrows_default_quota(built.size_bytes, snapshot_bytes=snapshot.summary.database_bytes):
        yield "quota", _QUOTA_WARNING
    yield from (("control-plane file", path) for path in result.control_plane_files)


def _fetch_database(
    invocation: Invocation,
    access: ClusterAccess,
    restore_point: RestorePoint,
    options: SnapshotFetchOptions,
    *,
    files: FileSink,
    known: Sequence[Snapshot],
) -> FetchedDatabase:
    to = Path(options.to or "-").absolute()
    ports = ConfiguredToolset(access.target, access.context, access.archive, environ=invocation.environment)
    if options.raised:
        from etcd_dr.workflows.snapshots.bump_revision import fetch_bumped  # Loads numpy.

        return fetch_bumped(
            restore_point, to, dependencies=ports, files=files, overwrite=options.overwrite, known=known
        )
    return fetch_database(
        restore_point,
        to,
        dependencies=ports,
        files=files,
        is_stream=isinstance(files, _StandardOutput),
        overwrite=options.overwrite,
        known=known,
    )


def _reject_terminal(stream: TextIO) -> None:
    if stream.isatty():
        raise UsageError(
            "refusing to write the snapshot to a terminal: it is binary and contains all of the cluster's Secrets",
            subject="--to -",
            next_step="Specify a file with --to FILE, or pipe the output to a program.",
        )


class _StandardOutput:
    """A `FileSink` and `PartialFile` for standard output. The final bytes are buffered until `commit`."""

    _TAIL_BYTES = 512

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        self._tail = b""

    def begin_file(
        self,
        destination: Path,
        *,
        overwrite: bool,
        expected_bytes: int = 0,
    ) -> _StandardOutput:
        return self

    @property
    def path(self) -> Path:
        raise AssertionError("standard output has no path")

    def write(self, data: bytes | bytearray | memoryview) -> None:
        pending = self._tail + bytes(data)
        self._tail = pending[-self._TAIL_BYTES :]
        self._send(pending[: -self._TAIL_BYTES])

    def clear(self) -> None:
        raise AssertionError("a write to standard output cannot be undone")

    def flush_ahead(self) -> None:
        """Do nothing, because every write is already flushed."""

    def commit(self) -> Path:
        self._send(self._tail)
        return Path("-")

    def abort(self) -> None:
        self._tail = b""

    def _send(self, data: bytes) -> None:
        with translate_write_errors(self._stream):
            self._stream.buffer.write(data)
            self._stream.buffer.flush()


def _fetch_control_plane_files(
    access: ClusterAccess, snapshot: Snapshot, directory: Path
) -> tuple[ControlPlaneFile, ...]:
    stored = snapshot.manifest.control_plane_files
    if stored is None:
        raise SnapshotNotFound(
            "the snapshot has no control-plane files, because none were configured when it was taken",
            subject=str(snapshot.id),
            next_step="To store control-plane files with future snapshots, see `etcd-dr docs back-up-companion-files`.",
        )
    check_new_directory(directory.absolute())
    decoder = make_decoder(access.target.encryption, tools=access.target.tools)
    return read_control_plane_files(access.archive, snapshot.id, stored, decoder=decoder)
