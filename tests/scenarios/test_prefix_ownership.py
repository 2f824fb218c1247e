"""Ownership of a store prefix. The marker lists the owner's cluster IDs, and a cluster is recognized by its data."""

from __future__ import annotations

import json
from copy import deepcopy
from pathlib import Path

import pytest

from builders.environment import ALICE, FakeEnvironment
from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.signatures import SignatureStatus, SignedRecord
from etcd_dr.domain.snapshots.catalog import ClusterMarker
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.errors import ForeignCluster, ManifestInvalid, StoreDenied
from fakes.codec import FakeDecoder
from fakes.etcd_database import EtcdDatabase
from fakes.signers import SigningUser, make_signatures

NEW_ID = 0x1234


@pytest.fixture
def env(tmp_path: Path) -> FakeEnvironment:
    """An environment that can encrypt but not decrypt, like the operator."""
    env = FakeEnvironment(tmp_path, keys=100)
    env.decoder = FakeDecoder(identities=())
    return env


def kubernetes(uid: str, *, prefix: str = "/registry", keys: int = 100) -> EtcdDatabase:
    """Return a Kubernetes database. The UID of its kube-system namespace identifies the cluster."""
    database = EtcdDatabase.with_keys(keys)
    metadata = {"name": "kube-system", "uid": uid}
    value = json.dumps({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}).encode()
    database.put(f"{prefix}/namespaces/kube-system".encode(), value)
    return database


def restored(database: EtcdDatabase) -> EtcdDatabase:
    """Return a copy after `etcdutl snapshot restore --bump-revision 1000000 --mark-compacted` and some writes."""
    database = deepcopy(database)
    database.revision += 1_000_000
    database.compact(database.revision)
    for number in range(30):
        database.put(b"/registry/pods/default/pod-%06d" % number, b"written since")
    return database


def rewritten(database: EtcdDatabase) -> EtcdDatabase:
    """Return a copy in which every key was overwritten and the history was compacted."""
    database = deepcopy(database)
    for number in range(100):
        database.put(b"/registry/pods/default/pod-%06d" % number, b"heartbeat")
    database.compact(database.revision)
    return database


ORIGINAL = EtcdDatabase.with_keys(100)
UNRELATED = EtcdDatabase.with_keys(300, value_bytes=40)
CUSTOM_PREFIX = kubernetes("a", prefix="/eu/k8s")
MISMATCH = "data does not match snapshot"


def assert_owns_prefix(env: FakeEnvironment) -> None:
    """Assert that the next snapshot succeeds without warnings, and that the marker has the current cluster ID."""
    assert not env.take_snapshot().warnings
    marker = ClusterMarker.model_validate(json.loads(env.store.body(env.layout.marker)))
    assert marker.etcd_cluster_ids[-1] == f"{env.cluster.cluster_id:x}"


def was_recognized_under_new_id(env: FakeEnvironment) -> bool:
    return any(event.fields["same_as"] for event in env.events.named("prefix.claimed")[1:])


@pytest.mark.parametrize(
    ("before", "after"),
    [
        pytest.param(ORIGINAL, restored(ORIGINAL), id="restored manually"),
        pytest.param(kubernetes("a"), kubernetes("a", keys=7), id="same kube-system UID"),
        pytest.param(CUSTOM_PREFIX, restored(CUSTOM_PREFIX), id="custom Kubernetes prefix"),
    ],
)
def test_recognizes_the_data_under_a_new_cluster_id_and_warns_once(
    env: FakeEnvironment, before: EtcdDatabase, after: EtcdDatabase
) -> None:
    env.set_database(before)
    env.take_snapshot()
    env.set_database(after)
    env.cluster.cluster_id = NEW_ID

    outcome = env.take_snapshot()

    assert outcome.warnings
    assert env.events.named("prefix.claimed")[1].fields["same_as"]
    assert_owns_prefix(env)


@pytest.mark.parametrize(
    ("before", "after"),
    [
        pytest.param(ORIGINAL, rewritten(ORIGINAL), id="all keys overwritten"),
        pytest.param(ORIGINAL, EtcdDatabase(), id="empty"),
        pytest.param(kubernetes("a"), kubernetes(""), id="namespaces are now encrypted"),
    ],
)
def test_accepts_the_same_cluster_id_if_the_data_cannot_be_compared(
    env: FakeEnvironment, before: EtcdDatabase, after: EtcdDatabase
) -> None:
    env.set_database(before)
    env.take_snapshot()
    env.set_database(after)

    env.take_snapshot()

    assert_owns_prefix(env)
    assert not was_recognized_under_new_id(env)


@pytest.mark.parametrize(
    ("before", "after", "has_new_id", "reason"),
    [
        pytest.param(ORIGINAL, EtcdDatabase(), True, "is empty", id="new ID, empty"),
        pytest.param(ORIGINAL, rewritten(ORIGINAL), True, "no data to compare", id="new ID, all keys overwritten"),
        pytest.param(ORIGINAL, UNRELATED, True, MISMATCH, id="new ID, unrelated data"),
        pytest.param(ORIGINAL, UNRELATED, False, MISMATCH, id="same ID, unrelated data"),
        pytest.param(kubernetes("a"), kubernetes("b"), False, MISMATCH, id="same ID, different kube-system UID"),
        pytest.param(kubernetes("a"), UNRELATED, False, MISMATCH, id="same ID, no longer Kubernetes"),
    ],
)
def test_rejects_a_different_cluster_until_the_user_accepts_it(
    env: FakeEnvironment, before: EtcdDatabase, after: EtcdDatabase, has_new_id: bool, reason: str
) -> None:
    env.set_database(before)
    env.take_snapshot()
    keys_before = env.store.keys
    env.store.calls.clear()
    env.set_database(after)
    if has_new_id:
        env.cluster.cluster_id = NEW_ID

    with pytest.raises(ForeignCluster, match=reason) as raised:
        env.take_snapshot()

    assert "--accept-new-cluster-id" in raised.value.next_step
    assert env.store.keys == keys_before
    if has_new_id:
        # Deleting the upload is not enough, because a bucket may retain it for years.
        assert not {"put", "commit"} & {operation for operation, _ in env.store.calls}

    outcome = env.take_snapshot(accept_new_cluster_id=True)

    assert not outcome.warnings
    assert_owns_prefix(env)
    assert not was_recognized_under_new_id(env)


def test_accepts_a_cluster_that_was_restored_without_a_revision_bump(env: FakeEnvironment) -> None:
    """k3s restores like this, so the newest snapshot has different data at the same revisions."""
    earlier_state = deepcopy(env.database)
    env.take_snapshot()
    for number in range(1000):
        env.database.put(b"/registry/events/%d" % number, b"first history")
    env.set_database(env.database)
    env.take_snapshot()
    for number in range(1000):
        earlier_state.put(b"/registry/leases/%d" % number, b"second history")
    env.set_database(earlier_state)

    env.take_snapshot()

    assert len(env.catalog.snapshots) == 3


def take_snapshot_without_fingerprint(env: FakeEnvironment) -> None:
    """Store a snapshot as an earlier release did. It can only be compared with a cluster by decrypting it."""
    manifest = env.take_snapshot().snapshot.manifest
    env.store.add_object(env.layout.manifest(manifest.snapshot_id), canonical_json(manifest.replace(expects=None)))


def test_decrypts_an_old_snapshot_to_recognize_a_restored_cluster(env: FakeEnvironment) -> None:
    take_snapshot_without_fingerprint(env)
    env.set_database(restored(env.database))
    env.cluster.cluster_id = NEW_ID
    env.decoder = FakeDecoder(identities=(ALICE,))

    assert env.take_snapshot().snapshot.content is not None


def test_decrypts_an_old_snapshot_to_reject_an_unrelated_cluster(env: FakeEnvironment) -> None:
    take_snapshot_without_fingerprint(env)
    env.set_database(UNRELATED)
    env.cluster.cluster_id = NEW_ID
    env.decoder = FakeDecoder(identities=(ALICE,))

    with pytest.raises(ForeignCluster) as raised:
        env.take_snapshot()

    assert "--identity" not in raised.value.next_step


@pytest.mark.parametrize("database", [restored(ORIGINAL), UNRELATED], ids=["restored", "unrelated"])
def test_suggests_an_identity_if_an_old_snapshot_cannot_be_decrypted(
    env: FakeEnvironment, database: EtcdDatabase
) -> None:
    take_snapshot_without_fingerprint(env)
    env.set_database(database)
    env.cluster.cluster_id = NEW_ID

    with pytest.raises(ForeignCluster) as raised:
        env.take_snapshot()

    assert "--identity" in raised.value.next_step


def test_fingerprint_reveals_no_keys_or_values(env: FakeEnvironment) -> None:
    """Manifests are unencrypted, so they contain one digest byte per record, which is too little to confirm a guess."""
    env.database.put(b"/app/password", b"hunter2")
    env.set_database(env.database)

    manifest = env.take_snapshot().snapshot.manifest

    content = manifest.expects.content
    assert 16 <= len(content.records) <= 32
    assert {len(record.split(":")[1]) for record in content.records} == {2}
    assert "pod" not in canonical_json(content).decode()
    assert Manifest.model_validate(json.loads(canonical_json(manifest))) == manifest


def test_marker_is_created_once_and_signed_once_a_key_is_available(env: FakeEnvironment) -> None:
    env.take_snapshot()
    marker = ClusterMarker.model_validate(json.loads(env.store.body(env.layout.marker)))
    trust_owner(env)

    for _ in range(2):
        env.take_snapshot()

    signed = SignedRecord.of(env.store.body(env.layout.marker))
    assert marker.etcd_cluster_ids == (format_etcd_id(env.cluster.cluster_id),)
    assert env.store.signatures.verify(signed, record_path=env.layout.signing_path(env.layout.marker)).signer == "owner"
    assert [event.fields["change"] for event in env.events.named("prefix.claimed")] == ["created", "signed"]


def trust_owner(env: FakeEnvironment, *, has_key: bool = True) -> None:
    owner = SigningUser(env.directory, "owner")
    env.store.signatures = make_signatures(env.directory, signing=owner if has_key else None, trusting=[owner])


def test_unsigned_foreign_marker_blocks_snapshots_until_the_user_overrides_it(env: FakeEnvironment) -> None:
    """The marker may really belong to another cluster, so it cannot be ignored."""
    trust_owner(env)
    forged = ClusterMarker(cluster="prod", etcd_cluster_ids=("1234",), created_at=env.clock.now(), created_by="mallory")
    env.store.add_object(env.layout.marker, canonical_json(forged))

    with pytest.raises(ForeignCluster) as raised:
        env.take_snapshot()
    env.take_snapshot(accept_new_cluster_id=True)

    assert "has no trusted signature" in raised.value.next_step
    assert SignedRecord.of(env.store.body(env.layout.marker)).signature


def test_warns_about_an_unsigned_snapshot_if_signatures_are_required(env: FakeEnvironment) -> None:
    """A manual snapshot before an upgrade would otherwise appear usable, although a recovery would skip it."""
    trust_owner(env, has_key=False)

    unsigned = env.take_snapshot()

    [warning] = unsigned.warnings
    assert unsigned.snapshot.signature.status is SignatureStatus.UNSIGNED
    assert warning.endswith(f"snapshot sign --cluster prod {unsigned.snapshot.id}")


def test_keeps_the_snapshot_if_newest_json_cannot_be_written(env: FakeEnvironment) -> None:
    """An event is logged, because a deletion of this snapshot could go undetected."""
    trust_owner(env)
    env.store.fail_key("newest.json", StoreDenied("not allowed"))

    outcome = env.take_snapshot()

    assert env.catalog.snapshots[0].id == outcome.snapshot.id
    assert env.events.named("snapshot.not_named")[0].fields["error_code"] == "store.denied"


def test_warns_about_a_cluster_id_from_before_a_recovery(env: FakeEnvironment) -> None:
    """A member of the old cluster may still be running."""
    env.take_snapshot()
    old = env.cluster.cluster_id
    old_data = env.database.copy()
    env.database.bump_revision(1_000_000)
    env.set_database(env.database)
    env.cluster.cluster_id = 0x1234
    recovered = env.take_snapshot(accept_new_cluster_id=True).snapshot
    env.set_database(old_data)
    env.cluster.cluster_id = old

    outcome = env.take_snapshot()

    assert any(str(recovered.id) in warning for warning in outcome.warnings)


def test_requested_id_and_then_the_marker_select_one_of_two_clusters(env: FakeEnvironment) -> None:
    """A recovery specifies its cluster ID, which applies even if most endpoints belong to the other cluster."""
    env.cluster["m1"].cluster_id = 0x9999
    env.cluster["m2"].cluster_id = 0x9999

    explicit = env.take_snapshot(cluster_id=env.cluster.cluster_id)
    later = env.take_snapshot()

    assert explicit.source.observed.label == later.source.observed.label == "m3"
    assert any("9999" in warning for warning in later.warnings)


def test_invalid_marker_blocks_snapshots_until_it_is_deleted(env: FakeEnvironment) -> None:
    env.store.add_object(env.layout.marker, b"x")

    with pytest.raises(ManifestInvalid) as caught:
        env.take_snapshot()
    env.store.delete(env.layout.marker)

    assert f"aws s3 rm {caught.value.subject}" in caught.value.next_step
    assert env.take_snapshot().snapshot.is_verified
