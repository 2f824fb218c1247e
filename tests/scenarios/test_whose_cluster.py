"""A cluster is known again by what it holds: by hand it is restored under a new id, or under one that others have, too."""

from __future__ import annotations

import json
from collections.abc import Callable
from copy import deepcopy
from pathlib import Path

import pytest

from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.snapshots.catalogue import ClusterMarker
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.errors import ForeignCluster
from fakes.codec import FakeDecoder
from fakes.etcd_database import EtcdDatabase
from scenarios.world import ALICE, World

NEW_ID = 0x1234
Change = Callable[[EtcdDatabase], EtcdDatabase]


@pytest.fixture
def world(tmp_path: Path) -> World:
    """An operator: it encrypts, and cannot decrypt."""
    world = World(tmp_path, keys=100)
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
        pytest.param(None, rewritten, NEW_ID, "no data that could be compared", id="nothing to compare"),
        pytest.param(None, other, NEW_ID, "other data", id="another cluster"),
        pytest.param(None, other, None, "other data", id="another cluster with the same id"),
        pytest.param(kubernetes("a"), lambda _: kubernetes("b"), None, "other data", id="another Kubernetes, same id"),
        pytest.param(kubernetes("a"), other, None, "other data", id="no Kubernetes any more"),
        pytest.param(kubernetes("a"), lambda _: kubernetes(""), None, "", id="namespaces encrypted since"),
    ],
)
def test_cluster_is_known_by_its_content(
    world: World, before: EtcdDatabase | None, change: Change, cluster_id: int | None, why_not: str
) -> None:
    """The same one goes on by itself, and says so once; of another one nothing is kept, and a person can decide otherwise."""
    world.share(before or world.database)
    world.take()
    kept = world.store.keys
    world.share(change(world.database))
    world.cluster.cluster_id = cluster_id or world.cluster.cluster_id

    if why_not:
        with pytest.raises(ForeignCluster, match=why_not) as refused:
            world.take()
        assert world.store.keys == kept
        assert "--accept-new-cluster-id" in refused.value.next_step
    outcome = world.take(accept_new_cluster_id=bool(why_not))
    again = world.take()

    marker = ClusterMarker.read(json.loads(world.store.body(world.layout.marker)))
    assert marker.etcd_cluster_ids[-1] == f"{world.cluster.cluster_id:x}"
    told = [event.fields["same_as"] for event in world.events.of("prefix.claimed")][1:]
    assert bool(told and told[0]) == bool(cluster_id and not why_not)
    assert bool(outcome.warnings) == bool(cluster_id and not why_not)
    assert not again.warnings


def test_nothing_of_an_unknown_cluster_is_uploaded_before_it_is_known(world: World) -> None:
    """A bucket may keep for years what is put into it."""
    world.take()
    world.share(other(world.database))
    world.cluster.cluster_id = NEW_ID
    world.store.calls.clear()

    with pytest.raises(ForeignCluster):
        world.take()

    assert not {"put", "commit"} & {operation for operation, _ in world.store.calls}


def test_older_moment_goes_on_under_its_revisions(world: World) -> None:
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

    assert len(world.catalogue.snapshots) == 3


@pytest.mark.parametrize("can_open", [True, False])
@pytest.mark.parametrize("change", [restored, other])
def test_snapshot_of_an_earlier_release_is_opened_where_that_is_possible(
    world: World, can_open: bool, change: Change
) -> None:
    """Its manifest has nothing noted down. Where it cannot be opened, a person brings the key, or decides."""
    taken = world.take().snapshot.manifest
    key = world.layout.manifest(taken.snapshot_id)
    world.store.plant(key, canonical_json(taken.but(expects=None)))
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


def test_manifest_tells_no_key_and_confirms_no_guess(world: World) -> None:
    """Manifests are not encrypted: of a record there is one byte of a digest."""
    world.database.put(b"/app/password", b"hunter2")
    world.share(world.database)

    manifest = world.take().snapshot.manifest

    assert manifest.expects is not None
    content = manifest.expects.content
    assert content is not None
    assert 16 <= len(content.records) <= 32
    assert {len(noted.split(":")[1]) for noted in content.records} == {2}
    assert "pod" not in canonical_json(content).decode()
    assert Manifest.read(json.loads(canonical_json(manifest))) == manifest
