"""Kubernetes objects vanish between two snapshots: what the operator knows of it, and what it writes into a pin."""

from __future__ import annotations

from pathlib import Path

import pytest

from builders.operator import OperatorHarness
from etcd_dr.domain.objects.inventory import NamespaceLoss, SnapshotObjects
from etcd_dr.errors import Cancelled
from etcd_dr.operator.object_counts import SnapshotObjectCounter
from etcd_dr.workflows.snapshots.removal import unpin_snapshot
from fakes.etcd_database import EtcdDatabase
from fakes.objects import entry
from rows import bend, rows

SHOP, CART, REST = 900, 600, 100
UNDO_SHOP = "etcd-dr objects restore -n shop --before-deletion --dry-run"


class CountedWorld(OperatorHarness):
    """ConfigMaps in three namespaces; one proven snapshot of them, taken on the hour."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        database = EtcdDatabase()
        for namespace, number in (("shop", SHOP), ("cart", CART), ("rest", REST)):
            for index in range(number):
                database.put(*entry(f"ConfigMap/{index}", namespace=namespace))
        database.compact(database.revision)
        self.share(database)
        self.controller.check_schedule()

    def delete(self, **numbers: int) -> None:
        for namespace, number in numbers.items():
            for index in range(number):
                self.database.delete(f"/registry/configmaps/{namespace}/{index}".encode())
        self.share(self.database)

    def take_next(self) -> SnapshotObjects:
        """Let an hour pass, and the snapshot be taken that is due then."""
        self.clock.advance(3600)
        self.controller.check_schedule()
        return self.board.of("prod").objects

    def look(self) -> list[tuple[str, ...]]:
        """Look at the keys a minute later, make a health round, and return the namespaces of each pin."""
        self.clock.advance(60)
        self.controller.check_key_count()
        self.controller.check_health()
        return [each.pin.fall.namespaces for each in self.catalog.snapshots if each.pin and each.pin.fall]


def test_two_snapshots_tell_what_vanished_between_them_and_the_store_does_not(world: CountedWorld) -> None:
    """Whoever reads the bucket sees no name of a namespace; so a new process has nothing to compare with."""
    first = world.board.of("prod").objects
    world.delete(rest=REST)

    second, third = world.take_next(), world.take_next()
    world.restart()

    assert (first.since, first.vanished) == (None, ())
    assert (second.since, second.vanished) == (
        first.taken_at,
        (NamespaceLoss("rest", (("ConfigMap", REST),), is_gone=True),),
    )
    assert (third.since, third.vanished) == (second.taken_at, ())
    assert b"shop" not in b"".join(world.store.body(key) for key in world.store.keys if key.endswith(".json"))
    assert world.board.of("prod").objects is None


def test_count_that_fails_is_logged_and_the_next_one_begins_anew(world: CountedWorld, tmp_path: Path) -> None:
    """It raises nothing: no snapshot is given up for it."""
    count = SnapshotObjectCounter(world.scope, world.context)

    count.count(tmp_path / "unreadable")
    count.publish(world.catalog.newest, None)
    failed, later = world.board.of("prod").objects, world.take_next()

    assert (failed.counts, len(world.events.of("objects.not_counted"))) == (None, 1)
    assert (later.counts is None, later.since) == (False, None)


def test_etcd_without_kubernetes_has_no_objects_and_a_count_ends_with_the_process(tmp_path: Path) -> None:
    """A large database takes half a minute."""
    world = OperatorHarness(tmp_path)
    world.controller.check_schedule()
    assert not world.board.of("prod").objects.is_kubernetes
    (tmp_path / "plain.db").write_bytes(world.database.to_bytes())
    world.cancellation.cancel("SIGTERM")

    with pytest.raises(Cancelled):
        SnapshotObjectCounter(world.scope, world.context).count(tmp_path / "plain.db")


@rows("orders", {"by the counts": "", "after a start by what the snapshot remembers": "restart; controller.refresh"})
def test_mass_deletion_is_told_with_the_command_that_undoes_it(world: CountedWorld, orders: str) -> None:
    bend(world, orders).look()
    world.delete(shop=SHOP, cart=400, rest=1)

    assert world.look() == [("shop", "cart")]
    [finding] = world.board.of("prod").report.by_code("data.mass_deletion")
    assert UNDO_SHOP in finding.next_step
    assert all(namespace in finding.summary for namespace in ("shop", "cart"))
    assert finding.evidence["namespaces"] == "shop, cart"


def test_pin_that_is_taken_away_while_the_rest_is_saved_stays_away(world: CountedWorld) -> None:
    """Somebody has acknowledged it already."""
    [good], put = world.catalog.snapshots, world.store.put
    world.look()
    world.delete(shop=SHOP)

    def acknowledge(key: str, body: bytes, *, if_absent: bool) -> object:
        stored = put(key, body, if_absent=if_absent)
        if key.endswith("/manifest.json"):
            unpin_snapshot(world.archive, good.id)
        return stored

    world.store.put = acknowledge  # type: ignore[assignment]  # the instant after the commit

    assert (world.look(), len(world.catalog.snapshots)) == ([], 2)
