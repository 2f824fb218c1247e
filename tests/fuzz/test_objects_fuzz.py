"""Bent objects, key files, segments and member logs: each ends in a value or in the documented error.

The mutants are the same in every run.
"""

from __future__ import annotations

import hashlib
import random
import tracemalloc
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest
import yaml
import zstandard
from hypothesis import given, settings
from hypothesis import strategies as st

from builders.environment import FakeEnvironment
from etcd_dr.adapters.codec import EnvelopeDecoder, EnvelopeEncoder
from etcd_dr.adapters.kubernetes.encryption import read_encryption_config
from etcd_dr.domain.changes.change_log import MAX_PAYLOAD_BYTES, SegmentName, SegmentRecord
from etcd_dr.domain.changes.payload import PayloadWriter, parse_payload
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.keys.wal_replay import KeyStates, replay_wal
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.object_keys import ANY_PREFIX
from etcd_dr.domain.objects.stored import read_object
from etcd_dr.domain.protobuf import MalformedProtobuf, encode_field, iter_fields, rewrite_fields
from etcd_dr.domain.records import canonical_json, parse_record
from etcd_dr.domain.wal_requests import parse_wal_request
from etcd_dr.domain.write_ahead_log import parse_wal_file
from etcd_dr.errors import ConfigError, DecryptionFailed, EtcdDrError, SnapshotDamaged
from etcd_dr.workflows.changes.read import read_segment
from etcd_dr.workflows.changes.store import RecordedBatch, store_segment
from fakes.clock import MORNING
from fakes.data_directory import FakeDataDirectory, opened
from fakes.member_log import MemberLogFile, alarm, condition, delete, put, remove, revoke, txn, update
from fakes.objects import GOING, document, message, owner
from fakes.sealed_values import encryption_config
from fakes.stored_objects import stored, stored_as_cbor
from rows import rows


def bent(whole: bytes, chance: random.Random, *more: bytes) -> bytes:
    """Return the bytes with a few of them changed, cut out, doubled or put in; `more` may be put in, too."""
    data = bytearray(whole)
    for _ in range(chance.randint(1, 3)):
        begin = chance.randrange(len(data) + 1)
        end = min(len(data), begin + chance.choice((0, 1, 1, 4, 40)))
        new = (b"", chance.randbytes(end - begin + 1), data[begin:end] * 2, b"\xff" * 10, *more)
        data[begin:end] = chance.choice(new)
    return bytes(data)


def mutants(whole: bytes, count: int = 1000, *more: bytes) -> Iterator[bytes]:
    """Yield mutants; `pytest -l` shows the one that failed."""
    return (bent(whole, random.Random(number), *more) for number in range(count))


KEY, A, B = b"/registry/configmaps/shop/settings", b"/registry/pods/shop/a", b"/registry/pods/shop/b"
METADATA = {"uid": "u1", "creationTimestamp": GOING, "labels": {"app": "web"}, "ownerReferences": [owner("Deployment")]}
METADATA["managedFields"] = [{"manager": "kubectl", "operation": "Update", "time": GOING}]
VALUES = {
    "protobuf": stored(document("Secret", data={"x": "YQ=="}, **METADATA)),
    "json": stored(document("Widget", spec={"size": 1}, **METADATA)),
    "cbor": stored_as_cbor(document("Widget", spec={"size": 1}, **METADATA)),
    "encrypted": b"k8s:enc:secretbox:v1:key1:" + bytes(60),
}


@rows("whole", VALUES)
def test_bent_object_is_read_or_is_none(whole: bytes) -> None:
    """Whatever it says of itself then in a listing is Malformed at worst."""
    for each in filter(None, (read_object(KEY, value) for value in mutants(whole, 1000, b"[{"))):
        for name in ("owners", "labels", "annotations", "last_write", "is_terminating"):
            with suppress(MalformedProtobuf):
                getattr(each, name)
        with suppress(MalformedProtobuf):
            str(each.identity), each.encoded()


def test_bent_message_is_rewritten_to_a_message_or_malformed() -> None:
    for raw in mutants(VALUES["protobuf"][4:]):
        try:
            changed = rewrite_fields(raw, [2, 1, 11], lambda _: None)
        except MalformedProtobuf:
            continue
        list(iter_fields(changed))


@given(st.binary(max_size=80))
def test_any_bytes_are_a_message_or_malformed(raw: bytes) -> None:
    """What is read and left alone stays to the byte."""
    try:
        numbers = [number for number, _ in iter_fields(raw)]
    except MalformedProtobuf:
        return
    assert rewrite_fields(raw, [numbers[0] if numbers else 1], lambda value: value) == raw


PARTS = st.sampled_from(["", "registry", "services", "specs", "secrets", "a.b", "shop", "..", "\xff", "k8s", "ranges"])


@given(st.lists(PARTS, max_size=7).map(lambda parts: "/".join(parts).encode("latin-1")))
def test_any_key_has_a_place_with_a_name_or_none(key: bytes) -> None:
    """Nobody has to ask whether a place has a rest."""
    place = ANY_PREFIX.parse_key(key)

    assert place is None or (place.resource and place.rest)
    read_object(key, b"k8s:enc:aescbc:v1:key1:sealed")


def test_bent_encryption_file_is_read_or_a_mistake_of_the_configuration(tmp_path: Path) -> None:
    """Its parser has many errors of its own; a person sees one kind."""
    whole = encryption_config(*((provider, "key1", bytes(32)) for provider in ("aescbc", "aesgcm", "secretbox")))
    for content in mutants(yaml.safe_dump(yaml.safe_load(whole)).encode(), 125, b"[{"):
        (tmp_path / "enc.yaml").write_bytes(content)
        with suppress(ConfigError, DecryptionFailed):
            read_encryption_config(tmp_path / "enc.yaml").decrypt(KEY, VALUES["encrypted"])


NAMES = st.sampled_from(["providers", "aescbc", "keys", "name", "secret"])
TREES = st.recursive(
    st.none() | st.booleans() | st.integers(-1, 9) | st.text(max_size=4),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(NAMES, inner, max_size=3),
    max_leaves=12,
)


@settings(max_examples=settings.default.max_examples // 2)
@given(st.lists(TREES, min_size=1, max_size=3))
def test_any_tree_of_resources_is_read_or_a_mistake(
    tmp_path_factory: pytest.TempPathFactory, resources: list[object]
) -> None:
    """Lists where maps belong, texts where lists do, nothing at all."""
    path = tmp_path_factory.getbasetemp() / "enc.yaml"
    path.write_text(yaml.safe_dump({"resources": resources}))

    with pytest.raises(ConfigError):
        read_encryption_config(path)


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(
            b"k8s\0" + message(_1=message(_2="Secret"), _2=message(_1=message(_11=b"") * 100_000)), id="many labels"
        ),
        pytest.param(b"k8s\0" + message(_2=b"") * 100_000, id="many bodies"),
        pytest.param(b'{"metadata": ' + b"[" * 200_000, id="deep"),
        pytest.param(b"k8s:enc:aescbc:v1:" + b"a" * 200_000, id="endless key name"),
        pytest.param(b"/a" * 100_000, id="endless key"),
        pytest.param(b"\x32\x80\x80\x04" + b"\x0a\x00" * (1 << 15), id="many conditions"),
        pytest.param(b"\x08" + b"\xff" * 100_000, id="endless number"),
        pytest.param(b"\x32\x7f" * 50_000, id="boxes in boxes"),
    ],
)
def test_large_nonsense_is_no_object_no_key_and_no_request(data: bytes) -> None:
    """Work that grew with the square of such a size would not end within the test's time limit."""
    assert read_object(KEY, data) is None
    assert parse_wal_request(data, 0, len(data), base=0) is None
    assert (ANY_PREFIX.parse_key(data) is not None) == data.startswith(b"/")


FIRST = 4712
STRETCH = SnapshotId.parse("20260820T030000Z-9f2c41d07b6a")
SLICE_BYTES = 160 << 20
"""What zstd may make of one slice of its input, at worst (adapters/codec)."""


def whole_payload() -> bytes:
    """Return a put with a lease, a transaction with a deletion, and a long value."""
    writer = PayloadWriter()
    writer.add_lease(77, 3600)
    record = encode_field(1, KEY) + encode_field(2, 5) + encode_field(3, FIRST) + encode_field(4, 1)
    deletion = encode_field(1, 1) + encode_field(2, encode_field(1, KEY) + encode_field(3, FIRST + 1))
    writer.add_revision([encode_field(2, record + encode_field(6, 77))], received_ms=1_755_658_800_000)
    writer.add_revision([encode_field(2, record), deletion], received_ms=1_755_658_801_000)
    writer.add_revision([encode_field(2, record + encode_field(5, b"x" * 300))], received_ms=1_755_658_801_000)
    return writer.payload()


class OneSegment(FakeEnvironment):
    def __init__(self) -> None:
        super().__init__()
        until, encoder = MORNING + timedelta(seconds=10), EnvelopeEncoder(zstd_level=3, recipients=())
        recorded = RecordedBatch(FIRST, FIRST + 2, MORNING, until, 4, whole_payload(), "cdf818194e3a8c32")
        self.segment, _ = store_segment(self.archive, STRETCH, recorded, encoder=encoder, previous=None)
        [self.key] = self.store.keys
        self.whole = self.store.body(self.key)

    def read(self, body: bytes) -> bytes:
        """Put other bytes in the place of the segment, and return the payload that is read of them."""
        self.store.plant(self.key, body)
        return read_segment(self.archive, replace(self.segment, size_bytes=len(body)), decoder=EnvelopeDecoder(()))[1]


def test_bent_payloads_are_cut_or_malformed() -> None:
    """What comes out is hardly larger than what went in, and each place is a revision of its own."""
    for payload in mutants(whole_payload(), 3000, bytes(4)):
        with suppress(MalformedProtobuf):
            changes = parse_payload(payload, FIRST)
            pieces = list(changes.pieces)
            assert sum(map(len, pieces)) <= len(payload) + 18 * len(changes)
            assert [place[:17] for place in pieces[::2]] == sorted({place[:17] for place in pieces[::2]})
            list(changes)


def test_bent_segments_and_names_are_refused() -> None:
    """Nothing is returned but what was recorded, behind its salt. A name that parses is spelled the same again."""
    world, payload = OneSegment(), whole_payload()

    for body in mutants(world.whole, 1000, bytes(4)):
        with suppress(EtcdDrError):
            assert world.read(body).endswith(payload)
    for name in mutants(str(world.segment.name).encode(), 3000, bytes(4)):
        with suppress(ValueError):
            assert str(SegmentName.parse(name.decode("latin-1"))).encode("latin-1") == name


def test_a_payload_that_unpacks_to_far_more_is_given_up() -> None:
    """Whatever the first line claims, memory is bounded: here 300 MB of zeros lie in 30 kB."""
    world, packer = OneSegment(), zstandard.ZstdCompressor().compressobj()
    bomb = b"".join(packer.compress(bytes(1 << 20)) for _ in range(300)) + packer.flush()
    record = parse_record(SegmentRecord, world.whole.partition(b"\n")[0], subject="segment")
    record = record.replace(stored_size_bytes=len(bomb), stored_digest=Digest.of_sha256(hashlib.sha256(bomb).digest()))

    for claimed in (1000, 200 << 20, 1 << 60):
        tracemalloc.start()
        with pytest.raises(EtcdDrError):
            world.read(canonical_json(record.replace(plain_size_bytes=claimed)) + b"\n" + bomb)
        peak = tracemalloc.get_traced_memory()[1]
        tracemalloc.stop()
        assert peak < SLICE_BYTES + 2 * min(claimed, MAX_PAYLOAD_BYTES)


def whole_log() -> MemberLogFile:
    log, nested = MemberLogFile(), txn([condition(A, 0)], [txn([], [put(A, b"3")])], [delete(B)])
    log.entry(b"member", kind=1)
    log.add(put(A, b"1"), update(A, b"2" * 300, revision=2), put(B, b"1", lease=5), revoke(5), alarm(is_raised=True))
    log.add(alarm(is_raised=False), delete(b"/a", b"/z"), nested, remove(A, revision=5))
    return log


def test_bent_requests_are_read_or_ask_for_nothing() -> None:
    """The checksum keeps most of them away in a log; what comes through does no harm either."""
    raw = whole_log().sealed()
    entries = [raw[max(begin, 0) : max(end, 0)] for _, begin, end in parse_wal_file(raw).entries]
    for chance in map(random.Random, range(1500)):
        asked = [bent(data, chance) if chance.random() < 0.4 else data for data in entries]
        steps = [step for data in asked if (step := parse_wal_request(data, 0, len(data), base=0)) is not None]
        known = chance.choice(
            (
                {},
                {"start_revision": 1},
                {"end_revision": chance.randrange(12)},
                {"start_revision": 1, "end_revision": 9},
            )
        )

        changes = replay_wal(steps, KeyStates({}, is_complete=chance.random() < 0.5), **known).changes

        assert [each.revision for each in changes] == sorted(each.revision for each in changes)


def test_bent_files_are_read_up_to_the_damage() -> None:
    raw = whole_log().sealed(allocated=64)
    entries = len(parse_wal_file(raw).entries)

    for read in map(parse_wal_file, mutants(raw, 1500)):
        assert read.problem or len(read.entries) <= entries


def test_bent_directory_is_read_or_damaged(tmp_path: Path) -> None:
    """Whichever of its files it is, the other one may still tell."""
    made = FakeDataDirectory(tmp_path / "etcd")
    made.write((A, b"1"), (B, b"1"))
    made.compact(made.write((A, None)))
    made.write((B, b"2"))
    files = {path: path.read_bytes() for path in (made.database, made.log_file)}
    for chance in map(random.Random, range(150)):
        for path, raw in files.items():
            path.write_bytes(bent(raw, chance) if chance.random() < 0.7 else raw)
        with suppress(SnapshotDamaged), opened(made.path, notes=[]) as versions:
            keys = {change.key for change in versions.changes()} | set(versions.keys())
            for revision in (versions.revision, versions.compact_revision):
                versions.versions_at(dict.fromkeys(keys, revision))
