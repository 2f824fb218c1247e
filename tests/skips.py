"""Counts the skipped tests by reason, and turns a missing program into a failure if programs are required."""

from __future__ import annotations

import os
from collections import Counter
from typing import NoReturn

import pytest


def skip_for_missing_program(reason: str) -> NoReturn:
    if os.environ.get("ETCD_DR_TEST_REQUIRE_TOOLS") == "1":
        pytest.fail(reason, pytrace=False)
    pytest.skip(reason)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    reports = terminalreporter.getreports("skipped")
    counts = Counter(report.longrepr[2].removeprefix("Skipped: ") for report in reports)
    if counts:
        terminalreporter.section("skipped tests")
    for reason, count in counts.most_common():
        terminalreporter.line(f"{count:6}  {reason}", yellow=True)
