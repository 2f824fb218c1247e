"""The `Encoder` and `Decoder` contracts, for the fake, for zstd with age, and for age plugin keys."""

from __future__ import annotations

import random
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pyrage
import pytest

from etcd_dr.adapters.codec.age import parse_recipients, read_identity_files
from etcd_dr.adapters.codec.envelope import EnvelopeDecoder, EnvelopeEncoder
from etcd_dr.domain.snapshots.manifest import StageFacts
from etcd_dr.errors import DecryptionFailed, IdentityMissing, SnapshotDamaged, UnsupportedFormat
from etcd_dr.ports.codec import Decoder, Encoder
from fakes.codec import FakeDecoder, FakeEncoder
from real.peers.age_plugin import PluginKey, install

SUBJECT = "v1/prod/snapshots/20260820T030000Z-9f2c41d07b6a/data"
PLAIN = random.Random(7).randbytes(300_000) + bytes(500_000) + b"the last bytes"


class FakeCodecs:
    """Creates encoders and decoders for the keys of named users."""

    def public(self, name: str) -> str:
        return name

    def encoder(self, *names: str, compress: bool = True) -> Encoder:
        return FakeEncoder(compress=compress, recipients=names)

    def decoder(self, *names: str) -> Decoder:
        return FakeDecoder(names)


class RealCodecs:
    """If `age` is specified, Alice has a plugin key, so data for her is processed by the age program."""

    def __init__(self, folder: Path, age: Path | None) -> None:
        identities = {name: pyrage.x25519.Identity.generate() for name in ("alice", "bob", "carol")}
        self._folder = folder
        self._keys = {name: PluginKey(str(key.to_public()), str(key)) for name, key in identities.items()}
        if age:
            (folder / "age").symlink_to(age)
            self._keys["alice"] = install(folder, "software")
        for name, key in self._keys.items():
            (folder / name).write_text(f"# public key: {key.recipient}\n{key.identity}\n")

    def public(self, name: str) -> str:
        return self._keys[name].recipient

    def encoder(self, *names: str, compress: bool = True) -> Encoder:
        recipients = parse_recipients(map(self.public, names))
        return EnvelopeEncoder(zstd_level=1 if compress else None, recipients=recipients, tools=[self._folder])

    def decoder(self, *names: str) -> Decoder:
        return EnvelopeDecoder(read_identity_files([self._folder / name for name in names]), tools=[self._folder])


Codecs = FakeCodecs | RealCodecs


@pytest.fixture(params=["fake", "zstd-age", pytest.param("age-plugin", marks=pytest.mark.suite("integration"))])
def codecs(request: pytest.FixtureRequest, tmp_path: Path) -> Codecs:
    age = request.getfixturevalue("stock_program")("age") if request.param == "age-plugin" else None
    return FakeCodecs() if request.param == "fake" else RealCodecs(tmp_path, age)


COMPRESSED_AND_ENCRYPTED = pytest.param({"compress": True, "recipients": ["alice", "bob"]}, id="zstd and age")
COMPRESSED = pytest.param({"compress": True, "recipients": []}, id="zstd")
ENCRYPTED = pytest.param({"compress": False, "recipients": ["alice", "bob"]}, id="age")
UNENCODED = pytest.param({"compress": False, "recipients": []}, id="plain")


@pytest.fixture(params=[COMPRESSED_AND_ENCRYPTED, COMPRESSED, ENCRYPTED, UNENCODED])
def encoder(request: pytest.FixtureRequest, codecs: Codecs) -> Encoder:
    return codecs.encoder(*request.param["recipients"], compress=request.param["compress"])


def chunked(body: bytes, size: int = 32_768) -> Iterator[bytes]:
    return (body[start : start + size] for start in range(0, len(body), size))


def encoded(encoder: Encoder, plain: bytes = PLAIN) -> bytes:
    out = bytearray()
    encoder.encode(chunked(plain), out.extend)
    return bytes(out)


def decoded(decoder: Decoder, body: bytes, encoder: Encoder) -> bytes:
    out = bytearray()
    decoder.decode(chunked(body, 4_999), out.extend, stages=encoder.stages, subject=SUBJECT, limit_bytes=len(PLAIN))
    return bytes(out)


def test_round_trips_several_inputs_with_the_same_codec(codecs: Codecs, encoder: Encoder) -> None:
    decoder = codecs.decoder("alice")
    files = [PLAIN, b"", b"x"]

    bodies = [encoded(encoder, plain) for plain in files]

    assert [decoded(decoder, body, encoder) for body in bodies] == files


@pytest.mark.parametrize(
    ("recipients", "identities"),
    [
        pytest.param(["alice", "bob"], ["bob"], id="several recipients"),
        pytest.param(["bob"], ["carol", "alice", "bob"], id="several identities"),
    ],
)
def test_decrypts_if_any_identity_matches_any_recipient(
    codecs: Codecs, recipients: list[str], identities: list[str]
) -> None:
    encoder = codecs.encoder(*recipients)

    assert decoded(codecs.decoder(*identities), encoded(encoder), encoder) == PLAIN


def test_stages_and_decryption_errors_list_the_recipients(codecs: Codecs) -> None:
    encoder = codecs.encoder("alice", "bob")
    public = (codecs.public("alice"), codecs.public("bob"))

    with pytest.raises(DecryptionFailed) as raised:
        decoded(codecs.decoder("carol"), encoded(encoder), encoder)

    assert [(stage.name, stage.parameters) for stage in encoder.stages] == [
        ("zstd", {"level": 1}),
        ("age", {"recipients": public}),
    ]
    assert all(recipient in str(raised.value) for recipient in public)


def test_rejects_a_missing_identity_and_an_unknown_stage(codecs: Codecs) -> None:
    without_identity = codecs.decoder()
    with_identity = codecs.decoder("alice")
    source = iter([b"must not be read"])

    with pytest.raises(IdentityMissing) as raised:
        without_identity.decode(source, len, stages=codecs.encoder("alice").stages, subject=SUBJECT, limit_bytes=10)
    with pytest.raises(UnsupportedFormat):
        with_identity.decode(
            iter([b"x"]), len, stages=(StageFacts(name="brotli-9000"),), subject=SUBJECT, limit_bytes=10
        )

    assert raised.value.subject == SUBJECT
    assert list(source) == [b"must not be read"]
    assert without_identity.has_identities is False
    assert with_identity.has_identities is True


@pytest.mark.parametrize("encoder", [COMPRESSED_AND_ENCRYPTED, COMPRESSED, ENCRYPTED], indirect=True)
def test_rejects_truncated_or_empty_input_and_trailing_bytes(codecs: Codecs, encoder: Encoder) -> None:
    body = encoded(encoder)

    for damaged in (*(body[:-cut] for cut in (1, 17, 5_000, 250_000)), b"", body + b"x", body + b"more bytes" * 10_000):
        with pytest.raises(SnapshotDamaged) as raised:
            decoded(codecs.decoder("alice"), damaged, encoder)
        assert raised.value.subject == SUBJECT


def test_stops_decoding_at_the_size_limit(codecs: Codecs, encoder: Encoder) -> None:
    chunks = chunked(encoded(encoder))
    out = bytearray()

    with pytest.raises(SnapshotDamaged):
        codecs.decoder("alice").decode(
            chunks, out.extend, stages=encoder.stages, subject=SUBJECT, limit_bytes=len(PLAIN) - 1
        )

    assert len(out) < len(PLAIN)


@pytest.mark.parametrize("failure", [RuntimeError("gone"), OSError(28, "No space"), KeyboardInterrupt()], ids=repr)
def test_propagates_source_and_target_errors_unchanged(
    codecs: Codecs, encoder: Encoder, failure: BaseException
) -> None:
    """A failed download or a full disk must not be reported as corruption or as success, even in the last write."""
    decode = partial(codecs.decoder("alice").decode, stages=encoder.stages, subject=SUBJECT, limit_bytes=len(PLAIN))
    small = b"so small that one write holds everything"

    def failing_source(body: bytes) -> Iterator[bytes]:
        yield from chunked(body)
        raise failure

    def failing_write(data: bytes) -> None:
        raise failure

    body = encoded(encoder)
    for transform, source, target in (
        (encoder.encode, failing_source(PLAIN), len),
        *((encoder.encode, chunked(plain), failing_write) for plain in (PLAIN, small)),
        *((decode, failing_source(body[:size]), len) for size in (0, 100_000)),
        *((decode, chunked(envelope), failing_write) for envelope in (body, encoded(encoder, small))),
    ):
        with pytest.raises(type(failure)) as raised:
            transform(source, target)
        assert raised.value is failure
