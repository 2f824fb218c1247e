"""Restores an etcd cluster whose clients hold locks and other keys with a lease."""

from __future__ import annotations

import signal
from contextlib import ExitStack
from dataclasses import replace

import pytest

from builders.workloads import SYSTEM_NAMESPACES, entry
from etcd_dr.cli.recovery import commands
from etcd_dr.domain.operator.recovery_requests import plan_fields
from etcd_dr.domain.recovery.execution.journal import parse_plan_file
from etcd_dr.domain.recovery.planning import workload_plan
from etcd_dr.domain.recovery.steps import FetchSnapshot, PlaceData, StopEtcd, TakeSnapshot
from etcd_dr.errors import NodeError
from etcd_dr.workflows.recovery.steps import newer_states
from etcd_dr.workflows.recovery.steps.handlers import step_handlers
from etcd_dr.workflows.recovery.unattended import plan_unattended
from fakes.polling import eventually
from real.doc_blocks import code_blocks
from real.key_holders import MANUAL, HolderSite
from real.operator_process import OperatorUnderTest
from scenarios.documented_json import differences, examples

pytestmark = pytest.mark.suite("clients")

LEADER = "/service/orders/leader"
LOCK = "/locks/billing"
BLOCKED = "blocked-by-etcd-dr"


class Contender:
    """A running `etcdctl lock`. It prints its key when it has the lock, and unlocks it on SIGINT."""

    def __init__(self, site, name):
        self.output = site.directory / f"{name}.out"
        before = set(site.keys(LOCK))
        self.process = site.start_etcdctl("lock", "--ttl=600", LOCK, output=self.output)
        [self.key] = eventually(lambda: set(site.keys(LOCK)) - before)

    @property
    def has_lock(self):
        return self.key in self.output.read_text()

    def release(self):
        self.process.send_signal(signal.SIGINT)
        self.process.wait(60)

    def kill(self):
        self.process.kill()
        self.process.wait()


@pytest.fixture
def site(fresh_cluster, tmp_path, stock_tools):
    return HolderSite(fresh_cluster(size=1), tmp_path, stock_tools)


@pytest.fixture
def contend(site):
    with ExitStack() as stack:

        def start(name):
            contender = Contender(site, name)
            stack.callback(contender.kill)
            return contender

        yield start


def hand_over(site, holder):
    site.etcdctl("del", LEADER)
    return site.hold(LEADER, holder)


def after_step(monkeypatch, step_type, action):
    """Run `action` after the first step of a type."""
    handlers = step_handlers("local")
    handler = handlers[step_type]
    pending = [action]

    def run(step, execution):
        facts = handler.execute(step, execution)
        while pending:
            pending.pop()()
        return facts

    monkeypatch.setitem(handlers, step_type, replace(handler, execute=run))


def add_kubernetes(site):
    with site.cluster.gateway() as gateway:
        for namespace in SYSTEM_NAMESPACES:
            gateway.put_with_retries(*entry(namespace))


def fail(*_):
    raise NodeError("injected")


def states(report):
    return {
        group["prefix"] + name: (group["state"], group["follows_newer_state"])
        for group in report["clients"]["leased"]
        for name in group["names"]
    }


@pytest.mark.suite("integration")
@pytest.mark.every_etcd
def test_keys_follow_their_holders_and_every_output_says_so(site):
    flags = () if site.cluster.binaries.release >= (3, 5, 10) else ("--no-bump",)
    site.hold(LEADER, "pg1", site.hold("/service/orders/members/pg1", "primary"))
    expired = site.hold("/services/web/old", "192.0.2.1")
    site.etcdctl("put", "/service/orders/sync", "pg2")
    site.snapshot = site.save()
    site.etcdctl("lease", "revoke", expired)
    site.etcdctl("put", "/service/orders/sync", "pg1")
    site.hold("/sessions/new", "secret")
    lease = hand_over(site, "pg2")
    acquired = site.get(LEADER)

    dry_run = site.cli("restore", "--dry-run", *flags)
    impact = site.cli("restore", "--dry-run", "-o", "json", *flags).document["clients"]
    plan_file = site.plan("--snapshot", site.snapshot, "--allow-data-loss", *flags)
    plan = parse_plan_file(plan_file.read_bytes(), subject="plan")
    report = site.roll_back(*flags)

    assert states(report) == {
        LEADER: ("changed_hands", True),
        "/services/web/old": ("ended", True),
        "/sessions/new": ("acquired", True),
        "/service/orders/members/pg1": ("held", False),
    }
    assert report["clients"] == impact == plan.clients.model_dump(mode="json")
    assert list(differences(examples()["restore --dry-run"]["clients"], impact)) == []
    [markdown] = (site.directory / "state").rglob("report.md")
    for text in (dry_run.out, markdown.read_text(), str(plan_fields(plan)["plan"])):
        assert f"stays with its new holder: {LEADER}" in " ".join(text.split())
        assert "/service/orders/: 1 will be reverted (sync)" in " ".join(text.split())
        assert "secret" not in text
    assert site.keys("/") == ["/service/orders/members/pg1", "/service/orders/sync", "/sessions/new", LEADER]
    assert site.get(LEADER) == acquired
    assert LEADER in site.etcdctl("lease", "timetolive", "--keys", lease)
    site.etcdctl("lease", "revoke", lease)
    assert site.get(LEADER) is None


def test_exact_restore_returns_the_key_and_warns(site):
    site.hold(LEADER, "pg1")
    site.snapshot = site.save()
    hand_over(site, "pg2")

    dry_run = site.cli("restore", "--dry-run", "--exact")
    report = site.roll_back("--exact")

    assert f"RETURNS TO ITS FORMER HOLDER: {LEADER}" in " ".join(dry_run.out.split())
    assert site.value(LEADER) == "pg1"
    assert LEADER in report["afterwards"][0]


def test_keys_of_kubernetes_add_no_lines(site):
    add_kubernetes(site)
    lease = site.hold("/registry/events/shop/pulled", "event")
    site.hold("/registry/masterleases/192.0.2.1", "endpoints")
    site.snapshot = site.save()
    site.etcdctl("lease", "revoke", lease)
    site.etcdctl("put", "compact_rev_key", "7")

    dry_run = site.cli("restore", "--dry-run", "-o", "json").document

    assert dry_run["clients"] is None


def test_lease_that_a_stopped_api_server_has_left_adds_no_lines(site):
    add_kubernetes(site)
    site.grant(15)
    site.save()
    site.wipe("m1")

    assert site.cli("restore", "--dry-run", "-o", "json").document["clients"] is None


def test_idle_session_next_to_kubernetes_ends_after_a_disk_loss(site):
    add_kubernetes(site)
    site.hold("/registry/events/shop/pulled", "event", site.grant(3660))
    session = site.grant(600)
    site.snapshot = site.save()
    site.hold(LEADER, "pg1", session)
    site.wipe("m1")

    site.roll_back()

    assert session not in site.etcdctl("lease", "list")


@pytest.mark.parametrize("flags", [(), ("--no-bump",)], ids=["bump", "no-bump"])
def test_fencing_token_of_a_former_holder_does_not_match_a_blocked_key(site, flags):
    site.hold(LEADER, "pg1")
    fencing_token = site.get(LEADER)["create_revision"]
    site.snapshot = site.save()
    site.wipe("m1")

    site.roll_back("--ignore-check", "clients.leases", *flags)

    assert site.value(LEADER) == BLOCKED
    assert site.get(LEADER)["create_revision"] != fencing_token


def test_holder_of_a_lock_keeps_it(site, contend):
    holder = contend("holder")
    site.snapshot = site.save()

    site.roll_back()

    waiter = contend("waiter")
    assert site.keys(LOCK) == [holder.key, waiter.key]
    assert (holder.process.poll(), waiter.has_lock) == (None, False)
    holder.release()
    eventually(lambda: waiter.has_lock)


def test_lock_stays_with_the_client_that_acquired_it_later(site, contend):
    former = contend("former")
    site.snapshot = site.save()
    former.release()
    site.etcdctl("put", "/other", "write")
    holder = contend("holder")
    fencing_token = site.get(holder.key)["create_revision"]

    site.roll_back()

    waiter = contend("waiter")
    assert site.keys(LOCK) == [holder.key, waiter.key]
    assert site.get(holder.key)["create_revision"] == fencing_token
    assert (holder.process.poll(), waiter.has_lock) == (None, False)
    holder.release()
    eventually(lambda: waiter.has_lock)


def test_released_lock_is_free_although_its_lease_lives(site, contend):
    former = contend("former")
    site.snapshot = site.save()
    former.release()

    site.roll_back()

    waiter = contend("waiter")
    eventually(lambda: waiter.has_lock)


def test_keys_that_a_mistake_has_deleted_return_to_their_holders(site, contend):
    holder = contend("holder")
    site.hold("/services/web/1", "192.0.2.1")
    site.snapshot = site.save()
    site.etcdctl("del", "--prefix", "/")

    report = site.roll_back()

    assert site.keys("/") == [holder.key, "/services/web/1"]
    assert set(states(report).values()) == {("deleted", False)}


@pytest.mark.parametrize("is_vacant", [False, True], ids=["held", "vacant"])
def test_handover_during_the_preparation_is_noticed(site, monkeypatch, is_vacant):
    lease = site.hold(LEADER, "pg1")
    site.snapshot = site.save()
    site.etcdctl("lease", "revoke", lease)
    if not is_vacant:
        site.hold(LEADER, "pg2")
    after_step(monkeypatch, TakeSnapshot, lambda: hand_over(site, "pg3"))

    site.roll_back()

    assert site.value(LEADER) == "pg3"


def test_lock_that_is_released_during_the_preparation_is_free(site, contend, monkeypatch):
    site.snapshot = site.save()
    after_step(monkeypatch, TakeSnapshot, contend("holder").release)

    site.roll_back()

    assert site.keys(LOCK) == []


def test_large_database_blocks_the_locks_until_the_command_of_the_manual_frees_one(site, contend, monkeypatch):
    site.hold(LEADER, "pg1")
    site.snapshot = site.save()
    hand_over(site, "pg2")
    holder = contend("holder")
    monkeypatch.setattr(workload_plan, "_MAX_COMPARED_BYTES", 0)
    after_step(monkeypatch, TakeSnapshot, lambda: site.hold("/late/leader", "pg3"))
    [unblock] = [block for block in code_blocks(MANUAL) if "etcdctl txn" in block]

    report = site.roll_back()

    [placeholder] = site.keys(LOCK)
    assert placeholder != holder.key
    assert {site.value(key) for key in (LEADER, placeholder, "/late/leader")} == {BLOCKED}
    assert LEADER in report["afterwards"][0]
    site.run_script(unblock)
    assert site.value(LEADER) is None
    site.hold(LEADER, "pg2")
    site.run_script(unblock)
    assert site.value(LEADER) == "pg2"


def test_locks_are_blocked_if_their_holders_cannot_be_checked_after_the_stop(site, contend, monkeypatch):
    holder = contend("holder")
    site.snapshot = site.save()
    after_step(monkeypatch, TakeSnapshot, lambda: site.etcdctl("put", "/other", "write"))
    after_step(monkeypatch, StopEtcd, lambda: monkeypatch.setattr(newer_states, "_download_member", fail))

    site.roll_back()

    assert holder.key not in site.keys(LOCK)
    assert [site.value(key) for key in site.keys(LOCK)] == [BLOCKED]


@pytest.mark.suite("integration")
def test_disk_loss_asks_before_it_discards_a_value_that_may_be_data(site):
    lease = site.hold(LEADER, "pg1")
    idle_lease = site.grant()
    site.snapshot = site.save()
    site.wipe("m1")

    dry_run = site.cli("restore", "--dry-run", "--yes")
    refused = site.cli("restore", "--yes")
    assert (dry_run.status != 0, refused.status != 0, site.is_running("m1")) == (True, True, False)
    site.roll_back("--ignore-check", "clients.leases")

    assert LEADER in dry_run.out
    assert "--ignore-check clients.leases" in " ".join(refused.err.split())
    assert site.value(LEADER) == BLOCKED
    assert {lease, idle_lease}.isdisjoint(site.etcdctl("lease", "list").split())


def test_lease_without_keys_ends_after_a_disk_loss(site):
    site.etcdctl("put", "/config", "x")
    lease = site.grant()
    site.snapshot = site.save()
    site.wipe("m1")

    site.roll_back()

    assert lease not in site.etcdctl("lease", "list")
    assert site.value("/config") == "x"


def test_blocked_keys_stay_blocked_through_a_second_restore(site, contend):
    contend("holder")
    site.snapshot = site.save()
    site.wipe("m1")
    site.snapshot = site.roll_back()["snapshot"]["snapshot_id"]
    blocked = site.keys(LOCK)
    site.wipe("m1")

    site.roll_back()

    assert site.keys(LOCK) == blocked
    assert blocked[0] in site.etcdctl("lease", "timetolive", "--keys", blocked[0].rpartition("/")[2])


def test_mistake_in_data_with_a_long_lease_is_undone_without_an_alarm(site):
    site.hold("/tokens/alice", "right", site.grant(12 * 3600))
    site.snapshot = site.save()
    site.hold("/tokens/alice", "mistake", site.grant(12 * 3600))

    report = site.roll_back()

    assert site.value("/tokens/alice") == "right"
    assert not any("/tokens/" in task for task in report["afterwards"])


@pytest.mark.suite("integration")
@pytest.mark.parametrize("is_running", [False, True], ids=["stopped", "running"])
def test_rebuild_blocks_a_lock_whose_handover_the_member_has_missed(fresh_cluster, tmp_path, stock_tools, is_running):
    site = HolderSite(fresh_cluster(size=3), tmp_path, stock_tools)
    site.hold(LEADER, "pg1")
    eventually(lambda: site.has_key("m1", LEADER))
    site.stop("m1")
    hand_over(site, "pg2")
    site.wipe("m2", "m3")
    if is_running:
        site.cluster.member("m1").start()  # A member that starts without quorum does not serve requests.

    plan, result = site.recover("--ignore-check", "clients.leases")

    assert [group["names"] for group in plan["clients"]["leased"]] == [["leader"]]
    assert result["report"]["verification"]["is_as_predicted"] is True
    assert site.value(LEADER) == BLOCKED


@pytest.fixture
def shared_survivor(fresh_cluster, tmp_path, stock_tools):
    """One of three members is left. Its data has Kubernetes, and a key that may be a lock."""
    site = HolderSite(fresh_cluster(size=3), tmp_path, stock_tools)
    add_kubernetes(site)
    site.save()
    site.hold(LEADER, "pg1")
    eventually(lambda: site.has_key("m1", LEADER))
    site.wipe("m2", "m3")
    return site


def test_rebuild_of_a_shared_cluster_stops_for_consent_and_continues_as_advised(shared_survivor):
    site = shared_survivor

    stopped = site.cli("recover", "run", "--plan", site.plan(), "--yes")
    resumed = site.cli("recover", "resume", "--yes")
    assert site.cli("recover", "abort", "--yes").status == 0
    site.recover("--ignore-check", "clients.leases")

    for result in (stopped, resumed):
        assert "start again with --ignore-check clients.leases" in " ".join(result.err.split())
    assert site.value(LEADER) == BLOCKED


def test_plan_that_the_operator_offers_for_a_shared_cluster_names_the_discarded_value(shared_survivor, monkeypatch):
    monkeypatch.setattr(
        commands, "plan_for_later", lambda session, overview, *_, **__: plan_unattended(session, overview)
    )

    plan = parse_plan_file(shared_survivor.plan().read_bytes(), subject="plan")

    assert [group.names for group in plan.clients.possible_data] == [("leader",)]


def test_plan_does_not_copy_a_stopped_member_again_if_it_has_no_lease(fresh_cluster, tmp_path, stock_tools):
    site = HolderSite(fresh_cluster(size=3), tmp_path, stock_tools)
    site.etcdctl("put", "/config", "x")
    site.stop("m1")
    site.wipe("m2", "m3")

    result = site.cli("recover", "plan")

    assert (result.status, result.err.count("copying")) == (0, 1), result.err


def test_rebuild_that_loses_nothing_keeps_the_holder(fresh_cluster, tmp_path, stock_tools):
    site = HolderSite(fresh_cluster(size=2), tmp_path, stock_tools)
    site.hold(LEADER, "pg1")
    eventually(lambda: site.has_key("m1", LEADER))
    site.wipe("m2")

    site.recover()

    assert site.value(LEADER) == "pg1"


def test_restore_stops_before_it_discards_a_value_that_the_plan_has_not_named(site, monkeypatch):
    site.hold(LEADER, "pg1")
    site.snapshot = site.save()
    hand_over(site, "pg2")
    plan = site.plan("--snapshot", site.snapshot, "--allow-data-loss")
    after_step(monkeypatch, FetchSnapshot, lambda: monkeypatch.setattr(newer_states, "_download_member", fail))

    result = site.cli("recover", "run", "--plan", plan, "--yes")

    assert "clients.leases" in result.err
    assert site.value(LEADER) == "pg2"


def test_recovery_that_is_resumed_on_another_machine_keeps_the_holder(site, monkeypatch):
    site.hold(LEADER, "pg1")
    site.snapshot = site.save()
    lease = hand_over(site, "pg2")
    with monkeypatch.context() as patch:
        handlers = step_handlers("local")
        patch.setitem(handlers, PlaceData, replace(handlers[PlaceData], execute=fail))
        assert site.cli("restore", site.snapshot, "--allow-data-loss", "--yes").status != 0
    site.document["state_dir"] = str(site.directory / "other")
    site.write()

    result = site.cli("recover", "resume", "--force-unlock")

    assert result.status == 0, result.err
    assert site.value(LEADER) == "pg2"
    assert LEADER in site.etcdctl("lease", "timetolive", "--keys", lease)


def test_members_agree_on_a_kept_key_after_one_has_restarted(fresh_cluster, tmp_path, stock_tools):
    site = HolderSite(fresh_cluster(size=3), tmp_path, stock_tools)
    site.hold(LEADER, "pg1")
    site.hold("/taken/in-place", "a")
    site.snapshot = site.save()
    lease = hand_over(site, "pg2")
    site.hold(LEADER, "pg2", lease)
    site.hold("/taken/in-place", "b", lease)
    site.roll_back()
    site.cluster.member("m2").restart()

    for key in (LEADER, "/taken/in-place"):
        site.hold(key, "renewed", lease)

    site.cluster.wait_until_healthy()
    read = ("get", "--prefix", "/", "--write-out=fields")
    outputs = (stock_tools.etcdctl(site.cluster, *read, endpoints=(url,)) for url in site.cluster.endpoints)
    assert len({output[output.index('"Key"') :] for output in outputs}) == 1
    assert site.cli("snapshot", "save").status == 0


def test_snapshot_after_the_restore_does_not_continue_the_discarded_history(site):
    site.hold(LEADER, "pg1")
    site.snapshot = site.save()
    site.etcdctl("put", "/mistake", "x")
    hand_over(site, "pg2")  # This is the last write of both the safety snapshot and the new cluster.

    report = site.roll_back()

    shown = site.cli("snapshot", "show", report["snapshot"]["snapshot_id"], "-o", "json").out
    assert '"continues"' not in shown
    assert site.cli("keys", "get", "/mistake", "--from", "latest").status != 0


def test_point_in_time_restore_blocks_a_key_that_changes_hands_later_in_the_log(site, tmp_path):
    site.hold(LEADER, "pg1")
    site.hold("/tokens/1", "token", site.grant(12 * 3600))
    site.save()
    directory = tmp_path / "operator"
    directory.mkdir()
    cluster = {**site.document["clusters"][0], "change_log": {"enabled": True, "interval": "1s"}}
    settings = {"scratch_dir": str(directory), "operator": {"listen": "127.0.0.1:0"}, "status_page": {"enabled": False}}
    recorder = OperatorUnderTest(directory, {**site.document, "clusters": [cluster], **settings})
    try:
        site.etcdctl("put", "/right", "x")
        revision = site.get("/right")["mod_revision"]
        site.etcdctl("del", "--prefix", "/tokens/")
        hand_over(site, "pg2")
        last = ("--at-revision", site.get(LEADER)["mod_revision"], "-o", "json")
        recorder.wait_for(lambda: "selection_warnings" not in site.cli("snapshot", "show", *last).out, "the change log")
    finally:
        recorder.stop()
    site.wipe("m1")

    result = site.cli("restore", "--at-revision", revision, "--allow-data-loss", "--yes")

    assert result.status == 0, result.err
    assert (site.value(LEADER), site.value("/tokens/1")) == (BLOCKED, "token")


def test_watcher_is_told_to_read_its_keys_again(site):
    site.etcdctl("put", "/apisix/routes/1", "right")
    site.snapshot = site.save()
    site.etcdctl("put", "/apisix/routes/1", "mistake")
    next_revision = int(site.get("/apisix/routes/1")["mod_revision"]) + 1
    [read_keys] = [block for block in code_blocks(MANUAL) if "etcdctl get" in block]

    site.roll_back()

    watch = site.run_script(f"! etcdctl watch --prefix /apisix/ --rev={next_revision} 2>&1")
    assert "required revision has been compacted" in watch
    assert site.run_script(read_keys).split() == ["/apisix/routes/1", "right"]


def test_keys_restore_says_what_has_happened_to_each_lease(site):
    site.hold(LEADER, "pg1")
    expired = site.hold("/service/orders/members/pg1", "primary")
    site.etcdctl("put", "/service/orders/sync", "pg2")
    site.save()
    hand_over(site, "pg2")
    site.etcdctl("lease", "revoke", expired)
    site.etcdctl("put", "/service/orders/sync", "pg1")

    result = site.cli("keys", "restore", "--prefix", "/service/", "--overwrite", "--prune", "--yes")

    output = " ".join((result.out + result.err).split())
    assert "Expired or deleted: /service/orders/members/pg1." in output
    assert f"Changed hands: {LEADER}. The restored keys may describe a former holder." in output
    assert (site.value(LEADER), site.value("/service/orders/members/pg1")) == ("pg2", None)


def test_undo_leaves_the_locks_with_their_current_holders(site):
    site.hold(LEADER, "pg1")
    site.snapshot = site.save()
    hand_over(site, "pg2")
    site.hold("/services/web/kept", "192.0.2.1")
    expired = site.hold("/services/web/expired", "192.0.2.2")
    site.etcdctl("put", "/service/orders/sync", "pg1")
    site.roll_back()
    site.etcdctl("lease", "revoke", expired)
    hand_over(site, "pg3")
    current = [site.get(key) for key in (LEADER, "/services/web/kept")]

    result = site.cli("recover", "undo", "--allow-data-loss", "--yes")

    assert result.status == 0, result.err
    assert "--before-deletion" not in result.err
    assert [site.get(key) for key in (LEADER, "/services/web/kept")] == current
    assert site.get("/services/web/expired") is None
    assert site.value("/service/orders/sync") == "pg1"
