"""Undo records, with real directory stores, encryption and signatures, and an in-memory etcd."""

from __future__ import annotations

import json
import shutil
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from datetime import timedelta
from io import StringIO
from pathlib import Path
from typing import Any

import pytest
from pyrage import x25519

from builders.command_line import CommandLine
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.scratch import DirectoryScratch
from etcd_dr.adapters.stores.directory import DirectoryUpload
from etcd_dr.cli.cluster_access import open_cluster
from etcd_dr.cli.global_options import GlobalOptions
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.keys.undo_access import open_undo_store
from etcd_dr.cli.process import Process
from etcd_dr.domain.changes.change_log import SegmentName
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.keys.history import PastQuery
from etcd_dr.domain.keys.plan import RestoreMode
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.domain.keys.undo_jobs import UndoJob, UndoJobStatus
from etcd_dr.errors import (
    AccessDenied,
    ConfigError,
    ForeignCluster,
    IdentityMissing,
    KeyNotFound,
    ManifestInvalid,
    MemberUnreachable,
    SnapshotDamaged,
    SnapshotNotVouched,
    StoreError,
)
from etcd_dr.workflows.keys.apply import TransactionLimits, apply_plan
from etcd_dr.workflows.keys.past import PastRange, open_key_table
from etcd_dr.workflows.keys.plan import KeyRestorePlan, open_restore_plan
from etcd_dr.workflows.keys.undo_save import SavedUndo
from etcd_dr.workflows.keys.undo_store import UndoStore
from etcd_dr.workflows.snapshots.sweep import sweep_uploads
from fakes.clock import FakeClock
from fakes.context import fake_context
from fakes.etcd import snapshot_file
from fakes.etcd_database import EtcdDatabase
from fakes.key_client import FakeKeyClient
from fakes.signers import SigningUser

PREFIX = KeyRange(b"/shop/")
BEFORE = {b"/shop/changed": b"current-secret", b"/shop/empty": b"", b"/shop/new/\xff": b"\0"}
BACKUP = {b"/shop/changed": b"backup-secret", b"/shop/missing": b"", b"/shop/other": b"3"}
PINNED = PastQuery(revision=2)
REQUEST = "restore /shop/"


class Workstation:
    """Runs the steps of a restore or an undo, with one key in each transaction."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.etcd = FakeKeyClient()
        self.clock = FakeClock()
        self.context = fake_context(clock=self.clock)
        self.stderr = StringIO()
        self.is_killed_before_finishing = False
        self.root = directory / "main/v1/prod"
        self.cluster: dict[str, Any] = {"name": "prod", "store": "main", "etcd": {"endpoints": ["http://127.0.0.1:1"]}}
        self.config: dict[str, Any] = {
            "clusters": [self.cluster],
            "stores": [{"name": name, "directory": {"path": str(directory / name)}} for name in ("main", "copy")],
            "encryption": {"enabled": False},
            "compression": {"algorithm": "none"},
        }
        (directory / "main").mkdir()
        (directory / "copy").mkdir()
        for key, value in BEFORE.items():
            self.etcd.put(key, value)

    def invocation(self) -> Invocation:
        path = self.directory / "config.yaml"
        path.write_text(json.dumps(self.config))
        options = GlobalOptions(config=path) if self.config else GlobalOptions(endpoints="http://127.0.0.1:1")
        return Invocation(options, Process({}, StringIO(), StringIO(), self.stderr, ()))

    @contextmanager
    def open(self) -> Iterator[UndoStore]:
        self.clock.advance(1)
        with open_undo_store(self.invocation(), self.context, self.etcd) as store:
            yield store

    def restore(self, values: Mapping[bytes, bytes] = BACKUP, *, only_create: bool = False) -> str:
        scratch = DirectoryScratch(self.directory)
        mode = RestoreMode(overwrite=not only_create, prune=not only_create)
        with (
            self.open() as store,
            open_key_table((KeyVersion(key, 2, value) for key, value in values.items()), scratch=scratch) as keys,
            open_restore_plan(PastRange(PREFIX, keys, "test", 2), self.etcd, mode, None, scratch, self.context) as plan,
        ):
            store.check(plan)
            saved = store.save(plan, request=REQUEST, pinned=PINNED, resumes=store.find_resumable(REQUEST, PREFIX))
            return self._apply(store, saved, plan)

    def undo(self, undo_id: str, *, overwrite: bool = False, trust_unsigned: Sequence[str] = ()) -> str:
        with self.open() as store, store.open_plan(undo_id, overwrite=overwrite, trust_unsigned=trust_unsigned) as undo:
            store.check(undo.plan)
            saved = store.save(undo.plan, request=undo.request, resumes=undo.resumes, undoes=undo.job)
            return self._apply(store, saved, undo.plan)

    def _apply(self, store: UndoStore, saved: SavedUndo | None, plan: KeyRestorePlan) -> str:
        result = apply_plan(plan, self.etcd, TransactionLimits(max_operations=1), self.context)
        if not self.is_killed_before_finishing:
            store.finish(saved, plan, result)
        self.is_killed_before_finishing = False
        self.etcd.before_commit = lambda _: None
        return saved.id if saved else ""

    def before_writing(self, key: bytes, action: Callable[[], object]) -> None:
        self.etcd.before_commit = lambda writes: action() if writes[0].key == key else None

    def interrupt_at(self, key: bytes) -> None:
        def fail() -> None:
            raise MemberUnreachable("connection refused")

        self.before_writing(key, fail)

    def resumable(self, request: str = REQUEST) -> UndoJob | None:
        with self.open() as store:
            return store.find_resumable(request, PREFIX)

    def ignored_revisions(self, key_range: KeyRange = PREFIX, from_: str | None = None) -> list[int]:
        with self.open() as store:
            return [revision for span in store.ignored_revisions(key_range, from_=from_) for revision in span]

    def create_identity(self) -> tuple[str, str]:
        """Return the path of a new age identity, and its recipient."""
        identity = x25519.Identity.generate()
        path = self.directory / "age.key"
        path.touch(0o600)
        path.write_text(f"{identity}\n")
        return str(path), str(identity.to_public())


@pytest.fixture
def user(tmp_path: Path) -> Workstation:
    return Workstation(tmp_path)


def test_undo_reverts_all_writes_and_can_be_repeated_and_undone(user: Workstation) -> None:
    restore_id = user.restore()
    assert user.etcd.values() == BACKUP

    undo_id = user.undo(restore_id)
    assert user.etcd.values() == BEFORE
    assert user.undo(restore_id) == ""

    user.undo(undo_id)
    assert user.etcd.values() == BACKUP


def test_key_that_changed_after_the_restore_needs_overwrite(user: Workstation) -> None:
    restore_id = user.restore()
    user.etcd.put(b"/shop/missing", b"edited")
    user.etcd.put(b"/shop/other", b"3", lease=7)
    user.etcd.put(b"/shop/unrelated", b"1")
    untouched = {b"/shop/other": b"3", b"/shop/unrelated": b"1"}

    user.undo(restore_id)
    assert user.etcd.values() == {**BEFORE, **untouched, b"/shop/missing": b"edited"}

    user.undo(restore_id, overwrite=True)
    assert user.etcd.values() == {**BEFORE, **untouched}


@pytest.mark.parametrize("is_killed", [False, True])
@pytest.mark.parametrize("key", [b"/shop/changed", b"/shop/missing", b"/shop/empty"])
def test_conflicting_key_is_not_reverted_even_with_overwrite(user: Workstation, key: bytes, is_killed: bool) -> None:
    user.before_writing(key, lambda: user.etcd.put(key, b"concurrent"))
    user.is_killed_before_finishing = is_killed
    restore_id = user.restore()

    user.undo(restore_id, overwrite=True)

    assert user.etcd.values() == {**BEFORE, key: b"concurrent"}


def test_killed_restore_is_undone_with_a_warning_after_a_compaction(user: Workstation) -> None:
    user.is_killed_before_finishing = True
    restore_id = user.restore()
    user.etcd.compact()

    user.undo(restore_id)

    assert user.etcd.values() == BEFORE
    assert "cannot confirm that the restore wrote 5 keys" in user.stderr.getvalue()


@pytest.mark.parametrize("is_killed", [False, True])
@pytest.mark.parametrize("selected_run", [0, 1])
def test_any_run_of_a_resumed_job_reverts_the_whole_job(user: Workstation, selected_run: int, is_killed: bool) -> None:
    user.interrupt_at(b"/shop/other")
    user.is_killed_before_finishing = is_killed
    run_ids = [user.restore()]
    user.etcd.put(b"/shop/empty", b"written between the runs")
    run_ids.append(user.restore())

    user.undo(run_ids[selected_run])

    assert user.etcd.values() == {**BEFORE, b"/shop/empty": b"written between the runs"}


def test_interrupted_undo_is_resumed_and_undone_as_one_job(user: Workstation) -> None:
    restore_id = user.restore()
    user.interrupt_at(b"/shop/empty")
    user.undo(restore_id)
    assert user.etcd.values() not in (BEFORE, BACKUP)

    undo_id = user.undo(restore_id)
    assert user.etcd.values() == BEFORE

    user.undo(undo_id)
    assert user.etcd.values() == BACKUP


def test_only_the_same_recent_request_on_the_same_cluster_is_resumed(user: Workstation) -> None:
    user.interrupt_at(b"/shop/other")
    restore_id = user.restore()

    job = user.resumable()
    assert job is not None
    assert job.id == restore_id
    assert job.pinned == PINNED
    assert job.status == UndoJobStatus.UNFINISHED
    assert user.resumable("another request") is None

    user.etcd.cluster_id += 1
    assert user.resumable() is None

    user.etcd.cluster_id -= 1
    user.clock.advance(24 * 3600)
    assert user.resumable() is None


def test_resumed_job_with_no_writes_left_is_finished(user: Workstation) -> None:
    user.is_killed_before_finishing = True
    user.restore()

    user.restore()

    assert user.resumable() is None


def test_undone_job_is_not_resumed_even_if_it_wrote_nothing(user: Workstation) -> None:
    user.interrupt_at(b"/shop/other")
    restore_id = user.restore({b"/shop/other": b"3"})

    user.undo(restore_id)

    assert user.resumable() is None


def test_job_with_a_missing_run_is_rejected(user: Workstation) -> None:
    user.interrupt_at(b"/shop/other")
    first_id = user.restore()
    second_id = user.restore()
    shutil.rmtree(user.root / "undo" / first_id)

    with pytest.raises(KeyNotFound, match=first_id):
        user.undo(second_id)


def test_saving_needs_only_a_recipient_and_undoing_needs_only_the_identity(user: Workstation) -> None:
    identity, recipient = user.create_identity()
    user.config["encryption"] = {"recipients": [recipient]}

    restore_id = user.restore()

    assert recipient in user.stderr.getvalue()
    with user.open() as store:
        assert store.key_range_of(store.list_jobs()[0]) is None
    with pytest.raises(IdentityMissing):
        user.undo(restore_id)

    user.config["encryption"] = {"identity_files": [identity]}
    user.undo(restore_id)

    assert user.etcd.values() == BEFORE
    with user.open() as store:
        assert [store.key_range_of(job) for job in store.list_jobs()] == [PREFIX, PREFIX]
    stored = b"".join(path.read_bytes() for path in user.root.rglob("*") if path.is_file())
    for plaintext in (b"/shop/", b"L3Nob3Av", b"/shop/".hex().encode(), b"secret"):
        assert plaintext not in stored


@pytest.mark.parametrize("name", ["data", "record.json", "finished.json"])
@pytest.mark.parametrize(
    "damage",
    [lambda body: body[:-1], lambda body: body[:-1] + b"!", lambda body: body + b"!"],
    ids=["truncated", "modified", "extended"],
)
def test_damaged_object_is_rejected(user: Workstation, name: str, damage: Callable[[bytes], bytes]) -> None:
    restore_id = user.restore()
    path = user.root / "undo" / restore_id / name
    path.write_bytes(damage(path.read_bytes()))

    with pytest.raises(SnapshotDamaged if name == "data" else ManifestInvalid):
        user.undo(restore_id)

    assert user.etcd.values() == BACKUP


def test_restore_does_not_start_if_the_upload_is_corrupted(user: Workstation, monkeypatch: pytest.MonkeyPatch) -> None:
    write = DirectoryUpload.write
    monkeypatch.setattr(DirectoryUpload, "write", lambda self, data: write(self, data.replace(b"secret", b"SECRET")))

    with pytest.raises(StoreError, match="failed to verify"):
        user.restore()

    assert user.etcd.values() == BEFORE
    assert not list(user.root.rglob("record.json"))


@pytest.mark.parametrize("name", ["record.json", "finished.json"])
def test_unsigned_record_is_used_only_with_explicit_trust(user: Workstation, name: str) -> None:
    signer = SigningUser(user.directory, "alice")
    user.config["trust"] = {"signers": [signer.public_key_line], "signing_key": str(signer.key_file)}
    user.interrupt_at(b"/shop/empty")
    restore_id = user.restore()
    assert user.resumable() is not None
    assert user.ignored_revisions()
    path = user.root / "undo" / restore_id / name
    path.write_bytes(path.read_bytes().partition(b',"signature"')[0] + b"}")

    assert user.resumable() is None
    assert user.ignored_revisions() == []
    with pytest.raises(SnapshotNotVouched):
        user.undo(restore_id)

    user.undo(restore_id, trust_unsigned=[restore_id])
    assert user.etcd.values() == BEFORE


def test_undo_and_restore_are_rejected_for_another_cluster(user: Workstation) -> None:
    restore_id = user.restore()
    user.etcd.cluster_id += 1

    with pytest.raises(ForeignCluster, match="cannot undo"):
        user.undo(restore_id)
    with pytest.raises(ForeignCluster, match="store prefix"):
        user.restore(BEFORE)


def test_undo_is_rejected_for_a_recreated_cluster_with_the_same_id(user: Workstation) -> None:
    restore_id = user.restore()
    user.etcd = FakeKeyClient()

    with pytest.raises(ForeignCluster):
        user.undo(restore_id)


def test_only_a_destructive_plan_requires_a_configured_store(user: Workstation) -> None:
    user.config.clear()

    assert_restore_can_only_create_keys(user)


def test_only_a_destructive_plan_requires_a_recipient(user: Workstation) -> None:
    del user.config["encryption"]

    assert_restore_can_only_create_keys(user)


def test_store_with_unencrypted_snapshots_requires_no_recipient(user: Workstation) -> None:
    del user.config["encryption"]
    file = user.directory / "etcd.db"
    file.write_bytes(snapshot_file(EtcdDatabase.with_keys(3).to_bytes()))
    flags = ("--store", user.directory / "main", "--cluster", "prod", "--no-encryption")
    assert CommandLine(user.directory)("snapshot", "import", file, *flags).status == 0

    user.undo(user.restore())

    assert user.etcd.values() == BEFORE
    assert "also unencrypted" in user.stderr.getvalue()


def test_only_a_destructive_plan_requires_the_store_directory(user: Workstation) -> None:
    (user.directory / "main").rmdir()

    assert_restore_can_only_create_keys(user)


def assert_restore_can_only_create_keys(user: Workstation) -> None:
    with pytest.raises((ConfigError, StoreError), match="cannot save the values"):
        user.restore()
    assert user.etcd.values() == BEFORE

    assert user.restore(only_create=True) == ""
    assert user.etcd.values() == BACKUP | BEFORE
    assert user.stderr.getvalue().count("no undo record is saved") == 1


def test_job_continues_in_a_copy_if_the_main_store_fails(user: Workstation) -> None:
    user.cluster["copies"] = [{"store": "copy"}]
    (user.directory / "main").rmdir()
    user.interrupt_at(b"/shop/other")
    first_id = user.restore()
    (user.directory / "main").mkdir()
    second_id = user.restore()

    user.undo(second_id)

    assert (user.directory / "copy/v1/prod/undo" / first_id / "finished.json").exists()
    assert (user.root / "undo" / first_id / "finished.json").exists()
    assert (user.root / "undo" / second_id / "finished.json").exists()
    assert user.etcd.values() == BEFORE


def test_result_is_saved_in_a_copy_if_the_main_store_fails_during_the_restore(user: Workstation) -> None:
    user.cluster["copies"] = [{"store": "copy"}]
    user.before_writing(b"/shop/other", lambda: (user.directory / "main").rename(user.directory / "unmounted"))

    user.restore()

    (user.directory / "unmounted").rename(user.directory / "main")
    with user.open() as store:
        assert [job.status for job in store.list_jobs()] == [UndoJobStatus.FINISHED]


@pytest.mark.parametrize("lost", ["main", "copy"])
@pytest.mark.parametrize("is_killed", [False, True])
def test_restore_can_be_undone_from_any_one_store(user: Workstation, lost: str, is_killed: bool) -> None:
    user.cluster["copies"] = [{"store": "copy"}]
    user.is_killed_before_finishing = is_killed
    restore_id = user.restore()
    shutil.rmtree(user.directory / lost)

    user.undo(restore_id)

    assert user.etcd.values() == BEFORE
    assert user.stderr.getvalue().count(f"--to {lost}") == 1


def test_result_of_a_canceled_restore_reaches_every_store(user: Workstation) -> None:
    user.cluster["copies"] = [{"store": "copy"}]
    switch = CancellationSwitch()
    user.context = user.context.with_cancellation(switch)
    user.before_writing(b"/shop/empty", lambda: switch.cancel("SIGINT"))

    restore_id = user.restore()

    assert len(list(user.directory.glob(f"*/v1/prod/undo/{restore_id}/finished.json"))) == 2


def test_cleanup_of_interrupted_uploads_keeps_undo_records(user: Workstation) -> None:
    restore_id = user.restore()
    later = replace(user.context, clock=FakeClock(user.clock.now() + timedelta(days=36500)))

    with open_cluster(user.invocation(), later) as access:
        outcome = sweep_uploads(access.archive, grace=timedelta(0))

    assert outcome.removed == outcome.retained == ()
    user.undo(restore_id)
    assert user.etcd.values() == BEFORE


@pytest.mark.parametrize("key_range", [PREFIX, KeyRange(b"/"), KeyRange(b"/shop/new/")])
def test_own_deletions_are_ignored_in_any_overlapping_range(user: Workstation, key_range: KeyRange) -> None:
    user.restore()
    last = user.etcd.revision
    user.etcd.delete_prefix(b"/shop/")

    assert user.ignored_revisions(key_range) == [last - 1, last]
    assert user.ignored_revisions(key_range, from_="other.db") == []


def test_concurrent_deletion_of_the_prefix_is_not_ignored(user: Workstation) -> None:
    user.before_writing(b"/shop/other", lambda: user.etcd.delete_prefix(b"/shop/"))

    user.restore()

    assert user.ignored_revisions() == []


def test_concurrent_deletion_of_a_key_to_prune_is_not_ignored(user: Workstation) -> None:
    user.before_writing(b"/shop/other", lambda: user.etcd.delete(b"/shop/empty"))

    user.restore()

    assert user.ignored_revisions() == [user.etcd.revision]


def test_resuming_records_the_deletions_of_a_killed_restore_and_no_others(user: Workstation) -> None:
    user.interrupt_at(b"/shop/empty")
    user.is_killed_before_finishing = True
    user.restore()
    own_deletion = user.etcd.revision
    user.etcd.delete(b"/shop/changed")
    for key in (b"/shop/empty", b"/shop/later"):
        user.etcd.put(key, b"not in the undo record")
        user.etcd.delete(key)

    user.restore()

    assert user.ignored_revisions() == [own_deletion]


def test_resuming_records_the_deletions_of_a_killed_undo_and_no_others(user: Workstation) -> None:
    restore_id = user.restore(only_create=True)
    user.is_killed_before_finishing = True
    user.undo(restore_id)
    last = user.etcd.revision
    user.etcd.delete(b"/shop/empty")

    user.undo(restore_id)

    assert user.ignored_revisions() == [last - 1, last]


def test_job_that_certainly_wrote_nothing_is_not_resumed(user: Workstation) -> None:
    def deny() -> None:
        raise AccessDenied("permission denied")

    user.before_writing(b"/shop/other", deny)

    user.restore({b"/shop/other": b"3"})

    assert user.resumable() is None


def test_revisions_are_not_ignored_in_another_history_with_the_same_cluster_id(user: Workstation) -> None:
    user.restore()
    last = user.etcd.revision
    user.etcd = FakeKeyClient()
    while user.etcd.revision < last - 1:
        user.etcd.put(b"/shop/empty", b"")
    user.etcd.delete(b"/shop/empty")

    assert user.ignored_revisions() == []


def test_compacted_revisions_are_ignored_only_if_the_change_log_confirms_their_time(user: Workstation) -> None:
    user.restore()
    last = user.etcd.revision
    restored_at = user.clock.now()
    user.etcd.compact()
    assert user.ignored_revisions() == []

    recording = user.root / "changes/20260101T000000Z-0123456789ab"
    recording.mkdir(parents=True)
    (recording / str(SegmentName(2, last, restored_at, restored_at))).write_bytes(b"segment")
    assert user.ignored_revisions() == [last - 1, last]

    reused_at = restored_at + timedelta(hours=1)
    (recording / str(SegmentName(2, last, reused_at, reused_at))).write_bytes(b"segment")
    assert user.ignored_revisions() == []


def test_records_in_stored_format_v1_remain_usable(user: Workstation) -> None:
    # Do not regenerate these files. Users' stores contain records like them.
    shutil.copytree(Path(__file__).with_name("stored_undo"), user.root / "undo")
    [folder] = (user.root / "undo").iterdir()
    for key, value in BACKUP.items():
        user.etcd.put(key, value)
    deletions = [user.etcd.delete(b"/shop/empty"), user.etcd.delete(b"/shop/new/\xff")]

    assert user.ignored_revisions() == deletions
    user.undo(folder.name)
    assert user.etcd.values() == BEFORE
