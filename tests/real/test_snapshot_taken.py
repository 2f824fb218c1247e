"""Snapshots of real clusters with mutual TLS, in a real bucket and in a directory."""

from __future__ import annotations

import subprocess
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from etcd_dr.domain.snapshots.member_choice import Role
from etcd_dr.domain.snapshots.proof import ProofLevel, ProofResult
from real.peers.etcd_tools import StockTools
from real.peers.load_writer import LoadWriter
from real.peers.local_cluster import LocalCluster
from real.peers.weed import WeedS3
from real.snapshot_rig import SnapshotRig, open_directory, wait_until_applied
from real.store_settings import open_bucket, s3_section

PASSED = dict.fromkeys((ProofLevel.STORED, ProofLevel.INTACT, ProofLevel.CONSISTENT), ProofResult.PASSED)


@pytest.mark.quick
@pytest.mark.every_etcd
def test_snapshot_is_proven_fetched_and_taken_by_stock_tools(
    shared_cluster: LocalCluster,
    s3_server: WeedS3,
    s3_bucket: str,
    stock_tools: StockTools,
    stock_program: Callable[[str], Path],
    load_writer: Callable[..., LoadWriter],
    tmp_path: Path,
) -> None:
    """In a disaster nobody needs etcd-dr to get at the database: age, zstd and etcdutl are enough."""
    load_writer(shared_cluster, seed=1).wait_for(100)
    with closing(open_bucket(s3_section(s3_server, s3_bucket, tmp_path / "keys"))) as store:
        rig = SnapshotRig(shared_cluster, store, tmp_path)

        outcome = rig.take()
        fetched = rig.fetch(outcome.snapshot, tmp_path / "fetched.db").path
        body = store.get(rig.layout.data(outcome.snapshot.id), limit_bytes=1 << 30)
        assert [each.id for each in rig.catalogue.snapshots] == [outcome.snapshot.id]

    for command in ([stock_program("age"), "-d", "-i", rig.identity_file], [stock_program("zstd"), "-d"]):
        body = subprocess.run(command, input=body, capture_output=True, check=True).stdout
    ours, theirs = outcome.snapshot.manifest.database, stock_tools.snapshot_status(fetched)
    assert {proof.level: proof.result for proof in outcome.snapshot.proofs} == PASSED
    assert (outcome.source.observed.role, rig.scratch_files, body) == (Role.FOLLOWER, [], fetched.read_bytes())
    assert (theirs["hash"], theirs["revision"]) == (ours.status_hash, ours.revision)
    assert theirs["totalSize"] == ours.total_size_bytes
    assert theirs["totalKey"] in (ours.all_records, ours.live_keys)
    stock_tools.etcdutl("snapshot", "restore", fetched, "--data-dir", tmp_path / "restored")


@pytest.mark.every_etcd
def test_snapshot_that_races_compactions_is_still_consistent(
    shared_cluster: LocalCluster, load_writer: Callable[..., LoadWriter], tmp_path: Path
) -> None:
    """Under writes and compactions that keep 1000 revisions, a second or two, every snapshot gets its proof."""
    load = load_writer(shared_cluster, seed=2, keeps=1000)
    load.wait_until_compacted()
    compactions_before, proofs = load.compactions, []
    rig = SnapshotRig(shared_cluster, open_directory(tmp_path / "store"), tmp_path)

    while len(proofs) < 3 or load.compactions == compactions_before:
        proofs.append(rig.take().snapshot.newest_proofs[ProofLevel.CONSISTENT])

    assert [(p.result, p.detail) for p in proofs if not p.passed] == []


def test_learner_serves_voters_witness_and_the_survivor_is_saved(
    fresh_cluster: Callable[..., LocalCluster], tmp_path: Path
) -> None:
    """Without quorum its data is stored, intact, and not called consistent."""
    cluster = fresh_cluster(size=1)
    with cluster.gateway() as gateway:
        revision = gateway.put(b"/key", b"value")
    learner = cluster.add_learner()
    wait_until_applied(learner, revision)
    rig = SnapshotRig(cluster, open_directory(tmp_path / "store"), tmp_path)

    outcome = rig.take()
    again = rig.verify(outcome.snapshot, up_to=ProofLevel.CONSISTENT)
    cluster.members[0].kill()
    left = rig.take()

    proof = outcome.snapshot.newest_proofs[ProofLevel.CONSISTENT]
    assert (outcome.source.observed.label, proof.passed, [w.member for w in proof.witnesses]) == (
        learner.name,
        True,
        ["m1"],
    )
    assert {proof.level: proof.result for proof in again.proofs} == PASSED
    assert (left.choice.has_quorum, left.snapshot.is_proven) == (False, True)
    assert left.source.observed.endpoint == learner.endpoint
    assert left.snapshot.manifest.database.revision >= revision
    assert left.snapshot.newest_proofs[ProofLevel.CONSISTENT].result is ProofResult.INCONCLUSIVE
