"""A default restore is never worse than an exact one, and both report the workloads truthfully. See README.md."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path

import pytest

from comparison.batch import Batch
from comparison.control_plane import ControlPlane
from comparison.histories import BATCH_SIZE, describe
from comparison.simulation import Simulation
from real.peers.local_cluster import EtcdBinaries

GATE_SEEDS = (2, 3, 5, 47)
"""Short histories that found harmful edits: of a Job, a Node's owner, a Deployment and a StatefulSet."""
HISTORIES = 100


def batches() -> list[object]:
    if selected := os.environ.get("ETCD_DR_TEST_HISTORIES"):
        seeds = [int(seed) for seed in selected.split(",")]
        return [pytest.param(seeds, id="selected", marks=pytest.mark.suite("comparison"))]
    parameters = [pytest.param(GATE_SEEDS, id="gate", marks=pytest.mark.suite("integration"))]
    for first in range(0, HISTORIES, BATCH_SIZE):
        seeds = range(first, first + BATCH_SIZE)
        parameters.append(pytest.param(seeds, id=f"{first}-{seeds[-1]}", marks=pytest.mark.suite("comparison")))
    return parameters


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("seeds", batches())
def test_default_restore_is_at_least_as_good_as_an_exact_one(
    seeds: Sequence[int], kube_programs: Path, kube_etcd: EtcdBinaries, tmp_path: Path
) -> None:
    print(*map(describe, seeds), f"The logs are in {tmp_path}", sep="\n")

    with ControlPlane(tmp_path, programs=kube_programs, etcd=kube_etcd) as plane, Simulation(plane) as simulation:
        batch = Batch(seeds, simulation)
        faults = batch.find_faults()

    stopped = {stop.namespace for stop in batch.stops}
    print(f"--yes stops in {len(stopped)} of {len(seeds)} histories", *batch.stops, sep="\n")
    assert not faults, "\n".join(faults)
