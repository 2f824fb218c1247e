"""Tests the plugin that reports skipped tests."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

TESTS = """
import pytest
from skips import skip_for_missing_program

@pytest.mark.parametrize("program", ["helm", "helm", "age"])
def test_needs_a_program(program):
    skip_for_missing_program(f"{program} is not installed")
"""


@pytest.mark.parametrize(
    ("is_required", "status", "expected"),
    [("", 0, "     2  helm is not installed\n     1  age is not installed\n"), ("1", 1, "3 failed")],
)
def test_missing_programs_are_counted_or_required(tmp_path: Path, is_required: str, status: int, expected: str) -> None:
    (tmp_path / "test_example.py").write_text(TESTS)
    environ = {
        "PYTHONPATH": str(Path(__file__).parents[1]),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "ETCD_DR_TEST_REQUIRE_TOOLS": is_required,
    }
    command = [sys.executable, "-m", "pytest", "-p", "skips", f"--rootdir={tmp_path}"]

    result = subprocess.run(command, cwd=tmp_path, env=environ, capture_output=True, text=True, check=False)

    assert result.returncode == status
    assert expected in result.stdout
