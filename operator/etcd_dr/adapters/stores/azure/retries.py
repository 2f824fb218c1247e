"""Applies etcd-dr's timeouts and cancellation to the SDK's retries."""

from __future__ import annotations

import threading
from typing import Any

from azure.core.exceptions import AzureError, HttpResponseError, ServiceRequestError
from azure.storage.blob import ExponentialRetry

from etcd_dr.adapters.stores.azure.failures import describe_cause, is_permanent
from etcd_dr.config.stores.azure import AzureSection
from etcd_dr.errors import Cancelled, StoreUnreachable
from etcd_dr.ports.context import Context

_DELAYS_SECONDS = (0.5, 2.0, 8.0, 30.0)
_ATTEMPTS_PER_CALL_TIMEOUT = 3
_ATTEMPTS_DURING_OUTAGE = 2
_FAIL_FAST_SECONDS = 3.0
_LOG_DELAY_THRESHOLD_SECONDS = 1.0


class BlobRetryPolicy(ExponentialRetry):
    """The SDK's retry policy, with time limits and with delays that cancellation interrupts.

    A request must finish within `call_timeout`, unless it has the option `transfer_stopped`. That option marks the
    request as part of a transfer, and is a `threading.Event` that ends the retries.

    After a request has exhausted its retries, other calls get only two attempts until the service responds again.
    Otherwise, a recovery would wait for the full delay on each of its journal writes.
    """

    def __init__(self, section: AzureSection, context: Context) -> None:
        retries = section.attempts - 1
        super().__init__(retry_total=retries, retry_connect=retries, retry_read=retries, retry_status=retries)
        self._section = section
        self._context = context
        self._should_fail_fast = context.fail_fast
        self._is_in_outage = False

    def send(self, request: Any) -> Any:
        response = super().send(request)  # type: ignore[no-untyped-call]
        self._should_fail_fast = False
        self._is_in_outage &= response.http_response.status_code >= 500
        if response.http_response.status_code < 300 and "x-ms-request-id" not in response.http_response.headers:
            # The SDK would parse the page of an unrelated web server as an empty listing.
            raise HttpResponseError(response=response.http_response)
        return response

    def configure_retries(self, request: Any) -> dict[str, Any]:
        options = request.context.options
        settings = super().configure_retries(request)
        stopped = options.pop("transfer_stopped", None)
        budget = self._section.call_timeout.total_seconds() if stopped is None else float("inf")
        settings.update(options=options, stopped=stopped, budget=budget, started_at=self._context.clock.monotonic())
        if self._is_in_outage and stopped is None:
            settings["total"] = min(settings["total"], _ATTEMPTS_DURING_OUTAGE - 1)
        self._set_timeouts(settings, remaining_seconds=budget)
        return settings

    def increment(
        self, settings: dict[str, Any], request: Any, response: Any = None, error: AzureError | None = None
    ) -> bool:
        is_stopped = settings["stopped"] is not None and settings["stopped"].is_set()
        if is_stopped or self._context.cancellation.is_cancelled or (error is not None and is_permanent(error)):
            return False
        self._should_fail_fast &= isinstance(error, ServiceRequestError)
        budget = min(settings["budget"], _FAIL_FAST_SECONDS) if self._should_fail_fast else settings["budget"]
        delay = _DELAYS_SECONDS[min(settings["count"], len(_DELAYS_SECONDS) - 1)]
        remaining_seconds = settings["started_at"] + budget - self._context.clock.monotonic() - delay
        if remaining_seconds <= 0 or not super().increment(settings, request, response, error):
            self._is_in_outage = True
            return False
        settings.update(delay=delay, reason=describe_cause(error) if error else f"HTTP {response.status_code}")
        self._set_timeouts(settings, remaining_seconds=remaining_seconds)
        return True

    def sleep(self, settings: dict[str, Any], _transport: object) -> None:
        if settings["delay"] > _LOG_DELAY_THRESHOLD_SECONDS:
            self._context.events.emit(
                "store.waits",
                level="warning",
                store=f"az://{self._section.container}/",
                attempt=settings["count"],
                error_code=StoreUnreachable.code,
                reason=settings["reason"],
                again_in_seconds=settings["delay"],
            )
        stopped = settings["stopped"] or threading.Event()
        with self._context.cancellation.on_cancel(stopped.set):
            if stopped.wait(settings["delay"]):
                self._context.raise_if_cancelled()
                raise Cancelled("the transfer was stopped")

    def _set_timeouts(self, settings: dict[str, Any], *, remaining_seconds: float) -> None:
        limit = min(remaining_seconds, settings["budget"] / _ATTEMPTS_PER_CALL_TIMEOUT)
        settings["options"].update(
            connection_timeout=min(self._section.connect_timeout.total_seconds(), limit),
            read_timeout=min(self._section.read_timeout.total_seconds(), limit),
        )
