"""Tests for parsing the etcd keys of Kubernetes objects, and for object selectors."""

from __future__ import annotations

import pytest

from etcd_dr.domain.object_keys import (
    ANY_PREFIX,
    ClusterKeys,
    ParsedObjectKey,
    detect_cluster_prefixes,
    events_folder,
    guess_prefix,
    is_built_in_group,
    is_event,
    normalize_etcd_prefix,
    possible_prefixes,
)
from etcd_dr.domain.objects.selector import ObjectSelector, kind_display_names, matches_kind, parse_names
from etcd_dr.domain.objects.stored import StoredObject, read_object
from fakes.objects import etcd_entry, parse_stored_object, stored_object


@pytest.mark.parametrize(
    ("key", "resource", "group", "path"),
    [
        ("/registry/configmaps/shop/a", "configmaps", "", ("shop", "a")),
        ("/registry/services/specs/shop/a", "services", "", ("shop", "a")),
        ("/registry/services/endpoints/shop/a", "endpoints", "", ("shop", "a")),
        ("/registry/minions/n1", "nodes", "", ("n1",)),
        ("/registry/ingress/shop/a", "ingresses", "", ("shop", "a")),
        ("/registry/controllers/shop/a", "replicationcontrollers", "", ("shop", "a")),
        ("/registry/podsecuritypolicy/a", "podsecuritypolicies", "", ("a",)),
        ("/registry/shop.example.com/widgets/shop/a", "widgets", "shop.example.com", ("shop", "a")),
        (
            "/registry/apiextensions.k8s.io/customresourcedefinitions/a",
            "customresourcedefinitions",
            "apiextensions.k8s.io",
            ("a",),
        ),
        ("/registry/apiregistration.k8s.io/apiservices/v1.", "apiservices", "apiregistration.k8s.io", ("v1.",)),
        ("/registry/clusterroles/system:node", "clusterroles", "", ("system:node",)),
        ("/kubernetes.io/secrets/shop/a", "secrets", "", ("shop", "a")),
        ("/openshift.io/routes/shop/a", "routes", "", ("shop", "a")),
        ("/k8s/prod/registry/secrets/shop/a", "secrets", "", ("shop", "a")),
        ("/own/secrets/shop/a", "secrets", "", ("shop", "a")),
        ("/own/secrets/registry/a", "secrets", "", ("registry", "a")),
        ("/own/namespaces/registry", "namespaces", "", ("registry",)),
        ("/registry/configmaps/registry/a", "configmaps", "", ("registry", "a")),
    ],
)
def test_parses_a_key_with_any_prefix(key: str, resource: str, group: str, path: tuple[str, ...]) -> None:
    assert ANY_PREFIX.parse_key(key.encode()) == ParsedObjectKey(resource, group, path)


INTERNAL_KEYS = (
    "masterleases/10.0.0.1",
    "peerserverleases/apiserver-1",
    "ranges/serviceips",
    "health",
    "services/specs",
)


@pytest.mark.parametrize("key", ["compact_rev_key", "/", "", *(f"/registry/{suffix}" for suffix in INTERNAL_KEYS)])
def test_ignores_keys_that_are_not_api_objects(key: str) -> None:
    """The API server's internal keys are never restored, even if they are encrypted."""
    assert ANY_PREFIX.parse_key(key.encode()) is None
    assert read_object(key.encode(), b"k8s:enc:aescbc:v1:key1:sealed") is None


@pytest.mark.parametrize(
    "prefixes",
    [
        pytest.param(("/registry",), id="default"),
        pytest.param(("/k8s/prod",), id="two levels"),
        pytest.param(("/k8s", "/k8s/prod"), id="nested clusters"),
        pytest.param(("/a.example", "/b"), id="two clusters"),
        pytest.param(("",), id="empty"),
    ],
)
def test_detects_cluster_prefixes_from_the_standard_namespaces(prefixes: tuple[str, ...]) -> None:
    """An object in a namespace called `namespaces` does not indicate a cluster."""
    others = [b"compact_rev_key", b"/other/lock", b"/registry/resourcequotas/namespaces/default"]
    names = ("default", "kube-system", "shop")
    namespace_keys = [f"{prefix}/namespaces/{name}".encode() for prefix in prefixes for name in names]

    assert detect_cluster_prefixes([*others, *namespace_keys]) == prefixes
    assert detect_cluster_prefixes(others) == ()


POSSIBLE_PREFIXES = {
    "/registry/pods/shop/a": ["", "/registry", "/registry/pods"],
    "/registry/example.com/widgets/shop/a": ["", "/registry", "/registry/example.com"],
    "/registry/eu/prod/pods/shop/a": ["", "/registry", "/registry/eu", "/registry/eu/prod", "/registry/eu/prod/pods"],
    "compact_rev_key": [],
}


@pytest.mark.parametrize(("key", "prefixes"), POSSIBLE_PREFIXES.items())
def test_candidate_prefixes_of_a_nested_cluster_stop_at_the_resource(key: str, prefixes: list[str]) -> None:
    """Every candidate costs one request to a member."""
    assert list(possible_prefixes(key.encode(), {b"/registry"})) == [prefix.encode() for prefix in prefixes]


@pytest.mark.parametrize(
    ("prefix", "key", "expected"),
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
def test_parses_only_keys_under_the_cluster_prefix(prefix: str, key: str, expected: ParsedObjectKey | None) -> None:
    """The two API servers of OpenShift belong to one cluster."""
    assert ClusterKeys(prefix).parse_key(key.encode()) == expected


@pytest.mark.parametrize(("value", "prefix"), [("registry", "/registry"), ("/k8s/prod/", "/k8s/prod"), ("/", "")])
def test_normalizes_a_prefix_like_the_api_server(value: str, prefix: str) -> None:
    assert normalize_etcd_prefix(value) == prefix


def test_guesses_the_prefix_from_a_single_key() -> None:
    """Losses are grouped by prefix even if the standard namespaces are missing.

    Both OpenShift prefixes count as one.
    """
    keys = [b"/registry/pods/shop/a", b"/openshift.io/routes/shop/a", b"/own/pods/shop/a"]

    assert [guess_prefix(key) for key in keys] == ["/registry", "/kubernetes.io", "/own"]


@pytest.mark.parametrize(
    ("key", "folder", "event"),
    [
        (b"/registry/events/shop/web.17d", b"/registry/events/", True),
        (b"/kubernetes.io/configmaps/shop/a", b"/kubernetes.io/events/", False),
        (b"/tenants/blue/events/shop/web.17d", b"/tenants/blue/events/", True),
        (b"/registry/acme.io/widgets/shop/a", b"/registry/events/", False),
        (b"/registry/configmaps/events/a", b"/registry/events/", False),  # The namespace is called `events`.
        (b"/service/patroni/leader", None, False),
        (b"compact_rev_key", None, False),
    ],
)
def test_recognizes_events_under_any_prefix(key: bytes, folder: bytes | None, event: bool) -> None:
    """Any key of a cluster identifies its events prefix, even if there are no events yet."""
    assert events_folder(key) == folder
    assert is_event(key) == event


DEPLOYMENT = etcd_entry("Deployment")
CUSTOM_DEPLOYMENT = etcd_entry("Deployment", apiVersion="apps.example/v1")
STATEFUL_SET = etcd_entry("StatefulSet")
SERVICE = etcd_entry("Service")
KNATIVE_SERVICE = etcd_entry("Service", apiVersion="serving.knative.dev/v1")
NODE = etcd_entry("Node")
INGRESS = etcd_entry("Ingress")
WIDGET = etcd_entry("Widget")
CRD = etcd_entry("CustomResourceDefinition")
ENTRIES = [DEPLOYMENT, CUSTOM_DEPLOYMENT, STATEFUL_SET, SERVICE, KNATIVE_SERVICE, NODE, INGRESS, WIDGET, CRD]
MATCHING_ENTRY = {
    "deploy": DEPLOYMENT,
    "Deployment": DEPLOYMENT,
    "deployments": DEPLOYMENT,
    "deployment.apps": DEPLOYMENT,
    "deployments.apps": DEPLOYMENT,
    "deployments.v1.apps": DEPLOYMENT,
    "Deployment.v1.apps.example": CUSTOM_DEPLOYMENT,
    "sts": STATEFUL_SET,
    "svc": SERVICE,
    "service": SERVICE,
    "services.v1": SERVICE,
    "services.serving.knative.dev": KNATIVE_SERVICE,
    "no": NODE,
    "ing": INGRESS,
    "widgets": WIDGET,
    "widget.example.com": WIDGET,
    "widgets.v1beta1.example.com": WIDGET,
    "crd": CRD,
    "widgets.shop.example.com": None,
    "widgets.com": None,
}


@pytest.mark.parametrize("argument", MATCHING_ENTRY)
def test_resolves_a_kind_argument_like_kubectl(argument: str) -> None:
    """A name without a group means the built-in kind. The result is the same if only the key is available."""
    by_kind = ObjectSelector(kinds=(argument,))
    by_name = ObjectSelector(names=((argument, "a"),))

    for key, value in ENTRIES:
        should_match = (key, value) == MATCHING_ENTRY[argument]
        assert matches_kind(argument, parse_stored_object(key, value)) == should_match, key
        assert by_kind.may_match_parsed_key(ANY_PREFIX.parse_key(key)) == should_match, key
        assert by_name.may_match_parsed_key(ANY_PREFIX.parse_key(key)) == should_match, key


def test_kind_in_a_custom_group_is_not_builtin() -> None:
    builtin = parse_stored_object(*SERVICE)
    custom = parse_stored_object(*KNATIVE_SERVICE)

    assert builtin.builtin_kind == "Service"
    assert builtin.builtin_resource == "services"
    assert custom.builtin_kind == ""
    assert custom.builtin_resource == ""


def test_display_name_includes_the_group_if_the_kind_is_ambiguous() -> None:
    """`service/web` never refers to a Knative Service, even if no core Service exists."""
    knative = ("Service", "serving.knative.dev")
    widgets = [("Widget", "a.example"), ("Widget", "b.example")]
    plain = [("Deployment", "apps"), ("Backup", "velero.io")]

    assert kind_display_names([knative, *widgets, *plain]) == {
        knative: "Service.serving.knative.dev",
        ("Widget", "a.example"): "Widget.a.example",
        ("Widget", "b.example"): "Widget.b.example",
        ("Deployment", "apps"): "Deployment",
        ("Backup", "velero.io"): "Backup",
    }


@pytest.mark.parametrize("argument", ["web", "/web", "deploy/", ""])
def test_rejects_an_argument_without_both_kind_and_name(argument: str) -> None:
    with pytest.raises(ValueError, match=f"^{argument}$"):
        parse_names(["deploy/web", argument])


BY_NAME = ObjectSelector(
    names=parse_names(["customresourcedefinition.apiextensions.k8s.io/widgets.example.com", "deploy/web"])
)
WEB = {"app": "web"}
COMBINED = ObjectSelector(namespaces=("shop",), kinds=("cm", "ns"), labels=tuple(WEB.items()))


@pytest.mark.parametrize(
    ("selector", "stored", "matches"),
    [
        pytest.param(BY_NAME, stored_object("Widget"), True, id="CRD selects its resources"),
        pytest.param(BY_NAME.without_contents(), stored_object("Widget"), False, id="CRD without contents"),
        pytest.param(BY_NAME, stored_object("Deployment/web"), True, id="kind and name"),
        pytest.param(BY_NAME, stored_object("ConfigMap/web"), False, id="same name but another kind"),
        pytest.param(COMBINED, stored_object("ConfigMap", labels=WEB), True, id="all criteria match"),
        pytest.param(
            COMBINED,
            stored_object("Namespace/shop", labels=WEB),
            True,
            id="namespace filter includes the namespace itself",
        ),
        pytest.param(COMBINED, stored_object("ConfigMap"), False, id="no label"),
        pytest.param(
            COMBINED, stored_object("ConfigMap", namespace="other", labels=WEB), False, id="another namespace"
        ),
        pytest.param(COMBINED, stored_object("Secret", labels=WEB), False, id="another kind"),
    ],
)
def test_selector_matches_objects(selector: ObjectSelector, stored: StoredObject, matches: bool) -> None:
    assert selector.matches(stored) is matches


def test_selector_filters_keys_without_reading_values() -> None:
    """Parsing values dominates the time needed to find one object among thousands."""
    by_name = ObjectSelector(names=(("cm", "web"),))
    by_definition = ObjectSelector(names=(("crd", "widgets.example.com"),))

    assert by_name.may_match_key(b"/registry/configmaps/shop/web")
    assert not by_name.may_match_key(b"/registry/configmaps/shop/other")
    assert by_definition.may_match_key(b"/registry/example.com/widgets/shop/a")
    assert not by_definition.may_match_key(b"/registry/configmaps/shop/web")


@pytest.mark.parametrize(
    ("group", "is_built_in"), [("lifecycle.k8s.io", True), ("apps", True), ("gateway.networking.k8s.io", False)]
)
def test_distinguishes_built_in_groups_from_custom_groups(group: str, is_built_in: bool) -> None:
    assert is_built_in_group(group) is is_built_in
