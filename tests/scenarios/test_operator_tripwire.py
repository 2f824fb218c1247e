"""Keys vanish: the last good snapshot is pinned, another one is taken, and everybody is told until it is acknowledged.

A row of FALLS has orders for a TrippingWorld, the keys of each snapshot that is pinned then, and the findings.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from builders.operator import OperatorHarness
from etcd_dr.config.cluster import TripwireSection
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.snapshots.mass_deletion import PINNED_BY
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import AccessDenied, StoreUnreachable
from etcd_dr.ports.object_store import StoreEntry
from etcd_dr.workflows.snapshots.removal import pin_snapshot, unpin_snapshot
from fakes.leadership import FakeLeadership
from rows import bend, rows


class TrippingWorld(OperatorHarness):
    """200 keys, which a test deletes; `good` is a proven snapshot of them, taken on the hour. Retention keeps one."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, keys=200, keep_last=1)
        self.deleted = 0
        self.need_fall_of(50)
        [self.good] = bend(self, "look_at_schedule; look").catalog.snapshots

    def need_fall_of(self, keys: int) -> None:
        self.configure(tripwire=TripwireSection(min_keys=keys))

    def look(self, minutes: float = 1) -> None:
        """Let time pass, then look at the keys and make a health round."""
        bend(self, f"clock.advance {60 * minutes}; controller.check_key_count; controller.check_health")

    def next_slot(self) -> None:
        bend(self, "clock.advance 3600; look_at_schedule")

    def delete(self, count: int) -> None:
        """Delete keys, in the cluster and in what a snapshot of it would hold."""
        for number in range(self.deleted, self.deleted + count):
            self.database.delete(b"/registry/pods/default/pod-%06d" % number)
        self.deleted += count
        self.share(self.database)

    def count(self, prefix: str, keys: int) -> None:
        """Let the members count so many keys below a prefix."""
        self.cluster.live_keys[f"{prefix}/".encode()] = keys

    def bump_revision(self) -> None:
        for member in self.cluster.members:
            member.revision += 1_000_000

    @property
    def pinned(self) -> list[Snapshot]:
        return [s for s in self.catalog.snapshots if s.pin is not None]

    @property
    def found(self) -> list[str]:
        return [f.code for f in self.scope.state.report.findings if f.code.startswith("data.")]

    @property
    def counters(self) -> set[str]:
        """The members that were asked for their keys."""
        return {self.cluster.at(endpoint).name for endpoint, call in self.cluster.calls if call == "count_keys"}


TOLD, TRIPPED, RESTARTED = ["data.mass_deletion"], "delete 150; look", "restart; controller.refresh"
FALLS = {
    "a process that was not there tells it too": (f"{TRIPPED}; {RESTARTED}; look 30", [200], TOLD),
    "after a week it is told no more, and the pin stays": (f"{TRIPPED}; look {60 * 24 * 7 + 1}", [200], []),
    "a second one keeps what the first one left": ("delete 70; look; look 20; delete 60; look", [200, 130], TOLD),
    "what dwindles slowly is none": ("delete 20; look 61; " * 8, [], []),
    "one while the operator was down is seen at its start": (f"{RESTARTED}; delete 150; look", [200], TOLD),
    "one below the least number is none": (f"need_fall_of 160; controller.refresh; {TRIPPED}", [], []),
    "a restore that bumps the revision is none": ("count /registry/pods 10; bump_revision; look", [], []),
    "a restore under another id is none": (
        "count /registry/pods 10; cluster.cluster_id=1; look",
        [],
        ["data.older_than_snapshot"],
    ),
}


@rows("orders, pinned, found", FALLS)
def test_mass_deletion(world: TrippingWorld, orders: str, pinned: list[int], found: list[str]) -> None:
    bend(world, orders)

    assert ([each.manifest.database.live_keys for each in world.pinned], world.found) == (pinned, found)


def test_last_good_snapshot_is_pinned_and_another_one_is_taken(world: TrippingWorld) -> None:
    """The pin says why, the new snapshot why it was taken, the report what happened, the metric for an alert."""
    [pinned, after] = bend(world, TRIPPED).catalog.snapshots

    assert (pinned.id, pinned.pin.by) == (world.good.id, PINNED_BY)
    assert (pinned.pin.fall.keys_before, pinned.pin.fall.keys_after, after.manifest.database.live_keys) == (200, 50, 50)
    assert after.manifest.reason == after.manifest.labels["tripwire"] == "mass-deletion"
    [finding] = world.scope.state.report.by_code("data.mass_deletion")
    assert finding.severity is Severity.CRITICAL
    assert (finding.evidence["pinned_id"], finding.evidence["next_id"]) == (str(pinned.id), str(after.id))
    assert (world.metric("mass_deletion"), world.metric("mass_deletion_keys_before")) == (1, 200)


def test_retention_keeps_what_the_tripwire_pinned(world: TrippingWorld) -> None:
    [kept, history, _] = bend(world, f"{TRIPPED}; next_slot; next_slot; next_slot").catalog.snapshots

    assert kept.id == world.good.id
    assert history.manifest.reason == "mass-deletion"


def test_snapshot_on_schedule_does_not_cost_the_last_good_one(world: TrippingWorld) -> None:
    """Deleted after the last look: the next thing that comes is the hourly snapshot, and retention after it."""
    assert [s.id for s in bend(world, "delete 150; next_slot").pinned] == [world.good.id]
    assert bend(world, "look").found == TOLD


def test_last_good_one_stays_while_a_full_store_has_no_room_for_its_pin(world: TrippingWorld) -> None:
    """Retention makes room then, and must not find it there. The pin is written as soon as it fits."""
    bend(world, "delete 150; fill_store pin.json; next_slot; look")

    assert [s.id for s in world.pinned] == [world.good.id]
    assert len(world.events.of("tripwire.tripped")) == 1


def test_deletion_between_a_snapshot_and_its_retention_is_told_once(world: TrippingWorld) -> None:
    """The run that has just committed is still under way: what is left is saved at the next look, in one trip."""
    put = world.store.put

    def put_and_lose_keys(key: str, body: bytes, *, if_absent: bool) -> StoreEntry:
        stored = put(key, body, if_absent=if_absent)
        if key.endswith("/manifest.json") and not world.deleted:
            world.delete(150)
        return stored

    world.store.put = put_and_lose_keys
    good = bend(world, "next_slot").catalog.snapshots[-1]

    bend(world, "look; look")

    [tripped] = world.events.of("tripwire.tripped")
    [after] = [s for s in world.catalog.snapshots if s.manifest.reason == "mass-deletion"]
    assert (tripped.fields["pinned"], after.manifest.database.live_keys) == (str(good.id), 50)
    assert ([s.id for s in world.pinned], world.found) == ([good.id], TOLD)


def test_trip_ends_when_the_pin_is_taken_away_and_nothing_trips_anew(world: TrippingWorld) -> None:
    unpin_snapshot(bend(world, f"{TRIPPED}; {RESTARTED}; look 30").archive, world.good.id)

    bend(world, "controller.refresh; look 30; look 90")

    assert (world.found, world.pinned, world.metric("mass_deletion")) == ([], [], 0)


def test_deletion_that_goes_on_is_one_trip(world: TrippingWorld) -> None:
    bend(world, "delete 15; look; " * 10)

    assert len(world.pinned) == 1
    assert [s.manifest.reason for s in world.catalog.snapshots] == ["scheduled", "mass-deletion"]


@pytest.mark.parametrize("prefix", ["/registry", "/kubernetes.io", "/tenants/blue"])
def test_events_come_and_go(world: TrippingWorld, prefix: str) -> None:
    """Kubernetes keeps them for an hour, by thousands; below any prefix, also that of a cluster that came since."""
    bend(world, f"count {prefix}/configmaps 10; count {prefix}/events 500; look; count {prefix}/events 0; look")

    assert world.pinned == []
    assert len(bend(world, TRIPPED).pinned) == 1


def test_events_that_ran_out_while_the_operator_was_down_are_no_deletion(world: TrippingWorld) -> None:
    for number in range(300):
        world.database.put(b"/registry/events/shop/web.%04x" % number, b"x")
    world.share(world.database)
    newest = bend(world, "next_slot").catalog.newest

    bend(world, "count /registry/pods 200; restart; look")

    assert (newest.manifest.database.live_keys, newest.non_event_keys, world.pinned) == (500, 200, [])


def test_store_that_is_gone_puts_the_trip_off_and_does_not_lose_it(world: TrippingWorld) -> None:
    bend(world, f"store.faults.is_gone=True; {TRIPPED}; store.faults.is_gone=False; look")

    assert (len(world.pinned), world.metric(f"job_errors_total task=tripwire code={StoreUnreachable.code}")) == (1, 1)


def test_persons_pin_keeps_its_reason(world: TrippingWorld) -> None:
    pin_snapshot(world.archive, world.good.id, Pin(at=world.clock.now(), by="ops", reason="before the upgrade"))

    assert "ops: before the upgrade" in bend(world, TRIPPED).pinned[0].pin.reason


def test_role_that_may_not_count_is_said_once_and_snapshots_are_compared(world: TrippingWorld) -> None:
    """No error each minute; the fall is seen with the next snapshot, and the one before it is pinned."""
    for member in world.cluster.members:
        member.errors["count_keys"] = AccessDenied("etcdserver: permission denied", subject=member.endpoint)

    assert bend(world, "look").found == ["data.keys_uncounted"]
    assert [s.id for s in bend(world, "delete 150; next_slot; look; look").pinned] == [world.good.id]
    assert world.metric("tripwire_watching") == 0
    assert world.metric(f"job_errors_total task=tripwire code={AccessDenied.code}") is None


def test_followers_count_and_a_dead_one_is_passed_over(world: TrippingWorld) -> None:
    """The leader has the writes of the cluster to do."""
    assert bend(world, "cluster.calls.clear; look").counters == {"m2"}
    assert bend(world, "cluster.m2.stop; look").scope.state.keys.endpoint == world.cluster["m3"].endpoint


def test_replica_that_does_not_lead_leaves_the_keys_alone_and_sees_the_fall_when_it_does(world: TrippingWorld) -> None:
    leading, world.leadership = world.leadership, FakeLeadership()
    assert bend(world, f"{RESTARTED}; cluster.calls.clear; {TRIPPED}").counters == set()

    world.leadership = leading

    assert len(bend(world, f"{RESTARTED}; look").pinned) == 1


def test_cluster_that_is_silent_is_not_asked_for_its_keys(world: TrippingWorld) -> None:
    """Health has asked already, and waited."""
    bend(world, "stop_etcd; look; cluster.calls.clear; controller.check_key_count")

    assert (world.cluster.calls, world.metric("job_failing task=tripwire")) == ([], 0)
