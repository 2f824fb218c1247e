"""Polls the kube-apiserver of one node directly, using that node's admin kubeconfig."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from typing import TypeVar

from etcd_dr.domain.nodes.environment import unavailable_webhooks_difference
from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.domain.recovery.execution.log_excerpt import quote_explaining_lines
from etcd_dr.domain.recovery.plan import API_SERVER
from etcd_dr.domain.stale_state import fail_open_hint
from etcd_dr.errors import ApiUnreachable, ConfigError, KubernetesError, MemberTimeout, NodeError, NodeFault
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.kubernetes import ApiServer
from etcd_dr.workflows.recovery.steps.execution import ConditionNotMet, RecoveryExecution

_UNAUTHORIZED = 401
_DROPPED_PACKETS_TIMEOUT_SECONDS = 20.0
_UNREACHABLE_WEBHOOK = re.compile(r'failed calling webhook "([^"]+)"')
_RBAC_DENIAL = re.compile(r'forbidden: User "([^"]+)" cannot (.+)')
NO_API_ACCESS = "the node has no kube-apiserver or no admin kubeconfig"
_ETCD_IS_HEALTHY_HINT = "The problem is not in etcd."
ResultT = TypeVar("ResultT")


class ApiServerInaccessible(Exception):
    """A kube-apiserver cannot be accessed from this machine."""


class NodeNotReady(ConditionNotMet):
    """An unmet condition of `node`, which can differ from the node whose API server is polled."""

    def __init__(self, message: str, node: str) -> None:
        super().__init__(message)
        self.node = node


@dataclass(frozen=True, slots=True)
class ApiServerPoller:
    """Polls a node's kube-apiserver until a check passes or the monotonic deadline `expires_at` is reached.

    If connections still time out after `dropped_seconds`, the server is considered unreachable from this machine,
    because a stopped server would cause "connection refused" instead.
    """

    node: str
    server: ApiServer
    execution: RecoveryExecution
    expires_at: float
    dropped_seconds: float

    def poll(self, check: Callable[[ApiServer], ResultT], *, checks_server: bool = False) -> ResultT:
        """Retry `check` while it raises `ConditionNotMet` or KubernetesError.

        Set `checks_server` if the condition is about the API server itself. Otherwise, the server's log cannot explain
        an unmet condition, and is quoted only if the last request failed.

        Raises NodeFault on a timeout or certificate error, and `ApiServerInaccessible` if the server drops packets or
        rejects the credentials.
        """
        clock = self.execution.context.clock
        started_at = clock.monotonic()

        is_server_failing, failing_node = checks_server, self.node

        def attempt() -> ResultT:
            nonlocal is_server_failing, failing_node
            is_server_failing, failing_node = checks_server, self.node
            try:
                return check(self.server)
            except NodeNotReady as error:
                failing_node = error.node
                raise
            except KubernetesError as error:
                is_server_failing = True
                reason = error.context.get("reason") if isinstance(error, ApiUnreachable) else None
                if reason == "dropped" and clock.monotonic() - started_at >= self.dropped_seconds:
                    raise ApiServerInaccessible(
                        f"{self.node}: {error.subject} is unreachable from this machine"
                    ) from error
                if error.context.get("status") == _UNAUTHORIZED:
                    renew = "to renew it, run `kubeadm certs renew admin.conf` on the node"
                    raise ApiServerInaccessible(
                        f"{self.node}: the API server rejected the node's admin kubeconfig ({renew})"
                    ) from error
                if reason == "certificate":
                    raise self._node_fault(self.node, error.message, quotes_log=False) from error
                raise ConditionNotMet(self._describe_failure(error)) from error

        try:
            return self.execution.retry(attempt, seconds=max(0.0, self.expires_at - started_at))
        except MemberTimeout as error:
            raise self._node_fault(failing_node, error.message, quotes_log=is_server_failing) from error

    def _describe_failure(self, error: KubernetesError) -> str:
        if isinstance(error, ApiUnreachable) and "status" not in error.context:
            return f"{API_SERVER} on {self.node} is not responding ({error.message})"
        if denial := _RBAC_DENIAL.search(error.message):
            return f"{API_SERVER} on {self.node} has not granted {denial[1]} the permission to {denial[2]}"
        return error.message

    def _node_fault(self, node: str, message: str, *, quotes_log: bool) -> NodeFault:
        kubelet = self.execution.kubelet_node(node)
        try:
            log = kubelet.writer_log(API_SERVER, deadline=self.execution.limits.node_deadline)
        except NodeError:
            log = ()
        webhook_hint = check_webhooks(self).get("closed_webhooks") if "webhook" in message else None
        if not webhook_hint and (match := _UNREACHABLE_WEBHOOK.search(message)):
            webhook_hint = self._unreachable_webhook_hint(match[1])
        advice = webhook_hint or hint("Diagnose the node:", ShellCommand(f"etcd-dr doctor --node {node}"))
        return NodeFault(
            message,
            subject=node,
            next_step=hint(_ETCD_IS_HEALTHY_HINT, str(advice), quote_explaining_lines(log) if quotes_log else ""),
            context={"log": "\n".join(log[-8:])},
        )

    def _unreachable_webhook_hint(self, name: str) -> str:
        try:
            webhooks = self.server.service_webhooks(deadline=self.execution.limits.change_deadline)
        except KubernetesError:
            webhooks = ()
        commands = fail_open_hint(webhook.location for webhook in webhooks if webhook.name == name)
        return hint(
            f"The API server cannot reach the webhook {name}. Check its server, and the network on this node.",
            "If the webhook blocks the pods that it depends on, set its failurePolicy to Ignore:" if commands else "",
            commands,
        )


@contextmanager
def open_api_server(
    node: str,
    execution: RecoveryExecution,
    *,
    seconds: float,
    dropped_seconds: float = _DROPPED_PACKETS_TIMEOUT_SECONDS,
) -> Iterator[ApiServerPoller]:
    access = execution.kubelet_node(node).api_access(deadline=execution.limits.node_deadline)
    if access is None or execution.ports.kubernetes is None:
        raise ApiServerInaccessible(f"{node}: {NO_API_ACCESS}")
    try:
        connection = execution.ports.kubernetes(access)
    except ConfigError as error:
        raise ApiServerInaccessible(f"{node}: {error}") from error
    with closing(connection) as server:
        yield ApiServerPoller(node, server, execution, execution.context.clock.monotonic() + seconds, dropped_seconds)


def check_webhooks(poller: ApiServerPoller) -> StepFacts:
    try:
        webhooks = poller.server.unavailable_webhooks(deadline=poller.execution.limits.change_deadline)
    except KubernetesError:
        return {}
    if not webhooks:
        return {}
    difference = unavailable_webhooks_difference(webhooks)
    return {"closed_webhooks": hint(f"{difference.summary[:1].upper()}{difference.summary[1:]}.", difference.after)}
