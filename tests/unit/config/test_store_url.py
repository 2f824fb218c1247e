"""A store as one word: directories and buckets, and nothing that leaks a secret."""

from __future__ import annotations

import contextlib
import re
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pydantic import ValidationError

from etcd_dr.config.stores import DirectorySection, S3Section, StoreSection, parse_store_url, resolve_store

OFFSITE = StoreSection.model_validate({"name": "offsite", "s3": {"bucket": "backups", "endpoint": "https://minio"}})
SETTINGS = {"endpoint": "https://s3.example:9000", "region": "eu-1", "path_style": True, "ca_file": "/pki/ca.crt"}
KMS = {"sse": "aws:kms", "sse_kms_key_id": "arn:aws:kms:eu-1:1:key/2", "part_size_bytes": 5 << 20}
NONSENSE = [
    *("", "http://example.com/bucket", "swift://backups", "/back\0ups", "~nobody-of-this-name/backups"),
    *("s3://", "s3:///prefix", "s3://AB", "s3://[", "s3://backups#fragment", "s3://backups/a/../b"),
    *("s3://key:hunter2@backups", "s3://backups?part_size_bytes=8M", "s3://backups?endpoint"),
    *("s3://backups?endpoint=nonsense", "file://host/backups", "file:backups?x=1://", "file:///backups?x=1"),
]
REFUSED = {
    "s3://backups?sse_kms_keyid=1": "did you mean sse_kms_key_id",
    "s3://backups?part-size-bytes=1": "did you mean part_size_bytes",
    "s3://backups?secret_key=hunter2": "did you mean secret_key_file",
    "s3://backups?xyz=1": "supported parameters: region, endpoint",
    "s3://backups?tags=1": re.escape("stores[].s3.tags"),
    "backups": "is ambiguous",
    **dict.fromkeys(
        ["sftp:me@host:/backups", "b2:backups", "nas:/export", "rest:https://host/"], "unsupported store type"
    ),
    **dict.fromkeys(NONSENSE, r"\w+"),
}
AS_OTHERS_WRITE = {
    "s3:s3.amazonaws.com/backups/etcd": "s3://backups/etcd",
    "s3:s3.eu-central-1.amazonaws.com/backups": "s3://backups?region=eu-central-1",
    "s3:minio:9000/backups": "s3://backups?endpoint=https://minio:9000",
    "s3:http://minio:9000/backups/etcd": "s3://backups/etcd?endpoint=http://minio:9000",
    "s3:backups/etcd": "s3://backups/etcd",
    "s3:/backups": "s3://backups",
    "https://minio.example/backups": "s3://backups?endpoint=https://minio.example",
}


@pytest.fixture
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    return tmp_path


def test_directories_are_named_by_path_or_url(here: Path) -> None:
    """What is written relative stays right when the process changes its directory."""
    paths = {"/b": "/b", "file:///b/etcd": "/b/etcd", "file:///with%20space": "/with space", "./b": f"{here}/b"}

    for text, path in paths.items():
        assert parse_store_url(text).directory == DirectorySection(path=Path(path))


@pytest.mark.parametrize("settings", [SETTINGS, KMS])
def test_bucket_url_carries_prefix_and_the_configurations_own_fields(settings: dict[str, object]) -> None:
    query = "&".join(f"{name}={str(value).lower()}" for name, value in settings.items())

    section = parse_store_url(f"s3://backups/etcd/prod/?{query}")

    assert (section.prefix, section.s3) == ("etcd/prod", S3Section.model_validate({"bucket": "backups", **settings}))


def test_every_setting_of_a_bucket_can_be_said_but_its_tags() -> None:
    """Messages recommend settings, and whoever has a URL alone must be able to follow them."""
    for name in S3Section.model_fields.keys() - {"bucket", "tags"}:
        try:
            parse_store_url(f"s3://backups?{name}=1")
        except ValueError as error:
            assert "unknown" not in str(error)  # noqa: PT017 - most take more than this value


@pytest.mark.usefixtures("here")
@pytest.mark.parametrize(("text", "pattern"), REFUSED.items())
def test_what_is_no_store_is_refused_with_a_reason_and_no_secret(text: str, pattern: str) -> None:
    with pytest.raises(ValueError, match=pattern) as raised:
        parse_store_url(text)

    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize(("text", "right"), AS_OTHERS_WRITE.items())
def test_bucket_as_others_write_it_is_refused_with_our_spelling(text: str, right: str) -> None:
    """restic's spelling once became a local directory; what is named is a store that we take."""
    with pytest.raises(ValueError, match=f"unsupported bucket URL format; use {re.escape(right)}"):
        parse_store_url(text)

    assert parse_store_url(right).s3 is not None


@pytest.mark.parametrize(
    ("bucket", "said", "server"),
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
        pytest.param("backups", "http://backups.localhost:9000", "http://localhost:9000", id="this machine"),
        pytest.param(
            "minio", "https://minio.example.com", "https://minio.example.com", id="server called like its bucket"
        ),
        pytest.param(
            "backups", "https://x.supabase.co/storage/v1/s3", "https://x.supabase.co/storage/v1/s3", id="behind a path"
        ),
    ],
)
def test_endpoint_that_was_copied_with_its_bucket_is_that_of_the_server(bucket: str, said: str, server: str) -> None:
    assert S3Section(bucket=bucket, endpoint=said).endpoint == server


@pytest.mark.parametrize(
    ("said", "right"),
    [
        pytest.param({"bucket": "s3://backups/etcd"}, "use bucket: backups, and set prefix: etcd", id="URL"),
        pytest.param({"bucket": "backups/etcd"}, "use bucket: backups, and set prefix: etcd", id="path"),
        pytest.param({"bucket": "arn:aws:s3:::backups/etcd"}, "use bucket: backups, and set prefix: etcd", id="ARN"),
        pytest.param({"bucket": "my backups"}, "specify only the name", id="blank"),
        pytest.param(
            {"bucket": "backups", "endpoint": "s3.example.com/backups"},
            "use https://s3.example.com, or http",
            id="no scheme",
        ),
    ],
)
def test_bucket_of_the_configuration_is_answered_with_the_line_to_write(said: dict[str, str], right: str) -> None:
    with pytest.raises(ValidationError, match=right):
        S3Section.model_validate(said)


def test_url_that_is_printed_leads_back_with_all_that_was_said() -> None:
    for text in (
        "s3://backups/prod",
        "s3://backups/prod%20a?endpoint=http://minio:9000&region=eu-1&path_style=false&ca_file=/pki/ca.crt",
        "s3://backups?sse=customer&sse_customer_key_file=/k&call_timeout=2m&credentials_file=/c%26d&profile=a",
    ):
        section = parse_store_url(text)
        assert parse_store_url(section.url_with_settings(f"s3://backups/{section.prefix}")) == section


@pytest.mark.usefixtures("here")
def test_what_may_mean_something_else_is_told() -> None:
    """Files of variables name variables where no shell fills them in; earlier versions stored below a blank."""
    assert all(reading in resolve_store("backups").ambiguity for reading in ("./backups", "s3://backups"))
    assert "$HOME" in resolve_store("$HOME/backups").ambiguity
    assert "$(CLUSTER)" in resolve_store("s3://backups/$(CLUSTER)").note
    assert "%20" in resolve_store("s3://backups/prod ").note
    assert parse_store_url("s3://backups/prod%20").prefix == "prod "
    assert not resolve_store("s3://backups/prod\r\n").note, "it never was a part"


def test_printed_url_of_a_configured_store_has_what_leads_there() -> None:
    """Its keys and the rest are found in the configuration again."""
    settings = {"bucket": "backups", "endpoint": "https://minio", "credentials_file": "/c", "sse": "AES256"}
    store = StoreSection.model_validate({"name": "offsite", "s3": settings})

    printed = store.url_with_settings("s3://backups/v1/prod/")

    assert printed == "s3://backups/v1/prod/?endpoint=https://minio"
    assert resolve_store(printed, configured_stores=(store,)).section.s3 == store.s3


@pytest.mark.parametrize("text", ["s3://backups/prod", "/mnt/backups", "file:///mnt/backups"])
def test_what_stands_around_a_store_is_no_part_of_it(text: str) -> None:
    """Files of variables come with Windows line ends, and with quotes that no shell takes away."""
    for around in ("{} ", "{}\r", "{}\r\n", '"{}"', "'{}'", '{}"', " {}", "\ufeff{}", "\u201c{}\u201d"):
        assert parse_store_url(around.format(text)) == parse_store_url(text)


def test_bare_word_is_a_directory_that_is_there(here: Path) -> None:
    """As it always was: scripts use it."""
    (here / "backups" / "etcd").mkdir(parents=True)

    assert resolve_store("backups").section.directory == parse_store_url("./backups").directory
    assert not resolve_store("backups").ambiguity
    assert not resolve_store("backups/etcd", configured_stores=(OFFSITE,)).ambiguity


def test_store_of_the_configuration_is_not_mixed_up_with_a_directory(here: Path) -> None:
    """A new directory of the same name is refused; one that holds snapshots stays what it was, and the user is told."""
    by_name = resolve_store("offsite", configured_stores=(OFFSITE,))
    assert by_name.section == OFFSITE
    assert by_name.note == "", "it can mean nothing else"

    (here / "offsite").mkdir()
    refused = resolve_store("offsite", configured_stores=(OFFSITE,))
    (here / "offsite" / "v1").mkdir()
    in_use = resolve_store("offsite", configured_stores=(OFFSITE,))

    assert all(reading in refused.ambiguity for reading in ("./offsite", "the configured store"))
    assert not in_use.ambiguity
    assert in_use.section.directory is not None
    assert "the configured store" in in_use.note
    assert resolve_store("./offsite", configured_stores=(OFFSITE,)).note == ""


def test_directory_with_a_blank_in_its_name_stays_in_use(here: Path) -> None:
    """And where there are two, the user says which."""
    (here / "old ").mkdir()
    assert parse_store_url(f"{here}/old ").directory == DirectorySection(path=here / "old ")

    (here / "old").mkdir()
    assert "is ambiguous" in resolve_store(f"{here}/old ").ambiguity


def test_url_of_a_clusters_folder_leads_to_its_store(here: Path) -> None:
    """Our answers print it; a store that was made in such a place on purpose is left alone."""
    folder = here / "a%20b" / "v1" / "prod"
    (folder / "snapshots" / "x").mkdir(parents=True)
    (folder / "snapshots" / "x" / "data").touch()
    for text in (f"file://{folder}/", f"file://{folder}/snapshots/x/data", str(folder)):
        found = resolve_store(text).folder_of
        assert found is not None
        assert (found[0].directory, found[1]) == (DirectorySection(path=here / "a%20b"), "prod")

    (folder / "v1").mkdir()

    assert resolve_store(str(folder)).folder_of is None
    assert resolve_store(f"{here}/gone/v1/prod").folder_of is None, "it may be a mount that did not come up"


def test_folder_in_a_configured_bucket_has_its_settings() -> None:
    """The URL that is printed has no room for the endpoint and the keys."""
    said = resolve_store("s3://backups/v1/prod/", configured_stores=(OFFSITE,))

    assert said.section.s3 == OFFSITE.s3
    assert said.folder_of == (OFFSITE, "prod")
    assert resolve_store("s3://backups/v1/prod/").section.s3 != OFFSITE.s3


@pytest.mark.parametrize("ending", [" ", "\r", "\n", '"'])
def test_names_in_the_configuration_end_without_what_a_template_left(ending: str) -> None:
    """None of these ever worked. With a prefix it did, and leaving it out would begin a second, empty store."""
    bucket = {name: text + ending for name, text in {"bucket": "backups", "endpoint": "https://minio"}.items()}

    assert StoreSection.model_validate({"name": "offsite", "s3": bucket}).s3 == OFFSITE.s3
    odd = StoreSection.model_validate({"name": "offsite", "prefix": f"prod{ending}", "s3": bucket})
    assert odd.prefix == f"prod{ending}"
    assert odd.note.endswith("change the prefix to 'prod'.")


@given(st.text(max_size=60))
def test_any_text_is_a_store_or_a_value_error(text: str) -> None:
    with contextlib.suppress(ValueError):
        parse_store_url(text)
