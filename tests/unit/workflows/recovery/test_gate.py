"""When the gate observes the cluster, and which steps it makes pending again. test_assumptions.py covers its rules."""

from __future__ import annotations

from dataclasses import replace

import pytest

from builders.plan_position import NAMES, facts, member_fact, new_cluster_plan, plan_of, replacement_plan, step, url
from builders.recovery import RecoveryHarness
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.execution.journal import EntryKind
from etcd_dr.domain.recovery.plan import SourceChoice
from etcd_dr.domain.talos.steps import TalosCopyData
from etcd_dr.errors import NodeUnreachable, PlanStale
from etcd_dr.workflows.journal.store import JournalRecorder
from etcd_dr.workflows.recovery.execution import gate as gate_module
from etcd_dr.workflows.recovery.execution.gate import Gate, mark_stale
from etcd_dr.workflows.recovery.steps.data_directories import starting_revision
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.workload_step import HOLDERS_FACT
from fakes.control_plane import FakeData

ANSWERS, DOWN, UNKNOWN = MemberVerdict.ANSWERS, MemberVerdict.DOWN, MemberVerdict.UNKNOWN
SERVING = facts(QuorumStatus.HELD, ANSWERS, ANSWERS, ANSWERS, served_revision=100)
STOPPED = facts(QuorumStatus.MAY_RETURN, DOWN, DOWN, DOWN, served_revision=100)
UNREACHABLE = facts(QuorumStatus.MAY_RETURN, UNKNOWN, UNKNOWN, DOWN)
OTHER_CLUSTER = SERVING.model_copy(update={"cluster_id": "dd"})
START_REVISION = 1_000_050
PREPARATION = ["take-snapshot", "protect-workloads", "build-data-cp1", "stage-data-cp1", "talos-copy-data-cp1"]
COPIES = ["take-snapshot", "talos-copy-data-cp1"]
PREPARED = "talos-copy-data-cp1"
ALL_STOPPED = "stop-etcd-cp3"


def rollback_plan(planned=SERVING, *, without=(), current_members=(True, False), is_kubernetes=True):
    """Return a restore with every kind of preparation. The new cluster starts at START_REVISION."""
    plan = new_cluster_plan(planned, source=step(steps.Preflight))
    compared = [steps.ComparedMember.model_construct(is_current=is_current) for is_current in current_members]
    preparation = (
        step(steps.TakeSnapshot, cluster_id="c1"),
        step(steps.ProtectWorkloads, members=compared, is_kubernetes=is_kubernetes),
        step(steps.BuildData, "cp1", bump_revision=1_000_000),
        step(steps.StageData, "cp1"),
        step(TalosCopyData, "cp1"),
    )
    plan_steps = (plan.steps[0], *(s for s in preparation if s.id not in without), *plan.steps[1:])
    source = SourceChoice(kind="snapshot", name="snapshot", revision=50)
    return plan.model_copy(update={"steps": plan_steps, "source": source})


def start_plan():
    plan_steps = [step(steps.Preflight), *(step(steps.StartEtcd, node) for node in NAMES), step(steps.VerifyCluster)]
    return plan_of(RecoveryMethod.START, STOPPED, plan_steps)


def at_revision(revision, state=SERVING):
    members = tuple(member.model_copy(update={"revision": revision}) for member in state.members)
    return state.model_copy(update={"members": members, "served_revision": revision})


class GatedRun:
    """A run whose steps only write their journal entries. `events` lists what the gate has read or checked."""

    def __init__(self, harness, monkeypatch):
        self._harness = harness
        self.events = []
        self.warnings = []
        self.observation_seconds = 0
        self.have_workloads_changed = False
        self.have_holders_changed = False
        self.has_unconfirmed_locks = False
        self.step_facts = {"revision": 100}
        monkeypatch.setattr(gate_module, "have_holders_changed", self._compare_holders)
        monkeypatch.setattr(gate_module, "has_unconfirmed_locks", lambda _step, _execution: self.has_unconfirmed_locks)
        monkeypatch.setattr(gate_module, "require_disk_space", lambda _: self.events.append("disk"))
        monkeypatch.setattr(gate_module, "is_protection_stale", self._compare_workloads)
        for name in NAMES:
            self.set_data(name)

    def open(self, plan, *, after="", checked=()):
        """Create the gate of a run. With `after`, an earlier run has finished the steps up to that one."""
        self.states = [plan.facts]
        self.recorder = JournalRecorder(plan, None, self._harness.context, by="alice")
        ports = replace(self._harness.recovery_ports(), warn=self.warnings.append)
        self.execution = RecoveryExecution(plan, ports, None, self.recorder, dict.fromkeys(checked))
        self.gate = Gate(self.execution, self._observe)
        if after:
            self.finish(after)
        return self.gate

    def finish(self, last_id):
        if not self.recorder.entries:
            self.recorder.write(EntryKind.BEGUN)
        plan = self.execution.plan
        for plan_step in plan.steps[: plan.steps.index(plan.step(last_id)) + 1]:
            self.recorder.write(EntryKind.INTENT, step=plan_step)
            self.recorder.write(EntryKind.DONE, step=plan_step, facts=self.step_facts)

    def admit(self, *step_ids):
        return self.gate.admit([self.execution.plan.step(step_id) for step_id in step_ids])

    def stop_members(self):
        assert self.admit("stop-etcd-cp1", "stop-etcd-cp2")
        assert self.admit(ALL_STOPPED)
        self.finish(ALL_STOPPED)

    def set_data(self, name, **fields):
        node = self._harness.control_plane.node(name)
        node.data = FakeData(**fields)
        node.peer_urls_by_member_id = {number: (url(n),) for number, n in enumerate(NAMES, start=1)}

    @property
    def stale_steps(self):
        position = self.execution.position
        return [plan_step.id for plan_step in position.pending if plan_step in position.started]

    def _observe(self):
        """Return each of `states` in turn, and then the last one."""
        self.events.append("observe")
        self._harness.clock.advance(self.observation_seconds)
        return self.states.pop(0) if len(self.states) > 1 else self.states[0]

    def _compare_workloads(self, _step, _execution):
        self.events.append("workloads")
        return self.have_workloads_changed

    def _compare_holders(self, _step, _execution):
        self.events.append("holders")
        return self.have_holders_changed


@pytest.fixture
def run(tmp_path, monkeypatch):
    return GatedRun(RecoveryHarness(tmp_path), monkeypatch)


class TestObservation:
    def test_a_brief_change_is_harmless(self, run):
        gate = run.open(rollback_plan())
        run.states = [OTHER_CLUSTER, UNREACHABLE, SERVING]

        gate.check_start()

        assert run.events == ["observe"] * 3

    @pytest.mark.parametrize(("seconds", "count"), [(0, 11), (60, 2)])
    def test_a_change_must_last_ten_seconds_and_be_seen_twice(self, run, seconds, count):
        gate = run.open(rollback_plan())
        run.states = [OTHER_CLUSTER.model_copy(update={"access_problems": {"": "failed\nRenew the certificate."}})]
        run.observation_seconds = seconds

        with pytest.raises(PlanStale, match="the cluster ID changed from c1 to dd") as raised:
            gate.check_start()

        assert run.events == ["observe"] * count
        assert not raised.value.next_step

    @pytest.mark.parametrize(
        ("after", "problems", "error", "advice"),
        [
            ("", {"": "failed\nRenew the certificate."}, PlanStale, "Renew the certificate."),
            ("preflight", {"": "failed\nRenew the certificate."}, NodeUnreachable, "Renew the certificate."),
            ("preflight", {}, NodeUnreachable, "etcd-dr doctor"),
        ],
    )
    def test_an_unreachable_node_leaves_a_started_recovery_resumable(self, run, after, problems, error, advice):
        gate = run.open(rollback_plan(STOPPED), after=after)
        run.states = [UNREACHABLE.model_copy(update={"access_problems": problems})]

        with pytest.raises(error, match="node cp1 cannot be inspected") as raised:
            gate.check_resume()

        assert advice in raised.value.next_step

    def test_the_data_of_a_replaced_member_is_not_that_of_a_new_cluster(self, run):
        plan = replacement_plan(facts(QuorumStatus.HELD, ANSWERS, ANSWERS, MemberVerdict.DAMAGED))
        gate = run.open(plan, after="stop-etcd-cp3")
        run.finish("remove-member")
        run.recorder.write(EntryKind.INTENT, step=plan.step("set-data-aside-cp3"))
        run.states = [facts(QuorumStatus.HELD, ANSWERS, ANSWERS, MemberVerdict.FOREIGN)]

        gate.check_resume()

        assert run.events == ["observe"]

    def test_detects_data_that_the_recovery_has_not_installed(self, run):
        gate = run.open(rollback_plan(), after="place-data-cp3")
        run.states = [facts(QuorumStatus.MAY_RETURN, member_fact("cp1", DOWN, data="c2"), MemberVerdict.FOREIGN)]

        with pytest.raises(PlanStale, match=r"out of date: node cp2 has data that this recovery did not install$"):
            gate.check_resume()


class TestResume:
    @pytest.mark.parametrize(
        ("plan", "after", "is_observed"),
        [
            (rollback_plan(), "start-etcd-cp3", True),
            (rollback_plan(), "verify-cluster", False),
            (replacement_plan(SERVING), "stop-etcd-cp3", True),
            (replacement_plan(SERVING), "set-data-aside-cp3", False),
            (start_plan(), "preflight", True),
            (start_plan(), "start-etcd-cp1", False),
        ],
    )
    def test_observes_while_the_remaining_steps_can_do_harm(self, run, plan, after, is_observed):
        gate = run.open(plan, after=after)
        if plan.expected:
            run.states = [facts(QuorumStatus.HELD)]

        gate.check_resume()

        assert run.events == ["observe"] * is_observed

    @pytest.mark.parametrize(
        ("state", "after", "stale_steps"),
        [
            (SERVING, PREPARED, PREPARATION),
            (SERVING, "stop-etcd-cp1", COPIES),
            (STOPPED, PREPARED, ["talos-copy-data-cp1"]),
            (facts(QuorumStatus.MAY_RETURN, MemberVerdict.WIPED, DOWN, DOWN), "set-data-aside-cp1", []),
        ],
    )
    def test_repeats_only_the_preparation_that_can_have_changed(self, run, state, after, stale_steps):
        run.open(rollback_plan(state), after=after).check_resume()

        assert run.stale_steps == stale_steps

    def test_repeats_nothing_after_data_was_installed(self, run):
        gate = run.open(rollback_plan(), after="place-data-cp1")
        run.states = [facts(QuorumStatus.HELD, served_revision=START_REVISION)]

        gate.check_resume()

        assert run.stale_steps == []

    @pytest.mark.parametrize(("after", "is_checked"), [(PREPARED, True), ("stop-etcd-cp1", False)])
    def test_checks_the_disks_unless_the_outage_has_begun(self, run, after, is_checked):
        run.open(rollback_plan(STOPPED), after=after).check_resume()

        assert ("disk" in run.events) is is_checked

    def test_leaves_the_disks_to_a_pending_preflight(self, run):
        gate = run.open(rollback_plan())
        run.recorder.write(EntryKind.BEGUN)

        gate.check_resume()

        assert run.events == ["observe"]

    def test_raises_the_bump(self, run):
        gate = run.open(rollback_plan(), after="take-snapshot")
        run.states = [at_revision(900_000)]

        gate.check_resume()

        assert starting_revision(run.execution) == 1_900_000
        assert run.stale_steps == ["take-snapshot", "build-data-cp1"]


class TestSwitch:
    def test_observes_once_before_the_first_stop(self, run):
        run.open(rollback_plan(), after="preflight")
        assert run.admit("take-snapshot")
        assert run.events == []
        run.finish(PREPARED)

        run.stop_members()

        assert run.events == ["workloads", "observe"]
        assert run.warnings == []

    @pytest.mark.parametrize(("checked", "count"), [(["preflight", "take-snapshot"], 1), (["preflight"], 2)])
    def test_reuses_an_observation_only_if_no_step_has_run_since(self, run, checked, count):
        run.open(rollback_plan(without=["protect-workloads"]), checked=checked).check_start()

        assert run.admit("preflight", "take-snapshot")
        assert run.admit("preflight")
        assert run.admit("stop-etcd-cp1")

        assert run.events == ["observe"] * count

    def test_observes_before_a_change_and_again_before_the_stop(self, run):
        plan_steps = [step(steps.Preflight), step(steps.DisarmAlarms), step(steps.StopEtcd, "cp1")]
        run.open(plan_of(RecoveryMethod.START, SERVING, plan_steps))

        assert run.admit("preflight", "disarm-alarms")
        run.finish("disarm-alarms")
        assert run.admit("stop-etcd-cp1")

        assert run.events == ["observe"] * 2

    def test_does_not_observe_the_changes_of_a_plan_that_stops_nothing(self, run):
        run.open(start_plan(), after="start-etcd-cp1")

        assert run.admit("start-etcd-cp2")
        assert run.events == []

    def test_prepares_again_once_if_the_workloads_have_changed(self, run):
        run.open(rollback_plan(), after=PREPARED).check_start()
        run.have_workloads_changed = True

        assert not run.admit("stop-etcd-cp1")
        assert run.stale_steps == PREPARATION
        assert run.events == ["observe", "workloads", "observe", "disk"]

        run.finish(PREPARED)
        assert run.admit("stop-etcd-cp1")

    @pytest.mark.parametrize(
        ("plan", "after"),
        [
            (rollback_plan(STOPPED), "take-snapshot"),
            (rollback_plan(STOPPED), "set-data-aside-cp3"),
            (rollback_plan(STOPPED, current_members=[False]), PREPARED),
        ],
    )
    def test_compares_the_workloads_only_with_current_data_that_was_compared_before(self, run, plan, after):
        run.open(plan, after=after)
        run.states = [facts(QuorumStatus.MAY_RETURN)]

        assert run.admit("place-data-cp1")
        assert run.events == ["observe"]

    @pytest.mark.parametrize(("revision", "is_admitted"), [(500_049, True), (500_050, False)])
    def test_leaves_room_for_the_writes_before_the_stop(self, run, revision, is_admitted):
        run.open(rollback_plan(), after=PREPARED)
        run.states = [at_revision(revision)]

        assert run.admit("stop-etcd-cp1") is is_admitted
        assert run.stale_steps == ([] if is_admitted else ["build-data-cp1", "stage-data-cp1"])

    @pytest.mark.parametrize(("first", "expected"), [(500_000, 2_600_000), (600_000, 1_600_000), (700_000, 1_600_000)])
    def test_the_new_bump_allows_for_ten_times_the_writes_during_this_run(self, run, first, expected):
        gate = run.open(rollback_plan(), after=PREPARED)
        run.states = [at_revision(first), at_revision(600_000)]
        gate.check_start()

        assert not run.admit("stop-etcd-cp1")
        assert starting_revision(run.execution) == expected

    @pytest.mark.parametrize(
        ("state", "after", "without", "is_warned"),
        [
            (at_revision(101, STOPPED), PREPARED, [], True),
            (facts(QuorumStatus.MAY_RETURN, DOWN, member_fact("cp2", DOWN, revision=101)), PREPARED, [], True),
            (STOPPED, PREPARED, [], False),
            (at_revision(101), PREPARED, [], False),
            (at_revision(101, STOPPED), PREPARED, ["take-snapshot"], False),
            (at_revision(101, facts(QuorumStatus.MAY_RETURN, MemberVerdict.WIPED)), "set-data-aside-cp3", [], False),
        ],
    )
    def test_warns_about_writes_that_no_safety_snapshot_can_keep(self, run, state, after, without, is_warned):
        run.open(rollback_plan(without=without), after=after)
        run.states = [state]

        assert run.admit("place-data-cp1")

        assert len(run.warnings) == is_warned
        assert all("ends at revision 100" in warning and "up to revision 101" in warning for warning in run.warnings)


class TestLocks:
    @pytest.mark.parametrize("have_holders_changed", [False, True])
    def test_handover_at_the_last_moment_repeats_only_the_new_data(self, run, have_holders_changed):
        run.step_facts[HOLDERS_FACT] = "digest"
        run.have_holders_changed = have_holders_changed
        run.open(rollback_plan(is_kubernetes=False), after=PREPARED)
        run.stop_members()

        assert run.admit("set-data-aside-cp1") is not have_holders_changed
        assert run.events == ["observe", "holders"]
        assert run.stale_steps == ["protect-workloads", "build-data-cp1", "stage-data-cp1"] * have_holders_changed

    def test_are_compared_before_the_switch_if_that_is_the_last_chance(self, run):
        run.has_unconfirmed_locks = run.have_workloads_changed = True
        run.open(rollback_plan(is_kubernetes=False), after=PREPARED)

        assert not run.admit("stop-etcd-cp1")
        assert run.stale_steps == PREPARATION

    def test_are_not_compared_after_old_data_was_moved(self, run):
        run.step_facts[HOLDERS_FACT] = "digest"
        run.open(rollback_plan(), after="set-data-aside-cp1")
        run.states = [facts(QuorumStatus.MAY_RETURN, MemberVerdict.WIPED, DOWN, DOWN)]
        assert run.admit("stop-etcd-cp2")

        assert run.admit("set-data-aside-cp2")
        assert "holders" not in run.events

    def test_nothing_is_compared_without_kubernetes_or_leases(self, run):
        run.open(rollback_plan(is_kubernetes=False), after=PREPARED)

        run.stop_members()

        assert run.admit("set-data-aside-cp1")
        assert run.events == ["observe"]


class TestAfterTheStop:
    def test_records_the_final_revisions_of_the_old_cluster(self, run):
        planned = facts(QuorumStatus.HELD, ANSWERS, ANSWERS, MemberVerdict.FOREIGN)
        run.open(rollback_plan(planned), after=PREPARED)
        run.stop_members()
        run.set_data("cp1", revision=120)
        run.set_data("cp2", revision=None)
        run.set_data("cp3", cluster_id=0xDD, revision=130)
        run.events.clear()

        assert run.admit("set-data-aside-cp1")

        assert run.execution.final_revisions == {"cp1": 120}
        assert run.events == []

    def test_waits_until_the_last_member_has_stopped(self, run):
        run.open(rollback_plan(), after=PREPARED)

        assert run.admit("stop-etcd-cp1")
        assert run.admit("stop-etcd-cp2", "talos-copy-data-cp1")
        assert run.execution.final_revisions == {}

    def test_refuses_writes_that_the_stated_loss_does_not_cover(self, run):
        run.open(rollback_plan(STOPPED), after=PREPARED)
        run.set_data("cp1", revision=101)
        run.stop_members()

        with pytest.raises(PlanStale, match="member cp1 has reached revision 101"):
            run.admit("set-data-aside-cp1")

    @pytest.mark.parametrize(("revision", "is_admitted"), [(START_REVISION - 1, True), (START_REVISION, False)])
    def test_the_new_cluster_starts_above_the_final_revision(self, run, revision, is_admitted):
        run.open(rollback_plan(), after=PREPARED)
        run.stop_members()
        run.set_data("cp3", revision=revision)

        assert run.admit("set-data-aside-cp1") is is_admitted
        assert starting_revision(run.execution) > revision

    def test_does_not_read_the_data_if_it_is_kept(self, run):
        plan_steps = [step(steps.StopEtcd, "cp1"), step(steps.StartEtcd, "cp1")]
        run.open(plan_of(RecoveryMethod.START, SERVING, plan_steps))
        assert run.admit("stop-etcd-cp1")

        assert run.admit("start-etcd-cp1")
        assert run.execution.final_revisions == {}


def test_stale_data_is_restored_again(run, tmp_path):
    run.open(rollback_plan(), after=PREPARED)
    shared = []

    def restore(path):
        shared.append(path)
        return tmp_path

    run.execution.shared_restore.restore(restore)
    mark_stale([run.execution.plan.step("build-data-cp1")], run.execution, reason="a reason")
    run.execution.shared_restore.restore(restore)

    assert shared == [None, None]
    assert run.recorder.entries[-1].facts == {"is_stale": True}
