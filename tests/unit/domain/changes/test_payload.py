"""What is cut out of a payload is what etcd stores and what it is compared by; where it is none, that is said early."""

from __future__ import annotations

import tracemalloc
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_dr.domain.changes.comparison import POSITION_COLUMN, RECORD_COLUMN, FingerprintBlock, merge_blocks
from etcd_dr.domain.changes.payload import PayloadWriter, parse_payload, revision_key
from etcd_dr.domain.protobuf import MalformedProtobuf, encode_field
from fakes.objects import message

SALT = 103
EVENTS = st.tuples(st.booleans(), st.binary(min_size=1, max_size=300), st.binary(max_size=300))
REVISIONS = st.lists(st.tuples(st.lists(EVENTS, min_size=1, max_size=4), st.booleans()), min_size=1, max_size=8)
Revisions = list[tuple[list[tuple[bool, bytes, bytes]], bool]]
"""The events of each, as whether it deletes, key and value; and whether a lease stands before it."""


def payload_of(revisions: Revisions) -> bytes:
    writer = PayloadWriter()
    for number, (events, has_lease) in enumerate(revisions):
        if has_lease:
            writer.add_lease(number + 1, 3600)
        sent = [message(_1=[1] * gone, _2=message(_1=key, _3=70, _5=[] if gone else v)) for gone, key, v in events]
        writer.add_revision(sent, received_ms=1 + number // 3)
    return writer.payload()


@given(REVISIONS)
def test_places_and_records_are_as_etcd_stores_them(revisions: Revisions) -> None:
    """A deletion has the key alone; a transaction is one revision with several changes."""
    expected = []
    for revision, (events, _) in enumerate(revisions, start=50):
        for sub, (is_deletion, key, value) in enumerate(events):
            record = message(_1=key) if is_deletion else message(_1=key, _3=70, _5=value)
            expected += [revision_key(revision, sub << 1 | is_deletion), record]

    changes = parse_payload(payload_of(revisions), 50)

    assert (list(changes.pieces), changes.next_revision) == (expected, 50 + len(revisions))


def test_empty_events_are_refused_before_they_cost_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    """Two bytes each would be lists of many times the payload."""
    monkeypatch.setattr("etcd_dr.domain.changes.payload._BATCH_BYTES", 1 << 15)
    payload = b"\x5a\x00" * (8 << 15)

    tracemalloc.start()
    with pytest.raises(MalformedProtobuf):
        parse_payload(payload, 1)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()

    assert peak < 80 << 15


ONE_EVENT = message(_11=message(_2=message(_1="k")))


@pytest.mark.parametrize(
    "payload",
    [
        pytest.param(b"\x5a" + b"\xff" * 9 + b"\x01", id="an event of 2^64 bytes"),
        pytest.param(b"\x5a", id="an event without a length"),
        pytest.param(message(_102=2) + ONE_EVENT, id="one event of two"),
        pytest.param(message(_102=2) + ONE_EVENT + message(_102=2) + ONE_EVENT * 2, id="a revision within another"),
        pytest.param(message(_102=1 << 63) + ONE_EVENT, id="one event of 2^63"),
    ],
)
def test_what_does_not_end_is_refused(payload: bytes) -> None:
    with pytest.raises(MalformedProtobuf):
        parse_payload(payload, 1)


@given(REVISIONS, st.binary(max_size=16), st.lists(st.binary(min_size=1, max_size=2), min_size=1, max_size=2))
def test_every_change_with_one_of_the_words_is_found(revisions: Revisions, salt: bytes, words: list[bytes]) -> None:
    """Also behind a salt, or a length, that happens to look like a word."""
    changes = parse_payload(encode_field(SALT, salt) + payload_of(revisions), 50)

    having = {(each.revision, each.sub, each.record) for each in changes.containing(words)}

    assert {(c.revision, c.sub, c.record) for c in changes if any(word in c.record for word in words)} <= having


@given(REVISIONS, REVISIONS)
def test_the_quick_reader_finds_what_the_other_one_finds(one: Revisions, two: Revisions) -> None:
    """In each segment, and in neighbours that were joined."""
    payloads = payload_of(one), payload_of(two)
    changes = list(parse_payload(b"".join(payloads), 50))

    first = FingerprintBlock.of(payloads[0], 50)
    both = merge_blocks([first, FingerprintBlock.of(payloads[1], first.last + 1)])

    places = (both.rows[:, POSITION_COLUMN] + (both.first << 39)).tolist()
    assert places == [each.revision << 39 | each.sub << 1 | each.is_deletion for each in changes]
    assert both.rows[:, RECORD_COLUMN].tolist() == [hash(each.record) for each in changes]
    assert (both.first, both.last) == (50, changes[-1].revision)


@given(REVISIONS, st.data())
def test_what_is_cut_off_or_changed_never_does_more_than_not_parse(revisions: Revisions, data: st.DataObject) -> None:
    """Bytes of any kind end in records or in Malformed."""
    payload = bytearray(payload_of(revisions))
    payload[data.draw(st.integers(0, len(payload) - 1))] = data.draw(st.integers(0, 255))
    bent = bytes(payload[: data.draw(st.integers(0, len(payload)))])

    with suppress(MalformedProtobuf):
        assert FingerprintBlock.of(bent, 50).first == 50


def test_a_payload_that_ends_within_a_revision_is_refused() -> None:
    """Only complete revisions are compared."""
    whole = payload_of([([(False, b"a", b"b"), (True, b"a", b"")], False)])

    with pytest.raises(MalformedProtobuf, match="in the middle of a revision"):
        FingerprintBlock.of(whole[: whole.rindex(b"\x5a")], 50)
