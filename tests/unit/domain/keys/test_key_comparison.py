"""Comparing key ranges, and formatting values and their differences."""

from __future__ import annotations

import pytest

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.keys.comparison import compare_keys
from etcd_dr.domain.keys.value_text import MAX_DIFF_LINES, diff_values, format_value, is_plain_text


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        ({}, {}, []),
        ({b"a": b""}, {}, [(b"a", "deleted")]),
        ({}, {b"a": b"", b"b": b""}, [(b"a", "created"), (b"b", "created")]),
        ({b"a": b"1"}, {b"a": b""}, [(b"a", "changed")]),
        (
            {b"b": b"1", b"c": b"1"},
            {b"a": b"1", b"c": b"1", b"d": b"1"},
            [(b"a", "created"), (b"b", "deleted"), (b"c", "unchanged"), (b"d", "created")],
        ),
    ],
)
def test_keys_are_compared_by_value_in_key_order(before, after, expected):
    comparisons = compare_keys(
        (KeyVersion(key, 2, value) for key, value in before.items()),
        (KeyVersion(key, 9, value) for key, value in after.items()),
    )

    assert [(comparison.key, comparison.state) for comparison in comparisons] == expected


@pytest.mark.parametrize("value", [b"\x1b[2J", b"a\rb", b"\x07", b"\xff", b"\xc2\x9b", "\u202e".encode()])
def test_control_characters_are_not_plain_text_and_are_escaped(value):
    assert not is_plain_text(value)
    assert all(line.isascii() and line.isprintable() for line in format_value(value))


@pytest.mark.parametrize("value", [b"", b"a\tb\r\nc\n", "größe".encode()])
def test_text_with_tabs_and_line_breaks_is_plain_text(value):
    assert is_plain_text(value)


def test_single_line_json_is_compared_element_by_element():
    lines = diff_values(b'{"uri":"/a,{b}","ports":[80],"tags":[]}', b'{"uri":"/a,{b}","ports":[81],"tags":[]}')

    assert lines[1:] == [
        " {",
        '   "uri": "/a,{b}",',
        '   "ports": [',
        "-    80",
        "+    81",
        "   ],",
        '   "tags": []',
        " }",
    ]


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        (b"a", b"a\n", ["+"]),
        (b"a", b"a ", ["-a", r"+a\x20"]),
        (b'{"a":1}', b'{"a": 1}', ['-{"a":1}', '+{"a": 1}']),
        (b"[1.0,2]", b"[1.00,3]", ["-  1.0,", "-  2", "+  1.00,", "+  3"]),
        (b"\0\n", b"\x1b\n", [r"-\x00\x0a", r"+\x1b\x0a"]),
        (None, b"a\nb", ["+a", "+b"]),
        (b"a", None, ["-a"]),
    ],
)
def test_formatting_never_hides_a_difference(before, after, expected):
    assert [line for line in diff_values(before, after) if line[0] in "+-"] == expected


def test_value_with_too_many_lines_is_reported_instead_of_compared():
    [line] = diff_values(b"a\n" * MAX_DIFF_LINES, b"b")

    assert "--print-value-only" in line
