"""A recovery restores missing control-plane files."""

from __future__ import annotations

from dataclasses import replace

import pytest

from builders.recovery import RecoveryHarness
from etcd_dr.adapters.control_plane_files import NodeControlPlaneFileSource
from etcd_dr.domain.kubeadm.certificates import KUBELET_KUBECONFIG
from etcd_dr.domain.recovery.candidate import MissingControlPlaneFiles
from etcd_dr.domain.recovery.plan import aside_suffix
from etcd_dr.domain.recovery.steps import LiftFence, ReplaceFiles, RestoreControlPlaneFiles, StartEtcd
from etcd_dr.errors import UsageError
from etcd_dr.workflows.control_plane_files import (
    ControlPlaneFileRequest,
    choose_replacement_files,
    find_missing_control_plane_files,
    read_control_plane_files,
)
from etcd_dr.workflows.recovery.planning.missing_files import find_missing_files

CA_KEY = "/etc/kubernetes/pki/ca.key"
SA_KEY = "/etc/kubernetes/pki/sa.key"
APISERVER_MANIFEST = "/etc/kubernetes/manifests/kube-apiserver.yaml"


def save_with_control_plane_files(recovery: RecoveryHarness) -> None:
    source = NodeControlPlaneFileSource(lambda: recovery.control_plane, paths=[CA_KEY, SA_KEY, APISERVER_MANIFEST])
    recovery.save_snapshot(control_plane_files=ControlPlaneFileRequest([source]))


def missing_files(recovery: RecoveryHarness, *, can_be_opened: bool = True) -> MissingControlPlaneFiles:
    missing = find_missing_control_plane_files(
        recovery.control_plane, recovery.snapshot.manifest.control_plane_files, deadline=1.0
    )
    return MissingControlPlaneFiles(missing, can_be_opened=can_be_opened)


@pytest.fixture
def recovery(recovery: RecoveryHarness) -> RecoveryHarness:
    """The snapshot contains three files of each node. cp1 has lost all three, and cp2 has lost the CA key."""
    for node in recovery.control_plane.nodes:
        node.files |= {path: f"{path} of {node.name}".encode() for path in (CA_KEY, SA_KEY, APISERVER_MANIFEST)}
    save_with_control_plane_files(recovery)
    recovery.control_plane.node("cp1").files.clear()
    del recovery.control_plane.node("cp2").files[CA_KEY]
    return recovery


def test_missing_files_are_restored_before_etcd_starts(recovery: RecoveryHarness) -> None:
    """Each node gets its own files. A file that was created after planning is not overwritten."""
    plan = recovery.restore_plan(missing_files(recovery))

    steps = {step.node: step.paths for step in plan.steps if isinstance(step, RestoreControlPlaneFiles)}
    assert steps == {"cp1": (CA_KEY, SA_KEY), "cp2": (CA_KEY,)}
    last_restore_phase = max(step.phase for step in plan.steps if isinstance(step, RestoreControlPlaneFiles))
    assert last_restore_phase < min(step.phase for step in plan.steps if isinstance(step, StartEtcd))

    recovery.control_plane.node("cp1").files[CA_KEY] = b"newer"
    recovery.run(plan)

    assert recovery.is_recovered()
    assert recovery.control_plane.node("cp1").files == {CA_KEY: b"newer", SA_KEY: f"{SA_KEY} of cp1".encode()}
    assert recovery.control_plane.node("cp2").files[CA_KEY] == f"{CA_KEY} of cp2".encode()


@pytest.mark.parametrize("path", ["/etc/default/kubelet", "/etc/systemd/system/etcd.service.d/force-new-cluster.conf"])
def test_removed_service_settings_do_not_return(recovery: RecoveryHarness, path: str) -> None:
    files = recovery.control_plane.node("cp3").files
    files[path] = b"removed after the snapshot"
    recovery.save_snapshot(
        control_plane_files=ControlPlaneFileRequest(
            [NodeControlPlaneFileSource(lambda: recovery.control_plane, paths=[path])]
        )
    )
    del files[path]

    assert not missing_files(recovery).restorable_paths("cp3")


def test_static_pod_manifests_must_be_restored_manually(recovery: RecoveryHarness) -> None:
    """The kubelet would start the API server too early.

    A plan that replaces no files omits the related fields, so its digest is the same as in earlier releases.
    """
    plan = recovery.restore_plan(missing_files(recovery))

    assert not any(
        APISERVER_MANIFEST in step.paths for step in plan.steps if isinstance(step, RestoreControlPlaneFiles)
    )
    assert any("cp1" in advice and APISERVER_MANIFEST in advice for advice in plan.afterwards)
    assert not any("cp3" in advice and "missing" in advice for advice in plan.afterwards)
    assert plan.surroundings == ()
    assert not [word for word in ("replace", "surroundings") if word in plan.model_dump_json()]


def test_plan_skips_files_that_exist_or_cannot_be_decrypted(recovery: RecoveryHarness) -> None:
    """Without the key, the plan lists the missing files instead of failing during the run."""
    plan_without_key = recovery.restore_plan(missing_files(recovery, can_be_opened=False))
    for node in recovery.control_plane.nodes:
        node.files |= dict.fromkeys((CA_KEY, SA_KEY, APISERVER_MANIFEST), b"there")
    plan_without_loss = recovery.restore_plan(missing_files(recovery))

    assert not any(
        isinstance(step, RestoreControlPlaneFiles) for step in (*plan_without_key.steps, *plan_without_loss.steps)
    )
    assert any(CA_KEY in advice and SA_KEY in advice for advice in plan_without_key.afterwards)


def test_files_come_from_the_newest_snapshot_that_has_them(recovery: RecoveryHarness) -> None:
    """A later snapshot, such as the safety snapshot of a member replacement, lacks the lost files."""
    plan = recovery.rebuild_plan(missing_files(recovery))
    save_with_control_plane_files(recovery)

    recovery.run(plan)

    assert recovery.control_plane.node("cp1").files[SA_KEY] == f"{SA_KEY} of cp1".encode()
    assert recovery.control_plane.node("cp2").files[CA_KEY] == f"{CA_KEY} of cp2".encode()


def request_replacement(recovery: RecoveryHarness, *requested: str) -> MissingControlPlaneFiles:
    """Return the planner's input for `--restore-file` with the requested paths."""
    facts = recovery.snapshot.manifest.control_plane_files
    assert facts is not None
    files = read_control_plane_files(recovery.archive, recovery.snapshot.id, facts, decoder=recovery.decoder)
    chosen = choose_replacement_files(recovery.control_plane, files, requested, deadline=1.0)
    return replace(missing_files(recovery), replaced=chosen, snapshot_id=str(recovery.snapshot.id))


@pytest.mark.parametrize("requested", [SA_KEY, "/etc/kubernetes/pki"])
def test_requested_file_is_replaced_and_abort_reverts_it(recovery: RecoveryHarness, requested: str) -> None:
    """The file is replaced before the API server starts. The abort keeps the files that had been missing."""
    files = recovery.control_plane.node("cp3").files
    files[SA_KEY] = b"key of the reinstalled node"
    recovery.plan = plan = recovery.restore_plan(request_replacement(recovery, requested))

    [step] = [step for step in plan.steps if isinstance(step, ReplaceFiles)]
    assert step.node == "cp3"
    assert step.files == {SA_KEY: f"cp3{SA_KEY}"}
    assert step.phase < min(other.phase for other in plan.steps if isinstance(other, StartEtcd | LiftFence))

    recovery.run_until_node_fails("start_etcd", node="cp3")
    assert files[SA_KEY] == f"{SA_KEY} of cp3".encode()
    assert files[f"{SA_KEY}.{aside_suffix(plan.recovery_id)}"] == b"key of the reinstalled node"

    assert "Control-plane files that the recovery restored remain on the nodes." in recovery.abort().warnings
    assert files[SA_KEY] == b"key of the reinstalled node"
    assert recovery.control_plane.node("cp2").files[CA_KEY] == f"{CA_KEY} of cp2".encode()


def test_rejects_replacing_an_unknown_file_or_a_static_pod_manifest(recovery: RecoveryHarness) -> None:
    """The kubelet would start the pod as soon as its manifest is restored."""
    for path in ("/etc/kubernetes/pki/none.key", APISERVER_MANIFEST):
        with pytest.raises(UsageError):
            request_replacement(recovery, path)


def test_replacing_the_kubelet_kubeconfig_adds_a_manual_step_before_etcd_starts(recovery: RecoveryHarness) -> None:
    """Snapshots do not contain the kubelet's certificate. No pod runs until it is reissued by the restored CA."""
    login = {KUBELET_KUBECONFIG: f"cp3{KUBELET_KUBECONFIG}"}
    lost = replace(missing_files(recovery), replaced={"cp3": login}, snapshot_id=str(recovery.snapshot.id))

    kinds = [step.kind for step in recovery.restore_plan(lost).steps if step.node == "cp3"]

    assert kinds.index("replace-files") < kinds.index("by-hand") < kinds.index("start-etcd")


CRON_JOB = "/etc/cron.d/job"


def save_with_cron_job(recovery: RecoveryHarness) -> dict[str, bytes]:
    """Save an unsigned snapshot with a cron job and the CA key of cp3, which then loses both. Return its files."""
    files = recovery.control_plane.node("cp3").files
    files[CRON_JOB] = b"* * * * * root reboot"
    source = NodeControlPlaneFileSource(lambda: recovery.control_plane, paths=[CA_KEY, CRON_JOB])
    recovery.save_snapshot(control_plane_files=ControlPlaneFileRequest([source]))
    del files[CRON_JOB], files[CA_KEY]
    return files


@pytest.mark.parametrize("chosen", [(), ("all",), ("/etc",), (CRON_JOB,)])
def test_plan_omits_and_names_an_unrelated_file_unless_its_path_is_specified(
    recovery: RecoveryHarness, chosen: tuple[str, ...]
) -> None:
    save_with_cron_job(recovery)
    warnings: list[str] = []

    lost = find_missing_files(
        recovery.snapshot,
        nodes=recovery.control_plane,
        archive=recovery.archive,
        tools=recovery.ports,
        restore_files=chosen,
        warn=warnings.append,
    )

    is_chosen = CRON_JOB in chosen
    assert lost.restorable_paths("cp3") == ((CRON_JOB, CA_KEY) if is_chosen else (CA_KEY,))
    assert any(f"--restore-file {CRON_JOB}" in warning for warning in warnings) is not is_chosen
    assert any(CRON_JOB in task for task in recovery.restore_plan(lost).afterwards) is not is_chosen


@pytest.mark.parametrize("is_replaced", [False, True], ids=["missing", "replaced"])
def test_steps_do_not_write_an_unrelated_file_that_a_stored_plan_lists(
    recovery: RecoveryHarness, is_replaced: bool
) -> None:
    files = save_with_cron_job(recovery)
    lost = MissingControlPlaneFiles(
        {"cp3": (CA_KEY,) if is_replaced else (CRON_JOB, CA_KEY)},
        can_be_opened=True,
        replaced={"cp3": {CRON_JOB: f"cp3{CRON_JOB}"}} if is_replaced else {},
        snapshot_id=str(recovery.snapshot.id),
    )

    recovery.run(recovery.restore_plan(lost).replace(chosen_files=(CRON_JOB,)))

    assert recovery.is_recovered()
    assert CA_KEY in files
    assert CRON_JOB not in files
