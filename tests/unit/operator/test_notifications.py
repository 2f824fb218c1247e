"""Changes on the status board become notifications, and a slow receiver blocks nothing."""

from __future__ import annotations

import threading
from datetime import timedelta
from unittest.mock import Mock

import pytest

from builders.environment import FakeEnvironment
from etcd_dr.domain.operator.notifications import ReceiverPreferences
from etcd_dr.errors import Failure, FileUnreadable, NotificationFailed
from etcd_dr.operator.metrics import OperatorMetrics
from etcd_dr.operator.notifications import NotificationReceiver, NotificationSender, Outbox, may_notify
from etcd_dr.operator.status import ClusterState, StatusBoard
from etcd_dr.ports.operator import LeadershipMode, LeadershipStatus
from fakes.conditions import make_notification
from fakes.hints import ClusterOnlyHints
from fakes.leadership import FakeLeadership
from fakes.notifier import FakeNotifier
from fakes.polling import eventually

FAILING = {"failures": 2, "last_failure": Failure("store.denied", "the key is expired", "Renew it.")}
WITHOUT_DELAY = ReceiverPreferences(settle=timedelta(0))
RUNBOOKS_URL = "https://example.com/runbooks/"


@pytest.fixture
def board() -> StatusBoard:
    return StatusBoard([ClusterState("prod", "main"), ClusterState("stage", "main")])


@pytest.fixture
def metrics(env: FakeEnvironment, board: StatusBoard) -> OperatorMetrics:
    return OperatorMetrics(board, leadership=FakeLeadership(), clock=env.clock)


@pytest.fixture
def notifier() -> FakeNotifier:
    return FakeNotifier()


@pytest.fixture
def is_leader() -> Mock:
    """Return the callback that decides whether the sender may send notifications for a cluster."""
    return Mock(return_value=True)


@pytest.fixture
def sender(
    env: FakeEnvironment, board: StatusBoard, metrics: OperatorMetrics, notifier: FakeNotifier, is_leader: Mock
) -> NotificationSender:
    receiver = NotificationReceiver(notifier, WITHOUT_DELAY, RUNBOOKS_URL)
    return NotificationSender(
        [receiver], board=board, metrics=metrics, hints=ClusterOnlyHints(), context=env.context, may_notify_of=is_leader
    )


@pytest.fixture
def outbox(env: FakeEnvironment, metrics: OperatorMetrics, notifier: FakeNotifier) -> Outbox:
    return Outbox(notifier, metrics=metrics, events=env.events, stop_timeout=60)


def notification_counts(metrics: OperatorMetrics) -> dict[str, float | None]:
    return {
        result: metrics.registry.get_sample_value(
            "etcd_dr_notifications_total", {"receiver": "oncall", "result": result}
        )
        for result in ("delivered", "failed", "dropped")
    }


def test_listener_receives_the_old_and_new_state_and_can_read_the_board(board: StatusBoard) -> None:
    changes = []
    prod_failures = []

    def listener(before: ClusterState, after: ClusterState) -> None:
        changes.append((after.cluster, before.failures, after.failures))
        prod_failures.append(board.of("prod").failures)

    board.on_change(listener)

    board.update("prod", failures=1)
    board.update("prod", failures=3)
    board.update("stage", failures=2)

    assert changes == [("prod", 0, 1), ("prod", 1, 3), ("stage", 0, 2)]
    assert prod_failures == [1, 3, 3]


def test_commands_in_a_notification_are_complete_and_have_a_place_to_run(
    board: StatusBoard, notifier: FakeNotifier, sender: NotificationSender
) -> None:
    sender.start()

    board.update("prod", failures=2, last_failure=Failure("store.unreachable", "down", "Check:\n  etcd-dr doctor"))
    eventually(lambda: bool(notifier.delivered))
    sender.stop()

    [item] = notifier.delivered[0].items
    assert item.condition.next_step.splitlines()[1:] == [
        "  etcd-dr doctor --cluster prod",
        ClusterOnlyHints().instructions("prod"),
    ]


def test_notifies_when_a_problem_starts_and_when_it_is_resolved(
    board: StatusBoard, metrics: OperatorMetrics, notifier: FakeNotifier, sender: NotificationSender
) -> None:
    assert set(notification_counts(metrics).values()) == {0}, "increase() would miss the first notification"
    sender.start()

    board.update("prod", **FAILING)
    eventually(lambda: notification_counts(metrics) == {"delivered": 1, "failed": 0, "dropped": 0})
    board.update("prod", failures=0, last_failure=None)
    eventually(lambda: notification_counts(metrics) == {"delivered": 2, "failed": 0, "dropped": 0})
    sender.stop()

    firing, resolved = notifier.delivered
    [item] = firing.items
    assert item.condition.next_step == "Renew it."
    assert item.runbook_url == "https://example.com/runbooks/snapshots.md"
    assert not resolved.is_firing


def test_undelivered_problem_is_reported_again_before_its_reminder(
    env: FakeEnvironment,
    board: StatusBoard,
    metrics: OperatorMetrics,
    notifier: FakeNotifier,
    sender: NotificationSender,
) -> None:
    notifier.faults = [NotificationFailed("HTTP 503", subject="receiver oncall", next_step="Check the receiver.")]
    sender.start()
    board.update("prod", **FAILING)
    eventually(lambda: notification_counts(metrics)["failed"] == 1)

    env.clock.advance(5 * 60)
    board.update("prod", failures=3)
    eventually(lambda: notification_counts(metrics)["delivered"] == 1)
    sender.stop()

    [message] = notifier.delivered
    assert [item.condition.code for item in message.items] == ["snapshot.failing"]


def test_only_the_leader_notifies_and_only_once_per_term(
    env: FakeEnvironment, board: StatusBoard, is_leader: Mock, sender: NotificationSender
) -> None:
    sent = []
    [outbox] = sender._outboxes.values()
    outbox.put = sent.append
    board.update("prod", **FAILING)
    board.update("stage", **FAILING)

    def notified_clusters(*, led_clusters: set[str]) -> list[str]:
        sent.clear()
        is_leader.side_effect = lambda cluster: cluster in led_clusters
        sender.evaluate()
        env.clock.advance(30)
        return [notification.cluster for notification in sent]

    assert notified_clusters(led_clusters={"prod"}) == ["prod"]
    assert notified_clusters(led_clusters={"prod"}) == []
    assert notified_clusters(led_clusters=set()) == []
    assert notified_clusters(led_clusters={"prod"}) == ["prod"]


def test_sender_wakes_only_for_relevant_changes_and_after_the_settle_time(
    env: FakeEnvironment, board: StatusBoard, metrics: OperatorMetrics, notifier: FakeNotifier
) -> None:
    receiver = NotificationReceiver(notifier, ReceiverPreferences(settle=timedelta(minutes=5)), RUNBOOKS_URL)
    sender = NotificationSender([receiver], board=board, metrics=metrics, hints=ClusterOnlyHints(), context=env.context)
    board.on_change(sender.on_change)

    board.update("prod", health_check_started_at=1.0)

    assert not sender._loop.wake_event.is_set()

    board.update("prod", **FAILING)

    assert sender._loop.wake_event.is_set()
    assert sender.evaluate() == env.clock.now() + timedelta(minutes=5)


@pytest.mark.parametrize(
    ("mode", "leads", "expected"),
    [
        pytest.param(LeadershipMode.SOLE, True, True, id="single process"),
        pytest.param(LeadershipMode.LEASES, True, True, id="leader"),
        pytest.param(LeadershipMode.LEASES, False, False, id="standby"),
        pytest.param(LeadershipMode.SURVIVAL, False, True, id="survival mode"),
    ],
)
def test_replica_may_notify_as_the_leader_or_in_survival_mode(
    mode: LeadershipMode, leads: bool, expected: bool
) -> None:
    statuses = (LeadershipStatus("prod", leads=leads), LeadershipStatus("stage", leads=False))

    assert may_notify(FakeLeadership(mode, cluster_statuses=statuses), "prod") is expected


def test_failed_delivery_is_logged_without_secrets_and_does_not_block_the_next(
    env: FakeEnvironment, metrics: OperatorMetrics, notifier: FakeNotifier, outbox: Outbox
) -> None:
    error = NotificationFailed("HTTP 503", subject="receiver oncall", next_step="Check the receiver.")
    notifier.faults = [error, RuntimeError("https://hooks.example.com/s3cr3t")]

    for _ in range(3):
        outbox.send(make_notification())

    event = env.events.named("notification.failed")[0]
    assert event.level == "error"
    assert event.fields["error_code"] == error.code
    assert event.fields["receiver"] == "oncall"
    assert notification_counts(metrics) == {"delivered": 1, "failed": 2, "dropped": 0}
    assert "s3cr3t" not in str(env.events.emitted)


def test_unexpected_error_is_logged_once_and_does_not_stop_the_sender(
    env: FakeEnvironment, board: StatusBoard, notifier: FakeNotifier, is_leader: Mock, sender: NotificationSender
) -> None:
    """If the sender's thread exited, the cluster would appear healthy."""
    is_leader.side_effect = TypeError
    sender.start()
    board.update("prod", failures=1)
    eventually(lambda: env.events.named("notifications.failed"))
    board.update("stage", failures=1)

    is_leader.side_effect = lambda cluster: cluster == "prod"
    board.update("prod", **FAILING)

    eventually(lambda: notifier.delivered)
    sender.stop()
    [event] = env.events.named("notifications.failed")
    assert "bug" in str(event.fields["next_step"])


def test_queues_100_notifications_for_a_hanging_receiver_and_drops_the_rest(
    env: FakeEnvironment, metrics: OperatorMetrics, notifier: FakeNotifier, outbox: Outbox
) -> None:
    """The missing URL file is also logged at startup, so that it is noticed before the first outage."""
    is_hanging = threading.Event()
    release = threading.Event()

    def hang(_: object) -> None:
        is_hanging.set()
        release.wait(60)

    notifier.deliver = hang
    notifier.check_error = FileUnreadable("No such file", subject="/etc/notify/url", next_step="Create the file.")
    outbox.start()
    outbox.put(make_notification())
    assert is_hanging.wait(60)

    for _ in range(105):
        outbox.put(make_notification())
    release.set()
    outbox.stop()

    assert notification_counts(metrics)["dropped"] == 5
    assert env.events.named("notification.dropped")
    [event] = env.events.named("notification.unready")
    assert event.level == "error"
    assert event.fields["error_code"] == "file.unreadable"
    assert event.fields["receiver"] == "oncall"


def test_hanging_receivers_delay_shutdown_by_two_seconds_in_total(
    env: FakeEnvironment, board: StatusBoard, metrics: OperatorMetrics
) -> None:
    """The pod's grace period is short, and running jobs need part of it."""
    hanging = threading.Semaphore(0)
    release = threading.Event()

    def hang(_: object) -> None:
        hanging.release()
        release.wait()

    receivers = []
    for number in range(4):
        notifier = FakeNotifier(f"r{number}")
        notifier.deliver = hang
        receivers.append(NotificationReceiver(notifier, WITHOUT_DELAY))
    sender = NotificationSender(receivers, board=board, metrics=metrics, hints=ClusterOnlyHints(), context=env.context)
    sender.start()
    board.update("prod", **FAILING)
    assert all(hanging.acquire(timeout=60) for _ in range(4))

    sender.stop()  # returns although the deliveries still hang

    release.set()
    assert [outbox._stop_timeout for outbox in sender._outboxes.values()] == [0.5] * 4


def test_starts_no_threads_without_receivers(
    env: FakeEnvironment, board: StatusBoard, metrics: OperatorMetrics
) -> None:
    sender = NotificationSender([], board=board, metrics=metrics, hints=ClusterOnlyHints(), context=env.context)
    threads_before = set(threading.enumerate())

    sender.start()

    assert set(threading.enumerate()) <= threads_before
    sender.stop()
