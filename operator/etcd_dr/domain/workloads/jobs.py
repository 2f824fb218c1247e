"""Keeps work that is known to have finished from running again, and names the work that may run again.

A run that has started but not finished is not skipped. The restore stops it, so skipping it would lose the work.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from functools import lru_cache
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError

from etcd_dr.domain.cron_aliases import CRON_ALIASES
from etcd_dr.domain.objects.body import ObjectField
from etcd_dr.domain.objects.finished_tasks import completion_evidence
from etcd_dr.domain.objects.stored import SPEC, STATUS, StoredObject
from etcd_dr.domain.text import format_timestamp
from etcd_dr.domain.workloads.impact import EffectCode
from etcd_dr.domain.workloads.pods import PodChanges
from etcd_dr.domain.workloads.states import ClusterStates, Edit, Effect, ObjectName, RuleResults

JOB_SUSPEND = ObjectField(10, "suspend")
CRON_JOB_SUSPEND = ObjectField(4, "suspend")
_SUCCEEDED = (STATUS, ObjectField(5, "succeeded"))
_LAST_SCHEDULE = (STATUS, ObjectField(4, "lastScheduleTime"))
_LAST_SUCCESS = (STATUS, ObjectField(5, "lastSuccessfulTime"))


def check_jobs(states: ClusterStates, pods: PodChanges) -> RuleResults:
    restarted = {pod.controller.uid for changed in (pods.departed, pods.arrived) for pod in changed.values()}
    finished = set()
    for name, job in states.restored("jobs"):
        if completion_evidence(job) or job.is_terminating:
            continue
        newer = states.after(name)
        if newer is not None and completion_evidence(newer):
            finished.add(job.uid)
            yield Effect(EffectCode.WORK_REPEATS, name, is_prevented=True)
            yield Edit(name, newer, "replace it with the finished Job")
        elif newer is None and _has_later_success(job, states):
            finished.add(job.uid)
            yield Effect(EffectCode.WORK_REPEATS, name, is_prevented=True)
            yield Edit(name, None, "delete it, because its CronJob has succeeded since")
        elif job.body.is_true(SPEC, JOB_SUSPEND):
            continue
        elif newer is None or not states.is_current:
            yield Effect(EffectCode.WORK_MAY_REPEAT, name, "its result is unknown")
        elif job.uid in restarted or newer.body.number(*_SUCCEEDED) != job.body.number(*_SUCCEEDED):
            yield Effect(EffectCode.WORK_MAY_REPEAT, name, "it loses its progress")

    # A kubelet starts an unfinished pod regardless of its Job.
    for name, pod in (pods.departed | pods.finished).items():
        if pod.controller.uid in finished:
            yield Edit(name, states.after(name) if name in pods.finished else None, "end it, like its Job")
        elif name in pods.finished and pod.workload is None and _has_succeeded(newer := states.after(name)):
            yield Effect(EffectCode.WORK_REPEATS, name, is_prevented=pod.controller.kind != "Job")
            if pod.controller.kind != "Job":  # An unfinished Job would not count the pod, and would replace it.
                yield Edit(name, newer, "replace it with the finished pod")


def _has_succeeded(pod: StoredObject | None) -> bool:
    """A pod also succeeds if it exits cleanly when it is deleted or evicted."""
    if pod is None or pod.is_terminating or pod.body.text(SPEC, ObjectField(3, "restartPolicy")) == "Always":
        return False
    return pod.body.text(STATUS, ObjectField(1, "phase")) == "Succeeded"


def _has_later_success(job: StoredObject, states: ClusterStates) -> bool:
    owner = job.controller
    if owner is None or (owner.group, owner.kind) != ("batch", "CronJob"):
        return False
    name = ObjectName("cronjobs", job.namespace, owner.name)
    before, after = states.before(name), states.after(name)
    return before is not None and after is not None and _later_time(before, after, _LAST_SUCCESS) is not None


def _later_time(before: StoredObject, after: StoredObject, path: tuple[ObjectField, ...]) -> datetime | None:
    old, new = before.body.timestamp(*path), after.body.timestamp(*path)
    return new if new is not None and (old is None or new > old) else None


def check_cron_jobs(states: ClusterStates) -> RuleResults:
    """The controller starts the last run that is due after `lastScheduleTime`, and no earlier ones."""
    for name in states.changed_names("cronjobs") if states.is_current else states.restored_names("cronjobs"):
        cron_job = states.before(name)
        if cron_job is None:
            continue
        newer = states.after(name) if states.has_changed(name) else cron_job
        if newer is not None and (ran_at := _later_time(cron_job, newer, _LAST_SCHEDULE)):
            run = f"run of {format_timestamp(ran_at)}"
            job = states.after(ObjectName("jobs", name.namespace, f"{name.name}-{int(ran_at.timestamp()) // 60}"))
            if _is_active(newer, ran_at) and not (job is not None and completion_evidence(job)):
                yield Effect(EffectCode.WORK_MAY_REPEAT, name, f"the {run} had not finished")
                continue
            body = cron_job.body if cron_job.body.has(STATUS) else cron_job.body.with_empty(STATUS)
            for path in (_LAST_SCHEDULE, _LAST_SUCCESS):
                if at := _later_time(cron_job, newer, path):
                    body = body.with_timestamp(*path, at=at)
            cron_job = cron_job.with_body(body)
            yield Effect(EffectCode.WORK_REPEATS, name, run, is_prevented=True)
            yield Edit(name, cron_job, f"record the {run}")
        if (newer is None or not states.is_current) and (due := _describe_due_run(cron_job, now=states.now)):
            yield Effect(EffectCode.WORK_MAY_REPEAT, name, due)


def _is_active(cron_job: StoredObject, ran_at: datetime) -> bool:
    seconds = int(ran_at.timestamp())
    suffixes = (f"-{seconds // 60}", f"-{seconds}")  # Kubernetes 1.20 and earlier use seconds.
    jobs = cron_job.body.texts(STATUS, ObjectField(1, "active"), ObjectField(3, "name"))
    return any(job.endswith(suffixes) for job in jobs)


def _describe_due_run(cron_job: StoredObject, *, now: datetime) -> str:
    body = cron_job.body
    if body.is_true(SPEC, CRON_JOB_SUSPEND) or cron_job.is_terminating:
        return ""
    schedule = body.text(SPEC, ObjectField(1, "schedule"))
    due_at = _last_due_time(schedule, body.text(SPEC, ObjectField(8, "timeZone")), now)
    if due_at is None:
        return f"cannot evaluate the schedule {schedule}"
    since = body.timestamp(*_LAST_SCHEDULE) or cron_job.created_at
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
