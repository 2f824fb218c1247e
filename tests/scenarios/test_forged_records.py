"""Somebody else writes to the bucket: what comes of it for those who trust its owner by name (docs/security.md)."""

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
from etcd_dr.domain.snapshots.pin import KeyCountDrop, Pin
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
from fakes.catalog import moment, snapshot
from fakes.clock import FakeClock
from fakes.context import fake_context
from fakes.object_store import FakeObjectStore
from rows import bend, rows
from scenarios.bucket_world import LAYOUT, Bucket
from tools import records_page

NOON = moment("2026-08-20 12:00")
DAY = timedelta(days=1)


class OpenBucket(Bucket):
    """What somebody can do to a bucket; snapshots are named as `Bucket.id_of` takes them."""

    def lose(self, which: str) -> None:
        shutil.rmtree(self.folder(which))

    def copy(self, which: str, to: str) -> None:
        shutil.copytree(self.folder(which), self.folder(to))

    def claim_the_owners_key(self) -> None:
        signed = self.manifest("forged")
        theirs, owners = (base64.b64decode(person.key.split()[1]) for person in (self.mallory, self.owner))
        assert theirs in signed.signature
        self.rewrite("forged", signed.body, signed.signature.replace(theirs, owners))

    def sign_as(self, which: str, other: str = "") -> None:
        """Give a manifest the signature of another one, or none."""
        self.rewrite(which, self.manifest(which).body, self.manifest(other).signature if other else b"")

    def bring_from_staging(self) -> None:
        self.forge(by="owner", cluster="staging")
        shutil.copytree(self.directory / "store/v1/staging/snapshots" / self.forged, self.folder("forged"))

    def put_own_data_into(self, which: str) -> None:
        self.forge()
        document = json.loads(self.manifest("forged").body)
        shutil.copy(self.folder("forged") / "data", self.folder(which) / "data")
        self.lose("forged")
        names = ("database", "plain_digest", "trailer_digest", "stored_digest", "stored_size_bytes")
        self.edit(which, **{name: document[name] for name in names})

    def reverse_data(self, which: str) -> None:
        data = self.folder(which) / "data"
        data.write_bytes(data.read_bytes()[::-1])

    def litter(self, which: str) -> None:
        for each in (
            "vouched.json",
            "pin.json",
            f"proofs/{VerificationName(VerificationLevel.INTACT, datetime.now(UTC), '0' * 12)}",
        ):
            (self.folder(which) / each).write_bytes(b" " * (MAX_MANIFEST_BYTES + 1))

    def vouch(self, *, by: str) -> None:
        said = Attestation(at=NOON, by="owner", objects={"manifest.json": f"sha256:{self.manifest('forged').digest}"})
        self.archive(signing=getattr(self, by)).write(LAYOUT.attestation(self.id_of("forged")), said)

    def _forged_as_the_owners(self) -> EarlierSnapshot:
        self.forge()
        return EarlierSnapshot(id=self.forged, digest=self.manifest("forged").digest, signed_by=self.owner.key)

    def forge_newest(self) -> None:
        named = NewestSnapshots(cluster="prod", snapshots=(self._forged_as_the_owners(),))
        self.place("newest.json").write_bytes(canonical_json(named))

    def forge_chain(self) -> None:
        first = self._forged_as_the_owners()
        self.forge(at="2026-08-20T07:00:00Z", keys=91)
        self.edit("forged", previous=[first.model_dump(mode="json")])

    def explain_loss(self, *, of: str, by: str) -> None:
        """Put the line of a removal in the place of the middle one's."""
        archive, key = self.archive(signing=getattr(self, by)), LAYOUT.removal_record(self.id_of(of))
        archive.write(key, build_minimal_removal_record(archive, self.id_of(of), by="owner", reason="retention"))
        (self.directory / "store" / key).rename(self.place(f"removed/{self.middle}.json"))

    def prove(self, which: str, result: str, *, minutes: int, by: str = "owner") -> None:
        at = datetime.now(UTC) + timedelta(minutes=minutes)  # after those that were made with the bucket
        proof = snapshot(at).newest_verifications[VerificationLevel.INTACT].replace(result=VerificationResult(result))
        key = f"{LAYOUT.verifications(self.id_of(which))}{VerificationName(proof.level, at, '0' * 12)}"
        self.archive(signing=getattr(self, by, None)).write(key, proof)

    def borrow_proof(self, which: str, *, of: str) -> None:
        shutil.copy(max((self.folder(of) / "proofs").glob("intact-*")), self.folder(which) / "proofs")


@pytest.fixture(scope="module")
def made(tmp_path_factory: pytest.TempPathFactory) -> Bucket:
    return Bucket(tmp_path_factory.mktemp("bucket"))


@pytest.fixture
def bucket(made: Bucket, tmp_path: Path) -> Bucket:
    return OpenBucket.copy_of(made, tmp_path)


NEWER = "20260820T070000Z-000000000001"
RENAMED = f"copy old {NEWER}; edit {NEWER} id={NEWER} taken_at=2026-08-20T07:00:00Z"
FAILED = "prove newest failed minutes=1"
BORROWED = f"{FAILED}; prove middle passed minutes=2; borrow_proof newest of=middle"
# The owner's snapshots have 30, 31 and 32 keys. Orders; then what a machine finds that trusts the owner: the keys in
# `latest-verified`, how many snapshots are unsigned, how many records cannot be read, and which one vanished.
FORGERIES = {
    "their own snapshot": ("forge", 32, 1, 0, ""),
    "their own, signed by themselves": ("forge by=mallory", 32, 1, 0, ""),
    "a signature that claims the owner's key": ("forge by=mallory; claim_the_owners_key", 32, 1, 0, ""),
    "the signature of another manifest": ("forge; sign_as forged newest", 32, 1, 0, ""),
    "a manifest of another cluster": ("bring_from_staging", 32, 0, 1, ""),
    "a manifest of another cluster, renamed": ("bring_from_staging; edit forged cluster=prod", 32, 1, 0, ""),
    "an old one as a newer one": (f"copy old {NEWER}", 32, 0, 1, ""),
    "an old one with a newer name": (RENAMED, 32, 1, 0, ""),
    "an old one in the place of the newest": ("lose newest; copy old newest", 31, 0, 1, "newest"),
    "their own data in the place of the newest": ("put_own_data_into newest", 31, 1, 0, "newest"),
    "other bytes of the same size are refused when read": ("reverse_data newest", None, 0, 0, ""),
    "rubbish beside the newest": ("litter newest", 32, 0, 1, ""),
    "an attestation of their own": ("forge; vouch by=mallory", 32, 1, 0, ""),
    "a newest.json that names their own": ("forge_newest", 32, 1, 0, ""),
    "our next signature does not name it": ("forge_newest; save 33 at=2026-08-20T08:00:00Z", 33, 1, 0, ""),
    "a chain of their own": ("forge_chain", 32, 2, 0, ""),
    "the newest lost": ("lose newest", 31, 0, 0, "newest"),
    "the middle one lost": ("lose middle", 32, 0, 0, "middle"),
    "a loss with a line of their own": ("lose middle; explain_loss of=middle by=mallory", 32, 0, 0, "middle"),
    "a loss with the line of another": ("lose middle; explain_loss of=old by=owner", 32, 0, 0, "middle"),
    "a failure behind their pass": (f"{FAILED}; prove newest passed minutes=2 by=nobody", 31, 0, 0, ""),
    "a failure behind the pass of another": (BORROWED, 31, 0, 0, ""),
    "without its signature newest.json still names it": ("sign_as newest", 32, 0, 0, ""),
}


@rows("orders, latest, unsigned, unreadable, vanished", FORGERIES)
def test_what_somebody_else_writes_is_never_restored_and_hides_nothing(
    bucket: OpenBucket, orders: str, latest: int | None, unsigned: int, unreadable: int, vanished: str
) -> None:
    found = bend(bucket, orders).catalog()

    assert (bucket.latest(), len(found.unsigned), len(found.unreadable)) == (latest, unsigned, unreadable)
    assert [each.snapshot_id for each in found.vanished] == ([getattr(bucket, vanished)] if vanished else [])


def test_where_nobody_is_trusted_by_name_the_forgery_is_the_latest(bucket: OpenBucket) -> None:
    """As it was before there were signatures: this is what `trust.signers` is for."""
    bucket.forge()

    assert bucket.latest(trusting=[]) == 90


def test_after_a_look_one_snapshot_is_believed_and_nothing_that_it_names(bucket: OpenBucket) -> None:
    """A process that runs on remembers a record's signature, and not that nobody had looked at it."""
    archive = bend(bucket, "forge_chain").archive()
    assert len(read_catalog(archive).unsigned) == 2

    bucket.vouch(by="owner")

    for found in (read_catalog(archive), bucket.catalog()):
        assert (found.snapshots[-1].id, found.snapshots[-1].signature.signer) == (bucket.id_of("forged"), "owner")
        assert len(found.unsigned) == 1
    (bucket.folder("forged") / "vouched.json").unlink()
    assert len(read_catalog(archive).unsigned) == 2


def test_keys_change_by_a_list_of_two(bucket: OpenBucket) -> None:
    """While both are named everything counts; what only a removed key signed is nobody's, and its loss no finding."""
    newer = bucket.save(33, by="mallory")

    both = bucket.catalog(trusting=[bucket.owner, bucket.mallory])
    bucket.lose(bucket.middle)
    one = bucket.catalog(trusting=[bucket.mallory])

    assert ([str(each.id) for each in both.snapshots][-1], both.unsigned, both.vanished) == (newer, (), ())
    assert [str(each.id) for each in one.snapshots] == [newer]
    assert {each.signature.status for each in one.unsigned} == {SignatureStatus.UNTRUSTED}
    assert one.vanished == ()


def test_loss_of_the_newest_is_known_to_those_who_follow(bucket: OpenBucket) -> None:
    """The next snapshot names what `newest.json` had named, whoever overwrites that afterwards."""
    bucket.lose("newest")
    bucket.save(33)
    bucket.place("newest.json").write_bytes(b"{}")

    assert [each.snapshot_id for each in bucket.catalog().vanished] == [bucket.newest]


def test_old_newest_hides_the_last_loss_from_all_but_those_who_had_seen_it(bucket: OpenBucket) -> None:
    """This is what somebody can do who kept a copy: an operator that runs on tells of it, a command that begins now cannot."""
    archive, before = bucket.archive(), bucket.place("newest.json").read_bytes()
    latest = bucket.save(33)
    read_catalog(archive)
    bucket.lose(latest)
    bucket.place("newest.json").write_bytes(before)

    assert bucket.catalog().vanished == ()
    assert [each.snapshot_id for each in read_catalog(archive).vanished] == [latest]


def test_snapshot_that_comes_while_others_are_listed_has_not_vanished(bucket: OpenBucket) -> None:
    """A listing takes a while; what was committed meanwhile is named, and was not listed."""
    store, added = bucket.store(), []

    class Slow:
        """Ends its listing when somebody has saved a snapshot."""

        def __getattr__(self, name: str) -> Any:
            return getattr(store, name)

        def list(self, prefix: str) -> Iterator[StoreEntry]:
            yield from list(store.list(prefix))
            added.append(bucket.save(33))

    found = read_catalog(Archive(cast("ObjectStore", Slow()), LAYOUT, fake_context()))

    assert len(found.snapshots) == 3
    assert (len(added), found.vanished) == (1, ())


def test_what_was_removed_on_purpose_has_not_vanished(bucket: OpenBucket) -> None:
    """A signed line says so, for one that is deleted as for one that was gone; a person without a key cannot say it."""
    bucket.lose("newest")
    acknowledge_vanished(bucket.archive(signing=bucket.owner), SnapshotId.parse(bucket.newest), by="alice")

    [line] = read_removal_records(bucket.archive(), list_removal_records(bucket.archive()))

    assert bucket.catalog().vanished == ()
    assert (line.removed.id, line.removed.removed_by, line.signature.signer) == (bucket.newest, "alice", "owner")


def test_removal_is_known_for_as_long_as_a_snapshot_names_the_removed_one(bucket: OpenBucket) -> None:
    """Yearly snapshots outlive the lines of their neighbours, and their names must raise no alarm then."""
    context = fake_context(clock=FakeClock(datetime.now(UTC) + 500 * DAY))
    archive = bucket.archive(signing=bucket.owner).with_context(context)
    for each in bucket.catalog().snapshots[:2]:
        delete_snapshot(archive, each, bucket.catalog(), force=True)

    sweep_uploads(archive, grace=DAY)

    assert bucket.catalog().vanished == ()
    assert [each.name for each in bucket.place("removed").iterdir()] == [f"{bucket.middle}.json"]


def test_pin_of_a_stranger_keeps_a_snapshot_and_raises_no_alarm(bucket: OpenBucket) -> None:
    """Keeping does no harm; an alarm about lost keys would make people recover."""
    fall = KeyCountDrop(keys_before=1000, before_at=NOON, keys_after=1, at=NOON)
    pin = Pin(at=NOON, by="tripwire", fall=fall)
    bucket.archive().write(LAYOUT.pin(SnapshotId.parse(bucket.old)), pin, if_absent=True)

    [oldest, *_] = bucket.catalog().snapshots

    assert oldest.pin == pin.replace(fall=None)


PAGE = Path(__file__).parents[2] / "docs/how-to/restore-without-etcd-dr.md"


@pytest.mark.skipif(shutil.which("ssh-keygen") is None, reason="no ssh-keygen at hand")
def test_signature_of_a_manifest_is_checked_with_stock_programs(bucket: OpenBucket) -> None:
    """The manual's commands accept the signature, and reject it after the manifest is modified."""
    folder = bucket.folder(bucket.newest)
    (folder / "allowed_signers").write_text(f"operator@prod {bucket.owner.key}\n")
    [printed] = [
        block for block in re.findall(r"```sh\n(.*?)```", PAGE.read_text(), re.DOTALL) if "ssh-keygen -Y" in block
    ]
    script = "set -e\n" + re.sub(r"^ID=.*", f"ID={bucket.newest}", printed)

    def run() -> subprocess.CompletedProcess[str]:
        return subprocess.run(["sh", "-c", script], cwd=folder, capture_output=True, text=True, check=False)

    good = run()
    manifest = (folder / "manifest.json").read_bytes()
    (folder / "manifest.json").write_bytes(manifest.replace(b'"cluster":"prod"', b'"cluster":"test"', 1))

    assert good.returncode == 0, good.stderr
    assert 'Good "etcd-dr:prod/' in good.stdout
    assert json.loads(manifest)["stored_digest"].removeprefix("sha256:") in good.stdout
    assert run().returncode != 0


def test_every_field_of_a_record_is_in_the_reference() -> None:
    """After a change of a model: make pages"""
    assert records_page.PAGE.read_text("utf-8") == records_page.render_page()


class _JudgedMeanwhile(NoSignatures):
    """Another thread judges the record between two steps of the first one."""

    read: LoadedRecord[Pin] | None = None

    @property
    def are_required(self) -> bool:  # type: ignore[override]
        read, self.read = self.read, None
        if read is not None:
            read.check_signature()
        return True


def test_two_threads_may_judge_one_record_at_once() -> None:
    """The operator's jobs share what was read."""
    store, signatures = FakeObjectStore(), _JudgedMeanwhile()
    archive = Archive(store, ClusterLayout("", "prod"), fake_context())
    archive.write("pin.json", Pin(at=moment("2026-08-20 03:00"), by="me"))
    read = archive.read(Pin, "pin.json")
    assert read.record.by == "me"
    store.signatures, signatures.read = signatures, read

    assert read.check_signature() == SIGNATURE_NOT_CHECKED
