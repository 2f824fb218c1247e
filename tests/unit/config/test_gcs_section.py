"""Validation of the Google Cloud Storage settings."""

import re

import pytest

from etcd_dr.config.stores.argument import parse_store_url
from etcd_dr.config.stores.gcs import GcsSection


@pytest.mark.parametrize(
    "url",
    [
        "gcs://backups/etcd",
        "gs:backups:/etcd",
        "gs:backups/etcd/",
        "https://storage.googleapis.com/backups/etcd?X-Goog-Signature=secret",
        "https://backups.storage.googleapis.com/etcd",
        "https://console.cloud.google.com/storage/browser/backups/etcd;tab=objects",
    ],
)
def test_suggests_the_gs_url_for_other_formats(url):
    with pytest.raises(ValueError, match=r"use gs://backups/etcd$"):
        parse_store_url(url)


@pytest.mark.parametrize(("scheme", "rest"), [("gcs", "//user:secret@backups"), ("https", "//s3.example/backups")])
def test_suggests_nothing_for_credentials_or_other_providers(scheme, rest):
    assert GcsSection.suggest_url(scheme, rest) == ""


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"bucket": "gs://backups/etcd"}, "use bucket: backups, and set prefix: etcd"),
        ({"bucket": "Backups"}, "invalid bucket name"),
        ({"endpoint": "storage.example"}, "use https://storage.example"),
        ({"part_size_bytes": 1_000_000}, "multiple of 262144"),
    ],
)
def test_rejects_invalid_settings(settings, message):
    with pytest.raises(ValueError, match=re.escape(message)):
        GcsSection(**{"bucket": "backups", **settings})


def test_removes_the_api_path_from_the_endpoint():
    section = parse_store_url("gs://backups?endpoint=https://storage.example/storage/v1/")

    assert section.gcs.endpoint == "https://storage.example"
