"""Checks that the operator and the chart's Job reject an invalid `config`, and that their errors name the Helm value.

Each test renders the chart, and runs the command of a rendered container in the test process.
"""

from __future__ import annotations

from pathlib import Path
from typing import NoReturn

import pytest

from builders.command_line import CommandLine, CommandResult
from etcd_dr.errors import ConfigError
from real.helm_chart import EXAMPLES, KUBEADM, RECOMMENDED, Chart, Manifest, Overrides, RenderedChart

pytestmark = pytest.mark.suite("chart")

RECIPIENT = "age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2"
CLUSTER = "config.clusters[0]"
CRON = f"{CLUSTER}.schedule.cron"
STORE = "config.stores[0]"
NOTIFICATIONS = "config.notifications"
TALOS_ONLY = {"name": "prod", "store": "backups", "talos": {}}
CONTAINER = {"account": "companybackups", "container": "backups"}
MOUNTED_FILE = "/etc/etcd-dr/store/file"


@pytest.fixture(autouse=True)
def _never_start_the_operator(monkeypatch: pytest.MonkeyPatch) -> None:
    """Fail instead of connecting to the example addresses if the operator accepts its configuration."""

    def fail(*_: object) -> NoReturn:
        pytest.fail("the operator accepted the configuration")

    monkeypatch.setattr("etcd_dr.operator.process.StatusBoard", fail)


def run_pod(rendered: RenderedChart, pod: Manifest, directory: Path) -> CommandResult:
    """Run a pod's command with its variables and the configuration that it mounts."""
    [container] = pod["containers"]
    file = directory / "mounted.yaml"
    file.write_text(rendered.mounted_config(pod), encoding="utf-8")
    environment = {variable["name"]: variable["value"] for variable in container["env"] if "value" in variable}
    return CommandLine(directory, environment | {"ETCD_DR_CONFIG": str(file)})(*container["args"])


def rejection(chart: Chart, values: Path, overrides: Overrides) -> str:
    """Assert that the Job and the operator reject these values for the same reason, and return the operator's error."""
    rendered = chart.render(values, overrides)

    job = run_pod(rendered, rendered.check_pod, chart.home)
    operator = run_pod(rendered, rendered.pod, chart.home)

    assert job.status == operator.status == ConfigError.exit_status, job.err + operator.err
    error = " ".join(operator.err.split())
    assert " ".join(job.err.removeprefix("error:").partition("next:")[0].split()) in error
    return error


INVALID_VALUES = [
    ({"config.clusters": [TALOS_ONLY] * 2}, "config: duplicate cluster name: prod"),
    (
        {"config.clusters": [{**TALOS_ONLY, "change_log": {"enabled": True}}]},
        f"{CLUSTER}: the change log cannot be recorded through the Talos machine API",
    ),
    (
        {NOTIFICATIONS: [{"name": "pager", "format": "pagerduty"}]},
        f"{NOTIFICATIONS}[0]: receiver 'pager': the pagerduty format requires routing_key_file",
    ),
    (
        {NOTIFICATIONS: [{"name": "chat", "url_file": MOUNTED_FILE, "clusters": ["pord"]}]},
        "config: receiver 'chat': no such cluster: pord",
    ),
    ({NOTIFICATIONS: [{"name": "chat", "url": "hooks.example.com"}]}, f"{NOTIFICATIONS}[0].url: invalid URL"),
    ({f"{CLUSTER}.name": "Prod Cluster"}, f"{CLUSTER}.name: a cluster name must consist of"),
    ({CRON: "every hour"}, f"{CRON}: 'every hour' must have five fields"),
    ({CRON: "@reboot"}, f"{CRON}: '@reboot' must have five fields"),
    ({CRON: "0 22-6 * * *"}, "Bad hour; use values and dates that exist, and split a descending range"),
    ({CRON: "0 3 * * sat-sun"}, f"{CRON}: invalid cron expression '0 3 * * sat-sun': Bad day-of-week"),
    ({f"{CLUSTER}.schedule.time_zone": "CET/Berlin"}, f"{CLUSTER}.schedule.time_zone: unknown time zone 'CET/Berlin'"),
    ({f"{CLUSTER}.schedule.jitter": "5 moments"}, f"{CLUSTER}.schedule.jitter: invalid duration '5 moments'; use"),
    (
        {f"{CLUSTER}.schedule": {"cron": "*/5 * * * *", "jitter": "300s"}},
        f"{CLUSTER}.schedule: jitter (5m) must be shorter",
    ),
    (
        {f"{CLUSTER}.schedule": {"cron": "17 3 * * *", "jitter": "1d"}},
        f"{CLUSTER}.schedule: jitter (1d) must be shorter",
    ),
    ({f"{CLUSTER}.health": {"interval": "0s"}}, f"{CLUSTER}.health.interval: must be longer than 0s"),
    ({f"{CLUSTER}.store": "backup"}, "config: cluster 'prod': store 'backup' is not defined"),
    ({f"{CLUSTER}.etcd.endpoints": ["10.0.0.1:2379"]}, f"{CLUSTER}.etcd: invalid endpoint '10.0.0.1:2379'; use"),
    ({f"{CLUSTER}.etcd.key": None}, f"{CLUSTER}.etcd: cert and key must be specified together"),
    ({f"{CLUSTER}.etcd": None}, f"{CLUSTER}: no connection to the cluster is configured"),
    ({f"{STORE}.s3.endpoint": "minio:9000"}, f"{STORE}.s3.endpoint: the URL has no scheme"),
    ({f"{STORE}.s3.access_key_file": None}, f"{STORE}.s3: access_key_file and secret_key_file must be"),
    ({f"{STORE}.s3": None}, f"{STORE}: specify exactly one of s3, azure, gcs, directory"),
    ({f"{STORE}.directory": {"path": MOUNTED_FILE}}, f"{STORE}: specify exactly one of"),
    ({f"{STORE}.prefix": "a//b"}, f"{STORE}.prefix: must not contain empty"),
    ({f"{STORE}.s3.object_lock_mode": "GOVERNANCE"}, f"{STORE}.s3: object_lock_mode and object_lock_for must be"),
    ({f"{CLUSTER}.etcd.password_file": MOUNTED_FILE}, f"{CLUSTER}.etcd: password_file requires"),
    (
        {"config.notifications": [{"name": "chat"}]},
        f"{NOTIFICATIONS}[0]: receiver 'chat': specify exactly one of url and url_file",
    ),
    (
        {"config.encryption.recipients": ["age1qth..."]},
        "config.encryption.recipients, entry 1: invalid or unsupported recipient",
    ),
    (
        {"config.encryption.recipients": [RECIPIENT.replace("2gk", "2gh")]},
        "config.encryption.recipients, entry 1: invalid or unsupported recipient",
    ),
    (
        {"config.encryption": {"recipients": []}},
        "config.encryption.recipients: encryption is enabled, but no recipient is configured",
    ),
    ({CRON: "0 0 3 * * *"}, f"{CRON}: '0 0 3 * * *' has an unsupported seconds field"),
    ({CRON: "0 0 30 2 *"}, f"{CRON}: invalid cron expression '0 0 30 2 *': Bad day-of-month"),
    ({CRON: "TZ=UTC 0 3 * * *"}, f"{CRON}: 'TZ=UTC 0 3 * * *' must not include a time zone"),
    ({f"{CLUSTER}.schedule": {"cron": "@every 7h"}}, 'use "0 */6 * * *"'),
    ({f"{CLUSTER}.schedule": {"cron": "90m"}}, 'use "0 * * * *"'),
    ({f"{CLUSTER}.retention": {"keep_within": "6m"}}, f"{CLUSTER}.retention.keep_within: ambiguous duration '6m'"),
    ({f"{CLUSTER}.retention": {"keep_within": "5min"}}, f"{CLUSTER}: keep_within (5min) is shorter"),
    ({f"{CLUSTER}.etcd.endpoints": "https://fd00::5:2379"}, "an IPv6 address must be enclosed in brackets"),
    ({f"{CLUSTER}.etcd.endpoints": "https://a:1,https://a:1"}, f"{CLUSTER}.etcd: an endpoint is listed more than once"),
    (
        {f"{CLUSTER}.mass_deletion": {"interval": "1h"}},
        f"{CLUSTER}.mass_deletion: `within` (1h) must be at least twice",
    ),
    (
        {f"{CLUSTER}.control_plane_files": {"node_files": ["/a"]}},
        f"{CLUSTER}: control_plane_files.node_files requires node access",
    ),
    (
        {f"{CLUSTER}.control_plane": {"platform": "static-pod"}},
        f"{CLUSTER}.control_plane: control_plane.nodes must list",
    ),
    (
        {f"{STORE}.s3.sse": "AES256", f"{STORE}.s3.sse_kms_key_id": "k"},
        f"{STORE}.s3: sse_kms_key_id requires sse: aws:kms",
    ),
    (
        {f"{STORE}.s3.object_lock_mode": "GOVERNANCE", f"{STORE}.s3.object_lock_for": "36h"},
        f"{STORE}.s3: object_lock_for must be a whole number of days",
    ),
    (
        {"config.kubernetes.leases": {"duration": "15s"}},
        "config.kubernetes.leases: renew_deadline + 2 * request_timeout (28s) must be shorter",
    ),
    (
        {"config.kubernetes.leases": {"retry_period": "15s"}},
        "config.kubernetes.leases: renew_deadline (20s) must be at least twice",
    ),
    (
        {"config.status_page": {"enabled": True, "listen": "0.0.0.0:9380"}},
        "config.status_page: the listen address 0.0.0.0:9380 would expose",
    ),
    (
        {"config.encryption.recipients": ["ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJ"]},
        "config.encryption.recipients, entry 1: invalid or unsupported recipient",
    ),
    ({f"{CLUSTER}.store": ""}, f"{CLUSTER}: a store is required"),
    ({f"{CLUSTER}.etcd": {}}, f"{CLUSTER}: etcd.endpoints is required"),
    (
        {f"{CLUSTER}.external_backups.store": "backups", f"{CLUSTER}.schedule": None},
        "`store` must differ from `external_backups.store`",
    ),
    ({f"{CLUSTER}.control_plane.platform": "pods"}, f"{CLUSTER}.control_plane: pods.statefulset (NAMESPACE/NAME) is"),
    (
        {"config.status_page.proxy.trusted_addresses": ["0.0.0.0/0"]},
        "config.status_page.proxy.trusted_addresses[0]: '0.0.0.0/0'",
    ),
    ({"env": {"ETCD_DR_LOG__LEVEL": "loud"}}, "config.log.level"),
]


@pytest.mark.parametrize(("overrides", "error"), INVALID_VALUES, ids=str)
def test_rejects_invalid_settings(chart: Chart, overrides: Overrides, error: str) -> None:
    assert error in rejection(chart, KUBEADM, overrides)


INVALID_COPIES = [
    (
        {"config.clusters[0].copies[0].store": "ofsite"},
        "copies: store 'ofsite' is not defined in stores (defined: local, offsite)",
    ),
    ({"config.clusters[0].copies[0].store": "local"}, f"{CLUSTER}: copies: the cluster already uses store 'local'"),
    ({"config.clusters[0].copies[1].store": "offsite"}, f"{CLUSTER}: copies: the cluster already uses store 'offsite'"),
    (
        {"config.stores[0]": {"name": "local", "prefix": "etcd/", "azure": CONTAINER}},
        "stores 'local' and 'offsite' have the same location",
    ),
    (
        {"config.clusters[0].copies[0].retention": {"keep_within": "10min"}},
        f"{CLUSTER}: keep_within (10min) is shorter",
    ),
    (
        {"config.stores[1]": {"name": "offsite", "gcs": {"bucket": "gs://backups"}}},
        "config.stores[1].gcs.bucket: must contain only the bucket name",
    ),
    ({"config.clusters[0].external_backups.store": "offsite"}, f"{CLUSTER}: external backups cannot be copied"),
    (
        {"config.stores[1].azure.sas_token_file": "/etc/etcd-dr/credentials/offsite/sas-token"},
        "config.stores[1].azure: specify only one of account_key_file, sas_token_file",
    ),
]


@pytest.mark.parametrize(("overrides", "error"), INVALID_COPIES, ids=str)
def test_rejects_invalid_copies(chart: Chart, overrides: Overrides, error: str) -> None:
    assert error in rejection(chart, EXAMPLES["copies"], overrides)


@pytest.mark.suite("quick")
@pytest.mark.parametrize(
    ("overrides", "error"),
    [
        (
            {"config.encryption": {"enabled": False}},
            "control-plane files contain private keys, but encryption is disabled",
        ),
        ({"kubeadm": False}, f"{CLUSTER}: no connection to the cluster is configured"),
    ],
    ids=str,
)
def test_rejects_invalid_settings_for_kubeadm(chart: Chart, overrides: Overrides, error: str) -> None:
    assert error in rejection(chart, RECOMMENDED, overrides)


def test_reports_all_invalid_fields_at_once(chart: Chart) -> None:
    """For a comma-separated list of endpoints, the error quotes only the invalid endpoint."""
    endpoints = "https://10.0.0.1:2379, 10.0.0.2:2379"

    error = rejection(
        chart, KUBEADM, {f"{CLUSTER}.name": "A", CRON: "sometimes", f"{CLUSTER}.etcd.endpoints": endpoints}
    )

    assert error.count(CLUSTER) == 3
    assert f"{CLUSTER}.etcd: invalid endpoint '10.0.0.2:2379'" in error


def test_error_does_not_print_an_invalid_webhook_url(chart: Chart) -> None:
    error = rejection(chart, KUBEADM, {NOTIFICATIONS: [{"name": "chat", "url": "hooks.example.com/hunter2"}]})

    assert f"{NOTIFICATIONS}[0].url" in error
    assert "hunter2" not in error


def test_error_refers_to_the_file_if_users_edit_the_config_map(chart: Chart) -> None:
    error = rejection(chart, KUBEADM, {CRON: "sometimes", "immutableConfig": False})

    assert "mounted.yaml: invalid configuration: clusters.prod.schedule.cron" in error


NODE_PKI = "/etc/kubernetes/pki"
VAULT = {"vault.hashicorp.com/secret-volume-path": "/etc/etcd-dr/store"}
MOUNTED = {"extraVolumes": [{"name": "pki", "hostPath": {"path": NODE_PKI}}], f"{CLUSTER}.etcd.cacert": f"{NODE_PKI}/a"}
NEWER_SETTINGS = [
    "checkBeforeUpgrade",
    "immutableConfig",
    "commonLabels",
    "envFrom",
    "strategy",
    "podSecurityContext",
    "securityContext",
    "topologySpreadConstraints",
]
VALID_VALUES = [
    {"config.encryption": {"enabled": False}, f"{CLUSTER}.change_log.enabled": True},
    {"config.encryption.recipients": [f" {RECIPIENT.upper()} "], f"{CLUSTER}.retention": {"keep_within": "180d"}},
    {"config.encryption": {"recipients_files": ["/usr/share/keys.txt"]}, f"{CLUSTER}.schedule": {"cron": "@every 6h"}},
    {"config.encryption": {"recipients": []}, "env": [{"name": "ETCD_DR_ENCRYPTION__ENABLED", "value": "false"}]},
    {f"{CLUSTER}.store": "later", "env": [{"name": "ETCD_DR_CLUSTERS__PROD__STORE", "value": "backups"}]},
    {f"{CLUSTER}.schedule": {"cron": "*/5 * * * *", "jitter": "4m 59s"}},
    {f"{CLUSTER}.schedule": {"cron": "0 0 31 2 MON"}, f"{CLUSTER}.etcd.cacert": "/etc/ssl/certs/ca-certificates.crt"},
    {f"{CLUSTER}.schedule": None, f"{CLUSTER}.verify": None, f"{CLUSTER}.etcd.endpoints": "https://a:1, https://b:1,"},
    {**MOUNTED, "extraVolumeMounts": [{"name": "pki", "mountPath": f"{NODE_PKI}/"}]},
    {"storeCredentials.secretName": "", "podAnnotations": VAULT},
    {"config.kubernetes.leases": {"duration": "60s", "renew_deadline": "40s"}},
    {NOTIFICATIONS: [{"name": "chat", "url": "https://chat.example.com/hook", "clusters": "prod"}]},
    {NOTIFICATIONS: [{"name": "pager", "format": "pagerduty", "routing_key_file": "/usr/share/key"}]},
    {f"{CLUSTER}.control_plane": {"platform": "systemd", "nodes": [{"name": "a"}], "ssh": {"identity_file": "~/id"}}},
    {f"{CLUSTER}.control_plane": {"platform": "static-pod", "nodes": [{"name": "Node1"}]}},
    {NOTIFICATIONS: [{"name": "teams", "url": "https://user:word@chat.example.com/hook?sv=1&sig=a"}]},
    {"config.trust.signers_files": ["/usr/share/signers.txt"], "signing.secretName": "signing"},
    {"extraArgs": [], "persistence": {}, "installCRDs": False, "serviceAccountName": "", "replicaCount": None},
    # `helm upgrade --reuse-values` reuses old defaults, which lack newer settings.
    dict.fromkeys([*NEWER_SETTINGS, "resources"]),
]


@pytest.mark.parametrize("overrides", VALID_VALUES, ids=str)
def test_accepts_values_that_etcd_dr_accepts(chart: Chart, overrides: Overrides) -> None:
    """Environment variables, extra mounts and injectors can supply settings and files that `config` lacks."""
    rendered = chart.render(KUBEADM, overrides)

    result = run_pod(rendered, rendered.check_pod, chart.home)

    assert result.status == 0, result.err


@pytest.mark.suite("quick")
@pytest.mark.parametrize("example", EXAMPLES)
def test_job_accepts_the_examples_without_their_secrets(chart: Chart, example: str) -> None:
    rendered = chart.render(EXAMPLES[example])

    result = run_pod(rendered, rendered.check_pod, chart.home)

    assert result.status == 0, result.err
