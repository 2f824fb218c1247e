"""Tests how a search groups deletions, and how it handles compaction and unreadable sources."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, nullcontext
from typing import NoReturn
from unittest.mock import Mock

import pytest

from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.scratch import MemoryScratch
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.keys.history import merge_deletions
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.domain.keys.timeline import HistoryPeriod, ObservedChange
from etcd_dr.errors import AccessDenied, KeyNotFound, SnapshotNotFound, StoreUnreachable
from etcd_dr.workflows.history.cluster import ClusterHistory
from etcd_dr.workflows.history.reversal import reverse_changes
from etcd_dr.workflows.history.sources import ClusterSource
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
    history = ClusterHistory(
        open_primary=lambda: nullcontext(ClusterSource.of(etcd, APP, now=SystemClock().now())),
        open_store=None,
        warn=warnings.append,
    )
    with ExitStack() as stack:
        yield RangeSearch(APP, history, stack, MemoryScratch(limit_bytes=1 << 20), context=Mock())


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
    search.sources.open_store = Mock()

    assert len(search.before_deletion().keys) == 3
    search.sources.open_store.assert_not_called()


def test_an_unreadable_store_is_not_reported_as_an_empty_result(etcd: FakeKeyClient, search: RangeSearch) -> None:
    etcd.compact(etcd.delete_prefix(b"/app/"))
    search.sources.open_store = unreachable_store

    with pytest.raises(StoreUnreachable):
        search.deleted()
    with pytest.raises(StoreUnreachable):
        search.before_deletion()


def test_a_missing_permission_does_not_fall_back_to_the_store(search: RangeSearch) -> None:
    search.sources.open_primary = Mock(side_effect=AccessDenied("permission denied"))
    search.sources.open_store = Mock()

    with pytest.raises(AccessDenied):
        search.before_deletion()
    with pytest.raises(AccessDenied):
        search.at_revision(2)
    search.sources.open_store.assert_not_called()


@pytest.mark.parametrize("batch_sizes", [(2, 3), (128, 128, 44), (128, 128, 1)])
def test_consecutive_batches_are_one_deletion_without_the_single_key_before_them(
    etcd: FakeKeyClient, search: RangeSearch, batch_sizes: tuple[int, ...]
) -> None:
    for batch, size in enumerate(batch_sizes):
        for number in range(size):
            etcd.put(b"/app/%d/%d" % (batch, number), b"1")
    deliberate = etcd.delete(b"/app/a")
    for batch in range(len(batch_sizes)):
        etcd.delete_prefix(b"/app/%d/" % batch)
        etcd.put(b"/app/c", b"updated meanwhile")

    past = search.before_deletion()

    assert (past.revision, past.deletion.key_count) == (deliberate, sum(batch_sizes))


def test_deletions_are_merged_only_if_one_state_has_their_last_values(etcd: FakeKeyClient, search: RangeSearch) -> None:
    first = etcd.delete(b"/app/a")
    etcd.put(b"/app/created", b"1")
    updated = etcd.put(b"/app/c", b"2")
    etcd.delete(b"/app/b")
    etcd.put(b"/app/new", b"1")
    etcd.delete(b"/app/c")

    merged = merge_deletions(search.deleted().deletions)

    assert [(deletion.revision_before, deletion.missing_count) for deletion in merged] == [(updated, 2), (first - 1, 1)]


def test_a_deletion_counts_as_missing_again_after_an_undo(etcd: FakeKeyClient, search: RangeSearch) -> None:
    deleted = etcd.delete(b"/app/a")
    etcd.put(b"/app/a", b"1")
    undone = etcd.delete(b"/app/a")

    deletion = search.before_deletion([range(undone, undone + 1)]).deletion

    assert (deletion.first_revision, deletion.missing_count) == (deleted, 1)


def test_a_period_keeps_only_the_last_deletion_of_each_key() -> None:
    versions = (KeyVersion(b"/app/a", revision, None if revision % 2 else b"1") for revision in range(2, 100))

    period = HistoryPeriod.replay({}, map(ObservedChange.of, versions), after=1, until=99)

    assert [request.revision for request in period.requests] == [99]


def test_reversal_preserves_changes_across_batches() -> None:
    at = SystemClock().now()
    changes = [
        ObservedChange(KeyVersion(b"/app/\xff", revision, value, 2, 3, -4), 5, at if value else None)
        for revision, value in enumerate([None, b"", b"value"] * 700)
    ]

    assert list(reverse_changes(iter(changes), MemoryScratch(limit_bytes=1 << 20))) == changes[::-1]
