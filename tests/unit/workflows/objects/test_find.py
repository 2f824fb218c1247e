"""Objects found in a database: alive, just deleted, version by version, and of the right one of several clusters."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from etcd_dr import boltdb
from etcd_dr.boltdb.peek import FileVersions
from etcd_dr.domain.objects.readable import decode_locally
from etcd_dr.domain.objects.selector import ObjectSelector
from etcd_dr.errors import UsageError
from etcd_dr.workflows.objects.find import (
    ClusterChoice,
    DecryptValue,
    MatchedObjects,
    ObjectDatabase,
    ObjectHistory,
    find_at,
    find_before_deletion,
    find_deleted,
    find_live,
    versions_of,
)
from fakes.etcd_history import EtcdHistory
from fakes.objects import GOING, entry, file_of, owner

SHOP, TEAM = ObjectSelector(namespaces=("shop",)), {"team": "shop"}


class Cluster(EtcdHistory):
    """Objects written one after the other, as an API server writes them."""

    def write(self, what: str, **fields: Any) -> bytes:
        key, value = entry(what, **fields)
        self.put(key, value)
        return key

    def config(self, name: str, value: str = "1", **fields: Any) -> bytes:
        return self.write(f"ConfigMap/{name}", data={"x": value}, **fields)

    def delete_namespace(self, *keys: bytes) -> None:
        """Delete it as Kubernetes does: a mark first, then what is in it, then the namespace."""
        namespace = self.write("Namespace/shop", deletionTimestamp=GOING)
        self.config("a", "written on the way out")
        for key in (*keys, namespace):
            self.delete(key)

    def find(self, how: Callable[..., Any], wanted: ObjectSelector = SHOP, *opener: DecryptValue) -> Any:
        with boltdb.open_versions(file_of(self)) as versions:
            return how(ObjectDatabase(versions, *opener), wanted)


@pytest.fixture
def cluster() -> Cluster:
    made = Cluster()
    made.write("Namespace/shop", labels=TEAM)
    return made


def named(name: str, *namespaces: str) -> ObjectSelector:
    return ObjectSelector(namespaces, names=(("cm", name),))


def contents(objects: MatchedObjects) -> dict[str, str]:
    """Return what the ConfigMaps hold."""
    return {each.name: decode_locally(each)["data"]["x"] for each in objects.objects if each.kind == "ConfigMap"}


def test_living_objects_come_with_their_namespace(cluster: Cluster) -> None:
    """It may be needed, and is none of those that were asked for."""
    cluster.config("a")
    cluster.config("b", namespace="other")

    live = cluster.find(find_live, ObjectSelector(namespaces=("shop",), kinds=("cm",)))

    assert (contents(live), [each.name for each in live.prerequisites]) == ({"a": "1"}, ["shop"])


def test_deleted_namespace_is_found_as_it_was_before_it_began_to_go(cluster: Cluster) -> None:
    cluster.delete_namespace(cluster.config("a", "good"), cluster.config("b", "good"))

    gone = cluster.find(find_deleted)

    assert contents(gone) == contents(cluster.find(find_before_deletion)) == {"a": "good", "b": "good"}
    assert [each.labels for each in gone.objects if each.kind == "Namespace"] == [TEAM]
    assert {deletion.deleted_with for deletion in gone.deletions.values()} == {"namespace shop", ""}


def test_deletion_that_began_before_the_compaction_is_undone(cluster: Cluster) -> None:
    """The object is as it was on its way out. What still hangs there was meant to go, unless it is named."""
    key, _ = (cluster.config(name, deletionTimestamp=GOING) for name in ("gone", "hangs"))
    cluster.write("Namespace/shop", labels=TEAM, deletionTimestamp=GOING)
    cluster.compact(cluster.revision)
    cluster.delete(key)
    cluster.config("hangs", "2", deletionTimestamp=GOING)
    cluster.write("Namespace/shop", labels=TEAM, annotations={"still": "going"}, deletionTimestamp=GOING)

    gone = cluster.find(find_deleted)

    assert (contents(gone), [each.labels for each in gone.prerequisites]) == ({"gone": "1"}, [TEAM])
    assert contents(cluster.find(find_deleted, named("hangs"))) == {"hangs": "1"}


def test_namespace_that_was_lost_twice_comes_back_from_both_lives(cluster: Cluster) -> None:
    cluster.delete_namespace(cluster.config("a", "first"), cluster.config("b", "first"))
    cluster.write("Namespace/shop", labels={"team": "new"})
    cluster.delete_namespace(cluster.config("a", "second"))

    gone = cluster.find(find_deleted)

    assert contents(gone) == {"a": "second", "b": "first"}
    assert [each.labels for each in gone.prerequisites] == [{"team": "new"}]


def test_what_went_with_its_owner_comes_back_with_it(cluster: Cluster) -> None:
    """The garbage collector deletes it some seconds later, and what it owned itself after that."""
    keys = [cluster.config("root", uid="root")]
    for name, above in (("child", "root"), ("leaf", "child")):
        keys += [cluster.config(name, uid=name, ownerReferences=[owner(f"ConfigMap/{above}", above, controller=False)])]
    keys += [cluster.config("other")]
    alive = cluster.find(find_before_deletion, named("root", "shop"))
    for key in keys:
        cluster.delete(key)

    gone = cluster.find(find_deleted, named("root", "shop"))

    assert contents(alive) == contents(gone) == {"root": "1", "child": "1", "leaf": "1"}
    assert [each.deleted_with for each in gone.deletions.values()] == ["", "configmap/root", "configmap/child"]


def test_snapshot_has_what_was_deleted_by_itself_only_by_name(cluster: Cluster) -> None:
    """It may have been meant."""
    cluster.delete(cluster.config("a"))
    cluster.config("b")

    assert [contents(cluster.find(find_before_deletion, each)) for each in (SHOP, named("a"))] == [
        {"b": "1"},
        {"a": "1"},
    ]


def test_versions_of_an_object_go_back_to_the_compaction(cluster: Cluster) -> None:
    """Each with how often it had been written; a deletion has no object."""
    cluster.config("a", "1")
    cluster.config("a", "2")
    cluster.compact(cluster.revision)
    cluster.delete(cluster.config("a", "3"))

    [versions] = cluster.find(versions_of, named("a")).values()

    assert [(each.writes, each.stored is None) for each in versions] == [(0, True), (3, False), (2, False)]


def test_sealed_values_are_opened_with_their_key_or_told_by_its_name(cluster: Cluster) -> None:
    (key, value), wanted = entry("Secret"), ObjectSelector(names=(("secret", "a"),))
    cluster.put(key, b"k8s:enc:aescbc:v1:key1:sealed")

    [closed] = cluster.find(find_live, wanted).objects
    [opened] = cluster.find(find_live, wanted, lambda each, sealed: value if each == key else sealed).objects

    assert (closed.encrypted, opened.encrypted, closed.identity) == ("aescbc key1", "", opened.identity)


CONFIGS = ObjectSelector(namespaces=("shop",), kinds=("cm",))
PREFIXES = ("/k8s", "/k8s/eu/prod", "/k8s/prod.example")


def several_clusters() -> Cluster:
    """Return an etcd of several clusters, each of which had the ConfigMap `settings` of its own, and lost it."""
    written = Cluster()
    for prefix in PREFIXES:
        for name in ("default", "kube-system", "shop"):
            written.write(f"Namespace/{name}", uid=f"{prefix} {name}", prefix=prefix)
        written.config("kept", prefix, prefix=prefix)
        written.delete(written.config("settings", prefix, prefix=prefix))
    for name in ("default", "kube-system"):  # a definition may be of `namespaces`, too
        written.write(f"tenancy.example/v1 Namespace/{name}", prefix="/k8s")
    return written


@pytest.fixture
def shared() -> Iterator[FileVersions]:
    with boltdb.open_versions(file_of(several_clusters())) as versions:
        yield versions


@pytest.mark.parametrize("prefix", PREFIXES)
def test_cluster_of_the_api_server_is_given_its_own_objects(shared: FileVersions, prefix: str) -> None:
    """Its kube-system has the same uid in both places."""
    choice = ClusterChoice(server_uid=lambda: f"{prefix} kube-system")
    objects = choice.database(shared)

    assert contents(find_deleted(choice.history(shared), CONFIGS)) == {"settings": prefix}
    assert contents(find_before_deletion(objects, named("settings"))) == {"settings": prefix}
    assert contents(find_live(objects, CONFIGS)) == {"kept": prefix}
    assert contents(find_at(objects, CONFIGS, shared.revision)) == {"kept": prefix}
    assert {key.startswith(f"{prefix}/configmaps/".encode()) for key in versions_of(objects, CONFIGS)} == {True}


def test_nothing_is_chosen_where_it_is_not_clear_which_is_meant(shared: FileVersions) -> None:
    """The prefixes are named, and one of them decides."""
    with pytest.raises(UsageError) as refused:
        ClusterChoice(server_uid=lambda: "another cluster").database(shared)
    with pytest.raises(UsageError):
        ClusterChoice("/registry").history(shared)

    assert all(f"--etcd-prefix {prefix}" in refused.value.next_step for prefix in PREFIXES)
    assert contents(find_live(ClusterChoice("k8s/eu/prod/").database(shared), CONFIGS)) == {"kept": "/k8s/eu/prod"}
    assert [each.keys.prefix for each in ClusterChoice().databases(shared)] == list(PREFIXES)
    living = [
        decode_locally(each)["data"]["x"] for _, each in ClusterChoice().live_objects(shared) if CONFIGS.matches(each)
    ]
    assert sorted(living) == list(PREFIXES)
    assert list(ClusterChoice().live_objects(shared, max_buffered=1)) == list(ClusterChoice().live_objects(shared))


def test_a_member_shows_the_clusters_that_write_and_others_can_be_named(shared: FileVersions) -> None:
    """It is not asked for all of its keys."""
    quiet = several_clusters()
    quiet.compact(quiet.revision)
    quiet.put(b"/k8s/leases/kube-system/a", b"{}")

    for known in (ObjectDatabase(shared), ObjectHistory(shared)):
        assert [(each.keys.prefix, each.uid) for each in known.clusters()] == [
            (p, f"{p} kube-system") for p in PREFIXES
        ]
    with boltdb.open_versions(file_of(quiet)) as member:
        assert [each.keys.prefix for each in ObjectHistory(member).clusters()] == ["/k8s"]
        assert ClusterChoice("/k8s/eu/prod").history(member).uid == "/k8s/eu/prod kube-system"
