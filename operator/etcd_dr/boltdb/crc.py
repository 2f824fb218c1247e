"""Compute CRC-32C checksums, and combine the checksums of adjacent byte ranges."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from importlib.machinery import PathFinder
from importlib.util import find_spec, module_from_spec

_CASTAGNOLI = 0x82F63B78
_ONE = 1 << 31
_BYTE = 1 << 23
"""The polynomial x^8, in the reflected bit order that CRC-32C uses."""


def _load_crc32c() -> Callable[..., int]:
    """Load the C extension of the `crc32c` package directly, and return its checksum function.

    Importing the package normally would account for a fifth of the time needed to start a worker process.
    """
    package = find_spec("crc32c")
    locations = package.submodule_search_locations if package is not None else None
    spec = PathFinder.find_spec("_crc32c", locations)
    if spec is None or spec.loader is None:
        from crc32c import crc32c as function  # noqa: PLC0415 - slower fallback for other builds of crc32c

        return function
    module = module_from_spec(spec)
    spec.loader.exec_module(module)
    extension: Callable[..., int] = module.crc32c
    return extension


crc32c = _load_crc32c()


def combine_crc32c(first: int, second: int, second_bytes: int) -> int:
    """Return the CRC-32C of A + B, given the checksums of A and B and the length of B."""
    return _multiply(first, _shift(second_bytes)) ^ second


def _multiply(left: int, right: int) -> int:
    """Multiply two polynomials in reflected bit order, modulo the Castagnoli polynomial."""
    product = 0
    for position in range(31, -1, -1):
        if left >> position & 1:
            product ^= right
        right = right >> 1 ^ (_CASTAGNOLI if right & 1 else 0)
    return product


def _shift(length_bytes: int) -> int:
    """Return x^(8 * length_bytes) modulo the CRC-32C polynomial.

    The result is the product of cached factors, one for each base-256 digit of `length_bytes`.
    """
    factor = _ONE
    position = 0
    while length_bytes:
        if length_bytes & 0xFF:
            factor = _multiply(factor, _power(position, length_bytes & 0xFF))
        length_bytes >>= 8
        position += 1
    return factor


@cache
def _power(position: int, digit: int) -> int:
    """Return x^(8 * digit * 256^position) modulo the CRC-32C polynomial."""
    if digit == 1:
        return _BYTE if position == 0 else _multiply(_power(position - 1, 255), _power(position - 1, 1))
    half = _power(position, digit // 2)
    squared = _multiply(half, half)
    return _multiply(squared, _power(position, 1)) if digit % 2 else squared
