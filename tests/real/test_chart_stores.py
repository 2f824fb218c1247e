"""The chart's support for Azure, GCS, copies, and separate credentials for each store."""

from __future__ import annotations

import re
import shlex
from pathlib import Path
from typing import Any

import pytest
import yaml

from etcd_dr.config.chart_credentials import missing_credentials_error
from etcd_dr.config.layers import resolve_all
from etcd_dr.config.load import load_config, parse_config
from etcd_dr.config.model import Config
from etcd_dr.config.store_location import location_of
from etcd_dr.config.stores.argument import parse_store_url
from real.helm_chart import CHART, EXAMPLES, Chart, RenderedChart

pytestmark = pytest.mark.suite("integration")

AZURE = EXAMPLES["azure"]
GCS = EXAMPLES["gcs"]
COPIES = EXAMPLES["copies"]
KUBEADM = EXAMPLES["kubeadm"]
BUCKET = {"bucket": "offsite-backups"}
CONTAINER = {"account": "companybackups", "container": "backups"}
AZURE_ANNOTATION = {"serviceAccount.annotations": {"azure.workload.identity/client-id": "client"}}


def pod_config(rendered: RenderedChart) -> Config:
    return parse_config(yaml.safe_dump(rendered.config), rendered.env, subject="the ConfigMap")


def volume_of(rendered: RenderedChart, file: Path) -> dict[str, Any]:
    """Return the volume that provides a file in the operator's container."""
    [mount] = [mount for mount in rendered.container["volumeMounts"] if mount["mountPath"] == str(file.parent)]
    assert "subPath" not in mount, "the kubelet does not update a subPath mount after a rotation"
    [volume] = [volume for volume in rendered.pod["volumes"] if volume["name"] == mount["name"]]
    return volume


def release_notes(chart: Chart, values: dict[str, Any]) -> str:
    file = chart.home / "values.yaml"
    file.write_text(yaml.safe_dump(values))
    result = chart.run("install", "etcd-dr", CHART, "--dry-run=client", "--values", file)
    assert result.returncode == 0, result.stderr
    return result.stdout.partition("NOTES:")[2]


def exported_variables(notes: str) -> dict[str, str]:
    assignments = shlex.split(" ".join(re.findall(r"^  export (.*)$", notes, re.MULTILINE)))
    return dict(assignment.split("=") for assignment in assignments)


@pytest.mark.parametrize(
    ("kind", "settings", "expected_keys"),
    [
        ("s3", BUCKET, {"access_key_file": "access-key", "secret_key_file": "secret-key"}),
        ("azure", CONTAINER, {"account_key_file": "account-key"}),
        ("gcs", BUCKET, {"credentials_file": "service-account.json"}),
    ],
)
def test_store_reads_the_default_keys_of_its_own_secret(
    chart: Chart, kind: str, settings: dict[str, Any], expected_keys: dict[str, Any]
) -> None:
    rendered = chart.render(COPIES, {"config.stores[1]": {"name": "offsite", kind: settings}})

    store = pod_config(rendered).store("offsite").settings
    assert {setting: getattr(store, setting).name for setting in expected_keys} == expected_keys
    assert {volume_of(rendered, path)["secret"]["secretName"] for path in store.credential_paths} == {"etcd-dr-offsite"}


@pytest.mark.parametrize("setting", ["sas_token_file", "connection_string_file"])
def test_explicit_azure_credential_replaces_the_account_key(chart: Chart, setting: str) -> None:
    path = Path("/etc/etcd-dr/credentials/backups/custom")

    rendered = chart.render(AZURE, {"config.stores[0].azure": {**CONTAINER, setting: str(path)}})

    assert pod_config(rendered).store("backups").azure.credential_paths == (path,)
    assert volume_of(rendered, path)["secret"]["secretName"] == "etcd-dr-azure"


def test_shared_secret_applies_only_to_s3_stores_without_their_own(chart: Chart) -> None:
    stores = [
        {"name": "backups", "s3": {"bucket": "company-backups"}},
        {"name": "offsite", "s3": BUCKET},
        {"name": "cloud", "azure": CONTAINER},
    ]

    rendered = chart.render(KUBEADM, {"config.stores": stores, "storeCredentials.stores.offsite.existingSecret": "own"})

    main, offsite, cloud = pod_config(rendered).stores
    assert volume_of(rendered, main.s3.access_key_file)["secret"]["secretName"] == "etcd-dr-store"
    assert volume_of(rendered, offsite.s3.access_key_file)["secret"]["secretName"] == "own"
    assert cloud.azure.credential_paths == ()


@pytest.mark.parametrize("entries", [None, {"removed": None}])
def test_null_entries_do_not_change_the_release(chart: Chart, entries: dict[str, None] | None) -> None:
    assert chart.render(KUBEADM, {"storeCredentials.stores": entries}) == chart.render(KUBEADM)


def test_each_store_has_its_own_ca_bundle(chart: Chart) -> None:
    rendered = chart.render(COPIES, {"storeCredentials.stores.offsite.ca": {"secretName": "tls", "key": "root.pem"}})

    local, offsite = pod_config(rendered).stores
    secret = volume_of(rendered, offsite.azure.ca_file)["secret"]
    assert volume_of(rendered, local.s3.ca_file)["configMap"]["name"] == "company-ca"
    assert secret["secretName"] == "tls"
    assert secret["items"] == [{"key": "root.pem", "path": offsite.azure.ca_file.name}]


def test_pod_can_start_without_the_secret_of_a_copy(chart: Chart) -> None:
    rendered = chart.render(COPIES)

    local, offsite = pod_config(rendered).stores
    assert volume_of(rendered, offsite.azure.account_key_file)["secret"]["optional"] is True
    assert "optional" not in volume_of(rendered, local.s3.access_key_file)["secret"]


def test_single_copy_does_not_need_a_list(chart: Chart) -> None:
    rendered = chart.render(COPIES, {"config.clusters[0].copies": {"store": "offsite", "retention": {"keep_daily": 9}}})

    [target] = resolve_all(pod_config(rendered))
    assert [(copy.name, copy.retention.keep_daily) for copy in target.copies] == [("offsite", 9)]


def test_azure_pod_label_is_added_only_if_a_store_uses_workload_identity(chart: Chart) -> None:
    without_secret = {"config.stores[0].azure": CONTAINER, "storeCredentials.stores.backups": None}

    def label(overrides: dict[str, Any]) -> str | None:
        [deployment] = chart.render(AZURE, overrides)["Deployment"]
        return deployment["spec"]["template"]["metadata"]["labels"].get("azure.workload.identity/use")

    assert label(without_secret | AZURE_ANNOTATION) == "true"
    assert label(without_secret) is None
    assert label(AZURE_ANNOTATION) is None


@pytest.mark.parametrize(
    ("overrides", "message"),
    [
        (
            {"storeCredentials.stores.ofsite.secretName": "azure"},
            "storeCredentials.stores.ofsite refers to a store that is not defined in config.stores",
        ),
        ({"storeCredentials.stores.offsite": None}, "set storeCredentials.stores.offsite.secretName"),
        ({"storeCredentials.stores.local.ca": None}, "set storeCredentials.stores.local.ca:"),
        ({"storeCredentials.stores.local.ca.secretName": "tls"}, "specify either secretName or configMapName"),
        (
            {"config.stores[0].s3.access_key_file": "/etc/etcd-dr/store/access-key"},
            "storeCredentials.stores.local.secretName has no effect",
        ),
        ({"config.stores[1]": {"name": "offsite", "directory": {"path": "/mnt"}}}, "offsite refers to a directory"),
        (
            {
                "config.stores[1]": {"name": "offsite", "directory": {"path": "/mnt"}},
                "storeCredentials.stores.offsite": None,
            },
            'directory.path "/mnt" is not mounted in the pod',
        ),
    ],
)
def test_invalid_credentials_and_mounts_are_rejected(chart: Chart, overrides: dict[str, Any], message: str) -> None:
    assert message in chart.render_error(COPIES, overrides)


@pytest.mark.parametrize(
    ("setting", "value"),
    [
        ("account_key_file", "hunter2=="),
        ("sas_token_file", "sv=2025-11-05&sig=hunter2"),
        ("connection_string_file", "AccountName=a;AccountKey=hunter2;"),
        ("endpoint", "https://companybackups.blob.core.windows.net?sig=hunter2"),
        ("container", "backups?sig=hunter2"),
    ],
)
def test_azure_secret_in_the_values_is_rejected_and_not_printed(chart: Chart, setting: str, value: str) -> None:
    error = chart.render_error(AZURE, {"config.stores[0].azure": {**CONTAINER, setting: value}})

    assert setting in error
    assert "hunter2" not in error


def test_shared_secret_that_no_store_would_use_is_rejected(chart: Chart) -> None:
    error = chart.render_error(KUBEADM, {"config.stores[0]": {"name": "backups", "gcs": BUCKET}})

    assert "set storeCredentials.stores.backups.secretName: etcd-dr-store" in error


@pytest.mark.parametrize(
    ("example", "variable"), [(AZURE, "AZURE_STORAGE_KEY"), (GCS, "GOOGLE_APPLICATION_CREDENTIALS")]
)
def test_restore_command_in_the_notes_selects_the_store_of_the_release(
    chart: Chart, example: Path, variable: str
) -> None:
    notes = release_notes(chart, yaml.safe_load(example.read_text()))

    [url] = shlex.split(re.search(r"etcd-dr restore --store (\S+)", notes)[1])
    assert location_of(parse_store_url(url)) == location_of(pod_config(chart.render(example)).store("backups"))
    assert list(exported_variables(notes)) == [variable]


def test_variables_in_the_notes_supply_separate_credentials_for_every_store(chart: Chart) -> None:
    values = yaml.safe_load(COPIES.read_text())
    values["config"]["stores"].append({"name": "second-site", "s3": BUCKET})
    values["config"]["clusters"][0]["copies"].append({"store": "second-site"})
    values["storeCredentials"]["stores"]["second-site"] = {"secretName": "etcd-dr-second-site"}

    notes = release_notes(chart, values)
    environment = {name: f"/keys/{name}" for name in exported_variables(notes)}
    config = load_config(chart.home / "values.yaml", environment)

    assert "etcd-dr restore --config values.yaml --cluster prod" in notes
    assert [missing_credentials_error(store, config.chart_secrets, environment) for store in config.stores] == [
        None
    ] * 3
    assert config.store("local").s3.access_key_file != config.store("second-site").s3.access_key_file
    assert config.store("local").s3.ca_file.parent == Path("/keys")


@pytest.mark.parametrize(
    ("host_network", "warning"), [(True, "uses the node's service account"), (False, "needs the Kubernetes API")]
)
def test_notes_state_the_limits_of_workload_identity(chart: Chart, host_network: bool, warning: str) -> None:
    values = yaml.safe_load(GCS.read_text())
    del values["storeCredentials"]
    values["config"]["stores"][0]["gcs"] = BUCKET
    values["serviceAccount"] = {"annotations": {"iam.gke.io/gcp-service-account": "etcd-dr@example.com"}}
    values["hostNetwork"] = host_network

    notes = release_notes(chart, values)

    assert warning in notes
    assert "gcloud auth application-default login" in notes
