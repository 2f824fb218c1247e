"""Running, interrupting, resuming and aborting a recovery."""

from __future__ import annotations

import json
import shutil
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from builders.readiness import readiness_facts
from builders.recovery import ALICE, BOB, NODES, RecoveryHarness, after_step
from etcd_dr.domain.health.findings.evaluation import evaluate_readiness
from etcd_dr.domain.recovery.execution.journal import EntryKind, RecoveryLock, RecoveryState
from etcd_dr.domain.recovery.plan import PlanFacts
from etcd_dr.domain.recovery.steps import ManualStep
from etcd_dr.errors import (
    Busy,
    Cancelled,
    HandsNeeded,
    JournalDamaged,
    NodeUnreachable,
    PlanStale,
    RecipientInvalid,
    RecoveryError,
    RecoveryLocked,
    StepFailed,
    StoreDenied,
    ToolFailed,
    UsageError,
)
from etcd_dr.hints import ShellCommand, hint, hint_commands
from etcd_dr.ports.codec import Encoder
from etcd_dr.workflows.clusters import read_marker
from etcd_dr.workflows.journal.lock import acquire_lock
from etcd_dr.workflows.journal.status import read_recoveries, read_recovery
from etcd_dr.workflows.recovery.execution.run import abort_recovery, run_plan
from etcd_dr.workflows.recovery.toolset import RecoveryToolset
from etcd_dr.workflows.snapshots.catalog import read_catalog
from fakes.signers import SigningUser, make_signatures


def command(verb: str, recovery: RecoveryHarness) -> str:
    return f"etcd-dr recover {verb} {recovery.plan.recovery_id}"


def local_directory(recovery: RecoveryHarness) -> Path:
    return recovery.directory / "state" / "recoveries" / recovery.plan.recovery_id


def download_count(recovery: RecoveryHarness) -> int:
    return recovery.store.calls.count(("read", recovery.layout.data(recovery.snapshot.id)))


def run_expecting_usage_error(recovery: RecoveryHarness) -> UsageError:
    with pytest.raises(UsageError) as raised:
        recovery.run()
    return raised.value


# Successful runs


def test_runs_and_journals_every_step_of_the_plan(recovery: RecoveryHarness) -> None:
    """Writers stay fenced until the cluster is verified, and the snapshot is restored only once for all members."""
    notified_numbers: list[int] = []

    outcome = recovery.run(on_entry=lambda entry: notified_numbers.append(entry.number))

    assert outcome.state is RecoveryState.FINISHED
    assert recovery.is_recovered()
    assert outcome.report.verification["is_as_predicted"] is True
    kinds = [entry.kind for entry in recovery.journal]
    assert kinds[0] == EntryKind.BEGUN
    assert kinds[-1] == EntryKind.FINISHED
    assert kinds.count(EntryKind.INTENT) == kinds.count(EntryKind.DONE) == len(recovery.plan.steps)
    assert sorted(notified_numbers) == list(range(1, len(kinds) + 1))
    completed_steps = " ".join(entry.step for entry in recovery.journal if entry.kind is EntryKind.DONE)
    assert completed_steps.rindex("fence-writers") < completed_steps.index("stop-etcd")
    assert completed_steps.rindex("verify-cluster") < completed_steps.index("lift-fence")
    first, *others = recovery.restorer.requests
    assert first.database is None
    assert [request.database for request in others] == [first.data_dir / "member" / "snap" / "db"] * 2


def test_recovery_writes_a_report_and_deletes_unencrypted_databases(recovery: RecoveryHarness) -> None:
    """The store also gets the plan, the journal, a snapshot of the new cluster and a marker with both cluster IDs."""
    plan = recovery.plan
    folder = f"{recovery.layout.recoveries}{recovery.plan.recovery_id}/"
    for node in recovery.control_plane.nodes:
        node.seconds_per_call = 0.5
        node.on_wait = recovery.clock.advance

    outcome = recovery.run()

    report = json.loads(recovery.store.body(f"{folder}report.json"))
    page = (local_directory(recovery) / "report.md").read_text()
    assert report["real_loss_revisions"] == 500
    assert report["recovery_seconds"] == outcome.report.recovery_seconds
    assert report["recovery_seconds"] > 0
    advice = [line.strip() for text in (*plan.afterwards, *outcome.report.advice) for line in text.splitlines()]
    assert all(line in page for line in ("500 revisions", *advice))
    assert [path.name for path in (local_directory(recovery) / "work").rglob("*") if path.is_file()] == [".held"]
    assert {f"{folder}{name}" for name in ("plan.json", "report.md", "journal/000001.json")} <= set(recovery.store.keys)
    marker = read_marker(recovery.archive)
    assert marker is not None
    assert marker.etcd_cluster_ids == (recovery.snapshot.manifest.source.cluster_id, f"{recovery.cluster.cluster_id:x}")
    assert len(recovery.catalog.snapshots) == 2


def test_finished_recovery_counts_as_a_drill_and_cannot_be_rerun_or_aborted(recovery: RecoveryHarness) -> None:
    """An abort would discard the writes since the recovery. A resume only cleans up."""

    def readiness() -> set[str]:
        now = recovery.clock.now()
        archive = recovery.archive
        read_catalog(archive, with_recoveries=True)
        catalog = read_catalog(archive, with_recoveries=True)
        facts = readiness_facts(catalog, now=now)
        return {reason.code for reason in evaluate_readiness(facts).reasons} & {"drill.never", "recovery.proven"}

    assert readiness() == {"drill.never"}
    recovery.run()
    assert readiness() == {"recovery.proven"}

    with pytest.raises(UsageError) as abort_error:
        recovery.abort()
    assert recovery.is_recovered()
    rerun_error = run_expecting_usage_error(recovery)
    assert abort_error.value.context["state"] == rerun_error.context["state"] == "finished"
    assert "resume" not in rerun_error.next_step
    assert not recovery.is_locked
    assert recovery.resume().state is RecoveryState.FINISHED
    assert not recovery.is_locked


@pytest.mark.suite("integration")
def test_report_asks_to_sign_the_new_snapshot_if_the_signing_key_is_missing(recovery: RecoveryHarness) -> None:
    """Otherwise, the next recovery would skip the unsigned snapshot and restore older data."""
    plan = recovery.restore_plan()
    recovery.store.signatures = make_signatures(
        recovery.directory, trusting=[SigningUser(recovery.directory, "operator")]
    )

    report = recovery.run(plan).report

    sign = f"snapshot sign --cluster prod {report.snapshot['snapshot_id']}"
    assert [line for line in report.afterwards if line.endswith(sign)]


# Checks before any node is changed


class InvalidRecipientTools:
    """Step dependencies that fail to create an encoder."""

    def __init__(self, tools: RecoveryToolset) -> None:
        self._tools = tools

    def __getattr__(self, name: str) -> Any:
        return getattr(self._tools, name)

    @property
    def encoder(self) -> Encoder:
        raise RecipientInvalid("invalid recipient", subject="age1wrong", next_step="Correct it.")


def test_invalid_recipient_fails_the_first_step(recovery: RecoveryHarness) -> None:
    """Otherwise, the error would appear only at the final snapshot. The hint explains how to skip that snapshot."""
    ports = recovery.recovery_ports()

    error = recovery.run_expecting_failure(ports=replace(ports, tools=InvalidRecipientTools(ports.tools)))

    assert "invalid recipient" in error.message
    assert recovery.node_calls <= {"inspect", "read_disk_space"}
    assert error.context["step"] == recovery.plan.steps[0].id
    assert "add --no-store-writes" in error.next_step
    recovery.resume()
    assert recovery.is_recovered()


def test_stale_plan_is_rejected_and_the_lock_is_released(recovery: RecoveryHarness) -> None:
    plan = recovery.restore_plan()
    recovery.keep_data_of("cp1")

    with pytest.raises(PlanStale, match="m1"):
        recovery.run(plan)

    assert recovery.node_calls == {"inspect"}
    assert not recovery.is_locked
    assert [entry.kind for entry in recovery.journal] == [EntryKind.ABORTED]


def test_brief_change_does_not_make_the_plan_stale(recovery: RecoveryHarness) -> None:
    plan = recovery.plan
    readings = [plan.facts.model_copy(update={"standing": "held"})] * 5

    def read_facts() -> PlanFacts:
        return readings.pop() if readings else plan.facts

    outcome = run_plan(plan, recovery.recovery_ports(), by="me", read_facts=read_facts)

    assert outcome.state == RecoveryState.FINISHED
    assert readings == []


def test_cancellation_during_the_staleness_check_releases_the_lock(recovery: RecoveryHarness) -> None:
    def read_facts() -> PlanFacts:
        recovery.cancellation.cancel("SIGINT")
        return recovery.plan.facts.model_copy(update={"standing": "held"})

    with pytest.raises(Cancelled) as raised:
        run_plan(recovery.plan, recovery.recovery_ports(), by="me", read_facts=read_facts)

    assert "etcd-dr restore" in raised.value.next_step
    assert "recover resume" not in raised.value.next_step
    assert not recovery.is_locked
    assert [entry.kind for entry in recovery.journal] == [EntryKind.ABORTED]


def test_read_only_store_requires_the_without_store_option(recovery: RecoveryHarness) -> None:
    """Without write access, the recovery cannot acquire the lock that prevents concurrent recoveries."""
    recovery.store.fail("put", StoreDenied("write access denied"), times=1000)

    with pytest.raises(StoreDenied) as raised:
        recovery.run()
    assert "--no-store-writes" in raised.value.next_step
    assert recovery.node_calls == {"inspect"}

    outcome = recovery.run(ports=recovery.recovery_ports(state="alone", no_store_writes=True))
    assert outcome.state is RecoveryState.FINISHED
    assert any("without the store" in warning for warning in outcome.warnings)
    assert any("--accept-new-cluster-id" in warning for warning in outcome.warnings)
    assert not recovery.is_locked


def test_abort_without_the_store_reports_the_remaining_lock(recovery: RecoveryHarness) -> None:
    recovery.run_until_node_fails("place_data")

    outcome = recovery.abort(ports=recovery.recovery_ports(no_store_writes=True))

    assert recovery.is_locked
    assert any("may still have this recovery's lock" in warning for warning in outcome.warnings)
    recovery.abort()
    assert not recovery.is_locked


# Interrupting and resuming


def test_unreachable_node_stops_the_run_after_the_phase_and_resume_continues(recovery: RecoveryHarness) -> None:
    """The other steps of the phase finish. Nothing is downloaded, built or installed twice."""
    error = recovery.run_until_node_fails("place_data")

    assert isinstance(error.__cause__, NodeUnreachable)
    assert error.context["is_verified"] is False
    assert "discards" not in error.next_step
    assert all(command(verb, recovery) in error.next_step for verb in ("resume", "abort"))
    assert [node.data is not None for node in recovery.control_plane.nodes] == [True, False, True]
    assert recovery.is_locked

    before = download_count(recovery)
    recovery.resume()
    assert recovery.is_recovered()
    assert recovery.control_plane.node("cp1").calls.count("place_data") == 1
    assert download_count(recovery) == before
    assert len(recovery.restorer.requests) == len(NODES)


def test_steps_can_be_repeated_after_a_lost_response(recovery: RecoveryHarness) -> None:
    calls = ["fence_writers", "stop_etcd", "set_data_aside", "place_data", "start_etcd"]
    for call in calls:
        recovery.control_plane.node("cp3").drop_connection(call, halfway=True)

    steps = [recovery.run_expecting_failure().context["step"]]
    for _ in calls[1:]:
        with pytest.raises(StepFailed) as raised:
            recovery.resume()
        steps.append(raised.value.context["step"])
    recovery.resume()

    assert all(call.replace("_", "-") in str(step) for call, step in zip(calls, steps, strict=True))
    assert recovery.is_recovered()


@pytest.mark.suite("integration")
def test_failed_restore_is_reported_once_and_retried_on_resume(recovery: RecoveryHarness) -> None:
    """The steps that wait for the restored database must not hang or repeat the error."""
    recovery.restorer.failures.append(ToolFailed("snapshot restore was ended by signal 9"))

    error = str(recovery.run_expecting_failure())

    assert "signal 9" in error
    assert "in this phase also failed" not in error
    assert recovery.restorer.requests == []
    recovery.resume()
    assert recovery.is_recovered()
    assert len(recovery.restorer.requests) == len(NODES)


@pytest.mark.suite("integration")
def test_resume_downloads_the_snapshot_again_if_the_local_file_changed(recovery: RecoveryHarness) -> None:
    recovery.control_plane.node("cp2").deny("stage_data", times=1)
    recovery.run_expecting_failure()
    source = local_directory(recovery) / "work" / "source" / "snapshot.db"
    before = download_count(recovery)
    source.write_bytes(source.read_bytes()[:-1] + b"x")
    for built in (local_directory(recovery) / "work" / "built").iterdir():
        shutil.rmtree(built)

    recovery.resume()

    assert download_count(recovery) == before + 1
    assert recovery.is_recovered()


def test_store_that_fails_during_the_run_catches_up_on_resume(recovery: RecoveryHarness) -> None:
    """Only the last steps need the store. The cluster is serving by then, so the hint warns against an abort."""

    def disconnect_store() -> None:
        recovery.store.faults.is_unreachable = True

    error = recovery.run_expecting_failure(on_entry=after_step("stop-etcd", disconnect_store))
    recovery.store.faults.is_unreachable = False
    outcome = recovery.resume()

    assert "accept-cluster-id" in error.message
    assert error.context["is_verified"] is True
    assert "--no-store-writes" in error.next_step
    assert "discards" in error.next_step
    assert recovery.is_recovered()
    assert outcome.lag == 0
    assert [entry.number for entry in recovery.journal] == list(range(1, len(outcome.report.timeline) + 1))


def assert_stopped_and_resumable(recovery: RecoveryHarness, error: Cancelled) -> None:
    assert recovery.journal[-1].kind is EntryKind.STOPPED
    assert command("resume", recovery) in error.next_step
    recovery.resume()
    assert recovery.is_recovered()


def test_resumes_after_ctrl_c_between_steps(recovery: RecoveryHarness) -> None:
    with pytest.raises(Cancelled) as raised:
        recovery.run(on_entry=after_step("set-data-aside", lambda: recovery.cancellation.cancel("SIGINT")))

    assert_stopped_and_resumable(recovery, raised.value)


def test_resumes_after_ctrl_c_during_a_download(recovery: RecoveryHarness) -> None:
    plan = recovery.restore_plan()
    recovery.store.faults.on_chunk = lambda *_: recovery.cancellation.cancel("SIGINT")

    with pytest.raises(Cancelled) as raised:
        recovery.run(plan)
    recovery.store.faults.on_chunk = None

    assert_stopped_and_resumable(recovery, raised.value)


def test_resumes_after_ctrl_c_while_waiting_for_a_member(recovery: RecoveryHarness) -> None:
    node = recovery.control_plane.node("cp3")
    start_member = node.on_start
    node.on_start = lambda _: recovery.cancellation.cancel("SIGINT")

    with pytest.raises(Cancelled) as raised:
        recovery.run()
    node.on_start = start_member
    start_member(node)

    assert_stopped_and_resumable(recovery, raised.value)


@pytest.mark.suite("integration")
def test_manual_step_pauses_the_run_and_resume_continues_after_it(recovery: RecoveryHarness) -> None:
    manual_step = ManualStep(
        id="00-by-hand", phase=-1, title="manual step", why="a reason", check="a check", instruction="plug it in"
    )

    with pytest.raises(HandsNeeded, match="plug it in") as raised:
        recovery.run(recovery.plan.model_copy(update={"steps": (manual_step, *recovery.plan.steps)}))
    recovery.resume()

    assert command("resume", recovery) in raised.value.next_step
    assert recovery.is_recovered()


@pytest.mark.parametrize(
    ("instruction", "task", "commands"),
    [
        (hint("Stop k3s:", ShellCommand("systemctl stop k3s")), "Stop k3s", ["systemctl stop k3s"]),
        ("stop k3s: systemctl stop k3s", "stop k3s: systemctl stop k3s", []),
    ],
    ids=["hint", "earlier release"],
)
def test_manual_step_shows_its_task_and_command(
    recovery: RecoveryHarness, instruction: str, task: str, commands: list[str]
) -> None:
    manual_step = ManualStep(id="00-by-hand", phase=-1, title="manual step", instruction=instruction)

    with pytest.raises(HandsNeeded) as raised:
        recovery.run(recovery.plan.model_copy(update={"steps": (manual_step, *recovery.plan.steps)}))

    assert raised.value.message == f"manual step required: {task}"
    assert hint_commands(raised.value.next_step) == [*commands, f"etcd-dr recover resume {recovery.plan.recovery_id}"]


# Multiple users


def test_another_user_can_read_the_status_and_must_take_over_explicitly(recovery: RecoveryHarness) -> None:
    """The second machine builds no data, because the nodes have it already."""
    recovery.run_until_node_fails("place_data")
    recovery.restorer.requests.clear()

    status = read_recovery(
        recovery.plan.recovery_id, recovery.recovery_ports(state="office").journal, archive=recovery.archive
    )
    with pytest.raises(RecoveryLocked) as without_take_over:
        recovery.resume(state="office", by=BOB)
    outcome = recovery.take_over()

    [failed] = [step.id for step in status.steps if step.state == "failed"]
    assert "place-data-cp2" in failed
    assert status.state == RecoveryState.IN_PROGRESS
    assert (status.lock and status.lock.by) == ALICE
    assert status.last_failure is not None
    assert status.commands == (command("resume", recovery), command("abort", recovery))
    assert status.done_count == [step.state for step in status.steps].count("done") > 0
    assert "--force-unlock" in without_take_over.value.next_step
    assert any(ALICE in warning for warning in outcome.warnings)
    assert recovery.restorer.requests == []
    assert recovery.is_recovered()


def test_abort_of_another_user_is_not_told_to_resume(recovery: RecoveryHarness) -> None:
    recovery.run_until_node_fails("place_data")

    with pytest.raises(RecoveryLocked) as raised:
        recovery.abort(ports=recovery.recovery_ports(state="office"), by=BOB)

    assert hint_commands(raised.value.next_step) == [f"{command('abort', recovery)} --force-unlock"]


def test_two_users_cannot_recover_a_cluster_concurrently(recovery: RecoveryHarness) -> None:
    """The lock blocks a second plan. After a takeover, the first user cannot resume the original plan."""
    first = recovery.plan
    second = recovery.restore_plan()
    recovery.run_until_node_fails("stop_etcd")

    with pytest.raises(RecoveryLocked) as raised:
        recovery.run(second, ports=recovery.recovery_ports(state="third"), by=BOB)
    assert raised.value.context["by"] == ALICE
    assert raised.value.context["recovery_id"] == first.recovery_id
    assert "2026-08-20" in raised.value.message
    assert first.recovery_id in raised.value.next_step

    recovery.plan = first
    recovery.control_plane.node("cp2").drop_connection("place_data")
    with pytest.raises(StepFailed):
        recovery.take_over()
    with pytest.raises((Busy, RecoveryLocked)):
        recovery.resume()


def test_abort_releases_the_lock_of_a_run_that_never_stored_its_plan(recovery: RecoveryHarness) -> None:
    with pytest.raises(RecoveryError, match="recovery not found"):
        recovery.abort()
    acquire_lock(
        recovery.archive, RecoveryLock(recovery_id="killed", by=BOB, place="/gone", since=recovery.clock.now())
    )

    with pytest.raises(RecoveryLocked):
        recovery.run()
    with pytest.raises(RecoveryError, match="recovery not found"):
        abort_recovery("killed", recovery.recovery_ports(), by=ALICE, read_facts=recovery.read_facts)
    recovery.run()

    assert recovery.is_recovered()


def test_resume_rejects_a_plan_that_was_modified_after_confirmation(recovery: RecoveryHarness) -> None:
    recovery.run_until_node_fails("stop_etcd")
    key = f"{recovery.layout.recoveries}{recovery.plan.recovery_id}/plan.json"
    recovery.store.add_object(key, recovery.store.body(key).replace(b"restore it", b"restore IT"))

    with pytest.raises(JournalDamaged, match="digest"):
        recovery.take_over()


@pytest.mark.suite("integration")
def test_survivor_that_was_set_aside_is_read_again_on_another_machine(recovery: RecoveryHarness) -> None:
    """The data directory is moved back only to be read. Without a NOSPACE alarm, defragmentation is skipped."""
    recovery.plan = recovery.rebuild_plan()
    node = recovery.control_plane.node("cp1")
    before = node.data
    recovery.run_until_node_fails("place_data", node="cp1")

    recovery.take_over()

    assert recovery.is_recovered()
    assert node.aside == {recovery.plan.recovery_id: before}
    assert node.abandoned == []
    assert not {"compact", "defragment"} & {method for _, method in recovery.cluster.calls}


# Aborting


def test_abort_restores_the_original_state_of_every_node(recovery: RecoveryHarness) -> None:
    """The data that the recovery installed is set aside instead of deleted."""
    recovery.keep_old_data()
    before = recovery.node_states
    recovery.run_until_node_fails("start_etcd", node="cp1")

    outcome = recovery.abort()

    assert recovery.node_states == before
    assert outcome.state is RecoveryState.ABORTED
    assert not recovery.is_locked
    assert all(len(node.abandoned) == 1 for node in recovery.control_plane.nodes)


def test_failed_abort_can_be_retried_and_hints_match_the_recovery_state(recovery: RecoveryHarness) -> None:
    first = recovery.plan
    recovery.run_until_node_fails("start_etcd", node="cp1")
    recovery.control_plane.node("cp2").drop_connection("revert_data")

    in_progress = run_expecting_usage_error(recovery)
    with pytest.raises(StepFailed) as abort_failure:
        recovery.abort()
    with pytest.raises(UsageError) as aborting:
        recovery.resume()
    assert recovery.abort().state is RecoveryState.ABORTED
    aborted = run_expecting_usage_error(recovery)

    states = [error.context["state"] for error in (in_progress, aborting.value, aborted)]
    assert states == ["under-way", "aborting", "aborted"]
    assert command("resume", recovery) in in_progress.next_step
    assert command("abort", recovery) in abort_failure.value.next_step
    assert "recover resume" not in abort_failure.value.next_step
    assert "recover plan" in aborted.next_step
    assert "resume" not in aborted.next_step

    recovery.run(recovery.restore_plan())
    statuses = read_recoveries(recovery.recovery_ports().journal, archive=recovery.archive)
    assert [(status.recovery_id, status.state, status.commands) for status in statuses] == [
        (first.recovery_id, RecoveryState.ABORTED, ()),
        (recovery.plan.recovery_id, RecoveryState.FINISHED, ()),
    ]
