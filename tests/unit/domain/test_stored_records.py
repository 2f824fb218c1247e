"""Parsing and validation of stored records."""

from __future__ import annotations

import json
from typing import Any

import pytest
from pydantic import ValidationError

from etcd_dr.domain.records import parse_record
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import ManifestInvalid
from fakes.catalog import snapshot

MANIFEST = snapshot("2026-08-20 03:00", revision=33).manifest
DOCUMENT = MANIFEST.model_dump(mode="json")
DATABASE = DOCUMENT["database"]


def parse_manifest(document: dict[str, Any]) -> Manifest:
    return parse_record(Manifest, json.dumps(document).encode(), subject="s3://backups/manifest.json")


def without(document: dict[str, Any], key: str) -> dict[str, Any]:
    return {name: value for name, value in document.items() if name != key}


@pytest.mark.parametrize(
    ("overrides", "message"),
    [
        ({"database": DATABASE | {"revision": "many"}}, "database.revision must be an integer"),
        ({"database": without(DATABASE, "revision")}, "database.revision is missing"),
        ({"database": []}, "database must be a mapping"),
        ({"taken_at": "2026-08-20T03:00:00"}, "taken_at must include a time zone, such as Z"),
        ({"taken_at": "0001-01-01T00:00:00Z"}, "taken_at has an invalid year: 1"),
        ({"finished_at": "9999-12-31T23:59:59Z"}, "finished_at has an invalid year: 9999"),
        ({"taken_by": 5}, "taken_by must be text"),
        ({"commit": "perhaps"}, "commit must be 'conditional' or 'unconditional'"),
        ({"stored_digest": "md5:00"}, "stored_digest is not a valid SHA-256 digest: 'md5:00'"),
        ({"id": "../../etc"}, "id must be a snapshot ID, not '../../etc'"),
        ({"key_files": [{"name": "a", "tried": -1, "opened": 0}]}, "key_files.0.tried must be at least 0"),
    ],
)
def test_error_identifies_the_invalid_field(overrides: dict[str, Any], message: str) -> None:
    with pytest.raises(ManifestInvalid) as raised:
        parse_manifest(DOCUMENT | overrides)

    assert raised.value.message == f"cannot parse the record: {message}"


@pytest.mark.parametrize(
    "overrides",
    [
        pytest.param({"database": DATABASE | {"revision": "33"}}, id="integer as a string"),
        pytest.param({"taken_at": "2026-08-20T05:00:00+02:00"}, id="different time zone"),
        pytest.param({"duration_seconds": 1}, id="float as an integer"),
        pytest.param({"future": []}, id="unknown field"),
    ],
)
def test_accepts_an_equivalent_representation(overrides: dict[str, Any]) -> None:
    """The record may have been written by another release or edited manually."""
    assert parse_manifest(DOCUMENT | overrides) == MANIFEST


def test_distinguishes_a_missing_list_of_previous_snapshots_from_an_empty_list() -> None:
    """Older releases did not record previous snapshots, which does not mean that there were none."""
    older = parse_manifest(without(DOCUMENT, "previous"))
    newer = parse_manifest(DOCUMENT | {"previous": []})

    assert older == newer
    assert Snapshot.of(older).summary.previous is None
    assert Snapshot.of(newer).summary.previous == ()


def test_records_are_immutable() -> None:
    """Threads share parsed records."""
    with pytest.raises(ValidationError, match="frozen"):
        MANIFEST.id = "another"  # type: ignore[misc]
    with pytest.raises(TypeError, match="Manifest"):
        MANIFEST.replace(unheard_of=1)
