"""The table in the test guide covers every heading of the security model, and names only tests that exist."""

from __future__ import annotations

import re
from pathlib import Path
from typing import NamedTuple

TESTS = Path(__file__).parents[1]
PAGE = TESTS.parent / "docs/concepts/security-model.md"


class Row(NamedTuple):
    heading: str
    """Empty if the row has the same heading as the previous row."""
    statement: str
    tests: list[str]


def read_rows() -> list[Row]:
    guide = (TESTS / "README.md").read_text()
    table = guide.partition("| Heading | Statement | Tests |\n")[2].partition("\n\n")[0]
    rows = []
    for line in table.splitlines()[1:]:
        heading, statement, tests = (cell.strip() for cell in line.split("|")[1:-1])
        rows.append(Row(heading, statement, [test.strip(" `") for test in tests.split(",")]))
    return rows


def is_defined(test: str) -> bool:
    path, _, name = test.partition("::")
    if not name.startswith("test_") or not (TESTS / path).is_file():
        return False
    return bool(re.search(rf"^ *def {re.escape(name)}\(", (TESTS / path).read_text(), re.MULTILINE))


def test_every_heading_has_a_row() -> None:
    text = re.sub(r"```.*?```", "", PAGE.read_text(), flags=re.DOTALL)

    assert [row.heading for row in read_rows() if row.heading] == re.findall(r"^#+ (.+)$", text, re.MULTILINE)


def test_every_row_names_existing_tests() -> None:
    missing = [(row.statement, test) for row in read_rows() for test in row.tests if not is_defined(test)]

    assert missing == []
