"""The operator reports which Kubernetes objects were deleted between two snapshots."""

from __future__ import annotations

from pathlib import Path

import pytest

from builders.operator import OperatorHarness
from builders.sealing import unsealer_for
from etcd_dr.domain.objects.inventory import NamespaceLoss
from etcd_dr.errors import Cancelled
from etcd_dr.operator.object_counts import SnapshotObjectCounter
from etcd_dr.workflows.snapshots.removal import unpin_snapshot
from fakes.etcd_database import EtcdDatabase
from fakes.objects import etcd_entry

CONFIG_MAP_COUNTS = {"shop": 900, "cart": 600, "blog": 100}


@pytest.fixture
def operator(tmp_path: Path) -> OperatorHarness:
    """Return an operator that has taken one snapshot of the ConfigMaps in three namespaces."""
    database = EtcdDatabase()
    for namespace, count in CONFIG_MAP_COUNTS.items():
        for index in range(count):
            database.put(*etcd_entry(f"ConfigMap/{index}", namespace=namespace))
    database.compact(database.revision)
    operator = OperatorHarness(tmp_path)
    operator.set_database(database)
    operator.check_schedule()
    return operator


def delete_config_maps(operator: OperatorHarness, counts_by_namespace: dict[str, int]) -> None:
    for namespace, count in counts_by_namespace.items():
        for index in range(count):
            operator.database.delete(f"/registry/configmaps/{namespace}/{index}".encode())
    operator.set_database(operator.database)


def namespaces_in_pins(operator: OperatorHarness) -> list[tuple[str, ...]]:
    return [
        unsealer_for(operator.catalog.newest).unseal(snapshot.pin.fall).namespaces
        for snapshot in operator.catalog.snapshots
        if snapshot.pin and snapshot.pin.fall
    ]


def test_compares_consecutive_snapshots_without_storing_namespace_names(operator: OperatorHarness) -> None:
    """Readers of the bucket must not see the names, so a restarted operator has no counts to compare with."""
    first = operator.scope.state.objects
    delete_config_maps(operator, {"blog": 100})

    operator.run_next_slot()
    second = operator.scope.state.objects
    operator.run_next_slot()
    third = operator.scope.state.objects
    operator.restart()

    assert first.since is None
    assert first.vanished == ()
    assert second.since == first.taken_at
    assert second.vanished == (NamespaceLoss("blog", (("ConfigMap", 100),), is_gone=True),)
    assert third.since == second.taken_at
    assert third.vanished == ()
    assert b"shop" not in b"".join(operator.store.body(key) for key in operator.store.keys if key.endswith(".json"))
    assert operator.scope.state.objects is None


def test_failed_count_is_logged_and_resets_the_comparison(operator: OperatorHarness, tmp_path: Path) -> None:
    """An exception would fail the snapshot."""
    counter = SnapshotObjectCounter(operator.scope, operator.context)

    counter.count(tmp_path / "unreadable")
    counter.publish(operator.catalog.newest, None)

    assert operator.scope.state.objects.counts is None

    operator.run_next_slot()

    assert operator.scope.state.objects.counts is not None
    assert operator.scope.state.objects.since is None
    assert len(operator.events.named("objects.not_counted")) == 1


def test_detects_an_etcd_without_kubernetes(tmp_path: Path) -> None:
    operator = OperatorHarness(tmp_path)

    operator.check_schedule()

    assert not operator.scope.state.objects.is_kubernetes


def test_shutdown_cancels_the_count(tmp_path: Path) -> None:
    """Counting the objects in a large database takes half a minute."""
    operator = OperatorHarness(tmp_path)
    (tmp_path / "plain.db").write_bytes(operator.database.to_bytes())
    operator.cancellation.cancel("SIGTERM")

    with pytest.raises(Cancelled):
        SnapshotObjectCounter(operator.scope, operator.context).count(tmp_path / "plain.db")


@pytest.mark.parametrize(
    "is_restarted",
    [pytest.param(False, id="from the object counts"), pytest.param(True, id="from the snapshot after a restart")],
)
def test_mass_deletion_finding_has_the_namespaces_and_a_restore_command(
    operator: OperatorHarness, is_restarted: bool
) -> None:
    if is_restarted:
        operator.restart()
        operator.controller.refresh()
    operator.check_for_mass_deletion()
    delete_config_maps(operator, {"shop": 900, "cart": 400, "blog": 1})

    operator.check_for_mass_deletion()

    assert namespaces_in_pins(operator) == [("shop", "cart")]
    assert b"shop" not in operator.store.body(operator.layout.pin(operator.catalog.snapshots[0].id))
    [finding] = operator.scope.state.report.by_code("data.mass_deletion")
    assert "etcd-dr objects restore -n shop --before-deletion --dry-run" in finding.next_step
    assert "shop" in finding.summary
    assert "cart" in finding.summary
    assert finding.evidence["namespaces"] == "shop, cart"


def test_pin_removed_during_the_follow_up_snapshot_is_not_recreated(operator: OperatorHarness) -> None:
    """Removing the pin acknowledges the deletion."""
    [good_snapshot] = operator.catalog.snapshots
    operator.check_for_mass_deletion()
    delete_config_maps(operator, {"shop": 900})
    put = operator.store.put

    def unpin_after_commit(key: str, body: bytes, *, if_absent: bool) -> object:
        stored = put(key, body, if_absent=if_absent)
        if key.endswith("/manifest.json"):
            unpin_snapshot(operator.archive, good_snapshot.id)
        return stored

    operator.store.put = unpin_after_commit

    operator.check_for_mass_deletion()

    assert namespaces_in_pins(operator) == []
    assert len(operator.catalog.snapshots) == 2
