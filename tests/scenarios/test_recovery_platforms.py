"""A plan runs on the platform that it was created for. A platform that lacks an operation is rejected in advance."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from builders.recovery import RecoveryHarness
from etcd_dr.domain.recovery.execution.journal import RecoveryState
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.errors import UsageError
from etcd_dr.workflows.recovery.execution.run import RecoveryOutcome
from fakes.control_plane import NODE_TYPES


@pytest.mark.parametrize("platform", NODE_TYPES)
@pytest.mark.parametrize("create_plan", [RecoveryHarness.restore_plan, RecoveryHarness.rebuild_plan])
def test_plan_uses_only_the_operations_of_its_platform(
    recovery: RecoveryHarness, platform: str, create_plan: Callable[..., Plan]
) -> None:
    recovery.set_platform(platform)

    recovery.run(create_plan(recovery))

    assert recovery.is_recovered()


@pytest.mark.parametrize(("planned", "configured"), [("static-pod", "local"), ("systemd", "pods")])
def test_run_changes_nothing_if_the_platform_lacks_an_operation(
    recovery: RecoveryHarness, planned: str, configured: str
) -> None:
    recovery.set_platform(planned)
    plan = recovery.restore_plan()
    recovery.set_platform(configured)

    with pytest.raises(UsageError, match="does not support"):
        recovery.run(plan)

    assert recovery.node_calls == set()
    assert not recovery.journal
    assert not recovery.is_locked

    recovery.set_platform(planned)
    recovery.run(plan)
    assert recovery.is_recovered()


@pytest.mark.parametrize(
    ("command", "state"),
    [(RecoveryHarness.resume, RecoveryState.FINISHED), (RecoveryHarness.abort, RecoveryState.ABORTED)],
)
def test_resume_and_abort_change_nothing_if_the_platform_lacks_an_operation(
    recovery: RecoveryHarness, command: Callable[..., RecoveryOutcome], state: RecoveryState
) -> None:
    recovery.run_until_node_fails("place_data")
    journal = recovery.journal
    original_nodes = recovery.control_plane
    recovery.set_platform("pods")

    with pytest.raises(UsageError, match="does not support"):
        command(recovery)

    assert recovery.node_calls == set()
    assert not recovery.control_plane.is_held
    assert recovery.journal == journal

    recovery.control_plane = original_nodes
    assert command(recovery).state is state
