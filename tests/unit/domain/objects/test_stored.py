"""What a stored value is, in protobuf, JSON and CBOR; whoever reads a body need not know which of them it was."""

from __future__ import annotations

import json
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

import cbor2
import pytest

from etcd_dr.domain.objects.body import ObjectBody, ObjectField
from etcd_dr.domain.objects.cbor import CBOR_PREFIX
from etcd_dr.domain.objects.selector import matches_kind
from etcd_dr.domain.objects.stored import (
    METADATA,
    SPEC,
    ObjectIdentity,
    OwnerReference,
    may_be_terminating,
    read_object,
)
from fakes.objects import GOING, document, entry, owned, owner, read
from fakes.stored_objects import METADATA as METADATA_SCHEMA
from fakes.stored_objects import protobuf_of, stored, stored_as_cbor

KEY = b"/registry/example.com/widgets/shop/a"


@pytest.mark.parametrize("kind", ["ReplicaSet", "Widget"])
def test_object_is_read_from_protobuf_and_from_json_alike(kind: str) -> None:
    each = owned(kind, "Deployment/web", uid="u2", labels={"app": "web"}, deletionTimestamp=GOING)

    assert (each.name, each.namespace, each.uid, each.revision, each.labels) == ("a", "shop", "u2", 7, {"app": "web"})
    assert each.controller == OwnerReference("apps/v1", "Deployment", "web", "u1", is_controller=True)
    assert (each.controller.document(), each.is_terminating) == (owner("Deployment/web"), True)


def widget(**spec: Any) -> bytes:
    return stored_as_cbor(document("Widget", spec=spec))


def test_custom_resource_in_cbor_goes_back_as_json() -> None:
    """Bytes, which a client that speaks CBOR may have sent, become the text that JSON has for them."""
    spec = {"size": 7, "less": -(1 << 63), "ratio": 0.5, "is": True, "none": None, "tags": ["x", {"y": ""}]}
    said = document("Widget", uid="u1", labels={"app": "tüte"}, spec=spec)

    each = read(KEY, stored_as_cbor(said))

    assert (each.identity, each.uid, each.labels) == (("example.com", "Widget", "shop", "a"), "u1", {"app": "tüte"})
    assert json.loads(each.encoded()) == said
    assert json.loads(read(KEY, widget(raw=cbor2.CBORTag(22, b"\xff\xfe"))).encoded())["spec"] == {"raw": "//4="}


DAMAGED = [
    *(b"", b"7", b"{", b"{}", b'{"apiVersion": 1, "kind": "A"}', b"k8s\0", b"k8s\0\x0a\xff", b"k8s:enc:"),
    *(CBOR_PREFIX + rest for rest in (b"", b"\xa0", b"\x81" * 100_000, cbor2.dumps([1]))),
    *(CBOR_PREFIX + bytes([major << 5 | 27]) + (1 << 60).to_bytes(8) for major in (2, 3, 4, 5)),
    *(widget(odd=value) for value in (b"\xff", 1 << 70, float("nan"), cbor2.CBORTag(99, 1))),
    widget(size=1)[:-1],
    # Each list has the one before it twice: 2^30 values in some hundred bytes.
    widget(grows=[cbor2.CBORTag(28, [cbor2.CBORTag(29, each - 1)] * 2 if each else []) for each in range(30)]),
    # A name becomes a part of a path, and would lead elsewhere.
    *(entry(kind, name=name)[1] for kind in ("Role", "ConfigMap") for name in (".", "..", "a/b", "a%2fb", "")),
]


@pytest.mark.parametrize("value", DAMAGED, ids=range(len(DAMAGED)))
def test_damaged_value_is_no_object(value: bytes) -> None:
    """Nothing is raised, and it costs no memory, whatever length it claims."""
    assert read_object(KEY, value) is None


@pytest.mark.parametrize(
    ("key", "identity", "words"),
    [
        ("secrets/shop/a", ObjectIdentity("", "Secret", "shop", "a"), ("secret", "secrets")),
        ("configmaps/shop/a", ObjectIdentity("", "ConfigMap", "shop", "a"), ("cm", "configmap")),
        ("ingress/shop/a", ObjectIdentity("", "Ingress", "shop", "a"), ("ing", "ingress")),
        ("networkpolicies/shop/a", ObjectIdentity("", "Networkpolicy", "shop", "a"), ("netpol", "networkpolicy")),
        ("services/endpoints/shop/a", ObjectIdentity("", "Endpoints", "shop", "a"), ("ep", "endpoints")),
        ("namespaces/shop", ObjectIdentity("", "Namespace", "", "shop"), ("ns", "namespace")),
        ("example.com/widgets/shop/a", ObjectIdentity("example.com", "Widget", "shop", "a"), ("widget.example.com",)),
    ],
)
def test_encrypted_object_is_known_by_its_key(key: str, identity: ObjectIdentity, words: tuple[str, ...]) -> None:
    """Who wants to read it is told which key would open it."""
    each = read(f"/registry/{key}".encode(), b"k8s:enc:aescbc:v1:key-7:\x00\n\xff:more")

    assert (each.identity, each.encrypted) == (identity, "aescbc key-7")
    assert all(matches_kind(word, each) for word in words)


KEY_NAMES = ["aescbckey-2026-03-09T09:46:54+01:00", "2026-03-09T09:46:54Z", "team:blue", "my key", "k"]


@pytest.mark.parametrize("name", KEY_NAMES)
def test_name_of_a_key_is_told_whole(name: str) -> None:
    """k3s and RKE2 name keys by their time; the data behind may begin with a colon, too."""
    for data in (b"\x00:", b":\xff:", b"a:b", b"\xc3\xa4:bc:"):
        assert read(KEY, f"k8s:enc:aescbc:v1:{name}:".encode() + data).encrypted == f"aescbc {name}"


@pytest.mark.parametrize("kind", ["ConfigMap", "Widget"])
@pytest.mark.parametrize("writes", [stored, stored_as_cbor])
def test_what_is_being_deleted_is_told_without_reading_it(kind: str, writes: Callable[[dict[str, Any]], bytes]) -> None:
    """A log has ten thousands of values, and few of them are."""
    living = {"uid": "6c1f7d6e", "creationTimestamp": "2026-01-01T00:00:00Z"}

    assert [may_be_terminating(writes(document(kind, **living, deletionTimestamp=at))) for at in ("", GOING)] == [
        False,
        True,
    ]


NAME, UID, LABELS = ObjectField(1, "name"), ObjectField(4, "uid"), ObjectField(11, "labels")
OWNERS, FINALIZERS, CONTROLS = (
    ObjectField(13, "ownerReferences"),
    ObjectField(14, "finalizers"),
    ObjectField(6, "controller"),
)
PORTS, PORT, REPLICAS, IS_OPEN = (
    ObjectField(1, "ports"),
    ObjectField(3, "port"),
    ObjectField(2, "replicas"),
    ObjectField(5, "open"),
)
PORT_SCHEMA = {"name": (1, "text"), "port": (3, "number")}
SPEC_SCHEMA = {"ports": (1, [PORT_SCHEMA]), "replicas": (2, "number"), "open": (5, "flag")}
DOCUMENT = {
    "metadata": {
        "name": "shop",
        "creationTimestamp": "2026-08-20T03:00:00Z",
        "labels": {"app": "shop", "tier": "", "weiß": "ja"},
        "ownerReferences": [{"kind": "A", "uid": "1", "controller": True}, {"kind": "B", "uid": "2"}],
        "finalizers": ["a/b", "c/d"],
    },
    "spec": {"ports": [{"name": "http", "port": 80}, {"name": "https", "port": 443}], "replicas": -3, "open": False},
}
Make = Callable[[dict[str, Any]], ObjectBody]


@pytest.fixture(params=["protobuf", "json"])
def make(request: pytest.FixtureRequest) -> Make:
    schema = {"metadata": (1, METADATA_SCHEMA), "spec": (2, SPEC_SCHEMA)}
    return ObjectBody if request.param == "json" else lambda said: ObjectBody(protobuf_of(said, schema))


def test_values_are_found_by_their_path(make: Make) -> None:
    """A path through a repeated field leads to all of its parts. A field may be there and say no."""
    body = make(DOCUMENT)

    assert (body.text(METADATA, NAME), body.texts(METADATA, FINALIZERS)) == ("shop", ("a/b", "c/d"))
    assert (body.texts(SPEC, PORTS, NAME), body.numbers(SPEC, PORTS, PORT)) == (("http", "https"), (80, 443))
    assert (body.numbers(SPEC, REPLICAS), body.has(SPEC, IS_OPEN), body.is_true(SPEC, IS_OPEN)) == ((-3,), True, False)
    assert body.entries(METADATA, LABELS) == {"app": "shop", "tier": "", "weiß": "ja"}
    assert body.timestamp(METADATA, ObjectField(8, "creationTimestamp")) == datetime(2026, 8, 20, 3, tzinfo=UTC)
    assert [part.is_true(CONTROLS) for part in body.parts(METADATA, OWNERS)] == [True, False]


def test_what_is_not_there_is_empty(make: Make) -> None:
    body, nowhere = make(DOCUMENT), ObjectField(99, "nowhere")

    assert (body.has(nowhere), body.has(METADATA, nowhere, NAME), list(body.parts(nowhere))) == (False, False, [])
    assert (body.text(nowhere), body.texts(nowhere), body.numbers(nowhere), body.entries(nowhere)) == ("", (), (), {})
    assert (body.timestamp(METADATA, ObjectField(9, "deletionTimestamp")), body.texts(SPEC, REPLICAS)) == (None, ())


def test_only_what_is_chosen_is_cut_and_only_from_a_copy(make: Make) -> None:
    body = make(DOCUMENT)

    owners = body.without(METADATA, OWNERS, predicate=lambda each: each.text(UID) == "1")
    ports = body.without(SPEC, PORTS, PORT)
    labels = body.without_entries(METADATA, LABELS, predicate=lambda name: name != "app")

    assert [part.text(UID) for part in owners.parts(METADATA, OWNERS)] == ["2"]
    assert (owners.text(METADATA, NAME), owners.numbers(SPEC, PORTS, PORT)) == ("shop", (80, 443))
    assert (ports.has(SPEC, PORTS, PORT), ports.texts(SPEC, PORTS, NAME)) == (False, ("http", "https"))
    assert (labels.entries(METADATA, LABELS), body.without(METADATA).has(METADATA)) == ({"app": "shop"}, False)
    assert body == make(DOCUMENT)


def test_values_are_put_in_place_of_others(make: Make) -> None:
    """Once, however many were there. An object whose last finalizer went has none."""
    body, reference = make(DOCUMENT), {"uid": "9", "controller": True, "strange": 1}

    changed = body.with_value(METADATA, NAME, value="other").with_value(METADATA, FINALIZERS, value=["x/y"])
    changed = changed.with_value(METADATA, OWNERS, value=[reference], field_numbers={"uid": 4, "controller": 6})

    assert (changed.texts(METADATA, NAME), changed.texts(METADATA, FINALIZERS)) == (("other",), ("x/y",))
    assert [(each.text(UID), each.is_true(CONTROLS)) for each in changed.parts(METADATA, OWNERS)] == [("9", True)]
    assert body.with_value(SPEC, REPLICAS, value=5).numbers(SPEC, REPLICAS) == (5,)
    assert not body.with_value(METADATA, FINALIZERS, value=[]).has(METADATA, FINALIZERS)
    assert body == make(DOCUMENT)


def test_only_the_last_step_to_a_new_value_may_be_missing(make: Make) -> None:
    body, version = make({"metadata": {"name": "a"}}), ObjectField(6, "resourceVersion")

    assert body.with_value(METADATA, version, value="7").text(METADATA, version) == "7"
    assert not body.with_value(SPEC, REPLICAS, value=1).has(SPEC)


def test_a_time_that_is_none_tells_nothing() -> None:
    """A custom resource may hold any text where others have a time."""
    for text in ("2026-02-31T00:00:00Z", "0001-01-01T00:00:00+05:00", "soon", ""):
        assert ObjectBody({"spec": {"renewTime": text}}).timestamp(SPEC, ObjectField(4, "renewTime")) is None
