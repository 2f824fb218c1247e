"""Storing and extracting control-plane files, and testing an EncryptionConfiguration against a snapshot's Secrets."""

from __future__ import annotations

import stat
from dataclasses import replace
from pathlib import Path

import pytest

from builders.environment import FakeEnvironment
from builders.sealing import unsealer_for
from etcd_dr.adapters.control_plane_files import LocalControlPlaneFileSource
from etcd_dr.adapters.kubernetes.encryption import read_keys
from etcd_dr.adapters.local_files import AtomicFileSink
from etcd_dr.config.cluster import ControlPlaneFilesSection
from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFile, ControlPlaneFileLimits
from etcd_dr.domain.snapshots.manifest import KeyFileTrial
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationResult
from etcd_dr.errors import ConfigError, FileUnreadable, IdentityMissing, SnapshotDamaged, StoreFull, UsageError
from etcd_dr.ports.context import Cancellation
from etcd_dr.ports.files import GatheredFiles
from etcd_dr.workflows.control_plane_files import (
    ControlPlaneFileRequest,
    check_control_plane_files,
    extract_control_plane_files,
    read_control_plane_files,
)
from etcd_dr.workflows.snapshots.key_files import KeyFiles
from etcd_dr.workflows.snapshots.removal import build_removal_record, delete_objects
from etcd_dr.workflows.snapshots.take import SnapshotOutcome, TakeSnapshotRequest, take_snapshot
from etcd_dr.workflows.snapshots.verify import verify_snapshot
from fakes.codec import FakeDecoder, FakeEncoder
from fakes.encrypted_values import encrypt_value, encryption_config

PRIVATE_KEY = b"-----BEGIN EC PRIVATE KEY-----"


@pytest.fixture
def pki(tmp_path: Path) -> Path:
    directory = tmp_path / "pki"
    directory.mkdir()
    (directory / "ca.key").write_bytes(PRIVATE_KEY)
    (directory / "ca.crt").write_bytes(b"public")
    return directory


@pytest.fixture
def env(tmp_path: Path) -> FakeEnvironment:
    return FakeEnvironment(tmp_path, keys=100)


def take_with_control_plane_files(
    env: FakeEnvironment, *paths: Path, required: bool = False, allow_unencrypted: bool = False
) -> SnapshotOutcome:
    source = LocalControlPlaneFileSource([str(path) for path in paths])
    settings = ControlPlaneFilesSection(required=required, allow_unencrypted=allow_unencrypted)
    return take(env, control_plane_files=ControlPlaneFileRequest([source], settings))


def take(
    env: FakeEnvironment, *, control_plane_files: ControlPlaneFileRequest | None, key_files: KeyFiles | None = None
) -> SnapshotOutcome:
    request = TakeSnapshotRequest(reason="on-demand", taken_by="test")
    return take_snapshot(
        request, dependencies=replace(env.ports, control_plane_files=control_plane_files, key_files=key_files)
    )


def test_control_plane_files_are_encrypted_extracted_and_deleted_with_the_snapshot(
    env: FakeEnvironment, pki: Path
) -> None:
    """The manifest lists only their names. Extracted files are private and never overwrite existing files."""
    snapshot = take_with_control_plane_files(env, pki).snapshot
    facts = snapshot.manifest.control_plane_files

    files = read_control_plane_files(env.archive, snapshot.id, facts, decoder=env.decoder)
    written = extract_control_plane_files(files, env.directory / "out", sink=AtomicFileSink())

    assert [entry.name for entry in facts.files] == [f"local{pki}/ca.crt", f"local{pki}/ca.key"]
    assert not any(PRIVATE_KEY in env.store.body(key) for key in env.store.keys)
    assert [path.read_bytes() for path in written] == [b"public", PRIVATE_KEY]
    assert {stat.S_IMODE(path.stat().st_mode) for path in written} == {0o600}
    with pytest.raises(UsageError):
        extract_control_plane_files(files, pki, sink=AtomicFileSink())
    with pytest.raises(IdentityMissing):
        read_control_plane_files(env.archive, snapshot.id, facts, decoder=FakeDecoder())
    delete_objects(env.archive, build_removal_record(snapshot, at=env.clock.now(), by="alice", reason=""))
    assert env.has_no_leftovers


def test_missing_file_is_a_warning_unless_it_is_required(env: FakeEnvironment, pki: Path) -> None:
    """Required files are checked before a member is contacted.

    Without an optional file, the database is still useful.
    """
    with pytest.raises(FileUnreadable, match="required"):
        take_with_control_plane_files(env, pki / "gone", required=True)
    assert env.catalog.snapshots == ()
    assert env.cluster.calls == []

    outcome = take_with_control_plane_files(env, pki / "ca.key", pki / "gone")

    assert [file.name for file in outcome.snapshot.manifest.control_plane_files.missing] == [f"local{pki}/gone"]
    assert any("gone" in warning for warning in outcome.warnings)


def test_storing_control_plane_files_unencrypted_must_be_allowed_explicitly(env: FakeEnvironment, pki: Path) -> None:
    """Anyone who can read the store would get the cluster's private keys."""
    env.encoder = FakeEncoder(recipients=())

    with pytest.raises(ConfigError, match="stored unencrypted"):
        take_with_control_plane_files(env, pki)
    assert (
        take_with_control_plane_files(env, pki, allow_unencrypted=True).snapshot.manifest.control_plane_files
        is not None
    )


def test_failed_control_plane_file_upload_leaves_no_objects(env: FakeEnvironment, pki: Path) -> None:
    """Data without a manifest would be unusable, and would remain until the next cleanup."""
    env.store.fail("put", StoreFull("quota exceeded", subject="s3://bucket"), times=2)

    with pytest.raises(StoreFull):
        take_with_control_plane_files(env, pki)

    assert list(env.store.list(env.layout.snapshots)) == []


def test_modified_control_plane_files_are_rejected_but_the_database_stays_usable(
    env: FakeEnvironment, pki: Path
) -> None:
    snapshot = take_with_control_plane_files(env, pki).snapshot
    facts = snapshot.manifest.control_plane_files
    key = env.layout.control_plane_files(snapshot.id)
    env.store.add_object(key, env.store.body(key)[:-1] + b"x")

    check = check_control_plane_files(env.archive, snapshot.id, facts)
    with pytest.raises(SnapshotDamaged):
        read_control_plane_files(env.archive, snapshot.id, facts, decoder=env.decoder)

    assert check.result is VerificationResult.FAILED
    verified = env.verify(snapshot)
    assert verified.has_damaged_control_plane_files
    assert not verified.is_damaged


OLD_KEY = bytes(range(32))
NEW_KEY = bytes(32)


class FakeKeyFileSource:
    """A ControlPlaneFileSource that provides an EncryptionConfiguration for each node."""

    def __init__(self, configs: dict[str, bytes]) -> None:
        self._files = tuple(
            ControlPlaneFile(f"{node}/etc/kubernetes/enc/enc.yaml", 0o600, body) for node, body in configs.items()
        )

    def gather(self, *, limits: ControlPlaneFileLimits, cancellation: Cancellation) -> GatheredFiles:
        return GatheredFiles(self._files)


def put_secrets(env: FakeEnvironment, *values: bytes) -> None:
    """Write one Secret for each value, in order."""
    for number, value in enumerate(values):
        env.database.put(f"/registry/secrets/shop/s{number}".encode(), value)
    env.set_database(env.database)


def take_with_key_files(
    env: FakeEnvironment, configs: dict[str, bytes] | None = None, *, local_file: Path | None = None
) -> SnapshotOutcome:
    """Take a snapshot. `configs` maps node names to control-plane files. `local_file` is tested but not stored."""
    key_files = KeyFiles(read_keys, LocalControlPlaneFileSource([str(local_file)]) if local_file else None)
    control_plane_files = ControlPlaneFileRequest([FakeKeyFileSource(configs)]) if configs else None
    return take(env, control_plane_files=control_plane_files, key_files=key_files)


def decryption_counts(outcome: SnapshotOutcome) -> dict[str, tuple[int, int]]:
    """Return the numbers of decrypted and tested Secrets for each node's file."""
    return {trial.name.partition("/")[0]: (trial.opened, trial.tried) for trial in outcome.snapshot.manifest.key_files}


OLD_CONFIG = encryption_config(("aescbc", "key1", OLD_KEY))
NEW_CONFIG = encryption_config(("aescbc", "key1", NEW_KEY))
ROTATED_NAME = "rotated-2026-03-09T09:46:54Z"
MANY_SECRETS = [encrypt_value("aescbc", OLD_KEY, nonce=number) for number in range(20)]
# Each case has the Secrets, the file of each node, and the (decrypted, tested) counts of each node.
TRIALS = [
    pytest.param(MANY_SECRETS, [NEW_CONFIG], [(0, 5)], id="overwritten with another key of the same name"),
    pytest.param(
        [encrypt_value("aescbc", OLD_KEY), encrypt_value("aescbc", NEW_KEY, name=ROTATED_NAME)],
        [encryption_config(("aescbc", ROTATED_NAME, NEW_KEY), ("aescbc", "key1", OLD_KEY))],
        [(2, 2)],
        id="file with all keys",
    ),
    pytest.param(
        [encrypt_value("secretbox", OLD_KEY)],
        [
            *(encryption_config(("secretbox", "key1", secret)) for secret in (OLD_KEY, NEW_KEY)),
            b"",
            encryption_config(),
        ],
        [(1, 1), (0, 1), (0, 1), (0, 1)],
        id="different file on each node",
    ),
    pytest.param([], [NEW_CONFIG], [], id="no Secret"),
    pytest.param([b"k8s\0unencrypted"], [NEW_CONFIG], [], id="unencrypted Secrets"),
    pytest.param(
        [b"k8s:enc:kms:v2:vault:\x0a\x05bytes", b"k8s:enc:kms:v1:vault:\x00\x05bytes"], [NEW_CONFIG], [], id="KMS"
    ),
]


@pytest.mark.parametrize(("secrets", "files", "expected_counts"), TRIALS)
def test_key_files_are_tested_and_a_mismatch_is_only_a_warning(
    env: FakeEnvironment, secrets: list[bytes], files: list[bytes], expected_counts: list[tuple[int, int]]
) -> None:
    put_secrets(env, *secrets)

    outcome = take_with_key_files(env, {f"cp{number}": body for number, body in enumerate(files)})

    assert decryption_counts(outcome) == {f"cp{number}": counts for number, counts in enumerate(expected_counts)}
    has_mismatch = any(decrypted < tested for decrypted, tested in expected_counts)
    assert bool(outcome.warnings) == has_mismatch
    assert any("enc.yaml" in warning for warning in outcome.warnings) == has_mismatch
    assert outcome.snapshot.is_verified
    assert env.catalog.snapshots[-1].manifest.key_files == outcome.snapshot.manifest.key_files


def test_detects_a_key_that_was_removed_too_early(env: FakeEnvironment) -> None:
    """After a rotation, a Secret that has not been rewritten still needs the old key."""
    put_secrets(
        env,
        encrypt_value("aescbc", OLD_KEY),
        *(encrypt_value("aescbc", NEW_KEY, name="key2", nonce=number) for number in range(50)),
    )

    outcome = take_with_key_files(env, {"cp1": encryption_config(("aescbc", "key2", NEW_KEY))})

    [trial] = unsealer_for(outcome.snapshot).unseal(outcome.snapshot.manifest).key_files
    assert trial.opened == 5
    assert trial.tried == 6
    assert trial.problem == "missing key aescbc key1"


def test_deleted_and_rewritten_secrets_need_no_key(env: FakeEnvironment) -> None:
    """Their old revisions remain in the database until the next compaction."""
    put_secrets(env, encrypt_value("aescbc", OLD_KEY), encrypt_value("aescbc", OLD_KEY))
    put_secrets(env, encrypt_value("aescbc", NEW_KEY, name="key2"))
    env.database.delete(b"/registry/secrets/shop/s1")
    env.set_database(env.database)

    outcome = take_with_key_files(env, {"cp1": encryption_config(("aescbc", "key2", NEW_KEY))})

    assert decryption_counts(outcome) == {"cp1": (1, 1)}


def test_key_file_that_is_not_a_control_plane_file_is_tested_but_not_stored(
    env: FakeEnvironment, tmp_path: Path
) -> None:
    """An unreadable file counts as a failure, because a recovery could not use it either."""
    put_secrets(env, encrypt_value("aescbc", OLD_KEY))
    file = tmp_path / "keys"
    file.write_bytes(OLD_CONFIG)

    outcome = take_with_key_files(env, local_file=file)
    missing = take_with_key_files(env, local_file=tmp_path / "missing")

    assert decryption_counts(outcome) == {"local": (1, 1)}
    assert outcome.snapshot.manifest.control_plane_files is None
    assert decryption_counts(missing) == {"local": (0, 1)}


def test_verification_tests_stored_key_files_if_it_can_decrypt_them(env: FakeEnvironment) -> None:
    """Without the identity, verification reports the results in the manifest. This manifest has none."""
    put_secrets(env, encrypt_value("aescbc", OLD_KEY))
    untested = take(env, control_plane_files=ControlPlaneFileRequest([FakeKeyFileSource({"cp1": NEW_CONFIG})])).snapshot

    def verify_key_files(decoder: FakeDecoder) -> tuple[KeyFileTrial, ...]:
        ports = replace(env.ports, decoder=decoder, key_files=KeyFiles(read_keys))
        outcome = verify_snapshot(untested, up_to=VerificationLevel.INTACT, dependencies=ports)
        assert not outcome.is_damaged
        return outcome.key_files

    assert untested.manifest.key_files == ()
    assert [trial.opened for trial in verify_key_files(env.decoder)] == [0]
    assert verify_key_files(FakeDecoder()) == ()
