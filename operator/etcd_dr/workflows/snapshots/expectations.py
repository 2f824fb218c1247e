"""Determines the environment required by a restored snapshot, such as the etcd credentials.

The database is inspected whenever a snapshot is taken, verified or tested in a drill. Inspection failures are logged
and do not invalidate the snapshot.

The configured credentials are checked against the etcd users in the snapshot, so that a drill can report a changed
password.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

from etcd_dr import boltdb
from etcd_dr.domain.auth_users import KnownUsers, LoginResult, StoredUser, parse_stored_user, summarize_users
from etcd_dr.domain.cluster_fingerprint import MAX_SAMPLE_RECORDS, ClusterFingerprint
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.nodes.expectations import Expectations
from etcd_dr.domain.object_keys import KUBE_SYSTEM_SUFFIX, is_event
from etcd_dr.domain.objects.components import CONTROL_PLANE_ROLE, NODE_KEYS, VERSION_KEY_PARTS, ClusterComponents
from etcd_dr.domain.objects.stale import STALE_OBJECT_KEY_PARTS, find_stale_objects
from etcd_dr.domain.objects.stored import read_object
from etcd_dr.domain.stale_state import StaleKubernetesState
from etcd_dr.errors import Cancelled, ConfigError, EtcdDrError
from etcd_dr.ports.context import Context
from etcd_dr.ports.etcd import EtcdLogin

T = TypeVar("T")
_EVENTS = b"/events/"


def find_expectations(
    plain: Path, *, cluster: str, login: EtcdLogin | None, context: Context, known: Expectations | None = None
) -> Expectations:
    """Inspect an intact database to determine what a cluster restored from it requires.

    The result is merged with `known`, if given. If `login` is None, no credentials are tested. All errors except
    Cancelled are logged instead of raised.
    """
    uids: set[str] = set()
    components = ClusterComponents()
    inventory, events = _try_or_log(lambda: _scan_objects(plain, uids, components, context), context) or (None, None)
    expectations = Expectations(
        users=_try_or_log(lambda: _try_login(plain, login), context),
        left=inventory,
        events=events,
        content=_try_or_log(lambda: _content(plain, uids, cluster), context),
        kubernetes_versions=components.kubernetes_versions
        if events is not None and (uids or components.prefixes)
        else None,
    )
    if known is not None and known.kubernetes_versions:  # They may include the versions in the nodes' manifests.
        expectations = expectations.replace(kubernetes_versions=known.kubernetes_versions)
    return expectations if known is None else known.merged_with(expectations)


def _try_or_log(inspect: Callable[[], T], context: Context) -> T | None:
    try:
        return inspect()
    except Cancelled:
        raise
    except Exception as error:  # noqa: BLE001 - an inspection failure must not fail the snapshot
        code = error.code if isinstance(error, EtcdDrError) else type(error).__name__
        context.events.emit("snapshot.not_looked_into", level="warning", error_code=code)
        return None


def _scan_objects(
    plain: Path, uids: set[str], components: ClusterComponents, context: Context
) -> tuple[StaleKubernetesState | None, int]:
    """Return an inventory of objects that may be stale after a restore, and the number of Kubernetes Events.

    The UID of each `kube-system` namespace is added to `uids`, and the versions are added to `components`. This avoids
    more passes over the database.
    """
    events = 0

    def inventory_records() -> Iterator[tuple[bytes, memoryview]]:
        nonlocal events
        words = sorted({*STALE_OBJECT_KEY_PARTS, *VERSION_KEY_PARTS, _EVENTS, KUBE_SYSTEM_SUFFIX})
        for key, record in boltdb.records_with(plain, words, scratch=plain.parent, stop=context.raise_if_cancelled):
            if is_event(key):
                events += 1
                continue
            if NODE_KEYS not in key or CONTROL_PLANE_ROLE in bytes(record):  # Decoding every worker would be slow.
                components.add(key, record)
            if any(word in key for word in STALE_OBJECT_KEY_PARTS):
                yield key, record
            elif key.endswith(KUBE_SYSTEM_SUFFIX):
                system = read_object(key, KeyVersion.parse(record).value or b"")
                uids.add(system.uid if system is not None and system.builtin_kind == "Namespace" else "")

    leases = frozenset(int.from_bytes(key) for key, _ in boltdb.iter_records(plain, b"lease"))
    inventory = find_stale_objects(inventory_records(), leases)
    return inventory if inventory != StaleKubernetesState() else None, events


def _content(plain: Path, uids: set[str], cluster: str) -> ClusterFingerprint:
    with boltdb.open_versions(plain, in_place=False) as versions:
        # A UID already identifies the cluster. The records then only have to reveal a fork of its history.
        sample = versions.spread_records if uids - {""} else versions.sample_records
        records = sample(MAX_SAMPLE_RECORDS - 1)
        if records:  # The last write, which may be a deletion, proves that a later snapshot continues this one.
            records |= versions.spread_records(1)
    return ClusterFingerprint.of(uids, records, cluster=cluster)


def read_users(plain: Path) -> tuple[StoredUser, ...] | None:
    """Return the etcd users in an intact database, or None if authentication is disabled."""
    if (b"authEnabled", b"\x01") not in boltdb.iter_records(plain, b"auth"):
        return None
    return tuple(parse_stored_user(value, offset) for _, value, offset in boltdb.placed_records(plain, b"authUsers"))


def _try_login(plain: Path, login: EtcdLogin | None) -> KnownUsers | None:
    """Check the configured credentials against the etcd users in the database, and return a user summary.

    Returns None if authentication is disabled. The check is skipped if the password cannot be read.
    """
    users = read_users(plain)
    if users is None:
        return None
    if login is not None and login.in_use.user:
        with suppress(ConfigError):
            return summarize_users(users, login=login.in_use.user, result=evaluate_login(users, login))
    return summarize_users(users)


def evaluate_login(users: tuple[StoredUser, ...], login: EtcdLogin) -> LoginResult:
    user = find_user(users, login.in_use.user)
    if user is None:
        return LoginResult.NO_USER
    if not user.password_hash:
        return LoginResult.NO_PASSWORD
    return LoginResult.FITS if login.matches_hash(user.password_hash) else LoginResult.CHANGED


def find_user(users: tuple[StoredUser, ...], name: str) -> StoredUser | None:
    return next((user for user in users if user.name == name), None)
