"""Tests which account and credentials an Azure store selects. These tests make no requests."""

from __future__ import annotations

from pathlib import Path

import pytest

from etcd_dr.adapters.stores.azure.credentials import AccountAccess, select_access
from etcd_dr.config.stores.azure import AzureSection
from etcd_dr.errors import ConfigError
from fakes.events import RecordingEvents

KEY = "c2VjcmV0"
ENDPOINT = "https://prod.blob.core.windows.net"


def select(events: RecordingEvents | None = None, **settings: object) -> AccountAccess:
    return select_access(AzureSection(container="backups", **settings), events or RecordingEvents())()


@pytest.mark.parametrize(
    ("variable", "value", "key", "sas_token"),
    [
        ("AZURE_STORAGE_KEY", f"{KEY}\n", KEY, ""),
        ("AZURE_STORAGE_SAS_TOKEN", "?sp=r&sig=x", "", "sp=r&sig=x"),
        ("AZURE_STORAGE_SAS_TOKEN", f"{ENDPOINT}/backups?sp=r&sig=x", "", "sp=r&sig=x"),
        ("AZURE_STORAGE_CONNECTION_STRING", f"AccountName=prod;AccountKey={KEY};", KEY, ""),
        ("AZURE_STORAGE_CONNECTION_STRING", f"BlobEndpoint={ENDPOINT}/;SharedAccessSignature=sig=x", "", "sig=x"),
    ],
)
def test_reads_the_standard_variables(
    monkeypatch: pytest.MonkeyPatch, variable: str, value: str, key: str, sas_token: str
) -> None:
    monkeypatch.setenv("AZURE_STORAGE_ACCOUNT", "prod")
    monkeypatch.setenv(variable, value)

    assert select() == select(account="prod") == AccountAccess("prod", ENDPOINT, variable, key, sas_token)


@pytest.mark.parametrize("settings", [{"account": "prod"}, {"endpoint": ENDPOINT}])
def test_ignores_variables_for_another_account(monkeypatch: pytest.MonkeyPatch, settings: dict[str, str]) -> None:
    monkeypatch.setenv("AZURE_STORAGE_CONNECTION_STRING", f"AccountName=other;AccountKey={KEY}")
    monkeypatch.setenv("AZURE_STORAGE_ACCOUNT", "other")
    monkeypatch.setenv("AZURE_STORAGE_KEY", KEY)

    access = select(**settings)

    assert access.account == "prod"
    assert access.endpoint == ENDPOINT
    assert access.uses_identity is True


def test_file_takes_precedence_over_variables(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("AZURE_STORAGE_CONNECTION_STRING", "not even valid")
    (tmp_path / "secret").write_text(f"AccountName=prod;AccountKey={KEY};EndpointSuffix=core.chinacloudapi.cn")

    access = select(connection_string_file=tmp_path / "secret")

    assert access.endpoint == "https://prod.blob.core.chinacloudapi.cn"
    assert access.key == KEY


def test_variables_replace_a_missing_file_of_the_same_account(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("AZURE_STORAGE_KEY", KEY)
    events = RecordingEvents()

    access = select(events, account="prod", account_key_file=tmp_path / "missing")

    assert access.key == KEY
    assert events.names == ["store.keys_from_environment"]


@pytest.mark.parametrize("account", ["prod", None])
def test_variables_do_not_replace_a_missing_file_of_another_or_unknown_account(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, account: str | None
) -> None:
    monkeypatch.setenv("AZURE_STORAGE_CONNECTION_STRING", f"AccountName=other;AccountKey={KEY}")

    with pytest.raises(ConfigError, match="cannot read"):
        select(account=account, connection_string_file=tmp_path / "missing")


@pytest.mark.parametrize(
    ("setting", "content", "message"),
    [
        ("account_key_file", f"{KEY}!", "invalid account key"),
        ("sas_token_file", KEY, "invalid SAS token"),
        ("connection_string_file", KEY, "invalid connection string"),
        ("connection_string_file", "AccountName=prod", "invalid connection string"),
        ("connection_string_file", f"BlobEndpoint={ENDPOINT}?sig={KEY}", "invalid connection string"),
        ("connection_string_file", f"AccountName=other;AccountKey={KEY}", "for the account other"),
    ],
)
def test_rejects_invalid_files_without_showing_the_secret(
    tmp_path: Path, setting: str, content: str, message: str
) -> None:
    (tmp_path / "secret").write_text(content)

    with pytest.raises(ConfigError, match=message) as raised:
        select(account="prod", **{setting: tmp_path / "secret"})

    assert KEY not in f"{raised.value} {raised.value.next_step}"


def test_requires_an_account() -> None:
    with pytest.raises(ConfigError, match="account is not specified"):
        select()


def test_identity_requires_https() -> None:
    with pytest.raises(ConfigError, match="HTTPS"):
        select(endpoint="http://127.0.0.1/prod")
