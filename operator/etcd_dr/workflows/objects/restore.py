"""Execute a confirmed object restore plan, and verify that the restored objects are not deleted again.

1. Dependencies are restored first: CRDs, owners, a pod's PriorityClass and a StatefulSet's PVCs. Without its
   dependencies, an object could be rejected, be garbage collected or start on empty volumes. Independent objects are
   written concurrently.
2. Objects that the server cannot accept yet are retried after the other objects. For example, a webhook may depend on a
   pod that is being restored, or a terminating object may still have the same name.
3. A slow request delays only the objects that depend on it. If a request times out, it is retried a limited number of
   times. The object is read before each retry, because the earlier request may have succeeded.
4. If an object was edited after the plan was made, it is not overwritten. Instead, the user is asked to confirm a new
   plan for that object. This is repeated at most a few times.
5. Each created object is checked to confirm that it still exists (recheck.py).
6. Each restored PVC is checked to confirm that it is bound to a volume.

Only changes that were shown to the user are written, and an object is never written twice. It is therefore safe for a
GitOps tool to restore objects at the same time, and an interrupted restore can be continued by running it again.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Container, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial

from etcd_dr.domain.objects.blockers import SLOW_SERVER_HINT, FailedWebhook, ObjectBlocker, parse_webhook_failure
from etcd_dr.domain.objects.plan import (
    ObjectAction,
    ObjectOutcome,
    ObjectRestoreResult,
    PlannedObject,
    owner_identities,
    prerequisites_of,
    split_into_waves,
)
from etcd_dr.domain.objects.stored import ObjectIdentity
from etcd_dr.domain.text import escape_unprintable, format_count, format_duration
from etcd_dr.errors import ApiUnreachable, Cancelled
from etcd_dr.hints import hint
from etcd_dr.ports.context import Context, Pause
from etcd_dr.ports.kubernetes import ObjectServer
from etcd_dr.workflows.objects.call_limiter import CallLimiter, CompletedCall
from etcd_dr.workflows.objects.claims import verify_claims
from etcd_dr.workflows.objects.draft import RestoreDraft
from etcd_dr.workflows.objects.find import MatchedObjects
from etcd_dr.workflows.objects.plan import ObjectRestoreOptions, plan_restore
from etcd_dr.workflows.objects.recheck import watch_for_deletions
from etcd_dr.workflows.objects.webhooks import webhook_failure_hint, webhooks_for
from etcd_dr.workflows.objects.write import NamespaceTracker, ObjectRestorer, ObjectWriter, RestoreBlocked

_ROUND_SECONDS = 2.0
_NO_PROGRESS_TIMEOUT_SECONDS = 90.0
_MAX_TIMEOUTS = 3
_MAX_REPLANS = 3


@dataclass(frozen=True, slots=True)
class ObjectRestorePorts:
    """Dependencies and concurrency settings for restoring objects."""

    server: ObjectServer
    pause: Pause
    context: Context
    report_progress: Callable[[str], object] = lambda _: None
    concurrency: int = 8
    slow_seconds: float = 5.0


def restore_objects(plan: Sequence[PlannedObject], *, ports: ObjectRestorePorts) -> tuple[ObjectRestoreResult, ...]:
    """Restore the objects in a plan, and return the results in the same order as the plan.

    Raises Cancelled if the restore is canceled, and ApiUnreachable if the API server is down. In both cases, the
    objects that were already restored remain in the cluster.
    """
    run = _ObjectRestoreRun(ports, [planned for planned in plan if planned.action.writes])
    try:
        with ports.context.cancellation.on_cancel(run.calls.wake):
            run.execute()
    except (ApiUnreachable, Cancelled):
        run.drain_calls()
        done = sum(result.outcome.is_done for result in run.results.values())
        ports.report_progress(f"{format_count(done, 'object')} restored before the interruption")
        raise
    return tuple(run.results[planned.identity] for planned in run.plan)


def _namespace_of(planned: PlannedObject) -> str:
    return planned.stored.name if planned.stored.builtin_kind == "Namespace" else planned.stored.namespace


class _ObjectRestoreRun:
    """The state of one restore. Only the calling thread updates this state, while worker threads send the requests."""

    def __init__(self, ports: ObjectRestorePorts, plan: Sequence[PlannedObject]) -> None:
        writer = ObjectWriter(ports.server, ports.pause, ports.context, ports.server.resources())
        self.ports = ports
        self.plan = plan
        self.restorer = ObjectRestorer(ports.server, writer)
        self.namespaces = NamespaceTracker(ports.server, writer)
        self.calls = CallLimiter(self._attempt, concurrency=ports.concurrency, slow_seconds=ports.slow_seconds)
        self.results: dict[ObjectIdentity, ObjectRestoreResult] = {}
        self._planned = {planned.identity: planned for planned in plan}
        self._blockers: dict[ObjectIdentity, ObjectBlocker] = {}
        self._timeout_counts: Counter[ObjectIdentity] = Counter()
        self._slow: list[ObjectIdentity] = []
        self._failed: set[ObjectIdentity] = set()
        self._deadline = 0.0
        self._reported: set[str] = set()

    def execute(self) -> None:
        clock = self.ports.context.clock
        self._run_round(self.plan)
        self._deadline = clock.monotonic() + _NO_PROGRESS_TIMEOUT_SECONDS
        while waiting := [planned for planned in self.plan if planned.identity not in self.results]:
            if all(planned.identity in self.calls.running for planned in waiting):
                self._wait_for_call()
                continue
            if clock.monotonic() >= self._deadline or self._is_deadlocked(waiting):
                if not self.calls.running:
                    break
                self._wait_for_call()  # Running calls may still succeed. Start no new attempts, or the loop would never finish.
                continue
            self.ports.pause(_ROUND_SECONDS)
            self.namespaces.clear_blocked()
            self._run_round(waiting)
        self._record_pending(waiting)
        self._report_slow_requests()

    def _failed_webhook(self, planned: PlannedObject) -> FailedWebhook | None:
        return parse_webhook_failure(self._blockers.get(planned.identity, ObjectBlocker()).cause)

    def _is_deadlocked(self, waiting: Sequence[PlannedObject]) -> bool:
        """Return whether all objects wait for namespaces whose own webhooks prevent their creation."""
        namespaces = set()
        for planned in waiting:
            # The conditions of a terminating namespace can quote a failure that has been fixed.
            if planned.stored.builtin_kind == "Namespace" and not planned.is_awaiting_deletion:
                failed = self._failed_webhook(planned)
                if failed is not None and failed.namespace == planned.stored.name:
                    namespaces.add(failed.namespace)
        return all(_namespace_of(planned) in namespaces for planned in waiting)

    def _record_pending(self, waiting: Sequence[PlannedObject]) -> None:
        namespaces = set(map(_namespace_of, waiting))
        failures = set(filter(None, map(self._failed_webhook, waiting)))
        hints = {failed: webhook_failure_hint(failed, namespaces, self.ports.server) for failed in failures}
        for planned in waiting:
            blocker = self._blockers.get(planned.identity, ObjectBlocker())
            failed = self._failed_webhook(planned)
            self.results[planned.identity] = ObjectRestoreResult(
                planned, ObjectOutcome.PENDING, blocker.cause, next_step=hints[failed] if failed else blocker.next_step
            )

    def drain_calls(self) -> None:
        """Wait for in-flight requests so that progress is reported accurately. Slow requests are not awaited."""
        while self.calls.active:
            with suppress(ApiUnreachable, Cancelled):
                self._handle_completion(self.calls.wait())

    def _attempt(self, identity: ObjectIdentity) -> ObjectRestoreResult:
        self.namespaces.require_ready(identity.namespace)
        return self.restorer.restore(self._planned[identity])

    def _run_round(self, plan: Iterable[PlannedObject]) -> None:
        unfinished: set[ObjectIdentity] = set()
        for wave in split_into_waves(plan):
            for planned in wave:
                while self.calls.is_full:
                    self._wait_for_call()
                self.ports.context.raise_if_cancelled()
                if planned.identity not in self.calls.running and self._check_dependencies(planned, unfinished):
                    self.calls.submit(planned.identity)
            while self.calls.active:
                self._wait_for_call()
            unfinished |= {planned.identity for planned in wave if planned.identity not in self.results}
        self._report_blocker()

    def _check_dependencies(self, planned: PlannedObject, unfinished: Container[ObjectIdentity]) -> bool:
        """Return whether an object's dependencies have been restored. If not, mark it as blocked or failed."""
        stored = planned.stored
        if failed := next((dependency for dependency in prerequisites_of(stored) if dependency in self._failed), None):
            self._failed.add(planned.identity)
            self._record_result(
                ObjectRestoreResult(
                    planned, ObjectOutcome.FAILED, f"the object depends on {failed}, which could not be restored"
                )
            )
            return False
        earlier = next(
            (
                dependency
                for dependency in (*prerequisites_of(stored), *owner_identities(stored))
                if dependency in unfinished
            ),
            None,
        )
        if earlier is not None:
            self._blockers[planned.identity] = self._blockers.get(earlier, ObjectBlocker())._replace(
                cause=f"{earlier} must be restored first"
            )
        return earlier is None

    def _wait_for_call(self) -> None:
        self._handle_completion(self.calls.wait())
        self.ports.context.raise_if_cancelled()

    def _handle_completion(self, completed: CompletedCall[ObjectIdentity, ObjectRestoreResult] | None) -> None:
        if completed is None:
            for identity in self.calls.running:
                self._blockers[identity] = ObjectBlocker(
                    "the API server has not responded yet, possibly because of a slow webhook"
                )
            return
        if completed.was_slow and completed.key not in self._slow:
            self._slow.append(completed.key)
        if completed.result is not None:
            self._record_result(completed.result)
        elif isinstance(completed.error, RestoreBlocked):
            blocker = self._blockers[completed.key] = completed.error.blocker
            self._timeout_counts[completed.key] += completed.error.is_slow
            if self._timeout_counts[completed.key] >= _MAX_TIMEOUTS:
                self._record_result(
                    ObjectRestoreResult(
                        self._planned[completed.key], ObjectOutcome.PENDING, blocker.cause, next_step=blocker.next_step
                    )
                )
        elif completed.error is not None:
            raise completed.error

    def _record_result(self, result: ObjectRestoreResult) -> None:
        identity = result.planned.identity
        self.results[identity] = result
        self._deadline = self.ports.context.clock.monotonic() + _NO_PROGRESS_TIMEOUT_SECONDS
        if result.outcome is ObjectOutcome.FAILED and result.planned.action is ObjectAction.CREATE:
            self._failed.add(identity)

    def _report_blocker(self) -> None:
        first = next((planned.identity for planned in self.plan if planned.identity not in self.results), None)
        if first is None:
            return
        blocker = self._blockers[first]
        message = hint(escape_unprintable(f"waiting to restore {first}: {blocker.cause}"), blocker.next_step)
        if message not in self._reported:  # A webhook that times out alternates between two messages.
            self._reported.add(message)
            self.ports.report_progress(message)

    def _report_slow_requests(self) -> None:
        if not self._slow:
            return
        server = self.ports.server
        first = self._slow[0]
        resource = server.resources().for_object(self._planned[first].stored)
        webhooks = webhooks_for(resource, server) if resource is not None else ()
        more = f" and {format_count(len(self._slow) - 1, 'other object')}" if len(self._slow) > 1 else ""
        message = (
            f"Admission webhooks that may have caused the delay: {', '.join(webhooks)}"
            if webhooks
            else SLOW_SERVER_HINT
        )
        self.ports.report_progress(
            hint(escape_unprintable(f"The API server was slow to respond to the requests for {first}{more}."), message)
        )


@dataclass(frozen=True, slots=True)
class ExecutedRestore:
    plan: tuple[PlannedObject, ...]
    results: tuple[ObjectRestoreResult, ...]


def execute_confirmed_plan(
    plan: Sequence[PlannedObject],
    matches: MatchedObjects,
    *,
    server: ObjectServer,
    options: ObjectRestoreOptions,
    write: Callable[[Sequence[PlannedObject]], Sequence[ObjectRestoreResult]],
    confirm: Callable[[Sequence[PlannedObject]], bool],
) -> ExecutedRestore:
    """Execute a confirmed restore plan, and replan any objects that have changed since it was created.

    `confirm` shows the new plan and returns whether the user accepts it. If the user declines, those objects are
    reported as `changed-since`, along with the fields that differ from the backup.
    """
    final_plan = {planned.identity: planned for planned in plan}
    results: dict[ObjectIdentity, ObjectRestoreResult] = {result.planned.identity: result for result in write(plan)}
    for _ in range(_MAX_REPLANS):
        edited = {identity for identity, result in results.items() if result.outcome is ObjectOutcome.CHANGED_SINCE}
        if not edited:
            break
        objects = tuple(stored for stored in matches.objects if stored.identity in edited)
        new_plan = plan_restore(replace(matches, objects=objects, deletions={}), server=server, options=options)
        to_write = [planned for planned in new_plan if planned.action.writes]
        if to_write and not confirm(new_plan):
            reasons = {planned.identity: planned.reason for planned in new_plan}
            results |= {identity: replace(results[identity], detail=reasons.get(identity, "")) for identity in edited}
            break
        final_plan |= {planned.identity: planned for planned in new_plan}
        for identity in edited:  # Objects that will no longer be written appear only in the plan.
            del results[identity]
        results |= {result.planned.identity: result for result in (write(to_write) if to_write else ())}
    return ExecutedRestore(tuple(final_plan.values()), tuple(results.values()))


def restore_and_verify(
    draft: RestoreDraft,
    *,
    options: ObjectRestoreOptions,
    ports: ObjectRestorePorts,
    confirm: Callable[[Sequence[PlannedObject]], bool],
) -> ExecutedRestore:
    clock = ports.context.clock
    started = ports.context.clock.monotonic()
    write = partial(restore_objects, ports=ports)
    done = execute_confirmed_plan(
        draft.plan, draft.matches, server=ports.server, options=options, write=write, confirm=confirm
    )
    created_count = sum(result.outcome is ObjectOutcome.CREATED for result in done.results)
    if created_count:
        elapsed = format_duration(clock.monotonic() - started)
        ports.report_progress(f"{format_count(created_count, 'object')} created in {elapsed}")
    try:
        results = watch_for_deletions(
            done.results, server=ports.server, clock=clock, pause=ports.pause, report_progress=ports.report_progress
        )
        results = verify_claims(results, server=ports.server, pause=ports.pause, report_progress=ports.report_progress)
    except Cancelled as error:
        error.next_step = (
            "Objects that were already created have been kept. To verify that they still exist, run the same "
            "command again."
        )
        raise
    return replace(done, results=results)
