"""Detects numbers whose punctuation Python, YAML or pydantic would silently drop."""

from __future__ import annotations

import re

_WITH_UNDERSCORES = re.compile(r"[+-]?[\d.]*_[\d._]*", re.ASCII)
_GROUPED_IN_THOUSANDS = re.compile(r"[+-]?\d{1,3}(_\d{3})+(\.\d+)?", re.ASCII)
_POINT_FOR_THOUSANDS = re.compile(r"[+-]?[1-9]\d{0,2}\.000", re.ASCII)


def has_stray_underscore(text: str) -> bool:
    """Return whether a number has an underscore that does not separate thousands, as in `1_5`."""
    return bool(_WITH_UNDERSCORES.fullmatch(text)) and not _GROUPED_IN_THOUSANDS.fullmatch(text)


def may_mean_thousands(text: str) -> bool:
    """Return whether a number such as `10.000` is an integer both with a decimal point and with a thousands separator."""
    return bool(_POINT_FOR_THOUSANDS.fullmatch(text))
