"""One fact is one fact: whichever command is asked about a cluster, the answer is the same.

A row bends a sound `JudgedWorld` in one way, and names all that is said of it: the codes of `health` and `doctor`, the
reasons of `readiness`, and the check of a kit that does not pass.
"""

from __future__ import annotations

from etcd_dr.config.cluster import HealthSection
from rows import bend, rows
from scenarios.judged_world import ASKS_MEMBERS, LOOKS, JudgedWorld

OF_THE_STORE = {
    "sound": ("", "", "", ""),
    "the newest snapshot is old": ("wait 1.5", "snapshot.stale", "snapshot.stale", "snapshot age"),
    "it is damaged": (
        "take_another; lose data",
        "snapshot.damaged_newest",
        "snapshot.newest_damaged",
        "newest snapshot",
    ),
    "nothing was ever saved": ("lose snapshots", "snapshot.never", "snapshot.none", "store"),
    "no drill": ("lose drills", "drill.stale", "drill.never", "drill"),
    "the drill is overdue": ("lose drills; drill days_ago=8.1", "drill.stale", "drill.stale", "drill"),
    "a drill could not be carried out": ("take_another; drill inconclusive", "", "", ""),
    "the last drill failed": ("wait 0.01; drill failed; take_another", "drill.failed", "drill.failed", "drill"),
    "the store does not answer": ("cut_store_off", "store.unreachable", "store.unreachable", "store"),
    "snapshots are as good without changes": ("close_changes", "changes.behind", "changes.behind", "log of changes"),
    "the key file does not open Secrets": ("close_secrets", "secrets.closed", "secrets.closed", "encrypted Secrets"),
    "keys have vanished": ("lose_keys", "data.mass_deletion", "data.mass_deletion", ""),
    "more would be lost than allowed": ("rpo 1; wait 1.2", "objective.rpo_broken", "objective.rpo", ""),
}
OF_MEMBERS = {
    "a member is lost": ("cluster.m3.stop", "member.unreachable quorum.no_tolerance", ""),
    "quorum is lost": ("cluster.m2.stop; cluster.m3.stop", "member.unreachable quorum.lost leader.none", "quorum.lost"),
}
AT_NODES = {"snapshot.stale": "backup.old", "snapshot.never": "backup.none", "store.unreachable": "backup.store"}
"""What the doctor calls the same where it makes no health round."""


@rows("orders, code, reason, check", OF_THE_STORE)
def test_every_command_says_the_same_of_the_store(
    world: JudgedWorld, orders: str, code: str, reason: str, check: str
) -> None:
    """So do the status page and the metric that an alert goes by, and the doctor however it reaches the nodes."""
    health = bend(world, orders).health()

    assert set(health) == set(code.split())
    assert world.operator() == (health, set(reason.split()))
    assert (world.value("etcd_dr_drill_last_result", cluster="prod", store="main") == 0) is (code == "drill.failed")
    assert world.readiness() == set(reason.split())
    assert world.kit() == {check} - {""}
    at_nodes = {AT_NODES.get(code, code): severity for code, severity in health.items()}
    assert world.doctor() == {name: health if name in ASKS_MEMBERS else at_nodes for name in LOOKS}


@rows("orders, codes, reason", OF_MEMBERS)
def test_whoever_asks_the_members_says_the_same(world: JudgedWorld, orders: str, codes: str, reason: str) -> None:
    """`readiness` asks the store alone, and a kit holds no members. The doctor knows more: what their nodes show."""
    health = bend(world, orders).health()

    assert set(health) == set(codes.split())
    assert world.operator() == (health, set(reason.split()))
    assert world.readiness() == world.kit() == set()
    assert all(told.items() >= health.items() for name, told in world.doctor().items() if name in ASKS_MEMBERS)


def test_limits_of_the_configuration_count_everywhere(world: JudgedWorld) -> None:
    """`health.thresholds` is no matter of `health` alone."""
    world.configure(health=HealthSection(thresholds={"snapshot_stale_warning_intervals": 3}))
    world.wait(2.9)
    young = world.health(), world.doctor()["nodes without endpoints"], world.readiness(), world.kit()
    world.wait(0.1)

    assert young == ({}, {}, set(), set())
    assert set(world.health()) == world.readiness() == {"snapshot.stale"}
    assert set(world.doctor()["nodes without endpoints"]) == {"backup.old"}
    assert world.kit() == {"snapshot age"}


def test_without_a_schedule_an_old_snapshot_is_no_alarm(world: JudgedWorld) -> None:
    """Nothing is late that was never promised; what would be lost grows all the same."""
    world.configure(schedule=None)
    world.wait(24)

    health = world.health()

    assert {code: severity.exit_status for code, severity in health.items()} == {"snapshot.stale": 0}
    assert world.doctor()["plain etcd"] == health
    assert world.readiness() == {"schedule.none"}
    assert world.kit() == {"snapshot age"}
