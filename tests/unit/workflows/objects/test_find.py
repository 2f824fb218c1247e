"""Tests for finding live objects, deleted objects and old versions in a database of one or more clusters."""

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
from fakes.objects import DELETION_TIMESTAMP, etcd_entry, owner_reference, snapshot_bytes_of

SHOP = ObjectSelector(namespaces=("shop",))
TEAM = {"team": "shop"}


class KubernetesHistory(EtcdHistory):
    """An etcd history with the writes of an API server."""

    def write(self, reference: str, **fields: Any) -> bytes:
        key, value = etcd_entry(reference, **fields)
        self.put(key, value)
        return key

    def write_config_map(self, name: str, value: str = "1", **fields: Any) -> bytes:
        return self.write(f"ConfigMap/{name}", data={"x": value}, **fields)

    def delete_namespace(self, *keys: bytes) -> None:
        """Mark the namespace as terminating, delete its contents and then delete the namespace, as Kubernetes does."""
        namespace = self.write("Namespace/shop", deletionTimestamp=DELETION_TIMESTAMP)
        self.write_config_map("a", "written while terminating")
        for key in (*keys, namespace):
            self.delete(key)

    def find(self, finder: Callable[..., Any], selector: ObjectSelector = SHOP, *decrypt: DecryptValue) -> Any:
        with boltdb.open_versions(snapshot_bytes_of(self)) as versions:
            return finder(ObjectDatabase(versions, *decrypt), selector)


@pytest.fixture
def cluster() -> KubernetesHistory:
    history = KubernetesHistory()
    history.write("Namespace/shop", labels=TEAM)
    return history


def config_map_named(name: str, *namespaces: str) -> ObjectSelector:
    return ObjectSelector(namespaces, names=(("cm", name),))


def contents(objects: MatchedObjects) -> dict[str, str]:
    """Return `data.x` of every matched ConfigMap, by name."""
    return {
        stored.name: decode_locally(stored)["data"]["x"] for stored in objects.objects if stored.kind == "ConfigMap"
    }


def test_namespace_of_a_matched_object_is_a_prerequisite(cluster: KubernetesHistory) -> None:
    cluster.write_config_map("a")
    cluster.write_config_map("b", namespace="other")

    live = cluster.find(find_live, ObjectSelector(namespaces=("shop",), kinds=("cm",)))

    assert contents(live) == {"a": "1"}
    assert [stored.name for stored in live.prerequisites] == ["shop"]


def test_finds_the_state_before_a_namespace_started_terminating(cluster: KubernetesHistory) -> None:
    cluster.delete_namespace(cluster.write_config_map("a", "good"), cluster.write_config_map("b", "good"))

    deleted = cluster.find(find_deleted)

    assert contents(deleted) == contents(cluster.find(find_before_deletion)) == {"a": "good", "b": "good"}
    assert [stored.labels for stored in deleted.objects if stored.kind == "Namespace"] == [TEAM]
    assert {deletion.deleted_with for deletion in deleted.deletions.values()} == {"namespace shop", ""}


def test_finds_a_deletion_that_started_before_the_compaction(cluster: KubernetesHistory) -> None:
    """Only terminating versions remain. An object that is still terminating is included only if selected by name."""
    key = cluster.write_config_map("gone", deletionTimestamp=DELETION_TIMESTAMP)
    cluster.write_config_map("stuck", deletionTimestamp=DELETION_TIMESTAMP)
    cluster.write("Namespace/shop", labels=TEAM, deletionTimestamp=DELETION_TIMESTAMP)
    cluster.compact(cluster.revision)
    cluster.delete(key)
    cluster.write_config_map("stuck", "2", deletionTimestamp=DELETION_TIMESTAMP)
    cluster.write("Namespace/shop", labels=TEAM, annotations={"still": "going"}, deletionTimestamp=DELETION_TIMESTAMP)

    deleted = cluster.find(find_deleted)

    assert contents(deleted) == {"gone": "1"}
    assert [stored.labels for stored in deleted.prerequisites] == [TEAM]
    assert contents(cluster.find(find_deleted, config_map_named("stuck"))) == {"stuck": "1"}


def test_finds_objects_from_both_deletions_of_a_recreated_namespace(cluster: KubernetesHistory) -> None:
    cluster.delete_namespace(cluster.write_config_map("a", "first"), cluster.write_config_map("b", "first"))
    cluster.write("Namespace/shop", labels={"team": "new"})
    cluster.delete_namespace(cluster.write_config_map("a", "second"))

    deleted = cluster.find(find_deleted)

    assert contents(deleted) == {"a": "second", "b": "first"}
    assert [stored.labels for stored in deleted.prerequisites] == [{"team": "new"}]


def test_finds_dependents_that_were_deleted_with_their_owner(cluster: KubernetesHistory) -> None:
    """The garbage collector deletes the dependents a few seconds later, one level at a time."""
    keys = [cluster.write_config_map("root", uid="root")]
    for name, parent in (("child", "root"), ("leaf", "child")):
        keys += [
            cluster.write_config_map(
                name, uid=name, ownerReferences=[owner_reference(f"ConfigMap/{parent}", parent, controller=False)]
            )
        ]
    keys += [cluster.write_config_map("other")]
    live = cluster.find(find_before_deletion, config_map_named("root", "shop"))
    for key in keys:
        cluster.delete(key)

    deleted = cluster.find(find_deleted, config_map_named("root", "shop"))

    assert contents(live) == contents(deleted) == {"root": "1", "child": "1", "leaf": "1"}
    assert [deletion.deleted_with for deletion in deleted.deletions.values()] == [
        "",
        "configmap/root",
        "configmap/child",
    ]


def test_individually_deleted_object_in_a_snapshot_must_be_selected_by_name(cluster: KubernetesHistory) -> None:
    """The deletion may have been intentional."""
    cluster.delete(cluster.write_config_map("a"))
    cluster.write_config_map("b")

    assert contents(cluster.find(find_before_deletion, SHOP)) == {"b": "1"}
    assert contents(cluster.find(find_before_deletion, config_map_named("a"))) == {"a": "1"}


def test_versions_of_an_object_go_back_to_the_compaction(cluster: KubernetesHistory) -> None:
    """Every version has a write count. A deletion has no stored object."""
    cluster.write_config_map("a", "1")
    cluster.write_config_map("a", "2")
    cluster.compact(cluster.revision)
    cluster.delete(cluster.write_config_map("a", "3"))

    [versions] = cluster.find(versions_of, config_map_named("a")).values()

    assert [(version.writes, version.stored is None) for version in versions] == [(0, True), (3, False), (2, False)]


def test_decrypts_a_value_or_reports_the_name_of_its_encryption_key(cluster: KubernetesHistory) -> None:
    (key, value) = etcd_entry("Secret")
    selector = ObjectSelector(names=(("secret", "a"),))
    cluster.put(key, b"k8s:enc:aescbc:v1:key1:sealed")

    [encrypted] = cluster.find(find_live, selector).objects
    [decrypted] = cluster.find(
        find_live, selector, lambda etcd_key, ciphertext: value if etcd_key == key else ciphertext
    ).objects

    assert encrypted.encrypted == "aescbc key1"
    assert decrypted.encrypted == ""
    assert encrypted.identity == decrypted.identity


CONFIG_MAPS = ObjectSelector(namespaces=("shop",), kinds=("cm",))
PREFIXES = ("/k8s", "/k8s/eu/prod", "/k8s/prod.example")


def several_clusters() -> KubernetesHistory:
    """Return an etcd shared by three clusters. Every cluster has the ConfigMap `kept` and has deleted `settings`."""
    history = KubernetesHistory()
    for prefix in PREFIXES:
        for name in ("default", "kube-system", "shop"):
            history.write(f"Namespace/{name}", uid=f"{prefix} {name}", prefix=prefix)
        history.write_config_map("kept", prefix, prefix=prefix)
        history.delete(history.write_config_map("settings", prefix, prefix=prefix))
    for name in ("default", "kube-system"):  # A custom resource can also be called `namespaces`.
        history.write(f"Namespace/{name}", apiVersion="tenancy.example/v1", prefix="/k8s")
    return history


@pytest.fixture
def shared_etcd() -> Iterator[FileVersions]:
    with boltdb.open_versions(snapshot_bytes_of(several_clusters())) as versions:
        yield versions


@pytest.mark.parametrize("prefix", PREFIXES)
def test_selects_the_cluster_by_the_uid_of_its_kube_system_namespace(shared_etcd: FileVersions, prefix: str) -> None:
    choice = ClusterChoice(server_uid=lambda: f"{prefix} kube-system")
    objects = choice.database(shared_etcd)

    assert contents(find_deleted(choice.history(shared_etcd), CONFIG_MAPS)) == {"settings": prefix}
    assert contents(find_before_deletion(objects, config_map_named("settings"))) == {"settings": prefix}
    assert contents(find_live(objects, CONFIG_MAPS)) == {"kept": prefix}
    assert contents(find_at(objects, CONFIG_MAPS, shared_etcd.revision)) == {"kept": prefix}
    assert {key.startswith(f"{prefix}/configmaps/".encode()) for key in versions_of(objects, CONFIG_MAPS)} == {True}


def test_ambiguous_cluster_requires_an_explicit_prefix(shared_etcd: FileVersions) -> None:
    with pytest.raises(UsageError) as raised:
        ClusterChoice(server_uid=lambda: "another cluster").database(shared_etcd)
    with pytest.raises(UsageError):
        ClusterChoice("/registry").history(shared_etcd)

    assert all(f"--etcd-prefix {prefix}" in raised.value.next_step for prefix in PREFIXES)
    assert contents(find_live(ClusterChoice("k8s/eu/prod/").database(shared_etcd), CONFIG_MAPS)) == {
        "kept": "/k8s/eu/prod"
    }
    assert [database.keys.prefix for database in ClusterChoice().databases(shared_etcd)] == list(PREFIXES)
    live_values = [
        decode_locally(stored)["data"]["x"]
        for _, stored in ClusterChoice().live_objects(shared_etcd)
        if CONFIG_MAPS.matches(stored)
    ]
    assert sorted(live_values) == list(PREFIXES)
    assert list(ClusterChoice().live_objects(shared_etcd, max_buffered=1)) == list(
        ClusterChoice().live_objects(shared_etcd)
    )


def test_member_detects_only_clusters_with_recent_writes_unless_given_a_prefix(shared_etcd: FileVersions) -> None:
    """Detection does not read all the keys of a live member."""
    compacted = several_clusters()
    compacted.compact(compacted.revision)
    compacted.put(b"/k8s/leases/kube-system/a", b"{}")

    for source in (ObjectDatabase(shared_etcd), ObjectHistory(shared_etcd)):
        assert [(detected.keys.prefix, detected.uid) for detected in source.clusters()] == [
            (prefix, f"{prefix} kube-system") for prefix in PREFIXES
        ]
    with boltdb.open_versions(snapshot_bytes_of(compacted)) as member:
        assert [detected.keys.prefix for detected in ObjectHistory(member).clusters()] == ["/k8s"]
        assert ClusterChoice("/k8s/eu/prod").history(member).uid == "/k8s/eu/prod kube-system"
