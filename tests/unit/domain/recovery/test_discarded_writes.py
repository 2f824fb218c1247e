"""The summary of the writes that a restore discards."""

from __future__ import annotations

import pytest

from etcd_dr.domain.recovery.data_loss.discarded_writes import DiscardedWrites, summarize_discarded_writes
from etcd_dr.domain.workloads.states import ComparedRecords
from fakes.catalog import utc_time

NOW = utc_time("2026-08-20 11:00")
POD = "/registry/pods/shop/web"


def update(key):
    return key.encode(), True, True


def create(key):
    return key.encode(), False, True


def delete(key):
    return key.encode(), True, False


def summarize(*changes, notes=()):
    restored = dict.fromkeys(key for key, existed, _ in changes if existed)
    newer = dict.fromkeys(key for key, _, exists in changes if exists)
    period = DiscardedWrites(since=NOW, until=NOW, revisions=1, notes=notes)
    return summarize_discarded_writes(period, ComparedRecords(restored, newer, newer | restored))


@pytest.mark.parametrize(("change", "effect"), [(create, "deleted"), (update, "reverted"), (delete, "recreated")])
def test_object_is_listed_with_the_effect_of_the_restore(change, effect):
    assert list(summarize(change(POD)).lines) == [f"pods in shop: 1 will be {effect} (web)"]


def test_note_replaces_the_statement_that_no_changes_are_known() -> None:
    assert list(summarize().lines) == ["no known changes"]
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
    assert list(summarize(update(key)).lines) == [f"{heading}: 1 will be reverted ({name})"]


def test_events_and_leases_are_counted_but_not_listed() -> None:
    summary = summarize(
        create("/registry/events/shop/web.1"),
        update("/registry/leases/kube-node-lease/cp1"),
        update("/registry/masterleases/10.0.0.1"),
    )

    assert list(summary.lines) == ["3 changes to Events and Leases"]


def test_only_three_names_are_listed() -> None:
    summary = summarize(*(create(f"{POD}-{number}") for number in range(4)))

    assert list(summary.lines) == ["pods in shop: 4 will be deleted (web-0, web-1, web-2, ...)"]


def test_resource_type_with_the_most_affected_objects_comes_first() -> None:
    summary = summarize(
        create("/registry/secrets/shop/new"),
        update("/registry/secrets/shop/changed"),
        delete("/registry/secrets/shop/old"),
        update(POD),
    )

    assert [row.kind for row in summary.kinds] == ["secrets", "pods"]


def test_rows_after_the_first_fifty_are_only_counted() -> None:
    summary = summarize(*(create(f"/registry/type{number}/shop/web") for number in range(52)))

    assert (len(summary.kinds), summary.more_kinds) == (50, 2)
    assert list(summary.lines)[-1].startswith("and 2 more resource types")
