"""What the tests cost: a table at the end of a long run, by folder and by file, in seconds of processor time.

Processor time says where a run can be shortened: the clock depends on what else the machine does. It is that of the worker and of
the programs that it ended; what a session shares counts for the test during which it ended.
"""

from __future__ import annotations

import resource
from collections import Counter
from collections.abc import Iterator
from pathlib import PurePosixPath

import pytest

BUDGET = {"tests/scenarios": 75, "tests/unit": 60, "tests/real": 30, "tests/contract": 20, "tests/fuzz": 5}
"""Seconds of processor time for each folder in `make test`; with collecting they fill two minutes of two processors."""

_SHORT_RUN_SECONDS = 60.0
_FILES = 10


def _spent() -> float:
    return sum(
        usage.ru_utime + usage.ru_stime
        for usage in map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    )


class Costs:
    """Measures in the workers, and adds up where the run is reported."""

    def __init__(self) -> None:
        self._begun = 0.0
        self._processor: Counter[str] = Counter()
        self._clock: Counter[str] = Counter()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self) -> Iterator[None]:
        self._begun = _spent()
        return (yield)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Iterator[None]:
        """Give the report what its phase took; xdist passes on every attribute."""
        report = yield
        now = _spent()
        report.processor_seconds, self._begun = now - self._begun, now
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        file = report.nodeid.partition("::")[0]
        self._processor[file] += getattr(report, "processor_seconds", 0.0)
        self._clock[file] += report.duration

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
        if self._processor.total() < _SHORT_RUN_SECONDS:
            return
        has_budget = "not slow" in config.getoption("markexpr")
        folders: Counter[str] = Counter()
        for file, seconds in self._processor.items():
            folders["/".join(PurePosixPath(file).parts[:2])] += seconds
        terminalreporter.section("CPU time")
        for folder, seconds in folders.most_common():
            may_take = BUDGET.get(folder) if has_budget else None
            told = f" of {may_take}" if may_take else ""
            is_over = may_take is not None and seconds > may_take
            terminalreporter.line(f"{seconds:6.0f} s{told:7} {folder}{'  over budget' * is_over}", yellow=is_over)
        terminalreporter.line(f"{_FILES} slowest files by CPU time (wall time in parentheses):")
        for file, seconds in self._processor.most_common(_FILES):
            terminalreporter.line(f"{seconds:6.1f} s ({self._clock[file]:.0f} s)  {file}")


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(Costs())
