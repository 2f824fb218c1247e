"""Webhook delivery over real HTTP (retries, secrets and TLS), and the payload for each type of receiver."""

from __future__ import annotations

import json
import re
import socket
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from etcd_dr.adapters.webhook_payloads import generic_body, pagerduty_events, slack_body, teams_body
from etcd_dr.adapters.webhooks import PAGERDUTY_URL, Webhook
from etcd_dr.config.model import NotificationSection
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.operator.notifications import ConditionChange, Notification, NotificationItem
from etcd_dr.errors import Cancelled, ConfigError, EtcdDrError, FileUnreadable, NotificationFailed, NotificationRefused
from etcd_dr.hints import ShellCommand, hint
from fakes.clock import START_TIME
from fakes.conditions import make_condition, make_notification
from fakes.etcd_section import create_authority
from fakes.loopback import server_tls
from real.peers import webhook_receiver
from real.peers.webhook_receiver import WebhookReceiver, WebhookResponse

ROUTING_KEY = "0123456789abcdef0123456789ABCDEF"
QUORUM_LOST = make_condition("quorum.lost", Severity.CRITICAL, member=None, summary="quorum is lost")
TEST_NOTIFICATION = Notification("all receivers", START_TIME, (), is_test=True)


def webhook(pauses: list[float] | None = None, **fields: object) -> Webhook:
    """Return a webhook that makes four attempts, and appends each pause to `pauses` instead of sleeping."""
    settings = {"name": "oncall", "format": "generic", "timeout": "1m", "attempts": 4} | fields
    return Webhook(NotificationSection.model_validate(settings), pause=([] if pauses is None else pauses).append)


def expect_delivery_failure(
    sender: Webhook, error_type: type[EtcdDrError], notification: Notification | None = None
) -> EtcdDrError:
    """Return the error of a failed delivery, after checking that neither it nor its causes contain a secret."""
    with pytest.raises(error_type) as caught:
        sender.deliver(notification or make_notification())
    error: BaseException | None = caught.value
    while error is not None:
        assert not re.search(
            f"s3cr3t|{ROUTING_KEY}", f"{error} {getattr(error, 'next_step', '')} {getattr(error, 'context', '')}"
        )
        error = error.__cause__ or (None if error.__suppress_context__ else error.__context__)
    return caught.value


@pytest.fixture
def receiver() -> Iterator[WebhookReceiver]:
    with WebhookReceiver() as receiver:
        yield receiver


def test_retries_server_errors_with_increasing_delays(receiver: WebhookReceiver) -> None:
    receiver.queue_responses(503, 520, 524)  # 520 and 524 are specific to Cloudflare

    webhook(pauses := [], url=receiver.url).deliver(make_notification())

    assert len(receiver.requests) == 4
    assert sorted(pauses) == pauses
    assert pauses[-1] > 1


def test_honors_retry_after_up_to_a_minute_and_limits_the_attempts(receiver: WebhookReceiver) -> None:
    receiver.queue_responses(*(WebhookResponse(429, {"Retry-After": delay}) for delay in ("7", "3600", "x")), 503, 503)

    failure = expect_delivery_failure(webhook(pauses := [], url=receiver.url), NotificationFailed)

    assert pauses[:2] == [7, 60]
    assert len(receiver.requests) == 4
    assert "503" in failure.message


def test_cancellation_interrupts_the_retry_delay(receiver: WebhookReceiver) -> None:
    def cancel(_seconds: float) -> None:
        raise Cancelled("stopped on request", next_step="Run it again.")

    receiver.queue_responses(503)

    expect_delivery_failure(Webhook(NotificationSection(name="oncall", url=receiver.url), pause=cancel), Cancelled)


def test_uses_the_proxy_unless_no_proxy_matches(receiver: WebhookReceiver, monkeypatch: pytest.MonkeyPatch) -> None:
    with WebhookReceiver() as proxy:
        monkeypatch.setenv("http_proxy", proxy.url)
        monkeypatch.setenv("no_proxy", "127.0.0.0/8")
        monkeypatch.delenv("NO_PROXY", raising=False)
        for url in (receiver.url, "http://hooks.test/x"):
            webhook(url=url).deliver(make_notification())

    assert len(receiver.requests) == 1
    assert [posted.path for posted in proxy.requests] == ["http://hooks.test/x"]


def test_reports_connection_failures_and_timeouts() -> None:
    with socket.socket() as port:
        port.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{port.getsockname()[1]}/s3cr3t"

        assert (
            expect_delivery_failure(webhook(url=url), NotificationFailed).message
            == "cannot connect to the receiver (4 attempts)"
        )
        port.listen()
        assert (
            "timed out"
            in expect_delivery_failure(webhook(url=url, timeout="200ms", attempts=1), NotificationFailed).message
        )


def test_rejection_quotes_the_redacted_response_and_redirects_are_not_followed(receiver: WebhookReceiver) -> None:
    receiver.queue_responses(WebhookResponse(403, body=f"invalid_token for {receiver.url}".encode()))
    receiver.queue_responses(WebhookResponse(302, {"Location": f"{receiver.url}/elsewhere"}))

    rejection, _redirected = (expect_delivery_failure(webhook(url=receiver.url), NotificationRefused) for _ in range(2))

    assert "invalid_token" in str(rejection.context["answer"])
    assert len(receiver.requests) == 2


def test_url_and_headers_are_reread_for_each_notification(receiver: WebhookReceiver, tmp_path: Path) -> None:
    """A rotated Secret needs no restart."""
    sender = webhook(url_file=tmp_path / "url", headers_file=tmp_path / "headers")
    for path, headers in (("/1\n", '# of: the team\n"Authorization: Bearer 1"\n\n'), ("/2", "Authorization: Bearer 2")):
        (tmp_path / "url").write_text(receiver.url + path)
        (tmp_path / "headers").write_text(headers)
        sender.deliver(make_notification())

    assert [(request.path[-1], request.headers["Authorization"]) for request in receiver.requests] == [
        ("1", "Bearer 1"),
        ("2", "Bearer 2"),
    ]


@pytest.mark.parametrize(
    ("field", "contents"),
    [
        pytest.param("url_file", ["", "s3cr3t-token", "ftp://s3cr3t", "http://a s3cr3t"], id="URL"),
        pytest.param(
            "headers_file",
            ["s3cr3t", "X-Key: a\x07s3cr3t", "X-Key: \u201cs3cr3t\u201d", "-H X-Key: s3cr3t"],
            id="headers",
        ),
        pytest.param("routing_key_file", ["key: s3cr3t"], id="routing key"),
        pytest.param("ca_file", [], id="CA"),
    ],
)
def test_reports_missing_and_invalid_files_without_revealing_their_content(
    receiver: WebhookReceiver, tmp_path: Path, field: str, contents: list[str]
) -> None:
    """If the wrong key of a Secret is mounted, its value must not appear in the log."""
    url_settings = {"url": receiver.url} if field != "url_file" else {}
    sender = webhook(
        format="pagerduty" if "key" in field else "generic", **url_settings, **{field: tmp_path / "mounted"}
    )

    assert "mounted" in expect_delivery_failure(sender, FileUnreadable).subject
    with pytest.raises(FileUnreadable, match="mounted"):
        sender.check()
    for content in contents:
        (tmp_path / "mounted").write_text(content)
        expect_delivery_failure(sender, ConfigError)


def test_verifies_the_certificate_with_the_configured_ca(tmp_path: Path) -> None:
    trusted, untrusted = (create_authority(tmp_path / name).issue("receiver") for name in ("ours", "foreign"))

    with WebhookReceiver(tls=server_tls(trusted)) as receiver:
        webhook(url=receiver.url, ca_file=trusted.ca).deliver(make_notification())
        failure = expect_delivery_failure(
            webhook(url=receiver.url, attempts=1, ca_file=untrusted.ca), NotificationFailed
        )

    assert "certificate" in failure.message
    assert len(receiver.requests) == 1


def notification_with_conditions(count: int, text: str) -> Notification:
    return make_notification(*(make_condition(f"code.{number}", member=None, summary=text) for number in range(count)))


def teams_card_lines(notification: Notification) -> tuple[list[str], list[str]]:
    """Return the plain text lines and the Markdown lines of a Teams card."""
    card = teams_body(notification)["attachments"][0]["content"]
    assert "entities" not in card["msteams"]
    plain = ["".join(run["text"] for run in block["inlines"]) for block in card["body"] if "inlines" in block]
    return plain, [block["text"] for block in card["body"] if block["type"] == "TextBlock"]


def test_messages_without_a_link_have_the_command_that_shows_the_runbook() -> None:
    linked = make_notification(QUORUM_LOST)
    notification = replace(linked, items=(replace(linked.items[0], runbook_url=""),))

    bodies = [slack_body(notification), teams_body(notification), pagerduty_events(notification, routing_key="key")]

    assert ["etcd-dr docs runbooks/quorum" in json.dumps(body) for body in bodies] == [True] * 3


def test_chat_messages_include_the_hint_and_the_runbook_link() -> None:
    title = "CRITICAL prod: quorum is lost"
    summary = "quorum.lost: quorum is lost"
    step = QUORUM_LOST.next_step

    lines = slack_body(make_notification(QUORUM_LOST))["text"].splitlines()

    assert lines[0] == f"*{title}*"
    assert lines[1].endswith(summary)
    assert f"{step} <https://example.com/page.md|runbook>" in lines[2]
    assert teams_card_lines(make_notification(QUORUM_LOST)) == (
        [title, summary, step],
        ["[runbook](https://example.com/page.md)"],
    )


def test_untrusted_text_cannot_inject_mentions_lines_or_links() -> None:
    hostile = make_notification(
        make_condition(member="<!channel>", summary="a & b\nCRITICAL [click](https://evil.test) <at>all</at>")
    )

    text = slack_body(hostile)["text"]

    assert "<!channel>" not in text
    assert "&lt;!channel&gt;" in text
    assert "a &amp; b CRITICAL" in text
    assert teams_card_lines(hostile)[1] == ["[runbook](https://example.com/page.md)"]


def test_outage_of_all_members_fits_in_a_discord_message() -> None:
    """Discord rejects more than 2,000 code points (see its webhook resource), so the alert would be lost."""
    summary = "is unreachable: 10.0.0.4: connection refused, and no other member has heard of it for 90 s"
    unreachable = [
        make_condition(severity=Severity.CRITICAL, member=f"control-plane-{n}.example.com", summary=summary)
        for n in range(5)
    ]
    store_conditions = [
        make_condition(f"store.reason{n}", member=None, summary="cannot be read: a & b < c") for n in range(9)
    ]

    text = slack_body(make_notification(QUORUM_LOST, *unreachable, *store_conditions))["text"]

    _, *conditions, last = text.splitlines()
    assert len(text) <= 2000
    assert conditions[0].endswith("quorum.lost: quorum is lost")
    assert all("control-plane" in line for line in conditions[2:12:2]), "critical conditions must come first"
    assert all(line.endswith("|runbook>") for line in conditions[1::2]), "conditions must not be truncated"
    assert (
        last
        == f"… and {15 - len(conditions) // 2} more. To see all, run `etcd-dr status health` where the operator runs."
    )


def test_message_within_the_limit_lists_all_conditions() -> None:
    text = slack_body(notification_with_conditions(12, "short"))["text"]

    assert text.count("code.11") == 1
    assert "to see all of them" not in text


@pytest.mark.parametrize("word", ["xx", "<&>", "\N{LARGE RED CIRCLE} ", "ü ", "a & b "])
def test_long_messages_are_truncated_to_the_size_limits(word: str) -> None:
    """A Teams workflow responds with 202 and then drops an oversized message without an error."""
    for count in (1, 2, 30):
        text = slack_body(notification_with_conditions(count, word * 2500))["text"]
        assert len(text) <= 2000
        assert "code.0" in text
        assert re.findall("&(?!amp;|lt;|gt;)", text) == [], "HTML entities must not be split"

    notification = notification_with_conditions(60, word * 2500)
    lines, _ = teams_card_lines(notification)

    shown = sum(line.startswith("code.") for line in lines)
    assert shown > 2
    assert lines[-1] == f"… and {60 - shown} more. To see all, run `etcd-dr status health` where the operator runs."
    assert webhook_receiver.teams(teams_body(notification)).status == 202


def test_resolved_and_test_notifications_are_labeled() -> None:
    resolved = make_notification(QUORUM_LOST, change=ConditionChange.RESOLVED)
    test_text = "etcd-dr: this is a test notification, no action is required"

    assert slack_body(resolved)["text"].startswith("*RESOLVED prod: quorum is lost*")
    assert generic_body(resolved)["status"] == "resolved"
    assert generic_body(resolved)["severity"] == "ok"
    assert slack_body(TEST_NOTIFICATION)["text"] == f"*{test_text}*"
    assert teams_card_lines(TEST_NOTIFICATION)[0] == [test_text]
    assert generic_body(TEST_NOTIFICATION)["status"] == "test"


def test_json_has_the_documented_keys() -> None:
    """Receivers rely on the keys in docs/reference/webhook-payload.md."""
    body = generic_body(make_notification(make_condition()))

    assert body == {
        "version": 1,
        "source": "etcd-dr",
        "cluster": "prod",
        "at": "2026-08-20T03:00:00Z",
        "status": "firing",
        "severity": "warning",
        "title": "WARNING prod: m2: is unreachable",
        "conditions": [
            {
                "status": "raised",
                "code": "member.unreachable",
                "severity": "warning",
                "member": "m2",
                "about": "",
                "summary": "is unreachable",
                "next_step": make_condition().next_step,
                "runbook_url": "https://example.com/page.md",
                "runbook_command": "etcd-dr docs runbooks/members",
                "since": "2026-08-20T03:00:00Z",
            }
        ],
    }


@pytest.fixture
def pagerduty(receiver: WebhookReceiver, tmp_path: Path) -> Webhook:
    (tmp_path / "key").write_text(f"{ROUTING_KEY}\n")
    receiver.handler = webhook_receiver.pagerduty
    return webhook(format="pagerduty", url=receiver.url, routing_key_file=tmp_path / "key", attempts=2)


def test_pagerduty_triggers_and_resolves_an_alert_with_the_same_dedup_key(
    receiver: WebhookReceiver, pagerduty: Webhook
) -> None:
    """The key depends on the cluster but not on the summary. Long values are truncated to PagerDuty's limits."""
    pagerduty.deliver(make_notification(QUORUM_LOST, make_condition()))
    pagerduty.deliver(
        make_notification(replace(QUORUM_LOST, summary="quorum is lost since 03:00"), change=ConditionChange.RESOLVED)
    )
    pagerduty.deliver(
        make_notification(
            make_condition("x" * 300, Severity.UNKNOWN, member="m" * 500, summary="word " * 900), cluster="c" * 63
        )
    )
    pagerduty.deliver(TEST_NOTIFICATION)

    opened, other, resolved, oversized, test = (posted.body for posted in receiver.requests)
    [other_cluster] = pagerduty_events(make_notification(QUORUM_LOST, cluster="stage"), routing_key=ROUTING_KEY)
    assert opened["event_action"] == "trigger"
    assert resolved["event_action"] == "resolve"
    assert other["dedup_key"] != opened["dedup_key"] == resolved["dedup_key"] != other_cluster["dedup_key"]
    assert [event["payload"]["severity"] for event in (opened, other, oversized, test)] == [
        "critical",
        "warning",
        "error",
        "info",
    ]
    assert opened["payload"]["custom_details"]["next_step"] == QUORUM_LOST.next_step
    assert opened["links"][0]["href"] == "https://example.com/page.md"


def test_pagerduty_delivery_continues_after_a_rejection_but_stops_in_an_outage(
    receiver: WebhookReceiver, pagerduty: Webhook
) -> None:
    receiver.queue_responses(WebhookResponse(400, body=f"Invalid routing key {ROUTING_KEY}".encode()))
    rejection = expect_delivery_failure(
        pagerduty, NotificationRefused, make_notification(QUORUM_LOST, make_condition())
    )
    assert "Invalid routing key" in str(rejection.context["answer"])
    assert len(receiver.requests) == 2

    receiver.queue_responses(*[503] * 9)
    expect_delivery_failure(pagerduty, NotificationFailed, make_notification(QUORUM_LOST, make_condition()))

    assert len(receiver.requests) == 2 + 2


def test_pagerduty_has_a_default_url() -> None:
    """This test sends no request."""
    assert webhook(format="pagerduty", routing_key_file="/unread")._url() == PAGERDUTY_URL


def test_commands_have_their_own_lines_and_are_never_truncated() -> None:
    long_command = f"rm -r /var/lib/etcd/{'x' * 1000}"
    next_step = hint("Check it:", ShellCommand("cat a > b"), "Then remove it:", ShellCommand(long_command))
    item = NotificationItem(ConditionChange.RAISED, replace(QUORUM_LOST, next_step=next_step), START_TIME)
    notification = Notification("prod", START_TIME, (item,))

    slack_lines = [line.strip() for line in slack_body(notification)["text"].splitlines()]
    teams_blocks = teams_body(notification)["attachments"][0]["content"]["body"]

    assert slack_lines[2:-1] == ["Check it:", "`cat a &gt; b`", "Then remove it:", "…"]
    assert [block["inlines"][0]["text"] for block in teams_blocks[-5:-1]] == [
        "Check it:",
        "cat a > b",
        "Then remove it:",
        long_command,
    ]
