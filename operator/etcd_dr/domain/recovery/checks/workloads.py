"""Decides when the consequences of a restore for workloads need the user's consent."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from etcd_dr.domain.recovery.checks.risks import Risk
from etcd_dr.domain.recovery.execution.position import RecoveryPosition
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.text import format_count
from etcd_dr.domain.workloads.impact import (
    DATA_DESTRUCTION_CHECK,
    DESTRUCTIVE_EFFECTS,
    AffectedObject,
    EffectCode,
    EffectGroup,
    WorkloadImpact,
)
from etcd_dr.domain.workloads.summary import describe_group, format_objects
from etcd_dr.errors import CheckFailed, RecoveryError
from etcd_dr.hints import hint

_Subject = tuple[str, str, str, str]


def find_workload_risks(position: RecoveryPosition) -> list[Risk]:
    """Return the harm that the plan states. After the start, `require_confirmed_impact` guards against any other."""
    impact = position.plan.workloads
    if impact is None or position.progress.started_at is not None or not (groups := _destructive(impact)):
        return []
    return [
        Risk(
            code=DATA_DESTRUCTION_CHECK,
            summary=_summarize(groups),
            details=hint(*map(describe_group, groups)),
            question="Accept the risk to this data?",
            consents=frozenset(),
        )
    ]


def require_confirmed_impact(plan: Plan, actual: WorkloadImpact) -> None:
    """Raise an error if the restore would now be more harmful than the confirmed plan has stated."""
    confirmed = plan.workloads or WorkloadImpact()
    is_accepted = DATA_DESTRUCTION_CHECK in plan.ignored_checks or actual.destroyed_digest == confirmed.destroyed_digest
    if not is_accepted and (groups := _destructive(actual, beyond=confirmed)):
        raise CheckFailed(
            _summarize(groups),
            subject=f"check {DATA_DESTRUCTION_CHECK}",
            next_step=hint(
                *map(describe_group, groups),
                "The plan did not state this. To accept it, abort the recovery, and start again without --yes or with "
                f"--ignore-check {DATA_DESTRUCTION_CHECK}.",
            ),
            context={"checks": DATA_DESTRUCTION_CHECK},
        )
    missing = _subjects(confirmed.edits) - _subjects(actual.edits)
    count = len(missing) if confirmed.withheld is None else confirmed.withheld.edits - len(actual.edits)
    if actual.notes and count > 0:
        edits = [edit for edit in confirmed.edits if _subjects([edit]) <= missing]
        # The message is stored in the journal, so only the next step has the names.
        raise RecoveryError(
            f"cannot make the confirmed changes to {format_count(count, 'object')}: {actual.notes[0]}",
            next_step=f"No data was replaced. The changes concern {format_objects(edits, count=count)}. If the cause "
            "persists, abort the recovery and start again.",
        )


def endangers_more(impact: WorkloadImpact, *, than: WorkloadImpact) -> bool:
    """An edit of a pod names the newer pod, so it differs if that pod was replaced again."""
    has_new_pod = any(edit.resource == "pods" for edit in set(impact.edits) - set(than.edits))
    return has_new_pod or bool(_subjects(impact.edits) - _subjects(than.edits) or _destructive(impact, beyond=than))


def _destructive(impact: WorkloadImpact, *, beyond: WorkloadImpact | None = None) -> list[EffectGroup]:
    groups = [group for group in impact.effects if group.code in DESTRUCTIVE_EFFECTS and not group.is_prevented]
    if beyond is None:
        return groups
    remaining = (_without(group, _subjects(beyond.unprevented(EffectCode(group.code)))) for group in groups)
    return [group for group in remaining if group.count]


def _without(group: EffectGroup, known: Collection[_Subject]) -> EffectGroup:
    objects = tuple(affected for affected in group.objects if _subjects([affected]).isdisjoint(known))
    return group.model_copy(update={"objects": objects, "count": len(objects)})


def _subjects(objects: Iterable[AffectedObject]) -> set[_Subject]:
    return {(affected.etcd_prefix, affected.resource, affected.namespace, affected.name) for affected in objects}


def _summarize(groups: Sequence[EffectGroup]) -> str:
    counts = {group.code: group.count for group in groups}
    overlaps = counts.pop(EffectCode.POD_OVERLAPS, 0)
    downgrades = counts.pop(EffectCode.DOWNGRADED, 0)
    harms = []
    if deletions := sum(counts.values()):
        harms.append(f"Kubernetes could delete {format_count(deletions, 'object')}, including any data outside etcd")
    if overlaps:
        harms.append(f"{format_count(overlaps, 'pod')} would start while a newer pod may write to the same volume")
    if downgrades:
        harms.append(f"{format_count(downgrades, 'workload')} would run an older image on newer data")
    return f"after the restore, {', and '.join(harms)}"
