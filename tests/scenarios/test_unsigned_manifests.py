"""With trusted signers, an unsigned manifest does not influence a recovery while a trusted snapshot exists."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from builders.environment import ALICE
from builders.recovery import OTHER_LOCK, RecoveryHarness
from etcd_dr.adapters.control_plane_files import LocalControlPlaneFileSource, NodeControlPlaneFileSource
from etcd_dr.cli.recovery.nodes import _newest_manifest, _with_stored_platform
from etcd_dr.config.connections import ControlPlaneSection
from etcd_dr.config.target import Target
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.recovery.candidate import MissingControlPlaneFiles
from etcd_dr.domain.signatures import SignedRecord
from etcd_dr.domain.snapshots.file_coverage import IDENTITY_FILES
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import RecoveryLocked
from etcd_dr.workflows.control_plane_files import ControlPlaneFileRequest, find_missing_control_plane_files
from etcd_dr.workflows.snapshots.sign import attest_snapshot, check_for_signing
from fakes.codec import FakeEncoder
from fakes.signers import SigningUser, make_signatures

MALLORY = "age1mallory"


class SignedRecovery(RecoveryHarness):
    """Only `owner` is trusted. The first snapshot, which every harness has, is unsigned."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.owner = SigningUser(directory, "owner")
        self.store.signatures = self.owner.signatures(trusting=[self.owner])

    def save_signed(self) -> Snapshot:
        self.save_snapshot()
        return self.snapshot

    def save_unsigned(self, *, recipient: str = ALICE, files: tuple[str, ...] = ()) -> Snapshot:
        """Save a snapshot on a machine without the signing key. `files` are the names of its control-plane files."""
        paths = [self.directory / name for name in files]
        for path in paths:
            path.parent.mkdir(exist_ok=True)
            path.write_text("content")
        request = ControlPlaneFileRequest([LocalControlPlaneFileSource(list(map(str, paths)))]) if files else None
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(self.store, "signatures", make_signatures(self.directory))
            patch.setattr(self, "encoder", FakeEncoder(recipients=(recipient,)))
            self.save_snapshot(control_plane_files=request)
        return self.snapshot

    def rewrite_manifest(self, *, is_signed: bool = False, **changes: object) -> None:
        """Replace the manifest of the newest snapshot. `changes` are JSON fields."""
        key = self.layout.manifest(self.snapshot.id)
        body = SignedRecord.of(self.store.body(key)).body
        if changes:
            body = json.dumps(json.loads(body) | changes).encode()
        if is_signed:
            body = self.store.signatures.sign(body, record_path=self.layout.signing_path(key))
        self.store.add_object(key, body)

    def attest(self) -> None:
        candidate = check_for_signing(self.catalog.unsigned[-1], dependencies=self.ports)
        attest_snapshot(candidate, by="alice", archive=self.archive)


@pytest.fixture
def recovery(tmp_path: Path) -> SignedRecovery:
    return SignedRecovery(tmp_path)


# The manifest that is restored


@pytest.mark.parametrize("is_attested", [False, True], ids=["signed", "attested"])
def test_manifest_that_is_replaced_after_planning_is_rejected(recovery: SignedRecovery, is_attested: bool) -> None:
    """The digest of the database is unchanged, but the manifest also describes the control-plane files."""
    if is_attested:
        recovery.attest()
    else:
        recovery.save_signed()
    plan = recovery.restore_plan()
    recovery.rewrite_manifest(taken_by="mallory")

    error = recovery.run_expecting_failure(plan)

    assert "no longer trusted" in str(error)
    assert "place_data" not in recovery.node_calls


def test_manifest_that_is_trusted_through_an_attestation_is_restored(recovery: SignedRecovery) -> None:
    recovery.attest()

    recovery.run()

    assert recovery.plan.source.signed_by == "owner"
    assert recovery.is_recovered()


def test_manifest_that_is_trusted_through_a_later_manifest_is_restored(recovery: SignedRecovery) -> None:
    restored = recovery.save_signed()
    plan = recovery.restore_plan()
    recovery.save_signed()
    recovery.snapshot = restored
    recovery.rewrite_manifest()
    recovery.store.lose(recovery.layout.newest)

    recovery.run(plan)

    assert plan.source.signed_by == "owner"
    assert recovery.is_recovered()


def test_missing_file_does_not_come_from_a_newer_unsigned_snapshot(recovery: SignedRecovery) -> None:
    path = "/etc/kubernetes/pki/ca.key"
    files = recovery.control_plane.node("cp2").files
    request = ControlPlaneFileRequest([NodeControlPlaneFileSource(lambda: recovery.control_plane, paths=[path])])
    files[path] = b"genuine"
    recovery.save_snapshot(control_plane_files=request)
    stored = recovery.snapshot.manifest.control_plane_files
    files[path] = b"forged"
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(recovery.store, "signatures", make_signatures(recovery.directory))
        recovery.save_snapshot(control_plane_files=request)
    del files[path]
    missing = find_missing_control_plane_files(recovery.control_plane, stored, deadline=1.0)

    recovery.run(recovery.rebuild_plan(MissingControlPlaneFiles(missing, can_be_opened=True)))

    assert files[path] == b"genuine"


# The platform


@pytest.mark.parametrize(("has_trusted", "platform"), [(True, "static-pod"), (False, "systemd")])
def test_unsigned_manifest_chooses_the_platform_of_blank_machines_only_if_none_is_trusted(
    recovery: SignedRecovery, has_trusted: bool, platform: str
) -> None:
    if has_trusted:
        recovery.save_signed()
    recovery.save_unsigned(files=("etcd.service", *IDENTITY_FILES))
    target = Target(control_plane=ControlPlaneSection(platform="static-pod", nodes=[{"name": "cp9"}]))

    assert _with_stored_platform(target, [], recovery.archive).control_plane.platform == platform


def test_unsigned_manifest_does_not_describe_the_cluster_if_the_trusted_snapshot_lists_no_members(
    recovery: SignedRecovery,
) -> None:
    """An imported snapshot has no members. The chosen manifest decides whether the nodes are treated as Talos."""
    trusted = recovery.save_signed()
    recovery.rewrite_manifest(topology=[], is_signed=True)
    recovery.save_unsigned()

    assert _newest_manifest(recovery.archive).id == trusted.manifest.id


def test_unsigned_manifest_describes_the_cluster_if_none_is_trusted(recovery: SignedRecovery) -> None:
    assert _newest_manifest(recovery.archive).id == recovery.snapshot.manifest.id


# The lock


def test_unsigned_lock_blocks_a_recovery(recovery: SignedRecovery) -> None:
    recovery.save_signed()
    recovery.store.add_object(f"{recovery.layout.recoveries}lock.json", canonical_json(OTHER_LOCK))

    with pytest.raises(RecoveryLocked):
        recovery.run()
