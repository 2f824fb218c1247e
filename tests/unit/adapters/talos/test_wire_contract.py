"""Checks the generated stubs against the Talos wire format: RPC paths, field numbers and field types.

The tables were transcribed from api/machine/machine.proto, api/common/common.proto and api/time/time.proto in Talos,
and from state.proto and resource.proto in COSI. These files never reuse a field number.
"""

from __future__ import annotations

import pytest
from google.protobuf import descriptor_pool
from google.protobuf.descriptor import FileDescriptor

from etcd_dr.adapters.talos.proto import common_pb2, machine_pb2, state_pb2, time_pb2
from unit.adapters.proto_fields import field_declarations

MACHINE_CALLS = [
    "ApplyConfiguration",
    "Bootstrap",
    "Containers",
    "Copy",
    "EtcdAlarmDisarm",
    "EtcdAlarmList",
    "EtcdDefragment",
    "EtcdForfeitLeadership",
    "EtcdLeaveCluster",
    "EtcdMemberList",
    "EtcdRecover",
    "EtcdRemoveMemberByID",
    "EtcdSnapshot",
    "EtcdStatus",
    "Events",
    "Hostname",
    "Kubeconfig",
    "List",
    "Logs",
    "Mounts",
    "Read",
    "Reboot",
    "Reset",
    "ServiceList",
    "ServiceRestart",
    "ServiceStart",
    "ServiceStop",
    "Version",
]
PATHS = {
    *(f"/machine.MachineService/{name}" for name in MACHINE_CALLS),
    *(f"/cosi.resource.State/{name}" for name in ("Get", "List", "Watch")),
    *(f"/time.TimeService/{name}" for name in ("Time", "TimeCheck")),
}

FIELDS = {
    "common.Data": ["message metadata = 1", "bytes bytes = 2"],
    "common.Metadata": ["string hostname = 1", "string error = 2", "message status = 3"],
    "machine.ApplyConfigurationRequest": ["bytes data = 1", "enum mode = 4", "bool dry_run = 5"],
    "machine.ApplyConfiguration": ["message metadata = 1"],
    "machine.EtcdMember": [
        "uint64 id = 2",
        "string hostname = 3",
        "repeated string peer_urls = 4",
        "repeated string client_urls = 5",
        "bool is_learner = 6",
    ],
    "machine.EtcdMembers": [
        "message metadata = 1",
        "repeated string legacy_members = 2",
        "repeated message members = 3",
    ],
    "machine.EtcdMemberListRequest": ["bool query_local = 1"],
    "machine.EtcdMemberStatus": [
        "string protocol_version = 1",
        "int64 db_size = 2",
        "int64 db_size_in_use = 3",
        "uint64 leader = 4",
        "uint64 raft_index = 5",
        "uint64 raft_term = 6",
        "uint64 raft_applied_index = 7",
        "repeated string errors = 8",
        "bool is_learner = 9",
        "uint64 member_id = 10",
        "string storage_version = 11",
    ],
    "machine.EtcdMemberAlarm": ["uint64 member_id = 1", "enum alarm = 2"],
    "machine.EtcdRemoveMemberByIDRequest": ["uint64 member_id = 1"],
    "machine.BootstrapRequest": ["bool recover_etcd = 1", "bool recover_skip_hash_check = 2"],
    "machine.ServiceInfo": ["string id = 1", "string state = 2", "message events = 3", "message health = 4"],
    "machine.ServiceEvent": ["string msg = 1", "string state = 2", "message ts = 3"],
    "machine.ServiceHealth": [
        "bool unknown = 1",
        "bool healthy = 2",
        "string last_message = 3",
        "message last_change = 4",
    ],
    "machine.ResetPartitionSpec": ["string label = 1", "bool wipe = 2"],
    "machine.ResetRequest": [
        "bool graceful = 1",
        "bool reboot = 2",
        "repeated message system_partitions_to_wipe = 3",
        "repeated string user_disks_to_wipe = 4",
        "enum mode = 5",
    ],
    "machine.CopyRequest": ["string root_path = 1"],
    "machine.ReadRequest": ["string path = 1"],
    "machine.ListRequest": [
        "string root = 1",
        "bool recurse = 2",
        "int32 recursion_depth = 3",
        "repeated enum types = 4",
    ],
    "machine.FileInfo": [
        "message metadata = 1",
        "string name = 2",
        "int64 size = 3",
        "uint32 mode = 4",
        "int64 modified = 5",
        "bool is_dir = 6",
        "string error = 7",
        "string link = 8",
        "string relative_name = 9",
        "uint32 uid = 10",
        "uint32 gid = 11",
    ],
    "machine.MountStat": ["string filesystem = 1", "uint64 size = 2", "uint64 available = 3", "string mounted_on = 4"],
    "machine.LogsRequest": [
        "string namespace = 1",
        "string id = 2",
        "enum driver = 3",
        "bool follow = 4",
        "int32 tail_lines = 5",
    ],
    "machine.EventsRequest": [
        "int32 tail_events = 1",
        "string tail_id = 2",
        "int32 tail_seconds = 3",
        "string with_actor_id = 4",
    ],
    "machine.Event": ["message metadata = 1", "message data = 2", "string id = 3", "string actor_id = 4"],
    "machine.SequenceEvent": ["string sequence = 1", "enum action = 2", "message error = 3"],
    "time.Time": ["message metadata = 1", "string server = 2", "message localtime = 3", "message remotetime = 4"],
    "cosi.resource.GetRequest": ["string namespace = 1", "string type = 2", "string id = 3", "message options = 4"],
    "cosi.resource.Spec": ["bytes proto_spec = 1", "string yaml_spec = 2"],
    "cosi.resource.Resource": ["message metadata = 1", "message spec = 2"],
}

FILES: tuple[FileDescriptor, ...] = tuple(
    module.DESCRIPTOR for module in (common_pb2, machine_pb2, state_pb2, time_pb2)
)
MESSAGES = {message.full_name: message for file in FILES for message in file.message_types_by_name.values()}


def test_stubs_define_exactly_the_expected_calls() -> None:
    """Other RPCs are omitted so that they cannot be called by mistake."""
    services = [service for file in FILES for service in file.services_by_name.values()]

    assert {f"/{service.full_name}/{method.name}" for service in services for method in service.methods} == PATHS


@pytest.mark.parametrize("name", sorted(FIELDS))
def test_fields_match_the_talos_definitions(name: str) -> None:
    """A wrong field number produces wrong data without an error."""
    assert field_declarations(MESSAGES[name]) == FIELDS[name]


def test_stubs_are_not_in_the_default_descriptor_pool() -> None:
    """Other libraries may also register packages named `machine` or `common`."""
    with pytest.raises(KeyError):
        descriptor_pool.Default().FindMessageTypeByName("machine.EtcdStatus")
