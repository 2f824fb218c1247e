"""How a record is read: what fits is taken as it is, the rest is read with care or refused in plain words."""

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


def changed(place: str, value: Any) -> bytes:
    """Return the manifest with another value in one place; `...` takes the field away."""
    document = MANIFEST.model_dump(mode="json")
    *folders, name = place.split(".")
    inner = document
    for folder in folders:
        inner = inner[folder]
    inner[name] = value
    if value is ...:
        del inner[name]
    return json.dumps(document).encode()


@pytest.mark.parametrize(
    ("place", "value", "words"),
    [
        ("database.revision", "many", "database.revision must be an integer"),
        ("database.revision", ..., "database.revision is missing"),
        ("database", [], "database must be a mapping"),
        ("taken_at", "2026-08-20T03:00:00", "taken_at must include a time zone, such as Z"),
        ("taken_at", "0001-01-01T00:00:00Z", "taken_at has an invalid year: 1"),
        ("finished_at", "9999-12-31T23:59:59Z", "finished_at has an invalid year: 9999"),
        ("taken_by", 5, "taken_by must be text"),
        ("commit", "perhaps", "commit must be 'conditional' or 'unconditional'"),
        ("stored_digest", "md5:00", "stored_digest is not a valid SHA-256 digest: 'md5:00'"),
        ("id", "../../etc", "id must be a snapshot ID, not '../../etc'"),
        ("key_files", [{"name": "a", "tried": -1, "opened": 0}], "key_files.0.tried must be at least 0"),
    ],
)
def test_damaged_record_is_refused_with_its_place(place: str, value: Any, words: str) -> None:
    """In the words of the configuration, and without the value that was found."""
    with pytest.raises(ManifestInvalid) as raised:
        parse_record(Manifest, changed(place, value), subject="s3://backups/manifest.json")

    assert raised.value.message == f"cannot parse the record: {words}"


@pytest.mark.parametrize(
    ("place", "value"),
    [("database.revision", "33"), ("taken_at", "2026-08-20T05:00:00+02:00"), ("duration_seconds", 1), ("future", [])],
)
def test_what_says_the_same_in_another_way_is_read(place: str, value: Any) -> None:
    """Another release, or a person with an editor, may have written it."""
    assert parse_record(Manifest, changed(place, value), subject="") == MANIFEST


def test_manifest_tells_whether_its_release_named_earlier_snapshots() -> None:
    """None before it is something else than that nobody looked."""
    older, newer = (parse_record(Manifest, changed("previous", value), subject="") for value in (..., []))

    assert older == newer
    assert Snapshot.of(older).summary.previous is None
    assert Snapshot.of(newer).summary.previous == ()


def test_record_cannot_be_changed() -> None:
    """Many threads share what was read once."""
    with pytest.raises(ValidationError, match="frozen"):
        MANIFEST.id = "another"  # type: ignore[misc]
    with pytest.raises(TypeError, match="Manifest"):
        MANIFEST.replace(unheard_of=1)
