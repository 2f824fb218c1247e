"""The `etcd-dr snapshot fetch` command, which downloads a restore point as a plain file and extracts companion files.

With `--to -`, the database goes to standard output and all other output goes to standard error. Piped data cannot be
retracted, so the last bytes are withheld until the digest matches the manifest. A damaged snapshot therefore has no
trailer, and `etcdutl snapshot restore` rejects it.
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
from etcd_dr.adapters.local_files import PartFiles
from etcd_dr.cli.cluster_access import Place, open_place
from etcd_dr.cli.output import Cell, facts, written_to
from etcd_dr.cli.process import stopped_by_signals
from etcd_dr.cli.run import Run
from etcd_dr.cli.snapshots.selection import choose_moment, only_trusted, parse_choice, usable_catalogue
from etcd_dr.commands import SnapshotFetch
from etcd_dr.documents.snapshot_commands import FetchedRestorePointDocument, SnapshotFetchDocument
from etcd_dr.documents.snapshots import SnapshotDocument
from etcd_dr.domain.changes.change_log import Moment
from etcd_dr.domain.cluster import outgrows_default_quota
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.etcd_version import LEFT_BY_34, EtcdVersion, restore_by_hand, restore_tool
from etcd_dr.domain.nodes.distributions import K0S, K3S, RKE2, Server
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.snapshots.companions import CompanionFile
from etcd_dr.domain.snapshots.manifest import Manifest, membership_options
from etcd_dr.domain.snapshots.raised_revisions import bump_for
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import count, size
from etcd_dr.domain.text import moment as moment_words
from etcd_dr.errors import SnapshotNotFound, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.machine import FileSink, check_new_directory, whole_file
from etcd_dr.wiring.toolset import ConfiguredToolset, make_decoder
from etcd_dr.workflows.companions import extract_companions, read_companions
from etcd_dr.workflows.transfer import FetchedSnapshot, fetch_snapshot

if TYPE_CHECKING:
    from etcd_dr.workflows.changes.build import BuiltMoment


_NAMED_BY_K3S = re.compile(r".+-[0-9a-f]{8}", re.ASCII)
"""k3s and RKE2 name each member after its node, followed by eight hexadecimal digits."""
_STANDARD_OUTPUT = ("-", "/dev/stdout", "/dev/fd/1", "/proc/self/fd/1")
_BLOCK_BYTES = 1 << 20
_RAISES_NOTHING = (
    "This restore command does not bump the revision, so Kubernetes controllers would silently miss changes. Fetch "
    "the file with --raised first."
)
_LARGER_THAN_QUOTA = (
    "With the change log applied, the database exceeds etcd's default quota (2 GiB), so etcd would reject all "
    "writes. Start the restored member with a larger --quota-backend-bytes, or run `etcdctl defrag` before clients "
    "start writing."
)


def fetch(invocation: Run, options: SnapshotFetch) -> None:
    if options.to is None and (options.companions is None or options.raised):
        raise UsageError(
            "no destination was specified",
            next_step="Specify --to FILE, --companions DIRECTORY, or both. See `etcd-dr snapshot fetch --help`.",
        )
    selector = parse_choice(options.meant, default=only_trusted(options.trust_unsigned, instead_of="latest-verified"))
    files: FileSink = PartFiles()
    is_piped = options.to in _STANDARD_OUTPUT
    if is_piped:
        _refuse_terminal(invocation.process.stdout)
        files = _StandardOutput(invocation.process.stdout)
        invocation = replace(invocation, process=replace(invocation.process, stdout=invocation.stderr))
    elif options.to is not None:
        check_file(Path(options.to))
    with stopped_by_signals() as cancellation, open_place(invocation, invocation.context(cancellation)) as access:
        catalogue = usable_catalogue(access, options.trust_unsigned)
        restore_point = choose_moment(invocation, access, catalogue, selector)
        companions = (
            _companions(access, restore_point.snapshot, options.companions) if options.companions is not None else ()
        )
        fetched = None
        extracted: Sequence[Path] = ()
        if options.to is not None:
            fetched = _fetch(invocation, access, restore_point, options, files=files, known=catalogue.snapshots)
        if options.companions is not None:
            extracted = extract_companions(companions, options.companions.absolute(), sink=PartFiles())
    if is_piped and invocation.options.quiet and invocation.options.output is None:
        return
    _answer(invocation, access, restore_point, fetched, extracted=extracted, catalogue=catalogue, is_piped=is_piped)


@dataclass(frozen=True, slots=True)
class _Fetched:
    """A downloaded plain database file.

    `built` is set if changes were applied to the base snapshot. `revision_bump` is 0 if the revision was not bumped.
    """

    path: Path
    size_bytes: int
    digest: Digest
    revision: int
    built: BuiltMoment | None = None
    raised_by: int = 0


def _answer(
    invocation: Run,
    access: Place,
    restore_point: Moment,
    fetched: _Fetched | None,
    *,
    extracted: Sequence[Path],
    catalogue: Catalogue,
    is_piped: bool,
) -> None:
    """Print the fetched files and the commands for a manual restore."""
    snapshot = restore_point.snapshot
    built = fetched.built if fetched is not None else None
    revision = fetched.revision if fetched is not None else snapshot.summary.revision
    revision_bump = fetched.raised_by if fetched is not None else 0
    restore = None
    if fetched is not None and not is_piped:
        restore = _restore_by_hand(access, fetched, snapshot, catalogue)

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
        member_commands=restore.of_members if restore is not None else {},
        moment=built_document,
        raised_by=revision_bump,
    )

    def rows() -> Iterator[tuple[str, Cell]]:
        if built is not None:
            yield "point in time", f"{moment_words(built.at)} (time of the last change)"
            yield "built from", f"{snapshot.id} and {count(built.changes, 'later change')}"
        else:
            yield "snapshot", str(snapshot.id)
        yield "revision", f"{revision}, bumped by {revision_bump}" if revision_bump else revision
        if fetched is not None:
            yield "file", f"{'standard output' if is_piped else fetched.path}, {size(fetched.size_bytes)}"
            yield "checksum", f"{fetched.digest}{'' if built or revision_bump else ' (matches the manifest)'}"
        if restore is not None:
            for name, command in (restore.of_members or {"": restore.command}).items():
                yield f"restore {name}".rstrip(), (command, "whole")
            yield "", restore.note
        if built is not None and outgrows_default_quota(
            built.size_bytes, snapshot_bytes=snapshot.summary.database_bytes
        ):
            yield "quota", _LARGER_THAN_QUOTA
        yield from (("companion file", str(path)) for path in extracted)

    invocation.answer(document, lambda: facts(rows()))


def fetch_file(
    access: Place, snapshot: Snapshot, to: Path, *, overwrite: bool, files: FileSink | None = None
) -> FetchedSnapshot:
    """Download, decrypt and decompress a snapshot to a file."""
    return fetch_snapshot(
        access.archive,
        snapshot.manifest,
        to.absolute(),
        decoder=make_decoder(access.target.encryption, tools=access.target.tools),
        files=files or PartFiles(),
        overwrite=overwrite,
    )


def _fetch(
    invocation: Run,
    access: Place,
    restore_point: Moment,
    options: SnapshotFetch,
    *,
    files: FileSink,
    known: Sequence[Snapshot],
) -> _Fetched:
    """Write the restore point's database to a file or to standard output.

    If changes must be applied, piped output is first built in scratch space. The database is checked against the hashes
    of the `known` snapshots whose revisions it contains.
    """
    to = Path(options.to or "-")
    overwrite = options.overwrite
    if not restore_point.segments and not options.raised:
        file = fetch_file(access, restore_point.snapshot, to, overwrite=overwrite, files=files)
        return _Fetched(file.path, file.size_bytes, file.digest, restore_point.snapshot.summary.revision)
    from etcd_dr.workflows.changes.build import fetch_moment, open_moment  # Loads numpy.

    ports = ConfiguredToolset(access.target, access.context, access.archive, environ=invocation.environment)
    if options.raised:
        from etcd_dr.workflows.snapshots.raise_revisions import fetch_raised  # Loads numpy.

        bumped = fetch_raised(restore_point, to.absolute(), ports=ports, files=files, overwrite=overwrite, known=known)
        return _Fetched(bumped.path, bumped.size_bytes, bumped.digest, bumped.revision, bumped.built, bumped.by)
    if not isinstance(files, _StandardOutput):
        built = fetch_moment(
            restore_point,
            to.absolute(),
            archive=ports.archive,
            decoder=ports.decoder,
            files=ports.files,
            overwrite=overwrite,
            known=known,
        )
        return _Fetched(built.path, built.size_bytes, built.digest, built.revision, built)
    with open_moment(restore_point, ports=ports, known=known) as built, whole_file(files, to) as part:
        with access.context.phase("writing", total_bytes=built.size_bytes), built.path.open("rb") as plain:
            for block in access.context.follow(iter(lambda: plain.read(_BLOCK_BYTES), b"")):
                part.write(block)
        return _Fetched(built.path, built.size_bytes, built.digest, built.revision, built)


@dataclass(frozen=True, slots=True)
class _ByHand:
    """Instructions for restoring a file manually.

    `command` restores a single-member cluster. If the cluster had several voters, `member_commands` maps each member's
    name to the command that restores it as part of the same cluster.
    """

    command: str
    note: str
    of_members: Mapping[str, str] = field(default_factory=dict)


def _restore_by_hand(access: Place, fetched: _Fetched, snapshot: Snapshot, catalogue: Catalogue) -> _ByHand:
    """Return restore instructions for the platform's own tool, or for etcd's tool if the platform has no restore
    command.

    The revision bump is calculated from the catalog, as it is during a recovery.
    """
    file = quote(str(fetched.path))
    if platform_restore := _own_restore(fetched.path, snapshot, access.target.server):
        command, note = platform_restore
        return _ByHand(command, note if fetched.raised_by else f"{_RAISES_NOTHING} {note}")
    version = EtcdVersion.parse(snapshot.summary.etcd_version or "")
    bump = bump_for(fetched.revision, snapshots=catalogue.snapshots, until=access.context.clock.now())
    program, options = restore_by_hand(version, bump_revision=bump)
    legacy_note = f" {LEFT_BY_34}." if restore_tool(version) == "etcdctl" else ""
    command = " ".join(
        [f"{program} snapshot restore {file} --data-dir NEW-DIRECTORY", *(() if fetched.raised_by else options)]
    )
    if fetched.raised_by:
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
        return _ByHand(command, note + legacy_note)
    member_commands = {name: " ".join([command, *flags]) for name, flags in membership_options(topology, token).items()}
    cluster_steps = (
        "Copy the file to every node. Stop etcd on all nodes and move the old data aside. On each node, run the "
        "restore command for its member. Then start etcd on all nodes."
    )
    return _ByHand(command, f"{note}{legacy_note} {cluster_steps}", member_commands)


def _own_restore(file: Path, snapshot: Snapshot, server: Server | None) -> tuple[str, str] | None:
    """Return the restore command and a note for Talos, k0s, k3s or RKE2, or None for other platforms.

    `server` is the distribution's server from the configuration, if there is one.
    """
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
    server = server or _server_of(file, manifest)
    if server is None:
        return None
    return (
        server.restore(str(file)),
        (
            "Stop all servers, and run this command on one server only. Then rejoin the other servers. For the full "
            "procedure, see `etcd-dr docs restore-an-external-backup`."
        ),
    )


def _server_of(file: Path, manifest: Manifest) -> Server | None:
    """Detect k3s or RKE2 from a snapshot's member names and keys. Return None for other platforms."""
    is_k3s = manifest.source.platform == "k3s"
    if not is_k3s and not any(_NAMED_BY_K3S.fullmatch(member.name) for member in manifest.topology):
        return None
    keys = [key for key, _ in boltdb.records_with(file, (b"/bootstrap/", b".node-password."))]
    if not is_k3s and not keys:
        return None
    return Server(RKE2 if any(key.endswith(b".node-password.rke2") for key in keys) else K3S)


def _refuse_terminal(stream: TextIO) -> None:
    if stream.isatty():
        raise UsageError(
            "refusing to write the snapshot to a terminal: it is binary and contains all of the cluster's Secrets",
            subject="--to -",
            next_step="Specify a file (--to etcd.db), or redirect the output to a file or a program (--to - > "
            "etcd.db).",
        )


def check_file(to: Path) -> None:
    """Raise UsageError if the destination is a device, pipe or socket, because a regular file would replace it."""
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
    """A `FileSink` and `PartFile` that writes to standard output and withholds the last bytes until `commit`."""

    _HELD_BACK_BYTES = 512

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        self._held = b""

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
        pending = self._held + bytes(data)
        self._held = pending[-self._HELD_BACK_BYTES :]
        self._send(pending[: -self._HELD_BACK_BYTES])

    def flush_ahead(self) -> None:
        """Do nothing, because every write is already flushed."""

    def commit(self) -> Path:
        self._send(self._held)
        return Path("-")

    def abort(self) -> None:
        self._held = b""

    def _send(self, data: bytes) -> None:
        with written_to(self._stream):
            self._stream.buffer.write(data)
            self._stream.buffer.flush()


def _companions(access: Place, snapshot: Snapshot, directory: Path) -> tuple[CompanionFile, ...]:
    """Download the companion files, after checking that the snapshot has some and that the directory is usable."""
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
