"""Forged and deleted records in a store whose readers trust only its owner (see docs/concepts/security-model.md)."""

from __future__ import annotations

import base64
import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, cast

import pytest

from etcd_dr.domain.layout import ClusterLayout, SnapshotId
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.signatures import SIGNATURE_NOT_CHECKED, SignatureStatus
from etcd_dr.domain.snapshots.catalog import Attestation, NewestSnapshots
from etcd_dr.domain.snapshots.manifest import MAX_MANIFEST_BYTES, EarlierSnapshot
from etcd_dr.domain.snapshots.pin import KeyCountDrop, Pin, UntrustedPin
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationName, VerificationResult
from etcd_dr.ports.object_store import ObjectStore, StoreEntry
from etcd_dr.ports.signatures import NoSignatures
from etcd_dr.workflows.archive import Archive, LoadedRecord
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.removal import (
    acknowledge_vanished,
    build_minimal_removal_record,
    delete_snapshot,
    list_removal_records,
    read_removal_records,
)
from etcd_dr.workflows.snapshots.sweep import sweep_uploads
from fakes.catalog import snapshot, utc_time
from fakes.clock import FakeClock
from fakes.context import fake_context
from fakes.object_store import FakeObjectStore
from fakes.signers import SigningUser
from scenarios.signed_store import FORGED_KEYS, LAYOUT, MIDDLE_KEYS, NEWEST_KEYS, SignedStore
from tools import records_page

NOON = utc_time("2026-08-20 12:00")
DAY = timedelta(days=1)
LATER_ID = "20260820T070000Z-000000000001"


@pytest.fixture(scope="module")
def template(tmp_path_factory: pytest.TempPathFactory) -> SignedStore:
    return SignedStore(tmp_path_factory.mktemp("template"))


@pytest.fixture
def store(template: SignedStore, tmp_path: Path) -> SignedStore:
    return template.copy_to(tmp_path)


def assert_catalog_problems(
    store: SignedStore, *, unsigned: int = 0, unreadable: int = 0, vanished_id: str | None = None
) -> None:
    """Assert that the catalog reports exactly these problems."""
    catalog = store.catalog()
    assert len(catalog.unsigned) == unsigned
    assert len(catalog.unreadable) == unreadable
    assert [entry.snapshot_id for entry in catalog.vanished] == ([vanished_id] if vanished_id else [])


def copy_from_staging(store: SignedStore) -> str:
    """Copy a snapshot that the owner signed for another cluster, and return its ID."""
    snapshot_id = store.save(FORGED_KEYS, signer=store.owner, cluster="staging")
    shutil.copytree(store.directory / "store/v1/staging/snapshots" / snapshot_id, store.folder(snapshot_id))
    return snapshot_id


def write_attestation(store: SignedStore, snapshot_id: str, *, signer: SigningUser) -> None:
    objects = {"manifest.json": f"sha256:{store.manifest(snapshot_id).digest}"}
    key = LAYOUT.attestation(SnapshotId.parse(snapshot_id))
    store.archive(signing=signer).write(key, Attestation(at=NOON, by="owner", objects=objects))


def forge_reference(store: SignedStore) -> EarlierSnapshot:
    """Forge a snapshot, and return a reference that claims that the owner signed it."""
    forged_id = store.forge()
    return EarlierSnapshot(id=forged_id, digest=store.manifest(forged_id).digest, signed_by=store.owner.key)


def forge_newest_record(store: SignedStore) -> None:
    record = NewestSnapshots(cluster="prod", snapshots=(forge_reference(store),))
    store.path("newest.json").write_bytes(canonical_json(record))


def forge_chain(store: SignedStore) -> str:
    """Forge two snapshots, and return the ID of the second, which refers to the first."""
    first = forge_reference(store)
    second_id = store.save(FORGED_KEYS + 1, signer=None, at="2026-08-20T07:00:00Z")
    store.edit_manifest(second_id, previous=[first.model_dump(mode="json")])
    return second_id


def write_removal_record(store: SignedStore, snapshot_id: str, *, signer: SigningUser) -> Path:
    archive = store.archive(signing=signer)
    parsed_id = SnapshotId.parse(snapshot_id)
    record = build_minimal_removal_record(archive, parsed_id, by="owner", reason="retention")
    archive.write(LAYOUT.removal_record(parsed_id), record)
    return store.path(f"removed/{snapshot_id}.json")


def write_verification(
    store: SignedStore, snapshot_id: str, result: VerificationResult, *, minutes_later: int, signer: SigningUser | None
) -> None:
    at = datetime.now(UTC) + timedelta(minutes=minutes_later)  # The import recorded its results with the real clock.
    verification = snapshot(at).newest_verifications[VerificationLevel.INTACT].replace(result=result)
    key = f"{LAYOUT.verifications(SnapshotId.parse(snapshot_id))}{VerificationName(verification.level, at, '0' * 12)}"
    store.archive(signing=signer).write(key, verification)


def test_ignores_an_unsigned_snapshot(store: SignedStore) -> None:
    store.forge()

    assert_catalog_problems(store, unsigned=1)
    assert store.fetch_key_count() == NEWEST_KEYS


def test_ignores_a_snapshot_from_an_untrusted_signer(store: SignedStore) -> None:
    store.forge(signer=store.mallory)

    assert_catalog_problems(store, unsigned=1)
    assert store.fetch_key_count() == NEWEST_KEYS


def test_rejects_a_signature_with_a_substituted_public_key(store: SignedStore) -> None:
    forged_id = store.forge(signer=store.mallory)
    signature = store.manifest(forged_id).signature
    attacker_key = base64.b64decode(store.mallory.key.split()[1])
    owner_key = base64.b64decode(store.owner.key.split()[1])
    assert attacker_key in signature

    store.replace_signature(forged_id, signature.replace(attacker_key, owner_key))

    assert_catalog_problems(store, unsigned=1)
    assert store.fetch_key_count() == NEWEST_KEYS


def test_rejects_a_signature_copied_from_another_manifest(store: SignedStore) -> None:
    forged_id = store.forge()
    store.replace_signature(forged_id, store.manifest(store.newest_id).signature)

    assert_catalog_problems(store, unsigned=1)
    assert store.fetch_key_count() == NEWEST_KEYS


def test_rejects_a_snapshot_of_another_cluster(store: SignedStore) -> None:
    copy_from_staging(store)

    assert_catalog_problems(store, unreadable=1)
    assert store.fetch_key_count() == NEWEST_KEYS


def test_rejects_a_snapshot_with_an_edited_cluster_name(store: SignedStore) -> None:
    copied_id = copy_from_staging(store)
    store.edit_manifest(copied_id, cluster="prod")

    assert_catalog_problems(store, unsigned=1)
    assert store.fetch_key_count() == NEWEST_KEYS


def test_accepts_a_snapshot_from_another_store_with_the_same_cluster_name_and_key(
    store: SignedStore, tmp_path_factory: pytest.TempPathFactory
) -> None:
    """This keeps copies valid, and is why two clusters with the same name must not share a key."""
    other = store.copy_to(tmp_path_factory.mktemp("other"))
    other_id = other.save(FORGED_KEYS, signer=store.owner)

    shutil.copytree(other.folder(other_id), store.folder(other_id))

    assert str(store.catalog().newest_verified.id) == other_id


def test_rejects_an_old_snapshot_copied_to_a_later_id(store: SignedStore) -> None:
    store.copy_folder(store.oldest_id, to=LATER_ID)

    assert_catalog_problems(store, unreadable=1)
    assert store.fetch_key_count() == NEWEST_KEYS


def test_rejects_an_old_snapshot_with_an_edited_id_and_time(store: SignedStore) -> None:
    store.copy_folder(store.oldest_id, to=LATER_ID)
    store.edit_manifest(LATER_ID, id=LATER_ID, taken_at="2026-08-20T07:00:00Z")

    assert_catalog_problems(store, unsigned=1)
    assert store.fetch_key_count() == NEWEST_KEYS


def test_detects_that_an_old_snapshot_replaced_the_newest(store: SignedStore) -> None:
    store.delete_folder(store.newest_id)
    store.copy_folder(store.oldest_id, to=store.newest_id)

    assert_catalog_problems(store, unreadable=1, vanished_id=store.newest_id)
    assert store.fetch_key_count() == MIDDLE_KEYS


def test_detects_forged_data_with_matching_digests_in_the_manifest(store: SignedStore) -> None:
    forged_id = store.forge()
    forged_manifest = json.loads(store.manifest(forged_id).body)
    shutil.copy(store.folder(forged_id) / "data", store.folder(store.newest_id) / "data")
    store.delete_folder(forged_id)
    fields = ("database", "plain_digest", "trailer_digest", "stored_digest", "stored_size_bytes")
    store.edit_manifest(store.newest_id, **{field: forged_manifest[field] for field in fields})

    assert_catalog_problems(store, unsigned=1, vanished_id=store.newest_id)
    assert store.fetch_key_count() == MIDDLE_KEYS


def test_fetch_rejects_different_data_of_the_same_size(store: SignedStore) -> None:
    data = store.folder(store.newest_id) / "data"
    data.write_bytes(data.read_bytes()[::-1])

    assert_catalog_problems(store, unsigned=0, unreadable=0)
    assert store.fetch_key_count() is None


def test_oversized_records_do_not_hide_a_snapshot(store: SignedStore) -> None:
    verification_name = VerificationName(VerificationLevel.INTACT, datetime.now(UTC), "0" * 12)
    for name in ("vouched.json", "pin.json", f"proofs/{verification_name}"):
        (store.folder(store.newest_id) / name).write_bytes(b" " * (MAX_MANIFEST_BYTES + 1))

    assert_catalog_problems(store, unreadable=1)
    assert store.fetch_key_count() == NEWEST_KEYS


def test_ignores_an_attestation_from_an_untrusted_signer(store: SignedStore) -> None:
    forged_id = store.forge()
    write_attestation(store, forged_id, signer=store.mallory)

    assert_catalog_problems(store, unsigned=1)
    assert store.fetch_key_count() == NEWEST_KEYS


def test_ignores_a_forged_newest_record(store: SignedStore) -> None:
    forge_newest_record(store)

    assert_catalog_problems(store, unsigned=1)
    assert store.fetch_key_count() == NEWEST_KEYS


def test_next_signed_snapshot_does_not_adopt_a_forged_newest_record(store: SignedStore) -> None:
    forge_newest_record(store)

    store.save(keys=33, signer=store.owner, at="2026-08-20T08:00:00Z")

    assert_catalog_problems(store, unsigned=1)
    assert store.fetch_key_count() == 33


def test_ignores_a_forged_chain_of_snapshots(store: SignedStore) -> None:
    forge_chain(store)

    assert_catalog_problems(store, unsigned=2)
    assert store.fetch_key_count() == NEWEST_KEYS


def test_detects_the_deletion_of_the_newest_snapshot(store: SignedStore) -> None:
    store.delete_folder(store.newest_id)

    assert_catalog_problems(store, vanished_id=store.newest_id)
    assert store.fetch_key_count() == MIDDLE_KEYS


def test_detects_the_deletion_of_an_older_snapshot(store: SignedStore) -> None:
    store.delete_folder(store.middle_id)

    assert_catalog_problems(store, vanished_id=store.middle_id)
    assert store.fetch_key_count() == NEWEST_KEYS


def test_untrusted_removal_record_does_not_hide_a_deletion(store: SignedStore) -> None:
    store.delete_folder(store.middle_id)
    write_removal_record(store, store.middle_id, signer=store.mallory)

    assert_catalog_problems(store, vanished_id=store.middle_id)
    assert store.fetch_key_count() == NEWEST_KEYS


def test_removal_record_of_another_snapshot_does_not_hide_a_deletion(store: SignedStore) -> None:
    store.delete_folder(store.middle_id)
    record_path = write_removal_record(store, store.oldest_id, signer=store.owner)
    record_path.rename(record_path.with_stem(store.middle_id))

    assert_catalog_problems(store, vanished_id=store.middle_id)
    assert store.fetch_key_count() == NEWEST_KEYS


def test_unsigned_verification_does_not_override_a_failure(store: SignedStore) -> None:
    write_verification(store, store.newest_id, VerificationResult.FAILED, minutes_later=1, signer=store.owner)
    write_verification(store, store.newest_id, VerificationResult.PASSED, minutes_later=2, signer=None)

    assert_catalog_problems(store, unsigned=0, unreadable=0)
    assert store.fetch_key_count() == MIDDLE_KEYS


def test_verification_of_another_snapshot_does_not_override_a_failure(store: SignedStore) -> None:
    write_verification(store, store.newest_id, VerificationResult.FAILED, minutes_later=1, signer=store.owner)
    write_verification(store, store.middle_id, VerificationResult.PASSED, minutes_later=2, signer=store.owner)
    passed = max(store.folder(store.middle_id).glob("proofs/intact-*"))
    shutil.copy(passed, store.folder(store.newest_id) / "proofs")

    assert_catalog_problems(store, unsigned=0, unreadable=0)
    assert store.fetch_key_count() == MIDDLE_KEYS


def test_manifest_without_its_signature_is_trusted_through_the_newest_record(store: SignedStore) -> None:
    store.replace_signature(store.newest_id, b"")

    assert_catalog_problems(store, unsigned=0, unreadable=0)
    assert store.fetch_key_count() == NEWEST_KEYS


def test_forged_snapshot_is_used_if_no_signers_are_configured(store: SignedStore) -> None:
    """This is the attack that `trust.signers` prevents."""
    store.forge()

    assert store.fetch_key_count(trusting=[]) == FORGED_KEYS


def test_attestation_covers_one_snapshot_but_not_its_predecessors(store: SignedStore) -> None:
    """A long-running process caches signatures, but must notice that an attestation was added or deleted."""
    forged_id = forge_chain(store)
    archive = store.archive()
    assert len(read_catalog(archive).unsigned) == 2

    write_attestation(store, forged_id, signer=store.owner)

    for catalog in (read_catalog(archive), store.catalog()):
        assert str(catalog.snapshots[-1].id) == forged_id
        assert catalog.snapshots[-1].signature.signer == "owner"
        assert len(catalog.unsigned) == 1

    (store.folder(forged_id) / "vouched.json").unlink()

    assert len(read_catalog(archive).unsigned) == 2


def test_signing_key_is_rotated_by_trusting_both_keys(store: SignedStore) -> None:
    """After the old key is removed, its snapshots are untrusted, and their deletion is not reported."""
    new_signer = SigningUser(store.directory, "successor")
    newer = store.save(keys=33, signer=new_signer)

    with_both_keys = store.catalog(trusting=[store.owner, new_signer])
    store.delete_folder(store.middle_id)
    with_new_key = store.catalog(trusting=[new_signer])

    assert [str(entry.id) for entry in with_both_keys.snapshots][-1] == newer
    assert with_both_keys.unsigned == ()
    assert with_both_keys.vanished == ()
    assert [str(entry.id) for entry in with_new_key.snapshots] == [newer]
    assert {entry.signature.status for entry in with_new_key.unsigned} == {SignatureStatus.UNTRUSTED}
    assert with_new_key.vanished == ()


def test_next_snapshot_preserves_the_evidence_of_a_deletion(store: SignedStore) -> None:
    """Its manifest copies the references in newest.json, so overwriting that file later hides nothing."""
    store.delete_folder(store.newest_id)
    store.save(keys=33, signer=store.owner)
    store.path("newest.json").write_bytes(b"{}")

    assert [entry.snapshot_id for entry in store.catalog().vanished] == [store.newest_id]


def test_replayed_newest_record_hides_a_deletion_only_from_new_processes(store: SignedStore) -> None:
    """This is a known limit. A running operator remembers the snapshot, but a new command has no evidence of it."""
    archive = store.archive()
    before = store.path("newest.json").read_bytes()
    latest = store.save(keys=33, signer=store.owner)
    read_catalog(archive)
    store.delete_folder(latest)
    store.path("newest.json").write_bytes(before)

    assert store.catalog().vanished == ()
    assert [entry.snapshot_id for entry in read_catalog(archive).vanished] == [latest]


def test_snapshot_committed_during_a_listing_is_not_reported_as_vanished(store: SignedStore) -> None:
    """The snapshot is referenced in newest.json, but is not in the listing."""
    objects = store.open()
    added = []

    class SlowListingStore:
        """Saves a snapshot just before the listing ends."""

        def __getattr__(self, name: str) -> Any:
            return getattr(objects, name)

        def list(self, prefix: str) -> Iterator[StoreEntry]:
            yield from list(objects.list(prefix))
            added.append(store.save(keys=33, signer=store.owner))

    catalog = read_catalog(Archive(cast("ObjectStore", SlowListingStore()), LAYOUT, fake_context()))

    assert len(catalog.snapshots) == 3
    assert len(added) == 1
    assert catalog.vanished == ()


def test_acknowledged_deletion_is_not_reported_as_vanished(store: SignedStore) -> None:
    """Like a regular deletion, the acknowledgment writes a removal record, which requires a trusted signature."""
    store.delete_folder(store.newest_id)
    acknowledge_vanished(store.archive(signing=store.owner), SnapshotId.parse(store.newest_id), by="alice")

    [record] = read_removal_records(store.archive(), list_removal_records(store.archive()))

    assert store.catalog().vanished == ()
    assert record.removed.id == store.newest_id
    assert record.removed.removed_by == "alice"
    assert record.signature.signer == "owner"


def test_removal_record_is_kept_while_a_manifest_refers_to_the_snapshot(store: SignedStore) -> None:
    """Yearly snapshots are kept longer than removal records. Their references must not cause false alerts."""
    context = fake_context(clock=FakeClock(datetime.now(UTC) + 500 * DAY))
    archive = store.archive(signing=store.owner).with_context(context)
    for entry in store.catalog().snapshots[:2]:
        delete_snapshot(archive, entry, store.catalog(), force=True)

    sweep_uploads(archive, grace=DAY)

    assert store.catalog().vanished == ()
    assert [entry.name for entry in store.path("removed").iterdir()] == [f"{store.middle_id}.json"]


def test_unsigned_pin_keeps_the_snapshot_but_reports_no_mass_deletion(store: SignedStore) -> None:
    """Keeping a snapshot is harmless, but a false alert could cause an unnecessary recovery."""
    drop = KeyCountDrop(keys_before=1000, before_at=NOON, keys_after=1, at=NOON)
    pin = Pin(at=NOON, by="tripwire", fall=drop)
    store.archive().write(LAYOUT.pin(SnapshotId.parse(store.oldest_id)), pin, if_absent=True)

    [oldest, *_] = store.catalog().snapshots

    assert oldest.pin == UntrustedPin(at=NOON, by="tripwire")


PAGE = Path(__file__).parents[2] / "docs/how-to/restore-without-etcd-dr.md"


@pytest.mark.skipif(shutil.which("ssh-keygen") is None, reason="ssh-keygen is not installed")
def test_manifest_signature_can_be_verified_with_ssh_keygen(store: SignedStore) -> None:
    """The manual's commands accept the signature, and reject it after the manifest is modified."""
    folder = store.folder(store.newest_id)
    (folder / "allowed_signers").write_text(f"operator@prod {store.owner.key}\n")
    [printed] = [
        block for block in re.findall(r"```sh\n(.*?)```", PAGE.read_text(), re.DOTALL) if "ssh-keygen -Y" in block
    ]
    script = "set -e\n" + re.sub(r"^ID=.*", f"ID={store.newest_id}", printed)

    def run() -> subprocess.CompletedProcess[str]:
        return subprocess.run(["sh", "-c", script], cwd=folder, capture_output=True, text=True, check=False)

    good = run()
    manifest = (folder / "manifest.json").read_bytes()
    (folder / "manifest.json").write_bytes(manifest.replace(b'"cluster":"prod"', b'"cluster":"test"', 1))

    assert good.returncode == 0, good.stderr
    assert 'Good "etcd-dr:prod/' in good.stdout
    assert json.loads(manifest)["stored_digest"].removeprefix("sha256:") in good.stdout
    assert run().returncode != 0


def test_records_reference_page_is_up_to_date() -> None:
    """If this test fails after a record model changed, run `make pages`."""
    assert records_page.PAGE.read_text("utf-8") == records_page.render_page()


class ConcurrentlyCheckedSignatures(NoSignatures):
    """Simulates a second thread that checks a record's signature in the middle of the first thread's check."""

    pending_record: LoadedRecord[Pin] | None = None

    @property
    def are_required(self) -> bool:  # type: ignore[override]
        loaded = self.pending_record
        self.pending_record = None
        if loaded is not None:
            loaded.check_signature()
        return True


def test_two_threads_can_check_the_same_signature_concurrently() -> None:
    """The operator's jobs share cached records."""
    objects = FakeObjectStore()
    signatures = ConcurrentlyCheckedSignatures()
    archive = Archive(objects, ClusterLayout("", "prod"), fake_context())
    archive.write("pin.json", Pin(at=utc_time("2026-08-20 03:00"), by="me"))
    loaded = archive.read(Pin, "pin.json")
    assert loaded.unverified.by == "me"
    objects.signatures = signatures
    signatures.pending_record = loaded

    assert loaded.check_signature() == SIGNATURE_NOT_CHECKED
