"""Runs the tests that have not passed with their current inputs (`make test-all`), or lists them (`make test-status`)."""

from __future__ import annotations

import argparse
import json
import math
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from xml.etree import ElementTree

from .process import ToolError, log
from .suite_passes import PASSES_FILE, Batch, Inputs, Pass, PassRecords, split_into_batches
from .suites import PROJECT, Suite, parse_suite, read_suites

# A run that continues past midnight keeps its date, so that it does not invalidate its own passes.
_START_DATE = datetime.now(UTC).date()


@dataclass(frozen=True, slots=True)
class Observations:
    """The paths that the tests of a batch have read, and the names of the tests that were skipped."""

    paths: set[str]
    skipped: list[str]


def main() -> int:
    parser = argparse.ArgumentParser(prog="all_suites", description=__doc__)
    parser.add_argument("suites", nargs="*", type=parse_suite, metavar="SUITE", help="default: all suites")
    parser.add_argument("--status", action="store_true", help="list what has passed and what remains, and run nothing")
    options = parser.parse_args()
    suites = options.suites or list(read_suites().values())
    try:
        records = PassRecords(PROJECT)
        if options.status:
            print(format_status(_collect(suites), records, _read_inputs()))
            return 0
        return _run_suites(suites, records)
    except ToolError as error:
        log(f"cannot identify the tests and their inputs: {error}")
        return 1
    except KeyboardInterrupt:
        log("interrupted. To continue, run `make test-all` again.")
        return 130


def _run_suites(suites: Sequence[Suite], records: PassRecords) -> int:
    # The installed versions of etcd determine which tests exist. A missing program fails only the suites that need it.
    _make("tools", f"SUITE={' '.join(suite.name for suite in suites)}", ETCD_DR_TEST_REQUIRE_TOOLS="0")
    initial_inputs = _read_inputs()
    batches = _collect(suites)
    run_remaining(batches, records, read_inputs=_read_inputs, run_batch=_run_batch)
    inputs = _read_inputs()
    if inputs.file_hashes != initial_inputs.file_hashes:
        batches = _collect(suites)
    print(format_status(batches, records, inputs))
    return 0 if all(records.has_passed(batch, inputs) for batch in batches) else 1


def run_remaining(
    batches: Sequence[Batch],
    records: PassRecords,
    *,
    read_inputs: Callable[[], Inputs],
    run_batch: Callable[[Batch], Observations | None],
) -> None:
    """Run the batches that have no valid pass, and record each pass at once.

    `run_batch` returns None if a test has failed.
    """
    inputs = read_inputs()
    for batch in batches:
        if records.has_passed(batch, inputs):
            continue
        if not batch.test_ids:
            log(f"{batch.name}: no tests were found. Run `make tools SUITE={batch.suite.name}`.")
            continue
        started_at = time.monotonic()
        observed = run_batch(batch)
        seconds = round(time.monotonic() - started_at)
        inputs_before, inputs = inputs, read_inputs()
        if observed is None:
            log(f"{batch.name}: failed after {seconds} s")
            continue
        tracked = (path for path in observed.paths if path in inputs_before or path in inputs)
        reads = sorted(path for path in tracked if not inputs.always_covers(batch, path))
        digest = inputs.digest(batch, reads)
        if digest != inputs_before.digest(batch, reads):
            log(f"{batch.name}: the pass does not count, because its inputs changed while it ran")
            continue
        records.add(batch, Pass(digest, seconds, observed.skipped, reads))
        log(f"{batch.name}: passed after {seconds} s")


def format_status(batches: Sequence[Batch], records: PassRecords, inputs: Inputs) -> str:
    """Return a line for each batch with the duration of its last pass, and a summary."""
    lines = []
    remaining = []
    skipped_count = 0
    for batch in batches:
        record = records.last_pass(batch)
        duration = "" if record is None else _format_minutes(record.seconds)
        if record is not None and records.has_passed(batch, inputs):
            skipped_count += len(record.skipped)
            skipped = f" ({len(record.skipped)} of {len(batch.test_ids)} skipped)" if record.skipped else ""
            lines.append(f"passed     {duration:>7}  {batch.name}{skipped}")
        else:
            remaining.append(record)
            lines.append(f"remaining  {duration:>7}  {batch.name}")
    if skipped_count:
        lines.append(f"Skipped tests: {skipped_count}. They have not passed, and {PASSES_FILE} lists them.")
    if not remaining:
        return "\n".join([*lines, "These suites have passed with their current inputs."])
    summary = f"Remaining: {len(remaining)} of {len(batches)}."
    if known_seconds := [record.seconds for record in remaining if record is not None]:
        summary += f" Expect {_format_minutes(sum(known_seconds))} for the {len(known_seconds)} with a known duration."
    return "\n".join([*lines, summary])


def _format_minutes(seconds: int) -> str:
    return f"{math.ceil(seconds / 60)} min"


def _read_inputs() -> Inputs:
    environ = {name: value for name, value in os.environ.items() if name != "ETCD_DR_TEST_REQUIRE_TOOLS"}
    return Inputs(PROJECT, environ, _START_DATE)


def _collect(suites: Sequence[Suite]) -> list[Batch]:
    with tempfile.NamedTemporaryFile() as listing:
        command = [sys.executable, "-m", "pytest", "--collect-only", "-qqq", f"--list-suites={listing.name}"]
        environ = {**os.environ, "PYTEST_ADDOPTS": ""}
        result = subprocess.run(command, cwd=PROJECT, env=environ, capture_output=True, text=True, check=False)
        if result.returncode != 0:
            raise ToolError(f"pytest cannot collect the tests\n{result.stdout}{result.stderr}")
        test_ids = json.load(listing)
    return [batch for suite in suites for batch in split_into_batches(suite, test_ids[suite.name])]


def _run_batch(batch: Batch) -> Observations | None:
    with tempfile.NamedTemporaryFile() as reads, tempfile.NamedTemporaryFile() as report:
        options = f"-p tools.observed_reads --hypothesis-profile=thorough --junit-xml={report.name}"
        arguments = " ".join([options, *batch.files])
        # The user's pytest options are discarded, because a selection of tests must not count as the entire batch.
        variables = {"ETCD_DR_TEST_REQUIRE_TOOLS": "1", "PYTEST_ADDOPTS": "", "OBSERVED_READS_LOG": reads.name}
        if not _make("test", f"SUITE={batch.suite.name}", f"PYTEST_ARGS={arguments}", **variables):
            return None
        return Observations(set(os.fsdecode(reads.read()).splitlines()), read_skipped_tests(Path(report.name)))


def read_skipped_tests(junit_report: Path) -> list[str]:
    """Return the names of the tests that did not run. The report also marks expected failures as skipped."""
    cases = ElementTree.parse(junit_report).iter("testcase")
    skipped = (case for case in cases if case.find("skipped[@type='pytest.skip']") is not None)
    return sorted(f"{case.get('classname')}.{case.get('name')}" for case in skipped)


def _make(*arguments: str, **variables: str) -> bool:
    # An inherited flag such as --ignore-errors would turn a failure into a pass.
    environ = {**os.environ, "MAKEFLAGS": "", **variables}
    command = ["make", "--silent", *arguments]
    return subprocess.run(command, cwd=PROJECT, env=environ, check=False).returncode == 0


if __name__ == "__main__":
    sys.exit(main())
