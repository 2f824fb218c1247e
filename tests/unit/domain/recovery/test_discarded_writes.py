"""The summary of the writes that a point-in-time restore discards."""

from __future__ import annotations

import pytest

from etcd_dr.domain.changes.payload import ChangeEvent
from etcd_dr.domain.protobuf import encode_field
from etcd_dr.domain.recovery.discarded_writes import DiscardedWrites, DiscardedWritesCollector
from fakes.catalog import utc_time

RESTORE_REVISION = 1000
SINCE = utc_time("2026-08-20 11:00")
UNTIL = utc_time("2026-08-20 12:00")
POD = "/registry/pods/shop/web"


def update(key: str, revision: int, *, create_revision: int = RESTORE_REVISION) -> ChangeEvent:
    key_value = encode_field(1, key) + encode_field(2, create_revision) + encode_field(3, revision)
    return ChangeEvent(revision, sub=0, record=key_value, is_deletion=False)


def create(key: str, revision: int) -> ChangeEvent:
    return update(key, revision, create_revision=revision)


def delete(key: str, revision: int) -> ChangeEvent:
    return ChangeEvent(revision, sub=0, record=encode_field(1, key), is_deletion=True)


def summarize(*changes: ChangeEvent, notes: tuple[str, ...] = ()) -> DiscardedWrites:
    collector = DiscardedWritesCollector(RESTORE_REVISION)
    collector.add(changes)
    return collector.summarize(since=SINCE, until=UNTIL, notes=notes)


@pytest.mark.parametrize(
    ("changes", "effect"),
    [
        ([create(POD, 1001)], "deleted"),
        ([update(POD, 1001)], "reverted"),
        ([delete(POD, 1001)], "recreated"),
        ([delete(POD, 1001), create(POD, 1002)], "reverted"),
    ],
)
def test_object_is_listed_once_with_the_net_effect_of_the_restore(changes: list[ChangeEvent], effect: str) -> None:
    assert list(summarize(*changes).lines) == [f"pods in shop: 1 will be {effect} (web)"]


def test_object_that_was_created_and_then_deleted_is_not_listed() -> None:
    assert list(summarize(create(POD, 1001), delete(POD, 1002)).lines) == ["no known changes"]


def test_change_at_the_restore_point_is_not_discarded() -> None:
    assert summarize(create(POD, RESTORE_REVISION)).kinds == ()


def test_summary_reports_the_period_and_the_number_of_revisions() -> None:
    summary = summarize(update(POD, 1001), update(POD, 1002))

    assert (summary.since, summary.until, summary.revisions) == (SINCE, UNTIL, 2)


def test_note_replaces_the_statement_that_no_changes_are_known() -> None:
    assert list(summarize(notes=("a segment is damaged",)).lines) == ["a segment is damaged"]


@pytest.mark.parametrize(
    ("key", "heading", "name"),
    [
        ("/registry/minions/cp1", "nodes", "cp1"),
        ("/registry/example.com/events/shop/sale", "events.example.com in shop", "sale"),
        ("/registry/pods/events/web", "pods in events", "web"),
        ("feature-flag", "other keys", "feature-flag"),
    ],
)
def test_key_is_listed_by_resource_type_and_namespace(key: str, heading: str, name: str) -> None:
    assert list(summarize(update(key, 1001)).lines) == [f"{heading}: 1 will be reverted ({name})"]


def test_events_and_leases_are_counted_but_not_listed() -> None:
    summary = summarize(
        create("/registry/events/shop/web.1", 1001),
        update("/registry/leases/kube-node-lease/cp1", 1002),
        update("/registry/masterleases/10.0.0.1", 1003),
    )

    assert list(summary.lines) == ["3 changes to Events and Leases"]


def test_only_the_three_most_recently_changed_names_are_listed() -> None:
    summary = summarize(*(create(f"{POD}-{number}", 1001 + number) for number in range(4)))

    assert list(summary.lines) == ["pods in shop: 4 will be deleted (web-3, web-2, web-1, ...)"]


def test_resource_type_with_the_most_affected_objects_comes_first() -> None:
    summary = summarize(
        create("/registry/secrets/shop/new", 1001),
        update("/registry/secrets/shop/changed", 1002),
        delete("/registry/secrets/shop/old", 1003),
        update(POD, 1004),
    )

    assert [(row.kind, row.total) for row in summary.kinds] == [("secrets", 3), ("pods", 1)]


def test_rows_after_the_first_fifty_are_only_counted() -> None:
    summary = summarize(*(create(f"/registry/type{number}/shop/web", 1001 + number) for number in range(52)))

    assert (len(summary.kinds), summary.more_kinds) == (50, 2)
    assert list(summary.lines)[-1].startswith("and 2 more resource types")
