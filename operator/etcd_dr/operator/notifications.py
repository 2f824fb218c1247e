"""Sends notifications when the state of a cluster changes.

- Each receiver has its own thread and bounded queue, so a slow receiver blocks neither jobs nor other receivers. If a
  queue is full, new messages are dropped and counted.
- Only the replica that leads a cluster sends its notifications. The notification history is kept in memory, so ongoing
  problems are reported again after a restart or a change of leader. A duplicate is better than a missed notification.
- Failed deliveries are counted and logged. They are not queued again, because they could be outdated by then. Instead,
  the problems that are still active are reported again after a delay.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from functools import partial

from etcd_dr.config.model import Config
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.operator.notifications import (
    Notification,
    NotificationItem,
    NotificationLedger,
    ReceiverPreferences,
    collect_conditions,
    decide_notifications,
    runbook_page,
)
from etcd_dr.errors import Cancelled, EtcdDrError
from etcd_dr.operator.hints import standalone_hint
from etcd_dr.operator.jobs import BackgroundLoop
from etcd_dr.operator.logs import error_fields, log_failure
from etcd_dr.operator.metrics import OperatorMetrics
from etcd_dr.operator.status import ClusterState, StatusBoard
from etcd_dr.ports.context import Context, EventSink
from etcd_dr.ports.operator import HintPresenter, Leadership, LeadershipMode, Notifier
from etcd_dr.wiring.clients import open_notifier

_MAX_QUEUE_LENGTH = 100
_RESEND_DELAY = timedelta(minutes=5)
_MAX_WAIT_SECONDS = 60.0
_MIN_WAIT_SECONDS = 0.05
_STOP_SECONDS = 2.0


@dataclass(frozen=True, slots=True)
class NotificationReceiver:
    """A notification destination and its preferences. Messages have no links if `runbook_url` is empty."""

    notifier: Notifier
    preferences: ReceiverPreferences
    runbook_url: str = ""


class NotificationSender:
    """Evaluates cluster states and queues notifications for each receiver.

    Call `start` and `stop` from the same thread. `on_change` is thread-safe.
    """

    def __init__(
        self,
        receivers: Sequence[NotificationReceiver],
        *,
        board: StatusBoard,
        metrics: OperatorMetrics,
        context: Context,
        hints: HintPresenter,
        may_notify_of: Callable[[str], bool] = lambda _cluster: True,
    ) -> None:
        self._board = board
        self._hints = hints
        self._clock = context.clock
        self._events = context.events
        self._may_notify_of = may_notify_of
        self._ledgers: dict[tuple[str, str], NotificationLedger] = {}
        self._condition_cache: dict[str, tuple[ClusterState, tuple[Finding, ...]]] = {}
        self._is_failing = False
        self._loop = BackgroundLoop(
            "notifications", self._run_once, interval=_MAX_WAIT_SECONDS, on_error=self._handle_error
        )
        self._outboxes = {
            receiver: Outbox(
                receiver.notifier, metrics=metrics, events=context.events, stop_timeout=_STOP_SECONDS / len(receivers)
            )
            for receiver in receivers
        }

    def start(self) -> None:
        if self._outboxes:
            self._board.on_change(self.on_change)
            for outbox in self._outboxes.values():
                outbox.start()
            self._loop.start()

    def stop(self) -> None:
        """Stop sending, and wait up to two seconds in total for deliveries in progress.

        It is safe to call this method twice or before `start`.
        """
        self._loop.request_stop()
        for outbox in self._outboxes.values():
            outbox.request_stop()
        for outbox in self._outboxes.values():
            outbox.stop()

    def on_change(self, before: ClusterState, after: ClusterState) -> None:
        if _condition_inputs_changed(before, after):
            self._loop.wake()

    def evaluate(self) -> datetime | None:
        """Queue the notifications that are due, and return the next evaluation time, if any."""
        now = self._clock.now()
        for receiver, outbox in self._outboxes.items():
            for notification in outbox.take_undelivered(created_before=now - _RESEND_DELAY):
                self._mark_unreported(receiver, notification)
        check_times = []
        for state in self._board.all():
            should_notify = self._may_notify_of(state.cluster)
            conditions = self._conditions_of(state)
            for receiver, outbox in self._outboxes.items():
                key = (receiver.notifier.name, state.cluster)
                if not should_notify:
                    self._ledgers.pop(key, None)
                    continue
                wanted = [condition for condition in conditions if receiver.preferences.wants(state.cluster, condition)]
                decision = decide_notifications(
                    self._ledgers.get(key, {}), wanted, now=now, preferences=receiver.preferences
                )
                self._ledgers[key] = decision.ledger
                if decision.updates:
                    items = [
                        NotificationItem(change, entry.condition, entry.since, _runbook_link(receiver, entry.condition))
                        for change, entry in decision.updates
                    ]
                    outbox.put(Notification(state.cluster, now, tuple(items)))
                check_times.append(decision.next_check_at)
        return min((at for at in check_times if at is not None), default=None)

    def _mark_unreported(self, receiver: NotificationReceiver, notification: Notification) -> None:
        """Make the problems of an undelivered message due, unless a later message has reported them."""
        key = (receiver.notifier.name, notification.cluster)
        self._ledgers[key] = {
            identity: replace(entry, reported_severity=Severity.OK) if entry.reported_at == notification.at else entry
            for identity, entry in self._ledgers.get(key, {}).items()
        }

    def _conditions_of(self, state: ClusterState) -> tuple[Finding, ...]:
        """Return the cluster findings that can trigger a notification.

        The result is cached, because scanning a large snapshot catalog is slow.
        """
        if state.cluster in self._condition_cache:
            cached_state, conditions = self._condition_cache[state.cluster]
            if not _condition_inputs_changed(cached_state, state):
                return conditions

        conditions = collect_conditions(
            state.report,
            state.catalog,
            failures=state.failures,
            last_failure=state.last_failure,
            recovery=state.recovery.value,
            is_catching_up=state.is_catching_up,
        )
        conditions = tuple(
            replace(condition, next_step=standalone_hint(condition.next_step, state.cluster, self._hints))
            for condition in conditions
        )
        self._condition_cache[state.cluster] = (state, conditions)
        return conditions

    def _run_once(self) -> float | None:
        next_check_at = self.evaluate()
        self._is_failing = False
        if next_check_at is None:
            return None
        seconds = (next_check_at - self._clock.now()).total_seconds()
        return max(_MIN_WAIT_SECONDS, min(_MAX_WAIT_SECONDS, seconds))

    def _handle_error(self, error: Exception) -> None:
        if not self._is_failing:  # log only the first of consecutive failures
            log_failure(self._events, "notifications.failed", error)
        self._is_failing = True


class Outbox(BackgroundLoop):
    """A queue and thread that deliver messages to one receiver in order."""

    def __init__(self, notifier: Notifier, *, metrics: OperatorMetrics, events: EventSink, stop_timeout: float) -> None:
        self._notifier = notifier
        self._events = events
        self._metrics = metrics
        metrics.initialize(receiver=notifier.name)
        self._queue: deque[Notification] = deque()
        self._undelivered: deque[Notification] = deque()
        super().__init__(
            f"notify-{notifier.name}",
            self._send_all,
            interval=_MAX_WAIT_SECONDS,
            on_error=partial(log_failure, events, "notifications.failed", receiver=notifier.name),
            stop_timeout=stop_timeout,
        )

    def start(self) -> None:
        try:
            self._notifier.check()
        except EtcdDrError as error:
            name = self._notifier.name
            self._events.emit("notification.unready", level="error", receiver=name, **error_fields(error))
        super().start()

    def put(self, notification: Notification) -> None:
        if len(self._queue) < _MAX_QUEUE_LENGTH:
            self._queue.append(notification)
            self.wake()
            return
        self._undelivered.append(notification)
        self._count("dropped")
        labels = {"receiver": self._notifier.name, "cluster": notification.cluster}
        self._events.emit("notification.dropped", level="error", **labels)

    def send(self, notification: Notification) -> None:
        fields: dict[str, str] = {
            "receiver": self._notifier.name,
            "cluster": notification.cluster,
            "severity": notification.severity.value,
            "conditions": ",".join(item.condition.code for item in notification.items),
        }
        try:
            self._notifier.deliver(notification)
        except Cancelled:
            return
        except Exception as error:  # noqa: BLE001 - later messages must still be sent
            # The message of a third-party exception may contain the receiver's URL, which is a secret.
            fields |= error_fields(error) if isinstance(error, EtcdDrError) else {"error_code": type(error).__name__}
            self._undelivered.append(notification)
            self._count("failed")
            self._events.emit("notification.failed", level="error", **fields)
        else:
            self._count("delivered")
            self._events.emit("notification.delivered", level="info", **fields)

    def take_undelivered(self, *, created_before: datetime) -> list[Notification]:
        """Remove and return the messages that failed or were dropped."""
        messages = []
        while self._undelivered and self._undelivered[0].at <= created_before:
            messages.append(self._undelivered.popleft())
        return messages

    def _count(self, result: str) -> None:
        self._metrics.add("notifications", receiver=self._notifier.name, result=result)

    def _send_all(self) -> None:
        while self._queue and not self.is_stopping:
            self.send(self._queue.popleft())


def may_notify(leadership: Leadership, cluster: str) -> bool:
    """Return whether this replica should send notifications for a cluster.

    Normally, only the leader sends notifications. If leader election is unavailable, every replica sends them so that
    none are missed.
    """
    if leadership.mode is LeadershipMode.SURVIVAL:
        return True
    return any(status.cluster == cluster and status.leads for status in leadership.statuses())


def make_notification_sender(
    config: Config,
    context: Context,
    *,
    board: StatusBoard,
    metrics: OperatorMetrics,
    hints: HintPresenter,
    may_notify_of: Callable[[str], bool],
) -> NotificationSender:
    receivers = [
        NotificationReceiver(
            open_notifier(section, context.cancellation),
            ReceiverPreferences(
                min_severity=Severity(section.min_severity),
                clusters=frozenset(section.clusters),
                send_resolved=section.send_resolved,
                settle=section.pending_period,
                repeat=section.repeat or None,
            ),
            section.runbook_url,
        )
        for section in config.notifications
    ]
    return NotificationSender(
        receivers, board=board, metrics=metrics, context=context, hints=hints, may_notify_of=may_notify_of
    )


def _condition_inputs_changed(before: ClusterState, after: ClusterState) -> bool:
    return (
        before.report is not after.report
        or before.catalog is not after.catalog
        or before.failures != after.failures
        or before.last_failure is not after.last_failure
        or before.recovery is not after.recovery
    )


def _runbook_link(receiver: NotificationReceiver, condition: Finding) -> str:
    return f"{receiver.runbook_url.rstrip('/')}/{runbook_page(condition.code)}" if receiver.runbook_url else ""
