"""Parsing the delta snapshots of etcd-backup-restore."""

import hashlib
import json
import tracemalloc
from collections.abc import Iterator
from datetime import UTC, datetime

import pytest

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.external_backups.delta_events import MalformedDelta, parse_delta
from fakes.delta_snapshots import encode_delta, encode_event, with_checksum

AT = datetime(2026, 8, 20, 12, tzinfo=UTC)
PUT = encode_event(KeyVersion(b"a", 5, b"value", 5, 1), AT)


def event_with(**fields: object) -> dict[str, object]:
    return {"etcdEvent": {"kv": {"key": "YQ==", "mod_revision": 5, **fields}}, "time": AT.isoformat()}


@pytest.mark.parametrize("chunk_bytes", [1, 7, 10_000])
def test_events_are_grouped_by_revision(chunk_bytes: int) -> None:
    body = with_checksum(
        b'[{"etcdEvent":{"kv":{"key":"YQ==","create_revision":2,"mod_revision":5,"version":3,"lease":-7}},'
        b'"time":"2026-08-20T14:00:00.123456789+02:00"},\n'
        b' {"etcdEvent":{"type":1,"kv":{"key":"Yg==","mod_revision":5}},"time":"2026-08-20T12:00:01Z"},'
        b'{"etcdEvent":{"kv":{"key":"Yw==","create_revision":6,"mod_revision":6,"version":1,"value":"/wA="}},'
        b'"time":"2026-08-20T12:00:02Z"}]'
    )

    first, second = parse_delta(body[start : start + chunk_bytes] for start in range(0, len(body), chunk_bytes))

    assert first.changes == (KeyVersion(b"a", 5, b"", 2, 3, -7), KeyVersion(b"b", 5, None))
    assert first.received_at == AT.replace(microsecond=123456)
    assert second.changes == (KeyVersion(b"c", 6, b"\xff\0", 6, 1),)


@pytest.mark.parametrize(
    ("body", "problem"),
    [
        pytest.param(b"", "empty", id="empty"),
        pytest.param(encode_delta([PUT])[:-1], "checksum", id="truncated"),
        pytest.param(encode_delta([PUT]).replace(b"[", b"{"), "checksum", id="changed"),
        pytest.param(with_checksum(b"{}"), "not a JSON array", id="object"),
        pytest.param(encode_delta([]), "lacks an event", id="no event"),
        pytest.param(encode_delta([PUT, 1]), "lacks an event", id="number"),
        pytest.param(with_checksum(b'[{"etcdEvent"'), "not valid JSON", id="incomplete event"),
        pytest.param(with_checksum(b'[{"a":' + b"[" * 100_000), "not valid JSON", id="deep nesting"),
        pytest.param(with_checksum(json.dumps([PUT]).encode() + b"[]"), "not terminated", id="second array"),
        pytest.param(encode_delta([{"etcdEvent": None}]), "etcdEvent", id="null event"),
        pytest.param(encode_delta([{**PUT, "time": "noon"}]), "time", id="time"),
        pytest.param(encode_delta([event_with(value="***")]), "kv.value", id="base64"),
        pytest.param(encode_delta([event_with(key="")]), "kv.key", id="empty key"),
        pytest.param(encode_delta([event_with(version=1 << 63)]), "kv.version", id="overflow"),
    ],
)
def test_malformed_delta_is_rejected(body: bytes, problem: str) -> None:
    with pytest.raises(MalformedDelta, match=problem):
        list(parse_delta([body]))


def test_large_delta_is_not_held_in_memory() -> None:
    def chunks() -> Iterator[bytes]:
        sha256 = hashlib.sha256()
        for revision in range(2, 202):
            event = json.dumps(encode_event(KeyVersion(b"a", revision, bytes(100_000), 2, revision - 1), AT))
            chunk = (("[" if revision == 2 else ",") + event + ("]" if revision == 201 else "")).encode()
            sha256.update(chunk)
            yield chunk
        yield sha256.digest()

    tracemalloc.start()
    try:
        count = sum(1 for _ in parse_delta(chunks()))
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert count == 200
    assert peak_bytes < 5_000_000
