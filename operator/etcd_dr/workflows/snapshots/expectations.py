"""Determines the environment that a snapshot needs after a restore, such as the etcd credentials.

The inspection runs when a snapshot is taken, verified or drilled. It does not affect the snapshot's validity, so
failures are only logged.

The configured login is tested against the snapshot's users. If the password has changed, a recovery updates it in the
downloaded copy before the restore. HashKV covers only the keys, so the update does not change the expected hash.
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
"""The number of etcd keys after which a quick scan stops if it has found no encrypted value."""
_STOP_EVERY = 1000
_HEAD_BYTES = 256
"""Enough bytes to cover a record's header fields and the name of the value's encryption key."""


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
    """Return the environment that an intact database expects, merged with the previously `known` expectations.

    `cluster` is the cluster's name in the store. If `login` is None, no credentials are tested. Cancelled is the only
    error that propagates.
    """
    uids: set[str] = set()
    inventory, events = _unless_it_fails(lambda: _left(plain, uids, context), context) or (None, None)
    expectations = Expectations(
        users=_unless_it_fails(lambda: _try_login(plain, login), context),
        left=inventory,
        events=events,
        content=_unless_it_fails(lambda: _content(plain, uids, cluster), context),
    )
    return expectations if known is None else known.with_news(expectations)


def _unless_it_fails(inspect: Callable[[], T], context: Context) -> T | None:
    try:
        return inspect()
    except Cancelled:
        raise
    except Exception as error:  # noqa: BLE001 - an inspection failure must not fail the snapshot
        code = error.code if isinstance(error, EtcdDrError) else type(error).__name__
        context.events.emit("snapshot.not_looked_into", level="warning", error_code=code)
        return None


def _left(plain: Path, uids: set[str], context: Context) -> tuple[KubernetesLeft | None, int]:
    """Return an inventory of objects that may be stale after a restore, and the number of Kubernetes Events.

    The UID of each `kube-system` namespace is added to `uids`, which avoids a second pass over the database.
    """
    events = 0

    def inventory_records() -> Iterator[tuple[bytes, memoryview]]:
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
    inventory = find_left(inventory_records(), leases)
    return inventory if inventory != KubernetesLeft() else None, events


def _content(plain: Path, uids: set[str], cluster: str) -> ClusterContent:
    records = {}
    if not uids - {""}:
        with boltdb.open_versions(plain, in_place=False) as versions:
            records = versions.some_records(MOST_RECORDS)
    return ClusterContent.of(uids, records, cluster=cluster)


def read_users(plain: Path) -> tuple[StoredUser, ...] | None:
    """Return the etcd users in an intact database, or None if authentication is disabled."""
    if (b"authEnabled", b"\x01") not in boltdb.iter_records(plain, b"auth"):
        return None
    return tuple(read_user(value, offset) for _, value, offset in boltdb.placed_records(plain, b"authUsers"))


def _try_login(plain: Path, login: EtcdLogin | None) -> KnownUsers | None:
    """Return the database's users and the result of testing `login`, or None if authentication is disabled.

    The login is not tested if its password cannot be read. Raises SnapshotDamaged or FileUnreadable if the database
    cannot be read.
    """
    users = read_users(plain)
    if users is None:
        return None
    if login is not None and login.in_use.user:
        with suppress(ConfigError):
            return known_users(users, login=login.in_use.user, result=judge_login(users, login))
    return known_users(users)


def judge_login(users: tuple[StoredUser, ...], login: EtcdLogin) -> LoginResult:
    """Test the configured login against `users`. Raises ConfigError if the password cannot be read."""
    user = find_user(users, login.in_use.user)
    if user is None:
        return LoginResult.NO_USER
    if not user.password:
        return LoginResult.NO_PASSWORD
    return LoginResult.FITS if login.fits(user.password) else LoginResult.CHANGED


def find_user(users: tuple[StoredUser, ...], name: str) -> StoredUser | None:
    return next((user for user in users if user.name == name), None)


@dataclass(frozen=True, slots=True)
class KeyFiles:
    """A parser for EncryptionConfiguration files, and an optional local file that is not stored with the snapshots."""

    read: ReadKeys
    named: CompanionSource | None = None


@dataclass(frozen=True, slots=True)
class _Sealed:
    """An encrypted etcd value. `encryption_key` contains the provider and the name of the key that decrypts it."""

    key: bytes
    value: bytes
    needs: str


def try_key_files(
    plain: Path, files: Sequence[CompanionFile], *, key_files: KeyFiles, context: Context, is_quick: bool = False
) -> tuple[KeyFileTrial, ...]:
    """Test each EncryptionConfiguration file against a sample of the database's encrypted values.

    The sample covers each resource kind and encryption key, because older objects may still need a key that was removed
    too early. The result is empty if there are no such files or values.

    `files` are the snapshot's companion files. `is_quick` limits the scan to the newest etcd keys, which takes less
    than 0.1 seconds. Errors other than Cancelled are only logged.
    """
    try:
        configured = GatheredFiles()
        if key_files.named is not None:
            configured = key_files.named.gather(limits=CompanionLimits(), cancellation=context.cancellation)
        in_use = names_in_use(files) | {file.name for file in configured.files}
        by_name = {file.name: file for file in (*files, *configured.files)}
        candidates = [file for file in by_name.values() if file.name in in_use or is_key_file(file)]
        samples = _newest_sealed(plain, context, is_quick=is_quick) if candidates or configured.missing else ()
        if not samples:
            return ()
        unreadable = (
            KeyFileTrial(
                name=file.name,
                tried=len(samples),
                opened=0,
                problem=f"cannot read the file: {file.reason}",
                is_in_use=True,
            )
            for file in configured.missing
        )
        return (
            *(_tried(file, samples, key_files.read, is_in_use=file.name in in_use) for file in candidates),
            *unreadable,
        )
    except Cancelled:
        raise
    except Exception as error:  # noqa: BLE001 - a failure of this test must not fail the snapshot
        code = error.code if isinstance(error, EtcdDrError) else type(error).__name__
        context.events.emit("key_files.not_tried", level="warning", error_code=code, reason=str(error)[:200])
        return ()


def try_stored_key_files(plain: Path, manifest: Manifest, *, ports: KeyFileDependencies) -> tuple[KeyFileTrial, ...]:
    """Run `try_key_files` on a local copy of a stored snapshot.

    If the snapshot's companion files cannot be read, the results recorded in the manifest are returned instead.
    """
    files: Sequence[CompanionFile] = ()
    if ports.key_files is None:
        return manifest.key_files
    if manifest.companions is not None:
        try:
            files = read_companions(ports.archive, manifest.snapshot_id, manifest.companions, decoder=ports.decoder)
        except Cancelled:
            raise
        except EtcdDrError:  # `verify_snapshot` reports problems with the companion files
            return manifest.key_files
    return try_key_files(plain, files, key_files=ports.key_files, context=ports.context) or manifest.key_files


def _newest_sealed(plain: Path, context: Context, *, is_quick: bool) -> Sequence[_Sealed]:
    """Return the newest encrypted values for each combination of resource kind and encryption key."""
    samples: list[_Sealed] = []
    counts: Counter[tuple[bytes, str]] = Counter()
    sampled_prefixes: dict[bytes, tuple[bytes, ...]] = {}
    with boltdb.open_versions(plain, in_place=False) as versions:
        all_records = boltdb.living_records(plain, scratch=plain.parent, stop=context.raise_if_cancelled)
        for number, (key, record) in enumerate(versions.live() if is_quick else all_records):
            if number % _STOP_EVERY == 0:
                context.raise_if_cancelled()
                if is_quick and number >= (_QUICK_LOOK if samples else _QUICK_LOOK_FOR_ANY):
                    break
            # Check only the start of the record, because parsing every value would dominate the run time.
            head = bytes(record[: len(key) + _HEAD_BYTES])
            kind = b"/".join(key.split(b"/", 3)[:3])
            start = head.find(b"k8s:enc:")
            if start < 0 or head.startswith(sampled_prefixes.get(kind, ()), start):
                continue
            value = KeyVersion.parse(record).value or b""
            stored_object = read_object(key, value) if value.startswith(SEALED) else None
            if stored_object is None:
                continue
            counts[kind, stored_object.encrypted] += 1
            if counts[kind, stored_object.encrypted] <= _VALUES_OF_EACH_KEY:
                samples.append(_Sealed(key, value, stored_object.encrypted))
            if counts[kind, stored_object.encrypted] == _VALUES_OF_EACH_KEY:
                prefix = f"k8s:enc:{stored_object.encrypted.replace(' ', ':v1:', 1)}:".encode()
                sampled_prefixes[kind] = (*sampled_prefixes.get(kind, ()), prefix)
    return samples


def _tried(file: CompanionFile, samples: Sequence[_Sealed], read: ReadKeys, *, is_in_use: bool) -> KeyFileTrial:
    try:
        keys = read(file.body, file.name)
    except ConfigError as error:
        undecrypted = samples
        problem = error.message
    else:
        undecrypted = [sample for sample in samples if keys.open(sample.key, sample.value) == sample.value]
        problem = _problem(undecrypted, keys)
    return KeyFileTrial(
        name=file.name, tried=len(samples), opened=len(samples) - len(undecrypted), problem=problem, is_in_use=is_in_use
    )


def _problem(undecrypted: Sequence[_Sealed], keys: ValueKeys) -> str:
    names = {sample.needs: keys.has_name_of(sample.value) for sample in undecrypted}
    missing = [name for name, exists in names.items() if not exists]
    mismatched = [name for name, exists in names.items() if exists]
    problems = [f"missing key {', '.join(missing[:3])}"] if missing else []
    if mismatched:
        problems.append(f"wrong value for key {', '.join(mismatched[:3])}")
    return " and ".join(problems)
