"""What changes on the board becomes messages, and nobody waits for a receiver."""

from __future__ import annotations

import threading
from datetime import timedelta

from builders.environment import FakeEnvironment
from etcd_dr.domain.operator.notifications import ReceiverPreferences
from etcd_dr.errors import Failure, FileUnreadable, NotificationFailed
from etcd_dr.operator.metrics import OperatorMetrics
from etcd_dr.operator.notifications import NotificationReceiver, NotificationSender, Outbox, may_notify
from etcd_dr.operator.status import ClusterState, StatusBoard
from etcd_dr.ports.operator import LeadershipMode, LeadershipStatus
from fakes.conditions import message
from fakes.leadership import FakeLeadership
from fakes.notifier import FakeNotifier
from fakes.until import until

FAILING = {"failures": 2, "last_failure": Failure("store.denied", "the key is expired", "Renew it.")}
AT_ONCE = ReceiverPreferences(settle=timedelta(0))


class SenderWorld(FakeEnvironment):
    """A board of two clusters, and a receiver; `speaks_of` are the clusters that are led here."""

    def __init__(self) -> None:
        super().__init__()
        self.notifier = FakeNotifier()
        self.speaks_of: set[str] | None = {"prod", "stage"}
        self.board = StatusBoard([ClusterState("prod", "main"), ClusterState("stage", "main")])
        self.metrics = OperatorMetrics(self.board, leadership=FakeLeadership(), clock=self.clock)

    def sender(
        self, notifiers: list[FakeNotifier] | None = None, wishes: ReceiverPreferences = AT_ONCE
    ) -> NotificationSender:
        told = [self.notifier] if notifiers is None else notifiers
        return NotificationSender(
            [NotificationReceiver(each, wishes, "https://example.com/runbooks/") for each in told],
            board=self.board,
            metrics=self.metrics,
            context=self.context,
            may_notify_of=lambda cluster: cluster in self.speaks_of,
        )

    def outbox(self) -> Outbox:
        return Outbox(self.notifier, metrics=self.metrics, events=self.events, stop_timeout=60)

    def told(self, event: str) -> list[tuple[object, ...]]:
        return [(each.level, each.fields["error_code"], each.fields["receiver"]) for each in self.events.of(event)]

    @property
    def counts(self) -> list[float | None]:
        """Messages that were delivered, that failed, and that were dropped."""
        labels = ({"receiver": "oncall", "result": result} for result in ("delivered", "failed", "dropped"))
        return [self.metrics.registry.get_sample_value("etcd_dr_notifications_total", each) for each in labels]


def test_listener_hears_of_each_update_with_the_state_before_and_after() -> None:
    """A change is what a listener acts on, so it is told both sides of it, and may look at the board meanwhile."""
    board = StatusBoard([ClusterState(cluster="a", store="main"), ClusterState(cluster="b", store="main")])
    heard: list[tuple[str, int, int, int]] = []
    board.on_change(lambda was, now: heard.append((now.cluster, was.failures, now.failures, board.of("a").failures)))

    board.update("a", failures=1)
    board.update("a", failures=3)
    board.update("b", failures=2)

    assert heard == [("a", 0, 1, 1), ("a", 1, 3, 3), ("b", 0, 2, 3)]


def test_change_on_the_board_becomes_a_message_and_its_end_another(world: SenderWorld) -> None:
    sender = world.sender()
    assert world.counts == [0, 0, 0], "Prometheus sees no increase from nothing"
    sender.start()

    world.board.update("prod", **FAILING)
    until(lambda: world.counts == [1, 0, 0])
    world.board.update("prod", failures=0, last_failure=None)
    until(lambda: world.counts == [2, 0, 0])

    sender.stop()
    first, second = world.notifier.delivered
    told = [(item.condition.next_step, item.runbook_url) for item in first.items]
    assert (told, second.is_firing) == ([("Renew it.", "https://example.com/runbooks/snapshots.md")], False)


def test_only_the_leader_speaks_and_once_and_whoever_takes_over_says_it_once_more(world: SenderWorld) -> None:
    sender, sent = world.sender(), []
    for outbox in sender._outboxes.values():
        outbox.put = sent.append
    for cluster in ("prod", "stage"):
        world.board.update(cluster, **FAILING)

    for world.speaks_of, count in (({"prod"}, 1), ({"prod"}, 1), (set(), 1), ({"prod"}, 2)):
        sender.evaluate()
        world.clock.advance(30)

        assert [notification.cluster for notification in sent] == ["prod"] * count


def test_sender_is_woken_only_by_what_matters_and_looks_again_when_it_has_settled(world: SenderWorld) -> None:
    sender = world.sender(wishes=ReceiverPreferences(settle=timedelta(minutes=5)))
    world.board.on_change(sender.on_change)

    world.board.update("prod", health_check_started_at=1.0)
    assert not sender._loop.wake_event.is_set()
    world.board.update("prod", **FAILING)

    assert sender._loop.wake_event.is_set()
    assert sender.evaluate() == world.clock.now() + timedelta(minutes=5)


def test_who_leads_speaks_and_everybody_on_the_night_on_which_the_api_is_gone() -> None:
    for mode, leads in (("sole", True), ("leases", True), ("leases", False), ("survival", False)):
        held = (LeadershipStatus("prod", leads=leads), LeadershipStatus("stage", leads=False))

        assert may_notify(FakeLeadership(LeadershipMode(mode), held=held), "prod") is (leads or mode == "survival")


def test_failure_is_counted_and_told_a_bug_without_its_text_and_the_next_message_is_sent(world: SenderWorld) -> None:
    outbox, trouble = (
        world.outbox(),
        NotificationFailed("it answered 503", subject="receiver oncall", next_step="Look."),
    )
    world.notifier.faults = [trouble, RuntimeError("https://hooks.example.com/s3cr3t")]

    for _ in range(3):
        outbox.send(message())

    assert (world.told("notification.failed")[0], world.counts) == (("error", trouble.code, "oncall"), [1, 2, 0])
    assert "s3cr3t" not in str(world.events.told)


def test_bug_in_a_look_is_told_once_and_the_sender_goes_on(world: SenderWorld) -> None:
    """A sender whose thread has ended looks like a cluster in good order."""
    sender, world.speaks_of = world.sender(), None
    sender.start()
    world.board.update("prod", failures=1)
    until(lambda: world.events.of("notifications.failed"))

    world.board.update("stage", failures=1)
    world.speaks_of = {"prod"}
    world.board.update("prod", **FAILING)

    until(lambda: world.notifier.delivered)
    sender.stop()
    [told] = world.events.of("notifications.failed")
    assert "bug" in str(told.fields["next_step"])


def test_receiver_that_hangs_holds_up_nobody_and_what_exceeds_a_hundred_is_dropped(world: SenderWorld) -> None:
    """That its file is missing is told at the start, and not in the first outage."""
    begun, released, outbox = threading.Event(), threading.Event(), world.outbox()
    world.notifier.deliver = lambda _: (begun.set(), released.wait(60))
    world.notifier.mistake = FileUnreadable("No such file", subject="/etc/notify/url", next_step="Put it there.")
    outbox.start()
    outbox.put(message())
    assert begun.wait(60)

    for _ in range(105):
        outbox.put(message())
    released.set()
    outbox.stop()

    assert (world.counts[2], bool(world.events.of("notification.dropped"))) == (5, True)
    assert world.told("notification.unready") == [("error", "file.unreadable", "oncall")]


def test_receivers_that_hang_hold_a_stop_up_for_two_seconds_together(world: SenderWorld) -> None:
    """A pod has seconds to end, and some of them are for work."""
    begun, released = threading.Semaphore(0), threading.Event()
    hanging = [FakeNotifier(f"r{number}") for number in range(4)]
    for each in hanging:
        each.deliver = lambda _: (begun.release(), released.wait())
    receivers = [NotificationReceiver(each, AT_ONCE) for each in hanging]
    sender = NotificationSender(receivers, board=world.board, metrics=world.metrics, context=world.context)
    sender.start()
    world.board.update("prod", **FAILING)
    assert all(begun.acquire(timeout=60) for _ in range(4))

    sender.stop()  # returns though they never do

    released.set()
    assert [outbox._stop_timeout for outbox in sender._outboxes.values()] == [0.5] * 4


def test_without_receivers_nothing_runs(world: SenderWorld) -> None:
    sender, before = world.sender([]), set(threading.enumerate())

    sender.start()

    assert set(threading.enumerate()) <= before
    sender.stop()
