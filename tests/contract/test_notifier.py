"""Every receiver keeps the contract of the port: webhooks of every form over real HTTP, and the fake."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from etcd_dr.adapters.webhooks import Webhook
from etcd_dr.config.model import NotificationSection
from etcd_dr.errors import NotificationFailed, NotificationRefused
from etcd_dr.ports.operator import Notifier
from fakes.conditions import message
from fakes.notifier import FakeNotifier
from real.peers import webhook_receiver
from real.peers.webhook_receiver import WebhookReceiver


@pytest.fixture(params=["fake", "slack", "generic", "teams", "pagerduty"])
def place(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[tuple[Notifier, Callable[[], int]]]:
    """A receiver that refuses its first message and has trouble with its second, and how many it has taken."""
    if request.param == "fake":
        kinds = (NotificationRefused, NotificationFailed)
        fake = FakeNotifier(faults=[kind("no", subject="receiver oncall", next_step="Look.") for kind in kinds])
        yield fake, lambda: len(fake.delivered)
        return
    (tmp_path / "key").write_text("0123456789abcdef0123456789ABCDEF\n")
    key = {"routing_key_file": tmp_path / "key"} if request.param == "pagerduty" else {}
    with WebhookReceiver(400, 503) as receiver:
        receiver.judge = getattr(webhook_receiver, request.param, receiver.judge)
        section = NotificationSection(name="oncall", format=request.param, url=receiver.url, attempts=1, **key)
        yield Webhook(section, pause=lambda _seconds: None), lambda: len(receiver.posted) - 2


def test_check_sends_nothing_refusal_is_told_apart_from_trouble_and_a_message_arrives_once(
    place: tuple[Notifier, Callable[[], int]],
) -> None:
    notifier, count = place

    notifier.check()
    with pytest.raises(NotificationRefused) as refused:
        notifier.deliver(message())
    with pytest.raises(NotificationFailed) as failed:
        notifier.deliver(message())
    notifier.deliver(message())

    assert (refused.value.retryable, failed.value.retryable, count(), notifier.name) == (False, True, 1, "oncall")
    assert "oncall" in refused.value.subject
    assert refused.value.next_step
