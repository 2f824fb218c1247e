"""After a mass deletion, the operator pins the last good snapshot, takes another and reports a finding."""

from __future__ import annotations

from pathlib import Path

import pytest

from builders.operator import OperatorHarness
from etcd_dr.config.cluster import MassDeletionSection
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.mass_deletion import PINNED_BY
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import AccessDenied, StoreFull, StoreUnreachable
from etcd_dr.ports.object_store import StoreEntry
from etcd_dr.workflows.snapshots.removal import pin_snapshot, unpin_snapshot
from fakes.leadership import FakeLeadership


@pytest.fixture
def operator(tmp_path: Path) -> OperatorHarness:
    """Return an operator that has saved and counted 200 keys. Its retention policy keeps only one snapshot."""
    operator = OperatorHarness(tmp_path, keys=200, keep_last=1)
    operator.configure(mass_deletion=MassDeletionSection(min_keys=50))
    operator.check_schedule()
    operator.check_for_mass_deletion()
    return operator


@pytest.fixture
def good_snapshot(operator: OperatorHarness) -> Snapshot:
    """Return the snapshot that contains all 200 keys."""
    [snapshot] = operator.catalog.snapshots
    return snapshot


def delete_keys(operator: OperatorHarness, count: int) -> None:
    for key in sorted(operator.database.live_keys())[:count]:
        operator.database.delete(key)
    operator.set_database(operator.database)


def restart_and_refresh(operator: OperatorHarness) -> None:
    operator.restart()
    operator.controller.refresh()


def pinned_snapshots(operator: OperatorHarness) -> list[Snapshot]:
    return [snapshot for snapshot in operator.catalog.snapshots if snapshot.pin is not None]


def pinned_ids(operator: OperatorHarness) -> list[SnapshotId]:
    return [snapshot.id for snapshot in pinned_snapshots(operator)]


def pinned_key_counts(operator: OperatorHarness) -> list[int]:
    return [snapshot.manifest.database.live_keys for snapshot in pinned_snapshots(operator)]


def data_findings(operator: OperatorHarness) -> list[str]:
    return [finding.code for finding in operator.scope.state.report.findings if finding.code.startswith("data.")]


def members_that_counted_keys(operator: OperatorHarness) -> set[str]:
    return {operator.cluster.at(endpoint).name for endpoint, call in operator.cluster.calls if call == "count_keys"}


def test_pins_the_last_good_snapshot_and_takes_another(operator: OperatorHarness, good_snapshot: Snapshot) -> None:
    delete_keys(operator, 150)

    operator.check_for_mass_deletion()

    [pinned, follow_up] = operator.catalog.snapshots
    assert pinned.id == good_snapshot.id
    assert pinned.pin.by == PINNED_BY
    assert pinned.pin.fall.keys_before == 200
    assert pinned.pin.fall.keys_after == 50
    assert follow_up.manifest.database.live_keys == 50
    assert follow_up.manifest.reason == "mass-deletion"
    assert follow_up.manifest.labels["tripwire"] == "mass-deletion"
    [finding] = operator.scope.state.report.by_code("data.mass_deletion")
    assert finding.severity is Severity.CRITICAL
    assert finding.evidence["pinned_id"] == str(pinned.id)
    assert finding.evidence["next_id"] == str(follow_up.id)
    assert operator.metric("etcd_dr_mass_deletion") == 1
    assert operator.metric("etcd_dr_mass_deletion_keys_before") == 200


def test_finding_survives_a_restart(operator: OperatorHarness) -> None:
    delete_keys(operator, 150)
    operator.check_for_mass_deletion()

    restart_and_refresh(operator)
    operator.check_for_mass_deletion(after_minutes=30)

    assert pinned_key_counts(operator) == [200]
    assert data_findings(operator) == ["data.mass_deletion"]


def test_finding_expires_after_a_week_but_the_pin_remains(operator: OperatorHarness) -> None:
    delete_keys(operator, 150)
    operator.check_for_mass_deletion()

    operator.check_for_mass_deletion(after_minutes=7 * 24 * 60 + 1)

    assert pinned_key_counts(operator) == [200]
    assert data_findings(operator) == []


def test_second_deletion_pins_the_snapshot_taken_after_the_first(operator: OperatorHarness) -> None:
    delete_keys(operator, 70)
    operator.check_for_mass_deletion()
    operator.check_for_mass_deletion(after_minutes=20)

    delete_keys(operator, 60)
    operator.check_for_mass_deletion()

    assert pinned_key_counts(operator) == [200, 130]
    assert data_findings(operator) == ["data.mass_deletion"]


def test_ignores_a_slow_decline(operator: OperatorHarness) -> None:
    for _ in range(8):
        delete_keys(operator, 20)
        operator.check_for_mass_deletion(after_minutes=61)

    assert pinned_snapshots(operator) == []
    assert data_findings(operator) == []


def test_first_count_after_a_restart_detects_an_earlier_deletion(operator: OperatorHarness) -> None:
    restart_and_refresh(operator)
    delete_keys(operator, 150)

    operator.check_for_mass_deletion()

    assert pinned_key_counts(operator) == [200]
    assert data_findings(operator) == ["data.mass_deletion"]


def test_ignores_a_deletion_of_fewer_than_min_keys(operator: OperatorHarness) -> None:
    operator.configure(mass_deletion=MassDeletionSection(min_keys=160))
    operator.controller.refresh()
    delete_keys(operator, 150)

    operator.check_for_mass_deletion()

    assert pinned_snapshots(operator) == []
    assert data_findings(operator) == []


def test_restore_with_a_revision_bump_is_not_a_mass_deletion(operator: OperatorHarness) -> None:
    operator.cluster.live_keys[b"/registry/pods/"] = 10
    for member in operator.cluster.members:
        member.revision += 1_000_000

    operator.check_for_mass_deletion()

    assert pinned_snapshots(operator) == []
    assert data_findings(operator) == []


def test_restore_with_a_new_cluster_id_is_not_a_mass_deletion(operator: OperatorHarness) -> None:
    operator.cluster.live_keys[b"/registry/pods/"] = 10
    operator.cluster.cluster_id = 1

    operator.check_for_mass_deletion()

    assert pinned_snapshots(operator) == []
    assert data_findings(operator) == ["data.older_than_snapshot"]


def test_retention_keeps_the_snapshots_before_and_after_the_deletion(
    operator: OperatorHarness, good_snapshot: Snapshot
) -> None:
    delete_keys(operator, 150)
    operator.check_for_mass_deletion()

    for _ in range(3):
        operator.run_next_slot()

    [pinned, follow_up, _] = operator.catalog.snapshots
    assert pinned.id == good_snapshot.id
    assert follow_up.manifest.reason == "mass-deletion"


def test_scheduled_snapshot_detects_the_deletion_before_retention_runs(
    operator: OperatorHarness, good_snapshot: Snapshot
) -> None:
    delete_keys(operator, 150)

    operator.run_next_slot()

    assert pinned_ids(operator) == [good_snapshot.id]

    operator.check_for_mass_deletion()

    assert data_findings(operator) == ["data.mass_deletion"]


def test_keeps_the_last_good_snapshot_if_the_store_is_too_full_for_its_pin(
    operator: OperatorHarness, good_snapshot: Snapshot
) -> None:
    """Retention must not free space by deleting this snapshot. The pin is written as soon as it fits."""
    delete_keys(operator, 150)
    operator.store.fail_key("pin.json", StoreFull("quota exceeded"))

    operator.run_next_slot()
    operator.check_for_mass_deletion()

    assert pinned_ids(operator) == [good_snapshot.id]
    assert len(operator.events.named("tripwire.tripped")) == 1


def test_deletion_between_a_commit_and_retention_is_reported_once(operator: OperatorHarness) -> None:
    """The snapshot job is still running, so the follow-up snapshot has to wait for the next check."""
    put = operator.store.put

    def delete_keys_after_commit(key: str, body: bytes, *, if_absent: bool) -> StoreEntry:
        stored = put(key, body, if_absent=if_absent)
        if key.endswith("/manifest.json"):
            operator.store.put = put
            delete_keys(operator, 150)
        return stored

    operator.store.put = delete_keys_after_commit
    operator.run_next_slot()
    last_good = operator.catalog.snapshots[-1]

    operator.check_for_mass_deletion()
    operator.check_for_mass_deletion()

    [event] = operator.events.named("tripwire.tripped")
    assert event.fields["pinned"] == str(last_good.id)
    [follow_up] = [snapshot for snapshot in operator.catalog.snapshots if snapshot.manifest.reason == "mass-deletion"]
    assert follow_up.manifest.database.live_keys == 50
    assert pinned_ids(operator) == [last_good.id]
    assert data_findings(operator) == ["data.mass_deletion"]


def test_unpinning_clears_the_finding_permanently(operator: OperatorHarness, good_snapshot: Snapshot) -> None:
    delete_keys(operator, 150)
    operator.check_for_mass_deletion()
    restart_and_refresh(operator)
    operator.check_for_mass_deletion(after_minutes=30)

    unpin_snapshot(operator.archive, good_snapshot.id)
    operator.controller.refresh()
    operator.check_for_mass_deletion(after_minutes=30)
    operator.check_for_mass_deletion(after_minutes=90)

    assert data_findings(operator) == []
    assert pinned_snapshots(operator) == []
    assert operator.metric("etcd_dr_mass_deletion") == 0


def test_ongoing_deletion_is_detected_once(operator: OperatorHarness) -> None:
    for _ in range(10):
        delete_keys(operator, 15)
        operator.check_for_mass_deletion()

    assert len(pinned_snapshots(operator)) == 1
    assert [snapshot.manifest.reason for snapshot in operator.catalog.snapshots] == ["scheduled", "mass-deletion"]


@pytest.mark.parametrize("prefix", [b"/registry", b"/kubernetes.io", b"/tenants/blue"])
def test_ignores_expired_kubernetes_events(operator: OperatorHarness, prefix: bytes) -> None:
    """Thousands of Events expire after an hour. Their cluster can use any prefix, and be newer than the snapshot."""
    operator.cluster.live_keys[prefix + b"/configmaps/"] = 10
    operator.cluster.live_keys[prefix + b"/events/"] = 500
    operator.check_for_mass_deletion()

    operator.cluster.live_keys[prefix + b"/events/"] = 0
    operator.check_for_mass_deletion()

    assert pinned_snapshots(operator) == []

    delete_keys(operator, 150)
    operator.check_for_mass_deletion()

    assert len(pinned_snapshots(operator)) == 1


def test_ignores_events_that_expired_while_the_operator_was_down(operator: OperatorHarness) -> None:
    for number in range(300):
        operator.database.put(b"/registry/events/shop/web.%04x" % number, b"x")
    operator.set_database(operator.database)
    operator.run_next_slot()
    newest = operator.catalog.newest

    operator.cluster.live_keys[b"/registry/pods/"] = 200
    operator.restart()
    operator.check_for_mass_deletion()

    assert newest.manifest.database.live_keys == 500
    assert newest.non_event_keys == 200
    assert pinned_snapshots(operator) == []


def test_writes_the_pin_after_a_store_outage(operator: OperatorHarness) -> None:
    operator.store.faults.is_unreachable = True
    delete_keys(operator, 150)
    operator.check_for_mass_deletion()

    operator.store.faults.is_unreachable = False
    operator.check_for_mass_deletion()

    assert len(pinned_snapshots(operator)) == 1
    assert operator.metric("etcd_dr_job_errors_total", task="tripwire", code=StoreUnreachable.code) == 1


def test_preserves_the_reason_of_a_manual_pin(operator: OperatorHarness, good_snapshot: Snapshot) -> None:
    pin = Pin(at=operator.clock.now(), by="ops", reason="before the upgrade")
    pin_snapshot(operator.archive, good_snapshot.id, pin)
    delete_keys(operator, 150)

    operator.check_for_mass_deletion()

    assert "ops: before the upgrade" in pinned_snapshots(operator)[0].pin.reason


def test_compares_snapshots_if_counting_keys_is_denied(operator: OperatorHarness, good_snapshot: Snapshot) -> None:
    """The missing permission is reported as a finding, not as a job error every minute."""
    for member in operator.cluster.members:
        member.errors["count_keys"] = AccessDenied("etcdserver: permission denied", subject=member.endpoint)
    operator.check_for_mass_deletion()
    assert data_findings(operator) == ["data.keys_uncounted"]

    delete_keys(operator, 150)
    operator.run_next_slot()
    operator.check_for_mass_deletion()
    operator.check_for_mass_deletion()

    assert pinned_ids(operator) == [good_snapshot.id]
    assert operator.metric("etcd_dr_tripwire_watching") == 0
    assert operator.metric("etcd_dr_job_errors_total", task="tripwire", code=AccessDenied.code) is None


def test_counts_keys_on_a_running_follower(operator: OperatorHarness) -> None:
    """The etcd leader is busy with the cluster's writes."""
    operator.cluster.calls.clear()
    operator.check_for_mass_deletion()
    assert members_that_counted_keys(operator) == {"m2"}

    operator.cluster["m2"].stop()
    operator.check_for_mass_deletion()

    assert operator.scope.state.keys.endpoint == operator.cluster["m3"].endpoint


def test_standby_counts_no_keys_until_it_becomes_the_leader(operator: OperatorHarness) -> None:
    sole_leadership = operator.leadership
    operator.leadership = FakeLeadership()
    restart_and_refresh(operator)
    operator.cluster.calls.clear()
    delete_keys(operator, 150)
    operator.check_for_mass_deletion()
    assert members_that_counted_keys(operator) == set()

    operator.leadership = sole_leadership
    restart_and_refresh(operator)
    operator.check_for_mass_deletion()

    assert len(pinned_snapshots(operator)) == 1


def test_does_not_count_the_keys_of_an_unreachable_cluster(operator: OperatorHarness) -> None:
    """The health check has already waited for these members."""
    operator.stop_etcd()
    operator.check_for_mass_deletion()
    operator.cluster.calls.clear()

    operator.controller.check_key_count()

    assert operator.cluster.calls == []
    assert operator.metric("etcd_dr_job_failing", task="tripwire") == 0
