"""The chart over the examples: renderings are current and valid, pods unprivileged, and the printed notes work."""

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
from etcd_dr import __version__
from etcd_dr.config.load import parse_config
from etcd_dr.config.model import PageSection
from fakes.etcd import snapshot_file
from fakes.etcd_database import EtcdDatabase
from real.chart_rig import (
    ALONE,
    CHART,
    EVERYTHING,
    EXAMPLES,
    KUBEADM,
    PODS,
    PROJECT,
    RIGHTS,
    Chart,
    Manifest,
    Rendered,
    manifests,
)
from real.peers.s3_server import ADMIN
from tools.chart_renderings import Rendering, renderings
from tools.kubernetes_schemas import NAME
from tools.release import Release, make_chart, make_manifest

each_example = pytest.mark.parametrize("values", [*EXAMPLES.values(), EVERYTHING], ids=lambda path: path.stem)


@pytest.mark.parametrize("rendering", list(renderings()), ids=lambda rendering: rendering.values.stem)
def test_kept_rendering_is_what_the_chart_gives_today(chart: Chart, rendering: Rendering) -> None:
    """After a change of the chart, and a look at what it changes: make chart."""
    kept = rendering.manifest.read_text(encoding="utf-8")

    assert kept == rendering.text(chart.helm)
    for manifest in manifests(kept):  # `kubectl apply -f` puts each object into its namespace
        is_cluster_wide = manifest["kind"] in ("ClusterRole", "ClusterRoleBinding", "CustomResourceDefinition")
        assert (manifest["metadata"].get("namespace") is None) is is_cluster_wide, manifest["kind"]


@pytest.mark.parametrize("kubernetes", ["1.25", "1.37"])
def test_manifests_are_valid_for_the_oldest_and_the_newest_kubernetes(kubernetes: str) -> None:
    assert_valid([each.manifest for each in renderings()], kubernetes)


def assert_valid(files: list[Path], kubernetes: str) -> None:
    """No field is unknown, misplaced or of a wrong type; only the kinds of others are passed over."""
    packages = Path(os.environ.get("ETCD_DR_TOOLS_DIR") or PROJECT / ".tools").absolute() / NAME
    if not packages.is_dir():
        pytest.skip(f"no {NAME} at hand: run `make tools-all`")
    command = [sys.executable, "-m", "kubernetes_validate", "--strict", "-k", kubernetes, *files]

    done = subprocess.run(command, env={"PYTHONPATH": str(packages)}, capture_output=True, text=True, check=False)

    groups = [each["apiVersion"] for file in files for each in manifests(file.read_text(encoding="utf-8"))]
    expected = ["WARN" if each.startswith(("monitoring.coreos.com", "talos.dev")) else "INFO" for each in groups]
    assert (done.returncode, re.findall(r"^(INFO|WARN) ", done.stdout, re.MULTILINE)) == (0, expected), done.stdout


def test_release_names_its_published_image_and_waits_to_be_filled_in(tmp_path: Path) -> None:
    """Its manifest is valid as it is, and the program refuses to start before a person has said whose cluster it is."""
    release = Release(__version__, commit="c0ffee", committed_at=1_700_000_000, registry="registry.example/team")
    make_chart(release, tmp_path)
    make_manifest(release, tmp_path)
    [file] = tmp_path.glob("*.yaml")

    assert_valid([file], "1.31")
    assert "image: registry.example/team/etcd-dr:" in file.read_text("utf-8")
    [configured] = [each["data"] for each in manifests(file.read_text("utf-8")) if each["kind"] == "ConfigMap"]
    (tmp_path / "etcd-dr.yaml").write_text(configured["etcd-dr.yaml"])
    refused = CommandLine(tmp_path)("operator")
    assert (refused.status, "encryption.recipients" in refused.err) == (78, True)


@pytest.mark.quick
@pytest.mark.parametrize(
    "words", [pytest.param((), id="as it is"), pytest.param(("--values", EVERYTHING), id="with every value")]
)
def test_chart_lints_without_a_warning(chart: Chart, words: tuple[str, ...]) -> None:
    done = chart.run("lint", "--strict", CHART, *words)

    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.quick
@each_example
def test_operator_reads_its_configuration_environment_and_files(chart: Chart, values: Path) -> None:
    """The configuration arrives unchanged, each variable leads to a field, and each path below a mount."""
    found = chart.rendered(values)
    text, written = yaml.safe_dump(found.config), yaml.safe_dump(yaml.safe_load(values.read_text())["config"])
    written = written.replace(
        "statefulset: apisix/etcd", f"image: etcd-dr:{__version__}\n      statefulset: apisix/etcd"
    )
    mounts = tuple(f"{mount['mountPath']}/" for mount in found.container["volumeMounts"])

    config = parse_config(text, found.env, subject=values.name)

    assert parse_config(text, {}, subject=values.name) == parse_config(written, {}, subject=values.name)
    assert {path.startswith(mounts) for path in re.findall(r" (/etc/\S+)", text)} == {True}
    assert (config.operator.listen, f"{config.scratch_dir}/" in mounts) == ("[::]:9379", True)
    assert config.page.is_on_loopback is (config.page == PageSection())


@pytest.mark.quick
def test_alerts_say_what_to_do_and_can_be_left_out_and_labelled(chart: Chart) -> None:
    said = {"disabled": {"EtcdDRQuorumLost": True}, "additionalRuleLabels": {"team": "platform"}}

    def alerts(found: Rendered) -> list[Manifest]:
        groups = found["PrometheusRule"][0]["spec"]["groups"]
        return [rule for group in groups for rule in group["rules"] if "alert" in rule]

    usual = alerts(chart.rendered(KUBEADM))
    changed = alerts(chart.rendered(KUBEADM, {f"metrics.prometheusRule.{key}": each for key, each in said.items()}))

    for alert in usual:
        assert alert["labels"]["severity"] in ("info", "warning", "critical"), alert
        assert all(alert["annotations"][name] for name in ("summary", "description")), alert
        assert (PROJECT / "docs" / "runbooks" / Path(alert["annotations"]["runbook_url"]).name).is_file(), alert
    assert {each["alert"] for each in usual} - {each["alert"] for each in changed} == {"EtcdDRQuorumLost"}
    assert {each["labels"]["team"] for each in changed} == {"platform"}


@pytest.mark.quick
def test_dashboards_arrive_as_they_are(chart: Chart) -> None:
    """Grafana's sidecar finds each file in a ConfigMap with its label."""
    done = chart.template(KUBEADM, {"grafana.dashboards.enabled": True})

    labelled = [each for each in manifests(done.stdout) if each["metadata"]["labels"].get("grafana_dashboard") == "1"]
    carried = {name: text.strip() for each in labelled for name, text in each["data"].items()}
    assert carried == {path.name: path.read_text("utf-8").strip() for path in CHART.glob("files/dashboards/*.json")}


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

    result = chart.template(ALONE, {f"metrics.{MONITORING_VALUES[kind]}.enabled": True}, *flags)

    assert result.returncode == 0, result.stderr
    assert (kind in {manifest["kind"] for manifest in manifests(result.stdout)}) is is_rendered


@pytest.mark.quick
@each_example
def test_pods_have_no_privilege_that_is_not_justified(chart: Chart, values: Path) -> None:
    """They write to two emptyDirs. kubeadm's keys belong to root; everywhere else the API is asked for leases."""
    found = chart.rendered(values)
    scratch = {
        "writes /var/lib/etcd-dr/scratch",
        "writes /tmp",
        *(["writes /var/lib/etcd-dr/recovery"] * (values == PODS)),
    }
    needed = {"user 0", "mounts /etc/kubernetes/pki/etcd"} if values == ALONE else {"automountServiceAccountToken"}

    assert set(departures(found.pod)) == scratch | needed
    assert set(departures(found["Pod"][0]["spec"])) <= scratch | needed


def departures(pod: Manifest) -> Iterator[str]:
    """Yield whatever in a pod goes beyond Pod Security "restricted", or beyond a read-only root and no token."""
    yield from (name for name in ("hostNetwork", "hostPID", "hostIPC", "shareProcessNamespace") if pod.get(name))
    yield from (name for name in ("automountServiceAccountToken", "enableServiceLinks") if pod.get(name, True))
    yield from (f"mounts {each['hostPath']['path']}" for each in pod.get("volumes", []) if "hostPath" in each)
    assert pod["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
    if not pod["securityContext"].get("runAsNonRoot"):
        yield f"user {pod['securityContext'].get('runAsUser')}"
    strict = {"allowPrivilegeEscalation": False, "readOnlyRootFilesystem": True, "capabilities": {"drop": ["ALL"]}}
    for container in [*pod.get("initContainers", []), *pod["containers"]]:
        assert container["securityContext"] == strict
        for kind in ("requests", "limits"):  # a ResourceQuota may ask for each of them
            assert container["resources"][kind].keys() == {"cpu", "memory", "ephemeral-storage"}
        yield from (f"host port {port['hostPort']}" for port in container.get("ports", []) if "hostPort" in port)
        mounts = container.get("volumeMounts", [])
        yield from (f"writes {each['mountPath']}" for each in mounts if not each.get("readOnly"))


@pytest.mark.quick
def test_roles_have_no_right_that_is_not_justified(chart: Chart) -> None:
    """One Role in one namespace. ClusterRoles are bound to nobody: they join people's roles, for requests alone."""
    found = chart.rendered(EVERYTHING)
    [role], [binding] = found["Role"], found["RoleBinding"]

    given = {(resource, verb) for rule in role["rules"] for resource in rule["resources"] for verb in rule["verbs"]}
    assert given == {(resource, verb) for _, resource, verb in RIGHTS}
    assert [each["kind"] for each in binding["subjects"]] == ["ServiceAccount"]
    assert "ClusterRoleBinding" not in found
    for each in found["ClusterRole"]:
        assert all(rule["apiGroups"] == ["etcd-dr.io"] and "*" not in rule["verbs"] for rule in each["rules"])


def test_rights_of_a_recovery_are_bound_only_when_asked_for_and_restart_no_pod(chart: Chart) -> None:
    """Every day the account reads, and of Secrets only those that are named. No Role lets a volume be deleted."""

    def rules(found: Rendered) -> list[Manifest]:
        bound = {each["roleRef"]["name"] for each in (*found["RoleBinding"], *found["ClusterRoleBinding"])}
        roles = [each for each in (*found["Role"], *found["ClusterRole"]) if each["metadata"]["name"] in bound]
        return [rule for each in roles if each["metadata"].get("namespace") != "etcd-dr" for rule in each["rules"]]

    usual, bound = chart.rendered(PODS), chart.rendered(PODS, {"recovery.bind": True})
    off = chart.rendered(PODS, {"recovery.enabled": False, "config.kubernetes": None})

    assert {verb for rule in rules(usual) for verb in rule["verbs"]} == {"get", "list"}
    assert [rule["resourceNames"] for rule in rules(usual) if "secrets" in rule["resources"]] == [["etcd-tls"]]
    assert {v for r in rules(bound) if "persistentvolumes" in r["resources"] for v in r["verbs"]} == {
        "get",
        "list",
        "patch",
    }
    assert (bound["Deployment"], rules(off)) == (usual["Deployment"], rules(usual))
    assert (usual["Deployment"][0]["spec"]["replicas"], off.pod["automountServiceAccountToken"]) == (1, True)
    assert ("PersistentVolumeClaim" in off, "etcdrecoveries" in json.dumps(off)) == (False, False)


@pytest.mark.parametrize(
    ("said", "told"),
    [
        pytest.param({"config.kubernetes": None}, "set config.kubernetes: {}", id="no API"),
        pytest.param({"replicas": 2}, "ReadWriteMany", id="two replicas on one disk"),
        pytest.param(
            {"recovery.enabled": False, "recovery.bind": True}, "set recovery.enabled: true", id="a binding alone"
        ),
        pytest.param({"statefulSets.secrets": ["other/tls"]}, "lists other/tls", id="a Secret elsewhere"),
        pytest.param({"config.clusters[0].control_plane.pods.statefulset": "a/b/c"}, "NAMESPACE/NAME", id="no set"),
    ],
)
def test_values_for_pods_that_cannot_work_are_refused(chart: Chart, said: dict[str, Any], told: str) -> None:
    assert told in chart.complaint(PODS, said)


def test_pod_of_helm_test_is_no_replica_and_may_read_metrics(chart: Chart) -> None:
    """The kept renderings are made without it."""
    found = chart.rendered(EVERYTHING)
    labels, policy = found["Pod"][0]["metadata"]["labels"].items(), found["NetworkPolicy"][0]["spec"]

    allowed = [peer["podSelector"]["matchLabels"] for peer in policy["ingress"][0]["from"] if "podSelector" in peer]
    assert any(each.items() <= labels for each in allowed)
    assert not found["Service"][0]["spec"]["selector"].items() <= labels
    assert not found["Deployment"][0]["spec"]["selector"]["matchLabels"].items() <= labels


def test_pod_of_helm_test_has_egress_to_dns_and_the_operator_if_egress_is_restricted(chart: Chart) -> None:
    rendered = chart.rendered(EVERYTHING)

    _, policy = (manifest["spec"] for manifest in rendered["NetworkPolicy"])
    ports = {(port["protocol"], port["port"]) for rule in policy["egress"] for port in rule["ports"]}
    assert policy["podSelector"]["matchLabels"].items() <= rendered["Pod"][0]["metadata"]["labels"].items()
    assert ports >= {("UDP", 53), ("TCP", 80), ("TCP", 9379)}
    assert len(chart.rendered(KUBEADM)["NetworkPolicy"]) == 1


def notes(chart, values):
    result = chart.run("install", "etcd-dr", CHART, "--dry-run=client", "--values", values, "--namespace", "etcd-dr")
    assert result.returncode == 0, result.stderr
    return result.stdout.partition("NOTES:")[2].strip()


def restore_commands(text):
    """Return the arguments of each restore command in the notes."""
    return [shlex.split(line) for line in re.findall(r"^  (?:sudo -E )?etcd-dr (restore .*)$", text, re.MULTILINE)]


@pytest.mark.quick
def test_notes_are_short_and_list_what_to_keep(chart):
    text = notes(chart, KUBEADM)

    assert len(text.splitlines()) <= 22
    assert all(part in text for part in ("helm test", "s3://company-backups/etcd", "etcd-dr-store", "private key"))


def test_notes_warn_if_an_upgrade_stops_the_only_pod(chart: Chart) -> None:
    assert "helm rollback etcd-dr -n etcd-dr" in notes(chart, PODS)
    assert "helm rollback" not in notes(chart, KUBEADM)


@pytest.mark.parametrize(
    ("example", "flags"),
    [
        pytest.param(
            "kubeadm", ["--store s3://company-backups/etcd?region=eu-central-1 --cluster prod --identity"], id="kubeadm"
        ),
        pytest.param("talos", ["--talosconfig talosconfig --nodes 10.0.0.2,"], id="Talos"),
        pytest.param("pods", ["--statefulset apisix/etcd"], id="pods"),
        pytest.param(
            "external-etcd",
            ["--config values.yaml --cluster prod", "--cluster staging"],
            id="Object Lock needs the values",
        ),
    ],
)
def test_notes_have_a_restore_command_for_each_cluster(chart, example, flags):
    commands = restore_commands(notes(chart, EXAMPLES[example]))

    for command, expected in zip(commands, flags, strict=True):
        assert expected in " ".join(command)


def test_restore_command_in_the_notes_opens_the_snapshots_of_the_release(
    chart, tmp_path, monkeypatch, s3_server, s3_bucket
):
    monkeypatch.chdir(tmp_path)
    credentials = {"AWS_ACCESS_KEY_ID": ADMIN.access_key, "AWS_SECRET_ACCESS_KEY": ADMIN.secret_key}
    for name, value in credentials.items():
        monkeypatch.setenv(name, value)
    cli = CommandLine(tmp_path, {**credentials, "XDG_STATE_HOME": str(tmp_path)})
    values = yaml.safe_load(KUBEADM.read_text())
    values["config"]["encryption"]["recipients"] = [cli("keygen", "--to", "etcd-dr.key").out.strip()]
    values["config"]["stores"][0]["prefix"] = "etcd backups/a&b"
    values["config"]["stores"][0]["s3"] |= {"bucket": s3_bucket, "endpoint": s3_server.endpoint}
    values["config"]["clusters"][0]["etcd"]["endpoints"] = ["https://127.0.0.1:1"]
    (tmp_path / "values.yaml").write_text(yaml.safe_dump(values))
    (tmp_path / "etcd.db").write_bytes(snapshot_file(EtcdDatabase.of_keys(3).to_bytes()))
    imported = cli("snapshot", "import", "etcd.db", "--config", "values.yaml")
    assert imported.status == 0, imported.err
    [command] = restore_commands(notes(chart, tmp_path / "values.yaml"))

    result = cli(*command, "--dry-run", "-o", "json")
    kit = cli("kit", "create", "kit", "--config", "values.yaml")

    results = {check["name"]: check["result"] for check in result.document["checks"]}
    assert (results["store"], results["journal"], results["key"]) == ("passed",) * 3, result.out
    assert kit.status == 0, kit.err
