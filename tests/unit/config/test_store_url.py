"""Tests the parsing of `--store` values, which are paths, URLs or names of configured stores."""

from __future__ import annotations

import contextlib
import re
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pydantic import ValidationError

from etcd_dr.config.stores.argument import parse_store_url, resolve_store
from etcd_dr.config.stores.directory import DirectorySection
from etcd_dr.config.stores.s3 import S3Section
from etcd_dr.config.stores.section import StoreSection

OFFSITE = StoreSection.model_validate({"name": "offsite", "s3": {"bucket": "backups", "endpoint": "https://minio"}})
SETTINGS = {"endpoint": "https://s3.example:9000", "region": "eu-1", "path_style": True, "ca_file": "/pki/ca.crt"}
KMS = {"sse": "aws:kms", "sse_kms_key_id": "arn:aws:kms:eu-1:1:key/2", "part_size_bytes": 5 << 20}
MALFORMED_URLS = [
    *("", "http://example.com/bucket", "swift://backups", "/back\0ups", "~nobody-of-this-name/backups"),
    *("s3://", "s3:///prefix", "s3://AB", "s3://[", "s3://backups#fragment", "s3://backups/a/../b"),
    *("s3://key:hunter2@backups", "s3://backups?part_size_bytes=8M", "s3://backups?endpoint"),
    *("s3://backups?endpoint=nonsense", "file://host/backups", "file:backups?x=1://", "file:///backups?x=1"),
]
ERROR_PATTERNS = {
    "s3://backups?sse_kms_keyid=1": "did you mean sse_kms_key_id",
    "s3://backups?part-size-bytes=1": "did you mean part_size_bytes",
    "s3://backups?secret_key=hunter2": "did you mean secret_key_file",
    "s3://backups?xyz=1": "supported parameters: region, endpoint",
    "s3://backups?tags=1": re.escape("stores[].s3.tags"),
    "backups": "is ambiguous",
    **dict.fromkeys(
        ["sftp:me@host:/backups", "b2:backups", "nas:/export", "rest:https://host/"], "unsupported store type"
    ),
    **dict.fromkeys(MALFORMED_URLS, r"\w+"),
}
SUGGESTED_URLS = {
    "s3:s3.amazonaws.com/backups/etcd": "s3://backups/etcd",
    "s3:s3.eu-central-1.amazonaws.com/backups": "s3://backups?region=eu-central-1",
    "s3:minio:9000/backups": "s3://backups?endpoint=https://minio:9000",
    "s3:http://minio:9000/backups/etcd": "s3://backups/etcd?endpoint=http://minio:9000",
    "s3:backups/etcd": "s3://backups/etcd",
    "s3:/backups": "s3://backups",
    "https://minio.example/backups": "s3://backups?endpoint=https://minio.example",
}


@pytest.fixture
def working_dir(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    return tmp_path


def test_parses_a_directory_from_a_path_or_a_file_url(working_dir: Path) -> None:
    """A relative path becomes absolute, so that it stays valid if the working directory changes."""
    paths = {"/b": "/b", "file:///b/etcd": "/b/etcd", "file:///with%20space": "/with space", "./b": f"{working_dir}/b"}

    for text, path in paths.items():
        assert parse_store_url(text).directory == DirectorySection(path=Path(path))


@pytest.mark.parametrize("settings", [SETTINGS, KMS])
def test_parses_the_prefix_and_settings_of_an_s3_url(settings: dict[str, object]) -> None:
    query = "&".join(f"{name}={str(value).lower()}" for name, value in settings.items())

    section = parse_store_url(f"s3://backups/etcd/prod/?{query}")

    assert section.prefix == "etcd/prod"
    assert section.s3 == S3Section.model_validate({"bucket": "backups", **settings})


def test_every_s3_setting_except_tags_is_a_url_parameter() -> None:
    """Hints recommend settings, and users without a configuration file must be able to apply them."""
    for name in S3Section.model_fields.keys() - {"bucket", "tags"}:
        try:
            parse_store_url(f"s3://backups?{name}=1")
        except ValueError as error:
            assert "unknown" not in str(error)  # noqa: PT017 - the value 1 is invalid for most settings


@pytest.mark.usefixtures("working_dir")
@pytest.mark.parametrize(("text", "pattern"), ERROR_PATTERNS.items())
def test_rejects_an_invalid_store_without_showing_secrets(text: str, pattern: str) -> None:
    with pytest.raises(ValueError, match=pattern) as raised:
        parse_store_url(text)

    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize(("text", "suggestion"), SUGGESTED_URLS.items())
def test_suggests_a_valid_url_for_the_bucket_syntax_of_other_tools(text: str, suggestion: str) -> None:
    """Regression test: restic's syntax was treated as the name of a local directory."""
    with pytest.raises(ValueError, match=f"unsupported bucket URL format; use {re.escape(suggestion)}"):
        parse_store_url(text)

    assert parse_store_url(suggestion).s3 is not None


@pytest.mark.parametrize(
    ("bucket", "endpoint", "expected"),
    [
        pytest.param(
            "backups",
            "https://0a1b.r2.cloudflarestorage.com/backups/",
            "https://0a1b.r2.cloudflarestorage.com",
            id="R2",
        ),
        pytest.param(
            "backups",
            "https://backups.s3.eu-central-1.amazonaws.com",
            "https://s3.eu-central-1.amazonaws.com",
            id="AWS",
        ),
        pytest.param(
            "backups", "https://backups.fra1.digitaloceanspaces.com", "https://fra1.digitaloceanspaces.com", id="Spaces"
        ),
        pytest.param("backups", "http://backups.localhost:9000", "http://localhost:9000", id="localhost"),
        pytest.param(
            "minio", "https://minio.example.com", "https://minio.example.com", id="host has the same name as the bucket"
        ),
        pytest.param(
            "backups",
            "https://x.supabase.co/storage/v1/s3",
            "https://x.supabase.co/storage/v1/s3",
            id="endpoint with a base path",
        ),
    ],
)
def test_removes_the_bucket_name_from_the_endpoint(bucket: str, endpoint: str, expected: str) -> None:
    assert S3Section(bucket=bucket, endpoint=endpoint).endpoint == expected


@pytest.mark.parametrize(
    ("settings", "suggestion"),
    [
        pytest.param({"bucket": "s3://backups/etcd"}, "use bucket: backups, and set prefix: etcd", id="URL"),
        pytest.param({"bucket": "backups/etcd"}, "use bucket: backups, and set prefix: etcd", id="path"),
        pytest.param({"bucket": "arn:aws:s3:::backups/etcd"}, "use bucket: backups, and set prefix: etcd", id="ARN"),
        pytest.param({"bucket": "my backups"}, "specify only the name", id="space in the name"),
        pytest.param(
            {"bucket": "backups", "endpoint": "s3.example.com/backups"},
            "use https://s3.example.com, or http",
            id="no scheme",
        ),
    ],
)
def test_invalid_bucket_or_endpoint_gets_a_suggestion(settings: dict[str, str], suggestion: str) -> None:
    with pytest.raises(ValidationError, match=suggestion):
        S3Section.model_validate(settings)


def test_printed_url_round_trips_with_all_settings() -> None:
    for text in (
        "s3://backups/prod",
        "s3://backups/prod%20a?endpoint=http://minio:9000&region=eu-1&path_style=false&ca_file=/pki/ca.crt",
        "s3://backups?sse=customer&sse_customer_key_file=/k&call_timeout=2m&credentials_file=/c%26d&profile=a",
    ):
        section = parse_store_url(text)
        assert parse_store_url(section.url_with_settings(f"s3://backups/{section.prefix}")) == section


@pytest.mark.usefixtures("working_dir")
def test_reports_ambiguous_names_unexpanded_variables_and_trailing_spaces() -> None:
    """Variables in environment files are not expanded. Earlier releases kept a trailing space in the prefix."""
    assert all(meaning in resolve_store("backups").ambiguity for meaning in ("./backups", "s3://backups"))
    assert "$HOME" in resolve_store("$HOME/backups").ambiguity
    assert "$(CLUSTER)" in resolve_store("s3://backups/$(CLUSTER)").note
    assert "%20" in resolve_store("s3://backups/prod ").note
    assert parse_store_url("s3://backups/prod%20").prefix == "prod "
    assert not resolve_store("s3://backups/prod\r\n").note, "no release kept a line ending in the prefix"


def test_printed_url_of_a_configured_store_has_only_its_location() -> None:
    """The credentials and other settings are looked up in the configuration."""
    settings = {"bucket": "backups", "endpoint": "https://minio", "credentials_file": "/c", "sse": "AES256"}
    store = StoreSection.model_validate({"name": "offsite", "s3": settings})

    printed = store.url_with_settings("s3://backups/v1/prod/")

    assert printed == "s3://backups/v1/prod/?endpoint=https://minio"
    assert resolve_store(printed, configured_stores=(store,)).section.s3 == store.s3


@pytest.mark.parametrize("text", ["s3://backups/prod", "/mnt/backups", "file:///mnt/backups"])
def test_strips_surrounding_whitespace_and_quotes(text: str) -> None:
    """Environment files can have Windows line endings, and quotes that no shell removes."""
    for template in ("{} ", "{}\r", "{}\r\n", '"{}"', "'{}'", '{}"', " {}", "\ufeff{}", "\u201c{}\u201d"):
        assert parse_store_url(template.format(text)) == parse_store_url(text)


def test_bare_name_of_an_existing_directory_is_not_ambiguous(working_dir: Path) -> None:
    """Existing scripts rely on this."""
    (working_dir / "backups" / "etcd").mkdir(parents=True)

    assert resolve_store("backups").section.directory == parse_store_url("./backups").directory
    assert not resolve_store("backups").ambiguity
    assert not resolve_store("backups/etcd", configured_stores=(OFFSITE,)).ambiguity


def test_distinguishes_a_configured_store_from_a_directory_of_the_same_name(working_dir: Path) -> None:
    """An empty directory makes the name ambiguous. A directory with snapshots is still used, with a note."""
    by_name = resolve_store("offsite", configured_stores=(OFFSITE,))
    assert by_name.section == OFFSITE
    assert by_name.note == ""

    (working_dir / "offsite").mkdir()
    ambiguous = resolve_store("offsite", configured_stores=(OFFSITE,))
    (working_dir / "offsite" / "v1").mkdir()
    in_use = resolve_store("offsite", configured_stores=(OFFSITE,))

    assert all(meaning in ambiguous.ambiguity for meaning in ("./offsite", "the configured store"))
    assert not in_use.ambiguity
    assert in_use.section.directory is not None
    assert "the configured store" in in_use.note
    assert resolve_store("./offsite", configured_stores=(OFFSITE,)).note == ""


def test_existing_directory_with_a_trailing_space_is_used_unless_ambiguous(working_dir: Path) -> None:
    (working_dir / "old ").mkdir()
    assert parse_store_url(f"{working_dir}/old ").directory == DirectorySection(path=working_dir / "old ")

    (working_dir / "old").mkdir()
    assert "is ambiguous" in resolve_store(f"{working_dir}/old ").ambiguity


def test_url_of_a_cluster_folder_resolves_to_its_store(working_dir: Path) -> None:
    """Commands print such URLs. If the folder itself contains a store, the URL refers to that store."""
    folder = working_dir / "a%20b" / "v1" / "prod"
    (folder / "snapshots" / "x").mkdir(parents=True)
    (folder / "snapshots" / "x" / "data").touch()
    for text in (f"file://{folder}/", f"file://{folder}/snapshots/x/data", str(folder)):
        store_and_cluster = resolve_store(text).folder_of
        assert store_and_cluster is not None
        assert store_and_cluster[0].directory == DirectorySection(path=working_dir / "a%20b")
        assert store_and_cluster[1] == "prod"

    (folder / "v1").mkdir()

    assert resolve_store(str(folder)).folder_of is None
    assert resolve_store(f"{working_dir}/missing/v1/prod").folder_of is None, "the path may be an unmounted volume"


def test_folder_in_a_configured_bucket_uses_the_configured_settings() -> None:
    """The printed URL does not include the endpoint or the credentials."""
    resolved = resolve_store("s3://backups/v1/prod/", configured_stores=(OFFSITE,))

    assert resolved.section.s3 == OFFSITE.s3
    assert resolved.folder_of == (OFFSITE, "prod")
    assert resolve_store("s3://backups/v1/prod/").section.s3 != OFFSITE.s3


@pytest.mark.parametrize("suffix", [" ", "\r", "\n", '"'])
def test_strips_stray_trailing_characters_except_from_the_prefix(suffix: str) -> None:
    """Templates can leave such characters.

    They are valid in a prefix, so stripping them would select an empty store.
    """
    bucket = {name: text + suffix for name, text in {"bucket": "backups", "endpoint": "https://minio"}.items()}

    assert StoreSection.model_validate({"name": "offsite", "s3": bucket}).s3 == OFFSITE.s3
    with_prefix = StoreSection.model_validate({"name": "offsite", "prefix": f"prod{suffix}", "s3": bucket})
    assert with_prefix.prefix == f"prod{suffix}"
    assert with_prefix.note.endswith("change the prefix to 'prod'.")


@given(st.text(max_size=60))
def test_arbitrary_text_raises_only_value_error(text: str) -> None:
    with contextlib.suppress(ValueError):
        parse_store_url(text)
