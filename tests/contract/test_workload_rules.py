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
    cron_job,
    is_custom,
    key_of,
    make,
    node,
    pod,
    volume,
    workload,
)
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.nodes.node_objects import CONTROL_PLANE_LABEL, MachineName
from etcd_dr.domain.workloads.analysis import AnalysisOptions, RecordSelector, analyze
from etcd_dr.domain.workloads.states import ComparedRecords
from etcd_dr.domain.workloads.summary import follow_up_tasks, summary_lines
from fakes.loopback import client_tls

NOW = datetime(2026, 8, 20, 4, 30, tzinfo=UTC)
TODAY = "2026-08-20T04:00:00Z"
TODAYS_JOB = f"billing-{int(datetime.fromisoformat(TODAY).timestamp()) // 60}"
COMPLETE = {"conditions": [{"type": "Complete", "status": "True"}]}
FINALIZERS = {"finalizers": ["example.com/cleanup"]}
ROLE = {"labels": {CONTROL_PLANE_LABEL: ""}, "taints": [CONTROL_PLANE_LABEL]}
STATEFUL_SET = workload("StatefulSet")


class Restore:
    """Compares two lists of objects. `effects` has entries such as "volume.deleted disk prevented"."""

    def __init__(self, server):
        self._server = server
        self._encoded = {}

    def __call__(self, before, after=None, *, is_current=True, encrypted=(), **options):
        old, new = (self._records(documents or (), encrypted) for documents in (before, after))
        changed = {key for key in old | new if after is not None and old.get(key) != new.get(key)}
        selector = RecordSelector()
        restored = {key: v for key, v in old.items() if selector(key, memoryview(v.to_record())) or key in changed}
        newer = {key: new[key] for key in changed & new.keys()}
        records = ComparedRecords(restored) if after is None else ComparedRecords(restored, newer, changed, is_current)
        analysis = analyze(records, selector, AnalysisOptions(now=NOW, **options))
        self.impact, self.writes = analysis.impact, analysis.writes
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
            records[key_of(document)] = KeyVersion(key_of(document), 2, value, 2, 1)
        return records

    def _convert(self, document, value, media_type):
        if self._server is None or is_custom(document) or document in SYSTEM_NAMESPACES:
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
    after = [node("w1", address="192.0.2.2"), pod("web-b", owner=owner), workload("Deployment", "app:2", replicas=5)]

    assert restore(constant + before, constant + after) == []
    assert restore.writes == {}
    assert summary_lines(restore.impact) == []
    assert restore.impact.other_changes == {"configmaps": 1, "deployments": 1}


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
    ],
)
def test_volume_that_is_not_endangered_keeps_its_policy(restore, objects):
    assert restore(objects) == []
    assert restore.writes == {}


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ([volume(), claim()], [volume("Retain"), claim()]),
        ([volume(claim=None)], [volume(), claim()]),
        ([volume(), claim(owner=make("Database", "gone"))], [volume(), claim()]),
    ],
)
def test_volume_that_was_protected_or_bound_later_is_retained(restore, before, after):
    assert restore(before, after)[0] == "volume.unprotected disk prevented"
    assert restore.edited(volume())["spec"]["persistentVolumeReclaimPolicy"] == "Retain"


def test_created_and_deleted_volumes_are_named_but_not_copied(restore):
    assert restore([], [volume(), claim()]) == ["volume.forgotten disk", "volume.forgotten data"]
    assert restore.writes == {}
    assert restore([volume(), claim()], []) == ["volume.returns disk"]


@pytest.mark.parametrize("options", [{"is_exact": True}, {"encrypted": ["PersistentVolume"]}])
def test_volume_that_cannot_be_edited_counts_as_destroyed(restore, options):
    restore([volume(), claim(**DELETING)], **options)

    assert [affected.name for affected in restore.impact.destroyed] == ["disk"]
    assert restore.writes == {}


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


@pytest.mark.parametrize("after", [None, [], [make("Job", "migrate", status={"succeeded": 1})]])
def test_job_that_is_not_known_to_have_finished_is_only_named(restore, after):
    assert restore([make("Job", "migrate")], after) == ["work.may_repeat migrate"]
    assert restore.writes == {}


def test_finished_pod_without_a_job_stays_finished(restore):
    spec = {"restartPolicy": "Never"}

    assert restore([pod("a", spec=spec)], [pod("a", spec=spec, phase="Succeeded")]) == ["work.repeats a prevented"]
    assert restore.edited(pod("a"))["status"]["phase"] == "Succeeded"


def test_cron_job_keeps_its_last_run_but_not_its_newer_settings(restore):
    old_run = make("Job", "billing-1", owner=cron_job())
    times = {"lastScheduleTime": TODAY, "lastSuccessfulTime": TODAY}

    effects = restore([cron_job(), old_run], [cron_job("@hourly", status=times)], is_current=False)

    assert effects == ["work.repeats billing prevented", "work.repeats billing-1 prevented"]
    assert restore.edited(cron_job())["status"] == times
    assert restore.edited(cron_job())["spec"]["schedule"] == "0 4 * * *"
    assert restore.edited(old_run) is None


@pytest.mark.parametrize(("status", "effect"), [({}, "may_repeat billing"), (COMPLETE, "repeats billing prevented")])
def test_active_run_is_skipped_only_if_its_job_has_finished(restore, status, effect):
    active = cron_job(status={"lastScheduleTime": TODAY, "active": [{"name": TODAYS_JOB}]})

    assert restore([cron_job()], [active, make("Job", TODAYS_JOB, status=status)]) == [f"work.{effect}"]
    assert bool(restore.writes) is bool(status)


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
    machine = make("Machine", "m2", **FINALIZERS)
    newer = node("w2", labels={"pool": "new"}, taints=["gpu"], owner=machine)
    csi_node = make("CSINode", "w2")

    effects = restore([node("w1"), node("w3", "10.1.3.0/24")], [newer, machine, csi_node])

    assert effects == ["node.forgotten w2 prevented", "node.returns w1", "node.returns w3"]
    assert restore.edited(newer)["spec"] == newer["spec"]
    assert restore.edited(newer)["metadata"]["labels"] == {"pool": "new"}
    assert restore.edited(machine) == machine
    assert restore.edited(csi_node)
    removed = restore.edited(node("w1"))
    assert removed["spec"] == {"taints": [{"key": "node.kubernetes.io/unreachable", "effect": "NoSchedule"}]}
    assert removed["status"]["conditions"][0]["status"] == "Unknown"
    assert restore.edited(node("w3"))["spec"]["podCIDRs"] == ["10.1.3.0/24"]


def test_consent_deletes_only_nodes_that_are_still_removed(restore):
    restore([node("w1"), node("w2")], [node("w2")], deleted_nodes=["w1", "w2"])

    assert restore.writes == {key_of(node("w1")): None}


def test_undoing_the_removal_of_a_node_brings_its_pods_back(restore):
    owner = make("ReplicaSet", "web-1")

    restore([node("w1"), pod("web-a", owner=owner)], [pod("web-b", "", owner=owner, phase="Pending")])

    assert list(restore.writes) == [key_of(node("w1"))]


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


def test_pods_follow_a_replaced_worker_without_admission(restore):
    owners = network, webhook = make("DaemonSet", "network"), make("ReplicaSet", "webhook-1")
    newer_owner = make("DaemonSet", "newer")
    before = [node("w1"), pod("network-a", owner=network), pod("webhook-a", owner=webhook)]
    after = [node("w2"), pod("network-b", "w2", owner=network), pod("webhook-b", "w2", owner=webhook)]

    restore([*owners, *before], [*owners, *after, newer_owner, pod("newer-b", "w2", owner=newer_owner)])

    assert restore.edited(pod("webhook-a")) is None
    assert key_of(pod("newer-b")) not in restore.writes
    for name in ("network-b", "webhook-b"):
        added = restore.edited(pod(name))
        assert (added["spec"]["nodeName"], added["status"]) == ("w2", {"phase": "Pending", "qosClass": "BestEffort"})
        assert added["metadata"]["uid"] != f"uid-{name}"


def test_pods_do_not_return_to_a_worker_that_has_failed(restore):
    owner = make("ReplicaSet", "webhook-1")
    failed = node("w1", taints=["node.kubernetes.io/unreachable"])

    restore(
        [node("w1"), pod("old", owner=owner)],
        [failed, pod("old", owner=owner, **DELETING), pod("new", "w2", owner=owner)],
    )

    assert restore.edited(failed)["spec"] == failed["spec"]
    assert restore.edited(pod("old")) is None
    assert restore.edited(pod("new"))["spec"]["nodeName"] == "w2"


def test_newer_pod_of_a_stateful_set_stops_before_the_next_one_starts(restore):
    fields = {"owner": STATEFUL_SET, "spec": {"volumes": [CLAIM_VOLUME]}}

    assert restore([pod("db-0", **fields)], [pod("db-0", uid="new", **fields)]) == ["pod.overlaps db-0 prevented"]
    expected = {"uid": "new", "deletionTimestamp": "2026-08-20T04:30:30Z", "deletionGracePeriodSeconds": 30}
    assert restore.edited(pod("db-0"))["metadata"].items() >= expected.items()


# Changes that are only named


@pytest.mark.parametrize(
    ("kind", "storage"),
    [
        ("StatefulSet", {"volumeClaimTemplates": [{"metadata": {"name": "data"}}]}),
        ("StatefulSet", {"volumes": [{"name": "data", "hostPath": {"path": "/data"}}]}),
        ("Deployment", {"volumes": [CLAIM_VOLUME]}),
    ],
)
def test_downgrade_and_scale_down_of_a_workload_with_volumes_are_named(restore, kind, storage):
    restore([workload(kind, "db:16", **storage)], [workload(kind, "db:17", replicas=3, **storage)])

    downgrade, scale_down = summary_lines(restore.impact)
    assert "db in shop (db:17 to db:16)" in downgrade
    assert "To avoid the downgrade" in downgrade
    assert "3 replicas to 1" in scale_down


def test_downgrade_of_an_operators_pod_is_named(restore):
    old, new = (
        pod("db-1", uid=image, owner=make("Database", "db"), spec={"image": image, "volumes": [CLAIM_VOLUME]})
        for image in ("db:16", "db:17")
    )

    assert restore([old], [new]) == ["workload.downgraded db-1"]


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

    assert restore(old, new) == ["operator.reverted a"] * is_named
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
