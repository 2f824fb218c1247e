"""Validates object keys for all stores.

All stores accept the same keys, so any object can be copied between stores. A valid key is also safe to use in a file
path and to print on a terminal:

- A key consists of non-empty segments separated by `/`.
- No segment starts with a dot. This prevents path traversal, and reserves hidden names for the store (`.uploads`, probe
  objects) and the file system (`.nfs*`, `.snapshot`).
- All characters are printable, which excludes control characters and bidirectional text marks.
- In UTF-8, a key has at most 1024 bytes, which is the S3 limit. A segment has at most 200 bytes, which leaves space for
  a suffix in a 255-byte file name.

Listings omit objects with invalid keys. Keys of external backups may have empty segments, because backup scripts often
join strings such as `prod/` and `/etcd.db`.
"""

from __future__ import annotations

import re

from etcd_dr.errors import StoreError

MAX_KEY_BYTES = 1024
MAX_SEGMENT_BYTES = 200
_PLAIN_KEY = re.compile(r"\w[\w.-]*(?:/\w[\w.-]*)*", re.ASCII)
"""Matches the simple object keys that etcd-dr generates, so that they can be validated quickly.

Speed matters because a listing can contain tens of thousands of keys.
"""


def is_valid_segment(text: str) -> bool:
    return (
        text[:1] not in ("", ".") and "/" not in text and text.isprintable() and len(text.encode()) <= MAX_SEGMENT_BYTES
    )


def is_valid_key(text: str, *, allow_empty_segments: bool = False) -> bool:
    if len(text) <= MAX_SEGMENT_BYTES and _PLAIN_KEY.fullmatch(text):
        return True
    *folders, name = text.split("/")
    segments = [*filter(None, folders), name] if allow_empty_segments else [*folders, name]
    return all(map(is_valid_segment, segments)) and len(text.encode()) <= MAX_KEY_BYTES


def validate_key(key: str, *, store: str, allow_empty_segments: bool = False) -> str:
    if not is_valid_key(key, allow_empty_segments=allow_empty_segments):
        raise _invalid_key_error(key, store=store)
    return key


def validate_prefix(prefix: str, *, store: str) -> str:
    if prefix and not is_valid_key(prefix.removesuffix("/")):
        raise _invalid_key_error(prefix, store=store)
    return prefix


def validate_folder(prefix: str, *, store: str) -> str:
    if prefix and not prefix.endswith("/"):
        raise _invalid_key_error(prefix, store=store)
    return validate_prefix(prefix, store=store)


def _invalid_key_error(key: str, *, store: str) -> StoreError:
    return StoreError(
        f"invalid object key {key[:120]!r}",
        subject=store,
        next_step=(
            "Object keys must contain only printable characters. Path segments must not be empty or start with a "
            "dot. Check the configured prefix."
        ),
    )
