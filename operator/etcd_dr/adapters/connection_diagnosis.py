"""Diagnosis of failed TCP and TLS connections. Each client builds its own error message from the result."""

from __future__ import annotations

import contextlib
import socket
import ssl
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from etcd_dr.adapters.connections import Endpoint, Tunnel, create_unverified_context
from etcd_dr.domain.text import format_timeout

TLS_DISCONNECT_ERRORS = (ssl.SSLEOFError, ssl.SSLZeroReturnError)
"""Errors that mean the peer disconnected. A peer that rejects the client certificate sends a TLS alert instead."""
# X509_V_ERR_* in OpenSSL's x509_vfy.h. 62 is a hostname mismatch, and 64 is an IP address mismatch.
_FAULT_BY_VERIFY_CODE = {
    **dict.fromkeys((18, 19, 20, 21), "authority"),
    9: "not-yet-valid",
    10: "expired",
    26: "purpose",
    62: "name",
    64: "name",
}
_FAULT_BY_REASON = {
    "ALERT_CERTIFICATE_EXPIRED": "client-expired",
    "ALERT_UNKNOWN_CA": "client-authority",
    "ALERT": "client-certificate",
    "WRONG_VERSION": "not-tls",
}
"""Maps substrings of OpenSSL's error reasons to fault codes. The first matching entry is used."""
EXPIRY_FAULTS = frozenset({"expired", "client-expired"})
# The client connection preface and an empty SETTINGS frame (RFC 9113, 3.4). etcd uses it to detect HTTP/2.
_HTTP2_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes((0, 0, 0, 4, 0, 0, 0, 0, 0))
# How long to wait for the server to reject the client certificate. This covers a round trip to a busy server.
_REJECTION_WAIT_SECONDS = 2.0


def classify_tls_error(error: ssl.SSLError) -> str:
    """Return a short fault code for a TLS error.

    Codes that start with `client-` mean that the server rejected the client certificate.
    """
    if isinstance(error, ssl.SSLCertVerificationError):
        return _FAULT_BY_VERIFY_CODE.get(error.verify_code, "certificate")
    return next(
        (fault for substring, fault in _FAULT_BY_REASON.items() if substring in (error.reason or "")), "handshake"
    )


class ConnectionDiagnosis(NamedTuple):
    """The cause of a connection failure."""

    code: str
    detail: str = ""
    error: ssl.SSLError | None = None


def diagnose_connection(
    host: str,
    port: int,
    context: ssl.SSLContext | None,
    *,
    name: str = "",
    tunnel: Tunnel | None = None,
    seconds: float,
) -> ConnectionDiagnosis | None:
    """Open a test connection to find out why gRPC cannot connect. Return None if no problem is found.

    Client libraries report only vague errors such as "socket closed". The test also waits for a response, because a
    suspended process still accepts connections, and a TLS 1.3 server rejects a client certificate only after the
    handshake.

    `name` overrides the hostname expected in the server certificate. `seconds` is the timeout for each network
    operation. The function sends only an HTTP/2 preface or an HTTP request line, and never raises network errors.
    """
    dial = partial(Endpoint("", host, port, context is not None, tunnel=tunnel).dial, seconds)
    try:
        connection = dial()
    except socket.gaierror as error:
        return ConnectionDiagnosis("connect", f"cannot resolve host {host}: {error.strerror}")
    except TimeoutError:
        message = f"connection timed out after {format_timeout(seconds)} (the host is down, or a firewall is dropping packets)"
        return ConnectionDiagnosis("connect", message)
    except (OSError, UnicodeError) as error:
        return ConnectionDiagnosis("connect", format_error_fragment(getattr(error, "strerror", None) or error))
    with connection:
        if context is None:
            return _diagnose_plaintext(connection, dial, host)
        return _diagnose_tls(connection, dial, context, name=name or host, seconds=seconds)


def _diagnose_plaintext(
    connection: socket.socket, dial: Callable[[], socket.socket], host: str
) -> ConnectionDiagnosis | None:
    try:
        create_unverified_context(protocols=("h2",)).wrap_socket(connection, server_hostname=host).close()
        return ConnectionDiagnosis("plain-against-tls")
    except OSError as error:
        if isinstance(error, ssl.SSLError) and "ALERT" in (error.reason or ""):
            return ConnectionDiagnosis("plain-against-tls")
    response = _probe_plaintext(_HTTP2_PREFACE, dial)
    if response is None:
        return ConnectionDiagnosis("silent")
    return ConnectionDiagnosis("not-etcd", "the server supports only HTTP/1") if response.startswith(b"HTTP/") else None


def _diagnose_tls(
    connection: socket.socket,
    dial: Callable[[], socket.socket],
    context: ssl.SSLContext,
    *,
    name: str,
    seconds: float,
) -> ConnectionDiagnosis | None:
    is_handshake_complete = False
    try:
        with context.wrap_socket(connection, server_hostname=name) as tls_socket:
            is_handshake_complete = True
            if tls_socket.selected_alpn_protocol() != "h2":
                return ConnectionDiagnosis("not-etcd", "the server supports TLS but not HTTP/2")
            # Read first. If the server has rejected the certificate and disconnected, a write error would hide the
            # alert.
            tls_socket.settimeout(min(_REJECTION_WAIT_SECONDS, seconds))
            with contextlib.suppress(TimeoutError):
                tls_socket.recv(1)
            tls_socket.settimeout(seconds)
            tls_socket.sendall(_HTTP2_PREFACE)
            tls_socket.recv(1)
    except TimeoutError:
        return None if is_handshake_complete else ConnectionDiagnosis("silent")
    except OSError as error:
        tls_error = error if isinstance(error, ssl.SSLError) and not isinstance(error, TLS_DISCONNECT_ERRORS) else None
        if tls_error is not None and (fault := classify_tls_error(tls_error)) not in ("handshake", "not-tls"):
            return ConnectionDiagnosis(
                fault, getattr(tls_error, "verify_message", "") or format_error_fragment(tls_error.reason), tls_error
            )
        if (_probe_plaintext(b"GET /version HTTP/1.0\r\n\r\n", dial) or b"").startswith(b"HTTP/"):
            return ConnectionDiagnosis("tls-against-plain", error=tls_error)
        return ConnectionDiagnosis(
            "connect", f"the connection was closed during the TLS handshake ({format_error_fragment(error)})", tls_error
        )
    return None


def _probe_plaintext(request: bytes, dial: Callable[[], socket.socket]) -> bytes | None:
    """Send a request without TLS, and return the first bytes of the response.

    Return None on a timeout, and empty bytes if the connection fails or is closed.
    """
    try:
        with dial() as connection:
            connection.sendall(request)
            return connection.recv(9)
    except TimeoutError:
        return None
    except OSError:
        return b""


def format_error_fragment(error: object) -> str:
    return str(error).replace("_", " ").lower()
