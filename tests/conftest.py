"""What holds for every test: the real peers are on offer, and properties are tried without a stopwatch."""

from __future__ import annotations

import gc
import inspect
import os
import re
import signal
from collections import defaultdict
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any, get_type_hints

import pytest
from hypothesis import HealthCheck, settings

from cloud_environment import isolate_environment

pytest.register_assert_rewrite("builders")

pytest_plugins = [
    "builders.fixtures",
    "cpu_time",
    "excluded_modules",
    "real.peers.fixtures",
    "real.peers.cloud_fixtures",
    "real.peers.talos_fixtures",
    "real.peers.kube_fixtures",
    "real.peers.chart_fixtures",
    "real.kubeadm.fixtures",
    "real.kubeadm.summary",
]

# A noisy machine is no counterexample, and the same examples are tried everywhere: a change is judged by what it changed.
# Whoever looks for new ones asks for them; one that is found is printed so that it can be pasted into a test.
# `make test-all` tries four times as many.
_EXAMPLES = settings(
    deadline=None,
    print_blob=True,
    derandomize="ETCD_DR_TEST_NEW_EXAMPLES" not in os.environ,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.register_profile("thorough", _EXAMPLES, max_examples=100)
settings.register_profile("etcd-dr", _EXAMPLES, max_examples=25)
settings.load_profile("etcd-dr")

# A program at a terminal is forked off this process, in which the commands under test have loaded gRPC. What gRPC would do
# between fork and exec serves nobody here; the program itself never forks once gRPC is loaded (boltdb/worker_pool.py).
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")

# Whoever runs the tests in the background may ignore signals, and what is ignored is inherited: the programs under test
# would never hear the Ctrl-C that a test sends them. A handler of our own is not inherited.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)
if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
    signal.signal(signal.SIGHUP, lambda _number, _frame: None)

isolate_environment()

# No test cuts the power, and a process that is killed loses no file that it wrote: nothing is to wait for the disk.
os.fsync = lambda _: None


# A member that is down while a test goes on would lose its port now and then to what another worker starts.
if "PYTEST_XDIST_WORKER" in os.environ:
    _number = int(os.environ["PYTEST_XDIST_WORKER"].removeprefix("gw"))
    _share = (32_768 - 10_240) // int(os.environ["PYTEST_XDIST_WORKER_COUNT"])
    _first = 10_240 + _number * _share
    os.environ["ETCD_DR_TEST_PORTS"] = f"{_first}-{_first + _share - 1}"


@pytest.fixture
def world(request: pytest.FixtureRequest) -> object:
    """A new one of the class that the test names, as in `world: KitWorld`; it gets a `directory` if it takes one."""
    kind = get_type_hints(request.function)["world"]
    return kind(request.getfixturevalue("tmp_path")) if "directory" in inspect.signature(kind).parameters else kind()


@pytest.hookimpl(hookwrapper=True)
def pytest_collection() -> Iterator[None]:
    """Let the garbage collector leave alone what thousands of tests are made of: it would look at it again and again."""
    gc.disable()
    yield
    gc.collect()
    gc.freeze()
    gc.enable()


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Begin with the files whose tests may take longest: begun last, one worker would be at it long after the others."""
    longest: dict[Path, float] = defaultdict(float)
    for item in items:
        limit = item.get_closest_marker("timeout")
        if limit is not None and limit.args:
            longest[item.path] = max(longest[item.path], float(limit.args[0]))
    items.sort(key=lambda item: (not _needs_kubernetes(item.path), -longest[item.path]))


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> Any:
    """Let the tests of one file share a worker, and all that need Kubernetes as well: an API server takes eleven seconds of the
    processor to start, and a tenth of one while it idles."""
    from xdist.scheduler import LoadFileScheduling  # noqa: PLC0415 - only where the tests are shared out

    class Files(LoadFileScheduling):
        def _split_scope(self, nodeid: str) -> str:
            file: str = super()._split_scope(nodeid)
            return "kubernetes" if _needs_kubernetes(config.rootpath / file) else file

    return Files(config, log)


_KUBERNETES = re.compile(r"kube_(apiserver|cluster|namespace|site|programs)|real\.(shop|lost_objects)")


@cache
def _needs_kubernetes(file: Path) -> bool:
    return file.parent.name in ("real", "contract") and bool(_KUBERNETES.search(file.read_text("utf-8")))
