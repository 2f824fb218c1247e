"""A YAML reader that catches common mistakes in handwritten configuration files.

- Duplicate keys are errors, because silently dropping a setting could disable a backup.
- Numbers such as `010`, which YAML 1.1 reads as octal, are errors. Times and dates are strings, as in YAML 1.2.
- If a value needs quotes (`cron: */30 * * * *`), the error shows the corrected line.
- Non-breaking spaces and trailing whitespace are tolerated. Typographic quotes and misplaced tabs are reported with
  their line number.
"""

from __future__ import annotations

import re
from collections.abc import Hashable
from typing import Any

import yaml

_UNQUOTED = re.compile(r"(?P<key>[\w.-]+):\s+(?P<value>[*@%`].*?)\s*(?:,\s*[\w.-]+:.*|\}.*|\s#.*)?$")
_INVISIBLE = str.maketrans(
    dict.fromkeys("\u00a0\u2007\u202f", " ") | dict.fromkeys("\u00ad\u200b\u200c\u200d\u2060\ufeff", "")
)
_FENCE = re.compile(r"^```[ \w-]*$", re.MULTILINE)  # A Markdown code fence, copied along with an example.
_TABS = re.compile(r"(?<=:)\t+(?=[^\s])|(?P<end>[ \t]+$)", re.MULTILINE)
_TYPOGRAPHIC_QUOTE = re.compile(r"^(?:[^#\n]*?[:\[{,-] *|[\[{]? *)([\u2018-\u201f\u00ab\u00bb])", re.MULTILINE)
_IPV6 = re.compile(
    r"(?<=[\s\[,{])(?:https?://)?\[[0-9A-Fa-f:.]*:[0-9A-Fa-f:.]*(?:%\w+)?\](?::\d+)?(?=/?\s*(?:[,\]}#]|$))",
    re.MULTILINE,
)
"""Matches an unquoted IPv6 address, as in `{listen: [::]:9379}`. YAML would parse its brackets as a list."""


class _StrictLoader(yaml.SafeLoader):
    def construct_mapping(
        self,
        node: yaml.MappingNode,
        deep: bool = False,  # noqa: FBT001 - PyYAML defines this signature.
    ) -> dict[Hashable, Any]:
        keys = set()
        for key_node, _ in node.value:
            if isinstance(key_node, yaml.ScalarNode) and key_node.tag != "tag:yaml.org,2002:merge":
                if key_node.value in keys:
                    line = key_node.start_mark.line + 1
                    raise ValueError(f"line {line}: duplicate key {key_node.value[:80]!r}")
                keys.add(key_node.value)
        return super().construct_mapping(node, deep=deep)


class MisleadingYaml(ValueError):
    """The text is valid YAML, but probably does not mean what its author intended."""


def _construct_int(loader: _StrictLoader, node: yaml.ScalarNode) -> int | str:
    if ":" in node.value:
        return str(node.value)
    number = loader.construct_yaml_int(node)
    text = node.value.replace("_", "").lstrip("+-")
    line = node.start_mark.line + 1
    if text.isdigit() and int(text) != abs(number):
        decimal = node.value[:40].replace(text, str(int(text)))
        raise MisleadingYaml(
            f"line {line}: YAML reads {node.value[:40]} as an octal number (decimal {number}); use {decimal} or "
            f"{number}"
        )
    return number


_StrictLoader.add_constructor("tag:yaml.org,2002:int", _construct_int)
for _kind in ("timestamp", "value"):
    _StrictLoader.add_constructor(f"tag:yaml.org,2002:{_kind}", lambda _loader, node: str(node.value))


def _clean_text(text: str) -> str:
    text = _FENCE.sub("", _TABS.sub(lambda match: "" if match["end"] else " ", text.translate(_INVISIBLE)))
    text = text.rstrip("\0\x1a") or text  # A file that has only NUL bytes must not be treated as empty.
    if quote := _TYPOGRAPHIC_QUOTE.search(text):
        line = text.count("\n", 0, quote.start(1)) + 1
        raise MisleadingYaml(f"line {line}: YAML does not treat {quote[1]} as a quotation mark; use \" or ' instead")
    return text


def read_yaml(text: str) -> object:
    """Parse a single YAML document, or raise ValueError with a one-line message."""
    text = _clean_text(text)
    try:
        return _read_document(text)
    except ValueError:
        quoted = _IPV6.sub(lambda address: f'"{address[0]}"', f"\n{text}")[1:]
        if quoted == text:
            raise
        return _read_document(quoted)


def _read_document(text: str) -> object:
    try:
        documents = [document for document in yaml.load_all(text, Loader=_StrictLoader) if document is not None]
        if len(documents) > 1:
            raise MisleadingYaml(f"expected one YAML document, but found {len(documents)} separated by ---")
        return documents[0] if documents else None
    except (yaml.YAMLError, RecursionError) as error:
        mark = getattr(error, "problem_mark", None)
        line = "".join(text.splitlines()[mark.line : mark.line + 1]) if mark is not None else ""
        if mark is not None and (unquoted := _UNQUOTED.search(line)):
            key = unquoted["key"]
            value = unquoted["value"]
            raise ValueError(
                f'line {mark.line + 1}: a YAML string that starts with {value[0]} must be quoted; use {key}: "{value}"'
            ) from error
        raise ValueError(f"invalid YAML: {_describe_yaml_error(error)}") from error


def _describe_yaml_error(error: Exception) -> str:
    if not isinstance(error, yaml.MarkedYAMLError) or error.problem_mark is None:
        return " ".join(str(error).split())[:300]
    line = error.problem_mark.line + 1
    if "'\\t'" in (error.problem or ""):
        return f"line {line}: tabs are not allowed here; use spaces"
    if error.context == "while scanning a simple key" and error.context_mark is not None:
        return f"line {error.context_mark.line + 1}: expected a colon followed by a space, as in key: value"
    return f"line {line}: {error.problem}{f', {error.context}' if error.context else ''}"[:300]
