"""Compares the search for an intact state of a torn database with the verification of the same file.

A real member writes the database, and is killed after one more write. The last leaf of that transaction is then zeroed.
Each round runs these commands, each in a new process:

- verify: `etcd-dr snapshot status` on the intact file.
- verify in the same program: the same check after the imports of a recovery, which `snapshot status` does not load.
- assess intact: compares the intact file with the WAL, which must not need a replay. The file is hard-linked.
- search: finds the previous transaction, reads the WAL and compares the two. The file is hard-linked instead of copied,
  and the run ends where etcd would be started.
- search and replay: also copies the file, lets etcdutl and etcd replay the WAL, and verifies the result.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_wal_replay.py [--rounds 5] [--smallest]
"""

from __future__ import annotations

import argparse
import mmap
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import grpc

from bench.etcd_files import BENCH_DIRECTORY, SMALLEST, Dataset, fill, running_etcd
from bench.private_memory import PrivateMemory
from bench.programs import PROGRAM, precompile
from bench.rounds import alternate, format_ratio, format_spread
from etcd_dr.domain.protobuf import encode_field
from real.peers.local_cluster import preferred_etcd_binaries

DATASET = Dataset("1.1M-1KB", 1_100_000, 1024)
SINGLE_PUTS = 30_000
"""Half a WAL file of small entries, which take longer to read than the large transactions of `fill`."""
LAST_KEY = "/the-last-write"
PAGE_BYTES = 4096

_BUILD_SCRIPT = """
import os, sys, tempfile
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from etcd_dr import boltdb
from etcd_dr.domain.wal_replay.result import BaseState
from etcd_dr.workflows.wal_replay.local_files import copy_database, read_local_log
from etcd_dr.workflows.wal_replay.member_state import MemberFileAccess, OtherEvidence, build_member_state
from fakes.context import fake_context

member, tools, mode = Path(sys.argv[1]), Path(sys.argv[2]), sys.argv[3]
if mode == "verify":
    sys.exit(not boltdb.examine(member / "snap/db").is_intact)
context = fake_context()
log = read_local_log(member / "wal")
files = MemberFileAccess(lambda path: copy_database(member / "snap/db", context, path), log.file_names, log.read_wal)
if mode in ("search", "intact"):
    files = replace(files, copy_database=lambda path: os.link(member / "snap/db", path))
    replayer = SimpleNamespace(replay=lambda *_, **__: sys.exit(mode == "intact"))
else:
    from etcd_dr.adapters.etcd_programs import InstalledPrograms
    from etcd_dr.adapters.log_replayer import EtcdLogReplayer
    from etcd_dr.adapters.restorer import EtcdutlRestorer
    programs = InstalledPrograms([tools], search_path="")
    replayer = EtcdLogReplayer(programs, EtcdutlRestorer(programs))
with tempfile.TemporaryDirectory(dir=member.parent) as directory:
    dependencies = SimpleNamespace(context=context, replayer=replayer)
    replay = build_member_state(files, OtherEvidence(), directory=Path(directory), dependencies=dependencies).replay
expected = (BaseState.DATABASE, 0) if mode == "intact" else (BaseState.PREVIOUS_TRANSACTION, 1)
assert mode != "search" and (replay.base, replay.added_revisions) == expected, replay
"""


def put_singly(channel: grpc.Channel, count: int) -> None:
    put = channel.unary_unary("/etcdserverpb.KV/Put")
    requests = (encode_field(1, b"/single/%d" % number) + encode_field(2, os.urandom(1024)) for number in range(count))
    with ThreadPoolExecutor(16) as pool:
        list(pool.map(put, requests))


def write_member(dataset: Dataset, tools: Path, directory: Path) -> Path:
    """Return the `member` directory of a stopped etcd whose last transaction has one write."""
    member = directory / "member"
    with running_etcd(tools, directory) as endpoint:
        with grpc.insecure_channel(endpoint, options=[("grpc.max_send_message_length", -1)]) as channel:
            fill(channel, dataset)
            put_singly(channel, min(SINGLE_PUTS, dataset.key_count))
        for key in ("/the-write-before", LAST_KEY):
            time.sleep(2)  # etcd commits every 100 ms.
            put = [tools / "etcdctl", f"--endpoints={endpoint}", "put", key, "x"]
            subprocess.run(put, check=True, capture_output=True)
        time.sleep(2)
        subprocess.run(["cp", "-a", directory / "data/member", member], check=True)
    subprocess.run(["rm", "-r", directory / "data"], check=True)
    return member


def run(command: Sequence[str | Path], database: Path, patches: dict[int, bytes]) -> tuple[float, int]:
    """Write the patches to the database, and return the command's duration and peak private memory."""
    with database.open("r+b") as file:
        for offset, content in patches.items():
            os.pwrite(file.fileno(), content, offset)
    started = time.perf_counter()
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process, PrivateMemory(process.pid) as memory:
        status = process.wait()
    assert status == 0, command
    return time.perf_counter() - started, memory.peak_bytes


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--smallest", action="store_true", help="run one round with a small database as a smoke test")
    options = parser.parse_args()
    tools = preferred_etcd_binaries(os.environ).etcd.parent
    precompile()
    BENCH_DIRECTORY.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(dir=BENCH_DIRECTORY) as directory:
        member = write_member(SMALLEST if options.smallest else DATASET, tools, Path(directory))
        database = member / "snap/db"
        with database.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
            leaf = content.find(LAST_KEY.encode()) // PAGE_BYTES * PAGE_BYTES
            intact = {0: content[: 2 * PAGE_BYTES], leaf: content[leaf : leaf + PAGE_BYTES]}
        torn = intact | {leaf: bytes(PAGE_BYTES)}
        build = [sys.executable, "-c", _BUILD_SCRIPT, member, tools]
        contenders = {
            "verify": partial(run, [PROGRAM, "snapshot", "status", database], database, intact),
            "verify in the same program": partial(run, [*build, "verify"], database, intact),
            "assess intact": partial(run, [*build, "intact"], database, intact),
            "search": partial(run, [*build, "search"], database, torn),
            "search and replay": partial(run, [*build, "replay"], database, torn),
        }
        runs = alternate(contenders, rounds=1 if options.smallest else options.rounds)
        print(f"database: {database.stat().st_size / 1e6:,.0f} MB")
    baseline = [seconds for seconds, _ in runs["verify"]]
    for name, results in runs.items():
        seconds = [seconds for seconds, _ in results]
        peak_mb = max(peak for _, peak in results) / 1e6
        print(f"{name:<26} {format_spread(seconds)} s  ratio {format_ratio(seconds, baseline)}  {peak_mb:,.0f} MB")
    return 0


if __name__ == "__main__":
    sys.exit(main())
