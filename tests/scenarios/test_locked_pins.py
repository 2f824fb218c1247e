"""Removing and replacing a pin that a store has locked."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path

import pytest

from etcd_dr.domain.snapshots.mass_deletion import find_unacknowledged_deletion
from etcd_dr.domain.snapshots.pin import KeyCountDrop, Pin
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import ObjectLocked
from etcd_dr.ports.signatures import NO_SIGNATURES
from etcd_dr.workflows.copies.unpin import unpin_everywhere
from etcd_dr.workflows.snapshots.pin_records import is_pinned
from etcd_dr.workflows.snapshots.removal import pin_snapshot, unpin_snapshot
from fakes.signers import SigningUser, make_signatures
from scenarios import memory_stores
from scenarios.memory_stores import MemoryStore, forbid_overwrites

signer = memory_stores.signer
make_store = memory_stores.make_store
main = memory_stores.main
offsite = memory_stores.offsite

LOCK_PERIOD = timedelta(days=30)


def record_mass_deletion(store: MemoryStore, snapshot: Snapshot) -> None:
    now = store.env.clock.now()
    drop = KeyCountDrop(keys_before=1000, before_at=now, keys_after=10, at=now)
    pin_snapshot(store.archive, snapshot.id, Pin(at=now, by="operator", fall=drop))


def reports_mass_deletion(store: MemoryStore) -> bool:
    return find_unacknowledged_deletion(store.catalog, hold=LOCK_PERIOD, now=store.env.clock.now()) is not None


@pytest.fixture
def snapshot(main: MemoryStore, offsite: MemoryStore, monkeypatch: pytest.MonkeyPatch) -> Snapshot:
    """A snapshot with a mass-deletion pin that the copy can neither delete nor overwrite."""
    saved = main.save()
    record_mass_deletion(main, saved)
    offsite.copy_from(main)
    offsite.objects.lock(offsite.layout.pin(saved.id), until=main.env.clock.now() + LOCK_PERIOD)
    forbid_overwrites(offsite, monkeypatch)
    return saved


def test_unpin_acknowledges_a_mass_deletion_and_the_pin_is_not_copied_back(
    main: MemoryStore, offsite: MemoryStore, snapshot: Snapshot
) -> None:
    errors = unpin_everywhere([main.archive, offsite.archive], snapshot.id)
    main.copy_from(offsite)

    assert not errors
    assert not reports_mass_deletion(offsite)
    assert not main.catalog.newest.is_pinned


def test_new_pin_acknowledges_a_mass_deletion(main: MemoryStore, offsite: MemoryStore, snapshot: Snapshot) -> None:
    main.pin(snapshot)

    outcome = offsite.copy_from(main)

    assert not outcome.problems
    assert offsite.catalog.newest.pin.by == "alice"


def test_unpinned_snapshot_is_pruned_only_after_the_lock_expires(
    main: MemoryStore, offsite: MemoryStore, snapshot: Snapshot
) -> None:
    unpin_everywhere([main.archive, offsite.archive], snapshot.id)
    newer = main.save()
    offsite.copy_from(main)

    offsite.prune(keep_last=1)
    assert offsite.ids == [snapshot.id, newer.id]
    main.env.clock.advance(LOCK_PERIOD.total_seconds())
    offsite.prune(keep_last=1)

    assert not list(offsite.objects.list(offsite.layout.folder(snapshot.id)))


def test_later_pin_applies_and_keeps_its_signature_in_other_stores(
    main: MemoryStore, offsite: MemoryStore, snapshot: Snapshot
) -> None:
    unpin_everywhere([main.archive, offsite.archive], snapshot.id)

    record_mass_deletion(offsite, snapshot)
    main.copy_from(offsite)

    assert reports_mass_deletion(offsite)
    assert reports_mass_deletion(main)
    assert main.catalog.newest.pin == offsite.catalog.newest.pin


def test_pin_that_an_earlier_release_writes_afterward_applies(
    main: MemoryStore, offsite: MemoryStore, snapshot: Snapshot, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert not unpin_everywhere([offsite.archive], snapshot.id)
    monkeypatch.undo()
    main.env.clock.advance(LOCK_PERIOD.total_seconds())

    offsite.archive.write(offsite.layout.pin(snapshot.id), Pin(at=main.env.clock.now(), by="bob"))

    assert offsite.catalog.newest.pin.by == "bob"


def test_unsigned_release_is_ignored_and_does_not_block_a_signed_release(
    offsite: MemoryStore, snapshot: Snapshot
) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(offsite.objects, "signatures", NO_SIGNATURES)
        assert not unpin_everywhere([offsite.archive], snapshot.id)

    assert reports_mass_deletion(offsite)
    assert is_pinned(offsite.archive, snapshot.id)
    assert not unpin_everywhere([offsite.archive], snapshot.id)
    assert not reports_mass_deletion(offsite)


def test_unpin_asks_for_the_signing_key(
    offsite: MemoryStore, snapshot: Snapshot, signer: SigningUser, tmp_path: Path
) -> None:
    offsite.objects.signatures = make_signatures(tmp_path, trusting=[signer])
    before = offsite.contents

    errors = unpin_everywhere([offsite.archive], snapshot.id)

    assert "--signing-key" in errors["offsite"].next_step
    assert offsite.contents == before


def test_unpin_without_copies_explains_that_the_pin_remains(offsite: MemoryStore, snapshot: Snapshot) -> None:
    with pytest.raises(ObjectLocked) as raised:
        unpin_snapshot(offsite.archive, snapshot.id)

    assert "remains pinned" in raised.value.next_step
