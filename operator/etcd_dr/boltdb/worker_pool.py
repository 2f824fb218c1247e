"""Worker processes that share the work on one large file, how they are started, and the files that they share.

- All look at the same open file. The queue is a file that they read through one shared offset: the kernel hands each
  number out once.
- A worker may be late or die; what it took and did not answer is done again by the caller. Results never depend on it.
  Only a worker ended by SIGBUS says something of its own: the disk could not give the file's bytes.
- A fork is cheapest: it begins where the caller stands, with everything loaded and walked. But only the thread that
  forks goes on in the child, and locks that others held stay locked for ever: gRPC's above all
  (grpc/doc/fork_support.md). So the caller must have exactly one thread, native ones counted, and no gRPC loaded.
- Everywhere else a fresh interpreter is spawned at once, so that it loads numpy while the caller does. It finds this
  package where this process found it, and nothing in the current directory (`-P`): a database may be examined in a
  directory that another user fills.
- Either way a worker is ended by SIGKILL or by the end of its input, and is waited for.
- What is kept of each record of a large file goes to a disk, into files without a name: nothing is left behind. Where
  none can be made, memory stands in up to a limit.
- It imports nothing heavy.
"""

from __future__ import annotations

import json
import os
import signal
import struct
import subprocess
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple, cast

import etcd_dr
from etcd_dr.boltdb.source import OpenedSource, not_read_whole
from etcd_dr.linux import memfd_create

WORTHWHILE_BYTES = 48 << 20
"""Below this size a forked worker costs more than it brings."""
_WORTHWHILE_BYTES_SPAWNED = 512 << 20
"""The same for a fresh interpreter, which takes a fifth of a processor second to start."""
ON_DISK_FROM_BYTES = 128 << 20
"""A smaller file has too few records to be worth a file on a disk."""
MOST_BYTES_IN_MEMORY = 48 << 20
"""Of all processes together."""
_NUMBER = struct.Struct("<I")
# One thread for numpy's linear algebra, which is not used here: others cost time and forbid a fork.
_ONE_THREAD = {"OPENBLAS_NUM_THREADS": "1", "OMP_NUM_THREADS": "1"}


def may_fork() -> bool:
    """Say whether a fork of this process is whole."""
    if "grpc" in sys.modules:
        return False
    with suppress(OSError):
        return len(list(Path("/proc/self/task").iterdir())) == 1
    return False


def environment() -> dict[str, str]:
    """Return the environment for a spawned worker."""
    found_in = str(Path(etcd_dr.__file__).resolve().parents[1])
    search = os.pathsep.join(filter(None, (found_in, os.environ.get("PYTHONPATH"))))
    return {**os.environ, "PYTHONPATH": search, **_ONE_THREAD}


class Spill(NamedTuple):
    """A file for each process, the caller's first, and how much each may hold; None: as much as its disk."""

    files: Sequence[int]
    most_bytes: int | None


@contextmanager
def spill_for(source: OpenedSource, *, directory: Path | None, processes: int = 1) -> Iterator[Spill]:
    """Lend files for what is kept of a source's records; `directory` None is the system's temporary one."""
    with ExitStack() as stack:
        spill = None
        if source.size >= ON_DISK_FROM_BYTES:
            with suppress(OSError):
                spill = Spill([_unnamed_file(directory, stack) for _ in range(processes)], None)
        yield spill or Spill([_memory_file(stack) for _ in range(processes)], MOST_BYTES_IN_MEMORY // processes)


def _unnamed_file(directory: Path | None, stack: ExitStack) -> int:
    try:
        file = os.open(directory or os.environ.get("TMPDIR") or "/tmp", os.O_TMPFILE | os.O_RDWR, 0o600)  # noqa: S108 - it has no name
    except OSError:  # NFS has no such files
        import tempfile  # noqa: PLC0415 - it takes a hundredth of the time of `snapshot status`

        return stack.enter_context(tempfile.TemporaryFile(dir=directory)).fileno()
    stack.callback(os.close, file)
    return file


def _memory_file(stack: ExitStack) -> int:
    file = memfd_create("etcd-dr")
    stack.callback(os.close, file)
    return file


class WorkerProcess:
    """A process that reads requests and writes answers, line by line."""

    def __init__(
        self, pid: int, requests: BinaryIO, answers: BinaryIO, program: subprocess.Popen[bytes] | None = None
    ) -> None:
        self.pid = pid
        self.requests = requests
        self.answers = answers
        self.returncode: int | None = None
        """How it ended, once it was waited for; negative for a signal."""
        self._program = program

    @classmethod
    def spawned(cls, number: int, files: Sequence[int]) -> WorkerProcess:
        """Start a fresh interpreter."""
        program = subprocess.Popen(
            [sys.executable, "-P", "-m", "etcd_dr.boltdb.sharing", str(number), *map(str, files)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            pass_fds=files,
            env=environment(),
        )
        return cls(program.pid, cast("BinaryIO", program.stdin), cast("BinaryIO", program.stdout), program)

    @classmethod
    def forked(cls, serve: Callable[[BinaryIO, BinaryIO], None]) -> WorkerProcess:
        """Start a copy of this process that serves requests and never comes back."""
        request_out, request_in = os.pipe()
        answer_out, answer_in = os.pipe()
        pid = os.fork()
        if pid == 0:
            try:
                for number in (signal.SIGTERM, signal.SIGHUP):
                    signal.signal(number, signal.SIG_DFL)  # the caller's handlers are for the caller
                os.close(request_in)
                os.close(answer_out)
                serve(os.fdopen(request_out, "rb"), os.fdopen(answer_in, "wb"))
            finally:
                os._exit(0)  # what the caller has buffered or registered is the caller's
        os.close(request_out)
        os.close(answer_in)
        return cls(pid, os.fdopen(request_in, "wb"), os.fdopen(answer_out, "rb"))

    def kill(self) -> None:
        """End it; without effect on one that was waited for."""
        if self.returncode is None:
            os.kill(self.pid, signal.SIGKILL)

    def close(self) -> None:
        """Wait for its end, and close the pipes."""
        with suppress(BrokenPipeError):
            self.requests.close()
        if self.returncode is None:
            if self._program is not None:
                self.returncode = self._program.wait()
            else:
                self.returncode = os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])
        self.answers.close()


class TaskQueue:
    """Numbers that several processes take from, each number once."""

    def __init__(self, fd: int) -> None:
        self._fd = fd

    def fill(self, numbers: Iterable[int]) -> None:
        """Put numbers into the queue; no process may be taking."""
        os.ftruncate(self._fd, 0)
        os.lseek(self._fd, 0, os.SEEK_SET)
        rest = memoryview(b"".join(map(_NUMBER.pack, numbers)))
        while rest:
            rest = rest[os.write(self._fd, rest) :]
        os.lseek(self._fd, 0, os.SEEK_SET)

    def __iter__(self) -> Iterator[int]:
        while len(raw := os.read(self._fd, _NUMBER.size)) == _NUMBER.size:
            yield _NUMBER.unpack(raw)[0]


class WorkerPool:
    """The workers of one run, possibly none; valid inside the `with` of `worker_pool`."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        self._source_name = ""
        self._to_fork = 0
        self.workers: list[WorkerProcess] = []
        self.stopped: list[WorkerProcess] = []
        self.queue = TaskQueue(-1)
        self.marks_file = -1
        self.spill = Spill((), 0)

    @property
    def has_workers(self) -> bool:
        """Say whether any process would share the work."""
        return bool(self.workers) or self._to_fork > 0

    def prepare(
        self, source: OpenedSource, *, processes: int | None, has_threads: bool = False, scratch: Path | None = None
    ) -> None:
        """Spawn the workers that are worth it for this source, or leave them for `fork`.

        `processes` counts the caller; None chooses by size. `has_threads`: the caller is about to start some. `scratch`
        is the directory of `spill`.
        """
        os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")  # without effect when numpy is loaded already
        forks = may_fork() and not has_threads
        count = max(0, min(processes or 1, 16) - 1)
        if processes is None and len(os.sched_getaffinity(0)) > 1:
            count = int(source.size >= (WORTHWHILE_BYTES if forks else _WORTHWHILE_BYTES_SPAWNED))
        # An embedded interpreter has no program to start.
        if source.fd is None or not sys.executable:
            count = 0
        self.spill = self._stack.enter_context(spill_for(source, directory=scratch, processes=1 + count))
        if count == 0 or source.fd is None:
            return
        self._source_name = source.name
        queue = _memory_file(self._stack)
        self.marks_file = _memory_file(self._stack)
        self.queue, files = TaskQueue(queue), [queue, self.marks_file, *self.spill.files]
        if forks:
            self._to_fork = count
        else:
            self.workers += [WorkerProcess.spawned(number, [source.fd, *files]) for number in range(1, count + 1)]

    def fork(self, serve: Callable[[int, BinaryIO, BinaryIO], None]) -> None:
        """Start the workers that were left to be forked: `serve` gets the number of its worker, requests and answers."""
        count = self._to_fork
        self._to_fork = 0
        for number in range(1, count + 1):
            if may_fork():
                self.workers.append(WorkerProcess.forked(partial(serve, number)))

    def send(self, message: dict[str, Any]) -> None:
        """Send a message to every worker."""
        line = json.dumps(message).encode() + b"\n"
        for worker in self.workers:
            with suppress(BrokenPipeError):
                worker.requests.write(line)
                worker.requests.flush()

    def answers(self) -> list[Any]:
        """Wait for one answer of each worker; those that died are removed and have none.

        Raises FileUnreadable where the disk ended one.
        """
        answers = []
        for worker in list(self.workers):
            line = worker.answers.readline()
            if line.endswith(b"\n"):
                answers.append(json.loads(line))
                continue
            self.workers.remove(worker)
            worker.kill()  # without effect on one that ended by itself, which keeps its own status
            worker.close()
            if worker.returncode == -signal.SIGBUS:
                raise not_read_whole(self._source_name)
        return answers

    def stop(self) -> None:
        """End all workers, without waiting for the system to take them apart; safe to call twice."""
        for worker in self.workers:
            worker.kill()  # a worker holds nothing that needs an orderly end
        self.stopped += self.workers
        self.workers.clear()
        self._to_fork = 0

    def close(self) -> None:
        """Stop all and wait until they are gone."""
        self.stop()
        for worker in self.stopped:
            worker.close()


@contextmanager
def worker_pool() -> Iterator[WorkerPool]:
    """Lend a pool without workers yet, and end those that it gets.

    It is to be entered before the source is opened: so that the system takes the workers apart while the caller lets
    go of its own mapping.
    """
    with ExitStack() as stack:
        pool = WorkerPool(stack)
        stack.callback(pool.close)
        yield pool
