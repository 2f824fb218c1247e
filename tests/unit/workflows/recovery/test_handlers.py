"""Every step type can be stored in a plan and has a handler."""

from __future__ import annotations

from typing import get_args

import pytest

from etcd_dr.domain.recovery import steps
from etcd_dr.workflows.recovery.handlers import STEP_HANDLERS

STEP_TYPES = {
    value
    for value in vars(steps).values()
    if isinstance(value, type) and issubclass(value, steps.PlanStep) and "kind" in value.model_fields
}


def test_every_step_type_can_be_stored_in_a_plan() -> None:
    [union, _] = get_args(steps.Step)

    assert set(get_args(union)) == STEP_TYPES


def test_every_step_type_has_a_handler() -> None:
    assert set(STEP_HANDLERS) == STEP_TYPES


@pytest.mark.parametrize(
    "step_type",
    [steps.FenceWriters, steps.LiftFence, steps.StopEtcd, steps.SetDataAside, steps.PlaceData, steps.StartEtcd],
)
def test_changes_to_a_node_can_be_undone(step_type: type[steps.PlanStep]) -> None:
    assert STEP_HANDLERS[step_type].undo is not None
