"""Formats etcd values, and the differences between them, as lines that are safe to print."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from difflib import unified_diff
from itertools import islice

from etcd_dr.domain.keys.ranges import escape_bytes

MAX_DIFF_LINES = 10_000
"""Longer values are not compared line by line, because difflib can take quadratic time."""
_JSON_TOKEN = re.compile(rb'"(?:[^"\\]|\\.)*+"|\{\}|\[\]|[{}\[\],:]|[^\s"{}\[\],:]+')


def is_plain_text(value: bytes) -> bool:
    """Return whether a value contains only printable UTF-8, tabs and line breaks."""
    return re.sub(r"\r?\n|\t", "", value.decode(errors="surrogateescape")).isprintable()


def format_line(data: bytes) -> str:
    """Escape a key or one line of a value, including a trailing space, which would otherwise be invisible."""
    text = escape_bytes(data)
    return text[:-1] + r"\x20" if text.endswith(" ") else text


def format_value(value: bytes) -> list[str]:
    """Return the escaped lines of a value. Binary data is one line, and a final newline adds an empty line."""
    lines = value.split(b"\n") if is_plain_text(value) else [value]
    return [format_line(line) for line in lines]


def diff_values(before: bytes | None, after: bytes | None) -> list[str]:
    """Return a unified diff without file headers. None means that the key does not exist.

    Applications usually store JSON on one line, so JSON is indented first, unless that would hide the difference.
    """
    old = [] if before is None else format_value(before)
    new = [] if after is None else format_value(after)
    if before is None or after is None:
        return [f"-{line}" for line in old] + [f"+{line}" for line in new]
    if _is_json(before) and _is_json(after):
        old_json = list(islice(_indent_json(before), MAX_DIFF_LINES + 1))
        new_json = list(islice(_indent_json(after), MAX_DIFF_LINES + 1))
        if old_json != new_json:
            old = old_json
            new = new_json
    if max(len(old), len(new)) > MAX_DIFF_LINES:
        return ["(too long for a line diff; save both values with `keys get --print-value-only` to compare them)"]
    return list(unified_diff(old, new, lineterm=""))[2:]


def _is_json(value: bytes) -> bool:
    try:
        json.loads(value.decode())
    except (ValueError, RecursionError):
        return False
    return True


def _indent_json(value: bytes) -> Iterator[str]:
    """Yield one line per JSON element. `json.dumps` is not used because it rounds numbers and drops repeated keys."""
    depth = 0
    line = b""
    for token in _JSON_TOKEN.findall(value):
        if token in (b"}", b"]"):
            if line:
                yield "  " * depth + format_line(line)
            line = b""
            depth -= 1
        line += b": " if token == b":" else token
        if token in (b"{", b"[", b","):
            yield "  " * depth + format_line(line)
            line = b""
        if token in (b"{", b"["):
            depth += 1
    yield format_line(line)
