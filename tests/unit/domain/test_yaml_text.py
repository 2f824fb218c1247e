"""YAML output must mean the same to every parser. These tests use PyYAML, and tests/real uses kubectl."""

from __future__ import annotations

import random
from collections.abc import Iterator

import pytest
import yaml

from etcd_dr.domain.yaml_text import dump_yaml

AMBIGUOUS_SCALARS = (
    *("y", "n", "Y", "No", "on", "OFF", "true", "Null", "~", "", "=", "<<", "0", "017", "0o17", "0x1F", "0b11", "0b-1", "1_000"),
    *("1e3", "1E+3", "12345e67", "5.", "-.5", "+.inf", ".NaN", "1_e_3", "1:30:00", "190:20:30.15", "2020-01-01", "2020-1-1T0:0:0Z"),
)  # fmt: skip
"""Scalars that go-yaml or PyYAML does not parse as strings unless they are quoted."""
PIECES = (
    *(" ", "  ", "\t", "\n", "\n\n", "\r", "\r\n", "\x00", "\x1b", "\x7f", "\x85", "\xa0", "\u2028", "\u2029", "\ufeff"),
    *("☕", "😀", "ä", "\U0010ffff", "a", "b: c", " # d", "- ", "---", "'", '"', "\\", "%", "&", "!", "|", ">", "{", "x" * 130),
    *AMBIGUOUS_SCALARS,
)  # fmt: skip


def difficult_strings() -> Iterator[str]:
    rng = random.Random(7)
    yield from PIECES
    for _ in range(1500):
        yield "".join(rng.choices(PIECES, k=rng.randint(2, 6)))


def test_strings_round_trip_as_keys_and_values() -> None:
    texts = list(difficult_strings())
    document = {"values": texts, "keys": {text: {"in": [[text]]} for text in texts}}

    assert yaml.safe_load(dump_yaml(document)) == document


@pytest.mark.parametrize("word", AMBIGUOUS_SCALARS)
def test_quotes_ambiguous_keys_and_values(word: str) -> None:
    assert dump_yaml({"a": word}) == f"a: '{word}'\n"
    assert f"'{word}'" in dump_yaml({word: 1})


def test_uses_block_scalars_and_avoids_unnecessary_quotes() -> None:
    """Tabs, trailing spaces and a missing final newline do not prevent the block style."""
    assert dump_yaml({"a": "x\n\ty \n", "b": " x\ny", "c": "10.0.0.1", "d": "1.2.3-rc1"}) == (
        "a: |\n  x\n  \ty \nb: |2-\n   x\n  y\nc: 10.0.0.1\nd: 1.2.3-rc1\n"
    )


def test_does_not_fold_long_lines_or_use_anchors() -> None:
    shared = {"text": "word " * 500 + "end"}

    assert dump_yaml({"a": shared, "b": shared}).count("\n") == 4
