"""The operator drills in time, on what it can open, and its metrics tell what the store remembers.

A row of DRILLS has orders for a DrillingWorld, from what the snapshots were drilled, and what a scrape shows.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from builders.operator import DrillingWorld, scrape
from etcd_dr.config.cluster import ChangesSection
from etcd_dr.domain.snapshots.verification import VerificationOrigin, VerificationResult
from etcd_dr.errors import IdentityMissing, StoreFull, ToolMissing
from etcd_dr.operator.snapshots import SnapshotRunOrigin
from fakes.changes import RecordedLog
from fakes.clock import MORNING
from rows import bend, rows

STORED, SCRATCH = VerificationOrigin.STORED_OBJECT, VerificationOrigin.SCRATCH
DRILLED = "look_at_schedule; controller.drill"
PASSED, SUCCESS_AT = "drill_total result=passed", "drill_last_success_timestamp_seconds"
DRILLS = {
    "never is said as zero": ("look_at_schedule; controller.refresh", [], {SUCCESS_AT: 0}),
    "a second look repeats nothing": (f"{DRILLED}; controller.drill", [STORED], {PASSED: 1}),
    "a restart repeats nothing, and tells what the store remembers": (
        f"{DRILLED}; restart; controller.drill; controller.refresh",
        [STORED],
        {PASSED: 0, SUCCESS_AT: MORNING.timestamp(), "drill_last_result": 1, "drill_rto_objective_seconds": 600}
        | {"drill_rto_seconds": 0, "drill_phase_seconds phase=restoring": 0},
    ),
    "the next slot drills again": (f"{DRILLED}; clock.advance 604800; {DRILLED}", [STORED, STORED], {PASSED: 2}),
    "without an identity nothing stored is drilled": (f"lose_identity; {DRILLED}", [], {PASSED: 0}),
    "but what is saved next": (f"lose_identity; {DRILLED}; clock.advance 3600; look_at_schedule", [SCRATCH], {}),
    "a drill that cannot be made never costs the snapshot": (
        "lose_identity; restorer.versions=[]; controller.drill; look_at_schedule",
        [],
        {f"job_errors_total task=drill code={ToolMissing.code}": 1, "snapshot_total result=success": 1}
        | {"restorable_points": 1},
    ),
    "a proof that is not kept is counted and told": (
        "look_at_schedule; fill_store; controller.drill",
        [],
        {PASSED: 1, f"job_errors_total task=drill code={StoreFull.code}": 1},
    ),
    "a failed drill is told": (
        f"host.hash_flaw=1; {DRILLED}",
        [STORED],
        {"drill_last_result": 0, "drill_total result=failed": 1},
    ),
}


@rows("orders, drilled, shown", DRILLS)
def test_drill_is_made_in_time(
    tmp_path: Path, orders: str, drilled: list[VerificationOrigin], shown: dict[str, float]
) -> None:
    world = bend(DrillingWorld(tmp_path), orders)

    assert (world.drilled, scrape(world.scope, shown)) == (drilled, shown)
    assert (list(world.rooms.iterdir()), world.scratch.left_behind) == ([], []), "no plain copy stays"


def test_moment_between_snapshots_is_drilled_where_changes_are_recorded(tmp_path: Path) -> None:
    """By chance, behind the snapshot before it; the drill counts for that."""
    world = DrillingWorld(tmp_path)
    world.configure(changes=ChangesSection(enabled=True))
    [base] = bend(world, "look_at_schedule then_seconds=10").catalog.snapshots
    log = RecordedLog(world.archive, base, world.database, encoder=world.encoder)
    world.database.put(b"/registry/configmaps/shop/a", b"one")
    log.follow(at=world.clock.now())
    log.store(until=world.clock.now())

    world.controller.drill()

    [(_, proof)] = world.catalog.drills
    assert (proof.passed, proof.drill.moment.result) == (True, VerificationResult.PASSED)


@pytest.mark.parametrize("selector", ["latest-verified", "latest"])
def test_requested_drill_of_an_encrypted_snapshot_gives_advice_that_works(tmp_path: Path, selector: str) -> None:
    world = DrillingWorld(tmp_path)
    world.lose_identity()
    world.look_at_schedule()

    with world.scope.term() as term:
        with pytest.raises(IdentityMissing) as caught:
            world.controller.drill_now(term, SnapshotRunOrigin(), selector=selector)
        outcome = world.controller.drill_now(term, SnapshotRunOrigin(), selector="")

    assert "without spec.snapshot" in caught.value.next_step
    assert "--identity" not in caught.value.next_step
    assert outcome.verification.passed
