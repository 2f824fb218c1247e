"""Plans that build a new cluster from a snapshot."""

from __future__ import annotations

from datetime import timedelta

import pytest

from builders.planning import ALL_MEMBERS, CLUSTER_ID, PlanningHarness
from builders.planning_result import assert_contains_in_order, phase, suggested_commands
from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.nodes.disk_space import restored_size_bytes
from etcd_dr.domain.recovery.assessment import MemberVerdict, QuorumStatus, UserDeclaration
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod, format_size_estimate
from etcd_dr.domain.recovery.data_loss.losses import NO_LOSS
from etcd_dr.domain.recovery.planning.new_cluster import expected_ids
from etcd_dr.domain.recovery.steps import (
    BuildData,
    FenceWriters,
    FetchSnapshot,
    LiftFence,
    PlaceData,
    Preflight,
    SetDataAside,
    StartEtcd,
    StopEtcd,
    VerifyCluster,
)
from etcd_dr.domain.snapshots.selection import parse_selector
from etcd_dr.errors import SnapshotNotFound, StoreUnreachable
from fakes.clock import START_TIME


def test_restores_the_snapshot_when_all_disks_are_lost(planning: PlanningHarness) -> None:
    snapshot_id = planning.save_snapshot()
    planning.wipe(*ALL_MEMBERS)

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.WIPED)
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.RESTORE
    assert result.recommended.target == snapshot_id

    assert result.phases[:2] == [phase(Preflight), phase(FetchSnapshot)]
    assert result.plan.chosen.loss.seconds == 3600.0
    assert result.plan.chosen.loss.revisions is None
    assert result.recommended.expected_seconds is not None
    restore = result.candidate(RecoveryMethod.RESTORE)
    assert "data disk is mounted on cp1, cp2, cp3" in restore.reasons[0]
    assert result.plan.afterwards == ()


def test_lists_all_methods_as_impossible_without_data_or_snapshots(planning: PlanningHarness) -> None:
    """The least destructive method is listed first."""
    planning.wipe(*ALL_MEMBERS)

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.WIPED)
    assert not result.other_problems
    assert result.recommended is None

    assert [candidate.method for candidate in result.candidates] == [
        RecoveryMethod.NOTHING,
        RecoveryMethod.START,
        RecoveryMethod.REPAIR,
        RecoveryMethod.REPLACE,
        RecoveryMethod.REBUILD,
        RecoveryMethod.RESTORE,
    ]
    assert result.possible_methods == []


def test_unreachable_store_blocks_a_restore(planning: PlanningHarness) -> None:
    planning.wipe(*ALL_MEMBERS)
    planning.store.fail("list", StoreUnreachable("request failed", subject="store"), times=3)

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.WIPED)
    assert not result.other_problems
    assert result.recommended is None
    assert result.candidate(RecoveryMethod.RESTORE).obstacle == "cannot read the store: request failed"


def test_insufficient_disk_space_blocks_a_restore(planning: PlanningHarness) -> None:
    planning.save_snapshot(size_bytes=1_000_000_000)
    planning.wipe(*ALL_MEMBERS)
    planning.node("cp2").free_bytes = 500_000_000

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.WIPED)
    assert not result.other_problems
    assert result.recommended is None
    available = format_size_estimate(500_000_000)
    required = format_size_estimate(restored_size_bytes(1_000_000_000))
    assert_contains_in_order(result.candidate(RecoveryMethod.RESTORE).obstacle, "cp2", available, required)


def test_skips_the_newest_snapshot_if_it_is_damaged(planning: PlanningHarness) -> None:
    older_id = planning.save_snapshot(hours_ago=2)
    newer_id = planning.save_snapshot(state="damaged")
    planning.wipe(*ALL_MEMBERS)

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.WIPED)
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.RESTORE
    assert result.recommended.target == older_id
    assert_contains_in_order(" ".join(result.candidate(RecoveryMethod.RESTORE).reasons), newer_id, "damaged")


def test_rejects_a_damaged_snapshot_even_if_it_is_specified(planning: PlanningHarness) -> None:
    snapshot_id = planning.save_snapshot(state="damaged")
    planning.wipe(*ALL_MEMBERS)

    result = planning.assess(PlanOptions(method=RecoveryMethod.RESTORE, selector=parse_selector(snapshot_id)))

    error = result.expect_planning_error()
    assert "damaged" in str(error)


def test_unverified_snapshot_must_be_specified_explicitly(planning: PlanningHarness) -> None:
    snapshot_id = planning.save_snapshot(state="unverified")
    planning.wipe(*ALL_MEMBERS)

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.WIPED)
    assert not result.other_problems
    assert result.recommended is None

    restore = result.candidate(RecoveryMethod.RESTORE)
    assert restore.needs == (f"--snapshot {snapshot_id}",)
    assert any("verify" in reason for reason in restore.because)


def test_restores_an_unverified_snapshot_that_is_specified(planning: PlanningHarness) -> None:
    snapshot_id = planning.save_snapshot(state="unverified")
    planning.wipe(*ALL_MEMBERS)

    result = planning.assess(PlanOptions(method=RecoveryMethod.RESTORE, selector=parse_selector(snapshot_id)))

    assert result.plan.method is RecoveryMethod.RESTORE
    assert result.plan.chosen.target == snapshot_id


def test_snapshot_of_another_cluster_requires_the_foreign_snapshot_option(planning: PlanningHarness) -> None:
    snapshot_id = planning.save_snapshot(cluster_id=0xBAD)
    planning.wipe(*ALL_MEMBERS)

    result = planning.assess()
    requested = result.with_options(PlanOptions(selector=parse_selector(snapshot_id)))

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.WIPED)
    assert not result.other_problems
    assert result.recommended is None

    restore = requested.candidate(RecoveryMethod.RESTORE)
    assert restore.needs == ("--allow-cluster-mismatch",)
    assert "bad" in restore.because[0]


def test_restores_a_snapshot_of_another_cluster_with_the_foreign_snapshot_option(planning: PlanningHarness) -> None:
    snapshot_id = planning.save_snapshot(cluster_id=0xBAD)
    planning.wipe(*ALL_MEMBERS)

    result = planning.assess(
        PlanOptions(method=RecoveryMethod.RESTORE, selector=parse_selector(snapshot_id), allow_cluster_mismatch=True)
    )

    assert result.plan.method is RecoveryMethod.RESTORE
    assert result.plan.chosen.target == snapshot_id


def test_specifying_a_snapshot_selects_the_restore_method(planning: PlanningHarness) -> None:
    snapshot_id = planning.save_snapshot()
    planning.wipe("cp1", "cp2")

    result = planning.assess(PlanOptions(selector=parse_selector(snapshot_id)))

    assert result.plan.method is RecoveryMethod.RESTORE
    assert result.plan.chosen.target == snapshot_id
    assert result.plan.chosen.loss.revisions is None
    assert result.plan.chosen.loss.text.endswith("at least 100 revisions")


def test_warns_about_a_wrong_store_if_a_node_has_data_of_an_unknown_cluster(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.wipe("cp1", "cp2")
    planning.stop("cp3")
    planning.update_data("cp3", cluster_id=0xBAD)

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == {
        "cp1": MemberVerdict.WIPED,
        "cp2": MemberVerdict.WIPED,
        "cp3": MemberVerdict.FOREIGN,
    }
    assert not result.other_problems
    assert result.recommended is None
    restore = result.candidate(RecoveryMethod.RESTORE)
    assert_contains_in_order(" ".join(restore.reasons), "store does not match", "may belong to a different cluster")


def test_restores_on_request_despite_data_of_an_unknown_cluster(planning: PlanningHarness) -> None:
    snapshot_id = planning.save_snapshot()
    planning.wipe("cp1", "cp2")
    planning.stop("cp3")
    planning.update_data("cp3", cluster_id=0xBAD)

    result = planning.assess(PlanOptions(method=RecoveryMethod.RESTORE))

    assert result.plan.method is RecoveryMethod.RESTORE
    assert result.plan.chosen.target == snapshot_id


@pytest.mark.parametrize(
    "etcd_version",
    [
        pytest.param("3.5.1", id="different patch version"),
        pytest.param("3.4.23", id="previous minor version, as during an upgrade"),
        pytest.param("3.0.0", id="version that a new cluster reports"),
    ],
)
def test_recommends_a_snapshot_from_a_compatible_etcd_version(planning: PlanningHarness, etcd_version: str) -> None:
    snapshot_id = planning.save_snapshot(etcd_version=etcd_version)
    planning.wipe(*ALL_MEMBERS)

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.WIPED)
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.RESTORE
    assert result.recommended.target == snapshot_id


@pytest.mark.parametrize(
    "etcd_version",
    [pytest.param("3.6.1", id="newer minor version"), pytest.param("3.3.27", id="two minor versions older")],
)
def test_snapshot_from_an_incompatible_etcd_version_requires_other_minor(
    planning: PlanningHarness, etcd_version: str
) -> None:
    planning.save_snapshot(etcd_version=etcd_version)
    planning.wipe(*ALL_MEMBERS)

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.WIPED)
    assert not result.other_problems
    assert result.recommended is None
    assert result.candidate(RecoveryMethod.RESTORE).needs == ("--allow-version-mismatch",)


def test_accepts_a_snapshot_from_a_newer_etcd_with_other_minor(planning: PlanningHarness) -> None:
    planning.save_snapshot(etcd_version="3.6.1")
    planning.wipe(*ALL_MEMBERS)

    result = planning.assess(PlanOptions(allow_version_mismatch=True))

    assert result.candidate(RecoveryMethod.RESTORE).is_ready


def test_requires_an_etcdutl_with_the_minor_version_of_the_nodes(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.wipe(*ALL_MEMBERS)
    planning.etcdutl_versions = [EtcdVersion(3, 6, 1)]

    result = planning.assess()

    restore = result.candidate(RecoveryMethod.RESTORE)
    assert "etcdutl" in restore.obstacle
    assert_contains_in_order(restore.manual_steps[0], "etcd 3.5", "https://github.com/etcd-io/etcd/releases")


def test_finds_the_matching_etcdutl_among_several_versions(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.wipe(*ALL_MEMBERS)
    planning.etcdutl_versions = [EtcdVersion(3, 6, 1), EtcdVersion(3, 5, 30)]

    result = planning.assess()

    assert result.candidate(RecoveryMethod.RESTORE).is_ready


def test_etcdutl_that_cannot_bump_the_revision_requires_no_bump(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.wipe(*ALL_MEMBERS)
    planning.etcdutl_versions = [EtcdVersion(3, 5, 1)]

    result = planning.assess()

    assert result.candidate(RecoveryMethod.RESTORE).needs == ("--no-bump",)


def test_follow_up_advice_starts_with_the_skipped_revision_bump(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.wipe(*ALL_MEMBERS)
    planning.etcdutl_versions = [EtcdVersion(3, 5, 1)]

    result = planning.assess(PlanOptions(no_bump=True))

    assert [step.bump_revision for step in result.steps(BuildData)] == [0, 0, 0]
    assert "--no-bump" in result.plan.afterwards[0]
    assert "restart kubelet" in result.plan.afterwards[1]


def test_unreachable_members_must_be_declared_lost(planning: PlanningHarness) -> None:
    snapshot_id = planning.save_snapshot()
    planning.wipe("cp3")
    planning.power_off("cp1", "cp2")

    result = planning.assess()

    assert result.quorum is QuorumStatus.CANNOT_TELL
    assert result.abnormal_members == {
        "cp1": MemberVerdict.UNKNOWN,
        "cp2": MemberVerdict.UNKNOWN,
        "cp3": MemberVerdict.WIPED,
    }
    assert not result.other_problems
    assert result.recommended is None
    error = result.expect_planning_error()
    assert (
        suggested_commands(error)[-1]
        == f"etcd-dr recover plan --snapshot {snapshot_id} --assume-lost cp1 --assume-lost cp2"
    )


def test_omits_members_that_are_declared_lost_from_the_new_cluster(planning: PlanningHarness) -> None:
    snapshot_id = planning.save_snapshot()
    planning.wipe("cp3")
    planning.power_off("cp1", "cp2")
    planning.declare_lost("cp1", "cp2")

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == {
        "cp1": MemberVerdict.SAID_LOST,
        "cp2": MemberVerdict.SAID_LOST,
        "cp3": MemberVerdict.WIPED,
    }
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.RESTORE
    assert result.recommended.target == snapshot_id

    assert [member.name for member in result.plan.expected.members] == ["cp3"]
    assert result.plan.statements == {"cp1": UserDeclaration.LOST, "cp2": UserDeclaration.LOST}
    assert result.unrecovered_members == {"cp1": MemberVerdict.SAID_LOST, "cp2": MemberVerdict.SAID_LOST}


def test_restore_of_a_healthy_cluster_requires_roll_back(planning: PlanningHarness) -> None:
    snapshot_id = planning.save_snapshot()

    result = planning.assess(PlanOptions(method=RecoveryMethod.RESTORE))

    error = result.expect_planning_error()
    assert suggested_commands(error) == [f"etcd-dr recover plan --snapshot {snapshot_id} --allow-data-loss"]


def test_rollback_keeps_the_data_of_all_members(planning: PlanningHarness) -> None:
    planning.save_snapshot()

    result = planning.assess(PlanOptions(method=RecoveryMethod.RESTORE, allow_data_loss=True))

    assert result.plan.chosen.loss.revisions == 100
    assert [step.node for step in result.steps(SetDataAside)] == ["cp1", "cp2", "cp3"]


def test_makes_duplicate_member_names_unique(planning: PlanningHarness) -> None:
    snapshot_id = planning.save_snapshot()
    planning.wipe(*ALL_MEMBERS)
    planning.update_launch_config(*ALL_MEMBERS, member_name="etcd")

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.WIPED)
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.RESTORE
    assert result.recommended.target == snapshot_id

    assert [step.member for step in result.steps(BuildData)] == ["etcd-cp1", "etcd-cp2", "etcd-cp3"]
    assert list(result.steps(BuildData)[2].initial_cluster) == ["etcd-cp1", "etcd-cp2", "etcd-cp3"]


def test_does_not_fence_nodes_without_etcd_clients(planning: PlanningHarness) -> None:
    planning.set_platform("systemd")
    for node in planning.plane.nodes:
        node.writers = {}
    snapshot_id = planning.save_snapshot()
    planning.wipe(*ALL_MEMBERS)

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.WIPED)
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.RESTORE
    assert result.recommended.target == snapshot_id

    assert result.steps(FenceWriters) == []
    assert result.steps(LiftFence) == []


@pytest.mark.parametrize(
    "original_cluster_id",
    [pytest.param(0xABC, id="cluster ID changed"), pytest.param(CLUSTER_ID, id="cluster ID unchanged, as on Talos")],
)
def test_revision_bump_of_an_earlier_recovery_is_not_counted_as_loss(
    planning: PlanningHarness, original_cluster_id: int
) -> None:
    older_id = planning.save_snapshot(hours_ago=2, revision=300, entries=310, cluster_id=original_cluster_id)
    newer_id = planning.save_snapshot(revision=1_000_300, entries=40)
    planning.wipe(*ALL_MEMBERS)

    result = planning.assess()
    requested = result.with_options(PlanOptions(selector=parse_selector(older_id), allow_cluster_mismatch=True))

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.WIPED)
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.RESTORE
    assert result.recommended.target == newer_id

    restore = requested.candidate(RecoveryMethod.RESTORE)
    assert restore.loss.revisions is None
    assert "highest observed write rate" not in restore.loss.text


def test_loss_ends_at_the_last_write_of_the_members(planning: PlanningHarness) -> None:
    """Timestamps have a resolution of one second, so a write in the same second as the snapshot may be lost."""
    planning.save_snapshot(hours_ago=3, revision=2000)
    taken_at = START_TIME - timedelta(hours=3)
    planning.stop(*ALL_MEMBERS)
    planning.update_data(*ALL_MEMBERS, damage="page 7")

    planning.set_last_write_time(taken_at + timedelta(hours=2))
    assert planning.plan().chosen.loss.seconds == 7201.0

    planning.set_last_write_time(taken_at)
    assert planning.plan().chosen.loss != NO_LOSS

    planning.set_last_write_time(taken_at - timedelta(seconds=1))
    assert planning.plan().chosen.loss == NO_LOSS


def test_rejects_a_snapshot_that_does_not_exist(planning: PlanningHarness) -> None:
    planning.save_snapshot()

    with pytest.raises(SnapshotNotFound):
        planning.assess(PlanOptions(selector=parse_selector("19990101T000000Z")))


def test_preflight_requires_disk_space_on_the_nodes_and_locally(planning: PlanningHarness) -> None:
    planning.save_snapshot(size_bytes=1_000_000_000)
    planning.wipe(*ALL_MEMBERS)

    [preflight] = planning.assess().steps(Preflight)

    assert set(preflight.node_bytes_needed) == {"cp1", "cp2", "cp3"}
    assert all(1_064_000_000 < size < 1_200_000_000 for size in preflight.node_bytes_needed.values())
    # The local disk holds the snapshot and one database that all members share.
    assert 2_000_000_000 < preflight.local_bytes_needed < 2_400_000_000
    assert preflight.etcdutl_minor == "3.5"


@pytest.mark.parametrize("member_count", [1, 3, 5])
def test_derives_the_expected_ids_from_the_peer_urls_and_a_new_token(
    planning: PlanningHarness, member_count: int
) -> None:
    names = [f"cp{number + 1}" for number in range(member_count)]
    planning.set_members(*names)
    planning.save_snapshot()
    planning.wipe(*names)

    result = planning.assess()

    builds = result.steps(BuildData)
    expected = result.plan.expected
    cluster_id, member_ids = expected_ids(builds[0].initial_cluster, expected.token)
    assert [build.member for build in builds] == names
    assert {build.token for build in builds} == {expected.token}
    assert cluster_id != CLUSTER_ID
    assert expected.cluster_id == format_etcd_id(cluster_id)
    assert {member.name: member.id for member in expected.members} == {
        name: format_etcd_id(etcd_id) for name, etcd_id in member_ids.items()
    }
    for step_type in (StopEtcd, SetDataAside, PlaceData, StartEtcd):
        assert all(step.undo for step in result.steps(step_type))


def test_revision_bump_is_at_least_ten_times_the_observed_gap(planning: PlanningHarness) -> None:
    """Clients have also seen the revision of a damaged snapshot."""
    planning.save_snapshot(hours_ago=2, revision=1000)
    planning.save_snapshot(revision=501_000, state="damaged")
    planning.wipe(*ALL_MEMBERS)

    result = planning.assess()

    [bump] = {step.bump_revision for step in result.steps(BuildData)}
    assert bump >= 10 * 500_000
    assert [step.lowest_revision for step in result.steps(VerifyCluster)] == [501_000]


def test_does_not_advise_deleting_data_on_nodes_that_were_never_inspected(planning: PlanningHarness) -> None:
    """The nodes were only declared lost. If the restore creates a clone, they may still run the original cluster."""
    planning.set_nodes(["cp1"])
    planning.save_snapshot()
    planning.refuse_connections("cp2", "cp3")
    planning.wipe("cp1")
    planning.declare_lost("cp2", "cp3")

    plan = planning.plan()

    [advice] = [advice for advice in plan.afterwards if "data" in advice and "--new-node" not in advice]
    assert "cp2, cp3" in advice
    assert "still serves another cluster" in advice
    assert "aside" in advice
    assert "empty" not in advice


def test_follow_up_tasks_name_the_lost_machines(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.wipe("cp3")
    planning.power_off("cp1", "cp2")
    planning.declare_lost("cp1", "cp2")

    plan = planning.plan()

    mentions = {name: sum(name in advice for advice in plan.afterwards) for name in ALL_MEMBERS}
    assert mentions == {"cp1": 1, "cp2": 1, "cp3": 0}


def test_suggests_the_ssh_nodes_if_no_nodes_are_configured(planning: PlanningHarness) -> None:
    planning.set_nodes([])
    planning.save_snapshot()
    planning.refuse_connections(*ALL_MEMBERS)
    planning.declare_lost(*ALL_MEMBERS)

    restore = planning.assess().candidate(RecoveryMethod.RESTORE)

    assert "nodes that run etcd are not configured" in restore.obstacle
    assert restore.manual_steps[0].count("--ssh-node ") == 3
