"""What people see of an object and of a difference, without an API server; a secret is neither shown nor lost."""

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
from fakes.objects import GOING, document, found, message, numbered, owner

APPLIED, ALSO_APPLIED = "kubectl.kubernetes.io/last-applied-configuration", "kapp.k14s.io/original"
SHOWN = {
    "ConfigMap": {"data": {"text": "ä\n", "empty": ""}, "binaryData": {"raw": "AP8="}, "immutable": True},
    "Secret": {"data": {"raw": "AP8="}, "type": "Opaque"},
    "Widget": {"spec": {"size": 3}},
}


@pytest.mark.parametrize("kind", SHOWN)
def test_object_is_shown_as_it_was_written_and_applied_without_its_old_life(kind: str) -> None:
    """The garbage collector would take an object whose owner is gone."""
    fields = {"labels": {"app": "web"}, "annotations": {"note": "line\nline"}, **SHOWN[kind]}
    life = {"creationTimestamp": GOING, "ownerReferences": [owner("Job")], "finalizers": ["a/b", "foregroundDeletion"]}
    each = found(kind, resourceVersion="7", generation=2, **fields, **life)

    shown = decode_locally(each)
    ready, left_out = prepare_for_apply(each, shown)

    assert (shown, ready) == (document(kind, **fields, **life), document(kind, **fields, finalizers=["a/b"]))
    assert left_out == ("metadata.ownerReferences", "metadata.finalizers")


def test_definition_is_applied_in_the_version_that_servers_take() -> None:
    """It is stored in one that none takes since 1.22."""
    old, spec = "apiextensions.k8s.io/v1beta1 CustomResourceDefinition", {"group": "example.com", "version": "v1"}

    ready, left_out = prepare_for_apply(found(old, spec=spec), document(old, spec=spec))

    assert (ready["apiVersion"], left_out) == ("apiextensions.k8s.io/v1", ())
    assert [each["name"] for each in ready["spec"]["versions"]] == ["v1"]


def test_kind_without_a_schema_is_shown_by_the_numbers_of_its_fields() -> None:
    """Below one name, so that nothing makes it fit to be applied: half a Deployment would be worse than none."""
    spec = message(_1="web.example", _3=message(_1="Service", _2="web" * 3), _4=[80, 81])
    route = "route.openshift.io/v1 Route"

    shown = decode_without_schema(numbered(route, _2=spec, _3=b"\xff\x00", _5="two\nlines"))

    fields = {2: {1: "web.example", 3: {1: "Service", 2: "webwebweb"}, 4: [80, 81]}, 3: "/wA=", 5: "two\nlines"}
    assert shown == {"protobuf": document(route, fields=fields)}
    assert decode_locally(found("Deployment", spec={"replicas": 1})) is None


def test_depth_has_an_end() -> None:
    """A message may be nested as deep as it has bytes."""
    deep = b"\xff"
    for _ in range(5000):
        deep = message(_1=deep)

    assert "too deep" in str(decode_without_schema(numbered("route.openshift.io/v1 Route", _2=deep)))


SECRETS = {
    "OAuthAccessToken": {"_2": "s3cret"},
    "Route": {"_2": message(_6=message(_3="-----BEGIN PRIVATE KEY-----\ns3cret"))},
    "BuildConfig": {"_2": message(_1=message(_1="GitHub", _2=message(_1="s3cret")))},
    "Template": {"_3": message(_1='{"kind": "Secret", "data": "s3cret"}')},
    "ImageStream": {"_2": '{"auths": {"registry": "s3cret"}}'},
}


@pytest.mark.parametrize("kind", SECRETS)
def test_secrets_of_a_kind_without_a_schema_are_hidden(kind: str) -> None:
    """By what the kind is called, and by what a text says."""
    whole = decode_without_schema(numbered(f"example.openshift.io/v1 {kind}", **SECRETS[kind], _9=7))

    shown = mask_secrets(whole)

    assert ("s3cret" in str(whole), "s3cret" in str(shown)) == (True, False)
    assert (shown["protobuf"]["metadata"]["name"], shown["protobuf"]["fields"][9]) == ("a", 7)


def test_masked_secret_says_names_and_sizes_alone_and_cannot_be_applied() -> None:
    """Every value stands where base64 is demanded, and is none: a server refuses it instead of losing the password."""
    data = {"password": "aHVudGVyMg==", "empty": ""}
    notes = {APPLIED: str(data), ALSO_APPLIED: str(data), "team": "shop"}
    secret = document("Secret", annotations=notes, data=data, stringData={"pin": "1234"})

    shown = mask_secrets(secret)

    assert (shown["data"]["password"], set(shown["data"])) == ("(hidden, 7 bytes)", {"password", "empty", "pin"})
    assert (shown["metadata"]["annotations"]["team"], "stringData" in shown) == ("shop", False)
    assert not any(word in str(shown) for word in ("aHVudGVyMg", "hunter2", "1234"))
    assert "aHVudGVyMg" in str(secret)  # the document itself stays
    assert mask_secrets(document("ConfigMap", data=data)) == document("ConfigMap", data=data)
    for value in shown["data"].values():
        with pytest.raises(Error):
            b64decode(value, validate=True)


def test_changes_of_a_secret_say_only_that_there_are_some() -> None:
    """Also where the whole data came or went; other fields are shown."""
    changes = (
        FieldChange("data.password", "aHVudGVyMg==", None),
        FieldChange("data", {"password": "aHVudGVyMg=="}, None),
        FieldChange("type", "Opaque", "other"),
    )

    shown = mask_secret_changes("Secret", changes)

    assert "aHVudGVyMg" not in str(shown)
    assert [(each.old is None, each.new is None) for each in shown] == [(False, True), (False, True), (False, False)]
    assert shown[2] == changes[2]
    assert mask_secret_changes("ConfigMap", changes) == changes


WEB, WEB_2, LOG = {"name": "web", "image": "1"}, {"name": "web", "image": "2"}, {"name": "log"}


@pytest.mark.parametrize(
    ("then", "now", "changes"),
    [
        pytest.param(
            {"x": 1, "y": 1},
            {"x": 2, "z": 1},
            [(".x", 1, 2), (".y", 1, None), (".z", None, 1)],
            id="changed, gone and new",
        ),
        pytest.param(
            [WEB], [LOG, WEB_2], [("[web].image", "1", "2"), ("[log]", None, LOG)], id="items with names by name"
        ),
        pytest.param(
            [{"host": "a"}, {"host": "b"}],
            [{"host": "a"}, {}],
            [("[1].host", "b", None)],
            id="items without names by place",
        ),
        pytest.param(["a", "b"], ["b", "a"], [("", ["a", "b"], ["b", "a"])], id="plain values as one"),
        pytest.param([WEB, LOG], [LOG, WEB], [("", ["web", "log"], ["log", "web"])], id="init containers run in order"),
    ],
)
def test_difference_is_named_with_both_values(then: Any, now: Any, changes: list[tuple[str, Any, Any]]) -> None:
    told = diff_manifests(document("Pod", spec={"of": then}), document("Pod", spec={"of": now}))

    assert told == tuple(FieldChange(f"spec.of{path}", *values) for path, *values in changes)


def test_what_the_server_and_controllers_write_is_no_difference() -> None:
    marks = {"annotations": {APPLIED: "{}"}, "labels": {"controller-uid": "1"}}
    then = document("ConfigMap", uid="1", resourceVersion="5", managedFields=[{}], **marks)
    now = document("ConfigMap", uid="2", generation=3, ownerReferences=[{}], status={"phase": "Active"})

    assert diff_manifests(then, now) == ()
