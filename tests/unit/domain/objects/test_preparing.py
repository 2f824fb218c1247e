"""What is sent of a stored object: in a version that is served, and without what would get it refused or collected.

A row of CREATED or REPLACED has a kind, the fields of the stored object, and those of what is sent.
"""

from __future__ import annotations

import json
from copy import deepcopy
from typing import Any

import pytest

from etcd_dr.domain.objects.body import ObjectBody
from etcd_dr.domain.objects.preparation import (
    managed_fields,
    prepare_for_create,
    prepare_for_replace,
    replace_uids,
    with_empty_volume,
    with_new_addresses,
    with_temporary_name,
)
from etcd_dr.domain.objects.resources import ApiResource, ApiResources, convert_crd_to_v1, convert_to_served_version
from etcd_dr.domain.objects.stored import StoredObject
from fakes.objects import GOING, document, found, message, numbered, owned, owner
from fakes.stored_objects import Document, document_of
from rows import rows

OLD, NEW = "11111111-2222-3333-4444-555555555555", "99999999-8888-7777-6666-555555555555"
CLAIM, VOLUME, ACCOUNT = "PersistentVolumeClaim", "PersistentVolume", "ServiceAccount"
TEAM = {"team": "shop"}
BOUND = {"pv.kubernetes.io/bind-completed": "yes", "pv.kubernetes.io/bound-by-controller": "yes", **TEAM}
REFERENCE = {"namespace": "shop", "name": "data"}
THEN, NOW = ({"spec": {"claimRef": {**REFERENCE, "uid": uid, "resourceVersion": uid[0]}}} for uid in (OLD, NEW))
OF_A_JOB = {"controller-uid": "u1", "batch.kubernetes.io/controller-uid": "u1", **TEAM}
SELECTOR = {"matchLabels": {"controller-uid": "u1"}}
TOKEN, NAMED = "kubernetes.io/service-account-token", {"kubernetes.io/service-account.name": "web"}
TOKEN_DATA = dict.fromkeys(("token", "ca.crt", "namespace", "extra"), "YQ==")
SERVICE = {"clusterIP": "10.0.0.7", "clusterIPs": ["10.0.0.7"], "ports": [{"port": 80, "nodePort": 30080}]}
LIVING = {"ownerReferences": [owner("Widget", "living")]}


def job(labels: Document, **spec: Any) -> Document:
    return {"labels": labels, "spec": {"template": {"metadata": {"labels": labels}}, **spec}}


def pod(*volumes: str, **spec: Any) -> Document:
    containers = [{"name": "web", "volumeMounts": [{"name": each, "mountPath": f"/{each}"} for each in volumes]}]
    named = [{"name": each} for each in volumes]
    return {"spec": {"volumes": named, "containers": containers, "initContainers": containers, **spec}}


def secrets(*names: str) -> Document:
    return {"secrets": [{"name": each} for each in names]}


def sent(each: StoredObject) -> Document:
    return document_of(each.encoded())


CREATED = {
    "only living owners stay": ("Secret", {"ownerReferences": [owner("Widget"), owner("Widget", "living")]}, LIVING),
    "a ReplicaSet is taken over again": ("ReplicaSet", {"ownerReferences": [owner("Deployment", "living")]}, {}),
    "a deletion's finalizers go": ("Pod", {"finalizers": ["foregroundDeletion", "a", "orphan"]}, {"finalizers": ["a"]}),
    "with the marks of its binding a claim would be Lost": (CLAIM, {"annotations": BOUND}, {"annotations": TEAM}),
    "a claim keeps its volume": (CLAIM, *[{"spec": {"volumeName": "v1"}}] * 2),
    "a volume forgets which life of its claim it had": (VOLUME, THEN, {"spec": {"claimRef": REFERENCE}}),
    "the server makes a Job's selector, and refuses an old one": ("Job", job(OF_A_JOB, selector=SELECTOR), job(TEAM)),
    "a selector that a person wrote stays": ("Job", *[job(OF_A_JOB, selector=SELECTOR, manualSelector=True)] * 2),
    "with the old account's uid a token would be deleted": (
        "Secret",
        {"type": TOKEN, "annotations": {"kubernetes.io/service-account.uid": "u1", **NAMED}, "data": TOKEN_DATA},
        {"type": TOKEN, "annotations": NAMED, "data": {"extra": "YQ=="}},
    ),
    "data of other Secrets stay": ("Secret", *[{"type": "Opaque", "data": TOKEN_DATA}] * 2),
    "an account forgets old tokens": (ACCOUNT, secrets("web-token-abcde", "registry"), secrets("registry")),
    "a pod's node and token are chosen anew": ("Pod", pod("kube-api-access-x7x2p", "data", nodeName="n1"), pod("data")),
    "a Service keeps its addresses": ("Service", *[{"spec": SERVICE}] * 2),
}


@rows("kind, fields, kept", CREATED)
def test_what_is_sent_to_create_an_object(kind: str, fields: Document, kept: Document) -> None:
    assert sent(prepare_for_create(found(kind, uid="", **fields), live_owner_uids=("living",))) == document(
        kind, **kept
    )


HELD, NEW_TOKEN = {"finalizers": ["new"], **LIVING}, "a-token-vwxyz"
REPLACED = {
    "owners and finalizers of now": ("Pod", {"finalizers": ["old"], "ownerReferences": [owner("Job")]}, HELD, HELD),
    "no marks of a deletion": ("ConfigMap", {"deletionTimestamp": GOING, "deletionGracePeriodSeconds": 30}, {}, {}),
    "with another claim a volume would be released": (VOLUME, THEN, NOW, NOW),
    "a free volume stays free": (VOLUME, THEN, {"spec": {}}, {"spec": {}}),
    "tokens of now": (ACCOUNT, secrets("a-token-abcde", "b"), secrets(NEW_TOKEN, "c"), secrets(NEW_TOKEN, "b")),
}


@rows("kind, fields, live, kept", REPLACED)
def test_what_is_sent_to_replace_an_object(kind: str, fields: Document, live: Document, kept: Document) -> None:
    replacement = prepare_for_replace(found(kind, **fields), document(kind, resourceVersion="77", **live))

    assert sent(replacement) == document(kind, resourceVersion="77", **kept)


def test_replacement_keeps_the_replicas_only_of_an_autoscaler() -> None:
    old, live = found("Deployment", spec={"replicas": 2}), document("Pod", resourceVersion="7", spec={"replicas": 5})

    assert sent(prepare_for_replace(old, live))["spec"] == {"replicas": 2}
    assert sent(prepare_for_replace(old, live, keeps_replicas=True))["spec"] == {"replicas": 5}


def test_what_chose_the_old_volume_or_addresses_goes_where_a_person_allows_it() -> None:
    """A Service without an address of its own stays without."""
    node, fast = {"volume.kubernetes.io/selected-node": "n1"}, {"storageClassName": "fast"}
    claim = found(CLAIM, uid="", annotations=node | TEAM, spec={"volumeName": "v1", **fast})
    headless = {"clusterIP": "None", "clusterIPs": ["None"], "ports": [{"port": 80}]}

    assert sent(with_empty_volume(claim)) == document(CLAIM, annotations=TEAM, spec=fast)
    assert sent(with_new_addresses(found("Service", spec=SERVICE)))["spec"] == {"ports": [{"port": 80}]}
    assert sent(with_new_addresses(found("Service", spec=headless)))["spec"] == headless


def test_new_uids_stand_wherever_the_old_ones_stood() -> None:
    """In owners, in selectors and in free text; all are of one length, so the message stays whole."""
    old, new = (owned("ConfigMap", "Widget", uid, data={"note": f"by {uid}"}).encoded() for uid in (OLD, NEW))

    assert replace_uids(old, {OLD: NEW}) == new


def test_stranger_for_a_dry_run_has_a_free_name_in_a_namespace_that_is_there() -> None:
    stranger = with_temporary_name(found("ConfigMap", uid="", data={"x": "1"}), token="t1")

    assert sent(stranger) == document("ConfigMap/etcd-dr-t1", namespace="default", data={"x": "1"})


@pytest.mark.parametrize("kind", ["ConfigMap", "Widget"])
def test_who_set_which_fields_is_told_as_the_api_has_it(kind: str) -> None:
    manager = {"manager": "argocd", "operation": "Apply", "apiVersion": "v1", "time": GOING}
    managers = [{**manager, "fieldsType": "FieldsV1", "fieldsV1": {"f:data": {}}}]

    assert json.loads(json.dumps(managed_fields(found(kind, managedFields=managers)))) == managers


JOBS = [ApiResource("batch", version, "CronJob", "cronjobs", is_namespaced=True) for version in ("v1", "v1beta1")]
DEPLOYMENT = ApiResource("apps", "v1", "Deployment", "deployments", is_namespaced=True)
NODE = ApiResource("", "v1", "Node", "nodes", is_namespaced=False)
SERVER = ApiResources((*JOBS, DEPLOYMENT, NODE))


@pytest.mark.parametrize(
    ("api_version", "kind", "resource"),
    [
        ("batch/v1beta1", "CronJob", JOBS[1]),
        ("batch/v2alpha1", "CronJob", JOBS[0]),
        ("extensions/v1beta1", "Deployment", DEPLOYMENT),
        ("v1", "Node", NODE),
        ("example.com/v1", "Deployment", None),
    ],
)
def test_object_goes_where_its_kind_is_served_now(api_version: str, kind: str, resource: ApiResource | None) -> None:
    """In its own version, else in the preferred one; some kinds have moved to another group."""
    assert SERVER.for_object(StoredObject(api_version, kind, "any", ObjectBody({}))) == resource


def test_path_is_that_of_the_api() -> None:
    """Core kinds lie elsewhere, and what belongs to the cluster has no namespace."""
    assert DEPLOYMENT.path("shop", "web") == "/apis/apps/v1/namespaces/shop/deployments/web"
    assert DEPLOYMENT.path() == "/apis/apps/v1/deployments"
    assert NODE.path("", "n1") == "/api/v1/nodes/n1"


def served(kind: str, api_version: str) -> ApiResource:
    return ApiResource(*api_version.split("/"), kind, f"{kind.lower()}s", is_namespaced=True)


def in_v1(**spec: Any) -> Document:
    """Return what becomes of the spec of an old definition; one in v1 stays as it is."""
    changed = convert_crd_to_v1(document("apiextensions.k8s.io/v1beta1 CustomResourceDefinition", spec=spec))
    assert (changed["apiVersion"], convert_crd_to_v1(deepcopy(changed))) == ("apiextensions.k8s.io/v1", changed)
    return dict(changed["spec"])


def test_what_all_versions_of_a_definition_shared_moves_into_each_of_them() -> None:
    """A version's own schema counts before the shared one."""
    shared, own = ({"openAPIV3Schema": {"type": "object", "description": whose}} for whose in ("shared", "own"))
    versions = [{"name": "v1", "served": True, "storage": True}, {"name": "v2", "served": True, "schema": own}]
    common = {"subresources": {"status": {}}, "additionalPrinterColumns": [{"name": "Age", "JSONPath": ".age"}]}

    spec = in_v1(validation=shared, preserveUnknownFields=False, version="v1", versions=versions, **common)

    assert [each["schema"] for each in spec["versions"]] == [shared, own]
    assert [each["subresources"] for each in spec["versions"]] == [{"status": {}}] * 2
    assert spec["versions"][0]["additionalPrinterColumns"] == [{"name": "Age", "jsonPath": ".age"}]
    assert set(spec) == {"versions", "preserveUnknownFields"}


def test_definition_keeps_its_unknown_fields_and_its_conversion_webhook() -> None:
    """That they are kept was the rule when nothing else was said; v1 says it in the schema, or prunes them."""
    client, reviews = {"url": "https://w"}, {"conversionReviewVersions": ["v1beta1"]}

    spec = in_v1(version="v1", conversion={"strategy": "Webhook", "webhookClientConfig": client, **reviews})

    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    assert [(each["name"], each["schema"]) for each in spec["versions"]] == [("v1", schema)]
    assert spec["conversion"] == {"strategy": "Webhook", "webhook": {"clientConfig": client, **reviews}}


@pytest.mark.parametrize(("port", "said"), [(80, {"number": 80}), ("http", {"name": "http"})])
def test_ingress_names_its_services_in_the_new_way(port: int | str, said: Document) -> None:
    def spec(default: str, backend: Document) -> Document:
        paths = [{"path": "/", "pathType": "Prefix", "backend": backend}]
        return {default: backend, "rules": [{"host": "shop.example", "http": {"paths": paths}}]}

    old = found("networking.k8s.io/v1beta1 Ingress", spec=spec("backend", {"serviceName": "web", "servicePort": port}))

    changed = convert_to_served_version(old, served("Ingress", "networking.k8s.io/v1")).encoded(
        api_version="networking.k8s.io/v1"
    )

    assert document_of(changed)["spec"] == spec("defaultBackend", {"service": {"name": "web", "port": said}})


@pytest.mark.parametrize("selector", [{}, SELECTOR])
def test_budget_that_chose_no_pod_still_chooses_none(selector: Document) -> None:
    """An empty selector means all of them since v1, and no node could be drained."""
    budget = found("policy/v1beta1 PodDisruptionBudget", spec={"selector": selector})

    changed = convert_to_served_version(budget, served("PodDisruptionBudget", "policy/v1"))

    assert sent(changed)["spec"].get("selector") == (selector or None)


CEL, TAINT = message(_1=message(_1="device.driver == 'x'")), message(_1="example.com/broken")
# resource/v1beta1 and resource/v1, generated.proto
OLD_REQUESTS = [
    message(_1="one", _2="gpu", _3=[CEL, CEL], _4="ExactCount", _5=2, _6=1, _8=TAINT),
    message(_1="any", _2="", _4="", _5=0, _7=[message(_1="big", _2="gpu", _3=CEL, _5=1, _7=TAINT), message(_1="s")]),
]
NEW_REQUESTS = [
    message(_1="one", _2=message(_1="gpu", _2=[CEL, CEL], _3="ExactCount", _4=2, _5=1, _6=TAINT)),
    message(_1="any", _3=[message(_1="big", _2="gpu", _3=CEL, _5=1, _6=TAINT), message(_1="s")]),
]
CASES = {
    "ResourceClaim": [message(_1=message(_1=requests)) for requests in (OLD_REQUESTS, NEW_REQUESTS)],
    "ResourceClaimTemplate": [message(_2=message(_1=message(_1=each))) for each in (OLD_REQUESTS, NEW_REQUESTS)],
    "ResourceSlice": [
        message(_1="driver", _3="node-1", _5=0, _6=message(_1="gpu-0", _2=message(_1=b"", _4="node-1", _14=b""))),
        message(_1="driver", _3="node-1", _6=message(_1="gpu-0", _2=b"", _5="node-1", _14=b"")),
    ],
    "DeviceClass": [message(_1=CEL)] * 2,
}


@pytest.mark.parametrize("kind", CASES)
@pytest.mark.parametrize("version", ["v1beta2", "v1"])
def test_devices_are_asked_for_in_the_new_way(kind: str, version: str) -> None:
    """The old numbers mean other fields since v1beta2."""
    old, new = (numbered(f"resource.k8s.io/v1beta1 {kind}", _2=spec) for spec in CASES[kind])

    assert convert_to_served_version(old, served(kind, f"resource.k8s.io/{version}")) == new


@pytest.mark.parametrize(
    ("stored_as", "version", "is_sent"),
    [
        ("batch/v1beta1 Job", "v1", True),
        ("scheduling.k8s.io/v1alpha1 PriorityClass", "v1", True),
        ("scheduling.k8s.io/v1alpha1 Workload", "v1beta1", False),
        ("resource.k8s.io/v1 ResourceClaim", "v1beta1", False),
        ("resource.k8s.io/v1alpha3 ResourceClaim", "v1", False),
        ("rbac.authorization.k8s.io/v1alpha1 Role", "v1", False),
        ("autoscaling/v2 HorizontalPodAutoscaler", "v1", False),
        ("autoscaling/v2beta1 HorizontalPodAutoscaler", "v2", False),
    ],
)
def test_only_versions_of_one_shape_are_sent_as_they_are(stored_as: str, version: str, is_sent: bool) -> None:
    """Half understood it would do something else. A cluster may also be older than the snapshot."""
    each = numbered(stored_as, _2=message(_5=1))

    assert convert_to_served_version(each, served(each.kind, f"{each.group}/{version}")) == (each if is_sent else None)
