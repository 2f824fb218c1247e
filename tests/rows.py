"""Situations as rows: what is arranged, asked once and compared is one line of a table, under a name that says why.

SITUATIONS = {
    "the others hold the quorum": ("wipe cp2", "held"),
    "silence is no loss": ("take_snapshot hours_ago=2; stop cp1 cp2", "may-return"),
}

@rows("orders, quorum", SITUATIONS)
def test_quorum_is_judged(orders: str, quorum: str) -> None:
    assert bend(PlanningHarness(), orders).assess().assessment.quorum.value == quorum
"""

from __future__ import annotations

import ast
import shlex
from collections.abc import Mapping
from typing import Any, TypeVar

import pytest

T = TypeVar("T")


def rows(columns: str, table: Mapping[str, Any]) -> pytest.MarkDecorator:
    """Run a test for each row of the table; `pytest -k` finds a row by the words of its name."""
    return pytest.mark.parametrize(columns, list(table.values()), ids=list(table))


def bend(world: T, orders: str) -> T:
    """Carry out orders that `; ` separates, and return the world.

    An order calls a method (`stop cp1 cp2`, `cluster.m2.diverge`, `take_snapshot hours_ago=2`) or sets a field that is
    there (`cluster.m2.hangs=True`). Words are split as in a shell; one that is no literal of Python is text.
    """
    for order in filter(None, orders.split("; ")):
        verb, *words = shlex.split(order)
        path, sets, value = verb.partition("=")
        *steps, last = path.split(".")
        owner: Any = world
        for step in steps:
            owner = getattr(owner, step) if hasattr(owner, step) else owner[step]
        found = getattr(owner, last)
        if sets:
            setattr(owner, last, _value(value))
        else:
            named = dict(word.split("=", 1) for word in words if _is_named(word))
            plain = [_value(word) for word in words if not _is_named(word)]
            found(*plain, **{name: _value(word) for name, word in named.items()})
    return world


def _is_named(word: str) -> bool:
    name, sets, _ = word.partition("=")
    return bool(sets) and name.isidentifier()


def _value(word: str) -> Any:
    try:
        return ast.literal_eval(word)
    except (ValueError, SyntaxError):
        return word
