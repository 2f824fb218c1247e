r"""Converts between the bytes of a key or value and text that is safe to print.

Printable UTF-8 is kept. A backslash becomes `\\`, and every other byte becomes `\xNN`, so the conversion is reversible
and the text contains no terminal control sequences.
"""

from __future__ import annotations

import re

_ESCAPE_SEQUENCE = re.compile(rb"\\(x[0-9a-fA-F]{2}|\\)?")


def escape_bytes(data: bytes) -> str:
    text = data.decode(errors="surrogateescape").replace("\\", "\\\\")
    if text.isprintable():
        return text
    return "".join(character if character.isprintable() else _escape_character(character) for character in text)


def _escape_character(character: str) -> str:
    return "".join(f"\\x{byte:02x}" for byte in character.encode(errors="surrogateescape"))


def unescape_bytes(text: str) -> bytes:
    """Reverse `escape_bytes`. Raises ValueError if a backslash does not start an escape sequence."""
    return _ESCAPE_SEQUENCE.sub(_decode_sequence, text.encode(errors="surrogateescape"))


def _decode_sequence(match: re.Match[bytes]) -> bytes:
    sequence = match[1]
    if sequence is None:
        raise ValueError(r"invalid escape sequence, expected \xNN or \\")
    return sequence if sequence == b"\\" else bytes([int(sequence[1:], 16)])
