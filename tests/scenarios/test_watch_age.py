"""An old external backup is a warning even if its schedule is unknown."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from fakes.backup_files import snapshot_bytes
from scenarios.test_watch_command import HOUR, Place
from scenarios.test_watched_backups import WatchWorld

DAY = 24 * HOUR


@pytest.mark.parametrize(("age_hours", "exit_status"), [(3, 0), (26, 0), (40, 1), (200 * 24, 1)])
def test_single_overwritten_file_is_a_warning_when_it_is_old(tmp_path: Path, age_hours: int, exit_status: int) -> None:
    place = Place(tmp_path)
    place.lay("latest.db", snapshot_bytes(), at=int(time.time()) - age_hours * HOUR)

    result = place.cli("watch", place.path, "-o", "json")

    assert result.status == exit_status
    assert [finding["code"] for finding in result.document["findings"]] == ["snapshot.stale"] * exit_status


def test_occasional_manual_backups_are_not_a_schedule(tmp_path: Path) -> None:
    place = Place(tmp_path)
    for age_days in (600, 400, 200):
        place.lay(f"manual-{age_days}.db", snapshot_bytes(700 - age_days), at=int(time.time()) - age_days * DAY)

    result = place.cli("watch", place.path, "-o", "json")

    assert result.document["interval_seconds"] is None
    assert result.document["severity"] == "warning"


def test_operator_warns_about_an_old_backup_without_a_schedule(world: WatchWorld) -> None:
    world.write("latest.db", hours_ago=3)
    world.look()
    assert world.findings == {}

    world.look(minutes_later=48 * 60)

    assert world.findings == {"snapshot.stale": "warning"}
    readiness = world.board.of("edge").readiness(world.clock.now())
    assert "snapshot.stale" in [reason.code for reason in readiness.reasons]


def test_operator_warns_if_no_backup_ever_appears(world: WatchWorld) -> None:
    world.look()
    assert world.findings == {}

    world.look(minutes_later=48 * 60)

    assert world.findings["snapshot.never"] == "warning"
