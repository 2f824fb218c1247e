"""A credential file with stray characters is read like the clean file, or is rejected. These tests make no requests."""

from pathlib import Path

import pytest

from etcd_dr.adapters.stores.azure.credentials import AccountAccess, select_access
from etcd_dr.adapters.stores.credential_files import read_single_value
from etcd_dr.adapters.stores.s3.credentials import FileCredentials
from etcd_dr.config.stores.azure import AzureSection
from etcd_dr.config.stores.s3 import S3Section
from etcd_dr.errors import ConfigError
from fakes.events import RecordingEvents

KEY = "c2VjcmV0"
STRAY_TEMPLATES = ["{}\u200b\n", "\u201c{}\u201d", "\u2060{}\u200e", "`{}`"]
for_azure_credentials = pytest.mark.parametrize(
    ("setting", "value"),
    [
        ("account_key_file", KEY),
        ("sas_token_file", f"sp=rl&se=2030-01-01T00:00:00Z&sig={KEY}%2B/="),
        ("connection_string_file", f"BlobEndpoint=http://[::1]:1/prod;AccountName=prod;AccountKey={KEY}"),
        ("connection_string_file", f"AccountName=prod;AccountKey={KEY};EndpointSuffix=example"),
    ],
)


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "secret"


def read_azure(path: Path, setting: str, content: str) -> AccountAccess:
    path.write_text(content, encoding="utf-8")
    return select_access(AzureSection(container="backups", account="prod", **{setting: path}), RecordingEvents())()


@for_azure_credentials
@pytest.mark.parametrize("template", [*STRAY_TEMPLATES, "AZURE_STORAGE_KEY={}", "export AZURE_STORAGE_KEY='{}'"])
def test_ignores_text_around_an_azure_credential(path: Path, setting: str, value: str, template: str) -> None:
    assert read_azure(path, setting, template.format(value)) == read_azure(path, setting, value)


@for_azure_credentials
@pytest.mark.parametrize("template", ["SECRET={}", "secret={}", "{}\u200bx", "{}\u201d;", '{}",', "{}\u2026"])
def test_rejects_other_text_without_showing_the_secret(path: Path, setting: str, value: str, template: str) -> None:
    with pytest.raises(ConfigError) as raised:
        read_azure(path, setting, template.format(value))

    assert raised.value.subject == str(path)
    assert KEY not in f"{raised.value} {raised.value.next_step}"


def test_unknown_setting_is_rejected_only_if_it_may_be_a_misspelled_endpoint(path: Path) -> None:
    setting = "connection_string_file"
    value = f"AccountName=prod;AccountKey={KEY}"

    assert read_azure(path, setting, f"{value};Container=backups") == read_azure(path, setting, value)
    with pytest.raises(ConfigError):
        read_azure(path, setting, f"{value};BlobEndpiont=http://[::1]:1/prod")


@pytest.mark.parametrize("template", STRAY_TEMPLATES)
def test_ignores_stray_characters_in_an_s3_profile(path: Path, template: str) -> None:
    path.write_text(f"aws_access_key_id = id\naws_secret_access_key = {template.format(KEY)}", encoding="utf-8")

    assert FileCredentials(S3Section(bucket="backups", credentials_file=path)).secret_key == KEY


@pytest.mark.parametrize("password", ["MY_SECRET=1", "secret`", "gehëim"])
def test_keeps_an_unusual_password(path: Path, password: str) -> None:
    path.write_text(password, encoding="utf-8")

    assert read_single_value(path) == password
