"""Restores a snapshot to a member's data directory with etcdutl or etcdctl."""

from __future__ import annotations

import contextlib
import glob
import hashlib
import json
import os
import secrets
import shlex
import shutil
import signal
import struct
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from threading import Event

from etcd_dr.adapters.early_copies import finish_copy
from etcd_dr.adapters.etcd_programs import choose_program
from etcd_dr.adapters.local_files import copy_file, sync_directory, translate_file_errors
from etcd_dr.adapters.programs import ProgramResult, run_program
from etcd_dr.boltdb.single_pages import BUCKET_HEADER, MAGIC, PAGE_HEADER, VERSION, fnv1a
from etcd_dr.concurrency import DaemonThreadPool
from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.database import MEMBER_DATABASE_PATH
from etcd_dr.domain.etcd_version import EtcdVersion, restore_tool, without_etcd_variables
from etcd_dr.domain.recovery.planning.new_cluster import expected_ids
from etcd_dr.errors import EtcdDrError, FileUnreadable, LocalStorageFull, SnapshotDamaged, ToolFailed, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Cancellation, raise_if_cancelled
from etcd_dr.ports.programs import EtcdProgram, EtcdPrograms, MemberRestoreRequest, find_restore_tools

_FLUSH_EVERY_SECONDS = 0.05
_PAGE_BYTES = 4096
_LEAF = 0x02
_META = 0x04
_FREELIST = 0x10
_FREELIST_PAGE = 2
_ROOT_PAGE = 3
_PAGE_COUNT = 4
_META_HEAD = struct.Struct("<IIIIQQQQQ")  # magic, version, page size, flags, root, sequence, freelist, pages, txid
_ELEMENT = struct.Struct("<IIII")  # flags, key offset, key size, value size
_DISK_FULL_PHRASES = ("no space left on device", "disk quota exceeded", "file too large")
_TAIL_CHARACTERS = 2000
_DISK_SPACE_HINT = "Free disk space. A restore needs space for the database, plus 64 MB for the write-ahead log."
_MAX_SHARED_DATABASE_VERSION = (3, 7)
"""The newest etcd minor version for which several members can reuse one restored database.

Up to this version, the WAL that a restore generates is known not to depend on the contents of the database.
"""
# Output that indicates a damaged database, from bbolt's errors.go and the panics in page.go, tx.go and freelist.go. A
# file that is shorter than its meta page claims causes a memory fault.
_DAMAGED_FILE_PHRASES = (
    "invalid database",
    "checksum error",
    "file size too small",
    "assertion failed",
    "freepages",
    "unexpected fault address",
    "sigbus",
    "sigsegv",
    "go.etcd.io/bbolt.",
)


class EtcdutlRestorer:
    """Creates data directories from snapshots with etcdutl, or with etcdctl for etcd versions before 3.5.

    The tool writes to a temporary directory that is renamed on success, because an incomplete data directory would make
    the next restore attempt fail. Restores to different destinations may run concurrently.
    """

    def __init__(self, programs: EtcdPrograms) -> None:
        self._programs = programs

    def version_for(self, server: EtcdVersion | None, *, must_bump: bool = False) -> EtcdVersion:
        return self._tool(server, must_bump=must_bump).version

    def restore(self, request: MemberRestoreRequest, *, server: EtcdVersion | None, cancellation: Cancellation) -> None:
        tool = self._tool(server, must_bump=request.bump_revision > 0)
        _check_source(request.source)
        prefix = f".{request.data_dir.name}.restoring-"
        _prepare_destination(request.data_dir, temporary_prefix=prefix)
        temporary_dir = request.data_dir.with_name(f"{prefix}{secrets.token_hex(4)}")
        try:
            if not _restore_with_shared_database(tool, request, into=temporary_dir, cancellation=cancellation):
                for copy in request.early_copies:  # free their disk space for the restore
                    copy.unlink(missing_ok=True)
                with _flush_in_background(temporary_dir / MEMBER_DATABASE_PATH, directory=request.data_dir.parent):
                    _run_restore_tool(tool, request, into=temporary_dir, cancellation=cancellation)
                if not tool.version.has_etcdutl:
                    _write_member_list(request, temporary_dir / MEMBER_DATABASE_PATH)
            temporary_dir.chmod(0o700)
            temporary_dir.rename(request.data_dir)
            sync_directory(request.data_dir.parent)
        except BaseException:
            shutil.rmtree(temporary_dir, ignore_errors=True)
            raise

    def _tool(self, server: EtcdVersion | None, *, must_bump: bool) -> EtcdProgram:
        return choose_program(
            find_restore_tools(self._programs),
            server,
            name=restore_tool(server),
            search_locations=self._programs.search_locations,
            must_bump=must_bump,
        )


@contextlib.contextmanager
def _flush_in_background(database: Path, *, directory: Path) -> Iterator[None]:
    """Flush the database periodically in the background, so that disk writes overlap with the restore tool's work."""
    stop = Event()

    def flush() -> None:
        while not stop.wait(_FLUSH_EVERY_SECONDS):
            with contextlib.suppress(FileNotFoundError), database.open("rb") as file:
                os.fdatasync(file.fileno())

    with DaemonThreadPool() as pool:
        flushing = pool.submit(flush)
        try:
            yield
        finally:
            stop.set()
    with translate_file_errors(directory, next_step=_DISK_SPACE_HINT):
        flushing.result()  # a write error reported to the flush thread may never reach the tool (fsync(2))


def _restore_with_shared_database(
    tool: EtcdProgram, request: MemberRestoreRequest, *, into: Path, cancellation: Cancellation
) -> bool:
    """Create a member's data directory from a database that was already restored for another member.

    Returns False if the database cannot be reused, in which case the caller must run a full restore.

    The WAL and the Raft snapshot are generated by running the restore tool on an empty snapshot. This works because, in
    etcd 3.4 to 3.7, these files depend only on the member names, peer URLs and cluster token
    (tests/real/test_shared_restore.py).
    """
    if request.database is None or tool.version.major_minor > _MAX_SHARED_DATABASE_VERSION:
        return False
    empty = into.with_name(f"{into.name}.empty")
    parent = request.data_dir.parent
    try:
        with translate_file_errors(parent, next_step=_DISK_SPACE_HINT):
            empty.write_bytes(empty_snapshot())
        _run_restore_tool(tool, replace(request, source=empty, bump_revision=0), into=into, cancellation=cancellation)
    except (SnapshotDamaged, ToolFailed):
        shutil.rmtree(into, ignore_errors=True)
        return False
    finally:
        empty.unlink(missing_ok=True)
    database = into / MEMBER_DATABASE_PATH
    with translate_file_errors(parent, next_step=_DISK_SPACE_HINT):
        database.unlink()
        check = partial(raise_if_cancelled, cancellation)
        if _claim_early_copy(request.early_copies, database):
            finish_copy(request.database, database, check=check)
        else:
            copy_file(request.database, database, check=check, may_link=request.may_link)
        sync_directory(database.parent)
    return True


def _claim_early_copy(copies: Sequence[Path], destination: Path) -> bool:
    """Move the first available snapshot copy to `destination`, and return whether a copy was moved.

    A copy may be unavailable because a concurrent restore has already taken it.
    """
    for copy in copies:
        with contextlib.suppress(OSError):
            copy.rename(destination)
            return True
    return False


def empty_snapshot() -> bytes:
    """Return a snapshot of an empty database, including the trailing SHA-256 checksum.

    Like a new bbolt file, the database has two meta pages, a freelist page and a leaf page (db.go, init). The leaf page
    contains an empty `meta` bucket, because etcdutl writes the applied index to that bucket, and etcdutl 3.6 and later
    do not create the bucket if it is missing.
    """
    inline_bucket = BUCKET_HEADER.pack(0, 0) + PAGE_HEADER.pack(0, _LEAF, 0, 0)
    name = b"meta"
    root = _ELEMENT.pack(1, _ELEMENT.size, len(name), len(inline_bucket)) + name + inline_bucket
    pages = (
        _meta_page(0),
        _meta_page(1),
        PAGE_HEADER.pack(_FREELIST_PAGE, _FREELIST, 0, 0),
        PAGE_HEADER.pack(_ROOT_PAGE, _LEAF, 1, 0) + root,
    )
    database = b"".join(page.ljust(_PAGE_BYTES, b"\0") for page in pages)
    return database + hashlib.sha256(database).digest()


def _meta_page(number: int) -> bytes:
    head = _META_HEAD.pack(MAGIC, VERSION, _PAGE_BYTES, 0, _ROOT_PAGE, 0, _FREELIST_PAGE, _PAGE_COUNT, number)
    return PAGE_HEADER.pack(number, _META, 0, 0) + head + struct.pack("<Q", fnv1a(head))


def _write_member_list(request: MemberRestoreRequest, database: Path) -> None:
    """Replace the member list in a restored database with the members of the new cluster.

    etcdutl does this itself (v3_snapshot.go), but etcdctl before 3.5 leaves the old members in the database. etcd 3.4
    and 3.5 ignore the outdated list, but etcd 3.6 relies on it, and etcd 3.7 counts the old members as voters
    (etcd-io/etcd#20967).
    """
    from etcd_dr.boltdb.extending import extend_database  # noqa: PLC0415 - loads numpy
    from etcd_dr.boltdb.records import NewRecords  # noqa: PLC0415 - loads numpy

    _, ids = expected_ids(request.initial_cluster, request.token)
    members = {
        format_etcd_id(ids[name]).encode(): json.dumps(
            {"id": ids[name], "peerURLs": sorted(urls), "name": name}
        ).encode()
        for name, urls in request.initial_cluster.items()
    }
    with (
        translate_file_errors(request.data_dir.parent, next_step=_DISK_SPACE_HINT),
        NewRecords(database.parent) as no_changes,
    ):
        extend_database(database, no_changes, buckets={b"members": members, b"members_removed": {}})
        with database.open("rb") as file:
            os.fsync(file.fileno())


def _run_restore_tool(
    tool: EtcdProgram, request: MemberRestoreRequest, *, into: Path, cancellation: Cancellation
) -> None:
    result = run_program(
        restore_command(tool, request, data_dir=into),
        cancellation=cancellation,
        environ=without_etcd_variables(os.environ),
        merge_stderr=True,
    )
    if result.status != 0 or not (into / MEMBER_DATABASE_PATH).is_file():
        raise restore_error(result, request=request, tool=tool, directory=str(request.data_dir.parent))


def restore_command(tool: EtcdProgram, request: MemberRestoreRequest, *, data_dir: Path) -> list[str]:
    members = [(name, url) for name, urls in request.initial_cluster.items() for url in urls]
    names = (request.name, *request.initial_cluster)
    urls = (*request.peer_urls, *(url for _, url in members))
    invalid = [name for name in names if not name or "," in name or "=" in name] + [url for url in urls if "," in url]
    if invalid:
        raise UsageError(
            "invalid value for --initial-cluster: member names must not be empty or contain ',' or '=', and URLs "
            "must not contain ','",
            subject=repr(invalid[0][:80]),
        )
    if set(request.initial_cluster.get(request.name, ())) != set(request.peer_urls):
        raise UsageError(
            "the member's peer URLs do not match its entry in --initial-cluster",
            subject=request.name,
            context={"peer_urls": ",".join(request.peer_urls)},
        )
    command = [
        str(tool.path),
        "snapshot",
        "restore",
        str(request.source.absolute()),
        f"--data-dir={data_dir}",
        f"--name={request.name}",
        f"--initial-advertise-peer-urls={','.join(request.peer_urls)}",
        f"--initial-cluster={','.join(f'{name}={url}' for name, url in members)}",
        f"--initial-cluster-token={request.token}",
    ]
    if request.skip_hash_check:
        command.append("--skip-hash-check=true")
    if request.bump_revision:
        command += [f"--bump-revision={request.bump_revision}", "--mark-compacted=true"]
    return command


def restore_error(
    result: ProgramResult, *, request: MemberRestoreRequest, tool: EtcdProgram, directory: str
) -> EtcdDrError:
    """Return an error that explains why the restore tool failed.

    The cause is inferred from the tool's output, because the exit status only distinguishes an error (1) from a panic
    (2).
    """
    output = result.output.decode(errors="replace")
    lowercase_output = output.lower()
    tail = output[-_TAIL_CHARACTERS:]
    if any(phrase in lowercase_output for phrase in _DISK_FULL_PHRASES):
        return LocalStorageFull(
            "not enough disk space for the restored data directory",
            subject=directory,
            next_step=_DISK_SPACE_HINT,
            context={"output": tail},
        )
    problem = _describe_damage(lowercase_output, result.status)
    if problem:
        return SnapshotDamaged(
            f"{tool.name} {tool.version} rejected the snapshot: {problem}",
            subject=str(request.source),
            next_step=hint(
                "Inspect the snapshot file:",
                ShellCommand(f"etcd-dr snapshot status {shlex.quote(str(request.source))}"),
            ),
            context={"output": tail},
        )
    outcome = (
        f"{tool.name} snapshot restore was killed by signal {-result.status}"
        if result.status < 0
        else f"{tool.name} snapshot restore exited with status {result.status}"
    )
    lines = [line.strip() for line in output.splitlines() if line.strip()]
    return ToolFailed(
        f"{outcome}: {lines[-1][:300] if lines else 'no output'}",
        subject=f"{tool.path} ({tool.version})",
        next_step="The snapshot was not modified. To see the program's output, run the command again with "
        "--log-level debug.",
        context={"output": tail, "status": result.status},
    )


def _describe_damage(lowercase_output: str, status: int) -> str:
    if "snapshot missing hash" in lowercase_output:  # v3_snapshot.go, copyAndVerifyDB
        return (
            "snapshot missing hash (no SHA-256 checksum: the file may have been truncated or copied from a data "
            "directory)"
        )
    if "expected sha256" in lowercase_output:
        return "SHA-256 checksum mismatch"
    if any(phrase in lowercase_output for phrase in _DAMAGED_FILE_PHRASES) or status in (
        -signal.SIGBUS,
        -signal.SIGSEGV,
    ):
        return "the database is unreadable"
    return ""


def _check_source(source: Path) -> None:
    if not source.is_file() or not os.access(source, os.R_OK):
        raise FileUnreadable(
            "cannot read the snapshot file",
            subject=str(source),
            next_step=hint("Check the path and its permissions:", ShellCommand(f"ls -l {shlex.quote(str(source))}")),
        )


def _prepare_destination(data_dir: Path, *, temporary_prefix: str) -> None:
    """Prepare the destination of a restore by deleting temporary files left by interrupted restores.

    Raises UsageError if the data directory exists and is not empty.
    """
    if not data_dir.parent.is_dir():
        raise UsageError(
            "the parent of the data directory does not exist or is not a directory",
            subject=str(data_dir.parent),
            next_step=hint(
                "Create the directory first:", ShellCommand(f"mkdir -p {shlex.quote(str(data_dir.parent))}")
            ),
        )
    for leftover in data_dir.parent.glob(f"{glob.escape(temporary_prefix)}*"):
        if leftover.is_dir():
            shutil.rmtree(leftover, ignore_errors=True)
        else:
            leftover.unlink(missing_ok=True)
    try:
        data_dir.rmdir()  # succeeds only if the directory is empty
    except FileNotFoundError:
        return
    except OSError as error:
        raise UsageError(
            "the data directory already exists",
            subject=str(data_dir),
            next_step=hint(
                "Rename the existing directory first:",
                ShellCommand(f"mv {shlex.quote(str(data_dir))} {shlex.quote(str(data_dir))}.aside-$(date +%s)"),
            ),
        ) from error
