"""Steps on the volumes of a StatefulSet: one of before is given back to its claim, looked at, or marked as given up.

- A volume that loses its claim is marked before that, so that no later plan takes it for the one that has the data.
- An abort gives each claim the volume that it had. The one of before is Released again, and marked only where it has
  shown to be unfit.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, closing, suppress

from etcd_dr.domain.cluster import id_text
from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.journal import EntryKind, Facts
from etcd_dr.domain.recovery.volumes import GIVEN_UP, RELEASED_AT, why_unfit
from etcd_dr.errors import KubernetesError, NodeFault, ResourceConflict, UsageError, VerificationFailed
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.volumes import Volumes
from etcd_dr.workflows.recovery.work import NotYet, Work

_UNMARKED = {GIVEN_UP: "", RELEASED_AT: ""}


def _opened(work: Work) -> AbstractContextManager[Volumes]:
    if work.ports.volumes is None:
        raise UsageError(
            "the plan is for etcd in pods, but the configuration does not specify a StatefulSet",
            subject=f"recovery {work.recovery_id}",
            next_step="Resume with the configuration that was used to create the plan, or specify --statefulset "
            "NAMESPACE/NAME.",
        )
    return closing(work.ports.volumes())


def reserve_volume(step: steps.ReserveVolume, work: Work) -> Facts:
    with _opened(work) as volumes:
        volumes.reserve(step.volume, step.claim)
        volumes.annotate(step.volume, _UNMARKED)
    return {}


def bind_volume(step: steps.BindVolume, work: Work) -> Facts:
    work.node(step.node).stop_etcd(recovery_id=work.recovery_id, deadline=work.limits.node_deadline)
    with _opened(work) as volumes:
        if (present := volumes.bound_to(step.claim)) not in ("", step.volume):
            volumes.annotate(
                present, {GIVEN_UP: f"recovery {work.recovery_id} replaced this volume with {step.volume}"}
            )
        _until_done(lambda: volumes.bind(step.volume, step.claim), work)
        volumes.annotate(step.volume, _UNMARKED)
    return {"kept": step.instead_of}


def unbind_volume(step: steps.BindVolume, work: Work) -> Facts:
    work.node(step.node).stop_etcd(recovery_id=work.recovery_id, deadline=work.limits.node_deadline)
    with _opened(work) as volumes:
        verdict = _verdict(step, work)
        volumes.annotate(step.volume, step.notes | ({GIVEN_UP: verdict} if verdict else {}))
        if step.instead_of:
            with suppress(NodeFault):  # it was removed meanwhile: the set makes a new claim
                _until_done(lambda: volumes.bind(step.instead_of, step.claim), work)
                volumes.annotate(step.instead_of, _UNMARKED)
        _until_done(lambda: volumes.release(step.volume, step.claim), work)
    return {}


def _verdict(step: steps.BindVolume, work: Work) -> str:
    """Return why a volume is not to be recommended again after an abort; empty: nothing speaks against it.

    That a member has acknowledged more than its volume has, only the leader knows, and etcd ends when it is told
    ("tocommit is out of range"). While the others serve, a replacement loses nothing, whatever the reason was.
    """
    check = next(each for each in work.plan.steps if isinstance(each, steps.CheckVolumes))
    last = {entry.step: entry for entry in work.recorder.entries if entry.kind in (EntryKind.DONE, EntryKind.FAILED)}
    failed = {work.plan.step(name).kind: entry for name, entry in last.items() if entry.kind is EntryKind.FAILED}
    if check.kind in failed and f"{_label(check, step.node)}: " in failed[check.kind].detail:
        return f"the data on this volume failed validation during recovery {work.recovery_id}"
    if check.serving_revision is not None and failed.keys() & {"await-cluster", "verify-cluster"}:
        return f"etcd failed its checks after this volume was reattached in recovery {work.recovery_id}"
    return ""


def _until_done(act: Callable[[], str], work: Work) -> None:
    def go_on() -> None:
        try:
            awaited = act()
        except ResourceConflict as error:  # with the set's controller, or with that of volumes
            raise NotYet(error.message) from error
        if awaited:
            raise NotYet(awaited)

    work.retry(go_on, seconds=work.limits.node_deadline)


def _label(step: steps.CheckVolumes, node: str) -> str:
    """Return the label of a node's volumes. Do not change its format: an abort looks for it in stored journals."""
    return f"{' and '.join(step.volumes[node])} of {node}"


def check_volumes(step: steps.CheckVolumes, work: Work) -> Facts:
    """Return what the volumes hold. Raises VerificationFailed where etcd must not start on one of them."""

    def look(name: str) -> DataState:
        state = work.node(name).look(deadline=work.limits.node_deadline)
        if state.data is None:
            raise NodeFault(f"cannot inspect the member's data: {state.problem}", subject=name)
        if state.data.is_whole and state.data.peek is None and not state.data.damage:  # which is no verdict on it
            raise NodeFault("cannot read the member's database", subject=name)
        return state.data

    with ThreadPoolExecutor(work.limits.parallel_steps, thread_name_prefix="volume") as pool:
        found = dict(zip(step.volumes, pool.map(look, step.volumes), strict=True))
    if unfit := why_unfit(step, found):
        raise VerificationFailed(
            "; ".join(f"{_label(step, node)}: {why}" for node, why in unfit.items()),
            subject=work.plan.cluster,
            next_step=hint(
                "etcd was not started with this volume. Abort the recovery, then create a new plan. The new plan "
                "will not use this volume:",
                ShellCommand(f"etcd-dr recover abort {work.recovery_id}"),
                ShellCommand("etcd-dr recover plan"),
            ),
        )
    return {
        "cluster_id": id_text(next(iter(found.values())).cluster_id or 0),
        "revision": max(data.peek.revision for data in found.values() if data.peek is not None),
    }


def give_up_volumes(step: steps.GiveUpVolumes, work: Work) -> Facts:
    return _mark(step, f"recovery {work.recovery_id} continued without this volume", work)


def keep_volumes(step: steps.GiveUpVolumes, work: Work) -> Facts:
    return _mark(step, "", work)


def _mark(step: steps.GiveUpVolumes, text: str, work: Work) -> Facts:
    """A cluster that is recovered stays so without the right to patch volumes."""
    try:
        with _opened(work) as volumes:
            for name in step.volumes:
                volumes.annotate(name, {GIVEN_UP: text})
    except KubernetesError as error:
        work.warn("recovery.volumes_not_marked", node="", error=error)
        return {"skipped": error.message}
    return {}
