"""With trusted signers, no type of record changes a decision unless a trusted key has signed it for its path.

Each case writes a genuine record that changes a decision, and then replaces that record with a forgery.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path

import pytest

import etcd_dr
from builders.command_line import CommandLine
from builders.planning import PlanningHarness
from builders.recovery import make_empty_plan
from etcd_dr.domain.changes.selection import select_snapshot
from etcd_dr.domain.external_backups.ledger import LEDGER_NAME, ExternalBackupLedger
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry
from etcd_dr.domain.recovery.plan import SourceChoice
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.signatures import SignedRecord
from etcd_dr.domain.snapshots.catalog import NewestSnapshots
from etcd_dr.domain.snapshots.manifest import EarlierSnapshot
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.domain.snapshots.recovery_facts import RecoveryEnd
from etcd_dr.domain.snapshots.selection import Latest
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationResult
from etcd_dr.errors import EtcdDrError, ObjectLocked, RecoveryNotVouched
from etcd_dr.workflows.changes.read import read_change_log, read_segment_header
from etcd_dr.workflows.clusters import read_marker
from etcd_dr.workflows.copies.awaited import AwaitedSnapshots
from etcd_dr.workflows.copies.inventory import StoreInventory
from etcd_dr.workflows.external_backups.store import read_ledger
from etcd_dr.workflows.journal.lock import has_finished_journal
from etcd_dr.workflows.journal.store import StoreJournal
from etcd_dr.workflows.keys.undo_read import read_undo_catalog
from etcd_dr.workflows.markers import read_combined_marker, write_marker_extension
from etcd_dr.workflows.snapshots.commit import write_verification
from etcd_dr.workflows.snapshots.folders import list_folders
from etcd_dr.workflows.snapshots.index import find_index_entries, update_index
from etcd_dr.workflows.snapshots.pin_records import remove_pin
from etcd_dr.workflows.snapshots.removal import build_minimal_removal_record, pin_snapshot
from etcd_dr.workflows.snapshots.sign import attest_snapshot, check_for_signing
from etcd_dr.workflows.snapshots.slots import SlotArbiter
from etcd_dr.workflows.snapshots.store_move import write_store_move
from fakes.etcd_database import EtcdDatabase
from fakes.signers import SigningUser, make_signatures
from scenarios.operator_with_copies import OperatorWithCopies
from scenarios.test_record_kinds import MODELS, RECORDING, DocumentedKind
from scenarios.undo_runs import save_undo_run

RECOVERY_ID = "20260820T030500Z-000000000001"
NEVER_SIGNED = {
    "MaintenanceRecord": "it can only delay a snapshot or a recovery",
    "RecoveryLock": "it can only make a recovery wait",
    "RecoveryReport": "etcd-dr never reads it",
    "SlotClaim": "it can only make a replica wait",
}
UNVERIFIED_READERS = {
    "workflows/snapshots/recoveries.py": "finds the ended recoveries, which the user can then sign",
    "workflows/archive.py": "is the reader",
    "workflows/clusters.py": "validates the marker",
    "workflows/copies/folder.py": "copies the bytes, which keep their signature",
    "workflows/copies/undo.py": "copies the bytes, which keep their signature",
    "workflows/defragmentation_record.py": "the record is never signed",
    "workflows/journal/store.py": "StoreJournal rejects the records, and UnverifiedJournal shows or compares them",
    "workflows/keys/undo_read.py": "UndoRun has the signature, which `UndoCatalog.select` checks",
    "workflows/recovery/steps/source_data.py": "compares the manifest with the plan and the trusted catalog",
    "workflows/snapshots/catalog.py": "dates the last signed snapshot, only if no signer is trusted",
    "workflows/snapshots/claim.py": "an untrusted marker can reject a snapshot",
    "workflows/snapshots/commit.py": "compares a manifest with a trusted one",
    "workflows/snapshots/folders.py": "Snapshot has the signature, by which the catalog separates the snapshots",
    "workflows/snapshots/removal.py": "keeps or lists removal records, and reports an invalid manifest",
    "workflows/snapshots/sign.py": "compares the manifest with the one that the user has reviewed",
    "workflows/snapshots/slots.py": "a claim is never signed",
    "workflows/snapshots/undo_retention.py": "keeps the runs of a job together",
}


class LostCluster(OperatorWithCopies):
    """etcd has gone back to an old copy of its disks. `good` is the snapshot before that, and `bad` the one after."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.owner = SigningUser(directory, "owner")
        self.store = self.stores["main"]
        self.store.signatures = self.owner.signatures(trusting=[self.owner])
        self.restart(change_log=RECORDING)
        old_copy = self.fakes.database.copy()
        self.fakes.database.put(b"/lost", b"write")
        self.fakes.set_database(self.fakes.database)
        self.good = self.fakes.take_snapshot().snapshot
        self.fakes.set_database(old_copy)
        self.bad = self.fakes.take_snapshot().snapshot

    @property
    def main(self):
        """The store as a new process sees it."""
        return self.archive("main")

    @property
    def stored(self):
        return self.catalog("main")

    def pin(self, snapshot):
        pin_snapshot(self.main, snapshot.id, Pin(at=self.clock.now(), by="alice", accepts_history=True))

    def release_pin(self):
        self.store.fail("delete", ObjectLocked("the object is immutable"))
        remove_pin(self.main, self.bad.id, supersedes_locked=True)

    def verify_good(self, result, level=VerificationLevel.INTACT):
        self.clock.advance(60)
        passed = self.good.newest_verifications[VerificationLevel.INTACT]
        write_verification(self.main, self.good.id, passed.replace(at=self.clock.now(), result=result, level=level))

    def save_unsigned(self):
        signatures, self.store.signatures = self.store.signatures, make_signatures(self.fakes.directory)
        self.fakes.take_snapshot(accept_new_cluster_id=True)
        self.store.signatures = signatures

    def attest(self):
        candidate = check_for_signing(self.stored.unsigned[0], dependencies=self.fakes.ports)
        attest_snapshot(candidate, by="alice", archive=self.main)

    def refer_to_missing_snapshot(self):
        missing = EarlierSnapshot(id="20260820T090000Z-000000000001", digest="0" * 64, signed_by=self.owner.key)
        self.main.write(self.layout.newest, NewestSnapshots(cluster="prod", snapshots=(missing,)))

    def record_removal(self):
        removal = build_minimal_removal_record(self.main, self.bad.id, by="alice", reason="retention")
        self.main.write(self.layout.removal_record(self.bad.id), removal)

    def register_id(self):
        marker = read_marker(self.main)
        write_marker_extension(self.main, marker.replace(etcd_cluster_ids=(*marker.etcd_cluster_ids, "1234")))

    def decide_slot(self):
        arbiter = self.scope.arbiter
        arbiter.decide(arbiter.acquire(self.bad.taken_at, self.term, lifetime=self.scope.claim_life), self.bad.manifest)

    def plan_restore(self):
        source = SourceChoice(kind="snapshot", name=str(self.good.id), revision=1)
        StoreJournal(self.main).create(make_empty_plan(RECOVERY_ID).replace(source=source))

    def write_entry(self, number, kind):
        entry = JournalEntry(recovery_id=RECOVERY_ID, number=number, at=self.clock.now(), kind=kind)
        StoreJournal(self.main).append(entry)

    def start_restore(self):
        self.plan_restore()
        self.write_entry(1, EntryKind.BEGUN)

    def recovery_ends(self):
        return [recovery.end for recovery in self.stored.tree.recoveries]

    def is_index_used(self):
        return any(find_index_entries(self.main, list_folders(self.main)[0], now=self.clock.now()))

    def usable_segments(self):
        segments = (segment for span in read_change_log(self.main).spans for segment in span.segments)
        return [read_segment_header(self.main, segment) for segment in segments]

    def undoable_jobs(self):
        catalog = read_undo_catalog(self.main)
        return [catalog.select(job.id) for job in catalog.jobs]

    def contents(self):
        return {key.removeprefix(self.layout.root): self.store.body(key) for key in self.store.keys}


@dataclass(frozen=True)
class Case:
    """After `prepare`, the record that `write` stores changes the result of `decide`."""

    write: Callable[[LostCluster], object]
    decide: Callable[[LostCluster], object]
    prepare: Callable[[LostCluster], object] = lambda _: None
    other_paths: tuple[str, ...] = ()
    """The paths of further records that `write` stores, and that must be forged too."""


def restore_point(cluster):
    return cluster.stored.newest_verified.id


def unless_rejected(read):
    try:
        return read() or None
    except EtcdDrError:
        return None


CASES = {
    "Attestation": Case(LostCluster.attest, restore_point, LostCluster.save_unsigned),
    "AwaitedSnapshot": Case(
        lambda c: AwaitedSnapshots(StoreInventory.read(c.main)).add(str(c.good.id), referrer=c.bad.id),
        lambda c: AwaitedSnapshots(StoreInventory.read(c.main)).ids,
    ),
    "ClusterMarker": Case(
        LostCluster.register_id,
        lambda c: read_combined_marker(c.main).trusted_ids,
        other_paths=("cluster-<cluster id>.json",),
    ),
    "ExternalBackupLedger": Case(
        lambda c: c.main.write(
            c.layout.root + LEDGER_NAME, ExternalBackupLedger(store="x", looking_since=c.clock.now())
        ),
        lambda c: read_ledger(c.main),
    ),
    "IndexHead": Case(
        lambda c: update_index(c.main),
        LostCluster.is_index_used,
        lambda c: [c.fakes.take_snapshot() for _ in range(24)],
    ),
    "JournalEntry": Case(
        lambda c: c.write_entry(2, EntryKind.ABORTED),
        lambda c: (c.recovery_ends(), has_finished_journal(RECOVERY_ID, c.main)),
        LostCluster.start_restore,
    ),
    "Manifest": Case(
        lambda c: c.fakes.take_snapshot(accept_new_cluster_id=True), restore_point, other_paths=("newest.json",)
    ),
    "NewestSnapshots": Case(LostCluster.refer_to_missing_snapshot, lambda c: c.stored.vanished),
    "Pin": Case(lambda c: c.pin(c.bad), restore_point),
    "PinRelease": Case(LostCluster.release_pin, restore_point, lambda c: c.pin(c.bad)),
    "Plan": Case(
        LostCluster.plan_restore,
        lambda c: (c.recovery_ends(), unless_rejected(lambda: StoreJournal(c.main).plan(RECOVERY_ID))),
        lambda c: c.write_entry(1, EntryKind.ABORTED),
    ),
    "RemovedSnapshot": Case(
        LostCluster.record_removal, lambda c: c.stored.vanished, lambda c: c.store.lose(c.layout.manifest(c.bad.id))
    ),
    "SegmentRecord": Case(LostCluster.record_segment, lambda c: unless_rejected(c.usable_segments)),
    "SlotDecision": Case(
        LostCluster.decide_slot, lambda c: SlotArbiter(c.main, now=c.clock.monotonic)._read_decision(c.bad.taken_at)
    ),
    "StoreMove": Case(
        lambda c: write_store_move(c.main, c.stored, to="s3://elsewhere"),
        lambda c: unless_rejected(lambda: select_snapshot(c.stored, Latest(verified=True)).restore_point.snapshot.id),
    ),
    "UndoOutcome": Case(lambda c: save_undo_run(c.fakes, c.main), lambda c: unless_rejected(c.undoable_jobs)),
    "UndoRecord": Case(lambda c: save_undo_run(c.fakes, c.main), lambda c: unless_rejected(c.undoable_jobs)),
    "Verification": Case(
        lambda c: c.verify_good(VerificationResult.PASSED),
        restore_point,
        lambda c: c.verify_good(VerificationResult.FAILED),
    ),
}


@pytest.fixture
def cluster(tmp_path):
    return LostCluster(tmp_path)


def forge(cluster, path, forgery):
    """Replace a record's signature. A segment and the index have their record in the first line."""
    key = cluster.layout.root + path
    line, newline, rest = cluster.store.body(key).partition(b"\n")
    body = SignedRecord.of(line).body
    signing_path = cluster.layout.signing_path(key)
    forgeries = {
        "unsigned": lambda: body,
        "another key": lambda: (
            SigningUser(cluster.fakes.directory, "mallory").signatures().sign(body, record_path=signing_path)
        ),
        "edited": lambda: line.replace(b"{", b'{"edited":1,', 1),
        "replayed from another path": lambda: cluster.store.signatures.sign(body, record_path=f"{signing_path}0"),
        "replayed from another cluster": lambda: cluster.store.signatures.sign(
            body, record_path=signing_path.replace("prod/", "staging/")
        ),
    }
    cluster.store.add_object(key, forgeries[forgery]() + newline + rest)


def test_every_record_type_has_a_case():
    assert sorted([*CASES, *NEVER_SIGNED]) == sorted(MODELS)


@pytest.mark.parametrize("name", CASES)
def test_forged_record_changes_no_decision(cluster, name):
    """Security model: only records with a trusted signature count, and a signature is bound to its cluster and path."""
    case = CASES[name]
    case.prepare(cluster)
    before, decision = cluster.contents(), case.decide(cluster)
    case.write(cluster)
    written = {path: body for path, body in cluster.contents().items() if before.get(path) != body}
    genuine = {}
    for pattern in (MODELS[name], *case.other_paths):
        genuine |= DocumentedKind(pattern, "", "").select(written)
    assert case.decide(cluster) != decision, "the genuine record must matter"

    for forgery in ("unsigned", "another key", "edited", "replayed from another path", "replayed from another cluster"):
        for path, body in genuine.items():
            cluster.store.add_object(cluster.layout.root + path, body)
            forge(cluster, path, forgery)

        assert case.decide(cluster) == decision, forgery


def test_only_the_listed_modules_read_a_record_without_its_signature():
    source = Path(etcd_dr.__file__).parent
    texts = {str(path.relative_to(source)): path.read_text() for path in source.rglob("*.py")}

    assert {name for name, text in texts.items() if ".unverified" in text} == set(UNVERIFIED_READERS)
    assert {name for name, text in texts.items() if re.search(r"(?<!def )\bparse_record\(", text)} == {
        "workflows/archive.py"
    }


# The parts of an untrusted record that do count


def forge_new_objects(cluster, write):
    before = cluster.contents()
    write()
    for path in cluster.contents().keys() - before.keys():
        forge(cluster, path, "unsigned")


def test_unsigned_pin_keeps_its_snapshot_but_not_its_history(cluster):
    forge_new_objects(cluster, lambda: cluster.pin(cluster.bad))
    newest = cluster.fakes.take_snapshot().snapshot

    cluster.fakes.apply_retention(RetentionPolicy(keep_last=1))

    assert cluster.snapshot_ids("main") == [cluster.good.id, cluster.bad.id, newest.id]
    assert cluster.stored.timeline.loss is not None


def test_signing_a_snapshot_also_covers_its_pin(cluster):
    """Otherwise, configuring signers would undo the acceptance of a history."""
    signatures, cluster.store.signatures = cluster.store.signatures, make_signatures(cluster.fakes.directory)
    accepted = cluster.fakes.take_snapshot().snapshot
    cluster.pin(accepted)
    cluster.store.signatures = signatures

    cluster.attest()

    assert restore_point(cluster) == accepted.id


@pytest.mark.parametrize("has_signed_pin", [False, True])
def test_pinning_without_the_signing_key_changes_no_acceptance_and_says_so(cluster, tmp_path, has_signed_pin):
    if has_signed_pin:
        cluster.pin(cluster.bad)
    cli = CommandLine(tmp_path, {"ETCD_DR_TRUST__SIGNERS": cluster.owner.public_key_line})
    for path, body in cluster.contents().items():
        file = tmp_path / "exported/v1/prod" / path
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(body)

    pinned = cli("snapshot", "pin", str(cluster.bad.id), "--store", tmp_path / "exported")
    latest = cli("snapshot", "show", "latest-verified", "--store", tmp_path / "exported", "-o", "json")

    assert pinned.status == 0
    assert ("keeps its signed pin" if has_signed_pin else "does not accept") in " ".join(pinned.err.split())
    assert latest.document["id"] == str((cluster.bad if has_signed_pin else cluster.good).id)


def test_unsigned_pin_does_not_replace_a_signed_pin_in_another_store(cluster):
    for store in cluster.stores.values():
        store.signatures = cluster.store.signatures
    cluster.pin(cluster.bad)
    cluster.read_stores()
    cluster.copy()
    cluster.clock.advance(60)
    cluster.pin(cluster.bad)
    forge(cluster, cluster.layout.pin(cluster.bad.id).removeprefix(cluster.layout.root), "unsigned")

    cluster.read_stores()
    cluster.copy()

    assert cluster.catalog("offsite").newest_verified.id == cluster.bad.id


def test_unsigned_failure_marks_a_snapshot_as_damaged_but_hides_no_loss(cluster):
    forge_new_objects(cluster, lambda: cluster.verify_good(VerificationResult.FAILED, VerificationLevel.CONSISTENT))

    assert cluster.stored.snapshots[0].is_damaged
    assert cluster.stored.timeline.loss is not None


@pytest.mark.parametrize("seconds_ahead", [0, 365 * 86400], ids=["dated now", "dated in the future"])
def test_new_verification_clears_an_unsigned_failure(cluster, seconds_ahead):
    cluster.clock.advance(60)
    passed = cluster.good.newest_verifications[VerificationLevel.INTACT]
    failed = passed.replace(at=cluster.clock.now() + timedelta(seconds=seconds_ahead), result=VerificationResult.FAILED)
    forge_new_objects(cluster, lambda: write_verification(cluster.main, cluster.good.id, failed))
    cluster.clock.advance(60)
    assert cluster.stored.snapshots[0].is_damaged

    cluster.fakes.verify(cluster.stored.snapshots[0])

    assert not cluster.stored.snapshots[0].is_damaged


def test_unsigned_entry_does_not_hide_an_abort(cluster):
    cluster.start_restore()
    cluster.write_entry(2, EntryKind.ABORTED)

    forge_new_objects(cluster, lambda: cluster.write_entry(3, EntryKind.FINISHED))

    assert cluster.recovery_ends() == [RecoveryEnd.ABORTED]
    with pytest.raises(RecoveryNotVouched):
        StoreJournal(cluster.main).entries(RECOVERY_ID)


def test_unsigned_recovery_only_keeps_its_snapshot(cluster):
    forge_new_objects(cluster, lambda: (cluster.plan_restore(), cluster.write_entry(1, EntryKind.ABORTED)))

    [recovery] = cluster.stored.recoveries

    assert (recovery.snapshot_id, recovery.end) == (str(cluster.good.id), RecoveryEnd.UNFINISHED)
    assert cluster.recovery_ends() == []


def test_signing_an_untrusted_marker_drops_the_ids_of_no_trusted_snapshot(cluster):
    marker = read_marker(cluster.main)
    cluster.main.write(cluster.layout.marker, marker.replace(etcd_cluster_ids=("1234", *marker.etcd_cluster_ids)))
    forge(cluster, "cluster.json", "unsigned")

    cluster.fakes.take_snapshot()

    assert read_marker(cluster.main) == marker


@pytest.mark.parametrize("is_replayed", [False, True], ids=["forged", "an older signed version"])
def test_marker_does_not_exclude_signed_snapshots_from_a_restore(tmp_path, is_replayed):
    planning = PlanningHarness()
    owner = SigningUser(tmp_path, "owner")
    planning.store.signatures = owner.signatures(trusting=[owner])
    planning._directory = tmp_path
    planning.cluster.hash_of = planning._true_hash
    planning.set_database(EtcdDatabase.with_keys(20))
    planning.take_snapshot()
    older_marker = planning.store.body(planning.layout.marker)
    planning.cluster.cluster_id = 0x1234
    newest = planning.take_snapshot(accept_new_cluster_id=True).snapshot
    planning.store.add_object(
        planning.layout.marker, older_marker if is_replayed else SignedRecord.of(older_marker).body
    )
    planning.wipe("cp1", "cp2", "cp3")

    assert planning.plan(PlanOptions(RecoveryMethod.RESTORE)).source.name == str(newest.id)


# The limits of signatures


def test_removed_pin_accepts_its_history_again_if_it_is_put_back(cluster):
    key = cluster.layout.pin(cluster.bad.id)
    cluster.pin(cluster.bad)
    signed_pin = cluster.store.body(key)
    remove_pin(cluster.main, cluster.bad.id, supersedes_locked=False)
    assert restore_point(cluster) == cluster.good.id

    cluster.store.add_object(key, signed_pin)

    assert restore_point(cluster) == cluster.bad.id


@pytest.mark.parametrize("checks_signatures", [True, False])
def test_signer_without_trusted_signers_signs_a_forged_acceptance(cluster, checks_signatures):
    reader = cluster.store.signatures
    cluster.save_unsigned()

    cluster.store.signatures = reader if checks_signatures else cluster.owner.signatures()
    newest = cluster.fakes.take_snapshot().snapshot
    cluster.store.signatures = reader

    assert restore_point(cluster) == (cluster.good.id if checks_signatures else newest.id)
