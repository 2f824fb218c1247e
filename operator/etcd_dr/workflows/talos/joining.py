"""Waits for Talos nodes to join, promotes their learners, and reboots the nodes that have stopped trying.

Before 1.15, Talos looks for a cluster for 30 minutes after a boot. That time can run out at any point of a recovery, so
the reboot is not a separate step of the plan.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from contextlib import suppress
from dataclasses import replace
from urllib.parse import urlsplit

from etcd_dr.concurrency import run_all
from etcd_dr.domain.cluster import Member, format_etcd_id
from etcd_dr.domain.members.urls import url_host_port
from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.domain.talos.advice import talosctl, wipe_etcd_hint
from etcd_dr.domain.talos.methods import REPLACE_CONTAINER
from etcd_dr.domain.talos.node_state import TalosReport
from etcd_dr.domain.talos.steps import TalosAwaitMembers
from etcd_dr.errors import EtcdError, NodeFault
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.member_poll import poll_members
from etcd_dr.workflows.recovery.steps.member_steps import RETRYABLE_MEMBERSHIP_REASONS
from etcd_dr.workflows.talos.member_client import open_talos_member
from etcd_dr.workflows.talos.node_steps import inspect_talos_node, read_boot_id, reboot_and_wait

_PROMOTION_TIMEOUT_SECONDS = 660.0
"""How long to wait for a learner to be promoted on Talos.

Talos stops trying after 10 minutes. A successful promotion can take 135 seconds (siderolabs/talos#14097).
"""


def await_members(step: TalosAwaitMembers, execution: RecoveryExecution) -> StepFacts:
    """Wait until the nodes are voting members. Each node is rebooted at most once."""
    rebooted: list[str] = []

    def reboot_if_stopped(name: str) -> bool:
        if name in rebooted or not _needs_reboot(name, execution):
            return False
        rebooted.append(name)
        reboot_and_wait(name, execution, boot=read_boot_id(execution, name))
        return True

    run_all(reboot_if_stopped, step.nodes)
    while True:
        try:
            facts = await_voters(step, execution)
        except NodeFault:
            if not any(run_all(reboot_if_stopped, step.nodes)):
                raise
        else:
            return facts | {"rebooted": ", ".join(sorted(rebooted))} if rebooted else facts


def _needs_reboot(name: str, execution: RecoveryExecution) -> bool:
    with suppress(EtcdError):  # The wait reports a node that stays unreachable.
        talos = inspect_talos_node(execution, name)
        return talos.has_stopped_joining and not talos.release.is_container
    return False


def await_voters(step: TalosAwaitMembers, execution: RecoveryExecution) -> StepFacts:
    """Wait until the nodes serve requests as voters and agree on a leader. Other members are not queried.

    Raises NodeFault if a node has stopped trying to join, or if its learner is stuck.
    """
    promoter = _TalosLearnerPromoter(step, execution)

    def check() -> StepFacts:
        poll = poll_members(step, execution, open_member=open_talos_member)
        if poll.members is not None:
            promoter.check(poll.learners, running=poll.serving_ids)
        poll.check_serving()
        poll.check_membership()
        facts = poll.to_facts()
        return facts | {"members": facts["listed"]}  # Talos journals store the names instead of the count.

    return execution.retry(check, seconds=step.deadline_seconds)


class _TalosLearnerPromoter:
    """Detects stuck learners on Talos, and promotes learners if etcd API access is configured.

    Before 1.15, Talos retries joining the cluster for 30 minutes and learner promotion for 10 minutes. It does not retry
    promotion after a reboot (siderolabs/talos#13710), and the Talos API cannot promote a learner. A stuck learner
    prevents the next node from joining.

    Promotion through the etcd API takes about a second, whereas Talos 1.13 and earlier take one to two minutes.
    """

    def __init__(self, step: TalosAwaitMembers, execution: RecoveryExecution) -> None:
        self._step = step
        self._execution = execution
        self._learner_since: dict[int, float] = {}
        host = url_host_port(f"talos://{step.via}")[0]
        endpoints = execution.ports.etcd.endpoints if execution.ports.etcd is not None else ()
        self._endpoint = next((url for url in endpoints if url_host_port(url)[0] == host), None)

    def check(self, learners: Sequence[Member], *, running: Container[int]) -> None:
        now = self._execution.ports.context.clock.monotonic()
        self._learner_since = {member.id: self._learner_since.get(member.id, now) for member in learners}
        for member in learners:
            if now - self._learner_since[member.id] >= _PROMOTION_TIMEOUT_SECONDS and not self._is_retried(member):
                raise _stuck_learner_error(member, self._step, self._execution)
            if self._endpoint is not None and member.id in running:
                self._promote(member, self._endpoint)

    def _is_retried(self, learner: Member) -> bool:
        name = _node_of(learner, self._step) or self._step.via
        return inspect_talos_node(self._execution, name).retries_promotion

    def _promote(self, learner: Member, endpoint: str) -> None:
        execution = self._execution
        try:
            with execution.admin(endpoint) as admin:
                admin.promote(learner.id, deadline=execution.limits.call_deadline)
        except EtcdError as error:
            if error.context.get("reason") not in RETRYABLE_MEMBERSHIP_REASONS:
                execution.warn("recovery.not_promoted", node=self._step.via, error=error)
                self._endpoint = None


def _node_of(member: Member, step: TalosAwaitMembers) -> str:
    hosts = {urlsplit(url).hostname for url in member.peer_urls}
    return next((name for name in step.nodes if name in hosts), "")


def _stuck_learner_error(member: Member, step: TalosAwaitMembers, execution: RecoveryExecution) -> NodeFault:
    member_id = format_etcd_id(member.id)
    node = _node_of(member, step)
    return NodeFault(
        f"member {member.label} ({member_id}) is still a learner, and Talos stopped trying to promote it after ten "
        "minutes",
        subject=execution.plan.cluster,
        next_step=hint(
            "Remove the member:",
            ShellCommand(talosctl(step.via, "etcd", "remove-member", member_id)),
            _wipe_hint(node or "NODE_ADDRESS", execution, reference_node=node or step.via),
            "Finally, resume the recovery. The node joins the cluster again.",
        ),
        context={"member": member.name, "member_id": member_id, "reason": "learner-stuck"},
    )


def _wipe_hint(name: str, execution: RecoveryExecution, *, reference_node: str) -> str:
    try:
        talos = inspect_talos_node(execution, reference_node)
    except EtcdError:
        talos = TalosReport(name)
    if talos.release.is_container:
        return f"Then {REPLACE_CONTAINER}."
    return hint("Then wipe the member's node:", wipe_etcd_hint(replace(talos, address=name)))
