"""Examples of the safety rules, with the advice that the user sees. `tests/model` checks the rules in every state."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

import pytest

from builders.planning import ALL_MEMBERS, CLUSTER_ID, LogLine, PlanningHarness
from builders.planning_result import suggested_commands
from etcd_dr.domain.cluster_fingerprint import ClusterFingerprint
from etcd_dr.domain.recovery.assessment import MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.data_loss.losses import NO_LOSS
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.planning.old_members import check_old_members
from etcd_dr.domain.recovery.planning.past_failures import DataFault
from etcd_dr.domain.recovery.steps import (
    AwaitCluster,
    FetchSnapshot,
    PlanStep,
    Preflight,
    StartEtcd,
    VerifyCluster,
)
from etcd_dr.domain.snapshots.selection import ById
from fakes.control_plane import FakeData

ROLL_BACK = PlanOptions(method=RecoveryMethod.RESTORE, allow_data_loss=True)
NEW_HISTORY = ((2, "bootstrapped again"),)


def fingerprint_up_to(revision: int, **data: object) -> ClusterFingerprint:
    return ClusterFingerprint.of((), dict(map(FakeData(**data).record, range(2, revision + 1, 7))), cluster="prod")


def record_recovery(
    planning: PlanningHarness, plan: Plan, *, fails_at: type[PlanStep] | None, facts: dict[str, str] | None = None
) -> None:
    """Store the journal of a recovery that finished, or that failed at a step and was aborted."""
    events = [{"kind": EntryKind.BEGUN}, {"kind": EntryKind.FINISHED}]
    if fails_at is not None:
        step_id = next(step.id for step in plan.steps if isinstance(step, fails_at))
        failure = {"kind": EntryKind.FAILED, "step": step_id, "detail": "the cause", "facts": facts or {}}
        events[1:] = [failure, {"kind": EntryKind.ABORTING}, {"kind": EntryKind.ABORTED}]
    at = planning.clock.now()
    planning.add_journal(
        plan, [JournalEntry(recovery_id=plan.recovery_id, number=n, at=at, **e) for n, e in enumerate(events, start=1)]
    )
    planning.clock.advance(60)


class TestNeverTwoClusters:
    @pytest.mark.parametrize("names", [["cp3"], ["cp2", "cp3"]])
    def test_a_responding_member_on_an_inaccessible_node_blocks_a_restore(
        self, planning: PlanningHarness, names: list[str]
    ) -> None:
        planning.save_snapshot()
        for name in names:
            planning.node(name).deny()
        planning.declare_lost(*names)

        restore = planning.assess(ROLL_BACK).candidate(RecoveryMethod.RESTORE)

        assert "cannot stop etcd" in restore.obstacle
        assert "cp3: permission denied" in restore.obstacle

    def test_a_member_that_rejects_the_client_is_not_lost(self, planning: PlanningHarness) -> None:
        planning.save_snapshot()
        planning.wipe("cp1", "cp2")
        planning.node("cp3").deny()
        planning.member("cp3").tls_problem = "the certificate has expired"
        planning.declare_lost("cp3")

        assert not planning.assess().candidate(RecoveryMethod.RESTORE).is_possible

    def test_unlisted_nodes_that_could_form_the_old_quorum_must_be_declared_lost(
        self, planning: PlanningHarness
    ) -> None:
        planning.set_members("cp1")
        planning.set_nodes(ALL_MEMBERS)
        planning.save_snapshot()
        planning.node("cp2").deny()
        planning.node("cp3").deny()

        needs = planning.assess(ROLL_BACK).candidate(RecoveryMethod.RESTORE).needs
        planning.declare_lost("cp2", "cp3")

        assert needs == ("--assume-lost cp2", "--assume-lost cp3")
        assert planning.assess(ROLL_BACK).candidate(RecoveryMethod.RESTORE).is_ready

    def test_new_machines_do_not_outnumber_unlisted_nodes(self, planning: PlanningHarness) -> None:
        planning.set_members("cp1")
        planning.set_nodes(ALL_MEMBERS)
        planning.save_snapshot()
        planning.node("cp2").deny()
        planning.node("cp3").deny()
        planning.add_blank_machine("new-cp2")
        planning.add_blank_machine("new-cp3")

        restore = planning.assess(ROLL_BACK).candidate(RecoveryMethod.RESTORE)

        assert restore.needs == ("--assume-lost cp2", "--assume-lost cp3")

    @pytest.mark.parametrize(
        ("declared_lost", "quorum"),
        [((), QuorumStatus.CANNOT_TELL), (("cp1",), QuorumStatus.LOST_FOR_GOOD)],
    )
    def test_new_machines_do_not_outnumber_unreachable_nodes_without_a_member_list(
        self, planning: PlanningHarness, declared_lost: tuple[str, ...], quorum: QuorumStatus
    ) -> None:
        planning.power_off("cp1", "cp3")
        planning.wipe("cp2")
        planning.declare_lost(*declared_lost)
        planning.add_blank_machine("new-cp1")
        planning.add_blank_machine("new-cp3")

        assessment = planning.assess().assessment

        assert assessment.quorum is quorum

    def test_empty_nodes_do_not_outnumber_unreachable_nodes_without_a_member_list(
        self, planning: PlanningHarness
    ) -> None:
        planning.set_member_count(5)
        planning.power_off("cp1", "cp3")
        planning.wipe("cp2", "cp4", "cp5")

        preconditions = check_old_members(planning.assess().assessment, stopped_nodes=("cp2", "cp4", "cp5"))

        assert preconditions.required_flags == ("--assume-lost cp1", "--assume-lost cp3")

    def test_new_machines_do_not_raise_the_quorum_that_a_start_needs(self, planning: PlanningHarness) -> None:
        planning.power_off("cp1")
        planning.stop("cp2", "cp3")
        planning.add_blank_machine("new-cp1")
        planning.add_blank_machine("new-cp2")

        assert planning.assess().candidate(RecoveryMethod.START).is_ready


class TestReportedLoss:
    @pytest.mark.parametrize("revision", [710, 1000, 4000])
    def test_an_emptied_majority_is_recognized_at_any_revision(self, planning: PlanningHarness, revision: int) -> None:
        planning.bootstrap_again("cp1", "cp2", revision=revision)
        planning.update_data("cp1", "cp2", forks=NEW_HISTORY)
        planning.stop("cp3")

        result = planning.assess()

        assert result.recommended is None
        assert result.member("cp3").verdict is MemberVerdict.FOREIGN
        assert result.candidate(RecoveryMethod.START).loss.revisions is None
        assert "etcd-dr recover plan --method rebuild --member cp3" in result.commands

    def test_a_running_cluster_that_has_overtaken_its_lost_history_is_recognized(
        self, planning: PlanningHarness
    ) -> None:
        snapshot_id = planning.save_snapshot(revision=900, content=fingerprint_up_to(900))
        planning.update_data(*ALL_MEMBERS, forks=NEW_HISTORY)

        result = planning.assess()

        assert result.recommended is None
        assert snapshot_id in result.assessment.regression.finding

    def test_the_safety_snapshot_of_an_aborted_restore_does_not_hide_the_loss(self, planning: PlanningHarness) -> None:
        snapshot_id = planning.save_snapshot(hours_ago=2, revision=900, content=fingerprint_up_to(900))
        planning.update_data(*ALL_MEMBERS, forks=NEW_HISTORY)
        planning.save_snapshot(revision=1000, content=fingerprint_up_to(1000, forks=NEW_HISTORY), is_safety=True)

        result = planning.assess()

        assert result.recommended is None
        assert snapshot_id in result.assessment.regression.finding
        assert result.candidate(RecoveryMethod.RESTORE).target == snapshot_id

    def test_does_not_start_a_majority_that_lacks_the_writes_of_a_damaged_member(
        self, planning: PlanningHarness
    ) -> None:
        planning.stop(*ALL_MEMBERS)
        planning.update_data("cp1", "cp2", revision=990)
        planning.append_log("cp3", line=LogLine.WAL_CRC_MISMATCH)

        result = planning.assess()

        assert result.candidate(RecoveryMethod.START).loss.revisions is None
        assert suggested_commands(result.expect_planning_error())[0].endswith("--method rebuild --member cp3")

    def test_writes_that_are_only_in_the_wal_are_not_lost_and_are_checked_after_the_start(
        self, planning: PlanningHarness
    ) -> None:
        planning.stop(*ALL_MEMBERS)
        planning.update_data("cp1", "cp2", revision=990, wal_revision=1000)
        planning.append_log("cp3", line=LogLine.WAL_CRC_MISMATCH)

        result = planning.assess()

        assert result.recommended.method is RecoveryMethod.START
        assert result.recommended.loss == NO_LOSS
        assert [step.lowest_revision for step in result.steps(VerifyCluster)] == [1000]

    def test_a_requested_start_does_not_overwrite_the_only_copy_of_lost_writes(self, planning: PlanningHarness) -> None:
        planning.stop(*ALL_MEMBERS)
        planning.update_data("cp1", "cp2", revision=990)

        result = planning.assess(PlanOptions(method=RecoveryMethod.START))

        assert [step.node for step in result.steps(StartEtcd)] == ["cp1", "cp2"]
        assert [step.lowest_revision for step in result.steps(VerifyCluster)] == [990]

    def test_the_change_log_reveals_that_stopped_members_were_rolled_back(self, planning: PlanningHarness) -> None:
        snapshot_id = planning.save_snapshot(revision=900)
        planning.record_changes(snapshot_id, first_revision=901, last_revision=1100)
        planning.stop(*ALL_MEMBERS)

        result = planning.assess()

        assert result.recommended is None
        assert "the change log" in result.assessment.regression.finding

    def test_a_wal_that_ends_before_the_database_is_damaged(self, planning: PlanningHarness) -> None:
        planning.set_member_count(1)
        planning.stop("cp1")
        planning.update_data("cp1", wal_revision=400)

        result = planning.assess()

        assert result.member("cp1").verdict is MemberVerdict.DAMAGED
        assert result.recommended.method is RecoveryMethod.REBUILD

    def test_a_start_that_needs_a_damaged_wal_is_not_offered(self, planning: PlanningHarness) -> None:
        planning.wipe("cp1")
        planning.power_off("cp2")
        planning.stop("cp3")
        planning.update_data("cp3", wal_revision=400)

        result = planning.assess()

        assert result.member("cp3").verdict is MemberVerdict.DAMAGED
        assert not any("--assume-intact" in command for command in result.commands)

    def test_a_start_that_cannot_be_verified_is_not_offered(self, planning: PlanningHarness) -> None:
        planning.power_off(*ALL_MEMBERS)
        planning.declare_intact(*ALL_MEMBERS)

        assert "no client URL is known" in planning.assess().candidate(RecoveryMethod.START).obstacle

    def test_the_loss_is_unknown_if_the_histories_cannot_be_compared(self, planning: PlanningHarness) -> None:
        planning.stop("cp3")
        planning.update_data("cp3", revision=500)
        planning.update_data("cp1", "cp2", oldest_record=800)

        result = planning.assess()

        assert result.recommended.method is RecoveryMethod.START
        assert result.recommended.loss.revisions is None


class TestStoreOfAnotherCluster:
    @pytest.fixture
    def elsewhere(self, planning: PlanningHarness) -> PlanningHarness:
        """A harness whose snapshots list other peer URLs than the nodes have."""
        planning.register_cluster_ids(0xABC)
        for node, member in zip(planning.plane.nodes, planning.cluster.members, strict=True):
            member.peer_urls = (f"https://{node.name}.elsewhere:2380",)
        return planning

    @staticmethod
    def required_flags(planning: PlanningHarness) -> tuple[str, ...]:
        for member in planning.cluster.members:
            member.peer_urls = ()
        return planning.assess(ROLL_BACK).candidate(RecoveryMethod.RESTORE).needs

    def test_requires_the_flag_if_nothing_links_the_store_to_the_nodes(self, elsewhere: PlanningHarness) -> None:
        elsewhere.save_snapshot(cluster_id=0xABC)

        assert "--allow-cluster-mismatch" in self.required_flags(elsewhere)

    def test_requires_the_flag_for_a_clone_of_the_stored_cluster(self, elsewhere: PlanningHarness) -> None:
        elsewhere.save_snapshot(cluster_id=0xABC, content=fingerprint_up_to(900))

        assert "--allow-cluster-mismatch" in self.required_flags(elsewhere)

    @pytest.mark.parametrize(("is_safety", "flags"), [(False, ()), (True, ("--allow-cluster-mismatch",))])
    def test_only_a_regular_snapshot_links_a_cluster(
        self, elsewhere: PlanningHarness, is_safety: bool, flags: tuple[str, ...]
    ) -> None:
        snapshot_id = elsewhere.save_snapshot(hours_ago=2, cluster_id=0xABC)
        for member in elsewhere.cluster.members:
            member.peer_urls = ()
        elsewhere.save_snapshot(is_safety=is_safety)
        elsewhere.register_cluster_ids(0xABC, CLUSTER_ID)

        result = elsewhere.assess(replace(ROLL_BACK, selector=ById(snapshot_id.lower())))

        assert result.candidate(RecoveryMethod.RESTORE).needs == flags


class TestFailuresTeachTheNextPlan:
    @pytest.fixture
    def diverged(self, planning: PlanningHarness) -> PlanningHarness:
        """A stopped cluster, after a start that found the data on cp1 to be damaged."""
        planning.stop(*ALL_MEMBERS)
        record_recovery(
            planning, planning.plan(), fails_at=VerifyCluster, facts=DataFault.DAMAGED_MEMBERS.record(["cp1"])
        )
        return planning

    def test_starts_the_cluster_without_the_diverged_member(self, diverged: PlanningHarness) -> None:
        result = diverged.assess()

        assert result.recommended.target == "cp2,cp3"
        assert "the cause" in result.member("cp1").evidence[-1]

    def test_replaces_the_diverged_member_after_the_others_were_started(self, diverged: PlanningHarness) -> None:
        record_recovery(diverged, diverged.plan(), fails_at=None)
        diverged.member("cp2").start()
        diverged.member("cp3").start()
        diverged.cluster.elect("cp2")

        replacement = diverged.plan()
        record_recovery(diverged, replacement, fails_at=None)

        assert (replacement.method, replacement.chosen.target) == (RecoveryMethod.REPLACE, "cp1")
        assert diverged.assess().member("cp1").verdict is MemberVerdict.DOWN

    def test_forgets_the_fault_if_the_data_was_replaced_manually(self, diverged: PlanningHarness) -> None:
        diverged.set_data_state("cp1", state=replace(diverged.data_state("cp1"), created_at=diverged.clock.now()))

        assert diverged.assess().member("cp1").verdict is MemberVerdict.DOWN

    def test_ignores_recoveries_that_are_older_than_a_week(self, diverged: PlanningHarness) -> None:
        diverged.clock.advance(timedelta(days=8).total_seconds())

        assert diverged.assess().member("cp1").verdict is MemberVerdict.DOWN

    def test_the_user_chooses_a_source_if_no_majority_agreed(self, planning: PlanningHarness) -> None:
        planning.wipe("cp3")
        planning.stop("cp1", "cp2")
        disputed = DataFault.DISPUTED_MEMBERS.record(["cp1", "cp2"])
        record_recovery(planning, planning.plan(), fails_at=VerifyCluster, facts=disputed)

        assert planning.assess().recommended is None
        assert planning.plan(PlanOptions(RecoveryMethod.REBUILD, "cp2")).chosen.target == "cp2"

    @pytest.mark.parametrize("is_same_store", [True, False])
    def test_skips_a_snapshot_only_in_the_store_in_which_it_was_damaged(
        self, planning: PlanningHarness, is_same_store: bool
    ) -> None:
        older = planning.save_snapshot(hours_ago=2, revision=800)
        newer = planning.save_snapshot(hours_ago=1, revision=900)
        planning.wipe(*ALL_MEMBERS)
        stores = planning.archive.root_urls if is_same_store else ["s3://offsite/v1/prod/"]
        record_recovery(
            planning, planning.plan(), fails_at=FetchSnapshot, facts=DataFault.DAMAGED_STORES.record(stores)
        )

        assert planning.assess().recommended.target == (older if is_same_store else newer)

    def test_offers_the_other_methods_after_the_members_failed_to_form_a_cluster(
        self, planning: PlanningHarness
    ) -> None:
        snapshot_id = planning.save_snapshot()
        planning.stop(*ALL_MEMBERS)
        record_recovery(planning, planning.plan(), fails_at=AwaitCluster)

        error = planning.assess().expect_planning_error()

        assert "was already tried" in error.message
        assert suggested_commands(error) == [
            "etcd-dr recover plan --method rebuild --member cp1",
            f"etcd-dr recover plan --snapshot {snapshot_id} --allow-data-loss",
            "etcd-dr recover plan --method start",
        ]

    def test_recommends_a_method_until_another_step_has_failed_twice(self, planning: PlanningHarness) -> None:
        planning.stop(*ALL_MEMBERS)

        record_recovery(planning, planning.plan(), fails_at=Preflight)
        record_recovery(planning, planning.plan(), fails_at=Preflight)

        assert planning.assess().recommended is None
