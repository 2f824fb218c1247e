"""Checks the recovery lock in every interleaving of the store requests of two or three processes.

A process is deterministic, so the responses that it has received determine its next request. The search replays those
responses instead of using threads. The rules are checked after every request, which also covers killed processes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cache
from typing import Literal, NamedTuple

import pytest

from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.recovery.execution.journal import RecoveryLock
from etcd_dr.errors import (
    ObjectExists,
    ObjectLocked,
    ObjectMissing,
    RecoveryLocked,
    StoreDenied,
    StoreError,
    StoreUnreachable,
)
from etcd_dr.workflows import fallback
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.journal.lock import acquire_lock, lock_key, read_lock, release_all_locks
from fakes.clock import START_TIME
from fakes.context import fake_context
from fakes.object_store import FakeObjectStore

LAYOUT = ClusterLayout("backups", "prod")
LOCK_KEY = lock_key(LAYOUT)
ALICE = RecoveryLock(recovery_id="first", by="alice", place="/state", since=START_TIME)
BOB = RecoveryLock(recovery_id="second", by="bob", place="/state", since=START_TIME)
CAROL = RecoveryLock(recovery_id="third", by="carol", place="/state", since=START_TIME)
DAVE = ALICE.model_copy(update={"by": "dave"})
ERIN = ALICE.model_copy(update={"by": "erin"})
RELEASED = ALICE.model_copy(update={"released_at": START_TIME})
Response = bytes | type[StoreError] | None


class Request(NamedTuple):
    store: str
    operation: Literal["get", "create", "delete"]
    key: str
    body: bytes = b""


@dataclass(frozen=True)
class Stores:
    """The contents of all stores, by store name and key, and the behavior that they share."""

    objects: frozenset[tuple[tuple[str, str], bytes]] = frozenset()
    names: tuple[str, ...] = ("main",)
    delete_error: type[StoreError] | None = None
    conflict_error: type[StoreError] = ObjectExists
    loses_responses: bool = False
    """The client sends each write a second time, and reports a timeout for each deletion."""

    def with_record(self, record: RecoveryLock) -> Stores:
        return replace(self, objects=frozenset(((name, LOCK_KEY), canonical_json(record)) for name in self.names))

    def serve(self, request: Request) -> tuple[Stores, Response]:
        objects = dict(self.objects)
        name = (request.store, request.key)
        if request.operation == "get":
            return self, objects.get(name, ObjectMissing)
        if request.operation == "delete":
            if self.delete_error:
                return self, self.delete_error
            objects.pop(name, None)
            return replace(self, objects=frozenset(objects.items())), StoreUnreachable if self.loses_responses else None
        if name in objects:
            return self, self.conflict_error
        return replace(self, objects=self.objects | {(name, request.body)}), None


class Paused(BaseException):
    """Stops a process at its first request that has no response yet."""


class ReplayedStore(FakeObjectStore):
    """Passes requests for lock records to `send`. The store is otherwise empty."""

    def __init__(self, name: str, send: Callable[[Request], Response], *, repeats_writes: bool) -> None:
        super().__init__()
        self._name = name
        self._send = send
        self._repeats_writes = repeats_writes

    def url(self, key: str = "") -> str:
        return f"fake://{self._name}/{key}"

    def get(self, key: str, *, limit_bytes: int) -> Response:
        if not key.startswith(LAYOUT.recoveries):
            return super().get(key, limit_bytes=limit_bytes)
        return self._call(Request(self._name, "get", key))

    def put(self, key: str, body: bytes, *, if_absent: bool) -> None:
        assert if_absent, "the lock must never be written unconditionally"
        self._call(Request(self._name, "create", key, body))

    def delete(self, key: str) -> None:
        self._call(Request(self._name, "delete", key))

    def _call(self, request: Request) -> Response:
        if self._repeats_writes and request.operation == "create":
            self._send(request)
        response = self._send(request)
        if isinstance(response, type):
            raise response("the request failed")
        return response


def open_archive(names: Sequence[str], send: Callable[[Request], Response], *, repeats_writes: bool = False) -> Archive:
    context = fake_context()
    main, *copies = (
        Archive(ReplayedStore(name, send, repeats_writes=repeats_writes), LAYOUT, context, name=name) for name in names
    )
    return replace(main, copies=tuple(copies))


@dataclass(frozen=True)
class Process:
    lock: RecoveryLock
    acquires: bool = True
    force_unlock: bool = False
    releases: bool = False


@dataclass
class Progress:
    has_acquired: bool = False
    taken_from: RecoveryLock | None = None
    requests: list[Request] = field(default_factory=list)
    """The requests that have no response. The first is the next request of the process."""


@cache
def replay(process: Process, responses: tuple[Response, ...], names: tuple[str, ...], repeats_writes: bool) -> Progress:
    progress = Progress()
    remaining = list(responses)

    def send(request: Request) -> Response:
        if remaining:
            return remaining.pop(0)
        progress.requests.append(request)
        raise Paused

    archive = open_archive(names, send, repeats_writes=repeats_writes)
    with suppress(Paused, RecoveryLocked):
        if process.acquires:
            progress.taken_from = acquire_lock(archive, process.lock, force_unlock=process.force_unlock).taken_from
            progress.has_acquired = True
        if process.releases:
            assert release_all_locks(archive, process.lock.recovery_id) == []
    return progress


@cache
def holder_in(stores: Stores) -> RecoveryLock | None:
    return read_lock(open_archive(stores.names, lambda request: stores.serve(request)[1]))


def explore(stores: Stores, processes: Sequence[Process]) -> Iterator[tuple[Stores, list[Progress]]]:
    """Yield every reachable state once."""
    start = (stores, ((),) * len(processes))
    seen = {start}
    pending = [start]
    while pending:
        stores, histories = pending.pop()
        progresses = [
            replay(process, history, stores.names, stores.loses_responses)
            for process, history in zip(processes, histories, strict=True)
        ]
        yield stores, progresses
        for index, progress in enumerate(progresses):
            if progress.requests:
                changed, response = stores.serve(progress.requests[0])
                state = (changed, (*histories[:index], (*histories[index], response), *histories[index + 1 :]))
                if state not in seen:
                    seen.add(state)
                    pending.append(state)


@pytest.fixture(autouse=True)
def read_stores_in_order(monkeypatch: pytest.MonkeyPatch) -> None:
    """Replace the parallel reads of several stores, because a replay needs a fixed order of requests."""

    def read_now(_call_store: object, store: Archive, read: Callable[[Archive], object]) -> Future[object]:
        future: Future[object] = Future()
        future.set_result(read(store))
        return future

    monkeypatch.setattr(fallback, "start_call", read_now)


STORES_THAT_DENY_DELETION = {
    "deletion denied": Stores(delete_error=StoreDenied),
    "create-only credentials": Stores(delete_error=StoreDenied, conflict_error=StoreDenied),
    "immutable": Stores(delete_error=ObjectLocked, conflict_error=ObjectLocked),
}
STORES = {"ordinary": Stores(), "lost responses": Stores(loses_responses=True), **STORES_THAT_DENY_DELETION}
TWO_STORES = Stores(names=("main", "offsite"))
every_store = pytest.mark.parametrize("stores", STORES.values(), ids=STORES)


def check_exclusion(stores: Stores, processes: Sequence[Process]) -> set[str | None]:
    """Check that a process that acquires and keeps the lock remains its holder, and return the final holders.

    Only a takeover or a release of the same recovery can end that.
    """
    final_holders = set()
    for state, progresses in explore(stores, processes):
        holder = holder_in(state)
        for process, progress in zip(processes, progresses, strict=True):
            if progress.has_acquired and not any(
                other.lock.recovery_id == process.lock.recovery_id
                and (other.releases or (other.force_unlock and other is not process))
                for other in processes
            ):
                assert holder == process.lock, state
        if not any(progress.requests for progress in progresses):
            final_holders.add(holder and holder.by)
    return final_holders


@every_store
@pytest.mark.parametrize("has_released_record", [False, True])
def test_exactly_one_of_three_recoveries_acquires_a_free_lock(stores: Stores, has_released_record: bool) -> None:
    if has_released_record:
        stores = stores.with_record(RELEASED)

    assert check_exclusion(stores, [Process(ALICE), Process(BOB), Process(CAROL)]) == {"alice", "bob", "carol"}


@every_store
def test_a_short_recovery_does_not_let_two_others_acquire_the_lock(stores: Stores) -> None:
    processes = [Process(ALICE, releases=True), Process(BOB), Process(CAROL)]

    assert check_exclusion(stores, processes) == {None, "bob", "carol"}


@pytest.mark.parametrize("stores", STORES_THAT_DENY_DELETION.values(), ids=STORES_THAT_DENY_DELETION)
def test_two_release_records_of_one_recovery_do_not_release_the_next_recovery(stores: Stores) -> None:
    """A store that allows the deletion gives no such guarantee, because a deletion is not conditional."""
    release = Process(ALICE, acquires=False, releases=True)

    assert check_exclusion(stores.with_record(ALICE), [release, release, Process(BOB)]) == {None, "bob"}


@every_store
def test_a_late_takeover_does_not_replace_the_next_recovery(stores: Stores) -> None:
    processes = [Process(ALICE, acquires=False, releases=True), Process(DAVE, force_unlock=True), Process(BOB)]

    assert check_exclusion(stores.with_record(ALICE), processes) == {None, "bob", "dave"}


@every_store
def test_only_one_process_takes_the_lock_from_a_holder(stores: Stores) -> None:
    processes = [Process(DAVE, force_unlock=True), Process(ERIN, force_unlock=True)]

    outcomes = {
        tuple(progress.taken_from and progress.taken_from.by for progress in progresses)
        for _, progresses in explore(stores.with_record(ALICE), processes)
    }

    assert ("alice", "alice") not in outcomes
    assert {("alice", "dave"), ("erin", "alice")} <= outcomes


def test_exactly_one_of_two_recoveries_acquires_the_lock_in_two_stores() -> None:
    assert check_exclusion(TWO_STORES, [Process(ALICE), Process(BOB)]) == {"alice", "bob"}


def test_a_release_in_two_stores_does_not_let_two_recoveries_acquire_the_lock() -> None:
    processes = [Process(ALICE, acquires=False, releases=True), Process(BOB), Process(CAROL)]

    assert check_exclusion(TWO_STORES.with_record(ALICE), processes) == {None, "bob", "carol"}
