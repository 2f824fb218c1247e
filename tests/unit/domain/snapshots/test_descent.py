"""The ancestry that a new snapshot records, for given results of its comparison with the stored snapshots."""

from __future__ import annotations

from itertools import pairwise

import pytest

from etcd_dr.domain.cluster_fingerprint import ClusterMatch
from etcd_dr.domain.snapshots.ancestry import Ancestry, Fork, ForkCause, Relation
from etcd_dr.domain.snapshots.descent import DescentEvidence, decide_ancestry, first_ancestry, follow_history
from etcd_dr.domain.snapshots.history_tree import HistoryBranch
from etcd_dr.domain.snapshots.manifest import SAFETY_LABEL, TopologyMember
from etcd_dr.domain.snapshots.recovery_facts import RecordedRecovery, RecoveryEnd
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.timeline import build_timeline
from etcd_dr.domain.snapshots.tree_reader import read_tree
from fakes.catalog import snapshot, with_manifest

PARENT = snapshot("2026-08-17", revision=900, entries=1000)
CHILD = snapshot("2026-08-18", revision=950, entries=1100)
LAGGING = snapshot("2026-08-18", revision=899, entries=999)


@pytest.mark.parametrize(
    ("new", "sample", "relation"),
    [
        pytest.param(CHILD, ClusterMatch.SAME, Relation.CONTINUES, id="the records match"),
        pytest.param(CHILD, ClusterMatch.UNKNOWN, Relation.UNKNOWN, id="no records are comparable"),
        pytest.param(LAGGING, ClusterMatch.SAME, Relation.UNKNOWN, id="the member lags"),
    ],
)
def test_continues_a_history_only_with_the_same_log_and_matching_records(
    new: Snapshot, sample: ClusterMatch, relation: Relation
) -> None:
    head = build_timeline([PARENT]).head

    assert follow_history(new, head, lambda _: DescentEvidence(sample, may_lag=True)).relation is relation


def test_confirmed_snapshot_accepts_its_history() -> None:
    confirmed = with_manifest(CHILD, is_confirmed=True)
    head = build_timeline([PARENT]).head

    assert first_ancestry(confirmed).accepted_by == str(CHILD.id)
    assert follow_history(confirmed, head, lambda _: DescentEvidence()).accepted_by == str(CHILD.id)


def on_machine(
    original: Snapshot, host: str, ancestry: Ancestry | None = None, *, client_urls: tuple[str, ...] = ()
) -> Snapshot:
    member = TopologyMember(id="a1", name=host, peer_urls=(f"https://{host}:2380",), client_urls=client_urls)
    return with_manifest(original, topology=(member,), ancestry=ancestry)


@pytest.mark.parametrize(
    ("host", "by_recovery", "parent", "is_clone"),
    [
        pytest.param("staging", True, CHILD, True, id="recovery of the clone"),
        pytest.param("new", True, PARENT, False, id="recovery on new machines"),
        pytest.param("new", False, PARENT, True, id="another clone"),
    ],
)
def test_only_a_recovery_on_new_machines_moves_the_cluster(
    host: str, by_recovery: bool, parent: Snapshot, is_clone: bool
) -> None:
    fork = Fork(cause=ForkCause.CLONE, after=str(PARENT.id))
    clone = on_machine(CHILD, "staging", Ancestry(history=str(CHILD.id), fork=fork, clone=str(CHILD.id)))
    tree = build_timeline([on_machine(PARENT, "production"), clone]).tree
    new = on_machine(snapshot("2026-08-19", revision=1000, entries=1200 if host == "staging" else 60), host)

    ancestry = decide_ancestry(new, tree, lambda _: DescentEvidence(), by_recovery=by_recovery)

    assert ancestry.parent == str(parent.id)
    assert (ancestry.clone is not None) is is_clone


@pytest.mark.parametrize("url", ["http://127.0.0.1:2379", "http://127.0.0.1:4001", "http://0.0.0.0:4001"])
@pytest.mark.parametrize(("host", "is_clone"), [("production", False), ("staging", True)])
def test_peer_urls_identify_the_machine_if_the_client_url_is_local(url: str, host: str, is_clone: bool) -> None:
    tree = build_timeline([on_machine(PARENT, "production", client_urls=(url,))]).tree
    new = on_machine(restored("c2"), host, client_urls=(url,))

    ancestry = decide_ancestry(new, tree, lambda _: DescentEvidence(), by_recovery=False)

    assert (ancestry.clone is not None) is is_clone


def test_recovery_on_new_machines_makes_the_only_clone_the_cluster() -> None:
    clone = on_machine(PARENT, "staging", Ancestry(history=str(PARENT.id), clone=str(PARENT.id)))
    tree = build_timeline([clone]).tree

    ancestry = decide_ancestry(on_machine(restored("c2"), "new"), tree, lambda _: DescentEvidence(), by_recovery=True)

    assert ancestry.clone is None


def after_losses(*snapshots: Snapshot) -> HistoryBranch:
    """Return the current history after each snapshot has lost the data of its predecessor."""
    recorded = [with_manifest(snapshots[0], ancestry=Ancestry(history=str(snapshots[0].id)))]
    for lost, first in pairwise(snapshots):
        fork = Fork(cause=ForkCause.LOSS, after=str(lost.id))
        recorded.append(with_manifest(first, ancestry=Ancestry(history=str(first.id), fork=fork)))
    return build_timeline(recorded).head


@pytest.mark.parametrize(("revision", "has_returned"), [(899, True), (900, False)])
def test_lost_history_can_return_until_the_current_history_reaches_its_revision(
    revision: int, has_returned: bool
) -> None:
    current = snapshot("2026-08-18", revision=revision, entries=1000)
    new = snapshot("2026-08-19", revision=950, entries=1100)

    ancestry = follow_history(
        new, after_losses(PARENT, current), lambda stored: DescentEvidence(has_last_write=stored.id == PARENT.id)
    )

    assert ancestry.parent == str(PARENT.id if has_returned else current.id)


@pytest.mark.parametrize("returned", [0, 1])
def test_matching_records_show_which_lost_history_has_returned(returned: int) -> None:
    lost = (PARENT, snapshot("2026-08-18", revision=800, entries=900))
    head = after_losses(*lost, snapshot("2026-08-19", revision=700, entries=800))

    def compare(stored: Snapshot) -> DescentEvidence:
        if stored.id == head.tip.id:
            return DescentEvidence()
        return DescentEvidence(ClusterMatch.SAME if stored.id == lost[returned].id else ClusterMatch.DIFFERENT)

    ancestry = follow_history(snapshot("2026-08-20", revision=950, entries=1100), head, compare)

    assert ancestry.parent == str(lost[returned].id)


OLD_ID = PARENT.summary.cluster_id
UNFINISHED = RecoveryEnd.UNFINISHED


def restored(cluster_id: str | None, *, entries: int = 10) -> Snapshot:
    return snapshot("2026-08-19", revision=1_000_900, entries=entries, cluster_id=cluster_id)


def is_attributed(new: Snapshot, end: RecoveryEnd, cluster_id: str, *stored: Snapshot) -> bool:
    """Return whether the snapshot is recorded as the first of the cluster that a recovery has created."""
    tree = read_tree([PARENT, *stored], [RecordedRecovery("r1", end, PARENT.taken_at, cluster_id=cluster_id)])
    fork = decide_ancestry(new, tree, lambda _: DescentEvidence(), by_recovery=False).fork
    return fork is not None and fork.recovery == "r1" and fork.after == str(tree.current().tip.id)


@pytest.mark.parametrize(
    ("new", "end", "cluster_id", "expected"),
    [
        pytest.param(restored("c2"), RecoveryEnd.FINISHED, "c2", True, id="planned ID"),
        pytest.param(restored("c2"), RecoveryEnd.ABORTED, "c2", False, id="aborted"),
        pytest.param(restored("dd"), UNFINISHED, "c2", False, id="another ID"),
        pytest.param(restored(OLD_ID), UNFINISHED, OLD_ID, False, id="the old cluster's ID"),
        pytest.param(restored(None), UNFINISHED, "c2", True, id="hidden ID"),
        pytest.param(restored(None), RecoveryEnd.FINISHED, "", False, id="hidden ID after the recovery"),
        pytest.param(restored("dd", entries=2_000_000), UNFINISHED, "", False, id="not restored"),
        pytest.param(
            with_manifest(restored("c2"), labels={SAFETY_LABEL: "true"}), UNFINISHED, "c2", False, id="safety snapshot"
        ),
    ],
)
def test_recognizes_the_cluster_that_a_recovery_has_created(
    new: Snapshot, end: RecoveryEnd, cluster_id: str, expected: bool
) -> None:
    assert is_attributed(new, end, cluster_id) is expected


@pytest.mark.parametrize(("earlier_recovery", "expected"), [("r1", False), ("r0", True)])
def test_a_recovery_starts_only_one_history(earlier_recovery: str, expected: bool) -> None:
    fork = Fork(cause=ForkCause.RESTORE, after=str(PARENT.id), recovery=earlier_recovery)
    first = with_manifest(CHILD, ancestry=Ancestry(history=str(CHILD.id), fork=fork))

    assert is_attributed(restored("c2"), UNFINISHED, "c2", first) is expected
