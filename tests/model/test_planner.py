"""The planner keeps the safety rules in every state of the model."""

from __future__ import annotations

import ast
import random
from collections.abc import Sequence
from itertools import combinations_with_replacement
from pathlib import Path
from types import ModuleType

import pytest

from model import lifetime, truth
from model.checks import check_world
from model.truth import MEMBER_STATES, STORE_STATES, World

_SEED = 20261229
_FIVE_MEMBER_SAMPLES = 300


def possible_clusters(size: int) -> list[tuple[str, ...]]:
    """Return every combination of member states. Members are interchangeable, so the order is shuffled."""
    shuffle = random.Random(_SEED)
    clusters = (tuple(shuffle.sample(states, size)) for states in combinations_with_replacement(MEMBER_STATES, size))
    return [states for states in clusters if World.of(states, "none").is_possible]


def sampled_worlds(size: int, count: int) -> list[tuple[tuple[str, ...], str]]:
    sample = random.Random(_SEED)
    worlds: list[tuple[tuple[str, ...], str]] = []
    while len(worlds) < count:
        # Faults tend to have a common cause, so each cluster uses only a few of the states.
        states = tuple(sample.choices(sample.sample(list(MEMBER_STATES), 4), k=size))
        if World.of(states, "none").is_possible:
            worlds.append((states, sample.choice(list(STORE_STATES))))
    return worlds


def label(value: Sequence[str] | str) -> str:
    return value if isinstance(value, str) else ", ".join(value)


@pytest.mark.parametrize("store", STORE_STATES)
@pytest.mark.parametrize("members", possible_clusters(1) + possible_clusters(3), ids=label)
def test_one_and_three_members(members: tuple[str, ...], store: str) -> None:
    check_world(World.of(members, store))


@pytest.mark.parametrize(("members", "store"), sampled_worlds(5, _FIVE_MEMBER_SAMPLES), ids=label)
def test_five_members(members: tuple[str, ...], store: str) -> None:
    check_world(World.of(members, store))


@pytest.mark.parametrize("model", [truth, lifetime], ids=lambda module: module.__name__)
def test_the_model_does_not_import_the_product(model: ModuleType) -> None:
    nodes = list(ast.walk(ast.parse(Path(model.__file__).read_text("utf-8"))))
    modules = {node.module for node in nodes if isinstance(node, ast.ImportFrom)}
    modules |= {alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names}

    assert modules <= {"__future__", "collections.abc", "dataclasses", "enum", "itertools", "typing"}
