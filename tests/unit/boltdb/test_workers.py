"""Worker processes and limits of memory change how long it takes, never what comes out; no worker is left behind."""

from __future__ import annotations

import faulthandler
import json
import mmap
import os
import signal
import struct
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import BinaryIO

import numpy as np
import psutil
import pytest

from etcd_dr import boltdb
from etcd_dr.boltdb import examine, hash_kv, hashes, keyspace, tree, window
from etcd_dr.boltdb.examination import WantedResults, examination
from etcd_dr.boltdb.findings import Findings
from etcd_dr.boltdb.queries import iter_record_hashes
from etcd_dr.boltdb.source import open_source
from etcd_dr.boltdb.worker_pool import TaskQueue, WorkerPool, WorkerProcess, may_fork, worker_environment, worker_pool
from etcd_dr.domain.database import DatabaseStatus, Examination
from etcd_dr.errors import FileUnreadable
from fakes.bolt_file import BoltFile, Shape
from fakes.written_databases import long_history

SHAPE = Shape(page_size=1024, leaf_records=1, branch_children=20)


@pytest.fixture(scope="module")
def database(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("workers") / "file.db"
    path.write_bytes(BoltFile(long_history().buckets(), SHAPE).sealed())
    return path


@pytest.fixture(scope="module")
def alone(database: Path) -> Examination:
    return examine(database, with_hash_kv=True, workers=1)


@contextmanager
def pool_of(path: Path, workers: int) -> Iterator[tuple[Callable[[], DatabaseStatus | None], WorkerPool]]:
    with worker_pool() as pool, open_source(path) as source:
        pool.prepare(source, processes=workers, has_threads=True)  # spawned, and so there at once
        wanted = WantedResults(live_keys=True, hash_kv=True)
        yield lambda: examination(source, pool, options=wanted, findings=Findings()), pool


def test_workers_give_the_same_also_to_a_caller_with_threads_who_watches(database: Path, alone: Examination) -> None:
    """Anything else that runs in this process would be cut off in the middle by a fork."""
    looks: list[None] = []
    with ThreadPoolExecutor(1) as threads:
        shared = threads.submit(
            examine, database, with_hash_kv=True, workers=3, stop=lambda: looks.append(None)
        ).result()
        assert not may_fork()

    assert (shared, alone.is_intact, bool(looks)) == (alone, True, True)
    assert hash_kv(database, revision=3000, compact_revision=2500, workers=2).hash == long_history().hash_kv(3000, 2500)


@pytest.mark.parametrize("bend", ["damaged", "uneven"])
def test_damage_and_odd_trees_are_reported_alike(tmp_path: Path, bend: str) -> None:
    shape = replace(SHAPE, uneven=bend == "uneven")
    file = BoltFile(long_history().buckets(), shape)
    if bend == "damaged":
        leaves = file.leaves(b"key")
        file.page(leaves[100]).flags = 0
        file.page(leaves[600]).count = 3
    path = tmp_path / "file.db"
    path.write_bytes(file.sealed())

    alone, shared = examine(path, with_hash_kv=True, workers=1), examine(path, with_hash_kv=True, workers=2)

    assert alone == shared
    assert alone.is_intact == (bend == "uneven")


def test_work_of_a_worker_that_is_killed_is_done_again(database: Path, alone: Examination) -> None:
    with pool_of(database, 3) as (run, pool):
        pool.workers[0].kill()

        assert run() == alone.status


def test_worker_ended_by_the_disk_is_an_unreadable_file(database: Path) -> None:
    """SIGBUS is how the system says that mapped bytes cannot be had; no number is stated then."""
    with pool_of(database, 2) as (run, pool):
        [worker] = pool.workers
        os.kill(worker.pid, signal.SIGBUS)

        with pytest.raises(FileUnreadable):
            run()


STOPPED = [
    (examine, 1, {}),
    (examine, 3, {}),
    (examine, 2, {"check_trailer": True, "with_hash_kv": True}),
    (hash_kv, 1, {}),
    (hash_kv, 2, {}),
]


@pytest.mark.parametrize(("call", "workers", "options"), STOPPED)
def test_work_ends_where_it_is_stopped(
    database: Path, call: Callable[..., object], workers: int, options: dict[str, bool]
) -> None:
    """What `stop` raises comes out as it is, after no further call, and helpers are gone."""
    calls, others = list[None](), set(psutil.Process().children(recursive=True))

    def stop() -> None:
        calls.append(None)
        if len(calls) == 2:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        call(database, stop=stop, workers=workers, **options)

    assert len(calls) == 2
    assert set(psutil.Process().children(recursive=True)) <= others  # of those before, some may end meanwhile


def test_queue_hands_out_each_number_once() -> None:
    """Two takers on one shared offset get every number between them, and no number twice."""
    fd = os.memfd_create("test")
    twin = os.dup(fd)
    try:
        queues = [iter(TaskQueue(fd)), iter(TaskQueue(twin))]
        TaskQueue(fd).fill(range(7))
        taken = [next(queues[number % 2]) for number in range(7)]

        assert taken == list(range(7))
        assert [list(queue) for queue in queues] == [[], []]
    finally:
        os.close(fd)
        os.close(twin)


PROGRAM = """
import json, sys
from pathlib import Path
from etcd_dr.boltdb.source import open_source
from etcd_dr.boltdb.worker_pool import worker_pool

assert "numpy" not in sys.modules  # loaded now, it would start threads

path, workers, how = Path(sys.argv[1]), int(sys.argv[2]), sys.argv[3]
if how == "grpc":
    sys.modules["grpc"] = None
with worker_pool() as pool:
    with open_source(path) as source:
        pool.prepare(source, processes=workers, has_threads=how == "threads")
        from etcd_dr.boltdb.examination import WantedResults, examination
        from etcd_dr.boltdb.findings import Findings
        status = examination(source, pool, options=WantedResults(live_keys=True, hash_kv=True), findings=Findings())
kinds = ["forked" if worker._program is None else "spawned" for worker in pool.stopped]
pids = [worker.pid for worker in pool.stopped]
print(json.dumps({
    "outcome": [status.status_hash, status.live_key_count, status.hash_kv.hash],
    "kinds": kinds,
    "left": [pid for pid in pids if Path(f"/proc/{pid}").exists()],
}))
"""


@pytest.mark.parametrize(
    ("how", "kind"),
    [("plain", "forked"), pytest.param("threads", "spawned", marks=pytest.mark.slow), ("grpc", "spawned")],
)
def test_workers_are_forked_where_that_is_whole_and_else_spawned(
    database: Path, alone: Examination, how: str, kind: str
) -> None:
    without_limit = {name: value for name, value in worker_environment().items() if name != "OPENBLAS_NUM_THREADS"}

    said = subprocess.check_output([sys.executable, "-c", PROGRAM, database, "3", how], env=without_limit)

    outcome = [alone.status.status_hash, alone.status.live_key_count, alone.status.hash_kv.hash]
    assert json.loads(said) == {"outcome": outcome, "kinds": [kind, kind], "left": []}


def echo(requests: BinaryIO, answers: BinaryIO) -> None:
    for line in requests:
        answers.write(line.upper())
        answers.flush()


def test_fork_serves_until_its_requests_end_and_says_by_its_status_who_else_ended_it() -> None:
    def ended_by_the_disk(*_: object) -> None:
        faulthandler.disable()
        os.kill(os.getpid(), signal.SIGBUS)

    def failing(*_: object) -> None:
        raise RuntimeError("never seen")

    ends = [
        (echo, b"ONE\n", 0),
        (echo, b"", -signal.SIGKILL),
        (ended_by_the_disk, b"", -signal.SIGBUS),
        (failing, b"", 0),
    ]
    for serve, answer, status in ends:
        worker = WorkerProcess.fork(serve)
        if answer:
            worker.requests.write(b"one\n")
            worker.requests.flush()
        elif serve is echo:
            worker.kill()
        assert worker.responses.readline() == answer
        worker.close()
        worker.kill()  # nothing happens, whoever has the number now
        assert (worker.returncode, psutil.pid_exists(worker.pid)) == (status, False)


def answers(path: Path) -> list[object]:
    found = examine(path, with_hash_kv=True, with_usage=True, before_bump=True, check_trailer=True)
    if not found.is_intact:
        return [found]
    with boltdb.open_versions(path, in_place=False) as versions:
        living = [(key, bytes(record)) for key, record in versions.live()]
    assert [(key, bytes(record)) for key, record in boltdb.living_records(path)] == living
    assert list(boltdb.records_with(path, [b"/key/1"])) == [each for each in living[::-1] if b"/key/1" in each[0]]
    later = [digest for *_, digests in iter_record_hashes(path, after=3000, up_to=4000) for digest in digests.tolist()]
    counted = examine(path).status, hash_kv(path, revision=4000, compact_revision=3000)
    return [found, counted, living, later, list(boltdb.placed_records(path, b"meta"))]


POOL = sys.modules[WorkerPool.__module__]  # a function hides its name in the package
COPIED = [(window, "MAX_REGIONS", 0), (tree, "_BRANCH_BATCH_SIZE", 7), (keyspace, "_BYTES_PER_BATCH", 300_000)]
COPIED += [(tree, "_MAX_CACHED_LEAVES", 0), (window, "_MAX_COPIED_FRACTION", float("inf"))]


@pytest.mark.parametrize(
    ("bend", "limits"),
    [
        pytest.param("sound", COPIED, id="pages are copied, a few at a time"),
        pytest.param("sound", [(window, "MAX_REGIONS", 0)], id="a scattered file is mapped completely"),
        pytest.param("damaged", COPIED, id="damage is the same in copies"),
        pytest.param("uneven", COPIED, id="a tree of uneven depth, too"),
        pytest.param(
            "sound",
            [(POOL, "MAX_MEMORY_SPILL_BYTES", 30_000), (hashes, "_MIN_PARALLEL_RECORDS", 0)],
            id="without room it is redone",
        ),
        pytest.param(
            "sound",
            [(POOL, "DISK_SPILL_THRESHOLD_BYTES", 0), (window, "REGION_BYTES", 1 << 17)],
            id="it waits on a disk",
        ),
    ],
)
def test_small_limits_change_no_answer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, bend: str, limits: list[tuple[object, str, int]]
) -> None:
    file = BoltFile(long_history().buckets(), Shape(1024, 2, 20, inline=False, late_leaf=bend == "uneven"))
    if bend == "damaged":  # a leaf, and a reference to another one
        file.page(file.leaves(b"key")[100]).count = 3
        at = file.data.index(struct.pack("<IQ", 17, file.leaves(b"key")[700]))
        struct.pack_into("<IQ", file.data, at, 17, file.leaves(b"key")[5])
    (path := tmp_path / "file.db").write_bytes(file.sealed())
    expected = answers(path)
    for limit in limits:
        monkeypatch.setattr(*limit)

    assert (answers(path), len(expected) == 1) == (expected, bend == "damaged")


def test_little_stays_mapped_of_a_file_that_was_read(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (path := tmp_path / "file.db").write_bytes(bytes(32 << 20))
    monkeypatch.setattr(window, "MAX_REGIONS", 2)
    with open_source(path) as source:
        moved = window.Window(source)
        for offset in range(0, source.size, 1 << 16):
            assert (moved.move_to(np.array([offset]), np.array([1])), source.view[offset]) == (None, 0)
        [mapped] = (each.rss for each in psutil.Process().memory_maps() if each.path == str(path))
        os.truncate(path, 16 << 20)
        with pytest.raises(FileUnreadable):
            moved.move_to(np.arange(8) << 22, np.ones(8, dtype=np.int64))

    assert mapped <= 3 * window.REGION_BYTES


SCATTERED_OFFSETS = np.arange(16) << 21
SCATTERED_SIZES = np.full(16, 1 << 17)


@pytest.fixture
def scattered_window(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[window.Window]:
    """Yield a window on a cached file, after enough copying for the file to count as scattered."""
    path = tmp_path / "file.db"
    path.write_bytes(bytes(32 << 20))
    monkeypatch.setattr(window, "_count_major_faults", lambda: 0)
    monkeypatch.setattr(window, "_MADV_POPULATE_READ", mmap.MADV_NORMAL)  # Every kernel supports this advice.
    with open_source(path) as source:
        file_window = window.Window(source)
        assert file_window.move_to(SCATTERED_OFFSETS, SCATTERED_SIZES) is not None
        yield file_window


def test_scattered_pages_are_read_in_place_only_while_cached(
    scattered_window: window.Window, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert scattered_window.move_to(SCATTERED_OFFSETS, SCATTERED_SIZES) is None

    monkeypatch.setattr(window, "_count_major_faults", lambda: 1000)

    assert scattered_window.move_to(SCATTERED_OFFSETS, SCATTERED_SIZES) is not None


def test_scattered_pages_are_copied_if_the_kernel_cannot_map_them_in_advance(
    scattered_window: window.Window, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(window, "_MADV_POPULATE_READ", -1)

    assert scattered_window.move_to(SCATTERED_OFFSETS, SCATTERED_SIZES) is not None


def test_truncation_of_a_fully_mapped_file_is_reported(scattered_window: window.Window, tmp_path: Path) -> None:
    assert scattered_window.move_to(SCATTERED_OFFSETS, SCATTERED_SIZES) is None

    os.truncate(tmp_path / "file.db", 16 << 20)

    with pytest.raises(FileUnreadable):
        scattered_window.move_to(SCATTERED_OFFSETS, SCATTERED_SIZES)
