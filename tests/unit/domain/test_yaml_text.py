"""YAML that every reader takes for the same: here PyYAML, in real/test_objects_old_states.py kubectl."""

from __future__ import annotations

import random
from collections.abc import Iterator

import pytest
import yaml

from etcd_dr.domain.yaml_text import dump_yaml

WORDS = (
    *("y", "n", "Y", "No", "on", "OFF", "true", "Null", "~", "", "=", "<<", "0", "017", "0o17", "0x1F", "0b11", "0b-1", "1_000"),
    *("1e3", "1E+3", "12345e67", "5.", "-.5", "+.inf", ".NaN", "1_e_3", "1:30:00", "190:20:30.15", "2020-01-01", "2020-1-1T0:0:0Z"),
)  # fmt: skip
"""What go-yaml or PyYAML takes for something other than text where it stands bare."""
PIECES = (
    *(" ", "  ", "\t", "\n", "\n\n", "\r", "\r\n", "\x00", "\x1b", "\x7f", "\x85", "\xa0", "\u2028", "\u2029", "\ufeff"),
    *("☕", "😀", "ä", "\U0010ffff", "a", "b: c", " # d", "- ", "---", "'", '"', "\\", "%", "&", "!", "|", ">", "{", "x" * 130),
    *WORDS,
)  # fmt: skip


def nasty_texts() -> Iterator[str]:
    """Yield texts, the same each time."""
    choice = random.Random(7)
    yield from PIECES
    for _ in range(1500):
        yield "".join(choice.choices(PIECES, k=choice.randint(2, 6)))


def test_every_text_comes_back_to_the_byte() -> None:
    """As a value, as a key, and in lists."""
    texts = list(nasty_texts())
    document = {"values": texts, "keys": {text: {"in": [[text]]} for text in texts}}

    assert yaml.safe_load(dump_yaml(document)) == document


@pytest.mark.parametrize("word", WORDS)
def test_word_that_some_reader_takes_for_another_thing_is_quoted(word: str) -> None:
    """Also as a key."""
    assert dump_yaml({"a": word}) == f"a: '{word}'\n"
    assert f"'{word}'" in dump_yaml({word: 1})


def test_text_of_several_lines_stays_readable() -> None:
    """With tabs, spaces at the end of a line, and no last newline; and what is no number needs no quotes."""
    assert dump_yaml({"a": "x\n\ty \n", "b": " x\ny", "c": "10.0.0.1", "d": "1.2.3-rc1"}) == (
        "a: |\n  x\n  \ty \nb: |2-\n   x\n  y\nc: 10.0.0.1\nd: 1.2.3-rc1\n"
    )


def test_long_lines_and_repeated_parts_are_written_out() -> None:
    """Without folds and anchors."""
    shared = {"text": "word " * 500 + "end"}

    assert dump_yaml({"a": shared, "b": shared}).count("\n") == 4
