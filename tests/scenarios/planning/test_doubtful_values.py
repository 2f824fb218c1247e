"""Plans that use a member's data although damage to some keys can be neither proven nor ruled out."""

from __future__ import annotations

from dataclasses import replace

from builders.planning import ALL_MEMBERS, PlanningHarness
from etcd_dr import boltdb
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.recovery.assessment import Assessment, AssessmentInput, DataComparison
from etcd_dr.domain.recovery.candidate import DEFAULT_OPTIONS, RecoveryMethod
from etcd_dr.domain.recovery.planning.method_choice import harmless_start
from etcd_dr.domain.recovery.planning.method_order import method_for_new_machines
from etcd_dr.domain.wal_position import WalPosition
from etcd_dr.domain.wal_replay.result import WalReplay
from etcd_dr.workflows.recovery.inspection.replay_members import ReplayedMembers
from fakes.etcd_database import EtcdDatabase


def doubt_keys(planning: PlanningHarness, name: str) -> None:
    def replay_members(inputs: AssessmentInput, assessment: Assessment) -> AssessmentInput:
        member = assessment.member(name)
        empty = boltdb.examine(EtcdDatabase().to_bytes()).intact_status
        assert empty is not None
        assert member.data is not None
        assert member.data.peek is not None
        peek = member.data.peek
        status = replace(empty, revision=peek.revision, consistent_index=peek.consistent_index, members=peek.members)
        replay = WalReplay(WalPosition(peek.consistent_index or 0), status, doubts=("a doubt",), doubtful_keys=2)
        return ReplayedMembers({name: ProbeResult(replay)}, {}, DataComparison()).apply(inputs)

    planning.replay_members = replay_members


def test_start_states_an_unknown_loss_and_requires_a_review(planning: PlanningHarness) -> None:
    planning.stop(*ALL_MEMBERS)
    doubt_keys(planning, "cp1")

    start = planning.assess().recommended

    assert (start.method, start.loss.keys) == (RecoveryMethod.START, None)
    assert "2 keys on cp1" in start.loss.text
    assert harmless_start([start], DEFAULT_OPTIONS) is None


def test_rebuild_on_new_machines_states_an_unknown_loss_and_requires_a_review(planning: PlanningHarness) -> None:
    planning.stop("cp1")
    planning.power_off("cp2", "cp3")
    planning.declare_lost("cp2", "cp3")
    planning.add_blank_machine("cp4")
    planning.new_nodes = ["cp4"]
    doubt_keys(planning, "cp1")

    result = planning.assess()

    assert result.recommended.method is RecoveryMethod.REBUILD
    assert "2 keys on cp1" in result.recommended.loss.text
    assert result.assessment.new_machines
    assert method_for_new_machines(result.assessment, [result.recommended], DEFAULT_OPTIONS) is None
