"""Pinning a snapshot in several stores, and the effect of those pins on retention."""

from __future__ import annotations

from dataclasses import replace

import pytest

from builders.environment import FakeEnvironment
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.errors import ObjectLocked, SnapshotNotFound, StoreDenied, StoreFull
from etcd_dr.workflows.snapshots.other_pins import OtherStorePins
from etcd_dr.workflows.snapshots.removal import pin_in_stores
from etcd_dr.workflows.snapshots.retention import add_free_space_hint, apply_retention
from fakes.catalog import snapshot
from fakes.clock import START_TIME
from fakes.object_store import FakeObjectStore

PIN = Pin(at=START_TIME, by="alice", reason="audit")
OLD = snapshot("2026-08-01")
NEW = snapshot("2026-08-19")


def test_pin_succeeds_if_one_store_accepts_it(env: FakeEnvironment) -> None:
    env.add_stored_snapshot(OLD)
    empty = replace(env.archive, name="empty", store=FakeObjectStore())

    assert list(pin_in_stores([empty, env.archive], OLD.id, PIN)) == ["empty"]


def test_pin_fails_if_no_store_accepts_it(env: FakeEnvironment) -> None:
    with pytest.raises(SnapshotNotFound):
        pin_in_stores([env.archive], OLD.id, PIN)


def test_pin_supersedes_a_locked_pin(env: FakeEnvironment) -> None:
    env.add_stored_snapshot(replace(OLD, pin=PIN.replace(reason="upgrade")))
    env.store.fail("put", ObjectLocked("under retention"))

    assert pin_in_stores([env.archive], OLD.id, PIN) == {}
    assert env.catalog.newest.pin.reason == "audit"


@pytest.mark.parametrize("dry_run", [True, False])
def test_retention_spares_a_snapshot_that_another_store_pins(env: FakeEnvironment, dry_run: bool) -> None:
    offsite = FakeEnvironment()
    offsite.add_stored_snapshot(replace(OLD, pin=PIN))
    env.add_stored_snapshot(OLD)
    env.add_stored_snapshot(NEW)
    other_pins = OtherStorePins([replace(offsite.archive, name="offsite")])

    outcome = apply_retention(
        env.archive, env.catalog, policy=RetentionPolicy(keep_last=1), dry_run=dry_run, other_pins=other_pins
    )

    assert [skipped.snapshot_id for skipped in outcome.skipped] == [OLD.id]
    assert outcome.dry_run is dry_run


def test_listed_pin_protects_the_snapshot_until_the_end_of_the_run(env: FakeEnvironment) -> None:
    env.add_stored_snapshot(replace(OLD, pin=PIN))
    pins = OtherStorePins([replace(env.archive, name="offsite")])
    pins.find_listed(OLD.id)
    env.store.lose(env.layout.pin(OLD.id))

    assert pins.find_current(OLD.id) == "offsite"


def test_every_lookup_fails_after_a_store_has_failed(env: FakeEnvironment) -> None:
    pins = OtherStorePins([replace(env.archive, name="offsite")])
    env.store.fail("list", StoreDenied("access denied"))

    for _ in range(2):
        with pytest.raises(StoreDenied):
            pins.find_listed(OLD.id)


def test_full_store_without_a_policy_suggests_one() -> None:
    error = StoreFull("no space left")

    add_free_space_hint(error, "prod", RetentionPolicy())

    assert "No retention policy is configured" in error.next_step
