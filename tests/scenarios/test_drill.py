"""Restore drills: passed checks, failed checks, errors that are not the snapshot's fault, and cleanup."""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from builders.environment import FakeEnvironment
from etcd_dr import errors
from etcd_dr.adapters.control_plane_files import LocalControlPlaneFileSource
from etcd_dr.adapters.kubernetes.encryption import read_keys
from etcd_dr.adapters.local_files import AtomicFileSink
from etcd_dr.adapters.scratch import LocalScratchDirectories
from etcd_dr.config.cluster import DrillSection
from etcd_dr.domain.changes.selection import DrillRestorePoint, pick_random_restore_point
from etcd_dr.domain.snapshots.snapshot import Snapshot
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
from fakes.encrypted_values import KEY, encrypt_value, encryption_config
from fakes.member_host import FakeMemberHost
from fakes.restorer import FakeRestorer

PODS = [b"/registry/pods/default/pod-%06d" % number for number in range(300)]


class DrillRunner:
    """Runs drills with a fake etcdutl (`restorer`) and a fake etcd (`host`)."""

    def __init__(self, env: FakeEnvironment) -> None:
        self._env = env
        self.restorer = FakeRestorer()
        self.host = FakeMemberHost()
        self.work_directory = env.directory / "drills"
        self.work_directory.mkdir()

    def run(
        self,
        snapshot: Snapshot,
        *,
        key_file: LocalControlPlaneFileSource | None = None,
        objective: timedelta | None = None,
        scratch: Path | None = None,
        restore_point: DrillRestorePoint | None = None,
    ) -> DrillOutcome:
        dependencies = replace(
            self._env.ports,
            files=AtomicFileSink(),
            directories=LocalScratchDirectories(self.work_directory),
            restorer=self.restorer,
            host=self.host,
            key_files=KeyFiles(read_keys, key_file),
        )
        return drill_restore(
            snapshot,
            dependencies=dependencies,
            settings=DrillSection(sample_keys=50),
            objective=objective,
            scratch=scratch,
            restore_point=restore_point,
        )


@pytest.fixture
def env(tmp_path: Path) -> FakeEnvironment:
    env = FakeEnvironment(tmp_path, keys=len(PODS))
    env.database.delete(PODS[7])
    return env


@pytest.fixture
def snapshot(env: FakeEnvironment) -> Snapshot:
    return env.take_snapshot().snapshot


@pytest.fixture
def drill(env: FakeEnvironment) -> Iterator[DrillRunner]:
    """A runner that must have no leftover files or running members when the test finishes."""
    runner = DrillRunner(env)
    yield runner
    assert list(runner.work_directory.iterdir()) == []
    assert not runner.host.running


def stored_drill_result(env: FakeEnvironment) -> Verification | None:
    """Return the latest drill result of the oldest snapshot in the store."""
    return env.catalog.snapshots[0].newest_verifications.get(VerificationLevel.RESTORABLE)


def failed_checks(outcome: DrillOutcome) -> list[str]:
    return [check.name for check in outcome.checks if check.passed is False]


def assert_failure_is_recorded(env: FakeEnvironment, outcome: DrillOutcome, *, check: str) -> None:
    assert check in failed_checks(outcome)
    assert outcome.verification.result is VerificationResult.FAILED
    assert any(finding.startswith(f"drill.{check}") for finding in outcome.verification.findings)
    assert stored_drill_result(env).result is VerificationResult.FAILED
    assert env.catalog.snapshots[0].is_damaged


def test_records_an_intact_snapshot_as_restorable(env: FakeEnvironment, drill: DrillRunner, snapshot: Snapshot) -> None:
    # The files of a killed drill contain an unencrypted database, so the next drill must delete them.
    (drill.work_directory / "etcd-dr-room-0123456789abcdef" / "drill.etcd" / "member").mkdir(parents=True)

    outcome = drill.run(snapshot)

    assert outcome.is_restorable
    checks = [check.name for check in outcome.checks]
    assert checks == ["stored", "intact", "restored", "started", "manifest", "revision", "hash", "keys", "sample"]
    assert env.catalog.snapshots[0].level is VerificationLevel.RESTORABLE
    assert stored_drill_result(env) == outcome.verification
    assert outcome.record.keys_compared > 30
    assert set(outcome.record.phases) == {"fetching", "verifying", "restoring", "starting", "comparing"}


def test_restores_a_single_member_with_a_new_cluster_token(drill: DrillRunner, snapshot: Snapshot) -> None:
    """With the old token, members of the original cluster could connect to the restored member."""
    drill.run(snapshot)
    drill.run(snapshot)

    first, second = drill.restorer.requests
    assert first.token != second.token
    assert list(first.initial_cluster) == ["drill"]
    assert first.bump_revision == 0


def test_fails_if_the_hash_differs(env: FakeEnvironment, drill: DrillRunner, snapshot: Snapshot) -> None:
    drill.host.hash_flaw = 1

    outcome = drill.run(snapshot)

    assert_failure_is_recorded(env, outcome, check="hash")


def test_fails_if_keys_are_missing(env: FakeEnvironment, drill: DrillRunner, snapshot: Snapshot) -> None:
    drill.host.missing_keys.update(PODS)

    outcome = drill.run(snapshot)

    assert_failure_is_recorded(env, outcome, check="keys")


def test_fails_if_sampled_values_differ(env: FakeEnvironment, drill: DrillRunner, snapshot: Snapshot) -> None:
    drill.host.changed_keys.update(PODS)

    outcome = drill.run(snapshot)

    assert_failure_is_recorded(env, outcome, check="sample")


def test_fails_if_etcd_does_not_start(env: FakeEnvironment, drill: DrillRunner, snapshot: Snapshot) -> None:
    drill.host.crashes_on_start = True

    outcome = drill.run(snapshot)

    assert_failure_is_recorded(env, outcome, check="started")


def test_fails_if_etcdutl_reports_damage(env: FakeEnvironment, drill: DrillRunner, snapshot: Snapshot) -> None:
    drill.restorer.failures.append(errors.SnapshotDamaged("invalid database"))

    outcome = drill.run(snapshot)

    assert_failure_is_recorded(env, outcome, check="restored")


def test_fails_without_restoring_if_the_stored_object_is_corrupt(
    env: FakeEnvironment, drill: DrillRunner, snapshot: Snapshot
) -> None:
    env.store.flip_bit(env.layout.data(snapshot.id), offset=500)

    outcome = drill.run(snapshot)

    assert_failure_is_recorded(env, outcome, check="stored")
    assert failed_checks(outcome) == ["stored"]
    assert drill.restorer.requests == []


def test_records_no_result_if_etcdutl_is_missing(env: FakeEnvironment, drill: DrillRunner, snapshot: Snapshot) -> None:
    drill.restorer.versions = []

    with pytest.raises(errors.ToolMissing):
        drill.run(snapshot)

    assert stored_drill_result(env) is None


def test_records_no_result_if_etcd_is_missing(env: FakeEnvironment, drill: DrillRunner, snapshot: Snapshot) -> None:
    drill.host.versions = []

    with pytest.raises(errors.ToolMissing):
        drill.run(snapshot)

    assert stored_drill_result(env) is None


def test_records_no_result_if_etcdutl_crashes(env: FakeEnvironment, drill: DrillRunner, snapshot: Snapshot) -> None:
    drill.restorer.failures.append(errors.ToolFailed("etcdutl crashed"))

    with pytest.raises(errors.ToolFailed):
        drill.run(snapshot)

    assert stored_drill_result(env) is None


def test_records_no_result_without_an_identity(env: FakeEnvironment, drill: DrillRunner, snapshot: Snapshot) -> None:
    env.decoder = FakeDecoder(identities=())

    with pytest.raises(errors.IdentityMissing):
        drill.run(snapshot)

    assert stored_drill_result(env) is None


def test_records_no_result_if_canceled(env: FakeEnvironment, drill: DrillRunner, snapshot: Snapshot) -> None:
    env.cancellation.cancel("SIGTERM")

    with pytest.raises(errors.Cancelled):
        drill.run(snapshot)

    assert stored_drill_result(env) is None


def test_reports_a_wrong_key_file_without_failing(env: FakeEnvironment, drill: DrillRunner, tmp_path: Path) -> None:
    """The snapshot itself is intact, and a failed drill would exclude it from every recovery."""
    env.database.put(KEY, encrypt_value("aescbc", bytes(32)))
    env.set_database(env.database)
    snapshot = env.take_snapshot().snapshot
    (tmp_path / "enc.yaml").write_bytes(encryption_config(("aescbc", "key1", bytes(range(32)))))

    outcome = drill.run(snapshot, key_file=LocalControlPlaneFileSource([str(tmp_path / "enc.yaml")]))

    [trial] = outcome.key_files
    assert trial.tried == 1
    assert trial.opened == 0
    assert outcome.is_restorable


def test_passes_if_etcd_cannot_hash_at_the_compact_revision(drill: DrillRunner, snapshot: Snapshot) -> None:
    """etcd before 3.5.10 rejects this request."""
    drill.host.rejects_hash_at_revision = True

    outcome = drill.run(snapshot)

    assert outcome.is_restorable
    assert outcome.store_error_message is None


def test_returns_the_result_if_the_store_is_read_only(
    env: FakeEnvironment, drill: DrillRunner, snapshot: Snapshot
) -> None:
    env.store.fail("put", errors.StoreMisconfigured("read-only", subject="fake://"), times=10)

    outcome = drill.run(snapshot)

    assert outcome.is_restorable
    assert outcome.store_error_message == "fake://: read-only"


def test_slow_drill_passes_but_misses_the_objective(
    env: FakeEnvironment, drill: DrillRunner, snapshot: Snapshot
) -> None:
    restore = drill.restorer.restore

    def slow_restore(*args: Any, **kwargs: Any) -> None:
        env.clock.advance(45)
        restore(*args, **kwargs)

    drill.restorer.restore = slow_restore  # type: ignore[method-assign]

    outcome = drill.run(snapshot, objective=timedelta(seconds=30))

    assert outcome.is_restorable
    assert outcome.record.rto_seconds == 45.0
    assert outcome.record.meets_objective is False


def test_drills_a_scratch_copy_without_fetching(
    env: FakeEnvironment, drill: DrillRunner, snapshot: Snapshot, tmp_path: Path
) -> None:
    """An operator without an identity drills the file that it just saved. Such a drill cannot measure the RTO."""
    plain = env.fetch(snapshot, tmp_path / "plain.db").path
    env.decoder = FakeDecoder()

    outcome = drill.run(snapshot, scratch=plain)

    assert outcome.is_restorable
    assert outcome.verification.made_from is VerificationOrigin.SCRATCH
    assert outcome.record.rto_seconds is None
    assert plain.exists()


def record_restore_point(env: FakeEnvironment, base: Snapshot) -> DrillRestorePoint:
    """Record two changes after `base`, take a second snapshot, and return a restore point between the snapshots."""
    database = env.database
    log = RecordedLog(env.archive, base, database, encoder=env.encoder)
    database.put(b"/registry/configmaps/shop/a", b"one")
    log.receive_changes(at=env.clock.now())
    last_revision = database.put(b"/registry/configmaps/shop/a", b"two")
    log.receive_changes(at=env.clock.now())
    env.clock.advance(100)
    log.store(until=env.clock.now())
    env.set_database(database)
    env.take_snapshot()
    log.store(until=env.clock.now())
    point = pick_random_restore_point(env.catalog, read_change_log(env.archive), random.Random(1))
    assert point is not None
    assert base.manifest.database.revision < (point.restore_point.revision or 0) <= last_revision
    return point


def test_drills_a_restore_point_in_addition_to_its_base_snapshot(
    env: FakeEnvironment, drill: DrillRunner, snapshot: Snapshot
) -> None:
    """The replayed log must match the next snapshot's hash.

    The result is part of the base snapshot's verification, which keeps all fields that older releases read.
    """
    point = record_restore_point(env, snapshot)

    outcome = drill.run(snapshot, restore_point=point)

    trial = stored_drill_result(env).drill.restore_point
    assert outcome.is_restorable
    assert len(drill.restorer.requests) == 2
    assert trial.result is VerificationResult.PASSED
    assert trial.compared_with == str(env.catalog.snapshots[1].id)


def test_corrupt_change_log_does_not_mark_the_snapshot_as_damaged(
    env: FakeEnvironment, drill: DrillRunner, snapshot: Snapshot
) -> None:
    point = record_restore_point(env, snapshot)
    segment = point.restore_point.segments[0]
    env.store.flip_bit(f"{env.layout.recording(segment.recording_id)}{segment.name}", offset=-1)

    outcome = drill.run(snapshot, restore_point=point)

    assert outcome.is_restorable
    assert outcome.failed_restore_point is not None
    assert not env.catalog.snapshots[0].is_damaged
