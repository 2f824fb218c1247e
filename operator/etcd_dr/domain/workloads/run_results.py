"""Reports the objects that a skipped Job may have written, such as a renewed token. The restore reverts them."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from functools import cached_property
from operator import itemgetter

from etcd_dr.domain.objects.body import ObjectBody, ObjectField
from etcd_dr.domain.workloads.impact import EffectCode
from etcd_dr.domain.workloads.pods import claims_of
from etcd_dr.domain.workloads.states import ROUTINE_RESOURCES, ClusterStates, Effect, ObjectName
from etcd_dr.domain.workloads.volumes import VOLUME_NAME

_COMMON_RESULTS = ("secrets", "configmaps")
_MAX_NAMES = 3


class RunResults:
    def __init__(self, states: ClusterStates) -> None:
        self._states = states

    def check(self, subject: ObjectName, pod_spec: ObjectBody, *, recorded_by: ObjectName) -> Iterator[Effect]:
        """`recorded_by` is the object that was created before the run, and last changed at its end."""
        claims = (ObjectName("persistentvolumeclaims", subject.namespace, claim) for claim in claims_of(pod_spec))
        names = [*{*filter(self._was_bound_later, claims), *self._written_during(subject, pod_spec, recorded_by)}]
        if not names:
            return
        names.sort(key=lambda name: (name.namespace != subject.namespace, name.resource not in _COMMON_RESULTS, name))
        detail = ", ".join(_format_name(name, subject) for name in names[:_MAX_NAMES])
        omitted = len(names) - _MAX_NAMES
        yield Effect(EffectCode.RESULT_REVERTED, subject, f"{detail} and {omitted} more" if omitted > 0 else detail)

    def _was_bound_later(self, name: ObjectName) -> bool:
        """Such a claim gets an empty volume after the restore."""
        claim = self._states.before(name)
        return claim is not None and self._states.has_changed(name) and not claim.body.text(*VOLUME_NAME)

    def _written_during(self, subject: ObjectName, pod_spec: ObjectBody, recorded_by: ObjectName) -> list[ObjectName]:
        record = self._states.newer_record(recorded_by)
        if record is None or pod_spec.numbers(ObjectField(21, "automountServiceAccountToken")) == (0,):
            return []
        start = bisect_left(self._changes, record.create_revision, key=itemgetter(0))
        end = bisect_right(self._changes, record.revision, key=itemgetter(0))
        has_own_account = pod_spec.text(ObjectField(8, "serviceAccountName")) not in ("", "default")
        names = (name for _, name in self._changes[start:end])
        return [name for name in names if _is_plausible(name, subject, has_own_account=has_own_account)]

    @cached_property
    def _changes(self) -> list[tuple[int, ObjectName]]:
        """The created and modified objects, by revision. Their keys are enough, so they can be encrypted."""
        states = self._states
        resources = set(states.resources) - ROUTINE_RESOURCES - {"jobs", "cronjobs", "resourcequotas"}
        names = (name for resource in resources for name in states.changed_names(resource))
        return sorted((record.revision, name) for name in names if (record := states.newer_record(name)))


def _is_plausible(name: ObjectName, subject: ObjectName, *, has_own_account: bool) -> bool:
    """A pod with the default service account rarely has any permissions."""
    signs = (name.namespace == subject.namespace, name.resource in _COMMON_RESULTS)
    return any(signs) if has_own_account else all(signs)


def _format_name(name: ObjectName, subject: ObjectName) -> str:
    location = f" in {name.namespace}" if name.namespace not in ("", subject.namespace) else ""
    return f"{name.resource}/{name.name}{location}"
