"""Runs each test suite that has not yet passed on the current files (`make test-all`)."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable
from pathlib import Path

from .process import ToolError, log, run
from .suites import PROJECT, read_suites


def main() -> int:
    try:
        failed = run_remaining(read_suites(), PROJECT, _run_suite)
    except ToolError as error:
        log(f"cannot identify the files to test: {error}. Run `make test-all` in a Git checkout.")
        return 1
    except KeyboardInterrupt:
        log("interrupted. To continue, run `make test-all` again.")
        return 130
    if failed:
        log(f"failed suites: {', '.join(failed)}")
        return 1
    log("all suites have passed")
    return 0


def run_remaining(names: Iterable[str], checkout: Path, run_suite: Callable[[str], bool]) -> list[str]:
    """Run the suites, record those that pass, and return those that do not."""
    tree = _tree_id(checkout)
    records = checkout / ".passed-suites" / tree
    records.mkdir(parents=True, exist_ok=True)
    failed = []
    for name in names:
        if (records / name).exists():
            log(f"{name}: already passed")
            continue
        started_at = time.monotonic()
        has_passed = run_suite(name)
        if _tree_id(checkout) != tree:
            raise SystemExit(f"Files changed while the suite {name} was running. Run `make test-all` again.")
        log(f"{name}: {'passed' if has_passed else 'failed'} after {time.monotonic() - started_at:.0f} s")
        if has_passed:
            (records / name).touch()
        else:
            failed.append(name)
    return failed


def _run_suite(name: str) -> bool:
    # The user's pytest options are discarded, because a selection of tests must not count as the entire suite.
    command = ["make", "--no-print-directory", "test", f"SUITE={name}", "PYTEST_ARGS=--hypothesis-profile=thorough"]
    environ = {**os.environ, "ETCD_DR_TEST_REQUIRE_TOOLS": "1", "PYTEST_ADDOPTS": ""}
    return subprocess.run(command, cwd=PROJECT, env=environ, check=False).returncode == 0


def _tree_id(checkout: Path) -> str:
    """Return Git's hash of all files that it does not ignore, including uncommitted changes."""
    with tempfile.TemporaryDirectory() as scratch:
        environ = {**os.environ, "GIT_INDEX_FILE": f"{scratch}/index"}
        run("git", "add", "--all", cwd=checkout, env=environ)
        return run("git", "write-tree", cwd=checkout, env=environ).strip()


if __name__ == "__main__":
    sys.exit(main())
