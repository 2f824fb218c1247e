"""Adds the results of the Kubernetes checks, and the tasks for new machines, to a recovery report."""

from __future__ import annotations

from collections.abc import Iterable

from etcd_dr.domain.kubeadm.machine_tasks import new_machine_tasks
from etcd_dr.domain.kubeadm.serving_certificates import serving_certificate_tasks
from etcd_dr.domain.kubeadm.steps import (
    AwaitNodes,
    CheckMachines,
    RestoreWebhooks,
    UpdateEndpoint,
    VerifyKubernetes,
    VerifyVersions,
)
from etcd_dr.domain.kubeadm.worker_tasks import reconnection_task, worker_tasks
from etcd_dr.domain.recovery.checks.version_advice import group_by_value
from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.domain.recovery.reporting.platform import ReportingRules, StepResults


class KubeadmReporting(ReportingRules):
    def kubernetes_facts(self, results: StepResults, *, gap: str) -> StepFacts:
        facts = results.of(AwaitNodes) | results.of(VerifyKubernetes) | results.of(RestoreWebhooks)
        if gap:
            facts["not_asked"] = "; ".join(map(str, filter(None, (gap, facts.get("not_asked")))))
        if versions := results.by_node("version", VerifyVersions):
            facts["version"] = group_by_value(versions)
        if task := reconnection_task(results.of(CheckMachines)):
            facts["clients_to_reconnect"] = task
        return facts

    def urgent_tasks(self, kubernetes: StepFacts) -> list[str]:
        return [*worker_tasks(kubernetes), *serving_certificate_tasks(kubernetes)]

    def endpoint_tasks(self, results: StepResults) -> Iterable[str]:
        updated = results.of(UpdateEndpoint)
        if objects := updated.get("outdated_objects"):
            yield (
                f"Check the objects that still contain the old API address. These objects were not updated: {objects}."
            )
        if updated and (objects := results.of(CheckMachines).get("endpoint_settings")):
            yield (
                "Set the new API endpoint in your Helm values or Git repository, or the next deployment reverts it. "
                f"It is used in {objects}. Restart any pod of theirs that still has the old endpoint."
            )

    def new_machine_tasks(self, results: StepResults) -> Iterable[str]:
        return new_machine_tasks(results.of(CheckMachines))
