"""Choosing the snapshot for a restore, and the warnings about that choice."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from etcd_dr.domain.recovery.candidate import PlanOptions
from etcd_dr.domain.recovery.planning.source_choice import choose_snapshot
from etcd_dr.domain.snapshots.catalog import Catalog, VanishedSnapshot
from etcd_dr.domain.snapshots.mass_deletion import PINNED_BY
from etcd_dr.domain.snapshots.pin import KeyCountDrop, Pin
from etcd_dr.domain.snapshots.snapshot import Snapshot
from fakes.catalog import catalog_of, signature_checked_catalog, signed, snapshot, utc_time, with_predecessor

AT = utc_time("2026-08-20 02:10")
KEY_DROP = KeyCountDrop(keys_before=2000, before_at=AT, keys_after=500, at=AT)


def choose(catalog: Catalog) -> Any:
    return choose_snapshot(catalog, known_cluster_ids=(), options=PlanOptions())


def with_keys(original: Snapshot, live_keys: int) -> Snapshot:
    database = original.manifest.database.replace(live_keys=live_keys)
    return original.with_records(manifest=original.manifest.replace(database=database))


BEFORE_DELETION = replace(
    with_keys(snapshot("2026-08-20 02:00"), 2000), pin=Pin(at=AT, by=PINNED_BY, reason="", fall=KEY_DROP)
)


def test_suggests_the_snapshot_from_before_a_mass_deletion() -> None:
    """The newest snapshot lacks the deleted keys. The warning ends if the keys return or the pin is removed."""
    after_repair = with_keys(snapshot("2026-08-20 03:00"), 1990)
    after_deletion = with_keys(snapshot("2026-08-20 03:00"), 510)

    choice = choose(catalog_of(BEFORE_DELETION, after_deletion))

    [reason] = choice.reasons
    assert choice.snapshot == after_deletion
    assert f"select snapshot {BEFORE_DELETION.id}" in reason
    assert choose(catalog_of(BEFORE_DELETION, after_repair)).reasons == ()
    assert choose(catalog_of(replace(BEFORE_DELETION, pin=None), after_deletion)).reasons == ()


def test_never_proposes_a_snapshot_without_a_trusted_signature() -> None:
    """An attacker could have uploaded the newest snapshot."""
    trusted = signed(snapshot("2026-08-20 02:00"))
    unsigned = snapshot("2026-08-20 03:00")

    choice = choose(signature_checked_catalog(trusted, unsigned))
    empty_choice = choose(signature_checked_catalog(unsigned))

    assert choice.snapshot == trusted
    assert "skipped 1 newer snapshot" in choice.reasons[0]
    assert empty_choice.snapshot is None
    assert "--trust-unsigned ID" in empty_choice.preconditions.obstacle


def test_warns_if_a_newer_snapshot_is_missing() -> None:
    """An attacker who can only delete snapshots could otherwise restore an administrator's revoked access."""
    older = signed(snapshot("2026-08-20 02:00"))
    newer = snapshot("2026-08-20 03:00")
    catalog = replace(signature_checked_catalog(older), vanished=(VanishedSnapshot(str(newer.id), "newest.json"),))

    choice = choose(catalog)
    empty_choice = choose(replace(catalog, snapshots=()))

    assert choice.snapshot == older
    assert f"{newer.id} is missing" in choice.reasons[0]
    assert f"{newer.id} is missing" in empty_choice.preconditions.obstacle


def test_warns_if_snapshots_are_signed_but_no_signer_is_configured() -> None:
    """If the `trust` section is removed by accident, every snapshot is trusted."""
    first = snapshot("2026-08-20 02:00")
    second = snapshot("2026-08-20 03:00")

    choice = choose(catalog_of(first, with_predecessor(second, first)))

    assert "--signer" in choice.reasons[0]
    assert choose(catalog_of(first)).reasons == ()
