"""Notifications: listens to the status board, remembers what each receiver was sent of each cluster, and sends what is new.

- Jobs never wait for a receiver. Each receiver has a thread and a bounded queue, so one that does not answer holds up no
  other; what does not fit into its queue is dropped and counted.
- Of several replicas the one that leads a cluster sends. One that stops leading forgets what it sent, so what is still
  wrong is sent once more by the next one: twice is better than never. The same holds for a restart.
- A message that was not delivered is counted and logged, and not kept: the next one says what is true then.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import partial

from etcd_dr.config import Config
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.operator.notifications import (
    Item,
    Ledger,
    Notification,
    Preferences,
    conditions_of,
    decide,
    runbook_page,
)
from etcd_dr.errors import Cancelled, EtcdDrError
from etcd_dr.operator.jobs import Loop, error_fields, log_failure
from etcd_dr.operator.metrics import OperatorMetrics
from etcd_dr.operator.status import ClusterState, StatusBoard
from etcd_dr.ports.context import Context, EventSink
from etcd_dr.ports.operator import Leadership, LeadershipMode, Notifier
from etcd_dr.wiring import open_notifier

_WATCHED = ("report", "catalogue", "failures", "last_failure", "recovery")
_QUEUED_AT_MOST = 100
_LONGEST_WAIT_SECONDS = 60.0
_SHORTEST_WAIT_SECONDS = 0.05
_STOP_SECONDS = 2.0


@dataclass(frozen=True, slots=True)
class Receiver:
    """Where notifications go, and which. `runbooks` is where the pages of runbooks are; empty: messages have no links."""

    notifier: Notifier
    preferences: Preferences
    runbooks: str = ""


class NotificationSender:
    """`start` and `stop` belong to one thread; `on_change` may be called from any."""

    def __init__(
        self,
        receivers: Sequence[Receiver],
        *,
        board: StatusBoard,
        metrics: OperatorMetrics,
        context: Context,
        may_notify_of: Callable[[str], bool] = lambda _cluster: True,
    ) -> None:
        self._board = board
        self._clock = context.clock
        self._events = context.events
        self._may_notify_of = may_notify_of
        self._ledgers: dict[tuple[str, str], Ledger] = {}
        self._judged: dict[str, tuple[ClusterState, tuple[Finding, ...]]] = {}
        self._is_failing = False
        self._loop = Loop("notifications", self._look, every=_LONGEST_WAIT_SECONDS, failed=self._failed)
        self._outboxes = {
            receiver: Outbox(
                receiver.notifier, metrics=metrics, events=context.events, ends_within=_STOP_SECONDS / len(receivers)
            )
            for receiver in receivers
        }

    def start(self) -> None:
        """Begin to listen and to send. Without receivers nothing is started."""
        if self._outboxes:
            self._board.on_change(self.on_change)
            for outbox in self._outboxes.values():
                outbox.start()
            self._loop.start()

    def stop(self) -> None:
        """Send no more. What is under way has two seconds, for all receivers together. Safe to call twice and without a
        start."""
        self._loop.ask_to_stop()
        for outbox in self._outboxes.values():
            outbox.ask_to_stop()
        for outbox in self._outboxes.values():
            outbox.stop()

    def on_change(self, before: ClusterState, after: ClusterState) -> None:
        """Look at the board soon, if something changed that conditions are made of. Two changes are one look."""
        if _differ(before, after):
            self._loop.wake()

    def look(self) -> datetime | None:
        """Decide what has to be sent now, queue it, and return when to look again; None: when something changes."""
        now = self._clock.now()
        moments = []
        for state in self._board.all():
            is_ours = self._may_notify_of(state.cluster)
            conditions = self._conditions_of(state)
            for receiver, outbox in self._outboxes.items():
                key = (receiver.notifier.name, state.cluster)
                if not is_ours:
                    self._ledgers.pop(key, None)
                    continue
                wanted = [each for each in conditions if receiver.preferences.wants(state.cluster, each)]
                verdict = decide(self._ledgers.get(key, {}), wanted, now=now, preferences=receiver.preferences)
                self._ledgers[key] = verdict.ledger
                if verdict.news:
                    items = [
                        Item(change, entry.condition, entry.since, _link(receiver, entry.condition))
                        for change, entry in verdict.news
                    ]
                    outbox.put(Notification(state.cluster, now, tuple(items)))
                moments.append(verdict.look_again_at)
        return min((moment for moment in moments if moment is not None), default=None)

    def _conditions_of(self, state: ClusterState) -> tuple[Finding, ...]:
        """Return what is wrong with a cluster; worked out once for each change, because catalogues are long."""
        judged = self._judged.get(state.cluster)
        if judged is None or _differ(judged[0], state):
            conditions = conditions_of(
                state.report,
                state.catalogue,
                failures=state.failures,
                last_failure=state.last_failure,
                recovery=state.recovery.value,
                is_catching_up=state.is_catching_up,
            )
            judged = self._judged[state.cluster] = (state, conditions)
        return judged[1]

    def _look(self) -> float | None:
        again_at = self.look()
        self._is_failing = False
        if again_at is None:
            return None
        seconds = (again_at - self._clock.now()).total_seconds()
        return max(_SHORTEST_WAIT_SECONDS, min(_LONGEST_WAIT_SECONDS, seconds))

    def _failed(self, error: Exception) -> None:
        if not self._is_failing:  # logged once, and tried again
            log_failure(self._events, "notifications.failed", error)
        self._is_failing = True


class Outbox(Loop):
    """Messages on their way to one receiver, in order."""

    def __init__(self, notifier: Notifier, *, metrics: OperatorMetrics, events: EventSink, ends_within: float) -> None:
        self._notifier = notifier
        self._events = events
        self._metrics = metrics
        metrics.begin(receiver=notifier.name)
        self._waiting: deque[Notification] = deque()
        failed = partial(log_failure, events, "notifications.failed", receiver=notifier.name)
        name = f"notify-{notifier.name}"
        every = _LONGEST_WAIT_SECONDS
        super().__init__(name, self._send_all, every=every, failed=failed, ends_within=ends_within)

    def start(self) -> None:
        """Begin to send; log a receiver that cannot be reached as it is configured."""
        try:
            self._notifier.check()
        except EtcdDrError as error:
            name = self._notifier.name
            self._events.emit("notification.unready", level="error", receiver=name, **error_fields(error))
        super().start()

    def put(self, notification: Notification) -> None:
        """Add a message, or drop it where a hundred wait already."""
        if len(self._waiting) < _QUEUED_AT_MOST:
            self._waiting.append(notification)
            self.wake()
            return
        self._count("dropped")
        place = {"receiver": self._notifier.name, "cluster": notification.cluster}
        self._events.emit("notification.dropped", level="error", **place)

    def send(self, notification: Notification) -> None:
        """Deliver one message, and count and log how that went; raises nothing."""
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
        except Exception as error:  # noqa: BLE001 - the next message is sent all the same
            # The text of an error that is not ours may hold the address, which is a secret.
            fields |= error_fields(error) if isinstance(error, EtcdDrError) else {"error_code": type(error).__name__}
            self._count("failed")
            self._events.emit("notification.failed", level="error", **fields)
        else:
            self._count("delivered")
            self._events.emit("notification.delivered", level="info", **fields)

    def _count(self, result: str) -> None:
        self._metrics.add("notifications", receiver=self._notifier.name, result=result)

    def _send_all(self) -> None:
        while self._waiting and not self.is_stopping:
            self.send(self._waiting.popleft())


def may_notify(leadership: Leadership, cluster: str) -> bool:
    """Return whether this process notifies of a cluster: where it leads; without leases every replica, because twice is
    better than never."""
    if leadership.mode is LeadershipMode.SURVIVAL:
        return True
    return any(status.cluster == cluster and status.leads for status in leadership.statuses())


def make_notification_sender(
    config: Config,
    context: Context,
    *,
    board: StatusBoard,
    metrics: OperatorMetrics,
    may_notify_of: Callable[[str], bool],
) -> NotificationSender:
    """Return the sender with the receivers that are configured; nothing is started."""
    receivers = [
        Receiver(
            open_notifier(section, context.cancellation),
            Preferences(
                min_severity=Severity(section.min_severity),
                clusters=frozenset(section.clusters),
                send_resolved=section.send_resolved,
                settle=section.settle,
                repeat=section.repeat or None,
            ),
            section.runbook_url,
        )
        for section in config.notifications
    ]
    return NotificationSender(receivers, board=board, metrics=metrics, context=context, may_notify_of=may_notify_of)


def _differ(before: ClusterState, after: ClusterState) -> bool:
    """Whether anything changed that conditions are made of."""
    return any(getattr(before, name) is not getattr(after, name) for name in _WATCHED)


def _link(receiver: Receiver, condition: Finding) -> str:
    return f"{receiver.runbooks.rstrip('/')}/{runbook_page(condition.code)}" if receiver.runbooks else ""
