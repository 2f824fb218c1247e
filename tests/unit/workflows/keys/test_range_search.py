"""Tests how a search groups deletions, and how it handles compaction and unreadable sources."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from typing import NoReturn
from unittest.mock import Mock

import pytest

from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.scratch import MemoryScratch
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.errors import AccessDenied, KeyNotFound, SnapshotNotFound, StoreUnreachable
from etcd_dr.workflows.keys.range_sources import ClusterRange
from etcd_dr.workflows.keys.search import RangeSearch
from fakes.key_client import FakeKeyClient

APP = KeyRange(b"/app/")


@pytest.fixture
def etcd() -> FakeKeyClient:
    client = FakeKeyClient()
    for key in (b"/app/a", b"/app/b", b"/app/c"):
        client.put(key, b"1")
    return client


@pytest.fixture
def warnings() -> list[str]:
    return []


@pytest.fixture
def search(etcd: FakeKeyClient, warnings: list[str]) -> Iterator[RangeSearch]:
    with ExitStack() as stack:
        yield RangeSearch(
            APP,
            open_primary=lambda: ClusterRange.of(etcd, APP, now=SystemClock().now()),
            open_store=None,
            stack=stack,
            scratch=MemoryScratch(limit_bytes=1 << 20),
            context=Mock(),
            warn=warnings.append,
        )


def unreachable_store() -> NoReturn:
    raise StoreUnreachable("connection refused")


def test_keys_deleted_one_by_one_are_one_deletion_despite_other_updates(
    etcd: FakeKeyClient, search: RangeSearch
) -> None:
    first = etcd.delete(b"/app/a")
    etcd.put(b"/app/c", b"2")
    etcd.put(b"/app/lock", b"held", lease=7)
    last = etcd.delete(b"/app/b")

    deletion = search.before_deletion().deletion

    assert (deletion.first_revision, deletion.last_revision, deletion.key_count) == (first, last, 2)


@pytest.mark.parametrize("written_key", [b"/app/new", b"/app/b"])
def test_a_new_key_or_a_write_to_a_deleted_key_separates_deletions(
    etcd: FakeKeyClient, search: RangeSearch, written_key: bytes
) -> None:
    etcd.delete(b"/app/a")
    written = etcd.put(written_key, b"2")
    etcd.delete(b"/app/b")

    assert search.before_deletion().revision == written


def test_an_earlier_deletion_is_reported_but_not_included(etcd: FakeKeyClient, search: RangeSearch) -> None:
    earlier = etcd.delete(b"/app/a")
    etcd.delete_prefix(b"/app/")

    past = search.before_deletion()

    assert past.keys.sorted_keys() == [b"/app/b", b"/app/c"]
    assert [other.query.revision for other in past.other_deletions] == [earlier - 1]


def test_recreated_keys_expired_leases_and_ignored_revisions_do_not_change_the_choice(
    etcd: FakeKeyClient, search: RangeSearch
) -> None:
    etcd.delete(b"/app/a")
    deleted = etcd.delete_prefix(b"/app/")
    for key in (b"/app/b", b"/app/c", b"/app/new"):
        etcd.put(key, b"1")
    pruned = etcd.delete(b"/app/new")
    etcd.put(b"/app/lock", b"held", lease=7)
    etcd.delete(b"/app/lock")

    past = search.before_deletion([range(pruned, pruned + 1)])

    assert (past.revision, past.deletion.missing_count) == (deleted - 1, 0)


def test_deleted_lists_each_missing_key_once_with_its_last_value(etcd: FakeKeyClient, search: RangeSearch) -> None:
    etcd.put(b"/app/lock", b"held", lease=7)
    etcd.delete_prefix(b"/app/")
    etcd.put(b"/app/a", b"2")
    etcd.put(b"/app/c", b"2")
    etcd.delete(b"/app/c")

    deleted = search.deleted(with_values=True)

    assert [(key.last_version.key, key.last_version.value) for key in deleted.keys] == [
        (b"/app/c", b"2"),
        (b"/app/b", b"1"),
    ]
    assert deleted.leased_count == 1


def test_warns_if_a_compaction_may_hide_the_start_of_a_deletion(
    etcd: FakeKeyClient, search: RangeSearch, warnings: list[str]
) -> None:
    etcd.compact(etcd.delete(b"/app/a"))
    etcd.delete(b"/app/b")

    search.before_deletion()

    assert "started earlier" in warnings[0]


def test_not_found_names_the_compacted_revisions(etcd: FakeKeyClient, search: RangeSearch) -> None:
    etcd.compact(etcd.delete_prefix(b"/app/"))

    with pytest.raises(KeyNotFound, match="revisions 2 to 5 are unknown"):
        search.before_deletion()


@pytest.mark.parametrize("revision", [0, 2, 5])
def test_an_unavailable_revision_is_not_replaced_by_another(
    etcd: FakeKeyClient, search: RangeSearch, revision: int
) -> None:
    etcd.compact(3)

    with pytest.raises(SnapshotNotFound, match="revisions 3 to 4"):
        search.at_revision(revision)


def test_the_store_is_not_opened_if_etcd_has_the_deletion(etcd: FakeKeyClient, search: RangeSearch) -> None:
    etcd.compact()
    etcd.delete_prefix(b"/app/")
    search.open_store = Mock()

    assert len(search.before_deletion().keys) == 3
    search.open_store.assert_not_called()


def test_an_unreadable_store_is_not_reported_as_an_empty_result(etcd: FakeKeyClient, search: RangeSearch) -> None:
    etcd.compact(etcd.delete_prefix(b"/app/"))
    search.open_store = unreachable_store

    with pytest.raises(StoreUnreachable):
        search.deleted()
    with pytest.raises(StoreUnreachable):
        search.before_deletion()


def test_a_missing_permission_does_not_fall_back_to_the_store(search: RangeSearch) -> None:
    search.open_primary = Mock(side_effect=AccessDenied("permission denied"))
    search.open_store = Mock()

    with pytest.raises(AccessDenied):
        search.before_deletion()
    with pytest.raises(AccessDenied):
        search.at_revision(2)
    search.open_store.assert_not_called()
