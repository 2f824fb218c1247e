"""Stories of requests: each is carried out once or not at all, and its answer arrives in the end.

A row of REQUESTS has orders for a RequestWorld in which somebody has asked for the snapshot `now`. It says the phase of
that request after them, the code of its failure, and how many snapshots the store has.
"""

from __future__ import annotations

from concurrent.futures import Future, ThreadPoolExecutor, wait
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any

from builders.operator import DrillingWorld
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.config.model import KubernetesSection
from etcd_dr.domain.operator.requests import (
    RequestKind,
    RequestPhase,
    RequestResource,
    RequestSpec,
    RequestStatus,
    running_status,
)
from etcd_dr.domain.snapshots.verification import VerificationOrigin
from etcd_dr.errors import ApiDenied, ApiUnreachable
from etcd_dr.operator.leadership import SoleLeadership
from etcd_dr.operator.metrics import REQUEST_COUNTERS, Counters
from etcd_dr.operator.requests import RequestController, RequestDependencies
from etcd_dr.ports.context import Cancellation
from fakes.request_api import FakeRequestApi
from fakes.toolset import GivenToolset
from rows import bend, rows

TTL = timedelta(days=1)
PHASES = ("Completed", "Failed", "Refused", "Pending")
ERRORS = {"gone": ApiUnreachable("refused", subject="https://api"), "denied": ApiDenied("no"), "bug": KeyError("ours")}


class _Pool(ThreadPoolExecutor):
    """Remembers what was begun, so that a test can wait for it."""

    def __init__(self) -> None:
        super().__init__(1)
        self.works: list[Future[Any]] = []

    def submit(self, *work: Any, **options: Any) -> Future[Any]:
        self.works.append(super().submit(*work, **options))
        return self.works[-1]


class RequestWorld(DrillingWorld):
    """Requests over a fake API, without threads but those of their work.

    `meanwhile` are orders that are carried out once when a snapshot begins, after its request was claimed.
    """

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.api = FakeRequestApi(self.clock)
        self.records, self.meanwhile, self._processes = 3, "", 0
        self.new_process()

    def new_process(self) -> None:
        """Forget everything that a new process would not know, a wish to stop too."""
        self.cancellation = CancellationSwitch()
        self.leadership = SoleLeadership(["prod"], self.cancellation)
        self.restart()
        self._processes += 1
        self.requests = RequestController(
            RequestDependencies(
                section=KubernetesSection(records=self.records, ttl=TTL).model_copy(update={"resync": timedelta(0)}),
                api=self.api,
                context=self.context,
                holder=f"process-{self._processes}",
                controllers={"prod": self.controller},
                board=self.board,
                leadership=self.leadership,
                metrics=Counters(self.metrics.registry, REQUEST_COUNTERS),
            )
        )
        self._pool = self.requests._runner._pool = _Pool()

    def ask(self, name: str = "now", *, cluster: str = "prod", **options: Any) -> None:
        """Create a request, as a user does: `rehearsal` is a drill, any other a snapshot."""
        kind = RequestKind.DRILL if name == "rehearsal" else RequestKind.SNAPSHOT
        self.asked = self.api.create(RequestSpec(kind, cluster, name, **options))

    def claim(self, holder: str) -> None:
        self.api.update_status(self.request, running_status(claimed_by=holder, at=self.clock.now()))

    def touch(self, **changes: Any) -> None:
        self.api.replace_as_it_is(replace(self.request, **changes))

    def withdraw(self) -> None:
        self.api.delete(self.request)

    def break_api(self, error: str) -> None:
        self.api.failure = ERRORS[error]

    def hear(self) -> None:
        """List what is there, as a watch would."""
        for watch in self.requests.watches.values():
            watch.list_and_watch()

    def work(self, looks: int = 1) -> None:
        """Decide on what was heard, and wait for what was begun."""
        for _ in range(looks):
            self.requests.reconcile()
        wait(tuple(self._pool.works))

    def go_on(self, rounds: int = 2) -> None:
        """Hear and work, with an API that answers, so often that nothing is left to do."""
        self.api.failure = None
        bend(self, "hear; work; " * rounds)

    def tools(self, stop: Cancellation) -> GivenToolset:
        orders, self.meanwhile = self.meanwhile, ""
        bend(self, orders)
        return super().tools(stop)

    @property
    def request(self) -> RequestResource:
        """The last one that was asked for, as it is now."""
        return self.api.now(self.asked)

    @property
    def status(self) -> RequestStatus:
        return self.api.statuses[self.asked.name]

    @property
    def shown(self) -> list[str]:
        return sorted(each.name for each in self.api.list(RequestKind.SNAPSHOT).requests)


API_GOES, STOPPED = "meanwhile='break_api gone'; hear; work", "meanwhile='cancellation.cancel SIGTERM'; hear; work"
REQUESTS = {
    "further looks and a new label begin nothing again": ("hear; work looks=2; touch; go_on 4", "Completed", "", 1),
    "a watch that lags behind begins nothing again": ("hear; work; work", "Completed", "", 1),
    "another process that claims first has it": ("hear; claim process-0; work", "Running", "", 0),
    "a claim whose answer was lost is still ours": ("claim process-1; go_on", "Completed", "", 1),
    "a label in the middle of the work does not cost the answer": ("meanwhile=touch; go_on", "Completed", "", 1),
    "one that was deleted and asked anew is a wish of its own": (
        "meanwhile=withdraw; hear; work; ask; clock.advance 60; go_on",
        "Completed",
        "",
        2,
    ),
    "a death after the commit is settled from the store": (f"{API_GOES}; new_process; go_on", "Completed", "", 1),
    "a death before the commit is said, and nothing begun": ("claim process-0; go_on", "Failed", "interrupted", 0),
    "a stop gives it back": (STOPPED, "Pending", "", 0),
    "and the next process takes it": (f"{STOPPED}; new_process; go_on", "Completed", "", 1),
    "a failure carries its code": ("stop_etcd; go_on", "Failed", "etcd.no_usable_member", 0),
    "a drill of something unknown": (
        "go_on; ask rehearsal selector=deadbeef; go_on",
        "Failed",
        "snapshot.not_found",
        1,
    ),
}


@rows("orders, phase, code, snapshots", REQUESTS)
def test_request_is_carried_out_once(world: RequestWorld, orders: str, phase: str, code: str, snapshots: int) -> None:
    request, stored = bend(world, f"ask; {orders}").request, world.catalog.snapshots

    assert (request.phase.value, request.failure.code if request.failure else "", len(stored)) == (
        phase,
        code,
        snapshots,
    )
    assert not code or request.failure.next_step
    assert phase != "Completed" or request.result.snapshot_id == str(stored[-1].id)
    assert phase != "Running" or request.claimed_by == "process-0"
    assert code != "etcd.no_usable_member" or world.metric("snapshot_total result=failure") == 1


def test_request_is_claimed_taken_proven_pinned_answered_and_counted(world: RequestWorld) -> None:
    counts = [f"requests_answered_total kind=EtcdSnapshot phase={phase}" for phase in PHASES]
    assert [world.metric(each) for each in counts] == [0, 0, 0, 0], "increase() would not see the first one"

    status = bend(world, "ask note='upgrade to 1.34' wants_pin=True; go_on").status

    [snapshot] = world.catalog.snapshots
    assert (status.phase, status.claimed_by) == (RequestPhase.COMPLETED, "process-1")
    assert (status.result.revision, status.result.proven) == (world.database.revision, "consistent")
    holds = {each.name: each.holds for each in status.conditions}
    assert holds == {"Accepted": True, "Stored": True, "Proven": True, "Failed": False}
    assert snapshot.manifest.labels["note"] == snapshot.pin.reason == "upgrade to 1.34"
    assert snapshot.manifest.reason == "on-demand"
    assert [word.reason for word in world.api.kubernetes_events] == ["Started", "Completed"]
    assert [world.metric(each) for each in counts] == [1, 0, 0, 0]


def test_snapshot_whose_pin_is_refused_is_named(world: RequestWorld) -> None:
    """It is in the store: nobody has to take another one."""
    [snapshot] = bend(world, "fill_store pin.json; ask wants_pin=True; go_on").catalog.snapshots

    assert f"etcd-dr snapshot pin {snapshot.id}" in world.status.failure.next_step


REFUSALS = {
    "a cluster that nobody protects": ("ask cluster=staging", "UnknownCluster", "prod"),
    "what a server without our schema let in": (
        "ask; touch malformed='spec.pin is no bool'",
        "InvalidSpec",
        "spec.pin",
    ),
}


@rows("orders, reason, said", REFUSALS)
def test_request_is_refused_with_its_reason(world: RequestWorld, orders: str, reason: str, said: str) -> None:
    status = bend(world, f"{orders}; go_on").status

    told = [(each.name, each.holds, each.reason) for each in status.conditions]
    assert (status.phase, told) == (RequestPhase.REFUSED, [("Accepted", False, reason), ("Failed", True, reason)])
    assert said in status.conditions[0].message
    assert world.api.kubernetes_events[-1].severity == "Warning"


def test_answer_waits_for_an_api_that_is_gone(world: RequestWorld) -> None:
    bend(world, f"ask; {API_GOES}; work")
    assert (world.request.phase, world.metric("requests_unreported")) == (RequestPhase.RUNNING, 1)

    world.go_on()

    assert (world.request.phase, world.metric("requests_unreported")) == (RequestPhase.COMPLETED, 0)
    assert len(world.catalog.snapshots) == 1


WAITS = {
    "RBAC refuses the claim": ("break_api denied", "error_code", "kubernetes.denied"),
    "a bug while claiming": ("break_api bug", "next_step", "bug"),
    "a bug while answering": ("meanwhile='break_api bug'", "next_step", "bug"),
}


@rows("orders, field, said", WAITS)
def test_error_is_told_and_costs_no_request_its_answer(world: RequestWorld, orders: str, field: str, said: str) -> None:
    """A request that is held by a thread which has ended would say `Running` until the next start."""
    bend(world, f"ask; hear; {orders}; work; go_on")

    assert (world.request.phase, len(world.catalog.snapshots)) == (RequestPhase.COMPLETED, 1)
    assert said in str(world.events.of("request.waits")[0].fields[field])


def test_finished_request_goes_after_its_time_and_its_snapshot_stays(world: RequestWorld) -> None:
    world.ask("usual")
    world.ask("short", ttl=timedelta(seconds=5))

    assert {"usual", "short"} & {*bend(world, "go_on; clock.advance 10; go_on").shown} == {"usual"}
    assert "usual" not in bend(world, f"clock.advance {TTL.total_seconds()}; go_on").shown
    assert len(world.catalog.snapshots) == 2


def test_answer_follows_what_is_learnt_later(world: RequestWorld) -> None:
    """The snapshot of a request is drilled afterwards: its status says restorable, and is otherwise the same."""
    before = bend(world, "ask; go_on").request

    after = bend(world, "ask rehearsal; go_on 3").api.now(before)

    assert after.result.proven == "restorable"
    assert (after.phase, after.finished_at, after.claimed_by) == (before.phase, before.finished_at, before.claimed_by)
    assert {each.name for each in world.api.statuses["now"].conditions} == {"Accepted", "Stored", "Proven", "Failed"}


def records_of(world: RequestWorld) -> list[str]:
    return [f"prod-{str(each.id).lower()}" for each in world.catalog.snapshots]


def test_newest_snapshots_are_shown_up_to_a_limit_and_none_twice(world: RequestWorld) -> None:
    bend(world, "take; " * 5 + "ask; clock.advance 60; go_on 3")

    assert world.shown == ["now", *records_of(world)[-3:-1]]


def test_records_are_a_cache_of_the_store(world: RequestWorld) -> None:
    """A cluster at rest costs the API nothing; deleting a record loses nothing; `records: 0` takes all away."""
    shown = bend(world, "take; take; take; controller.refresh; go_on").api.list(RequestKind.SNAPSHOT).requests
    assert bend(world, "controller.refresh; go_on").api.list(RequestKind.SNAPSHOT).requests == shown

    for record in shown:
        world.api.delete(record)
    assert bend(world, "go_on").shown == records_of(world) == sorted(each.name for each in shown)

    for each in list(world.store.list(world.layout.folder(world.catalog.snapshots[0].id))):
        world.store.delete(each.key)
    assert bend(world, "controller.refresh; go_on").shown == sorted(each.name for each in shown)[1:]
    assert bend(world, "records=0; new_process; controller.refresh; go_on").shown == []


DRILLS = {
    "the stored one is drilled the whole way": ("", [VerificationOrigin.STORED_OBJECT], 1),
    "one that the store does not record still answers": ("fill_store", [], 1),
    "without a key a fresh snapshot is drilled": ("lose_identity; clock.advance 60", [VerificationOrigin.SCRATCH], 2),
}


@rows("orders, drilled, snapshots", DRILLS)
def test_drill_says_what_it_found(
    world: RequestWorld, orders: str, drilled: list[VerificationOrigin], snapshots: int
) -> None:
    status, stored = bend(world, f"take; {orders}; ask rehearsal; go_on").status, world.catalog.snapshots

    assert (status.phase, status.result.result) == (RequestPhase.COMPLETED, "passed")
    assert (world.drilled, len(stored), status.result.snapshot_id) == (drilled, snapshots, str(stored[-1].id))
    assert status.result.rto_seconds is not None or drilled == [VerificationOrigin.SCRATCH]
    assert any("could not be saved in the store" in each.message for each in status.conditions) is not bool(drilled)
