"""The user accounts that are stored in an etcd database.

A snapshot manifest records only the user names and whether the configured credentials match one of the accounts.
Passwords and their hashes never appear in manifests or messages.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import StrEnum

from etcd_dr.domain.protobuf import encode_field, parse_protobuf
from etcd_dr.domain.records import StoredRecord
from etcd_dr.domain.sealed import pseudonym

PASSWORD_CHECK = "login.password"  # noqa: S105 - not a password
"""The check that stops a recovery if the configured password does not match the data."""
BCRYPT_HASH_BYTES = 60
"""The size of a bcrypt password hash.

Because the size is fixed, a hash can be overwritten in the database file without moving any pages.
"""
MAX_USER_NAMES = 20
"""The maximum number of user names to record in a manifest, because etcd may have thousands of users."""
# Field numbers of authpb.User (api/authpb/auth.proto).
_NAME = 1
_PASSWORD = 2


class LoginResult(StrEnum):
    """The result of checking a user name and password against the users in a snapshot."""

    FITS = "fits"
    CHANGED = "changed"
    NO_USER = "no-user"
    NO_PASSWORD = "no-password"  # noqa: S105 - not a password


class KnownUsers(StoredRecord):
    """The users in an auth-enabled database, and the result of checking the configured credentials."""

    names: tuple[str, ...]
    """Up to 20 users that have a password, in sorted order."""
    count: int
    """The number of users that have a password."""
    login: str = ""
    """The user whose login was tested, or empty if no login was tested."""
    result: str = ""
    """The result of the login test: `fits`, `changed`, `no-user` or `no-password`."""

    def without_names(self) -> KnownUsers:
        return self.replace(names=tuple(map(pseudonym, self.names)), login=self.login and pseudonym(self.login))


@dataclass(frozen=True, slots=True)
class StoredUser:
    """A user in etcd's `authUsers` bucket.

    `password_hash` is empty if the user has no password. Otherwise, `offset` is the byte offset of the hash.
    """

    name: str
    password_hash: bytes = field(repr=False)
    offset: int


def parse_stored_user(value: bytes, offset: int) -> StoredUser:
    """Parse the user record that starts at byte `offset`. Raises MalformedProtobuf if the record is invalid."""
    byte_fields = parse_protobuf(value).byte_strings
    password_hash = byte_fields.get(_PASSWORD, b"")
    if len(password_hash) != BCRYPT_HASH_BYTES:  # Not a bcrypt hash, so no password can match it.
        password_hash = b""
    hash_offset = value.index(encode_field(_PASSWORD, password_hash)) + 2 if password_hash else 0
    return StoredUser(byte_fields.get(_NAME, b"").decode(errors="replace"), password_hash, offset + hash_offset)


def summarize_users(users: Sequence[StoredUser], *, login: str = "", result: LoginResult | None = None) -> KnownUsers:
    names = sorted(user.name for user in users if user.password_hash)
    return KnownUsers(names=tuple(names[:MAX_USER_NAMES]), count=len(names), login=login, result=result or "")
