"""The results of checking blank machines that the user must see, or consent to, before the confirmation."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator

from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.kubeadm.hardening import KUBELET_SETTINGS, describe_hardening
from etcd_dr.domain.kubeadm.steps import RelaxWebhooks
from etcd_dr.domain.kubeadm.worker_tasks import format_names
from etcd_dr.domain.objects.relaxed_webhooks import WebhookExemption
from etcd_dr.domain.recovery.checks.blockers import with_override
from etcd_dr.domain.recovery.execution.journal import StepFacts, names_in
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.text import format_count
from etcd_dr.hints import ShellCommand, hint

RELAX_WEBHOOKS_FLAG = "--relax-webhooks"
COPIED_FILES = "node.copied_files"
WEBHOOK_DEADLOCK = "kubernetes.webhook_deadlock"
_ENDPOINT = "api endpoint"
_CLOUD_PROVIDER = "cloud provider"
_WORKERS = "workers"
MACHINE_WARNINGS = frozenset({_ENDPOINT, _WORKERS, _CLOUD_PROVIDER, KUBELET_SETTINGS})
_WITHOUT_MATCH_CONDITIONS = re.compile(r"v?1\.2[0-7]\.")


def exemptions_of(checked: StepFacts, key: str = "webhooks") -> list[WebhookExemption]:
    return [WebhookExemption.model_validate(entry) for entry in json.loads(str(checked.get(key) or "[]"))]


def relaxes_webhooks(plan: Plan) -> bool:
    return any(isinstance(step, RelaxWebhooks) for step in plan.steps)


def needs_consent(checked: StepFacts, plan: Plan) -> bool:
    """Return whether webhooks should be relaxed, and the user has not decided about that yet."""
    is_decided = relaxes_webhooks(plan) or WEBHOOK_DEADLOCK in plan.ignored_checks
    return bool(exemptions_of(checked)) and _can_relax(checked) and not is_decided


def is_deadlock_certain(checked: StepFacts) -> bool:
    return any(exemption.is_required for exemption in exemptions_of(checked))


def _can_relax(checked: StepFacts) -> bool:
    return not _WITHOUT_MATCH_CONDITIONS.match(str(checked["kubernetes_version"]))


def describe_machines(checked: StepFacts, plan: Plan, *, can_ask: bool) -> Iterator[Finding]:
    """Yield the findings in the facts of `CheckMachines`. `can_ask` is true if the user can still give consent."""
    if problems := checked.get("unadapted_files"):
        advice = hint(
            "Put a corrected file at the same path on each of these machines. To get the stored files, run:",
            ShellCommand("etcd-dr snapshot download --control-plane-files NEW-DIRECTORY"),
        )
        summary = f"copied files do not fit the new machines: {problems}"
        yield with_override(Finding(COPIED_FILES, Severity.CRITICAL, summary, advice), plan)
    if checked["old_endpoint"] != checked["endpoint"]:
        summary = f"the API endpoint changes from {checked['old_endpoint']} to {checked['endpoint']}"
        yield Finding(_ENDPOINT, Severity.WARNING, summary, hint(*_endpoint_advice(checked)))
    if workers := names_in(checked, "unreachable_workers"):
        yield Finding(
            _WORKERS,
            Severity.WARNING,
            f"the first new machine cannot reach the kubelets of these workers: {format_names(workers)}",
            "If they are lost too, continue, and replace them after the recovery.",
        )
    if checked.get("lacks_cloud_provider"):
        yield Finding(
            _CLOUD_PROVIDER,
            Severity.WARNING,
            "the lost Nodes have a providerID, but the known kubelet settings do not enable a cloud provider",
            "Before you continue, set KUBELET_EXTRA_ARGS to --cloud-provider=external or to --provider-id=ID in "
            "/etc/default/kubelet or /etc/sysconfig/kubelet on each new machine.",
        )
    yield from describe_hardening(checked)
    if exemptions_of(checked):
        yield with_override(_describe_webhooks(checked, plan, can_ask=can_ask), plan)


def _endpoint_advice(checked: StepFacts) -> Iterator[str]:
    yield (
        "Workers and other clients stay disconnected until you update them. The result lists the commands. "
        "Kubernetes starts to evict the pods of disconnected workers about five minutes after the control plane has "
        "started."
    )
    if objects := names_in(checked, "endpoint_settings"):
        yield f"The recovery sets the new endpoint in {format_names(objects)}. A changed workload restarts its pods."
    if objects := names_in(checked, "endpoint_mentions"):
        yield (
            f"The old address remains in {format_names(objects)}. If the pod network needs one of these objects, "
            "change it as soon as the API server responds."
        )
    if count := int(checked.get("unsearched_objects") or 0):
        yield (
            f"{format_count(count, 'encrypted object')} can be searched only after the API server has started. The "
            "recovery then updates KUBERNETES_SERVICE_HOST and kubeconfigs, and reports any other use."
        )


def _describe_webhooks(checked: StepFacts, plan: Plan, *, can_ask: bool) -> Finding:
    exemptions = exemptions_of(checked)
    is_required = is_deadlock_certain(checked)
    if is_required:
        effect = "would block the recovery"
    elif any(exemption.blocks_workers for exemption in exemptions):
        effect = "would block new workers"
    else:
        effect = "may block the recovery"
    summary = f"unreachable admission webhooks {effect}: {'; '.join(entry.description for entry in exemptions)}"
    if not _can_relax(checked):
        advice = (
            "etcd-dr can relax webhooks only in Kubernetes 1.28 and later. If a step waits, set their failurePolicy "
            "to Ignore until the new nodes are ready, and then back to Fail."
        )
        return Finding(WEBHOOK_DEADLOCK, Severity.WARNING, summary, advice)
    advice = hint(
        f"With {RELAX_WEBHOOKS_FLAG}, the webhooks skip only these resources until the new nodes are ready.",
        "etcd-dr also undoes this change if the recovery fails or is aborted.",
        "If a webhook's workers do not report, it stays relaxed for new workers, and you restore it."
        if exemptions_of(checked, "worker_webhooks")
        else "",
    )
    is_blocked = is_required and not relaxes_webhooks(plan) and not can_ask
    return Finding(WEBHOOK_DEADLOCK, Severity.CRITICAL if is_blocked else Severity.WARNING, summary, advice)
