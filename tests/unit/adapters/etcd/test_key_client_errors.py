"""Retries and error messages of the key client, with scripted members."""

from __future__ import annotations

from itertools import count
from types import SimpleNamespace

import pytest
from grpc import StatusCode

from etcd_dr.adapters.etcd.failures import translate
from etcd_dr.adapters.etcd.keys import GrpcKeyClient
from etcd_dr.adapters.etcd.keys_connection import ClusterConnection
from etcd_dr.adapters.etcd.keys_errors import permission_error
from etcd_dr.adapters.etcd.proto import rpc_pb2
from etcd_dr.config.connections import TalosSection
from etcd_dr.config.target import Target
from etcd_dr.domain.keys.plan import ConditionalWrite
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.errors import AccessDenied, ConfigError, EtcdError, ForeignCluster, MemberTimeout, MemberUnreachable
from etcd_dr.hints import hint_commands
from etcd_dr.wiring.toolset import ConfiguredToolset
from fakes.context import fake_context

WRITES = [ConditionalWrite(b"/app/a", b"", 0), ConditionalWrite(b"/app/b", b"", 0)]
REVISION = 5


class ScriptedMember:
    """Raises the errors listed for each call, and then succeeds."""

    endpoint = "https://etcd.example:2379"
    is_closed = False

    def __init__(self, errors: dict[str, list[EtcdError]], *, cluster_id: int = 1) -> None:
        self.calls: list[str] = []
        self._errors = errors
        self._header = rpc_pb2.ResponseHeader(cluster_id=cluster_id, revision=REVISION)

    def request(self, call: str, request: object, seconds: float) -> object:
        self.calls.append(call)
        if self._errors.get(call):
            raise self._errors[call].pop(0)
        if call == "Txn":
            return rpc_pb2.TxnResponse(header=self._header, succeeded=True)
        return rpc_pb2.RangeResponse(header=self._header)


def etcd_error(code: StatusCode, detail: str) -> EtcdError:
    error = SimpleNamespace(code=lambda: code, details=lambda: detail)
    return translate(error, call="Txn", endpoint=ScriptedMember.endpoint, seconds=1)


def make_client(*members: ScriptedMember) -> GrpcKeyClient:
    fast_clock = SimpleNamespace(monotonic=count(step=10).__next__)
    return GrpcKeyClient(ClusterConnection(members, fake_context(clock=fast_clock), timeout_seconds=1))


@pytest.mark.parametrize(
    ("code", "detail"),
    [
        (StatusCode.RESOURCE_EXHAUSTED, "etcdserver: too many requests"),
        (StatusCode.UNAVAILABLE, "etcdserver: leader changed"),
        (StatusCode.UNKNOWN, "raft proposal dropped"),
        (StatusCode.UNAVAILABLE, "Socket closed"),
    ],
)
def test_retries_a_transient_failure(code: StatusCode, detail: str) -> None:
    client = make_client(ScriptedMember({"Txn": [etcd_error(code, detail)]}))

    assert client.commit(WRITES) == REVISION


def test_reports_lost_quorum_instead_of_the_rejection_by_a_learner() -> None:
    voter = ScriptedMember({"Txn": [etcd_error(StatusCode.UNAVAILABLE, "etcdserver: no leader")] * 10})
    learner = ScriptedMember(
        {"Txn": [etcd_error(StatusCode.UNAVAILABLE, "etcdserver: rpc not supported for learner")] * 10}
    )

    with pytest.raises(MemberTimeout, match="no leader"):
        make_client(voter, learner).commit(WRITES)


def test_does_not_wait_for_a_cluster_that_never_responded() -> None:
    member = ScriptedMember({"Range": [MemberUnreachable("connection refused")]})

    with pytest.raises(MemberUnreachable):
        make_client(member).status(KeyRange(b"/app/"))


def test_never_fails_over_to_another_cluster() -> None:
    failing = ScriptedMember({"Txn": [MemberUnreachable("connection lost")]})
    foreign = ScriptedMember({"Range": [MemberUnreachable("connection refused")]}, cluster_id=2)

    with pytest.raises(ForeignCluster):
        make_client(failing, foreign).commit(WRITES)

    assert "Txn" not in foreign.calls


@pytest.mark.parametrize(("denied_call", "permission"), [("Range", "read"), ("Txn", "write")])
def test_a_denied_transaction_names_the_missing_permission(denied_call: str, permission: str) -> None:
    member = ScriptedMember(
        {denied_call: [etcd_error(StatusCode.PERMISSION_DENIED, "etcdserver: permission denied")] * 2}
    )

    with pytest.raises(AccessDenied, match=f"no {permission} permission for prefix /app/$"):
        make_client(member).commit(WRITES)


@pytest.mark.parametrize(
    ("key_range", "arguments"),
    [
        (KeyRange(b""), "--from-key ''"),
        (KeyRange(b"a b", is_single_key=True), "'a b'"),
        (KeyRange(b"-a"), "--prefix -- -a"),
        (KeyRange(b"\x1b\xff"), r"--prefix $'\x1b\xff'"),
        (KeyRange(b"a\0b", is_single_key=True), "--prefix a"),
    ],
)
def test_the_grant_command_quotes_the_range(key_range: KeyRange, arguments: str) -> None:
    error = permission_error(EtcdError("denied"), key_range, "write")

    assert hint_commands(error.next_step) == [f"etcdctl role grant-permission ROLE readwrite {arguments}"]


def test_permission_error_explains_how_to_log_in() -> None:
    """With --statefulset, the user can come from a discovered client certificate."""
    error = permission_error(EtcdError("denied"), KeyRange(b"/app/"), "read")

    assert "--user NAME --password-file FILE" in error.next_step


def test_talos_requires_etcd_endpoints() -> None:
    toolset = ConfiguredToolset(Target(talos=TalosSection()), fake_context())

    with pytest.raises(ConfigError, match="Talos API"):
        toolset.open_key_client()
