"""The mutation plugin and the summaries of skipped tests, run on a small project in a separate pytest process."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[3]
SOURCE = """\
class Policy:
    limit = 3

    def __init__(self, count):
        self.count = count

    @property
    def is_exceeded(self):
        return self.count > self.limit
"""


def run_pytest(project: Path, plugin: str, tests: str, **variables: str) -> subprocess.CompletedProcess[str]:
    (project / "pytest.ini").touch()
    (project / "test_example.py").write_text(tests)
    environment = {"PYTHONPATH": f"{ROOT}:{ROOT / 'tests'}", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", **variables}
    return subprocess.run(
        [sys.executable, "-B", "-m", "pytest", "-p", plugin],
        cwd=project,
        env=os.environ | environment,
        capture_output=True,
        text=True,
        check=False,
    )


def mutate(project: Path, assertion: str, *, equivalents: str = "") -> subprocess.CompletedProcess[str]:
    """Run the only mutant of SOURCE, which replaces `>` with `>=`, against a test with this assertion."""
    (project / "policy.py").write_text(SOURCE)
    (project / "tests/mutation").mkdir(parents=True, exist_ok=True)
    (project / "tests/mutation/area.toml").write_text(f'["policy.py"]\n{equivalents}')
    tests = f"from policy import Policy\nonce = iter([True])\ndef test_policy():\n    assert {assertion}\n"
    return run_pytest(project, "tools.mutation.plugin", tests)


def test_boundary_test_catches_the_mutant_of_a_property(tmp_path: Path) -> None:
    result = mutate(tmp_path, "not Policy(3).is_exceeded")

    assert result.returncode == 0, result.stdout
    assert "1 caught" in result.stdout


def test_surviving_mutant_is_printed_and_fails_the_run(tmp_path: Path) -> None:
    result = mutate(tmp_path, "Policy(9).is_exceeded")

    assert result.returncode == 1
    assert re.search(r"survived: policy.py Policy.is_exceeded:\w{6}", result.stdout)
    assert "+        return self.count >= self.limit" in result.stdout


def test_failure_that_also_occurs_without_the_mutant_does_not_count(tmp_path: Path) -> None:
    result = mutate(tmp_path, "Policy(9).is_exceeded and next(once, False)")

    assert "1 survived" in result.stdout


def test_crash_does_not_count_as_detection(tmp_path: Path) -> None:
    result = mutate(tmp_path, "Policy(9).is_exceeded and (next(once, False) or __import__('os')._exit(1))")

    assert "excluded after a crash: test_example.py::test_policy" in result.stdout
    assert "1 survived" in result.stdout


def test_rejects_an_equivalent_mutant_that_no_longer_exists(tmp_path: Path) -> None:
    result = mutate(tmp_path, "True", equivalents='"removed:123456" = "A reason."')

    assert result.returncode == pytest.ExitCode.USAGE_ERROR
    assert "removed:123456" in result.stderr


def test_summary_warns_if_no_test_ran_on_nodes(tmp_path: Path) -> None:
    tests = """\
import os
from real.kubeadm.fixtures import kubeadm_assets
os.geteuid = lambda: 1000
def test_on_a_node(kubeadm_assets): ...
def test_without_a_node(): ...
"""

    result = run_pytest(tmp_path, "real.kubeadm.summary", tests, ETCD_DR_TEST_REQUIRE_NODES="")

    assert "Tests on real nodes: 0 passed, 0 failed, 1 skipped." in result.stdout
    assert "NOT TESTED" in result.stdout


@pytest.mark.parametrize(
    ("is_required", "status", "expected"),
    [("", 0, "     2  helm is not installed\n     1  age is not installed\n"), ("1", 1, "3 failed")],
)
def test_missing_programs_are_counted_or_required(tmp_path: Path, is_required: str, status: int, expected: str) -> None:
    tests = """\
import pytest
from skips import skip_for_missing_program
@pytest.mark.parametrize("program", ["helm", "helm", "age"])
def test_needs_a_program(program):
    skip_for_missing_program(f"{program} is not installed")
"""

    result = run_pytest(tmp_path, "skips", tests, ETCD_DR_TEST_REQUIRE_TOOLS=is_required)

    assert result.returncode == status
    assert expected in result.stdout
