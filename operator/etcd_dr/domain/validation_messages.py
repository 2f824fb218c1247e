"""Translates pydantic validation errors into user-facing messages.

Messages never include the invalid value, because it may be a secret.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from pydantic import ValidationError

UNKNOWN_KEY = "is not a known key"
NOT_A_MAPPING = "must be a mapping"
MISSING = "is missing"
_MESSAGES = {
    "extra_forbidden": UNKNOWN_KEY,
    "missing": MISSING,
    "string_pattern_mismatch": "must match the pattern {pattern}",
    "literal_error": "must be {expected}",
    "enum": "must be {expected}",
    "union_tag_invalid": "must be one of {expected_tags}",
    "greater_than": "must be greater than {gt}",
    "greater_than_equal": "must be at least {ge}",
    "less_than": "must be less than {lt}",
    "less_than_equal": "must be at most {le}",
    "finite_number": "must be a finite number",
    "int_from_float": "must be an integer",
    "json_invalid": "is not valid JSON",
    "none_required": "must not be set",
    "timezone_aware": "must include a time zone, such as Z",
    "path_type": "must be a path",
}
_TYPE_DESCRIPTIONS = {
    "string": "text",
    "int": "an integer",
    "float": "a number",
    "bool": "true or false",
    "bytes": "text",
    "date": "a date",
    "datetime": "a timestamp such as 2026-08-20T03:00:00Z",
    "list": "a list",
    "tuple": "a list",
    "set": "a list",
    "dict": "a mapping",
    "model": "a mapping",
    "dataclass": "a mapping",
    "mapping": "a mapping",
}


def describe_validation_errors(error: ValidationError) -> Iterator[tuple[str, str]]:
    """Yield the dotted path and the message of each validation error. The path is empty for the root.

    A "too short" error is omitted for a list that has invalid entries, because those entries are already reported.
    """
    items = error.errors(include_url=False, include_input=False)
    parent_paths = {item["loc"][:-1] for item in items if item["loc"]}
    for item in items:
        if item["type"] == "too_short" and item["loc"] in parent_paths:
            continue
        yield (
            ".".join(str(part) for part in item["loc"]),
            _format_message(item["type"], item["msg"], item.get("ctx") or {}),
        )


def _format_message(error_type: str, message: str, context: Mapping[str, Any]) -> str:
    if error_type in _MESSAGES:
        return _MESSAGES[error_type].format_map(context)
    if error_type in ("too_short", "too_long"):
        return _format_length_error(error_type, context, singular="entry", plural="entries")
    if error_type in ("string_too_short", "string_too_long"):
        return _format_length_error(error_type, context, singular="character", plural="characters")
    if error_type in ("value_error", "assertion_error"):
        return message.removeprefix("Value error, ").removeprefix("Assertion failed, ")
    family, _, suffix = error_type.rpartition("_")
    expected = _TYPE_DESCRIPTIONS.get(family.split("_")[0])
    if expected and suffix in ("type", "parsing", "size", "unicode"):
        return f"must be {expected}"
    return message[:1].lower() + message[1:]  # Fall back to pydantic's message, lowercased to continue a sentence.


def _format_length_error(error_type: str, context: Mapping[str, Any], *, singular: str, plural: str) -> str:
    is_short = error_type.endswith("short")
    number = int(context.get("min_length" if is_short else "max_length", 0))
    return f"must have {'at least' if is_short else 'at most'} {number} {singular if number == 1 else plural}"
