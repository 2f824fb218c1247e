"""Tests whether a store enforces create-only writes, and allows reads and deletions."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from etcd_dr.errors import ObjectExists, ObjectLocked, ObjectMissing, StoreDenied, StoreError
from etcd_dr.ports.context import TokenSource
from etcd_dr.ports.object_store import StoreGuarantees

DELETE_CHECK_NAME = ".etcd-dr-delete-check"
"""The name that `check_deletable` deletes. It is not a valid key, so it never refers to stored data."""


def probe_key(prefix: str, tokens: TokenSource) -> str:
    """Return a unique key that listings omit. It is under `prefix`, because a policy may deny all other prefixes."""
    return _probe_folder(prefix) + tokens.token()


def _probe_folder(prefix: str) -> str:
    return f"{prefix.removesuffix('/')}/.etcd-dr-probe/".lstrip("/")


def probe_read_back(
    prefix: str, *, create: Callable[[str], object], read: Callable[[str], object], delete: Callable[[str], object]
) -> None:
    """Create an object, read it and delete it. Raises StoreError if it cannot be read.

    The key is fixed, so that repeated checks leave only one object if the credentials cannot delete it.
    """
    key = f"{_probe_folder(prefix)}read-check"
    with suppress(ObjectExists, ObjectLocked, StoreDenied):  # The object may remain from an earlier check.
        create(key)
    try:
        with suppress(ObjectMissing):  # A concurrent check has deleted it.
            read(key)
    finally:
        with suppress(StoreError):
            delete(key)


def probe_guarantees(
    key: str,
    *,
    create: Callable[[str], object],
    delete: Callable[[str], object],
    describe_locking: Callable[[], tuple[bool, str]],
) -> StoreGuarantees:
    """Create the object `key` twice, delete it, and return the store's capabilities.

    `create` must send a create-only write. A denied write is reported as read-only access, so the caller must first
    check that the credentials are valid. `describe_locking` returns whether new objects are locked, and the reason. It
    is called before the object is deleted.
    """
    try:
        create(key)
        is_enforced = _is_rejected(create, key)
    except (ObjectExists, ObjectLocked):
        # The key is unique, so a conflict on the first write must come from a retry after a lost response.
        is_enforced = True
    except StoreDenied:
        detail = "conditional writes were not tested because these credentials are not allowed to write the test object"
        object_lock, lock_detail = describe_locking()
        return StoreGuarantees(
            put_if_absent=False, object_lock=object_lock, detail=f"{detail}; {lock_detail}", can_write=False
        )
    if is_enforced:
        detail = "conditional writes are supported (a second write to the same key was rejected)"
    else:
        detail = "the store ignores conditional writes, so concurrent writers can overwrite each other's objects"
    object_lock, lock_detail = describe_locking()
    can_delete = True
    try:
        delete(key)
    except StoreError as error:
        can_delete = not isinstance(error, StoreDenied)
    return StoreGuarantees(
        put_if_absent=is_enforced, object_lock=object_lock, detail=f"{detail}; {lock_detail}", can_delete=can_delete
    )


def _is_rejected(create: Callable[[str], object], existing_key: str) -> bool:
    try:
        create(existing_key)
    except (ObjectExists, ObjectLocked, StoreDenied):  # Credentials may allow creating objects but not replacing them.
        return True
    return False
