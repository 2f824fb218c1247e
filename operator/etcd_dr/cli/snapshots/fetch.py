"""`etcd-dr snapshot fetch`: a stored snapshot, or any moment of the log of changes, as a plain file, and the
companions as they were.

`--to -` writes the bytes to standard output, and everything else to standard error. What was written there cannot be
taken back, so the end is held back until the digest is the manifest's: a program that reads a snapshot without its trailer
(`etcdutl snapshot restore`) refuses it.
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
from etcd_dr.cli.output import Cell, facts, written_to
from etcd_dr.cli.process import stopped_by_signals
from etcd_dr.cli.run import Place, Run, open_place
from etcd_dr.cli.snapshots.show import choose_moment, only_trusted, parse_choice, usable_catalogue
from etcd_dr.commands import SnapshotFetch
from etcd_dr.domain.cluster import LEFT_BY_34, EtcdVersion, outgrows_default_quota, restore_by_hand, restore_tool
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.documents import as_document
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
from etcd_dr.wiring.toolset import make_decoder
from etcd_dr.workflows.snapshots.companions import extract_companions, read_companions
from etcd_dr.workflows.snapshots.stream import FetchedSnapshot, fetch_snapshot

if TYPE_CHECKING:
    from etcd_dr.domain.changes.change_log import Moment
    from etcd_dr.workflows.changes.build import BuiltMoment


_NAMED_BY_K3S = re.compile(r".+-[0-9a-f]{8}", re.ASCII)
"""Members of k3s and RKE2 are called after their node, with something behind it."""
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


def fetch(run: Run, options: SnapshotFetch) -> None:
    if options.to is None and (options.companions is None or options.raised):
        raise UsageError(
            "no destination was specified",
            next_step="Specify --to FILE, --companions DIRECTORY, or both. See `etcd-dr snapshot fetch --help`.",
        )
    selector = parse_choice(options.meant, default=only_trusted(options.trust_unsigned, instead_of="latest-verified"))
    files: FileSink = PartFiles()
    is_piped = options.to in _STANDARD_OUTPUT
    if is_piped:
        _refuse_terminal(run.process.stdout)
        files = _StandardOutput(run.process.stdout)
        run = replace(run, process=replace(run.process, stdout=run.stderr))
    elif options.to is not None:
        check_file(Path(options.to))
    with stopped_by_signals() as switch, open_place(run, run.context(switch)) as place:
        catalogue = usable_catalogue(place, options.trust_unsigned)
        moment = choose_moment(run, place, catalogue, selector)
        beside = _companions(place, moment.snapshot, options.companions) if options.companions is not None else ()
        fetched = None
        extracted: Sequence[Path] = ()
        if options.to is not None:
            fetched = _fetch(run, place, moment, options, files=files, known=catalogue.snapshots)
        if options.companions is not None:
            extracted = extract_companions(beside, options.companions.absolute(), sink=PartFiles())
    if is_piped and run.options.quiet and run.options.output is None:
        return
    _answer(run, place, moment, fetched, extracted=extracted, catalogue=catalogue, is_piped=is_piped)


@dataclass(frozen=True, slots=True)
class _Fetched:
    """A plain file. `built`: of what, where changes were put behind the snapshot. `raised_by`: 0 where its revisions
    are as they were.
    """

    path: Path
    size_bytes: int
    digest: Digest
    revision: int
    built: BuiltMoment | None = None
    raised_by: int = 0


def _answer(
    run: Run,
    place: Place,
    moment: Moment,
    fetched: _Fetched | None,
    *,
    extracted: Sequence[Path],
    catalogue: Catalogue,
    is_piped: bool,
) -> None:
    """Say what was fetched, and how the file is restored by hand."""
    chosen = moment.snapshot
    built = fetched.built if fetched is not None else None
    revision = fetched.revision if fetched is not None else chosen.summary.revision
    raised_by = fetched.raised_by if fetched is not None else 0
    restore = None
    if fetched is not None and not is_piped:
        restore = _restore_by_hand(place, fetched, chosen, catalogue)
    document = {
        "snapshot": chosen,
        "file": fetched and ("-" if is_piped else fetched.path),
        "size_bytes": fetched and fetched.size_bytes,
        "digest": fetched and fetched.digest,
        "companions": extracted,
        "restore_command": restore and restore.command,
        "member_commands": restore.of_members if restore else {},
        "moment": built and {"at": built.at, "revision": built.revision, "changes": built.changes},
        "raised_by": raised_by,
    }

    def rows() -> Iterator[tuple[str, Cell]]:
        if built is not None:
            yield "point in time", f"{moment_words(built.at)} (time of the last change)"
            yield "built from", f"{chosen.id} and {count(built.changes, 'later change')}"
        else:
            yield "snapshot", str(chosen.id)
        yield "revision", f"{revision}, bumped by {raised_by}" if raised_by else revision
        if fetched is not None:
            yield "file", f"{'standard output' if is_piped else fetched.path}, {size(fetched.size_bytes)}"
            yield "checksum", f"{fetched.digest}{'' if built or raised_by else ' (matches the manifest)'}"
        if restore is not None:
            for name, command in (restore.of_members or {"": restore.command}).items():
                yield f"restore {name}".rstrip(), (command, "whole")
            yield "", restore.note
        if built is not None and outgrows_default_quota(built.size_bytes, snapshot_bytes=chosen.summary.database_bytes):
            yield "quota", _LARGER_THAN_QUOTA
        yield from (("companion file", str(path)) for path in extracted)

    run.answer(as_document(document), lambda: facts(rows()))


def fetch_file(
    place: Place, snapshot: Snapshot, to: Path, *, overwrite: bool, files: FileSink | None = None
) -> FetchedSnapshot:
    """Write the plain snapshot to a file. Raises as `fetch_snapshot`."""
    return fetch_snapshot(
        place.archive,
        snapshot.manifest,
        to.absolute(),
        decoder=make_decoder(place.target.encryption, tools=place.target.tools),
        files=files or PartFiles(),
        overwrite=overwrite,
    )


def _fetch(
    run: Run, place: Place, moment: Moment, options: SnapshotFetch, *, files: FileSink, known: Sequence[Snapshot]
) -> _Fetched:
    """Write the database of a moment to a file, or to standard output once it is built in scratch space.

    `known` are snapshots whose hashes it is compared with, where it has their revisions.
    """
    to = Path(options.to or "-")
    overwrite = options.overwrite
    if not moment.segments and not options.raised:
        file = fetch_file(place, moment.snapshot, to, overwrite=overwrite, files=files)
        return _Fetched(file.path, file.size_bytes, file.digest, moment.snapshot.summary.revision)
    from etcd_dr.wiring.toolset import ConfiguredToolset
    from etcd_dr.workflows.changes.build import fetch_moment, open_moment

    ports = ConfiguredToolset(place.target, place.context, place.archive, environ=run.environment)
    if options.raised:
        from etcd_dr.workflows.recovery.raise_revisions import fetch_raised

        made = fetch_raised(moment, to.absolute(), ports=ports, files=files, overwrite=overwrite, known=known)
        return _Fetched(made.path, made.size_bytes, made.digest, made.revision, made.built, made.by)
    if not isinstance(files, _StandardOutput):
        built = fetch_moment(
            moment,
            to.absolute(),
            archive=ports.archive,
            decoder=ports.decoder,
            files=ports.files,
            overwrite=overwrite,
            known=known,
        )
        return _Fetched(built.path, built.size_bytes, built.digest, built.revision, built)
    with open_moment(moment, ports=ports, known=known) as built, whole_file(files, to) as part:
        with place.context.phase("writing", total_bytes=built.size_bytes), built.path.open("rb") as plain:
            for block in place.context.follow(iter(lambda: plain.read(_BLOCK_BYTES), b"")):
                part.write(block)
        return _Fetched(built.path, built.size_bytes, built.digest, built.revision, built)


@dataclass(frozen=True, slots=True)
class _ByHand:
    """The command that restores a file as a cluster of one member, and what to know of it.

    `of_members`: where there were several, the commands that restore all of them as one cluster, by their names.
    """

    command: str
    note: str
    of_members: Mapping[str, str] = field(default_factory=dict)


def _restore_by_hand(place: Place, fetched: _Fetched, snapshot: Snapshot, catalogue: Catalogue) -> _ByHand:
    """Return how whoever runs this etcd restores the file, else how etcd's own tool does.

    By how much etcd's own tool is to raise revisions, a recovery would choose by the same catalogue.
    """
    file = quote(str(fetched.path))
    if own := _own_restore(fetched.path, snapshot, place.target.server):
        command, note = own
        return _ByHand(command, note if fetched.raised_by else f"{_RAISES_NOTHING} {note}")
    server = EtcdVersion.parse(snapshot.summary.etcd_version or "")
    bump = bump_for(fetched.revision, snapshots=catalogue.snapshots, until=place.context.clock.now())
    program, options = restore_by_hand(server, bump_revision=bump)
    left = f" {LEFT_BY_34}." if restore_tool(server) == "etcdctl" else ""
    command = " ".join(
        [f"{program} snapshot restore {file} --data-dir NEW-DIRECTORY", *(() if fetched.raised_by else options)]
    )
    if fetched.raised_by:
        note = "The revision in this file is already bumped."
    elif options:
        note = "The command bumps the revision to prevent Kubernetes watchers and caches from missing changes."
    else:
        note = (
            f"etcd {server} cannot bump the revision, so Kubernetes watchers and caches will miss changes. Fetch the "
            "file with --raised. Alternatively, restore it with etcd 3.4.27, 3.5.10 or later, and add "
            f"--bump-revision {bump} --mark-compacted."
        )
    topology = snapshot.manifest.topology
    token = f"restored-{place.context.clock.now():%Y%m%dT%H%M%SZ}"
    if sum(not member.is_learner for member in topology) < 2:
        return _ByHand(command, note + left)
    of_members = {name: " ".join([command, *words]) for name, words in membership_options(topology, token).items()}
    together = (
        "Copy the file to every node. Stop etcd on all nodes and move the old data aside. On each node, run the "
        "restore command for its member. Then start etcd on all nodes."
    )
    return _ByHand(command, f"{note}{left} {together}", of_members)


def _own_restore(file: Path, snapshot: Snapshot, server: Server | None) -> tuple[str, str] | None:
    """Return the command of who runs this etcd and restores it in a way of its own, and what to know; None: etcd's tool does.

    `server` is that of the configuration, if it names one of k3s or RKE2.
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
            f"cp {quote(str(file))} k0s/etcd-snapshot.db && (cd k0s && tar -czf ../raised.tar.gz *) && k0s restore raised.tar.gz",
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
    """Return whose etcd a snapshot is of, by its members and by what k3s and RKE2 keep in it; None: of neither."""
    is_known = manifest.source.platform == "k3s"
    if not is_known and not any(_NAMED_BY_K3S.fullmatch(member.name) for member in manifest.topology):
        return None
    keys = [key for key, _ in boltdb.records_with(file, (b"/bootstrap/", b".node-password."))]
    if not is_known and not keys:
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
    """Raise UsageError for a device, a pipe or a socket, in whose place a file would be put."""
    try:
        mode = os.stat(to).st_mode  # noqa: PTH116 - as it says, links are followed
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
    """Implements ports.machine.FileSink and PartFile: bytes that are gone once they are written, but for the last ones."""

    _HELD_BACK_BYTES = 512

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        self._held = b""

    def begin_file(
        self,
        destination: Path,  # noqa: ARG002 - nothing is there
        *,
        overwrite: bool,  # noqa: ARG002
        expected_bytes: int = 0,  # noqa: ARG002
    ) -> _StandardOutput:
        return self

    @property
    def path(self) -> Path:
        raise AssertionError("standard output has no path")

    def write(self, data: bytes | bytearray | memoryview) -> None:
        waiting = self._held + bytes(data)
        self._held = waiting[-self._HELD_BACK_BYTES :]
        self._send(waiting[: -self._HELD_BACK_BYTES])

    def flush_ahead(self) -> None:
        """Nothing waits here."""

    def commit(self) -> Path:
        self._send(self._held)
        return Path("-")

    def abort(self) -> None:
        self._held = b""

    def _send(self, data: bytes) -> None:
        with written_to(self._stream):
            self._stream.buffer.write(data)
            self._stream.buffer.flush()


def _companions(place: Place, chosen: Snapshot, directory: Path) -> tuple[CompanionFile, ...]:
    """Return the companions, once it is sure that there are any and that the directory can take them."""
    stored = chosen.manifest.companions
    if stored is None:
        raise SnapshotNotFound(
            "the snapshot has no companion files, because none were configured when it was taken",
            subject=str(chosen.id),
            next_step="To store companion files with future snapshots, see `etcd-dr docs back-up-companion-files`.",
        )
    check_new_directory(directory.absolute())
    decoder = make_decoder(place.target.encryption, tools=place.target.tools)
    return read_companions(place.archive, chosen.id, stored, decoder=decoder)
