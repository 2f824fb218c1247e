"""Checks the generated stubs against etcd's wire format: RPC paths, field numbers and field types.

The tables were transcribed from etcd's api/etcdserverpb/rpc.proto and api/mvccpb/kv.proto, which never reuse a field
number. They list only the fields that etcd-dr uses. If a stub differs from a table, fix the stub.
"""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from google.protobuf import descriptor_pool

from etcd_dr.adapters.etcd import proto
from etcd_dr.adapters.etcd.proto import kv_pb2, rpc_pb2
from unit.adapters.proto_fields import field_declarations

CALLS = {
    "KV": ["Range", "Put", "DeleteRange", "Txn", "Compact"],
    "Watch": ["Watch"],
    "Lease": ["LeaseTimeToLive"],
    "Cluster": ["MemberAdd", "MemberRemove", "MemberUpdate", "MemberList", "MemberPromote"],
    "Maintenance": ["Alarm", "Status", "Defragment", "HashKV", "Snapshot", "Downgrade"],
    "Auth": ["AuthStatus", "Authenticate"],
}
PATHS = {f"/etcdserverpb.{service}/{call}" for service, calls in CALLS.items() for call in calls}

FIELDS = {
    "mvccpb.KeyValue": [
        "bytes key = 1",
        "int64 create_revision = 2",
        "int64 mod_revision = 3",
        "int64 version = 4",
        "bytes value = 5",
        "int64 lease = 6",
    ],
    "mvccpb.Event": ["enum type = 1", "message kv = 2", "message prev_kv = 3"],
    "etcdserverpb.ResponseHeader": [
        "uint64 cluster_id = 1",
        "uint64 member_id = 2",
        "int64 revision = 3",
        "uint64 raft_term = 4",
    ],
    "etcdserverpb.RangeRequest": [
        "bytes key = 1",
        "bytes range_end = 2",
        "int64 limit = 3",
        "int64 revision = 4",
        "bool serializable = 7",
        "bool keys_only = 8",
        "bool count_only = 9",
    ],
    "etcdserverpb.RangeResponse": [
        "message header = 1",
        "repeated message kvs = 2",
        "bool more = 3",
        "int64 count = 4",
    ],
    "etcdserverpb.PutRequest": ["bytes key = 1", "bytes value = 2"],
    "etcdserverpb.PutResponse": ["message header = 1"],
    "etcdserverpb.DeleteRangeRequest": ["bytes key = 1"],
    "etcdserverpb.DeleteRangeResponse": ["message header = 1", "int64 deleted = 2"],
    "etcdserverpb.CompactionRequest": ["int64 revision = 1", "bool physical = 2"],
    "etcdserverpb.CompactionResponse": ["message header = 1"],
    "etcdserverpb.HashKVRequest": ["int64 revision = 1"],
    "etcdserverpb.HashKVResponse": [
        "message header = 1",
        "uint32 hash = 2",
        "int64 compact_revision = 3",
        "int64 hash_revision = 4",
    ],
    "etcdserverpb.SnapshotRequest": [],
    "etcdserverpb.SnapshotResponse": [
        "message header = 1",
        "uint64 remaining_bytes = 2",
        "bytes blob = 3",
        "string version = 4",
    ],
    "etcdserverpb.WatchRequest": [
        "message create_request = 1",
        "message cancel_request = 2",
        "message progress_request = 3",
    ],
    "etcdserverpb.Compare": ["enum result = 1", "enum target = 2", "bytes key = 3", "int64 mod_revision = 6"],
    "etcdserverpb.RequestOp": [
        "message request_range = 1",
        "message request_put = 2",
        "message request_delete_range = 3",
    ],
    "etcdserverpb.ResponseOp": ["message response_range = 1"],
    "etcdserverpb.TxnRequest": ["repeated message compare = 1", "repeated message success = 2"],
    "etcdserverpb.TxnResponse": ["message header = 1", "bool succeeded = 2", "repeated message responses = 3"],
    "etcdserverpb.WatchCreateRequest": [
        "bytes key = 1",
        "bytes range_end = 2",
        "int64 start_revision = 3",
        "bool progress_notify = 4",
        "repeated enum filters = 5",
        "bool prev_kv = 6",
        "int64 watch_id = 7",
        "bool fragment = 8",
    ],
    "etcdserverpb.WatchCancelRequest": ["int64 watch_id = 1"],
    "etcdserverpb.WatchProgressRequest": [],
    "etcdserverpb.WatchResponse": [
        "message header = 1",
        "int64 watch_id = 2",
        "bool created = 3",
        "bool canceled = 4",
        "int64 compact_revision = 5",
        "string cancel_reason = 6",
        "bool fragment = 7",
        "repeated message events = 11",
    ],
    "etcdserverpb.LeaseTimeToLiveRequest": ["int64 ID = 1", "bool keys = 2"],
    "etcdserverpb.LeaseTimeToLiveResponse": [
        "message header = 1",
        "int64 ID = 2",
        "int64 TTL = 3",
        "int64 grantedTTL = 4",
        "repeated bytes keys = 5",
    ],
    "etcdserverpb.Member": [
        "uint64 ID = 1",
        "string name = 2",
        "repeated string peerURLs = 3",
        "repeated string clientURLs = 4",
        "bool isLearner = 5",
    ],
    "etcdserverpb.MemberAddRequest": ["repeated string peerURLs = 1", "bool isLearner = 2"],
    "etcdserverpb.MemberAddResponse": ["message header = 1", "message member = 2"],
    "etcdserverpb.MemberRemoveRequest": ["uint64 ID = 1"],
    "etcdserverpb.MemberRemoveResponse": ["message header = 1"],
    "etcdserverpb.MemberUpdateRequest": ["uint64 ID = 1", "repeated string peerURLs = 2"],
    "etcdserverpb.MemberUpdateResponse": ["message header = 1"],
    "etcdserverpb.MemberPromoteRequest": ["uint64 ID = 1"],
    "etcdserverpb.MemberPromoteResponse": ["message header = 1"],
    "etcdserverpb.MemberListRequest": ["bool linearizable = 1"],
    "etcdserverpb.MemberListResponse": ["message header = 1", "repeated message members = 2"],
    "etcdserverpb.AlarmRequest": ["enum action = 1", "uint64 memberID = 2", "enum alarm = 3"],
    "etcdserverpb.AlarmMember": ["uint64 memberID = 1", "enum alarm = 2"],
    "etcdserverpb.AlarmResponse": ["message header = 1", "repeated message alarms = 2"],
    "etcdserverpb.DefragmentRequest": [],
    "etcdserverpb.DefragmentResponse": ["message header = 1"],
    "etcdserverpb.StatusRequest": [],
    "etcdserverpb.StatusResponse": [
        "message header = 1",
        "string version = 2",
        "int64 dbSize = 3",
        "uint64 leader = 4",
        "uint64 raftIndex = 5",
        "uint64 raftTerm = 6",
        "uint64 raftAppliedIndex = 7",
        "repeated string errors = 8",
        "int64 dbSizeInUse = 9",
        "bool isLearner = 10",
        "string storageVersion = 11",
        "int64 dbSizeQuota = 12",
        "message downgradeInfo = 13",
    ],
    "etcdserverpb.DowngradeInfo": ["bool enabled = 1", "string targetVersion = 2"],
    "etcdserverpb.DowngradeRequest": ["enum action = 1", "string version = 2"],
    "etcdserverpb.DowngradeResponse": ["message header = 1", "string version = 2"],
    "etcdserverpb.AuthStatusRequest": [],
    "etcdserverpb.AuthStatusResponse": ["message header = 1", "bool enabled = 2", "uint64 authRevision = 3"],
    "etcdserverpb.AuthenticateRequest": ["string name = 1", "string password = 2"],
    "etcdserverpb.AuthenticateResponse": ["message header = 1", "string token = 2"],
}

ENUMS = {
    "mvccpb.Event.EventType": {"PUT": 0, "DELETE": 1},
    "etcdserverpb.AlarmType": {"NONE": 0, "NOSPACE": 1, "CORRUPT": 2},
    "etcdserverpb.Compare.CompareResult": {"EQUAL": 0},
    "etcdserverpb.Compare.CompareTarget": {"VERSION": 0, "MOD": 2},
    "etcdserverpb.WatchCreateRequest.FilterType": {"NOPUT": 0, "NODELETE": 1},
    "etcdserverpb.AlarmRequest.AlarmAction": {"GET": 0, "DEACTIVATE": 2},
    "etcdserverpb.DowngradeRequest.DowngradeAction": {"VALIDATE": 0},
}

FILES = (kv_pb2.DESCRIPTOR, rpc_pb2.DESCRIPTOR)


def test_stubs_define_exactly_the_expected_calls_messages_and_enums() -> None:
    """The action that activates an alarm is deliberately omitted."""
    services = rpc_pb2.DESCRIPTOR.services_by_name.values()
    messages = [message for file in FILES for message in file.message_types_by_name.values()]
    enums = [enum for owner in (*messages, *FILES) for enum in owner.enum_types_by_name.values()]

    assert {f"/{service.full_name}/{method.name}" for service in services for method in service.methods} == PATHS
    assert {message.full_name: field_declarations(message) for message in messages} == FIELDS
    assert {enum.full_name: {value.name: value.number for value in enum.values} for enum in enums} == ENUMS


def test_stubs_are_not_in_the_default_descriptor_pool() -> None:
    """Another etcd client in the same process would register conflicting definitions."""
    with pytest.raises(KeyError):
        descriptor_pool.Default().FindMessageTypeByName("etcdserverpb.StatusResponse")


@pytest.mark.parametrize("stem", ["kv", "rpc"])
def test_stubs_match_the_proto_files(stem: str) -> None:
    """If this test fails after you edit a .proto file, run `make stubs`."""
    file = {"kv": kv_pb2, "rpc": rpc_pb2}[stem].DESCRIPTOR
    source = Path(*proto.__path__, f"{stem}.proto").read_text()
    stripped = re.sub(r"//.*", "", source)

    declared = re.findall(r"^message (\w+)", stripped, re.MULTILINE)
    fields = re.findall(r"(\w+) = (\d+);", re.sub(r"enum \w+ \{[^}]*\}", "", stripped))

    assert declared == list(file.message_types_by_name)
    stub_fields = [field for message in file.message_types_by_name.values() for field in message.fields]
    assert fields == [(field.name, str(field.number)) for field in stub_fields]
