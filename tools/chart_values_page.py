"""Generate the table of values in charts/etcd-dr/README.md: `python -m tools.chart_values_page`.

The descriptions come from the comments in values.yaml. A test fails if the README is out of date, or if a value has no
comment.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import yaml

CHART = Path(__file__).resolve().parents[1] / "charts" / "etcd-dr"
README = CHART / "README.md"
_START_MARKER = "<!-- values: made from values.yaml by `python -m tools.chart_values_page` -->"
_END_MARKER = "<!-- end of values -->"


@dataclass(frozen=True, slots=True)
class ChartValue:
    path: str
    default: str
    description: str


def render_readme(text: str) -> str:
    before, _, rest = text.partition(_START_MARKER)
    _, _, after = rest.partition(_END_MARKER)
    rows = [f"| `{value.path}` | {value.default} | {value.description} |".replace("\n", " ") for value in values()]
    table = "\n".join(["| Value | Default | Description |", "| --- | --- | --- |", *rows])
    return f"{before}{_START_MARKER}\n\n{table}\n\n{_END_MARKER}{after}"


def values_text() -> str:
    """Return values.yaml, including the defaults that it shows as `#name: value` (see templates/_renamed.tpl)."""
    return re.sub(r"^( *)#(?=\w+:)", r"\1", (CHART / "values.yaml").read_text(encoding="utf-8"), flags=re.MULTILINE)


def values() -> tuple[ChartValue, ...]:
    text = values_text()
    root = yaml.compose(text)
    assert isinstance(root, yaml.MappingNode)
    return tuple(_walk_values(root, lines=text.splitlines(), parent_path="", parent_comment=""))


def _walk_values(
    node: yaml.MappingNode, *, lines: list[str], parent_path: str, parent_comment: str
) -> Iterator[ChartValue]:
    for key, value in node.value:
        path = f"{parent_path}.{key.value}".removeprefix(".")
        comment = _comment(lines, key.start_mark.line)
        # An inline mapping is documented as a single value.
        if isinstance(value, yaml.MappingNode) and value.value and not value.flow_style:
            yield from _walk_values(value, lines=lines, parent_path=path, parent_comment=comment)
        else:
            # A value without a comment inherits the comment of its section.
            description = comment or parent_comment
            yield ChartValue(path, _format_default(value), description.replace("|", "&#124;"))


def _comment(lines: list[str], row: int) -> str:
    comment_lines: list[str] = []
    for line in reversed(lines[:row]):
        match = re.fullmatch(r"\s*# ?(.*)", line)
        if match is None:
            break
        comment_lines.insert(0, match[1])
    return " ".join(comment_lines)


def _format_default(node: yaml.Node) -> str:
    value = yaml.safe_load(yaml.serialize(node))
    if value in ("", None):
        return ""
    text = value if isinstance(value, str) else json.dumps(value)
    return f"`{text}`"


if __name__ == "__main__":
    README.write_text(render_readme(README.read_text(encoding="utf-8")), encoding="utf-8")
