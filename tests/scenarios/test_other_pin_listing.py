"""The snapshots that the pins in a cluster's other stores protect."""

from dataclasses import replace
from pathlib import Path

import pytest

from builders.environment import FakeEnvironment
from etcd_dr.domain.snapshots.key_loss import KeyLoss
from etcd_dr.domain.snapshots.pin import KeyCountDrop, Pin
from etcd_dr.workflows.snapshots.other_pins import OtherStorePins
from fakes.catalog import snapshot
from fakes.object_store import FakeObjectStore
from fakes.signers import SigningUser, make_signatures

UNPINNED, PINNED, HISTORY = (snapshot(f"2026-08-19 0{hour}:00") for hour in (1, 2, 3))


@pytest.mark.parametrize("is_trusted", [True, False])
def test_pin_protects_the_history_of_a_mass_deletion_only_if_it_is_trusted(
    env: FakeEnvironment, tmp_path: Path, is_trusted: bool
) -> None:
    now = env.clock.now()
    loss = KeyLoss(history_id=str(HISTORY.id))
    drop = KeyCountDrop(keys_before=2000, before_at=now, keys_after=500, at=now, key_loss=loss)
    pin = Pin(at=now, by="operator", reason="mass deletion", fall=drop)
    for stored in (UNPINNED, replace(PINNED, pin=pin), HISTORY):
        env.add_stored_snapshot(stored)
    if not is_trusted:
        env.store.signatures = make_signatures(tmp_path, trusting=[SigningUser(tmp_path, "owner")])
    stores = [replace(env.archive, name="offsite"), replace(env.archive, name="empty", store=FakeObjectStore())]

    pins = OtherStorePins(stores)

    assert pins.find_listed(UNPINNED.id) is None
    assert pins.find_listed(PINNED.id) == "offsite"
    assert pins.find_listed(HISTORY.id) == ("offsite" if is_trusted else None)
