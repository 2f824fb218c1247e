"""Selects the tests against real programs for each suite."""

from __future__ import annotations

from pathlib import Path

import pytest


def pytest_itemcollected(item: pytest.Item) -> None:
    """Exclude the test from `make test` unless it is marked `quick`."""
    if item.get_closest_marker("quick") is None:
        item.add_marker("slow")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Ignore files without selected tests, which saves every worker the time to import them."""
    if not collection_path.match("test_*.py"):
        return None
    mark_expression = config.getoption("markexpr")
    source = collection_path.read_text("utf-8")
    if "not slow" in mark_expression and "mark.quick" not in source:
        return True
    if "not matrix" in mark_expression and "pytestmark = pytest.mark.matrix" in source:
        return True
    return None
