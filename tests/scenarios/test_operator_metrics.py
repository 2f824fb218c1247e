"""The operator's metrics reflect the state of the store and the members."""

from __future__ import annotations

import re
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest
from prometheus_client import generate_latest

from builders.command_line import CommandLine
from builders.operator import OperatorHarness
from etcd_dr.config.cluster import ObjectivesSection
from etcd_dr.config.model import EncryptionSection
from etcd_dr.domain.changes.recording import RecordingSettings, RecordingState
from etcd_dr.domain.findings import Severity
from etcd_dr.operator.metrics import REQUEST_COUNTERS, Counters
from fakes.clock import START_TIME
from fakes.codec import FakeEncoder
from tools.metrics_page import PAGE, render_page

CHART = Path(__file__).parents[2] / "charts" / "etcd-dr" / "files"


@pytest.fixture
def operator(tmp_path: Path) -> OperatorHarness:
    return OperatorHarness(tmp_path, keys=100)


def counter_values(operator: OperatorHarness) -> dict[str, float]:
    """Return the value of every counter and histogram series, keyed by its name and labels."""
    lines = generate_latest(operator.metrics.registry).decode().splitlines()
    series = (line.rpartition(" ") for line in lines if re.match(r"etcd_dr_\w+_(total|bucket|count|sum)\b", line))
    return {name: float(value) for name, _, value in series}


def test_verified_snapshot_is_a_restorable_point(operator: OperatorHarness) -> None:
    operator.check_schedule()

    assert operator.metric("etcd_dr_restorable_points") == 1
    assert operator.metric("etcd_dr_newest_restorable_timestamp_seconds") == START_TIME.timestamp()
    assert operator.metric("etcd_dr_last_success_timestamp_seconds", kind="full") == START_TIME.timestamp()
    assert operator.metric("etcd_dr_snapshots", level="consistent") == 1
    assert operator.metric("etcd_dr_hashkv_match") == 1
    assert operator.metric("etcd_dr_live_keys") == 100
    assert operator.metric("etcd_dr_schedule_interval_seconds") == 3600
    assert operator.metric("etcd_dr_recoverable", answer="unknown") == 0


def test_empty_store_is_reported_as_zero(operator: OperatorHarness) -> None:
    """An alert on a missing series would never fire."""
    operator.controller.refresh()

    assert operator.metric("etcd_dr_last_success_timestamp_seconds", kind="full") == 0
    assert operator.metric("etcd_dr_restorable_points") == 0


def test_reports_why_the_cluster_is_not_recoverable(operator: OperatorHarness) -> None:
    operator.controller.refresh()

    assert operator.metric("etcd_dr_recoverable", answer="no") == 1
    assert operator.metric("etcd_dr_recoverable", answer="yes") == 0
    assert operator.metric("etcd_dr_recoverable_reason", code="snapshot.none", weight="obstacle") == 1


def test_recoverability_is_unknown_if_the_catalog_is_outdated(operator: OperatorHarness) -> None:
    operator.check_schedule()

    operator.clock.advance(7200)

    assert operator.metric("etcd_dr_recoverable", answer="unknown") == 1


def test_omits_the_recovery_estimate_without_a_snapshot(operator: OperatorHarness) -> None:
    assert operator.metric("etcd_dr_recovery_estimate_seconds", basis="estimate") is None


def test_counts_failed_snapshots(operator: OperatorHarness) -> None:
    operator.stop_etcd()

    operator.check_schedule(times=3, then_advance_seconds=120)

    assert operator.metric("etcd_dr_snapshot_total", result="failure") == 3
    assert operator.metric("etcd_dr_snapshot_failures_in_a_row") == 3


def test_successful_snapshot_resets_the_consecutive_failures(operator: OperatorHarness) -> None:
    operator.stop_etcd()
    operator.check_schedule(then_advance_seconds=60)

    operator.start_etcd()
    operator.check_schedule()

    assert operator.metric("etcd_dr_snapshot_total", result="success") == 1
    assert operator.metric("etcd_dr_snapshot_failures_in_a_row") == 0


def test_reports_a_stopped_member(operator: OperatorHarness) -> None:
    operator.cluster["m3"].stop()

    operator.controller.check_health()

    assert operator.metric("etcd_dr_member_up", member="m3", role="voter") == 0
    assert operator.metric("etcd_dr_quorum_verdict", verdict="held-without-tolerance") == 1
    assert operator.metric("etcd_dr_healthy_voters") == 2
    assert operator.metric("etcd_dr_fault_tolerance") == 0


def test_unreachable_store_fails_the_catalog_job_and_raises_a_finding(operator: OperatorHarness) -> None:
    operator.controller.refresh()
    operator.store.faults.is_unreachable = True

    operator.controller.refresh()
    operator.controller.check_health()

    assert operator.metric("etcd_dr_job_failing", task="catalogue") == 1
    assert operator.metric("etcd_dr_finding", code="store.unreachable", severity="warning", member="") == 1


def test_successful_run_clears_a_job_failure(operator: OperatorHarness) -> None:
    operator.controller.refresh()
    operator.store.faults.is_unreachable = True
    operator.controller.refresh()

    operator.store.faults.is_unreachable = False
    operator.controller.refresh()

    assert operator.metric("etcd_dr_job_failing", task="catalogue") == 0


def test_snapshot_that_fails_reverification_is_no_longer_restorable(operator: OperatorHarness) -> None:
    operator.check_schedule(then_advance_seconds=86_400)
    operator.store.flip_bit(operator.layout.data(operator.catalog.snapshots[0].id), offset=1000)

    operator.controller.reverify()

    assert operator.metric("etcd_dr_restorable_points") == 0
    assert operator.metric("etcd_dr_catalog_corrupt_objects") == 1
    assert operator.metric("etcd_dr_verification_total", result="damaged") == 1


def test_snapshot_that_differs_from_the_live_members_counts_as_unverified(operator: OperatorHarness) -> None:
    operator.cluster.hash_of = lambda revision, compact_revision: 7

    operator.check_schedule()

    assert operator.metric("etcd_dr_snapshot_total", result="unproven") == 1
    assert operator.metric("etcd_dr_hashkv_match") == 0
    assert operator.metric("etcd_dr_restorable_points") == 0


def test_counters_start_at_zero_and_successful_jobs_add_no_series(operator: OperatorHarness) -> None:
    """If a series first appeared with a failure, `increase()` would return 0 and hide that failure."""
    results_by_counter = {
        "etcd_dr_snapshot_total": ("success", "unproven", "failure"),
        "etcd_dr_verification_total": ("sound", "damaged"),
        "etcd_dr_drill_total": ("passed", "failed", "inconclusive"),
        "etcd_dr_retention_total": ("removed", "refused"),
    }
    for name, results in results_by_counter.items():
        for result in results:
            assert operator.metric(name, result=result) == 0
    assert operator.metric("etcd_dr_snapshot_duration_seconds_count") == 0
    assert operator.metric("etcd_dr_snapshot_stored_bytes_total") == 0
    before = counter_values(operator)
    assert sum(before.values()) == 0

    operator.check_schedule(then_advance_seconds=86_400)
    operator.controller.reverify()

    after = counter_values(operator)
    assert after.keys() == before.keys()
    assert sum(after.values()) > 0


def test_counters_used_by_alerts_and_dashboards_exist_at_startup(operator: OperatorHarness) -> None:
    """There are too many error codes to initialize, so the dashboards use a different query for job errors."""
    operator.metrics.initialize(receiver="oncall")
    files = [file.read_text() for file in CHART.rglob("*") if file.suffix in (".yaml", ".json")]
    queried = {name for text in files for name in re.findall(r"(?:increase|rate)\((etcd_dr_\w+)", text)}

    missing = queried - {series.partition("{")[0] for series in counter_values(operator)}

    assert len(queried) > 8
    assert missing == {"etcd_dr_job_errors_total"}


def test_every_metric_is_documented_and_every_documented_metric_exists(operator: OperatorHarness) -> None:
    """Users write their alerts based on docs/reference/metrics.md."""
    operator.configure(objectives=ObjectivesSection(rpo=timedelta(hours=2), rto=timedelta(minutes=15)))
    Counters(operator.metrics.registry, REQUEST_COUNTERS)
    operator.cluster.raise_alarm("m1", "NOSPACE")
    operator.check_schedule(then_advance_seconds=60)
    operator.controller.check_health()
    suffixes = {"counter": "_total", "info": "_info"}

    exposed = {family.name + suffixes.get(family.type, "") for family in operator.metrics.registry.collect()}

    assert exposed == set(re.findall(r"^\| `(etcd_dr_\w+)", render_page(), flags=re.MULTILINE))
    assert b"etcd_dr_build_info" in generate_latest(operator.metrics.registry)
    assert PAGE.read_text(encoding="utf-8") == render_page(), "regenerate the page: make pages"


def test_reports_the_recovery_estimate(operator: OperatorHarness) -> None:
    operator.check_schedule()

    seconds = operator.metric("etcd_dr_recovery_estimate_seconds", cluster="prod", store="main", basis="estimate")

    assert seconds == operator.scope.state.readiness(START_TIME).estimate.seconds


def test_reports_the_state_of_the_change_recording(operator: OperatorHarness) -> None:
    operator.check_schedule()
    [snapshot] = operator.catalog.snapshots
    until = START_TIME + timedelta(seconds=5)
    revision = snapshot.manifest.database.revision + 2

    operator.scope.update(
        terms=replace(operator.scope.state.terms, changes=RecordingSettings(is_enabled=True)),
        recording=RecordingState(covered_until=until, revision=revision, waiting_bytes=7, recording_id=snapshot.id),
    )

    assert operator.metric("etcd_dr_changes_waiting_bytes") == 7
    assert operator.metric("etcd_dr_changes_recording") == 1
    assert operator.metric("etcd_dr_changes_covered_until_timestamp_seconds") == until.timestamp()


def test_warns_about_a_wrong_identity_as_soon_as_its_file_exists(operator: OperatorHarness) -> None:
    """The file is read together with the catalog, so a changed Secret does not require a restart."""

    def key_reasons() -> dict[str, Severity]:
        operator.scope.read_catalog()
        reasons = operator.scope.state.readiness(operator.clock.now()).reasons
        return {
            reason.code: reason.severity
            for reason in reasons
            if reason.code.startswith("key.") and "tried" not in reason.code
        }

    identity_file = operator.directory / "key"
    operator.take_snapshot()
    operator.encoder = FakeEncoder(recipients=("age1bob",))
    operator.clock.advance(3600)
    operator.take_snapshot()
    assert key_reasons() == {"key.of_older": Severity.INFO}
    operator.configure(encryption=EncryptionSection(identity_files=(identity_file,)))
    assert key_reasons() == {"key.of_older": Severity.INFO}

    assert CommandLine(operator.directory)("config", "keygen", "--to", identity_file).status == 0

    assert key_reasons() == {"key.not_at_hand": Severity.WARNING, "key.of_older": Severity.INFO}
