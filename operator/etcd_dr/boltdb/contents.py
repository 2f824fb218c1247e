"""Parse etcd's metadata buckets: members, alarms, versions, Raft state, leases and users.

The formats are defined in etcd's server/storage/schema. Unknown buckets and keys are ignored, because a newer etcd may
have written them. If a known record cannot be parsed, an error is reported. The lists of members and alarms have a
maximum length, so that a malicious file cannot make them arbitrarily long.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from dataclasses import dataclass, field, fields
from typing import Any, TypeVar

from etcd_dr.boltdb.findings import Findings, format_bytes
from etcd_dr.domain.cluster import Alarm, Member
from etcd_dr.domain.database import NEVER_COMPACTED
from etcd_dr.domain.protobuf import MalformedProtobuf, parse_protobuf, to_int64
from etcd_dr.domain.stored_membership import RaftMembers

_MAX_LISTED = 10_000
_MAX_JSON_BYTES = 1 << 20
_VERSION = re.compile(r"\d{1,5}\.\d{1,5}\.\d{1,5}(-[0-9A-Za-z.-]{1,40})?")
T = TypeVar("T")
_ALARM_KINDS = {1: "NOSPACE", 2: "CORRUPT"}


class _InvalidMetadata(ValueError):
    """Raised when a metadata record has an invalid key or value."""


@dataclass(slots=True)
class DatabaseMetadata:
    findings: Findings
    members: list[Member] = field(default_factory=list)
    removed_member_ids: list[int] = field(default_factory=list)
    alarms: list[Alarm] = field(default_factory=list)
    auth_enabled: bool = False
    cluster_version: str | None = None
    storage_version: str | None = None
    downgrade_to: str | None = None
    consistent_index: int | None = None
    term: int | None = None
    scheduled_compact_revision: int | None = None
    finished_compact_revision: int | None = None
    lease_count: int = 0
    raft: RaftMembers | None = None

    @property
    def status_fields(self) -> dict[str, Any]:
        values = {
            attribute.name: getattr(self, attribute.name) for attribute in fields(self) if attribute.name != "findings"
        }
        return {name: tuple(value) if isinstance(value, list) else value for name, value in values.items()}

    @property
    def compact_revision(self) -> int:
        known = (self.scheduled_compact_revision, self.finished_compact_revision)
        return max((revision for revision in known if revision is not None), default=NEVER_COMPACTED)

    def add_record(self, bucket: bytes, key: bytes, value: memoryview) -> None:
        try:
            if bucket in _READERS:
                _READERS[bucket](self, key, bytes(value[: _MAX_JSON_BYTES + 1]))
            elif (bucket, key) in _FIELD_PARSERS:
                name, parse = _FIELD_PARSERS[bucket, key]
                parsed_value = parse(bytes(value[: _MAX_JSON_BYTES + 1]))
                if name:
                    setattr(self, name, parsed_value)
        except (_InvalidMetadata, MalformedProtobuf) as error:
            self.findings.error("record.malformed", f"bucket {bucket.decode()}, {format_bytes(key)}", str(error))


def _read_member(key: bytes, value: bytes) -> Member:
    member_id = _parse_member_id(key)
    document = _parse_json_object(value)
    if document.get("id") != member_id:
        raise _InvalidMetadata(f"the member ID in the value ({str(document.get('id'))[:40]}) does not match the key")
    return Member(
        id=member_id,
        name=_require_string(document.get("name", "")),
        peer_urls=_require_strings(document.get("peerURLs")),
        client_urls=_require_strings(document.get("clientURLs")),
        is_learner=document.get("isLearner", False) is True,
    )


def _read_raft_members(value: bytes) -> RaftMembers:
    document = _parse_json_object(value)
    return RaftMembers(_parse_member_ids(document.get("voters")), _parse_member_ids(document.get("learners")))


def _add_alarm(contents: DatabaseMetadata, key: bytes, _value: bytes) -> None:
    alarm = parse_protobuf(key).integers
    kind = alarm.get(2, 0)
    _append_bounded(contents.alarms, Alarm(alarm.get(1, 0), _ALARM_KINDS.get(kind, f"alarm-{kind}")))


def _add_lease(contents: DatabaseMetadata, key: bytes, value: bytes) -> None:
    contents.lease_count += 1
    if len(key) != 8:
        raise _InvalidMetadata(f"invalid lease ID length {len(key)}, expected 8 bytes")
    lease = parse_protobuf(value).integers
    if lease.get(1, 0) != int.from_bytes(key):
        raise _InvalidMetadata(f"the lease ID in the value ({to_int64(lease.get(1, 0)):016x}) does not match the key")


def _parse_member_id(key: bytes) -> int:
    if not 1 <= len(key) <= 16 or not all(byte in b"0123456789abcdef" for byte in key):
        raise _InvalidMetadata("the key is not a valid member ID")
    return int(key, 16)


def _parse_json_object(value: bytes) -> dict[str, object]:
    if len(value) > _MAX_JSON_BYTES:
        raise _InvalidMetadata("the value is too large")
    try:
        document = json.loads(value)
    except (ValueError, RecursionError) as error:
        raise _InvalidMetadata("the value is not valid JSON") from error
    if not isinstance(document, dict):
        raise _InvalidMetadata("the value is not a JSON object")
    return document


def _parse_bool(value: bytes) -> bool:
    if value not in (b"\x00", b"\x01"):
        raise _InvalidMetadata(f"invalid boolean value {format_bytes(value)}")
    return value == b"\x01"


def _require_string(value: object) -> str:
    if not isinstance(value, str):
        raise _InvalidMetadata("expected a string")
    return value


def _parse_member_ids(value: object) -> frozenset[int]:
    return frozenset(item for item in value if isinstance(item, int)) if isinstance(value, list) else frozenset()


def _require_strings(value: object) -> tuple[str, ...]:
    if value is None:
        return ()
    if not isinstance(value, list):
        raise _InvalidMetadata("expected a list")
    return tuple(_require_string(item) for item in value)


def _parse_uint64(value: bytes) -> int:
    if len(value) != 8:
        raise _InvalidMetadata(f"invalid integer length {len(value)}, expected 8 bytes")
    return int.from_bytes(value)


def _parse_revision(value: bytes) -> int:
    if len(value) != 17 or value[8:9] != b"_" or value[0] >= 0x80:
        raise _InvalidMetadata(f"invalid revision {format_bytes(value)}")
    return int.from_bytes(value[:8])


def _read_version(value: bytes) -> str:
    text = value.decode("ascii", errors="replace")
    if not _VERSION.fullmatch(text):
        raise _InvalidMetadata(f"invalid version {format_bytes(value)}")
    return text


def parse_downgrade_target(value: bytes) -> str | None:
    """Return the target version of a downgrade record, or None if no downgrade is in progress.

    Raises ValueError if the record is invalid.
    """
    document = _parse_json_object(value)
    if document.get("enabled") is not True:
        return None
    return _require_string(document.get("target-version", "")) or None


def _append_bounded(items: list[T], item: T) -> None:
    if len(items) >= _MAX_LISTED:
        raise _InvalidMetadata(f"the bucket has more than {_MAX_LISTED} entries")
    items.append(item)


_READERS: dict[bytes, Callable[[DatabaseMetadata, bytes, bytes], object]] = {
    b"members": lambda contents, key, value: _append_bounded(contents.members, _read_member(key, value)),
    b"members_removed": lambda contents, key, _: _append_bounded(contents.removed_member_ids, _parse_member_id(key)),
    b"alarm": _add_alarm,
    b"authRoles": lambda _, __, value: parse_protobuf(value),
    b"authUsers": lambda _, __, value: parse_protobuf(value),
    b"lease": _add_lease,
}
_FIELD_PARSERS: dict[tuple[bytes, bytes], tuple[str, Callable[[bytes], object]]] = {
    (b"auth", b"authEnabled"): ("auth_enabled", _parse_bool),
    (b"cluster", b"clusterVersion"): ("cluster_version", _read_version),
    (b"cluster", b"downgrade"): ("downgrade_to", parse_downgrade_target),
    (b"meta", b"consistent_index"): ("consistent_index", _parse_uint64),
    (b"meta", b"term"): ("term", _parse_uint64),
    (b"meta", b"scheduledCompactRev"): ("scheduled_compact_revision", _parse_revision),
    (b"meta", b"finishedCompactRev"): ("finished_compact_revision", _parse_revision),
    (b"meta", b"storageVersion"): ("storage_version", _read_version),
    (b"meta", b"confState"): ("raft", _read_raft_members),
}
"""Maps each (bucket, key) pair to an attribute name and a function that parses the value.

If the attribute name is empty, the value is validated but not stored.
"""
