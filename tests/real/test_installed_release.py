"""Commands on a control-plane node find the release that the real chart has installed in a real API server."""

from __future__ import annotations

import base64
import json
import shlex
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest
import yaml

from builders.command_line import CommandLine, CommandResult
from builders.environment import FakeEnvironment
from etcd_dr.adapters.kubernetes.api import KubernetesApi
from etcd_dr.adapters.kubernetes.login import open_api
from etcd_dr.cli import detection
from etcd_dr.cli.invocation import Invocation
from etcd_dr.config.connections import EtcdSection
from etcd_dr.hints import hint_commands
from etcd_dr.wiring import release_search
from fakes.served_etcd import serve_cluster
from real.helm_chart import CHART, RECOMMENDED, Chart, Manifest, manifests
from real.peers.kube_apiserver import KubeApiserver
from real.peers.mock_s3 import MockS3, serve_s3
from real.slow_machine import LONG_ETCD_TIMEOUTS

pytestmark = pytest.mark.suite("chart")

ACCESS_KEY = "AKIAOFTHERELEASE"
SECRET_KEY = "secret-key-of-the-release"
CREDENTIALS = {"access-key": ACCESS_KEY, "secret-key": SECRET_KEY}


@dataclass
class Node:
    """A control-plane node, its API server and a bucket. Objects are deleted after the test."""

    cli: CommandLine
    api: KubernetesApi
    chart: Chart
    bucket: MockS3
    endpoint: str
    created: list[str] = field(default_factory=list)

    def create(self, namespace: str, manifest: Manifest) -> Manifest:
        group = "/apis/apps/v1" if manifest["kind"] == "Deployment" else "/api/v1"
        scope = f"/namespaces/{namespace}" if namespace else ""
        path = f"{group}{scope}/{manifest['kind'].lower()}s"
        result = self.api.create(path, manifest)
        self.created.append(f"{path}/{manifest['metadata']['name']}")
        return result

    def create_secret(self, values: Mapping[str, str], *, namespace: str = "kube-system") -> None:
        self.create(namespace, {"kind": "Secret", "metadata": {"name": "etcd-dr-store"}, "stringData": values})

    def install(
        self, overrides: Mapping[str, Any] | None = None, *, name: str = "etcd-dr", namespace: str = "kube-system"
    ) -> Manifest:
        """Apply the release's ConfigMaps and its Deployment, which is returned. It has no ready pod."""
        values = {"hostNetwork": True, "config.stores[0].s3": self.s3(), **(overrides or {})}
        flags = [flag for key, value in values.items() for flag in ("--set-json", f"{key}={json.dumps(value)}")]
        result = self.chart.run("template", name, CHART, "--no-hooks", "-n", namespace, "-f", RECOMMENDED, *flags)
        assert result.returncode == 0, result.stderr
        wanted = (item for item in manifests(result.stdout) if item["kind"] in ("ConfigMap", "Deployment"))
        return {item["kind"]: self.create(namespace, item) for item in wanted}["Deployment"]

    def s3(self, **settings: object) -> dict[str, object]:
        return {"bucket": "backups", "region": "eu-central-1", "endpoint": self.endpoint, **settings}

    def settings(self, *arguments: str, **environment: str) -> dict[str, Any]:
        result = self.cli("config", "show", "-o", "json", *arguments, environment=environment)
        assert result.status == 0, result.err
        return {setting["key"]: setting["value"] for setting in result.document["settings"]}

    def refusal(self) -> str:
        result = self.cli("snapshot", "list", "-o", "json")
        assert "--store" in result.error["next_step"]
        assert self.bucket.requests == []
        return str(result.error["message"])


@pytest.fixture
def node(
    tmp_path: Path, kube_apiserver: KubeApiserver, chart: Chart, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Node]:
    monkeypatch.setattr(release_search, "SEARCH_SECONDS", 120.0)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    kube_apiserver.make_namespace("kube-system")
    (tmp_path / "kubernetes/manifests").mkdir(parents=True)
    (tmp_path / "kubernetes/manifests/etcd.yaml").write_text("- --advertise-client-urls=https://192.0.2.1:2379\n")
    config = yaml.safe_load(kube_apiserver.admin_kubeconfig.read_text())
    user = config["users"][0]["user"]
    user["client-key-data"] = base64.b64encode(Path(user.pop("client-key")).read_bytes()).decode()  # as kubeadm does
    (tmp_path / "kubernetes/admin.conf").write_text(yaml.safe_dump(config))
    bucket = MockS3()
    with ExitStack() as stack:
        api = stack.enter_context(closing(open_api(kubeconfig=kube_apiserver.admin_kubeconfig)))
        endpoint = f"http://127.0.0.1:{stack.enter_context(serve_s3(bucket))}"
        cli = CommandLine(tmp_path, admin_kubeconfig=tmp_path / "kubernetes/admin.conf")
        node = Node(cli, api, chart, bucket, endpoint)
        yield node
        for path in node.created:
            api.delete(path, grace_seconds=0)


@pytest.fixture
def detected_etcd(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Let the commands detect a fake cluster on this machine."""
    etcd = FakeEnvironment(keys=20)
    with serve_cluster(etcd.cluster):
        section = EtcdSection.model_validate({"endpoints": etcd.cluster.endpoints, **LONG_ETCD_TIMEOUTS})
        monkeypatch.setattr(Invocation, "may_be_on_node", True)
        monkeypatch.setattr(detection, "detect_cluster", lambda _, target: target.replace(etcd=section))
        yield


def findings(result: CommandResult) -> dict[str, dict[str, Any]]:
    [cluster] = result.document["clusters"]
    return {finding["code"]: finding for finding in (*cluster["health"]["findings"], *cluster["readiness"]["reasons"])}


@pytest.mark.suite("integration")
@pytest.mark.usefixtures("detected_etcd")
def test_status_uses_the_store_credentials_schedule_and_signer_of_the_release(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    keys = node.cli("config", "keygen", "--to", tmp_path / "etcd-dr.key", "--operator-key", tmp_path / "signing.key")
    node.create_secret({**CREDENTIALS, "signing.key": (tmp_path / "signing.key").read_text()})
    deployment = node.install(
        {"signing.secretName": "etcd-dr-store", "config.encryption.recipients": [keys.out.strip()]}
    )
    (scratch := tmp_path / "tmp").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(scratch))

    saved = node.cli("snapshot", "save")
    stopped = node.cli("status", "-o", "json")
    status_path = "/apis/apps/v1/namespaces/kube-system/deployments/etcd-dr/status"
    node.api.replace(status_path, {**deployment, "status": {"replicas": 1, "readyReplicas": 1}})
    running = node.cli("status", "-o", "json")

    assert saved.status == 0, saved.err
    assert stopped.err.count("using the settings of the release kube-system/etcd-dr") == 1
    assert stopped.document["clusters"][0]["backups"] == "stopped"
    assert "kube-system/etcd-dr has no ready pod" in findings(stopped)["operator.absent"]["summary"]
    [cluster] = running.document["clusters"]
    assert (cluster["cluster"], cluster["backups"]) == ("prod", "current")
    assert findings(running).keys().isdisjoint({"schedule.none", "signature.unchecked", "signature.not_asked"})
    assert all(ACCESS_KEY in request.headers["authorization"] for request in node.bucket.requests)
    assert SECRET_KEY not in saved.out + saved.err + running.out + running.err
    assert not [path for path in scratch.rglob("*") if path.is_file() and b"PRIVATE KEY" in path.read_bytes()]


@pytest.mark.usefixtures("detected_etcd")
def test_printed_command_works_with_the_api_and_without_it(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    node.create_secret(CREDENTIALS)
    node.install()
    advice = findings(node.cli("status", "-o", "json"))["snapshot.never"]["next_step"]
    [command] = [shlex.split(command)[1:] for command in hint_commands(advice) if "snapshot save" in command]

    with_api = node.cli(*command)
    node.cli.admin_kubeconfig = None
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "EXPORTED")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "exported")
    without_api = node.cli(*command)

    assert (with_api.status, without_api.status) == (0, 0), with_api.err + without_api.err
    assert ACCESS_KEY in node.bucket.requests[0].headers["authorization"]
    assert len([key for key in node.bucket.objects if key.startswith("v1/prod/") and "manifest" in key]) == 2


def test_credentials_go_to_no_other_endpoint(node: Node) -> None:
    node.create_secret(CREDENTIALS)
    node.install()
    other = MockS3()

    with serve_s3(other) as port:
        result = node.cli("snapshot", "list", "--store", f"s3://backups?endpoint=http://127.0.0.1:{port}")

    assert "release" not in result.err
    assert not any(ACCESS_KEY in request.headers.get("authorization", "") for request in other.requests)


def test_config_show_names_the_release_and_has_no_setting_of_the_pod(node: Node) -> None:
    node.create_secret(CREDENTIALS)
    node.install(
        {
            "config.tools": {"directories": ["/opt/programs"]},
            "config.state_dir": "/etc/cron.d",
            "config.encryption.identity_files": ["/root/etcd-dr.key"],
            "config.clusters[0].control_plane_files": {"files": ["/etc/shadow"]},
            "config.clusters[0].objectives": {"rpo": "2h"},
        }
    )

    shown = node.cli("config", "show", "-o", "json").document["settings"]

    assert {setting["from"] for setting in shown} == {"release kube-system/etcd-dr"}
    values = {setting["key"]: setting["value"] for setting in shown}
    assert values["clusters.prod.objectives.rpo"] == "2h"
    assert values["stores.backups.s3.secret_key_file"] == "secret-key in the Secret kube-system/etcd-dr-store"
    assert not [value for value in values.values() if str(value).lstrip("['").startswith("/")]
    assert not [key for key in values if ".etcd." in key]


def test_variables_of_the_pod_and_of_the_user_override_the_file(node: Node) -> None:
    node.create_secret({"AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": SECRET_KEY})
    node.install(
        {
            "storeCredentials.secretName": "",
            "config.stores[0].s3": {"bucket": "backups"},
            "envFrom": [{"secretRef": {"name": "etcd-dr-store"}}],
            "env": [
                {"name": "AWS_ENDPOINT_URL", "value": node.endpoint},
                {"name": "ETCD_DR_CLUSTERS__PROD__SCHEDULE__CRON", "value": "7 * * * *"},
            ],
        }
    )

    settings = node.settings(ETCD_DR_ENCRYPTION__ENABLED="false")
    node.cli("snapshot", "list")

    assert (settings["clusters.prod.schedule.cron"], settings["encryption.enabled"]) == ("7 * * * *", False)
    assert ACCESS_KEY in node.bucket.requests[0].headers["authorization"]


def test_several_releases_are_listed_until_a_cluster_is_selected(node: Node) -> None:
    node.create_secret(CREDENTIALS)
    node.install()
    node.install({"config.clusters[0].name": "second", "nameOverride": "backup"}, name="backup")

    refusal = node.refusal()

    assert "kube-system/backup (cluster second), kube-system/etcd-dr (cluster prod)" in refusal
    assert "clusters.second.name" in node.settings("--cluster", "second")


def test_only_the_cluster_of_this_node_is_used(node: Node) -> None:
    node.create_secret(CREDENTIALS)
    clusters = [
        {"name": name, "store": "backups", "etcd": {"endpoints": [f"http://{address}:2379"]}}
        for name, address in (("other", "192.0.2.9"), ("own", "192.0.2.1"))
    ]
    node.install({"kubeadm": False, "config.clusters": clusters})

    assert "clusters.own.name" in node.settings()


@pytest.mark.parametrize(
    ("overrides", "reason"),
    [
        ({"config.stores[0].s3.endpoint": "http://minio.storage.svc:9000"}, "valid only in a pod"),
        ({"config.stores[0].s3.endpoint": "http://kubernetes.default:9000"}, "valid only in a pod"),
        ({"env": [{"name": "AWS_ENDPOINT_URL", "value": "http://$(NODE_IP):9000"}]}, "valid only in a pod"),
        ({"hostNetwork": False}, "valid only in a pod"),
        ({"storeCredentials.secretName": ""}, "cloud identity"),
        ({"config.encryption": {"recipients_files": ["/etc/kubernetes/recipients"]}}, "not in a Secret"),
        (
            {
                "config.stores": [{"name": "backups", "directory": {"path": "/backups"}}],
                "extraVolumes": [{"name": "backups", "persistentVolumeClaim": {"claimName": "backups"}}],
                "extraVolumeMounts": [{"name": "backups", "mountPath": "/backups"}],
            },
            "a directory in the operator's pod",
        ),
    ],
)
def test_settings_that_are_valid_only_in_the_pod_are_not_tried(
    node: Node, overrides: dict[str, Any], reason: str
) -> None:
    node.create_secret(CREDENTIALS)
    node.install(overrides)

    assert reason in node.refusal()


def test_copy_that_only_the_pod_can_reach_raises_no_alarm(node: Node) -> None:
    node.create_secret(CREDENTIALS)
    copy = {"name": "inside", "s3": node.s3(endpoint="http://minio.storage.svc:9000")}
    node.install({"config.stores[1]": copy, "config.clusters[0].copies": [{"store": "inside"}]})

    result = node.cli("status", "-o", "json")

    assert "without the copies in inside" in result.err
    assert not [code for code in findings(result) if code.startswith(("copy.", "store.unreachable"))]


def test_google_credentials_that_run_a_program_are_not_used(node: Node) -> None:
    credentials = {"type": "external_account", "credential_source": {"executable": {"command": "/bin/false"}}}
    node.create_secret({"service-account.json": json.dumps(credentials)})
    node.install(
        {
            "config.stores": [{"name": "backups", "gcs": {"bucket": "backups", "endpoint": node.endpoint}}],
            "storeCredentials": {"secretName": "", "stores": {"backups": {"secretName": "etcd-dr-store"}}},
        }
    )

    assert "cloud identity" in node.refusal()


def test_edited_config_map_is_rejected(node: Node) -> None:
    node.create_secret(CREDENTIALS)
    node.install({"immutableConfig": False})
    path = "/api/v1/namespaces/kube-system/configmaps/etcd-dr"
    text = node.api.get(path)["data"]["etcd-dr.yaml"]

    node.api.merge(path, {"data": {"etcd-dr.yaml": text.replace("bucket: backups", "bucket: other")}})

    assert "does not match the checksum" in node.refusal()


def test_override_in_a_config_map_is_rejected(node: Node) -> None:
    node.create_secret(CREDENTIALS)
    override = {"ETCD_DR_STORES__BACKUPS__S3__BUCKET": "other"}
    node.create("kube-system", {"kind": "ConfigMap", "metadata": {"name": "extra"}, "data": override})
    node.install({"envFrom": [{"configMapRef": {"name": "extra"}}]})

    assert "the ConfigMap kube-system/extra" in node.refusal()


def test_release_of_a_tenant_is_ignored(node: Node, kube_namespace: str) -> None:
    node.create_secret(CREDENTIALS, namespace=kube_namespace)
    node.install({"config.clusters[0].name": "tenant"}, namespace=kube_namespace)
    assert "is not trusted" in node.refusal()

    node.create_secret(CREDENTIALS)
    node.install()

    assert "clusters.prod.name" in node.settings()


@pytest.mark.parametrize("role", ["control-plane", "worker"])
def test_release_in_another_namespace_needs_a_pod_with_the_keys_of_a_control_plane_node(
    node: Node, kube_namespace: str, role: str
) -> None:
    node.create_secret(CREDENTIALS, namespace=kube_namespace)
    template = node.install(namespace=kube_namespace)["spec"]["template"]
    node.create(kube_namespace, {"kind": "ServiceAccount", "metadata": {"name": "etcd-dr"}})
    node.create("", {"kind": "Node", "metadata": {"name": "n1", "labels": {f"node-role.kubernetes.io/{role}": ""}}})
    metadata = {**template["metadata"], "name": "operator"}
    node.create(kube_namespace, {"kind": "Pod", "metadata": metadata, "spec": {**template["spec"], "nodeName": "n1"}})

    result = node.cli("config", "show")

    assert (result.status == 0) is (role == "control-plane"), result.err


def test_node_without_a_release_reports_only_the_missing_store(node: Node) -> None:
    assert node.refusal() == "no store is configured"


def test_hanging_api_server_ends_the_search(
    node: Node, kube_apiserver: KubeApiserver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(release_search, "SEARCH_SECONDS", 0.2)
    kube_apiserver.pause()
    try:
        assert "no response" in node.refusal()
    finally:
        kube_apiserver.resume()
