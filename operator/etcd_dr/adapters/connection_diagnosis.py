"""Diagnosis of failed TCP and TLS connections. Each client builds its own error message from the result."""

from __future__ import annotations

import contextlib
import socket
import ssl
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from etcd_dr.adapters.connections import Endpoint, Tunnel, accepting_context

HUNG_UP = (ssl.SSLEOFError, ssl.SSLZeroReturnError)
"""Errors that mean the peer disconnected. A peer that rejects the client certificate sends a TLS alert instead."""
# X509_V_ERR_* in OpenSSL's x509_vfy.h. 62 is a hostname mismatch, and 64 is an IP address mismatch.
_JUDGEMENTS = {
    **dict.fromkeys((18, 19, 20, 21), "authority"),
    9: "not-yet-valid",
    10: "expired",
    26: "purpose",
    62: "name",
    64: "name",
}
_FAULTS = {
    "ALERT_CERTIFICATE_EXPIRED": "client-expired",
    "ALERT_UNKNOWN_CA": "client-authority",
    "ALERT": "client-certificate",
    "WRONG_VERSION": "not-tls",
}
"""Fault codes by substring of OpenSSL's error reason. The first match wins."""
EXPIRY_FAULTS = frozenset({"expired", "client-expired"})
"""The results of `classify_tls_error` for an expired server or client certificate."""
# The client connection preface and an empty SETTINGS frame (RFC 9113, 3.4). etcd uses it to detect HTTP/2.
_HTTP2_GREETING = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes((0, 0, 0, 4, 0, 0, 0, 0, 0))
# How long to wait for the server to reject the client certificate. This covers a round trip to a busy server.
_REFUSAL_SECONDS = 2.0


def fault_of(error: ssl.SSLError) -> str:
    """Return a short fault code for a TLS error.

    Codes that start with `client-` mean that the server rejected the client certificate.
    """
    if isinstance(error, ssl.SSLCertVerificationError):
        return _JUDGEMENTS.get(error.verify_code, "certificate")
    return next((fault for substring, fault in _FAULTS.items() if substring in (error.reason or "")), "handshake")


class Reason(NamedTuple):
    """The cause of a connection failure: a fault code, a message fragment and the TLS error, if any."""

    name: str
    said: str = ""
    error: ssl.SSLError | None = None


def why_not(
    host: str,
    port: int,
    context: ssl.SSLContext | None,
    *,
    name: str = "",
    tunnel: Tunnel | None = None,
    seconds: float,
) -> Reason | None:
    """Open a test connection to find out why gRPC cannot connect. Return None if no problem is found.

    Client libraries report only vague errors such as "socket closed". This function checks, in order:

    1. Whether the hostname resolves and the port accepts a connection.
    2. Without TLS (`context` is None): whether the server expects TLS, supports only HTTP/1, or does not respond. A
       suspended process accepts connections but never responds.
    3. With TLS: whether the server's certificate is valid, and whether the server supports TLS and HTTP/2.
    4. Whether the server rejects the client certificate. TLS 1.3 reports this after the handshake, so it takes a read.

    `name` overrides the hostname expected in the certificate. `seconds` is the timeout for each step. The only data
    sent is an HTTP/2 preface or an HTTP request line. Network errors are never raised.
    """
    dial = partial(Endpoint("", host, port, context is not None, tunnel=tunnel).dial, seconds)
    try:
        connection = dial()
    except socket.gaierror as error:
        return Reason("connect", f"cannot resolve host {host}: {error.strerror}")
    except TimeoutError:
        message = f"connection timed out after {seconds:g} s (the host is down, or a firewall is dropping packets)"
        return Reason("connect", message)
    except (OSError, UnicodeError) as error:
        return Reason("connect", plainly(getattr(error, "strerror", None) or error))
    with connection:
        if context is None:
            return _why_not_plain(connection, dial, host)
        return _why_not_tls(connection, dial, context, name=name or host, seconds=seconds)


def _why_not_plain(connection: socket.socket, dial: Callable[[], socket.socket], host: str) -> Reason | None:
    try:
        accepting_context(protocols=("h2",)).wrap_socket(connection, server_hostname=host).close()
        return Reason("plain-against-tls")
    except OSError as error:
        if isinstance(error, ssl.SSLError) and "ALERT" in (error.reason or ""):
            return Reason("plain-against-tls")
    response = _answer_to(_HTTP2_GREETING, dial)
    if response is None:
        return Reason("silent")
    return Reason("not-etcd", "the server supports only HTTP/1") if response.startswith(b"HTTP/") else None


def _why_not_tls(
    connection: socket.socket,
    dial: Callable[[], socket.socket],
    context: ssl.SSLContext,
    *,
    name: str,
    seconds: float,
) -> Reason | None:
    is_handshake_complete = False
    try:
        with context.wrap_socket(connection, server_hostname=name) as tls_socket:
            is_handshake_complete = True
            if tls_socket.selected_alpn_protocol() != "h2":
                return Reason("not-etcd", "the server supports TLS but not HTTP/2")
            # Read first. If the server has rejected the certificate and disconnected, a write error would hide the
            # alert.
            tls_socket.settimeout(min(_REFUSAL_SECONDS, seconds))
            with contextlib.suppress(TimeoutError):
                tls_socket.recv(1)
            tls_socket.settimeout(seconds)
            tls_socket.sendall(_HTTP2_GREETING)
            tls_socket.recv(1)
    except TimeoutError:
        return None if is_handshake_complete else Reason("silent")
    except OSError as error:
        tls_error = error if isinstance(error, ssl.SSLError) and not isinstance(error, HUNG_UP) else None
        if tls_error is not None and (fault := fault_of(tls_error)) not in ("handshake", "not-tls"):
            return Reason(fault, getattr(tls_error, "verify_message", "") or plainly(tls_error.reason), tls_error)
        if (_answer_to(b"GET /version HTTP/1.0\r\n\r\n", dial) or b"").startswith(b"HTTP/"):
            return Reason("tls-against-plain", error=tls_error)
        return Reason("connect", f"the connection was closed during the TLS handshake ({plainly(error)})", tls_error)
    return None


def _answer_to(request: bytes, dial: Callable[[], socket.socket]) -> bytes | None:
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


def plainly(error: object) -> str:
    """Format an OpenSSL or OS error for use in the middle of a sentence."""
    return str(error).replace("_", " ").lower()
