"""Tests the translation of etcd and gRPC errors into etcd-dr errors."""

from __future__ import annotations

import pytest
from grpc import RpcError, StatusCode

from etcd_dr.adapters.etcd.failures import (
    broken_stream_error,
    is_auth_disabled,
    is_connection_failure,
    is_stale_token,
    translate,
)
from etcd_dr.errors import (
    AccessDenied,
    EtcdError,
    MemberTimeout,
    MemberUnreachable,
    RevisionUnavailable,
    StreamBroken,
    TlsRefused,
)

ENDPOINT = "https://10.0.0.1:2379"


class FakeRpcError(RpcError):
    def __init__(self, code: StatusCode, details: str | None) -> None:
        self._code = code
        self._details = details

    def code(self) -> StatusCode:
        return self._code

    def details(self) -> str | None:
        return self._details


# The etcd messages are from api/v3rpc/rpctypes/error.go. The status code of the learner error changed in etcd 3.6.
@pytest.mark.parametrize(
    ("code", "details", "error_type", "reason"),
    [
        (
            StatusCode.OUT_OF_RANGE,
            "etcdserver: mvcc: required revision has been compacted",
            RevisionUnavailable,
            "compacted",
        ),
        (
            StatusCode.OUT_OF_RANGE,
            "etcdserver: mvcc: required revision is a future revision",
            RevisionUnavailable,
            "future",
        ),
        (StatusCode.PERMISSION_DENIED, "etcdserver: permission denied", AccessDenied, None),
        (StatusCode.UNAUTHENTICATED, "etcdserver: invalid auth token", AccessDenied, None),
        (StatusCode.INVALID_ARGUMENT, "etcdserver: user name is empty", AccessDenied, None),
        (StatusCode.FAILED_PRECONDITION, "etcdserver: user name not found", AccessDenied, None),
        (
            StatusCode.INVALID_ARGUMENT,
            "etcdserver: authentication failed, invalid user ID or password",
            AccessDenied,
            None,
        ),
        (StatusCode.UNKNOWN, "auth: user not found", AccessDenied, None),
        (StatusCode.UNAVAILABLE, "etcdserver: request timed out", MemberTimeout, "no-quorum"),
        (StatusCode.UNAVAILABLE, "etcdserver: no leader", MemberTimeout, "no-quorum"),
        (
            StatusCode.UNAVAILABLE,
            "etcdserver: request timed out, possibly due to connection lost",
            MemberTimeout,
            "no-quorum",
        ),
        (StatusCode.UNKNOWN, "raft proposal dropped", MemberTimeout, "no-quorum"),
        (StatusCode.UNAVAILABLE, "etcdserver: leader changed", MemberTimeout, "leader-changed"),
        (StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded", MemberTimeout, "deadline"),
        (StatusCode.UNKNOWN, "context deadline exceeded", MemberTimeout, "deadline"),
        (StatusCode.UNAVAILABLE, "ping timeout", MemberTimeout, "silent"),
        (StatusCode.UNAVAILABLE, "etcdserver: server stopped", MemberUnreachable, None),
        (StatusCode.UNAVAILABLE, "errors resolving etcd-0:2379: Domain name not found", MemberUnreachable, None),
        (
            StatusCode.UNAVAILABLE,
            "failed to connect to all addresses; last error: Connection refused",
            MemberUnreachable,
            None,
        ),
        (StatusCode.UNAVAILABLE, None, MemberUnreachable, None),
        (StatusCode.UNAVAILABLE, "Tls handshake failed: CERTIFICATE_VERIFY_FAILED: expired", TlsRefused, "handshake"),
        (StatusCode.UNAVAILABLE, "last error: Unwrap failed (TSI_DATA_CORRUPTED)", TlsRefused, "handshake"),
        (
            StatusCode.UNAVAILABLE,
            "SSL routines:OPENSSL_internal:SSLV3_ALERT_HANDSHAKE_FAILURE",
            TlsRefused,
            "algorithms",
        ),
        (StatusCode.UNAVAILABLE, "etcdserver: rpc not supported for learner", EtcdError, "learner"),
        (StatusCode.FAILED_PRECONDITION, "etcdserver: rpc not supported for learner", EtcdError, "learner"),
        (StatusCode.DATA_LOSS, "etcdserver: corrupt cluster", EtcdError, "corrupt"),
        (
            StatusCode.FAILED_PRECONDITION,
            "etcdserver: can only promote a learner member which is in sync with leader",
            EtcdError,
            "not-ready",
        ),
        (StatusCode.FAILED_PRECONDITION, "etcdserver: can only promote a learner member", EtcdError, "not-learner"),
        (StatusCode.NOT_FOUND, "etcdserver: member not found", EtcdError, "not-found"),
        (StatusCode.UNAVAILABLE, "etcdserver: unhealthy cluster", EtcdError, "unhealthy"),
        (
            StatusCode.FAILED_PRECONDITION,
            "etcdserver: re-configuration failed due to not enough started members",
            EtcdError,
            "unhealthy",
        ),
        (StatusCode.FAILED_PRECONDITION, "etcdserver: Peer URLs already exists", EtcdError, "exists"),
        (StatusCode.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded", EtcdError, "no-space"),
        (StatusCode.RESOURCE_EXHAUSTED, "etcdserver: too many requests", EtcdError, "refused"),
        (StatusCode.UNIMPLEMENTED, "Received http2 header with status: 404", EtcdError, "unexpected"),
        pytest.param(StatusCode.INTERNAL, "x" * 100_000, EtcdError, "unexpected", id="very long details"),
    ],
)
def test_translates_an_rpc_error(
    code: StatusCode, details: str | None, error_type: type[EtcdError], reason: str | None
) -> None:
    error = translate(FakeRpcError(code, details), call="Status", endpoint=ENDPOINT, seconds=3)

    assert type(error) is error_type
    assert error.context.get("reason") == reason
    assert error.subject == ENDPOINT
    assert error.next_step
    assert len(error.message) < 500


@pytest.mark.parametrize(
    ("code", "details"),
    [
        (StatusCode.UNAVAILABLE, "etcdserver: request timed out"),
        (StatusCode.INVALID_ARGUMENT, "etcdserver: user name is empty"),
        (StatusCode.UNAVAILABLE, "etcdserver: rpc not supported for learner"),
        (StatusCode.UNKNOWN, "auth: user not found"),
    ],
)
def test_error_text_from_etcd_is_quoted_verbatim(code: StatusCode, details: str) -> None:
    error = translate(FakeRpcError(code, details), call="Range", endpoint=ENDPOINT, seconds=3)

    assert error.message.startswith(f"Range request failed: {details}")


@pytest.mark.parametrize(
    ("code", "details", "is_expired"),
    [
        (StatusCode.UNAVAILABLE, "Tls handshake failed: CERTIFICATE_VERIFY_FAILED: certificate has expired", True),
        (StatusCode.UNAVAILABLE, "Tls handshake failed: CERTIFICATE_VERIFY_FAILED: self signed certificate", False),
        (StatusCode.UNAUTHENTICATED, "token is expired", False),
    ],
)
def test_expired_certificate_is_reported_in_the_context(code: StatusCode, details: str, is_expired: bool) -> None:
    error = translate(FakeRpcError(code, details), call="Status", endpoint=ENDPOINT, seconds=3)

    assert error.context.get("certificate_expired", False) is is_expired


@pytest.mark.parametrize(
    ("code", "details", "error_type"),
    [
        (StatusCode.UNAVAILABLE, "Socket closed", MemberUnreachable),
        (StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded", MemberTimeout),
        (StatusCode.UNKNOWN, "context deadline exceeded", MemberTimeout),
        (StatusCode.INTERNAL, "stream terminated by RST_STREAM", StreamBroken),
        (StatusCode.UNKNOWN, "input/output error", StreamBroken),
        (StatusCode.CANCELLED, "CANCELLED", StreamBroken),
    ],
)
def test_broken_stream_error_includes_the_received_size(
    code: StatusCode, details: str, error_type: type[EtcdError]
) -> None:
    error = broken_stream_error(FakeRpcError(code, details), endpoint=ENDPOINT, received_bytes=4096, seconds=60)

    assert type(error) is error_type
    assert error.context["received_bytes"] == 4096


def test_distinguishes_connection_failures_from_etcd_errors() -> None:
    """Only a connection failure needs a diagnosis of the connection."""
    assert is_connection_failure(FakeRpcError(StatusCode.UNAVAILABLE, "Socket closed"))
    assert not is_connection_failure(FakeRpcError(StatusCode.UNAVAILABLE, "etcdserver: no leader"))
    assert not is_connection_failure(FakeRpcError(StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded"))


def test_recognizes_stale_tokens_and_disabled_authentication() -> None:
    assert is_stale_token(FakeRpcError(StatusCode.UNAUTHENTICATED, "etcdserver: invalid auth token"))
    assert is_stale_token(FakeRpcError(StatusCode.INVALID_ARGUMENT, "etcdserver: revision of auth store is old"))
    assert not is_stale_token(FakeRpcError(StatusCode.PERMISSION_DENIED, "etcdserver: permission denied"))
    assert is_auth_disabled(FakeRpcError(StatusCode.FAILED_PRECONDITION, "etcdserver: authentication is not enabled"))
