"""A YAML reader that catches common mistakes in handwritten configuration files.

- Duplicate keys are errors, because silently dropping a setting could disable a backup.
- Numbers such as `010`, which YAML 1.1 reads as octal, are errors. Times and dates are strings, as in YAML 1.2.
- `1_5` and `10.000` remain strings, so that a field can reject them.
- If a value needs quotes (`cron: */30 * * * *`), the error shows the corrected line.
- Non-breaking spaces and trailing whitespace are tolerated. Typographic quotes and misplaced tabs are reported with
  their line number.

`domain/yaml_loader.py` limits nesting and size. Patterns that scan the whole text must take linear time.
"""

from __future__ import annotations

import re
from collections.abc import Hashable, Sequence
from typing import Any, Self

import yaml

from etcd_dr.domain.numbers import has_stray_underscore, may_mean_thousands
from etcd_dr.domain.yaml_loader import LimitedLoader, YamlLimitExceeded, load_documents

_UNQUOTED = re.compile(r"(?P<key>[\w.-]+):\s+(?P<value>[*@%`].*?)\s*(?:,\s*[\w.-]+:.*|\}.*|\s#.*)?$")
_MAX_CORRECTED_LINE_LENGTH = 1000
_INVISIBLE = str.maketrans(
    dict.fromkeys("\u00a0\u2007\u202f", " ") | dict.fromkeys("\u00ad\u200b\u200c\u200d\u2060\ufeff", "")
)
_FENCE = re.compile(r"^```[ \w-]*$", re.MULTILINE)  # A Markdown code fence, copied along with an example.
_TABS = re.compile(r"(?<=:)\t+(?=[^\s])|(?<![ \t])(?P<end>[ \t]+$)", re.MULTILINE)
_TYPOGRAPHIC_QUOTE = re.compile(r"^(?:[^#\n]*?[:\[{,-] *|[\[{]? *)([\u2018-\u201f\u00ab\u00bb])", re.MULTILINE)
_IPV6 = re.compile(
    r"(?<=[\s\[,{])(?:https?://)?\[[0-9A-Fa-f.]*:[0-9A-Fa-f:.]*(?:%\w+)?\](?::\d+)?(?=/?\s*(?:[,\]}#]|$))",
    re.MULTILINE,
)
"""Matches an unquoted IPv6 address, as in `{listen: [::]:9379}`. YAML would parse its brackets as a list."""


class MisleadingYaml(yaml.YAMLError, ValueError):
    """The text is valid YAML, but probably does not mean what its author intended."""


class Key(str):
    """The key of a setting, with the details that an error message needs to refer to it."""

    written: str
    """The name that the user wrote, which can be a former name of the key."""
    line: int
    parents: Sequence[Key]
    """The keys that precede this key in the name of an environment variable."""

    def __new__(cls, name: str, *, written: str = "", line: int = 0, parents: Sequence[Key] = ()) -> Self:
        key = super().__new__(cls, name)
        key.written = written or str(name)
        key.line = line
        key.parents = parents
        return key

    @staticmethod
    def of(name: str) -> Key:
        return name if isinstance(name, Key) else Key(name)

    def renamed_to(self, name: str) -> Key:
        return Key(name, written=self.written, line=self.line, parents=self.parents)


class _StrictLoader(LimitedLoader):
    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> dict[Hashable, Any]:  # noqa: FBT001 - PyYAML's signature
        mapping = super().construct_mapping(node, deep=deep)
        lines = {self.construct_object(key_node): key_node.start_mark.line + 1 for key_node, _ in node.value}
        return {Key(key, line=lines[key]) if isinstance(key, str) else key: value for key, value in mapping.items()}

    def compose_mapping_node(self, anchor: Any) -> yaml.MappingNode:
        # Check the keys as written. Later, merge keys add entries that the mapping is allowed to override.
        node = super().compose_mapping_node(anchor)
        keys = set()
        for key_node, _ in node.value:
            if isinstance(key_node, yaml.ScalarNode) and key_node.tag != "tag:yaml.org,2002:merge":
                if key_node.value in keys:
                    line = key_node.start_mark.line + 1
                    raise MisleadingYaml(f"line {line}: duplicate key {key_node.value[:80]!r}")
                keys.add(key_node.value)
        return node


def _construct_number(loader: _StrictLoader, node: yaml.ScalarNode) -> int | float | str:
    number = loader.construct_number(node)
    if has_stray_underscore(node.value) or may_mean_thousands(node.value):
        return str(node.value)
    if isinstance(number, str):
        return number
    text = node.value.replace("_", "").lstrip("+-")
    line = node.start_mark.line + 1
    if text.isdigit() and int(text) != abs(number):
        decimal = node.value[:40].replace(text, str(int(text)))
        raise MisleadingYaml(
            f"line {line}: YAML reads {node.value[:40]} as an octal number (decimal {number}); use {decimal} or "
            f"{number}"
        )
    return number


for _kind in ("int", "float"):
    _StrictLoader.add_constructor(f"tag:yaml.org,2002:{_kind}", _construct_number)
for _kind in ("timestamp", "value"):
    _StrictLoader.add_constructor(f"tag:yaml.org,2002:{_kind}", _StrictLoader.construct_text)


def _clean_text(text: str) -> str:
    text = _FENCE.sub("", _TABS.sub(lambda match: "" if match["end"] else " ", text.translate(_INVISIBLE)))
    text = text.rstrip("\0\x1a") or text  # A file that has only NUL bytes must not be treated as empty.
    if quote := _TYPOGRAPHIC_QUOTE.search(text):
        line = text.count("\n", 0, quote.start(1)) + 1
        raise MisleadingYaml(f"line {line}: YAML does not treat {quote[1]} as a quotation mark; use \" or ' instead")
    return text


def read_yaml(text: str) -> object:
    """Parse a single YAML document, or raise ValueError with a one-line message. Each string key is a `Key`."""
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
        documents = [document for document in load_documents(text, _StrictLoader) if document is not None]
    except MisleadingYaml:
        raise
    except YamlLimitExceeded as error:
        raise MisleadingYaml(str(error)) from error
    except yaml.YAMLError as error:
        # PyYAML's error quotes the text, which can be part of a private key.
        raise ValueError(_suggest_quotes(error, text) or f"invalid YAML: {_describe_yaml_error(error)}") from None
    if len(documents) > 1:
        raise MisleadingYaml(f"expected one YAML document, but found {len(documents)} separated by ---")
    return documents[0] if documents else None


def _suggest_quotes(error: yaml.YAMLError, text: str) -> str:
    mark = getattr(error, "problem_mark", None)
    if mark is None:
        return ""
    line = "".join(text.splitlines()[mark.line : mark.line + 1])
    if len(line) > _MAX_CORRECTED_LINE_LENGTH or not (unquoted := _UNQUOTED.search(line)):
        return ""
    key = unquoted["key"]
    value = unquoted["value"]
    return f'line {mark.line + 1}: a YAML string that starts with {value[0]} must be quoted; use {key}: "{value}"'


def _describe_yaml_error(error: Exception) -> str:
    if not isinstance(error, yaml.MarkedYAMLError) or error.problem_mark is None:
        return " ".join(str(error).split())[:300]
    line = error.problem_mark.line + 1
    if "'\\t'" in (error.problem or ""):
        return f"line {line}: tabs are not allowed here; use spaces"
    if error.context == "while scanning a simple key" and error.context_mark is not None:
        return f"line {error.context_mark.line + 1}: expected a colon followed by a space, as in key: value"
    return f"line {line}: {error.problem}{f', {error.context}' if error.context else ''}"[:300]
