"""The `Notifier` contract, for the fake and for every webhook format over real HTTP."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from etcd_dr.adapters.webhooks import Webhook
from etcd_dr.config.model import NotificationSection
from etcd_dr.errors import NotificationFailed, NotificationRefused
from etcd_dr.ports.operator import Notifier
from fakes.conditions import make_notification
from fakes.notifier import FakeNotifier
from real.peers import webhook_receiver
from real.peers.webhook_receiver import WebhookReceiver


@pytest.fixture(params=["fake", "slack", "generic", "teams", "pagerduty"])
def notifier_and_count(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[tuple[Notifier, Callable[[], int]]]:
    """A notifier, and a function that counts its successful deliveries.

    The receiver rejects the first message, and fails temporarily on the second.
    """
    if request.param == "fake":
        kinds = (NotificationRefused, NotificationFailed)
        fake = FakeNotifier(faults=[kind("failed", subject="receiver oncall", next_step="Check it.") for kind in kinds])
        yield fake, lambda: len(fake.delivered)
        return
    (tmp_path / "key").write_text("0123456789abcdef0123456789ABCDEF\n")
    key = {"routing_key_file": tmp_path / "key"} if request.param == "pagerduty" else {}
    with WebhookReceiver(400, 503) as receiver:
        if request.param == "teams":
            receiver.handler = webhook_receiver.teams
        elif request.param == "pagerduty":
            receiver.handler = webhook_receiver.pagerduty
        section = NotificationSection(name="oncall", format=request.param, url=receiver.url, attempts=1, **key)
        yield Webhook(section, pause=lambda _seconds: None), lambda: len(receiver.requests) - 2


def test_distinguishes_rejection_from_temporary_failure_and_delivers_once(
    notifier_and_count: tuple[Notifier, Callable[[], int]],
) -> None:
    notifier, delivery_count = notifier_and_count

    notifier.check()  # must not send a message
    with pytest.raises(NotificationRefused) as rejected:
        notifier.deliver(make_notification())
    with pytest.raises(NotificationFailed) as failed:
        notifier.deliver(make_notification())
    notifier.deliver(make_notification())

    assert not rejected.value.retryable
    assert "oncall" in rejected.value.subject
    assert rejected.value.next_step
    assert failed.value.retryable
    assert delivery_count() == 1
    assert notifier.name == "oncall"
