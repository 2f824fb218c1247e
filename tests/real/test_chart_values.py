"""Checks how overrides of the example values change the manifests, and which values the chart rejects."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any
from unittest.mock import ANY

import pytest
import yaml

from etcd_dr.config.load import parse_config
from real.helm_chart import ALL_VALUES, CHART, HOST_CERTIFICATES, KUBEADM, TALOS, Chart, Overrides, config_sources

pytestmark = pytest.mark.suite("integration")

PKI = "/etc/etcd-dr/pki"
MINIMAL_VALUES = """\
config:
  clusters:
    - {name: prod, store: backups, schedule: {cron: "@hourly"}, etcd: {endpoints: "https://10.0.0.1:2379"}}
  stores:
    - {name: backups, s3: {bucket: company-backups, region: eu-central-1}}
  encryption: {recipients: [age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2]}
etcdCertificates: {secretName: etcd-client}
storeCredentials: {secretName: etcd-dr-store}
"""


@pytest.fixture
def minimal_values(tmp_path: Path) -> Path:
    path = tmp_path / "smallest.yaml"
    path.write_text(MINIMAL_VALUES, encoding="utf-8")
    return path


@pytest.mark.suite("quick")
def test_minimal_values_are_sufficient(chart: Chart, minimal_values: Path) -> None:
    """The chart fills in the paths of the files that it mounts, and accepts a single item in place of a list."""
    values = yaml.safe_load(MINIMAL_VALUES)["config"]
    [cluster] = values["clusters"]
    [store] = values["stores"]
    [recipient] = values["encryption"]["recipients"]
    single = {"config.clusters": cluster, "config.stores": store, "config.encryption.recipients": recipient}

    config = chart.render(minimal_values).config

    files = {"cacert": f"{PKI}/ca.crt", "cert": f"{PKI}/tls.crt", "key": f"{PKI}/tls.key"}
    keys = {"access_key_file": "/etc/etcd-dr/store/access-key", "secret_key_file": "/etc/etcd-dr/store/secret-key"}
    assert config["clusters"][0]["etcd"] == cluster["etcd"] | files
    assert config["stores"][0]["s3"] == store["s3"] | keys
    assert chart.render(minimal_values, single).config["clusters"] == config["clusters"]


HOST_PATH = {"secretName": "", "hostPath": "/etc/kubernetes/pki/etcd"}


def test_certificate_paths_default_to_kubeadm_names_for_a_host_path(chart: Chart, minimal_values: Path) -> None:
    etcd = chart.render(minimal_values, {"etcdCertificates": HOST_PATH}).config["clusters"][0]["etcd"]

    assert etcd["cert"] == f"{PKI}/healthcheck-client.crt"
    assert etcd["key"] == f"{PKI}/healthcheck-client.key"
    assert etcd["cacert"] == f"{PKI}/ca.crt"


@pytest.mark.parametrize(
    "overrides",
    [
        pytest.param({"config.clusters[0].etcd.endpoints": "http://127.0.0.1:2379"}, id="plain HTTP"),
        pytest.param({"config.clusters[0].etcd.cacert": "/etc/ssl/certs/ca-certificates.crt"}, id="custom CA"),
        pytest.param({"env": [{"name": "SSL_CERT_FILE", "value": f"{PKI}/ca.crt"}]}, id="other use of the directory"),
        pytest.param({"etcdCertificates.secretName": ""}, id="no Secret"),
    ],
)
def test_certificate_paths_are_not_added_to_a_custom_setup(
    chart: Chart, minimal_values: Path, overrides: Overrides
) -> None:
    etcd = chart.render(minimal_values, overrides).config["clusters"][0]["etcd"]

    assert etcd.get("cert") is None
    assert etcd.get("key") is None
    assert etcd.get("cacert") != f"{PKI}/ca.crt"


@pytest.mark.parametrize(
    "overrides",
    [
        pytest.param({"config.stores[0].s3.profile": "backups"}, id="AWS profile"),
        pytest.param(
            {"env": {"AWS_SHARED_CREDENTIALS_FILE": "/etc/etcd-dr/store/credentials"}}, id="shared credentials file"
        ),
        pytest.param({"env": {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "word"}}, id="environment variables"),
        pytest.param({"config.stores[0].s3.ca_file": "/etc/etcd-dr/store/ca.crt"}, id="other use of the Secret"),
        pytest.param({"storeCredentials.secretName": ""}, id="no Secret"),
    ],
)
def test_credential_paths_are_not_added_to_a_custom_setup(
    chart: Chart, minimal_values: Path, overrides: Overrides
) -> None:
    assert "access_key_file" not in chart.render(minimal_values, overrides).config["stores"][0]["s3"]


def test_null_sections_use_their_defaults(chart: Chart, minimal_values: Path, tmp_path: Path) -> None:
    """A section that contains only comments is null in YAML, so Helm removes it together with its defaults."""
    values = yaml.safe_load((CHART / "values.yaml").read_text(encoding="utf-8"))
    kept = {"config", "etcdCertificates", "storeCredentials", "resources", "terminationGracePeriodSeconds"}
    (tmp_path / "empty.yaml").write_text("".join(f"{name}:\n" for name in values if name not in kept))

    default = chart.render(minimal_values)
    with_nulls = chart.render(minimal_values, None, "--values", tmp_path / "empty.yaml")

    assert with_nulls.keys() == default.keys()
    assert with_nulls["Service"] == default["Service"]
    assert with_nulls.container | {"env": ANY} == default.container
    # The digest covers the whole pod, in which a null scalar such as priorityClassName is omitted.
    assert with_nulls.env | {"POD_TEMPLATE_DIGEST": ANY} == default.env


MIRROR = {"global.imageRegistry": "mirror.example"}


@pytest.mark.parametrize(
    ("overrides", "repository", "image"),
    [
        pytest.param(MIRROR, "etcd-dr", "mirror.example/etcd-dr:1", id="global registry with a bare name"),
        pytest.param(MIRROR, "team/etcd-dr", "mirror.example/team/etcd-dr:1", id="global registry with a path"),
        pytest.param(MIRROR, "own.example/etcd-dr", "own.example/etcd-dr:1", id="repository already has a host"),
        pytest.param(
            MIRROR, "localhost:5000/etcd-dr", "localhost:5000/etcd-dr:1", id="repository already has a host and port"
        ),
        pytest.param(
            {"image.registry": "own.example", "image.tag": 20261201},
            "a",
            "own.example/a:20261201",
            id="image registry and numeric tag",
        ),
        pytest.param(
            {"image.registry": "own.example", **MIRROR},
            "a/b",
            "mirror.example/a/b:1",
            id="global registry takes precedence",
        ),
    ],
)
def test_image_values_follow_chart_conventions(chart: Chart, overrides: Overrides, repository: str, image: str) -> None:
    rendered = chart.render(KUBEADM, {"image.repository": repository, "image.tag": "1", **overrides})

    assert rendered.container["image"] == image


def test_secret_values_follow_chart_conventions(chart: Chart) -> None:
    """`existingSecret` is an alias of `secretName`. Pull secrets can be names or objects, and can be global."""
    sections = ["etcdCertificates", "storeCredentials", "statusPage"]
    overrides = {f"{section}.secretName": "" for section in sections} | {
        f"{section}.existingSecret": section for section in sections
    }
    pull_secrets = {"imagePullSecrets": ["registry", {"name": "other"}], "global": {"imagePullSecrets": ["registry"]}}

    rendered = chart.render(KUBEADM, overrides | pull_secrets)

    assert [volume["secret"]["secretName"] for volume in rendered.pod["volumes"] if "secret" in volume] == sections
    for pod in (rendered.pod, rendered["Pod"][0]["spec"]):
        assert pod["imagePullSecrets"] == [{"name": "registry"}, {"name": "other"}]


def test_environment_values_from_lists_and_maps_become_strings(chart: Chart) -> None:
    """Kubernetes rejects numbers and booleans."""
    key = {"secretKeyRef": {"name": "aws", "key": "id"}}
    env_from = [{"secretRef": {"name": "aws"}}]
    listed = [{"name": "GOGC", "value": 50}, {"name": "BIG", "value": 12345678}, {"name": "ID", "valueFrom": key}]
    mapped = {"REGION": "eu", "IS_OFF": True, "KEY": {"valueFrom": key}}

    rendered = chart.render(KUBEADM, {"env": listed, "extraEnv": mapped, "envFrom": env_from})

    expected = {"GOGC": "50", "BIG": "12345678", "ID": key, "REGION": "eu", "IS_OFF": "true", "KEY": key}
    assert {name: rendered.env[name] for name in expected} == expected
    assert rendered.container["envFrom"] == env_from


@pytest.mark.parametrize("env", [{"REGION": "eu"}, [{"name": "REGION", "value": "eu"}], None])
def test_no_form_of_env_makes_helm_warn(chart: Chart, env: object) -> None:
    result = chart.template(KUBEADM, {"env": env})

    assert (result.returncode, result.stderr) == (0, "")


def test_common_labels_apply_to_all_objects_but_not_to_selectors(chart: Chart) -> None:
    """Selectors are immutable. Pod labels take precedence over common labels."""
    rendered = chart.render(ALL_VALUES, {"commonLabels": {"team": "db", "tier": "x"}, "podLabels": {"tier": "control"}})

    spec = rendered["Deployment"][0]["spec"]
    assert {manifest["metadata"]["labels"]["team"] for manifests in rendered.values() for manifest in manifests} == {
        "db"
    }
    assert spec["template"]["metadata"]["labels"].items() >= {"team": "db", "tier": "control"}.items()
    assert "team" not in spec["selector"]["matchLabels"]


def test_spread_constraints_and_affinity_are_configurable(chart: Chart) -> None:
    """A constraint without a selector applies to the release's pods. Custom selectors and affinities are kept."""
    zone = {"maxSkew": 1, "topologyKey": "topology.kubernetes.io/zone", "whenUnsatisfiable": "ScheduleAnyway"}
    custom = {**zone, "labelSelector": {"matchLabels": {"a": "b"}}}

    rendered = chart.render(KUBEADM, {"topologySpreadConstraints": [zone, custom], "podAntiAffinityPreset": "required"})

    selector = rendered["Deployment"][0]["spec"]["selector"]
    assert rendered.pod["topologySpreadConstraints"] == [{**zone, "labelSelector": selector}, custom]
    assert "requiredDuringSchedulingIgnoredDuringExecution" in rendered.pod["affinity"]["podAntiAffinity"]
    custom_affinity = {"affinity": {"nodeAffinity": {}}}
    assert chart.render(KUBEADM, custom_affinity).pod["affinity"].keys() == {"nodeAffinity"}
    assert chart.render(KUBEADM, custom_affinity | {"onControlPlane": False}).pod["affinity"] == {"nodeAffinity": {}}


def test_security_contexts_are_merged_with_the_defaults(chart: Chart) -> None:
    """`setUserAndGroup: false` is for OpenShift, whose restricted-v2 policy rejects a fixed user or group."""
    overrides = {"podSecurityContext": {"runAsUser": None, "fsGroup": 2000}, "securityContext": {"runAsNonRoot": True}}

    default = chart.render(KUBEADM)
    rendered = chart.render(KUBEADM, overrides)
    openshift = chart.render(KUBEADM, {"setUserAndGroup": False})

    strict = {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}}
    assert rendered.pod["securityContext"] == strict | {"runAsGroup": 65532, "fsGroup": 2000}
    assert rendered.container["securityContext"] == default.container["securityContext"] | {"runAsNonRoot": True}
    assert openshift.pod["securityContext"] == openshift["Pod"][0]["spec"]["securityContext"] == strict


@pytest.mark.parametrize(
    ("overrides", "name"),
    [
        pytest.param({}, "copy", id="default"),
        pytest.param({"leases": {"name": "both"}}, "both", id="explicit name"),
    ],
)
def test_lease_name_defaults_to_the_release_name(chart: Chart, overrides: Overrides, name: str) -> None:
    """Two releases in one namespace must not share leases by accident."""
    rendered = chart.render(KUBEADM, {"fullnameOverride": "copy", "config.kubernetes": overrides})

    assert parse_config(yaml.safe_dump(rendered.config), rendered.env, subject="the pod").kubernetes.leases.name == name


LEASES = {"config.kubernetes": {}}
PVC = {"extraVolumes": [{"name": "a", "persistentVolumeClaim": {"claimName": "a"}}]}
START_NEW_POD_FIRST = {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}}
STOP_OLD_POD_FIRST = {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 0, "maxUnavailable": 1}}
RECREATE = {"type": "Recreate"}
ONE_POD_PER_NODE = {"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "kubernetes.io/hostname"}]}


@pytest.mark.parametrize(
    ("overrides", "replicas", "strategy"),
    [
        pytest.param({"config.kubernetes": None}, 1, START_NEW_POD_FIRST, id="no Kubernetes"),
        pytest.param({"config.kubernetes": {"leases": {"enabled": False}}}, 1, START_NEW_POD_FIRST, id="no leases"),
        pytest.param(LEASES, 2, START_NEW_POD_FIRST, id="leases"),
        pytest.param({**LEASES, "replicas": 1}, 1, START_NEW_POD_FIRST, id="one replica requested"),
        pytest.param({**LEASES, "replicas": 3}, 3, START_NEW_POD_FIRST, id="three replicas requested"),
        pytest.param(
            {"extraVolumes": [{"name": "ca", "configMap": {"name": "ca"}}]},
            1,
            START_NEW_POD_FIRST,
            id="shareable volume",
        ),
        pytest.param({**LEASES, "podAntiAffinityPreset": "required"}, 2, STOP_OLD_POD_FIRST, id="required spread"),
        pytest.param(
            {**LEASES, "affinity": {"podAntiAffinity": ONE_POD_PER_NODE}},
            2,
            STOP_OLD_POD_FIRST,
            id="a required anti-affinity",
        ),
        pytest.param(
            {**LEASES, "affinity": {"podAntiAffinity": {}}},
            2,
            START_NEW_POD_FIRST,
            id="an affinity that allows one more pod",
        ),
        pytest.param({**LEASES, "hostNetwork": True}, 2, STOP_OLD_POD_FIRST, id="host network"),
        pytest.param({**LEASES, **PVC}, 2, STOP_OLD_POD_FIRST, id="PVC"),
        pytest.param({"hostNetwork": True}, 1, RECREATE, id="single replica with host network"),
        pytest.param(PVC, 1, RECREATE, id="single replica with a PVC"),
        pytest.param({"strategy": RECREATE}, 1, RECREATE, id="custom strategy"),
    ],
)
def test_chooses_the_replica_count_and_update_strategy(
    chart: Chart, overrides: Overrides, replicas: int, strategy: dict[str, Any]
) -> None:
    """The old pod keeps running until the new pod is ready, unless the two cannot run at the same time."""
    rendered = chart.render(HOST_CERTIFICATES, overrides)

    spec = rendered["Deployment"][0]["spec"]
    assert spec["replicas"] == replicas
    assert spec["strategy"] == strategy
    assert rendered.pod["automountServiceAccountToken"] is (overrides.get("config.kubernetes") is not None)
    assert ("podAntiAffinity" in rendered.pod.get("affinity", {})) is (replicas > 1)


@pytest.mark.parametrize(
    ("overrides", "has_budget"),
    [
        ({}, False),
        ({"replicas": 1}, False),
        ({"replicas": 2}, True),
        ({"replicas": 2, "podDisruptionBudget.enabled": False}, False),
        ({"podDisruptionBudget.enabled": True}, True),
        ({"replicas": 1, "podDisruptionBudget.enabled": True}, False),
    ],
)
def test_disruption_budget_if_the_nodes_are_unknown(chart: Chart, overrides: Overrides, has_budget: bool) -> None:
    rendered = chart.render(HOST_CERTIFICATES, {"config.kubernetes": {}, **overrides})

    assert ("PodDisruptionBudget" in rendered) is has_budget


@pytest.mark.parametrize(
    ("secret", "ports"),
    [pytest.param("", ["metrics"], id="no token"), pytest.param("etcd-dr-page", ["metrics", "page"], id="a token")],
)
def test_status_page_is_exposed_only_with_authentication(chart: Chart, secret: str, ports: list[str]) -> None:
    rendered = chart.render(KUBEADM, {"config.status_page": {"enabled": True}, "statusPage.secretName": secret})

    assert [port["name"] for port in rendered["Service"][0]["spec"]["ports"]] == ports
    assert secret or len(rendered["NetworkPolicy"][0]["spec"]["ingress"]) == 1


@pytest.mark.suite("quick")
def test_pod_mounts_only_the_signing_key_of_its_node(chart: Chart) -> None:
    """The key has the same path in every pod, and the chart adds that path to the configuration."""
    rendered = chart.render(TALOS, {"signing.secretName": "keys", "signing.nodes": ["cp1", "cp2"]})

    [mount] = [mount for mount in rendered.container["volumeMounts"] if mount["name"] == "signing"]
    [volume] = [volume for volume in rendered.pod["volumes"] if volume["name"] == "signing"]
    assert mount["mountPath"] == "/etc/etcd-dr/signing"
    assert mount["subPathExpr"] == "$(NODE_NAME)"
    assert {item["path"] for item in volume["secret"]["items"]} == {"cp1/signing.key", "cp2/signing.key"}
    assert rendered.config["trust"] == {"signing_key": "/etc/etcd-dr/signing/signing.key"}
    assert "NODE_NAME" in rendered.env
    assert "OPERATOR_SIGNING_SECRET" not in rendered.env


@pytest.mark.parametrize(
    ("overrides", "secret", "optional_secrets"),
    [
        pytest.param({}, "etcd-dr/release-etcd-dr-signing", ["release-etcd-dr-signing"], id="default"),
        pytest.param({"signing.secretName": "keys"}, "etcd-dr/keys", [], id="named Secret"),
        pytest.param({"config.trust.signing_key": "/vault/secrets/key"}, None, [], id="another file"),
        pytest.param({"env.ETCD_DR_TRUST__SIGNING_KEY": "/vault/secrets/key"}, None, [], id="variable"),
    ],
)
def test_operator_knows_the_secret_from_which_it_gets_its_signing_key(
    chart: Chart, overrides: Overrides, secret: str | None, optional_secrets: list[str]
) -> None:
    rendered = chart.render(TALOS, overrides)

    secrets = [source["secret"] for source in config_sources(rendered.pod)[1:]]
    assert rendered.env.get("OPERATOR_SIGNING_SECRET") == secret
    assert [source["name"] for source in secrets if source["optional"]] == optional_secrets


@pytest.mark.parametrize(
    ("overrides", "limit"),
    [
        ({}, "512Mi"),
        ({"config.clusters[0].drill.cron": "@daily"}, "2Gi"),
        ({"config.clusters[0].drill.cron": "@daily", "resources.limits.memory": "1Gi"}, "1Gi"),
    ],
)
def test_default_memory_limit_leaves_room_for_scheduled_drills(chart: Chart, overrides: Overrides, limit: str) -> None:
    assert chart.render(TALOS, overrides).container["resources"]["limits"]["memory"] == limit


CLUSTER = "config.clusters[0]"
STORE = "config.stores[0]"
TALOS_ONLY = {"name": "prod", "store": "backups", "talos": {}}


@pytest.mark.parametrize(
    "overrides",
    [
        pytest.param({"replicas": 0, "service.port": 70000, "metrics.prometheusRule.staleIntervals": 0}, id="ranges"),
        pytest.param(
            {"replicas": "two", "statusPage.ingress.enabled": "yes", "metrics.podMonitor.labels.release": 3}, id="types"
        ),
        pytest.param(
            {"podAntiAffinityPreset": "always", "image.pullPolicy": "Sometimes", "talos.roles": ["os:admin"]},
            id="choices",
        ),
        pytest.param({"image.digest": "latest", "etcdCertificates.hostPath": "etc/pki"}, id="patterns"),
        pytest.param(
            {"etcdCertificates.hostpath": "/a", "grafana.dashboard": {}, "metrics.serviceMonitor.enable": True},
            id="typos",
        ),
        pytest.param({"recovery.approvers": [{"kind": "Group"}]}, id="an approver without a name"),
        pytest.param({"podDisruptionBudget.minAvailable": 1}, id="setting from other charts"),
        pytest.param(
            {"config.cluster": [], "config.kubernetes.lease": False, "config.encryption.recipient": "a"},
            id="typos in sections",
        ),
        pytest.param(
            {f"{CLUSTER}.scheduel": {}, f"{CLUSTER}.schedule.corn": "", f"{CLUSTER}.etcd.endpoint": ""},
            id="typos in a cluster",
        ),
        pytest.param(
            {f"{STORE}.s3.bukcet": "b", "config.kubernetes.snapshot_history_limit": -1}, id="deep in the configuration"
        ),
    ],
)
def test_schema_error_lists_every_invalid_key(chart: Chart, overrides: Overrides) -> None:
    error = chart.render_error(KUBEADM, overrides)

    assert [key for key in overrides if not re.search(rf"\b{key.rpartition('.')[2]}\b", error)] == []


@pytest.mark.parametrize(
    ("misspelled_path", "valid_key"),
    [
        (f"{CLUSTER}.retention.keep_lst", "keep_last"),
        (f"{CLUSTER}.health.thresholds.ca_warning", "ca_warning_days"),
        (f"{STORE}.s3.bukcet", "bucket"),
        ("metrics.serviceMonitor.intervall", "interval"),
        ("tolerashuns", "tolerations"),
    ],
)
def test_error_for_an_unknown_key_has_its_path_and_the_valid_keys(
    chart: Chart, misspelled_path: str, valid_key: str
) -> None:
    error = chart.render_error(KUBEADM, {misspelled_path: {"nested": 1}})

    problem, _, valid_keys = error.partition("Valid keys:")
    assert "/".join(re.findall(r"\w+", misspelled_path)) in problem
    assert valid_key in re.findall(r"\w+", valid_keys)
    assert "replicaCount" not in valid_keys


def test_lint_fails_for_an_unknown_key(chart: Chart) -> None:
    result = chart.run("lint", CHART, "--values", KUBEADM, "--set", "image.tga=1")

    assert result.returncode != 0
    assert "Valid keys:" in result.stdout


INVALID_VALUES = [
    ({"etcdCertificates.hostPath": "/etc/pki"}, "not both"),
    ({"statusPage.ingress.enabled": True}, "requires a status page with authentication"),
    ({"image.tag": 1.1}, "must be a string; quote it"),
    ({"image.repository": "registry.example.com/etcd-dr:1.0"}, "use image.tag"),
    ({"fullnameOverride": "Etcd_DR"}, 'fullnameOverride results in the invalid Kubernetes name "Etcd_DR"'),
    ({"replicaCount": 2}, "this chart does not support it; use replicas"),
    ({"extraArgs": ["--log-level=debug"]}, "this chart does not support it; use config"),
    ({"metrics.podMonitor.enabled": True}, "serviceMonitor or podMonitor"),
    ({"config.kubernetes": None, "replicas": 2}, "config.kubernetes: {}"),
    ({"config.kubernetes.leases.enabled": False, "replicas": 2}, "requires leases"),
    ({"config.clusters": []}, "config.clusters is empty"),
    ({"config.clusters": {**TALOS_ONLY, "scheduel": {}}}, "scheduel"),
    ({f"{CLUSTER}.etcd.cacert": "/etc/kubernetes/pki/etcd/ca.crt"}, "change the path to /etc/etcd-dr/pki/ca.crt"),
    ({f"{CLUSTER}.etcd.cacert": ""}, f"{CLUSTER}.etcd.cacert is empty"),
    ({"etcdCertificates.secretName": ""}, "set etcdCertificates.secretName"),
    ({"storeCredentials.secretName": ""}, "set storeCredentials.secretName"),
    ({"config.status_page": {"token_file": "/etc/etcd-dr/page/token"}}, "set statusPage.secretName"),
    ({f"{CLUSTER}.health": {"thresholds": {"ca_warning": 90}}}, "ca_warning"),
    ({f"{CLUSTER}.etcd.cacert": "/certs/ca.crt"}, 'cacert "/certs/ca.crt" is not mounted in the pod'),
    ({f"{CLUSTER}.etcd.cacert": "ca.crt"}, 'cacert "ca.crt" is not mounted in the pod'),
    ({f"{CLUSTER}.control_plane_files": {"kubeadm": True}}, "set the top-level value kubeadm: true"),
    ({STORE: {"name": "backups", "directory": {"path": "/tmp/x"}}}, 'path "/tmp/x" is not mounted in the pod'),
]


@pytest.mark.parametrize(("overrides", "error"), INVALID_VALUES, ids=str)
def test_rejects_invalid_values_with_an_actionable_error(chart: Chart, overrides: Overrides, error: str) -> None:
    assert error in chart.render_error(KUBEADM, overrides)


def test_misplaced_secrets_are_rejected_and_not_printed(chart: Chart) -> None:
    """They must not reach the ConfigMap, or Helm's output, which often ends up in CI logs."""
    overrides = {
        "config.encryption.recipients": ["AGE-SECRET-KEY-1HUNTER2"],
        f"{CLUSTER}.etcd.endpoints": ["https://root:hunter2@10.0.0.1:2379"],
        f"{CLUSTER}.etcd.key": "-----BEGIN PRIVATE KEY-----\nhunter2",
        f"{STORE}.s3.endpoint": "https://key:hunter2@minio:9000",
        f"{STORE}.s3.bucket": "s3://key:hunter2@backups",
        "config.trust.signers": ["-----BEGIN OPENSSH PRIVATE KEY-----\nhunter2"],
    }

    error = chart.render_error(KUBEADM, overrides)

    assert [key for key in overrides if key not in error] == []
    assert "hunter2" not in error.lower()


@pytest.mark.parametrize(
    ("overrides", "error"),
    [
        pytest.param({"scratch.sizeLimit": "1Gi"}, "use at least 2Gi plus", id="small volume"),
        pytest.param({f"{CLUSTER}.change_log.max_waiting_bytes": 9 << 30}, "use at least 10Gi plus", id="large buffer"),
        pytest.param({"scratch.medium": "Memory"}, "set a limit above 2Gi", id="memory-backed volume"),
    ],
)
def test_requires_enough_scratch_space_for_buffered_changes(chart: Chart, overrides: Overrides, error: str) -> None:
    """A pod that exceeds its volume or memory limit is terminated, which loses the buffered changes."""
    assert error in chart.render_error(KUBEADM, {f"{CLUSTER}.change_log.enabled": True, **overrides})
    assert chart.template(KUBEADM, overrides).returncode == 0, "the values must be valid if recording is disabled"


@pytest.mark.suite("quick")
def test_cannot_generate_a_signing_key_without_cluster_access(chart: Chart) -> None:
    """Argo CD would generate a new key on every render, so the error shows how to create the key manually."""
    error = chart.render_error(TALOS, {"signing.create": True})

    assert "etcd-dr config keygen --signing --to signing.key" in error
    assert "kubectl -n etcd-dr create secret generic release-etcd-dr-signing --from-file=signing.key" in error
