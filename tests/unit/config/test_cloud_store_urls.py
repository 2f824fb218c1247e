"""Tests for Azure and GCS stores in `--store` arguments and in `config check`."""

import json

import pytest

from builders.command_line import CommandLine
from etcd_dr.config.stores.argument import parse_store_url


def check_config(directory, store):
    (directory / "etcd-dr.yaml").write_text(json.dumps({"stores": [store]}))
    return CommandLine(directory)("config", "check", "-o", "json")


@pytest.mark.parametrize(("url", "kind"), [("az://backups/etcd", "azure"), ("gs://backups/etcd", "gcs")])
def test_url_takes_precedence_over_a_directory_of_the_same_name(url, kind, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / url).mkdir(parents=True)

    section = parse_store_url(url)

    assert section.kind == kind
    assert section.prefix == "etcd"


@pytest.mark.parametrize(
    ("store", "suggestion"),
    [
        ("az://offsite/etcd", "{name: offsite, prefix: etcd, azure: {container: offsite}}"),
        ("gs://offsite/etcd", "{name: offsite, prefix: etcd, gcs: {bucket: offsite}}"),
        ({"name": "offsite", "google": {"bucket": "backups"}}, "did you mean gcs"),
        ({"name": "offsite", "azure": {"container": "backups", "storage_account": "company"}}, "did you mean account"),
    ],
)
def test_invalid_store_gets_a_suggestion(store, suggestion, tmp_path):
    assert suggestion in check_config(tmp_path, store).error["message"]


@pytest.mark.parametrize(("kind", "name_setting"), [("azure", "container"), ("gcs", "bucket")])
def test_ca_file_for_an_endpoint_without_tls_causes_a_warning(kind, name_setting, tmp_path):
    settings = {name_setting: "backups", "endpoint": "http://store.example", "ca_file": "/ca.crt"}

    result = check_config(tmp_path, {"name": "offsite", kind: settings})

    assert any(warning.startswith(f"stores.offsite.{kind}: ca_file") for warning in result.document["warnings"])
