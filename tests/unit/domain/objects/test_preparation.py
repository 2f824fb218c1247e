"""Tests for preparing a stored object so that the API server accepts it and the garbage collector keeps it."""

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
from fakes.objects import (
    DELETION_TIMESTAMP,
    document,
    owned_object,
    owner_reference,
    protobuf_message,
    schemaless_object,
    stored_object,
)
from fakes.stored_objects import Document, document_of

OLD_UID = "11111111-2222-3333-4444-555555555555"
NEW_UID = "99999999-8888-7777-6666-555555555555"
PVC = "PersistentVolumeClaim"
VOLUME = "PersistentVolume"
ACCOUNT = "ServiceAccount"
TEAM = {"team": "shop"}
BOUND = {"pv.kubernetes.io/bind-completed": "yes", "pv.kubernetes.io/bound-by-controller": "yes", **TEAM}
REFERENCE = {"namespace": "shop", "name": "data"}
OLD_BINDING = {"spec": {"claimRef": {**REFERENCE, "uid": OLD_UID, "resourceVersion": "1"}}}
NEW_BINDING = {"spec": {"claimRef": {**REFERENCE, "uid": NEW_UID, "resourceVersion": "9"}}}
JOB_LABELS = {"controller-uid": "u1", "batch.kubernetes.io/controller-uid": "u1", **TEAM}
SELECTOR = {"matchLabels": {"controller-uid": "u1"}}
TOKEN = "kubernetes.io/service-account-token"
ACCOUNT_ANNOTATION = {"kubernetes.io/service-account.name": "web"}
TOKEN_DATA = dict.fromkeys(("token", "ca.crt", "namespace", "extra"), "YQ==")
SERVICE = {"clusterIP": "10.0.0.7", "clusterIPs": ["10.0.0.7"], "ports": [{"port": 80, "nodePort": 30080}]}
LIVE_OWNER = {"ownerReferences": [owner_reference("Widget", "living")]}


def job(labels: Document, **spec: Any) -> Document:
    return {"labels": labels, "spec": {"template": {"metadata": {"labels": labels}}, **spec}}


def pod(*volumes: str, **spec: Any) -> Document:
    containers = [{"name": "web", "volumeMounts": [{"name": name, "mountPath": f"/{name}"} for name in volumes]}]
    volume_specs = [{"name": name} for name in volumes]
    return {"spec": {"volumes": volume_specs, "containers": containers, "initContainers": containers, **spec}}


def secrets(*names: str) -> Document:
    return {"secrets": [{"name": name} for name in names]}


def request_body(stored: StoredObject) -> Document:
    return document_of(stored.encoded())


@pytest.mark.parametrize(
    ("kind", "fields", "expected"),
    [
        pytest.param(
            "Secret",
            {"ownerReferences": [owner_reference("Widget"), owner_reference("Widget", "living")]},
            LIVE_OWNER,
            id="deleted owner",
        ),
        pytest.param(
            "ReplicaSet",
            {"ownerReferences": [owner_reference("Deployment", "living")]},
            {},
            id="owner that will adopt the ReplicaSet again",
        ),
        pytest.param(
            "Pod",
            {"finalizers": ["foregroundDeletion", "a", "orphan"]},
            {"finalizers": ["a"]},
            id="deletion finalizers",
        ),
        pytest.param(PVC, {"annotations": BOUND}, {"annotations": TEAM}, id="annotations that would make a PVC Lost"),
        pytest.param(VOLUME, OLD_BINDING, {"spec": {"claimRef": REFERENCE}}, id="UID of the old PVC"),
        pytest.param(
            "Job", job(JOB_LABELS, selector=SELECTOR), job(TEAM), id="generated selector that the server would reject"
        ),
        pytest.param(
            "Secret",
            {
                "type": TOKEN,
                "annotations": {"kubernetes.io/service-account.uid": "u1", **ACCOUNT_ANNOTATION},
                "data": TOKEN_DATA,
            },
            {"type": TOKEN, "annotations": ACCOUNT_ANNOTATION, "data": {"extra": "YQ=="}},
            id="old account UID that would get a token deleted",
        ),
        pytest.param(
            ACCOUNT, secrets("web-token-abcde", "registry"), secrets("registry"), id="generated token Secrets"
        ),
        pytest.param(
            "Pod", pod("kube-api-access-x7x2p", "data", nodeName="n1"), pod("data"), id="node and token volume"
        ),
    ],
)
def test_create_request_omits_stale_fields(kind: str, fields: Document, expected: Document) -> None:
    prepared = prepare_for_create(stored_object(kind, uid="", **fields), live_owner_uids=("living",))

    assert request_body(prepared) == document(kind, **expected)


@pytest.mark.parametrize(
    ("kind", "fields"),
    [
        pytest.param(PVC, {"spec": {"volumeName": "v1"}}, id="volume of a PVC"),
        pytest.param("Job", job(JOB_LABELS, selector=SELECTOR, manualSelector=True), id="manual Job selector"),
        pytest.param("Secret", {"type": "Opaque", "data": TOKEN_DATA}, id="data of an opaque Secret"),
        pytest.param("Service", {"spec": SERVICE}, id="Service addresses"),
    ],
)
def test_create_request_keeps_other_fields(kind: str, fields: Document) -> None:
    prepared = prepare_for_create(stored_object(kind, uid="", **fields), live_owner_uids=("living",))

    assert request_body(prepared) == document(kind, **fields)


LIVE_METADATA = {"finalizers": ["new"], **LIVE_OWNER}


@pytest.mark.parametrize(
    ("kind", "stored", "live", "expected"),
    [
        pytest.param(
            "Pod",
            {"finalizers": ["old"], "ownerReferences": [owner_reference("Job")]},
            LIVE_METADATA,
            LIVE_METADATA,
            id="owners and finalizers",
        ),
        pytest.param(
            "ConfigMap",
            {"deletionTimestamp": DELETION_TIMESTAMP, "deletionGracePeriodSeconds": 30},
            {},
            {},
            id="deletion metadata",
        ),
        pytest.param(VOLUME, OLD_BINDING, NEW_BINDING, NEW_BINDING, id="bound volume is not released"),
        pytest.param(VOLUME, OLD_BINDING, {"spec": {}}, {"spec": {}}, id="unbound volume stays unbound"),
        pytest.param(
            ACCOUNT,
            secrets("a-token-abcde", "b"),
            secrets("a-token-vwxyz", "c"),
            secrets("a-token-vwxyz", "b"),
            id="generated token Secrets",
        ),
    ],
)
def test_replace_request_takes_controller_fields_from_the_live_object(
    kind: str, stored: Document, live: Document, expected: Document
) -> None:
    replacement = prepare_for_replace(stored_object(kind, **stored), document(kind, resourceVersion="77", **live))

    assert request_body(replacement) == document(kind, resourceVersion="77", **expected)


def test_replace_request_keeps_the_live_replica_count_only_for_an_autoscaler() -> None:
    old = stored_object("Deployment", spec={"replicas": 2})
    live = document("Pod", resourceVersion="7", spec={"replicas": 5})

    assert request_body(prepare_for_replace(old, live))["spec"] == {"replicas": 2}
    assert request_body(prepare_for_replace(old, live, keeps_replicas=True))["spec"] == {"replicas": 5}


def test_removes_the_fields_that_select_the_old_volume_or_addresses() -> None:
    """A headless Service stays headless."""
    node = {"volume.kubernetes.io/selected-node": "n1"}
    fast = {"storageClassName": "fast"}
    claim = stored_object(PVC, uid="", annotations=node | TEAM, spec={"volumeName": "v1", **fast})
    headless = {"clusterIP": "None", "clusterIPs": ["None"], "ports": [{"port": 80}]}

    assert request_body(with_empty_volume(claim)) == document(PVC, annotations=TEAM, spec=fast)
    assert request_body(with_new_addresses(stored_object("Service", spec=SERVICE)))["spec"] == {"ports": [{"port": 80}]}
    assert request_body(with_new_addresses(stored_object("Service", spec=headless)))["spec"] == headless


def test_replaces_every_occurrence_of_a_uid() -> None:
    """UIDs occur in owners, selectors and free text. They all have the same length, so the protobuf stays valid."""
    old, new = (
        owned_object("ConfigMap", "Widget", uid, data={"note": f"by {uid}"}).encoded() for uid in (OLD_UID, NEW_UID)
    )

    assert replace_uids(old, {OLD_UID: NEW_UID}) == new


def test_dry_run_copy_has_a_temporary_name_in_the_default_namespace() -> None:
    renamed = with_temporary_name(stored_object("ConfigMap", uid="", data={"x": "1"}), token="t1")

    assert request_body(renamed) == document("ConfigMap/etcd-dr-t1", namespace="default", data={"x": "1"})


@pytest.mark.parametrize("kind", ["ConfigMap", "Widget"])
def test_returns_managed_fields_in_the_api_format(kind: str) -> None:
    manager = {"manager": "argocd", "operation": "Apply", "apiVersion": "v1", "time": DELETION_TIMESTAMP}
    managers = [{**manager, "fieldsType": "FieldsV1", "fieldsV1": {"f:data": {}}}]

    assert json.loads(json.dumps(managed_fields(stored_object(kind, managedFields=managers)))) == managers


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
def test_finds_the_resource_that_serves_a_stored_kind(
    api_version: str, kind: str, resource: ApiResource | None
) -> None:
    """The stored version is used if it is served, and the preferred version otherwise. Some kinds changed groups."""
    assert SERVER.for_object(StoredObject(api_version, kind, "any", ObjectBody({}))) == resource


def test_builds_api_paths_for_core_grouped_and_cluster_scoped_resources() -> None:
    assert DEPLOYMENT.path("shop", "web") == "/apis/apps/v1/namespaces/shop/deployments/web"
    assert DEPLOYMENT.path() == "/apis/apps/v1/deployments"
    assert NODE.path("", "n1") == "/api/v1/nodes/n1"


def served(kind: str, api_version: str) -> ApiResource:
    return ApiResource(*api_version.split("/"), kind, f"{kind.lower()}s", is_namespaced=True)


def convert_crd_spec(**spec: Any) -> Document:
    """Convert a v1beta1 CRD spec to v1, and assert that the conversion is idempotent."""
    converted = convert_crd_to_v1(
        document("CustomResourceDefinition", apiVersion="apiextensions.k8s.io/v1beta1", spec=spec)
    )
    assert converted["apiVersion"] == "apiextensions.k8s.io/v1"
    assert convert_crd_to_v1(deepcopy(converted)) == converted
    return dict(converted["spec"])


def test_crd_conversion_moves_shared_fields_into_every_version() -> None:
    """A version's own schema takes precedence over the shared schema."""
    shared, own = (
        {"openAPIV3Schema": {"type": "object", "description": description}} for description in ("shared", "own")
    )
    versions = [{"name": "v1", "served": True, "storage": True}, {"name": "v2", "served": True, "schema": own}]
    common = {"subresources": {"status": {}}, "additionalPrinterColumns": [{"name": "Age", "JSONPath": ".age"}]}

    spec = convert_crd_spec(validation=shared, preserveUnknownFields=False, version="v1", versions=versions, **common)

    assert [version["schema"] for version in spec["versions"]] == [shared, own]
    assert [version["subresources"] for version in spec["versions"]] == [{"status": {}}] * 2
    assert spec["versions"][0]["additionalPrinterColumns"] == [{"name": "Age", "jsonPath": ".age"}]
    assert set(spec) == {"versions", "preserveUnknownFields"}


def test_crd_conversion_preserves_unknown_fields_and_the_conversion_webhook() -> None:
    """Unknown fields are preserved by default in v1beta1. In v1, they are pruned unless the schema preserves them."""
    client = {"url": "https://w"}
    reviews = {"conversionReviewVersions": ["v1beta1"]}

    spec = convert_crd_spec(version="v1", conversion={"strategy": "Webhook", "webhookClientConfig": client, **reviews})

    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    assert [(version["name"], version["schema"]) for version in spec["versions"]] == [("v1", schema)]
    assert spec["conversion"] == {"strategy": "Webhook", "webhook": {"clientConfig": client, **reviews}}


@pytest.mark.parametrize(("port", "expected_port"), [(80, {"number": 80}), ("http", {"name": "http"})])
def test_converts_ingress_backends_to_v1(port: int | str, expected_port: Document) -> None:
    def spec(default: str, backend: Document) -> Document:
        paths = [{"path": "/", "pathType": "Prefix", "backend": backend}]
        return {default: backend, "rules": [{"host": "shop.example", "http": {"paths": paths}}]}

    old = stored_object(
        "Ingress",
        apiVersion="networking.k8s.io/v1beta1",
        spec=spec("backend", {"serviceName": "web", "servicePort": port}),
    )

    converted = convert_to_served_version(old, served("Ingress", "networking.k8s.io/v1")).encoded(
        api_version="networking.k8s.io/v1"
    )

    assert document_of(converted)["spec"] == spec("defaultBackend", {"service": {"name": "web", "port": expected_port}})


@pytest.mark.parametrize("selector", [{}, SELECTOR])
def test_converted_disruption_budget_selects_the_same_pods(selector: Document) -> None:
    """An empty selector matches no pods in v1beta1 but all pods in v1, which would block every node drain."""
    budget = stored_object("PodDisruptionBudget", apiVersion="policy/v1beta1", spec={"selector": selector})

    converted = convert_to_served_version(budget, served("PodDisruptionBudget", "policy/v1"))

    assert request_body(converted)["spec"].get("selector") == (selector or None)


CEL = protobuf_message(_1=protobuf_message(_1="device.driver == 'x'"))
TAINT = protobuf_message(_1="example.com/broken")
# resource/v1beta1 and resource/v1, generated.proto
OLD_REQUESTS = [
    protobuf_message(_1="one", _2="gpu", _3=[CEL, CEL], _4="ExactCount", _5=2, _6=1, _8=TAINT),
    protobuf_message(
        _1="any",
        _2="",
        _4="",
        _5=0,
        _7=[protobuf_message(_1="big", _2="gpu", _3=CEL, _5=1, _7=TAINT), protobuf_message(_1="s")],
    ),
]
NEW_REQUESTS = [
    protobuf_message(_1="one", _2=protobuf_message(_1="gpu", _2=[CEL, CEL], _3="ExactCount", _4=2, _5=1, _6=TAINT)),
    protobuf_message(
        _1="any", _3=[protobuf_message(_1="big", _2="gpu", _3=CEL, _5=1, _6=TAINT), protobuf_message(_1="s")]
    ),
]
OLD_AND_NEW_SPECS = {
    "ResourceClaim": [protobuf_message(_1=protobuf_message(_1=requests)) for requests in (OLD_REQUESTS, NEW_REQUESTS)],
    "ResourceClaimTemplate": [
        protobuf_message(_2=protobuf_message(_1=protobuf_message(_1=requests)))
        for requests in (OLD_REQUESTS, NEW_REQUESTS)
    ],
    "ResourceSlice": [
        protobuf_message(
            _1="driver",
            _3="node-1",
            _5=0,
            _6=protobuf_message(_1="gpu-0", _2=protobuf_message(_1=b"", _4="node-1", _14=b"")),
        ),
        protobuf_message(_1="driver", _3="node-1", _6=protobuf_message(_1="gpu-0", _2=b"", _5="node-1", _14=b"")),
    ],
    "DeviceClass": [protobuf_message(_1=CEL)] * 2,
}


@pytest.mark.parametrize("kind", OLD_AND_NEW_SPECS)
@pytest.mark.parametrize("version", ["v1beta2", "v1"])
def test_converts_dynamic_resource_allocation_objects_from_v1beta1(kind: str, version: str) -> None:
    """The field numbers changed in v1beta2."""
    old, new = (schemaless_object("resource.k8s.io/v1beta1", kind, _2=spec) for spec in OLD_AND_NEW_SPECS[kind])

    assert convert_to_served_version(old, served(kind, f"resource.k8s.io/{version}")) == new


@pytest.mark.parametrize(
    ("stored_version", "kind", "served_version", "is_compatible"),
    [
        ("batch/v1beta1", "Job", "v1", True),
        ("scheduling.k8s.io/v1alpha1", "PriorityClass", "v1", True),
        ("scheduling.k8s.io/v1alpha1", "Workload", "v1beta1", False),
        ("resource.k8s.io/v1", "ResourceClaim", "v1beta1", False),
        ("resource.k8s.io/v1alpha3", "ResourceClaim", "v1", False),
        ("rbac.authorization.k8s.io/v1alpha1", "Role", "v1", False),
        ("autoscaling/v2", "HorizontalPodAutoscaler", "v1", False),
        ("autoscaling/v2beta1", "HorizontalPodAutoscaler", "v2", False),
    ],
)
def test_sends_an_object_unconverted_only_to_a_compatible_version(
    stored_version: str, kind: str, served_version: str, is_compatible: bool
) -> None:
    """A partly decoded object would behave differently. The cluster may also be older than the snapshot."""
    stored = schemaless_object(stored_version, kind, _2=protobuf_message(_5=1))

    converted = convert_to_served_version(stored, served(kind, f"{stored.group}/{served_version}"))

    assert converted == (stored if is_compatible else None)
