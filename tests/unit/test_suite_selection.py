"""A run of one suite fails if a test of another suite cannot run."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tools.suites import PROJECT

HEADER = "import pytest\npytestmark = pytest.mark.suite('restore')\n"


@pytest.mark.parametrize(
    ("source", "message"),
    [
        ("from pathlib import RenamedClass", "cannot import name 'RenamedClass'"),
        ("def test_nodes(renamed_fixture): assert renamed_fixture", "requests the unknown fixture renamed_fixture"),
        ("@pytest.mark.suite('renamed')\ndef test_nodes(tmp_path): assert tmp_path", "belongs to no suite"),
    ],
    ids=["import", "fixture", "suite"],
)
def test_quick_suite_reports_a_broken_test_of_another_suite(tmp_path: Path, source: str, message: str) -> None:
    (tmp_path / "test_other_suite.py").write_text(HEADER + source)
    environ = {**os.environ, "PYTHONPATH": f"{PROJECT}:{PROJECT / 'tests'}", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-p", "xdist", "-p", "suite_selection", "--suite=quick"]

    result = subprocess.run(command, cwd=tmp_path, env=environ, capture_output=True, text=True, check=False)

    assert result.returncode == pytest.ExitCode.INTERRUPTED
    assert message in result.stdout
