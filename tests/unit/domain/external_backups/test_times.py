"""Determining the time and the cluster of an external backup from its name, modification time and contents."""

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
from etcd_dr.workflows.snapshots.data_time import newest_time_in
from fakes.catalog import catalog_of, snapshot, utc_time
from fakes.etcd_database import EtcdDatabase

NOW = utc_time("2026-08-20 12:00")
EXACT = ParsedBackupName(taken_at=utc_time("2023-08-20 10:00"))
NO_ZONE = ParsedBackupName(taken_at=utc_time("2023-08-20 10:00"), assumption="the node's time zone is UTC")
FOLDER = ParsedBackupName(
    taken_at=utc_time("2026-08-20"), assumption="the directory name contains the backup date", is_approximate=True
)
NO_DATE = ParsedBackupName()
PARTIAL_DATE = ParsedBackupName(partial_date=partial_date_in_name("etcd-04-05-2024.db"))
FUTURE = NOW + timedelta(seconds=1)
MAY = utc_time("2024-05-04 03:00")
DATABASE_TIME = utc_time("2023-08-20 09:59")
MODIFIED_AT = utc_time("2026-08-20 11:59")


def make_evidence(
    name: ParsedBackupName = NO_DATE, database: datetime | None = None, changed_at: datetime = MODIFIED_AT
) -> ImportTimeEvidence:
    """Return the evidence for a file at revision 100."""
    return ImportTimeEvidence(None, name, database, changed_at, 100)


def catalog_with(revisions: dict[str, int]) -> Catalog:
    return catalog_of(*(snapshot(at, revision=revision) for at, revision in revisions.items()))


@pytest.mark.parametrize(
    ("evidence", "revisions", "taken_at", "origin"),
    [
        pytest.param(
            ImportTimeEvidence(MAY, EXACT, DATABASE_TIME, MODIFIED_AT, 100),
            {},
            MAY,
            "option",
            id="explicit option overrides everything",
        ),
        pytest.param(
            make_evidence(EXACT, DATABASE_TIME), {}, EXACT.taken_at, "name", id="exact name overrides the database"
        ),
        pytest.param(
            make_evidence(NO_ZONE, DATABASE_TIME),
            {},
            DATABASE_TIME,
            "database",
            id="database overrides a name without a zone",
        ),
        pytest.param(
            make_evidence(NO_DATE, DATABASE_TIME), {}, DATABASE_TIME, "database", id="database overrides mtime"
        ),
        pytest.param(make_evidence(NO_ZONE), {}, NO_ZONE.taken_at, "name", id="name without a zone overrides mtime"),
        pytest.param(make_evidence(FOLDER), {}, FOLDER.taken_at, "name", id="directory name overrides mtime"),
        pytest.param(make_evidence(), {}, MODIFIED_AT, "file", id="mtime is the fallback"),
        pytest.param(make_evidence(PARTIAL_DATE, changed_at=MAY), {}, MAY, "file", id="mtime matches a partial date"),
        pytest.param(
            make_evidence(),
            {"2026-08-19 03:00": 90, "2026-08-20 03:00": 100},
            MODIFIED_AT,
            "file",
            id="mtime is consistent with stored revisions",
        ),
        pytest.param(
            make_evidence(EXACT, DATABASE_TIME),
            {"2020-08-18": 900},
            EXACT.taken_at,
            "name",
            id="exact name despite a revision regression",
        ),
        pytest.param(
            make_evidence(ParsedBackupName(taken_at=utc_time("2036-01-01")), DATABASE_TIME),
            {},
            DATABASE_TIME,
            "database",
            id="name in the distant future is ignored",
        ),
        pytest.param(
            ImportTimeEvidence(FUTURE, EXACT, DATABASE_TIME, MODIFIED_AT, 100),
            {},
            NOW,
            "present",
            id="future option is clamped",
        ),
        pytest.param(
            make_evidence(ParsedBackupName(taken_at=FUTURE), DATABASE_TIME),
            {},
            NOW,
            "present",
            id="future name is clamped",
        ),
        pytest.param(make_evidence(changed_at=FUTURE), {}, NOW, "present", id="future mtime is clamped"),
    ],
)
def test_uses_the_most_reliable_time_and_warns_unless_it_is_exact(
    evidence: ImportTimeEvidence, revisions: dict[str, int], taken_at: datetime, origin: str
) -> None:
    time = determine_imported_time(evidence, catalog_with(revisions), now=NOW)

    assert (time.taken_at, time.origin) == (taken_at, origin)
    assert bool(time.warnings) == (origin not in ("option", "name") or bool(evidence.name.assumption))
    assert origin != "present" or "future" in time.warnings[-1]


@pytest.mark.parametrize(
    ("name", "revisions", "message"),
    [
        pytest.param(NO_DATE, {"2026-08-18 03:00": 900}, "is at revision 100", id="mtime too new for the revision"),
        pytest.param(
            FOLDER, {"2026-08-18 03:00": 900}, "is at revision 100", id="directory date too new for the revision"
        ),
        pytest.param(NO_DATE, {"2026-08-20 11:59:30": 50}, "is at revision 100", id="mtime too old for the revision"),
        pytest.param(PARTIAL_DATE, {}, "2024-04-05 or 2024-05-04", id="mtime contradicts a partial date"),
    ],
)
def test_rejects_a_time_that_contradicts_other_evidence(
    name: ParsedBackupName, revisions: dict[str, int], message: str
) -> None:
    """Old data with a new date would be restored as the latest snapshot, and the actual latest would be pruned."""
    catalog = catalog_with(revisions)

    with pytest.raises(TimeUnknown, match=message) as caught:
        determine_imported_time(make_evidence(name), catalog, now=NOW)

    assert all(caught.value.context["snapshot_id"] == str(entry.id) for entry in catalog.snapshots)


@pytest.mark.parametrize("name", [replace(NO_ZONE, taken_at=FOLDER.taken_at), FOLDER], ids=["zone", "day"])
def test_adjusts_an_approximate_time_to_match_the_revision_order(name: ParsedBackupName) -> None:
    """For example, 03:00 in a file name from Tokyo is nine hours before 03:00 UTC."""
    catalog = catalog_with({"2026-08-19 22:00": 90, "2026-08-19 23:00": 900})

    time = determine_imported_time(make_evidence(name), catalog, now=NOW)

    assert (time.taken_at, time.origin) == (utc_time("2026-08-19 22:59:59"), "name")
    assert str(catalog.snapshots[1].id) in time.warnings[0]


def member(member_id: str = "1", name: str = "m1", url: str = "https://10.0.0.1:2380") -> TopologyMember:
    return TopologyMember(id=member_id, name=name, peer_urls=(url,), client_urls=())


def snapshot_with_members(*topology: TopologyMember) -> Snapshot:
    plain = snapshot("2026-08-19")
    return Snapshot.of(plain.manifest.replace(topology=topology))


def test_one_shared_member_id_name_or_url_identifies_the_cluster() -> None:
    """A recovery changes IDs but keeps names or addresses. A migration changes addresses but keeps names."""
    catalog = catalog_of(snapshot_with_members(member(), member("5", "", "https://10.0.0.5:2380")))
    related = [member(), member("1", "z", "https://z:2380"), member("2", "m1", "https://z:2380"), member("2", "z")]
    unrelated = [member("2", "z", "https://z:2380"), member("2", "", "https://z:2380")]

    assert [
        candidate for candidate in (*related, *unrelated) if catalog.shares_no_member_with((candidate,))
    ] == unrelated


def test_backup_is_not_foreign_if_either_member_list_is_unknown() -> None:
    assert not catalog_of().shares_no_member_with((member(),))
    assert not catalog_of(snapshot_with_members()).shares_no_member_with((member(),))
    assert not catalog_of(snapshot_with_members(member())).shares_no_member_with(())


TAKEN = utc_time("2020-10-15 15:35:35")


def stored(body: bytes) -> bytes:
    """Encode an object as the API server does: a magic prefix followed by runtime.Unknown."""
    return b"k8s\0" + field(1, field(1, b"v1") + field(2, b"Kind")) + field(2, body) + field(3, b"")


def lease(renewed: datetime) -> bytes:
    return stored(
        field(1, field(1, b"cp1")) + field(2, field(1, b"cp1") + field(4, field(1, int(renewed.timestamp()))))
    )


def event(last: datetime) -> bytes:
    return stored(field(1, field(1, b"pod.1")) + field(3, b"Pulled") + field(7, field(1, int(last.timestamp()))))


def database_with(directory: Path, *records: tuple[bytes, bytes], others: int = 50) -> Path:
    """Write a database with these records among others, in order."""
    database = EtcdDatabase.with_keys(others)
    for key, value in records:
        database.put(key, value)
        database.put(b"/registry/pods/default/web", b"k8s\0 /events/ and /leases/ in a value mean nothing")
    (directory / "etcd.db").write_bytes(database.to_bytes())
    return directory / "etcd.db"


LEASE = b"/registry/leases/kube-node-lease/cp1"
RENEWED = b'{"spec":{"renewTime":"2020-10-15T15:35:35.000000Z"}}'


@pytest.mark.parametrize(
    ("key", "value"),
    [
        pytest.param(LEASE, lease(TAKEN), id="a Lease"),
        pytest.param(b"kubernetes.io/leases/kube-system/scheduler", lease(TAKEN), id="an OpenShift Lease"),
        pytest.param(LEASE, RENEWED, id="a Lease in JSON"),
        pytest.param(b"/registry/events/default/pod.1", event(TAKEN), id="an Event"),
        pytest.param(
            b"/registry/services/endpoints/kube-system/kube-scheduler", stored(field(1, RENEWED)), id="an annotation"
        ),
    ],
)
def test_reads_the_time_from_a_kubernetes_object(tmp_path: Path, key: bytes, value: bytes) -> None:
    assert newest_time_in(database_with(tmp_path, (key, value)), now=NOW) == TAKEN


def test_skips_encrypted_and_unparsable_objects(tmp_path: Path) -> None:
    """The database is large enough to have several levels of pages."""
    values = (b"", b"k8s\0", b"k8s\0\xff\xff", b"k8s:enc:aescbc:v1:key1:\1\2", stored(b""), stored(field(2, b"\xff")))

    assert newest_time_in(database_with(tmp_path, *((LEASE, value) for value in values), others=3000), now=NOW) is None


def test_uses_the_newest_plausible_time_in_the_database(tmp_path: Path) -> None:
    """One node with a wrong clock must not make a backup appear newer."""
    key = b"/registry/leases/kube-node-lease/cp%d"
    times = (utc_time("2020-10-15 15:30"), TAKEN, utc_time("2036-01-01"), utc_time("1970-01-02"))
    path = database_with(tmp_path, *((key % number, lease(at)) for number, at in enumerate(times)))

    assert newest_time_in(path, now=NOW) == TAKEN


def test_reading_the_time_from_a_damaged_database_raises(tmp_path: Path) -> None:
    path = tmp_path / "etcd.db"
    path.write_bytes(bytes(8192))

    with pytest.raises(SnapshotDamaged):
        newest_time_in(path, now=NOW)


HOUR = timedelta(hours=1)


def external_backup(name: str, *, hours_ago: int, member: str = "srv-1") -> Snapshot:
    """Return a verified backup of a single-member cluster."""
    base = snapshot(NOW - hours_ago * HOUR)
    file = ExternalBackupLocation(store="s3://theirs/", name=name, size_bytes=9, modified_at=base.taken_at)
    only_member = TopologyMember(
        id=f"{ord(member[0]):016x}", name=member, peer_urls=(f"https://{member}:1",), client_urls=()
    )
    return Snapshot.of(base.manifest.replace(watched=file, topology=(only_member,)), base.verifications)


@pytest.mark.parametrize(
    ("name", "hour"),
    [("etcd-2026-08-20.db", 3), ("etcd-2026-08-20T0100Z.db", 1), ("etcd-2026-08-19.db", 0), ("etcd-2026-08-21.db", 3)],
)
def test_date_in_a_name_is_combined_with_the_modification_time(name: str, hour: int) -> None:
    """`etcd-$(date +%F).db` is dated at midnight only if it was copied later. A backup is never newer than its file."""
    assert ListedBackupFile(name, 9, utc_time("2026-08-20 03:00")).taken_at.hour == hour


@pytest.mark.parametrize("hours_ahead", [-8, -2.5, 0, 1, 5.5, 13.75])
@pytest.mark.parametrize("every_minutes", [10, 60, 24 * 60])
def test_infers_the_time_zone_from_a_constant_offset_between_names_and_mtimes(
    hours_ahead: float, every_minutes: int
) -> None:
    """The names come from `etcd-$(date +%F_%H%M).db`. Daylight saving time started just before the newest backup."""
    written = [NOW - timedelta(minutes=every_minutes) * index for index in range(8)]
    local_times = [at + HOUR * (hours_ahead - 1) for at in written]
    local_times[0] += HOUR

    assert inferred_times(local_times, [at + timedelta(seconds=40) for at in written]) == written


@pytest.mark.parametrize("name", ["etcd-{:%Y-%m-%d}.db", "{:%Y/%m/%d}/etcd-2100.db", "etcd_{:%d_%b_%Y}.db"])
@pytest.mark.parametrize("is_copy", [False, True])
def test_mtime_on_the_next_utc_day_is_used_unless_all_files_were_copied(name: str, is_copy: bool) -> None:
    """21:00 in Los Angeles is already the next day in UTC."""
    days = [utc_time("2026-08-30 00:00") + 24 * HOUR * index for index in range(4)]
    mtimes = [(days[-1] if is_copy else day) + 29 * HOUR for day in days]
    files = [ListedBackupFile(name.format(day), 9, mtime) for day, mtime in zip(days, mtimes, strict=True)]

    planned = plan_backup_scan(files, read_tokens=(), skipped_tokens=(), newest=99, now=None).to_read[::-1]

    assert [file.taken_at for file in planned] == (days if is_copy else mtimes)


@pytest.mark.parametrize("hours_between_copies", [6, 1000])
def test_does_not_infer_a_time_zone_from_copied_files(hours_between_copies: int) -> None:
    """Copying files, all at once or in batches, must not make the backups appear newer."""
    written = [NOW - HOUR * age for age in range(4, 40)]
    copied = [NOW - HOUR * ((age - 4) // hours_between_copies * hours_between_copies) for age in range(4, 40)]

    assert inferred_times(written, copied) == written


def test_single_copied_file_uses_the_time_zone_of_the_other_files() -> None:
    written = [NOW - 24 * HOUR * index for index in range(6)]
    mtimes = [NOW if number == 3 else at for number, at in enumerate(written)]

    assert inferred_times([at - 7 * HOUR for at in written], mtimes) == written


def inferred_times(local_times: list[datetime], mtimes: list[datetime]) -> list[datetime]:
    """Return the backup times of files whose names contain a local time without a zone."""
    files = [
        ListedBackupFile(f"etcd-{at:%Y-%m-%d_%H%M}.db", 9, mtime) for at, mtime in zip(local_times, mtimes, strict=True)
    ]
    times = {
        file.name: file.taken_at
        for file in plan_backup_scan(files, read_tokens=(), skipped_tokens=(), newest=99, now=None).to_read
    }
    return [times[file.name] for file in files]


def test_frequently_written_unrelated_files_do_not_displace_backups() -> None:
    """Files whose names do not suggest a backup have a separate limit."""
    others = [ListedBackupFile(f"orders/{minute}", 9, NOW - minute * HOUR / 60) for minute in range(30)]
    backups = [ListedBackupFile(f"etcd/{day}", 9, NOW - day * 24 * HOUR) for day in range(1, 5)]

    plan = plan_backup_scan([*others, *backups], read_tokens=(), skipped_tokens=(), newest=3, now=None)

    assert [file.name for file in plan.to_read] == ["orders/0", "orders/1", "orders/2", "etcd/1", "etcd/2", "etcd/3"]
    assert plan.beyond_limit == 28


def test_backup_interval_is_the_longer_of_two_gaps() -> None:
    files = [external_backup(f"{hours}.db", hours_ago=hours) for hours in (25, 24, 0)]

    assert estimate_backup_interval(Catalog("edge", tuple(files)), None) == 24 * HOUR


def test_groups_the_backups_in_one_location_by_cluster() -> None:
    """kops stores the backups of two etcd clusters side by side. The group with the newest backup comes first."""
    files = [
        external_backup(
            f"backups/{kind}/2026-08-20T{12 - hours:02}:00:00Z-000001/etcd.backup.gz", hours_ago=hours, member=kind
        )
        for hours in (3, 2, 1)
        for kind in ("events", "main")
    ]

    groups = group_backups_by_cluster(Catalog("edge", tuple(files)))

    assert [(*group.members, group.files) for group in groups] == [
        ("main", "backups/main/"),
        ("events", "backups/events/"),
    ]
