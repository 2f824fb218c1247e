"""Snapshots that are intact but are probably not the ones to restore."""

from etcd_dr.domain.operator.requests import build_snapshot_result
from etcd_dr.domain.recovery.candidate import PlanOptions
from etcd_dr.domain.recovery.planning.source_choice import choose_snapshot
from etcd_dr.domain.snapshots.cautions import CautionKind
from etcd_dr.domain.snapshots.manifest import SAFETY_LABEL
from etcd_dr.domain.snapshots.selection import AtTime
from fakes.catalog import (
    catalog_of,
    snapshot,
    utc_time,
    with_manifest,
)

GOOD = snapshot("2026-08-20 01:00", revision=9000, entries=12_000, keys=1000)
EMPTY = snapshot("2026-08-20 02:00", revision=20, entries=30, keys=15)
STILL_EMPTY = snapshot("2026-08-20 03:00", revision=25, entries=35, keys=16)
RESTORED = snapshot("2026-08-20 04:00", revision=2_000_000, entries=40, keys=1000)


def kinds(catalog):
    return {snapshot_id: CautionKind(caution.code) for snapshot_id, caution in catalog.cautions.items()}


def test_snapshots_of_an_emptied_cluster_stay_marked_after_the_recovery() -> None:
    expected = dict.fromkeys([str(EMPTY.id), str(STILL_EMPTY.id)], CautionKind.EMPTIED_CLUSTER)

    assert kinds(catalog_of(GOOD, EMPTY, STILL_EMPTY)) == expected
    assert kinds(catalog_of(GOOD, EMPTY, STILL_EMPTY, RESTORED)) == expected
    assert kinds(catalog_of(GOOD, RESTORED)) == {}


def test_safety_snapshot_of_a_cluster_with_data_is_marked_as_such() -> None:
    later = snapshot("2026-08-20 02:00", revision=9100, entries=12_100, keys=1000)
    safety = with_manifest(later, labels={SAFETY_LABEL: "true"})

    assert kinds(catalog_of(GOOD, safety, RESTORED)) == {str(safety.id): CautionKind.BEFORE_RECOVERY}


def test_restore_to_a_time_warns_only_if_the_cluster_was_empty_then() -> None:
    catalog = catalog_of(GOOD, EMPTY, RESTORED)

    def warnings_at(time):
        options = PlanOptions(selector=AtTime(utc_time(time), ""))
        return choose_snapshot(catalog, known_cluster_ids=(), options=options).warnings

    [warning] = warnings_at("2026-08-20 02:30")
    assert str(GOOD.id) in warning
    assert warnings_at("2026-08-20 01:30") == warnings_at("2026-08-20 04:30") == ()


def test_etcdsnapshot_status_includes_the_caution() -> None:
    catalog = catalog_of(GOOD, EMPTY, RESTORED)

    cautions = [build_snapshot_result(s, store="main", catalog=catalog).caution for s in catalog.snapshots]

    assert cautions == ["none", "emptied-cluster", "none"]
