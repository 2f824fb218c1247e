"""Verifies that restored PVCs are bound, because a workload cannot start while its PVC has no volume."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

from etcd_dr.domain.objects.blockers import explain_unbound_pvc
from etcd_dr.domain.objects.plan import ObjectRestoreResult
from etcd_dr.domain.text import format_count
from etcd_dr.errors import KubernetesError
from etcd_dr.ports.context import Pause
from etcd_dr.ports.kubernetes import ObjectServer
from etcd_dr.workflows.objects.plan import detect_recreated_pvc

_POLL_SECONDS = 2
_BINDING_TIMEOUT_SECONDS = 40  # By default, the volume controller retries a PVC every 15 s.


def verify_claims(
    results: Sequence[ObjectRestoreResult],
    *,
    server: ObjectServer,
    pause: Pause,
    report_progress: Callable[[str], object],
) -> tuple[ObjectRestoreResult, ...]:
    """Wait for the restored PVCs to be bound, and return the results with a next step for each PVC that is not."""
    checked = {result.planned.identity: result for result in results}
    waiting = [result for result in results if result.outcome.is_done and result.planned.needs_volume]
    for elapsed_seconds in range(0, _BINDING_TIMEOUT_SECONDS + 1, _POLL_SECONDS):
        if elapsed_seconds:
            pause(_POLL_SECONDS)
        checked |= {result.planned.identity: _check_claim(result, server) for result in waiting}
        # Waiting does not help a PVC that already has a next step for the user.
        waiting = [result for result in waiting if checked[result.planned.identity].is_unbound and not result.next_step]
        if not waiting:
            break
        if not elapsed_seconds:
            report_progress(
                f"waiting up to {_BINDING_TIMEOUT_SECONDS} s for {format_count(len(waiting), 'PVC')} to be bound"
            )
    return tuple(checked.values())


def _check_claim(result: ObjectRestoreResult, server: ObjectServer) -> ObjectRestoreResult:
    stored = result.planned.stored
    problem = explain_unbound_pvc(claim=stored.name, namespace=stored.namespace)
    try:
        resource = server.resources().for_object(stored)
        live = server.get(resource, stored.namespace, stored.name) if resource is not None else None
        if live is not None and (live.get("status") or {}).get("phase") == "Bound":
            if (other_volume := detect_recreated_pvc(stored, live, server)) is not None:
                return replace(result, detail=other_volume.cause, next_step=other_volume.next_step, is_unbound=False)
            return replace(result, detail="", next_step="", is_unbound=False) if result.is_unbound else result
    except KubernetesError as error:
        problem = problem._replace(cause=f"cannot verify that the PVC has a volume: {error.message}")
    if result.next_step:
        return result
    return replace(result, detail=problem.cause, next_step=problem.next_step, is_unbound=True)
