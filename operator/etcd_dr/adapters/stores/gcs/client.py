"""Configures the SDK's client, timeouts and retries for one bucket.

The SDK retries each request of a transfer for `retry_timeout`, and any other request within `call_timeout`. Retries
stop early in three cases:

- The operation is canceled.
- An earlier request kept failing for 15 s, and the store has not recovered since. Otherwise, a recovery would wait for
  the full timeout on each of its journal writes.
- A user is waiting (`Context.fail_fast`), and the endpoint has never accepted a connection.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, TypedDict

from google.api_core.exceptions import from_http_status
from google.api_core.retry import Retry
from google.auth.credentials import AnonymousCredentials
from google.auth.transport.requests import AuthorizedSession, Request
from google.cloud.storage import Client
from requests import Session

from etcd_dr.adapters.stores.gcs.credentials import EMULATOR_VARIABLE, select_credentials
from etcd_dr.adapters.stores.gcs.failures import LIBRARY_ERRORS, is_connect_error, missing_bucket_error, translate_error
from etcd_dr.adapters.stores.http_transport import StoreHttpAdapter
from etcd_dr.config.stores.gcs import GcsSection
from etcd_dr.errors import StoreDenied, StoreError, StoreUnreachable
from etcd_dr.ports.context import Context

_INITIAL_DELAY_SECONDS = 0.5
_MAX_DELAY_SECONDS = 2.0
"""The SDK's backoff cannot be interrupted, so this value also limits how long it delays a cancellation."""
_ATTEMPTS_PER_CALL_TIMEOUT = 3
_QUICK_ATTEMPTS = 3
_OUTAGE_SECONDS = 15.0
_ErrorHandler = Callable[[Exception], None]


class GcsRequestOptions(TypedDict):
    timeout: tuple[float, float]
    retry: Retry


class _GcsRetry(Retry):
    """Creates an error handler for each request, because an upload or a listing consists of many requests."""

    def __init__(self, make_handler: Callable[[], _ErrorHandler], **options: Any) -> None:
        super().__init__(initial=_INITIAL_DELAY_SECONDS, maximum=_MAX_DELAY_SECONDS, **options)
        self._make_handler = make_handler

    def __call__(self, func: Any, on_error: _ErrorHandler | None = None) -> Any:
        return super().__call__(func, on_error or self._make_handler())


class _GcsSession(AuthorizedSession):
    """Authorizes each request with the current credentials, and tracks whether the store is responding."""

    has_responded = False
    is_in_outage = False

    def __init__(self, current_credentials: Callable[[], Any], token_request: Request) -> None:
        super().__init__(AnonymousCredentials(), auth_request=token_request, max_refresh_attempts=1)  # type: ignore[no-untyped-call]
        self._current_credentials = current_credentials

    def request(self, *args: Any, **options: Any) -> Any:
        self.credentials = self._current_credentials()
        response = super().request(*args, **options)  # type: ignore[no-untyped-call]
        self.has_responded = True
        if response.status_code < 500:
            self.is_in_outage = False
        if not response.ok:  # the SDK's own error parser crashes on JSON in another format, such as a proxy's
            raise from_http_status(response.status_code, response.text, response=response)
        # The SDK would accept any JSON object as an empty listing or as a completed write.
        is_transfer = options.get("stream") or "Location" in response.headers
        is_resource = response.status_code == 200 and response.request.method != "DELETE" and not is_transfer
        if is_resource and b'"storage#' not in response.content:
            raise ValueError("the response is not from Cloud Storage")
        return response


class GcsClient:
    """A thread-safe connection to one bucket. The constructor makes no network requests."""

    def __init__(self, section: GcsSection, *, folder: str, context: Context) -> None:
        self._section = section
        self._folder = folder
        self._context = context
        endpoint = section.endpoint or os.environ.get(EMULATOR_VARIABLE) or "https://storage.googleapis.com"
        self.endpoint = (endpoint if "://" in endpoint else f"http://{endpoint}").rstrip("/")
        self.transport = StoreHttpAdapter(section.ca_file)
        self.token_request = Request(self.transport.attach(Session()))
        self.current_credentials = select_credentials(section, self.token_request, context.events)
        self.session = _GcsSession(self.current_credentials, self.token_request)
        self.transport.attach(self.session)
        client = Client(
            project=None,
            credentials=AnonymousCredentials(),  # the session has the actual credentials
            client_options={"api_endpoint": self.endpoint},
            _http=self.session,
        )
        # This cache only labels traces. It is filled by background requests, which need storage.buckets.get.
        client._bucket_metadata_cache = None  # noqa: SLF001
        self.bucket = client.bucket(section.bucket)

        call_seconds = section.call_timeout.total_seconds()
        read_seconds = section.read_timeout.total_seconds()
        attempt_seconds = min(read_seconds, call_seconds / _ATTEMPTS_PER_CALL_TIMEOUT)
        self.call_options = self._make_options(attempt_seconds, deadline_seconds=call_seconds - attempt_seconds)
        self.transfer_options = self._make_options(read_seconds, deadline_seconds=None)

    def url(self, key: str = "") -> str:
        return f"gs://{self._section.bucket}/{key}"

    def media_url(self, key: str) -> str:
        return f"{self.endpoint}/download/storage/v1{self.bucket.blob(key).path}?alt=media"

    @contextmanager
    def translate_errors(self, key: str, *, is_bucket_request: bool = False) -> Iterator[None]:
        """Convert SDK errors. A missing bucket also causes HTTP 404 for its objects, so each 404 is followed up."""
        try:
            yield
        except LIBRARY_ERRORS as error:
            translated = self._translate(error, key)
            if translated.context.get("status") == 404:
                if is_bucket_request:
                    raise missing_bucket_error(self.bucket.name, url=self.url(key), endpoint=self.endpoint) from error
                with suppress(StoreDenied):  # a 403 implies that the bucket exists
                    self.check_bucket()
            raise translated from error

    def check_bucket(self) -> None:
        """Raise an error unless the bucket exists and the credentials can list its objects."""
        with self.translate_errors("", is_bucket_request=True):
            next(self.bucket.list_blobs(prefix=self._folder, max_results=1, **self.call_options).pages)

    def _translate(self, error: Exception, key: str = "") -> StoreError:
        return translate_error(error, bucket=self._section.bucket, key=key, endpoint=self.endpoint)

    def _is_transient(self, error: Exception) -> bool:
        return isinstance(error, LIBRARY_ERRORS) and isinstance(self._translate(error), StoreUnreachable)

    def _make_options(self, idle_seconds: float, *, deadline_seconds: float | None) -> GcsRequestOptions:
        connect_seconds = min(self._section.connect_timeout.total_seconds(), idle_seconds)
        make_handler = partial(
            self._make_error_handler, deadline_seconds or self._section.retry_timeout.total_seconds()
        )
        retry = _GcsRetry(make_handler, predicate=self._is_transient, timeout=deadline_seconds)
        return {"timeout": (connect_seconds, idle_seconds), "retry": retry}

    def _make_error_handler(self, retry_seconds: float) -> _ErrorHandler:
        """Return a function that the SDK calls after each transient failure. It raises an error to stop the retries."""
        # A cleanup request after a cancellation is attempted once, and its caller expects a store error.
        is_single_attempt = self._context.cancellation.is_cancelled
        started_in_outage = self.session.is_in_outage
        started_at = time.monotonic()
        failure_times: list[float] = []

        def handle(error: Exception) -> None:
            if is_single_attempt:
                raise error
            self._context.raise_if_cancelled()
            now = time.monotonic()
            failure_times.append(now)
            attempt = len(failure_times)
            is_wrong_address = self._context.fail_fast and not self.session.has_responded and is_connect_error(error)
            if now - started_at > _OUTAGE_SECONDS:
                self.session.is_in_outage = True
            if now - failure_times[0] > retry_seconds or (started_in_outage and attempt > 1):
                raise error
            if attempt == _QUICK_ATTEMPTS:
                if is_wrong_address:
                    self.session.is_in_outage = True
                    raise error
                self._log_retry(self._translate(error), attempt)

        return handle

    def _log_retry(self, error: StoreError, attempt: int) -> None:
        self._context.events.emit(
            "store.waits",
            level="warning",
            store=self.url(),
            attempt=attempt,
            error_code=error.code,
            reason=error.message,
            again_in_seconds=_MAX_DELAY_SECONDS,
        )
