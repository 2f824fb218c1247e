"""Compares the predictions about webhooks with a real API server, and runs the test pod under real policies.

The webhook's Service lacks the webhook's port, so every call fails at once, without a connection.
"""

from __future__ import annotations

import base64
import json
import shlex
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest

from builders.command_line import CommandLine
from builders.webhook_cluster import (
    CONTAINERS,
    NETWORK_LABELS,
    POD_RULE,
    WEBHOOK_LABELS,
    cluster_objects,
    except_namespaces,
    manifest,
    selector,
    webhook_configuration,
    workload,
)
from etcd_dr.adapters.kubernetes.api import KubernetesApi
from etcd_dr.adapters.kubernetes.control_plane import KubeApiServer
from etcd_dr.adapters.kubernetes.login import open_api
from etcd_dr.adapters.kubernetes.pod_trial import PodTrials
from etcd_dr.config.connections import EtcdSection
from etcd_dr.domain.kubeadm.cluster_records import COLLECTIONS, ClusterRecords
from etcd_dr.domain.kubeadm.endpoint_references import SEARCHED_COLLECTIONS, EndpointChange
from etcd_dr.domain.kubeadm.webhook_deadlocks import predict_deadlocks
from etcd_dr.domain.objects.relaxed_webhooks import WebhookExemption
from etcd_dr.domain.objects.stored import read_object
from etcd_dr.domain.stale_state import WEBHOOK_KINDS, fail_open_hint
from etcd_dr.errors import KubernetesError
from etcd_dr.hints import hint_commands
from etcd_dr.wiring.members import connect_etcd
from etcd_dr.workflows.health.read_webhooks import read_relaxed_webhooks
from etcd_dr.workflows.kubeadm.endpoint_step import update_references
from etcd_dr.workflows.kubeadm.worker_reports import find_stranded_webhooks
from fakes.context import fake_context
from real.kubeadm.machines import wait_for
from real.peers.kube_apiserver import KubeApiserver
from real.peers.local_cluster import ClusterSettings, EtcdBinaries, LocalCluster, to_base64

pytestmark = pytest.mark.suite("kubernetes")

SECONDS = 60.0
ADMISSION = "admissionregistration.k8s.io/v1"
NETWORK_POD = manifest("v1", "Pod", "network/new", labels=NETWORK_LABELS, spec={"containers": CONTAINERS})
OTHER_POD = manifest("v1", "Pod", "monitoring/new", spec={"containers": CONTAINERS})
MARKER = manifest("v1", "LimitRange", "monitoring/marker")
MARKER_RULE = POD_RULE | {"resources": ["limitranges"]}
API_SERVER_POD = {"spec": {"nodeName": "cp1", "containers": CONTAINERS}}


def collection_of(document: dict[str, Any]) -> str:
    root = "/api/v1" if document["apiVersion"] == "v1" else f"/apis/{document['apiVersion']}"
    namespace = document["metadata"].get("namespace")
    plural = f"{document['kind'].lower()}s".replace("policys", "policies")
    return f"{root}/namespaces/{namespace}/{plural}" if namespace else f"{root}/{plural}"


@pytest.fixture(scope="module")
def server(kube_apiserver_program: Path, kube_etcd: EtcdBinaries) -> Iterator[KubeApiserver]:
    with (
        tempfile.TemporaryDirectory() as directory,
        KubeApiserver(Path(directory), program=kube_apiserver_program, etcd_binaries=kube_etcd) as running,
    ):
        yield running


@pytest.fixture(scope="module")
def api(server: KubeApiserver) -> Iterator[KubernetesApi]:
    accounts = [manifest("v1", "ServiceAccount", f"{namespace}/default") for namespace in ("default", "kube-system")]
    with closing(open_api(kubeconfig=server.admin_kubeconfig)) as client:
        for document in (*cluster_objects(), *accounts):
            client.create(collection_of(document), document, seconds=SECONDS)
        yield client


def is_blocked(api: KubernetesApi, document: dict[str, Any]) -> bool:
    try:
        api.create(collection_of(document), document, seconds=SECONDS, query={"dryRun": "All"})
    except KubernetesError as error:
        if "failed calling webhook" not in error.message and "denied request" not in error.message:
            raise
        return True
    return False


@contextmanager
def enforced(api: KubernetesApi, *documents: dict[str, Any]) -> Iterator[None]:
    """Create policies that also block `MARKER`, which shows when the API server has loaded or dropped them."""
    for document in documents:
        api.create(collection_of(document), document, seconds=SECONDS)
    wait_for("the policy", lambda: is_blocked(api, MARKER), seconds=SECONDS, every=0.02)
    try:
        yield
    finally:
        for document in documents:
            api.delete(f"{collection_of(document)}/{document['metadata']['name']}", seconds=SECONDS)
        wait_for("the policy's removal", lambda: not is_blocked(api, MARKER), seconds=SECONDS, every=0.02)


def with_marker(configuration: dict[str, Any]) -> dict[str, Any]:
    marker = webhook_configuration(name="marker.example.com", rules=[MARKER_RULE])
    return configuration | {"webhooks": configuration["webhooks"] + marker["webhooks"]}


def policy(expression: str, *, operation: str = "CREATE", reason: str = "Invalid") -> list[dict[str, Any]]:
    rules = [MARKER_RULE, POD_RULE | {"resources": ["pods", "namespaces"], "operations": [operation]}]
    validation = {"expression": f"request.kind.kind == 'Pod' && {expression}", "reason": reason}
    spec = {"matchConstraints": {"resourceRules": rules}, "validations": [validation]}
    binding = {"policyName": "policy", "validationActions": ["Deny"]}
    return [
        manifest(ADMISSION, "ValidatingAdmissionPolicy", "policy", spec=spec),
        manifest(ADMISSION, "ValidatingAdmissionPolicyBinding", "policy", spec=binding),
    ]


def read_records(
    server: KubeApiserver, api: KubernetesApi, collections: Mapping[bytes, str] = COLLECTIONS
) -> list[ClusterRecords]:
    """Return the objects as protobuf from etcd, and as JSON from the API."""
    stored = []
    listed = []
    with server.etcd.gateway() as gateway:
        for part, path in collections.items():
            keys = {"key": to_base64(b"/registry" + part), "range_end": to_base64(b"/registry" + part + b"~")}
            for entry in gateway.call("/v3/kv/range", keys).get("kvs", ()):
                stored.append(read_object(base64.b64decode(entry["key"]), base64.b64decode(entry["value"])))
            listed += KubeApiServer(api).objects.list_objects(path, deadline=SECONDS)
    return [ClusterRecords(stored), ClusterRecords(listed)]


def predict(records: ClusterRecords) -> list[WebhookExemption]:
    return predict_deadlocks(records, lost_nodes=(), is_total_loss=True, needs_network_pods=True)


RULE_CHANGES = [
    *({"resources": [name]} for name in ("*", "*/*", "pods/*", "pods/exec", "services")),
    *({"operations": [name]} for name in ("*", "UPDATE")),
    *({"apiGroups": [name]} for name in ("*", "apps")),
    *({"scope": name} for name in ("Cluster", "Namespaced")),
]
SELECTORS = [
    {},
    {"matchLabels": NETWORK_LABELS},
    except_namespaces("network"),
    *(selector("app", operator) for operator in ("Exists", "DoesNotExist")),
    *(selector("app", operator, "network") for operator in ("In", "NotIn")),
]
WEBHOOKS = [
    {"failurePolicy": "Ignore"},
    *({"rules": [POD_RULE | change]} for change in RULE_CHANGES),
    *({field: value} for field in ("namespaceSelector", "objectSelector") for value in SELECTORS),
]


@pytest.mark.parametrize("kind", WEBHOOK_KINDS)
def test_predicts_exactly_the_webhooks_that_block_the_network_pod(
    server: KubeApiserver, api: KubernetesApi, kind: str
) -> None:
    for webhook in WEBHOOKS:
        with enforced(api, with_marker(webhook_configuration(kind, **webhook))):
            for records in read_records(server, api):
                is_predicted = any(("pods", "network") in e.scopes and e.is_required for e in predict(records))

                assert is_predicted == is_blocked(api, NETWORK_POD), webhook


@pytest.mark.parametrize("kind", WEBHOOK_KINDS)
def test_an_exemption_admits_only_the_needed_writes_and_leaves_no_trace(
    server: KubeApiserver, api: KubernetesApi, kind: str
) -> None:
    conditions = [{"name": "own", "expression": "true"}]
    configuration = webhook_configuration(kind, rules=[POD_RULE | {"resources": ["*"]}], matchConditions=conditions)
    path = f"{collection_of(configuration)}/policy"
    with enforced(api, configuration):
        original = api.get(path)["webhooks"]
        [exemption] = predict(read_records(server, api)[0])
        assert not exemption.is_required

        for _ in range(2):
            KubeApiServer(api).set_webhook_exemptions([exemption], deadline=SECONDS)
        wait_for("the exemption", lambda: not is_blocked(api, NETWORK_POD), seconds=SECONDS)
        assert not is_blocked(api, manifest("v1", "Node", "new1"))
        assert is_blocked(api, OTHER_POD)
        assert is_blocked(api, manifest("v1", "Secret", "network/new"))

        KubeApiServer(api).set_webhook_exemptions([], deadline=SECONDS)
        assert api.get(path)["webhooks"] == original


def test_reads_the_same_node_from_etcd_and_from_the_api(server: KubeApiserver, api: KubernetesApi) -> None:
    spec = {"providerID": "vm://1", "taints": [{"key": "owner", "value": "a", "effect": "NoSchedule"}]}
    api.create("/api/v1/nodes", manifest("v1", "Node", "cp1", spec=spec))

    [stored], [listed] = (records.nodes for records in read_records(server, api))

    assert stored == listed
    assert (stored.provider_id, stored.taints[0]) == ("vm://1", spec["taints"][0])


def namespaces_with_pods(api: KubernetesApi, trial: str) -> list[str]:
    pods = api.get("/api/v1/pods", labelSelector=f"etcd-dr.io/trial={trial}")["items"]
    return [pod["metadata"]["namespace"] for pod in pods]


@pytest.mark.parametrize(
    ("allowed_pods", "reason", "namespaces"),
    [
        ("true", "Invalid", ["default"]),
        ("request.namespace == 'kube-system'", "Forbidden", ["kube-system"]),
        ("false", "RequestEntityTooLarge", []),
    ],
)
def test_the_test_pod_uses_the_first_namespace_that_a_policy_allows(
    api: KubernetesApi, allowed_pods: str, reason: str, namespaces: list[str]
) -> None:
    trials = PodTrials(api, host="127.0.0.1")
    with enforced(api, *policy(allowed_pods, reason=reason)):
        trial = trials.advance("denied", API_SERVER_POD, deadline=SECONDS)

        assert namespaces_with_pods(api, "denied") == namespaces
        assert bool(trial.rejection) == (not trial.missing) == (not namespaces)
        assert trials.delete("denied", deadline=SECONDS) == ""
        assert namespaces_with_pods(api, "denied") == []


def test_reports_a_test_namespace_that_may_not_be_deleted(api: KubernetesApi) -> None:
    trials = PodTrials(api, host="127.0.0.1")
    trials.advance("kept", API_SERVER_POD, deadline=SECONDS)

    with enforced(api, *policy("true", operation="DELETE")):
        assert "/namespaces/kept" in trials.delete("kept", deadline=SECONDS)


def test_the_test_pod_needs_no_namespace_if_a_webhook_for_namespaces_is_down(api: KubernetesApi) -> None:
    trials = PodTrials(api, host="127.0.0.1")
    with enforced(api, with_marker(webhook_configuration(rules=[POD_RULE | {"resources": ["namespaces"]}]))):
        trials.advance("gatekeeper", API_SERVER_POD, deadline=SECONDS)

        assert namespaces_with_pods(api, "gatekeeper") == ["default"]
        assert trials.delete("gatekeeper", deadline=SECONDS) == ""


def test_the_test_pod_avoids_only_a_stranded_webhook(api: KubernetesApi) -> None:
    trials = PodTrials(api, host="127.0.0.1")
    with enforced(api, with_marker(webhook_configuration())):
        with pytest.raises(KubernetesError, match="failed calling webhook"):
            trials.advance("stranded", API_SERVER_POD, stranded=["policy.example.com"], deadline=SECONDS)

        trial = trials.advance("stranded", API_SERVER_POD, stranded=["pods.policy.example.com"], deadline=SECONDS)

        assert trial.avoided_webhook == "pods.policy.example.com"
        assert namespaces_with_pods(api, "stranded") == ["kube-system"]


@contextmanager
def existing(api: KubernetesApi, *documents: dict[str, Any]) -> Iterator[int]:
    """Create objects temporarily, and yield the revision of the last one."""
    created = [api.create(collection_of(document), document, seconds=SECONDS) for document in documents]
    try:
        yield int(created[-1]["metadata"]["resourceVersion"])
    finally:
        for document in documents:
            api.delete(f"{collection_of(document)}/{document['metadata']['name']}", grace_seconds=0, seconds=SECONDS)


def test_a_webhook_is_stranded_until_the_node_of_its_pod_reports(server: KubeApiserver, api: KubernetesApi) -> None:
    addresses = [{"type": "Hostname", "address": "worker"}, {"type": "InternalIP", "address": "127.0.0.4"}]
    status = {"addresses": addresses, "daemonEndpoints": {"kubeletEndpoint": {"Port": 10251}}}
    pod = manifest(
        "v1", "Pod", "policy/a", labels=WEBHOOK_LABELS, spec={"nodeName": "worker", "containers": CONTAINERS}
    )
    lease = manifest("coordination.k8s.io/v1", "Lease", "kube-node-lease/worker")
    with existing(
        api, manifest("v1", "Node", "worker", status=status), pod, lease, webhook_configuration()
    ) as restored:
        for records in read_records(server, api):
            assert records.worker_kubelets["worker"] == ("127.0.0.4", 10251)
        [stranded] = find_stranded_webhooks(KubeApiServer(api), since=restored, deadline=SECONDS)
        assert stranded.name == "pods.policy.example.com"

        api.merge(f"{collection_of(lease)}/worker", {"spec": {"holderIdentity": "worker"}})

        assert find_stranded_webhooks(KubeApiServer(api), since=restored, deadline=SECONDS) == []


@pytest.mark.parametrize("kind", WEBHOOK_KINDS)
@pytest.mark.parametrize("conditions", [[], [{"name": "own", "expression": "true"}]])
def test_status_reports_a_relaxed_webhook_until_its_command_has_restored_it(
    server: KubeApiserver,
    api: KubernetesApi,
    stock_program: Callable[[str], Path],
    tmp_path: Path,
    kind: str,
    conditions: list[dict[str, str]],
) -> None:
    cli = CommandLine(tmp_path, {"XDG_STATE_HOME": str(tmp_path)})
    tls = server.etcd.client_tls
    etcd_flags = (
        "--endpoints",
        *server.etcd.endpoints,
        "--cacert",
        tls.ca,
        "--cert",
        tls.certificate,
        "--key",
        tls.key,
    )
    client = KubeApiServer(api)
    configuration = with_marker(webhook_configuration(kind, matchConditions=conditions))
    path = f"{collection_of(configuration)}/policy"

    def follow(advice: str) -> None:
        for command in hint_commands(advice):
            flags = [f"--kubeconfig={server.admin_kubeconfig}", f"--cache-dir={tmp_path}"]
            subprocess.run([stock_program("kubectl"), *flags, *shlex.split(command)[1:]], check=True)

    def status_advice() -> str:
        [status] = cli("status", *etcd_flags, "--store", cli.store, "-o", "json").document["clusters"]
        findings = status["health"]["findings"]
        return "".join(finding["next_step"] for finding in findings if finding["code"] == "kubernetes.webhook_relaxed")

    with enforced(api, configuration):
        original = api.get(path)["webhooks"]
        client.set_webhook_exemptions(predict(read_records(server, api)[0]), deadline=SECONDS)
        follow(fail_open_hint([client.service_webhooks(deadline=SECONDS)[1].location]))
        [relaxed] = client.relaxed_webhooks(deadline=SECONDS)
        assert relaxed.webhooks == ("pods.policy.example.com", "marker.example.com")

        advice = status_advice()
        for _ in range(2):  # The webhook's own controller may have restored it already.
            follow(advice)

        assert api.get(path)["webhooks"] == original
        assert "annotations" not in api.get(path)["metadata"]
        assert status_advice() == ""


def test_finds_a_relaxed_webhook_under_another_etcd_prefix(kube_etcd: EtcdBinaries, tmp_path: Path) -> None:
    configuration = webhook_configuration(matchConditions=[{"name": "etcd-dr.io/recovery", "expression": "false"}])
    with LocalCluster(tmp_path, binaries=kube_etcd, settings=ClusterSettings(size=1)) as etcd:
        with etcd.gateway() as gateway:
            gateway.put_with_retries(b"/k8s/prod/apiregistration.k8s.io/apiservices/v1.", b"{}")
            gateway.put_with_retries(
                b"/k8s/prod/validatingwebhookconfigurations/policy", json.dumps(configuration).encode()
            )
        tls = etcd.client_tls
        section = EtcdSection(endpoints=etcd.endpoints, cacert=tls.ca, cert=tls.certificate, key=tls.key)

        connector = connect_etcd(section, fake_context())
        [relaxed] = read_relaxed_webhooks(connector, etcd.endpoints, is_kubernetes=True, deadline=SECONDS)

    assert relaxed.webhooks == ("pods.policy.example.com",)


def test_finds_and_updates_the_old_endpoint_in_config_maps_and_pod_templates(
    server: KubeApiserver, api: KubernetesApi
) -> None:
    change = EndpointChange("old.invalid:6443", "new.invalid:8443")
    settings = {"KUBERNETES_SERVICE_HOST": "old.invalid", "KUBERNETES_SERVICE_PORT": "6443"}
    env = [{"name": name, "value": value} for name, value in settings.items()]
    env.append({"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}})
    pod = {"containers": CONTAINERS, "initContainers": [CONTAINERS[0] | {"name": "init", "env": env}]}
    job = {"restartPolicy": "Never", "containers": [CONTAINERS[0] | {"args": ["--nfs=old.invalid"]}]}
    schedule = {"schedule": "@daily", "jobTemplate": {"spec": {"template": {"spec": job}}}}
    documents = [
        manifest("v1", "ConfigMap", "network/calico", data=settings),
        *(workload(kind, "network/cilium", NETWORK_LABELS, pod) for kind in ("DaemonSet", "Deployment", "StatefulSet")),
        manifest("v1", "ConfigMap", "network/immutable", data=settings, immutable=True),
        manifest("batch/v1", "CronJob", "network/backup", spec=schedule),
    ]
    labels = [f"{document['kind']} network/{document['metadata']['name']}" for document in documents]

    def assert_found(search: EndpointChange, expected: list[str]) -> None:
        for records in read_records(server, api, SEARCHED_COLLECTIONS):
            assert {reference.label for reference in search.find_references(records.objects)} == set(expected)

    with existing(api, *documents):
        assert_found(change, labels)

        outdated = update_references(KubeApiServer(api).objects, change, deadline=SECONDS)

        assert outdated == labels[-2:]
        assert_found(change, outdated)
        assert_found(EndpointChange(change.new, change.old), labels[:-2])

        # An abort changes back only the objects that the recovery has updated.
        reversal = EndpointChange(change.new, change.old)
        update_references(KubeApiServer(api).objects, reversal, only=labels[1:], deadline=SECONDS)

        assert_found(change, labels[1:])
        assert_found(reversal, labels[:1])
