"""Reports the CPU time of each directory and of the slowest files at the end of a long run.

CPU time depends less on the machine's load than wall time does. It includes child processes after they have exited.
Servers that a whole session shares exit during a worker's last teardown, which is therefore reported separately.
"""

from __future__ import annotations

import resource
from collections import Counter
from collections.abc import Iterator
from pathlib import PurePosixPath

import pytest

_MIN_REPORTED_SECONDS = 60.0
_REPORTED_FILES = 10
_SHARED_SERVERS = "shared servers"


def _cpu_seconds() -> float:
    usages = map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    return sum(usage.ru_utime + usage.ru_stime for usage in usages)


class CpuTimeReport:
    """Measures in the xdist workers and sums up in the controller."""

    def __init__(self) -> None:
        self._phase_start = 0.0
        self._is_last_test = False
        self._cpu_seconds: Counter[str] = Counter()
        self._wall_seconds: Counter[str] = Counter()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, nextitem: pytest.Item | None) -> Iterator[None]:
        self._phase_start = _cpu_seconds()
        self._is_last_test = nextitem is None
        return (yield)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Iterator[None]:
        report = yield
        now = _cpu_seconds()
        # xdist forwards additional report attributes to the controller.
        report.cpu_seconds = now - self._phase_start
        report.is_session_teardown = self._is_last_test and report.when == "teardown"
        self._phase_start = now
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        file = _SHARED_SERVERS if getattr(report, "is_session_teardown", False) else report.fspath
        self._cpu_seconds[file] += getattr(report, "cpu_seconds", 0.0)
        self._wall_seconds[file] += report.duration

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if self._cpu_seconds.total() < _MIN_REPORTED_SECONDS:
            return
        directories: Counter[str] = Counter()
        for file, seconds in self._cpu_seconds.items():
            directories["/".join(PurePosixPath(file).parts[:2])] += seconds
        terminalreporter.section("CPU time")
        for directory, seconds in directories.most_common():
            terminalreporter.line(f"{seconds:6.0f} s  {directory}")
        terminalreporter.line("Slowest files by CPU time (wall time in parentheses):")
        del self._cpu_seconds[_SHARED_SERVERS]
        for file, seconds in self._cpu_seconds.most_common(_REPORTED_FILES):
            terminalreporter.line(f"{seconds:6.1f} s ({self._wall_seconds[file]:.0f} s)  {file}")


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(CpuTimeReport())
