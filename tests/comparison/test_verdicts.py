"""The rules by which the comparison accepts or rejects an outcome."""

from __future__ import annotations

from collections import Counter

import pytest

from comparison.availability import find_misreports, true_states
from comparison.outcome import Outcome, Respect, Wait, find_regressions

OVERLAP = Wait("pod.overlaps", "bank", "ledger-0", node="w2")
RESERVATION = Wait("volume.reused", "", "disk")


def effect(code: str, namespace: str, name: str, detail: str = "", *, is_prevented: bool = True) -> dict:
    affected = {"namespace": namespace, "name": name, "detail": detail}
    return {"code": code, "is_prevented": is_prevented, "objects": [affected]}


@pytest.mark.parametrize(
    ("respect", "planned", "is_excused"),
    [
        (Respect.AVAILABLE, effect("pod.overlaps", "bank", "ledger-0", "waits for Node w2"), True),
        (Respect.AVAILABLE, effect("volume.reused", "", "disk"), True),
        (Respect.AVAILABLE, effect("pod.overlaps", "bank", "ledger-0"), False),
        (Respect.AVAILABLE, effect("pod.overlaps", "bank", "ledger-1", "waits for Node w2"), False),
        (Respect.AVAILABLE, effect("pod.overlaps", "bank", "ledger-0", "w2", is_prevented=False), False),
        (Respect.AVAILABLE, effect("volume.deleted", "", "disk"), False),
        (Respect.ENDPOINTS, effect("pod.overlaps", "bank", "ledger-0", "waits for Node w2"), False),
    ],
)
def test_only_an_announced_wait_excuses_a_worse_outcome(respect: Respect, planned: dict, is_excused: bool) -> None:
    exact = Outcome(Counter({(respect, "bank/ledger"): 1}))
    default = Outcome(Counter(), waits={"bank/ledger": [OVERLAP, RESERVATION]})

    regressions = find_regressions(default, exact, [planned])

    assert len(regressions) == (0 if is_excused else 1)


def test_workload_is_available_if_it_lacks_no_more_pods_than_at_the_restore_point() -> None:
    states = true_states({"same": 1, "worse": 0, "down": 2}, {"same": 1, "worse": 1, "new": 0})

    assert states == {"same": "available", "worse": "unavailable", "down": "unavailable"}


@pytest.mark.parametrize(("state", "count"), [("unavailable", 0), ("available", 1), ("unknown", 1)])
def test_reported_state_must_match_the_truth(state: str, count: int) -> None:
    row = {"resource": "deployments", "namespace": "shop", "name": "web", "state": state}
    status = {"availability": {"expected": 1, "available": 0, "problem": "", "workloads": [row]}}

    assert len(find_misreports(status, {"shop/web (deployments)": "unavailable"})) == count
