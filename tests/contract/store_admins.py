"""Administrators that put the objects of each store type into the states of test_object_states.py.

An administrator supports a state if it has the method that `STATE_METHODS` names.
"""

from __future__ import annotations

import errno
import os
import uuid
from contextlib import ExitStack, closing
from datetime import UTC, datetime
from functools import cached_property
from pathlib import Path
from typing import Any, ClassVar
from urllib.parse import quote

import pytest

from etcd_dr.config.stores.section import StoreSection
from etcd_dr.errors import StoreDenied
from etcd_dr.ports.object_store import ObjectStore
from etcd_dr.wiring.stores import open_store
from fakes.cloud_objects import SimulatedCloud
from fakes.object_store import FakeObjectStore
from fakes.simulated_azure import SimulatedAzure
from fakes.simulated_gcs import CHUNK_MULTIPLE_BYTES, SimulatedGcs
from real.peers.gcs_server import write_service_account
from real.peers.mock_s3 import rejects_requests, reports_versioning
from real.peers.s3_archive import ArchivedObject
from real.peers.s3_versions import VersionHistory
from real.slow_machine import LONG_STORE_TIMEOUTS
from real.store_settings import ServedBucket, s3_section, system_context

STATE_METHODS = {
    "archived": "archive",
    "hidden": "keep_deleted_objects",
    "locked": "lock",
    "denied": "deny_reads",
    "expiring": "expire",
}
LOCKED_UNTIL = datetime(2099, 1, 1, tzinfo=UTC)


class StoreAdmin(ExitStack):
    """An empty store. `settings` is the content of its configuration section."""

    kind: ClassVar[str]
    suite: ClassVar[str] = "quick"
    settings: dict[str, Any]

    def __init__(self, request: pytest.FixtureRequest) -> None:
        super().__init__()
        request.addfinalizer(self.close)
        self.fixture = request.getfixturevalue
        self.directory: Path = self.fixture("tmp_path")
        # No test server needs this machine's CA bundle, which Azure and GCS stores would parse whenever they are opened.
        self.fixture("monkeypatch").delenv("REQUESTS_CA_BUNDLE", raising=False)
        self.start()

    def start(self) -> None:
        raise NotImplementedError

    def open(self, **settings: object) -> ObjectStore:
        section = StoreSection.model_validate({"name": "main", self.kind: self.settings | settings})
        return self.enter_context(closing(open_store(section, system_context(), None)))

    @cached_property
    def store(self) -> ObjectStore:
        return self.open()


class FakeAdmin(StoreAdmin):
    kind = "fake"

    def start(self) -> None:
        self.store = FakeObjectStore()

    def archive(self, key: str) -> None:
        self.store.archive(key)

    def rehydrate(self, key: str) -> None:
        self.store.rehydrate(key)

    def lock(self, key: str) -> None:
        self.store.lock(key, until=LOCKED_UNTIL)

    def deny_reads(self) -> None:
        self.store.fail_prefix("", StoreDenied("access denied"))

    def deny_deletions(self) -> None:
        for operation in ("delete", "check_deletable"):
            self.store.fail(operation, StoreDenied("access denied"))


class DirectoryAdmin(StoreAdmin):
    """Denies system calls, because file modes do not restrict root."""

    kind = "directory"

    def start(self) -> None:
        (self.directory / "objects").mkdir()
        self.settings = {"path": self.directory / "objects"}

    def deny_reads(self) -> None:
        self._deny("open")

    def deny_deletions(self) -> None:
        self._deny("unlink")

    def deny_writes(self) -> None:
        self._deny("mkdir")

    def _deny(self, name: str) -> None:
        def deny(*_: object, **__: object) -> None:
            raise PermissionError(errno.EACCES, os.strerror(errno.EACCES))

        self.enter_context(pytest.MonkeyPatch.context()).setattr(os, name, deny)


class MockS3Admin(StoreAdmin):
    kind = "s3"

    def start(self) -> None:
        self.server = self.enter_context(ServedBucket(self.directory))
        self.settings = self.server.section().model_dump(exclude_unset=True)

    def archive(self, key: str) -> None:
        self.server.quirks = [ArchivedObject(key)]

    def rehydrate(self, key: str) -> None:
        headers = {"x-amz-restore": 'ongoing-request="false"'}
        self.server.quirks = [ArchivedObject(key, headers=headers, is_readable=True)]

    def keep_deleted_objects(self) -> None:
        self.server.quirks += [reports_versioning(), VersionHistory(self.server)]

    def delete_by_name(self, key: str) -> None:
        self.store.call("delete_object", key=key)

    def deny_reads(self) -> None:
        self.server.quirks.append(rejects_requests(lambda request: request.method in ("GET", "HEAD")))

    def deny_writes(self) -> None:
        self.server.quirks.append(rejects_requests(lambda request: request.method not in ("GET", "HEAD")))

    def deny_deletions(self) -> None:
        """Allow only the probe's deletion, like the documented policy."""
        self.server.quirks.append(
            rejects_requests(lambda request: request.method == "DELETE" and ".etcd-dr-probe/" not in request.key)
        )

    def expire(self, prefix: str, days: int) -> None:
        rule = f"<Status>Enabled</Status><Prefix>{prefix}</Prefix><Expiration><Days>{days}</Days></Expiration>"
        self.server.quirks.append(reports_versioning(rule, status=""))


class MinioAdmin(StoreAdmin):
    kind = "s3"
    suite = "integration"

    def start(self) -> None:
        server = self.fixture("minio_server")
        self._client = server.client()
        self._bucket = server.make_bucket(f"states-{uuid.uuid4().hex}", object_lock=True)
        self.settings = s3_section(server, self._bucket, self.directory).model_dump(exclude_unset=True)

    def keep_deleted_objects(self) -> None:
        """Do nothing, because Object Lock includes versioning."""

    def enable_locks(self) -> None:
        """Do nothing, because the bucket was created with Object Lock."""

    def delete_by_name(self, key: str) -> None:
        self._client.delete_object(Bucket=self._bucket, Key=key)

    def lock(self, key: str) -> None:
        retention = {"Mode": "COMPLIANCE", "RetainUntilDate": LOCKED_UNTIL}
        self._client.put_object_retention(Bucket=self._bucket, Key=key, Retention=retention)

    def expire(self, prefix: str, days: int) -> None:
        rule = {"Status": "Enabled", "Filter": {"Prefix": prefix}, "Expiration": {"Days": days}}
        self._client.put_bucket_lifecycle_configuration(Bucket=self._bucket, LifecycleConfiguration={"Rules": [rule]})


class SimulatedAdmin(StoreAdmin):
    cloud: SimulatedCloud

    def archive(self, key: str) -> None:
        self.cloud.find(key).is_archived = True

    def rehydrate(self, key: str) -> None:
        self.cloud.find(key).is_archived = False

    def keep_deleted_objects(self) -> None:
        self.cloud.has_versioning = True

    def enable_soft_delete(self) -> None:
        self.cloud.has_soft_delete = True

    def delete_by_name(self, key: str) -> None:
        self.cloud.delete(key)

    def enable_locks(self) -> None:
        self.cloud.has_versioning = True
        self.cloud.supports_locks = True

    def lock(self, key: str) -> None:
        self.cloud.find(key).locked_until = LOCKED_UNTIL

    def deny_reads(self) -> None:
        self.cloud.denied_methods |= {"GET", "HEAD"}

    def deny_writes(self) -> None:
        self.cloud.denied_methods |= {"PUT", "POST", "DELETE"}

    def deny_deletions(self) -> None:
        self.cloud.denied_methods.add("DELETE")


class SimulatedAzureAdmin(SimulatedAdmin):
    kind = "azure"

    def start(self) -> None:
        self.cloud = SimulatedAzure()
        self.enter_context(self.cloud.serve())
        token_file = self.directory / "sas-token"
        token_file.write_text("sp=rwdl&sig=x")
        self.settings = {"container": "backups", "account": "prod", "endpoint": self.cloud.endpoint}
        self.settings |= {"sas_token_file": token_file, **LONG_STORE_TIMEOUTS}

    def expire(self, prefix: str, days: int) -> None:
        """Do nothing, because the Blob service shows no trace of a lifecycle rule."""


class SimulatedGcsAdmin(SimulatedAdmin):
    kind = "gcs"

    def start(self) -> None:
        self.cloud = SimulatedGcs()
        self.enter_context(self.cloud.serve())
        key_file = write_service_account(self.directory / "key.json", token_uri=f"{self.cloud.endpoint}/token")
        self.settings = {"bucket": "backups", "endpoint": self.cloud.endpoint, "credentials_file": key_file}
        self.settings |= {"part_size_bytes": 2 * CHUNK_MULTIPLE_BYTES, **LONG_STORE_TIMEOUTS}

    def expire(self, prefix: str, days: int) -> None:
        self.cloud.rules.append({"action": {"type": "Delete"}, "condition": {"age": days, "matchesPrefix": [prefix]}})


class AzuriteAdmin(StoreAdmin):
    kind = "azure"
    suite = "stores"

    def start(self) -> None:
        self.settings = self.fixture("azure_container").settings
        self._service = self.enter_context(self.fixture("azurite").client())

    def archive(self, key: str) -> None:
        self._service.get_blob_client(self.settings["container"], key).set_standard_blob_tier("Archive")

    def rehydrate(self, key: str) -> None:
        self._service.get_blob_client(self.settings["container"], key).set_standard_blob_tier("Hot")

    def deny_reads(self) -> None:
        self._use_sas_token("wd")

    def deny_deletions(self) -> None:
        self._use_sas_token("rwl")

    def _use_sas_token(self, permission: str) -> None:
        token_file = self.directory / "sas-token"
        token_file.write_text(self.fixture("azurite").container_token(self.settings["container"], permission))
        self.settings |= {"account_key_file": None, "sas_token_file": token_file}
        self.store = self.open()


class GcsEmulatorAdmin(StoreAdmin):
    kind = "gcs"
    suite = "stores"

    def start(self) -> None:
        self._server = self.fixture("gcs_server")
        self.settings = self.fixture("gcs_bucket").settings

    def keep_deleted_objects(self) -> None:
        self.settings["bucket"] += "-versioned"
        bucket = {"name": self.settings["bucket"], "versioning": {"enabled": True}}
        self._server.request("POST", "/storage/v1/b", json=bucket).raise_for_status()

    def delete_by_name(self, key: str) -> None:
        path = f"/storage/v1/b/{self.settings['bucket']}/o/{quote(key, safe='')}"
        self._server.request("DELETE", path).raise_for_status()


ADMINS = (
    FakeAdmin,
    DirectoryAdmin,
    MockS3Admin,
    MinioAdmin,
    SimulatedAzureAdmin,
    AzuriteAdmin,
    SimulatedGcsAdmin,
    GcsEmulatorAdmin,
)


def on_stores_with(method: str, *, except_kinds: tuple[str, ...] = ()) -> pytest.MarkDecorator:
    """Run a test for each administrator that has the method. The module must define the fixture `admin`."""
    parameters = [
        pytest.param(admin, marks=pytest.mark.suite(admin.suite))
        for admin in ADMINS
        if hasattr(admin, method) and admin.kind not in except_kinds
    ]
    return pytest.mark.parametrize("admin", parameters, indirect=True)
