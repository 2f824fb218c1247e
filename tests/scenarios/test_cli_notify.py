"""`etcd-dr operator notify test`, which must never print a webhook URL."""

from __future__ import annotations

from pathlib import Path

import yaml

from builders.command_line import CommandLine, CommandResult
from etcd_dr.errors import NotificationRefused
from real.peers.webhook_receiver import WebhookReceiver
from scenarios.documented_json import differences, examples


def notify(directory: Path, receivers: list[dict[str, object]], *arguments: str) -> CommandResult:
    (directory / "etcd-dr.yaml").write_text(yaml.safe_dump({"notifications": receivers}))
    result = CommandLine(directory)("operator", "notify", "test", *arguments)
    assert "s3cr3t" not in result.out + result.err
    return result


def test_sends_to_all_or_selected_receivers_and_fails_if_one_rejects(tmp_path: Path) -> None:
    with WebhookReceiver(200, 404) as chat, WebhookReceiver() as program:
        (tmp_path / "url").write_text(chat.url)
        receivers = [
            {"name": "one", "url_file": str(tmp_path / "url")},
            {"name": "two", "format": "generic", "url": program.url},
        ]

        delivered = notify(tmp_path, receivers)
        rejected = notify(tmp_path, receivers, "-o", "json")
        selected = notify(tmp_path, receivers, "two")
        unknown = notify(tmp_path, receivers, "three", "-o", "json")

    assert delivered.status == selected.status == 0
    assert ["no action is required" in request.body["text"] for request in chat.requests] == [True] * 2
    assert [request.body["status"] for request in program.requests] == ["test"] * 3
    assert rejected.status == NotificationRefused.exit_status
    assert [receiver["is_delivered"] for receiver in rejected.document["receivers"]] == [False, True]
    assert list(differences(examples()["operator notify test"], rejected.document)) == []
    assert unknown.status == 64
    assert "one, two" in unknown.error["next_step"]


def test_missing_or_invalid_receiver_is_a_configuration_error(tmp_path: Path) -> None:
    with WebhookReceiver() as chat:
        valid = {"name": "x", "url": chat.url}

        assert notify(tmp_path, []).status == 78
        assert notify(tmp_path, [{"name": "x"}]).status == 78
        assert notify(tmp_path, [valid | {"url_file": "/run/url"}]).status == 78
        assert notify(tmp_path, [valid | {"url": "s3cr3t"}]).status == 78
        assert notify(tmp_path, [valid | {"clusters": ["undefined"]}]).status == 78
        assert notify(tmp_path, [valid | {"format": "pager"}]).status == 78
