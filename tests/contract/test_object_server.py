"""What every ObjectServer promises: the fake, and a real kube-apiserver without controllers.

A test has a namespace of its own, `place.namespace`, and sends what etcd stores.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

import pytest

from etcd_dr.domain.objects.resources import ApiResource
from etcd_dr.errors import ApiDenied, ApiUnreachable, ResourceConflict, ResourceInvalid, ResourceMissing
from etcd_dr.ports.kubernetes import KubernetesObject, ObjectServer
from fakes.object_server import FakeObjectServer
from fakes.objects import entry
from real.peers.kube_apiserver import KubeApiserver


@dataclass(frozen=True)
class Place:
    """A server and a namespace in it."""

    server: ObjectServer
    namespace: str

    def resource(self, kind: str, group: str = "") -> ApiResource:
        return self.server.resources().for_kind(group, kind)

    def body(self, kind: str = "ConfigMap", **fields: Any) -> bytes:
        return entry(kind, **{"namespace": self.namespace, **fields})[1]

    def call(self, verb: str, *words: Any, kind: str = "ConfigMap", **options: Any) -> Any:
        return getattr(self.server, verb)(self.resource(kind), self.namespace, *words, **options)

    def create(self, kind: str = "ConfigMap", **fields: Any) -> KubernetesObject:
        return self.server.create(self.resource(kind), self.namespace, self.body(kind, **fields))

    def get(self) -> KubernetesObject | None:
        return self.server.get(self.resource("ConfigMap"), self.namespace, "a")


WIDGETS = ApiResource("example.com", "v1", "Widget", "widgets", is_namespaced=True)
ONE, TWO = {"x": "1"}, {"x": "2"}
# What is asked where the ConfigMap `a` is there, the error, and the words that a restore knows it by.
REFUSED = [
    pytest.param(lambda p: p.create(), ResourceConflict, "already exists", id="a name that is taken"),
    pytest.param(
        lambda p: p.call("create", p.body(), dry_run=True), ResourceConflict, "already exists", id="also in a dry run"
    ),
    pytest.param(
        lambda p: p.create(name="b", resourceVersion="5"),
        ApiUnreachable,
        "resourceVersion should not be",
        id="a version",
    ),
    pytest.param(
        lambda p: replace(p, namespace="nowhere").create(), ResourceMissing, "nowhere", id="a missing namespace"
    ),
    pytest.param(
        lambda p: p.create(name="b", namespace="c"),
        ResourceInvalid,
        "namespace",
        id="another namespace than the path's",
    ),
    pytest.param(
        lambda p: p.call("replace", "a", p.body(name="b")), ResourceInvalid, "name", id="another name than the path's"
    ),
    pytest.param(
        lambda p: p.call("replace", "a", p.body(uid="another")), ResourceConflict, None, id="replacing another life"
    ),
    pytest.param(lambda p: p.call("delete", "a", uid="another"), ResourceConflict, None, id="deleting another life"),
    pytest.param(lambda p: p.call("replace", "b", p.body(name="b")), ResourceMissing, None, id="replacing nothing"),
    pytest.param(lambda p: p.call("merge", "b", {"data": TWO}), ResourceMissing, None, id="merging nothing"),
    pytest.param(lambda p: p.call("delete", "b", uid="any"), ResourceMissing, None, id="deleting nothing"),
    pytest.param(lambda p: list(p.server.list(WIDGETS)), ResourceMissing, None, id="a collection that is not served"),
]


class ObjectServerContract:
    """The promises. Heirs bring `place`."""

    @pytest.mark.parametrize(("ask", "error", "words"), REFUSED)
    def test_is_refused(self, place: Place, ask: Callable[..., object], error: type[Exception], words: str) -> None:
        made = place.create()

        with pytest.raises(error, match=words):
            ask(place)

        assert place.get() == made

    def test_object_is_created_with_a_life_of_its_own(self, place: Place) -> None:
        """The uid and the times of the old one are not taken over, and neither is its deletion."""
        then = "2020-01-01T00:00:00Z"

        made = place.create(data=ONE, labels={"app": "web"}, uid="old", creationTimestamp=then, deletionTimestamp=then)

        assert (made, made["data"], made["metadata"]["labels"]) == (place.get(), ONE, {"app": "web"})
        assert made["metadata"]["uid"] not in ("", "old")
        assert (made["metadata"]["creationTimestamp"] == then, "deletionTimestamp" in made["metadata"]) == (
            False,
            False,
        )

    def test_fields_of_a_new_object_belong_to_who_is_named(self, place: Place) -> None:
        """What the body says of managers is dropped: a second write has to say it, unless there was only one."""
        said = {"manager": "argocd", "operation": "Apply", "apiVersion": "v1", "fieldsType": "FieldsV1"}
        body = place.body(data=ONE, managedFields=[{**said, "fieldsV1": {"f:data": {"f:x": {}}}}])

        [kept] = place.call("create", body, manager="kubectl-create")["metadata"]["managedFields"]

        assert (kept["manager"], kept["operation"]) == ("kubectl-create", "Update")
        assert kept["fieldsV1"] == {"f:data": {".": {}, "f:x": {}}}

    def test_each_name_is_given_once_to_threads_that_write_at_once(self, place: Place) -> None:
        def create(number: int) -> str | None:
            with suppress(ResourceConflict):
                return str(place.create(name=f"c{number % 20}")["metadata"]["uid"])
            return None

        with ThreadPoolExecutor(16) as pool:
            uids = sorted(filter(None, pool.map(create, range(40))))

        assert (len(uids), sorted(each["metadata"]["uid"] for each in place.call("list"))) == (20, uids)

    def test_dry_runs_and_replacements_that_change_nothing_keep_nothing(self, place: Place) -> None:
        assert (place.call("create", place.body(data=ONE), dry_run=True)["data"], place.get()) == (ONE, None)

        made = place.create(data=ONE)
        assert (place.call("replace", "a", place.body(data=TWO), dry_run=True)["data"], place.get()) == (TWO, made)
        same = place.call("replace", "a", place.body(data=ONE))
        assert same["metadata"]["resourceVersion"] == made["metadata"]["resourceVersion"]

    def test_the_last_write_wins_unless_it_names_a_stale_version(self, place: Place) -> None:
        """A merge changes what it names, and None takes a field out."""
        first = place.create(data=ONE)["metadata"]
        stale = {"resourceVersion": first["resourceVersion"]}

        assert place.call("replace", "a", place.body(data={"x": "2", "y": "1"}))["metadata"]["uid"] == first["uid"]
        assert place.call("merge", "a", {"data": {"x": None, "z": "1"}})["data"] == {"y": "1", "z": "1"}
        for verb, change in (("replace", place.body(**stale)), ("merge", {"metadata": stale, "data": TWO})):
            with pytest.raises(ResourceConflict):
                place.call(verb, "a", change)

    def test_object_goes_once_no_finalizer_holds_it(self, place: Place) -> None:
        place.call("delete", "a", uid=place.create()["metadata"]["uid"])
        assert place.get() is None

        place.call("delete", "a", uid=place.create(finalizers=["example.com/backup"])["metadata"]["uid"])
        assert "deletionTimestamp" in place.get()["metadata"]
        place.call("merge", "a", {"metadata": {"finalizers": None}})
        assert place.get() is None

    def test_namespace_that_is_going_takes_nothing_and_keeps_its_name(self, place: Place) -> None:
        cluster = replace(place, namespace="")
        uid = cluster.call("get", place.namespace, kind="Namespace")["metadata"]["uid"]
        cluster.call("delete", place.namespace, kind="Namespace", uid=uid)

        with pytest.raises(ApiDenied, match="being terminated"):
            place.create()
        with pytest.raises(ResourceConflict, match="being deleted"):
            cluster.create("Namespace", name=place.namespace)

    def test_address_of_a_service_and_type_of_a_secret_stay_theirs(self, place: Place) -> None:
        spec = {"ports": [{"port": 80}]}
        address = place.create("Service", spec=spec)["spec"]["clusterIP"]
        place.create("Secret", data={"x": "YQ=="}, type="Opaque")

        with pytest.raises(ResourceInvalid, match="already allocated"):
            place.create("Service", name="b", spec={**spec, "clusterIP": address})
        with pytest.raises(ResourceInvalid, match="immutable"):
            place.call("replace", "a", place.body("Secret", type="other"), kind="Secret")

    def test_list_is_of_one_namespace_or_of_all(self, place: Place) -> None:
        """With the metadata alone where nothing else is asked for. A missing namespace has nothing, and is no error."""
        made, nowhere = [place.create(name=name, data=ONE) for name in "ab"], replace(place, namespace="nowhere")

        here, brief = list(place.call("list")), list(place.call("list", only_metadata=True))
        everywhere = [each["metadata"] for each in replace(place, namespace="").call("list")]

        assert [(each["metadata"], each["data"]) for each in here] == [(each["metadata"], ONE) for each in made]
        assert [each for each in everywhere if each["namespace"] == place.namespace] == [b["metadata"] for b in brief]
        assert (len(brief), "data" in brief[0], nowhere.get(), list(nowhere.call("list"))) == (2, False, None, [])

    def test_collections_are_discovered(self, place: Place) -> None:
        kinds = [place.resource("Deployment", "apps"), place.resource("Namespace"), place.resource("ConfigMap")]

        assert (kinds[0].label, kinds[0].api_version) == ("deployments.apps", "apps/v1")
        assert [(each.is_namespaced, each.has_status) for each in kinds] == [(True, True), (False, True), (True, False)]
        assert {"get", "list", "create", "update", "patch", "delete"} <= kinds[2].verbs
        assert place.resource("Widget", "example.com") is None


class TestFakeObjectServer(ObjectServerContract):
    @pytest.fixture
    def place(self) -> Place:
        server = FakeObjectServer()
        server.make({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}})
        return Place(server, "shop")


@pytest.mark.slow
class TestKubernetesObjects(ObjectServerContract):
    @pytest.fixture
    def place(self, kube_apiserver: KubeApiserver, kube_namespace: str) -> Iterator[Place]:
        from etcd_dr.adapters.kubernetes.login import open_api  # noqa: PLC0415 - a second of work that the fake spares
        from etcd_dr.adapters.kubernetes.objects import KubernetesObjects  # noqa: PLC0415 - as above

        server = KubernetesObjects(open_api(kubeconfig=kube_apiserver.admin_kubeconfig))
        yield Place(server, kube_namespace)
        server.close()
