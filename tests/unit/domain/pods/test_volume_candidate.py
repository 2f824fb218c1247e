"""The obstacles, data loss and advice of the candidate that reattaches Released volumes."""

from __future__ import annotations

import pytest

from etcd_dr.domain.recovery.candidate import Candidate, PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.data_loss.losses import NO_LOSS
from etcd_dr.domain.snapshots.restore_rates import RestoreRates
from etcd_dr.hints import hint_commands
from unit.domain.pods.pod_cluster import ALL_PODS, REGRESSION, PodCluster


@pytest.fixture
def cluster() -> PodCluster:
    return PodCluster()


def other_candidate(method: RecoveryMethod) -> Candidate:
    return Candidate(method=method, summary="another method", loss=NO_LOSS)


def test_healthy_cluster_reports_unlisted_volumes_only_on_request(cluster: PodCluster) -> None:
    cluster.can_list_volumes = False

    assert cluster.candidate() is None
    assert "cannot list" in cluster.candidate(PlanOptions(method=RecoveryMethod.RESERVE)).obstacle


def test_reports_unlisted_volumes_if_a_member_is_down(cluster: PodCluster) -> None:
    cluster.can_list_volumes = False
    cluster.lose_pvcs("etcd-1")

    assert "cannot list" in cluster.candidate().obstacle


def test_omits_the_method_if_only_a_healthy_member_has_a_released_volume(cluster: PodCluster) -> None:
    cluster.run_on_new_pvcs("etcd-1")
    cluster.stop("etcd-2")

    assert cluster.candidate() is None


@pytest.mark.parametrize(
    ("options", "named", "switches"),
    [
        (PlanOptions(), "", ()),
        (PlanOptions(volumes=("pv-1",)), "--method reserve-volumes --volume pv-1", ()),
        (PlanOptions(allow_data_loss=True), "", ("--allow-data-loss",)),
    ],
)
def test_repeats_only_the_flags_that_the_user_specified(
    cluster: PodCluster, options: PlanOptions, named: str, switches: tuple[str, ...]
) -> None:
    cluster.lose_pvcs("etcd-1")

    candidate = cluster.candidate(options)

    assert candidate.named == named
    assert candidate.switches == switches


def test_duration_includes_stopping_and_starting_etcd(cluster: PodCluster) -> None:
    cluster.lose_pvcs("etcd-1")
    rates = RestoreRates.observed((), platform="pods")

    assert cluster.candidate().expected_seconds == rates.stop_seconds + rates.serve_seconds(keys=None)


def test_access_problem_blocks_the_method(cluster: PodCluster) -> None:
    cluster.lose_pvcs("etcd-1")
    cluster.access_problem = "the client certificate has expired"

    assert cluster.candidate().obstacle == cluster.access_problem


def test_force_new_cluster_blocks_the_method(cluster: PodCluster) -> None:
    cluster.lose_pvcs("etcd-1")
    cluster.update_launch_config("etcd-1", forces_new_cluster="the StatefulSet")

    assert "--force-new-cluster" in cluster.candidate().obstacle


def test_data_conflict_in_the_original_cluster_blocks_the_method(cluster: PodCluster) -> None:
    cluster.lose_pvcs("etcd-1")
    cluster.data_conflict = "the hashes differ"

    assert cluster.candidate().obstacle == cluster.data_conflict


def test_recreated_pvc_without_a_statefulset_blocks_the_method(cluster: PodCluster) -> None:
    cluster.delete_namespace()
    cluster.documents.make_claim("etcd-1", "new-1", days=0)

    assert "its PVCs have already been recreated" in cluster.candidate().obstacle


def test_suspected_bootstrap_offers_to_abandon_the_volumes(cluster: PodCluster) -> None:
    cluster.run_on_new_pvcs(*ALL_PODS)

    candidate = cluster.candidate()

    assert "etcd may have bootstrapped" in candidate.because[0]
    assert "mark them as abandoned" in candidate.reasons[-1]


def test_confirmed_bootstrap_does_not_offer_to_abandon_the_volumes(cluster: PodCluster) -> None:
    cluster.run_on_new_pvcs(*ALL_PODS)
    cluster.regression = REGRESSION

    candidate = cluster.candidate()

    assert "etcd bootstrapped" in candidate.because[0]
    assert "mark them as abandoned" not in " ".join(candidate.reasons)


@pytest.mark.parametrize(
    ("revision", "lost_revisions", "text"),
    [(1, None, "on the new PVCs. "), (2, 1, "(1 revision so far, up to revision 2)")],
)
def test_loss_counts_the_writes_of_the_most_advanced_member(
    cluster: PodCluster, revision: int, lost_revisions: int | None, text: str
) -> None:
    cluster.run_on_new_pvcs(*ALL_PODS)
    cluster.update_member("etcd-0", "etcd-1", revision=1)
    cluster.update_member("etcd-2", revision=revision)

    loss = cluster.candidate().loss

    assert loss.revisions == lost_revisions
    assert text in loss.text


def test_loss_after_a_revision_bump_uses_the_highest_estimate(cluster: PodCluster) -> None:
    cluster.run_on_new_pvcs(*ALL_PODS)
    cluster.update_member(*ALL_PODS, revision=1_000_050, applied_index=60)
    cluster.update_member("etcd-1", applied_index=70)

    assert cluster.candidate(PlanOptions(volumes=("pv-0", "pv-1", "pv-2"))).loss.revisions == 70


def test_explains_that_the_old_volume_is_inspected_and_the_current_volume_is_kept(cluster: PodCluster) -> None:
    cluster.lose_pvcs("etcd-1")

    [reason] = cluster.candidate().reasons
    [effect] = cluster.candidate().effects
    [task] = cluster.reservation().follow_up_tasks()

    assert "each volume is inspected" in reason
    assert effect.effect.startswith("reattach pv-1")
    assert effect.effect.endswith("new-1 is kept")
    assert hint_commands(task) == ["kubectl delete persistentvolume new-1"]


def test_without_a_statefulset_only_prepares_the_remaining_volumes(cluster: PodCluster) -> None:
    cluster.delete_namespace()
    del cluster.documents.volumes["pv-2"]

    effects = cluster.candidate().effects
    [task] = cluster.reservation().follow_up_tasks()

    assert [effect.node for effect in effects] == ["etcd-0", "etcd-1"]
    assert effects[0].effect.startswith("prepare to reattach pv-0")
    assert task.startswith("Recreate StatefulSet shop/etcd")


def test_explains_that_one_of_three_volumes_is_not_enough_to_start(cluster: PodCluster) -> None:
    cluster.lose_pvcs(*ALL_PODS)

    candidate = cluster.candidate(PlanOptions(volumes=("pv-0",)))

    assert "cannot form a quorum" in candidate.reasons[-1]
    assert candidate.effects[-1].effect.startswith("stop etcd. ")


def test_explains_the_consequences_of_discarding_a_bootstrapped_cluster(cluster: PodCluster) -> None:
    cluster.run_on_new_pvcs(*ALL_PODS)
    del cluster.documents.volumes["pv-2"]

    assert "move its data aside" in cluster.candidate().effects[-1].effect
    assert "Restart all etcd clients" in " ".join(cluster.reservation().follow_up_tasks())


def test_unlisted_volumes_take_precedence_over_a_restore(cluster: PodCluster) -> None:
    cluster.can_list_volumes = False
    restore = other_candidate(RecoveryMethod.RESTORE)

    reservation = cluster.reservation()

    assert reservation.takes_precedence_over(restore)
    assert not reservation.takes_precedence_over(other_candidate(RecoveryMethod.REBUILD))
    assert "cannot list them" in reservation.annotate_candidate(restore).reasons[0]


def test_restore_gets_no_warning_if_no_volume_was_released(cluster: PodCluster) -> None:
    assert cluster.reservation().annotate_candidate(other_candidate(RecoveryMethod.RESTORE)).reasons == ()


def test_replacement_gets_no_warning_about_newer_data(cluster: PodCluster) -> None:
    cluster.lose_pvcs("etcd-1")

    assert cluster.reservation().annotate_candidate(other_candidate(RecoveryMethod.REPLACE)).reasons == ()
