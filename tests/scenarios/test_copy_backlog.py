"""The chain of signed snapshots in a copy after the copying process exits during a backlog."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import StoreUnreachable
from etcd_dr.ports.signatures import NO_SIGNATURES
from scenarios import memory_stores
from scenarios.memory_stores import MemoryStore

signer = memory_stores.signer
make_store = memory_stores.make_store
main = memory_stores.main
offsite = memory_stores.offsite


@pytest.fixture
def waiting(main: MemoryStore) -> Snapshot:
    """The older of two snapshots, which is copied last."""
    older = main.save()
    main.save()
    return older


def test_snapshot_that_was_never_received_is_not_reported_as_vanished(
    main: MemoryStore, offsite: MemoryStore, waiting: Snapshot
) -> None:
    offsite.objects.fail_key(offsite.layout.manifest(waiting.id), StoreUnreachable("connection reset"))
    with pytest.raises(StoreUnreachable):
        offsite.copy_from(main)
    main.prune(keep_last=1)

    offsite.copy_from(main)

    assert not offsite.catalog.vanished


@pytest.mark.usefixtures("waiting")
def test_run_without_the_main_store_does_not_forget_the_backlog(
    main: MemoryStore, offsite: MemoryStore, make_store: Callable[[str], MemoryStore]
) -> None:
    vault = make_store("vault")
    offsite.copy_from(main, should_stop=lambda: True)
    vault.copy_from(offsite)
    main.prune(keep_last=1)

    offsite.copy_from(vault)
    offsite.copy_from(main)

    assert offsite.contents == main.contents


@pytest.mark.parametrize("is_locked", [False, True])
def test_snapshot_that_is_lost_after_the_backlog_is_reported(
    main: MemoryStore, offsite: MemoryStore, waiting: Snapshot, is_locked: bool
) -> None:
    offsite.copy_from(main, should_stop=lambda: True)
    for key in offsite.objects.keys:
        offsite.objects.lock(key, legal_hold=is_locked)
    assert not offsite.copy_from(main).problems
    offsite.objects.lose(offsite.layout.manifest(waiting.id))
    main.prune(keep_last=1)

    offsite.copy_from(main)

    assert offsite.catalog.lost_ids == {str(waiting.id)}


def test_unsigned_backlog_record_is_ignored(main: MemoryStore, offsite: MemoryStore, waiting: Snapshot) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(offsite.objects, "signatures", NO_SIGNATURES)
        offsite.copy_from(main, should_stop=lambda: True)
    main.prune(keep_last=1)

    offsite.copy_from(main)

    assert offsite.catalog.lost_ids == {str(waiting.id)}
