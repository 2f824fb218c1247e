"""Every kind of stored object is copied and deleted as the table in docs/stored-format.md states.

To add a kind of object, add a row to that table, create an example in `fill_store`, and list its model in `MODELS`.
"""

from __future__ import annotations

import importlib
import inspect
import pkgutil
import re
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
from pydantic import BaseModel

from builders.recovery import make_empty_plan
from etcd_dr import domain
from etcd_dr.adapters.control_plane_files import LocalControlPlaneFileSource
from etcd_dr.config.cluster import ChangeLogSection, RetentionSection
from etcd_dr.domain import layout as layout_module
from etcd_dr.domain.defragmentation import MaintenanceRecord
from etcd_dr.domain.external_backups.ledger import LEDGER_NAME, ExternalBackupLedger
from etcd_dr.domain.layout import ClusterLayout, SnapshotId
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry, RecoveryLock
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.errors import ObjectLocked, StoreDenied
from etcd_dr.workflows.clusters import read_marker
from etcd_dr.workflows.control_plane_files import ControlPlaneFileRequest
from etcd_dr.workflows.copies.awaited import AwaitedSnapshots
from etcd_dr.workflows.copies.inventory import StoreInventory
from etcd_dr.workflows.copies.outcome import CopyDestination
from etcd_dr.workflows.copies.sync import sync_store
from etcd_dr.workflows.copies.unpin import unpin_everywhere
from etcd_dr.workflows.defragmentation_record import write_maintenance_record
from etcd_dr.workflows.journal.lock import acquire_lock, release_lock
from etcd_dr.workflows.journal.store import StoreJournal
from etcd_dr.workflows.markers import write_marker_extension
from etcd_dr.workflows.snapshots.removal import delete_snapshot, pin_snapshot
from etcd_dr.workflows.snapshots.sign import SigningCandidate, attest_snapshot
from etcd_dr.workflows.snapshots.store_move import write_store_move
from etcd_dr.workflows.snapshots.take import TakeSnapshotRequest, take_snapshot
from fakes.signers import SigningUser, make_signatures
from scenarios.operator_with_copies import OperatorWithCopies
from scenarios.undo_runs import save_undo_run
from tools.records_page import RECORDS

PAGE = Path(__file__).resolve().parents[2] / "docs" / "stored-format.md"
RECORDING = ChangeLogSection(enabled=True)
RUNNING_RECOVERY = "running"
MODELS = {
    "Attestation": "snapshots/<id>/vouched.json",
    "AwaitedSnapshot": "snapshots/<id>/awaited-<earlier id>.json",
    "ClusterMarker": "cluster.json",
    "ExternalBackupLedger": "watched.json",
    "IndexHead": "index",
    "JournalEntry": "recoveries/<recovery id>/journal/<number>.json",
    "MaintenanceRecord": "upkeep.json",
    "Manifest": "snapshots/<id>/manifest.json",
    "NewestSnapshots": "newest.json",
    "Pin": "snapshots/<id>/pin.json",
    "PinRelease": "snapshots/<id>/pin-<hash>.json",
    "Plan": "recoveries/<recovery id>/plan.json",
    "RecoveryLock": "recoveries/lock.json",
    "RecoveryReport": "recoveries/<recovery id>/report.<format>",
    "RemovedSnapshot": "removed/<id>.json",
    "SegmentRecord": "changes/<id>/<segment>",
    "SlotClaim": "claims/<slot>/<number>.json",
    "SlotDecision": "claims/<slot>/decision.json",
    "StoreMove": "moved.json",
    "UndoOutcome": "undo/<id>/finished.json",
    "UndoRecord": "undo/<id>/record.json",
    "Verification": "snapshots/<id>/proofs/<result>",
}


@dataclass(frozen=True)
class DocumentedKind:
    """One object name in the table, with the text of its `Copied` and `Deleted` columns."""

    name: str
    copied: str
    deleted: str

    def select(self, contents: dict[str, bytes]) -> dict[str, bytes]:
        pattern = re.sub("<.*?>", "[^/]+", re.escape(self.name).replace("<number>", "[0-9]+"))
        return {path: body for path, body in contents.items() if re.fullmatch(pattern, path)}


def read_documented_kinds() -> list[DocumentedKind]:
    table = PAGE.read_text().partition("| Object | Copied | Deleted |\n")[2].partition("\n\n")[0]
    kinds = []
    for row in table.splitlines()[1:]:
        names, copied, deleted = row.strip("| ").split(" | ")
        kinds += [DocumentedKind(name, copied, deleted) for name in re.findall("`(.*?)`", names)]
    return kinds


KINDS = read_documented_kinds()


def contents(operator: OperatorWithCopies, store: str) -> dict[str, bytes]:
    objects = operator.stores[store]
    return {key.removeprefix(operator.layout.root): objects.body(key) for key in objects.keys}


def add_snapshot_records(operator: OperatorWithCopies) -> None:
    env = operator.fakes
    archive = operator.archive("main")
    deleted = env.take_snapshot().snapshot
    env.clock.advance(60)
    (env.directory / "ca.key").write_text("private key")
    tools = replace(
        env.ports,
        control_plane_files=ControlPlaneFileRequest([LocalControlPlaneFileSource([str(env.directory / "ca.key")])]),
    )
    snapshot = take_snapshot(TakeSnapshotRequest(reason="on-demand", taken_by="alice"), dependencies=tools).snapshot
    delete_snapshot(archive, deleted, env.catalog, force=False)
    attest_snapshot(SigningCandidate(snapshot), by="alice", archive=archive)

    pin = Pin(at=env.clock.now(), by="alice")
    pin_snapshot(archive, snapshot.id, pin)
    env.store.fail("put", ObjectLocked("the object is immutable"))
    pin_snapshot(archive, snapshot.id, pin, supersedes_locked=True)

    awaited = AwaitedSnapshots(StoreInventory.read(archive))
    awaited.add(str(deleted.id), referrer=snapshot.id)
    env.store.fail("delete", StoreDenied("access denied"))
    awaited.settle(str(deleted.id))

    arbiter = operator.scope.arbiter
    arbiter.decide(
        arbiter.acquire(snapshot.taken_at, operator.term, lifetime=operator.scope.claim_life), snapshot.manifest
    )


def add_recovery_records(operator: OperatorWithCopies) -> None:
    """Add a finished recovery whose lock could not be deleted, and the lock of a running recovery."""
    archive = operator.archive("main")
    now = operator.clock.now()
    plan = make_empty_plan()
    journal = StoreJournal(archive)
    acquire_lock(archive, RecoveryLock(recovery_id=plan.recovery_id, by="alice", place="/state", since=now))
    journal.create(plan)
    for number, kind in enumerate([EntryKind.BEGUN, EntryKind.FINISHED], start=1):
        journal.append(JournalEntry(recovery_id=plan.recovery_id, number=number, at=now, kind=kind))
    for name in ("report.md", "report.json"):
        journal.put_report(plan.recovery_id, name, b"{}")
    operator.stores["main"].fail("delete", StoreDenied("access denied"))
    release_lock(archive, plan.recovery_id)
    acquire_lock(archive, RecoveryLock(recovery_id=RUNNING_RECOVERY, by="bob", place="/state", since=now))


def fill_store(operator: OperatorWithCopies) -> None:
    archive = operator.archive("main")
    add_snapshot_records(operator)
    add_recovery_records(operator)
    operator.record_segment()
    save_undo_run(operator.fakes, archive)
    marker = read_marker(archive)
    write_marker_extension(archive, marker.replace(etcd_cluster_ids=(*marker.etcd_cluster_ids, "1234")))
    write_maintenance_record(archive, MaintenanceRecord())
    write_store_move(archive, operator.catalog("main"), to="/new")
    archive.write(archive.layout.root + LEDGER_NAME, ExternalBackupLedger(store="old", looking_since=marker.created_at))
    archive.store.put(archive.layout.index, b"a real index requires 24 snapshots", if_absent=True)


@pytest.fixture
def operator(tmp_path: Path) -> OperatorWithCopies:
    """An operator whose main store holds every kind of object, and whose copies are empty."""
    operator = OperatorWithCopies(tmp_path)
    signer = SigningUser(tmp_path, "operator")
    for store in operator.stores.values():
        store.signatures = make_signatures(tmp_path, signing=signer, trusting=[signer])
    operator.restart(change_log=RECORDING)
    fill_store(operator)
    return operator


def test_every_record_model_has_a_rule() -> None:
    """Only a model that is stored as an object of its own has a format version."""
    classes = set(RECORDS.values())
    for module in pkgutil.walk_packages(domain.__path__, f"{domain.__name__}."):
        classes.update(value for _, value in inspect.getmembers(importlib.import_module(module.name), inspect.isclass))
    versions = {
        cls.__name__: cls.model_fields.get("version")
        for cls in classes
        if issubclass(cls, BaseModel) and getattr(cls, "is_trusted", True)
    }

    assert {name for name, field in versions.items() if field and isinstance(field.default, int)} == set(MODELS)
    assert set(MODELS.values()) <= {kind.name for kind in KINDS}


def test_every_name_in_the_layout_has_an_example(operator: OperatorWithCopies) -> None:
    now = operator.clock.now()
    any_id = SnapshotId.create(now, "0" * 12)
    arguments = {"snapshot_id": any_id, "undo_id": str(any_id), "slot": now}
    names = [
        f"/{value}"
        for name, value in vars(layout_module).items()
        if name.endswith(("_NAME", "_PREFIX", "_FOLDER")) and not name.endswith("CLUSTER_NAME")
    ]
    for name, member in vars(ClusterLayout).items():
        if isinstance(member, property):
            names.append(getattr(operator.layout, name))
        elif inspect.isfunction(member) and not name.startswith("_") and name != "signing_path":
            method = getattr(operator.layout, name)
            names.append(method(*(arguments[parameter] for parameter in inspect.signature(method).parameters)))

    def without_ids(text: str) -> str:
        return re.sub(r"\d{8}T\d{6}Z(-[0-9a-f]{12})?", "ID", text)

    examples = without_ids("\n".join(operator.stores["main"].keys))
    assert [name for name in names if without_ids(name) not in examples] == []


def test_every_example_has_one_rule_and_every_rule_has_an_example(operator: OperatorWithCopies) -> None:
    examples = contents(operator, "main")

    assert [kind.name for kind in KINDS if not kind.select(examples)] == []
    assert sorted(path for kind in KINDS for path in kind.select(examples)) == sorted(examples)


@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.name)
def test_exception_states_its_reason(kind: DocumentedKind) -> None:
    assert re.match(r"Yes\b|No, because \w", kind.copied)
    assert re.match(r"(By|With|After) \S|Never, because \w", kind.deleted)


def copy_with_command(operator: OperatorWithCopies) -> None:
    assert sync_store([operator.archive("main")], CopyDestination(operator.archive("offsite"))).first_error is None


def copy_with_operator(operator: OperatorWithCopies) -> None:
    operator.read_stores()
    operator.copy()


@pytest.mark.parametrize("copy", [copy_with_command, copy_with_operator])
def test_copy_receives_exactly_the_documented_kinds(
    operator: OperatorWithCopies, copy: Callable[[OperatorWithCopies], None]
) -> None:
    examples = contents(operator, "main")
    expected = {}
    for kind in KINDS:
        if kind.copied.startswith("Yes"):
            expected |= kind.select(examples)

    copy(operator)

    assert contents(operator, "offsite") == expected


@pytest.mark.parametrize("store", ["main", "offsite"])
def test_operator_deletes_exactly_the_documented_kinds_and_does_not_copy_them_back(
    operator: OperatorWithCopies, store: str
) -> None:
    copy_with_operator(operator)
    examples = contents(operator, store)
    release_lock(operator.archive("main"), RUNNING_RECOVERY)
    unpin_everywhere([operator.archive(name) for name in operator.stores], operator.catalog("main").newest.id)
    operator.fakes.database.put(b"/registry/configmaps/shop/a", b"the recorded change")
    operator.fakes.set_database(operator.fakes.database)
    short_policy = {"retention": RetentionSection(keep_last=1)} if store == "main" else {"copies_keep_last": 1}
    operator.restart(change_log=RECORDING, **short_policy)

    for _ in range(5):  # The first two intervals could be jumps of the clock.
        operator.clock.advance(401 * 86400)
        operator.back_up()
        operator.controller.sweep()
        for copier in operator.controller.copiers:
            copier.maintain()
    operator.restart(change_log=RECORDING, **short_policy)
    copy_with_operator(operator)

    kept = ("Never", "By `etcd-dr snapshot copy`")
    expected = {path for kind in KINDS if kind.deleted.startswith(kept) for path in kind.select(examples)}
    assert examples.keys() & contents(operator, store).keys() == expected
