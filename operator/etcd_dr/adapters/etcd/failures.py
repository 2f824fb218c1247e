"""Translates what gRPC and etcd say into our errors: the one place that knows their codes and sentences.

- etcd's own sentences begin with `etcdserver:` and are constants of its API (etcd: api/v3rpc/rpctypes/error.go).
  They say more than the status code, which differs between versions for the same sentence.
- Some of its inner errors come out as they are, with the code UNKNOWN: `auth: ...` from the store of users and roles,
  `mvcc: ...` from that of keys, `raft proposal dropped` for a write in the instant in which there is no leader.
- `UNAVAILABLE` without such a sentence is gRPC speaking of the connection: `is_connection_failure`. Its text is poor,
  so the connection is looked at first (`explain_connection`), and `translate` is the fallback.
- Texts from the other side are evidence in `context`, shortened.
"""

from __future__ import annotations

import contextlib
import re
import ssl
from collections.abc import Collection
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING

import grpc

from etcd_dr.adapters.connections import (
    EXPIRY_FAULTS,
    ClientIdentity,
    Endpoint,
    Reason,
    TlsMaterial,
    accepting_context,
    extensions_of,
    openssl_hint,
    trusting_context,
    why_not,
)
from etcd_dr.domain.cluster import id_text
from etcd_dr.domain.text import count, for_count
from etcd_dr.errors import (
    AccessDenied,
    ConfigError,
    EtcdError,
    MemberTimeout,
    MemberUnreachable,
    RevisionUnavailable,
    StreamBroken,
    TlsRefused,
)
from etcd_dr.hints import ShellCommand, hint

if TYPE_CHECKING:
    from cryptography import x509

_Code = grpc.StatusCode
_DETAIL_LIMIT = 300
_SPECIFY_MEMBERS = (
    "Use --endpoints URL,URL,URL to specify the client URL of each member instead of a proxy or load balancer."
)
_AT_A_GLANCE = hint("To check all members, run:", ShellCommand("etcd-dr health"))

_ANSWERS: tuple[tuple[str, type[EtcdError], str], ...] = (
    ("compacted", RevisionUnavailable, "compacted"),
    ("future revision", RevisionUnavailable, "future"),
    ("^(UNAUTHENTICATED|PERMISSION_DENIED|[A-Z_]+ auth:)|permission denied|authentication failed", AccessDenied, ""),
    ("invalid auth token|user name (is empty|not)", AccessDenied, ""),
    ("leader changed", MemberTimeout, "leader-changed"),
    ("request timed out|no leader|raft proposal dropped", MemberTimeout, "no-quorum"),
    ("not supported for learner", EtcdError, "learner"),
    # Refusals of a change, with the reasons that ports/etcd.py promises. etcd answers some of them with UNAVAILABLE.
    ("can only promote a learner member which is in sync", EtcdError, "not-ready"),
    ("can only promote a learner", EtcdError, "not-learner"),
    ("member not found", EtcdError, "not-found"),
    ("unhealthy cluster|not enough started members", EtcdError, "unhealthy"),
    ("too many learner", EtcdError, "too-many-learners"),
    ("Peer URLs already exists|member ID already exist", EtcdError, "exists"),
    ("database space exceeded", EtcdError, "no-space"),
    ("^UNAVAILABLE", MemberUnreachable, ""),
    ("corrupt cluster", EtcdError, "corrupt"),
    ("", EtcdError, "refused"),
)
"""What etcd says, behind the name of gRPC's code: the first that is found counts. The last is what
tells causes apart."""
_NEXT_STEPS = {
    RevisionUnavailable: "Specify a revision between the last compacted revision and the current revision.",
    AccessDenied: hint(
        "Snapshot and HashKV requests require an etcd user with the root role. Set username and password_file, or "
        "use a client certificate whose common name (CN) is the username. To show a user's roles, run:",
        ShellCommand("etcdctl --endpoints {} --user root user get USER"),
    ),
    MemberTimeout: hint("Check which members are running:", ShellCommand("etcd-dr health")),
    MemberUnreachable: hint(
        "Try again when the member is available. To check its status, run:", ShellCommand("etcd-dr health")
    ),
    EtcdError: hint("Check the member's log and its alarms:", ShellCommand("etcdctl --endpoints {} alarm list")),
}
_TLS_WORDS = ("CERTIFICATE_VERIFY_FAILED", "Hostname Verification", "handshake failed", "TSI_", "security handshaker")


def detail_of(error: grpc.RpcError) -> str:
    """Return what the other side or gRPC said, shortened; it may be empty."""
    return (error.details() or "")[:_DETAIL_LIMIT]


def is_from_etcd(error: grpc.RpcError) -> bool:
    """Tell whether the member itself answered, as opposed to gRPC giving up."""
    return detail_of(error).startswith(("etcdserver:", "auth:", "mvcc:", "raft "))


def is_connection_failure(error: grpc.RpcError) -> bool:
    """Tell whether no connection came about, or it broke."""
    return error.code() is _Code.UNAVAILABLE and not is_from_etcd(error)


def is_tls_failure(error: grpc.RpcError) -> bool:
    """Tell whether one side refused the other's certificate; a connection that is cut off in a handshake is none."""
    return any(word in detail_of(error) for word in _TLS_WORDS)


def is_stale_token(error: grpc.RpcError) -> bool:
    """Tell whether a new token may cure this: expired, lost in a restart, or older than a change of users and roles."""
    return re.search("invalid auth token|revision of auth store is old", detail_of(error)) is not None


def is_auth_off(error: grpc.RpcError) -> bool:
    """Tell whether the member says that no authentication is needed."""
    return "authentication is not enabled" in detail_of(error)


def is_for_voters(error: grpc.RpcError) -> bool:
    """Tell whether a learner was asked for what only a member with a vote does."""
    return "not supported for learner" in detail_of(error)


def is_out_of_time(error: grpc.RpcError) -> bool:
    """Tell whether the deadline passed: on our side, or on the member's, which knows it and may be the first."""
    return error.code() is _Code.DEADLINE_EXCEEDED or detail_of(error) == "context deadline exceeded"


def is_too_large(error: grpc.RpcError) -> bool:
    """Tell whether an answer was larger than the channel takes."""
    return error.code() is _Code.RESOURCE_EXHAUSTED and "larger than max" in detail_of(error)


def is_from_grpc_proxy(health_check_error: grpc.RpcError) -> bool:
    """Return whether a failed gRPC health check identifies `etcd grpc-proxy`.

    Every member serves the health service (v3rpc/grpc.go), and the proxy does not (etcdmain/grpc_proxy.go). Unlike the
    proxy's member list, this does not depend on its flags.
    """
    is_unimplemented = health_check_error.code() is _Code.UNIMPLEMENTED
    return is_unimplemented and detail_of(health_check_error).startswith("unknown service")


def behind_proxy(endpoint: str, *, call: str) -> EtcdError:
    """Return the error for a request that requires a specific member, or the real member list."""
    return EtcdError(
        f"cannot send the {call} request: the endpoint is a gRPC proxy, not an etcd member",
        subject=endpoint,
        next_step=_SPECIFY_MEMBERS,
        context={"call": call, "reason": "proxy"},
    )


def wrong_member(endpoint: str, *, call: str, member_id: int, other_ids: Collection[int]) -> EtcdError:
    """Return the error for a request that was not sent because only other members responded."""
    others = ", ".join(sorted(map(id_text, other_ids)))
    return MemberUnreachable(
        f"cannot send the {call} request to member {id_text(member_id)}: the endpoint routes to "
        f"{for_count(len(other_ids), 'member', 'members')} {others}",
        subject=endpoint,
        next_step=_SPECIFY_MEMBERS,
        context={"call": call, "reason": "wrong-member"},
    )


def translate(error: grpc.RpcError, *, call: str, endpoint: str, seconds: float) -> EtcdError:
    """Return our error for a failed call; the caller raises it from `error`."""
    code = error.code()
    detail = detail_of(error)
    if is_out_of_time(error):
        return MemberTimeout(
            f"{call} request timed out after {seconds:g} s",
            subject=endpoint,
            next_step=hint(
                "The member may be stopped, overloaded, or blocked by a firewall. Check whether it responds:",
                ShellCommand(f"etcdctl --endpoints {endpoint} endpoint status"),
            ),
            context={"call": call, "deadline_seconds": seconds, "reason": "deadline"},
        )
    if is_from_etcd(error) or code in (_Code.UNAUTHENTICATED, _Code.PERMISSION_DENIED):
        kind, message, next_step, reason = _from_etcd(f"{code.name} {detail}", endpoint)
    elif code is _Code.UNAVAILABLE:
        kind, message, next_step, reason = _from_connection(detail, endpoint)
    else:
        kind = EtcdError
        message = f"{code.name.lower()}: {detail}"
        reason = "unexpected"
        next_step = hint(
            "Check that the endpoint is the client URL of an etcd member, not a proxy or a metrics port:",
            ShellCommand(f"etcdctl --endpoints {endpoint} endpoint status"),
        )
    context: dict[str, str | bool] = {"call": call, "grpc_status": code.name, "detail": detail}
    if reason:
        context["reason"] = reason
    if kind is TlsRefused and "expired" in detail:  # gRPC reports the cause only as text
        context["certificate_expired"] = True
    return kind(f"{call} request failed: {message}", subject=endpoint, next_step=next_step, context=context)


def broken_stream(error: grpc.RpcError, *, endpoint: str, received_bytes: int, seconds: float) -> EtcdError:
    """Return the error for a snapshot that failed after it had already carried data."""
    context = {"grpc_status": error.code().name, "detail": detail_of(error), "received_bytes": received_bytes}
    if is_out_of_time(error):
        return MemberTimeout(
            f"the snapshot transfer timed out after {seconds:g} s ({count(received_bytes, 'byte')} received)",
            subject=endpoint,
            next_step="Increase the timeout, or take the snapshot from a member with a faster connection.",
            context={**context, "reason": "deadline"},
        )
    if is_connection_failure(error):
        return MemberUnreachable(
            f"the connection was lost during the snapshot transfer ({count(received_bytes, 'byte')} received)",
            subject=endpoint,
            next_step="Check the member's log for a restart, then try again.",
            context=context,
        )
    return StreamBroken(
        f"the member aborted the snapshot transfer ({count(received_bytes, 'byte')} received): "
        f"{detail_of(error) or error.code().name.lower()}",
        subject=endpoint,
        next_step=hint(
            "Check the member's log for the cause, and take the snapshot from another member. To list the members, "
            "run:",
            ShellCommand("etcd-dr members"),
        ),
        context=context,
    )


def _from_etcd(answer: str, endpoint: str) -> tuple[type[EtcdError], str, str, str]:
    """Return the kind of error, what happened, what to do next, and the reason that tells causes of one kind apart."""
    kind, reason = next((kind, reason) for words, kind, reason in _ANSWERS if re.search(words, answer))
    said = answer.partition(" ")[2]
    if "user name is empty" in said:  # etcd's response to a request without a token
        said += " (authentication is enabled, but no user was specified)"
    if reason == "learner":
        return (
            kind,
            said,
            hint("Query a voting member instead. To list the members, run:", ShellCommand("etcd-dr members")),
            reason,
        )
    if kind is MemberTimeout:
        said += " (the member cannot reach a quorum, or a leader election is in progress)"
    return kind, said, _NEXT_STEPS[kind].format(endpoint), reason


def _from_connection(detail: str, endpoint: str) -> tuple[type[EtcdError], str, str, str]:
    look = f"openssl s_client -connect {endpoint.partition('://')[2]}"
    if "ALERT_HANDSHAKE_FAILURE" in detail:
        # BoringSSL offers neither Ed25519 nor P-521 for a server's signature; the standard library's OpenSSL does, so
        # the diagnosis finds nothing wrong.
        message = (
            "TLS handshake failed: no common algorithm (possible causes: an unsupported Ed25519 or P-521 server "
            "key, or a restrictive --cipher-suites setting)"
        )
        next_step = "Reissue the member's certificate with an RSA or P-256 key. To show the current key type, run:"
        return (
            TlsRefused,
            message,
            hint(next_step, ShellCommand(f"{look} </dev/null | openssl x509 -noout -text")),
            "algorithms",
        )
    if any(word in detail for word in _TLS_WORDS):
        next_step = hint(
            "Inspect the certificates that the member presents:", ShellCommand(f"{look} -showcerts </dev/null")
        )
        return TlsRefused, f"TLS handshake error: {detail}", next_step, "handshake"
    if "ping timeout" in detail or "keepalive" in detail.lower():
        next_step = hint(
            "The member or the network is not responding. Check the cluster:", ShellCommand("etcd-dr health")
        )
        return MemberTimeout, f"the connection stopped responding ({detail})", next_step, "silent"
    next_step = hint("If the host is up, check that etcd is running and listening on this address.", _AT_A_GLANCE)
    return MemberUnreachable, f"connection error: {detail}", next_step, ""


def explain_connection(
    endpoint: Endpoint, material: TlsMaterial | None, *, seconds: float, now: datetime
) -> EtcdError | None:
    """Look why gRPC gets no connection, and return that as our error; None: nothing was found, and
    gRPC has the last word.

    `seconds` bounds each step; our own certificate is judged by `now`.
    """
    try:
        context = None if material is None else trusting_context(material, protocols=("h2",))
    except ConfigError:
        return None  # the files changed since they were read and checked
    expected = (material and material.expected_name) or endpoint.host
    host = endpoint.alias or endpoint.host
    reason = why_not(host, endpoint.port, context, name=expected, tunnel=endpoint.tunnel, seconds=seconds)
    if reason is None or (reason.name in ("connect", "silent") and endpoint.failure is not None):
        return endpoint.failure
    kind: type[EtcdError] = TlsRefused
    evidence: dict[str, str | float] = {"reason": reason.name}
    match reason.name:
        case "connect":
            kind = MemberUnreachable
            message = reason.said
            next_step = hint(
                "If the host is up, check that etcd is running and listening on this address.", _AT_A_GLANCE
            )
        case "silent":
            kind = MemberTimeout
            message = "the member accepts connections but does not respond (the process is suspended or hung)"
            next_step = hint(
                "Check the process state on the member's host (T means stopped, D means waiting for disk I/O):",
                ShellCommand("ps -o pid,stat,wchan:20,cmd -C etcd"),
                _AT_A_GLANCE,
            )
            evidence["waited_seconds"] = seconds
        case "not-etcd":
            kind = EtcdError
            message = f"the endpoint is not an etcd client port: {reason.said}"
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
            shown = _presented_certificate(endpoint, material, seconds=seconds)
            message, next_step = _about_its(reason, shown, expected=expected, trusted=material.ca_file)
            next_step = hint(
                next_step,
                "To inspect the certificate, run:",
                ShellCommand(f"openssl s_client -connect {endpoint.address} </dev/null"),
            )
        case _:
            evidence["reason"], message, next_step = _about_ours(
                reason, material.identity if material is not None else None, now=now
            )
    if {reason.name, evidence["reason"]} & EXPIRY_FAULTS:
        evidence["certificate_expired"] = True
    return kind(message, subject=endpoint.url, next_step=next_step, context=evidence)


def _about_its(
    reason: Reason, shown: x509.Certificate | None, *, expected: str, trusted: Path | None
) -> tuple[str, str]:
    """Return why the member's certificate is not trusted, and what to do about it."""
    match reason.name:
        case "name":
            names = ", ".join(extensions_of(shown)[2]) if shown else ""
            message = (
                f"the member's certificate is valid for {names}, not {expected}"
                if names
                else f"the member's certificate is not valid for {expected}: it has no subject alternative names"
            )
            next_step = "Use a name from the certificate in the endpoint URL, or set server_name to that name."
        case "expired":
            # The leaf is what we can see; its authority may have expired instead.
            until = f" (member certificate valid until {_moment(shown.not_valid_after_utc)})" if shown else ""
            message = f"the member's certificate or a certificate in its chain has expired{until}"
            next_step = "Renew the expired certificate on the member's host."
        case "not-yet-valid":
            message = (
                f"the member's certificate is not valid before {_moment(shown.not_valid_before_utc)}"
                if shown
                else "the member's certificate is not valid yet"
            )
            next_step = hint("Check for clock skew. Run this command on both machines:", ShellCommand("date -u"))
        case "authority":
            issuer = shown.issuer.rfc4514_string() if shown else "unknown"
            trusts = trusted or "system default, --cacert not set"
            message = (
                f"the member's certificate is signed by an unknown authority (issuer: {issuer}; CA bundle: {trusts})"
            )
            next_step = "Use --cacert to specify the CA that signed the certificate."
        case "purpose":
            message = "the member's certificate is not valid for server authentication"
            next_step = "Reissue the certificate with the extended key usage serverAuth."
        case _:
            message = f"the member's certificate failed verification: {reason.said}"
            next_step = "Issue a valid certificate for the member."
    return message, next_step


def _about_ours(reason: Reason, identity: ClientIdentity | None, *, now: datetime) -> tuple[str, str, str]:
    """Return why the member refuses our certificate, what happened, and what to do. An alert does not always tell."""
    if identity is None:
        message = f"the member requires a client certificate ({reason.said})"
        return (
            "client-missing",
            message,
            "Use --cert and --key to specify a client certificate signed by a CA in the member's --trusted-ca-file.",
        )
    look = openssl_hint(
        "Check the certificate's issuer and validity period", identity.cert_file, "x509 -noout -issuer -subject -dates"
    )
    since = identity.certificate.not_valid_before_utc
    until = identity.certificate.not_valid_after_utc
    if now > until:
        return (
            "client-expired",
            f"the client certificate {identity.cert_file} expired at {_moment(until)}",
            hint("Renew the client certificate.", look),
        )
    if now < since:
        message = f"the client certificate {identity.cert_file} is not valid before {_moment(since)}"
        return (
            "client-not-yet-valid",
            message,
            hint("Check for clock skew between this machine and the member's host.", look),
        )
    message = f"the member rejected the client certificate {identity.cert_file} ({reason.said})"
    return (
        "client-refused",
        message,
        hint(
            "Use a certificate that is valid for client authentication and signed by a CA in the member's "
            "--trusted-ca-file.",
            look,
        ),
    )


def _presented_certificate(endpoint: Endpoint, material: TlsMaterial, *, seconds: float) -> x509.Certificate | None:
    """Return the member's certificate, fetched without trusting it, or None when that fails too."""
    from cryptography import x509  # noqa: PLC0415 - heavy, see adapters.connections

    with contextlib.suppress(OSError, ValueError, ConfigError):
        connection = endpoint.dial(seconds)
        context = accepting_context(material, protocols=("h2",))
        with connection, context.wrap_socket(connection, server_hostname=endpoint.host) as secured:
            der = secured.getpeercert(binary_form=True)
            return None if der is None else x509.load_der_x509_certificate(der)
    return None


def _moment(moment: datetime) -> str:
    return f"{moment:%Y-%m-%dT%H:%M:%SZ}"
