"""Tests the settings and URLs of Azure stores."""

from __future__ import annotations

import re

import pytest

from etcd_dr.config.stores.argument import parse_store_url


@pytest.mark.parametrize(
    ("endpoint", "account"),
    [
        ("https://prod.blob.core.windows.net/", "prod"),
        ("https://prod-secondary.blob.core.windows.net", "prod"),
        ("https://prod.z12.blob.storage.azure.net", "prod"),
        ("http://azurite:10000/devstoreaccount1", "devstoreaccount1"),
        ("https://blobs.example", None),
    ],
)
def test_derives_the_account_from_the_endpoint(endpoint, account):
    assert parse_store_url(f"az://backups/etcd?endpoint={endpoint}").azure.account_name == account


@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("https://prod.blob.core.windows.net/backups/etcd?sp=r&sig=SECRET", "use az://backups/etcd?account=prod"),
        ("https://prod.dfs.core.windows.net", "use az://CONTAINER/PREFIX?account=prod"),
        ("https://prod.blob.core.usgovcloudapi.net/backups", "?endpoint=https://prod.blob.core.usgovcloudapi.net"),
        ("azure:backups:/etcd", "use az://backups/etcd?account=ACCOUNT"),
        ("azure://backups/etcd", "use az://backups/etcd?account=ACCOUNT"),
        ("az://backups?sp=r&sig=SECRET", "must not contain credentials"),
        ("az://backups?endpoint=prod.example%3Fkey%3DSECRET", "must not contain parameters"),
        ("az://backups?account_key_file=SECRET==", "path of a file"),
        ("az://Backups", "invalid container name"),
        ("az://backups?account=my-account", "invalid storage account name"),
        ("az://backups?endpoint=https://prod.blob.core.windows.net/backups", "without a container"),
        ("az://backups?account=test&endpoint=https://prod.blob.core.windows.net", "belongs to the account prod"),
        ("az://backups?account_key_file=/key&sas_token_file=/token", "only one of"),
    ],
)
def test_explains_an_invalid_url_without_showing_secrets(url, message):
    with pytest.raises(ValueError, match=re.escape(message)) as raised:
        parse_store_url(url)

    assert "SECRET" not in str(raised.value)
