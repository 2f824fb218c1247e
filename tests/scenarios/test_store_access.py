"""`config check --store` must agree with `snapshot save` about what the credentials allow."""

from __future__ import annotations

import json
import random
from collections.abc import Callable, Iterator
from dataclasses import dataclass

import pytest

from builders.command_line import CommandLine
from builders.environment import FakeEnvironment
from contract.store_admins import MockS3Admin, SimulatedAzureAdmin, SimulatedGcsAdmin, StoreAdmin, on_stores_with
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.readiness.store_checks import find_write_problem
from fakes.served_etcd import serve_cluster
from real.peers.mock_s3 import MockRequest, Quirk, rejects_requests
from real.store_settings import system_context

pytestmark = pytest.mark.suite("stores")

SCHEDULE = {"cron": "@hourly"}
on_s3 = pytest.mark.parametrize("admin", [MockS3Admin], indirect=True)
with_and_without_snapshots = pytest.mark.parametrize("has_snapshots", [False, True], ids=["empty", "with snapshots"])


@dataclass
class Machine:
    """A machine that is configured for the store `main`, and for a running cluster."""

    admin: StoreAdmin
    endpoints: list[str]

    def cli(self, **cluster: object) -> CommandLine:
        directory = self.admin.directory
        config = {
            "clusters": [{"name": "prod", "store": "main", "etcd": {"endpoints": self.endpoints}, **cluster}],
            "stores": [
                {"name": "main", self.admin.kind: self.admin.settings},
                {"name": "local", "directory": {"path": directory / "local"}},
            ],
            "encryption": {"enabled": False},
        }
        (directory / "etcd-dr.yaml").write_text(json.dumps(config, default=str))
        return CommandLine(directory)

    def check(self, **cluster: object) -> int:
        return self.cli(**cluster)("config", "check", "--store", "main").status

    def describe(self) -> str:
        result = self.cli()("config", "check", "--store", "main", "-o", "json")
        assert result.status == 0, result.out + result.err
        return " ".join([result.document["asked_store"]["seen"], *result.document["warnings"]])

    def save(self) -> int:
        return self.cli()("snapshot", "save").status

    def is_writable_for_a_kit(self) -> bool:
        return not find_write_problem(Archive(self.admin.open(), ClusterLayout("", "prod"), system_context()))


@pytest.fixture
def admin(request: pytest.FixtureRequest) -> StoreAdmin:
    return request.param(request)


@pytest.fixture
def machine(admin: StoreAdmin) -> Iterator[Machine]:
    (admin.directory / "local").mkdir()
    cluster = FakeEnvironment(keys=20).cluster
    with serve_cluster(cluster):
        yield Machine(admin, list(cluster.endpoints))


def denies(*methods: str, path: str = "") -> Quirk:
    """Deny requests for the objects whose key contains `path`."""
    return rejects_requests(lambda request: request.method in methods and bool(request.key) and path in request.key)


def denies_reading_existing_objects(admin: MockS3Admin) -> Quirk:
    """Simulate AWS without s3:GetObject or kms:Decrypt, which still reports a missing key as missing."""
    return rejects_requests(lambda request: request.method in ("GET", "HEAD") and request.key in admin.server.objects)


def is_multipart(request: MockRequest) -> bool:
    return bool(request.key) and ("uploads" in request.query or "uploadId" in request.query)


DENIES_LISTING = rejects_requests(lambda request: "list-type" in request.query)
DENIES_WRITES = denies("PUT", "POST", "DELETE")
DENIES_PROBE = denies("GET", "HEAD", "PUT", "DELETE", path=".etcd-dr-probe/")
POLICIES: dict[str, Callable[[MockS3Admin], list[Quirk]]] = {
    "everything allowed": lambda _: [],
    "no GET": lambda _: [denies("GET")],
    "no HEAD": lambda _: [denies("HEAD")],
    "no DELETE": lambda _: [denies("DELETE")],
    "write-only": lambda _: [denies("GET", "HEAD", "DELETE")],
    "no GET of existing objects": lambda admin: [denies_reading_existing_objects(admin)],
    "no GET of snapshot data": lambda _: [denies("GET", path="/data")],
    "no listing": lambda _: [DENIES_LISTING],
    "no probe": lambda _: [DENIES_PROBE],
    "no probe and no HEAD": lambda _: [DENIES_PROBE, denies("HEAD")],
    "no writes of snapshots": lambda _: [denies("PUT", "POST", path="/snapshots/")],
    "no writes of cluster.json": lambda _: [denies("PUT", "POST", path="cluster.json")],
    "only listing": lambda _: [DENIES_WRITES, denies("GET", "HEAD")],
}


@on_s3
@with_and_without_snapshots
@pytest.mark.parametrize("policy", POLICIES)
def test_check_passes_exactly_if_snapshots_can_be_saved(machine: Machine, policy: str, has_snapshots: bool) -> None:
    if has_snapshots:
        assert machine.save() == 0
    machine.admin.server.quirks += POLICIES[policy](machine.admin)

    checked = machine.check()
    is_writable = machine.is_writable_for_a_kit()
    saved = machine.save() or machine.save()  # The second snapshot reads what the first has written.

    assert checked == saved
    assert is_writable == (saved == 0)


@on_s3
@pytest.mark.parametrize(
    ("policy", "status"),
    [("no HEAD", 0), ("no DELETE", 0), ("no GET", 77), ("no GET of snapshot data", 77), ("no listing", 77)],
)
def test_schedules_and_copies_also_need_to_list_and_read_snapshots(machine: Machine, policy: str, status: int) -> None:
    machine.admin.server.quirks += POLICIES[policy](machine.admin)

    assert machine.check(schedule=SCHEDULE) == status
    assert machine.check(store="local", copies=[{"store": "main"}]) == status


@on_s3
@pytest.mark.parametrize("policy", ["no GET of snapshot data", "no listing"])
def test_credentials_that_can_save_but_not_restore_are_a_warning(machine: Machine, policy: str) -> None:
    machine.admin.server.quirks += POLICIES[policy](machine.admin)

    assert "cannot verify or restore" in machine.describe()


@on_s3
def test_denied_request_for_a_missing_key_does_not_count_as_unreadable_data(machine: Machine) -> None:
    machine.save()
    server = machine.admin.server
    server.quirks.append(
        rejects_requests(
            lambda request: request.method == "GET" and bool(request.key) and request.key not in server.objects
        )
    )

    assert machine.check(schedule=SCHEDULE) == 0


@on_s3
def test_store_that_no_cluster_uses_yet_is_tested(machine: Machine) -> None:
    machine.admin.server.quirks.append(denies("GET"))

    assert machine.check(store="local") == 77


@on_s3
def test_store_that_no_cluster_uses_yet_needs_to_suit_only_one_cluster(machine: Machine) -> None:
    machine.admin.server.quirks.append(denies("GET", "PUT", "POST", path="v1/other/"))
    cli = machine.cli(store="local")
    path = cli.directory / "etcd-dr.yaml"
    config = json.loads(path.read_text())
    config["clusters"].append({**config["clusters"][0], "name": "other"})
    path.write_text(json.dumps(config))

    result = cli("config", "check", "--store", "main", "-o", "json")

    assert result.status == 0
    assert any("v1/other/" in warning for warning in result.document["warnings"])


@on_s3
def test_denied_multipart_upload_fails_the_check_like_a_large_snapshot(machine: Machine) -> None:
    machine.admin.server.quirks.append(rejects_requests(is_multipart))
    environment = FakeEnvironment(keys=20)
    environment.database.put(b"/large", random.Random(0).randbytes(6 << 20))

    with serve_cluster(environment.cluster):
        saved = Machine(machine.admin, list(environment.cluster.endpoints)).save()

    assert machine.check() == saved == 77


@on_s3
def test_store_without_multipart_uploads_passes_with_a_warning_unless_it_has_a_schedule(machine: Machine) -> None:
    machine.admin.server.quirks.append(rejects_requests(is_multipart, 501, "NotImplemented"))

    assert "does not support multipart uploads" in machine.describe()
    assert not machine.admin.server.objects
    assert machine.check(schedule=SCHEDULE) == 78
    assert machine.save() == 0

    machine.admin.server.quirks.append(denies("PUT", path="/snapshots/"))

    assert machine.check() == machine.save() == 77


@on_stores_with("deny_writes")
@with_and_without_snapshots
def test_read_only_credentials_pass_only_without_a_schedule(machine: Machine, has_snapshots: bool) -> None:
    if has_snapshots:
        machine.save()
    assert machine.check(schedule=SCHEDULE) == 0
    machine.admin.deny_writes()

    assert "cannot be saved from here" in machine.describe()
    assert machine.check(schedule=SCHEDULE) == 77
    assert not machine.is_writable_for_a_kit()


@pytest.mark.parametrize("admin", [SimulatedAzureAdmin, SimulatedGcsAdmin], indirect=True)
@with_and_without_snapshots
@pytest.mark.parametrize(("denied", "status"), [("downloads", 77), ("deletions", 0)])
def test_check_agrees_with_a_snapshot_in_the_other_clouds(
    machine: Machine, has_snapshots: bool, denied: str, status: int
) -> None:
    if has_snapshots:
        machine.save()
    machine.admin.cloud.allows_downloads = denied != "downloads"
    if denied == "deletions":
        machine.admin.deny_deletions()

    assert machine.check() == status
    assert (machine.save() or machine.save()) == status


@on_s3
def test_repeated_checks_leave_one_object_of_the_read_test(machine: Machine) -> None:
    machine.admin.server.quirks.append(denies("DELETE"))
    store = machine.admin.open()
    store.check_read_back()
    keys = set(machine.admin.server.objects)

    store.check_read_back()

    assert set(machine.admin.server.objects) == keys
