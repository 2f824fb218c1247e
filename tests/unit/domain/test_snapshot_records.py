"""Planning the EtcdSnapshot resources ("records") that mirror the newest snapshots in the store."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

from etcd_dr.domain.operator.requests import (
    UID_LABEL,
    RecordChanges,
    RequestKind,
    RequestPhase,
    RequestResource,
    build_snapshot_result,
    plan_records,
)
from etcd_dr.domain.snapshots.snapshot import Snapshot
from fakes.catalog import (
    catalog_of,
    hourly_snapshots,
    snapshot,
    with_manifest,
)
from fakes.clock import START_TIME

OLD, MIDDLE, NEW = hourly_snapshots("2026-08-20 01:00", "2026-08-20 03:00")
NEW_DAMAGED = snapshot(NEW.taken_at, state="damaged")
DELETED = snapshot("2026-08-19")

REQUEST = RequestResource(RequestKind.SNAPSHOT, "prod", "now", uid="request", version="1", created_at=START_TIME)
REQUESTED = with_manifest(NEW, labels={UID_LABEL: REQUEST.uid})
NOW = START_TIME + timedelta(minutes=10)


def record_of(stored: Snapshot) -> RequestResource:
    return replace(
        REQUEST,
        name=f"prod-{stored.id}",
        uid=f"uid-{stored.id}",
        is_record=True,
        phase=RequestPhase.COMPLETED,
        result=build_snapshot_result(stored, store="main"),
    )


CURRENT_RECORDS = [record_of(NEW), record_of(MIDDLE)]
COMPLETED_REQUEST = replace(record_of(NEW), uid=REQUEST.uid, is_record=False)


def plan(resources: list[RequestResource], *, newest: Snapshot = NEW, limit: int = 2) -> RecordChanges:
    """Plan the changes to the existing resources for a store that contains OLD, MIDDLE and `newest`."""
    return plan_records(catalog_of(OLD, MIDDLE, newest), resources, store="main", limit=limit, now=NOW)


def test_creates_records_newest_first_up_to_the_limit() -> None:
    assert plan([]) == RecordChanges(to_put=(NEW, MIDDLE))


def test_leaves_current_records_unchanged() -> None:
    assert plan(CURRENT_RECORDS) == RecordChanges()


def test_deletes_records_above_the_limit_or_without_a_snapshot() -> None:
    surplus = (record_of(OLD), record_of(DELETED))

    assert plan([*CURRENT_RECORDS, *surplus]) == RecordChanges(to_delete=surplus)


def test_updates_the_record_of_a_damaged_snapshot() -> None:
    assert plan(CURRENT_RECORDS, newest=NEW_DAMAGED) == RecordChanges(to_put=(NEW_DAMAGED,))


def test_creates_no_record_for_the_snapshot_of_an_unfinished_request() -> None:
    assert plan([REQUEST, record_of(MIDDLE)], newest=REQUESTED) == RecordChanges()


def test_creates_a_record_after_the_request_is_deleted() -> None:
    assert plan([record_of(MIDDLE)], newest=REQUESTED) == RecordChanges(to_put=(REQUESTED,))


def test_leaves_a_completed_request_unchanged() -> None:
    assert plan([COMPLETED_REQUEST, record_of(MIDDLE)], newest=REQUESTED) == RecordChanges()


def test_refreshes_a_completed_request_whose_snapshot_is_damaged() -> None:
    damaged = with_manifest(NEW_DAMAGED, labels={UID_LABEL: REQUEST.uid})

    changes = plan([COMPLETED_REQUEST, record_of(MIDDLE)], newest=damaged)

    assert changes == RecordChanges(to_refresh=((COMPLETED_REQUEST, damaged),))


def test_ignores_records_of_other_clusters() -> None:
    foreign = replace(record_of(DELETED), cluster="edge")

    assert plan([*CURRENT_RECORDS, foreign]) == RecordChanges()


def test_deletes_a_duplicate_record() -> None:
    duplicate = replace(record_of(NEW), uid="duplicate")

    assert plan([duplicate, *CURRENT_RECORDS]) == RecordChanges(to_delete=(duplicate,))


def test_deletes_a_record_without_a_status_after_a_grace_period() -> None:
    """Writing a record takes two API calls, and the operator can crash between them."""
    recent = replace(record_of(OLD), result=None, created_at=NOW - timedelta(seconds=10))
    stale = replace(record_of(OLD), result=None, uid="stale")

    assert plan([*CURRENT_RECORDS, recent, stale]) == RecordChanges(to_delete=(stale,))


def test_limit_of_zero_deletes_existing_records() -> None:
    assert plan([record_of(NEW)], limit=0) == RecordChanges(to_delete=(record_of(NEW),))
