"""Checks the manifests, permissions and release notes that the chart renders for the example values."""

from __future__ import annotations

import json
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from builders.command_line import CommandLine
from builders.repetition import repeated_statements
from etcd_dr import __version__
from etcd_dr.config.load import parse_config
from etcd_dr.config.model import StatusPageSection
from fakes.etcd import snapshot_file
from fakes.etcd_database import EtcdDatabase
from real.helm_chart import (
    ALL_VALUES,
    CHART,
    EXAMPLES,
    HOST_CERTIFICATES,
    KUBEADM,
    MONITORING_API_FLAGS,
    OPERATOR_PERMISSIONS,
    PODS,
    PROJECT,
    RECOMMENDED,
    Chart,
    Manifest,
    RenderedChart,
    manifests,
)
from real.peers.s3_server import ADMIN
from real.peers.weed import WeedS3
from skips import skip_for_missing_program
from tools.chart_renderings import Rendering, renderings
from tools.kubernetes_schemas import NAME
from tools.release import Release, make_chart, make_manifest

pytestmark = pytest.mark.suite("integration")

for_all_examples = pytest.mark.parametrize("values", [*EXAMPLES.values(), ALL_VALUES], ids=lambda path: path.stem)


@pytest.mark.parametrize("rendering", list(renderings()), ids=lambda rendering: rendering.values.stem)
def test_committed_manifest_matches_the_chart(chart: Chart, rendering: Rendering) -> None:
    """After you change the chart, run `make chart` and review the diff."""
    committed = rendering.manifest.read_text(encoding="utf-8")

    assert committed == rendering.text(chart.helm)
    for manifest in manifests(committed):  # `kubectl apply -f` puts each object into its namespace
        is_cluster_wide = manifest["kind"] in ("ClusterRole", "ClusterRoleBinding", "CustomResourceDefinition")
        assert (manifest["metadata"].get("namespace") is None) is is_cluster_wide, manifest["kind"]


@pytest.mark.suite("chart")
@pytest.mark.parametrize("kubernetes", ["1.26", "1.37"])
def test_committed_manifests_are_valid_without_changes(kubernetes: str) -> None:
    assert_valid([rendering.manifest for rendering in renderings()], kubernetes)


@pytest.mark.suite("chart")
def test_committed_manifests_are_valid_for_the_oldest_kubernetes_after_the_documented_change(tmp_path: Path) -> None:
    guide = (PROJECT / "deploy" / "manifests" / "README.md").read_text(encoding="utf-8")
    [field] = re.findall(r"Kubernetes 1\.25, also remove any `(\w+)`", guide)
    for rendering in renderings():
        text = re.sub(rf"^ *{field}: .*\n", "", rendering.manifest.read_text(encoding="utf-8"), flags=re.MULTILINE)
        (tmp_path / rendering.manifest.name).write_text(text, encoding="utf-8")

    assert_valid(sorted(tmp_path.glob("*.yaml")), "1.25")


@pytest.mark.suite("chart")
def test_chart_is_valid_for_the_oldest_kubernetes(chart: Chart, tmp_path: Path) -> None:
    rendered = tmp_path / "rendered.yaml"
    result = chart.template(ALL_VALUES, {}, *MONITORING_API_FLAGS, "--kube-version", "1.25.0")
    rendered.write_text(result.stdout, encoding="utf-8")

    assert "kind: PodDisruptionBudget" in result.stdout, result.stderr
    assert_valid([rendered], "1.25")


def assert_valid(files: list[Path], kubernetes: str) -> None:
    """Assert that no field is unknown, misplaced or of the wrong type. Third-party kinds only produce a warning."""
    packages = Path(os.environ.get("ETCD_DR_TOOLS_DIR") or PROJECT / ".tools").absolute() / NAME
    if not packages.is_dir():
        skip_for_missing_program(f"{NAME} is not installed: run `make tools SUITE=chart`")
    command = [sys.executable, "-m", "kubernetes_validate", "--strict", "-k", kubernetes, *files]

    result = subprocess.run(command, env={"PYTHONPATH": str(packages)}, capture_output=True, text=True, check=False)

    groups = [manifest["apiVersion"] for file in files for manifest in manifests(file.read_text(encoding="utf-8"))]
    expected = ["WARN" if group.startswith(("monitoring.coreos.com", "talos.dev")) else "INFO" for group in groups]
    assert result.returncode == 0, result.stdout
    assert re.findall(r"^(INFO|WARN) ", result.stdout, re.MULTILINE) == expected, result.stdout


@pytest.mark.suite("chart")
def test_release_manifest_uses_the_published_image_and_requires_configuration(tmp_path: Path) -> None:
    """The manifest is valid, but the operator does not start until the user sets the recipients."""
    release = Release(__version__, commit="c0ffee", committed_at=1_700_000_000, registry="registry.example/team")
    make_chart(release, tmp_path)
    make_manifest(release, tmp_path)
    [file] = tmp_path.glob("*.yaml")

    assert_valid([file], "1.31")
    assert "image: registry.example/team/etcd-dr:" in file.read_text("utf-8")
    [config_data] = [
        manifest["data"] for manifest in manifests(file.read_text("utf-8")) if manifest["kind"] == "ConfigMap"
    ]
    (tmp_path / "etcd-dr.yaml").write_text(config_data["etcd-dr.yaml"])
    result = CommandLine(tmp_path)("operator")
    assert result.status == 78
    assert "encryption.recipients" in result.err


@pytest.mark.suite("quick")
@pytest.mark.parametrize(
    "arguments", [pytest.param((), id="defaults"), pytest.param(("--values", ALL_VALUES), id="all values")]
)
def test_chart_lints_without_a_warning(chart: Chart, arguments: tuple[str, ...]) -> None:
    result = chart.run("lint", "--strict", CHART, *arguments)

    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.suite("quick")
@for_all_examples
def test_operator_reads_its_configuration_environment_and_files(chart: Chart, values: Path) -> None:
    """The configuration is unchanged, every variable maps to a setting, and every path is on a mounted volume."""
    rendered = chart.render(values)
    text = yaml.safe_dump(rendered.config)
    written = yaml.safe_dump(yaml.safe_load(values.read_text())["config"])
    if values == RECOMMENDED:  # test_chart_kubeadm.py checks the settings that the chart adds.
        written = text
    written = written.replace(
        "statefulset: apisix/etcd", f"image: etcd-dr:{__version__}\n      statefulset: apisix/etcd"
    )
    mounts = tuple(f"{mount['mountPath']}/" for mount in rendered.container["volumeMounts"])

    config = parse_config(text, rendered.env, subject=values.name)

    assert parse_config(text, {}, subject=values.name) == parse_config(written, {}, subject=values.name)
    assert {path.startswith(mounts) for path in re.findall(r" (/etc/\S+)", text)} == {True}
    assert config.operator.listen == "[::]:9379"
    assert f"{config.scratch_dir}/" in mounts
    assert config.status_page.is_on_loopback is (config.status_page == StatusPageSection())


@pytest.mark.suite("quick")
def test_alerts_have_runbooks_and_can_be_disabled_and_labeled(chart: Chart) -> None:
    overrides = {"disabled": {"EtcdDRQuorumLost": True}, "additionalRuleLabels": {"team": "platform"}}

    def alerts(rendered: RenderedChart) -> list[Manifest]:
        groups = rendered["PrometheusRule"][0]["spec"]["groups"]
        return [rule for group in groups for rule in group["rules"] if "alert" in rule]

    default = alerts(chart.render(KUBEADM))
    changed = alerts(
        chart.render(KUBEADM, {f"metrics.prometheusRule.{key}": value for key, value in overrides.items()})
    )

    for alert in default:
        assert alert["labels"]["severity"] in ("info", "warning", "critical"), alert
        assert all(alert["annotations"][name] for name in ("summary", "description")), alert
        assert (PROJECT / "docs" / f"{alert['annotations']['runbook_command'].split()[-1]}.md").is_file(), alert
    assert {alert["alert"] for alert in default} - {alert["alert"] for alert in changed} == {"EtcdDRQuorumLost"}
    assert {alert["labels"]["team"] for alert in changed} == {"platform"}


@pytest.mark.suite("quick")
def test_dashboards_are_installed_unchanged(chart: Chart) -> None:
    """Grafana's sidecar finds each file in a ConfigMap with its label."""
    result = chart.template(KUBEADM, {"grafana.dashboards.enabled": True})

    config_maps = [
        manifest
        for manifest in manifests(result.stdout)
        if manifest["metadata"]["labels"].get("grafana_dashboard") == "1"
    ]
    dashboards = {name: text.strip() for manifest in config_maps for name, text in manifest["data"].items()}
    assert dashboards == {path.name: path.read_text("utf-8").strip() for path in CHART.glob("files/dashboards/*.json")}


MONITORING_VALUES = {"ServiceMonitor": "serviceMonitor", "PodMonitor": "podMonitor", "PrometheusRule": "prometheusRule"}


@pytest.mark.parametrize("kind", MONITORING_VALUES)
@pytest.mark.parametrize(
    ("api_versions", "is_rendered"),
    [
        pytest.param([], True, id="no cluster"),
        pytest.param(["talos.dev/v1alpha1"], True, id="no cluster, one unrelated API"),
        pytest.param(["apps/v1/Deployment"], False, id="Argo CD, cluster without the CRDs"),
        pytest.param(["apps/v1/Deployment", "monitoring.coreos.com/v1"], True, id="Argo CD, cluster with the CRDs"),
    ],
)
def test_monitoring_object_is_rendered_unless_the_cluster_lacks_its_api(
    chart: Chart, kind: str, api_versions: list[str], is_rendered: bool
) -> None:
    flags = [f"--api-versions={version}" for version in api_versions]

    result = chart.template(HOST_CERTIFICATES, {f"metrics.{MONITORING_VALUES[kind]}.enabled": True}, *flags)

    assert result.returncode == 0, result.stderr
    assert (kind in {manifest["kind"] for manifest in manifests(result.stdout)}) is is_rendered


@pytest.mark.suite("quick")
@for_all_examples
def test_pods_have_only_the_required_privileges(chart: Chart, values: Path) -> None:
    """Reading kubeadm's key files requires root. All other examples need an API token for leases."""
    rendered = chart.render(values)
    scratch = {"writes /var/lib/etcd-dr/scratch", "writes /tmp"}
    if values == PODS:
        scratch.add("writes /var/lib/etcd-dr/recovery")
    host_path = {HOST_CERTIFICATES: "/etc/kubernetes/pki/etcd", RECOMMENDED: "/etc/kubernetes"}.get(values)
    needed = {"user 0", f"mounts {host_path}"} if host_path else {"automountServiceAccountToken"}
    if values == RECOMMENDED:  # for the init container that copies the kubelet's settings
        needed |= {"mounts /etc", "mounts /var/lib/kubelet", "writes /host"}

    assert set(pod_privileges(rendered.pod)) == scratch | needed
    assert set(pod_privileges(rendered["Pod"][0]["spec"])) <= scratch | needed
    assert set(pod_privileges(rendered.check_pod)) <= needed & {"user 0"}


def pod_privileges(pod: Manifest) -> Iterator[str]:
    """Describe each privilege beyond the "restricted" Pod Security Standard, read-only mounts and no API token."""
    yield from (name for name in ("hostNetwork", "hostPID", "hostIPC", "shareProcessNamespace") if pod.get(name))
    yield from (name for name in ("automountServiceAccountToken", "enableServiceLinks") if pod.get(name, True))
    yield from (f"mounts {volume['hostPath']['path']}" for volume in pod.get("volumes", []) if "hostPath" in volume)
    assert pod["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
    if not pod["securityContext"].get("runAsNonRoot"):
        yield f"user {pod['securityContext'].get('runAsUser')}"
    strict = {"allowPrivilegeEscalation": False, "readOnlyRootFilesystem": True, "capabilities": {"drop": ["ALL"]}}
    for container in [*pod.get("initContainers", []), *pod["containers"]]:
        assert container["securityContext"] == strict
        for kind in ("requests", "limits"):  # A ResourceQuota can require any of these.
            assert container["resources"][kind].keys() == {"cpu", "memory", "ephemeral-storage"}
        yield from (f"host port {port['hostPort']}" for port in container.get("ports", []) if "hostPort" in port)
        mounts = container.get("volumeMounts", [])
        yield from (f"writes {mount['mountPath']}" for mount in mounts if not mount.get("readOnly"))


@pytest.mark.suite("quick")
def test_roles_have_only_the_required_permissions(chart: Chart) -> None:
    """The operator has one Role. The ClusterRoles are unbound, and only add etcd-dr's resources to user roles."""
    rendered = chart.render(ALL_VALUES)
    [role] = rendered["Role"]
    [binding] = rendered["RoleBinding"]

    granted = {(resource, verb) for rule in role["rules"] for resource in rule["resources"] for verb in rule["verbs"]}
    assert granted == {(resource, verb) for _, resource, verb in OPERATOR_PERMISSIONS}
    assert [subject["kind"] for subject in binding["subjects"]] == ["ServiceAccount"]
    assert "ClusterRoleBinding" not in rendered
    for cluster_role in rendered["ClusterRole"]:
        assert all(rule["apiGroups"] == ["etcd-dr.io"] and "*" not in rule["verbs"] for rule in cluster_role["rules"])


def test_recovery_permissions_are_bound_on_request_without_restarting_pods(chart: Chart) -> None:
    """By default, the service account is read-only and sees only the listed Secrets. No role can delete a volume."""

    def rules(rendered: RenderedChart) -> list[Manifest]:
        bound = {binding["roleRef"]["name"] for binding in (*rendered["RoleBinding"], *rendered["ClusterRoleBinding"])}
        roles = [role for role in (*rendered["Role"], *rendered["ClusterRole"]) if role["metadata"]["name"] in bound]
        return [rule for role in roles if role["metadata"].get("namespace") != "etcd-dr" for rule in role["rules"]]

    default = chart.render(PODS)
    bound = chart.render(PODS, {"recovery.bind": True})
    disabled = chart.render(PODS, {"recovery.enabled": False, "config.kubernetes": None})

    assert {verb for rule in rules(default) for verb in rule["verbs"]} == {"get", "list"}
    assert [rule["resourceNames"] for rule in rules(default) if "secrets" in rule["resources"]] == [["etcd-tls"]]
    assert {verb for rule in rules(bound) if "persistentvolumes" in rule["resources"] for verb in rule["verbs"]} == {
        "get",
        "list",
        "patch",
    }
    assert bound["Deployment"] == default["Deployment"]
    assert rules(disabled) == rules(default)
    assert default["Deployment"][0]["spec"]["replicas"] == 1
    assert disabled.pod["automountServiceAccountToken"] is True
    assert "PersistentVolumeClaim" not in disabled
    assert "etcdrecoveries" not in json.dumps(disabled)


@pytest.mark.parametrize(
    ("overrides", "message"),
    [
        pytest.param({"config.kubernetes": None}, "set config.kubernetes: {}", id="no API"),
        pytest.param({"replicas": 2}, "ReadWriteMany", id="two replicas on one disk"),
        pytest.param(
            {"recovery.enabled": False, "recovery.bind": True}, "set recovery.enabled: true", id="bound but not enabled"
        ),
        pytest.param({"statefulSets.secrets": ["other/tls"]}, "lists other/tls", id="Secret in another namespace"),
        pytest.param(
            {"config.clusters[0].control_plane.pods.statefulset": "a/b/c"},
            "NAMESPACE/NAME",
            id="invalid StatefulSet name",
        ),
    ],
)
def test_rejects_invalid_values_for_etcd_in_pods(chart: Chart, overrides: dict[str, Any], message: str) -> None:
    assert message in chart.render_error(PODS, overrides)


def test_helm_test_pod_can_read_metrics_but_is_not_selected_as_a_replica(chart: Chart) -> None:
    """The committed manifests do not include this pod."""
    rendered = chart.render(ALL_VALUES)
    labels = rendered["Pod"][0]["metadata"]["labels"].items()
    policy = rendered["NetworkPolicy"][0]["spec"]

    allowed = [peer["podSelector"]["matchLabels"] for peer in policy["ingress"][0]["from"] if "podSelector" in peer]
    assert any(selector.items() <= labels for selector in allowed)
    assert not rendered["Service"][0]["spec"]["selector"].items() <= labels
    assert not rendered["Deployment"][0]["spec"]["selector"]["matchLabels"].items() <= labels


def test_helm_test_pod_can_reach_dns_and_the_operator_if_egress_is_restricted(chart: Chart) -> None:
    rendered = chart.render(ALL_VALUES)

    _, policy = (manifest["spec"] for manifest in rendered["NetworkPolicy"])
    ports = {(port["protocol"], port["port"]) for rule in policy["egress"] for port in rule["ports"]}
    assert policy["podSelector"]["matchLabels"].items() <= rendered["Pod"][0]["metadata"]["labels"].items()
    assert ports >= {("UDP", 53), ("TCP", 80), ("TCP", 9379)}
    assert len(chart.render(KUBEADM)["NetworkPolicy"]) == 1


def release_notes(chart: Chart, values: Path) -> str:
    result = chart.run("install", "etcd-dr", CHART, "--dry-run=client", "--values", values, "--namespace", "etcd-dr")
    assert result.returncode == 0, result.stderr
    return result.stdout.partition("NOTES:")[2].strip()


def restore_commands(text: str) -> list[list[str]]:
    """Return the arguments of each restore command in the notes."""
    return [shlex.split(line) for line in re.findall(r"^  etcd-dr (restore .*)$", text, re.MULTILINE)]


@pytest.mark.suite("quick")
def test_notes_are_short_and_list_what_to_keep(chart: Chart) -> None:
    text = release_notes(chart, KUBEADM)

    assert len(text.splitlines()) <= 25
    assert all(part in text for part in ("helm test", "s3://company-backups/etcd", "etcd-dr-store", "private key"))
    assert "-- etcd-dr status\n" in text
    assert "in a root shell (sudo su -)" in text
    assert repeated_statements(text) == []


def test_notes_omit_a_store_that_the_cluster_has_left(chart: Chart, tmp_path: Path) -> None:
    values = yaml.safe_load(KUBEADM.read_text())
    values["config"]["stores"].insert(0, {"name": "old", "s3": {"bucket": "retired-backups"}})
    (tmp_path / "values.yaml").write_text(yaml.safe_dump(values))

    text = release_notes(chart, tmp_path / "values.yaml")

    assert "s3://company-backups" in text
    assert "retired-backups" not in text


def test_notes_run_only_commands_in_the_pod_that_a_pinned_image_has(chart: Chart) -> None:
    text = release_notes(chart, ALL_VALUES)

    assert re.findall(r" exec .* -- etcd-dr (\w+ \w+)", text) == ["snapshot list"]
    assert repeated_statements(text) == []


def test_notes_warn_if_an_upgrade_stops_the_only_pod(chart: Chart) -> None:
    assert "helm rollback etcd-dr -n etcd-dr" in release_notes(chart, PODS)
    assert "helm rollback" not in release_notes(chart, KUBEADM)


@pytest.mark.parametrize(
    ("example", "flags"),
    [
        pytest.param(
            "kubeadm", ["--store s3://company-backups/etcd?region=eu-central-1 --cluster prod --identity"], id="kubeadm"
        ),
        pytest.param("talos", ["--talosconfig talosconfig --talos-nodes 10.0.0.2,"], id="Talos"),
        pytest.param("pods", ["--statefulset apisix/etcd"], id="pods"),
        pytest.param(
            "external-etcd",
            ["--config values.yaml --cluster prod", "--cluster staging"],
            id="Object Lock needs the values",
        ),
    ],
)
def test_notes_have_a_restore_command_for_each_cluster(chart: Chart, example: str, flags: list[str]) -> None:
    commands = restore_commands(release_notes(chart, EXAMPLES[example]))

    for command, expected in zip(commands, flags, strict=True):
        assert expected in " ".join(command)


def test_restore_command_in_the_notes_opens_the_snapshots_of_the_release(
    chart: Chart, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, s3_server: WeedS3, s3_bucket: str
) -> None:
    monkeypatch.chdir(tmp_path)
    credentials = {"AWS_ACCESS_KEY_ID": ADMIN.access_key, "AWS_SECRET_ACCESS_KEY": ADMIN.secret_key}
    for name, value in credentials.items():
        monkeypatch.setenv(name, value)
    cli = CommandLine(tmp_path, {**credentials, "XDG_STATE_HOME": str(tmp_path)})
    values = yaml.safe_load(KUBEADM.read_text())
    values["config"]["encryption"]["recipients"] = [cli("config", "keygen", "--to", "etcd-dr.key").out.strip()]
    values["config"]["stores"][0]["prefix"] = "etcd backups/a&b"
    values["config"]["stores"][0]["s3"] |= {"bucket": s3_bucket, "endpoint": s3_server.endpoint}
    values["config"]["clusters"][0]["etcd"]["endpoints"] = ["https://127.0.0.1:1"]
    (tmp_path / "values.yaml").write_text(yaml.safe_dump(values))
    (tmp_path / "etcd.db").write_bytes(snapshot_file(EtcdDatabase.with_keys(3).to_bytes()))
    imported = cli("snapshot", "import", "etcd.db", "--config", "values.yaml")
    assert imported.status == 0, imported.err
    [command] = restore_commands(release_notes(chart, tmp_path / "values.yaml"))

    result = cli(*command, "--dry-run", "-o", "json")
    kit = cli("recover", "kit", "create", "kit", "--config", "values.yaml")

    results = {check["name"]: check["result"] for check in result.document["checks"]}
    assert (results["store"], results["journal"], results["key"]) == ("passed",) * 3, result.out
    assert kit.status == 0, kit.err
