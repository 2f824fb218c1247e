"""Companions from gathering to bringing back; the API server's key files are tried on the Secrets of each snapshot."""

from __future__ import annotations

import stat
from dataclasses import replace
from pathlib import Path

import pytest

from builders.environment import FakeEnvironment
from etcd_dr.adapters.companions import LocalCompanionSource
from etcd_dr.adapters.kubernetes.encryption import read_keys
from etcd_dr.adapters.local_files import AtomicFileSink
from etcd_dr.config.cluster import CompanionsSection
from etcd_dr.domain.snapshots.companions import CompanionFile, CompanionLimits
from etcd_dr.domain.snapshots.manifest import KeyFileTrial
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationResult
from etcd_dr.errors import ConfigError, FileUnreadable, IdentityMissing, SnapshotDamaged, StoreFull, UsageError
from etcd_dr.ports.context import Cancellation
from etcd_dr.ports.files import GatheredFiles
from etcd_dr.workflows.companions import CompanionRequest, check_companions, extract_companions, read_companions
from etcd_dr.workflows.snapshots.key_files import KeyFiles
from etcd_dr.workflows.snapshots.removal import build_removal_record, delete_objects
from etcd_dr.workflows.snapshots.take import SnapshotOutcome, TakeSnapshotRequest, take_snapshot
from etcd_dr.workflows.snapshots.verify import verify_snapshot
from fakes.codec import FakeDecoder, FakeEncoder
from fakes.sealed_values import encryption_config, seal

KEY = b"-----BEGIN EC PRIVATE KEY-----"


@pytest.fixture
def pki(tmp_path: Path) -> Path:
    directory = tmp_path / "pki"
    directory.mkdir()
    (directory / "ca.key").write_bytes(KEY)
    (directory / "ca.crt").write_bytes(b"public")
    return directory


@pytest.fixture
def world(tmp_path: Path) -> FakeEnvironment:
    return FakeEnvironment(tmp_path, keys=100)


def take(world: FakeEnvironment, *patterns: object, **settings: bool) -> SnapshotOutcome:
    order = CompanionRequest(
        [LocalCompanionSource(list(map(str, patterns)))], CompanionsSection.model_validate(settings)
    )
    return take_with(world, companions=order)


def take_with(world: FakeEnvironment, **ports: object) -> SnapshotOutcome:
    return take_snapshot(
        TakeSnapshotRequest(reason="on-demand", taken_by="test"), dependencies=replace(world.ports, **ports)
    )


def test_companions_lie_encrypted_beside_the_data_come_back_and_go_with_it(world: FakeEnvironment, pki: Path) -> None:
    """The manifest names them without their content; extracted they are their owner's only, and overwrite nothing."""
    snapshot = take(world, pki).snapshot
    facts = snapshot.manifest.companions

    files = read_companions(world.archive, snapshot.id, facts, decoder=world.decoder)
    written = extract_companions(files, world.directory / "out", sink=AtomicFileSink())

    assert [entry.name for entry in facts.files] == [f"local{pki}/ca.crt", f"local{pki}/ca.key"]
    assert not any(KEY in world.store.body(key) for key in world.store.keys)
    assert [path.read_bytes() for path in written] == [b"public", KEY]
    assert {stat.S_IMODE(path.stat().st_mode) for path in written} == {0o600}
    with pytest.raises(UsageError):
        extract_companions(files, pki, sink=AtomicFileSink())
    with pytest.raises(IdentityMissing):
        read_companions(world.archive, snapshot.id, facts, decoder=FakeDecoder())
    delete_objects(world.archive, build_removal_record(snapshot, at=world.clock.now(), by="alice", reason=""))
    assert world.has_left_nothing


def test_missing_file_is_a_warning_unless_it_is_required(world: FakeEnvironment, pki: Path) -> None:
    """That is known before the first byte is asked of a member. Else the database is worth having without it."""
    with pytest.raises(FileUnreadable, match="required"):
        take(world, pki / "gone", required=True)
    assert (world.catalog.snapshots, world.cluster.calls) == ((), [])

    outcome = take(world, pki / "ca.key", pki / "gone")

    assert [each.name for each in outcome.snapshot.manifest.companions.missing] == [f"local{pki}/gone"]
    assert any("gone" in warning for warning in outcome.warnings)


def test_private_keys_are_not_stored_in_clear_unless_it_was_said(world: FakeEnvironment, pki: Path) -> None:
    """Whoever reads the store would have the cluster."""
    world.encoder = FakeEncoder(recipients=())

    with pytest.raises(ConfigError, match="stored unencrypted"):
        take(world, pki)
    assert take(world, pki, allow_unencrypted=True).snapshot.manifest.companions is not None


def test_store_that_fails_at_the_companions_leaves_nothing(world: FakeEnvironment, pki: Path) -> None:
    """Data without a manifest would only wait for the sweep."""
    world.store.fail("put", StoreFull("no room", subject="s3://bucket"), times=2)

    with pytest.raises(StoreFull):
        take(world, pki)

    assert list(world.store.list(world.layout.snapshots)) == []


def test_changed_companions_are_found_and_refused(world: FakeEnvironment, pki: Path) -> None:
    snapshot = take(world, pki).snapshot
    facts = snapshot.manifest.companions
    key = world.layout.companions(snapshot.id)
    world.store.plant(key, world.store.body(key)[:-1] + b"x")

    answer = check_companions(world.archive, snapshot.id, facts)
    with pytest.raises(SnapshotDamaged):
        read_companions(world.archive, snapshot.id, facts, decoder=world.decoder)

    assert answer.result is VerificationResult.FAILED
    verified = world.verify(snapshot)
    assert verified.has_damaged_companions
    assert not verified.is_damaged


OLD, NEW = bytes(range(32)), bytes(32)
NAME = "cp1/etc/kubernetes/enc/enc.yaml"


class Files:
    """Implements ports.machine.CompanionSource."""

    def __init__(self, **bodies: bytes) -> None:
        """Each node has another file at the same place."""
        self._files = tuple(CompanionFile(NAME.replace("cp1", node), 0o600, body) for node, body in bodies.items())

    def gather(self, *, limits: CompanionLimits, cancellation: Cancellation) -> GatheredFiles:
        return GatheredFiles(self._files)


def put(world: FakeEnvironment, *values: bytes) -> None:
    """Write Secrets, the oldest first."""
    for number, value in enumerate(values):
        world.database.put(f"/registry/secrets/shop/s{number}".encode(), value)
    world.share(world.database)


def tried(world: FakeEnvironment, *, named: Path | None = None, **bodies: bytes) -> SnapshotOutcome:
    key_files = KeyFiles(read_keys, LocalCompanionSource([str(named)]) if named else None)
    return take_with(world, companions=CompanionRequest([Files(**bodies)]) if bodies else None, key_files=key_files)


def found(outcome: SnapshotOutcome) -> dict[str, tuple[int, int]]:
    """Return of each file how many values it opens, and how many were tried."""
    return {each.name.partition("/")[0]: (each.opened, each.tried) for each in outcome.snapshot.manifest.key_files}


WITH_OLD, WITH_NEW = (encryption_config(("aescbc", "key1", secret)) for secret in (OLD, NEW))
ROTATED, MANY = "rotated-2026-03-09T09:46:54Z", [seal("aescbc", OLD, nonce=number) for number in range(20)]
# The Secrets, the file of each node, and for each node how many values its file opens of how many that were tried.
TRIALS = [
    pytest.param(MANY, [WITH_NEW], [(0, 5)], id="overwritten with another key of the same name"),
    pytest.param(
        [seal("aescbc", OLD), seal("aescbc", NEW, name=ROTATED)],
        [encryption_config(("aescbc", ROTATED, NEW), ("aescbc", "key1", OLD))],
        [(2, 2)],
        id="the right file opens all",
    ),
    pytest.param(
        [seal("secretbox", OLD)],
        [*(encryption_config(("secretbox", "key1", secret)) for secret in (OLD, NEW)), b"", encryption_config()],
        [(1, 1), (0, 1), (0, 1), (0, 1)],
        id="each node has its own file",
    ),
    pytest.param([], [WITH_NEW], [], id="no Secret"),
    pytest.param([b"k8s\0in clear"], [WITH_NEW], [], id="Secrets in clear"),
    pytest.param(
        [b"k8s:enc:kms:v2:vault:\x0a\x05bytes", b"k8s:enc:kms:v1:vault:\x00\x05bytes"], [WITH_NEW], [], id="KMS"
    ),
]


@pytest.mark.parametrize(("secrets", "files", "opened"), TRIALS)
def test_key_files_are_tried_and_a_wrong_one_costs_no_snapshot(
    world: FakeEnvironment, secrets: list[bytes], files: list[bytes], opened: list[tuple[int, int]]
) -> None:
    put(world, *secrets)

    outcome = tried(world, **{f"cp{number}": body for number, body in enumerate(files)})

    assert found(outcome) == {f"cp{number}": each for number, each in enumerate(opened)}
    is_wrong = any(opens < of for opens, of in opened)
    assert any("enc.yaml" in each for each in outcome.warnings) == bool(outcome.warnings) == is_wrong
    assert outcome.snapshot.is_verified
    assert world.catalog.snapshots[-1].manifest.key_files == outcome.snapshot.manifest.key_files


def test_key_that_was_taken_out_too_early_is_missed(world: FakeEnvironment) -> None:
    """After a rotation an old Secret that nobody wrote anew still needs the old key."""
    put(world, seal("aescbc", OLD), *(seal("aescbc", NEW, name="key2", nonce=number) for number in range(50)))

    [trial] = tried(world, cp1=encryption_config(("aescbc", "key2", NEW))).snapshot.manifest.key_files

    assert (trial.opened, trial.tried, trial.problem) == (5, 6, "missing key aescbc key1")


def test_deleted_and_rewritten_secrets_need_no_key(world: FakeEnvironment) -> None:
    """Their old versions are there until the next compaction."""
    put(world, seal("aescbc", OLD), seal("aescbc", OLD))
    put(world, seal("aescbc", NEW, name="key2"))
    world.database.delete(b"/registry/secrets/shop/s1")
    world.share(world.database)

    assert found(tried(world, cp1=encryption_config(("aescbc", "key2", NEW)))) == {"cp1": (1, 1)}


def test_file_that_is_only_named_is_tried_and_not_stored(world: FakeEnvironment, tmp_path: Path) -> None:
    """Where that cannot be read, there is none for a recovery either."""
    put(world, seal("aescbc", OLD))
    file = tmp_path / "keys"
    file.write_bytes(WITH_OLD)

    outcome, gone = tried(world, named=file), tried(world, named=tmp_path / "gone")

    assert found(outcome) == {"local": (1, 1)}
    assert outcome.snapshot.manifest.companions is None
    assert found(gone) == {"local": (0, 1)}


def test_verification_tries_the_stored_files_where_it_has_the_key(world: FakeEnvironment) -> None:
    """Also of a snapshot that was taken before they were tried; without the key it says what was found then."""
    put(world, seal("aescbc", OLD))
    untried = take_with(world, companions=CompanionRequest([Files(cp1=WITH_NEW)])).snapshot

    def verified(decoder: FakeDecoder) -> tuple[KeyFileTrial, ...]:
        ports = replace(world.ports, decoder=decoder, key_files=KeyFiles(read_keys))
        outcome = verify_snapshot(untried, up_to=VerificationLevel.INTACT, dependencies=ports)
        assert not outcome.is_damaged
        return outcome.key_files

    assert untried.manifest.key_files == ()
    assert [each.opened for each in verified(world.decoder)] == [0]
    assert verified(FakeDecoder()) == ()
