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

from .process import ToolError, log
from .suite_passes import Batch, Inputs, PassRecords, split_into_batches
from .suites import PROJECT, Suite, parse_suite, read_suites


def main() -> int:
    parser = argparse.ArgumentParser(prog="all_suites", description=__doc__)
    parser.add_argument("suites", nargs="*", type=parse_suite, metavar="SUITE", help="default: all suites")
    parser.add_argument("--status", action="store_true", help="list what has passed and what remains, and run nothing")
    options = parser.parse_args()
    suites = options.suites or list(read_suites().values())
    records = PassRecords(PROJECT / ".passed-suites")
    try:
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
    run_batch: Callable[[Batch], set[str] | None],
) -> None:
    """Run the batches that have no valid pass, and record each pass at once.

    `run_batch` returns the paths that the tests have read, or None if a test has failed.
    """
    inputs = read_inputs()
    for batch in batches:
        if records.has_passed(batch, inputs):
            continue
        if not batch.test_ids:
            log(f"{batch.name}: no tests were found. Run `make tools SUITE={batch.suite.name}`.")
            continue
        started_at = time.monotonic()
        paths = run_batch(batch)
        seconds = time.monotonic() - started_at
        inputs_before, inputs = inputs, read_inputs()
        if paths is None:
            log(f"{batch.name}: failed after {seconds:.0f} s")
            continue
        reads = sorted(path for path in paths if path in inputs_before or path in inputs)
        if inputs.digest(batch, reads) != inputs_before.digest(batch, reads):
            log(f"{batch.name}: the pass does not count, because its inputs changed while it ran")
            continue
        records.add(batch, inputs, reads=reads, seconds=seconds)
        log(f"{batch.name}: passed after {seconds:.0f} s")


def format_status(batches: Sequence[Batch], records: PassRecords, inputs: Inputs) -> str:
    """Return a line for each batch with the duration of its last pass, and a summary."""
    lines = []
    remaining_seconds = []
    for batch in batches:
        seconds = records.last_duration_seconds(batch)
        has_passed = records.has_passed(batch, inputs)
        if not has_passed:
            remaining_seconds.append(seconds)
        duration = "" if seconds is None else _format_minutes(seconds)
        lines.append(f"{'passed' if has_passed else 'remaining':9}  {duration:>7}  {batch.name}")
    if not remaining_seconds:
        return "\n".join([*lines, "These suites have passed with their current inputs."])
    summary = f"Remaining: {len(remaining_seconds)} of {len(batches)}."
    if known_seconds := [seconds for seconds in remaining_seconds if seconds is not None]:
        summary += f" Expect {_format_minutes(sum(known_seconds))} for the {len(known_seconds)} with a known duration."
    return "\n".join([*lines, summary])


def _format_minutes(seconds: int) -> str:
    return f"{math.ceil(seconds / 60)} min"


def _read_inputs() -> Inputs:
    return Inputs(PROJECT, {name: value for name, value in os.environ.items() if name != "ETCD_DR_TEST_REQUIRE_TOOLS"})


def _collect(suites: Sequence[Suite]) -> list[Batch]:
    with tempfile.NamedTemporaryFile() as listing:
        command = [sys.executable, "-m", "pytest", "--collect-only", "-qqq", f"--list-suites={listing.name}"]
        environ = {**os.environ, "PYTEST_ADDOPTS": ""}
        result = subprocess.run(command, cwd=PROJECT, env=environ, capture_output=True, text=True, check=False)
        if result.returncode != 0:
            raise ToolError(f"pytest cannot collect the tests\n{result.stdout}{result.stderr}")
        test_ids = json.load(listing)
    return [batch for suite in suites for batch in split_into_batches(suite, test_ids[suite.name])]


def _run_batch(batch: Batch) -> set[str] | None:
    arguments = " ".join(["-p tools.observed_reads --hypothesis-profile=thorough", *batch.files])
    with tempfile.NamedTemporaryFile() as reads:
        # The user's pytest options are discarded, because a selection of tests must not count as the entire batch.
        variables = {"ETCD_DR_TEST_REQUIRE_TOOLS": "1", "PYTEST_ADDOPTS": "", "OBSERVED_READS_LOG": reads.name}
        if not _make("test", f"SUITE={batch.suite.name}", f"PYTEST_ARGS={arguments}", **variables):
            return None
        return set(os.fsdecode(reads.read()).splitlines())


def _make(*arguments: str, **variables: str) -> bool:
    # An inherited flag such as --ignore-errors would turn a failure into a pass.
    environ = {**os.environ, "MAKEFLAGS": "", **variables}
    command = ["make", "--silent", *arguments]
    return subprocess.run(command, cwd=PROJECT, env=environ, check=False).returncode == 0


if __name__ == "__main__":
    sys.exit(main())
