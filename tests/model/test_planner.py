"""The planner keeps the safety rules in every state of the model.

A state combines the states of the members and of the store. `make test` covers every pair of these, and the
`model` suite checks the rest, including every possible cluster of up to three members.
On Talos, only the pairs are checked, because each assessment reads real database files.
"""

from __future__ import annotations

import ast
import random
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from itertools import combinations, combinations_with_replacement, product
from pathlib import Path
from types import ModuleType

import pytest

from model import lifetime, truth
from model.checks import check_world
from model.truth import MEMBER_STATES, STORE_STATES, World

_SEED = 20261229
_FIVE_MEMBER_SAMPLES = 300
_QUICK_FIVE_MEMBER_SAMPLES = 20

WorldStates = tuple[tuple[str, ...], str]
"""The state of each member, and the state of the store."""


def possible_clusters(size: int) -> list[tuple[str, ...]]:
    """Return every combination of member states. Members are interchangeable, so the order is shuffled."""
    shuffle = random.Random(_SEED)
    clusters = (tuple(shuffle.sample(states, size)) for states in combinations_with_replacement(MEMBER_STATES, size))
    return [states for states in clusters if World.of(states, "none").is_possible]


def sampled_worlds(size: int, count: int) -> list[WorldStates]:
    sample = random.Random(_SEED)
    worlds: list[WorldStates] = []
    while len(worlds) < count:
        # Faults tend to have a common cause, so each cluster uses only a few of the states.
        states = tuple(sample.choices(sample.sample(list(MEMBER_STATES), 4), k=size))
        if World.of(states, "none").is_possible:
            worlds.append((states, sample.choice(list(STORE_STATES))))
    return worlds


def covering_sample(worlds: Sequence[WorldStates]) -> list[WorldStates]:
    """Return a sample with every pair of states, each of a member or of the store."""
    covered: set[tuple[str, ...]] = set()
    sample = []
    shuffled = random.Random(_SEED).sample(worlds, len(worlds))
    for members, store in shuffled:
        groups = set(combinations([*sorted(members), store], 2))
        if len(members) == 1:
            groups.add(members)  # A single member behaves differently from the same member in a cluster.
        if not groups <= covered:
            covered |= groups
            sample.append((members, store))
    return sample


def label(value: Sequence[str] | str) -> str:
    return value if isinstance(value, str) else ", ".join(value)


def run_now(task: Callable[[], object]) -> Future[object]:
    future: Future[object] = Future()
    future.set_result(task())
    return future


@pytest.fixture
def assess_without_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    """Run the queries of an assessment one after another, which is faster. No query of the model can hang."""
    monkeypatch.setattr("etcd_dr.workflows.recovery.inspection.assess.start_task", run_now)
    monkeypatch.setattr("etcd_dr.concurrency.UniqueTasks.start", lambda _tasks, _name, task: run_now(task))


_SMALL_WORLDS = list(product(possible_clusters(1) + possible_clusters(3), STORE_STATES))
_FIVE_MEMBER_WORLDS = sampled_worlds(5, _FIVE_MEMBER_SAMPLES)
_SPECIAL_WORLDS: list[WorldStates] = [
    (("powered off", "damaged database", "powered off"), "none"),  # No source has a member list.
    (("running",), "foreign"),  # A client URL links a store only to a single member.
]
_QUICK_WORLDS = covering_sample(_SMALL_WORLDS) + _FIVE_MEMBER_WORLDS[:_QUICK_FIVE_MEMBER_SAMPLES] + _SPECIAL_WORLDS
_REMAINING_WORLDS = sorted({*_SMALL_WORLDS, *_FIVE_MEMBER_WORLDS} - set(_QUICK_WORLDS))


@pytest.mark.parametrize(("members", "store"), _QUICK_WORLDS, ids=label)
def test_sampled_states(members: tuple[str, ...], store: str) -> None:
    check_world(World.of(members, store))


@pytest.mark.suite("model")
@pytest.mark.usefixtures("assess_without_threads")
@pytest.mark.parametrize(("members", "store"), _REMAINING_WORLDS, ids=label)
def test_remaining_states(members: tuple[str, ...], store: str) -> None:
    check_world(World.of(members, store))


_TALOS_CLUSTERS = [
    ("running", "running", "running"),
    ("wiped", "partitioned", "running"),
    ("recreated",),
    *(("recreated", "recreated", third) for third in ("recreated", "wiped", "stopped")),
]
_TALOS_WORLDS = sorted({*_QUICK_WORLDS, *product(_TALOS_CLUSTERS, STORE_STATES)})


@pytest.mark.suite("model")
@pytest.mark.usefixtures("assess_without_threads", "cached_yaml")
@pytest.mark.parametrize(("members", "store"), _TALOS_WORLDS, ids=label)
def test_sampled_states_on_talos(members: tuple[str, ...], store: str) -> None:
    check_world(World.of(members, store, is_talos=True))


@pytest.mark.usefixtures("cached_yaml")
@pytest.mark.parametrize("third", ["stopped", "wiped", "damaged WAL", "damaged database"])
def test_large_databases_on_talos(third: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The assessment avoids downloading a large database, but must not plan a change without it."""
    monkeypatch.setattr("etcd_dr.domain.readiness.ownership._SMALL_DATABASE_BYTES", 0)
    check_world(World.of([*["bootstrapped again and running"] * 2, third], "older", is_talos=True))


@pytest.mark.parametrize("model", [truth, lifetime], ids=lambda module: module.__name__)
def test_the_model_does_not_import_the_product(model: ModuleType) -> None:
    nodes = list(ast.walk(ast.parse(Path(model.__file__).read_text("utf-8"))))
    modules = {node.module for node in nodes if isinstance(node, ast.ImportFrom)}
    modules |= {alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names}

    assert modules <= {"__future__", "collections.abc", "dataclasses", "enum", "functools", "itertools", "typing"}
