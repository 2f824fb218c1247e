"""Names the changes that a restore makes on purpose, but that can harm an application."""

from __future__ import annotations

from collections.abc import Iterator

from etcd_dr.domain.objects.body import ObjectField
from etcd_dr.domain.objects.finished_tasks import completion_evidence
from etcd_dr.domain.objects.stored import ANNOTATIONS, METADATA, SPEC, StoredObject
from etcd_dr.domain.text import format_count
from etcd_dr.domain.workloads.deletions import has_finalizers
from etcd_dr.domain.workloads.expected import WORKLOAD_RESOURCES
from etcd_dr.domain.workloads.impact import EffectCode
from etcd_dr.domain.workloads.jobs import CRON_JOB_SUSPEND, JOB_SUSPEND
from etcd_dr.domain.workloads.pods import CONFIG_CHECKSUM, has_volumes, images_of, template_of
from etcd_dr.domain.workloads.states import ROUTINE_RESOURCES, ClusterStates, Effect, ObjectName
from etcd_dr.domain.workloads.volumes import CLAIM_TEMPLATES, REPLICAS

_WITH_OWN_RULE = {"persistentvolumeclaims", "persistentvolumes", "secrets"}
_SUSPEND_FIELDS = {"jobs": [JOB_SUSPEND], "cronjobs": [CRON_JOB_SUSPEND], "deployments": [ObjectField(7, "paused")]}
_CUSTOM_SUSPEND_FIELDS = [ObjectField(0, name) for name in ("suspend", "suspended", "pause", "paused")]


def check_workloads(states: ClusterStates) -> list[Effect]:
    """Name the workloads that disappear, come back or get another number of replicas. `check_images` names the images.

    The screen shows only the first names of a list, so a scale to zero comes first, and then workloads with volumes.
    """
    ranked = []
    for resource in WORKLOAD_RESOURCES:
        for name, before, after in states.changes(resource):
            restored = _unless_terminating(before)
            current = _unless_terminating(after)
            if (effect := _compare_workload(name, restored, current)) is not None:
                keeps_pods = restored is None or current is None or restored.body.number(*REPLICAS) > 0
                has_data = any(map(_has_data, filter(None, (restored, current))))
                ranked.append(((keeps_pods, not has_data, name.namespace, name), effect))
    return [effect for _, effect in sorted(ranked)]


def _unless_terminating(workload: StoredObject | None) -> StoredObject | None:
    return None if workload is None or workload.is_terminating else workload


def _compare_workload(name: ObjectName, restored: StoredObject | None, current: StoredObject | None) -> Effect | None:
    if current is None:
        detail = "the etcd-dr operator, with its former settings" if _operator_settings(restored) else ""
        return Effect(EffectCode.WORKLOAD_RETURNS, name, detail) if restored is not None else None
    if restored is None:
        return Effect(EffectCode.WORKLOAD_REMOVED, name, "has volumes" if _has_data(current) else "")
    if name.resource == "daemonsets":
        return None
    replicas = restored.body.number(*REPLICAS)
    current_replicas = current.body.number(*REPLICAS)
    if replicas == current_replicas:
        return None
    code = EffectCode.SCALED_DOWN if replicas < current_replicas else EffectCode.SCALED_UP
    detail = f"{format_count(current_replicas, 'replica')} to {replicas}"
    return Effect(code, name, f"{detail}, has volumes" if _has_data(restored) or _has_data(current) else detail)


def _has_data(workload: StoredObject) -> bool:
    has_claims = workload.kind == "StatefulSet" and workload.body.has(*CLAIM_TEMPLATES)
    # Nearly every DaemonSet mounts a system directory.
    return has_claims or has_volumes(template_of(workload), counts_host_paths=workload.kind != "DaemonSet")


def check_operator(states: ClusterStates) -> Iterator[Effect]:
    """Report etcd-dr's own Deployment if it was installed, reconfigured or upgraded after the restore point."""
    for name, before, after in states.changes("deployments"):
        if (settings := _operator_settings(after)) and settings != _operator_settings(before):
            yield Effect(EffectCode.OPERATOR_REVERTED, name)


def _operator_settings(workload: StoredObject | None) -> tuple[str, ...]:
    if workload is None:
        return ()
    template = template_of(workload)
    checksum = template.entries(METADATA, ANNOTATIONS).get(CONFIG_CHECKSUM)
    return (checksum, *images_of(template).values()) if checksum else ()


def check_other_objects(states: ClusterStates) -> Iterator[Effect]:
    for name in states.changed_names("secrets"):  # The key is enough, so this also works for encrypted Secrets.
        if not states.existed(name):
            yield Effect(EffectCode.SECRET_FORGOTTEN, name)
    for resource in set(states.resources) - ROUTINE_RESOURCES - _WITH_OWN_RULE:
        for name, before, after in states.changes(resource):
            if after is None:
                continue
            if before is not None:
                yield from _check_modified(name, before, after)
            if (before is None or before.uid != after.uid) and has_finalizers(after):
                yield Effect(EffectCode.FINALIZER_FORGOTTEN, name)


def _check_modified(name: ObjectName, before: StoredObject, after: StoredObject) -> Iterator[Effect]:
    if completion_evidence(after):
        if name.is_custom and not completion_evidence(before):
            yield Effect(EffectCode.WORK_MAY_REPEAT, name, "it has finished since")
        if not name.is_custom:
            return  # `check_jobs` reports a finished Job.
    for field in _CUSTOM_SUSPEND_FIELDS if name.is_custom else _SUSPEND_FIELDS.get(name.resource, ()):
        if (was_set := before.body.is_true(SPEC, field)) != after.body.is_true(SPEC, field):
            yield Effect(EffectCode.SUSPENSION_REVERTED, name, f"{field.name} becomes {str(was_set).lower()}")
