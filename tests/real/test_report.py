"""A report as an auditor gets it: the command on the page is run as it is printed, by OpenSSH alone."""

from __future__ import annotations

import hashlib
import re
import subprocess
from html import unescape
from pathlib import Path

import pytest

from builders.command_line import CommandLine
from fakes.etcd_database import EtcdDatabase

pytestmark = pytest.mark.quick


def printed(page: Path, name: str) -> str:
    """Return a command as a person copies it from the page."""
    found = re.search(rf'<code id="{name}">(.*?)</code>', page.read_text(encoding="utf-8"))
    assert found is not None
    return unescape(found[1])


def carried_out(command: str, directory: Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, shell=True, cwd=directory, capture_output=True, text=True, check=False)


def test_auditor_checks_the_signature_with_the_command_on_the_page(tmp_path: Path) -> None:
    """From a new key to a page that was tampered with; and a signed report is never replaced unasked."""
    cli = CommandLine(tmp_path, {"ETCD_DR_ENCRYPTION__ENABLED": "false"})
    key, reports = tmp_path / "report.key", tmp_path / "reports"
    database = EtcdDatabase.of_keys(30).to_bytes()
    (tmp_path / "etcd.db").write_bytes(database + hashlib.sha256(database).digest())
    assert cli("keygen", "--signing", "--to", key).status == 0
    assert cli("snapshot", "import", tmp_path / "etcd.db", "--store", cli.store, "--signing-key", key).status == 0
    words = ("report", "--month", "2026-01", "--store", cli.store, "--signing-key", key, "--to", reports)

    done = cli(*words, "-o", "json")

    assert done.status == 0, done.err
    page = reports / "etcd-backups-2026-01-default.html"
    command = printed(page, "command")
    good = carried_out(command, reports)
    assert good.stdout.startswith('Good "etcd-dr-report" signature'), good.stderr
    assert done.document["signer"]["fingerprint"] in good.stdout
    assert carried_out(command.replace(".html", ".json"), reports).returncode == 0
    assert printed(page, "windows-command") == f'cmd /c "{command}"'

    before = page.read_bytes()
    assert cli(*words).status == 73
    assert page.read_bytes() == before

    page.write_bytes(before.replace(b"No backup", b"A backup").replace(b"no evidence", b"an evidence"))
    assert page.read_bytes() != before
    assert carried_out(command, reports).returncode != 0
