"""Tests for detecting recent deletions, comparing object counts and diagnosing stuck deletions."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import timedelta

import pytest

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.objects.blockers import (
    ObjectBlocker,
    diagnose_stuck_deletion,
    explain_recreated_pvc,
    parse_webhook_failure,
)
from etcd_dr.domain.objects.deletions import ObjectDeletion, RecentDeletions, find_recent_deletions
from etcd_dr.domain.objects.inventory import (
    NamespaceLoss,
    ObjectCollection,
    ObjectCounts,
    SnapshotObjects,
    count_deletions_by_namespace,
    count_objects,
    find_namespace_losses,
    rank_affected_namespaces,
)
from etcd_dr.domain.objects.resources import ApiResource
from fakes.clock import START_TIME
from fakes.etcd_history import key_value
from fakes.objects import document, etcd_entry

CONFIG_MAP = "ConfigMap/a"
NAMESPACE = "Namespace/shop"
CRD = "CustomResourceDefinition/widgets.example.com"


def timestamp(seconds: int) -> str:
    return f"{START_TIME + timedelta(seconds=seconds):%Y-%m-%dT%H:%M:%SZ}"


class WriteHistory:
    """A sequence of writes to Kubernetes objects. Every write returns its revision, starting at 1."""

    def __init__(self) -> None:
        self._versions: list[KeyVersion] = []

    def create(self, reference: str, **fields: object) -> int:
        return self._put(*etcd_entry(reference, **fields), version=1)

    def update(self, reference: str, **fields: object) -> int:
        return self._put(*etcd_entry(reference, **fields), version=2)

    def mark_terminating(self, reference: str, *, seconds: int = 0) -> int:
        return self.update(reference, deletionTimestamp=timestamp(seconds))

    def renew_lease(self, *, seconds: int) -> int:
        return self.update("Lease", spec={"renewTime": timestamp(seconds)})

    def delete(self, reference: str, **fields: object) -> int:
        revision = len(self._versions) + 1
        self._versions.append(KeyVersion(etcd_entry(reference, **fields)[0], revision, None))
        return revision

    def find_deletions(self) -> RecentDeletions:
        return find_recent_deletions(reversed(self._versions))

    def deletion_of(self, reference: str) -> ObjectDeletion:
        return self.find_deletions().deletions[etcd_entry(reference)[0]]

    def _put(self, key: bytes, value: bytes, *, version: int) -> int:
        revision = len(self._versions) + 1
        self._versions.append(KeyVersion(key, revision, value, revision, version))
        return revision


@pytest.fixture
def history() -> WriteHistory:
    return WriteHistory()


def assert_deletion(
    deletion: ObjectDeletion,
    *,
    last_good: int,
    end: int,
    deleted_with: str = "",
    is_terminating: bool = False,
    is_recreated: bool = False,
) -> None:
    assert deletion.last_good_revision == last_good
    assert deletion.end_revision == end
    assert deletion.deleted_with == deleted_with
    assert deletion.is_terminating == is_terminating
    assert deletion.is_recreated == is_recreated
    if not deleted_with:
        assert deletion.start_revision == last_good + 1


def test_detects_an_immediate_deletion(history: WriteHistory) -> None:
    updated = history.update(CONFIG_MAP)
    deleted = history.delete(CONFIG_MAP)

    assert_deletion(history.deletion_of(CONFIG_MAP), last_good=updated, end=deleted)


def test_terminating_version_is_not_the_last_good_state(history: WriteHistory) -> None:
    updated = history.update(CONFIG_MAP)
    history.mark_terminating(CONFIG_MAP)
    history.mark_terminating(CONFIG_MAP)
    deleted = history.delete(CONFIG_MAP)

    assert_deletion(history.deletion_of(CONFIG_MAP), last_good=updated, end=deleted)


def test_detects_a_namespace_that_is_still_terminating(history: WriteHistory) -> None:
    updated = history.update(CONFIG_MAP)
    history.mark_terminating(NAMESPACE)

    assert_deletion(history.deletion_of(NAMESPACE), last_good=updated, end=0, is_terminating=True)


def test_detects_that_a_deleted_object_was_recreated(history: WriteHistory) -> None:
    updated = history.update(CONFIG_MAP)
    deleted = history.delete(CONFIG_MAP)
    history.create(CONFIG_MAP)

    assert_deletion(history.deletion_of(CONFIG_MAP), last_good=updated, end=deleted, is_recreated=True)


def test_uses_the_last_of_two_deletions(history: WriteHistory) -> None:
    history.delete(CONFIG_MAP)
    created = history.create(CONFIG_MAP)
    deleted = history.delete(CONFIG_MAP)

    assert_deletion(history.deletion_of(CONFIG_MAP), last_good=created, end=deleted)


def test_ignores_updates_made_while_the_namespace_is_terminating(history: WriteHistory) -> None:
    updated = history.update(CONFIG_MAP)
    history.mark_terminating(NAMESPACE)
    history.update(CONFIG_MAP)
    deleted = history.delete(CONFIG_MAP)
    history.delete(NAMESPACE)

    assert_deletion(history.deletion_of(CONFIG_MAP), last_good=updated, end=deleted, deleted_with="namespace shop")


def test_attributes_the_deletion_of_a_custom_resource_to_its_crd(history: WriteHistory) -> None:
    updated = history.update(CONFIG_MAP)
    history.mark_terminating(CRD)
    deleted = history.delete("Widget")
    history.delete(CRD)

    assert_deletion(history.deletion_of("Widget"), last_good=updated, end=deleted, deleted_with="its definition")


def test_does_not_attribute_an_earlier_deletion_to_the_namespace(history: WriteHistory) -> None:
    deleted = history.delete(CONFIG_MAP)
    history.mark_terminating(NAMESPACE)
    history.delete(NAMESPACE)

    assert_deletion(history.deletion_of(CONFIG_MAP), last_good=0, end=deleted)


def test_does_not_attribute_a_deletion_to_an_earlier_namespace_of_the_same_name(history: WriteHistory) -> None:
    history.mark_terminating(NAMESPACE)
    history.delete(NAMESPACE)
    history.create(NAMESPACE)
    created = history.create(CONFIG_MAP)
    deleted = history.delete(CONFIG_MAP)

    assert_deletion(history.deletion_of(CONFIG_MAP), last_good=created, end=deleted)


def test_ignores_events_but_not_a_custom_kind_called_event(history: WriteHistory) -> None:
    history.create(CONFIG_MAP)
    history.update(CONFIG_MAP)
    history.delete("Event")
    history.delete("Event", apiVersion="example.com/v1")

    key = b"/registry/example.com/events/shop/a"
    assert history.find_deletions().deletions == {key: ObjectDeletion(key, 4, 3, end_revision=4)}


def test_deletion_time_comes_from_the_next_lease_renewal(history: WriteHistory) -> None:
    history.renew_lease(seconds=0)
    history.delete(CONFIG_MAP)
    history.renew_lease(seconds=10)

    assert history.deletion_of(CONFIG_MAP).at == START_TIME + timedelta(seconds=10)


def test_deletion_time_comes_from_the_next_creation_if_no_lease_is_renewed(history: WriteHistory) -> None:
    history.delete(CONFIG_MAP)
    history.create("ConfigMap/b", creationTimestamp=timestamp(0))

    assert history.deletion_of(CONFIG_MAP).at == START_TIME


def test_deletion_time_ignores_the_old_timestamp_of_a_stuck_namespace(history: WriteHistory) -> None:
    history.renew_lease(seconds=0)
    history.delete(CONFIG_MAP)
    history.mark_terminating(NAMESPACE, seconds=-18000)
    history.renew_lease(seconds=10)

    assert history.deletion_of(CONFIG_MAP).at == START_TIME + timedelta(seconds=10)


def test_deletion_time_is_unknown_if_no_write_has_a_timestamp(history: WriteHistory) -> None:
    """Revisions in etcd have no timestamps of their own."""
    history.delete(CONFIG_MAP)

    assert history.deletion_of(CONFIG_MAP).at is None
    assert history.find_deletions().revision_times.time_of(5) is None


def test_revision_times_start_at_the_first_write_with_a_timestamp(history: WriteHistory) -> None:
    updated = history.update(CONFIG_MAP)
    renewed = history.renew_lease(seconds=0)
    history.delete(CONFIG_MAP)
    history.renew_lease(seconds=10)

    times = history.find_deletions().revision_times

    assert not times.covers(updated)
    assert times.covers(renewed)


@dataclass(frozen=True)
class Objects:
    """A number of objects of one kind."""

    count: int
    kind: str
    namespace: str = "shop"
    prefix: str = "/registry"


def counts_of(*groups: Objects, encrypted: bool = False) -> ObjectCounts:
    # The namespaces `default` and `kube-system` identify the key prefix of a cluster.
    names = ["default", "kube-system", *map(str, range(40))]
    live = []
    for group in groups:
        for name in names[: group.count]:
            key, value = etcd_entry(group.kind, name=name, namespace=group.namespace, prefix=group.prefix)
            record = key_value(key, create=2, mod=2, version=1, value=b"k8s:enc:aescbc:v1:k:x" if encrypted else value)
            live.append((key, memoryview(record)))
    return count_objects(live)


def lost(namespace: str, *, is_gone: bool = False, prefix: str = "/registry", **kinds: int) -> NamespaceLoss:
    return NamespaceLoss(namespace, tuple(kinds.items()), is_gone=is_gone, prefix=prefix)


def test_objects_are_counted_by_kind_and_namespace() -> None:
    """Keys that are not API objects are ignored."""
    assert count_objects((key, memoryview(b"")) for key in (b"/registry/masterleases/a", b"compact_rev_key")) == {}
    assert counts_of(Objects(3, "Deployment"), Objects(2, "Namespace", namespace="")) == {
        ObjectCollection("shop", "deployments", "Deployment", "apps"): 3,
        ObjectCollection("", "namespaces", "Namespace", ""): 2,
    }


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        pytest.param([Objects(3, "ConfigMap")], [Objects(3, "ConfigMap")], [], id="unchanged"),
        pytest.param(
            [Objects(3, "ConfigMap")], [Objects(1, "ConfigMap")], [lost("shop", ConfigMap=2)], id="some deleted"
        ),
        pytest.param([Objects(3, "ConfigMap")], [], [lost("shop", is_gone=True, ConfigMap=3)], id="all deleted"),
        pytest.param([Objects(1, "ConfigMap")], [Objects(4, "ConfigMap")], [], id="some added"),
        pytest.param(
            [Objects(40, "Pod"), Objects(1, "ConfigMap")],
            [Objects(1, "ConfigMap")],
            [],
            id="pods are ignored because every rollout deletes them",
        ),
        pytest.param(
            [Objects(2, "ClusterRole", namespace="")],
            [Objects(1, "ClusterRole", namespace="")],
            [lost("", ClusterRole=1)],
            id="cluster-scoped objects",
        ),
        pytest.param(
            [Objects(2, "Namespace", namespace="")],
            [Objects(1, "Namespace", namespace="")],
            [],
            id="empty namespace is ignored",
        ),
        pytest.param(
            [
                Objects(1, "ConfigMap", namespace="a"),
                Objects(3, "ConfigMap", namespace="b"),
                Objects(5, "Deployment", namespace="b"),
            ],
            [],
            [lost("b", is_gone=True, Deployment=5, ConfigMap=3), lost("a", is_gone=True, ConfigMap=1)],
            id="largest loss first",
        ),
    ],
)
def test_reports_losses_by_namespace(
    before: list[Objects], after: list[Objects], expected: list[NamespaceLoss]
) -> None:
    assert find_namespace_losses(counts_of(*before), counts_of(*after)) == tuple(expected)


def test_enabling_encryption_is_not_reported_as_a_loss() -> None:
    """The kind of an encrypted object is inferred from its key."""
    objects = [Objects(5, "Deployment"), Objects(2, "ClusterRole", namespace="")]

    assert find_namespace_losses(counts_of(*objects), counts_of(*objects, encrypted=True)) == ()


def test_reports_lost_custom_resources_that_share_a_builtin_kind_name() -> None:
    """No kubelet recreates a Longhorn Node, and a Knative Service is not a core Service."""
    nodes = {ObjectCollection("", "nodes", "Node", group): 3 for group in ("", "longhorn.io")}
    builtin, custom = (ObjectCollection("shop", "services", "Service", group) for group in ("", "serving.knative.dev"))

    assert find_namespace_losses(nodes, {}) == (lost("", Node=3),)
    assert find_namespace_losses({builtin: 5, custom: 3}, {builtin: 1})[0].kinds == (
        ("Service", 4),
        ("Service.serving.knative.dev", 3),
    )


def test_clusters_that_share_an_etcd_are_counted_separately() -> None:
    """Otherwise, new objects in one cluster would hide a loss in the other."""
    namespaces = [Objects(2, "Namespace", namespace="", prefix=prefix) for prefix in ("/k8s/a", "/k8s/b")]
    before = counts_of(*namespaces, Objects(5, "ConfigMap", prefix="/k8s/a"))
    after = counts_of(*namespaces, Objects(5, "ConfigMap", prefix="/k8s/b"))

    assert find_namespace_losses(before, after) == (lost("shop", is_gone=True, prefix="/k8s/a", ConfigMap=5),)


def test_namespace_that_several_clusters_lost_counts_once() -> None:
    """The namespace is ranked by its total loss across the clusters."""
    before = {
        ObjectCollection("shop", "configmaps", "ConfigMap", "", prefix): n for prefix, n in (("/a", 50), ("/b", 1))
    }
    before[ObjectCollection("cart", "configmaps", "ConfigMap", "", "/a")] = 20
    then = SnapshotObjects("1", START_TIME, before)
    now = SnapshotObjects("2", START_TIME, {})

    assert now.compared_with(then).most_affected_namespaces == ("shop", "cart")


def test_counting_stops_early_in_a_database_without_kubernetes() -> None:
    """Counters for millions of distinct prefixes would exhaust the memory."""
    numbers = iter(range(1_000_000))

    assert count_objects((b"/service/%d/lock" % number, memoryview(b"\x0a\x01a")) for number in numbers) == {}
    assert next(numbers) < 20_000


def test_ranking_omits_namespaces_with_comparatively_few_deletions() -> None:
    """A job that is cleaned up while another namespace is deleted is unrelated."""
    deleted = [b"/registry/configmaps/shop/%d" % n for n in range(50)]
    deleted += [b"/registry/deployments/cart/%d" % n for n in range(20)]
    deleted += [b"/registry/secrets/ci/one", b"/registry/clusterroles/one", b"/registry/ranges/serviceips"]
    deleted += [b"/registry/pods/web/%d" % n for n in range(90)]

    changes = [KeyVersion(b"/registry/configmaps/back/one", 9, b"there again")]
    changes += [KeyVersion(key, 8, None) for key in [*deleted, *(b"/registry/configmaps/back/one" for _ in range(90))]]

    assert rank_affected_namespaces(count_deletions_by_namespace(changes)) == ("shop", "cart")
    assert rank_affected_namespaces({}) == ()


NAMESPACES = ApiResource("", "v1", "Namespace", "namespaces", is_namespaced=False)
WIDGETS = ApiResource("example.com", "v1", "Widget", "widgets", is_namespaced=True)
PVCS = ApiResource("", "v1", "PersistentVolumeClaim", "persistentvolumeclaims", is_namespaced=True)
VOLUMES = ApiResource("", "v1", "PersistentVolume", "persistentvolumes", is_namespaced=False)
CRDS = ApiResource("apiextensions.k8s.io", "v1", "CustomResourceDefinition", "crds", is_namespaced=False)

# The messages are quoted from the namespace controller of Kubernetes 1.20.2.
CONDITIONS = {
    "NamespaceDeletionDiscoveryFailure": "Discovery failed for some groups, 1 failing: unable to retrieve the complete "
    "list of server APIs: metrics.k8s.io/v1beta1: the server is currently unable to handle the request",
    "NamespaceContentRemaining": "Some resources are remaining: persistentvolumeclaims. has 1 resource instances, "
    "widgets.example.com has 2 resource instances",
    "NamespaceFinalizersRemaining": "Some content in the namespace has finalizers remaining: example.com/hold in 2 "
    "resource instances, kubernetes.io/pvc-protection in 1 resource instances",
}


def diagnose_namespace(*true_conditions: str) -> ObjectBlocker:
    """Diagnose a terminating namespace. The controller also lists the other conditions, with the status False."""
    conditions = [
        {"type": name, "message": message, "status": str(name in true_conditions)}
        for name, message in CONDITIONS.items()
    ]
    live = document("Namespace/shop", spec={"finalizers": ["kubernetes"]}, status={"conditions": conditions})
    return diagnose_stuck_deletion(live, NAMESPACES)


def test_diagnoses_a_namespace_blocked_by_an_unavailable_api_service() -> None:
    blocker = diagnose_namespace("NamespaceDeletionDiscoveryFailure")

    assert "v1beta1.metrics.k8s.io" in blocker.cause
    assert "kubectl delete apiservice v1beta1.metrics.k8s.io" in blocker.next_step
    assert "finalizer" not in blocker.cause + blocker.next_step


def test_diagnoses_a_namespace_blocked_by_its_remaining_contents() -> None:
    blocker = diagnose_namespace("NamespaceContentRemaining", "NamespaceFinalizersRemaining")

    assert "widgets.example.com (2)" in blocker.cause
    assert "example.com/hold (2)" in blocker.cause
    assert "pvc-protection (1)" in blocker.cause
    assert "kubectl get persistentvolumeclaims,widgets.example.com -n shop" in blocker.next_step


def test_namespace_without_a_true_condition_has_no_blocker() -> None:
    assert diagnose_namespace() == ObjectBlocker(cause="", next_step="")


def test_gives_a_hint_for_an_unreachable_webhook_but_not_for_a_denial() -> None:
    """The pods of an unreachable webhook may never return. A denial is not a reason to delete a webhook."""
    missing = 'Internal error occurred: failed calling webhook "policy.example.com": service "gone" not found'

    assert parse_webhook_failure(missing).name == "policy.example.com"
    assert parse_webhook_failure('admission webhook "policy.example.com" denied the request') is None


def test_suggested_patch_removes_only_one_finalizer() -> None:
    """Another finalizer on the object may protect data."""
    next_step = diagnose_stuck_deletion(
        document("Widget", finalizers=["other.com/x", "example.com/hold"]), WIDGETS
    ).next_step

    path = '"path":"/metadata/finalizers/1"'
    patch = f'[{{"op":"test",{path},"value":"example.com/hold"}},{{"op":"remove",{path}}}]'
    assert f"kubectl patch widgets.example.com a -n shop --type=json -p '{patch}'" in next_step


PROTECTIVE_FINALIZERS = {
    "kubernetes.io/pvc-protection": (PVCS, "kubectl describe persistentvolumeclaims a"),
    "snapshot.storage.kubernetes.io/pvc-as-source-protection": (PVCS, "kubectl describe persistentvolumeclaims a"),
    "kubernetes.io/pv-protection": (VOLUMES, "Retain"),
    "external-provisioner.volume.kubernetes.io/finalizer": (VOLUMES, "Retain"),
    "external-attacher/ebs-csi-aws-com": (VOLUMES, "kubectl get volumeattachments"),
    "customresourcecleanup.apiextensions.k8s.io": (CRDS, "kubectl get a -A"),
    "foregroundDeletion": (WIDGETS, ""),
}


@pytest.mark.parametrize("finalizer", PROTECTIVE_FINALIZERS)
def test_never_suggests_removing_a_finalizer_that_protects_data(finalizer: str) -> None:
    """Removing it could delete the disk of a running database."""
    resource, command = PROTECTIVE_FINALIZERS[finalizer]

    cause, next_step = diagnose_stuck_deletion({"metadata": {"name": "a", "finalizers": [finalizer]}}, resource)

    assert finalizer in cause
    assert command in next_step
    assert "/metadata/finalizers" not in next_step


def test_steps_for_a_recreated_pvc_retain_both_volumes_before_deleting_it() -> None:
    blocker = explain_recreated_pvc(
        claim="data-db-0", namespace="shop", old_volume="old", new_volume="new", stateful_set=("db", 3)
    )

    steps = [
        "kubectl patch pv old new",
        "kubectl scale statefulset db -n shop --replicas=0",
        "kubectl delete pvc data-db-0 -n shop",
        "kubectl patch pv old -p",
        "kubectl scale statefulset db -n shop --replicas=3",
    ]
    positions = [blocker.next_step.index(step) for step in steps]
    assert positions == sorted(positions)
