"""Which snapshot a restore uses, and what is said beside it."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from etcd_dr.domain.recovery.candidate import PlanOptions
from etcd_dr.domain.recovery.source_choice import choose_snapshot
from etcd_dr.domain.snapshots.catalog import Catalog, VanishedSnapshot
from etcd_dr.domain.snapshots.mass_deletion import PINNED_BY
from etcd_dr.domain.snapshots.pin import KeyCountDrop, Pin
from etcd_dr.domain.snapshots.snapshot import Snapshot
from fakes.catalog import catalog_of, following, moment, signed, snapshot, trusting_catalog

AT = moment("2026-08-20 02:10")
FALL = KeyCountDrop(keys_before=2000, before_at=AT, keys_after=500, at=AT)


def chosen(catalog: Catalog) -> Any:
    return choose_snapshot(catalog, known_cluster_ids=(), options=PlanOptions())


def with_keys(one: Snapshot, live_keys: int) -> Snapshot:
    database = one.manifest.database.replace(live_keys=live_keys)
    return one.with_records(manifest=one.manifest.replace(database=database))


GOOD = replace(with_keys(snapshot("2026-08-20 02:00"), 2000), pin=Pin(at=AT, by=PINNED_BY, reason="", fall=FALL))


def test_snapshot_that_has_the_vanished_keys_is_named_beside_the_newest_one() -> None:
    """Whoever restores what a mass deletion left loses the rest. Once acknowledged, or mended, it is no news."""
    back, left = with_keys(snapshot("2026-08-20 03:00"), 1990), with_keys(snapshot("2026-08-20 03:00"), 510)

    choice = chosen(catalog_of(GOOD, left))

    [reason] = choice.reasons
    assert choice.snapshot == left
    assert f"--snapshot {GOOD.id}" in reason
    assert chosen(catalog_of(GOOD, back)).reasons == chosen(catalog_of(replace(GOOD, pin=None), left)).reasons == ()


def test_snapshot_that_nobody_vouches_for_is_never_proposed() -> None:
    """In the night of a disaster the newest one may be what somebody put there for it."""
    good, planted = signed(snapshot("2026-08-20 02:00")), snapshot("2026-08-20 03:00")

    choice = chosen(trusting_catalog(good, planted))
    none = chosen(trusting_catalog(planted))

    assert choice.snapshot == good
    assert "skipped 1 newer snapshot" in choice.reasons[0]
    assert none.snapshot is None
    assert "--trust-unsigned ID" in none.preconditions.obstacle


def test_newer_snapshot_that_vanished_is_named_before_an_older_one_is_restored() -> None:
    """Who can only delete could otherwise bring back an administrator who was removed yesterday."""
    older, newer = signed(snapshot("2026-08-20 02:00")), snapshot("2026-08-20 03:00")
    catalog = replace(trusting_catalog(older), vanished=(VanishedSnapshot(str(newer.id), "newest.json"),))

    choice = chosen(catalog)
    none = chosen(replace(catalog, snapshots=()))

    assert choice.snapshot == older
    assert f"{newer.id} is missing" in choice.reasons[0]
    assert f"{newer.id} is missing" in none.preconditions.obstacle


def test_signed_snapshots_are_not_restored_in_silence_where_no_signer_is_named() -> None:
    """A configuration that lost its `trust` believes everybody."""
    first, second = snapshot("2026-08-20 02:00"), snapshot("2026-08-20 03:00")

    choice = chosen(catalog_of(first, following(second, first)))

    assert "--signer" in choice.reasons[0]
    assert chosen(catalog_of(first)).reasons == ()
