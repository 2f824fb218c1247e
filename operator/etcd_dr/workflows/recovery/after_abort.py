"""Observes whether etcd and Kubernetes are back after an abort."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import TypeVar

from etcd_dr.domain.recovery.assessment import QuorumStatus
from etcd_dr.domain.recovery.execution.lost_nodes import has_intact_majority, with_next_restore
from etcd_dr.domain.recovery.inspection.current_state import CurrentClusterState
from etcd_dr.domain.recovery.steps import FenceWriters, StopEtcd
from etcd_dr.errors import Cancelled, EtcdDrError
from etcd_dr.workflows.recovery.execution.run import RecoveryOutcome
from etcd_dr.workflows.recovery.session import RecoverySession
from etcd_dr.workflows.recovery.steps.execution import RecoveryPorts

_ETCD_WAIT_SECONDS = 60.0
_KUBERNETES_WAIT_SECONDS = 120.0
_POLL_INTERVAL_SECONDS = 1.0
_StateT = TypeVar("_StateT")


@dataclass(frozen=True, slots=True)
class StateAfterAbort:
    """`etcd` is None if it could not be observed. `is_kubernetes_ready` is None if no API server is known."""

    etcd: CurrentClusterState | None = None
    is_kubernetes_ready: bool | None = None


def observe_after_abort(session: RecoverySession, outcome: RecoveryOutcome, ports: RecoveryPorts) -> StateAfterAbort:
    """Wait for the services that the abort has started, if they can work. Ctrl-C ends the wait."""
    plan = outcome.plan
    lost = outcome.progress.lost_nodes
    undone = [step for step in plan.steps if step.id in outcome.progress.undone_steps]
    can_return = plan.facts.has_quorum and has_intact_majority(plan.facts, without=lost)
    has_restarted = any(isinstance(step, StopEtcd) for step in undone)
    try:
        seconds = _ETCD_WAIT_SECONDS if can_return and has_restarted else 0.0
        etcd = _poll(
            session.current_state, lambda state: state is None or state.quorum is QuorumStatus.HELD, seconds, ports
        )
    except EtcdDrError:
        return StateAfterAbort()
    if etcd is not None:
        etcd = with_next_restore(etcd, plan, lost)
    has_quorum = etcd is not None and etcd.quorum is QuorumStatus.HELD
    seconds = _KUBERNETES_WAIT_SECONDS if has_quorum and any(isinstance(s, FenceWriters) for s in undone) else 0.0
    absent = {*lost, *plan.statements, *plan.new_machines}
    nodes = [node for node in plan.required_nodes if node not in absent]
    return StateAfterAbort(
        etcd, _poll(lambda: _is_api_ready(nodes, ports), lambda ready: ready is not False, seconds, ports)
    )


def _poll(
    read: Callable[[], _StateT], is_final: Callable[[_StateT], bool], seconds: float, ports: RecoveryPorts
) -> _StateT:
    clock = ports.context.clock
    deadline = clock.monotonic() + seconds
    state = read()
    with suppress(Cancelled):
        while not is_final(state) and clock.monotonic() < deadline:
            ports.pause(_POLL_INTERVAL_SECONDS)
            state = read()
    return state


def _is_api_ready(nodes: list[str], ports: RecoveryPorts) -> bool | None:
    is_ready = None
    for node in nodes:
        with suppress(EtcdDrError):
            if ports.kubernetes is not None and (access := ports.access.api_access(node, ports)) is not None:
                is_ready = False
                with closing(ports.kubernetes(access)) as server:
                    if not server.failing_ready_checks(deadline=ports.limits.call_deadline):
                        return True
    return is_ready
