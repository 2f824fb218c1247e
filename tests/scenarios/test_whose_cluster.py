"""Whose prefix it is: the marker says it, and a cluster is known again by what it holds, under whichever id."""

from __future__ import annotations

import json
from collections.abc import Callable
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
from fakes.signers import Person, signatures_of
from rows import bend

NEW_ID = 0x1234
Change = Callable[[EtcdDatabase], EtcdDatabase]


@pytest.fixture
def world(tmp_path: Path) -> FakeEnvironment:
    """An operator: it encrypts, and cannot decrypt."""
    world = FakeEnvironment(tmp_path, keys=100)
    world.decoder = FakeDecoder(identities=())
    return world


def kubernetes(uid: str, *, prefix: str = "/registry", keys: int = 100) -> EtcdDatabase:
    """Return a database with the namespace by whose uid a cluster is known."""
    database = EtcdDatabase.of_keys(keys)
    metadata = {"name": "kube-system", "uid": uid}
    value = json.dumps({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}).encode()
    database.put(f"{prefix}/namespaces/kube-system".encode(), value)
    return database


def restored(database: EtcdDatabase) -> EtcdDatabase:
    """Return it after `etcdutl snapshot restore --bump-revision 1000000 --mark-compacted`, and some writes."""
    database = deepcopy(database)
    database.revision += 1_000_000
    database.compact(database.revision)
    for number in range(30):
        database.put(b"/registry/pods/default/pod-%06d" % number, b"written since")
    return database


def other(_: EtcdDatabase) -> EtcdDatabase:
    return EtcdDatabase.of_keys(300, value_bytes=40)


def rewritten(database: EtcdDatabase) -> EtcdDatabase:
    """Return it after each of its keys was written again, and a compaction."""
    database = deepcopy(database)
    for number in range(100):
        database.put(b"/registry/pods/default/pod-%06d" % number, b"heartbeat")
    database.compact(database.revision)
    return database


@pytest.mark.parametrize(
    ("before", "change", "cluster_id", "why_not"),
    [
        pytest.param(None, restored, NEW_ID, "", id="restored by hand"),
        pytest.param(kubernetes("a"), lambda _: kubernetes("a", keys=7), NEW_ID, "", id="Kubernetes"),
        pytest.param(kubernetes("a", prefix="/eu/k8s"), restored, NEW_ID, "", id="another prefix"),
        pytest.param(None, rewritten, None, "", id="nothing to compare under its id"),
        pytest.param(None, lambda _: EtcdDatabase(), None, "", id="empty under its id"),
        pytest.param(None, lambda _: EtcdDatabase(), NEW_ID, "is empty", id="began anew"),
        pytest.param(None, rewritten, NEW_ID, "no data to compare", id="nothing to compare"),
        pytest.param(None, other, NEW_ID, "data does not match snapshot", id="another cluster"),
        pytest.param(None, other, None, "data does not match snapshot", id="another cluster with the same id"),
        pytest.param(
            kubernetes("a"),
            lambda _: kubernetes("b"),
            None,
            "data does not match snapshot",
            id="another Kubernetes, same id",
        ),
        pytest.param(kubernetes("a"), other, None, "data does not match snapshot", id="no Kubernetes any more"),
        pytest.param(kubernetes("a"), lambda _: kubernetes(""), None, "", id="namespaces encrypted since"),
    ],
)
def test_cluster_is_known_by_its_content(
    world: FakeEnvironment, before: EtcdDatabase | None, change: Change, cluster_id: int | None, why_not: str
) -> None:
    """The same one goes on by itself, and says so once; of another one nothing is kept, and a person can decide otherwise."""
    world.share(before or world.database)
    world.take()
    kept = world.store.keys
    world.store.calls.clear()
    world.share(change(world.database))
    world.cluster.cluster_id = cluster_id or world.cluster.cluster_id

    if why_not:
        with pytest.raises(ForeignCluster, match=why_not) as refused:
            world.take()
        assert world.store.keys == kept
        is_uploaded = {"put", "commit"} & {operation for operation, _ in world.store.calls}
        assert not (cluster_id and is_uploaded), "a bucket may keep for years what is put into it"
        assert "--accept-new-cluster-id" in refused.value.next_step
    outcome = world.take(accept_new_cluster_id=bool(why_not))
    again = world.take()

    marker = ClusterMarker.model_validate(json.loads(world.store.body(world.layout.marker)))
    assert marker.etcd_cluster_ids[-1] == f"{world.cluster.cluster_id:x}"
    told = [event.fields["same_as"] for event in world.events.of("prefix.claimed")][1:]
    assert bool(told and told[0]) == bool(cluster_id and not why_not)
    assert bool(outcome.warnings) == bool(cluster_id and not why_not)
    assert not again.warnings


def test_older_moment_goes_on_under_its_revisions(world: FakeEnvironment) -> None:
    """k3s restores without raising them: what the newest snapshot has there is another history."""
    then = deepcopy(world.database)
    world.take()
    for number in range(1000):
        world.database.put(b"/registry/events/%d" % number, b"first history")
    world.share(world.database)
    world.take()
    for number in range(1000):
        then.put(b"/registry/leases/%d" % number, b"second history")
    world.share(then)

    world.take()

    assert len(world.catalog.snapshots) == 3


@pytest.mark.parametrize("can_open", [True, False])
@pytest.mark.parametrize("change", [restored, other])
def test_snapshot_of_an_earlier_release_is_opened_where_that_is_possible(
    world: FakeEnvironment, can_open: bool, change: Change
) -> None:
    """Its manifest has nothing noted down. Where it cannot be opened, a person brings the key, or decides."""
    taken = world.take().snapshot.manifest
    key = world.layout.manifest(taken.snapshot_id)
    world.store.plant(key, canonical_json(taken.replace(expects=None)))
    world.share(change(world.database))
    world.cluster.cluster_id = NEW_ID
    if can_open:
        world.decoder = FakeDecoder(identities=(ALICE,))

    if can_open and change is restored:
        assert world.take().snapshot.content is not None
    else:
        with pytest.raises(ForeignCluster) as refused:
            world.take()
        assert ("--identity" in refused.value.next_step) is not can_open


def test_manifest_tells_no_key_and_confirms_no_guess(world: FakeEnvironment) -> None:
    """Manifests are not encrypted: of a record there is one byte of a digest."""
    world.database.put(b"/app/password", b"hunter2")
    world.share(world.database)

    manifest = world.take().snapshot.manifest

    content = manifest.expects.content
    assert 16 <= len(content.records) <= 32
    assert {len(noted.split(":")[1]) for noted in content.records} == {2}
    assert "pod" not in canonical_json(content).decode()
    assert Manifest.model_validate(json.loads(canonical_json(manifest))) == manifest


def test_first_snapshot_claims_the_prefix_and_the_first_one_with_a_key_signs_the_claim(world: FakeEnvironment) -> None:
    """An event says so, and the save after that finds nothing to do."""
    world.take()
    marker = ClusterMarker.model_validate(json.loads(world.store.body(world.layout.marker)))
    trust_owner(world)

    for _ in range(2):
        world.take()

    signed = SignedRecord.of(world.store.body(world.layout.marker))
    assert marker.etcd_cluster_ids == (format_etcd_id(world.cluster.cluster_id),)
    assert (
        world.store.signatures.verify(signed, record_path=world.layout.signing_path(world.layout.marker)).signer
        == "owner"
    )
    assert [event.fields["change"] for event in world.events.of("prefix.claimed")] == ["created", "signed"]


def trust_owner(world: FakeEnvironment, *, has_key: bool = True) -> None:
    owner = Person(world.directory, "owner")
    world.store.signatures = signatures_of(world.directory, signing=owner if has_key else None, trusting=[owner])


def test_marker_of_a_stranger_stops_saves_until_a_person_decides(world: FakeEnvironment) -> None:
    """It might be another cluster's in earnest; the error says that nobody vouches for it, and the way on signs it."""
    trust_owner(world)
    forged = ClusterMarker(
        cluster="prod", etcd_cluster_ids=("1234",), created_at=world.clock.now(), created_by="mallory"
    )
    world.store.plant(world.layout.marker, canonical_json(forged))

    with pytest.raises(ForeignCluster) as refused:
        world.take()
    world.take(accept_new_cluster_id=True)

    assert "has no trusted signature" in refused.value.next_step
    assert SignedRecord.of(world.store.body(world.layout.marker)).signature


def test_whoever_saves_without_a_key_where_signers_are_trusted_is_told(world: FakeEnvironment) -> None:
    """Saved by hand before an upgrade, it looks proven, and no recovery would take it."""
    trust_owner(world, has_key=False)

    unsigned = world.take()

    [warning] = unsigned.warnings
    assert unsigned.snapshot.signature.status is SignatureStatus.UNSIGNED
    assert warning.endswith(f"snapshot sign --cluster prod {unsigned.snapshot.id}")


def test_snapshot_is_not_lost_for_the_record_of_the_newest(world: FakeEnvironment) -> None:
    """That it may vanish unseen is an event."""
    trust_owner(world)
    world.store.fail_key("newest.json", StoreDenied("not allowed"))

    outcome = world.take()

    assert world.catalog.snapshots[0].id == outcome.snapshot.id
    assert world.events.of("snapshot.not_named")[0].fields["error_code"] == "store.denied"


def test_old_cluster_after_a_recovery_is_warned_about(world: FakeEnvironment) -> None:
    """A straggler of the cluster before the recovery may still be running."""
    world.take()
    old = world.cluster.cluster_id
    world.cluster.cluster_id = 0x1234
    world.take(accept_new_cluster_id=True)
    world.cluster.cluster_id = old

    outcome = world.take()

    assert any("recovery" in warning for warning in outcome.warnings)


def test_order_and_then_the_marker_decide_between_endpoints_of_two_clusters(world: FakeEnvironment) -> None:
    """A recovery knows which one it works on, also where the other has the majority; that is left out with a reason."""
    bend(world, "cluster.m1.cluster_id=0x9999; cluster.m2.cluster_id=0x9999")

    named, later = world.take(cluster_id=world.cluster.cluster_id), world.take()

    assert named.source.observed.label == later.source.observed.label == "m3"
    assert any("9999" in refused.reason for refused in later.choice.rejected)


def test_a_damaged_marker_says_how_to_mend_it(world: FakeEnvironment) -> None:
    """Nothing is saved below a prefix of unknown ownership, and the way out is one deletion."""
    world.store.plant(world.layout.marker, b"x")

    with pytest.raises(ManifestInvalid) as caught:
        world.take()
    world.store.delete(world.layout.marker)

    assert f"aws s3 rm {caught.value.subject}" in caught.value.next_step
    assert world.take().snapshot.is_verified
