"""Every finding code of the health check has tests in this directory.

The check reads the source of the test files, so the result does not depend on which tests are selected or on their
order. test_host_rules.py and test_talos_rules.py have their own checks for the codes of `doctor`.
"""

from __future__ import annotations

import ast
from collections.abc import Callable
from pathlib import Path

from builders.findings import assert_finding, assert_no_finding
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.findings.evaluation import finding_codes

# The `copy.*` codes are tested in tests/scenarios/test_operator_copies.py.
CODES = {code for code in finding_codes(ClusterCheck) if not code.startswith("copy.")}


def codes_passed_to(assertion: Callable[..., object]) -> set[str]:
    """Return the string literals that the rule tests pass to `assertion` as its second argument."""
    codes = set()
    for path in Path(__file__).parent.glob("test_*_rules.py"):
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            match node:
                case ast.Call(func=ast.Name(name), args=[_, ast.Constant(code), *_]) if name == assertion.__name__:
                    codes.add(code)
    return codes


def test_every_code_has_a_test_that_triggers_it() -> None:
    assert CODES - codes_passed_to(assert_finding) == set(), "add a test that calls assert_finding"


def test_every_code_has_a_test_that_does_not_trigger_it() -> None:
    # test_pod_rules.py checks the complete list of findings instead.
    codes = {code for code in CODES if not code.startswith(("statefulset.", "pod."))}

    assert codes - codes_passed_to(assert_no_finding) == set(), "add a test that calls assert_no_finding"
