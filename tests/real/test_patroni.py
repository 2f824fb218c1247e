"""Restores the etcd of a real Patroni cluster while an application writes, and counts the rows and the primaries."""

from __future__ import annotations

import json
import re
from contextlib import ExitStack

import pytest

from etcd_dr.domain.recovery.planning import workload_plan
from fakes.polling import eventually
from real.key_holders import HolderSite
from real.peers.patroni import PREFIX, OrderWriter, patroni_pair

pytestmark = [pytest.mark.suite("clients"), pytest.mark.timeout(900)]

STRICT = {"synchronous_mode": True, "synchronous_mode_strict": True}
DEFAULT_TIMING = {"ttl": 30, "loop_wait": 1, "retry_timeout": 10}
LEADER = f"{PREFIX}leader"


class Shop(HolderSite):
    """At the snapshot, `pg1` is the primary. The writer runs from the snapshot until `count_lost_rows`."""

    def open(self, stack, **settings):
        self.pg1, self.pg2 = stack.enter_context(patroni_pair(self.directory, self.cluster, **settings))
        self.is_strict = bool(settings.get("synchronous_mode"))
        self.await_standby(self.pg2)
        assert self.pg1.sql("create table orders (id int primary key)") is not None
        self.snapshot = self.save()
        self.writer = stack.enter_context(OrderWriter([self.pg1, self.pg2]))
        self.await_rows()
        return self

    def await_standby(self, node):
        wait(lambda: node.status().get("replication_state") == "streaming")
        if self.is_strict:
            wait(lambda: json.loads(self.value(f"{PREFIX}sync") or "{}").get("sync_standby") == node.name)

    def switch_over(self):
        arguments = ("switchover", "--leader", "pg1", "--candidate", "pg2", "--force")
        wait(lambda: self.pg2.is_leader() or (self.pg1.control(*arguments).returncode == 0 and self.pg2.is_leader()))
        self.await_standby(self.pg1)
        self.await_rows()

    def await_rows(self):
        count = len(self.writer.committed)
        wait(lambda: len(self.writer.committed) >= count + 5)

    def settle(self):
        """Return the primary, after each Patroni has acted on the restored keys several times."""
        for node in (self.pg1, self.pg2):
            node.await_cycles(3)
        primary = wait(lambda: next((n for n in (self.pg1, self.pg2) if n.is_leader() and n.is_writable()), None))
        self.await_rows()
        return primary

    def count_lost_rows(self, primary):
        committed = set(self.writer.committed)
        return len(committed - set(map(int, primary.sql("select id from orders").split())))


def wait(read):
    return eventually(read, interval_seconds=0.3)


@pytest.fixture
def open_shop(fresh_cluster, tmp_path, stock_tools):
    with ExitStack() as stack:
        yield lambda **settings: Shop(fresh_cluster(size=1), tmp_path, stock_tools).open(stack, **settings)


def assert_intact(shop, *, primary=None):
    """After an election, any server that has all rows may be the primary."""
    actual = shop.settle()
    assert (actual.name, shop.count_lost_rows(actual), shop.writer.max_primaries) == (primary or actual.name, 0, 1)
    shop.await_standby(shop.pg1 if actual is shop.pg2 else shop.pg2)


def test_rollback_without_a_switchover_leaves_the_primary_alone(open_shop):
    shop = open_shop()
    timeline = shop.pg1.status()["timeline"]

    report = shop.roll_back()

    assert_intact(shop, primary="pg1")
    assert shop.pg1.status()["timeline"] == timeline
    assert {group["state"] for group in report["clients"]["leased"]} == {"held"}


@pytest.mark.parametrize("settings", [{}, STRICT], ids=["asynchronous", "strict"])
def test_rollback_after_a_switchover_keeps_the_new_primary(open_shop, settings):
    shop = open_shop(**settings)
    shop.switch_over()
    timeline = shop.pg2.status()["timeline"]
    dry_run = " ".join(shop.cli("restore", shop.snapshot, "--dry-run").out.split())

    shop.roll_back()

    assert_intact(shop, primary="pg2")
    assert shop.pg2.status()["timeline"] == timeline
    assert f"Changed hands, and stays with its new holder: {LEADER}" in dry_run
    assert re.search(rf"{PREFIX}: .*will be reverted \(.*{'sync' if settings else 'status'}", dry_run)


def test_exact_rollback_after_a_switchover_promotes_the_former_primary_even_if_patroni_is_paused(open_shop):
    shop = open_shop()
    shop.switch_over()
    assert shop.pg2.control("pause", "--wait").returncode == 0

    report = shop.roll_back("--exact")

    primary = shop.settle()
    assert primary.name == "pg1"
    assert "pause" not in json.loads(shop.value(f"{PREFIX}config"))
    assert LEADER in report["afterwards"][0]


@pytest.mark.parametrize("settings", [{}, STRICT], ids=["asynchronous", "strict"])
@pytest.mark.parametrize("primary", ["pg1", "pg2"], ids=["no switchover", "switchover"])
def test_disk_loss_loses_no_row(open_shop, settings, primary):
    shop = open_shop(**settings, **DEFAULT_TIMING)
    if primary == "pg2":
        shop.switch_over()
    shop.wipe("m1")

    report = shop.roll_back()

    assert_intact(shop)
    assert LEADER in report["afterwards"][0]


@pytest.mark.parametrize("primary", ["pg1", "pg2"], ids=["no switchover", "switchover"])
def test_standby_that_lags_and_reconnects_first_does_not_take_over(open_shop, primary):
    shop = open_shop(**DEFAULT_TIMING)
    if primary == "pg2":
        shop.switch_over()
    leader, standby = (shop.pg2, shop.pg1) if primary == "pg2" else (shop.pg1, shop.pg2)
    standby.stop()
    shop.await_rows()
    shop.wipe("m1")
    leader.stop()

    shop.roll_back()
    standby.start()
    standby.await_cycles(3)
    leader.start()

    assert_intact(shop, primary=primary)


def test_disk_loss_after_a_switchover_loses_no_row_if_a_later_snapshot_shows_the_switchover(open_shop):
    shop = open_shop(**DEFAULT_TIMING)
    shop.switch_over()
    shop.save()
    shop.wipe("m1")

    shop.roll_back()

    assert_intact(shop)


def test_rollback_of_a_large_database_after_a_switchover_loses_no_row(open_shop, monkeypatch):
    shop = open_shop(**DEFAULT_TIMING)
    shop.switch_over()
    monkeypatch.setattr(workload_plan, "_MAX_COMPARED_BYTES", 0)

    shop.roll_back()

    assert_intact(shop)


def test_disk_loss_after_a_switchover_keeps_the_primary_that_has_filled_the_empty_cluster(open_shop):
    shop = open_shop()
    shop.switch_over()
    shop.wipe("m1")
    shop.cluster.start()
    shop.cluster.wait_until_healthy()
    wait(lambda: shop.value(LEADER) == "pg2")

    shop.roll_back()

    assert_intact(shop, primary="pg2")
