"""Configuration for the contract suites, which run the same tests against fakes and real implementations."""

from __future__ import annotations

import pytest


def pytest_itemcollected(item: pytest.Item) -> None:
    """Mark tests that start a dedicated cluster as slow. In the quick suite, the fake covers the same behavior."""
    if "fresh_cluster" in getattr(item, "fixturenames", ()):
        item.add_marker("slow")
