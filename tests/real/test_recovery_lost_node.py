"""A machine dies for good during a rollback of real etcd, and the user follows the printed commands."""

from __future__ import annotations

import shlex
import time
from dataclasses import replace

import pytest

from etcd_dr.adapters.nodes.shell import NodeSession
from etcd_dr.adapters.processes import etcd_data_dir_matcher, find_process
from etcd_dr.domain.recovery.steps import AcceptClusterId, StartEtcd, StopEtcd
from etcd_dr.errors import NodeUnreachable, RecoveryError, RecoveryLocked, UsageError
from etcd_dr.workflows.recovery.steps.handlers import step_handlers
from real.key_holders import HolderSite

pytestmark = pytest.mark.suite("crashes")

LEADER = "/service/orders/leader"


class MortalSite(HolderSite):
    """A cluster with the key `/old` in its snapshot, and the key `/new` after it."""

    def __init__(self, cluster, directory, tools, monkeypatch):
        super().__init__(cluster, directory, tools)
        self._monkeypatch = monkeypatch
        self._dead = set()
        self.document["clusters"][0]["health"] = {}
        self.write()
        start = NodeSession.start

        def connect_unless_dead(shell, **options):
            if shell.node in self._dead:
                raise NodeUnreachable("no route to host", subject=shell.node)
            return start(shell, **options)

        monkeypatch.setattr(NodeSession, "start", connect_unless_dead)
        self.etcdctl("put", "/old", "x")
        self.snapshot = self.save()
        self.etcdctl("put", "/new", "x")

    def switch_off(self, *names):
        for name in names:
            self._dead.add(name)
            while (process := find_process(etcd_data_dir_matcher(self.cluster.member(name).data_dir))) is not None:
                with process:
                    process.terminate(until=time.monotonic() + 20, check=lambda: None)

    def roll_back_until(self, step_type, node, action):
        """Start a rollback, and run `action` before the step on that node. Return the result of the failed command."""
        handlers = step_handlers("local")
        handler = handlers[step_type]

        def execute(step, execution):
            if step.node == node:
                action()
            return handler.execute(step, execution)

        with self._monkeypatch.context() as patch:
            patch.setitem(handlers, step_type, replace(handler, execute=execute))
            result = self.cli("restore", self.snapshot, "--allow-data-loss", "--yes")
        assert result.status != 0
        return result

    def follow(self, result, verb, *flags):
        """Run the first printed `recover VERB` command."""
        line = next(line for line in result.err.splitlines() if line.strip().startswith(f"etcd-dr recover {verb}"))
        followed = self.cli(*shlex.split(line)[1:], "--yes", *flags)
        assert followed.status == 0, followed.err
        return followed


@pytest.fixture
def create_site(fresh_cluster, tmp_path, stock_tools, monkeypatch):
    sites = []

    def create(size):
        sites.append(MortalSite(fresh_cluster(size=size), tmp_path, stock_tools, monkeypatch))
        return sites[-1]

    yield create
    for site in sites:
        site.switch_off(*(member.name for member in site.cluster.members))


def fail():
    raise RecoveryError("the test has interrupted the recovery")


@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("step_type", [StopEtcd, StartEtcd])
def test_printed_resume_finishes_without_the_dead_node(create_site, size, step_type):
    site = create_site(size)
    failed = site.roll_back_until(step_type, "m3", lambda: site.switch_off("m3"))

    report = site.follow(failed, "resume", "-o", "json").document["report"]

    assert (site.has_key("m1", "/old"), site.has_key("m2", "/new")) == (True, False)
    assert report["still_out"] == ["m3"]
    assert (report["verification"]["members"], report["verification"]["voters"]) == (size - 1, size)


@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("step_type", [StopEtcd, StartEtcd])
def test_printed_abort_brings_the_old_cluster_back_without_the_dead_node(create_site, size, step_type):
    site = create_site(size)
    failed = site.roll_back_until(step_type, "m3", lambda: site.switch_off("m3"))

    aborted = site.follow(failed, "abort", "-o", "json").document

    assert (aborted["state"], aborted["now"]["standing"]) == ("aborted", "held")
    assert site.has_key("m1", "/new")


def test_abort_leaves_the_new_cluster_running_if_it_cannot_finish(create_site):
    site = create_site(3)
    site.roll_back_until(AcceptClusterId, "", fail)
    site.switch_off("m3")

    refused = site.cli("recover", "abort", "--yes")
    responding = site.cli("recover", "resume", "--assume-lost", "m2", "--yes")
    unknown = site.cli("recover", "abort", "--assume-lost", "m9", "--yes")
    locked = site.cli("restore", "--assume-lost", "m3", "--yes")

    assert refused.status == NodeUnreachable.exit_status
    assert (responding.status, unknown.status) == (UsageError.exit_status, UsageError.exit_status)
    assert locked.status == RecoveryLocked.exit_status
    resumes = [line for line in locked.err.splitlines() if "etcd-dr recover resume" in line]
    assert ["--assume-lost" in line for line in resumes] == [True, False]  # The machine may only be restarting.
    assert site.has_key("m1", "/old")
    result = " ".join(site.follow(locked, "resume").out.split())
    assert "serving requests on 2 members" in result
    assert "m3 is not recovered yet" in result


def test_resume_in_a_terminal_asks_whether_the_node_is_lost(create_site):
    site = create_site(3)
    site.roll_back_until(StopEtcd, "m3", lambda: site.switch_off("m3"))

    result = site.cli("recover", "resume", stdin="l\nprod\n")

    assert result.status == 0, result.err
    assert not site.has_key("m1", "/new")


def test_restore_completes_an_abort_that_waits_only_for_the_lost_node(create_site):
    site = create_site(3)
    site.roll_back_until(StopEtcd, "m3", lambda: site.switch_off("m3"))
    assert site.cli("recover", "abort", "--yes").status != 0
    assert site.has_key("m1", "/new")

    refused = site.cli("restore", "--assume-lost", "m3", "--yes")
    site.roll_back("--assume-lost", "m3")

    assert "is now complete" in refused.err
    assert "is unfinished" not in refused.err
    assert not site.has_key("m1", "/new")


def test_abort_keeps_the_writes_of_the_new_cluster_if_two_of_three_are_lost(create_site):
    site = create_site(3)
    site.roll_back_until(AcceptClusterId, "", fail)
    site.etcdctl("put", "/after-the-rollback", "x")
    assert site.has_key("m1", "/after-the-rollback")
    site.switch_off("m2", "m3")

    aborted = site.follow(site.cli("recover", "resume", "--assume-lost", "m2,m3", "--yes"), "abort", "-o", "json")

    assert aborted.document["now"]["next_step"].endswith("--assume-lost m2 --assume-lost m3")
    site.recover("--assume-lost", "m2", "--assume-lost", "m3")
    assert site.has_key("m1", "/after-the-rollback")


def test_abort_waits_until_a_lock_of_the_new_cluster_has_expired(create_site, monkeypatch):
    site = create_site(1)
    site.roll_back_until(AcceptClusterId, "", fail)
    site.hold(LEADER, "pg2", site.grant(60))
    waits = []

    def record_pause(pause, seconds):
        is_running = site.cluster.member("m1").is_running
        waits.append((seconds, is_running))
        time.sleep(min(seconds, 0.25))

    monkeypatch.setattr("etcd_dr.adapters.context.CancellablePause.__call__", record_pause)

    result = site.cli("recover", "abort", "--yes")

    assert result.status == 0, result.err
    assert [is_running for seconds, is_running in waits if seconds > 10] == [False]
    assert "has quorum" in result.out


def test_abort_refers_to_resume_if_a_lock_of_the_new_cluster_lasts_long(create_site):
    site = create_site(1)
    site.roll_back_until(AcceptClusterId, "", fail)
    site.hold(LEADER, "pg2", site.grant(600))

    refused = site.cli("recover", "abort", "--yes")

    assert refused.status == RecoveryError.exit_status
    site.follow(refused, "resume")
    assert site.value(LEADER) == "pg2"
