"""Asks members over HTTP and TLS with the standard library: pages, the Date header, certificates.

- Every wait ends with the deadline, every body at a limit, and every failure is one of our errors.
- Certificates are read afresh each time; nothing is remembered.

A visit:
1. Connect; with TLS the certificate must be one that the CA file signed. If it is not, connect once more only to look
   at it, so that "expired" can be distinguished from "signed by another authority".
2. Ask in the order /livez, /metrics, /debug/vars, /version, /health, /readyz: cheap first, what needs quorum last.
3. The clock is read from the response that came fastest.
4. Where the client URL has no pages (--listen-client-http-urls), and the member runs on this machine,
   its process tells where they are.
"""

from __future__ import annotations

import contextlib
import http.client
import math
import socket
import ssl
from collections.abc import Callable, Iterator
from dataclasses import dataclass, fields, replace
from types import TracebackType
from typing import Any, Self, TypeVar
from urllib.parse import urlsplit

from etcd_dr.adapters.connections import (
    HUNG_UP,
    Endpoint,
    accepting_context,
    as_now,
    described,
    locate,
    parse_endpoint,
    read_certificates,
    read_tls_material,
    trusting_context,
)
from etcd_dr.adapters.member_pages import (
    HttpAnswer,
    PageMalformed,
    read_checks,
    read_clock,
    read_command_line,
    read_health,
    read_metrics,
    read_versions,
)
from etcd_dr.adapters.this_server import pages_elsewhere
from etcd_dr.config.connections import EtcdSection
from etcd_dr.domain.members.observation import (
    NOT_ASKED,
    Answer,
    Certificate,
    CertificateRole,
    ClockReading,
    HttpProbe,
)
from etcd_dr.domain.text import host_and_port
from etcd_dr.errors import ConfigError, EtcdDrError, EtcdError, Failure, MemberTimeout, MemberUnreachable, TlsRefused
from etcd_dr.ports.context import Clock

_CHUNK_BYTES = 64 * 1024
_CONNECTIONS = 3
_SMALL_PAGE_BYTES = 64 * 1024
_METRICS_BYTES = 8 * 1024 * 1024
_UNDERSTOOD = (200, 503)
_MALFORMED = "http.malformed"
T = TypeVar("T")


class HttpConnection:
    """An open connection; use it as a context manager. `peer_der` is the certificate it showed, None without TLS.

    `context` None: without TLS. Raises MemberTimeout, MemberUnreachable or TlsRefused.
    """

    def __init__(
        self,
        endpoint: Endpoint,
        *,
        context: ssl.SSLContext | None,
        server_name: str | None = None,
        dial_seconds: float = math.inf,
        deadline: float,
        monotonic: Callable[[], float],
    ) -> None:
        self._endpoint = endpoint
        self._deadline = deadline
        self._monotonic = monotonic
        self._ends_at = monotonic() + deadline
        self._http = http.client.HTTPConnection(endpoint.host, endpoint.port)
        self._http.auto_open = 0  # after "Connection: close" it must not reconnect, and not in plain text
        with self._told():
            stream = self._dialled(min(dial_seconds, self._left()))
            try:
                if context is not None:
                    stream.settimeout(self._left())
                    stream = context.wrap_socket(stream, server_hostname=server_name or endpoint.host)
            except BaseException:
                stream.close()
                raise
        self._http.sock = stream
        self.peer_der = stream.getpeercert(binary_form=True) if isinstance(stream, ssl.SSLSocket) else None

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._http.close()

    @contextlib.contextmanager
    def _told(self) -> Iterator[None]:
        try:
            with told_plainly(self._endpoint.url, seconds=self._deadline):
                yield
        except (MemberTimeout, MemberUnreachable) as error:
            if (failure := self._endpoint.failure) is None:
                raise
            raise failure from error

    def _dialled(self, seconds: float) -> socket.socket:
        try:
            return self._endpoint.dial(seconds)
        except TimeoutError as error:
            raise MemberTimeout(f"connection timed out after {seconds:.3g} s", subject=self._endpoint.url) from error

    def get(self, path: str, *, limit_bytes: int) -> HttpAnswer:
        """Return a page. Raises MemberTimeout, MemberUnreachable, TlsRefused, or EtcdError."""
        with self._told():
            self._hurry()
            self._http.request("GET", path)
            with self._http.getresponse() as response:
                return HttpAnswer(response.status, self._body(response, limit_bytes), response.getheader("Date"))

    def _body(self, response: http.client.HTTPResponse, limit_bytes: int) -> bytes:
        body = bytearray()
        while True:
            self._hurry()
            chunk = response.read1(_CHUNK_BYTES)
            if not chunk:
                return bytes(body)
            body += chunk
            if len(body) > limit_bytes:
                raise EtcdError(f"the HTTP response exceeds {limit_bytes} bytes", subject=self._endpoint.url)

    def _hurry(self) -> None:
        if self._http.sock is not None:
            self._http.sock.settimeout(self._left())

    def _left(self) -> float:
        left = self._ends_at - self._monotonic()
        if left <= 0:
            raise TimeoutError
        return left


@contextlib.contextmanager
def told_plainly(url: str, *, seconds: float) -> Iterator[None]:
    """Turn what an HTTP client of the standard library raises into our errors: the most specific
    first, since all are OSErrors."""
    try:
        yield
    except TimeoutError as error:
        raise MemberTimeout(f"the request timed out after {seconds:g} s", subject=url) from error
    except ssl.SSLCertVerificationError as error:
        raise TlsRefused(f"server certificate verification failed: {error.verify_message}", subject=url) from error
    except HUNG_UP as error:
        raise MemberUnreachable("the connection was closed unexpectedly", subject=url) from error
    except ssl.SSLError as error:
        raise TlsRefused(f"TLS error: {error.reason or error}", subject=url) from error
    except (socket.gaierror, UnicodeError) as error:
        raise MemberUnreachable(f"cannot resolve host {urlsplit(url).hostname}: {error}", subject=url) from error
    except OSError as error:
        raise MemberUnreachable(error.strerror or str(error) or "connection lost", subject=url) from error
    except http.client.HTTPException as error:
        raise EtcdError(f"invalid HTTP response: {type(error).__name__}", subject=url) from error


def shown_certificate(connection: HttpConnection, role: CertificateRole, url: str) -> Answer[Certificate]:
    """Return the certificate that the other side presented; not asked for without TLS."""
    if connection.peer_der is None:
        return Answer()
    from cryptography import x509  # noqa: PLC0415 - heavy, see adapters.connections

    try:
        return Answer(described(x509.load_der_x509_certificate(connection.peer_der), role, url))
    except ValueError:
        return Answer.failed(Failure(TlsRefused.code, "cannot parse the server certificate"))


class SocketPortProbe:
    """Implements ports.control_plane.PortProbe."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock

    def is_open(self, host: str, port: int, *, deadline: float) -> Answer[bool]:
        try:
            with self._connect(host, port, None, deadline):
                return Answer(True)
        except MemberUnreachable as error:
            is_refused = isinstance(error.__cause__, ConnectionRefusedError)
            return Answer(False) if is_refused else Answer.failed(Failure.of(error))
        except EtcdDrError as error:
            return Answer.failed(Failure.of(error))

    def authority(self, host: str, port: int, *, deadline: float) -> Answer[str]:
        try:
            with self._connect(host, port, accepting_context(), deadline) as connection:
                shown = shown_certificate(connection, CertificateRole.SERVER, host_and_port(host, port))
        except EtcdDrError as error:
            return Answer.failed(Failure.of(error))
        if shown.value is None:
            return Answer(failure=shown.failure)
        return Answer(shown.value.issuer_key_id or shown.value.issuer)

    def _connect(self, host: str, port: int, context: ssl.SSLContext | None, deadline: float) -> HttpConnection:
        endpoint = Endpoint(host_and_port(host, port), host, port, uses_tls=context is not None)
        return HttpConnection(endpoint, context=context, deadline=deadline, monotonic=self._clock.monotonic)


def addresses_behind(url: str) -> tuple[str, ...]:
    """Return the addresses that the URL's host leads to from here, without a repetition."""
    try:
        found = socket.getaddrinfo(urlsplit(url).hostname, None, type=socket.SOCK_STREAM)
    except (OSError, ValueError):  # a name that is none may be either
        return ()
    return tuple(dict.fromkeys(str(address[0]) for *_, address in found))


@dataclass(slots=True)
class _Visit:
    """One connection, and the clock reading that came from it. A connection that broke answers no further page."""

    connection: HttpConnection
    clock: Clock
    reading: ClockReading | None = None
    broken: Failure | None = None

    def ask(
        self, path: str, understand: Callable[[HttpAnswer], T], *, limit_bytes: int = _SMALL_PAGE_BYTES
    ) -> Answer[T]:
        if self.broken is not None:
            return Answer.failed(self.broken)
        begun = self.clock.monotonic()
        try:
            page = self.connection.get(path, limit_bytes=limit_bytes)
            self._read_clock(page, begun=begun)
            if page.status not in _UNDERSTOOD:
                return Answer.failed(Failure(f"http.{page.status}", f"{path} returned HTTP {page.status}"))
            return Answer(understand(page), seconds=self.clock.monotonic() - begun)
        except PageMalformed as error:
            return Answer.failed(Failure(_MALFORMED, str(error)))
        except EtcdDrError as error:
            self.broken = Failure.of(error)
            return Answer.failed(self.broken, seconds=self.clock.monotonic() - begun)

    def _read_clock(self, page: HttpAnswer, *, begun: float) -> None:
        """Keep the page's date, unless an earlier page gave a more exact one.

        Our own clock is read after the page was, its body included, and whatever held us up since: all of that is
        counted as the round trip, or it would look like a clock that is behind.
        """
        ended_at = self.clock.now()
        reading = read_clock(page, ended_at=ended_at, seconds=self.clock.monotonic() - begun)
        if reading and (self.reading is None or reading.resolution_seconds < self.reading.resolution_seconds):
            self.reading = reading


class HttpMemberProbe:
    """Implements ports.etcd.MemberProbe."""

    def __init__(self, section: EtcdSection, *, clock: Clock) -> None:
        self._section = section
        self._clock = clock

    def visit(self, url: str, *, deadline: float) -> HttpProbe:
        """An address may lead to several members: where a connection fails at once, the next may find
        one that is up."""
        ends = self._clock.monotonic() + deadline
        first = seen = self._visit(url, deadline=deadline)
        for _ in range(_CONNECTIONS - 1):
            left = ends - self._clock.monotonic()
            if seen.live.failure_code != MemberUnreachable.code or left <= 0:
                break
            seen = self._visit(url, deadline=left)
        if seen.live.failure_code == MemberTimeout.code:
            return first
        is_elsewhere = seen.metrics.failure_code not in ("", ConfigError.code)
        for place in pages_elsewhere(_endpoint_of(url)) if is_elsewhere else ():
            found = self._visit(place, deadline=max(0.0, ends - self._clock.monotonic()))
            if found.metrics.is_known:
                return replace(found, certificate=seen.certificate)
        return seen

    def _visit(self, url: str, *, deadline: float) -> HttpProbe:
        try:
            with self._connect(_endpoint_of(url), deadline) as connection:
                return self._ask_all(connection, url)
        except TlsRefused as error:
            seen = self.certificate(url, role=CertificateRole.SERVER, deadline=deadline)
            return replace(_all_failed(Failure.of(error)), certificate=seen)
        except EtcdDrError as error:
            return _all_failed(Failure.of(error))

    def certificate(self, url: str, *, role: CertificateRole, deadline: float) -> Answer[Certificate]:
        try:
            endpoint = _endpoint_of(url)
            if not endpoint.uses_tls:
                return NOT_ASKED
            with self._connect(endpoint, deadline, trusts=False) as connection:
                return shown_certificate(connection, role, url)
        except EtcdDrError as error:
            return Answer.failed(Failure.of(error))

    def addresses(self, url: str) -> tuple[str, ...]:
        return addresses_behind(url)

    def own_certificates(self) -> Answer[tuple[Certificate, ...]]:
        try:
            section = as_now(self._section)
            files = ((section.cert, CertificateRole.CLIENT), (section.cacert, CertificateRole.CA))
            return Answer(tuple(one for path, role in files if path for one in read_certificates(path, role)))
        except EtcdDrError as error:
            return Answer.failed(Failure(error.code, str(error), error.next_step))

    def _ask_all(self, connection: HttpConnection, url: str) -> HttpProbe:
        visit = _Visit(connection, self._clock)
        probe = HttpProbe(
            certificate=shown_certificate(connection, CertificateRole.SERVER, url),
            live=visit.ask("/livez", read_checks),
            metrics=visit.ask("/metrics", read_metrics, limit_bytes=_METRICS_BYTES),
            command_line=visit.ask("/debug/vars", read_command_line),
            versions=visit.ask("/version", read_versions),
            health=visit.ask("/health", read_health),
            ready=visit.ask("/readyz?verbose", read_checks),
        )
        # A member that answers nothing at all, not even a refusal, gave no Date either.
        no_clock = visit.broken or Failure(_MALFORMED, "no Date header received")
        clock = Answer(visit.reading) if visit.reading else Answer[ClockReading].failed(no_clock)
        return replace(probe, clock=clock)

    def _connect(self, endpoint: Endpoint, deadline: float, *, trusts: bool = True) -> HttpConnection:
        context = None
        section = as_now(self._section)
        if endpoint.uses_tls:
            material = read_tls_material(section)
            context = trusting_context(material) if trusts else accepting_context(material)
        return HttpConnection(
            locate(self._section, endpoint.url),
            context=context,
            server_name=section.server_name,
            dial_seconds=self._section.dial_timeout.total_seconds(),
            deadline=deadline,
            monotonic=self._clock.monotonic,
        )


def _endpoint_of(url: str) -> Endpoint:
    """Return where the pages are served. What else `health.http_urls` may hold, such as a path, is not needed."""
    scheme, _, rest = url.partition("://")
    return parse_endpoint(f"{scheme}://{rest.partition('/')[0].rpartition('@')[2]}")


def _all_failed(failure: Failure) -> HttpProbe:
    failed: Answer[Any] = Answer.failed(failure)
    return HttpProbe(**{each.name: failed for each in fields(HttpProbe)})
