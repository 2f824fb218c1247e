"""What etcd and gRPC say, and which of our errors it becomes."""

from __future__ import annotations

import grpc
import pytest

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
UNFIT = "FAILED_PRECONDITION"


class Failure(grpc.RpcError):
    """What gRPC raises, made of its code and its sentence: an error that is also the call."""

    def __init__(self, said: str) -> None:
        code, _, details = said.partition(" ")
        self.code, self.details = lambda: grpc.StatusCode[code], lambda: details or None


# Sentences from etcd's api/v3rpc/rpctypes/error.go; the learner's has another code before 3.6.
SAID = {
    (RevisionUnavailable, "compacted"): ["OUT_OF_RANGE etcdserver: mvcc: required revision has been compacted"],
    (RevisionUnavailable, "future"): ["OUT_OF_RANGE etcdserver: mvcc: required revision is a future revision"],
    (AccessDenied, None): [
        *("PERMISSION_DENIED etcdserver: permission denied", "UNAUTHENTICATED etcdserver: invalid auth token"),
        *("INVALID_ARGUMENT etcdserver: user name is empty", "FAILED_PRECONDITION etcdserver: user name not found"),
        "INVALID_ARGUMENT etcdserver: authentication failed, invalid user ID or password",
        "UNKNOWN auth: user not found",
    ],
    (MemberTimeout, "no-quorum"): [
        *("UNAVAILABLE etcdserver: request timed out", "UNAVAILABLE etcdserver: no leader"),
        "UNAVAILABLE etcdserver: request timed out, possibly due to connection lost",
        "UNKNOWN raft proposal dropped",
    ],
    (MemberTimeout, "leader-changed"): ["UNAVAILABLE etcdserver: leader changed"],
    (MemberTimeout, "deadline"): ["DEADLINE_EXCEEDED Deadline Exceeded", "UNKNOWN context deadline exceeded"],
    (MemberTimeout, "silent"): ["UNAVAILABLE ping timeout"],
    (MemberUnreachable, None): [
        *("UNAVAILABLE etcdserver: server stopped", "UNAVAILABLE errors resolving etcd-0:2379: Domain name not found"),
        *("UNAVAILABLE failed to connect to all addresses; last error: Connection refused", "UNAVAILABLE"),
    ],
    (TlsRefused, "handshake"): [
        "UNAVAILABLE Tls handshake failed: CERTIFICATE_VERIFY_FAILED: expired",
        "UNAVAILABLE last error: Unwrap failed (TSI_DATA_CORRUPTED)",
    ],
    (TlsRefused, "algorithms"): ["UNAVAILABLE SSL routines:OPENSSL_internal:SSLV3_ALERT_HANDSHAKE_FAILURE"],
    (EtcdError, "learner"): [f"{code} etcdserver: rpc not supported for learner" for code in ("UNAVAILABLE", UNFIT)],
    (EtcdError, "corrupt"): ["DATA_LOSS etcdserver: corrupt cluster"],
    (EtcdError, "not-ready"): [f"{UNFIT} etcdserver: can only promote a learner member which is in sync with leader"],
    (EtcdError, "not-learner"): [f"{UNFIT} etcdserver: can only promote a learner member"],
    (EtcdError, "not-found"): ["NOT_FOUND etcdserver: member not found"],
    (EtcdError, "unhealthy"): [
        "UNAVAILABLE etcdserver: unhealthy cluster",
        f"{UNFIT} etcdserver: re-configuration failed due to not enough started members",
    ],
    (EtcdError, "exists"): [f"{UNFIT} etcdserver: Peer URLs already exists"],
    (EtcdError, "no-space"): ["RESOURCE_EXHAUSTED etcdserver: mvcc: database space exceeded"],
    (EtcdError, "refused"): ["RESOURCE_EXHAUSTED etcdserver: too many requests"],
    (EtcdError, "unexpected"): ["UNIMPLEMENTED Received http2 header with status: 404", "INTERNAL " + "x" * 100_000],
}
BROKEN = {
    "UNAVAILABLE Socket closed": MemberUnreachable,
    "DEADLINE_EXCEEDED Deadline Exceeded": MemberTimeout,
    "UNKNOWN context deadline exceeded": MemberTimeout,
    "INTERNAL stream terminated by RST_STREAM": StreamBroken,
    "UNKNOWN input/output error": StreamBroken,
    "CANCELLED CANCELLED": StreamBroken,
}


@pytest.mark.parametrize(("kind", "reason"), SAID)
def test_failures_become_our_errors_which_no_server_can_flood(kind: type[EtcdError], reason: str | None) -> None:
    for said in SAID[kind, reason]:
        error = translate(Failure(said), call="Status", endpoint=ENDPOINT, seconds=3)

        assert (type(error), error.context.get("reason"), error.subject) == (kind, reason, ENDPOINT), said
        assert error.next_step
        assert len(error.message) < 500


@pytest.mark.parametrize(
    "response",
    [
        "UNAVAILABLE etcdserver: request timed out",
        "INVALID_ARGUMENT etcdserver: user name is empty",
        "UNAVAILABLE etcdserver: rpc not supported for learner",
        "UNKNOWN auth: user not found",
    ],
)
def test_error_text_from_etcd_is_quoted_verbatim(response: str) -> None:
    error = translate(Failure(response), call="Range", endpoint=ENDPOINT, seconds=3)

    assert error.message.startswith(f"Range request failed: {response.partition(' ')[2]}")


@pytest.mark.parametrize(
    ("response", "is_expired"),
    [
        ("UNAVAILABLE Tls handshake failed: CERTIFICATE_VERIFY_FAILED: certificate has expired", True),
        ("UNAVAILABLE Tls handshake failed: CERTIFICATE_VERIFY_FAILED: self signed certificate", False),
        ("UNAUTHENTICATED token is expired", False),
    ],
)
def test_expired_certificate_is_reported_in_the_context(response: str, is_expired: bool) -> None:
    error = translate(Failure(response), call="Status", endpoint=ENDPOINT, seconds=3)

    assert error.context.get("certificate_expired", False) is is_expired


@pytest.mark.parametrize("said", BROKEN)
def test_streams_that_break_say_how_far_they_came_and_what_failed(said: str) -> None:
    error = broken_stream_error(Failure(said), endpoint=ENDPOINT, received_bytes=4096, seconds=60)

    assert (type(error), error.context["received_bytes"]) == (BROKEN[said], 4096)


def test_etcd_speaking_is_told_from_a_connection_that_failed() -> None:
    """Only the latter is worth a second look at the connection."""
    assert is_connection_failure(Failure("UNAVAILABLE Socket closed"))
    assert not is_connection_failure(Failure("UNAVAILABLE etcdserver: no leader"))
    assert not is_connection_failure(Failure("DEADLINE_EXCEEDED Deadline Exceeded"))


def test_tokens_are_renewed_for_the_two_sentences_that_it_cures() -> None:
    assert is_stale_token(Failure("UNAUTHENTICATED etcdserver: invalid auth token"))
    assert is_stale_token(Failure("INVALID_ARGUMENT etcdserver: revision of auth store is old"))
    assert not is_stale_token(Failure("PERMISSION_DENIED etcdserver: permission denied"))
    assert is_auth_disabled(Failure("FAILED_PRECONDITION etcdserver: authentication is not enabled"))
