"""The contract of the envelope, over the fake, over zstd with age, and with keys that only the stock age knows."""

from __future__ import annotations

import random
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pyrage
import pytest

from etcd_dr.adapters.codec import EnvelopeDecoder, EnvelopeEncoder, parse_recipients, read_identity_files
from etcd_dr.domain.snapshots.manifest import StageFacts
from etcd_dr.errors import DecryptionFailed, IdentityMissing, SnapshotDamaged, UnsupportedFormat
from etcd_dr.ports.codec import Decoder, Encoder
from fakes.codec import FakeDecoder, FakeEncoder
from real.peers.age_plugin import PluginKey, install

SUBJECT = "v1/prod/snapshots/20260820T030000Z-9f2c41d07b6a/data"
PLAIN = random.Random(7).randbytes(300_000) + bytes(500_000) + b"the last bytes"


class FakeCodecs:
    """Makers of coders for people, who are named."""

    def public(self, name: str) -> str:
        return name

    def encoder(self, *names: str, compress: bool = True) -> Encoder:
        return FakeEncoder(compress=compress, recipients=names)

    def decoder(self, *names: str) -> Decoder:
        return FakeDecoder(names)


class RealCodecs:
    """With `age`, Alice has a plug-in, so whatever is encrypted to her goes through that program."""

    def __init__(self, folder: Path, age: Path | None) -> None:
        identities = {name: pyrage.x25519.Identity.generate() for name in ("alice", "bob", "carol")}
        self._folder, self._keys = (
            folder,
            {name: PluginKey(str(key.to_public()), str(key)) for name, key in identities.items()},
        )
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


@pytest.fixture(params=["fake", "zstd-age", pytest.param("age-plugin", marks=pytest.mark.slow)])
def codecs(request: pytest.FixtureRequest, tmp_path: Path) -> Codecs:
    age = request.getfixturevalue("stock_program")("age") if request.param == "age-plugin" else None
    return FakeCodecs() if request.param == "fake" else RealCodecs(tmp_path, age)


@pytest.fixture(params=["zstd and age", "zstd", "age", "plain"])
def encoder(request: pytest.FixtureRequest, codecs: Codecs) -> Encoder:
    return codecs.encoder(*(["alice", "bob"] if "age" in request.param else []), compress="zstd" in request.param)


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


def test_what_was_encoded_is_decoded_to_the_same_bytes_call_after_call(codecs: Codecs, encoder: Encoder) -> None:
    decoder, files = codecs.decoder("alice"), [PLAIN, b"", b"x"]

    bodies = [encoded(encoder, plain) for plain in files]

    assert [decoded(decoder, body, encoder) for body in bodies] == files


@pytest.mark.parametrize(("to", "at_hand"), [("alice bob", "bob"), ("bob", "carol alice bob")])
def test_any_one_recipient_can_open_and_all_identities_are_tried(codecs: Codecs, to: str, at_hand: str) -> None:
    encoder = codecs.encoder(*to.split())

    assert decoded(codecs.decoder(*at_hand.split()), encoded(encoder), encoder) == PLAIN


def test_stages_name_what_was_done_in_order_and_a_wrong_identity_is_told_who_could_open(codecs: Codecs) -> None:
    encoder, public = codecs.encoder("alice", "bob"), (codecs.public("alice"), codecs.public("bob"))

    with pytest.raises(DecryptionFailed) as caught:
        decoded(codecs.decoder("carol"), encoded(encoder), encoder)

    assert [(s.name, s.parameters) for s in encoder.stages] == [("zstd", {"level": 1}), ("age", {"recipients": public})]
    assert all(each in str(caught.value) for each in public)


def test_without_an_identity_nothing_is_read_and_an_unknown_stage_is_not_guessed_at(codecs: Codecs) -> None:
    without, able, reads = codecs.decoder(), codecs.decoder("alice"), iter([b"must not be read"])

    with pytest.raises(IdentityMissing) as caught:
        without.decode(reads, len, stages=codecs.encoder("alice").stages, subject=SUBJECT, limit_bytes=10)
    with pytest.raises(UnsupportedFormat):
        able.decode(iter([b"x"]), len, stages=(StageFacts(name="brotli-9000"),), subject=SUBJECT, limit_bytes=10)

    assert (caught.value.subject, list(reads)) == (SUBJECT, [b"must not be read"])
    assert (without.has_identities, able.has_identities) == (False, True)


@pytest.mark.parametrize("encoder", ["zstd and age", "zstd", "age"], indirect=True)
def test_envelope_that_is_cut_empty_or_followed_by_more_is_damaged(codecs: Codecs, encoder: Encoder) -> None:
    body = encoded(encoder)

    for spoiled in (*(body[:-cut] for cut in (1, 17, 5_000, 250_000)), b"", body + b"x", body + b"more bytes" * 10_000):
        with pytest.raises(SnapshotDamaged) as caught:
            decoded(codecs.decoder("alice"), spoiled, encoder)
        assert caught.value.subject == SUBJECT


def test_no_more_than_the_limit_is_written(codecs: Codecs, encoder: Encoder) -> None:
    chunks, out = chunked(encoded(encoder)), bytearray()

    with pytest.raises(SnapshotDamaged):
        codecs.decoder("alice").decode(
            chunks, out.extend, stages=encoder.stages, subject=SUBJECT, limit_bytes=len(PLAIN) - 1
        )

    assert len(out) < len(PLAIN)


@pytest.mark.parametrize("failure", [RuntimeError("gone"), OSError(28, "No space"), KeyboardInterrupt()], ids=repr)
def test_what_source_or_target_raises_passes_through_as_it_is(
    codecs: Codecs, encoder: Encoder, failure: BaseException
) -> None:
    """A broken download or a full disk is no damage, and no finished upload, not even in the very last write."""
    decode = partial(codecs.decoder("alice").decode, stages=encoder.stages, subject=SUBJECT, limit_bytes=len(PLAIN))
    small = b"so small that one write holds everything"

    def breaking(body: bytes) -> Iterator[bytes]:
        yield from chunked(body)
        raise failure

    def refuse(data: bytes) -> None:
        raise failure

    body = encoded(encoder)
    for code, source, target in (
        (encoder.encode, breaking(PLAIN), len),
        *((encoder.encode, chunked(plain), refuse) for plain in (PLAIN, small)),
        *((decode, breaking(body[:size]), len) for size in (0, 100_000)),
        *((decode, chunked(each), refuse) for each in (body, encoded(encoder, small))),
    ):
        with pytest.raises(type(failure)) as caught:
            code(source, target)
        assert caught.value is failure
