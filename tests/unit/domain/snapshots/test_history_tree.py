"""The parent of each history, and the history that is current."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_dr.domain.snapshots.ancestry import Ancestry, Fork, ForkCause
from etcd_dr.domain.snapshots.recovery_facts import RecordedRecovery, RecoveryEnd
from etcd_dr.domain.snapshots.selection import AtRevision, select
from etcd_dr.domain.snapshots.timeline import build_timeline
from etcd_dr.domain.snapshots.tree_reader import read_tree
from fakes.catalog import catalog_of, snapshot, utc_time, with_manifest


def start(day, *, after=None, cause=ForkCause.RESTORE, recovery=None):
    """Return the first snapshot of a history."""
    first = snapshot(f"2026-08-{day}")
    fork = None if after is None else Fork(cause=cause, after=str(after.id), recovery=recovery)
    clone = str(first.id) if cause is ForkCause.CLONE else None
    return with_manifest(first, ancestry=Ancestry(history=str(first.id), fork=fork, clone=clone))


ROOT = start(10)


def test_a_slow_clock_does_not_start_a_history_before_its_fork():
    history = start("09", after=ROOT)

    assert read_tree([history]).current().started_at == ROOT.taken_at


def test_the_parent_is_the_history_of_the_snapshot_before_the_fork():
    tree = read_tree([ROOT, clone := start(11, after=ROOT, cause=ForkCause.CLONE), start(12, after=clone)])

    assert tree.current().parent.id == str(clone.id)


@pytest.mark.parametrize("pruned_at", ["2026-08-10", "2026-08-12"])
def test_the_parent_of_a_pruned_fork_is_the_cluster_s_history_at_that_time(pruned_at):
    pruned = snapshot(pruned_at, token="f" * 12)
    clone = start(11, after=ROOT, cause=ForkCause.CLONE)

    tree = read_tree([ROOT, clone, start(13, after=ROOT), start(14, after=pruned)])

    assert tree.current().parent.id == str(ROOT.id)


@pytest.mark.parametrize(
    ("recovery_id", "end", "is_abandoned"),
    [("r1", RecoveryEnd.ABORTED, True), ("r1", RecoveryEnd.FINISHED, False), ("r2", RecoveryEnd.ABORTED, False)],
)
def test_the_history_of_an_aborted_recovery_is_not_current(recovery_id, end, is_abandoned):
    restored = start(11, after=ROOT, recovery="r1")

    tree = read_tree([ROOT, restored], [RecordedRecovery(recovery_id, end, utc_time("2026-08-12"))])

    assert tree.current().tip == (ROOT if is_abandoned else restored)


def test_a_clone_becomes_the_cluster_if_a_later_snapshot_says_so():
    clone = start(11, after=ROOT, cause=ForkCause.CLONE)
    moved = with_manifest(snapshot("2026-08-12"), ancestry=clone.manifest.ancestry.replace(clone=None))

    assert read_tree([ROOT, clone]).current().tip == ROOT
    assert read_tree([ROOT, clone, moved]).current().tip == moved


def test_unknown_machines_are_assumed_to_be_the_cluster_s():
    assert read_tree([ROOT, start(11, after=ROOT, cause=ForkCause.CLONE)]).head_on([]).tip == ROOT


def test_no_snapshot_is_relevant_without_a_current_history():
    timeline = build_timeline([ROOT])

    assert not timeline.is_irrelevant(ROOT)
    assert type(timeline)(timeline.snapshots, timeline.tree, head=None).is_irrelevant(ROOT)


def test_a_revision_after_a_rollback_never_selects_the_discarded_writes():
    """The restored snapshot, at revision 200, has been pruned."""
    oldest = snapshot("2026-08-09", revision=100, entries=110)
    safety = snapshot("2026-08-11", revision=300, entries=320)
    first = snapshot("2026-08-12", revision=1_000_350, entries=60)
    fork = Fork(cause=ForkCause.RESTORE, after=str(safety.id), recovery="r1")
    restored = with_manifest(first, ancestry=Ancestry(history=str(first.id), fork=fork))
    rollback = RecordedRecovery("r1", RecoveryEnd.FINISHED, first.taken_at, str(ROOT.id), revision=200)

    catalog = replace(catalog_of(oldest, safety, restored), recoveries=(rollback,))

    assert select(catalog, AtRevision(1_000_320)).snapshot == oldest
