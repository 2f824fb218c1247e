"""Rehearsing a recovery: what passes, what fails, what is no answer, and that nothing stays behind."""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from etcd_dr import errors
from etcd_dr.adapters.companions import LocalCompanionSource
from etcd_dr.adapters.kubernetes.encryption import read_keys
from etcd_dr.adapters.local_files import AtomicFileSink
from etcd_dr.adapters.scratch import LocalScratchDirectories
from etcd_dr.config.cluster import DrillSection
from etcd_dr.domain.changes.selection import DrillRestorePoint, pick_random_restore_point
from etcd_dr.domain.snapshots.verification import (
    Verification,
    VerificationLevel,
    VerificationOrigin,
    VerificationResult,
)
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.snapshots.drill import DrillOutcome, drill_restore
from etcd_dr.workflows.snapshots.key_files import KeyFiles
from fakes.changes import RecordedLog
from fakes.codec import FakeDecoder
from fakes.restorer import FakeRestorer
from fakes.sealed_values import KEY, encryption_config, seal
from fakes.throwaway_member import FakeMemberHost
from rows import bend, rows
from scenarios.snapshot_world import SnapshotWorld

PODS = [b"/registry/pods/default/pod-%06d" % number for number in range(300)]


class DrillWorld(SnapshotWorld):
    """A snapshot in a store, and everything that a drill of it needs."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, keys=len(PODS))
        self.database.delete(PODS[7])
        self.snapshot = self.take().snapshot
        self.restorer, self.host = FakeRestorer(), FakeMemberHost()
        self.rooms = directory / "rooms"
        self.rooms.mkdir()

    def drill(self, *, key_file: LocalCompanionSource | None = None, **asked: Any) -> DrillOutcome:
        tools = {"restorer": self.restorer, "host": self.host, "key_files": KeyFiles(read_keys, key_file)}
        ports = replace(self.ports, files=AtomicFileSink(), directories=LocalScratchDirectories(self.rooms), **tools)
        asked = {"objective": None, "scratch": None, "restore_point": None} | asked
        return drill_restore(self.snapshot, dependencies=ports, settings=DrillSection(sample_keys=50), **asked)

    def serve_all(self, how: str) -> None:
        getattr(self.host, f"{how}_keys").update(PODS)

    def fail_tool(self, error: str) -> None:
        self.restorer.failures.append(getattr(errors, error)("said the tool"))

    @property
    def kept(self) -> Verification | None:
        """What the store remembers of drills of the first snapshot."""
        return self.catalog.snapshots[0].newest_verifications.get(VerificationLevel.RESTORABLE)


@pytest.fixture
def world(tmp_path: Path) -> Iterator[DrillWorld]:
    made = DrillWorld(tmp_path)
    yield made
    assert [*made.rooms.iterdir(), *made.host.running] == []


def test_sound_snapshot_is_proven_restorable(world: DrillWorld) -> None:
    """The proof is kept with what was measured. The remains of a killed drill are databases in clear, and go."""
    (world.rooms / "etcd-dr-room-0123456789abcdef" / "drill.etcd" / "member").mkdir(parents=True)

    outcome = world.drill()

    assert outcome.is_restorable
    checks = " ".join(each.name for each in outcome.checks)
    assert checks == "stored intact restored started manifest revision hash keys sample"
    assert (world.catalog.snapshots[0].level, world.kept) == (VerificationLevel.RESTORABLE, outcome.verification)
    assert outcome.record.keys_compared > 30
    assert set(outcome.record.phases) == {"fetching", "verifying", "restoring", "starting", "comparing"}


def test_restored_member_is_alone_and_its_token_is_new_each_time(world: DrillWorld) -> None:
    """With the old token a member of the lost cluster could find it."""
    world.drill()
    world.drill()

    first, second = world.restorer.orders
    assert first.token != second.token
    assert list(first.initial_cluster) == ["drill"]
    assert first.bump_revision == 0


REFUTED = {
    "another hash": ("host.hash_flaw=1", "hash"),
    "fewer keys": ("serve_all missing", "keys"),
    "other bytes": ("serve_all changed", "sample"),
    "etcd does not start": ("host.dies=True", "started"),
    "the tool finds damage": ("fail_tool SnapshotDamaged", "restored"),
    "nothing is restored from other bytes than were written": ("spoil flip_bit offset=500", "stored"),
}


@rows("orders, check", REFUTED)
def test_each_check_alone_fails_the_proof_which_is_kept_as_evidence(world: DrillWorld, orders: str, check: str) -> None:
    outcome = bend(world, orders).drill()

    failed = [each.name for each in outcome.checks if each.passed is False]
    assert (outcome.verification.result, world.kept.result, check in failed) == (
        VerificationResult.FAILED,
        VerificationResult.FAILED,
        True,
    )
    assert any(finding.startswith(f"drill.{check}") for finding in outcome.verification.findings)
    assert world.catalog.snapshots[0].is_damaged
    assert check != "stored" or (failed, world.restorer.orders) == (["stored"], [])


NO_ANSWER = {
    "no etcdutl": ("restorer.versions=[]", errors.ToolMissing),
    "no etcd": ("host.versions=[]", errors.ToolMissing),
    "the tool fails": ("fail_tool ToolFailed", errors.ToolFailed),
    "no identity": ("hold_keys", errors.IdentityMissing),
    "stopped": ("cancellation.cancel SIGTERM", errors.Cancelled),
}


@rows("orders, kind", NO_ANSWER)
def test_what_is_not_the_snapshots_fault_is_an_error_and_no_proof(
    world: DrillWorld, orders: str, kind: type[Exception]
) -> None:
    with pytest.raises(kind):
        bend(world, orders).drill()

    assert world.kept is None


def test_key_file_that_opens_no_secret_is_told_and_fails_no_drill(world: DrillWorld, tmp_path: Path) -> None:
    """The snapshot is as good as it is: a failed proof would take it out of every recovery."""
    world.database.put(KEY, seal("aescbc", bytes(32)))
    world.share(world.database)
    world.snapshot = world.take().snapshot
    (tmp_path / "enc.yaml").write_bytes(encryption_config(("aescbc", "key1", bytes(range(32)))))

    outcome = world.drill(key_file=LocalCompanionSource([str(tmp_path / "enc.yaml")]))

    assert ([(each.opened, each.tried) for each in outcome.key_files], outcome.is_restorable) == ([(0, 1)], True)


WITHSTOOD = {
    "etcd before 3.5.10 refuses the revision that it was compacted at": ("host.refuses_hash_at_revision=True", None),
    "who may only read still learns the verdict": ("fail_store put StoreMisconfigured", "fake://: the store will not"),
}


@rows("orders, not_recorded", WITHSTOOD)
def test_drill_passes_all_the_same(world: DrillWorld, orders: str, not_recorded: str | None) -> None:
    outcome = bend(world, orders).drill()

    assert (outcome.is_restorable, outcome.store_error_message) == (True, not_recorded)


def test_slow_drill_passes_and_is_told_against_the_objective(world: DrillWorld) -> None:
    restore = world.restorer.restore

    def slow(*arguments: Any, **named: Any) -> None:
        world.clock.advance(45)
        restore(*arguments, **named)

    world.restorer.restore = slow  # type: ignore[method-assign]

    outcome = world.drill(objective=timedelta(seconds=30))

    assert (outcome.is_restorable, outcome.record.rto_seconds, outcome.record.meets_objective) == (True, 45.0, False)


def test_scratch_copy_is_drilled_without_fetching(world: DrillWorld, tmp_path: Path) -> None:
    """An operator without an identity drills what it has just saved; such a drill measures no RTO."""
    plain = world.fetch(world.snapshot, tmp_path / "plain.db").path
    world.decoder = FakeDecoder()

    outcome = world.drill(scratch=plain)

    assert outcome.is_restorable
    assert outcome.verification.made_from is VerificationOrigin.SCRATCH
    assert outcome.record.rto_seconds is None
    assert plain.exists()


def recorded_moment(world: DrillWorld) -> DrillRestorePoint:
    """Let two changes and another snapshot come behind the first one, and return a moment between them."""
    database = world.database
    log = RecordedLog(world.archive, world.snapshot, database, encoder=world.encoder)
    database.put(b"/registry/configmaps/shop/a", b"one")
    log.follow(at=world.clock.now())
    place = database.put(b"/registry/configmaps/shop/a", b"two")
    log.follow(at=world.clock.now())
    world.clock.advance(100)
    log.store(until=world.clock.now())
    world.share(database)
    world.take()
    log.store(until=world.clock.now())
    found = pick_random_restore_point(world.catalog, read_change_log(world.archive), random.Random(1))
    assert found is not None
    assert world.snapshot.manifest.database.revision < (found.restore_point.revision or 0) <= place
    return found


def test_moment_between_two_snapshots_is_tried_beside_the_first(world: DrillWorld) -> None:
    """And the log leads to the hash of the second one. The proof is of the first, with all that older versions read."""
    outcome = world.drill(restore_point=recorded_moment(world))

    tried = world.kept.drill.moment
    assert (outcome.is_restorable, len(world.restorer.orders)) == (True, 2)
    assert (tried.result, tried.compared_with) == (VerificationResult.PASSED, str(world.catalog.snapshots[1].id))


def test_log_that_leads_nowhere_refutes_no_snapshot(world: DrillWorld) -> None:
    moment = recorded_moment(world)
    segment = moment.restore_point.segments[0]
    world.store.flip_bit(f"{world.layout.recording(segment.recording_id)}{segment.name}", offset=-1)

    outcome = world.drill(restore_point=moment)

    assert outcome.is_restorable
    assert outcome.failed_restore_point is not None
    assert not world.catalog.snapshots[0].is_damaged
