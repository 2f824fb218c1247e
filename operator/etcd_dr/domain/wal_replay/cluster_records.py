"""Follows the member list and the cluster version through a log.

The etcd that replays a log must not learn the real members' addresses, so it does not get these entries. They describe
where the data came from, and do not affect any key. Every restore replaces the member list.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any

from etcd_dr.domain.cluster import Member, format_etcd_id
from etcd_dr.domain.protobuf import MalformedProtobuf, iter_fields, parse_protobuf
from etcd_dr.domain.wal_replay.raft_log import EntryId, RaftEntry
from etcd_dr.domain.write_ahead_log import locate_fields

# The values of raftpb.ConfChangeType.
_REMOVE = 1
_UPDATE = 2
# The fields of InternalRaftRequest (raft_internal.proto).
_V2_REQUEST = 2
_SET_VERSION = 1300
_SET_ATTRIBUTES = 1301
_CLUSTER_FIELDS = frozenset({_V2_REQUEST, _SET_VERSION, _SET_ATTRIBUTES, 1302, 9900})
_ATTRIBUTES_PATH = re.compile(rb"/0/members/([0-9a-f]{1,16})/attributes")


def is_data_request(entry: RaftEntry) -> bool:
    """Return whether an entry can change keys, leases, alarms or users. A snapshot has no keys of the v2 API."""
    if entry.is_conf_change or not entry.data:
        return False
    return _CLUSTER_FIELDS.isdisjoint(number for number, _, _ in locate_fields(entry.data, 0, len(entry.data)))


@dataclass(slots=True)
class LoggedCluster:
    members: dict[int, Member] = field(default_factory=dict)
    removed_ids: set[int] = field(default_factory=set)
    version: str | None = None
    last_conf_change_index: int = 0

    @property
    def voter_ids(self) -> list[int]:
        return sorted(member.id for member in self.members.values() if not member.is_learner)

    def apply(self, entries: Iterable[RaftEntry]) -> None:
        for entry in entries:
            with suppress(MalformedProtobuf, ValueError, KeyError, TypeError, AttributeError):
                if entry.is_conf_change:
                    self.last_conf_change_index = entry.index
                    self._apply_conf_change(entry.data)
                elif entry.data and not is_data_request(entry):
                    self._apply_request(entry.data)

    def _apply_conf_change(self, data: bytes) -> None:
        """Apply a raftpb.ConfChange, unless etcd rejects it (membership/cluster.go, ValidateConfigurationChange)."""
        change = parse_protobuf(data)
        kind = change.integers.get(2, 0)
        member_id = change.integers.get(3, 0)
        if kind == _REMOVE:
            del self.members[member_id]
            self.removed_ids.add(member_id)
            return
        context = json.loads(change.byte_strings[4])
        peer_urls = tuple(context.get("peerURLs") or ())
        other_urls = {url for member in self.members.values() if member.id != member_id for url in member.peer_urls}
        if member_id in self.removed_ids or not other_urls.isdisjoint(peer_urls):
            return
        if context.get("isPromote"):
            self.members[member_id] = replace(self.members[member_id], is_learner=False)
        elif kind == _UPDATE:
            self.members[member_id] = replace(self.members[member_id], peer_urls=peer_urls)
        elif member_id not in self.members:
            is_learner = bool(context.get("isLearner"))
            self.members[member_id] = Member(member_id, context.get("name", ""), peer_urls, (), is_learner)

    def _apply_request(self, data: bytes) -> None:
        fields = parse_protobuf(data).byte_strings
        if _SET_VERSION in fields:
            self.version = parse_protobuf(fields[_SET_VERSION]).byte_strings[1].decode()
        elif _SET_ATTRIBUTES in fields:
            request = parse_protobuf(fields[_SET_ATTRIBUTES])
            attributes = [(number, value) for number, value in iter_fields(request.byte_strings[2])]
            texts = [(number, value.decode()) for number, value in attributes if isinstance(value, bytes)]
            name = next((text for number, text in texts if number == 1), "")
            self._set_attributes(request.integers[1], name, [text for number, text in texts if number == 2])
        elif fields.get(2) == b"PUT":  # Up to 3.5, etcd publishes both through the v2 API: path = 3, value = 4.
            if fields[3] == b"/0/version":
                self.version = fields[4].decode()
            elif match := _ATTRIBUTES_PATH.fullmatch(fields[3]):
                document = json.loads(fields[4])
                self._set_attributes(int(match[1], 16), document["name"], document.get("clientURLs") or ())

    def _set_attributes(self, member_id: int, name: str, client_urls: Iterable[str]) -> None:
        self.members[member_id] = replace(self.members[member_id], name=name, client_urls=tuple(client_urls))

    def member_buckets(self) -> dict[bytes, dict[bytes, bytes]]:
        return {
            b"members": {
                format_etcd_id(member.id).encode(): _encode_member(member) for member in self.members.values()
            },
            b"members_removed": {format_etcd_id(member_id).encode(): b"removed" for member_id in self.removed_ids},
        }

    def raft_state(self, applied: EntryId) -> dict[bytes, bytes]:
        """Return the records of the `meta` bucket that describe the Raft state."""
        learner_ids = sorted(self.members.keys() - self.voter_ids)
        return {
            b"consistent_index": applied.index.to_bytes(8),
            b"term": applied.term.to_bytes(8),
            b"confState": json.dumps({"voters": self.voter_ids, "learners": learner_ids}).encode(),
        }


def _encode_member(member: Member) -> bytes:
    document: dict[str, Any] = {
        "id": member.id,
        "peerURLs": member.peer_urls,
        "isLearner": member.is_learner,
        "name": member.name,
        "clientURLs": member.client_urls,
    }
    return json.dumps({name: value for name, value in document.items() if value}).encode()
