"""The `ObjectServer` contract, for the fake and for a real kube-apiserver without controllers.

Each test has its own namespace. Request bodies use the encoding that Kubernetes stores in etcd.
"""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from typing import Any

import pytest

from etcd_dr.domain.objects.resources import ApiResource
from etcd_dr.errors import ApiDenied, ApiUnreachable, ResourceConflict, ResourceInvalid, ResourceMissing
from etcd_dr.ports.kubernetes import KubernetesObject, ObjectServer
from fakes.object_server import FakeObjectServer
from fakes.objects import etcd_entry
from real.peers.kube_apiserver import KubeApiserver

WIDGETS = ApiResource("example.com", "v1", "Widget", "widgets", is_namespaced=True)
OLD_DATA = {"x": "1"}
NEW_DATA = {"x": "2"}


@dataclass(frozen=True)
class Collection:
    """The objects of one core kind in one namespace. The default object name is `a`."""

    server: ObjectServer
    namespace: str
    kind: str = "ConfigMap"

    @property
    def resource(self) -> ApiResource:
        return self.server.resources().for_kind("", self.kind)

    def create(self, *, dry_run: bool = False, manager: str = "", **fields: Any) -> KubernetesObject:
        return self.server.create(self.resource, self.namespace, self._encode(fields), dry_run=dry_run, manager=manager)

    def get(self, name: str) -> KubernetesObject | None:
        return self.server.get(self.resource, self.namespace, name)

    def replace(self, target: str, *, dry_run: bool = False, **fields: Any) -> KubernetesObject:
        return self.server.replace(self.resource, self.namespace, target, self._encode(fields), dry_run=dry_run)

    def merge(self, name: str, patch: dict[str, Any]) -> KubernetesObject:
        return self.server.merge(self.resource, self.namespace, name, patch)

    def delete(self, name: str, *, uid: str) -> None:
        self.server.delete(self.resource, self.namespace, name, uid=uid)

    def items(self, *, only_metadata: bool = False) -> list[KubernetesObject]:
        return list(self.server.list(self.resource, self.namespace, only_metadata=only_metadata))

    def _encode(self, fields: dict[str, Any]) -> bytes:
        _, value = etcd_entry(self.kind, **{"namespace": self.namespace, **fields})
        return value


@contextmanager
def fails_and_keeps_existing(
    config_maps: Collection, error: type[Exception], match: str | None = None
) -> Iterator[None]:
    """Create the ConfigMap `a`, and check that the block raises `error` without changing it.

    `match` is the server's message, which a restore uses to classify the error.
    """
    existing = config_maps.create(name="a")
    with pytest.raises(error, match=match):
        yield
    assert config_maps.get("a") == existing


class ObjectServerContract:
    """Subclasses provide the `config_maps` fixture."""

    @pytest.mark.parametrize("dry_run", [pytest.param(False, id="write"), pytest.param(True, id="dry run")])
    def test_create_rejects_an_existing_name(self, config_maps: Collection, dry_run: bool) -> None:
        with fails_and_keeps_existing(config_maps, ResourceConflict, "already exists"):
            config_maps.create(name="a", dry_run=dry_run)

    def test_create_rejects_a_resource_version(self, config_maps: Collection) -> None:
        with fails_and_keeps_existing(config_maps, ApiUnreachable, "resourceVersion should not be"):
            config_maps.create(name="b", resourceVersion="5")

    def test_create_rejects_a_missing_namespace(self, config_maps: Collection) -> None:
        with fails_and_keeps_existing(config_maps, ResourceMissing, "nowhere"):
            Collection(config_maps.server, "nowhere").create()

    def test_create_rejects_a_namespace_that_differs_from_the_path(self, config_maps: Collection) -> None:
        with fails_and_keeps_existing(config_maps, ResourceInvalid, "namespace"):
            config_maps.create(name="b", namespace="c")

    def test_replace_rejects_a_name_that_differs_from_the_path(self, config_maps: Collection) -> None:
        with fails_and_keeps_existing(config_maps, ResourceInvalid, "name"):
            config_maps.replace("a", name="b")

    def test_replace_rejects_a_different_uid(self, config_maps: Collection) -> None:
        with fails_and_keeps_existing(config_maps, ResourceConflict):
            config_maps.replace("a", uid="another")

    def test_delete_rejects_a_different_uid(self, config_maps: Collection) -> None:
        with fails_and_keeps_existing(config_maps, ResourceConflict):
            config_maps.delete("a", uid="another")

    def test_replace_rejects_a_missing_object(self, config_maps: Collection) -> None:
        with fails_and_keeps_existing(config_maps, ResourceMissing):
            config_maps.replace("b", name="b")

    def test_merge_rejects_a_missing_object(self, config_maps: Collection) -> None:
        with fails_and_keeps_existing(config_maps, ResourceMissing):
            config_maps.merge("b", {"data": NEW_DATA})

    def test_delete_rejects_a_missing_object(self, config_maps: Collection) -> None:
        with fails_and_keeps_existing(config_maps, ResourceMissing):
            config_maps.delete("b", uid="any")

    def test_list_rejects_an_unknown_resource_type(self, config_maps: Collection) -> None:
        with fails_and_keeps_existing(config_maps, ResourceMissing):
            list(config_maps.server.list(WIDGETS))

    def test_create_resets_the_uid_and_timestamps(self, config_maps: Collection) -> None:
        past = "2020-01-01T00:00:00Z"

        created = config_maps.create(
            data=OLD_DATA, labels={"app": "web"}, uid="old", creationTimestamp=past, deletionTimestamp=past
        )

        assert created == config_maps.get("a")
        assert created["data"] == OLD_DATA
        assert created["metadata"]["labels"] == {"app": "web"}
        assert created["metadata"]["uid"] not in ("", "old")
        assert created["metadata"]["creationTimestamp"] != past
        assert "deletionTimestamp" not in created["metadata"]

    def test_create_assigns_all_fields_to_the_requesting_manager(self, config_maps: Collection) -> None:
        """The server ignores `managedFields` in the body, so restoring several managers requires a second write."""
        original = {
            "manager": "argocd",
            "operation": "Apply",
            "apiVersion": "v1",
            "fieldsType": "FieldsV1",
            "fieldsV1": {"f:data": {"f:x": {}}},
        }

        created = config_maps.create(data=OLD_DATA, managedFields=[original], manager="kubectl-create")

        [managed] = created["metadata"]["managedFields"]
        assert managed["manager"] == "kubectl-create"
        assert managed["operation"] == "Update"
        assert managed["fieldsV1"] == {"f:data": {".": {}, "f:x": {}}}

    def test_only_one_concurrent_create_succeeds_per_name(self, config_maps: Collection) -> None:
        def create(number: int) -> str | None:
            with suppress(ResourceConflict):
                return str(config_maps.create(name=f"c{number % 20}")["metadata"]["uid"])
            return None

        with ThreadPoolExecutor(16) as pool:
            uids = sorted(filter(None, pool.map(create, range(40))))

        assert len(uids) == 20
        assert sorted(item["metadata"]["uid"] for item in config_maps.items()) == uids

    def test_dry_runs_and_identical_replacements_write_nothing(self, config_maps: Collection) -> None:
        assert config_maps.create(data=OLD_DATA, dry_run=True)["data"] == OLD_DATA
        assert config_maps.get("a") is None

        created = config_maps.create(data=OLD_DATA)
        assert config_maps.replace("a", data=NEW_DATA, dry_run=True)["data"] == NEW_DATA
        assert config_maps.get("a") == created

        replaced = config_maps.replace("a", data=OLD_DATA)
        assert replaced["metadata"]["resourceVersion"] == created["metadata"]["resourceVersion"]

    def test_updates_succeed_unless_they_specify_a_stale_version(self, config_maps: Collection) -> None:
        original = config_maps.create(data=OLD_DATA)["metadata"]

        replaced = config_maps.replace("a", data={"x": "2", "y": "1"})
        merged = config_maps.merge("a", {"data": {"x": None, "z": "1"}})

        assert replaced["metadata"]["uid"] == original["uid"]
        assert merged["data"] == {"y": "1", "z": "1"}
        with pytest.raises(ResourceConflict):
            config_maps.replace("a", resourceVersion=original["resourceVersion"])
        with pytest.raises(ResourceConflict):
            config_maps.merge("a", {"metadata": {"resourceVersion": original["resourceVersion"]}, "data": NEW_DATA})

    def test_deletion_waits_for_finalizers(self, config_maps: Collection) -> None:
        plain = config_maps.create()
        config_maps.delete("a", uid=plain["metadata"]["uid"])
        assert config_maps.get("a") is None

        protected = config_maps.create(finalizers=["example.com/backup"])
        config_maps.delete("a", uid=protected["metadata"]["uid"])
        assert "deletionTimestamp" in config_maps.get("a")["metadata"]

        config_maps.merge("a", {"metadata": {"finalizers": None}})
        assert config_maps.get("a") is None

    def test_terminating_namespace_rejects_objects_and_cannot_be_recreated(self, config_maps: Collection) -> None:
        namespaces = Collection(config_maps.server, "", "Namespace")
        name = config_maps.namespace

        namespaces.delete(name, uid=namespaces.get(name)["metadata"]["uid"])

        with pytest.raises(ApiDenied, match="being terminated"):
            config_maps.create()
        with pytest.raises(ResourceConflict, match="being deleted"):
            namespaces.create(name=name)

    def test_rejects_a_cluster_ip_that_is_in_use(self, config_maps: Collection) -> None:
        services = replace(config_maps, kind="Service")
        spec = {"ports": [{"port": 80}]}
        address = services.create(spec=spec)["spec"]["clusterIP"]

        with pytest.raises(ResourceInvalid, match="already allocated"):
            services.create(name="b", spec={**spec, "clusterIP": address})

    def test_rejects_changing_the_type_of_a_secret(self, config_maps: Collection) -> None:
        secrets = replace(config_maps, kind="Secret")
        secrets.create(data={"x": "YQ=="}, type="Opaque")

        with pytest.raises(ResourceInvalid, match="immutable"):
            secrets.replace("a", type="other")

    def test_lists_one_namespace_or_all_namespaces(self, config_maps: Collection) -> None:
        expected = [config_maps.create(name=name, data=OLD_DATA)["metadata"] for name in ("a", "b")]

        full = config_maps.items()
        metadata_only = config_maps.items(only_metadata=True)
        cluster_wide = [item["metadata"] for item in Collection(config_maps.server, "").items()]

        assert [item["metadata"] for item in full] == expected
        assert [item["data"] for item in full] == [OLD_DATA, OLD_DATA]
        assert [item["metadata"] for item in metadata_only] == expected
        assert "data" not in metadata_only[0]
        assert [metadata for metadata in cluster_wide if metadata["namespace"] == config_maps.namespace] == expected

    def test_missing_namespace_is_empty(self, config_maps: Collection) -> None:
        config_maps.create()
        missing = Collection(config_maps.server, "nowhere")

        assert missing.get("a") is None
        assert missing.items() == []

    def test_discovers_resource_types(self, config_maps: Collection) -> None:
        resources = config_maps.server.resources()

        deployments = resources.for_kind("apps", "Deployment")
        assert deployments.label == "deployments.apps"
        assert deployments.api_version == "apps/v1"
        assert deployments.is_namespaced
        assert deployments.has_status
        namespaces = resources.for_kind("", "Namespace")
        assert not namespaces.is_namespaced
        assert namespaces.has_status
        assert config_maps.resource.is_namespaced
        assert not config_maps.resource.has_status
        assert {"get", "list", "create", "update", "patch", "delete"} <= config_maps.resource.verbs
        assert resources.for_kind("example.com", "Widget") is None


class TestFakeObjectServer(ObjectServerContract):
    @pytest.fixture
    def config_maps(self) -> Collection:
        server = FakeObjectServer()
        server.add_object({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}})
        return Collection(server, "shop")


@pytest.mark.suite("kubernetes")
class TestKubernetesObjects(ObjectServerContract):
    @pytest.fixture
    def config_maps(self, kube_apiserver: KubeApiserver, kube_namespace: str) -> Iterator[Collection]:
        from etcd_dr.adapters.kubernetes.login import open_api  # noqa: PLC0415 - takes a second to import
        from etcd_dr.adapters.kubernetes.objects import KubernetesObjects  # noqa: PLC0415 - as above

        server = KubernetesObjects(open_api(kubeconfig=kube_apiserver.admin_kubeconfig))
        yield Collection(server, kube_namespace)
        server.close()
