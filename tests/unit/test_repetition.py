"""Tests of the check that screens say each thing once."""

import pytest

from builders.repetition import repeated_statements


@pytest.mark.parametrize(
    ("screen", "expected"),
    [
        ("  etcd-dr doctor\nThen run:\n    etcd-dr doctor", ["etcd-dr doctor"]),
        ("critical: no member has a leader\nwarning: cp1: No member has a leader.", ["no member has a leader"]),
        ("cp1  unreachable\ncp2  unreachable", []),
        ("etcd-dr doctor --node cp1\netcd-dr doctor --node cp2", []),
    ],
)
def test_finds_repeated_commands_and_clauses_but_not_labels(screen, expected):
    assert repeated_statements(screen) == expected
