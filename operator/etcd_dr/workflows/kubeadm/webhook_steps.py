"""Relaxes the admission webhooks that would block a recovery, and restores them.

An exemption is a named match condition, so it can be removed without any record of the webhook's earlier state.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress

from etcd_dr.concurrency import start_call
from etcd_dr.domain.kubeadm.machine_findings import exemptions_of
from etcd_dr.domain.kubeadm.steps import AwaitNodes, RelaxWebhooks, RestoreWebhooks
from etcd_dr.domain.objects.relaxed_webhooks import CONDITION_NAME, WebhookExemption, restore_webhooks_hint
from etcd_dr.domain.recovery.execution.journal import StepFacts, names_in
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.errors import EtcdDrError, KubernetesError
from etcd_dr.ports.kubernetes import ApiServer
from etcd_dr.workflows.kubeadm.access import call_server, checked_facts, planned_setup
from etcd_dr.workflows.kubeadm.api_server import ApiServerInaccessible, open_api_server
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution

_INTERVAL_SECONDS = 0.5
_RESTORE_ATTEMPTS = 3


def relax_webhooks(_: RelaxWebhooks, execution: RecoveryExecution) -> StepFacts:
    exemptions = exemptions_of(checked_facts(execution))
    if planned_setup(execution).donor:  # Otherwise, `keep_relaxed` waits for the API server that kubeadm starts.
        _set_exemptions(exemptions, execution)
    return {"exemptions": "; ".join(exemption.description for exemption in exemptions)}


def undo_relax_webhooks(_: RelaxWebhooks, execution: RecoveryExecution) -> StepFacts:
    if execution.plan.expected is None:  # Otherwise, the abort discards the data that contains the webhooks.
        _set_exemptions((), execution)
    return {}


def restore_webhooks(_: RestoreWebhooks, execution: RecoveryExecution) -> StepFacts:
    """Restore the webhooks, except for those that are down until a worker has joined, and would block that worker."""
    checked = checked_facts(execution)
    stranded = names_in(execution.facts_of(AwaitNodes) or {}, "stranded_webhooks")
    needed = {exemption.webhook for exemption in exemptions_of(checked, "worker_webhooks")}.intersection(stranded)
    _set_exemptions([exemption for exemption in exemptions_of(checked) if exemption.webhook in needed], execution)
    return call_server(execution, lambda server: list_relaxed_webhooks(server, execution))


def list_relaxed_webhooks(server: ApiServer, execution: RecoveryExecution) -> StepFacts:
    relaxed = server.relaxed_webhooks(deadline=execution.limits.change_deadline)
    return {"webhooks_to_restore": restore_webhooks_hint(relaxed)} if relaxed else {}


def relaxed_phases(plan: Plan) -> range:
    phases = [step.phase for step in plan.steps if isinstance(step, RelaxWebhooks | RestoreWebhooks)]
    return range(*phases) if phases else range(0)


@contextmanager
def keep_relaxed(execution: RecoveryExecution) -> Iterator[None]:
    """Keep the exemptions in place during the enclosed steps, and remove them however those steps end.

    They are applied repeatedly, because controllers such as Kyverno revert changes to their webhooks.
    """
    exemptions = exemptions_of(checked_facts(execution))
    if not exemptions:
        yield
        return
    is_over = threading.Event()
    with ExitStack() as connections:
        applying = start_call(_apply_until, is_over, exemptions, execution, connections)
        try:
            yield
        finally:
            is_over.set()
            if not _try_to_restore(applying.result(), execution):
                execution.ports.warn(
                    "the admission webhooks may still be relaxed, because the API server did not respond. Resume or "
                    f"abort the recovery, or remove their match condition {CONDITION_NAME}."
                )


def _apply_until(
    is_over: threading.Event,
    exemptions: Sequence[WebhookExemption],
    execution: RecoveryExecution,
    connections: ExitStack,
) -> ApiServer | None:
    """Return the connection, because no new one can be opened after Ctrl-C."""
    server = None
    while True:
        with suppress(EtcdDrError, ApiServerInaccessible):  # The steps report an API server that stays down.
            if server is None:
                node = planned_setup(execution).first_node
                server = connections.enter_context(open_api_server(node, execution, seconds=0)).server
            server.set_webhook_exemptions(exemptions, deadline=execution.limits.call_deadline)
        if is_over.wait(_INTERVAL_SECONDS):
            return server


def _try_to_restore(server: ApiServer | None, execution: RecoveryExecution) -> bool:
    if server is None:
        return False
    for _ in range(_RESTORE_ATTEMPTS):
        with suppress(KubernetesError):
            server.set_webhook_exemptions((), deadline=execution.limits.call_deadline)
            return True
    return False


def _set_exemptions(exemptions: Sequence[WebhookExemption], execution: RecoveryExecution) -> None:
    deadline = execution.limits.change_deadline
    call_server(execution, lambda server: server.set_webhook_exemptions(exemptions, deadline=deadline))
