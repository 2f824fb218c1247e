"""Every step type can be stored in a plan and has a handler that declares the protocol that it uses."""

from __future__ import annotations

import inspect
from types import CodeType, FunctionType
from typing import get_args

import pytest

from etcd_dr.domain.platforms import PLATFORMS
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.stored_steps import Step
from etcd_dr.ports.control_plane import FencingNode, KubeletNode
from etcd_dr.ports.kubeadm import KubeadmNode
from etcd_dr.ports.pods import Volumes
from etcd_dr.workflows.platforms import platform_steps
from etcd_dr.workflows.recovery.steps.handlers import step_handlers
from etcd_dr.workflows.recovery.steps.platform import StepHandler


def subclasses_of(base: type[steps.PlanStep]) -> set[type[steps.PlanStep]]:
    return {base}.union(*map(subclasses_of, base.__subclasses__()))


STEP_TYPES = {step_type for step_type in subclasses_of(steps.PlanStep) if "kind" in step_type.model_fields}
HANDLERS = list(dict.fromkeys(handler for platform in PLATFORMS for handler in step_handlers(platform).values()))
PROTOCOLS_BY_ACCESSOR = {
    "fencing_node": FencingNode,
    "kubelet_node": KubeletNode,
    "kubeadm_node": KubeadmNode,
    "_open_volumes": Volumes,
}


def names_in(code: CodeType) -> set[str]:
    nested = [names_in(constant) for constant in code.co_consts if isinstance(constant, CodeType)]
    return set(code.co_names).union(*nested)


def names_used_by(*functions: object) -> set[str]:
    """Return the global and attribute names in the functions, and in the workflow functions that they call."""
    names: set[str] = set()
    visited = set()
    pending = list(functions)
    while pending:
        function = inspect.unwrap(pending.pop())
        if not isinstance(function, FunctionType) or function in visited:
            continue
        visited.add(function)
        if function.__module__.startswith("etcd_dr.workflows"):
            own_names = names_in(function.__code__)
            names |= own_names
            values = [function.__globals__.get(name) for name in own_names]
            pending += values
            pending += [vars(module).get(name) for module in filter(inspect.ismodule, values) for name in own_names]
    return names


def test_every_step_type_can_be_stored_in_a_plan() -> None:
    [union, _] = get_args(Step)

    assert set(get_args(union)) == STEP_TYPES


@pytest.mark.parametrize("platform", PLATFORMS)
def test_every_step_type_has_a_handler(platform: str) -> None:
    assert set(step_handlers(platform)) == STEP_TYPES


@pytest.mark.parametrize(
    "step_type",
    [steps.FenceWriters, steps.LiftFence, steps.StopEtcd, steps.SetDataAside, steps.PlaceData, steps.StartEtcd],
)
@pytest.mark.parametrize("platform", PLATFORMS)
def test_changes_to_a_node_can_be_undone(platform: str, step_type: type[steps.PlanStep]) -> None:
    assert step_handlers(platform)[step_type].undo is not None


@pytest.mark.parametrize("platform", PLATFORMS)
def test_override_requires_the_same_protocol_as_the_usual_handler(platform: str) -> None:
    for override in platform_steps(platform).overrides:
        assert override.requires is step_handlers("")[override.step_type].requires


@pytest.mark.parametrize("handler", HANDLERS, ids=lambda handler: handler.step_type.__name__)
def test_handler_requires_the_protocols_that_it_uses(handler: StepHandler) -> None:
    """Otherwise, a recovery on the wrong platform could fail after it has stopped etcd."""
    names = names_used_by(handler.execute, handler.undo)

    used = {protocol for accessor, protocol in PROTOCOLS_BY_ACCESSOR.items() if accessor in names}

    if handler.requires is None:
        assert not used
    else:
        assert used
        assert used <= set(handler.requires.__mro__)
