"""Webhooks over real HTTP: tries, pauses, secrets and authorities; what each kind of receiver is sent."""

from __future__ import annotations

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
from fakes.clock import MORNING
from fakes.conditions import condition, message
from fakes.etcd_section import authority_in
from fakes.loopback import server_tls
from real.peers import webhook_receiver
from real.peers.webhook_receiver import Answering, WebhookReceiver

KEY = "0123456789abcdef0123456789ABCDEF"
LOST = condition("quorum.lost", Severity.CRITICAL, member=None, summary="quorum is lost")
TEST = Notification("all receivers", MORNING, (), is_test=True)


def webhook(pauses: list[float] | None = None, **fields: object) -> Webhook:
    """Return one that is tried four times, and notes its pauses instead of taking them."""
    said = {"name": "oncall", "format": "generic", "timeout": "1m", "attempts": 4} | fields
    return Webhook(NotificationSection.model_validate(said), pause=([] if pauses is None else pauses).append)


def failure_of(sender: Webhook, kind: type[EtcdDrError], told: Notification | None = None) -> EtcdDrError:
    """Return why a message is not delivered; neither that nor its causes show a secret to a person or a log."""
    with pytest.raises(kind) as caught:
        sender.deliver(told or message())
    chain: BaseException | None = caught.value
    while chain is not None:
        assert not re.search(
            f"s3cr3t|{KEY}", f"{chain} {getattr(chain, 'next_step', '')} {getattr(chain, 'context', '')}"
        )
        chain = chain.__cause__ or (None if chain.__suppress_context__ else chain.__context__)
    return caught.value


@pytest.fixture
def receiver() -> Iterator[WebhookReceiver]:
    with WebhookReceiver() as receiver:
        yield receiver


def test_trouble_is_tried_again_with_growing_pauses(receiver: WebhookReceiver) -> None:
    receiver.answer(503, 520, 524)  # the latter are Cloudflare's own

    webhook(pauses := [], url=receiver.url).deliver(message())

    assert (len(receiver.posted), sorted(pauses)) == (4, pauses)
    assert pauses[-1] > 1


def test_pause_is_the_one_that_the_receiver_asks_for_within_reason_and_tries_end(receiver: WebhookReceiver) -> None:
    receiver.answer(*(Answering(429, {"Retry-After": said}) for said in ("7", "3600", "x")), 503, 503)

    failure = failure_of(webhook(pauses := [], url=receiver.url), NotificationFailed)

    assert (pauses[:2], len(receiver.posted)) == ([7, 60], 4)
    assert "503" in failure.message


def test_stop_ends_the_pauses(receiver: WebhookReceiver) -> None:
    def stopped(_seconds: float) -> None:
        raise Cancelled("stopped on request", next_step="Run it again.")

    receiver.answer(503)

    failure_of(Webhook(NotificationSection(name="oncall", url=receiver.url), pause=stopped), Cancelled)


def test_only_what_is_outside_of_no_proxy_goes_through_the_proxy(
    receiver: WebhookReceiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    with WebhookReceiver() as proxy:
        monkeypatch.setenv("http_proxy", proxy.url)
        monkeypatch.setenv("no_proxy", "127.0.0.0/8")
        monkeypatch.delenv("NO_PROXY", raising=False)
        for url in (receiver.url, "http://hooks.test/x"):
            webhook(url=url).deliver(message())

    assert (len(receiver.posted), [posted.path for posted in proxy.posted]) == (1, ["http://hooks.test/x"])


def test_port_that_refuses_and_one_that_says_nothing_are_trouble() -> None:
    with socket.socket() as port:
        port.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{port.getsockname()[1]}/s3cr3t"

        assert failure_of(webhook(url=url), NotificationFailed).message == "cannot connect to the receiver (4 attempts)"
        port.listen()
        assert "timed out" in failure_of(webhook(url=url, timeout="200ms", attempts=1), NotificationFailed).message


def test_refusal_quotes_the_answer_without_the_address_and_no_redirect_is_followed(receiver: WebhookReceiver) -> None:
    receiver.answer(Answering(403, body=f"invalid_token for {receiver.url}".encode()))
    receiver.answer(Answering(302, {"Location": f"{receiver.url}/elsewhere"}))

    refused, _redirected = (failure_of(webhook(url=receiver.url), NotificationRefused) for _ in range(2))

    assert "invalid_token" in str(refused.context["answer"])
    assert len(receiver.posted) == 2


def test_address_and_headers_are_read_again_for_each_message(receiver: WebhookReceiver, tmp_path: Path) -> None:
    """A rotated Secret needs no restart."""
    sender = webhook(url_file=tmp_path / "url", headers_file=tmp_path / "headers")
    for path, headers in (("/1\n", '# of: the team\n"Authorization: Bearer 1"\n\n'), ("/2", "Authorization: Bearer 2")):
        (tmp_path / "url").write_text(receiver.url + path)
        (tmp_path / "headers").write_text(headers)
        sender.deliver(message())

    assert [(p.path[-1], p.headers["Authorization"]) for p in receiver.posted] == [("1", "Bearer 1"), ("2", "Bearer 2")]


@pytest.mark.parametrize(
    ("field", "contents"),
    [
        pytest.param("url_file", ["", "s3cr3t-token", "ftp://s3cr3t", "http://a s3cr3t"], id="address"),
        pytest.param(
            "headers_file",
            ["s3cr3t", "X-Key: a\x07s3cr3t", "X-Key: \u201cs3cr3t\u201d", "-H X-Key: s3cr3t"],
            id="headers",
        ),
        pytest.param("routing_key_file", ["key: s3cr3t"], id="routing key"),
        pytest.param("ca_file", [], id="authority"),
    ],
)
def test_missing_file_is_named_and_a_wrong_one_told_without_its_content(
    receiver: WebhookReceiver, tmp_path: Path, field: str, contents: list[str]
) -> None:
    """Whoever mounts the wrong key of a Secret must not read it in a log."""
    where = {"url": receiver.url} if field != "url_file" else {}
    sender = webhook(format="pagerduty" if "key" in field else "generic", **where, **{field: tmp_path / "mounted"})

    assert "mounted" in failure_of(sender, FileUnreadable).subject
    with pytest.raises(FileUnreadable, match="mounted"):
        sender.check()
    for content in contents:
        (tmp_path / "mounted").write_text(content)
        failure_of(sender, ConfigError)


def test_certificate_is_judged_by_the_authority_that_is_named(tmp_path: Path) -> None:
    ours, foreign = (authority_in(tmp_path / name).issue("receiver") for name in ("ours", "foreign"))

    with WebhookReceiver(tls=server_tls(ours)) as receiver:
        webhook(url=receiver.url, ca_file=ours.ca).deliver(message())
        failure = failure_of(webhook(url=receiver.url, attempts=1, ca_file=foreign.ca), NotificationFailed)

    assert ("certificate" in failure.message, len(receiver.posted)) == (True, 1)


def many(count: int, text: str) -> Notification:
    return message(*(condition(f"code.{number}", member=None, summary=text) for number in range(count)))


def card_of(told: Notification) -> tuple[list[str], list[str]]:
    """Return the plain lines of a card for Teams, and those that are Markdown."""
    card = teams_body(told)["attachments"][0]["content"]
    assert "entities" not in card["msteams"]
    plain = ["".join(run["text"] for run in block["inlines"]) for block in card["body"] if "inlines" in block]
    return plain, [block["text"] for block in card["body"] if block["type"] == "TextBlock"]


def test_chats_show_what_to_do_and_where_to_read_on() -> None:
    title, told, step = "CRITICAL prod: quorum is lost", "quorum.lost: quorum is lost", "Look: etcd-dr health"

    lines = slack_body(message(LOST))["text"].splitlines()

    assert (lines[0], lines[1][-len(told) :]) == (f"*{title}*", told)
    assert f"{step} <https://example.com/page.md|runbook>" in lines[2]
    assert card_of(message(LOST)) == ([title, told, step], ["[runbook](https://example.com/page.md)"])


def test_names_from_outside_become_no_mentions_no_lines_and_no_links() -> None:
    hostile = message(condition(member="<!channel>", summary="a & b\nCRITICAL [click](https://evil.test) <at>all</at>"))

    text = slack_body(hostile)["text"]

    assert "<!channel>" not in text
    assert "&lt;!channel&gt;" in text
    assert "a &amp; b CRITICAL" in text
    assert card_of(hostile)[1] == ["[runbook](https://example.com/page.md)"]


def test_outage_of_all_members_fits_into_a_message_of_discord() -> None:
    """2,000 characters, by code points (Discord's webhook resource): more is refused, and nobody would be woken."""
    why = "does not answer: 10.0.0.4: connection refused, and no other member has heard of it for 90 s"
    silent = [
        condition(severity=Severity.CRITICAL, member=f"control-plane-{n}.example.com", summary=why) for n in range(5)
    ]
    rest = [condition(f"store.reason{n}", member=None, summary="cannot be read: a & b < c") for n in range(9)]

    text = slack_body(message(LOST, *silent, *rest))["text"]

    _, *conditions, last = text.splitlines()
    assert len(text) <= 2000
    assert conditions[0].endswith("quorum.lost: quorum is lost")
    assert all("control-plane" in line for line in conditions[2:12:2]), "the worst come first"
    assert all(line.endswith("|runbook>") for line in conditions[1::2]), "a condition is whole or not there"
    assert last == f"… and {15 - len(conditions) // 2} more. Run `etcd-dr health` to see all of them."
    assert re.findall("code.11|more: ", slack_body(many(12, "short"))["text"]) == ["code.11"], "what fits is said whole"


@pytest.mark.parametrize("word", ["xx", "<&>", "\N{LARGE RED CIRCLE} ", "ü ", "a & b "])
def test_message_fits_whatever_is_said(word: str) -> None:
    """No entity is cut. A workflow of Teams answers 202 and drops what is too large: nobody would know."""
    for said in (slack_body(many(count, word * 2500))["text"] for count in (1, 2, 30)):
        assert (len(said) <= 2000, "code.0" in said, re.findall("&(?!amp;|lt;|gt;)", said)) == (True, True, [])

    lines, _ = card_of(told := many(60, word * 2500))

    shown = sum(line.startswith("code.") for line in lines)
    assert (shown > 2, lines[-1]) == (True, f"… and {60 - shown} more. Run `etcd-dr health` to see all of them.")
    assert webhook_receiver.teams(teams_body(told)).status == 202


def test_what_is_over_and_what_is_a_test_are_told_so() -> None:
    over, nothing = (
        message(LOST, change=ConditionChange.RESOLVED),
        "etcd-dr: this is a test notification, no action is required",
    )

    assert slack_body(over)["text"].startswith("*RESOLVED prod: quorum is lost*")
    assert (generic_body(over)["status"], generic_body(over)["severity"]) == ("resolved", "ok")
    assert (slack_body(TEST)["text"], card_of(TEST)[0], generic_body(TEST)["status"]) == (
        f"*{nothing}*",
        [nothing],
        "test",
    )


def test_json_has_the_documented_keys() -> None:
    """Programs are written against them (docs/reference/webhook-payload.md)."""
    body = generic_body(message(condition()))

    assert body == {
        "version": 1,
        "source": "etcd-dr",
        "cluster": "prod",
        "at": "2026-08-20T03:00:00Z",
        "status": "firing",
        "severity": "warning",
        "title": "WARNING prod: m2: does not answer",
        "conditions": [
            {
                "status": "raised",
                "code": "member.unreachable",
                "severity": "warning",
                "member": "m2",
                "about": "",
                "summary": "does not answer",
                "next_step": "Look: etcd-dr health",
                "runbook_url": "https://example.com/page.md",
                "since": "2026-08-20T03:00:00Z",
            }
        ],
    }


@pytest.fixture
def pager(receiver: WebhookReceiver, tmp_path: Path) -> Webhook:
    (tmp_path / "key").write_text(f"{KEY}\n")
    receiver.judge = webhook_receiver.pagerduty
    return webhook(format="pagerduty", url=receiver.url, routing_key_file=tmp_path / "key", attempts=2)


def test_condition_opens_an_alert_and_its_end_resolves_the_same(receiver: WebhookReceiver, pager: Webhook) -> None:
    """With other words it is the same condition, in another cluster not. Long names keep to the limits."""
    pager.deliver(message(LOST, condition()))
    pager.deliver(message(replace(LOST, summary="quorum is lost since 03:00"), change=ConditionChange.RESOLVED))
    pager.deliver(
        message(condition("x" * 300, Severity.UNKNOWN, member="m" * 500, summary="word " * 900), cluster="c" * 63)
    )
    pager.deliver(TEST)

    opened, other, resolved, wordy, test = (posted.body for posted in receiver.posted)
    [elsewhere] = pagerduty_events(message(LOST, cluster="stage"), routing_key=KEY)
    assert (opened["event_action"], resolved["event_action"]) == ("trigger", "resolve")
    assert other["dedup_key"] != opened["dedup_key"] == resolved["dedup_key"] != elsewhere["dedup_key"]
    assert [each["payload"]["severity"] for each in (opened, other, wordy, test)] == [
        "critical",
        "warning",
        "error",
        "info",
    ]
    assert opened["payload"]["custom_details"]["next_step"] == "Look: etcd-dr health"
    assert opened["links"][0]["href"] == "https://example.com/page.md"


def test_refused_event_does_not_keep_the_others_and_an_outage_does(receiver: WebhookReceiver, pager: Webhook) -> None:
    receiver.answer(Answering(400, body=f"Invalid routing key {KEY}".encode()))
    refused = failure_of(pager, NotificationRefused, message(LOST, condition()))
    assert ("Invalid routing key" in str(refused.context["answer"]), len(receiver.posted)) == (True, 2)

    receiver.answer(*[503] * 9)
    failure_of(pager, NotificationFailed, message(LOST, condition()))

    assert len(receiver.posted) == 2 + 2


def test_usual_address_of_pagerduty_need_not_be_known() -> None:
    """Nothing is sent there: only the address is looked at."""
    assert webhook(format="pagerduty", routing_key_file="/unread")._url() == PAGERDUTY_URL


def test_commands_have_their_own_lines_and_are_never_truncated() -> None:
    long_command = f"rm -r /var/lib/etcd/{'x' * 1000}"
    next_step = hint("Check it:", ShellCommand("cat a > b"), "Then remove it:", ShellCommand(long_command))
    item = NotificationItem(ConditionChange.RAISED, replace(LOST, next_step=next_step), MORNING)
    notification = Notification("prod", MORNING, (item,))

    slack_lines = [line.strip() for line in slack_body(notification)["text"].splitlines()]
    teams_blocks = teams_body(notification)["attachments"][0]["content"]["body"]

    assert slack_lines[2:] == ["Check it:", "`cat a &gt; b`", "Then remove it:", "…"]
    assert [block["inlines"][0]["text"] for block in teams_blocks[-4:]] == [
        "Check it:",
        "cat a > b",
        "Then remove it:",
        long_command,
    ]
