"""Verifies that restored objects still exist, because a controller can delete an object that the server has accepted.

A deletion that is still in progress, or that a watch triggers, is visible after one poll interval. The wait is longer
only while an object remains that a controller may delete later (see `domain/objects/automatic_deletion.py`).
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import replace

from etcd_dr.domain.objects.automatic_deletion import may_be_deleted_automatically
from etcd_dr.domain.objects.plan import ObjectOutcome, ObjectRestoreResult
from etcd_dr.domain.objects.resources import ApiResource
from etcd_dr.domain.objects.stored import ObjectIdentity
from etcd_dr.domain.text import escape_unprintable, format_count
from etcd_dr.errors import KubernetesError
from etcd_dr.ports.context import Clock, Pause
from etcd_dr.ports.kubernetes import KubernetesObject, ObjectServer

_POLL_SECONDS = 2.0
_MAX_WAIT_SECONDS = 20.0  # In tests, the garbage collector took up to 15 s.
_LIST_THRESHOLD = 10


def watch_for_deletions(
    results: Sequence[ObjectRestoreResult],
    *,
    server: ObjectServer,
    clock: Clock,
    pause: Pause,
    report_progress: Callable[[str], object],
) -> tuple[ObjectRestoreResult, ...]:
    """Wait until no further deletion is expected, and return the results with the deleted objects flagged."""
    created = _still_created(results)
    if not created:
        return tuple(results)
    at_risk = [result for result in created if may_be_deleted_automatically(result.planned.stored)]
    if at_risk:
        others = f" or {format_count(len(at_risk) - 1, 'other object')}" if len(at_risk) > 1 else ""
        report_progress(
            escape_unprintable(
                f"waiting up to {_MAX_WAIT_SECONDS:g} s to check whether a controller deletes "
                f"{at_risk[0].planned.identity}{others}"
            )
        )
    deadline = clock.monotonic() + _MAX_WAIT_SECONDS
    pause(_POLL_SECONDS)
    while clock.monotonic() < deadline and (at_risk := _still_created(recheck_created(at_risk, server=server))):
        pause(_POLL_SECONDS)
    return recheck_created(results, server=server)


def _still_created(results: Iterable[ObjectRestoreResult]) -> list[ObjectRestoreResult]:
    return [result for result in results if result.outcome is ObjectOutcome.CREATED]


def recheck_created(results: Iterable[ObjectRestoreResult], *, server: ObjectServer) -> tuple[ObjectRestoreResult, ...]:
    """Check that the created objects still exist, and return the updated results.

    A result is flagged if its object has since been deleted or replaced.
    """
    results = tuple(results)
    resources = server.resources()
    by_collection: defaultdict[tuple[ApiResource, str], list[ObjectRestoreResult]] = defaultdict(list)
    for result in results:
        resource = resources.for_object(result.planned.stored)
        if result.outcome is ObjectOutcome.CREATED and resource is not None:
            by_collection[resource, result.planned.stored.namespace].append(result)
    rechecked: dict[ObjectIdentity, ObjectRestoreResult] = {}
    for (resource, namespace), created in by_collection.items():
        find = _make_lookup(server, resource, namespace, use_list=len(created) >= _LIST_THRESHOLD)
        rechecked |= {result.planned.identity: _recheck(result, find) for result in created}
    return tuple(rechecked.get(result.planned.identity, result) for result in results)


def _make_lookup(
    server: ObjectServer, resource: ApiResource, namespace: str, *, use_list: bool
) -> Callable[[str], KubernetesObject | None]:
    if use_list:
        with suppress(KubernetesError):  # A user without `list` permission may still have `get` permission.
            listed = {live["metadata"]["name"]: live for live in server.list(resource, namespace, only_metadata=True)}
            return listed.get
    return lambda name: server.get(resource, namespace, name)


def _recheck(result: ObjectRestoreResult, find: Callable[[str], KubernetesObject | None]) -> ObjectRestoreResult:
    try:
        live = find(result.planned.stored.name)
    except KubernetesError as error:
        return replace(result, detail=f"cannot verify that the object still exists: {error.message}")
    if live is None:
        return result.as_deleted_again(
            "the object was deleted again after the restore; check the namespace's events for the cause"
        )
    if live["metadata"].get("uid") != result.uid:
        return result.as_deleted_again("the object was replaced by another object with the same name")
    if live["metadata"].get("deletionTimestamp"):
        return result.as_deleted_again(
            "the object is being deleted again after the restore; check the namespace's events for the cause"
        )
    return result
