"""Values beyond the kept renderings: what they change, and which are refused before anything is installed.

A row is what is put over an example, and what comes of it.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any
from unittest.mock import ANY

import pytest
import yaml

from etcd_dr.config.load import parse_config
from real.chart_rig import ALONE, CHART, EVERYTHING, KUBEADM, TALOS, Chart, Said

PKI = "/etc/etcd-dr/pki"
SMALLEST = """\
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
def smallest(tmp_path: Path) -> Path:
    path = tmp_path / "smallest.yaml"
    path.write_text(SMALLEST, encoding="utf-8")
    return path


@pytest.mark.quick
def test_eight_lines_are_enough(chart: Chart, smallest: Path) -> None:
    """The files that the chart mounts by itself need not be named, and a list of one may be that one."""
    values = yaml.safe_load(SMALLEST)["config"]
    [cluster], [store], [recipient] = values["clusters"], values["stores"], values["encryption"]["recipients"]
    single = {"config.clusters": cluster, "config.stores": store, "config.encryption.recipients": recipient}

    config = chart.rendered(smallest).config

    files = {"cacert": f"{PKI}/ca.crt", "cert": f"{PKI}/tls.crt", "key": f"{PKI}/tls.key"}
    keys = {f"{each}_key_file": f"/etc/etcd-dr/store/{each}-key" for each in ("access", "secret")}
    assert (config["clusters"][0]["etcd"], config["stores"][0]["s3"]) == (cluster["etcd"] | files, store["s3"] | keys)
    assert chart.rendered(smallest, single).config["clusters"] == config["clusters"]


HOST = {"secretName": "", "hostPath": "/etc/kubernetes/pki/etcd"}


@pytest.mark.parametrize(
    ("said", "stem"),
    [
        pytest.param({"etcdCertificates": HOST}, f"{PKI}/healthcheck-client", id="kubeadm's directory has other names"),
        pytest.param({"config.clusters[0].etcd.endpoints": "http://127.0.0.1:2379"}, None, id="plain HTTP"),
        pytest.param(
            {"config.clusters[0].etcd.cacert": "/etc/ssl/certs/ca-certificates.crt"},
            None,
            id="an authority of one's own",
        ),
        pytest.param(
            {"env": [{"name": "SSL_CERT_FILE", "value": f"{PKI}/ca.crt"}]}, None, id="other use of the directory"
        ),
        pytest.param({"etcdCertificates.secretName": ""}, None, id="no Secret"),
    ],
)
def test_certificate_is_named_unless_a_person_decided(chart: Chart, smallest: Path, said: Said, stem: str) -> None:
    etcd = chart.rendered(smallest, said).config["clusters"][0]["etcd"]

    assert (etcd.get("cert"), etcd.get("key")) == (stem and f"{stem}.crt", stem and f"{stem}.key")
    assert (etcd.get("cacert") == f"{PKI}/ca.crt") is bool(stem)


@pytest.mark.parametrize(
    "said",
    [
        pytest.param({"config.stores[0].s3.profile": "backups"}, id="a profile"),
        pytest.param(
            {"env": {"AWS_SHARED_CREDENTIALS_FILE": "/etc/etcd-dr/store/credentials"}}, id="a file of credentials"
        ),
        pytest.param({"env": {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "word"}}, id="variables"),
        pytest.param({"config.stores[0].s3.ca_file": "/etc/etcd-dr/store/ca.crt"}, id="other use of the Secret"),
        pytest.param({"storeCredentials.secretName": ""}, id="no Secret"),
    ],
)
def test_no_credentials_are_named_where_a_person_decided(chart: Chart, smallest: Path, said: Said) -> None:
    assert "access_key_file" not in chart.rendered(smallest, said).config["stores"][0]["s3"]


def test_sections_of_comments_alone_have_their_defaults(chart: Chart, smallest: Path, tmp_path: Path) -> None:
    """YAML reads them as null, and helm then leaves the whole section out."""
    values = yaml.safe_load((CHART / "values.yaml").read_text(encoding="utf-8"))
    kept = {"config", "etcdCertificates", "storeCredentials", "resources", "terminationGracePeriodSeconds"}
    (tmp_path / "empty.yaml").write_text("".join(f"{name}:\n" for name in values if name not in kept))

    usual, bare = chart.rendered(smallest), chart.rendered(smallest, None, "--values", tmp_path / "empty.yaml")

    assert (bare.keys(), bare["Service"]) == (usual.keys(), usual["Service"])
    assert bare.container | {"env": ANY} == usual.container
    # The digest covers the whole pod, in which a null scalar such as priorityClassName is omitted.
    assert bare.env | {"POD_TEMPLATE_DIGEST": ANY} == usual.env


MIRROR = {"global.imageRegistry": "mirror.example"}


@pytest.mark.parametrize(
    ("said", "repository", "image"),
    [
        pytest.param(MIRROR, "etcd-dr", "mirror.example/etcd-dr:1", id="a parent's registry before a bare name"),
        pytest.param(MIRROR, "team/etcd-dr", "mirror.example/team/etcd-dr:1", id="and before a path"),
        pytest.param(MIRROR, "own.example/etcd-dr", "own.example/etcd-dr:1", id="not before a host"),
        pytest.param(MIRROR, "localhost:5000/etcd-dr", "localhost:5000/etcd-dr:1", id="nor before a port"),
        pytest.param(
            {"image.registry": "own.example", "image.tag": 20261201},
            "a",
            "own.example/a:20261201",
            id="a registry, and digits",
        ),
        pytest.param(
            {"image.registry": "own.example", **MIRROR}, "a/b", "mirror.example/a/b:1", id="the parent's goes first"
        ),
    ],
)
def test_image_is_named_as_in_other_charts(chart: Chart, said: Said, repository: str, image: str) -> None:
    found = chart.rendered(KUBEADM, {"image.repository": repository, "image.tag": "1", **said})

    assert found.container["image"] == image


def test_secrets_are_named_as_in_other_charts(chart: Chart) -> None:
    """`existingSecret` is `secretName`; pull secrets are names or objects, also a parent's, and reach every pod."""
    sections = ["etcdCertificates", "storeCredentials", "page"]
    said = {f"{each}.secretName": "" for each in sections} | {f"{each}.existingSecret": each for each in sections}
    pulling = {"imagePullSecrets": ["registry", {"name": "other"}], "global": {"imagePullSecrets": ["registry"]}}

    found = chart.rendered(KUBEADM, said | pulling)

    assert [each["secret"]["secretName"] for each in found.pod["volumes"] if "secret" in each] == sections
    for pod in (found.pod, found["Pod"][0]["spec"]):
        assert pod["imagePullSecrets"] == [{"name": "registry"}, {"name": "other"}]


def test_environment_is_text_however_it_is_written(chart: Chart) -> None:
    """Kubernetes refuses numbers and true; a map is short for a list."""
    key, others = {"secretKeyRef": {"name": "aws", "key": "id"}}, [{"secretRef": {"name": "aws"}}]
    listed = [{"name": "GOGC", "value": 50}, {"name": "BIG", "value": 12345678}, {"name": "ID", "valueFrom": key}]
    mapped = {"REGION": "eu", "IS_OFF": True, "KEY": {"valueFrom": key}}

    found = chart.rendered(KUBEADM, {"env": listed, "extraEnv": mapped, "envFrom": others})

    expected = {"GOGC": "50", "BIG": "12345678", "ID": key, "REGION": "eu", "IS_OFF": "true", "KEY": key}
    assert ({name: found.env[name] for name in expected}, found.container["envFrom"]) == (expected, others)


def test_common_labels_are_on_everything_and_in_no_selector(chart: Chart) -> None:
    """A selector cannot change; an object's own labels go before them."""
    found = chart.rendered(EVERYTHING, {"commonLabels": {"team": "db", "tier": "x"}, "podLabels": {"tier": "control"}})

    spec = found["Deployment"][0]["spec"]
    assert {each["metadata"]["labels"]["team"] for kind in found.values() for each in kind} == {"db"}
    assert spec["template"]["metadata"]["labels"].items() >= {"team": "db", "tier": "control"}.items()
    assert "team" not in spec["selector"]["matchLabels"]


def test_pods_are_spread_as_asked(chart: Chart) -> None:
    """A rule without a selector means the pods of this release; one's own selector or affinity stays."""
    zone = {"maxSkew": 1, "topologyKey": "topology.kubernetes.io/zone", "whenUnsatisfiable": "ScheduleAnyway"}
    own = {**zone, "labelSelector": {"matchLabels": {"a": "b"}}}

    found = chart.rendered(KUBEADM, {"topologySpreadConstraints": [zone, own], "spread": "required"})

    selector = found["Deployment"][0]["spec"]["selector"]
    assert found.pod["topologySpreadConstraints"] == [{**zone, "labelSelector": selector}, own]
    assert "requiredDuringSchedulingIgnoredDuringExecution" in found.pod["affinity"]["podAntiAffinity"]
    own_affinity = {"affinity": {"nodeAffinity": {}}}
    assert chart.rendered(KUBEADM, own_affinity).pod["affinity"].keys() == {"nodeAffinity"}
    assert chart.rendered(KUBEADM, own_affinity | {"onControlPlane": False}).pod["affinity"] == {"nodeAffinity": {}}


def test_security_contexts_lie_over_ours(chart: Chart) -> None:
    """What is not said stays as strict as it is. OpenShift's restricted-v2 refuses any user and any group."""
    said = {"podSecurityContext": {"runAsUser": None, "fsGroup": 2000}, "securityContext": {"runAsNonRoot": True}}

    usual, found, chosen = (chart.rendered(KUBEADM, each) for each in (None, said, {"fixedUser": False}))

    strict = {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}}
    assert found.pod["securityContext"] == strict | {"runAsGroup": 65532, "fsGroup": 2000}
    assert found.container["securityContext"] == usual.container["securityContext"] | {"runAsNonRoot": True}
    assert chosen.pod["securityContext"] == chosen["Pod"][0]["spec"]["securityContext"] == strict


@pytest.mark.parametrize(
    ("said", "name"),
    [
        pytest.param({}, "copy", id="by the release"),
        pytest.param({"leases": {"name": "both"}}, "both", id="as a person said"),
    ],
)
def test_two_releases_in_one_namespace_share_no_leases(chart: Chart, said: Said, name: str) -> None:
    found = chart.rendered(KUBEADM, {"fullnameOverride": "copy", "config.kubernetes": said})

    assert parse_config(yaml.safe_dump(found.config), found.env, subject="the pod").kubernetes.leases.name == name


LEASES = {"config.kubernetes": {}}
CLAIM = {"extraVolumes": [{"name": "a", "persistentVolumeClaim": {"claimName": "a"}}]}
AFTER = {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}}
IN_TURN = {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 0, "maxUnavailable": 1}}
BEFORE = {"type": "Recreate"}
ONE_POD_PER_NODE = {"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "kubernetes.io/hostname"}]}


@pytest.mark.parametrize(
    ("said", "replicas", "strategy"),
    [
        pytest.param({"config.kubernetes": None}, 1, AFTER, id="no Kubernetes"),
        pytest.param({"config.kubernetes": {"leases": {"enabled": False}}}, 1, AFTER, id="no leases"),
        pytest.param(LEASES, 2, AFTER, id="leases"),
        pytest.param({**LEASES, "replicas": 1}, 1, AFTER, id="one on wish"),
        pytest.param({**LEASES, "replicas": 3}, 3, AFTER, id="three on wish"),
        pytest.param(
            {"extraVolumes": [{"name": "ca", "configMap": {"name": "ca"}}]}, 1, AFTER, id="a volume that two can mount"
        ),
        pytest.param({**LEASES, "spread": "required"}, 2, IN_TURN, id="a node for each"),
        pytest.param(
            {**LEASES, "affinity": {"podAntiAffinity": ONE_POD_PER_NODE}}, 2, IN_TURN, id="a required anti-affinity"
        ),
        pytest.param(
            {**LEASES, "affinity": {"podAntiAffinity": {}}}, 2, AFTER, id="an affinity that allows one more pod"
        ),
        pytest.param({**LEASES, "hostNetwork": True}, 2, IN_TURN, id="the ports of the nodes"),
        pytest.param({**LEASES, **CLAIM}, 2, IN_TURN, id="a claim"),
        pytest.param({"hostNetwork": True}, 1, BEFORE, id="alone with the ports of the node"),
        pytest.param(CLAIM, 1, BEFORE, id="alone with a claim"),
        pytest.param({"strategy": BEFORE}, 1, BEFORE, id="a strategy of one's own"),
    ],
)
def test_replicas_follow_the_leases(chart: Chart, said: Said, replicas: int, strategy: dict[str, Any]) -> None:
    """The old pod goes on until the new one is ready, wherever there is room for both; else another replica does."""
    found = chart.rendered(ALONE, said)

    spec = found["Deployment"][0]["spec"]
    assert (spec["replicas"], spec["strategy"]) == (replicas, strategy)
    assert found.pod["automountServiceAccountToken"] is (said.get("config.kubernetes") is not None)
    assert ("PodDisruptionBudget" in found) is ("podAntiAffinity" in found.pod.get("affinity", {})) is (replicas > 1)


@pytest.mark.parametrize(
    ("secret", "ports"),
    [pytest.param("", ["metrics"], id="no token"), pytest.param("etcd-dr-page", ["metrics", "page"], id="a token")],
)
def test_status_page_is_on_the_network_only_when_it_asks_who_comes(chart: Chart, secret: str, ports: list[str]) -> None:
    found = chart.rendered(KUBEADM, {"config.page": {"enabled": True}, "page.secretName": secret})

    assert [port["name"] for port in found["Service"][0]["spec"]["ports"]] == ports
    assert secret or len(found["NetworkPolicy"][0]["spec"]["ingress"]) == 1


@pytest.mark.quick
def test_pod_sees_the_signing_key_of_its_node_alone(chart: Chart) -> None:
    """The file has the same name everywhere, and the configuration says it without being told."""
    found = chart.rendered(TALOS, {"signing.secretName": "keys", "signing.nodes": ["cp1", "cp2"]})

    [mount] = [each for each in found.container["volumeMounts"] if each["name"] == "signing"]
    [volume] = [each for each in found.pod["volumes"] if each["name"] == "signing"]
    assert (mount["mountPath"], mount["subPathExpr"]) == ("/etc/etcd-dr/signing", "$(NODE_NAME)")
    assert {each["path"] for each in volume["secret"]["items"]} == {"cp1/signing.key", "cp2/signing.key"}
    assert found.config["trust"] == {"signing_key": "/etc/etcd-dr/signing/signing.key"}
    assert "NODE_NAME" in found.env


KEY = "age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2"
CLUSTER, STORE, TOLD = "config.clusters[0]", "config.stores[0]", "config.notifications"
TALOS_ONLY = {"name": "prod", "store": "backups", "talos": {}}


@pytest.mark.parametrize(
    "said",
    [
        pytest.param({"replicas": 0, "service.port": 70000, "metrics.prometheusRule.staleIntervals": 0}, id="ranges"),
        pytest.param(
            {"replicas": "two", "page.ingress.enabled": "yes", "metrics.podMonitor.labels.release": 3}, id="types"
        ),
        pytest.param({"spread": "always", "image.pullPolicy": "Sometimes", "talos.roles": ["os:admin"]}, id="choices"),
        pytest.param({"image.digest": "latest", "etcdCertificates.hostPath": "etc/pki"}, id="patterns"),
        pytest.param(
            {"etcdCertificates.hostpath": "/a", "grafana.dashboard": {}, "metrics.serviceMonitor.enable": True},
            id="typos",
        ),
        pytest.param({"recovery.approvers": [{"kind": "Group"}]}, id="an approver without a name"),
        pytest.param({"podDisruptionBudget.minAvailable": 1}, id="what other charts have"),
        pytest.param(
            {"config.cluster": [], "config.kubernetes.lease": False, "config.encryption.recipient": "a"},
            id="typos in sections",
        ),
        pytest.param(
            {f"{CLUSTER}.scheduel": {}, f"{CLUSTER}.schedule.corn": "", f"{CLUSTER}.etcd.endpoint": ""},
            id="typos in a cluster",
        ),
        pytest.param({f"{STORE}.s3.bukcet": "b", "config.kubernetes.records": -1}, id="deep in the configuration"),
    ],
)
def test_helm_names_each_wrong_value(chart: Chart, said: Said) -> None:
    complaint = chart.complaint(KUBEADM, said)

    assert [key for key in said if not re.search(rf"\b{key.rpartition('.')[2]}\b", complaint)] == []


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
    error = chart.complaint(KUBEADM, {misspelled_path: {"nested": 1}})

    problem, _, valid_keys = error.partition("Valid keys:")
    assert "/".join(re.findall(r"\w+", misspelled_path)) in problem
    assert valid_key in re.findall(r"\w+", valid_keys)
    assert "replicaCount" not in valid_keys


def test_lint_fails_for_an_unknown_key(chart: Chart) -> None:
    result = chart.run("lint", CHART, "--values", KUBEADM, "--set", "image.tga=1")

    assert result.returncode != 0
    assert "Valid keys:" in result.stdout


REFUSED = [
    ({"etcdCertificates.hostPath": "/etc/pki"}, "not both"),
    ({"page.ingress.enabled": True}, "requires a status page with authentication"),
    ({"image.tag": 1.1}, "must be a string; quote it"),
    ({"image.repository": "registry.example.com/etcd-dr:1.0"}, "use image.tag"),
    ({"fullnameOverride": "Etcd_DR"}, 'fullnameOverride results in the invalid Kubernetes name "Etcd_DR"'),
    ({"replicaCount": 2}, "replicaCount is not supported by this chart; use replicas"),
    ({"extraArgs": ["--log-level=debug"]}, "extraArgs is not supported by this chart; use config"),
    ({"metrics.podMonitor.enabled": True}, "serviceMonitor or podMonitor"),
    ({"config.kubernetes": None, "replicas": 2}, "config.kubernetes: {}"),
    ({"config.kubernetes.leases.enabled": False, "replicas": 2}, "requires leases"),
    ({"config.clusters": []}, "config.clusters is empty"),
    ({"config.clusters": {**TALOS_ONLY, "scheduel": {}}}, "scheduel"),
    ({"config.clusters": [TALOS_ONLY] * 2}, 'config.clusters[1].name "prod" is a duplicate'),
    (
        {"config.clusters": [{**TALOS_ONLY, "changes": {"enabled": True}}]},
        "cannot be recorded through the Talos machine API",
    ),
    ({TOLD: [{"name": "pager", "format": "pagerduty"}]}, f"{TOLD}[0] has format: pagerduty; set routing_key_file"),
    ({TOLD: [{"name": "chat", "url_file": "/u", "clusters": ["pord"]}]}, f'{TOLD}[0].clusters lists "pord"'),
    ({TOLD: [{"name": "chat", "url": "hooks.example.com"}]}, f"{TOLD}[0].url is not"),
    ({f"{CLUSTER}.name": "Prod Cluster"}, f'{CLUSTER}.name "Prod Cluster" is not a valid cluster name; use'),
    (
        {f"{CLUSTER}.schedule.cron": "every hour"},
        f'{CLUSTER}.schedule.cron "every hour" is not a valid cron expression',
    ),
    ({f"{CLUSTER}.schedule.cron": "@reboot"}, '"@reboot" is not a valid cron expression'),
    ({f"{CLUSTER}.schedule.cron": "0 22-6 * * *"}, "contains a descending range (22-6)"),
    ({f"{CLUSTER}.schedule.cron": "0 3 * * sat-sun"}, "contains a descending range (6-0)"),
    ({f"{CLUSTER}.schedule.time_zone": "CET/Berlin"}, '"CET/Berlin" is not a known time zone'),
    ({f"{CLUSTER}.schedule.jitter": "5 moments"}, '"5 moments" is not a valid duration; use a value such as 30s'),
    ({f"{CLUSTER}.schedule": {"cron": "*/5 * * * *", "jitter": "300s"}}, 'jitter "300s" must be shorter than'),
    ({f"{CLUSTER}.schedule": {"cron": "17 3 * * *", "jitter": "1d"}}, 'jitter "1d" must be shorter than'),
    ({f"{CLUSTER}.health": {"interval": "0s"}}, '"0s" is not a valid duration longer than 0s; use a value such as 30s'),
    ({f"{CLUSTER}.store": "backup"}, f'{CLUSTER}.store "backup" is not defined in config.stores'),
    ({f"{CLUSTER}.etcd.endpoints": ["10.0.0.1:2379"]}, f'{CLUSTER}.etcd.endpoints[0] "10.0.0.1:2379" is not a valid'),
    ({f"{CLUSTER}.etcd.key": None}, f"{CLUSTER}.etcd has cert without key"),
    ({f"{CLUSTER}.etcd": None}, f"{CLUSTER} does not specify how to connect to the cluster"),
    ({f"{CLUSTER}.etcd.cacert": "/etc/kubernetes/pki/etcd/ca.crt"}, "change the path to /etc/etcd-dr/pki/ca.crt"),
    ({"etcdCertificates.secretName": ""}, "set etcdCertificates.secretName"),
    ({"storeCredentials.secretName": ""}, "set storeCredentials.secretName"),
    ({"config.page": {"token_file": "/etc/etcd-dr/page/token"}}, "set page.secretName"),
    ({f"{STORE}.s3.endpoint": "minio:9000"}, f'{STORE}.s3.endpoint "minio:9000" is not a valid server URL'),
    ({f"{STORE}.s3.access_key_file": None}, f"{STORE}.s3 has secret_key_file without access_key_file"),
    ({f"{STORE}.s3": None}, f"{STORE} is incomplete; specify exactly one of s3, azure, gcs or directory"),
    ({f"{STORE}.directory": {"path": "/backups"}}, f"{STORE} has s3 and directory"),
    ({f"{STORE}.prefix": "a//b"}, f'{STORE}.prefix "a//b" is not a valid store prefix'),
    ({f"{STORE}.s3.object_lock_mode": "GOVERNANCE"}, f"{STORE}.s3 has object_lock_mode without object_lock_for"),
    ({f"{CLUSTER}.etcd.password_file": "/p"}, f"{CLUSTER}.etcd has password_file without username; specify username"),
    ({"config.notifications": [{"name": "chat"}]}, "config.notifications[0] has neither url nor url_file"),
    ({f"{CLUSTER}.health": {"thresholds": {"ca_warning": 90}}}, "ca_warning"),
    ({"config.encryption.recipients": ["age1qth..."]}, "config.encryption.recipients[0] is not a valid recipient"),
    (
        {"config.encryption.recipients": [KEY.replace("2gk", "2gh")]},
        "config.encryption.recipients[0] has an invalid checksum",
    ),
    ({"config.encryption": {"recipients": []}}, "config.encryption.recipients is required"),
    ({f"{CLUSTER}.schedule.cron": "0 0 3 * * *"}, '"0 0 3 * * *" has six fields'),
    ({f"{CLUSTER}.schedule.cron": "0 0 30 2 *"}, '"0 0 30 2 *" never runs'),
    ({f"{CLUSTER}.schedule.cron": "TZ=UTC 0 3 * * *"}, "set time_zone at the same level as cron"),
    ({f"{CLUSTER}.schedule": {"cron": "@every 7h"}}, 'use "0 */6 * * *"'),
    ({f"{CLUSTER}.schedule": {"cron": "90m"}}, 'use "0 * * * *"'),
    (
        {f"{CLUSTER}.retention": {"keep_within": "6m"}},
        'keep_within "6m" is ambiguous, because m means months in restic',
    ),
    ({f"{CLUSTER}.retention": {"keep_within": "5min"}}, 'keep_within "5min" is shorter than the time between'),
    ({f"{CLUSTER}.etcd.endpoints": "https://fd00::5:2379"}, "an IPv6 address without brackets"),
    ({f"{CLUSTER}.etcd.endpoints": "https://a:1,https://a:1"}, "endpoints contains a duplicate entry"),
    ({f"{CLUSTER}.etcd.cacert": "/certs/ca.crt"}, 'cacert "/certs/ca.crt" is not mounted in the pod'),
    ({f"{CLUSTER}.etcd.cacert": "ca.crt"}, 'cacert "ca.crt" is not mounted in the pod'),
    (
        {f"{CLUSTER}.tripwire": {"interval": "1h"}},
        f"{CLUSTER}.tripwire requires within to be at least twice the interval",
    ),
    ({f"{CLUSTER}.companions": {"kubeadm": True}}, "configure the nodes in control_plane"),
    ({f"{CLUSTER}.control_plane": {"platform": "static-pod"}}, "control_plane has no nodes"),
    ({STORE: {"name": "backups", "directory": {"path": "/tmp/x"}}}, 'path "/tmp/x" is not mounted in the pod'),
    ({f"{STORE}.s3.sse": "AES256", f"{STORE}.s3.sse_kms_key_id": "k"}, "also set sse: aws:kms"),
    ({f"{STORE}.s3.object_lock_mode": "GOVERNANCE", f"{STORE}.s3.object_lock_for": "36h"}, "whole number of days"),
    (
        {"config.kubernetes.leases": {"duration": "15s"}},
        "config.kubernetes.leases could have two leaders at the same time",
    ),
    ({"config.kubernetes.leases": {"retry_period": "15s"}}, "renew_deadline must be at least twice retry_period"),
    (
        {"config.page": {"enabled": True, "listen": "0.0.0.0:9380"}},
        "config.page would be exposed without authentication",
    ),
    ({"config.encryption.recipients": ["ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJ"]}, "is not a valid recipient"),
]


@pytest.mark.parametrize(("said", "complaint"), REFUSED, ids=str)
def test_refusal_names_the_place_and_says_what_to_write(chart: Chart, said: Said, complaint: str) -> None:
    assert complaint in chart.complaint(KUBEADM, said)


def test_every_mistake_is_told_at_once(chart: Chart) -> None:
    """Nobody mends one only to hear of the next. Of endpoints in one text only the wrong one is named."""
    said = {f"{CLUSTER}.name": "A", f"{CLUSTER}.schedule.cron": "sometimes", "config.encryption": {"recipients": []}}

    complaint = chart.complaint(KUBEADM, {**said, f"{CLUSTER}.etcd.endpoints": "https://10.0.0.1:2379, 10.0.0.2:2379"})

    assert complaint.count("\n- config.") == 4
    assert f'{CLUSTER}.etcd.endpoints "10.0.0.2:2379" is not a valid etcd endpoint' in complaint


def test_secrets_in_the_wrong_place_are_not_repeated(chart: Chart) -> None:
    """What helm prints lands in the log of a pipeline."""
    said = {
        "config.encryption.recipients": ["AGE-SECRET-KEY-1HUNTER2"],
        f"{CLUSTER}.etcd.endpoints": ["https://root:hunter2@10.0.0.1:2379"],
        f"{CLUSTER}.etcd.key": "-----BEGIN PRIVATE KEY-----\nhunter2",
        f"{STORE}.s3.endpoint": "https://key:hunter2@minio:9000",
        TOLD: [{"name": "chat", "url": "hooks.example.com/hunter2"}],
    }

    complaint = chart.complaint(KUBEADM, said)

    assert [key for key in said if key not in complaint] == []
    assert "hunter2" not in complaint.lower()


@pytest.mark.parametrize(
    ("said", "complaint"),
    [
        pytest.param({"scratch.sizeLimit": "1Gi"}, "use at least 2Gi plus", id="a small volume"),
        pytest.param({f"{CLUSTER}.changes.max_waiting_bytes": 9 << 30}, "use at least 10Gi plus", id="many changes"),
        pytest.param({"scratch.medium": "Memory"}, "set a limit above 2Gi", id="a volume in memory"),
    ],
)
def test_changes_that_wait_for_the_store_have_room(chart: Chart, said: Said, complaint: str) -> None:
    """A pod whose volume or memory is full is ended, and what waits there is in no store yet."""
    assert complaint in chart.complaint(KUBEADM, {f"{CLUSTER}.changes.enabled": True, **said})
    assert chart.template(KUBEADM, said).returncode == 0, "as it was before anything was recorded"


ON_NODE, VAULT = "/etc/kubernetes/pki", {"vault.hashicorp.com/secret-volume-path": "/etc/etcd-dr/store"}
MOUNTED = {"extraVolumes": [{"name": "pki", "hostPath": {"path": ON_NODE}}], f"{CLUSTER}.etcd.cacert": f"{ON_NODE}/a"}
LATER = ["commonLabels", "envFrom", "strategy", "podSecurityContext", "securityContext", "topologySpreadConstraints"]
TAKEN = [
    {"config.encryption": {"enabled": False}, f"{CLUSTER}.changes.enabled": True},
    {"config.encryption.recipients": [f" {KEY.upper()} "], f"{CLUSTER}.retention": {"keep_within": "180d"}},
    {"config.encryption": {"recipients_files": ["/usr/share/keys.txt"]}, f"{CLUSTER}.schedule": {"cron": "@every 6h"}},
    {"config.encryption": {"recipients": []}, "env": [{"name": "ETCD_DR_ENCRYPTION__ENABLED", "value": "false"}]},
    {f"{CLUSTER}.store": "later", "env": [{"name": "ETCD_DR_CLUSTERS__PROD__STORE", "value": "backups"}]},
    {f"{CLUSTER}.schedule": {"cron": "*/5 * * * *", "jitter": "4m 59s"}},
    {f"{CLUSTER}.schedule": {"cron": "0 0 31 2 MON"}, f"{CLUSTER}.etcd.cacert": "/etc/ssl/certs/ca-certificates.crt"},
    {f"{CLUSTER}.schedule": None, f"{CLUSTER}.verify": None, f"{CLUSTER}.etcd.endpoints": "https://a:1, https://b:1,"},
    {**MOUNTED, "extraVolumeMounts": [{"name": "pki", "mountPath": f"{ON_NODE}/"}]},
    {"storeCredentials.secretName": "", "podAnnotations": VAULT},
    {"config.kubernetes.leases": {"duration": "60s", "renew_deadline": "40s"}},
    {TOLD: [{"name": "chat", "url": "https://chat.example.com/hook", "clusters": "prod"}]},
    {TOLD: [{"name": "pager", "format": "pagerduty", "routing_key_file": "/usr/share/key"}]},
    {f"{CLUSTER}.control_plane": {"platform": "systemd", "nodes": [{"name": "a"}], "ssh": {"identity_file": "~/id"}}},
    {f"{CLUSTER}.control_plane": {"platform": "static-pod", "nodes": [{"name": "Node1"}]}},
    dict.fromkeys([*LATER, "resources"]),  # `helm upgrade --reuse-values` brings defaults that lack newer values
]


@pytest.mark.parametrize("said", TAKEN, ids=str)
def test_what_the_program_takes_is_taken(chart: Chart, said: Said) -> None:
    """Variables, further mounts and injectors may supply what `config` itself does not."""
    done = chart.template(KUBEADM, said)

    assert done.returncode == 0, done.stderr


@pytest.mark.quick
def test_rendering_without_a_cluster_makes_no_signing_key(chart: Chart) -> None:
    """Argo CD would change it with each rendering; the message has the commands that make it once."""
    told = chart.complaint(TALOS, {"signing.create": True})

    assert "etcd-dr keygen --signing --to signing.key" in told
    assert "kubectl -n etcd-dr create secret generic release-etcd-dr-signing --from-file=signing.key" in told
