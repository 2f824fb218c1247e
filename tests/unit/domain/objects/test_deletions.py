"""What vanished: in the last minutes with its last good state, between two snapshots by count, and what does not go.

A story is what was written, from revision 1 on. Each word is an object of OBJECTS with what happened to it: `+` made,
`~` written, `!` asked to go, `-` deleted. Behind `@` stand the seconds after MORNING that the write tells.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import timedelta

import pytest

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.objects.blockers import (
    ObjectBlocker,
    diagnose_stuck_deletion,
    explain_recreated_pvc,
    webhook_failure_hint,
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
from fakes.clock import MORNING
from fakes.etcd_history import key_value
from fakes.objects import document, entry

OBJECTS = {
    "cm": "ConfigMap",
    "other": "ConfigMap/b",
    "ns": "Namespace/shop",
    "crd": "CustomResourceDefinition/widgets.example.com",
    "widget": "Widget",
    "lease": "Lease",
    "event": "Event",
    "party": "example.com/v1 Event",
}


def recent(story: str) -> RecentDeletions:
    written = []
    for revision, word in enumerate(story.split(), start=1):
        verb, (name, is_timed, seconds) = word[0], word[1:].partition("@")
        at = f"{MORNING + timedelta(seconds=int(seconds or 0)):%Y-%m-%dT%H:%M:%SZ}"
        told = {"!": {"deletionTimestamp": at}, "+": {"creationTimestamp": at}, "~": {"spec": {"renewTime": at}}}
        key, value = entry(OBJECTS[name], **(told[verb] if is_timed or verb == "!" else {}))
        version = KeyVersion(key, revision, value, revision, 1 if verb == "+" else 2)
        written.append(KeyVersion(key, revision, None) if verb == "-" else version)
    return find_recent_deletions(reversed(written))


def deletion(story: str, name: str = "cm") -> ObjectDeletion:
    return recent(story).deletions[entry(OBJECTS[name])[0]]


# The story, the object, the revisions of its last good state and of its end, and what else is said of it.
DELETIONS = [
    pytest.param("~cm -cm", "cm", 1, 2, "", id="a ConfigMap goes at once"),
    pytest.param("~cm !cm !cm -cm", "cm", 1, 4, "", id="what a finalizer held is no good state"),
    pytest.param("~cm !ns", "ns", 1, 0, "going", id="a namespace may hang for days"),
    pytest.param("~cm -cm +cm", "cm", 1, 2, "back", id="somebody may have made it again"),
    pytest.param("-cm +cm -cm", "cm", 2, 3, "", id="of two deletions the last one counts"),
    pytest.param(
        "~cm !ns ~cm -cm -ns", "cm", 1, 4, "namespace shop", id="controllers write to what goes with its namespace"
    ),
    pytest.param(
        "~cm !crd -widget -crd", "widget", 1, 3, "its definition", id="a definition takes its resources along"
    ),
    pytest.param("-cm !ns -ns", "cm", 0, 1, "", id="what went before its namespace may have been meant"),
    pytest.param("!ns -ns +ns +cm -cm", "cm", 4, 5, "", id="the next namespace of that name is another one"),
]


@pytest.mark.parametrize(("story", "name", "before", "ended", "said"), DELETIONS)
def test_deletion_has_its_last_good_state(story: str, name: str, before: int, ended: int, said: str) -> None:
    gone = deletion(story, name)

    assert (gone.last_good_revision, gone.end_revision) == (before, ended)
    assert gone.deleted_with + "going" * gone.is_terminating + "back" * gone.is_recreated == said
    assert gone.deleted_with or gone.start_revision == before + 1


def test_what_lives_or_comes_and_goes_by_itself_is_no_deletion() -> None:
    """But for custom resources that happen to have such a name."""
    key = b"/registry/example.com/events/shop/a"

    assert recent("+cm ~cm -event -lease -party").deletions == {key: ObjectDeletion(key, 5, 4, end_revision=5)}


@pytest.mark.parametrize(
    ("story", "seconds"),
    [
        pytest.param("~lease@0 -cm ~lease@10", 10, id="a Lease is renewed every few seconds"),
        pytest.param("-cm +other@0", 0, id="where nodes are silent, new objects tell"),
        pytest.param("~lease@0 -cm !ns@-18000 ~lease@10", 10, id="a namespace that hangs says when it was asked to go"),
        pytest.param("-cm", None, id="etcd has no clock"),
    ],
)
def test_time_of_a_deletion_is_that_of_the_next_write_with_one(story: str, seconds: int | None) -> None:
    assert deletion(story).at == (None if seconds is None else MORNING + timedelta(seconds=seconds))


def test_clock_begins_with_the_first_write_that_tells_a_time() -> None:
    clock = recent("~cm ~lease@0 -cm ~lease@10").revision_times

    assert (clock.covers(1), clock.covers(2), recent("-cm").revision_times.time_of(5)) == (False, True, None)


def counted(objects: str, *, sealed: bool = False, prefixes: Mapping[str, str] | None = None) -> ObjectCounts:
    """Count objects that are said as `KIND NAMESPACE NUMBER, ...`, with `-` for no namespace; `prefixes` have more."""
    live = []
    for prefix, said in {"/registry": objects, **(prefixes or {})}.items():
        for kind, namespace, number in map(str.split, filter(None, said.split(", "))):
            for name in ["default", "kube-system", *map(str, range(40))][: int(number)]:
                key, value = entry(kind, name=name, namespace=namespace.strip("-"), prefix=prefix)
                record = key_value(key, create=2, mod=2, version=1, value=b"k8s:enc:aescbc:v1:k:x" if sealed else value)
                live.append((key, memoryview(record)))
    return count_objects(live)


def lost(namespace: str, *, is_gone: bool = False, prefix: str = "/registry", **kinds: int) -> NamespaceLoss:
    return NamespaceLoss(namespace, tuple(kinds.items()), is_gone=is_gone, prefix=prefix)


def test_objects_are_counted_by_kind_and_namespace() -> None:
    """What is no object of the API does not count."""
    assert count_objects((key, memoryview(b"")) for key in (b"/registry/masterleases/a", b"compact_rev_key")) == {}
    assert counted("Deployment shop 3, Namespace - 2") == {
        ObjectCollection("shop", "deployments", "Deployment", "apps"): 3,
        ObjectCollection("", "namespaces", "Namespace", ""): 2,
    }


@pytest.mark.parametrize(
    ("before", "after", "told"),
    [
        pytest.param("ConfigMap shop 3", "ConfigMap shop 3", [], id="as many"),
        pytest.param("ConfigMap shop 3", "ConfigMap shop 1", [lost("shop", ConfigMap=2)], id="fewer"),
        pytest.param("ConfigMap shop 3", "", [lost("shop", is_gone=True, ConfigMap=3)], id="none"),
        pytest.param("ConfigMap shop 1", "ConfigMap shop 4", [], id="more"),
        pytest.param("Pod shop 40, ConfigMap shop 1", "ConfigMap shop 1", [], id="pods go with every rollout"),
        pytest.param("ClusterRole - 2", "ClusterRole - 1", [lost("", ClusterRole=1)], id="of the cluster"),
        pytest.param("Namespace - 2", "Namespace - 1", [], id="a namespace is told by what was in it"),
        pytest.param(
            "ConfigMap a 1, ConfigMap b 3, Deployment b 5",
            "",
            [lost("b", is_gone=True, Deployment=5, ConfigMap=3), lost("a", is_gone=True, ConfigMap=1)],
            id="the greatest loss first",
        ),
    ],
)
def test_what_vanished_is_told_by_namespace(before: str, after: str, told: list[NamespaceLoss]) -> None:
    assert find_namespace_losses(counted(before), counted(after)) == tuple(told)


def test_objects_that_become_encrypted_have_not_vanished() -> None:
    """The kind of an encrypted object is a guess by its key."""
    objects = "Deployment shop 5, ClusterRole - 2"

    assert find_namespace_losses(counted(objects), counted(objects, sealed=True)) == ()


def test_custom_resources_are_missed_whatever_they_are_called() -> None:
    """Longhorn's Nodes hold what no kubelet makes again, and three Services that are gone may be Knative's."""
    nodes = {ObjectCollection("", "nodes", "Node", group): 3 for group in ("", "longhorn.io")}
    own, custom = (ObjectCollection("shop", "services", "Service", group) for group in ("", "serving.knative.dev"))

    assert find_namespace_losses(nodes, {}) == (lost("", Node=3),)
    assert find_namespace_losses({own: 5, custom: 3}, {own: 1})[0].kinds == (
        ("Service", 4),
        ("Service.serving.knative.dev", 3),
    )


def test_clusters_that_share_an_etcd_are_counted_apart() -> None:
    """Else what one loses and the other gains would be no loss."""
    empty, full = "Namespace - 2", "Namespace - 2, ConfigMap shop 5"
    before, after = (counted("", prefixes={"/k8s/a": a, "/k8s/b": b}) for a, b in ((full, empty), (empty, full)))

    assert find_namespace_losses(before, after) == (lost("shop", is_gone=True, prefix="/k8s/a", ConfigMap=5),)


def test_namespace_that_several_clusters_lost_counts_once() -> None:
    """It is named by all that it lost, wherever that was."""
    before = {
        ObjectCollection("shop", "configmaps", "ConfigMap", "", prefix): n for prefix, n in (("/a", 50), ("/b", 1))
    }
    before[ObjectCollection("cart", "configmaps", "ConfigMap", "", "/a")] = 20
    then, now = SnapshotObjects("1", MORNING, before), SnapshotObjects("2", MORNING, {})

    assert now.compared_with(then).most_affected_namespaces == ("shop", "cart")


def test_nothing_is_counted_where_etcd_serves_something_else() -> None:
    """Ten million keys in as many folders are not held in memory."""
    numbers = iter(range(1_000_000))

    assert count_objects((b"/service/%d/lock" % each, memoryview(b"\x0a\x01a")) for each in numbers) == {}
    assert next(numbers) < 20_000


def test_namespaces_that_lost_little_beside_the_others_are_not_named() -> None:
    """A job that is cleaned up while a namespace is deleted has nothing to do with it."""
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
CLAIMS = ApiResource("", "v1", "PersistentVolumeClaim", "persistentvolumeclaims", is_namespaced=True)
VOLUMES = ApiResource("", "v1", "PersistentVolume", "persistentvolumes", is_namespaced=False)
DEFINITIONS = ApiResource("apiextensions.k8s.io", "v1", "CustomResourceDefinition", "crds", is_namespaced=False)

# As the namespace controller of Kubernetes 1.20.2 wrote them.
CONDITIONS = {
    "NamespaceDeletionDiscoveryFailure": "Discovery failed for some groups, 1 failing: unable to retrieve the complete "
    "list of server APIs: metrics.k8s.io/v1beta1: the server is currently unable to handle the request",
    "NamespaceContentRemaining": "Some resources are remaining: persistentvolumeclaims. has 1 resource instances, "
    "widgets.example.com has 2 resource instances",
    "NamespaceFinalizersRemaining": "Some content in the namespace has finalizers remaining: example.com/hold in 2 "
    "resource instances, kubernetes.io/pvc-protection in 1 resource instances",
}


def hold_of_namespace(ending: str) -> ObjectBlocker:
    """The conditions whose name ends so are true; the controller leaves the others there, as False."""
    told = [{"type": name, "message": said, "status": str(name.endswith(ending))} for name, said in CONDITIONS.items()]
    live = document("Namespace/shop", spec={"finalizers": ["kubernetes"]}, status={"conditions": told})
    return diagnose_stuck_deletion(live, NAMESPACES)


def test_namespace_is_held_by_an_api_without_a_server_or_by_what_is_left_in_it() -> None:
    api, left = hold_of_namespace("Failure"), hold_of_namespace("Remaining")

    assert ("v1beta1.metrics.k8s.io" in api.cause, "finalizer" in "".join(api)) == (True, False)
    assert "kubectl delete apiservice v1beta1.metrics.k8s.io" in api.next_step
    assert all(each in left.cause for each in ("widgets.example.com (2)", "example.com/hold (2)", "pvc-protection (1)"))
    assert "kubectl get persistentvolumeclaims,widgets.example.com -n shop" in left.next_step
    assert hold_of_namespace("none of them") == ("", "")


def test_webhook_that_does_not_answer_is_named() -> None:
    """Its pods may never come back. What a webhook answers is no reason to delete it."""
    missing = 'Internal error occurred: failed calling webhook "policy.example.com": service "gone" not found'

    assert "policy.example.com" in webhook_failure_hint(missing)
    assert webhook_failure_hint('admission webhook "policy.example.com" denied the request') == ""


def test_way_past_a_finalizer_takes_off_that_one_alone() -> None:
    """Beside it may be one that keeps data."""
    way_on = diagnose_stuck_deletion(
        document("Widget", finalizers=["other.com/x", "example.com/hold"]), WIDGETS
    ).next_step

    path = '"path":"/metadata/finalizers/1"'
    patch = f'[{{"op":"test",{path},"value":"example.com/hold"}},{{"op":"remove",{path}}}]'
    assert f"kubectl patch widgets.example.com a -n shop --type=json -p '{patch}'" in way_on


KEEP_DATA = {
    "kubernetes.io/pvc-protection": (CLAIMS, "kubectl describe persistentvolumeclaims a"),
    "snapshot.storage.kubernetes.io/pvc-as-source-protection": (CLAIMS, "kubectl describe persistentvolumeclaims a"),
    "kubernetes.io/pv-protection": (VOLUMES, "Retain"),
    "external-provisioner.volume.kubernetes.io/finalizer": (VOLUMES, "Retain"),
    "external-attacher/ebs-csi-aws-com": (VOLUMES, "kubectl get volumeattachments"),
    "customresourcecleanup.apiextensions.k8s.io": (DEFINITIONS, "kubectl get a -A"),
    "foregroundDeletion": (WIDGETS, ""),
}


@pytest.mark.parametrize("finalizer", KEEP_DATA)
def test_finalizer_that_keeps_data_is_never_taken_off_by_hand(finalizer: str) -> None:
    """The disk of a running database would go with it."""
    resource, command = KEEP_DATA[finalizer]

    cause, way_on = diagnose_stuck_deletion({"metadata": {"name": "a", "finalizers": [finalizer]}}, resource)

    assert (finalizer in cause, command in way_on, "/metadata/finalizers" in way_on) == (True, True, False)


def test_claim_on_a_new_disk_leads_back_to_the_old_one_and_loses_neither() -> None:
    """Both volumes are kept before anything is deleted."""
    hold = explain_recreated_pvc(
        claim="data-db-0", namespace="shop", old_volume="old", new_volume="new", stateful_set=("db", 3)
    )

    steps = [
        "kubectl patch pv old new",
        "kubectl scale statefulset db -n shop --replicas=0",
        "kubectl delete pvc data-db-0 -n shop",
        "kubectl patch pv old -p",
        "kubectl scale statefulset db -n shop --replicas=3",
    ]
    places = [hold.next_step.index(step) for step in steps]
    assert places == sorted(places)
