"""A conditional write to one etcd key."""

from __future__ import annotations

from typing import NamedTuple


class ConditionalWrite(NamedTuple):
    """Sets `key` to `value`, or deletes the key if `value` is None.

    The write applies only if the key was last modified at `expected_revision`. Revision 0 means that the key must not
    exist.
    """

    key: bytes
    value: bytes | None
    expected_revision: int
