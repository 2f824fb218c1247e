"""Finding a restore point in the change log, and combining it with the chosen snapshot."""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime, timedelta

import pytest

from etcd_dr.domain.changes.change_log import ChangeLog, RestorePoint, Segment, SegmentName
from etcd_dr.domain.changes.selection import RestorePointSelection
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.platforms import KUBEADM
from etcd_dr.domain.recovery.assessment import Assessment, QuorumStatus
from etcd_dr.domain.recovery.candidate import LogRestorePoint, PlanOptions
from etcd_dr.domain.recovery.planning.source_choice import (
    LogReadResult,
    SnapshotChoice,
    choose_snapshot,
    end_of_log,
    format_restore_point_flags,
    recent_segment_interval,
    restores_end_of_log,
    select_log_restore_point,
    snapshot_source,
)
from etcd_dr.domain.snapshots.manifest import SAFETY_LABEL, StoredHashKv
from etcd_dr.domain.snapshots.selection import AtRevision, AtTime, Selector, parse_selector
from etcd_dr.domain.snapshots.snapshot import Snapshot
from fakes.catalog import catalog_of, snapshot, utc_time, with_manifest


def at(seconds: float) -> datetime:
    return utc_time("2026-08-20 12:00") + timedelta(seconds=seconds)


BASE = snapshot(at(0), revision=100)


def segment(*, revisions: tuple[int, int], seconds: tuple[int, int], base: Snapshot = BASE) -> Segment:
    since, until = seconds
    return Segment(base.id, SegmentName(*revisions, at(since), at(until)), size_bytes=100)


def recording(*, revisions: tuple[int, int], seconds: tuple[int, int]) -> Segment:
    """Return the only segment of a separate recording."""
    return segment(revisions=revisions, seconds=seconds, base=snapshot(at(seconds[0])))


def log_point(*, revision: int = 110, seconds: float = 10, size_bytes: int = 0) -> LogRestorePoint:
    """Return a restore point that has one change for each revision after `BASE`."""
    return LogRestorePoint(
        revision=revision,
        at=at(seconds),
        stretch=str(BASE.id),
        changes=revision - BASE.summary.revision,
        size_bytes=size_bytes,
        digest=Digest.of_sha256(bytes(32)),
    )


def read_up_to(point: LogRestorePoint, *, problem: str = "") -> LogReadResult:
    return LogReadResult(RestorePointSelection(RestorePoint.of(BASE)), point, problem=problem)


def choose(*snapshots: Snapshot, log_result: LogReadResult) -> SnapshotChoice:
    return choose_snapshot(catalog_of(*snapshots), known_cluster_ids=(), options=PlanOptions(), log_result=log_result)


def test_idle_log_shows_how_long_the_newest_snapshot_was_up_to_date() -> None:
    older = [snapshot(at(-120), revision=80), snapshot(at(-60), revision=90)]
    idle = ChangeLog.of([segment(revisions=(101, 100), seconds=(0, 60))])

    assert end_of_log(idle, [*older, BASE]) == RestorePoint(BASE, segments=(), at=at(60), revision=100)


def test_log_that_ends_at_the_newest_snapshot_adds_no_restore_point() -> None:
    log = ChangeLog.of([segment(revisions=(101, 110), seconds=(0, 60))])

    assert end_of_log(log, [BASE, snapshot(at(60), revision=110)]) is None


def test_log_without_a_snapshot_has_no_restore_point() -> None:
    assessment = Assessment("prod", at(90), KUBEADM, None, members=(), quorum=QuorumStatus.LOST_FOR_GOOD, reason="")
    log = ChangeLog.of([segment(revisions=(101, 110), seconds=(0, 60))])

    assert select_log_restore_point(assessment, catalog_of(), log, PlanOptions()) is None


def test_log_is_replayed_onto_the_newest_verified_snapshot_by_default() -> None:
    assessment = Assessment("prod", at(90), KUBEADM, None, members=(), quorum=QuorumStatus.LOST_FOR_GOOD, reason="")
    unverified = snapshot(at(30), revision=105, state="unverified")
    log = ChangeLog.of([segment(revisions=(101, 110), seconds=(0, 60))])

    selection = select_log_restore_point(assessment, catalog_of(BASE, unverified), log, PlanOptions())

    assert selection is not None
    assert selection.restore_point.snapshot == BASE
    assert selection.restore_point.revision == 110


@pytest.mark.parametrize(
    ("selector", "point", "flags"),
    [
        pytest.param(AtRevision(110), log_point(), "--at-revision 110", id="revision"),
        pytest.param(
            AtRevision(110, by=at(30)), log_point(), "--at-revision 110 --at 2026-08-20T12:00:30Z", id="reused revision"
        ),
        pytest.param(AtRevision(100), None, f"--snapshot {BASE.id}", id="revision without a log"),
        pytest.param(None, log_point(seconds=10), "--at 2026-08-20T12:00:10Z", id="full second"),
        pytest.param(None, log_point(seconds=10.000001), "--at 2026-08-20T12:00:11Z", id="fraction is rounded up"),
    ],
)
def test_flags_select_the_same_restore_point_again(
    selector: Selector | None, point: LogRestorePoint | None, flags: str
) -> None:
    assert format_restore_point_flags(selector, str(BASE.id), point) == flags


def test_segment_interval_is_the_duration_of_the_longest_recent_segment() -> None:
    short = segment(revisions=(101, 110), seconds=(0, 10))
    long = segment(revisions=(111, 120), seconds=(10, 40))

    assert recent_segment_interval(ChangeLog.of([short, long])) == timedelta(seconds=30)


def test_empty_log_has_no_segment_interval() -> None:
    assert recent_segment_interval(ChangeLog()) is None


def test_change_log_extends_the_chosen_snapshot() -> None:
    choice = choose(BASE, log_result=read_up_to(log_point(revision=110, seconds=30)))

    [reason] = choice.reasons
    assert choice.revision == 110
    assert choice.at == at(30)
    assert choice.description == "the end of the change log"
    assert "adds 10 changes" in reason
    assert f"select snapshot {BASE.id}" in reason


def test_restore_point_without_changes_is_described_as_the_snapshot() -> None:
    choice = choose(BASE, log_result=read_up_to(log_point(revision=100)))

    assert choice.description == f"snapshot {BASE.id}"
    assert choice.reasons == ()


def test_explicit_restore_point_is_described_as_requested() -> None:
    choice = choose(BASE, log_result=replace(read_up_to(log_point()), is_explicit=True))

    assert choice.description == "the requested point in time"


def test_snapshot_is_preferred_if_the_readable_log_ends_before_it() -> None:
    newer = snapshot(at(60), revision=111)

    choice = choose(BASE, newer, log_result=read_up_to(log_point(revision=110), problem="a segment is damaged"))

    assert choice.snapshot == newer
    assert choice.restore_point is None
    assert choice.reasons == ("a segment is damaged",)


def test_replay_changes_the_expected_revision_size_and_hash() -> None:
    database = BASE.manifest.database.replace(
        size_bytes=4096, hash_kv=StoredHashKv(hash=7, revision=100, compact_revision=-1)
    )
    hashed = with_manifest(BASE, database=database)

    unchanged = snapshot_source(hashed)
    replayed = snapshot_source(hashed, log_point(revision=110, size_bytes=500))

    assert (unchanged.revision, unchanged.plain_size_bytes, unchanged.hash_kv) == (100, 4096, database.hash_kv)
    assert (replayed.revision, replayed.plain_size_bytes, replayed.hash_kv) == (110, 4596, None)


SERVING = Assessment("prod", at(90), KUBEADM, 0x9E2FA4CF38D7116F, members=(), quorum=QuorumStatus.HELD, reason="")


def test_rollback_of_an_intact_cluster_does_not_use_the_end_of_the_log() -> None:
    assert not restores_end_of_log(SERVING, catalog_of(BASE), PlanOptions())
    assert restores_end_of_log(replace(SERVING, cluster_id=0xDD), catalog_of(BASE), PlanOptions())


def test_latest_skips_a_safety_snapshot_even_with_a_log() -> None:
    safety = with_manifest(snapshot(at(30), revision=105, state="verified"), labels={SAFETY_LABEL: "true"})
    log = ChangeLog.of([segment(revisions=(101, 110), seconds=(0, 60))])
    options = PlanOptions(selector=parse_selector("latest"))

    selection = select_log_restore_point(SERVING, catalog_of(BASE, safety), log, options)

    assert selection.restore_point == RestorePoint.of(BASE)


@pytest.mark.parametrize(("revision", "needs_id"), [(100, True), (101, False)])
def test_time_that_selects_only_a_safety_snapshot_needs_its_id(revision: int, needs_id: bool) -> None:
    safety = with_manifest(BASE, labels={SAFETY_LABEL: "true"})
    catalog = catalog_of(snapshot(at(-60), revision=90), safety)
    result = LogReadResult(RestorePointSelection(RestorePoint.of(safety)), log_point(revision=revision))

    choice = choose_snapshot(
        catalog, known_cluster_ids=(), options=PlanOptions(selector=AtTime(at(10))), log_result=result
    )

    assert choice.preconditions.required_flags == (f"--snapshot {safety.id}",) * needs_id
