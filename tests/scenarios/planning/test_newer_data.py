"""A restore needs an explicit restore point if data that may be newer cannot be used."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest

from builders.planning import ALL_MEMBERS, CLUSTER_ID, PlanningHarness
from etcd_dr.domain.changes.change_log import ChangeLog, Segment, SegmentName
from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.layout import format_compact_time
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.recovery.candidate import Candidate, PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.planning.planner import choose_candidate, propose_candidates
from etcd_dr.domain.recovery.planning.situation import RecoverySituation
from etcd_dr.domain.signatures import UNSIGNED
from etcd_dr.domain.snapshots.catalog import StoreCatalog, UncommittedEntry, UnreadableEntry, VanishedSnapshot
from etcd_dr.domain.snapshots.hidden import HiddenSnapshot
from etcd_dr.domain.snapshots.recovery_facts import RecordedRecovery, RecoveryEnd
from etcd_dr.domain.snapshots.selection import AtRevision, AtTime, ById, Latest
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.unusable_data import UnusableData
from etcd_dr.errors import Failure, ForeignCluster, ManifestInvalid, NothingPossible
from etcd_dr.hints import hint_commands
from fakes.catalog import signed, snapshot
from fakes.clock import START_TIME
from scenarios.planning.situations import best_candidate, observe_situation

HOUR = timedelta(hours=1)
DENIED = Failure("store.denied", "access denied")
Change = Callable[[RecoverySituation], RecoverySituation]


def snapshot_at(*, hours_ago: int, revision: int, **options: Any) -> Snapshot:
    options.setdefault("cluster_id", format_etcd_id(CLUSTER_ID))
    return snapshot(START_TIME - hours_ago * HOUR, revision=revision, **options)


EARLIER = snapshot_at(hours_ago=5, revision=800)
CHOSEN = signed(snapshot_at(hours_ago=3, revision=900))
NEWER = snapshot_at(hours_ago=1, revision=950)
NEWER_ID = NEWER.summary.id
LATE_SEGMENT = SegmentName(940, 950, START_TIME - 2 * HOUR, START_TIME - HOUR)


def in_catalog(**fields: Any) -> Change:
    return lambda situation: replace(situation, catalog=ProbeResult(replace(situation.catalog.value, **fields)))


def in_situation(**fields: Any) -> Change:
    return lambda situation: replace(situation, **fields)


def unsigned(original: Snapshot) -> Change:
    return in_catalog(unsigned=(replace(original, signature=UNSIGNED),))


def stored(**options: Any) -> Change:
    return in_catalog(snapshots=(CHOSEN, snapshot_at(hours_ago=1, revision=950, **options)))


def unsigned_failure() -> Change:
    damaged = snapshot_at(hours_ago=1, revision=950, state="damaged")
    results = tuple(result.if_untrusted() or result for result in damaged.verifications)
    return in_catalog(snapshots=(CHOSEN, damaged.with_records(verifications=results)))


def upload(original: Snapshot, *, has_data: bool = True) -> Change:
    return in_catalog(uncommitted=(UncommittedEntry(original.summary.id, original.taken_at, 1, 100, has_data),))


def rollback(end: RecoveryEnd, *, hours_ago: int = 2, revision: int = 800, is_trusted: bool = True) -> Change:
    at = START_TIME - hours_ago * HOUR
    recovery = RecordedRecovery(f"{format_compact_time(at)}-r1", end, at, is_trusted=is_trusted, revision=revision)
    return in_catalog(recoveries=(recovery,))


@pytest.fixture
def lost(planning: PlanningHarness) -> RecoverySituation:
    """A cluster without any data, and a store whose only snapshot is `CHOSEN`."""
    planning.wipe(*ALL_MEMBERS)
    return in_catalog(snapshots=(CHOSEN,))(observe_situation(planning))


def restore_of(situation: RecoverySituation, **options: Any) -> Candidate:
    return best_candidate(replace(situation, options=PlanOptions(**options)), RecoveryMethod.RESTORE)


@pytest.mark.parametrize(
    ("change", "name", "remedies"),
    [
        pytest.param(unsigned(NEWER), NEWER_ID, [f"restore {NEWER_ID} --trust-unsigned {NEWER_ID}"], id="unsigned"),
        pytest.param(stored(state="unverified"), NEWER_ID, [f"snapshot verify {NEWER_ID}"], id="unverified"),
        pytest.param(unsigned_failure(), NEWER_ID, [f"snapshot verify {NEWER_ID}", "restore FILE"], id="unproven"),
        pytest.param(stored(cluster_id=None), NEWER_ID, [f"restore {NEWER_ID}"], id="no cluster ID"),
        pytest.param(
            in_catalog(hidden=(HiddenSnapshot(NEWER_ID, NEWER.taken_at, START_TIME),)),
            NEWER_ID,
            ["snapshot undelete"],
            id="hidden",
        ),
        pytest.param(
            in_catalog(vanished=(VanishedSnapshot(NEWER_ID, "newest.json"),)),
            NEWER_ID,
            ["docs runbooks/signatures"],
            id="vanished",
        ),
        pytest.param(
            in_catalog(unreadable=(UnreadableEntry(NEWER_ID, ManifestInvalid.code, "not JSON"),)),
            NEWER_ID,
            ["restore FILE"],
            id="invalid manifest",
        ),
        pytest.param(upload(NEWER), NEWER_ID, ["restore FILE"], id="data without a manifest"),
        pytest.param(in_catalog(stores=(StoreCatalog("main", "", failure=DENIED),)), "store main", [], id="store"),
        pytest.param(in_situation(log_failure=DENIED), "access denied", [], id="log cannot be listed"),
        pytest.param(
            in_situation(log=ChangeLog(unlisted_stores=(("main", DENIED),))), "store main", [], id="log of one store"
        ),
        pytest.param(
            in_situation(log=ChangeLog(unsigned_end=LATE_SEGMENT)),
            "end of the change log",
            ["docs runbooks/signatures"],
            id="unsigned log",
        ),
        pytest.param(in_situation(log=ChangeLog.of([Segment(CHOSEN.id, LATE_SEGMENT, 1)])), "950", [], id="gap"),
        pytest.param(rollback(RecoveryEnd.UNFINISHED, is_trusted=False), "-r1", [], id="unsigned rollback"),
        pytest.param(rollback(RecoveryEnd.FINISHED), "-r1", [], id="rollback without a snapshot"),
        pytest.param(
            in_situation(unusable_backups=[UnusableData("etcd.db.gpg", taken_at=NEWER.taken_at)]),
            "etcd.db.gpg",
            [],
            id="external backup",
        ),
    ],
)
def test_default_restore_stops_and_an_explicit_restore_does_not(
    lost: RecoverySituation, change: Change, name: str, remedies: list[str]
) -> None:
    situation = change(lost)

    with pytest.raises(NothingPossible) as stop:
        choose_candidate(propose_candidates(situation), situation.options, assessment=situation.assessment)

    assert name in stop.value.next_step
    commands = [f"etcd-dr {command}" for command in (*remedies, f"restore {CHOSEN.id}")]
    assert hint_commands(restore_of(situation).because[0]) == commands
    assert set(commands) <= set(hint_commands(stop.value.next_step))
    assert restore_of(situation, selector=ById(CHOSEN.summary.id.lower())).is_ready


@pytest.mark.parametrize(
    "change",
    [
        pytest.param(unsigned(EARLIER), id="older unsigned snapshot"),
        pytest.param(unsigned(snapshot_at(hours_ago=1, revision=900)), id="no writes before the unsigned snapshot"),
        pytest.param(stored(state="damaged"), id="proven damage"),
        pytest.param(upload(EARLIER), id="old failed upload"),
        pytest.param(upload(NEWER, has_data=False), id="failed upload without data"),
        pytest.param(
            in_catalog(stores=(StoreCatalog("copy", "", failure=Failure(ForeignCluster.code, "")),)),
            id="store of another cluster",
        ),
        pytest.param(
            in_situation(log=ChangeLog(unsigned_end=replace(LATE_SEGMENT, first=901, last=900))),
            id="no writes in the unsigned log",
        ),
        pytest.param(rollback(RecoveryEnd.ABORTED), id="aborted rollback"),
        pytest.param(rollback(RecoveryEnd.UNFINISHED, hours_ago=4, is_trusted=False), id="snapshot after a rollback"),
        pytest.param(rollback(RecoveryEnd.FINISHED, revision=900), id="recovery that discarded nothing"),
        pytest.param(
            in_situation(unusable_backups=[UnusableData("etcd.db.gpg", taken_at=EARLIER.taken_at)]),
            id="older external backup",
        ),
    ],
)
def test_default_restore_continues_if_no_one_could_restore_more(lost: RecoverySituation, change: Change) -> None:
    restore = restore_of(change(lost))

    assert restore.is_recommended
    assert restore.target == CHOSEN.summary.id


def test_only_a_fixed_restore_point_counts_as_a_selection(lost: RecoverySituation) -> None:
    situation = unsigned(NEWER)(lost)

    assert restore_of(situation, selector=AtTime(CHOSEN.taken_at)).is_ready
    assert restore_of(situation, selector=AtRevision(900)).is_ready
    assert not restore_of(situation, selector=Latest()).is_ready
    assert not restore_of(situation, allow_data_loss=True).is_ready


def test_latest_verified_needs_neither_unverified_snapshots_nor_the_change_log(lost: RecoverySituation) -> None:
    situation = replace(stored(state="unverified")(lost), log_failure=DENIED)

    assert restore_of(situation, selector=Latest(verified=True)).is_ready


def test_commands_keep_the_flags_of_the_restore(lost: RecoverySituation) -> None:
    restore = restore_of(unsigned(NEWER)(lost), allow_data_loss=True, trust_unsigned=("abcd",))

    commands = hint_commands(restore.because[0])
    assert [command.endswith(" --allow-data-loss --trust-unsigned abcd") for command in commands] == [True, True]


@pytest.mark.parametrize(("revision", "method"), [(1000, RecoveryMethod.REBUILD), (850, None)])
def test_survivor_is_recommended_only_if_it_is_newer_than_the_restore_point(
    planning: PlanningHarness, revision: int, method: RecoveryMethod | None
) -> None:
    planning.wipe("cp2", "cp3")
    planning.set_progress("cp1", revision=revision, raft_index=2000)
    situation = unsigned(NEWER)(in_catalog(snapshots=(CHOSEN,))(observe_situation(planning)))

    candidates = propose_candidates(situation)

    assert next((candidate.method for candidate in candidates if candidate.is_recommended), None) is method


@pytest.mark.parametrize(("revision", "is_ready"), [(1000, True), (999, False)])
def test_unreadable_store_does_not_stop_a_rollback_that_loses_nothing(
    planning: PlanningHarness, revision: int, is_ready: bool
) -> None:
    planning.save_snapshot(revision=revision)
    situation = in_catalog(stores=(StoreCatalog("main", "", failure=DENIED),))(observe_situation(planning))

    assert restore_of(situation, allow_data_loss=True).is_ready is is_ready


@pytest.mark.parametrize(("seconds_to_finish", "uncommitted"), [(2, 0), (600, 1)])
def test_assessment_waits_briefly_for_a_snapshot_that_is_being_saved(
    planning: PlanningHarness, seconds_to_finish: int, uncommitted: int
) -> None:
    snapshot_id = planning.save_snapshot(hours_ago=0)
    [key] = [key for key in planning.store.keys if key.endswith(f"{snapshot_id}/manifest.json")]
    manifest = planning.store.body(key)
    planning.store.lose(key)
    started_at = planning.clock.monotonic()

    def pause(seconds: float) -> None:
        planning.clock.advance(seconds)
        if planning.clock.monotonic() - started_at >= seconds_to_finish:
            planning.store.add_object(key, manifest)

    planning.pause = pause

    assert len(planning.observe().gathered.catalog.value.uncommitted) == uncommitted
