"""What a Talos recovery erases, and when it needs separate consent, on in-memory nodes."""

from __future__ import annotations

from pathlib import Path

import pytest

from etcd_dr.domain.recovery.assessment import QuorumStatus
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.execution.journal import RecoveryState
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.talos import node_state as talos
from etcd_dr.domain.talos.local_data import LocalVolume, describe_owners
from etcd_dr.domain.talos.steps import TalosLeave, TalosWipe
from etcd_dr.errors import MemberTimeout, StepFailed
from etcd_dr.workflows.talos.local_data import find_local_data
from fakes.talos import FakeFleet
from model.talos_execution import TalosExecution
from model.truth import World

pytestmark = pytest.mark.usefixtures("cached_yaml")

HEALTHY = ("running",) * 3
ROWS = "/var/mnt/local-path/pvc-1/rows"
IRREVERSIBLE_CALLS = ("Reset", "EtcdLeaveCluster", "EtcdRemoveMemberByID")


def make_cluster(members: tuple[str, ...], directory: Path, *, release: str = "v1.14.9") -> TalosExecution:
    cluster = TalosExecution(World.of(members, "older", is_talos=True), directory)
    for node in cluster.nodes.values():
        node.release = release
    return cluster


def make_plan(cluster: TalosExecution, method: RecoveryMethod = RecoveryMethod.RESTORE, **options) -> Plan:
    return cluster.assess(PlanOptions(method, allow_data_loss=True, no_bump=True, **options)).plan


def failed_checks(cluster: TalosExecution, plan: Plan) -> str:
    with pytest.raises(StepFailed) as raised:
        cluster.run(plan)
    return raised.value.context["checks"]


@pytest.mark.parametrize("spare", ["cp1", "cp2", "cp3"])
def test_rollback_wipes_only_the_node_without_volumes(spare: str, tmp_path: Path) -> None:
    cluster = make_cluster(HEALTHY, tmp_path)
    for name in cluster.nodes.keys() - {spare}:
        cluster.node(name).add_file(ROWS)

    outcome = cluster.run(make_plan(cluster))

    assert outcome.state is RecoveryState.FINISHED
    assert cluster.nodes_that_received("Reset") == {spare}
    assert not any("local volumes" in task for task in outcome.plan.afterwards)


@pytest.mark.parametrize(
    ("members", "method"),
    [
        (HEALTHY, RecoveryMethod.RESTORE),
        (("running", "running", "stopped"), RecoveryMethod.RESTORE),
        (("running", "wiped", "damaged database"), RecoveryMethod.REBUILD),
        (("running", "running", "damaged database"), RecoveryMethod.REPLACE),
    ],
)
def test_executor_changes_nothing_if_volumes_have_appeared_since_planning(members, method, tmp_path: Path) -> None:
    cluster = make_cluster(members, tmp_path)
    plan = make_plan(cluster, method)
    for node in cluster.nodes.values():
        node.add_file(ROWS)

    assert failed_checks(cluster, plan) == "talos.local_volumes"
    assert not cluster.nodes_that_received(*IRREVERSIBLE_CALLS)


@pytest.mark.parametrize("has_volume", [False, True])
def test_member_that_cannot_leave_is_wiped_only_if_it_has_no_volume(has_volume: bool, tmp_path: Path) -> None:
    cluster = make_cluster(HEALTHY, tmp_path)
    plan = make_plan(cluster)
    cluster.node("cp2").fail("EtcdLeaveCluster", MemberTimeout("timed out"))

    if has_volume:
        cluster.node("cp2").add_file(ROWS)
        assert failed_checks(cluster, plan) == "talos.local_volumes"
        assert not cluster.nodes_that_received("Reset")
    else:
        assert cluster.run(plan).state is RecoveryState.FINISHED
        assert cluster.nodes_that_received("Reset") == {"cp1", "cp2"}


@pytest.mark.parametrize(
    ("members", "method"),
    [
        (("running", "running", "damaged database"), RecoveryMethod.REPLACE),
        (("running", "wiped"), RecoveryMethod.REBUILD),
    ],
)
def test_stated_loss_includes_the_volumes(members, method, tmp_path: Path) -> None:
    cluster = make_cluster(members, tmp_path)
    assert "volumes" not in make_plan(cluster, method).chosen.loss.text
    for node in cluster.nodes.values():
        node.add_file(ROWS)

    assert "local volumes on 10.0.0." in make_plan(cluster, method).chosen.loss.text


def test_ignored_check_does_not_cover_volumes_that_the_plan_would_have_kept(tmp_path: Path) -> None:
    cluster = make_cluster(HEALTHY, tmp_path)
    for node in cluster.nodes.values():
        node.add_file(ROWS)
    plan = make_plan(cluster, ignored_checks=("talos.local_volumes",))
    cluster.node("cp2").fail("EtcdLeaveCluster", MemberTimeout("timed out"))

    assert failed_checks(cluster, plan) == "talos.local_volumes"
    assert not cluster.nodes_that_received("Reset")


def test_consent_to_deletions_by_kubernetes_does_not_cover_a_wipe(tmp_path: Path) -> None:
    cluster = make_cluster(HEALTHY, tmp_path)
    for node in cluster.nodes.values():
        node.add_file(ROWS)

    plan = make_plan(cluster, ignored_checks=("workloads.data",))

    assert failed_checks(cluster, plan) == "talos.local_volumes"
    assert not cluster.nodes_that_received(*IRREVERSIBLE_CALLS)


def test_rollback_spares_the_node_with_the_most_volumes(tmp_path: Path) -> None:
    cluster = make_cluster(HEALTHY, tmp_path)
    for node in cluster.nodes.values():
        node.add_file("/var/lib/longhorn/longhorn-disk.cfg")
    cluster.node("cp1").add_file(ROWS)

    cluster.run(make_plan(cluster, ignored_checks=("talos.local_volumes",)))

    assert cluster.node("cp1").wiped_labels == []


def test_bootstraps_a_node_without_volumes_because_a_failed_restore_needs_a_wipe(tmp_path: Path) -> None:
    cluster = make_cluster(("wiped",) * 3, tmp_path)
    for name in ("cp2", "cp3"):
        cluster.node(name).add_file(ROWS)

    cluster.run(make_plan(cluster))

    assert cluster.nodes_that_received("Bootstrap") == {"cp1"}


def test_no_member_leaves_during_an_upgrade_to_an_untested_release(tmp_path: Path) -> None:
    cluster = make_cluster(HEALTHY, tmp_path)
    cluster.node("cp1").release = "v1.99.0"

    assert not any(isinstance(step, TalosLeave) for step in make_plan(cluster).steps)


def test_node_whose_data_is_not_mounted_yet_does_not_count_as_wiped(tmp_path: Path) -> None:
    cluster = make_cluster(("wiped",), tmp_path)
    node = cluster.node("cp1")
    node.stop_etcd("Waiting", "Waiting for volumes")
    node.var_mount = talos.MountUsage("/system", 1, 1)

    assert cluster.assess().quorum is QuorumStatus.CANNOT_TELL


def test_plan_of_an_earlier_build_wipes_only_the_etcd_partition(tmp_path: Path) -> None:
    cluster = make_cluster(("damaged database",), tmp_path)
    node = cluster.node("cp1")
    node.publish(talos.VOLUME_STATUSES, "ETCD", {"type": "partition"})
    node.data_partition = "ETCD"
    node.add_file(ROWS)
    plan = make_plan(cluster)
    steps = [
        s.model_copy(update={"labels": ("EPHEMERAL", "ETCD")}) if isinstance(s, TalosWipe) else s for s in plan.steps
    ]

    cluster.run(plan.model_copy(update={"steps": tuple(steps)}))

    assert node.wiped_labels == ["ETCD"]


def test_untested_release_wipes_the_source_of_a_rebuild_last(tmp_path: Path) -> None:
    cluster = make_cluster(("running", "damaged database", "damaged database"), tmp_path, release="v2.0.0")
    plan = make_plan(cluster, RecoveryMethod.REBUILD)
    wipes = [step for step in plan.steps if isinstance(step, TalosWipe)]

    assert cluster.run(plan).state is RecoveryState.FINISHED
    assert len({step.phase for step in wipes}) == 3
    assert wipes[-1].node == "10.0.0.1"


def test_plan_from_before_an_upgrade_to_an_untested_release_erases_nothing(tmp_path: Path) -> None:
    cluster = make_cluster(HEALTHY, tmp_path)
    plan = make_plan(cluster)
    for node in cluster.nodes.values():
        node.release = "v1.99.0"

    assert failed_checks(cluster, plan) == "talos.untested_release"
    assert not cluster.nodes_that_received(*IRREVERSIBLE_CALLS)


def test_untested_release_replaces_a_member_without_consent(tmp_path: Path) -> None:
    cluster = make_cluster(("running", "running", "damaged database"), tmp_path, release="v1.99.0")

    assert cluster.run(make_plan(cluster, RecoveryMethod.REPLACE)).state is RecoveryState.FINISHED


@pytest.mark.parametrize(
    ("file", "volume", "reported"),
    [
        (ROWS, "/var/mnt/local-path/pvc-1", "/var/mnt/local-path/pvc-1"),
        (ROWS, "/var/mnt/local-path/pvc-2", "/var/mnt/local-path/pvc-1"),
        (ROWS, None, "/var/mnt/local-path"),
        ("/var/lib/longhorn/replicas/pvc-1/volume.img", None, "/var/lib/longhorn"),
        ("/opt/local-path-provisioner/pvc-1/rows", None, "/opt/local-path-provisioner"),
        ("/var/lib/kubelet/volumes/db/rows", "/var/lib/kubelet/volumes/db", "/var/lib/kubelet/volumes/db"),
        ("/var/lib/kubelet/pods/1/etc-hosts", "/var/lib/kubelet/volumes/db", None),
        ("/var/lib/etcd.snapshot", None, None),
        ("/var/lib/etcd-backups/1.db", None, "/var/lib/etcd-backups"),
        ("/var/mnt/own-disk/rows", "/var/mnt/own-disk", None),
        ("/var/mnt/bound/rows", None, "/var/mnt/bound"),
    ],
)
def test_finds_the_files_that_a_wipe_erases_for_good(file: str, volume: str | None, reported: str | None) -> None:
    node = FakeFleet.healthy(1).open("10.0.0.1")
    node.var_mount = talos.MountUsage("/var", 1, 1, "/dev/vda6")
    node.other_mounts = (
        talos.MountUsage("/var/mnt/own-disk", 1, 1, "/dev/vdb1"),
        talos.MountUsage("/var/mnt/bound", 1, 1, "/dev/vda6"),
    )
    node.add_file(file)

    paths = find_local_data(node, 1.0, volumes=[LocalVolume(volume, "claim")] if volume else [])

    assert paths == ((reported,) if reported else ())


def test_directory_that_cannot_be_listed_in_time_counts_as_a_volume() -> None:
    node = FakeFleet.healthy(1).open("10.0.0.1")
    node.add_file(ROWS)
    node.fail("List /var/mnt/local-path/pvc-1", MemberTimeout("timed out"))

    assert find_local_data(node, 1.0) == ("/var/mnt/local-path",)


def test_names_the_claim_on_this_node_if_all_nodes_use_the_same_path() -> None:
    volumes = [LocalVolume("/var/mnt/db", f"claim shop/db-{number}", (f"cp{number}",)) for number in (1, 2)]

    assert describe_owners("/var/mnt/db", volumes, host="cp2") == "claim shop/db-2"
    assert describe_owners("/var/mnt/db", volumes, host="cp3") == "claim shop/db-1 or claim shop/db-2"
