"""A recovery that an earlier release left unfinished can be resumed and aborted.

Each release wrote its plan and journal in journal_RELEASE.jsonl, with `run_until_node_fails("place_data")`. For
95bda187, the nodes had old data, which that release copied to this machine. journal_64035cc15_rollback.jsonl is a
rollback of a running cluster, which failed while it staged the data.
"""

from __future__ import annotations

import tarfile
from pathlib import Path

import pytest

from builders.recovery import ALICE, RecoveryHarness
from etcd_dr.domain.recovery.assessment import QuorumStatus
from etcd_dr.domain.recovery.execution.journal import JournalEntry, RecoveryState, parse_plan_file
from etcd_dr.errors import PlanStale
from etcd_dr.workflows.recovery.execution.run import resume_recovery
from etcd_dr.workflows.recovery.steps.execution import RecoveryPorts


def select_plan(recovery: RecoveryHarness, name: str) -> list[bytes]:
    plan, *entries = Path(__file__).with_name(f"journal_{name}.jsonl").read_bytes().splitlines()
    recovery.plan = parse_plan_file(plan, subject="plan")
    return entries


def with_journal(recovery: RecoveryHarness, entries: list[bytes]) -> RecoveryPorts:
    ports = recovery.recovery_ports(state="released", no_store_writes=True)
    ports.journal.create(recovery.plan)
    for entry in entries:
        ports.journal.append(JournalEntry.model_validate_json(entry))
    return ports


@pytest.fixture(params=["c2a01c16", "95bda187", "64035cc15"])
def entries(request: pytest.FixtureRequest, recovery: RecoveryHarness) -> list[bytes]:
    """Select the released plan, and return its journal."""
    entries = select_plan(recovery, request.param)
    if any(step.kind == "copy-data" for step in recovery.plan.steps):
        recovery.keep_old_data()
    return entries


@pytest.fixture
def ports(recovery: RecoveryHarness, entries: list[bytes]) -> RecoveryPorts:
    """Bring the nodes into the state that the journal describes, and return a state directory that has the journal."""
    recovery.run_until_node_fails("place_data")
    return with_journal(recovery, entries)


@pytest.fixture
def rollback_ports(recovery: RecoveryHarness) -> RecoveryPorts:
    recovery.keep_old_data()
    recovery.start_members()
    recovery.quorum = QuorumStatus.HELD
    return with_journal(recovery, select_plan(recovery, "64035cc15_rollback"))


@pytest.mark.usefixtures("entries")
def test_runs_the_saved_plan(recovery: RecoveryHarness) -> None:
    copies = recovery.run().report.safety_copies

    assert recovery.is_recovered()
    assert set(copies) == {step.node for step in recovery.plan.steps if step.kind == "copy-data"}
    assert all(tarfile.is_tarfile(path) for path in copies.values())


def test_resumes(recovery: RecoveryHarness, ports: RecoveryPorts) -> None:
    outcome = resume_recovery(recovery.plan.recovery_id, ports, by=ALICE, read_facts=recovery.read_facts)

    assert outcome.state is RecoveryState.FINISHED
    assert outcome.report.verification["is_as_predicted"]


def test_aborts(recovery: RecoveryHarness, ports: RecoveryPorts) -> None:
    assert recovery.abort(ports=ports).state is RecoveryState.ABORTED
    assert all(node.writers["kube-apiserver"] for node in recovery.control_plane.nodes)


def test_resumed_rollback_exceeds_the_writes_since_the_interruption(
    recovery: RecoveryHarness, rollback_ports: RecoveryPorts
) -> None:
    for node in recovery.control_plane.nodes:
        node.update_data(revision=50_000_000)

    outcome = resume_recovery(recovery.plan.recovery_id, rollback_ports, by=ALICE, read_facts=recovery.read_facts)

    assert outcome.report.verification["is_as_predicted"]
    assert outcome.report.verification["revision"] > 50_000_000


def test_resumed_rollback_does_not_stop_another_cluster(
    recovery: RecoveryHarness, rollback_ports: RecoveryPorts
) -> None:
    for node in recovery.control_plane.nodes:
        node.update_data(cluster_id=0xABC)

    with pytest.raises(PlanStale, match="cluster abc"):
        resume_recovery(recovery.plan.recovery_id, rollback_ports, by=ALICE, read_facts=recovery.read_facts)

    assert "stop_etcd" not in recovery.node_calls
