"""The situations in which a webhook deadlocks a recovery. tests/real/test_admission.py tests the matching rules."""

from __future__ import annotations

import io
import json
from typing import Any
from unittest import mock

import pytest

from builders.planning import ALL_MEMBERS, PlanningHarness
from builders.restore_output import restore_choice
from builders.webhook_cluster import (
    POD_RULE,
    cluster_objects,
    except_namespaces,
    manifest,
    selector,
    webhook_configuration,
)
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.cli.output import Screen
from etcd_dr.cli.recovery.prompts import Prompter
from etcd_dr.cli.recovery.terminal_dialog import TerminalDialog
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.kubeadm.cluster_records import ClusterRecords
from etcd_dr.domain.kubeadm.machine_findings import describe_machines, needs_consent
from etcd_dr.domain.kubeadm.steps import CheckMachines
from etcd_dr.domain.kubeadm.webhook_deadlocks import predict_deadlocks
from etcd_dr.domain.objects.body import ObjectBody
from etcd_dr.domain.objects.relaxed_webhooks import WebhookExemption
from etcd_dr.domain.objects.stored import StoredObject
from etcd_dr.domain.recovery.candidate import PlanOptions
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.errors import Cancelled
from etcd_dr.workflows.kubeadm.checks import KubeadmChecks
from etcd_dr.workflows.recovery.dialog import RestoreRequest

NEW_NAME = {"is_total_loss": True, "needs_network_pods": True}
OLD_NAME = {"is_total_loss": True, "needs_network_pods": False}
SURVIVOR = {"is_total_loss": False, "needs_network_pods": True}
EVERYWHERE = {"namespaceSelector": {}}
CONDITIONAL = {"matchConditions": [{"name": "own", "expression": "true"}]}
KUBE_SYSTEM = manifest("v1", "Namespace", "kube-system", labels={"kubernetes.io/metadata.name": "kube-system"})
LOST_SITE = OLD_NAME | {"lost_workers": {"worker"}}
ISTIO = EVERYWHERE | {"objectSelector": selector("sidecar.istio.io/inject", "In", "true")}
GATEKEEPER = EVERYWHERE | {"rules": [POD_RULE | {"resources": ["namespaces"]}]}
RANCHER = EVERYWHERE | {"rules": [POD_RULE | {"resources": ["secrets"]}]}
LONGHORN = {"rules": [POD_RULE | {"resources": ["nodes"], "operations": ["UPDATE"]}]}


def stored(document: dict[str, Any]) -> StoredObject:
    return StoredObject(document["apiVersion"], document["kind"], f"{document['kind'].lower()}s", ObjectBody(document))


def predict(situation: dict[str, Any], webhook_node: str = "worker", **webhook: Any) -> list[WebhookExemption]:
    manifests = [*cluster_objects(webhook_node=webhook_node), KUBE_SYSTEM, webhook_configuration(**webhook)]
    records = ClusterRecords(list(map(stored, manifests)))
    return predict_deadlocks(records, lost_nodes={"cp2"}, **situation)


def plan_for(lost: list[str], **options: Any) -> Plan:
    harness = PlanningHarness()
    harness.save_snapshot()
    harness.power_off(*lost)
    harness.declare_lost(*lost)
    for name in lost:
        harness.add_blank_machine(f"new-{name}")
    return harness.plan(PlanOptions(**options))


@pytest.mark.parametrize(
    ("situation", "webhook_node", "webhook", "scopes"),
    [
        (NEW_NAME, "worker", {}, [("pods", "network")]),
        (NEW_NAME, "worker", EVERYWHERE, [("pods", "network")]),
        (NEW_NAME, "cp2", EVERYWHERE, [("pods", "network"), ("pods", "policy")]),
        (NEW_NAME, "worker", {"rules": [POD_RULE | {"resources": ["nodes"]}]}, [("nodes", "")]),
        (NEW_NAME, "worker", {"clientConfig": {"url": "https://policy.example.com"}}, []),
        (NEW_NAME, "", {}, []),
        (OLD_NAME, "worker", EVERYWHERE, []),
        (OLD_NAME, "cp2", EVERYWHERE, [("pods", "policy")]),
        (SURVIVOR, "worker", EVERYWHERE, []),
        (SURVIVOR, "cp2", {}, []),
        (SURVIVOR | {"lost_workers": {"worker"}}, "worker", {}, [("pods", "network")]),
        (LOST_SITE | {"has_joins": True}, "worker", {}, [("pods", "network")]),
        (LOST_SITE, "another-worker", EVERYWHERE, []),
        (LOST_SITE, "worker", GATEKEEPER, []),
        (LOST_SITE, "worker", ISTIO, []),
        (NEW_NAME, "cp2", ISTIO, []),
        (NEW_NAME, "worker", RANCHER, [("secrets", "kube-system")]),
        (OLD_NAME, "cp2", RANCHER, [("secrets", "kube-system")]),
        (LOST_SITE, "worker", RANCHER, [("secrets", "kube-system")]),
        (NEW_NAME, "worker", LONGHORN, [("nodes", "")]),
        (LOST_SITE, "worker", LONGHORN, [("nodes", "")]),
        (
            NEW_NAME | {"updated_objects": [stored(manifest("apps/v1", "DaemonSet", "network/flannel"))]},
            "worker",
            {"rules": [POD_RULE | {"apiGroups": ["apps"], "resources": ["*"], "operations": ["UPDATE"]}]},
            [("daemonsets", "network")],
        ),
        (SURVIVOR, "cp2", EVERYWHERE, [("pods", "policy")]),
    ],
)
def test_exempts_only_the_writes_that_make_the_webhook_reachable(
    situation: dict[str, Any], webhook_node: str, webhook: dict[str, Any], scopes: list[tuple[str, str]]
) -> None:
    exemptions = predict(situation, webhook_node, **webhook)

    assert [scope for exemption in exemptions for scope in exemption.scopes] == scopes
    assert all(exemption.is_required for exemption in exemptions)


@pytest.mark.parametrize(
    ("webhook", "version", "options", "severity", "asks"),
    [
        ({}, "v1.34.3", {}, Severity.CRITICAL, True),
        ({}, "v1.34.3", {"relax_webhooks": True}, Severity.WARNING, False),
        ({}, "v1.34.3", {"ignored_checks": ("kubernetes.webhook_deadlock",)}, Severity.WARNING, False),
        ({}, "v1.27.9", {}, Severity.WARNING, False),
        (CONDITIONAL, "v1.34.3", {}, Severity.WARNING, True),
    ],
)
def test_a_script_stops_only_for_a_certain_deadlock_without_consent(
    webhook: dict[str, Any], version: str, options: dict[str, Any], severity: Severity, asks: bool
) -> None:
    exemptions = json.dumps([exemption.model_dump() for exemption in predict(NEW_NAME, **webhook)])
    facts = {"webhooks": exemptions, "kubernetes_version": version, "old_endpoint": "api", "endpoint": "api"}
    plan = plan_for(ALL_MEMBERS, **options)

    [finding] = describe_machines(facts, plan, can_ask=False)

    assert finding.severity is severity
    assert needs_consent(facts, plan) == asks


@pytest.mark.parametrize("lost", [["cp3"], ["cp2", "cp3"], ALL_MEMBERS])
def test_webhooks_are_relaxed_until_the_nodes_are_ready_but_not_in_the_final_snapshot(lost: list[str]) -> None:
    plan = plan_for(lost, relax_webhooks=True)

    phases = {step.kind: step.phase for step in plan.steps}
    kinds = ["check-machines", "relax-webhooks", "record-nodes", "await-nodes", "restore-webhooks", "take-snapshot"]
    assert [phases[kind] for kind in kinds] == sorted({phases[kind] for kind in kinds})
    assert Plan.model_validate_json(plan.model_dump_json()).digest == plan.digest


def test_a_webhook_on_lost_workers_blocks_their_replacements_but_not_a_reused_node() -> None:
    [exemption] = predict(LOST_SITE, **EVERYWHERE)

    assert exemption.scopes == (("pods", "network"), ("pods", "policy"))
    assert exemption.blocks_workers
    assert not exemption.is_required


def predict_with_disconnected_worker(situation: dict[str, Any], *taints: str) -> list[WebhookExemption]:
    worker = manifest("v1", "Node", "worker", spec={"taints": [{"key": key, "effect": "NoExecute"} for key in taints]})
    records = ClusterRecords(list(map(stored, [*cluster_objects(), KUBE_SYSTEM, worker, webhook_configuration()])))
    return predict_deadlocks(records, lost_nodes={"cp2"}, disconnects_workers=True, **situation)


@pytest.mark.parametrize("situation", [SURVIVOR, OLD_NAME | {"has_joins": True}])
@pytest.mark.parametrize(("taint", "is_certain"), [("node.kubernetes.io/unreachable", True), ("dedicated", False)])
def test_a_webhook_on_disconnected_workers_blocks_new_machines(
    situation: dict[str, Any], taint: str, is_certain: bool
) -> None:
    [exemption] = predict_with_disconnected_worker(situation, taint)

    assert exemption.scopes == (("pods", "network"),)
    assert exemption.is_required == is_certain


def test_a_webhook_on_disconnected_workers_does_not_block_a_reused_node() -> None:
    assert predict_with_disconnected_worker(OLD_NAME) == []


@pytest.mark.parametrize(("skipped", "expected"), [("policy", []), ("default", ["policy", "monitoring"])])
def test_two_webhooks_are_relaxed_only_if_each_blocks_the_other(skipped: str, expected: list[str]) -> None:
    second = webhook_configuration(
        clientConfig={"service": {"namespace": "monitoring", "name": "webhook"}},
        namespaceSelector=except_namespaces("monitoring", "network", skipped),
    )
    first = webhook_configuration(namespaceSelector=except_namespaces("policy", "network"))
    manifests = [*cluster_objects(), manifest("v1", "Service", "monitoring/webhook"), second, first]

    exemptions = predict_deadlocks(ClusterRecords(list(map(stored, manifests))), lost_nodes=(), **LOST_SITE)

    assert [namespace for exemption in exemptions for _, namespace in exemption.scopes] == expected


def decline_to_relax(plan: Plan, exemptions: list[WebhookExemption]) -> Plan:
    facts = {"webhooks": json.dumps([entry.model_dump() for entry in exemptions]), "kubernetes_version": "v1.34.3"}
    answers = io.StringIO("no\n")
    prompter = Prompter(answers, Screen(io.StringIO()), subject="prod", cancellation=CancellationSwitch())
    request = RestoreRequest(choice=restore_choice())
    dialog = TerminalDialog(mock.Mock(complete_commands=str), request, prompter, verbose=False, is_quiet=True)
    check = next(step for step in plan.steps if isinstance(step, CheckMachines))
    return KubeadmChecks().obtain_consent(plan, {check.id: facts}, dialog)


def test_declining_cancels_the_recovery_only_if_the_deadlock_is_certain() -> None:
    plan = plan_for(ALL_MEMBERS)

    assert decline_to_relax(plan, predict(NEW_NAME, **CONDITIONAL)) == plan
    assert decline_to_relax(plan, predict(LOST_SITE)) == plan
    with pytest.raises(Cancelled):
        decline_to_relax(plan, predict(NEW_NAME))
