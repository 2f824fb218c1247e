"""Writes JSON that is valid and lossless in every locale.

Parsers expect UTF-8, but a stream uses the locale's encoding. Output for any other encoding is therefore limited to
ASCII, with the format's own escape sequences for all other characters.
"""

from __future__ import annotations

import codecs
import json
import re
from collections.abc import Callable

_UNDECODED_BYTES = re.compile(r"[\udc80-\udcff]+")
_SURROGATES = re.compile(r"[\ud800-\udfff]+")
_NON_ASCII = re.compile(r"[^\x00-\x7f]+")


def needs_ascii(encoding: str | None) -> bool:
    """Return whether machine-readable output must be ASCII on a stream. An in-memory stream has no encoding."""
    return encoding is not None and codecs.lookup(encoding).name != "utf-8"


def decode_remaining_bytes(text: str) -> str:
    """Decode the UTF-8 bytes that Python left as surrogates, as it does for arguments and paths in an ASCII locale."""
    return _UNDECODED_BYTES.sub(
        lambda run: run[0].encode("utf-8", "surrogateescape").decode("utf-8", "surrogateescape"), text
    )


def dump_json(
    document: object, *, ascii_only: bool, indent: int | None = None, default: Callable[[object], object] | None = None
) -> str:
    text = json.dumps(document, ensure_ascii=False, indent=indent, default=default)
    if text.isascii():
        return text
    unencodable = _NON_ASCII if ascii_only else _SURROGATES
    return unencodable.sub(lambda run: json.dumps(run[0])[1:-1], decode_remaining_bytes(text))
