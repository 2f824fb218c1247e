"""The configuration that a command finds by itself, and what `config show` prints of it."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from builders.command_line import CommandLine
from etcd_dr.errors import ConfigError


@pytest.mark.parametrize(
    ("mode", "is_own_file", "status"),
    [
        pytest.param(0o1777, False, ConfigError.exit_status, id="another user's file in /tmp"),
        pytest.param(0o1777, True, 0, id="own file in /tmp"),
        pytest.param(0o755, False, 0, id="another user's home directory"),
    ],
)
def test_does_not_read_a_file_that_any_user_could_have_created(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mode: int, is_own_file: bool, status: int
) -> None:
    file = tmp_path / "etcd-dr.yaml"
    file.write_text("log: {level: error}")
    tmp_path.chmod(mode)
    if not is_own_file and os.geteuid() == 0:
        os.chown(file, 65534, 65534)
    elif not is_own_file:
        monkeypatch.setattr(os, "geteuid", lambda: file.stat().st_uid + 1)
    cli = CommandLine(tmp_path)

    assert cli("config", "show").status == status
    assert cli("config", "show", "--config", file).status == 0


@pytest.mark.parametrize("output", ["table", "json"])
def test_show_hides_the_url_of_a_receiver(tmp_path: Path, output: str) -> None:
    (tmp_path / "etcd-dr.yaml").write_text("notifications: [{name: chat, url: 'https://chat.example/hooks/s3cr3t'}]")

    result = CommandLine(tmp_path)("config", "show", "-o", output)

    assert "notifications.chat.url" in result.out
    assert "s3cr3t" not in result.out
