"""Execute a confirmed object restore plan, and verify that the restored objects persist.

1. Dependencies are restored first: CRDs, owners, a pod's PriorityClass and a StatefulSet's PVCs. Otherwise, an object
   could be rejected, be garbage collected or start on empty volumes. Independent objects are written concurrently.
2. Objects that the server cannot accept yet are retried after the others. For example, a webhook may depend on a pod
   that is being restored, or a terminating object may still have the same name.
3. A slow request delays only the objects that depend on it. A request that timed out may have succeeded, so the object
   is read before each of a limited number of retries.
4. An object that was edited after planning is planned and confirmed again, up to a few times, instead of overwritten.
5. After `RECHECK_DELAY_SECONDS`, each created object must still exist.

Only changes that were shown to the user are written, and an object is never written twice. A GitOps tool can therefore
restore objects at the same time, and a second run continues an interrupted run.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import timedelta
from functools import partial
from typing import Any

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
from etcd_dr.workflows.objects.call_pool import Calls, Ended
from etcd_dr.workflows.objects.draft import Draft
from etcd_dr.workflows.objects.find import FoundObjects
from etcd_dr.workflows.objects.plan import RestoreTerms, plan_restore
from etcd_dr.workflows.objects.write import Attempts, Namespaces, ObjectWriter, Waits

LOOK_AGAIN_SECONDS = 20.0
_ROUND_SECONDS = 2.0
_MOST_SECONDS = 90.0
"""How long to keep retrying the remaining objects when no object makes progress."""
_SLOW_TRIES = 3
_MANY = 10
_MOST_TIMES = 3


def _webhooks_for(resource: Resource, server: ObjectServer) -> tuple[str, ...]:
    """Return the CONFIGURATION/WEBHOOK names of the admission webhooks whose rules match creating a resource.

    Webhook selectors are not evaluated. Configurations that the user cannot read are skipped.
    """
    criteria = (("operations", "CREATE"), ("apiGroups", resource.group), ("resources", resource.plural))

    def matches_rule(rule: Mapping[str, Any]) -> bool:
        return all({"*", "*/*", value} & set(rule.get(name) or ()) for name, value in criteria)

    names: list[str] = []
    for kind in WEBHOOK_KINDS:
        with suppress(KubernetesError):
            configurations = server.resources().of_kind("admissionregistration.k8s.io", kind)
            if configurations is None:
                continue
            for configuration in list(server.list(configurations)):
                names += [
                    f"{configuration['metadata']['name']}/{webhook['name']}"
                    for webhook in configuration.get("webhooks") or ()
                    if any(map(matches_rule, webhook.get("rules") or ()))
                ]
    return tuple(names)


@dataclass(frozen=True, slots=True)
class RestorePorts:
    """The dependencies and concurrency settings of an object restore.

    `report_progress` receives each new reason for waiting, and a summary if the restore is interrupted. Up to
    `concurrency` objects are written at a time. If no write finishes for `slow_seconds`, additional writes start.
    """

    server: ObjectServer
    pause: Pause
    context: Context
    tell: Callable[[str], object] = lambda _: None
    at_once: int = 8
    slow_seconds: float = 5.0


def restore_objects(plan: Sequence[Planned], *, ports: RestorePorts) -> tuple[Restored, ...]:
    """Execute a plan's writes and return their results in plan order.

    Raises Cancelled on cancellation, and ApiUnreachable if the API server is down. Objects that were already restored
    are kept.
    """
    run = _Run(ports, [planned for planned in plan if planned.action.writes])
    try:
        with ports.context.cancellation.on_cancel(run.calls.wake):
            run.carry_out()
    except (ApiUnreachable, Cancelled):
        run.end_calls()
        done = sum(result.outcome.is_done for result in run.results.values())
        ports.tell(f"{count(done, 'object')} restored before the interruption")
        raise
    finally:
        run.calls.close()
    return tuple(run.results[planned.identity] for planned in run.plan)


class _Run:
    """The state of one restore. Only the calling thread updates this state, while worker threads send the requests."""

    def __init__(self, ports: RestorePorts, plan: Sequence[Planned]) -> None:
        writer = ObjectWriter(ports.server, ports.pause, ports.context, ports.server.resources())
        self.ports = ports
        self.plan = plan
        self.attempts = Attempts(ports.server, writer)
        self.namespaces = Namespaces(ports.server, writer)
        self.calls = Calls(self._attempt, at_once=ports.at_once, slow_seconds=ports.slow_seconds)
        self.results: dict[Identity, Restored] = {}
        self._planned = {planned.identity: planned for planned in plan}
        self._holds: dict[Identity, Hold] = {}
        self._unanswered: Counter[Identity] = Counter()
        self._slow: list[Identity] = []
        self._failed: set[Identity] = set()
        self._ends_at = 0.0
        self._told: set[str] = set()

    def carry_out(self) -> None:
        """Restore all objects, and retry blocked objects for as long as the restore makes progress."""
        clock = self.ports.context.clock
        self._round(self.plan)
        self._ends_at = clock.monotonic() + _MOST_SECONDS
        while waiting := [planned for planned in self.plan if planned.identity not in self.results]:
            if all(planned.identity in self.calls.running for planned in waiting):
                self._hear()
                continue
            if clock.monotonic() >= self._ends_at:
                if not self.calls.running:
                    break
                self._hear()  # Running calls may still succeed. Start no new attempts, or the loop would never finish.
                continue
            self.ports.pause(_ROUND_SECONDS)
            self.namespaces.look_again()
            self._round(waiting)
        for planned in waiting:
            blocker = self._holds.get(planned.identity, Hold())
            self.results[planned.identity] = Restored(planned, Outcome.WAITS, blocker.cause, way_on=blocker.way_on)
        self._tell_slow()

    def end_calls(self) -> None:
        """Wait for the calls that are about to finish, so that the reported progress is accurate."""
        while self.calls.brisk:
            with suppress(ApiUnreachable, Cancelled):
                self._take(self.calls.wait())

    def _attempt(self, identity: Identity) -> Restored:
        self.namespaces.need(identity.namespace)
        return self.attempts.bring_back(self._planned[identity])

    def _round(self, plan: Iterable[Planned]) -> None:
        """Try each object once."""
        unfinished: set[Identity] = set()
        for wave in waves(plan):
            for planned in wave:
                while self.calls.is_full:
                    self._hear()
                self.ports.context.raise_if_cancelled()
                if planned.identity not in self.calls.running and self._may_begin(planned, unfinished):
                    self.calls.begin(planned.identity)
            while self.calls.brisk:
                self._hear()
            unfinished |= {planned.identity for planned in wave if planned.identity not in self.results}
        self._tell_why()

    def _may_begin(self, planned: Planned, unfinished: Container[Identity]) -> bool:
        """Return whether an object's dependencies are restored. If not, record the object as blocked or failed."""
        stored = planned.found
        if failed := next((dependency for dependency in needed(stored) if dependency in self._failed), None):
            self._failed.add(planned.identity)
            self._keep(
                Restored(planned, Outcome.FAILED, f"the object depends on {failed}, which could not be restored")
            )
            return False
        earlier = next(
            (dependency for dependency in (*needed(stored), *owners(stored)) if dependency in unfinished), None
        )
        if earlier is not None:
            self._holds[planned.identity] = self._holds.get(earlier, Hold())._replace(
                cause=f"{earlier} must be restored first"
            )
        return earlier is None

    def _hear(self) -> None:
        """Wait briefly for a call to finish, and process its outcome.

        Raises Cancelled on cancellation, and ApiUnreachable if the API server is down.
        """
        self._take(self.calls.wait())
        self.ports.context.raise_if_cancelled()

    def _take(self, completed: Ended[Identity, Restored] | None) -> None:
        if completed is None:
            for identity in self.calls.running:
                self._holds[identity] = Hold("the API server has not responded yet, possibly because of a slow webhook")
            return
        if completed.was_slow and completed.key not in self._slow:
            self._slow.append(completed.key)
        if completed.result is not None:
            self._keep(completed.result)
        elif isinstance(completed.error, Waits):
            blocker = self._holds[completed.key] = completed.error.hold
            self._unanswered[completed.key] += completed.error.is_slow
            if self._unanswered[completed.key] >= _SLOW_TRIES:
                self._keep(Restored(self._planned[completed.key], Outcome.WAITS, blocker.cause, way_on=blocker.way_on))
        elif completed.error is not None:
            raise completed.error

    def _keep(self, result: Restored) -> None:
        """Record an object's final result. This counts as progress, so it extends the retry deadline."""
        identity = result.planned.identity
        self.results[identity] = result
        self._ends_at = self.ports.context.clock.monotonic() + _MOST_SECONDS
        if result.outcome is Outcome.FAILED and result.planned.action is ObjectAction.CREATE:
            self._failed.add(identity)

    def _tell_why(self) -> None:
        first = next((planned.identity for planned in self.plan if planned.identity not in self.results), None)
        if first is None:
            return
        blocker = self._holds[first]
        message = hint(plain(f"waiting to restore {first}: {blocker.cause}"), blocker.way_on)
        if message not in self._told:  # A webhook that times out alternates between two messages.
            self._told.add(message)
            self.ports.tell(message)

    def _tell_slow(self) -> None:
        if not self._slow:
            return
        server = self.ports.server
        first = self._slow[0]
        resource = server.resources().of(self._planned[first].found)
        webhooks = _webhooks_for(resource, server) if resource is not None else ()
        more = f" and {count(len(self._slow) - 1, 'other object')}" if len(self._slow) > 1 else ""
        message = (
            f"Admission webhooks that may have caused the delay: {', '.join(webhooks)}" if webhooks else SLOW_WAY_ON
        )
        self.ports.tell(hint(plain(f"The API server was slow to respond to the requests for {first}{more}."), message))


def look_again(results: Iterable[Restored], *, server: ObjectServer) -> tuple[Restored, ...]:
    """Return the results, updated to flag created objects that have since been deleted or replaced."""
    results = tuple(results)
    resources = server.resources()
    by_collection: defaultdict[tuple[Resource, str], list[Restored]] = defaultdict(list)
    for result in results:
        resource = resources.of(result.planned.found)
        if result.outcome is Outcome.CREATED and resource is not None:
            by_collection[resource, result.planned.found.namespace].append(result)
    rechecked: dict[Identity, Restored] = {}
    for (resource, namespace), created in by_collection.items():
        find = _finder(server, resource, namespace, is_for_many=len(created) >= _MANY)
        rechecked |= {result.planned.identity: _seen_again(result, find) for result in created}
    return tuple(rechecked.get(result.planned.identity, result) for result in results)


def _finder(
    server: ObjectServer, resource: Resource, namespace: str, *, is_for_many: bool
) -> Callable[[str], Document | None]:
    """Return a function that gets a live object by name. With `use_list`, one list request prefetches all objects."""
    if is_for_many:
        with suppress(KubernetesError):  # A user without `list` permission may still have `get` permission.
            listed = {live["metadata"]["name"]: live for live in server.list(resource, namespace, only_metadata=True)}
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
    """The results of a restore and its final plan, which includes any entries that were planned again."""

    plan: tuple[Planned, ...]
    results: tuple[Restored, ...]


def carry_out_confirmed(
    plan: Sequence[Planned],
    matches: FoundObjects,
    *,
    server: ObjectServer,
    terms: RestoreTerms,
    write: Callable[[Sequence[Planned]], Sequence[Restored]],
    confirms: Callable[[Sequence[Planned]], bool],
) -> CarriedOut:
    """Execute a confirmed plan for `matches`, and plan again for objects that were edited in the meantime.

    `confirm` shows a new plan and returns whether the user accepts it. If the user declines, the edited objects get the
    outcome `changed-since`, with their current differences.
    """
    final_plan = {planned.identity: planned for planned in plan}
    results: dict[Identity, Restored] = {result.planned.identity: result for result in write(plan)}
    for _ in range(_MOST_TIMES):
        edited = {identity for identity, result in results.items() if result.outcome is Outcome.CHANGED_SINCE}
        if not edited:
            break
        objects = tuple(stored for stored in matches.objects if stored.identity in edited)
        new_plan = plan_restore(replace(matches, objects=objects, deletions={}), server=server, terms=terms)
        to_write = [planned for planned in new_plan if planned.action.writes]
        if to_write and not confirms(new_plan):
            reasons = {planned.identity: planned.reason for planned in new_plan}
            results |= {identity: replace(results[identity], detail=reasons.get(identity, "")) for identity in edited}
            break
        final_plan |= {planned.identity: planned for planned in new_plan}
        for identity in edited:  # Objects that will no longer be written appear only in the plan.
            del results[identity]
        results |= {result.planned.identity: result for result in (write(to_write) if to_write else ())}
    return CarriedOut(tuple(final_plan.values()), tuple(results.values()))


def carry_out_for_good(
    draft: Draft, *, terms: RestoreTerms, ports: RestorePorts, confirms: Callable[[Sequence[Planned]], bool]
) -> CarriedOut:
    """Execute a confirmed draft, wait briefly, and check that the created objects still exist.

    See `execute_confirmed_plan` for `confirm`, and `restore_objects` for the errors.
    """
    clock = ports.context.clock
    started = ports.context.clock.monotonic()
    write = partial(restore_objects, ports=ports)
    done = carry_out_confirmed(
        draft.plan, draft.found, server=ports.server, terms=terms, write=write, confirms=confirms
    )
    created_count = sum(result.outcome is Outcome.CREATED for result in done.results)
    if created_count:
        elapsed = duration(timedelta(seconds=clock.monotonic() - started))
        ports.tell(
            f"{count(created_count, 'object')} created in {elapsed}; waiting {LOOK_AGAIN_SECONDS:g} s to check "
            "for unexpected deletions"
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
