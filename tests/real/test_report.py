"""Verifies a report's signature as an auditor would, with OpenSSH and the command printed in the report."""

from __future__ import annotations

import hashlib
import re
import subprocess
from html import unescape
from pathlib import Path

import pytest

from builders.command_line import CommandLine
from fakes.etcd_database import EtcdDatabase

pytestmark = pytest.mark.suite("quick")


def command_on_page(page: Path, name: str) -> str:
    match = re.search(rf'<code id="{name}">(.*?)</code>', page.read_text(encoding="utf-8"))
    assert match is not None
    return unescape(match[1])


def run_shell(command: str, directory: Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, shell=True, cwd=directory, capture_output=True, text=True, check=False)


def test_auditor_checks_the_signature_with_the_command_on_the_page(tmp_path: Path) -> None:
    """The check detects tampering, and a signed report is not overwritten by default."""
    cli = CommandLine(tmp_path, {"ETCD_DR_ENCRYPTION__ENABLED": "false"})
    key = tmp_path / "report.key"
    reports = tmp_path / "reports"
    database = EtcdDatabase.with_keys(30).to_bytes()
    (tmp_path / "etcd.db").write_bytes(database + hashlib.sha256(database).digest())
    assert cli("config", "keygen", "--signing", "--to", key).status == 0
    assert cli("snapshot", "import", tmp_path / "etcd.db", "--store", cli.store, "--signing-key", key).status == 0
    arguments = ("report", "--month", "2026-01", "--store", cli.store, "--signing-key", key, "--to", reports)

    result = cli(*arguments, "-o", "json")

    assert result.status == 0, result.err
    page = reports / "etcd-backups-2026-01-default.html"
    command = command_on_page(page, "command")
    verification = run_shell(command, reports)
    assert verification.stdout.startswith('Good "etcd-dr-report" signature'), verification.stderr
    assert result.document["signer"]["fingerprint"] in verification.stdout
    assert run_shell(command.replace(".html", ".json"), reports).returncode == 0
    assert command_on_page(page, "windows-command") == f'cmd /c "{command}"'

    before = page.read_bytes()
    assert cli(*arguments).status == 73
    assert page.read_bytes() == before

    page.write_bytes(before.replace(b"No backup", b"A backup").replace(b"no evidence", b"an evidence"))
    assert page.read_bytes() != before
    assert run_shell(command, reports).returncode != 0
