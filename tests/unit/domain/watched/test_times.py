"""When another tool's backups were taken and whose they are, by their names, dates and databases."""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime, timedelta
from pathlib import Path

import pytest

from etcd_dr.domain.backup_names import ParsedBackupName, partial_date_in_name
from etcd_dr.domain.external_backups.imported_time import ImportTimeEvidence, determine_imported_time
from etcd_dr.domain.external_backups.ledger import estimate_backup_interval, group_backups_by_cluster
from etcd_dr.domain.external_backups.scan_plan import ListedBackupFile, plan_backup_scan
from etcd_dr.domain.protobuf import encode_field as field
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.manifest import ExternalBackupLocation, TopologyMember
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import SnapshotDamaged, TimeUnknown
from etcd_dr.workflows.external_backups.import_file import newest_time_in
from fakes.catalog import catalog_of, moment, snapshot
from fakes.etcd_database import EtcdDatabase

NOW = moment("2026-08-20 12:00")
EXACT = ParsedBackupName(taken_at=moment("2023-08-20 10:00"))
ASSUMED = ParsedBackupName(taken_at=moment("2023-08-20 10:00"), assumption="the node's time zone is UTC")
FOLDER = ParsedBackupName(
    taken_at=moment("2026-08-20"), assumption="the directory name contains the backup date", is_approximate=True
)
SILENT, HALF = ParsedBackupName(), ParsedBackupName(partial_date=partial_date_in_name("etcd-04-05-2024.db"))
AHEAD, MAY = NOW + timedelta(seconds=1), moment("2024-05-04 03:00")
WRITTEN = moment("2023-08-20 09:59")
CHANGED = moment("2026-08-20 11:59")


def clues(
    name: ParsedBackupName = SILENT, database: datetime | None = None, changed_at: datetime = CHANGED
) -> ImportTimeEvidence:
    """Return what is known of a file of revision 100."""
    return ImportTimeEvidence(None, name, database, changed_at, 100)


def known(revisions: dict[str, int]) -> Catalog:
    return catalog_of(*(snapshot(at, revision=revision) for at, revision in revisions.items()))


@pytest.mark.parametrize(
    ("told", "stored", "taken_at", "origin"),
    [
        pytest.param(
            ImportTimeEvidence(MAY, EXACT, WRITTEN, CHANGED, 100), {}, MAY, "option", id="what is said goes first"
        ),
        pytest.param(clues(EXACT, WRITTEN), {}, EXACT.taken_at, "name", id="then an exact name"),
        pytest.param(clues(ASSUMED, WRITTEN), {}, WRITTEN, "database", id="the database before an assumption"),
        pytest.param(clues(SILENT, WRITTEN), {}, WRITTEN, "database", id="the database before the file"),
        pytest.param(clues(ASSUMED), {}, ASSUMED.taken_at, "name", id="an assumption before the file"),
        pytest.param(clues(FOLDER), {}, FOLDER.taken_at, "name", id="a folder before the file"),
        pytest.param(clues(), {}, CHANGED, "file", id="at last the file"),
        pytest.param(clues(HALF, changed_at=MAY), {}, MAY, "file", id="the file, where half a date agrees"),
        pytest.param(
            clues(),
            {"2026-08-19 03:00": 90, "2026-08-20 03:00": 100},
            CHANGED,
            "file",
            id="the file of a nightly script",
        ),
        pytest.param(
            clues(EXACT, WRITTEN), {"2020-08-18": 900}, EXACT.taken_at, "name", id="a name, though a cluster began anew"
        ),
        pytest.param(
            clues(ParsedBackupName(taken_at=moment("2036-01-01")), WRITTEN),
            {},
            WRITTEN,
            "database",
            id="no name from the far future",
        ),
        pytest.param(
            ImportTimeEvidence(AHEAD, EXACT, WRITTEN, CHANGED, 100), {}, NOW, "present", id="what is said is not ahead"
        ),
        pytest.param(clues(ParsedBackupName(taken_at=AHEAD), WRITTEN), {}, NOW, "present", id="a name is not ahead"),
        pytest.param(clues(changed_at=AHEAD), {}, NOW, "present", id="a file is not ahead"),
    ],
)
def test_best_clue_counts(told: ImportTimeEvidence, stored: dict[str, int], taken_at: datetime, origin: str) -> None:
    """With its origin for the manifest, and a word about it unless it is exact."""
    time = determine_imported_time(told, known(stored), now=NOW)

    assert (time.taken_at, time.origin) == (taken_at, origin)
    assert bool(time.warnings) == (origin not in ("option", "name") or bool(told.name.assumption))
    assert origin != "present" or "future" in time.warnings[-1]


@pytest.mark.parametrize(
    ("name", "stored", "words"),
    [
        pytest.param(SILENT, {"2026-08-18 03:00": 900}, "is at revision 100", id="a copy of an older state"),
        pytest.param(FOLDER, {"2026-08-18 03:00": 900}, "is at revision 100", id="a folder of an older state"),
        pytest.param(
            SILENT, {"2026-08-20 11:59:30": 50}, "is at revision 100", id="a date before that of an older state"
        ),
        pytest.param(HALF, {}, "2024-04-05 or 2024-05-04", id="half a date in the name"),
    ],
)
def test_date_that_is_contradicted_is_refused(name: ParsedBackupName, stored: dict[str, int], words: str) -> None:
    """An older state with a newer date would be fetched as the latest, and the true newest one pruned."""
    catalog = known(stored)

    with pytest.raises(TimeUnknown, match=words) as caught:
        determine_imported_time(clues(name), catalog, now=NOW)

    assert all(caught.value.context["snapshot_id"] == str(each.id) for each in catalog.snapshots)


@pytest.mark.parametrize("name", [replace(ASSUMED, taken_at=FOLDER.taken_at), FOLDER], ids=["zone", "day"])
def test_a_time_that_may_be_a_day_off_goes_where_the_revision_says(name: ParsedBackupName) -> None:
    """A script in Tokyo writes 03:00, nine hours before UTC comes to it."""
    catalog = known({"2026-08-19 22:00": 90, "2026-08-19 23:00": 900})

    time = determine_imported_time(clues(name), catalog, now=NOW)

    assert (time.taken_at, time.origin) == (moment("2026-08-19 22:59:59"), "name")
    assert str(catalog.snapshots[1].id) in time.warnings[0]


def member(member_id: str = "1", name: str = "m1", url: str = "https://10.0.0.1:2380") -> TopologyMember:
    return TopologyMember(id=member_id, name=name, peer_urls=(url,), client_urls=())


def having(*topology: TopologyMember) -> Snapshot:
    plain = snapshot("2026-08-19")
    return Snapshot.of(plain.manifest.replace(topology=topology))


def test_one_shared_mark_is_enough_to_belong() -> None:
    """A recovery gives new ids and leaves names or addresses; a move changes addresses and leaves names."""
    catalog = catalog_of(having(member(), member("5", "", "https://10.0.0.5:2380")))
    sharing = [member(), member("1", "z", "https://z:2380"), member("2", "m1", "https://z:2380"), member("2", "z")]
    strangers = [member("2", "z", "https://z:2380"), member("2", "", "https://z:2380")]

    assert [each for each in (*sharing, *strangers) if catalog.shares_no_member_with((each,))] == strangers


def test_where_nothing_is_known_nobody_is_a_stranger() -> None:
    """The first import of a cluster, and a file without members."""
    assert not catalog_of().shares_no_member_with((member(),))
    assert not catalog_of(having()).shares_no_member_with((member(),))
    assert not catalog_of(having(member())).shares_no_member_with(())


TAKEN = moment("2020-10-15 15:35:35")


def stored(body: bytes) -> bytes:
    """Return an object as the API server stores it: runtime.Unknown behind a magic."""
    return b"k8s\0" + field(1, field(1, b"v1") + field(2, b"Kind")) + field(2, body) + field(3, b"")


def lease(renewed: datetime) -> bytes:
    return stored(
        field(1, field(1, b"cp1")) + field(2, field(1, b"cp1") + field(4, field(1, int(renewed.timestamp()))))
    )


def event(last: datetime) -> bytes:
    return stored(field(1, field(1, b"pod.1")) + field(3, b"Pulled") + field(7, field(1, int(last.timestamp()))))


def database_with(directory: Path, *records: tuple[bytes, bytes], others: int = 50) -> Path:
    """Write a database with these records among others, in order."""
    database = EtcdDatabase.of_keys(others)
    for key, value in records:
        database.put(key, value)
        database.put(b"/registry/pods/default/web", b"k8s\0 /events/ and /leases/ in a value mean nothing")
    (directory / "etcd.db").write_bytes(database.to_bytes())
    return directory / "etcd.db"


LEASE, RENEWED = b"/registry/leases/kube-node-lease/cp1", b'{"spec":{"renewTime":"2020-10-15T15:35:35.000000Z"}}'


@pytest.mark.parametrize(
    ("key", "value"),
    [
        pytest.param(LEASE, lease(TAKEN), id="a Lease"),
        pytest.param(b"kubernetes.io/leases/kube-system/scheduler", lease(TAKEN), id="a Lease of OpenShift"),
        pytest.param(LEASE, RENEWED, id="a Lease in JSON"),
        pytest.param(b"/registry/events/default/pod.1", event(TAKEN), id="an Event"),
        pytest.param(
            b"/registry/services/endpoints/kube-system/kube-scheduler", stored(field(1, RENEWED)), id="an annotation"
        ),
    ],
)
def test_time_is_told_by(tmp_path: Path, key: bytes, value: bytes) -> None:
    assert newest_time_in(database_with(tmp_path, (key, value)), now=NOW) == TAKEN


def test_what_does_not_parse_tells_nothing(tmp_path: Path) -> None:
    """An encrypted object, or one of another version, is passed over, among several levels of pages."""
    values = (b"", b"k8s\0", b"k8s\0\xff\xff", b"k8s:enc:aescbc:v1:key1:\1\2", stored(b""), stored(field(2, b"\xff")))

    assert newest_time_in(database_with(tmp_path, *((LEASE, value) for value in values), others=3000), now=NOW) is None


def test_the_newest_time_counts_and_a_wrong_clock_does_not(tmp_path: Path) -> None:
    """One node that lives in 2036 does not make a backup new."""
    key = b"/registry/leases/kube-node-lease/cp%d"
    times = (moment("2020-10-15 15:30"), TAKEN, moment("2036-01-01"), moment("1970-01-02"))
    path = database_with(tmp_path, *((key % number, lease(at)) for number, at in enumerate(times)))

    assert newest_time_in(path, now=NOW) == TAKEN


def test_a_damaged_database_is_damaged(tmp_path: Path) -> None:
    path = tmp_path / "etcd.db"
    path.write_bytes(bytes(8192))

    with pytest.raises(SnapshotDamaged):
        newest_time_in(path, now=NOW)


HOUR = timedelta(hours=1)


def watched(name: str, *, hours_ago: int, member: str = "srv-1") -> Snapshot:
    """A good backup of a cluster with one member."""
    found = snapshot(NOW - hours_ago * HOUR)
    file = ExternalBackupLocation(store="s3://theirs/", name=name, size_bytes=9, modified_at=found.taken_at)
    own = TopologyMember(id=f"{ord(member[0]):016x}", name=member, peer_urls=(f"https://{member}:1",), client_urls=())
    return Snapshot.of(found.manifest.replace(watched=file, topology=(own,)), found.verifications)


@pytest.mark.parametrize(
    ("name", "hour"),
    [("etcd-2026-08-20.db", 3), ("etcd-2026-08-20T0100Z.db", 1), ("etcd-2026-08-19.db", 0), ("etcd-2026-08-21.db", 3)],
)
def test_day_in_a_name_goes_with_the_hour_at_which_the_file_was_written(name: str, hour: int) -> None:
    """`etcd-$(date +%F).db` is not as old as its midnight, unless it is a copy; none is younger than its file."""
    assert ListedBackupFile(name, 9, moment("2026-08-20 03:00")).taken_at.hour == hour


@pytest.mark.parametrize("hours_ahead", [-8, -2.5, 0, 1, 5.5, 13.75])
@pytest.mark.parametrize("every_minutes", [10, 60, 24 * 60])
def test_steady_distance_between_names_and_dates_is_a_time_zone(hours_ahead: float, every_minutes: int) -> None:
    """`etcd-$(date +%F_%H%M).db`, also where the clocks went forward since: the newest alone tells that."""
    summer = [each >= 1 for each in range(8)]
    written = [NOW - timedelta(minutes=every_minutes) * each for each in range(8)]
    named = [at + HOUR * (hours_ahead - was) for at, was in zip(written, summer, strict=True)]

    assert taken(named, [at + timedelta(seconds=40) for at in written]) == written


@pytest.mark.parametrize("name", ["etcd-{:%Y-%m-%d}.db", "{:%Y/%m/%d}/etcd-2100.db", "etcd_{:%d_%b_%Y}.db"])
@pytest.mark.parametrize("is_copy", [False, True])
def test_evening_in_america_is_of_its_day(name: str, is_copy: bool) -> None:
    """21:00 in Los Angeles is the next day in UTC, and that backup is no day old, unless all were copied at once."""
    days = [moment("2026-08-30 00:00") + 24 * HOUR * each for each in range(4)]
    dates = [(days[-1] if is_copy else day) + 29 * HOUR for day in days]
    files = [ListedBackupFile(name.format(day), 9, date) for day, date in zip(days, dates, strict=True)]

    found = plan_backup_scan(files, read_tokens=(), skipped_tokens=(), newest=99, now=None).to_read[::-1]

    assert [file.taken_at for file in found] == (days if is_copy else dates)


@pytest.mark.parametrize("hours_between_copies", [6, 1000])
def test_copies_with_new_dates_tell_no_time_zone(hours_between_copies: int) -> None:
    """Whoever copies all files, or the newest ones now and then, makes no backup younger."""
    written = [NOW - HOUR * each for each in range(4, 40)]
    copied = [NOW - HOUR * ((each - 4) // hours_between_copies * hours_between_copies) for each in range(4, 40)]

    assert taken(written, copied) == written


def test_single_file_that_was_copied_keeps_the_clock_of_its_neighbours() -> None:
    written = [NOW - 24 * HOUR * each for each in range(6)]
    dates = [NOW if number == 3 else at for number, at in enumerate(written)]

    assert taken([at - 7 * HOUR for at in written], dates) == written


def taken(named: list[datetime], dates: list[datetime]) -> list[datetime]:
    """Return when files were taken whose names have a date and a time without a zone."""
    files = [ListedBackupFile(f"etcd-{at:%Y-%m-%d_%H%M}.db", 9, date) for at, date in zip(named, dates, strict=True)]
    found = {
        file.name: file.taken_at
        for file in plan_backup_scan(files, read_tokens=(), skipped_tokens=(), newest=99, now=None).to_read
    }
    return [found[file.name] for file in files]


def test_what_others_write_every_minute_hides_no_backup() -> None:
    """Names that say nothing have a limit of their own."""
    others = [ListedBackupFile(f"orders/{minute}", 9, NOW - minute * HOUR / 60) for minute in range(30)]
    backups = [ListedBackupFile(f"etcd/{day}", 9, NOW - day * 24 * HOUR) for day in range(1, 5)]

    found = plan_backup_scan([*others, *backups], read_tokens=(), skipped_tokens=(), newest=3, now=None)

    assert [file.name for file in found.to_read] == ["orders/0", "orders/1", "orders/2", "etcd/1", "etcd/2", "etcd/3"]
    assert found.beyond_limit == 28


def test_one_short_gap_makes_no_hourly_job() -> None:
    """Of two gaps the longer one is what can be expected."""
    files = [watched(f"{hours}.db", hours_ago=hours) for hours in (25, 24, 0)]

    assert estimate_backup_interval(Catalog("edge", tuple(files)), None) == 24 * HOUR


def test_clusters_of_one_place_are_told_by_their_files() -> None:
    """kops keeps those of two beside each other; the newest comes first."""
    files = [
        watched(f"backups/{kind}/2026-08-20T{12 - hours:02}:00:00Z-000001/etcd.backup.gz", hours_ago=hours, member=kind)
        for hours in (3, 2, 1)
        for kind in ("events", "main")
    ]

    found = group_backups_by_cluster(Catalog("edge", tuple(files)))

    assert [(*each.members, each.files) for each in found] == [("main", "backups/main/"), ("events", "backups/events/")]
