"""Assigns each test to exactly one suite of suites.toml, and implements the `--suite` option."""

from __future__ import annotations

import json
import os
from collections.abc import Generator
from pathlib import Path

import pytest

from tools.suites import QUICK, read_suites

_SUITES = read_suites()
_REAL_TESTS = Path(__file__).with_name("real")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--suite", choices=list(_SUITES), help="run only the tests of this suite (see tests/suites.toml)")
    parser.addoption("--list-suites", type=Path, metavar="FILE", help="write the test IDs of each suite as JSON")


@pytest.hookimpl(tryfirst=True)
def pytest_xdist_auto_num_workers(config: pytest.Config) -> int:
    """Run a cluster alone. Otherwise, use more workers than CPUs, because many tests wait for servers."""
    name = config.getoption("suite")
    if name is not None and _SUITES[name].has_nodes:
        return 0
    return len(os.sched_getaffinity(0)) + 1


@pytest.hookimpl(wrapper=True)
def pytest_pycollect_makeitem() -> Generator[None, object, object]:
    """Fail the collection of a file if one of its tests cannot run.

    `--suite` collects the tests of all suites, so the merge gate also checks the suites that it does not run.
    """
    collected = yield
    for item in collected if isinstance(collected, list) else ():
        name = _suite_of(item)
        if name not in _SUITES:
            raise pytest.Collector.CollectError(
                f'{item.nodeid} belongs to no suite. Add @pytest.mark.suite("NAME") with a name from tests/suites.toml.'
            )
        if "kubeadm_assets" in item.fixturenames and not _SUITES[name].has_nodes:
            raise pytest.Collector.CollectError(
                f"{item.nodeid} boots nodes, but the suite {name} has none. Move the test to a suite with nodes."
            )
        # pytest itself reports an unknown fixture only when it runs the test.
        if unknown := set(item.fixturenames) - {"request", *item._fixtureinfo.name2fixturedefs}:
            raise pytest.Collector.CollectError(f"{item.nodeid} requests the unknown fixture {min(unknown)}.")
    return collected


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Function]) -> None:
    if path := config.getoption("list_suites"):
        test_ids: dict[str, list[str]] = {name: [] for name in _SUITES}
        for item in items:
            test_ids[_suite_of(item)].append(item.nodeid)
        path.write_text(json.dumps(test_ids), "utf-8")
    if selected := config.getoption("suite"):
        items[:] = [item for item in items if _suite_of(item) == selected]


def _suite_of(item: pytest.Function) -> str | None:
    """Return the suite that the most specific mark names: that of a parameter, the function, its class or its file."""
    names = [mark.args[0] for node in item.listchain() for mark in node.own_markers if mark.name == "suite"]
    if names:
        return names[-1]
    return None if item.path.is_relative_to(_REAL_TESTS) else QUICK
