"""The schedule and the size that snapshots record give the same answers with only a store as in the operator."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path

import pytest

from builders.operator import OperatorHarness
from etcd_dr.cli.readiness import evaluate_store_readiness
from etcd_dr.config.cluster import HealthSection, ObjectivesSection, ScheduleSection
from etcd_dr.config.target import Target
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.status import BackupState, ClusterOverview, EtcdState
from etcd_dr.workflows.readiness.settings import read_store
from etcd_dr.workflows.snapshots.store_move import write_store_move
from fakes.etcd import FakeEtcdConnector
from scenarios.copied_cluster import running_cluster
from scenarios.status_commands import StatusCommands

MINUTE = 60
HOUR = 3600
DAY = 24 * HOUR


@pytest.fixture
def operator(tmp_path: Path) -> OperatorHarness:
    """Return an operator with an hourly schedule that has just taken a snapshot of three members."""
    operator = OperatorHarness(tmp_path, keys=20)
    operator.run_next_slot()
    return operator


def store_only(operator: OperatorHarness) -> Target:
    return Target(name="prod", store=operator.target.store, is_configured=False)


def status_with_only_the_store(operator: OperatorHarness) -> ClusterOverview:
    configured = operator.target
    operator.target = store_only(operator)
    try:
        return StatusCommands(operator).status()
    finally:
        operator.target = configured


def resize(operator: OperatorHarness, voters: int) -> None:
    cluster = operator.cluster
    del cluster.members[voters:]
    while len(cluster.members) < voters:
        cluster.add_learner(f"m{len(cluster.members) + 1}").is_learner = False
    operator.connector = FakeEtcdConnector(cluster)
    operator.restart()


def size_warnings(operator: OperatorHarness) -> list[bool]:
    """Return whether the pod's command, a command with only the store, the page and the alerts' metric warn."""
    commands = StatusCommands(operator)
    page, _ = commands.status_page()
    return [
        commands.health().get("members.fewer") is Severity.WARNING,
        bool(status_with_only_the_store(operator).health.by_code("members.fewer")),
        page.get("members.fewer") is Severity.WARNING,
        bool(operator.metric("etcd_dr_finding", code="members.fewer", severity="warning", member="")),
    ]


def remove_recorded_intent(operator: OperatorHarness) -> None:
    """Rewrite the manifests as an earlier release has written them."""
    for snapshot in operator.catalog.snapshots:
        manifest = snapshot.manifest.replace(operator=None, intended_size=None)
        operator.store.add_object(operator.layout.manifest(snapshot.id), canonical_json(manifest))


@pytest.mark.parametrize(
    ("minutes", "backups"),
    [(70, BackupState.CURRENT), (80, BackupState.STOPPED), (95, BackupState.OVERDUE)],
)
def test_store_and_configuration_agree_after_the_operator_has_stopped(
    operator: OperatorHarness, minutes: int, backups: BackupState
) -> None:
    operator.clock.advance(minutes * MINUTE)

    assert status_with_only_the_store(operator).backups is backups
    assert StatusCommands(operator).status().backups is backups


def test_manual_snapshot_does_not_hide_a_stopped_operator(operator: OperatorHarness) -> None:
    operator.clock.advance(5.5 * HOUR)
    operator.take_snapshot()

    assert status_with_only_the_store(operator).backups is BackupState.STOPPED


def test_cron_job_that_has_replaced_the_operator_is_not_held_to_its_schedule(operator: OperatorHarness) -> None:
    for _ in range(3):
        operator.clock.advance(DAY + 10 * MINUTE)
        operator.take_snapshot()
    operator.clock.advance(5 * HOUR)

    status = status_with_only_the_store(operator)

    assert (status.backups, status.severity) == (BackupState.UNSCHEDULED, Severity.WARNING)
    assert not status.health.by_code("operator.absent")


@pytest.mark.parametrize("cron", ["0 0 1 */3 *", "0 9 * * 1-5"])
def test_pause_in_the_schedule_raises_no_alarm_and_keeps_the_record(operator: OperatorHarness, cron: str) -> None:
    schedule = ScheduleSection(cron=cron)
    operator.configure(schedule=schedule)
    slots = schedule.for_cluster("prod")
    pause = slots.next_after(operator.clock.now()) - operator.clock.now()
    for _ in range(50):  # Run the slots until one is followed by a pause.
        operator.clock.advance(pause.total_seconds() - HOUR)
        operator.run_next_slot()
        if (pause := slots.next_after(operator.clock.now()) - operator.clock.now()) > timedelta(days=2):
            break
    operator.clock.advance(pause.total_seconds() - HOUR)
    assert status_with_only_the_store(operator).backups is BackupState.CURRENT

    operator.take_snapshot()

    assert status_with_only_the_store(operator).backups is BackupState.CURRENT


def test_slot_that_a_manual_snapshot_has_completed_is_not_missed(operator: OperatorHarness) -> None:
    operator.clock.advance(HOUR)
    operator.take_snapshot()
    operator.clock.advance(30 * MINUTE)

    assert status_with_only_the_store(operator).backups is BackupState.CURRENT


def test_objectives_and_thresholds_of_the_operator_apply(operator: OperatorHarness) -> None:
    thresholds = {"snapshot_stale_warning_intervals": 5, "snapshot_stale_critical_intervals": 6}
    operator.configure(
        objectives=ObjectivesSection(rpo=timedelta(hours=2)), health=HealthSection(thresholds=thresholds)
    )
    operator.run_next_slot()
    operator.clock.advance(3 * HOUR)

    codes = {finding.code for finding in status_with_only_the_store(operator).health.findings}

    assert "objective.rpo_broken" in codes
    assert "snapshot.stale" not in codes


def test_configuration_wins_over_the_recorded_schedule(operator: OperatorHarness) -> None:
    operator.configure(schedule=ScheduleSection(cron="0 0 * * *"))
    operator.clock.advance(5 * HOUR)

    assert StatusCommands(operator).status().backups is BackupState.CURRENT


@pytest.mark.parametrize(
    ("schedule", "backups"), [(ScheduleSection(cron="0 0 * * *"), BackupState.CURRENT), (None, BackupState.UNSCHEDULED)]
)
def test_operator_records_a_slower_schedule_before_the_old_one_is_missed(
    operator: OperatorHarness, schedule: ScheduleSection | None, backups: BackupState
) -> None:
    operator.configure(schedule=schedule)

    for _ in range(5):
        operator.clock.advance(HOUR)
        StatusCommands(operator).status_page()
        operator.controller.save_if_changed()

    assert len(operator.catalog.snapshots) == 2
    assert status_with_only_the_store(operator).backups is backups


def test_schedule_of_an_older_operator_is_unknown(operator: OperatorHarness) -> None:
    remove_recorded_intent(operator)

    status = status_with_only_the_store(operator)

    assert (status.backups, status.severity) == (BackupState.UNKNOWN, Severity.UNKNOWN)


@pytest.mark.parametrize(
    "change", [{"cron": "never"}, {"cron": "0 0 30 2 *"}, {"time_zone": "Mars/Olympus"}, {"rpo_seconds": 1e300}]
)
def test_invalid_recorded_settings_make_the_schedule_unknown(
    operator: OperatorHarness, change: dict[str, object]
) -> None:
    manifest = operator.catalog.newest.manifest
    edited = manifest.replace(operator=manifest.operator.replace(**change))
    operator.store.add_object(operator.layout.manifest(manifest.snapshot_id), canonical_json(edited))

    assert status_with_only_the_store(operator).backups is BackupState.UNKNOWN
    operator.take_snapshot()


def test_retired_store_is_not_current_and_asks_for_no_snapshot(operator: OperatorHarness) -> None:
    write_store_move(operator.archive, operator.catalog, to="s3://new")
    assert status_with_only_the_store(operator).backups is BackupState.MOVED

    operator.clock.advance(DAY)

    assert [finding.code for finding in status_with_only_the_store(operator).health.findings] == ["store.moved"]


@pytest.mark.parametrize(
    ("sizes", "warns"),
    [
        pytest.param([3, 1], True, id="three became one"),
        pytest.param([5, 3], True, id="five became three"),
        pytest.param([3, 1, 2], True, id="partly restored"),
        pytest.param([3, 1, 3], False, id="restored"),
        pytest.param([1, 1], False, id="always one"),
        pytest.param([3, 2], False, id="replacement that removes first"),
        pytest.param([3, 4, 3], False, id="replacement that adds first"),
    ],
)
def test_every_place_agrees_about_the_size(tmp_path: Path, sizes: list[int], warns: bool) -> None:
    operator = OperatorHarness(tmp_path, keys=20)
    for size in sizes:
        resize(operator, size)
        operator.run_next_slot()

    assert size_warnings(operator) == [warns] * 4


def test_one_missing_member_is_reported_after_an_hour(operator: OperatorHarness) -> None:
    resize(operator, 2)
    operator.run_next_slot()

    operator.run_next_slot()

    assert all(size_warnings(operator))


def test_warning_needs_no_new_snapshot_and_degrades_the_answer(operator: OperatorHarness) -> None:
    resize(operator, 1)

    assert status_with_only_the_store(operator).etcd is EtcdState.DEGRADED
    assert "etcd has no fault tolerance" in StatusCommands(operator).status_screen()


def test_warning_outlasts_the_snapshots_of_the_larger_cluster_until_it_is_accepted(operator: OperatorHarness) -> None:
    [first] = operator.catalog.snapshots
    resize(operator, 1)
    operator.run_next_slot()
    for key in [key for key in operator.store.keys if str(first.id) in key]:
        operator.store.lose(key)
    operator.clock.advance(60 * DAY)
    operator.take_snapshot(accept_new_cluster_id=True)
    assert all(size_warnings(operator))

    operator.take_snapshot(accept_member_count=True)
    operator.run_next_slot()

    assert not any(size_warnings(operator))


def test_older_store_has_the_size_in_its_member_lists(operator: OperatorHarness) -> None:
    resize(operator, 1)
    operator.run_next_slot()

    remove_recorded_intent(operator)

    assert all(size_warnings(operator))


def test_readiness_warns_from_the_store_if_no_member_responds(operator: OperatorHarness) -> None:
    resize(operator, 1)
    operator.run_next_slot()

    readiness = evaluate_store_readiness(read_store(store_only(operator), operator.archive))

    assert [reason.severity for reason in readiness.reasons if reason.code == "members.fewer"] == [Severity.WARNING]


def test_command_accepts_the_size_only_in_a_store(tmp_path: Path) -> None:
    with running_cluster(tmp_path) as cluster:
        cluster.save()
        del cluster._etcd.cluster.members[1:]
        cluster.settings["etcd"]["endpoints"] = cluster._etcd.cluster.endpoints

        kept = cluster.path("main", cluster.save(), "manifest.json").read_text()
        accepted = cluster.path("main", cluster.save("--accept-member-count"), "manifest.json").read_text()
        to_file = cluster.snapshot("save", tmp_path / "backup.db", "--accept-member-count")

    assert '"voters":3' in kept
    assert '"voters":1' in accepted
    assert to_file.status == 64
