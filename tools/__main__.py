"""Install etcd and the missing programs of some test suites: `python -m tools [SUITE ...]`.

The exit status is 1 if no suitable etcd is available. Other programs are optional, unless `ETCD_DR_TEST_REQUIRE_TOOLS=1`
is set.
"""

from __future__ import annotations

import argparse
import os
import sys
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from . import requirements
from .install_directory import InstallDirectory
from .process import ToolError, log
from .requirements import Requirement
from .suites import PROJECT, Suite, parse_suite


def main() -> int:
    parser = argparse.ArgumentParser(prog="tools", description="Install etcd and the programs for the tests.")
    parser.add_argument("suites", nargs="*", type=parse_suite, metavar="SUITE", help="a name from tests/suites.toml")
    parser.add_argument(
        "--program",
        action="append",
        default=[],
        choices=list(requirements.catalog()),
        metavar="NAME",
        help="an additional program",
    )
    options = parser.parse_args()
    selection = requirements_of(options.suites, *options.program)
    install_dir = InstallDirectory(Path(os.environ.get("ETCD_DR_TOOLS_DIR") or PROJECT / ".tools").absolute())
    require_all = os.environ.get("ETCD_DR_TEST_REQUIRE_TOOLS") == "1"
    return 0 if install_all(selection, install_dir, require_all=require_all) else 1


def requirements_of(suites: Sequence[Suite], *programs: str) -> list[Requirement]:
    catalog = requirements.catalog()
    names = ["etcd", *(name for suite in suites for name in suite.tools), *programs]
    return [catalog[name] for name in dict.fromkeys(names)]


def install_all(selection: Sequence[Requirement], install_dir: InstallDirectory, *, require_all: bool) -> bool:
    """Install the missing programs, and return whether the demo or the tests can run."""
    missing = [requirement for requirement in selection if not requirement.is_met(install_dir)]
    if not missing:
        return True
    with install_dir.lock(), ThreadPoolExecutor() as pool:
        errors = pool.map(partial(_install, install_dir), missing)
        failures = [(requirement, error) for requirement, error in zip(missing, errors, strict=True) if error]
    fatal_errors = [error for requirement, error in failures if requirement.is_essential or require_all]
    if fatal_errors:
        log("\n".join(fatal_errors))
        return False
    for _, error in failures:
        log(f"{error} Until then, the tests that need a missing program are skipped.")
    return True


def _install(install_dir: InstallDirectory, requirement: Requirement) -> str | None:
    """Try each source in turn. Return an error message if none of them works."""
    if requirement.is_met(install_dir):  # Another process installed it while this one waited for the lock.
        return None
    started_at = time.monotonic()
    causes = []
    for source, fetch in requirement.sources.items():
        try:
            fetch(install_dir)
            if not requirement.is_met(install_dir):
                raise ToolError("its version is not suitable")
        except ToolError as error:
            causes.append(f"  {source}: {error}")
        else:
            log(f"installed {requirement.name} ({source}, {time.monotonic() - started_at:.0f} s)")
            return None
    return "\n".join([f"cannot install {requirement.name}", *causes, requirement.remedy])


if __name__ == "__main__":
    sys.exit(main())
