"""Tests for reading and editing stored objects through one interface for protobuf, JSON and CBOR."""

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
from fakes.objects import DELETION_TIMESTAMP, document, etcd_entry, owned_object, owner_reference, parse_stored_object
from fakes.stored_objects import METADATA as METADATA_SCHEMA
from fakes.stored_objects import encode_stored_value, protobuf_of, stored_as_cbor

KEY = b"/registry/example.com/widgets/shop/a"


@pytest.mark.parametrize("kind", ["ReplicaSet", "Widget"])
def test_reads_metadata_from_protobuf_and_json(kind: str) -> None:
    parsed = owned_object(kind, "Deployment/web", uid="u2", labels={"app": "web"}, deletionTimestamp=DELETION_TIMESTAMP)

    assert parsed.name == "a"
    assert parsed.namespace == "shop"
    assert parsed.uid == "u2"
    assert parsed.revision == 7
    assert parsed.labels == {"app": "web"}
    assert parsed.controller == OwnerReference("apps/v1", "Deployment", "web", "u1", is_controller=True)
    assert parsed.controller.document() == owner_reference("Deployment/web")
    assert parsed.is_terminating


def widget(**spec: Any) -> bytes:
    return stored_as_cbor(document("Widget", spec=spec))


def test_cbor_custom_resource_is_encoded_as_json() -> None:
    """Byte strings from a CBOR client become base64 strings."""
    spec = {"size": 7, "less": -(1 << 63), "ratio": 0.5, "is": True, "none": None, "tags": ["x", {"y": ""}]}
    manifest = document("Widget", uid="u1", labels={"app": "tüte"}, spec=spec)

    parsed = parse_stored_object(KEY, stored_as_cbor(manifest))

    assert parsed.identity == ("example.com", "Widget", "shop", "a")
    assert parsed.uid == "u1"
    assert parsed.labels == {"app": "tüte"}
    assert json.loads(parsed.encoded()) == manifest
    assert json.loads(parse_stored_object(KEY, widget(raw=cbor2.CBORTag(22, b"\xff\xfe"))).encoded())["spec"] == {
        "raw": "//4="
    }


DAMAGED = [
    *(b"", b"7", b"{", b"{}", b'{"apiVersion": 1, "kind": "A"}', b"k8s\0", b"k8s\0\x0a\xff", b"k8s:enc:"),
    *(CBOR_PREFIX + rest for rest in (b"", b"\xa0", b"\x81" * 100_000, cbor2.dumps([1]))),
    *(CBOR_PREFIX + bytes([major << 5 | 27]) + (1 << 60).to_bytes(8) for major in (2, 3, 4, 5)),
    *(widget(odd=value) for value in (b"\xff", 1 << 70, float("nan"), cbor2.CBORTag(99, 1))),
    widget(size=1)[:-1],
    # Every list references the previous list twice, so a few hundred bytes expand to 2^30 values.
    widget(grows=[cbor2.CBORTag(28, [cbor2.CBORTag(29, index - 1)] * 2 if index else []) for index in range(30)]),
    # The name becomes part of a URL path, so these names would address another resource.
    *(etcd_entry(kind, name=name)[1] for kind in ("Role", "ConfigMap") for name in (".", "..", "a/b", "a%2fb", "")),
]


@pytest.mark.parametrize("value", DAMAGED, ids=range(len(DAMAGED)))
def test_damaged_value_is_read_as_none(value: bytes) -> None:
    """The parser must not raise an error or allocate the length that the value declares."""
    assert read_object(KEY, value) is None


@pytest.mark.parametrize(
    ("key", "identity", "kind_names"),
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
def test_identifies_an_encrypted_object_by_its_etcd_key(
    key: str, identity: ObjectIdentity, kind_names: tuple[str, ...]
) -> None:
    """The result also names the encryption key that is needed to decrypt the object."""
    parsed = parse_stored_object(f"/registry/{key}".encode(), b"k8s:enc:aescbc:v1:key-7:\x00\n\xff:more")

    assert parsed.identity == identity
    assert parsed.encrypted == "aescbc key-7"
    assert all(matches_kind(kind_name, parsed) for kind_name in kind_names)


KEY_NAMES = ["aescbckey-2026-03-09T09:46:54+01:00", "2026-03-09T09:46:54Z", "team:blue", "my key", "k"]


@pytest.mark.parametrize("name", KEY_NAMES)
def test_reports_the_full_name_of_the_encryption_key(name: str) -> None:
    """Key names in k3s and RKE2 contain a timestamp with colons. The ciphertext may also start with a colon."""
    for data in (b"\x00:", b":\xff:", b"a:b", b"\xc3\xa4:bc:"):
        assert parse_stored_object(KEY, f"k8s:enc:aescbc:v1:{name}:".encode() + data).encrypted == f"aescbc {name}"


@pytest.mark.parametrize("kind", ["ConfigMap", "Widget"])
@pytest.mark.parametrize("encode", [encode_stored_value, stored_as_cbor])
def test_detects_a_terminating_object_without_parsing_it(kind: str, encode: Callable[[dict[str, Any]], bytes]) -> None:
    """A change log has tens of thousands of values, and few of them are terminating."""
    metadata = {"uid": "6c1f7d6e", "creationTimestamp": "2026-01-01T00:00:00Z"}

    assert not may_be_terminating(encode(document(kind, **metadata)))
    assert may_be_terminating(encode(document(kind, **metadata, deletionTimestamp=DELETION_TIMESTAMP)))


NAME = ObjectField(1, "name")
UID = ObjectField(4, "uid")
LABELS = ObjectField(11, "labels")
OWNERS = ObjectField(13, "ownerReferences")
FINALIZERS = ObjectField(14, "finalizers")
CONTROLLER = ObjectField(6, "controller")
PORTS = ObjectField(1, "ports")
PORT = ObjectField(3, "port")
REPLICAS = ObjectField(2, "replicas")
IS_OPEN = ObjectField(5, "open")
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
BodyFactory = Callable[[dict[str, Any]], ObjectBody]


@pytest.fixture(params=["protobuf", "json"])
def make_body(request: pytest.FixtureRequest) -> BodyFactory:
    schema = {"metadata": (1, METADATA_SCHEMA), "spec": (2, SPEC_SCHEMA)}
    return ObjectBody if request.param == "json" else lambda manifest: ObjectBody(protobuf_of(manifest, schema))


def test_reads_values_by_field_path(make_body: BodyFactory) -> None:
    """A path through a repeated field returns all items. A field can be present and false."""
    body = make_body(DOCUMENT)

    assert body.text(METADATA, NAME) == "shop"
    assert body.texts(METADATA, FINALIZERS) == ("a/b", "c/d")
    assert body.texts(SPEC, PORTS, NAME) == ("http", "https")
    assert body.numbers(SPEC, PORTS, PORT) == (80, 443)
    assert body.numbers(SPEC, REPLICAS) == (-3,)
    assert body.has(SPEC, IS_OPEN)
    assert not body.is_true(SPEC, IS_OPEN)
    assert body.entries(METADATA, LABELS) == {"app": "shop", "tier": "", "weiß": "ja"}
    assert body.timestamp(METADATA, ObjectField(8, "creationTimestamp")) == datetime(2026, 8, 20, 3, tzinfo=UTC)
    assert [part.is_true(CONTROLLER) for part in body.parts(METADATA, OWNERS)] == [True, False]


def test_missing_field_reads_as_empty(make_body: BodyFactory) -> None:
    body = make_body(DOCUMENT)
    missing = ObjectField(99, "nowhere")

    assert not body.has(missing)
    assert not body.has(METADATA, missing, NAME)
    assert list(body.parts(missing)) == []
    assert body.text(missing) == ""
    assert body.texts(missing) == ()
    assert body.numbers(missing) == ()
    assert body.entries(missing) == {}
    assert body.timestamp(METADATA, ObjectField(9, "deletionTimestamp")) is None
    assert body.texts(SPEC, REPLICAS) == ()


def test_without_removes_only_the_selected_fields_from_a_copy(make_body: BodyFactory) -> None:
    body = make_body(DOCUMENT)

    owners = body.without(METADATA, OWNERS, predicate=lambda part: part.text(UID) == "1")
    ports = body.without(SPEC, PORTS, PORT)
    labels = body.without_entries(METADATA, LABELS, predicate=lambda name: name != "app")

    assert [part.text(UID) for part in owners.parts(METADATA, OWNERS)] == ["2"]
    assert owners.text(METADATA, NAME) == "shop"
    assert owners.numbers(SPEC, PORTS, PORT) == (80, 443)
    assert not ports.has(SPEC, PORTS, PORT)
    assert ports.texts(SPEC, PORTS, NAME) == ("http", "https")
    assert labels.entries(METADATA, LABELS) == {"app": "shop"}
    assert not body.without(METADATA).has(METADATA)
    assert body == make_body(DOCUMENT)


def test_with_value_replaces_all_existing_values_in_a_copy(make_body: BodyFactory) -> None:
    """An empty list removes the field."""
    body = make_body(DOCUMENT)
    reference = {"uid": "9", "controller": True, "strange": 1}

    changed = body.with_value(METADATA, NAME, value="other").with_value(METADATA, FINALIZERS, value=["x/y"])
    changed = changed.with_value(METADATA, OWNERS, value=[reference], field_numbers={"uid": 4, "controller": 6})

    assert changed.texts(METADATA, NAME) == ("other",)
    assert changed.texts(METADATA, FINALIZERS) == ("x/y",)
    assert [(part.text(UID), part.is_true(CONTROLLER)) for part in changed.parts(METADATA, OWNERS)] == [("9", True)]
    assert body.with_value(SPEC, REPLICAS, value=5).numbers(SPEC, REPLICAS) == (5,)
    assert not body.with_value(METADATA, FINALIZERS, value=[]).has(METADATA, FINALIZERS)
    assert body == make_body(DOCUMENT)


def test_with_value_adds_a_missing_field_but_not_a_missing_parent(make_body: BodyFactory) -> None:
    body = make_body({"metadata": {"name": "a"}})
    version = ObjectField(6, "resourceVersion")

    assert body.with_value(METADATA, version, value="7").text(METADATA, version) == "7"
    assert not body.with_value(SPEC, REPLICAS, value=1).has(SPEC)


def test_invalid_timestamp_reads_as_none() -> None:
    """A custom resource may have any string in a field that is a timestamp in other kinds."""
    for text in ("2026-02-31T00:00:00Z", "0001-01-01T00:00:00+05:00", "soon", ""):
        assert ObjectBody({"spec": {"renewTime": text}}).timestamp(SPEC, ObjectField(4, "renewTime")) is None
