"""What is kept of a database's content with its snapshot: which cluster it is of, and etcd's users.

- etcd's own cluster id is weak evidence: `etcdutl snapshot restore --data-dir` alone gives every cluster the same one,
  and a restore with a name and URLs gives the same cluster another one.
- Kubernetes makes the namespace `kube-system` once, with a random uid, and never removes it. Where there was one, it
  decides.
- Without Kubernetes, histories are compared: did both write the same record at the same revision? Some living records
  are noted down, as those are there after a restore, too. What was written again or deleted since says nothing.
- Notes are part of manifests, which are not encrypted. So they have no keys and no values: digests of random uids, and
  one byte of each record's digest. Many together are proof; one confirms no guess. All are salted with the cluster's
  name in the store.
- A password is kept as a bcrypt hash, which always has 60 bytes: another one can take its place without a page being
  moved.
- Of users, names are kept, and how a login did. Neither passwords nor hashes are, nor are they in any text.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, StrEnum, auto
from hashlib import sha256
from typing import Self

from etcd_dr.domain.protobuf import encoded_field, message_of
from etcd_dr.domain.records import StoredRecord

RecordsAt = Callable[[Collection[bytes]], Mapping[bytes, bytes]]
"""Returns the records that a database has at some places of its bucket `key`."""
MOST_RECORDS = 32
_NOTED = re.compile(r"(\d{1,18})_(\d{1,18}):(\w+)", re.ASCII)
_UID_DIGITS = 32
_RECORD_DIGITS = 2

HASH_BYTES = 60
MAX_NAMES = 20
"""So many users are named; etcd may have thousands."""
_NAME, _PASSWORD = 1, 2  # authpb.User (api/authpb/auth.proto)


class Likeness(Enum):
    """Whether two databases are of one cluster. UNKNOWN: they have nothing that could be compared."""

    SAME = auto()
    OTHER = auto()
    UNKNOWN = auto()


class ClusterContent(StoredRecord):
    """What tells a cluster from others."""

    namespaces: tuple[str, ...] = ()
    """For each Kubernetes cluster in the database, 16 bytes of the digest of the UID of the `kube-system` namespace.
    Empty if the namespace is encrypted."""
    records: tuple[str, ...] = ()
    """For an etcd without Kubernetes data, the position and one digest byte of some sample records, in the form
    `<revision>_<number>:<byte>`."""

    @classmethod
    def of(cls, uids: Iterable[str], records: Mapping[bytes, bytes], *, cluster: str) -> Self:
        """Note down uids, empty where one is encrypted, and records of the bucket `key` by their places there."""
        return cls(
            namespaces=tuple(sorted(uid and _digest(uid.encode(), cluster)[:_UID_DIGITS] for uid in uids)),
            records=tuple(
                f"{int.from_bytes(place[:8])}_{int.from_bytes(place[9:17])}:{_of_record(place, record, cluster)}"
                for place, record in sorted(records.items())
            ),
        )

    def likeness(self, other: ClusterContent, *, cluster: str, records_at: RecordsAt) -> Likeness:
        """Return whether another database is of the same cluster; `records_at` reads that one."""
        ours = set(self.namespaces)
        theirs = set(other.namespaces)
        if ours & theirs - {""}:
            return Likeness.SAME
        if ours and other != EMPTY and "" not in ours | theirs:  # Kubernetes never removes it
            return Likeness.OTHER
        noted = {
            int(said[1]).to_bytes(8) + b"_" + int(said[2]).to_bytes(8): said[3]
            for said in map(_NOTED.fullmatch, self.records)
            if said
        }
        found = records_at(noted)
        if not found:
            return Likeness.UNKNOWN
        alike = sum(_of_record(place, record, cluster) == noted[place] for place, record in found.items())
        return Likeness.SAME if 2 * alike > len(found) else Likeness.OTHER


EMPTY = ClusterContent()


def _digest(content: bytes, cluster: str) -> str:
    return sha256(f"etcd-dr:{cluster}\0".encode() + content).hexdigest()


def _of_record(place: bytes, record: bytes, cluster: str) -> str:
    return _digest(place + record, cluster)[:_RECORD_DIGITS]


class LoginResult(StrEnum):
    """How a login did on the users of a snapshot."""

    FITS = "fits"
    CHANGED = "changed"
    NO_USER = "no-user"
    NO_PASSWORD = "no-password"  # noqa: S105 - a word for a user who has none


class KnownUsers(StoredRecord):
    """The users that a database has, where it asks for a login, and how the login that was configured
    then did on them."""

    names: tuple[str, ...]
    """Up to 20 users that have a password, in sorted order."""
    count: int
    """The number of users that have a password."""
    login: str = ""
    """The user whose login was tested, or empty if no login was tested."""
    result: str = ""
    """The result of the login test: `fits`, `changed`, `no-user` or `no-password`."""


@dataclass(frozen=True, slots=True)
class StoredUser:
    """A user as the bucket `authUsers` has it. `password` is its hash, empty where it has none, at a byte offset."""

    name: str
    password: bytes = field(repr=False)
    offset: int


def read_user(value: bytes, offset: int) -> StoredUser:
    """Return the user in a record that begins at this byte. Raises Malformed."""
    texts = message_of(value).texts
    password = texts.get(_PASSWORD, b"")
    if len(password) != HASH_BYTES:  # nobody logs in with it
        password = b""
    within = value.index(encoded_field(_PASSWORD, password)) + 2 if password else 0
    return StoredUser(texts.get(_NAME, b"").decode(errors="replace"), password, offset + within)


def known_users(users: Sequence[StoredUser], *, login: str = "", result: LoginResult | None = None) -> KnownUsers:
    """Return what is kept of these users."""
    names = sorted(user.name for user in users if user.password)
    return KnownUsers(names=tuple(names[:MAX_NAMES]), count=len(names), login=login, result=result or "")
