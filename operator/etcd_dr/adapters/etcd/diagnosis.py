"""Translates generic gRPC connection failures into specific errors and hints."""

from __future__ import annotations

import contextlib
import ssl
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING

from etcd_dr.adapters.connection_diagnosis import EXPIRY_FAULTS, ConnectionDiagnosis, diagnose_connection
from etcd_dr.adapters.connections import (
    ClientIdentity,
    Endpoint,
    TlsMaterial,
    create_unverified_context,
    create_verifying_context,
    openssl_hint,
    parse_extensions,
)
from etcd_dr.adapters.etcd.failures import CHECK_HEALTH_HINT
from etcd_dr.errors import (
    ConfigError,
    EtcdError,
    MemberTimeout,
    MemberUnreachable,
    TlsRefused,
)
from etcd_dr.hints import ShellCommand, hint

if TYPE_CHECKING:  # cryptography is slow to import
    from cryptography import x509


def explain_connection(
    endpoint: Endpoint, material: TlsMaterial | None, *, seconds: float, now: datetime
) -> EtcdError | None:
    """Open a test connection to a member, and return an error that explains why connections fail.

    Returns None if no cause is found. `seconds` is the timeout for each step of the test.
    """
    try:
        context = None if material is None else create_verifying_context(material, protocols=("h2",))
    except ConfigError:
        return None  # the TLS files have changed since they were validated

    expected = endpoint.host
    if material is not None and material.expected_name:
        expected = material.expected_name
    host = endpoint.alias or endpoint.host
    reason = diagnose_connection(host, endpoint.port, context, name=expected, tunnel=endpoint.tunnel, seconds=seconds)
    if reason is None or (reason.code in ("connect", "silent") and endpoint.failure is not None):
        return endpoint.failure
    error_class: type[EtcdError] = TlsRefused
    evidence: dict[str, str | float] = {"reason": reason.code}
    match reason.code:
        case "connect":
            error_class = MemberUnreachable
            message = reason.detail
            next_step = hint(
                "If the host is up, check that etcd is running and listening on this address.", CHECK_HEALTH_HINT
            )
        case "silent":
            # etcd opens its ports before it loads the database (embed/etcd.go, StartEtcd).
            error_class = MemberTimeout
            message = "the member accepts connections but does not respond (it may still be starting)"
            next_step = hint(
                "etcd responds only after it has loaded its database and reached a majority of the members, which can "
                "take minutes. If it was not started recently, check the process state on the member's host (T means "
                "stopped, D means waiting for disk I/O):",
                ShellCommand("ps -o pid,stat,wchan:20,cmd -C etcd"),
                CHECK_HEALTH_HINT,
            )
            evidence["waited_seconds"] = seconds
        case "not-etcd":
            error_class = EtcdError
            message = f"the endpoint is not an etcd client port: {reason.detail}"
            next_step = hint(
                "Specify the member's client URL (--listen-client-urls), not its metrics port or an HTTP proxy. To "
                "identify the server, run:",
                ShellCommand(f"curl -skv {endpoint.url} -o /dev/null"),
            )
        case "plain-against-tls":
            message = "the member requires TLS, but the endpoint uses http://"
            next_step = f"Change the endpoint to https://{endpoint.address}, and specify --cacert, --cert and --key."
        case "tls-against-plain":
            message = "the member does not use TLS, but the endpoint uses https://"
            next_step = (
                f"Change the endpoint to http://{endpoint.address}, or enable TLS in etcd with --cert-file and "
                "--key-file."
            )
        case _ if isinstance(reason.error, ssl.SSLCertVerificationError) and material is not None:
            certificate = _presented_certificate(endpoint, material, seconds=seconds)
            message, next_step = _explain_server_certificate(
                reason, certificate, expected=expected, ca_file=material.ca_file
            )
            next_step = hint(
                next_step,
                "To inspect the certificate, run:",
                ShellCommand(f"openssl s_client -connect {endpoint.address} </dev/null"),
            )
        case _:
            evidence["reason"], message, next_step = _explain_client_certificate(
                reason, material.identity if material is not None else None, now=now
            )
    if {reason.code, evidence["reason"]} & EXPIRY_FAULTS:
        evidence["certificate_expired"] = True
    return error_class(message, subject=endpoint.url, next_step=next_step, context=evidence)


def _explain_server_certificate(
    reason: ConnectionDiagnosis, certificate: x509.Certificate | None, *, expected: str, ca_file: Path | None
) -> tuple[str, str]:
    match reason.code:
        case "name":
            names = ", ".join(parse_extensions(certificate)[2]) if certificate else ""
            message = (
                f"the member's certificate is valid for {names}, not {expected}"
                if names
                else f"the member's certificate is not valid for {expected}: it has no subject alternative names"
            )
            next_step = "Use a name from the certificate in the endpoint URL, or set server_name to that name."
        case "expired":
            # Only the leaf certificate is available here, but the expired certificate may be a CA's.
            until = (
                f" (member certificate valid until {_format_timestamp(certificate.not_valid_after_utc)})"
                if certificate
                else ""
            )
            message = f"the member's certificate or a certificate in its chain has expired{until}"
            next_step = "Renew the expired certificate on the member's host."
        case "not-yet-valid":
            message = (
                f"the member's certificate is not valid before {_format_timestamp(certificate.not_valid_before_utc)}"
                if certificate
                else "the member's certificate is not valid yet"
            )
            next_step = hint("Check for clock skew. Run this command on both machines:", ShellCommand("date -u"))
        case "authority":
            issuer = certificate.issuer.rfc4514_string() if certificate else "unknown"
            ca_bundle = ca_file or "system default, --cacert not set"
            message = (
                f"the member's certificate is signed by an unknown authority (issuer: {issuer}; CA bundle: {ca_bundle})"
            )
            next_step = "Use --cacert to specify the CA that signed the certificate."
        case "purpose":
            message = "the member's certificate is not valid for server authentication"
            next_step = "Reissue the certificate with the extended key usage serverAuth."
        case _:
            message = f"the member's certificate failed verification: {reason.detail}"
            next_step = "Issue a valid certificate for the member."
    return message, next_step


def _explain_client_certificate(
    reason: ConnectionDiagnosis, identity: ClientIdentity | None, *, now: datetime
) -> tuple[str, str, str]:
    """Return the reason code, message and hint for a rejected or missing client certificate.

    The certificate is inspected locally, because the TLS alert does not always state the cause.
    """
    if identity is None:
        message = f"the member requires a client certificate ({reason.detail})"
        return (
            "client-missing",
            message,
            "Use --cert and --key to specify a client certificate signed by a CA in the member's --trusted-ca-file.",
        )
    inspect_hint = openssl_hint(
        "Check the certificate's issuer and validity period", identity.cert_file, "x509 -noout -issuer -subject -dates"
    )
    not_before = identity.certificate.not_valid_before_utc
    not_after = identity.certificate.not_valid_after_utc
    if now > not_after:
        return (
            "client-expired",
            f"the client certificate {identity.cert_file} expired at {_format_timestamp(not_after)}",
            hint("Renew the client certificate.", inspect_hint),
        )
    if now < not_before:
        message = f"the client certificate {identity.cert_file} is not valid before {_format_timestamp(not_before)}"
        return (
            "client-not-yet-valid",
            message,
            hint("Check for clock skew between this machine and the member's host.", inspect_hint),
        )
    message = f"the member rejected the client certificate {identity.cert_file} ({reason.detail})"
    return (
        "client-refused",
        message,
        hint(
            "Use a certificate that is valid for client authentication and signed by a CA in the member's "
            "--trusted-ca-file.",
            inspect_hint,
        ),
    )


def _presented_certificate(endpoint: Endpoint, material: TlsMaterial, *, seconds: float) -> x509.Certificate | None:
    from cryptography import x509  # noqa: PLC0415 - cryptography is slow to import

    with contextlib.suppress(OSError, ValueError, ConfigError):
        connection = endpoint.dial(seconds)
        context = create_unverified_context(material, protocols=("h2",))
        with connection, context.wrap_socket(connection, server_hostname=endpoint.host) as secured:
            der = secured.getpeercert(binary_form=True)
            return None if der is None else x509.load_der_x509_certificate(der)
    return None


def _format_timestamp(timestamp: datetime) -> str:
    return f"{timestamp:%Y-%m-%dT%H:%M:%SZ}"
