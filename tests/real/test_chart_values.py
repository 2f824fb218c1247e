"""Values that change what is installed, beyond what the kept renderings show."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import yaml

from etcd_dr.config import parse_config
from real.chart_rig import ALONE, CHART, EVERYTHING, KUBEADM, TALOS, Chart, Said
from rows import rows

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
CERTIFICATES = {
    "kubeadm's directory has other names": ({"etcdCertificates": HOST}, f"{PKI}/healthcheck-client"),
    "plain HTTP": ({"config.clusters[0].etcd.endpoints": "http://127.0.0.1:2379"}, None),
    "an authority of one's own": ({"config.clusters[0].etcd.cacert": "/etc/ssl/certs/ca-certificates.crt"}, None),
    "other use of the directory": ({"env": [{"name": "SSL_CERT_FILE", "value": f"{PKI}/ca.crt"}]}, None),
    "no Secret": ({"etcdCertificates.secretName": ""}, None),
}


@rows("said, stem", CERTIFICATES)
def test_certificate_is_named_unless_a_person_decided(chart: Chart, smallest: Path, said: Said, stem: str) -> None:
    etcd = chart.rendered(smallest, said).config["clusters"][0]["etcd"]

    assert (etcd.get("cert"), etcd.get("key")) == (stem and f"{stem}.crt", stem and f"{stem}.key")
    assert (etcd.get("cacert") == f"{PKI}/ca.crt") is bool(stem)


CREDENTIALS = {
    "a profile": {"config.stores[0].s3.profile": "backups"},
    "a file of credentials": {"env": {"AWS_SHARED_CREDENTIALS_FILE": "/etc/etcd-dr/store/credentials"}},
    "variables": {"env": {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "word"}},
    "other use of the Secret": {"config.stores[0].s3.ca_file": "/etc/etcd-dr/store/ca.crt"},
    "no Secret": {"storeCredentials.secretName": ""},
}


@rows("said", CREDENTIALS)
def test_no_credentials_are_named_where_a_person_decided(chart: Chart, smallest: Path, said: Said) -> None:
    assert "access_key_file" not in chart.rendered(smallest, said).config["stores"][0]["s3"]


def test_sections_of_comments_alone_have_their_defaults(chart: Chart, smallest: Path, tmp_path: Path) -> None:
    """YAML reads them as null, and helm then leaves the whole section out."""
    values = yaml.safe_load((CHART / "values.yaml").read_text(encoding="utf-8"))
    kept = {"config", "etcdCertificates", "storeCredentials", "resources", "terminationGracePeriodSeconds"}
    (tmp_path / "empty.yaml").write_text("".join(f"{name}:\n" for name in values if name not in kept))

    usual, bare = chart.rendered(smallest), chart.rendered(smallest, None, "--values", tmp_path / "empty.yaml")

    assert (bare.keys(), bare["Service"], bare.container) == (usual.keys(), usual["Service"], usual.container)


MIRROR = {"global.imageRegistry": "mirror.example"}
IMAGES = {
    "a parent's registry before a bare name": (MIRROR, "etcd-dr", "mirror.example/etcd-dr:1"),
    "and before a path": (MIRROR, "team/etcd-dr", "mirror.example/team/etcd-dr:1"),
    "not before a host": (MIRROR, "own.example/etcd-dr", "own.example/etcd-dr:1"),
    "nor before a port": (MIRROR, "localhost:5000/etcd-dr", "localhost:5000/etcd-dr:1"),
    "a registry, and digits": ({"image.registry": "own.example", "image.tag": 20261201}, "a", "own.example/a:20261201"),
    "the parent's goes first": ({"image.registry": "own.example", **MIRROR}, "a/b", "mirror.example/a/b:1"),
}


@rows("said, repository, image", IMAGES)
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
    assert chart.rendered(KUBEADM, {"affinity": {"nodeAffinity": {}}}).pod["affinity"] == {"nodeAffinity": {}}


def test_security_contexts_lie_over_ours(chart: Chart) -> None:
    """What is not said stays as strict as it is. OpenShift's restricted-v2 refuses any user and any group."""
    said = {"podSecurityContext": {"runAsUser": None, "fsGroup": 2000}, "securityContext": {"runAsNonRoot": True}}

    usual, found, chosen = (chart.rendered(KUBEADM, each) for each in (None, said, {"fixedUser": False}))

    strict = {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}}
    assert found.pod["securityContext"] == strict | {"runAsGroup": 65532, "fsGroup": 2000}
    assert found.container["securityContext"] == usual.container["securityContext"] | {"runAsNonRoot": True}
    assert chosen.pod["securityContext"] == chosen["Pod"][0]["spec"]["securityContext"] == strict


@rows("said, name", {"by the release": ({}, "copy"), "as a person said": ({"leases": {"name": "both"}}, "both")})
def test_two_releases_in_one_namespace_share_no_leases(chart: Chart, said: Said, name: str) -> None:
    found = chart.rendered(KUBEADM, {"fullnameOverride": "copy", "config.kubernetes": said})

    assert parse_config(yaml.safe_dump(found.config), found.env, subject="the pod").kubernetes.leases.name == name


LEASES = {"config.kubernetes": {}}
CLAIM = {"extraVolumes": [{"name": "a", "persistentVolumeClaim": {"claimName": "a"}}]}
AFTER = {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}}
IN_TURN = {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 0, "maxUnavailable": 1}}
BEFORE = {"type": "Recreate"}
REPLICAS = {
    "no Kubernetes": ({"config.kubernetes": None}, 1, AFTER),
    "no leases": ({"config.kubernetes": {"leases": {"enabled": False}}}, 1, AFTER),
    "leases": (LEASES, 2, AFTER),
    "one on wish": ({**LEASES, "replicas": 1}, 1, AFTER),
    "three on wish": ({**LEASES, "replicas": 3}, 3, AFTER),
    "a volume that two can mount": ({"extraVolumes": [{"name": "ca", "configMap": {"name": "ca"}}]}, 1, AFTER),
    "a node for each": ({**LEASES, "spread": "required"}, 2, IN_TURN),
    "an affinity of one's own": ({**LEASES, "affinity": {"podAntiAffinity": {}}}, 2, IN_TURN),
    "the ports of the nodes": ({**LEASES, "hostNetwork": True}, 2, IN_TURN),
    "a claim": ({**LEASES, **CLAIM}, 2, IN_TURN),
    "alone with the ports of the node": ({"hostNetwork": True}, 1, BEFORE),
    "alone with a claim": (CLAIM, 1, BEFORE),
    "a strategy of one's own": ({"strategy": BEFORE}, 1, BEFORE),
}


@rows("said, replicas, strategy", REPLICAS)
def test_replicas_follow_the_leases(chart: Chart, said: Said, replicas: int, strategy: dict[str, Any]) -> None:
    """The old pod goes on until the new one is ready, wherever there is room for both; else another replica does."""
    found = chart.rendered(ALONE, said)

    spec = found["Deployment"][0]["spec"]
    assert (spec["replicas"], spec["strategy"]) == (replicas, strategy)
    assert found.pod["automountServiceAccountToken"] is (said.get("config.kubernetes") is not None)
    assert ("PodDisruptionBudget" in found) is ("podAntiAffinity" in found.pod.get("affinity", {})) is (replicas > 1)


@rows("secret, ports", {"no token": ("", ["metrics"]), "a token": ("etcd-dr-page", ["metrics", "page"])})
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
