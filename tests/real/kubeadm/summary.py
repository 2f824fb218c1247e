"""Reports whether the tests on kubeadm nodes ran, so that a passing run cannot hide that they were skipped."""

from __future__ import annotations

import pytest

_USES_NODES = ("uses_kubeadm_nodes", True)


def pytest_itemcollected(item: pytest.Function) -> None:
    if "kubeadm_assets" in item.fixturenames:
        item.user_properties.append(_USES_NODES)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    def node_reports(outcome: str) -> list[pytest.TestReport]:
        reports = terminalreporter.getreports(outcome)
        return [report for report in reports if _USES_NODES in getattr(report, "user_properties", ())]

    passed = node_reports("passed")
    failed = node_reports("failed") + node_reports("error")
    skipped = node_reports("skipped")
    if not (passed or failed or skipped):
        return
    terminalreporter.section("kubeadm nodes")
    terminalreporter.line(f"Tests on real nodes: {len(passed)} passed, {len(failed)} failed, {len(skipped)} skipped.")
    if not (passed or failed):
        terminalreporter.line("NOT TESTED: the README path on kubeadm, and recovery of etcd in pods.", red=True)
