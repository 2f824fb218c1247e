"""The rules that predict and prevent harm to workloads.

Each test runs on JSON, and on protobuf that a real API server encodes. That server also decodes the edited objects.
"""

from __future__ import annotations

import json
import urllib.request
from datetime import UTC, datetime

import pytest

from builders.workloads import (
    CLAIM_VOLUME,
    DELETING,
    SYSTEM_NAMESPACES,
    claim,
    compressed,
    cron_job,
    definition,
    is_custom,
    key_of,
    make,
    node,
    pod,
    pod_spec,
    volume,
    workload,
)
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.nodes.node_objects import CONTROL_PLANE_LABEL, MachineName
from etcd_dr.domain.objects.stored import read_object
from etcd_dr.domain.talos.local_data import LocalVolume, parse_local_volume
from etcd_dr.domain.workloads.analysis import AnalysisOptions, RecordSelector, analyze
from etcd_dr.domain.workloads.impact import EffectCode
from etcd_dr.domain.workloads.states import ComparedRecords
from etcd_dr.domain.workloads.summary import follow_up_tasks, summary_lines
from fakes.loopback import client_tls

NOW = datetime(2026, 8, 20, 4, 30, tzinfo=UTC)
TODAY = "2026-08-20T04:00:00Z"
TODAYS_JOB = f"billing-{int(datetime.fromisoformat(TODAY).timestamp()) // 60}"
COMPLETE = {"conditions": [{"type": "Complete", "status": "True"}]}
FINALIZERS = {"finalizers": ["example.com/cleanup"]}
ROLE = {"labels": {CONTROL_PLANE_LABEL: ""}, "taints": [CONTROL_PLANE_LABEL]}
FAILED = {"conditions": [{"type": "Failed", "status": "True"}]}
UNREACHABLE = ["node.kubernetes.io/unreachable"]
STATEFUL_SET = workload("StatefulSet")
DATABASES = definition("Database", "v1")


class Restore:
    """Compares two lists of objects. `effects` has entries such as "volume.deleted disk prevented"."""

    def __init__(self, server):
        self._server = server
        self._encoded = {}
        self.transform = bytes

    def __call__(self, before, after=None, *, is_current=True, encrypted=(), diverged_before=None, **options):
        old, new = (self._records(documents or (), encrypted) for documents in (before, after))
        changed = {key for key in old | new if after is not None and old.get(key) != new.get(key)}
        selector = RecordSelector()
        restored = {key: v for key, v in old.items() if selector(key, memoryview(v.to_record())) or key in changed}
        newer = {key: new[key] for key in changed & new.keys()}

        def find_restored(name):
            return {key: version for key, version in old.items() if key.endswith(f"/{name}".encode())}

        records = ComparedRecords(restored, newer, changed, is_current, diverged_before, find_restored)
        records = records.without_newer_state() if after is None else records
        analysis = analyze(records, selector, AnalysisOptions(now=NOW, lists_workloads=True, **options))
        self.impact, self.writes = analysis.impact, analysis.writes
        [self.cluster] = analysis.expected.clusters
        return [
            f"{group.code} {affected.name}{' prevented' * group.is_prevented}"
            for group in self.impact.effects
            for affected in group.objects
        ]

    def edited(self, document):
        value = self.writes[key_of(document)]
        return value and json.loads(self._convert(document, value, "application/json"))

    def _records(self, documents, encrypted):
        records = {}
        for document in (*SYSTEM_NAMESPACES, *documents):
            text = json.dumps(document).encode()
            if text not in self._encoded:
                self._encoded[text] = self._convert(document, text, "application/vnd.kubernetes.protobuf")
            value = b"k8s:enc:kms:v2:vault:\0" + text[::-1] if document["kind"] in encrypted else self._encoded[text]
            records[key_of(document)] = KeyVersion(key_of(document), 2, self.transform(value), 2, 1)
        return records

    def _convert(self, document, value, media_type):
        is_json = is_custom(document) or document["kind"] == "CustomResourceDefinition"
        if self._server is None or is_json or document in SYSTEM_NAMESPACES:
            return value
        with self._server.etcd.gateway() as gateway:
            gateway.put(key_of(document), value)
        metadata, version = document["metadata"], document["apiVersion"]
        scope = f"/namespaces/{metadata['namespace']}" if "namespace" in metadata else ""
        path = (
            f"/{'api' if version == 'v1' else 'apis'}/{version}{scope}/{document['kind'].lower()}s/{metadata['name']}"
        )
        request = urllib.request.Request(self._server.url + path, headers={"Accept": media_type})
        with urllib.request.urlopen(request, timeout=60, context=client_tls(self._server.admin_tls)) as response:
            assert response.headers["Content-Type"] == media_type
            return response.read()


@pytest.fixture(params=["json", pytest.param("protobuf", marks=pytest.mark.suite("integration"))])
def restore(request):
    return Restore(request.getfixturevalue("kube_apiserver") if request.param == "protobuf" else None)


def test_ordinary_activity_has_no_effect_and_no_line(restore):
    constant = [volume(), claim(), cron_job(), make("Job", "done", status=COMPLETE), make("Job", "running")]
    owner = make("ReplicaSet", "web-1")
    before = [node("w1"), pod("web-a", owner=owner), make("ConfigMap", "lock"), workload("Deployment")]
    after = [
        node("w1", address="192.0.2.2"),
        pod("web-b", owner=owner),
        workload("Deployment") | {"status": {"replicas": 1}},
    ]

    assert restore(constant + before, constant + after) == []
    assert restore.writes == {}
    assert summary_lines(restore.impact) == []
    assert restore.impact.other_changes == {"configmaps": 1, "deployments": 1}


@pytest.mark.parametrize("kind", ["hostPath", "local"])
def test_reads_the_path_claim_and_node_of_a_local_volume(restore, kind):
    term = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["cp1"]}]}
    spec = {
        kind: {"path": "/var/mnt/db/"},
        "claimRef": {"namespace": "shop", "name": "data"},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
    }
    document = make("PersistentVolume", "disk", spec=spec)
    record = restore._records([document], ())[key_of(document)]

    parsed = parse_local_volume(read_object(record.key, record.value))

    assert parsed == LocalVolume("/var/mnt/db", "claim shop/data", ("cp1",))


# Volumes and deletions

DELETES_CLAIMS = workload(
    "StatefulSet",
    volumeClaimTemplates=[{"metadata": {"name": "data"}}],
    persistentVolumeClaimRetentionPolicy={"whenScaled": "Delete"},
    ordinals={"start": 2},
)


@pytest.mark.parametrize(
    "objects",
    [
        pytest.param([volume(), claim(), make("Namespace", "shop", **DELETING)], id="namespace"),
        pytest.param([volume(), claim(**DELETING)], id="claim"),
        pytest.param([volume(**DELETING), claim()], id="volume"),
        pytest.param([volume("Recycle")], id="released"),
        pytest.param([volume(), claim(uid="other")], id="replaced claim"),
        pytest.param([volume(), claim(owner=pod("db")), pod("db", **DELETING)], id="terminating owner"),
        pytest.param([volume(), claim(owner=STATEFUL_SET)], id="deleted owner"),
        pytest.param([volume(), claim(owner=make("Database", "gone")), DATABASES], id="deleted custom owner"),
        pytest.param(
            [
                volume(),
                claim(owner=STATEFUL_SET),
                make("StatefulSet", "db", owner=make("ConfigMap", "between")),
                make("ConfigMap", "between", owner=make("Database", "orders")),
                make("Database", "orders", **FINALIZERS, **DELETING),
            ],
            id="terminating owner of an owner",
        ),
        pytest.param([volume(claim="data-db-3"), claim("data-db-3"), DELETES_CLAIMS], id="scale-down"),
    ],
)
def test_pending_deletion_cannot_delete_a_volume_even_without_a_newer_state(restore, objects):
    assert restore(objects)[0] == "volume.deleted disk prevented"
    spec = restore.edited(volume())["spec"]
    assert (spec["persistentVolumeReclaimPolicy"], spec["hostPath"]["path"]) == ("Retain", "/disk")
    assert restore.impact.destroyed == []


@pytest.mark.parametrize(
    "objects",
    [
        [volume("Retain")],
        [volume(claim=None)],
        [volume(claim="data-db-2"), claim("data-db-2", owner=DELETES_CLAIMS), DELETES_CLAIMS],
        [volume(), claim(owner=make("Database", "in-an-aggregated-api"))],
        [volume(), claim(owner=make("Database", "a")), make("Database", "a", owner=make("Database", "a")), DATABASES],
        [volume(), claim(owner=pod("db")), pod("db", finalizers=["orphan"], **DELETING)],
    ],
)
def test_volume_that_is_not_endangered_keeps_its_policy(restore, objects):
    assert restore(objects) == []
    assert restore.writes == {}


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ([volume(), claim()], [volume("Retain"), claim()]),
        ([volume(), claim()], [volume(claim="other"), claim()]),
        ([volume(), claim(owner=make("Database", "gone"))], [volume(), claim()]),
    ],
)
def test_volume_that_was_protected_or_bound_later_is_retained(restore, before, after):
    assert restore(before, after)[0] == "volume.unprotected disk prevented"
    assert restore.edited(volume())["spec"]["persistentVolumeReclaimPolicy"] == "Retain"


@pytest.mark.parametrize("policy", ["Delete", "Retain"])
def test_static_volume_that_was_claimed_later_is_reserved_for_that_claim(restore, policy):
    assert restore([volume(policy, claim=None)], [volume(policy), claim()])[0] == "volume.reused disk prevented"
    spec = restore.edited(volume())["spec"]
    assert spec["claimRef"] == {"namespace": "shop", "name": "data"}
    assert spec["persistentVolumeReclaimPolicy"] == "Retain"


def test_edit_of_a_volume_identifies_its_disk(restore):
    spec = {"persistentVolumeReclaimPolicy": "Delete", "csi": {"driver": "disks", "volumeHandle": "vol-17"}}

    restore([make("PersistentVolume", "disk", spec=spec, **DELETING)])

    assert restore.impact.edits[0].detail.endswith("vol-17")


def test_disk_that_has_moved_is_named_with_its_machine(restore):
    old, new = (
        make("VolumeAttachment", name, spec={"nodeName": name, "source": {"persistentVolumeName": "disk"}})
        for name in ("w1", "w2")
    )

    assert restore([volume(), claim(), old], [volume(), claim(), new]) == ["volume.attached disk"]
    assert "attached to w2" in summary_lines(restore.impact)[0]


def test_compressed_objects_are_read(restore):
    restore.transform = compressed

    assert restore([volume(), claim(owner=pod("db")), pod("db", **DELETING)]) == ["volume.deleted disk prevented"]
    assert restore.edited(volume())["spec"]["persistentVolumeReclaimPolicy"] == "Retain"


@pytest.mark.parametrize(
    ("after", "names"),
    [
        pytest.param([volume("Retain"), claim()], ["disk"], id="volume"),
        pytest.param([volume(), claim(labels={"rescued": "yes"})], ["data"], id="claim"),
        pytest.param([volume(), claim(), volume(name="newer")], [], id="unchanged"),
    ],
)
def test_unreadable_volume_is_endangered_if_it_has_changed(restore, after, names):
    restore([volume(), claim()], after, encrypted=["PersistentVolume", "PersistentVolumeClaim"])

    assert [affected.name for affected in restore.impact.destroyed] == names


def test_objects_in_an_unknown_encoding_are_not_edited_and_a_rescued_volume_needs_consent(restore):
    restore.transform = lambda value: b"k8s:future:" + value[::-1]

    effects = restore([volume(), claim(), node("cp1")], [volume("Retain"), claim(), node("cp1"), node("worker")])

    assert "object.unreadable worker" in effects
    assert [affected.name for affected in restore.impact.destroyed] == ["disk"]
    assert restore.writes == {}


def test_created_and_deleted_volumes_are_named_but_not_copied(restore):
    assert restore([], [volume(), claim()]) == ["volume.forgotten disk", "volume.forgotten data"]
    assert restore.writes == {}
    assert restore([volume(), claim()], []) == ["volume.returns disk"]


@pytest.mark.parametrize("options", [{"is_exact": True}, {"encrypted": ["PersistentVolume"]}])
def test_volume_that_cannot_be_edited_counts_as_destroyed(restore, options):
    restore([volume(), claim(**DELETING)], **options)

    assert [affected.name for affected in restore.impact.destroyed] == ["disk"]
    assert restore.writes == {}


def test_encrypted_secret_that_owns_an_object_is_not_taken_for_deleted(restore):
    secret = make("Secret", "password")

    assert restore([volume(), claim(owner=secret), secret], encrypted=["Secret"]) == []


def test_custom_resource_counts_as_destroyed_only_if_it_is_in_use_again(restore):
    before = [make("Database", "orders", **FINALIZERS, **DELETING)]

    assert restore(before, []) == ["deletion.resumes orders"]
    assert restore(before, [make("Database", "orders", uid="new")]) == ["resource.deleted orders"]
    assert restore.impact.destroyed


# Jobs


def test_finished_job_and_its_pods_stay_finished(restore):
    job = make("Job", "migrate")
    after = [make("Job", "migrate", status=COMPLETE), pod("a", owner=job, phase="Succeeded")]

    assert restore([job, pod("a", owner=job), pod("b", owner=job)], after) == ["work.repeats migrate prevented"]
    assert restore.edited(job)["status"]["conditions"][0]["type"] == "Complete"
    assert restore.edited(pod("a"))["status"]["phase"] == "Succeeded"
    assert restore.edited(pod("b")) is None


@pytest.mark.parametrize(
    "after",
    [
        None,
        [],
        [make("Job", "migrate", status={"succeeded": 1})],
        [make("Job", "migrate", status=FAILED)],
        [make("Job", "migrate", status=COMPLETE, uid="created-again")],
    ],
)
def test_job_that_is_not_known_to_have_succeeded_is_only_named(restore, after):
    assert restore([make("Job", "migrate")], after) == ["work.may_repeat migrate"]
    assert restore.writes == {}


def test_finished_pod_without_a_job_stays_finished(restore):
    spec = {"restartPolicy": "Never"}

    assert restore([pod("a", spec=spec)], [pod("a", spec=spec, phase="Succeeded")]) == ["work.repeats a prevented"]
    assert restore.edited(pod("a"))["status"]["phase"] == "Succeeded"


SUCCESS = {"lastScheduleTime": TODAY, "lastSuccessfulTime": TODAY}


def job_spec(image="app:1", **spec):
    return {"template": {"spec": pod_spec(image, **spec)}}


def test_cron_job_keeps_its_last_run_but_not_its_newer_settings(restore):
    effects = restore([cron_job()], [cron_job(status=SUCCESS, startingDeadlineSeconds=60)], is_current=False)

    assert effects == ["work.repeats billing prevented"]
    assert restore.edited(cron_job())["status"] == SUCCESS
    assert "startingDeadlineSeconds" not in restore.edited(cron_job())["spec"]


def test_run_is_skipped_although_its_cron_job_got_a_new_image_afterward(restore):
    old, new = (cron_job(jobTemplate={"spec": job_spec(image)}) for image in ("app:1", "app:2"))
    job = make("Job", TODAYS_JOB, spec=job_spec("app:1"), status=COMPLETE)

    effects = restore([old], [new | {"status": SUCCESS}, job])

    assert effects == ["work.repeats billing prevented", "image.reverted billing"]


@pytest.mark.parametrize(
    "after",
    [
        pytest.param([cron_job(status={"lastScheduleTime": TODAY, "active": [{"name": TODAYS_JOB}]})], id="active"),
        pytest.param([cron_job(status=SUCCESS), make("Job", TODAYS_JOB, status=FAILED)], id="failed"),
        pytest.param([cron_job(status={"lastScheduleTime": TODAY})], id="deleted"),
        pytest.param([cron_job("@hourly", status=SUCCESS)], id="other schedule"),
        pytest.param([cron_job(status=SUCCESS, jobTemplate={"spec": job_spec("bad")})], id="other command"),
        pytest.param([make("CronJob", "billing", spec=cron_job()["spec"], status=SUCCESS, uid="new")], id="other UID"),
    ],
)
def test_run_that_may_have_been_the_mistake_starts_again(restore, after):
    assert restore([cron_job()], after) == ["work.may_repeat billing"]
    assert restore.writes == {}


@pytest.mark.parametrize(("scheduled_at", "is_known"), [(TODAY, True), ("2026-08-20T04:20:00Z", False)])
def test_deleted_job_is_skipped_only_if_no_later_run_explains_the_success(restore, scheduled_at, is_known):
    job = make("Job", TODAYS_JOB, owner=cron_job())
    active = cron_job(status={"lastScheduleTime": TODAY, "active": [{"name": TODAYS_JOB}]})
    newer = cron_job(status={"lastScheduleTime": scheduled_at, "lastSuccessfulTime": "2026-08-20T04:25:00Z"})

    restore([active, job], [newer])

    assert (key_of(job) in restore.writes) is is_known


def test_claim_that_a_skipped_run_has_filled_is_named_if_it_loses_its_volume(restore):
    job = make("Job", "import", spec=job_spec(volumes=[CLAIM_VOLUME]))

    restore([job, make("PersistentVolumeClaim", "data")], [job | {"status": COMPLETE}, claim(), volume()])

    assert restore.impact.unprevented(EffectCode.RESULT_REVERTED)[0].detail == "persistentvolumeclaims/data"


@pytest.mark.parametrize(
    ("account", "named"),
    [
        ({}, "secrets/token"),
        ({"serviceAccountName": "renewer"}, "secrets/token, configmaps/copy in other"),
        ({"automountServiceAccountToken": False}, None),
    ],
)
def test_objects_that_a_skipped_run_may_have_written_are_named(restore, account, named):
    job = make("Job", "renew", spec=job_spec(**account))
    results = [make("Secret", "token"), make("ConfigMap", "copy", namespace="other")]

    restore([job], [job | {"status": COMPLETE}, *results], encrypted=["Secret"])

    reverted = restore.impact.unprevented(EffectCode.RESULT_REVERTED)
    assert [affected.detail for affected in reverted] == ([named] if named else [])


@pytest.mark.parametrize(
    ("restored", "is_due"),
    [
        (cron_job(), True),
        (cron_job("@daily"), True),
        (cron_job("@every 1h"), True),
        (cron_job("@yearly"), False),
        (cron_job(suspend=True), False),
        (cron_job(startingDeadlineSeconds=60), False),
        (cron_job(status={"lastScheduleTime": TODAY}), False),
        (cron_job("15 6 * * ?", status={"lastScheduleTime": TODAY}), False),
        (cron_job("15 6 * * *", timeZone="Europe/Berlin", status={"lastScheduleTime": TODAY}), True),
        (cron_job("CRON_TZ=Europe/Berlin 15 7 * * *", status={"lastScheduleTime": TODAY}), False),
    ],
)
def test_due_cron_job_is_named_without_a_newer_state(restore, restored, is_due):
    assert restore([restored]) == ["work.may_repeat billing"] * is_due


# Nodes and pods


def test_newer_node_is_kept_and_takes_precedence_over_a_removed_node(restore):
    machines = definition("Machine", "v1")
    machine = make("Machine", "m2", **FINALIZERS)
    newer = node("w2", labels={"pool": "new"}, taints=["gpu"], owner=machine)
    csi_node = make("CSINode", "w2")

    effects = restore([machines, node("w1"), node("w3", "10.1.3.0/24")], [machines, newer, machine, csi_node])

    assert effects == ["node.forgotten w2 prevented", "node.returns w1", "node.returns w3"]
    assert restore.edited(newer)["spec"] == newer["spec"]
    assert restore.edited(newer)["metadata"].keys() >= {"labels", "ownerReferences"}
    assert restore.edited(machine) == machine
    assert restore.edited(csi_node)
    removed = restore.edited(node("w1"))
    assert not removed["spec"].get("podCIDRs")
    assert removed["status"]["conditions"][0]["status"] == "True"
    assert key_of(node("w3")) not in restore.writes
    assert "csinodes (1), machines.example.com (1), nodes (2)" in "\n".join(summary_lines(restore.impact))


@pytest.mark.parametrize("definitions", [[], [definition("Machine", "v1beta1")]], ids=["no definition", "no version"])
def test_owner_that_the_restored_cluster_cannot_read_is_not_kept(restore, definitions):
    machine = make("Machine", "m2")

    restore(definitions, [definition("Machine", "v1beta1", "v1"), machine, node("w2", owner=machine)])

    assert list(restore.writes) == [key_of(node("w2"))]
    assert "ownerReferences" not in restore.edited(node("w2"))["metadata"]


def test_newer_settings_that_own_the_owner_of_a_node_are_undone(restore):
    machines, pool = definition("Machine", "v1"), make("Machine", "pool")
    machine = make("Machine", "m2", owner=pool)

    restore([machines], [machines, pool, machine, node("w2", owner=machine)])

    assert key_of(pool) not in restore.writes
    assert "ownerReferences" not in restore.edited(machine)["metadata"]


@pytest.mark.parametrize(
    "old", [node("w1", "10.1.9.0/24", uid="old"), make("Node", "w1")], ids=["replaced", "no range"]
)
def test_kept_pod_range_does_not_bring_a_newer_taint_or_cordon_along(restore, old):
    newer = node("w1", taints=["mistake"])
    newer["spec"]["unschedulable"] = True

    restore([old], [newer])

    assert restore.edited(newer)["spec"] == {"podCIDR": "10.1.0.0/24", "podCIDRs": ["10.1.0.0/24"]}


def test_new_node_is_kept_without_its_cordon_and_its_taints_are_named(restore):
    newer = node("w1", taints=["gpu"])
    newer["spec"]["unschedulable"] = True

    restore([], [newer])

    assert "unschedulable" not in restore.edited(newer)["spec"]
    assert "tainted gpu" in summary_lines(restore.impact)[0]


def test_node_of_a_restored_cluster_does_not_take_the_pod_range_of_a_node_that_it_does_not_know(restore):
    joined = node("w3", creationTimestamp="2026-08-20T04:10:00Z")

    assert restore([node("w2")], [joined], diverged_before=datetime.fromisoformat(TODAY)) == ["node.forgotten w3"]
    assert restore.writes == {}


def test_older_contents_of_a_restored_cluster_do_not_count_as_newer(restore):
    joined = node("w3", "10.1.3.0/24", creationTimestamp="2026-08-20T04:10:00Z")

    effects = restore([node("w2")], [node("w1"), joined], diverged_before=datetime.fromisoformat(TODAY))

    assert effects == ["node.forgotten w3 prevented"]
    assert list(restore.writes) == [key_of(joined)]


def test_consent_deletes_only_nodes_that_are_still_removed(restore):
    restore([node("w1"), node("w2")], [node("w2")], deleted_nodes=["w1", "w2"])

    assert restore.writes == {key_of(node("w1")): None}


def test_undoing_the_removal_of_a_node_brings_its_pods_back(restore):
    owner = make("ReplicaSet", "web-1")

    restore([node("w1"), pod("web-a", owner=owner)], [pod("web-b", "", owner=owner, phase="Pending")])

    assert restore.writes == {}


@pytest.mark.parametrize(
    ("before", "after"),
    [
        pytest.param([], [node("cp2", **ROLE)], id="joined"),
        pytest.param([node("cp2")], [node("cp2", **ROLE)], id="marked after the snapshot"),
        pytest.param([node("cp2", **ROLE)], [node("cp2", uid="new")], id="registered again"),
        pytest.param([node("cp1", **ROLE)], None, id="no newer state"),
    ],
)
def test_control_plane_node_ends_with_its_role_and_taint(restore, before, after):
    machines = [MachineName(name=f"cp{number}", addresses=(f"192.0.2.{number}",)) for number in (1, 2)]

    restore(before, after, control_plane=machines)

    edited = restore.edited(node("cp2"))
    assert edited["metadata"]["labels"] == ROLE["labels"]
    assert edited["spec"]["taints"] == [{"key": CONTROL_PLANE_LABEL, "effect": "NoSchedule"}]


def test_no_node_is_created_for_a_machine_whose_node_has_another_name(restore):
    machines = [MachineName(name="cp1", addresses=()), MachineName(name="etcd2", addresses=("192.0.2.2",))]

    assert restore([node("cp1", **ROLE), node("cp2", address="192.0.2.2")], control_plane=machines) == []


def test_node_is_not_created_if_a_cloud_controller_must_initialize_it(restore):
    model = node("cp1", **ROLE)
    model["spec"]["providerID"] = "cloud://cp1"
    machines = [MachineName(name=name, addresses=()) for name in ("cp1", "cp2")]

    assert restore([model], control_plane=machines) == ["node.loses_role cp2"]
    assert restore.writes == {}


@pytest.mark.parametrize("remains", [[], [node("w1", taints=UNREACHABLE)]], ids=["removed", "unreachable"])
@pytest.mark.parametrize("is_exact", [False, True])
def test_pods_and_webhooks_on_a_lost_node_are_named_but_not_moved(restore, remains, is_exact):
    owner = make("ReplicaSet", "policy-1")
    client = {"service": {"namespace": "shop", "name": "policy"}}
    webhooks = [{"name": "pods.example.com", "failurePolicy": "Fail", "clientConfig": client}]
    constant = [node("w2", "10.1.2.0/24"), make("ValidatingWebhookConfiguration", "policy") | {"webhooks": webhooks}]
    old, new = (
        make("EndpointSlice", "policy-a", labels={"kubernetes.io/service-name": "policy"})
        | {"addressType": "IPv4", "endpoints": [{"addresses": ["10.1.0.2"], "nodeName": name}]}
        for name in ("w1", "w2")
    )

    effects = restore(
        [*constant, node("w1"), pod("a", owner=owner), old],
        [*constant, *remains, pod("b", "w2", owner=owner), new],
        is_exact=is_exact,
    )

    assert effects[:2] == ["webhook.stranded policy", f"pod.stranded policy{' prevented' * (not is_exact)}"]
    assert restore.writes == {}
    assert restore.cluster.lost_nodes == (() if is_exact else ("w1",))


@pytest.mark.parametrize("owner", [make("ReplicaSet", "db-1"), STATEFUL_SET])
def test_pod_with_a_claim_is_not_evicted_from_a_node_whose_kubelet_was_stopped(restore, owner):
    database = pod("db-0", owner=owner, spec={"volumes": [CLAIM_VOLUME]})

    assert restore([node("w1"), database], [node("w1", taints=UNREACHABLE)]) == ["pod.stranded db"]
    assert restore.cluster.lost_nodes == ()


def test_workloads_that_were_available_are_recorded(restore):
    constant = [
        make("Deployment", "web", spec={"replicas": 3}, status={"readyReplicas": 2}),
        make("Deployment", "broken", spec={"replicas": 1}),
        make("StatefulSet", "db", spec={"replicas": 1}, status={"readyReplicas": 1}),
        make("DaemonSet", "logs", status={"desiredNumberScheduled": 2, "numberReady": 2}),
    ]

    restore([*constant, pod("db-0", owner=STATEFUL_SET)], constant)

    recorded = [(entry.name, entry.unready_pods, entry.is_unchanged) for entry in restore.cluster.workloads]
    assert recorded == [("web", 1, True), ("db", 0, False), ("logs", 0, True)]
    assert restore.cluster.uid == "uid-kube-system"


# Changes that are only named

HOST_PATH = {"name": "data", "hostPath": {"path": "/data"}}


@pytest.mark.parametrize(
    ("kind", "storage"),
    [
        ("StatefulSet", {"volumeClaimTemplates": [{"metadata": {"name": "data"}}]}),
        ("StatefulSet", {"volumes": [HOST_PATH]}),
        ("Deployment", {"volumes": [CLAIM_VOLUME]}),
        ("Deployment", {"volumes": [HOST_PATH]}),
    ],
)
def test_downgrade_and_scale_down_of_a_workload_with_volumes_are_named(restore, kind, storage):
    restore([workload(kind, "db:16", **storage)], [workload(kind, "db:17", replicas=3, **storage)])

    downgrade, scale_down = summary_lines(restore.impact)
    assert "db in shop (db:17 to db:16)" in downgrade
    assert "To avoid the downgrade" in downgrade
    assert "3 replicas to 1, has volumes" in scale_down


@pytest.mark.parametrize("kind", ["Deployment", "StatefulSet"])
@pytest.mark.parametrize(
    ("current", "restored", "line"),
    [
        (2, 0, "Scaled down: {}s/db in shop (2 replicas to 0)"),
        (1, 3, "Scaled up: {}s/db in shop (1 replica to 3)"),
    ],
)
def test_replicas_of_a_workload_without_volumes_are_named(restore, kind, current, restored, line):
    restore([workload(kind, replicas=restored)], [workload(kind, replicas=current)])

    assert summary_lines(restore.impact) == [line.format(kind.lower())]


def test_workloads_that_stop_or_have_volumes_are_named_first(restore):
    def deployment(name, replicas, volumes=()):
        return make("Deployment", name, spec={"replicas": replicas, "template": {"spec": pod_spec(volumes=volumes)}})

    before = [*(deployment(name, 1) for name in "abc"), deployment("data", 1, [HOST_PATH]), deployment("web", 0)]
    after = [document | {"spec": document["spec"] | {"replicas": 2}} for document in before]

    assert restore(before, after) == [f"workload.scaled_down {name}" for name in ("web", "data", "a", "b", "c")]
    [line] = summary_lines(restore.impact)
    assert line.endswith("and 2 more")
    assert summary_lines(restore.impact.without_names()) == ["Scaled down: 5 objects"]


@pytest.mark.parametrize("kind", ["Deployment", "StatefulSet", "DaemonSet"])
def test_workload_that_disappears_or_comes_back_is_named(restore, kind):
    terminating = workload(kind)
    terminating["metadata"] |= DELETING | {"finalizers": ["foregroundDeletion"]}

    assert restore([], [workload(kind)]) == ["workload.removed db"]
    assert restore([workload(kind)], []) == ["workload.returns db"]
    assert restore([workload(kind)], [terminating]) == ["workload.returns db"]
    assert "workload.removed db" not in restore([], [terminating])
    assert "workload.returns db" not in restore([terminating], [])
    assert restore([workload(kind)]) == []  # There is no newer state.


def test_uninstalled_operator_that_comes_back_is_named_with_the_other_changes(restore):
    operator = make("Deployment", "a", spec={"template": {"metadata": {"annotations": {"etcd-dr/config": "1"}}}})

    restore([operator], [make("ConfigMap", "later")])

    assert summary_lines(restore.impact) == [
        "Comes back: deployments/a in shop (the etcd-dr operator, with its former settings)",
        "Also reverted: configmaps (1)",
    ]


@pytest.mark.parametrize(
    ("kind", "field"), [("CronJob", "suspend"), ("Job", "suspend"), ("Deployment", "paused"), ("Database", "suspend")]
)
def test_reverted_suspension_is_named(restore, kind, field):
    assert restore([make(kind, "a")], [make(kind, "a", spec={field: True})]) == ["suspension.reverted a"]


@pytest.mark.parametrize(
    ("before", "after", "is_named"),
    [
        pytest.param({"etcd-dr/config": "1"}, {"etcd-dr/config": "2"}, True, id="reconfigured"),
        pytest.param(None, {"etcd-dr/config": "1"}, True, id="installed"),
        pytest.param({"etcd-dr/config": "1"}, {"etcd-dr/config": "1", "restartedAt": "now"}, False, id="restarted"),
        pytest.param({"config": "1"}, {"config": "2"}, False, id="another application"),
    ],
)
def test_reverted_settings_of_the_operator_are_named(restore, before, after, is_named):
    old, new = (
        [make("Deployment", "a", spec={"template": {"metadata": {"annotations": annotations}}})] if annotations else []
        for annotations in (before, after)
    )

    assert ("operator.reverted a" in restore(old, new)) == is_named
    assert len([*follow_up_tasks(restore.impact, source_flags="")]) == is_named


def test_effects_are_ranked_by_harm_and_encrypted_objects_are_unknown(restore):
    before = [volume(), make("Database", "import", status={"phase": "Running"}), make("Job", "hidden")]
    after = [make("Secret", "key"), make("Database", "new", **FINALIZERS), volume()]
    after += [make("Database", "import", status={"phase": "Completed"})]

    assert restore(before, after, encrypted=["Secret", "Job"]) == [
        "volume.deleted disk prevented",
        "object.unreadable hidden",
        "work.may_repeat import",
        "secret.forgotten key",
        "finalizer.forgotten new",
    ]


# Two writers on one volume

WORKERS = [node("w1"), node("w2", "10.1.2.0/24")]
REPLICA_SET = make("ReplicaSet", "db-1a")
DATABASE = make("Database", "db")
DAEMON_SET = workload("DaemonSet")
RECREATE = workload("Deployment", volumes=[CLAIM_VOLUME], strategy={"type": "Recreate"})
NFS = {"name": "data", "nfs": {"server": "nas", "path": "/db"}}
STOPPING = {"deletionTimestamp": "2026-08-20T04:30:30Z", "deletionGracePeriodSeconds": 30}


def host_path(path):
    return {"name": "data", "hostPath": {"path": path}}


def mounting(image="app:1", name="app", **mount):
    return {"name": name, "image": image, "volumeMounts": [{"name": "data", "mountPath": "/data", **mount}]}


def writer(name, node="w1", *, owner=STATEFUL_SET, volume=CLAIM_VOLUME, is_ready=True, spec=None, **fields):
    document = pod(name, node, owner=owner, spec={"volumes": [volume], **(spec or {})}, **fields)
    document["status"]["conditions"] = [{"type": "Ready", "status": str(is_ready)}]
    return document


def member(ordinal, uid="old", *, revision="good", **fields):
    """Return a pod of the StatefulSet, with its own claim."""
    own_claim = {"name": "data", "persistentVolumeClaim": {"claimName": f"data-db-{ordinal}"}}
    labels = {"controller-revision-hash": revision}
    return writer(f"db-{ordinal}", volume=own_claim, uid=f"{uid}-{ordinal}", labels=labels, **fields)


def stateful_set(**spec):
    return workload("StatefulSet", replicas=3, **spec) | {"status": {"updateRevision": "good"}}


def without_image(document):
    waiting = {"name": "app", "state": {"waiting": {"reason": "ImagePullBackOff"}}}
    return document | {"status": {"phase": "Pending", "containerStatuses": [waiting]}}


@pytest.mark.parametrize(
    ("owner", "volume"),
    [
        (REPLICA_SET, CLAIM_VOLUME),
        (REPLICA_SET, NFS),
        (
            REPLICA_SET,
            {"name": "data", "iscsi": {"targetPortal": "san", "iqn": "iqn.2026-01.com.example:db", "lun": 1}},
        ),
        (REPLICA_SET, {"name": "data", "csi": {"driver": "smb", "volumeAttributes": {"source": "//nas/db"}}}),
        (DAEMON_SET, host_path("/data")),
        (make("Job", "import"), CLAIM_VOLUME),
        (DATABASE, CLAIM_VOLUME),
        (None, CLAIM_VOLUME),
    ],
)
def test_pod_is_scheduled_after_a_newer_pod_with_another_name_has_stopped(restore, owner, volume):
    old = writer("old", owner=owner, volume=volume)
    new = writer("new", owner=owner, volume=volume, **FINALIZERS)

    assert restore([*WORKERS, old], [*WORKERS, new]) == ["pod.overlaps old prevented"]

    waiting, stopping = restore.edited(old), restore.edited(new)["metadata"]
    assert stopping.items() >= STOPPING.items()
    assert stopping.keys().isdisjoint(["finalizers", "ownerReferences"])
    assert "nodeName" not in waiting["spec"]
    assert waiting["status"] == {"phase": "Pending", "qosClass": "BestEffort"}
    required = {kind: rules.popitem()[1] for kind, rules in waiting["spec"]["affinity"].items()}
    [(label, value)] = stopping["labels"].items()
    assert required["podAntiAffinity"] == [
        {
            "labelSelector": {"matchExpressions": [{"key": label, "operator": "In", "values": [value]}]},
            "namespaces": ["shop"],
            "topologyKey": "kubernetes.io/os",
        }
    ]
    on_its_node = {"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["w1"]}]}
    assert required["nodeAffinity"] == {"nodeSelectorTerms": [on_its_node]}
    assert waiting["spec"]["tolerations"] == [{"operator": "Exists", "effect": "NoSchedule"}]


@pytest.mark.parametrize(
    "fields",
    [
        pytest.param({"volume": {"name": "data", "emptyDir": {}}}, id="emptyDir"),
        pytest.param({"volume": {"name": "data", "nfs": NFS["nfs"] | {"readOnly": True}}}, id="read-only volume"),
        pytest.param({"spec": {"containers": [mounting(readOnly=True)]}}, id="read-only mount"),
        pytest.param({"spec": {"containers": [mounting(subPathExpr="$(POD)")]}}, id="directory for each pod"),
        pytest.param({"volume": host_path("/var/log")}, id="system directory"),
        pytest.param({"volume": host_path("/var/lib/agent"), "namespace": "kube-system"}, id="system pod"),
        pytest.param({"volume": host_path("/var/lib/a"), "owner": DAEMON_SET, "spec": {"hostNetwork": True}}, id="CNI"),
        pytest.param({"volume": host_path("/data"), "owner": node("w1")}, id="static pod"),
        pytest.param({"annotations": {"etcd-dr/config": "1"}}, id="etcd-dr"),
        pytest.param({"phase": "Succeeded"}, id="finished"),
    ],
)
def test_pods_without_common_data_are_left_alone(restore, fields):
    old, new = (writer(name, **{"owner": REPLICA_SET, **fields}) for name in ("old", "new"))

    assert restore([*WORKERS, old], [*WORKERS, new], is_exact=True) == []


@pytest.mark.parametrize(
    ("before", "after"),
    [
        pytest.param([workload("Deployment", volumes=[CLAIM_VOLUME], replicas=2)], None, id="shared by replicas"),
        pytest.param([workload("Deployment", strategy={"type": "RollingUpdate"})], None, id="overlaps in any rollout"),
        pytest.param([claim() | {"spec": {"accessModes": ["ReadWriteOncePod"]}}], None, id="ReadWriteOncePod"),
        pytest.param([claim()], [claim(uid="new") | {"spec": {"volumeName": "other"}}], id="another volume"),
    ],
)
def test_volume_that_needs_no_protection_does_not_stop_an_exact_restore(restore, before, after):
    old, new = (writer(name, owner=REPLICA_SET) for name in ("old", "new"))

    restore([*WORKERS, *before, old], [*WORKERS, *(after or before), new], is_exact=True)

    assert restore.impact.destroyed == []


@pytest.mark.parametrize(("count", "is_shared"), [(3, False), (4, True)])
def test_volume_with_many_writers_is_shared_by_design(restore, count, is_shared):
    tasks = [writer(f"task-{number}", owner=None) for number in range(count)]

    effects = restore([*WORKERS, writer("old", owner=None)], [*WORKERS, *tasks])

    assert effects == ([] if is_shared else ["pod.overlaps old prevented"])


def test_pod_does_not_wait_for_one_with_another_name_on_an_unreachable_node(restore):
    down = [node("w1"), node("w2", taints=UNREACHABLE)]

    assert restore([*WORKERS, writer("old", owner=REPLICA_SET)], [*down, writer("new", "w2", owner=REPLICA_SET)]) == []


def test_host_path_on_another_node_is_another_volume(restore):
    old, new = (writer("db-0", name, uid=name, volume=host_path("/data")) for name in ("w1", "w2"))

    assert restore([*WORKERS, old], [*WORKERS, new]) == []


def test_exact_restore_needs_consent_to_an_overlap(restore):
    old, new = (writer(name, owner=REPLICA_SET) for name in ("old", "new"))

    assert restore([*WORKERS, RECREATE, old], [*WORKERS, RECREATE, new], is_exact=True) == ["pod.overlaps old"]
    assert [affected.detail for affected in restore.impact.destroyed] == ["the newer new on w1"]


def test_pod_from_before_the_restore_point_counts_if_an_earlier_restore_has_started_it(restore):
    old, earlier = (writer(name, owner=REPLICA_SET) for name in ("old", "earlier"))

    assert restore([*WORKERS, old], [*WORKERS, earlier], diverged_before=NOW) == ["pod.overlaps old prevented"]


def test_pod_of_a_job_that_has_succeeded_stays_ended(restore):
    job = make("Job", "import")
    old, new = writer("import-a", owner=job), writer("reader", owner=None)

    assert restore([*WORKERS, job, old], [*WORKERS, job | {"status": COMPLETE}, new]) == [
        "work.repeats import prevented"
    ]
    assert restore.edited(old) is None


def outcome_of(restore, document):
    metadata = restore.edited(document)["metadata"]
    assert metadata["uid"].startswith("new")
    if "deletionTimestamp" in metadata:
        return "stops"
    return "stays" if "controller-revision-hash" in metadata.get("labels", {}) else "rolls"


ON_DELETE = {"updateStrategy": {"type": "OnDelete"}}


@pytest.mark.parametrize(
    ("spec", "newer", "outcomes"),
    [
        pytest.param({}, [member(0, "new"), member(1), member(2)], {0: "stops"}, id="first"),
        pytest.param({}, [member(0), member(1, "new"), member(2)], {1: "stops"}, id="only one"),
        pytest.param(
            {"podManagementPolicy": "Parallel"},
            [member(0), member(1, "new"), member(2, "new")],
            {1: "stops", 2: "stops"},
            id="parallel",
        ),
        pytest.param({}, [member(n, "new") for n in range(3)], {0: "stops", 1: "rolls", 2: "rolls"}, id="quorum"),
        pytest.param(
            {},
            [member(0), member(1, "new"), member(2, "new", revision="bad", is_ready=False)],
            {1: "rolls", 2: "stops"},
            id="failed rollout",
        ),
        pytest.param(
            ON_DELETE, [member(0), member(1, "new"), member(2, "new")], {1: "stays", 2: "stays"}, id="OnDelete"
        ),
        pytest.param(
            {"updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": 2}}},
            [member(0), member(1, "new"), member(2, "new")],
            {1: "stays", 2: "rolls"},
            id="partition",
        ),
    ],
)
def test_newer_pod_of_a_stateful_set_takes_the_place_of_the_old_one(restore, spec, newer, outcomes):
    constant = [*WORKERS, stateful_set(**spec)]

    effects = restore([*constant, *map(member, range(3))], [*constant, *newer])

    assert effects == [f"pod.overlaps db-{ordinal} prevented" for ordinal in outcomes]
    assert {ordinal: outcome_of(restore, member(ordinal)) for ordinal in outcomes} == outcomes


def test_newer_pod_of_an_operator_stops_before_the_operator_creates_the_next(restore):
    old, new = (writer("db-1", uid=uid, owner=DATABASE) for uid in ("old", "new"))

    assert restore([*WORKERS, old], [*WORKERS, new]) == ["pod.overlaps db-1 prevented"]
    assert outcome_of(restore, old) == "stops"


@pytest.mark.parametrize(
    ("newer_spec", "newer_settings", "is_kept"),
    [({}, "1", True), ({"hostname": "other"}, "1", False), ({}, "2", False)],
)
def test_newer_pod_without_a_controller_stays_only_if_it_has_the_same_settings(
    restore, newer_spec, newer_settings, is_kept
):
    spec = {"containers": [mounting() | {"envFrom": [{"configMapRef": {"name": "settings"}}]}]}
    old = writer("db", owner=None, spec=spec)
    new = writer("db", "w2", uid="new", owner=None, spec=spec | newer_spec)
    settings = [make("ConfigMap", "settings") | {"data": {"a": value}} for value in ("1", newer_settings)]

    effects = restore([*WORKERS, settings[0], old], [*WORKERS, settings[1], new])

    assert effects == ["pod.overlaps db" + " prevented" * is_kept]
    assert [*restore.writes] == [key_of(old)] * is_kept


@pytest.mark.parametrize(
    ("before", "after"),
    [
        pytest.param(
            [*WORKERS, member(0, is_ready=False), member(1)],
            [*WORKERS, member(0, is_ready=False), member(1, "new", is_ready=False)],
            id="its predecessor may need it",
        ),
        pytest.param(
            [*WORKERS, member(0), member(1, revision="older")],
            [*WORKERS, member(0), member(1, "new", is_ready=False)],
            id="the template already had the mistake",
        ),
        pytest.param(
            [*WORKERS, member(1)],
            [node("w1"), node("w2", taints=UNREACHABLE), member(1, "new", node="w2")],
            id="the newer pod may still run on an unreachable Node",
        ),
    ],
)
def test_overlap_needs_consent_if_the_next_pod_might_never_run(restore, before, after):
    assert restore([stateful_set(), *before], [stateful_set(), *after]) == ["pod.overlaps db-1"]
    assert restore.writes == {}
    assert restore.impact.destroyed


def test_newer_pod_that_has_never_started_needs_no_consent(restore):
    constant = [*WORKERS, stateful_set()]

    assert restore([*constant, member(1)], [*constant, without_image(member(1, "new"))]) == []


def test_next_pod_is_kept_off_a_lost_node(restore):
    lost = node("w3", "10.1.3.0/24")

    effects = restore([*WORKERS, lost, stateful_set(), member(0)], [*WORKERS, stateful_set(), member(0, "new")])

    assert effects == ["pod.overlaps db-0 prevented", "node.returns w3"]
    edited = restore.edited(lost)
    assert edited["spec"]["taints"] == [{"key": "node.kubernetes.io/pid-pressure", "effect": "NoSchedule"}]
    assert [(part["type"], part["status"]) for part in edited["status"]["conditions"]] == [
        ("Ready", "True"),
        ("PIDPressure", "True"),
    ]


@pytest.mark.parametrize("stranded", [0, 2])
def test_pod_keeps_running_if_its_set_also_has_a_pod_on_a_lost_node(restore, stranded):
    """The restored pod on the lost Node never becomes ready, so an ordered set might not create the next pod."""
    lost = node("w3", "10.1.3.0/24")
    before = [member(n, node="w3" if n == stranded else "w1") for n in range(3)]
    after = [member(n, "new" if n in (1, stranded) else "old") for n in range(3)]

    restore([*WORKERS, lost, stateful_set(), *before], [*WORKERS, stateful_set(), *after])

    assert outcome_of(restore, member(1)) == "rolls"


def test_pod_that_keeps_running_gets_the_labels_that_its_restored_set_selects(restore):
    constant = [*WORKERS, stateful_set(template={"metadata": {"labels": {"app": "db"}}, "spec": pod_spec()})]
    newer = [member(n, "new") for n in range(3)]
    newer[1]["metadata"]["labels"] |= {"app": "renamed", "role": "primary"}

    restore([*constant, *map(member, range(3))], [*constant, *newer])

    assert restore.edited(member(1))["metadata"]["labels"] == {"app": "db", "role": "primary"}


def test_applications_that_have_always_shared_a_volume_wait_only_for_their_own_pods(restore):
    constant = [*WORKERS, STATEFUL_SET, RECREATE]
    before, after = ([writer("db-0", uid=age), writer(age, owner=REPLICA_SET)] for age in ("old", "new"))

    effects = restore([*constant, *before], [*constant, *after])

    assert effects == ["pod.overlaps db-0 prevented", "pod.overlaps old prevented"]


def blocked_by(restore, document):
    """Return the labels of the pods that are not scheduled until this pod has stopped."""
    edited = restore.edited(document)
    assert edited["metadata"].items() >= STOPPING.items()
    [term] = edited["spec"]["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    return {part["key"]: part.get("values", part["operator"]) for part in term["labelSelector"]["matchExpressions"]}


def writing_template(image="app:1"):
    return {"metadata": {"labels": {"app": "db"}}, "spec": pod_spec(image, volumes=[CLAIM_VOLUME])}


def writing_cron_job(image="app:1", **spec):
    return cron_job(jobTemplate={"spec": {"template": writing_template(image)}}, **spec)


def test_next_pod_of_a_deployment_waits_if_the_restored_pod_was_terminating(restore):
    constant = [*WORKERS, workload("Deployment", template=writing_template(), strategy={"type": "Recreate"})]
    old, new = writer("old", owner=REPLICA_SET, **DELETING), writer("new", owner=REPLICA_SET)

    assert restore([*constant, old], [*constant, new]) == ["pod.overlaps old prevented"]
    assert [*restore.writes] == [key_of(new)]
    assert blocked_by(restore, new) == {"app": ["db"]}


def test_cron_job_starts_no_run_next_to_the_run_that_the_restore_forgets(restore):
    constant = [*WORKERS, writing_cron_job()]
    run = writer("run", owner=make("Job", TODAYS_JOB))

    assert restore(constant, [*constant, run]) == ["pod.overlaps billing prevented"]
    assert blocked_by(restore, run) == {"app": ["db"], "job-name": "Exists"}


@pytest.mark.parametrize(
    ("spec", "phase", "effects"),
    [
        ({"concurrencyPolicy": "Forbid"}, "Running", ["pod.overlaps billing"]),
        ({"concurrencyPolicy": "Forbid"}, "Succeeded", []),
        ({"concurrencyPolicy": "Forbid", "suspend": True}, "Running", []),
        ({"concurrencyPolicy": "Allow"}, "Running", []),
    ],
)
def test_exact_restore_needs_consent_to_runs_that_must_not_overlap(restore, spec, phase, effects):
    constant = [*WORKERS, writing_cron_job(**spec)]
    run = writer("run", owner=make("Job", TODAYS_JOB), phase=phase)

    assert restore(constant, [*constant, run], is_exact=True) == effects


# Images


def running(*containers, uid, owner=DATABASE):
    return writer("db-0", uid=uid, owner=owner, spec={"containers": list(containers)})


@pytest.mark.parametrize(
    ("restored", "newer", "code"),
    [
        ("db:16", "db:17", "workload.downgraded"),
        ("db:16.9", "db:16.10", "workload.downgraded"),
        ("db:9f3a", "db:1c2e", "workload.downgraded"),
        ("db:17", "db:16", "image.reverted"),
        ("db:7.0", "db:7", "workload.downgraded"),
        ("db:stable@sha256:9f3a", "db:stable@sha256:1c2e", "workload.downgraded"),
        ("docker.io/db:16", "mirror:5000/db:16", "image.reverted"),
        ("docker.io/db:stable", "mirror:5000/db:stable", "image.reverted"),
        ("db", "db:latest", "image.reverted"),
    ],
)
def test_older_image_on_a_volume_of_a_newer_one_needs_consent(restore, restored, newer, code):
    old, new = running(mounting(restored), uid="old"), running(mounting(newer), uid="new")

    assert restore([*WORKERS, old], [*WORKERS, new]) == ["pod.overlaps db-0 prevented", f"{code} db-0"]
    assert len(restore.impact.destroyed) == (code == "workload.downgraded")
    assert f"{newer} to {restored}" in summary_lines(restore.impact)[1]


@pytest.mark.parametrize(
    ("restored", "running", "code"),
    [
        ("db:b", "db:a", "image.reverted"),
        ("db:17", "db:16", "image.reverted"),
        ("db:16.4", "db:16", "image.reverted"),
        ("db:16", "db:17", "workload.downgraded"),
    ],
)
def test_image_that_an_earlier_restore_has_brought_back_is_newer_only_if_its_tag_is(restore, restored, running, code):
    def state(image, generation, **fields):
        owner = workload("StatefulSet", image, volumes=[CLAIM_VOLUME])
        owner["metadata"]["generation"] = generation
        return [*WORKERS, owner, writer("db-0", uid=image, spec={"containers": [mounting(image)]}, **fields)]

    live = state(running, 1, creationTimestamp="2026-08-20T04:31:00Z")

    assert restore(state(restored, 2), live, diverged_before=NOW) == ["pod.overlaps db-0 prevented", f"{code} db"]


def test_plan_names_what_an_earlier_restore_has_brought_back(restore):
    restored, running = workload("Deployment", replicas=0), workload("Deployment", replicas=2)
    restored["metadata"]["generation"] = 2

    effects = restore([restored], [running, make("Secret", "rescued"), volume("Retain")], diverged_before=NOW)

    assert effects == ["workload.scaled_down db", "volume.forgotten disk", "secret.forgotten rescued"]
    assert restore.writes == {}


def test_volume_that_an_earlier_restore_has_only_reserved_keeps_its_policy(restore):
    reserved = volume()
    del reserved["spec"]["claimRef"]["uid"]

    assert restore([volume(), claim()], [reserved], diverged_before=NOW) == []


@pytest.mark.parametrize(("has_replica_set", "code"), [(False, "image.reverted"), (True, "workload.downgraded")])
def test_image_of_a_deployment_cannot_have_run_without_its_replica_set(restore, has_replica_set, code):
    old_set = make("ReplicaSet", "db-1a", spec={"replicas": 1, "template": {"spec": pod_spec()}})
    scaled_down = old_set | {"spec": old_set["spec"] | {"replicas": 0}}
    upgraded = workload("Deployment", "app:2", volumes=[CLAIM_VOLUME])
    newer_sets = [scaled_down, *[revision("ReplicaSet", "app:2")] * has_replica_set]

    assert restore([RECREATE, old_set, writer("old", owner=old_set)], [upgraded, *newer_sets]) == [f"{code} db"]


def test_downgrade_is_found_if_only_one_container_was_renamed(restore):
    helper = mounting("shell:1", "permissions")
    old = running(mounting("db:16", "shop-db"), helper, uid="old")
    new = running(mounting("db:17", "db"), helper, uid="new")

    assert "workload.downgraded db-0" in restore([*WORKERS, old], [*WORKERS, new])


@pytest.mark.parametrize(
    ("spec", "is_exact", "is_downgraded"),
    [
        ({}, False, False),
        (ON_DELETE, False, False),
        ({}, True, True),
        ({"updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": 1}}}, False, True),
    ],
)
def test_old_pod_is_no_downgrade_if_the_restored_template_replaces_it(restore, spec, is_exact, is_downgraded):
    constant = [*WORKERS, stateful_set(template={"spec": pod_spec("app:2")}, **spec)]
    old, new = member(0, revision="older"), member(0, "new", spec={"containers": [mounting("app:2")]})

    effects = restore([*constant, old], [*constant, new], is_exact=is_exact)

    assert ("workload.downgraded db" in effects) == is_downgraded


@pytest.mark.parametrize(
    ("strategy", "code"), [("Recreate", "workload.downgraded"), ("RollingUpdate", "image.reverted")]
)
def test_shared_volume_is_downgraded_only_if_rollouts_keep_the_versions_apart(restore, strategy, code):
    def state(image, *names):
        deployment = workload("Deployment", image, volumes=[CLAIM_VOLUME], replicas=2, strategy={"type": strategy})
        pods = [writer(name, owner=REPLICA_SET, spec={"containers": [mounting(image)]}) for name in names]
        return [*WORKERS, deployment, *pods]

    assert restore(state("app:1", "a", "b"), state("app:2", "c", "d")) == [f"{code} db"]


@pytest.mark.parametrize(
    ("status", "image_of_job", "code"),
    [
        pytest.param(None, None, "image.reverted", id="has not run"),
        pytest.param(SUCCESS, "app:1", "image.reverted", id="has run before the change"),
        pytest.param(SUCCESS, "app:2", "workload.downgraded", id="has run"),
        pytest.param(SUCCESS, None, "workload.downgraded", id="keeps no Jobs"),
    ],
)
def test_cron_job_is_downgraded_if_its_newer_image_may_have_run(restore, status, image_of_job, code):
    jobs = [make("Job", TODAYS_JOB, spec={"template": writing_template(image_of_job)})] if image_of_job else []

    effects = restore([writing_cron_job()], [writing_cron_job("app:2", status=status), *jobs])

    assert [effect for effect in effects if not effect.startswith("work.")] == [f"{code} billing"]


def test_image_of_a_replica_set_without_a_deployment_is_named(restore):
    old = pod("old", owner=REPLICA_SET)
    new = pod("new", owner=make("ReplicaSet", "db-2b"), spec={"containers": [{"name": "app", "image": "app:2"}]})

    assert restore([*WORKERS, old], [*WORKERS, new]) == ["image.reverted old"]


def test_image_of_a_sidecar_without_the_volume_is_only_named(restore):
    old, new = (running(mounting(), {"name": "proxy", "image": f"proxy:{tag}"}, uid=tag) for tag in "12")

    assert restore([*WORKERS, old], [*WORKERS, new]) == ["pod.overlaps db-0 prevented", "image.reverted db-0"]


@pytest.mark.parametrize("kind", ["Deployment", "StatefulSet", "DaemonSet"])
def test_image_of_a_workload_without_volumes_is_only_named(restore, kind):
    assert restore([workload(kind)], [workload(kind, "app:2")]) == ["image.reverted db"]


def revision(kind, image):
    patch = {"spec": {"template": {"spec": pod_spec(image)}}}
    return make(kind, "db-2b") | ({"data": patch} if kind == "ControllerRevision" else patch)


OLD_POD = writer("db-0", uid="old")
UNPULLED_POD = without_image(running(mounting("app:3"), uid="new", owner=STATEFUL_SET))


@pytest.mark.parametrize(
    ("newer", "is_downgraded"),
    [
        pytest.param([OLD_POD], False, id="not rolled out"),
        pytest.param([UNPULLED_POD], False, id="never started"),
        pytest.param([UNPULLED_POD, revision("ControllerRevision", "app:3")], False, id="no other image"),
        pytest.param([UNPULLED_POD, revision("ControllerRevision", "app:2")], True, id="another image in between"),
        pytest.param([UNPULLED_POD, revision("ReplicaSet", "app:2")], True, id="another ReplicaSet in between"),
        pytest.param([running(mounting("app:3"), uid="new", owner=STATEFUL_SET)], True, id="running"),
        pytest.param([], True, id="its pods are gone"),
    ],
)
def test_newer_image_counts_only_if_it_may_have_run(restore, newer, is_downgraded):
    old, new = (workload("StatefulSet", image, volumes=[CLAIM_VOLUME]) for image in ("app:1", "app:3"))

    effects = restore([*WORKERS, old | {"status": {"readyReplicas": 1}}, OLD_POD], [*WORKERS, new, *newer])

    assert ("workload.downgraded db" in effects) == is_downgraded
    assert "app:3 to app:1" in "".join(summary_lines(restore.impact))
