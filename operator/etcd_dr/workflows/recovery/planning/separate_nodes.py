"""Checks the API servers on machines without etcd during planning.

A fault on such a machine must not block the recovery of etcd, so the machine is omitted from the plan instead.
"""

from __future__ import annotations

from datetime import datetime

from etcd_dr.concurrency import run_all
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.findings.evaluation import evaluate
from etcd_dr.domain.recovery.checks.blockers import check_findings, describe_unmet_needs, with_override
from etcd_dr.domain.recovery.checks.platform import needs_by_node
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.errors import NodeError
from etcd_dr.ports.control_plane import CheckableNode, ControlPlane

_TIMEOUT_SECONDS = 60.0


def find_obstacles(plan: Plan, control_plane: ControlPlane | None, *, now: datetime) -> dict[str, str]:
    """Return the problems of each node in `plan.api_servers` that would fail the preflight checks."""
    all_nodes = control_plane.nodes if control_plane is not None else ()
    nodes = {n.name: n for n in all_nodes if n.name in plan.api_servers and isinstance(n, CheckableNode)}

    def check(name: str) -> str:
        needs = needs_by_node(plan.steps, plan.platform)[name]
        try:
            report = nodes[name].examine_setup(deadline=_TIMEOUT_SECONDS)
            unmet = nodes[name].find_unmet_needs(
                programs=sorted(needs.programs),
                directories=(),
                controls_etcd=needs.controls_etcd,
                deadline=_TIMEOUT_SECONDS,
            )
        except NodeError as error:
            return error.message
        findings = evaluate(HostsObservation(now, platform=plan.platform, nodes=(report,)))
        problems = (*describe_unmet_needs(report, unmet), *check_findings(plan, report, needs, findings, now=now))
        return "; ".join(p.summary for p in problems if with_override(p, plan).severity is Severity.CRITICAL)

    return {name: problem for name, problem in zip(nodes, run_all(check, list(nodes)), strict=True) if problem}
