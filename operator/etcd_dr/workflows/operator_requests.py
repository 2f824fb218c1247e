"""Waits for the operator to finish a request that was created through Kubernetes."""

from __future__ import annotations

from collections.abc import Callable

from etcd_dr.domain.operator.requests import RequestResource
from etcd_dr.errors import HistoryExpired, ResourceMissing
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Clock
from etcd_dr.ports.operator import RequestApi

_WATCH_TIMEOUT_SECONDS = 30


def await_request(
    request: RequestResource,
    *,
    api: RequestApi,
    clock: Clock,
    seconds: float,
    on_change: Callable[[RequestResource], object],
) -> RequestResource:
    """Wait up to `seconds` for the request to finish, and return its latest state.

    `on_change` is called for each update. Raises ResourceMissing if the request is deleted, and KubernetesError if an
    API call fails.
    """
    deadline = clock.monotonic() + seconds
    while not _is_finished(request) and (remaining := deadline - clock.monotonic()) > 0:
        try:
            request = _watch(
                request, api=api, seconds=max(1, min(_WATCH_TIMEOUT_SECONDS, round(remaining))), on_change=on_change
            )
        except HistoryExpired:
            current = api.get(request)
            if current.uid != request.uid:
                raise _deleted_error(request) from None
            request = current
    return request


def _watch(
    request: RequestResource, *, api: RequestApi, seconds: int, on_change: Callable[[RequestResource], object]
) -> RequestResource:
    with api.watch(request.kind, since=request.version, seconds=seconds) as watch:
        for change in watch.changes:
            if change.request is None or change.request.uid != request.uid:
                continue
            if change.is_deleted:
                raise _deleted_error(request)
            request = change.request
            on_change(request)
            if _is_finished(request):
                break
    return request


def _is_finished(request: RequestResource) -> bool:
    return request.phase is not None and request.phase.is_final


def _deleted_error(request: RequestResource) -> ResourceMissing:
    return ResourceMissing(
        "the request was deleted before it finished",
        subject=f"{request.kind} {request.name}",
        next_step=hint(
            "If the request had already started, the operator will still complete it and save the result in the "
            "store. To check for the result, run:",
            ShellCommand("etcd-dr snapshot list"),
        ),
    )
