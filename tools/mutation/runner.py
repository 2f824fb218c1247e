"""Runs the tests against each mutant in a forked copy of the pytest process.

gRPC is not fork-safe, so a test that opens a connection can crash the copy. A crash does not count as detection. The
test is excluded, and the mutant runs again with the remaining tests.
"""

from __future__ import annotations

import faulthandler
import multiprocessing
import signal
import time
from collections import Counter, deque
from collections.abc import Iterable, Iterator, Sequence
from ctypes import c_int
from dataclasses import dataclass
from enum import StrEnum
from multiprocessing.connection import Connection, wait
from pathlib import Path

import pytest
from _pytest.runner import runtestprotocol

from .mutants import Mutant

_FORK = multiprocessing.get_context("fork")
_NO_TEST = -1


class Outcome(StrEnum):
    CAUGHT = "caught"
    TIMED_OUT = "timed out"
    SURVIVED = "survived"
    UNDECIDED = "undecided"
    """The time budget expired, or the mutant could not be loaded."""


@dataclass(frozen=True, eq=False)
class ProfiledTest:
    """A test that passed on the original code, with its cost and the lines that it executed."""

    item: pytest.Item
    cpu_seconds: float
    lines: dict[Path, frozenset[int]]


class MutantRunner:
    """`budget_seconds` limits the CPU time for each mutant."""

    def __init__(self, tests: Sequence[ProfiledTest], *, jobs: int, budget_seconds: float) -> None:
        self._tests = sorted(tests, key=lambda test: test.cpu_seconds)
        self._jobs = jobs
        self._budget_seconds = budget_seconds
        self._catches: Counter[tuple[str, str]] = Counter()
        self.crashed_test_ids: set[str] = set()

    def run(self, mutants: Iterable[Mutant]) -> Iterator[tuple[Mutant, Outcome]]:
        pending = deque(mutants)
        running = {}
        while pending or running:
            while pending and len(running) < self._jobs:
                mutant = pending.popleft()
                mutant.loaded_function()  # Build the function index once, instead of in every child.
                receiver, sender = _FORK.Pipe(duplex=False)
                test_index = _FORK.RawValue(c_int, _NO_TEST)
                process = _FORK.Process(target=self._run_child, args=(mutant, sender, test_index))
                process.start()
                sender.close()
                running[receiver] = (mutant, process, test_index)
            for receiver in wait(list(running)):
                mutant, process, test_index = running.pop(receiver)
                outcome = self._collect_outcome(mutant, process, receiver)
                if outcome is None and test_index.value != _NO_TEST:
                    self.crashed_test_ids.add(self._tests[test_index.value].item.nodeid)
                    pending.appendleft(mutant)
                else:
                    yield mutant, outcome or Outcome.UNDECIDED

    def _collect_outcome(
        self, mutant: Mutant, process: multiprocessing.Process, receiver: Connection
    ) -> Outcome | None:
        """Return the mutant's outcome, or None if the process crashed."""
        try:
            with receiver:
                outcome, test_id = receiver.recv()
        except EOFError:
            process.join()
            return Outcome.TIMED_OUT if -process.exitcode in (signal.SIGPROF, signal.SIGALRM) else None
        process.kill()  # A failed test can leave threads running.
        process.join()
        self._catches[mutant.qualified_name, test_id] += 1
        return outcome

    def _run_child(self, mutant: Mutant, sender: Connection, test_index: c_int) -> None:
        faulthandler.disable()
        sender.send(self._find_failing_test(mutant, test_index))

    def _find_failing_test(self, mutant: Mutant, test_index: c_int) -> tuple[Outcome, str]:
        """Run tests until one fails. The parent process reads the running test from `test_index`."""
        function = mutant.loaded_function()
        if function is None:
            return Outcome.SURVIVED, ""
        original_code = function.__code__
        # Removing a method's only super() call also removes `__class__`, but the code must match the function's closure.
        mutated_code = mutant.compile().replace(co_freevars=original_code.co_freevars)
        for test in self._select_tests(mutant):
            if time.process_time() > self._budget_seconds:
                return Outcome.UNDECIDED, ""
            test_index.value = self._tests.index(test)
            function.__code__ = mutated_code
            if _passes(test):
                continue
            # A test that also fails without the mutant proves nothing.
            function.__code__ = original_code
            if not _passes(test):
                continue
            # Neither does a failure that cannot be repeated.
            function.__code__ = mutated_code
            if not _passes(test):
                return Outcome.CAUGHT, test.item.nodeid
        return Outcome.SURVIVED, ""

    def _select_tests(self, mutant: Mutant) -> list[ProfiledTest]:
        """Return the tests that execute the mutated lines, starting with the most promising ones.

        A test is promising if it is fast, if it caught other mutants of the function, and if few faster tests execute
        the same lines of the file.
        """
        similar_tests: Counter[frozenset[int]] = Counter()
        ranked = []
        for test in self._tests:
            lines = test.lines.get(mutant.path, frozenset())
            if lines.isdisjoint(mutant.lines) or test.item.nodeid in self.crashed_test_ids:
                continue
            similar_tests[lines] += 1
            catches = self._catches[mutant.qualified_name, test.item.nodeid]
            ranked.append((test.cpu_seconds * similar_tests[lines] ** 0.5 / (1 + 20 * catches), test))
        return [test for _, test in sorted(ranked, key=lambda entry: entry[0])]


def _passes(test: ProfiledTest) -> bool:
    """Run the test. If the mutant causes an endless loop or a deadlock, a timer signal kills the process."""
    signal.setitimer(signal.ITIMER_PROF, 5 + 10 * test.cpu_seconds)
    signal.setitimer(signal.ITIMER_REAL, 60 + 10 * test.cpu_seconds)
    return not any(report.failed for report in runtestprotocol(test.item, log=False))
