"""Tests for parsing and fingerprinting the payload of a change log segment."""

from __future__ import annotations

import tracemalloc
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_dr.domain.changes.comparison import POSITION_COLUMN, RECORD_COLUMN, FingerprintBlock, merge_blocks
from etcd_dr.domain.changes.payload import PayloadWriter, parse_payload, revision_key
from etcd_dr.domain.protobuf import MalformedProtobuf, encode_field
from fakes.objects import protobuf_message

# Protobuf field numbers in a payload.
LEASE = 100
SALT = 103

EVENTS = st.tuples(st.booleans(), st.binary(min_size=1, max_size=300), st.binary(max_size=300))
REVISIONS = st.lists(st.tuples(st.lists(EVENTS, min_size=1, max_size=4), st.booleans()), min_size=1, max_size=8)
Revisions = list[tuple[list[tuple[bool, bytes, bytes]], bool]]
"""For every revision: its events as (is_deletion, key, value), and whether a lease record precedes it."""


def payload_of(revisions: Revisions) -> bytes:
    writer = PayloadWriter()
    for number, (events, has_lease) in enumerate(revisions):
        if has_lease:
            writer.add_lease(number + 1, 3600)
        encoded = [
            protobuf_message(_1=[1] * is_deletion, _2=protobuf_message(_1=key, _3=70, _5=[] if is_deletion else value))
            for is_deletion, key, value in events
        ]
        writer.add_revision(encoded, received_ms=1 + number // 3)
    return writer.payload()


@given(REVISIONS)
def test_parsed_keys_and_records_match_the_etcd_storage_format(revisions: Revisions) -> None:
    """A deletion record contains only the key. A transaction is one revision with several changes."""
    expected = []
    for revision, (events, _) in enumerate(revisions, start=50):
        for sub, (is_deletion, key, value) in enumerate(events):
            record = protobuf_message(_1=key) if is_deletion else protobuf_message(_1=key, _3=70, _5=value)
            expected += [revision_key(revision, sub << 1 | is_deletion), record]

    changes = parse_payload(payload_of(revisions), 50)

    assert list(changes.pieces) == expected
    assert changes.next_revision == 50 + len(revisions)


def test_rejects_empty_events_before_allocating_memory_for_them(monkeypatch: pytest.MonkeyPatch) -> None:
    """Parsing two-byte events into lists would take many times the size of the payload."""
    monkeypatch.setattr("etcd_dr.domain.changes.payload._BATCH_BYTES", 1 << 15)
    payload = b"\x5a\x00" * (8 << 15)

    tracemalloc.start()
    with pytest.raises(MalformedProtobuf):
        parse_payload(payload, 1)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()

    assert peak < 80 << 15


ONE_EVENT = protobuf_message(_11=protobuf_message(_2=protobuf_message(_1="k")))


@pytest.mark.parametrize(
    "payload",
    [
        pytest.param(b"\x5a" + b"\xff" * 9 + b"\x01", id="an event of 2^64 bytes"),
        pytest.param(b"\x5a", id="an event without a length"),
        pytest.param(protobuf_message(_102=2) + ONE_EVENT, id="revision with one of two events"),
        pytest.param(
            protobuf_message(_102=2) + ONE_EVENT + protobuf_message(_102=2) + ONE_EVENT * 2, id="nested revision"
        ),
        pytest.param(protobuf_message(_102=1 << 63) + ONE_EVENT, id="revision with one of 2^63 events"),
    ],
)
def test_rejects_an_incomplete_payload(payload: bytes) -> None:
    with pytest.raises(MalformedProtobuf):
        parse_payload(payload, 1)


@given(REVISIONS, st.binary(max_size=16), st.lists(st.binary(min_size=1, max_size=2), min_size=1, max_size=2))
def test_search_finds_every_change_that_contains_a_pattern(
    revisions: Revisions, salt: bytes, patterns: list[bytes]
) -> None:
    """A salt or a length prefix that happens to match must not hide the next change."""
    changes = parse_payload(encode_field(SALT, salt) + payload_of(revisions), 50)

    matches = {(change.revision, change.sub, change.record) for change in changes.containing(patterns)}

    assert {
        (change.revision, change.sub, change.record)
        for change in changes
        if any(pattern in change.record for pattern in patterns)
    } <= matches


@given(REVISIONS, REVISIONS)
def test_fingerprints_of_merged_blocks_match_the_full_parser(earlier: Revisions, later: Revisions) -> None:
    payloads = payload_of(earlier), payload_of(later)
    changes = list(parse_payload(b"".join(payloads), 50))

    first = FingerprintBlock.of(payloads[0], 50)
    merged = merge_blocks([first, FingerprintBlock.of(payloads[1], first.last + 1)])

    positions = (merged.rows[:, POSITION_COLUMN] + (merged.first << 39)).tolist()
    assert positions == [change.revision << 39 | change.sub << 1 | change.is_deletion for change in changes]
    assert merged.rows[:, RECORD_COLUMN].tolist() == [hash(change.record) for change in changes]
    assert merged.first == 50
    assert merged.last == changes[-1].revision


@given(REVISIONS, st.data())
def test_corrupted_payload_either_parses_or_raises_malformed_protobuf(
    revisions: Revisions, data: st.DataObject
) -> None:
    payload = bytearray(payload_of(revisions))
    payload[data.draw(st.integers(0, len(payload) - 1))] = data.draw(st.integers(0, 255))
    corrupted = bytes(payload[: data.draw(st.integers(0, len(payload)))])

    with suppress(MalformedProtobuf):
        assert FingerprintBlock.of(corrupted, 50).first == 50


def test_fingerprinting_rejects_a_payload_truncated_within_a_revision() -> None:
    """Only complete revisions are compared."""
    payload = payload_of([([(False, b"a", b"b"), (True, b"a", b"")], False)])

    with pytest.raises(MalformedProtobuf, match="in the middle of a revision"):
        FingerprintBlock.of(payload[: payload.rindex(b"\x5a")], 50)


def test_fingerprinting_rejects_a_malformed_lease() -> None:
    with pytest.raises(MalformedProtobuf):
        FingerprintBlock.of(encode_field(LEASE, b"\xff") + ONE_EVENT, 50)
