"""Every benchmark still runs to its end and prints the figures that it promises, at its smallest size.

- How large a figure is, is never asked: `make bench` tells, on a machine that has nothing else to do.
- A new `bench_*.py` knows `--smallest`, which takes seconds, and has its rows in `PROMISED`.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

HERE = Path(__file__).resolve().parent
SCRIPTS = sorted(path.stem for path in HERE.glob("bench_*.py"))

# `#` is a figure, `…` stands for words that differ from machine to machine; how wide a column is does not matter.
PROMISED = {
    "bench_boltdb": """
        | smallest, # MB | etcd-dr snapshot status -o json | # | # | # | # | # | # | # |
        | smallest, # MB | etcdutl … | # | # | # | # | # | # | # |
        | smallest, # MB | etcd-dr snapshot status | # | # | # | # | # | # | # |
        | smallest, # MB | etcdutl …, table | # | # | # | # | # | # | # |
        | smallest, # MB | etcd-dr snapshot status --full -o json | # | # | # | # | # | # | # |
        | smallest, # MB | ours: examine | # | # | # | # | # | # | # |
        | smallest, # MB | ours: one process | # | # | # | # | # | # | # |
        | smallest, # MB | ours: hash_kv | # | # | # | # | # | # | # |
        smallest, # MB: ratio #, # MB private: …
        """,
    "bench_catalog": """
        | rclone lsl | # | # | # | # |
        | list, from the records | # | # | # | # |
        | list | # | # | # | # |
        | operator | # | # | # | # |
        """,
    "bench_comparing": """
        # MB, # changes
        examining # s
        comparing # s
        remembering # ms for a thousand changes
        """,
    "bench_copy": """
        | directory to directory | # | # | # | # | # + # = # | # | # |
        | S3 to S3 | # | # | # | # | # + # = # | # | # |
        """,
    "bench_fleet": """
        health rounds # of # due
        duration median # s, p99 # s, max # s
        between two median # s, p99 # s, max # s
        snapshots # committed, # slots missed
        after their slot median # s, p99 # s, max # s
        operator #% of one processor, # MB private, # threads
        all etcds #% of one processor
        scrapes median # s, p99 # s, max # s, # kB
        errors 0 []
        stopped cleanly True
        """,
    "bench_health": """
        | rules alone | # | # | # |
        | rules with history (# rounds) | # | # | # |
        | over fakes | # | # | # |
        | etcd …, mTLS | # | # | # |
        | etcd …, mTLS, with peer ports | # | # | # |
        | etcd …, mTLS, one stands still | # | # | # |
        """,
    "bench_keys": """
        | history | # | # | # | # | # | # | # |
        | snapshot | # | # | # | # | # | # | # |
        """,
    "bench_kubeadm": """
        | # | etcd was verified |
        | # | a new pod ran |
        | # | everything was ready |
        | a new pod | # | # | # | # |
        """,
    "bench_leases": """
        round of 2 held leases: median # ms, slowest # ms, processor time # ms
        take-over of 2 leases after a death: # s
        """,
    "bench_members": """
        # keys, # MB
        | nothing | # | # | # | # | # |
        | etcdctl snapshot save | # | # | # | # | # |
        | etcdctl endpoint hashkv | # | # | # | # | # |
        | etcd-dr snapshot save, no HashKV | # | # | # | # | # |
        | etcd-dr snapshot save | # | # | # | # | # |
        a health round and a count of the keys: # ms of the members' CPU
        """,
    "bench_memory": """
        | tiny, # MB | status | # | # | # | met |
        | tiny, # MB | save | # | # | # | met |
        | tiny, # MB | verify | # | # | # | met |
        """,
    "bench_moments": """
        | the snapshot alone | # | # | # | # |
        | the moment # changes later | # | # | # | # |
        Ratio: #; target #. Memory target: # MB.
        """,
    "bench_objects": """
        | -A -o json | # | # | # |
        | etcd-dr objects list, # MB | # | # | # | # |
        | restore, start, count keys | # | # | # | |
        # s, # MB private: …
        """,
    "bench_objects_restore": """
        | etcd-dr objects restore, # objects | # | # |
        | kubectl create of the same | # | # |
        | etcd-dr objects restore, # ConfigMaps | # | # |
        | kubectl create -f of the same | # | # |
        # s: …
        # of kubectl: …
        """,
    "bench_pods": """
        | hand | # | # | # |
        | job | # | # | # |
        | exec | # | # | # |
        """,
    "bench_recording": """
        # changes a second, 10 in a transaction: in the store # s after the last one
        recording a thousand changes: # ms of processor time
        etcd for a thousand changes: # ms of processor time alone, # ms while it is watched
        """,
    "bench_recovery": """
        | # preflight | # |
        | # fetch-snapshot | # |
        | # build-data | # |
        | # start-etcd | # |
        | # await-cluster | # |
        | # verify-cluster | # |
        | **whole, to the verified cluster** | **#** |
        | minimum: download # + restore # + start of one # | # |
        | the same with three members started at once: # | # |
        Ratio: # (# with three started at once); target #.
        """,
    "bench_save": """
        | smallest | # | # | # | # | # | # + # + # = # | # | # | # |
        """,
    "bench_signatures": """
        | snapshot list (2) | # ms | # ms of CPU |
        | the same, trusting a signer | # ms | # ms of CPU |
        Ratio: #; target #.
        | one signature | # ms |
        | its check | # ms |
        """,
    "bench_startup": """
        | python -c pass | # | # | # | # |
        | etcdctl version | # | # | # | # |
        | rclone version | # | # | # | # |
        | etcd-dr --help | # | # | # | # |
        | etcd-dr snapshot --help | # | # | # | # |
        | etcd-dr version | # | # | # | # |
        | etcd-dr snapshot list (2, directory) | # | # | # | # |
        | etcd-dr snapshot list (2, S3) | # | # | # | # |
        """,
    "bench_talos": """
        bare # MB/s # of bare # s of CPU
        stream # MB/s # of bare # s of CPU
        save: receiving # MB/s # of bare # s of CPU for the whole command
        """,
    "bench_talos_recovery": """
        | talos-wipe | # | # |
        | talos-bootstrap | # | # |
        | talos-await-members | # | # |
        | **whole** | **#** | **#** |
        By hand: # s. Ratio: #, and # beside etcd.
        """,
    "bench_upgrade_check": """
        a log of # MB
        | ours, with a new connection | # | # | # |
        | ours, over an open one | # | # | # |
        | etcd-dr upgrade check | # | # | # |
        | the directory as tar | # | # | # |
        Target: # s for ours.
        """,
}


@pytest.fixture(scope="module")
def bench_directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Where the tiny database of all scripts is made, once."""
    return tmp_path_factory.mktemp("bench")


@pytest.fixture
def needed_programs(request: pytest.FixtureRequest, script: str) -> None:
    """Skip where a program that the script measures is not at hand."""
    request.getfixturevalue("kube_etcd")
    if script == "bench_leases":
        request.getfixturevalue("kube_apiserver_program")
    if script == "bench_objects_restore":
        request.getfixturevalue("kube_programs")
        request.getfixturevalue("stock_program")("kubectl")
    if script in ("bench_kubeadm", "bench_pods"):
        request.getfixturevalue("kubeadm_kit")


def test_every_benchmark_promises_its_rows() -> None:
    """A script that is not in the table would rot unseen."""
    assert sorted(PROMISED) == SCRIPTS


@pytest.mark.slow
def test_benchmarks_find_what_they_import() -> None:
    """A name that has changed in the source or in a rig is how they mostly rot."""
    subprocess.run([sys.executable, "-c", f"import {', '.join(SCRIPTS)}"], check=True, cwd=HERE, env=_environment())


@pytest.mark.matrix
@pytest.mark.usefixtures("needed_programs")
@pytest.mark.parametrize("script", SCRIPTS)
def test_benchmark_prints_its_figures(script: str, bench_directory: Path) -> None:
    """Each script ends well, as `make bench` starts it, and no row or figure is missing."""
    command = [sys.executable, HERE / f"{script}.py", "--smallest"]
    environ = _environment() | {"ETCD_DR_TEST_BENCH_DIR": str(bench_directory)}

    done = subprocess.run(command, check=False, env=environ, capture_output=True, text=True)

    assert done.returncode == 0, done.stderr
    assert list(missing_rows(PROMISED[script], done.stdout)) == [], done.stdout


def _environment() -> dict[str, str]:
    return {**os.environ, "PYTHONPATH": f"{HERE.parent}:{HERE.parents[1]}"}


def missing_rows(promised: str, printed: str) -> Iterator[str]:
    """Yield the promised rows that no printed line matches from end to end."""
    lines = [" ".join(line.split()) for line in printed.splitlines()]
    for row in filter(None, map(str.strip, promised.splitlines())):
        pattern = re.escape(row).replace(r"\#", r"\d+(?:\.\d+)?").replace("…", r"[^|]+")
        if not any(re.fullmatch(pattern, line) for line in lines):
            yield row
