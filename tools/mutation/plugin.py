"""The pytest plugin behind `make mutate`.

1. The selected tests run once on the original code, while coverage.py records the lines that each test executes.
2. Each mutant runs against the tests that execute its lines, until one of them fails.
3. The run fails if a mutant is neither caught nor listed as equivalent.
"""

from __future__ import annotations

import math
import os
import random
import time
import tomllib
from collections import Counter, defaultdict
from collections.abc import Generator
from pathlib import Path

import coverage
import pytest

from .mutants import Mutant, create_mutants
from .runner import MutantRunner, Outcome, ProfiledTest


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("mutation testing")
    group.addoption("--area", action="append", help="Mutate only the files in tests/mutation/AREA.toml. Repeatable.")
    group.addoption("--mutant", action="append", help="Run only mutants whose ID starts with this text. Repeatable.")
    group.addoption("--sample", type=int, help="Run a random sample of this size (default: all mutants).")
    group.addoption("--seed", type=int, default=0, help="Set the seed of the sample (default: 0).")
    group.addoption("--budget", type=float, default=math.inf, help="Limit the CPU seconds per mutant (default: none).")
    group.addoption("--mutant-jobs", type=int, default=os.cpu_count(), help="Run this many mutants (default: CPUs).")


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(MutationRun(config))


def _load_mutants(root: Path, areas: list[str] | None) -> tuple[list[Mutant], int]:
    """Return the mutants to run, and the number of mutants that are omitted as equivalent."""
    files = {path.stem: path for path in sorted((root / "tests/mutation").glob("*.toml"))}
    mutants = []
    equivalent_count = 0
    for area in areas or files:
        if area not in files:
            raise pytest.UsageError(f"unknown area {area!r}. Choose from: {', '.join(files)}")
        for source, equivalents in tomllib.loads(files[area].read_text("utf-8")).items():
            candidates = create_mutants(root / source)
            if stale := equivalents.keys() - {mutant.id for mutant in candidates}:
                raise pytest.UsageError(f"{files[area]} lists mutants that no longer exist. Remove {sorted(stale)}")
            mutants += [mutant for mutant in candidates if mutant.id not in equivalents]
            equivalent_count += len(equivalents)
    return mutants, equivalent_count


class MutationRun:
    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        options = config.option
        mutants, self._equivalent_count = _load_mutants(config.rootpath, options.area)
        if options.mutant:
            mutants = [mutant for mutant in mutants if mutant.id.startswith(tuple(options.mutant))]
        if options.sample:
            mutants = random.Random(options.seed).sample(mutants, min(options.sample, len(mutants)))
        if not mutants:
            raise pytest.UsageError("no mutant matches the options. Check --area and --mutant.")
        self._mutants = mutants
        self._paths = {mutant.path for mutant in mutants}
        self._coverage = coverage.Coverage(data_file=None, config_file=False, include=list(map(str, self._paths)))
        self._cpu_seconds: dict[pytest.Item, float] = {}

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        self._coverage.switch_context(item.nodeid)
        started_at = time.process_time()
        result = yield
        self._cpu_seconds[item] = time.process_time() - started_at
        return result

    @pytest.hookimpl(wrapper=True)
    def pytest_runtestloop(self, session: pytest.Session) -> Generator[None, object, object]:
        with self._coverage.collect():
            result = yield
        if session.testsfailed:
            raise session.Failed("cannot run the mutants, because tests fail on the original code")
        outcomes = self._run_mutants()
        if outcomes[Outcome.SURVIVED] or outcomes[Outcome.UNDECIDED]:
            raise session.Failed("not every mutant was caught; see tests/mutation/README.md")
        return result

    def _run_mutants(self) -> Counter[Outcome]:
        options = self._config.option
        terminal = self._config.pluginmanager.get_plugin("terminalreporter")
        terminal.line("")
        terminal.section(f"mutants to run: {len(self._mutants)}")
        runner = MutantRunner(self._profiled_tests(), jobs=options.mutant_jobs, budget_seconds=options.budget)
        outcomes = Counter(dict.fromkeys(Outcome, 0))
        for mutant, outcome in runner.run(self._mutants):
            outcomes[outcome] += 1
            if outcome is not Outcome.CAUGHT:
                path = mutant.path.relative_to(self._config.rootpath)
                terminal.line(f"{outcome}: {path} {mutant.id}\n{mutant.diff()}\n")
            if outcomes.total() % 100 == 0:
                terminal.line(f"finished {outcomes.total()} of {len(self._mutants)} mutants")
        for test_id in sorted(runner.crashed_test_ids):
            terminal.line(f"excluded after a crash: {test_id}")
        counts = ", ".join(f"{count} {outcome}" for outcome, count in outcomes.items())
        terminal.line(f"Mutants: {counts}. Omitted as equivalent: {self._equivalent_count}.")
        return outcomes

    def _profiled_tests(self) -> list[ProfiledTest]:
        lines_by_test: dict[str, dict[Path, set[int]]] = defaultdict(lambda: defaultdict(set))
        for path in self._paths:
            for line, test_ids in self._coverage.get_data().contexts_by_lineno(str(path)).items():
                for test_id in test_ids:
                    lines_by_test[test_id][path].add(line)
        return [
            ProfiledTest(item, seconds, {path: frozenset(lines) for path, lines in lines_by_test[item.nodeid].items()})
            for item, seconds in self._cpu_seconds.items()
            if item.nodeid in lines_by_test
        ]
