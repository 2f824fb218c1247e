"""Translation of gRPC status codes and etcd error messages into etcd-dr errors.

- Messages that start with `etcdserver:` are constants of etcd's API (etcd: api/v3rpc/rpctypes/error.go). They are more
  reliable than the status codes, which vary between versions.
- Some internal errors arrive with the code UNKNOWN: `auth: ...` from the auth store, `mvcc: ...` from the key-value
  store, and `raft proposal dropped` for a write while there is no leader.
- UNAVAILABLE without an etcd message is a connection failure. gRPC describes these poorly, so callers try
  `explain_connection` first and fall back to `translate`.
- The original message is truncated and included in the error's `context`.
"""

from __future__ import annotations

import re
from collections.abc import Collection

import grpc

from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.ml_dsa import NEWER_OPENSSL_HINT
from etcd_dr.domain.text import format_count, format_timeout, singular_or_plural
from etcd_dr.errors import (
    AccessDenied,
    EtcdError,
    MemberTimeout,
    MemberUnreachable,
    RevisionUnavailable,
    StreamBroken,
    TlsRefused,
)
from etcd_dr.hints import ShellCommand, hint

_Code = grpc.StatusCode
_MAX_DETAIL_LENGTH = 300
_SPECIFY_MEMBERS = (
    "Use --endpoints URL,URL,URL to specify the client URL of each member instead of a proxy or load balancer."
)
CHECK_HEALTH_HINT = hint("To check all members, run:", ShellCommand("etcd-dr status health"))

_ERROR_PATTERNS: tuple[tuple[str, type[EtcdError], str], ...] = (
    ("compacted", RevisionUnavailable, "compacted"),
    ("future revision", RevisionUnavailable, "future"),
    ("^(UNAUTHENTICATED|PERMISSION_DENIED|[A-Z_]+ auth:)|permission denied|authentication failed", AccessDenied, ""),
    ("invalid auth token|user name (is empty|not)", AccessDenied, ""),
    ("leader changed", MemberTimeout, "leader-changed"),
    ("request timed out|no leader|raft proposal dropped", MemberTimeout, "no-quorum"),
    ("not supported for learner", EtcdError, "learner"),
    # Rejected changes, with the reasons defined in ports/etcd.py. etcd sends some of these with UNAVAILABLE.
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
"""Rows of (pattern, error class, reason).

Patterns are matched against "STATUS_CODE message", and the first match wins.
"""
_NEXT_STEPS = {
    RevisionUnavailable: "Specify a revision between the last compacted revision and the current revision.",
    AccessDenied: hint(
        "Snapshot and HashKV requests require an etcd user with the root role. Set username and password_file, or "
        "use a client certificate whose common name (CN) is the username. To show a user's roles, run:",
        ShellCommand("etcdctl --endpoints {} --user root user get USER"),
    ),
    MemberTimeout: hint("Check which members are running:", ShellCommand("etcd-dr status health")),
    MemberUnreachable: hint(
        "Try again when the member is available. To check its status, run:", ShellCommand("etcd-dr status health")
    ),
    EtcdError: hint("Check the member's log and its alarms:", ShellCommand("etcdctl --endpoints {} alarm list")),
}
_TLS_ERROR_MARKERS = (
    "CERTIFICATE_VERIFY_FAILED",
    "Hostname Verification",
    "handshake failed",
    "TSI_",
    "security handshaker",
)


def error_detail(error: grpc.RpcError) -> str:
    return (error.details() or "")[:_MAX_DETAIL_LENGTH]


def is_from_etcd(error: grpc.RpcError) -> bool:
    return error_detail(error).startswith(("etcdserver:", "auth:", "mvcc:", "raft "))


def is_connection_failure(error: grpc.RpcError) -> bool:
    return error.code() is _Code.UNAVAILABLE and not is_from_etcd(error)


def is_tls_failure(error: grpc.RpcError) -> bool:
    """Return whether the error means that the client or server certificate was rejected.

    A connection reset is not considered a TLS failure.
    """
    return any(marker in error_detail(error) for marker in _TLS_ERROR_MARKERS)


def is_stale_token(error: grpc.RpcError) -> bool:
    return re.search("invalid auth token|revision of auth store is old", error_detail(error)) is not None


def is_auth_disabled(error: grpc.RpcError) -> bool:
    return "authentication is not enabled" in error_detail(error)


def is_rejected_by_learner(error: grpc.RpcError) -> bool:
    return "not supported for learner" in error_detail(error)


def is_deadline_exceeded(error: grpc.RpcError) -> bool:
    return error.code() is _Code.DEADLINE_EXCEEDED or error_detail(error) == "context deadline exceeded"


def is_too_large(error: grpc.RpcError) -> bool:
    return error.code() is _Code.RESOURCE_EXHAUSTED and "larger than max" in error_detail(error)


def is_from_grpc_proxy(health_check_error: grpc.RpcError) -> bool:
    """Return whether the error from a gRPC health check shows that the server is `etcd grpc-proxy`.

    Every etcd member implements the health service (v3rpc/grpc.go), but the proxy does not (etcdmain/grpc_proxy.go).
    This test is more reliable than inspecting the member list, because the list that a proxy returns depends on its
    flags.
    """
    is_unimplemented = health_check_error.code() is _Code.UNIMPLEMENTED
    return is_unimplemented and error_detail(health_check_error).startswith("unknown service")


def proxy_error(endpoint: str, *, call: str) -> EtcdError:
    return EtcdError(
        f"cannot send the {call} request: the endpoint is a gRPC proxy, not an etcd member",
        subject=endpoint,
        next_step=_SPECIFY_MEMBERS,
        context={"call": call, "reason": "proxy"},
    )


def wrong_member_error(endpoint: str, *, call: str, member_id: int, other_ids: Collection[int]) -> EtcdError:
    others = ", ".join(sorted(map(format_etcd_id, other_ids)))
    return MemberUnreachable(
        f"cannot send the {call} request to member {format_etcd_id(member_id)}: the endpoint routes to "
        f"{singular_or_plural(len(other_ids), 'member', 'members')} {others}",
        subject=endpoint,
        next_step=_SPECIFY_MEMBERS,
        context={"call": call, "reason": "wrong-member"},
    )


def translate(error: grpc.RpcError, *, call: str, endpoint: str, seconds: float) -> EtcdError:
    code = error.code()
    detail = error_detail(error)
    if is_deadline_exceeded(error):
        return MemberTimeout(
            f"{call} request timed out after {format_timeout(seconds)}",
            subject=endpoint,
            next_step=hint(
                "The member may be stopped, overloaded, or blocked by a firewall. Check whether it responds:",
                ShellCommand(f"etcdctl --endpoints {endpoint} endpoint status"),
            ),
            context={"call": call, "deadline_seconds": seconds, "reason": "deadline"},
        )
    if is_from_etcd(error) or code in (_Code.UNAUTHENTICATED, _Code.PERMISSION_DENIED):
        error_class, message, next_step, reason = _classify_etcd_error(f"{code.name} {detail}", endpoint)
    elif code is _Code.UNAVAILABLE:
        error_class, message, next_step, reason = _classify_connection_error(detail, endpoint)
    else:
        error_class = EtcdError
        message = f"{code.name.lower()}: {detail}"
        reason = "unexpected"
        next_step = hint(
            "Check that the endpoint is the client URL of an etcd member, not a proxy or a metrics port:",
            ShellCommand(f"etcdctl --endpoints {endpoint} endpoint status"),
        )
    context: dict[str, str | bool] = {"call": call, "grpc_status": code.name, "detail": detail}
    if reason:
        context["reason"] = reason
    if error_class is TlsRefused and "expired" in detail:  # gRPC reports the cause only as text
        context["certificate_expired"] = True
    return error_class(f"{call} request failed: {message}", subject=endpoint, next_step=next_step, context=context)


def broken_stream_error(error: grpc.RpcError, *, endpoint: str, received_bytes: int, seconds: float) -> EtcdError:
    context = {"grpc_status": error.code().name, "detail": error_detail(error), "received_bytes": received_bytes}
    if is_deadline_exceeded(error):
        return MemberTimeout(
            f"the snapshot transfer timed out after {format_timeout(seconds)} ({format_count(received_bytes, 'byte')} "
            "received)",
            subject=endpoint,
            next_step="Increase the timeout, or take the snapshot from a member with a faster connection.",
            context={**context, "reason": "deadline"},
        )
    if is_connection_failure(error):
        return MemberUnreachable(
            f"the connection was lost during the snapshot transfer ({format_count(received_bytes, 'byte')} received)",
            subject=endpoint,
            next_step="Check the member's log for a restart, then try again.",
            context=context,
        )
    return StreamBroken(
        f"the member aborted the snapshot transfer ({format_count(received_bytes, 'byte')} received): "
        f"{error_detail(error) or error.code().name.lower()}",
        subject=endpoint,
        next_step=hint(
            "Check the member's log for the cause, and take the snapshot from another member. To list the members, "
            "run:",
            ShellCommand("etcd-dr members"),
        ),
        context=context,
    )


def _classify_etcd_error(status_text: str, endpoint: str) -> tuple[type[EtcdError], str, str, str]:
    error_class, reason = next(
        (error_class, reason) for pattern, error_class, reason in _ERROR_PATTERNS if re.search(pattern, status_text)
    )
    message = status_text.partition(" ")[2]
    if "user name is empty" in message:  # etcd's response to a request without a token
        message += " (authentication is enabled, but no user was specified)"
    if reason == "learner":
        return (
            error_class,
            message,
            hint("Query a voting member instead. To list the members, run:", ShellCommand("etcd-dr members")),
            reason,
        )
    if error_class is MemberTimeout:
        message += " (the member cannot reach a quorum, or a leader election is in progress)"
    return error_class, message, _NEXT_STEPS[error_class].format(endpoint), reason


def _classify_connection_error(detail: str, endpoint: str) -> tuple[type[EtcdError], str, str, str]:
    openssl_command = f"openssl s_client -connect {endpoint.partition('://')[2]}"
    if "ALERT_HANDSHAKE_FAILURE" in detail:
        # gRPC's BoringSSL supports neither Ed25519 nor P-521 server signatures. Python's OpenSSL supports both, so
        # `explain_connection` cannot reproduce this failure.
        message = (
            "TLS handshake failed: no common algorithm (possible causes: an unsupported Ed25519, P-521 or ML-DSA "
            "server key, or a restrictive --cipher-suites setting)"
        )
        next_step = hint(
            "If the member has an Ed25519 or P-521 key, reissue its certificate with an RSA or P-256 key. To show the "
            "current key type, run:",
            ShellCommand(f"{openssl_command} </dev/null | openssl x509 -noout -text"),
            NEWER_OPENSSL_HINT,
        )
        return TlsRefused, message, next_step, "algorithms"
    if any(marker in detail for marker in _TLS_ERROR_MARKERS):
        next_step = hint(
            "Inspect the certificates that the member presents:",
            ShellCommand(f"{openssl_command} -showcerts </dev/null"),
        )
        return TlsRefused, f"TLS handshake error: {detail}", next_step, "handshake"
    if "ping timeout" in detail or "keepalive" in detail.lower():
        next_step = hint(
            "The member or the network is not responding. Check the cluster:", ShellCommand("etcd-dr status health")
        )
        return MemberTimeout, f"the connection stopped responding ({detail})", next_step, "silent"
    next_step = hint("If the host is up, check that etcd is running and listening on this address.", CHECK_HEALTH_HINT)
    return MemberUnreachable, f"connection error: {detail}", next_step, ""
