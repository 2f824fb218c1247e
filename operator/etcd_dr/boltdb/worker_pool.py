"""Manage the worker processes that help to read a large database, and the files that they share.

- The task queue is a file whose read offset is shared by all processes, so each task is read by exactly one process.
- If a worker dies, the parent runs that worker's tasks itself. However, if the worker was killed by SIGBUS, the
  database file is reported as unreadable.
- Forking is the fastest way to start a worker, because the child inherits the loaded modules and the traversed tree.
- If forking is not possible, a new interpreter is spawned immediately, so that both processes load numpy concurrently.
  The new interpreter imports this package from the same location as the parent. The `-P` option prevents imports from
  the current directory, which another user may control.
- A worker runs until it receives SIGKILL or reaches the end of its input. The parent always reaps its workers.
- For large databases, per-record data is written to unnamed temporary files, which need no cleanup. If these files
  cannot be created, a limited amount of memory is used instead.

This module must not import numpy.
"""

from __future__ import annotations

import json
import os
import signal
import struct
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple, cast

import etcd_dr
from etcd_dr.boltdb.source import OpenedSource, short_read_error
from etcd_dr.forking import may_fork
from etcd_dr.linux import memfd_create

LARGE_FILE_BYTES = 48 << 20
"""The smallest file for which forking a worker saves time."""
_MIN_SPAWN_BYTES = 512 << 20
"""The smallest file for which spawning a worker saves time. A new interpreter needs 0.2 CPU seconds to start."""
DISK_SPILL_THRESHOLD_BYTES = 128 << 20
"""The minimum database size for which temporary per-record data is written to disk.

Smaller databases have so few records that this data is kept in memory.
"""
MAX_MEMORY_SPILL_BYTES = 48 << 20
"""The maximum total size of the temporary files that all processes keep in memory."""
_NUMBER = struct.Struct("<I")
# numpy's linear algebra threads are not needed here. They slow down startup and prevent forking.
_ONE_THREAD = {"OPENBLAS_NUM_THREADS": "1", "OMP_NUM_THREADS": "1"}


def worker_environment() -> dict[str, str]:
    package_root = str(Path(etcd_dr.__file__).resolve().parents[1])
    search_path = os.pathsep.join(filter(None, (package_root, os.environ.get("PYTHONPATH"))))
    return {**os.environ, "PYTHONPATH": search_path, **_ONE_THREAD}


class SpillFiles(NamedTuple):
    """File descriptors for spilling per-record data to disk, with an optional per-file size limit.

    There is one file per process, starting with the parent.
    """

    files: Sequence[int]
    max_bytes: int | None


@contextmanager
def open_spill_files(source: OpenedSource, *, directory: Path | None, processes: int = 1) -> Iterator[SpillFiles]:
    """Open temporary files for per-record data. If `directory` is None, use the system's temporary directory."""
    with ExitStack() as stack:
        spill = None
        if source.size >= DISK_SPILL_THRESHOLD_BYTES:
            with suppress(OSError):
                spill = SpillFiles([_open_unnamed_file(directory, stack) for _ in range(processes)], None)
        yield spill or SpillFiles(
            [_open_memory_file(stack) for _ in range(processes)], MAX_MEMORY_SPILL_BYTES // processes
        )


def _open_unnamed_file(directory: Path | None, stack: ExitStack) -> int:
    parent = directory or os.environ.get("TMPDIR") or "/tmp"  # noqa: S108 - the file has no name
    try:
        file = os.open(parent, os.O_TMPFILE | os.O_RDWR, 0o600)
    except OSError:  # NFS does not support O_TMPFILE.
        return stack.enter_context(tempfile.TemporaryFile(dir=directory)).fileno()
    stack.callback(os.close, file)
    return file


def _open_memory_file(stack: ExitStack) -> int:
    file = memfd_create("etcd-dr")
    stack.callback(os.close, file)
    return file


class WorkerProcess:
    """A child process that exchanges line-based requests and responses over pipes."""

    def __init__(
        self, pid: int, requests: BinaryIO, responses: BinaryIO, program: subprocess.Popen[bytes] | None = None
    ) -> None:
        self.pid = pid
        self.requests = requests
        self.responses = responses
        self.returncode: int | None = None
        """The exit status after the process has been reaped. It is negative if a signal killed the process."""
        self._program = program

    @classmethod
    def spawn(cls, number: int, files: Sequence[int]) -> WorkerProcess:
        program = subprocess.Popen(
            [sys.executable, "-P", "-m", "etcd_dr.boltdb.parallel", str(number), *map(str, files)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            pass_fds=files,
            env=worker_environment(),
        )
        return cls(program.pid, cast("BinaryIO", program.stdin), cast("BinaryIO", program.stdout), program)

    @classmethod
    def fork(cls, serve: Callable[[BinaryIO, BinaryIO], None]) -> WorkerProcess:
        request_read_fd, request_write_fd = os.pipe()
        response_read_fd, response_write_fd = os.pipe()
        pid = os.fork()
        if pid == 0:
            try:
                for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
                    signal.signal(number, signal.SIG_DFL)  # Do not run the parent's signal handlers.
                os.close(request_write_fd)
                os.close(response_read_fd)
                serve(os.fdopen(request_read_fd, "rb"), os.fdopen(response_write_fd, "wb"))
            finally:
                os._exit(0)  # Do not flush the parent's buffers or run its exit handlers.
        os.close(request_read_fd)
        os.close(response_write_fd)
        return cls(pid, os.fdopen(request_write_fd, "wb"), os.fdopen(response_read_fd, "rb"))

    def kill(self) -> None:
        if self.returncode is None:
            os.kill(self.pid, signal.SIGKILL)

    def close(self) -> None:
        with suppress(BrokenPipeError):
            self.requests.close()
        if self.returncode is None:
            if self._program is not None:
                self.returncode = self._program.wait()
            else:
                self.returncode = os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])
        self.responses.close()


class TaskQueue:
    """A queue of task numbers shared between processes. Each number is delivered once."""

    def __init__(self, fd: int) -> None:
        self._fd = fd

    def fill(self, numbers: Iterable[int]) -> None:
        """Replace the contents of the queue. No process may read from it during this call."""
        os.ftruncate(self._fd, 0)
        os.lseek(self._fd, 0, os.SEEK_SET)
        remaining = memoryview(b"".join(map(_NUMBER.pack, numbers)))
        while remaining:
            remaining = remaining[os.write(self._fd, remaining) :]
        os.lseek(self._fd, 0, os.SEEK_SET)

    def __iter__(self) -> Iterator[int]:
        while len(raw := os.read(self._fd, _NUMBER.size)) == _NUMBER.size:
            yield _NUMBER.unpack(raw)[0]


class WorkerPool:
    """The worker processes for one operation. Use only inside `with worker_pool(...)`."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        self._source_name = ""
        self._pending_forks = 0
        self.workers: list[WorkerProcess] = []
        self.stopped: list[WorkerProcess] = []
        self.queue = TaskQueue(-1)
        self.marks_file = -1
        self.spill = SpillFiles((), 0)

    @property
    def has_workers(self) -> bool:
        return bool(self.workers) or self._pending_forks > 0

    def prepare(
        self, source: OpenedSource, *, processes: int | None, has_threads: bool = False, scratch: Path | None = None
    ) -> None:
        """Create the files that the processes share, and decide how to start the workers.

        The workers are either spawned immediately or started later by a call to `fork`. `processes` is the number of
        processes, including the parent. If it is None, the number depends on the file size. Set `has_threads` if the
        caller is about to start threads, which would prevent forking. `scratch` is the directory for temporary files.
        """
        os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")  # This has no effect if numpy is already loaded.
        should_fork = may_fork() and not has_threads
        count = max(0, min(processes or 1, 16) - 1)
        if processes is None and len(os.sched_getaffinity(0)) > 1:
            count = int(source.size >= (LARGE_FILE_BYTES if should_fork else _MIN_SPAWN_BYTES))
        # An embedded interpreter has no executable to spawn.
        if source.fd is None or not sys.executable:
            count = 0
        self.spill = self._stack.enter_context(open_spill_files(source, directory=scratch, processes=1 + count))
        if count == 0 or source.fd is None:
            return
        self._source_name = source.name
        queue = _open_memory_file(self._stack)
        self.marks_file = _open_memory_file(self._stack)
        self.queue = TaskQueue(queue)
        files = [queue, self.marks_file, *self.spill.files]
        if should_fork:
            self._pending_forks = count
        else:
            self.workers += [WorkerProcess.spawn(number, [source.fd, *files]) for number in range(1, count + 1)]

    def fork(self, serve: Callable[[int, BinaryIO, BinaryIO], None]) -> None:
        """Fork any worker processes scheduled by `prepare`.

        Each worker calls `serve` with its worker number, request pipe and response pipe.
        """
        count = self._pending_forks
        self._pending_forks = 0
        for number in range(1, count + 1):
            if may_fork():
                self.workers.append(WorkerProcess.fork(partial(serve, number)))

    def send(self, message: dict[str, Any]) -> None:
        line = json.dumps(message).encode() + b"\n"
        for worker in self.workers:
            with suppress(BrokenPipeError):
                worker.requests.write(line)
                worker.requests.flush()

    def collect_responses(self) -> list[Any]:
        """Wait for one response from each worker, and remove workers that have died.

        Raises FileUnreadable if a worker was killed by SIGBUS.
        """
        responses = []
        for worker in list(self.workers):
            line = worker.responses.readline()
            if line.endswith(b"\n"):
                responses.append(json.loads(line))
                continue
            self.workers.remove(worker)
            worker.kill()  # A worker that has already exited keeps its original status.
            worker.close()
            if worker.returncode == -signal.SIGBUS:
                raise short_read_error(self._source_name)
        return responses

    def stop(self) -> None:
        """Kill all workers without waiting for them to exit. This method is idempotent."""
        for worker in self.workers:
            worker.kill()  # Workers have no state that needs a graceful shutdown.
        self.stopped += self.workers
        self.workers.clear()
        self._pending_forks = 0

    def close(self) -> None:
        self.stop()
        for worker in self.stopped:
            worker.close()


@contextmanager
def worker_pool() -> Iterator[WorkerPool]:
    """Yield an initially empty worker pool, and stop its workers on exit.

    Create the pool before opening the database file, so that the workers can shut down while the parent unmaps the
    file.
    """
    with ExitStack() as stack:
        pool = WorkerPool(stack)
        stack.callback(pool.close)
        yield pool
