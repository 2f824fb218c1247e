"""Bent signatures, and records around them: each is judged, in time, and none is taken for a good one."""

from __future__ import annotations

import contextlib
import random
from collections.abc import Callable

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from etcd_dr.adapters.sshsig import SshSignature, from_armor, parse_private_key_header, sign, to_armor
from etcd_dr.domain.signatures import SignedRecord

MUTANTS = 4000
KEY = Ed25519PrivateKey.from_private_bytes(bytes(32))
BODY, PLACE = b'{"id":"a","previous":{"id":"b"}}', "etcd-dr:prod/snapshots/a/manifest.json"
WHOLE = sign(BODY, KEY, namespace=PLACE)
ARMORED, PRIVATE = to_armor(WHOLE).encode(), b"openssh-key-v1\0" + b"\0\0\0\4none" * 5


def bent(whole: bytes, chance: random.Random) -> bytes:
    """Return the bytes with a few of them changed, cut out, doubled, or a length made huge."""
    data = bytearray(whole)
    for _ in range(chance.randint(1, 3)):
        begin = chance.randrange(len(data) + 1)
        end = min(len(data), begin + chance.choice((0, 1, 1, 4, 40)))
        new = (b"", chance.randbytes(end - begin + 1), data[begin:end] * 2, b"\xff" * 4, b"\0\0\0\0", b'"}')
        data[begin:end] = chance.choice(new)
    return bytes(data)


def test_bent_signatures_count_for_nothing() -> None:
    """Whoever writes to the bucket chooses these bytes. A part that is signed for nothing (SSHSIG has one) may differ."""
    for number in range(MUTANTS):
        blob = bent(WHOLE, random.Random(number))
        try:
            signature = SshSignature.parse(blob)
            is_good = signature.is_valid_for(BODY, namespace=PLACE) and bool(signature.key_text)
        except ValueError:
            continue
        except Exception as error:
            raise AssertionError(f"mutant {number} raised {error!r}") from error
        whole = SshSignature.parse(WHOLE)
        assert not is_good or (signature.key, signature.signature) == (whole.key, whole.signature), number


def test_bent_records_are_taken_apart_without_loss() -> None:
    """What is signed is told from the signature in one way only: put together again, it is the record that was read."""
    stored = SignedRecord(BODY, WHOLE).to_bytes()
    for number in range(MUTANTS):
        record = bent(stored, random.Random(number))
        found = SignedRecord.of(record)
        assert SignedRecord.of(found.to_bytes()) == found, number
        assert found.signature or found.body == record, number


@pytest.mark.parametrize(
    ("read", "whole"), [(from_armor, ARMORED), (parse_private_key_header, PRIVATE)], ids=["signature", "key"]
)
def test_nothing_but_value_errors_comes_of_an_edited_file(read: Callable[[bytes], object], whole: bytes) -> None:
    for number in range(MUTANTS):
        with contextlib.suppress(ValueError):
            read(bent(whole, random.Random(number)))
