"""The reported loss for snapshots whose data may be older than their timestamps."""

from __future__ import annotations

from datetime import timedelta

import pytest

from builders.planning import ALL_MEMBERS, PlanningHarness
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.data_loss.losses import Loss
from etcd_dr.domain.snapshots.manifest import ExternalBackupLocation, SourceFacts
from etcd_dr.domain.snapshots.selection import ById
from etcd_dr.domain.snapshots.summary import TIME_LABEL
from fakes.catalog import snapshot, with_manifest

CONDITIONAL_COUNT = "at least 300 revisions, if the snapshot is from this cluster's history"


def import_file(planning: PlanningHarness, *, origin: str, minutes_ago: int, is_external: bool = False) -> str:
    """Add a file at revision 100 to the store and return its ID. `origin` is the source of its timestamp."""
    taken_at = planning.clock.now() - timedelta(minutes=minutes_ago)
    location = ExternalBackupLocation(store="file:///backups", name="etcd.db", size_bytes=4, modified_at=taken_at)
    imported = with_manifest(
        snapshot(taken_at, revision=100, entries=108, stored=b"data"),
        source=SourceFacts(kind="import"),
        labels={TIME_LABEL: origin},
        watched=location if is_external else None,
    )
    return str(planning.add_stored_snapshot(imported, data=b"data").id)


def write_until_an_hour_ago(planning: PlanningHarness, state: str, *, revision: int = 400) -> None:
    planning.set_progress(*ALL_MEMBERS, revision=revision, raft_index=revision + 8)
    if state == "one survivor":
        planning.stop("cp1")
        planning.wipe("cp2", "cp3")
    elif state == "stopped":
        planning.stop(*ALL_MEMBERS)
    planning.set_last_write_time(planning.clock.now() - timedelta(hours=1))


def loss_of_restoring(planning: PlanningHarness, snapshot_id: str) -> Loss:
    candidates = planning.assess(PlanOptions(selector=ById(snapshot_id.lower()), allow_data_loss=True)).candidates
    return next(candidate.loss for candidate in candidates if candidate.method is RecoveryMethod.RESTORE)


@pytest.mark.parametrize("state", ["running", "stopped", "one survivor"])
@pytest.mark.parametrize("is_external", [False, True])
@pytest.mark.parametrize("minutes_ago", [1, 90])
@pytest.mark.parametrize("origin", ["file", "present"])
def test_date_of_a_file_does_not_limit_the_loss(
    planning: PlanningHarness, origin: str, minutes_ago: int, is_external: bool, state: str
) -> None:
    snapshot_id = import_file(planning, origin=origin, minutes_ago=minutes_ago, is_external=is_external)
    write_until_an_hour_ago(planning, state)

    loss = loss_of_restoring(planning, snapshot_id)

    assert (loss.seconds, loss.revisions) == (None, None)
    assert CONDITIONAL_COUNT in loss.text


def test_copied_external_backup_is_not_lossless_if_the_members_are_unreadable(planning: PlanningHarness) -> None:
    snapshot_id = import_file(planning, origin="file", minutes_ago=1, is_external=True)
    planning.stop(*ALL_MEMBERS)
    planning.update_data(*ALL_MEMBERS, damage="page 7")
    planning.set_last_write_time(planning.clock.now() - timedelta(hours=1))

    loss = loss_of_restoring(planning, snapshot_id)

    assert (loss.seconds, loss.revisions) == (None, None)


@pytest.mark.parametrize("state", ["running", "stopped", "one survivor"])
@pytest.mark.parametrize("origin", ["option", "name"])
def test_time_after_the_last_write_of_a_newer_member_is_not_used(
    planning: PlanningHarness, origin: str, state: str
) -> None:
    snapshot_id = import_file(planning, origin=origin, minutes_ago=1)
    write_until_an_hour_ago(planning, state)

    loss = loss_of_restoring(planning, snapshot_id)

    assert loss.seconds is None
    assert CONDITIONAL_COUNT in loss.text


def test_time_after_a_snapshot_with_a_higher_revision_is_not_used(planning: PlanningHarness) -> None:
    planning.save_snapshot(hours_ago=1, revision=400, entries=408)
    snapshot_id = import_file(planning, origin="option", minutes_ago=1)
    planning.wipe(*ALL_MEMBERS)

    loss = loss_of_restoring(planning, snapshot_id)

    assert loss.seconds is None
    assert CONDITIONAL_COUNT in loss.text


@pytest.mark.parametrize(("state", "seconds"), [("running", 5400), ("stopped", 1801)])
@pytest.mark.parametrize("origin", ["option", "name", "database"])
def test_time_of_the_data_limits_the_loss(planning: PlanningHarness, origin: str, state: str, seconds: int) -> None:
    snapshot_id = import_file(planning, origin=origin, minutes_ago=90)
    write_until_an_hour_ago(planning, state)

    loss = loss_of_restoring(planning, snapshot_id)

    assert (loss.seconds, loss.revisions) == (seconds, None)
    assert CONDITIONAL_COUNT in loss.text


def test_revisions_of_another_history_are_not_counted(planning: PlanningHarness) -> None:
    snapshot_id = import_file(planning, origin="file", minutes_ago=1)
    planning.set_progress(*ALL_MEMBERS, revision=1_000_000, raft_index=20)

    assert "at least" not in loss_of_restoring(planning, snapshot_id).text


@pytest.mark.parametrize(("origin", "seconds"), [("file", None), ("name", 60)])
def test_date_of_a_file_does_not_limit_the_loss_of_an_emptied_cluster(
    planning: PlanningHarness, origin: str, seconds: int | None
) -> None:
    planning.save_snapshot(hours_ago=5, revision=90, entries=98)
    snapshot_id = import_file(planning, origin=origin, minutes_ago=1)
    planning.set_progress(*ALL_MEMBERS, revision=4, raft_index=11)

    loss = loss_of_restoring(planning, snapshot_id)

    assert loss.seconds == seconds
    assert "since the cluster lost its data" in loss.text
