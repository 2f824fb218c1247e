"""Fuzzes the parsers for signatures, signed records and key files."""

from __future__ import annotations

import contextlib
import random
from collections.abc import Callable

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from etcd_dr.adapters.sshsig import SshSignature, from_armor, parse_private_key_header, sign, to_armor
from etcd_dr.domain.signatures import SignedRecord

MUTANT_COUNT = 4000
KEY = Ed25519PrivateKey.from_private_bytes(bytes(32))
BODY = b'{"id":"a","previous":{"id":"b"}}'
NAMESPACE = "etcd-dr:prod/snapshots/a/manifest.json"
SIGNATURE = sign(BODY, KEY, namespace=NAMESPACE)
ARMORED = to_armor(SIGNATURE).encode()
PRIVATE_KEY_HEADER = b"openssh-key-v1\0" + b"\0\0\0\4none" * 5


def mutate(original: bytes, rng: random.Random) -> bytes:
    """Replace, delete or duplicate a few bytes, or insert a huge length field."""
    data = bytearray(original)
    for _ in range(rng.randint(1, 3)):
        start = rng.randrange(len(data) + 1)
        end = min(len(data), start + rng.choice((0, 1, 1, 4, 40)))
        replacements = (b"", rng.randbytes(end - start + 1), data[start:end] * 2, b"\xff" * 4, b"\0\0\0\0", b'"}')
        data[start:end] = rng.choice(replacements)
    return bytes(data)


def test_mutated_signature_is_valid_only_if_its_key_and_signature_are_unchanged() -> None:
    """Anyone with write access to the bucket controls these bytes. SSHSIG has an unsigned field that may differ."""
    for number in range(MUTANT_COUNT):
        blob = mutate(SIGNATURE, random.Random(number))
        try:
            signature = SshSignature.parse(blob)
            is_valid = signature.is_valid_for(BODY, namespace=NAMESPACE) and bool(signature.key_text)
        except ValueError:
            continue
        except Exception as error:
            raise AssertionError(f"mutant {number} raised {error!r}") from error
        original = SshSignature.parse(SIGNATURE)
        assert not is_valid or (signature.key, signature.signature) == (original.key, original.signature), number


def test_mutated_record_round_trips() -> None:
    """There must be only one way to split a record into its body and its signature."""
    stored = SignedRecord(BODY, SIGNATURE).to_bytes()
    for number in range(MUTANT_COUNT):
        record = mutate(stored, random.Random(number))
        parsed = SignedRecord.of(record)
        assert SignedRecord.of(parsed.to_bytes()) == parsed, number
        assert parsed.signature or parsed.body == record, number


@pytest.mark.parametrize(
    ("parse", "original"),
    [(from_armor, ARMORED), (parse_private_key_header, PRIVATE_KEY_HEADER)],
    ids=["signature", "key"],
)
def test_mutated_file_raises_only_value_error(parse: Callable[[bytes], object], original: bytes) -> None:
    for number in range(MUTANT_COUNT):
        with contextlib.suppress(ValueError):
            parse(mutate(original, random.Random(number)))
