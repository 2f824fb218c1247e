"""A pin in any store protects a snapshot in all stores, and an unreadable store may hold such a pin."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from builders.operator import read_metric
from etcd_dr.cli.snapshots import delete, prune
from etcd_dr.config.cluster import RetentionSection
from etcd_dr.domain.layout import MANIFEST_NAME, PIN_NAME
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.errors import StoreFull, StoreMisconfigured, UsageError
from etcd_dr.workflows.snapshots.removal import pin_snapshot
from scenarios.copied_cluster import CopiedCluster, running_cluster
from scenarios.operator_with_copies import OperatorWithCopies


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[CopiedCluster]:
    with running_cluster(tmp_path) as running:
        yield running


@pytest.fixture
def expired(cluster: CopiedCluster) -> str:
    """The ID of a snapshot that both stores hold, and that the retention policy does not keep."""
    snapshot = cluster.save()
    cluster.save()
    cluster.settings["retention"] = {"keep_last": 1, "min_restore_points": 1}
    return snapshot


@pytest.fixture
def operator(tmp_path: Path) -> OperatorWithCopies:
    operator = OperatorWithCopies(tmp_path)
    operator.restart(retention=RetentionSection(keep_last=1), copies_keep_last=1)
    return operator


@pytest.mark.parametrize(
    ("unreadable", "flags"), [("offsite", ()), ("offsite", ("--store", "main")), ("main", ("--store", "offsite"))]
)
def test_commands_delete_no_snapshot_while_a_store_is_unreadable(
    cluster: CopiedCluster, expired: str, unreadable: str, flags: tuple[str, ...]
) -> None:
    with cluster.unmounted(unreadable):
        preview = cluster.snapshot("prune", "--dry-run", "-o", "json", *flags)
        pruned = cluster.snapshot("prune", "--yes", *flags)
        deleted = cluster.snapshot("delete", expired, "--yes", *flags)

    assert preview.status == pruned.status == deleted.status == StoreMisconfigured.exit_status
    assert unreadable in preview.document["decisions"][-1]["spared_because"]
    assert expired in cluster.ids("main") & cluster.ids("offsite")


def test_store_that_returns_after_the_plan_causes_no_unconfirmed_deletion(
    cluster: CopiedCluster, expired: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with ExitStack() as outage:
        outage.enter_context(cluster.unmounted("offsite"))
        monkeypatch.setattr(prune, "_confirm", lambda *_, **__: outage.close())

        cluster.snapshot("prune")

    assert expired in cluster.ids("main")


def test_pin_next_to_an_unreadable_manifest_protects_the_good_copy(cluster: CopiedCluster, expired: str) -> None:
    cluster.path("offsite", expired, PIN_NAME).write_text("{}")
    cluster.path("offsite", expired, MANIFEST_NAME).write_text("damaged")

    cluster.snapshot("prune", "--yes")
    cluster.snapshot("delete", expired, "--yes")

    assert expired in cluster.ids("main")


@pytest.mark.parametrize("flags", [(), ("--corrupt",)])
def test_delete_respects_a_pin_that_is_added_during_the_prompt(
    cluster: CopiedCluster, expired: str, monkeypatch: pytest.MonkeyPatch, flags: tuple[str, ...]
) -> None:
    if flags:
        cluster.path("main", expired, MANIFEST_NAME).write_text("damaged")
    monkeypatch.setattr(delete, "confirm", lambda *_, **__: cluster.path("offsite", expired, PIN_NAME).write_text("{}"))

    result = cluster.snapshot("delete", expired, *flags)

    assert result.status == UsageError.exit_status
    assert expired in cluster.ids("main")


@pytest.mark.parametrize("store", ["main", "offsite", "vault"])
def test_operator_respects_a_pin_that_it_has_not_listed(operator: OperatorWithCopies, store: str) -> None:
    older = operator.back_up()
    pin_snapshot(operator.archive(store), older, Pin(at=operator.clock.now(), by="alice"))

    newer = operator.run_next_slot()
    operator.copy()

    assert [operator.snapshot_ids(name) for name in operator.stores] == [[older, newer]] * 3


def test_operator_prunes_after_the_unreadable_store_returns(operator: OperatorWithCopies) -> None:
    older = operator.back_up()
    operator.stores["vault"].faults.is_unreachable = True
    newer = operator.back_up()
    assert operator.snapshot_ids("main") == operator.snapshot_ids("offsite") == [older, newer]
    assert read_metric(operator.scope, "etcd_dr_job_failing", task="retention") == 1

    operator.stores["vault"].faults.is_unreachable = False
    operator.clock.advance(30)
    operator.read_stores()
    operator.copy()

    assert [operator.snapshot_ids(name) for name in operator.stores] == [[newer]] * 3
    assert read_metric(operator.scope, "etcd_dr_job_failing", task="retention") == 0


def test_snapshot_does_not_wait_for_a_store_that_is_known_to_be_unreachable(operator: OperatorWithCopies) -> None:
    operator.back_up()
    vault = operator.stores["vault"]
    vault.faults.is_unreachable = True
    operator.read_stores()
    vault.calls.clear()

    operator.run_next_slot()

    assert vault.calls == []


def test_full_store_keeps_snapshots_with_unknown_pins_and_reports_the_cause(operator: OperatorWithCopies) -> None:
    operator.stores["vault"].faults.is_unreachable = True
    kept = [operator.back_up(), operator.back_up()]
    operator.stores["main"].fail("begin_upload", StoreFull("quota exceeded"), times=10)

    newest = operator.run_next_slot()

    assert operator.snapshot_ids("main") == kept
    assert newest in operator.snapshot_ids("offsite")
    assert "vault" in operator.scope.main.condition.write_failure.next_step
