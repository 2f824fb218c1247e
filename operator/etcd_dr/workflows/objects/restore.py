"""Carry out the plan of a restore that a person has confirmed, many objects at a time, and look whether all of it
stays.

1. What an object needs comes first: its definition and its owners, the priority class of a pod, the claims of a
   StatefulSet. It would be refused or collected again, or start on empty disks. Objects that do not need one another go
   out beside each other.
2. What cannot be taken yet is tried again after the rest: a webhook may be served by a pod that is restored here, and a
   name may still be held by what is being deleted.
3. An object that the server is slow with holds up nothing but what needs it. It may have been written all the same, so
   it is looked at before it is tried again, and that a few times only.
4. What somebody edited in between is left as it is, looked at afresh, planned anew and shown again, a few times at
   most: whoever goes on editing it is asked instead of raced.
5. "Created" is not "stays": after `LOOK_AGAIN_SECONDS` each new object must still be there.

What is written is what was compared and shown. What is there already is never written twice: a GitOps tool may restore
at the same moment, and a second run begins where the first one ended.

Calls run beside each other (`Calls`), and a slow one holds up nothing but its own thread. All decisions are made in the
thread that began them. No thread keeps the process: a person who pressed Ctrl-C does not wait for a server that does
not answer.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Container, Hashable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import timedelta
from functools import partial
from queue import Empty, SimpleQueue
from threading import Thread
from typing import Any, Generic, NamedTuple, TypeVar

from etcd_dr.domain.left_behind import WEBHOOK_KINDS
from etcd_dr.domain.objects.holds import SLOW_WAY_ON, Hold
from etcd_dr.domain.objects.plan import ObjectAction, Outcome, Planned, Restored, needed, owners, waves
from etcd_dr.domain.objects.resources import Resource
from etcd_dr.domain.objects.stored import Identity
from etcd_dr.domain.text import count, duration, plain
from etcd_dr.errors import ApiUnreachable, Cancelled, KubernetesError
from etcd_dr.hints import hint
from etcd_dr.ports.context import Context, Pause
from etcd_dr.ports.kubernetes import Document, ObjectServer
from etcd_dr.workflows.objects.draft import Draft
from etcd_dr.workflows.objects.find import FoundObjects
from etcd_dr.workflows.objects.plan import RestoreTerms, plan_restore
from etcd_dr.workflows.objects.write import Attempts, Namespaces, ObjectWriter, Waits

_SLOW_ONES = 4

Key = TypeVar("Key", bound=Hashable)
Result = TypeVar("Result")
LOOK_AGAIN_SECONDS = 20.0
_ROUND_SECONDS = 2.0
_MOST_SECONDS = 90.0
"""How long the rest is tried again while nothing more succeeds."""
_SLOW_TRIES = 3
_MANY = 10
_MOST_TIMES = 3


class Ended(NamedTuple, Generic[Key, Result]):
    """How one call ended: with a result, or with what it raised."""

    key: Key
    result: Result | None
    error: Exception | None
    was_slow: bool = False


class Calls(Generic[Key, Result]):
    """Runs one function for many keys. To be used from one thread, but for `wake`."""

    def __init__(self, call: Callable[[Key], Result], *, at_once: int, slow_seconds: float) -> None:
        self._call = call
        self._at_once = at_once
        self._slow_seconds = slow_seconds
        self._to_do: SimpleQueue[Key | None] = SimpleQueue()
        self._done: SimpleQueue[Ended[Key, Result] | None] = SimpleQueue()
        self._threads = 0
        self.running: set[Key] = set()
        self.brisk: set[Key] = set()
        """Those that run and are not slow."""

    @property
    def is_full(self) -> bool:
        return len(self.brisk) >= self._at_once or len(self.running) >= self._at_once * _SLOW_ONES

    def begin(self, key: Key) -> None:
        self.running.add(key)
        self.brisk.add(key)
        if len(self.running) > self._threads:
            self._threads += 1
            Thread(target=self._work, name=f"call-{self._threads}", daemon=True).start()
        self._to_do.put(key)

    def wait(self) -> Ended[Key, Result] | None:
        """Return the next call that has ended; None where none did in time, or `wake` was called."""
        try:
            ended = self._done.get(timeout=self._slow_seconds)
        except Empty:
            self.brisk.clear()
            return None
        if ended is None:
            return None
        was_slow = ended.key not in self.brisk
        self.running.discard(ended.key)
        self.brisk.discard(ended.key)
        return ended._replace(was_slow=was_slow)

    def wake(self) -> None:
        """End a `wait` at once. Safe from any thread."""
        self._done.put(None)

    def close(self) -> None:
        """Let the threads end, each after what it does now."""
        for _ in range(self._threads):
            self._to_do.put(None)

    def _work(self) -> None:
        while (key := self._to_do.get()) is not None:
            try:
                ended = Ended(key, self._call(key), None)
            except Exception as error:  # noqa: BLE001 - it is raised again where the calls were begun
                ended = Ended(key, None, error)
            self._done.put(ended)


def _webhooks_for(resource: Resource, server: ObjectServer) -> tuple[str, ...]:
    """Return CONFIGURATION/WEBHOOK for each that is meant for new objects of a kind; their selectors may leave some out.

    Empty where a person may not read them.
    """
    meant = (("operations", "CREATE"), ("apiGroups", resource.group), ("resources", resource.plural))

    def is_asked(rule: Mapping[str, Any]) -> bool:
        return all({"*", "*/*", wanted} & set(rule.get(name) or ()) for name, wanted in meant)

    found: list[str] = []
    for kind in WEBHOOK_KINDS:
        with suppress(KubernetesError):
            configurations = server.resources().of_kind("admissionregistration.k8s.io", kind)
            found += [
                f"{each['metadata']['name']}/{webhook['name']}"
                for each in (server.list(configurations) if configurations is not None else ())
                for webhook in each.get("webhooks") or ()
                if any(map(is_asked, webhook.get("rules") or ()))
            ]
    return tuple(found)


@dataclass(frozen=True, slots=True)
class RestorePorts:
    """What a restore works with. `tell` is given what is waited for, once each time it changes, and how far it came where it is
    stopped. So many objects are written `at_once`; where none of them ends for `slow_seconds`, others begin."""

    server: ObjectServer
    pause: Pause
    context: Context
    tell: Callable[[str], object] = lambda _: None
    at_once: int = 8
    slow_seconds: float = 5.0


def restore_objects(plan: Sequence[Planned], *, ports: RestorePorts) -> tuple[Restored, ...]:
    """Bring back what the plan says, and return what became of it, in the plan's order. Raises Cancelled, and ApiUnreachable
    where the server is gone; what was made until then stays."""
    run = _Run(ports, [each for each in plan if each.action.writes])
    try:
        with ports.context.cancellation.on_cancel(run.calls.wake):
            run.carry_out()
    except (ApiUnreachable, Cancelled):
        run.end_calls()
        done = sum(each.outcome.is_done for each in run.results.values())
        ports.tell(f"{count(done, 'object')} restored before the interruption")
        raise
    finally:
        run.calls.close()
    return tuple(run.results[each.identity] for each in run.plan)


class _Run:
    """One restore. All that it knows is changed in the thread of its caller; only the attempts run in others."""

    def __init__(self, ports: RestorePorts, plan: Sequence[Planned]) -> None:
        writer = ObjectWriter(ports.server, ports.pause, ports.context, ports.server.resources())
        self.ports = ports
        self.plan = plan
        self.attempts = Attempts(ports.server, writer)
        self.namespaces = Namespaces(ports.server, writer)
        self.calls = Calls(self._attempt, at_once=ports.at_once, slow_seconds=ports.slow_seconds)
        self.results: dict[Identity, Restored] = {}
        self._planned = {each.identity: each for each in plan}
        self._holds: dict[Identity, Hold] = {}
        self._unanswered: Counter[Identity] = Counter()
        self._slow: list[Identity] = []
        self._failed: set[Identity] = set()
        self._ends_at = 0.0
        self._told: set[str] = set()

    def carry_out(self) -> None:
        """Bring back everything, in rounds while that helps."""
        clock = self.ports.context.clock
        self._round(self.plan)
        self._ends_at = clock.monotonic() + _MOST_SECONDS
        while waiting := [each for each in self.plan if each.identity not in self.results]:
            if all(each.identity in self.calls.running for each in waiting):
                self._hear()
                continue
            if clock.monotonic() >= self._ends_at:
                if not self.calls.running:
                    break
                self._hear()  # what is on its way may still succeed; with new tries beside it, this would never end
                continue
            self.ports.pause(_ROUND_SECONDS)
            self.namespaces.look_again()
            self._round(waiting)
        for each in waiting:
            hold = self._holds.get(each.identity, Hold())
            self.results[each.identity] = Restored(each, Outcome.WAITS, hold.cause, way_on=hold.way_on)
        self._tell_slow()

    def end_calls(self) -> None:
        """Hear how those calls end that are about to, so that what is told of them is true."""
        while self.calls.brisk:
            with suppress(ApiUnreachable, Cancelled):
                self._take(self.calls.wait())

    def _attempt(self, identity: Identity) -> Restored:
        self.namespaces.need(identity.namespace)
        return self.attempts.bring_back(self._planned[identity])

    def _round(self, plan: Iterable[Planned]) -> None:
        """Try each object once."""
        late: set[Identity] = set()
        for wave in waves(plan):
            for planned in wave:
                while self.calls.is_full:
                    self._hear()
                self.ports.context.raise_if_cancelled()
                if planned.identity not in self.calls.running and self._may_begin(planned, late):
                    self.calls.begin(planned.identity)
            while self.calls.brisk:
                self._hear()
            late |= {each.identity for each in wave if each.identity not in self.results}
        self._tell_why()

    def _may_begin(self, planned: Planned, late: Container[Identity]) -> bool:
        """Whether all is there that comes before an object."""
        found = planned.found
        if lacking := next((each for each in needed(found) if each in self._failed), None):
            self._failed.add(planned.identity)
            self._keep(
                Restored(planned, Outcome.FAILED, f"the object depends on {lacking}, which could not be restored")
            )
            return False
        earlier = next((each for each in (*needed(found), *owners(found)) if each in late), None)
        if earlier is not None:
            self._holds[planned.identity] = self._holds.get(earlier, Hold())._replace(
                cause=f"{earlier} must be restored first"
            )
        return earlier is None

    def _hear(self) -> None:
        """Wait until a call ends, or none does for a while. Raises Cancelled, and ApiUnreachable where the server is gone."""
        self._take(self.calls.wait())
        self.ports.context.raise_if_cancelled()

    def _take(self, ended: Ended[Identity, Restored] | None) -> None:
        if ended is None:
            for each in self.calls.running:
                self._holds[each] = Hold("the API server has not responded yet, possibly because of a slow webhook")
            return
        if ended.was_slow and ended.key not in self._slow:
            self._slow.append(ended.key)
        if ended.result is not None:
            self._keep(ended.result)
        elif isinstance(ended.error, Waits):
            hold = self._holds[ended.key] = ended.error.hold
            self._unanswered[ended.key] += ended.error.is_slow
            if self._unanswered[ended.key] >= _SLOW_TRIES:
                self._keep(Restored(self._planned[ended.key], Outcome.WAITS, hold.cause, way_on=hold.way_on))
        elif ended.error is not None:
            raise ended.error

    def _keep(self, result: Restored) -> None:
        """Note how an object ended. While that happens, there is hope for the others."""
        identity = result.planned.identity
        self.results[identity] = result
        self._ends_at = self.ports.context.clock.monotonic() + _MOST_SECONDS
        if result.outcome is Outcome.FAILED and result.planned.action is ObjectAction.CREATE:
            self._failed.add(identity)

    def _tell_why(self) -> None:
        first = next((each.identity for each in self.plan if each.identity not in self.results), None)
        if first is None:
            return
        hold = self._holds[first]
        why = hint(plain(f"waiting to restore {first}: {hold.cause}"), hold.way_on)
        if why not in self._told:  # a webhook that runs into its timeout is slow and refuses, in turns
            self._told.add(why)
            self.ports.tell(why)

    def _tell_slow(self) -> None:
        if not self._slow:
            return
        server = self.ports.server
        first = self._slow[0]
        resource = server.resources().of(self._planned[first].found)
        asked = _webhooks_for(resource, server) if resource is not None else ()
        more = f" and {count(len(self._slow) - 1, 'other object')}" if len(self._slow) > 1 else ""
        why = f"Admission webhooks that may have caused the delay: {', '.join(asked)}" if asked else SLOW_WAY_ON
        self.ports.tell(hint(plain(f"The API server was slow to respond to the requests for {first}{more}."), why))


def look_again(results: Iterable[Restored], *, server: ObjectServer) -> tuple[Restored, ...]:
    """Return the results; what was created and is another object by now, or none, is gone again."""
    results = tuple(results)
    resources = server.resources()
    alike: defaultdict[tuple[Resource, str], list[Restored]] = defaultdict(list)
    for each in results:
        resource = resources.of(each.planned.found)
        if each.outcome is Outcome.CREATED and resource is not None:
            alike[resource, each.planned.found.namespace].append(each)
    seen: dict[Identity, Restored] = {}
    for (resource, namespace), created in alike.items():
        find = _finder(server, resource, namespace, is_for_many=len(created) >= _MANY)
        seen |= {each.planned.identity: _seen_again(each, find) for each in created}
    return tuple(seen.get(each.planned.identity, each) for each in results)


def _finder(
    server: ObjectServer, resource: Resource, namespace: str, *, is_for_many: bool
) -> Callable[[str], Document | None]:
    """Return what finds an object of a collection by its name: of many that are looked for, all are asked for at once."""
    if is_for_many:
        with suppress(KubernetesError):  # who may not list may be allowed to get
            listed = {each["metadata"]["name"]: each for each in server.list(resource, namespace, only_metadata=True)}
            return listed.get
    return lambda name: server.get(resource, namespace, name)


def _seen_again(result: Restored, find: Callable[[str], Document | None]) -> Restored:
    try:
        live = find(result.planned.found.name)
    except KubernetesError as error:
        return replace(result, detail=f"cannot verify that the object still exists: {error.message}")
    if live is None:
        return result.gone_again(
            "the object was deleted again after the restore; check the namespace's events for the cause"
        )
    if live["metadata"].get("uid") != result.uid:
        return result.gone_again("the object was replaced by another object with the same name")
    return result


@dataclass(frozen=True, slots=True)
class CarriedOut:
    """What became of a plan. In `plan`, what was planned again stands as it was in the end."""

    plan: tuple[Planned, ...]
    results: tuple[Restored, ...]


def carry_out_confirmed(
    plan: Sequence[Planned],
    found: FoundObjects,
    *,
    server: ObjectServer,
    terms: RestoreTerms,
    write: Callable[[Sequence[Planned]], Sequence[Restored]],
    confirms: Callable[[Sequence[Planned]], bool],
) -> CarriedOut:
    """Write a confirmed plan. `found` is what it was made for; `confirms` shows a new plan and returns whether it may be written.

    What was edited and is not confirmed again ends as `changed-since`, with what differs now.
    """
    planned = {each.identity: each for each in plan}
    results: dict[Identity, Restored] = {each.planned.identity: each for each in write(plan)}
    for _ in range(_MOST_TIMES):
        edited = {name for name, each in results.items() if each.outcome is Outcome.CHANGED_SINCE}
        if not edited:
            break
        objects = tuple(each for each in found.objects if each.identity in edited)
        anew = plan_restore(replace(found, objects=objects, deletions={}), server=server, terms=terms)
        to_write = [each for each in anew if each.action.writes]
        if to_write and not confirms(anew):
            reasons = {each.identity: each.reason for each in anew}
            results |= {name: replace(results[name], detail=reasons.get(name, "")) for name in edited}
            break
        planned |= {each.identity: each for each in anew}
        for name in edited:  # what needs no write any more, or cannot be done now, stands in the plan
            del results[name]
        results |= {each.planned.identity: each for each in (write(to_write) if to_write else ())}
    return CarriedOut(tuple(planned.values()), tuple(results.values()))


def carry_out_for_good(
    draft: Draft, *, terms: RestoreTerms, ports: RestorePorts, confirms: Callable[[Sequence[Planned]], bool]
) -> CarriedOut:
    """Write a confirmed draft, and look at what was created once more, a little later. `confirms` as above.

    Raises as `restore_objects`.
    """
    clock = ports.context.clock
    begun = ports.context.clock.monotonic()
    write = partial(restore_objects, ports=ports)
    done = carry_out_confirmed(
        draft.plan, draft.found, server=ports.server, terms=terms, write=write, confirms=confirms
    )
    made = sum(each.outcome is Outcome.CREATED for each in done.results)
    if made:
        took = duration(timedelta(seconds=clock.monotonic() - begun))
        ports.tell(
            f"{count(made, 'object')} created in {took}; waiting {LOOK_AGAIN_SECONDS:g} s to check for unexpected "
            "deletions"
        )
        try:
            ports.pause(LOOK_AGAIN_SECONDS)
        except Cancelled as error:
            error.next_step = (
                "Objects that were already created have been kept. To verify that they still exist, run the same "
                "command again."
            )
            raise
    return replace(done, results=look_again(done.results, server=ports.server))
