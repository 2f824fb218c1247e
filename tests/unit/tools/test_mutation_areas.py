"""`make mutate` is not part of the merge gate, so the gate checks that its areas still match the source."""

from __future__ import annotations

import tomllib
from pathlib import Path

PROJECT = Path(__file__).parents[3]


def test_every_listed_source_file_exists() -> None:
    sources = [source for area in PROJECT.glob("tests/mutation/*.toml") for source in tomllib.loads(area.read_text())]

    assert sources
    assert [source for source in sources if not (PROJECT / source).is_file()] == []
