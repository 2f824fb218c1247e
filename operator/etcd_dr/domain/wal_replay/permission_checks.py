"""Finds the requests whose outcome can depend on etcd's patch version.

etcd checks permissions when it applies an entry, and patch releases have extended those checks inside transactions:
to nested transactions in 3.5.28, and to `prev_kv` and leases in 3.5.30 (server/etcdserver/apply_auth.go). A replay with
another version can therefore deny a write that the member accepted, or the reverse.
"""

from __future__ import annotations

from etcd_dr.domain.write_ahead_log import locate_fields

# Field numbers from raft_internal.proto and rpc.proto.
_TXN = 6
_HEADER = 100
_USERNAME = 2
_BRANCHES = (2, 3)
_RANGE_OPERATION = 1
_NESTED_TXN = 4
_LAST_BASIC_FIELD = 2
"""The first two fields of a put are its key and value, and those of a deletion are its range. The others are options."""


def request_user(data: bytes) -> bytes:
    """Return the name of the user who sent a request. It is empty if authentication was disabled."""
    for number, start, end in locate_fields(data, 0, len(data)):
        if number == _HEADER:
            fields = locate_fields(data, start, end)
            return next((data[first:last] for field, first, last in fields if field == _USERNAME), b"")
    return b""


def depends_on_version(data: bytes) -> bool:
    """Return whether a request is a transaction of a restricted user that is nested or has a write with options."""
    transactions = [(start, end) for number, start, end in locate_fields(data, 0, len(data)) if number == _TXN]
    if not transactions or request_user(data) in (b"", b"root"):
        return False
    branches = (span for span in locate_fields(data, *transactions[0]) if span[0] in _BRANCHES)
    operations = (operation for _, start, end in branches for operation in locate_fields(data, start, end))
    return any(
        kind == _NESTED_TXN or any(number > _LAST_BASIC_FIELD for number, _, _ in locate_fields(data, start, end))
        for kind, start, end in operations
        if kind != _RANGE_OPERATION
    )
