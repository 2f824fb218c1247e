"""The reporting rules for Talos, whose etcd always belongs to Kubernetes."""

from __future__ import annotations

from collections.abc import Iterable

from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.reporting.platform import ReportingRules, StepResults
from etcd_dr.domain.talos.steps import TalosVerifyCluster, config_steps


class TalosReporting(ReportingRules):
    def stores_kubernetes(self, results: StepResults, kubernetes: StepFacts) -> bool:
        return bool(kubernetes or results.of(TalosVerifyCluster))

    def has_kubernetes_nodes(self, plan: Plan) -> bool:
        return True

    def new_machine_advice(self, plan: Plan) -> Iterable[str]:
        if config_steps(plan.steps):
            return ["If you no longer have a talosconfig, see `etcd-dr docs renew-a-talosconfig`."]
        return super().new_machine_advice(plan)
