"""Backups that other tools write are found, proven and watched where they lie, and nothing is written there."""

from __future__ import annotations

import gzip
from collections import Counter
from collections.abc import Iterator
from contextlib import AbstractContextManager
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
import zstandard

from builders.environment import FakeEnvironment
from etcd_dr.adapters.codec import EnvelopeDecoder, read_identity_files
from etcd_dr.config.cluster import ObjectivesSection, WatchSection
from etcd_dr.config.stores import StoreSection
from etcd_dr.config.target import Target
from etcd_dr.domain.external_backups.evaluation import evaluate_external_files
from etcd_dr.domain.external_backups.ledger import ExternalBackupLedger
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.readiness.report import Month
from etcd_dr.domain.readiness.report_rules import build_monthly_report
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.errors import EtcdDrError, LocalStorageFull, StoreDenied, StoreError, StoreUnreachable
from etcd_dr.operator.controller import ClusterController, initial_cluster_state
from etcd_dr.operator.leadership import SoleLeadership
from etcd_dr.operator.metrics import OperatorMetrics
from etcd_dr.operator.scope import ClusterScope
from etcd_dr.operator.status import StatusBoard
from etcd_dr.wiring.members import EmptyClusterObserver
from etcd_dr.workflows.external_backups.store import ExternalBackupFiles, ExternalBackupStore
from etcd_dr.workflows.health.check_health import HealthMonitor
from etcd_dr.workflows.readiness.report import read_month
from etcd_dr.workflows.readiness.settings import report_settings
from etcd_dr.workflows.snapshots.removal import delete_snapshot
from fakes.backup_files import snapshot_bytes, tarred, zipped
from fakes.catalog import moment
from fakes.object_store import FakeObjectStore
from fakes.toolset import GivenToolset

NOON, HOUR = moment("2026-08-20 12:00"), timedelta(hours=1)
PLAIN = snapshot_bytes()


class StoreOfAnotherTool:
    """Has the rights to list and to get. Anything else that is asked of it fails the test."""

    def __init__(self, held: FakeObjectStore) -> None:
        self._held, self.list, self.head = held, held.list, held.head
        self.reads: Counter[str] = Counter()

    def url(self, key: str = "") -> str:
        return f"s3://rke2-backups/{key}"

    def read(self, key: str) -> AbstractContextManager[Iterator[bytes]]:
        self.reads[key] += 1
        return self._held.read(key)

    def close(self) -> None: ...

    def __getattr__(self, name: str) -> Any:
        raise AssertionError(f"{name} was asked of a store that is only watched")


class WatchWorld(FakeEnvironment):
    """The operator over the `backups` of another tool; proofs are kept in the `own` store."""

    layout = ClusterLayout(prefix="proofs", cluster="edge")

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, now=NOON)
        self.own, self.backups = self.store, FakeObjectStore(now=self.clock.now)
        self.other = StoreOfAnotherTool(self.backups)
        store = StoreSection.model_validate({"name": "proofs", "directory": {"path": "/unused"}, "prefix": "proofs"})
        self.target = Target(name="edge", store=store, watch=WatchSection(store="rke2-backups"))
        self.restart()

    def restart(self, **settings: object) -> None:
        """Forget everything that a new process would not know."""
        self.target = self.target.replace(**settings)
        files = ExternalBackupFiles(self.other, prefix="rke2", may_grow=True)
        self.store = ExternalBackupStore(self.own, files, self.layout)
        self.board = StatusBoard([initial_cluster_state(self.target, now=self.clock.now(), reading_interval=HOUR / 12)])
        leadership = SoleLeadership(["edge"], self.cancellation)
        scope = ClusterScope(
            target=self.target,
            archive=self.archive,
            watch=HealthMonitor(cluster="edge", observer=EmptyClusterObserver(self.clock), events=self.events),
            context=self.context,
            board=self.board,
            metrics=OperatorMetrics(self.board, leadership=leadership, clock=self.clock),
            leadership=leadership,
            tools=lambda stop: replace(self.ports, context=self.context.with_cancellation(stop)),
        )
        self.controller = ClusterController(scope, files)

    @property
    def ports(self) -> GivenToolset:
        """Neither members nor an encoder: nothing has to be configured for them."""
        known = {"context": self.context, "store": self.store, "layout": self.layout, "scratch": self.scratch}
        return GivenToolset(**known, decoder=EnvelopeDecoder(read_identity_files(())))

    def write(self, name: str, body: bytes | None = None, *, hours_ago: int = 0) -> None:
        """Let the other tool write a file. Without a body it is a snapshot, with a lower revision the older it is."""
        at = self.clock.now() - hours_ago * HOUR
        body = snapshot_bytes(max(1, 100 + (at - NOON) // HOUR)) if body is None else body
        self.backups.plant(f"rke2/{name}", body, modified_at=at)

    def remove(self, name: str) -> None:
        self.backups.lose(f"rke2/{name}")

    def look(self, minutes_later: float = 0) -> None:
        """Do what the operator does every five minutes."""
        self.clock.advance(minutes_later * 60)
        self.controller.scan_external_backups()
        self.controller.refresh()
        self.controller.check_health()

    @property
    def findings(self) -> dict[str, str]:
        """What health finds, worse than a note: codes with their severities."""
        found = self.board.of("edge").report.findings
        return {each.code: each.severity.value for each in found if each.severity is not Severity.INFO}

    @property
    def catalog(self) -> Catalog:
        return self.board.of("edge").catalog

    @property
    def ledger(self) -> ExternalBackupLedger:
        return self.board.of("edge").watched

    @property
    def names(self) -> list[str]:
        """The files behind the snapshots of the catalogue, oldest first."""
        return [each.manifest.watched.name for each in self.catalog.snapshots]


def test_growing_bucket_is_watched_for_hours(world: WatchWorld) -> None:
    """Each file is read once, old ones go calmly, and findings come when the job fails and end when it works."""
    written: list[str] = []
    said: list[dict[str, str]] = []
    for hour in range(12):
        world.look(5)
        world.look(50)
        name, is_broken = f"etcd-snapshot-node-1-{world.clock.now().timestamp():.0f}.zip", hour in (6, 7, 8)
        written.append(name)
        world.write(name, b"" if is_broken else zipped({"db": snapshot_bytes(50 + hour)}))
        world.look()  # it was written to just now, and is left until it rests
        assert name not in world.names
        if len(written) > 5:  # what retention of the other tool keeps
            world.remove(written[-6])
        world.look(5)
        said.append(world.findings)

    assert [said[hour] for hour in (5, 6, 9)] == [{}, {"watch.bad_files": "warning"}, {}]
    assert said[7]["watch.bad_files"] == "critical"
    assert said[8]["snapshot.stale"] == "critical"
    assert world.names == [written[7 + 2], written[10], written[11]]
    assert list(world.other.reads.values()) == [1] * 9  # an empty file is known without reading it
    assert len([key for key in world.own.keys if key.startswith(world.layout.removed)]) == 6
    assert world.controller.check_schedule() is None, "no snapshot is taken of a watched cluster"


def test_restart_reads_nothing_twice(world: WatchWorld) -> None:
    """What was read is known by our own store, good or bad, also where a newer release wrote the records."""
    for hour in range(1, 8):
        world.write(f"backup-{hour}.db", hours_ago=hour)
    world.write("etcd-cut.db.gz", gzip.compress(PLAIN)[:-2000], hours_ago=2)
    world.look()

    world.restart()
    world.look(5)
    assert world.names == [f"backup-{hour}.db" for hour in range(7, 0, -1)]
    for key in [key for key in world.own.keys if key.endswith("manifest.json")]:
        world.own.plant(key, world.own.body(key).replace(b'"version":1', b'"version":2'))
    world.restart()
    world.look()

    assert set(world.other.reads.values()) == {1}


@pytest.mark.parametrize(
    ("name", "body"),
    [
        pytest.param("etcd-snapshot-node-1-1787180400", PLAIN, id="k3s"),
        pytest.param("on-demand-node-2-1787180400.zip", zipped({"etcd-snapshot": PLAIN}), id="k3s, compressed"),
        pytest.param("2026-08-20T03:00:00Z_etcd.zip", zipped({"etcd-snapshot": PLAIN}), id="rke"),
        pytest.param("snapshot_2026-08-20_030000.db", PLAIN, id="OpenShift"),
        pytest.param("edge-2026-08-20T03:00:00Z.snap.zst", zstandard.compress(PLAIN), id="talos-backup"),
        pytest.param("etcd/main/2026-08-20T03:00:00Z-000001/etcd.backup.gz", gzip.compress(PLAIN), id="kops"),
        pytest.param("v2/Full-00000000-00000050-1787194800.gz", gzip.compress(PLAIN), id="Gardener"),
        pytest.param(
            "nightly.tar.gz",
            gzip.compress(tarred({"backup/README": b"from cron\n", "backup/etcd.db": PLAIN})),
            id="tar czf",
        ),
        pytest.param("db", PLAIN[:-32], id="copied from a data directory"),
    ],
)
def test_file_is_proven_and_opened_where_it_lies(world: WatchWorld, name: str, body: bytes) -> None:
    """Whatever the envelope is, a later reader undoes it from the stored object alone."""
    world.write(name, body, hours_ago=2)
    world.look()

    [snapshot] = world.catalog.snapshots
    assert (snapshot.is_verified, world.names) == (True, [name])
    assert [proof.passed for proof in world.verify(snapshot, record=False).verifications] == [True, True]


def test_what_is_no_backup_is_passed_over_and_counted(world: WatchWorld) -> None:
    """Archives beside snapshots, unfinished files, notes and the backups of others are no faults."""
    beside = ("static_kuberesources_2026-08-20_030000.tar.gz", "x/_etcd_backup.meta", "x/control/etcd-cluster-created")
    others = ("v2/Incr-00000051-00000060-1787194800.gz", "v1/prod/snapshots/20260820T030000Z-9f2c41d07b6a/data")
    for name in (*beside, *others, "a.db.part", "good.db.sha256"):
        world.write(name, b"x", hours_ago=1)
    world.write("postgres.gz", gzip.compress(bytes(range(256)) * 4096, compresslevel=0), hours_ago=1)
    world.look()

    assert sum(world.ledger.passed_over.values()) == 8
    assert world.ledger.failed_backups == ()
    assert "postgres.gz" in [file.name for file in world.ledger.skipped]
    assert f"rke2/{others[1]}" not in world.other.reads
    assert set(world.other.reads.values()) == {1}
    assert "watch.bad_files" not in world.findings


def test_bad_file_that_is_named_as_good_ones_is_a_bad_backup(world: WatchWorld) -> None:
    """`etcdctl snapshot save $(date +%a).db` in a cron job: no name says etcd, and a full disk must not go unseen."""
    world.write("mon.db", hours_ago=72)
    world.write("tue.db", PLAIN[:9000], hours_ago=48)
    world.write("wed.db", b"", hours_ago=24)
    world.write("notes", b"", hours_ago=1)
    world.look()

    assert [(file.name, file.fault) for file in world.ledger.failed_backups] == [
        ("wed.db", "EMPTY"),
        ("tue.db", "DAMAGED"),
    ]
    assert "watch.bad_files" in world.findings


def test_only_the_newest_of_many_are_read(world: WatchWorld) -> None:
    """Ten thousand old files do not cost a week, and what is left out is said."""
    world.restart(watch=WatchSection(store="rke2-backups", newest=3))
    for day in range(1, 21):
        world.write(f"snapshot_2026-08-{20 - day // 2:02}_{day % 2}30000.db", PLAIN, hours_ago=12 * day)
    world.look()

    assert (len(world.other.reads), world.ledger.beyond_limit) == (3, 17)


def test_loss_of_the_newest_file_is_news_and_of_an_old_one_is_not(world: WatchWorld) -> None:
    """The other tool removes old files as it likes. Nobody removes the newest on purpose."""
    for day in (3, 2, 1):
        world.write(f"backup-{day}.db", hours_ago=24 * day)
    world.look()
    world.remove("backup-3.db")
    world.look(5)
    assert world.findings == {}

    world.remove("backup-1.db")
    world.look(5)
    assert "snapshot.damaged_newest" in world.findings
    assert "no longer exists in s3://rke2-backups/rke2/" in world.catalog.snapshots[-1].damage
    assert world.catalog.newest_verified is not None


def test_job_that_rests_on_weekends_is_not_late_on_sunday(world: WatchWorld) -> None:
    """How often the other tool writes is learned from its files; without enough of them nothing is late."""
    for day in (2, 3, *range(6, 11), *range(13, 18)):  # NOON is a Thursday
        world.write(f"snapshot_2026-08-{20 - day:02}_120000.db", snapshot_bytes(30 - day), hours_ago=24 * day)
    world.look()

    assert world.board.of("edge").schedule_gap == timedelta(days=3)
    assert world.findings == {}


def test_file_that_nobody_here_can_open_is_told_as_that(world: WatchWorld) -> None:
    """An encrypted zip, and what age encrypted for another key, are not damaged: their key is elsewhere."""
    packed = bytearray(zipped({"db": PLAIN}))
    for header, flags in ((b"PK\x03\x04", 6), (b"PK\x01\x02", 8)):
        packed[packed.index(header) + flags] |= 1
    world.write("2026-08-20T03:00:00Z_etcd.zip", bytes(packed), hours_ago=2)
    world.write("edge-2026-08-20T11:00:00Z.snap.age", b"age-encryption.org/v1\n-> X25519 x\n" + bytes(400), hours_ago=1)
    world.look()

    assert [file.fault for file in world.ledger.bad] == ["NO KEY", "NO KEY"]
    assert world.findings["watch.bad_files"] == "warning"


def test_one_file_that_may_not_be_read_hides_no_other(world: WatchWorld) -> None:
    """It is told, and read as soon as somebody gives the right; where not one file may be read, that is the answer."""
    denied = StoreDenied("permission denied", subject="rke2/etcd-2026-08-20.db", next_step="Give it the right to read.")
    world.write("a.db", hours_ago=2)
    world.backups.fail("read", denied)
    world.look()
    assert world.ledger is None

    world.look()
    world.write("etcd-2026-08-20.db", hours_ago=1)
    world.backups.fail("read", denied)
    world.look(5)
    assert (world.names, world.findings) == (["a.db"], {"watch.bad_files": "warning"})

    world.look(5)
    assert (world.names, world.findings) == (["a.db", "etcd-2026-08-20.db"], {})


@pytest.mark.parametrize(
    ("refusal", "operations"),
    [
        pytest.param(StoreError("lies in an archive tier", next_step="Bring it back."), ["read"], id="an archive tier"),
        pytest.param(
            StoreError("the file system failed (EIO)", next_step="See dmesg."), ["read", "head"], id="a failing disk"
        ),
        pytest.param(StoreUnreachable("no answer in time", next_step="Try again."), ["read"], id="no answer"),
        pytest.param(EtcdDrError("unexpected ValueError", next_step="Report it."), ["read"], id="a bug"),
        pytest.param(
            LocalStorageFull("36 MB free, a scratch copy needs 8000 MB", next_step="Free some space."),
            ["read"],
            id="no room",
        ),
    ],
)
def test_one_unreadable_file_ends_no_round(world: WatchWorld, refusal: EtcdDrError, operations: list[str]) -> None:
    """Whatever the reason: it is told, with what to do, and the file is read when that is over."""
    world.write("etcd-2.db", hours_ago=1)
    world.write("etcd-1.db", hours_ago=2)
    for operation in operations:
        world.backups.fail(operation, refusal)

    world.look()
    finding = next(evaluate_external_files(world.ledger, last_good_at=NOON - 2 * HOUR))
    assert world.names == ["etcd-1.db"]
    assert (finding.severity, finding.next_step) == (Severity.WARNING, refusal.next_step)
    assert f"etcd-2.db: {refusal.message}" in finding.summary

    world.look(5)
    assert (world.names, world.findings) == (["etcd-1.db", "etcd-2.db"], {})


def test_objectives_and_report_go_by_when_files_were_written(world: WatchWorld) -> None:
    """Not by when they were read; and what the other tool removed in its own time is no time without a backup."""
    world.restart(objectives=ObjectivesSection(rpo=13 * HOUR))
    written: list[str] = []
    for hours in (48, 36, 24):
        written.append(f"snapshot_{NOON - hours * HOUR:%Y-%m-%d_%H%M%S}.db")
        world.write(written[-1], hours_ago=hours)
    for run in range(16):
        world.look(12 * 60 - 1)
        if run != 12:  # the one run that fails
            written.append(f"snapshot_{world.clock.now():%Y-%m-%d_%H%M%S}.db")
            world.write(written[-1], snapshot_bytes(100 + run))
            if len(written) > 4:
                world.remove(written[-5])
        world.look(1)

    objectives = world.board.of("edge").objectives_report(world.clock.now())
    month = read_month(world.archive, Month(2026, 8))
    report = build_monthly_report(month, report_settings(world.target, month, is_configured=True))

    assert objectives.history.breaches == 1
    assert timedelta(hours=10) < objectives.history.missed < timedelta(hours=12)
    assert (report.taken, report.verified, len(report.gaps)) == (18, 18, 1)
    assert report.since == NOON - 48 * HOUR
    assert timedelta(hours=10) < report.gaps[0].length < timedelta(hours=12)


def test_store_that_is_gone_is_said_and_loses_nothing(world: WatchWorld) -> None:
    """A bucket that does not answer says nothing about its files."""
    world.write("backup.db", hours_ago=1)
    world.look()
    world.backups.fail("list", StoreUnreachable("connection refused"), times=2)
    world.look(5)
    assert world.findings == {"store.unreachable": "warning"}

    world.look(5)
    assert (world.names, world.findings) == (["backup.db"], {})


def test_record_goes_and_the_file_stays(world: WatchWorld) -> None:
    """Who removes a watched snapshot removes what we know of it. Credentials that may only add stop no look."""
    for hour in (4, 3, 2):
        world.write(f"backup-{hour}.db", hours_ago=hour)
    world.look()

    delete_snapshot(world.archive, world.catalog.snapshots[0], world.catalog, force=False)
    world.look(5)
    assert ("rke2/backup-4.db" in world.backups.keys, world.names) == (True, ["backup-3.db", "backup-2.db"])

    world.own.fail("delete", StoreDenied("not allowed"), times=9)
    world.remove("backup-3.db")
    world.write("backup-1.db", PLAIN, hours_ago=1)  # a lower revision with a newer date is no reason to refuse it
    world.look(5)
    assert (world.names, set(world.other.reads.values())) == (["backup-2.db", "backup-1.db"], {1})
