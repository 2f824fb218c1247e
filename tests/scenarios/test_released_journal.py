"""A recovery that an earlier release left unfinished can be resumed and aborted.

Each release wrote its plan and journal in journal_RELEASE.jsonl, with `run_until_node_fails("place_data")`. For
95bda187, the nodes had old data, which that release copied to this machine.
"""

from __future__ import annotations

import tarfile
from pathlib import Path

import pytest

from builders.recovery import ALICE, RecoveryHarness
from etcd_dr.domain.recovery.execution.journal import JournalEntry, RecoveryState, parse_plan_file
from etcd_dr.workflows.recovery.execution.run import resume_recovery
from etcd_dr.workflows.recovery.steps.execution import RecoveryPorts


@pytest.fixture(params=["c2a01c16", "95bda187"])
def entries(request: pytest.FixtureRequest, recovery: RecoveryHarness) -> list[bytes]:
    """Select the released plan, and return its journal."""
    plan, *entries = Path(__file__).with_name(f"journal_{request.param}.jsonl").read_bytes().splitlines()
    recovery.plan = parse_plan_file(plan, subject="plan")
    if any(step.kind == "copy-data" for step in recovery.plan.steps):
        recovery.keep_old_data()
    return entries


@pytest.fixture
def ports(recovery: RecoveryHarness, entries: list[bytes]) -> RecoveryPorts:
    """Bring the nodes into the state that the journal describes, and return a state directory that has the journal."""
    recovery.run_until_node_fails("place_data")
    ports = recovery.recovery_ports(state="released", no_store_writes=True)
    ports.journal.create(recovery.plan)
    for entry in entries:
        ports.journal.append(JournalEntry.model_validate_json(entry))
    return ports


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
