"""The leftovers of interrupted uploads that the sweep keeps, and how it describes them."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta
from unittest.mock import Mock

import pytest

from builders.environment import FakeEnvironment
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.errors import StoreDenied
from etcd_dr.ports.object_store import StoreEntry, UnfinishedUpload
from etcd_dr.workflows.snapshots import sweep
from etcd_dr.workflows.snapshots.sweep import SweepOutcome, sweep_uploads
from fakes.catalog import snapshot
from fakes.object_store import FakeObjectStore

GRACE = timedelta(days=1)
FIRST_ID = snapshot("2026-08-01").id
SECOND_ID = snapshot("2026-08-02").id


def add_stale_data(env: FakeEnvironment, *snapshot_ids: SnapshotId) -> None:
    for snapshot_id in snapshot_ids:
        env.store.add_object(env.layout.data(snapshot_id), b"x", modified_at=env.clock.now() - 2 * GRACE)
    env.store.add_object(env.layout.manifest(snapshot("2026-08-20").id), b"shows the store's time")


def assert_kept_only_the_first(env: FakeEnvironment, outcome: SweepOutcome) -> None:
    assert [leftover.name for leftover in outcome.retained] == [str(FIRST_ID)]
    assert [leftover.name for leftover in outcome.removed] == [str(SECOND_ID)]
    assert [key for key, _ in env.store.deleted] == [env.layout.data(SECOND_ID)]


def test_upload_without_a_start_time_is_as_old_as_its_snapshot(
    env: FakeEnvironment, monkeypatch: pytest.MonkeyPatch
) -> None:
    recent_id = SnapshotId.create(env.clock.now(), FIRST_ID.token)
    uploads = [UnfinishedUpload(env.layout.data(snapshot_id), "token", None) for snapshot_id in (FIRST_ID, recent_id)]
    monkeypatch.setattr(
        env.store, "unfinished_uploads", lambda prefix: uploads if prefix == env.layout.snapshots else []
    )

    outcome = sweep_uploads(env.archive, grace=GRACE, dry_run=True)

    assert [leftover.name for leftover in outcome.removed] == [str(FIRST_ID)]
    assert [leftover.name for leftover in outcome.retained] == [str(recent_id)]


@pytest.mark.parametrize("can_write", [True, False])
def test_fast_clock_does_not_sweep_uploads_in_progress(env: FakeEnvironment, can_write: bool) -> None:
    store_now = env.clock.now()
    env.store = FakeObjectStore(now=lambda: store_now)
    env.store.add_object(env.layout.data(FIRST_ID), b"x", modified_at=store_now)
    env.store.add_unfinished_upload(env.layout.data(SECOND_ID), started_at=store_now)
    env.clock.advance(400 * 86400)
    if not can_write:
        env.store.put = Mock(side_effect=StoreDenied("access denied"))

    outcome = sweep_uploads(env.archive, grace=GRACE)

    assert outcome.removed == ()
    assert len(outcome.retained) == 2
    assert list(env.store.keys) == [env.layout.data(FIRST_ID)]


def test_reports_a_denied_deletion_and_continues(env: FakeEnvironment) -> None:
    add_stale_data(env, FIRST_ID, SECOND_ID)
    error = StoreDenied("access denied")
    env.store.fail("delete", error)

    outcome = sweep_uploads(env.archive, grace=GRACE)

    assert_kept_only_the_first(env, outcome)
    assert "access denied" in outcome.retained[0].reason
    assert outcome.failure is error


def test_reports_a_snapshot_that_is_committed_after_the_listing_and_continues(
    env: FakeEnvironment, monkeypatch: pytest.MonkeyPatch
) -> None:
    add_stale_data(env, FIRST_ID, SECOND_ID)
    list_objects = env.store.list

    def list_then_commit(prefix: str) -> Iterator[StoreEntry]:
        yield from list_objects(prefix)
        env.store.add_object(env.layout.manifest(FIRST_ID), b"{}")

    monkeypatch.setattr(env.store, "list", list_then_commit)

    outcome = sweep_uploads(env.archive, grace=GRACE)

    assert_kept_only_the_first(env, outcome)


def test_keeps_the_data_if_a_delete_marker_hides_the_manifest(
    env: FakeEnvironment, monkeypatch: pytest.MonkeyPatch
) -> None:
    add_stale_data(env, FIRST_ID, SECOND_ID)
    # The fake store has no delete markers. See real/test_hidden_snapshots.py for their detection.
    monkeypatch.setattr(sweep, "has_hidden_manifest", lambda _, snapshot_id: snapshot_id == FIRST_ID)

    outcome = sweep_uploads(env.archive, grace=GRACE)

    assert_kept_only_the_first(env, outcome)
    assert "snapshot undelete" in outcome.retained[0].reason


def test_aborts_an_unfinished_upload_in_a_subfolder_of_a_snapshot(env: FakeEnvironment) -> None:
    key = f"{env.layout.verifications(FIRST_ID)}stored.json"
    env.store.add_unfinished_upload(key, started_at=env.clock.now() - 2 * GRACE)

    sweep_uploads(env.archive, grace=GRACE)

    assert list(env.store.unfinished_uploads("")) == []


def test_keeps_an_unfinished_upload_for_the_entire_grace_period(env: FakeEnvironment) -> None:
    upload = env.store.add_unfinished_upload(env.layout.data(FIRST_ID), started_at=env.clock.now() - GRACE)

    sweep_uploads(env.archive, grace=GRACE)

    assert list(env.store.unfinished_uploads("")) == [upload]


@pytest.mark.parametrize(
    ("names", "phrase"), [(["data"], "1 object without"), (["data", "companions"], "2 objects without")]
)
def test_reports_the_number_of_objects_without_a_manifest(env: FakeEnvironment, names: list[str], phrase: str) -> None:
    for name in names:
        env.store.add_object(env.layout.folder(FIRST_ID) + name, b"x")

    (leftover,) = sweep_uploads(env.archive, grace=GRACE).retained

    assert phrase in leftover.reason


@pytest.mark.parametrize(("minutes", "age"), [(-5, "0 s"), (59, "59 min"), (60, "1 h"), (2400 * 60, "100 d")])
def test_reports_the_age_of_an_upload(env: FakeEnvironment, minutes: int, age: str) -> None:
    """The age is negative if the store's clock is ahead."""
    env.store.add_unfinished_upload(env.layout.data(FIRST_ID), started_at=env.clock.now() - timedelta(minutes=minutes))

    (leftover,) = sweep_uploads(env.archive, grace=timedelta(days=365)).retained

    assert f"started {age} ago" in leftover.reason
