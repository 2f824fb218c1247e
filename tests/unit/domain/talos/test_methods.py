"""Recovery candidates and plans for Talos, computed from node reports."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

import pytest

from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.nodes.disk_space import restored_size_bytes
from etcd_dr.domain.recovery.assessment import (
    Assessment,
    MemberVerdict,
    NodeInspection,
    UserDeclaration,
)
from etcd_dr.domain.recovery.candidate import DEFAULT_OPTIONS, PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.planning import survivor_choice
from etcd_dr.domain.recovery.planning.new_cluster import expected_ids
from etcd_dr.domain.recovery.planning.planner import propose_candidates
from etcd_dr.domain.recovery.planning.situation import RecoverySituation
from etcd_dr.domain.recovery.steps import BuildData
from etcd_dr.domain.snapshots.selection import parse_selector
from etcd_dr.domain.talos import reports
from etcd_dr.domain.talos.methods import (
    IN_CONTAINER,
    REPLACE_CONTAINER,
    choose_survivor,
    join_obstacle,
    start_candidate,
)
from etcd_dr.domain.talos.steps import (
    TalosBootstrap,
    TalosDefragmentMember,
    TalosDisarmAlarms,
    TalosPreflight,
    TalosRemoveMember,
    TalosWipe,
)
from fakes.clock import START_TIME
from scenarios.planning.situations import plan_method
from unit.domain.talos.talos_nodes import (
    CATALOG,
    HAS_DATA,
    UNREACHABLE_NODE,
    assess_nodes,
    candidate_for,
    candidates_for,
    failed_node,
    node,
    plan_for,
    serving_cluster,
    step_kinds,
    with_member,
)

MIB = 1 << 20
ETCD_PARTITION = ("ETCD",)
RECLAIM_SPACE_STEPS = ["talos-compact", *["talos-defragment"] * 3, "talos-disarm"]
FINAL_STEPS = ["talos-verify", "take-snapshot"]
SURVIVOR_IN_CONTAINER = assess_nodes(failed_node(1, mode="container"), node(2, mode="container"))
TWO_INTACT_NODES = (node(1, HAS_DATA), node(2, HAS_DATA))
EXTRA_ARGS_SETTING = "extraArgs of cluster.etcd"


@pytest.mark.parametrize(
    ("assessment", "method", "expected_texts"),
    [
        pytest.param(
            assess_nodes(node(1), node(2, machine_type="init")),
            RecoveryMethod.RESTORE,
            ["10.0.0.2 has machine type init", "edit machineconfig --mode=staged"],
            id="init node would ignore the snapshot",
        ),
        pytest.param(
            assess_nodes(node(1), node(2, machine_type="worker")),
            RecoveryMethod.RESTORE,
            ["10.0.0.2 is a worker"],
            id="worker has no etcd",
        ),
        pytest.param(
            assess_nodes(node(1), node(2), UNREACHABLE_NODE),
            RecoveryMethod.RESTORE,
            ["--assume-lost 10.0.0.3"],
            id="unreachable node could rejoin with old data",
        ),
        pytest.param(
            assess_nodes(node(1, HAS_DATA, forced=True), node(2, HAS_DATA), node(3)),
            RecoveryMethod.START,
            [EXTRA_ARGS_SETTING],
            id="force-new-cluster would remove the other members at boot",
        ),
        pytest.param(
            assess_nodes(node(1, forced=True), node(2), node(3)),
            RecoveryMethod.RESTORE,
            [EXTRA_ARGS_SETTING],
            id="force-new-cluster on a wiped node",
        ),
        pytest.param(
            serving_cluster(*TWO_INTACT_NODES, node(3, HAS_DATA, forced=True)),
            RecoveryMethod.NOTHING,
            [EXTRA_ARGS_SETTING],
            id="force-new-cluster in a serving cluster",
        ),
        pytest.param(
            assess_nodes(failed_node(1, free=MIB, size=(2 << 30) + (64 << 20)), node(2, free=MIB)),
            RecoveryMethod.REBUILD,
            ["10.0.0.1 (67 MB free", "10.0.0.2 (1.0 MB free"],
            id="images would fill the disk after a wipe",
        ),
        pytest.param(
            assess_nodes(node(1, free=1 << 30, etcd_free=MIB)),
            RecoveryMethod.RESTORE,
            ["in /var/lib/etcd"],
            id="etcd partition is full",
        ),
        pytest.param(
            assess_nodes(node(1, tag="v1.9.6", advertised=2)),
            RecoveryMethod.RESTORE,
            ["talos#11257"],
            id="two addresses on 1.9.6",
        ),
        pytest.param(
            assess_nodes(node(1, tag="v1.10.4", advertised=2)),
            RecoveryMethod.RESTORE,
            ["talos#11257"],
            id="two addresses on 1.10.4",
        ),
        pytest.param(
            serving_cluster(alarms=("CORRUPT", "NOSPACE")),
            RecoveryMethod.REPAIR,
            ["all alarms at once"],
            id="disarming NOSPACE would also disarm CORRUPT",
        ),
        pytest.param(serving_cluster(), RecoveryMethod.REPAIR, ["no active alarm"], id="no alarm to repair"),
    ],
)
def test_blocked_method_explains_the_obstacle(
    assessment: Assessment, method: RecoveryMethod, expected_texts: list[str]
) -> None:
    candidate = candidate_for(assessment, method)

    assert not candidate.is_possible
    assert not candidate.is_recommended
    for text in expected_texts:
        assert text in candidate.obstacle


@pytest.mark.parametrize(
    ("assessment", "method"),
    [
        pytest.param(
            assess_nodes(node(1), node(2), UNREACHABLE_NODE, statements={"10.0.0.3": UserDeclaration.LOST}),
            RecoveryMethod.RESTORE,
            id="unreachable node is declared lost",
        ),
        pytest.param(
            assess_nodes(failed_node(1, free=MIB, size=20 << 30), node(2, free=MIB)),
            RecoveryMethod.REBUILD,
            id="wipe frees enough disk space",
        ),
        pytest.param(
            assess_nodes(node(1, free=MIB, etcd_free=1 << 30)),
            RecoveryMethod.RESTORE,
            id="/var holds only the upload if etcd has a partition",
        ),
        pytest.param(
            assess_nodes(node(1, tag="v1.9.7", advertised=2)), RecoveryMethod.RESTORE, id="two addresses on 1.9.7"
        ),
        pytest.param(
            assess_nodes(node(1, tag="v1.10.5", advertised=2)), RecoveryMethod.RESTORE, id="two addresses on 1.10.5"
        ),
        pytest.param(
            assess_nodes(node(1, mode="container"), node(2, mode="container")),
            RecoveryMethod.RESTORE,
            id="restore to empty containers",
        ),
        pytest.param(
            serving_cluster(*TWO_INTACT_NODES, node(3, mode="container")),
            RecoveryMethod.REPLACE,
            id="replace a member in an empty container",
        ),
    ],
)
def test_method_is_possible_without_manual_steps(assessment: Assessment, method: RecoveryMethod) -> None:
    candidate = candidate_for(assessment, method)

    assert candidate.is_possible
    assert not candidate.manual_steps


@pytest.mark.parametrize(
    ("assessment", "method", "remedy"),
    [
        pytest.param(SURVIVOR_IN_CONTAINER, RecoveryMethod.REBUILD, "--from-data-dir", id="rebuild"),
        pytest.param(SURVIVOR_IN_CONTAINER, RecoveryMethod.RESTORE, "--from-data-dir", id="restore"),
        pytest.param(
            serving_cluster(*TWO_INTACT_NODES, node(3, HAS_DATA, mode="container"), third=MemberVerdict.DAMAGED),
            RecoveryMethod.REPLACE,
            REPLACE_CONTAINER,
            id="replace",
        ),
        pytest.param(
            assess_nodes(failed_node(1, mode="container")), RecoveryMethod.START, "docker restart cp1", id="start"
        ),
    ],
)
def test_container_with_data_is_neither_wiped_nor_rebooted(
    assessment: Assessment, method: RecoveryMethod, remedy: str
) -> None:
    candidate = candidate_for(assessment, method)

    assert not candidate.is_possible
    assert IN_CONTAINER in candidate.obstacle
    assert [step for step in candidate.manual_steps if remedy in step]


def test_wiped_cluster_is_restored_on_one_node_and_the_others_join() -> None:
    """There is no data to copy or wipe. The IDs are computed with the empty cluster token that Talos uses."""
    plan = plan_for(assess_nodes(node(1), node(2), node(3)))

    assert plan.method is RecoveryMethod.RESTORE
    prepared = ["talos-preflight", "fetch-snapshot", "talos-compare-configs", "protect-workloads", "build-data"]
    assert step_kinds(plan) == [*prepared, "talos-await-ready", "talos-bootstrap", "talos-await-members", *FINAL_STEPS]
    assert plan.expected is not None
    assert plan.expected.cluster_id == f"{expected_ids({'cp2': ('https://10.0.0.2:2380',)}, '')[0]:x}"
    assert [member.name for member in plan.expected.members] == ["cp2"]


@pytest.mark.parametrize(
    ("inspections", "first"),
    [
        pytest.param((node(10), node(9), node(2)), 9, id="addresses are sorted numerically"),
        pytest.param((node(3), node(2)), 3, id="two nodes"),
        pytest.param((node(7),), 7, id="one node"),
        pytest.param((node(1, free=MIB), node(2), node(3)), 2, id="lowest node has a full disk"),
        pytest.param((node(1), node(2, free=MIB), node(3)), 3, id="second node has a full disk and is skipped"),
    ],
)
def test_bootstraps_the_node_with_the_second_lowest_address(
    inspections: tuple[NodeInspection, ...], first: int
) -> None:
    """Joining nodes request promotion in address order, and wait at each address where etcd is not running."""
    assert [step.node for step in plan_for(assess_nodes(*inspections)).steps if isinstance(step, TalosBootstrap)] == [
        f"10.0.0.{first}"
    ]


def test_single_node_plan_does_not_wait_for_other_members() -> None:
    assert "talos-await-members" not in step_kinds(plan_for(assess_nodes(node(1))))


def test_survivor_is_verified_and_copied_before_any_wipe() -> None:
    """A wipe cannot be undone. It covers both EPHEMERAL and etcd's own partition."""
    plan = plan_for(assess_nodes(failed_node(1, etcd_free=1 << 40), node(2), node(3)))

    kinds = step_kinds(plan)
    assert plan.method is RecoveryMethod.REBUILD
    assert kinds.index("fetch-survivor") < kinds.index("talos-copy-data") < kinds.index("talos-wipe")
    [wipe] = [step for step in plan.steps if isinstance(step, TalosWipe)]
    assert wipe.node == "10.0.0.1"
    assert wipe.labels == ETCD_PARTITION
    assert wipe.undo == ""


def test_prefers_a_snapshot_that_is_newer_than_the_survivors_last_write() -> None:
    old = replace(HAS_DATA, written_at=START_TIME - timedelta(days=2))

    assert (
        plan_for(assess_nodes(node(1, old, service_state="Failed"), node(2), node(3))).method is RecoveryMethod.RESTORE
    )


def test_wipe_requires_a_partition_label() -> None:
    """Without labels, Talos would wipe the entire disk, including the machine configuration."""
    with pytest.raises(ValueError, match="labels"):
        TalosWipe(id="1", phase=0, title="", why="", check="", labels=())


def test_recommends_nothing_if_a_stopped_node_has_force_new_cluster() -> None:
    assessment = serving_cluster(*TWO_INTACT_NODES, failed_node(3, forced=True), third=MemberVerdict.DOWN)

    assert EXTRA_ARGS_SETTING in candidate_for(assessment, RecoveryMethod.START).obstacle
    assert not any(candidate.is_recommended for candidate in candidates_for(assessment))


def test_majority_with_its_data_is_rebooted_and_not_replaced() -> None:
    plan = plan_for(assess_nodes(failed_node(1), failed_node(2), node(3)))

    assert plan.method is RecoveryMethod.START
    assert step_kinds(plan).count("talos-reboot") == 2
    assert "talos-wipe" not in step_kinds(plan)


def test_reports_missing_etcdutl_before_asking_to_declare_a_node_lost() -> None:
    """Otherwise, the user might abandon a powered-off node for a restore that cannot run."""
    assessment = assess_nodes(node(1), node(2), UNREACHABLE_NODE)

    [restore] = [
        candidate
        for candidate in propose_candidates(RecoverySituation(assessment, ProbeResult(CATALOG), tools=()))
        if candidate.method is RecoveryMethod.RESTORE
    ]

    assert restore.obstacle.startswith("cannot find etcdutl for etcd 3.5")
    assert "--assume-lost" not in restore.obstacle
    assert "https://github.com/etcd-io/etcd/releases" in restore.manual_steps[0]


def test_wipe_advice_for_a_lost_node_uses_the_partitions_of_the_other_nodes() -> None:
    plan = plan_for(
        assess_nodes(node(1, etcd_free=1 << 40), UNREACHABLE_NODE, statements={"10.0.0.3": UserDeclaration.LOST})
    )

    assert [advice for advice in plan.afterwards if "--system-labels-to-wipe=ETCD" in advice]


def test_repair_defragments_followers_first_and_then_disarms_the_alarm() -> None:
    """The repair is recommended because the cluster rejects every write."""
    plan = plan_for(serving_cluster(alarms=("NOSPACE",)))

    assert plan.method is RecoveryMethod.REPAIR
    assert step_kinds(plan) == [*RECLAIM_SPACE_STEPS, *FINAL_STEPS]
    defragmented = [step.node for step in plan.steps if isinstance(step, TalosDefragmentMember)]
    assert defragmented == ["10.0.0.2", "10.0.0.3", "10.0.0.1"]


def test_alarms_are_disarmed_after_the_members_join() -> None:
    """An alarm from the restored data or from a removed member would fail the verification."""
    two_down = assess_nodes(failed_node(1), failed_node(2), node(3))
    full_members = tuple(
        replace(member, cause=Cause.NO_SPACE) if member.has_data else member for member in two_down.members
    )

    def steps_after_join(plan: Plan) -> list[str]:
        kinds = step_kinds(plan)
        return kinds[kinds.index("talos-await-members") + 1 :]

    rebuild = plan_for(replace(assess_nodes(failed_node(1), node(2), node(3)), alarms=("NOSPACE",)))
    start = plan_for(replace(two_down, members=full_members))
    replacement = plan_for(serving_cluster(alarms=("CORRUPT",), third=MemberVerdict.DAMAGED), RecoveryMethod.REPLACE)

    assert steps_after_join(rebuild) == [*RECLAIM_SPACE_STEPS, *FINAL_STEPS]
    assert steps_after_join(start) == [*RECLAIM_SPACE_STEPS[:3], "talos-disarm", *FINAL_STEPS]
    assert steps_after_join(replacement) == ["talos-disarm", *FINAL_STEPS]


def test_plans_conditional_alarm_steps_for_a_stopped_survivor() -> None:
    """The survivor's alarms are unknown until it serves, and a remaining alarm would fail the verification."""
    plan = plan_for(assess_nodes(failed_node(1), node(2), node(3)))

    [first, *_] = defragmented = [step for step in plan.steps if isinstance(step, TalosDefragmentMember)]
    [disarmed] = [step for step in plan.steps if isinstance(step, TalosDisarmAlarms)]
    assert len(defragmented) == 3
    assert "NOSPACE alarm. This step runs only if" in first.why
    assert disarmed.kinds == ("CORRUPT", "NOSPACE")


def test_all_lost_members_are_removed_before_a_replacement_joins() -> None:
    """etcd rejects new members while any voter is disconnected."""
    plan = plan_for(serving_cluster(*TWO_INTACT_NODES, node(3, HAS_DATA), node(4), node(5)), RecoveryMethod.REPLACE)

    removed = [step for step in plan.steps if isinstance(step, TalosRemoveMember)]
    assert sorted(step.member_id for step in removed) == ["4", "5"]
    assert removed[-1].member == plan.chosen.target


@pytest.mark.parametrize("missing_bytes", [0, 1])
@pytest.mark.parametrize("has_etcd_partition", [False, True])
def test_joining_node_needs_space_only_for_the_data(missing_bytes: int, has_etcd_partition: bool) -> None:
    free_bytes = restored_size_bytes(1 << 30) - missing_bytes
    joiner = node(1, free=0, etcd_free=free_bytes) if has_etcd_partition else node(1, free=free_bytes)

    assert bool(join_obstacle(reports.talos_report(joiner.node_state.value), source_bytes=1 << 30)) == bool(
        missing_bytes
    )


def test_waits_for_running_members_to_reconnect_without_a_reboot() -> None:
    assessment = assess_nodes(*TWO_INTACT_NODES)
    for name in ("cp1", "cp2"):
        assessment = with_member(assessment, name, verdict=MemberVerdict.ANSWERS)

    start = start_candidate(assessment)

    assert start.is_possible
    assert start.effects == ()


def test_start_checks_only_the_nodes_that_it_reboots() -> None:
    plan = plan_for(serving_cluster(third=MemberVerdict.DOWN), RecoveryMethod.START)

    assert [step.nodes for step in plan.steps if isinstance(step, TalosPreflight)] == [("10.0.0.3",)]


@pytest.mark.parametrize(("service_state", "is_rebooted"), [("Failed", True), ("Preparing", False)])
def test_empty_node_is_rebooted_only_if_it_has_stopped_joining(service_state: str, is_rebooted: bool) -> None:
    empty = node(3, service_state=service_state)

    replacement = candidate_for(serving_cluster(*TWO_INTACT_NODES, empty), RecoveryMethod.REPLACE)
    restore = candidate_for(assess_nodes(empty), RecoveryMethod.RESTORE)

    assert ("reboot the node" in replacement.effects[0].effect) is is_rebooted
    assert ("reboot the node" in restore.effects[0].effect) is is_rebooted
    assert restore.effects[0].effect.startswith("start etcd")


def test_restore_warns_that_an_empty_node_is_wiped_if_it_joins_the_old_cluster() -> None:
    restore = candidate_for(serving_cluster(*TWO_INTACT_NODES, node(3)), RecoveryMethod.RESTORE)

    effect = restore.effects[2].effect
    assert effect.startswith("start etcd")
    assert "If the node joins the old cluster first, wipe" in effect


def test_survivor_is_chosen_by_the_general_rules_if_all_revisions_are_known() -> None:
    assessment = assess_nodes(failed_node(1), failed_node(2), node(3))
    assessment = with_member(assessment, "cp1", revision=900, can_be_source=True)
    assessment = with_member(assessment, "cp2", revision=1000, can_be_source=True)

    assert choose_survivor(assessment, DEFAULT_OPTIONS) == survivor_choice.choose_survivor(assessment, DEFAULT_OPTIONS)


def test_uninspected_data_is_no_obstacle_if_there_are_no_new_members() -> None:
    restore = candidate_for(assess_nodes(UNREACHABLE_NODE), RecoveryMethod.RESTORE)

    assert not restore.is_possible
    assert "may still have old data" not in restore.obstacle


def test_rollback_takes_a_safety_snapshot_before_the_first_wipe() -> None:
    assessment = replace(serving_cluster(), cluster_id=0xC1)
    options = PlanOptions(
        selector=parse_selector(str(CATALOG.snapshots[0].id)), allow_data_loss=True, allow_cluster_mismatch=True
    )
    situation = RecoverySituation(assessment, ProbeResult(CATALOG), options)

    kinds = step_kinds(plan_method(situation, RecoveryMethod.RESTORE))

    assert kinds.index("take-snapshot") < kinds.index("talos-wipe")


def test_data_is_built_in_a_phase_of_its_own() -> None:
    plan = plan_for(assess_nodes(node(1)))

    [build] = (step for step in plan.steps if isinstance(step, BuildData))
    assert [step for step in plan.steps if step.phase == build.phase] == [build]
