"""Writes YAML that all common parsers read identically.

PyYAML and go-yaml, which Kubernetes uses, interpret some unquoted scalars differently, such as `n`, `1e3`, `0o17`,
`1_000`, `12:30:00` and `2026-01-01`. Any string key or value that a parser could read as another type is therefore
quoted.

A multiline string is written in block style if that preserves every byte. All other multiline strings are quoted and
escaped. The output has no folded lines and no anchors.
"""

from __future__ import annotations

import re
from typing import Any

import yaml

from etcd_dr.domain.json_text import decode_remaining_bytes

_RESERVED_WORDS = frozenset(("y", "n", "yes", "no", "on", "off", "true", "false", "null", "~", "=", "<<", ""))
_NUMBER = re.compile(
    r"""[-+]?(?:
        (?:\.[0-9]+|[0-9]+(?:\.[0-9]*)?)(?:e[-+]?[0-9]*)?   # 12, 1.5, .5, 1e3, 12345e67
        |0[xob][-+]?[0-9a-f]+                               # also 0b-1
        |[0-9]+(?::[0-9]+)+(?:\.[0-9]*)?                    # base 60
        |\.(?:inf|nan)
        |[0-9]{4}-[0-9]{1,2}-[0-9]{1,2}.*                   # dates and times
    )""",
    re.VERBOSE | re.IGNORECASE | re.DOTALL,
)
_UNPRINTABLE = re.compile("[^\n\t\x20-\x7e\xa0-\u2027\u202a-\ud7ff\ue000-\ufefe\uff00-\ufffd\U00010000-\U0010fffe]")
"""Matches characters that must be escaped: control characters, carriage returns and YAML 1.1's extra line breaks."""


def dump_yaml(document: object, *, ascii_only: bool = False) -> str:
    return str(yaml.dump(document, Dumper=_Dumper, sort_keys=False, allow_unicode=not ascii_only, width=1 << 30))


def _scalar_style(text: str) -> str | None:
    """Return the YAML scalar style for a string, or None to let PyYAML choose."""
    if _UNPRINTABLE.search(text):
        return '"'
    if "\n" in text:
        return "|"
    # go-yaml removes underscores before it parses a number.
    is_ambiguous = text.lower() in _RESERVED_WORDS or _NUMBER.fullmatch(text.replace("_", ""))
    return "'" if is_ambiguous else None


class _Dumper(yaml.SafeDumper):
    def ignore_aliases(self, data: Any) -> bool:
        return True

    def represent_text(self, text: str) -> yaml.ScalarNode:
        text = decode_remaining_bytes(text)
        style = _scalar_style(text) if self.allow_unicode or text.isascii() else '"'  # No other style has escapes.
        return self.represent_scalar("tag:yaml.org,2002:str", text, style=style)

    def analyze_scalar(self, scalar: str) -> Any:
        """Analyze a scalar, and allow block style even if the text contains tabs or trailing spaces.

        By default, PyYAML avoids block style for such text, although parsers read it correctly.
        """
        analysis = super().analyze_scalar(scalar)
        analysis.allow_block = True  # This has an effect only if `_scalar_style` requests a block.
        return analysis

    def determine_block_hints(self, text: str) -> str:
        """Return the block scalar header, with an indentation indicator if the text starts with a tab.

        go-yaml rejects a leading tab without that indicator.
        """
        hints: str = super().determine_block_hints(text)
        return f"{self.best_indent}{hints}" if text.startswith("\t") else hints


_Dumper.add_representer(str, _Dumper.represent_text)
