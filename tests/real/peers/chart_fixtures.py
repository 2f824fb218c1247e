"""The fixture for the Helm chart."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from real.helm_chart import Chart


@pytest.fixture
def chart(stock_program: Callable[[str], Path], tmp_path: Path) -> Chart:
    """Return the chart, or skip the test if helm is not installed."""
    return Chart(stock_program("helm"), tmp_path)
