"""A record that the local journal reports as stored survives a power failure."""

from __future__ import annotations

import errno
from collections.abc import Iterator
from pathlib import Path

import pytest

from builders.recovery import make_empty_plan
from etcd_dr.adapters.journal import DirectoryJournal
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry
from etcd_dr.errors import FileUnreadable
from fakes.clock import START_TIME
from fakes.durability import DurabilityTracker

ID = "20260820T030000Z-000000000001"
ENTRY = JournalEntry(recovery_id=ID, number=1, at=START_TIME, kind=EntryKind.BEGUN)


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[DurabilityTracker]:
    with DurabilityTracker(tmp_path).installed() as tracker:
        yield tracker


@pytest.fixture
def folder(disk: DurabilityTracker) -> Path:
    """The directory of the recovery. Neither this directory nor its two parents exist yet."""
    return disk.root / "state" / "recoveries" / ID


@pytest.fixture
def journal(folder: Path) -> DirectoryJournal:
    return DirectoryJournal(folder.parent)


def test_plan_and_its_new_directories_are_durable(
    journal: DirectoryJournal, disk: DurabilityTracker, folder: Path
) -> None:
    plan = make_empty_plan(ID)

    journal.create(plan)

    assert disk.read_after_power_failure(folder / "plan.json") == canonical_json(plan)
    assert disk.published_unsynced == []


def test_entry_is_durable(journal: DirectoryJournal, disk: DurabilityTracker, folder: Path) -> None:
    journal.create(make_empty_plan(ID))

    journal.append(ENTRY)

    assert disk.read_after_power_failure(folder / "journal" / "000001.json") == canonical_json(ENTRY)
    assert disk.published_unsynced == []


def test_plan_is_durable_in_a_directory_that_a_killed_process_created(
    journal: DirectoryJournal, disk: DurabilityTracker, folder: Path
) -> None:
    (disk.root / "state").mkdir()
    plan = make_empty_plan(ID)

    journal.create(plan)

    assert disk.read_after_power_failure(folder / "plan.json") == canonical_json(plan)


def test_report_is_durable(journal: DirectoryJournal, disk: DurabilityTracker, folder: Path) -> None:
    journal.put_report(ID, "report.md", b"report")

    assert disk.read_after_power_failure(folder / "report.md") == b"report"
    assert disk.published_unsynced == []


def test_retry_makes_the_entry_durable_after_a_failed_directory_sync(
    journal: DirectoryJournal, disk: DurabilityTracker, folder: Path
) -> None:
    journal.create(make_empty_plan(ID))
    disk.directory_error = OSError(errno.EIO, "Input/output error")
    with pytest.raises(FileUnreadable):
        journal.append(ENTRY)
    disk.directory_error = None

    journal.append(ENTRY)

    assert disk.read_after_power_failure(folder / "journal" / "000001.json") == canonical_json(ENTRY)
