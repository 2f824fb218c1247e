"""The contract for archived, hidden, locked, denied and expiring objects, which every store type must meet.

A store handles each state, or reports that it cannot tell. A new store type fails the first test until it has an
administrator for each state, or the state is listed as impossible.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from datetime import timedelta

import pytest

from contract.store_admins import ADMINS, LOCKED_UNTIL, STATE_METHODS, StoreAdmin, on_stores_with
from etcd_dr.config.cluster import ChangeLogSection, RetentionSection
from etcd_dr.config.stores.section import StoreSection
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.retention.lifecycle import EXPIRES, UNKNOWN
from etcd_dr.domain.snapshots.archived import ARCHIVED
from etcd_dr.errors import ObjectLocked, StoreDenied, StoreError
from etcd_dr.ports.object_store import BucketStore, ObjectStore
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.snapshots.access import find_read_failure
from etcd_dr.workflows.snapshots.hidden import check_version_listing
from etcd_dr.workflows.snapshots.lifecycle import check_lifecycle
from real.store_settings import PART_BYTES, system_context, upload

LAYOUT = ClusterLayout("", "prod")
KEY = f"{LAYOUT.snapshots}1/data"
LARGE_BODY = random.Random(1).randbytes(PART_BYTES + 1)
NOT_BUCKETS = ("fake", "directory")
IMPOSSIBLE_STATES = {"directory": {"archived", "hidden", "locked", "expiring"}}
ONLINE_ARCHIVES = ("gcs",)
UNREADABLE_LIFECYCLE_RULES = ("azure",)


@pytest.fixture
def admin(request: pytest.FixtureRequest) -> StoreAdmin:
    return request.param(request)


def read_all(store: ObjectStore) -> bytes:
    with store.read(KEY) as chunks:
        return b"".join(chunks)


def lifecycle_codes(store: ObjectStore) -> list[str]:
    archive = Archive(store, LAYOUT, system_context())
    problems = check_lifecycle(archive, RetentionSection(keep_daily=30).policy, ChangeLogSection(), interval=None)
    assert all(problem.next_step for problem in problems)
    return [problem.code for problem in problems]


@pytest.mark.parametrize("kind", StoreSection.kinds())
@pytest.mark.parametrize("state", STATE_METHODS)
def test_every_store_type_is_tested_in_every_possible_state(kind: str, state: str) -> None:
    is_tested = any(admin.kind == kind and hasattr(admin, STATE_METHODS[state]) for admin in ADMINS)

    assert is_tested != (state in IMPOSSIBLE_STATES.get(kind, ()))


@on_stores_with("start")
def test_ordinary_object_has_no_special_state(admin: StoreAdmin) -> None:
    store = admin.store
    store.put(KEY, b"x", if_absent=True)

    store.check_deletable(LAYOUT.snapshots)

    assert [(entry.key, entry.archived) for entry in store.list("", on_omitted=pytest.fail)] == [(KEY, None)]
    assert store.head(KEY).archived is None
    assert store.head(KEY).locked_until is None
    assert store.guarantees().can_delete
    if admin.kind not in NOT_BUCKETS:
        assert isinstance(store, BucketStore)
        assert list(store.list_hidden("")) == []


@on_stores_with("archive")
def test_archived_object_is_readable_or_reported_until_it_is_rehydrated(admin: StoreAdmin) -> None:
    store = admin.store
    store.put(KEY, b"x", if_absent=True)

    admin.archive(KEY)

    state = store.head(KEY).archived
    archive = Archive(store, LAYOUT, system_context())
    assert [entry.archived for entry in store.list("")] == [state]
    if admin.kind not in ONLINE_ARCHIVES:
        with pytest.raises(StoreError) as raised:
            read_all(store)
        assert raised.value.code == StoreError.code
        assert raised.value.next_step == state.next_step
        assert KEY in state.next_step
        assert find_read_failure(archive, KEY).code == ARCHIVED
        admin.rehydrate(KEY)
    assert find_read_failure(archive, KEY) is None
    assert store.head(KEY).archived is None
    assert read_all(store) == b"x"


def check_undeletes_the_newest_version(admin: StoreAdmin) -> None:
    store = admin.store
    store.put(KEY, b"old", if_absent=True)
    store.put(KEY, LARGE_BODY, if_absent=False)
    admin.delete_by_name(KEY)
    assert list(store.list("")) == []
    assert store.is_versioned() is not False
    assert list(store.list_versioned_folders(LAYOUT.snapshots)) == ["1"]
    [hidden] = store.list_hidden("")
    assert (hidden.key, hidden.size_bytes) == (KEY, len(LARGE_BODY))

    store.undelete(hidden)
    store.undelete(hidden)

    assert read_all(store) == LARGE_BODY
    assert list(store.list_hidden("")) == []


def check_undelete_keeps_a_newer_object(admin: StoreAdmin) -> None:
    store = admin.store
    store.put(KEY, b"old", if_absent=True)
    admin.delete_by_name(KEY)
    [hidden] = store.list_hidden("")
    store.put(KEY, b"new", if_absent=True)

    store.undelete(hidden)

    assert read_all(store) == b"new"


UNDELETE_CHECKS = [check_undeletes_the_newest_version, check_undelete_keeps_a_newer_object]


@on_stores_with("keep_deleted_objects")
@pytest.mark.parametrize("check", UNDELETE_CHECKS)
def test_previous_version(admin: StoreAdmin, check: Callable[[StoreAdmin], None]) -> None:
    admin.keep_deleted_objects()

    check(admin)


@on_stores_with("enable_soft_delete")
@pytest.mark.parametrize("check", UNDELETE_CHECKS)
def test_soft_deleted_object(admin: StoreAdmin, check: Callable[[StoreAdmin], None]) -> None:
    admin.enable_soft_delete()

    check(admin)


@on_stores_with("keep_deleted_objects")
def test_previous_version_is_readable(admin: StoreAdmin) -> None:
    admin.keep_deleted_objects()
    admin.store.put(KEY, b"x", if_absent=True)
    admin.delete_by_name(KEY)

    [hidden] = admin.store.list_hidden("")

    assert admin.store.get_hidden(hidden, limit_bytes=1) == b"x"


@on_stores_with("enable_soft_delete")
def test_soft_deleted_previous_version_is_unreadable_until_it_is_undeleted(admin: StoreAdmin) -> None:
    admin.keep_deleted_objects()
    admin.enable_soft_delete()
    admin.store.put(KEY, b"x", if_absent=True)
    admin.delete_by_name(KEY)
    admin.cloud.delete_version(admin.cloud.versions[0])
    [hidden] = admin.store.list_hidden("")
    with pytest.raises(StoreError, match="soft-deleted"):
        admin.store.get_hidden(hidden, limit_bytes=1)

    admin.store.undelete(hidden)

    assert read_all(admin.store) == b"x"


@on_stores_with("lock")
def test_locked_object_is_reported_and_kept(admin: StoreAdmin) -> None:
    admin.store.put(KEY, b"x", if_absent=True)
    admin.lock(KEY)

    with pytest.raises(ObjectLocked) as raised:
        admin.store.delete(KEY)

    assert raised.value.until == admin.store.head(KEY).locked_until == LOCKED_UNTIL


@on_stores_with("lock", except_kinds=NOT_BUCKETS)
@pytest.mark.parametrize(
    "settings", [{"object_lock_mode": "COMPLIANCE", "object_lock_for": "30d"}, {"object_lock_legal_hold": True}]
)
def test_lock_settings_apply_to_every_kind_of_write(admin: StoreAdmin, settings: dict[str, object]) -> None:
    admin.enable_locks()
    store = admin.open(**settings)

    entries = [
        store.put("created", b"x", if_absent=True),
        store.put("replaced", b"x", if_absent=False),
        upload(store, "small", b"x"),
        upload(store, "large", LARGE_BODY),
    ]

    assert store.guarantees().object_lock
    for entry in entries:
        with pytest.raises(ObjectLocked) as raised:
            store.delete(entry.key)
        if "object_lock_for" in settings:
            assert round((raised.value.until - entry.modified_at) / timedelta(days=1)) == 30


@on_stores_with("deny_reads")
def test_denied_object_does_not_look_missing(admin: StoreAdmin) -> None:
    admin.store.put(KEY, b"x", if_absent=True)

    admin.deny_reads()

    with pytest.raises(StoreDenied):
        admin.store.head(KEY)
    with pytest.raises(StoreDenied):
        read_all(admin.store)
    with pytest.raises(StoreDenied):
        list(admin.store.list(""))


@on_stores_with("deny_reads", except_kinds=NOT_BUCKETS)
def test_denied_checks_are_reported_as_unknown(admin: StoreAdmin) -> None:
    admin.deny_reads()

    assert check_version_listing(Archive(admin.store, LAYOUT, system_context())).error_code == StoreDenied.code
    assert lifecycle_codes(admin.store) == [UNKNOWN]


@on_stores_with("deny_reads")
def test_denied_deletion_is_predicted(admin: StoreAdmin) -> None:
    admin.store.put(KEY, b"x", if_absent=True)

    admin.deny_deletions()

    with pytest.raises(StoreDenied):
        admin.store.check_deletable(LAYOUT.snapshots)
    with pytest.raises(StoreDenied):
        admin.store.delete(KEY)


@on_stores_with("expire")
@pytest.mark.parametrize(("prefix", "days", "codes"), [("v1/", 7, [EXPIRES]), ("v1/", 31, []), ("logs/", 7, [])])
def test_early_expiration_is_reported_or_unknown(admin: StoreAdmin, prefix: str, days: int, codes: list[str]) -> None:
    admin.expire(prefix, days)

    assert lifecycle_codes(admin.store) == ([UNKNOWN] if admin.kind in UNREADABLE_LIFECYCLE_RULES else codes)
