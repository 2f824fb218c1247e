"""Fuzzes the parsers for Kubernetes objects, encryption configurations, change log segments and the WAL.

A parser must return a value or raise its documented error. The mutants are the same in every run.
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
from etcd_dr.adapters.codec.envelope import EnvelopeDecoder, EnvelopeEncoder
from etcd_dr.adapters.kubernetes.encryption import read_encryption_config
from etcd_dr.domain.changes.change_log import MAX_PAYLOAD_BYTES, Segment, SegmentName, SegmentRecord
from etcd_dr.domain.changes.payload import PayloadWriter, parse_payload
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.keys.wal_history import KeyStates, replay_wal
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
from fakes.clock import START_TIME
from fakes.data_directory import FakeDataDirectory, open_key_history
from fakes.encrypted_values import encryption_config
from fakes.member_log import MemberLogFile, alarm, condition, delete, put, remove, revoke, txn, update
from fakes.objects import DELETION_TIMESTAMP, document, owner_reference, protobuf_message
from fakes.stored_objects import encode_stored_value, stored_as_cbor


def mutate(original: bytes, rng: random.Random, *extra_fragments: bytes) -> bytes:
    """Replace, delete, duplicate or insert a few bytes. `extra_fragments` are additional bytes to insert."""
    data = bytearray(original)
    for _ in range(rng.randint(1, 3)):
        start = rng.randrange(len(data) + 1)
        end = min(len(data), start + rng.choice((0, 1, 1, 4, 40)))
        replacements = (b"", rng.randbytes(end - start + 1), data[start:end] * 2, b"\xff" * 10, *extra_fragments)
        data[start:end] = rng.choice(replacements)
    return bytes(data)


def mutants(original: bytes, count: int = 1000, *extra_fragments: bytes) -> Iterator[bytes]:
    """Return `count` mutants. Run `pytest -l` to see which mutant caused a failure."""
    return (mutate(original, random.Random(number), *extra_fragments) for number in range(count))


KEY = b"/registry/configmaps/shop/settings"
POD_A = b"/registry/pods/shop/a"
POD_B = b"/registry/pods/shop/b"
METADATA = {
    "uid": "u1",
    "creationTimestamp": DELETION_TIMESTAMP,
    "labels": {"app": "web"},
    "ownerReferences": [owner_reference("Deployment")],
}
METADATA["managedFields"] = [{"manager": "kubectl", "operation": "Update", "time": DELETION_TIMESTAMP}]
VALUES = {
    "protobuf": encode_stored_value(document("Secret", data={"x": "YQ=="}, **METADATA)),
    "json": encode_stored_value(document("Widget", spec={"size": 1}, **METADATA)),
    "cbor": stored_as_cbor(document("Widget", spec={"size": 1}, **METADATA)),
    "encrypted": b"k8s:enc:secretbox:v1:key1:" + bytes(60),
}


@pytest.mark.parametrize("encoding", VALUES)
def test_mutated_object_is_skipped_or_raises_only_malformed_protobuf(encoding: str) -> None:
    for value in mutants(VALUES[encoding], 1000, b"[{"):
        stored_object = read_object(KEY, value)
        if stored_object is None:
            continue
        # Each property parses its own part of the value.
        with suppress(MalformedProtobuf):
            _ = stored_object.owners
        with suppress(MalformedProtobuf):
            _ = stored_object.labels
        with suppress(MalformedProtobuf):
            _ = stored_object.annotations
        with suppress(MalformedProtobuf):
            _ = stored_object.last_write
        with suppress(MalformedProtobuf):
            _ = stored_object.is_terminating
        with suppress(MalformedProtobuf):
            str(stored_object.identity)
            stored_object.encoded()


def test_rewriting_a_mutated_message_never_produces_invalid_protobuf() -> None:
    for raw in mutants(VALUES["protobuf"][4:]):
        try:
            changed = rewrite_fields(raw, [2, 1, 11], lambda _: None)
        except MalformedProtobuf:
            continue
        list(iter_fields(changed))


@given(st.binary(max_size=80))
def test_identity_rewrite_preserves_every_byte_of_a_valid_message(raw: bytes) -> None:
    try:
        numbers = [number for number, _ in iter_fields(raw)]
    except MalformedProtobuf:
        return
    assert rewrite_fields(raw, [numbers[0] if numbers else 1], lambda value: value) == raw


KEY_PARTS = st.sampled_from(
    ["", "registry", "services", "specs", "secrets", "a.b", "shop", "..", "\xff", "k8s", "ranges"]
)


@given(st.lists(KEY_PARTS, max_size=7).map(lambda parts: "/".join(parts).encode("latin-1")))
def test_parsed_key_always_has_a_resource_and_a_name(key: bytes) -> None:
    parsed = ANY_PREFIX.parse_key(key)

    assert parsed is None or (parsed.resource and parsed.rest)
    read_object(key, b"k8s:enc:aescbc:v1:key1:sealed")


def test_mutated_encryption_config_raises_only_documented_errors(tmp_path: Path) -> None:
    """The YAML parser has many exception types, and none of them may reach the user."""
    original = encryption_config(*((provider, "key1", bytes(32)) for provider in ("aescbc", "aesgcm", "secretbox")))
    for content in mutants(yaml.safe_dump(yaml.safe_load(original)).encode(), 125, b"[{"):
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
def test_rejects_encryption_resources_with_an_arbitrary_structure(
    tmp_path_factory: pytest.TempPathFactory, resources: list[object]
) -> None:
    path = tmp_path_factory.getbasetemp() / "enc.yaml"
    path.write_text(yaml.safe_dump({"resources": resources}))

    with pytest.raises(ConfigError):
        read_encryption_config(path)


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(
            b"k8s\0"
            + protobuf_message(
                _1=protobuf_message(_2="Secret"), _2=protobuf_message(_1=protobuf_message(_11=b"") * 100_000)
            ),
            id="many labels",
        ),
        pytest.param(b"k8s\0" + protobuf_message(_2=b"") * 100_000, id="many bodies"),
        pytest.param(b'{"metadata": ' + b"[" * 200_000, id="deeply nested JSON"),
        pytest.param(b"k8s:enc:aescbc:v1:" + b"a" * 200_000, id="very long encryption key name"),
        pytest.param(b"/a" * 100_000, id="very long key"),
        pytest.param(b"\x32\x80\x80\x04" + b"\x0a\x00" * (1 << 15), id="many conditions"),
        pytest.param(b"\x08" + b"\xff" * 100_000, id="unterminated varint"),
        pytest.param(b"\x32\x7f" * 50_000, id="deeply nested messages"),
    ],
)
def test_large_invalid_input_is_not_parsed_as_an_object_or_a_request(data: bytes) -> None:
    """A parser with quadratic complexity would exceed the test timeout."""
    assert read_object(KEY, data) is None
    assert parse_wal_request(data, 0, len(data), base=0) is None
    assert (ANY_PREFIX.parse_key(data) is not None) == data.startswith(b"/")


FIRST_REVISION = 4712
BASE_SNAPSHOT_ID = SnapshotId.parse("20260820T030000Z-9f2c41d07b6a")
SLICE_BYTES = 160 << 20
"""The maximum size to which zstd can expand one slice of its input (see adapters/codec)."""


def valid_payload() -> bytes:
    """Return a put with a lease, a transaction with a deletion, and a long value."""
    writer = PayloadWriter()
    writer.add_lease(77, 3600)
    record = encode_field(1, KEY) + encode_field(2, 5) + encode_field(3, FIRST_REVISION) + encode_field(4, 1)
    deletion = encode_field(1, 1) + encode_field(2, encode_field(1, KEY) + encode_field(3, FIRST_REVISION + 1))
    writer.add_revision([encode_field(2, record + encode_field(6, 77))], received_ms=1_755_658_800_000)
    writer.add_revision([encode_field(2, record), deletion], received_ms=1_755_658_801_000)
    writer.add_revision([encode_field(2, record + encode_field(5, b"x" * 300))], received_ms=1_755_658_801_000)
    return writer.payload()


@pytest.fixture
def segment(env: FakeEnvironment) -> Segment:
    """Upload a valid segment as the only object in the store."""
    until = START_TIME + timedelta(seconds=10)
    batch = RecordedBatch(FIRST_REVISION, FIRST_REVISION + 2, START_TIME, until, 4, valid_payload(), "cdf818194e3a8c32")
    encoder = EnvelopeEncoder(zstd_level=3, recipients=())
    return store_segment(env.archive, BASE_SNAPSHOT_ID, batch, encoder=encoder, previous=None)[0]


def segment_body(env: FakeEnvironment) -> bytes:
    [key] = env.store.keys
    return env.store.body(key)


def replace_and_read(env: FakeEnvironment, segment: Segment, body: bytes) -> bytes:
    """Overwrite the stored segment with `body`, then read it and return its payload."""
    [key] = env.store.keys
    env.store.add_object(key, body)
    return read_segment(env.archive, replace(segment, size_bytes=len(body)), decoder=EnvelopeDecoder(()))[1]


def test_mutated_payload_is_rejected_or_has_a_bounded_size_and_increasing_revisions() -> None:
    for payload in mutants(valid_payload(), 3000, bytes(4)):
        with suppress(MalformedProtobuf):
            changes = parse_payload(payload, FIRST_REVISION)
            pieces = list(changes.pieces)
            assert sum(map(len, pieces)) <= len(payload) + 18 * len(changes)
            assert [key[:17] for key in pieces[::2]] == sorted({key[:17] for key in pieces[::2]})
            list(changes)


def test_mutated_segment_is_rejected_or_returns_the_recorded_payload(env: FakeEnvironment, segment: Segment) -> None:
    payload = valid_payload()

    for body in mutants(segment_body(env), 1000, bytes(4)):
        with suppress(EtcdDrError):
            assert replace_and_read(env, segment, body).endswith(payload)  # A random salt precedes the payload.


def test_mutated_segment_name_is_rejected_or_round_trips(segment: Segment) -> None:
    for name in mutants(str(segment.name).encode(), 3000, bytes(4)):
        with suppress(ValueError):
            assert str(SegmentName.parse(name.decode("latin-1"))).encode("latin-1") == name


def test_rejects_a_decompression_bomb_with_bounded_memory(env: FakeEnvironment, segment: Segment) -> None:
    """The payload expands from 30 kB to 300 MB. The memory limit applies whichever size the header declares."""
    compressor = zstandard.ZstdCompressor().compressobj()
    bomb = b"".join(compressor.compress(bytes(1 << 20)) for _ in range(300)) + compressor.flush()
    record = parse_record(SegmentRecord, segment_body(env).partition(b"\n")[0], subject="segment")
    record = record.replace(stored_size_bytes=len(bomb), stored_digest=Digest.of_sha256(hashlib.sha256(bomb).digest()))

    for claimed in (1000, 200 << 20, 1 << 60):
        tracemalloc.start()
        with pytest.raises(EtcdDrError):
            replace_and_read(env, segment, canonical_json(record.replace(plain_size_bytes=claimed)) + b"\n" + bomb)
        peak = tracemalloc.get_traced_memory()[1]
        tracemalloc.stop()
        assert peak < SLICE_BYTES + 2 * min(claimed, MAX_PAYLOAD_BYTES)


def valid_wal() -> MemberLogFile:
    log = MemberLogFile()
    nested = txn([condition(POD_A, 0)], [txn([], [put(POD_A, b"3")])], [delete(POD_B)])
    log.entry(b"member", kind=1)
    log.add(
        put(POD_A, b"1"),
        update(POD_A, b"2" * 300, revision=2),
        put(POD_B, b"1", lease=5),
        revoke(5),
        alarm(is_raised=True),
    )
    log.add(alarm(is_raised=False), delete(b"/a", b"/z"), nested, remove(POD_A, revision=5))
    return log


def test_replay_of_mutated_wal_requests_keeps_revisions_in_order() -> None:
    """The WAL checksum rejects most corrupt requests. This test covers requests that pass it."""
    raw = valid_wal().committed_bytes()
    entries = [raw[max(start, 0) : max(end, 0)] for _, start, end in parse_wal_file(raw).entries]
    for rng in map(random.Random, range(1500)):
        requests = [mutate(data, rng) if rng.random() < 0.4 else data for data in entries]
        steps = [step for data in requests if (step := parse_wal_request(data, 0, len(data), base=0)) is not None]
        bounds = rng.choice(
            (
                {},
                {"start_revision": 1},
                {"end_revision": rng.randrange(12)},
                {"start_revision": 1, "end_revision": 9},
            )
        )

        changes = replay_wal(steps, KeyStates({}, is_complete=rng.random() < 0.5), **bounds).changes

        assert [change.revision for change in changes] == sorted(change.revision for change in changes)


def test_mutated_wal_file_reports_a_problem_or_has_no_extra_entries() -> None:
    raw = valid_wal().committed_bytes(allocated=64)
    entry_count = len(parse_wal_file(raw).entries)

    for parsed in map(parse_wal_file, mutants(raw, 1500)):
        assert parsed.problem or len(parsed.entries) <= entry_count


def test_mutated_data_directory_is_readable_or_reported_as_damaged(tmp_path: Path) -> None:
    """If only the database or only the WAL is damaged, the other file may still be usable."""
    directory = FakeDataDirectory(tmp_path / "etcd")
    directory.write((POD_A, b"1"), (POD_B, b"1"))
    directory.compact(directory.write((POD_A, None)))
    directory.write((POD_B, b"2"))
    files = {path: path.read_bytes() for path in (directory.database, directory.log_file)}
    for rng in map(random.Random, range(150)):
        for path, raw in files.items():
            path.write_bytes(mutate(raw, rng) if rng.random() < 0.7 else raw)
        with suppress(SnapshotDamaged), open_key_history(directory.path, collect_warnings=[]) as versions:
            keys = {change.key for change in versions.changes()} | set(versions.keys())
            for revision in (versions.revision, versions.compact_revision):
                versions.versions_at(dict.fromkeys(keys, revision))
