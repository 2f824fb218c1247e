"""The records of etcd (`mvccpb.KeyValue`), a million at a time: their layout, and hashes that tell their keys apart.

- Every record that etcd writes has one layout: key, create revision, mod revision, version, value, lease, ascending and
  each at most once (kv.proto; zero fields are left out). That layout is checked by the million, in steps that each look
  at the next field of all records. A record that does not fit is not damaged for that: `judged` decides alone.
- A record that was put has mod revision = its own revision, create revision and version of at least 1, and is not
  younger than it was created. A deletion has the key alone. An empty value is what `etcdutl snapshot restore
  --bump-revision` writes (v3_snapshot.go); its key is empty.

**Hashes of keys**
- Two records speak of the same key when its 64-bit hashes are equal: keys are counted and matched by the million
  without being stored. With 3 million keys two different ones collide once in four million runs. The salt is drawn anew
  for each run, and each word of a key is multiplied twice by secret numbers: no file can be written so that its keys
  collide.
- The hash of a key depends on the key and the salt alone, not on its neighbours, so that two processes agree.
"""

from __future__ import annotations

import hashlib
import sys
from dataclasses import dataclass

import numpy as np

from etcd_dr.boltdb.tree import (
    Bytes,
    Flags,
    Image,
    Ints,
    Words,
)
from etcd_dr.domain.protobuf import Malformed, Message, message_of, signed

HEAD_BYTES = 24
"""A revision key and the first bytes of its value, taken out in one go."""
_KEY_TAG = 0x0A
_LONG_KEY_BYTES = 1024
"""Longer keys are hashed one by one; etcd's users hardly have them."""
_ROWS_AT_ONCE = 8192
_LOW_BYTES = np.array([(1 << (8 * count)) - 1 for count in range(9)], dtype=np.uint64)
_CREATE = 0x10
_MOD = 0x18
_VERSION = 0x20
_VALUE = 0x2A
_LEASE = 0x30
_FIRST_BYTE = 0 if sys.byteorder == "little" else 7
_INTEGER_FIELDS = (2, 3, 4, 6)


@dataclass(frozen=True, slots=True)
class UserKeys:
    """Where the key of each record lies; not known for the odd ones, whose size is 0 here."""

    start: Ints
    size: Ints
    is_odd: Flags
    """The record does not begin with a key of at most 16383 bytes: it must be parsed."""


def located(heads: Bytes, records: Ints, value: Ints, end: Ints) -> UserKeys:
    """Find the key in each record from its value's first bytes: a tag, a length, the key.

    `heads` hold the first `HEAD_BYTES` bytes of records that begin at `records`, and whose values begin at `value`.
    """
    tag, low, high = _value_heads(heads, value - records)
    has_two_bytes = low >= 0x80
    start = value + 2
    size = low.astype(np.int64)
    is_odd = tag != _KEY_TAG
    if has_two_bytes.any():
        start += has_two_bytes
        size = np.where(has_two_bytes, (size & 0x7F) | (high.astype(np.int64) << 7), size)
        is_odd |= has_two_bytes & (high >= 0x80)
    is_odd |= (size == 0) | (start + size > end)
    if is_odd.any():
        size[is_odd] = 0
    return UserKeys(start, size, is_odd)


def _value_heads(heads: Bytes, key_size: Ints) -> tuple[Bytes, Bytes, Bytes]:
    """Return the first three bytes of each value; nearly all follow a key of the same size."""
    usual = int(key_size[0]) if len(key_size) else 0
    first, second, third = (heads[:, usual + index] for index in range(3))
    others = np.flatnonzero(key_size != usual)
    if len(others) == 0:
        return first, second, third
    columns = np.stack([first, second, third])
    for index in range(3):
        columns[index, others] = heads[others, key_size[others] + index]
    return columns[0], columns[1], columns[2]


class KeyHasher:
    """Hashes keys under one salt."""

    def __init__(self, salt: bytes) -> None:
        self._salt = salt
        # Drawn from the salt so that a second process draws the same; odd, so that no product loses anything.
        drawn = hashlib.shake_256(salt).digest(8 * (2 * (_LONG_KEY_BYTES // 8) + 1))
        self._odd = np.frombuffer(drawn, dtype="<u8").astype(np.uint64) | np.uint64(1)

    @property
    def of_empty_key(self) -> int:
        """Return the hash that `Keyspace.key_hashes` gives a put of the empty key, which only a bump writes."""
        return self._of(b"") & ~1

    def hashes(self, image: Image, keys: UserKeys, value: Ints, end: Ints) -> Words:
        """Return the hash of each record's key."""
        if len(keys.start) == 0:
            return np.zeros(0, dtype=np.uint64)
        words = (keys.size + 7) >> 3
        usual = int(words[0])
        if 0 < usual <= _LONG_KEY_BYTES // 8 and not keys.is_odd.any() and (words == usual).all():
            return self._short(image, keys.start, keys.size, usual)
        result = np.zeros(len(keys.start), dtype=np.uint64)
        words[keys.is_odd | (keys.size > _LONG_KEY_BYTES)] = 0
        counts = np.flatnonzero(np.bincount(words)).tolist()
        for count in counts:
            rows = np.flatnonzero(words == count)
            if count == 0:
                for row in rows.tolist():
                    result[row] = self._alone(image, keys, row, int(value[row]), int(end[row]))
                continue
            for begin in range(0, len(rows), _ROWS_AT_ONCE):
                part = rows[begin : begin + _ROWS_AT_ONCE]
                result[part] = self._short(image, keys.start[part], keys.size[part], count)
        return result

    def _short(self, image: Image, start: Ints, size: Ints, words: int) -> Words:
        """Hash keys that take the same number of 8-byte words."""
        table = image.pieces(start, 8 * words).view("<u8")
        digest: Words = size.astype(np.uint64) * self._odd[0]
        for index in range(words):
            word = table[:, index]
            if index == words - 1:
                word = word & _LOW_BYTES[size - 8 * index]  # what lies behind the key is not its own
            # A product carries a difference upwards only: turned round, the second one carries it everywhere.
            digest ^= word
            digest *= self._odd[2 * index + 1]
            digest.byteswap(inplace=True)
            digest *= self._odd[2 * index + 2]
        digest ^= digest >> np.uint64(29)
        return digest

    def _alone(self, image: Image, keys: UserKeys, row: int, value: int, end: int) -> int:
        if keys.is_odd[row]:
            return self._of(_parsed_key(image.view[value:end]))
        start = int(keys.start[row])
        return self._of(bytes(image.view[start : start + int(keys.size[row])]))

    def _of(self, key: bytes) -> int:
        """Hash one key exactly as its neighbours would be."""
        if not 0 < len(key) <= _LONG_KEY_BYTES:
            return int.from_bytes(hashlib.blake2b(key, digest_size=8, key=self._salt).digest(), "little")
        padded = Image(memoryview(key + bytes(8)), data_size=len(key))
        at = np.zeros(1, dtype=np.int64)
        size = np.array([len(key)], dtype=np.int64)
        return int(self._short(padded, at, size, (len(key) + 7) >> 3)[0])


def _parsed_key(value: memoryview) -> bytes:
    """Return the key of a record that begins with something else; empty when there is none."""
    try:
        return message_of(value).texts.get(1, b"")
    except Malformed:
        return b""


def judged(value: memoryview, *, main: int, is_tombstone: bool) -> tuple[str, str] | None:
    """Return code and detail of what is wrong with one record, None when it is right."""
    if len(value) == 0 and not is_tombstone:
        return None
    try:
        found = _fields_once(value)
    except Malformed as error:
        return "record.malformed", str(error)
    if is_tombstone:
        return None
    create, mod, version = (signed(found.integers.get(number, 0)) for number in (2, 3, 4))
    if mod != main or not 1 <= create <= mod or version < 1:
        detail = (
            f"inconsistent record at revision {main}: create revision {create}, mod revision {mod}, version {version}"
        )
        return "record.implausible", detail
    return None


def _fields_once(value: memoryview) -> Message:
    message = message_of(value)
    if message.repeated is not None:
        raise Malformed(f"field {message.repeated} appears twice")
    if 1 not in message.texts:
        raise Malformed("the record has no key")
    if 5 in message.integers or any(number in message.texts for number in _INTEGER_FIELDS):
        raise Malformed("a field has the wrong type")
    return message


def fits_layout(image: Image, keys: UserKeys, end: Ints, *, main: Words, is_tombstone: Flags) -> Flags:
    """Say for each record whether it is beyond doubt as etcd writes it; the others need `judged`."""
    after_key = keys.start + keys.size
    if not is_tombstone.any():
        return ~keys.is_odd & _puts_fit(image, after_key, end, main)
    fits: Flags = ~keys.is_odd & (after_key == end)
    puts = np.flatnonzero(~is_tombstone)
    fits[puts] = ~keys.is_odd[puts] & _puts_fit(image, after_key[puts], end[puts], main[puts])
    return fits


def _puts_fit(image: Image, at: Ints, end: Ints, main: Words) -> Flags:
    """Check what follows the key of records that were put."""
    # The fewer bytes are looked at the better; 16 hold the numbers of nearly all records up to revision 2^28.
    words = 2 if int(main.max(initial=0)) < 1 << 28 else 3
    fits = _fit_into(words, image, at, end, main)
    others = np.flatnonzero(~fits)
    if len(others):
        fits[others] = _fit_into(4, image, at[others], end[others], main[others])
    return fits


def are_first_versions(image: Image, keys: UserKeys, end: Ints) -> Flags:
    """Say for each record that was put whether it is beyond doubt the first version of its key."""
    at = keys.start + keys.size
    table = image.pieces(at, 24).view("<u8")
    window = [np.ascontiguousarray(table[:, column], dtype=np.uint64) for column in range(3)]
    first: Flags = ~keys.is_odd
    for tag in (_CREATE, _MOD):
        _, bits, is_there = _groups(window[0], tag)
        first &= is_there
        window = _shifted(window, bits)
        at = at + (bits >> np.uint64(3)).view(np.int64)
    first &= (window[0] & np.uint64(0xFFFF)) == _VERSION | 1 << 8
    first &= at + 2 <= end
    return first


def _fit_into(words: int, image: Image, at: Ints, end: Ints, main: Words) -> Flags:
    """Check three numbers, the value and the lease; only numbers within so many 8-byte words are seen."""
    table = image.pieces(at, 8 * words).view("<u8")
    window = [np.ascontiguousarray(table[:, column], dtype=np.uint64) for column in range(words)]
    create, create_bits, fits = _groups(window[0], _CREATE)
    window = _shifted(window, create_bits)
    mod, mod_bits, is_there = _groups(window[0], _MOD)
    fits &= is_there
    # Groups of equal weight stand at equal places, so they compare as the numbers do; 0 wraps to the largest.
    create -= np.uint64(1)
    fits &= create < mod
    fits &= _number(mod, mod_bits) == main
    window = _shifted(window, mod_bits)
    version, version_bits, is_there = _groups(window[0], _VERSION)
    fits &= is_there
    fits &= version > 0
    size, size_bits, has_value = _groups(_shifted(window, version_bits)[0], _VALUE)
    before_value = create_bits + mod_bits + version_bits
    fits &= before_value + size_bits <= np.uint64(64 * words)
    value_bytes = _number(size, size_bits)
    value_bytes += size_bits >> np.uint64(3)
    value_bytes *= has_value
    after = at + ((before_value >> np.uint64(3)) + value_bytes).view(np.int64)
    ends_there: Flags = after == end
    leased = np.flatnonzero(fits & ~ends_there)
    if len(leased):
        ends_there[leased] = _lease_fits(image, after[leased], end[leased])
    return fits & ends_there


def _groups(word: Words, tag: int) -> tuple[Words, Words, Flags]:
    """Read a tag byte and a varint of at most seven bytes.

    Returns the varint's groups of seven bits, each in a byte of its own; the bits of tag and varint; whether they are
    there.
    """
    terminators = ~word
    terminators &= np.uint64(0x8080_8080_8080_8000)
    is_there: Flags = word.view(np.uint8)[_FIRST_BYTE::8] == tag
    is_there &= terminators != 0
    groups = terminators - np.uint64(1)
    groups ^= terminators  # all bits through the terminator
    bits = np.bitwise_count(groups).astype(np.uint64)
    groups &= word
    groups >>= np.uint64(8)
    groups &= np.uint64(0x007F_7F7F_7F7F_7F7F)
    return groups, bits, is_there


def _number(groups: Words, bits: Words) -> Words:
    """Return the numbers that groups of seven bits stand for."""
    longest = int(bits.max(initial=0))
    # The groups close ranks: to 14 bits, to 28, to 49; short numbers are there sooner.
    if longest > 16:
        groups = _closed(groups, 0x007F_007F_007F_007F, 0x0000_7F00_7F00_7F00, 1)
    if longest > 24:
        groups = _closed(groups, 0x0000_3FFF_0000_3FFF, 0x3FFF_0000_3FFF_0000, 2)
    if longest > 40:
        groups = _closed(groups, 0x0000_0000_0FFF_FFFF, 0x0FFF_FFFF_0000_0000, 4)
    return groups


def _closed(groups: Words, low: int, high: int, gap: int) -> Words:
    """Move every second group of bits down to its neighbour."""
    upper = groups & np.uint64(high)
    upper >>= np.uint64(gap)
    upper |= groups & np.uint64(low)
    return upper


def _shifted(window: list[Words], bits: Words) -> list[Words]:
    """Move the words of the records forward by some bits each (16 to 64); zeros come after the last."""
    back = np.uint64(64) - bits
    moved = [word >> bits for word in window]
    for index, following in enumerate(window[1:]):
        moved[index] |= following << back
    return moved


def _lease_fits(image: Image, at: Ints, end: Ints) -> Flags:
    """Check a tag and a varint of at most nine bytes that must end with the record."""
    rows = image.pieces(at, 16)
    word = np.ascontiguousarray(rows[:, 1:9]).view("<u8").reshape(-1)
    terminators = ~word & np.uint64(0x8080_8080_8080_8080)
    bits = np.bitwise_count(terminators ^ (terminators - np.uint64(1))).astype(np.int64)
    size = end - at - 1
    ends_in_word = (terminators != 0) & (bits == 8 * size)
    ends_behind = (terminators == 0) & (size == 9) & (rows[:, 9] < 0x80)
    fits: Flags = ends_in_word | ends_behind
    fits &= rows[:, 0] == _LEASE
    return fits
