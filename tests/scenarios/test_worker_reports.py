"""After reprovisioning, the workers' heartbeats decide what remains to be done, whatever the earlier probe has found."""

from __future__ import annotations

import json
from functools import partial
from unittest import mock

import pytest

from builders.recovery import RecoveryHarness
from etcd_dr.domain.kubeadm.reporting import KubeadmReporting
from etcd_dr.domain.kubeadm.steps import CheckMachines, RelaxWebhooks, RestoreWebhooks
from etcd_dr.domain.nodes.node_objects import NodeObject
from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.domain.recovery.reporting.platform import StepResults
from etcd_dr.domain.stale_state import BlockingWebhook
from etcd_dr.ports.kubernetes import ApiAccess, ServiceWebhook
from etcd_dr.workflows.kubeadm.api_server import ApiServerPoller
from etcd_dr.workflows.kubeadm.worker_reports import await_workers
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution

CONFIGURATION = {"kind": "ValidatingWebhookConfiguration", "configuration": "policy"}
LOCATION = BlockingWebhook(**CONFIGURATION, place=0, service="policy/webhook", is_missing=False)
EXEMPTIONS = json.dumps([CONFIGURATION | {"webhook": "a.example", "scopes": [["pods", "cni"]], "is_required": False}])
WORKERS = ("with-webhook", "other")


def observe(recovery: RecoveryHarness, reporting: tuple[str, ...], **checked: str) -> StepFacts:
    """Wait for the workers. Those in `reporting` send their first heartbeat after the first query."""
    cluster = recovery.kubernetes
    cluster.pod_webhook = ServiceWebhook("a.example", LOCATION, frozenset({"with-webhook"}))
    for name in WORKERS:
        cluster.add_lost_node(name, f"{name}.example")
    server = cluster.open(ApiAccess("https://cp1.example:6443", b""))
    server.objects = mock.Mock(nodes=lambda deadline: tuple(map(NodeObject, WORKERS)))
    ports = recovery.recovery_ports()

    def pause(seconds: float) -> None:
        ports.pause(seconds)
        cluster.heartbeat_revisions |= dict.fromkeys(reporting, cluster.write())

    execution = mock.Mock(context=ports.context, limits=ports.limits, ports=mock.Mock(pause=pause))
    execution.plan.steps = [RelaxWebhooks(id="", phase=0)]
    execution.retry = partial(RecoveryExecution.retry, execution)
    execution.facts_of.return_value = {"old_endpoint": "a", "endpoint": "a", "worker_webhooks": EXEMPTIONS} | checked
    poller = ApiServerPoller("cp1", server, execution, ports.context.clock.monotonic() + 300, 20)
    return await_workers(poller, since=cluster.restored_revision)


@pytest.mark.parametrize("reporting", [WORKERS, ("with-webhook",)])
def test_nothing_remains_if_the_worker_of_the_webhook_reports_late(
    recovery: RecoveryHarness, reporting: tuple[str, ...]
) -> None:
    assert observe(recovery, reporting) == {}


@pytest.mark.parametrize(("granted", "needs_commands"), [(EXEMPTIONS, False), ("[]", True)], ids=["relaxed", "closed"])
def test_a_worker_that_accepted_connections_but_does_not_report_is_missing(
    recovery: RecoveryHarness, granted: str, needs_commands: bool
) -> None:
    facts = observe(recovery, ("other",), webhooks=granted)

    assert (facts["missing_workers"], facts["stranded_webhooks"]) == ("with-webhook", "a.example")
    assert bool(facts["webhooks_to_relax"]) == needs_commands


@pytest.mark.parametrize("change", [{"endpoint": "b"}, {"new_keys": "ca.crt, ca.key"}])
def test_a_running_worker_that_cannot_connect_yet_needs_no_replacement(
    recovery: RecoveryHarness, change: dict[str, str]
) -> None:
    facts = observe(recovery, (), unreachable_workers="other", **change)

    assert (facts["missing_workers"], facts["disconnected_workers"]) == ("other", "with-webhook")
    assert observe(recovery, (), **change)["webhooks_to_relax"] == ""


@pytest.mark.parametrize(
    ("change", "command"),
    [({"endpoint": "b"}, "systemctl restart kubelet"), ({"new_keys": "ca.crt, ca.key"}, "kubeadm reset")],
)
def test_workers_are_reconnected_before_their_webhooks_are_restored(change: dict[str, str], command: str) -> None:
    results = StepResults(
        [
            (mock.Mock(spec=CheckMachines), {"old_endpoint": "a", "endpoint": "a"} | change),
            (RestoreWebhooks(id="", phase=1), {"webhooks_to_restore": "Restore the webhooks."}),
        ]
    )
    rules = KubeadmReporting()

    reconnect, restore = rules.urgent_tasks(rules.kubernetes_facts(results, gap=""))

    assert command in reconnect
    assert restore == "Restore the webhooks."
    assert list(rules.new_machine_tasks(results)) == []
