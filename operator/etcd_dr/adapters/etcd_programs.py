"""etcd's own programs on this machine: where they are, and data directories made with the one that restores.

Which there are:
- The version is what a program reports, never what a directory is called; the first of two with the same version wins.
- A directory may hold etcd's programs themselves, or directories called `etcd-*`, as the archives of etcd's releases
  unpack (`etcd-v3.5.30-linux-amd64`). PATH comes last.

A restore:
- A member that gets the database of another one needs the tool for its log only. So the tool gets an empty snapshot
  then: the log and the raft snapshot that a restore writes follow from names, URLs and token alone: from an empty
  snapshot they are the same bytes as from a full one, in etcd 3.4 to 3.7 (tests/real/test_shared_restore.py).
- etcdutl restores, or etcdctl where the server is older than 3.5. They have no exit statuses of their own (1 for
  everything, 2 for a Go panic), so their output says which of our errors it is. What is not recognised is the tool's
  own failure, with the end of what it printed.
- A data directory appears whole or not at all. A restore that fails leaves a partial directory, on which the next one
  would fail as well ("data-dir not empty"). So each runs into a directory of its own beside the destination, which is
  renamed when it is done. What a killed process left there is removed by the next call for the same destination.
- etcdctl before 3.5 leaves the members of before in the database, and not the new ones. 3.4 and 3.5 do not look there;
  3.6 believes it, and with 3.7 they vote (etcd-io/etcd#20967). So the list is written here, as etcdutl does.
"""

from __future__ import annotations

import contextlib
import glob
import hashlib
import json
import os
import re
import secrets
import shlex
import shutil
import signal
import struct
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from pathlib import Path
from threading import Event

from etcd_dr.adapters.early_copies import finish_copy
from etcd_dr.adapters.local_files import copy_file, sync_directory, translated
from etcd_dr.adapters.programs import Completed, run_program
from etcd_dr.boltdb.single_pages import IN_BUCKET, MAGIC, PAGE_HEADER, VERSION, fnv1a
from etcd_dr.domain.cluster import EtcdVersion, choose_version, get_programs, id_text, plain_environment, restore_tool
from etcd_dr.domain.database import DATABASE
from etcd_dr.errors import (
    EtcdDrError,
    FileUnreadable,
    LocalStorageFull,
    SnapshotDamaged,
    ToolFailed,
    ToolMissing,
    UsageError,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Cancellation, raise_if_cancelled
from etcd_dr.ports.machine import EtcdProgram, EtcdPrograms, ProgramName, RestoreOrder, find_restore_tools

_ASKING_SECONDS = 30.0
_FLUSH_EVERY_SECONDS = 0.05
_VERSION_LINE = re.compile(r"^\w+ version: *(\S+)", re.IGNORECASE)
_ARGUMENT: Mapping[ProgramName, str] = {"etcd": "--version", "etcdctl": "version", "etcdutl": "version"}
_PAGE_BYTES = 4096
_LEAF = 0x02
_META = 0x04
_FREELIST = 0x10
_FREELIST_PAGE = 2
_ROOT_PAGE = 3
_PAGE_COUNT = 4
_META_HEAD = struct.Struct("<IIIIQQQQQ")  # magic, version, page size, flags, root, sequence, freelist, pages, txid
_ELEMENT = struct.Struct("<IIII")  # flags, where the key begins, sizes of key and value
_NO_ROOM = ("no space left on device", "disk quota exceeded", "file too large")
_TAIL_CHARACTERS = 2000
_FREE_SPACE = "Free disk space. A restore needs space for the database, plus 64 MB for the write-ahead log."
_SHARES_UP_TO = (3, 7)
"""The newest minor whose log is known not to depend on the database (tests/real/test_shared_restore.py)."""
# bbolt's complaints about a file: errors.go, and the panics of page.go, tx.go and freelist.go; a file that is shorter
# than its meta page says ends in a memory fault.
_BROKEN_FILE = (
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


class InstalledPrograms:
    """Implements ports.machine.EtcdPrograms. What cannot be run is left out."""

    def __init__(self, directories: Sequence[Path], *, search_path: str = "") -> None:
        self._directories = tuple(directories)
        self._search_path = tuple(path for path in map(Path, search_path.split(os.pathsep)) if path.is_absolute())
        self._known: dict[tuple[Path, int, int, int], EtcdVersion | None] = {}

    @property
    def places(self) -> Sequence[str]:
        named = [str(directory) for directory in self._directories]
        return (*named, "PATH") if self._search_path else tuple(named)

    def find(self, name: ProgramName) -> tuple[EtcdProgram, ...]:
        found: dict[EtcdVersion, EtcdProgram] = {}
        for directory in self._searched():
            path = directory / name
            version = self._version_of(name, path)
            if version is not None:
                found.setdefault(version, EtcdProgram(name, path, version))
        return tuple(found[version] for version in sorted(found))

    def _searched(self) -> Iterator[Path]:
        for directory in self._directories:
            yield directory
            with contextlib.suppress(OSError):  # this user may not look there, as into root's home directory
                yield from sorted(directory.glob("etcd-*"))
        yield from self._search_path

    def _version_of(self, name: ProgramName, path: Path) -> EtcdVersion | None:
        try:
            facts = path.stat()
            if not os.access(path, os.X_OK):
                return None
            key = (path, facts.st_ino, facts.st_ctime_ns, facts.st_size)  # st_mtime is what an archive says it is
            if key not in self._known:
                self._known[key] = EtcdVersion.parse(_reported_version(path, _ARGUMENT[name]))
            return self._known[key]
        except (OSError, subprocess.TimeoutExpired):
            return None  # and asked again: a machine without processes or time to spare now has them later


def _reported_version(path: Path, argument: str) -> str:
    """Return `3.5.30` from `etcdutl version: 3.5.30`, empty for a program that fails or is another.

    Raises OSError and TimeoutExpired where it did not come to an answer.
    """
    try:
        done = subprocess.run(
            [path, argument],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=_ASKING_SECONDS,
            check=True,
            env=plain_environment(os.environ),
        )
    except subprocess.CalledProcessError:
        return ""
    match = _VERSION_LINE.match(done.stdout)
    return match[1] if match else ""


def named_directories(environ: Mapping[str, str]) -> list[Path]:
    """Return the directories of `ETCD_DR_TEST_ETCD_DIRS`, then that of `ETCD_DR_TOOLS_DIR`."""
    names = [*environ.get("ETCD_DR_TEST_ETCD_DIRS", "").split(os.pathsep), environ.get("ETCD_DR_TOOLS_DIR", "")]
    return [Path(name) for name in names if name]


def choose_program(
    found: Sequence[EtcdProgram],
    server: EtcdVersion | None,
    *,
    name: ProgramName,
    places: Sequence[str],
    must_bump: bool = False,
) -> EtcdProgram:
    """Return the newest that fits this server (`choose_version`).

    Raises ToolMissing, which says what was `found`, and in which `places` the program called `name` was looked for.
    """
    programs = {program.version: program for program in found}
    chosen = choose_version(list(programs), server, must_bump=must_bump)
    if chosen is not None:
        return programs[chosen]
    line = f" {server.major}.{server.minor}" if server else ""
    ability = " with support for --bump-revision (3.4.27+, 3.5.10+, or 3.6 and later)" if must_bump else ""
    listed = ", ".join(map(str, sorted(programs))) or "none"
    looked_in = ", ".join(places) or "nowhere"
    raise ToolMissing(
        f"cannot find {name}{line}{ability} (versions found: {listed}; searched: {looked_in})",
        subject=name,
        next_step=get_programs(server),
        context={"found": listed, "looked_in": looked_in, "server": str(server) if server else None},
    )


class EtcdutlRestorer:
    """Implements ports.machine.Restorer; may be used from several threads for different destinations."""

    def __init__(self, programs: EtcdPrograms) -> None:
        self._programs = programs

    def version_for(self, server: EtcdVersion | None, *, must_bump: bool = False) -> EtcdVersion:
        return self._tool(server, must_bump=must_bump).version

    def restore(self, order: RestoreOrder, *, server: EtcdVersion | None, cancellation: Cancellation) -> None:
        tool = self._tool(server, must_bump=order.bump_revision > 0)
        _check_source(order.source)
        prefix = f".{order.data_dir.name}.restoring-"
        _make_way(order.data_dir, unfinished=prefix)
        unfinished = order.data_dir.with_name(f"{prefix}{secrets.token_hex(4)}")
        try:
            if not _run_sharing(tool, order, into=unfinished, cancellation=cancellation):
                for copy in order.early_copies:  # the tool needs their room
                    copy.unlink(missing_ok=True)
                with _flushed_meanwhile(unfinished / DATABASE, place=order.data_dir.parent):
                    _run(tool, order, into=unfinished, cancellation=cancellation)
                if not tool.version.has_etcdutl:
                    _list_new_members(order, unfinished / DATABASE)
            unfinished.chmod(0o700)
            unfinished.rename(order.data_dir)
            sync_directory(order.data_dir.parent)
        except BaseException:
            shutil.rmtree(unfinished, ignore_errors=True)
            raise

    def _tool(self, server: EtcdVersion | None, *, must_bump: bool) -> EtcdProgram:
        return choose_program(
            find_restore_tools(self._programs),
            server,
            name=restore_tool(server),
            places=self._programs.places,
            must_bump=must_bump,
        )


@contextlib.contextmanager
def _flushed_meanwhile(database: Path, *, place: Path) -> Iterator[None]:
    """Let the disk write while the tool still copies and reads its database; left alone it begins after that."""
    is_over = Event()

    def flush() -> None:
        while not is_over.wait(_FLUSH_EVERY_SECONDS):
            with contextlib.suppress(FileNotFoundError), database.open("rb") as file:
                os.fdatasync(file.fileno())

    with ThreadPoolExecutor(1, thread_name_prefix="flush") as pool:
        flushing = pool.submit(flush)
        try:
            yield
        finally:
            is_over.set()
    with translated(place, next_step=_FREE_SPACE):
        flushing.result()  # an error that was reported here may never be reported to the tool (fsync(2))


def _run_sharing(tool: EtcdProgram, order: RestoreOrder, *, into: Path, cancellation: Cancellation) -> bool:
    """Let the tool make the log alone, and bring the other member's database; False where the tool is to make both."""
    if order.database is None or tool.version.minor_line > _SHARES_UP_TO:
        return False
    empty = into.with_name(f"{into.name}.empty")
    parent = order.data_dir.parent
    try:
        with translated(parent, next_step=_FREE_SPACE):
            empty.write_bytes(empty_snapshot())
        _run(tool, replace(order, source=empty, bump_revision=0), into=into, cancellation=cancellation)
    except (SnapshotDamaged, ToolFailed):
        shutil.rmtree(into, ignore_errors=True)
        return False
    finally:
        empty.unlink(missing_ok=True)
    database = into / DATABASE
    with translated(parent, next_step=_FREE_SPACE):
        database.unlink()
        check = partial(raise_if_cancelled, cancellation)
        if _take_one(order.early_copies, database):
            finish_copy(order.database, database, check=check)
        else:
            copy_file(order.database, database, check=check, may_link=order.may_link)
        sync_directory(database.parent)
    return True


def _take_one(copies: Sequence[Path], destination: Path) -> bool:
    """Rename the first that is there, and say whether one was: other members take theirs at the same time."""
    for copy in copies:
        with contextlib.suppress(OSError):
            copy.rename(destination)
            return True
    return False


def empty_snapshot() -> bytes:
    """Return an empty database as etcd sends it, with its trailer.

    bbolt makes an empty file of two metas, a freelist and an empty leaf (db.go, init). Here the leaf has an empty
    bucket `meta`: etcdutl writes the applied index there, and from 3.6 on makes no bucket for it.
    """
    inline_bucket = IN_BUCKET.pack(0, 0) + PAGE_HEADER.pack(0, _LEAF, 0, 0)
    name = b"meta"
    root = _ELEMENT.pack(1, _ELEMENT.size, len(name), len(inline_bucket)) + name + inline_bucket
    pages = (
        _meta(0),
        _meta(1),
        PAGE_HEADER.pack(_FREELIST_PAGE, _FREELIST, 0, 0),
        PAGE_HEADER.pack(_ROOT_PAGE, _LEAF, 1, 0) + root,
    )
    database = b"".join(page.ljust(_PAGE_BYTES, b"\0") for page in pages)
    return database + hashlib.sha256(database).digest()


def _meta(number: int) -> bytes:
    head = _META_HEAD.pack(MAGIC, VERSION, _PAGE_BYTES, 0, _ROOT_PAGE, 0, _FREELIST_PAGE, _PAGE_COUNT, number)
    return PAGE_HEADER.pack(number, _META, 0, 0) + head + struct.pack("<Q", fnv1a(head))


def _list_new_members(order: RestoreOrder, database: Path) -> None:
    """Let a database list the members of the new cluster and no others, as a restore by etcdutl does
    (v3_snapshot.go)."""
    from etcd_dr.boltdb.extending import extend_database  # noqa: PLC0415 - numpy is heavy, and only 3.4 needs this
    from etcd_dr.boltdb.records import NewRecords  # noqa: PLC0415 - the same
    from etcd_dr.domain.recovery.new_cluster import expected_ids  # noqa: PLC0415 - the same

    _, ids = expected_ids(order.initial_cluster, order.token)
    members = {
        id_text(ids[name]).encode(): json.dumps({"id": ids[name], "peerURLs": sorted(urls), "name": name}).encode()
        for name, urls in order.initial_cluster.items()
    }
    with translated(order.data_dir.parent, next_step=_FREE_SPACE), NewRecords(database.parent) as no_changes:
        extend_database(database, no_changes, buckets={b"members": members, b"members_removed": {}})
        with database.open("rb") as file:
            os.fsync(file.fileno())


def _run(tool: EtcdProgram, order: RestoreOrder, *, into: Path, cancellation: Cancellation) -> None:
    done = run_program(
        restore_command(tool, order, data_dir=into),
        cancellation=cancellation,
        environ=plain_environment(os.environ),
        joins_errors=True,
    )
    if done.status != 0 or not (into / DATABASE).is_file():
        raise explain(done, order=order, tool=tool, place=str(order.data_dir.parent))


def restore_command(tool: EtcdProgram, order: RestoreOrder, *, data_dir: Path) -> list[str]:
    """Return the program with its arguments. Raises UsageError for names and URLs that etcd would take apart."""
    members = [(name, url) for name, urls in order.initial_cluster.items() for url in urls]
    names = (order.name, *order.initial_cluster)
    urls = (*order.peer_urls, *(url for _, url in members))
    wrong = [name for name in names if not name or "," in name or "=" in name] + [url for url in urls if "," in url]
    if wrong:
        raise UsageError(
            "invalid value for --initial-cluster: member names must not be empty or contain ',' or '=', and URLs "
            "must not contain ','",
            subject=repr(wrong[0][:80]),
        )
    if set(order.initial_cluster.get(order.name, ())) != set(order.peer_urls):
        raise UsageError(
            "the member's peer URLs do not match its entry in --initial-cluster",
            subject=order.name,
            context={"peer_urls": ",".join(order.peer_urls)},
        )
    command = [
        str(tool.path),
        "snapshot",
        "restore",
        str(order.source.absolute()),
        f"--data-dir={data_dir}",
        f"--name={order.name}",
        f"--initial-advertise-peer-urls={','.join(order.peer_urls)}",
        f"--initial-cluster={','.join(f'{name}={url}' for name, url in members)}",
        f"--initial-cluster-token={order.token}",
    ]
    if order.skip_hash_check:
        command.append("--skip-hash-check=true")
    if order.bump_revision:
        command += [f"--bump-revision={order.bump_revision}", "--mark-compacted=true"]
    return command


def explain(done: Completed, *, order: RestoreOrder, tool: EtcdProgram, place: str) -> EtcdDrError:
    """Return the error for a run that failed; `place` is the directory that was written to."""
    output = done.output.decode(errors="replace")
    printed = output.lower()
    tail = output[-_TAIL_CHARACTERS:]
    if any(words in printed for words in _NO_ROOM):
        return LocalStorageFull(
            "not enough disk space for the restored data directory",
            subject=place,
            next_step=_FREE_SPACE,
            context={"output": tail},
        )
    problem = _problem(printed, done.status)
    if problem:
        return SnapshotDamaged(
            f"{tool.name} {tool.version} rejected the snapshot: {problem}",
            subject=str(order.source),
            next_step=hint(
                "Inspect the snapshot file:", ShellCommand(f"etcd-dr snapshot status {shlex.quote(str(order.source))}")
            ),
            context={"output": tail},
        )
    outcome = (
        f"{tool.name} snapshot restore was killed by signal {-done.status}"
        if done.status < 0
        else f"{tool.name} snapshot restore exited with status {done.status}"
    )
    lines = [line.strip() for line in output.splitlines() if line.strip()]
    return ToolFailed(
        f"{outcome}: {lines[-1][:300] if lines else 'no output'}",
        subject=f"{tool.path} ({tool.version})",
        next_step="The snapshot was not modified. To see the program's output, run the command again with "
        "--log-level debug.",
        context={"output": tail, "status": done.status},
    )


def _problem(printed: str, status: int) -> str:
    """Return what is wrong with the snapshot, empty where it may be whole."""
    if "snapshot missing hash" in printed:  # v3_snapshot.go, copyAndVerifyDB
        return (
            "snapshot missing hash (no SHA-256 checksum: the file may have been truncated or copied from a data "
            "directory)"
        )
    if "expected sha256" in printed:
        return "SHA-256 checksum mismatch"
    if any(words in printed for words in _BROKEN_FILE) or status in (-signal.SIGBUS, -signal.SIGSEGV):
        return "the database is unreadable"
    return ""


def _check_source(source: Path) -> None:
    if not source.is_file() or not os.access(source, os.R_OK):
        raise FileUnreadable(
            "cannot read the snapshot file",
            subject=str(source),
            next_step=hint("Check the path and its permissions:", ShellCommand(f"ls -l {shlex.quote(str(source))}")),
        )


def _make_way(data_dir: Path, *, unfinished: str) -> None:
    """Remove what earlier calls left unfinished; refuse a directory that is there."""
    if not data_dir.parent.is_dir():
        raise UsageError(
            "the parent of the data directory does not exist or is not a directory",
            subject=str(data_dir.parent),
            next_step=hint(
                "Create the directory first:", ShellCommand(f"mkdir -p {shlex.quote(str(data_dir.parent))}")
            ),
        )
    for remains in data_dir.parent.glob(f"{glob.escape(unfinished)}*"):
        if remains.is_dir():
            shutil.rmtree(remains, ignore_errors=True)
        else:
            remains.unlink(missing_ok=True)
    try:
        data_dir.rmdir()  # an empty one is no data
    except FileNotFoundError:
        return
    except OSError as error:
        raise UsageError(
            "the data directory already exists",
            subject=str(data_dir),
            next_step=hint(
                "Rename the existing directory first:",
                ShellCommand(shlex.join(["mv", str(data_dir), f"{data_dir}.aside"])),
            ),
        ) from error
