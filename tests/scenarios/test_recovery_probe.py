"""The repair of a NOSPACE alarm warns if a liveness probe could interrupt its defragmentation."""

import pytest

from builders.planning import PlanningHarness
from etcd_dr.domain.recovery.candidate import RecoveryMethod


@pytest.mark.parametrize(("liveness_seconds", "warning_count"), [(2, 1), (3, 0), (None, 0)])
def test_repair_warns_about_a_short_liveness_probe(liveness_seconds, warning_count):
    """At 25 MiB per second, 51 MiB take 3 seconds."""
    world = PlanningHarness()
    world.member("all", database=bytes(51 << 20))
    world.launch("all", liveness_seconds=liveness_seconds)
    world.alarm("cp2", "NOSPACE")

    [repair] = [method for method in world.propose(world.assess()) if method.way is RecoveryMethod.REPAIR]

    assert repair.is_recommended
    assert len(repair.warnings) == warning_count
