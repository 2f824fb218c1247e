"""`etcd-dr notify test`: what a person sees who sets up messages. No address is ever in it."""

from __future__ import annotations

from pathlib import Path

import yaml

from builders.command_line import CommandLine, Done
from etcd_dr.errors import NotificationRefused
from real.peers.webhook_receiver import WebhookReceiver
from scenarios.documented_json import differences, examples


def notify(directory: Path, receivers: list[dict[str, object]], *words: str) -> Done:
    (directory / "etcd-dr.yaml").write_text(yaml.safe_dump({"notifications": receivers}))
    done = CommandLine(directory)("notify", "test", *words)
    assert "s3cr3t" not in done.out + done.err
    return done


def test_message_arrives_everywhere_or_where_it_is_said_and_a_refusal_is_the_status(tmp_path: Path) -> None:
    with WebhookReceiver(200, 404) as chat, WebhookReceiver() as program:
        (tmp_path / "url").write_text(chat.url)
        both = [
            {"name": "one", "url_file": str(tmp_path / "url")},
            {"name": "two", "format": "generic", "url": program.url},
        ]
        asked = ("", "-o json", "two", "three -o json")

        done, refused, named, unknown = (notify(tmp_path, both, *words.split()) for words in asked)

    assert [each.status for each in (done, refused, named, unknown)] == [0, NotificationRefused.exit_status, 0, 64]
    assert ["no action is required" in posted.body["text"] for posted in chat.posted] == [True] * 2
    assert [posted.body["status"] for posted in program.posted] == ["test"] * 3
    assert [row["is_delivered"] for row in refused.document["receivers"]] == [False, True]
    assert list(differences(examples()["notify test"], refused.document)) == []
    assert "one, two" in unknown.error["next_step"]


def test_nobody_to_tell_and_a_wrong_receiver_are_mistakes_of_the_configuration(tmp_path: Path) -> None:
    with WebhookReceiver() as chat:
        more = ({"url_file": "/run/url"}, {"url": "s3cr3t"}, {"clusters": ["gone"]}, {"format": "pager"})
        wrong = [[], [{"name": "x"}], *([{"name": "x", "url": chat.url} | each] for each in more)]

        assert [notify(tmp_path, receivers).status for receivers in wrong] == [78] * 6
