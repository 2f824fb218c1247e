"""Adds the state of the test machines to the report of a failed test, before their disks are deleted."""

from __future__ import annotations

import subprocess
from collections.abc import Generator

import pytest

from real.kubeadm.machines import Machine, running_machines

_MAX_LINE_LENGTH = 300
# The kubelet of a worker logs an error every second, because the directory for static pods does not exist.
_NODE_STATE_SCRIPT = """\
df -h /
crictl ps --all --state exited
journalctl --unit kubelet --output cat | grep '^[EW]' | grep -v 'read config path' | tail -n 5
"""
_CLUSTER_STATE_SCRIPT = """\
set -e
get() { kubectl --kubeconfig /etc/kubernetes/admin.conf --request-timeout 10s get --all-namespaces "$@"; }
get nodes -o 'custom-columns=NODE:metadata.name,CONDITIONS:status.conditions[?(@.status=="True")].type,TAINTS:spec.taints[*].key'
get pods -o wide
get events --field-selector type=Warning --sort-by lastTimestamp | tail -n 15 | tr -s ' '
"""


def _output(machine: Machine, script: str) -> tuple[bool, str]:
    """Return whether the script succeeded, and its output."""
    try:
        result = machine.attempt("sh", "-c", script)
    except subprocess.TimeoutExpired:
        return False, "timed out\n"
    lines = (result.stdout + result.stderr).splitlines()
    return result.returncode == 0, "".join(f"{line[:_MAX_LINE_LENGTH]}\n" for line in lines)


def describe(machines: list[Machine]) -> str:
    """Return the state of the cluster, from the first machine that can read it, and the state of each node."""
    nodes = [machine for machine in machines if (machine.disk / "var/lib/kubelet/config.yaml").exists()]
    sections = []
    for node in nodes:
        succeeded, output = _output(node, _CLUSTER_STATE_SCRIPT)
        sections.append(f"The cluster, as seen from {node.name}:\n{output}")
        if succeeded:
            break
    sections += [f"Node {node.name}:\n{_output(node, _NODE_STATE_SCRIPT)[1]}" for node in nodes]
    return "\n".join(sections)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed and (state := describe(running_machines())):
        report.sections.append(("state of the kubeadm nodes", state))
    return report
