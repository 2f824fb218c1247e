"""Where clusters keep their objects, side by side in one etcd, and the words by which people ask for them."""

from __future__ import annotations

import pytest

from etcd_dr.domain.object_keys import (
    ANY_PREFIX,
    ClusterKeys,
    ParsedObjectKey,
    detect_cluster_prefixes,
    events_folder,
    guess_prefix,
    is_event,
    normalize_etcd_prefix,
    possible_prefixes,
)
from etcd_dr.domain.objects.selector import ObjectSelector, kind_display_names, matches_kind, parse_names
from etcd_dr.domain.objects.stored import StoredObject, read_object
from fakes.objects import entry, found

PLACES = {
    "/registry/configmaps/shop/a": "configmaps shop/a",
    "/registry/services/specs/shop/a": "services shop/a",
    "/registry/services/endpoints/shop/a": "endpoints shop/a",
    "/registry/minions/n1": "nodes n1",
    "/registry/ingress/shop/a": "ingresses shop/a",
    "/registry/controllers/shop/a": "replicationcontrollers shop/a",
    "/registry/podsecuritypolicy/a": "podsecuritypolicies a",
    "/registry/shop.example.com/widgets/shop/a": "widgets.shop.example.com shop/a",
    "/registry/apiextensions.k8s.io/customresourcedefinitions/a": "customresourcedefinitions.apiextensions.k8s.io a",
    "/registry/apiregistration.k8s.io/apiservices/v1.": "apiservices.apiregistration.k8s.io v1.",
    "/registry/clusterroles/system:node": "clusterroles system:node",
    "/kubernetes.io/secrets/shop/a": "secrets shop/a",
    "/openshift.io/routes/shop/a": "routes shop/a",
    "/k8s/prod/registry/secrets/shop/a": "secrets shop/a",
    "/own/secrets/shop/a": "secrets shop/a",
    "/own/secrets/registry/a": "secrets registry/a",
    "/own/namespaces/registry": "namespaces registry",
    "/registry/configmaps/registry/a": "configmaps registry/a",
}


@pytest.mark.parametrize(("key", "place"), PLACES.items())
def test_a_key_says_its_collection_and_its_place(key: str, place: str) -> None:
    """Whatever the API server's prefix is, and whatever it calls the collection there."""
    collection, rest = place.split()
    resource, _, group = collection.partition(".")

    assert ANY_PREFIX.parse_key(key.encode()) == ParsedObjectKey(resource, group, tuple(rest.split("/")))


NOTES = ("masterleases/10.0.0.1", "peerserverleases/apiserver-1", "ranges/serviceips", "health", "services/specs")


@pytest.mark.parametrize("key", ["compact_rev_key", "/", "", *(f"/registry/{each}" for each in NOTES)])
def test_what_is_no_object_of_the_api_has_no_place(key: str) -> None:
    """The API servers' own notes are never restored, sealed or not."""
    assert ANY_PREFIX.parse_key(key.encode()) is None
    assert read_object(key.encode(), b"k8s:enc:aescbc:v1:key1:sealed") is None


@pytest.mark.parametrize("prefixes", ["/registry", "/k8s/prod", "/k8s,/k8s/prod", "/a.example,/b", ""])
def test_prefixes_are_known_by_the_namespaces_of_every_cluster(prefixes: str) -> None:
    """Whatever they are called, and one may lie inside another. A namespace may be called `namespaces`."""
    others = [b"compact_rev_key", b"/other/lock", b"/registry/resourcequotas/namespaces/default"]
    names = ("default", "kube-system", "shop")
    marks = [f"{prefix}/namespaces/{name}".encode() for prefix in prefixes.split(",") for name in names]

    assert (detect_cluster_prefixes([*others, *marks]), detect_cluster_prefixes(others)) == (
        tuple(prefixes.split(",")),
        (),
    )


POSSIBLE = {
    "/registry/pods/shop/a": ["", "/registry", "/registry/pods"],
    "/registry/example.com/widgets/shop/a": ["", "/registry", "/registry/example.com"],
    "/registry/eu/prod/pods/shop/a": ["", "/registry", "/registry/eu", "/registry/eu/prod", "/registry/eu/prod/pods"],
    "compact_rev_key": [],
}


@pytest.mark.parametrize(("key", "prefixes"), POSSIBLE.items())
def test_a_cluster_inside_another_is_looked_for_up_to_the_collection(key: str, prefixes: list[str]) -> None:
    """Each of them costs a question to a member."""
    assert list(possible_prefixes(key.encode(), {b"/registry"})) == [each.encode() for each in prefixes]


@pytest.mark.parametrize(
    ("prefix", "key", "place"),
    [
        ("/k8s/prod", "/k8s/prod/configmaps/shop/a", ParsedObjectKey("configmaps", "", ("shop", "a"))),
        ("/k8s/prod", "/k8s/prod/example.com/widgets/shop/a", ParsedObjectKey("widgets", "example.com", ("shop", "a"))),
        ("/k8s/prod", "/k8s/prod/ranges/serviceips", None),
        ("/k8s/prod", "/k8s/production/configmaps/shop/a", None),
        ("/prod.example", "/prod.example/secrets/shop/a", ParsedObjectKey("secrets", "", ("shop", "a"))),
        ("/tenant-00", "/tenant-01/configmaps/shop/a", None),
        ("", "/configmaps/shop/a", ParsedObjectKey("configmaps", "", ("shop", "a"))),
        ("/kubernetes.io", "/openshift.io/routes/shop/a", ParsedObjectKey("routes", "", ("shop", "a"))),
        ("/registry", "/openshift.io/routes/shop/a", None),
    ],
)
def test_key_is_of_one_cluster_alone(prefix: str, key: str, place: ParsedObjectKey | None) -> None:
    """OpenShift's two API servers are one cluster."""
    assert ClusterKeys(prefix).parse_key(key.encode()) == place


@pytest.mark.parametrize(("said", "prefix"), [("registry", "/registry"), ("/k8s/prod/", "/k8s/prod"), ("/", "")])
def test_prefix_is_taken_as_the_api_server_takes_it(said: str, prefix: str) -> None:
    assert normalize_etcd_prefix(said) == prefix


def test_prefix_of_a_cluster_that_lacks_its_marks_is_guessed() -> None:
    """What vanished is told by it, and OpenShift's two are one."""
    keys = [b"/registry/pods/shop/a", b"/openshift.io/routes/shop/a", b"/own/pods/shop/a"]

    assert [guess_prefix(key) for key in keys] == ["/registry", "/kubernetes.io", "/own"]


@pytest.mark.parametrize(
    ("key", "folder", "event"),
    [
        (b"/registry/events/shop/web.17d", b"/registry/events/", True),
        (b"/kubernetes.io/configmaps/shop/a", b"/kubernetes.io/events/", False),
        (b"/tenants/blue/events/shop/web.17d", b"/tenants/blue/events/", True),
        (b"/registry/acme.io/widgets/shop/a", b"/registry/events/", False),
        (b"/registry/configmaps/events/a", b"/registry/events/", False),  # a namespace that is called so
        (b"/service/patroni/leader", None, False),
        (b"compact_rev_key", None, False),
    ],
)
def test_events_are_known_below_any_prefix(key: bytes, folder: bytes | None, event: bool) -> None:
    """By any key of their cluster, also while it has none."""
    assert (events_folder(key), is_event(key)) == (folder, event)


KNATIVE = "serving.knative.dev/v1 Service"
KINDS = {
    "Deployment": "deploy Deployment deployments deployment.apps deployments.apps deployments.v1.apps",
    "apps.example/v1 Deployment": "Deployment.v1.apps.example",
    "StatefulSet": "sts",
    "Service": "svc service services.v1",
    KNATIVE: "services.serving.knative.dev",
    "Node": "no",
    "Ingress": "ing",
    "Widget": "widgets widget.example.com widgets.v1beta1.example.com",
    "CustomResourceDefinition": "crd",
    "": "widgets.shop.example.com widgets.com",
}


@pytest.mark.parametrize(("word", "kind"), [(word, kind) for kind, words in KINDS.items() for word in words.split()])
def test_word_means_one_kind_as_kubectl_takes_it(word: str, kind: str) -> None:
    """Kubernetes' own where no group is said, and the same of an object of which only the key is left."""
    places = {each: ANY_PREFIX.parse_key(entry(each)[0]) for each in KINDS if each}

    by_value = {each for each in places if matches_kind(word, found(each))}
    by_kind = {each for each, place in places.items() if ObjectSelector(kinds=(word,)).may_match_parsed_key(place)}
    by_name = {
        each for each, place in places.items() if ObjectSelector(names=((word, "a"),)).may_match_parsed_key(place)
    }

    assert by_value == by_kind == by_name == {kind} - {""}


def test_kind_of_another_group_is_none_of_kubernetes() -> None:
    own, custom = found("Service"), found(KNATIVE)

    assert [(each.builtin_kind, each.builtin_resource) for each in (own, custom)] == [("Service", "services"), ("", "")]


def test_kind_has_its_group_where_its_name_means_another_one() -> None:
    """`service/web` is not Knative's, even where there is no other."""
    knative, widgets = ("Service", "serving.knative.dev"), [("Widget", "a.example"), ("Widget", "b.example")]
    plain = [("Deployment", "apps"), ("Backup", "velero.io")]

    assert kind_display_names([knative, *widgets, *plain]) == {
        knative: "Service.serving.knative.dev",
        **{each: ".".join(each) for each in widgets},
        **{each: each[0] for each in plain},
    }


@pytest.mark.parametrize("word", ["web", "/web", "deploy/", ""])
def test_name_without_a_kind_is_refused(word: str) -> None:
    """The first wrong word is named."""
    with pytest.raises(ValueError, match=f"^{word}$"):
        parse_names(["deploy/web", word])


PRINTED = ObjectSelector(
    names=parse_names(["customresourcedefinition.apiextensions.k8s.io/widgets.example.com", "deploy/web"])
)
WEB = {"app": "web"}
PICKY = ObjectSelector(namespaces=("shop",), kinds=("cm", "ns"), labels=tuple(WEB.items()))


@pytest.mark.parametrize(
    ("wanted", "each", "is_meant"),
    [
        pytest.param(PRINTED, found("Widget"), True, id="a definition stands for what belongs to it"),
        pytest.param(PRINTED.without_contents(), found("Widget"), False, id="unless it alone is meant"),
        pytest.param(PRINTED, found("Deployment/web"), True, id="kind and name"),
        pytest.param(PRINTED, found("ConfigMap/web"), False, id="the name alone"),
        pytest.param(PICKY, found("ConfigMap", labels=WEB), True, id="all that is said holds"),
        pytest.param(PICKY, found("Namespace/shop", labels=WEB), True, id="a namespace belongs to what is in it"),
        pytest.param(PICKY, found("ConfigMap"), False, id="no label"),
        pytest.param(PICKY, found("ConfigMap", namespace="other", labels=WEB), False, id="another namespace"),
        pytest.param(PICKY, found("Secret", labels=WEB), False, id="another kind"),
    ],
)
def test_objects_are_picked(wanted: ObjectSelector, each: StoredObject, is_meant: bool) -> None:
    assert wanted.matches(each) is is_meant


def test_keys_are_sifted_before_their_values_are_read() -> None:
    """Reading a value takes most of the time, and one name is asked for among thousands."""
    by_name = ObjectSelector(names=(("cm", "web"),))
    by_definition = ObjectSelector(names=(("crd", "widgets.example.com"),))

    assert by_name.may_match_key(b"/registry/configmaps/shop/web")
    assert not by_name.may_match_key(b"/registry/configmaps/shop/other")
    assert by_definition.may_match_key(b"/registry/example.com/widgets/shop/a")
    assert not by_definition.may_match_key(b"/registry/configmaps/shop/web")
