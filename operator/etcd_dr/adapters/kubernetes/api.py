"""The one way to the Kubernetes API: requests that always end, cheaply, from any thread, and again where that is safe.

- Every call has a limit for connecting (never longer than that for silence) and `seconds` in all. A `CallLimits` in
  their place has a limit for each try. No try begins that would end after the time of the call.
- Errors are KubernetesError and its kinds, inside a watch too. An answer is not always the API's own: a proxy or load
  balancer may have written it, as HTML. That a server is gone and that it is slow with one request are two things:
  ApiUnreachable and its kind ApiSlow.
- Login, TLS and proxies are the library's. Its pool of connections is used directly: to have the library build and send
  a request took between a quarter and a third of our processor time for a write.
- An answer 429 or 5xx with a `Retry-After` in seconds is followed, up to ten times, as client-go does
  (rest/with_retry.go); a date or nonsense there is none.
- A connection that breaks is as good as any the server closes between two requests. What only reads is sent again, as
  client-go does (rest/request.go). A write is sent again once, and only for a `CallLimits`: whoever has one sends what
  can be told from a second time (a fixed name, a uid, a version), so that the answer is a conflict if the first had
  arrived.
- Credentials are loaded again when they expire. If the server rejects them, they are loaded again and the request is
  repeated once. This is safe for writes too, because the server has not processed the request.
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

from etcd_dr.adapters.kubernetes.transport import Login, Transport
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

if TYPE_CHECKING:
    from etcd_dr.adapters.kubernetes.stream import Stream
    from etcd_dr.ports.kubernetes import Document


_DETAIL_LIMIT = 400
_RIGHTS = hint(
    "Check the permissions of this account:",
    ShellCommand("kubectl auth can-i --list -n NAMESPACE"),
    "The Role in the Helm chart grants the permissions that the operator needs. See `etcd-dr docs permissions`.",
)
_AGAIN = hint(
    "Check whether the API server is ready:",
    ShellCommand("kubectl get --raw /readyz"),
    "Taking a snapshot does not require the API server. To take a snapshot, run:",
    ShellCommand("etcd-dr snapshot save"),
)
_SLOW = hint(
    "Check for slow admission webhooks:",
    ShellCommand("kubectl get mutatingwebhookconfigurations,validatingwebhookconfigurations"),
    "The write may have succeeded, so check the object before you retry.",
)
_FIX_REQUEST = hint(
    "Fix the problem that the API server reported, then retry. For the EtcdSnapshot schema, run:",
    ShellCommand("kubectl explain etcdsnapshot.spec"),
)
_BY_STATUS: dict[int, tuple[type[KubernetesError], str]] = {
    400: (ResourceInvalid, (_FIX_REQUEST)),
    401: (
        ApiDenied,
        hint(
            "The token or client certificate is invalid or has expired. Check your credentials:",
            ShellCommand("kubectl auth whoami"),
        ),
    ),
    403: (ApiDenied, _RIGHTS),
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
    422: (ResourceInvalid, (_FIX_REQUEST)),
}
_TITLE = re.compile(r"<title>\s*([^<]*?)\s*</title>", re.IGNORECASE)
_CERTIFICATE_ALERT = re.compile(r"ALERT_(CERTIFICATE_EXPIRED|BAD_CERTIFICATE)")  # OpenSSL's names
JSON = "application/json"
Result = TypeVar("Result")
_CONNECT_SECONDS = 3.0
_RETRIES = 10
_BROKEN_SECONDS = 1.0
_SECONDS = re.compile(r"[+-]?[0-9]{1,9}")  # what Go's strconv.Atoi takes
WatchKind = Literal["ADDED", "MODIFIED", "DELETED", "BOOKMARK"]
_SILENCE_SECONDS = 10.0
_WATCH_SLACK_SECONDS = 5.0
_PAGE = "500"
# ConfigException and OSError: a certificate or a token file that is gone, or empty.
FAILURES = (urllib3.exceptions.HTTPError, ApiException, ConfigException, OSError)


def sleep(seconds: float) -> None:
    """Implements ports.context.Pause where there is no request to stop."""
    time.sleep(seconds)


@dataclass(frozen=True, slots=True)
class CallLimits:
    """How long a call may take: `silence_seconds` each time it is sent, `total_seconds` with the waits between.

    Whoever has one also hears ApiSlow where the server answers, and only not to this request.
    """

    silence_seconds: float
    total_seconds: float
    pause: Pause = sleep


Seconds = float | CallLimits


@dataclass(frozen=True, slots=True)
class WatchEvent:
    """One line of a watch. A BOOKMARK's document carries nothing but a newer resourceVersion."""

    kind: WatchKind
    document: Document


class KubernetesApi:
    """A client; it may be used again after `close`, which ends its connections. `namespace` is the one that this process belongs to.

    `acts_as` are headers of every request; one may be there several times. `cluster` is what a kubeconfig calls the server.
    `log_in` loads the credentials again. It returns None if the previous credentials must be kept.
    """

    def __init__(
        self,
        login: Login,
        *,
        namespace: str,
        acts_as: Sequence[tuple[str, str]] = (),
        cluster: str = "",
        log_in: Callable[[], Login | None] = lambda: None,
    ) -> None:
        self.host = str(login.configuration.host)
        self.namespace, self.cluster = namespace, cluster or self.host
        self._acts_as = acts_as
        self._log_in = log_in
        self._login_lock = threading.Lock()  # a credential plug-in may prompt the user or open a browser
        self._transport = Transport(login)

    def close(self) -> None:
        self._transport.close()

    def get(self, path: str, *, seconds: Seconds = _SILENCE_SECONDS, accept: str = JSON, **query: str) -> Document:
        """Return the object or list at a path. Raises ResourceMissing when there is none, and KubernetesError."""
        return self._ask("GET", path, query=query, accept=accept, seconds=seconds)

    def pages(self, path: str, *, seconds: Seconds = _SILENCE_SECONDS, accept: str = JSON) -> Iterator[Document]:
        """Yield a collection page by page to its end, each within `seconds`; all have one resourceVersion.

        Where the server forgets that version meanwhile (after five minutes), the whole collection comes as one more page,
        with a newer resourceVersion: the list begins anew.
        """
        rest = ""
        while True:
            try:
                more = {"continue": rest} if rest else {}
                page = self.get(path, seconds=seconds, accept=accept, limit=_PAGE, **more)
            except HistoryExpired:
                if not rest:
                    raise
                page = self.get(path, seconds=seconds, accept=accept)  # one answer cannot expire (client-go, pager.go)
            yield page
            rest = str((page.get("metadata") or {}).get("continue") or "")
            if not rest:
                return

    def check(self, path: str, *, seconds: float = _SILENCE_SECONDS) -> tuple[bool, str]:
        """Return whether one of the server's own checks passes (/readyz), and its text. Raises KubernetesError."""
        answer = self._request("GET", path, seconds=seconds, failures=(500, 503))
        return answer.status == 200, answer.data.decode(errors="replace")

    def text(self, path: str, *, seconds: float = _SILENCE_SECONDS, **query: str) -> str:
        """Return what is no object, such as the log of a pod. Raises as `get`."""
        return self._request("GET", path, query=query, accept="*/*", seconds=seconds).data.decode(errors="replace")

    def websocket(self, path: str, query: Sequence[tuple[str, str]], *, protocol: str, seconds: float) -> Stream:
        """Open a stream to `exec` or `portforward` of a pod within `seconds`. The caller closes it.

        Raises KubernetesError.
        """
        import websocket  # noqa: PLC0415 - only for etcd in pods

        from etcd_dr.adapters.kubernetes.stream import Stream  # noqa: PLC0415 - imports websocket

        url = f"ws{self.host.removeprefix('http').rstrip('/')}{path}?{urlencode(query, quote_via=quote)}"

        def upgrade(transport: Transport, headers: dict[str, str]) -> Stream:
            lines = [f"{name}: {value}" for name, value in (*headers.items(), *self._acts_as)]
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
                raise from_answer(error.status_code, body, call=f"GET {path}", subject=self.host) from error
            return Stream(upgraded, connection)

        try:
            return self._authenticated("GET", path, upgrade)
        except (websocket.WebSocketException, http.client.HTTPException, *FAILURES) as error:
            raise _from_network(error, call=f"GET {path}", subject=self.host) from error

    def create(
        self, path: str, body: Mapping[str, Any] | bytes, *, seconds: Seconds = _SILENCE_SECONDS, **more: Any
    ) -> Document:
        """Create an object in the collection at `path`. Raises ResourceConflict when it is there already.

        A body that is written already has a `content_type`; `query` is for the server.
        """
        return self._ask("POST", path, body=body, seconds=seconds, **more)

    def replace(
        self, path: str, body: Mapping[str, Any] | bytes, *, seconds: Seconds = _SILENCE_SECONDS, **more: Any
    ) -> Document:
        """Replace an object, as `create`; with a resourceVersion in it, raises ResourceConflict if it is another by now."""
        return self._ask("PUT", path, body=body, seconds=seconds, **more)

    def merge(
        self, path: str, body: Mapping[str, Any], *, seconds: Seconds = _SILENCE_SECONDS, **query: str
    ) -> Document:
        """Change the named fields only (merge patch); a resourceVersion in it is compared as `replace` does."""
        kind = "application/merge-patch+json"
        return self._ask("PATCH", path, query=query, body=body, content_type=kind, seconds=seconds)

    def apply(self, path: str, body: Mapping[str, Any], *, owner: str) -> Document:
        """Make the object have these fields, and take back what `owner` no longer says (server-side apply)."""
        query, kind = {"fieldManager": owner, "force": "true"}, "application/apply-patch+yaml"  # JSON is YAML
        return self._ask("PATCH", path, query=query, body=body, content_type=kind, seconds=_SILENCE_SECONDS)

    def delete(self, path: str, *, uid: str | None = None, seconds: Seconds = _SILENCE_SECONDS) -> None:
        """Delete an object. Raises ResourceMissing when there is none, and ResourceConflict when it has another uid."""
        self._ask("DELETE", path, body=None if uid is None else {"preconditions": {"uid": uid}}, seconds=seconds)

    @contextmanager
    def watch(self, path: str, *, since: str, seconds: int) -> Iterator[Watch]:
        """Follow a collection from a resourceVersion on, for `seconds` at most; the server ends it in good order.

        Raises HistoryExpired, here or while it is read, when the server no longer has that version.
        """
        query = {"watch": "true", "allowWatchBookmarks": "true", "resourceVersion": since}
        target = f"{path}?{urlencode({**query, 'timeoutSeconds': str(seconds)})}"
        call = f"WATCH {path}"
        subject = self.host
        try:
            answer = self._send("GET", target, seconds=seconds + _WATCH_SLACK_SECONDS, is_read=False)
            if answer.status != 200:
                raise from_answer(answer.status, answer.data, call=call, subject=subject)
        except FAILURES as error:
            raise _from_network(error, call=call, subject=subject) from error
        try:
            yield Watch(answer, call=call, subject=subject)
        finally:
            answer.close()

    def _ask(
        self, method: str, path: str, *, seconds: Seconds, body: Mapping[str, Any] | bytes | None = None, **more: Any
    ) -> Document:
        if body is not None and not isinstance(body, bytes):
            body = json.dumps(body).encode()
        response = self._request(method, path, seconds=seconds, body=body, **more)
        try:
            answer = json.loads(response.data)
        except ValueError as error:
            raise _not_the_api(error, call=f"{method} {path}", subject=self.host) from error
        if not isinstance(answer, dict):
            raise _not_the_api("expected a JSON object", call=f"{method} {path}", subject=self.host)
        return answer

    def _request(
        self,
        method: str,
        path: str,
        *,
        seconds: Seconds,
        query: Mapping[str, str] | None = None,
        failures: tuple[int, ...] = (),
        **more: Any,
    ) -> urllib3.BaseHTTPResponse:
        """Return the answer, read to its end: a successful one, or with a status of `failures`. Raises KubernetesError."""
        limits = seconds if isinstance(seconds, CallLimits) else CallLimits(seconds, seconds)
        is_patient = limits is seconds
        spent = 0.0
        tries = 0
        call = f"{method} {path}"
        if query:
            path = f"{path}?{urlencode(query, quote_via=quote)}"
        while True:
            tries = tries + 1
            begun = time.monotonic()
            cause = None
            limit = min(limits.silence_seconds, limits.total_seconds - spent)
            try:
                answer = self._send(method, path, seconds=limit, **more)
                if 200 <= answer.status <= 299 or answer.status in failures:
                    return answer
                error = from_answer(answer.status, answer.data, call=call, subject=self.host)
                wait = _asked_wait(answer)
                is_slow = answer.status == 504
            except FAILURES as caught:
                cause = caught
                error = _from_network(cause, call=call, subject=self.host)
                wait = _wait_for_another(method, cause, tries=tries, is_patient=is_patient)
                is_slow = _is_silence(cause)
            spent += time.monotonic() - begun
            if wait is None or tries > _RETRIES or spent + wait >= limits.total_seconds:
                if is_patient and is_slow and (cause is None or self._answers()):
                    error = _as_slow(error, seconds=limit)
                asked = wait if cause is None and tries <= _RETRIES else None
                raise _with_tries(error, tries=tries, seconds=spent, asked_seconds=asked) from cause
            limits.pause(wait)
            spent += wait

    def _send(
        self,
        method: str,
        target: str,
        *,
        seconds: float,
        body: bytes | None = None,
        content_type: str = JSON,
        accept: str = JSON,
        is_read: bool = True,
    ) -> urllib3.BaseHTTPResponse:
        """Send one request and return the response.

        Raises ApiDenied if the credentials are rejected, and `FAILURES`, which `_from_network` converts.
        """

        def send(transport: Transport, login_headers: dict[str, str]) -> urllib3.BaseHTTPResponse:
            headers = {"Accept": accept, **login_headers}
            if body is not None:
                headers["Content-Type"] = content_type
            several: Any = headers
            if self._acts_as:  # a dict has each header once, and people may act for several groups
                several = urllib3.HTTPHeaderDict(headers)
                for header, value in self._acts_as:
                    several.add(header, value)
            response = transport.pool.urlopen(
                method,
                transport.request_target(target),
                body=body,
                headers=several,
                timeout=urllib3.Timeout(connect=min(_CONNECT_SECONDS, seconds), read=seconds),
                retries=False,
                redirect=False,
                assert_same_host=False,  # behind a proxy it is another one
                preload_content=is_read,
            )
            if response.status == 401:
                raise from_answer(401, response.data, call=f"{method} {target.partition('?')[0]}", subject=self.host)
            return response

        return self._authenticated(method, target, send)

    def _authenticated(self, method: str, target: str, send: Callable[[Transport, dict[str, str]], Result]) -> Result:
        """Call `send` with current credentials. If they are rejected, log in again and call it once more."""
        with self._login_lock:
            if self._transport.is_expired:
                self._renew_login()
            transport = self._transport
            headers = transport.headers(method, target)
        try:
            return send(transport, headers)
        except (ApiDenied, *FAILURES) as error:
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
        """Replace the transport, because a TLS connection keeps the client certificate that it was opened with."""
        if (login := self._log_in()) is not None:
            previous = self._transport
            self._transport = Transport(login)
            previous.close()

    def _answers(self) -> bool:
        """Whether the server says anything at all, now."""
        try:
            return self._send("GET", "/livez", seconds=_CONNECT_SECONDS).status not in (502, 503, 504)
        except ApiDenied:
            return True
        except FAILURES:
            return False


def _is_login_rejected(error: Exception) -> bool:
    """Return whether the credentials were rejected. A proxy that terminates TLS does so during the handshake."""
    if isinstance(error, ApiDenied):
        return error.context.get("status") == 401
    return _CERTIFICATE_ALERT.search(str(error)) is not None


def _asked_wait(answer: urllib3.BaseHTTPResponse) -> float | None:
    """Return the seconds after which the server wants to be asked again; None where it does not say so."""
    told = answer.headers.get("Retry-After", "").strip()
    is_meant = (answer.status == 429 or answer.status >= 500) and _SECONDS.fullmatch(told)
    return max(0.0, float(told)) if is_meant else None


def _wait_for_another(method: str, cause: Exception, *, tries: int, is_patient: bool) -> float | None:
    """Return the seconds after which a request is sent again whose connection broke; None: it is not."""
    if not _is_broken(cause):
        return None
    if tries == 1:
        return 0.0 if method == "GET" or is_patient else None
    return _BROKEN_SECONDS if method == "GET" else None


def _with_tries(error: KubernetesError, *, tries: int, seconds: float, asked_seconds: float | None) -> KubernetesError:
    """Return the error with how often and how long it was tried, and the wait that the server asked for beyond the limit."""
    told = [f"{tries} attempts in {seconds:.0f} s"] if tries > 1 else []
    if asked_seconds is not None:
        told += [f"Retry-After: {asked_seconds:.0f} s"]
    if told:
        error.message += f" ({', '.join(told)})"
        error.context = {**error.context, "attempts": tries, "duration_seconds": round(seconds, 1)}
    return error


class Watch:
    """The lines of one watch; `stop` may be called from another thread and ends the iteration."""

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
        """Yield changes until the server ends the watch. Raises HistoryExpired, ApiUnreachable, KubernetesError."""
        try:
            rest = b""
            # Without a size, each chunk comes as the server sent it, at once.
            for chunk in self._response.stream(None):
                *lines, rest = (rest + chunk).split(b"\n")
                yield from (self._change(line) for line in lines if line)
        except (urllib3.exceptions.HTTPError, OSError) as error:
            # A load balancer closes an idle watch, and HTTP/1.1 has no pings. As in client-go (streamwatcher.go), this
            # is a normal end: the caller starts a new watch from the last version.
            if not self._is_stopped.is_set() and not _is_broken(error):
                raise _from_network(error, call=self._call, subject=self._subject) from error

    def _change(self, line: bytes) -> WatchEvent:
        try:
            event = json.loads(line)
            kind, document = event["type"], event["object"]
        except (ValueError, TypeError, KeyError) as error:
            raise _not_the_api(error, call=self._call, subject=self._subject) from error
        if kind == "ERROR":
            raise _from_status(int(document.get("code") or 500), document, call=self._call, subject=self._subject)
        return WatchEvent(kind, document)


def from_answer(status: int, body: bytes, *, call: str, subject: str) -> KubernetesError:
    """Return our error for an answer whose status is not a success; a proxy before the API may have written it."""
    try:
        said = json.loads(body)
    except ValueError:
        said = None
    document = said if isinstance(said, dict) else {}
    message = document.get("message") or _words_of(body)
    return _from_status(status, {**document, "message": message}, call=call, subject=subject)


def _from_status(status: int, document: dict[str, Any], *, call: str, subject: str) -> KubernetesError:
    """Return our error for a Status that the API gave, in an answer or inside a watch."""
    kind, next_step = _BY_STATUS.get(
        status, (ApiUnreachable if status == 429 or status >= 500 else KubernetesError, _AGAIN)
    )
    return kind(
        f"{call}: {' '.join(str(document.get('message') or f'HTTP {status}').split())[:_DETAIL_LIMIT]}",
        subject=subject,
        next_step=next_step,
        context={"call": call, "status": status, "reason": str(document.get("reason") or "")},
    )


def _from_network(error: Exception, *, call: str, subject: str) -> ApiUnreachable:
    """Return our error for a connection that could not be made, broke, or stayed silent for too long."""
    # Where the library itself asks for a token, a failed TLS handshake has what happened in the reason.
    words = str(error.reason).replace("\n", ": ") if isinstance(error, ApiException) else str(error).partition("\n")[0]
    said = words[:_DETAIL_LIMIT] or type(error).__name__
    context: dict[str, str | int | float | bool | None] = {"call": call, "kind": type(error).__name__}
    # A refused connection is a kind of this error in urllib3.
    if type(error) is urllib3.exceptions.ConnectTimeoutError or _has_no_route(error):
        context["reason"] = "dropped"
    elif "CERTIFICATE_VERIFY_FAILED" in said:
        context["reason"] = "certificate"
    return ApiUnreachable(f"{call}: {said}", subject=subject, next_step=_AGAIN, context=context)


def _has_no_route(error: Exception) -> bool:
    """Return whether this machine has no route to the server, as when it reaches the nodes through a jump host."""
    cause = error.__cause__
    return isinstance(cause, OSError) and cause.errno in (errno.ENETUNREACH, errno.EHOSTUNREACH)


def _as_slow(error: KubernetesError, *, seconds: float) -> ApiSlow:
    """Return the same error, said of a server that answers others. `seconds`: how long this request was waited for."""
    told = error.message
    if "status" not in error.context:
        told = (
            f"{error.context['call']}: timed out after {seconds:.0f} s (the API server is responding to other requests)"
        )
    return ApiSlow(told, subject=error.subject, next_step=_SLOW, context=error.context)


def _not_the_api(why: object, *, call: str, subject: str) -> KubernetesError:
    """Return our error for an answer that is not JSON: something other than the API answers there."""
    return KubernetesError(
        f"{call}: the response is not from a Kubernetes API server: {str(why)[:_DETAIL_LIMIT]}",
        subject=subject,
        next_step=hint(
            "Check the server address in the kubeconfig and any proxy in front of the API server. To test the "
            "connection, run:",
            ShellCommand("kubectl version"),
        ),
    )


def _is_silence(error: Exception) -> bool:
    """Whether a connection stood, and then nothing came, or was taken, for too long."""
    return isinstance(error, urllib3.exceptions.ReadTimeoutError) or (
        isinstance(error, urllib3.exceptions.ProtocolError) and isinstance(error.args[-1], TimeoutError)
    )


def _is_broken(error: Exception) -> bool:
    """Whether the other side closed a connection before the whole answer had come."""
    if isinstance(error, urllib3.exceptions.SSLError):  # without a word of TLS, as some load balancers do
        return isinstance(error.args[0], ssl.SSLEOFError | ssl.SSLZeroReturnError)
    return isinstance(error, urllib3.exceptions.ProtocolError) and not _is_silence(error)


def _words_of(body: bytes) -> str:
    """Return what a page says that is no Status: its title, where it is HTML."""
    text = body.decode(errors="replace")
    title = _TITLE.search(text)
    return title[1] if title else text[:_DETAIL_LIMIT]
