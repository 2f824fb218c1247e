"""The logs and the database decide which of several WAL directories continues a member's data."""

from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from etcd_dr.domain.cluster import Member
from etcd_dr.errors import SnapshotAmbiguous
from etcd_dr.workflows.wal_replay.member_log import MemberLog
from etcd_dr.workflows.wal_replay.wal_choice import WalDirectory, choose_wal
from fakes.etcd_database import EtcdDatabase
from fakes.member_log import MemberLogFile, put

NOW = datetime(2026, 8, 20, tzinfo=UTC)
MEMBER_ID = 7


def wal(
    name: str, entries: range, *, value: bytes = b"ours", is_specified: bool = False, member_id: int = MEMBER_ID
) -> WalDirectory:
    log = MemberLogFile(first=entries.start, sequence=int(entries.start > 1), member_id=member_id)
    log.add(*(put(b"/key/%d" % index, value) for index in entries))
    body = log.committed_bytes()
    return WalDirectory(name, MemberLog([log.name], lambda _: [body]), NOW, is_specified)


def destroyed_wal(name: str, *, age: timedelta) -> WalDirectory:
    return WalDirectory(name, MemberLog([MemberLogFile().name], lambda _: [bytes(4096)]), NOW - age)


def write_database(directory: Path, *, applied_index: int) -> Path:
    database = EtcdDatabase(members=(Member(MEMBER_ID, "m1", ("https://m1:2380",), ()),), restored_at=1)
    for index in range(1, applied_index + 1):
        database.put(b"/key/%d" % index, b"ours")
    (directory / "db").write_bytes(database.to_bytes())
    return directory / "db"


@pytest.mark.parametrize("entries", [range(1, 60), range(500, 560)], ids=["same files", "old files were deleted"])
def test_wal_that_continues_the_other_wins_even_over_the_specified_one(entries: range) -> None:
    chosen, warnings = choose_wal([wal("old", range(1, 20), is_specified=True), wal("new", entries)], None, subject="")

    assert (chosen.name, warnings) == ("new", [])


@pytest.mark.parametrize(
    "other",
    [wal("other", range(1, 90), value=b"theirs"), wal("other", range(1, 90), member_id=8)],
    ids=["earlier cluster with the same IDs", "another member"],
)
def test_database_rules_out_a_longer_wal_of_another_history(other: WalDirectory, tmp_path: Path) -> None:
    database = write_database(tmp_path, applied_index=10)

    chosen, [warning] = choose_wal([other, wal("own", range(1, 20))], database, subject="")

    assert chosen.name == "own"
    assert "other" in warning


def test_user_chooses_between_histories_without_a_database() -> None:
    other = wal("other", range(1, 90), value=b"theirs")

    with pytest.raises(SnapshotAmbiguous):
        choose_wal([other, wal("own", range(1, 20))], None, subject="")
    assert choose_wal([other, wal("own", range(1, 20), is_specified=True)], None, subject="")[0].name == "own"


def test_destroyed_wal_may_have_been_the_newer_one_unless_it_is_older() -> None:
    intact = wal("intact", range(1, 20))

    with pytest.raises(SnapshotAmbiguous):
        choose_wal([intact, destroyed_wal("destroyed", age=timedelta())], None, subject="")
    assert choose_wal([intact, destroyed_wal("destroyed", age=timedelta(days=1))], None, subject="")[0] is intact
