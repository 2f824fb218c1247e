"""A thread-safe Kubernetes API client with hard timeouts and safe retries.

- `seconds` is the total timeout, including retries. Pass `CallLimits` to add a per-attempt timeout. The connect timeout
  never exceeds the read timeout.
- All calls, including watches, raise KubernetesError on failure. ApiUnreachable means that the server is unavailable,
  and its subclass ApiSlow means that a single request timed out.
- The kubernetes library handles authentication, TLS and proxies. Requests use its connection pool directly, because its
  request layer accounted for 25-33% of the CPU time per write.
- A 429 or 5xx response with a `Retry-After` value in seconds is retried up to ten times, as in client-go
  (rest/with_retry.go). Other `Retry-After` formats are ignored.
- After a connection error, reads are retried, as in client-go (rest/request.go). Writes are retried once if
  `CallLimits` is passed. Such writes must include a fixed name, a UID or a resourceVersion, so that a duplicate causes
  a conflict.
- Credentials are reloaded when they expire. If the server rejects them, they are reloaded and the request is retried
  once. This is safe for writes, because the server has not processed the request.
"""

from __future__ import annotations

import errno
import http.client
import json
import re
import ssl
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Literal, TypeVar
from urllib.parse import quote, urlencode

import urllib3
from kubernetes.client.exceptions import ApiException
from kubernetes.config import ConfigException

from etcd_dr.adapters.kubernetes.transport import KubernetesLogin, KubernetesTransport
from etcd_dr.adapters.network_errors import describe_network_error
from etcd_dr.domain.ml_dsa import NEWER_OPENSSL_HINT, supports_ml_dsa
from etcd_dr.errors import (
    ApiDenied,
    ApiSlow,
    ApiUnreachable,
    HistoryExpired,
    KubernetesError,
    ResourceConflict,
    ResourceInvalid,
    ResourceMissing,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Pause
from etcd_dr.ports.kubernetes import KubernetesObject

if TYPE_CHECKING:
    from etcd_dr.adapters.kubernetes.stream import PodStream


_MAX_DETAIL_LENGTH = 400
_PERMISSIONS_HINT = hint(
    "Check the permissions of this account:",
    ShellCommand("kubectl auth can-i --list -n NAMESPACE"),
    "The Role in the Helm chart grants the permissions that the operator needs. See `etcd-dr docs permissions`.",
)
_UNAVAILABLE_HINT = hint(
    "Check whether the API server is ready:",
    ShellCommand("kubectl get --raw /readyz"),
)
_SLOW_REQUEST_HINT = hint(
    "Check for slow admission webhooks:",
    ShellCommand("kubectl get mutatingwebhookconfigurations,validatingwebhookconfigurations"),
    "The write may have succeeded, so check the object before you retry.",
)
_INVALID_REQUEST_HINT = hint(
    "Fix the problem that the API server reported, then retry. For the EtcdSnapshot schema, run:",
    ShellCommand("kubectl explain etcdsnapshot.spec"),
)
_ERRORS_BY_STATUS: dict[int, tuple[type[KubernetesError], str]] = {
    400: (ResourceInvalid, _INVALID_REQUEST_HINT),
    401: (
        ApiDenied,
        hint(
            "The token or client certificate is invalid or has expired. Check your credentials:",
            ShellCommand("kubectl auth whoami"),
        ),
    ),
    403: (ApiDenied, _PERMISSIONS_HINT),
    404: (
        ResourceMissing,
        hint(
            "Check that the namespace and the resource type exist. To list the etcd-dr resource types, run:",
            ShellCommand("kubectl api-resources --api-group=etcd-dr.io"),
        ),
    ),
    409: (
        ResourceConflict,
        hint(
            "Get the latest version of the object and retry the change. To see which client last modified it, run:",
            ShellCommand("kubectl get KIND NAME -o yaml --show-managed-fields"),
        ),
    ),
    410: (HistoryExpired, "List the resources again, and restart the watch from the new resourceVersion."),
    422: (ResourceInvalid, _INVALID_REQUEST_HINT),
}
_HTML_TITLE = re.compile(r"<title>\s*([^<]*?)\s*</title>", re.IGNORECASE)
_CERTIFICATE_ALERT = re.compile(r"ALERT_(CERTIFICATE_EXPIRED|BAD_CERTIFICATE)")  # OpenSSL's names
# OpenSSL before 3.5 reports these errors for ML-DSA in the client's key, the CA's signature and the server's key.
_UNKNOWN_ALGORITHM = re.compile(r"EE_KEY_TOO_SMALL|CA_MD_TOO_WEAK|ALERT_HANDSHAKE_FAILURE")
JSON = "application/json"
METADATA_LIST = "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io,application/json"
Result = TypeVar("Result")
_CONNECT_SECONDS = 3.0
_MAX_RETRIES = 10
_RECONNECT_DELAY_SECONDS = 1.0
_RETRY_AFTER_PATTERN = re.compile(r"[+-]?[0-9]{1,9}")  # the syntax that Go's strconv.Atoi accepts
WatchKind = Literal["ADDED", "MODIFIED", "DELETED", "BOOKMARK"]
_DEFAULT_TIMEOUT_SECONDS = 10.0
_WATCH_SLACK_SECONDS = 5.0
_PAGE_SIZE = "500"
# ConfigException and OSError occur if a certificate or token file is missing or empty.
TRANSPORT_ERRORS = (urllib3.exceptions.HTTPError, ApiException, ConfigException, OSError)


def sleep(seconds: float) -> None:
    time.sleep(seconds)


@dataclass(frozen=True, slots=True)
class CallLimits:
    """Per-attempt and overall timeouts for an API call.

    A timeout raises ApiSlow if the server is otherwise responsive.
    """

    attempt_seconds: float
    total_seconds: float
    pause: Pause = sleep


CallTimeout = float | CallLimits


@dataclass(frozen=True, slots=True)
class WatchEvent:
    """An event in a watch stream. For BOOKMARK events, `document` contains only a newer resourceVersion."""

    kind: WatchKind
    document: KubernetesObject


class KubernetesApi:
    """A client for one Kubernetes API server. The client can still be used after `close` is called.

    `cluster` is the server's name in the kubeconfig. The `log_in` callback returns reloaded credentials, or None if the
    client should keep its current credentials.
    """

    def __init__(
        self,
        login: KubernetesLogin,
        *,
        namespace: str,
        impersonation_headers: Sequence[tuple[str, str]] = (),
        cluster: str = "",
        log_in: Callable[[], KubernetesLogin | None] = lambda: None,
    ) -> None:
        self.host = str(login.configuration.host)
        self.namespace = namespace
        self.cluster = cluster or self.host
        self._impersonation_headers = impersonation_headers
        self._log_in = log_in
        self._login_lock = threading.Lock()  # a credential plug-in may prompt the user or open a browser
        self._transport = KubernetesTransport(login)

    def close(self) -> None:
        self._transport.close()

    def get(
        self, path: str, *, seconds: CallTimeout = _DEFAULT_TIMEOUT_SECONDS, accept: str = JSON, **query: str
    ) -> KubernetesObject:
        return self._request_json("GET", path, query=query, accept=accept, seconds=seconds)

    def get_if_exists(self, path: str, *, seconds: CallTimeout = _DEFAULT_TIMEOUT_SECONDS) -> KubernetesObject:
        """Return the object, or an empty dictionary if it does not exist."""
        try:
            return self.get(path, seconds=seconds)
        except ResourceMissing:
            return {}

    def pages(
        self, path: str, *, seconds: CallTimeout = _DEFAULT_TIMEOUT_SECONDS, accept: str = JSON, **selectors: str
    ) -> Iterator[KubernetesObject]:
        """List a collection and yield each page of results. `seconds` is the timeout for each page.

        All pages normally have the same resourceVersion, which expires after five minutes. If it expires during the
        listing, the entire collection is fetched again and yielded as the last page, so items can appear twice.
        """
        continue_token = ""
        while True:
            try:
                query = {"continue": continue_token} if continue_token else {}
                page = self.get(path, seconds=seconds, accept=accept, limit=_PAGE_SIZE, **selectors, **query)
            except HistoryExpired:
                if not continue_token:
                    raise
                # An unpaginated list cannot expire (client-go, pager.go).
                page = self.get(path, seconds=seconds, accept=accept, **selectors)
            yield page
            continue_token = str((page.get("metadata") or {}).get("continue") or "")
            if not continue_token:
                return

    def check_health(self, path: str, *, seconds: float = _DEFAULT_TIMEOUT_SECONDS) -> tuple[bool, str]:
        response = self._request("GET", path, seconds=seconds, allowed_statuses=(500, 503))
        return response.status == 200, response.data.decode(errors="replace")

    def get_text(self, path: str, *, seconds: float = _DEFAULT_TIMEOUT_SECONDS, **query: str) -> str:
        return self._request("GET", path, query=query, accept="*/*", seconds=seconds).data.decode(errors="replace")

    def websocket(self, path: str, query: Sequence[tuple[str, str]], *, protocol: str, seconds: float) -> PodStream:
        """Open a stream to a pod's `exec` or `portforward` endpoint within `seconds`. The caller must close it."""
        import websocket  # noqa: PLC0415 - websocket-client is needed only for etcd in pods

        from etcd_dr.adapters.kubernetes.stream import PodStream  # noqa: PLC0415 - imports websocket

        url = f"ws{self.host.removeprefix('http').rstrip('/')}{path}?{urlencode(query, quote_via=quote)}"

        def upgrade(transport: KubernetesTransport, headers: dict[str, str]) -> PodStream:
            lines = [f"{name}: {value}" for name, value in (*headers.items(), *self._impersonation_headers)]
            connection = transport.connect(seconds=seconds)
            try:
                upgraded = websocket.create_connection(
                    url,
                    socket=connection,
                    timeout=seconds,
                    header=lines,
                    subprotocols=[protocol],
                    skip_utf8_validation=True,
                    redirect_limit=0,
                )
            except websocket.WebSocketBadStatusException as error:
                body = error.resp_body or b""
                raise error_from_response(error.status_code, body, call=f"GET {path}", subject=self.host) from error
            return PodStream(upgraded, connection)

        try:
            return self._send_authenticated("GET", path, upgrade)
        except (websocket.WebSocketException, http.client.HTTPException, *TRANSPORT_ERRORS) as error:
            raise _network_error(error, call=f"GET {path}", subject=self.host) from error

    def create(
        self,
        path: str,
        body: Mapping[str, Any] | bytes,
        *,
        seconds: CallTimeout = _DEFAULT_TIMEOUT_SECONDS,
        **options: Any,
    ) -> KubernetesObject:
        """Create an object. Raises ResourceConflict if it already exists."""
        return self._request_json("POST", path, body=body, seconds=seconds, **options)

    def replace(
        self,
        path: str,
        body: Mapping[str, Any] | bytes,
        *,
        seconds: CallTimeout = _DEFAULT_TIMEOUT_SECONDS,
        **options: Any,
    ) -> KubernetesObject:
        """Replace an object. Raises ResourceConflict if its resourceVersion is outdated."""
        return self._request_json("PUT", path, body=body, seconds=seconds, **options)

    def merge(
        self, path: str, body: Mapping[str, Any], *, seconds: CallTimeout = _DEFAULT_TIMEOUT_SECONDS, **query: str
    ) -> KubernetesObject:
        content_type = "application/merge-patch+json"
        return self._request_json("PATCH", path, query=query, body=body, content_type=content_type, seconds=seconds)

    def apply(self, path: str, body: Mapping[str, Any], *, owner: str) -> KubernetesObject:
        """Update an object with server-side apply, which removes the fields that `owner` no longer sets."""
        query = {"fieldManager": owner, "force": "true"}
        content_type = "application/apply-patch+yaml"  # JSON is valid YAML
        return self._request_json(
            "PATCH", path, query=query, body=body, content_type=content_type, seconds=_DEFAULT_TIMEOUT_SECONDS
        )

    def delete(
        self,
        path: str,
        *,
        uid: str | None = None,
        grace_seconds: int | None = None,
        seconds: CallTimeout = _DEFAULT_TIMEOUT_SECONDS,
    ) -> None:
        """Delete an object.

        Raises ResourceMissing if the object does not exist, and ResourceConflict if `uid` is given and does not match
        the object's UID.
        """
        options: dict[str, Any] = {} if uid is None else {"preconditions": {"uid": uid}}
        if grace_seconds is not None:
            options["gracePeriodSeconds"] = grace_seconds
        self._request_json("DELETE", path, body=options or None, seconds=seconds)

    @contextmanager
    def watch(self, path: str, *, since: str, seconds: int) -> Iterator[ResourceWatch]:
        """Watch a collection for changes after the resourceVersion `since`.

        The server closes the watch after `seconds`. If the server no longer has that resourceVersion, HistoryExpired is
        raised, either when the context is entered or during iteration.
        """
        query = {"watch": "true", "allowWatchBookmarks": "true", "resourceVersion": since}
        target = f"{path}?{urlencode({**query, 'timeoutSeconds': str(seconds)})}"
        call = f"WATCH {path}"
        subject = self.host
        try:
            response = self._send("GET", target, seconds=seconds + _WATCH_SLACK_SECONDS, preload_content=False)
            if response.status != 200:
                raise error_from_response(response.status, response.data, call=call, subject=subject)
        except TRANSPORT_ERRORS as error:
            raise _network_error(error, call=call, subject=subject) from error
        try:
            yield ResourceWatch(response, call=call, subject=subject)
        finally:
            response.close()

    def _request_json(
        self,
        method: str,
        path: str,
        *,
        seconds: CallTimeout,
        body: Mapping[str, Any] | bytes | None = None,
        **options: Any,
    ) -> KubernetesObject:
        if body is not None and not isinstance(body, bytes):
            body = json.dumps(body).encode()
        response = self._request(method, path, seconds=seconds, body=body, **options)
        try:
            document = json.loads(response.data)
        except ValueError as error:
            raise _unexpected_response_error(error, call=f"{method} {path}", subject=self.host) from error
        if not isinstance(document, dict):
            raise _unexpected_response_error("expected a JSON object", call=f"{method} {path}", subject=self.host)
        return document

    def _request(
        self,
        method: str,
        path: str,
        *,
        seconds: CallTimeout,
        query: Mapping[str, str] | None = None,
        allowed_statuses: tuple[int, ...] = (),
        **options: Any,
    ) -> urllib3.BaseHTTPResponse:
        limits = seconds if isinstance(seconds, CallLimits) else CallLimits(seconds, seconds)
        has_call_limits = limits is seconds
        elapsed = 0.0
        attempts = 0
        call = f"{method} {path}"
        if query:
            path = f"{path}?{urlencode(query, quote_via=quote)}"
        while True:
            attempts += 1
            started_at = time.monotonic()
            cause = None
            limit = min(limits.attempt_seconds, limits.total_seconds - elapsed)
            try:
                response = self._send(method, path, seconds=limit, **options)
                if 200 <= response.status <= 299 or response.status in allowed_statuses:
                    return response
                error = error_from_response(response.status, response.data, call=call, subject=self.host)
                wait = _retry_after_seconds(response)
                is_slow = response.status == 504
            except TRANSPORT_ERRORS as caught:
                cause = caught
                error = _network_error(cause, call=call, subject=self.host)
                wait = _reconnect_delay(method, cause, attempts=attempts, has_call_limits=has_call_limits)
                is_slow = _is_io_timeout(cause)
            elapsed += time.monotonic() - started_at
            if wait is None or attempts > _MAX_RETRIES or elapsed + wait >= limits.total_seconds:
                if has_call_limits and is_slow and (cause is None or self._is_responding()):
                    error = _slow_request_error(error, seconds=limit)
                retry_after = wait if cause is None and attempts <= _MAX_RETRIES else None
                raise _add_retry_details(
                    error, attempts=attempts, seconds=elapsed, retry_after_seconds=retry_after
                ) from cause
            limits.pause(wait)
            elapsed += wait

    def _send(
        self,
        method: str,
        target: str,
        *,
        seconds: float,
        body: bytes | None = None,
        content_type: str = JSON,
        accept: str = JSON,
        preload_content: bool = True,
    ) -> urllib3.BaseHTTPResponse:
        """Send one HTTP request. The caller must translate `TRANSPORT_ERRORS` into etcd-dr errors."""

        def send(transport: KubernetesTransport, login_headers: dict[str, str]) -> urllib3.BaseHTTPResponse:
            headers = {"Accept": accept, **login_headers}
            if body is not None:
                headers["Content-Type"] = content_type
            request_headers: Any = headers
            if self._impersonation_headers:  # a dict cannot hold repeated Impersonate-Group headers
                request_headers = urllib3.HTTPHeaderDict(headers)
                for header, value in self._impersonation_headers:
                    request_headers.add(header, value)
            response = transport.pool.urlopen(
                method,
                transport.request_target(target),
                body=body,
                headers=request_headers,
                timeout=urllib3.Timeout(connect=min(_CONNECT_SECONDS, seconds), read=seconds),
                retries=False,
                redirect=False,
                assert_same_host=False,  # the host differs if a proxy is used
                preload_content=preload_content,
            )
            if response.status == 401:
                raise error_from_response(
                    401, response.data, call=f"{method} {target.partition('?')[0]}", subject=self.host
                )
            return response

        return self._send_authenticated(method, target, send)

    def _send_authenticated(
        self, method: str, target: str, send: Callable[[KubernetesTransport, dict[str, str]], Result]
    ) -> Result:
        with self._login_lock:
            if self._transport.is_expired:
                self._renew_login()
            transport = self._transport
            headers = transport.headers(method, target)
        try:
            return send(transport, headers)
        except (ApiDenied, *TRANSPORT_ERRORS) as error:
            if not _is_login_rejected(error):
                raise
            with self._login_lock:
                if self._transport is transport:  # otherwise, another thread has logged in already
                    self._renew_login()
                if self._transport is transport:
                    raise
                transport = self._transport
                headers = transport.headers(method, target)
        return send(transport, headers)

    def _renew_login(self) -> None:
        """Reload the credentials and replace the connection pool.

        New connections are needed because an open TLS connection keeps using its original client certificate.
        """
        if (login := self._log_in()) is not None:
            previous = self._transport
            self._transport = KubernetesTransport(login)
            previous.close()

    def _is_responding(self) -> bool:
        try:
            return self._send("GET", "/livez", seconds=_CONNECT_SECONDS).status not in (502, 503, 504)
        except ApiDenied:
            return True
        except TRANSPORT_ERRORS:
            return False


def _is_login_rejected(error: Exception) -> bool:
    """Return whether the error means that the credentials were rejected.

    The API server rejects credentials with HTTP 401, whereas a proxy that terminates TLS rejects a client certificate
    during the handshake.
    """
    if isinstance(error, ApiDenied):
        return error.context.get("status") == 401
    return _CERTIFICATE_ALERT.search(str(error)) is not None


def _retry_after_seconds(response: urllib3.BaseHTTPResponse) -> float | None:
    header = response.headers.get("Retry-After", "").strip()
    should_retry = (response.status == 429 or response.status >= 500) and _RETRY_AFTER_PATTERN.fullmatch(header)
    return max(0.0, float(header)) if should_retry else None


def _reconnect_delay(method: str, cause: Exception, *, attempts: int, has_call_limits: bool) -> float | None:
    if not _is_disconnect(cause):
        return None
    if attempts == 1:
        return 0.0 if method == "GET" or has_call_limits else None
    return _RECONNECT_DELAY_SECONDS if method == "GET" else None


def _add_retry_details(
    error: KubernetesError, *, attempts: int, seconds: float, retry_after_seconds: float | None
) -> KubernetesError:
    details = [f"{attempts} attempts in {seconds:.0f} s"] if attempts > 1 else []
    if retry_after_seconds is not None:
        details += [f"Retry-After: {retry_after_seconds:.0f} s"]
    if details:
        error.message += f" ({', '.join(details)})"
        error.context = {**error.context, "attempts": attempts, "duration_seconds": round(seconds, 1)}
    return error


class ResourceWatch:
    """An iterable of watch events. Another thread can call `stop` to interrupt the iteration."""

    def __init__(self, response: urllib3.BaseHTTPResponse, *, call: str, subject: str) -> None:
        self._response = response
        self._call = call
        self._subject = subject
        self._is_stopped = threading.Event()

    def stop(self) -> None:
        self._is_stopped.set()
        with suppress(ValueError, RuntimeError, OSError):
            self._response.shutdown()

    def __iter__(self) -> Iterator[WatchEvent]:
        try:
            partial_line = b""
            # Without a chunk size, each chunk is delivered as soon as it arrives.
            for chunk in self._response.stream(None):
                *lines, partial_line = (partial_line + chunk).split(b"\n")
                yield from (self._parse_event(line) for line in lines if line)
        except (urllib3.exceptions.HTTPError, OSError) as error:
            # Load balancers close idle watches, and HTTP/1.1 has no pings. As in client-go (streamwatcher.go), this is
            # not an error. The caller starts a new watch from the last version.
            if not self._is_stopped.is_set() and not _is_disconnect(error):
                raise _network_error(error, call=self._call, subject=self._subject) from error

    def _parse_event(self, line: bytes) -> WatchEvent:
        try:
            event = json.loads(line)
            kind = event["type"]
            document = event["object"]
        except (ValueError, TypeError, KeyError) as error:
            raise _unexpected_response_error(error, call=self._call, subject=self._subject) from error
        if kind == "ERROR":
            raise _error_from_status(int(document.get("code") or 500), document, call=self._call, subject=self._subject)
        return WatchEvent(kind, document)


def error_from_response(status: int, body: bytes, *, call: str, subject: str) -> KubernetesError:
    """Convert an HTTP error response to a KubernetesError. The body may be an HTML page from a proxy."""
    try:
        parsed = json.loads(body)
    except ValueError:
        parsed = None
    document = parsed if isinstance(parsed, dict) else {}
    message = document.get("message") or _summarize_body(body)
    return _error_from_status(status, {**document, "message": message}, call=call, subject=subject)


def _error_from_status(status: int, document: dict[str, Any], *, call: str, subject: str) -> KubernetesError:
    default_class = ApiUnreachable if status == 429 or status >= 500 else KubernetesError
    error_class, next_step = _ERRORS_BY_STATUS.get(status, (default_class, _UNAVAILABLE_HINT))
    message = " ".join(str(document.get("message") or f"HTTP {status}").split())
    return error_class(
        f"{call}: {message[:_MAX_DETAIL_LENGTH]}",
        subject=subject,
        next_step=next_step,
        context={"call": call, "status": status, "reason": str(document.get("reason") or "")},
    )


def _network_error(error: Exception, *, call: str, subject: str) -> ApiUnreachable:
    # If the TLS handshake fails while the library requests a token, the details are in `reason`.
    text = str(error.reason).replace("\n", ": ") if isinstance(error, ApiException) else str(error).partition("\n")[0]
    detail = (describe_network_error(error) or text)[:_MAX_DETAIL_LENGTH] or type(error).__name__
    context: dict[str, str | int | float | bool | None] = {"call": call, "kind": type(error).__name__}
    # Compare the exact type, because urllib3 reports "connection refused" with a subclass of this error.
    if type(error) is urllib3.exceptions.ConnectTimeoutError or _has_no_route(error):
        context["reason"] = "dropped"
    elif "CERTIFICATE_VERIFY_FAILED" in detail:
        context["reason"] = "certificate"
    next_step = _UNAVAILABLE_HINT
    if _UNKNOWN_ALGORITHM.search(detail) and not supports_ml_dsa(ssl.OPENSSL_VERSION_INFO):
        detail += f" (possible cause: an ML-DSA key, which this Python's {ssl.OPENSSL_VERSION} does not support)"
        next_step = hint(_UNAVAILABLE_HINT, NEWER_OPENSSL_HINT)
    return ApiUnreachable(f"{call}: {detail}", subject=subject, next_step=next_step, context=context)


def _has_no_route(error: Exception) -> bool:
    cause = error.__cause__
    return isinstance(cause, OSError) and cause.errno in (errno.ENETUNREACH, errno.EHOSTUNREACH)


def _slow_request_error(error: KubernetesError, *, seconds: float) -> ApiSlow:
    message = error.message
    if "status" not in error.context:
        message = (
            f"{error.context['call']}: timed out after {seconds:.0f} s (the API server is responding to other requests)"
        )
    return ApiSlow(message, subject=error.subject, next_step=_SLOW_REQUEST_HINT, context=error.context)


def _unexpected_response_error(detail: object, *, call: str, subject: str) -> KubernetesError:
    return KubernetesError(
        f"{call}: the response is not from a Kubernetes API server: {str(detail)[:_MAX_DETAIL_LENGTH]}",
        subject=subject,
        next_step=hint(
            "Check the server address in the kubeconfig and any proxy in front of the API server. To test the "
            "connection, run:",
            ShellCommand("kubectl version"),
        ),
    )


def _is_io_timeout(error: Exception) -> bool:
    return isinstance(error, urllib3.exceptions.ReadTimeoutError) or (
        isinstance(error, urllib3.exceptions.ProtocolError) and isinstance(error.args[-1], TimeoutError)
    )


def _is_disconnect(error: Exception) -> bool:
    if isinstance(error, urllib3.exceptions.SSLError):  # some load balancers disconnect without a TLS shutdown
        return isinstance(error.args[0], ssl.SSLEOFError | ssl.SSLZeroReturnError)
    return isinstance(error, urllib3.exceptions.ProtocolError) and not _is_io_timeout(error)


def _summarize_body(body: bytes) -> str:
    text = body.decode(errors="replace")
    title = _HTML_TITLE.search(text)
    return title[1] if title else text[:_MAX_DETAIL_LENGTH]
