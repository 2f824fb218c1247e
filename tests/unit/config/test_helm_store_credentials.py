"""`--config values.yaml` explains how to replace each store's Secret outside the cluster."""

import shlex

import pytest
import yaml

from etcd_dr.config.chart_credentials import missing_credentials_error
from etcd_dr.config.load import parse_config
from etcd_dr.hints import hint_commands

BUCKET = {"bucket": "offsite-backups"}
CONTAINER = {"account": "companybackups", "container": "backups"}
MOUNTED_FILE = "/etc/etcd-dr/credentials/off-site/key"


def values_with_copy(**copy):
    return {
        "config": {
            "clusters": [{"name": "prod", "store": "local", "copies": [{"store": "off-site"}], "talos": {}}],
            "stores": [{"name": "local", "s3": {"bucket": "backups"}}, {"name": "off-site", **copy}],
        },
        "storeCredentials": {"secretName": "shared", "stores": {"off-site": {"secretName": "own"}}},
    }


def load(values, environment):
    return parse_config(yaml.safe_dump(values), environment, subject="values.yaml")


def error_for(store_name, values, environment):
    config = load(values, environment)
    return missing_credentials_error(config.store(store_name), config.chart_secrets, environment)


def suggested_variables(error):
    words = shlex.split(" ".join(hint_commands(error.next_step)))
    return [word.partition("=")[0] for word in words if word != "export"]


@pytest.mark.parametrize(
    ("store", "variables"),
    [
        ({"azure": CONTAINER}, ["AZURE_STORAGE_KEY"]),
        ({"azure": {**CONTAINER, "sas_token_file": MOUNTED_FILE}}, ["AZURE_STORAGE_SAS_TOKEN"]),
        ({"azure": {**CONTAINER, "connection_string_file": MOUNTED_FILE}}, ["AZURE_STORAGE_CONNECTION_STRING"]),
        ({"gcs": BUCKET}, ["GOOGLE_APPLICATION_CREDENTIALS"]),
        (
            {"s3": BUCKET},
            ["ETCD_DR_STORES__OFF_SITE__S3__ACCESS_KEY_FILE", "ETCD_DR_STORES__OFF_SITE__S3__SECRET_KEY_FILE"],
        ),
    ],
)
def test_error_names_the_secret_and_variables_that_replace_it_for_that_store_only(store, variables):
    values = values_with_copy(**store)
    environment = dict.fromkeys(variables, "/keys/value")

    error = error_for("off-site", values, {})

    assert "store off-site are in the Secret own" in error.message
    assert suggested_variables(error) == variables
    assert error_for("off-site", values, environment) is None
    assert "store local are in the Secret shared" in error_for("local", values, environment).message


def test_suggested_variable_does_not_affect_a_store_that_uses_a_cloud_identity():
    values = values_with_copy(gcs=BUCKET)
    values["config"]["stores"][0] = {"name": "local", "gcs": {"bucket": "backups"}}

    error = error_for("off-site", values, {})

    assert suggested_variables(error) == ["ETCD_DR_STORES__OFF_SITE__GCS__CREDENTIALS_FILE"]
    assert error_for("local", values, {}) is None


@pytest.mark.parametrize(
    ("store", "login_file"),
    [
        ({"s3": BUCKET}, ".aws/credentials"),
        ({"azure": CONTAINER}, ".azure/azureProfile.json"),
        ({"gcs": BUCKET}, ".config/gcloud/application_default_credentials.json"),
    ],
)
def test_login_of_the_cloud_cli_replaces_the_secret(tmp_path, store, login_file):
    (tmp_path / login_file).parent.mkdir(parents=True)
    (tmp_path / login_file).touch()

    assert error_for("off-site", values_with_copy(**store), {"HOME": str(tmp_path)}) is None


def test_error_explains_how_to_replace_the_mounted_ca_bundle():
    values = values_with_copy(gcs={**BUCKET, "ca_file": "/etc/etcd-dr/ca/off-site/ca.crt"})
    values["storeCredentials"]["stores"]["off-site"]["ca"] = {"configMapName": "company-ca"}

    error = error_for("off-site", values, {})

    assert "the ConfigMap company-ca" in error.next_step
    assert "ETCD_DR_STORES__OFF_SITE__GCS__CA_FILE" in suggested_variables(error)


@pytest.mark.parametrize(
    ("settings", "account"),
    [
        ({}, "podaccount"),
        ({"endpoint": "https://other.blob.core.windows.net"}, None),
        ({"connection_string_file": MOUNTED_FILE}, None),
    ],
)
def test_azure_account_of_the_pod_applies_unless_the_store_has_another(settings, account):
    values = values_with_copy(azure={"container": "backups", **settings})
    values["env"] = {"AZURE_STORAGE_ACCOUNT": "podaccount"}

    assert load(values, {}).store("off-site").azure.account == account
