"""`snapshot undelete` and `config check --store` on simulated Azure, Cloud Storage and S3 services."""

from __future__ import annotations

import hashlib
import json
from typing import Any

import pytest

from builders.command_line import CommandLine
from contract.store_admins import LOCKED_UNTIL, SimulatedAzureAdmin, SimulatedGcsAdmin, StoreAdmin, on_stores_with
from etcd_dr.adapters.stores.deferred import DeferredObjectStore
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.snapshots.catalog import read_catalog
from fakes.etcd_database import EtcdDatabase
from real.store_settings import system_context

LAYOUT = ClusterLayout("", "prod")
RETENTION = {"keep_daily": 30}
SCHEDULE = {"cron": "@hourly"}
on_azure = pytest.mark.parametrize("admin", [SimulatedAzureAdmin], indirect=True)
on_gcs = pytest.mark.parametrize("admin", [SimulatedGcsAdmin], indirect=True)
on_both_clouds = pytest.mark.parametrize("admin", [SimulatedAzureAdmin, SimulatedGcsAdmin], indirect=True)


@pytest.fixture
def admin(request: pytest.FixtureRequest) -> StoreAdmin:
    return request.param(request)


def configure(admin: StoreAdmin, **cluster: object) -> CommandLine:
    # An endpoint is required, but it is never contacted.
    etcd = {"endpoints": [admin.settings.get("endpoint", "http://etcd.invalid:2379").removesuffix("/testaccount")]}
    config = {
        "clusters": [{"name": "prod", "store": "main", "etcd": etcd, **cluster}],
        "stores": [{"name": "main", admin.kind: admin.settings}],
        "encryption": {"enabled": False},
    }
    (admin.directory / "etcd-dr.yaml").write_text(json.dumps(config, default=str))
    return CommandLine(admin.directory)


def run_json(cli: CommandLine, *arguments: object) -> dict[str, Any]:
    result = cli(*arguments, "-o", "json")
    assert result.status == 0, result.out + result.err
    return result.document


def check_store(admin: StoreAdmin, **cluster: object) -> dict[str, Any]:
    return run_json(configure(admin, **cluster), "config", "check", "--store", "main")


def listed_ids(cli: CommandLine) -> list[str]:
    return sorted(snapshot["id"] for snapshot in run_json(cli, "snapshot", "list")["snapshots"])


def hidden_ids(cli: CommandLine) -> list[str]:
    return [snapshot["snapshot_id"] for snapshot in run_json(cli, "snapshot", "list")["hidden"]]


def import_snapshots(cli: CommandLine, count: int) -> list[str]:
    for number in range(count):
        database = EtcdDatabase.with_keys(20 + number).to_bytes()
        path = cli.directory / f"{number}.db"
        path.write_bytes(database + hashlib.sha256(database).digest())
        run_json(cli, "snapshot", "import", path)
    return listed_ids(cli)


def delete_recursively(admin: StoreAdmin) -> None:
    for entry in list(admin.store.list("")):
        admin.delete_by_name(entry.key)


@on_both_clouds
@pytest.mark.parametrize("has_versioning", [True, False], ids=["versioning", "soft delete"])
def test_undeletes_only_the_snapshot_that_another_client_deleted(admin: StoreAdmin, has_versioning: bool) -> None:
    admin.cloud.has_versioning = has_versioning
    admin.cloud.has_soft_delete = not has_versioning
    cli = configure(admin)
    removed, kept = import_snapshots(cli, 2)
    run_json(cli, "snapshot", "delete", removed, "--force", "--yes")
    run_json(cli, "snapshot", "pin", kept, "--reason", "audit")
    keys = [entry.key for entry in admin.store.list("")]
    assert hidden_ids(cli) == []
    delete_recursively(admin)
    assert hidden_ids(cli) == [kept]

    result = cli("snapshot", "undelete")

    assert result.status == 0
    assert ("unknown" in result.out) == (has_versioning and admin.kind == "azure")
    assert [entry.key for entry in admin.store.list("")] == keys
    assert hidden_ids(cli) == []
    run_json(cli, "snapshot", "verify", "--all")


@on_both_clouds
def test_verification_fails_if_the_latest_snapshot_is_hidden(admin: StoreAdmin) -> None:
    admin.keep_deleted_objects()
    cli = configure(admin)
    _, latest = import_snapshots(cli, 2)
    for entry in list(admin.store.list(f"{LAYOUT.snapshots}{latest}/")):
        admin.delete_by_name(entry.key)

    assert cli("snapshot", "verify", "--level", "intact").status == 66


@on_azure
def test_archived_version_does_not_block_the_other_snapshots(admin: StoreAdmin) -> None:
    admin.keep_deleted_objects()
    cli = configure(admin)
    archived, online = import_snapshots(cli, 2)
    admin.archive(f"{LAYOUT.snapshots}{archived}/data")
    delete_recursively(admin)

    result = cli("snapshot", "undelete")

    assert result.status != 0
    assert listed_ids(cli) == [online]
    assert hidden_ids(cli) == [archived]


@on_gcs
def test_store_that_was_opened_late_reports_hidden_snapshots(admin: StoreAdmin) -> None:
    admin.keep_deleted_objects()
    import_snapshots(configure(admin), 1)
    delete_recursively(admin)
    store = DeferredObjectStore(admin.open, root_url="gs://backups", signatures=admin.store.signatures)

    assert len(read_catalog(Archive(store, LAYOUT, system_context())).hidden) == 1


@on_stores_with("deny_deletions", except_kinds=("fake", "directory"))
def test_denied_deletion_is_a_warning_only_with_a_retention_policy(admin: StoreAdmin) -> None:
    assert check_store(admin, retention=RETENTION)["warnings"] == []
    admin.deny_deletions()

    [warning] = check_store(admin, retention=RETENTION)["warnings"]
    without_retention = check_store(admin)

    assert "cannot delete" in warning
    assert without_retention["warnings"] == []
    assert "cannot delete" in without_retention["asked_store"]["seen"]


@on_stores_with("deny_deletions", except_kinds=("fake", "directory", "azure"))
def test_lifecycle_rule_clears_the_warning_about_an_undeletable_change_log(admin: StoreAdmin) -> None:
    admin.deny_deletions()
    assert len(check_store(admin, change_log={"enabled": True})["warnings"]) == 1

    admin.expire(LAYOUT.changes, 8)

    assert check_store(admin, change_log={"enabled": True})["warnings"] == []


@on_azure
def test_unreadable_azure_rules_are_a_note_with_a_command(admin: StoreAdmin) -> None:
    result = configure(admin)("config", "check", "--store", "main")

    assert "configuration is valid" in result.out
    assert "az storage account management-policy show --account-name prod" in result.err


@on_gcs
def test_unreadable_gcs_rules_are_a_warning_with_the_permission(admin: StoreAdmin) -> None:
    admin.cloud.allows_reading_settings = False

    [warning] = check_store(admin)["warnings"]

    assert "storage.buckets.get" in warning


@on_gcs
@pytest.mark.parametrize("has_objects", [True, False])
@pytest.mark.parametrize(
    ("condition", "conflicts"),
    [
        ({"age": 0}, True),
        ({"age": 7, "isLive": True}, True),
        ({"age": 7, "isLive": False}, False),
        ({"numNewerVersions": 1}, False),
        ({"daysSinceNoncurrentTime": 7}, False),
        ({"daysSinceCustomTime": 7}, False),
        ({"createdBefore": "2099-01-01"}, True),
        ({"createdBefore": "2020-01-01"}, False),
        ({"age": 7, "matchesPrefix": ["logs/", "v1/"]}, True),
        ({"age": 7, "matchesSuffix": [".log", ".json"]}, True),
        ({"age": 7, "matchesSuffix": [".log"]}, False),
        ({"age": 7, "matchesStorageClass": ["STANDARD"]}, True),
        ({"age": 7, "matchesStorageClass": ["NEARLINE"]}, False),
        ({"age": 7, "matchesStorageClass": ["ARCHIVE"]}, True),
    ],
)
def test_gcs_lifecycle_conditions(
    admin: StoreAdmin, condition: dict[str, object], conflicts: bool, has_objects: bool
) -> None:
    admin.cloud.rules = [
        {"action": {"type": "SetStorageClass", "storageClass": "ARCHIVE"}, "condition": {"age": 1}},
        {"action": {"type": "Delete"}, "condition": condition},
    ]
    if has_objects:
        admin.cloud.add(f"{LAYOUT.snapshots}1/manifest.json", b"{}", {})

    assert len(check_store(admin, retention=RETENTION)["warnings"]) == int(conflicts)


@on_both_clouds
def test_support_for_locks_is_not_reported_as_protection(admin: StoreAdmin) -> None:
    admin.enable_locks()

    assert not admin.store.guarantees().object_lock


@on_azure
def test_default_policy_of_the_account_is_reported_as_protection(admin: StoreAdmin) -> None:
    admin.enable_locks()
    admin.cloud.account_locks_until = LOCKED_UNTIL

    assert admin.store.guarantees().object_lock


@on_both_clouds
@pytest.mark.parametrize(("mode", "provider_mode"), [("GOVERNANCE", "Unlocked"), ("COMPLIANCE", "Locked")])
def test_lock_settings_require_support_in_the_bucket(admin: StoreAdmin, mode: str, provider_mode: str) -> None:
    store = admin.open(object_lock_mode=mode, object_lock_for="1d")
    assert not store.guarantees().object_lock
    assert "cannot lock" in store.advice()

    admin.enable_locks()
    store.put("data", b"x", if_absent=True)

    assert "cannot lock" not in store.advice()
    assert admin.cloud.find("data").lock_mode == provider_mode


@on_stores_with("deny_writes")
def test_denied_write_fails_the_check_only_with_a_schedule(admin: StoreAdmin) -> None:
    check_store(admin, schedule=SCHEDULE)
    admin.deny_writes()

    result = configure(admin, schedule=SCHEDULE)("config", "check", "--store", "main")

    reasons = {"directory": "Permission denied", "s3": "AccessDenied", "gcs": "HTTP 403", "azure": "Authorization"}
    assert result.status == 77
    assert reasons[admin.kind] in result.err
    assert check_store(admin)["warnings"] == []


@on_azure
def test_unsupported_lock_settings_fail_the_check(admin: StoreAdmin) -> None:
    admin.settings |= {"object_lock_mode": "GOVERNANCE", "object_lock_for": "1d"}
    cli = configure(admin, schedule=SCHEDULE)
    assert cli("config", "check", "--store", "main").status == 78

    admin.enable_locks()

    assert cli("config", "check", "--store", "main").status == 0
