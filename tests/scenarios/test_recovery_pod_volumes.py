"""Steps that change a StatefulSet's volumes run only on the pods platform."""

from __future__ import annotations

import pytest

from builders.recovery import RecoveryHarness
from etcd_dr.domain.pods.steps import AbandonVolumes
from etcd_dr.errors import UsageError


def test_run_changes_nothing_if_the_platform_has_no_volumes(recovery: RecoveryHarness) -> None:
    last_step = AbandonVolumes(id="99-give-up-volumes", phase=99, volumes=("pv-1",))
    plan = recovery.plan.model_copy(update={"steps": (*recovery.plan.steps, last_step)})

    with pytest.raises(UsageError, match=last_step.id):
        recovery.run(plan)

    assert recovery.node_calls == {"inspect"}
