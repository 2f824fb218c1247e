"""Tests for decoding, comparing and masking objects without an API server."""

from __future__ import annotations

from base64 import b64decode
from binascii import Error
from typing import Any

import pytest

from etcd_dr.domain.objects.readable import (
    FieldChange,
    decode_locally,
    decode_without_schema,
    diff_manifests,
    mask_secret_changes,
    mask_secrets,
    prepare_for_apply,
)
from fakes.objects import (
    DELETION_TIMESTAMP,
    document,
    owner_reference,
    protobuf_message,
    schemaless_object,
    stored_object,
)

KUBECTL_ANNOTATION = "kubectl.kubernetes.io/last-applied-configuration"
KAPP_ANNOTATION = "kapp.k14s.io/original"
FIELDS_BY_KIND = {
    "ConfigMap": {"data": {"text": "ä\n", "empty": ""}, "binaryData": {"raw": "AP8="}, "immutable": True},
    "Secret": {"data": {"raw": "AP8="}, "type": "Opaque"},
    "Widget": {"spec": {"size": 3}},
}


@pytest.mark.parametrize("kind", FIELDS_BY_KIND)
def test_lifecycle_metadata_is_shown_but_omitted_for_apply(kind: str) -> None:
    """The garbage collector would delete an object whose owner no longer exists."""
    fields = {"labels": {"app": "web"}, "annotations": {"note": "line\nline"}, **FIELDS_BY_KIND[kind]}
    lifecycle_fields = {
        "creationTimestamp": DELETION_TIMESTAMP,
        "ownerReferences": [owner_reference("Job")],
        "finalizers": ["a/b", "foregroundDeletion"],
    }
    stored = stored_object(kind, resourceVersion="7", generation=2, **fields, **lifecycle_fields)

    shown = decode_locally(stored)
    prepared, omitted = prepare_for_apply(stored, shown)

    assert shown == document(kind, **fields, **lifecycle_fields)
    assert prepared == document(kind, **fields, finalizers=["a/b"])
    assert omitted == ("metadata.ownerReferences", "metadata.finalizers")


def test_converts_a_crd_to_v1_for_apply() -> None:
    """CRDs are stored as v1beta1, which API servers reject since Kubernetes 1.22."""
    kind = "CustomResourceDefinition"
    fields = {"apiVersion": "apiextensions.k8s.io/v1beta1", "spec": {"group": "example.com", "version": "v1"}}

    prepared, omitted = prepare_for_apply(stored_object(kind, **fields), document(kind, **fields))

    assert prepared["apiVersion"] == "apiextensions.k8s.io/v1"
    assert omitted == ()
    assert [version["name"] for version in prepared["spec"]["versions"]] == ["v1"]


def test_shows_field_numbers_for_a_kind_without_a_schema() -> None:
    """The output is nested under `protobuf`, so that a partly decoded object cannot be applied."""
    spec = protobuf_message(_1="web.example", _3=protobuf_message(_1="Service", _2="web" * 3), _4=[80, 81])
    route = schemaless_object("route.openshift.io/v1", "Route", _2=spec, _3=b"\xff\x00", _5="two\nlines")

    shown = decode_without_schema(route)

    fields = {2: {1: "web.example", 3: {1: "Service", 2: "webwebweb"}, 4: [80, 81]}, 3: "/wA=", 5: "two\nlines"}
    assert shown == {"protobuf": document("Route", apiVersion="route.openshift.io/v1", fields=fields)}
    assert decode_locally(stored_object("Deployment", spec={"replicas": 1})) is None


def test_limits_the_nesting_depth() -> None:
    """Otherwise, only the size of a message would limit the recursion."""
    deep = b"\xff"
    for _ in range(5000):
        deep = protobuf_message(_1=deep)

    assert "too deep" in str(decode_without_schema(schemaless_object("route.openshift.io/v1", "Route", _2=deep)))


SECRETS = {
    "OAuthAccessToken": {"_2": "s3cret"},
    "Route": {"_2": protobuf_message(_6=protobuf_message(_3="-----BEGIN PRIVATE KEY-----\ns3cret"))},
    "BuildConfig": {"_2": protobuf_message(_1=protobuf_message(_1="GitHub", _2=protobuf_message(_1="s3cret")))},
    "Template": {"_3": protobuf_message(_1='{"kind": "Secret", "data": "s3cret"}')},
    "ImageStream": {"_2": '{"auths": {"registry": "s3cret"}}'},
}


@pytest.mark.parametrize("kind", SECRETS)
def test_secrets_of_a_kind_without_a_schema_are_hidden(kind: str) -> None:
    """Secrets are recognized by the name of the kind and by the contents of strings."""
    unmasked = decode_without_schema(schemaless_object("example.openshift.io/v1", kind, **SECRETS[kind], _9=7))

    shown = mask_secrets(unmasked)

    assert "s3cret" in str(unmasked)
    assert "s3cret" not in str(shown)
    assert shown["protobuf"]["metadata"]["name"] == "a"
    assert shown["protobuf"]["fields"][9] == 7


def test_masked_secret_shows_only_keys_and_sizes_and_cannot_be_applied() -> None:
    """The placeholders are invalid base64, so a server rejects them instead of overwriting the password."""
    data = {"password": "aHVudGVyMg==", "empty": ""}
    annotations = {KUBECTL_ANNOTATION: str(data), KAPP_ANNOTATION: str(data), "team": "shop"}
    secret = document("Secret", annotations=annotations, data=data, stringData={"pin": "1234"})

    shown = mask_secrets(secret)

    assert shown["data"]["password"] == "(hidden, 7 bytes)"
    assert set(shown["data"]) == {"password", "empty", "pin"}
    assert shown["metadata"]["annotations"]["team"] == "shop"
    assert "stringData" not in shown
    assert not any(text in str(shown) for text in ("aHVudGVyMg", "hunter2", "1234"))
    assert "aHVudGVyMg" in str(secret)  # The input is not modified.
    assert mask_secrets(document("ConfigMap", data=data)) == document("ConfigMap", data=data)
    for value in shown["data"].values():
        with pytest.raises(Error):
            b64decode(value, validate=True)


def test_masks_only_the_data_in_the_diff_of_a_secret() -> None:
    changes = (
        FieldChange("data.password", "aHVudGVyMg==", None),
        FieldChange("data", {"password": "aHVudGVyMg=="}, None),
        FieldChange("type", "Opaque", "other"),
    )

    shown = mask_secret_changes("Secret", changes)

    assert "aHVudGVyMg" not in str(shown)
    assert [(change.old is None, change.new is None) for change in shown] == [
        (False, True),
        (False, True),
        (False, False),
    ]
    assert shown[2] == changes[2]
    assert mask_secret_changes("ConfigMap", changes) == changes


WEB = {"name": "web", "image": "1"}
WEB_2 = {"name": "web", "image": "2"}
LOG = {"name": "log"}


@pytest.mark.parametrize(
    ("old", "new", "changes"),
    [
        pytest.param(
            {"x": 1, "y": 1},
            {"x": 2, "z": 1},
            [(".x", 1, 2), (".y", 1, None), (".z", None, 1)],
            id="changed, removed and added fields",
        ),
        pytest.param(
            [WEB], [LOG, WEB_2], [("[web].image", "1", "2"), ("[log]", None, LOG)], id="named items are matched by name"
        ),
        pytest.param(
            [{"host": "a"}, {"host": "b"}],
            [{"host": "a"}, {}],
            [("[1].host", "b", None)],
            id="unnamed items are matched by index",
        ),
        pytest.param(["a", "b"], ["b", "a"], [("", ["a", "b"], ["b", "a"])], id="list of scalars is one value"),
        pytest.param(
            [WEB, LOG], [LOG, WEB], [("", ["web", "log"], ["log", "web"])], id="order matters, as for init containers"
        ),
    ],
)
def test_diff_reports_the_path_and_both_values(old: Any, new: Any, changes: list[tuple[str, Any, Any]]) -> None:
    differences = diff_manifests(document("Pod", spec={"of": old}), document("Pod", spec={"of": new}))

    assert differences == tuple(FieldChange(f"spec.of{path}", *values) for path, *values in changes)


def test_diff_ignores_fields_set_by_the_server_and_controllers() -> None:
    generated = {"annotations": {KUBECTL_ANNOTATION: "{}"}, "labels": {"controller-uid": "1"}}
    old = document("ConfigMap", uid="1", resourceVersion="5", managedFields=[{}], **generated)
    new = document("ConfigMap", uid="2", generation=3, ownerReferences=[{}], status={"phase": "Active"})

    assert diff_manifests(old, new) == ()
