"""Tests that worker processes and memory limits do not affect results, and that no worker process leaks."""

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
from pathlib import Path
from typing import BinaryIO
from unittest.mock import Mock

import numpy as np
import psutil
import pytest

from etcd_dr import boltdb, linux
from etcd_dr.boltdb import examine, hash_kv, hashes, keyspace, tree, window
from etcd_dr.boltdb.examination import WantedResults, examination
from etcd_dr.boltdb.findings import Findings
from etcd_dr.boltdb.queries import iter_record_hashes
from etcd_dr.boltdb.source import open_source
from etcd_dr.boltdb.worker_pool import TaskQueue, WorkerPool, WorkerProcess, worker_environment, worker_pool
from etcd_dr.domain.database import DatabaseStatus, Examination
from etcd_dr.errors import FileUnreadable
from etcd_dr.forking import may_fork
from fakes.bolt_file import BoltFile, Shape
from fakes.sample_databases import long_history

SHAPE = Shape(page_size=1024, leaf_records=1, branch_children=20)


@pytest.fixture(scope="module")
def database(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("workers") / "file.db"
    path.write_bytes(BoltFile(long_history().buckets(), SHAPE).snapshot_bytes())
    return path


@pytest.fixture(scope="module")
def serial_result(database: Path) -> Examination:
    return examine(database, with_hash_kv=True, workers=1)


@contextmanager
def start_pool(path: Path, workers: int) -> Iterator[tuple[Callable[[], DatabaseStatus | None], WorkerPool]]:
    with worker_pool() as pool, open_source(path) as source:
        pool.prepare(source, processes=workers, has_threads=True)  # This spawns the workers immediately.
        options = WantedResults(live_keys=True, hash_kv=True)
        yield lambda: examination(source, pool, options=options, findings=Findings()), pool


def test_workers_give_the_same_result_in_a_multithreaded_process(database: Path, serial_result: Examination) -> None:
    """Forking is unsafe here, because the child would inherit the half-finished state of other threads."""
    stop = Mock(return_value=None)

    with ThreadPoolExecutor(1) as threads:
        parallel_result = threads.submit(examine, database, with_hash_kv=True, workers=3, stop=stop).result()
        assert not may_fork()

    assert parallel_result == serial_result
    assert serial_result.is_intact
    stop.assert_called()
    assert hash_kv(database, revision=3000, compact_revision=2500, workers=2).hash == long_history().hash_kv(3000, 2500)


def write_snapshot(directory: Path, file: BoltFile) -> Path:
    path = directory / "file.db"
    path.write_bytes(file.snapshot_bytes())
    return path


def test_workers_report_the_same_damage(tmp_path: Path) -> None:
    file = BoltFile(long_history().buckets(), SHAPE)
    leaves = file.leaves(b"key")
    file.page(leaves[100]).flags = 0
    file.page(leaves[600]).count = 3
    path = write_snapshot(tmp_path, file)

    result = examine(path, with_hash_kv=True, workers=2)

    assert result == examine(path, with_hash_kv=True, workers=1)
    assert not result.is_intact


def test_workers_give_the_same_result_for_a_tree_of_uneven_depth(tmp_path: Path) -> None:
    shape = Shape(page_size=1024, leaf_records=1, branch_children=20, shallow_first_leaf=True)
    path = write_snapshot(tmp_path, BoltFile(long_history().buckets(), shape))

    result = examine(path, with_hash_kv=True, workers=2)

    assert result == examine(path, with_hash_kv=True, workers=1)
    assert result.is_intact


def test_retries_the_tasks_of_a_killed_worker(database: Path, serial_result: Examination) -> None:
    with start_pool(database, 3) as (run, pool):
        pool.workers[0].kill()

        assert run() == serial_result.status


def test_sigbus_in_a_worker_is_reported_as_an_unreadable_file(database: Path) -> None:
    """The kernel sends SIGBUS if it cannot read a page of a mapped file."""
    with start_pool(database, 2) as (run, pool):
        [worker] = pool.workers
        os.kill(worker.pid, signal.SIGBUS)

        with pytest.raises(FileUnreadable):
            run()


CANCELABLE_CALLS = [
    (examine, 1, {}),
    (examine, 3, {}),
    (examine, 2, {"check_trailer": True, "with_hash_kv": True}),
    (hash_kv, 1, {}),
    (hash_kv, 2, {}),
]


@pytest.mark.parametrize(("call", "workers", "options"), CANCELABLE_CALLS)
def test_exception_from_the_stop_callback_propagates_and_stops_the_workers(
    database: Path, call: Callable[..., object], workers: int, options: dict[str, bool]
) -> None:
    calls = list[None]()
    children_before = set(psutil.Process().children(recursive=True))

    def stop() -> None:
        calls.append(None)
        if len(calls) == 2:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        call(database, stop=stop, workers=workers, **options)

    assert len(calls) == 2
    assert set(psutil.Process().children(recursive=True)) <= children_before  # Older children may have exited.


def test_queue_returns_each_task_once() -> None:
    """The two consumers share one file offset."""
    fd = linux.memfd_create("test")
    duplicate_fd = os.dup(fd)
    try:
        queues = [iter(TaskQueue(fd)), iter(TaskQueue(duplicate_fd))]
        TaskQueue(fd).fill(range(7))
        taken = [next(queues[number % 2]) for number in range(7)]

        assert taken == list(range(7))
        assert [list(queue) for queue in queues] == [[], []]
    finally:
        os.close(fd)
        os.close(duplicate_fd)


PROGRAM = """
import json, sys
from pathlib import Path
from etcd_dr.boltdb.source import open_source
from etcd_dr.boltdb.worker_pool import worker_pool

assert "numpy" not in sys.modules  # Importing numpy this early would start threads.

path = Path(sys.argv[1])
if "--with-grpc" in sys.argv:
    sys.modules["grpc"] = None
if "--as-cli" in sys.argv:
    from etcd_dr.cli.process import wake_main_thread_on_signals
    wake_main_thread_on_signals()
if "--other-thread" in sys.argv:
    import signal, threading
    threading.Thread(target=signal.pause, daemon=True).start()
with worker_pool() as pool:
    with open_source(path) as source:
        pool.prepare(source, processes=3, has_threads="--with-threads" in sys.argv)
        from etcd_dr.boltdb.examination import WantedResults, examination
        from etcd_dr.boltdb.findings import Findings
        status = examination(source, pool, options=WantedResults(live_keys=True, hash_kv=True), findings=Findings())
kinds = ["forked" if worker._program is None else "spawned" for worker in pool.stopped]
pids = [worker.pid for worker in pool.stopped]
print(json.dumps({
    "outcome": [status.status_hash, status.live_key_count, status.hash_kv.hash],
    "kinds": kinds,
    "leaked_pids": [pid for pid in pids if Path(f"/proc/{pid}").exists()],
}))
"""


@pytest.mark.parametrize(
    ("flags", "kind"),
    [
        pytest.param([], "forked", id="single thread"),
        pytest.param(["--as-cli"], "forked", id="the CLI's signal thread"),
        pytest.param(
            ["--as-cli", "--other-thread"],
            "spawned",
            marks=pytest.mark.suite("integration"),
            id="another running thread",
        ),
        pytest.param(["--with-threads"], "spawned", marks=pytest.mark.suite("integration"), id="multiple threads"),
        pytest.param(["--with-grpc"], "spawned", id="grpc is imported"),
    ],
)
def test_workers_are_forked_if_safe_and_spawned_otherwise(
    database: Path, serial_result: Examination, flags: list[str], kind: str
) -> None:
    environment = {name: value for name, value in worker_environment().items() if name != "OPENBLAS_NUM_THREADS"}

    report = json.loads(subprocess.check_output([sys.executable, "-c", PROGRAM, database, *flags], env=environment))

    status = serial_result.status
    assert report["outcome"] == [status.status_hash, status.live_key_count, status.hash_kv.hash]
    assert report["kinds"] == [kind, kind]
    assert report["leaked_pids"] == []


def echo_uppercase(requests: BinaryIO, responses: BinaryIO) -> None:
    for line in requests:
        responses.write(line.upper())
        responses.flush()


def assert_closes_with_status(worker: WorkerProcess, returncode: int) -> None:
    worker.close()
    worker.kill()  # This must have no effect, because another process may have the PID now.
    assert worker.returncode == returncode
    assert not psutil.pid_exists(worker.pid)


def test_forked_worker_serves_requests_until_it_is_closed() -> None:
    worker = WorkerProcess.fork(echo_uppercase)

    worker.requests.write(b"one\n")
    worker.requests.flush()

    assert worker.responses.readline() == b"ONE\n"
    assert_closes_with_status(worker, 0)


def test_forked_worker_reports_that_it_was_killed() -> None:
    worker = WorkerProcess.fork(echo_uppercase)

    worker.kill()

    assert worker.responses.readline() == b""
    assert_closes_with_status(worker, -signal.SIGKILL)


def test_forked_worker_reports_sigbus() -> None:
    def raise_sigbus(*_: object) -> None:
        faulthandler.disable()
        os.kill(os.getpid(), signal.SIGBUS)

    worker = WorkerProcess.fork(raise_sigbus)

    assert worker.responses.readline() == b""
    assert_closes_with_status(worker, -signal.SIGBUS)


def test_forked_worker_exits_without_a_response_after_an_exception() -> None:
    worker = WorkerProcess.fork(Mock(side_effect=RuntimeError))

    assert worker.responses.readline() == b""
    assert_closes_with_status(worker, 0)


def examine_fully(path: Path) -> Examination:
    return examine(path, with_hash_kv=True, with_usage=True, before_bump=True, check_trailer=True)


def run_all_queries(path: Path) -> dict[str, object]:
    """Return the result of each kind of query on an intact file, and check that the listings agree."""
    result = examine_fully(path)
    assert result.is_intact
    with boltdb.open_versions(path, in_place=False) as versions:
        live = [(key, bytes(record)) for key, record in versions.live()]
    assert [(key, bytes(record)) for key, record in boltdb.living_records(path)] == live
    matching = [(key, record) for key, record in reversed(live) if b"/key/1" in key]
    assert list(boltdb.records_with(path, [b"/key/1"])) == matching
    batches = iter_record_hashes(path, after=3000, up_to=4000)
    return {
        "examination": result,
        "live_records": live,
        "record_hashes": [digest for *_, digests in batches for digest in digests.tolist()],
        "status": examine(path).status,
        "hash_kv": hash_kv(path, revision=4000, compact_revision=3000),
        "meta_records": list(boltdb.placed_records(path, b"meta")),
    }


POOL_MODULE = sys.modules[WorkerPool.__module__]  # In the package, a function of the same name shadows this module.


def large_file(*, has_uneven_depth: bool = False) -> BoltFile:
    shape = Shape(page_size=1024, leaf_records=2, branch_children=20, inline=False, shallow_last_leaf=has_uneven_depth)
    return BoltFile(long_history().buckets(), shape)


def force_copying_in_small_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(window, "MAX_REGIONS", 0)
    monkeypatch.setattr(window, "_MAX_COPIED_FRACTION", float("inf"))
    monkeypatch.setattr(tree, "_BRANCH_BATCH_SIZE", 7)
    monkeypatch.setattr(tree, "_MAX_CACHED_LEAVES", 0)
    monkeypatch.setattr(keyspace, "_BYTES_PER_BATCH", 300_000)


@pytest.mark.parametrize("has_uneven_depth", [False, True], ids=["balanced tree", "uneven tree"])
def test_copying_pages_gives_the_same_results(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_uneven_depth: bool
) -> None:
    path = write_snapshot(tmp_path, large_file(has_uneven_depth=has_uneven_depth))
    expected = run_all_queries(path)

    force_copying_in_small_batches(monkeypatch)

    assert run_all_queries(path) == expected


def test_copying_pages_reports_the_same_damage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = large_file()
    leaves = file.leaves(b"key")
    file.page(leaves[100]).count = 3
    # Redirect the branch element of one leaf to another leaf. 17 is the size of its key.
    element_offset = file.data.index(struct.pack("<IQ", 17, leaves[700]))
    struct.pack_into("<IQ", file.data, element_offset, 17, leaves[5])
    path = write_snapshot(tmp_path, file)
    expected = examine_fully(path)

    force_copying_in_small_batches(monkeypatch)

    assert examine_fully(path) == expected
    assert not expected.is_intact


def test_mapping_a_scattered_file_completely_gives_the_same_results(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = write_snapshot(tmp_path, large_file())
    expected = run_all_queries(path)

    monkeypatch.setattr(window, "MAX_REGIONS", 0)

    assert run_all_queries(path) == expected


def test_recomputing_after_the_spill_limit_gives_the_same_results(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = write_snapshot(tmp_path, large_file())
    expected = run_all_queries(path)

    monkeypatch.setattr(POOL_MODULE, "MAX_MEMORY_SPILL_BYTES", 30_000)
    monkeypatch.setattr(hashes, "_MIN_PARALLEL_RECORDS", 0)

    assert run_all_queries(path) == expected


def test_spilling_to_disk_gives_the_same_results(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = write_snapshot(tmp_path, large_file())
    expected = run_all_queries(path)

    monkeypatch.setattr(POOL_MODULE, "DISK_SPILL_THRESHOLD_BYTES", 0)
    monkeypatch.setattr(window, "REGION_BYTES", 1 << 17)

    assert run_all_queries(path) == expected


def test_window_limits_resident_memory_and_detects_truncation(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "file.db"
    path.write_bytes(bytes(32 << 20))
    monkeypatch.setattr(window, "MAX_REGIONS", 2)
    with open_source(path) as source:
        file_window = window.Window(source)
        for offset in range(0, source.size, 1 << 16):
            assert file_window.move_to(np.array([offset]), np.array([1])) is None
            assert source.view[offset] == 0
        [mapped] = (mapping.rss for mapping in psutil.Process().memory_maps() if mapping.path == str(path))
        os.truncate(path, 16 << 20)
        with pytest.raises(FileUnreadable):
            file_window.move_to(np.arange(8) << 22, np.ones(8, dtype=np.int64))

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
