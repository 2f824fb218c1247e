"""Contract tests for the directory, store and mirrored implementations of JournalStore."""

from __future__ import annotations

import stat
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path

import pytest

from builders.recovery import make_empty_plan
from etcd_dr.adapters.journal import DirectoryJournal
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry
from etcd_dr.errors import Busy, JournalDamaged, ManifestVersionUnknown, UsageError
from etcd_dr.ports.files import JournalStore
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.journal.store import MirroredJournal, StoreJournal
from fakes.clock import START_TIME
from fakes.context import fake_context
from fakes.object_store import FakeObjectStore

ID = "20260820T030000Z-000000000001"


def entry(number: int, *, kind: EntryKind = EntryKind.BEGUN, by: str = "alice@home") -> JournalEntry:
    at = START_TIME + timedelta(seconds=number)
    return JournalEntry(recovery_id=ID, number=number, at=at, kind=kind, by=by, facts={"lag": 0, "name": "m1"})


def store_journal(*, put_if_absent: bool = True) -> StoreJournal:
    store = FakeObjectStore(put_if_absent=put_if_absent)
    return StoreJournal(Archive(store, ClusterLayout("backups", "prod"), fake_context()))


JOURNALS: dict[str, Callable[[Path], JournalStore]] = {
    "directory": DirectoryJournal,
    "store": lambda _: store_journal(),
    "store-without-conditional-writes": lambda _: store_journal(put_if_absent=False),
    "mirrored": lambda directory: MirroredJournal(DirectoryJournal(directory), store_journal(), fake_context()),
}


@pytest.fixture(params=JOURNALS)
def journal(request: pytest.FixtureRequest, tmp_path: Path) -> JournalStore:
    return JOURNALS[request.param](tmp_path / "recoveries")


def test_plans_are_immutable_and_listed_oldest_first(journal: JournalStore) -> None:
    later = "20260821T030000Z-000000000000"
    assert journal.plan(ID) is None
    assert journal.entries(ID) == ()
    assert journal.recovery_ids() == []

    for plan in (make_empty_plan(later), make_empty_plan(), make_empty_plan()):
        journal.create(plan)
    with pytest.raises(Busy):
        journal.create(make_empty_plan(by="mallory@elsewhere"))
    journal.put_report(ID, "report.md", b"first")
    journal.put_report(ID, "report.md", b"may be written again")

    assert journal.plan(ID) == make_empty_plan()
    assert list(journal.recovery_ids()) == [ID, later]


def test_entries_are_immutable_and_returned_in_order(journal: JournalStore) -> None:
    """This makes two concurrent runs of a recovery conflict at their next entry."""
    journal.create(make_empty_plan())
    entries = [entry(1), entry(2, kind=EntryKind.INTENT), entry(3, kind=EntryKind.DONE)]

    for new_entry in (entries[0], *entries):
        journal.append(new_entry)
    with pytest.raises(Busy):
        journal.append(entry(1, by="bob@elsewhere"))

    assert list(journal.entries(ID)) == entries
    assert journal.lag == 0


def test_missing_entry_is_reported_as_damage(journal: JournalStore) -> None:
    journal.create(make_empty_plan())
    journal.append(entry(1))
    journal.append(entry(3))

    with pytest.raises(JournalDamaged, match="entry 2 is missing"):
        journal.entries(ID)


def test_rejects_invalid_recovery_ids_and_report_names(journal: JournalStore) -> None:
    for recovery_id in ("..", "a/b", "", "/etc", "x" * 200, "a\nb"):
        for read in (journal.plan, journal.entries):
            with pytest.raises(UsageError):
                read(recovery_id)
    for name in ("plan.json", "../report.md", "report.html"):
        with pytest.raises(UsageError):
            journal.put_report(ID, name, b"")


def test_files_are_private_and_partial_writes_are_ignored(tmp_path: Path) -> None:
    journal = DirectoryJournal(root := tmp_path / "state" / "recoveries")
    journal.create(make_empty_plan())
    journal.append(entry(1))
    journal.put_report(ID, "report.json", b"{}")

    modes = {(path.is_dir(), stat.S_IMODE(path.stat().st_mode)) for path in root.parent.rglob("*")}
    (root / ID / "journal" / ".000002.json.part-1234abcd").write_bytes(b'{"version"')

    assert modes == {(False, 0o600), (True, 0o700)}
    assert journal.entries(ID) == (entry(1),)


def test_rejects_a_malformed_entry_and_an_unknown_format_version(tmp_path: Path) -> None:
    journal = DirectoryJournal(tmp_path)
    path = tmp_path / ID / "journal" / "000001.json"
    journal.create(make_empty_plan())

    path.write_bytes(b'{"version": 1, "number": "x"}')
    with pytest.raises(JournalDamaged) as raised:
        journal.entries(ID)
    assert raised.value.subject == str(path)

    path.write_bytes(b'{"version": 2}')
    with pytest.raises(ManifestVersionUnknown):
        journal.entries(ID)
