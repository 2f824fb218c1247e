"""Look into a plain snapshot for what it needs of the world that it wakes up in: while it is taken, verified or drilled.

- It says nothing about the snapshot itself. What fails here is logged, and costs none.
- The configured login is tried on the users in it. A recovery gives its user today's password there: only in a file of
  ours, which it has fetched, before anything is built from it. HashKV is of the keys alone, so what was predicted of
  the recovered cluster holds.
- The API server's key files are tried on the newest encrypted values of each kind and key: where a key was taken out of
  the file too early, older objects still need it. While a snapshot is taken only the newest keys of etcd are looked
  through for them, in less than a tenth of a second; a drill and a verification look through all.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol, TypeVar

from etcd_dr import boltdb
from etcd_dr.domain.cluster_content import (
    MOST_RECORDS,
    ClusterContent,
    KnownUsers,
    LoginResult,
    StoredUser,
    known_users,
    read_user,
)
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.left_behind import KubernetesLeft
from etcd_dr.domain.nodes.surroundings import Expectations
from etcd_dr.domain.object_keys import SYSTEM_NAMESPACE, is_event
from etcd_dr.domain.objects.inventory import WORDS, find_left
from etcd_dr.domain.objects.stored import read_object
from etcd_dr.domain.snapshots.companions import SEALED, CompanionFile, CompanionLimits, is_key_file, names_in_use
from etcd_dr.domain.snapshots.manifest import KeyFileTrial, Manifest
from etcd_dr.errors import Cancelled, ConfigError, EtcdDrError
from etcd_dr.ports.context import Context
from etcd_dr.ports.etcd import EtcdLogin
from etcd_dr.ports.kubernetes import ReadKeys, ValueKeys
from etcd_dr.ports.machine import CompanionSource, GatheredFiles
from etcd_dr.ports.object_store import Decoder
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.snapshots.companions import read_companions

T = TypeVar("T")
_EVENTS = b"/events/"
_VALUES_OF_EACH_KEY = 5
_QUICK_LOOK = 5000
_QUICK_LOOK_FOR_ANY = 10_000
"""So many keys of etcd are looked through while none is encrypted."""
_STOP_EVERY = 1000
_HEAD_BYTES = 256
"""What stands before a value in its record, and the name of the key that it needs."""


class KeyFileDependencies(Protocol):
    """Dependencies for testing the API server's encryption keys against a stored snapshot."""

    @property
    def archive(self) -> Archive: ...

    @property
    def context(self) -> Context: ...

    @property
    def decoder(self) -> Decoder: ...

    @property
    def key_files(self) -> KeyFiles | None: ...


def find_expectations(
    plain: Path, *, cluster: str, login: EtcdLogin | None, context: Context, known: Expectations | None = None
) -> Expectations:
    """Return what an intact database expects, beside what was `known` and is not looked at here.

    `cluster` is its name in the store. `login` None: none is tried, as while a snapshot is taken. Raises Cancelled.
    """
    uids: set[str] = set()
    left, events = _unless_it_fails(lambda: _left(plain, uids, context), context) or (None, None)
    found = Expectations(
        users=_unless_it_fails(lambda: _try_login(plain, login), context),
        left=left,
        events=events,
        content=_unless_it_fails(lambda: _content(plain, uids, cluster), context),
    )
    return found if known is None else known.with_news(found)


def _unless_it_fails(look: Callable[[], T], context: Context) -> T | None:
    try:
        return look()
    except Cancelled:
        raise
    except Exception as error:  # noqa: BLE001 - see above
        code = error.code if isinstance(error, EtcdDrError) else type(error).__name__
        context.events.emit("snapshot.not_looked_into", level="warning", error_code=code)
        return None


def _left(plain: Path, uids: set[str], context: Context) -> tuple[KubernetesLeft | None, int]:
    """Return what may be gone from the world, and the number of events, which will be gone; add the uid of each
    namespace `kube-system`.

    So the database is gone through once.
    """
    events = 0

    def others() -> Iterator[tuple[bytes, memoryview]]:
        nonlocal events
        words = (*WORDS, _EVENTS, SYSTEM_NAMESPACE)
        for key, record in boltdb.records_with(plain, words, scratch=plain.parent, stop=context.raise_if_cancelled):
            if is_event(key):
                events += 1
            elif any(word in key for word in WORDS):
                yield key, record
            elif key.endswith(SYSTEM_NAMESPACE):
                system = read_object(key, KeyVersion.parse(record).value or b"")
                uids.add(system.uid if system is not None and system.own_kind == "Namespace" else "")

    leases = frozenset(int.from_bytes(key) for key, _ in boltdb.iter_records(plain, b"lease"))
    found = find_left(others(), leases)
    return found if found != KubernetesLeft() else None, events


def _content(plain: Path, uids: set[str], cluster: str) -> ClusterContent:
    records = {}
    if not uids - {""}:
        with boltdb.open_versions(plain, in_place=False) as versions:
            records = versions.some_records(MOST_RECORDS)
    return ClusterContent.of(uids, records, cluster=cluster)


def read_users(plain: Path) -> tuple[StoredUser, ...] | None:
    """Return the users of an intact database; None where it asks nobody for a login."""
    if (b"authEnabled", b"\x01") not in boltdb.iter_records(plain, b"auth"):
        return None
    return tuple(read_user(value, offset) for _, value, offset in boltdb.placed_records(plain, b"authUsers"))


def _try_login(plain: Path, login: EtcdLogin | None) -> KnownUsers | None:
    """Return the users, and how the configured login does on them; None where the database asks for none.

    A password that cannot be read is not tried. Raises SnapshotDamaged, FileUnreadable.
    """
    users = read_users(plain)
    if users is None:
        return None
    if login is not None and login.in_use.user:
        with suppress(ConfigError):
            return known_users(users, login=login.in_use.user, result=judge_login(users, login))
    return known_users(users)


def judge_login(users: tuple[StoredUser, ...], login: EtcdLogin) -> LoginResult:
    """Return how the configured login does on these users. Raises ConfigError where its password cannot be read."""
    user = find_user(users, login.in_use.user)
    if user is None:
        return LoginResult.NO_USER
    if not user.password:
        return LoginResult.NO_PASSWORD
    return LoginResult.FITS if login.fits(user.password) else LoginResult.CHANGED


def find_user(users: tuple[StoredUser, ...], name: str) -> StoredUser | None:
    """Return the user of that name."""
    return next((user for user in users if user.name == name), None)


@dataclass(frozen=True, slots=True)
class KeyFiles:
    """Where key files come from, and what reads them. `named`: one that is not stored with the snapshots."""

    read: ReadKeys
    named: CompanionSource | None = None


@dataclass(frozen=True, slots=True)
class _Sealed:
    """An encrypted value. `needs`: provider and name of its key."""

    key: bytes
    value: bytes
    needs: str


def try_key_files(
    plain: Path, files: Sequence[CompanionFile], *, key_files: KeyFiles, context: Context, is_quick: bool = False
) -> tuple[KeyFileTrial, ...]:
    """Return how many values each key file opens; nothing where there is no such file, or nothing that one could open.

    `files` are a snapshot's companions. `is_quick`: only the newest keys of etcd are looked through. Raises Cancelled.
    """
    try:
        named = GatheredFiles()
        if key_files.named is not None:
            named = key_files.named.gather(limits=CompanionLimits(), cancellation=context.cancellation)
        in_use = names_in_use(files) | {file.name for file in named.files}
        by_name = {file.name: file for file in (*files, *named.files)}
        meant = [file for file in by_name.values() if file.name in in_use or is_key_file(file)]
        sealed = _newest_sealed(plain, context, is_quick=is_quick) if meant or named.missing else ()
        if not sealed:
            return ()
        unread = (
            KeyFileTrial(
                name=each.name,
                tried=len(sealed),
                opened=0,
                problem=f"cannot read the file: {each.reason}",
                is_in_use=True,
            )
            for each in named.missing
        )
        return (*(_tried(file, sealed, key_files.read, is_in_use=file.name in in_use) for file in meant), *unread)
    except Cancelled:
        raise
    except Exception as error:  # noqa: BLE001 - see above
        code = error.code if isinstance(error, EtcdDrError) else type(error).__name__
        context.events.emit("key_files.not_tried", level="warning", error_code=code, reason=str(error)[:200])
        return ()


def try_stored_key_files(plain: Path, manifest: Manifest, *, ports: KeyFileDependencies) -> tuple[KeyFileTrial, ...]:
    """Return the same for a stored snapshot, whose plain file is at hand. Where its companions cannot be opened, what
    was found when it was taken. Raises Cancelled."""
    files: Sequence[CompanionFile] = ()
    if ports.key_files is None:
        return manifest.key_files
    if manifest.companions is not None:
        try:
            files = read_companions(ports.archive, manifest.snapshot_id, manifest.companions, decoder=ports.decoder)
        except Cancelled:
            raise
        except EtcdDrError:  # a verification says what is wrong with them
            return manifest.key_files
    return try_key_files(plain, files, key_files=ports.key_files, context=ports.context) or manifest.key_files


def _newest_sealed(plain: Path, context: Context, *, is_quick: bool) -> Sequence[_Sealed]:
    """Return the newest values of each kind and key that a file could open."""
    found: list[_Sealed] = []
    seen: Counter[tuple[bytes, str]] = Counter()
    enough: dict[bytes, tuple[bytes, ...]] = {}
    with boltdb.open_versions(plain, in_place=False) as versions:
        everything = boltdb.living_records(plain, scratch=plain.parent, stop=context.raise_if_cancelled)
        for number, (key, record) in enumerate(versions.live() if is_quick else everything):
            if number % _STOP_EVERY == 0:
                context.raise_if_cancelled()
                if is_quick and number >= (_QUICK_LOOK if found else _QUICK_LOOK_FOR_ANY):
                    break
            # To parse each value would take most of the time.
            head = bytes(record[: len(key) + _HEAD_BYTES])
            kind = b"/".join(key.split(b"/", 3)[:3])
            begin = head.find(b"k8s:enc:")
            if begin < 0 or head.startswith(enough.get(kind, ()), begin):
                continue
            value = KeyVersion.parse(record).value or b""
            read = read_object(key, value) if value.startswith(SEALED) else None
            if read is None:
                continue
            seen[kind, read.encrypted] += 1
            if seen[kind, read.encrypted] <= _VALUES_OF_EACH_KEY:
                found.append(_Sealed(key, value, read.encrypted))
            if seen[kind, read.encrypted] == _VALUES_OF_EACH_KEY:
                prefix = f"k8s:enc:{read.encrypted.replace(' ', ':v1:', 1)}:".encode()
                enough[kind] = (*enough.get(kind, ()), prefix)
    return found


def _tried(file: CompanionFile, sealed: Sequence[_Sealed], read: ReadKeys, *, is_in_use: bool) -> KeyFileTrial:
    try:
        keys = read(file.body, file.name)
    except ConfigError as error:
        closed = sealed
        problem = error.message
    else:
        closed = [each for each in sealed if keys.open(each.key, each.value) == each.value]
        problem = _problem(closed, keys)
    return KeyFileTrial(
        name=file.name, tried=len(sealed), opened=len(sealed) - len(closed), problem=problem, is_in_use=is_in_use
    )


def _problem(closed: Sequence[_Sealed], keys: ValueKeys) -> str:
    names = {each.needs: keys.has_name_of(each.value) for each in closed}
    missing = [name for name, is_there in names.items() if not is_there]
    other = [name for name, is_there in names.items() if is_there]
    told = [f"missing key {', '.join(missing[:3])}"] if missing else []
    if other:
        told.append(f"wrong value for key {', '.join(other[:3])}")
    return " and ".join(told)
