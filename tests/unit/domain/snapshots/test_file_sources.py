"""Retention keeps the control-plane files that reprovisioning would use, and readiness evaluates those files."""

from __future__ import annotations

from functools import partial
from itertools import product

import pytest

from builders.kubeadm_files import API_SERVER, PKI
from etcd_dr.domain.cluster_fingerprint import ClusterFingerprint
from etcd_dr.domain.nodes.expectations import ControlPlaneFacts, Expectations, ReprovisionProblem
from etcd_dr.domain.readiness.reprovision import evaluate_reprovision
from etcd_dr.domain.retention.policy import RetentionPolicy, decide_retention
from etcd_dr.domain.snapshots.file_coverage import IDENTITY_FILES
from etcd_dr.domain.snapshots.file_sources import find_files_snapshot
from etcd_dr.domain.snapshots.manifest import SourceFacts, TopologyMember
from fakes.catalog import catalog_of, control_plane_files_facts, snapshot, utc_time, with_manifest

KEYS = tuple(f"local{PKI}/{name}" for name in IDENTITY_FILES)
KUBEADM = (*KEYS, f"local{API_SERVER}")
CONFIGS = ("a/system/state/config.yaml", "b/system/state/config.yaml")
FACTS = ControlPlaneFacts(cluster_cas=("ca",), kubernetes_version="1.34", talos_version="1.12")
WRONG_KEY = ReprovisionProblem(code="rebuild.secrets_unreadable", summary="wrong key")
NO_KEYS = ReprovisionProblem(code="rebuild.identity_missing", summary="no keys")


def backup(day, files=(), *, talos_ca=None, problems=(), members="ab", **facts):
    content = ClusterFingerprint(namespaces=("uid",))
    return with_manifest(
        snapshot(f"2026-08-{day:02}"),
        source=SourceFacts(kind="talos" if talos_ca else "etcd", talos_ca=talos_ca),
        topology=tuple(TopologyMember(id=m, name=m, peer_urls=(f"https://{m}:2380",), client_urls=()) for m in members),
        control_plane_files=control_plane_files_facts(*files) if files else None,
        expects=Expectations(events=0, content=content, reprovision=problems, control_plane=FACTS.replace(**facts)),
    )


talos = partial(backup, talos_ca="a1")


def prune(*snapshots, keep_last=1, is_full=False):
    policy = RetentionPolicy(keep_last=keep_last)
    plan = decide_retention(catalog_of(*snapshots), policy, now=utc_time("2026-08-20"), reserve_for_next=is_full)
    return sorted((decision.snapshot for decision in plan.kept), key=lambda kept: kept.taken_at)


def stored_names(snapshots):
    return {
        file.name
        for one in snapshots
        if one.manifest.control_plane_files
        for file in one.manifest.control_plane_files.files
    }


@pytest.mark.parametrize("is_full", [False, True])
@pytest.mark.parametrize(
    ("make", "choices"),
    [(backup, [(), KEYS[:1], KEYS, KUBEADM]), (talos, [(), CONFIGS[:1], CONFIGS[1:], CONFIGS])],
    ids=["kubeadm", "Talos"],
)
def test_no_sequence_of_snapshots_loses_a_file(make, choices, is_full):
    for snapshots in product(*([make(day, files) for files in choices] for day in range(1, 5))):
        kept = prune(*snapshots, is_full=is_full)

        assert stored_names(kept) == stored_names(snapshots)
        assert find_files_snapshot(kept[-1], kept).id == find_files_snapshot(snapshots[-1], snapshots).id


@pytest.mark.parametrize(
    ("snapshots", "days"),
    [
        pytest.param([talos(1, CONFIGS), talos(2, CONFIGS), talos(3), talos(4)], [2, 3, 4], id="superseded"),
        pytest.param(
            [talos(1, CONFIGS), talos(2), talos(3), talos(4, CONFIGS, problems=(WRONG_KEY,))], [1, 3, 4], id="wrong key"
        ),
        pytest.param([talos(1, CONFIGS), talos(2), talos(3), talos(4, CONFIGS, talos_ca="b2")], [1, 3, 4], id="new CA"),
    ],
)
def test_files_are_pruned_only_if_newer_files_can_replace_them(snapshots, days):
    assert [kept.taken_at.day for kept in prune(*snapshots, keep_last=2)] == days


@pytest.mark.parametrize(
    ("older", "newest", "answer", "code"),
    [
        (talos(1, CONFIGS), talos(2), "yes", "older_files"),
        (backup(1, KUBEADM), backup(2, problems=(NO_KEYS,)), "yes", "older_files"),
        (backup(1, KUBEADM), backup(2, problems=(NO_KEYS,), cluster_cas=("new",)), "unknown", "files_outdated"),
        (talos(1, CONFIGS, problems=(WRONG_KEY,)), talos(2), "no", "secrets_unreadable"),
        (talos(1, CONFIGS[:1]), talos(2), "unknown", "file_missing"),
        (talos(1, CONFIGS), talos(2, talos_ca="b2"), "unknown", "kept_elsewhere"),
        (talos(1, CONFIGS), talos(2, cluster_cas=("ca", "new")), "unknown", "files_outdated"),
        (talos(1, CONFIGS), talos(2, encryption_keys_since=2**60), "unknown", "files_outdated"),
        (talos(1, CONFIGS), talos(2, kubernetes_version="1.35"), "unknown", "files_outdated"),
        (talos(1, CONFIGS), talos(2, talos_version="1.13"), "unknown", "files_outdated"),
        (talos(1, CONFIGS), talos(2, members="ac"), "unknown", "files_outdated"),
    ],
)
def test_readiness_uses_older_files_unless_the_cluster_has_changed(older, newest, answer, code):
    status = evaluate_reprovision(newest, [older, newest], remote_stores=frozenset({"offsite"}))

    assert (status.answer, status.reasons[0].code) == (answer, f"rebuild.{code}")
