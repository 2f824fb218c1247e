"""Tests for combining the catalogs of several stores."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime
from unittest.mock import Mock

import pytest

from etcd_dr.domain.copies.catalog import combine_catalogs
from etcd_dr.domain.signatures import UNSIGNED
from etcd_dr.domain.snapshots.catalog import Catalog, StoreCatalog, UncommittedEntry, UnreadableEntry, VanishedSnapshot
from etcd_dr.domain.snapshots.evaluation import evaluate_hidden
from etcd_dr.domain.snapshots.hidden import HiddenSnapshot
from etcd_dr.domain.snapshots.snapshot import DataPresence, Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationResult
from etcd_dr.hints import hint_commands
from fakes.catalog import catalog_of, signed, snapshot, with_verification

NOW = datetime(2026, 8, 21, tzinfo=UTC)
TAKEN_AT = "2026-08-20 03:00"
GOOD = snapshot(TAKEN_AT)
DRILLED = with_verification(GOOD, VerificationLevel.RESTORABLE, at=NOW)


def combine(main: Catalog, offsite: Catalog) -> Catalog:
    return combine_catalogs([StoreCatalog("main", "", main), StoreCatalog("offsite", "", offsite)], now=NOW)


def damaged_stores(combined: Snapshot) -> list[str]:
    return [location.store for location in combined.locations if location.damage]


def test_lists_each_snapshot_once_in_chronological_order_with_its_stores() -> None:
    older = snapshot("2026-08-19 03:00")
    newer = snapshot("2026-08-20 04:00")

    catalog = combine(catalog_of(GOOD, newer), catalog_of(older, GOOD))

    assert catalog.snapshots == (older, GOOD, newer)
    stores = [[location.store for location in entry.locations] for entry in catalog.snapshots]
    assert stores == [["offsite"], ["main", "offsite"], ["main"]]


@pytest.mark.parametrize(
    "main",
    [
        catalog_of(replace(GOOD, data=DataPresence.MISSING)),
        catalog_of(replace(GOOD, data=DataPresence.SIZE_DIFFERS)),
        catalog_of(snapshot(TAKEN_AT, state="damaged")),
        catalog_of(
            with_verification(
                snapshot(TAKEN_AT, state="damaged"), VerificationLevel.INTACT, VerificationResult.FAILED, at=NOW
            )
        ),
        catalog_of(
            with_verification(
                GOOD, VerificationLevel.RESTORABLE, VerificationResult.FAILED, findings=("drill.stored: checksum",)
            )
        ),
        Catalog("prod", (), unreadable=(UnreadableEntry(GOOD.summary.id, "manifest.invalid", "invalid JSON"),)),
    ],
    ids=[
        "missing",
        "truncated",
        "wrong digest",
        "failure caused by the wrong digest",
        "drill of damaged bytes",
        "invalid manifest",
    ],
)
def test_damage_in_one_store_leaves_the_snapshot_verified(main: Catalog) -> None:
    catalog = combine(main, catalog_of(GOOD))

    assert catalog.newest_verified == GOOD
    assert damaged_stores(catalog.snapshots[0]) == ["main"]
    assert catalog.unreadable == ()


def test_a_content_failure_applies_to_every_store() -> None:
    [combined] = combine(catalog_of(GOOD), catalog_of(snapshot(TAKEN_AT, state="diverged"))).snapshots

    assert combined.is_damaged
    assert damaged_stores(combined) == ["main", "offsite"]


@pytest.mark.parametrize("is_newer_in_main", [True, False])
def test_the_newest_drill_in_any_store_applies(*, is_newer_in_main: bool) -> None:
    older = catalog_of(with_verification(GOOD, VerificationLevel.RESTORABLE, VerificationResult.FAILED))
    newer = catalog_of(DRILLED)

    [combined] = (combine(newer, older) if is_newer_in_main else combine(older, newer)).snapshots

    assert combined.level is VerificationLevel.RESTORABLE
    assert combined.drill == DRILLED.drill


def test_an_untrusted_instance_neither_displaces_nor_verifies_a_trusted_snapshot() -> None:
    trusted = signed(snapshot(TAKEN_AT, state="stored"))

    catalog = combine(Catalog("prod", (), unsigned=(replace(DRILLED, signature=UNSIGNED),)), catalog_of(trusted))

    assert catalog.all_snapshots == (trusted,)
    assert damaged_stores(catalog.snapshots[0]) == ["main"]


def test_a_different_manifest_does_not_displace_a_damaged_snapshot() -> None:
    damaged = snapshot(TAKEN_AT, state="damaged")

    catalog = combine(catalog_of(damaged), catalog_of(snapshot(TAKEN_AT, revision=7)))

    assert catalog.snapshots == (damaged,)


def test_a_pin_on_a_damaged_copy_counts() -> None:
    [combined] = combine(catalog_of(GOOD), catalog_of(snapshot(TAKEN_AT, state="damaged", pinned=True))).snapshots

    assert combined.is_pinned
    assert combined.is_verified


def test_reports_a_snapshot_as_absent_only_if_no_store_has_it() -> None:
    names = (GOOD.summary.id, "lost")
    offsite = Catalog(
        "prod",
        (),
        vanished=tuple(VanishedSnapshot(name, "newest.json") for name in names),
        hidden=tuple(HiddenSnapshot(name, NOW, NOW) for name in names),
        uncommitted=tuple(UncommittedEntry(name, NOW, 1, 1) for name in names),
    )

    catalog = combine(catalog_of(GOOD), offsite)

    assert catalog.vanished == offsite.vanished[1:]
    assert catalog.hidden == offsite.hidden[1:]
    assert catalog.uncommitted == offsite.uncommitted[1:]
    finding = evaluate_hidden(catalog)
    assert finding is not None
    assert hint_commands(finding.next_step) == ["etcd-dr snapshot undelete --store offsite"]


def test_does_not_parse_the_records_of_undamaged_snapshots() -> None:
    records = Mock()

    catalog = combine(catalog_of(replace(GOOD, records=records)), catalog_of(replace(DRILLED, records=records)))

    assert catalog.snapshots[0].level is VerificationLevel.RESTORABLE
    records.load.assert_not_called()
