"""What a restore leaves to controllers, which work had ended, and in what order the rest goes out."""

from __future__ import annotations

from itertools import permutations
from typing import Any

import pytest

from builders.object_restore import CONFIGS, NAMESPACE, SECRET
from etcd_dr.domain.objects.finished_tasks import completion_evidence
from etcd_dr.domain.objects.plan import ObjectAction, PlannedObject, split_into_waves
from etcd_dr.domain.objects.rules import (
    reason_to_skip,
    sort_for_creation,
    stateful_set_pvc_names,
    third_party_finalizers,
)
from etcd_dr.domain.objects.stored import StoredObject
from fakes.objects import found, message, numbered, owned, owner

TOKEN = {"type": "kubernetes.io/service-account-token", "annotations": {"kubernetes.io/service-account.name": "web"}}


@pytest.mark.parametrize(
    ("each", "is_made_again"),
    [
        pytest.param(owned("Pod", "ReplicaSet"), True, id="a pod of a ReplicaSet"),
        pytest.param(owned("Job", "batch/v1beta1 CronJob"), True, id="a Job of a CronJob"),
        pytest.param(owned("PersistentVolumeClaim", "Pod"), True, id="the claim of a pod"),
        pytest.param(owned("ControllerRevision", "StatefulSet"), True, id="a revision of a StatefulSet"),
        pytest.param(owned("EndpointSlice", "Service"), True, id="a slice of a Service"),
        pytest.param(found("Pod", status={"phase": "Succeeded"}), True, id="a pod that is done"),
        pytest.param(
            found("Pod", annotations={"kubernetes.io/config.mirror": "x"}), True, id="the mirror of a static pod"
        ),
        pytest.param(found("ConfigMap/kube-root-ca.crt"), True, id="the cluster's authority"),
        pytest.param(found("Secret/web-token-abcde", **TOKEN), True, id="the token that an account got"),
        pytest.param(found("Endpoints/selects"), True, id="the endpoints of a Service with a selector"),
        *[pytest.param(found(kind), True, id=kind) for kind in ("Lease", "Node", "APIService")],
        pytest.param(found("Pod"), False, id="a bare pod"),
        pytest.param(owned("ReplicaSet", "Deployment"), False, id="the history of a rollout"),
        pytest.param(owned("PersistentVolumeClaim", "StatefulSet"), False, id="the claim of a StatefulSet"),
        pytest.param(owned("Secret", "Widget"), False, id="a password that an operator made up"),
        pytest.param(
            found("ConfigMap", ownerReferences=[owner("Job", controller=False)]),
            False,
            id="what is owned and not controlled",
        ),
        pytest.param(found("Secret/mine", **TOKEN), False, id="a token that somebody asked for"),
        pytest.param(found("EndpointSlice"), False, id="a slice written by hand"),
        pytest.param(found("Endpoints"), False, id="endpoints written by hand"),
        pytest.param(found("ServiceAccount/default"), False, id="the default account"),
    ],
)
def test_only_what_controllers_make_again_is_left_to_them(each: StoredObject, is_made_again: bool) -> None:
    assert bool(reason_to_skip(each, has_selector=lambda _, name: name == "selects")) is is_made_again


def test_claims_of_a_stateful_set_are_one_for_each_template_and_pod() -> None:
    data, log = ({"metadata": {"name": name}} for name in ("data", "log"))
    two = found("StatefulSet/db", spec={"volumeClaimTemplates": [data, log], "replicas": 2})
    later = found("StatefulSet/db", spec={"volumeClaimTemplates": [data], "replicas": 1, "ordinals": {"start": 5}})

    assert stateful_set_pvc_names(two) == ("data-db-0", "log-db-0", "data-db-1", "log-db-1")
    assert (stateful_set_pvc_names(later), stateful_set_pvc_names(found("StatefulSet"))) == (("data-db-5",), ())


def test_only_finalizers_of_others_hold_an_object() -> None:
    finalizers = ["kubernetes.io/pvc-protection", "example.com/backup", "foregroundDeletion"]

    assert third_party_finalizers(found("ConfigMap", finalizers=finalizers)) == ("example.com/backup",)


WIDGET, DEPLOYMENT = found("Widget", uid="u1"), found("Deployment", uid="u2")
DISK, OLD = owned("PersistentVolumeClaim", "Widget"), owned("ReplicaSet", "Deployment", "u2")
SET_DISK, STATEFUL = owned("PersistentVolumeClaim", "StatefulSet", "u3"), found("StatefulSet", uid="u3")


@pytest.mark.parametrize(
    "parts",
    [
        pytest.param([[NAMESPACE], [*CONFIGS, SECRET]], id="what needs nothing of each other goes together"),
        pytest.param(
            [[SECRET], [WIDGET], [owned("Secret/b", "Widget")]], id="an owner comes first, and holds up nothing else"
        ),
        pytest.param(
            [[DISK], [OLD], [DEPLOYMENT, WIDGET]], id="what is taken over comes before who would make it anew"
        ),
        pytest.param(
            [[found("ServiceAccount")], [SET_DISK], [STATEFUL], [found("ResourceQuota")]],
            id="accounts first, and the quota last",
        ),
        pytest.param(
            [[NAMESPACE], [found("ServiceAccount")], [SET_DISK], [OLD], [DEPLOYMENT, STATEFUL]],
            id="the namespace before all",
        ),
    ],
)
def test_objects_come_after_what_they_need_however_they_were_found(parts: list[list[StoredObject]]) -> None:
    for order in permutations(each for part in parts for each in part):
        plan = [PlannedObject(each, ObjectAction.CREATE) for each in sort_for_creation(order)]

        assert [[each.stored for each in wave] for wave in split_into_waves(plan)] == parts
        assert [each.stored for each in plan] == [each for part in parts for each in part]


def test_owners_in_a_circle_come_all_the_same() -> None:
    circle = owned("ConfigMap", "Secret", "u2", uid="u1"), owned("Secret", "ConfigMap", "u1", uid="u2")

    plan = split_into_waves(PlannedObject(each, ObjectAction.CREATE) for each in sort_for_creation(circle))

    assert sorted(each.stored.kind for wave in plan for each in wave) == ["ConfigMap", "Secret"]


AT = "2026-08-20T03:00:00Z"


def conditions(*said: str) -> dict[str, Any]:
    """Return a status with conditions, each as `TYPE STATUS [REASON]`."""
    return {"conditions": [dict(zip(("type", "status", "reason"), each.split(), strict=False)) for each in said]}


SPARK, REQUEST = "sparkoperator.k8s.io/v1beta2 SparkApplication", "cert-manager.io/v1 CertificateRequest"
SNAPSHOT, DATABASE = "snapshot.storage.k8s.io/v1 VolumeSnapshot", "example.com/v1 Database"
# The kind, its status as its controller writes it, and the field that says that its work is over.
FINISHED = [
    ("Job", {"completionTime": AT}, "status.completionTime"),
    ("Job", conditions("Failed True"), "condition Failed"),
    ("Job", conditions("Failed False"), ""),
    ("Job", {}, ""),
    ("tekton.dev/v1 PipelineRun", conditions("Succeeded True"), "condition Succeeded: True"),
    ("tekton.dev/v1 TaskRun", conditions("Succeeded False TaskRunTimeout"), "condition Succeeded: TaskRunTimeout"),
    ("tekton.dev/v1 PipelineRun", {**conditions("Succeeded Unknown Running"), "startTime": AT}, ""),
    ("argoproj.io/v1alpha1 Workflow", {"phase": "Error"}, "status.phase: Error"),
    ("argoproj.io/v1alpha1 Workflow", {"phase": "Running", "finishedAt": None}, ""),
    ("argoproj.io/v1alpha1 AnalysisRun", {"phase": "Successful"}, "status.phase: Successful"),
    ("argoproj.io/v1alpha1 Application", {"operationState": {"phase": "Succeeded", "finishedAt": AT}}, ""),
    ("argoproj.io/v1alpha1 Rollout", conditions("Completed True RolloutCompleted"), ""),
    (SPARK, {"applicationState": {"state": "COMPLETED"}}, "status.applicationState.state: COMPLETED"),
    (SPARK, {"applicationState": {"state": "SUBMISSION_FAILED"}}, "status.applicationState.state: SUBMISSION_FAILED"),
    (SPARK, {"applicationState": {"state": "RUNNING"}, "terminationTime": None}, ""),
    ("batch.volcano.sh/v1alpha1 Job", {"state": {"phase": "Completed"}}, "status.state.phase: Completed"),
    ("kubeflow.org/v1 TFJob", conditions("Running False", "Succeeded True"), "condition Succeeded: True"),
    (REQUEST, conditions("Ready True Issued"), "condition Ready: Issued"),
    (REQUEST, conditions("Ready False Denied"), "condition Ready: Denied"),
    (REQUEST, conditions("Ready False Pending"), ""),
    ("cert-manager.io/v1 Certificate", conditions("Ready True Ready"), ""),
    ("acme.cert-manager.io/v1 Order", {"state": "valid"}, "status.state: valid"),
    ("acme.cert-manager.io/v1 Order", {"state": "pending"}, ""),
    ("acme.cert-manager.io/v1 Challenge", {"state": "errored"}, "status.state: errored"),
    ("velero.io/v1 Restore", {"phase": "PartiallyFailed"}, "status.phase: PartiallyFailed"),
    ("velero.io/v1 DeleteBackupRequest", {"phase": "Processed"}, "status.phase: Processed"),
    ("velero.io/v1 BackupRepository", {"phase": "Ready"}, ""),
    ("kubevirt.io/v1 VirtualMachineInstanceMigration", {"phase": "Succeeded"}, "status.phase: Succeeded"),
    ("snapshot.kubevirt.io/v1beta1 VirtualMachineRestore", {"complete": True}, "status.complete"),
    ("psmdb.percona.com/v1 PerconaServerMongoDBRestore", {"state": "ready", "completed": AT}, "status.completed"),
    ("schemas.schemahero.io/v1alpha4 Migration", {"executedAt": 1, "phase": "EXECUTED"}, "status.phase: EXECUTED"),
    ("example.com/v1 Import", {"finishedAt": AT}, "status.finishedAt"),
    ("example.com/v1 SchemaMigration", {"phase": "Failed"}, "status.phase: Failed"),
    ("example.com/v1 SchemaChange", {"phase": "Failed", "startedAt": AT}, "status.phase: Failed"),
    ("jobset.x-k8s.io/v1alpha2 JobSet", conditions("Failed True"), "condition Failed: True"),
    (SNAPSHOT, {"readyToUse": True, "creationTime": AT}, "status.readyToUse"),
    (SNAPSHOT, {"readyToUse": False}, ""),
    ("ray.io/v1 RayJob", {"jobStatus": "FAILED"}, "status.jobStatus: FAILED"),
    ("litmuschaos.io/v1alpha1 ChaosEngine", {"engineStatus": "completed"}, "status.engineStatus: completed"),
    ("k6.io/v1alpha1 TestRun", {"stage": "finished"}, "status.stage: finished"),
    ("longhorn.io/v1beta2 SystemBackup", {"state": "Ready"}, "status.state: Ready"),
    ("volsync.backube/v1alpha1 ReplicationDestination", {"lastManualSync": "once"}, "status.lastManualSync"),
    ("ansible.com/v1 AWXRestore", {"restoreComplete": True, **conditions("Running True")}, "status.restoreComplete"),
    ("core.gardener.cloud/v1beta1 Shoot", {"lastOperation": {"state": "Succeeded"}}, ""),
    ("operators.coreos.com/v1alpha1 ClusterServiceVersion", {"phase": "Succeeded"}, ""),
    (DATABASE, {"phase": "Completed", **conditions("Available True")}, ""),
    (DATABASE, {"phase": "Ready", "completed": 3, "lastCompletionTime": AT}, ""),
    (DATABASE, {"phase": "Failed"}, ""),
    (DATABASE, conditions("Failed True"), ""),
    ("example.com/v1 License", {"state": "valid"}, ""),
    ("clickhouse.altinity.com/v1 ClickHouseInstallation", {"status": "Completed"}, ""),
    ("grafana.integreatly.org/v1beta1 Grafana", {"stage": "complete"}, ""),
    ("Widget", {}, ""),
    ("Widget", "Succeeded", ""),
    ("Widget", {"conditions": "Failed", "phase": ["Failed"], "state": {"phase": None}}, ""),
]


@pytest.mark.parametrize(("kind", "status", "said"), FINISHED)
def test_work_that_had_ended_is_told_from_what_lasts_or_still_runs(kind: str, status: Any, said: str) -> None:
    """Created again without its status it would run again: a migration twice. A false alarm would cost a word."""
    assert completion_evidence(found(kind, status=status)) == said


def test_snapshot_that_was_only_made_known_is_no_work() -> None:
    """Made again it leads to the same copy. One that was taken of a claim would have what its disk has now."""
    for source, said in (("volumeSnapshotContentName", ""), ("persistentVolumeClaimName", "status.readyToUse")):
        assert completion_evidence(found(SNAPSHOT, spec={"source": {source: "a"}}, status={"readyToUse": True})) == said


def test_build_of_openshift_is_known() -> None:
    """It would build again, and push. The third field of a User names its identities, and is no message."""
    assert (
        completion_evidence(numbered("build.openshift.io/v1 Build", _3=message(_1="Complete")))
        == "status.phase: Complete"
    )
    assert completion_evidence(numbered("user.openshift.io/v1 User", _3="github:17")) == ""
