"""Conventions that keep the source readable and the JSON output stable."""

import re
from collections import Counter
from datetime import UTC, datetime, timedelta
from pathlib import Path

import etcd_dr
from etcd_dr.documents.base import Duration, EtcdId, ExactTimestamp, JsonDocument, Number, Seconds, Timestamp


def test_class_names_are_unique():
    modules = [path for path in Path(etcd_dr.__file__).parent.rglob("*.py") if path.parent.name != "proto"]
    source = "\n".join(path.read_text(encoding="utf-8") for path in modules)

    counts = Counter(re.findall(r"^class (\w+)", source, re.MULTILINE))

    assert "JsonDocument" in counts
    assert [name for name, count in counts.items() if count > 1] == []


class ExampleDocument(JsonDocument):
    member_id: EtcdId
    at: Timestamp
    exact_at: ExactTimestamp
    age_seconds: Duration
    duration_seconds: Seconds
    count: Number
    leader_id: EtcdId | None


def test_document_field_types_define_the_json_format():
    at = datetime(2026, 8, 20, 5, 0, 0, 123, tzinfo=UTC)
    document = ExampleDocument(
        member_id=255,
        at=at,
        exact_at=at,
        age_seconds=timedelta(minutes=1),
        duration_seconds=1.23456,
        count=5,
        leader_id=None,
    )

    values = document.to_dict()

    assert list(values.items()) == [
        ("member_id", "ff"),
        ("at", "2026-08-20T05:00:00Z"),
        ("exact_at", "2026-08-20T05:00:00.000123Z"),
        ("age_seconds", 60.0),
        ("duration_seconds", 1.235),
        ("count", 5),
        ("leader_id", None),
    ]
    assert isinstance(values["count"], int)
