"""Prevents a key that a user specifies in place of a path from being printed.

A key option keeps its value only if the value looks like a path, so the key's format does not matter. A key can also
arrive in any other value, so errors, hints and log events are searched for known key formats. Results that contain user
data are not redacted.
"""

from __future__ import annotations

import binascii
import os
import re
from typing import TypeVar, cast

T = TypeVar("T")

REDACTED = "(private key, redacted)"
PATH_EXPECTED_HINT = (
    "An option, variable or setting for a key takes the path of a file, not the key itself. Save the key in a file and "
    "specify its path. If the key was recorded in a shell history or a log, replace the key."
)

_AGE_IDENTITY = r"AGE-(?:SECRET-KEY-(?:PQ-)?|PLUGIN-[A-Z0-9.+_-]{1,64}?-)1[A-Z0-9]{12,}"
_PEM_LABEL = r"[A-Z0-9 ]{0,40}PRIVATE KEY(?: BLOCK)?-*"
_COMPLETE_PEM_BODY = rf"(?:(?!BEGIN ).)*?-END {_PEM_LABEL}"
_TRUNCATED_PEM_BODY = r"(?:(?:\s|\\+[rn])*[A-Z0-9+/=]{12,})*"
_PEM_KEY = rf"-{{1,5}}BEGIN {_PEM_LABEL}(?:{_COMPLETE_PEM_BODY}|{_TRUNCATED_PEM_BODY})"
_PRIVATE_KEY = re.compile(f"{_AGE_IDENTITY}|{_PEM_KEY}", re.IGNORECASE | re.DOTALL)
_BASE64 = re.compile(r"[A-Za-z0-9+/]{96,}=*")
"""Matches text that is long enough to be an encoded key, as found in a kubeconfig or a Kubernetes Secret."""
_PATH_CHARACTERS = re.compile(r"[\w ./\\~@:+,()$%*-]{0,255}")
_FILE_EXTENSION = re.compile(r"\.[A-Za-z]\w{0,9}$")
_MIN_KEY_LENGTH = 20
_MAX_CAPITALS = 5


def path_or_redacted(value: str) -> str:
    """Return the value of a key option if it looks like a path, and otherwise the name of a file that does not exist."""
    return value if _looks_like_path(value) else REDACTED


def _looks_like_path(text: str) -> bool:
    if os.path.lexists(text):
        return True
    if not text.isprintable() or contains_key(text):
        return False
    # A slash alone proves nothing, because base64 uses it too.
    first_directory = re.match(r"/?[^/]+/", text)
    if first_directory and (text.startswith("~/") or os.path.lexists(first_directory[0])):
        return True
    if not _PATH_CHARACTERS.fullmatch(text):
        return False
    if len(text) < _MIN_KEY_LENGTH or _FILE_EXTENSION.search(text):
        return True
    words = re.split(r"[\W_]", text)
    mixed_case_text = "".join(word for word in words if not word.isupper())
    return max(map(len, words)) < _MIN_KEY_LENGTH and sum(map(str.isupper, mixed_case_text)) <= _MAX_CAPITALS


def redact_keys(value: T) -> T:
    """Replace the age identities and PEM private keys in a string. Any other value is returned unchanged."""
    if not isinstance(value, str):
        return value
    text = _BASE64.sub(_redact_encoded_key, _PRIVATE_KEY.sub(REDACTED, value))
    return value if text == value else cast("T", text)


def _redact_encoded_key(match: re.Match[str]) -> str:
    for offset in range(4):  # The match can start with a directory, which shifts the groups of four characters.
        encoded = match[0].rstrip("=")[offset:]
        if _PRIVATE_KEY.search(binascii.a2b_base64(encoded[: len(encoded) // 4 * 4]).decode("latin-1")):
            return REDACTED
    return match[0]


def contains_key(text: str) -> bool:
    """Return whether the text contains a private key, or contained one before it was redacted."""
    return REDACTED in redact_keys(text)


def is_key_instead_of_path(text: str) -> bool:
    return contains_key(text) and not os.path.lexists(text)
