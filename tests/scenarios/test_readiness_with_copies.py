"""`status readiness`, `status health`, `report` and `kit` for a cluster with two directory stores."""

import json
import shutil
from pathlib import Path

import pytest
import yaml

from builders.command_line import CommandLine
from etcd_dr.config.export import describe_store_credentials
from etcd_dr.config.stores.section import StoreSection
from fakes.etcd import snapshot_file
from fakes.etcd_database import EtcdDatabase

COPIES = [{"store": "offsite", "retention": {"keep_daily": 30}}]


def configure(directory: Path, *, main=None, copies=COPIES) -> None:
    stores = [
        {"name": "main", **(main or {"directory": {"path": str(directory / "store")}})},
        {"name": "offsite", "directory": {"path": str(directory / "offsite")}},
    ]
    cluster = {"name": "prod", "store": "main", "copies": copies, "etcd": {"endpoints": ["https://127.0.0.1:1"]}}
    config = {"stores": stores, "clusters": [cluster], "encryption": {"enabled": False}}
    (directory / "etcd-dr.yaml").write_text(yaml.safe_dump(config))


@pytest.fixture
def cli(tmp_path: Path) -> CommandLine:
    """A command line for a cluster with one snapshot in both stores."""
    configure(tmp_path, copies=[])
    (tmp_path / "etcd.db").write_bytes(snapshot_file(EtcdDatabase.with_keys(30).to_bytes()))
    cli = CommandLine(tmp_path, {"PATH": ""})
    assert cli("snapshot", "import", tmp_path / "etcd.db").status == 0
    shutil.copytree(tmp_path / "store", tmp_path / "offsite")
    configure(tmp_path)
    return cli


def test_readiness_counts_the_stores_that_hold_the_newest_snapshot(cli: CommandLine) -> None:
    assert "2 of 2 hold this snapshot" in cli("readiness").out
    assert cli("readiness", "-o", "json").document["redundancy"]["present"] == 2
    assert "redundancy" not in cli("readiness", "--store", "main", "-o", "json").document


@pytest.mark.parametrize(
    ("deleted", "presence", "code"),
    [
        ("store", "unknown", "copy.unreadable"),
        ("store/v1", "missing", "copy.missing"),
        ("store/v1/prod/snapshots/*/data", "damaged", "copy.damaged"),
    ],
)
def test_cluster_is_recoverable_without_the_main_store(
    cli: CommandLine, tmp_path: Path, deleted: str, presence: str, code: str
) -> None:
    next(tmp_path.glob(deleted)).rename(tmp_path / "deleted")

    readiness = cli("readiness", "-o", "json").document

    assert readiness["recoverable"] == "yes-but"
    assert [store["snapshot"] for store in readiness["redundancy"]["stores"]] == [presence, "present"]
    assert (code, "reservation") in [(reason["code"], reason["weight"]) for reason in readiness["reasons"]]


def test_readiness_is_unknown_if_the_only_readable_store_is_empty(cli: CommandLine, tmp_path: Path) -> None:
    shutil.rmtree(tmp_path / "store")
    shutil.rmtree(tmp_path / "offsite/v1")

    assert cli("readiness", "-o", "json").document["recoverable"] == "unknown"


def test_health_reports_the_unreadable_store(cli: CommandLine, tmp_path: Path) -> None:
    shutil.rmtree(tmp_path / "store")

    findings = cli("health", "-o", "json").document["findings"]

    assert "copy.unreadable" in [finding["code"] for finding in findings]


@pytest.mark.parametrize("is_main_lost", [False, True])
def test_report_counts_each_snapshot_once_and_names_an_unreadable_store(
    cli: CommandLine, tmp_path: Path, is_main_lost: bool
) -> None:
    [folder] = tmp_path.glob("offsite/v1/prod/snapshots/*")
    if is_main_lost:
        shutil.rmtree(tmp_path / "store")

    result = cli("report", "--month", f"{folder.name[:4]}-{folder.name[4:6]}", "--to", tmp_path / "report")

    assert result.status == 0, result.err
    page = next(tmp_path.glob("report/*.html")).read_text()
    assert "<dt>backups taken</dt><dd>1</dd>" in page
    assert ("Store main could not be read" in page) == is_main_lost


def test_kit_lists_and_checks_every_store_even_if_credentials_are_missing(cli: CommandLine, tmp_path: Path) -> None:
    key_file = str(tmp_path / "lost-key")
    azure = {"container": "backups", "account": "company", "endpoint": "http://127.0.0.1:1/company"}
    configure(tmp_path, main={"azure": {**azure, "account_key_file": key_file}})
    kit = tmp_path / "kit"

    created = cli("recover", "kit", "create", kit)
    checks = {
        check["name"]: check["result"] for check in cli("recover", "kit", "check", kit, "-o", "json").document["checks"]
    }

    assert created.status == 0, created.err
    assert yaml.safe_load((kit / "etcd-dr.yaml").read_text())["clusters"][0]["copies"] == COPIES
    stores = json.loads((kit / "kit.json").read_text())["stores"]
    assert [(store["name"], store["files"]) for store in stores] == [("main", [key_file]), ("offsite", [])]
    for text in (key_file, str(tmp_path / "offsite"), "etcd-dr[azure]"):
        assert text in (kit / "RECOVER.md").read_text()
    assert checks["store main"] == "warning"
    assert {checks[name] for name in ("store offsite", "files", "key", "lock")} == {"passed"}


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({"s3": {"bucket": "backups"}}, "AWS_ACCESS_KEY_ID"),
        ({"s3": {"bucket": "backups", "profile": "offsite"}}, "profile offsite"),
        ({"azure": {"container": "backups"}}, "AZURE_STORAGE_CONNECTION_STRING"),
        ({"gcs": {"bucket": "backups"}}, "GOOGLE_APPLICATION_CREDENTIALS"),
        ({"gcs": {"bucket": "backups", "credentials_file": "/keys/gcs.json"}}, "/keys/gcs.json"),
    ],
)
def test_kit_describes_the_credentials_of_each_store_type(settings, expected) -> None:
    assert expected in describe_store_credentials(StoreSection(name="main", **settings))
