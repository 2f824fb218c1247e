"""Where snapshots are kept, one module for each kind of store; and which keys all of them accept and list.

The stores know nothing of each other. `wiring.open_store` constructs them.
One rule for keys, so that a copy from one
store to another never fails on a name, and so that a name that comes back from a bucket can be joined to a path or
printed on a terminal without a second thought:

- segments separated by `/`; none is empty (so no leading, trailing or double slash),
- none begins with a dot: `.` and `..` climb, and hidden names belong to the store itself (`.uploads`, probes) and to
  the file system (`.nfs…`, `.snapshot`),
- printable characters only (no control characters, no marks that reorder text),
- at most 200 bytes a segment and 1024 in all, as UTF-8: S3's limit for a key, and room for a suffix within the
  255 bytes of a file name.

What others put into a store under other names is not listed; it is theirs. Where we watch their backups (`has_gaps`),
keys with empty segments are read too: a script that joins `prod/` and `/etcd.db` makes them.
"""

from __future__ import annotations

import re

from etcd_dr.errors import StoreError

MAX_KEY_BYTES = 1024
MAX_SEGMENT_BYTES = 200
_PLAIN_KEY = re.compile(r"\w[\w.-]*(?:/\w[\w.-]*)*", re.ASCII)
"""What etcd-dr calls its objects, of which a listing has tens of thousands."""


def is_segment(text: str) -> bool:
    """Tell whether `text` may stand between two slashes of a key."""
    return (
        text[:1] not in ("", ".") and "/" not in text and text.isprintable() and len(text.encode()) <= MAX_SEGMENT_BYTES
    )


def is_key(text: str, *, has_gaps: bool = False) -> bool:
    """Tell whether `text` is a key by the rule above; `has_gaps`: segments before the last one may be empty."""
    if len(text) <= MAX_SEGMENT_BYTES and _PLAIN_KEY.fullmatch(text):
        return True
    *folders, name = text.split("/")
    segments = [*filter(None, folders), name] if has_gaps else [*folders, name]
    return all(map(is_segment, segments)) and len(text.encode()) <= MAX_KEY_BYTES


def checked_key(key: str, *, store: str, has_gaps: bool = False) -> str:
    """Return `key`. Raises StoreError when it breaks the rule; `store` is the store's URL."""
    if not is_key(key, has_gaps=has_gaps):
        raise _refusal(key, store=store)
    return key


def checked_prefix(prefix: str, *, store: str) -> str:
    """Return `prefix`: empty, or the beginning of a key, which may end with a slash. Raises StoreError."""
    if prefix and not is_key(prefix.removesuffix("/")):
        raise _refusal(prefix, store=store)
    return prefix


def checked_folder(prefix: str, *, store: str) -> str:
    """Return `prefix`: empty, or whole segments with a slash at the end. Raises StoreError."""
    if prefix and not prefix.endswith("/"):
        raise _refusal(prefix, store=store)
    return checked_prefix(prefix, store=store)


def _refusal(key: str, *, store: str) -> StoreError:
    return StoreError(
        f"invalid object key {key[:120]!r}",
        subject=store,
        next_step=(
            "Object keys must contain only printable characters. Path segments must not be empty or start with a "
            "dot. Check the configured prefix."
        ),
    )
