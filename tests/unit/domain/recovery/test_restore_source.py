"""The snapshots that a restore accepts, the flags that they require, and the reasons for skipping the others."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

import pytest

from etcd_dr.domain.recovery.candidate import NO_PRECONDITIONS, PlanOptions
from etcd_dr.domain.recovery.planning.source_choice import SnapshotChoice, choose_snapshot, snapshot_source
from etcd_dr.domain.signatures import SignatureCheck, SignatureStatus
from etcd_dr.domain.snapshots.ancestry import Ancestry, Fork, ForkCause
from etcd_dr.domain.snapshots.catalog import Catalog, StoreCatalog, VanishedSnapshot
from etcd_dr.domain.snapshots.hidden import HiddenSnapshot
from etcd_dr.domain.snapshots.manifest import SAFETY_LABEL, ExternalBackupLocation, SourceFacts, TopologyMember
from etcd_dr.domain.snapshots.mass_deletion import PINNED_BY
from etcd_dr.domain.snapshots.pin import KeyCountDrop, Pin
from etcd_dr.domain.snapshots.selection import AtTime, Selector, parse_selector, parse_time_selector
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import Failure, SnapshotNotFound
from fakes.catalog import catalog_of, signed, snapshot, with_manifest

CLUSTER_ID = 0x9E2FA4CF38D7116F
OLDER = snapshot("2026-08-20 02:00")
NEWER = snapshot("2026-08-20 03:00")
FOREIGN = snapshot("2026-08-20 04:00", cluster_id="1111111111111111")


def choose(catalog: Catalog, selector: Selector | None = None) -> SnapshotChoice:
    return choose_snapshot(catalog, known_cluster_ids=(CLUSTER_ID,), options=PlanOptions(selector=selector))


def imported(original: Snapshot) -> Snapshot:
    return with_manifest(original, source=SourceFacts(kind="import", cluster_id=None))


def external_backup(original: Snapshot, *, member_id: str) -> Snapshot:
    file = ExternalBackupLocation(store="s3://b", name=f"{original.id}.db", size_bytes=1, modified_at=original.taken_at)
    member = TopologyMember(id=member_id, name=f"etcd-{member_id}", peer_urls=(), client_urls=())
    return with_manifest(imported(original), watched=file, topology=(member,))


def followed_by_mass_deletion(original: Snapshot, *, keys_before: int, keys_after: int) -> Snapshot:
    at = original.taken_at + timedelta(minutes=10)
    drop = KeyCountDrop(keys_before=keys_before, before_at=at, keys_after=keys_after, at=at)
    return replace(original, pin=Pin(at=at, by=PINNED_BY, fall=drop))


def test_requested_snapshot_is_used_even_if_a_newer_snapshot_exists() -> None:
    choice = choose(catalog_of(OLDER, NEWER), parse_selector(str(OLDER.id)))

    assert choice.snapshot == OLDER
    assert choice.reasons == ("this is the requested restore point",)


def test_damaged_snapshot_is_reported_as_damaged() -> None:
    choice = choose(catalog_of(snapshot("2026-08-20 02:00", state="damaged")))

    assert choice.snapshot is None
    assert "the snapshot is damaged" in choice.preconditions.obstacle


def test_snapshot_of_another_cluster_requires_its_id_and_a_confirmation() -> None:
    choice = choose(catalog_of(FOREIGN))

    assert choice.preconditions.required_flags == (f"--snapshot {FOREIGN.id}", "--allow-cluster-mismatch")


def test_unverified_snapshot_is_preferred_to_a_newer_snapshot_of_another_cluster() -> None:
    unverified = snapshot("2026-08-20 02:00", state="unverified")

    choice = choose(catalog_of(unverified, FOREIGN))

    assert choice.snapshot == unverified
    assert choice.preconditions.required_flags == (f"--snapshot {unverified.id}",)


def test_imported_snapshot_must_be_selected_explicitly() -> None:
    choice = choose(catalog_of(imported(OLDER)))

    assert choice.preconditions.required_flags == (f"--snapshot {OLDER.id}",)
    assert "imported and has no cluster ID" in choice.preconditions.flag_reasons[0]


def test_external_backups_of_one_cluster_require_no_flags() -> None:
    newest = external_backup(NEWER, member_id="a")

    choice = choose(catalog_of(external_backup(OLDER, member_id="a"), newest))

    assert choice.snapshot == newest
    assert choice.preconditions == NO_PRECONDITIONS


def test_external_backups_of_several_clusters_must_be_selected_explicitly() -> None:
    choice = choose(catalog_of(external_backup(OLDER, member_id="a"), external_backup(NEWER, member_id="b")))

    assert choice.preconditions.required_flags == (f"--snapshot {NEWER.id}",)
    assert "from several clusters" in choice.preconditions.flag_reasons[0]


@pytest.mark.parametrize(("count", "summary"), [(3, ()), (4, ("skipped 1 more snapshot",))])
def test_lists_three_skipped_snapshots_and_counts_the_rest(count: int, summary: tuple[str, ...]) -> None:
    unverified = [snapshot(f"2026-08-21 {hour:02}:00", state="unverified") for hour in range(count)]

    choice = choose(catalog_of(OLDER, *unverified))

    assert ["not verified" in reason for reason in choice.reasons[:3]] == [True] * 3
    assert choice.reasons[3:] == summary


def test_warns_about_a_store_that_could_not_be_read() -> None:
    main = StoreCatalog("main", "s3://main", catalog=catalog_of(OLDER))
    offsite = StoreCatalog("offsite", "s3://offsite", failure=Failure("store.unreachable", "connection refused"))

    [warning] = choose(replace(catalog_of(OLDER), stores=(main, offsite))).warnings

    assert "store offsite could not be read" in warning
    assert "connection refused" in warning


def test_empty_store_has_no_restore_point() -> None:
    choice = choose(catalog_of())

    assert choice.at is None
    assert choice.description.strip() == "snapshot"
    assert choice.preconditions.obstacle.endswith("no verified snapshot of this cluster")


def test_suggests_undeleting_hidden_snapshots() -> None:
    hidden = HiddenSnapshot(str(OLDER.id), OLDER.taken_at, hidden_at=NEWER.taken_at)

    choice = choose(replace(catalog_of(), hidden=(hidden,)))

    assert "etcd-dr snapshot undelete" in choice.preconditions.obstacle


def test_missing_snapshots_are_listed_newest_first() -> None:
    vanished = tuple(VanishedSnapshot(str(missing.id), "newest.json") for missing in (OLDER, NEWER))

    obstacle = choose(replace(catalog_of(), vanished=vanished)).preconditions.obstacle

    assert obstacle.index(str(NEWER.id)) < obstacle.index(str(OLDER.id))


def test_suggests_the_snapshot_from_before_the_latest_of_two_mass_deletions() -> None:
    first = followed_by_mass_deletion(snapshot("2026-08-20 02:00", keys=2000), keys_before=2000, keys_after=900)
    second = followed_by_mass_deletion(snapshot("2026-08-20 03:00", keys=2000), keys_before=2000, keys_after=500)

    [reason] = choose(catalog_of(first, second, snapshot("2026-08-20 04:00", keys=500))).reasons

    assert "75% of all keys" in reason
    assert f"select snapshot {second.id}" in reason


def test_small_snapshot_from_before_a_mass_deletion_is_not_reported_as_taken_later() -> None:
    """The keys were both created and deleted after the snapshot."""
    pinned = followed_by_mass_deletion(snapshot("2026-08-20 02:00", keys=500), keys_before=2000, keys_after=500)

    assert choose(catalog_of(pinned)).reasons == ()


def test_source_records_the_signer_only_if_the_signer_is_trusted() -> None:
    untrusted = replace(OLDER, signature=SignatureCheck(SignatureStatus.UNTRUSTED, "SHA256:unknown"))

    assert snapshot_source(signed(OLDER, by="operator@prod")).signed_by == "operator@prod"
    assert snapshot_source(untrusted).signed_by == ""


def test_source_expects_a_trailing_checksum_only_if_the_manifest_records_it() -> None:
    assert snapshot_source(with_manifest(OLDER, trailer_digest=OLDER.manifest.plain_digest)).has_trailer
    assert not snapshot_source(OLDER).has_trailer


@pytest.mark.parametrize(("selector", "is_newest"), [("latest", True), ("latest-verified", False)])
def test_latest_skips_a_safety_snapshot(selector: str, is_newest: bool) -> None:
    unverified = snapshot("2026-08-20 03:00", state="unverified")
    safety = with_manifest(snapshot("2026-08-20 04:00"), labels={SAFETY_LABEL: "true"})

    choice = choose(catalog_of(OLDER, unverified, safety), parse_selector(selector))

    assert choice.snapshot == (unverified if is_newest else OLDER)


def test_latest_needs_a_snapshot() -> None:
    with pytest.raises(SnapshotNotFound):
        choose(catalog_of(), parse_selector("latest"))


@pytest.mark.parametrize("selector", [None, parse_selector("latest")])
def test_a_missing_newer_snapshot_is_a_warning(selector: Selector | None) -> None:
    catalog = replace(catalog_of(OLDER), vanished=(VanishedSnapshot(str(NEWER.id), "newest.json"),))

    choice = choose(catalog, selector)

    assert choice.selection_warnings == choice.reasons
    assert f"{NEWER.id} is missing" in choice.reasons[0]
    assert choose(catalog_of(OLDER), selector).selection_warnings == ()


def test_an_assumed_time_zone_is_no_warning() -> None:
    choice = choose(catalog_of(OLDER), parse_time_selector("2026-08-20 02:00"))

    assert "assuming UTC" in choice.reasons[1]
    assert choice.selection_warnings == ()


def test_a_time_may_select_a_snapshot_of_another_history() -> None:
    fork = Fork(cause=ForkCause.RESTORE, after=str(OLDER.id))
    restored = with_manifest(NEWER, ancestry=Ancestry(history=str(NEWER.id), fork=fork))

    choice = choose(catalog_of(OLDER, restored), AtTime(OLDER.taken_at))

    assert (choice.snapshot, choice.preconditions) == (OLDER, NO_PRECONDITIONS)
