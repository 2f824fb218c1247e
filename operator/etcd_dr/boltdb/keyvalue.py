"""Validate `mvccpb.KeyValue` records and hash their keys, in batches with numpy.

etcd omits fields with zero values, and always writes the others in this order (kv.proto): key, create revision, mod
revision, version, value and lease. `fits_layout` checks this layout for all records at once, one field at a time. A
record with a different layout may still be valid, so it is checked individually by `validate_record`.

In a put record, the mod revision equals the record's revision, the create revision is between 1 and the mod revision,
and the version is at least 1. A deletion record contains only the key. `etcdutl snapshot restore --bump-revision`
writes an empty record (v3_snapshot.go), which is treated as having an empty key.

Keys are compared by their 64-bit hashes, so that the keys themselves do not have to be stored. With 3 million keys, a
collision occurs once in four million runs. A file cannot be crafted to cause collisions, because each run uses a new
salt and multiplies every 8-byte word of a key by two secret factors. A hash depends only on the key and the salt, so
all processes compute the same value.
"""

from __future__ import annotations

import hashlib
import sys
from dataclasses import dataclass

import numpy as np

from etcd_dr.boltdb.arrays import Bytes, Flags, Image, Ints, Words
from etcd_dr.domain.protobuf import MalformedProtobuf, ProtobufMessage, parse_protobuf, to_int64

HEAD_BYTES = 24
"""The number of bytes to read from a record to get its revision key and the start of its value."""
_KEY_TAG = 0x0A
_LONG_KEY_BYTES = 1024
"""The maximum length of a key that is hashed in a batch. Longer keys are rare, and are hashed individually."""
_BATCH_ROWS = 8192
_LOW_BYTES = np.array([(1 << (8 * count)) - 1 for count in range(9)], dtype=np.uint64)
_CREATE_TAG = 0x10
_MOD_TAG = 0x18
_VERSION_TAG = 0x20
_VALUE_TAG = 0x2A
_LEASE_TAG = 0x30
_FIRST_BYTE = 0 if sys.byteorder == "little" else 7
_INTEGER_FIELDS = (2, 3, 4, 6)


@dataclass(frozen=True, slots=True)
class UserKeys:
    """The offset and size of the user key in each record. The size is 0 for records that need full parsing."""

    start: Ints
    size: Ints
    needs_parsing: Flags
    """Whether each record must be fully parsed because it does not start with a key of 1 to 16,383 bytes."""


def locate_keys(heads: Bytes, records: Ints, value: Ints, end: Ints) -> UserKeys:
    """Locate each record's user key, given the record and value offsets."""
    tag, low, high = _value_heads(heads, value - records)
    has_two_bytes = low >= 0x80
    start = value + 2
    size = low.astype(np.int64)
    needs_parsing = tag != _KEY_TAG
    if has_two_bytes.any():
        start += has_two_bytes
        size = np.where(has_two_bytes, (size & 0x7F) | (high.astype(np.int64) << 7), size)
        needs_parsing |= has_two_bytes & (high >= 0x80)
    needs_parsing |= (size == 0) | (start + size > end)
    if needs_parsing.any():
        size[needs_parsing] = 0
    return UserKeys(start, size, needs_parsing)


def _value_heads(heads: Bytes, key_size: Ints) -> tuple[Bytes, Bytes, Bytes]:
    common_size = int(key_size[0]) if len(key_size) else 0
    first, second, third = (heads[:, common_size + index] for index in range(3))
    others = np.flatnonzero(key_size != common_size)
    if len(others) == 0:
        return first, second, third
    columns = np.stack([first, second, third])
    for index in range(3):
        columns[index, others] = heads[others, key_size[others] + index]
    return columns[0], columns[1], columns[2]


class KeyHasher:
    def __init__(self, salt: bytes) -> None:
        self._salt = salt
        # The multipliers derive from the salt, so that all processes agree. Odd multipliers lose no information.
        random_bytes = hashlib.shake_256(salt).digest(8 * (2 * (_LONG_KEY_BYTES // 8) + 1))
        self._multipliers = np.frombuffer(random_bytes, dtype="<u8").astype(np.uint64) | np.uint64(1)

    @property
    def empty_key_hash(self) -> int:
        """The key hash of a put record with an empty key. Such a record is written only by a revision bump."""
        return self._hash_key(b"") & ~1

    def hashes(self, image: Image, keys: UserKeys, value: Ints, end: Ints) -> Words:
        if len(keys.start) == 0:
            return np.zeros(0, dtype=np.uint64)
        words = (keys.size + 7) >> 3
        common_word_count = int(words[0])
        if (
            0 < common_word_count <= _LONG_KEY_BYTES // 8
            and not keys.needs_parsing.any()
            and (words == common_word_count).all()
        ):
            return self._hash_batch(image, keys.start, keys.size, common_word_count)
        result = np.zeros(len(keys.start), dtype=np.uint64)
        words[keys.needs_parsing | (keys.size > _LONG_KEY_BYTES)] = 0
        counts = np.flatnonzero(np.bincount(words)).tolist()
        for count in counts:
            rows = np.flatnonzero(words == count)
            if count == 0:
                for row in rows.tolist():
                    result[row] = self._hash_row(image, keys, row, int(value[row]), int(end[row]))
                continue
            for start in range(0, len(rows), _BATCH_ROWS):
                part = rows[start : start + _BATCH_ROWS]
                result[part] = self._hash_batch(image, keys.start[part], keys.size[part], count)
        return result

    def _hash_batch(self, image: Image, start: Ints, size: Ints, words: int) -> Words:
        """Hash keys that all occupy the same number of 8-byte words."""
        table = image.gather(start, 8 * words).view("<u8")
        digest: Words = size.astype(np.uint64) * self._multipliers[0]
        for index in range(words):
            word = table[:, index]
            if index == words - 1:
                word = word & _LOW_BYTES[size - 8 * index]  # Mask the bytes after the key.
            # Multiplication only affects higher bits. Swapping the bytes lets the second round affect the rest.
            digest ^= word
            digest *= self._multipliers[2 * index + 1]
            digest.byteswap(inplace=True)
            digest *= self._multipliers[2 * index + 2]
        digest ^= digest >> np.uint64(29)
        return digest

    def _hash_row(self, image: Image, keys: UserKeys, row: int, value: int, end: int) -> int:
        if keys.needs_parsing[row]:
            return self._hash_key(_parse_key(image.view[value:end]))
        start = int(keys.start[row])
        return self._hash_key(bytes(image.view[start : start + int(keys.size[row])]))

    def _hash_key(self, key: bytes) -> int:
        """Hash a single key. The result is the same as for batch hashing."""
        if not 0 < len(key) <= _LONG_KEY_BYTES:
            return int.from_bytes(hashlib.blake2b(key, digest_size=8, key=self._salt).digest(), "little")
        padded = Image(memoryview(key + bytes(8)), data_size=len(key))
        offset = np.zeros(1, dtype=np.int64)
        size = np.array([len(key)], dtype=np.int64)
        return int(self._hash_batch(padded, offset, size, (len(key) + 7) >> 3)[0])


def _parse_key(value: memoryview) -> bytes:
    try:
        return parse_protobuf(value).byte_strings.get(1, b"")
    except MalformedProtobuf:
        return b""


def validate_record(value: memoryview, *, main: int, is_tombstone: bool) -> tuple[str, str] | None:
    """Return the finding code and detail for an invalid record, or None if the record is valid."""
    if len(value) == 0 and not is_tombstone:
        return None
    try:
        message = _parse_strictly(value)
    except MalformedProtobuf as error:
        return "record.malformed", str(error)
    if is_tombstone:
        return None
    create, mod, version = (to_int64(message.integers.get(number, 0)) for number in (2, 3, 4))
    if mod != main or not 1 <= create <= mod or version < 1:
        detail = (
            f"inconsistent record at revision {main}: create revision {create}, mod revision {mod}, version {version}"
        )
        return "record.implausible", detail
    return None


def _parse_strictly(value: memoryview) -> ProtobufMessage:
    message = parse_protobuf(value)
    if message.repeated is not None:
        raise MalformedProtobuf(f"field {message.repeated} appears twice")
    if 1 not in message.byte_strings:
        raise MalformedProtobuf("the record has no key")
    if 5 in message.integers or any(number in message.byte_strings for number in _INTEGER_FIELDS):
        raise MalformedProtobuf("a field has the wrong type")
    return message


def fits_layout(image: Image, keys: UserKeys, end: Ints, *, main: Words, is_tombstone: Flags) -> Flags:
    """Return a mask of the records that are valid and use etcd's standard field layout.

    The caller must check the remaining records individually with `validate_record`.
    """
    after_key = keys.start + keys.size
    if not is_tombstone.any():
        return ~keys.needs_parsing & _puts_fit(image, after_key, end, main)
    fits: Flags = ~keys.needs_parsing & (after_key == end)
    puts = np.flatnonzero(~is_tombstone)
    fits[puts] = ~keys.needs_parsing[puts] & _puts_fit(image, after_key[puts], end[puts], main[puts])
    return fits


def _puts_fit(image: Image, offset: Ints, end: Ints, main: Words) -> Flags:
    # Shorter reads are faster. Below revision 2^28, 16 bytes cover the integer fields of nearly all records.
    words = 2 if int(main.max(initial=0)) < 1 << 28 else 3
    fits = _check_put_fields(words, image, offset, end, main)
    others = np.flatnonzero(~fits)
    if len(others):
        fits[others] = _check_put_fields(4, image, offset[others], end[others], main[others])
    return fits


def are_first_versions(image: Image, keys: UserKeys, end: Ints) -> Flags:
    offset = keys.start + keys.size
    table = image.gather(offset, 24).view("<u8")
    window = [np.ascontiguousarray(table[:, column], dtype=np.uint64) for column in range(3)]
    first: Flags = ~keys.needs_parsing
    for tag in (_CREATE_TAG, _MOD_TAG):
        _, bits, is_present = _read_varint_field(window[0], tag)
        first &= is_present
        window = _shift_window(window, bits)
        offset = offset + (bits >> np.uint64(3)).view(np.int64)
    first &= (window[0] & np.uint64(0xFFFF)) == _VERSION_TAG | 1 << 8
    first &= offset + 2 <= end
    return first


def _check_put_fields(words: int, image: Image, offset: Ints, end: Ints, main: Words) -> Flags:
    """Return a mask of the put records whose revisions, version, value length and lease are valid.

    A record also fails the check if the fields between its key and its value exceed `8 * words` bytes.
    """
    table = image.gather(offset, 8 * words).view("<u8")
    window = [np.ascontiguousarray(table[:, column], dtype=np.uint64) for column in range(words)]
    create, create_bits, fits = _read_varint_field(window[0], _CREATE_TAG)
    window = _shift_window(window, create_bits)
    mod, mod_bits, is_present = _read_varint_field(window[0], _MOD_TAG)
    fits &= is_present
    # Unpacked varints compare like their values. Subtracting 1 wraps a create revision of 0 to the maximum.
    create -= np.uint64(1)
    fits &= create < mod
    fits &= _decode_varints(mod, mod_bits) == main
    window = _shift_window(window, mod_bits)
    version, version_bits, is_present = _read_varint_field(window[0], _VERSION_TAG)
    fits &= is_present
    fits &= version > 0
    size, size_bits, has_value = _read_varint_field(_shift_window(window, version_bits)[0], _VALUE_TAG)
    before_value = create_bits + mod_bits + version_bits
    fits &= before_value + size_bits <= np.uint64(64 * words)
    value_bytes = _decode_varints(size, size_bits)
    value_bytes += size_bits >> np.uint64(3)
    value_bytes *= has_value
    after = offset + ((before_value >> np.uint64(3)) + value_bytes).view(np.int64)
    is_complete: Flags = after == end
    leased = np.flatnonzero(fits & ~is_complete)
    if len(leased):
        is_complete[leased] = _lease_fits(image, after[leased], end[leased])
    return fits & is_complete


def _read_varint_field(word: Words, tag: int) -> tuple[Words, Words, Flags]:
    """Read a protobuf field, consisting of a tag byte and a varint of up to seven bytes, from each 64-bit word.

    Return three arrays: the 7-bit groups of each varint (one group per byte), the length of each field in bits, and
    whether each field is present.
    """
    terminators = ~word
    terminators &= np.uint64(0x8080_8080_8080_8000)
    is_present: Flags = word.view(np.uint8)[_FIRST_BYTE::8] == tag
    is_present &= terminators != 0
    groups = terminators - np.uint64(1)
    groups ^= terminators  # Select all bits up to and including the terminator.
    bits = np.bitwise_count(groups).astype(np.uint64)
    groups &= word
    groups >>= np.uint64(8)
    groups &= np.uint64(0x007F_7F7F_7F7F_7F7F)
    return groups, bits, is_present


def _decode_varints(groups: Words, bits: Words) -> Words:
    longest = int(bits.max(initial=0))
    # Merge the groups into 14, 28 and then 49 bits. Short varints need fewer steps.
    if longest > 16:
        groups = _merge_groups(groups, 0x007F_007F_007F_007F, 0x0000_7F00_7F00_7F00, 1)
    if longest > 24:
        groups = _merge_groups(groups, 0x0000_3FFF_0000_3FFF, 0x3FFF_0000_3FFF_0000, 2)
    if longest > 40:
        groups = _merge_groups(groups, 0x0000_0000_0FFF_FFFF, 0x0FFF_FFFF_0000_0000, 4)
    return groups


def _merge_groups(groups: Words, low: int, high: int, gap: int) -> Words:
    upper = groups & np.uint64(high)
    upper >>= np.uint64(gap)
    upper |= groups & np.uint64(low)
    return upper


def _shift_window(window: list[Words], bits: Words) -> list[Words]:
    """Treat each record's words in `window` as one large integer, and shift it right by `bits`.

    Each shift must be between 16 and 64 bits. The vacated bits are filled with zeros.
    """
    carry_shift = np.uint64(64) - bits
    shifted = [word >> bits for word in window]
    for index, following in enumerate(window[1:]):
        shifted[index] |= following << carry_shift
    return shifted


def _lease_fits(image: Image, offset: Ints, end: Ints) -> Flags:
    rows = image.gather(offset, 16)
    word = np.ascontiguousarray(rows[:, 1:9]).view("<u8").reshape(-1)
    terminators = ~word & np.uint64(0x8080_8080_8080_8080)
    bits = np.bitwise_count(terminators ^ (terminators - np.uint64(1))).astype(np.int64)
    size = end - offset - 1
    ends_in_word = (terminators != 0) & (bits == 8 * size)
    ends_after_word = (terminators == 0) & (size == 9) & (rows[:, 9] < 0x80)
    fits: Flags = ends_in_word | ends_after_word
    fits &= rows[:, 0] == _LEASE_TAG
    return fits
