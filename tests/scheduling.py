"""Distributes the test files to the xdist workers.

All tests of a file run on one worker, so that they can share a cluster. Files that need Kubernetes form larger groups:

- The `nodes` group runs one cluster with up to four machines at a time. Two such clusters overload a small machine,
  because their idle control planes alone use most of its CPU time.
- The `pods` group runs etcd in StatefulSets on a single node. It mostly waits, so it runs next to the `nodes` group.
- The `api-server` group shares one API server, which uses about 11 CPU seconds to start.

A cluster uses CPU time for as long as it runs, so a test on nodes costs more if other tests slow it down. The `nodes`
group therefore has a higher priority, and its first clusters run next to tests that start no servers.
"""

from __future__ import annotations

import fcntl
import os
import re
import zlib
from collections import defaultdict
from collections.abc import Generator
from contextlib import suppress
from functools import cache
from pathlib import Path

import pytest
from _pytest import runner
from xdist.remote import Producer
from xdist.scheduler import LoadFileScheduling

# The scheduler receives only test IDs, so it finds the fixtures of a file in its source. The first match applies.
_GROUP_PATTERNS = {
    "nodes": r"\b(kubeadm_(assets|cluster)|(make|open)_site|protected_cluster|three_nodes|bench_kubeadm)\b",
    "pods": r"\bpods_(node|set)\b",
    "api-server": r"kube_(apiserver|cluster|namespace|programs)|real\.(chart_namespace|helm_cluster|shop|lost_objects)",
}
_MODEL_GROUPS = 16
_DIRECTORIES_WITHOUT_SERVERS = ("model", "scenarios")
_NODES_NICENESS = -5


@cache
def _group_of(file: Path) -> str | None:
    if file.parent.name not in ("real", "contract", "bench"):
        return None
    source = file.read_text("utf-8")
    return next((group for group, pattern in _GROUP_PATTERNS.items() if re.search(pattern, source)), None)


class GroupScheduling(LoadFileScheduling):
    def _split_scope(self, nodeid: str) -> str:
        file = super()._split_scope(nodeid)
        if Path(file).parent.name == "model":  # These tests share nothing, and are too many for one worker.
            return f"{file}:{zlib.crc32(nodeid.encode()) % _MODEL_GROUPS}"
        return _group_of(self.config.rootpath / file) or file


def pytest_xdist_make_scheduler(config: pytest.Config, log: Producer) -> GroupScheduling:
    return GroupScheduling(config, log)


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector) -> Generator[None, object, object]:
    """Let one worker at a time import a test file, so that the other workers find its bytecode in the cache.

    In a fresh clone, every worker would otherwise rewrite the assertions of every file, which doubles the cost of
    collection. Workers can still import different files at the same time.
    """
    if not isinstance(collector, pytest.Module):
        return (yield)
    with collector.path.open("rb") as file:
        with suppress(OSError):  # NFS cannot lock a file that is open only for reading.
            fcntl.flock(file, fcntl.LOCK_EX)
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Prioritize the commands that a test on nodes runs, such as kubectl. cgroups.py prioritizes the machines."""
    if _group_of(item.path) != "nodes":
        return (yield)
    niceness = os.getpriority(os.PRIO_PROCESS, 0)
    with suppress(PermissionError):
        os.nice(_NODES_NICENESS)
    try:
        return (yield)
    finally:
        os.setpriority(os.PRIO_PROCESS, 0, niceness)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_teardown(item: pytest.Item, nextitem: pytest.Item | None) -> None:
    """Stop the shared API servers after their group. Idle, they would use 5% of a CPU for the rest of the run."""
    if nextitem is not None and _group_of(item.path) == "api-server" != _group_of(nextitem.path):
        runner.pytest_runtest_teardown(item, None)  # Without a next test, pytest also finalizes session fixtures.


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Order the files: the `nodes` group, the tests that run next to it, the other groups, and the remaining files.

    Within each stage, the slowest files start first, so that the workers finish at about the same time.
    """
    longest_timeout: dict[Path, float] = defaultdict(float)
    for item in items:
        marker = item.get_closest_marker("timeout")
        if marker is not None and marker.args:
            longest_timeout[item.path] = max(longest_timeout[item.path], float(marker.args[0]))

    files = {item.path for item in items}
    has_nodes = any(_group_of(file) == "nodes" for file in files)
    without_servers = {config.rootpath / "tests" / name for name in _DIRECTORIES_WITHOUT_SERVERS}

    def stage(file: Path) -> int:
        if _group_of(file) == "nodes":
            return 0
        if has_nodes and not without_servers.isdisjoint(file.parents):
            return 1
        return 2 if _group_of(file) else 3

    def priority(file: Path) -> tuple[int, float, bool, Path]:
        return stage(file), -longest_timeout[file], file.parent.name != "real", file

    positions = {file: position for position, file in enumerate(sorted(files, key=priority))}
    items.sort(key=lambda item: positions[item.path])
