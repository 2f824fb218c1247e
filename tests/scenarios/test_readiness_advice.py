"""The readiness warnings that depend on time or on the operator disappear when their advice is followed.

real/test_readiness_advice.py runs the suggested commands for the other warnings.
"""

from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from unittest.mock import patch

import pytest

from builders.operator import OperatorHarness
from etcd_dr.cli.readiness import evaluate_store_readiness
from etcd_dr.config.cluster import ObjectivesSection, RetentionSection
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.readiness.verdict import Readiness
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.snapshots.mass_deletion import PINNED_BY
from etcd_dr.domain.snapshots.pin import KeyCountDrop, Pin
from etcd_dr.domain.snapshots.verification import PassedDryRun, VerificationLevel
from etcd_dr.errors import StoreUnreachable
from etcd_dr.hints import hint_commands
from etcd_dr.workflows.readiness.dry_runs import record_failed_dry_run
from etcd_dr.workflows.readiness.settings import read_store
from etcd_dr.workflows.snapshots.verify import verify_snapshot

HOUR = 3600
DAY = 24 * HOUR


@pytest.fixture
def operator(tmp_path: Path) -> OperatorHarness:
    """Return an operator whose status page shows a plain "yes"."""
    operator = OperatorHarness(tmp_path, keys=20)
    operator.enable_drills()
    operator.configure(objectives=ObjectivesSection(rpo=timedelta(hours=2)))
    operator.check_schedule()
    operator.controller.drill()
    assert on_status_page(operator) == {}
    return operator


def commands_by_warning(readiness: Readiness) -> dict[str, list[str]]:
    warnings = [reason for reason in readiness.reasons if reason.severity is not Severity.INFO]
    return {reason.code: hint_commands(reason.next_step) for reason in warnings}


def on_status_page(operator: OperatorHarness) -> dict[str, list[str]]:
    operator.controller.refresh()
    operator.controller.check_health()
    return commands_by_warning(operator.scope.state.readiness(operator.clock.now()))


def with_only_the_store(operator: OperatorHarness) -> dict[str, list[str]]:
    """Return the warnings of `status readiness --store URL` on a machine without a configuration or node access."""
    reading = read_store(replace(operator.target, schedule=None, is_configured=False), operator.archive)
    return commands_by_warning(evaluate_store_readiness(reading))


def record_dry_run(operator: OperatorHarness) -> None:
    dry_run = PassedDryRun(at=operator.clock.now(), by="root@cp1")
    verify_snapshot(
        operator.catalog.newest, up_to=VerificationLevel.INTACT, dependencies=operator.ports, dry_run=dry_run
    )


def test_new_snapshot_and_drill_clear_the_warnings_about_age(operator: OperatorHarness) -> None:
    operator.clock.advance(9 * DAY)
    warnings = on_status_page(operator)
    assert "etcd-dr snapshot save" in warnings["snapshot.stale"]
    assert "etcd-dr snapshot save" in warnings["objective.rpo"]
    assert "etcd-dr drill run" in warnings["drill.stale"]

    operator.take_snapshot()
    operator.controller.drill()

    assert on_status_page(operator) == {}


def test_manual_snapshot_clears_the_warning_about_failed_runs(operator: OperatorHarness) -> None:
    operator.stop_etcd()
    operator.run_next_slot()
    operator.start_etcd()
    assert on_status_page(operator)["snapshot.failing"] == ["etcd-dr snapshot save"]

    operator.take_snapshot()
    operator.check_schedule()

    assert on_status_page(operator) == {}


def test_unpinning_acknowledges_a_mass_deletion(operator: OperatorHarness) -> None:
    now = operator.clock.now()
    snapshot_id = operator.catalog.newest.id
    drop = KeyCountDrop(keys_before=2000, before_at=now, keys_after=500, at=now)
    pin = Pin(at=now, by=PINNED_BY, reason="mass deletion", fall=drop)
    operator.store.add_object(operator.layout.pin(snapshot_id), canonical_json(pin))
    assert on_status_page(operator)["data.mass_deletion"][-1] == f"etcd-dr snapshot unpin {snapshot_id}"

    operator.store.delete(operator.layout.pin(snapshot_id))

    assert on_status_page(operator) == {}


def test_accepting_a_new_cluster_clears_the_mismatch(operator: OperatorHarness) -> None:
    operator.cluster.cluster_id += 1
    assert on_status_page(operator)["cluster.mismatch"][-1] == "etcd-dr snapshot save --accept-new-cluster-id"

    operator.take_snapshot(accept_new_cluster_id=True)

    assert on_status_page(operator) == {}


def test_recreating_an_invalid_marker_clears_its_warning(operator: OperatorHarness) -> None:
    operator.store.add_object(operator.layout.marker, b"invalid")
    assert on_status_page(operator).keys() == {"store.marker_damaged"}

    operator.store.delete(operator.layout.marker)
    operator.take_snapshot()

    assert on_status_page(operator) == {}


def test_store_alone_has_a_warning_only_after_the_scheduled_snapshots_stop(operator: OperatorHarness) -> None:
    record_dry_run(operator)
    assert with_only_the_store(operator) == {}

    operator.clock.advance(37 * HOUR)
    operator.take_snapshot()

    assert with_only_the_store(operator).keys() == {"operator.absent"}


def test_dry_run_counts_for_90_days_also_if_it_is_read_from_the_index(operator: OperatorHarness) -> None:
    record_dry_run(operator)
    for _ in range(25):
        operator.take_snapshot()
    operator.controller.refresh()
    assert operator.layout.index in operator.store.keys

    operator.clock.advance(89 * DAY)
    assert "nodes.not_checked" not in with_only_the_store(operator)
    operator.clock.advance(2 * DAY)
    assert "nodes.not_checked" in with_only_the_store(operator)


def test_dry_run_does_not_cover_a_node_that_was_added_later(operator: OperatorHarness) -> None:
    record_dry_run(operator)
    newer = operator.take_snapshot().snapshot
    added = newer.manifest.topology[0].replace(name="m4", peer_urls=("https://m4:2380",))

    manifest = newer.manifest.replace(topology=(*newer.manifest.topology, added))
    operator.store.add_object(operator.layout.manifest(newer.id), canonical_json(manifest))

    assert with_only_the_store(operator).keys() == {"nodes.not_checked"}


def fail_dry_run(operator: OperatorHarness, *, reason: str = "nodes: ssh denied", clock_lead: int = 0) -> None:
    operator.clock.advance(60)
    at = operator.clock.now() + timedelta(seconds=clock_lead)
    assert record_failed_dry_run(operator.archive, operator.catalog.newest, at=at, by="root@cp1", reason=reason) is None
    operator.clock.advance(60)


def dry_run_reasons(operator: OperatorHarness) -> dict[str, str]:
    readiness = evaluate_store_readiness(read_store(operator.target, operator.archive))
    return {reason.code: reason.summary for reason in readiness.reasons if reason.code.startswith(("nodes", "dry_run"))}


@pytest.mark.parametrize("snapshots_between", [0, 1, 25])
def test_failed_dry_run_replaces_an_earlier_pass_until_a_later_one(
    operator: OperatorHarness, snapshots_between: int
) -> None:
    record_dry_run(operator)
    for _ in range(snapshots_between):
        operator.take_snapshot()

    fail_dry_run(operator)

    assert on_status_page(operator) == {"dry_run.failed": ["etcd-dr restore --dry-run"]}
    assert dry_run_reasons(operator).keys() == {"dry_run.failed"}
    assert "failed: nodes: " in dry_run_reasons(operator)["dry_run.failed"]

    operator.take_snapshot()
    record_dry_run(operator)

    assert dry_run_reasons(operator).keys() == {"nodes.checked_earlier"}


def test_failed_dry_run_changes_nothing_about_the_snapshot(operator: OperatorHarness) -> None:
    before = operator.catalog.newest

    fail_dry_run(operator)

    after = operator.catalog.newest
    assert (after.newest_results, after.decrypted_at) == (before.newest_results, before.decrypted_at)


def test_failed_dry_run_survives_a_verification(operator: OperatorHarness) -> None:
    record_dry_run(operator)
    fail_dry_run(operator)

    verify_snapshot(operator.catalog.newest, up_to=VerificationLevel.INTACT, dependencies=operator.ports)

    assert dry_run_reasons(operator).keys() == {"dry_run.failed"}


def test_earlier_pass_does_not_return_if_the_snapshot_of_the_failure_is_deleted(operator: OperatorHarness) -> None:
    record_dry_run(operator)
    operator.clock.advance(60)
    newer = operator.take_snapshot().snapshot
    fail_dry_run(operator)

    for stored in list(operator.store.list(operator.layout.folder(newer.id))):
        operator.store.delete(stored.key)

    assert dry_run_reasons(operator).keys() == {"dry_run.failed"}


def test_retention_keeps_a_failed_dry_run(operator: OperatorHarness) -> None:
    operator.configure(retention=RetentionSection(keep_last=1))
    operator.run_next_slot()
    fail_dry_run(operator)

    for _ in range(4):
        operator.run_next_slot()

    assert len(operator.catalog.snapshots) < 6
    assert dry_run_reasons(operator).keys() == {"dry_run.failed"}


def test_failure_from_a_fast_clock_does_not_outlast_a_later_pass(operator: OperatorHarness) -> None:
    fail_dry_run(operator, clock_lead=30 * DAY)

    record_dry_run(operator)

    assert dry_run_reasons(operator).keys() == {"nodes.checked_earlier"}


def test_failed_dry_run_never_stores_a_private_key(operator: OperatorHarness) -> None:
    fail_dry_run(operator, reason=f"key: cannot read AGE-SECRET-KEY-1{'Q' * 58}: no such file")

    assert not any(b"1QQQQ" in operator.store.body(key) for key in operator.store.keys)


def test_error_in_recording_a_failed_dry_run_is_returned(operator: OperatorHarness) -> None:
    snapshot = operator.catalog.newest
    outage = StoreUnreachable("connection refused")

    with patch.object(type(operator.archive.store), "put", side_effect=outage):
        error = record_failed_dry_run(operator.archive, snapshot, at=operator.clock.now(), by="root@cp1", reason="x")

    assert error is outage
