"""Lets a real etcd apply the requests of a write-ahead log (WAL) to a copy of a database.

1. etcdutl restores the database as one of two members. The second member does not exist, and all URLs are Unix sockets
   in a private directory. The member therefore reaches nothing and never becomes the leader, so no lease expires.
2. The requests are appended to the new WAL as committed entries, followed by an entry that adds a learner.
3. etcd applies committed entries at startup, even without a leader (etcdserver/raft.go, start).
4. etcd commits in order, so the database is complete once it lists that learner.
"""

from __future__ import annotations

import json
import os
import subprocess
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from etcd_dr.adapters.etcd_programs import choose_program
from etcd_dr.adapters.programs import log_tail, start_child
from etcd_dr.adapters.restorer import empty_snapshot
from etcd_dr.adapters.scratch import SCRATCH_FULL_HINT
from etcd_dr.boltdb.peek import peek
from etcd_dr.boltdb.single_pages import PeekFailed
from etcd_dr.domain.database import MEMBER_DATABASE_PATH, DatabasePeek
from etcd_dr.domain.etcd_version import EtcdVersion, without_etcd_variables
from etcd_dr.domain.protobuf import encode_field
from etcd_dr.domain.write_ahead_log import ENTRY_RECORD, STATE_RECORD, encode_wal_record, iter_wal_records
from etcd_dr.errors import LocalStorageFull, ToolFailed
from etcd_dr.ports.context import Cancellation, raise_if_cancelled
from etcd_dr.ports.programs import EtcdProgram, EtcdPrograms, MemberRestoreRequest, Restorer

_NAME = "replay"
_MEMBERS = {_NAME: ("unix://peer:0",), "absent": ("unix://absent:0",)}
_CLIENT_URL = "unix://client:0"
_LEARNER_ID = 1
_LEARNER = {"id": _LEARNER_ID, "peerURLs": ["unix://finished:0"], "isLearner": True}
_TERM = 1
_CONF_CHANGE_ENTRY = 1
_ADD_LEARNER = 3
_WAL_HEAD_BYTES = 1 << 16
_POLL_INTERVAL_SECONDS = 0.02
_STALL_SECONDS = 120.0
_MIN_LOAD_BYTES_PER_SECOND = 2_000_000
"""The slowest rate at which etcd is expected to load its files. The database does not change during that time."""
_MAX_QUOTA_BYTES = 1 << 33


class EtcdLogReplayer:
    """Implements `LogReplayer`."""

    def __init__(self, programs: EtcdPrograms, restorer: Restorer) -> None:
        self._programs = programs
        self._restorer = restorer

    def version_for(self, server: EtcdVersion | None) -> EtcdVersion:
        return self._choose_etcd(server).version

    def replay(
        self,
        base: Path | None,
        requests: Iterable[bytes],
        *,
        directory: Path,
        server: EtcdVersion | None,
        cancellation: Cancellation,
    ) -> Path:
        program = self._choose_etcd(server)
        directory = directory.absolute()
        directory.mkdir(mode=0o700)
        if base is None:
            base = directory / "empty.db"
            base.write_bytes(empty_snapshot())
        data_dir = directory / "data"
        request = MemberRestoreRequest(base, data_dir, _NAME, _MEMBERS[_NAME], _MEMBERS, _NAME, skip_hash_check=True)
        self._restorer.restore(request, server=program.version, cancellation=cancellation)
        [wal] = (data_dir / "member/wal").glob("*.wal")
        _append_entries(wal, requests)
        database = data_dir / MEMBER_DATABASE_PATH
        _run_etcd(program, data_dir, load_bytes=database.stat().st_size + wal.stat().st_size, cancellation=cancellation)
        wal.unlink()
        return database

    def _choose_etcd(self, server: EtcdVersion | None) -> EtcdProgram:
        programs = self._programs.find("etcd")
        exact = [program for program in programs if program.version == server and program.version.patch]
        return choose_program(exact or programs, server, name="etcd", search_locations=self._programs.search_locations)


def _append_entries(wal: Path, requests: Iterable[bytes]) -> None:
    final_change = encode_field(2, _ADD_LEARNER) + encode_field(3, _LEARNER_ID) + encode_field(4, json.dumps(_LEARNER))
    with wal.open("r+b") as file:
        *_, (_, _, _, offset, checksum) = iter_wal_records(file.read(_WAL_HEAD_BYTES))
        file.seek(offset)
        index = len(_MEMBERS)  # The restore has logged one entry for each member.

        def append(kind: int, data: bytes) -> None:
            nonlocal checksum
            frame, checksum = encode_wal_record(kind, data, checksum=checksum)
            file.write(frame)

        for request in requests:
            index += 1
            append(ENTRY_RECORD, _encode_entry(0, index, request))
        append(ENTRY_RECORD, _encode_entry(_CONF_CHANGE_ENTRY, index + 1, final_change))
        append(STATE_RECORD, encode_field(1, _TERM) + encode_field(3, index + 1))


def _encode_entry(kind: int, index: int, data: bytes) -> bytes:
    return encode_field(1, kind) + encode_field(2, _TERM) + encode_field(3, index) + encode_field(4, data)


def _run_etcd(program: EtcdProgram, data_dir: Path, *, load_bytes: int, cancellation: Cancellation) -> None:
    [peer_url] = _MEMBERS[_NAME]
    command = [
        str(program.path.absolute()),
        f"--name={_NAME}",
        f"--data-dir={data_dir}",
        f"--listen-peer-urls={peer_url}",
        f"--initial-advertise-peer-urls={peer_url}",
        f"--listen-client-urls={_CLIENT_URL}",
        f"--advertise-client-urls={_CLIENT_URL}",
        f"--quota-backend-bytes={max(_MAX_QUOTA_BYTES, 2 * load_bytes)}",
        "--logger=zap",
        "--log-level=warn",
    ]
    if program.version >= EtcdVersion(3, 5, 0):
        command.append("--unsafe-no-fsync")
    # etcd resolves the path of a Unix socket relative to its working directory.
    in_directory = ["/bin/sh", "-c", 'cd -- "$1" && shift && exec "$@"', "sh", str(data_dir.parent), *command]
    log = data_dir.with_name("etcd.log")
    process = start_child(in_directory, log, without_etcd_variables(os.environ))
    try:
        stall_seconds = _STALL_SECONDS + load_bytes / _MIN_LOAD_BYTES_PER_SECOND
        problem = _wait_until_applied(process, data_dir / MEMBER_DATABASE_PATH, stall_seconds, cancellation)
    finally:
        process.kill()
        process.wait()
    if problem:
        raise _replay_error(problem, program, log)


def _wait_until_applied(
    process: subprocess.Popen[bytes], database: Path, stall_seconds: float, cancellation: Cancellation
) -> str:
    """Return an empty string once the database is complete, or else what happened instead."""
    applied_index = None
    deadline = time.monotonic() + stall_seconds
    while time.monotonic() < deadline:
        raise_if_cancelled(cancellation)
        if (state := _read_state(database)) is not None:
            if _LEARNER_ID in state.peer_urls:
                return ""
            if state.consistent_index != applied_index:
                applied_index = state.consistent_index
                deadline = time.monotonic() + stall_seconds
        with suppress(subprocess.TimeoutExpired):
            status = process.wait(_POLL_INTERVAL_SECONDS)
            return f"was killed by signal {-status}" if status < 0 else f"exited with status {status}"
    return f"made no progress for {stall_seconds:.0f} s"


def _read_state(database: Path) -> DatabasePeek | None:
    with database.open("rb") as file, suppress(PeekFailed):
        return peek(lambda offset, count: os.pread(file.fileno(), count, offset), is_in_use=True)
    return None


def _replay_error(problem: str, program: EtcdProgram, log: Path) -> Exception:
    lines = log_tail(log, lines=200).splitlines()
    if any("no space left on device" in line or "disk quota exceeded" in line for line in lines):
        return LocalStorageFull(
            "not enough disk space to replay the WAL", subject=str(log.parent.parent), next_step=SCRATCH_FULL_HINT
        )
    causes = (line for line in lines if line.startswith("panic:") or '"level":"fatal"' in line)
    cause = next(causes, lines[-1] if lines else "no output")
    return ToolFailed(
        f"etcd {program.version} {problem} while it replayed the WAL: {cause[:300]}",
        subject=str(program.path),
        next_step="The member's files were not modified. Check that this machine has enough free memory.",
        context={"output": "\n".join(lines[-20:])},
    )
