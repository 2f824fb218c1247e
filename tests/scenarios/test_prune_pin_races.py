"""Pins that are added after pruning has listed the stores."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from etcd_dr.cli.snapshots import prune
from etcd_dr.domain.layout import PIN_NAME
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.errors import StoreUnreachable
from etcd_dr.workflows.snapshots.other_pins import OtherStorePins
from etcd_dr.workflows.snapshots.removal import pin_snapshot
from etcd_dr.workflows.snapshots.retention import apply_retention
from fakes.object_store import FakeObjectStore
from scenarios import memory_stores
from scenarios.copied_cluster import running_cluster
from scenarios.memory_stores import MemoryStore
from scenarios.operator_with_copies import OperatorWithCopies

signer = memory_stores.signer
make_store = memory_stores.make_store
main = memory_stores.main
offsite = memory_stores.offsite


@pytest.mark.parametrize("method", [FakeObjectStore.put, FakeObjectStore.delete])
def test_pin_that_succeeds_while_the_deletion_starts_protects_the_snapshot(
    main: MemoryStore, monkeypatch: pytest.MonkeyPatch, method: Callable[..., object]
) -> None:
    older = main.save()
    newer = main.save()

    def pin_before_first_request(*arguments, **options):
        monkeypatch.undo()
        main.pin(older)
        return method(main.objects, *arguments, **options)

    monkeypatch.setattr(main.objects, method.__name__, pin_before_first_request)

    main.prune(keep_last=1)

    assert main.ids == [older.id, newer.id]
    assert main.catalog.snapshots[0].is_verified
    assert main.layout.removal_record(older.id) not in main.objects.keys


@pytest.mark.parametrize("flags", [(), ("--store", "offsite")])
def test_pin_added_to_another_store_during_the_prompt_protects_the_snapshot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, flags: tuple[str, ...]
) -> None:
    with running_cluster(tmp_path) as cluster:
        older = cluster.save()
        cluster.save()
        cluster.settings["retention"] = {"keep_last": 1, "min_restore_points": 1}
        pin_file = cluster.path("main", older, PIN_NAME)
        monkeypatch.setattr(prune, "confirm", lambda *_, **__: pin_file.write_text("{}"))

        result = cluster.snapshot("prune", *flags)

    assert result.status == 0
    assert older in cluster.ids("main") & cluster.ids("offsite")


def test_snapshot_is_kept_if_another_store_fails_after_the_listing(main: MemoryStore, offsite: MemoryStore) -> None:
    older = main.save()
    main.save()
    offsite.objects.fail("head", StoreUnreachable("connection reset"))

    outcome = apply_retention(
        main.archive, main.catalog, policy=RetentionPolicy(keep_last=1), other_pins=OtherStorePins([offsite.archive])
    )

    assert [skipped.snapshot_id for skipped in outcome.skipped] == [older.id]
    assert older.id in main.ids


def test_operator_checks_the_main_store_for_a_new_pin_before_it_prunes_a_copy(tmp_path: Path) -> None:
    operator = OperatorWithCopies(tmp_path)
    operator.restart(copies_keep_last=1)
    older = operator.back_up()
    faults = operator.stores["offsite"].faults

    def pin_during_upload(_operation, _key):
        faults.on_chunk = None
        pin_snapshot(operator.archive("main"), older, Pin(at=operator.clock.now(), by="alice"))

    faults.on_chunk = pin_during_upload

    newer = operator.back_up()

    assert operator.snapshot_ids("offsite") == [older, newer]
