"""Keeps work that is known to have succeeded from running again, and names the work that may run again.

- Work that has failed, has not finished, or ran with other settings is not skipped. It may have been the mistake.
- The restore reverts whatever a skipped run has written to the Kubernetes API, so those objects are named.
"""

from __future__ import annotations

from collections.abc import Collection
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError

from etcd_dr.domain.cron_aliases import CRON_ALIASES
from etcd_dr.domain.objects.body import FieldPath, ObjectBody, ObjectField
from etcd_dr.domain.objects.finished_tasks import completion_evidence
from etcd_dr.domain.objects.stored import SPEC, STATUS, StoredObject
from etcd_dr.domain.text import format_timestamp
from etcd_dr.domain.workloads.impact import EffectCode
from etcd_dr.domain.workloads.pods import PodChanges, condition_status, template_of
from etcd_dr.domain.workloads.run_results import RunResults
from etcd_dr.domain.workloads.states import ClusterStates, Edit, Effect, ObjectName, RuleResults

JOB_SUSPEND = ObjectField(10, "suspend")
CRON_JOB_SUSPEND = ObjectField(4, "suspend")
_SCHEDULE = (SPEC, ObjectField(1, "schedule"))
_TIME_ZONE = (SPEC, ObjectField(8, "timeZone"))
_CONDITIONS = (STATUS, ObjectField(1, "conditions"))
_ACTIVE_JOBS = (STATUS, ObjectField(1, "active"), ObjectField(3, "name"))
_SUCCEEDED = (STATUS, ObjectField(5, "succeeded"))
LAST_SCHEDULE = (STATUS, ObjectField(4, "lastScheduleTime"))
_LAST_SUCCESS = (STATUS, ObjectField(5, "lastSuccessfulTime"))


def cron_job_of(job: ObjectName) -> ObjectName:
    """Return the CronJob that would give a Job this name. It need not exist."""
    return ObjectName("cronjobs", job.namespace, job.name.rpartition("-")[0])


def check_jobs(states: ClusterStates, pods: PodChanges, results: RunResults) -> RuleResults:
    restarted = {pod.controller.uid for changed in (pods.departed, pods.arrived) for pod in changed.values()}
    succeeded = set()
    for name, job in states.restored("jobs"):
        if completion_evidence(job) or job.is_terminating:
            continue
        newer = _same_object(job, states.after(name))
        if newer is not None and _is_complete(newer):
            succeeded.add(job.uid)
            yield Effect(EffectCode.WORK_REPEATS, name, is_prevented=True)
            yield Edit(name, newer, "replace it with the finished Job")
            yield from results.check(name, _pod_spec(job), recorded_by=name)
        elif not states.newer_record(name) and (cron_job := _cron_job_with_success(job, states)):
            succeeded.add(job.uid)
            yield Effect(EffectCode.WORK_REPEATS, name, is_prevented=True)
            yield Edit(name, None, "delete it, because its CronJob has recorded its success")
            yield from results.check(cron_job, _pod_spec(job), recorded_by=cron_job)
        elif job.body.is_true(SPEC, JOB_SUSPEND):
            continue
        elif newer is not None and completion_evidence(newer):
            yield Effect(EffectCode.WORK_MAY_REPEAT, name, "it has failed since")
        elif newer is None or not states.is_current:
            yield Effect(EffectCode.WORK_MAY_REPEAT, name, "its result is unknown")
        elif job.uid in restarted or newer.body.number(*_SUCCEEDED) != job.body.number(*_SUCCEEDED):
            yield Effect(EffectCode.WORK_MAY_REPEAT, name, "it loses its progress")
    yield from _check_pods(states, pods, results, succeeded_jobs=succeeded)


def _check_pods(
    states: ClusterStates, pods: PodChanges, results: RunResults, *, succeeded_jobs: Collection[str]
) -> RuleResults:
    """A kubelet starts an unfinished pod regardless of its Job."""
    for name, pod in (pods.departed | pods.finished).items():
        newer = states.after(name) if name in pods.finished else None
        if pod.controller.uid in succeeded_jobs:
            yield Edit(name, newer, "end it, like its Job")
        elif newer is not None and pod.workload is None and _has_succeeded(newer):
            yield Effect(EffectCode.WORK_REPEATS, name, is_prevented=pod.controller.kind != "Job")
            if pod.controller.kind != "Job":  # An unfinished Job would not count the pod, and would replace it.
                yield Edit(name, newer, "replace it with the finished pod")
                yield from results.check(name, next(newer.body.parts(SPEC)), recorded_by=name)


def _same_object(before: StoredObject, after: StoredObject | None) -> StoredObject | None:
    return after if after is not None and after.uid == before.uid else None


def _is_complete(job: StoredObject) -> bool:
    return condition_status(job.body, _CONDITIONS, "Complete") == "True"


def _has_succeeded(pod: StoredObject) -> bool:
    """A pod also succeeds if it exits cleanly when it is deleted or evicted."""
    if pod.is_terminating or pod.body.text(SPEC, ObjectField(3, "restartPolicy")) == "Always":
        return False
    return pod.body.text(STATUS, ObjectField(1, "phase")) == "Succeeded"


def _pod_spec(job_or_cron_job: StoredObject) -> ObjectBody:
    return next(template_of(job_or_cron_job).parts(SPEC), ObjectBody({}))


def _cron_job_with_success(job: StoredObject, states: ClusterStates) -> ObjectName | None:
    """Return the CronJob of a deleted Job, if it has recorded a success that no other run can explain."""
    owner = job.controller
    if owner is None or (owner.group, owner.kind) != ("batch", "CronJob"):
        return None
    name = ObjectName("cronjobs", job.namespace, owner.name)
    before = states.before(name)
    if before is None or (after := _same_object(before, states.after(name))) is None:
        return None
    is_only_run = before.body.texts(*_ACTIVE_JOBS) == (job.name,) and not _later_time(before, after, LAST_SCHEDULE)
    return name if is_only_run and _later_time(before, after, _LAST_SUCCESS) else None


def _later_time(before: StoredObject, after: StoredObject, path: FieldPath) -> datetime | None:
    old, new = before.body.timestamp(*path), after.body.timestamp(*path)
    return new if new is not None and (old is None or new > old) else None


def check_cron_jobs(states: ClusterStates, results: RunResults) -> RuleResults:
    """The controller starts the last run that is due after `lastScheduleTime`, and no earlier ones."""
    for name in states.changed_names("cronjobs") if states.is_current else states.restored_names("cronjobs"):
        cron_job = states.before(name)
        if cron_job is None:
            continue
        newer = _same_object(cron_job, states.after(name))
        if newer is not None and (ran_at := _later_time(cron_job, newer, LAST_SCHEDULE)):
            run = f"run of {format_timestamp(ran_at)}"
            job_name = ObjectName("jobs", name.namespace, f"{name.name}-{int(ran_at.timestamp()) // 60}")
            job = states.after(job_name)
            if reason := _reason_to_repeat(cron_job, newer, job, ran_at, has_diverged=states.has_diverged):
                yield Effect(EffectCode.WORK_MAY_REPEAT, name, f"the {run} {reason}")
                continue
            body = cron_job.body if cron_job.body.has(STATUS) else cron_job.body.with_empty(STATUS)
            for path in (LAST_SCHEDULE, _LAST_SUCCESS):
                if at := _later_time(cron_job, newer, path):
                    body = body.with_timestamp(*path, at=at)
            cron_job = cron_job.with_body(body)
            yield Effect(EffectCode.WORK_REPEATS, name, run, is_prevented=True)
            yield Edit(name, cron_job, f"record the {run}")
            yield from results.check(name, _pod_spec(cron_job), recorded_by=job_name if job is not None else name)
        if (newer is None or not states.is_current) and (due := _describe_due_run(cron_job, now=states.now)):
            yield Effect(EffectCode.WORK_MAY_REPEAT, name, due)


def _reason_to_repeat(
    restored: StoredObject, newer: StoredObject, job: StoredObject | None, ran_at: datetime, *, has_diverged: bool
) -> str:
    """Return an empty string if the last run has succeeded with the restored settings. `job` is that run, if it exists."""
    if job is not None and not _is_complete(job):
        return "has failed" if completion_evidence(job) else "had not finished"
    if job is None and _is_active(newer, ran_at):
        return "had not finished"
    if job is None and ((succeeded_at := newer.body.timestamp(*_LAST_SUCCESS)) is None or succeeded_at < ran_at):
        return "is not known to have succeeded"
    # Two histories can reach the same generation with different changes.
    if restored.generation and restored.generation == newer.generation and not has_diverged:
        return ""
    has_same_schedule = all(restored.body.text(*path) == newer.body.text(*path) for path in (_SCHEDULE, _TIME_ZONE))
    return "" if has_same_schedule and _pod_spec(job or newer) == _pod_spec(restored) else "had other settings"


def _is_active(cron_job: StoredObject, ran_at: datetime) -> bool:
    seconds = int(ran_at.timestamp())
    suffixes = (f"-{seconds // 60}", f"-{seconds}")  # Kubernetes 1.20 and earlier use seconds.
    return any(job.endswith(suffixes) for job in cron_job.body.texts(*_ACTIVE_JOBS))


def _describe_due_run(cron_job: StoredObject, *, now: datetime) -> str:
    body = cron_job.body
    if body.is_true(SPEC, CRON_JOB_SUSPEND) or cron_job.is_terminating:
        return ""
    schedule = body.text(*_SCHEDULE)
    due_at = _last_due_time(schedule, body.text(*_TIME_ZONE), now)
    if due_at is None:
        return f"cannot evaluate the schedule {schedule}"
    since = body.timestamp(*LAST_SCHEDULE) or cron_job.created_at
    deadlines = body.numbers(SPEC, ObjectField(2, "startingDeadlineSeconds"))
    if (since is not None and due_at <= since) or any((now - due_at).total_seconds() > limit for limit in deadlines):
        return ""
    return f"due at {format_timestamp(due_at)}"


@lru_cache(maxsize=1024)
def _last_due_time(schedule: str, time_zone: str, now: datetime) -> datetime | None:
    """Without a time zone, kube-controller-manager is assumed to use UTC, as it does in its official image."""
    if schedule.startswith(("TZ=", "CRON_TZ=")):
        time_zone, _, schedule = schedule.partition("=")[2].partition(" ")
    try:
        start = (now + timedelta(seconds=1)).astimezone(ZoneInfo(time_zone) if time_zone else UTC)
        expression = CRON_ALIASES.get(schedule, schedule).replace("?", "*")
        return next(CronSim(expression, start, reverse=True)).astimezone(UTC)
    except (CronSimError, StopIteration, KeyError, ValueError, OSError):
        return None
