"""Names the later changes that a restore reverts on purpose, but that can harm an application."""

from __future__ import annotations

from collections.abc import Iterator

from etcd_dr.domain.objects.body import ObjectField
from etcd_dr.domain.objects.finished_tasks import completion_evidence
from etcd_dr.domain.objects.stored import ANNOTATIONS, METADATA, SPEC, StoredObject
from etcd_dr.domain.workloads.deletions import has_finalizers
from etcd_dr.domain.workloads.impact import EffectCode
from etcd_dr.domain.workloads.jobs import CRON_JOB_SUSPEND, JOB_SUSPEND
from etcd_dr.domain.workloads.pods import CONFIG_CHECKSUM, TEMPLATE, has_volumes, images_of, template_of
from etcd_dr.domain.workloads.states import ROUTINE_RESOURCES, ClusterStates, Effect, ObjectName
from etcd_dr.domain.workloads.volumes import CLAIM_TEMPLATES, REPLICAS

_WITH_OWN_RULE = {"persistentvolumeclaims", "persistentvolumes", "secrets"}
_SUSPEND_FIELDS = {"jobs": [JOB_SUSPEND], "cronjobs": [CRON_JOB_SUSPEND], "deployments": [ObjectField(7, "paused")]}
_CUSTOM_SUSPEND_FIELDS = [ObjectField(0, name) for name in ("suspend", "suspended", "pause", "paused")]


def check_replicas(states: ClusterStates) -> Iterator[Effect]:
    for resource in ("statefulsets", "deployments"):
        is_stateful = resource == "statefulsets"
        for name, before, after in states.changes(resource):
            if before is None or after is None:
                continue
            has_claims = is_stateful and before.body.has(*CLAIM_TEMPLATES)
            if not has_claims and not has_volumes(template_of(before), counts_host_paths=is_stateful):
                continue
            if (replicas := before.body.number(*REPLICAS)) < (newer_replicas := after.body.number(*REPLICAS)):
                yield Effect(EffectCode.SCALED_DOWN, name, f"{newer_replicas} replicas to {replicas}")


def check_operator(states: ClusterStates) -> Iterator[Effect]:
    """Report etcd-dr's own Deployment if it was installed, reconfigured or upgraded after the restore point."""
    for name, before, after in states.changes("deployments"):
        if (settings := _operator_settings(after)) and settings != _operator_settings(before):
            yield Effect(EffectCode.OPERATOR_REVERTED, name)


def _operator_settings(deployment: StoredObject | None) -> tuple[str, ...]:
    for template in deployment.body.parts(*TEMPLATE) if deployment is not None else ():
        if checksum := template.entries(METADATA, ANNOTATIONS).get(CONFIG_CHECKSUM):
            return checksum, *images_of(template).values()
    return ()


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
