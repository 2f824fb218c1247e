"""No command reports success for a backup that a store lists but does not provide."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import pytest
import yaml

from builders.command_line import CommandLine
from builders.operator import OperatorHarness
from etcd_dr.adapters.stores import directory as directory_adapter
from etcd_dr.cli import cluster_access
from etcd_dr.errors import StoreDenied
from fakes.etcd import snapshot_file
from fakes.etcd_database import EtcdDatabase
from fakes.object_store import FakeObjectStore
from scenarios.recorded_cluster import RecordedCluster

DAY = 86_400


@dataclass(frozen=True)
class Fault:
    inject: Callable[[FakeObjectStore, str], None]
    verify_status: int
    verdict: str


def deny(store: FakeObjectStore, key: str) -> None:
    store.fail_prefix(key, StoreDenied("access denied", next_step="Grant read access."))


def deny_download(store: FakeObjectStore, key: str) -> None:
    """Allow only requests for the metadata, as S3 does if the credentials cannot use the object's KMS key."""

    def check(operation: str, requested_key: str) -> None:
        if (operation, requested_key) == ("read", key):
            raise StoreDenied("access denied (kms:Decrypt)", next_step="Grant read access.")

    store.faults.on_chunk = check


ARCHIVED = pytest.param(Fault(FakeObjectStore.archive, 74, "no"), id="archived")
REHYDRATING = pytest.param(
    Fault(lambda store, key: store.archive(key, is_rehydrating=True), 74, "no"), id="rehydrating"
)
DENIED = pytest.param(Fault(deny, 77, "unknown"), id="denied")
DOWNLOAD_DENIED = pytest.param(Fault(deny_download, 77, "unknown"), id="download denied")
every_fault = pytest.mark.parametrize("fault", [ARCHIVED, REHYDRATING, DENIED, DOWNLOAD_DENIED])


class Backups:
    """The CLI, with fake stores in place of the configured directories. The main store has a snapshot and a log."""

    def __init__(self, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.recorded = RecordedCluster(directory)
        self.env = self.recorded.env
        self.main = self.env.store
        self.stores = {"main": self.main}
        self.data = self.env.layout.data(self.recorded.base.id)
        self.cli = CommandLine(directory, {"PATH": "", "XDG_STATE_HOME": str(directory)})
        # The CLI's module is imported before the patch, so that it cannot keep the replacement after the test.
        for module in (cluster_access, directory_adapter):
            monkeypatch.setattr(module, "DirectoryObjectStore", lambda section, **_: self.stores[section.path.name])
        self._configure()

    def add_copy(self) -> None:
        self.stores["copy"] = FakeObjectStore(now=self.env.clock.now)
        for key in self.main.keys:
            self.stores["copy"].add_object(key, self.main.body(key))
        self._configure(copies=[{"store": "copy"}])

    def take_snapshot(self):
        self.env.set_database(self.env.database)
        return self.env.take_snapshot().snapshot

    def json(self, *command: str) -> dict:
        return self.cli(*command, "-o", "json").document

    def readiness_codes(self) -> set[str]:
        return {reason["code"] for reason in self.json("readiness")["reasons"]}

    def dry_run(self) -> dict[str, str]:
        return {check["name"]: check["result"] for check in self.json("restore", "--dry-run")["checks"]}

    def _configure(self, **settings) -> None:
        directory = self.cli.directory
        stores = [
            {"name": name, "prefix": "backups", "directory": {"path": str(directory / name)}} for name in self.stores
        ]
        cluster = {"name": "prod", "store": "main", "etcd": {"endpoints": ["http://127.0.0.1:1"]}, **settings}
        config = {"stores": stores, "clusters": [cluster], "encryption": {"enabled": False}}
        (directory / "etcd-dr.yaml").write_text(yaml.safe_dump(config))


@pytest.fixture
def backups(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Backups:
    return Backups(tmp_path, monkeypatch)


@every_fault
@pytest.mark.parametrize("flags", [(), ("--all",), ("--level", "stored"), ("--level", "intact")])
def test_verification_fails_without_marking_the_snapshot_as_damaged(backups: Backups, fault: Fault, flags) -> None:
    fault.inject(backups.main, backups.data)

    result = backups.cli("snapshot", "verify", *flags)

    assert result.status == fault.verify_status, result.out + result.err
    assert "next:" in result.out
    assert backups.env.catalog.newest.is_verified


@every_fault
def test_no_recovery_is_promised(backups: Backups, fault: Fault) -> None:
    fault.inject(backups.main, backups.data)

    readiness = backups.json("readiness")

    assert readiness["recoverable"] == fault.verdict
    assert readiness["estimate"] is None
    assert backups.json("objectives")["rto"]["expected_seconds"] is None
    assert backups.dry_run()["store"] == "failed"


def test_newest_snapshot_is_the_one_to_rehydrate_if_everything_is_archived(backups: Backups) -> None:
    newest = backups.take_snapshot()
    for key in backups.main.keys:
        backups.main.archive(key)

    result = backups.cli("readiness", "-o", "json")

    assert result.status == 3
    assert f"rehydrate {backups.env.layout.manifest(newest.id)}" in result.error["next_step"]
    assert "including its data" in result.error["next_step"]


def test_rehydration_makes_the_snapshot_usable_again(backups: Backups) -> None:
    before = backups.readiness_codes()
    backups.main.archive(backups.data)
    assert f"rehydrate {backups.data}" in backups.cli("readiness").out
    assert backups.json("snapshot", "list")["snapshots"][0]["is_archived"]

    backups.main.rehydrate(backups.data)

    assert backups.readiness_codes() == before
    assert backups.cli("snapshot", "verify").status == 0


@every_fault
@pytest.mark.parametrize("store", ["main", "copy"])
def test_one_readable_store_is_enough_to_recover_but_not_to_verify(backups: Backups, fault: Fault, store: str) -> None:
    backups.add_copy()
    fault.inject(backups.stores[store], backups.data)

    readiness = backups.json("readiness")
    verified = backups.cli("snapshot", "verify", "-o", "json")

    assert readiness["recoverable"] == "yes-but"
    assert readiness["redundancy"]["present"] == 1
    assert "copy.unreadable" in backups.readiness_codes()
    assert backups.dry_run()[f"store {store}"] == "warning"
    assert verified.status == fault.verify_status
    assert verified.document["verified"][0]["error"] is not None


@every_fault
def test_copies_do_not_help_if_none_is_readable(backups: Backups, fault: Fault) -> None:
    backups.add_copy()
    for store in backups.stores.values():
        fault.inject(store, backups.data)

    assert backups.json("readiness")["recoverable"] == fault.verdict


@pytest.mark.parametrize("fault", [ARCHIVED, DENIED])
def test_older_snapshot_does_not_stand_in_silently_for_an_unreadable_manifest(backups: Backups, fault: Fault) -> None:
    fault.inject(backups.main, backups.env.layout.manifest(backups.take_snapshot().id))

    assert backups.cli("snapshot", "verify").status == fault.verify_status
    assert backups.cli("snapshot", "verify", backups.recorded.base.id).status == 0
    assert backups.dry_run()["newest snapshot"] == "warning"
    assert "cannot read the newer snapshot" in str(backups.json("snapshot", "show")["selection_warnings"])
    assert "snapshot.unreadable" in backups.readiness_codes()
    backups.take_snapshot()
    assert "snapshot.unreadable" not in backups.readiness_codes()


@pytest.mark.parametrize("fault", [ARCHIVED, DENIED])
def test_unreadable_change_log_does_not_reduce_the_stated_data_loss(backups: Backups, fault: Fault) -> None:
    assert backups.json("objectives")["rpo"]["covered_until"] is not None

    fault.inject(backups.main, backups.recorded.key(backups.recorded.segments[0]))

    assert backups.json("objectives")["rpo"]["covered_until"] is None
    assert "changes.behind" in backups.readiness_codes()
    assert backups.dry_run()["change log"] == "warning"
    backups.take_snapshot()
    assert backups.cli("snapshot", "verify").status == fault.verify_status


@pytest.mark.parametrize(
    ("identities", "status"), [((), 0), (("right",), 0), (("wrong",), 77), (("wrong", "right"), 0)]
)
def test_verification_fails_if_no_specified_key_decrypts_the_snapshot(tmp_path: Path, identities, status) -> None:
    cli = CommandLine(tmp_path, {"ETCD_DR_STORE": str(tmp_path / "store")})
    recipient = cli("config", "keygen", "--to", tmp_path / "right").out.strip()
    cli("config", "keygen", "--to", tmp_path / "wrong")
    (tmp_path / "etcd.db").write_bytes(snapshot_file(EtcdDatabase.with_keys(3).to_bytes()))
    assert cli("snapshot", "import", tmp_path / "etcd.db", "--recipient", recipient).status == 0

    assert cli("snapshot", "verify", *(f"--identity={tmp_path / name}" for name in identities)).status == status


def test_scheduled_verification_fails_if_it_cannot_read_a_snapshot(operator: OperatorHarness) -> None:
    deny(operator.store, operator.layout.data(operator.take_snapshot().snapshot.id))
    operator.clock.advance(DAY)

    operator.controller.reverify()

    assert operator.metric("etcd_dr_verification_total", result="unreadable") == 1
    assert not operator.metric("etcd_dr_verification_total", result="sound")
    assert operator.metric("etcd_dr_job_failing", task="verification") == 1


def test_archived_snapshots_do_not_displace_the_others_in_scheduled_verification(operator: OperatorHarness) -> None:
    operator.store.archive(operator.layout.data(operator.take_snapshot().snapshot.id))
    operator.take_snapshot()
    operator.clock.advance(DAY)

    operator.controller.reverify()

    assert operator.metric("etcd_dr_verification_total", result="sound") == 1
