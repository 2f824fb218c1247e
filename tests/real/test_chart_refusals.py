"""Values that the chart refuses before anything is installed. A row is what is put over an example, and the answer."""

from __future__ import annotations

import re

import pytest

from real.chart_rig import KUBEADM, TALOS, Chart, Said
from rows import rows

KEY = "age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2"
CLUSTER, STORE, TOLD = "config.clusters[0]", "config.stores[0]", "config.notifications"
TALOS_ONLY = {"name": "prod", "store": "backups", "talos": {}}

AGAINST_THE_SCHEMA = {
    "ranges": {"replicas": 0, "service.port": 70000, "metrics.prometheusRule.staleIntervals": 0},
    "types": {"replicas": "two", "page.ingress.enabled": "yes", "metrics.podMonitor.labels.release": 3},
    "choices": {"spread": "always", "image.pullPolicy": "Sometimes", "talos.roles": ["os:admin"]},
    "patterns": {"image.digest": "latest", "etcdCertificates.hostPath": "etc/pki"},
    "typos": {"etcdCertificates.hostpath": "/a", "grafana.dashboard": {}, "metrics.serviceMonitor.enable": True},
    "what other charts have": {"podDisruptionBudget.minAvailable": 1},
    "typos in sections": {"config.cluster": [], "config.kubernetes.lease": False, "config.encryption.recipient": "a"},
    "typos in a cluster": {f"{CLUSTER}.scheduel": {}, f"{CLUSTER}.schedule.corn": "", f"{CLUSTER}.etcd.endpoint": ""},
    "deep in the configuration": {f"{STORE}.s3.bukcet": "b", "config.kubernetes.records": -1},
}


@rows("said", AGAINST_THE_SCHEMA)
def test_helm_names_each_wrong_value(chart: Chart, said: Said) -> None:
    complaint = chart.complaint(KUBEADM, said)

    assert [key for key in said if not re.search(rf"\b{key.rpartition('.')[2]}\b", complaint)] == []


REFUSED = [
    ({"etcdCertificates.hostPath": "/etc/pki"}, "not both"),
    ({"page.ingress.enabled": True}, "the status page is not served to anybody"),
    ({"image.tag": 1.1}, "write it in quotes"),
    ({"image.repository": "registry.example.com/etcd-dr:1.0"}, "write that as image.tag"),
    ({"fullnameOverride": "Etcd_DR"}, 'fullnameOverride makes the name "Etcd_DR", which Kubernetes refuses'),
    ({"replicaCount": 2}, "replicaCount has another name here; write replicas"),
    ({"extraArgs": ["--log-level=debug"]}, "extraArgs has another name here; write config"),
    ({"metrics.podMonitor.enabled": True}, "serviceMonitor or podMonitor"),
    ({"config.kubernetes": None, "replicas": 2}, "config.kubernetes: {}"),
    ({"config.kubernetes.leases.enabled": False, "replicas": 2}, "need leases"),
    ({"config.clusters": []}, "config.clusters is empty"),
    ({"config.clusters": {**TALOS_ONLY, "scheduel": {}}}, "scheduel"),
    ({"config.clusters": [TALOS_ONLY] * 2}, 'config.clusters[1].name "prod" is that of another one too'),
    ({"config.clusters": [{**TALOS_ONLY, "changes": {"enabled": True}}]}, "and changes come from etcd itself"),
    ({TOLD: [{"name": "pager", "format": "pagerduty"}]}, f"{TOLD}[0] has format: pagerduty; name the file"),
    ({TOLD: [{"name": "chat", "url_file": "/u", "clusters": ["pord"]}]}, f'{TOLD}[0].clusters names "pord"'),
    ({TOLD: [{"name": "chat", "url": "hooks.example.com"}]}, f"{TOLD}[0].url is not"),
    ({f"{CLUSTER}.name": "Prod Cluster"}, f'{CLUSTER}.name "Prod Cluster" cannot name a cluster; write'),
    ({f"{CLUSTER}.schedule.cron": "every hour"}, f'{CLUSTER}.schedule.cron "every hour" is not a cron expression'),
    ({f"{CLUSTER}.schedule.cron": "@reboot"}, '"@reboot" is not a cron expression'),
    ({f"{CLUSTER}.schedule.cron": "0 22-6 * * *"}, "ends before it begins (22-6)"),
    ({f"{CLUSTER}.schedule.cron": "0 3 * * sat-sun"}, "ends before it begins (6-0)"),
    ({f"{CLUSTER}.schedule.time_zone": "CET/Berlin"}, '"CET/Berlin" is not the name of a time zone'),
    ({f"{CLUSTER}.schedule.jitter": "5 moments"}, '"5 moments" is not a duration; write for example 30s'),
    ({f"{CLUSTER}.schedule": {"cron": "*/5 * * * *", "jitter": "300s"}}, 'jitter "300s" is not shorter than'),
    ({f"{CLUSTER}.schedule": {"cron": "17 3 * * *", "jitter": "1d"}}, 'jitter "1d" is not shorter than'),
    ({f"{CLUSTER}.health": {"interval": "0s"}}, '"0s" is not a duration; write for example 30s'),
    ({f"{CLUSTER}.store": "backup"}, f'{CLUSTER}.store "backup" is not under config.stores'),
    ({f"{CLUSTER}.etcd.endpoints": ["10.0.0.1:2379"]}, f'{CLUSTER}.etcd.endpoints[0] "10.0.0.1:2379" is not an'),
    ({f"{CLUSTER}.etcd.key": None}, f"{CLUSTER}.etcd has cert without key"),
    ({f"{CLUSTER}.etcd": None}, f"{CLUSTER} does not say how the cluster is reached"),
    ({f"{CLUSTER}.etcd.cacert": "/etc/kubernetes/pki/etcd/ca.crt"}, "write /etc/etcd-dr/pki/ca.crt here"),
    ({"etcdCertificates.secretName": ""}, "name the Secret with it as etcdCertificates.secretName"),
    ({"storeCredentials.secretName": ""}, "name the Secret with it as storeCredentials.secretName"),
    ({"config.page": {"token_file": "/etc/etcd-dr/page/token"}}, "name the Secret with it as page.secretName"),
    ({f"{STORE}.s3.endpoint": "minio:9000"}, f'{STORE}.s3.endpoint "minio:9000" is not the URL of a server'),
    ({f"{STORE}.s3.access_key_file": None}, f"{STORE}.s3 has secret_key_file without access_key_file"),
    ({f"{STORE}.s3": None}, f"{STORE} has neither s3 nor directory; give exactly one"),
    ({f"{STORE}.directory": {"path": "/backups"}}, f"{STORE} has s3 and directory"),
    ({f"{STORE}.prefix": "a//b"}, f'{STORE}.prefix "a//b" is not a prefix'),
    ({f"{STORE}.s3.object_lock_mode": "GOVERNANCE"}, f"{STORE}.s3 has object_lock_mode without object_lock_for"),
    ({f"{CLUSTER}.etcd.password_file": "/p"}, f"{CLUSTER}.etcd has password_file without username; give username"),
    ({"config.notifications": [{"name": "chat"}]}, "config.notifications[0] has neither url nor url_file"),
    ({f"{CLUSTER}.health": {"thresholds": {"ca_warning": 90}}}, "ca_warning"),
    ({"config.encryption.recipients": ["age1qth..."]}, "config.encryption.recipients[0] is not a recipient"),
    ({"config.encryption.recipients": [KEY.replace("2gk", "2gh")]}, "config.encryption.recipients[0] is mistyped"),
    ({"config.encryption": {"recipients": []}}, "config.encryption.recipients is missing"),
    ({f"{CLUSTER}.schedule.cron": "0 0 3 * * *"}, '"0 0 3 * * *" has six fields'),
    ({f"{CLUSTER}.schedule.cron": "0 0 30 2 *"}, '"0 0 30 2 *" never runs'),
    ({f"{CLUSTER}.schedule.cron": "TZ=UTC 0 3 * * *"}, "write time_zone beside cron"),
    ({f"{CLUSTER}.schedule": {"cron": "@every 7h"}}, 'write "0 */6 * * *"'),
    ({f"{CLUSTER}.schedule": {"cron": "90m"}}, 'write "0 * * * *"'),
    ({f"{CLUSTER}.retention": {"keep_within": "6m"}}, 'keep_within "6m" is months to restic'),
    ({f"{CLUSTER}.retention": {"keep_within": "5min"}}, 'keep_within "5min" is shorter than the time between'),
    ({f"{CLUSTER}.etcd.endpoints": "https://fd00::5:2379"}, "an IPv6 address needs brackets"),
    ({f"{CLUSTER}.etcd.endpoints": "https://a:1,https://a:1"}, "endpoints has one of them twice"),
    ({f"{CLUSTER}.etcd.cacert": "/certs/ca.crt"}, 'cacert "/certs/ca.crt" is not in the pod'),
    ({f"{CLUSTER}.etcd.cacert": "ca.crt"}, 'cacert "ca.crt" is not in the pod'),
    ({f"{CLUSTER}.tripwire": {"interval": "1h"}}, f"{CLUSTER}.tripwire would compare nothing"),
    ({f"{CLUSTER}.companions": {"kubeadm": True}}, "describe the nodes under control_plane"),
    ({f"{CLUSTER}.control_plane": {"platform": "static-pod"}}, "control_plane has no nodes"),
    ({STORE: {"name": "backups", "directory": {"path": "/tmp/x"}}}, 'path "/tmp/x" is not in the pod'),
    ({f"{STORE}.s3.sse": "AES256", f"{STORE}.s3.sse_kms_key_id": "k"}, "write sse: aws:kms"),
    ({f"{STORE}.s3.object_lock_mode": "GOVERNANCE", f"{STORE}.s3.object_lock_for": "36h"}, "number of whole days"),
    ({"config.kubernetes.leases": {"duration": "15s"}}, "config.kubernetes.leases could have two leaders at once"),
    ({"config.kubernetes.leases": {"retry_period": "15s"}}, "renew_deadline must be at least twice retry_period"),
    ({"config.page": {"enabled": True, "listen": "0.0.0.0:9380"}}, "config.page would be open to everybody"),
    ({"config.encryption.recipients": ["ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJ"]}, "is not a recipient"),
]


@pytest.mark.parametrize(("said", "complaint"), REFUSED, ids=str)
def test_refusal_names_the_place_and_says_what_to_write(chart: Chart, said: Said, complaint: str) -> None:
    assert complaint in chart.complaint(KUBEADM, said)


def test_every_mistake_is_told_at_once(chart: Chart) -> None:
    """Nobody mends one only to hear of the next. Of endpoints in one text only the wrong one is named."""
    said = {f"{CLUSTER}.name": "A", f"{CLUSTER}.schedule.cron": "sometimes", "config.encryption": {"recipients": []}}

    complaint = chart.complaint(KUBEADM, {**said, f"{CLUSTER}.etcd.endpoints": "https://10.0.0.1:2379, 10.0.0.2:2379"})

    assert complaint.count("\n- config.") == 4
    assert f'{CLUSTER}.etcd.endpoints "10.0.0.2:2379" is not an endpoint' in complaint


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


ROOM = {
    "a small volume": ({"scratch.sizeLimit": "1Gi"}, "write 2Gi and room"),
    "many changes": ({f"{CLUSTER}.changes.max_waiting_bytes": 9 << 30}, "write 10Gi and room"),
    "a volume in memory": ({"scratch.medium": "Memory"}, "write a limit above 2Gi"),
}


@rows("said, complaint", ROOM)
def test_changes_that_wait_for_the_store_have_room(chart: Chart, said: Said, complaint: str) -> None:
    """A pod whose volume or memory is full is ended, and what waits there is in no store yet."""
    assert complaint in chart.complaint(KUBEADM, {f"{CLUSTER}.changes.enabled": True, **said})
    assert chart.template(KUBEADM, said).returncode == 0, "as it was before anything was recorded"


PKI, VAULT = "/etc/kubernetes/pki", {"vault.hashicorp.com/secret-volume-path": "/etc/etcd-dr/store"}
MOUNTED = {"extraVolumes": [{"name": "pki", "hostPath": {"path": PKI}}], f"{CLUSTER}.etcd.cacert": f"{PKI}/etcd/ca.crt"}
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
    {**MOUNTED, "extraVolumeMounts": [{"name": "pki", "mountPath": f"{PKI}/"}]},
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
