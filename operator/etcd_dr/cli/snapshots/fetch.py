"""The `etcd-dr snapshot fetch` command, which downloads a restore point as a plain database file.

The command can also extract the companion files (control-plane files) that are stored with a snapshot.

With `--to -`, the database is written to standard output and all messages are written to standard error. Because a
write to a pipe cannot be undone, the last bytes are written only after the digest of the data has been checked against
the manifest. If the snapshot is damaged, the output lacks its trailing checksum, so `etcdutl snapshot restore` rejects
it. If the cluster has copies, the snapshot is downloaded to a temporary file first, so that the download can start
again from another store.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from shlex import quote
from typing import TYPE_CHECKING, TextIO

from etcd_dr import boltdb
from etcd_dr.adapters.local_files import AtomicFileSink
from etcd_dr.cli.cluster_access import ClusterAccess, open_cluster
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.output import Cell, key_value_table, translate_write_errors
from etcd_dr.cli.process import cancel_on_signals
from etcd_dr.cli.snapshots.selection import default_selector, parse_choice, read_trusted_catalog, resolve_restore_point
from etcd_dr.commands import SnapshotFetchCommand
from etcd_dr.documents.snapshot_commands import FetchedRestorePointDocument, SnapshotFetchDocument
from etcd_dr.documents.snapshots import SnapshotDocument
from etcd_dr.domain.changes.change_log import RestorePoint
from etcd_dr.domain.cluster import outgrows_default_quota
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.etcd_version import ETCDCTL_34_RESTORE_WARNING, EtcdVersion, manual_restore_command, restore_tool
from etcd_dr.domain.nodes.distributions import K0S, K3S, RKE2, DistributionServer
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.companions import CompanionFile
from etcd_dr.domain.snapshots.manifest import Manifest, membership_options
from etcd_dr.domain.snapshots.revision_bump import bump_for
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import format_count, format_size, format_timestamp
from etcd_dr.errors import SnapshotNotFound, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.files import FileSink, atomic_file, check_new_directory
from etcd_dr.wiring.toolset import ConfiguredToolset, make_decoder
from etcd_dr.workflows.companions import extract_companions, read_companions
from etcd_dr.workflows.transfer import FetchedSnapshot, fetch_snapshot

if TYPE_CHECKING:
    from etcd_dr.workflows.changes.build import RestorePointFile


_K3S_MEMBER_NAME = re.compile(r".+-[0-9a-f]{8}", re.ASCII)
"""k3s and RKE2 name each member after its node, followed by eight hexadecimal digits."""
_STANDARD_OUTPUT = ("-", "/dev/stdout", "/dev/fd/1", "/proc/self/fd/1")
_BLOCK_BYTES = 1 << 20
_NO_REVISION_BUMP_WARNING = (
    "This restore command does not bump the revision, so Kubernetes controllers would silently miss changes. Fetch "
    "the file with --raised first."
)
_QUOTA_WARNING = (
    "With the change log applied, the database exceeds etcd's default quota (2 GiB), so etcd would reject all "
    "writes. Start the restored member with a larger --quota-backend-bytes, or run `etcdctl defrag` before clients "
    "start writing."
)


def fetch(invocation: Invocation, options: SnapshotFetchCommand) -> None:
    if options.to is None and (options.companions is None or options.raised):
        raise UsageError(
            "no destination was specified",
            next_step="Specify --to FILE, --companions DIRECTORY, or both. See `etcd-dr snapshot fetch --help`.",
        )
    selector = parse_choice(
        options.selection, default=default_selector(options.trust_unsigned, fallback="latest-verified")
    )
    files: FileSink = AtomicFileSink()
    is_piped = options.to in _STANDARD_OUTPUT
    if is_piped:
        _reject_terminal(invocation.process.stdout)
        files = _StandardOutput(invocation.process.stdout)
        invocation = replace(invocation, process=replace(invocation.process, stdout=invocation.stderr))
    elif options.to is not None:
        reject_special_file(Path(options.to))
    with (
        cancel_on_signals() as cancellation,
        open_cluster(invocation, invocation.context(cancellation), all_stores=True) as access,
    ):
        catalog = read_trusted_catalog(access, options.trust_unsigned)
        restore_point = resolve_restore_point(invocation, access, catalog, selector)
        companions = (
            _fetch_companions(access, restore_point.snapshot, options.companions)
            if options.companions is not None
            else ()
        )
        fetched = None
        extracted: Sequence[Path] = ()
        if options.to is not None:
            fetched = _fetch_database(invocation, access, restore_point, options, files=files, known=catalog.snapshots)
        if options.companions is not None:
            extracted = extract_companions(companions, options.companions.absolute(), sink=AtomicFileSink())
    if is_piped and invocation.options.quiet and invocation.options.output is None:
        return
    _print_result(invocation, access, restore_point, fetched, extracted=extracted, catalog=catalog, is_piped=is_piped)


@dataclass(frozen=True, slots=True)
class _FetchedDatabase:
    """A database downloaded as a plain file.

    `built` is set if the change log was replayed onto the snapshot. `revision_bump` is the amount added to the etcd
    revision, or 0.
    """

    path: Path
    size_bytes: int
    digest: Digest
    revision: int
    built: RestorePointFile | None = None
    revision_bump: int = 0


def _print_result(
    invocation: Invocation,
    access: ClusterAccess,
    restore_point: RestorePoint,
    fetched: _FetchedDatabase | None,
    *,
    extracted: Sequence[Path],
    catalog: Catalog,
    is_piped: bool,
) -> None:
    snapshot = restore_point.snapshot
    built = fetched.built if fetched is not None else None
    revision = fetched.revision if fetched is not None else snapshot.summary.revision
    revision_bump = fetched.revision_bump if fetched is not None else 0
    restore = None
    if fetched is not None and not is_piped:
        restore = _restore_instructions(access, fetched, snapshot, catalog)

    file = None
    if fetched is not None:
        file = "-" if is_piped else str(fetched.path)
    built_document = None
    if built is not None:
        built_document = FetchedRestorePointDocument(at=built.at, revision=built.revision, changes=built.changes)
    document = SnapshotFetchDocument(
        snapshot=SnapshotDocument.of(snapshot),
        file=file,
        size_bytes=fetched.size_bytes if fetched is not None else None,
        digest=fetched.digest if fetched is not None else None,
        companions=tuple(map(str, extracted)),
        restore_command=restore.command if restore is not None else None,
        member_commands=restore.member_commands if restore is not None else {},
        moment=built_document,
        raised_by=revision_bump,
    )

    def rows() -> Iterator[tuple[str, Cell]]:
        if built is not None:
            yield "point in time", f"{format_timestamp(built.at)} (time of the last change)"
            yield "built from", f"{snapshot.id} and {format_count(built.changes, 'later change')}"
        else:
            yield "snapshot", str(snapshot.id)
        yield "revision", f"{revision}, bumped by {revision_bump}" if revision_bump else revision
        if fetched is not None:
            yield "file", f"{'standard output' if is_piped else fetched.path}, {format_size(fetched.size_bytes)}"
            yield "checksum", f"{fetched.digest}{'' if built or revision_bump else ' (matches the manifest)'}"
        if restore is not None:
            for name, command in (restore.member_commands or {"": restore.command}).items():
                yield f"restore {name}".rstrip(), (command, "whole")
            yield "", restore.note
        if built is not None and outgrows_default_quota(
            built.size_bytes, snapshot_bytes=snapshot.summary.database_bytes
        ):
            yield "quota", _QUOTA_WARNING
        yield from (("companion file", str(path)) for path in extracted)

    invocation.print_result(document, lambda: key_value_table(rows()))


def fetch_file(
    access: ClusterAccess, snapshot: Snapshot, to: Path, *, overwrite: bool, files: FileSink | None = None
) -> FetchedSnapshot:
    return fetch_snapshot(
        access.archive,
        snapshot.manifest,
        to.absolute(),
        decoder=make_decoder(access.target.encryption, tools=access.target.tools),
        files=files or AtomicFileSink(),
        overwrite=overwrite,
    )


def _fetch_database(
    invocation: Invocation,
    access: ClusterAccess,
    restore_point: RestorePoint,
    options: SnapshotFetchCommand,
    *,
    files: FileSink,
    known: Sequence[Snapshot],
) -> _FetchedDatabase:
    """Download the database for a restore point, and write it to a file or to standard output.

    When writing to standard output, any changes are first replayed in a temporary file. If the resulting database
    covers the revision of a snapshot in `known`, it is verified against that snapshot's hash.
    """
    to = Path(options.to or "-")
    overwrite = options.overwrite
    needs_temporary_file = isinstance(files, _StandardOutput) and bool(access.archive.copies)
    if not (restore_point.segments or options.raised or needs_temporary_file):
        file = fetch_file(access, restore_point.snapshot, to, overwrite=overwrite, files=files)
        return _FetchedDatabase(file.path, file.size_bytes, file.digest, restore_point.snapshot.summary.revision)
    from etcd_dr.workflows.changes.build import fetch_restore_point, open_restore_point  # Loads numpy.

    ports = ConfiguredToolset(access.target, access.context, access.archive, environ=invocation.environment)
    if options.raised:
        from etcd_dr.workflows.snapshots.bump_revision import fetch_bumped  # Loads numpy.

        bumped = fetch_bumped(
            restore_point, to.absolute(), dependencies=ports, files=files, overwrite=overwrite, known=known
        )
        return _FetchedDatabase(
            bumped.path, bumped.size_bytes, bumped.digest, bumped.revision, bumped.built, bumped.bump
        )
    if not isinstance(files, _StandardOutput):
        built = fetch_restore_point(
            restore_point,
            to.absolute(),
            archive=ports.archive,
            decoder=ports.decoder,
            files=ports.files,
            overwrite=overwrite,
            known=known,
        )
        return _FetchedDatabase(built.path, built.size_bytes, built.digest, built.revision, built)
    with open_restore_point(restore_point, dependencies=ports, known=known) as built, atomic_file(files, to) as part:
        with access.context.phase("writing", total_bytes=built.size_bytes), built.path.open("rb") as plain:
            for block in access.context.track_chunks(iter(lambda: plain.read(_BLOCK_BYTES), b"")):
                part.write(block)
        return _FetchedDatabase(
            built.path, built.size_bytes, built.digest, built.revision, built if restore_point.segments else None
        )


@dataclass(frozen=True, slots=True)
class _RestoreInstructions:
    """Instructions for manually restoring a cluster from a snapshot file.

    `command` restores a single-member cluster. If the original cluster had several voting members, `member_commands`
    maps each member's name to its restore command. Together, these commands recreate the multi-member cluster.
    """

    command: str
    note: str
    member_commands: Mapping[str, str] = field(default_factory=dict)


def _restore_instructions(
    access: ClusterAccess, fetched: _FetchedDatabase, snapshot: Snapshot, catalog: Catalog
) -> _RestoreInstructions:
    file = quote(str(fetched.path))
    if platform_restore := _platform_restore_command(fetched.path, snapshot, access.target.server):
        command, note = platform_restore
        return _RestoreInstructions(command, note if fetched.revision_bump else f"{_NO_REVISION_BUMP_WARNING} {note}")
    version = EtcdVersion.parse(snapshot.summary.etcd_version or "")
    bump = bump_for(fetched.revision, snapshots=catalog.snapshots, until=access.context.clock.now())
    program, options = manual_restore_command(version, bump_revision=bump)
    legacy_note = f" {ETCDCTL_34_RESTORE_WARNING}." if restore_tool(version) == "etcdctl" else ""
    command = " ".join(
        [f"{program} snapshot restore {file} --data-dir NEW-DIRECTORY", *(() if fetched.revision_bump else options)]
    )
    if fetched.revision_bump:
        note = "The revision in this file is already bumped."
    elif options:
        note = "The command bumps the revision to prevent Kubernetes watchers and caches from missing changes."
    else:
        note = (
            f"etcd {version} cannot bump the revision, so Kubernetes watchers and caches will miss changes. Fetch the "
            "file with --raised. Alternatively, restore it with etcd 3.4.27, 3.5.10 or later, and add "
            f"--bump-revision {bump} --mark-compacted."
        )
    topology = snapshot.manifest.topology
    token = f"restored-{access.context.clock.now():%Y%m%dT%H%M%SZ}"
    if sum(not member.is_learner for member in topology) < 2:
        return _RestoreInstructions(command, note + legacy_note)
    member_commands = {name: " ".join([command, *flags]) for name, flags in membership_options(topology, token).items()}
    cluster_steps = (
        "Copy the file to every node. Stop etcd on all nodes and move the old data aside. On each node, run the "
        "restore command for its member. Then start etcd on all nodes."
    )
    return _RestoreInstructions(command, f"{note}{legacy_note} {cluster_steps}", member_commands)


def _platform_restore_command(
    file: Path, snapshot: Snapshot, server: DistributionServer | None
) -> tuple[str, str] | None:
    """Return the restore command and a note for Talos, k0s, k3s or RKE2, or None for other platforms."""
    manifest = snapshot.manifest
    if manifest.source.platform == "talos":
        return (
            f"talosctl -e NODE -n NODE bootstrap --recover-from={quote(str(file))}",
            (
                "Run this command for one node only, after you have wiped etcd on all nodes. For the full "
                "procedure, see `etcd-dr docs restore-talos-manually`."
            ),
        )
    if "k0s_backup_" in (manifest.source.original_name or "") or (server is not None and server.distribution is K0S):
        return (
            (
                f"cp {quote(str(file))} k0s/etcd-snapshot.db && (cd k0s && tar -czf ../raised.tar.gz *) && "
                "k0s restore raised.tar.gz"
            ),
            (
                "Run this command on a new controller, with the backup extracted to k0s/. Then rejoin the other "
                "controllers. For the full procedure, see `etcd-dr docs restore-an-external-backup`."
            ),
        )
    server = server or _detect_server(file, manifest)
    if server is None:
        return None
    return (
        server.restore_command(str(file)),
        (
            "Stop all servers, and run this command on one server only. Then rejoin the other servers. For the full "
            "procedure, see `etcd-dr docs restore-an-external-backup`."
        ),
    )


def _detect_server(file: Path, manifest: Manifest) -> DistributionServer | None:
    is_k3s = manifest.source.platform == "k3s"
    if not is_k3s and not any(_K3S_MEMBER_NAME.fullmatch(member.name) for member in manifest.topology):
        return None
    keys = [key for key, _ in boltdb.records_with(file, (b"/bootstrap/", b".node-password."))]
    if not is_k3s and not keys:
        return None
    return DistributionServer(RKE2 if any(key.endswith(b".node-password.rke2") for key in keys) else K3S)


def _reject_terminal(stream: TextIO) -> None:
    if stream.isatty():
        raise UsageError(
            "refusing to write the snapshot to a terminal: it is binary and contains all of the cluster's Secrets",
            subject="--to -",
            next_step="Specify a file (--to etcd.db), or redirect the output to a file or a program (--to - > "
            "etcd.db).",
        )


def reject_special_file(to: Path) -> None:
    """Raise UsageError if the destination is a device, a pipe or a socket.

    Saving to such a path would replace the special file with a regular file.
    """
    try:
        mode = os.stat(to).st_mode  # noqa: PTH116 - follows symbolic links
    except (OSError, ValueError):
        return
    if not stat.S_ISREG(mode) and not stat.S_ISDIR(mode):
        raise UsageError(
            "the destination is a device or a pipe, not a regular file",
            subject=str(to),
            next_step=hint(
                "Write to standard output and redirect it:",
                ShellCommand(f"etcd-dr snapshot fetch --to - > {quote(str(to))}"),
            ),
        )


class _StandardOutput:
    """A `FileSink` and `PartialFile` for standard output. The final bytes are buffered until `commit`."""

    _TAIL_BYTES = 512

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        self._tail = b""

    def begin_file(
        self,
        destination: Path,  # noqa: ARG002 - required by the FileSink protocol
        *,
        overwrite: bool,  # noqa: ARG002
        expected_bytes: int = 0,  # noqa: ARG002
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


def _fetch_companions(access: ClusterAccess, snapshot: Snapshot, directory: Path) -> tuple[CompanionFile, ...]:
    stored = snapshot.manifest.companions
    if stored is None:
        raise SnapshotNotFound(
            "the snapshot has no companion files, because none were configured when it was taken",
            subject=str(snapshot.id),
            next_step="To store companion files with future snapshots, see `etcd-dr docs back-up-companion-files`.",
        )
    check_new_directory(directory.absolute())
    decoder = make_decoder(access.target.encryption, tools=access.target.tools)
    return read_companions(access.archive, snapshot.id, stored, decoder=decoder)
