"""Data is as old as the last moment at which its member was known to be current, not as old as the copy."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from datetime import datetime, timedelta
from pathlib import Path

import pytest

from builders.environment import FakeEnvironment
from builders.operator import OperatorHarness
from etcd_dr.config.cluster import ObjectivesSection
from etcd_dr.domain.changes.change_log import ChangeLog
from etcd_dr.domain.changes.recording import RecordingSettings, change_log_status
from etcd_dr.domain.changes.selection import select_restore_point
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.readiness.objectives import Objectives, ObjectiveStatus, evaluate_objectives, evaluate_rpo
from etcd_dr.domain.snapshots.data_age import format_data_age, latest_data_time
from etcd_dr.domain.snapshots.evaluation import evaluate_age
from etcd_dr.domain.snapshots.manifest import SourceFacts
from etcd_dr.domain.snapshots.member_choice import ObservedMember, choose_member
from etcd_dr.domain.snapshots.selection import AtTime, select
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.summary import DISASTER_COPY_REASON, TIME_LABEL
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.changes.store import RecordedBatch, store_segment
from etcd_dr.workflows.external_backups.import_file import ImportRequest, import_file
from etcd_dr.workflows.snapshots.removal import build_removal_record
from fakes.catalog import snapshot, with_manifest
from fakes.clock import START_TIME
from fakes.codec import FakeEncoder
from fakes.etcd import FakeEtcdMember, snapshot_file
from fakes.etcd_database import EtcdDatabase
from scenarios.external_backups import ExternalBackupMonitor

MINUTE = timedelta(minutes=1)
HOUR = timedelta(hours=1)
EARLIER = START_TIME - 5 * HOUR


@pytest.fixture
def env(tmp_path: Path) -> FakeEnvironment:
    return FakeEnvironment(tmp_path, keys=30)


def lagging(taken_at: datetime, *, revision: int) -> Snapshot:
    return with_manifest(snapshot(taken_at, revision=revision), may_lag=True)


def database_with_renewals(*times: datetime) -> EtcdDatabase:
    database = EtcdDatabase.with_keys(30)
    for number, time in enumerate(times):
        value = f'{{"spec":{{"renewTime":"{time:%Y-%m-%dT%H:%M:%S}.000000Z"}}}}'
        database.put(b"/registry/leases/kube-node-lease/node-%d" % number, value.encode())
    return database


def record_changes(
    env: FakeEnvironment, base: Snapshot, *, last: int, until: datetime, current_at: datetime | None = None
) -> ChangeLog:
    first = base.summary.revision + 1
    batch = RecordedBatch(first, last, base.taken_at, until, 0, b"", base.summary.cluster_id or "")
    store_segment(env.archive, base.id, replace(batch, current_at=current_at), encoder=FakeEncoder(), previous=None)
    return read_change_log(env.archive)


def before_each_stream(monkeypatch: pytest.MonkeyPatch, action: Callable[[], object]) -> None:
    stream = FakeEtcdMember.snapshot

    def start(member: FakeEtcdMember, **deadlines: float) -> object:
        action()
        return stream(member, **deadlines)

    monkeypatch.setattr(FakeEtcdMember, "snapshot", start)


def test_repeated_snapshots_without_quorum_keep_the_time_after_the_good_one_is_pruned(env: FakeEnvironment) -> None:
    good = env.take_snapshot().snapshot
    env.cluster.stop("m1", "m2")
    env.take_snapshot()
    env.store.delete(env.layout.manifest(good.id))

    outcome = env.take_snapshot()

    assert good.manifest.current_at is None
    assert outcome.snapshot.current_at == good.taken_at
    assert any("last known to be current" in warning for warning in outcome.warnings)


def test_first_snapshot_without_quorum_has_an_unknown_age(env: FakeEnvironment) -> None:
    env.cluster.stop("m1", "m2")

    first = env.take_snapshot().snapshot
    second = env.take_snapshot().snapshot

    now = second.taken_at
    rpo = evaluate_rpo(env.catalog, HOUR, now=now)
    assert second.current_at is None
    assert (rpo.status, rpo.age) == (ObjectiveStatus.UNKNOWN, None)
    assert evaluate_age(second, now=now, interval=HOUR, thresholds=Thresholds()).severity is Severity.WARNING
    assert latest_data_time(env.catalog.snapshots, now=now) == first.taken_at
    assert format_data_age(second, now=now + 20 * MINUTE) == ">20m"
    assert build_removal_record(second, at=now, by="test", reason="test").lag is None


def test_lagging_member_inherits_only_from_snapshots_whose_writes_it_has(env: FakeEnvironment) -> None:
    first = env.take_snapshot().snapshot
    old = replace(env.cluster["m3"])
    env.set_database(EtcdDatabase.with_keys(60))
    env.take_snapshot()
    member = env.cluster["m3"]
    member.database, member.revision, member.is_partitioned = old.database, old.revision, True

    stale = env.take_snapshot(endpoint=member.endpoint).snapshot

    assert stale.current_at == first.taken_at


def test_election_that_ends_during_the_snapshot_is_harmless(
    env: FakeEnvironment, monkeypatch: pytest.MonkeyPatch
) -> None:
    env.cluster.stop("m1", "m2")
    before_each_stream(monkeypatch, env.cluster["m1"].start)

    taken = env.take_snapshot().snapshot

    assert taken.current_at == taken.taken_at


def test_unresponsive_member_does_not_age_the_snapshot_of_another(env: FakeEnvironment) -> None:
    env.cluster["m3"].hangs = True

    taken = env.take_snapshot().snapshot

    assert taken.current_at == taken.taken_at


def test_member_without_a_revision_needs_its_own_read(env: FakeEnvironment) -> None:
    """Talos reports no revision, so another member's read shows nothing about a partitioned follower."""
    partitioned, leader = (
        ObservedMember(name, env.connector.connect(env.cluster[name].endpoint).status(deadline=1))
        for name in ("m2", "m1")
    )

    choice = choose_member((replace(partitioned, has_quorum_read=False), leader), quorum_revision=0)

    assert [candidate.observed.endpoint for candidate in choice.candidates] == ["m1", "m2"]


def test_lease_renewals_date_a_member_without_quorum_despite_one_fast_clock(env: FakeEnvironment) -> None:
    env.set_database(database_with_renewals(EARLIER, EARLIER + 4 * MINUTE, EARLIER))
    env.cluster.stop("m1", "m2")

    assert env.take_snapshot().snapshot.current_at == EARLIER


@pytest.mark.parametrize(("renewed_at", "current_at"), [(EARLIER, EARLIER), (START_TIME - MINUTE / 6, START_TIME)])
def test_backup_with_a_new_name_is_as_old_as_its_lease_renewals(
    env: FakeEnvironment, renewed_at: datetime, current_at: datetime
) -> None:
    file = env.directory / f"etcd-{START_TIME:%Y-%m-%dT%H:%M:%SZ}.db"
    file.write_bytes(snapshot_file(database_with_renewals(renewed_at).to_bytes()))

    imported = import_file(file, ImportRequest("test"), env.catalog, dependencies=env.ports).snapshot

    assert (imported.taken_at, imported.current_at) == (START_TIME, current_at)


@pytest.mark.parametrize("fields", [{"may_lag": True}, {"reason": DISASTER_COPY_REASON}])
@pytest.mark.parametrize(("revision", "current_at"), [(100, EARLIER), (99, None)])
def test_stored_manifest_without_the_time_is_dated_from_the_store(
    env: FakeEnvironment, fields: dict[str, object], revision: int, current_at: datetime | None
) -> None:
    env.add_stored_snapshot(snapshot(EARLIER, revision=100))
    env.add_stored_snapshot(with_manifest(snapshot(START_TIME, revision=revision), **fields))

    assert env.catalog.snapshots[-1].current_at == current_at


@pytest.mark.parametrize(
    ("age", "status"),
    [(MINUTE, ObjectiveStatus.UNKNOWN), (55 * MINUTE, ObjectiveStatus.AT_RISK), (2 * HOUR, ObjectiveStatus.BROKEN)],
)
def test_date_of_a_file_can_break_the_rpo_but_cannot_meet_it(
    env: FakeEnvironment, age: timedelta, status: ObjectiveStatus
) -> None:
    imported = with_manifest(snapshot(START_TIME - age), source=SourceFacts(kind="import"), labels={TIME_LABEL: "file"})
    env.add_stored_snapshot(imported)

    rpo = evaluate_rpo(env.catalog, HOUR, now=START_TIME)

    assert (rpo.status, rpo.age, rpo.min_age) == (status, None, age)


@pytest.mark.parametrize("name", ["snapshot.db", "etcd-2026-08-{day}.db"])
def test_fresh_files_of_a_cron_job_raise_no_alarm(tmp_path: Path, name: str) -> None:
    monitor = ExternalBackupMonitor(tmp_path)
    monitor.restart(objectives=ObjectivesSection(rpo=36 * HOUR))

    for day in range(20, 25):
        monitor.add_file(name.format(day=day))
        monitor.scan(minutes_later=10)
        monitor.scan(minutes_later=23 * 60 + 50)
        report = evaluate_objectives(monitor.catalog, Objectives(rpo=36 * HOUR), now=monitor.clock.now())

        assert monitor.findings == {}
        assert (report.rpo.age, report.actionable_status.exit_status) == (None, 0)
        assert not report.history.missed


def test_unknown_age_of_a_lagging_member_is_not_a_success(env: FakeEnvironment) -> None:
    env.add_stored_snapshot(lagging(START_TIME, revision=100))

    report = evaluate_objectives(env.catalog, Objectives(rpo=HOUR), now=START_TIME)

    assert report.actionable_status is ObjectiveStatus.UNKNOWN


@pytest.mark.parametrize(
    ("renewals", "uncompacted", "current_at"), [((), 0, None), ((EARLIER,), 0, EARLIER), ((), 1, START_TIME)]
)
def test_result_of_etcdbrctl_compact_is_not_dated_by_its_name(
    env: FakeEnvironment, renewals: tuple[datetime, ...], uncompacted: int, current_at: datetime | None
) -> None:
    database = database_with_renewals(*renewals)
    database.compact(database.revision - uncompacted)
    file = env.directory / f"Full-00000000-{database.revision:08}-{START_TIME.timestamp():.0f}"
    file.write_bytes(snapshot_file(database.to_bytes()))

    imported = import_file(file, ImportRequest("test"), env.catalog, dependencies=env.ports).snapshot

    assert (imported.taken_at, imported.current_at) == (START_TIME, current_at)


def test_time_selects_the_newest_data_and_not_the_newest_copy(env: FakeEnvironment) -> None:
    good = env.add_stored_snapshot(snapshot(EARLIER, revision=100))
    env.add_stored_snapshot(lagging(EARLIER + HOUR, revision=90))

    assert select(env.catalog, AtTime(START_TIME)).snapshot.id == good.id


def test_later_snapshot_of_a_lagging_member_does_not_hide_the_change_log(env: FakeEnvironment) -> None:
    base = env.add_stored_snapshot(snapshot(EARLIER, revision=100))
    log = record_changes(env, base, last=200, until=EARLIER + HOUR)
    env.add_stored_snapshot(lagging(EARLIER + 2 * HOUR, revision=150))

    latest = log.latest(env.catalog.snapshots)
    at_time = select_restore_point(env.catalog, log, AtTime(START_TIME)).restore_point

    assert (latest.snapshot.id, latest.revision) == (base.id, 200)
    assert at_time.snapshot.id == base.id


def test_snapshot_without_quorum_is_as_current_as_the_change_log_that_it_contains(env: FakeEnvironment) -> None:
    base = env.take_snapshot().snapshot
    until = base.taken_at + MINUTE / 2
    record_changes(env, base, last=base.summary.revision, until=until)
    env.cluster.stop("m1", "m2")

    assert env.take_snapshot().snapshot.current_at == until


def test_changes_from_an_unconfirmed_member_do_not_reduce_the_data_at_risk(env: FakeEnvironment) -> None:
    base = env.add_stored_snapshot(snapshot(EARLIER, revision=100))
    log = record_changes(env, base, last=200, until=START_TIME - MINUTE, current_at=START_TIME - 2 * MINUTE)
    changes = change_log_status(log, env.catalog, RecordingSettings(), observed_at=START_TIME, now=START_TIME)

    assert evaluate_rpo(env.catalog, HOUR, now=START_TIME, changes=changes).age == 2 * MINUTE


def test_scheduled_snapshots_of_a_stale_member_do_not_silence_the_alerts(tmp_path: Path) -> None:
    operator = OperatorHarness(tmp_path, keys=30)
    operator.configure(objectives=ObjectivesSection(rpo=90 * MINUTE))
    operator.check_schedule()
    good = operator.scope.state.catalog.newest
    operator.cluster.stop("m1", "m2")

    for _ in range(18):
        operator.clock.advance(600)
        operator.check_schedule()
    operator.controller.check_health()

    codes = {finding.code for finding in operator.scope.state.report.findings}
    assert operator.metric("etcd_dr_restorable_points") > 2
    assert operator.metric("etcd_dr_newest_restorable_timestamp_seconds") == good.taken_at.timestamp()
    assert operator.metric("etcd_dr_rpo_seconds") >= (3 * HOUR).total_seconds()
    assert operator.metric("etcd_dr_rpo_budget_left_ratio") < 1
    assert {"snapshot.stale", "objective.rpo_broken"} <= codes
