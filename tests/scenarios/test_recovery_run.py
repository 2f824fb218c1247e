"""A plan is carried out, stops, is resumed and is aborted: what is promised of each."""

from __future__ import annotations

import json
import shutil
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from builders.recovery import ALICE, BOB, NODES, RecoveryHarness, when_done
from etcd_dr.domain.readiness.verdict import ReadinessFacts, evaluate_readiness
from etcd_dr.domain.recovery.journal import EntryKind, RecoveryLock, RecoveryState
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
from etcd_dr.workflows.recovery.execution import RecoveryStepDependencies
from etcd_dr.workflows.recovery.run import abort_recovery, run_plan
from etcd_dr.workflows.snapshots.catalog import read_catalog
from fakes.signers import Person, signatures_of


@pytest.fixture
def world(tmp_path: Path) -> RecoveryHarness:
    return RecoveryHarness(tmp_path)


def command(verb: str, world: RecoveryHarness) -> str:
    return f"etcd-dr recover {verb} {world.plan.recovery_id}"


def kept_here(world: RecoveryHarness) -> Path:
    return world.directory / "state" / "recoveries" / world.plan.recovery_id


def downloads(world: RecoveryHarness) -> int:
    return world.store.calls.count(("read", world.layout.data(world.snapshot.id)))


def refusal(world: RecoveryHarness) -> UsageError:
    """Return why the plan is not run again."""
    with pytest.raises(UsageError) as refused:
        world.run()
    return refused.value


# To the end


def test_plan_is_carried_out_to_its_end(world: RecoveryHarness) -> None:
    """Writers are fenced while the cluster is half made, and the snapshot is restored once for all members."""
    told: list[int] = []

    outcome = world.run(on_entry=lambda entry: told.append(entry.number))

    assert outcome.state is RecoveryState.FINISHED
    assert world.is_recovered()
    assert outcome.report.verification["is_as_predicted"] is True
    kinds = [entry.kind for entry in world.journal]
    assert (kinds[0], kinds[-1]) == (EntryKind.BEGUN, EntryKind.FINISHED)
    assert kinds.count(EntryKind.INTENT) == kinds.count(EntryKind.DONE) == len(world.plan.steps)
    assert sorted(told) == list(range(1, len(kinds) + 1))
    done = " ".join(entry.step for entry in world.journal if entry.kind is EntryKind.DONE)
    assert done.rindex("fence-writers") < done.index("stop-etcd")
    assert done.rindex("verify-cluster") < done.index("lift-fence")
    first, *others = world.restorer.orders
    assert first.database is None
    assert [order.database for order in others] == [first.data_dir / "member" / "snap" / "db"] * 2


def test_recovery_leaves_a_report_and_no_database_in_clear(world: RecoveryHarness) -> None:
    """The store has the whole of it, a snapshot of the new cluster, and a marker that knows both ids."""
    plan, folder = world.plan, f"{world.layout.recoveries}{world.plan.recovery_id}/"
    for node in world.plane.nodes:
        node.seconds_per_call, node.on_wait = 0.5, world.clock.advance

    outcome = world.run()

    report, page = json.loads(world.store.body(f"{folder}report.json")), (kept_here(world) / "report.md").read_text()
    assert report["real_loss_revisions"] == 500
    assert report["recovery_seconds"] == outcome.report.recovery_seconds
    assert report["recovery_seconds"] > 0
    advice = [line.strip() for text in plan.afterwards for line in text.splitlines()]
    assert all(line in page for line in ("500 revisions", *advice))
    assert [path.name for path in (kept_here(world) / "work").rglob("*") if path.is_file()] == [".held"]
    assert {f"{folder}{name}" for name in ("plan.json", "report.md", "journal/000001.json")} <= set(world.store.keys)
    marker = read_marker(world.archive)
    assert marker is not None
    assert marker.etcd_cluster_ids == (world.snapshot.manifest.source.cluster_id, f"{world.cluster.cluster_id:x}")
    assert len(world.catalog.snapshots) == 2


def test_finished_recovery_proves_more_than_a_drill_and_is_neither_repeated_nor_aborted(world: RecoveryHarness) -> None:
    """New data was written since: going back would lose it. To resume it only tidies up."""

    def readiness() -> set[str]:
        now, archive = world.clock.now(), world.archive
        read_catalog(archive, with_recoveries=True)
        catalog = read_catalog(archive, with_recoveries=True)
        facts = ReadinessFacts(cluster="prod", now=now, catalog=catalog, read_at=now)
        return {each.code for each in evaluate_readiness(facts).reasons} & {"drill.never", "recovery.proven"}

    assert readiness() == {"drill.never"}
    world.run()
    assert readiness() == {"recovery.proven"}

    with pytest.raises(UsageError) as not_aborted:
        world.abort()
    assert world.is_recovered()
    not_repeated = refusal(world)
    assert not_aborted.value.context["state"] == not_repeated.context["state"] == "finished"
    assert "resume" not in not_repeated.next_step
    assert not world.is_locked
    assert world.resume().state is RecoveryState.FINISHED
    assert not world.is_locked


@pytest.mark.slow
def test_recovery_without_the_signing_key_says_who_has_to_vouch_for_its_snapshot(world: RecoveryHarness) -> None:
    """The next recovery would pass it over, and go back behind this one."""
    plan = world.restore_plan()
    world.store.signatures = signatures_of(world.directory, trusting=[Person(world.directory, "operator")])

    report = world.run(plan).report

    sign = f"snapshot sign --cluster prod {report.snapshot['snapshot_id']}"
    assert [line for line in report.afterwards if line.endswith(sign)]


# Before anything is touched


class WithWrongRecipient:
    """Tools with which no snapshot can be encrypted."""

    def __init__(self, tools: RecoveryStepDependencies) -> None:
        self._tools = tools

    def __getattr__(self, name: str) -> Any:
        return getattr(self._tools, name)

    @property
    def encoder(self) -> Encoder:
        raise RecipientInvalid("is no recipient", subject="age1wrong", next_step="Correct it.")


def test_recipient_that_cannot_be_used_is_told_first(world: RecoveryHarness) -> None:
    """It would else show when all is done; who has no time for it goes on without."""
    ports = world.recovery_ports()

    failed = world.fail(ports=replace(ports, tools=WithWrongRecipient(ports.tools)))

    assert "is no recipient" in failed.message
    assert world.node_calls <= {"look", "room"}
    assert failed.context["step"] == world.plan.steps[0].id
    assert f"{command('resume', world)} --without-store" in failed.next_step
    world.resume()
    assert world.is_recovered()


def test_stale_plan_is_refused_and_locks_nobody_out(world: RecoveryHarness) -> None:
    plan = world.restore_plan()
    world.keep_data_of("cp1")

    with pytest.raises(PlanStale, match="m1"):
        world.run(plan)

    assert world.node_calls == {"look"}
    assert not world.is_locked
    assert [entry.kind for entry in world.journal] == [EntryKind.ABORTED]


def test_member_that_stands_still_for_some_seconds_makes_no_plan_stale(world: RecoveryHarness) -> None:
    plan = world.plan
    looks = [*[plan.facts.model_copy(update={"standing": "lost"})] * 5, plan.facts]

    outcome = run_plan(plan, world.recovery_ports(), by="me", read_facts=lambda: looks.pop(0))

    assert (outcome.state, looks) == (RecoveryState.FINISHED, [])


def test_last_look_that_is_stopped_locks_nobody_out(world: RecoveryHarness) -> None:
    def look() -> PlanFacts:
        world.cancellation.cancel("SIGINT")
        return world.plan.facts.model_copy(update={"standing": "lost"})

    with pytest.raises(Cancelled) as raised:
        run_plan(world.plan, world.recovery_ports(), by="me", read_facts=look)

    assert "etcd-dr recover plan" in raised.value.next_step
    assert "recover resume" not in raised.value.next_step
    assert not world.is_locked
    assert [entry.kind for entry in world.journal] == [EntryKind.ABORTED]


def test_store_that_cannot_be_written_needs_the_explicit_wish(world: RecoveryHarness) -> None:
    """Nobody could be kept out: the run ends before it begins, unless that was wished; then it only reads."""
    world.store.fail("put", StoreDenied("no right to write"), times=1000)

    with pytest.raises(StoreDenied) as refused:
        world.run()
    assert "--without-store" in refused.value.next_step
    assert world.node_calls == {"look"}

    outcome = world.run(ports=world.recovery_ports(state="alone", without_store=True))
    assert outcome.state is RecoveryState.FINISHED
    assert any("without the store" in warning for warning in outcome.warnings)
    assert any("--accept-new-cluster-id" in warning for warning in outcome.warnings)
    assert not world.is_locked


# Stopped and resumed


def test_node_that_vanishes_stops_the_run_after_its_phase_and_resume_goes_on(world: RecoveryHarness) -> None:
    """The siblings of a failed step end their work; nothing is fetched, built or placed twice."""
    failed = world.stop_at("place_data")

    assert isinstance(failed.__cause__, NodeUnreachable)
    assert failed.context["is_verified"] is False
    assert "discards" not in failed.next_step
    assert all(command(verb, world) in failed.next_step for verb in ("resume", "abort"))
    assert [node.data is not None for node in world.plane.nodes] == [True, False, True]
    assert world.is_locked

    before = downloads(world)
    world.resume()
    assert world.is_recovered()
    assert world.plane.node("cp1").calls.count("place_data") == 1
    assert (downloads(world), len(world.restorer.orders)) == (before, len(NODES))


def test_answers_that_were_lost_do_no_harm(world: RecoveryHarness) -> None:
    """The work was done and the node vanished before it said so: each step is simply carried out again."""
    calls = ["fence_writers", "stop_etcd", "set_data_aside", "place_data", "start_etcd"]
    for call in calls:
        world.plane.node("cp3").vanish(call, halfway=True)

    steps = [world.fail().context["step"]]
    for _ in calls[1:]:
        with pytest.raises(StepFailed) as raised:
            world.resume()
        steps.append(raised.value.context["step"])
    world.resume()

    assert all(call.replace("_", "-") in str(step) for call, step in zip(calls, steps, strict=True))
    assert world.is_recovered()


@pytest.mark.slow
def test_restore_that_fails_is_told_once_and_made_up_for(world: RecoveryHarness) -> None:
    """The members that waited for its database neither hang nor repeat the reason."""
    world.restorer.failures.append(ToolFailed("snapshot restore was ended by signal 9"))

    failed = str(world.fail())

    assert "signal 9" in failed
    assert "in this phase also failed" not in failed
    assert world.restorer.orders == []
    world.resume()
    assert world.is_recovered()
    assert len(world.restorer.orders) == len(NODES)


@pytest.mark.slow
def test_fetched_file_that_changed_is_fetched_anew(world: RecoveryHarness) -> None:
    world.stop_at("stop_etcd")
    source, before = kept_here(world) / "work" / "source" / "snapshot.db", downloads(world)
    source.write_bytes(source.read_bytes()[:-1] + b"x")
    for built in (kept_here(world) / "work" / "built").iterdir():
        shutil.rmtree(built)

    world.resume()

    assert downloads(world) == before + 1
    assert world.is_recovered()


def test_store_that_vanishes_half_way_gets_what_it_lacks_later(world: RecoveryHarness) -> None:
    """Only the last steps need it, and by then nobody must abort a cluster that serves."""
    failed = world.fail(on_entry=when_done("stop-etcd", lambda: setattr(world.store.faults, "is_gone", True)))
    world.store.faults.is_gone = False
    outcome = world.resume()

    assert "accept-cluster-id" in failed.message
    assert failed.context["is_verified"] is True
    assert "--without-store" in failed.next_step
    assert "discards" in failed.next_step  # what an abort would do now
    assert world.is_recovered()
    assert outcome.lag == 0
    assert [entry.number for entry in world.journal] == list(range(1, len(outcome.report.timeline) + 1))


@pytest.mark.parametrize("moment", ["between steps", "in a download", "in a wait"])
def test_ctrl_c_is_heard_at_once_and_leaves_a_journal_that_resume_understands(
    world: RecoveryHarness, moment: str
) -> None:
    plan, last = world.plan, world.plane.node("cp3")

    def press(*_: object) -> None:
        world.cancellation.cancel("SIGINT")

    if moment == "in a download":
        world.store.faults.on_chunk = press
    if moment == "in a wait":
        last.on_start = press
    with pytest.raises(Cancelled) as raised:
        world.run(plan, on_entry=when_done("set-data-aside" if moment == "between steps" else "no step", press))
    world.store.faults.on_chunk = None

    assert world.journal[-1].kind is EntryKind.STOPPED
    assert command("resume", world) in raised.value.next_step
    world.follow()
    if last.is_running:
        last.on_start(last)
    world.resume()
    assert world.is_recovered()


@pytest.mark.slow
def test_step_for_a_person_stops_the_run_and_resume_goes_on_behind_it(world: RecoveryHarness) -> None:
    hand = ManualStep(
        id="00-by-hand", phase=-1, title="by hand", why="nobody can", check="said", instruction="plug it in"
    )

    with pytest.raises(HandsNeeded, match="plug it in") as raised:
        world.run(world.plan.model_copy(update={"steps": (hand, *world.plan.steps)}))
    world.resume()

    assert command("resume", world) in raised.value.next_step
    assert world.is_recovered()


@pytest.mark.parametrize(
    ("instruction", "task", "commands"),
    [
        (hint("Stop k3s:", ShellCommand("systemctl stop k3s")), "Stop k3s", ["systemctl stop k3s"]),
        ("stop k3s: systemctl stop k3s", "stop k3s: systemctl stop k3s", []),
    ],
    ids=["hint", "earlier release"],
)
def test_manual_step_shows_its_task_and_command(
    world: RecoveryHarness, instruction: str, task: str, commands: list[str]
) -> None:
    manual_step = ManualStep(id="00-by-hand", phase=-1, title="manual step", instruction=instruction)

    with pytest.raises(HandsNeeded) as raised:
        world.run(world.plan.model_copy(update={"steps": (manual_step, *world.plan.steps)}))

    assert raised.value.message == f"manual step required: {task}"
    assert hint_commands(raised.value.next_step) == [*commands, f"etcd-dr recover resume {world.plan.recovery_id}"]


# Somebody else


def test_another_person_sees_where_it_stands_and_takes_over_only_by_saying_so(world: RecoveryHarness) -> None:
    """On that machine only the data of the node that lacks it is built."""
    world.stop_at("place_data")
    world.restorer.orders.clear()

    status = read_recovery(world.plan.recovery_id, world.recovery_ports(state="office").journal, archive=world.archive)
    with pytest.raises(RecoveryLocked) as unasked:
        world.resume(state="office", by=BOB)
    outcome = world.take_over()

    [failed] = [step.id for step in status.steps if step.state == "failed"]
    assert "place-data-cp2" in failed
    assert (status.state, status.lock and status.lock.by) == (RecoveryState.UNDER_WAY, ALICE)
    assert status.last_failure is not None
    assert status.commands == (command("resume", world), command("abort", world))
    assert status.done_count == [step.state for step in status.steps].count("done") > 0
    assert "--take-over" in unasked.value.next_step
    assert any(ALICE in warning for warning in outcome.warnings)
    assert [order.name for order in world.restorer.orders] == ["m2"]
    assert world.is_recovered()


def test_two_people_cannot_recover_one_cluster(world: RecoveryHarness) -> None:
    """Neither with two plans, nor with one: who was taken over from collides in the journal, not on the nodes."""
    first, second = world.plan, world.restore_plan()
    world.stop_at("stop_etcd")

    with pytest.raises(RecoveryLocked) as raised:
        world.run(second, ports=world.recovery_ports(state="third"), by=BOB)
    assert (raised.value.context["by"], raised.value.context["recovery_id"]) == (ALICE, first.recovery_id)
    assert "2026-08-20" in raised.value.message
    assert first.recovery_id in raised.value.next_step

    world.plan = first
    world.plane.node("cp2").vanish("place_data")
    with pytest.raises(StepFailed):
        world.take_over()
    with pytest.raises((Busy, RecoveryLocked)):
        world.resume()


def test_lock_whose_run_was_killed_before_it_kept_its_plan_can_be_released(world: RecoveryHarness) -> None:
    with pytest.raises(RecoveryError, match="recovery not found"):
        world.abort()
    acquire_lock(world.archive, RecoveryLock(recovery_id="killed", by=BOB, place="/gone", since=world.clock.now()))

    with pytest.raises(RecoveryLocked):
        world.run()
    with pytest.raises(RecoveryError, match="recovery not found"):
        abort_recovery("killed", world.recovery_ports(), by=ALICE)
    world.run()

    assert world.is_recovered()


def test_plan_that_was_changed_after_it_was_confirmed_is_not_resumed(world: RecoveryHarness) -> None:
    world.stop_at("stop_etcd")
    key = f"{world.layout.recoveries}{world.plan.recovery_id}/plan.json"
    world.store.plant(key, world.store.body(key).replace(b"restore it", b"restore IT"))

    with pytest.raises(JournalDamaged, match="digest"):
        world.take_over()


@pytest.mark.slow
def test_survivor_that_was_set_aside_is_read_again_on_another_machine(world: RecoveryHarness) -> None:
    """Its data gets its name back for the reading only. Without NOSPACE nobody waits for a defragmentation."""
    world.plan, node = world.rebuild_plan(), world.plane.node("cp1")
    before = node.data
    world.stop_at("place_data", node="cp1")

    world.take_over()

    assert world.is_recovered()
    assert (node.aside, node.abandoned) == ({world.plan.recovery_id: before}, [])
    assert not {"compact", "defragment"} & {method for _, method in world.cluster.calls}


# Aborted


def test_abort_puts_everything_back(world: RecoveryHarness) -> None:
    """Old data has its name again, writers and etcd run as before, what was placed stays beside as abandoned."""
    world.keep_old_data()
    before = world.node_states
    world.stop_at("start_etcd", node="cp1")

    outcome = world.abort()

    assert world.node_states == before
    assert outcome.state is RecoveryState.ABORTED
    assert not world.is_locked
    assert all(len(node.abandoned) == 1 for node in world.plane.nodes)


def test_abort_that_fails_is_carried_on_and_each_state_has_its_next_step(world: RecoveryHarness) -> None:
    first = world.plan
    world.stop_at("start_etcd", node="cp1")
    world.plane.node("cp2").vanish("put_data_back")

    under_way = refusal(world)
    with pytest.raises(StepFailed) as failed:
        world.abort()
    with pytest.raises(UsageError) as aborting:
        world.resume()
    assert world.abort().state is RecoveryState.ABORTED
    aborted = refusal(world)

    states = [refused.context["state"] for refused in (under_way, aborting.value, aborted)]
    assert states == ["under-way", "aborting", "aborted"]
    assert command("resume", world) in under_way.next_step
    assert command("abort", world) in failed.value.next_step
    assert "recover resume" not in failed.value.next_step
    assert "recover plan" in aborted.next_step
    assert "resume" not in aborted.next_step

    world.run(world.restore_plan())
    listed = read_recoveries(world.recovery_ports().journal, archive=world.archive)
    assert [(each.recovery_id, each.state, each.commands) for each in listed] == [
        (first.recovery_id, RecoveryState.ABORTED, ()),
        (world.plan.recovery_id, RecoveryState.FINISHED, ()),
    ]
