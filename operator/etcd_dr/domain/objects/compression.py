"""Reads the values that kube-apiserver 1.38 and later can store compressed (KEP-6264).

A value consists of the prefix, an algorithm byte, a little-endian CRC-32C of all other bytes, the original length as a
varint, and raw DEFLATE data. The API server compresses a value before it encrypts it, and also reads uncompressed values.
"""

from __future__ import annotations

import zlib

import crc32c

from etcd_dr.domain.protobuf import MalformedProtobuf, decode_varint

COMPRESSED_PREFIX = b"\0k8s"
_DEFLATE_HEADER = COMPRESSED_PREFIX + b"\x01"
_CHECKSUM_END = len(_DEFLATE_HEADER) + 4
_MAX_BYTES = 64 << 20  # Far more than an API server accepts.


def decompress(value: bytes) -> bytes:
    """Return the original of a compressed value. Any other value, including a damaged one, is returned unchanged."""
    if not value.startswith(_DEFLATE_HEADER):
        return value
    checksum = int.from_bytes(value[len(_DEFLATE_HEADER) : _CHECKSUM_END], "little")
    if checksum != crc32c.crc32c(_DEFLATE_HEADER + value[_CHECKSUM_END:]):
        return value
    try:
        size_bytes, start = decode_varint(value, _CHECKSUM_END)
        original = zlib.decompressobj(-zlib.MAX_WBITS).decompress(value[start:], min(size_bytes, _MAX_BYTES) + 1)
    except (MalformedProtobuf, zlib.error):
        return value
    return original if len(original) == size_bytes else value
