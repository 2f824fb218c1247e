"""Recoveries on Talos over nodes in memory: what each step makes of a hardship, and plans of earlier versions.

A row is orders to `TalosWorld`, whose three nodes serve, and what the step then tells: its facts, or `error`,
`message`, `next_step` and the context of what it raises, and always the `seconds` that it waited.
Of a sentence a part is enough.
"""

from __future__ import annotations

import io
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import Any

import pytest

from builders.environment import FakeEnvironment
from etcd_dr.adapters.journal import DirectoryJournal, LocalWorkDirectories
from etcd_dr.adapters.local_files import AtomicFileSink
from etcd_dr.cli.output import Screen
from etcd_dr.cli.recovery.result_pages import RecoveryProgressPrinter
from etcd_dr.domain.cluster import Alarm, Member
from etcd_dr.domain.database import MEMBER_DATABASE_PATH
from etcd_dr.domain.nodes import talos
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.journal import EntryKind, JournalEntry, RecoveryState, StepFacts, parse_plan_file
from etcd_dr.domain.recovery.plan import Plan, SourceChoice
from etcd_dr.domain.recovery.talos import REPLACE_CONTAINER
from etcd_dr.errors import (
    EtcdDrError,
    EtcdError,
    MemberTimeout,
    MemberUnreachable,
    NodeFault,
    StepFailed,
    VerificationFailed,
)
from etcd_dr.workflows.journal.status import read_recovery
from etcd_dr.workflows.journal.store import JournalRecorder
from etcd_dr.workflows.recovery import member_steps, talos_steps
from etcd_dr.workflows.recovery.cluster_steps import await_members
from etcd_dr.workflows.recovery.execution import RecoveryExecution, RecoveryLimits, RecoveryPorts
from etcd_dr.workflows.recovery.run import RecoveryOutcome, abort_recovery, resume_recovery, run_plan
from fakes.etcd import FakeCluster, FakeMember
from fakes.etcd_admin import FakeAdminConnector
from fakes.talos import FakeFleet, FakeNode
from rows import bend, rows

STORED = Path(__file__).parents[1] / "unit" / "domain" / "recovery" / "stored_plans"
ALICE = "alice@home"
ONE, TWO, THREE = (f"10.0.0.{number}" for number in (1, 2, 3))
STEP: dict[str, Any] = {"id": "1", "phase": 0, "title": "", "why": "", "check": ""}
SENTENCES = ("message", "next_step", "skipped")
Told = dict[str, object]


def stored(name: str) -> Plan:
    return parse_plan_file((STORED / f"{name}.json").read_bytes(), subject=name)


class Promoter:
    """etcd's own API on every node, as it is configured beside Talos: after its refusals, it promotes the learner."""

    endpoints = (f"https://{TWO}:2379", f"https://{ONE}:2379")

    def __init__(self, world: TalosWorld, refusals: list[EtcdError]) -> None:
        self._world, self._refusals = world, refusals

    def connect_admin(self, endpoint: str) -> Promoter:
        assert endpoint == f"https://{ONE}:2379", "through the node that serves"
        return self

    def promote(self, member_id: int, *, deadline: float) -> None:
        assert member_id == 0xA1
        self._world.promotions += 1
        if self._refusals:
            raise self._refusals.pop()
        self._world.learner("cp2", is_learner=False)

    def close(self) -> None: ...


class TalosWorld(FakeEnvironment):
    """The nodes cp1 to cp3, with members a0 to a2. Steps are carried out as of `plan`, which restores on cp1."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, keys=50)
        self.fleet = FakeFleet.healthy(3)
        self.nodes = self.cp1, self.cp2, self.cp3 = [self.fleet.open(host) for host in (ONE, TWO, THREE)]
        self.plan = stored("talos-rebuild")
        self.etcd: Any = None
        self.promotions = 0
        self.look_every = 5.0
        self._due: list[tuple[float, str]] = []

    @cached_property
    def recovery(self) -> RecoveryPorts:
        for node in self.nodes:
            if talos.DATABASE_FILE in node.files:
                node.files[talos.DATABASE_FILE] = [self.database.to_bytes()]
        return RecoveryPorts(
            tools=replace(self.ports, files=AtomicFileSink()),
            etcd=self.etcd,
            talos=self.fleet,
            pause=self._pause,
            journal=DirectoryJournal(self.directory / "state"),
            workspaces=LocalWorkDirectories(self.directory / "state"),
            without_store=True,
            limits=RecoveryLimits(poll_interval_seconds=self.look_every, reboot_deadline=60.0),
        )

    def after(self, seconds: float, order: str) -> None:
        self._due.append((self.clock.monotonic() + seconds, order))

    def _pause(self, seconds: float) -> None:
        self.clock.advance(seconds)
        for due in [each for each in self._due if each[0] <= self.clock.monotonic()]:
            self._due.remove(due)
            bend(self, due[1])

    def status(self, name: str, **fields: Any) -> None:
        node: FakeNode = getattr(self, name)
        node.status = node.status and replace(node.status, **fields)

    def learner(self, name: str, *, is_learner: bool = True) -> None:
        """Talos' own look at its health lags behind a promotion."""
        self.status(name, is_learner=is_learner)
        own = getattr(self, name)
        own.reports = (talos.ServiceReport("etcd", "Running", False),)
        for node in self.nodes:
            node.members = tuple(
                replace(m, is_learner=is_learner) if m.id == own.status.member_id else m for m in node.members
            )

    def beside_etcd(self, *refusals: str) -> None:
        known = {"behind": EtcdError("not in sync", context={"reason": "not-ready"}), "closed": MemberUnreachable("no")}
        self.etcd = Promoter(self, [known[each] for each in refusals])

    def refuse(self, name: str, call: str, reason: str = "refused", detail: str = "etcdserver: no leader") -> None:
        node: FakeNode = getattr(self, name)
        node.fail(
            call, MemberUnreachable("no route") if reason == "unreachable" else node.refusal(call, reason, detail)
        )

    def publish(self, name: str, kind: str, resource_id: str, **spec: object) -> None:
        getattr(self, name).publish(getattr(talos, kind), resource_id, spec)

    def alarm(self, *kinds: str) -> None:
        self.cp1.alarms = tuple(Alarm(0xA0, kind) for kind in kinds)

    def be_of_type(self, machine_type: str) -> None:
        self.cp1.publish(talos.MACHINE_TYPE, "machine-type", machine_type)

    def fill_disk(self) -> None:
        self.cp1.var = talos.MountUsage("/var", 50 << 30, 1024)

    def plan_too(self, *, wipe: bool = False, reboot: bool = False) -> None:
        later = [*([WIPE] if wipe else []), *([steps.TalosReboot(node=ONE, **STEP)] if reboot else [])]
        self.plan = self.plan.model_copy(update={"steps": tuple(later)})

    @contextmanager
    def work(self) -> Iterator[RecoveryExecution]:
        ports = self.recovery
        with ports.workspaces.acquire(self.plan.recovery_id) as place:
            yield RecoveryExecution(
                self.plan, ports, place, JournalRecorder(self.plan, ports.journal, ports.context, by=ALICE)
            )

    def tells(self, act: Callable[[Any, RecoveryExecution], StepFacts], step: object, expected: Told) -> Told:
        """Carry out a step, and return what it tells under the expected keys; of a sentence, the part that is there."""
        with self.work() as work:
            begun = self.clock.monotonic()
            try:
                told: Told = dict(act(step, work))
            except EtcdDrError as error:
                told = {**error.context, "error": type(error), "message": error.message, "next_step": error.next_step}
        told |= {"seconds": self.clock.monotonic() - begun, "promotions": self.promotions}
        assert ("error" in told) == ("error" in expected), told
        holds = {key: part for key, part in expected.items() if key in SENTENCES and str(part) in str(told[key])}
        return {key: told[key] for key in expected} | holds

    def run(self, name: str) -> RecoveryOutcome:
        self.plan = stored(name)
        return run_plan(self.plan, self.recovery, by=ALICE, read_facts=lambda: self.plan.facts)


@pytest.fixture
def world(tmp_path: Path) -> TalosWorld:
    return TalosWorld(tmp_path)


def fault(message: str, **more: object) -> Told:
    return {"error": NodeFault, "message": message, **more}


def late(message: str, **more: object) -> Told:
    return {"error": MemberTimeout, "message": message, **more}


WIPE = steps.TalosWipe(node=ONE, labels=("EPHEMERAL",), **STEP)
PREFLIGHTS: dict[str, tuple[str, Told]] = {
    "a container that needs neither wipe nor reboot": ("cp1.mode=container", {f"boot_id of {ONE}": "0a1b2c3d"}),
    "a container is not wiped": (
        "cp1.mode=container; plan_too wipe=True",
        fault("container", next_step="--disaster-copy"),
    ),
    "nor rebooted": (
        "cp1.mode=container; plan_too reboot=True",
        fault("container", next_step="docker restart talos-1"),
    ),
    "init would ignore the snapshot": ("be_of_type init", fault("has machine type init")),
    "a full disk has room once it is wiped": ("fill_disk; plan_too wipe=True", {f"boot_id of {ONE}": "0a1b2c3d"}),
    "and none where it is not": ("fill_disk", fault("on /var: the recovery requires", free_bytes=1024)),
}


@rows("orders, told", PREFLIGHTS)
def test_preflight_refuses_what_cannot_work(world: TalosWorld, orders: str, told: Told) -> None:
    """The plan may be of an earlier release. No member list is waited for: a survivor without quorum tells none."""
    source = SourceChoice(kind="snapshot", name="S", revision=1, plain_size_bytes=1 << 30)
    world.plan = world.plan.model_copy(update={"steps": (), "source": source})
    step = steps.TalosPreflight(nodes=(ONE,), target=ONE, **STEP)

    assert bend(world, orders).tells(talos_steps.preflight, step, told) == told
    assert not {"Reset", "Reboot", "EtcdMemberList"} & set(world.cp1.asked)


WIPES: dict[str, tuple[str, int, Told]] = {
    "another boot id confirms it": ("", 1, {"was_reset": True, "boot_id": "0a1b2c3e"}),
    "an empty node is let be": ("cp1.lose_data", 0, {"boot_id": "0a1b2c3e"}),
    "an answer may be lost": ("refuse cp1 Reset unreachable; after 10 cp1.lose_data", 1, {"seconds": 10}),
    "a node that does not reboot": ("refuse cp1 Reset unreachable", 1, late("the node has not rebooted", seconds=60)),
    "data on another partition": ("cp1.data_partition=ETCD", 1, late("etcd is Running")),
}


@rows("orders, resets, told", WIPES)
def test_wipe(world: TalosWorld, orders: str, resets: int, told: Told) -> None:
    assert bend(world, orders).tells(talos_steps.wipe, WIPE, told) == told
    assert world.cp1.asked.count("Reset") == resets


READINESS: dict[str, tuple[str, Told]] = {
    "it waits for a cluster": ("", {"nodes": 1, "seconds": 0}),
    "it serves": ("cp1.serve", late("etcd is Running")),
    "it has failed with data": ("cp1.serve; cp1.stop_etcd Failed no", late("/var/lib/etcd is not empty")),
    "it is not settled": ("publish cp1 MACHINE_STATUS machine stage=resetting", late("the node is in stage resetting")),
    "Talos would refuse the bootstrap": (
        "publish cp1 TIME_STATUS node synced=False",
        late("clock is not synchronized"),
    ),
}


@rows("orders, told", READINESS)
def test_empty_node_is_waited_for(world: TalosWorld, orders: str, told: Told) -> None:
    step = steps.TalosAwaitReady(nodes=(ONE,), deadline_seconds=10, **STEP)

    assert bend(world, f"cp1.lose_data; {orders}").tells(talos_steps.await_ready, step, told) == told


MENDED = "after 10 cp1.failures.clear"
REMAINS = "cp1.serve; cp1.stop_etcd Failed 'error recovering from the snapshot'"
BOOTSTRAPS: dict[str, tuple[str, Told]] = {
    "all is empty": ("", {"member_id": "5d8c4fc53e3a81c7", "uploads": 1, "wiped_again": 0}),
    "it was restored by an earlier run": ("cp1.serve", {"uploads": 0, "wiped_again": 0}),
    "it is not ready for the upload yet": (
        f"refuse cp1 EtcdRecover not-ready; {MENDED}",
        {"uploads": 1, "seconds": 10},
    ),
    "nor for the bootstrap": (f"refuse cp1 Bootstrap not-ready; {MENDED}", {"uploads": 1, "seconds": 10}),
    "it never is": ("refuse cp1 Bootstrap not-ready", {"error": EtcdError, "reason": "not-ready", "seconds": 120}),
    "an upload breaks twice": (f"refuse cp1 EtcdRecover unreachable; {MENDED}", {"uploads": 3}),
    "and for ever": ("refuse cp1 EtcdRecover unreachable", {"error": MemberUnreachable, "seconds": 15}),
    "the bootstrap is not answered": (f"refuse cp1 Bootstrap unreachable; {MENDED}", {"uploads": 3}),
    "a directory that is not empty yet": (f"refuse cp1 Bootstrap already-exists; {MENDED}", {"uploads": 3}),
    "a reboot makes it forget": ("cp1.reboots_before_restoring=1", {"uploads": 2}),
    "again and again": ("cp1.reboots_before_restoring=4", fault("etcd is still not running after")),
    "the restore fails in Talos' words": (
        "cp1.restore_fails_with='no space'",
        fault("no space", service_state="Failed"),
    ),
    "its remains are wiped": (REMAINS, {"uploads": 1, "wiped_again": 1}),
    "but not in a container": (f"{REMAINS}; cp1.mode=container", fault("leftover data", next_step=REPLACE_CONTAINER)),
    "another node has data": ("cp3.serve", fault("this node still has etcd data")),
    "another member serves": (
        "status cp1 member_id=7",
        {"error": VerificationFailed, "message": "is running member 7"},
    ),
}


@rows("orders, told", BOOTSTRAPS)
def test_bootstrap(world: TalosWorld, orders: str, told: Told) -> None:
    [step] = [step for step in world.plan.steps if isinstance(step, steps.TalosBootstrap)]
    bend(world, f"cp1.lose_data; cp2.lose_data; cp3.lose_data; status cp1 member_id=0x5D8C4FC53E3A81C7; {orders}")
    with world.work() as work:
        built = work.workspace.path("built", step.member) / MEMBER_DATABASE_PATH
    built.parent.mkdir(parents=True)
    built.write_bytes(b"a database")

    assert world.tells(talos_steps.bootstrap, step, told) == told


ALL = "talos-1 a0, talos-2 a1, talos-3 a2"
RESET = f"-n {TWO} reset --graceful=false --reboot --system-labels-to-wipe=EPHEMERAL,ETCD"
STUCK = fault("is still a learner", reason="learner-stuck", member_id="a1")
JOINS: dict[str, tuple[str, Told]] = {
    "a slow promotion": ("after 180 'learner cp2 is_learner=False'", {"seconds": 180, "listed": ALL, "members": ALL}),
    "it votes before Talos has looked again": ("learner cp2 is_learner=False", {"seconds": 0}),
    "a learner that is not waited for": ("learner cp2 is_learner=False; learner cp3", {"voters": 2}),
    "etcd promotes it once it has caught up": ("beside_etcd behind", {"promotions": 2, "seconds": 120}),
    "but none that does not run": ("beside_etcd; cp2.stop_etcd Preparing now", STUCK | {"promotions": 0}),
    "a closed port of etcd is tried once": ("beside_etcd closed", STUCK | {"promotions": 1}),
    "Talos gives up after ten minutes": ("", STUCK | {"next_step": "remove-member a1", "seconds": 660}),
    "then all its partitions are to be wiped": (
        "publish cp2 VOLUME_STATUSES ETCD type=partition",
        STUCK | {"next_step": RESET},
    ),
    "but not a container": (
        "cp2.mode=container",
        STUCK | {"next_step": f"a1\nThen {REPLACE_CONTAINER}.\nFinally, resume"},
    ),
    "a node that gave up is told at once": ("cp2.stop_etcd Failed 'no cluster'", fault("no cluster", seconds=0)),
}


@rows("orders, told", JOINS)
def test_learner_is_followed(world: TalosWorld, orders: str, told: Told) -> None:
    """135 s were seen (siderolabs/talos#14097). Talos does not try again, even after a reboot (talos#13710)."""
    step = steps.TalosAwaitMembers(via=ONE, nodes=(TWO,), may_be_absent=("a2",), deadline_seconds=3600, **STEP)

    assert bend(world, f"look_every=60; learner cp2; {orders}").tells(await_members, step, told) == told


NO_LEADER = "refuse cp1 EtcdMemberList; refuse cp2 EtcdMemberList"
REMOVALS: dict[str, tuple[str, Told]] = {
    "through the first node that answers": ("cp1.is_off=True", {"was_there": True, "was_listed": True}),
    "it is gone already": ("cp1.remove_member 0xA2 deadline=1", {"was_there": False, "was_listed": False}),
    "an election cuts the answer off": ("cp1.cut_off.add EtcdRemoveMemberByID", {"was_there": True}),
    "no list without a leader": (f"{NO_LEADER}; {MENDED}", {"was_there": True, "seconds": 10}),
    "the wait has an end": (NO_LEADER, late("no leader")),
}


@rows("orders, told", REMOVALS)
def test_member_is_removed_once(world: TalosWorld, orders: str, told: Told) -> None:
    step = steps.RemoveMember(kind="talos-remove-member", member="talos-3", member_id="a2", via=(ONE, TWO), **STEP)

    assert bend(world, orders).tells(member_steps.remove_member, step, told) == told
    left = [[member.id for member in node.members] for node in world.nodes if "EtcdRemoveMemberByID" in node.asked]
    assert left == ([] if "error" in told else [[0xA0, 0xA1]])


DISARMINGS: dict[str, tuple[str, Told]] = {
    "an election cuts the list off": ("cp1.cut_off.add EtcdAlarmList", {"disarmed": "NOSPACE:a0"}),
    "or the answer": ("cp1.cut_off.add EtcdAlarmDisarm", {"disarmed": "NOSPACE:a0"}),
    "the wait has an end": ("refuse cp1 EtcdAlarmList", late("no leader")),
    "another one would go too": ("alarm NOSPACE CORRUPT", {"error": VerificationFailed, "message": "CORRUPT"}),
}


@rows("orders, told", DISARMINGS)
def test_alarm_is_taken_back(world: TalosWorld, orders: str, told: Told) -> None:
    step = steps.DisarmAlarms(kind="talos-disarm", kinds=("NOSPACE",), via=(ONE,), **STEP)

    assert bend(world, f"alarm NOSPACE; {orders}").tells(member_steps.disarm_alarms, step, told) == told
    assert bool(world.cp1.alarms) is ("error" in told)


@pytest.mark.parametrize(("size_gb", "told"), [(1, {"skipped": "within its quota"}), (2, {"after_bytes": 1 << 20})])
def test_database_that_the_log_made_nearly_full_is_defragmented(world: TalosWorld, size_gb: int, told: Told) -> None:
    """No alarm tells it: the first write would raise that."""
    world.plan = world.plan.model_copy(update={"source": SourceChoice(kind="snapshot", name="S", revision=1)})
    world.status("cp1", db_size_bytes=size_gb << 30, db_in_use_bytes=1 << 20)
    step = steps.DefragmentMember(kind="talos-defragment", node=ONE, member="cp1", **STEP)

    assert world.tells(member_steps.defragment_member, step, told) == told


def test_copy_of_a_node_has_all_but_the_room_for_the_next_log(world: TalosWorld) -> None:
    """etcd allots it ahead, and no entry is in it; what else ends so is copied."""
    wal, names = f"{talos.DATA_DIRECTORY}/member/wal", ("0.tmp", "0-0.wal", "broken.tmp")
    world.cp1.directories[wal] = tuple(talos.FileEntry(name, 64, is_directory=False) for name in names)
    world.cp1.files |= {f"{wal}/{name}": [bytes(64)] for name in names}

    with world.work() as work:
        facts = talos_steps.copy_data(steps.TalosCopyData(node=ONE, **STEP), work)
        copied = work.workspace.names(work.workspace.path("copies", ONE, "wal"))

    assert (facts["files"], sorted(copied)) == (3, ["0-0.wal", "broken.tmp"])


def test_stored_start_reboots_the_nodes_whose_etcd_is_down(world: TalosWorld) -> None:
    outcome = bend(world, "cp1.stop_etcd Failed no; cp2.stop_etcd Failed no").run("talos-start")

    assert outcome.state is RecoveryState.FINISHED
    assert [node.asked.count("Reboot") for node in world.nodes] == [1, 1, 0]


def test_stored_repair_is_carried_out_beside_a_learner_elsewhere(world: TalosWorld) -> None:
    """One that nobody promotes is a matter of its own; the members that the plan names all vote."""
    world.cp2.alarms = (Alarm(0xA0, "NOSPACE"),)  # of the node that the plan asks first
    for node in world.nodes:
        node.members += (Member(0xB0, "talos-9", ("https://10.0.0.9:2380",), (), is_learner=True),)

    outcome = world.run("talos-repair")

    assert outcome.state is RecoveryState.FINISHED
    assert [node.asked.count("EtcdDefragment") for node in world.nodes] == [1, 1, 1]
    assert world.cp2.alarms == ()


@pytest.mark.parametrize("end", [RecoveryState.FINISHED, RecoveryState.ABORTED])
def test_stored_repair_is_gone_on_with_or_ended_where_it_stopped(world: TalosWorld, end: RecoveryState) -> None:
    """Its journal names the steps by their ids, and its status can be read meanwhile."""
    with pytest.raises(StepFailed):
        bend(world, "refuse cp1 EtcdDefragment unreachable").run("talos-repair")
    plan, ports = world.plan, world.recovery
    assert read_recovery(plan.recovery_id, ports.journal, archive=None).state is RecoveryState.UNDER_WAY

    if end is RecoveryState.ABORTED:
        assert abort_recovery(plan.recovery_id, ports, by=ALICE).state is end
    else:
        world.cp1.failures.clear()
        outcome = resume_recovery(plan.recovery_id, ports, by=ALICE, read_facts=lambda: plan.facts)
        assert (outcome.state, outcome.report and outcome.report.verification["members"]) == (end, 3)


def test_nodes_whose_lists_differ_are_two_clusters(world: TalosWorld) -> None:
    world.cp1.members = world.cp1.members[:1]

    with pytest.raises(StepFailed, match="the member lists differ") as caught:
        world.run("talos-repair")

    assert "Do not wipe any node" in caught.value.next_step


def test_etcd_beside_talos_is_asked_on_the_nodes_that_serve(world: TalosWorld) -> None:
    """A member that is left for the next plan has an endpoint in the configuration, too."""
    cluster = FakeCluster(*(FakeMember(f"m{n}", 0x10 + n, f"https://10.0.0.{n}:2379") for n in range(1, 5)))
    cluster.members[3].stop()
    world.etcd = FakeAdminConnector(cluster)

    report = world.run("talos-repair").report

    assert report is not None
    assert (report.verification["not_compared"], report.verification["members"]) == ("", 3)


def test_nodes_that_join_are_shown_while_they_are_waited_for() -> None:
    """It takes minutes for each, and a silent screen looks like a program that hangs."""
    plan, out = stored("talos-start"), io.StringIO()
    [waits] = [step for step in plan.steps if step.kind == "talos-await-members"]
    begun = JournalEntry(
        number=1, recovery_id=plan.recovery_id, at=plan.made_at, kind=EntryKind.INTENT, step=waits.id, by=ALICE
    )

    RecoveryProgressPrinter(Screen(out), plan).show(begun)

    assert "wait until 10.0.0.1, 10.0.0.2 joined ..." in out.getvalue()
