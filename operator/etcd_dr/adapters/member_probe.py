"""Probes an etcd member's HTTP endpoints, clock and TLS certificate.

Each request has a timeout and a response size limit. Inexpensive requests are sent first, and requests that need quorum
are sent last.

Certificates are never cached. If certificate verification fails, the probe reconnects with verification disabled and
fetches the certificate, so that it can distinguish an expired certificate from an unknown CA.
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

from etcd_dr.adapters.connection_diagnosis import TLS_DISCONNECT_ERRORS
from etcd_dr.adapters.connections import (
    Endpoint,
    create_unverified_context,
    create_verifying_context,
    describe_certificate,
    parse_endpoint,
    read_certificates,
    read_tls_material,
)
from etcd_dr.adapters.local_listeners import find_local_http_urls
from etcd_dr.adapters.member_responses import (
    MalformedResponse,
    MemberHttpResponse,
    read_checks,
    read_clock,
    read_command_line,
    read_health,
    read_metrics,
    read_v2_paths,
    read_versions,
)
from etcd_dr.adapters.member_routing import member_routes, resolve_endpoint, resolve_etcd_settings
from etcd_dr.config.connections import EtcdSection
from etcd_dr.domain.members.observation import (
    NOT_PROBED,
    Certificate,
    CertificateRole,
    ClockReading,
    HttpProbe,
    ProbeResult,
)
from etcd_dr.domain.text import format_timeout, join_host_port
from etcd_dr.errors import ConfigError, EtcdDrError, EtcdError, Failure, MemberTimeout, MemberUnreachable, TlsRefused
from etcd_dr.ports.context import Clock

_CHUNK_BYTES = 64 * 1024
_MAX_CONNECTION_ATTEMPTS = 3
_MAX_RESPONSE_BYTES = 64 * 1024
_MAX_METRICS_BYTES = 8 * 1024 * 1024
_EXPECTED_STATUSES = (200, 503)
_V2_KEYS_PATH = "/v2/keys/?recursive=true"
_TOO_LARGE = "too-large"
_MALFORMED = "http.malformed"
_CLIENT_PORT = 2379
_TALOS_HTTP_PORT = 2383
_TALOS_HANDSHAKE_SECONDS = 1.0  # On other platforms, a firewall may drop the connection.
T = TypeVar("T")


class HttpConnection:
    """An HTTP connection whose requests share one deadline.

    The constructor connects, and raises MemberTimeout, MemberUnreachable or TlsRefused on failure.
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
        self._http.auto_open = 0  # an automatic reconnect after "Connection: close" would not use TLS
        with self._translate_errors():
            stream = self._dial(min(dial_seconds, self._remaining_seconds()))
            try:
                if context is not None:
                    stream.settimeout(self._remaining_seconds())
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
    def _translate_errors(self) -> Iterator[None]:
        try:
            with translate_http_errors(self._endpoint.url, seconds=self._deadline):
                yield
        except (MemberTimeout, MemberUnreachable) as error:
            if (failure := self._endpoint.failure) is None:
                raise
            raise failure from error

    def _dial(self, seconds: float) -> socket.socket:
        try:
            return self._endpoint.dial(seconds)
        except TimeoutError as error:
            raise MemberTimeout(
                f"connection timed out after {format_timeout(seconds)}", subject=self._endpoint.url
            ) from error

    def get(self, path: str, *, limit_bytes: int) -> MemberHttpResponse:
        with self._translate_errors():
            self._update_socket_timeout()
            self._http.request("GET", path)
            with self._http.getresponse() as response:
                body = self._read_body(response, limit_bytes)
                headers = (response.getheader("Date"), response.getheader("X-Raft-Term"))
                return MemberHttpResponse(response.status, body, *headers)

    def _read_body(self, response: http.client.HTTPResponse, limit_bytes: int) -> bytes:
        body = bytearray()
        while True:
            self._update_socket_timeout()
            chunk = response.read1(_CHUNK_BYTES)
            if not chunk:
                return bytes(body)
            body += chunk
            if len(body) > limit_bytes:
                message = f"the HTTP response exceeds {limit_bytes} bytes"
                raise EtcdError(message, subject=self._endpoint.url, context={"reason": _TOO_LARGE})

    def _update_socket_timeout(self) -> None:
        if self._http.sock is not None:
            self._http.sock.settimeout(self._remaining_seconds())

    @property
    def seconds_left(self) -> float:
        return max(0.0, self._ends_at - self._monotonic())

    def _remaining_seconds(self) -> float:
        if not (remaining_seconds := self.seconds_left):
            raise TimeoutError
        return remaining_seconds


@contextlib.contextmanager
def translate_http_errors(url: str, *, seconds: float) -> Iterator[None]:
    """Translate socket, TLS and `http.client` exceptions into etcd-dr errors.

    The order of the handlers matters, because most of these exceptions are subclasses of OSError.
    """
    try:
        yield
    except TimeoutError as error:
        raise MemberTimeout(f"the request timed out after {format_timeout(seconds)}", subject=url) from error
    except ssl.SSLCertVerificationError as error:
        raise TlsRefused(f"server certificate verification failed: {error.verify_message}", subject=url) from error
    except TLS_DISCONNECT_ERRORS as error:
        raise MemberUnreachable("the connection was closed unexpectedly", subject=url) from error
    except ssl.SSLError as error:
        raise TlsRefused(f"TLS error: {error.reason or error}", subject=url) from error
    except (socket.gaierror, UnicodeError) as error:
        raise MemberUnreachable(f"cannot resolve host {urlsplit(url).hostname}: {error}", subject=url) from error
    except OSError as error:
        raise MemberUnreachable(error.strerror or str(error) or "connection lost", subject=url) from error
    except http.client.HTTPException as error:
        raise EtcdError(f"invalid HTTP response: {type(error).__name__}", subject=url) from error


def presented_certificate(connection: HttpConnection, role: CertificateRole, url: str) -> ProbeResult[Certificate]:
    if connection.peer_der is None:
        return ProbeResult()
    from cryptography import x509  # noqa: PLC0415 - cryptography is slow to import

    try:
        return ProbeResult(describe_certificate(x509.load_der_x509_certificate(connection.peer_der), role, url))
    except ValueError:
        return ProbeResult.failed(Failure(TlsRefused.code, "cannot parse the server certificate"))


class SocketPortProbe:
    def __init__(self, clock: Clock) -> None:
        self._clock = clock

    def is_open(self, host: str, port: int, *, deadline: float) -> ProbeResult[bool]:
        try:
            with self._connect(host, port, None, deadline):
                return ProbeResult(True)
        except MemberUnreachable as error:
            is_refused = isinstance(error.__cause__, ConnectionRefusedError)
            return ProbeResult(False) if is_refused else ProbeResult.failed(Failure.of(error))
        except EtcdDrError as error:
            return ProbeResult.failed(Failure.of(error))

    def authority(self, host: str, port: int, *, deadline: float) -> ProbeResult[str]:
        try:
            with self._connect(host, port, create_unverified_context(), deadline) as connection:
                certificate = presented_certificate(connection, CertificateRole.SERVER, join_host_port(host, port))
        except EtcdDrError as error:
            return ProbeResult.failed(Failure.of(error))
        if certificate.value is None:
            return ProbeResult(failure=certificate.failure)
        return ProbeResult(certificate.value.issuer_key_id or certificate.value.issuer)

    def _connect(self, host: str, port: int, context: ssl.SSLContext | None, deadline: float) -> HttpConnection:
        endpoint = Endpoint(join_host_port(host, port), host, port, uses_tls=context is not None)
        return HttpConnection(endpoint, context=context, deadline=deadline, monotonic=self._clock.monotonic)


def resolve_addresses(url: str) -> tuple[str, ...]:
    try:
        records = socket.getaddrinfo(urlsplit(url).hostname, None, type=socket.SOCK_STREAM)
    except (OSError, ValueError):  # an invalid host name can raise either
        return ()
    return tuple(dict.fromkeys(str(address[0]) for *_, address in records))


@dataclass(slots=True)
class _HttpProbeSession:
    """Sends a series of HTTP requests over one connection.

    If the connection fails, all later requests report the same error.
    """

    connection: HttpConnection
    clock: Clock
    reading: ClockReading | None = None
    connection_failure: Failure | None = None

    def get(
        self, path: str, parse: Callable[[MemberHttpResponse], T], *, limit_bytes: int = _MAX_RESPONSE_BYTES
    ) -> ProbeResult[T]:
        if self.connection_failure is not None:
            return ProbeResult.failed(self.connection_failure)
        started_at = self.clock.monotonic()
        try:
            response = self.connection.get(path, limit_bytes=limit_bytes)
            self._read_clock(response, started_at=started_at)
            if response.status not in _EXPECTED_STATUSES:
                return ProbeResult.failed(_status_failure(path, response))
            return ProbeResult(parse(response), seconds=self.clock.monotonic() - started_at)
        except MalformedResponse as error:
            return ProbeResult.failed(Failure(_MALFORMED, str(error)))
        except EtcdDrError as error:
            self.connection_failure = Failure.of(error)
            return ProbeResult.failed(self.connection_failure, seconds=self.clock.monotonic() - started_at)

    def _read_clock(self, response: MemberHttpResponse, *, started_at: float) -> None:
        """Record the member's clock offset from a response, unless an earlier measurement was more precise.

        The round-trip time includes reading the response body and any local delay before this call. Otherwise, the
        member's clock would appear to lag.
        """
        ended_at = self.clock.now()
        reading = read_clock(response, ended_at=ended_at, seconds=self.clock.monotonic() - started_at)
        if reading and (self.reading is None or reading.resolution_seconds < self.reading.resolution_seconds):
            self.reading = reading


class HttpMemberProbe:
    """A `MemberProbe` based on the standard library's HTTP client."""

    def __init__(self, section: EtcdSection, *, clock: Clock) -> None:
        self._section = section
        self._clock = clock

    def probe_http(self, url: str, *, deadline: float) -> HttpProbe:
        """Probe the HTTP endpoints at `url`.

        A failed connection is retried, because a load balancer may route the next attempt to a member that is running.
        """
        ends_at = self._clock.monotonic() + deadline
        first_probe = probe = self._probe_once(url, deadline=deadline)
        for _ in range(_MAX_CONNECTION_ATTEMPTS - 1):
            remaining_seconds = ends_at - self._clock.monotonic()
            if probe.live.failure_code != MemberUnreachable.code or remaining_seconds <= 0:
                break
            probe = self._probe_once(url, deadline=remaining_seconds)
        if probe.live.failure_code == MemberTimeout.code:
            return first_probe
        if probe.metrics.failure_code in ("", ConfigError.code):
            return probe

        for http_url in self._other_http_urls(url, probe.certificate.value, ends_at=ends_at):
            fallback = self._probe_once(http_url, deadline=max(0.0, ends_at - self._clock.monotonic()))
            if fallback.metrics.is_known:
                return replace(fallback, certificate=probe.certificate)
        return probe

    def _other_http_urls(self, url: str, certificate: Certificate | None, *, ends_at: float) -> Iterator[str]:
        """Yield the URLs at which a member whose client port serves only gRPC may serve HTTP.

        Since Talos 1.14, that is port 2383 (internal/pkg/etcd/args.go in the Talos source). The port counts only if it
        presents the member's certificate, because another etcd could use it on other platforms.
        """
        endpoint = _parse_http_endpoint(url)
        yield from find_local_http_urls(endpoint)
        if certificate is not None and endpoint.port == _CLIENT_PORT and not member_routes(self._section).is_forwarded:
            http_url = f"https://{join_host_port(endpoint.host, _TALOS_HTTP_PORT)}"
            seconds = min(_TALOS_HANDSHAKE_SECONDS, ends_at - self._clock.monotonic())
            presented = self.certificate(http_url, role=CertificateRole.SERVER, deadline=seconds).value
            if presented == replace(certificate, source=http_url):
                yield http_url

    def _probe_once(self, url: str, *, deadline: float) -> HttpProbe:
        try:
            with self._connect(_parse_http_endpoint(url), deadline) as connection:
                return self._request_all(connection, url)
        except TlsRefused as error:
            certificate = self.certificate(url, role=CertificateRole.SERVER, deadline=deadline)
            return replace(_failed_probe(Failure.of(error)), certificate=certificate)
        except EtcdDrError as error:
            return _failed_probe(Failure.of(error))

    def certificate(self, url: str, *, role: CertificateRole, deadline: float) -> ProbeResult[Certificate]:
        try:
            endpoint = _parse_http_endpoint(url)
            if not endpoint.uses_tls:
                return NOT_PROBED
            with self._connect(endpoint, deadline, verify=False) as connection:
                return presented_certificate(connection, role, url)
        except EtcdDrError as error:
            return ProbeResult.failed(Failure.of(error))

    def addresses(self, url: str) -> tuple[str, ...]:
        return resolve_addresses(url)

    def local_certificates(self) -> ProbeResult[tuple[Certificate, ...]]:
        try:
            section = resolve_etcd_settings(self._section)
            files = ((section.cert, CertificateRole.CLIENT), (section.cacert, CertificateRole.CA))
            certificates: list[Certificate] = []
            for path, role in files:
                if path:
                    certificates.extend(read_certificates(path, role))
            return ProbeResult(tuple(certificates))
        except EtcdDrError as error:
            return ProbeResult.failed(Failure(error.code, str(error), error.next_step))

    def _request_all(self, connection: HttpConnection, url: str) -> HttpProbe:
        session = _HttpProbeSession(connection, self._clock)
        probe = HttpProbe(
            certificate=presented_certificate(connection, CertificateRole.SERVER, url),
            live=session.get("/livez", read_checks),
            metrics=session.get("/metrics", read_metrics, limit_bytes=_MAX_METRICS_BYTES),
            command_line=session.get("/debug/vars", read_command_line),
            versions=session.get("/version", read_versions),
            v2_paths=self._probe_v2_api(session, url),
            health=session.get("/health", read_health),
            ready=session.get("/readyz?verbose", read_checks),
        )
        # If the connection failed before the first response, that failure explains the missing Date header.
        clock_failure = session.connection_failure or Failure(_MALFORMED, "no Date header received")
        clock = ProbeResult(session.reading) if session.reading else ProbeResult[ClockReading].failed(clock_failure)
        return replace(probe, clock=clock)

    def _probe_v2_api(self, session: _HttpProbeSession, url: str) -> ProbeResult[tuple[str, ...]]:
        """List the keys on a second connection, and only if the API exists, because they may exceed the size limit."""
        api: ProbeResult[tuple[str, ...]] = session.get("/v2/stats/self", lambda _: ())
        if not api.is_known:
            return api
        return self.v2_paths(url, deadline=session.connection.seconds_left)

    def v2_paths(self, url: str, *, deadline: float) -> ProbeResult[tuple[str, ...]]:
        try:
            with self._connect(_parse_http_endpoint(url), deadline) as connection:
                # Without `quorum=true`, this request writes nothing to the WAL, where it would break an upgrade.
                response = connection.get(_V2_KEYS_PATH, limit_bytes=_MAX_METRICS_BYTES)
            if response.status == http.client.UNAUTHORIZED:  # Its users and roles are v2 data too.
                return ProbeResult(("/",))
            if response.status != http.client.OK:
                return ProbeResult.failed(_status_failure(_V2_KEYS_PATH, response))
            return ProbeResult(read_v2_paths(response))
        except MalformedResponse as error:
            return ProbeResult.failed(Failure(_MALFORMED, str(error)))
        except EtcdDrError as error:
            is_too_large = error.context.get("reason") == _TOO_LARGE
            return ProbeResult(("/",)) if is_too_large else ProbeResult.failed(Failure.of(error))

    def _connect(self, endpoint: Endpoint, deadline: float, *, verify: bool = True) -> HttpConnection:
        context = None
        section = resolve_etcd_settings(self._section)
        if endpoint.uses_tls:
            material = read_tls_material(section)
            context = create_verifying_context(material) if verify else create_unverified_context(material)
        return HttpConnection(
            resolve_endpoint(self._section, endpoint.url),
            context=context,
            server_name=section.server_name,
            dial_seconds=self._section.dial_timeout.total_seconds(),
            deadline=deadline,
            monotonic=self._clock.monotonic,
        )


def _parse_http_endpoint(url: str) -> Endpoint:
    """Parse a URL into an endpoint, ignoring the path and credentials that `health.http_urls` may include."""
    scheme, _, rest = url.partition("://")
    return parse_endpoint(f"{scheme}://{rest.partition('/')[0].rpartition('@')[2]}")


def _status_failure(path: str, response: MemberHttpResponse) -> Failure:
    return Failure(f"http.{response.status}", f"{path} returned HTTP {response.status}")


def _failed_probe(failure: Failure) -> HttpProbe:
    failed: ProbeResult[Any] = ProbeResult.failed(failure)
    return HttpProbe(**{field.name: failed for field in fields(HttpProbe)})
