"""The ancestry that a new snapshot records, for given results of its comparison with the stored snapshots."""

from __future__ import annotations

import pytest

from etcd_dr.domain.cluster_fingerprint import ClusterMatch
from etcd_dr.domain.snapshots.ancestry import Ancestry, Fork, ForkCause, Relation
from etcd_dr.domain.snapshots.descent import DescentEvidence, decide_ancestry, first_ancestry, follow_history
from etcd_dr.domain.snapshots.manifest import TopologyMember
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.timeline import build_timeline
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


def on_machine(original: Snapshot, host: str, ancestry: Ancestry | None = None) -> Snapshot:
    member = TopologyMember(id="a1", name=host, peer_urls=(f"https://{host}:2380",), client_urls=(), is_learner=False)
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
    new = on_machine(snapshot("2026-08-19", revision=1000, entries=1200), host)

    ancestry = decide_ancestry(new, tree, lambda _: DescentEvidence(), by_recovery=by_recovery)

    assert ancestry.parent == str(parent.id)
    assert (ancestry.clone is not None) is is_clone
