"""Plugins and process settings for the entire suite."""

from __future__ import annotations

import fcntl
import gc
import os
import signal
from collections.abc import Generator, Iterator
from contextlib import suppress

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

from cloud_environment import isolate_environment

pytest.register_assert_rewrite("builders")

pytest_plugins = [
    "builders.fixtures",
    "cpu_time",
    "excluded_modules",
    "power_cuts.summary",
    "skips",
    "suite_selection",
    "yaml_cache",
    "real.peers.fixtures",
    "real.peers.cloud_fixtures",
    "real.peers.talos_fixtures",
    "real.peers.kube_fixtures",
    "real.peers.chart_fixtures",
    "real.kubeadm.failure_report",
    "real.kubeadm.fixtures",
]

# Property tests use the same examples in every run, and have no deadline, so that results do not depend on chance or on
# the machine's load. `make test-all` uses the "thorough" profile.
_HYPOTHESIS_DEFAULTS = settings(
    deadline=None,
    print_blob=True,
    derandomize="ETCD_DR_TEST_NEW_EXAMPLES" not in os.environ,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.register_profile("thorough", _HYPOTHESIS_DEFAULTS, max_examples=100)
settings.register_profile("etcd-dr", _HYPOTHESIS_DEFAULTS, max_examples=25)
settings.load_profile("etcd-dr")
if _HYPOTHESIS_DEFAULTS.derandomize:
    # Hypothesis also draws values from the literals in all imported modules, and has no setting to disable this. The
    # examples would depend on which tests the worker ran before. This call fails if an upgrade removes the function.
    pytest.MonkeyPatch().setattr(providers, "_get_local_constants", lambda: providers._local_constants)

# Terminal tests fork this process after it has loaded gRPC. They call exec immediately, so gRPC's fork handlers are not
# needed. etcd-dr itself never forks after loading gRPC (see boltdb/worker_pool.py).
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")

# Background jobs and nohup ignore these signals. Child processes would inherit that, and ignore the signals that tests
# send to them. Unlike SIG_IGN, a handler is not inherited.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)
if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
    signal.signal(signal.SIGHUP, lambda _number, _frame: None)

isolate_environment()

# Commands fall back to the default talosconfig, which may belong to a real cluster.
os.environ.pop("TALOSCONFIG", None)
os.environ["TALOS_HOME"] = os.devnull

# Killing a process does not lose written data, so fsync would only cost time. To test it, use fakes/durability.py.
os.fsync = lambda _: None


# Give each worker its own port range. Otherwise, another worker could take the port of a stopped member.
if "PYTEST_XDIST_WORKER" in os.environ:
    _worker_index = int(os.environ["PYTEST_XDIST_WORKER"].removeprefix("gw"))
    _ports_per_worker = (32_768 - 10_240) // int(os.environ["PYTEST_XDIST_WORKER_COUNT"])
    _first_port = 10_240 + _worker_index * _ports_per_worker
    os.environ["ETCD_DR_TEST_PORTS"] = f"{_first_port}-{_first_port + _ports_per_worker - 1}"


@pytest.hookimpl(hookwrapper=True)
def pytest_collection() -> Iterator[None]:
    """Exclude the collected tests from garbage collection, which would otherwise scan them repeatedly."""
    gc.disable()
    yield
    gc.collect()
    gc.freeze()
    gc.enable()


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
