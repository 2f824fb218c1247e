"""Rehearsing a recovery: what passes, what fails, what is no answer, and that nothing stays behind."""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

from etcd_dr.adapters.companions import LocalFiles
from etcd_dr.adapters.kubernetes.encryption import read_keys
from etcd_dr.adapters.local_files import LocalScratchDirectories, PartFiles
from etcd_dr.config.cluster import DrillSection
from etcd_dr.domain.changes.choosing import MomentToDrill, moment_by_chance
from etcd_dr.domain.snapshots.catalogue import Snapshot
from etcd_dr.domain.snapshots.proof import ProofLevel, ProofOrigin, ProofResult
from etcd_dr.errors import (
    Cancelled,
    EtcdDrError,
    IdentityMissing,
    SnapshotDamaged,
    StoreMisconfigured,
    ToolFailed,
    ToolMissing,
)
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.snapshots.drill import DrillOutcome, drill_restore
from etcd_dr.workflows.snapshots.expectations import KeyFiles
from fakes.changes import RecordedLog
from fakes.codec import FakeDecoder
from fakes.restorer import FakeRestorer
from fakes.sealed_values import KEY, encryption_config, seal
from fakes.throwaway_member import FakeMemberHost
from scenarios.world import World


class DrillWorld:
    """A snapshot in a store, and everything that a drill of it needs."""

    def __init__(self, directory: Path) -> None:
        self.world = World(directory, keys=500)
        self.world.database.delete(b"/registry/pods/default/pod-000007")
        self.world.share(self.world.database)
        self.snapshot = self.world.take().snapshot
        self.restorer = FakeRestorer()
        self.host = FakeMemberHost()
        self.named: LocalFiles | None = None
        self.rooms = directory / "rooms"
        self.rooms.mkdir()

    def drill(
        self,
        *,
        snapshot: Snapshot | None = None,
        objective: timedelta | None = None,
        scratch: Path | None = None,
        moment: MomentToDrill | None = None,
    ) -> DrillOutcome:
        world = self.world
        ports = replace(
            world.ports,
            files=PartFiles(),
            directories=LocalScratchDirectories(self.rooms),
            restorer=self.restorer,
            host=self.host,
            key_files=KeyFiles(read_keys, self.named),
        )
        return drill_restore(
            snapshot or self.snapshot,
            ports=ports,
            settings=DrillSection(sample_keys=50),
            objective=objective,
            scratch=scratch,
            moment=moment,
        )

    @property
    def left(self) -> list[Path]:
        return [*self.rooms.iterdir(), *self.host.running]

    @property
    def kept(self) -> ProofResult | None:
        """What the store remembers of drills."""
        proof = self.world.catalogue.snapshots[-1].newest_proofs.get(ProofLevel.RESTORABLE)
        return proof.result if proof else None


@pytest.fixture
def drills(tmp_path: Path) -> Iterator[DrillWorld]:
    made = DrillWorld(tmp_path)
    yield made
    assert made.left == []


def test_key_file_that_opens_no_secret_is_told_and_fails_no_drill(drills: DrillWorld, tmp_path: Path) -> None:
    """The snapshot is as good as it is: a failed proof would take it out of every recovery."""
    drills.world.database.put(KEY, seal("aescbc", bytes(32)))
    drills.world.share(drills.world.database)
    file = tmp_path / "enc.yaml"
    file.write_bytes(encryption_config(("aescbc", "key1", bytes(range(32)))))
    drills.named = LocalFiles([str(file)])

    outcome = drills.drill(snapshot=drills.world.take().snapshot)

    assert [(each.opened, each.tried) for each in outcome.key_files] == [(0, 1)]
    assert outcome.is_restorable


def failed_checks(outcome: DrillOutcome) -> list[str]:
    return [check.name for check in outcome.checks if check.passed is False]


def test_sound_snapshot_is_proven_restorable(drills: DrillWorld) -> None:
    """The proof is kept beside the snapshot, with what was measured, and lifts its level."""
    outcome = drills.drill()

    [found] = drills.world.catalogue.snapshots
    assert outcome.is_restorable
    assert [check.name for check in outcome.checks] == [
        "stored",
        "intact",
        "restored",
        "started",
        "manifest",
        "revision",
        "hash",
        "keys",
        "sample",
    ]
    assert found.level is ProofLevel.RESTORABLE
    assert found.newest_proofs[ProofLevel.RESTORABLE] == outcome.proof
    assert outcome.record.keys_compared > 30
    assert set(outcome.record.phases) == {"fetching", "verifying", "restoring", "starting", "comparing"}


def test_restored_member_is_alone_and_its_token_is_new_each_time(drills: DrillWorld) -> None:
    """With the old token a member of the lost cluster could find it."""
    drills.drill()
    drills.drill()

    first, second = drills.restorer.orders
    assert first.token != second.token
    assert list(first.initial_cluster) == ["drill"]
    assert first.bump_revision == 0


@pytest.mark.parametrize(
    ("bend", "check"),
    [
        (lambda d: setattr(d.host, "hash_flaw", 1), "hash"),
        (lambda d: d.host.missing_keys.update(b"/registry/pods/default/pod-%06d" % n for n in range(500)), "keys"),
        (lambda d: d.host.changed_keys.update(b"/registry/pods/default/pod-%06d" % n for n in range(500)), "sample"),
        (lambda d: setattr(d.host, "dies", True), "started"),
        (lambda d: d.restorer.failures.append(SnapshotDamaged("checksum error")), "restored"),
    ],
    ids=["hash", "count", "bytes", "start", "tool"],
)
def test_what_etcd_holds_against_it_fails_the_proof(drills: DrillWorld, bend: object, check: str) -> None:
    """Each comparison alone is enough, and the failed proof is kept: it is evidence."""
    bend(drills)  # type: ignore[operator]

    outcome = drills.drill()

    assert outcome.proof.result is ProofResult.FAILED
    assert check in failed_checks(outcome)
    assert any(finding.startswith(f"drill.{check}") for finding in outcome.proof.findings)
    assert drills.kept is ProofResult.FAILED
    assert drills.world.catalogue.snapshots[-1].is_damaged


def test_damaged_object_fails_without_any_etcd(drills: DrillWorld) -> None:
    """Nothing is restored from bytes that are not those that were written."""
    key = drills.world.layout.data(drills.snapshot.id)
    body = bytearray(drills.world.store.body(key))
    body[len(body) // 2] ^= 1
    drills.world.store.plant(key, bytes(body))

    outcome = drills.drill()

    assert failed_checks(outcome) == ["stored"]
    assert drills.restorer.orders == []


@pytest.mark.parametrize(
    ("bend", "kind"),
    [
        (lambda d: setattr(d.restorer, "versions", []), ToolMissing),
        (lambda d: setattr(d.host, "versions", []), ToolMissing),
        (lambda d: d.restorer.failures.append(ToolFailed("no idea")), ToolFailed),
        (lambda d: setattr(d.world, "decoder", FakeDecoder()), IdentityMissing),
        (lambda d: d.world.cancellation.cancel("SIGTERM"), Cancelled),
    ],
    ids=["no etcdutl", "no etcd", "tool fails", "no identity", "stopped"],
)
def test_what_is_not_the_snapshots_fault_is_an_error_and_no_proof(
    drills: DrillWorld, bend: object, kind: type[EtcdDrError]
) -> None:
    """A missing tool must never make a good snapshot look damaged."""
    bend(drills)  # type: ignore[operator]

    with pytest.raises(kind):
        drills.drill()

    assert drills.kept is None


def test_hash_that_may_not_be_asked_for_is_asked_as_of_now(drills: DrillWorld) -> None:
    """etcd before 3.5.10 refuses the very revision it was compacted at."""
    drills.host.refuses_hash_at_revision = True

    assert drills.drill().is_restorable


def test_slow_drill_is_told_against_the_objective(drills: DrillWorld) -> None:
    """The proof passes; the record says that it took too long."""
    drills.restorer.restore = slowed(drills)  # type: ignore[method-assign]

    outcome = drills.drill(objective=timedelta(seconds=30))

    assert outcome.is_restorable
    assert outcome.record.rto_seconds == 45.0
    assert outcome.record.meets_objective is False


def slowed(drills: DrillWorld) -> object:
    restore = drills.restorer.restore

    def slow(*arguments: object, **named: object) -> None:
        drills.world.clock.advance(45)
        restore(*arguments, **named)  # type: ignore[arg-type]

    return slow


def test_scratch_copy_is_drilled_without_fetching(drills: DrillWorld, tmp_path: Path) -> None:
    """An operator without an identity drills what it has just saved; such a drill measures no RTO."""
    plain = drills.world.fetch(drills.snapshot, tmp_path / "plain.db").path
    drills.world.decoder = FakeDecoder()

    outcome = drills.drill(scratch=plain)

    assert outcome.is_restorable
    assert outcome.proof.made_from is ProofOrigin.SCRATCH
    assert outcome.record.rto_seconds is None
    assert plain.exists()


def test_store_that_keeps_no_proof_is_a_word_in_the_outcome(drills: DrillWorld) -> None:
    """Who may only read still learns the verdict."""
    drills.world.store.fail("put", StoreMisconfigured("mounted read-only", subject="file:///store"))

    outcome = drills.drill()

    assert outcome.is_restorable
    assert "read-only" in (outcome.not_recorded or "")


def test_remains_of_a_killed_drill_are_swept(drills: DrillWorld) -> None:
    """They are databases in clear."""
    remains = drills.rooms / "etcd-dr-room-0123456789abcdef"
    (remains / "drill.etcd" / "member").mkdir(parents=True)

    drills.drill()

    assert not remains.exists()


def recorded_moment(drills: DrillWorld) -> MomentToDrill:
    """Let two changes and another snapshot come behind the first one, and return a moment between them."""
    world, database = drills.world, drills.world.database
    log = RecordedLog(world.archive, drills.snapshot, database, encoder=world.encoder)
    database.put(b"/registry/configmaps/shop/a", b"one")
    log.follow(at=world.clock.now())
    place = database.put(b"/registry/configmaps/shop/a", b"two")
    log.follow(at=world.clock.now())
    world.clock.advance(100)
    log.store(until=world.clock.now())
    world.share(database)
    world.take()
    log.store(until=world.clock.now())
    found = moment_by_chance(world.catalogue, read_change_log(world.archive), random.Random(1))
    assert found is not None
    assert drills.snapshot.manifest.database.revision < (found.moment.revision or 0) <= place
    return found


def test_moment_between_two_snapshots_is_tried_beside_the_first(drills: DrillWorld) -> None:
    """And the log leads to the hash of the second one. The proof is of the first, with all that older versions read."""
    moment = recorded_moment(drills)

    outcome = drills.drill(moment=moment)

    kept = drills.world.catalogue.snapshots[0].newest_proofs[ProofLevel.RESTORABLE]
    assert outcome.is_restorable
    assert kept.drill is not None
    assert kept.drill.moment is not None
    assert kept.drill.moment.result is ProofResult.PASSED
    assert kept.drill.moment.compared_with == str(drills.world.catalogue.snapshots[1].id)
    assert len(drills.restorer.orders) == 2


def test_log_that_leads_nowhere_refutes_no_snapshot(drills: DrillWorld) -> None:
    """What is missing in the log is told beside the proof, which passed."""
    moment = recorded_moment(drills)
    segment = moment.moment.segments[0]
    drills.world.store.flip_bit(f"{drills.world.layout.stretch(segment.stretch)}{segment.name}", offset=-1)

    outcome = drills.drill(moment=moment)

    assert outcome.is_restorable
    assert outcome.failed_moment is not None
    assert not drills.world.catalogue.snapshots[0].is_damaged
